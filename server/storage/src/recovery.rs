//! Recovery: reads the snapshot and append-only log of an earlier run.
//!
//! The append-only log ends at its first unreadable frame. If that frame was torn by a crash, it is
//! truncated, and nothing that was promised to be durable is lost. If it had been synced, the disk
//! has lost data and an operator must decide. Damage to frames that the snapshot covers is
//! harmless.

use std::io;
use std::ops::Range;

use velodrome_engine::Effect;
use velodrome_engine::log::{self, FRAME_HEAD_LEN, FileHead, Found};

use crate::disk::{Disk, END, LOG, NEW, SNAPSHOT, first_of, name_of};
use crate::limits::{FRAMES_PER_ERA, READ_BYTES};

/// Consecutive frames from one read.
#[derive(Debug)]
pub struct Piece {
    bytes: Vec<u8>,
    /// The records of each frame.
    frames: Vec<Range<usize>>,
}

impl Piece {
    /// The changes in order, with `None` for a record that cannot be decoded. Metadata records are
    /// passed to `on_metadata`.
    pub fn effects<'a>(
        &'a self,
        note: &'a dyn Fn(&'a [u8]),
    ) -> impl Iterator<Item = Option<Effect<'a>>> {
        self.frames.iter().flat_map(move |frame| log::effects(&self.bytes[frame.clone()], note))
    }
}

/// The result of recovery.
#[derive(Debug, Default)]
pub struct Recovered {
    /// The number of the next frame.
    pub next: u64,
    /// The size of the append-only log since the last snapshot.
    pub log_bytes: u64,
    /// The size of the last snapshot.
    pub snapshot_bytes: u64,
    /// Bytes of a torn write at the end of the append-only log.
    pub torn_bytes: u64,
    /// Data that the disk has lost, if any.
    pub damage: Option<Damage>,
    /// Obsolete append-only log files that a crash left behind, oldest first.
    replaced: Vec<String>,
    /// What must be removed before appending can continue.
    rest: Option<Rest>,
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
struct Rest {
    name: String,
    /// The length to truncate this file to; `None` to remove it.
    len: Option<u64>,
    /// Files after it.
    later: Vec<String>,
}

type Take<'a> = dyn FnMut(Piece, u64) -> io::Result<()> + 'a;

/// Reads the last snapshot and the append-only log after it, without modifying either. `on_chunk`
/// receives the frames and the bytes read so far; an error from it aborts recovery.
pub fn recover<D: Disk>(disk: &D, take: &mut Take<'_>) -> io::Result<Recovered> {
    let names = disk.names()?;
    let mut found = Recovered::default();
    let saved = names.iter().filter_map(|name| first_of(name, SNAPSHOT)).max();
    let from = saved.unwrap_or(1);
    let needed = match saved {
        Some(first) => read_snapshot(disk, first, &mut found, take)?,
        None => 0,
    };
    let mut files: Vec<u64> = names.iter().filter_map(|name| first_of(name, LOG)).collect();
    files.sort_unstable();
    // The last file that begins before the snapshot may extend past it. Older ones are obsolete.
    let replaced = files.drain(..files.iter().rposition(|first| *first <= from).unwrap_or(0));
    found.replaced = replaced.map(|first| name_of(first, LOG)).collect();
    files.retain(|first| first / FRAMES_PER_ERA == from / FRAMES_PER_ERA);
    let mut next = files.first().map_or(from, |first| from.min(*first));
    let (mut lost, mut run) = (false, None);
    for (index, first) in files.iter().enumerate() {
        let name = name_of(*first, LOG);
        let file = disk.open(&name)?;
        let mut reader = Reader::new(disk, &file)?;
        let head = reader.head()?.filter(|head| head.first == *first && next == *first);
        run = head.map(|head| head.run);
        let is_last = index + 1 == files.len();
        if let Some(head) = head {
            let before = found.snapshot_bytes + found.log_bytes;
            reader.read_frames(head.run, from, &mut next, &mut |piece, bytes| {
                take(piece, before + bytes)
            })?;
            // The snapshot covers all earlier frames, so damage among them can be skipped.
            while next < from && reader.pass_over(head.run, from, &mut next)? {
                reader.read_frames(head.run, from, &mut next, &mut |piece, bytes| {
                    take(piece, before + bytes)
                })?;
            }
            found.log_bytes += reader.offset;
            if files.get(index + 1) == Some(&next) {
                continue;
            }
        }
        let rest = reader.rest()?;
        let torn_len = rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        lost = !is_last
            || match head {
                Some(head) => log::was_synced(head.run, next.max(from), &rest),
                // The header is synced before the first frame is written.
                None => next != *first || torn_len > 0,
            };
        found.torn_bytes = torn_len as u64;
        let later = files[index + 1..].iter().map(|later| name_of(*later, LOG)).collect();
        found.rest = Some(Rest { name, len: head.map(|_| reader.offset), later });
        break;
    }
    // Everything up to `needed` had been synced. If that precedes the snapshot, there may be no log
    // file yet.
    let is_mixed = next <= needed && needed >= from;
    lost |= is_mixed || next <= needed && !files.is_empty();
    let last = files.last().copied();
    if let Some(end) = read_end(disk, &names)?.filter(|end| {
        // A later run may have continued from a different frame.
        let is_latest = run.map_or(last.is_none_or(|last| last < end.first), |run| run == end.run);
        is_latest && end.first > needed && end.first / FRAMES_PER_ERA == from / FRAMES_PER_ERA
    }) {
        let had_data = saved.is_some() || !files.is_empty();
        lost = end.first > from && (lost || end.first > next && had_data);
    }
    if next < from && !files.is_empty() {
        // Keeping frames that the snapshot covers would leave a gap before the next file.
        found.torn_bytes = 0;
        let mut names = files.iter().map(|first| name_of(*first, LOG));
        found.rest = names.next().map(|name| Rest { name, len: None, later: names.collect() });
    }
    next = next.max(from);
    if lost && found.damage.is_none() {
        let name = match &found.rest {
            Some(rest) => rest.name.clone(),
            None => name_of(last.unwrap_or(from), LOG),
        };
        found.damage = Some(Damage { name, frame: next, is_of_snapshot: is_mixed });
    }
    found.next = next;
    Ok(found)
}

/// Reads the end marker of a clean shutdown, in which `first` is the frame that would have
/// followed.
fn read_end<D: Disk>(disk: &D, names: &[String]) -> io::Result<Option<FileHead>> {
    if !names.iter().any(|name| name == END) {
        return Ok(None);
    }
    let file = disk.open(END)?;
    Reader::new(disk, &file)?.head()
}

/// Reads the snapshot taken at frame `first`. Returns the last frame that must be replayed to make
/// it consistent.
fn read_snapshot<D: Disk>(
    disk: &D,
    first: u64,
    found: &mut Recovered,
    take: &mut Take<'_>,
) -> io::Result<u64> {
    let name = name_of(first, SNAPSHOT);
    let file = disk.open(&name)?;
    let mut reader = Reader::new(disk, &file)?;
    found.snapshot_bytes = reader.len;
    let (mut next, mut last) = (1, None);
    if let Some(head) = reader.head()?.filter(|head| head.first == first) {
        last = reader.read_frames(head.run, 1, &mut next, take)?;
    }
    match last {
        // An empty frame ends it.
        Some(End { is_empty: true, synced }) => Ok(synced),
        _ => {
            found.damage = Some(Damage { name, frame: next, is_of_snapshot: true });
            Ok(0)
        }
    }
}

/// Removes invalid and obsolete data, so that the append-only log can continue.
pub fn clean<D: Disk>(disk: &D, found: &Recovered) -> io::Result<()> {
    // Files from enabling the append-only log, whose first snapshot was never finished.
    let is_later = |first: u64| first / FRAMES_PER_ERA > found.next / FRAMES_PER_ERA;
    let is_unfinished =
        |name: &&String| first_of(name, NEW).is_some() || first_of(name, LOG).is_some_and(is_later);
    for unfinished in disk.names()?.iter().filter(is_unfinished) {
        disk.remove(unfinished)?;
    }
    if found.damage.is_some() && disk.names()?.iter().any(|name| name == END) {
        // The end marker points past the truncation.
        disk.remove(END)?;
        disk.sync_names()?;
    }
    if !found.replaced.is_empty() {
        // Without their successors, they would look like a log that has lost its tail.
        found.replaced.iter().try_for_each(|name| disk.remove(name))?;
        disk.sync_names()?;
    }
    let Some(rest) = &found.rest else { return Ok(()) };
    // Newest first, so that a crash leaves no gap.
    for later in rest.later.iter().rev() {
        disk.remove(later)?;
        disk.sync_names()?;
    }
    match rest.len {
        Some(len) => {
            let file = disk.open(&rest.name)?;
            disk.truncate(&file, len)?;
            disk.sync(&file)
        }
        None => {
            disk.remove(&rest.name)?;
            disk.sync_names()
        }
    }
}

/// The last frame of a file.
struct End {
    is_empty: bool,
    synced: u64,
}

/// Reads one file in chunks.
struct Reader<'a, D: Disk> {
    disk: &'a D,
    file: &'a D::File,
    len: u64,
    /// Everything before this offset has been parsed.
    offset: u64,
}

impl<'a, D: Disk> Reader<'a, D> {
    fn new(disk: &'a D, file: &'a D::File) -> io::Result<Self> {
        Ok(Self { disk, file, len: disk.len(file)?, offset: 0 })
    }

    fn head(&mut self) -> io::Result<Option<FileHead>> {
        let mut bytes = vec![0; self.len.min(FileHead::LEN as u64) as usize];
        self.disk.read(self.file, 0, &mut bytes)?;
        let head = FileHead::decode(&bytes);
        self.offset = if head.is_some() { FileHead::LEN as u64 } else { 0 };
        Ok(head)
    }

    /// Reads frames while their number matches `next`, incrementing it. Only frames from `from` on
    /// are passed to `on_chunk`. Returns the last frame.
    fn read_frames(
        &mut self,
        run: u64,
        from: u64,
        next: &mut u64,
        take: &mut Take<'_>,
    ) -> io::Result<Option<End>> {
        let mut last = None;
        let mut bytes: Vec<u8> = Vec::new();
        let mut wanted = READ_BYTES;
        loop {
            let (had, left) = (bytes.len(), (self.len - self.offset) as usize);
            bytes.resize(left.min(wanted), 0);
            self.disk.read(self.file, self.offset + had as u64, &mut bytes[had..])?;
            let (mut at, mut frames) = (0, Vec::new());
            let needed = loop {
                match Found::read(run, &bytes[at..]) {
                    Found::Frame(frame) if frame.number == *next => {
                        let start = at + FRAME_HEAD_LEN;
                        if *next >= from {
                            frames.push(start..start + frame.records.len());
                        }
                        last =
                            Some(End { is_empty: frame.records.is_empty(), synced: frame.synced });
                        at += frame.len;
                        *next += 1;
                    }
                    Found::Part(needed) => break needed,
                    Found::Frame(_) | Found::Nothing => break usize::MAX,
                }
            };
            let rest = bytes.split_off(at);
            self.offset += at as u64;
            if !frames.is_empty() {
                take(Piece { bytes, frames }, self.offset)?;
            }
            if needed > left - at {
                return Ok(last);
            }
            bytes = rest;
            wanted = needed.max(READ_BYTES);
        }
    }

    /// Skips to the next readable frame, unless that is after `last`.
    fn pass_over(&mut self, run: u64, last: u64, next: &mut u64) -> io::Result<bool> {
        let found = log::find(run, *next + 1..=last, &self.rest()?);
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
