//! Scripts: EVAL and its relatives.
//!
//! ```text
//! alone     The shard of the keys runs the script in one go. Nobody else notices.
//! together  The script holds slots on all shards of the node, and takes further ones as it goes on. What it calls
//!           travels to where the keys are, as the commands of a transaction do.
//! ```
//!
//! Nobody knows beforehand what a script touches. So each one begins alone. If it needs another shard or much time, what it
//! has written is undone, and it begins again together. Only on a node with one shard it just goes on.

use std::rc::Rc;
use std::sync::Arc;

use velodrome_access::user::User;
use velodrome_protocol::command::{Command, ScriptRef, Spec, flags};
use velodrome_protocol::resp::{Args, Encoder};
use velodrome_scripts::{Event, Script};

use crate::limits::{BATCH_CAPACITY_KEPT_BYTES, SCRIPT_MS_MAX};
use crate::mail::argument_buffer::ArgumentBuffer;
use crate::mail::batch::{Caller, Request, Scope, SlotSet, Ticket, TransactionId};
use crate::mail::routes::NO_ADDRESS;
use crate::request::calls::may_call;
use crate::session::output::reply;
use crate::session::wire::Wire;
use crate::session::{Postponed, Session};
use crate::shard::Shard;
use crate::transaction::combine::{Step, encoded};
use crate::transaction::evaluation::{Awaits, Evaluation, Wanted};
use crate::transaction::gather::{Gather, Member, Phase, Scattered};
use crate::transaction::planner::{Planner, Then};
use crate::transaction::undo::Undo;

const ELSEWHERE: &str = "CROSSSLOT This script uses keys of several nodes: give them the same {hash tag}, \
                         and name one of them as its first key";
const WRITES: &str = "ERR Can not execute a script with write flag using *_ro command.";
const UNKILLABLE: &str = "UNKILLABLE Sorry the script already executed write commands against the dataset. You \
                          can either wait the script termination or kill the server in a hard way using the \
                          SHUTDOWN NOSAVE command.";
const TOO_LONG: &str =
    "ERR Error running script: it has run for a minute and written nothing, so it was ended";
const NESTED: &str = "ERR A script in a transaction on another node can only use keys of one shard";

/// Rests that a script does not take, so that it runs for up to a millisecond at a time.
const RESTS_MAX: u32 = 8;

/// Why a script has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    Ended,
    /// It has run for long enough.
    Rests,
    /// It has called something that this shard cannot do at once.
    Calls,
}

/// What became of a script that ran alone.
enum Alone {
    Ended,
    /// It needs others, and has changed nothing.
    Undone,
    /// It needs others, and holds on to what it has touched.
    GoesOn(Box<Evaluation>),
}

impl Shard {
    /// Brings a client's script to the shard of its first key.
    pub(crate) fn place_script(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        command: &Command<'_>,
        args: Args<'_>,
        wire: &mut impl Wire,
    ) {
        let slot = first_slot(command);
        let home = slot.map_or(self.id, |slot| self.routes.core(slot));
        // Other shards know neither what the client may do nor what it reads.
        if !session.is_unrestricted || session.tracking.is_some() {
            let id = self.transactions.gathers.next_id(self.id);
            let mut planner = Planner::new(id);
            self.hold_node_of(home, &mut planner);
            if !self.may_send(session, planner.shards()) {
                return self.transactions.gathers.give_back(id);
            }
            let user = session.user.clone().filter(|_| !session.is_unrestricted);
            let (request, caller) = (ArgumentBuffer::of(args), session.caller());
            let then = Some(Then::Evaluate(Box::new(Wanted { request, caller, user })));
            return self.start(session, id, Scattered { then, ..planner.finish() });
        }
        if self.declares_several_nodes(command) {
            let text = encoded(session.proto, |out| out.error(ELSEWHERE));
            self.metrics.calls.record_reply(spec, &text);
            return reply(session, wire, |out| out.encoded(&text));
        }
        let slot = slot.unwrap_or_default();
        let is_here = home == self.id && self.may_run_now(session);
        if is_here && !self.records_changes {
            let mut text = std::mem::take(&mut self.scratch);
            let ended = self.evaluate_alone(command, session.caller(), &mut text);
            if let Alone::Ended = ended {
                self.metrics.calls.record_reply(spec, &text);
                self.budget.add_output(text.len());
                reply(session, wire, |out| out.encoded(&text));
                return self.keep_scratch(text);
            }
            self.keep_scratch(text);
            let request = self.own_request(session, slot);
            self.go_on_together(self.id, &request, args, ended);
        } else if is_here {
            let request = self.own_request(session, slot);
            if self.may_run(&request, (spec, command)).is_err() {
                self.run_admitted(self.id, &request, (spec, command), args, None);
            } else if self.evaluate(self.id, &request, (spec, command), args) {
                return;
            }
        } else {
            self.send_request(session, home, slot, spec, args);
        }
        // Whatever keys the client's next request has, the script may change them.
        if session.postponed == Postponed::None {
            session.postponed = Postponed::Next;
        }
    }

    /// Whether a script's declared keys have primaries on different nodes. No shard would ever admit it.
    fn declares_several_nodes(&self, command: &Command<'_>) -> bool {
        let Command::Eval { keys, .. } = command else { return false };
        if keys.len() < 2 || self.routes.cluster.is_none() {
            return false;
        }
        let primaries = keys.iter().map(|(key, _)| self.routes.core(velodrome_ring::slot(key)));
        let mut primaries = primaries.filter(|shard| *shard != NO_ADDRESS);
        let Some(first) = primaries.next() else { return false };
        primaries.any(|other| !self.routes.on_same_node(first, other))
    }

    /// Whether this is a script that declares keys of several shards, all of which belong to this node.
    #[inline]
    pub(super) fn spans_own_shards(&self, command: &Command<'_>) -> bool {
        let Command::Eval { keys, .. } = command else { return false };
        let shards = || keys.iter().map(|(key, _)| self.routes.core(velodrome_ring::slot(key)));
        shards().all(|shard| self.routes.is_local(shard)) && shards().any(|shard| shard != self.id)
    }

    fn keep_scratch(&mut self, mut bytes: Vec<u8>) {
        bytes.shrink_to(BATCH_CAPACITY_KEPT_BYTES);
        self.scratch = bytes;
    }

    /// Plans to hold what a script may need on the node that has this shard.
    pub(crate) fn hold_node_of(&self, home: u16, planner: &mut Planner) {
        if self.routes.is_local(home) {
            return self.routes.local_shards().iter().for_each(|shard| planner.grow(*shard));
        }
        let shards = self.routes.all_shards().iter();
        let neighbours = shards.filter(|shard| self.routes.on_same_node(home, **shard));
        neighbours.for_each(|shard| planner.touch_all(*shard));
    }

    /// Runs a script whose first key this shard has, and answers the shard that has sent it. Returns false if it goes on.
    pub(crate) fn evaluate(
        &mut self,
        from: u16,
        request: &Request,
        (spec, command): (&'static Spec, &Command<'_>),
        args: Args<'_>,
    ) -> bool {
        let mut text = std::mem::take(&mut self.scratch);
        let ended = self.evaluate_alone(command, request.caller, &mut text);
        let is_whole = matches!(request.ticket, Ticket::Reply { .. });
        let has_ended = matches!(ended, Alone::Ended);
        if has_ended {
            let parcel = &mut self.mail.outbox[usize::from(from)];
            let start = parcel.reply_bytes.len();
            parcel.reply_bytes.extend_from_slice(&text);
            if is_whole {
                self.metrics.calls.record_reply(spec, &text);
            }
            self.budget.add_output(text.len());
            self.finish(from, request, Some(command), start, None);
        } else if is_whole {
            self.go_on_together(from, request, args, ended);
        } else {
            self.answer_error(from, request, spec, NESTED);
        }
        self.keep_scratch(text);
        has_ended
    }

    /// Runs a script in one go, as far as this shard alone can do that.
    fn evaluate_alone(
        &mut self,
        command: &Command<'_>,
        caller: Caller,
        reply: &mut Vec<u8>,
    ) -> Alone {
        reply.clear();
        if !self.has_all_keys(command) {
            return Alone::Undone;
        }
        let mut out = Encoder::new(reply, caller.proto);
        let script = self.script_of(command);
        if let Ok(script) = &script
            && self.scripts.starts_multi_shard(&script.name)
        {
            return Alone::Undone;
        }
        let begun = script.and_then(|it| self.begin_evaluation(&it, command, caller, None));
        let mut evaluation = match begun {
            Ok(evaluation) => evaluation,
            Err(text) => {
                out.error(&text);
                return Alone::Ended;
            }
        };
        let name = evaluation.run.script().name.clone();
        let stop = self.go_on_evaluating(&mut evaluation, None, None, &mut out);
        let undoes = self.must_be_undone();
        if stop != Stop::Ended && undoes {
            self.scripts.mark_multi_shard(&name);
        }
        match stop {
            Stop::Ended => Alone::Ended,
            _ if !evaluation.has_written => Alone::Undone,
            _ if undoes => {
                if !evaluation.undo.put_back(&mut self.engine, |_| true, self.ctx.now_ms) {
                    tracing::error!(script = &name[..], "cannot roll back a script: out of memory");
                }
                Alone::Undone
            }
            Stop::Rests => Alone::GoesOn(Box::new(evaluation)),
            Stop::Calls => {
                evaluation.awaits = Awaits::Plan;
                Alone::GoesOn(Box::new(evaluation))
            }
        }
    }

    fn go_on_together(&mut self, from: u16, request: &Request, args: Args<'_>, alone: Alone) {
        match alone {
            Alone::Ended => {}
            Alone::Undone => self.begin_again(from, request, args),
            Alone::GoesOn(mut evaluation) => {
                evaluation.request = ArgumentBuffer::of(args);
                self.hold_on(from, request, evaluation);
            }
        }
    }

    /// Begins a script anew, now together with all shards of the node.
    fn begin_again(&mut self, from: u16, request: &Request, args: Args<'_>) {
        let id = self.transactions.gathers.next_id(self.id);
        let mut planner = Planner::new(id);
        self.hold_node_of(self.id, &mut planner);
        let wanted =
            Wanted { request: ArgumentBuffer::of(args), caller: request.caller, user: None };
        let then = Some(Then::Evaluate(Box::new(wanted)));
        let work = Scattered { then, asker: Some((from, *request)), ..planner.finish() };
        let mut gather = gather_of(id, request, work);
        if self.aof.is_some() && gather.work.members.len() > 1 {
            gather.shares = gather.work.members.len() as u16;
        }
        self.start_gather(gather);
    }

    /// Lets a script that has written on the only shard hold what it has touched until it ends.
    fn hold_on(&mut self, from: u16, request: &Request, mut evaluation: Box<Evaluation>) {
        let id = self.transactions.gathers.next_id(self.id);
        let mut touched = std::mem::take(&mut evaluation.touched);
        touched.sort_unstable();
        touched.dedup();
        let slots = SlotSet::Growing(touched);
        self.transactions.holds.take(id, &slots);
        if self.aof.is_some() {
            self.transactions.unfinished.push(id);
        }
        let members = vec![Member { shard: self.id, slots, batch: Default::default() }];
        let evaluation = Some(evaluation);
        let asker = Some((from, *request));
        let mut gather = gather_of(
            id,
            request,
            Scattered { members, evaluation, asker, ..Scattered::default() },
        );
        gather.phase = Phase::Running;
        self.transactions.gathers.put(gather);
        self.transactions.rounds_over.push_back(id);
    }

    /// Begins the script of a request, whose slots are held by now. `None` if it cannot begin, and that is the answer.
    pub(super) fn begin_wanted(
        &mut self,
        wanted: Wanted,
        gather: &mut Gather,
    ) -> Option<Box<Evaluation>> {
        let command = Command::decode(wanted.request.all()).expect("decoded before");
        let begun = self.script_of(&command).and_then(|script| {
            self.begin_evaluation(&script, &command, wanted.caller, wanted.user)
        });
        match begun {
            Ok(evaluation) => Some(Box::new(Evaluation { request: wanted.request, ..evaluation })),
            Err(text) => {
                Encoder::new(&mut gather.reply.bytes, wanted.caller.proto).error(&text);
                None
            }
        }
    }

    /// The script that a client wants to run, or the error that it gets.
    pub(super) fn script_of(&mut self, command: &Command<'_>) -> Result<Script, String> {
        let Command::Eval { script: program, read_only: only_reads, .. } = command else {
            unreachable!("{command:?} is no script")
        };
        let script = match *program {
            ScriptRef::Text(text) => self.scripts.by_source(text, &self.node_state.scripts)?,
            ScriptRef::Sha1(sha1) => self.scripts.by_sha1(sha1, &self.node_state)?,
            ScriptRef::Function(name) => self.scripts.by_name(name, &self.node_state)?,
        };
        if *only_reads && script.declares_writes { Err(WRITES.to_owned()) } else { Ok(script) }
    }

    fn begin_evaluation(
        &mut self,
        script: &Script,
        command: &Command<'_>,
        caller: Caller,
        user: Option<Arc<User>>,
    ) -> Result<Evaluation, String> {
        let Command::Eval { keys, args, read_only: only_reads, .. } = command else {
            unreachable!("{command:?} is no script")
        };
        let machine = self.scripts.machine.as_mut().expect("it has just found the script");
        Ok(Evaluation {
            run: machine.start(script, keys.iter().map(|(key, _)| key), args.iter())?,
            caller,
            user,
            only_reads: *only_reads || script.read_only,
            has_written: false,
            is_killed: false,
            request: ArgumentBuffer::default(),
            began_ms: self.ctx.now_ms,
            touched: Vec::new(),
            undo: Undo::default(),
            awaits: Awaits::Time,
        })
    }

    /// The next round of a script that holds slots; `None` when it has ended and answered.
    pub(super) fn next_of_script(
        &mut self,
        mut evaluation: Box<Evaluation>,
        gather: &mut Gather,
    ) -> Option<(Planner, Option<Then>)> {
        let reply = match evaluation.awaits {
            Awaits::Reply { start } => Some(gather.reply.split_off(start)),
            Awaits::Time | Awaits::Plan => None,
        };
        gather.proto = evaluation.caller.proto;
        let stop = if evaluation.is_killed {
            let command = if evaluation.run.script().is_function() { "FUNCTION" } else { "SCRIPT" };
            let text =
                format!("ERR Error running script: Script killed by user with {command} KILL...");
            Encoder::new(&mut gather.reply.bytes, gather.proto).error(&text);
            Stop::Ended
        } else if !evaluation.has_written && self.ctx.now_ms > evaluation.began_ms + SCRIPT_MS_MAX {
            Encoder::new(&mut gather.reply.bytes, gather.proto).error(TOO_LONG);
            Stop::Ended
        } else if evaluation.awaits == Awaits::Plan {
            Stop::Calls
        } else {
            let mut out = Encoder::new(&mut gather.reply.bytes, gather.proto);
            let reply = reply.as_deref();
            self.go_on_evaluating(&mut evaluation, reply, Some(gather.id), &mut out)
        };
        let mut planner = Planner::new(gather.id);
        let then = match stop {
            Stop::Ended => {
                if gather.work.asker.is_some() {
                    // The shard that has the client only knows that it has sent the request away.
                    let (args, now_ms) = (evaluation.request.all(), self.ctx.now_ms);
                    let took_ns = (now_ms - evaluation.began_ms) * 1_000_000;
                    let spec = Spec::of(args).expect("decoded before");
                    self.enter_if_slow(spec, took_ns, args, ("", ""));
                }
                gather.work.writer = Some(evaluation.caller).filter(|_| evaluation.has_written);
                return None;
            }
            Stop::Rests => {
                evaluation.awaits = Awaits::Time;
                None
            }
            Stop::Calls => {
                evaluation.awaits = Awaits::Reply { start: gather.reply.bytes.len() };
                gather.proto = evaluation.run.proto();
                self.plan_call(&mut evaluation, gather, &mut planner)
            }
        };
        gather.work.evaluation = Some(evaluation);
        Some((planner, then))
    }

    /// Plans what a script has called.
    fn plan_call(
        &self,
        evaluation: &mut Evaluation,
        gather: &Gather,
        planner: &mut Planner,
    ) -> Option<Then> {
        let args = evaluation.run.args();
        let mut caller =
            Caller { proto: evaluation.run.proto(), scope: Scope::Node, ..evaluation.caller };
        let command = Command::decode(args).expect("decoded before");
        evaluation.has_written |=
            Spec::lookup_valid(args).is_some_and(|it| it.flags.contains(flags::WRITE));
        let then = self.plan_command(&mut caller, &command, args, planner);
        let takes_part = |shard| gather.work.members.iter().any(|member| member.shard == shard);
        if planner.shards().all(takes_part) {
            return then;
        }
        *planner = Planner::new(gather.id);
        planner.step(Step::Known(encoded(caller.proto, |out| out.error(ELSEWHERE))));
        None
    }

    /// Lets a script run. `reply` answers what it has called, and `holder` is the transaction that holds its slots, if one
    /// does.
    fn go_on_evaluating(
        &mut self,
        evaluation: &mut Evaluation,
        reply: Option<&[u8]>,
        holder: Option<TransactionId>,
        out: &mut Encoder<'_>,
    ) -> Stop {
        let Some(mut machine) = self.scripts.machine.take() else {
            out.error("ERR The Lua interpreter has stopped");
            return Stop::Ended;
        };
        let mut event = machine.resume(&mut evaluation.run, reply, out);
        let (mut answer, mut rests) = (Vec::new(), 0);
        let stop = loop {
            match event {
                Event::Finished => break Stop::Ended,
                Event::Yield if rests == RESTS_MAX => break Stop::Rests,
                Event::Yield => {
                    rests += 1;
                    // The turn has been long enough.
                    self.budget.end_slice();
                    event = machine.resume(&mut evaluation.run, None, out);
                    continue;
                }
                Event::Call | Event::AclCheck => answer.clear(),
            }
            if event == Event::AclCheck {
                may_call(evaluation, &mut answer);
            } else if !self.call_command(evaluation, holder, &mut answer) {
                break Stop::Calls;
            }
            event = machine.resume(&mut evaluation.run, Some(&answer), out);
        };
        self.scripts.machine = Some(machine);
        stop
    }

    /// Whether this shard has all keys that a script names.
    fn has_all_keys(&self, command: &Command<'_>) -> bool {
        let Command::Eval { keys, .. } = command else { return false };
        keys.iter().all(|(key, _)| self.routes.core(velodrome_ring::slot(key)) == self.id)
    }

    /// What runs on this shard for a while: its name, the request, and for how many milliseconds.
    pub(crate) fn running_script(&mut self) -> Option<(Rc<str>, ArgumentBuffer, u64)> {
        let now_ms = self.ctx.now_ms;
        let running = self.transactions.gathers.evaluations().min_by_key(|it| it.began_ms)?;
        let name = running.run.script().name.clone();
        Some((name, ArgumentBuffer::of(running.request.all()), now_ms - running.began_ms))
    }

    /// SCRIPT KILL and FUNCTION KILL: ends what runs on this shard. Returns whether there was anything.
    pub(crate) fn kill_scripts(&mut self, functions: bool) -> Result<bool, &'static str> {
        let mut any = false;
        let all = self.transactions.gathers.evaluations();
        for evaluation in all.filter(|it| it.run.script().is_function() == functions) {
            if evaluation.has_written {
                return Err(UNKILLABLE);
            }
            (any, evaluation.is_killed) = (true, true);
        }
        Ok(any)
    }
}

/// The slot of the first key that a script names.
fn first_slot(command: &Command<'_>) -> Option<u16> {
    let Command::Eval { keys, .. } = command else { return None };
    keys.iter().next().map(|(key, _)| velodrome_ring::slot(key))
}

fn gather_of(id: TransactionId, request: &Request, work: Scattered) -> Gather {
    let Ticket::Reply { conn, reply_index: place } = request.ticket else {
        unreachable!("a part of a transaction does not become one")
    };
    Gather::new(id, conn, place, request.caller.proto, work)
}

#[cfg(test)]
mod tests {
    use crate::simulation::test_client::TestClient;

    #[test]
    fn an_endless_script_ends_after_a_minute_unless_it_has_written() {
        let mut conversation = TestClient::new();
        conversation.check(&[("EVAL \"while true do end\" 0", ""), ("@ 59000", "")]);
        assert_eq!(conversation.poll(), "");
        conversation.check(&[("@ 2000", "")]);
        assert!(
            conversation.poll().starts_with("-ERR Error running script: it has run for a minute")
        );
        let writes = "EVAL \"redis.call('set', 'k', 1) while true do end\" 0";
        conversation.check(&[(writes, ""), ("@ 100000", "")]);
        assert_eq!(conversation.poll(), "");
    }
}
