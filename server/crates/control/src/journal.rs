//! The file that persists the Raft log, vote and snapshot.
//!
//! ```text
//!  frame:  length (4 bytes) │ checksum (8 bytes) │ record
//! ```
//!
//! A dedicated thread writes and syncs it, because an fsync may take longer than a heartbeat. To
//! compact the file, a new one with only the current state is renamed over it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use velodrome_process::write_timer::WriteTimer;

pub(crate) const FILE: &str = "cluster.log";
/// What is wrong with a file that has an intact record which this release does not know.
pub(crate) const IS_NEWER: &str = "was written by a later release: start that one again";
const HEADER_BYTES: usize = 12;
/// Disk space preallocated beyond the content of a new file.
const RESERVE_BYTES: u64 = 4 << 20;
/// The delay between write attempts, for example while the disk is full.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A handle to the writer thread, which exits when the handle is dropped.
pub(crate) struct Journal {
    ops: Sender<WriteOp>,
    timer: Arc<WriteTimer>,
}

/// Called once all preceding bytes are durable.
pub(crate) type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A request to the writer thread.
pub(crate) enum WriteOp {
    /// Appends encoded records. The callback is called once they are synced to disk.
    Append(Vec<u8>, Option<Done>),
    /// Replaces the whole file.
    Replace(Vec<u8>),
    /// Deletes the file and stops the thread.
    Erase,
}

impl Journal {
    /// Creates a new file and starts its writer thread.
    pub(crate) fn create(directory: &Path, content: &[u8]) -> io::Result<Journal> {
        fs::create_dir_all(directory)?;
        let path = directory.join(FILE);
        let file = replace(&path, content)?;
        sync_parent_dir(&path)?;
        let (ops, incoming) = channel();
        let thread = std::thread::Builder::new().name("cluster-log".to_owned());
        let len = content.len() as u64;
        let journal = Journal { ops, timer: Arc::default() };
        let timer = journal.timer.clone();
        thread.spawn(move || write(file, len, &path, &incoming, &timer))?;
        Ok(journal)
    }

    /// Times the writes. One that fails lasts until a retry succeeds.
    pub(crate) fn timer(&self) -> &WriteTimer {
        &self.timer
    }

    pub(crate) fn submit(&self, op: WriteOp) {
        // The thread exits early only after `Erase`. Fail the callback so that its waiter does not
        // hang.
        if let Err(unsent) = self.ops.send(op)
            && let WriteOp::Append(_, Some(done)) = unsent.0
        {
            done(Err(io::Error::other("the file has been removed")));
        }
    }
}

/// Reads the records of the file. Returns `None` if it is missing or corrupt; the node must then
/// rejoin under a new Raft id, because it may have voted. An intact record that cannot be decoded is
/// from a later release, and an error.
pub(crate) fn read<T: for<'a> Deserialize<'a>>(directory: &Path) -> io::Result<Option<Vec<T>>> {
    let path = directory.join(FILE);
    let content = match fs::read(&path) {
        Ok(content) => content,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let Some(records) = encoded_records(&content) else {
        tracing::error!(
            "{} is damaged: this node discards its Raft state and rejoins its cluster",
            path.display()
        );
        return Ok(None);
    };
    let unknown = |_| io::Error::other(format!("{FILE} {IS_NEWER}"));
    records.into_iter().map(|it| postcard::from_bytes(it).map(Some).map_err(unknown)).collect()
}

/// Splits a file's content into records. Returns `None` if it is corrupt.
pub(crate) fn encoded_records(mut rest: &[u8]) -> Option<Vec<&[u8]>> {
    let mut records = Vec::new();
    // An incomplete tail was never synced, so it was never acknowledged.
    while let Some((header, body)) = rest.split_at_checked(HEADER_BYTES)
        && rest.iter().any(|&byte| byte != 0)
    {
        let (len, checksum) = header.split_at(4);
        let len = u32::from_le_bytes([len[0], len[1], len[2], len[3]]) as usize;
        let Some((record, next)) = body.split_at_checked(len) else { break };
        records.push(Some(record).filter(|record| digest(record) == checksum)?);
        rest = next;
    }
    Some(records)
}

/// Encodes a Raft log record with its length and checksum, and appends it to `frames`.
pub(crate) fn frame(frames: &mut Vec<u8>, record: &impl Serialize) {
    let record = postcard::to_vec(record).expect("records are plain data");
    frames.extend_from_slice(&(record.len() as u32).to_le_bytes());
    frames.extend_from_slice(&digest(&record));
    frames.extend_from_slice(&record);
}

/// The checksum of a record: the first 8 bytes of its SHA-256.
fn digest(record: &[u8]) -> [u8; 8] {
    let digest = Sha256::digest(record);
    std::array::from_fn(|index| digest[index])
}

/// The writer thread. Raft stops permanently on a storage error, so failed writes are retried until
/// they succeed. Meanwhile Raft waits and does not vote.
fn write(mut file: File, mut len: u64, path: &Path, ops: &Receiver<WriteOp>, timer: &WriteTimer) {
    let (mut frames, mut waiting) = (Vec::new(), Vec::new());
    let (mut is_failing, mut is_renamed) = (false, false);
    loop {
        let op = match is_failing {
            true => ops.recv_timeout(RETRY_DELAY),
            false => ops.recv().map_err(RecvTimeoutError::from),
        };
        if matches!(op, Err(RecvTimeoutError::Disconnected)) {
            return;
        }
        timer.begin();
        // Group commit: everything queued so far shares one sync.
        for op in op.into_iter().chain(ops.try_iter()) {
            match op {
                WriteOp::Append(more, done) => {
                    frames.extend(more);
                    waiting.extend(done);
                }
                WriteOp::Replace(content) => match replace(path, &content) {
                    // The new content includes all earlier frames.
                    Ok(new) => {
                        (file, len, is_renamed) = (new, content.len() as u64, true);
                        frames.clear();
                    }
                    Err(error) => {
                        tracing::warn!(%error, "{} could not be compacted", path.display());
                    }
                },
                WriteOp::Erase => {
                    if let Err(error) = fs::remove_file(path) {
                        tracing::error!(%error, "{} could not be removed", path.display());
                    }
                    return;
                }
            }
        }
        // A retry overwrites any partial write.
        let written = file.write_all_at(&frames, len).and_then(|()| file.sync_data());
        match written.and_then(|()| if is_renamed { sync_parent_dir(path) } else { Ok(()) }) {
            Ok(()) => {
                timer.end();
                is_renamed = false;
                if std::mem::replace(&mut is_failing, false) {
                    tracing::info!("{} can be written again", path.display());
                }
                len += frames.len() as u64;
                frames.clear();
                waiting.drain(..).for_each(|done: Done| done(Ok(())));
            }
            Err(error) if !is_failing => {
                is_failing = true;
                tracing::error!(
                    %error,
                    "{} cannot be written: this node cannot vote in Raft until it can; check the \
                     disk",
                    path.display()
                );
            }
            Err(_) => {}
        }
    }
}

/// Atomically replaces the file. The rename is durable once the directory has been synced.
fn replace(path: &Path, content: &[u8]) -> io::Result<File> {
    let new: PathBuf = path.with_extension("new");
    let mut file = File::create(&new)?;
    // Preallocate, so that a full disk does not stop this node from voting. Not every file system
    // supports it.
    let _ = fallocate(&file, FallocateFlags::KEEP_SIZE, 0, content.len() as u64 + RESERVE_BYTES);
    file.write_all(content)?;
    file.sync_data()?;
    fs::rename(&new, path)?;
    Ok(file)
}

pub(crate) fn sync_parent_dir(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_record_of_a_later_release_is_not_taken_for_damage() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut content = Vec::new();
        frame(&mut content, &100_u8);
        fs::write(directory.path().join(FILE), content).expect("the disk has space");
        let error = read::<crate::raft_log::Record>(directory.path()).expect_err("no such record");
        assert!(error.to_string().contains("later release"), "{error}");
    }

    #[test]
    fn writes_resume_after_the_disk_was_full() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=256k", "tmpfs"]).arg(directory.path());
        if !mount.status().is_ok_and(|status| status.success()) {
            return println!("skipped: this process may not mount a file system");
        }
        let journal = Journal::create(directory.path(), &[]).expect("the disk has space");
        let ballast = directory.path().join("ballast");
        fs::write(&ballast, vec![1; 200 << 10]).expect("the disk has space");
        let mut frames = Vec::new();
        let records: Vec<Vec<u8>> = (0..100).map(|number| vec![number; 1000]).collect();
        records.iter().for_each(|record| frame(&mut frames, record));
        let (done, is_done) = channel();
        let done: Done = Box::new(move |outcome| done.send(outcome).expect("a test"));
        journal.submit(WriteOp::Append(frames, Some(done)));
        let len = || fs::metadata(directory.path().join(FILE)).map_or(0, |file| file.len());
        let deadline = std::time::Instant::now() + Duration::from_secs(10);
        while len() == 0 {
            assert!(std::time::Instant::now() < deadline, "nothing is written");
            std::thread::yield_now();
        }
        fs::remove_file(ballast).expect("it is there");
        let outcome = is_done.recv_timeout(Duration::from_secs(10));
        let found = read::<Vec<u8>>(directory.path());
        drop(journal);
        let _ = Command::new("umount").arg("-l").arg(directory.path()).status();
        assert!(matches!(outcome, Ok(Ok(()))), "{outcome:?}");
        assert_eq!(found.expect("it can be read"), Some(records));
    }
}
