//! The follower's side towards the node: sends the source's writes in guarded batches, and notes what they fail to do.

use std::collections::BTreeSet;
use std::time::Duration;

use velodrome_process::clock::wall_ms;

use super::conflicts::Conflicts;
use super::guard::{Attempt, Guard, Outcome};
use super::members::Members;
use super::source::Key;
use super::write::{Kind, Write, split_between_transactions};
use crate::Failure;
use crate::connection::{NodeOptions, RequestError};
use crate::data::keyspace::shown_key;
use crate::data::sink::Sink;
use crate::data::target::Target;

/// A batch is sent when it has this many keys or bytes, and a transaction of the source has ended.
const BATCH_KEYS: usize = 2_048;
const BATCH_BYTES: usize = 512 << 10;
/// A transaction is cut at these sizes, because the replies to it must fit in the node's buffers.
pub(super) const BATCH_KEYS_MAX: usize = 32_768;
const BATCH_BYTES_MAX: usize = 32 << 20;
/// A longer value may not fit in the queue of MULTI. It is written under a temporary name, and then renamed.
const QUEUED_VALUE_BYTES_MAX: usize = 1 << 20;
const TEMPORARY_SUFFIX: &[u8] = b":velodrome-import";
/// Removes a temporary key if the follower is killed.
const TEMPORARY_TTL: Duration = Duration::from_secs(3600);
const STAGING_ATTEMPTS_MAX: usize = 5;
/// Expiry and failovers do not abort one transaction of the source more often than this.
const ABORTS_MAX: u32 = 4;

pub(super) struct Writer<'a> {
    pub(super) target: Target,
    members: Members<'a>,
    pub(super) guard: Guard,
    pub(super) conflicts: Conflicts,
    /// The writes that have not been sent, and their keys and bytes.
    batch: Vec<Write>,
    batch_size: (usize, usize),
    /// Copies of the first snapshot that have not been sent, each with its string, and their bytes.
    new_strings: (Vec<(Write, Vec<u8>)>, usize),
    /// Keys that need repair, and those of them whose copies are on their way.
    pub(super) doubtful: BTreeSet<Key>,
    pub(super) in_repair: BTreeSet<Key>,
}

impl<'a> Writer<'a> {
    pub(super) fn connect(node: &'a NodeOptions) -> Result<Self, Failure> {
        let (members, connection) = Members::connect(node)?;
        Ok(Self {
            target: Target::new(connection, false)?,
            members,
            guard: Guard::new(),
            conflicts: Conflicts::default(),
            batch: Vec::new(),
            batch_size: (0, 0),
            new_strings: Default::default(),
            doubtful: BTreeSet::new(),
            in_repair: BTreeSet::new(),
        })
    }

    /// Runs a step that uses the target. If a failover interrupts it, reconnects and returns `None`.
    pub(super) fn on_target<T>(
        &mut self,
        step: impl FnOnce(&mut Target) -> Result<T, Failure>,
    ) -> Result<Option<T>, Failure> {
        match step(&mut self.target) {
            Err(cause) if self.target.is_interrupted => {
                self.target.resume(self.members.reconnect(cause)?);
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Repeats a step until no failover interrupts it.
    pub(super) fn retrying<T>(
        &mut self,
        mut step: impl FnMut(&mut Target) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        loop {
            if let Some(result) = self.on_target(&mut step)? {
                return Ok(result);
            }
        }
    }

    pub(super) fn has_batch(&self) -> bool {
        !self.batch.is_empty()
    }

    pub(super) fn queue(&mut self, write: Write) -> Result<(), Failure> {
        let (keys, bytes) = &mut self.batch_size;
        *keys += write.keys().count().max(1);
        *bytes += write.requests.len();
        let is_full = match write.joins_next {
            true => *keys >= BATCH_KEYS_MAX || *bytes >= BATCH_BYTES_MAX,
            false => *keys >= BATCH_KEYS || *bytes >= BATCH_BYTES,
        };
        self.batch.push(write);
        if is_full { self.flush() } else { Ok(()) }
    }

    /// Queues the copy of a key, which has no commands yet.
    pub(super) fn queue_copy(&mut self, write: Write) -> Result<(), Failure> {
        // Only while equal keys are adopted can a string be sent again after a failover.
        let is_new = self.guard.adopts_equal_keys && self.guard.is_new(&write.written[0]);
        let string = write.copy().filter(|_| is_new).and_then(|it| it.string(self.len_max()));
        let Some(value) = string else { return self.queue_copy_in_batch(write) };
        let (strings, bytes) = &mut self.new_strings;
        *bytes += value.len();
        strings.push((write, value));
        let is_full = strings.len() >= BATCH_KEYS || *bytes >= BATCH_BYTES;
        if is_full { self.create_strings() } else { Ok(()) }
    }

    fn create_strings(&mut self) -> Result<(), Failure> {
        let (copies, _) = std::mem::take(&mut self.new_strings);
        let created = match self.guard.create_strings(&mut self.target.connection, &copies) {
            Ok(created) => created,
            Err(RequestError::Rejected(_)) => vec![false; copies.len()],
            Err(error) => self.reconnect(error).map(|()| vec![false; copies.len()])?,
        };
        copies.into_iter().zip(created).try_for_each(|((write, _), is_created)| match is_created {
            true => self.settle(&write, Outcome::Applied),
            false => self.queue_copy_in_batch(write),
        })
    }

    fn len_max(&self) -> usize {
        self.target.value_len_max.min(QUEUED_VALUE_BYTES_MAX)
    }

    fn queue_copy_in_batch(&mut self, mut write: Write) -> Result<(), Failure> {
        let (Kind::Copy(item), [(database, name)]) = (&write.kind, &write.written[..]) else {
            unreachable!("a copy has one key")
        };
        if let Some(request) = item.request(name, self.len_max()) {
            return self.queue(Write { requests: request, commands: 1, ..write });
        }
        let (database, name, expires_at_ms) = (*database, name.clone(), item.expires_at_ms);
        let temporary = temporary_name(&name);
        let stage = |target: &mut Target| {
            target.select(database)?;
            let until_ms = Some(wall_ms() + TEMPORARY_TTL.as_millis() as u64);
            target.write_uncounted(|it| it.object(&temporary, (item.kind, &item.object), until_ms))
        };
        let staged = (0..STAGING_ATTEMPTS_MAX).find_map(|_| self.on_target(stage).transpose());
        let is_staged = staged.ok_or_else(|| {
            // A node closes the connection at a value beyond its limit, which this user may be unable to read.
            let advice = match self.target.value_len_max {
                usize::MAX => "see its log, and check --value-len-max",
                _ => "see its log, and try again under less load",
            };
            format!(
                "the node keeps failing while it receives {}: {advice}",
                shown_key(database, &name)
            )
        })??;
        if is_staged {
            write.push(&[b"RENAME", &temporary, &name]);
            match expires_at_ms {
                Some(at_ms) => write.push(&[b"PEXPIREAT", &name, at_ms.to_string().as_bytes()]),
                None => write.push(&[b"PERSIST", &name]),
            }
            self.queue(write)?;
            self.flush()?;
        }
        self.retrying(|target| {
            target.select(database)?;
            let removed = target.connection.call_with(&[b"UNLINK", &temporary[..]], |_| Some(()));
            removed.map_err(|error| target.failure(error))
        })
    }

    /// Sends the batch. One that the node aborts or refuses is halved, until the write that causes it stands alone.
    pub(super) fn flush(&mut self) -> Result<(), Failure> {
        self.create_strings()?;
        let batch = std::mem::take(&mut self.batch);
        let mut parts = Vec::from_iter((!batch.is_empty()).then_some(&batch[..]));
        let (mut has_aborted, mut aborts) = (false, 0);
        self.batch_size = (0, 0);
        while let Some(part) = parts.pop() {
            let refusal = match self.guard.apply(&mut self.target.connection, part, has_aborted) {
                Ok(Attempt::Committed(outcomes)) => {
                    aborts = 0;
                    part.iter()
                        .zip(outcomes)
                        .try_for_each(|(it, outcome)| self.settle(it, outcome))?;
                    continue;
                }
                Ok(Attempt::Uncertain(error)) => {
                    self.reconnect(error)?;
                    part.iter().try_for_each(|write| self.settle(write, Outcome::Withheld))?;
                    continue;
                }
                Err(error) => {
                    self.reconnect(error)?;
                    parts.push(part);
                    continue;
                }
                Ok(Attempt::Aborted) => None,
                Ok(Attempt::Refused(text)) => Some(text),
            };
            has_aborted |= refusal.is_none();
            match (part, refusal) {
                _ if let Some((front, back)) = split_between_transactions(part) => {
                    parts.extend([back, front])
                }
                (_, None) if aborts < ABORTS_MAX => {
                    aborts += 1;
                    parts.push(part);
                }
                ([write], Some(text)) => self.settle(write, Outcome::Rejected(text))?,
                ([write], None) => {
                    // A client keeps writing the key and removing it, as in a queue with idle workers.
                    if let ([key], []) = (&write.written[..], &write.read[..]) {
                        self.guard.mark_foreign(key);
                    }
                    aborts = 0;
                    self.settle(write, Outcome::Withheld)?;
                }
                _ => {
                    let (front, back) = part.split_at(part.len() / 2);
                    parts.extend([back, front]);
                }
            }
        }
        Ok(())
    }

    /// Fails unless a failover explains the error.
    fn reconnect(&mut self, error: RequestError) -> Result<(), Failure> {
        self.on_target(|target| Err::<(), _>(target.failure(error))).map(drop)
    }

    /// Counts a copy, and notes the keys that a write leaves in conflict or in need of repair.
    fn settle(&mut self, write: &Write, outcome: Outcome) -> Result<(), Failure> {
        let is_copy = write.copy().is_some();
        let needs_repair = |key| self.doubtful.contains(key) || self.in_repair.contains(key);
        let is_doubtful = match outcome {
            Outcome::Applied if is_copy => {
                self.target.tally.copied += 1;
                false
            }
            // A value that is derived from a wrong one is wrong.
            Outcome::Applied => {
                write.is_doubtful || write.keys().count() > 1 && write.keys().any(needs_repair)
            }
            // Such an error affects only this key, so the snapshot continues.
            Outcome::Rejected(text) if is_copy && text.starts_with("ERR ") => {
                self.target.tally.record_rejection(&text);
                false
            }
            Outcome::Rejected(text) if is_copy && text.contains("OOM ") => {
                return Err(format!("the data does not fit: raise --max-memory or add nodes. The node replied: {text}").into());
            }
            Outcome::Rejected(text)
                if is_copy || write.written.is_empty() || text.starts_with("NOPERM") =>
            {
                return Err(RequestError::Rejected(text).into());
            }
            Outcome::AppliedAfterExpiry | Outcome::Rejected(_) | Outcome::Withheld => true,
        };
        for key in write.written.iter().filter(|_| is_doubtful) {
            if !self.guard.is_foreign(key) {
                self.doubtful.insert(key.clone());
            } else if write.is_requested {
                self.conflicts.record(key);
            }
        }
        Ok(())
    }
}

/// A name in the same slot, so that RENAME does not move the value to another shard.
fn temporary_name(name: &[u8]) -> Vec<u8> {
    let suffixed = [name, TEMPORARY_SUFFIX].concat();
    match velodrome_ring::slot(&suffixed) == velodrome_ring::slot(name) {
        true => suffixed,
        false => [b"{", name, b"}", TEMPORARY_SUFFIX].concat(),
    }
}
