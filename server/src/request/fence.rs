//! Transactions that go whole to the node that has all their keys, or the only collection that they read.
//!
//! They are fences: their connection has nothing else outstanding (`session/write_order.rs`), so
//! they need not take the path of their keys. They go to the shard at the other end of the link, which
//! treats them like its own clients' requests (`serve.rs`). They are never relayed: if their keys have
//! moved, that node coordinates them across nodes.
//!
//! A blocking command stays with its client's shard. There it outlasts a failover, and its commit
//! record keeps the element from being lost with the reply.

use std::iter;

use velodrome_ids::{ShardId, ShardRange, Slot};
use velodrome_protocol::command::{Command, Route, ScriptRef, Spec, flags};
use velodrome_protocol::resp::Args;
use velodrome_transactions::Call;

use crate::limits::FENCE_BYTES_MAX;
use crate::mail::batch::{NO_SLOT, Scope, makes_calls};
use crate::mail::packed_exec;
use crate::mail::routes::NO_ADDRESS;
use crate::pubsub::receipts::Sender;
use crate::request::plan::exceeds_step;
use crate::session::{MultiQueue, Session};
use crate::shard::Shard;
use crate::transaction::job::{runs_on_any_node, slots_of, uses_other_slots};

impl Shard {
    /// Whether a forwarded command is more than a step in one store and one replication group.
    pub(crate) fn is_fence(&self, db: u8, spec: &Spec, command: &Command<'_>) -> bool {
        let slots = self.env.routes.slots(db);
        makes_calls(spec)
            || self.env.routes.is_clustered()
                && match command.route() {
                    Route::Keys(keys) if command.block_ms().is_none() => {
                        exceeds_step(command, keys, slots)
                            || spec.flags.contains(flags::WRITE)
                                && self.spans_groups(slots_of(command, slots))
                            || self.only_shard_of(db, keys).is_none()
                    }
                    Route::Key(_) => uses_other_slots(command, slots),
                    route => route == Route::AllShards && runs_on_any_node(command),
                }
    }

    /// Sends a command or a script to another node, or makes it wait for that. Returns false if this
    /// node must run it.
    pub(super) fn forward_whole(&mut self, session: &mut Session, call: &Call<'_>) -> bool {
        let Call { spec, ref command, args, .. } = *call;
        // Its keys are checked once they are found, and only this node has the user.
        if matches!(command, Command::Remove(_))
            && session.client(self.env.id).restricted_user().is_some()
        {
            return false;
        }
        let slots = self.env.routes.slots(session.db());
        let primary = match only_source(command).filter(|_| !uses_other_slots(command, slots)) {
            // Its result is no larger than the source, and often much smaller.
            Some(source) => self
                .other_primary(session, spec, iter::once(slots.of(source)), true)
                .and_then(|(to, _)| Some((to, slots_of(command, slots).next()?))),
            None => self.other_primary(session, spec, slots_of(command, slots), call.is_script()),
        };
        let Some((to, slot)) = primary else { return false };
        let is_sent = self.is_fence(session.db(), spec, command)
            && (self.env.routes.are_together() || !uses_other_slots(command, slots))
            && (call.is_script() || args.total_len_max() <= FENCE_BYTES_MAX)
            && self.has_script_of(command);
        if is_sent && self.may_send_fence(session, to, call.is_script()) {
            self.worker.send_script_of(&mut self.env, to, command);
            self.send_fence(session, (to, slot), (spec, args), spec.flags.contains(flags::WRITE));
        }
        is_sent
    }

    /// The same for an `EXEC`. Its receiver ends the client's watch.
    pub(super) fn forward_exec(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        queued: &MultiQueue,
    ) -> bool {
        let slots = queued.slots().chain(session.watching().iter().map(|(_, slot)| *slot));
        let Some((to, slot)) = self.other_primary(session, spec, slots, queued.needs_coordinator)
        else {
            return false;
        };
        let scripts = || {
            queued
                .calls()
                .filter(|it| makes_calls(it.0))
                .filter_map(|(spec, args)| spec.decode(args).ok())
        };
        let shards = self.env.routes.peer(to).map_or(ShardRange::default(), |peer| peer.addresses);
        let is_sent = !queued.needs_own_node
            && queued.memory_bytes() <= FENCE_BYTES_MAX
            && session.watching().iter().all(|(shard, _)| shards.contains(*shard))
            && scripts().all(|it| self.has_script_of(&it));
        if is_sent && self.may_send_fence(session, to, queued.needs_coordinator) {
            scripts().for_each(|it| self.worker.send_script_of(&mut self.env, to, &it));
            let may_repeat = !(queued.may_write() || queued.flags.contains(flags::MAY_REPLICATE))
                && session.watching().is_empty();
            let watched =
                session.watching_mut().drain(..).map(|(shard, slot)| (shards.core_of(shard), slot));
            let packed = packed_exec::pack(queued.exec_name, slot, watched, queued.calls());
            self.send_fence(session, (to, slot), (spec, packed.all()), !may_repeat);
        }
        is_sent
    }

    /// The shard of another node that takes a transaction on these slots, and the first of them. It
    /// may be unreachable.
    #[inline]
    fn other_primary(
        &self,
        session: &Session,
        spec: &Spec,
        mut slots: impl Iterator<Item = Slot>,
        has_further_keys: bool,
    ) -> Option<(ShardId, Slot)> {
        let (routes, first) = (&self.env.routes, slots.next());
        let (slot, home) = (first.unwrap_or(NO_SLOT), routes.shard_of(first.unwrap_or(NO_SLOT)));
        let is_with_home = |it| [home, it].contains(&NO_ADDRESS) || routes.on_same_node(home, it);
        let is_sent = match first {
            _ if routes.is_local(home) => false,
            None => {
                routes.are_together()
                    && session.options().scope == Scope::Cluster
                    && self.env.reaches(home)
            }
            Some(_) if self.redirection(session, spec, slot).is_some() => false,
            Some(_) if routes.are_together() => true,
            // A third node could not send invalidations to the client.
            Some(_) if has_further_keys && session.tracking().is_some() => false,
            Some(_) => slots.all(|slot| is_with_home(routes.shard_of(slot))),
        };
        if !is_sent {
            return None;
        }
        Some((self.env.link_end(home).map_or(home, |(end, _)| end), slot))
    }

    /// The cache of the client's node must learn a script, and decides whether it exists.
    fn has_script_of(&self, command: &Command<'_>) -> bool {
        !matches!(command, Command::Eval { script: ScriptRef::Text(_) | ScriptRef::Sha1(_), .. })
            || self.worker.host().script_of(command).is_ok()
    }

    fn may_send_fence(&mut self, session: &mut Session, to: ShardId, may_publish: bool) -> bool {
        if !session.replies().is_empty() {
            session.wait_for_replies();
            return false;
        }
        !(may_publish && self.waits_for_receipt(session, Sender::Other))
            && self.may_send(session, to)
    }

    fn send_fence(
        &mut self,
        session: &mut Session,
        (to, slot): (ShardId, Slot),
        (spec, args): (&'static Spec, Args<'_>),
        writes: bool,
    ) {
        self.send_to_other_node(session, session.caller(), (to, slot), (spec, args), writes);
        session.drain();
        session.pipeline_mut().ran_transaction = true;
    }
}

/// The collection from which a command selects its result.
fn only_source<'a>(command: &Command<'a>) -> Option<&'a [u8]> {
    let (Command::RangeStore { keys, .. }
    | Command::GeoSearchStore { keys, .. }
    | Command::Sort { keys, .. }) = command
    else {
        return None;
    };
    Some(keys.key(keys.len() - 1))
}
