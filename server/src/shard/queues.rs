//! The lists and streams of a shard that may be queues, so that monitoring needs no scan of all keys.
//!
//! A key is listed when it is written. If the list is full, the shorter half is dropped at the next tick:
//! a backlog stays, and a busy queue returns with its next write.

use hashbrown::HashSet;
use velodrome_collections::Kind;
use velodrome_engine::{Cause, Change, Effect};

const LISTED_MAX: usize = 1024;
/// Longer keys are not listed.
const KEY_LEN_MAX: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Queues {
    /// By database.
    keys: Vec<HashSet<Box<[u8]>>>,
    len: usize,
    evicted: u64,
}

impl Queues {
    #[inline]
    pub(crate) fn record(&mut self, effect: &Effect<'_>) {
        match effect.change {
            Change::Written { key, tag, .. } | Change::Edited { key, tag, .. }
                if tag == Kind::List.tag() || tag == Kind::Stream.tag() =>
            {
                self.add(effect.db, key);
            }
            Change::Removed { key, cause: Cause::Evicted } if self.len > 0 => {
                self.evicted += u64::from(self.remove(effect.db, key));
            }
            _ => {}
        }
    }

    #[inline(never)]
    fn add(&mut self, db: u8, key: &[u8]) {
        if self.is_full() || key.len() > KEY_LEN_MAX {
            return;
        }
        self.keys.resize_with(self.keys.len().max(usize::from(db) + 1), HashSet::new);
        let keys = &mut self.keys[usize::from(db)];
        if !keys.contains(key) {
            keys.insert(key.into());
            self.len += 1;
        }
    }

    /// Returns whether the key was listed.
    #[inline(never)]
    pub(crate) fn remove(&mut self, db: u8, key: &[u8]) -> bool {
        let was_listed = self.keys.get_mut(usize::from(db)).is_some_and(|keys| keys.remove(key));
        self.len -= usize::from(was_listed);
        was_listed
    }

    pub(crate) fn is_full(&self) -> bool {
        self.len == LISTED_MAX
    }

    /// The listed keys with their databases. Some may be gone, or have another type by now.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (u8, &[u8])> {
        (0..).zip(&self.keys).flat_map(|(db, keys)| keys.iter().map(move |key| (db, &**key)))
    }

    /// How many listed keys were evicted.
    pub(crate) fn evicted(&self) -> u64 {
        self.evicted
    }

    pub(crate) fn reset_evicted(&mut self) {
        self.evicted = 0;
    }
}
