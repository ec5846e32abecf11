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

mod dense;
mod union;

use std::cmp::Reverse;
use std::ops::Range;

use velodrome_engine::{Engine, ExpiryUpdate, Key, Write, is_string_tag};
use velodrome_protocol::command::Keys;
use velodrome_protocol::resp::{Args, Encoder};

use self::union::Union;
use crate::collections::{WRONG_TYPE, WrongType};
use crate::get::read;
use crate::memos::Memo;
use crate::patch::with_default_ttl;
use crate::simd::vectorised;
use crate::{
    Action, CommandEffects, ExecContext, Failure, ItemTransfer, KeyCounts, Keyspace, engine_failure,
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
/// The sparse encoding of registers that are all zero.
const EMPTY_RUNS: &[u8] = &[0x7f, 0xff];
const HASH_SEED: u64 = 0xadc8_3b19;

const INVALID: &str = "WRONGTYPE Key is not a valid HyperLogLog string value.";
const CORRUPT: &str = "INVALIDOBJ Corrupted HLL object detected";

/// The registers of a HyperLogLog string, after its header.
#[derive(Clone, Copy)]
enum Encoded<'a> {
    Dense(&'a [u8]),
    Sparse(&'a [u8]),
}

impl<'a> Encoded<'a> {
    fn of(bytes: &'a [u8]) -> Result<Self, &'static str> {
        match bytes.split_first_chunk::<HEADER_LEN>() {
            Some(([b'H', b'Y', b'L', b'L', 0, ..], rest)) if bytes.len() == DENSE_LEN => {
                Ok(Self::Dense(rest))
            }
            Some(([b'H', b'Y', b'L', b'L', 1, ..], rest)) => Ok(Self::Sparse(rest)),
            _ => Err(INVALID),
        }
    }

    /// A missing key counts as empty.
    fn of_item(item: Option<&'a ItemTransfer>) -> Result<Self, &'static str> {
        match item {
            Some(item) if !item.is_string() => Err(WRONG_TYPE),
            Some(item) => Self::of(item.value()),
            None => Ok(Self::Sparse(EMPTY_RUNS)),
        }
    }
}

/// The value of each register; `None` unless the string is a valid HyperLogLog.
pub(crate) fn registers_of(string: &[u8]) -> Option<Vec<u8>> {
    let mut union = Union::default();
    union.add(Encoded::of(string).ok()?).ok()?;
    Some(union.into_registers().values.to_vec())
}

/// A header whose highest bit marks the cached cardinality as invalid.
fn header(is_sparse: bool) -> Vec<u8> {
    [&b"HYLL"[..], &[is_sparse.into(), 0, 0, 0], &[0, 0, 0, 0, 0, 0, 0, 0x80]].concat()
}

/// Decodes the ZERO, XZERO and VAL opcodes of the sparse encoding into values and their registers.
fn for_each_run(runs: &[u8], visit: impl FnMut(u8, Range<usize>)) -> Result<(), &'static str> {
    for_each_run_before(runs, REGISTERS, visit)?.is_empty().then_some(()).ok_or(CORRUPT)
}

/// Like [`for_each_run`], for the runs that begin before register `end`. Returns the others.
fn for_each_run_before(
    mut runs: &[u8],
    end: usize,
    mut visit: impl FnMut(u8, Range<usize>),
) -> Result<&[u8], &'static str> {
    let mut start = 0;
    while start < end {
        let (first, rest) = runs.split_first().ok_or(CORRUPT)?;
        runs = rest;
        let (value, count) = if first >> 6 == 1 {
            let second = runs.split_off_first().ok_or(CORRUPT)?;
            (0, (usize::from(first & 63) << 8 | usize::from(*second)) + 1)
        } else {
            let run = ((first >> 2 & 31) + 1, usize::from(first & 3) + 1);
            std::hint::select_unpredictable(*first < 0x80, (0, usize::from(*first) + 1), run)
        };
        if count > REGISTERS - start {
            return Err(CORRUPT);
        }
        visit(value, start..start + count);
        start += count;
    }
    Ok(runs)
}

/// Writes the sparse encoding, joining adjacent runs of one value.
struct SparseWriter {
    bytes: Vec<u8>,
    /// The value and the length of the last run, which is not written yet.
    run: (u8, usize),
    value_max: u8,
}

impl SparseWriter {
    fn new() -> Self {
        Self { bytes: header(true), run: (0, 0), value_max: 0 }
    }

    #[inline]
    fn push(&mut self, value: u8, count: usize) {
        if count > 0 && value != self.run.0 {
            self.write_run();
            (self.run, self.value_max) = ((value, 0), value.max(self.value_max));
        }
        self.run.1 += count;
    }

    #[inline]
    fn write_run(&mut self) {
        match self.run {
            (_, 0) => {}
            (0, count @ ..=64) => self.bytes.push(count as u8 - 1),
            (0, count) => self.bytes.extend(((count as u16 - 1) | 0x4000).to_be_bytes()),
            (value, mut count) => {
                while let len @ 1.. = count.min(4) {
                    self.bytes.push(0x80 | (value - 1) << 2 | (len as u8 - 1));
                    count -= len;
                }
            }
        }
    }

    /// `None` if the registers need the dense encoding.
    fn finish(mut self) -> Option<Vec<u8>> {
        self.write_run();
        (self.value_max <= SPARSE_VALUE_MAX && self.bytes.len() <= SPARSE_LEN_MAX)
            .then_some(self.bytes)
    }
}

/// Decoded registers, one byte each.
struct Registers {
    values: Vec<u8>,
    /// Whether it was promoted to the dense encoding, which is permanent.
    is_dense: bool,
}

impl Registers {
    fn new() -> Self {
        Self { values: vec![0; REGISTERS], is_dense: false }
    }

    /// Raises each register to its value in `other`.
    fn merge(&mut self, other: Encoded<'_>) -> Result<(), &'static str> {
        match other {
            Encoded::Sparse(runs) => for_each_run(runs, |value, range| {
                // Nearly every run is one register or zeroes, in no predictable order.
                self.values[range.start] = value.max(self.values[range.start]);
                if usize::from(value) * (range.len() - 1) > 0 {
                    self.values[range].iter_mut().for_each(|own| *own = value.max(*own));
                }
            }),
            Encoded::Dense(bytes) => {
                self.is_dense = true;
                dense::merge(&mut self.values, bytes);
                Ok(())
            }
        }
    }

    fn add(&mut self, element: &[u8]) {
        let (index, value) = register_of(element);
        self.values[index] = value.max(self.values[index]);
    }

    /// Encodes the registers as a HyperLogLog string: sparse if possible, otherwise dense.
    fn write(&self) -> Vec<u8> {
        if !self.is_dense {
            let mut sparse = SparseWriter::new();
            self.values.chunk_by(u8::eq).for_each(|run| sparse.push(run[0], run.len()));
            if let Some(bytes) = sparse.finish() {
                return bytes;
            }
        }
        let mut bytes = header(false);
        bytes.resize(DENSE_LEN, 0);
        dense::encode(&self.values, &mut bytes[HEADER_LEN..]);
        bytes
    }
}

/// How many registers have each value.
struct Histogram([u32; 64]);

impl Histogram {
    fn of(encoded: Encoded<'_>) -> Result<Self, &'static str> {
        let Encoded::Sparse(runs) = encoded else {
            let mut registers = Registers::new();
            registers.merge(encoded)?;
            return Ok(Self::of_values(&registers.values));
        };
        let mut counts = [0; 64];
        for_each_run(runs, |value, range| counts[usize::from(value)] += range.len() as u32)?;
        Ok(Self(counts))
    }

    /// Few values occur, so a vectorised pass for each takes a third of the time of a scalar one.
    fn of_values(values: &[u8]) -> Self {
        let (mut counts, mut uncounted) = ([0; 64], REGISTERS as u32);
        vectorised(
            #[inline(always)]
            || {
                for (count, value) in counts.iter_mut().zip(0..) {
                    *count = if uncounted > 0 { count_equal(values, value) } else { 0 };
                    uncounted -= *count;
                }
            },
        );
        Self(counts)
    }

    /// Otmar Ertl's estimate, "New cardinality estimation algorithms for HyperLogLog sketches".
    fn cardinality(&self) -> i64 {
        let (counts, registers) = (&self.0, REGISTERS as f64);
        let saturated: u32 = counts[VALUE_MAX..].iter().sum();
        let mut sum = registers * tau((registers - f64::from(saturated)) / registers);
        for count in counts[1..VALUE_MAX].iter().rev() {
            sum = (sum + f64::from(*count)) * 0.5;
        }
        sum += registers * sigma(f64::from(counts[0]) / registers);
        (0.5 / std::f64::consts::LN_2 * registers * registers / sum).round() as i64
    }
}

/// How many registers have this value.
#[inline(always)]
fn count_equal(values: &[u8], value: u8) -> u32 {
    const LANES: usize = 128;
    const { assert!(REGISTERS / LANES <= u8::MAX as usize) };
    let mut counts = [0_u8; LANES];
    for row in values.as_chunks::<LANES>().0 {
        counts.iter_mut().zip(row).for_each(|(count, other)| *count += u8::from(*other == value));
    }
    counts.iter().map(|count| u32::from(*count)).sum()
}

/// An element's register index and value.
fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = crate::murmur::hash(element, HASH_SEED);
    let zeroes = (hash >> INDEX_BITS | 1 << (64 - INDEX_BITS)).trailing_zeros();
    (hash as usize % REGISTERS, zeroes as u8 + 1)
}

/// Adds elements to the runs of a sparse HyperLogLog. Returns the new value if it changed.
fn add_to_sparse(runs: &[u8], elements: Args<'_>) -> Result<Option<Vec<u8>>, &'static str> {
    let mut updates: Vec<_> = elements.iter().map(register_of).collect();
    updates.sort_unstable_by_key(|(index, value)| (*index, Reverse(*value)));
    updates.dedup_by_key(|(index, _)| *index);
    // Most calls on a well-filled HyperLogLog change nothing, and reading is much faster than writing.
    let (mut unseen, mut raised) = (&updates[..], Vec::new());
    let Some((last, _)) = updates.last() else { return Ok(None) };
    for_each_run_before(runs, last + 1, |old, range| {
        while let [(index, new), rest @ ..] = unseen
            && *index < range.end
        {
            raised.extend((*new > old).then_some((*index, *new)));
            unseen = rest;
        }
    })?;
    if raised.is_empty() {
        return Ok(None);
    }
    let (mut raised, mut sparse) = (raised.into_iter().peekable(), SparseWriter::new());
    for_each_run(runs, |old, Range { mut start, end }| {
        while let Some((index, new)) = raised.next_if(|(index, _)| *index < end) {
            sparse.push(old, index - start);
            sparse.push(new, 1);
            start = index + 1;
        }
        sparse.push(old, end - start);
    })?;
    if let Some(bytes) = sparse.finish() {
        return Ok(Some(bytes));
    }
    let mut registers = Registers { is_dense: true, ..Registers::new() };
    registers.merge(Encoded::Sparse(runs))?;
    elements.iter().for_each(|element| registers.add(element));
    Ok(Some(registers.write()))
}

/// What PFADD writes.
enum Update {
    Whole(Vec<u8>),
    Part { offset: usize, bytes: Vec<u8> },
}

/// Adds elements to a dense HyperLogLog. Returns the part from the first to the last change.
fn add_to_dense(value: &[u8], elements: Args<'_>) -> Option<Update> {
    // A register is within two bytes, or within the last one.
    let place_of = |index: usize| (HEADER_LEN + index * 6 / 8, index * 6 % 8);
    let window = |bytes: &[u8]| u16::from_le_bytes([bytes[0], *bytes.get(1).unwrap_or(&0)]);
    let raises = |bytes: &[u8], bit: usize, new: u8| new > (window(bytes) >> bit & 63) as u8;
    let registers = elements.iter().map(register_of).map(|(index, new)| (place_of(index), new));
    let raised: Vec<_> =
        registers.filter(|((at, bit), new)| raises(&value[*at..], *bit, *new)).collect();
    let starts = raised.iter().map(|((at, _), _)| *at);
    let (first, last) = starts.clone().min().zip(starts.max())?;
    // A cardinality that Redis has cached must be marked as invalid.
    let is_cached = value[HEADER_LEN - 1] & 0x80 == 0;
    let offset = if is_cached { HEADER_LEN - 1 } else { first };
    let mut bytes = value[offset..value.len().min(last + 2)].to_vec();
    bytes[0] |= if is_cached { 0x80 } else { 0 };
    for ((at, bit), new) in raised {
        let bytes = &mut bytes[at - offset..];
        if raises(bytes, bit, new) {
            let changed = window(bytes) & !(63 << bit) | u16::from(new) << bit;
            bytes.iter_mut().zip(changed.to_le_bytes()).for_each(|(byte, new)| *byte = new);
        }
    }
    Some(Update::Part { offset, bytes })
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

/// PFADD. Returns whether the key has changed.
pub(crate) fn add(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    elements: Args<'_>,
    ctx: &ExecContext,
) -> Result<bool, Failure> {
    let update = match engine.peek(key, ctx.now_ms) {
        None => {
            let empty = || [header(true), EMPTY_RUNS.into()].concat();
            Some(Update::Whole(add_to_sparse(EMPTY_RUNS, elements)?.unwrap_or_else(empty)))
        }
        Some(item) if !is_string_tag(item.tag) => return Err(WrongType.into()),
        Some(item) => {
            let bytes = item.value.as_bytes();
            match Encoded::of(&bytes)? {
                Encoded::Dense(_) => add_to_dense(&bytes, elements),
                Encoded::Sparse(runs) => add_to_sparse(runs, elements)?.map(Update::Whole),
            }
        }
    };
    match update {
        None => return Ok(false),
        Some(Update::Whole(value)) => {
            let write = Write { expiry: ExpiryUpdate::Keep, ..Write::plain(&value) };
            with_default_ttl(engine, key, ctx, |it| it.set(key, write, ctx.now_ms))?;
        }
        Some(Update::Part { offset, bytes }) => {
            let stored = engine.set_range(key, offset, &bytes, 0, ctx.now_ms);
            stored.map_err(|error| engine_failure(engine, &error))?;
        }
    }
    Ok(true)
}

/// PFCOUNT of one key.
pub(crate) fn count(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    ctx: &ExecContext,
) -> Result<i64, &'static str> {
    let item = match read(engine, key, ctx) {
        Some(item) if !is_string_tag(item.tag) => return Err(WRONG_TYPE),
        Some(item) => (key.slot, item.version),
        None => return Ok(0),
    };
    if let Some(Memo::Cardinality(cached)) = engine.effects().memos().and_then(|it| it.get(item)) {
        return Ok(cached);
    }
    let bytes = engine.peek(key, ctx.now_ms).expect("it was just read").value.as_bytes();
    let cardinality = Histogram::of(Encoded::of(&bytes)?)?.cardinality();
    if let Some(memos) = engine.effects_mut().memos_mut() {
        memos.insert(item, Memo::Cardinality(cardinality));
    }
    Ok(cardinality)
}

/// PFCOUNT of several keys, and PFMERGE.
pub(crate) async fn merge(
    keyspace: &mut impl Keyspace,
    keys: &Keys<'_>,
    stores: bool,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let sources = KeyCounts::of(keys.iter().map(|(key, _)| key));
    let (mut merged, mut first) = (Union::default(), None);
    let add = |item: Option<ItemTransfer>| {
        merged.add(Encoded::of_item(item.as_ref())?)?;
        first.get_or_insert(item);
        Ok(())
    };
    keyspace.fetch_each(sources.distinct().iter().map(|(key, _)| *key), add).await?;
    if !stores {
        out.integer(Histogram::of_values(&merged.into_registers().values).cardinality());
        return Ok(());
    }
    // The first key is the destination, which keeps its TTL.
    let item = match first.flatten() {
        Some(destination) => destination.with_value(merged.into_bytes()),
        None => ItemTransfer::new_string(merged.into_bytes(), &keyspace.context()),
    };
    keyspace.apply_one(keys.key(0), Action::Put(item)).await?;
    out.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{Encoded, Registers};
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
    fn a_cached_cardinality_is_never_stale() {
        check(&[
            ("PFADD {t}h a b", ":1"),
            ("PFCOUNT {t}h", ":2"),
            ("PFCOUNT {t}h", ":2"),
            ("PFADD {t}h c", ":1"),
            ("PFCOUNT {t}h", ":3"),
            ("PFADD {t}i x", ":1"),
            ("PFCOUNT {t}i", ":1"),
            ("RENAME {t}i {t}h", "+OK"),
            ("PFCOUNT {t}h", ":1"),
            ("SETRANGE {t}h 0 X", ":20"),
            ("PFCOUNT {t}h", "-WRONGTYPE Key is not a valid HyperLogLog string value."),
            ("FLUSHALL", "+OK"),
            ("PFCOUNT {t}h", ":0"),
        ]);
    }

    #[test]
    fn adding_invalidates_a_cardinality_that_redis_has_cached() {
        let mut client = TestClient::new();
        let elements: String = (0..3000).map(|number| format!(" {number}")).collect();
        client.send(&format!("PFADD h{elements}"));
        assert_eq!(client.send("STRLEN h"), ":12304");
        assert_eq!(client.send("SETBIT h 120 0"), ":1");
        assert_eq!([client.send("PFADD h 1"), client.send("GETBIT h 120")], [":0", ":0"]);
        assert_eq!([client.send("PFADD h a b c"), client.send("GETBIT h 120")], [":1", ":1"]);
    }

    #[test]
    fn adding_gives_the_bytes_that_encoding_all_registers_gives() {
        for (batch, total) in [(1, 2_500), (7, 2_500), (3_000, 9_000)] {
            let (mut client, mut registers) = (TestClient::new(), Registers::new());
            for first in (0..total).step_by(batch) {
                let elements: Vec<_> =
                    (first..first + batch).map(|it| (it % 2_300).to_string()).collect();
                client.send(&format!("PFADD h {}", elements.join(" ")));
                elements.iter().for_each(|element| registers.add(element.as_bytes()));
                if first % 100 == 0 {
                    let key = client.engine.hasher().key(0, velodrome_ring::key_slot(b"h"), b"h");
                    let stored = client
                        .engine
                        .peek(&key, client.ctx.now_ms)
                        .unwrap()
                        .value
                        .as_bytes()
                        .to_vec();
                    assert_eq!(stored, registers.write(), "batches of {batch}, at {first}");
                    let mut decoded = Registers::new();
                    decoded.merge(Encoded::of(&stored).unwrap()).unwrap();
                    assert_eq!(decoded.values, registers.values);
                }
            }
        }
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
