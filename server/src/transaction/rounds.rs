//! The messages of one attempt: rounds of operations, then a commit or a rollback.
//!
//! Shards of this node get typed steps (`mail/step.rs`). Shards of another node get `Lock`, `Run`
//! and `Unlock` with operations spelt as commands, which is what release 1398903 understands.

use smallvec::SmallVec;
use velodrome_data::{Output, WireOperation, WireReply};
use velodrome_protocol::command::Spec;
use velodrome_protocol::resp::{ArgumentRange, Proto};
use velodrome_transactions::{LockSet, Mode, Reply};

use crate::cluster::old_commands;
use crate::mail::batch::{
    BatchOp, Caller, LockRequest, Message, NO_SLOT, OpKind, Request, SlotSet, Ticket,
    TransactionBatch, TransactionId,
};
use crate::mail::step::{Abort, Ending, Op, OpResult, Order, Rollback, Step, Task};
use crate::transaction::exchange::{Action, Link, Participant, View};

/// How an attempt is isolated from others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Isolation {
    /// It holds its locks until it ends. They are all on the node of this shard.
    Node(u16),
    /// Each shard runs its part of a round as a transaction of its own.
    PerShard,
}

/// On whose behalf an operation runs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    pub(super) spec: Option<&'static Spec>,
    pub(super) caller: Caller,
    pub(super) client_shard: u16,
    /// Its duration is reported.
    pub(super) is_timed: bool,
}

/// How far an attempt has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Its declared locks have not been requested.
    Unlocked,
    Locked,
    /// Its last round carried the commit.
    Committed,
}

/// The operations and locks of one attempt.
#[derive(Debug)]
pub(super) struct Rounds {
    link: Link,
    id: TransactionId,
    view: View,
    isolation: Isolation,
    stage: Stage,
    /// All locks that it holds or is about to request.
    locks: LockSet,
    watcher: Option<u64>,
    rollback: Rollback,
    has_written: bool,
    is_last_round: bool,
    /// Its client may have to be registered before the locks are released.
    may_block: bool,
    /// It may guess its clock, and restart if a key has expired since.
    may_guess_clock: bool,
    /// The current round, by shard.
    steps: SmallVec<[(u16, Step); 1]>,
    /// How to read the replies to this round's typed operations on other nodes, by their index.
    decoders: Vec<(usize, WireReply)>,
    len: usize,
}

impl Rounds {
    pub(super) fn new(
        link: Link,
        id: TransactionId,
        (isolation, locks): (Isolation, LockSet),
        watcher: Option<u64>,
        rollback: Rollback,
    ) -> Self {
        let view = link.get().view.clone();
        Self {
            link,
            id,
            view,
            isolation,
            stage: Stage::Unlocked,
            locks,
            watcher,
            rollback,
            has_written: false,
            is_last_round: false,
            may_block: false,
            may_guess_clock: false,
            steps: SmallVec::new(),
            decoders: Vec::new(),
            len: 0,
        }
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

    /// Whether the locks are on this node, where an attempt can grow, roll back and restart.
    pub(super) fn is_local(&self) -> bool {
        matches!(self.isolation, Isolation::Node(home) if self.view.routes.is_local(home))
    }

    /// Whether an attempt with locks could lock this shard.
    pub(super) fn may_lock(&self, shard: u16) -> bool {
        match self.isolation {
            Isolation::Node(home) => self.view.routes.on_same_node(home, shard),
            Isolation::PerShard => true,
        }
    }

    /// The shards of the node that has the locks; this node's if there are none.
    pub(super) fn node_shards(&self) -> Vec<u16> {
        let routes = &self.view.routes;
        match self.isolation {
            Isolation::Node(home) if let Some(peer) = routes.peer(home) => {
                peer.addresses.clone().collect()
            }
            _ => routes.local_shards().to_vec(),
        }
    }

    /// Whether it has locks to take and has not asked for them.
    pub(super) fn is_unused(&self) -> bool {
        self.stage == Stage::Unlocked && self.isolation != Isolation::PerShard
    }

    pub(super) fn expect_last_round(&mut self) {
        self.is_last_round = true;
    }

    pub(super) fn expect_blocking(&mut self) {
        self.may_block = true;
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
        if !self.is_local() {
            return;
        }
        if let Some(mode) = locks.whole_mode().filter(|it| self.locks.whole_mode() < Some(*it)) {
            let whole = LockSet::whole(mode);
            self.locks.merge(&whole);
            self.node_shards().into_iter().for_each(|shard| self.step(shard).locks.merge(&whole));
        }
        locks.slots().iter().for_each(|(slot, mode)| self.require_slot(*slot, *mode));
    }

    pub(super) fn require_slot(&mut self, slot: u16, mode: Mode) {
        if self.is_local() && !self.locks.covers(slot, mode) {
            self.locks.add(slot, mode);
            self.step(self.view.routes.core(slot)).locks.add(slot, mode);
        }
    }

    /// Adds a command to the next round.
    pub(super) fn add_command<'a>(
        &mut self,
        (shard, slot): (u16, u16),
        origin: Origin,
        args: impl Iterator<Item = &'a [u8]>,
    ) {
        let args = self.step(shard).args.push(args);
        self.add((shard, slot), origin, Task::Run, args);
    }

    /// Adds any other operation to the next round.
    pub(super) fn add_task(&mut self, place: (u16, u16), origin: Origin, task: Task) {
        self.add(place, origin, task, ArgumentRange::default());
    }

    /// Adds an operation that the event loop answers, and returns its number.
    pub(super) fn add_part(&mut self) -> u32 {
        let mut exchange = self.link.get();
        if self.len == 0 {
            exchange.begin_round();
        }
        self.len += 1;
        exchange.add_part()
    }

    fn add(&mut self, (shard, slot): (u16, u16), origin: Origin, task: Task, args: ArgumentRange) {
        let Origin { spec, caller, client_shard, is_timed } = origin;
        let ticket = Ticket::TransactionPart { transaction: self.id, part: self.add_part() };
        let request = Request { ticket, caller, slot, args };
        self.step(shard).ops.push(Op { request, spec, client_shard, is_timed, task });
    }

    /// This round's step for a shard.
    fn step(&mut self, shard: u16) -> &mut Step {
        let at = self.steps.iter().rposition(|(other, _)| *other == shard).unwrap_or_else(|| {
            self.steps.push((shard, Step::new(self.id, Order::Offset(0))));
            self.steps.len() - 1
        });
        &mut self.steps[at].1
    }

    /// Takes the declared locks, unless it has them, and reads the clock.
    pub(super) async fn lock(&mut self) {
        if self.is_unused() {
            self.request_declared(SmallVec::new()).await;
        }
    }

    /// Runs the round. Returns the number of its results, which [`Rounds::take`] hands out.
    pub(super) async fn run(&mut self) -> usize {
        assert!(self.stage != Stage::Committed, "no round follows the last one");
        let mut steps = std::mem::take(&mut self.steps);
        if self.is_unused() {
            // With one participant, its clock is the transaction's, so one trip does both.
            let is_only = |shard| self.declared().iter().map(|it| it.0).eq([shard]);
            let mut first = SmallVec::new();
            if matches!(&steps[..], [(shard, _)] if is_only(*shard)) {
                first = std::mem::take(&mut steps);
            } else if self.reads_in_one_trip(&steps) {
                let now_ms = self.link.get().now_ms;
                first = std::mem::take(&mut steps);
                first.iter_mut().for_each(|(_, step)| step.now_ms = Some(now_ms));
            }
            self.request_declared(first).await;
        }
        if !steps.is_empty() {
            let is_last = self.is_last_round && !self.is_local();
            let unused = |it: &Participant| steps.iter().all(|(shard, _)| *shard != it.shard);
            // A participant without operations would not hear of the commit.
            let commits = is_last && !self.link.get().participants.iter().any(unused);
            steps.into_iter().for_each(|(shard, step)| self.send(shard, step, commits));
            if commits && self.isolation != Isolation::PerShard {
                self.stage = Stage::Committed;
            }
        }
        if !self.link.get().is_answered() {
            self.link.flush().await;
        }
        self.is_last_round = false;
        self.decode_replies();
        std::mem::take(&mut self.len)
    }

    /// Whether each shard may commit its step at once, without a word from the others.
    fn commits_with_step(&self) -> bool {
        let is_acknowledged = self.view.is_replicated || self.view.awaits_log;
        self.is_last_round && !self.may_block && !is_acknowledged
    }

    /// Whether the only round of a transaction on several shards can travel with its locks. Its
    /// position makes it atomic, and it has nothing to undo if a shard refuses its clock.
    fn reads_in_one_trip(&self, steps: &[(u16, Step)]) -> bool {
        self.may_guess_clock
            && !self.has_written
            && self.is_local()
            && self.commits_with_step()
            && self.watcher.is_none()
            && steps.len() == self.declared().len()
    }

    /// Takes a result of the last round.
    pub(super) fn take(&self, index: usize) -> OpResult {
        self.link.get().take_result(index)
    }

    /// The declared locks, by shard in ascending order.
    fn declared(&self) -> SmallVec<[(u16, LockSet); 1]> {
        let Isolation::Node(home) = self.isolation else { return SmallVec::new() };
        let (routes, slots) = (&self.view.routes, self.locks.slots());
        let shards: SmallVec<[u16; 8]> = match self.locks.whole_mode() {
            Some(_) => self.node_shards().into(),
            None if slots.is_empty() => SmallVec::from_slice(&[home]),
            None => routes.shards_of(slots),
        };
        if let [shard] = shards[..] {
            return SmallVec::from_buf([(shard, self.locks.clone())]);
        }
        let mut shares = vec![Vec::new(); shards.len()];
        for (slot, mode) in slots {
            let at = shards.binary_search(&routes.core(*slot)).expect("all shards are listed");
            shares[at].push((*slot, *mode));
        }
        let locks_of = |slots: Vec<_>| {
            let mut locks = LockSet::from_iter(slots).with_filter(self.locks.filter().cloned());
            self.locks.whole_mode().into_iter().for_each(|mode| locks.merge(&LockSet::whole(mode)));
            locks
        };
        shards.into_iter().zip(shares.into_iter().map(locks_of)).collect()
    }

    /// Requests the declared locks. `first` has operations for all participants, or is empty.
    async fn request_declared(&mut self, mut first: SmallVec<[(u16, Step); 1]>) {
        first.sort_unstable_by_key(|(shard, _)| std::cmp::Reverse(*shard));
        self.stage = Stage::Locked;
        let declared = self.declared();
        let participants =
            declared.iter().map(|it| Participant { shard: it.0, has_changes: false });
        // Operations that were added are not sent yet, so only the locks are awaited.
        let unsent = if first.is_empty() { self.link.get().hold_round() } else { 0 };
        if self.is_local() {
            self.link.get().participants.extend(participants);
            // A hot key would otherwise stay locked for a further round trip.
            let may_commit = self.commits_with_step();
            let steps = declared.into_iter().map(|(shard, locks)| {
                self.link.get().open();
                let step = first.pop().map(|(_, step)| Step { may_commit, ..step });
                let step = step.unwrap_or_else(|| Step::new(self.id, Order::Offset(0)));
                (shard, Step { locks, watcher: self.watcher, rollback: self.rollback, ..step })
            });
            let steps = steps.collect();
            self.link.push(Action::Begin(steps));
            self.link.flush().await;
        } else {
            // Another node's shards are locked in ascending order. The first request names all
            // slots, so that the node can give them one position.
            for (at, participant) in participants.enumerate() {
                let slots = SlotSet::of(if at == 0 { &self.locks } else { &declared[at].1 });
                // A batch, even an empty one, tells the node that no further request follows.
                let empty = || Step::new(self.id, Order::Offset(0));
                let last = (at + 1 == declared.len())
                    .then(|| first.pop().map_or_else(empty, |(_, step)| step));
                self.lock_remote(participant, slots, last);
                self.link.flush().await;
            }
        }
        let mut exchange = self.link.get();
        exchange.resume_round(unsent);
        exchange.began_ns = Some(exchange.now_ns);
        self.view.ctx.now_ms = exchange.start.map_or(exchange.now_ms, |(_, now_ms)| now_ms);
    }

    fn lock_remote(&mut self, participant: Participant, slots: SlotSet, last: Option<Step>) {
        let keep_locks =
            !(self.is_last_round && last.as_ref().is_some_and(|it| !it.ops.is_empty()));
        let batch = last.map(|step| self.batch_of(participant.shard, step));
        if !keep_locks {
            self.stage = Stage::Committed;
        }
        let (transaction, watcher) = (self.id, self.watcher);
        let mut exchange = self.link.get();
        exchange.participants.push(participant);
        exchange.open();
        let request = LockRequest { transaction, slots, watcher, batch, keep_locks };
        exchange.send(participant.shard, Message::Lock(request));
    }

    fn send(&mut self, shard: u16, mut step: Step, commits: bool) {
        let is_participant = self.link.get().participants.iter().any(|it| it.shard == shard);
        if !(self.is_local() && self.view.routes.is_local(shard)) {
            let (batch, keep_locks) = (self.batch_of(shard, step), is_participant && !commits);
            let message = Message::Run { transaction: self.id, batch, keep_locks, offset: 0 };
            return self.link.get().send(shard, message);
        }
        let mut exchange = self.link.get();
        if !is_participant {
            exchange.participants.push(Participant { shard, has_changes: false });
        }
        let (position, now_ms) = exchange.start.expect("the declared locks are held");
        (step.order, step.now_ms, step.rollback) =
            (Order::At(position), Some(now_ms), self.rollback);
        exchange.open();
        exchange.actions.push_back(Action::Step(shard, step));
    }

    /// Spells a step's operations as commands. Those that the shard's release lacks fail at once.
    fn batch_of(&mut self, shard: u16, step: Step) -> TransactionBatch {
        let Step { mut args, ops, .. } = step;
        let mut batch_ops = Vec::with_capacity(ops.len());
        for Op { mut request, spec, task, .. } in ops {
            let part = request.ticket.part().expect("operations are numbered");
            let kind = match task {
                Task::Run => OpKind::Run,
                Task::CheckPrimary(epochs) => {
                    request.args = args.push([&b""[..]].into_iter());
                    OpKind::CheckPrimary(epochs)
                }
                Task::Apply(operation) => {
                    let (key, name) = (operation.key.to_vec(), spec.map_or("", |it| it.name));
                    let (wire, decoder) = operation.into_wire();
                    self.decoders.push((self.link.get().index_of(part), decoder));
                    let named = || vec![key.clone(), name.into()];
                    let (kind, words) = match wire {
                        WireOperation::Fetch => (OpKind::Fetch, vec![key.clone()]),
                        WireOperation::Put(item) => (OpKind::Put(item), named()),
                        WireOperation::Remove => (OpKind::Remove, named()),
                        WireOperation::Command(words) => (OpKind::Run, words),
                    };
                    request.args = args.push(words.iter().map(Vec::as_slice));
                    kind
                }
                Task::FindReady { .. } => unreachable!("other nodes serve their own waiters"),
            };
            let features = self.view.features_of(shard).filter(|_| kind.is_command());
            match features.and_then(|it| old_commands::rejection(it, args.get(request.args))) {
                Some(text) => {
                    let error = Reply::of(request.caller.proto, |out| out.error(&text));
                    self.link.get().fill(part, OpResult::reply(error.bytes));
                }
                None => batch_ops.push(BatchOp { request, kind }),
            }
        }
        // Nodes are never locked together, so their logs have nothing to write atomically.
        let participants = self.link.get().participants.len();
        let is_shared = self.has_written && participants > 1 && !self.is_local();
        let aof_shards = if is_shared && self.may_lock(shard) { participants as u16 } else { 0 };
        TransactionBatch { aof_shards, args, ops: batch_ops }
    }

    /// Turns the replies to typed operations on other nodes into their outputs.
    fn decode_replies(&mut self) {
        let mut exchange = self.link.get();
        for (index, decoder) in self.decoders.drain(..) {
            let output: Result<Output, _> = match exchange.take_result(index) {
                OpResult::Reply { bytes, value, .. } => {
                    let mut reply = Reply::default();
                    reply.extend(&bytes, value);
                    decoder.decode(reply.flatten())
                }
                OpResult::Output(output) => output,
                other => unreachable!("no other node sends {other:?}"),
            };
            exchange.put_back(index, OpResult::Output(output));
        }
    }

    /// Commits on all participants. Returns the error reply if the changes may not last.
    pub(super) async fn commit(&mut self, origin: Origin) -> Option<Vec<u8>> {
        let origin = Origin { caller: Caller { proto: Proto::Resp2, ..origin.caller }, ..origin };
        let participants = self.link.get().participants.clone();
        match self.stage {
            Stage::Committed => {}
            _ if self.is_local() => self.commit_locally(&participants, origin.caller),
            _ if self.has_written => {
                // `Unlock` has no reply, but a last batch is answered once its changes will last.
                for Participant { shard, .. } in participants {
                    self.add_command((shard, NO_SLOT), origin, [&b"DBSIZE"[..]].into_iter());
                }
                self.expect_last_round();
            }
            _ => self.roll_back(),
        }
        // Nothing can fail the attempt now, other than the loss of a participant's node.
        let len = if self.len > 0 { self.run().await } else { 0 };
        self.link.get().participants.clear();
        (0..len).find_map(|index| match self.take(index) {
            OpResult::Reply { bytes, .. } if bytes.starts_with(b"-") => Some(bytes),
            _ => None,
        })
    }

    fn commit_locally(&mut self, participants: &[Participant], caller: Caller) {
        let writers = participants.iter().filter(|it| it.has_changes).count() as u16;
        for Participant { shard, has_changes } in participants {
            // A replicated shard also confirms that what was read is current.
            let must_wait = self.view.is_replicated || self.view.awaits_log && *has_changes;
            let acknowledgement = must_wait.then(|| {
                let ticket =
                    Ticket::TransactionPart { transaction: self.id, part: self.add_part() };
                Request { ticket, caller, slot: NO_SLOT, args: ArgumentRange::default() }
            });
            let aof_shards = if *has_changes && writers > 1 { writers } else { 0 };
            self.link.push(Action::End(*shard, Ending::Commit { aof_shards, acknowledgement }));
        }
    }

    /// Releases the locks. On this node, that also undoes all changes.
    pub(super) fn roll_back(&mut self) {
        let mut exchange = self.link.get();
        for Participant { shard, .. } in std::mem::take(&mut exchange.participants) {
            match self.is_local() {
                true => exchange.actions.push_back(Action::End(shard, Ending::RollBack)),
                false => {
                    let unlock = Message::Unlock { transaction: self.id, aof_shards: 0 };
                    exchange.actions.push_back(Action::Send(shard, unlock));
                }
            }
        }
    }

    /// Aborts the attempt; see [`Link::abort`].
    pub(super) async fn abort<T>(&self, abort: Abort) -> T {
        self.link.abort(abort).await
    }
}
