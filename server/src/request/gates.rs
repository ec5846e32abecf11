//! Whether a request may run now, and who must hear of it.
//!
//! A request passes three gates. Where its client is connected, [`Shard::check_request`] looks at the client, the node and
//! the disk, unless [`Shard::restrict`] has found that nobody needs that. On the shard that has its keys,
//! transactions may hold their slots, and then [`Shard::may_run`] asks the replicas.

use velodrome_access::RateLimit;
use velodrome_config::Consistency;
use velodrome_control::status::JOIN_WAIT_MS_MAX;
use velodrome_data as data;
use velodrome_protocol::command::{
    Command, CommandError, Flags, MemcachedCommand, Route, Spec, flags,
};
use velodrome_protocol::resp::Args;
use velodrome_ring::cluster::group_of;

use crate::cluster::replication::Unavailable;
use crate::durability::aof::Backpressure;
use crate::durability::handover::AOF_WRITE_ERROR;
use crate::limits::PUBLISHED_BYTES_MAX;
use crate::mail::batch::{Request, Ticket};
use crate::planted::Bug;
use crate::session::{MultiQueue, Session};
use crate::shard::Shard;
use crate::shard::node_state::AWAITS_CLUSTER;
use crate::shard::store::admission::groups_of;
use crate::transaction::job::{keys_of, mode_of};

/// What becomes of a client's request.
pub(crate) enum Verdict {
    Runs,
    /// Its transaction runs it, at EXEC.
    Queues,
    /// It is looked at again in a later turn.
    Waits,
    Refused(CommandError),
}

const NOAUTH: &str = "NOAUTH Authentication required.";
const LOADS: &str = "LOADING Velodrome is loading the dataset in memory";
/// The reply to a monitoring client that sends another command. Redis treats it as a replica.
const MONITORS: &str = "ERR Replica can't interact with the keyspace";
/// What clients may do that cannot tell messages from replies.
const LISTENS: &str = "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
                       context";

/// Commands that run at once even within MULTI.
fn runs_within_multi(command: &Command<'_>) -> bool {
    matches!(
        command,
        Command::Multi
            | Command::Exec
            | Command::Discard
            | Command::Watch { .. }
            | Command::Quit
            | Command::Reset
    )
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
    /// Decides what becomes of a client's request that needs checks. The first that applies counts.
    pub(crate) fn check_request(
        &mut self,
        session: &Session,
        spec: &'static Spec,
        command: Result<&Command<'_>, &CommandError>,
        args: Args<'_>,
    ) -> Verdict {
        let queues = session.queued.is_some() && !command.is_ok_and(runs_within_multi);
        let admitted = if queues { Verdict::Queues } else { Verdict::Runs };
        let is_unchecked =
            session.is_unrestricted && session.topics.is_none() && !self.worker.restricted;
        if is_unchecked && !matches!(command, Ok(Command::Subscribe { .. })) {
            return admitted;
        }
        // EXEC counts as everything that was queued.
        let within = session.queued.as_ref().filter(|_| matches!(command, Ok(Command::Exec)));
        let does = spec.flags.and(within.map_or(Flags::NONE, |queued| queued.flags));
        let refused = |text| Verdict::Refused(CommandError::Static(text));
        let is_early = self.env.routes.awaits_cluster() && needs_cluster(spec, command);
        if is_early && self.env.ctx.now_ms < session.profile.connected_ms + JOIN_WAIT_MS_MAX {
            Verdict::Waits
        } else if is_early && !spec.flags.contains(flags::NO_AUTH) {
            refused(AWAITS_CLUSTER)
        } else if session.user.is_none() && !spec.flags.contains(flags::NO_AUTH) {
            refused(NOAUTH)
        } else if self.env.node_state.is_loading()
            && !does.contains(flags::LOADING)
            && !session.profile.is_importer
        {
            refused(LOADS)
        } else if let Some(denial) = self.worker.denial(&self.env, session, spec, args) {
            Verdict::Refused(denial)
        } else if let Some(text) = self.env.node_state.busy_scripts.busy_error(spec, command.ok())
            && !(session.profile.is_http || session.profile.is_memcached)
        {
            refused(text)
        } else if session.in_subscriber_mode() && !serves_listeners(command) {
            let text = format!("ERR Can't execute '{}': {LISTENS}", spec.full_name);
            Verdict::Refused(CommandError::Formatted(text.into()))
        } else if session.is_monitor && spec.touches_keys() {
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
            || self.store.aof_backpressure == Backpressure::Delay && does.contains(flags::WRITE)
            || command.is_ok_and(|it| self.awaits_publishers(it))
            || session
                .profile
                .throttle
                .as_ref()
                .is_some_and(|it| !it.try_acquire(self.env.ctx.now_ms))
        {
            Verdict::Waits
        } else if let Some(excess) = self.rate_limit_error(session, spec) {
            Verdict::Refused(excess)
        } else if self.store.aof_backpressure == Backpressure::Reject && does.contains(flags::WRITE)
        {
            refused(AOF_WRITE_ERROR)
        } else {
            admitted
        }
    }

    /// Whether a subscription must wait until all other nodes send their messages here again.
    pub(super) fn awaits_publishers(&self, command: &Command<'_>) -> bool {
        matches!(command, Command::Subscribe { .. })
            && !self.env.node_state.silence.end(self.env.ctx.now_ms)
    }

    /// Whether a client's next command may take the current position: everything below the horizon
    /// has been delivered, and so have the client's earlier requests.
    #[inline]
    pub(super) fn is_in_order(&self, session: &Session) -> bool {
        !self.env.has_undelivered()
            && (session.replies.is_empty()
                || Bug::Overtaking.is_planted()
                || self.env.mail.order.is_ordered(session.last_send)
                    && !self.worker.forwarding.has_queue(self.env.id, session.conn))
    }

    /// Whether a client is blocked on this slot of this node, with a command that uses further
    /// ones.
    pub(super) fn is_awaited_slot(&self, slot: u16) -> bool {
        self.env.node_state.awaited_slots.contains(slot)
            && self.env.routes.is_local(self.env.routes.core(slot))
    }

    /// Whether a client's command on one slot of this shard may run at once. If so, it must.
    #[inline]
    pub(super) fn may_run_now(&mut self, session: &Session, slot: u16, spec: &Spec) -> bool {
        if !self.is_in_order(session) {
            return false;
        }
        let (position, mode) = (self.env.mail.order.current(), mode_of(spec));
        let store = &mut *self.store;
        let may_run = store.is_unlocked(slot, mode);
        if may_run {
            store.participants().locks.record(slot, mode, position);
        }
        may_run
    }

    /// Determines whether commands must be checked one by one before they run, and whether reads remove expired keys.
    pub(crate) fn restrict(&mut self) {
        self.store.engine.pause_expiry(self.worker.is_pausing(&self.env));
        self.worker.restricted = self.worker.is_pausing(&self.env)
            || self.store.is_starved(&self.env)
            || self.worker.sessions.monitor_buffer.is_enabled
            || self.store.aof_backpressure != Backpressure::Admit
            || self.env.node_state.is_loading()
            || self.env.routes.awaits_cluster()
            || self.env.node_state.busy_scripts.is_any_busy()
            || self.env.config.keyspace_events.is_enabled();
    }

    /// Whether others are told what a client's commands do to keys, or the shard must remember what it
    /// reads. Such commands run in [`Shard::run_admitted`], whoever sent them.
    pub(crate) fn is_observed(&self, session: &Session) -> bool {
        self.env.config.keyspace_events.is_enabled() || session.tracking.is_some()
    }

    /// Whether CLIENT PAUSE delays a command. Those who watch over the node are never delayed: they would take it
    /// for dead.
    fn is_paused_for(&mut self, spec: &Spec, command: Option<&Command<'_>>) -> bool {
        match self.worker.sessions.pause.writes_only {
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
        !self.worker.sessions.pause.writes_only
            || queued.commands.iter().any(|(spec, range)| {
                self.is_paused_for(spec, spec.decode(queued.args.get(*range)).ok().as_ref())
            })
    }

    /// Whether a command runs a script or function with the flag `no-writes`.
    fn has_no_writes(&mut self, command: &Command<'_>) -> bool {
        matches!(command, Command::Eval { .. })
            && self.worker.host.script_of(command).is_ok_and(|script| script.read_only)
    }

    /// Counts a request against its user's limit, and says so if it is one too many.
    fn rate_limit_error(&self, session: &Session, spec: &Spec) -> Option<CommandError> {
        let user = session.user.as_ref()?;
        let rate = user.rate.as_ref().filter(|_| RateLimit::applies_to(spec))?;
        (!rate.try_acquire(self.env.ctx.now_ms)).then(|| {
            let (name, per_s) = (&user.name, rate.per_s);
            let text = format!(
                "LIMITED User '{name}' may send {per_s} requests a second; this one has not run, try again later"
            );
            CommandError::Formatted(text.into())
        })
    }

    /// Whether a command must wait for a later turn.
    ///
    /// Some need all earlier replies: a subscriber's messages could overtake them, and users, scripts
    /// and snapshots are not ordered by locks. Publishers wait while other shards have too many
    /// messages to deliver.
    pub(crate) fn postpones(&self, session: &Session, command: &Command<'_>) -> bool {
        match command {
            Command::Subscribe { .. }
            | Command::Unsubscribe { .. }
            | Command::Acl(_)
            | Command::Script(_)
            | Command::Function(_)
            | Command::Save
            | Command::BgSave
            | Command::BgRewriteAof
            | Command::Shutdown(_)
            | Command::Sync
            | Command::Auth { .. }
            | Command::Hello(_) => !session.replies.is_empty(),
            Command::Publish { .. } => {
                self.env.node_state.cross_shard_bytes.of(self.env.id) > PUBLISHED_BYTES_MAX
            }
            _ => false,
        }
    }

    /// Whether a request may read or change its keys here and now.
    #[inline]
    pub(crate) fn may_run(
        &mut self,
        request: &Request,
        (spec, command): (&Spec, &Command<'_>),
    ) -> Result<(), Unavailable> {
        if !self.store.replication.is_enabled() {
            return Ok(());
        }
        if let Route::Key(key) = command.route() {
            debug_assert_eq!(request.slot, velodrome_ring::slot(key), "{}", spec.full_name);
        }
        if !spec.flags.contains(flags::WRITE) {
            let consistency = request.caller.consistency;
            let may_be_old = consistency == Some(Consistency::One);
            let is_whole = matches!(request.ticket, Ticket::Reply { .. });
            // A lease comes soon, or another primary. A part of a command cannot wait, so the replicas are asked.
            let is_sure = |slot| {
                !is_whole
                    || consistency.is_some()
                    || self.store.is_leased(&self.env, group_of(slot))
            };
            let serves = |slot| {
                self.store.serves(&self.env, slot) && is_sure(slot)
                    || may_be_old && self.store.serves_from_replica(&self.env, slot)
            };
            let served = match command.route() {
                Route::Key(_) => serves(request.slot),
                Route::Keys(keys) => keys.iter().all(|(key, _)| serves(velodrome_ring::slot(key))),
                Route::Slot(slot) => serves(slot),
                _ => true,
            };
            return if served { Ok(()) } else { Err(Unavailable::Retry) };
        }
        let level = self.env.level_of(request);
        let is_in_doubt = match command.route() {
            Route::Key(_) => self.store.ledger().is_in_doubt(request.slot),
            _ => keys_of(command)
                .any(|key| self.store.ledger().is_in_doubt(velodrome_ring::slot(key))),
        };
        if is_in_doubt {
            return Err(Unavailable::Retry);
        }
        if let Route::Key(_) = command.route() {
            return self.store.may_write_group(&self.env, spec, group_of(request.slot), level);
        }
        let mut groups = groups_of(command, request.slot).into_iter();
        groups.try_for_each(|group| self.store.may_write_group(&self.env, spec, group, level))
    }
}
