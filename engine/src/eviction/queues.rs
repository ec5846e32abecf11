//! Which queue of segments is due for eviction.

use crate::budget::Budget;
use crate::dataset::Dataset;
use crate::eviction::policy::kind::Order;
use crate::eviction::policy::{PolicyState, Sparing, s3fifo};
use crate::eviction::reserves::Reserves;
use crate::memory::{Address, Queue, State};
use crate::stats::Work;

/// S3-FIFO's small queue is compressed into its main queue only while it has more than 1/N of all
/// bytes. At its usual size, it must go on filtering new items.
const SMALL_QUEUE_SHARE: u64 = 8;

impl PolicyState {
    /// The oldest segment of a queue, unless eviction passes over it.
    #[inline]
    pub(crate) fn evictable_head(
        &self,
        queue: Queue,
        dataset: &Dataset,
        reserves: &Reserves,
    ) -> Option<u32> {
        dataset
            .segments
            .oldest_of(queue)
            .filter(|number| !self.is_passed_over(*number, dataset, reserves))
    }

    /// Whether a segment has only kept records, or spared ones.
    #[inline]
    pub(crate) fn is_passed_over(
        &self,
        number: u32,
        dataset: &Dataset,
        reserves: &Reserves,
    ) -> bool {
        let segment = dataset.segments.segment(number);
        segment.queue == Queue::Kept && segment.serial > self.unkept_serial
            || segment.queue == Queue::Spared
                && (self.sparing != Sparing::Nothing || reserves.has_reserves())
                && !reserves.have_released(segment.serial)
    }

    /// The next eviction candidate under FIFO or S3-FIFO: the oldest live record of the first
    /// non-empty queue in `eviction_rank` order.
    #[inline]
    pub(crate) fn next_in_queue_order(
        &self,
        work: &mut Work,
        dataset: &mut Dataset,
        reserves: &Reserves,
        budget: &Budget,
    ) -> Option<Address> {
        let mut heads = [((false, 0), 0); Queue::ALL.len()];
        let mut count = 0;
        for queue in Queue::ALL {
            if let Some(head) = self.evictable_head(queue, dataset, reserves) {
                heads[count] = (self.eviction_rank(queue, head, dataset, budget), head);
                count += 1;
            }
        }
        heads[..count].sort_by_key(|(rank, _)| *rank);
        heads[..count].iter().find_map(|&(_, head)| {
            let evacuating = dataset.segments.segment(head).state == State::Evacuating;
            if evacuating { None } else { dataset.segments.skip_dead(head, work) }
        })
    }

    /// The sort key of a queue whose oldest segment is `head`: the lowest is evicted from first.
    #[inline]
    fn eviction_rank(
        &self,
        queue: Queue,
        head: u32,
        dataset: &Dataset,
        budget: &Budget,
    ) -> (bool, u64) {
        let segment = dataset.segments.segment(head);
        match self.kind.order() {
            Order::Queues => {
                ((queue == Queue::New) == self.is_main_queue_due(dataset, budget), segment.serial)
            }
            _ => (false, segment.origin_serial),
        }
    }

    /// Whether S3-FIFO should evict from its main queue next, rather than from the small one.
    #[inline]
    fn is_main_queue_due(&self, dataset: &Dataset, budget: &Budget) -> bool {
        let totals = dataset.segments.totals();
        let (bytes, items) = totals.live_in(Queue::New);
        match budget.limits().items_max {
            Some(items_max) => {
                let unkept = self.unkept_items(dataset);
                let all = dataset.index.items();
                let capacity = items_max.saturating_sub(all - unkept);
                s3fifo::is_main_due(items, unkept.saturating_sub(items), capacity)
            }
            None => {
                let kept = self.kept_physical_dbs().iter().map(|it| totals.live_bytes_of(it));
                let capacity = totals.live_bytes - kept.sum::<u64>();
                s3fifo::is_main_due(bytes, capacity.saturating_sub(bytes), capacity)
            }
        }
    }

    /// Whether S3-FIFO's small queue has reached its share of the capacity during warm-up, before
    /// the first eviction. New items then go straight to the main queue.
    #[inline]
    pub(crate) fn is_small_queue_full(&self, dataset: &Dataset, budget: &Budget) -> bool {
        let (bytes, items) = dataset.segments.totals().live_in(Queue::New);
        let full = match budget.limits().items_max {
            Some(items_max) => items >= s3fifo::small_share(items_max),
            None => bytes >= s3fifo::small_share(budget.limits().memory_bytes_max),
        };
        full && !self.is_full
    }

    pub(crate) fn oldest_raw_segment(&self, dataset: &Dataset) -> Option<u32> {
        let totals = dataset.segments.totals();
        let spares_new = self.walks_queues()
            && self.kind.order() == Order::Queues
            && totals.live_in(Queue::New).0 * SMALL_QUEUE_SHARE <= totals.live_bytes;
        let queues = Queue::RAW.into_iter().filter(|queue| !(spares_new && *queue == Queue::New));
        let heads = queues.filter_map(|queue| dataset.segments.oldest_of(queue));
        let sealed =
            heads.filter(|number| dataset.segments.segment(*number).state == State::Sealed);
        sealed.min_by_key(|number| dataset.segments.segment(*number).serial)
    }
}
