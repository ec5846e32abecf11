//! Runs the requests of a batch from another shard, as `input.rs` does those of this shard's clients.
//!
//! Another node sends the requests for all shards here, each with the core that it has chosen. They
//! run in borrowed stores, or else are passed on to those cores in their order.

use velodrome_engine::{Key, prefetch};
use velodrome_ids::ShardId;
use velodrome_metrics::slow_log::Thresholds;
use velodrome_transactions::Position;

use crate::limits::COMMANDS_PER_BATCH_MAX;
use crate::mail::batch::{MessageBatch, Request, TakenRun};
use crate::mail::packed_exec;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::consumers::Engine;
use crate::shard::parsed::recycle_vec;

impl Shard {
    /// Prefetches and runs a batch of requests from another shard. Returns false if they must wait
    /// for a later turn.
    pub(super) fn run_requests(
        &mut self,
        (from, base): (ShardId, Option<Position>),
        batch: &mut MessageBatch,
        wire: &mut impl Wire,
    ) -> bool {
        let is_lagging = self.env.mail.lagging.is_some_and(|(shard, _)| shard == from);
        if is_lagging
            || self.env.budget.is_exhausted()
            || batch.next_large().is_some_and(|args| !self.store.has_room_for(&mut self.env, args))
        {
            return false;
        }
        if base.is_none() {
            // Hot keys are tracked where they are.
            let tracks_keys = self.env.thresholds.tracks_keys;
            let thresholds = batch.thresholds.map(|it| Thresholds { tracks_keys, ..it });
            self.env.mail.records.set_thresholds(from, thresholds);
        }
        let mut runs = std::mem::take(&mut self.batch_buffers.runs);
        runs.clear();
        batch.take_requests(COMMANDS_PER_BATCH_MAX, &mut runs);
        self.run_taken((from, base), batch, &runs, wire);
        self.batch_buffers.runs = runs;
        while let Some(large_request) = batch.take_attached() {
            self.env.node_state.cross_shard_bytes.sub(from, large_request.memory_bytes());
            self.store.engine_mut().release_large(large_request);
        }
        true
    }

    /// Runs requests taken from a message batch, and puts back those that exceed the turn's reply
    /// budget.
    fn run_taken(
        &mut self,
        (from, base): (ShardId, Option<Position>),
        batch: &mut MessageBatch,
        runs: &[TakenRun],
        wire: &mut impl Wire,
    ) {
        let mut keys: Vec<Option<Key<'_>>> =
            recycle_vec(std::mem::take(&mut self.batch_buffers.keys));
        for (run, range) in runs {
            keys.extend(range.clone().map(|at| {
                let forwarded = &batch.requests[at];
                let bytes = forwarded.spec?.only_key(batch.args_of(at))?;
                Some(self.store.engine().hasher().key(run.caller.db, forwarded.slot, bytes))
            }));
        }
        match base {
            Some(_) => self.store.engine().prefetch(keys.iter().flatten()),
            None => self.prefetch_remote(&keys),
        }
        let mut remaining_keys = keys.iter();
        let mut first_unexecuted = None;
        let times_all = batch.thresholds.is_some_and(|it| it.time_all());
        'runs: for (run, range) in runs {
            self.env.metrics.command_times.begin_run(batch.queued_ns, run.caller.cost_client());
            if times_all {
                self.env.metrics.command_times.time_whole_run();
            }
            // One value for all requests: building one per request would stall on the stores.
            let mut request = Request::for_run(run);
            for (at, key) in range.clone().zip(&mut remaining_keys) {
                request.reuse_for(run.conn, &batch.requests[at]);
                let large_request = batch.attached(at);
                if let Some(large_request) = large_request {
                    self.store.engine_mut().offer(large_request);
                }
                self.run_forwarded((from, base), (batch, at), &request, key.as_ref(), wire);
                if large_request.is_some() {
                    self.store.engine_mut().end_offer();
                }
                if self.env.budget.output_exhausted() {
                    first_unexecuted = Some(at + 1);
                    break 'runs;
                }
            }
        }
        if keys.len() == COMMANDS_PER_BATCH_MAX {
            self.env.budget.check_time(wire.now_ns());
        }
        self.batch_buffers.keys = recycle_vec(keys);
        if let Some(first) = first_unexecuted {
            batch.put_back(runs, first);
        }
    }

    /// Borrows the stores of another node's keys, as far as they are free, and prefetches in all.
    #[inline(never)]
    fn prefetch_remote(&mut self, keys: &[Option<Key<'_>>]) {
        for key in keys.iter().flatten() {
            if let Ok(store) = self.borrow(self.env.routes.shard_of(key.slot)) {
                store.prefetch_slot(key.slot, false);
                prefetch(self.env.log.last_entry(key.slot));
            }
        }
        let store_of = |slot| self.acquired_store(self.env.routes.shard_of(slot));
        let keys = keys.iter().flatten();
        Engine::prefetch_across(keys.filter_map(|key| Some((store_of(key.slot)?.engine(), key))));
    }

    /// Runs the request at index `at` of a batch.
    #[inline(always)]
    fn run_forwarded(
        &mut self,
        (from, base): (ShardId, Option<Position>),
        (batch, at): (&MessageBatch, usize),
        request: &Request,
        key: Option<&Key<'_>>,
        wire: &mut impl Wire,
    ) {
        let forwarded = &batch.requests[at];
        let args = batch.args_of(at);
        let sender = (from, batch);
        let Some(spec) = forwarded.spec else { return self.answer_unknown(from, request) };
        // Matched by reference, as in `Shard::run_admitted`.
        let command = &spec.decode(packed_exec::command_of(spec, args));
        let home = forwarded.core.map_or(self.env.id, |core| ShardId::new(core.into()));
        if home == self.env.id
            && self.restrictions.need_checks()
            && !self.admit_forwarded(sender, request, spec, args)
        {
            return;
        }
        match base {
            Some(base) => self.env.mail.order.move_to(base.plus(forwarded.offset)),
            None => _ = self.env.mail.order.advance(),
        }
        self.run_timed(from, request, spec, args, wire, |shard, wire| match command {
            Ok(command) => {
                shard.serve_request(sender, (request, home), (spec, command), args, key, wire);
            }
            Err(_) if home != shard.env.id => shard.pass_on(home, sender, request, spec, args),
            Err(error) => shard.answer_error(from, request, spec, &error.to_string()),
        });
    }
}
