//! The keys that the follower has written, and when they expire.
//!
//! A replica of Redis never expires a key, but the target does. So a write that arrives late, such as one that renews a
//! session, may find its key gone. The expiry times show which writes can have met that fate.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use velodrome_data::file::{RdbRecord, first_field_expiry_ms};
use velodrome_protocol::resp::parse_i64;

use super::source::Key;
use crate::data::keyspace::{Fingerprint, Fingerprinter};

/// Covers the time until a write is applied, and a difference between the clocks.
const MARGIN_MS: u64 = 2_000;
const NEVER: u64 = u64::MAX;

#[derive(Default)]
pub(super) struct CopiedKeys {
    fingerprinter: Fingerprinter,
    by_database: BTreeMap<u64, HashMap<Fingerprint, Entry>>,
    /// The number of snapshots so far.
    snapshots: u32,
    /// What FLUSHDB and FLUSHALL have removed, until the target has confirmed them.
    flushed: Vec<(u64, HashMap<Fingerprint, Entry>)>,
    /// Likewise, the databases of SWAPDB.
    swapped: BTreeSet<u64>,
}

/// The times may be too early, which only causes a needless repair.
#[derive(Clone, Copy)]
struct Entry {
    key_ms: u64,
    first_field_ms: u64,
    /// The number of snapshots at the last write.
    snapshots: u32,
}

impl CopiedKeys {
    /// Notes that the target has applied every FLUSHDB, FLUSHALL and SWAPDB so far.
    pub(super) fn confirm(&mut self) {
        self.flushed.clear();
        self.swapped.clear();
    }

    /// From now on, every key that the target may have counts as stale until it is copied. That
    /// includes the `unrepaired` ones.
    pub(super) fn begin_snapshot(&mut self, unrepaired: impl Iterator<Item = Key>) {
        let entry = Entry { key_ms: 0, first_field_ms: 0, snapshots: self.snapshots };
        for (database, name) in unrepaired {
            self.insert(database, &name, entry);
        }
        for (database, keys) in self.flushed.drain(..) {
            self.by_database.entry(database).or_default().extend(keys);
        }
        let swapped = std::mem::take(&mut self.swapped);
        let in_any: HashMap<_, _> =
            swapped.iter().filter_map(|it| self.by_database.remove(it)).flatten().collect();
        self.by_database.extend(swapped.into_iter().map(|database| (database, in_any.clone())));
        self.snapshots += 1;
    }

    /// Whether the key was copied earlier, but the last snapshot lacks it.
    pub(super) fn is_stale(&self, database: u64, key: &[u8]) -> bool {
        let entry =
            self.by_database.get(&database).and_then(|keys| keys.get(&self.fingerprinter.of(key)));
        entry.is_some_and(|entry| entry.snapshots < self.snapshots)
    }

    pub(super) fn databases_with_stale_keys(&self) -> Vec<u64> {
        let has_stale =
            |keys: &HashMap<_, Entry>| keys.values().any(|entry| entry.snapshots < self.snapshots);
        self.by_database.iter().filter(|(_, keys)| has_stale(keys)).map(|it| *it.0).collect()
    }

    pub(super) fn forget_stale_keys(&mut self) {
        self.by_database
            .values_mut()
            .for_each(|keys| keys.retain(|_, entry| entry.snapshots == self.snapshots));
    }

    /// Notes a key that was copied whole.
    pub(super) fn record_copy(&mut self, database: u64, record: &RdbRecord<'_>) {
        let RdbRecord::Key { name, expires_at_ms, kind, object } = record else { return };
        let first_field_ms =
            object.and_then(|object| first_field_expiry_ms(*kind, object)).unwrap_or(NEVER);
        let key_ms = expires_at_ms.unwrap_or(NEVER);
        self.insert(database, name, Entry { key_ms, first_field_ms, snapshots: self.snapshots });
    }

    fn insert(&mut self, database: u64, name: &[u8], entry: Entry) {
        self.by_database.entry(database).or_default().insert(self.fingerprinter.of(name), entry);
    }

    /// Notes a write to these keys. Returns whether it may find one of them, or a field, expired.
    pub(super) fn record_write(
        &mut self,
        database: u64,
        command: &[Vec<u8>],
        keys: &[Vec<u8>],
        now_ms: u64,
    ) -> bool {
        let number = |at: usize| command.get(at).and_then(|it| u64::try_from(parse_i64(it)?).ok());
        let pxat_at = (2..command.len()).find(|at| command[*at].eq_ignore_ascii_case(b"PXAT"));
        let pxat_ms = pxat_at.and_then(|at| number(at + 1));
        let keys: Vec<_> = keys.iter().map(|key| self.fingerprinter.of(key)).collect();
        let entries = self.by_database.entry(database).or_default();
        // A command on several keys can move an expiry time from one to another.
        let mut entry = Entry { key_ms: NEVER, first_field_ms: NEVER, snapshots: self.snapshots };
        let name = command[0].as_slice();
        let replaces_value = name == b"MSET"
            || name == b"SET" && (command.len() == 3 || command.len() == 5 && pxat_ms.is_some());
        for old in keys.iter().filter_map(|key| entries.get(key)).filter(|_| !replaces_value) {
            (entry.key_ms, entry.first_field_ms) =
                (entry.key_ms.min(old.key_ms), entry.first_field_ms.min(old.first_field_ms));
        }
        let is_doubtful = entry.key_ms.min(entry.first_field_ms) <= now_ms + MARGIN_MS;
        match name {
            b"DEL" | b"UNLINK" => {
                keys.iter().for_each(|key| _ = entries.remove(key));
                return false;
            }
            b"PEXPIREAT" => entry.key_ms = number(2).unwrap_or(0),
            b"PERSIST" => entry.key_ms = NEVER,
            // The payload can have expiring fields.
            b"RESTORE" | b"RESTORE-ASKING" => entry.first_field_ms = 0,
            b"HPEXPIREAT" => {
                entry.first_field_ms = entry.first_field_ms.min(number(2).unwrap_or(0))
            }
            b"HSETEX" | b"HGETEX" => {
                entry.first_field_ms = entry.first_field_ms.min(pxat_ms.unwrap_or(NEVER))
            }
            _ => entry.key_ms = entry.key_ms.min(pxat_ms.unwrap_or(NEVER)),
        }
        entries.extend(keys.into_iter().map(|key| (key, entry)));
        match (name, number(1), number(2)) {
            (b"FLUSHDB", ..) => self.flushed.push((database, std::mem::take(entries))),
            (b"FLUSHALL", ..) => self.flushed.extend(std::mem::take(&mut self.by_database)),
            (b"SWAPDB", Some(one), Some(other)) => {
                self.swapped.extend([one, other]);
                let keys = [one, other].map(|it| self.by_database.remove(&it));
                let swapped = [other, one].into_iter().zip(keys);
                self.by_database.extend(swapped.filter_map(|(it, keys)| Some((it, keys?))));
            }
            _ => {}
        }
        is_doubtful
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the last of these writes to `keys` is doubtful at second 50.
    fn is_doubtful(writes: &[(&str, &str)]) -> bool {
        let words = |text: &str| {
            text.split_whitespace().map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>()
        };
        let mut copied = CopiedKeys::default();
        writes.iter().fold(false, |_, (command, keys)| {
            copied.record_write(0, &words(command), &words(keys), 50_000)
        })
    }

    #[test]
    fn a_snapshot_removes_keys_wherever_an_unconfirmed_change_has_left_them() {
        let words = |text: &str| text.split(' ').map(Vec::from).collect::<Vec<_>>();
        for (change, is_confirmed, stale) in [
            ("FLUSHALL", true, [false, false]),
            ("FLUSHALL", false, [true, false]),
            ("FLUSHDB", false, [true, false]),
            ("SWAPDB 0 1", true, [false, true]),
            ("SWAPDB 0 1", false, [true, true]),
        ] {
            let mut copied = CopiedKeys::default();
            copied.record_write(0, &words("SET a 1"), &words("a"), 0);
            copied.record_write(0, &words(change), &[], 0);
            if is_confirmed {
                copied.confirm();
            }
            copied.begin_snapshot([(2, b"moved".to_vec())].into_iter());
            assert_eq!([0, 1].map(|database| copied.is_stale(database, b"a")), stale, "{change}");
            assert!(copied.is_stale(2, b"moved"));
        }
    }

    #[test]
    fn a_write_is_doubtful_if_its_key_may_have_expired() {
        let (expired, renew) = (("SET a 1 PXAT 40000", "a"), ("PEXPIREAT a 90000", "a"));
        assert!(is_doubtful(&[expired, renew]));
        assert!(is_doubtful(&[expired, ("SET a 2 KEEPTTL", "a")]));
        assert!(is_doubtful(&[expired, ("RENAME a b", "a b"), ("INCR b", "b")]));
        assert!(is_doubtful(&[
            ("HPEXPIREAT a 40000 FIELDS 1 f", "a"),
            renew,
            ("HINCRBY a f 1", "a")
        ]));
        assert!(!is_doubtful(&[expired, renew, ("INCR a", "a")]));
        assert!(!is_doubtful(&[expired, ("SET a 2", "a")]));
        assert!(!is_doubtful(&[expired, ("DEL a", "a"), ("INCR a", "a")]));
        assert!(!is_doubtful(&[expired, ("SWAPDB 0 1", ""), ("INCR a", "a")]));
    }
}
