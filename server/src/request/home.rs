//! Scripts that leave for their *home*, the shard of their first key.
//!
//! One whose declared keys are all there is forwarded like a command, and has the position of its batch.
//! One that needs several stores joins the home's store queue (`mail/store_queue.rs`), unless the scripts
//! of many job queues compete: those run in parallel under locks.

use velodrome_ids::{ShardId, Slot};
use velodrome_protocol::command::{Command, Keys};
use velodrome_protocol::resp::ArgumentRange;
use velodrome_transactions::Call;

use crate::limits::PARKED_REQUEST_BYTES_MAX;
use crate::mail::batch::{Message, MessageBatch, NO_SLOT, Request};
use crate::planted::Bug;
use crate::pubsub::receipts::Sender;
use crate::session::Session;
use crate::shard::Shard;
use crate::shard::loans::Obstacle;

/// Where a script goes, with the slot of its first key.
#[derive(Clone, Copy)]
pub(super) struct Destination {
    shard: ShardId,
    slot: Slot,
    joins_queue: bool,
}

impl Shard {
    /// Where a script goes that has not run at once. `None` if it takes locks. It has met no `obstacle` if it
    /// could not try. If it `has_begun`, its declared keys were not the obstacle.
    pub(super) fn destination_of(
        &mut self,
        session: &Session,
        call: &Call<'_>,
        (obstacle, has_begun): (Option<Obstacle>, bool),
    ) -> Option<Destination> {
        let Command::Eval { keys, .. } = call.command else { return None };
        let (routes, id, db) = (&self.env.routes, self.env.id, session.db());
        let may_leave = obstacle != Some(Obstacle::Other)
            && self.loans.may_head_borrow()
            && may_wait_for_stores(call)
            && keys.iter().all(|(key, _)| routes.is_local(routes.shard_of_key(db, key)))
            && !self.needs_own_shard(session);
        if !may_leave {
            return None;
        }
        let first = keys.iter().next().map(|(key, _)| routes.slots(db).of(key));
        let (shard, slot) = first.map_or((id, NO_SLOT), |slot| (routes.shard_of(slot), slot));
        // Two shards take turns at the stores, and each serves its sockets while the other runs scripts.
        // In one home, a queue with a hash tag would lose a sixth of its rate.
        if self.env.node_state.shard_count() == 2
            && matches!(obstacle, Some(Obstacle::Busy(_)))
            && !self.keeps_position(db, &call.command)
        {
            return Some(Destination { shard: id, slot, joins_queue: true });
        }
        let joins_queue = has_begun || self.only_shard_of(db, keys).is_none();
        let takes_locks = joins_queue && self.loans.contention.scripts.add_and_are_spread(slot);
        (!takes_locks).then_some(Destination { shard, slot, joins_queue })
    }

    pub(super) fn send_home(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        Destination { shard, slot, joins_queue }: Destination,
    ) {
        match call.command {
            Command::Eval { keys, .. } if !joins_queue => {
                self.send_script(session, call, keys, (shard, slot))
            }
            _ => self.queue_script(session, call, (shard, slot)),
        }
    }

    /// Sends a script that would take locks to the shard of this node that has its keys, or a cluster
    /// client to their node. Returns false if this shard must coordinate it.
    pub(super) fn forward_script(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        keys: Keys<'_>,
    ) -> bool {
        let slots = self.env.routes.slots(session.db());
        let Some(first) = keys.iter().next().map(|(key, _)| slots.of(key)) else { return false };
        let routes = &self.env.routes;
        let home = routes.shard_of(first);
        let mut shards = keys.iter().map(|(key, _)| routes.shard_of(slots.of(key)));
        if !routes.is_local(home) {
            let moved = self.redirection(session, call.spec, first);
            let moved = moved.filter(|_| shards.all(|it| routes.on_same_node(home, it)));
            return moved.map(|text| self.reply_with_error(session, &text)).is_some();
        }
        if self.needs_own_shard(session) || shards.any(|it| it != home) {
            return false;
        }
        let is_own = home == self.env.id;
        let is_sent = !is_own
            || !self.is_in_order(session) && self.pipelines_script(session, &call.command, keys);
        if is_sent {
            self.send_script(session, call, keys, (home, first));
        }
        is_sent
    }

    /// Whether a script provably needs one store only. Its connection may then go on without its reply, so it
    /// must not join the store queue.
    pub(super) fn keeps_position(&self, db: u8, command: &Command<'_>) -> bool {
        matches!(command, Command::Eval { keys, .. } if self.only_shard_of(db, *keys).is_some())
            && self.worker.host().script_of(command).is_ok_and(|it| it.uses_only_declared_keys)
    }

    /// Forwards a script to the shard of all its declared keys, which may be this one.
    fn send_script(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        keys: Keys<'_>,
        (home, slot): (ShardId, Slot),
    ) {
        if !self.may_send_script(session) {
            return;
        }
        let is_pipelined = self.pipelines_script(session, &call.command, keys);
        self.env.mail.outbox[home].add_client(session.client(self.env.id).clone());
        self.forward(session, home, slot, call.spec, call.args);
        if !is_pipelined {
            drain_behind_script(session);
        }
    }

    /// Sends a script to a shard's store queue. It travels as a message, because a request in transit
    /// would keep the heads of all queues from borrowing that shard's store.
    fn queue_script(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        (home, slot): (ShardId, Slot),
    ) {
        if !self.may_send_script(session) {
            return;
        }
        let (ticket, caller) = (self.reserve_reply(session), session.caller());
        let request = Request { ticket, caller, slot, args: ArgumentRange::default() };
        let mut batch = Box::<MessageBatch>::default();
        batch.push_again(&request, call.spec, call.args, 0);
        batch.add_client(session.client(self.env.id).clone());
        batch.queued_ns = self.env.metrics.command_times.since_ns;
        batch.waited.has_queued = true;
        self.env.send(home, Message::QueuedScript(batch));
        if !Bug::UndrainedScript.is_planted() {
            drain_behind_script(session);
        }
    }

    /// Reserves memory for a script's reply, unless the script must wait for its connection's messages.
    fn may_send_script(&mut self, session: &mut Session) -> bool {
        let waits =
            self.env.routes.is_clustered() && self.waits_for_receipt(session, Sender::Other);
        if !waits {
            self.reserve_for_other_shards(session);
        }
        !waits
    }

    /// Whether a client's scripts must run on its own shard. Other nodes send invalidations to their
    /// coordinator, and monitors would see them out of order.
    fn needs_own_shard(&self, session: &Session) -> bool {
        self.env.routes.is_clustered() && session.tracking().is_some()
            || self.env.thresholds.is_monitored
    }
}

/// Whether a command may join the store queue, which copies it for each try.
pub(super) fn may_wait_for_stores(call: &Call<'_>) -> bool {
    call.is_script() && call.args.total_len_max() <= PARKED_REQUEST_BYTES_MAX
}

/// A script that waits for stores or restarts gets a later position, and must still precede the next request.
fn drain_behind_script(session: &mut Session) {
    if session.drain() {
        session.pipeline_mut().ran_transaction = true;
    }
}
