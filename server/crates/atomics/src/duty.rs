//! Work that any thread may request, and that one at a time does for all.

use crate::atomic::AtomicU64;
use crate::atomic::Ordering::AcqRel;

/// A flag for which no thread waits: one that does not win it leaves its request to the holder.
#[derive(Debug, Default)]
pub struct Duty {
    /// The requests since the flag was last free.
    requests: AtomicU64,
}

impl Duty {
    /// Requests the work. If it returns true, the caller must do it, and then call [`Duty::end`].
    /// Otherwise another thread will, and will see what the caller has written.
    #[inline]
    #[must_use]
    pub fn request(&self) -> bool {
        self.requests.fetch_add(1, AcqRel) == 0
    }

    /// Frees the flag. If it returns true, other threads have made requests meanwhile, and the caller
    /// must make another for them.
    #[inline]
    #[must_use]
    pub fn end(&self) -> bool {
        self.requests.swap(0, AcqRel) > 1
    }
}

#[cfg(test)]
mod tests {
    use loom::cell::Cell;
    use loom::sync::Arc;
    use loom::thread;

    use super::*;
    use crate::atomic::Ordering::Relaxed;

    const THREADS: usize = 3;

    #[test]
    fn one_thread_at_a_time_does_the_work_of_all() {
        let mut model = loom::model::Builder::new();
        model.preemption_bound = Some(3);
        model.check(|| {
            let wanted = [(); THREADS].map(|()| AtomicU64::new(0));
            let shared = Arc::new((Duty::default(), wanted, Cell::new(0)));
            let threads: [_; THREADS] = std::array::from_fn(|at| {
                let shared = shared.clone();
                thread::spawn(move || {
                    let (duty, wanted, done) = &*shared;
                    wanted[at].store(1, Relaxed);
                    while duty.request() {
                        done.set(wanted.iter().map(|it| it.load(Relaxed)).sum());
                        if !duty.end() {
                            break;
                        }
                    }
                })
            });
            threads.into_iter().for_each(|thread| thread.join().unwrap());
            assert_eq!(shared.2.get(), THREADS as u64);
        });
    }
}
