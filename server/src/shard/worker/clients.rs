//! The clients of a shard: connecting, pausing, resuming and listing them.

use std::os::fd::OwnedFd;

use rustix::net::{SendFlags, send};
use socket2::{SockAddr, SockRef};
use velodrome_ids::{ShardId, ShardRange};
use velodrome_metrics::activity::Activity;
use velodrome_net::ConnId;

use crate::limits::{CPU_AFFINITY_SLACK_CONNECTIONS, SPARED_SENDER_SHARDS_MIN};
use crate::log::handle::SENDER;
use crate::mail::Delivery;
use crate::mail::batch::Scope;
use crate::mail::listener_kind::{ListenerKind, Service};
use crate::mail::waiting::{Reason, Waiter};
use crate::session::input::Inbound;
use crate::session::output::send_pushes;
use crate::session::wire::Wire;
use crate::session::{MultiQueue, Profile, SentinelUse, Session};
use crate::shard::env::Env;
use crate::shard::node_state::NodeState;
use crate::shard::worker::Worker;
use crate::shard::worker::backlog::Backlog;
use crate::shard::worker::monitors::MonitorBuffer;

/// The clients of one shard and their counters.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    /// CLIENT PAUSE.
    pub(crate) pause: ClientPause,
    /// Accepted sockets waiting to be registered with the driver.
    pub(crate) pending_sockets: Vec<(OwnedFd, ListenerKind)>,
    /// Indexed by connection index.
    pub(super) by_conn: Vec<Option<Box<Session>>>,
    pub(crate) count: usize,
    /// The empty queue of an earlier MULTI, kept for its memory.
    pub(crate) spare_queue: Option<Box<MultiQueue>>,
    /// Connections with work left from an earlier turn.
    pub(crate) backlog: Backlog,
    /// Connections that CLIENT KILL closes at the end of the turn.
    pub(crate) to_kill: Vec<ConnId>,
    /// A client sent SHUTDOWN.
    pub(crate) is_shutdown_requested: bool,
    /// Connections accepted since the start, and the bytes received from them.
    pub(crate) accepted: u64,
    pub(crate) input_bytes: u64,
    /// Bytes sent: to closed connections, and to open ones as of the last tick.
    pub(crate) output_bytes: u64,
    /// Connections rejected at the connection limit.
    pub(crate) rejected: u64,
    /// Connections closed because of `client-memory-max`.
    pub(crate) evicted: u64,
    /// Subscribers closed because they may have missed messages.
    pub(crate) lost_subscribers: u64,
    /// The connections with messages or invalidations that wait behind a reply.
    pub(crate) with_queued_pushes: Vec<ConnId>,
    /// Until this time, receives are throttled because large requests are being assembled.
    pub(crate) large_request_until_ms: u64,
    /// Commands recorded for MONITOR clients.
    pub(crate) monitor_buffer: MonitorBuffer,
}

/// CLIENT PAUSE: when it ends, and whether it allows reads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClientPause {
    pub(crate) until_ms: u64,
    pub(crate) writes_only: bool,
}

impl Sessions {
    /// Keeps the memory of a short transaction for the next.
    #[inline]
    pub(crate) fn keep_queue(&mut self, mut queued: Box<MultiQueue>) {
        if queued.is_short() {
            queued.clear();
            self.spare_queue = Some(queued);
        }
    }
}

impl Worker {
    /// Creates the session for a new connection.
    pub(crate) fn open(&mut self, env: &Env, conn: ConnId, mut profile: Profile, scope: Scope) {
        profile.connected_ms = env.ctx.now_ms;
        profile.activity = Activity::new(env.ctx.now_ms);
        let is_on_redis_port =
            scope == Scope::Cluster && !(profile.is_memcached || profile.is_on_sentinel_port);
        if is_on_redis_port && env.node_state.referrals.lock().claim(&profile.peer, env.ctx.now_ms)
        {
            profile.sentinel_use = SentinelUse::Referred;
        }
        profile.anonymous_user = env.config.memcached_user.clone().filter(|_| profile.is_memcached);
        let user = self.first_user(&profile);
        let is_memcached = profile.is_memcached;
        let mut session = Session::new(conn, env.node_state.next_client_id(env.id), profile);
        session.log_in(user);
        session.options_mut().scope = scope;
        if is_memcached {
            session.options_mut().db = env.config.memcached_database;
        }
        if self.sessions.by_conn.len() <= conn.index() {
            self.sessions.by_conn.resize_with(conn.index() + 1, || None);
        }
        let before = self.sessions.by_conn[conn.index()].replace(Box::new(session));
        assert!(before.is_none(), "the driver reused the index of an open connection");
        self.sessions.count += 1;
        self.sessions.accepted += 1;
    }

    pub(crate) fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.sessions.by_conn.iter().flatten().map(Box::as_ref)
    }

    pub(crate) fn sessions_mut(&mut self) -> impl Iterator<Item = &mut Session> {
        self.sessions.by_conn.iter_mut().flatten().map(Box::as_mut)
    }

    /// The connections of the sessions that match.
    pub(crate) fn conns(&self, matches: impl Fn(&Session) -> bool) -> Vec<ConnId> {
        self.sessions().filter(|session| matches(session)).map(Session::conn).collect()
    }

    pub(crate) fn take_session(&mut self, conn: ConnId) -> Option<Box<Session>> {
        self.sessions.by_conn.get_mut(conn.index())?.take_if(|session| session.conn() == conn)
    }

    pub(crate) fn put_session(&mut self, session: Box<Session>) {
        let index = session.conn().index();
        self.sessions.by_conn[index] = Some(session);
    }

    pub(crate) fn session(&mut self, conn: ConnId) -> Option<&mut Session> {
        let session = self.sessions.by_conn.get_mut(conn.index())?.as_mut()?;
        (session.conn() == conn).then_some(session)
    }

    /// Whether CLIENT PAUSE is in force.
    pub(crate) fn is_pausing(&self, env: &Env) -> bool {
        self.sessions.pause.until_ms > env.ctx.now_ms
    }

    /// Puts a connection that may continue into the backlog.
    pub(crate) fn wake(&mut self, conn: ConnId) {
        let Some(session) = self.session(conn) else { return };
        let Inbound { paused, ref pending, in_backlog, due_ns, .. } = *session.inbound();
        if (paused || !pending.is_empty()) && !in_backlog && !session.is_stalled() {
            session.inbound_mut().in_backlog = true;
            self.sessions.backlog.push(due_ns, conn);
        }
    }

    /// The peer has read its replies; a connection that waited for this may continue.
    pub(crate) fn sent(&mut self, conn: ConnId) {
        if let Some(session) = self.session(conn) {
            // It fails only if the export has ended.
            _ = session.profile_mut().export_permit.take().map(|permit| permit.send(()));
            session.inbound_mut().output_stalled = false;
            self.wake(conn);
        }
    }

    /// Resumes the commands that CLIENT PAUSE delayed, once it is over.
    pub(crate) fn end_pause(&mut self, env: &mut Env) {
        if self.sessions.pause.until_ms > 0 && !self.is_pausing(env) {
            self.sessions.pause.until_ms = 0;
            self.resume(env, Reason::is_long);
        }
    }

    /// Lets the waiting requests that are due try again.
    pub(crate) fn resume(&mut self, env: &mut Env, is_due: impl FnMut(Reason) -> bool) {
        for waiter in env.mail.waiting.take(is_due) {
            match waiter {
                Waiter::Session(conn) => self.resume_session(conn),
                Waiter::Forwarded(from, batch) => {
                    env.mail.remote.push(Delivery { from, position: None, batch });
                }
            }
        }
    }

    /// Remembers a connection whose latest invalidation waits behind a reply.
    pub(super) fn note_queued(&mut self, conn: ConnId) {
        let is_queued = self.session(conn).is_some_and(|session| !session.replies().is_empty());
        if is_queued && self.sessions.with_queued_pushes.last() != Some(&conn) {
            self.sessions.with_queued_pushes.push(conn);
        }
    }

    /// Sends the messages and invalidations that wait only for the reply to a blocked command.
    #[cold]
    pub(crate) fn overtake_blocked(&mut self, wire: &mut impl Wire) {
        let mut conns = std::mem::take(&mut self.sessions.with_queued_pushes);
        conns.sort_unstable();
        conns.dedup();
        conns.retain(|conn| {
            let id = self.session(*conn).and_then(|session| session.transaction());
            let is_blocked =
                id.and_then(|id| self.transactions.get(id)).is_some_and(|it| it.is_blocked());
            let Some(session) = self.session(*conn) else { return false };
            let has_sent = is_blocked && send_pushes(session, wire);
            !has_sent && session.replies().ready_bytes() > 0
        });
        self.sessions.with_queued_pushes = conns;
    }

    /// Lets a connection's request try again, if it is parked.
    pub(crate) fn resume_session(&mut self, conn: ConnId) {
        if self.session(conn).is_some_and(Session::unpark) {
            self.wake(conn);
        }
    }
}

/// Chooses the shard for a new connection, normally the one with the fewest. Shards that busy-poll
/// the network card should not poll each other's queues, so the shard on the CPU that receives the
/// connection's packets is preferred unless it has far more connections.
pub(crate) fn shard_for(
    node_state: &NodeState,
    receiving_cpu: impl FnOnce() -> Option<usize>,
) -> ShardId {
    let count = |shard: &ShardId| node_state.connections.of(*shard);
    let shards = shards_for_clients(node_state);
    let least_loaded = shards.iter().min_by_key(count).expect("a node has shards");
    if node_state.polling_cpus.is_empty() {
        return least_loaded;
    }
    let same_cpu =
        receiving_cpu().and_then(|cpu| node_state.polling_cpus.iter().position(|it| *it == cpu));
    let count_max =
        count(&least_loaded) + count(&least_loaded) / 4 + CPU_AFFINITY_SLACK_CONNECTIONS;
    same_cpu
        .map(ShardId::from_index)
        .filter(|shard| shards.contains(*shard))
        .filter(|shard| count(shard) < count_max)
        .unwrap_or(least_loaded)
}

/// Every replicated write waits for the turns of the shared log's sender, which clients would prolong.
fn shards_for_clients(node_state: &NodeState) -> ShardRange {
    const { assert!(SENDER.index() == 0) };
    let count = node_state.connection_shards;
    let spares_sender = count >= SPARED_SENDER_SHARDS_MIN && node_state.log.is_primary();
    ShardRange::new(ShardId::new(spares_sender.into()), ShardId::from_index(count))
}

/// The CPU on which the kernel has received the last packet of a socket.
pub(crate) fn receiving_cpu(socket: &OwnedFd) -> Option<usize> {
    SockRef::from(socket).cpu_affinity().ok()
}

/// Sends the "too many connections" error. The caller closes the socket.
pub(crate) fn send_max_clients_error(socket: &OwnedFd, listener: ListenerKind) {
    let text: &[u8] = match listener.service {
        // A TLS client cannot read a plaintext error.
        _ if listener.is_encrypted => return,
        Service::Redis(_) | Service::Sentinel => b"-ERR max number of clients reached\r\n",
        Service::Memcached => b"ERROR Too many open connections\r\n",
    };
    // The client may already be gone.
    let _ = send(socket, text, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
}

/// Builds a client's description from its socket.
pub(crate) fn profile(socket: &OwnedFd, listener: ListenerKind) -> Profile {
    let socket = SockRef::from(socket);
    let local = socket.local_addr().ok();
    let unix = local.as_ref().is_some_and(SockAddr::is_unix);
    let path = local.as_ref().and_then(SockAddr::as_pathname).map(|path| path.display());
    let local_text = path.map_or_else(|| format_address(local.as_ref()), |it| format!("{it}:0"));
    let peer =
        if unix { local_text.clone() } else { format_address(socket.peer_addr().ok().as_ref()) };
    let is_memcached = listener.service == Service::Memcached;
    let is_on_sentinel_port = listener.service == Service::Sentinel;
    let local = local_text;
    let is_encrypted = listener.is_encrypted;
    Profile { peer, local, is_memcached, is_on_sentinel_port, is_encrypted, ..Profile::default() }
}

/// Describes a connection from the HTTP thread, which authenticates its own clients.
pub(crate) fn profile_of_http() -> Profile {
    let [peer, local] = [velodrome_http::CLIENT_ADDRESS; 2].map(str::to_owned);
    Profile { peer, local, is_http: true, ..Profile::default() }
}

fn format_address(address: Option<&SockAddr>) -> String {
    address.and_then(SockAddr::as_socket).map_or("?:0".into(), |address| address.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 1000 connections each of three shards gets.
    fn distribute(polling_cpus: &[usize], receiving_cpu: impl Fn(usize) -> usize) -> [usize; 3] {
        let mut node_state = NodeState::new(3, 0);
        node_state.polling_cpus = polling_cpus.to_vec();
        for number in 0..1000 {
            node_state.connections.add(shard_for(&node_state, || Some(receiving_cpu(number))), 1);
        }
        [0, 1, 2].map(|shard| node_state.connections.of(ShardId::new(shard)))
    }

    #[test]
    fn only_connection_shards_get_connections() {
        let mut node_state = NodeState::new(4, 0);
        (node_state.connection_shards, node_state.polling_cpus) = (2, vec![0, 1, 2, 3]);
        for _ in 0..10 {
            node_state.connections.add(shard_for(&node_state, || Some(3)), 1);
        }
        assert_eq!(
            [0, 1, 2, 3].map(|shard| node_state.connections.of(ShardId::new(shard))),
            [5, 5, 0, 0]
        );
    }

    #[test]
    fn connection_goes_to_receiving_cpu_unless_overloaded() {
        let uneven =
            |number| [4, 5, 6, 4, 5, 6, 4, 5, 6, 4, 5, 6, 4, 5, 6, 4, 5, 6, 4, 5][number % 20];
        assert_eq!(distribute(&[4, 5, 6], uneven), [350, 350, 300]);
        assert_eq!(distribute(&[], uneven), [334, 333, 333], "no shard busy-polls");
        assert_eq!(distribute(&[4, 5, 6], |_| 0), [334, 333, 333], "no shard runs there");
        let [other, same_cpu, _] = distribute(&[4, 5, 6], |_| 5);
        assert!(
            other < same_cpu && same_cpu < 400,
            "single-queue network card: {same_cpu} versus {other}"
        );
    }
}
