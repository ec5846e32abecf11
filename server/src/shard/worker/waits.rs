//! Ends the waits of this shard's blocked clients, or lets them try again.

use velodrome_ids::ShardId;
use velodrome_net::ConnId;
use velodrome_ring::replication::Member;
use velodrome_transactions::Reply;

use crate::limits::TICK_MS;
use crate::mail::batch::TransactionId;
use crate::session::Session;
use crate::session::output::flush_replies;
use crate::session::wire::Wire;
use crate::shard::env::Env;
use crate::shard::worker::Worker;
use crate::transaction::exchange::Wake;
use crate::transaction::job::Work;
use crate::transaction::table::{Claim, Recipient, State, Transaction, WaitEnd};

const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

impl Worker {
    /// Ends a claim: the client was served with this reply, or goes on waiting.
    pub(crate) fn release(&mut self, id: TransactionId, reply: Option<Reply>) {
        let Some(transaction) = self.transactions.get(id) else { return };
        let claimed = transaction.blocking.as_mut().filter(|it| it.claim == Claim::Claimed);
        let Some(blocking) = claimed else { return };
        blocking.claim = if reply.is_some() { Claim::Busy } else { Claim::Free };
        if let Some(reply) = reply {
            // Serving it has removed its registrations.
            blocking.registered.iter_mut().for_each(|(_, shards)| shards.clear());
            transaction.exchange.get().wake = Some(Wake::Reply(reply));
        }
        self.wake_if_due(id);
    }

    /// A key of another node may be ready for a client.
    pub(crate) fn key_ready(&mut self, env: &Env, conn: ConnId, client: u64, wire: &mut impl Wire) {
        let session = self.session(conn).filter(|session| session.id() == client);
        let Some(id) = session.and_then(|session| session.transaction()) else { return };
        if self.transaction(id).blocking.is_none() {
            return;
        }
        if wire.has_hung_up(conn) {
            wire.close(conn);
            return self.end_wait(id, None);
        }
        self.try_again(env, id, Wake::KeyReady);
    }

    fn try_again(&mut self, env: &Env, id: TransactionId, wake: Wake) {
        let is_pausing = self.is_pausing(env);
        let transaction = self.transaction(id);
        if is_pausing && transaction.job.may_write() {
            return transaction.blocking.iter_mut().for_each(|blocking| blocking.must_poll = true);
        }
        transaction.exchange.get().wake.get_or_insert(wake);
        self.wake_if_due(id);
    }

    /// Ends the waits whose time is up.
    pub(crate) fn end_overdue_waits(&mut self, now_ms: u64) {
        while let Some(id) = self.transactions.take_overdue(now_ms) {
            self.end_wait(id, None);
        }
    }

    /// Ends a client's wait with an error or a null reply, unless it is being served.
    pub(crate) fn end_wait(&mut self, id: TransactionId, error: Option<String>) {
        let Some(transaction) = self.transactions.get(id) else { return };
        if transaction.awaits_replicas() {
            transaction.exchange.get().end_wait(error);
        } else if let Some(blocking) = &mut transaction.blocking {
            blocking.end.get_or_insert(error.map_or(WaitEnd::Timeout, WaitEnd::Error));
            self.wake_if_due(id);
        }
    }

    /// Closes a connection after the replies to the commands that have run. A command that still
    /// waits gets none, because the reply of a timeout would be untrue. A client that is being served
    /// gets its element.
    pub(super) fn dismiss(&mut self, session: &mut Session, wire: &mut impl Wire) {
        session.close();
        if let Some(id) = session.transaction()
            && let Some(transaction) = self.transactions.get(id)
        {
            if let Some(blocking) = &mut transaction.blocking {
                blocking.end.get_or_insert(WaitEnd::Close);
            } else if transaction.awaits_replicas()
                && let Recipient::Client { reply_index: Some(index), .. } = transaction.recipient
            {
                session.replies_mut().lose(index);
            }
            self.end_wait(id, None);
        }
        flush_replies(session, wire);
    }

    /// Lets a parked transaction go on if it has a reason to, and no other is serving its client.
    pub(crate) fn wake_if_due(&mut self, id: TransactionId) {
        let transaction = self.transaction(id);
        let is_parked = transaction.state() == State::Parked;
        let Some(blocking) = transaction.blocking.as_mut().filter(|_| is_parked) else { return };
        let mut exchange = transaction.exchange.get();
        if blocking.claim == Claim::Claimed || blocking.end.is_none() && exchange.wake.is_none() {
            return;
        }
        if let Some(end) = &blocking.end
            && !matches!(exchange.wake, Some(Wake::Reply(_)))
        {
            exchange.wake =
                Some(Wake::Reply(Reply::of(transaction.job.caller.proto, |out| match end {
                    WaitEnd::Timeout => out.null_array(),
                    WaitEnd::Error(error) => out.error(error),
                    WaitEnd::Close => {}
                })));
        }
        blocking.claim = Claim::Busy;
        drop(exchange);
        self.transactions.set_state(id, State::Runnable);
    }

    /// Lets blocked clients try again: all after keys have moved, otherwise those who must poll.
    pub(crate) fn retry_waits(&mut self, env: &Env, all: bool) {
        let retries = |it: &Transaction| it.blocking.as_ref().is_some_and(|it| all || it.must_poll);
        for id in self.transactions.ids(retries) {
            self.try_again(env, id, Wake::Retry);
        }
    }

    /// Closes the blocked clients that have gone unnoticed, because they are not read from. Also ends
    /// the `WAIT` of a client that has hung up, which may have no timeout.
    pub(crate) fn close_hung_up_waiters(&mut self, wire: &mut impl Wire) {
        let is_unread = |it: &Session| it.inbound().paused && it.is_blocking();
        for conn in self.conns(|it| is_unread(it) && wire.has_hung_up(it.conn())) {
            wire.close(conn);
            let id = self.session(conn).and_then(|session| session.transaction());
            id.into_iter().for_each(|id| self.end_wait(id, None));
        }
        let is_abandoned = |it: &Transaction| {
            it.blocking.is_none()
                && matches!(it.recipient, Recipient::Client { conn, .. } if wire.has_hung_up(conn))
                && it.awaits_replicas()
        };
        for id in self.transactions.ids(is_abandoned) {
            self.end_wait(id, None);
        }
    }

    /// A link to this node has ended or begun, so it may have forgotten this shard's blocked
    /// clients. They try again at the next tick.
    pub(crate) fn register_waits_again(&mut self, env: &Env, node: Member) {
        let is_there =
            |shard: &ShardId| env.routes.peer(*shard).is_some_and(|it| it.member == node);
        for id in self.transactions.ids(|it| it.blocking.is_some()) {
            let blocking =
                self.transaction(id).blocking.as_mut().expect("it was selected for that");
            blocking.must_poll |= blocking.registered.iter().flat_map(|it| &it.1).any(is_there);
        }
    }

    /// When the next wait ends.
    pub(crate) fn wait_due_ms(&self, env: &Env) -> Option<u64> {
        let due_ms = self.transactions.next_deadline_ms()?;
        Some(due_ms.clamp(env.ctx.now_ms, env.ctx.now_ms + 1000 * TICK_MS))
    }

    /// CLIENT UNBLOCK. Returns whether a client of this shard has that id and is blocked.
    pub(crate) fn unblock(&mut self, client: u64, with_error: bool) -> bool {
        let ids = self.transactions.ids(|it| {
            it.job.caller.client == client && (it.blocking.is_some() || it.awaits_replicas())
        });
        ids.iter().for_each(|id| self.end_wait(*id, with_error.then(|| UNBLOCKED.to_owned())));
        !ids.is_empty()
    }

    /// Fails a blocking command that its user may no longer run.
    pub(super) fn deny_blocked(&mut self, env: &Env, session: &Session) {
        let Some(id) = session.transaction().filter(|_| session.is_blocking()) else { return };
        let job = self.transaction(id).job.clone();
        if let Work::Command { spec, args } = &job.work
            && session.user().is_some()
            && let Some(denial) = self.refusal(env, session, spec, args.all())
        {
            self.end_wait(id, Some(denial.to_string()));
        }
    }

    pub(crate) fn transaction(&mut self, id: TransactionId) -> &mut Transaction {
        self.transactions.get(id).expect("it is in progress")
    }
}
