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
use velodrome_net::ConnId;
use velodrome_protocol::command::{Command, Spec};
use velodrome_protocol::resp::Proto;
use velodrome_ring::replication::Member;
use velodrome_ring::slot;
use velodrome_transactions::{Position, Reply};

use crate::limits::TICK_MS;
use crate::mail::batch::{BlockRequest, Caller, Message, Ticket, TransactionId};
use crate::mail::step::{BlockedCommand, DbKey, OpResult, Parked};
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::tracking::SharedBytes;
use crate::transaction::exchange::Wake;
use crate::transaction::job::{Job, Work, locks_of};
use crate::transaction::table::{Blocking, Claim, Recipient, State, Transaction};
use crate::transaction::waiters::{RemoteWaiter, Waiter, WaiterId};

const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

fn decode(blocked: &BlockedCommand) -> (&'static Spec, Command<'_>) {
    let spec = Spec::lookup_valid(blocked.args.all()).expect("it has run before");
    (spec, spec.decode(blocked.args.all()).expect("it has run before"))
}

impl Shard {
    /// Registers a client on the shards of its keys, while its transaction still has their locks.
    pub(super) fn park(&mut self, id: TransactionId, parked: Parked) {
        let (spec, command) = decode(&parked.0);
        let conditions = wait_conditions(&command);
        let mut shards: SmallVec<[u16; 2]> =
            conditions.iter().map(|(key, _)| self.routes.core(slot(key))).collect();
        shards.sort_unstable();
        shards.dedup();
        let transaction = self.transaction(id);
        let Recipient::Client { conn, .. } = transaction.recipient else { return };
        let mut blocking = transaction.blocking.take().expect("only blocking commands park");
        let Caller { client, db, .. } = parked.0.caller;
        let before = blocking.registered.take().map(|(_, shards)| shards).unwrap_or_default();
        before
            .iter()
            .filter(|it| !shards.contains(it))
            .for_each(|it| self.send_unblock(*it, client));
        // Serving it takes further locks, which only a transaction can get.
        if blocking.announced.is_empty() && locks_of(spec, &command).slots().len() > 1 {
            blocking.announced = conditions.iter().map(|(key, _)| slot(key)).collect();
            self.node_state.awaited_slots.add(&blocking.announced);
            self.has_awaited_slots = true;
        }
        blocking.must_poll = false;
        for &shard in &shards {
            if shard == self.id {
                self.add_local_waiter(&parked);
            } else if self.routes.is_local(shard) {
                self.send(shard, Message::Park(parked.clone()));
            } else if self.features_of(shard).is_some_and(|it| it.contains(Features::COLLECTIONS)) {
                let own = conditions.iter().filter(|(key, _)| self.routes.core(slot(key)) == shard);
                let keys = own.map(|(key, it)| (SharedBytes((*key).into()), it.clone())).collect();
                let since_ms = blocking.since_ms;
                self.send(shard, Message::Block(BlockRequest { conn, client, since_ms, db, keys }));
            } else {
                blocking.must_poll = true;
            }
        }
        (blocking.claim, blocking.registered) = (Claim::Free, Some((parked.clone(), shards)));
        self.transaction(id).blocking = Some(blocking);
    }

    /// Removes the registrations of a client whose wait is over.
    pub(super) fn unregister(&mut self, blocking: &Blocking, client: u64) {
        self.node_state.awaited_slots.remove(&blocking.announced);
        for shard in blocking.registered.iter().flat_map(|(_, shards)| shards) {
            self.send_unblock(*shard, client);
        }
    }

    fn send_unblock(&mut self, to: u16, client: u64) {
        if to == self.id {
            self.unblocked(to, client);
        } else if self.routes.is_local(to) || self.has_link(to) {
            self.send(to, Message::Unblock { client });
        }
    }

    /// Registers a client of this node with those of its keys that this shard owns.
    pub(crate) fn add_local_waiter(&mut self, parked: &Parked) {
        let conditions = wait_conditions(&decode(&parked.0).1).into_iter();
        let own = conditions.filter(|(key, _)| self.routes.core(slot(key)) == self.id);
        let queues = own.map(|(key, it)| ((parked.0.caller.db, key.into()), it)).collect();
        self.engine.effects_mut().waiters.add(&Waiter::Local(parked.clone()), queues);
        self.engine.effects_mut().refresh_listeners();
    }

    /// Registers a client of another node.
    pub(crate) fn add_remote_waiter(&mut self, shard: u16, request: BlockRequest) {
        let BlockRequest { conn, client, db, keys, .. } = request;
        let queues = keys.into_iter().map(|(key, it)| ((db, key.0[..].into()), it)).collect();
        let waiter = Waiter::Remote(RemoteWaiter { shard, conn, client });
        self.engine.effects_mut().waiters.add(&waiter, queues);
        self.engine.effects_mut().refresh_listeners();
    }

    /// A client of the node of `shard` is no longer blocked.
    pub(crate) fn unblocked(&mut self, shard: u16, client: u64) {
        let is_local = self.routes.is_local(shard);
        let id =
            if is_local { WaiterId::Local { client } } else { WaiterId::Remote { shard, client } };
        self.engine.effects_mut().waiters.remove(id);
    }

    /// Finds the clients that a key can serve, and wakes those of other nodes.
    pub(super) fn find_ready(&mut self, key: &DbKey, skipped: &[u64], now_ms: u64) -> OpResult {
        let hashed = self.engine.hasher().key(key.0, slot(&key.1), &key.1);
        let ctx = velodrome_data::ExecContext { now_ms, ..self.ctx };
        let conditions = self.engine.effects().waiters.conditions(key);
        let available: Vec<u64> =
            conditions.map(|it| it.available(&self.engine, &hashed, &ctx)).collect();
        let ready = self.engine.effects_mut().waiters.find_ready(key, &available, skipped);
        for RemoteWaiter { shard, conn, client } in ready.remote {
            self.send(
                shard,
                Message::KeyReady { conn, client, key: SharedBytes(key.1[..].into()) },
            );
        }
        OpResult::Ready { clients: ready.local, has_more: ready.has_more }
    }

    /// Serves the clients whose keys a command outside a transaction has changed. With the command's
    /// `position`, they are served before anything that comes after it.
    #[cold]
    pub(crate) fn serve_touched(&mut self, position: Option<Position>, wire: &mut impl Wire) {
        let mut keys = self.engine.effects_mut().waiters.take_touched();
        // The waiters of a key that has moved register again on its new shard.
        keys.retain(|(_, key)| self.routes.core(slot(key)) == self.id);
        if !keys.is_empty() {
            let job = Job::serve(keys, self.id);
            self.transact_for(Recipient::Nobody, job, position, wire);
        }
    }

    /// Serves the clients whose keys the command of this shard's client has just changed.
    #[cold]
    pub(super) fn serve_touched_now(&mut self, wire: &mut impl Wire) {
        if !self.has_undelivered() {
            let position = self.mail.order.advance();
            self.serve_touched(Some(position), wire);
            self.mail.order.advance();
        }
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
            self.transactions.get(id)
            && wire.has_hung_up(*conn)
        {
            wire.close(*conn);
            self.end_wait(id, None);
        }
        let is_pausing = self.pausing();
        let is_claimed = self.transactions.get(id).is_some_and(|transaction| {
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
        match from == self.id {
            true => self.take_result(claimer, part, OpResult::reply(reply.bytes), wire),
            false => self.answer(from, ticket, Proto::Resp2, |out| out.encoded(&reply.bytes)),
        }
    }

    /// Ends a claim: the client was served with this reply, or goes on waiting.
    pub(crate) fn release(&mut self, id: TransactionId, reply: Option<Reply>) {
        let Some(transaction) = self.transactions.get(id) else { return };
        let blocking = transaction.blocking.as_mut().expect("it was registered");
        if blocking.claim != Claim::Claimed {
            return;
        }
        blocking.claim = if reply.is_some() { Claim::Busy } else { Claim::Free };
        if let Some(reply) = reply {
            // The transaction that has served it has removed its registrations.
            blocking.registered.iter_mut().for_each(|(_, shards)| shards.clear());
            transaction.link.get().wake = Some(Wake::Reply(reply));
        }
        self.wake_if_due(id);
    }

    /// A key of another node may be ready for a client.
    pub(crate) fn key_ready(&mut self, conn: ConnId, client: u64, wire: &mut impl Wire) {
        let session = self.session(conn).filter(|session| session.id == client);
        let Some(id) = session.and_then(|session| session.transaction) else { return };
        if self.transaction(id).blocking.is_none() {
            return;
        }
        if wire.has_hung_up(conn) {
            wire.close(conn);
            return self.end_wait(id, None);
        }
        self.try_again(id, Wake::KeyReady);
    }

    fn try_again(&mut self, id: TransactionId, wake: Wake) {
        let is_pausing = self.pausing();
        let transaction = self.transaction(id);
        if is_pausing && transaction.job.may_write() {
            return transaction.blocking.iter_mut().for_each(|blocking| blocking.must_poll = true);
        }
        transaction.link.get().wake.get_or_insert(wake);
        self.wake_if_due(id);
    }

    /// Ends a client's wait with an error or a null reply, unless it is being served.
    pub(crate) fn end_wait(&mut self, id: TransactionId, error: Option<String>) {
        if let Some(blocking) = self.transactions.get(id).and_then(|it| it.blocking.as_mut()) {
            blocking.end.get_or_insert(error);
            self.wake_if_due(id);
        }
    }

    /// Lets a parked transaction go on if it has a reason to, and no other is serving its client.
    pub(super) fn wake_if_due(&mut self, id: TransactionId) {
        let transaction = self.transaction(id);
        let is_parked = transaction.state() == State::Parked;
        let Some(blocking) = transaction.blocking.as_mut().filter(|_| is_parked) else { return };
        let mut exchange = transaction.link.get();
        if blocking.claim == Claim::Claimed || blocking.end.is_none() && exchange.wake.is_none() {
            return;
        }
        if let Some(end) = &blocking.end
            && !matches!(exchange.wake, Some(Wake::Reply(_)))
        {
            exchange.wake =
                Some(Wake::Reply(Reply::of(transaction.job.caller.proto, |out| match end {
                    Some(error) => out.error(error),
                    None => out.null_array(),
                })));
        }
        blocking.claim = Claim::Busy;
        drop(exchange);
        self.transactions.set_state(id, State::Runnable);
    }

    /// Lets blocked clients try again: all after keys have moved, otherwise those who must poll.
    pub(crate) fn retry_waits(&mut self, all: bool) {
        let retries = |it: &Transaction| it.blocking.as_ref().is_some_and(|it| all || it.must_poll);
        self.transactions.ids(retries).into_iter().for_each(|id| self.try_again(id, Wake::Retry));
    }

    /// Closes the blocked clients that have gone unnoticed, because they are not read from.
    pub(crate) fn close_hung_up_waiters(&mut self, wire: &mut impl Wire) {
        let unread = self.sessions().filter(|it| it.paused && it.is_blocking);
        let gone: Vec<_> = unread
            .filter(|it| wire.has_hung_up(it.conn))
            .map(|it| (it.conn, it.transaction))
            .collect();
        for (conn, id) in gone {
            wire.close(conn);
            id.into_iter().for_each(|id| self.end_wait(id, None));
        }
    }

    /// A link to this node has ended or begun, so it may have forgotten this shard's blocked
    /// clients. They try again at the next tick.
    pub(crate) fn register_waits_again(&mut self, node: Member) {
        let routes = self.routes.clone();
        let is_there = |shard: &u16| routes.peer(*shard).is_some_and(|it| it.member == node);
        for id in self.transactions.ids(|it| it.blocking.is_some()) {
            let blocking =
                self.transaction(id).blocking.as_mut().expect("it was selected for that");
            blocking.must_poll |= blocking.registered.iter().flat_map(|it| &it.1).any(is_there);
        }
    }

    /// Ends the waits whose time is up.
    pub(crate) fn end_overdue_waits(&mut self) {
        while let Some(id) = self.transactions.take_overdue(self.ctx.now_ms) {
            self.end_wait(id, None);
        }
    }

    /// When the next wait ends.
    pub(crate) fn wait_due_ms(&self) -> Option<u64> {
        let due_ms = self.transactions.next_deadline_ms()?;
        Some(due_ms.clamp(self.ctx.now_ms, self.ctx.now_ms + 1000 * TICK_MS))
    }

    /// CLIENT UNBLOCK. Returns whether a client of this shard has that id and is blocked.
    pub(crate) fn unblock(&mut self, client: u64, with_error: bool) -> bool {
        let ids =
            self.transactions.ids(|it| it.blocking.is_some() && it.job.caller.client == client);
        ids.iter().for_each(|id| self.end_wait(*id, with_error.then(|| UNBLOCKED.to_owned())));
        !ids.is_empty()
    }

    /// Fails a blocking command that its user may no longer run.
    pub(crate) fn deny_blocked(&mut self, session: &Session) {
        let Some(id) = session.transaction.filter(|_| session.is_blocking) else { return };
        let job = self.transaction(id).job.clone();
        if let Work::Command { spec, args } = &job.work
            && let Some(denial) = self.denial(session, spec, args.all())
        {
            self.end_wait(id, Some(denial.to_string()));
        }
    }
}
