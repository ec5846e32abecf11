use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::Serialize;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use xxhash_rust::xxh3::xxh3_64;

use crate::entry::Entry;
use crate::{BoxError, Cache, Error, Ttl, lock};

/// Most keys that may be queued for the source.
const KEYS_MAX: usize = 10_000;
/// Number of lock stripes, and so the most keys that can be written concurrently.
const STRIPES: usize = 64;

type Save<T> = dyn Fn(Vec<(String, T)>) -> Saved + Send + Sync;
type Saved = Pin<Box<dyn Future<Output = Result<(), Error>> + Send>>;

/// A write-behind queue: writes go to the cache immediately and to the source later, in batches.
///
/// Writes to one key are coalesced, so only the last reaches the source. A failed batch is retried
/// with the next one, so `save` must be idempotent and must not fail permanently because of one
/// value. Once 10,000 keys are queued, [`set`](Self::set) rejects new keys. Write each key from one
/// process only, because writes from different processes are not ordered.
///
/// **A crash loses the writes of the last interval.** Call [`close`](Self::close) before the
/// process exits.
pub struct WriteBehind<T> {
    queue: Arc<Queue<T>>,
    /// Dropping this stops the background flush task.
    open: oneshot::Sender<()>,
    task: JoinHandle<Result<(), Error>>,
}

struct Queue<T> {
    cache: Cache,
    /// Striped locks, held while writing, so that the queue and the cache agree on a key's last
    /// value.
    stripes: [tokio::sync::Mutex<()>; STRIPES],
    waiting: Mutex<Waiting<T>>,
    /// Held while saving, so that an older value never overtakes a newer one.
    saving: tokio::sync::Mutex<()>,
    save: Box<Save<T>>,
}

struct Waiting<T> {
    /// The sequence number of the latest write.
    writes: u64,
    /// The latest value of each key, with its sequence number.
    by_key: HashMap<String, (u64, T)>,
}

impl<T: Serialize + Clone + Send + 'static> WriteBehind<T> {
    pub(crate) fn new<E, F>(
        cache: Cache,
        every: Duration,
        save: impl Fn(Vec<(String, T)>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        E: Into<BoxError>,
        F: Future<Output = Result<(), E>> + Send + 'static,
    {
        let save = move |batch| -> Saved {
            let saved = save(batch);
            Box::pin(async { saved.await.map_err(Error::source) })
        };
        let queue = Arc::new(Queue::new(cache, Box::new(save)));
        let (open, mut closed) = oneshot::channel();
        let saver = Arc::clone(&queue);
        let task = tokio::spawn(async move {
            loop {
                let is_last = tokio::time::timeout(every, &mut closed).await.is_ok();
                // Flush in a separate task, so that a panic in `save` does not end this one.
                let saved = tokio::spawn(Arc::clone(&saver).flush()).await.unwrap_or_else(panicked);
                if let Err(error) = &saved {
                    tracing::warn!(%error, waiting = saver.len(), "write-behind flush failed; writes stay queued");
                }
                if is_last {
                    saver.discard().await;
                    return saved;
                }
            }
        });
        Self { queue, open, task }
    }

    /// Caches a value and queues it for the source. If the cache evicts it before it is saved,
    /// readers see the old value until the next flush.
    pub async fn set(&self, key: &str, value: T, ttl: impl Into<Ttl>) -> Result<(), Error> {
        let _stripe = self.queue.stripe(key).lock().await;
        self.queue.push(key, value.clone())?;
        // The value is queued for the source even if the cache is unavailable.
        let _ = self.queue.cache.set(key, &value, ttl).await;
        Ok(())
    }

    /// Saves all queued writes now.
    pub async fn flush(&self) -> Result<(), Error> {
        Arc::clone(&self.queue).flush().await
    }

    /// Saves all queued writes and stops the background task. On error, unsaved writes are lost.
    pub async fn close(self) -> Result<(), Error> {
        drop(self.open);
        self.task.await.unwrap_or_else(panicked)
    }

    /// The number of keys queued for the source.
    pub fn waiting(&self) -> usize {
        self.queue.len()
    }
}

impl<T: Serialize + Clone + Send + 'static> Queue<T> {
    fn new(cache: Cache, save: Box<Save<T>>) -> Self {
        Self {
            cache,
            stripes: std::array::from_fn(|_| Default::default()),
            waiting: Mutex::new(Waiting { writes: 0, by_key: HashMap::new() }),
            saving: tokio::sync::Mutex::default(),
            save,
        }
    }

    fn stripe(&self, key: &str) -> &tokio::sync::Mutex<()> {
        &self.stripes[xxh3_64(key.as_bytes()) as usize % STRIPES]
    }

    fn push(&self, key: &str, value: T) -> Result<(), Error> {
        let mut waiting = lock(&self.waiting);
        if waiting.by_key.len() >= KEYS_MAX && !waiting.by_key.contains_key(key) {
            return Err(Error::Full(KEYS_MAX));
        }
        waiting.writes += 1;
        let write = waiting.writes;
        waiting.by_key.insert(key.to_owned(), (write, value));
        Ok(())
    }

    /// Saves all queued writes. A value is dequeued only after it has been saved, so cancelling
    /// this future loses nothing.
    async fn flush(self: Arc<Self>) -> Result<(), Error> {
        let _saving = self.saving.lock().await;
        let (last, batch) = {
            let waiting = lock(&self.waiting);
            let batch = waiting.by_key.iter().map(|(key, (_, value))| (key.clone(), value.clone()));
            (waiting.writes, batch.collect::<Vec<_>>())
        };
        if batch.is_empty() {
            return Ok(());
        }
        let keys: Vec<String> = batch.iter().map(|(key, _)| key.clone()).collect();
        (self.save)(batch).await?;
        let mut dequeues = JoinSet::new();
        for key in keys {
            dequeues.spawn(Arc::clone(&self).dequeue(key, last));
        }
        while dequeues.join_next().await.is_some() {}
        Ok(())
    }

    /// Dequeues a saved key, unless it has a write after `last`, and removes from the cache what a
    /// reader has loaded from the source before the save.
    async fn dequeue(self: Arc<Self>, key: String, last: u64) {
        let _stripe = self.stripe(&key).lock().await;
        let saved = match lock(&self.waiting).by_key.get(&key) {
            Some((write, value)) if *write <= last => Entry::new(Some(value)),
            _ => return,
        };
        match saved {
            Ok(saved) => self.cache.reconcile(&key, saved.value).await,
            Err(_) => _ = self.cache.remove(&key).await,
        }
        lock(&self.waiting).by_key.remove(&key);
    }

    /// Removes the unsaved values from the cache, because the source will never have them.
    async fn discard(&self) {
        let keys: Vec<String> = lock(&self.waiting).by_key.drain().map(|(key, _)| key).collect();
        for key in keys {
            let _ = self.cache.remove(&key).await;
        }
    }

    fn len(&self) -> usize {
        lock(&self.waiting).by_key.len()
    }
}

/// Converts a panic in a task that writes to the source into an error.
pub(crate) fn panicked(_: tokio::task::JoinError) -> Result<(), Error> {
    Err(Error::source("the writer has panicked"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_queue_is_bounded() {
        let queue = Queue::new(Cache::in_memory(), Box::new(|_| Box::pin(async { Ok(()) })));
        for i in 0..KEYS_MAX {
            queue.push(&i.to_string(), i).unwrap();
        }
        assert!(matches!(queue.push("one more", 0), Err(Error::Full(KEYS_MAX))));
        queue.push("0", 7).expect("this key is already queued");
        assert_eq!(queue.len(), KEYS_MAX);
    }
}
