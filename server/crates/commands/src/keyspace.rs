//! Commands on a whole shard: DBSIZE, FLUSHALL, RANDOMKEY, the keys of a slot.
//!
//! Each replies for this shard only. The shard that received the command merges the replies.

use velodrome_engine::limits::SCAN_ITEMS_MAX as ENGINE_STEP_ITEMS_MAX;
use velodrome_engine::{CANDIDATE_UNITS, Cursor, Engine, Item, Search};
use velodrome_ids::Slot;
use velodrome_protocol::command::{ClusterCommand, Command, Scan};
use velodrome_protocol::glob;
use velodrome_protocol::resp::{Encoder, Proto};

use crate::limits::SCAN_ITEMS_MAX;
use crate::{CommandEffects, ExecContext, object, ranking};

/// Runs this shard's part of a command on data that names no key. Returns false and writes nothing
/// if the command is of another kind.
pub fn on_shard(
    engine: &mut Engine<impl CommandEffects>,
    command: &Command<'_>,
    db: u8,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) -> bool {
    match command {
        Command::DbSize => out.integer(engine.len(db) as i64),
        Command::FlushDb => flush(engine, Some(db), out),
        Command::FlushAll => flush(engine, None, out),
        Command::RandomKey => random_key(engine, db, ctx, out),
        Command::HotKeys { .. } => ranking::write_hot(engine.hot_keys(usize::MAX, ctx.now_ms), out),
        Command::BigKeys { count } => {
            let count = usize::try_from(*count).unwrap_or(usize::MAX);
            ranking::write_big(engine.big_keys(count, ctx.now_ms), out);
        }
        Command::Cluster(ClusterCommand::CountKeysInSlot { slot }) => {
            out.integer(engine.slot_len(db, *slot) as i64);
        }
        Command::Cluster(ClusterCommand::GetKeysInSlot { slot, count }) => {
            slot_keys(engine, (db, *slot), *count, ctx, out);
        }
        _ => return false,
    }
    true
}

/// This shard's part of FLUSHDB or FLUSHALL.
fn flush(engine: &mut Engine<impl CommandEffects>, db: Option<u8>, out: &mut Encoder<'_>) {
    let items = engine.stats().items;
    engine.flush(db);
    if engine.stats().items == items {
        engine.effects_mut().flushed_nothing();
    }
    out.ok();
}

/// This shard's part of RANDOMKEY: writes `[ticket, key]`, or null if it has no key. The ticket is
/// a random sampling key by which the node picks one shard's reply.
fn random_key(
    engine: &mut Engine<impl CommandEffects>,
    db: u8,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    // During CLIENT PAUSE, DBSIZE still counts expired keys. As in Redis, one of them is the last resort, so its ticket loses
    // against every other.
    let (ticket, now_ms) =
        match engine.is_expiry_paused() && engine.random_key(db, ctx.now_ms).is_none() {
            true => (i64::MAX, 0),
            false => (engine.sampling_key(db) as i64, ctx.now_ms),
        };
    match engine.random_key(db, now_ms) {
        Some(key) => {
            out.array(2);
            out.integer(ticket);
            out.bulk(key);
        }
        None => out.null(),
    }
}

/// CLUSTER GETKEYSINSLOT: writes up to `count` keys of a slot.
fn slot_keys(
    engine: &mut Engine<impl CommandEffects>,
    (db, slot): (u8, Slot),
    count: u64,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    let count_max = count.min(engine.slot_len(db, slot)) as usize;
    let mut keys: Vec<Vec<u8>> = Vec::new();
    if count_max == 0 {
        return out.array(0);
    }
    engine.slot_keys(db, slot, count_max, ctx.now_ms, &mut |key| keys.push(key.into()));
    out.bulks(keys.iter());
}

/// What one filtered `SCAN` may spend, which takes about a time slice.
pub const SCAN_UNITS: usize = 16_384;

/// The keys that show whether a filter rejects any.
const FIRST_STEP_ITEMS: usize = 16;

/// The keys of a reply to `SCAN`.
#[derive(Debug, Default)]
pub struct Page {
    /// The keys that passed the filters, as bulk strings.
    encoded: Vec<u8>,
    key_count: usize,
    /// What a filtered scan has spent.
    units: usize,
}

impl Page {
    /// Scans this shard from a cursor to the start of a slot, until it has about `scan.count` keys or has spent
    /// its budget; `scan.cursor` is ignored. Returns where to continue, or `None` if it has reached that slot.
    pub fn scan(
        &mut self,
        engine: &mut Engine<impl CommandEffects>,
        scan: &Scan<'_>,
        (mut cursor, end_slot): (Cursor, usize),
        db: u8,
        ctx: &ExecContext,
    ) -> Option<Cursor> {
        let count = scan.count.clamp(1, SCAN_ITEMS_MAX as u64) as usize;
        let matches = |key: &[u8], item: &Item<'_>| {
            let of_type = |name: &[u8]| name.eq_ignore_ascii_case(object::type_of(item).as_bytes());
            scan.type_name.is_none_or(of_type)
                && scan.pattern.is_none_or(|pattern| glob::matches(pattern, key))
        };
        let (mut out, mut scanned) = (Encoder::new(&mut self.encoded, Proto::Resp2), 0);
        // If all keys match, these steps read no more of them than the page needs.
        while scanned < count && self.key_count == scanned {
            let step = (count - scanned).min(if scanned == 0 {
                FIRST_STEP_ITEMS
            } else {
                ENGINE_STEP_ITEMS_MAX
            });
            let before = scanned;
            let mut visit = |key: &[u8], item: &Item<'_>, _| {
                (scanned, self.units) = (scanned + 1, self.units + 1);
                if matches(key, item) {
                    out.bulk(key);
                    self.key_count += 1;
                }
            };
            cursor = engine.scan_until(db, (cursor, end_slot), step, ctx.now_ms, &mut visit)?;
            // A step that finds only expired keys counts as well, which bounds the loop.
            scanned = scanned.max(before + 1);
        }
        if self.key_count >= count {
            return Some(cursor);
        }
        let mut search = Search {
            prefix: &glob::literal_prefix(scan.pattern.unwrap_or_default()),
            matches: &matches,
            wanted: count - self.key_count,
            units: self.units,
            units_max: SCAN_UNITS.max(count * CANDIDATE_UNITS),
        };
        let next =
            engine.scan_filtered(db, (cursor, end_slot), &mut search, ctx.now_ms, &mut |key| {
                out.bulk(key);
                self.key_count += 1;
            });
        self.units = search.units;
        next
    }

    /// How many keys it has.
    #[must_use]
    pub fn key_count(&self) -> usize {
        self.key_count
    }

    /// The length of its keys in the reply.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        self.encoded.len()
    }

    /// Writes the reply. A coordinator also learns what the page has cost.
    pub fn write(&self, cursor: u64, is_for_coordinator: bool, out: &mut Encoder<'_>) {
        out.array(2 + usize::from(is_for_coordinator));
        out.bulk_str(&cursor.to_string());
        out.array(self.key_count);
        out.encoded(&self.encoded);
        if is_for_coordinator {
            out.integer(self.units as i64);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use velodrome_engine::SLOT_COUNT;

    use super::*;
    use crate::test_client::TestClient;

    #[test]
    fn dbsize_randomkey_slot_keys_and_flush() {
        let mut client = TestClient::new();
        client.check(&[
            ("DBSIZE", ":0"),
            ("RANDOMKEY", "$-1"),
            ("SET k v", "+OK"),
            ("DBSIZE", ":1"),
        ]);
        let drawn = client.send("RANDOMKEY");
        assert!(drawn.starts_with("*2 :") && drawn.ends_with(" $1 k"), "{drawn}");
        client.check(&[
            ("CLUSTER COUNTKEYSINSLOT 7629", ":1"),
            ("CLUSTER GETKEYSINSLOT 7629 10", "*1 $1 k"),
            ("CLUSTER GETKEYSINSLOT 7629 0", "*0"),
            ("CLUSTER COUNTKEYSINSLOT 1", ":0"),
            ("FLUSHDB", "+OK"),
            ("DBSIZE", ":0"),
            ("GET k", "$-1"),
        ]);
    }

    #[test]
    fn databases_are_isolated() {
        let mut client = TestClient::new();
        client.check(&[("SET k 0", "+OK")]);
        client.db = 3;
        client.check(&[("GET k", "$-1"), ("SET k 3", "+OK"), ("FLUSHDB", "+OK")]);
        client.check(&[("SET k 3", "+OK")]);
        client.db = 0;
        client.check(&[("GET k", "$1 0"), ("FLUSHALL ASYNC", "+OK"), ("DBSIZE", ":0")]);
        client.db = 3;
        client.check(&[("DBSIZE", ":0")]);
    }

    fn scan_all(client: &mut TestClient, scan: &Scan<'_>) -> (BTreeSet<Vec<u8>>, usize) {
        let (mut found, mut pages) = (BTreeSet::new(), 0);
        let mut next = Some(Cursor::default());
        while let Some(cursor) = next {
            let ctx = client.ctx;
            let mut page = Page::default();
            next = page.scan(&mut client.engine, scan, (cursor, SLOT_COUNT), 0, &ctx);
            assert!(page.key_count() <= SCAN_ITEMS_MAX + ENGINE_STEP_ITEMS_MAX);
            for key in str::from_utf8(&page.encoded).unwrap().lines().skip(1).step_by(2) {
                assert!(found.insert(key.into()), "a key was returned twice");
            }
            pages += 1;
        }
        (found, pages)
    }

    #[test]
    fn pages_return_every_key_once_and_apply_filters() {
        let mut client = TestClient::new();
        for number in 0..3_000 {
            client.check(&[(&format!("SET key:{number} v"), "+OK")]);
        }
        let scan =
            |pattern, count, type_name| Scan { cursor: 0, pattern, count, type_name, slot: None };
        let (found, pages) = scan_all(&mut client, &scan(None, u64::MAX, None));
        assert_eq!(found.len(), 3_000);
        assert!(pages >= 2, "a page is bounded");
        let (found, _) = scan_all(&mut client, &scan(Some(b"key:1?"), 10, Some(b"String")));
        assert_eq!(found.len(), 10);
        client.check(&[("HSET h a 1", ":1")]);
        let (found, _) = scan_all(&mut client, &scan(None, 100, Some(b"hash")));
        assert!(found.iter().eq([b"h"]));
    }
}
