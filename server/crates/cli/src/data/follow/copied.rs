//! The keys that the source has sent, and when they expire there.
//!
//! A replica of Redis never expires a key, but the target does. So a write that arrives late, such as one that renews a
//! session, may find its key gone. The expiry times show which writes can have met that fate, and which deletions
//! are expiries.

use std::collections::{BTreeMap, HashMap};

use velodrome_commands::file::first_field_expiry_ms;
use velodrome_protocol::resp::parse_i64;

use super::source::Key;
use super::write::{Item, Kind, Write};
use crate::data::keyspace::{Fingerprint, Fingerprinter};
use crate::data::target::LONG_STRING_BYTES;

/// Covers the time until a write is applied, and a difference between the clocks.
pub(super) const MARGIN_MS: u64 = 2_000;
const NEVER: u64 = u64::MAX;

#[derive(Default)]
pub(super) struct CopiedKeys {
    fingerprinter: Fingerprinter,
    by_database: BTreeMap<u64, HashMap<Fingerprint, Entry>>,
}

/// The times may be too early, which only causes a needless repair.
#[derive(Clone, Copy)]
struct Entry {
    key_ms: u64,
    first_field_ms: u64,
    /// A hash of the value, which shows whether a snapshot only repeats it. 0 after an update in place.
    value: u32,
    /// The source has flushed the key, or its latest snapshot has not had it so far.
    is_stale: bool,
}

const PERSISTENT: Entry = Entry { key_ms: NEVER, first_field_ms: NEVER, value: 0, is_stale: false };

impl CopiedKeys {
    /// From now on, the keys of this database, or of all, count as stale until they are copied.
    pub(super) fn mark_stale(&mut self, only: Option<u64>) {
        let databases = self.by_database.iter_mut();
        for (_, keys) in databases.filter(|(it, _)| only.is_none_or(|only| only == **it)) {
            keys.values_mut().for_each(|entry| entry.is_stale = true);
        }
    }

    /// Notes a key that the target may have although the source has deleted it, or may have another value of.
    pub(super) fn record_unrepaired(&mut self, key: &Key) {
        self.insert(key, PERSISTENT);
    }

    pub(super) fn databases_with_stale_keys(&self) -> Vec<u64> {
        let has_stale = |keys: &HashMap<_, Entry>| keys.values().any(|entry| entry.is_stale);
        self.by_database.iter().filter(|(_, keys)| has_stale(keys)).map(|it| *it.0).collect()
    }

    /// The deletion of this key, if it is stale.
    pub(super) fn deletion(&self, database: u64, name: &[u8], now_ms: u64) -> Option<Write> {
        let entry = self.get(database, name).filter(|entry| entry.is_stale)?;
        Some(Write::deletion(database, name, !entry.is_expiring(now_ms)))
    }

    pub(super) fn forget_stale_keys(&mut self) {
        self.by_database.values_mut().for_each(|keys| keys.retain(|_, entry| !entry.is_stale));
    }

    /// Notes a key that is copied whole. Returns its write, without commands.
    pub(super) fn record_copy(&mut self, key: Key, item: Item) -> Write {
        let first_field_ms = first_field_expiry_ms(item.kind, &item.object).unwrap_or(NEVER);
        let value = hash(item.string(LONG_STRING_BYTES).as_ref().unwrap_or(&item.object));
        let key_ms = item.expires_at_ms.unwrap_or(NEVER);
        let old = self.insert(&key, Entry { key_ms, first_field_ms, value, is_stale: false });
        Write {
            is_requested: old.is_none_or(|old| (old.value, old.key_ms) != (value, key_ms)),
            has_field_ttl: first_field_ms != NEVER,
            ..Write::new(key.0, vec![key], Kind::Copy(item))
        }
    }

    /// Notes a command of the replication stream, and completes its `write`, which has the keys.
    pub(super) fn record_write(&mut self, command: &[Vec<u8>], write: &mut Write, now_ms: u64) {
        let number = |at: usize| command.get(at).and_then(|it| u64::try_from(parse_i64(it)?).ok());
        let option = |from: usize, name: &str| {
            (from..command.len()).find(|at| command[*at].eq_ignore_ascii_case(name.as_bytes()))
        };
        let name = command[0].as_slice();
        let pxat_ms = option(2, "PXAT").and_then(|at| number(at + 1)).unwrap_or(NEVER);
        let is_plain_set = command.len() == 3 || command.len() == 5 && pxat_ms != NEVER;
        write.kind = match name {
            b"DEL" | b"UNLINK" => Kind::Delete,
            b"MSET" => Kind::Overwrite,
            b"SET" if is_plain_set => Kind::Overwrite,
            _ => Kind::Update,
        };
        // A command on several keys can move an expiry time from one to another.
        let mut entry = PERSISTENT;
        if !matches!(write.kind, Kind::Overwrite) {
            for old in write.keys().filter_map(|(database, name)| self.get(*database, name)) {
                entry.key_ms = entry.key_ms.min(old.key_ms);
                entry.first_field_ms = entry.first_field_ms.min(old.first_field_ms);
                entry.value = if matches!(name, b"PEXPIREAT" | b"PERSIST") { old.value } else { 0 };
            }
        }
        // The source reports an expiry as the deletion of one key, or of fields.
        let is_expiring = entry.is_expiring(now_ms);
        match name {
            b"DEL" | b"UNLINK" => write.is_requested = !is_expiring || command.len() > 2,
            b"HDEL" => write.is_requested = entry.first_field_ms > now_ms + MARGIN_MS,
            // The patterns of SORT name keys that may be wrong or foreign.
            _ => write.is_doubtful |= is_expiring || name == b"SORT",
        }
        match name {
            b"DEL" | b"UNLINK" => return write.written.iter().for_each(|key| self.remove(key)),
            b"SET" if is_plain_set => (entry.key_ms, entry.value) = (pxat_ms, hash(&command[2])),
            b"SET" if option(3, "KEEPTTL").is_none() => entry.key_ms = pxat_ms,
            b"PEXPIREAT" => entry.key_ms = number(2).unwrap_or(0),
            b"PERSIST" => entry.key_ms = NEVER,
            // The payload can have expiring fields.
            b"RESTORE" | b"RESTORE-ASKING" => entry.first_field_ms = 0,
            b"HPEXPIREAT" => {
                entry.first_field_ms = entry.first_field_ms.min(number(2).unwrap_or(0))
            }
            b"HSETEX" | b"HGETEX" => entry.first_field_ms = entry.first_field_ms.min(pxat_ms),
            _ => entry.key_ms = entry.key_ms.min(pxat_ms),
        }
        write.has_field_ttl = entry.first_field_ms != NEVER;
        write.written.iter().for_each(|key| _ = self.insert(key, entry));
    }

    pub(super) fn remove(&mut self, (database, name): &Key) {
        if let Some(keys) = self.by_database.get_mut(database) {
            keys.remove(&self.fingerprinter.of(name));
        }
    }

    fn get(&self, database: u64, name: &[u8]) -> Option<&Entry> {
        self.by_database.get(&database)?.get(&self.fingerprinter.of(name))
    }

    fn insert(&mut self, (database, name): &Key, entry: Entry) -> Option<Entry> {
        self.by_database.entry(*database).or_default().insert(self.fingerprinter.of(name), entry)
    }
}

impl Entry {
    fn is_expiring(&self, now_ms: u64) -> bool {
        self.key_ms.min(self.first_field_ms) <= now_ms + MARGIN_MS
    }
}

fn hash(value: &[u8]) -> u32 {
    crc32c::crc32c(value).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 50_000;

    /// Records commands with the keys that they write. Returns the last write.
    fn record(copied: &mut CopiedKeys, commands: &[(&str, &str)]) -> Write {
        let words = |text: &str| text.split_whitespace().map(Vec::from).collect::<Vec<_>>();
        let writes = commands.iter().map(|(command, keys)| {
            let keys = words(keys).into_iter().map(|name| (0, name)).collect();
            let mut write = Write::new(0, keys, Kind::Update);
            copied.record_write(&words(command), &mut write, NOW_MS);
            write
        });
        writes.reduce(|_, last| last).unwrap()
    }

    #[test]
    fn a_write_is_doubtful_if_its_key_may_have_expired() {
        let is_doubtful = |it: &[_]| record(&mut CopiedKeys::default(), it).is_doubtful;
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
    }

    #[test]
    fn an_expiry_is_no_write_of_a_client() {
        for (before, deletion, is_requested) in [
            ("SET a 1 PXAT 49999", "DEL a", false),
            ("SET a 1 PXAT 90000", "DEL a", true),
            ("SET a 1", "UNLINK a", true),
            ("HPEXPIREAT a 49999 FIELDS 1 f", "HDEL a f", false),
            ("HPEXPIREAT a 90000 FIELDS 1 f", "HDEL a f", true),
            ("PEXPIREAT a 49999", "HDEL a f", true),
        ] {
            let write = record(&mut CopiedKeys::default(), &[(before, "a"), (deletion, "a")]);
            assert_eq!(write.is_requested, is_requested, "{before}, {deletion}");
        }
    }

    #[test]
    fn a_snapshot_shows_what_the_source_has_written_meanwhile() {
        let mut copied = CopiedKeys::default();
        let same = [("SET same x", "same"), ("PEXPIREAT same 90000", "same")];
        record(&mut copied, &same);
        record(
            &mut copied,
            &[("SET changed y PXAT 90000", "changed"), ("SET renewed x", "renewed")],
        );
        record(&mut copied, &[("SET deleted x", "deleted"), ("SET expired x PXAT 1", "expired")]);
        copied.mark_stale(None);
        for name in ["same", "changed", "renewed", "new"] {
            let item = Item { kind: 0, object: b"\x01x".into(), expires_at_ms: Some(90_000) };
            assert_eq!(copied.record_copy((0, name.into()), item).is_requested, name != "same");
        }
        let deletion = |name: &str| Some(copied.deletion(0, name.as_bytes(), NOW_MS)?.is_requested);
        let names = ["same", "only on the node", "deleted", "expired"];
        assert_eq!(names.map(deletion), [None, None, Some(true), Some(false)]);
    }
}
