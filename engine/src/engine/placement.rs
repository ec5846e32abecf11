//! Which queue of segments a record joins when it is written or survives an evacuation.

use crate::effect::Effects;
use crate::engine::Engine;
use crate::eviction::policy::kind::Order;
use crate::eviction::policy::s3fifo;
use crate::key::KeyHash;
use crate::memory::{Address, Queue};

/// `lru` uses one age class for survivors per this many segments in the memory limit.
const SEGMENTS_PER_CLASS: u64 = 8;
/// Maximum number of age classes for survivors.
const CLASSES_MAX: u64 = 3;

impl<E: Effects> Engine<E> {
    /// The queue for a record of `len` bytes that a command writes. `found` is the record that it
    /// replaces. The caller has already reserved space in the queue of new items.
    #[inline(always)]
    pub(super) fn queue_for_write(
        &mut self,
        hash: KeyHash,
        found: Option<Address>,
        len: usize,
    ) -> Queue {
        match self.policy.has_protected_queues() {
            true => self.queue_by_role(hash, found, len),
            false => self.queue_by_policy(hash, found, len),
        }
    }

    #[inline(always)]
    fn queue_by_policy(&mut self, hash: KeyHash, found: Option<Address>, len: usize) -> Queue {
        match self.policy.kind().order() {
            Order::Queues => return self.queue_by_use(hash, found, len),
            Order::Recency => self.dataset.segments.stamp(Queue::New, self.policy.lru().now()),
            _ => {}
        }
        Queue::New
    }

    /// Chooses the queue for a write where there are kept databases or replica slots. Their items
    /// go to their own queues if those have space, because this engine may not evict them.
    #[inline(never)]
    fn queue_by_role(&mut self, hash: KeyHash, found: Option<Address>, len: usize) -> Queue {
        let margin = self.dataset.index.footprint.growth_max;
        let (queue, margin) = if self.policy.kept_physical_dbs().contains(hash.physical_db) {
            (Queue::Kept, margin + self.dataset.survivors_bytes())
        } else if !self.policy.has_replica_slots() {
            return self.queue_by_policy(hash, found, len);
        } else if self.dataset.index.is_replica(hash.slot) {
            (Queue::Replicas, margin)
        } else {
            (Queue::New, margin)
        };
        let has_space = queue != Queue::New && self.ensure_space(queue, len, margin);
        let queue = if has_space { queue } else { Queue::New };
        if self.policy.kind().order() == Order::Recency {
            self.dataset.segments.stamp(queue, self.policy.lru().now());
        }
        queue
    }

    /// S3-FIFO admission: chooses the main queue (`Queue::Survivors`) if the item is already in it,
    /// if its key is in the ghost queue, or during warm-up once the small queue is full. Otherwise
    /// chooses the small queue (`Queue::New`).
    fn queue_by_use(&mut self, hash: KeyHash, found: Option<Address>, len: usize) -> Queue {
        let main = match found {
            Some(at) => self.dataset.segments.queue_of(at) != Queue::New,
            None => {
                self.policy.ghost_mut().take(hash)
                    || self.policy.is_small_queue_full(&self.dataset, &self.budget)
            }
        };
        let margin = self.dataset.index.footprint.growth_max;
        let main = main && self.ensure_space(Queue::Survivors, len, margin);
        if main { Queue::Survivors } else { Queue::New }
    }

    /// Chooses the queue for a record that is copied out of a segment instead of being evicted.
    /// Under LRU that depends on its age. Falls back to any queue with space; `None` if there is
    /// none. A kept record does not, because eviction would meet it again and again.
    pub(super) fn queue_for_survivor(
        &mut self,
        source_queue: Queue,
        score: u64,
        len: usize,
    ) -> Option<Queue> {
        let preferred = match self.policy.kind().order() {
            _ if source_queue.is_reserved() => source_queue,
            Order::Recency if self.policy.evicts_in_order() => {
                let segments = self.budget.limits().memory_bytes_max
                    / self.dataset.segments.segment_len() as u64;
                let classes = (segments / SEGMENTS_PER_CLASS).clamp(1, CLASSES_MAX);
                Queue::ALL[1 + self.policy.lru().class(score, classes) as usize]
            }
            Order::Queues => source_queue,
            _ => Queue::Survivors,
        };
        if self.ensure_space(preferred, len, 0) {
            return Some(preferred);
        }
        if preferred == Queue::Spared {
            // The copy takes no more memory than the original frees, so it may exceed the limit.
            let has_space = self.dataset.segments.has_space(preferred, len);
            return (has_space || self.dataset.segments.open_next(preferred)).then_some(preferred);
        }
        let fits = self.accounted_bytes() + len as u64 <= self.budget.allowed_bytes();
        let may_take = |queue: &Queue| {
            fits && *queue != Queue::Spared && ![preferred, *queue].contains(&Queue::Kept)
        };
        let mut others = Queue::ALL.into_iter().rev().filter(may_take);
        others.find(|queue| self.dataset.segments.has_space(*queue, len))
    }

    /// Whether `len` bytes fit in `queue`. Opens another segment if that leaves `margin` bytes
    /// free.
    pub(super) fn ensure_space(&mut self, queue: Queue, len: usize, margin: u64) -> bool {
        let accounted_after = self.accounted_bytes() + len as u64 + margin;
        if self.dataset.segments.has_space(queue, len) {
            return accounted_after <= self.budget.allowed_bytes();
        }
        let Some(tail) = self.dataset.segments.open_cost(queue) else { return false };
        accounted_after + tail as u64 <= self.budget.allowed_bytes()
            && self.dataset.segments.open_next(queue)
    }

    /// Adds an evicted key to S3-FIFO's ghost queue, which tracks about as many keys as are stored.
    #[inline(never)]
    pub(super) fn add_to_ghost(&mut self, hash: KeyHash, len: u64) {
        let may_grow = self.has_margin();
        let items = self.dataset.index.items();
        let totals = self.dataset.segments.totals();
        let (weight, total_weight) = match self.budget.limits().items_max {
            Some(_) => (1, items),
            None => (len, totals.live_bytes - totals.live_in(Queue::Kept).0),
        };
        let [key_count, window] = [items, total_weight].map(s3fifo::ghost_share);
        self.policy.ghost_mut().insert(hash, weight, key_count, window, may_grow);
    }
}
