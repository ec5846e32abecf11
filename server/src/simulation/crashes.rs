//! Crash tests for the append-only log and snapshots: the real writers and the real recovery on a
//! simulated disk.
//!
//! A node restarts several times. Each run ends with a crash at a random disk operation, which
//! preserves an arbitrary subset of the unsynced writes. Recovery must restore each shard to its
//! state at the end of some turn, no earlier than the last turn that was reported durable.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use velodrome_config::SyncChoice;
use velodrome_engine::{Cause, Change, Effect, ValueRef, Version, log};
use velodrome_storage::recovery::{clean, recover};
use velodrome_storage::writer::Writer;

use super::disk::{Fault, SimulatedDisk};
use super::seeds::each_seed;
use crate::durability::log::{Keeper, Log, Next, Share};
use crate::durability::records::Records;
use crate::durability::snapshot::{Part, Saver, Snapshots};
use crate::mail::mailbox::Mailboxes;
use crate::mail::parcel::TransactionId;

const SHARDS: usize = 2;
const KEYS: u8 = 12;
/// Only transactions write this key, on all shards at once.
const COMMON: u8 = KEYS - 1;
/// Files are small, so that they rotate often.
const FILE_BYTES_MAX: u64 = 1200;
const LIVES: usize = 3;
/// Number of possible disk states checked for each crash.
const STATES: usize = 16;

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

fn written(shard: usize, key: &[u8], version: u64, value: &[u8], records: &mut Vec<u8>) {
    let value = ValueRef::Inline(value);
    let change = Change::Written { key, value, deadline_ms: None, client_flags: 0, tag: 0 };
    log::push_effect(
        &Effect { slot: shard as u16, db: 0, version: Version(version), change },
        records,
    );
}

/// The model of a shard: every state that it has been in.
#[derive(Clone, Debug)]
struct Shard {
    number: usize,
    /// The initial items, followed by the items after each turn.
    states: Vec<Items>,
    version: u64,
    /// The snapshot in progress, and the next key to write to it.
    walk: (u64, Option<u8>),
}

impl Shard {
    fn new(number: usize) -> Self {
        Self { number, states: vec![Items::new()], version: 0, walk: (0, None) }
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
    fn turn(&mut self, common: Option<u64>, rng: &mut SmallRng) -> Vec<u8> {
        let (mut items, mut records) = (self.items().clone(), Vec::new());
        for _ in 0..rng.random_range(1..6) {
            let key = rng.random_range(0..COMMON);
            self.version += 1;
            if items.contains_key(&key) && rng.random_ratio(1, 3) {
                items.remove(&key);
                let change = Change::Removed { key: &[key], cause: Cause::Deleted };
                let (slot, version) = (self.number as u16, Version(self.version));
                log::push_effect(&Effect { slot, db: 0, version, change }, &mut records);
            } else {
                items.insert(key, self.version);
                let value = vec![7; rng.random_range(0..90)];
                written(self.number, &[key], self.version, &value, &mut records);
            }
        }
        if let Some(version) = common {
            items.insert(COMMON, version);
            written(self.number, &[COMMON], version, b"", &mut records);
        }
        self.states.push(items);
        records
    }

    /// Writes a few items to a snapshot, as `Shard::write_items` does. `turns` is the number of
    /// turns handed to the append-only log.
    fn write_items(&mut self, snapshots: &Snapshots, turns: u64) {
        let wanted = snapshots.wanted();
        if self.walk.0 != wanted {
            self.walk = (wanted, Some(0));
        }
        let number = self.number as u16;
        let Some(from) = self.walk.1.filter(|_| snapshots.has_room(number)) else { return };
        let (mut items, until) = (Vec::new(), from + 4);
        for (key, version) in self.items().range(from..until) {
            written(self.number, &[*key], *version, b"value", &mut items);
        }
        self.walk.1 = Some(until).filter(|until| *until < KEYS);
        let end = self.walk.1.is_none().then_some(turns);
        snapshots.hand_over(number, Part { snapshot: wanted, items: items.into(), end });
    }

    /// The last transaction that it took part in.
    fn last_common(&self) -> u64 {
        self.items().get(&COMMON).copied().unwrap_or(0)
    }

    /// Returns the last turn after which the shard had exactly these items. Panics if there is
    /// none.
    fn turns_of(&self, found: &Items) -> usize {
        let turns = self.states.iter().rposition(|items| items == found);
        turns.unwrap_or_else(|| panic!("{found:?} matches no past state: {:?}", self.states))
    }
}

/// Runs startup recovery. Returns `None` if the data is corrupt.
fn read(disk: &SimulatedDisk) -> io::Result<Option<(u64, [Items; SHARDS])>> {
    let mut found: [Items; SHARDS] = Default::default();
    let recovered = recover(disk, &mut |piece, _| {
        for effect in piece.effects(&|_| {}) {
            let effect = effect.expect("frames with a valid checksum are valid");
            apply(&mut found[usize::from(effect.slot)], &effect);
        }
        Ok(())
    })?;
    if recovered.damage.is_some() {
        return Ok(None);
    }
    clean(disk, &recovered)?;
    Ok(Some((recovered.next, found)))
}

/// Writes until the disk fails or the workload ends. Returns each shard's last turn that was
/// reported durable, or `None` if the append-only log has a gap that no snapshot covers yet. With
/// `toggles_aof`, the append-only log is turned off and on at random.
fn live(
    disk: &SimulatedDisk,
    next_frame: u64,
    shards: &mut [Shard; SHARDS],
    switches: bool,
    rng: &mut SmallRng,
) -> Option<[usize; SHARDS]> {
    let choices = [SyncChoice::Always, SyncChoice::EverySec, SyncChoice::No];
    let mailboxes = Arc::new(Mailboxes::new(SHARDS));
    let log = Log::new(SHARDS, choices[rng.random_range(0..3)], mailboxes.clone());
    log.set_on(true);
    let snapshots = Snapshots::new(SHARDS, Some(log.clone()), mailboxes);
    let writer = Writer::new(disk.clone(), rng.random(), next_frame, FILE_BYTES_MAX);
    let mut keeper = Keeper::new(log.clone(), writer);
    let mut saver = Saver::new(snapshots.clone(), disk.clone(), next_frame);
    // For each shard and each buffer handed over, the last turn that the buffers so far cover.
    let mut logged = shards.each_ref().map(|shard| vec![shard.turn_count()]);
    let (mut wants_log, mut logs) = (true, [true; SHARDS]);
    // The transaction in progress, and the shards on which it has committed.
    let (mut common, mut ended) = (shards[0].last_common() + 1, [false; SHARDS]);
    let (mut now_ns, mut left) = (1_000_000_000, rng.random_range(1..30));
    shards.iter_mut().for_each(|shard| shard.walk = (0, None));
    let is_whole = loop {
        let at = rng.random_range(0..SHARDS);
        if left > 0 && rng.random_ratio(2, 3) {
            let ends = !ended[at] && rng.random_ratio(1, 3);
            let mut records = Records::from(shards[at].turn(ends.then_some(common), rng));
            let transaction = TransactionId { shard: 0, place: 0, serial: common as u32 };
            let mut shares = match ends {
                true => vec![Share { transaction, shards: SHARDS as u16 }],
                false => Vec::new(),
            };
            let mut last = shards[at].turn_count();
            if !logs[at] {
                records.clear();
                last = logged[at][logged[at].len() - 1];
            }
            if logs[at] || ends {
                assert!(log.hand_over(at as u16, &mut records, &mut shares));
                logged[at].push(last);
            }
            ended[at] |= ends;
            if ended == [true; SHARDS] {
                (common, ended) = (common + 1, [false; SHARDS]);
            }
            left -= 1;
        }
        if switches && logs == [wants_log; SHARDS] && rng.random_ratio(1, 10) {
            wants_log = !wants_log;
        }
        if logs[at] != wants_log {
            log.set_on(wants_log);
            logs[at] = wants_log;
            if wants_log {
                log.begins();
                // The snapshot that must follow covers everything so far.
                logged[at].iter_mut().for_each(|last| *last = shards[at].turn_count());
            }
        }
        let is_whole = || logs == [true; SHARDS] && !log.is_incomplete();
        let was_whole = is_whole();
        if rng.random_ratio(1, 20) {
            log.set_sync(choices[rng.random_range(0..3)]);
        }
        if snapshots.wanted() > 0 {
            shards[at].write_items(&snapshots, logged[at].len() as u64 - 1);
        }
        let saved = match rng.random_ratio(1, 12) {
            true if !saver.is_busy() => saver.begin(rng.random()),
            _ => saver.work().map(|_| ()),
        };
        if saved.is_err() {
            saver.abandon();
        }
        match keeper.work(now_ns) {
            Ok(Next::Sleep(None)) if left == 0 && rng.random_ratio(1, 8) => {
                if rng.random() {
                    // A clean shutdown, during which the disk may still fail.
                    let _ = keeper.end();
                }
                break is_whole();
            }
            Ok(_) => now_ns += Duration::from_millis(rng.random_range(0..400)).as_nanos() as u64,
            Err(_) => break was_whole,
        }
        if disk.is_down() {
            break was_whole;
        }
    };
    // Only turns reported durable before the crash are guaranteed.
    is_whole.then(|| std::array::from_fn(|shard| logged[shard][log.durable(shard as u16) as usize]))
}

fn check(seed: u64, switches: bool) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut disk = SimulatedDisk::default();
    let mut shards: [Shard; SHARDS] = std::array::from_fn(Shard::new);
    for _ in 0..LIVES {
        let (next_frame, found) = read(&disk).expect("the disk works").expect("no damage");
        for (shard, found) in shards.iter_mut().zip(&found) {
            // Continue from the recovered state, discarding the lost turns.
            let turns = shard.turns_of(found);
            shard.states.truncate(turns + 1);
        }
        let fault = match rng.random_range(0..6) {
            0 if !switches => Fault::Full(rng.random_range(1..5)),
            1 if !switches => Fault::Io,
            _ => Fault::Crash,
        };
        disk.plan(rng.random_range(0..100), fault);
        let promised = live(&disk, next_frame, &mut shards, switches, &mut rng);
        if promised.is_none() && !switches {
            return;
        }
        for _ in 0..STATES {
            let (_, found) =
                read(&disk.crashed(&mut rng)).expect("the disk works").expect("no damage");
            let Some(promised) = promised else { continue };
            assert_eq!(found[0].get(&COMMON), found[1].get(&COMMON), "partial transaction");
            for (number, shard) in shards.iter().enumerate() {
                let (turns, promised) = (shard.turns_of(&found[number]), promised[number]);
                assert!(turns >= promised, "{turns} of {promised} turns of shard {number}");
            }
        }
        if promised.is_none() {
            return;
        }
        // Recovery may be interrupted as well.
        disk = disk.crashed(&mut rng);
        disk.plan(rng.random_range(0..30), Fault::Crash);
        let interrupted = read(&disk).is_err();
        if interrupted {
            disk = disk.crashed(&mut rng);
        }
        disk.forget_plan();
    }
}

#[test]
fn recovery_restores_a_past_state_after_any_crash() {
    each_seed("crashes", 2200, |seed| check(seed, false));
}

#[test]
fn aof_can_be_toggled_at_any_time() {
    each_seed("toggled AOF", 2200, |seed| check(seed, true));
}

#[test]
fn flipped_bit_is_detected_or_truncates_the_aof() {
    each_seed("flipped bits", 2000, |seed| {
        let mut rng = SmallRng::seed_from_u64(seed);
        let (disk, mut shards) = (SimulatedDisk::default(), std::array::from_fn(Shard::new));
        live(&disk, 1, &mut shards, false, &mut rng);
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
        shards.iter().zip(&found).for_each(|(shard, found)| _ = shard.turns_of(found));
    });
}
