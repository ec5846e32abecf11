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

use crate::deadline::left_ms;

/// Maximum directories that a shard reports individually.
const FOLDERS_KEPT: u64 = 10_000;
/// Approximate memory overhead of a name in a list.
const ENTRY_BYTES: usize = 80;

/// One shard's part of the level below a prefix.
#[derive(Debug)]
pub struct TreeLevel {
    prefix: Vec<u8>,
    separator: Finder<'static>,
    folders: Folders,
    keys: Largest,
}

impl TreeLevel {
    /// An empty level.
    #[must_use]
    pub fn new(tree: &KeyTree<'_>) -> Self {
        let separator = Finder::new(tree.separator).into_owned();
        let (folders, keys) = (Folders::new(tree.count), Largest::new(tree.count));
        Self { prefix: tree.prefix.to_vec(), separator, folders, keys }
    }

    /// Adds a key, if it is below the prefix.
    pub fn visit(&mut self, key: &[u8], item: &Item<'_>, bytes: u64) {
        let Some(name) = key.strip_prefix(&self.prefix[..]) else { return };
        let sum = Sum {
            keys: 1,
            bytes: bytes as i64,
            expiring: item.deadline_ms.is_some().into(),
            next_ms: item.deadline_ms,
        };
        match self.separator.find(name) {
            Some(end) => self.folders.add(&name[..end], &sum),
            None => self.keys.add(name, &sum),
        }
    }

    /// Approximate memory used by the names.
    pub fn held_bytes(&self) -> usize {
        self.folders.held_bytes + self.keys.held_bytes
    }

    /// Writes this shard's part of the reply.
    pub fn answer(&self, now_ms: u64, out: &mut Encoder<'_>) {
        let folders = self.folders.first.iter().map(|(name, sum)| (&name[..], sum));
        write((folders, &self.folders.left_out), &self.keys, now_ms, out);
    }
}

/// Combines the shards' replies into one of the same form.
pub fn combine(parts: &[Encoded<'_>], count: u64, out: &mut Encoder<'_>) {
    let (mut folders, mut keys) = (Folders::new(count), Largest::new(count));
    for part in parts {
        let Some(Value::Array(lists)) = part.value() else { continue };
        let [in_folders, outside, folders_left_out, keys_left_out] = &lists[..] else { continue };
        read(in_folders).for_each(|(name, sum)| folders.add(name, &sum));
        read(outside).for_each(|(name, sum)| keys.add(name, &sum));
        folders.left_out.add(&Sum::of(folders_left_out));
        keys.left_out.add(&Sum::of(keys_left_out));
    }
    let mut largest = Largest::new(count);
    folders.first.iter().for_each(|(name, sum)| largest.add(name, sum));
    largest.left_out.add(&folders.left_out);
    // The shards have already converted expiry times to TTLs.
    write((largest.iter(), &largest.left_out), &keys, 0, out);
}

fn write<'a>(
    (folders, left_out): (impl ExactSizeIterator<Item = (&'a [u8], &'a Sum)>, &Sum),
    keys: &Largest,
    now_ms: u64,
    out: &mut Encoder<'_>,
) {
    fn list<'a>(
        names: impl ExactSizeIterator<Item = (&'a [u8], &'a Sum)>,
        now_ms: u64,
        out: &mut Encoder<'_>,
    ) {
        out.array(names.len());
        for (name, sum) in names {
            out.array(5);
            out.bulk(name);
            sum.write(now_ms, out);
        }
    }
    out.array(4);
    list(folders, now_ms, out);
    list(keys.iter(), now_ms, out);
    for left_out in [left_out, &keys.left_out] {
        out.array(4);
        left_out.write(now_ms, out);
    }
}

/// The entries of a list.
fn read<'v>(list: &'v Value<'_>) -> impl Iterator<Item = (&'v [u8], Sum)> {
    let entries = if let Value::Array(entries) = list { &entries[..] } else { &[] };
    entries.iter().filter_map(|entry| {
        let Value::Array(fields) = entry else { return None };
        let [Value::Bulk(name), figures @ ..] = &fields[..] else { return None };
        Some((&name[..], Sum::read(figures)))
    })
}

/// The first directories in name order.
#[derive(Debug)]
struct Folders {
    first: BTreeMap<Vec<u8>, Sum>,
    count_max: usize,
    /// The sum of all others.
    left_out: Sum,
    held_bytes: usize,
}

impl Folders {
    fn new(count: u64) -> Self {
        let count_max = usize::try_from(count.max(FOLDERS_KEPT)).unwrap_or(usize::MAX);
        Self { first: BTreeMap::new(), count_max, left_out: Sum::default(), held_bytes: 0 }
    }

    fn add(&mut self, name: &[u8], sum: &Sum) {
        if let Some(known) = self.first.get_mut(name) {
            return known.add(sum);
        }
        let is_full = self.first.len() >= self.count_max;
        if is_full && self.first.last_key_value().is_some_and(|(last, _)| **last < *name) {
            return self.left_out.add(sum);
        }
        self.first.insert(name.to_vec(), *sum);
        self.held_bytes += name.len() + ENTRY_BYTES;
        if is_full && let Some((last, sum)) = self.first.pop_last() {
            self.held_bytes -= last.len() + ENTRY_BYTES;
            self.left_out.add(&sum);
        }
    }
}

/// The names that take most memory. Each is added once.
#[derive(Debug)]
struct Largest {
    /// By size, the largest first, and by name.
    names: BTreeMap<(Reverse<i64>, Vec<u8>), Sum>,
    count_max: usize,
    /// The sum of all others.
    left_out: Sum,
    held_bytes: usize,
}

impl Largest {
    fn new(count: u64) -> Self {
        let count_max = usize::try_from(count).unwrap_or(usize::MAX);
        Self { names: BTreeMap::new(), count_max, left_out: Sum::default(), held_bytes: 0 }
    }

    fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], &Sum)> {
        self.names.iter().map(|((_, name), sum)| (&name[..], sum))
    }

    fn add(&mut self, name: &[u8], sum: &Sum) {
        let is_full = self.names.len() >= self.count_max;
        let is_behind = |((size, last), _): (&(Reverse<i64>, Vec<u8>), _)| {
            (*size, &last[..]) < (Reverse(sum.bytes), name)
        };
        if is_full && self.names.last_key_value().is_none_or(is_behind) {
            return self.left_out.add(sum);
        }
        self.names.insert((Reverse(sum.bytes), name.to_vec()), *sum);
        self.held_bytes += name.len() + ENTRY_BYTES;
        if is_full && let Some(((_, last), sum)) = self.names.pop_last() {
            self.held_bytes -= last.len() + ENTRY_BYTES;
            self.left_out.add(&sum);
        }
    }
}

/// Aggregate statistics of a set of keys.
#[derive(Clone, Copy, Debug, Default)]
struct Sum {
    keys: i64,
    bytes: i64,
    /// The number of keys with a TTL, and the earliest expiry time.
    expiring: i64,
    next_ms: Option<NonZeroU64>,
}

impl Sum {
    fn add(&mut self, other: &Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.expiring += other.expiring;
        self.next_ms = self.next_ms.into_iter().chain(other.next_ms).min();
    }

    fn write(&self, now_ms: u64, out: &mut Encoder<'_>) {
        let figures = [self.keys, self.bytes, self.expiring, left_ms(self.next_ms, now_ms)];
        figures.into_iter().for_each(|figure| out.integer(figure));
    }

    /// Parses the totals of what a list omits.
    fn of(figures: &Value<'_>) -> Self {
        if let Value::Array(figures) = figures { Self::read(figures) } else { Self::default() }
    }

    fn read(figures: &[Value<'_>]) -> Self {
        let &[
            Value::Integer(keys),
            Value::Integer(bytes),
            Value::Integer(expiring),
            Value::Integer(next),
        ] = figures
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
    use crate::conversation::Conversation;

    fn text(write: impl FnOnce(&mut Encoder<'_>)) -> String {
        let mut bytes = Vec::new();
        write(&mut Encoder::new(&mut bytes, Proto::Resp2));
        String::from_utf8(bytes).unwrap()
    }

    /// The reply of a shard with these keys.
    fn part(count: u64, requests: &[String]) -> String {
        let mut conversation = Conversation::new();
        for request in requests {
            conversation.check(&[(request, "+OK")]);
        }
        let mut level = TreeLevel::new(&KeyTree { prefix: b"", separator: b"::", count });
        let (engine, mut next) = (&mut conversation.engine, Some(Cursor::default()));
        let now_ms = conversation.moment.now_ms;
        while let Some(cursor) = next {
            next = engine.scan(0, cursor, 7, now_ms, &mut |key, item, bytes| {
                level.visit(key, item, bytes);
            });
        }
        let folders = level.folders.first.keys().map(Vec::len);
        let names = folders.chain(level.keys.iter().map(|(name, _)| name.len()));
        assert_eq!(level.held_bytes(), names.map(|len| len + ENTRY_BYTES).sum::<usize>());
        text(|out| level.answer(now_ms, out))
    }

    #[test]
    fn expiry_is_reported_as_a_remaining_ttl() {
        let parts = [
            part(9, &["SET a::1 v PX 500".into(), "SET a::2 v".into(), "SET k v".into()]),
            part(9, &["SET a::3 v PX 300".into()]),
        ];
        let parts = parts.each_ref().map(|part| Encoded(part.as_bytes()));
        let reply = text(|out| combine(&parts, 9, out)).replace("\r\n", " ");
        let expected = "*4 *1 *5 $1 a :3 :105 :2 :300 *1 *5 $1 k :1 :27 :0 :-1 ";
        assert!(reply.starts_with(expected), "{reply}");
    }

    #[test]
    fn sums_are_exact_and_omitted_keys_are_counted() {
        // Directory n has n keys, spread over three shards.
        let keys: Vec<String> = (1..=30)
            .flat_map(|folder| (0..folder).map(move |key| format!("SET {folder:02}::{key:02} v")))
            .collect();
        let of_shard = |shard| keys.iter().skip(shard).step_by(3).cloned().collect::<Vec<_>>();
        let parts = [0, 1, 2].map(|shard| part(10, &of_shard(shard)));
        let parts = parts.each_ref().map(|part| Encoded(part.as_bytes()));
        let reply = text(|out| combine(&parts, 10, out)).replace("\r\n", " ");
        let folders: String =
            (21..=30).rev().map(|n| format!("*5 $2 {n:02} :{n} :{} :0 :-1 ", n * 33)).collect();
        let left_out = (1..=20).sum::<i32>();
        let left_out = format!("*4 :{left_out} :{} :0 :-1 ", left_out * 33);
        assert_eq!(reply, format!("*4 *10 {folders}*0 {left_out}*4 :0 :0 :0 :-1 "));
    }
    #[test]
    fn the_largest_keys_are_returned() {
        let keys =
            |from| (from..30).step_by(3).map(|n| format!("SET {n} {}", "v".repeat(2 * n + 1)));
        let parts = [0, 1, 2].map(|shard| part(2, &keys(shard).collect::<Vec<_>>()));
        let parts = parts.each_ref().map(|part| Encoded(part.as_bytes()));
        let reply = text(|out| combine(&parts, 2, out)).replace("\r\n", " ");
        assert!(reply.starts_with("*4 *0 *2 *5 $2 29 :1 "), "{reply}");
        assert!(reply.contains(" *5 $2 28 :1 ") && reply.contains("*4 :28 "), "{reply}");
    }
}
