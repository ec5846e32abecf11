//! The near cache: values cached in this process until the server invalidates them (`CLIENT
//! TRACKING`).
//!
//! **An invalidated value is never stored.** A value and its invalidation arrive in that order on
//! one connection, but the task awaiting the value may run after the invalidation has been
//! processed. So a reader inserts a token before it sends its request, or shares that of an
//! overlapping read. An invalidation removes the token, and a value is stored only if its reader's
//! token is still there.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use lru::LruCache;
use redis::{PushInfo, PushKind, Value};
use xxhash_rust::xxh3::xxh3_64;

use crate::entry::Entry;
use crate::lock;

/// How long a value is served without revalidation. A silent network failure loses invalidations.
const AGE_MAX: Duration = Duration::from_secs(10);
/// Memory overhead per entry.
const OVERHEAD_BYTES: usize = 200;
/// No value may be larger than its stripe.
const STRIPE_BYTES_MIN: usize = 2 << 20;
const STRIPES_MAX: usize = 64;

/// The near cache. That of redis-rs 1.8 is not used: if a value and its invalidation arrive
/// together, it keeps the stale value until it expires.
pub(crate) struct NearCache {
    /// Each has the keys of some hashes, so that threads seldom meet at a mutex.
    stripes: Box<[Mutex<Entries>]>,
}

/// The alignment keeps two stripes out of one cache line.
#[repr(align(128))]
struct Entries {
    by_key: LruCache<String, EntryState>,
    bytes: usize,
    bytes_max: usize,
    reads: u64,
    hits: u64,
}

enum EntryState {
    /// Reads are in flight; contains their token.
    Pending(u64),
    Cached {
        entry: Arc<Entry>,
        expires_at: Instant,
    },
}

impl NearCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let count = (bytes_max / STRIPE_BYTES_MIN).clamp(1, STRIPES_MAX);
        let bytes_max = bytes_max / count;
        let stripe =
            |_| Entries { by_key: LruCache::unbounded(), bytes: 0, bytes_max, reads: 0, hits: 0 };
        Self { stripes: (0..count).map(stripe).map(Mutex::new).collect() }
    }

    /// Returns an entry, and counts a hit.
    pub(crate) fn get(&self, key: &str, now: Instant) -> Option<Arc<Entry>> {
        let mut entries = self.lock(key);
        let entry = match entries.by_key.get(key)? {
            EntryState::Cached { entry, expires_at } if now < *expires_at => Arc::clone(entry),
            _ => return None,
        };
        entries.hits += 1;
        Some(entry)
    }

    pub(crate) fn hits(&self) -> u64 {
        self.stripes.iter().map(|stripe| lock(stripe).hits).sum()
    }

    /// Returns the token for a read that is about to be sent.
    pub(crate) fn begin_read(&self, key: &str, now: Instant) -> u64 {
        let mut entries = self.lock(key);
        entries.reads += 1;
        let token = entries.reads;
        match entries.by_key.peek(key) {
            // A new token would void the earlier reads, and those of a hot key always overlap.
            Some(EntryState::Pending(shared)) => return *shared,
            Some(EntryState::Cached { expires_at, .. }) if now < *expires_at => return token,
            _ => {}
        }
        entries.put(key, EntryState::Pending(token));
        token
    }

    /// Stores the result of a read, unless the key was invalidated since `begin_read`.
    pub(crate) fn finish_read(&self, key: &str, token: u64, entry: &Arc<Entry>, now: Instant) {
        let mut entries = self.lock(key);
        if matches!(entries.by_key.peek(key), Some(EntryState::Pending(it)) if *it == token) {
            entries.put(
                key,
                EntryState::Cached { entry: Arc::clone(entry), expires_at: now + AGE_MAX },
            );
        }
    }

    pub(crate) fn invalidate(&self, key: &str) {
        self.lock(key).remove(key);
    }

    pub(crate) fn clear(&self) {
        for mut entries in self.stripes.iter().map(lock) {
            entries.by_key.clear();
            entries.bytes = 0;
        }
    }

    /// Handles a push message from the tracking connection, through which all entries were read.
    pub(crate) fn handle_push(&self, push: &PushInfo) {
        match (&push.kind, &push.data[..]) {
            (PushKind::Invalidate, [Value::Array(keys)]) => {
                for key in keys {
                    // This client reads only UTF-8 keys.
                    if let Value::BulkString(key) = key
                        && let Ok(key) = str::from_utf8(key)
                    {
                        self.invalidate(key);
                    }
                }
            }
            (PushKind::Invalidate | PushKind::Disconnection, _) => self.clear(),
            _ => {}
        }
    }

    fn lock(&self, key: &str) -> MutexGuard<'_, Entries> {
        lock(&self.stripes[xxh3_64(key.as_bytes()) as usize % self.stripes.len()])
    }
}

impl Entries {
    /// Inserts or replaces an entry, then evicts in LRU order until the near cache fits its limit.
    fn put(&mut self, key: &str, state: EntryState) {
        let bytes = entry_bytes(key, &state);
        if bytes > self.bytes_max {
            // It would evict all other entries, and then itself.
            return self.remove(key);
        }
        self.bytes += bytes;
        if let Some((key, old)) = self.by_key.push(key.to_owned(), state) {
            self.bytes -= entry_bytes(&key, &old);
        }
        while self.bytes > self.bytes_max
            && let Some((key, state)) = self.by_key.pop_lru()
        {
            self.bytes -= entry_bytes(&key, &state);
        }
    }

    fn remove(&mut self, key: &str) {
        if let Some(state) = self.by_key.pop(key) {
            self.bytes -= entry_bytes(key, &state);
        }
    }
}

fn entry_bytes(key: &str, state: &EntryState) -> usize {
    let value = match state {
        EntryState::Cached { entry, .. } => entry.value.as_ref().map_or(0, Vec::len),
        EntryState::Pending(_) => 0,
    };
    OVERHEAD_BYTES + key.len() + value
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::Decoded;

    fn entry(len: usize) -> Arc<Entry> {
        Arc::new(Entry {
            fresh_until_ms: 0,
            value: Some(vec![0; len]),
            decoded: Decoded::default(),
        })
    }

    fn invalidation(keys: &[&str]) -> PushInfo {
        let keys = keys.iter().map(|key| Value::BulkString(key.as_bytes().to_vec())).collect();
        PushInfo { kind: PushKind::Invalidate, data: vec![Value::Array(keys)] }
    }

    #[test]
    fn a_value_invalidated_during_its_read_is_not_stored() {
        let near = NearCache::new(10_000);
        let now = Instant::now();
        let read = |key: &str, meanwhile: &dyn Fn()| {
            let token = near.begin_read(key, now);
            meanwhile();
            near.finish_read(key, token, &entry(1), now);
            near.get(key, now).is_some()
        };
        assert!(read("a", &|| {}));
        assert!(!read("a", &|| near.handle_push(&invalidation(&["b", "a"]))));
        assert!(read("a", &|| near.handle_push(&invalidation(&["b"]))));
        assert!(!read("a", &|| near.invalidate("a")));
        let flushed = PushInfo { kind: PushKind::Invalidate, data: vec![Value::Nil] };
        assert!(!read("a", &|| near.handle_push(&flushed)));
        let lost = PushInfo { kind: PushKind::Disconnection, data: Vec::new() };
        assert!(!read("a", &|| near.handle_push(&lost)));
        assert!(read("a", &|| assert!(read("a", &|| {}))));
        assert!(near.get("a", now + AGE_MAX).is_none(), "entries expire after AGE_MAX");
    }

    #[test]
    fn a_key_is_stored_while_its_reads_overlap() {
        let (near, now) = (NearCache::new(10_000), Instant::now());
        let (first, _second) = (near.begin_read("a", now), near.begin_read("a", now));
        near.finish_read("a", first, &entry(1), now);
        let third = near.begin_read("a", now);
        assert!(near.get("a", now).is_some(), "a late reader does not evict it");
        near.invalidate("a");
        near.begin_read("a", now);
        for token in [first, third] {
            near.finish_read("a", token, &entry(1), now);
            assert!(near.get("a", now).is_none(), "the read began before the invalidation");
        }
    }

    #[test]
    fn an_oversized_value_evicts_nothing() {
        let (near, now) = (NearCache::new(10_000), Instant::now());
        for (key, len) in [("small", 1), ("large", 10_000)] {
            near.finish_read(key, near.begin_read(key, now), &entry(len), now);
        }
        assert!(near.get("small", now).is_some() && near.get("large", now).is_none());
    }

    #[test]
    fn memory_is_bounded() {
        let near = NearCache::new(10_000);
        let now = Instant::now();
        for i in 0..1000 {
            let key = format!("{}", i % 100);
            let token = near.begin_read(&key, now);
            near.finish_read(&key, token, &entry(i), now);
            let entries = near.lock("");
            let sum: usize =
                entries.by_key.iter().map(|(key, state)| entry_bytes(key, state)).sum();
            assert_eq!(entries.bytes, sum);
            assert!(sum <= 10_000);
        }
        assert!(near.get("99", now).is_some());
        near.invalidate("99");
        near.clear();
        assert_eq!(near.lock("").bytes, 0);
    }
}
