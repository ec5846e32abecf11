//! Splices of packed values cost in proportion to their own length, and replay to the same items.

use std::sync::Arc;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use velodrome_engine::{
    Codec, Compression, Config, Effect, Engine, Policy, SpliceList, Splices, ValueRef,
};

use crate::support::{
    EffectRecorder, Model, START_MS, check_bounds, config, content, engine, expected, hasher, key,
    log, seed,
};

/// Values with the second tag may be compressed.
const TAGS: [u8; 2] = [8, 9];

/// Random splices of a value, and the result as it is computed without them.
fn random_splices(old: &[u8], rng: &mut SmallRng) -> (Splices, Vec<u8>) {
    let (mut splices, mut old) = (Splices::default(), old.to_vec());
    if old.is_empty() || rng.random_ratio(1, 10) {
        let zeros = *[1, 100, 5000, 70_000].choose(rng).unwrap();
        splices.append_zeros(zeros);
        old.resize(old.len() + zeros, 0);
    }
    let (mut new, mut end, keeps_len) = (Vec::new(), 0, rng.random_bool(0.5));
    for _ in 0..rng.random_range(1..5) {
        let start = rng.random_range(end..=old.len());
        let removed = *[0, 1, 8, 300, 50_000].choose(rng).unwrap();
        let range = start..old.len().min(start + removed);
        let len = if keeps_len { range.len() } else { *[1, 9, 3000].choose(rng).unwrap() };
        let bytes = vec![rng.random(); len];
        new.extend_from_slice(&old[end..start]);
        new.extend_from_slice(&bytes);
        end = range.end;
        splices.push(range, &bytes);
    }
    new.extend_from_slice(&old[end..]);
    (splices, new)
}

#[test]
fn splices_survive_encoding_and_are_undone_by_their_inverse() {
    let (mut rng, mut value) = (SmallRng::seed_from_u64(seed(1)), Vec::new());
    for _ in 0..2000 {
        let (splices, new) = random_splices(&value, &mut rng);
        let mut encoded = Vec::new();
        splices.as_list().encode(&mut encoded);
        let list = SpliceList::decode(&encoded).unwrap();
        assert_eq!(list, splices.as_list());
        assert_eq!(list.len_after(value.len()), Some(new.len()));
        let mut changed = value.clone();
        list.apply(&mut changed);
        assert!(changed == new);
        list.inverse(&value).as_list().apply(&mut changed);
        assert!(changed.split_off(value.len()) == vec![0; list.zeros()] && changed == value);

        // What decodes and fits can be applied.
        let at = rng.random_range(0..encoded.len().min(8));
        encoded[at] = rng.random();
        if let Some(list) = SpliceList::decode(&encoded)
            && let Some(len) = list.len_after(value.len()).filter(|_| list.zeros() < 1 << 20)
        {
            list.apply(&mut changed);
            assert_eq!(changed.len(), len);
        }
        value = if new.len() < 200_000 { new } else { Vec::new() };
    }
}

#[test]
fn short_splices_neither_log_nor_copy_the_whole_value() {
    for len in [2000, 60_000, 5_000_000] {
        let mut engine = engine(256 << 20, None, EffectRecorder::default());
        let (name, mut zeros) = (key(&hasher(), 0, b"key"), Splices::default());
        zeros.append_zeros(len);
        engine.splice(&name, TAGS[0], zeros.as_list(), START_MS).unwrap();
        engine.reset_stats();
        for at in 0..1000 {
            let mut splices = Splices::default();
            splices.push(at..at + 1, b"x");
            splices.push(len - 1..len, b"y");
            engine.splice(&name, TAGS[0], splices.as_list(), START_MS).unwrap();
        }
        assert!(log(&mut engine).iter().all(|effect| effect.len() < 60), "{len}");
        let written_bytes = engine.stats().written_bytes;
        assert!(written_bytes < 200_000, "{len}: {written_bytes}");
    }
}

/// The replica has longer segments and compresses, so it stores the values in other forms.
#[test]
fn random_splices_under_memory_pressure_match_a_model_and_a_replica() {
    let mut rng = SmallRng::seed_from_u64(seed(5));
    for policy in Policy::ALL {
        let config = Config { policy, ..config(2 << 20, None) };
        let mut primary = Engine::new(config, EffectRecorder::default()).unwrap();
        let (mut replica, mut model) = (engine(256 << 20, None, ()), Model::default());
        replica.set_compression(Compression { codec: Codec::Lz4, threshold_bytes: 1000 });
        let (mut pinned, mut recent) = (None, Vec::new());
        for _ in 0..2000 {
            let number = rng.random_range(0..100_usize);
            let (bytes, tag) = (number.to_le_bytes(), TAGS[number % 2]);
            let name = key(&hasher(), 0, &bytes);
            let old = model.live(0, &bytes, START_MS).map(|it| it.value.clone());
            let (splices, value) = random_splices(old.as_deref().unwrap_or_default(), &mut rng);
            let result = primary.splice(&name, tag, splices.as_list(), START_MS);
            match primary.peek(&name, START_MS).map(|item| item.value) {
                stored if result.is_err() => {
                    assert!(stored.is_none_or(|it| Some(&*it.as_bytes()) == old.as_deref()));
                    primary.delete(&name, START_MS);
                }
                Some(ValueRef::Large(large)) if rng.random_ratio(1, 4) => {
                    assert!(large[..] == value);
                    let older = pinned.replace((Arc::clone(large), value));
                    assert!(older.is_none_or(|(large, value)| large[..] == value));
                }
                stored => assert!(stored.unwrap().as_bytes() == value),
            }
            primary.maintain(START_MS, rng.random_range(0..2));
            check_bounds(&primary);
            for encoded in log(&mut primary) {
                let effect = Effect::decode(&encoded).unwrap();
                model.apply_effect(&effect, START_MS);
                replica.apply(&effect, START_MS).unwrap();
                recent.push(encoded);
            }
            // A snapshot may already have the changes that the log repeats.
            if rng.random_ratio(1, 50) {
                for encoded in recent.drain(..) {
                    replica.apply(&Effect::decode(&encoded).unwrap(), START_MS).unwrap();
                }
            }
        }
        let expected = expected(&model, 0, START_MS);
        assert!(content(&mut primary, 0, START_MS) == expected, "{policy:?}");
        assert!(content(&mut replica, 0, START_MS) == expected, "{policy:?}");
    }
}
