//! Whether a client's request runs, is queued, waits or is refused.
//!
//! The client's own shard looks at the client, its permissions, the node and the disk. Another node
//! that gets the request looks at itself and its disk too. Locks and replicas have their say where the
//! keys are.

use velodrome_acl::RateLimit;
use velodrome_commands as commands;
use velodrome_control::status::JOIN_WAIT_MS_MAX;
use velodrome_ids::ShardId;
use velodrome_protocol::command::{Command, CommandError, Flags, MemcachedCommand, Spec, flags};
use velodrome_protocol::resp::{Args, Proto};
use velodrome_ring::colocation::Slots;
use velodrome_transactions::NO_REPLICAS;

use crate::durability::aof::Backpressure;
use crate::limits::LARGE_WRITE_BYTES;
use crate::mail::batch::{MessageBatch, Request};
use crate::mail::packed_exec;
use crate::mail::waiting::Reason;
use crate::planted::Bug;
use crate::request::connection::is_subscription;
use crate::request::reply::rejection_of;
use crate::request::serve::client_of;
use crate::session::{MultiQueue, Session};
use crate::shard::Shard;
use crate::shard::node_state::AWAITS_CLUSTER;
use crate::shard::parsed::LocatedKey;
use crate::shard::store::operations::EXCEEDS_REPLICAS;
use crate::transaction::job::uses_closed;

/// What becomes of a client's request.
pub(super) enum Verdict {
    Runs(&'static Spec),
    /// Its transaction runs it, at EXEC.
    Queues(&'static Spec),
    /// It is looked at again in a later turn. Its session says what it waits for.
    Waits,
    Refused(Option<&'static Spec>, CommandError),
}

const LOADS: &str = "LOADING Velodrome is loading the dataset in memory";
/// The reply to a monitoring client that sends another command. Redis treats it as a replica.
const MONITORS: &str = "ERR Replica can't interact with the keyspace";
/// What clients may do that cannot tell messages from replies.
const LISTENS: &str = "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
                       context";

const TOO_MANY_DELAYED: &str =
    "TRYAGAIN Too many requests are waiting for the primary; this one has not run";
const ONLY_SENTINEL: &str =
    "ERR unknown command on the Sentinel port: ask it for the master, or use the Redis port";

/// The commands of the Sentinel port. All but the administrative ones need no password there.
fn serves_sentinel_clients(spec: &Spec) -> bool {
    match spec.full_name.split_once('|').unwrap_or((spec.full_name, "")) {
        ("client", name) => matches!(name, "getname" | "id" | "info" | "setinfo" | "setname"),
        ("auth" | "command" | "hello" | "info" | "ping" | "quit" | "role" | "sentinel", _) => true,
        (name, _) => matches!(name, "subscribe" | "psubscribe" | "unsubscribe" | "punsubscribe"),
    }
}

/// Commands that run at once even within MULTI.
fn runs_within_multi(spec: &Spec) -> bool {
    spec.flags.contains(flags::NOSCRIPT)
        && matches!(spec.full_name, "multi" | "exec" | "discard" | "watch" | "quit" | "reset")
}

/// Whether a command, or one `within` an `EXEC`, is a write. A script is judged by its calls.
fn writes_itself(spec: &Spec, within: Option<&MultiQueue>) -> bool {
    let writes =
        |spec: &Spec| spec.flags.contains(flags::WRITE) && !spec.flags.contains(flags::RUNS_SCRIPT);
    writes(spec) || within.is_some_and(|queued| queued.calls().any(|(spec, _)| writes(spec)))
}

/// Commands for clients that cannot tell messages from replies.
fn serves_listeners(command: Result<&Command<'_>, &CommandError>) -> bool {
    let Ok(command) = command else { return false };
    matches!(
        command,
        Command::Subscribe { .. }
            | Command::Unsubscribe { .. }
            | Command::Ping { .. }
            | Command::Quit
            | Command::Reset
    )
}

/// Whether the reply to a request, or the right to send it, depends on what only the cluster knows.
/// The exceptions set up a connection, watch over the node, or recover the cluster.
fn needs_cluster(spec: &Spec, command: Result<&Command<'_>, &CommandError>) -> bool {
    match (command, spec.full_name.split('|').next().unwrap_or_default()) {
        (Ok(Command::Hello(hello)), _) => hello.auth.is_some(),
        (Ok(Command::Memcached(command)), _) => !matches!(
            command,
            MemcachedCommand::Version
                | MemcachedCommand::FixedReply(_)
                | MemcachedCommand::Mechanisms
                | MemcachedCommand::Quit
        ),
        (_, "client") => spec.flags.contains(flags::ADMIN) || spec.full_name == "client|tracking",
        (_, "cluster") => {
            !["cluster|status", "cluster|forget", "cluster|myid"].contains(&spec.full_name)
        }
        // Without MULTI, the rest of a transaction would run one by one once the node has joined.
        (_, "multi" | "exec" | "discard") => false,
        (
            _,
            "command" | "echo" | "info" | "ping" | "quit" | "readonly" | "readwrite" | "reset"
            | "select" | "shutdown" | "time",
        ) => false,
        _ => true,
    }
}

impl Shard {
    /// Decides what becomes of a request. `spec` is its row in the command table if its name and its
    /// arity are valid.
    #[inline(always)]
    pub(super) fn admit(
        &mut self,
        session: &mut Session,
        spec: Option<&'static Spec>,
        args: Args<'_>,
        key: Option<&LocatedKey<'_>>,
    ) -> Verdict {
        if self.env.routes.cluster.is_some()
            && let Some(verdict) =
                spec.and_then(|spec| self.admit_in_cluster(session, spec, args, key))
        {
            return verdict;
        }
        let is_unchecked = session.is_unrestricted()
            && session.queued().is_none()
            && session.topics().is_none()
            && !self.restricted;
        match spec {
            Some(spec) if is_unchecked => Verdict::Runs(spec),
            _ => self.check(session, spec, args),
        }
    }

    /// Makes a request wait for its connection's earlier ones, or for other large writes. It refuses
    /// one that is too large for the replicas.
    #[inline(never)]
    fn admit_in_cluster(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        args: Args<'_>,
        key: Option<&LocatedKey<'_>>,
    ) -> Option<Verdict> {
        let (does, len) = match session.queued() {
            Some(queued) if spec.name == "exec" => (queued.flags, queued.args.len_bytes()),
            Some(_) => (Flags::NONE, 0),
            None => (spec.flags, args.total_len_max()),
        };
        if self.store.exceeds_replicas(len)
            && does.contains(flags::DENYOOM)
            && session.user().is_some()
        {
            return Some(Verdict::Refused(Some(spec), CommandError::Static(EXCEEDS_REPLICAS)));
        }
        let (now_ms, id) = (self.env.ctx.now_ms, (session.conn(), session.replies().next_index()));
        if len >= LARGE_WRITE_BYTES
            && does.contains(flags::WRITE)
            && self.store.replication().has_one_order()
            && !self.env.large_writes.admit(now_ms, id, len as u64)
        {
            self.park(session, Reason::LargeWrites);
            return Some(Verdict::Waits);
        }
        let waits = session.topics().is_some() && overtakes_subscription(session, spec)
            || !keeps_write_order(session, spec, args, key, self.env.routes.slots(session.db()));
        if waits {
            session.wait_for_replies();
        }
        waits.then_some(Verdict::Waits)
    }

    #[inline(never)]
    fn check(
        &mut self,
        session: &mut Session,
        spec: Option<&'static Spec>,
        args: Args<'_>,
    ) -> Verdict {
        let spec = match spec.map_or_else(|| Spec::of(args), Ok) {
            Ok(spec) => spec,
            Err(error) => return Verdict::Refused(Spec::lookup(args), error),
        };
        if session.profile().is_on_sentinel_port && !serves_sentinel_clients(spec) {
            return Verdict::Refused(Some(spec), CommandError::Static(ONLY_SENTINEL));
        }
        let queues = session.queued().is_some() && !runs_within_multi(spec);
        let has_obstacles = self.restricted || session.topics().is_some() || session.is_limited();
        let verdict = if has_obstacles {
            self.find_obstacle(session, (spec, args), queues)
        } else {
            self.worker
                .refusal(&self.env, session, spec, args)
                .map(|it| Verdict::Refused(Some(spec), it))
        };
        if matches!(verdict, Some(Verdict::Waits)) {
            self.park(session, Reason::Restriction);
        }
        verdict.unwrap_or(if queues { Verdict::Queues(spec) } else { Verdict::Runs(spec) })
    }

    /// Why a request cannot run now, if that is so. The first reason that applies counts.
    #[inline(never)]
    fn find_obstacle(
        &mut self,
        session: &Session,
        (spec, args): (&'static Spec, Args<'_>),
        queues: bool,
    ) -> Option<Verdict> {
        let command = spec.decode(args);
        let command = command.as_ref();
        // EXEC counts as everything that was queued.
        let within = session.queued().filter(|_| matches!(command, Ok(Command::Exec)));
        let does = spec.flags.and(within.map_or(Flags::NONE, |queued| queued.flags));
        let refused = |text| Verdict::Refused(Some(spec), CommandError::Static(text));
        let is_early = self.env.routes.awaits_cluster() && needs_cluster(spec, command);
        let needs_user = !spec.flags.contains(flags::NO_AUTH);
        let (profile, throttle) = (session.profile(), session.profile().throttle.as_ref());
        let closed = self.env.routes.colocation.closed();
        let knows_busy = !(profile.is_http || profile.is_memcached);
        Some(if is_early && self.env.ctx.now_ms < profile.connected_ms + JOIN_WAIT_MS_MAX {
            Verdict::Waits
        } else if is_early && needs_user {
            refused(AWAITS_CLUSTER)
        } else if self.env.node_state.is_loading()
            && !does.contains(flags::LOADING)
            && !profile.is_importer
            && (session.user().is_some() || !needs_user)
        {
            refused(LOADS)
        } else if let Some(error) = self.worker.refusal(&self.env, session, spec, args) {
            Verdict::Refused(Some(spec), error)
        } else if session.in_subscriber_mode() && !serves_listeners(command) {
            let text = format!("ERR Can't execute '{}': {LISTENS}", spec.full_name);
            Verdict::Refused(Some(spec), CommandError::Formatted(text.into()))
        } else if profile.is_monitor && spec.touches_keys() {
            refused(MONITORS)
        } else if self.store.is_starved(&self.env)
            && queues
            && !spec.flags.contains(flags::NO_MULTI)
        {
            refused(commands::OUT_OF_MEMORY)
        } else if let Some(verdict) = self.node_obstacle(spec, command.ok(), within, knows_busy) {
            verdict
        } else if !queues && command.is_ok_and(|it| uses_closed(closed, session.db(), spec, it))
            || throttle.is_some_and(|it| !it.try_acquire(self.env.ctx.now_ms))
        {
            Verdict::Waits
        } else {
            Verdict::Refused(Some(spec), self.rate_limit_error(session, spec)?)
        })
    }

    /// Why this node cannot run a command now, whoever has sent it. An `EXEC` has its commands `within`.
    /// Only Redis clients know the error `BUSY`.
    fn node_obstacle(
        &mut self,
        spec: &'static Spec,
        command: Option<&Command<'_>>,
        within: Option<&MultiQueue>,
        knows_busy: bool,
    ) -> Option<Verdict> {
        let does = spec.flags.and(within.map_or(Flags::NONE, |queued| queued.flags));
        // A replica needs no disk to forward a write.
        let writes_here = does.contains(flags::WRITE) && self.env.routes.has_own_slots();
        let disk = writes_here.then(|| self.store.aof_backpressure());
        let refused = |text| Some(Verdict::Refused(Some(spec), CommandError::Static(text)));
        if knows_busy && let Some(text) = self.env.node_state.busy_scripts.busy_error(spec, command)
        {
            refused(text)
        } else if self.store.is_starved(&self.env) && does.contains(flags::DENYOOM) {
            refused(commands::OUT_OF_MEMORY)
        } else if disk == Some(Backpressure::Delay)
            || self.worker.is_pausing(&self.env)
                && match within {
                    Some(queued) => self.is_paused_for_exec(queued),
                    None => self.is_paused_for(spec, command),
                }
        {
            Some(Verdict::Waits)
        } else if self.env.lacks_replicas && writes_itself(spec, within) {
            refused(NO_REPLICAS)
        } else {
            self.store.write_error().filter(|_| writes_here).and_then(refused)
        }
    }

    /// Whether a forwarded request runs now. If not, it is delayed or has its reply.
    #[cold]
    pub(crate) fn admit_forwarded(
        &mut self,
        (from, batch): (ShardId, &MessageBatch),
        request: &Request,
        spec: &'static Spec,
        args: Args<'_>,
    ) -> bool {
        let (routes, conn) = (&self.env.routes, request.reply_place().0);
        let verdict = if self.env.mail.waiting.is_restricted(from, conn) {
            Some(Verdict::Waits)
        } else if routes.is_local(from) {
            // Its client's shard has admitted it, but a pause may have begun while it waited for stores.
            let is_paused = batch.waited.has_queued
                && !Bug::UnpausedScript.is_planted()
                && self.worker.is_pausing(&self.env)
                && self.is_paused_for(spec, spec.decode(args).ok().as_ref());
            is_paused.then_some(Verdict::Waits)
        } else if !routes.is_local(routes.shard_of(request.slot)) {
            None
        } else {
            let command = spec.decode(packed_exec::command_of(spec, args)).ok();
            let within = (command == Some(Command::Exec))
                .then(|| self.unpack(request.caller.db, args))
                .flatten();
            let knows_busy = !matches!(request.caller.proto, Proto::Memcached(_))
                && client_of(request, batch).is_none_or(|it| !it.is_http);
            self.node_obstacle(spec, command.as_ref(), within.as_deref(), knows_busy)
        };
        let limit = self.env.ctx.result_limit.budget();
        let refused = match verdict {
            None | Some(Verdict::Runs(_) | Verdict::Queues(_)) => return true,
            Some(Verdict::Refused(_, error)) => error,
            Some(Verdict::Waits)
                if limit.check(self.env.mail.waiting.restricted_bytes()).is_err() =>
            {
                CommandError::Static(TOO_MANY_DELAYED)
            }
            Some(Verdict::Waits) => {
                let batch = self.repack((from, batch), request, spec, args);
                self.env.mail.waiting.push_restricted(from, conn, batch);
                return false;
            }
        };
        if spec.name == "exec" {
            self.end_watch(&packed_exec::watched(args).collect::<Vec<_>>(), request.caller.client);
        }
        self.answer_rejection(from, request, Some(spec), &rejection_of(Some(spec), &refused));
        false
    }

    /// Determines whether commands must be checked one by one before they run, and whether reads remove expired keys.
    pub(crate) fn restrict(&mut self) {
        self.store.engine_mut().pause_expiry(self.worker.is_pausing(&self.env));
        self.restricted = self.worker.is_pausing(&self.env)
            || self.store.is_starved(&self.env)
            || self.env.thresholds.is_monitored
            || self.env.mail.waiting.has_restricted()
            || self.store.aof_backpressure() != Backpressure::Admit
            || self.store.write_error().is_some()
            || self.env.lacks_replicas
            || self.env.node_state.is_loading()
            || self.env.routes.awaits_cluster()
            || !self.env.routes.colocation.closed().is_empty()
            || self.env.node_state.busy_scripts.is_any_busy();
    }

    /// Whether CLIENT PAUSE delays a command. Those who watch over the node are never delayed: they would take it
    /// for dead.
    fn is_paused_for(&self, spec: &Spec, command: Option<&Command<'_>>) -> bool {
        match self.worker.clients().pause.writes_only {
            true if spec.flags.contains(flags::WRITE) => {
                !command.is_some_and(|it| self.has_no_writes(it))
            }
            true => spec.flags.contains(flags::MAY_REPLICATE),
            false => {
                let family = spec.full_name.split('|').next().unwrap_or_default();
                // A pause that began meanwhile would prolong the stricter mode.
                spec.full_name == "client|pause"
                    || !["client", "config", "info", "ping", "shutdown"].contains(&family)
            }
        }
    }

    fn is_paused_for_exec(&self, queued: &MultiQueue) -> bool {
        let is_paused = |(spec, args)| self.is_paused_for(spec, spec.decode(args).ok().as_ref());
        !self.worker.clients().pause.writes_only || queued.calls().any(is_paused)
    }

    /// Whether a command runs a script or function with the flag `no-writes`.
    fn has_no_writes(&self, command: &Command<'_>) -> bool {
        matches!(command, Command::Eval { .. })
            && self.worker.host().script_of(command).is_ok_and(|script| script.read_only)
    }

    /// Counts a request against its user's limit, and says so if it is one too many.
    fn rate_limit_error(&self, session: &Session, spec: &Spec) -> Option<CommandError> {
        let user = session.user()?;
        let rate = user.rate.as_ref().filter(|_| RateLimit::applies_to(spec))?;
        (!rate.try_acquire(self.env.ctx.now_ms)).then(|| {
            let (name, per_s) = (&user.name, rate.per_s);
            let text = format!(
                "LIMITED User '{name}' may send {per_s} requests a second; this one has not run, try again later"
            );
            CommandError::Formatted(text.into())
        })
    }
}

/// Whether a command could cause messages before other nodes know of its client's last subscription.
#[cold]
fn overtakes_subscription(session: &Session, spec: &Spec) -> bool {
    session.pipeline().confirmation.is_some_and(|index| session.replies().awaits(index))
        && !is_subscription(spec)
}

/// Whether a command in a cluster may run before its connection's earlier ones have their replies.
#[inline]
fn keeps_write_order(
    session: &mut Session,
    spec: &'static Spec,
    args: Args<'_>,
    key: Option<&LocatedKey<'_>>,
    slots: Slots,
) -> bool {
    if session.replies().is_empty() {
        session.pipeline_mut().write_order.reset();
    }
    let only_slot = || {
        let mut slots = spec.keys_in(args).map(|(key, _)| slots.of(key));
        slots.next().filter(|first| slots.all(|slot| slot == *first))
    };
    let is_queued = session.queued().is_some() && spec.name != "exec";
    let write_order = &mut session.pipeline_mut().write_order;
    is_queued
        || write_order.admit(spec, args, || key.map(|it| it.slot).or_else(only_slot))
        || write_order.admit_ahead(spec)
}
