//! Moves keys between their own slots and that of their database (`ring/src/colocation.rs`).
//!
//! Only this job uses a closed database, so it needs no locks across shards. Each step can be repeated,
//! by any node and in either direction:
//!
//! 1. Every shard confirms that it has closed the database, and that earlier writes are committed.
//! 2. A page of keys is copied to the new slots, and the copies are synced to disk.
//! 3. The originals are removed. Logs fail independently, so this must not come earlier.
//!
//! Nodes learn of each state at different times, so a shard checks the slot of all that it receives.

use std::collections::BTreeSet;
use std::ops::Range;

use velodrome_commands::{Action, Failure, ItemTransfer, Keyspace, NO_DATABASE, Operation, Output};
use velodrome_config::Consistency;
use velodrome_engine::{Cursor, is_database_slot};
use velodrome_ids::{ShardId, Slot};
use velodrome_protocol::command::{Spec, find};
use velodrome_protocol::resp::{Args, Encoded, Proto};
use velodrome_ring::colocation::{database_slot, move_of};
use velodrome_ring::{Databases, SLOT_COUNT};
use velodrome_transactions::{LockSet, Mode, Reply};

use crate::mail::batch::{Caller, NO_SLOT, Request, Scope};
use crate::mail::remote::slot_of;
use crate::mail::routes::Routes;
use crate::mail::step::Abort;
use crate::planted::Bug;
use crate::transaction::attempt::{Attempt, failure_of};
use crate::transaction::primaries::{self, Part};

const _: () = assert!(is_database_slot(database_slot(1)));

/// The job's client id has this bit, and its generation in the low half.
const CLIENT_BIT: u64 = 1 << 47;
/// About this much is in two slots at a time.
const PAGE_KEYS: usize = 2048;
const PAGE_BYTES: usize = 2 << 20;
/// A round copies at most this many keys, and aims at this many bytes.
const ROUND_KEYS_MAX: usize = 256;
const ROUND_BYTES: usize = 256 << 10;
/// The runs of slots that are scanned in one round trip.
const RUNS_MAX: usize = 128;
const SYNC_TIMEOUT_MS: &str = "5000";
const SWAP_FAILED: &str =
    "OOM SWAPDB was rolled back: with a colocated database, it needs free memory for all keys";

/// A key, with the slots that it leaves and enters.
struct Move {
    key: Vec<u8>,
    from: Slot,
    to: Slot,
}

/// On whose behalf the keys of this generation move.
pub(crate) fn caller(generation: u32) -> Caller {
    let (client, consistency) = (CLIENT_BIT | u64::from(generation), Some(Consistency::Quorum));
    Caller { client, consistency, scope: Scope::Cluster, no_touch: true, ..Caller::internal() }
}

/// The inverse of [`caller`]; `None` for a client.
pub(super) fn generation_of(caller: &Caller) -> Option<u32> {
    (caller.client & CLIENT_BIT != 0).then_some(caller.client as u32)
}

/// Whether a forwarded request must be retried: its database is closed, or its key has left its slot.
#[inline]
pub(crate) fn is_displaced(
    routes: &Routes,
    request: &Request,
    spec: &Spec,
    args: Args<'_>,
) -> bool {
    let db = request.caller.db;
    routes.colocation.generation() > 0
        && (routes.colocation.closed().contains(db)
            || slot_of(spec, args, routes.slots(db)).is_some_and(|slot| slot != request.slot))
}

/// Moves the keys of these databases. The reply says whether the result is on disk.
pub(super) async fn run(attempt: &mut Attempt, databases: Databases, reply: &mut Reply) {
    let moved = async {
        let shards = attempt.rounds.view().routes.all_shards().to_vec();
        if !Bug::EarlyRelocation.is_planted() {
            ask(attempt, &shards, &["DBSIZE"]).await?;
        }
        let have_aofs = match ask(attempt, &shards, &["WAITAOF", "1", "0", "1"]).await {
            Err(failure) if !failure.starts_with("ERR WAITAOF") => return Err(failure),
            answered => answered.is_ok(),
        };
        for db in databases.iter() {
            attempt.origin.caller.db = db;
            move_database(attempt, have_aofs).await?;
        }
        sync(attempt, have_aofs).await.map(|()| have_aofs)
    };
    match moved.await {
        Ok(is_synced) => reply.encoder(Proto::Resp2).integer(is_synced.into()),
        Err(failure) => reply.encoder(Proto::Resp2).error(&failure),
    }
}

async fn move_database(attempt: &mut Attempt, have_aofs: bool) -> Result<(), Failure> {
    let (db, routes) = (attempt.db(), attempt.rounds.view().routes.clone());
    let (colocates, mut runs, mut round_keys) =
        (routes.colocation.wanted().contains(db), Vec::new(), 1);
    for Range { mut start, end } in slots_to_leave(db, colocates) {
        while start < end {
            let next = routes.end_of_run(start).min(end);
            runs.push(Cursor::at(start)..Cursor::at(next));
            start = next;
        }
    }
    while !runs.is_empty() {
        let page = scan(attempt, &mut runs, colocates).await?;
        let mut rest = &page[..];
        while !rest.is_empty() {
            let (copied, later) = rest.split_at(copy_some(attempt, rest, &mut round_keys).await?);
            sync(attempt, have_aofs).await?;
            let removals = copied.iter().map(|it| it.operation(db, it.from, Action::Remove));
            attempt.apply(removals, |_| Ok(())).await?;
            rest = later;
        }
    }
    Ok(())
}

/// Copies the first keys in rounds, whose size it adapts. Returns how many.
async fn copy_some(
    attempt: &mut Attempt,
    moves: &[Move],
    round_keys: &mut usize,
) -> Result<usize, Failure> {
    let (mut count, mut all_bytes) = (0, 0);
    while count < moves.len() && all_bytes < PAGE_BYTES {
        let round = &moves[count..moves.len().min(count + *round_keys)];
        match copy(attempt, round).await {
            Ok(bytes) => {
                (count, all_bytes) = (count + round.len(), all_bytes + bytes);
                *round_keys = (round.len() * ROUND_BYTES / bytes.max(1))
                    .clamp(1, ROUND_KEYS_MAX.min(2 * *round_keys));
            }
            // Their values may be too large together.
            Err(_) if round.len() > 1 => *round_keys = 1,
            // Removing the originals may free what the next ones need.
            Err(_) if count > 0 => break,
            Err(failure) => return Err(failure),
        }
    }
    Ok(count)
}

/// The slots that can have keys which must move.
pub(crate) fn slots_to_leave(db: u8, colocates: bool) -> [Range<usize>; 2] {
    let slot = database_slot(db).index();
    if colocates { [0..slot, slot + 1..SLOT_COUNT] } else { [slot..slot + 1, 0..0] }
}

/// Advances some runs, each of which is within one shard. Returns their keys that have two slots.
async fn scan(
    attempt: &mut Attempt,
    runs: &mut Vec<Range<Cursor>>,
    colocates: bool,
) -> Result<Vec<Move>, Failure> {
    let asked = runs.split_off(runs.len().saturating_sub(RUNS_MAX));
    let held = attempt.exchange.get().reply_size.held();
    for Range { start, .. } in &asked {
        let shard = attempt.rounds.view().routes.shard_of(Slot::from_index(start.slot()));
        let words =
            format!("SCAN {} COUNT {} SLOT {}", start.0, PAGE_KEYS / asked.len(), start.slot());
        let words = words.split(' ').map(str::as_bytes);
        attempt.rounds.add_command((shard, NO_SLOT), attempt.origin, words);
    }
    let mut page = Vec::new();
    for (reply, run) in attempt.collect_replies().await.iter().zip(asked) {
        failure_of(reply).map_or(Ok(()), Err)?;
        let mut parts = Encoded(reply).elements();
        let next = parts.next().and_then(|it| it.text().parse().ok());
        let next = next.ok_or("ERR a shard sent no cursor")?;
        runs.extend(Some(Cursor(next)..run.end).filter(|rest| next != 0 && !rest.is_empty()));
        for key in parts.flat_map(Encoded::elements).map(Encoded::bulk) {
            if let Some((from, to)) = move_of(attempt.db(), key, colocates) {
                page.push(Move { key: key.to_vec(), from, to });
            }
        }
    }
    attempt.exchange.get().reply_size.release_to(held);
    Ok(page)
}

/// Copies the keys that their new slots lack; one that is there is at least as recent. Returns their bytes.
async fn copy(attempt: &mut Attempt, moves: &[Move]) -> Result<usize, Failure> {
    let db = attempt.db();
    let fetches = moves
        .iter()
        .flat_map(|it| [it.from, it.to].map(|slot| it.operation(db, slot, Action::FetchToMove)));
    let (mut items, mut bytes) = (fetch(attempt, fetches).await?.into_iter(), 0);
    let puts = moves.iter().filter_map(|it| {
        let (Some(item), None) = (items.next()?, items.next()?) else { return None };
        bytes += item.value_len();
        Some(it.operation(db, it.to, Action::Put(item)))
    });
    // A full node refuses it like a `SET`, unless the keys have no other slots to stay in.
    let colocation = attempt.rounds.view().routes.colocation;
    let may_turn_back = colocation.wanted().contains(db) != colocation.colocated().contains(db);
    attempt.origin.spec = find(b"set").filter(|_| may_turn_back);
    let stored = attempt.apply(puts, |_| Ok(())).await;
    attempt.origin.spec = None;
    stored.map(|()| bytes)
}

async fn fetch(
    attempt: &mut Attempt,
    fetches: impl Iterator<Item = Operation<'_>>,
) -> Result<Vec<Option<ItemTransfer>>, Failure> {
    let mut items = Vec::new();
    attempt.apply(fetches, |output: Output| output.into_item().map(|it| items.push(it))).await?;
    Ok(items)
}

/// Fails if a primary has changed since the job began. If all nodes have append-only logs, it waits
/// until a quorum has all changes on disk.
async fn sync(attempt: &mut Attempt, have_aofs: bool) -> Result<(), Failure> {
    let routes = attempt.rounds.view().routes.clone();
    // The one log of a standalone node keeps the order of the steps.
    let Some(cluster) = &routes.cluster else { return Ok(()) };
    let shards = Vec::from_iter(BTreeSet::from_iter(routes.primaries()));
    if !have_aofs {
        return ask(attempt, &shards, &["DBSIZE"]).await.map(drop);
    }
    let others =
        cluster.groups.iter().map(|it| it.configuration.copies.len() as i64 / 2).min().unwrap_or(0);
    let is_synced = |reply: &Part| {
        Encoded(&reply.0).elements().zip([1, others]).all(|(it, min)| it.integer() >= min)
    };
    let replies =
        ask(attempt, &shards, &["WAITAOF", "1", &others.to_string(), SYNC_TIMEOUT_MS]).await?;
    if replies.iter().all(is_synced) {
        Ok(())
    } else {
        Err("ERR too few replicas have synced their append-only logs".into())
    }
}

/// Runs a command on shards that include all primaries.
async fn ask(
    attempt: &mut Attempt,
    shards: &[ShardId],
    words: &[&str],
) -> Result<Vec<Part>, Failure> {
    let (caller, words) = (attempt.origin.caller, words.iter().map(|it| it.as_bytes()));
    primaries::gather(attempt, shards, (caller, caller.consistency), words).await
}

/// `SWAPDB` with a colocated database, whose keys change slots.
pub(super) async fn swap(
    attempt: &mut Attempt,
    dbs: [i64; 2],
    reply: &mut Reply,
) -> Result<(), Failure> {
    let [Some(one), Some(other)] = dbs.map(|db| attempt.context().database(db)) else {
        return Err(NO_DATABASE.into());
    };
    attempt.rounds.require(&LockSet::whole(Mode::Exclusive));
    let (shards, mut keys) = (attempt.rounds.lockable_shards(), BTreeSet::new());
    let held = attempt.exchange.get().reply_size.held();
    attempt.origin.spec = None;
    for db in [one, other] {
        let caller = Caller { db, proto: Proto::Resp2, ..attempt.origin.caller };
        let words = ["KEYS", "*"].into_iter().map(str::as_bytes);
        for part in primaries::gather(attempt, &shards, (caller, None), words).await? {
            keys.extend(Encoded(&part.0).elements().map(|key| key.bulk().to_vec()));
        }
        attempt.exchange.get().reply_size.release_to(held);
    }
    for round in Vec::from_iter(keys).chunks(ROUND_KEYS_MAX) {
        let places = |dbs: [u8; 2]| round.iter().flat_map(move |key| dbs.map(|db| (db, &key[..])));
        let swapped = async {
            let items = fetch(
                attempt,
                places([one, other]).map(|(db, key)| Operation::new(db, key, Action::FetchToMove)),
            )
            .await?;
            let writes = places([other, one]).zip(items).map(|((db, key), item)| {
                Operation::new(db, key, item.map_or(Action::Remove, Action::Put))
            });
            attempt.apply(writes, |_| Ok(())).await
        };
        if swapped.await.is_err() {
            // Half a swap must not commit.
            return attempt.exchange.abort(Abort::Refused(SWAP_FAILED)).await;
        }
    }
    reply.encoder(attempt.origin.caller.proto).ok();
    Ok(())
}

impl Move {
    fn operation<'a>(&'a self, db: u8, slot: Slot, action: Action<'a>) -> Operation<'a> {
        Operation { slot: Some(slot), ..Operation::new(db, &self.key[..], action) }
    }
}
