//! KEYTREE: the keys below a prefix, aggregated by directory.
//!
//! A directory is the part of a key up to the next separator: with `PREFIX user:`, the key
//! `user:7:name` is in the directory `7`. The reply has four elements:
//!
//! 1. the directories, each `[name, keys, bytes, expiring, next]`: the number of keys, their
//!    memory, how many have a TTL, and the shortest TTL in milliseconds, or -1
//! 2. the keys outside any directory, in the same form
//! 3. the totals `[keys, bytes, expiring, next]` of what the first list omits
//! 4. the totals of what the second list omits
//!
//! Names exclude the prefix. Each list has up to COUNT entries, by descending memory use.
//!
//! A directory's keys are spread over all shards, so no shard knows its total size. Each therefore
//! reports its first `DIRECTORIES_MAX` directories in name order. A name that is among the first
//! overall is also among the first on each shard that has it, so its totals are exact. If there are
//! more directories, the reply has the largest of those first ones.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::num::NonZeroU64;

use memchr::memmem::Finder;
use velodrome_engine::Item;
use velodrome_protocol::command::KeyTree;
use velodrome_protocol::resp::{Encoded, Encoder, Value};

use crate::expire::remaining_ms;

/// Maximum directories that a shard reports individually.
const DIRECTORIES_MAX: u64 = 10_000;
/// Approximate memory overhead of a name in a list.
const ENTRY_BYTES: usize = 80;

/// One shard's part of the level below a prefix.
#[derive(Debug)]
pub struct TreeLevel {
    prefix: Vec<u8>,
    separator: Finder<'static>,
    directories: Directories,
    keys: Largest,
}

impl TreeLevel {
    /// An empty level.
    #[must_use]
    pub fn new(tree: &KeyTree<'_>) -> Self {
        let separator = Finder::new(tree.separator).into_owned();
        let (directories, keys) = (Directories::new(tree.count), Largest::new(tree.count));
        Self { prefix: tree.prefix.to_vec(), separator, directories, keys }
    }

    /// Adds a key, if it is below the prefix.
    pub fn visit(&mut self, key: &[u8], item: &Item<'_>, bytes: u64) {
        let Some(name) = key.strip_prefix(&self.prefix[..]) else { return };
        let stats = KeyStats {
            keys: 1,
            bytes: bytes as i64,
            expiring: item.expires_at_ms.is_some().into(),
            next_ms: item.expires_at_ms,
        };
        match self.separator.find(name) {
            Some(end) => self.directories.add(&name[..end], &stats),
            None => self.keys.add(name, &stats),
        }
    }

    /// Approximate memory used by the names.
    pub fn memory_bytes(&self) -> usize {
        self.directories.memory_bytes + self.keys.memory_bytes
    }

    /// Writes this shard's part of the reply.
    pub fn write_reply(&self, now_ms: u64, out: &mut Encoder<'_>) {
        let directories = self.directories.first.iter().map(|(name, stats)| (&name[..], stats));
        write((directories, &self.directories.omitted), &self.keys, now_ms, out);
    }
}

/// Merges the shards' KEYTREE replies into one of the same form.
pub fn combine(replies: &[Encoded<'_>], count: u64, out: &mut Encoder<'_>) {
    let (mut directories, mut keys) = (Directories::new(count), Largest::new(count));
    for shard_reply in replies {
        let Some(Value::Array(lists)) = shard_reply.value() else { continue };
        let [in_directories, outside, directories_omitted, keys_omitted] = &lists[..] else {
            continue;
        };
        read(in_directories).for_each(|(name, stats)| directories.add(name, &stats));
        read(outside).for_each(|(name, stats)| keys.add(name, &stats));
        directories.omitted.add(&KeyStats::read(directories_omitted.items()));
        keys.omitted.add(&KeyStats::read(keys_omitted.items()));
    }
    let mut largest = Largest::new(count);
    directories.first.iter().for_each(|(name, stats)| largest.add(name, stats));
    largest.omitted.add(&directories.omitted);
    // The shards have already converted expiry times to TTLs.
    write((largest.iter(), &largest.omitted), &keys, 0, out);
}

/// Writes a KEYTREE reply: directories, keys, and the totals that each of the two lists omits.
fn write<'a>(
    (directories, omitted): (impl ExactSizeIterator<Item = (&'a [u8], &'a KeyStats)>, &KeyStats),
    keys: &Largest,
    now_ms: u64,
    out: &mut Encoder<'_>,
) {
    fn list<'a>(
        names: impl ExactSizeIterator<Item = (&'a [u8], &'a KeyStats)>,
        now_ms: u64,
        out: &mut Encoder<'_>,
    ) {
        out.array(names.len());
        for (name, stats) in names {
            out.array(5);
            out.bulk(name);
            stats.write(now_ms, out);
        }
    }
    out.array(4);
    list(directories, now_ms, out);
    list(keys.iter(), now_ms, out);
    for omitted in [omitted, &keys.omitted] {
        out.array(4);
        omitted.write(now_ms, out);
    }
}

/// Parses the directory list or key list of a shard's KEYTREE reply.
fn read<'v>(list: &'v Value<'_>) -> impl Iterator<Item = (&'v [u8], KeyStats)> {
    list.items().iter().filter_map(|entry| {
        let [Value::Bulk(name), values @ ..] = entry.items() else { return None };
        Some((&name[..], KeyStats::read(values)))
    })
}

/// The first directories in name order.
#[derive(Debug)]
struct Directories {
    first: BTreeMap<Vec<u8>, KeyStats>,
    count_max: usize,
    /// The sum of all others.
    omitted: KeyStats,
    memory_bytes: usize,
}

impl Directories {
    fn new(count: u64) -> Self {
        let count_max = usize::try_from(count.max(DIRECTORIES_MAX)).unwrap_or(usize::MAX);
        Self { first: BTreeMap::new(), count_max, omitted: KeyStats::default(), memory_bytes: 0 }
    }

    /// Adds to a directory's totals. Beyond `count_max` directories, the last in name order is
    /// folded into `omitted`.
    fn add(&mut self, name: &[u8], stats: &KeyStats) {
        if let Some(existing) = self.first.get_mut(name) {
            return existing.add(stats);
        }
        let is_full = self.first.len() >= self.count_max;
        if is_full && self.first.last_key_value().is_some_and(|(last, _)| **last < *name) {
            return self.omitted.add(stats);
        }
        self.first.insert(name.to_vec(), *stats);
        self.memory_bytes += name.len() + ENTRY_BYTES;
        if is_full && let Some((last, stats)) = self.first.pop_last() {
            self.memory_bytes -= last.len() + ENTRY_BYTES;
            self.omitted.add(&stats);
        }
    }
}

/// The names that take most memory. Each is added once.
#[derive(Debug)]
struct Largest {
    /// By size, the largest first, and by name.
    names: BTreeMap<(Reverse<i64>, Vec<u8>), KeyStats>,
    count_max: usize,
    /// The sum of all others.
    omitted: KeyStats,
    memory_bytes: usize,
}

impl Largest {
    fn new(count: u64) -> Self {
        let count_max = usize::try_from(count).unwrap_or(usize::MAX);
        Self { names: BTreeMap::new(), count_max, omitted: KeyStats::default(), memory_bytes: 0 }
    }

    fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], &KeyStats)> {
        self.names.iter().map(|((_, name), stats)| (&name[..], stats))
    }

    /// Keeps the name if it is among the `count_max` largest. Whatever drops out is folded into
    /// `omitted`.
    fn add(&mut self, name: &[u8], stats: &KeyStats) {
        let is_full = self.names.len() >= self.count_max;
        let ranks_after = |((size, last), _): (&(Reverse<i64>, Vec<u8>), _)| {
            (*size, &last[..]) < (Reverse(stats.bytes), name)
        };
        if is_full && self.names.last_key_value().is_none_or(ranks_after) {
            return self.omitted.add(stats);
        }
        self.names.insert((Reverse(stats.bytes), name.to_vec()), *stats);
        self.memory_bytes += name.len() + ENTRY_BYTES;
        if is_full && let Some(((_, last), stats)) = self.names.pop_last() {
            self.memory_bytes -= last.len() + ENTRY_BYTES;
            self.omitted.add(&stats);
        }
    }
}

/// Aggregate statistics of a set of keys.
#[derive(Clone, Copy, Debug, Default)]
struct KeyStats {
    keys: i64,
    bytes: i64,
    /// The number of keys with a TTL, and the earliest expiry time.
    expiring: i64,
    next_ms: Option<NonZeroU64>,
}

impl KeyStats {
    fn add(&mut self, other: &Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.expiring += other.expiring;
        self.next_ms = self.next_ms.into_iter().chain(other.next_ms).min();
    }

    fn write(&self, now_ms: u64, out: &mut Encoder<'_>) {
        let values = [self.keys, self.bytes, self.expiring, remaining_ms(self.next_ms, now_ms)];
        values.into_iter().for_each(|value| out.integer(value));
    }

    fn read(values: &[Value<'_>]) -> Self {
        let &[
            Value::Integer(keys),
            Value::Integer(bytes),
            Value::Integer(expiring),
            Value::Integer(next),
        ] = values
        else {
            return Self::default();
        };
        // An expiry time that has just passed is reported as 0.
        let next_ms = u64::try_from(next).ok().and_then(|ms| NonZeroU64::new(ms.max(1)));
        Self { keys, bytes, expiring, next_ms }
    }
}

#[cfg(test)]
mod tests {
    use velodrome_engine::Cursor;
    use velodrome_protocol::resp::Proto;

    use super::*;
    use crate::test_client::TestClient;

    fn text(write: impl FnOnce(&mut Encoder<'_>)) -> String {
        let mut bytes = Vec::new();
        write(&mut Encoder::new(&mut bytes, Proto::Resp2));
        String::from_utf8(bytes).unwrap()
    }

    /// The reply of a shard with these keys.
    fn shard_reply(count: u64, requests: &[String]) -> String {
        let mut client = TestClient::new();
        for request in requests {
            client.check(&[(request, "+OK")]);
        }
        let mut level = TreeLevel::new(&KeyTree { prefix: b"", separator: b"::", count });
        let (engine, mut next) = (&mut client.engine, Some(Cursor::default()));
        let now_ms = client.ctx.now_ms;
        while let Some(cursor) = next {
            next = engine.scan(0, cursor, 7, now_ms, &mut |key, item, bytes| {
                level.visit(key, item, bytes);
            });
        }
        let directories = level.directories.first.keys().map(Vec::len);
        let names = directories.chain(level.keys.iter().map(|(name, _)| name.len()));
        assert_eq!(level.memory_bytes(), names.map(|len| len + ENTRY_BYTES).sum::<usize>());
        text(|out| level.write_reply(now_ms, out))
    }

    #[test]
    fn expiry_is_reported_as_a_remaining_ttl() {
        let replies = [
            shard_reply(9, &["SET a::1 v PX 500".into(), "SET a::2 v".into(), "SET k v".into()]),
            shard_reply(9, &["SET a::3 v PX 300".into()]),
        ];
        let replies = replies.each_ref().map(|shard_reply| Encoded(shard_reply.as_bytes()));
        let reply = text(|out| combine(&replies, 9, out)).replace("\r\n", " ");
        let expected = "*4 *1 *5 $1 a :3 :105 :2 :300 *1 *5 $1 k :1 :27 :0 :-1 ";
        assert!(reply.starts_with(expected), "{reply}");
    }

    #[test]
    fn sums_are_exact_and_omitted_keys_are_counted() {
        // Directory n has n keys, spread over three shards.
        let keys: Vec<String> = (1..=30)
            .flat_map(|directory| {
                (0..directory).map(move |key| format!("SET {directory:02}::{key:02} v"))
            })
            .collect();
        let of_shard = |shard| keys.iter().skip(shard).step_by(3).cloned().collect::<Vec<_>>();
        let replies = [0, 1, 2].map(|shard| shard_reply(10, &of_shard(shard)));
        let replies = replies.each_ref().map(|shard_reply| Encoded(shard_reply.as_bytes()));
        let reply = text(|out| combine(&replies, 10, out)).replace("\r\n", " ");
        let directories: String =
            (21..=30).rev().map(|n| format!("*5 $2 {n:02} :{n} :{} :0 :-1 ", n * 33)).collect();
        let omitted = (1..=20).sum::<i32>();
        let omitted = format!("*4 :{omitted} :{} :0 :-1 ", omitted * 33);
        assert_eq!(reply, format!("*4 *10 {directories}*0 {omitted}*4 :0 :0 :0 :-1 "));
    }
    #[test]
    fn the_largest_keys_are_returned() {
        let keys =
            |from| (from..30).step_by(3).map(|n| format!("SET {n} {}", "v".repeat(2 * n + 1)));
        let replies = [0, 1, 2].map(|shard| shard_reply(2, &keys(shard).collect::<Vec<_>>()));
        let replies = replies.each_ref().map(|shard_reply| Encoded(shard_reply.as_bytes()));
        let reply = text(|out| combine(&replies, 2, out)).replace("\r\n", " ");
        assert!(reply.starts_with("*4 *0 *2 *5 $2 29 :1 "), "{reply}");
        assert!(reply.contains(" *5 $2 28 :1 ") && reply.contains("*4 :28 "), "{reply}");
    }
}
