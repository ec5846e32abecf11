use std::fmt::Display;
use std::marker::PhantomData;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::entry::Entry;
use crate::{BoxError, Cache, Error, Ttl};

/// A handle for values of one type that share a key prefix and a TTL.
///
/// Readers share one deserialised value, so a near-cache hit costs next to nothing.
///
/// ```
/// # use velodrome_client::{Cache, Error, Ttl};
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Error> {
/// # let cache = Cache::in_memory();
/// let prices = cache.typed::<u32>("price:", Ttl::minutes(1));
/// prices.set(7, &900).await?;
/// assert_eq!(prices.get(7).await?.as_deref(), Some(&900));
/// assert_eq!(cache.get::<u32>("price:7").await?, Some(900));
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Typed<T> {
    cache: Cache,
    prefix: Arc<str>,
    ttl: Ttl,
    values: PhantomData<fn() -> T>,
}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Typed<T> {
    pub(crate) fn new(cache: Cache, prefix: &str, ttl: Ttl) -> Self {
        Self { cache, prefix: prefix.into(), ttl, values: PhantomData }
    }

    /// Reads a value.
    pub async fn get(&self, id: impl Display) -> Result<Option<Arc<T>>, Error> {
        self.cache.read(&self.key(id)).await?.map_or(Ok(None), |entry| entry.shared())
    }

    /// Writes a value.
    pub async fn set(&self, id: impl Display, value: &T) -> Result<(), Error> {
        self.cache.set(&self.key(id), value, self.ttl).await
    }

    /// Removes a value. Call this after each change of the source.
    pub async fn remove(&self, id: impl Display) -> Result<(), Error> {
        self.cache.remove(&self.key(id)).await
    }

    /// As [`Cache::get_with`].
    pub async fn get_with<E, F>(
        &self,
        id: impl Display,
        load: impl FnOnce() -> F + Send + 'static,
    ) -> Result<Arc<T>, Error>
    where
        E: Into<BoxError> + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let load = move || async move { load().await.map(Some) };
        self.cache.fetch(&self.key(id), self.ttl, load, Entry::shared_required).await
    }

    /// As [`Cache::optionally_get_with`].
    pub async fn optionally_get_with<E, F>(
        &self,
        id: impl Display,
        load: impl FnOnce() -> F + Send + 'static,
    ) -> Result<Option<Arc<T>>, Error>
    where
        E: Into<BoxError> + Send + 'static,
        F: Future<Output = Result<Option<T>, E>> + Send + 'static,
    {
        self.cache.fetch(&self.key(id), self.ttl, load, Entry::shared).await
    }

    fn key(&self, id: impl Display) -> String {
        format!("{}{id}", self.prefix)
    }
}
