#![doc = include_str!("../README.md")]

mod address;
mod builder;
mod connection;
mod entry;
mod error;
mod flight;
mod invalidations;
#[cfg(feature = "encryption")]
mod keys;
mod memory;
mod near;
#[cfg(not(feature = "encryption"))]
mod no_keys;
mod nodes;
mod pool;
mod stats;
mod store;
mod ttl;
mod typed;
mod write_behind;

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use redis::{Cmd, Value, cmd};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::{JoinError, JoinSet};
use xxhash_rust::xxh3::xxh3_64;

pub use builder::Builder;
pub use connection::Connection;
pub use error::{BoxError, Error};
#[cfg(feature = "encryption")]
pub use keys::EncryptionKeys;
pub use redis;
pub use stats::Stats;
pub use ttl::Ttl;
pub use typed::Typed;
pub use write_behind::WriteBehind;

use builder::Settings;
use entry::{Entry, is_lease, new_lease, random_fraction, wall_ms};
use flight::{Flights, Outcome};
use invalidations::Invalidations;
use memory::Memory;
use near::NearCache;
#[cfg(not(feature = "encryption"))]
use no_keys as keys;
use nodes::Nodes;
use store::Store;
use ttl::TTL_MAX;

/// Backoff range for polling while another process loads a value.
const POLL_BACKOFF_MS: std::ops::RangeInclusive<u64> = 5..=100;
/// Retry interval for removing a lease that could not be replaced.
const RELEASE_WAIT: Duration = Duration::from_millis(250);
/// Most keys in one `MGET`. Longer commands delay the node's other clients.
const MGET_KEYS_MAX: usize = 256;
const MGETS_IN_FLIGHT_MAX: usize = 8;

/// A cache client. Clones share their connections.
#[derive(Clone)]
pub struct Cache(Arc<Inner>);

struct Inner {
    store: Arc<Store>,
    near: Option<Arc<NearCache>>,
    invalidations: Arc<Invalidations>,
    flights: Flights,
    stats: Mutex<Stats>,
    settings: Settings,
}

/// The result of trying to take a key's lease.
enum Claim {
    /// Another caller has cached the value.
    Cached(Entry),
    /// This caller has the lease.
    Lease,
    /// The key has an unusable value or an overdue lease, which the loaded value replaces.
    Occupied(Vec<u8>),
    /// The cache has failed, so the loaded value is not cached.
    Failed(Error),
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
        let near = (settings.near_bytes > 0).then(|| Arc::new(NearCache::new(settings.near_bytes)));
        let store =
            Store::remote(Nodes::new(address, &settings)?, settings.connections, near.clone());
        Ok(Self::from_parts(store, near, settings))
    }

    fn from_parts(store: Store, near: Option<Arc<NearCache>>, settings: Settings) -> Self {
        let (store, flights, stats) = (Arc::new(store), Flights::default(), Mutex::default());
        let invalidations = Invalidations::new(Arc::clone(&store));
        Self(Arc::new(Inner { store, near, invalidations, flights, stats, settings }))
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
        let stats = *lock(&self.0.stats);
        let near_hits = self.0.near.as_ref().map_or(0, |near| near.hits());
        Stats { hits: stats.hits + near_hits, near_hits, ..stats }
    }

    fn update_stats(&self, mutate: impl FnOnce(&mut Stats)) {
        mutate(&mut lock(&self.0.stats));
    }

    /// A connection of redis-rs, for everything else: lists, sets, sorted sets, scripts and so on.
    ///
    /// Each call returns a separate [`Connection`]. Its commands are not retried and have no timeout.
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
        match &*self.0.store {
            Store::Remote(remote) => remote.connector.open().await,
            Store::Memory(_) => Err(Error::Setup("an in-memory cache has no connections".into())),
        }
    }

    /// Reads a value. Returns `None` if there is none or this client cannot decrypt it.
    pub async fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, Error> {
        self.read(key).await?.map_or(Ok(None), |entry| entry.get())
    }

    /// Writes a value. If that fails, the key is removed as by [`Cache::remove`].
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
            Some(set) => self.overwrite(key, &set).await,
            None => self.remove(key).await,
        }
    }

    /// Removes a value. Call this after each change to the source; it also prevents an in-flight
    /// load from caching the old value.
    ///
    /// After an error or a cancellation, the removal is repeated in the background until the cache
    /// confirms it. This client does not return the old value meanwhile, but others may.
    pub async fn remove(&self, key: &str) -> Result<(), Error> {
        self.overwrite(key, cmd("DEL").arg(key)).await
    }

    /// Removes all keys that match a glob pattern, such as `user:7:*`, and returns their number.
    ///
    /// It takes several requests, and a key that is written meanwhile may stay. After an error, call it again.
    pub async fn remove_matching(&self, pattern: &str) -> Result<u64, Error> {
        let (mut cursor, mut removed) = (0_u64, 0);
        loop {
            let reply = self.0.store.run(cmd("RM").arg(cursor).arg("MATCH").arg(pattern)).await;
            // The invalidations may arrive after the reply.
            self.0.near.iter().for_each(|near| near.clear());
            let (next, count): (u64, u64) =
                redis::from_redis_value(reply?).map_err(redis::RedisError::from)?;
            (cursor, removed) = (next, removed + count);
            if cursor == 0 {
                return Ok(removed);
            }
        }
    }

    /// Reads several values with `MGET`, in the order of their keys.
    pub async fn get_many<T: DeserializeOwned>(
        &self,
        keys: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Vec<Option<T>>, Error> {
        let keys: Vec<String> = keys.into_iter().map(Into::into).collect();
        let mut entries: Vec<_> = keys.iter().map(|key| self.read_near(key)).collect();
        tokio::task::coop::consume_budget().await;
        let remote: Vec<usize> = (0..keys.len()).filter(|&at| entries[at].is_none()).collect();
        for round in remote.chunks(MGET_KEYS_MAX * MGETS_IN_FLIGHT_MAX) {
            let keys: Vec<&str> = round.iter().map(|&at| keys[at].as_str()).collect();
            let batches = keys.chunks(MGET_KEYS_MAX).map(|batch| self.read_batch(batch));
            let found = try_join_all(batches).await.inspect_err(|_| {
                self.update_stats(|stats| stats.failures += keys.len() as u64);
            })?;
            for (&at, entry) in round.iter().zip(found.into_iter().flatten()) {
                self.count_read(entry.is_some());
                entries[at] = entry;
            }
        }
        entries.into_iter().map(|entry| entry.map_or(Ok(None), |entry| entry.get())).collect()
    }

    /// Writes several values concurrently. Not atomic: after an error, some may have been written.
    pub async fn set_many<T: Serialize>(
        &self,
        values: impl IntoIterator<Item = (impl Into<String>, T)>,
        ttl: impl Into<Ttl>,
    ) -> Result<(), Error> {
        let (ttl, mut writes) = (ttl.into(), Vec::new());
        for (key, value) in values {
            let (key, entry): (String, _) = (key.into(), Entry::new(Some(&value))?);
            writes.push(async move { self.write(&key, entry, ttl).await });
        }
        // Every write must run, even after an error, or its key would keep the old value.
        join_all(writes).await.into_iter().collect()
    }

    /// Cache-aside: reads a value, or loads it from the source and caches it.
    ///
    /// Only one caller loads a key at a time, across all processes. The others wait for it; see
    /// [`Builder::load_timeout`]. A stale value is returned immediately while it is refreshed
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
        let flights = &self.0.flights;
        // An older version of the application may have cached a value that this one cannot decode.
        if let Ok(Some(entry)) = self.read(key).await
            && let Ok(value) = view(&entry)
        {
            if entry.value.is_some()
                && ttl.should_refresh(entry.remaining(wall_ms()), random_fraction)
            {
                flights.join(key, self.clone().refresh(key.to_owned(), ttl, entry, load));
            }
            return Ok(value);
        }
        let is_decodable = move |entry: &Entry| view(entry).is_ok();
        let load = self.clone().load(key.to_owned(), ttl, load, is_decodable);
        view(&*flights.join(key, load).outcome().await?)
    }

    /// Write-through: writes to the source, then to the cache.
    ///
    /// Readers wait meanwhile, so they get the new value. With concurrent writes to one key, the
    /// source's final value is unknown, so nothing is cached. The write continues if the caller is
    /// cancelled, and also if the cache is unavailable; the key is then removed as by
    /// [`Cache::remove`].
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
            if saved.is_err()
                || !matches!(cache.replace(&key, &lease, entry, ttl).await.1, Ok(true))
            {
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

    /// Loads a missing value from the source, unless another process does.
    async fn load<T, E, F>(
        self,
        key: String,
        ttl: Ttl,
        load: impl FnOnce() -> F + Send + 'static,
        is_decodable: impl Fn(&Entry) -> bool + Sync,
    ) -> Outcome
    where
        T: Serialize,
        E: Into<BoxError>,
        F: Future<Output = Result<Option<T>, E>> + Send,
    {
        let (lease, start, limit) = (new_lease(), Instant::now(), self.0.settings.load_timeout);
        // Enough for a load that dies, and for the one that takes over.
        let total = limit.saturating_mul(2);
        let claim = match self.claim(&key, &lease, total, &is_decodable).await? {
            Claim::Cached(entry) => return Ok(Arc::new(entry)),
            claim => claim,
        };
        let loaded = self.run_loader(limit.min(total.saturating_sub(start.elapsed())), load).await;
        let outcome = match (loaded, claim) {
            (Ok(entry), Claim::Occupied(old)) => Ok(self.replace(&key, &old, entry, ttl).await.0),
            (Ok(entry), Claim::Lease) => {
                let (entry, stored) = self.replace(&key, &lease, entry, ttl).await;
                if stored.is_err() {
                    self.release_later(&key, &lease);
                }
                Ok(entry)
            }
            (Err(error), Claim::Lease) => {
                if self.remove_if(&key, &lease).await.is_err() {
                    self.release_later(&key, &lease);
                }
                Err(error)
            }
            (loaded, Claim::Failed(error))
                if !matches!(error, Error::Resting) && !error.is_reply() =>
            {
                // The lease may have been stored although its reply was lost.
                self.release_later(&key, &lease);
                loaded.map(Arc::new)
            }
            (loaded, _) => loaded.map(Arc::new),
        };
        // Another caller may have been faster.
        if matches!(outcome, Err(Error::Slow(_)))
            && let Ok(Some(entry)) = self.read_remote(&key).await
            && is_decodable(&entry)
        {
            return Ok(entry);
        }
        outcome
    }

    /// Cache stampede protection: `SET NX GET` stores a lease in the key. While another's lease is
    /// there, polls for the value, for at most `wait_max`.
    async fn claim(
        &self,
        key: &str,
        lease: &[u8],
        wait_max: Duration,
        is_decodable: &(impl Fn(&Entry) -> bool + Sync),
    ) -> Result<Claim, Error> {
        let mut acquire = cmd("SET");
        acquire.arg(key).arg(lease).arg("NX").arg("GET").arg("PX").arg(self.load_timeout_ms());
        let (start, limit) = (Instant::now(), self.0.settings.load_timeout);
        let (mut awaited, mut awaited_since) = (Vec::new(), start);
        let mut backoff_ms = *POLL_BACKOFF_MS.start();
        loop {
            if let Err(error) = self.0.invalidations.settle(key).await {
                return Ok(Claim::Failed(error));
            }
            let found = match self.0.store.run(&acquire).await {
                Ok(Value::BulkString(found)) if found != lease => found,
                // It is this lease if the command was retried after its first reply was lost.
                Ok(_) => return Ok(Claim::Lease),
                Err(error) => return Ok(Claim::Failed(error)),
            };
            if !is_lease(&found) {
                let entry = self.decode(key, &found).filter(is_decodable);
                return Ok(entry.map_or(Claim::Occupied(found), Claim::Cached));
            }
            if start.elapsed() >= wait_max {
                return Err(Error::Slow(limit));
            }
            if found != awaited {
                (awaited, awaited_since) = (found, Instant::now());
            } else if awaited_since.elapsed() >= limit {
                // A lease expires by now, unless its owner has a longer timeout.
                return Ok(Claim::Occupied(found));
            }
            tokio::time::sleep(Duration::from_millis(backoff_ms)).await;
            backoff_ms = (backoff_ms * 2).min(*POLL_BACKOFF_MS.end());
        }
    }

    /// Runs the application's loader, in a task of its own so that a panic becomes an error.
    async fn run_loader<T, E, F>(
        &self,
        limit: Duration,
        load: impl FnOnce() -> F + Send + 'static,
    ) -> Result<Entry, Error>
    where
        T: Serialize,
        E: Into<BoxError>,
        F: Future<Output = Result<Option<T>, E>> + Send,
    {
        self.update_stats(|stats| stats.loads += 1);
        let slow = Error::Slow(self.0.settings.load_timeout);
        let loaded = tokio::spawn(async move {
            let value = tokio::time::timeout(limit, load()).await.map_err(|_| slow)?;
            Entry::new(value.map_err(Error::source)?.as_ref())
        });
        loaded.await.unwrap_or_else(|_| Err(Error::source("the loader has panicked")))
    }

    /// Removes a lease in the background, so that other callers need not wait until it expires.
    fn release_later(&self, key: &str, lease: &[u8]) {
        let (store, limit) = (Arc::clone(&self.0.store), self.0.settings.load_timeout);
        let release = delete_if(key, lease);
        tokio::spawn(tokio::time::timeout(limit, async move {
            while store.run(&release).await.is_err_and(|error| !error.is_permanent()) {
                tokio::time::sleep(RELEASE_WAIT).await;
            }
        }));
    }

    /// Refreshes a value while the old one is served, unless another caller holds the refresh lock.
    async fn refresh<T, E, F>(
        self,
        key: String,
        ttl: Ttl,
        old: Arc<Entry>,
        load: impl FnOnce() -> F + Send + 'static,
    ) -> Outcome
    where
        T: Serialize,
        E: Into<BoxError>,
        F: Future<Output = Result<Option<T>, E>> + Send,
    {
        let (lock, token) = (format!("{key}:refresh"), new_lease());
        let mut acquire = cmd("SET");
        acquire.arg(&lock).arg(&token).arg("NX").arg("PX").arg(self.load_timeout_ms());
        if !matches!(self.0.store.run(&acquire).await, Ok(Value::Okay)) {
            return Ok(old);
        }
        let entry = match self.0.store.run(cmd("GET").arg(&key)).await {
            Ok(Value::BulkString(found)) if self.decode(&key, &found).as_ref() == Some(&*old) => {
                // If the source fails, keep the lock until it expires, to avoid an immediate retry.
                let loaded = self.run_loader(self.0.settings.load_timeout, load).await;
                let entry = loaded.inspect_err(|error| {
                    tracing::warn!(key, %error, "refresh failed; serving the cached value");
                })?;
                self.replace(&key, &found, entry, ttl).await.0
            }
            // Another caller has already changed the value.
            _ => old,
        };
        let _ = self.remove_if(&lock, &token).await;
        Ok(entry)
    }

    /// Reads an entry from the near cache or else the server, and counts the hit or miss.
    async fn read(&self, key: &str) -> Result<Option<Arc<Entry>>, Error> {
        if let Some(entry) = self.read_near(key) {
            // Yield occasionally, or a loop of near-cache hits would starve the task that receives
            // invalidations.
            tokio::task::coop::consume_budget().await;
            return Ok(Some(entry));
        }
        let found = self.read_remote(key).await;
        match &found {
            Ok(entry) => self.count_read(entry.is_some()),
            Err(_) => self.update_stats(|stats| stats.failures += 1),
        }
        found
    }

    fn count_read(&self, is_hit: bool) {
        self.update_stats(|stats| if is_hit { stats.hits += 1 } else { stats.misses += 1 });
    }

    /// Reads an entry from the near cache, and counts a hit.
    fn read_near(&self, key: &str) -> Option<Arc<Entry>> {
        self.0.near.as_ref()?.get(key, Instant::now())
    }

    /// Reads an entry with `GET`. With a near cache, uses the `CLIENT TRACKING` connection and
    /// caches the result locally.
    async fn read_remote(&self, key: &str) -> Result<Option<Arc<Entry>>, Error> {
        let get = cmd("GET").arg(key).clone();
        let token = self.begin_read(key).await?;
        // If the node that sends invalidations is down, others in a cluster can serve the read.
        if let (Some(_), Store::Remote(remote)) = (token, &*self.0.store)
            && let Ok(found) = remote.seed.run(&get).await
        {
            return Ok(self.finish_read(key, token, found));
        }
        Ok(self.finish_read(key, None, self.0.store.run(&get).await?))
    }

    /// Reads entries with one `MGET`, or else with a `GET` each.
    async fn read_batch(&self, keys: &[&str]) -> Result<Vec<Option<Arc<Entry>>>, Error> {
        if let Store::Remote(remote) = &*self.0.store {
            let mut tokens = Vec::with_capacity(keys.len());
            for key in keys {
                tokens.push(self.begin_read(key).await?);
            }
            // Routing would split the command by slot, which leaves about one key in each.
            let uses_seed = self.0.near.is_some() || remote.nodes.is_cluster();
            let pool = if uses_seed { &remote.seed } else { &remote.routed };
            match pool.run(cmd("MGET").arg(keys)).await {
                Ok(Value::Array(found)) if found.len() == keys.len() => {
                    let reads = keys.iter().zip(tokens).zip(found);
                    return Ok(reads
                        .map(|((key, token), it)| self.finish_read(key, token, it))
                        .collect());
                }
                Err(error) if !uses_seed && !error.is_reply() => return Err(error),
                // The seed is down, the user may not run `MGET`, or the reply would be too large.
                _ => {}
            }
        }
        let mut reads = JoinSet::new();
        for (at, key) in keys.iter().enumerate() {
            let (cache, key) = (self.clone(), (*key).to_owned());
            reads.spawn(async move { (at, cache.read_remote(&key).await) });
        }
        let mut entries = vec![None; keys.len()];
        while let Some(read) = reads.join_next().await {
            let (at, entry) = read.map_err(shutdown_error)?;
            entries[at] = entry?;
        }
        Ok(entries)
    }

    /// Completes the key's failed invalidation, if any, and returns the near cache's token.
    async fn begin_read(&self, key: &str) -> Result<Option<u64>, Error> {
        // The token comes first, so that an invalidation that fails after the check removes it.
        let token = self.0.near.as_ref().map(|near| near.begin_read(key, Instant::now()));
        self.0.invalidations.settle(key).await?;
        Ok(token)
    }

    /// Decodes a reply. With a token, the read was tracked, and the near cache may store it.
    fn finish_read(&self, key: &str, token: Option<u64>, found: Value) -> Option<Arc<Entry>> {
        let Value::BulkString(found) = found else { return None };
        let entry = Arc::new(self.decode(key, &found)?);
        if let (Some(near), Some(token)) = (&self.0.near, token) {
            near.finish_read(key, token, &entry, Instant::now());
        }
        Some(entry)
    }

    /// Call this after the source has saved `value`. Removes the key unless it has that value,
    /// because a reader may have loaded the previous one.
    async fn reconcile(&self, key: &str, value: Option<Vec<u8>>) {
        if let Ok(Value::BulkString(found)) = self.0.store.run(cmd("GET").arg(key)).await
            && let Some(mut entry) = self.decode(key, &found).filter(|it| it.value == value)
        {
            // Changing the bytes fails the compare-and-set of a refresh that is in flight.
            entry.fresh_until_ms ^= 1;
            let mut set = cmd("SET");
            set.arg(key).arg(entry.encode(key, self.0.settings.keys.as_ref())).arg("KEEPTTL");
            if let Ok(Value::Okay) = self.mutate(key, set.arg("IFDEQ").arg(digest(&found))).await {
                return;
            }
        }
        let _ = self.remove(key).await;
    }

    /// Compare-and-set: writes `entry` if the key still contains `old`. Also returns whether it
    /// did.
    async fn replace(
        &self,
        key: &str,
        old: &[u8],
        mut entry: Entry,
        ttl: Ttl,
    ) -> (Arc<Entry>, Result<bool, Error>) {
        let result = match self.set_command(key, &mut entry, ttl) {
            Some(mut set) => self.mutate(key, set.arg("IFDEQ").arg(digest(old))).await,
            None => self.remove_if(key, old).await,
        };
        (Arc::new(entry), result.map(|reply| matches!(reply, Value::Okay | Value::Int(1))))
    }

    /// Deletes the key only if it still contains `old`.
    async fn remove_if(&self, key: &str, old: &[u8]) -> Result<Value, Error> {
        self.mutate(key, &delete_if(key, old)).await
    }

    /// Runs a command that must displace the key's value. Unless it succeeds, the key is queued for
    /// deletion.
    async fn overwrite(&self, key: &str, command: &Cmd) -> Result<(), Error> {
        let earlier = self.0.invalidations.pending(key);
        let mut write = Write { cache: &self.0, key, needs_invalidation: true };
        self.0.store.run(command).await?;
        write.needs_invalidation = false;
        if let Some(failure) = earlier {
            self.0.invalidations.confirm(key, failure);
        }
        Ok(())
    }

    /// Runs a command that modifies a key, and whose failure leaves nothing stale.
    async fn mutate(&self, key: &str, command: &Cmd) -> Result<Value, Error> {
        let _write = Write { cache: &self.0, key, needs_invalidation: false };
        self.0.store.run(command).await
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

/// A write in flight. Dropping it invalidates local state: later reads must not return the old
/// value, even if the reply is lost or the caller is cancelled.
struct Write<'a> {
    cache: &'a Inner,
    key: &'a str,
    needs_invalidation: bool,
}

impl Drop for Write<'_> {
    fn drop(&mut self) {
        if self.needs_invalidation {
            self.cache.invalidations.push(self.key);
        }
        self.cache.flights.close(self.key);
        if let Some(near) = &self.cache.near {
            near.invalidate(self.key);
        }
    }
}

/// Ignores poisoning, so that one panic does not fail every later call.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The compare-and-delete command.
fn delete_if(key: &str, old: &[u8]) -> Cmd {
    cmd("DELEX").arg(key).arg("IFDEQ").arg(digest(old)).clone()
}

fn shutdown_error(_: JoinError) -> Error {
    Error::Setup("the runtime is shutting down".into())
}

/// The digest of a value, as `DIGEST` returns it.
fn digest(value: &[u8]) -> String {
    format!("{:016x}", xxh3_64(value))
}
