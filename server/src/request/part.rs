//! One part of a split command (`scatter.rs`), on the shard of its keys.
//!
//! A part runs at the position of its batch, with its shard's clock. All parts of a command must agree
//! on which keys have expired, although their clocks differ. A read says until when its results hold. A
//! write whose results could change with time keeps its slots locked, where nothing expires, and runs
//! with the latest clock of all parts.

use smallvec::SmallVec;
use velodrome_collections::{Kind, View};
use velodrome_commands::{ExecContext, ZeroCopyValue, hash_key};
use velodrome_engine::{Item, Key, Lookups, ValueRef};
use velodrome_ids::{ShardId, Slot};
use velodrome_protocol::command::{Command, Expiry, HashCommand, HashRead, Spec};
use velodrome_protocol::resp::Encoder;
use velodrome_transactions::{LockSet, Mode, Position};

use crate::limits::LARGE_RESULT_BYTES;
use crate::mail::batch::{Caller, Message, NO_SLOT};
use crate::mail::part::{
    PartId, PartKind, PartMessage, PartOutcome, PartRequest, PartResult, take_command,
};
use crate::mail::step::{Ending, Op};
use crate::planted::Bug;
use crate::request::step::Step;
use crate::session::MultiQueue;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::gate::{Access, Needs, Permit, Reach};
use crate::transaction::job::keys_of;
use crate::transaction::participant::{LockWaiter, Participant};
use crate::transaction::parts::LockedPart;
use crate::transaction::reply_size::ReplySize;
use crate::transaction::runtime::operations::run_data_command;
use crate::transaction::table::Start;

/// The commands of a part.
type Calls<'a> = SmallVec<(&'static Spec, Command<'a>), 2>;

/// What the commands of a part would find in its store now.
#[derive(Default)]
struct Survey {
    slots: SmallVec<Slot, 16>,
    /// From this time on, they might give other results.
    valid_until_ms: Option<u64>,
    /// The length of the values that `MGET` would copy.
    copied_bytes: usize,
}

impl Shard {
    /// Takes a part at the current position. `bytes` are its commands.
    pub(crate) fn accept_part(
        &mut self,
        from: ShardId,
        request: &PartRequest,
        mut bytes: &[u8],
        wire: &mut impl Wire,
    ) {
        let mut commands = std::mem::take(&mut self.parts.commands);
        while !bytes.is_empty() {
            let range = take_command(&mut bytes, &mut commands.args);
            let spec = Spec::lookup_valid(commands.args.get(range)).expect("it was decoded");
            commands.add(spec, range);
        }
        let position = self.env.mail.order.current();
        let Err(locks) = self.try_part(from, request, &commands, wire) else {
            return self.end_part(position, commands, wire);
        };
        let part = LockedPart { from, position, request: *request, locks: locks.clone(), commands };
        let table = &mut self.store.participants().locks;
        if let Some(LockWaiter::Part(part)) =
            table.acquire(position, locks, LockWaiter::Part(part.into()))
        {
            self.part_has_locks(part, wire);
        }
    }

    /// Runs a part without locks, or refuses it. Otherwise returns the locks that it needs.
    #[inline]
    fn try_part(
        &mut self,
        from: ShardId,
        request: &PartRequest,
        commands: &MultiQueue,
        wire: &mut impl Wire,
    ) -> Result<(), LockSet> {
        let (calls, now_ms) = (&decode(commands), self.env.ctx.now_ms);
        let survey = self.survey(calls, &request.caller);
        if request.kind == PartKind::Read {
            if self.may_read(from, &request.caller, (calls, &survey), wire) {
                self.run_part((from, request), calls, (now_ms, survey.valid_until_ms), None, wire);
            } else {
                self.answer_part(from, PartMessage::Refused { id: request.id }, &[], wire);
            }
        } else if request.kind != PartKind::LoggedWrite
            && !needs_clock(request, &survey)
            && (self.enter_part(&request.caller, &survey, Mode::Exclusive).is_some()
                || Bug::UnqueuedPart.is_planted())
        {
            self.run_part((from, request), calls, (now_ms, None), None, wire);
        } else {
            return Err(survey.slots.iter().map(|slot| (*slot, Mode::Exclusive)).collect());
        }
        Ok(())
    }

    /// Runs a part of a write that has got its locks, or lets it wait for its clock.
    pub(crate) fn part_has_locks(&mut self, part: Box<LockedPart>, wire: &mut impl Wire) {
        let LockedPart { from, request: PartRequest { id, ref caller, .. }, .. } = *part;
        let now_ms = self.env.ctx.now_ms;
        let survey = self.survey(&decode(&part.commands), caller);
        if needs_clock(&part.request, &survey) {
            self.parts.locked.insert((from, id), part);
            self.answer_part(from, PartMessage::Locked { id, now_ms }, &[], wire);
        } else {
            self.run_locked_part(*part, now_ms, wire);
        }
    }

    /// Runs a locked part with the clock of its command.
    pub(crate) fn continue_part(
        &mut self,
        from: ShardId,
        id: PartId,
        now_ms: u64,
        wire: &mut impl Wire,
    ) {
        let part = self.parts.locked.remove(&(from, id)).expect("it has said that it is locked");
        self.store.participants().see_time(now_ms);
        self.run_locked_part(*part, now_ms, wire);
    }

    /// Runs a part that has its locks. A logged one keeps them, as a participant. Any other releases them,
    /// and runs before anything else can take them.
    fn run_locked_part(&mut self, part: LockedPart, now_ms: u64, wire: &mut impl Wire) {
        let LockedPart { from, position, request, locks, commands } = part;
        let participants = self.store.participants();
        let participant = if request.kind == PartKind::LoggedWrite {
            let mut participant = participants.create(position);
            (participant.is_registered, participant.now_ms) = (true, Some(now_ms));
            participant.journal_mut().locks = locks;
            Some(participant)
        } else {
            participants.release(position);
            None
        };
        self.run_part((from, &request), &decode(&commands), (now_ms, None), participant, wire);
        self.end_part(position, commands, wire);
    }

    /// Hands the effects of a logged part to their consumers, and unlocks it.
    pub(crate) fn commit_part(
        &mut self,
        from: ShardId,
        id: PartId,
        entry: Option<u64>,
        wire: &mut impl Wire,
    ) {
        let id = id.as_transaction(from);
        let position = self.store.participants().get(id).expect("it is done").journal().position;
        self.end_participant(
            self.own_store(),
            id,
            Ending::Commit { entry, acknowledgement: None },
            wire,
        );
        self.serve_ready_keys(position, wire);
    }

    #[inline]
    fn end_part(&mut self, position: Position, mut commands: MultiQueue, wire: &mut impl Wire) {
        commands.clear();
        self.parts.commands = commands;
        self.serve_ready_keys(position, wire);
    }

    /// Serves the blocked clients whose keys a part has made ready, before any later request.
    #[inline]
    fn serve_ready_keys(&mut self, position: Position, wire: &mut impl Wire) {
        if self.store.consumers().waiters.is_touched() {
            self.serve_touched(Start::At(position), wire);
        }
    }

    #[inline]
    fn survey(&self, calls: &Calls<'_>, caller: &Caller) -> Survey {
        let (engine, ctx) = (self.store.engine(), &self.env.ctx);
        let (mut survey, next_ms) = (Survey::default(), ctx.now_ms + 1);
        let mut ends_ms = u64::MAX;
        for (_, command) in calls {
            if reads_clock(command, ctx) {
                ends_ms = next_ms;
            }
            let mut keys = SmallVec::<Key<'_>, 8>::new();
            for key in keys_of(command) {
                keys.push(hash_key(engine, caller.db, key));
            }
            if keys.len() > 1 {
                engine.prefetch(keys.iter());
            }
            for key in &keys {
                survey.slots.push(key.slot);
                let Some(item) = engine.peek(key, ctx.now_ms) else { continue };
                let expiry_ms = item.expires_at_ms.map_or(u64::MAX, u64::from);
                ends_ms = ends_ms.min(if has_field_ttls(&item) { next_ms } else { expiry_ms });
                if matches!(command, Command::MGet { .. }) {
                    survey.copied_bytes += item.value.len();
                }
            }
        }
        survey.valid_until_ms =
            Some(ends_ms).filter(|it| *it < u64::MAX && !Bug::SeparateClocks.is_planted());
        survey
    }

    /// Passes the gate, which stamps the slots.
    fn enter_part(&mut self, caller: &Caller, survey: &Survey, mode: Mode) -> Option<Permit> {
        let accesses = survey.slots.iter().map(|slot| Access::Slot(*slot, mode));
        self.enter(caller, Needs::of(accesses).within(Reach::Own)).ok()
    }

    /// Whether a read is short, and its reply need not wait for locks, replicas or memory.
    fn may_read(
        &mut self,
        from: ShardId,
        caller: &Caller,
        (calls, survey): (&Calls<'_>, &Survey),
        wire: &impl Wire,
    ) -> bool {
        let entered = self.enter_part(caller, survey, Mode::Shared);
        let is_confirmed =
            |it: &Permit| it.dependency.log.is_none() || Bug::UnconfirmedPart.is_planted();
        let Some(permit) = entered.filter(is_confirmed) else { return false };
        survey.copied_bytes <= LARGE_RESULT_BYTES
            && !calls.iter().any(|(spec, command)| {
                self.is_long(permit, command, caller.db)
                    || self.results.is_checked && self.may_lack_memory(from, (spec, command), wire)
            })
    }

    /// Runs the commands of a part with the clock `now_ms`, and sends their results.
    fn run_part(
        &mut self,
        (from, request): (ShardId, &PartRequest),
        calls: &Calls<'_>,
        (now_ms, valid_until_ms): (u64, Option<u64>),
        mut participant: Option<Box<Participant>>,
        wire: &mut impl Wire,
    ) {
        let PartRequest { id, ref caller, kind, is_timed, .. } = *request;
        let ctx = &ExecContext { now_ms, ..self.env.context_of(caller) };
        let mut results = std::mem::take(&mut self.parts.results);
        let (mut size, mut lookups) = (ReplySize::default(), Lookups::default());
        let mut permit = Permit::default();
        permit.add(self.own_store());
        // Only a coordinator keeps long replies within the memory for clients.
        let is_refused =
            |results: &[u8]| kind == PartKind::Read && results.len() > LARGE_RESULT_BYTES;
        for (spec, command) in calls {
            if is_refused(&results) {
                break;
            }
            let step = Step { spec, command, key: None, db: caller.db, ctx, is_admitted: true };
            let (start, began_ns) =
                (PartResult::begin(&mut results), is_timed.then(|| wire.now_ns()));
            let out = &mut Encoder::new(&mut results, caller.proto);
            let mut value = if kind == PartKind::Read {
                let run = |engine: &mut _| step.run(&mut self.env.budget, engine, out);
                let (value, withheld) = self.store.engine_mut().withhold_lookups(run);
                lookups = lookups + withheld;
                value
            } else if let Some(participant) = &mut participant {
                self.run_logged((from, caller), participant, &step, out)
            } else {
                self.run_step(&step, permit, caller, out)
            };
            if let Err(over) =
                size.add_reply(out.written_from(start), value.as_ref(), ctx.result_limit)
            {
                out.bytes().truncate(start);
                over.write(out);
                value = None;
            }
            let took_ns = began_ns.map_or(0, |began_ns| wire.now_ns().saturating_sub(began_ns));
            PartResult::end(
                &mut results,
                start,
                value.is_some(),
                took_ns.try_into().unwrap_or(u32::MAX),
            );
            match value {
                Some(value) if from == self.env.id => self.take_part_value(id, value),
                Some(value) => self.env.send(from, Message::PartValue { id, value }),
                None => {}
            }
        }
        if let Some(participant) = participant {
            self.store.participants().put(id.as_transaction(from), participant);
        } else if kind != PartKind::Read {
            self.end_direct(permit, caller);
        }
        self.env.budget.add_output(results.len());
        let (hits, misses, is_incomplete) =
            (lookups.hits as u32, lookups.misses as u32, size.is_incomplete());
        let outcome = PartOutcome { id, now_ms, valid_until_ms, hits, misses, is_incomplete };
        match is_refused(&results) {
            true => self.answer_part(from, PartMessage::Refused { id }, &[], wire),
            false => self.answer_part(from, PartMessage::Done(outcome), &results, wire),
        }
        if results.capacity() <= LARGE_RESULT_BYTES {
            results.clear();
            self.parts.results = results;
        }
    }

    /// Runs a command with its effects going to the journal of its part.
    fn run_logged(
        &mut self,
        (client_shard, caller): (ShardId, &Caller),
        participant: &mut Participant,
        step: &Step<'_>,
        out: &mut Encoder<'_>,
    ) -> Option<ZeroCopyValue> {
        let op = Op::direct((*caller, client_shard), NO_SLOT, Some(step.spec));
        let (store, command) = (self.env_and_store(self.own_store()), (step.spec, step.command));
        let ran = run_data_command(store, participant, &op, command, (step.ctx, false), out);
        ran.ok().flatten().expect("a standalone node runs any command on keys")
    }

    /// Answers the client's shard. If that is this one, the answer needs no position.
    fn answer_part(
        &mut self,
        to: ShardId,
        answer: PartMessage,
        results: &[u8],
        wire: &mut impl Wire,
    ) {
        if to == self.env.id {
            return self.take_part_answer(&answer, results, wire);
        }
        let batch = &mut self.env.mail.outbox[to];
        batch.reply_bytes.extend_from_slice(results);
        batch.push_part(answer);
    }
}

#[inline(always)]
fn decode(commands: &MultiQueue) -> Calls<'_> {
    let mut calls = Calls::new();
    commands.decoded().for_each(|call| calls.push(call));
    calls
}

/// Whether a part of a write must run with the same clock as the others.
fn needs_clock(request: &PartRequest, survey: &Survey) -> bool {
    matches!(request.kind, PartKind::Write | PartKind::LoggedWrite)
        && survey.valid_until_ms.is_some()
}

/// Whether a command may use the time for more than to see which keys have expired.
fn reads_clock(command: &Command<'_>, ctx: &ExecContext) -> bool {
    match command {
        Command::Get { .. }
        | Command::MGet { .. }
        | Command::GetRange { .. }
        | Command::GetBit { .. }
        | Command::StrLen { .. }
        | Command::GetDel { .. }
        | Command::Del { .. }
        | Command::Exists { .. }
        | Command::Touch { .. }
        | Command::Type { .. } => false,
        Command::Hash { command: HashCommand::Read(read), .. } => {
            matches!(read, HashRead::Ttls { .. })
        }
        Command::Set(set) if !matches!(set.expiry, Expiry::None | Expiry::Keep) => true,
        Command::Set(_)
        | Command::MSet { .. }
        | Command::IncrBy { .. }
        | Command::IncrByFloat { .. }
        | Command::Hash { command: HashCommand::Write(_), .. }
        | Command::List { .. }
        | Command::SetMembers { .. }
        | Command::SortedSet { .. } => ctx.default_ttl_ms > 0,
        // This is safe for any command, and costs a second round.
        _ => true,
    }
}

fn has_field_ttls(item: &Item<'_>) -> bool {
    item.tag == Kind::Hash.tag()
        && match item.value {
            ValueRef::Collection(collection) => collection.view().next_expiry_ms().is_some(),
            short => View::flat(Kind::Hash, 0, &short.as_bytes()).next_expiry_ms().is_some(),
        }
}
