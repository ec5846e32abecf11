//! A program written against the stable API. It must compile unchanged: add to it, but edit nothing.

#![allow(dead_code)]

use std::fmt::{Debug, Display};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use velodrome_client::redis::aio::ConnectionLike;
use velodrome_client::redis::{AsyncCommands, RedisError};
use velodrome_client::{
    BoxError, Builder, Cache, Connection, EncryptionKeys, Error, Stats, Ttl, Typed, WriteBehind,
};

const SECOND: Duration = Duration::from_secs(1);
const TTLS: [Ttl; 2] = [Ttl::seconds(1_u64), Ttl::minutes(1_u64).stale(SECOND).missing(SECOND)];

/// Compiles only if the type implements the traits, and can be shared between threads.
macro_rules! implements {
    ($type:ty: $($traits:tt)*) => {
        const _: () = {
            const fn check<T: Send + Sync + Unpin + 'static + $($traits)*>() {}
            check::<$type>();
        };
    };
}

implements!(Builder: Sized);
implements!(Cache: Clone + Debug);
implements!(Connection: Clone + ConnectionLike + AsyncCommands);
implements!(EncryptionKeys: Clone + Debug);
implements!(Error: Clone + std::error::Error + From<RedisError>);
implements!(Stats: Copy + Debug + Default + Eq);
implements!(Ttl: Copy + Debug + PartialEq + From<Duration>);
implements!(Typed<u8>: Clone);
implements!(WriteBehind<u8>: Sized);

/// Compiles only if the future can be spawned and yields a `Result<T, Error>`.
fn yields<T>(_: impl Future<Output = Result<T, Error>> + Send) {}

fn configure() {
    let _: fn(&str) -> Result<Cache, Error> = Cache::new;
    let _: fn(&str) -> Builder = Cache::builder;
    let _: fn() -> Cache = Cache::in_memory;
    let _: [fn(Builder, Duration) -> Builder; 2] = [Builder::timeout, Builder::load_timeout];
    let _: [fn(Builder, usize) -> Builder; 2] = [Builder::connections, Builder::near_bytes];
    let _: fn(Builder, EncryptionKeys) -> Builder = Builder::encrypt;
    let _: fn(Builder) -> Result<Cache, Error> = Builder::build;
    let _: fn(u8, &[u8; 32]) -> EncryptionKeys = EncryptionKeys::new;
    let _: fn(EncryptionKeys, u8, &[u8; 32]) -> EncryptionKeys = EncryptionKeys::reads;
    let _: Builder = Cache::builder("").trust("").trust(vec![0]).identify("", vec![0]);
}

fn read_and_write(cache: &Cache, key: &str, ttl: impl Into<Ttl> + Copy + Send) {
    let (load, find) = (async || io::Result::Ok(1_u8), async || Ok::<_, BoxError>(Some(1_u8)));
    yields::<Connection>(cache.connection());
    yields::<Option<u8>>(cache.get::<u8>(key));
    yields::<()>(cache.set::<str>(key, "unsized", ttl));
    yields::<()>(cache.remove(key));
    yields::<Vec<Option<u8>>>(cache.get_many::<u8>([key]));
    yields::<Vec<Option<u8>>>(cache.get_many(vec![String::new()]));
    yields::<()>(cache.set_many::<u8>([(key, 1)], ttl));
    yields::<u8>(cache.get_with::<u8, io::Error, _>(key, ttl, load));
    yields::<Option<u8>>(cache.optionally_get_with::<u8, BoxError, _>(key, ttl, find));
    yields::<()>(cache.write_through::<str, &str>(key, "unsized", ttl, async { Ok(()) }));

    let save = async |_: Vec<(String, u8)>| Ok(());
    let behind: WriteBehind<u8> = cache.write_behind::<u8, io::Error, _>(SECOND, save);
    let _: usize = behind.waiting();
    yields::<()>(behind.set(key, 1, ttl));
    yields::<()>(behind.flush());
    yields::<()>(behind.close());

    let Stats { hits, near_hits, misses, failures, loads, .. } = cache.stats();
    let _: [u64; 5] = [hits, near_hits, misses, failures, loads];
}

fn typed(cache: &Cache, id: impl Display + Copy + Send) {
    let typed: Typed<u8> = cache.typed::<u8>("prefix", SECOND);
    yields::<Option<Arc<u8>>>(typed.get(id));
    yields::<()>(typed.set(id, &1));
    yields::<()>(typed.remove(id));
    yields::<Arc<u8>>(typed.get_with::<io::Error, _>(id, async || Ok(1)));
    yields::<Option<Arc<u8>>>(typed.optionally_get_with::<io::Error, _>(id, async || Ok(None)));
}

/// Values need not be `Sync`, and those that are only read or written need not be `Send`.
fn bounds(cache: &Cache) {
    use std::cell::Cell;
    use std::marker::PhantomData;
    yields(cache.get_with("", SECOND, async || io::Result::Ok(Cell::new(1))));
    yields(
        cache.write_behind(SECOND, async |_: Vec<(String, Cell<u8>)>| io::Result::Ok(())).close(),
    );
    drop(cache.get_many::<PhantomData<*const u8>>([""]));
    drop(cache.set_many([("", PhantomData::<*const u8>)], SECOND));
}

fn errors(text: Arc<str>, redis: RedisError, source: BoxError) -> [Error; 8] {
    let source: Box<dyn std::error::Error + Send + Sync> = source;
    [
        Error::Setup(Arc::clone(&text)),
        Error::Cache(redis),
        Error::Timeout(SECOND),
        Error::Resting,
        Error::Value(text),
        Error::Source(Arc::<dyn std::error::Error + Send + Sync>::from(source)),
        Error::Slow(SECOND),
        Error::Full(1_usize),
    ]
}
