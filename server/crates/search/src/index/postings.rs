//! Which documents may have a key or a tag.
//!
//! Most tags of a cache are identifiers that one document has. One ordered set of pairs costs these
//! 16 bytes each, where a bitmap for each tag would take several allocations.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Number;

/// The memory of an element of a set whose nodes are half full.
const ENTRY_BYTES: usize = 20;

/// Pairs of a text's hash and a document. Hashes collide, so the caller checks each document.
#[derive(Debug)]
pub(super) struct Postings {
    pairs: BTreeSet<(u32, Number)>,
    seed: u64,
}

impl Postings {
    pub(super) fn new(seed: u64) -> Self {
        Self { pairs: BTreeSet::new(), seed }
    }

    pub(super) fn insert(&mut self, text: &[u8], number: Number) {
        self.pairs.insert((self.hash(text), number));
    }

    /// A document's texts must all be removed together, because two may share their pair.
    pub(super) fn remove(&mut self, text: &[u8], number: Number) {
        self.pairs.remove(&(self.hash(text), number));
    }

    /// The documents from number `from` on that may have a text, in ascending order.
    pub(super) fn candidates(&self, text: &[u8], from: Number) -> impl Iterator<Item = Number> {
        let hash = self.hash(text);
        self.pairs.range((hash, from)..).take_while(move |it| it.0 == hash).map(|it| it.1)
    }

    pub(super) fn bytes(&self) -> usize {
        self.pairs.len() * ENTRY_BYTES
    }

    fn hash(&self, text: &[u8]) -> u32 {
        xxh3_64_with_seed(text, self.seed) as u32
    }
}
