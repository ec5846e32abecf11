//! Blocked clients in the event loop: registering them with their keys, and ending their waits.
//!
//! ```text
//! client's shard                key's shard                  the transaction that pushes
//! Park ───────────────────────► Waiters ◄─────────────────── find_ready
//! still connected, in time? ◄─────────────────────────────── Claim, with the keys locked
//! the reply ◄─────────────────────────────────────────────── Release, at commit
//! ```

use smallvec::SmallVec;
use velodrome_commands::wait_conditions;
use velodrome_config::Consistency;
use velodrome_ids::{ShardId, Slot};
use velodrome_protocol::command::{Command, Spec};
use velodrome_protocol::resp::Proto;
use velodrome_transactions::Reply;

use crate::cluster::replication::lacks_replica;
use crate::mail::batch::{BlockRequest, Caller, Message, Ticket, TransactionId};
use crate::mail::step::{OpResult, Parked};
use crate::planted::Bug;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::env::Env;
use crate::tracking::SharedBytes;
use crate::transaction::job::{Job, Work, keys_of, locks_of};
use crate::transaction::table::{Blocking, Claim, Recipient, Start, Transaction};

impl Shard {
    /// The state of a client whose command blocks for up to `ms`; 0 means for ever.
    ///
    /// If the command uses several slots, serving it takes further locks, which only a transaction
    /// can get. So its slots are announced, and writes to them become transactions. A shard that is
    /// in a turn may have missed that, and the client does not park before those turns have ended.
    pub(super) fn begin_blocking(
        &mut self,
        db: u8,
        spec: &Spec,
        command: &Command<'_>,
        ms: u64,
    ) -> Blocking {
        let since_ms = self.env.ctx.now_ms;
        let until_ms = (ms > 0).then(|| since_ms.saturating_add(ms));
        let mut blocking = Blocking { since_ms, until_ms, ..Blocking::default() };
        let slots = self.env.routes.slots(db);
        if locks_of(spec, command, slots).slots().len() > 1 {
            blocking.announced =
                wait_conditions(command).iter().map(|(key, _)| slots.of(key)).collect();
            self.env.node_state.awaited_slots.add(&blocking.announced);
            self.has_awaited_slots = true;
            let mail = &self.env.mail;
            let has_unordered = mail.outbox.has_local() || !mail.order.are_all_ordered();
            let is_local = |slot: &Slot| self.env.routes.is_local(self.env.routes.shard_of(*slot));
            // Another node's shards do not see the announcement, and only wake the client.
            let concerns_node = blocking.announced.iter().any(is_local);
            let turns = self.env.mailboxes.current_turns().filter(|_| concerns_node);
            blocking.unaware_turns =
                turns.filter(|it| it.0 != self.env.id || has_unordered).collect();
        }
        blocking
    }

    /// Announces the slots of the blocked clients again, after keys have changed slots.
    pub(crate) fn repeat_announcements(&mut self) {
        for id in self.worker.transactions().ids(|it| it.blocking.is_some()) {
            let job = self.worker.transaction(id).job.clone();
            let (spec, command) = job.command().expect("only commands block");
            let fresh = self.begin_blocking(job.caller.db, spec, &command, 0);
            let blocking = self.worker.transaction(id).blocking.as_mut().expect("it blocks");
            self.env.node_state.awaited_slots.remove(&blocking.announced);
            (blocking.announced, blocking.unaware_turns) = (fresh.announced, fresh.unaware_turns);
        }
    }

    /// Decides whether the next attempt of a transaction may park its client.
    pub(super) fn check_announcement(&mut self, id: TransactionId) {
        let Transaction { blocking: Some(blocking), exchange, .. } = self.worker.transaction(id)
        else {
            return;
        };
        let mailboxes = &self.env.mailboxes;
        blocking.unaware_turns.retain(|(shard, turn)| !mailboxes.turns_of(*shard).has_ended(*turn));
        exchange.get().may_park = blocking.unaware_turns.is_empty();
    }

    /// Has this shard nudged when a turn ends that may have missed a client's announcement. Returns
    /// false if all have ended.
    pub(super) fn await_announcement(&mut self, id: TransactionId) -> bool {
        let blocking = self.worker.transaction(id).blocking.as_ref().expect("it blocks");
        let watch = |(shard, turn): &(ShardId, u64)| {
            self.env.mailboxes.turns_of(*shard).watch(*turn, self.env.id)
        };
        blocking.unaware_turns.iter().any(watch)
    }

    /// Registers a client on the shards of its keys, while those are still locked or acquired.
    pub(super) fn park_blocked(&mut self, id: TransactionId, parked: Parked) {
        let (Caller { client, db, .. }, (_, command)) = (parked.0.caller, parked.0.decode());
        let conditions = wait_conditions(&command);
        let mut shards: SmallVec<ShardId, 2> =
            conditions.iter().map(|(key, _)| self.env.routes.shard_of_key(db, key)).collect();
        shards.sort_unstable();
        shards.dedup();
        let transaction = self.worker.transaction(id);
        let Recipient::Client { conn, .. } = transaction.recipient else { return };
        let mut blocking = transaction.blocking.take().expect("only blocking commands park");

        let before = blocking.registered.take().map(|(_, shards)| shards).unwrap_or_default();
        for shard in before.into_iter().filter(|it| !shards.contains(it)) {
            self.store.send_unblock(&mut self.env, shard, client);
        }
        // An entry becomes idle without a write to its stream.
        blocking.must_poll =
            matches!(&command, Command::ReadStreams(read) if read.claim_idle_ms.is_some());
        for &shard in &shards {
            if let Some(at) = self.enter_store(shard) {
                let (env, store) = self.env_and_store(at);
                store.add_local_waiter(env, &parked);
            } else if self.env.routes.is_local(shard) {
                self.env.send(shard, Message::Park(parked.clone()));
            } else if self.env.has_link(shard) {
                let own = conditions
                    .iter()
                    .filter(|(key, _)| self.env.routes.shard_of_key(db, key) == shard);
                let keys = own.map(|(key, it)| (SharedBytes((*key).into()), it.clone())).collect();
                let since_ms = blocking.since_ms;
                self.env
                    .send(shard, Message::Block(BlockRequest { conn, client, since_ms, db, keys }));
            } else {
                blocking.must_poll = true;
            }
        }
        (blocking.claim, blocking.registered) = (Claim::Free, Some((parked.clone(), shards)));
        self.worker.transaction(id).blocking = Some(blocking);
    }

    /// Serves the clients whose keys a command outside a transaction has changed. Unless they
    /// `start` later, they are served before anything that comes after that command.
    #[cold]
    pub(crate) fn serve_touched(&mut self, start: Start, wire: &mut impl Wire) {
        let mut keys = self.store.consumers_mut().waiters.take_touched();
        // The waiters of a key that has moved register again on its new shard.
        keys.retain(|(db, key)| self.has_store(self.env.routes.shard_of_key(*db, key)));
        if !keys.is_empty() {
            let start = if Bug::LateServing.is_planted() { Start::Later } else { start };
            let job = Job::internal(Work::Serve(keys), self.env.id);
            self.coordinate_for(Recipient::Nobody, job, (start, None), wire);
        }
    }

    /// Answers a transaction that wants to serve a client of this shard.
    pub(crate) fn claim(
        &mut self,
        from: ShardId,
        id: TransactionId,
        (ticket, is_servable): (Ticket, bool),
        wire: &mut impl Wire,
    ) {
        let is_claimed = self.try_claim(id, is_servable, wire);
        let Some((claimer, part)) = ticket.transaction_part() else { return };
        let reply = Reply::of(Proto::Resp2, |out| if is_claimed { out.ok() } else { out.null() });
        match from == self.env.id {
            true => self.take_result(claimer, part, OpResult::reply(reply.bytes)),
            false => self.env.answer(from, ticket, Proto::Resp2, |out| out.encoded(&reply.bytes)),
        }
    }

    /// Claims a client of this shard if it is still waiting, and its command may run.
    pub(crate) fn try_claim(
        &mut self,
        id: TransactionId,
        is_servable: bool,
        wire: &mut impl Wire,
    ) -> bool {
        if let Some(Transaction { recipient: Recipient::Client { conn, .. }, .. }) =
            self.worker.transactions_mut().get(id)
            && wire.has_hung_up(*conn)
        {
            wire.close(*conn);
            self.worker.end_wait(id, None);
        }
        let is_pausing = self.worker.is_pausing(&self.env);
        self.worker.transactions_mut().get(id).is_some_and(|transaction| {
            // Another node's client may push while CLIENT PAUSE delays the writes of this one's.
            let may_run = is_servable
                && !(is_pausing && transaction.job.may_write())
                && can_reach_level(&self.env, &transaction.job);
            let blocking = transaction.blocking.as_mut().expect("it was registered");
            blocking.must_poll |= !may_run;
            let is_claimed = may_run && blocking.claim == Claim::Free && blocking.end.is_none();
            if is_claimed {
                blocking.claim = Claim::Claimed;
            }
            is_claimed
        })
    }
}

/// Whether a blocked command has the replicas that its level needs beyond those of the pusher's.
fn can_reach_level(env: &Env, job: &Job) -> bool {
    let lacks = |key| lacks_replica(&env.routes, env.routes.slots(job.caller.db).of(key).group());
    job.caller.consistency.unwrap_or(env.config.consistency) != Consistency::All
        || !job.may_write()
        || job.command().is_none_or(|(_, command)| !keys_of(&command).any(lacks))
}
