//! Whether a request may run now, and who must hear of it.
//!
//! A request passes three gates. Where its client is connected, [`Shard::judge`] looks at the client, the node and
//! the disk, unless [`Shard::restrict`] has found that nobody needs that. On the shard that has its keys,
//! transactions may hold their slots, and then [`Shard::may_run`] asks the copies.

use smallvec::smallvec;
use velodrome_access::RateLimit;
use velodrome_access::audit::Denial;
use velodrome_access::user::Denied;
use velodrome_config::Consistency;
use velodrome_data as data;
use velodrome_protocol::command::{Command, CommandError, Flags, Route, Spec, flags};
use velodrome_protocol::resp::Args;
use velodrome_ring::cluster::group_of;
use velodrome_ring::replication::{Level, Refusal, SILENCE_MS_MAX};

use crate::cluster::replication::{Groups, Replication, Unavailable};
use crate::durability::aof::Backpressure;
use crate::durability::handover::AOF_WRITE_ERROR;
use crate::limits::{PUBLISHED_BYTES_MAX, TIGHT_BYTES};
use crate::mail::batch::{Request, Ticket};
use crate::session::Session;
use crate::shard::Shard;
use crate::transaction::job::mode_of;
use velodrome_transactions::LockSet;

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
const NO_QUORUM: &str = "NOQUORUM Too few replicas of this key are reachable; nothing was written";
const ISOLATED: &str = "ISOLATED This node cannot reach the other nodes; nothing was written";
const BUSY: &str =
    "TRYAGAIN Too many writes are waiting for replicas of this key; nothing was written";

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

/// The groups of a command's keys on this shard.
pub(crate) fn groups_of(command: &Command<'_>, slot: u16) -> Groups {
    match command.route() {
        Route::Key(_) => smallvec![group_of(slot)],
        Route::Keys(keys) => {
            keys.iter().map(|(key, _)| group_of(velodrome_ring::slot(key))).collect()
        }
        _ => Groups::new(),
    }
}

impl Shard {
    /// Decides what becomes of a client's request that needs checks. The first that applies counts.
    pub(crate) fn judge(
        &mut self,
        session: &Session,
        spec: &'static Spec,
        command: Result<&Command<'_>, &CommandError>,
        args: Args<'_>,
    ) -> Verdict {
        let queues = session.queued.is_some() && !command.is_ok_and(runs_within_multi);
        // EXEC counts as everything that was queued.
        let within = session.queued.as_ref().filter(|_| matches!(command, Ok(Command::Exec)));
        let does = spec.flags.and(within.map_or(Flags::NONE, |queued| queued.flags));
        let refused = |text| Verdict::Refused(CommandError::Static(text));
        if session.user.is_none() && !spec.flags.contains(flags::NO_AUTH) {
            refused(NOAUTH)
        } else if self.node_state.is_loading() && !does.contains(flags::LOADING) {
            refused(LOADS)
        } else if let Some(denial) = self.denial(session, spec, args) {
            Verdict::Refused(denial)
        } else if session.in_subscriber_mode() && !serves_listeners(command) {
            let text = format!("ERR Can't execute '{}': {LISTENS}", spec.full_name);
            Verdict::Refused(CommandError::Formatted(text.into()))
        } else if session.is_monitor && spec.touches_keys() {
            refused(MONITORS)
        } else if self.starves()
            && (queues && !spec.flags.contains(flags::NO_MULTI) || does.contains(flags::DENYOOM))
        {
            refused(data::OUT_OF_MEMORY)
        } else if self.pausing() && self.holds_back(spec, command.ok(), does)
            || self.aof_backpressure == Backpressure::Delay && does.contains(flags::WRITE)
            || session.profile.throttle.as_ref().is_some_and(|it| !it.try_acquire(self.ctx.now_ms))
        {
            Verdict::Waits
        } else if let Some(excess) = self.excess(session, spec) {
            Verdict::Refused(excess)
        } else if self.aof_backpressure == Backpressure::Reject && does.contains(flags::WRITE) {
            refused(AOF_WRITE_ERROR)
        } else if queues {
            Verdict::Queues
        } else {
            Verdict::Runs
        }
    }

    /// Whether a client's next command may take the current position: everything below the horizon
    /// has been delivered, and so have the client's earlier requests.
    #[inline]
    pub(super) fn is_in_order(&self, session: &Session) -> bool {
        !self.has_undelivered()
            && (session.replies.is_empty()
                || self.mail.order.is_ordered(session.last_send) && self.forwarding.is_empty())
    }

    /// Whether a client's command on one slot of this shard may run at once. If so, it must.
    #[inline]
    pub(super) fn may_run_now(&mut self, session: &Session, slot: u16, spec: &Spec) -> bool {
        if !self.is_in_order(session) {
            return false;
        }
        let (position, mode) = (self.mail.order.current(), mode_of(spec));
        let locks = &mut self.participants().locks;
        let may_run = locks.is_idle() || locks.admits(&LockSet::one(slot, mode), |_| false);
        if may_run {
            locks.record(slot, mode, position);
        }
        may_run
    }

    /// Whether writing this many bytes in several pieces might fail half way for lack of memory.
    pub(super) fn is_tight(&self, bytes: u64) -> bool {
        let (engine, limits) = (&self.engine, self.engine.limits());
        let available = || limits.memory_bytes_max + engine.effects().memory.spare_bytes();
        engine.policy().can_reject_writes()
            && (limits.items_max.is_some()
                || engine.accounted_bytes() + bytes + TIGHT_BYTES > available())
    }

    /// Whether a multi-key command must run as a transaction, which is admitted or refused whole.
    pub(super) fn needs_admission(&self, spec: &Spec, args: Args<'_>) -> bool {
        spec.flags.contains(flags::WRITE)
            && self.engine.policy().can_reject_writes()
            && self.is_tight(args.iter().map(|arg| arg.len() as u64).sum())
    }

    /// Determines whether commands must be checked one by one before they run, and whether reads remove expired keys.
    pub(crate) fn restrict(&mut self) {
        self.engine.pause_expiry(self.pausing());
        self.restricted = self.pausing()
            || self.starves()
            || self.sessions.monitor_buffer.is_enabled
            || self.aof_backpressure != Backpressure::Admit
            || self.node_state.is_loading()
            || self.config.keyspace_events.is_enabled();
    }

    /// Whether others are told what a client's commands do to keys, or the shard must remember what it
    /// reads. Such commands run in [`Shard::run_admitted`], whoever sent them.
    pub(crate) fn is_observed(&self, session: &Session) -> bool {
        self.config.keyspace_events.is_enabled() || session.tracking.is_some()
    }

    /// Whether CLIENT PAUSE is in force.
    pub(crate) fn pausing(&self) -> bool {
        self.sessions.pause.until_ms > self.ctx.now_ms
    }

    /// Whether the memory limit is below the node's minimum and nothing may be evicted. As in
    /// Redis, all writes are refused then.
    pub(super) fn starves(&self) -> bool {
        self.engine.policy().can_reject_writes() && self.is_below_least()
    }

    /// Whether CLIENT PAUSE delays a command. Those who watch over the node are never delayed: they would take it
    /// for dead.
    fn holds_back(&mut self, spec: &Spec, command: Option<&Command<'_>>, does: Flags) -> bool {
        match self.sessions.pause.writes_only {
            true if does.contains(flags::WRITE) => {
                !command.is_some_and(|it| self.has_no_writes(it))
            }
            true => does.contains(flags::MAY_REPLICATE),
            false => {
                let family = spec.full_name.split('|').next().unwrap_or_default();
                !["client", "config", "info", "ping", "shutdown"].contains(&family)
            }
        }
    }

    /// Whether a command runs a script or function with the flag `no-writes`.
    fn has_no_writes(&mut self, command: &Command<'_>) -> bool {
        matches!(command, Command::Eval { .. })
            && self.host.script_of(command).is_ok_and(|script| script.read_only)
    }

    /// Whether a command on a key of this shard matters to others: it changes what the log or copies on other nodes
    /// have, or these must agree with what it reads.
    #[inline]
    pub(crate) fn concerns_others(
        &self,
        session: &Session,
        spec: &Spec,
        slot: u16,
        key: &[u8],
    ) -> bool {
        self.records_changes
            && (spec.flags.contains(flags::WRITE)
                || session.consistency.is_some()
                || !self.has_latest(slot, key))
    }

    /// Why a request may not run, if that is so. The denial is on record then. Only the client's own shard
    /// asks this: other shards and nodes do not check again.
    pub(crate) fn denial(
        &mut self,
        session: &Session,
        spec: &'static Spec,
        args: Args<'_>,
    ) -> Option<CommandError> {
        let user = session.user.as_ref().filter(|_| !session.is_unrestricted)?;
        let denied = user.check(spec, args, session.db).err()?;
        let number;
        let (reason, object) = match denied {
            Denied::Command => ("command", spec.full_name.as_bytes()),
            Denied::Key(key) => ("key", key),
            Denied::Channel(channel) => ("channel", channel),
            Denied::Database(db) => {
                number = db.to_string();
                ("database", number.as_bytes())
            }
        };
        let context = if session.queued.is_some() { "multi" } else { "toplevel" };
        let (user, command) = (&user.name, spec.full_name);
        self.deny(session, &Denial { reason, context, object, user, command });
        Some(match denied {
            Denied::Command => CommandError::Formatted(
                format!(
                    "NOPERM this user has no permissions to run the '{}' command",
                    spec.full_name
                )
                .into(),
            ),
            Denied::Key(_) => CommandError::Static(
                "NOPERM this user has no permissions to access one of the keys used as arguments",
            ),
            Denied::Channel(_) => CommandError::Static(
                "NOPERM this user has no permissions to access one of the channels used as arguments",
            ),
            Denied::Database(db) => CommandError::Formatted(
                format!("NOPERM this user has no permissions to access database {db}").into(),
            ),
        })
    }

    /// Counts a request against its user's limit, and says so if it is one too many.
    fn excess(&self, session: &Session, spec: &Spec) -> Option<CommandError> {
        let user = session.user.as_ref()?;
        let rate = user.rate.as_ref().filter(|_| RateLimit::applies_to(spec))?;
        (!rate.try_acquire(self.ctx.now_ms)).then(|| {
            let (name, per_s) = (&user.name, rate.per_s);
            let text = format!(
                "LIMITED User '{name}' may send {per_s} requests a second; this one has not run, try again later"
            );
            CommandError::Formatted(text.into())
        })
    }

    /// Whether a command must wait for a later turn. Before a client subscribes, it must have all
    /// earlier replies, because a message could overtake them. What has to do with users waits until
    /// earlier changes of users are done. Publishers wait while other shards have
    /// too many messages to deliver.
    pub(crate) fn postpones(&self, session: &Session, command: &Command<'_>) -> bool {
        match command {
            Command::Subscribe { .. }
            | Command::Unsubscribe { .. }
            | Command::Acl(_)
            | Command::Auth { .. }
            | Command::Hello(_) => !session.replies.is_empty(),
            Command::Publish { .. } => {
                self.node_state.cross_shard_bytes.of(self.id) > PUBLISHED_BYTES_MAX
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
        if !self.replication.is_enabled() {
            return Ok(());
        }
        if let Route::Key(key) = command.route() {
            debug_assert_eq!(request.slot, velodrome_ring::slot(key), "{}", spec.full_name);
        }
        if !spec.flags.contains(flags::WRITE) {
            let consistency = request.caller.consistency;
            let may_be_old = consistency == Some(Consistency::One);
            let is_whole = matches!(request.ticket, Ticket::Reply { .. });
            // A lease comes soon, or another primary. A part of a command cannot wait, so the copies are asked.
            let is_sure =
                |slot| !is_whole || consistency.is_some() || self.is_leased(group_of(slot));
            let client = request.caller.client;
            let serves = |slot| {
                // What the client has written before may still wait for the next primary.
                !(is_whole && self.forwarding.has_waiting(client, slot))
                    && (self.serves(slot) && is_sure(slot) || may_be_old && self.stands_in(slot))
            };
            let served = match command.route() {
                Route::Key(_) => serves(request.slot),
                Route::Keys(keys) => keys.iter().all(|(key, _)| serves(velodrome_ring::slot(key))),
                Route::Slot(slot) => serves(slot),
                _ => true,
            };
            return if served { Ok(()) } else { Err(Unavailable::Retry) };
        }
        let level = self.level_of(request);
        if let Route::Key(_) = command.route() {
            return self.may_write_group(spec, group_of(request.slot), level);
        }
        let mut groups = groups_of(command, request.slot).into_iter();
        groups.try_for_each(|group| self.may_write_group(spec, group, level))
    }

    /// Whether this shard may run a write command on a group now, and the group's replicas have memory for it.
    pub(crate) fn may_write_group(
        &mut self,
        spec: &Spec,
        group: u16,
        level: Level,
    ) -> Result<(), Unavailable> {
        self.may_change_group(group, level)?;
        match self.replicas_refuse(spec, group) {
            true => Err(Unavailable::Error(data::OUT_OF_MEMORY)),
            false => Ok(()),
        }
    }

    /// Whether this shard answers reads of a slot with its copy: the primary is gone, or farther away than wanted.
    #[cold]
    fn stands_in(&self, slot: u16) -> bool {
        let may_stand_in = self.reads_nearby() || !self.reaches(self.routes.core(slot));
        may_stand_in && self.copy_of(slot) == Some(self.id)
    }

    /// Whether this shard may write to a group now. The first write of a transaction decides for all of its others.
    pub(crate) fn may_change_group(&mut self, group: u16, level: Level) -> Result<(), Unavailable> {
        if let Some(decided) = self.participants().active().and_then(|it| it.decision(group)) {
            return decided;
        }
        let decided = self.may_begin_to_change(group, level);
        if let (Some(journal), Err(_)) = (self.participants().active(), decided) {
            journal.decide(group, decided);
        }
        decided
    }

    fn may_begin_to_change(&mut self, group: u16, level: Level) -> Result<(), Unavailable> {
        let now_ms = self.ctx.now_ms;
        let prepare = |copies: &Replication| {
            let replica = copies.replicas[usize::from(group)].as_ref().ok_or(Unavailable::Retry)?;
            Ok(replica.prepare(now_ms, level))
        };
        let mut prepared = prepare(&self.replication)?;
        if matches!(prepared, Err(Refusal::NoQuorum | Refusal::Isolated)) {
            self.hear_copies(group);
            prepared = prepare(&self.replication)?;
        }
        match prepared {
            Ok(_) => Ok(()),
            Err(Refusal::NotPrimary | Refusal::Moving) => Err(Unavailable::Retry),
            // The other copies have not answered the new primary yet.
            Err(Refusal::NoQuorum | Refusal::Isolated)
                if now_ms < self.replication.promoted_ms + SILENCE_MS_MAX =>
            {
                Err(Unavailable::Retry)
            }
            Err(Refusal::NoQuorum) => Err(Unavailable::Error(NO_QUORUM)),
            Err(Refusal::Isolated) => Err(Unavailable::Error(ISOLATED)),
            Err(Refusal::Busy) => Err(Unavailable::Error(BUSY)),
        }
    }

    /// The groups that must confirm what a command has read before its answer leaves.
    pub(crate) fn doubtful_groups(&self, request: &Request, command: &Command<'_>) -> Groups {
        if request.caller.consistency.is_some() {
            return groups_of(command, request.slot);
        }
        match command.route() {
            Route::Key(key) if self.has_latest(request.slot, key) => Groups::new(),
            Route::Key(_) => smallvec![group_of(request.slot)],
            Route::Keys(keys) => {
                let doubtful =
                    keys.iter().filter(|(key, _)| !self.has_latest(velodrome_ring::slot(key), key));
                doubtful.map(|(key, _)| group_of(velodrome_ring::slot(key))).collect()
            }
            _ => Groups::new(),
        }
    }

    pub(crate) fn level_of(&self, request: &Request) -> Level {
        request.caller.consistency.unwrap_or(self.config.consistency).into()
    }
}
