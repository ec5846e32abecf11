//! Decides for the whole node when to defragment.
//!
//! Collections are heap-allocated, and only their live bytes count against the limit. But the
//! allocator releases free pages only when it is next called, and a single live block keeps a page
//! resident. Each thread has its own heap, with blocks of every store that it has borrowed. So
//! whenever a small fraction of all heaps has been freed or changed, the shards go through these
//! stages together:
//!
//! ```text
//! list: purge the own heap, and report its partly used pages
//! move: if these waste enough, defragment the own store
//! purge the own heap again
//! ```
//!
//! Listing and purging are single steps, which grow with the heap. Pages shared by `COPY` stay put.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use velodrome_engine::{Effects, Engine, HeapMap, HeapPage, HeapUsage};

use crate::allocator::mimalloc;

/// The heaps are checked when they have shrunk by 1/N, and blocks are moved when waste has grown by
/// as much.
const HEAP_SHARE: u64 = 32;
/// Lower bounds of that threshold: 1/N of the memory limit, and an absolute number of bytes.
const LIMIT_SHARE: u64 = 256;
const SHARE_BYTES_MIN: u64 = 128 << 10;
/// The heaps are also checked when churn in collections reaches 1/N of the limit, because blocks of
/// one size class cannot fill the holes of another.
const CHURN_SHARE: u64 = 24;

/// The node's state of defragmentation.
///
/// When strings replace lists under a limit of 128 MiB, defragmentation keeps the growth of the
/// process to 140 MiB instead of 229.
#[derive(Debug, Default)]
pub(crate) struct HeapSurvey {
    /// How many stages have begun, so that a shard needs no lock to see that it has nothing to do.
    stages: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    shards: usize,
    stage: Stage,
    /// The shards that have not finished the stage.
    unfinished: usize,
    /// The sum of the shards' reports.
    usage: HeapUsage,
    /// Peak heap usage since the last check, and the total churn at that check.
    peak_bytes: u64,
    checked_churn_bytes: u64,
    /// The waste that the last pass could not remove.
    residual_bytes: u64,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    Listing(Vec<HeapPage>),
    Moving(Arc<HeapMap>),
    Purging,
}

impl HeapSurvey {
    pub(crate) fn new(shards: usize) -> Self {
        Self { stages: AtomicU64::new(0), state: Mutex::new(State { shards, ..State::default() }) }
    }

    /// Applies a change, and begins the stage that is due then. Returns whether there is one.
    fn update(&self, change: impl FnOnce(&mut State)) -> bool {
        let mut state = self.state.lock();
        change(&mut state);
        if state.unfinished > 0 {
            return false;
        }
        state.stage = state.next_stage();
        let has_begun = !matches!(state.stage, Stage::Idle);
        if has_begun {
            state.unfinished = state.shards;
            self.stages.fetch_add(1, Ordering::Release);
        }
        has_begun
    }
}

impl State {
    fn next_stage(&mut self) -> Stage {
        let HeapUsage { heap_bytes, churn_bytes, limit_bytes } = self.usage;
        let memory_bytes = limit_bytes.max(heap_bytes);
        let share_bytes =
            (heap_bytes / HEAP_SHARE).max(memory_bytes / LIMIT_SHARE).max(SHARE_BYTES_MIN);
        match std::mem::take(&mut self.stage) {
            Stage::Listing(pages) => {
                let map = HeapMap::new(pages);
                self.residual_bytes = self.residual_bytes.min(map.wasted_bytes());
                if map.wasted_bytes() >= self.residual_bytes + share_bytes {
                    return Stage::Moving(Arc::new(map));
                }
            }
            Stage::Moving(map) => {
                // Memory freed meanwhile is not in the map, so it counts towards the next pass.
                self.residual_bytes = map.wasted_bytes();
                return Stage::Purging;
            }
            Stage::Idle | Stage::Purging => {}
        }
        let churn_bytes_max = share_bytes.max(memory_bytes / CHURN_SHARE);
        if self.peak_bytes - heap_bytes < share_bytes
            && churn_bytes - self.checked_churn_bytes < churn_bytes_max
        {
            return Stage::Idle;
        }
        (self.peak_bytes, self.checked_churn_bytes) = (heap_bytes, churn_bytes);
        Stage::Listing(Vec::new())
    }

    /// Replaces a shard's report.
    fn report(&mut self, old: HeapUsage, new: HeapUsage) {
        let HeapUsage { heap_bytes, churn_bytes, limit_bytes } = &mut self.usage;
        *heap_bytes = *heap_bytes + new.heap_bytes - old.heap_bytes;
        *churn_bytes += new.churn_bytes - old.churn_bytes;
        *limit_bytes = *limit_bytes + new.limit_bytes - old.limit_bytes;
        self.peak_bytes = self.peak_bytes.max(*heap_bytes);
    }
}

/// One shard's part in defragmentation. It is used on the shard's own thread.
#[derive(Debug, Default)]
pub(crate) struct ShardHeap {
    reported: HeapUsage,
    /// How many stages it has begun.
    stages: u64,
    is_moving: bool,
}

impl ShardHeap {
    /// Does what is due in this turn. Returns true if a stage has begun, for which all shards must
    /// be woken.
    #[inline]
    pub(crate) fn follow(
        &mut self,
        survey: &HeapSurvey,
        engine: &mut Engine<impl Effects>,
    ) -> bool {
        if self.is_moving && !engine.is_defragmenting() {
            self.is_moving = false;
            return survey.update(|state| state.unfinished -= 1);
        }
        if survey.stages.load(Ordering::Acquire) != self.stages {
            return self.begin_stage(survey, engine);
        }
        let old = self.reported;
        let new = engine.heap_usage();
        let changed_bytes = (new.churn_bytes - old.churn_bytes)
            .max(new.heap_bytes.abs_diff(old.heap_bytes))
            .max(new.limit_bytes.abs_diff(old.limit_bytes));
        changed_bytes >= SHARE_BYTES_MIN && {
            self.reported = new;
            survey.update(|state| state.report(old, new))
        }
    }

    #[cold]
    fn begin_stage(&mut self, survey: &HeapSurvey, engine: &mut Engine<impl Effects>) -> bool {
        self.stages += 1;
        let is_listing = match &survey.state.lock().stage {
            Stage::Moving(map) => {
                // The pages that a pass frees are scattered. Purging them together would stall the
                // shard for about a millisecond per megabyte.
                mimalloc::purge_at_once(true);
                engine.defragment(map.clone());
                self.is_moving = true;
                return false;
            }
            stage => matches!(stage, Stage::Listing(_)),
        };
        mimalloc::purge_at_once(false);
        mimalloc::purge();
        let mut own = if is_listing { mimalloc::partial_pages() } else { Vec::new() };
        survey.update(|state| {
            if let Stage::Listing(pages) = &mut state.stage {
                pages.append(&mut own);
            }
            state.unfinished -= 1;
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE_LEN: usize = 64 << 10;

    fn half_used(nth: usize) -> HeapPage {
        let addresses = nth * PAGE_LEN..(nth + 1) * PAGE_LEN;
        HeapPage { addresses, resident_bytes: PAGE_LEN, used_bytes: PAGE_LEN / 2 }
    }

    fn usage(heap_bytes: u64, churn_bytes: u64) -> HeapUsage {
        HeapUsage { heap_bytes, churn_bytes, limit_bytes: 32 << 20 }
    }

    /// Finishes the stage on one shard, and returns whether the next has begun.
    fn finish(survey: &HeapSurvey) -> bool {
        survey.update(|state| {
            if let Stage::Listing(pages) = &mut state.stage {
                pages.extend((0..32).map(|nth| half_used(32 * state.unfinished + nth)));
            }
            state.unfinished -= 1;
        })
    }

    #[test]
    fn stages_wait_for_all_shards_and_residual_waste_starts_no_further_pass() {
        let survey = HeapSurvey::new(2);
        let reports = [usage(32 << 20, 0), usage(32 << 20, 1000), usage(30 << 20, 2 << 20)];
        assert!(!survey.update(|state| state.report(HeapUsage::default(), reports[0])));
        assert!(!survey.update(|state| state.report(reports[0], reports[1])));
        assert!(survey.update(|state| state.report(reports[1], reports[2])));
        assert_eq!([(); 2].map(|()| finish(&survey)), [false, true]);
        assert!(
            matches!(&survey.state.lock().stage, Stage::Moving(map) if map.wasted_bytes() == 2 << 20)
        );
        assert_eq!([(); 4].map(|()| finish(&survey)), [false, true, false, false]);

        assert!(survey.update(|state| state.report(reports[2], usage(30 << 20, 4 << 20))));
        assert_eq!([(); 2].map(|()| finish(&survey)), [false, false]);
        assert!(matches!(survey.state.lock().stage, Stage::Idle));
    }
}
