//! The kind of listener that accepted a connection.

use crate::mail::parcel::Scope;

/// The kind of listener that accepted a connection. It determines the client's protocol and how
/// much of the cluster the client sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entrance {
    pub(crate) serves: Serves,
    pub(crate) is_encrypted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Serves {
    Redis(Scope),
    Memcached,
}

impl Entrance {
    const SERVES: [Serves; 4] = [
        Serves::Redis(Scope::Cluster),
        Serves::Redis(Scope::Node),
        Serves::Redis(Scope::Core),
        Serves::Memcached,
    ];

    /// The listener id under which the driver reports connections of this kind.
    pub(crate) fn number(self) -> u16 {
        let at = Self::SERVES.iter().position(|it| *it == self.serves);
        at.expect("all are listed") as u16 * 2 + u16::from(self.is_encrypted)
    }

    pub(crate) fn of_listener(number: u16) -> Self {
        Self { serves: Self::SERVES[usize::from(number / 2)], is_encrypted: number % 2 == 1 }
    }

    pub(crate) fn scope(self) -> Scope {
        match self.serves {
            Serves::Redis(scope) => scope,
            Serves::Memcached => Scope::Cluster,
        }
    }
}
