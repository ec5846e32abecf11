//! Times writes and reads of 4 KiB values, with and without compression.
//!
//! The value is a JSON array of objects with random fields. Every codec compresses the same bytes,
//! through the engine as on a node.

use std::fmt::Write as _;
use std::hint::black_box;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_bench::rounds::print_median_time;
use velodrome_engine::{Codec, Compression, Config, Engine, KeyHasher, Write};
use velodrome_ids::Slot;

const MEMORY_BYTES: u64 = 64 << 20;
const VALUE_LEN: usize = 4 << 10;
const NOW_MS: u64 = 1_800_000_000_000;
const CODECS: [(&str, Codec); 4] = [
    ("raw", Codec::None),
    ("lz4", Codec::Lz4),
    ("zstd 3", Codec::Zstd(3)),
    ("gzip 6", Codec::Gzip(6)),
];

/// A JSON array of user profiles, as an application might cache it.
fn json() -> Vec<u8> {
    let mut rng = SmallRng::seed_from_u64(1);
    let mut text = String::from("[");
    while text.len() < VALUE_LEN {
        let (id, age) = (rng.random_range(0..1_000_000), rng.random_range(18..90));
        let (city, score) = (rng.random_range(0..20), rng.random::<f64>());
        let active = rng.random_bool(0.5);
        write!(text, r#"{{"id":{id},"name":"user-{id}","age":{age},"city":"city-{city}","#)
            .and_then(|()| write!(text, r#""score":{score:.4},"active":{active}}},"#))
            .expect("writing to a String cannot fail");
    }
    text.truncate(VALUE_LEN);
    text.into_bytes()
}

fn main() {
    let value = json();
    for (name, codec) in CODECS {
        let mut config = Config::for_memory(MEMORY_BYTES, KeyHasher::new([1, 2]), |_| Slot::new(7));
        config.compression = Compression { codec, ..Compression::default() };
        let mut engine = Engine::new(config, ()).expect("the engine's memory can be allocated");
        let hasher = engine.hasher().clone();
        let key = hasher.key(0, Slot::new(7), b"value");
        print_median_time(&format!("set 4 KiB, {name}"), |count| {
            time(count, || engine.set(&key, Write::plain(&value), NOW_MS).is_ok())
        });
        print_median_time(&format!("get 4 KiB, {name}"), |count| {
            time(count, || {
                let item = engine.get(&key, NOW_MS).expect("the key was just written");
                item.value.as_bytes().len()
            })
        });
        let stats = engine.stats();
        if stats.compressed_stored_bytes > 0 {
            let ratio = stats.compressed_raw_bytes as f64 / stats.compressed_stored_bytes as f64;
            println!("{name}: ratio {ratio:.2}");
        }
    }
}

fn time<R>(count: u64, mut operation: impl FnMut() -> R) -> Duration {
    let started = Instant::now();
    (0..count).for_each(|_| _ = black_box(operation()));
    started.elapsed()
}
