//! A cell through which an owner lends a value to one thread at a time.

#![allow(unsafe_code, reason = "a box moves between threads through an atomic pointer")]

use std::marker::PhantomData;
use std::ptr;
use std::sync::Mutex;

use velodrome_ids::ShardId;

use crate::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use crate::atomic::{AtomicBool, AtomicPtr, AtomicU8, fence};
use crate::{AtomicShardSet, ShardSet};

/// An owner that has missed its value this often gets it before any borrower. Until then others may
/// use it, because a woken thread can take long to run.
const RECALLS_MAX: u8 = 3;

/// Holds a value while no thread uses it. No method waits: a thread that finds the cell empty
/// registers, and the one that fills it learns whom to wake.
#[derive(Debug)]
pub struct LoanCell<T> {
    /// Null, or a pointer from `Box::into_raw` that no thread has a copy of.
    value: AtomicPtr<T>,
    /// The owner kept the value when it last had the choice.
    is_withheld: AtomicBool,
    /// How often in a row the owner has found the value on loan.
    recalls: AtomicU8,
    waiters: AtomicShardSet,
    /// Like a mutex, the cell is `Sync` only if `T` is `Send`.
    owns: PhantomData<Mutex<Box<T>>>,
}

/// Why a value cannot be borrowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unavailable {
    /// Another thread uses it, or the owner is about to.
    Busy,
    /// The owner does not lend it at present.
    Withheld,
}

/// The threads to wake at the end of a loan.
#[derive(Clone, Copy, Debug)]
pub struct Returned {
    /// The owner waits in order to [`LoanCell::recall`] the value.
    pub is_recalled: bool,
    /// The shards that have called [`LoanCell::wait`].
    pub waiters: ShardSet,
}

impl<T> Default for LoanCell<T> {
    /// An empty cell: the owner has the value.
    fn default() -> Self {
        Self {
            value: AtomicPtr::new(ptr::null_mut()),
            is_withheld: AtomicBool::new(true),
            recalls: AtomicU8::new(0),
            waiters: AtomicShardSet::default(),
            owns: PhantomData,
        }
    }
}

impl<T> LoanCell<T> {
    /// The owner offers the value. Returns the shards to wake.
    #[inline]
    pub fn lend(&self, value: Box<T>) -> ShardSet {
        self.is_withheld.store(false, Relaxed);
        self.give_back(value).waiters
    }

    /// The owner keeps the value. Returns the shards to wake, which must do without it.
    pub fn withhold(&self) -> ShardSet {
        if self.is_withheld.load(Relaxed) {
            return self.waiters.take();
        }
        self.is_withheld.store(true, Relaxed);
        fence(SeqCst);
        self.waiters.take()
    }

    /// The owner takes the value back. If it is on loan, the borrower learns that the owner waits.
    #[inline]
    pub fn recall(&self) -> Option<Box<T>> {
        let value = self.take().or_else(|| {
            self.recalls.store(self.recalls.load(Relaxed).saturating_add(1), Relaxed);
            fence(SeqCst);
            self.take()
        })?;
        self.recalls.store(0, Relaxed);
        Some(value)
    }

    /// Whether the value is in the cell.
    #[inline]
    pub fn is_filled(&self) -> bool {
        !self.value.load(Relaxed).is_null()
    }

    /// Begins a loan.
    ///
    /// # Errors
    /// If the value is not on offer.
    #[inline]
    pub fn borrow(&self) -> Result<Box<T>, Unavailable> {
        self.availability()?;
        self.take().ok_or(Unavailable::Busy)
    }

    /// Ends a loan.
    #[inline]
    pub fn give_back(&self, value: Box<T>) -> Returned {
        let before = self.value.swap(Box::into_raw(value), Release);
        assert!(before.is_null(), "a cell has one value");
        fence(SeqCst);
        Returned { is_recalled: self.recalls.load(Relaxed) > 0, waiters: self.waiters.take() }
    }

    /// Registers a shard to be woken when the value is next put into the cell or withheld. Returns
    /// false if it is no longer busy, in which case that may never happen.
    pub fn wait(&self, shard: ShardId) -> bool {
        self.waiters.insert(shard);
        fence(SeqCst);
        self.availability() == Err(Unavailable::Busy)
    }

    /// Whether a loan could begin now. It only reads, so the cache line stays with its user.
    ///
    /// # Errors
    /// If the value is not on offer.
    #[inline]
    pub fn availability(&self) -> Result<(), Unavailable> {
        if self.is_withheld.load(Relaxed) {
            Err(Unavailable::Withheld)
        } else if self.recalls.load(Relaxed) >= RECALLS_MAX || !self.is_filled() {
            Err(Unavailable::Busy)
        } else {
            Ok(())
        }
    }

    #[inline]
    fn take(&self) -> Option<Box<T>> {
        let value = self.value.swap(ptr::null_mut(), Acquire);
        // SAFETY: the pointer comes from `Box::into_raw`, and the swap has removed its only copy.
        (!value.is_null()).then(|| unsafe { Box::from_raw(value) })
    }
}

impl<T> Drop for LoanCell<T> {
    fn drop(&mut self) {
        drop(self.take());
    }
}

#[cfg(test)]
mod tests {
    use loom::cell::Cell;
    use loom::sync::Arc;
    use loom::thread;

    use super::*;

    /// Loom fails a test in which two threads use such a value without synchronisation.
    type Value = Cell<u32>;

    /// Borrows the value, changes it and gives it back.
    fn use_once(cell: &LoanCell<Value>) -> Option<Returned> {
        let value = cell.borrow().ok()?;
        value.set(value.get() + 1);
        Some(cell.give_back(value))
    }

    fn spawn<R: Send + 'static>(
        cell: &Arc<LoanCell<Value>>,
        run: fn(&LoanCell<Value>) -> R,
    ) -> thread::JoinHandle<R> {
        let cell = cell.clone();
        thread::spawn(move || run(&cell))
    }

    #[test]
    fn each_borrower_sees_the_changes_of_the_one_before() {
        loom::model(|| {
            let cell = Arc::new(LoanCell::default());
            cell.lend(Box::new(Value::new(0)));
            let other = spawn(&cell, use_once);
            let loans = [use_once(&cell), other.join().unwrap()].iter().flatten().count();
            assert!(loans > 0);
            assert_eq!(cell.recall().expect("it was given back").get(), loans as u32);
        });
    }

    #[test]
    fn an_owner_that_must_wait_is_woken_and_comes_first() {
        loom::model(|| {
            let cell = Arc::new(LoanCell::default());
            cell.lend(Box::new(Value::new(0)));
            let borrower = spawn(&cell, use_once);
            let value = (0..RECALLS_MAX).find_map(|_| cell.recall()).inspect(|value| value.set(9));
            let returned = borrower.join().unwrap();
            if value.is_none() {
                assert!(returned.expect("it had the value").is_recalled);
                assert_eq!(cell.borrow().err(), Some(Unavailable::Busy));
                assert_eq!(cell.recall().expect("it was given back").get(), 1);
            }
        });
    }

    #[test]
    fn a_waiter_is_woken_whether_the_value_is_lent_or_withheld() {
        for lends in [true, false] {
            loom::model(move || {
                let cell = Arc::new(LoanCell::default());
                cell.lend(Box::new(Value::new(0)));
                let value = cell.recall().expect("it is not on loan");
                let waiter = spawn(&cell, |cell| cell.wait(ShardId::new(3)));
                let mut woken = if lends { cell.lend(value) } else { cell.withhold() };
                assert!(!waiter.join().unwrap() || woken.next() == Some(ShardId::new(3)));
            });
        }
    }
}
