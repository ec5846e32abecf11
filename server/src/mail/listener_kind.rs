//! The kind of listener that accepted a connection.

use crate::mail::batch::Scope;

/// The kind of listener that accepted a connection. It determines the client's protocol and how
/// much of the cluster the client sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ListenerKind {
    pub(crate) service: Service,
    pub(crate) is_encrypted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    Redis(Scope),
    Memcached,
    Sentinel,
}

impl ListenerKind {
    const SERVICES: [Service; 5] = [
        Service::Redis(Scope::Cluster),
        Service::Redis(Scope::Node),
        Service::Redis(Scope::Core),
        Service::Memcached,
        Service::Sentinel,
    ];

    /// The listener id under which the driver reports connections of this kind.
    pub(crate) fn number(self) -> u16 {
        let at = Self::SERVICES.iter().position(|it| *it == self.service);
        at.expect("all are listed") as u16 * 2 + u16::from(self.is_encrypted)
    }

    /// Decodes a listener id; the inverse of `number`.
    pub(crate) fn of_listener(number: u16) -> Self {
        Self { service: Self::SERVICES[usize::from(number / 2)], is_encrypted: number % 2 == 1 }
    }

    pub(crate) fn scope(self) -> Scope {
        match self.service {
            Service::Redis(scope) => scope,
            Service::Memcached | Service::Sentinel => Scope::Cluster,
        }
    }
}
