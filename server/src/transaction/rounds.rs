//! The messages of one attempt: rounds of operations, then a commit or a rollback.
//!
//! Shards of this node get typed steps (`mail/step.rs`), and those of other nodes get remote steps
//! (`mail/distributed.rs`). A command that needs no isolation across shards sends `Run` instead.

use smallvec::SmallVec;
use velodrome_engine::LargeRequest;
use velodrome_ids::{ShardId, Slot};
use velodrome_protocol::command::{Spec, flags};
use velodrome_protocol::resp::{Args, ArgumentRange, Proto};
use velodrome_transactions::{LockSet, Mode};

use crate::mail::batch::{Caller, Message, NO_SLOT, Request, Ticket, TransactionId};
use crate::mail::distributed::{Commit, CommitId, LockShards, RemoteStage, RemoteStep};
use crate::mail::groups::GroupSet;
use crate::mail::step::{Abort, Ending, Op, OpResult, Order, Rollback, Task, TransactionStep};
use crate::planted::Bug;
use crate::transaction::atomic_commit::AtomicCommit;
use crate::transaction::exchange::{Action, ExchangeHandle, ParticipantStatus, View};
use crate::transaction::job::Watcher;
use crate::transaction::plan::{Isolation, Locking};
use crate::transaction::spelling::Spelling;

/// The reply when a transaction that cannot be repeated loses a lock or a participant.
const INTERRUPTED: &str = "UNCERTAIN The transaction was interrupted after a command that cannot be \
                           undone: it may have run in part";

/// The steps of a round, by shard.
type Steps = SmallVec<(ShardId, TransactionStep), 1>;

/// On whose behalf an operation runs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    pub(super) spec: Option<&'static Spec>,
    pub(super) caller: Caller,
    pub(super) client_shard: ShardId,
    /// Its duration is reported.
    pub(super) is_timed: bool,
}

/// How far an attempt has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Its declared locks have not been requested.
    Unlocked,
    Locked,
    /// It has this entry of the node's log, and must commit.
    Reserved(u64),
    /// Its last round carried the commit.
    Committed,
}

/// The operations and locks of one attempt.
#[derive(Debug)]
pub(super) struct Rounds {
    exchange: ExchangeHandle,
    /// The id by which participants know it.
    attempt: TransactionId,
    view: View,
    isolation: Isolation,
    stage: Stage,
    /// All locks that it holds or is about to request.
    locks: LockSet,
    watcher: Option<Watcher>,
    rollback: Rollback,
    has_written: bool,
    is_last_round: bool,
    /// It may guess its clock, and restart if a key has expired since.
    may_guess_clock: bool,
    /// The current round, by shard.
    steps: Steps,
    spelling: Spelling,
    /// It has written in an earlier round.
    is_admitted: bool,
    len: usize,
}

impl Rounds {
    pub(super) fn new(
        exchange: ExchangeHandle,
        (isolation, locks): (Isolation, LockSet),
        watcher: Option<Watcher>,
        rollback: Rollback,
    ) -> Self {
        let view = exchange.get().view.clone();
        let attempt = exchange.get().attempt;
        Self {
            exchange,
            attempt,
            view,
            isolation,
            stage: Stage::Unlocked,
            locks,
            watcher,
            rollback,
            has_written: false,
            is_last_round: false,
            may_guess_clock: false,
            steps: SmallVec::new(),
            spelling: Spelling::default(),
            is_admitted: false,
            len: 0,
        }
    }

    /// Goes on with the locks, the position and the clock that a direct transaction has got.
    pub(super) fn resume(&mut self, locks: LockSet, has_written: bool) {
        (self.stage, self.locks) = (Stage::Locked, locks);
        (self.has_written, self.is_admitted) = (has_written, has_written);
        self.read_clock();
    }

    pub(super) fn view(&self) -> &View {
        &self.view
    }

    pub(super) fn isolation(&self) -> Isolation {
        self.isolation
    }

    /// All locks that it has needed, which its next attempt declares.
    pub(super) fn into_locks(self) -> LockSet {
        self.locks
    }

    /// Whether the attempt holds locks until it ends, and so can roll back and restart.
    pub(super) fn is_isolated(&self) -> bool {
        self.isolation != Isolation::PerShard
    }

    /// The client, if it watches keys of this shard. Another shard may have missed the end of an
    /// earlier watch, and would then fail every `EXEC`.
    fn watcher_on(&self, shard: ShardId) -> Option<u64> {
        self.watcher.as_ref().filter(|it| it.shards.contains(&shard)).map(|it| it.client)
    }

    fn is_in_one_group(&self) -> bool {
        let groups = [self.locks.slots().first(), self.locks.slots().last()]
            .map(|it| it.map(|(slot, _)| slot.group()));
        self.locks.whole_mode().is_none() && groups[0] == groups[1]
    }

    /// Whether it has written, and has locked slots of several groups.
    pub(super) fn is_cross_group_write(&self) -> bool {
        matches!(self.isolation, Isolation::Cluster(_))
            && self.has_written
            && !self.is_in_one_group()
    }

    fn has_remote_participants(&self) -> bool {
        self.exchange.get().participants.iter().any(|it| !self.view.routes.is_local(it.shard))
    }

    /// Whether an attempt with locks could lock this shard.
    pub(super) fn may_lock(&self, shard: ShardId) -> bool {
        self.isolation != Isolation::Node || self.view.routes.is_local(shard)
    }

    /// The shards that a lock on all keys covers.
    pub(super) fn lockable_shards(&self) -> Vec<ShardId> {
        let routes = &self.view.routes;
        match self.isolation {
            Isolation::Cluster(_) => {
                let mut shards = [routes.local_shards(), routes.all_shards()].concat();
                shards.sort_unstable();
                shards.dedup();
                shards
            }
            _ => routes.local_shards().to_vec(),
        }
    }

    /// Whether it has locks to take and has not asked for them.
    pub(super) fn is_unused(&self) -> bool {
        self.stage == Stage::Unlocked && self.is_isolated()
    }

    pub(super) fn expect_last_round(&mut self) {
        self.is_last_round = true;
    }

    pub(super) fn allow_guessed_clock(&mut self) {
        self.may_guess_clock = true;
    }

    pub(super) fn mark_written(&mut self) {
        self.has_written = true;
    }

    /// From now on, an obstacle fails one operation instead of the attempt.
    pub(super) fn forbid_rollback(&mut self) {
        self.rollback = Rollback::Never;
    }

    /// Adds the locks that the attempt does not have yet to the next round.
    pub(super) fn require(&mut self, locks: &LockSet) {
        if !self.is_isolated() {
            return;
        }
        if let Some(mode) = locks.whole_mode().filter(|it| self.locks.whole_mode() < Some(*it)) {
            let whole = LockSet::whole(mode);
            self.locks.merge(&whole);
            self.lockable_shards()
                .into_iter()
                .for_each(|shard| self.step(shard).locks.merge(&whole));
        }
        locks.slots().iter().for_each(|(slot, mode)| self.require_slot(*slot, *mode));
    }

    pub(super) fn require_slot(&mut self, slot: Slot, mode: Mode) {
        if self.is_isolated() && !self.locks.covers(slot, mode) {
            self.locks.add(slot, mode);
            self.step(self.view.routes.shard_of(slot)).locks.add(slot, mode);
        }
    }

    /// Adds a command to the next round.
    pub(super) fn add_command<'a>(
        &mut self,
        (shard, slot): (ShardId, Slot),
        origin: Origin,
        args: impl Iterator<Item = &'a [u8]>,
    ) {
        let args = self.step(shard).args.push(args);
        self.add((shard, slot), origin, Task::Run, args);
    }

    /// Adds the only command of a round without copying it out of the buffer that has received it.
    /// Returns false if it must be copied.
    pub(super) fn add_in_place(
        &mut self,
        place: (ShardId, Slot),
        origin: Origin,
        args: Args<'_>,
        received: LargeRequest,
    ) -> bool {
        if self.len > 0 || !self.is_isolated() || !self.view.routes.is_local(place.0) {
            return false;
        }
        let step = self.step(place.0);
        let Some(range) = step.args.push_within(args, received.as_bytes()) else { return false };
        step.received = Some(received);
        self.add(place, origin, Task::Run, range);
        true
    }

    /// Makes room for the arguments of commands that the next round will have for a shard.
    pub(super) fn reserve_arguments(&mut self, shard: ShardId, count: usize, bytes: usize) {
        self.step(shard).args.reserve(count, bytes);
    }

    /// Adds any other operation to the next round.
    pub(super) fn add_task(&mut self, place: (ShardId, Slot), origin: Origin, task: Task) {
        self.add(place, origin, task, ArgumentRange::default());
    }

    /// Adds an operation that the event loop answers, and returns its ticket.
    pub(super) fn add_part(&mut self) -> Ticket {
        let mut exchange = self.exchange.get();
        if self.len == 0 {
            exchange.begin_round();
        }
        self.len += 1;
        exchange.add_part()
    }

    fn add(
        &mut self,
        (shard, slot): (ShardId, Slot),
        origin: Origin,
        task: Task,
        args: ArgumentRange,
    ) {
        let Origin { spec, mut caller, client_shard, is_timed } = origin;
        // Another node would take the client for one of this shard.
        if client_shard != self.view.shard && !self.view.routes.is_local(shard) {
            let reads =
                spec.is_some_and(|it| it.flags.contains(flags::READONLY) && !it.keys.is_empty());
            self.exchange.get().has_untracked_keys |= caller.tracks && reads;
            (caller.tracks, caller.no_loop) = (false, false);
        }
        let request = Request { ticket: self.add_part(), caller, slot, args };
        let counts_lookups = match &task {
            Task::Apply(operation) => operation.counts_lookups(),
            _ if self.exchange.get().counted_slots.contains(&slot) => false,
            _ => !spec.is_some_and(|spec| matches!(spec.name, "msetnx" | "msetex")),
        };
        let op = Op { request, spec, client_shard, is_timed, counts_lookups, task };
        self.step(shard).ops.push(op);
    }

    /// This round's step for a shard.
    fn step(&mut self, shard: ShardId) -> &mut TransactionStep {
        let at = self.steps.iter().rposition(|(other, _)| *other == shard).unwrap_or_else(|| {
            self.steps.push((shard, TransactionStep::new(self.attempt)));
            self.steps.len() - 1
        });
        &mut self.steps[at].1
    }

    /// Takes the declared locks, unless it has them, and reads the clock.
    pub(super) async fn lock(&mut self) {
        if self.is_unused() && self.begins_on_other_nodes() {
            let steps = Box::pin(self.lock_across_nodes(Steps::new())).await;
            let may_wait = steps.len() == 1;
            if !steps.is_empty() {
                self.send_in_cluster(steps);
                self.exchange.flush().await;
            }
            if may_wait {
                self.exchange.get().clock_ms = None;
                self.read_clock();
            }
        } else if self.is_unused() {
            self.request_declared(SmallVec::new()).await;
        }
    }

    /// Runs the round. Returns the number of its results, which [`Rounds::take`] hands out.
    pub(super) async fn run(&mut self) -> usize {
        assert!(self.stage != Stage::Committed, "no round follows the last one");
        if matches!(self.isolation, Isolation::Cluster(_))
            && !self.steps.iter().all(|(shard, _)| self.view.reaches(*shard))
        {
            return self.exchange.abort(Abort::Unserved).await;
        }
        let mut steps = std::mem::take(&mut self.steps);
        if self.is_unused() && self.begins_on_other_nodes() {
            steps = Box::pin(self.lock_across_nodes(steps)).await;
        } else if self.is_unused() {
            // With one participant, its clock is the transaction's, so one trip does both.
            let is_only = |shard| self.declared().iter().map(|it| it.0).eq([shard]);
            let mut first = SmallVec::new();
            if matches!(&steps[..], [(shard, _)] if is_only(*shard)) {
                first = std::mem::take(&mut steps);
            } else if self.reads_in_one_trip(&steps) {
                let now_ms = self.exchange.get().now_ms;
                first = std::mem::take(&mut steps);
                first.iter_mut().for_each(|(_, step)| step.now_ms = Some(now_ms));
            }
            self.request_declared(first).await;
        }
        if let Isolation::Cluster(_) = self.isolation {
            self.send_in_cluster(steps);
        } else {
            steps.into_iter().for_each(|(shard, step)| self.send(shard, step));
        }
        if !self.exchange.get().is_answered() {
            self.exchange.flush().await;
        }
        if self.stage == Stage::Committed
            && let Some(abort) = self.doubt_in_replies()
        {
            return self.exchange.abort(abort).await;
        }
        (self.is_last_round, self.is_admitted) = (false, self.has_written);
        self.spelling.decode_replies(&self.exchange);
        std::mem::take(&mut self.len)
    }

    /// Whether each shard may commit its step at once, without a word from the others.
    fn commits_with_step(&self) -> bool {
        self.is_last_round && !self.view.is_replicated
    }

    /// Whether the only round of a transaction on several shards can travel with its locks. Its
    /// position makes it atomic, and it has nothing to undo if a shard refuses its clock.
    fn reads_in_one_trip(&self, steps: &[(ShardId, TransactionStep)]) -> bool {
        self.may_guess_clock
            && !self.has_written
            && self.commits_with_step()
            && self.watcher.is_none()
            && steps.len() == self.declared().len()
    }

    /// Sends what the next round has for other nodes without adding participants. It must need no lock.
    /// Their loss does not abort the attempt: after `wait_ms`, their replies are empty.
    pub(super) fn send_unlocked(&mut self, wait_ms: u64) {
        for (shard, step) in std::mem::take(&mut self.steps) {
            let is_participant =
                self.exchange.get().participants.iter().any(|it| it.shard == shard);
            // A `Run` would commit its part of the transaction.
            if self.view.routes.is_local(shard) || is_participant {
                self.steps.push((shard, step));
                continue;
            }
            assert!(step.locks.is_empty());
            let parts = step.ops.iter().filter_map(|op| op.request.ticket.part());
            self.exchange.get().make_optional(parts, wait_ms);
            let message = self.run_message(step);
            self.exchange.push(Action::Send(shard, message));
        }
    }

    /// The message that runs a step as a transaction by itself.
    fn run_message(&mut self, step: TransactionStep) -> Message {
        let batch = self.spelling.spell(&self.exchange, step);
        Message::Run { transaction: self.attempt, batch, unused_flag: false, offset: 0 }
    }

    /// Takes a result of the last round.
    pub(super) fn take(&self, index: usize) -> OpResult {
        self.exchange.get().take_result(index)
    }

    /// The declared locks, by shard in ascending order.
    fn declared(&self) -> SmallVec<(ShardId, LockSet), 1> {
        let (routes, slots) = (&self.view.routes, self.locks.slots());
        let shards: SmallVec<ShardId, 8> = match self.locks.whole_mode() {
            Some(_) => {
                // A slot's node may have been declared down before its groups have moved.
                let mut shards = routes.shards_of(slots);
                shards.extend(self.lockable_shards());
                shards.sort_unstable();
                shards.dedup();
                shards
            }
            None if slots.is_empty() => SmallVec::inline([self.view.shard]),
            None => routes.shards_of(slots),
        };
        if let [shard] = shards[..] {
            return SmallVec::inline([(shard, self.locks.clone())]);
        }
        let mut shares = vec![Vec::new(); shards.len()];
        for (slot, mode) in slots {
            let at = shards.binary_search(&routes.shard_of(*slot)).expect("all shards are listed");
            shares[at].push((*slot, *mode));
        }
        let (whole, filter) = (self.locks.whole_mode(), self.locks.filter());
        let locks_of = |it| LockSet::from_iter(it).with_whole(whole).with_filter(filter.cloned());
        shards.into_iter().zip(shares.into_iter().map(locks_of)).collect()
    }

    /// Requests the declared locks. `first` has operations for all participants, or is empty.
    async fn request_declared(&mut self, mut first: Steps) {
        first.sort_unstable_by_key(|(shard, _)| std::cmp::Reverse(*shard));
        self.stage = Stage::Locked;
        let declared = self.declared();
        // Operations that were added are not sent yet, so only the locks are awaited.
        let unsent = if first.is_empty() { self.exchange.get().hold_round() } else { 0 };
        // A hot key would otherwise stay locked for a further round trip.
        let may_commit = self.commits_with_step();
        let steps = declared.into_iter().map(|(shard, locks)| {
            self.exchange.get().open(shard);
            let step = first.pop().map(|(_, step)| TransactionStep { may_commit, ..step });
            let step = step.unwrap_or_else(|| TransactionStep::new(self.attempt));
            let (watcher, rollback) = (self.watcher_on(shard), self.rollback);
            (shard, TransactionStep { locks, watcher, rollback, ..step })
        });
        self.exchange.perform(Action::Begin(steps.collect())).await;
        self.exchange.get().resume_round(unsent);
        self.read_clock();
    }

    /// Fixes the time that the attempt sees.
    fn read_clock(&mut self) {
        let exchange = &mut *self.exchange.get();
        exchange.began_ns = Some(exchange.now_ns);
        self.view.ctx.now_ms = *exchange.clock_ms.get_or_insert(exchange.now_ms);
    }

    fn begins_on_other_nodes(&self) -> bool {
        matches!(self.isolation, Isolation::Cluster(_))
            && self.declared().iter().any(|(shard, _)| !self.view.routes.is_local(*shard))
    }

    /// Takes the declared locks node by node, or adds them to the first round, which it returns.
    async fn lock_across_nodes(&mut self, round: Steps) -> Steps {
        let mut declared = self.declared();
        if !declared.iter().all(|(shard, _)| self.view.reaches(*shard)) {
            return self.exchange.abort(Abort::Unserved).await;
        }
        self.steps = round;
        if self.isolation == Isolation::Cluster(Locking::InOrder) && declared.len() > 1 {
            let routes = self.view.routes.clone();
            declared.sort_by_key(|(shard, _)| {
                routes.peer(*shard).map(|it| it.member).or(self.view.member)
            });
            let unsent = self.exchange.get().hold_round();
            for locks in declared.chunk_by(|one, other| routes.on_same_node(one.0, other.0)) {
                self.lock_node(locks);
                self.exchange.flush().await;
            }
            let mut exchange = self.exchange.get();
            exchange.resume_round(unsent);
            exchange.clock_ms = exchange.clock_ms.max(Some(exchange.now_ms));
        } else {
            for (shard, locks) in declared {
                let (watcher, step) = (self.watcher_on(shard), self.step(shard));
                (step.locks, step.watcher) = (locks, watcher);
            }
        }
        self.stage = Stage::Locked;
        self.read_clock();
        std::mem::take(&mut self.steps)
    }

    /// Requests locks on shards of one node. They wait, all at one position.
    fn lock_node(&self, locks: &[(ShardId, LockSet)]) {
        let watcher = locks.iter().find_map(|(shard, _)| self.watcher_on(*shard));
        let (transaction, mut exchange) = (self.attempt, self.exchange.get());
        for (shard, _) in locks {
            exchange.open(*shard);
        }
        let first = locks[0].0;
        if self.view.routes.is_local(first) {
            let step =
                |locks| TransactionStep { locks, watcher, ..TransactionStep::new(transaction) };
            let steps = locks.iter().map(|(shard, locks)| (*shard, step(locks.clone())));
            return exchange.actions.push_back(Action::Begin(steps.collect()));
        }
        let addresses = self.view.routes.peer(first).expect("it is reached").addresses;
        let locks =
            locks.iter().map(|(shard, locks)| (addresses.core_of(*shard), locks.into())).collect();
        exchange.send(first, Message::LockShards(LockShards { transaction, watcher, locks }));
    }

    /// Sends a round to any nodes. A step waits for locks only if that cannot deadlock: the attempt
    /// is all on this node, or has nothing but this step.
    fn send_in_cluster(&mut self, steps: Steps) {
        let is_lone = steps.len() == 1 && self.exchange.get().participants.is_empty();
        let is_here = steps.iter().all(|(shard, _)| self.view.routes.is_local(*shard));
        let may_wait = is_lone || is_here && !self.has_remote_participants();
        // It does not know yet when it will have its locks.
        let now_ms = (!is_lone).then_some(self.view.ctx.now_ms);
        let mut first_here = Steps::new();
        for (shard, mut step) in steps {
            let is_first = self.exchange.get().open(shard);
            let position = self.exchange.get().position;
            (step.may_wait, step.now_ms, step.rollback) = (may_wait, now_ms, self.rollback);
            if !self.view.routes.is_local(shard) {
                let may_commit = self.is_last_round && self.is_in_one_group();
                let stage = match is_first {
                    true if is_lone && may_commit => RemoteStage::Only,
                    true => RemoteStage::First,
                    false => RemoteStage::Further,
                };
                self.send_remote_step(shard, step, stage);
            } else if let Some(position) = position {
                step.order = Order::At(position);
                self.exchange.push(Action::Step(shard, step));
            } else {
                first_here.push((shard, step));
            }
        }
        if !first_here.is_empty() {
            self.exchange.push(Action::Begin(first_here));
        }
    }

    fn send_remote_step(&mut self, shard: ShardId, step: TransactionStep, stage: RemoteStage) {
        if stage == RemoteStage::Only {
            self.stage = Stage::Committed;
        }
        let TransactionStep { transaction, watcher, now_ms, rollback, may_wait, .. } = step;
        // The other node sees only a push, which its limit would refuse.
        let moves_job = |op: &Op| {
            self.view.kept_databases.contains(op.request.caller.db)
                && op.spec.is_some_and(velodrome_commands::moves_element)
        };
        let (locks, is_admitted) =
            ((&step.locks).into(), self.is_admitted || step.ops.iter().all(moves_job));
        let batch = self.spelling.spell(&self.exchange, step);
        let step = RemoteStep {
            transaction,
            stage,
            locks,
            may_wait,
            watcher,
            now_ms,
            rollback,
            is_admitted,
            batch,
        };
        self.exchange.get().send(shard, Message::RemoteStep(step));
    }

    /// The abort if replicas have not confirmed a step that has committed at once.
    fn doubt_in_replies(&self) -> Option<Abort> {
        self.exchange.get().replies().find_map(|reply| match reply {
            _ if reply.starts_with(b"-UNCERTAIN") => Some(Abort::NodeLost),
            _ if reply.starts_with(b"-TRYAGAIN") => Some(Abort::Unserved),
            _ => None,
        })
    }

    /// What an abort means for the job. Only an attempt that has left no trace may be repeated.
    pub(super) fn consequence_of(&self, abort: Abort) -> Abort {
        let is_final =
            matches!(abort, Abort::Refused(_) | Abort::Vetoed | Abort::WatchedKeyChanged);
        match abort {
            _ if is_final || !matches!(self.isolation, Isolation::Cluster(_)) => abort,
            _ if self.rollback == Rollback::Never => Abort::Refused(INTERRUPTED),
            Abort::NodeLost if self.stage != Stage::Committed || !self.has_written => {
                Abort::Unserved
            }
            _ => abort,
        }
    }

    fn send(&mut self, shard: ShardId, mut step: TransactionStep) {
        if !(self.is_isolated() && self.view.routes.is_local(shard)) {
            let message = self.run_message(step);
            return self.exchange.get().send(shard, message);
        }
        let mut exchange = self.exchange.get();
        let position = exchange.position.expect("the declared locks are held");
        (step.order, step.now_ms, step.rollback) =
            (Order::At(position), exchange.clock_ms, self.rollback);
        exchange.open(shard);
        exchange.actions.push_back(Action::Step(shard, step));
    }

    /// Whether its commit involves several groups or another node, and so takes [`Rounds::decide`].
    pub(super) fn needs_atomic_commit(&self) -> bool {
        self.is_open() && (!self.is_in_one_group() || self.has_remote_participants())
    }

    /// Whether it has its locks in a cluster, and has not begun to commit.
    pub(super) fn is_open(&self) -> bool {
        matches!(self.isolation, Isolation::Cluster(_)) && self.stage == Stage::Locked
    }

    /// Whether it has yet to commit changes in several stores, without an atomic commit.
    pub(super) fn needs_entry(&self) -> bool {
        (self.isolation, self.stage) == (Isolation::Node, Stage::Locked)
            && self.writer_count() > 1
            && !Bug::SeparateLogging.is_planted()
    }

    fn writer_count(&self) -> u16 {
        self.exchange.get().participants.iter().filter(|it| it.fills_entry()).count() as u16
    }

    /// Reserves an entry of the node's log, which makes an atomic commit unnecessary. In a cluster it
    /// returns false unless this node has been the primary of a shared log all along.
    pub(super) async fn reserve_entry(&mut self) -> bool {
        let cluster = self.view.routes.cluster.as_ref();
        let needs_validation = self.is_open() && self.locks.whole_mode().is_some();
        if cluster.is_some_and(|it| !it.shares_log())
            || self.has_remote_participants()
            || needs_validation
        {
            return false;
        }
        let (epoch, stores) =
            (cluster.map(|it| it.first_configuration().epoch), self.writer_count());
        self.exchange.perform(Action::Reserve { epoch, stores }).await;
        let exchange = &mut *self.exchange.get();
        let Some(number) = exchange.reserved.take() else { return false };
        exchange.begin_lone_round();
        self.stage = Stage::Reserved(number);
        true
    }

    /// Commits atomically, without releasing the locks. Returns the commit, and whether it has
    /// succeeded; `None` if that is unknown.
    pub(super) async fn decide(&self, caller: Caller) -> Result<(Commit, Option<bool>), Abort> {
        let participants = self.exchange.get().participants.clone();
        let groups: GroupSet =
            participants.iter().flat_map(|it| it.changed_groups.iter()).collect();
        let is_read = |(slot, _): &&(Slot, Mode)| !groups.contains(slot.group());
        let read: Vec<_> = self.locks.slots().iter().filter(is_read).copied().collect();
        let readers = self.view.routes.shards_of(&read);
        let has_read =
            |shard: &ShardId| self.locks.whole_mode().is_some() || readers.contains(shard);
        let readers = participants.iter().map(|it| it.shard).filter(has_read);
        let readers = readers.map(|shard| (shard, GroupSet::default())).collect();
        let writers = participants.iter().filter(|it| it.has_written());
        let writers = writers.map(|it| (it.shard, groups)).collect();

        let coordinator = self.view.member.ok_or(Abort::Unserved)?;
        let commit = Commit { id: CommitId { coordinator, attempt: self.attempt }, groups };
        let (exchange, consistency) = (&self.exchange, caller.consistency);
        let atomic = AtomicCommit { exchange, commit, consistency };
        Ok((commit, atomic.decide(readers, writers).await))
    }

    /// Commits on all participants. Returns the error reply if the changes may not last.
    pub(super) async fn commit(&mut self, origin: Origin) -> Option<Vec<u8>> {
        if self.is_isolated() && self.stage != Stage::Committed {
            let participants = self.exchange.get().participants.clone();
            self.commit_locally(&participants, Caller { proto: Proto::Resp2, ..origin.caller });
        }
        // Nothing can fail the attempt now, other than the loss of a participant's node.
        let len = if self.len > 0 { self.run().await } else { 0 };
        self.exchange.get().participants.clear();
        (0..len).find_map(|index| match self.take(index) {
            OpResult::Reply { bytes, .. } if bytes.starts_with(b"-") => Some(bytes),
            _ => None,
        })
    }

    fn commit_locally(&mut self, participants: &[ParticipantStatus], caller: Caller) {
        let entry = if let Stage::Reserved(number) = self.stage { Some(number) } else { None };
        // An entry follows all that its transaction has read, so one acknowledgement covers both.
        let first_writer = entry.and(participants.iter().find(|it| it.fills_entry()));
        // Without replicas, this shard waits in the node's log for changes that have their place
        // there: in a reserved entry, or because they were committed with their step.
        let is_placed = entry.is_some() || !participants.iter().any(|it| it.has_changes);
        let is_awaited = self.has_written && is_placed && !self.view.is_replicated;
        let durability = self.view.promise.filter(|_| is_awaited);
        let request =
            |ticket| Request { ticket, caller, slot: NO_SLOT, args: ArgumentRange::default() };
        for participant @ ParticipantStatus { shard, has_changes, .. } in participants {
            // A replicated shard also confirms that what was read is current.
            let must_wait = durability.is_none()
                && first_writer.is_none_or(|it| it.shard == *shard)
                && (self.view.is_replicated || self.view.promise.is_some() && *has_changes);
            let acknowledgement = must_wait.then(|| request(self.add_part()));
            let entry = entry.filter(|_| participant.fills_entry());
            let ending = Ending::Commit { entry, acknowledgement };
            self.exchange.push(Action::End(*shard, self.attempt, ending));
        }
        if let Some(durability) = durability {
            let acknowledgement = request(self.add_part());
            self.exchange.push(Action::AwaitLog(durability, acknowledgement));
        }
    }

    /// Ends the attempt on all participants, without a reply.
    pub(super) fn finish(&mut self, commits: bool) {
        let (transaction, mut exchange) = (self.attempt, self.exchange.get());
        for ParticipantStatus { shard, .. } in std::mem::take(&mut exchange.participants) {
            exchange.actions.push_back(match self.view.routes.is_local(shard) {
                true => Action::End(shard, transaction, Ending::of(commits)),
                false => Action::Send(shard, Message::Finish { transaction, commits }),
            });
        }
    }
}
