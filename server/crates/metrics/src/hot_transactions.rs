//! HOTKEYS TRANSACTIONS: the scripts, functions and `MULTI` blocks that most often span nodes.
//!
//! A shard counts the commits that it coordinates, in the current minute and the one before.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use velodrome_protocol::resp::{Encoded, Encoder};

/// A shard that sees more kinds of transactions forgets the rarest.
const ENTRIES_MAX: usize = 32;
/// Longer keys are truncated.
const KEY_LEN_MAX: usize = 128;
const MINUTE_MS: u64 = 60_000;

/// One shard's counts.
#[derive(Debug, Default)]
pub struct HotTransactions {
    minute: u64,
    entries: Vec<Entry>,
}

#[derive(Debug)]
struct Entry {
    name: String,
    commits: u64,
    commits_of_previous_minute: u64,
    example_keys: Vec<Vec<u8>>,
}

impl HotTransactions {
    /// Counts a commit. The keys of the first one with this name are kept as examples.
    pub fn record(&mut self, name: String, example_keys: &[&[u8]], now_ms: u64) {
        self.advance(now_ms);
        if let Some(entry) = self.entries.iter_mut().find(|entry| entry.name == name) {
            entry.commits += 1;
            return;
        }
        if self.entries.len() == ENTRIES_MAX {
            self.entries.sort_by_key(|entry| Reverse(entry.total()));
            self.entries.pop();
        }
        let truncate = |key: &&[u8]| key[..key.len().min(KEY_LEN_MAX)].to_vec();
        let example_keys = example_keys.iter().map(truncate).collect();
        self.entries.push(Entry { name, commits: 1, commits_of_previous_minute: 0, example_keys });
    }

    /// Writes this shard's part of the reply, for [`merge`].
    pub fn write(&mut self, now_ms: u64, out: &mut Encoder<'_>) {
        self.advance(now_ms);
        out.array(self.entries.len());
        for entry in &self.entries {
            out.array(3);
            out.bulk_str(&entry.name);
            out.integer(entry.total() as i64);
            out.bulks(entry.example_keys.iter());
        }
    }

    fn advance(&mut self, now_ms: u64) {
        let minute = now_ms / MINUTE_MS;
        if minute > self.minute {
            let is_next = minute == std::mem::replace(&mut self.minute, minute) + 1;
            self.entries.retain_mut(|entry| {
                entry.commits_of_previous_minute = std::mem::take(&mut entry.commits);
                is_next && entry.total() > 0
            });
        }
    }
}

impl Entry {
    fn total(&self) -> u64 {
        self.commits + self.commits_of_previous_minute
    }
}

/// Writes the reply from the shards' parts, the most frequent transaction first.
pub fn merge(parts: &[Encoded<'_>], out: &mut Encoder<'_>) {
    let mut sums = BTreeMap::new();
    for mut fields in parts.iter().flat_map(|part| part.elements()).map(|it| it.elements()) {
        if let (Some(name), Some(commits), Some(keys)) =
            (fields.next(), fields.next(), fields.next())
        {
            let (sum, _) = sums.entry(name.bulk()).or_insert((0_i64, keys));
            *sum = sum.saturating_add(commits.integer());
        }
    }
    let mut ranked: Vec<_> = sums.into_iter().collect();
    ranked.sort_by_key(|(_, (commits, _))| Reverse(*commits));
    ranked.truncate(ENTRIES_MAX);
    out.array(ranked.len());
    for (name, (commits, keys)) in ranked {
        out.map(3);
        out.field("transaction").bulk(name);
        out.field("commits").integer(commits);
        out.field("keys").encoded(keys.0);
    }
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::resp::Proto;

    use super::*;

    /// The reply of a node with two shards that have these counts.
    fn reply(hot: &mut HotTransactions, now_ms: u64) -> String {
        let (mut part, mut merged) = (Vec::new(), Vec::new());
        hot.write(now_ms, &mut Encoder::new(&mut part, Proto::Resp2));
        merge(&[Encoded(&part), Encoded(&part)], &mut Encoder::new(&mut merged, Proto::Resp2));
        String::from_utf8(merged).unwrap().replace("\r\n", " ")
    }

    #[test]
    fn commits_count_for_their_minute_and_the_next() {
        let mut hot = HotTransactions::default();
        hot.record("t".into(), &[b"a", b"b"], 59_000);
        hot.record("t".into(), &[b"c"], 61_000);
        let entry = |commits| {
            format!("*1 *6 $11 transaction $1 t $7 commits :{commits} $4 keys *2 $1 a $1 b ")
        };
        assert_eq!(reply(&mut hot, 119_000), entry(4));
        assert_eq!(reply(&mut hot, 120_000), entry(2));
        assert_eq!(reply(&mut hot, 180_000), "*0 ");
    }

    #[test]
    fn rare_transactions_do_not_displace_a_frequent_one() {
        let mut hot = HotTransactions::default();
        for number in 0..1000 {
            hot.record("hot".into(), &[], 0);
            hot.record(format!("rare {number}"), &[], 0);
        }
        assert!(reply(&mut hot, 0).starts_with("*32 *6 $11 transaction $3 hot $7 commits :2000 "));
    }
}
