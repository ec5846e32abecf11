//! Memory and reads by key prefix, up to the first colon.

use serde::{Deserialize, Serialize};

use super::curve::Reads;
use super::stack::{Size, Stack};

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

impl Prefixes {
    pub(super) fn number_of(&mut self, key: &[u8]) -> u8 {
        let colon = memchr::memchr(b':', &key[..key.len().min(NAME_LEN_MAX)]);
        let Some(name) = colon.map(|at| &key[..=at]) else { return OTHERS };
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

    /// All prefixes, in index order.
    pub(super) fn report(&self, stack: &Stack) -> Vec<Prefix> {
        let mut sizes = [Size::default(); PREFIXES_MAX];
        for (number, size) in stack.items() {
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
        let report = self.report(stack);
        let items_min = report.iter().map(|it| it.items).sum::<u64>() as f32 * SHARE_MIN;
        let reads_min = report.iter().map(|it| it.reads).sum::<f32>() * SHARE_MIN;
        let mut numbers = Vec::new();
        for ((name, reads), prefix) in core::mem::take(self).0.into_iter().zip(report) {
            let keep = prefix.items as f32 > items_min || prefix.reads > reads_min;
            let name = if keep { &*name } else { b"" };
            self.count(name, true, reads.hits);
            self.count(name, false, reads.misses);
            numbers.push(self.number_of(name));
        }
        stack.renumber_prefixes(&numbers);
    }
}
