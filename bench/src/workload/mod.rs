//! The requests sent to a server: which command, which key, and how long a value.
//!
//! The same flags produce the same requests in every run. A value is computed from its key, so
//! every reply can be checked without remembering what was written.

mod mix;
mod profile;
mod template;

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use clap::{Args, value_parser};
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use rand_distr::{Distribution, Zipf};
use velodrome_engine::SLOT_COUNT;
use velodrome_ids::Slot;

pub use mix::Mix;
pub use profile::Profile;
pub use template::{Placeholder, Template};

use crate::limits::KEYS_PER_COMMAND_MAX;
use crate::protocol::Command;
use crate::trace::{Format, Trace};
use crate::units::{count, lengths, ttl};

/// A prime above every number of keys. Multiplying by it, modulo that number, permutes the keys.
const PRIME: u64 = 0x9e37_79b1_85eb_ca87;

/// The flags that choose the requests.
#[derive(Args, Clone, Debug)]
pub struct Workload {
    /// Number of keys
    #[arg(long, default_value = "1000", default_value_ifs = Profile::defaults(|it| it.keys), value_parser = count)]
    pub keys: u64,
    /// Key distribution: uniform, zipf, zipf:EXPONENT or sequential
    #[arg(long, default_value = "uniform", default_value_ifs = Profile::defaults(|it| it.draw), value_parser = KeyDistribution::parse)]
    pub draw: KeyDistribution,
    /// Replay the keys of a recorded trace in order instead: text with one key per line, or
    /// libCacheSim's oracleGeneral format
    #[arg(long, value_name = "FILE", value_parser = read_trace)]
    pub trace: Option<Arc<Trace>>,
    /// Value size in bytes: LENGTH or MIN-MAX
    #[arg(long, default_value = "100", default_value_ifs = Profile::defaults(|it| it.size), value_parser = lengths)]
    pub size: RangeInclusive<u32>,
    /// Fraction of reads, 0 to 1; the rest are writes
    #[arg(long, default_value = "0.7", value_parser = share)]
    pub read: f64,
    /// Weighted command mix instead of --read, such as get=80,set=15,delete=4,incr=1; also mget,
    /// mset, multi, lock-script, two-key-script, job-script and tagged-job-script
    #[arg(long, value_parser = Mix::parse)]
    pub mix: Option<Mix>,
    /// Send this Redis command instead; repeat the flag for a mix. __key__, __data__ and __rand__
    /// become a key, its value and a random number. '9*GET __key__' has weight 9, and ' ; ' joins
    /// commands into one request
    #[arg(long = "command", value_name = "TEMPLATE", value_parser = Template::parse, conflicts_with_all = ["mix", "read", "ttl"])]
    pub commands: Vec<Template>,
    /// Send the requests of a typical application instead; also sets the defaults of --keys, --draw
    /// and --size
    #[arg(long, conflicts_with_all = ["mix", "read", "ttl", "commands"])]
    pub profile: Option<Profile>,
    /// Number of keys in one mget or mset
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..=KEYS_PER_COMMAND_MAX))]
    pub keys_per_command: u64,
    /// TTL of written keys, such as 60s or 10s-1m [default: no expiry]
    #[arg(long, value_parser = ttl)]
    pub ttl: Option<RangeInclusive<u32>>,
}

/// The key distribution.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum KeyDistribution {
    Uniform,
    /// The most frequent key is `rank^exponent` times as frequent as the key of that rank.
    Zipf(f64),
    /// In order, wrapping around.
    Sequential,
}

/// One request, before it is encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestSpec {
    pub command: Command,
    /// The number of the key, or of the first of several.
    pub key: u64,
    pub value_len: usize,
    pub ttl_s: u32,
    /// Whether to set a counter to zero instead of a key to its value.
    pub is_counter: bool,
}

/// One thread's sequence of requests.
pub struct Generator<'a> {
    workload: &'a Workload,
    mix: Mix,
    /// The command that writes a key for the first time.
    preload: Command,
    rng: SmallRng,
    zipf: Option<Zipf<f64>>,
    /// The next request of a trace, or the next key in order.
    position: u64,
    threads: u64,
}

/// Parses a fraction from 0 to 1.
fn share(text: &str) -> Result<f64, String> {
    let share = text.parse().ok().filter(|share| (0.0..=1.0).contains(share));
    share.ok_or(format!("`{text}` is not a fraction from 0 to 1"))
}

fn read_trace(path: &str) -> Result<Arc<Trace>, String> {
    let path = Path::new(path);
    Trace::read(path, Format::of(path)).map(Arc::new).map_err(|error| format!("{error:#}"))
}

impl KeyDistribution {
    fn parse(text: &str) -> Result<KeyDistribution, String> {
        let exponent = text.strip_prefix("zipf:").map(str::parse::<f64>);
        match (text, exponent) {
            ("uniform", _) => Ok(KeyDistribution::Uniform),
            ("sequential", _) => Ok(KeyDistribution::Sequential),
            ("zipf", _) => Ok(KeyDistribution::Zipf(0.99)),
            (_, Some(Ok(exponent))) if exponent > 0.0 && exponent <= 10.0 => {
                Ok(KeyDistribution::Zipf(exponent))
            }
            _ => Err(format!("`{text}` is not uniform, zipf, zipf:EXPONENT or sequential")),
        }
    }
}

impl Workload {
    /// The requests of thread number `thread` out of `threads`.
    pub fn generator(&self, thread: u64, threads: u64) -> Generator<'_> {
        let zipf = match self.draw {
            KeyDistribution::Zipf(exponent) => Zipf::new(self.key_count() as f64, exponent).ok(),
            _ => None,
        };
        let rng = SmallRng::seed_from_u64(thread);
        let preload =
            self.profile.map_or(Command::Set, |_| Command::Template(self.requests().len() as u8));
        Generator { workload: self, mix: self.mix(), preload, rng, zipf, position: thread, threads }
    }

    pub fn mix(&self) -> Mix {
        let given = self.mix.clone().or_else(|| Mix::of_templates(&self.requests()));
        given.unwrap_or_else(|| Mix::reads(self.read))
    }

    /// The templates that [`Command::Template`] refers to: those of the mix, then the one that preloads a profile.
    pub fn templates(&self) -> Vec<Template> {
        self.requests().into_iter().chain(self.profile.map(Profile::preload)).collect()
    }

    /// A command's name in reports.
    pub fn name_of(&self, command: Command) -> String {
        match command {
            Command::Template(index) => self.templates().swap_remove(index.into()).name,
            _ => command.name().to_owned(),
        }
    }

    fn requests(&self) -> Vec<Template> {
        self.profile.map_or_else(|| self.commands.clone(), Profile::requests)
    }

    pub fn key_count(&self) -> u64 {
        self.trace.as_ref().map_or(self.keys, |trace| trace.keys.len() as u64)
    }

    /// Number of requests that write every key once, and every counter if there are any.
    pub fn preload_count(&self) -> u64 {
        self.key_count() * if self.mix().has(Command::Incr) { 2 } else { 1 }
    }

    /// Replaces `into` with the bytes of key `number`.
    #[inline]
    pub fn write_key(&self, number: u64, into: &mut Vec<u8>) {
        into.clear();
        if let Some(trace) = &self.trace {
            return into.extend_from_slice(&trace.keys[number as usize]);
        }
        into.extend_from_slice(b"key:00000000000000000000");
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(number).as_bytes();
        let start = into.len() - digits.len();
        into[start..].copy_from_slice(digits);
    }

    /// Whether `value` is the value of key `number`, of any length: an earlier run with another `--size` may have
    /// written it. Overwrites `scratch`.
    #[inline]
    pub fn is_value(&self, number: u64, value: &[u8], scratch: &mut Vec<u8>) -> bool {
        write_value(number, value.len(), scratch);
        value == scratch && (!value.is_empty() || self.size.contains(&0))
    }

    /// The keys of an MGET or MSET that begins with key `first`.
    pub fn multi_keys(&self, first: u64) -> impl Iterator<Item = u64> + use<> {
        let count = self.key_count();
        (first..first + self.keys_per_command).map(move |number| number % count)
    }
}

/// The slot of a key, without regard to hash tags.
pub fn slot_of(key: &[u8]) -> u16 {
    crc16::State::<crc16::XMODEM>::calculate(key) % SLOT_COUNT as u16
}

/// [`slot_of`] for an engine in this process.
pub fn engine_slot_of(key: &[u8]) -> Slot {
    Slot::new(slot_of(key))
}

/// Replaces `into` with the value of key `number`: pseudo-random bytes seeded by key and length, so
/// that a truncated value fails verification.
#[inline]
pub fn write_value(number: u64, len: usize, into: &mut Vec<u8>) {
    into.resize(len, 0);
    SmallRng::seed_from_u64(number ^ (len as u64) << 40).fill_bytes(into);
}

impl Generator<'_> {
    /// The next request.
    #[inline]
    pub fn next_request(&mut self) -> RequestSpec {
        let command = self.mix.draw(&mut self.rng);
        let key = self.next_key();
        self.spec(command, key)
    }

    /// Preload request number `index`.
    pub fn preload(&mut self, index: u64) -> RequestSpec {
        let keys = self.workload.key_count();
        RequestSpec { is_counter: index >= keys, ..self.spec(self.preload, index % keys) }
    }

    /// A uniformly chosen number below the number of keys.
    pub fn random_number(&mut self) -> u64 {
        self.rng.random_range(0..self.workload.key_count())
    }

    #[inline]
    fn next_key(&mut self) -> u64 {
        let count = self.workload.key_count();
        if let Some(zipf) = &self.zipf {
            // Neighbouring ranks get distant keys. Otherwise hot keys would be close together in
            // the server's memory.
            let rank = zipf.sample(&mut self.rng) as u64;
            return (u128::from(rank) * u128::from(PRIME) % u128::from(count)) as u64;
        }
        if self.workload.trace.is_none() && self.workload.draw == KeyDistribution::Uniform {
            return self.rng.random_range(0..count);
        }
        let position = self.position;
        self.position += self.threads;
        match &self.workload.trace {
            Some(trace) => trace.requests[position as usize % trace.requests.len()].into(),
            None => position % count,
        }
    }

    /// Builds a request, drawing a random value length and TTL for commands that write a value.
    #[inline]
    fn spec(&mut self, command: Command, key: u64) -> RequestSpec {
        let mut spec = RequestSpec { command, key, value_len: 0, ttl_s: 0, is_counter: false };
        if matches!(
            command,
            Command::Set
                | Command::Mset
                | Command::Multi
                | Command::JobScript
                | Command::TaggedJobScript
                | Command::Template(_)
        ) {
            spec.value_len = self.rng.random_range(self.workload.size.clone()) as usize;
            let ttl = self.workload.ttl.clone();
            spec.ttl_s = ttl.map_or(0, |range| self.rng.random_range(range));
        }
        spec
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::load::Plan;

    fn workload(flags: &str) -> Workload {
        Plan::of(flags).workload
    }

    #[test]
    fn requests_are_deterministic_per_thread() {
        let workload = workload("--keys 100 --mix get,set,incr --size 10-20 --ttl 3s-5s");
        let take = |thread| {
            let mut generator = workload.generator(thread, 2);
            (0..50).map(|_| generator.next_request()).collect::<Vec<_>>()
        };
        assert_eq!(take(0), take(0));
        assert_ne!(take(0), take(1));
        for spec in take(0) {
            let is_written = spec.command == Command::Set;
            assert_eq!((10..=20).contains(&spec.value_len), is_written, "{spec:?}");
            assert_eq!((3..=5).contains(&spec.ttl_s), is_written, "{spec:?}");
        }
    }

    #[test]
    fn every_distribution_covers_exactly_the_keyspace() {
        for draw in ["uniform", "zipf:0.5", "sequential"] {
            for keys in [1, 2, 97] {
                let workload = workload(&format!("--draw {draw} --keys {keys}"));
                let mut generator = workload.generator(0, 1);
                let seen: HashSet<u64> =
                    (0..20_000).map(|_| generator.next_request().key).collect();
                assert_eq!(seen, (0..keys).collect(), "{draw}");
            }
        }
    }

    #[test]
    fn preload_writes_every_value_and_counter_once() {
        let workload = workload("--keys 100 --mix get,incr");
        let mut generator = workload.generator(0, 1);
        assert_eq!(workload.preload_count(), 200);
        assert!(!generator.preload(99).is_counter);
        let counter = generator.preload(100);
        assert!(counter.is_counter && counter.key == 0 && counter.command == Command::Set);
    }

    #[test]
    fn a_value_verifies_only_for_its_own_key() {
        let workload = workload("--size 8-2000");
        let (mut value, mut scratch) = (Vec::new(), Vec::new());
        for len in [8, 17, 2000] {
            write_value(5, len, &mut value);
            assert!(workload.is_value(5, &value, &mut scratch));
            assert!(!workload.is_value(6, &value, &mut scratch));
            value[len - 1] ^= 1;
            assert!(!workload.is_value(5, &value, &mut scratch));
        }
        write_value(5, 3000, &mut value);
        assert!(workload.is_value(5, &value, &mut scratch), "written with another --size");
        assert!(!workload.is_value(5, &value[..2000], &mut scratch), "truncated");
        assert!(!workload.is_value(5, b"", &mut scratch), "empty");
    }

    #[test]
    fn keys_have_fixed_length_and_multi_key_requests_wrap_around() {
        let (workload, mut key) = (workload("--keys 100"), Vec::new());
        workload.write_key(42, &mut key);
        assert_eq!(key, b"key:00000000000000000042");
        assert_eq!(
            workload.multi_keys(95).collect::<Vec<_>>(),
            [95, 96, 97, 98, 99, 0, 1, 2, 3, 4]
        );
    }
}
