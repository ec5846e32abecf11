//! Recovery: reads the snapshot and append-only log of an earlier run.
//!
//! The append-only log ends at its first unreadable frame. If that frame was torn by a crash, it is
//! truncated, and nothing that was promised to be durable is lost. If it had been synced, the disk
//! has lost data and an operator must decide. Damage to frames that the snapshot covers is
//! harmless.

use std::io;
use std::ops::Range;
use std::sync::mpsc::{Receiver, Sender, channel};

use velodrome_engine::Effect;
use velodrome_engine::aof::{self, FRAME_HEADER_LEN, FileHeader, FrameRead};

use crate::current::CurrentFile;
use crate::disk::{
    AOF, CURRENT, Disk, END, NEW, SNAPSHOT, file_name, first_frame_of, split_aof_files,
};
use crate::history;
use crate::limits::{FRAMES_PER_ERA, READ_BYTES};

/// A file with fewer zeros than this after a torn frame ends within it. A crash tears a synchronous
/// write amid preallocated zeros.
const PREALLOCATED_BYTES_MIN: usize = 512;

/// Consecutive frames from one read.
#[derive(Debug, Default)]
pub struct FrameChunk {
    bytes: Vec<u8>,
    /// The records of each frame.
    frames: Vec<Range<usize>>,
    /// Takes `bytes` back for a later read, which saves it the page faults of fresh memory.
    reader: Option<Sender<Vec<u8>>>,
}

impl Drop for FrameChunk {
    fn drop(&mut self) {
        if let Some(reader) = self.reader.take().filter(|_| !self.is_long()) {
            // The reader may have finished.
            let _ = reader.send(std::mem::take(&mut self.bytes));
        }
    }
}

impl FrameChunk {
    /// Whether it is longer than a read, because of a frame with large values.
    pub fn is_long(&self) -> bool {
        self.bytes.len() > 2 * READ_BYTES
    }

    /// The changes in order, with `None` for a record that cannot be decoded. Metadata records are
    /// passed to `on_metadata`.
    pub fn effects<'a>(
        &'a self,
        on_metadata: &'a dyn Fn(&'a [u8]),
    ) -> impl Iterator<Item = Option<Effect<'a>>> {
        self.frames
            .iter()
            .flat_map(move |frame| aof::effects(&self.bytes[frame.clone()], on_metadata))
    }
}

/// The result of recovery.
#[derive(Debug, Default)]
pub struct Recovered {
    /// The number of the next frame.
    pub next: u64,
    /// The size of the append-only log since the last snapshot.
    pub aof_bytes: u64,
    /// The size of the last snapshot.
    pub snapshot_bytes: u64,
    /// Bytes of a torn write at the end of the append-only log.
    pub torn_bytes: u64,
    /// Data that the disk has lost, if any.
    pub damage: Option<Damage>,
    /// Frames that were written may be missing, even if there is no proof of damage.
    pub may_lack_frames: bool,
    /// Obsolete append-only log files that a crash left behind, oldest first.
    replaced: Vec<String>,
    /// The marker of the current file has a frame that was not recovered.
    has_outdated_marker: bool,
    /// What must be removed before appending can continue.
    truncation: Option<Truncation>,
}

/// A file is missing frames that had been synced.
#[derive(Debug)]
pub struct Damage {
    /// The name of the damaged file.
    pub name: String,
    /// The first missing frame.
    pub frame: u64,
    /// The snapshot is inconsistent without the missing frames, so truncation is not enough: a
    /// running node must replace both it and the append-only log.
    pub is_of_snapshot: bool,
}

/// Everything after the last valid frame.
#[derive(Debug)]
struct Truncation {
    name: String,
    /// The length to truncate this file to; `None` to remove it.
    len: Option<u64>,
    /// Files after it.
    later: Vec<String>,
}

type ChunkSink<'a> = dyn FnMut(FrameChunk, u64) -> io::Result<()> + 'a;

/// Reads the last snapshot and the append-only log after it, without modifying either. `on_chunk`
/// receives the frames and the bytes read so far; an error from it aborts recovery.
pub fn recover<D: Disk>(disk: &D, on_chunk: &mut ChunkSink<'_>) -> io::Result<Recovered> {
    let names = disk.names()?;
    let mut recovered = Recovered::default();
    let snapshot_frame = names.iter().filter_map(|name| first_frame_of(name, SNAPSHOT)).max();
    let from = snapshot_frame.unwrap_or(1);
    let synced_frame = match snapshot_frame {
        Some(first) => read_snapshot(disk, first, &mut recovered, on_chunk)?,
        None => 0,
    };
    let (replaced, mut files) = split_aof_files(&names, from);
    recovered.replaced = replaced.into_iter().map(|first| file_name(first, AOF)).collect();
    files.retain(|first| first / FRAMES_PER_ERA == from / FRAMES_PER_ERA);
    let mut next = files.first().map_or(from, |first| from.min(*first));
    let (mut lost, mut ends_within_frame, mut run_id) = (false, false, None);
    for (index, first) in files.iter().enumerate() {
        let name = file_name(*first, AOF);
        let file = disk.open(&name)?;
        let mut reader = Reader::new(disk, &file)?;
        reader.next_file = files.get(index + 1).copied();
        let header =
            reader.header()?.filter(|header| header.first_frame == *first && next == *first);
        run_id = header.map(|header| header.run_id);
        let is_last = index + 1 == files.len();
        if let Some(header) = header {
            let before = recovered.snapshot_bytes + recovered.aof_bytes;
            let mut on_chunk = |chunk, bytes| on_chunk(chunk, before + bytes);
            reader.read_frames(header.run_id, from, &mut next, &mut on_chunk)?;
            // The snapshot covers all earlier frames, so damage among them can be skipped.
            while next < from && reader.skip_damage(header.run_id, from, &mut next)? {
                reader.read_frames(header.run_id, from, &mut next, &mut on_chunk)?;
            }
            recovered.aof_bytes += reader.offset;
            if files.get(index + 1) == Some(&next) {
                continue;
            }
        }
        let rest = reader.rest()?;
        let torn_len = rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        lost = !is_last
            || match header {
                Some(header) => aof::was_synced(header.run_id, next.max(from), &rest),
                // The header is synced before the first frame is written.
                None => next != *first || torn_len > 0,
            };
        recovered.torn_bytes = torn_len as u64;
        ends_within_frame = torn_len > 0 && rest.len() - torn_len < PREALLOCATED_BYTES_MIN;
        let later = files[index + 1..].iter().map(|later| file_name(*later, AOF)).collect();
        recovered.truncation = Some(Truncation { name, len: header.map(|_| reader.offset), later });
        break;
    }
    // Everything up to `needed` had been synced. If that precedes the snapshot, there may be no AOF
    // file yet.
    let is_inconsistent = next <= synced_frame && synced_frame >= from;
    lost |= is_inconsistent || next <= synced_frame && !files.is_empty();
    let last = files.last().copied();
    let had_data = snapshot_frame.is_some() || !files.is_empty();
    if let Some(end) = read_end(disk, &names)?.filter(|end| {
        // A later run may have continued from a different frame.
        let is_latest = run_id
            .map_or(last.is_none_or(|last| last < end.first_frame), |run_id| run_id == end.run_id);
        is_latest
            && end.first_frame > synced_frame
            && end.first_frame / FRAMES_PER_ERA == from / FRAMES_PER_ERA
    }) {
        lost = end.first_frame > from && (lost || end.first_frame > next && had_data);
    }
    if next < from && !files.is_empty() {
        // Keeping frames that the snapshot covers would leave a gap before the next file.
        recovered.torn_bytes = 0;
        let mut names = files.iter().map(|first| file_name(*first, AOF));
        recovered.truncation =
            names.next().map(|name| Truncation { name, len: None, later: names.collect() });
    }
    next = next.max(from);
    let current = CurrentFile::read(disk, &names)?;
    recovered.has_outdated_marker = current.is_some_and(|it| it.written_frame >= next);
    let missing = current.filter(|it| {
        had_data
            && it.written_frame >= next
            && it.written_frame / FRAMES_PER_ERA == from / FRAMES_PER_ERA
            && !files.contains(&it.first_frame)
    });
    if let Some(missing) = missing.filter(|_| recovered.damage.is_none()) {
        let name = file_name(missing.first_frame, AOF);
        recovered.damage = Some(Damage { name, frame: next, is_of_snapshot: is_inconsistent });
    }
    if lost && recovered.damage.is_none() {
        let name = match &recovered.truncation {
            Some(rest) => rest.name.clone(),
            None => file_name(last.unwrap_or(from), AOF),
        };
        recovered.damage = Some(Damage { name, frame: next, is_of_snapshot: is_inconsistent });
    }
    recovered.may_lack_frames = recovered.damage.is_some()
        || recovered.has_outdated_marker
        || ends_within_frame
        || files.is_empty() && current.is_none();
    recovered.next = next;
    Ok(recovered)
}

/// Reads the AOF end marker of a clean shutdown, if there is one. Its `first_frame` is the frame
/// that would have followed.
fn read_end<D: Disk>(disk: &D, names: &[String]) -> io::Result<Option<FileHeader>> {
    if !names.iter().any(|name| name == END) {
        return Ok(None);
    }
    let file = disk.open(END)?;
    Reader::new(disk, &file)?.header()
}

/// Reads the snapshot taken at frame `first`. Returns the last frame that must be replayed to make
/// it consistent.
fn read_snapshot<D: Disk>(
    disk: &D,
    first: u64,
    recovered: &mut Recovered,
    on_chunk: &mut ChunkSink<'_>,
) -> io::Result<u64> {
    let name = file_name(first, SNAPSHOT);
    let file = disk.open(&name)?;
    let mut reader = Reader::new(disk, &file)?;
    recovered.snapshot_bytes = reader.len;
    let (mut next, mut synced) = (1, None);
    if let Some(header) = reader.header()?.filter(|header| header.first_frame == first) {
        synced = reader.read_frames(header.run_id, 1, &mut next, on_chunk)?;
    }
    if synced.is_none() {
        recovered.damage = Some(Damage { name, frame: next, is_of_snapshot: true });
    }
    Ok(synced.unwrap_or(0))
}

/// After recovery, removes invalid and obsolete data from the disk, so that the append-only log can
/// continue.
pub fn clean<D: Disk>(disk: &D, recovered: &Recovered) -> io::Result<()> {
    if recovered.may_lack_frames {
        history::end(disk)?;
    }
    // Files from enabling the append-only log, whose first snapshot was never finished.
    let is_later = |first: u64| first / FRAMES_PER_ERA > recovered.next / FRAMES_PER_ERA;
    let is_unfinished = |name: &&String| {
        first_frame_of(name, NEW).is_some() || first_frame_of(name, AOF).is_some_and(is_later)
    };
    for unfinished in disk.names()?.iter().filter(is_unfinished) {
        disk.remove(unfinished)?;
    }
    if recovered.damage.is_some() && disk.names()?.iter().any(|name| name == END) {
        // The end marker points past the truncation.
        disk.remove(END)?;
        disk.sync_dir()?;
    }
    if recovered.has_outdated_marker {
        disk.remove(CURRENT)?;
        disk.sync_dir()?;
    }
    if !recovered.replaced.is_empty() {
        // Without their successors, they would look like an AOF that has lost its tail.
        recovered.replaced.iter().try_for_each(|name| disk.remove(name))?;
        disk.sync_dir()?;
    }
    let Some(truncation) = &recovered.truncation else { return Ok(()) };
    // Newest first, so that a crash leaves no gap.
    for later in truncation.later.iter().rev() {
        disk.remove(later)?;
        disk.sync_dir()?;
    }
    let Some(len) = truncation.len else {
        disk.remove(&truncation.name)?;
        return disk.sync_dir();
    };
    let file = disk.open(&truncation.name)?;
    disk.truncate(&file, len)?;
    disk.sync(&file)
}

/// Reads one file in chunks.
struct Reader<'a, D: Disk> {
    disk: &'a D,
    file: &'a D::File,
    len: u64,
    /// Everything before this offset has been parsed.
    offset: u64,
    /// The first frame of the next file. A write that failed on a full disk may have left this frame
    /// here too, before it was repeated there.
    next_file: Option<u64>,
    /// The buffers of chunks that have been dropped.
    buffers: (Sender<Vec<u8>>, Receiver<Vec<u8>>),
}

impl<'a, D: Disk> Reader<'a, D> {
    fn new(disk: &'a D, file: &'a D::File) -> io::Result<Self> {
        Ok(Self {
            disk,
            file,
            len: disk.len(file)?,
            offset: 0,
            next_file: None,
            buffers: channel(),
        })
    }

    fn header(&mut self) -> io::Result<Option<FileHeader>> {
        let mut bytes = vec![0; self.len.min(FileHeader::LEN as u64) as usize];
        self.disk.read(self.file, 0, &mut bytes)?;
        let header = FileHeader::decode(&bytes);
        self.offset = if header.is_some() { FileHeader::LEN as u64 } else { 0 };
        Ok(header)
    }

    /// Reads frames while their number matches `next`, incrementing it. Only frames from `from` on
    /// are passed to `on_chunk`. If the last frame is empty, which ends a snapshot, returns the
    /// synced frame that it names.
    fn read_frames(
        &mut self,
        run_id: u64,
        from: u64,
        next: &mut u64,
        on_chunk: &mut ChunkSink<'_>,
    ) -> io::Result<Option<u64>> {
        let mut synced = None;
        let mut bytes: Vec<u8> = Vec::new();
        let mut read_len = READ_BYTES;
        loop {
            let (buffered_len, left) = (bytes.len(), (self.len - self.offset) as usize);
            bytes.resize(left.min(read_len), 0);
            let offset = self.offset + buffered_len as u64;
            self.disk.read(self.file, offset, &mut bytes[buffered_len..])?;
            let (mut at, mut frames) = (0, Vec::new());
            let needed = loop {
                match FrameRead::read(run_id, &bytes[at..]) {
                    FrameRead::Frame(frame)
                        if frame.number == *next && self.next_file != Some(*next) =>
                    {
                        let start = at + FRAME_HEADER_LEN;
                        if *next >= from {
                            frames.push(start..start + frame.records.len());
                        }
                        synced = frame.records.is_empty().then_some(frame.synced);
                        at += frame.len;
                        *next += 1;
                    }
                    FrameRead::Incomplete(needed) => break needed,
                    FrameRead::Frame(_) | FrameRead::Invalid => break usize::MAX,
                }
            };
            let mut rest = self.buffers.1.try_recv().unwrap_or_default();
            rest.clear();
            rest.extend_from_slice(&bytes[at..]);
            self.offset += at as u64;
            if !frames.is_empty() {
                let reader = Some(self.buffers.0.clone());
                on_chunk(FrameChunk { bytes, frames, reader }, self.offset)?;
            }
            if needed > left - at {
                return Ok(synced);
            }
            bytes = rest;
            read_len = needed.max(READ_BYTES);
        }
    }

    /// Skips corrupt bytes up to the next readable frame, unless that is after `last`.
    fn skip_damage(&mut self, run_id: u64, last: u64, next: &mut u64) -> io::Result<bool> {
        let found = aof::find(run_id, *next + 1..=last, &self.rest()?);
        if let Some((at, number)) = found {
            (self.offset, *next) = (self.offset + at as u64, number);
        }
        Ok(found.is_some())
    }

    /// The unparsed rest of the file.
    fn rest(&self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; (self.len - self.offset) as usize];
        self.disk.read(self.file, self.offset, &mut bytes)?;
        Ok(bytes)
    }
}
