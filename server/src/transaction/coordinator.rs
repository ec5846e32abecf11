//! The life of a transaction: attempts until one commits, and for a blocking command the waits in
//! between.

use std::rc::Rc;
use std::sync::Arc;

use velodrome_data::{self as data, OUT_OF_MEMORY};
use velodrome_protocol::command::{Command, Route, flags};
use velodrome_protocol::resp::{Args, ArgumentBuffer};
use velodrome_transactions::{
    Call, LockSet, Mode, Reply, Source, Transaction, exec, run_script, serve_blocked, try_blocking,
};

use crate::cluster::links::node_lost_reply;
use crate::cluster::old_commands;
use crate::limits::RESTARTS_MAX;
use crate::mail::batch::{Message, TransactionId};
use crate::mail::routes::NO_ADDRESS;
use crate::mail::step::{Abort, BlockedCommand, Parked, Rollback};
use crate::planted::Bug;
use crate::transaction::all_shards::{needs_all_primaries, scope_of, shards_within};
pub(crate) use crate::transaction::attempt::Host;
use crate::transaction::attempt::{Attempt, SCRIPT_SPANS_NODES, SORT_SPANS_NODES, failure_of};
use crate::transaction::exchange::{Action, Link, View, Wake};
use crate::transaction::job::{
    Declared, Job, Work, filter_of, locks_of_blocked, sorts_by_other_slots,
};
use crate::transaction::rounds::{Isolation, Rounds};

/// The reply when no node serves a key in time.
pub(crate) const UNSERVED: &str = "CLUSTERDOWN No node serves this key at the moment; try again";
const SPANS_NODES: &str =
    "CROSSSLOT The keys of this command are on several nodes: give them the same {hash tag}";
const INCOMPLETE_READ: &str =
    "CLUSTERDOWN Some keys have no reachable primary at the moment; try again";
const INCOMPLETE_WRITE: &str = "UNCERTAIN Some keys have no reachable primary at the moment: the \
                                command may have missed them; send it again";
/// Errors that pass, so that a blocked client goes on waiting.
const PASSING: [&[u8]; 4] = [b"-TRYAGAIN", b"-CLUSTERDOWN", b"-NOQUORUM", b"-LOADING"];

/// Runs one job.
pub(crate) struct Coordinator {
    link: Link,
    host: Rc<dyn Host>,
    id: TransactionId,
}

/// What a committed attempt has come to.
enum Outcome {
    Reply(Reply),
    /// The client is blocked with this command.
    Parked(Parked),
}

impl Coordinator {
    pub(crate) fn new(link: Link, host: Rc<dyn Host>, id: TransactionId) -> Self {
        Self { link, host, id }
    }

    /// Runs a job to its end, and returns its reply.
    pub(crate) async fn run(self, job: Rc<Job>) -> Reply {
        match self.transact(&job).await {
            Outcome::Reply(reply) => reply,
            Outcome::Parked(_) => unreachable!("only `block` runs blocking commands"),
        }
    }

    /// Runs a blocking command until its client is served or gives up.
    pub(crate) async fn block(self, mut job: Rc<Job>) -> Reply {
        let mut fails_on_wrong_type = true;
        loop {
            // Boxed, because thousands of clients may be parked.
            let is_registered = match Box::pin(self.transact(&job)).await {
                Outcome::Parked(Parked(blocked)) => {
                    job = Rc::new(job.with_args(ArgumentBuffer::of(blocked.args.all())));
                    if !self.link.get().may_park {
                        self.link.push(Action::AwaitAnnouncement);
                        self.link.flush().await;
                        continue;
                    }
                    true
                }
                Outcome::Reply(reply) => {
                    let is_wrong_type = reply.bytes.starts_with(b"-WRONGTYPE");
                    let passes = PASSING.iter().any(|code| reply.bytes.starts_with(code));
                    let have_parted =
                        !fails_on_wrong_type && reply.bytes.starts_with(b"-CROSSSLOT");
                    if !(passes || have_parted || is_wrong_type && !fails_on_wrong_type) {
                        return reply;
                    }
                    false
                }
            };
            self.link.push(Action::WaitForKeys { is_registered });
            self.link.flush().await;
            let wake = self.link.get().wake.take();
            match wake.expect("a parked transaction is polled only when it is woken") {
                Wake::Reply(reply) => return reply,
                // The source has an element, so only a destination can have the wrong type.
                Wake::KeyReady => fails_on_wrong_type = true,
                Wake::Retry => fails_on_wrong_type = false,
            }
        }
    }

    /// Makes attempts until one commits, or the job fails.
    async fn transact(&self, job: &Job) -> Outcome {
        let (mut learnt, mut restarts, mut deadline_ms) = (LockSet::default(), 0, None);
        let mut has_lost_key = false;
        loop {
            self.link.get().begin_attempt();
            let rollback = match has_lost_key || job.has_independent_keys() {
                true => Rollback::IfStuck,
                false => Rollback::AlsoForEviction,
            };
            let abort = match self.attempt(job, &mut learnt, rollback).await {
                Ok(outcome) => return outcome,
                Err(abort) => abort,
            };
            let error = |text| Outcome::Reply(Reply::of(job.caller.proto, |out| out.error(text)));
            let next = match abort {
                Abort::TooLate => {
                    restarts += 1;
                    if restarts == RESTARTS_MAX {
                        learnt = LockSet::whole(Mode::Exclusive);
                    }
                    Action::Restart
                }
                Abort::Evicted => {
                    has_lost_key = true;
                    Action::Restart
                }
                Abort::NodeLost if !job.is_on_all_keys() => {
                    let bytes = node_lost_reply(job.may_write(), job.caller.proto);
                    return Outcome::Reply(Reply { bytes, values: Vec::new() });
                }
                Abort::Unserved | Abort::NodeLost => {
                    let exchange = self.link.get();
                    let until_ms = exchange.now_ms + exchange.view.retry_timeout_ms;
                    if exchange.now_ms >= *deadline_ms.get_or_insert(until_ms) || job.blocks() {
                        return error(unserved_error(job));
                    }
                    // Keys that were learnt may have moved to another node.
                    (learnt, restarts) = (LockSet::default(), 0);
                    Action::Delay
                }
                Abort::WatchedKeyChanged => {
                    return Outcome::Reply(Reply::of(job.caller.proto, |out| out.null_array()));
                }
                Abort::Refused(text) => return error(text),
            };
            self.link.push(next);
            self.link.flush().await;
        }
    }

    /// Makes one attempt. If it is aborted, `learnt` has all locks that it needed.
    async fn attempt(
        &self,
        job: &Job,
        learnt: &mut LockSet,
        rollback: Rollback,
    ) -> Result<Outcome, Abort> {
        let mut declared = job.declared();
        let plan = plan(job, &mut declared, learnt, &self.link.get().view)?;
        let mut rounds = Rounds::new(self.link.clone(), self.id, plan, job.watcher(), rollback);
        if learnt.is_empty() {
            rounds.allow_guessed_clock();
        }
        let mut attempt = Attempt::new(self.link.clone(), self.host.clone(), self.id, job, rounds);
        let outcome = self.link.unless_aborted(self.execute(&mut attempt, job, &declared)).await;
        if outcome.is_err() {
            if Bug::LeakedSideEffects.is_planted() {
                self.link.push(Action::Commit(std::mem::take(&mut attempt.side_effects)));
            }
            attempt.rounds.roll_back();
            let served = attempt.serving.served.iter().map(|(client, _)| client);
            served.chain(&attempt.serving.claimed).for_each(|client| attempt.release(client, None));
            *learnt = attempt.rounds.into_locks();
        }
        outcome
    }

    /// Runs the job's commands, serves the clients that they unblock, and commits.
    async fn execute(&self, attempt: &mut Attempt, job: &Job, declared: &Declared) -> Outcome {
        if declared.locks_first {
            attempt.rounds.lock().await;
        }
        let mut reply = Reply::default();
        let mut parked = None;
        match &job.work {
            Work::Command { args, .. } => {
                let call = Call::decode(args.all(), Source::Client).expect("it was decoded before");
                if call.spec.flags.contains(flags::DENYOOM) && attempt.is_full(call.spec, call.args)
                {
                    reply.encoder(job.caller.proto).error(OUT_OF_MEMORY);
                } else if call.is_script() {
                    run_script(attempt, &call, &mut reply).await;
                } else {
                    if attempt.has_one_owner(&call.command) || job.has_one_round() {
                        attempt.expect_last_round();
                    }
                    if job.blocks() {
                        attempt.rounds.expect_blocking();
                        match Box::pin(try_blocking(attempt, &call)).await {
                            Ok(found) => reply = found,
                            Err(args) => parked = Some(self.parked(job, args)),
                        }
                    } else {
                        call.run(attempt, &mut reply).await;
                    }
                }
            }
            Work::Exec { queued, .. } => match refusal_of_exec(attempt, queued.requests()) {
                Some(text) => reply.encoder(job.caller.proto).error(&text),
                None => Box::pin(exec(attempt, queued.requests(), &mut reply)).await,
            },
            Work::Serve(keys) => attempt.add_ready_keys(keys.iter().cloned()),
        }
        if attempt.has_ready_keys() {
            Box::pin(serve_blocked(attempt)).await;
        }
        match (self.commit(attempt, job, parked.as_ref()).await, parked) {
            (Some(error), _) => {
                Outcome::Reply(Reply::of(job.caller.proto, |out| out.error(&error)))
            }
            (None, Some(parked)) => Outcome::Parked(parked),
            (None, None) => Outcome::Reply(reply),
        }
    }

    fn parked(&self, job: &Job, args: ArgumentBuffer) -> Parked {
        Parked(Arc::new(BlockedCommand { transaction: self.id, caller: job.caller, args }))
    }

    /// Commits an attempt. Returns the error if its changes may not last.
    async fn commit(
        &self,
        attempt: &mut Attempt,
        job: &Job,
        parked: Option<&Parked>,
    ) -> Option<data::Failure> {
        // A job that was refused before it ran has nothing to commit.
        if attempt.rounds.is_unused() {
            return None;
        }
        // All of this reaches the participants before they release their locks.
        self.link.push(Action::Commit(std::mem::take(&mut attempt.side_effects)));
        if let Some(parked) = parked.filter(|_| self.link.get().may_park) {
            self.link.push(Action::Park(parked.clone()));
        }
        for (Parked(client), _) in &attempt.serving.served {
            let locks = locks_of_blocked(client);
            for shard in attempt.rounds.view().routes.shards_of(locks.slots()) {
                let unblock = Message::Unblock { client: client.caller.client };
                self.link.push(Action::Send(shard, unblock));
            }
        }
        attempt.origin.caller = job.caller;
        let failure = attempt.rounds.commit(attempt.origin).await.and_then(|it| failure_of(&it));
        for (client, mut reply) in std::mem::take(&mut attempt.serving.served) {
            if let Some(text) = &failure {
                reply = Reply::of(client.0.caller.proto, |out| out.error(text));
            }
            attempt.release(&client, Some(reply));
        }
        failure
    }
}

/// Decides where a job takes its locks, and which.
fn plan(
    job: &Job,
    declared: &mut Declared,
    learnt: &LockSet,
    view: &View,
) -> Result<(Isolation, LockSet), Abort> {
    let (routes, mut locks) = (&view.routes, std::mem::take(&mut declared.locks));
    let command = job.command().map(|(_, command)| command);
    if let Some(command) = command.as_ref().filter(|it| it.route() == Route::AllShards) {
        let scope = scope_of(command, Source::Client, &job.caller);
        let is_reached = |shard| shard != NO_ADDRESS && view.reaches(shard);
        if needs_all_primaries(command, scope, routes) && !routes.primaries().all(is_reached) {
            return Err(Abort::Unserved);
        }
        let shards = shards_within(view, scope);
        let is_whole_node = shards == routes.local_shards() && !matches!(command, Command::Scan(_));
        let is_atomic = is_whole_node && !locks.is_empty();
        return Ok((
            if is_atomic { Isolation::Node(view.shard) } else { Isolation::PerShard },
            locks,
        ));
    }
    let shards = routes.shards_of(locks.slots());
    if !shards.iter().all(|shard| view.reaches(*shard)) {
        return Err(Abort::Unserved);
    }
    if let Work::Exec { watched, .. } = &job.work
        && watched.iter().any(|(shard, slot)| routes.core(*slot) != *shard)
    {
        // The key may have changed on its new shard.
        return Err(Abort::WatchedKeyChanged);
    }
    let home = shards.first().copied().unwrap_or(view.shard);
    if !shards.iter().all(|shard| routes.on_same_node(home, *shard)) {
        return match command {
            _ if job.has_independent_keys() && !job.blocks() => Ok((Isolation::PerShard, locks)),
            Some(Command::Eval { .. }) => Err(Abort::Refused(SCRIPT_SPANS_NODES)),
            _ => Err(Abort::Refused(SPANS_NODES)),
        };
    }
    let has_other_nodes = routes.all_shards().len() > routes.local_shards().len();
    if has_other_nodes && command.as_ref().is_some_and(sorts_by_other_slots) {
        return Err(Abort::Refused(SORT_SPANS_NODES));
    }
    if !routes.is_local(home) {
        declared.remote_lock.into_iter().for_each(|mode| locks.merge(&LockSet::whole(mode)));
    } else if !learnt.is_empty() {
        // Slots that have moved to another node meanwhile fail when they are used.
        let is_here = |(slot, _): &&(u16, Mode)| routes.is_local(routes.core(*slot));
        locks.merge(&learnt.slots().iter().filter(is_here).copied().collect());
        learnt.whole_mode().into_iter().for_each(|mode| locks.merge(&LockSet::whole(mode)));
    } else if !view.is_replicated {
        // Replicas get a transaction's changes late, so nothing may change its slots before.
        locks = locks.with_filter(command.as_ref().and_then(filter_of));
    }
    Ok((Isolation::Node(home), locks))
}

/// The error if a queued command is refused for lack of memory, or its node is too old for it.
fn refusal_of_exec<'a>(
    attempt: &Attempt,
    queued: impl Iterator<Item = Args<'a>>,
) -> Option<String> {
    let features = match attempt.rounds.isolation() {
        Isolation::Node(home) if !attempt.rounds.is_local() => {
            attempt.rounds.view().features_of(home)
        }
        _ => None,
    };
    queued.filter_map(|args| Call::decode(args, Source::Multi).ok()).find_map(|call| {
        if call.spec.flags.contains(flags::DENYOOM) && attempt.is_full(call.spec, call.args) {
            return Some(format!("EXECABORT Transaction discarded because of: {OUT_OF_MEMORY}"));
        }
        old_commands::rejection(features?, call.args)
    })
}

fn unserved_error(job: &Job) -> &'static str {
    match job.command() {
        Some((_, Command::Scan(_))) => UNSERVED,
        _ if job.is_on_all_keys() && job.may_write() => INCOMPLETE_WRITE,
        _ if job.is_on_all_keys() => INCOMPLETE_READ,
        _ => UNSERVED,
    }
}
