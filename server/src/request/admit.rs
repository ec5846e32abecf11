//! Whether a client's request runs, is queued, waits or is refused.
//!
//! The client's own shard looks at the client, its permissions and the node's restrictions
//! (`shard/restrictions.rs`). Another node that gets the request applies its own restrictions too. Locks
//! and replicas have their say where the keys are.

use velodrome_acl::RateLimit;
use velodrome_commands as commands;
use velodrome_control::status::JOIN_WAIT_MS_MAX;
use velodrome_ids::ShardId;
use velodrome_protocol::command::{
    ClientCommand, Command, CommandError, Flags, MemcachedCommand, Spec, flags, traits,
};
use velodrome_protocol::resp::{Args, Proto};
use velodrome_ring::colocation::Slots;

use crate::limits::LARGE_WRITE_BYTES;
use crate::mail::batch::{MessageBatch, Request};
use crate::mail::packed_exec;
use crate::mail::waiting::Reason;
use crate::planted::Bug;
use crate::request::reply::rejection_of;
use crate::request::serve::client_of;
use crate::session::{MultiQueue, Session};
use crate::shard::Shard;
use crate::shard::node_state::AWAITS_CLUSTER;
use crate::shard::parsed::LocatedKey;
use crate::shard::restrictions::{Demand, Refusal, Restriction};
use crate::shard::store::operations::EXCEEDS_REPLICAS;
use crate::shard::worker::forwarding;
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
fn needs_cluster(spec: &Spec, command: Result<&Command<'_>, &CommandError>) -> bool {
    match command {
        Ok(Command::Hello(hello)) => hello.auth.is_some(),
        Ok(Command::Memcached(command)) => !matches!(
            command,
            MemcachedCommand::Version
                | MemcachedCommand::FixedReply(_)
                | MemcachedCommand::Mechanisms
                | MemcachedCommand::Quit
        ),
        _ => !spec.has(traits::BEFORE_JOIN),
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
            && !self.restrictions.need_checks();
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
            Some(queued) if spec.has(traits::RUNS_QUEUE) => (queued.flags, queued.args.len_bytes()),
            Some(_) => (Flags::NONE, 0),
            None => (spec.flags, args.total_len_max()),
        };
        if self.store.exceeds_replicas(len)
            && does.contains(flags::DENYOOM)
            && session.user().is_some()
        {
            return Some(Verdict::Refused(Some(spec), CommandError::Static(EXCEEDS_REPLICAS)));
        }
        let now_ms = self.env.ctx.now_ms;
        let id = (session.conn(), session.replies().next_index());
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
        if session.profile().is_on_sentinel_port && !spec.has(traits::ON_SENTINEL_PORT) {
            return Verdict::Refused(Some(spec), CommandError::Static(ONLY_SENTINEL));
        }
        let queues = session.queued().is_some() && !spec.has(traits::NEVER_QUEUED);
        let has_obstacles =
            self.restrictions.need_checks() || session.topics().is_some() || session.is_limited();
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
        let profile = session.profile();
        let throttle = session.profile().throttle.as_ref();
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
        } else if self.restrictions.has(Restriction::OutOfMemory)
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
        let busy = self.env.node_state.busy_scripts.busy_error(spec, command);
        let refusal = match busy.filter(|_| knows_busy) {
            Some(text) => Refusal::Error(text),
            None if self.restrictions.is_empty() => return None,
            None => self.restrictions.admit(self.demand_of(spec, command, within)).err()?,
        };
        Some(match refusal {
            Refusal::Delay => Verdict::Waits,
            Refusal::Error(text) => Verdict::Refused(Some(spec), CommandError::Static(text)),
        })
    }

    fn demand_of(
        &self,
        spec: &Spec,
        command: Option<&Command<'_>>,
        within: Option<&MultiQueue>,
    ) -> Demand {
        let does = spec.flags.and(within.map_or(Flags::NONE, |queued| queued.flags));
        let may_change =
            |(spec, args): (&Spec, _)| self.may_change_data(spec, spec.decode(args).ok().as_ref());
        Demand {
            grows: does.contains(flags::DENYOOM),
            // A replica needs no disk to forward a write.
            uses_disk: does.contains(flags::WRITE) && self.env.routes.has_own_slots(),
            needs_replicas: writes_itself(spec, within),
            is_paused_with_writes: match within {
                Some(queued) => queued.calls().any(may_change),
                None => self.may_change_data(spec, command),
            },
            // A pause that began meanwhile would prolong the stricter mode.
            is_paused_with_all: !spec.has(traits::NEVER_PAUSED)
                || matches!(command, Some(Command::Client(ClientCommand::Pause { .. }))),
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
        let routes = &self.env.routes;
        let conn = request.reply_place().0;
        let verdict = if self.env.mail.waiting.is_restricted(from, conn) {
            Some(Verdict::Waits)
        } else if routes.is_local(from) {
            // Its client's shard has admitted it, but a restriction may have begun while it waited for
            // stores or for a primary.
            let is_late = batch.waited.has_queued && !Bug::UnpausedScript.is_planted()
                || forwarding::is_forwarded(conn);
            let command = spec.decode(args).ok();
            is_late.then(|| self.node_obstacle(spec, command.as_ref(), None, false)).flatten()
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
        if spec.has(traits::RUNS_QUEUE) {
            self.end_watch(&packed_exec::watched(args).collect::<Vec<_>>(), request.caller.client);
        }
        self.answer_rejection(from, request, Some(spec), &rejection_of(Some(spec), &refused));
        false
    }

    /// Whether a command writes or publishes. A script with the flag `no-writes` does neither.
    fn may_change_data(&self, spec: &Spec, command: Option<&Command<'_>>) -> bool {
        let has_no_writes = |command: &Command<'_>| {
            matches!(command, Command::Eval { .. })
                && self.worker.host().script_of(command).is_ok_and(|script| script.read_only)
        };
        spec.flags.contains(flags::WRITE) && !command.is_some_and(has_no_writes)
            || spec.flags.contains(flags::MAY_REPLICATE)
    }

    /// Counts a request against its user's limit, and says so if it is one too many.
    fn rate_limit_error(&self, session: &Session, spec: &Spec) -> Option<CommandError> {
        let user = session.user()?;
        let rate = user.rate.as_ref().filter(|_| RateLimit::applies_to(spec))?;
        (!rate.try_acquire(self.env.ctx.now_ms)).then(|| {
            let name = &user.name;
            let per_s = rate.per_s;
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
        && !spec.has(traits::CHANGES_SUBSCRIPTIONS)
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
    let is_queued = session.queued().is_some() && !spec.has(traits::RUNS_QUEUE);
    let write_order = &mut session.pipeline_mut().write_order;
    is_queued
        || write_order.admit(spec, args, || key.map(|it| it.slot).or_else(only_slot))
        || write_order.admit_ahead(spec)
}
