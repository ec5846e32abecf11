//! A store's part in point-in-time exports: the values that keys had before they were changed.
//!
//! `EXPORT BEGIN` runs under a lock on all keys, so it falls between two transactions on every shard. From then on, a
//! write first queues the *before-image* of its key: the item, or its absence. The exporter reads live values with
//! `SCAN` and `DUMPITEM`, empties the queues with `EXPORT CHANGES` before it writes them, and keeps only the first
//! version that it gets of each key. That is the one from the beginning.
//!
//! A live export copies current values, and so asks for the names alone. A large busy key then costs it nothing here.
//!
//! A later image of a key is therefore harmless, and a store may forget which keys it has saved. A missing one is
//! not, so whatever changes keys without images aborts the export. A flush or a swap only queues the number of its
//! database: a backup then gives up, whereas a live export copies that database again and keeps the other changes.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};

use hashbrown::HashSet;
use velodrome_ids::GroupId;
use velodrome_protocol::resp::{Encoder, Proto};

use crate::limits::{
    EXPORT_CHUNK_BYTES_MAX, EXPORT_IDLE_MS_MAX, EXPORT_LARGE_IMAGE_BYTES, EXPORT_SAVED_KEYS_MAX,
    POINT_IN_TIME_EXPORTS_MAX,
};

const TOO_MANY_CHANGES: &str = "ERR keys changed faster than their old values were fetched: \
                                raise client-memory-max, or back up at a quieter time";
const TOO_MANY_EXPORTS: &str = "ERR too many exports ran at the same time";
const RELOCATED: &str = "ERR colocate-databases has changed during the export";
const IDLE: &str = "ERR the export was stalled for too long";
const MOVED: &str = "ERR keys have failed over or migrated";
const NOT_RUNNING: &str = "ERR the export has not begun on a shard that is now a primary";
const OLD_ROUND: &str = "ERR this round of the export has been acknowledged";

/// The groups that a store is the primary of, with their epochs.
pub(crate) type Epochs = Vec<(GroupId, u32)>;

/// The point-in-time exports of one store.
#[derive(Debug, Default)]
pub(crate) struct Exports {
    running: Vec<BeforeImages>,
    /// The latest aborted ones, with the errors for their clients.
    aborted: VecDeque<(u64, &'static str)>,
}

#[derive(Debug)]
struct BeforeImages {
    id: u64,
    /// Its images show every key as absent.
    only_names: bool,
    epochs: Epochs,
    /// RESP arrays of database, key, and the reply to `DUMPITEM`; for a flush, of the database alone.
    queue: VecDeque<u8>,
    /// The limit on the queue, apart from its largest image.
    bytes_max: usize,
    largest_bytes: usize,
    /// The last round, and how much of the queue it has returned.
    round: Option<(u64, usize)>,
    fetched_ms: u64,
    hashers: [RandomState; 2],
    /// Fingerprints of recently saved keys, and of all whose images were too large to make twice.
    saved: HashSet<[u64; 2]>,
    saved_large: HashSet<[u64; 2]>,
}

/// A part of a queue. It may end within an image.
pub(crate) struct Chunk {
    pub(crate) bytes: Vec<u8>,
    pub(crate) has_more: bool,
}

impl Exports {
    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    /// Begins an export, or begins it again if its transaction has restarted.
    pub(crate) fn begin(
        &mut self,
        id: u64,
        only_names: bool,
        epochs: Epochs,
        bytes_max: usize,
        now_ms: u64,
    ) {
        self.end(id);
        if self.running.len() >= POINT_IN_TIME_EXPORTS_MAX {
            let oldest = self.running.iter().min_by_key(|it| it.fetched_ms).map(|it| it.id);
            self.abort_if(TOO_MANY_EXPORTS, |it| Some(it.id) == oldest);
        }
        self.running.push(BeforeImages {
            id,
            only_names,
            epochs,
            queue: VecDeque::new(),
            bytes_max,
            largest_bytes: 0,
            round: None,
            fetched_ms: now_ms,
            hashers: Default::default(),
            saved: HashSet::new(),
            saved_large: HashSet::new(),
        });
    }

    /// Queues the image of a key that is about to be written. `dump` writes its reply to `DUMPITEM`.
    pub(crate) fn save(&mut self, db: u8, key: &[u8], dump: impl Fn(&mut Encoder<'_>)) {
        let mut with_value = Vec::new();
        let mut without_value = Vec::new();
        for export in &mut self.running {
            let fingerprint = export.hashers.each_ref().map(|it| it.hash_one((db, key)));
            if export.saved.contains(&fingerprint) || export.saved_large.contains(&fingerprint) {
                continue;
            }
            let image = if export.only_names { &mut without_value } else { &mut with_value };
            if image.is_empty() {
                let mut out = Encoder::new(image, Proto::Resp2);
                out.array(3);
                out.integer(db.into());
                out.bulk(key);
                if export.only_names { out.null() } else { dump(&mut out) }
            }
            export.push(fingerprint, image);
        }
        self.abort_if(TOO_MANY_CHANGES, |it| {
            it.queue.len().saturating_sub(it.largest_bytes) > it.bytes_max
        });
    }

    /// Returns the next part of an export's queue. Repeating a round returns the same part.
    pub(crate) fn fetch(
        &mut self,
        (id, round): (u64, u64),
        epochs: &[(GroupId, u32)],
        now_ms: u64,
    ) -> Result<Chunk, &'static str> {
        // Changes that arrive by replication leave no images.
        self.abort_if(MOVED, |it| it.epochs != epochs);
        let Some(export) = self.running.iter_mut().find(|it| it.id == id) else {
            return Err(self.abort_reason(id).unwrap_or(NOT_RUNNING));
        };
        export.fetched_ms = now_ms;
        export.chunk(round)
    }

    pub(crate) fn end(&mut self, id: u64) {
        self.running.retain(|it| it.id != id);
        self.aborted.retain(|(other, _)| *other != id);
    }

    /// Queues the number of a database that has changed as a whole.
    #[cold]
    pub(crate) fn save_flush(&mut self, db: u8) {
        for export in &mut self.running {
            // A flush has an effect for each slot.
            let fingerprint = export.hashers.each_ref().map(|it| it.hash_one(db));
            if !export.saved.contains(&fingerprint) {
                let mut notice = Vec::new();
                let mut out = Encoder::new(&mut notice, Proto::Resp2);
                out.array(1);
                out.integer(db.into());
                export.push(fingerprint, &notice);
            }
        }
    }

    /// Aborts the exports whose clients seem to have gone.
    pub(crate) fn abort_idle(&mut self, now_ms: u64) {
        self.abort_if(IDLE, |it| now_ms.saturating_sub(it.fetched_ms) > EXPORT_IDLE_MS_MAX);
    }

    pub(crate) fn abort_for_relocation(&mut self) {
        self.abort_if(RELOCATED, |_| true);
    }

    fn abort_if(&mut self, reason: &'static str, must_abort: impl Fn(&BeforeImages) -> bool) {
        for export in self.running.extract_if(.., |it| must_abort(it)) {
            self.aborted.push_front((export.id, reason));
            self.aborted.truncate(POINT_IN_TIME_EXPORTS_MAX);
        }
    }

    fn abort_reason(&self, id: u64) -> Option<&'static str> {
        self.aborted.iter().find(|(other, _)| *other == id).map(|(_, reason)| *reason)
    }
}

impl BeforeImages {
    fn push(&mut self, fingerprint: [u64; 2], image: &[u8]) {
        let is_large = image.len() >= EXPORT_LARGE_IMAGE_BYTES;
        let saved = if is_large { &mut self.saved_large } else { &mut self.saved };
        if saved.len() >= EXPORT_SAVED_KEYS_MAX {
            saved.clear();
        }
        saved.insert(fingerprint);
        self.largest_bytes = self.largest_bytes.max(image.len());
        self.queue.extend(image);
    }

    fn chunk(&mut self, round: u64) -> Result<Chunk, &'static str> {
        let len = match self.round {
            Some((last, _)) if round < last => return Err(OLD_ROUND),
            Some((last, len)) if round == last => len,
            last => {
                self.queue.drain(..last.map_or(0, |(_, len)| len));
                if self.queue.is_empty() {
                    // A large image has grown it.
                    self.queue.shrink_to(EXPORT_CHUNK_BYTES_MAX);
                }
                self.queue.len().min(EXPORT_CHUNK_BYTES_MAX).min(self.bytes_max / 8 + 1)
            }
        };
        self.round = Some((round, len));
        let (front, back) = self.queue.as_slices();
        let front = &front[..len.min(front.len())];
        let bytes = [front, &back[..len - front.len()]].concat();
        Ok(Chunk { bytes, has_more: self.queue.len() > len })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_export_of_names_serialises_no_value() {
        let mut exports = Exports::default();
        exports.begin(1, true, Epochs::new(), 1000, 0);
        exports.save(0, b"a", |_| panic!("the value is not needed"));
        exports.begin(2, false, Epochs::new(), 1000, 0);
        exports.save(0, b"b", |out| out.bulk(b"old"));
        let mut fetch = |id| exports.fetch((id, 1), &[], 0).expect("it is running").bytes;
        assert_eq!(fetch(1), b"*3\r\n:0\r\n$1\r\na\r\n$-1\r\n*3\r\n:0\r\n$1\r\nb\r\n$-1\r\n");
        assert_eq!(fetch(2), b"*3\r\n:0\r\n$1\r\nb\r\n$3\r\nold\r\n");
    }
}
