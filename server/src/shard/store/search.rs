//! A store's search indexes: their definitions, their memory, and the scans of queries.

use velodrome_protocol::command::SearchCommand;
use velodrome_protocol::resp::Encoder;
use velodrome_search::{Indexes, Progress, Scan, Source};

use crate::mail::batch::Caller;
use crate::planted::Bug;
use crate::session::wire::Wire;
use crate::shard::env::Env;
use crate::shard::store::Store;
use crate::shard::store::operations::Stop;
use crate::transaction::sweep::SweptBytes;

const TOO_MANY_RESULTS: &str =
    "ERR searches have found more than client-memory-max allows: use a lower LIMIT, or RETURN";

impl Store {
    /// Does one step of background indexing. Returns whether there is more to do now.
    #[inline]
    pub(super) fn maintain_indexes(&mut self, env: &Env) -> bool {
        // Listing the keys once they are loaded costs less than to follow the log.
        let is_needed = self.indexes_need_owner(env) && !env.node_state.is_replaying();
        is_needed && self.with_indexes(env, |indexes, source| indexes.maintain(source))
    }

    /// Whether the indexes lag behind their definitions or their keys, or the engine behind their size.
    #[inline]
    pub(super) fn indexes_need_owner(&self, env: &Env) -> bool {
        let indexes = &self.consumers().indexes;
        self.has_old_index_definitions(env)
            || !indexes.is_empty()
                && (indexes.has_work() || indexes.bytes() != self.engine.external_bytes())
    }

    #[inline]
    pub(crate) fn has_old_index_definitions(&self, env: &Env) -> bool {
        self.consumers().indexes.version() != env.node_state.indexes.version()
    }

    /// Continues this shard's part of a command for a time slice, and writes it when it is done.
    pub(crate) fn search(
        &mut self,
        env: &mut Env,
        (command, caller): (&SearchCommand<'_>, &Caller),
        paused: &mut Option<Box<(Scan, SweptBytes)>>,
        out: &mut Encoder<'_>,
        wire: &impl Wire,
    ) -> Result<(), Stop> {
        let now_ms = env.ctx.now_ms;
        let mut current = match paused.take() {
            Some(current) => current,
            None => {
                let scan = self.with_indexes(env, |it, _| Scan::new(command, it, now_ms));
                let bytes = SweptBytes::new(env.node_state.client_usage.swept_bytes.clone());
                Box::new((scan.map_err(Stop::Failed)?, bytes))
            }
        };
        let (scan, bytes) = &mut *current;
        let stop = loop {
            let progress = self.with_indexes(env, |it, source| scan.step(it, source, caller.proto));
            env.budget.check_time(wire.now_ns());
            match progress.map_err(Stop::Failed)? {
                Progress::Done => break None,
                Progress::Blocked(slot) => break Some(Stop::Blocked(slot)),
                Progress::Paused if env.budget.slice_expired() => break Some(Stop::Paused),
                Progress::Paused => {}
            }
        };
        if let Some(stop) = stop {
            if !env.client_budget.allows_sweep(bytes.set(scan.bytes())) {
                return Err(Stop::Failed(TOO_MANY_RESULTS.into()));
            }
            *paused = Some(current);
            return Err(stop);
        }
        for (slot, key) in scan.results().filter(|_| !caller.no_touch) {
            self.engine.touch(&self.engine.hasher().key(0, slot, key), now_ms);
        }
        scan.write(out);
        Ok(())
    }

    /// Runs one step on indexes that have the node's latest definitions, and then counts their memory
    /// against the limit, which may evict.
    #[inline(never)]
    fn with_indexes<R>(
        &mut self,
        env: &Env,
        run: impl FnOnce(&mut Indexes, &Source<'_>) -> R,
    ) -> R {
        // The engine is only read meanwhile, so they miss no effect.
        let mut indexes = std::mem::take(&mut self.consumers_mut().indexes);
        let version = env.node_state.indexes.version();
        if indexes.version() != version {
            indexes.define(version, &env.node_state.indexes.get(), self.engine.collection_seed());
        }
        let transactions = &self.consumers().transactions;
        let is_uncommitted = |slot| {
            transactions.has_locks()
                && transactions.first_uncommitted_slot(slot) == Some(slot)
                && !Bug::UncommittedSearch.is_planted()
        };
        let result = run(&mut indexes, &Source::new(&self.engine, &env.ctx, &is_uncommitted));
        let bytes = indexes.bytes();
        self.consumers_mut().indexes = indexes;
        self.consumers_mut().refresh_listeners();
        self.engine.set_external_bytes(bytes, env.ctx.now_ms);
        result
    }
}
