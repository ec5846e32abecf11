//! Memory and reads by key prefix, up to the first colon.

use core::mem::take;

use serde::{Deserialize, Serialize};

use super::curve::Reads;
use super::stack::{Size, Stack};
use crate::key::KeyHash;

const PREFIXES_MAX: usize = 40;
const NAME_LEN_MAX: usize = 32;
/// Index of the catch-all prefix, for keys without a prefix or whose prefix did not fit in the
/// table. Its name is empty.
const OTHERS: u8 = 0;
/// When the table is full, prefixes with less than this share of both items and reads are dropped.
const SHARE_MIN: f32 = 0.01;

/// The memory of [`Prefixes`].
pub(super) const BYTES: usize = PREFIXES_MAX * (size_of::<(Box<[u8]>, Reads)>() + NAME_LEN_MAX);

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

#[derive(Debug)]
pub(super) struct Prefixes(Vec<(Box<[u8]>, Reads)>);

impl Default for Prefixes {
    fn default() -> Self {
        let mut all = Vec::with_capacity(PREFIXES_MAX);
        all.push(Default::default());
        Self(all)
    }
}

fn prefix_of(key: &[u8]) -> Option<&[u8]> {
    memchr::memchr(b':', &key[..key.len().min(NAME_LEN_MAX)]).map(|at| &key[..=at])
}

impl Prefixes {
    pub(super) fn number_of(&mut self, key: &[u8]) -> u8 {
        let Some(name) = prefix_of(key) else { return OTHERS };
        match self.0.iter().position(|(known, _)| **known == *name) {
            Some(number) => number as u8,
            None if self.0.len() == PREFIXES_MAX => OTHERS,
            None => {
                self.0.push((name.into(), Reads::default()));
                self.0.len() as u8 - 1
            }
        }
    }

    pub(super) fn count(&mut self, key: &[u8], is_hit: bool, weight: f32) {
        let number = self.number_of(key);
        self.0[usize::from(number)].1.add(is_hit, weight);
    }

    pub(super) fn reads_mut(&mut self) -> impl Iterator<Item = &mut Reads> {
        self.0.iter_mut().map(|(_, reads)| reads)
    }

    /// All prefixes. The `biggest` keys are counted exactly, because one of them in the sample would stand for
    /// several. So would the only sampled key of a prefix, which therefore counts among the others.
    pub(super) fn report(&self, stack: &Stack, biggest: &[(KeyHash, &[u8], u64)]) -> Vec<Prefix> {
        let mut report = self.estimate(stack, |hash| biggest.iter().all(|(big, ..)| *big != hash));
        let is_guess = |it: &Prefix| it.items > 1 && it.items as f32 <= stack.weight();
        for at in 1..report.len() {
            if is_guess(&report[at]) {
                let (items, bytes) = (take(&mut report[at].items), take(&mut report[at].bytes));
                (report[0].items, report[0].bytes) =
                    (report[0].items + items, report[0].bytes + bytes);
            }
        }
        let mean_bytes = stack.total().bytes / stack.total().items.max(1);
        for (_, key, bytes) in biggest {
            let name = String::from_utf8_lossy(prefix_of(key).unwrap_or_default());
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
                (prefix.items, prefix.bytes) = (prefix.items + 1, prefix.bytes + bytes);
            }
        }
        report
    }

    /// The prefixes in index order, with sizes extrapolated from the sampled keys that `counts`.
    fn estimate(&self, stack: &Stack, counts: impl Fn(KeyHash) -> bool) -> Vec<Prefix> {
        let mut sizes = [Size::default(); PREFIXES_MAX];
        for (_, number, size) in stack.items().filter(|(hash, ..)| counts(*hash)) {
            sizes[usize::from(number)] = sizes[usize::from(number)].plus(size);
        }
        let prefixes = self.0.iter().zip(sizes).map(|((name, reads), size)| {
            let Size { items, bytes } = size.scaled(stack.weight());
            let name = String::from_utf8_lossy(name).into_owned();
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
        let mut numbers = Vec::new();
        for ((name, reads), prefix) in take(self).0.into_iter().zip(report) {
            let keep = prefix.items as f32 > items_min || prefix.reads > reads_min;
            let name = if keep { &*name } else { b"" };
            self.count(name, true, reads.hits);
            self.count(name, false, reads.misses);
            numbers.push(self.number_of(name));
        }
        stack.renumber_prefixes(&numbers);
    }
}
