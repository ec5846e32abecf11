//! A shard's part in the drain: it tells clients where to move, and closes the others between commands.

use std::hash::BuildHasher;
use std::net::{IpAddr, SocketAddr};

use velodrome_config::{Config, MovingAddress};
use velodrome_protocol::command::EndpointType;
use velodrome_ring::NodeId;

use crate::limits::{DRAIN_IDLE_MS, LEAVING_IDLE_MS};
use crate::sentinel::addresses::{Addresses, joined};
use crate::sentinel::referrals::host_of;
use crate::sentinel::topology::{Instance, Topology};
use crate::session::output::push;
use crate::session::wire::Wire;
use crate::session::{Profile, Session};
use crate::shard::drain::Stage;
use crate::shard::env::Env;
use crate::shard::worker::Worker;

/// After this time redis-py returns to its own address, so it must cover a restart, and more for much data.
/// The process cannot exit before, so it must not be longer than that.
const RESTART_S: u64 = 60;
const RESTART_BYTES_PER_S: u64 = 100 << 20;
/// A client without an address connects again after half of this.
const RECONNECT_S: u64 = 1;

impl Worker {
    /// Called at every tick.
    pub(crate) fn drain(&mut self, env: &Env, wire: &mut impl Wire) {
        let Some((stage, since_ms)) = env.node_state.drain.stage() else { return };
        let (now_ms, topology) = (env.ctx.now_ms, env.node_state.cluster_topology());
        let restart_s = RESTART_S + env.node_state.totals().accounted_bytes / RESTART_BYTES_PER_S;
        let (mut blocked, mut is_settled) = (Vec::new(), true);
        for session in self.sessions_mut().filter(|it| !it.profile().is_http) {
            let quiet_ms = match stage {
                Stage::Notifying => {
                    let (me, profile) = (env.node_state.node, session.profile());
                    let notice = profile.wants_notice.and_then(|wanted| match wanted {
                        EndpointType::None => Some((RECONNECT_S, None)),
                        EndpointType::Address => {
                            destination(&env.config, topology.as_deref()?, me, profile)
                                .map(|address| (restart_s, Some(address)))
                        }
                    });
                    notice.into_iter().for_each(|it| notify(session, since_ms, it, wire));
                    if !session.profile().is_notified {
                        continue;
                    }
                    LEAVING_IDLE_MS
                }
                Stage::Closing => {
                    session.set_leaving(true);
                    session.leave_if_idle(now_ms, DRAIN_IDLE_MS, wire);
                    if session.is_closing() || session.is_listening() {
                        continue;
                    }
                    DRAIN_IDLE_MS
                }
            };
            blocked.extend(session.transaction().filter(|_| session.is_blocking()));
            let is_quiet = session.idle_ms(now_ms) >= quiet_ms && !session.is_blocking();
            is_settled &= is_quiet && now_ms >= since_ms + quiet_ms;
        }
        // As if their time were up. One that is being served gets its element.
        blocked.into_iter().for_each(|id| self.end_wait(id, None));
        env.node_state.drain.report(env.id, stage, is_settled);
    }
}

fn notify(
    session: &mut Session,
    since_ms: u64,
    (seconds, address): (u64, Option<String>),
    wire: &mut impl Wire,
) {
    if session.proto() == velodrome_protocol::resp::Proto::Resp2 {
        return;
    }
    let profile = session.profile_mut();
    (profile.wants_notice, profile.is_notified) = (None, true);
    // A pool acts once on equal notices. One that a proxy has led back here needs a new one.
    let sequence = since_ms.max(profile.connected_ms);
    push(session, wire, |out| {
        out.push(4);
        out.bulk_str("MOVING");
        out.integer(sequence as i64);
        out.integer(seconds as i64);
        match &address {
            Some(address) => out.bulk_str(address),
            None => out.null(),
        }
    });
}

/// Where a client can go, if that is certain. Some clients stay there for good, so a doubtful address is worse
/// than none.
fn destination(
    config: &Config,
    topology: &Topology,
    me: NodeId,
    client: &Profile,
) -> Option<String> {
    let reached: SocketAddr = client.local.parse().ok()?;
    let mut others = topology.sentinels(me).filter(|it| it.is_up() && !it.is_retiring).peekable();
    if reached.port() != config.client_port() || others.peek().is_none() {
        return None;
    }
    // Clients split an address at its first colon.
    let is_usable = |(host, _): &(&str, u16)| !host.contains(':');
    match &config.moving_address {
        MovingAddress::Off => None,
        MovingAddress::Proxy(proxy) => {
            Some((&*proxy.host, proxy.port.unwrap_or(reached.port()))).filter(is_usable).map(joined)
        }
        MovingAddress::Auto => {
            let addresses = Addresses::of(config, client);
            let own = topology.instances().iter().find(|it| it.node() == me)?;
            let (host, port) = addresses.data(&own.info);
            let is_direct = host.parse::<IpAddr>() == Ok(reached.ip().to_canonical())
                && port == reached.port()
                && !client.is_encrypted;
            // It takes only the host from a notice.
            let keeps_port = client.lib_name.starts_with("redis-py");
            // All connections of a host go to the same node, and to the only primary if there is one.
            let rank = |it: &Instance| {
                let is_primary = topology.sole_primary().is_some_and(|one| one.node() == it.node());
                let hasher = std::hash::BuildHasherDefault::<std::hash::DefaultHasher>::new();
                (is_primary, hasher.hash_one((host_of(&client.peer), it.node())))
            };
            let candidates = others.map(|it| (rank(it), addresses.data(&it.info)));
            let usable =
                candidates.filter(|(_, it)| is_usable(it) && (!keeps_port || it.1 == port));
            usable.max().filter(|_| is_direct).map(|(_, address)| joined(address))
        }
    }
}
