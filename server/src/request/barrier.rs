//! Scripts, `EXEC` and reads of several shards that another node sends to the sole primary.
//!
//! They are barriers: their connection has nothing else outstanding (`session/write_order.rs`), so
//! they need not take the path of their keys. They go to the shard at the other end of the link, which
//! treats them like its own clients' requests. It borrows their stores, waits a little for those that
//! are busy, and otherwise passes them on to the shard that would coordinate them.

use velodrome_control::features::Features;
use velodrome_data as data;
use velodrome_protocol::command::{Command, Keys, Route, Spec, flags};
use velodrome_protocol::resp::Proto;
use velodrome_transactions::Call;

use crate::limits::{KEYS_PER_OP_MAX, LOCK_PATIENCE_MS};
use crate::mail::Delivery;
use crate::mail::batch::{Caller, ForwardedRequest, MessageBatch, Request, Scope, Ticket};
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::loans::Obstacle;

impl Shard {
    /// The shard that takes this shard's barriers for the node of `home`, if that is the sole primary.
    pub(super) fn link_end_at(&self, home: u16) -> Option<u16> {
        let peer = self.env.routes.peer(home).filter(|_| self.env.sends_barriers())?;
        // Batches leave over the newest link.
        let link = self.env.links.to(peer.member).last()?;
        let core = link.number % peer.addresses.len() as u16;
        link.features.contains(Features::ANY_RECEIVER).then_some(peer.addresses.start + core)
    }

    /// The keys of a plain read that one step could do, but not one shard.
    pub(crate) fn split_read<'a>(
        &self,
        caller: &Caller,
        (spec, command): (&Spec, &Command<'a>),
    ) -> Option<Keys<'a>> {
        let Route::Keys(keys) = command.route() else { return None };
        (self.env.sends_barriers()
            && spec.flags.contains(flags::READONLY)
            && data::is_bulk(command)
            && keys.len() <= KEYS_PER_OP_MAX
            && caller.scope == Scope::Cluster
            && caller.consistency.is_none()
            && !caller.tracks
            && !matches!(caller.proto, Proto::Memcached(_))
            && self.only_shard_of(keys).is_none())
        .then_some(keys)
    }

    /// Whether a request of shard `from` is a barrier. It has no position before it runs, so a loan
    /// may move that.
    pub(super) fn takes_barriers_of(&self, from: u16) -> bool {
        !self.env.routes.is_local(from)
            && self.env.routes.is_sole_primary()
            && self.env.supports(from, Features::ANY_RECEIVER)
    }

    /// Tries a barrier again when a busy store may be free. Returns false if that would not help, or
    /// if it has waited enough.
    pub(super) fn postpone_barrier(
        &mut self,
        (from, request): (u16, &Request),
        call: &Call<'_>,
        obstacle: Obstacle,
        wire: &impl Wire,
    ) -> bool {
        let Obstacle::Busy(shard) = obstacle else { return false };
        let until_ns = self.env.metrics.command_times.since_ns + LOCK_PATIENCE_MS * 1_000_000;
        if !self.loans.may_borrow() || wire.now_ns() >= until_ns {
            return false;
        }
        self.loans.await_store(&self.env, shard);
        let delivery = Delivery { from, position: None, batch: self.repack(request, call) };
        self.env.mail.postponed.push((shard, delivery));
        true
    }

    /// The current request as a batch of its own, which is timed when it runs.
    pub(super) fn repack(&mut self, request: &Request, call: &Call<'_>) -> MessageBatch {
        let Request { ticket: Ticket::Reply { conn, reply_index }, caller, slot, .. } = *request
        else {
            unreachable!("a barrier is a whole request")
        };
        let mut batch = MessageBatch::default();
        let (spec, args) = (Some(call.spec), batch.args.push_received(call.args));
        let request =
            ForwardedRequest { spec, reply_index, args, slot, offset: 0, is_large: false };
        batch.push_request(conn, caller, request);
        batch.queued_ns = self.env.metrics.command_times.since_ns;
        self.env.metrics.runs_elsewhere = true;
        batch
    }
}
