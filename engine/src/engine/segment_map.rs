//! A map of the segments in use, for inspecting memory usage.

use crate::effect::Effects;
use crate::engine::Engine;
use crate::memory::{Queue, Segment};

/// One segment, or several consecutive ones of the same queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentUse {
    /// The segment's queue: `new`, `survivors`, `cooler`, `cold`, `copies` (replica slots), `kept`
    /// (also what eviction has spared) or `compressed`.
    pub kind: &'static str,
    /// Its length.
    pub bytes: u64,
    /// Bytes of live records.
    pub live_bytes: u64,
    /// Bytes of dead records. The rest is still free.
    pub dead_bytes: u64,
    /// Time since the oldest of them was opened.
    pub age_ms: u64,
}

impl<E: Effects> Engine<E> {
    /// The segments in use by queue, oldest first. If there are more than `count_max`, neighbours
    /// are aggregated, so that little more than `count_max` entries remain.
    pub fn segment_map(&self, count_max: usize, now_ms: u64) -> Vec<SegmentUse> {
        let chunk_len = self.dataset.segments.in_use().div_ceil(count_max).max(1);
        let mut map = Vec::new();
        for queue in Queue::ALL {
            let segments: Vec<&Segment> = self.dataset.segments.in_queue(queue).collect();
            map.extend(segments.chunks(chunk_len).map(|group| SegmentUse {
                kind: kind(queue),
                bytes: (group.len() * self.dataset.segments.segment_len()) as u64,
                live_bytes: group.iter().map(|segment| u64::from(segment.live)).sum(),
                dead_bytes: group.iter().map(|it| u64::from(it.used - it.live)).sum(),
                age_ms: now_ms.saturating_sub(group[0].opened_ms),
            }));
        }
        map
    }
}

fn kind(queue: Queue) -> &'static str {
    match queue {
        Queue::New => "new",
        Queue::Survivors => "survivors",
        Queue::Cooler => "cooler",
        Queue::Cold => "cold",
        Queue::Replicas | Queue::CompressedReplicas => "copies",
        Queue::Kept | Queue::Spared => "kept",
        Queue::Compressed => "compressed",
    }
}

#[cfg(test)]
mod tests {
    use velodrome_ids::Slot;

    use super::*;
    use crate::{Config, KeyHasher, Write};

    #[test]
    fn the_map_accounts_for_every_record() {
        let config = Config::for_memory(32 << 20, KeyHasher::new([1, 2]), |_| Slot::FIRST);
        let mut engine = Engine::new(config, ()).expect("starts");
        let names: Vec<String> = (0..4000).map(|number| format!("key:{number}")).collect();
        for (at, name) in names.iter().enumerate() {
            let key = engine.hasher().key(0, Slot::FIRST, name.as_bytes());
            engine.set(&key, Write::plain(&[7; 1000]), at as u64).expect("fits");
        }
        for name in names.iter().step_by(50) {
            let key = engine.hasher().key(0, Slot::FIRST, name.as_bytes());
            engine.delete(&key, 4000);
        }
        let map = engine.segment_map(usize::MAX, 5000);
        let stats = engine.stats();
        assert_eq!(map.len() as u64, stats.segments);
        assert!(map.is_sorted_by(|one, next| one.age_ms > next.age_ms), "{map:?}");
        assert_eq!(map[0].age_ms, 5000);
        let sum = |metric: fn(&SegmentUse) -> u64| map.iter().map(metric).sum::<u64>();
        assert_eq!(sum(|it| it.live_bytes), stats.live_bytes);
        assert!(sum(|it| it.dead_bytes) >= 80 * 1000);
        assert!(sum(|it| it.live_bytes + it.dead_bytes) <= sum(|it| it.bytes));
        let few = engine.segment_map(4, 5000);
        assert!(few.len() <= 5 && few.iter().map(|it| it.bytes).sum::<u64>() == sum(|it| it.bytes));
    }
}
