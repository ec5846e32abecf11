//! Runs single operations of the codec, the engine and the ring a given number of times, so that
//! their instructions can be counted.
//!
//! `velodrome-bench micro OPERATION COUNT` runs an operation, plain `micro` lists them, and
//! `bench/instructions` does the counting. The same arguments always execute the same instructions,
//! so the difference between two counts is the cost of the operation itself.
//!
//! The operations are part of this program because its other commands call the engine too. If the
//! engine had only one caller, the compiler would optimise it for that caller, but on a node it has
//! many.

use std::hint::black_box;

use anyhow::{Context, Result, ensure};
use clap::Args;
use velodrome_engine::{Config, Engine, Key, KeyHasher, SLOT_COUNT, ValueRef, Write};
use velodrome_ids::Slot;
use velodrome_protocol::command::Command;
use velodrome_protocol::resp::{
    ArgBuf, Encoder, Parsed, Proto, RequestLimits, RequestParser, encode_command,
};
use velodrome_ring::{Circle, NodeId, slot, slot_point};

use crate::workload::write_value;

/// Number of keys: enough to fill many tables, but quick to prepare.
const KEYS: u64 = 10_000;
const VALUE_LEN: usize = 32;
/// The length of a string before it is appended to, and by how much it then grows.
const APPENDED_LEN: usize = 32 << 10;
const MEMORY_BYTES: u64 = 64 << 20;
/// With this little memory, every write of a new key evicts an item.
const FULL_MEMORY_BYTES: u64 = 2 << 20;
/// Writes between two maintenance passes, as in a shard's turn.
const WRITES_PER_MAINTENANCE: u64 = 16;
const NOW_MS: u64 = 1_000_000;
/// The slot is the top bits of a multiplicative hash.
const SLOT_SHIFT: u32 = u64::BITS - SLOT_COUNT.ilog2();

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    ParseGet,
    ParseSet,
    /// Hashes a key and finds its record.
    Find,
    Get,
    /// Overwrites a value with one of the same length.
    Set,
    /// Writes a new key at the memory limit, including maintenance.
    SetEvicting,
    /// Appends a few bytes to a string of 32 to 64 KiB, including maintenance.
    Append,
    /// Parses a request, runs it and writes the reply.
    WholeGet,
    WholeSet,
}

const OPERATIONS: [(&str, Operation); 9] = [
    ("parse-get", Operation::ParseGet),
    ("parse-set", Operation::ParseSet),
    ("find", Operation::Find),
    ("get", Operation::Get),
    ("set", Operation::Set),
    ("set-evicting", Operation::SetEvicting),
    ("append", Operation::Append),
    ("whole-get", Operation::WholeGet),
    ("whole-set", Operation::WholeSet),
];

const RING_OPERATIONS: [&str; 2] = ["ring-slot", "ring-owner"];
const RING_NODES: u64 = 16;

#[derive(Args, Debug)]
pub struct Micro {
    operation: Option<String>,
    #[arg(default_value_t = 0)]
    count: u64,
}

/// The data for the operations.
struct Bench {
    engine: Engine<()>,
    hasher: KeyHasher,
    keys: Vec<Vec<u8>>,
    values: Vec<Vec<u8>>,
    requests: Vec<Vec<u8>>,
    parser: RequestParser,
    args: ArgBuf,
    limits: RequestLimits,
    out: Vec<u8>,
}

impl Micro {
    /// # Errors
    /// If the operation is unknown or the engine rejects a write.
    pub fn run(&self) -> Result<()> {
        let Some(name) = &self.operation else {
            OPERATIONS.iter().for_each(|(name, _)| println!("{name}"));
            RING_OPERATIONS.iter().for_each(|name| println!("{name}"));
            return Ok(());
        };
        if RING_OPERATIONS.contains(&name.as_str()) {
            return look_up_on_ring(name, self.count);
        }
        let found = OPERATIONS.into_iter().find(|(known, _)| known == name);
        let (_, operation) = found.with_context(|| format!("`{name}` is not an operation"))?;
        let mut bench = Bench::new(operation)?;
        for number in 0..self.count {
            bench.execute(operation, number)?;
        }
        let is_full = bench.engine.stats().evicted > self.count / 5;
        ensure!(is_full || operation != Operation::SetEvicting, "memory was not full");
        Ok(())
    }
}

impl Bench {
    fn new(operation: Operation) -> Result<Bench> {
        let hasher = KeyHasher::new([1, 2]);
        let memory_bytes = match operation {
            Operation::SetEvicting => FULL_MEMORY_BYTES,
            _ => MEMORY_BYTES,
        };
        let engine = Engine::new(Config::for_memory(memory_bytes, hasher.clone(), slot_of), ())?;
        let keys: Vec<Vec<u8>> = (0..KEYS).map(|key| format!("key:{key:020}").into()).collect();
        let value = |key| {
            let mut value = Vec::new();
            write_value(key, VALUE_LEN, &mut value);
            value
        };
        let values: Vec<Vec<u8>> = (0..KEYS).map(value).collect();
        let is_write = matches!(operation, Operation::ParseSet | Operation::WholeSet);
        let request = |(key, value): (&Vec<u8>, &Vec<u8>)| {
            let mut bytes = Vec::new();
            match is_write {
                true => encode_command(&mut bytes, &[b"SET", key, value]),
                false => encode_command(&mut bytes, &[b"GET", key]),
            }
            bytes
        };
        let requests = keys.iter().zip(&values).map(request).collect();
        let (parser, args) = (RequestParser::new(), ArgBuf::new());
        let (limits, out) = (RequestLimits::default(), Vec::new());
        let mut bench = Bench { engine, hasher, keys, values, requests, parser, args, limits, out };
        (0..KEYS).try_for_each(|number| bench.set(number))?;
        Ok(bench)
    }

    /// Runs the operation once, for key `number`. It must be the one that the data was prepared
    /// for.
    fn execute(&mut self, operation: Operation, number: u64) -> Result<()> {
        let at = (number % KEYS) as usize;
        match operation {
            Operation::ParseGet | Operation::ParseSet => self.parse(at),
            Operation::Find => {
                let key = key_of(&self.hasher, &self.keys[at]);
                black_box(self.engine.peek(&key, NOW_MS).is_some());
            }
            Operation::Get => self.get(number),
            Operation::Set => self.set(number)?,
            Operation::SetEvicting => {
                // Changing the first bytes makes new keys in every round.
                let round = (number / KEYS + 1) as u32;
                self.keys[at][..4].copy_from_slice(&round.to_le_bytes());
                self.set(number)?;
                if number.is_multiple_of(WRITES_PER_MAINTENANCE) {
                    black_box(self.engine.maintain(NOW_MS + number, 1));
                }
            }
            Operation::Append => self.append(number)?,
            Operation::WholeGet => {
                self.parse(at);
                self.get(number);
            }
            Operation::WholeSet => {
                self.parse(at);
                self.set(number)?;
                Encoder::new(&mut self.out, Proto::Resp2).ok();
            }
        }
        self.out.clear();
        Ok(())
    }

    fn parse(&mut self, at: usize) {
        let bytes = &self.requests[at][..];
        self.args.clear();
        let parsed = self.parser.next(bytes, &mut self.args, &self.limits);
        assert!(matches!(parsed, Parsed::Command { .. }), "the requests are well-formed");
        black_box(Command::decode(self.args.args(bytes)).is_ok());
    }

    fn get(&mut self, number: u64) {
        let key = key_of(&self.hasher, &self.keys[(number % KEYS) as usize]);
        let item = self.engine.get(&key, NOW_MS).expect("every key was written");
        let mut out = Encoder::new(&mut self.out, Proto::Resp2);
        match item.value {
            ValueRef::Inline(bytes) => out.bulk(bytes),
            other => out.bulk(&other.as_bytes()),
        }
        black_box(&self.out);
    }

    fn append(&mut self, number: u64) -> Result<()> {
        let key = key_of(&self.hasher, &self.keys[0]);
        if number.is_multiple_of((APPENDED_LEN / VALUE_LEN) as u64) {
            self.engine.set(&key, Write::plain(&[0; APPENDED_LEN]), NOW_MS)?;
            black_box(self.engine.maintain(NOW_MS, 1));
        }
        black_box(self.engine.append(&key, &self.values[0], 0, NOW_MS)?);
        Ok(())
    }

    fn set(&mut self, number: u64) -> Result<()> {
        let at = (number % KEYS) as usize;
        let key = key_of(&self.hasher, &self.keys[at]);
        black_box(self.engine.set(&key, Write::plain(&self.values[at]), NOW_MS)?);
        Ok(())
    }
}

/// Looks up the slots of `count` keys and, for `ring-owner`, their owners on the ring.
#[inline(never)]
fn look_up_on_ring(name: &str, count: u64) -> Result<()> {
    let mut circle = Circle::new();
    (1..=RING_NODES).try_for_each(|node| circle.add(NodeId(node), None))?;
    let keys: Vec<_> = (0..KEYS).map(|number| format!("key:{number:020}")).collect();
    for number in 0..count {
        let slot = slot(black_box(keys[(number % KEYS) as usize].as_bytes()));
        match name {
            "ring-slot" => _ = black_box(slot),
            _ => _ = black_box(circle.owner(slot_point(slot))),
        }
    }
    Ok(())
}

/// The slot of a key. Any function will do, because the cost does not depend on it.
#[inline]
fn slot_of(key: &[u8]) -> Slot {
    let end = key.last_chunk().expect("keys are longer than eight bytes");
    Slot::from_low_bits(u64::from_le_bytes(*end).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> SLOT_SHIFT)
}

#[inline]
fn key_of<'a>(hasher: &KeyHasher, bytes: &'a [u8]) -> Key<'a> {
    hasher.key(0, slot_of(bytes), bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_operation_can_wrap_around_its_keys() {
        for (name, _) in OPERATIONS {
            Micro { operation: Some(name.to_owned()), count: 5 * KEYS }.run().unwrap();
        }
    }
}
