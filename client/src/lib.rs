#![doc = include_str!("../README.md")]

mod address;
mod builder;
mod compat;
mod entry;
mod error;
mod flight;
#[cfg(feature = "encryption")]
mod keys;
mod memory;
mod near;
#[cfg(not(feature = "encryption"))]
mod no_keys;
mod pool;
mod stats;
mod ttl;
mod typed;
mod write_behind;

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use redis::{Cmd, Value, cmd};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::{JoinError, JoinSet};
use xxhash_rust::xxh3::xxh3_64;

pub use builder::Builder;
#[allow(deprecated)]
pub use compat::*;
pub use error::{BoxError, Error};
#[cfg(feature = "encryption")]
pub use keys::EncryptionKeys;
pub use pool::Connection;
pub use redis;
pub use stats::Stats;
pub use ttl::Ttl;
pub use typed::Typed;
pub use write_behind::WriteBehind;

use builder::Settings;
use entry::{Entry, is_lease, new_lease, random_fraction, wall_ms};
use flight::{Flights, Outcome};
use memory::Memory;
use near::NearCache;
#[cfg(not(feature = "encryption"))]
use no_keys as keys;
use pool::Pool;
use ttl::TTL_MAX;

/// Backoff range for polling while another process loads a value.
const POLL_BACKOFF_MS: std::ops::RangeInclusive<u64> = 5..=100;

/// A cache client. Clones share their connections.
#[derive(Clone)]
pub struct Cache(Arc<Inner>);

struct Inner {
    store: Store,
    near: Option<(Arc<NearCache>, Pool)>,
    flights: Flights,
    stats: Mutex<Stats>,
    settings: Settings,
}

enum Store {
    Pool(Pool),
    Memory(Memory),
}

impl Store {
    async fn run(&self, command: &Cmd) -> Result<Value, Error> {
        match self {
            Self::Pool(pool) => pool.run(command).await,
            Self::Memory(memory) => {
                // Yield, as a network round trip would.
                tokio::task::yield_now().await;
                Ok(memory.run(command))
            }
        }
    }
}

impl Cache {
    /// Creates a client for an address such as `10.0.0.1` or `redis://:password@10.0.0.1`.
    ///
    /// It connects on first use, so the application can start while the cache is down. One seed
    /// address is enough for a cluster; further comma-separated addresses are fallbacks.
    pub fn new(address: &str) -> Result<Self, Error> {
        Self::builder(address).build()
    }

    /// Like [`Cache::new`], with custom settings.
    pub fn builder(address: &str) -> Builder {
        Builder { address: address.to_owned(), settings: Settings::default() }
    }

    /// An in-process cache for application tests. It needs no server.
    pub fn in_memory() -> Self {
        Self::from_parts(Store::Memory(Memory::default()), None, Settings::default())
    }

    fn open(address: &str, settings: Settings) -> Result<Self, Error> {
        let pool = Pool::new(address, &settings)?;
        let near = (settings.near_bytes > 0).then(|| {
            let near = Arc::new(NearCache::new(settings.near_bytes));
            (Arc::clone(&near), pool.for_near_cache(near))
        });
        Ok(Self::from_parts(Store::Pool(pool), near, settings))
    }

    fn from_parts(store: Store, near: Option<(Arc<NearCache>, Pool)>, settings: Settings) -> Self {
        let (flights, stats) = (Flights::default(), Mutex::default());
        Self(Arc::new(Inner { store, near, flights, stats, settings }))
    }

    /// A handle for values of one type whose keys begin with `prefix`.
    pub fn typed<T>(&self, prefix: &str, ttl: impl Into<Ttl>) -> Typed<T>
    where
        T: Serialize + DeserializeOwned + Send + Sync + 'static,
    {
        Typed::new(self.clone(), prefix, ttl.into())
    }

    /// This client's counters.
    pub fn stats(&self) -> Stats {
        *self.0.stats.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update_stats(&self, mutate: impl FnOnce(&mut Stats)) {
        mutate(&mut self.0.stats.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// A connection of redis-rs, for everything else: lists, sets, sorted sets, scripts and so on.
    ///
    /// Its commands are not retried and have no timeout.
    ///
    /// ```no_run
    /// # use velodrome_client::{Cache, redis};
    /// # async fn example(cache: Cache) -> Result<(), Box<dyn std::error::Error>> {
    /// use redis::AsyncCommands;
    /// let mut connection = cache.connection().await?;
    /// let waiting: usize = connection.lpush("jobs", "a letter").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn connection(&self) -> Result<Connection, Error> {
        match &self.0.store {
            Store::Pool(pool) => pool.connection().await,
            Store::Memory(_) => Err(Error::Setup("an in-memory cache has no connections".into())),
        }
    }

    /// Reads a value. Returns `None` if there is none or this client cannot decrypt it.
    pub async fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, Error> {
        self.read(key).await?.map_or(Ok(None), |entry| entry.get())
    }

    /// Writes a value.
    pub async fn set<T: Serialize + ?Sized>(
        &self,
        key: &str,
        value: &T,
        ttl: impl Into<Ttl>,
    ) -> Result<(), Error> {
        self.write(key, Entry::new(Some(value))?, ttl.into()).await
    }

    /// Stores an entry with `SET`, or deletes the key if the TTL is zero.
    async fn write(&self, key: &str, mut entry: Entry, ttl: Ttl) -> Result<(), Error> {
        match self.set_command(key, &mut entry, ttl) {
            Some(set) => self.mutate(key, &set).await.map(drop),
            None => self.remove(key).await,
        }
    }

    /// Removes a value. Call this after each change to the source; it also prevents an in-flight
    /// load from caching the old value.
    pub async fn remove(&self, key: &str) -> Result<(), Error> {
        self.mutate(key, cmd("DEL").arg(key)).await.map(drop)
    }

    /// Reads several values at once, in the order of their keys.
    pub async fn get_many<T: DeserializeOwned>(
        &self,
        keys: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Vec<Option<T>>, Error> {
        let mut reads = JoinSet::new();
        for (at, key) in keys.into_iter().enumerate() {
            let (cache, key) = (self.clone(), key.into());
            reads.spawn(async move { (at, cache.read(&key).await) });
        }
        let mut values: Vec<Option<T>> = (0..reads.len()).map(|_| None).collect();
        while let Some(read) = reads.join_next().await {
            let (at, entry) = read.map_err(shutdown_error)?;
            values[at] = entry?.map_or(Ok(None), |entry| entry.get())?;
        }
        Ok(values)
    }

    /// Writes several values concurrently. Not atomic: after an error, some may have been written.
    pub async fn set_many<T: Serialize>(
        &self,
        values: impl IntoIterator<Item = (impl Into<String>, T)>,
        ttl: impl Into<Ttl>,
    ) -> Result<(), Error> {
        let (ttl, mut writes) = (ttl.into(), JoinSet::new());
        for (key, value) in values {
            let (cache, key, entry) = (self.clone(), key.into(), Entry::new(Some(&value))?);
            writes.spawn(async move { cache.write(&key, entry, ttl).await });
        }
        while let Some(written) = writes.join_next().await {
            written.map_err(shutdown_error)??;
        }
        Ok(())
    }

    /// Cache-aside: reads a value, or loads it from the source and caches it.
    ///
    /// Only one caller loads a key at a time, across all processes. The others wait for it, at most
    /// for [`Builder::load_timeout`]. A stale value is returned immediately while it is refreshed
    /// in the background. If the cache is unavailable, the value comes from the source.
    pub async fn get_with<T, E, F>(
        &self,
        key: &str,
        ttl: impl Into<Ttl>,
        load: impl FnOnce() -> F + Send + 'static,
    ) -> Result<T, Error>
    where
        T: Serialize + DeserializeOwned + Send + 'static,
        E: Into<BoxError> + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let load = move || async move { load().await.map(Some) };
        self.fetch(key, ttl.into(), load, Entry::required).await
    }

    /// Like [`Cache::get_with`], for values that may not exist in the source. [`Ttl::missing`] sets
    /// how long their absence is cached.
    pub async fn optionally_get_with<T, E, F>(
        &self,
        key: &str,
        ttl: impl Into<Ttl>,
        load: impl FnOnce() -> F + Send + 'static,
    ) -> Result<Option<T>, Error>
    where
        T: Serialize + DeserializeOwned + Send + 'static,
        E: Into<BoxError> + Send + 'static,
        F: Future<Output = Result<Option<T>, E>> + Send + 'static,
    {
        self.fetch(key, ttl.into(), load, Entry::get).await
    }

    /// Reads an entry, loading it on a miss, and converts it with `view`.
    async fn fetch<T, V, E, F>(
        &self,
        key: &str,
        ttl: Ttl,
        load: impl FnOnce() -> F + Send + 'static,
        view: fn(&Entry) -> Result<V, Error>,
    ) -> Result<V, Error>
    where
        T: Serialize + Send + 'static,
        V: 'static,
        E: Into<BoxError> + Send + 'static,
        F: Future<Output = Result<Option<T>, E>> + Send + 'static,
    {
        let (flights, limit) = (&self.0.flights, self.0.settings.load_timeout);
        // An older version of the application may have cached a value that this one cannot decode.
        if let Ok(Some(entry)) = self.read(key).await
            && let Ok(value) = view(&entry)
        {
            if entry.value.is_some()
                && ttl.should_refresh(entry.remaining(wall_ms()), random_fraction)
            {
                flights.join(key, limit, self.clone().refresh(key.to_owned(), ttl, entry, load));
            }
            return Ok(value);
        }
        let is_decodable = move |entry: &Entry| view(entry).is_ok();
        let load = self.clone().load(key.to_owned(), ttl, load, is_decodable);
        view(&*flights.join(key, limit, load).outcome().await?)
    }

    /// Write-through: writes to the source, then to the cache.
    ///
    /// Readers wait meanwhile, so they get the new value. With concurrent writes to one key, the
    /// source's final value is unknown, so nothing is cached. The write continues if the caller is
    /// cancelled, and also if the cache is unavailable; the old value may then be read until it
    /// expires.
    pub async fn write_through<T, E>(
        &self,
        key: &str,
        value: &T,
        ttl: impl Into<Ttl>,
        save: impl Future<Output = Result<(), E>> + Send + 'static,
    ) -> Result<(), Error>
    where
        T: Serialize + ?Sized,
        E: Into<BoxError> + Send + 'static,
    {
        let (cache, key) = (self.clone(), key.to_owned());
        let (entry, ttl) = (Entry::new(Some(value))?, ttl.into());
        let written = tokio::spawn(async move {
            let lease = new_lease();
            let load_timeout_ms = cache.load_timeout_ms();
            let acquire = cmd("SET").arg(&key).arg(&lease).arg("PX").arg(load_timeout_ms).clone();
            let _ = cache.mutate(&key, &acquire).await;
            let saved = save.await.map_err(Error::source);
            if saved.is_err() || !cache.replace(&key, &lease, entry, ttl).await.1 {
                let _ = cache.remove(&key).await;
            }
            saved
        });
        written.await.unwrap_or_else(write_behind::panicked)
    }

    /// Write-behind: returns a queue whose writes are cached immediately and saved to the source in
    /// batches, at intervals of `every`. See [`WriteBehind`].
    pub fn write_behind<T, E, F>(
        &self,
        every: Duration,
        save: impl Fn(Vec<(String, T)>) -> F + Send + Sync + 'static,
    ) -> WriteBehind<T>
    where
        T: Serialize + Clone + Send + 'static,
        E: Into<BoxError>,
        F: Future<Output = Result<(), E>> + Send + 'static,
    {
        WriteBehind::new(self.clone(), every, save)
    }

    /// Loads a missing value from the source, with cache stampede protection: `SET NX GET` stores a
    /// lease in the key, and callers that find another's lease poll for the value.
    async fn load<T, E, F>(
        self,
        key: String,
        ttl: Ttl,
        load: impl FnOnce() -> F,
        is_decodable: impl Fn(&Entry) -> bool,
    ) -> Outcome
    where
        T: Serialize,
        E: Into<BoxError>,
        F: Future<Output = Result<Option<T>, E>>,
    {
        let lease = new_lease();
        let acquire = cmd("SET")
            .arg(&key)
            .arg(&lease)
            .arg("NX")
            .arg("GET")
            .arg("PX")
            .arg(self.load_timeout_ms())
            .clone();
        let mut backoff_ms = *POLL_BACKOFF_MS.start();
        let start = Instant::now();
        let replaced = loop {
            match self.0.store.run(&acquire).await {
                Ok(Value::Nil) => break Some(lease),
                // The command was retried after its first reply was lost.
                Ok(Value::BulkString(found)) if found == lease => break Some(lease),
                Ok(Value::BulkString(found)) if is_lease(&found) => {
                    if start.elapsed() >= self.0.settings.load_timeout / 2 {
                        // Its owner may have died.
                        break Some(found);
                    }
                    tokio::time::sleep(Duration::from_millis(backoff_ms)).await;
                    backoff_ms = (backoff_ms * 2).min(*POLL_BACKOFF_MS.end());
                }
                Ok(Value::BulkString(found)) => match self.decode(&key, &found) {
                    Some(entry) if is_decodable(&entry) => return Ok(Arc::new(entry)),
                    _ => break Some(found),
                },
                _ => break None,
            }
        };
        self.update_stats(|stats| stats.loads += 1);
        let entry =
            load().await.map_err(Error::source).and_then(|value| Entry::new(value.as_ref()));
        match (entry, replaced) {
            (Ok(entry), Some(replaced)) => Ok(self.replace(&key, &replaced, entry, ttl).await.0),
            (Err(error), Some(lease)) if is_lease(&lease) => {
                let _ = self.remove_if(&key, &lease).await;
                Err(error)
            }
            (entry, _) => entry.map(Arc::new),
        }
    }

    /// Refreshes a value while the old one is served, unless another caller holds the refresh lock.
    async fn refresh<T, E, F>(
        self,
        key: String,
        ttl: Ttl,
        old: Arc<Entry>,
        load: impl FnOnce() -> F,
    ) -> Outcome
    where
        T: Serialize,
        E: Into<BoxError>,
        F: Future<Output = Result<Option<T>, E>>,
    {
        let (lock, token) = (format!("{key}:refresh"), new_lease());
        let acquire = cmd("SET")
            .arg(&lock)
            .arg(&token)
            .arg("NX")
            .arg("PX")
            .arg(self.load_timeout_ms())
            .clone();
        if !matches!(self.0.store.run(&acquire).await, Ok(Value::Okay)) {
            return Ok(old);
        }
        let entry = match self.0.store.run(cmd("GET").arg(&key)).await {
            Ok(Value::BulkString(found)) if self.decode(&key, &found).as_ref() == Some(&*old) => {
                // If the source fails, keep the lock until it expires, to avoid an immediate retry.
                self.update_stats(|stats| stats.loads += 1);
                let value = load().await.map_err(Error::source).inspect_err(|error| {
                    tracing::warn!(key, %error, "refresh failed; serving the cached value");
                })?;
                self.replace(&key, &found, Entry::new(value.as_ref())?, ttl).await.0
            }
            // Another caller has already changed the value.
            _ => old,
        };
        let _ = self.remove_if(&lock, &token).await;
        Ok(entry)
    }

    /// Reads an entry from the near cache or else the server, and counts the hit or miss.
    async fn read(&self, key: &str) -> Result<Option<Arc<Entry>>, Error> {
        if let Some((near, _)) = &self.0.near
            && let Some(entry) = near.get(key, Instant::now())
        {
            self.update_stats(|stats| {
                stats.hits += 1;
                stats.near_hits += 1;
            });
            // Yield occasionally, or a loop of near-cache hits would starve the task that receives
            // invalidations.
            tokio::task::coop::consume_budget().await;
            return Ok(Some(entry));
        }
        let found = self.read_remote(key).await;
        self.update_stats(|stats| match &found {
            Ok(Some(_)) => stats.hits += 1,
            Ok(None) => stats.misses += 1,
            Err(_) => stats.failures += 1,
        });
        found
    }

    /// Reads an entry with `GET`. With a near cache, uses the `CLIENT TRACKING` connection and
    /// caches the result locally.
    async fn read_remote(&self, key: &str) -> Result<Option<Arc<Entry>>, Error> {
        let get = cmd("GET").arg(key).clone();
        let entry = |found| match found {
            Value::BulkString(found) => self.decode(key, &found).map(Arc::new),
            _ => None,
        };
        if let Some((near, pool)) = &self.0.near {
            let token = near.begin_read(key);
            if let Ok(found) = pool.run(&get).await {
                let entry = entry(found);
                if let Some(entry) = &entry {
                    near.finish_read(key, token, entry, Instant::now());
                }
                return Ok(entry);
            }
            // The node that sends invalidations is down. In a cluster, other nodes can serve the
            // read.
        }
        Ok(entry(self.0.store.run(&get).await?))
    }

    /// Compare-and-set: writes `entry` if the key still contains `old`. Also returns whether it
    /// did.
    async fn replace(
        &self,
        key: &str,
        old: &[u8],
        mut entry: Entry,
        ttl: Ttl,
    ) -> (Arc<Entry>, bool) {
        let result = match self.set_command(key, &mut entry, ttl) {
            Some(mut set) => self.mutate(key, set.arg("IFDEQ").arg(digest(old))).await,
            None => self.remove_if(key, old).await,
        };
        (Arc::new(entry), matches!(result, Ok(Value::Okay | Value::Int(1))))
    }

    /// Compare-and-delete (`DELEX IFDEQ`): deletes the key only if it still contains `old`.
    async fn remove_if(&self, key: &str, old: &[u8]) -> Result<Value, Error> {
        self.mutate(key, cmd("DELEX").arg(key).arg("IFDEQ").arg(digest(old))).await
    }

    /// Runs a command that modifies a key, and invalidates local state. Later reads must not return
    /// the old value, even if the reply is lost.
    async fn mutate(&self, key: &str, command: &Cmd) -> Result<Value, Error> {
        let result = self.0.store.run(command).await;
        self.0.flights.close(key);
        if let Some((near, _)) = &self.0.near {
            near.invalidate(key);
        }
        result
    }

    /// The `SET` command for an entry, or `None` if its TTL is zero.
    fn set_command(&self, key: &str, entry: &mut Entry, ttl: Ttl) -> Option<Cmd> {
        let (fresh, stale) = ttl.durations(entry.value.is_none(), random_fraction());
        entry.fresh_until_ms = wall_ms() + fresh.as_millis() as u64;
        let ttl_ms = (fresh + stale).as_micros().div_ceil(1000) as u64;
        let bytes = entry.encode(key, self.0.settings.keys.as_ref());
        (ttl_ms > 0).then(|| cmd("SET").arg(key).arg(bytes).arg("PX").arg(ttl_ms).clone())
    }

    /// Decodes and decrypts a stored value; `None` if it is not an entry that this client can read.
    fn decode(&self, key: &str, bytes: &[u8]) -> Option<Entry> {
        Entry::decode(key, bytes, self.0.settings.keys.as_ref())
    }

    fn load_timeout_ms(&self) -> u64 {
        self.0.settings.load_timeout.min(TTL_MAX).as_millis().max(1) as u64
    }
}

impl fmt::Debug for Cache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache").field("settings", &self.0.settings).finish_non_exhaustive()
    }
}

fn shutdown_error(_: JoinError) -> Error {
    Error::Setup("the runtime is shutting down".into())
}

/// The digest of a value, as `DIGEST` returns it.
fn digest(value: &[u8]) -> String {
    format!("{:016x}", xxh3_64(value))
}
