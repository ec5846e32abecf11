//! Serves a blocked client with the step that its command would be if it arrived now.
//!
//! That takes a client of this shard whose command uses one slot. All
//! others, and those that have waited less long than such a one, are left to a transaction
//! (`transaction/runtime/blocked.rs`).

use velodrome_ids::Slot;
use velodrome_protocol::resp::ArgumentRange;
use velodrome_transactions::{Call, Mode, Reply, Source};

use crate::limits::UNBLOCKING_STEPS_MAX;
use crate::mail::batch::{Caller, Request, SERVED_PART, Ticket};
use crate::mail::step::{BlockedCommand, DbKey, Parked};
use crate::planted::Bug;
use crate::request::plan::Plan;
use crate::request::step::Step;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::gate::{Access, Needs, StorePermit};
use crate::transaction::table::{Recipient, Start};

impl Shard {
    /// Serves the clients whose keys the command of this shard's client has just changed.
    #[cold]
    pub(super) fn unblock_clients(&mut self, wire: &mut impl Wire) {
        if self.env.has_undelivered() {
            return;
        }
        let may_step = self.env.allowed_routes.direct && !Bug::LateServing.is_planted();
        for _ in 0..if may_step && !self.restricted { UNBLOCKING_STEPS_MAX } else { 0 } {
            let Some(key) = self.store.consumers().waiters.first_touched().cloned() else { break };
            if self.unblock_first(&key, wire).is_none() {
                break;
            }
        }
        if self.store.consumers().waiters.is_touched() {
            self.serve_touched(Start::Now, wire);
        }
    }

    /// Serves a key's longest-waiting client, or finds that the key serves none. `None` if that takes
    /// a transaction.
    fn unblock_first(&mut self, key: &DbKey, wire: &mut impl Wire) -> Option<()> {
        let needs =
            Needs::of([Access::Slot(self.env.routes.slots(key.0).of(&key.1), Mode::Shared)]);
        let at = self.enter(&Caller::internal(), needs).ok()?.only()?;
        let (env, store) = self.env_and_store(at);
        if store.available(key, &env.ctx).all(|count| count == 0) {
            self.store.consumers_mut().waiters.untouch(key);
            return Some(());
        }
        let Parked(blocked) = store.consumers().waiters.first_local(key)?.clone();
        self.step_blocked(&blocked, at, wire)
    }

    /// Claims a client that waits in this store, and runs its command.
    fn step_blocked(
        &mut self,
        &BlockedCommand { transaction: id, caller, ref args }: &BlockedCommand,
        at: StorePermit,
        wire: &mut impl Wire,
    ) -> Option<()> {
        let transaction = self.worker.transactions_mut().get(id)?;
        transaction.blocking.as_ref().filter(|it| it.announced.is_empty())?;
        let Recipient::Client { conn, .. } = transaction.recipient else { return None };
        let call = Call::decode(args.all(), Source::Blocked).expect("it has run before");
        let session = self.worker.take_session(conn)?;
        let plan = self.plan_pop(&session, &call);
        self.worker.put_session(session);
        let Plan::Step(permit) = plan else { return None };
        self.try_claim(id, true, wire).then_some(())?;
        let (env, store) = self.env_and_store(at);
        store.unblocked(env, env.id, caller.client);

        let (Call { spec, command, .. }, ctx) = (&call, &self.env.context_of(&caller));
        let step = Step { spec, command, key: None, db: caller.db, ctx, is_admitted: true };
        let mut reply = Reply::default();
        let tail = self.run_step(&step, permit, &caller, &mut reply.encoder(caller.proto));
        reply.extend(b"", tail);
        match self.end_direct(permit, &caller) {
            None => self.worker.release(id, Some(reply)),
            Some(deferral) => {
                let ticket = Ticket::TransactionPart { transaction: id, part: SERVED_PART };
                let request =
                    Request { ticket, caller, slot: Slot::FIRST, args: ArgumentRange::default() };
                reply.flatten();
                self.defer_reply(self.env.id, &request, reply, deferral);
            }
        }
        Some(())
    }
}
