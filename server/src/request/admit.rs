//! Whether a client's request runs, is queued, waits or is refused.
//!
//! Only the client's own shard asks this. It looks at the client, its permissions, the node and the
//! disk. Locks and replicas have their say where the keys are.

use velodrome_access::RateLimit;
use velodrome_control::status::JOIN_WAIT_MS_MAX;
use velodrome_data as data;
use velodrome_protocol::command::{Command, CommandError, Flags, MemcachedCommand, Spec, flags};
use velodrome_protocol::resp::Args;
use velodrome_ring::slot;

use crate::durability::aof::{AOF_WRITE_ERROR, Backpressure};
use crate::limits::LARGE_WRITE_BYTES;
use crate::session::{MultiQueue, Session};
use crate::shard::Shard;
use crate::shard::node_state::AWAITS_CLUSTER;
use crate::shard::parsed::LocatedKey;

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
            && spec.is_some_and(|spec| self.waits_in_cluster(session, spec, args, key))
        {
            return Verdict::Waits;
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

    /// Makes a request wait for its connection's earlier ones, or for other large writes.
    #[inline(never)]
    fn waits_in_cluster(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        args: Args<'_>,
        key: Option<&LocatedKey<'_>>,
    ) -> bool {
        let (does, len) = match session.queued() {
            Some(queued) if spec.name == "exec" => (queued.flags, queued.args.len_bytes()),
            Some(_) => (Flags::NONE, 0),
            None => (spec.flags, args.total_len_max()),
        };
        let (now_ms, id) = (self.env.ctx.now_ms, (session.conn(), session.replies().next_index()));
        if len >= LARGE_WRITE_BYTES
            && does.contains(flags::WRITE)
            && self.store.shares_log()
            && !self.env.large_writes.admit(now_ms, id, len as u64)
        {
            session.delay();
            return true;
        }
        let waits = !keeps_write_order(session, spec, args, key);
        if waits {
            session.wait_for_replies();
        }
        waits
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
            session.delay();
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
        } else if let Some(text) = self.env.node_state.busy_scripts.busy_error(spec, command.ok())
            && !(profile.is_http || profile.is_memcached)
        {
            refused(text)
        } else if session.in_subscriber_mode() && !serves_listeners(command) {
            let text = format!("ERR Can't execute '{}': {LISTENS}", spec.full_name);
            Verdict::Refused(Some(spec), CommandError::Formatted(text.into()))
        } else if profile.is_monitor && spec.touches_keys() {
            refused(MONITORS)
        } else if self.store.is_starved(&self.env)
            && (queues && !spec.flags.contains(flags::NO_MULTI) || does.contains(flags::DENYOOM))
        {
            refused(data::OUT_OF_MEMORY)
        } else if self.worker.is_pausing(&self.env)
            && match within {
                Some(queued) => self.is_paused_for_exec(queued),
                None => self.is_paused_for(spec, command.ok()),
            }
            || self.store.aof_backpressure() == Backpressure::Delay && does.contains(flags::WRITE)
            || throttle.is_some_and(|it| !it.try_acquire(self.env.ctx.now_ms))
        {
            Verdict::Waits
        } else if let Some(excess) = self.rate_limit_error(session, spec) {
            Verdict::Refused(Some(spec), excess)
        } else if self.store.aof_backpressure() == Backpressure::Reject
            && does.contains(flags::WRITE)
        {
            refused(AOF_WRITE_ERROR)
        } else {
            return None;
        })
    }

    /// Whether a subscription must wait until all other nodes send their messages here again.
    pub(super) fn awaits_publishers(&self, command: &Command<'_>) -> bool {
        matches!(command, Command::Subscribe { .. })
            && !self.env.node_state.silence.end(self.env.ctx.now_ms)
    }

    /// Determines whether commands must be checked one by one before they run, and whether reads remove expired keys.
    pub(crate) fn restrict(&mut self) {
        self.store.engine_mut().pause_expiry(self.worker.is_pausing(&self.env));
        self.restricted = self.worker.is_pausing(&self.env)
            || self.store.is_starved(&self.env)
            || self.worker.is_monitored()
            || self.store.aof_backpressure() != Backpressure::Admit
            || self.env.node_state.is_loading()
            || self.env.routes.awaits_cluster()
            || self.env.node_state.busy_scripts.is_any_busy();
    }

    /// Whether CLIENT PAUSE delays a command. Those who watch over the node are never delayed: they would take it
    /// for dead.
    fn is_paused_for(&mut self, spec: &Spec, command: Option<&Command<'_>>) -> bool {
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

    fn is_paused_for_exec(&mut self, queued: &MultiQueue) -> bool {
        !self.worker.clients().pause.writes_only
            || queued.commands.iter().any(|(spec, range)| {
                self.is_paused_for(spec, spec.decode(queued.args.get(*range)).ok().as_ref())
            })
    }

    /// Whether a command runs a script or function with the flag `no-writes`.
    fn has_no_writes(&mut self, command: &Command<'_>) -> bool {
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

/// Whether a command in a cluster may run before its connection's earlier ones have their replies.
#[inline]
fn keeps_write_order(
    session: &mut Session,
    spec: &'static Spec,
    args: Args<'_>,
    key: Option<&LocatedKey<'_>>,
) -> bool {
    if session.replies().is_empty() {
        session.pipeline_mut().write_order.reset();
    }
    let only_slot = || {
        let mut slots = spec.keys_in(args).map(|(key, _)| slot(key));
        slots.next().filter(|first| slots.all(|slot| slot == *first))
    };
    let is_queued = session.queued().is_some() && spec.name != "exec";
    let write_order = &mut session.pipeline_mut().write_order;
    is_queued
        || write_order.admit(spec, args, || key.map(|it| it.slot).or_else(only_slot))
        || write_order.admit_ahead(spec)
}
