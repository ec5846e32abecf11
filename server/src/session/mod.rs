//! The state of one client connection.
//!
//! The driver owns the socket and its buffers. A session stores the protocol state: the user, the
//! selected database, the MULTI queue and the outstanding replies.

pub(crate) mod description;
pub(crate) mod input;
pub(crate) mod notice;
pub(crate) mod output;
pub(crate) mod parser;
mod progress;
pub(crate) mod received;
pub(crate) mod replies;
pub(crate) mod sent_reads;
pub(crate) mod timed;
mod wait;
pub(crate) mod wire;
pub(crate) mod write_order;

use std::hash::BuildHasher;
use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::Sender;

use hashbrown::HashSet;
use velodrome_acl::RateLimit;
use velodrome_acl::user::User;
use velodrome_config::Consistency;
use velodrome_ids::{ShardId, Slot};
use velodrome_metrics::activity::Activity;
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_net::ConnId;
use velodrome_protocol::command::{Command, Flags, Spec, flags, traits};
use velodrome_protocol::memcached::Framing;
use velodrome_protocol::resp::{Args, ArgumentBuffer, ArgumentRange, Proto};
use velodrome_transactions::COMMANDS_PER_ROUND_MAX;

use crate::mail::batch::{Caller, Scope};
use crate::mail::client::{Client, Identity};
use crate::pubsub::Topics;
use crate::session::input::Inbound;
use crate::session::notice::Notice;
use crate::session::parser::Parser;
use crate::session::replies::ReplyQueue;
use crate::session::sent_reads::SentReads;
use crate::session::timed::TimedRequests;
use crate::session::wait::Wait;
use crate::session::write_order::WriteOrder;
use crate::tracking::Tracking;

/// CLIENT REPLY: which replies the client wants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReplyMode {
    /// All.
    #[default]
    On,
    /// None.
    Off,
    /// All but the reply to the next command.
    SkipNext,
    /// All but the reply to the current command.
    Skipping,
}

/// What a connection has to do with Sentinel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SentinelUse {
    #[default]
    None,
    /// A Sentinel has sent the client to this node; see `sentinel/referrals.rs`.
    Referred,
    /// The client uses this node as a Sentinel.
    Queries,
}

/// The commands queued between MULTI and EXEC.
#[derive(Debug, Default)]
pub(crate) struct MultiQueue {
    pub(crate) args: ArgumentBuffer,
    pub(crate) commands: Vec<(&'static Spec, ArgumentRange)>,
    /// The slots that they touch, in their order. A slot may occur several times.
    slots: Vec<Slot>,
    /// Some command is a script, names no key, or is too long for one step.
    pub(crate) needs_coordinator: bool,
    /// Some command is about the connection or its node.
    pub(crate) needs_own_node: bool,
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
    /// The database of the last queued SELECT, in which the next command will run.
    pub(crate) selected_db: Option<u8>,
    /// EXEC as the client has spelt it, for MONITOR.
    pub(crate) exec_name: [u8; 4],
}

impl MultiQueue {
    /// Adds a command whose arguments have been copied.
    #[inline]
    pub(crate) fn add(&mut self, spec: &'static Spec, range: ArgumentRange) {
        self.commands.push((spec, range));
        self.flags = self.flags.and(spec.flags);
    }

    /// Records that a command queued by MULTI touches a slot.
    pub(crate) fn touch(&mut self, slot: Slot) {
        if self.slots.last() != Some(&slot) {
            self.slots.push(slot);
        }
    }

    /// The slots that the commands queued by MULTI touch.
    pub(crate) fn slots(&self) -> impl Iterator<Item = Slot> + Clone {
        self.slots.iter().copied()
    }

    /// Whether it has only commands on keys, and fits into one round.
    #[inline]
    pub(crate) fn is_short(&self) -> bool {
        !(self.has_error || self.needs_coordinator)
            && self.commands.len() <= COMMANDS_PER_ROUND_MAX
            && self.args.len_bytes() < HEAVY_VALUE_BYTES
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

    /// The commands of a transaction that needs no coordinator, all of which are valid.
    #[inline]
    pub(crate) fn decoded(&self) -> impl Iterator<Item = (&'static Spec, Command<'_>)> {
        let decode =
            |(spec, args): (&'static Spec, _)| (spec, spec.decode(args).expect("it is valid"));
        self.calls().map(decode)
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
    /// `--memcached-user`, on that port.
    pub(crate) anonymous_user: Option<String>,
    /// A memcached client has logged in, or used a key without that.
    pub(crate) is_past_login: bool,
    pub(crate) is_on_sentinel_port: bool,
    pub(crate) sentinel_use: SentinelUse,
    /// The name by which it has asked for the master, unless that is `--sentinel-master`.
    pub(crate) master_name: Option<String>,
    pub(crate) is_encrypted: bool,
    /// The user names in its TLS certificate; `None` until its first bytes arrive.
    pub(crate) certificate_names: Option<Vec<String>>,
    pub(crate) no_evict: bool,
    /// Its next request must be preceded by the login with its certificate, or by a notice. Both
    /// share this flag, because it is read whenever bytes arrive.
    pub(crate) needs_preparation: bool,
    /// CLIENT MAINT_NOTIFICATIONS.
    pub(crate) notice: Notice,
    /// It has sent WATCH.
    pub(crate) has_watched: bool,
    /// It has sent a blocking command, whether or not that had to wait.
    pub(crate) has_blocked: bool,
    /// CLIENT CAPA REDIRECT. It is only reported: a node forwards requests instead.
    pub(crate) follows_redirects: bool,
    /// Whether the client is in cluster mode; `None` until a request reveals it.
    pub(crate) expects_cluster: Option<bool>,
    /// It has called CLIENT TRACKING ON, so shards may remember what it has read.
    pub(crate) has_tracked: bool,
    /// A client of another node redirects its invalidations to it.
    pub(crate) is_remote_redirect_target: bool,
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
    /// The client runs MONITOR.
    pub(crate) is_monitor: bool,
    /// Commands that this monitor missed because it did not read.
    pub(crate) monitor_dropped: usize,
}

/// What the client has chosen for its commands and replies.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Options {
    pub(crate) proto: Proto,
    pub(crate) db: u8,
    pub(crate) no_touch: bool,
    /// CLIENT CONSISTENCY.
    pub(crate) consistency: Option<Consistency>,
    /// READONLY: a replica may serve reads.
    pub(crate) reads_replicas: bool,
    /// CLIENT COST.
    pub(crate) reports_cost: bool,
    /// Narrower than the whole cluster for cluster-aware clients, which route requests themselves.
    pub(crate) scope: Scope,
    pub(crate) reply_mode: ReplyMode,
}

/// What keeps a connection's requests in order while earlier ones are in flight.
#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    pub(crate) write_order: WriteOrder,
    pub(crate) sent_reads: SentReads,
    /// What it has sent to other nodes since it last had all its replies.
    pub(crate) forwarded_bytes: usize,
    /// The batches that carry its latest request to a shard of this node; see `OrderCursor`.
    pub(crate) last_send: u64,
    /// The last command was a transaction that had to wait, so the next one probably is too.
    pub(crate) ran_transaction: bool,
    /// The index of the reply to the last SUBSCRIBE or UNSUBSCRIBE that other nodes had to confirm.
    pub(crate) confirmation: Option<u32>,
}

#[derive(Debug)]
pub(crate) struct Session {
    conn: ConnId,
    /// Unique within the node's lifetime.
    id: u64,
    inbound: Inbound,
    wait: Wait,
    /// The next command waits for all earlier replies, also after `wait` has ended; see
    /// [`Session::drain`].
    is_draining: bool,
    replies: ReplyQueue,
    timed: TimedRequests,
    pipeline: Pipeline,
    options: Options,
    /// `None` until the client has authenticated.
    user: Option<Arc<User>>,
    /// The user has all permissions and no rate limit, so its requests need no check.
    is_unrestricted: bool,
    /// It has no user, or is a memcached client whose next `set` may be a login.
    may_log_in: bool,
    /// The warning about its unread replies has been logged.
    warned_unread: bool,
    /// The connection closes after its last reply.
    closing: bool,
    /// The client belongs on another node. Its connection closes as soon as that loses nothing.
    is_leaving: bool,
    /// Since when the peer has not read any of its replies.
    slow_since_ms: Option<u64>,
    /// While it has unread output: when it last made progress, and `sent_total` at that time.
    progress: Option<(u64, u64)>,
    /// The ticks since then.
    slow_ticks: u8,
    /// Bytes that the peer had read at the last check.
    sent_total: u64,
    /// The current command or, between commands, the last one.
    last_command: Option<&'static Spec>,
    queued: Option<Box<MultiQueue>>,
    /// Its subscriptions; `None` if it has none.
    topics: Option<Box<Topics>>,
    /// CLIENT TRACKING
    tracking: Option<Box<Tracking>>,
    /// The shard and slot of every watched key.
    watching: Vec<(ShardId, Slot)>,
    profile: Box<Profile>,
}

impl Session {
    /// Creates a session, which is unauthenticated until `log_in`.
    pub(crate) fn new(conn: ConnId, id: u64, mut profile: Profile) -> Self {
        profile.needs_preparation = profile.is_encrypted;
        let (parser, proto) = match profile.is_memcached {
            true => (Parser::Memcached(Default::default()), Proto::Memcached(Default::default())),
            false => (Parser::default(), Proto::Resp2),
        };
        Self {
            conn,
            id,
            inbound: Inbound { parser, active_ms: profile.connected_ms, ..Inbound::default() },
            wait: Wait::None,
            is_draining: false,
            replies: ReplyQueue::default(),
            timed: TimedRequests::default(),
            pipeline: Pipeline::default(),
            options: Options { proto, ..Options::default() },
            user: None,
            is_unrestricted: false,
            may_log_in: true,
            warned_unread: false,
            closing: false,
            is_leaving: false,
            slow_since_ms: None,
            progress: None,
            slow_ticks: 0,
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
        self.is_unrestricted = self.user.as_ref().is_some_and(|it| it.is_unrestricted())
            && !self.is_limited()
            && !self.profile.is_on_sentinel_port;
        self.may_log_in =
            self.user.is_none() || self.profile.is_memcached && !self.profile.is_past_login;
    }

    /// Whether the next request may be a login that the parser must know of.
    #[inline]
    pub(crate) fn may_log_in(&self) -> bool {
        self.may_log_in
    }

    /// From now on, a memcached client's `set` stores a value.
    pub(crate) fn end_memcached_login(&mut self) {
        self.profile.is_past_login = true;
        self.log_in(self.user.clone());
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
    pub(crate) fn client(&mut self, shard: ShardId) -> &Arc<Client> {
        let Profile { client, peer, name, is_http, .. } = &mut *self.profile;
        client.take_if(|it| it.identity.name != *name);
        let describe = || {
            let identity =
                Identity { id: self.id, conn: self.conn, peer: peer.clone(), name: name.clone() };
            Arc::new(Client::new(identity, shard, self.user.clone(), *is_http))
        };
        client.get_or_insert_with(describe)
    }

    /// Ends the effect of `CLIENT CACHING` after the command or transaction that has followed it.
    #[inline]
    pub(crate) fn end_caching(&mut self) {
        if let Some(tracking) = &mut self.tracking
            && self.queued.is_none()
            && !matches!(self.wait, Wait::Transaction { .. })
            && !self.last_command.is_some_and(|spec| spec.has(traits::KEEPS_CACHING))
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
        if let Proto::Memcached(form) = &mut self.options.proto {
            *form = framing.format;
            self.options.reply_mode =
                if framing.noreply { ReplyMode::Skipping } else { ReplyMode::On };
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
            hashes.insert(hashes.hasher().hash_one((self.options.db, key)));
        }
    }

    /// Forgets the keys of a WATCH that has ended.
    fn free_watch_count(&mut self) {
        if self.watching.is_empty() && !self.profile.watched_keys.is_empty() {
            self.profile.watched_keys.clear();
            self.profile.watched_keys.shrink_to(WATCHED_KEYS_KEPT);
        }
    }

    /// Records the shards and slots of watched keys.
    pub(crate) fn watch(&mut self, places: Vec<(ShardId, Slot)>) {
        self.profile.has_watched = true;
        self.watching.extend(places);
        self.watching.sort_unstable();
        self.watching.dedup();
    }

    /// Memory retained between turns, for unexecuted requests and for replies that cannot be sent
    /// yet.
    pub(crate) fn memory_bytes(&self) -> usize {
        let queued = self.queued.as_ref().map_or(0, |queued| queued.memory_bytes());
        self.inbound.pending.memory_bytes() + queued + self.replies.ready_bytes()
    }

    /// Whether only subscription commands are allowed, because a RESP2 client could not distinguish
    /// a message from a reply.
    pub(crate) fn in_subscriber_mode(&self) -> bool {
        self.topics.is_some() && self.options.proto == Proto::Resp2
    }

    #[cold]
    fn is_reading(&self) -> bool {
        self.last_command().is_some_and(|spec| spec.flags.contains(flags::READONLY))
    }

    /// The client state that accompanies its requests to other shards.
    pub(crate) fn caller(&self) -> Caller {
        let Options { proto, db, no_touch, consistency, scope, reports_cost, .. } = self.options;
        // After READONLY, a replica may answer reads.
        let is_relaxed = self.options.reads_replicas && consistency.is_none() && self.is_reading();
        let consistency = if is_relaxed { Some(Consistency::One) } else { consistency };
        let client = self.id;
        let tracking = self.tracking();
        let tracks = tracking.is_some_and(Tracking::tracks_reads);
        let no_loop = tracking.is_some_and(|tracking| tracking.no_loop);
        Caller { client, proto, db, no_touch, consistency, scope, reports_cost, tracks, no_loop }
    }

    /// RESET: restores everything that the client may have changed, except its user.
    pub(crate) fn reset(&mut self) {
        self.options = Options { scope: self.options.scope, ..Options::default() };
        self.queued = None;
        self.profile.name.clear();
        self.profile.no_evict = false;
    }

    /// Reserves the position of a reply that will come from a shard.
    #[inline]
    pub(crate) fn reserve_reply(&mut self, from: ShardId, writes: bool) -> u32 {
        self.pipeline.write_order.add_unanswered();
        self.replies.reserve(self.options.reply_mode != ReplyMode::On, from, writes)
    }

    /// Reserves the place of a reply that the client gets even after CLIENT REPLY OFF.
    pub(crate) fn reserve_push(&mut self, from: ShardId) -> u32 {
        self.pipeline.write_order.add_unanswered();
        self.replies.reserve(false, from, false)
    }

    /// Applies CLIENT REPLY SKIP after a command.
    #[inline]
    pub(crate) fn advance_reply_mode(&mut self) {
        let mode = &mut self.options.reply_mode;
        if matches!(mode, ReplyMode::SkipNext | ReplyMode::Skipping) {
            *mode = if *mode == ReplyMode::SkipNext { ReplyMode::Skipping } else { ReplyMode::On };
        }
    }

    /// Closes the connection after its last reply.
    pub(crate) fn close(&mut self) {
        self.closing = true;
    }

    pub(crate) fn set_leaving(&mut self, is_leaving: bool) {
        self.is_leaving = is_leaving;
    }

    /// Whether every request that has arrived has its reply, and no later one depends on this connection.
    #[cold]
    fn is_at_rest(&self) -> bool {
        self.replies.is_empty()
            && self.wait == Wait::None
            && self.inbound.input.is_none()
            && self.inbound.pending.is_empty()
            && self.options.reply_mode == ReplyMode::On
            && self.queued.is_none()
            && self.watching.is_empty()
            && !self.is_listening()
    }

    #[inline]
    pub(crate) fn is_closing(&self) -> bool {
        self.closing
    }

    #[inline]
    pub(crate) fn conn(&self) -> ConnId {
        self.conn
    }

    #[inline]
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    #[cfg(test)]
    pub(crate) fn set_id(&mut self, id: u64) {
        self.id = id;
    }

    #[inline]
    pub(crate) fn proto(&self) -> Proto {
        self.options.proto
    }

    #[inline]
    pub(crate) fn db(&self) -> u8 {
        self.options.db
    }

    #[inline]
    pub(crate) fn user(&self) -> Option<&Arc<User>> {
        self.user.as_ref()
    }

    #[inline]
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.is_unrestricted
    }

    pub(crate) fn last_command(&self) -> Option<&'static Spec> {
        self.last_command
    }

    #[inline]
    pub(crate) fn set_last_command(&mut self, spec: Option<&'static Spec>) {
        self.last_command = spec;
    }

    #[inline]
    pub(crate) fn inbound(&self) -> &Inbound {
        &self.inbound
    }

    #[inline]
    pub(crate) fn inbound_mut(&mut self) -> &mut Inbound {
        &mut self.inbound
    }

    #[inline]
    pub(crate) fn replies(&self) -> &ReplyQueue {
        &self.replies
    }

    #[inline]
    pub(crate) fn replies_mut(&mut self) -> &mut ReplyQueue {
        &mut self.replies
    }

    #[inline]
    pub(crate) fn timed_mut(&mut self) -> &mut TimedRequests {
        &mut self.timed
    }

    #[inline]
    pub(crate) fn pipeline(&self) -> &Pipeline {
        &self.pipeline
    }

    #[inline]
    pub(crate) fn pipeline_mut(&mut self) -> &mut Pipeline {
        &mut self.pipeline
    }

    #[inline]
    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    #[inline]
    pub(crate) fn options_mut(&mut self) -> &mut Options {
        &mut self.options
    }

    #[inline]
    pub(crate) fn profile(&self) -> &Profile {
        &self.profile
    }

    #[inline]
    pub(crate) fn profile_mut(&mut self) -> &mut Profile {
        &mut self.profile
    }

    #[inline]
    pub(crate) fn queued(&self) -> Option<&MultiQueue> {
        self.queued.as_deref()
    }

    pub(crate) fn queued_mut(&mut self) -> &mut Option<Box<MultiQueue>> {
        &mut self.queued
    }

    #[inline]
    pub(crate) fn topics(&self) -> Option<&Topics> {
        self.topics.as_deref()
    }

    pub(crate) fn topics_mut(&mut self) -> &mut Option<Box<Topics>> {
        &mut self.topics
    }

    #[inline]
    pub(crate) fn tracking(&self) -> Option<&Tracking> {
        self.tracking.as_deref()
    }

    pub(crate) fn tracking_mut(&mut self) -> &mut Option<Box<Tracking>> {
        &mut self.tracking
    }

    pub(crate) fn watching(&self) -> &[(ShardId, Slot)] {
        &self.watching
    }

    pub(crate) fn watching_mut(&mut self) -> &mut Vec<(ShardId, Slot)> {
        &mut self.watching
    }
}
