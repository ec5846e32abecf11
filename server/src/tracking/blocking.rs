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
use velodrome_data::WaitCondition;
use velodrome_net::ConnId;

use super::SharedBytes;

/// The keys of one shard that a client blocks on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct BlockRequest {
    pub(crate) conn: ConnId,
    pub(crate) client: u64,
    pub(crate) since_ms: u64,
    pub(crate) db: u8,
    pub(crate) keys: Vec<(SharedBytes, WaitCondition)>,
}

/// A client blocked on a key.
#[derive(Clone, Debug)]
pub(crate) struct Waiter {
    pub(crate) shard: u16,
    pub(crate) conn: ConnId,
    pub(crate) client: u64,
    since_ms: u64,
    condition: WaitCondition,
    is_woken: bool,
}

/// Identifies a blocked client by its shard's address and its id, which is unique only within its
/// node.
pub(crate) type WaiterId = (u16, u64);

/// A key with its database.
type DbKey = (u8, Box<[u8]>);

/// The clients blocked on one shard's keys.
#[derive(Debug, Default)]
pub(crate) struct BlockedClients {
    /// The waiters of each key, longest-waiting first.
    keys: HashMap<DbKey, Vec<Waiter>>,
    /// The keys that each client is blocked on.
    clients: HashMap<WaiterId, Vec<DbKey>>,
    /// Clients that have just blocked.
    newly_blocked: Vec<WaiterId>,
    /// Keys that may be ready, in the order in which they changed.
    touched: IndexSet<DbKey>,
    /// Any key may have changed.
    is_all_touched: bool,
}

/// A key whose waiters may need waking.
#[derive(Debug)]
pub(crate) struct WakeCheck {
    pub(crate) db_key: DbKey,
    /// Limits the check to a client that has just blocked. Other readers of the same stream have
    /// already been checked.
    only: Option<WaiterId>,
}

impl BlockedClients {
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(crate) fn is_touched(&self) -> bool {
        !self.touched.is_empty() || !self.newly_blocked.is_empty() || self.is_all_touched
    }

    /// Takes the pending checks of whether blocked clients (BLPOP, XREAD and the like) can be
    /// served.
    pub(crate) fn take_checks(&mut self) -> Vec<WakeCheck> {
        let mut checks = Vec::new();
        for client in std::mem::take(&mut self.newly_blocked) {
            let db_keys = self.clients.get(&client).into_iter().flatten().cloned();
            checks.extend(db_keys.map(|db_key| WakeCheck { db_key, only: Some(client) }));
        }
        if std::mem::take(&mut self.is_all_touched) {
            // Sorted, to keep the simulation deterministic.
            self.touched.extend(self.keys.keys().cloned().collect::<BTreeSet<_>>());
        }
        let touched = std::mem::take(&mut self.touched).into_iter();
        checks.extend(touched.map(|db_key| WakeCheck { db_key, only: None }));
        checks
    }

    /// Registers a blocked client of `shard`, replacing any earlier registration. It is checked at
    /// once, since elements may have arrived in the meantime.
    pub(crate) fn add(&mut self, shard: u16, request: &BlockRequest) {
        self.forget((shard, request.client));
        let BlockRequest { conn, client, since_ms, db, .. } = *request;
        self.newly_blocked.push((shard, client));
        for (key, condition) in &request.keys {
            let db_key = (db, key.0[..].into());
            self.clients.entry((shard, client)).or_default().push(db_key.clone());
            let waiters = self.keys.entry(db_key).or_default();
            let order = |other: &Waiter| (other.since_ms, other.client) < (since_ms, client);
            let condition = condition.clone();
            let waiter = Waiter { shard, conn, client, since_ms, condition, is_woken: false };
            waiters.insert(waiters.partition_point(order), waiter);
        }
    }

    /// Unregisters a blocked client. Its keys are checked again, because the element that it was
    /// woken for may still be there.
    pub(crate) fn forget(&mut self, client: WaiterId) {
        for db_key in self.clients.remove(&client).unwrap_or_default() {
            if let Some(waiters) = self.keys.get_mut(&db_key) {
                waiters.retain(|waiter| (waiter.shard, waiter.client) != client);
                if waiters.is_empty() {
                    self.keys.remove(&db_key);
                } else {
                    self.touched.insert(db_key);
                }
            }
        }
    }

    /// Unregisters all blocked clients of these shards.
    pub(crate) fn forget_shards(&mut self, shards: &Range<u16>) {
        let lost = self.clients.keys().filter(|(shard, _)| shards.contains(shard));
        // Sorted, to keep the simulation deterministic.
        lost.copied().collect::<BTreeSet<_>>().into_iter().for_each(|client| self.forget(client));
    }

    /// Records that a key was changed or removed, so that the clients blocked on it are checked.
    pub(crate) fn changed(&mut self, db: u8, key: &[u8]) {
        let db_key = (db, key.into());
        if self.keys.contains_key(&db_key) {
            self.touched.insert(db_key);
        }
    }

    /// Records that keys were flushed or databases swapped.
    pub(crate) fn all_changed(&mut self) {
        self.is_all_touched = !self.is_empty();
    }

    /// Returns the waiters to wake. `available` gives how many clients with a condition can be
    /// served. If they compete for elements, the longest-waiting have priority, including any that
    /// have already been woken.
    pub(crate) fn wake(
        &mut self,
        check: &WakeCheck,
        available: impl Fn(&WaitCondition) -> u64,
    ) -> Vec<Waiter> {
        let Some(waiters) = self.keys.get_mut(&check.db_key) else { return Vec::new() };
        let (mut remaining, mut woken) = (HashMap::new(), Vec::new());
        for waiter in waiters.iter_mut() {
            let is_selected = check.only.is_none_or(|only| (waiter.shard, waiter.client) == only);
            let can_serve = if waiter.condition.is_consuming() {
                let remaining = remaining
                    .entry(&waiter.condition)
                    .or_insert_with(|| available(&waiter.condition));
                let can_serve = *remaining > 0;
                *remaining = remaining.saturating_sub(1);
                can_serve
            } else {
                is_selected && !waiter.is_woken && available(&waiter.condition) > 0
            };
            if can_serve && !waiter.is_woken {
                waiter.is_woken = true;
                woken.push(waiter.clone());
            }
        }
        woken
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn request(
        client: u64,
        since_ms: u64,
        condition: &WaitCondition,
        keys: &[&[u8]],
    ) -> BlockRequest {
        let keys =
            keys.iter().map(|key| (SharedBytes(Arc::from(*key)), condition.clone())).collect();
        BlockRequest { conn: ConnId::new(client as u32, 1), client, since_ms, db: 0, keys }
    }

    fn wake(waiting: &mut BlockedClients, condition: &WaitCondition, count: u64) -> Vec<u64> {
        let check = WakeCheck { db_key: (0, b"a"[..].into()), only: None };
        let woken = waiting.wake(&check, |other| if other == condition { count } else { 0 });
        woken.iter().map(|waiter| waiter.client).collect()
    }

    #[test]
    fn longest_waiting_client_is_woken_first() {
        let (mut waiting, list) = (BlockedClients::default(), WaitCondition::Element(4));
        waiting.add(0, &request(7, 20, &list, &[b"a", b"b"]));
        waiting.add(0, &request(9, 10, &list, &[b"a"]));
        assert_eq!(waiting.take_checks().len(), 3);
        waiting.changed(1, b"a");
        assert!(!waiting.is_touched());
        waiting.changed(0, b"b");
        waiting.changed(0, b"a");
        waiting.changed(0, b"b");
        let touched: Vec<_> =
            waiting.take_checks().into_iter().map(|check| check.db_key.1).collect();
        assert_eq!(touched, [b"b"[..].into(), b"a"[..].into()]);
        assert_eq!(wake(&mut waiting, &WaitCondition::Element(6), 9), [0; 0]);
        assert_eq!(wake(&mut waiting, &list, 1), [9]);
        // That element is reserved for the woken client.
        assert_eq!(wake(&mut waiting, &list, 1), [0; 0]);
        assert_eq!(wake(&mut waiting, &list, 2), [7]);
        waiting.take_checks();
        // The next waiter must be checked for any elements left over.
        waiting.forget((0, 9));
        assert!(waiting.is_touched());
        waiting.forget((0, 7));
        assert!(waiting.is_empty() && waiting.clients.is_empty());
    }

    #[test]
    fn clients_of_two_nodes_may_have_the_same_id() {
        let (mut waiting, list) = (BlockedClients::default(), WaitCondition::Element(4));
        for shard in [2, 3, 4] {
            waiting.add(shard, &request(7, shard.into(), &list, &[b"a"]));
        }
        waiting.forget((3, 7));
        assert_eq!(wake(&mut waiting, &list, 1), [7]);
        // The element that was meant for a lost node goes to the next client.
        waiting.forget_shards(&(2..4));
        assert_eq!(wake(&mut waiting, &list, 1), [7]);
        waiting.forget((4, 7));
        assert!(waiting.is_empty() && waiting.clients.is_empty());
    }

    #[test]
    fn stream_entry_wakes_all_readers_and_one_consumer_per_group() {
        let (mut waiting, group) =
            (BlockedClients::default(), WaitCondition::Undelivered(b"g".to_vec()));
        let after = WaitCondition::EntriesAfter(b"0-1".to_vec());
        for client in 1..=2 {
            waiting.add(0, &request(client, client, &after, &[b"a"]));
            waiting.add(0, &request(client + 2, client, &group, &[b"a"]));
        }
        assert_eq!(wake(&mut waiting, &after, 1), [1, 2]);
        assert_eq!(wake(&mut waiting, &group, 1), [3]);
        // A client that blocks again is woken again.
        waiting.add(0, &request(2, 2, &after, &[b"a"]));
        assert_eq!(wake(&mut waiting, &after, 1), [2]);
    }
}
