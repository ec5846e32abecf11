//! The life of a transaction: attempts until one commits, and for a blocking command the waits in
//! between.

use std::rc::Rc;
use std::sync::Arc;

use smallvec::SmallVec;
use velodrome_commands::{self as commands, ErrorKind, Keyspace};
use velodrome_config::Consistency;
use velodrome_ids::ShardId;
use velodrome_protocol::command::Command;
use velodrome_protocol::resp::ArgumentBuffer;
use velodrome_transactions::{
    Call, Interpreter, LockSet, Mode, Position, Reply, Source, Transaction, exec, run_script,
    try_blocking,
};

use crate::cluster::links::node_lost_reply;
use crate::limits::{CLUSTER_RESTARTS_MAX, RESTARTS_MAX};
use crate::mail::batch::{Caller, Message};
use crate::mail::step::{Abort, BlockedCommand, DbKey, Parked, Rollback};
use crate::planted::Bug;
use crate::transaction::all_shards::REPLICA_DOWN;
use crate::transaction::arguments::Arguments;
use crate::transaction::atomic_commit::AtomicCommit;
pub(crate) use crate::transaction::attempt::Host;
use crate::transaction::attempt::{Attempt, failure_of};
use crate::transaction::exchange::{Action, ExchangeHandle, ParticipantStatus, Wake};
use crate::transaction::job::{Declared, Job, Resolution, Work, locks_of_blocked};
use crate::transaction::participant::Journal;
use crate::transaction::plan::{Isolation, Locking, plan};
use crate::transaction::relocation;
use crate::transaction::rounds::Rounds;
use crate::transaction::side_effects::SideEffects;
use crate::transaction::validated_read::ValidatedRead;
use crate::transaction::wait::Wait;

/// The reply when no node serves a key in time.
pub(crate) const UNSERVED: &str = "CLUSTERDOWN No node serves this key at the moment; try again";
const IN_DOUBT: &str = "UNCERTAIN Some keys of the transaction have no reachable primary: it may or \
                        may not have committed";
const NOT_ON_ALL: &str = "UNCERTAIN The transaction has committed on a majority of the replicas, but \
                          not all have acknowledged it in time";
const INCOMPLETE_FLUSH: &str = "UNCERTAIN Consistency ALL needs every replica, and one has failed \
                                during the command; send it again";
const INCOMPLETE_READ: &str =
    "CLUSTERDOWN Some keys have no reachable primary at the moment; try again";
const INCOMPLETE_WRITE: &str = "UNCERTAIN Some keys have no reachable primary at the moment: the \
                                command may have missed them; send it again";

/// Runs one job.
pub(crate) struct Coordinator {
    exchange: ExchangeHandle,
    host: Rc<dyn Host>,
}

/// A script that has begun as a direct transaction, and becomes the first attempt of its job.
pub(crate) struct Continuation {
    interpreter: Interpreter,
    side_effects: SideEffects,
    position: Position,
    now_ms: u64,
    participants: SmallVec<ParticipantStatus, 2>,
    locks: LockSet,
    has_written: bool,
    ready_keys: Vec<DbKey>,
}

impl Continuation {
    pub(crate) fn new(
        interpreter: Interpreter,
        side_effects: SideEffects,
        (position, now_ms): (Position, u64),
    ) -> Self {
        let (participants, locks, has_written, ready_keys) = Default::default();
        Self {
            interpreter,
            side_effects,
            position,
            now_ms,
            participants,
            locks,
            has_written,
            ready_keys,
        }
    }

    /// Adds the script's part on a shard, whose changes may go to the files.
    pub(crate) fn add(&mut self, shard: ShardId, journal: &mut Journal, has_files: bool) {
        let has_changes = has_files && journal.has_written();
        let changed_groups = journal.changed_groups();
        self.participants.push(ParticipantStatus { shard, has_changes, changed_groups });
        self.locks.merge(&journal.locks);
        self.has_written |= journal.has_written();
        self.ready_keys.append(&mut journal.ready_keys);
    }

    /// Gives an attempt what the script has got so far, and returns its interpreter.
    fn resume(self, attempt: &mut Attempt) -> Interpreter {
        let mut exchange = attempt.exchange.get();
        (exchange.participants, exchange.position) = (self.participants, Some(self.position));
        exchange.clock_ms = Some(self.now_ms);
        exchange.reply_size.begin_script();
        drop(exchange);
        attempt.rounds.resume(self.locks, self.has_written);
        attempt.side_effects = self.side_effects;
        attempt.serving.keys.extend(self.ready_keys);
        self.interpreter
    }
}

/// What a committed attempt has come to.
enum Conclusion {
    Reply(Reply),
    /// The client is blocked with this command.
    Parked(Parked),
}

impl Coordinator {
    pub(crate) fn new(exchange: ExchangeHandle, host: Rc<dyn Host>) -> Self {
        Self { exchange, host }
    }

    /// Runs a job to its end, and returns its reply.
    pub(crate) async fn run(self, job: Rc<Job>, continuation: Option<Box<Continuation>>) -> Reply {
        if let Work::Resolve(resolution) = &job.work {
            Box::pin(AtomicCommit::resolve(&self.exchange, **resolution)).await;
            return Reply::default();
        }
        let is_replicated = self.exchange.get().view.is_replicated;
        if is_replicated && let Some(wait) = job.command().and_then(|(_, it)| Wait::of(&it)) {
            return Box::pin(wait.run(&self.exchange, job.caller)).await;
        }
        if is_replicated
            && let Some(read) = ValidatedRead::of(&self.exchange, &job)
            && let Some(reply) = read.run().await
        {
            return reply;
        }
        match self.transact(&job, continuation).await {
            Conclusion::Reply(reply) => reply,
            Conclusion::Parked(_) => unreachable!("only `block` runs blocking commands"),
        }
    }

    /// Runs a blocking command until its client is served or gives up. If it `finds_nothing` in stores
    /// that are acquired, it needs no first attempt.
    pub(crate) async fn block(self, mut job: Rc<Job>, mut finds_nothing: bool) -> Reply {
        let mut fails_on_wrong_type = true;
        loop {
            let parks = std::mem::take(&mut finds_nothing) && self.exchange.get().may_park;
            let outcome = match &job.work {
                Work::Command { args, .. } if parks => {
                    let parked = self.parked(&job, ArgumentBuffer::of(args.all()));
                    self.exchange.push(Action::Park(parked.clone()));
                    Conclusion::Parked(parked)
                }
                // Boxed, because thousands of clients may be parked.
                _ => Box::pin(self.transact(&job, None)).await,
            };
            let is_registered = match outcome {
                Conclusion::Parked(Parked(blocked)) => {
                    job = Rc::new(job.with_args(Arguments::copied(blocked.args.all())));
                    if !self.exchange.get().may_park {
                        self.exchange.perform(Action::AwaitAnnouncement).await;
                        continue;
                    }
                    true
                }
                Conclusion::Reply(reply) => match ErrorKind::of_reply(&reply.bytes) {
                    // These errors pass, so the client goes on waiting.
                    Some(error) if error.is_retryable() || error == ErrorKind::Unavailable => false,
                    Some(ErrorKind::WrongType) if !fails_on_wrong_type => false,
                    _ => return reply,
                },
            };
            self.exchange.perform(Action::WaitForKeys { is_registered }).await;
            let wake = self.exchange.get().wake.take();
            match wake.expect("a parked transaction is polled only when it is woken") {
                Wake::Reply(reply) => return reply,
                // The source has an element, so only a destination can have the wrong type.
                Wake::KeyReady => fails_on_wrong_type = true,
                Wake::Retry => fails_on_wrong_type = false,
            }
        }
    }

    /// Makes attempts until one commits, or the job fails.
    async fn transact(&self, job: &Job, mut continuation: Option<Box<Continuation>>) -> Conclusion {
        let mut learnt = LockSet::default();
        let mut restarts = 0;
        let mut deadline_ms = None;
        let mut has_lost_key = false;
        let mut locking = Locking::AtOnce;
        let error =
            |text: &str| Conclusion::Reply(Reply::of(job.caller.proto, |out| out.error(text)));
        loop {
            self.exchange.get().begin_attempt();
            let rollback = match has_lost_key || job.has_independent_keys() || job.keeps_position()
            {
                true => Rollback::IfStuck,
                false => Rollback::AlsoForEviction,
            };
            let abort = match self
                .attempt(job, (&mut learnt, locking), rollback, continuation.take())
                .await
            {
                Ok(outcome) => return outcome,
                Err(abort) => abort,
            };
            let next = match abort {
                Abort::TooLate | Abort::Conflict => {
                    debug_assert!(!job.keeps_position(), "it has declared all its locks");
                    (restarts, locking) = (restarts + 1, Locking::InOrder);
                    let is_clustered = self.exchange.get().view.routes.is_clustered();
                    if restarts >= if is_clustered { CLUSTER_RESTARTS_MAX } else { RESTARTS_MAX } {
                        learnt = LockSet::whole(Mode::Exclusive);
                    }
                    Action::Restart
                }
                Abort::Evicted => {
                    has_lost_key = true;
                    let exchange = self.exchange.get();
                    let may_stay =
                        !exchange.view.is_replicated && !Bug::PipelinedRestart.is_planted();
                    let position = exchange.position.filter(|_| may_stay);
                    position.map_or(Action::Restart, Action::RestartAt)
                }
                Abort::NodeLost if !job.is_on_all_keys() => {
                    let bytes = node_lost_reply(job.may_write(), job.caller.proto);
                    return Conclusion::Reply(Reply { bytes, values: Vec::new() });
                }
                Abort::Unserved | Abort::NodeLost => {
                    let mut exchange = self.exchange.get();
                    exchange.delayed_since_ms = exchange.delayed_since_ms.or(Some(exchange.now_ms));
                    let until_ms = exchange.now_ms + exchange.view.retry_timeout_ms;
                    // Requests wait for as long as their database is closed.
                    if exchange.view.routes.colocation.closed().contains(job.caller.db) {
                        deadline_ms = None;
                    }
                    if exchange.now_ms >= *deadline_ms.get_or_insert(until_ms) || job.is_repeated()
                    {
                        return error(unserved_error(job));
                    }
                    // Keys that were learnt may have moved to another node.
                    (learnt, restarts) = (LockSet::default(), 0);
                    Action::Delay
                }
                Abort::Delayed if job.is_repeated() => return error(UNSERVED),
                // Like a plain write, it waits for as long as the restriction lasts.
                Abort::Delayed => {
                    deadline_ms = None;
                    Action::Delay
                }
                Abort::WatchedKeyChanged => {
                    // Monitors see the EXEC.
                    self.exchange.push(Action::Commit(SideEffects::default()));
                    return Conclusion::Reply(Reply::of(job.caller.proto, |out| out.null_array()));
                }
                Abort::Refused(REPLICA_DOWN) if deadline_ms.is_some() && job.is_on_all_keys() => {
                    return error(INCOMPLETE_FLUSH);
                }
                Abort::Refused(text) => return error(&refusal(job, text)),
                Abort::Vetoed => return error(&refusal(job, &self.exchange.get().veto)),
            };
            self.exchange.perform(next).await;
            if self.exchange.get().is_abandoned {
                return error(UNSERVED);
            }
        }
    }

    /// Makes one attempt. If it is aborted, `learnt` has all locks that it needed.
    async fn attempt(
        &self,
        job: &Job,
        (learnt, locking): (&mut LockSet, Locking),
        rollback: Rollback,
        continuation: Option<Box<Continuation>>,
    ) -> Result<Conclusion, Abort> {
        let slots = self.exchange.get().view.routes.slots(job.caller.db);
        let mut declared = job.declared(slots).await;
        let plan = plan(job, &mut declared, (learnt, locking), &self.exchange.get().view)?;
        let mut rounds = Rounds::new(self.exchange.clone(), plan, job.watcher(), rollback);
        if learnt.is_empty() && !job.keeps_position() {
            rounds.allow_guessed_clock();
        }
        let mut attempt = Attempt::new(self.exchange.clone(), self.host.clone(), job, rounds);
        let script = continuation.map(|it| it.resume(&mut attempt));
        let outcome = match self
            .exchange
            .unless_aborted(self.execute(&mut attempt, job, &declared, script))
            .await
        {
            Ok(outcome) if !self.is_repeated(&outcome) => {
                self.commit(&mut attempt, job, outcome).await
            }
            uncommitted => uncommitted,
        };
        let outcome = outcome.map_err(|abort| attempt.rounds.consequence_of(abort));
        if outcome.as_ref().ok().is_none_or(|outcome| self.is_repeated(outcome)) {
            if Bug::LeakedSideEffects.is_planted() {
                self.exchange.push(Action::Commit(std::mem::take(&mut attempt.side_effects)));
            }
            attempt.rounds.finish(false);
            let served = attempt.serving.served.iter().map(|(client, _)| client);
            served.chain(&attempt.serving.claimed).for_each(|client| attempt.release(client, None));
            *learnt = attempt.rounds.into_locks();
        }
        outcome
    }

    /// Whether a client may not park yet, so that its command runs again and must count only then.
    /// With replicas it commits all the same, which confirms what it has read.
    fn is_repeated(&self, outcome: &Conclusion) -> bool {
        let exchange = self.exchange.get();
        matches!(outcome, Conclusion::Parked(_))
            && !exchange.may_park
            && !exchange.view.is_replicated
    }

    /// Runs the job's commands, and serves the clients that they unblock.
    async fn execute(
        &self,
        attempt: &mut Attempt,
        job: &Job,
        declared: &Declared,
        script: Option<Interpreter>,
    ) -> Conclusion {
        if declared.locks_first {
            attempt.rounds.lock().await;
        }
        let (reply, waiting) = run_commands(attempt, job, script).await;
        // Without locks, a key that has moved fails its operation instead of the attempt.
        if !attempt.rounds.is_isolated() && job.reads_independent_keys() {
            attempt.retry_if_unserved(std::slice::from_ref(&reply.bytes)).await;
        }
        if !attempt.serving.keys.is_empty() {
            Box::pin(attempt.serve_blocked()).await;
        }
        waiting.map_or(Conclusion::Reply(reply), |args| Conclusion::Parked(self.parked(job, args)))
    }

    fn parked(&self, job: &Job, args: ArgumentBuffer) -> Parked {
        let transaction = self.exchange.get().id;
        Parked(Arc::new(BlockedCommand { transaction, caller: job.caller, args }))
    }

    /// Commits an attempt. If its changes may not last, the outcome becomes an error.
    async fn commit(
        &self,
        attempt: &mut Attempt,
        job: &Job,
        outcome: Conclusion,
    ) -> Result<Conclusion, Abort> {
        // A job that was refused before it ran has nothing to commit.
        if attempt.rounds.is_unused() {
            return Ok(outcome);
        }
        attempt.origin.caller = job.caller;
        let is_atomic = self.include_served_levels(attempt)
            || attempt.rounds.needs_atomic_commit() && !attempt.rounds.reserve_entry().await;
        // Messages wait only for the entries that have their numbers when they are published.
        let has_messages = attempt.rounds.is_open() && attempt.side_effects.has_messages();
        if !is_atomic && (has_messages || attempt.rounds.needs_entry()) {
            attempt.rounds.reserve_entry().await;
        }
        let failure = if is_atomic {
            Box::pin(self.commit_atomically(attempt, &outcome)).await?
        } else {
            self.announce(attempt, &outcome);
            let committed = self.exchange.unless_aborted(attempt.rounds.commit(attempt.origin));
            committed.await?.and_then(|reply| failure_of(&reply))
        };
        let is_only_on_quorum = is_atomic && self.exchange.get().has_inquired;
        let error = |caller: &Caller| {
            let lacks_acks =
                is_only_on_quorum && self.exchange.get().view.level_of(caller) == Consistency::All;
            let text = failure.as_deref().or(lacks_acks.then_some(NOT_ON_ALL))?;
            Some(Reply::of(caller.proto, |out| out.error(text)))
        };
        for (client, reply) in std::mem::take(&mut attempt.serving.served) {
            let reply = error(&client.0.caller).unwrap_or(reply);
            attempt.release(&client, Some(reply));
        }
        Ok(error(&job.caller).map_or(outcome, Conclusion::Reply))
    }

    /// Raises the level of a commit to the strictest among the blocked clients that it serves.
    /// Returns whether only some need all replicas: an atomic commit can then succeed for the others.
    fn include_served_levels(&self, attempt: &mut Attempt) -> bool {
        let view = attempt.rounds.view();
        let own = view.level_of(&attempt.origin.caller);
        let served = attempt.serving.served.iter().map(|(it, _)| view.level_of(&it.0.caller));
        let is_stricter =
            |level: &Consistency| *level == Consistency::All || own == Consistency::One;
        let strictest = [Consistency::All, Consistency::Quorum]
            .into_iter()
            .find(|level| is_stricter(level) && served.clone().any(|it| it == *level));
        attempt.origin.caller.consistency =
            strictest.filter(|level| *level != own).or(attempt.origin.caller.consistency);
        matches!(attempt.rounds.isolation(), Isolation::Cluster(_))
            && served.clone().any(|it| (it == Consistency::All) != (own == Consistency::All))
    }

    /// Commits across groups. Returns the error if the outcome is unknown.
    async fn commit_atomically(
        &self,
        attempt: &mut Attempt,
        outcome: &Conclusion,
    ) -> Result<Option<commands::Failure>, Abort> {
        let (commit, commits) = attempt.rounds.decide(attempt.origin.caller).await?;
        match commits {
            Some(true) => self.announce(attempt, outcome),
            Some(false) => {}
            None => self.unblock_served(attempt),
        }
        attempt.rounds.finish(commits == Some(true));
        if commits.is_some() && !commit.groups.is_empty() {
            self.exchange.push(Action::Resolve(Resolution { commit, commits }));
        }
        match commits {
            Some(true) => Ok(None),
            Some(false) => Err(Abort::Unserved),
            None => Ok(Some(IN_DOUBT.into())),
        }
    }

    /// Sends what must reach the participants before they release their locks.
    fn announce(&self, attempt: &mut Attempt, outcome: &Conclusion) {
        attempt.side_effects.is_cross_group_write = attempt.rounds.is_cross_group_write();
        self.exchange.push(Action::Commit(std::mem::take(&mut attempt.side_effects)));
        if let Conclusion::Parked(parked) = outcome
            && self.exchange.get().may_park
        {
            self.exchange.push(Action::Park(parked.clone()));
        }
        self.unblock_served(attempt);
    }

    fn unblock_served(&self, attempt: &Attempt) {
        for (Parked(client), _) in &attempt.serving.served {
            let locks = locks_of_blocked(client, &attempt.rounds.view().routes);
            for shard in attempt.rounds.view().routes.shards_of(locks.slots()) {
                let unblock = Message::Unblock { client: client.caller.client };
                self.exchange.push(Action::Send(shard, unblock));
            }
        }
    }
}

/// Runs the commands of a job. Returns its reply, or the command with which its client must wait.
async fn run_commands(
    attempt: &mut Attempt,
    job: &Job,
    mut script: Option<Interpreter>,
) -> (Reply, Option<ArgumentBuffer>) {
    let mut reply = Reply::default();
    match &job.work {
        Work::Command { args, .. } => {
            let call = Call::decode(args.all(), Source::Client).expect("it was decoded before");
            if script.is_none()
                && let Some(text) = memory_error(attempt, &call)
            {
                reply.encoder(job.caller.proto).error(text);
            } else if call.is_script() {
                run_script(attempt, &call, &mut script, &mut reply).await;
            } else if job.blocks() {
                // No round may carry its commit. Its client may have to be registered before the locks
                // are released, and without a commit record a failover could lose its element.
                match Box::pin(try_blocking(attempt, &call)).await {
                    Ok(found) => reply = found,
                    Err(args) => return (reply, Some(args)),
                }
            } else {
                if attempt.has_one_owner(&call.command) || job.has_one_round() {
                    attempt.expect_last_round();
                }
                call.run(attempt, &mut reply).await;
            }
        }
        Work::Exec { queued, .. } => {
            let decode = |(_, args)| Call::decode(args, Source::Multi).ok();
            if let Some(text) = exec_memory_error(attempt, queued.calls().filter_map(decode)) {
                reply.encoder(job.caller.proto).error(&refusal(job, text));
            } else {
                Box::pin(exec(attempt, queued.calls(), &mut reply)).await;
            }
        }
        Work::Serve(keys) => attempt.serving.keys.extend(keys.iter().cloned()),
        Work::Relocate(databases) => {
            Box::pin(relocation::run(attempt, *databases, &mut reply)).await
        }
        Work::EndSnapshot(snapshot) => {
            // The first round takes the declared locks.
            Box::pin(attempt.run_round()).await;
            attempt.exchange.push(Action::EndSnapshot(*snapshot));
        }
        Work::Resolve(_) => unreachable!("it has no commands of its own"),
    }
    (reply, None)
}

/// The error if a command is refused for lack of memory.
fn memory_error(attempt: &Attempt, call: &Call<'_>) -> Option<&'static str> {
    commands::may_need_memory(call.spec).then(|| attempt.memory_error(call.spec, call.args))?
}

/// The memory error for the commands of an `EXEC`, each in the database that is selected by then.
fn exec_memory_error<'a>(
    attempt: &mut Attempt,
    mut calls: impl Iterator<Item = Call<'a>>,
) -> Option<&'static str> {
    let first_db = attempt.origin.caller.db;
    let error = calls.find_map(|call| {
        if let Command::Select { db } = call.command
            && let Some(db) = attempt.context().database(db)
        {
            attempt.origin.caller.db = db;
        }
        memory_error(attempt, &call)
    });
    attempt.origin.caller.db = first_db;
    error
}

/// The error of a job that is refused whole. For lack of memory, `EXEC` has the same as in Redis.
fn refusal(job: &Job, text: &str) -> String {
    match job.work {
        Work::Exec { .. } if ErrorKind::of(text.as_bytes()).is_out_of_memory() => {
            format!("EXECABORT Transaction discarded because of: {text}")
        }
        _ => text.to_owned(),
    }
}

fn unserved_error(job: &Job) -> &'static str {
    match job.command() {
        Some((_, Command::Scan(_) | Command::Remove(_))) => UNSERVED,
        _ if job.is_on_all_keys() && job.may_write() => INCOMPLETE_WRITE,
        _ if job.is_on_all_keys() => INCOMPLETE_READ,
        _ => UNSERVED,
    }
}
