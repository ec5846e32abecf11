//! HyperLogLog: PFADD, PFCOUNT and PFMERGE, with the encoding and the estimator of Redis.
//!
//! The low bits of an element's hash select one of 16,384 registers, which stores the maximum count
//! of trailing zeros in the remaining bits, plus one.
//!
//! ```text
//! "HYLL" │ 0: dense, 1: sparse │ 0 0 0 │ 8 bytes of cached cardinality, unused here │ registers
//! dense:   6 bits per register
//! sparse:  00 6 bits: zero run    01 14 bits: zero run    1 5 bits │ 2 bits: value, run length
//! ```

use velodrome_engine::{Condition, Engine, EngineError, ExpiryUpdate, Key, Write};
use velodrome_protocol::command::Keys;
use velodrome_protocol::resp::{Args, Encoder};

use crate::get::read;
use crate::patch::with_default_ttl;
use crate::{
    Action, CommandEffects, ExecContext, Failure, ItemTransfer, KeyCounts, Keyspace, collections,
    write_engine_error,
};

const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The highest register value: the number of hash bits above the index, plus one.
const VALUE_MAX: usize = 64 - INDEX_BITS as usize + 1;
const HEADER_LEN: usize = 16;
const DENSE_LEN: usize = HEADER_LEN + REGISTERS * 6 / 8;
/// Maximum length of the sparse encoding.
const SPARSE_LEN_MAX: usize = 3000;
/// Highest register value in the sparse encoding.
const SPARSE_VALUE_MAX: u8 = 32;
const HASH_SEED: u64 = 0xadc8_3b19;

const INVALID: &str = "WRONGTYPE Key is not a valid HyperLogLog string value.";
const CORRUPT: &str = "INVALIDOBJ Corrupted HLL object detected";

struct Registers {
    values: Vec<u8>,
    /// Whether it was promoted to the dense encoding, which is permanent.
    is_dense: bool,
}

impl Registers {
    fn new() -> Self {
        Self { values: vec![0; REGISTERS], is_dense: false }
    }

    /// Decodes a HyperLogLog string in Redis's dense or sparse encoding.
    fn read(bytes: &[u8]) -> Result<Self, &'static str> {
        let header = bytes.first_chunk::<HEADER_LEN>().filter(|header| header.starts_with(b"HYLL"));
        let rest = &bytes[HEADER_LEN.min(bytes.len())..];
        match header.map(|header| header[4]) {
            Some(0) if bytes.len() == DENSE_LEN => {
                let groups = rest.as_chunks::<3>().0.iter();
                let values = groups.flat_map(|[a, b, c]| {
                    [a & 63, a >> 6 | (b & 15) << 2, b >> 4 | (c & 3) << 4, c >> 2]
                });
                Ok(Self { values: values.collect(), is_dense: true })
            }
            Some(1) => Self::read_sparse(rest).ok_or(CORRUPT),
            _ => Err(INVALID),
        }
    }

    /// Decodes the ZERO, XZERO and VAL opcodes of the sparse encoding; `None` if they are corrupt.
    fn read_sparse(mut runs: &[u8]) -> Option<Self> {
        let mut values = Vec::with_capacity(REGISTERS);
        while let [first, rest @ ..] = runs {
            runs = rest;
            let (value, count) = match first >> 6 {
                0 => (0, usize::from(*first) + 1),
                1 => {
                    let (second, rest) = runs.split_first()?;
                    runs = rest;
                    (0, (usize::from(first & 63) << 8 | usize::from(*second)) + 1)
                }
                _ => ((first >> 2 & 31) + 1, usize::from(first & 3) + 1),
            };
            if count > REGISTERS - values.len() {
                return None;
            }
            values.extend(std::iter::repeat_n(value, count));
        }
        (values.len() == REGISTERS).then_some(Self { values, is_dense: false })
    }

    /// Encodes the registers as a HyperLogLog string: sparse if possible, otherwise dense.
    fn write(&self) -> Vec<u8> {
        // The highest bit marks the cached cardinality as invalid.
        let mut bytes = [&b"HYLL"[..], &[1, 0, 0, 0], &[0, 0, 0, 0, 0, 0, 0, 0x80]].concat();
        let fits = !self.is_dense && self.values.iter().all(|value| *value <= SPARSE_VALUE_MAX);
        if fits {
            for run in self.values.chunk_by(|one, other| one == other) {
                let run_len_max = if run[0] == 0 { REGISTERS } else { 4 };
                for chunk in run.chunks(run_len_max) {
                    let count = chunk.len() - 1;
                    match run[0] {
                        0 if count < 64 => bytes.push(count as u8),
                        0 => bytes.extend((count as u16 | 0x4000).to_be_bytes()),
                        value => bytes.push(0x80 | (value - 1) << 2 | count as u8),
                    }
                }
            }
            if bytes.len() <= SPARSE_LEN_MAX {
                return bytes;
            }
            bytes.truncate(HEADER_LEN);
        }
        bytes[4] = 0;
        for [a, b, c, d] in self.values.as_chunks::<4>().0 {
            bytes.extend([a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2]);
        }
        bytes
    }

    /// Adds an element. Returns whether a register changed.
    fn add(&mut self, element: &[u8]) -> bool {
        let (index, value) = register_of(element);
        let register = &mut self.values[index];
        let is_changed = value > *register;
        *register = value.max(*register);
        is_changed
    }

    fn merge(&mut self, other: &Self) {
        let pairs = self.values.iter_mut().zip(&other.values);
        pairs.for_each(|(value, other)| *value = (*other).max(*value));
        self.is_dense |= other.is_dense;
    }

    /// Otmar Ertl's estimate, "New cardinality estimation algorithms for HyperLogLog sketches".
    fn count(&self) -> i64 {
        let mut counts = [0_u32; VALUE_MAX + 1];
        self.values.iter().for_each(|value| counts[usize::from(*value).min(VALUE_MAX)] += 1);
        let registers = REGISTERS as f64;
        let mut sum = registers * tau((registers - f64::from(counts[VALUE_MAX])) / registers);
        for count in counts[1..VALUE_MAX].iter().rev() {
            sum = (sum + f64::from(*count)) * 0.5;
        }
        sum += registers * sigma(f64::from(counts[0]) / registers);
        (0.5 / std::f64::consts::LN_2 * registers * registers / sum).round() as i64
    }
}

/// An element's register index and value.
fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = hash(element);
    let zeroes = (hash >> INDEX_BITS | 1 << (64 - INDEX_BITS)).trailing_zeros();
    (hash as usize % REGISTERS, zeroes as u8 + 1)
}

/// Adds elements to a dense HyperLogLog. Returns the new value if it changed.
fn add_to_dense(bytes: &[u8], elements: Args<'_>) -> Option<Vec<u8>> {
    let mut changed: Option<Vec<u8>> = None;
    for element in elements.iter() {
        let (index, value) = register_of(element);
        let (at, bit) = (HEADER_LEN + index * 6 / 8, index * 6 % 8);
        let current = changed.as_deref().unwrap_or(bytes);
        let window = u16::from_le_bytes([current[at], current.get(at + 1).copied().unwrap_or(0)]);
        if value > (window >> bit & 63) as u8 {
            let [first, second] = (window & !(63 << bit) | u16::from(value) << bit).to_le_bytes();
            let bytes = changed.get_or_insert_with(|| bytes.to_vec());
            bytes[at] = first;
            bytes.get_mut(at + 1).into_iter().for_each(|byte| *byte = second);
            // Invalidate a cardinality cached by Redis.
            bytes[HEADER_LEN - 1] |= 0x80;
        }
    }
    changed
}

/// The σ series of Ertl's HyperLogLog estimator, which corrects for registers that are zero.
fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut y, mut sum) = (1.0, x);
    loop {
        x *= x;
        let before = sum;
        sum += x * y;
        y += y;
        if sum == before {
            return sum;
        }
    }
}

/// The τ series of Ertl's HyperLogLog estimator, which corrects for saturated registers.
fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut y, mut sum) = (1.0, 1.0 - x);
    loop {
        x = x.sqrt();
        let before = sum;
        y *= 0.5;
        sum -= (1.0 - x).powi(2) * y;
        if sum == before {
            return sum / 3.0;
        }
    }
}

/// MurmurHash64A.
fn hash(text: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let mixed = |word: u64| {
        let word = word.wrapping_mul(FACTOR);
        (word ^ word >> 47).wrapping_mul(FACTOR)
    };
    let (words, rest) = text.as_chunks::<8>();
    let start = HASH_SEED ^ (text.len() as u64).wrapping_mul(FACTOR);
    let mut hash = words
        .iter()
        .fold(start, |hash, word| (hash ^ mixed(u64::from_le_bytes(*word))).wrapping_mul(FACTOR));
    if !rest.is_empty() {
        let mut word = [0; 8];
        word[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(word)).wrapping_mul(FACTOR);
    }
    hash = (hash ^ hash >> 47).wrapping_mul(FACTOR);
    hash ^ hash >> 47
}

/// A key's registers, and whether it exists. Fails if the value is not a HyperLogLog.
fn load(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    ctx: &ExecContext,
) -> Result<(Registers, bool), &'static str> {
    match read(engine, key, ctx) {
        None => Ok((Registers::new(), false)),
        Some(item) if velodrome_collections::Kind::is_collection_tag(item.tag) => {
            Err(collections::WRONG_TYPE)
        }
        Some(item) => Ok((Registers::read(&item.value.as_bytes())?, true)),
    }
}

/// Stores an encoded HyperLogLog. An existing key keeps its TTL; a new one gets the default.
fn store(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    value: &[u8],
    ctx: &ExecContext,
) -> Result<(), EngineError> {
    let write =
        Write { expiry: ExpiryUpdate::Keep, condition: Condition::Always, ..Write::plain(value) };
    with_default_ttl(engine, key, ctx, |engine| engine.set(key, write, ctx.now_ms).map(|_| ()))
}

/// PFADD.
pub(crate) fn add(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    elements: Args<'_>,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    let dense = engine.peek(key, ctx.now_ms).map(|item| item.value.as_bytes());
    let dense = dense.filter(|bytes| bytes.starts_with(b"HYLL\0") && bytes.len() == DENSE_LEN);
    let new = match dense {
        Some(bytes) => add_to_dense(&bytes, elements),
        None => match load(engine, key, ctx) {
            Ok((mut registers, exists)) => {
                let mut is_changed = !exists;
                elements.iter().for_each(|element| is_changed |= registers.add(element));
                is_changed.then(|| registers.write())
            }
            Err(text) => return out.error(text),
        },
    };
    let stored = new.as_ref().map_or(Ok(()), |value| store(engine, key, value, ctx));
    match stored {
        Ok(()) => out.integer(new.is_some().into()),
        Err(error) => write_engine_error(engine, &error, out),
    }
}

/// PFCOUNT and PFMERGE.
pub(crate) async fn merge(
    keyspace: &mut impl Keyspace,
    keys: &Keys<'_>,
    stores: bool,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let sources = KeyCounts::of(keys.iter().map(|(key, _)| key));
    let (mut merged, mut first) = (Registers::new(), None);
    let add = |item: Option<ItemTransfer>| {
        match &item {
            Some(item) if item.is_collection() => return Err(collections::WRONG_TYPE.into()),
            Some(item) => merged.merge(&Registers::read(item.value())?),
            None => {}
        }
        first.get_or_insert(item);
        Ok(())
    };
    keyspace.fetch_each(sources.distinct().iter().map(|(key, _)| *key), add).await?;
    if !stores {
        out.integer(merged.count());
        return Ok(());
    }
    // The first key is the destination, which keeps its TTL.
    let item = match first.flatten() {
        Some(destination) => destination.with_value(merged.write()),
        None => ItemTransfer::new_string(merged.write(), &keyspace.context()),
    };
    keyspace.apply_one(keys.key(0), Action::Put(item)).await?;
    out.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::test_client::{TestClient, check};

    #[test]
    fn few_elements_are_counted_exactly() {
        check(&[
            ("PFADD h a b c a", ":1"),
            ("PFADD h a", ":0"),
            ("PFCOUNT h", ":3"),
            ("PFADD empty", ":1"),
            ("PFADD empty", ":0"),
            ("PFCOUNT empty none", ":0"),
            ("PFADD i c d", ":1"),
            ("PFCOUNT h i", ":4"),
            ("EXPIRE h 100", ":1"),
            ("PFMERGE h i", "+OK"),
            ("TTL h", ":100"),
            ("PFCOUNT h", ":4"),
            ("SET s text", "+OK"),
            ("PFADD s a", "-WRONGTYPE Key is not a valid HyperLogLog string value."),
            ("RPUSH l a", ":1"),
            ("PFCOUNT l", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ]);
    }

    #[test]
    fn many_elements_are_estimated_as_redis_does() {
        let mut client = TestClient::new();
        // The counts are those of Redis 7.0.
        for (count, estimated) in [(100, 100), (1_000, 1_001), (30_000, 29_850)] {
            for number in 0..count {
                client.send(&format!("PFADD h {number}"));
            }
            assert_eq!(client.send("PFCOUNT h"), format!(":{estimated}"));
        }
        assert_eq!(client.send("STRLEN h"), ":12304");
    }
}
