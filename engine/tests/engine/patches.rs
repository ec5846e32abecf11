//! Patches of strings cost in proportion to their own length, and replay to the same items.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use velodrome_engine::{
    Codec, Compression, Config, Effect, Engine, Limits, Policy, ValueRef, Write,
};
use velodrome_sample::sample;

use crate::support::{
    EffectRecorder, Model, START_MS, check_bounds, config, content, engine, expected, hasher, key,
    log, seed, take,
};

#[test]
fn a_short_patch_neither_logs_nor_copies_the_whole_string() {
    for len in [2000, 50_000, 62_000, 5_000_000] {
        let mut engine = engine(256 << 20, None, EffectRecorder::default());
        let name = key(&hasher(), 0, b"key");
        engine.set(&name, Write::plain(&vec![1; len]), START_MS).unwrap();
        take(&mut engine);
        engine.reset_stats();
        for round in 1..=1000 {
            assert_eq!(engine.append(&name, b"ten bytes.", 0, START_MS), Ok(len + 10 * round));
            engine.set_range(&name, round, b"x", 0, START_MS).unwrap();
        }
        let logged_len = log(&mut engine).iter().map(Vec::len).max();
        assert_eq!(logged_len, Some(39), "{len}");
        let written_bytes = engine.stats().written_bytes;
        assert!(written_bytes < 200_000, "{len}: {written_bytes}");
    }
}

#[test]
fn a_string_that_outgrows_its_record_is_logged_whole_once() {
    let mut engine = engine(256 << 20, None, EffectRecorder::default());
    let name = key(&hasher(), 0, b"key");
    engine.set(&name, Write::plain(&vec![1; engine.inline_len_max() - 1440]), START_MS).unwrap();
    take(&mut engine);
    for _ in 0..1000 {
        engine.append(&name, b"ten bytes.", 0, START_MS).unwrap();
    }
    assert_eq!(log(&mut engine).iter().filter(|effect| effect.len() > 39).count(), 1);
}

#[test]
fn a_patch_behind_a_long_gap_logs_the_whole_string() {
    let mut engine = engine(256 << 20, None, EffectRecorder::default());
    let name = key(&hasher(), 0, b"key");
    engine.set(&name, Write::plain(&[1; 200_000]), START_MS).unwrap();
    engine.set_range(&name, 3_000_000, b"x", 0, START_MS).unwrap();
    assert!(log(&mut engine)[1].len() > 3_000_000);
}

#[test]
fn no_patch_is_accepted_above_a_lowered_limit_without_eviction() {
    let mut engine = engine(64 << 20, None, ());
    engine.set_policy(Policy::NoEviction);
    let names = [&b"short"[..], b"large"].map(|name| key(&hasher(), 0, name));
    for (name, len) in names.iter().zip([1000, 5_000_000]) {
        engine.set(name, Write::plain(&vec![1; len]), START_MS).unwrap();
        engine.append(name, b"x", 0, START_MS).unwrap();
    }
    engine.set_limits(Limits { memory_bytes_max: 4 << 20, ..*engine.limits() }).unwrap();
    for name in &names {
        assert!(engine.append(name, b"x", 0, START_MS).is_err());
        assert!(engine.set_range(name, 0, b"x", 0, START_MS).is_err());
    }
}

/// A change of policy starts a walk over all records, which pauses between them.
#[test]
fn records_grow_while_a_walk_is_paused() {
    let mut engine = engine(256 << 20, None, ());
    let names: Vec<_> = (0..1000_u32).map(u32::to_le_bytes).collect();
    // As a record's header, these bytes are live and get an access field.
    let (mut value, tail) = (vec![0x80; 4000], [0x80; 24]);
    for name in &names {
        engine.set(&key(&hasher(), 0, name), Write::plain(&value), START_MS).unwrap();
    }
    for round in 0..20 {
        if round == 1 {
            engine.set_policy(Policy::Fifo);
        }
        for name in &names {
            engine.append(&key(&hasher(), 0, name), &tail, 0, START_MS).unwrap();
        }
        value.extend(tail);
        engine.maintain(START_MS, 1);
    }
    assert!(content(&mut engine, 0, START_MS).values().all(|item| item.value == value));
}

/// The replica has longer segments and compresses, so it stores the strings in other forms.
#[test]
fn random_patches_under_memory_pressure_match_a_model_and_a_replica() {
    let mut rng = SmallRng::seed_from_u64(seed(5));
    for policy in sample(Policy::ALL) {
        let config = Config { policy, ..config(2 << 20, None) };
        let mut primary = Engine::new(config, EffectRecorder::default()).unwrap();
        let (mut replica, mut model) = (engine(256 << 20, None, ()), Model::default());
        replica.set_compression(Compression { codec: Codec::Lz4, threshold_bytes: 12_000 });
        let mut pinned = None;
        for _ in 0..20_000 {
            let bytes = rng.random_range(0..400_u32).to_le_bytes();
            let name = key(&hasher(), 0, &bytes);
            let mut value =
                model.live(0, &bytes, START_MS).map(|it| it.value.clone()).unwrap_or_default();
            let patch =
                vec![rng.random(); *[1, 2, 15, 17, 64, 300, 3000].choose(&mut rng).unwrap()];
            let offset =
                rng.random_range(0..2 * value.len() + 1).min(value.len() + rng.random_range(0..3));
            let result =
                primary.set_range(&name, offset, &patch, rng.random_range(0..50) / 49, START_MS);
            value.resize(value.len().max(offset + patch.len()), 0);
            value[offset..][..patch.len()].copy_from_slice(&patch);
            match primary.peek(&name, START_MS).map(|item| item.value) {
                _ if result.is_err() => _ = primary.delete(&name, START_MS),
                Some(ValueRef::Large(large)) if rng.random_ratio(1, 4) => {
                    assert!(large[..] == value);
                    let older = pinned.replace((std::sync::Arc::clone(large), value));
                    assert!(older.is_none_or(|(large, value)| large[..] == value));
                }
                stored => assert!(stored.unwrap().as_bytes() == value),
            }
            primary.maintain(START_MS, rng.random_range(0..2));
            check_bounds(&primary);
            for encoded in log(&mut primary) {
                let effect = Effect::decode(&encoded).unwrap();
                model.apply_effect(&effect, START_MS);
                // A snapshot may already have a change that the log repeats.
                (0..2).for_each(|_| replica.apply(&effect, START_MS).unwrap());
            }
        }
        let expected = expected(&model, 0, START_MS);
        assert!(content(&mut primary, 0, START_MS) == expected, "{policy:?}");
        assert!(content(&mut replica, 0, START_MS) == expected, "{policy:?}");
    }
}
