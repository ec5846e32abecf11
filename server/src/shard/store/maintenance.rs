//! Frees memory for large values, follows the wall clock, and runs delayed flushes.

use std::num::NonZeroU64;
use std::sync::atomic::Ordering;

use velodrome_commands::memcached_expiry_time;
use velodrome_engine::Progress;
use velodrome_ids::ShardId;
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_protocol::memcached::Expiry;
use velodrome_protocol::resp::Args;

use crate::limits::{RECLAIM_STEPS_PER_TURN_MAX, RECLAIM_TURNS_MAX};
use crate::session::received::Received;
use crate::shard::env::Env;
use crate::shard::search;
use crate::shard::store::Store;

/// Smaller differences between wall time and node time are noise: the clocks run at the same rate
/// but cannot be read at the same instant.
pub(super) const WALL_STEP_MS_MIN: u64 = 10;

/// A wall clock step of at least this much triggers a snapshot, to rewrite the expiry times on
/// disk.
const WALL_STEP_MS_SNAPSHOT: u64 = 1000;

impl Store {
    /// Does one step of the engine's background work, and one of indexing.
    #[inline]
    pub(crate) fn maintain(&mut self, env: &Env) -> Progress {
        let is_indexing = search::maintain(&mut self.engine, env);
        let progress = self.engine.maintain(env.ctx.now_ms, 1);
        Progress { more: progress.more || is_indexing, ..progress }
    }

    /// Frees received bytes. A large buffer is freed incrementally.
    pub(crate) fn release_input(&mut self, received: Received) {
        if let Some(large_request) = received.into_large_request() {
            self.engine.release_large(large_request);
        }
    }

    /// Frees memory for a large value that is about to be written, within a turn's budget. If it
    /// returns false, the write waits for the next turn. The number of such turns is limited,
    /// because other writes may keep taking the freed memory.
    #[inline]
    pub(super) fn has_room(&mut self, env: &mut Env, value_len: usize) -> bool {
        value_len < HEAVY_VALUE_BYTES || self.make_room(env, value_len)
    }

    #[cold]
    fn make_room(&mut self, env: &mut Env, value_len: usize) -> bool {
        let now_ms = env.ctx.now_ms;
        let awaits_memory = self.awaits_room(env, value_len);
        let is_freed = !awaits_memory
            && self.engine.prepare_large_write(value_len, now_ms, RECLAIM_STEPS_PER_TURN_MAX);
        self.reclaim_turns =
            if is_freed { 0 } else { self.reclaim_turns + u32::from(!awaits_memory) };
        if self.reclaim_turns == RECLAIM_TURNS_MAX {
            self.reclaim_turns = 0;
            return true;
        }
        if !is_freed {
            self.keep_memory(env);
            env.budget.end_slice();
        }
        is_freed
    }

    /// [`Store::has_room`] for the value in a request from another shard or a transaction.
    pub(crate) fn has_room_for(&mut self, env: &mut Env, args: Args<'_>) -> bool {
        self.has_room(env, value_len_of(args))
    }

    /// Updates the offset of the wall clock from node time.
    pub(crate) fn set_wall_offset(&mut self, env: &mut Env, wall_offset_ms: i64) {
        let step_ms = wall_offset_ms.saturating_sub(env.ctx.wall_offset_ms);
        // Loading converts all expiry times with the offset at startup; they are corrected
        // afterwards.
        if step_ms.unsigned_abs() < WALL_STEP_MS_MIN || env.node_state.is_replaying() {
            return;
        }
        env.ctx.wall_offset_ms = wall_offset_ms;
        self.engine.effects_mut().wall_offset_ms = wall_offset_ms;
        self.engine.on_clock_step(step_ms);
        if step_ms.unsigned_abs() >= WALL_STEP_MS_SNAPSHOT {
            tracing::info!(
                shard = env.id.number(),
                ahead_ms = wall_offset_ms,
                "system clock stepped; TTLs are unchanged"
            );
            self.needs_snapshot = true;
        }
    }

    /// memcached `flush_all`: removes all items in database 0, now or later.
    pub(crate) fn flush_at(&mut self, env: &Env, db: u8, at: Expiry) -> Result<(), &'static str> {
        self.check_flush(env, db)?;
        let now_ms = env.ctx.now_ms;
        self.flush_at_ms =
            Some((db, memcached_expiry_time(at, &env.ctx).map_or(now_ms, NonZeroU64::get)));
        self.flush_if_due(env);
        Ok(())
    }

    pub(crate) fn flush_if_due(&mut self, env: &Env) {
        if let Some((db, _)) = self.flush_at_ms.take_if(|(_, at_ms)| *at_ms <= env.ctx.now_ms)
            && self.check_flush(env, db).is_ok()
        {
            self.engine.flush(Some(db));
        }
    }

    /// Applications clear their memcached cache routinely, which must not empty a kept database. The
    /// refusal is logged, because with `noreply` or a delay the client does not see it.
    fn check_flush(&mut self, env: &Env, db: u8) -> Result<(), &'static str> {
        const REFUSAL: &str =
            "ERR flush_all is refused, because its database is kept: use FLUSHDB to empty it";
        if !self.engine.kept_databases().contains(db) {
            return Ok(());
        }
        if self.id == ShardId::FIRST && env.ctx.now_ms >= self.next_flush_warning_ms {
            self.next_flush_warning_ms = env.ctx.now_ms + 60_000;
            tracing::warn!(
                "memcached's flush_all was refused, because database {db} is kept: move the kept data to \
                 another database, or empty this one with FLUSHDB"
            );
        }
        Err(REFUSAL)
    }

    /// Whether the published memory usage is current. A shard without clients still expires and
    /// frees items, and other shards request its memory only if they can see that it has some.
    pub(crate) fn is_published(&self, env: &Env) -> bool {
        let published = &env.node_state.gauges[env.id.index()];
        published.accounted_bytes.load(Ordering::Relaxed) == self.engine.accounted_bytes()
            && published.items.load(Ordering::Relaxed) == self.engine.stats().items
    }

    /// Returns true once after a clock step, when all expiry times have been corrected.
    pub(crate) fn take_needs_snapshot(&mut self) -> bool {
        self.needs_snapshot
            && !self.engine.is_correcting_expiries()
            && std::mem::take(&mut self.needs_snapshot)
    }

    pub(crate) fn wants_ticks(&self, env: &Env) -> bool {
        let readers = &self.consumers().readers;
        self.flush_at_ms.is_some()
            || self.engine.pinned_bytes() > 0
            || readers.needs_cleanup()
            || !self.consumers().exports.is_empty()
            || readers.exceeds(env.reader_limits(env.id))
    }
}

/// Length of the value that a request for one key writes. Requests without a value return some
/// small number.
#[inline]
pub(crate) fn value_len_of(args: Args<'_>) -> usize {
    let len_of = |index| args.try_get(index).unwrap_or_default().len();
    len_of(2).max(len_of(3))
}
