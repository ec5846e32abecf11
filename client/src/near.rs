//! The near cache: values cached in this process until the server invalidates them (`CLIENT
//! TRACKING`).
//!
//! **An invalidated value is never stored.** A value and its invalidation arrive in that order on
//! one connection, but the task awaiting the value may run after the invalidation has been
//! processed. So each reader inserts a token before it sends its request. An invalidation removes
//! the token, and a value is stored only if its reader's token is still there.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use lru::LruCache;
use redis::{PushInfo, PushKind, Value};

use crate::entry::Entry;

/// How long a value is served without revalidation. A silent network failure loses invalidations.
const AGE_MAX: Duration = Duration::from_secs(10);
/// Memory overhead per entry.
const OVERHEAD_BYTES: usize = 200;

/// The near cache. That of redis-rs 1.8 is not used: if a value and its invalidation arrive
/// together, it keeps the stale value until it expires.
pub(crate) struct Near {
    entries: Mutex<Entries>,
}

struct Entries {
    by_key: LruCache<String, Slot>,
    bytes: usize,
    bytes_max: usize,
    reads: u64,
}

enum Slot {
    /// A read is in flight; contains the token of the latest reader.
    Asked(u64),
    Kept {
        entry: Arc<Entry>,
        until: Instant,
    },
}

impl Near {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let entries = Entries { by_key: LruCache::unbounded(), bytes: 0, bytes_max, reads: 0 };
        Self { entries: Mutex::new(entries) }
    }

    pub(crate) fn get(&self, key: &str, now: Instant) -> Option<Arc<Entry>> {
        match self.lock().by_key.get(key)? {
            Slot::Kept { entry, until } if now < *until => Some(Arc::clone(entry)),
            _ => None,
        }
    }

    /// Inserts a token for a read that is about to be sent.
    pub(crate) fn ask(&self, key: &str) -> u64 {
        let mut entries = self.lock();
        entries.reads += 1;
        let mark = entries.reads;
        entries.put(key, Slot::Asked(mark));
        mark
    }

    /// Stores the result of a read, unless the key was invalidated since `begin_read`.
    pub(crate) fn keep(&self, key: &str, mark: u64, entry: &Arc<Entry>, now: Instant) {
        let mut entries = self.lock();
        if matches!(entries.by_key.peek(key), Some(Slot::Asked(last)) if *last == mark) {
            entries.put(key, Slot::Kept { entry: Arc::clone(entry), until: now + AGE_MAX });
        }
    }

    pub(crate) fn forget(&self, key: &str) {
        self.lock().remove(key);
    }

    pub(crate) fn clear(&self) {
        let mut entries = self.lock();
        entries.by_key.clear();
        entries.bytes = 0;
    }

    /// Handles a push message from the tracking connection, through which all entries were read.
    pub(crate) fn hear(&self, push: &PushInfo) {
        match (&push.kind, &push.data[..]) {
            (PushKind::Invalidate, [Value::Array(keys)]) => {
                let mut entries = self.lock();
                for key in keys {
                    // This client reads only UTF-8 keys.
                    if let Value::BulkString(key) = key
                        && let Ok(key) = str::from_utf8(key)
                    {
                        entries.remove(key);
                    }
                }
            }
            (PushKind::Invalidate | PushKind::Disconnection, _) => self.clear(),
            _ => {}
        }
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entries {
    fn put(&mut self, key: &str, slot: Slot) {
        self.bytes += cost(key, &slot);
        if let Some((key, old)) = self.by_key.push(key.to_owned(), slot) {
            self.bytes -= cost(&key, &old);
        }
        while self.bytes > self.bytes_max
            && let Some((key, slot)) = self.by_key.pop_lru()
        {
            self.bytes -= cost(&key, &slot);
        }
    }

    fn remove(&mut self, key: &str) {
        if let Some(slot) = self.by_key.pop(key) {
            self.bytes -= cost(key, &slot);
        }
    }
}

fn cost(key: &str, slot: &Slot) -> usize {
    let value = match slot {
        Slot::Kept { entry, .. } => entry.value.as_ref().map_or(0, Vec::len),
        Slot::Asked(_) => 0,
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

    fn changed(keys: &[&str]) -> PushInfo {
        let keys = keys.iter().map(|key| Value::BulkString(key.as_bytes().to_vec())).collect();
        PushInfo { kind: PushKind::Invalidate, data: vec![Value::Array(keys)] }
    }

    #[test]
    fn a_value_invalidated_during_its_read_is_not_stored() {
        let near = Near::new(10_000);
        let now = Instant::now();
        let read = |key: &str, meanwhile: &dyn Fn()| {
            let mark = near.ask(key);
            meanwhile();
            near.keep(key, mark, &entry(1), now);
            near.get(key, now).is_some()
        };
        assert!(read("a", &|| {}));
        assert!(!read("a", &|| near.hear(&changed(&["b", "a"]))));
        assert!(read("a", &|| near.hear(&changed(&["b"]))));
        assert!(!read("a", &|| near.forget("a")));
        let flushed = PushInfo { kind: PushKind::Invalidate, data: vec![Value::Nil] };
        assert!(!read("a", &|| near.hear(&flushed)));
        let lost = PushInfo { kind: PushKind::Disconnection, data: Vec::new() };
        assert!(!read("a", &|| near.hear(&lost)));
        // With concurrent readers, the latest one stores its value.
        assert!(read("a", &|| assert!(read("a", &|| {}))));
        assert!(near.get("a", now + AGE_MAX).is_none(), "entries expire after AGE_MAX");
    }

    #[test]
    fn memory_is_bounded() {
        let near = Near::new(10_000);
        let now = Instant::now();
        for i in 0..1000 {
            let key = format!("{}", i % 100);
            let mark = near.ask(&key);
            near.keep(&key, mark, &entry(i), now);
            let entries = near.lock();
            let sum: usize = entries.by_key.iter().map(|(key, slot)| cost(key, slot)).sum();
            assert_eq!(entries.bytes, sum);
            assert!(sum <= 10_000);
        }
        assert!(near.get("99", now).is_some());
        near.forget("99");
        near.clear();
        assert_eq!(near.lock().bytes, 0);
    }
}
