//! The state of one client connection.
//!
//! The driver owns the socket and its buffers. A session stores the protocol state: the user, the
//! selected database, the MULTI queue and the outstanding replies.

pub(crate) mod description;
pub(crate) mod output;
pub(crate) mod parser;
pub(crate) mod received;
pub(crate) mod replies;
pub(crate) mod sent_reads;
pub(crate) mod wire;
pub(crate) mod write_order;

use std::hash::BuildHasher;
use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::Sender;

use hashbrown::HashSet;
use velodrome_access::RateLimit;
use velodrome_access::user::User;
use velodrome_config::Consistency;
use velodrome_metrics::activity::Activity;
use velodrome_metrics::waits::Backlog;
use velodrome_net::ConnId;
use velodrome_protocol::command::{Flags, Spec, flags};
use velodrome_protocol::memcached::Framing;
use velodrome_protocol::resp::{Args, ArgumentBuffer, ArgumentRange, Proto};

use crate::limits::{REPLIES_WAITING_MAX, STUCK_MS_MIN};
use crate::mail::batch::{Caller, Scope, TransactionId};
use crate::mail::client::Client;
use crate::pubsub::Topics;
use crate::session::parser::Parser;
use crate::session::received::Received;
use crate::session::replies::ReplyQueue;
use crate::session::sent_reads::SentReads;
use crate::session::write_order::WriteOrder;
use crate::tracking::Tracking;

/// CLIENT REPLY: which replies the client wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyMode {
    /// All.
    On,
    /// None.
    Off,
    /// All but the reply to the next command.
    SkipNext,
    /// All but the reply to the current command.
    Skipping,
}

impl ReplyMode {
    /// The CLIENT REPLY mode after the current command.
    pub(crate) fn after_command(self) -> Self {
        match self {
            Self::SkipNext => Self::Skipping,
            Self::Skipping | Self::On => Self::On,
            Self::Off => Self::Off,
        }
    }
}

/// Why a connection's next command waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Postponed {
    None,
    /// It could overtake the current one, which is a forwarded script that may restart, or large and
    /// in transit to another node. So it waits for all earlier replies.
    Next,
    /// The current one has not run, and waits for all earlier replies.
    This,
    /// The current one has not run, and waits for a store.
    Store,
}

/// How long a connection's next command has waited for stores.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Waited {
    /// How often it has found one busy.
    pub(crate) retries: u16,
    /// When it first met a lock.
    pub(crate) since_ms: Option<u64>,
}

/// The commands queued between MULTI and EXEC.
#[derive(Debug, Default)]
pub(crate) struct MultiQueue {
    pub(crate) args: ArgumentBuffer,
    pub(crate) commands: Vec<(&'static Spec, ArgumentRange)>,
    /// The slots that they touch, in their order. A slot may occur several times.
    slots: Vec<u16>,
    /// Some command is a script, names no key, or is too long for one step.
    pub(crate) needs_coordinator: bool,
    /// Some command has several keys, and runs without a coordinator only if they share a shard.
    pub(crate) has_multi_key: bool,
    /// Some command needs a coordinator if its collections are large.
    pub(crate) may_be_long: bool,
    /// Some command can store much more than its arguments.
    pub(crate) may_amplify: bool,
    /// The combined flags of all commands.
    pub(crate) flags: Flags,
    /// A command was rejected while queueing, so EXEC will abort.
    pub(crate) has_error: bool,
    /// The connection's next commands do not wait for it, so it must not restart.
    pub(crate) keeps_position: bool,
    /// EXEC as the client has spelt it, for MONITOR.
    pub(crate) exec_name: [u8; 4],
}

impl MultiQueue {
    /// Records that a command queued by MULTI touches a slot.
    pub(crate) fn touch(&mut self, slot: u16) {
        if self.slots.last() != Some(&slot) {
            self.slots.push(slot);
        }
    }

    /// The slots that the commands queued by MULTI touch.
    pub(crate) fn slots(&self) -> impl Iterator<Item = u16> {
        self.slots.iter().copied()
    }

    /// Whether some command writes, or may be a script that does.
    pub(crate) fn may_write(&self) -> bool {
        self.flags.contains(flags::WRITE) || self.flags.contains(flags::NOSCRIPT)
    }

    /// Each command queued by MULTI, with its arguments.
    #[inline]
    pub(crate) fn calls(&self) -> impl ExactSizeIterator<Item = (&'static Spec, Args<'_>)> {
        self.commands.iter().map(|(spec, range)| (*spec, self.args.get(*range)))
    }

    /// The MULTI queue's memory usage, without spare capacity, which is not resident if it is large.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.args.len_bytes()
            + self.args.all().len() * size_of::<Range<u32>>()
            + size_of_val(&self.commands[..])
            + size_of_val(&self.slots[..])
    }

    /// Empties the MULTI queue for another transaction, and keeps its memory.
    pub(crate) fn clear(&mut self) {
        let Self { mut args, mut commands, mut slots, .. } = std::mem::take(self);
        args.clear(usize::MAX);
        commands.clear();
        slots.clear();
        *self = Self { args, commands, slots, ..Self::default() };
    }
}

/// The most watched keys that CLIENT LIST counts for a client.
const WATCHED_KEYS_COUNTED_MAX: usize = 1 << 16;
/// The capacity for them that a client keeps between transactions.
const WATCHED_KEYS_KEPT: usize = 16;

/// Rarely used data: identity and statistics for CLIENT LIST.
#[derive(Debug, Default)]
pub(crate) struct Profile {
    pub(crate) name: String,
    pub(crate) lib_name: String,
    pub(crate) lib_version: String,
    /// The peer's address as CLIENT LIST shows it.
    pub(crate) peer: String,
    /// The node's address as the client reached it.
    pub(crate) local: String,
    /// The result of [`Session::client`], until the user or the name changes.
    pub(crate) client: Option<Arc<Client>>,
    pub(crate) connected_ms: u64,
    /// It belongs to the HTTP thread.
    pub(crate) is_http: bool,
    /// It imports Redis's files while the node is loading.
    pub(crate) is_importer: bool,
    /// It has sent `REPLCONF rdb-only 1`, so it may send SYNC.
    pub(crate) wants_rdb: bool,
    /// Lets its export go on, once it has read enough of it.
    pub(crate) export_permit: Option<Sender<()>>,
    /// It connected to the memcached port.
    pub(crate) is_memcached: bool,
    pub(crate) is_encrypted: bool,
    pub(crate) no_evict: bool,
    /// CLIENT CAPA REDIRECT. It is only reported: a node forwards requests instead.
    pub(crate) follows_redirects: bool,
    /// Whether the client is in cluster mode; `None` until a request reveals it.
    pub(crate) expects_cluster: Option<bool>,
    /// It has called CLIENT TRACKING ON, so shards may remember what it has read.
    pub(crate) has_tracked: bool,
    /// The hashes of its watched keys, only to count them. They are stale once it watches no slot.
    pub(crate) watched_keys: HashSet<u64>,
    pub(crate) activity: Activity,
    /// CLIENT THROTTLE.
    pub(crate) throttle: Option<RateLimit>,
    /// Output that the peer had not read at the last tick.
    pub(crate) unread_bytes: usize,
    /// Since when it has had unread output at every tick, and as much as its soft limit.
    pub(crate) unread_since_ms: Option<u64>,
    pub(crate) over_soft_limit_since_ms: Option<u64>,
    /// The last tick at which it waited for the server or received output. That is not idleness.
    pub(crate) busy_ms: u64,
    /// Commands that this monitor missed because it did not read.
    pub(crate) monitor_dropped: usize,
}

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) conn: ConnId,
    /// Unique within the node's lifetime.
    pub(crate) id: u64,
    pub(crate) parser: Parser,
    /// Received bytes that have not been executed: an incomplete request, or requests for a later
    /// turn.
    pub(crate) pending: Received,
    /// When the pending bytes started waiting.
    pub(crate) leftover: Backlog,
    /// The last turn in which any of its requests ran.
    pub(crate) served_turn: u64,
    /// Its position among this turn's inputs.
    pub(crate) input: Option<usize>,
    pub(crate) replies: ReplyQueue,
    pub(crate) write_order: WriteOrder,
    pub(crate) sent_reads: SentReads,
    pub(crate) proto: Proto,
    pub(crate) db: u8,
    /// `None` until the client has authenticated.
    pub(crate) user: Option<Arc<User>>,
    /// The user has all permissions and no rate limit, so its requests need no check.
    pub(crate) is_unrestricted: bool,
    pub(crate) no_touch: bool,
    /// CLIENT CONSISTENCY.
    pub(crate) consistency: Option<Consistency>,
    /// READONLY: a replica may serve reads if the primary is down.
    pub(crate) reads_replicas: bool,
    /// CLIENT COST.
    pub(crate) reports_cost: bool,
    /// Narrower than the whole cluster for cluster-aware clients, which route requests themselves.
    pub(crate) scope: Scope,
    pub(crate) reply_mode: ReplyMode,
    /// The transaction for which the next command waits; see `transaction/runtime/pipelining.rs`.
    pub(crate) transaction: Option<TransactionId>,
    /// That transaction is a blocking command.
    pub(crate) is_blocking: bool,
    /// The last command was a transaction that had to wait, so the next one probably is too.
    pub(crate) ran_transaction: bool,
    /// The batches that carry its latest request to a shard of this node; see `OrderCursor`.
    pub(crate) last_send: u64,
    /// The peer does not read its replies.
    pub(crate) output_stalled: bool,
    /// The warning about its unread replies has been logged.
    pub(crate) warned_unread: bool,
    /// The client runs MONITOR.
    pub(crate) is_monitor: bool,
    /// Its next command is delayed by CLIENT PAUSE or THROTTLE, or because its keys are currently
    /// not served.
    pub(crate) is_delayed: bool,
    pub(crate) postponed: Postponed,
    pub(crate) waited: Waited,
    /// The deadline for the next command's keys to be served.
    pub(crate) waits_until_ms: Option<u64>,
    /// The connection closes after its last reply.
    pub(crate) closing: bool,
    /// Reading from the socket is paused.
    pub(crate) paused: bool,
    /// Reading is paused until another connection's large request is done.
    pub(crate) awaits_memory: bool,
    /// The pending bytes are an incomplete request.
    pub(crate) awaits_bytes: bool,
    /// Its memory usage, as last counted by the shard.
    pub(crate) counted_bytes: usize,
    /// It is in the shard's backlog.
    pub(crate) in_backlog: bool,
    pub(crate) active_ms: u64,
    /// Since when the peer has not read any of its replies.
    pub(crate) slow_since_ms: Option<u64>,
    /// Bytes that the peer had read at the last check.
    pub(crate) sent_total: u64,
    /// The current command or, between commands, the last one.
    pub(crate) last_command: Option<&'static Spec>,
    pub(crate) queued: Option<Box<MultiQueue>>,
    /// Its subscriptions; `None` if it has none.
    pub(crate) topics: Option<Box<Topics>>,
    /// CLIENT TRACKING
    pub(crate) tracking: Option<Box<Tracking>>,
    /// The shard and slot of every watched key.
    pub(crate) watching: Vec<(u16, u16)>,
    pub(crate) profile: Box<Profile>,
}

impl Session {
    /// Creates a session, which is unauthenticated until `log_in`.
    pub(crate) fn new(conn: ConnId, id: u64, profile: Profile) -> Self {
        let (parser, proto) = match profile.is_memcached {
            true => (Parser::Memcached(Default::default()), Proto::Memcached(Default::default())),
            false => (Parser::default(), Proto::Resp2),
        };
        Self {
            conn,
            id,
            parser,
            pending: Received::default(),
            leftover: Backlog::default(),
            served_turn: 0,
            input: None,
            replies: ReplyQueue::default(),
            write_order: WriteOrder::default(),
            sent_reads: SentReads::default(),
            proto,
            db: 0,
            user: None,
            is_unrestricted: false,
            no_touch: false,
            consistency: None,
            reads_replicas: false,
            reports_cost: false,
            scope: Scope::Cluster,
            reply_mode: ReplyMode::On,
            transaction: None,
            is_blocking: false,
            ran_transaction: false,
            last_send: 0,
            output_stalled: false,
            warned_unread: false,
            is_monitor: false,
            is_delayed: false,
            postponed: Postponed::None,
            waited: Waited::default(),
            waits_until_ms: None,
            closing: false,
            paused: false,
            awaits_memory: false,
            awaits_bytes: false,
            counted_bytes: 0,
            in_backlog: false,
            active_ms: profile.connected_ms,
            slow_since_ms: None,
            sent_total: 0,
            last_command: None,
            queued: None,
            topics: None,
            tracking: None,
            watching: Vec::new(),
            profile: Box::new(profile),
        }
    }

    /// Gives the connection a user's permissions; `None` revokes them all.
    pub(crate) fn log_in(&mut self, user: Option<Arc<User>>) {
        (self.user, self.profile.client, self.is_unrestricted) = (user, None, false);
        self.is_unrestricted =
            self.user.as_ref().is_some_and(|it| it.is_unrestricted()) && !self.is_limited();
    }

    /// Sets or removes the connection's rate limit.
    pub(crate) fn throttle(&mut self, rate: Option<RateLimit>) {
        self.profile.throttle = rate;
        self.log_in(self.user.clone());
    }

    /// Whether a rate limit applies.
    #[inline]
    pub(crate) fn is_limited(&self) -> bool {
        !self.is_unrestricted
            && (self.user.as_ref().is_some_and(|it| it.rate.is_some())
                || self.profile.throttle.is_some())
    }

    /// The client as its transactions know it. `shard` has its connection.
    #[inline]
    pub(crate) fn client(&mut self, shard: u16) -> Arc<Client> {
        let Profile { client, peer, name, is_http, .. } = &mut *self.profile;
        client.take_if(|it| it.name != *name);
        let describe = || {
            let (peer, name, user) = (peer.clone(), name.clone(), self.user.clone());
            let is_restricted = user.as_ref().is_some_and(|it| !it.is_unrestricted());
            let (id, conn, is_http) = (self.id, self.conn, *is_http);
            Arc::new(Client { id, shard, conn, peer, name, user, is_restricted, is_http })
        };
        client.get_or_insert_with(describe).clone()
    }

    /// Lets the next command go on. `CLIENT CACHING` has applied to the whole transaction.
    pub(crate) fn end_transaction(&mut self) {
        (self.transaction, self.is_blocking) = (None, false);
        self.end_caching();
    }

    /// Ends the effect of `CLIENT CACHING` after the command or transaction that has followed it.
    #[inline]
    pub(crate) fn end_caching(&mut self) {
        if let Some(tracking) = &mut self.tracking
            && self.queued.is_none()
            && self.transaction.is_none()
            && !self.last_command.is_some_and(|spec| spec.full_name.starts_with("client|"))
        {
            tracking.caching = false;
        }
    }

    /// Records the current command and its first key as a sample that represents `weight` requests.
    #[inline(never)]
    pub(crate) fn count_sample(&mut self, args: Args<'_>, weight: u32) {
        let (Some(spec), activity) = (self.last_command, &mut self.profile.activity) else {
            return;
        };
        activity.commands.add(spec.full_name.as_bytes(), weight);
        if let Some((key, _)) = spec.keys_in(args).next() {
            activity.keys.add(key, weight);
        }
    }

    /// Sets the reply format and `noreply` for the current memcached request.
    #[inline]
    pub(crate) fn set_reply_framing(&mut self, framing: &Framing) {
        if let Proto::Memcached(form) = &mut self.proto {
            *form = framing.format;
            self.reply_mode = if framing.noreply { ReplyMode::Skipping } else { ReplyMode::On };
        }
    }

    /// Counts the keys of a WATCH, before [`Session::watch`] records their slots.
    pub(crate) fn count_watched<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) {
        self.free_watch_count();
        let hashes = &mut self.profile.watched_keys;
        for key in keys {
            if hashes.len() == WATCHED_KEYS_COUNTED_MAX {
                break;
            }
            hashes.insert(hashes.hasher().hash_one((self.db, key)));
        }
    }

    /// Forgets the keys of a WATCH that has ended.
    pub(crate) fn free_watch_count(&mut self) {
        if self.watching.is_empty() && !self.profile.watched_keys.is_empty() {
            self.profile.watched_keys.clear();
            self.profile.watched_keys.shrink_to(WATCHED_KEYS_KEPT);
        }
    }

    /// Records the shards and slots of watched keys.
    pub(crate) fn watch(&mut self, places: Vec<(u16, u16)>) {
        self.watching.extend(places);
        self.watching.sort_unstable();
        self.watching.dedup();
    }

    /// Whether the current command has not run, and will be tried again.
    #[inline]
    pub(crate) fn must_retry(&self) -> bool {
        self.is_delayed || matches!(self.postponed, Postponed::This | Postponed::Store)
    }

    /// Whether the connection's next command must wait.
    pub(crate) fn is_stalled(&self) -> bool {
        self.transaction.is_some()
            || self.output_stalled
            || self.is_delayed
            || self.postponed != Postponed::None
                && (self.postponed == Postponed::Store || !self.replies.is_empty())
            || self.closing
            || self.replies.len() >= REPLIES_WAITING_MAX
    }

    /// Memory retained between turns, for unexecuted requests and for replies that cannot be sent
    /// yet.
    pub(crate) fn memory_bytes(&self) -> usize {
        let queued = self.queued.as_ref().map_or(0, |queued| queued.memory_bytes());
        self.pending.memory_bytes() + queued + self.replies.ready_bytes()
    }

    /// Whether the client has kept memory for too long without progress. Reading is not enough for
    /// one that receives pushes: it must catch up, because backpressure cannot stop them.
    pub(crate) fn is_stuck(&self, now_ms: u64) -> bool {
        let receives_pushes = self.topics.is_some() || self.profile.has_tracked;
        let since_ms =
            if receives_pushes { self.profile.unread_since_ms } else { self.slow_since_ms };
        since_ms.is_some_and(|it| now_ms >= it + STUCK_MS_MIN) || self.is_stuck_mid_request(now_ms)
    }

    /// Whether the client is in the middle of a request or transaction, and has sent nothing for
    /// too long although the shard is reading from it.
    pub(crate) fn is_stuck_mid_request(&self, now_ms: u64) -> bool {
        let waits_for_server = self.paused || self.in_backlog || self.is_stalled();
        let is_mid_request = !self.pending.is_empty() || self.queued.is_some();
        !waits_for_server && is_mid_request && now_ms >= self.active_ms + STUCK_MS_MIN
    }

    /// Whether only subscription commands are allowed, because a RESP2 client could not distinguish
    /// a message from a reply.
    pub(crate) fn in_subscriber_mode(&self) -> bool {
        self.topics.is_some() && self.proto == Proto::Resp2
    }

    /// The client state that accompanies its requests to other shards.
    pub(crate) fn caller(&self) -> Caller {
        let Self { id: client, proto, db, no_touch, consistency, scope, reports_cost, .. } = *self;
        let tracking = self.tracking.as_deref();
        let tracks = tracking.is_some_and(Tracking::tracks_reads);
        let no_loop = tracking.is_some_and(|tracking| tracking.no_loop);
        Caller { client, proto, db, no_touch, consistency, scope, reports_cost, tracks, no_loop }
    }

    /// RESET: restores everything that the client may have changed, except its user.
    pub(crate) fn reset(&mut self) {
        self.proto = Proto::Resp2;
        self.db = 0;
        self.no_touch = false;
        self.consistency = None;
        self.reads_replicas = false;
        self.reports_cost = false;
        self.reply_mode = ReplyMode::On;
        self.queued = None;
        self.profile.name.clear();
        self.profile.no_evict = false;
    }
}
