//! Replays of logs with expired keys, on two shards. Each has the slot of its number.

use std::num::NonZeroU64;

use velodrome_engine::{Change, Config, Effect, KeyHasher, Policy, ValueRef, Version, aof};
use velodrome_ids::{ShardId, Slot};
use velodrome_storage::disk::DataDir;
use velodrome_storage::writer::Writer;

use crate::limits::REPLAY_CHUNKS_WAITING_MAX;
use crate::node::replay::{NodeUsage, Reader, Replay};
use crate::shard::consumers::{Consumers, Engine};
use crate::shard::node_state::{Loading, NodeState};
use crate::simulation::test_client::TestClient;

const MEMORY_BYTES: u64 = 32 << 20;
/// What may be on its way to the shards when the reader finds the node full.
const QUEUED_BYTES: u64 = 20 << 20;
const NOW_MS: u64 = 1_800_000_000_000;
const PAST_MS: u64 = NOW_MS - 60_000;

fn slot_of(key: &[u8]) -> Slot {
    Slot::new((key[0] % 2).into())
}

/// Logs the changes and replays them, each chunk a second after the last. Returns the shards' engines, and
/// the sum of their highest usages.
fn replay(changes: &[Change<'_>], policy: Policy, max_items: Option<u64>) -> ([Engine; 2], u64) {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = DataDir::open(directory.path()).unwrap();
    let mut writer = Writer::new(data_dir.clone(), 1, 1, u64::MAX);
    for (change, number) in changes.iter().zip(1..) {
        let effect = Effect { slot: Slot::FIRST, db: 0, version: Version(number), change: *change };
        let mut records = Vec::new();
        aof::push_effect(&Effect { slot: slot_of(effect.key().unwrap()), ..effect }, &mut records);
        writer.append(&records[..], false).unwrap();
    }
    let mut node = NodeState::new(2, NOW_MS);
    (node.memory_bytes_max, node.machine_memory_bytes) = (MEMORY_BYTES.into(), 1 << 30);
    let (reader, inputs) =
        Reader::new(2, NodeUsage::new(&node, max_items), REPLAY_CHUNKS_WAITING_MAX);
    let reading = std::thread::spawn(move || {
        reader.read((&data_dir, data_dir.path()), false, &Loading::default(), &mut || false)
    });
    let mut env = TestClient::new().shard.env;
    env.config.max_items = max_items;
    let mut engines = [(); 2].map(|()| {
        let mut config = Config::for_memory(MEMORY_BYTES / 2, KeyHasher::new([1, 2]), slot_of);
        (config.policy, config.address_space_bytes) = (policy, 1 << 30);
        let mut engine = Engine::new(config, Consumers::default()).unwrap();
        engine.effects_mut().memory.node_bytes = MEMORY_BYTES;
        engine
    });
    let mut replays = Vec::new();
    for ((id, input), engine) in (0..).map(ShardId::new).zip(inputs).zip(&mut engines) {
        env.id = id;
        replays.push(Replay::begin(
            engine,
            &env,
            input,
            Box::new(move |slot| slot.index() == id.index()),
            false,
        ));
    }
    let mut now_ms = NOW_MS;
    let mut peak_bytes = [0; 2];
    let mut has_ended = [false; 2];
    while has_ended != [true; 2] {
        now_ms += 1100;
        for (shard, engine) in engines.iter_mut().enumerate() {
            has_ended[shard] =
                has_ended[shard] || replays[shard].step(engine, now_ms).unwrap().is_some();
            engine.maintain(now_ms, 100);
            peak_bytes[shard] = engine.accounted_bytes().max(peak_bytes[shard]);
        }
    }
    reading.join().unwrap().unwrap();
    for (replay, engine) in replays.into_iter().zip(&mut engines) {
        replay.finish(engine, &env, now_ms).unwrap();
    }
    (engines, peak_bytes.iter().sum())
}

fn written<'a>(key: &'a [u8], value: &'a [u8], expires_at_ms: u64) -> Change<'a> {
    let value = ValueRef::Inline(value);
    let expires_at_ms = NonZeroU64::new(expires_at_ms);
    Change::Written { key, value, expires_at_ms, client_flags: 0, tag: 0 }
}

fn expiry_set(key: &[u8], expires_at_ms: u64) -> Change<'_> {
    Change::ExpirySet { key, expires_at_ms: NonZeroU64::new(expires_at_ms) }
}

fn has_lasting_key(engines: &[Engine; 2], name: &[u8]) -> bool {
    let engine = &engines[slot_of(name).index()];
    let item = engine.peek(&engine.hasher().key(0, slot_of(name), name), NOW_MS);
    item.is_some_and(|it| it.expires_at_ms.is_none())
}

fn item_count(engines: &[Engine; 2]) -> u64 {
    engines.iter().map(|it| it.stats().items).sum()
}

#[test]
fn a_key_whose_ttl_was_extended_survives_a_slow_replay() {
    let filler = vec![7; 100_000];
    let mut changes = vec![written(b"kept", b"1", PAST_MS), written(b"gone", b"2", PAST_MS)];
    for later_ms in 1..300 {
        changes
            .extend([expiry_set(b"kept", PAST_MS + later_ms), written(b"page", &filler, PAST_MS)]);
    }
    changes.push(expiry_set(b"kept", 0));
    let (engines, _) = replay(&changes, Policy::default(), None);
    assert!(item_count(&engines) == 1 && has_lasting_key(&engines, b"kept"));
}

/// One shard has three times the limit in keys that expired at once. Each has a session that was in use.
#[test]
fn keys_that_expired_first_make_room_in_a_replay() {
    for (policy, count, len, max_items) in [
        (Policy::NoEviction, 10_000, 10_000, None),
        (Policy::NoEviction, 50, 2_000_000, None),
        (Policy::NoEviction, 3000, 10, Some(1000)),
        (Policy::default(), 10_000, 10_000, None),
    ] {
        let value = vec![7; len];
        let sessions = [b"0 session", b"1 session"];
        let keys: Vec<_> = (0..count).map(u64::to_be_bytes).collect();
        let mut changes = vec![written(b"lasting", b"1", 0)];
        changes.extend(sessions.map(|it| written(it, b"2", PAST_MS)));
        for (key, at_ms) in keys.iter().zip(PAST_MS..) {
            changes.push(written(key, &value, at_ms));
            changes.extend(sessions.map(|it| expiry_set(it, at_ms + 1)));
        }
        changes.extend(sessions.map(|it| expiry_set(it, 0)));
        let (engines, peak_bytes) = replay(&changes, policy, max_items);
        assert_eq!(item_count(&engines), 3, "{policy:?} {len}");
        assert!(sessions.iter().all(|it| has_lasting_key(&engines, *it)), "{policy:?} {len}");
        assert!(peak_bytes < MEMORY_BYTES * 9 / 8 + QUEUED_BYTES, "{peak_bytes}");
    }
}
