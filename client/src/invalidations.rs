//! Invalidations that the cache has not confirmed.
//!
//! A `SET` or `DEL` that fails may leave the old value in the cache for its whole TTL. So its key is
//! queued, and deleted as soon as the cache responds. This process does not read a queued key.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lru::LruCache;
use redis::cmd;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::error::Error;
use crate::lock;
use crate::store::Store;

/// Most memory for queued keys.
const BYTES_MAX: usize = 64 << 20;
/// Memory overhead per key.
const OVERHEAD_BYTES: usize = 80;
/// Most keys that are deleted concurrently.
const BATCH_MAX: usize = 256;
/// The pause after a failed attempt.
const RETRY_WAIT: Duration = Duration::from_millis(50);
/// How long the attempts continue after the last clone of the `Cache` has been dropped.
const LINGER: Duration = Duration::from_secs(60);

pub(crate) struct Invalidations {
    store: Arc<Store>,
    queue: Mutex<Queue>,
}

struct Queue {
    /// The sequence number of each key's latest failure, in the order of their attempts.
    by_key: LruCache<String, u64>,
    failures: u64,
    bytes: usize,
    /// Keys that did not fit since the queue was last empty.
    dropped: u64,
    /// The background task, which ends when the queue is empty.
    task: Option<tokio::task::JoinHandle<()>>,
}

impl Invalidations {
    pub(crate) fn new(store: Arc<Store>) -> Arc<Self> {
        let by_key = LruCache::unbounded();
        let queue = Mutex::new(Queue { by_key, failures: 0, bytes: 0, dropped: 0, task: None });
        Arc::new(Self { store, queue })
    }

    /// Queues a key for deletion.
    pub(crate) fn push(self: &Arc<Self>, key: &str) {
        let mut queue = lock(&self.queue);
        queue.push(key);
        if queue.task.as_ref().is_none_or(|task| task.is_finished())
            && let Ok(runtime) = Handle::try_current()
        {
            queue.task = Some(runtime.spawn(Arc::clone(self).repeat()));
        }
    }

    /// The sequence number of the key's latest failure, if it is queued.
    pub(crate) fn pending(&self, key: &str) -> Option<u64> {
        lock(&self.queue).by_key.peek(key).copied()
    }

    /// Dequeues a key that has been overwritten, unless it has failed again since `failure`.
    pub(crate) fn confirm(&self, key: &str, failure: u64) {
        let mut queue = lock(&self.queue);
        if queue.by_key.peek(key) == Some(&failure) {
            queue.by_key.pop(key);
            queue.bytes -= OVERHEAD_BYTES + key.len();
        }
    }

    /// Deletes the key now if it is queued. After an error, its cached value must not be used.
    pub(crate) async fn settle(&self, key: &str) -> Result<(), Error> {
        let Some(failure) = self.pending(key) else { return Ok(()) };
        match self.store.run(cmd("DEL").arg(key)).await {
            Ok(_) => {}
            Err(error) if error.is_permanent() => {
                tracing::error!(key, %error, "cannot invalidate a key; it may be stale until it expires");
            }
            Err(error) => {
                // Other keys go first, because their nodes may be up.
                lock(&self.queue).by_key.promote(key);
                return Err(error);
            }
        }
        self.confirm(key, failure);
        Ok(())
    }

    /// Deletes queued keys until none is left.
    async fn repeat(self: Arc<Self>) {
        // One key at a time while attempts fail, or they would open the circuit breaker.
        let mut batch_len = 1;
        let mut owned_at = Instant::now();
        while owned_at.elapsed() < LINGER {
            let keys: Vec<String> = {
                let mut queue = lock(&self.queue);
                if queue.by_key.is_empty() {
                    (queue.task, queue.dropped) = (None, 0);
                    return;
                }
                queue.by_key.iter().rev().take(batch_len).map(|(key, _)| key.clone()).collect()
            };
            let mut deletes = JoinSet::new();
            for key in keys {
                let this = Arc::clone(&self);
                deletes.spawn(async move { this.settle(&key).await });
            }
            batch_len = (batch_len * 2).min(BATCH_MAX);
            let mut has_failed = false;
            while let Some(deleted) = deletes.join_next().await {
                has_failed |= !matches!(deleted, Ok(Ok(())));
            }
            if has_failed {
                batch_len = 1;
                tokio::time::sleep(RETRY_WAIT).await;
            }
            if Arc::strong_count(&self) > 1 {
                owned_at = Instant::now();
            }
        }
        let keys = lock(&self.queue).by_key.len();
        tracing::error!(keys, "the client was dropped; keys may be stale until they expire");
    }
}

impl Queue {
    fn push(&mut self, key: &str) {
        self.failures += 1;
        let bytes = self.bytes + OVERHEAD_BYTES + key.len();
        if let Some(failure) = self.by_key.peek_mut(key) {
            *failure = self.failures;
        } else if bytes <= BYTES_MAX {
            self.bytes = bytes;
            self.by_key.push(key.to_owned(), self.failures);
        } else {
            self.dropped += 1;
            if self.dropped.is_power_of_two() {
                tracing::error!(
                    keys = self.dropped,
                    "too many failed invalidations; flush the cache, or keys may be stale until they expire"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Memory;

    fn invalidations() -> Arc<Invalidations> {
        Invalidations::new(Arc::new(Store::Memory(Memory::default())))
    }

    #[test]
    fn an_earlier_success_does_not_confirm_a_later_failure() {
        let invalidations = invalidations();
        invalidations.push("k");
        let first = invalidations.pending("k").unwrap();
        invalidations.push("k");
        invalidations.confirm("k", first);
        invalidations.confirm("k", invalidations.pending("k").expect("still queued"));
        assert_eq!((invalidations.pending("k"), lock(&invalidations.queue).bytes), (None, 0));
    }

    #[test]
    fn the_queue_is_bounded() {
        let invalidations = invalidations();
        lock(&invalidations.queue).bytes = BYTES_MAX - OVERHEAD_BYTES - 1;
        invalidations.push("a");
        invalidations.push("b");
        assert!(invalidations.pending("a").is_some() && invalidations.pending("b").is_none());
    }
}
