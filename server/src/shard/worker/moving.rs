//! Which clients of a stopping node get a `MOVING` notice, and where it sends them.
//!
//! Every library recovers from a closed connection, but not from every notice. So a notice goes only
//! where `tests/suites/cluster/restart_table.py` shows that it does no harm. These get none:
//!
//! | client | after a notice |
//! |---|---|
//! | node-redis 6.4 | loses its subscriptions and database, and hangs for good when its new connection closes |
//! | ioredis 6.2, without a proxy | stays at the other node's address, even if that node dies |
//! | redis-py that has blocked | replaces the long socket timeout that its waits need |
//! | idle redis-py, go-redis | takes a closed connection with an unread notice for an open one |

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::{IpAddr, SocketAddr};

use velodrome_config::{Address, MovingAddress};
use velodrome_protocol::command::EndpointType;
use velodrome_protocol::resp::Proto;

use crate::limits::LEAVING_IDLE_MS;
use crate::sentinel::addresses::{Addresses, joined};
use crate::sentinel::referrals::host_of;
use crate::sentinel::topology::{Instance, Topology};
use crate::session::notice::{Moving, Notice};
use crate::session::wire::Wire;
use crate::session::{Profile, SentinelUse, Session};
use crate::shard::env::Env;

/// How long redis-py opens its connections at the new address; it keeps them afterwards. Until then it
/// has other socket timeouts, is cut off if that address fails, and delays the end of its program.
const MOVING_TTL_S: u64 = 5;
/// A client without an address connects again after half of this.
const RECONNECT_S: u64 = 1;

/// The libraries that may get a notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Library {
    RedisPy,
    Ioredis,
}

impl Library {
    /// A framework adds its own name in parentheses.
    fn named(lib_name: &str) -> Option<Self> {
        match lib_name.split('(').next() {
            Some("redis-py") => Some(Self::RedisPy),
            Some("ioredis") => Some(Self::Ioredis),
            _ => None,
        }
    }
}

/// Tells a client to move if it has asked for that, and takes no harm. The notices began at `since_ms`.
pub(super) fn offer_notice(
    env: &Env,
    topology: &Topology,
    session: &mut Session,
    since_ms: u64,
    wire: &mut impl Wire,
) {
    let profile = session.profile();
    let Notice::Wanted(endpoint) = profile.notice else { return };
    let Some(library) = Library::named(&profile.lib_name) else { return };
    // Cluster and Sentinel clients find their nodes themselves.
    let is_standalone =
        profile.expects_cluster != Some(true) && profile.sentinel_use == SentinelUse::None;
    let is_idle = session.idle_ms(env.ctx.now_ms) >= LEAVING_IDLE_MS;
    if session.proto() == Proto::Resp2
        || !is_standalone
        || session.is_stateful()
        || library == Library::RedisPy && is_idle
    {
        return;
    }
    let Some(address) = destination(env, topology, library, profile) else { return };
    // A pool acts once on equal notices. One that a proxy has led back here needs a new one.
    let sequence = since_ms.max(profile.connected_ms);
    let moving = match endpoint {
        EndpointType::Address => Moving { sequence, ttl_s: MOVING_TTL_S, address: Some(address) },
        EndpointType::None => Moving { sequence, ttl_s: RECONNECT_S, address: None },
    };
    match library {
        Library::RedisPy => session.notify_at_next_request(moving),
        Library::Ioredis => session.notify(&moving, wire),
    }
}

/// Where a client can go, if that is certain.
fn destination(
    env: &Env,
    topology: &Topology,
    library: Library,
    client: &Profile,
) -> Option<String> {
    let reached: SocketAddr = client.local.parse().ok()?;
    let is_on_client_port = reached.port() == env.config.client_port();
    successors(env, topology).next()?;
    match (&env.config.moving_address, library) {
        (MovingAddress::Off, _) | (MovingAddress::Auto, Library::Ioredis) => None,
        (MovingAddress::Auto, Library::RedisPy) => {
            other_node(env, topology, client, reached).filter(|_| is_on_client_port)
        }
        (MovingAddress::Proxy(Address { host, port, .. }), _) => {
            // One port cannot stand for both the plain and the TLS port.
            let is_proxied =
                is_on_client_port || reached.port() == env.config.tls_port && port.is_none();
            let is_trusted = !client.is_encrypted || env.node_state.certificates.has_name(host);
            (is_proxied && is_trusted && fits_notice(host))
                .then(|| joined((host, port.unwrap_or(reached.port()))))
        }
    }
}

/// Another node for a redis-py that has reached this one at its advertised address.
fn other_node(
    env: &Env,
    topology: &Topology,
    client: &Profile,
    reached: SocketAddr,
) -> Option<String> {
    let addresses = Addresses::of(&env.config, client);
    let own = topology.instances().iter().find(|it| it.node() == env.node_state.node)?;
    let (host, port) = addresses.data(&own.info);
    let is_direct =
        host.parse::<IpAddr>() == Ok(reached.ip().to_canonical()) && port == reached.port();
    if !is_direct || client.is_encrypted {
        return None;
    }
    // All connections of a host go to the same node, and to the only primary if there is one.
    let rank = |it: &Instance| {
        let is_primary = topology.sole_primary().is_some_and(|one| one.node() == it.node());
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        (is_primary, hasher.hash_one((host_of(&client.peer), it.node())))
    };
    let candidates = successors(env, topology).map(|it| (rank(it), addresses.data(&it.info)));
    // redis-py takes only the host from a notice.
    let usable = candidates.filter(|(_, it)| fits_notice(it.0) && it.1 == port);
    usable.max().map(|(_, address)| joined(address))
}

/// The other nodes that can take clients.
fn successors<'a>(env: &Env, topology: &'a Topology) -> impl Iterator<Item = &'a Instance> {
    topology.sentinels(env.node_state.node).filter(|it| it.is_up() && !it.is_retiring)
}

/// Clients split an address at its first colon, so it cannot be one of IPv6.
fn fits_notice(host: &str) -> bool {
    !host.contains(':')
}
