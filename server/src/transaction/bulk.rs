//! `MGET`, `MSET`, `DEL` and the like in a transaction: their keys go to the shards in pieces.
//!
//! Every pass over the keys is made in steps, so a command on many does not stall its shard.

use std::collections::BTreeSet;

use velodrome_collections::steps;
use velodrome_commands::{EachKey, ErrorKind, Failure, ZeroCopyValue};
use velodrome_ids::{ShardId, Slot};
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_protocol::command::Keys;
use velodrome_protocol::resp::{Encoded, Encoder};
use velodrome_transactions::Mode;

use crate::limits::KEYS_PER_OP_MAX;
use crate::mail::step::{Abort, OpResult};
use crate::transaction::attempt::{Attempt, failure_of};
use crate::transaction::exchange::Remainder;

/// The longest name of a piece's command.
const NAME_LEN_MAX: usize = "EXISTS".len();

/// Some keys of a command, all of one shard.
struct Piece {
    /// The shard, and the slot of the first key.
    place: (ShardId, Slot),
    indices: Vec<u32>,
    value_bytes: usize,
}

/// What a shard has been dealt so far.
#[derive(Clone, Default)]
struct Dealt {
    /// The piece that takes its next key, if it has room.
    open: Option<usize>,
    keys: usize,
    bytes: usize,
}

/// The reply to a piece of `MGET`.
struct Values {
    indices: Vec<u32>,
    bytes: Vec<u8>,
    value: Option<ZeroCopyValue>,
}

/// Does the same to each key, and returns the sum of the shards' counts.
pub(super) async fn for_each(
    attempt: &mut Attempt,
    action: EachKey,
    keys: Keys<'_>,
) -> Result<i64, Failure> {
    if let EachKey::Set(_) = action {
        attempt.rounds.view().pair_limits.check(keys)?;
    }
    let writes = matches!(action, EachKey::Delete | EachKey::Set(_));
    let mut pieces = deal(attempt, keys, Mode::of(writes)).await;
    let mut sum = 0;
    if let Some(remainder) = &attempt.exchange.get().remainder {
        pieces.retain(|piece| piece.indices.iter().any(|it| remainder.indices.contains(it)));
        sum = remainder.sum;
    }
    for piece in &pieces {
        steps::pause_if_long(keys.len()).await;
        match action {
            EachKey::Delete => add_keys(attempt, b"DEL", piece, keys),
            EachKey::Exists => add_keys(attempt, b"EXISTS", piece, keys),
            EachKey::Touch => add_keys(attempt, b"TOUCH", piece, keys),
            EachKey::Probe => {
                // It belongs to a write, so the client does not cache what it finds.
                let tracks = std::mem::take(&mut attempt.origin.caller.tracks);
                add_keys(attempt, b"TOUCH", piece, keys);
                attempt.origin.caller.tracks = tracks;
            }
            EachKey::Set(expiry) => {
                let (word, time) = expiry.to_set_option();
                let time = time.map(|time| time.to_string()).unwrap_or_default();
                let options = [word.as_bytes(), time.as_bytes()];
                let options: Vec<_> = options.into_iter().filter(|it| !it.is_empty()).collect();
                add_pairs(attempt, piece, keys, &options);
            }
        }
    }
    attempt.run_round().await;
    let may_retry = writes && !attempt.rounds.is_isolated();
    let mut moved = BTreeSet::new();
    for (index, piece) in pieces.iter().enumerate() {
        let bytes = attempt.take_reply(index).bytes;
        match failure_of(&bytes) {
            None => sum += Encoded(&bytes).integer(),
            Some(failure) if may_retry && ErrorKind::of(failure.as_bytes()).is_retryable() => {
                moved.insert(piece.place.1);
            }
            Some(failure) => return Err(failure),
        }
    }
    if moved.is_empty() {
        return Ok(sum);
    }
    // Whole slots are repeated, so that the writes to one key keep their order.
    pieces.retain(|piece| moved.contains(&piece.place.1));
    let indices = pieces.into_iter().flat_map(|piece| piece.indices).collect();
    attempt.exchange.get().remainder = Some(Box::new(Remainder { indices, sum }));
    attempt.exchange.abort(Abort::Unserved).await
}

/// Writes the reply to `MGET`. Returns the values that are sent in place, each with its offset.
pub(super) async fn write_values(
    attempt: &mut Attempt,
    keys: Keys<'_>,
    out: &mut Encoder<'_>,
) -> Result<Vec<(usize, ZeroCopyValue)>, Failure> {
    let pieces = deal(attempt, keys, Mode::Shared).await;
    let found = read_values(attempt, keys, pieces).await;
    // A piece has its keys in the order of the command, so each key takes its piece's next value.
    let mut piece_of: Vec<u32> = steps::zeroed(keys.len()).await;
    let mut unwritten = Vec::with_capacity(found.len());
    for (at, Values { indices, bytes, .. }) in (0..).zip(&found) {
        steps::pause_if_long(keys.len()).await;
        failure_of(bytes).map_or(Ok(()), Err)?;
        indices.iter().for_each(|index| piece_of[*index as usize] = at);
        unwritten.push(Encoded(bytes).elements());
    }
    out.array(keys.len());
    out.bytes().reserve(found.iter().map(|it| it.bytes.len()).sum());
    let mut large_values = Vec::new();
    let write = |at: u32| {
        let Values { indices, value, .. } = &found[at as usize];
        let elements = &mut unwritten[at as usize];
        out.encoded(match indices.len() {
            // It may be only the header of a large value.
            1 => elements.rest,
            _ => elements.next().map_or(b"$-1\r\n", |element| element.0),
        });
        large_values.extend(value.clone().map(|value| (out.written_len(), value)));
    };
    steps::for_each(keys.len(), piece_of.into_iter(), write).await;
    Ok(large_values)
}

/// Deals keys to their shards, in pieces that take about equally long.
async fn deal(attempt: &mut Attempt, keys: Keys<'_>, mode: Mode) -> Vec<Piece> {
    // In a cluster, each operation is checked against the primary of one slot.
    let keys_max = if attempt.rounds.view().is_replicated { 1 } else { KEYS_PER_OP_MAX };
    let mut pieces: Vec<Piece> = Vec::new();
    let mut shards = vec![Dealt::default(); attempt.rounds.view().routes.end().index()];
    let mut unserved = Dealt::default();
    let add = |index: usize| {
        let place = attempt.owner(attempt.slots().of(keys.key(index)), mode);
        let bytes = keys.value(index).map_or(0, <[u8]>::len);
        // A slot without a primary has no address, and aborts the round.
        let dealt = shards.get_mut(place.0.index()).unwrap_or(&mut unserved);
        // A long value is the first of its piece, where the shard looks for what must fit.
        let has_room = |at: &usize| {
            let Piece { indices, value_bytes, .. } = &pieces[*at];
            indices.len() < keys_max && value_bytes + bytes <= HEAVY_VALUE_BYTES
        };
        let at = dealt.open.filter(has_room).unwrap_or_else(|| {
            pieces.push(Piece { place, indices: Vec::new(), value_bytes: 0 });
            pieces.len() - 1
        });
        (dealt.open, dealt.keys) = (Some(at), dealt.keys + 1);
        dealt.bytes += keys.key(index).len() + bytes;
        pieces[at].indices.push(index as u32);
        pieces[at].value_bytes += bytes;
    };
    steps::for_each(keys.len(), 0..keys.len(), add).await;
    for (shard, dealt) in
        ShardId::all(shards.len()).zip(shards).filter(|(_, dealt)| dealt.keys > KEYS_PER_OP_MAX)
    {
        // Growing would copy them in one step. A key may have a value, and a command of its own.
        let bytes = dealt.bytes + NAME_LEN_MAX * dealt.keys;
        attempt.rounds.reserve_arguments(shard, 3 * dealt.keys, bytes);
    }
    pieces
}

/// Adds a piece of `MSET` or `MSETEX`.
fn add_pairs(attempt: &mut Attempt, piece: &Piece, pairs: Keys<'_>, options: &[&[u8]]) {
    let pair = |at: &u32| [pairs.key(*at as usize)].into_iter().chain(pairs.value(*at as usize));
    let count = piece.indices.len().to_string();
    let name: &[&[u8]] = match piece.indices.len() {
        1 => &[b"SET"],
        _ if options.is_empty() => &[b"MSET"],
        _ => &[b"MSETEX", count.as_bytes()],
    };
    let words = name.iter().copied().chain(piece.indices.iter().flat_map(pair));
    attempt.rounds.add_command(piece.place, attempt.origin, words.chain(options.iter().copied()));
}

/// Adds a piece of a command that takes only keys.
fn add_keys(attempt: &mut Attempt, name: &[u8], piece: &Piece, keys: Keys<'_>) {
    let keys = piece.indices.iter().map(|at| keys.key(*at as usize));
    attempt.rounds.add_command(piece.place, attempt.origin, [name].into_iter().chain(keys));
}

/// Reads the values of these pieces. Those that are too long to copy are read again, one by one.
async fn read_values(attempt: &mut Attempt, keys: Keys<'_>, mut pieces: Vec<Piece>) -> Vec<Values> {
    let mut found = Vec::with_capacity(pieces.len());
    while !pieces.is_empty() {
        for piece in &pieces {
            steps::pause_if_long(keys.len()).await;
            add_keys(attempt, b"MGET", piece, keys);
        }
        attempt.run_round().await;
        for (at, Piece { place, indices, .. }) in
            std::mem::take(&mut pieces).into_iter().enumerate()
        {
            match attempt.rounds.take(at) {
                OpResult::Reply { bytes, value, .. } => {
                    found.push(Values { indices, bytes, value })
                }
                _ => pieces.extend(indices.into_iter().map(|index| Piece {
                    place: (place.0, attempt.slots().of(keys.key(index as usize))),
                    indices: vec![index],
                    value_bytes: 0,
                })),
            }
        }
    }
    found
}
