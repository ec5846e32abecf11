//! Work on many rows, in bounded steps.
//!
//! Work on more than [`SHORT_ROWS_MAX`] rows pauses before each step: its future wakes itself and
//! returns `Pending`, so that an event loop can serve other clients in between. Shorter work never
//! pauses. Callers that cannot wait use [`complete`].

use std::cmp::Ordering;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

/// The most rows that a command handles without a pause.
pub const SHORT_ROWS_MAX: usize = 2048;
/// Rows between two pauses. The costliest, in `GEOSEARCH WITHCOORD`, take about a microsecond.
pub const ROWS_PER_STEP: usize = 256;
/// Rows that [`sort_by`] sorts at once, before it merges them.
const RUN_LEN: usize = 512;
/// Elements that `zeroed` writes between two pauses: a few page faults.
const ZEROES_PER_STEP: usize = 4096;

/// Runs work that waits for nothing but its own pauses.
#[inline]
pub fn complete<T>(work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    loop {
        if let Poll::Ready(result) = work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return result;
        }
    }
}

/// Visits items until `visit` fails. `total_len` is the number of rows of the whole task, of which
/// these may be a part. Each item must take bounded time to produce, so filter in `visit`.
///
/// # Errors
/// The first error of `visit`.
pub async fn try_for_each<T, E>(
    total_len: usize,
    mut items: impl Iterator<Item = T>,
    mut visit: impl FnMut(T) -> Result<(), E>,
) -> Result<(), E> {
    let step_len = if total_len > SHORT_ROWS_MAX { ROWS_PER_STEP } else { usize::MAX };
    loop {
        pause_if_long(total_len).await;
        for _ in 0..step_len {
            let Some(item) = items.next() else { return Ok(()) };
            visit(item)?;
        }
    }
}

/// Like [`try_for_each`], for a `visit` that cannot fail.
pub async fn for_each<T>(
    total_len: usize,
    items: impl Iterator<Item = T>,
    mut visit: impl FnMut(T),
) {
    let visit = |item| {
        visit(item);
        Ok::<(), Infallible>(())
    };
    let Ok(()) = try_for_each(total_len, items, visit).await;
}

/// Like `vec![0; len]`, but spreads the page faults over several steps.
pub async fn zeroed<T: Copy + Default>(len: usize) -> Vec<T> {
    let mut zeroes = Vec::with_capacity(len);
    while zeroes.len() < len {
        pause_if_long(len).await;
        zeroes.resize(len.min(zeroes.len() + ZEROES_PER_STEP), T::default());
    }
    zeroes
}

/// A stable sort.
pub async fn sort_by<T: Copy>(items: &mut Vec<T>, compare: impl Fn(&T, &T) -> Ordering) {
    let len = items.len();
    let mut run_len = if len > SHORT_ROWS_MAX { RUN_LEN } else { SHORT_ROWS_MAX };
    for run in items.chunks_mut(run_len) {
        pause_if_long(len).await;
        run.sort_by(&compare);
    }
    let mut merged = Vec::new();
    while run_len < len {
        merged.clear();
        merged.reserve_exact(len);
        for pair in items.chunks(2 * run_len) {
            let (mut left, mut right) = pair.split_at(run_len.min(pair.len()));
            let take_least = |_| {
                let side = match (left.first(), right.first()) {
                    (Some(one), Some(other)) if compare(other, one).is_ge() => &mut left,
                    (_, Some(_)) => &mut right,
                    (_, None) => &mut left,
                };
                merged.extend(side.split_off_first());
            };
            for_each(len, 0..pair.len(), take_least).await;
        }
        std::mem::swap(items, &mut merged);
        run_len *= 2;
    }
}

/// Pauses before a step of a task with `total_len` rows, unless the task is short.
#[inline]
pub async fn pause_if_long(total_len: usize) {
    let mut is_due = total_len > SHORT_ROWS_MAX;
    let once = |context: &mut Context<'_>| {
        if !std::mem::take(&mut is_due) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    };
    poll_fn(once).await;
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Runs work, and returns the most that `count` has grown between two pauses.
    fn largest_step(work: impl Future<Output = ()>, count: &Cell<usize>) -> usize {
        let (mut work, mut largest) = (pin!(work), 0);
        complete(poll_fn(|context| {
            let polled = work.as_mut().poll(context);
            largest = largest.max(count.take());
            polled
        }));
        largest
    }

    #[test]
    fn only_long_work_pauses() {
        for (len, step_len) in [(SHORT_ROWS_MAX, SHORT_ROWS_MAX), (10_000, ROWS_PER_STEP)] {
            let (count, mut visited) = (Cell::new(0), Vec::new());
            let visit = |item| {
                count.set(count.get() + 1);
                visited.push(item);
            };
            assert_eq!(largest_step(for_each(len, 0..len, visit), &count), step_len);
            assert!(visited.into_iter().eq(0..len));
        }
    }

    #[test]
    fn many_zeroes_are_written_in_steps() {
        for (len, pauses) in [(0, 0), (SHORT_ROWS_MAX, 0), (2 * ZEROES_PER_STEP + 1, 3)] {
            let (mut work, mut polls) = (pin!(zeroed::<u32>(len)), 0);
            let zeroes = complete(poll_fn(|context| {
                polls += 1;
                work.as_mut().poll(context)
            }));
            assert_eq!((zeroes, polls), (vec![0; len], pauses + 1));
        }
    }

    #[test]
    fn visit_ends_at_its_first_error() {
        let below = |item| if item < 3000 { Ok(()) } else { Err(item) };
        assert_eq!(complete(try_for_each(5000, 0..5000, below)), Err(3000));
    }

    #[test]
    fn sort_is_stable_and_its_steps_are_bounded() {
        for len in [0, 1, SHORT_ROWS_MAX, SHORT_ROWS_MAX + 1, 4 * RUN_LEN, 37_000] {
            let mut items: Vec<(usize, usize)> =
                (0..len).map(|at| (at * 7919 % 1009, at)).collect();
            let (mut expected, count) = (items.clone(), Cell::new(0));
            expected.sort_by_key(|(key, _)| *key);
            let compare = |one: &(usize, usize), other: &(usize, usize)| {
                count.set(count.get() + 1);
                one.0.cmp(&other.0)
            };
            assert!(largest_step(sort_by(&mut items, compare), &count) < 16 * SHORT_ROWS_MAX);
            assert_eq!(items, expected);
        }
    }
}
