//! Moves the heap allocations of a collection, a few at a time, so that the allocator can free the
//! pages that they pin.

use std::sync::Arc;

use crate::collection::Collection;

/// Length of the reference counts at the start of an `Arc` allocation.
pub(crate) const ARC_HEADER_LEN: usize = 2 * size_of::<usize>();

/// A block of heap memory.
#[derive(Clone, Copy, Debug)]
pub struct Allocation {
    /// Its start address.
    pub address: usize,
    /// Its length, rounded up to the allocator's size class.
    pub len: usize,
}

impl Allocation {
    pub(crate) fn of_arc<T: ?Sized>(arc: &Arc<T>) -> Self {
        let address = Arc::as_ptr(arc).addr() - ARC_HEADER_LEN;
        Self { address, len: size_class(ARC_HEADER_LEN + size_of_val(&**arc)) }
    }

    pub(crate) fn of_vec<T>(vec: &Vec<T>) -> Self {
        Self { address: vec.as_ptr().addr(), len: size_class(vec.capacity() * size_of::<T>()) }
    }
}

/// The size that allocators round `len` up to: they have four size classes per doubling.
pub(crate) fn size_class(len: usize) -> usize {
    len.next_multiple_of((len.next_power_of_two() / 8).max(ARC_HEADER_LEN))
}

/// Decides which allocations move.
pub trait Relocator {
    /// Visits an allocation. Returns whether it should move.
    fn visit(&mut self, allocation: Allocation) -> bool;

    /// Receives the old and the new location of an allocation that has moved.
    fn moved(&mut self, from: Allocation, to: Allocation);

    /// Whether this step's work budget is exhausted.
    fn is_exhausted(&self) -> bool;
}

/// Replaces `value` with the result of `copy`, if the relocator decides to move its allocation.
pub(crate) fn relocate<T>(
    value: &mut T,
    allocation: impl Fn(&T) -> Allocation,
    copy: impl FnOnce(&mut T) -> T,
    relocator: &mut impl Relocator,
) {
    let from = allocation(value);
    if relocator.visit(from) {
        *value = copy(value);
        relocator.moved(from, allocation(value));
    }
}

/// Visits the allocations of a collection from `cursor` on, which is 0 at first. Returns where to
/// continue; `None` at the end. Shared allocations stay in place. Neither the rows nor
/// [`Collection::memory`] change.
pub fn defragment(
    collection: &mut Arc<Collection>,
    cursor: u64,
    relocator: &mut impl Relocator,
) -> Option<u64> {
    if cursor == 0 && Arc::strong_count(collection) == 1 {
        relocate(collection, Allocation::of_arc, |it| Arc::new(Collection::clone(it)), relocator);
    }
    let Collection { tree, scores, .. } = Arc::get_mut(collection)?;
    // The cursor counts the rows of both trees.
    let mut before = 0;
    for tree in [Some(tree), scores.as_mut()].into_iter().flatten() {
        let (from, rows) = (cursor.saturating_sub(before), tree.root.rows);
        if from < rows {
            let done = tree.root.defragment(from, relocator);
            if done < rows {
                return Some(before + done);
            }
        }
        before += rows;
    }
    None
}
