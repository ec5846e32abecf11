//! The addresses that `CONFIG SET bind` has added to the Redis ports.
//!
//! Each has a thread that accepts its connections, and hands them to shard 0 like those of its own
//! listeners. The addresses of the start serve all ports, and so stay until a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use socket2::SockRef;
use velodrome_config::Config;
use velodrome_ids::ShardId;
use velodrome_net::bind_tcp;

use crate::limits::{ADDRESS_RETRY_MS, LISTEN_BACKLOG};
use crate::mail::batch::Scope;
use crate::mail::event::ShardEvent;
use crate::mail::listener_kind::{ListenerKind, Service};
use crate::mail::mailbox::Mailboxes;

/// The listeners on those addresses.
#[derive(Debug, Default)]
pub(crate) struct AddedAddresses(BTreeMap<SocketAddr, Listener>);

/// Dropping it ends its thread.
#[derive(Debug)]
struct Listener(Arc<TcpListener>);

impl AddedAddresses {
    /// Listens on the addresses of `config`. If that fails, nothing has changed.
    pub(crate) fn configure(
        &mut self,
        (startup, config): (&Config, &Config),
        mailboxes: &Arc<Mailboxes>,
    ) -> Result<(), String> {
        if let Some(ip) = startup.bind.iter().find(|ip| !config.bind.contains(ip)) {
            return Err(format!("{ip} can only be removed by a restart with another --bind"));
        }
        let added = &addresses_of(config) - &addresses_of(startup);
        let open = |address: &SocketAddr| {
            let is_encrypted = address.port() == config.tls_port;
            let kind = ListenerKind { service: Service::Redis(Scope::Cluster), is_encrypted };
            Ok((*address, Listener::open(*address, kind, mailboxes.clone())?))
        };
        let new = added.iter().filter(|address| !self.0.contains_key(address)).map(open);
        let mut new = new.collect::<Result<BTreeMap<_, _>, String>>()?;
        self.0.retain(|address, _| added.contains(address));
        self.0.append(&mut new);
        Ok(())
    }
}

fn addresses_of(config: &Config) -> BTreeSet<SocketAddr> {
    let ports = [config.resp_port, config.tls_port].into_iter().filter(|port| *port != 0);
    let on_port = |port| config.addresses_of(port).into_iter().map(move |ip| (ip, port).into());
    ports.flat_map(on_port).collect()
}

impl Listener {
    fn open(
        address: SocketAddr,
        kind: ListenerKind,
        mailboxes: Arc<Mailboxes>,
    ) -> Result<Self, String> {
        let socket = bind_tcp(address, LISTEN_BACKLOG, "bind").map_err(|it| it.to_string())?;
        let listener = Self(Arc::new(socket.into()));
        let socket = listener.0.clone();
        let thread = std::thread::Builder::new();
        let started = socket.set_nonblocking(false).and_then(|()| {
            thread.name("accept".to_owned()).spawn(move || accept(&socket, kind, &mailboxes))
        });
        started.map(|_| listener).map_err(|error| format!("{address}: {error}"))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // It cannot fail for a socket that listens.
        _ = SockRef::from(&*self.0).shutdown(Shutdown::Both);
    }
}

/// Accepts connections until the socket is shut down.
fn accept(socket: &TcpListener, listener: ListenerKind, mailboxes: &Mailboxes) {
    for stream in socket.incoming() {
        match stream.and_then(|it| it.set_nonblocking(true).map(|()| it)) {
            // If the queue is full, the client sees its connection closed.
            Ok(stream) => {
                _ = mailboxes.notify(ShardId::FIRST, ShardEvent::Accepted(stream.into(), listener))
            }
            Err(error) if error.kind() == ErrorKind::InvalidInput => return,
            Err(_) => std::thread::sleep(Duration::from_millis(ADDRESS_RETRY_MS)),
        }
    }
}
