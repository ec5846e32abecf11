//! Blocked clients in the event loop: registering them with their keys, and ending their waits.
//!
//! ```text
//! client's shard                key's shard                  the transaction that pushes
//! Park ───────────────────────► Waiters ◄─────────────────── find_ready
//! still connected, in time? ◄─────────────────────────────── Claim, with the keys locked
//! the reply ◄─────────────────────────────────────────────── Release, at commit
//! ```

use smallvec::SmallVec;
use velodrome_control::features::Features;
use velodrome_data::wait_conditions;
use velodrome_protocol::resp::Proto;
use velodrome_ring::slot;
use velodrome_transactions::{Position, Reply};

use crate::mail::batch::{BlockRequest, Caller, Message, Ticket, TransactionId};
use crate::mail::step::{DbKey, OpResult, Parked};
use crate::planted::Bug;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::tracking::SharedBytes;
use crate::transaction::job::{Job, locks_of};
use crate::transaction::table::{Claim, Recipient, Transaction};

impl Shard {
    /// Registers a client on the shards of its keys, while its transaction still has their locks.
    pub(super) fn park(&mut self, id: TransactionId, parked: Parked) {
        let (spec, command) = parked.0.decode();
        let conditions = wait_conditions(&command);
        let mut shards: SmallVec<[u16; 2]> =
            conditions.iter().map(|(key, _)| self.env.routes.core(slot(key))).collect();
        shards.sort_unstable();
        shards.dedup();
        let transaction = self.worker.transaction(id);
        let Recipient::Client { conn, .. } = transaction.recipient else { return };
        let mut blocking = transaction.blocking.take().expect("only blocking commands park");
        let Caller { client, db, .. } = parked.0.caller;
        let before = blocking.registered.take().map(|(_, shards)| shards).unwrap_or_default();
        before
            .iter()
            .filter(|it| !shards.contains(it))
            .for_each(|it| self.store.send_unblock(&mut self.env, *it, client));
        // Serving it takes further locks, which only a transaction can get.
        if blocking.announced.is_empty() && locks_of(spec, &command).slots().len() > 1 {
            blocking.announced = conditions.iter().map(|(key, _)| slot(key)).collect();
            self.env.node_state.awaited_slots.add(&blocking.announced);
            self.worker.has_awaited_slots = true;
        }
        blocking.must_poll = false;
        for &shard in &shards {
            if shard == self.env.id {
                self.store.add_local_waiter(&self.env, &parked);
            } else if self.env.routes.is_local(shard) {
                self.env.send(shard, Message::Park(parked.clone()));
            } else if self
                .env
                .features_of(shard)
                .is_some_and(|it| it.contains(Features::COLLECTIONS))
            {
                let own =
                    conditions.iter().filter(|(key, _)| self.env.routes.core(slot(key)) == shard);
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

    /// Serves the clients whose keys a command outside a transaction has changed. With the command's
    /// `position`, they are served before anything that comes after it.
    #[cold]
    pub(crate) fn serve_touched(&mut self, position: Option<Position>, wire: &mut impl Wire) {
        let mut keys = self.store.engine.effects_mut().waiters.take_touched();
        // The waiters of a key that has moved register again on its new shard.
        keys.retain(|(_, key)| self.env.routes.core(slot(key)) == self.env.id);
        if !keys.is_empty() {
            let position = position.filter(|_| !Bug::LateServing.is_planted());
            let job = Job::serve(keys, self.env.id);
            self.transact_for(Recipient::Nobody { timed_out: None }, job, position, wire);
        }
    }

    /// Serves the clients whose keys the command of this shard's client has just changed.
    #[cold]
    pub(super) fn serve_touched_now(&mut self, wire: &mut impl Wire) {
        if !self.env.has_undelivered() {
            let position = self.env.mail.order.advance();
            self.serve_touched(Some(position), wire);
            self.env.mail.order.advance();
        }
    }

    /// Ends the waits whose time is up.
    pub(crate) fn end_overdue_waits(&mut self, wire: &mut impl Wire) {
        while let Some(id) = self.worker.transactions.take_overdue(self.env.ctx.now_ms) {
            // A push that was under way when the client announced its slots has committed without
            // it, and may still be waiting for the locks to serve it.
            let keys = self.announced_keys(id);
            if keys.is_empty() {
                self.worker.end_wait(id, None);
            } else {
                let job = Job::serve(keys, self.env.id);
                self.transact_for(Recipient::Nobody { timed_out: Some(id) }, job, None, wire);
            }
        }
    }

    /// The keys of this node that a client is blocked on, if it has announced their slots.
    fn announced_keys(&mut self, id: TransactionId) -> Vec<DbKey> {
        let blocking = self.worker.transaction(id).blocking.as_ref();
        let announced = blocking.filter(|it| !it.announced.is_empty());
        let Some((Parked(client), _)) = announced.and_then(|it| it.registered.as_ref()) else {
            return Vec::new();
        };
        let (routes, conditions) = (&self.env.routes, wait_conditions(&client.decode().1));
        let local = conditions.iter().filter(|(key, _)| routes.is_local(routes.core(slot(key))));
        local.map(|(key, _)| (client.caller.db, Box::from(*key))).collect()
    }

    /// Answers a transaction that wants to serve a client of this shard.
    pub(crate) fn claim(
        &mut self,
        from: u16,
        id: TransactionId,
        (ticket, is_servable): (Ticket, bool),
        wire: &mut impl Wire,
    ) {
        if let Some(Transaction { recipient: Recipient::Client { conn, .. }, .. }) =
            self.worker.transactions.get(id)
            && wire.has_hung_up(*conn)
        {
            wire.close(*conn);
            self.worker.end_wait(id, None);
        }
        let is_pausing = self.worker.is_pausing(&self.env);
        let is_claimed = self.worker.transactions.get(id).is_some_and(|transaction| {
            // Another node's client may push while CLIENT PAUSE delays the writes of this one's.
            let may_run = is_servable && !(is_pausing && transaction.job.may_write());
            let blocking = transaction.blocking.as_mut().expect("it was registered");
            blocking.must_poll |= !may_run;
            let is_claimed = may_run && blocking.claim == Claim::Free && blocking.end.is_none();
            if is_claimed {
                blocking.claim = Claim::Claimed;
            }
            is_claimed
        });
        let Some((claimer, part)) = ticket.transaction_part() else { return };
        let reply = Reply::of(Proto::Resp2, |out| if is_claimed { out.ok() } else { out.null() });
        match from == self.env.id {
            true => self.take_result(claimer, part, OpResult::reply(reply.bytes), wire),
            false => self.env.answer(from, ticket, Proto::Resp2, |out| out.encoded(&reply.bytes)),
        }
    }
}
