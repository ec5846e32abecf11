//! The counted B+ tree over a collection's pages: each child has a row count and a separator key.
//!
//! The tree is copy-on-write: a snapshot shares its branches and pages, and an edit copies only the
//! path to the page that it touches. So cloning a collection of any size is O(1).

use core::cmp::Ordering;
use core::hash::Hasher;
use core::ops::RangeInclusive;
use std::sync::Arc;

use foldhash::SharedSeed;
use foldhash::quality::FoldHasher;

use crate::defragment::{ARC_HEADER_LEN, Allocation, Relocator, relocate, size_class};
use crate::page::{END, Page, PageOp, PageView, Side, pages_of};
use crate::row::{Layout, Row, Rows};

/// Maximum children of a branch.
pub(crate) const CHILDREN_MAX: usize = 64;
const CHILDREN_MIN: usize = CHILDREN_MAX / 4;
/// Longest page with many rows, including its marks. With the `Arc` header it takes 2 KiB.
pub(crate) const PAGE_LEN_MAX: usize = 2032;
/// Longer names are compared with `memcmp`.
const SHORT_NAME_LEN_MAX: usize = 64;

/// The sort order of the pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Position,
    Hash,
    Score,
    Name,
}

/// The row encoding and ordering of a tree.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TreeConfig {
    pub(crate) layout: Layout,
    pub(crate) order: Order,
    /// A secret seed, to resist hash flooding.
    pub(crate) seed: u64,
    /// A longer page is split, unless it has only a few long rows.
    pub(crate) page_len_max: usize,
    /// Whether integers are kept in ascending order within a page.
    pub(crate) is_intset: bool,
}

impl TreeConfig {
    /// The hash that selects a row's page, if pages are ordered by hash.
    #[inline]
    pub(crate) fn hash_of(self, row: &Row<'_>) -> u32 {
        match (self.order, self.layout) {
            (Order::Hash, Layout::Scores) => stored_hash(row),
            (Order::Hash, _) => hash(self.seed, row.name),
            _ => 0,
        }
    }

    /// The seek target for a member, a field or a name.
    #[inline]
    pub(crate) fn seek_to<'a>(self, row: &'a Row<'a>) -> Seek<'a> {
        match self.order {
            Order::Hash => Seek::Hash(self.hash_of(row)),
            _ => Seek::Row(self.separator_head(row), row),
        }
    }

    /// The head of a row's separator.
    #[inline]
    fn separator_head(self, row: &Row<'_>) -> u128 {
        match self.order {
            Order::Position => 0,
            Order::Hash => self.hash_of(row).into(),
            Order::Score => join(score_sort_key(row.score), first_word(row.name)),
            Order::Name => two_words(row.name, 0),
        }
    }

    /// The bytes of a row's name that follow those in the head of its separator.
    fn separator_tail(self, row: &Row<'_>) -> u128 {
        match self.order {
            Order::Position | Order::Hash => 0,
            Order::Score => two_words(row.name, 8),
            Order::Name => two_words(row.name, 16),
        }
    }
}

#[inline]
fn join(high: u64, low: u64) -> u128 {
    u128::from(high) << 64 | u128::from(low)
}

/// Like [`first_word`], for the sixteen bytes from `start` on.
#[inline]
fn two_words(bytes: &[u8], start: usize) -> u128 {
    let word = |start| first_word(bytes.get(start..).unwrap_or_default());
    join(word(start), word(start + 8))
}

/// The first eight bytes, padded with zeroes, as an integer with the same ordering.
#[inline]
pub(crate) fn first_word(bytes: &[u8]) -> u64 {
    let widen = |half: &[u8; 4]| u64::from(u32::from_be_bytes(*half));
    match (bytes.first_chunk(), bytes.first_chunk().zip(bytes.last_chunk())) {
        (Some(word), _) => u64::from_be_bytes(*word),
        // The two halves overlap.
        (_, Some((head, tail))) => widen(head) << 32 | widen(tail) << (64 - 8 * bytes.len()),
        _ => (1..).zip(bytes).map(|(at, byte)| u64::from(*byte) << (64 - 8 * at)).sum(),
    }
}

/// The order of the rows of a sorted set or a stream.
#[inline(always)]
pub(crate) fn compare(order: Order, one: &Row<'_>, other: &Row<'_>) -> Ordering {
    let by_name = || compare_names(one.name, other.name);
    match order {
        Order::Score => {
            let order = one.score.partial_cmp(&other.score).expect("no score is NaN");
            order.then_with(by_name)
        }
        _ => by_name(),
    }
}

/// Compares bytewise. For short names, a call of `memcmp` would take longer.
#[inline]
fn compare_names(mut one: &[u8], mut other: &[u8]) -> Ordering {
    while let (Some((a, one_rest)), Some((b, other_rest))) =
        (one.split_first_chunk(), other.split_first_chunk())
    {
        if a != b {
            return u64::from_be_bytes(*a).cmp(&u64::from_be_bytes(*b));
        }
        if one_rest.len() > SHORT_NAME_LEN_MAX {
            return one_rest.cmp(other_rest);
        }
        (one, other) = (one_rest, other_rest);
    }
    one.iter().cmp(other)
}

/// Maps a score to an integer with the same ordering.
pub(crate) fn score_sort_key(score: f64) -> u64 {
    // Adding 0.0 normalises -0.0, so that both zeroes have the same bits.
    let bits = (score + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

/// The member's hash, stored in a row of a sorted set's member-to-score index.
pub(crate) fn stored_hash(row: &Row<'_>) -> u32 {
    row.name.first_chunk().map_or(0, |hash| u32::from_le_bytes(*hash))
}

/// The likely position of a hash among uniform ones, which fill `range` at positions 0 to `last`.
#[inline]
pub(crate) fn interpolate(hash: u32, range: RangeInclusive<u32>, last: usize) -> usize {
    // Dividing 64-bit integers takes several times as long on older CPUs.
    let above_start = |hash: u32| hash.saturating_sub(*range.start()) as f32;
    last.min((above_start(hash) / above_start(*range.end()) * last as f32) as usize)
}

/// The hash of a name.
#[inline]
pub(crate) fn hash(seed: u64, name: &[u8]) -> u32 {
    (wide_hash(seed, name) >> 32) as u32
}

#[inline]
pub(crate) fn wide_hash(seed: u64, name: &[u8]) -> u64 {
    let mut hasher = FoldHasher::with_seed(seed, SharedSeed::global_fixed());
    hasher.write(name);
    hasher.finish()
}

/// The lower bound of a child's rows: a hash, a score with a member prefix, or a name prefix. No
/// row of the child has a lower separator, and no preceding row a higher one. The first child of a
/// branch is exempt: it takes all rows from the branch's own separator on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Separator {
    head: u128,
    /// Without it, a search among equal scores and a prefix such as `user:000` would read a page
    /// for each comparison.
    tail: u128,
}

#[derive(Clone, Debug)]
pub(crate) struct Child {
    separator: Separator,
    pub(crate) rows: u64,
    node: Node,
}

#[derive(Clone, Debug)]
enum Node {
    Page(Page),
    Branch(Arc<Vec<Child>>),
}

/// The target of a descent through the tree.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Seek<'a> {
    /// The row with this rank.
    Rank(u64),
    /// Between the row with this rank and the one before it.
    Before(u64),
    Hash(u32),
    /// The first row of a sorted set or a stream that is not before this one, which comes with the
    /// head of its separator.
    Row(u128, &'a Row<'a>),
}

/// The page that a descent reached.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FoundPage<'a> {
    pub(crate) page: PageView<'a>,
    /// The number of its rows, unless it is a flat collection.
    pub(crate) len: Option<u64>,
    /// How many rows come before the page.
    pub(crate) before: u64,
    /// The hash at which the next page begins.
    pub(crate) next: Option<u32>,
}

/// What an edit changed in the tree's totals.
#[derive(Debug, Default)]
struct Delta {
    rows: i64,
    bytes: i64,
    memory: i64,
    side: Option<Side>,
}

#[derive(Clone, Debug)]
pub(crate) struct Tree {
    pub(crate) root: Child,
    /// Length of all rows.
    pub(crate) bytes: u64,
    /// The memory of pages and branches.
    pub(crate) memory: u64,
}

impl Tree {
    /// Builds a tree from encoded rows. They must be in order, except in a set or a hash.
    pub(crate) fn of(config: TreeConfig, rows: &[u8]) -> Self {
        if rows.len() <= config.page_len_max {
            let mut read = Rows { layout: config.layout, rest: rows };
            let count = read.advance(usize::MAX) as u64;
            let page = Page::only(config, &rows[..rows.len() - read.rest.len()], count);
            let separator = Separator::default();
            return Self::with_root(Child { separator, rows: count, node: Node::Page(page) });
        }
        Self::of_runs(config, &[rows])
    }

    /// Like [`Tree::of`], for rows that are not contiguous and exceed `page_len_max`.
    pub(crate) fn of_runs(config: TreeConfig, runs: &[&[u8]]) -> Self {
        let pages = pages_of(config, runs, Side::End).into_iter();
        let mut children: Vec<Child> = pages.map(|page| Child::of(config, page)).collect();
        if children.is_empty() {
            return Self::of(config, b"");
        }
        while children.len() > 1 {
            children = Child::branches(children, CHILDREN_MAX);
        }
        Self::with_root(children.remove(0))
    }

    fn with_root(root: Child) -> Self {
        let (bytes, memory) = root.sizes();
        Self { root, bytes, memory }
    }

    /// Applies `op` to the page that `seek` selects. Returns the change in the number of rows.
    pub(crate) fn change(&mut self, config: TreeConfig, seek: Seek<'_>, op: PageOp<'_>) -> i64 {
        let mut delta = Delta::default();
        let new_siblings = self.root.change(config, seek, op, &mut delta);
        if !new_siblings.is_empty() {
            delta.memory += own_memory(&new_siblings);
            let mut children = vec![self.root.clone()];
            children.extend(new_siblings);
            while children.len() > 1 {
                children = Child::branches(children, CHILDREN_MAX);
                delta.memory += own_memory(&children);
            }
            self.root = children.remove(0);
        }
        while let Node::Branch(children) = &mut self.root.node
            && children.len() == 1
        {
            let only = Arc::make_mut(children).remove(0);
            delta.memory -= self.root.own_memory() as i64;
            self.root = only;
        }
        self.bytes = self.bytes.saturating_add_signed(delta.bytes);
        self.memory = self.memory.saturating_add_signed(delta.memory);
        delta.rows
    }

    /// Frees about `bytes` from the end of the tree, except for shared nodes. Returns the number of
    /// bytes freed; 0 when nothing is left.
    pub(crate) fn free_step(&mut self, bytes: usize) -> usize {
        let mut total_freed = 0;
        while total_freed < bytes && self.memory > 0 {
            let freed =
                self.root.pop().map_or(self.memory, |memory| self.memory.min(memory as u64));
            self.memory -= freed;
            total_freed += freed as usize;
        }
        total_freed
    }
}

fn own_memory(children: &[Child]) -> i64 {
    children.iter().map(|child| child.own_memory() as i64).sum()
}

impl Child {
    pub(crate) fn of(config: TreeConfig, (page, rows): (Page, u64)) -> Self {
        let first = Rows { layout: config.layout, rest: page.rows() }.next().unwrap_or_default();
        let (head, tail) = (config.separator_head(&first), config.separator_tail(&first));
        Self { separator: Separator { head, tail }, rows, node: Node::Page(page) }
    }

    /// Puts children into branches of up to `count_max`.
    pub(crate) fn branches(children: Vec<Self>, count_max: usize) -> Vec<Self> {
        let (mut branches, mut children) = (Vec::new(), children.into_iter().peekable());
        while let Some(first) = children.peek() {
            let separator = first.separator;
            let group: Vec<Self> = children.by_ref().take(count_max).collect();
            let rows = group.iter().map(|child| child.rows).sum();
            branches.push(Self { separator, rows, node: Node::Branch(Arc::new(group)) });
        }
        branches
    }

    /// Whether all rows are in one page.
    pub(crate) fn is_page(&self) -> bool {
        matches!(self.node, Node::Page(_))
    }

    /// Memory of the page, or of the branch excluding its descendants.
    pub(crate) fn own_memory(&self) -> usize {
        match &self.node {
            Node::Page(page) => page.memory(),
            Node::Branch(children) => {
                size_class(children.capacity() * size_of::<Self>())
                    + size_class(ARC_HEADER_LEN + size_of::<Vec<Self>>())
            }
        }
    }

    /// Whether `next` may follow this node in the tree's order.
    pub(crate) fn is_before(&self, next: &Self) -> bool {
        self.separator <= next.separator
    }

    /// Appends pages, starting with the one whose first row has rank `from`, until `out` is `len`
    /// bytes long. Returns their number of rows.
    pub(crate) fn copy_pages(&self, mut from: u64, len: usize, out: &mut Vec<u8>) -> u64 {
        match &self.node {
            Node::Page(page) => {
                out.extend_from_slice(page.rows());
                self.rows
            }
            Node::Branch(children) => {
                let mut rows = 0;
                for child in children.iter() {
                    if from >= child.rows {
                        from -= child.rows;
                    } else if rows == 0 || out.len() < len {
                        rows += child.copy_pages(std::mem::take(&mut from), len, out);
                    }
                }
                rows
            }
        }
    }

    /// Length of all rows, and the memory that they take.
    pub(crate) fn sizes(&self) -> (u64, u64) {
        let own_bytes = self.own_memory() as u64;
        match &self.node {
            Node::Page(page) => (page.rows().len() as u64, own_bytes),
            Node::Branch(children) => {
                let below = children.iter().map(Self::sizes);
                below.fold((0, own_bytes), |sum, (bytes, memory)| (sum.0 + bytes, sum.1 + memory))
            }
        }
    }

    /// Visits the allocations from the page with the row of this rank on, at least that page.
    /// Returns the rank at which to continue.
    pub(crate) fn defragment(&mut self, from: u64, relocator: &mut impl Relocator) -> u64 {
        let branch = match &mut self.node {
            Node::Page(page) => {
                page.defragment(relocator);
                return self.rows;
            }
            Node::Branch(branch) => branch,
        };
        if from == 0 && Arc::strong_count(branch) == 1 {
            let copy = |it: &mut Arc<Vec<Self>>| Arc::new(std::mem::take(Arc::make_mut(it)));
            relocate(branch, Allocation::of_arc, copy, relocator);
        }
        let Some(children) = Arc::get_mut(branch) else { return self.rows };
        if from == 0 {
            let copy = |old: &mut Vec<Self>| {
                let mut new = Vec::with_capacity(old.capacity());
                new.append(old);
                new
            };
            relocate(children, Allocation::of_vec, copy, relocator);
        }
        let mut before = 0;
        for child in children {
            if before > from && relocator.is_exhausted() {
                break;
            }
            if before + child.rows > from {
                let done = child.defragment(from.saturating_sub(before), relocator);
                if done < child.rows {
                    return before + done;
                }
            }
            before += child.rows;
        }
        before
    }

    /// Removes the last page. Returns its memory; `None` if this is the last one.
    fn pop(&mut self) -> Option<usize> {
        let Node::Branch(children) = &mut self.node else { return None };
        // Shared nodes are not freed here.
        let children = Arc::get_mut(children)?;
        let last = children.last_mut()?;
        if let Some(memory) = last.pop() {
            return Some(memory);
        }
        let memory = last.own_memory();
        children.pop();
        Some(memory)
    }

    /// Selects the child that contains the target, among `children` with `rows` rows in total.
    /// Returns its index and the target relative to it.
    #[inline(always)]
    fn choose_child<'a>(
        config: TreeConfig,
        rows: u64,
        children: &[Self],
        seek: Seek<'a>,
    ) -> (usize, Seek<'a>) {
        let last = children.len() - 1;
        match seek {
            Seek::Rank(rank) | Seek::Before(rank) => {
                let inserts = u64::from(matches!(seek, Seek::Before(_)));
                // Most ranks are near one of the ends.
                let (mut at, mut first) = (0, 0);
                if rank <= rows / 2 {
                    while at < last && rank >= first + children[at].rows + inserts {
                        first += children[at].rows;
                        at += 1;
                    }
                } else {
                    (at, first) = (last, rows - children[last].rows);
                    while at > 0 && rank < first + inserts {
                        at -= 1;
                        first -= children[at].rows;
                    }
                }
                let rank = rank - first;
                (at, if inserts == 0 { Seek::Rank(rank) } else { Seek::Before(rank) })
            }
            Seek::Hash(hash) => {
                // Hashes are uniform, so interpolation search is nearly exact. Binary search would
                // touch more cache lines.
                let hash_at = |at: usize| children[at].separator.head as u32;
                let mut at = interpolate(hash, hash_at(0)..=hash_at(last), last);
                while at < last && hash_at(at + 1) <= hash {
                    at += 1;
                }
                while at > 0 && hash_at(at) > hash {
                    at -= 1;
                }
                (at, seek)
            }
            Seek::Row(head, row) => (Self::child_of_row(config, children, head, row), seek),
        }
    }

    /// The index of the last child that does not begin after `row`, or 0.
    fn child_of_row(config: TreeConfig, children: &[Self], head: u128, row: &Row<'_>) -> usize {
        // Two rounds of independent comparisons, whose cache misses overlap.
        let stride = CHILDREN_MAX.isqrt();
        let begins = |child: &&Self| child.separator.head <= head;
        let coarse = stride * children.iter().skip(stride).step_by(stride).filter(begins).count();
        let at = coarse + children[coarse + 1..].iter().take(stride - 1).filter(begins).count();
        if at == 0 || children[at].separator.head < head {
            return at;
        }
        let separator = Separator { head, tail: config.separator_tail(row) };
        children[1..=at].partition_point(|child| match child.separator.cmp(&separator) {
            Ordering::Equal => compare(config.order, &child.first(config.layout), row).is_le(),
            order => order.is_lt(),
        })
    }

    /// The first row of this subtree.
    pub(crate) fn first(&self, layout: Layout) -> Row<'_> {
        let mut at = self;
        loop {
            match &at.node {
                Node::Page(page) => {
                    return Rows { layout, rest: page.rows() }.next().unwrap_or_default();
                }
                Node::Branch(children) => at = &children[0],
            }
        }
    }

    /// The rows of the page that `seek` selects.
    #[inline]
    pub(crate) fn rows_at<'t>(&'t self, config: TreeConfig, mut seek: Seek<'_>) -> PageView<'t> {
        let mut at = self;
        loop {
            match &at.node {
                Node::Page(page) => return page.view(),
                Node::Branch(children) => {
                    let (chosen, rest) = Self::choose_child(config, at.rows, children, seek);
                    (at, seek) = (&children[chosen], rest);
                }
            }
        }
    }

    /// The page that `seek` selects, and the target relative to that page.
    #[inline]
    pub(crate) fn page<'t, 'w>(
        &'t self,
        config: TreeConfig,
        mut seek: Seek<'w>,
    ) -> (FoundPage<'t>, Seek<'w>) {
        let (mut at, mut before, mut next) = (self, 0, None);
        loop {
            match &at.node {
                Node::Page(page) => {
                    let found = FoundPage { page: page.view(), len: Some(at.rows), before, next };
                    return (found, seek);
                }
                Node::Branch(children) => {
                    let (chosen, rest) = Self::choose_child(config, at.rows, children, seek);
                    let rows_of = |some: &[Self]| some.iter().map(|child| child.rows).sum::<u64>();
                    before += match (seek, rest) {
                        (Seek::Rank(rank), Seek::Rank(rest)) => rank - rest,
                        _ if chosen <= children.len() / 2 => rows_of(&children[..chosen]),
                        _ => at.rows - rows_of(&children[chosen..]),
                    };
                    let after = children.get(chosen + 1).map(|child| child.separator.head as u32);
                    (at, seek, next) = (&children[chosen], rest, after.or(next));
                }
            }
        }
    }

    /// Applies `op` to the page that `seek` selects. Returns the nodes split off, to be inserted
    /// after this one.
    fn change(
        &mut self,
        config: TreeConfig,
        seek: Seek<'_>,
        op: PageOp<'_>,
        delta: &mut Delta,
    ) -> Vec<Self> {
        let memory = self.own_memory() as i64;
        let new_siblings = match &mut self.node {
            Node::Page(page) => {
                let op = with_page_rank(seek, op, self.rows);
                let Some(splice) = op.splice(config, page.view()) else { return Vec::new() };
                (delta.rows, delta.side) = (splice.added as i64, Some(page.side_of(&splice)));
                delta.bytes = splice.bytes.len() as i64 - splice.span.len() as i64;
                let pages =
                    page.change(config, &splice, self.rows.saturating_add_signed(delta.rows));
                match pages.is_empty() {
                    true => Vec::new(),
                    false => pages.into_iter().map(|page| Self::of(config, page)).collect(),
                }
            }
            Node::Branch(children) => {
                let (chosen, seek) = Self::choose_child(config, self.rows, children, seek);
                let children = Arc::make_mut(children);
                let new_siblings = children[chosen].change(config, seek, op, delta);
                if !new_siblings.is_empty() {
                    delta.memory += own_memory(&new_siblings);
                    children.splice(chosen + 1..chosen + 1, new_siblings);
                }
                Self::rebalance(config, children, chosen, delta);
                if children.len() > CHILDREN_MAX {
                    let kept = match delta.side {
                        Some(Side::End) => CHILDREN_MAX,
                        Some(Side::Start) => children.len() - CHILDREN_MAX,
                        _ => children.len() / 2,
                    };
                    let rest = children.split_off(kept);
                    children.shrink_to_fit();
                    Self::branches(rest, CHILDREN_MAX)
                } else {
                    Vec::new()
                }
            }
        };
        self.rows = self.rows.saturating_add_signed(delta.rows);
        self.rows -= new_siblings.iter().map(|child| child.rows).sum::<u64>();
        delta.memory += self.own_memory() as i64 - memory;
        new_siblings
    }

    /// Removes an empty child, or merges a small one with its neighbour.
    fn rebalance(config: TreeConfig, children: &mut Vec<Self>, at: usize, delta: &mut Delta) {
        if children.len() == 1 {
            return;
        }
        if children[at].rows == 0 {
            delta.memory -= children.remove(at).sizes().1 as i64;
            return;
        }
        let is_small = match &children[at].node {
            Node::Page(page) => page.is_small(),
            Node::Branch(below) => below.len() < CHILDREN_MIN,
        };
        if !is_small {
            return;
        }
        let left = at.saturating_sub(1);
        let [one, next] = &mut children[left..left + 2] else { return };
        let own_bytes = (one.own_memory() + next.own_memory()) as i64;
        let joined = match (&mut one.node, &next.node) {
            (Node::Page(page), Node::Page(other)) => {
                page.try_merge(config, other, [one.rows, next.rows])
            }
            (Node::Branch(below), Node::Branch(others)) => {
                let below_len = below.len();
                let fits = below_len + others.len() <= CHILDREN_MAX / 4 * 3;
                if fits {
                    let below = Arc::make_mut(below);
                    below.extend_from_slice(others);
                    below[below_len].separator = next.separator;
                }
                fits
            }
            _ => false,
        };
        if joined {
            one.rows += next.rows;
            delta.memory += one.own_memory() as i64 - own_bytes;
            children.remove(left + 1);
        }
    }
}

/// Fills in the operation's rank within a page of `rows` rows, if the page was selected by rank.
fn with_page_rank<'a>(seek: Seek<'_>, op: PageOp<'a>, rows: u64) -> PageOp<'a> {
    match (seek, op) {
        (Seek::Before(rank), PageOp::Insert(_, row)) if rank == rows => PageOp::Insert(END, row),
        (Seek::Before(rank), PageOp::Insert(_, row)) => PageOp::Insert(rank as usize, row),
        (Seek::Rank(rank), PageOp::Cut(_, count)) => PageOp::Cut(rank as usize, count),
        _ => op,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_word_is_padded_with_zeroes() {
        for len in 0..=9 {
            let padded = std::array::from_fn(|at| if at < len { at as u8 + 1 } else { 0 });
            assert_eq!(first_word(&[1, 2, 3, 4, 5, 6, 7, 8, 9][..len]), u64::from_be_bytes(padded));
        }
    }
}
