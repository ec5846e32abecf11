//! Commands on several keys.
//!
//! Each is an `async fn` over a [`Keyspace`], in the file of its family. It reads and writes through
//! single-key [`Operation`]s and does not know where its keys are. If one shard has them all, the
//! future waits only between the steps of long work.
//! If the existing `Action`s do not suffice, add one to `operation.rs` and encode it in `wire.rs`.

mod any_keyspace;
mod engines;
mod keyspace;
mod local;
mod operation;
#[cfg(test)]
mod tests;
mod wire;

use std::ops::Range;

pub use engines::Engines;
pub use keyspace::{EachKey, Failure, FastPaths, Keyspace};
pub use local::{PairLimits, has_long_values, on_keys, value_lengths};
pub use operation::{Action, Operation, Output};
pub(crate) use operation::{UNEXPECTED_REPLY, owned};
use velodrome_engine::ExpiryUpdate;
use velodrome_protocol::command::{Command, Expiry, Keys, Route, SetCondition};
use velodrome_protocol::resp::Encoder;
pub use wire::{WireOperation, WireReply};

use self::any_keyspace::{AnyKeyspace, DynKeyspace, Pending};
use crate::collections::{batches, geo, merges, moves, sort, streams};
use crate::set::item_expiry;
use crate::{ExecContext, bits, hyperloglog, invalid_expire, lcs, transfer, types};

/// Runs a multi-key command and writes its reply or its failure.
///
/// # Panics
/// If the command's route is neither `Route::Keys` nor a single key of such a command.
pub async fn run_on_keys(
    keyspace: &mut impl FastPaths,
    command: &Command<'_>,
    out: &mut Encoder<'_>,
) {
    let start = out.written_len();
    let count = |count| out.integer(count);
    let result = match command {
        Command::MGet { keys } => keyspace.write_values(*keys, out).await,
        Command::Del { keys } => keyspace.for_each(EachKey::Delete, *keys).await.map(count),
        Command::Exists { keys } => keyspace.for_each(EachKey::Exists, *keys).await.map(count),
        Command::Touch { keys } => keyspace.for_each(EachKey::Touch, *keys).await.map(count),
        Command::MSet { pairs } => {
            keyspace.for_each(EachKey::Set(Expiry::None), *pairs).await.map(|_| out.ok())
        }
        Command::MSetEx { pairs, expiry, condition } => {
            set_ex(keyspace, pairs, *expiry, *condition, out).await
        }
        Command::Rename { keys, nx: false } => transfer::rename(keyspace, keys, out).await,
        Command::Rename { keys, nx: true } => transfer::rename_nx(keyspace, keys, out).await,
        Command::Move { key, db } => transfer::move_across(keyspace, key, *db).await.map(count),
        Command::Copy { keys, db, replace } => {
            transfer::copy(keyspace, keys, *db, *replace, out).await
        }
        Command::ListMove { keys, from, to, batch: None, .. } => {
            moves::list_move(keyspace, keys, (*from, *to), out).await
        }
        Command::SetMove { keys, member } => moves::set_move(keyspace, keys, member, out).await,
        Command::MultiPop { keys, sorted, end, count, .. } => {
            moves::pop_first(keyspace, keys, (*sorted, *end, *count), out).await
        }
        Command::ReadStreams(read) => streams::read::run(keyspace, read, out).await,
        _ => run_costly(keyspace, command, out).await,
    };
    if let Err(failure) = result {
        // MGET may fail after it has written some values.
        out.bytes().truncate(start);
        out.error(&failure);
    }
}

/// Runs a command whose work dwarfs a dynamic call. Most of the code is in these, and this way it is
/// compiled once instead of for each keyspace.
fn run_costly<'a>(
    keyspace: &'a mut dyn DynKeyspace,
    command: &'a Command<'_>,
    out: &'a mut Encoder<'_>,
) -> Pending<'a, ()> {
    Box::pin(async move {
        let keyspace = &mut AnyKeyspace(keyspace);
        match command {
            Command::BitOp { op, keys } => bits::bit_op(keyspace, *op, keys, out).await,
            Command::Lcs { keys, lcs } => lcs::run(keyspace, keys, lcs, out).await,
            Command::Merge(merge) => merges::run(keyspace, merge, out).await,
            Command::ListMove { keys, from, to, batch: Some(batch), .. } => {
                batches::list_move(keyspace, keys, (*from, *to), *batch, out).await
            }
            Command::RangeStore { keys, range } => {
                moves::range_store(keyspace, keys, range, out).await
            }
            Command::PfCountOrMerge { keys, stores } => {
                hyperloglog::merge(keyspace, keys, *stores, out).await
            }
            Command::GeoSearchStore { keys, search } => {
                geo::store(keyspace, keys, search, out).await
            }
            Command::Sort { keys, sort } => sort::run(keyspace, keys, sort, out).await,
            Command::PackedKeys { keys, command } => {
                types::keys::run_on_each(keyspace, keys, command, out).await
            }
            _ => unreachable!("the route of {command:?} is not many keys"),
        }
    })
}

/// Whether a command uses only [`FastPaths::for_each`] and [`FastPaths::write_values`].
#[must_use]
pub fn is_bulk(command: &Command<'_>) -> bool {
    matches!(
        command,
        Command::MGet { .. }
            | Command::MSet { .. }
            | Command::MSetEx { .. }
            | Command::Del { .. }
            | Command::Exists { .. }
            | Command::Touch { .. }
    )
}

/// Whether what a command does to each key is independent of its other keys, so that it can run
/// across nodes without atomicity.
#[must_use]
pub fn has_independent_keys(command: &Command<'_>) -> bool {
    match command {
        Command::MSetEx { condition, .. } => {
            !matches!(condition, SetCondition::Nx | SetCondition::Xx)
        }
        Command::Lcs { .. } => true,
        Command::PackedKeys { command, .. } => !command.writes,
        Command::ReadStreams(read) => read.group.is_none(),
        _ => is_bulk(command),
    }
}

/// The indexes of the keys that a multi-key command may change, among the keys of its route.
#[must_use]
pub fn written_keys(command: &Command<'_>) -> Range<usize> {
    match command {
        Command::MGet { .. }
        | Command::Exists { .. }
        | Command::Touch { .. }
        | Command::Lcs { .. } => 0..0,
        Command::ReadStreams(read) if read.group.is_none() => 0..0,
        Command::PackedKeys { command, .. } if !command.writes => 0..0,
        Command::BitOp { .. } | Command::RangeStore { .. } | Command::GeoSearchStore { .. } => 0..1,
        Command::Merge(merge) => 0..merge.stores.into(),
        Command::Sort { sort, .. } => 0..sort.stores.into(),
        Command::PfCountOrMerge { stores, .. } => 0..(*stores).into(),
        Command::Copy { .. } => 1..2,
        _ => match command.route() {
            Route::Keys(keys) => 0..keys.len(),
            Route::Key(_) => 0..1,
            _ => 0..0,
        },
    }
}

/// MSETEX and MSETNX write all keys, or none if the condition does not hold for one of them.
async fn set_ex(
    keyspace: &mut impl FastPaths,
    pairs: &Keys<'_>,
    expiry: Expiry,
    condition: SetCondition<'_>,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    // An invalid expiry time is an error even if the condition does not hold.
    expiry_of_pairs(expiry, &keyspace.context())?;
    let holds = match condition {
        SetCondition::Nx => keyspace.for_each(EachKey::Probe, *pairs).await? == 0,
        SetCondition::Xx => keyspace.for_each(EachKey::Probe, *pairs).await? == pairs.len() as i64,
        _ => true,
    };
    if holds {
        keyspace.for_each(EachKey::Set(expiry), *pairs).await?;
    }
    out.integer(holds.into());
    Ok(())
}

fn expiry_of_pairs(expiry: Expiry, ctx: &ExecContext) -> Result<ExpiryUpdate, Failure> {
    item_expiry(expiry, ctx).ok_or_else(|| invalid_expire("msetex"))
}
