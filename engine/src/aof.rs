//! File format of the append-only log (AOF) and of snapshots.
//!
//! A file is a header followed by frames. A frame contains what several shards changed at about the
//! same time. One checksum covers it, so it is recovered atomically.
//!
//! ```text
//! header  magic 8 │ run ID 8 │ first frame 8 │ checksum 4 │ zero 4
//! frame   magic 4 │ checksum 4 │ length 8 │ number 8 │ synced 8 │ records │ zeros to a multiple of 8
//! record  length 4 │ effect, or 0xffffffff │ metadata, opaque to the engine, or 0xfffffffe │ database map
//! ```
//!
//! Integers are little-endian. Frames are numbered consecutively, across files. The run ID is a
//! random number chosen at each start of a node. It is part of every checksum, so stale data from
//! another run is never mistaken for a frame.
//!
//! `synced` is the last frame that was known to be durable when this one was written. A power
//! failure may persist any subset of what was written after it. So if frame 7 is unreadable and a
//! later frame records it as synced, the disk has lost data. Otherwise, 7 is a torn write.
//!
//! The `db` of an effect is a physical database, which `SWAPDB` does not change. The last
//! [`DatabaseMap`] in the files assigns the physical databases to databases; without one, each has
//! its own number. Replay therefore does not depend on where a swap stands among other changes, nor
//! on how often it is recorded.
//!
//! Each file begins with a record that has the number of its [`FORMAT`], so that a release refuses what it
//! would misread. The header cannot have it: release 0.3.0 takes another header for damage, and truncates.
//!
//! A snapshot has an effect that writes each item, and may have other effects between those, in the
//! order in which they must be replayed. It ends with an empty frame, whose `synced` is the last frame
//! of the append-only log that must be replayed after it.

use core::ops::RangeInclusive;

use velodrome_ids::Slot;

use crate::databases::DatabaseMap;
use crate::effect::{Change, Effect};
use crate::item::ValueRef;
use crate::limits::FRAME_BYTES_MAX;
use crate::version::Version;

/// The format of the records and of the values in them. Raise it with every change that an earlier
/// release would misread, such as another layout of a data type. Files without a number have at most 6.
pub const FORMAT: u64 = 6;
/// The format's record renames this key to itself. Release 0.3.0 refuses any rename, and 0.4.0
/// ignores this one.
const FORMAT_KEY: &[u8] = b"format";
/// The longest records of a frame. The first frame of a file has the format's record too.
pub const RECORDS_LEN_MAX: usize = FRAME_BYTES_MAX - 64;
const FILE_MAGIC: [u8; 8] = *b"velolog1";
const FRAME_MAGIC: [u8; 4] = *b"vfrm";
/// Length of a frame's header.
pub const FRAME_HEADER_LEN: usize = 32;
/// Frames begin at multiples of this.
pub const FRAME_ALIGNMENT: usize = 8;
/// Marks a metadata record. No encoded effect starts with these bytes.
const METADATA_MARKER: [u8; 4] = [0xff; 4];
/// Marks a database map. Releases without it would load keys into the wrong databases, so it must
/// be neither an effect nor metadata to them: they then reject the file.
const DATABASE_MAP_MARKER: [u8; 4] = [0xfe, 0xff, 0xff, 0xff];

const _: () = assert!(FORMAT == 6, "0.4.0 reads no number: add a record that it cannot decode");

/// The header of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileHeader {
    /// The run ID of the node that wrote it.
    pub run_id: u64,
    /// The number of its first frame.
    pub first_frame: u64,
}

impl FileHeader {
    /// Length of the encoded header.
    pub const LEN: usize = 32;

    /// Encodes the header.
    pub fn encode(&self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        bytes[..8].copy_from_slice(&FILE_MAGIC);
        bytes[8..16].copy_from_slice(&self.run_id.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.first_frame.to_le_bytes());
        let checksum = crc32c::crc32c(&bytes[..24]);
        bytes[24..28].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Decodes the header at the start of `bytes`; `None` if it is truncated or corrupt.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; Self::LEN] = bytes.first_chunk()?;
        let header = Self { run_id: read_u64(&bytes[8..]), first_frame: read_u64(&bytes[16..]) };
        (header.encode() == *bytes).then_some(header)
    }
}

/// The record with which a file begins.
pub fn format_record() -> Vec<u8> {
    record_of_format(FORMAT)
}

fn record_of_format(format: u64) -> Vec<u8> {
    let change =
        Change::Renamed { key: FORMAT_KEY, from_db: 0, from: FORMAT_KEY, before: Version(format) };
    let mut record = Vec::new();
    push_effect(
        &Effect { slot: Slot::FIRST, db: 0, version: Version::default(), change },
        &mut record,
    );
    record
}

/// The number in a format's record. No other effect is without a version.
fn format_of(effect: &Effect<'_>) -> Option<u64> {
    match effect.change {
        Change::Renamed { before, .. } if effect.version == Version::default() => Some(before.0),
        _ => None,
    }
}

/// Appends an effect to the records of a frame.
pub fn push_effect(effect: &Effect<'_>, records: &mut Vec<u8>) {
    push(records, 0, |records| effect.encode(records));
}

/// Appends an effect without the value that it writes, whose flat form must follow.
pub fn push_effect_head(effect: &Effect<'_>, records: &mut Vec<u8>) {
    let value_len = if let Change::Written { value, .. } = effect.change { value.len() } else { 0 };
    push(records, value_len, |records| effect.with_value(ValueRef::Inline(b"")).encode(records));
}

/// Appends a metadata record, which is opaque to the engine.
pub fn push_metadata(metadata: &[u8], records: &mut Vec<u8>) {
    push_metadata_head(metadata.len(), records);
    records.extend_from_slice(metadata);
}

/// Begins a metadata record, whose `len` bytes must follow.
pub fn push_metadata_head(len: usize, records: &mut Vec<u8>) {
    push(records, len, |records| records.extend(METADATA_MARKER));
}

/// Appends a record that assigns the physical databases to databases.
pub fn push_database_map(databases: &DatabaseMap, records: &mut Vec<u8>) {
    push(records, 0, |records| {
        records.extend(DATABASE_MAP_MARKER.iter().chain(&databases.encode()))
    });
}

/// Decodes what [`effects`] has passed to `on_metadata`, if that is a database map.
pub fn database_map(metadata: &[u8]) -> Option<DatabaseMap> {
    DatabaseMap::decode(metadata.strip_prefix(&DATABASE_MAP_MARKER)?)
}

/// Appends a record, apart from its last `rest_len` bytes.
fn push(records: &mut Vec<u8>, rest_len: usize, encode: impl FnOnce(&mut Vec<u8>)) {
    let start = records.len();
    records.extend_from_slice(&[0; 4]);
    encode(records);
    let len = (records.len() - start - 4 + rest_len) as u32;
    records[start..start + 4].copy_from_slice(&len.to_le_bytes());
}

/// Iterates over the effects in a frame's records, and passes metadata records and database maps
/// to `on_metadata`. Yields `None` and ends at a malformed record, or at that of a later [`FORMAT`].
pub fn effects<'a>(
    mut records: &'a [u8],
    mut on_metadata: impl FnMut(&'a [u8]),
) -> impl Iterator<Item = Option<Effect<'a>>> {
    core::iter::from_fn(move || {
        loop {
            let (len, rest) = records.split_first_chunk::<4>()?;
            let split = rest.split_at_checked(u32::from_le_bytes(*len) as usize);
            let (record, rest) = split.unwrap_or_default();
            let metadata = record.strip_prefix(&METADATA_MARKER);
            if let Some(bytes) = metadata.or_else(|| database_map(record).map(|_| record)) {
                records = rest;
                on_metadata(bytes);
                continue;
            }
            let mut effect = Effect::decode(record);
            match effect.as_ref().and_then(format_of) {
                Some(..=FORMAT) => {
                    records = rest;
                    continue;
                }
                Some(_) => effect = None,
                None => {}
            }
            records = if effect.is_some() { rest } else { &[] };
            return Some(effect);
        }
    })
}

/// Length of the longest prefix of `records` that consists of whole records and fits in one frame.
/// At least one record always fits.
pub fn fitting_len(records: &[u8]) -> usize {
    let mut end = 0;
    while let Some(len) = records[end..].first_chunk::<4>() {
        let next = end + 4 + u32::from_le_bytes(*len) as usize;
        if next > RECORDS_LEN_MAX.min(records.len()) {
            break;
        }
        end = next;
    }
    end
}

/// Completes frame `number` in a buffer of `FRAME_HEADER_LEN` reserved bytes followed by records.
///
/// # Panics
/// If the records are longer than `FRAME_BYTES_MAX`.
pub fn seal(frame: &mut Vec<u8>, run_id: u64, number: u64, synced: u64) {
    let (header, records) = frame.split_at_mut(FRAME_HEADER_LEN);
    let pieces = core::iter::once(&*records);
    header.copy_from_slice(&frame_header(run_id, number, synced, records.len(), pieces));
    frame.resize(frame.len().next_multiple_of(FRAME_ALIGNMENT), 0);
}

/// The header of frame `number`, whose `len` bytes of records are given in pieces.
///
/// # Panics
/// If the records are longer than `FRAME_BYTES_MAX`, or have another length.
pub fn frame_header(
    run_id: u64,
    number: u64,
    synced: u64,
    len: usize,
    pieces: impl Iterator<Item = impl AsRef<[u8]>>,
) -> [u8; FRAME_HEADER_LEN] {
    assert!(len <= FRAME_BYTES_MAX, "the writer bounds its frames");
    let mut header = [0; FRAME_HEADER_LEN];
    header[..4].copy_from_slice(&FRAME_MAGIC);
    header[8..16].copy_from_slice(&(len as u64).to_le_bytes());
    header[16..24].copy_from_slice(&number.to_le_bytes());
    header[24..].copy_from_slice(&synced.to_le_bytes());
    let mut checksum = checksum(run_id, &header[8..]);
    let mut pieces_len = 0;
    for piece in pieces {
        checksum = crc32c::crc32c_append(checksum, piece.as_ref());
        pieces_len += piece.as_ref().len();
    }
    assert_eq!(pieces_len, len, "the pieces are the whole records");
    let padding = &[0; FRAME_ALIGNMENT][..len.next_multiple_of(FRAME_ALIGNMENT) - len];
    header[4..8].copy_from_slice(&crc32c::crc32c_append(checksum, padding).to_le_bytes());
    header
}

/// A decoded frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The frame's sequence number.
    pub number: u64,
    /// The last frame that was durable when this one was written.
    pub synced: u64,
    /// The encoded records; see [`effects`].
    pub records: &'a [u8],
    /// Its length in the file.
    pub len: usize,
}

/// The result of reading a frame at some offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameRead<'a> {
    /// A complete frame with a valid checksum.
    Frame(Frame<'a>),
    /// Possibly a frame; this many bytes are needed to decide.
    Incomplete(usize),
    /// Not a valid frame.
    Invalid,
}

impl<'a> FrameRead<'a> {
    /// Reads the frame at the start of `bytes`, from a file with this run ID.
    pub fn read(run_id: u64, bytes: &'a [u8]) -> Self {
        let Some(header) = bytes.first_chunk::<FRAME_HEADER_LEN>() else {
            return Self::Incomplete(FRAME_HEADER_LEN);
        };
        let records_len = read_u64(&header[8..]);
        if header[..4] != FRAME_MAGIC || records_len > FRAME_BYTES_MAX as u64 {
            return Self::Invalid;
        }
        let records_len = records_len as usize;
        let len = (FRAME_HEADER_LEN + records_len).next_multiple_of(FRAME_ALIGNMENT);
        let Some(frame) = bytes.get(..len) else { return Self::Incomplete(len) };
        if checksum(run_id, &frame[8..]).to_le_bytes() != header[4..8] {
            return Self::Invalid;
        }
        let records = &frame[FRAME_HEADER_LEN..FRAME_HEADER_LEN + records_len];
        let number = read_u64(&header[16..]);
        let synced = read_u64(&header[24..]);
        Self::Frame(Frame { number, synced, records, len })
    }
}

/// Whether frame `number`, which is unreadable at the start of `rest`, had been synced according to
/// a later frame.
pub fn was_synced(run_id: u64, number: u64, rest: &[u8]) -> bool {
    let frames_max = (rest.len() / FRAME_HEADER_LEN) as u64;
    let is_proof =
        |later, synced| (number..later).contains(&synced) && later - number <= frames_max;
    find_frame(run_id, rest, is_proof).is_some()
}

/// The offset and the number of the first frame in `rest` whose number is in `numbers`.
pub fn find(run_id: u64, numbers: RangeInclusive<u64>, rest: &[u8]) -> Option<(usize, u64)> {
    find_frame(run_id, rest, |number, _| numbers.contains(&number))
}

/// The offset and the number of the first frame whose number and `synced` are wanted.
fn find_frame(run_id: u64, rest: &[u8], wants: impl Fn(u64, u64) -> bool) -> Option<(usize, u64)> {
    (0..rest.len()).step_by(FRAME_ALIGNMENT).find_map(|at| {
        let header = rest[at..].first_chunk::<FRAME_HEADER_LEN>()?;
        let number = read_u64(&header[16..]);
        let synced = read_u64(&header[24..]);
        // A value may contain many frame-like headers, and checksumming each would be slow.
        let is_found = wants(number, synced)
            && matches!(FrameRead::read(run_id, &rest[at..]), FrameRead::Frame(_));
        is_found.then_some((at, number))
    })
}

fn checksum(run_id: u64, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&run_id.to_le_bytes()), bytes)
}

fn read_u64(bytes: &[u8]) -> u64 {
    bytes.first_chunk().map_or(0, |word| u64::from_le_bytes(*word))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    const RUN_ID: u64 = 77;

    #[test]
    fn database_map_round_trips_unless_it_is_malformed() {
        let mut databases = DatabaseMap::default();
        let mut records = Vec::new();
        let mut found = None;
        databases.swap(0, 1);
        databases.swap(1, 15);
        push_database_map(&databases, &mut records);
        assert_eq!(effects(&records, |metadata| found = database_map(metadata)).count(), 0);
        assert_eq!(found, Some(databases));
        *records.last_mut().expect("a record") = 1;
        assert_eq!(
            effects(&records, |_| panic!("two databases share a physical database")).next(),
            Some(None)
        );
    }

    #[test]
    fn a_later_format_is_refused() {
        let effect =
            Effect { slot: Slot::new(1), db: 0, version: Version(1), change: Change::Flushed };
        for (format, expected) in [(FORMAT, Some(effect)), (FORMAT + 1, None)] {
            let mut records = record_of_format(format);
            assert!(RECORDS_LEN_MAX + records.len() <= FRAME_BYTES_MAX);
            push_effect(&effect, &mut records);
            assert_eq!(effects(&records, |_| {}).collect::<Vec<_>>(), [expected]);
        }
    }

    fn frame(number: u64, synced: u64, records: &[u8]) -> Vec<u8> {
        let mut frame = vec![0; FRAME_HEADER_LEN];
        frame.extend_from_slice(records);
        seal(&mut frame, RUN_ID, number, synced);
        frame
    }

    #[test]
    fn frames_round_trip_and_corruption_is_detected() {
        let mut rng = SmallRng::seed_from_u64(7);
        for len in 0..300 {
            let records: Vec<u8> = (0..len).map(|_| rng.random()).collect();
            let bytes = frame(5, 3, &records);
            assert_eq!(bytes.len() % FRAME_ALIGNMENT, 0);
            let expected = Frame { number: 5, synced: 3, records: &records, len: bytes.len() };
            assert_eq!(FrameRead::read(RUN_ID, &bytes), FrameRead::Frame(expected));
            assert_eq!(FrameRead::read(RUN_ID + 1, &bytes), FrameRead::Invalid, "wrong run ID");
            for len in 0..bytes.len() {
                let FrameRead::Incomplete(needed) = FrameRead::read(RUN_ID, &bytes[..len]) else {
                    panic!("{len}")
                };
                assert!(needed > len && needed <= bytes.len());
            }
            let at = rng.random_range(0..bytes.len());
            let bit = 1 << rng.random_range(0..8);
            let mut corrupted = bytes.clone();
            corrupted[at] ^= bit;
            assert!(
                !matches!(FrameRead::read(RUN_ID, &corrupted), FrameRead::Frame(_)),
                "{at} {bit}"
            );
        }
        assert_eq!(FrameRead::read(RUN_ID, &[0; 64]), FrameRead::Invalid);
    }

    #[test]
    fn file_headers_round_trip_and_corruption_is_detected() {
        let header = FileHeader { run_id: RUN_ID, first_frame: 9 };
        let mut bytes = header.encode();
        assert_eq!(FileHeader::decode(&bytes), Some(header));
        assert_eq!(FileHeader::decode(&bytes[1..]), None);
        for at in 0..bytes.len() {
            bytes[at] ^= 1;
            assert_eq!(FileHeader::decode(&bytes), None, "{at}");
            bytes[at] ^= 1;
        }
    }

    #[test]
    fn iteration_stops_at_a_malformed_record() {
        let change = Change::Removed { key: b"key", cause: crate::Cause::Deleted };
        let effect = Effect { slot: Slot::new(3), db: 1, version: Version(8), change };
        let mut records = Vec::new();
        push_effect(&effect, &mut records);
        push_effect(&effect, &mut records);
        let no_metadata = |_: &[u8]| panic!("unexpected metadata record");
        assert!(effects(&records, no_metadata).eq([Some(effect); 2]));
        assert_eq!(fitting_len(&records), records.len());
        assert_eq!(fitting_len(&records[..records.len() - 1]), records.len() / 2);
        assert!(effects(&records[..records.len() - 1], no_metadata).eq([Some(effect), None]));
        assert!(effects(&[0; 12], no_metadata).eq([None]));
        let mut metadata_records = Vec::new();
        push_metadata(b"note", &mut records);
        assert!(
            effects(&records, |metadata| metadata_records.push(metadata)).eq([Some(effect); 2])
        );
        assert_eq!(metadata_records, [b"note"]);
    }

    #[test]
    fn a_later_frame_records_what_was_synced() {
        let torn = vec![1; 40];
        let later = |synced| [torn.clone(), frame(9, synced, b"x")].concat();
        assert!(!was_synced(RUN_ID, 7, &torn));
        assert!(!was_synced(RUN_ID, 7, &later(6)));
        assert!(was_synced(RUN_ID, 7, &later(7)));
        assert_eq!(find(RUN_ID, 8..=9, &later(7)), Some((40, 9)));
        assert_eq!(find(RUN_ID, 8..=8, &later(7)), None);
    }
}
