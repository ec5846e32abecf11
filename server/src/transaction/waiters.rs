//! The clients that are blocked on a shard's keys.
//!
//! A client of this node is served right after the write that makes its key ready. A client of another
//! node is woken and tries again. Until it reports back, one element is reserved for it, and later clients
//! wait, or they would get that element and leave it the next. That includes clients that have only just
//! sent their command. They stop waiting for one that is late.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicUsize};

use hashbrown::{DefaultHashBuilder, Equivalent, HashMap};
use indexmap::{IndexMap, IndexSet};
use velodrome_commands::WaitCondition;
use velodrome_ids::{ShardId, ShardRange, Slot};
use velodrome_net::ConnId;
use velodrome_ring::SLOT_COUNT;

use crate::limits::WOKEN_WAIT_MS_MAX;
use crate::mail::batch::Caller;
use crate::mail::remote::{address_of_client, local_client_id};
use crate::mail::step::{DbKey, Parked};

/// Identifies a blocked client. Ids are unique only within a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum WaiterId {
    Local { client: u64 },
    Remote { shard: ShardId, client: u64 },
}

/// A blocked client.
#[derive(Clone, Debug)]
pub(crate) enum Waiter {
    Local(Parked),
    Remote(RemoteWaiter),
}

/// A blocked client of another node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemoteWaiter {
    pub(crate) shard: ShardId,
    pub(crate) conn: ConnId,
    pub(crate) client: u64,
}

/// The clients blocked on one shard's keys.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    keys: HashMap<DbKey, IndexMap<WaitCondition, Queue, DefaultHashBuilder>>,
    registrations: HashMap<WaiterId, Registration>,
    next_rank: u64,
    /// Keys that may have become ready outside a transaction, in the order in which they changed.
    touched: IndexSet<DbKey, DefaultHashBuilder>,
    /// Databases that were flushed or swapped.
    flushed: BTreeSet<u8>,
    /// One of the two is not empty.
    is_touched: bool,
    /// Keys with elements for clients that wait behind a woken one.
    delayed: IndexSet<DbKey, DefaultHashBuilder>,
}

/// The clients that wait for the same thing on one key, by rank.
#[derive(Debug, Default)]
struct Queue {
    parked: BTreeMap<u64, Waiter>,
    /// Each with the time at which it was woken.
    woken: BTreeMap<u64, u64>,
}

#[derive(Debug)]
struct Registration {
    /// Lower for a client that has waited longer.
    rank: u64,
    queues: Vec<(DbKey, WaitCondition)>,
}

/// The waiters that a key can serve, longest-waiting first.
#[derive(Debug, Default)]
pub(crate) struct Ready {
    pub(crate) local: Vec<Parked>,
    /// They count as woken now.
    pub(crate) remote: Vec<RemoteWaiter>,
    /// The key has further waiters.
    pub(crate) has_more: bool,
}

/// Looks up a [`DbKey`] without allocating one.
struct BorrowedKey<'a>(u8, &'a [u8]);

impl Hash for BorrowedKey<'_> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.0, self.1).hash(hasher);
    }
}

impl Equivalent<DbKey> for BorrowedKey<'_> {
    fn equivalent(&self, key: &DbKey) -> bool {
        (self.0, self.1) == (key.0, &*key.1)
    }
}

impl Waiter {
    fn id(&self) -> WaiterId {
        match *self {
            Self::Local(Parked(ref blocked)) => WaiterId::Local { client: blocked.caller.client },
            Self::Remote(RemoteWaiter { shard, client, .. }) => WaiterId::Remote { shard, client },
        }
    }
}

impl Queue {
    fn has_late(&self, now_ms: u64) -> bool {
        self.woken.values().any(|woken_ms| now_ms >= woken_ms + WOKEN_WAIT_MS_MAX)
    }
}

impl Waiters {
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// The number of keys whose removal unblocks a client, which is that of XREADGROUP.
    pub(crate) fn group_key_count(&self) -> usize {
        self.keys
            .values()
            .filter(|queues| queues.keys().any(|it| matches!(it, WaitCondition::Undelivered(_))))
            .count()
    }

    /// Registers a blocked client. One that is registered already keeps its place in the queues.
    pub(crate) fn add(&mut self, waiter: &Waiter, queues: Vec<(DbKey, WaitCondition)>) {
        self.next_rank += 1;
        let rank = self.remove(waiter.id()).unwrap_or(self.next_rank);
        for (key, condition) in &queues {
            let conditions = self.keys.entry(key.clone()).or_default();
            let queue = conditions.entry(condition.clone()).or_default();
            queue.parked.insert(rank, waiter.clone());
            // A client of another node has no lock here, so elements may have come meanwhile.
            if matches!(waiter, Waiter::Remote(_)) || !queue.woken.is_empty() {
                self.touch([key.clone()]);
            }
        }
        self.registrations.insert(waiter.id(), Registration { rank, queues });
    }

    /// Unregisters a client, and returns its rank.
    pub(crate) fn remove(&mut self, id: WaiterId) -> Option<u64> {
        let Registration { rank, queues } = self.registrations.remove(&id)?;
        for (key, condition) in queues {
            // A command may name a key twice.
            let Some(conditions) = self.keys.get_mut(&key) else { continue };
            let Some(queue) = conditions.get_mut(&condition) else { continue };
            queue.parked.remove(&rank);
            let had_reservation = queue.woken.remove(&rank).is_some();
            if queue.parked.is_empty() && queue.woken.is_empty() {
                conditions.swap_remove(&condition);
            }
            if conditions.is_empty() {
                self.keys.remove(&key);
            } else if had_reservation {
                self.touch([key]);
            }
        }
        Some(rank)
    }

    /// Unregisters all clients of these shards.
    pub(crate) fn remove_shards(&mut self, shards: ShardRange) {
        let is_lost =
            |id: &&_| matches!(id, WaiterId::Remote { shard, .. } if shards.contains(*shard));
        // Sorted, to keep the simulation deterministic.
        let lost: BTreeSet<_> = self.registrations.keys().filter(is_lost).copied().collect();
        lost.into_iter().for_each(|id| _ = self.remove(id));
    }

    /// The key, if clients are blocked on it.
    pub(crate) fn awaited(&self, db: u8, key: &[u8]) -> Option<DbKey> {
        self.keys.get_key_value(&BorrowedKey(db, key)).map(|(key, _)| key.clone())
    }

    /// The keys that clients are blocked on.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (u8, &[u8])> {
        self.keys.keys().map(|(db, key)| (*db, &**key))
    }

    /// How many clients are blocked on a key, and whether any waits for a list.
    pub(crate) fn blocked_on(&self, db: u8, key: &[u8]) -> (u64, bool) {
        let Some(queues) = self.keys.get(&BorrowedKey(db, key)) else { return (0, false) };
        let count: usize =
            queues.values().map(|queue| queue.parked.len() + queue.woken.len()).sum();
        let element = WaitCondition::Element(velodrome_collections::Kind::List.tag());
        let is_for_list = |it| it == &element || matches!(it, &WaitCondition::ListElements(_));
        (count as u64, queues.keys().any(is_for_list))
    }

    /// How many of a key's elements a client must leave to earlier ones, which are being woken.
    pub(crate) fn promised(
        &self,
        caller: &Caller,
        (key, condition): &(&[u8], WaitCondition),
        now_ms: u64,
    ) -> u64 {
        let queue = self.keys.get(&BorrowedKey(caller.db, key)).and_then(|it| it.get(condition));
        let is_waking = |it: &&Queue| !(it.woken.is_empty() || it.has_late(now_ms));
        let Some(queue) = queue.filter(is_waking) else { return 0 };
        let client = local_client_id(caller.client);
        let remote =
            address_of_client(caller.client).map(|shard| WaiterId::Remote { shard, client });
        match self.registrations.contains_key(&remote.unwrap_or(WaiterId::Local { client })) {
            true => 0,
            false => (queue.woken.len() + queue.parked.len()) as u64,
        }
    }

    /// Records that all keys of a database may have changed.
    pub(crate) fn flush(&mut self, db: u8) {
        self.flushed.insert(db);
        self.is_touched = true;
    }

    /// The keys with waiters in the databases that were flushed.
    pub(crate) fn take_flushed(&mut self) -> BTreeSet<DbKey> {
        let flushed = std::mem::take(&mut self.flushed);
        self.is_touched = !self.touched.is_empty();
        let keys = self.keys.keys().take_while(|_| !flushed.is_empty());
        keys.filter(|(db, _)| flushed.contains(db)).cloned().collect()
    }

    /// Records keys that may have become ready outside a transaction.
    pub(crate) fn touch(&mut self, keys: impl IntoIterator<Item = DbKey>) {
        keys.into_iter().for_each(|key| _ = self.touched.insert(key));
        self.is_touched |= !self.touched.is_empty();
    }

    /// Once a tick: has the keys looked at again whose woken clients may be late by now.
    pub(crate) fn touch_delayed(&mut self) {
        let delayed = std::mem::take(&mut self.delayed);
        self.touch(delayed);
    }

    #[inline]
    pub(crate) fn is_touched(&self) -> bool {
        self.is_touched
    }

    pub(crate) fn first_touched(&self) -> Option<&DbKey> {
        self.touched.first()
    }

    /// Records that a key serves none of its waiters.
    pub(crate) fn untouch(&mut self, key: &DbKey) {
        self.touched.shift_remove(key);
        self.is_touched = !(self.touched.is_empty() && self.flushed.is_empty());
    }

    pub(crate) fn take_touched(&mut self) -> Vec<DbKey> {
        let flushed = self.take_flushed();
        self.is_touched = false;
        self.touched.drain(..).chain(flushed).collect()
    }

    /// The conditions that clients wait for on a key.
    pub(crate) fn conditions(&self, key: &DbKey) -> impl Iterator<Item = &WaitCondition> {
        self.keys.get(key).into_iter().flat_map(IndexMap::keys)
    }

    /// A key's longest-waiting client, if that is of this node and no element is reserved.
    pub(crate) fn first_local(&self, key: &DbKey) -> Option<&Parked> {
        let queues = self.keys.get(key).filter(|it| it.values().all(|it| it.woken.is_empty()))?;
        let firsts = queues.values().filter_map(|queue| queue.parked.first_key_value());
        match firsts.min_by_key(|(rank, _)| **rank)?.1 {
            Waiter::Local(parked) => Some(parked),
            Waiter::Remote(_) => None,
        }
    }

    /// Finds the waiters that a key can serve, apart from the `skipped` clients of this node.
    /// `available` has, for each of its [`Waiters::conditions`], how many clients it suffices for.
    pub(crate) fn find_ready(
        &mut self,
        key: &DbKey,
        available: &[u64],
        skipped: &[u64],
        now_ms: u64,
    ) -> Ready {
        let (mut ready, mut found) = (Ready::default(), BTreeMap::new());
        let skipped: BTreeSet<_> =
            skipped.iter().map(|it| WaiterId::Local { client: *it }).collect();
        for ((condition, queue), available) in
            self.keys.get_mut(key).into_iter().flatten().zip(available)
        {
            let count = match condition.is_consuming() {
                true => available.saturating_sub(queue.woken.len() as u64) as usize,
                false if *available > 0 => usize::MAX,
                false => 0,
            };
            let keeps_order = condition.is_consuming() && !queue.has_late(now_ms);
            let waiting = queue.parked.iter().filter(|(_, it)| !skipped.contains(&it.id()));
            let (mut waiting, mut chosen) = (waiting.peekable(), Vec::new());
            let mut is_behind_woken = keeps_order && !queue.woken.is_empty();
            while !is_behind_woken
                && let Some((rank, waiter)) = waiting.next_if(|_| chosen.len() < count)
            {
                is_behind_woken = keeps_order && matches!(waiter, Waiter::Remote(_));
                chosen.push((*rank, waiter.clone()));
            }
            if waiting.peek().is_some() {
                ready.has_more = true;
                if chosen.len() < count {
                    self.delayed.insert(key.clone());
                }
            }
            for (rank, _) in chosen.iter().filter(|(_, it)| matches!(it, Waiter::Remote(_))) {
                queue.parked.remove(rank);
                queue.woken.insert(*rank, now_ms);
            }
            found.extend(chosen);
        }
        for waiter in found.into_values() {
            match waiter {
                Waiter::Local(parked) => ready.local.push(parked),
                Waiter::Remote(remote) => ready.remote.push(remote),
            }
        }
        ready
    }
}

/// The slots on which clients are blocked whose commands use further slots. Serving such a client
/// may need a restart, so a write to one of them must be a transaction.
#[derive(Debug)]
pub(crate) struct AwaitedSlots {
    counts: Box<[AtomicU32]>,
    total: AtomicUsize,
}

impl Default for AwaitedSlots {
    fn default() -> Self {
        Self { counts: (0..SLOT_COUNT).map(|_| AtomicU32::new(0)).collect(), total: 0.into() }
    }
}

impl AwaitedSlots {
    pub(crate) fn add(&self, slots: &[Slot]) {
        slots.iter().for_each(|slot| _ = self.counts[slot.index()].fetch_add(1, SeqCst));
        self.total.fetch_add(slots.len(), SeqCst);
    }

    pub(crate) fn remove(&self, slots: &[Slot]) {
        for slot in slots {
            self.counts[slot.index()].fetch_sub(1, SeqCst);
            self.total.fetch_sub(1, SeqCst);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.total.load(SeqCst) == 0
    }

    pub(crate) fn contains(&self, slot: Slot) -> bool {
        self.counts[slot.index()].load(SeqCst) > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIST: WaitCondition = WaitCondition::Element(4);

    fn key(name: &[u8]) -> DbKey {
        (0, name.into())
    }

    fn add(waiters: &mut Waiters, (shard, client): (u16, u64), condition: &WaitCondition) {
        let shard = ShardId::new(shard);
        let waiter = Waiter::Remote(RemoteWaiter { shard, conn: ConnId::new(1, 1), client });
        waiters.add(&waiter, vec![(key(b"a"), condition.clone())]);
    }

    fn wake(waiters: &mut Waiters, available: &[u64]) -> Vec<(u16, u64)> {
        let ready = waiters.find_ready(&key(b"a"), available, &[], 0);
        ready.remote.iter().map(|it| (it.shard.number(), it.client)).collect()
    }

    #[test]
    fn longest_waiting_client_is_first_and_keeps_its_place() {
        let mut waiters = Waiters::default();
        (7..10).for_each(|client| add(&mut waiters, (2, client), &LIST));
        assert_eq!(waiters.awaited(0, b"a"), Some(key(b"a")));
        assert_eq!(waiters.awaited(1, b"a"), None);
        assert_eq!(wake(&mut waiters, &[1]), [(2, 7)]);
        assert_eq!(wake(&mut waiters, &[1]), [], "the element is reserved");
        add(&mut waiters, (2, 7), &LIST);
        assert_eq!(wake(&mut waiters, &[3]), [(2, 7)]);
        assert_eq!(wake(&mut waiters, &[3]), [], "the others would race with it");
        waiters.remove(WaiterId::Remote { shard: ShardId::new(2), client: 7 });
        assert_eq!(wake(&mut waiters, &[2]), [(2, 8)]);

        waiters.take_touched();
        waiters.touch_delayed();
        assert_eq!(waiters.take_touched(), [key(b"a")]);
        let late = waiters.find_ready(&key(b"a"), &[2], &[], WOKEN_WAIT_MS_MAX);
        assert!(matches!(late.remote[..], [RemoteWaiter { client: 9, .. }]));
    }

    #[test]
    fn an_element_reserved_for_a_lost_node_goes_to_the_next_client() {
        let mut waiters = Waiters::default();
        (2..5).for_each(|shard| add(&mut waiters, (shard, 7), &LIST));
        assert_eq!(wake(&mut waiters, &[1]), [(2, 7)]);
        waiters.take_touched();
        waiters.remove_shards(ShardRange::new(ShardId::new(2), ShardId::new(4)));
        assert_eq!(waiters.take_touched(), [key(b"a")]);
        assert_eq!(wake(&mut waiters, &[1]), [(4, 7)]);
        waiters.remove(WaiterId::Remote { shard: ShardId::new(4), client: 7 });
        assert!(waiters.is_empty() && waiters.registrations.is_empty());
    }

    #[test]
    fn a_stream_entry_serves_all_readers_and_one_consumer_of_a_group() {
        let mut waiters = Waiters::default();
        for client in [1, 3] {
            add(&mut waiters, (2, client), &WaitCondition::EntriesAfter(b"0-1".to_vec()));
            add(&mut waiters, (2, client + 1), &WaitCondition::Undelivered(b"g".to_vec()));
        }
        assert_eq!(wake(&mut waiters, &[1, 1]), [(2, 1), (2, 2), (2, 3)]);
    }
}
