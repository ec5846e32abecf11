//! The interface through which multi-key commands reach their keys.

use std::borrow::Cow;

use velodrome_protocol::command::{Expiry, Keys};
use velodrome_protocol::resp::Encoder;

use super::{Action, Operation, Output};
use crate::{ExecContext, ItemTransfer};

/// The text of an error reply.
pub type Failure = Cow<'static, str>;

/// What [`FastPaths::for_each`] does with every key.
#[derive(Clone, Copy, Debug)]
pub enum EachKey {
    /// Deletes it. Counts the keys that existed.
    Delete,
    /// Counts the keys that exist.
    Exists,
    /// Updates its recency. Counts the keys that exist.
    Touch,
    /// Like `Touch`, for the condition of a write, which is no keyspace hit or miss.
    Probe,
    /// Stores its value, with this expiry.
    Set(Expiry),
}

/// The keys of a running command, on one shard or on several. The implementation provides the
/// isolation: a command assumes that no other client changes its keys between two calls.
#[allow(async_fn_in_trait, reason = "a command is polled by the thread that started it")]
pub trait Keyspace {
    /// The time and the settings of the command.
    fn context(&self) -> ExecContext;

    /// The client's database.
    fn db(&self) -> u8;

    /// The hash seed with which fetched collections are viewed.
    fn collection_seed(&self) -> u64;

    /// Whether a key of the client's database is on another node, so that fetching it copies it.
    fn is_remote(&self, _key: &[u8]) -> bool {
        false
    }

    /// Applies operations, in order on each shard and in parallel across shards. `receive` gets the
    /// outputs in order.
    ///
    /// Returns the first failure. Later operations may or may not have run then, so a write that
    /// depends on another belongs in a separate call.
    async fn apply<'a>(
        &mut self,
        operations: impl Iterator<Item = Operation<'a>>,
        receive: impl FnMut(Output) -> Result<(), Failure>,
    ) -> Result<(), Failure>;

    /// Applies a fixed number of operations and returns their outputs.
    async fn apply_all<const N: usize>(
        &mut self,
        operations: [Operation<'_>; N],
    ) -> Result<[Output; N], Failure> {
        let (mut outputs, mut received) = ([const { Output::Done }; N], 0);
        self.apply(operations.into_iter(), |output| {
            outputs[received] = output;
            received += 1;
            Ok(())
        })
        .await?;
        assert_eq!(received, N, "every operation has an output");
        Ok(outputs)
    }

    /// Applies an action to a key of the client's database.
    async fn apply_one(&mut self, key: &[u8], action: Action<'_>) -> Result<Output, Failure> {
        let [output] = self.apply_all([Operation::new(self.db(), key, action)]).await?;
        Ok(output)
    }

    /// Reads the item of a key.
    async fn fetch(&mut self, key: &[u8]) -> Result<Option<ItemTransfer>, Failure> {
        self.apply_one(key, Action::Fetch).await?.into_item()
    }

    /// Reads the items of these keys. `receive` gets them in order.
    async fn fetch_each<'a>(
        &mut self,
        keys: impl Iterator<Item = &'a [u8]>,
        mut receive: impl FnMut(Option<ItemTransfer>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let db = self.db();
        let fetches = keys.map(|key| Operation::new(db, key, Action::Fetch));
        self.apply(fetches, |output| receive(output.into_item()?)).await
    }
}

/// What each keyspace does in its own way, to make the commonest commands fast.
#[allow(async_fn_in_trait, reason = "a command is polled by the thread that started it")]
pub trait FastPaths: Keyspace {
    /// Applies an action to every key and returns its count, which is unspecified for `Set`. `Set`
    /// writes nothing if a pair can never be stored; the other actions ignore values.
    async fn for_each(&mut self, action: EachKey, keys: Keys<'_>) -> Result<i64, Failure>;

    /// Writes the reply of MGET.
    async fn write_values(&mut self, keys: Keys<'_>, out: &mut Encoder<'_>) -> Result<(), Failure>;

    /// Moves an item to a different key. Returns false if `from` does not exist.
    async fn rename(&mut self, from: &[u8], to: &[u8]) -> Result<bool, Failure> {
        let item = self.apply_one(from, Action::FetchToMove).await?.into_item()?;
        let Some(item) = item else { return Ok(false) };
        self.apply_one(to, Action::Put(item)).await?;
        self.apply_one(from, Action::Remove).await?;
        Ok(true)
    }
}
