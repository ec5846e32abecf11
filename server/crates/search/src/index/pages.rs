//! An array that grows and shrinks by pages, without moving its elements.

use std::ops::{Index, IndexMut};

use super::Number;

const PAGE_LEN: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Pages<T>(Vec<Box<[T; PAGE_LEN]>>);

impl<T: Default> Pages<T> {
    /// Gives it the pages for `len` elements. New elements have their default value.
    pub(super) fn resize(&mut self, len: Number) {
        let pages = (len as usize).div_ceil(PAGE_LEN);
        self.0.resize_with(pages, || Box::new(std::array::from_fn(|_| T::default())));
    }

    /// Its memory, without what the elements own.
    pub(super) fn bytes(&self) -> usize {
        self.0.len() * (PAGE_LEN * size_of::<T>() + 2 * size_of::<usize>())
    }
}

impl<T> Index<Number> for Pages<T> {
    type Output = T;

    #[inline]
    fn index(&self, number: Number) -> &T {
        &self.0[number as usize / PAGE_LEN][number as usize % PAGE_LEN]
    }
}

impl<T> IndexMut<Number> for Pages<T> {
    fn index_mut(&mut self, number: Number) -> &mut T {
        &mut self.0[number as usize / PAGE_LEN][number as usize % PAGE_LEN]
    }
}
