//! Incremental transfer of large collections to another node.
//!
//! [`Slices`] reads the pages in order, a few at a time, and a [`Builder`] reassembles them. Each
//! step does bounded work, and the collection exists only after the last one.

use std::sync::Arc;

use crate::collection::{COMPACT_PAGE_LEN_MAX, Collection, TABLE, scores_config, tree_config};
use crate::page::{Side, pages_of};
use crate::row::Kind;
use crate::tree::{CHILDREN_MAX, Child, Tree, TreeConfig};

/// A cursor over the pages of a snapshot of a collection.
///
/// Sending ten million members this way never blocks a shard for more than 15 ms.
#[derive(Debug)]
pub struct Slices {
    collection: Arc<Collection>,
    in_index: bool,
    /// How many rows of this tree have been read.
    next: u64,
}

impl Slices {
    /// Begins with the first page.
    #[must_use]
    pub fn of(collection: Arc<Collection>) -> Self {
        Self { collection, in_index: false, next: 0 }
    }

    /// Appends the next pages to `out`, about `len` bytes. Returns whether they belong to the
    /// index, which comes after all rows; `None` at the end.
    pub fn read(&mut self, len: usize, out: &mut Vec<u8>) -> Option<bool> {
        let Collection { tree, scores, .. } = &*self.collection;
        if !self.in_index && self.next >= tree.root.rows {
            (self.in_index, self.next) = (true, 0);
        }
        let tree = if self.in_index { scores.as_ref()? } else { tree };
        if self.next >= tree.root.rows {
            return None;
        }
        self.next += tree.root.copy_pages(self.next, len, out);
        Some(self.in_index)
    }
}

/// Reassembles a collection from slices. These may come from another node, so arbitrary input must
/// be safe.
#[derive(Debug)]
pub struct Builder {
    kind: Kind,
    seed: u64,
    rows: TreeBuilder,
    index: TreeBuilder,
    /// The rows in arrival order, while they are few enough for a listpack or an intset, whose
    /// order must be preserved.
    compact: Option<Vec<u8>>,
}

impl Builder {
    /// An empty builder. `seed` is that of [`Collection::read`].
    #[must_use]
    pub fn new(kind: Kind, seed: u64) -> Self {
        let (rows, index) = (tree_config(kind, TABLE, seed), scores_config(kind, seed));
        let compact = matches!(kind, Kind::Hash | Kind::Set).then(Vec::new);
        Self { kind, seed, rows: TreeBuilder::new(rows), index: TreeBuilder::new(index), compact }
    }

    /// Appends the next slice.
    pub fn push(&mut self, in_index: bool, rows: &[u8]) {
        let tree = if in_index { &mut self.index } else { &mut self.rows };
        tree.push(rows);
        if !in_index {
            self.compact.take_if(|buffer| buffer.len() + rows.len() > COMPACT_PAGE_LEN_MAX);
            self.compact.iter_mut().for_each(|buffer| buffer.extend_from_slice(rows));
        }
    }

    /// Builds the collection after the last slice. `None` if the slices are malformed.
    #[must_use]
    pub fn finish(self, form: u8) -> Option<Collection> {
        let Self { kind, seed, rows, index, compact } = self;
        if let Some(rows) = compact.filter(|rows| !rows.is_empty()) {
            return Some(Collection::read(kind, seed, &[&[form], &rows[..]].concat()));
        }
        let scores = if index.levels.is_empty() { None } else { Some(index.finish()?) };
        // The pages of a set are ordered by hash, so it cannot be an intset, whatever form the
        // sender claims.
        let form = if kind == Kind::Set { TABLE } else { form };
        Some(Collection::of_trees(kind, form, seed, rows.finish()?, scores))
    }
}

/// Bulk-loads a tree from pages in ascending order.
#[derive(Debug)]
struct TreeBuilder {
    config: TreeConfig,
    /// The nodes that have no parent yet, by level: pages first, then branches.
    levels: Vec<Vec<Child>>,
    bytes: u64,
    memory: u64,
    is_in_order: bool,
}

impl TreeBuilder {
    fn new(config: TreeConfig) -> Self {
        Self { config, levels: Vec::new(), bytes: 0, memory: 0, is_in_order: true }
    }

    fn push(&mut self, rows: &[u8]) {
        for page in pages_of(self.config, &[rows], Side::End) {
            self.bytes += page.0.rows().len() as u64;
            self.add(0, Child::of(self.config, page));
        }
    }

    /// Appends a node to its level.
    fn add(&mut self, level: usize, node: Child) {
        if level == self.levels.len() {
            self.levels.push(Vec::with_capacity(CHILDREN_MAX));
        }
        if self.levels[level].len() == CHILDREN_MAX {
            let full = std::mem::take(&mut self.levels[level]);
            for branch in Child::branches(full, CHILDREN_MAX) {
                self.add(level + 1, branch);
            }
        }
        self.memory += node.own_memory() as u64;
        // Lookups rely on this order.
        self.is_in_order &= self.levels[level].last().is_none_or(|last| last.is_before(&node));
        self.levels[level].push(node);
    }

    fn finish(self) -> Option<Tree> {
        let Self { mut levels, bytes, mut memory, is_in_order, .. } = self;
        let mut branches = |nodes| {
            let branches = Child::branches(nodes, CHILDREN_MAX);
            memory += branches.iter().map(|branch| branch.own_memory() as u64).sum::<u64>();
            branches
        };
        let (mut top, mut below) = (levels.pop()?, Vec::new());
        for mut nodes in levels {
            nodes.append(&mut below);
            below = branches(nodes);
        }
        top.append(&mut below);
        while top.len() > 1 {
            top = branches(top);
        }
        let root = top.pop()?;
        is_in_order.then_some(Tree { root, bytes, memory })
    }
}
