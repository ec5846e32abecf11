//! A simulated disk with crash and fault injection.
//!
//! Each sector keeps every version written since the last sync, and a crash picks one of them for
//! each sector independently. Directory operations persist in order, as on a journaling file
//! system, but the most recent may be lost.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::SmallRng;
use rustix::io::Errno;
use velodrome_storage::disk::Disk;

const SECTOR: usize = 512;

/// A fault injected at one disk operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The machine crashes, or the process is killed. This operation may have taken effect; no later one does.
    Crash,
    /// This many consecutive operations fail with ENOSPC.
    Full(u32),
    /// One operation fails with EIO.
    Io,
}

/// Clones share the same disk.
#[derive(Clone, Default)]
pub(super) struct SimulatedDisk(Arc<Mutex<State>>);

#[derive(Clone, Default)]
struct State {
    files: Vec<File>,
    /// Each version of the directory since its last sync, oldest first. Empty only before the first
    /// file is created.
    names: Vec<BTreeMap<String, usize>>,
    operations: u64,
    fault: Option<(u64, Fault)>,
    is_down: bool,
    is_full: bool,
}

#[derive(Clone, Default)]
struct File {
    content: Vec<u8>,
    synced: Vec<u8>,
    /// For each sector, the versions written since the last sync.
    versions: BTreeMap<usize, Vec<Vec<u8>>>,
}

impl File {
    fn sector(&self, at: usize) -> &[u8] {
        let end = self.content.len().min((at + 1) * SECTOR);
        &self.content[(at * SECTOR).min(end)..end]
    }

    fn write(&mut self, offset: usize, bytes: &[u8]) {
        if self.content.len() < offset + bytes.len() {
            self.content.resize(offset + bytes.len(), 0);
        }
        self.content[offset..offset + bytes.len()].copy_from_slice(bytes);
        for at in offset / SECTOR..(offset + bytes.len()).div_ceil(SECTOR) {
            let sector = self.sector(at).to_vec();
            self.versions.entry(at).or_default().push(sector);
        }
    }

    fn sync(&mut self) {
        self.synced = self.content.clone();
        self.versions.clear();
    }

    /// Syncs only this range, extending the durable length to cover it.
    fn sync_range(&mut self, offset: usize, len: usize) {
        for at in offset / SECTOR..(offset + len).div_ceil(SECTOR) {
            let sector = self.sector(at).to_vec();
            write_sector(&mut self.synced, at, &sector);
            self.versions.remove(&at);
        }
    }

    fn after_crash(&self, rng: &mut SmallRng) -> Vec<u8> {
        let mut surviving = self.synced.clone();
        for (at, versions) in &self.versions {
            if let Some(version) = versions.get(rng.random_range(0..=versions.len())) {
                write_sector(&mut surviving, *at, version);
            }
        }
        // A truncation may or may not have reached the disk.
        if self.content.len() < surviving.len() && rng.random() {
            surviving.truncate(self.content.len());
        }
        surviving
    }
}

fn write_sector(content: &mut Vec<u8>, at: usize, sector: &[u8]) {
    let start = at * SECTOR;
    let end = at * SECTOR + sector.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    content[start..end].copy_from_slice(sector);
}

impl SimulatedDisk {
    /// Schedules a fault for the operation that follows the next `after` operations.
    pub(super) fn schedule_fault(&self, after: u64, fault: Fault) {
        let mut state = self.0.lock();
        state.fault = Some((state.operations + after, fault));
    }

    /// Sets whether all writes fail with ENOSPC.
    pub(super) fn set_full(&self, is_full: bool) {
        self.0.lock().is_full = is_full;
    }

    /// Whether the machine has crashed.
    pub(super) fn is_down(&self) -> bool {
        self.0.lock().is_down
    }

    /// Cancels the scheduled fault.
    pub(super) fn clear_fault(&self) {
        self.0.lock().fault = None;
    }

    /// Returns one possible state of the disk after a crash now.
    pub(super) fn crashed(&self, rng: &mut SmallRng) -> Self {
        let state = self.0.lock();
        let surviving = |file: &File| {
            let synced = file.after_crash(rng);
            File { content: synced.clone(), synced, versions: BTreeMap::new() }
        };
        let files = state.files.iter().map(surviving).collect();
        let names = match state.names.len() {
            0 => Vec::new(),
            count => vec![state.names[rng.random_range(0..count)].clone()],
        };
        Self(Arc::new(Mutex::new(State { files, names, ..State::default() })))
    }

    /// Returns the disk after the process was killed now: the page cache survives.
    pub(super) fn killed(&self) -> Self {
        Self(Arc::new(Mutex::new(State {
            is_down: false,
            is_full: false,
            fault: None,
            ..self.0.lock().clone()
        })))
    }

    /// Flips a random bit in a random file.
    pub(super) fn flip_bit(&self, rng: &mut SmallRng) {
        let mut state = self.0.lock();
        let files: Vec<usize> =
            state.names.last().into_iter().flat_map(|it| it.values().copied()).collect();
        if files.is_empty() {
            return;
        }
        let file = &mut state.files[files[rng.random_range(0..files.len())]];
        if !file.content.is_empty() {
            let at = rng.random_range(0..file.content.len());
            file.content[at] ^= 1 << rng.random_range(0..8);
            file.sync();
        }
    }

    /// Runs an operation, injecting the scheduled fault if it is due.
    fn operate<T>(&self, operation: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.0.lock();
        if state.is_down {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        state.operations += 1;
        let due = state.fault.filter(|(at, _)| state.operations > *at);
        match due {
            None => operation(&mut state),
            Some((_, Fault::Crash)) => {
                (state.is_down, state.fault) = (true, None);
                let _ = operation(&mut state);
                Err(io::ErrorKind::BrokenPipe.into())
            }
            Some((at, Fault::Full(times))) => {
                state.fault = (times > 1).then_some((at, Fault::Full(times - 1)));
                Err(Errno::NOSPC.into())
            }
            Some((_, Fault::Io)) => {
                state.fault = None;
                Err(Errno::IO.into())
            }
        }
    }
}

impl State {
    fn names(&mut self) -> &mut BTreeMap<String, usize> {
        let next = self.names.last().cloned().unwrap_or_default();
        if self.names.is_empty() {
            self.names.push(BTreeMap::new());
        }
        self.names.push(next);
        self.names.last_mut().expect("it was just added")
    }

    fn find(&self, name: &str) -> io::Result<usize> {
        let found = self.names.last().and_then(|names| names.get(name));
        found.copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Disk for SimulatedDisk {
    type File = usize;

    fn names(&self) -> io::Result<Vec<String>> {
        self.operate(|state| {
            Ok(state.names.last().into_iter().flat_map(|it| it.keys().cloned()).collect())
        })
    }

    fn create(&self, name: &str) -> io::Result<usize> {
        self.operate(|state| {
            if let Ok(file) = state.find(name) {
                state.files[file].content.clear();
                return Ok(file);
            }
            state.files.push(File::default());
            let file = state.files.len() - 1;
            state.names().insert(name.to_owned(), file);
            Ok(file)
        })
    }

    fn open(&self, name: &str) -> io::Result<usize> {
        self.operate(|state| state.find(name))
    }

    fn len(&self, file: &usize) -> io::Result<u64> {
        self.operate(|state| Ok(state.files[*file].content.len() as u64))
    }

    fn read(&self, file: &usize, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.operate(|state| {
            let content = state.files[*file].content.get(offset as usize..);
            let content = content.and_then(|content| content.get(..bytes.len()));
            bytes.copy_from_slice(content.ok_or(io::ErrorKind::UnexpectedEof)?);
            Ok(())
        })
    }

    fn write(&self, file: &usize, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let written = self.operate(|state| {
            if state.is_full {
                return Err(Errno::NOSPC.into());
            }
            state.files[*file].write(offset as usize, bytes);
            Ok(())
        });
        // ENOSPC leaves a partial write behind.
        if written.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::StorageFull) {
            self.0.lock().files[*file].write(offset as usize, &bytes[..bytes.len() / 2]);
        }
        written
    }

    fn write_through(&self, file: &usize, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write(file, offset, bytes)?;
        self.operate(|state| {
            state.files[*file].sync_range(offset as usize, bytes.len());
            Ok(())
        })
    }

    fn sync(&self, file: &usize) -> io::Result<()> {
        self.operate(|state| {
            state.files[*file].sync();
            Ok(())
        })
    }

    fn truncate(&self, file: &usize, len: u64) -> io::Result<()> {
        self.operate(|state| {
            state.files[*file].content.truncate(len as usize);
            Ok(())
        })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.operate(|state| {
            let file = state.find(from)?;
            let names = state.names();
            names.remove(from);
            names.insert(to.to_owned(), file);
            Ok(())
        })
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.operate(|state| {
            state.find(name)?;
            state.names().remove(name);
            Ok(())
        })
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.operate(|state| {
            let last = state.names.len().saturating_sub(1);
            state.names.drain(..last);
            Ok(())
        })
    }
}
