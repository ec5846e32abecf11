//! Commands that move or copy items to other keys: RENAME, COPY, MOVE, and the result of BITOP.
//!
//! An item keeps its TTL, client flags and type tag. If the write to the new key fails, the source
//! is unchanged.

use std::num::NonZeroU64;
use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};
use velodrome_collections::{Collection, Kind};
use velodrome_engine::{
    Engine, EngineError, ExpiryUpdate, Item, Key, LargeValue, LongValue, ValueRef, Version, Write,
    shifted,
};
use velodrome_protocol::command::Keys;
use velodrome_protocol::resp::Encoder;

use crate::get::read;
use crate::{
    Action, CommandEffects, ExecContext, Failure, FastPaths, Keyspace, Operation, engine_failure,
};

/// The reply when there is nothing to rename.
pub const NO_KEY: &str = "ERR no such key";
/// The reply when the node has no such database.
pub const NO_DATABASE: &str = "ERR DB index is out of range";
const SAME_OBJECT: &str = "ERR source and destination objects are the same";

/// An item in transit to another key, possibly on another shard.
#[derive(Debug, Serialize, Deserialize)]
pub struct ItemTransfer {
    #[serde(serialize_with = "serialize_flat")]
    value: Value,
    expires_at_ms: Option<NonZeroU64>,
    client_flags: u32,
    tag: u8,
}

#[derive(Debug, Serialize, Deserialize)]
enum Value {
    Bytes(#[serde(with = "serde_bytes")] Vec<u8>),
    /// A large string, which it may share with the other item.
    Shared(#[serde(with = "crate::large")] Arc<LargeValue>),
    /// Only between nodes: the value was sent ahead in slices.
    Sliced {
        form: u8,
    },
    /// A long collection, which may share its pages with that of the other item.
    #[serde(skip)]
    Collection {
        collection: Arc<Collection>,
        /// It has come from another node, so it shares nothing.
        is_received: bool,
    },
}

/// Serializes a value that is not sent in slices. A paged collection is encoded as one contiguous
/// byte string.
fn serialize_flat<S: Serializer>(value: &Value, to: S) -> Result<S::Ok, S::Error> {
    let Value::Collection { collection, .. } = value else { return value.serialize(to) };
    let mut flat = Vec::new();
    collection.append_to(&mut flat);
    Value::Bytes(flat).serialize(to)
}

impl ItemTransfer {
    /// Reads a key's item without removing it.
    pub fn of(
        engine: &mut Engine<impl CommandEffects>,
        key: &Key<'_>,
        ctx: &ExecContext,
    ) -> Option<Self> {
        let item = read(engine, key, ctx)?;
        let value = match item.value {
            ValueRef::Large(large) => Value::Shared(Arc::clone(large)),
            ValueRef::Collection(collection) => Value::Collection {
                collection: Arc::new(Collection::clone(collection)),
                is_received: false,
            },
            short => Value::Bytes(short.as_bytes().into_owned()),
        };
        let Item { expires_at_ms, client_flags, tag, .. } = item;
        Some(Self { value, expires_at_ms, client_flags, tag })
    }

    /// Translates the expiry time for a node whose clock is `by_ms` ahead.
    pub fn shift_expiry(&mut self, by_ms: i64) {
        self.expires_at_ms = shifted(self.expires_at_ms, by_ms);
    }

    /// Takes out a value of at least `len_min` bytes, to send it to another node in slices.
    pub fn detach(&mut self, len_min: usize) -> Option<LongValue> {
        let value = match &self.value {
            _ if self.value_len() < len_min => return None,
            Value::Shared(string) => LongValue::String(Arc::clone(string)),
            Value::Collection { collection, .. } => LongValue::Collection(Arc::clone(collection)),
            Value::Bytes(bytes) if !self.is_collection() => {
                LongValue::String(Arc::new(LargeValue::of(bytes).ok()?))
            }
            Value::Bytes(_) | Value::Sliced { .. } => return None,
        };
        self.value = Value::Sliced { form: value.form() };
        Some(value)
    }

    /// Reverses [`ItemTransfer::detach`], if that was called. `None` if `finish`, which gets the
    /// value's form, has no value of the item's type.
    pub fn attach(&mut self, finish: impl FnOnce(u8) -> Option<LongValue>) -> Option<()> {
        if let Value::Sliced { form } = self.value {
            self.value = match finish(form).filter(|value| value.kind() == self.kind())? {
                LongValue::String(string) => Value::Shared(string),
                LongValue::Collection(collection) => {
                    Value::Collection { collection, is_received: true }
                }
            };
        }
        Some(())
    }

    /// Creates a string item with the default TTL.
    pub fn new_string(value: Vec<u8>, ctx: &ExecContext) -> Self {
        Self::new(value, 0, ctx.default_expiry())
    }

    fn new(value: Vec<u8>, tag: u8, expiry: ExpiryUpdate) -> Self {
        let expires_at_ms = match expiry {
            ExpiryUpdate::At(expires_at_ms) => Some(expires_at_ms),
            ExpiryUpdate::Keep | ExpiryUpdate::Never => None,
        };
        Self { value: Value::Bytes(value), expires_at_ms, client_flags: 0, tag }
    }

    /// A plain string with this item's TTL.
    pub(crate) fn with_value(self, value: Vec<u8>) -> Self {
        Self { value: Value::Bytes(value), client_flags: 0, tag: 0, ..self }
    }

    /// Creates a collection item from its flat (contiguous) encoding.
    pub(crate) fn collection(kind: Kind, flat: Vec<u8>, expiry: ExpiryUpdate) -> Self {
        Self::new(flat, kind.tag(), expiry)
    }

    /// Creates an item from a long collection.
    pub(crate) fn paged(collection: Collection, expiry: ExpiryUpdate) -> Self {
        let empty = Self::collection(collection.kind(), Vec::new(), expiry);
        let value = Value::Collection { collection: Arc::new(collection), is_received: false };
        Self { value, ..empty }
    }

    /// Whether it is a collection rather than bytes.
    #[must_use]
    pub fn is_collection(&self) -> bool {
        self.kind().is_some()
    }

    pub(crate) fn is_string(&self) -> bool {
        velodrome_engine::is_string_tag(self.tag)
    }

    pub(crate) fn kind(&self) -> Option<Kind> {
        Kind::of(self.tag)
    }

    /// Its value, if that is a long collection.
    pub(crate) fn long_collection(&self) -> Option<&Collection> {
        if let Value::Collection { collection, .. } = &self.value { Some(collection) } else { None }
    }

    /// Its bytes. Empty for a long collection, which is not contiguous.
    #[must_use]
    pub fn value(&self) -> &[u8] {
        match &self.value {
            Value::Bytes(bytes) => bytes,
            Value::Shared(large) => large,
            Value::Sliced { .. } | Value::Collection { .. } => b"",
        }
    }

    /// Length of its value.
    #[must_use]
    pub fn value_len(&self) -> usize {
        self.long_collection().map_or_else(|| self.value().len(), Collection::flat_len)
    }

    /// The memory that it uses in addition to the source item.
    #[must_use]
    pub fn copied_len(&self) -> usize {
        match &self.value {
            Value::Bytes(bytes) => bytes.len(),
            Value::Shared(large) if Arc::strong_count(large) == 1 => large.len(),
            Value::Collection { collection, is_received: true } => collection.flat_len(),
            Value::Shared(_) | Value::Sliced { .. } | Value::Collection { .. } => 0,
        }
    }

    /// Stores the item under a key and replaces what was there.
    pub fn put(
        &self,
        engine: &mut Engine<impl CommandEffects>,
        key: &Key<'_>,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let Self { expires_at_ms, client_flags, tag, .. } = *self;
        let shared = match &self.value {
            Value::Shared(string) => Some(ValueRef::Large(string)),
            Value::Collection { collection, .. } => Some(ValueRef::Collection(collection)),
            Value::Bytes(_) | Value::Sliced { .. } => None,
        };
        if let Some(value) = shared {
            let item =
                Item { value, version: Version::default(), expires_at_ms, client_flags, tag };
            return engine.share(key, &item, now_ms);
        }
        let item_expiry = expires_at_ms.map_or(ExpiryUpdate::Never, ExpiryUpdate::At);
        if let Some(kind) = Kind::of(tag) {
            return engine.set_collection(key, kind, self.value(), item_expiry, now_ms);
        }
        let write = Write { expiry: item_expiry, client_flags, tag, ..Write::plain(self.value()) };
        engine.set(key, write, now_ms).map(|_| ())
    }
}

/// Computes a key's slot and hash for lookups in the engine.
pub fn hash_key<'a>(engine: &Engine<impl CommandEffects>, db: u8, bytes: &'a [u8]) -> Key<'a> {
    engine.hasher().key(db, engine.effects().slots(db).of(bytes), bytes)
}

/// RENAME.
pub(crate) async fn rename(
    keyspace: &mut impl FastPaths,
    keys: &Keys<'_>,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let (from, to) = (keys.key(0), keys.key(1));
    let exists = match from == to {
        true => keyspace.apply_one(from, Action::Exists).await?.into_number()? > 0,
        false => keyspace.rename(from, to).await?,
    };
    if !exists {
        return Err(NO_KEY.into());
    }
    out.ok();
    Ok(())
}

/// RENAMENX.
pub(crate) async fn rename_nx(
    keyspace: &mut impl FastPaths,
    keys: &Keys<'_>,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let (db, from, to) = (keyspace.db(), keys.key(0), keys.key(1));
    let checks = [from, to].map(|key| Operation::new(db, key, Action::Exists));
    let [sources, destinations] = keyspace.apply_all(checks).await?;
    let (exists, is_free) = (sources.into_number()? > 0, destinations.into_number()? == 0);
    if !exists || is_free && !keyspace.rename(from, to).await? {
        return Err(NO_KEY.into());
    }
    out.integer(is_free.into());
    Ok(())
}

/// COPY.
pub(crate) async fn copy(
    keyspace: &mut impl Keyspace,
    keys: &Keys<'_>,
    to_db: Option<i64>,
    replace: bool,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let (db, from, to) = (keyspace.db(), keys.key(0), keys.key(1));
    let to_db = keyspace.context().database(to_db.unwrap_or(db.into())).ok_or(NO_DATABASE)?;
    if (db, from) == (to_db, to) {
        return Err(SAME_OBJECT.into());
    }
    let Some(item) = keyspace.fetch(from).await? else {
        out.integer(0);
        return Ok(());
    };
    let may_write = replace || {
        let [found] = keyspace.apply_all([Operation::new(to_db, to, Action::Exists)]).await?;
        found.into_number()? == 0
    };
    if may_write {
        keyspace.apply_all([Operation::new(to_db, to, Action::Put(item))]).await?;
    }
    out.integer(may_write.into());
    Ok(())
}

/// MOVE, if the key has another slot in the other database.
pub(crate) async fn move_across(
    keyspace: &mut impl Keyspace,
    key: &[u8],
    db: i64,
) -> Result<i64, Failure> {
    let db = keyspace.context().database(db).ok_or(NO_DATABASE)?;
    let reads = [
        Operation::new(keyspace.db(), key, Action::FetchToMove),
        Operation::new(db, key, Action::Exists),
    ];
    let [source, destinations] = keyspace.apply_all(reads).await?;
    let (Some(item), 0) = (source.into_item()?, destinations.into_number()?) else { return Ok(0) };
    keyspace.apply_all([Operation::new(db, key, Action::Put(item))]).await?;
    keyspace.apply_one(key, Action::Remove).await.map(|_| 1)
}

/// MOVE within a slot. Returns whether the key has moved.
pub(crate) fn move_to(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    db: i64,
    ctx: &ExecContext,
) -> Result<bool, Failure> {
    let db = ctx.database(db).ok_or(NO_DATABASE)?;
    if db == key.db {
        return Err(SAME_OBJECT.into());
    }
    let to = engine.hasher().key(db, key.slot, key.bytes);
    let is_free = engine.peek(&to, ctx.now_ms).is_none();
    Ok(is_free
        && engine.rename(key, &to, ctx.now_ms).map_err(|error| engine_failure(engine, &error))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_client::{TestClient, check};

    #[test]
    fn items_are_renamed() {
        check(&[
            ("RENAME a b", "-ERR no such key"),
            ("RENAMENX a b", "-ERR no such key"),
            ("RENAME a a", "-ERR no such key"),
            ("SET a 1 EX 10", "+OK"),
            ("SET b 2", "+OK"),
            ("RENAMENX a b", ":0"),
            ("RENAMENX a a", ":0"),
            ("RENAME a a", "+OK"),
            ("RENAME a b", "+OK"),
            ("MGET a b", "*2 $-1 $1 1"),
            ("TTL b", ":10"),
            ("RENAMENX b c", ":1"),
            ("TTL c", ":10"),
            ("DBSIZE", ":1"),
        ]);
    }

    #[test]
    fn items_are_copied() {
        let same = "-ERR source and destination objects are the same";
        let no_database = "-ERR DB index is out of range";
        let mut client = TestClient::new();
        client.check(&[
            ("COPY a b", ":0"),
            ("SET a 1 EX 10", "+OK"),
            ("COPY a a", same),
            ("COPY a a DB 0", same),
            ("COPY a b DB 16", no_database),
            ("COPY a b DB -1", no_database),
            ("COPY a b", ":1"),
            ("SET a 2", "+OK"),
            ("COPY a b", ":0"),
            ("MGET a b", "*2 $1 2 $1 1"),
            ("TTL b", ":10"),
            ("COPY a b REPLACE", ":1"),
            ("GET b", "$1 2"),
            ("TTL b", ":-1"),
            ("COPY a a DB 3", ":1"),
            ("COPY none a REPLACE", ":0"),
            ("GET a", "$1 2"),
        ]);
        client.db = 3;
        client.check(&[("GET a", "$1 2"), ("GET b", "$-1")]);
    }

    #[test]
    fn items_move_to_other_databases() {
        let mut client = TestClient::new();
        client.check(&[
            ("MOVE a 1", ":0"),
            ("MOVE a 0", "-ERR source and destination objects are the same"),
            ("MOVE a 16", "-ERR DB index is out of range"),
            ("SET a 1 EX 10", "+OK"),
            ("MOVE a 1", ":1"),
            ("EXISTS a", ":0"),
            ("SET a 2", "+OK"),
            ("MOVE a 1", ":0"),
            ("GET a", "$1 2"),
        ]);
        client.db = 1;
        client.check(&[("GET a", "$1 1"), ("TTL a", ":10")]);
    }

    #[test]
    fn flags_and_tag_are_preserved() {
        let mut client = TestClient::new();
        let engine = &mut client.engine;
        let ctx = client.ctx;
        let [from, copied, renamed] = [&b"a"[..], b"b", b"c"].map(|it| hash_key(engine, 0, it));
        let write = Write { client_flags: 7, tag: 2, ..Write::plain(b"1") };
        engine.set(&from, write, ctx.now_ms).expect("enough memory");
        let item = ItemTransfer::of(engine, &from, &ctx).expect("the key exists");
        item.put(engine, &copied, ctx.now_ms).expect("enough memory");
        engine.rename(&from, &renamed, ctx.now_ms).expect("enough memory");
        for key in [copied, renamed] {
            let item = engine.peek(&key, ctx.now_ms).expect("the key exists");
            assert_eq!((item.client_flags, item.tag), (7, 2));
        }
    }

    #[test]
    fn large_values_are_renamed_and_copied() {
        let long = "x".repeat(300_000);
        let reply = format!("$300000 {long}");
        check(&[
            (&format!("SET a {long}"), "+OK"),
            ("RENAME a b", "+OK"),
            ("COPY b c", ":1"),
            ("APPEND b y", ":300001"),
            ("GET c", &reply),
            ("RENAME c b", "+OK"),
            ("GET b", &reply),
            ("DBSIZE", ":1"),
        ]);
    }

    #[test]
    fn the_source_stays_if_the_destination_is_rejected() {
        let mut client = TestClient::new();
        let key = "x".repeat(40_000);
        let error = "-ERR key of 40000 bytes is longer than the 32768 bytes allowed; shorten it";
        client.check(&[
            ("SET a 1", "+OK"),
            (&format!("RENAME a {key}"), error),
            (&format!("COPY a {key}"), error),
            ("GET a", "$1 1"),
        ]);
    }
}
