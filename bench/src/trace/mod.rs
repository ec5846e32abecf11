//! Replays recorded traces and measures miss ratios.
//!
//! Every policy gets the same requests for objects of the same sizes, and a miss is followed at
//! once by a write. With `--exact`, an exact simulation of each policy runs alongside the engine.
//! If capacity is in bytes, the simulation is charged the engine's overhead per object, so that
//! policies are compared, not overheads.

mod engines;
// The engine's tests use the same simulations.
#[path = "../../../engine/tests/engine/support/exact.rs"]
#[allow(dead_code, unreachable_pub)]
mod exact;
mod file;
mod hit_ratio;

use std::ops::RangeInclusive;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_engine::{KeyHasher, Policy};

pub use file::{Format, Trace};

use crate::report::{Cell, Line, Output, Plot, Record, Table};
use crate::signals;
use crate::units::{count, lengths};
use engines::{Capacity, Engines};

/// Requests between two checks for signals.
const REQUESTS_PER_SIGNAL_CHECK: usize = 1 << 14;

#[derive(Args, Debug)]
pub struct Replay {
    /// Trace file, optionally compressed with xz, zstd or gzip
    file: PathBuf,
    /// Format of the trace [default: guessed from the file name]
    #[arg(long)]
    format: Option<Format>,
    /// Cache capacities in items, such as 1000,10k
    #[arg(long, value_delimiter = ',', value_parser = count)]
    items: Vec<u64>,
    /// Cache capacities in bytes, such as 64mib,4gib
    #[arg(long, value_delimiter = ',', value_parser = count, conflicts_with = "items")]
    bytes: Vec<u64>,
    /// Value size in bytes, LENGTH or MIN-MAX [default: from the trace, or else 50-5000]
    #[arg(long, value_parser = lengths)]
    size: Option<RangeInclusive<u32>>,
    /// Eviction policies, named as in velodrome's --eviction
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "lru,lfu,fifo,random,s3fifo",
        value_parser = policy
    )]
    policies: Vec<Policy>,
    /// Number of shards over which memory and keys are divided
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1024))]
    shards: u64,
    /// Also run an exact simulation of each policy
    #[arg(long)]
    exact: bool,
    /// Instead of comparing policies, check the estimated hit-ratio curve against exact LRU
    #[arg(long, conflicts_with_all = ["exact", "policies", "shards"])]
    forecast: bool,
    #[command(flatten)]
    output: Output,
}

/// The keys of a trace, with the lengths of their values.
struct Objects {
    trace: Trace,
    value_lens: Vec<u32>,
}

/// Percentage of requests, and of bytes, that missed the cache.
#[derive(Clone, Copy, Debug, PartialEq)]
struct MissRatios {
    objects: f64,
    bytes: f64,
}

fn policy(name: &str) -> Result<Policy, String> {
    let valid_names = || Policy::ALL.map(Policy::name).join(", ");
    Policy::from_name(name).ok_or_else(|| format!("`{name}` is not one of {}", valid_names()))
}

impl Objects {
    fn new(trace: Trace, sizes: Option<&RangeInclusive<u32>>) -> Objects {
        let value_lens = match sizes {
            Some(sizes) => {
                (0..trace.keys.len() as u64).map(|it| random_value_len(sizes, it)).collect()
            }
            None => trace.sizes.iter().map(|size| (*size).max(1)).collect(),
        };
        Objects { trace, value_lens }
    }

    fn count(&self) -> u32 {
        self.value_lens.len() as u32
    }

    fn key(&self, object: u32) -> &[u8] {
        &self.trace.keys[object as usize]
    }

    fn value_len(&self, object: u32) -> usize {
        self.value_lens[object as usize] as usize
    }

    fn value_len_max(&self) -> usize {
        self.value_lens.iter().copied().max().unwrap_or(0) as usize
    }

    fn bytes(&self, object: u32) -> u64 {
        (self.key(object).len() + self.value_len(object)) as u64
    }

    /// Replays the trace against a cache and returns its miss ratios. `access` returns `true` on a
    /// hit.
    fn replay(&self, mut access: impl FnMut(u32) -> bool) -> Result<MissRatios> {
        let (mut misses, mut bytes, mut bytes_missed) = (0, 0, 0);
        for part in self.trace.requests.chunks(REQUESTS_PER_SIGNAL_CHECK) {
            signals::check()?;
            for &object in part {
                let is_missed = u64::from(!access(object));
                misses += is_missed;
                bytes += self.bytes(object);
                bytes_missed += self.bytes(object) * is_missed;
            }
        }
        let percent = |part: u64, all: u64| part as f64 * 100.0 / all as f64;
        let requests = self.trace.requests.len() as u64;
        Ok(MissRatios { objects: percent(misses, requests), bytes: percent(bytes_missed, bytes) })
    }
}

/// The length of an object's value: log-uniform, and the same in every run.
fn random_value_len(sizes: &RangeInclusive<u32>, object: u64) -> u32 {
    let (min, max) = (f64::from(*sizes.start()), f64::from(*sizes.end()));
    let drawn: f64 = SmallRng::seed_from_u64(object).random();
    (min * (max / min).powf(drawn)) as u32
}

impl Replay {
    /// # Errors
    /// If the trace cannot be read, or a cache is too small.
    pub fn run(&self) -> Result<()> {
        ensure!(
            self.items.len() + self.bytes.len() > 0,
            "specify the cache capacities with --items or --bytes"
        );
        let by_bytes = self.items.is_empty();
        let format = self.format.unwrap_or_else(|| Format::of(&self.file));
        let trace = Trace::read(&self.file, format)?;
        // If items are counted, the sizes of objects do not matter.
        let default_sizes = if by_bytes { 50..=5000 } else { 8..=8 };
        let has_sizes = by_bytes && !trace.sizes.is_empty();
        let sizes = self.size.clone().or((!has_sizes).then_some(default_sizes));
        let objects = Objects::new(trace, sizes.as_ref());
        let record = self.replay(&objects, by_bytes)?;
        self.output.write(&record)
    }

    /// Replays the trace at each capacity under each eviction policy, and tabulates the miss
    /// ratios.
    fn replay(&self, objects: &Objects, by_bytes: bool) -> Result<Record> {
        let names = self.columns();
        let name = self.file.file_name().unwrap_or_default().to_string_lossy();
        let name = name.split('.').next().unwrap_or_default();
        let capacity = if by_bytes { Capacity::Bytes } else { Capacity::Items };
        let sizes = self.items.iter().chain(&self.bytes);
        if self.forecast {
            let tables = sizes.map(|size| hit_ratio::compare(name, objects, capacity(*size)));
            return Ok(Record { tables: tables.collect::<Result<_>>()?, ..Record::new() });
        }
        let (requests, keys) = (objects.trace.requests.len(), objects.count());
        let title = |what: &str| {
            format!("{name}, {requests} requests for {keys} objects: {what} miss ratio, %")
        };
        let unit = if by_bytes { "MiB" } else { "items" };
        let mut rows = Vec::new();
        for &size in sizes {
            let display_size =
                if by_bytes { size as f64 / f64::from(1 << 20) } else { size as f64 };
            rows.push((display_size, self.miss_ratios_at(objects, capacity(size))?));
        }
        let table = |what: &str, of: fn(&MissRatios) -> f64| {
            let columns = [unit].into_iter().chain(names.iter().map(String::as_str));
            let mut table = Table::new(&title(what), columns);
            for (size, ratios) in &rows {
                table.row([*size].into_iter().chain(ratios.iter().map(of)).map(Cell::from));
            }
            table
        };
        let line = |(at, name): (usize, &String)| {
            let points = rows.iter().map(|(size, ratios)| (*size, ratios[at].objects));
            Line { name: name.clone(), points: points.collect() }
        };
        let mut lines: Vec<Line> = names.iter().enumerate().map(line).collect();
        // The lines of a policy and its exact simulation would cover each other.
        lines.retain(|line| !line.name.starts_with("exact"));
        let plots = vec![Plot::new(&title("object"), unit, "miss ratio, %", lines)];
        let mut tables = vec![table("object", |it| it.objects)];
        tables.extend(by_bytes.then(|| table("byte", |it| it.bytes)));
        Ok(Record { tables, plots, ..Record::new() })
    }

    /// The columns: every policy, followed by its exact simulation.
    fn columns(&self) -> Vec<String> {
        let columns_of = |policy: &Policy| {
            let has_exact = self.exact && exact::exact(policy.name(), 1).is_some();
            let policy_name = policy.name().to_owned();
            [policy_name].into_iter().chain(has_exact.then(|| format!("exact {}", policy.name())))
        };
        self.policies.iter().flat_map(columns_of).collect()
    }

    /// The miss ratios at one capacity, one per column.
    fn miss_ratios_at(&self, objects: &Objects, capacity: Capacity) -> Result<Vec<MissRatios>> {
        let mut found = Vec::new();
        for policy in &self.policies {
            let mut engines =
                Engines::new(objects, *policy, capacity, self.shards, KeyHasher::new([1, 2]))?;
            found.push(objects.replay(|object| engines.access(object))?);
            let (size, overhead) = match capacity {
                Capacity::Items(items) => (items, None),
                Capacity::Bytes(bytes) => (bytes, Some(engines.overhead_bytes())),
            };
            let Some(mut exact) = exact::exact(policy.name(), size).filter(|_| self.exact) else {
                continue;
            };
            let weight = |object| overhead.map_or(1, |overhead| objects.bytes(object) + overhead);
            found.push(objects.replay(|object| exact.access(object.into(), weight(object)))?);
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    /// Random requests that favour the first objects.
    fn objects(requests: usize, count: f64, sizes: RangeInclusive<u32>) -> Objects {
        let mut rng = SmallRng::seed_from_u64(7);
        let draw = |_| count.powf(rng.random()) as u32;
        let requests = (0..requests).map(draw).collect();
        let keys = (0..count as u32 + 1).map(|key| key.to_string().into_bytes().into()).collect();
        Objects::new(Trace { keys, requests, sizes: Vec::new() }, Some(&sizes))
    }

    fn miss_ratios(flags: &str, objects: &Objects, capacity: Capacity) -> Vec<MissRatios> {
        #[derive(Parser)]
        struct Flags {
            #[command(flatten)]
            replay: Replay,
        }
        let flags = format!("trace FILE --exact --policies lru {flags}");
        Flags::parse_from(flags.split_ascii_whitespace())
            .replay
            .miss_ratios_at(objects, capacity)
            .unwrap()
    }

    #[test]
    fn small_cache_matches_exact_lru() {
        let found = miss_ratios("", &objects(20_000, 1000.0, 8..=8), Capacity::Items(100));
        assert_eq!(found[0], found[1]);
    }

    #[test]
    fn large_and_sharded_caches_stay_close_to_exact_lru() {
        let small = objects(100_000, 20_000.0, 8..=8);
        let mixed = objects(60_000, 30_000.0, 50..=5000);
        for flags in ["--shards 1", "--shards 4"] {
            let found = miss_ratios(flags, &small, Capacity::Items(2000));
            assert!((found[0].objects - found[1].objects).abs() < 2.0, "{found:?}");
            let found = miss_ratios(flags, &mixed, Capacity::Bytes(12 << 20));
            assert!((found[0].bytes - found[1].bytes).abs() < 3.0, "{found:?}");
        }
    }

    #[test]
    fn value_sizes_are_log_uniform() {
        let lens: Vec<u32> =
            (0..40_000).map(|object| random_value_len(&(64..=4096), object)).collect();
        for octave in 6..12 {
            let count = lens.iter().filter(|len| len.ilog2() == octave).count();
            assert!((6200..7200).contains(&count), "{octave}: {count} of 40000 / 6");
        }
    }
}
