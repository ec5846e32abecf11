//! Memory and reads by key prefix.
//!
//! A prefix is a key's words up to the colon before its first identifier, such as `:1:catalog:` or
//! `app:user:`. If many prefixes differ only after the same words, those were identifiers too, and
//! the words become a *stem*, which stands for all of them.

use core::mem::take;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::key::KeyHash;
use crate::sampling::hit_ratio::curve::Reads;
use crate::sampling::hit_ratio::stack::{SampledItem, Stack};
use crate::sampling::top_keys::big::BigItem;
use crate::stats::Size;

const PREFIXES_MAX: usize = 40;
const NAME_LEN_MAX: usize = 48;
/// A word with a digit is an identifier, unless it is as short as a version.
const VERSION_LEN_MAX: usize = 2;
/// A stem has had this many different words after it, of which one with a digit counts several times.
const BRANCHES_MAX: usize = 20;
const BRANCHES_PER_NUMBER: usize = 5;
/// Index of the catch-all prefix, for keys without a prefix or whose prefix did not fit in the
/// table. Its name is empty.
const OTHERS: u8 = 0;
/// When the table is full, prefixes with less than this share of both items and reads are dropped.
const SHARE_MIN: f32 = 0.01;
/// The memory of [`Prefixes`].
pub(super) const BYTES: usize = PREFIXES_MAX * (size_of::<Row>() + NAME_LEN_MAX);

/// Estimates for the keys that share a prefix.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Prefix {
    /// The prefix, including its colon; empty for all other keys.
    pub name: String,
    /// Number of keys.
    pub items: u64,
    /// Their memory usage.
    pub bytes: u64,
    /// Recent reads.
    pub reads: f32,
    /// Of those, the hits.
    pub hits: f32,
}

#[derive(Debug, Default)]
struct Row {
    name: Box<[u8]>,
    reads: Reads,
    is_stem: bool,
}

#[derive(Debug)]
pub(crate) struct Prefixes(Vec<Row>);

impl Default for Prefixes {
    fn default() -> Self {
        let mut all = Vec::with_capacity(PREFIXES_MAX);
        all.push(Row::default());
        Self(all)
    }
}

/// The words of a key, each with its colon.
fn words(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    key.split_inclusive(|byte| *byte == b':').filter(|word| word.ends_with(b":"))
}

fn has_digit(word: &[u8]) -> bool {
    word.iter().any(u8::is_ascii_digit)
}

impl Prefixes {
    /// A key's prefix; empty if it has none.
    fn name_of<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        let is_name = |(at, word): &(usize, &[u8])| {
            *at == 0 || word.len() <= VERSION_LEN_MAX + 1 || !has_digit(word)
        };
        let len = words(&key[..key.len().min(NAME_LEN_MAX)])
            .enumerate()
            .take_while(is_name)
            .map(|it| it.1.len())
            .sum();
        let stems = self.0.iter().filter(|row| row.is_stem && key.starts_with(&row.name));
        &key[..stems.map(|row| row.name.len()).fold(len, usize::min)]
    }

    pub(super) fn number_of(&mut self, key: &[u8]) -> u8 {
        let name = self.name_of(key);
        if let Some(number) = self.0.iter().position(|row| *row.name == *name) {
            return number as u8;
        } else if self.0.len() == PREFIXES_MAX {
            return OTHERS;
        }
        let mut beginnings = memchr::memchr_iter(b':', name).map(|at| &name[..=at]);
        let stem = beginnings.find(|it| self.branches(it) >= BRANCHES_MAX);
        let name = stem.unwrap_or(name);
        let number = self.0.iter().position(|row| *row.name == *name).unwrap_or_else(|| {
            self.0.push(Row { name: name.into(), ..Row::default() });
            self.0.len() - 1
        });
        self.0[number].is_stem = stem.is_some();
        number as u8
    }

    /// Weighs the different words that follow these.
    fn branches(&self, beginning: &[u8]) -> usize {
        let next = self.0.iter().filter_map(|row| words(row.name.strip_prefix(beginning)?).next());
        let weight = |word: &[u8]| if has_digit(word) { BRANCHES_PER_NUMBER } else { 1 };
        next.collect::<BTreeSet<_>>().into_iter().map(weight).sum()
    }

    pub(super) fn count(&mut self, key: &[u8], is_hit: bool, weight: f32) {
        let number = self.number_of(key);
        self.0[usize::from(number)].reads.add(is_hit, weight);
    }

    pub(super) fn reads_mut(&mut self) -> impl Iterator<Item = &mut Reads> {
        self.0.iter_mut().map(|row| &mut row.reads)
    }

    /// All prefixes. The `biggest` keys are counted exactly, because one of them in the sample would stand for
    /// several. So would the only sampled key of a prefix, which therefore counts among the others.
    pub(super) fn report(&self, stack: &Stack, biggest: &[BigItem<'_>]) -> Vec<Prefix> {
        let mut report = self.estimate(stack, |hash| biggest.iter().all(|big| big.hash != hash));
        let is_guess = |it: &Prefix| it.items > 1 && it.items as f32 <= stack.weight();
        for at in 1..report.len() {
            if is_guess(&report[at]) {
                let items = take(&mut report[at].items);
                let bytes = take(&mut report[at].bytes);
                report[0].items += items;
                report[0].bytes += bytes;
            }
        }
        let mean_bytes = stack.total().bytes / stack.total().items.max(1);
        for BigItem { key, bytes, .. } in biggest {
            let name = String::from_utf8_lossy(self.name_of(key));
            let known = report.iter().position(|it| it.name == name);
            if known.is_none() && *bytes > mean_bytes {
                report.push(Prefix {
                    name: name.into_owned(),
                    items: 1,
                    bytes: *bytes,
                    ..Prefix::default()
                });
            } else {
                let prefix = &mut report[known.unwrap_or(OTHERS.into())];
                prefix.items += 1;
                prefix.bytes += bytes;
            }
        }
        report
    }

    /// The prefixes in index order, with sizes extrapolated from the sampled keys that `counts`.
    fn estimate(&self, stack: &Stack, counts: impl Fn(KeyHash) -> bool) -> Vec<Prefix> {
        let mut sizes = [Size::default(); PREFIXES_MAX];
        for SampledItem { prefix: number, size, .. } in stack.items().filter(|it| counts(it.hash)) {
            sizes[usize::from(number)] = sizes[usize::from(number)].plus(size);
        }
        let prefixes = self.0.iter().zip(sizes).map(|(Row { name, reads, .. }, size)| {
            let Size { items, bytes } = size.scaled(stack.weight());
            let name = String::from_utf8_lossy(self.name_of(name)).into_owned();
            Prefix { name, items, bytes, reads: reads.all(), hits: reads.hits }
        });
        prefixes.collect()
    }

    /// Drops insignificant prefixes if the table is full.
    pub(super) fn prune(&mut self, stack: &mut Stack) {
        if self.0.len() < PREFIXES_MAX {
            return;
        }
        let report = self.estimate(stack, |_| true);
        let items_min = report.iter().map(|it| it.items).sum::<u64>() as f32 * SHARE_MIN;
        let reads_min = report.iter().map(|it| it.reads).sum::<f32>() * SHARE_MIN;
        let is_kept = |it: &Prefix| it.items as f32 > items_min || it.reads > reads_min;
        let rows = take(self).0;
        let mut numbers = Vec::new();
        let stems = rows.iter().zip(&report).filter(|(row, prefix)| row.is_stem && is_kept(prefix));
        self.0.extend(stems.map(|(row, _)| Row {
            name: row.name.clone(),
            is_stem: true,
            ..Row::default()
        }));
        for (Row { name, reads, .. }, prefix) in rows.into_iter().zip(report) {
            let keep = is_kept(&prefix);
            let name = if keep { &*name } else { b"" };
            self.count(name, true, reads.hits);
            self.count(name, false, reads.misses);
            numbers.push(self.number_of(name));
        }
        stack.renumber_prefixes(&numbers);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_where_its_keys_begin_to_differ() {
        let mut prefixes = Prefixes::default();
        for id in 0..200_u8 {
            let name =
                [b'a' + id / 26, b'a' + id % 26, b'x'].map(char::from).iter().collect::<String>();
            for key in [
                format!(":1:catalog:{id}"),
                format!("user:{id}:cart"),
                format!("login:{name}:last"),
            ] {
                prefixes.number_of(key.as_bytes());
            }
        }
        for (key, prefix) in [
            (":1:catalog:7", ":1:catalog:"),
            ("shop:1:crawler:9f3a:page", "shop:1:crawler:"),
            ("user:7:cart", "user:"),
            ("login:abx:last", "login:"),
            ("plain", ""),
        ] {
            assert_eq!(prefixes.name_of(key.as_bytes()), prefix.as_bytes(), "{key}");
        }
    }
}
