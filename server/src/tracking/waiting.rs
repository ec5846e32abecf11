//! Clients blocked on keys by BLPOP, BZPOPMIN and similar commands.
//!
//! The shard that owns a key stores its waiters. When the key gets elements, as many waiters are
//! woken, longest-waiting first, and their own shards retry the commands. A woken client reports
//! when it is done, so that the next one is woken if any elements remain.

use std::collections::BTreeSet;
use std::ops::Range;

use hashbrown::HashMap;
use indexmap::IndexSet;
use serde::{Deserialize, Serialize};
use velodrome_data::Wish;
use velodrome_net::ConnId;

use super::Shared;

/// The keys of one shard that a client blocks on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Wanted {
    pub(crate) conn: ConnId,
    pub(crate) client: u64,
    pub(crate) since_ms: u64,
    pub(crate) db: u8,
    pub(crate) keys: Vec<(Shared, Wish)>,
}

/// A client blocked on a key.
#[derive(Clone, Debug)]
pub(crate) struct Waiter {
    pub(crate) shard: u16,
    pub(crate) conn: ConnId,
    pub(crate) client: u64,
    since_ms: u64,
    wish: Wish,
    is_called: bool,
}

/// Identifies a blocked client by its shard's address and its id, which is unique only within its
/// node.
pub(crate) type WaiterId = (u16, u64);

/// A key with its database.
type Place = (u8, Box<[u8]>);

/// The clients blocked on one shard's keys.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    /// The waiters of each key, longest-waiting first.
    keys: HashMap<Place, Vec<Waiter>>,
    /// The keys that each client is blocked on.
    clients: HashMap<WaiterId, Vec<Place>>,
    /// Clients that have just blocked.
    fresh: Vec<WaiterId>,
    /// Keys that may be ready, in the order in which they changed.
    touched: IndexSet<Place>,
    /// Any key may have changed.
    is_all_touched: bool,
}

/// A key whose waiters may need waking.
#[derive(Debug)]
pub(crate) struct Look {
    pub(crate) place: Place,
    /// Limits the check to a client that has just blocked. Other readers of the same stream have
    /// already been checked.
    only: Option<WaiterId>,
}

impl Waiting {
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(crate) fn is_touched(&self) -> bool {
        !self.touched.is_empty() || !self.fresh.is_empty() || self.is_all_touched
    }

    /// Takes the pending checks.
    pub(crate) fn take_looks(&mut self) -> Vec<Look> {
        let mut looks = Vec::new();
        for client in std::mem::take(&mut self.fresh) {
            let places = self.clients.get(&client).into_iter().flatten().cloned();
            looks.extend(places.map(|place| Look { place, only: Some(client) }));
        }
        if std::mem::take(&mut self.is_all_touched) {
            // Sorted, to keep the simulation deterministic.
            self.touched.extend(self.keys.keys().cloned().collect::<BTreeSet<_>>());
        }
        let touched = std::mem::take(&mut self.touched).into_iter();
        looks.extend(touched.map(|place| Look { place, only: None }));
        looks
    }

    /// Registers a blocked client of `shard`, replacing any earlier registration. It is checked at
    /// once, since elements may have arrived in the meantime.
    pub(crate) fn add(&mut self, shard: u16, wanted: &Wanted) {
        self.forget((shard, wanted.client));
        let Wanted { conn, client, since_ms, db, .. } = *wanted;
        self.fresh.push((shard, client));
        for (key, wish) in &wanted.keys {
            let place = (db, key.0[..].into());
            self.clients.entry((shard, client)).or_default().push(place.clone());
            let waiters = self.keys.entry(place).or_default();
            let order = |other: &Waiter| (other.since_ms, other.client) < (since_ms, client);
            let wish = wish.clone();
            let waiter = Waiter { shard, conn, client, since_ms, wish, is_called: false };
            waiters.insert(waiters.partition_point(order), waiter);
        }
    }

    /// Removes a client. Its keys are checked again, because the element that it was woken for may
    /// still be there.
    pub(crate) fn forget(&mut self, client: WaiterId) {
        for place in self.clients.remove(&client).unwrap_or_default() {
            if let Some(waiters) = self.keys.get_mut(&place) {
                waiters.retain(|waiter| (waiter.shard, waiter.client) != client);
                if waiters.is_empty() {
                    self.keys.remove(&place);
                } else {
                    self.touched.insert(place);
                }
            }
        }
    }

    /// Removes all clients of these shards.
    pub(crate) fn forget_shards(&mut self, shards: &Range<u16>) {
        let lost = self.clients.keys().filter(|(shard, _)| shards.contains(shard));
        // Sorted, to keep the simulation deterministic.
        lost.copied().collect::<BTreeSet<_>>().into_iter().for_each(|client| self.forget(client));
    }

    /// Records that a key was changed or removed.
    pub(crate) fn changed(&mut self, db: u8, key: &[u8]) {
        let place = (db, key.into());
        if self.keys.contains_key(&place) {
            self.touched.insert(place);
        }
    }

    /// Records that keys were flushed or databases swapped.
    pub(crate) fn all_changed(&mut self) {
        self.is_all_touched = !self.is_empty();
    }

    /// Returns the waiters to wake. `available` gives how many clients with a condition can be
    /// served. If they compete for elements, the longest-waiting have priority, including any that
    /// have already been woken.
    pub(crate) fn call(&mut self, look: &Look, available: impl Fn(&Wish) -> u64) -> Vec<Waiter> {
        let Some(waiters) = self.keys.get_mut(&look.place) else { return Vec::new() };
        let (mut left, mut called) = (HashMap::new(), Vec::new());
        for waiter in waiters.iter_mut() {
            let is_meant = look.only.is_none_or(|only| (waiter.shard, waiter.client) == only);
            let is_for_it = if waiter.wish.is_shared_out() {
                let left = left.entry(&waiter.wish).or_insert_with(|| available(&waiter.wish));
                let is_for_it = *left > 0;
                *left = left.saturating_sub(1);
                is_for_it
            } else {
                is_meant && !waiter.is_called && available(&waiter.wish) > 0
            };
            if is_for_it && !waiter.is_called {
                waiter.is_called = true;
                called.push(waiter.clone());
            }
        }
        called
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn wanted(client: u64, since_ms: u64, wish: &Wish, keys: &[&[u8]]) -> Wanted {
        let keys = keys.iter().map(|key| (Shared(Arc::from(*key)), wish.clone())).collect();
        Wanted { conn: ConnId::new(client as u32, 1), client, since_ms, db: 0, keys }
    }

    fn call(waiting: &mut Waiting, wish: &Wish, count: u64) -> Vec<u64> {
        let look = Look { place: (0, b"a"[..].into()), only: None };
        let called = waiting.call(&look, |other| if other == wish { count } else { 0 });
        called.iter().map(|waiter| waiter.client).collect()
    }

    #[test]
    fn longest_waiting_client_is_woken_first() {
        let (mut waiting, list) = (Waiting::default(), Wish::Element(4));
        waiting.add(0, &wanted(7, 20, &list, &[b"a", b"b"]));
        waiting.add(0, &wanted(9, 10, &list, &[b"a"]));
        assert_eq!(waiting.take_looks().len(), 3);
        waiting.changed(1, b"a");
        assert!(!waiting.is_touched());
        waiting.changed(0, b"b");
        waiting.changed(0, b"a");
        waiting.changed(0, b"b");
        let touched: Vec<_> = waiting.take_looks().into_iter().map(|look| look.place.1).collect();
        assert_eq!(touched, [b"b"[..].into(), b"a"[..].into()]);
        assert_eq!(call(&mut waiting, &Wish::Element(6), 9), [0; 0]);
        assert_eq!(call(&mut waiting, &list, 1), [9]);
        // That element is reserved for the woken client.
        assert_eq!(call(&mut waiting, &list, 1), [0; 0]);
        assert_eq!(call(&mut waiting, &list, 2), [7]);
        waiting.take_looks();
        // The next waiter must be checked for any elements left over.
        waiting.forget((0, 9));
        assert!(waiting.is_touched());
        waiting.forget((0, 7));
        assert!(waiting.is_empty() && waiting.clients.is_empty());
    }

    #[test]
    fn clients_of_two_nodes_may_have_the_same_id() {
        let (mut waiting, list) = (Waiting::default(), Wish::Element(4));
        for shard in [2, 3, 4] {
            waiting.add(shard, &wanted(7, shard.into(), &list, &[b"a"]));
        }
        waiting.forget((3, 7));
        assert_eq!(call(&mut waiting, &list, 1), [7]);
        // The element that was meant for a lost node goes to the next client.
        waiting.forget_shards(&(2..4));
        assert_eq!(call(&mut waiting, &list, 1), [7]);
        waiting.forget((4, 7));
        assert!(waiting.is_empty() && waiting.clients.is_empty());
    }

    #[test]
    fn stream_entry_wakes_all_readers_and_one_consumer_per_group() {
        let (mut waiting, group) = (Waiting::default(), Wish::News(b"g".to_vec()));
        let after = Wish::After(b"0-1".to_vec());
        for client in 1..=2 {
            waiting.add(0, &wanted(client, client, &after, &[b"a"]));
            waiting.add(0, &wanted(client + 2, client, &group, &[b"a"]));
        }
        assert_eq!(call(&mut waiting, &after, 1), [1, 2]);
        assert_eq!(call(&mut waiting, &group, 1), [3]);
        // A client that blocks again is woken again.
        waiting.add(0, &wanted(2, 2, &after, &[b"a"]));
        assert_eq!(call(&mut waiting, &after, 1), [2]);
    }
}
