//! The file that persists the Raft log, vote and snapshot.
//!
//! ```text
//!  frame:  length (4 bytes) │ checksum (8 bytes) │ record
//! ```
//!
//! A dedicated thread writes and syncs it, because an fsync may take longer than a heartbeat. To
//! compact the file, a new one with only the current state is renamed over it.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::task::Waker;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use velodrome_process::write_timer::WriteTimer;

use crate::platform::{DataDir, DurableFile, NextStep, Worker};

pub(crate) const FILE: &str = "cluster.log";
/// What is wrong with a file that has an intact record which this release does not know.
pub(crate) const IS_NEWER: &str = "was written by a later release: start that one again";
const HEADER_BYTES: usize = 12;
/// Disk space preallocated beyond the content of a new file, so that a full disk does not stop this
/// node from voting.
const RESERVE_BYTES: u64 = 4 << 20;
/// The delay between write attempts, for example while the disk is full.
const RETRY_DELAY: Duration = Duration::from_millis(200);

type Timer = WriteTimer<Box<dyn Fn() -> u64 + Send + Sync>>;

/// A handle to the writer, which finishes its work and stops when the handle is dropped.
pub(crate) struct Journal {
    ops: Sender<WriteOp>,
    writer: Waker,
    timer: Arc<Timer>,
}

/// Called once all preceding bytes are durable.
pub(crate) type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A request to the writer.
pub(crate) enum WriteOp {
    /// Appends encoded records. The callback is called once they are synced to disk.
    Append(Vec<u8>, Option<Done>),
    /// Replaces the whole file.
    Replace(Vec<u8>),
    /// Deletes the file, and stops the writer.
    Erase(Done),
    /// Stops the writer.
    Close,
}

impl Journal {
    /// Creates a new file and starts its writer.
    pub(crate) fn create(directory: &DataDir, content: &[u8]) -> io::Result<Journal> {
        let file = directory.replace(FILE, content, RESERVE_BYTES)?;
        directory.sync()?;
        let (ops, incoming) = channel();
        let platform = directory.platform().clone();
        let timer = Arc::new(Timer::new(Box::new(move || platform.boot_ns())));
        let writer = Writer {
            directory: directory.clone(),
            file,
            len: content.len() as u64,
            ops: incoming,
            timer: timer.clone(),
            frames: Vec::new(),
            waiting: Vec::new(),
            is_failing: false,
            is_renamed: false,
        };
        let writer =
            directory.platform().spawn_worker("cluster-log", Box::new(|| Box::new(writer)))?;
        Ok(Journal { ops, writer, timer })
    }

    /// Times the writes. One that fails lasts until a retry succeeds.
    pub(crate) fn timer(&self) -> &Timer {
        &self.timer
    }

    pub(crate) fn submit(&self, op: WriteOp) {
        self.timer.begin();
        // It fails only after `Erase` or `Close`, which are the last requests.
        _ = self.ops.send(op);
        self.writer.wake_by_ref();
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.submit(WriteOp::Close);
    }
}

/// Raft stops permanently on a storage error, so failed writes are retried until they succeed.
/// Meanwhile this node does not vote.
struct Writer {
    directory: DataDir,
    file: Box<dyn DurableFile>,
    /// The durable length of the file.
    len: u64,
    ops: Receiver<WriteOp>,
    timer: Arc<Timer>,
    /// What has yet to be written, and who waits for it.
    frames: Vec<u8>,
    waiting: Vec<Done>,
    is_failing: bool,
    /// The file was replaced, and the directory has not been synced since.
    is_renamed: bool,
}

impl Worker for Writer {
    fn step(&mut self) -> NextStep {
        let mut has_work = self.is_failing;
        // Group commit: everything queued so far shares one sync.
        loop {
            match self.ops.try_recv() {
                Ok(WriteOp::Append(frames, done)) => {
                    self.frames.extend(frames);
                    self.waiting.extend(done);
                }
                Ok(WriteOp::Replace(content)) => self.replace(&content),
                Ok(WriteOp::Erase(done)) => {
                    done(self.directory.remove(FILE).and_then(|()| self.directory.sync()));
                    self.fail_waiting();
                    return NextStep::Never;
                }
                Ok(WriteOp::Close) | Err(TryRecvError::Disconnected) => {
                    self.flush();
                    self.fail_waiting();
                    return NextStep::Never;
                }
                Err(TryRecvError::Empty) => break,
            }
            has_work = true;
        }
        if has_work {
            self.flush();
        }
        if self.is_failing { NextStep::Within(RETRY_DELAY) } else { NextStep::WhenWoken }
    }
}

impl Writer {
    fn replace(&mut self, content: &[u8]) {
        self.timer.begin();
        match self.directory.replace(FILE, content, RESERVE_BYTES) {
            Ok(file) => {
                (self.file, self.len, self.is_renamed) = (file, content.len() as u64, true);
                // The new content includes them.
                self.frames.clear();
            }
            Err(error) => tracing::warn!(%error, "{} could not be compacted", self.path()),
        }
    }

    fn flush(&mut self) {
        self.timer.begin();
        if let Err(error) = self.write() {
            if !std::mem::replace(&mut self.is_failing, true) {
                tracing::error!(
                    %error,
                    "{} cannot be written: this node cannot vote in Raft until it can; check the disk",
                    self.path()
                );
            }
            return;
        }
        self.timer.end();
        if std::mem::take(&mut self.is_failing) {
            tracing::info!("{} can be written again", self.path());
        }
        self.len += self.frames.len() as u64;
        self.frames.clear();
        self.waiting.drain(..).for_each(|done| done(Ok(())));
    }

    fn write(&mut self) -> io::Result<()> {
        // A retry overwrites any partial write.
        self.file.write_durably(&self.frames, self.len)?;
        if self.is_renamed {
            self.directory.sync()?;
            self.is_renamed = false;
        }
        Ok(())
    }

    fn fail_waiting(&mut self) {
        self.waiting.drain(..).for_each(|done| done(Err(io::Error::other("the file is closed"))));
    }

    fn path(&self) -> String {
        self.directory.path().join(FILE).display().to_string()
    }
}

/// Reads the records of the file. Returns `None` if it is missing or corrupt; the node must then
/// rejoin under a new Raft id, because it may have voted. An intact record that cannot be decoded is
/// from a later release, and an error.
pub(crate) fn read<T: for<'a> Deserialize<'a>>(directory: &DataDir) -> io::Result<Option<Vec<T>>> {
    let Some(content) = directory.read(FILE)? else { return Ok(None) };
    let Some(records) = encoded_records(&content) else {
        tracing::error!(
            "{} is damaged: this node discards its Raft state and rejoins its cluster",
            directory.path().join(FILE).display()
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

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::*;
    use crate::platform::System;

    fn on_disk(directory: &tempfile::TempDir) -> DataDir {
        DataDir::new(Arc::new(System), directory.path())
    }

    #[test]
    fn a_record_of_a_later_release_is_not_taken_for_damage() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut content = Vec::new();
        frame(&mut content, &100_u8);
        fs::write(directory.path().join(FILE), content).expect("the disk has space");
        let error =
            read::<crate::raft_log::Record>(&on_disk(&directory)).expect_err("no such record");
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
        let journal = Journal::create(&on_disk(&directory), &[]).expect("the disk has space");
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
        let found = read::<Vec<u8>>(&on_disk(&directory));
        drop(journal);
        let _ = Command::new("umount").arg("-l").arg(directory.path()).status();
        assert!(matches!(outcome, Ok(Ok(()))), "{outcome:?}");
        assert_eq!(found.expect("it can be read"), Some(records));
    }
}
