//! Crash tests for the append-only log and snapshots: the real writers and the real recovery on a
//! simulated disk.
//!
//! A node restarts several times. Each run ends at a random disk operation: with a crash, which
//! preserves an arbitrary subset of the unsynced writes, or with a kill, which preserves all. Recovery
//! must restore each shard to its state at the end of some turn, no earlier than the last turn that was
//! reported synced, or after a kill written.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_config::FsyncPolicy;
use velodrome_engine::{Cause, Change, Effect, ValueRef, Version, aof};
use velodrome_ids::{ShardId, Slot};
use velodrome_storage::recovery::{clean, recover};
use velodrome_storage::writer::Writer;

use super::disk::{Fault, SimulatedDisk};
use super::seeds::each_seed;
use crate::durability::aof::threads::AofThreads;
use crate::durability::aof::writer::Outcome;
use crate::durability::aof::{Aof, Durability};
use crate::durability::records::Buffer;
use crate::durability::snapshot::Snapshots;
use crate::durability::snapshot::feed::{Feed, OpenSnapshot};
use crate::durability::snapshot::thread::{SnapshotThread, Step};
use crate::log::handle::{LogHandle, NodeLog};
use crate::log::waiters::Condition;
use crate::mail::mailbox::Mailboxes;

const SHARDS: usize = 2;
const KEYS: u8 = 12;
/// Only transactions write this key, on all shards at once.
const SHARED_KEY: u8 = KEYS - 1;
/// Files are small, so that they rotate often.
const FILE_BYTES_MAX: u64 = 1200;
const RESTARTS: usize = 3;
/// Number of possible disk states checked for each crash.
const CRASH_STATES: usize = 16;

/// What the append-only log does in a test.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AofMode {
    On,
    /// It is turned off and on at random.
    Toggled,
    Off,
}

/// Each shard's last turn that was reported to survive a kill, and a crash.
struct Promised {
    written: [usize; SHARDS],
    synced: [usize; SHARDS],
}

/// The version of each key that a shard has.
type Items = BTreeMap<u8, u64>;

/// Does what `Engine::apply` does: newer versions win.
fn apply(items: &mut Items, effect: &Effect<'_>) {
    let version = effect.version.0;
    match effect.change {
        Change::Written { key, .. } if items.get(&key[0]).is_none_or(|old| *old < version) => {
            items.insert(key[0], version);
        }
        Change::Removed { key, .. } if items.get(&key[0]).is_some_and(|old| *old < version) => {
            items.remove(&key[0]);
        }
        Change::Written { .. } | Change::Removed { .. } => {}
        _ => panic!("unexpected effect {effect:?}"),
    }
}

fn push_write(shard: usize, key: &[u8], version: u64, value: &[u8], records: &mut Vec<u8>) {
    let value = ValueRef::Inline(value);
    let change = Change::Written { key, value, expires_at_ms: None, client_flags: 0, tag: 0 };
    aof::push_effect(
        &Effect { slot: Slot::from_index(shard), db: 0, version: Version(version), change },
        records,
    );
}

/// The model of a shard: every state that it has been in.
#[derive(Clone, Debug)]
struct ModelShard {
    number: usize,
    /// The initial items, followed by the items after each turn.
    states: Vec<Items>,
    version: u64,
    /// The snapshot in progress, and the next key to write to it.
    snapshot_cursor: (Option<OpenSnapshot>, Option<u8>),
}

impl ModelShard {
    fn new(number: usize) -> Self {
        Self { number, states: vec![Items::new()], version: 0, snapshot_cursor: (None, None) }
    }

    /// The number of completed turns.
    fn turn_count(&self) -> usize {
        self.states.len() - 1
    }

    fn items(&self) -> &Items {
        self.states.last().expect("the initial state exists")
    }

    /// Makes random changes and returns their append-only log records. `transaction_seq` is the
    /// number of a transaction that commits in this turn.
    fn turn(&mut self, transaction_seq: Option<u64>, rng: &mut SmallRng) -> Vec<u8> {
        let mut items = self.items().clone();
        let mut records = Vec::new();
        for _ in 0..rng.random_range(1..6) {
            let key = rng.random_range(0..SHARED_KEY);
            self.version += 1;
            if items.contains_key(&key) && rng.random_ratio(1, 3) {
                items.remove(&key);
                let change = Change::Removed { key: &[key], cause: Cause::Deleted };
                let slot = Slot::from_index(self.number);
                let version = Version(self.version);
                aof::push_effect(&Effect { slot, db: 0, version, change }, &mut records);
            } else {
                items.insert(key, self.version);
                let value = vec![7; rng.random_range(0..90)];
                push_write(self.number, &[key], self.version, &value, &mut records);
            }
        }
        if let Some(version) = transaction_seq {
            items.insert(SHARED_KEY, version);
            push_write(self.number, &[SHARED_KEY], version, b"", &mut records);
        }
        self.states.push(items);
        records
    }

    /// Writes a few items to a snapshot, as `Store::write_items` does.
    fn write_items(&mut self, feed: &Feed, log: &mut LogHandle) {
        let snapshot = feed.open_snapshot();
        if self.snapshot_cursor.0 != snapshot {
            self.snapshot_cursor = (snapshot, Some(0));
        }
        let Some((snapshot, from)) = snapshot.zip(self.snapshot_cursor.1) else { return };
        let mut items = Vec::new();
        let until = from + 4;
        for (key, version) in self.items().range(from..until) {
            push_write(self.number, &[*key], *version, b"value", &mut items);
        }
        self.snapshot_cursor.1 = Some(until).filter(|until| *until < KEYS);
        log.save_items(0, feed.chunk(snapshot.id, items.into(), until >= KEYS));
    }

    /// Addresses a turn's records, as `Store::take_records` does.
    fn buffer(&self, records: Vec<u8>, aof: Option<&Aof>) -> Option<Buffer> {
        let snapshot = self.snapshot_cursor.0.filter(|it| it.has_changes).map(|it| it.id);
        let era = aof.map(Aof::era);
        era.or(snapshot).map(|_| Buffer { records: records.into(), era, snapshot })
    }

    /// The last transaction that it took part in.
    fn last_transaction(&self) -> u64 {
        self.items().get(&SHARED_KEY).copied().unwrap_or(0)
    }

    /// Returns the last turn after which the shard had exactly these items. Panics if there is
    /// none.
    fn turn_matching(&self, found: &Items) -> usize {
        let turns = self.states.iter().rposition(|items| items == found);
        turns.unwrap_or_else(|| panic!("{found:?} matches no past state: {:?}", self.states))
    }
}

/// Runs startup recovery. Returns `None` if the data is corrupt.
fn read(disk: &SimulatedDisk) -> io::Result<Option<(u64, [Items; SHARDS])>> {
    let mut found: [Items; SHARDS] = Default::default();
    let recovered = recover(disk, &mut |chunk, _| {
        for effect in chunk.effects(&|_| {}) {
            let effect = effect.expect("frames with a valid checksum are valid");
            apply(&mut found[effect.slot.index()], &effect);
        }
        Ok(())
    })?;
    if recovered.damage.is_some() {
        return Ok(None);
    }
    clean(disk, &recovered)?;
    Ok(Some((recovered.next, found)))
}

/// The files of a node, and its shards' access to them.
fn open_files(aof: &Arc<Aof>) -> (Arc<Snapshots>, Arc<NodeLog>, [LogHandle; SHARDS]) {
    let snapshots = Snapshots::new(SHARDS, aof.clone(), Arc::new(Mailboxes::new(SHARDS)));
    let files = Some((aof.clone(), snapshots.feed().clone()));
    let log = Arc::new(NodeLog::new(SHARDS, Default::default(), files));
    (
        snapshots,
        log.clone(),
        std::array::from_fn(|it| LogHandle::new(log.clone(), ShardId::from_index(it))),
    )
}

/// Writes until the disk fails or the workload ends. Returns `None` if the append-only log has a gap
/// that no snapshot covers yet.
fn run_until_crash(
    disk: &SimulatedDisk,
    next_frame: u64,
    shards: &mut [ModelShard; SHARDS],
    mode: AofMode,
    rng: &mut SmallRng,
) -> Option<Promised> {
    let choices = [FsyncPolicy::Always, FsyncPolicy::EverySec, FsyncPolicy::No];
    let aof =
        Aof::new(SHARDS, choices[rng.random_range(0..3)], Arc::new(Mailboxes::new(SHARDS)), || 0);
    let mut wants_aof = mode != AofMode::Off;
    aof.set_on(wants_aof);
    let (snapshots, _, mut logs) = open_files(&aof);
    let writer = Writer::new(disk.clone(), rng.random(), next_frame, FILE_BYTES_MAX);
    let aof_threads = AofThreads::new(aof.clone(), writer, || 0);
    let mut fsync = None;
    let mut snapshot_writer = SnapshotThread::new(snapshots.clone(), disk.clone());
    // For each submission, each shard's last turn that is logged by then.
    let mut logged = vec![shards.each_ref().map(ModelShard::turn_count)];
    // Each shard's last logged turn when the current snapshot began, and the last published one.
    let mut saving = logged[0];
    let mut saved = [0; SHARDS];
    let mut aof_enabled = [wants_aof; SHARDS];
    let mut transaction_seq = shards[0].last_transaction();
    let mut turns_left = rng.random_range(1..30);
    shards.iter_mut().for_each(|shard| shard.snapshot_cursor = (None, None));
    let is_complete = loop {
        let at = rng.random_range(0..SHARDS);
        if turns_left > 0 && rng.random_ratio(2, 3) {
            let is_transaction = rng.random_ratio(1, 4);
            transaction_seq += u64::from(is_transaction);
            let mut covered = logged[logged.len() - 1];
            for shard in if is_transaction { 0..SHARDS } else { at..at + 1 } {
                let records = shards[shard].turn(is_transaction.then_some(transaction_seq), rng);
                let buffer = shards[shard].buffer(records, aof_enabled[shard].then_some(&aof));
                buffer.into_iter().for_each(|it| logs[at].add_records(it));
                if aof_enabled[shard] {
                    covered[shard] = shards[shard].turn_count();
                }
            }
            // The shard's own thread may write it.
            logs[at].append(0);
            logged.resize(aof.submitted() as usize + 1, covered);
            turns_left -= 1;
        }
        if mode == AofMode::Toggled && aof_enabled == [wants_aof; SHARDS] && rng.random_ratio(1, 10)
        {
            wants_aof = !wants_aof;
        }
        if aof_enabled[at] != wants_aof {
            aof.set_on(wants_aof);
            aof_enabled[at] = wants_aof;
            if wants_aof {
                aof.record_enabled();
                // The snapshot that must follow covers everything so far.
                logged.iter_mut().for_each(|last| last[at] = shards[at].turn_count());
            }
        }
        let is_complete = || aof_enabled == [true; SHARDS] && !aof.is_incomplete();
        let was_complete = is_complete();
        if rng.random_ratio(1, 20) {
            aof.set_fsync_policy(choices[rng.random_range(0..3)]);
        }
        shards[at].write_items(snapshots.feed(), &mut logs[at]);
        let step = match rng.random_ratio(1, 12) {
            true if !snapshot_writer.is_busy() => {
                saving = shards.each_ref().map(ModelShard::turn_count);
                snapshot_writer.begin(rng.random()).map(|()| Step::Progressed)
            }
            _ => snapshot_writer.work(),
        };
        match step {
            Ok(Step::Published) => saved = saving,
            Ok(Step::Progressed | Step::Waiting) => {}
            Err(_) => snapshot_writer.abandon(),
        }
        // Frames are written between the beginning and the end of an fsync.
        match fsync.take() {
            Some(fsync) => aof_threads.end_fsync(fsync),
            None => fsync = aof_threads.is_fsync_due(rng.random()).then(|| aof_threads.fsync()),
        }
        match aof_threads.write() {
            Ok(Outcome::Idle) if turns_left == 0 && fsync.is_none() && rng.random_ratio(1, 8) => {
                if rng.random() {
                    // A clean shutdown, during which the disk may still fail.
                    let _ = aof_threads.end();
                }
                break is_complete();
            }
            Ok(_) => {}
            Err(_) => break was_complete,
        }
        if disk.is_down() {
            break was_complete;
        }
    };
    // Only turns reported durable before the crash are guaranteed.
    let reached = |durability| logged[aof.reached(durability) as usize];
    match mode {
        AofMode::Off => Some(Promised { written: saved, synced: saved }),
        AofMode::On | AofMode::Toggled => is_complete.then(|| Promised {
            written: reached(Durability::Written),
            synced: reached(Durability::Synced),
        }),
    }
}

fn check(seed: u64, mode: AofMode) {
    let toggles_aof = mode == AofMode::Toggled;
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut disk = SimulatedDisk::default();
    let mut shards: [ModelShard; SHARDS] = std::array::from_fn(ModelShard::new);
    for _ in 0..RESTARTS {
        let (next_frame, recovered_items) =
            read(&disk).expect("the disk works").expect("no damage");
        for (shard, recovered_items) in shards.iter_mut().zip(&recovered_items) {
            // Continue from the recovered state, discarding the lost turns.
            let turns = shard.turn_matching(recovered_items);
            shard.states.truncate(turns + 1);
        }
        let fault = match rng.random_range(0..6) {
            0 if !toggles_aof => Fault::Full(rng.random_range(1..5)),
            1 if !toggles_aof => Fault::Io,
            _ => Fault::Crash,
        };
        disk.schedule_fault(rng.random_range(0..100), fault);
        let promised = run_until_crash(&disk, next_frame, &mut shards, mode, &mut rng);
        if promised.is_none() && !toggles_aof {
            return;
        }
        for is_killed in (0..=CRASH_STATES).map(|it| it == 0) {
            let left = if is_killed { disk.killed() } else { disk.crashed(&mut rng) };
            let (_, recovered_items) = read(&left).expect("the disk works").expect("no damage");
            let Some(Promised { written, synced }) = promised else { continue };
            let durable_turns = if is_killed { written } else { synced };
            assert_eq!(
                recovered_items[0].get(&SHARED_KEY),
                recovered_items[1].get(&SHARED_KEY),
                "partial transaction"
            );
            for (number, shard) in shards.iter().enumerate() {
                let turns = shard.turn_matching(&recovered_items[number]);
                let durable_turns = durable_turns[number];
                assert!(
                    turns >= durable_turns,
                    "{turns} of {durable_turns} turns of shard {number}"
                );
            }
        }
        if promised.is_none() {
            return;
        }
        // Recovery may be interrupted as well.
        disk = if rng.random() { disk.killed() } else { disk.crashed(&mut rng) };
        disk.schedule_fault(rng.random_range(0..30), Fault::Crash);
        let interrupted = read(&disk).is_err();
        if interrupted {
            disk = disk.crashed(&mut rng);
        }
        disk.clear_fault();
    }
}

#[test]
fn recovery_restores_a_past_state_after_any_crash_or_kill() {
    each_seed("crashes", 2200, |seed| check(seed, AofMode::On));
}

#[test]
fn a_snapshot_alone_restores_a_past_state() {
    each_seed("crashes without the AOF", 1000, |seed| check(seed, AofMode::Off));
}

#[test]
fn aof_can_be_toggled_at_any_time() {
    each_seed("toggled AOF", 2200, |seed| check(seed, AofMode::Toggled));
}

#[test]
fn later_entries_and_their_fsyncs_wait_for_a_reserved_one_until_the_node_stops() {
    for stops in [false, true] {
        let disk = SimulatedDisk::default();
        let aof = Aof::new(SHARDS, FsyncPolicy::No, Arc::new(Mailboxes::new(SHARDS)), || 0);
        aof.set_on(true);
        let writer = Writer::new(disk.clone(), 1, 1, FILE_BYTES_MAX);
        let thread = AofThreads::new(aof.clone(), writer, || 0);
        let (_, log, [mut first, mut second]) = open_files(&aof);
        let write = |shard, key| {
            let mut records = Vec::new();
            push_write(shard, &[key], 1, b"", &mut records);
            Some(Buffer { records: records.into(), era: Some(aof.era()), snapshot: None })
        };
        let number = first.reserve(0, None, 2).unwrap();
        first.fill((number, write(0, SHARED_KEY)), std::iter::empty());
        first.add_records(write(0, 0).unwrap());
        let synced = Condition::logged(Durability::Synced);
        first.defer_stored(Condition { until_ms: Some(9), ..synced }, ShardId::FIRST, 7);
        first.append(0);
        thread.work().unwrap();
        assert!(aof.written_bytes() == 0 && first.take_ended(0).is_empty());

        match stops {
            true => log.close(),
            false => second.fill((number, write(1, SHARED_KEY)), std::iter::empty()),
        }
        second.append(0);
        first.notify(ShardId::FIRST);
        assert!(first.take_notices().is_some() && first.take_ended(0).is_empty());
        thread.work().unwrap();
        assert!(first.is_aof_due() && !second.is_aof_due());
        assert_eq!(first.take_ended(0)[0].stored, [7]);
        let (_, found) = read(&disk.crashed(&mut SmallRng::seed_from_u64(0))).unwrap().unwrap();
        assert_eq!(found.map(|items| items.len()), [2, usize::from(!stops)]);
    }
}

#[test]
fn flipped_bit_is_detected_or_truncates_the_aof() {
    each_seed("flipped bits", 2000, |seed| {
        let mut rng = SmallRng::seed_from_u64(seed);
        let disk = SimulatedDisk::default();
        let mut shards = std::array::from_fn(ModelShard::new);
        run_until_crash(&disk, 1, &mut shards, AofMode::On, &mut rng);
        let disk = disk.crashed(&mut rng);
        disk.flip_bit(&mut rng);
        if read(&disk).expect("the disk works").is_none() {
            let found = recover(&disk, &mut |_, _| Ok(())).expect("the disk works");
            if found.damage.as_ref().is_some_and(|damage| damage.is_of_snapshot) {
                return;
            }
            clean(&disk, &found).expect("the disk works");
        }
        let (_, found) = read(&disk).expect("the disk works").expect("no damage is left");
        shards.iter().zip(&found).for_each(|(shard, found)| _ = shard.turn_matching(found));
    });
}
