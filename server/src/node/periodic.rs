//! Threads that do their work once a second.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use velodrome_control::platform::{NextStep, Platform, Worker};

const INTERVAL: Duration = Duration::from_secs(1);

/// A handle to such a thread, which does no more work once the handle is dropped.
pub(super) struct Periodic {
    _alive: Arc<()>,
}

impl Periodic {
    /// Starts the thread, which first waits for a second.
    pub(super) fn start(
        platform: &dyn Platform,
        name: &str,
        work: impl FnMut() + Send + 'static,
    ) -> io::Result<Self> {
        let alive = Arc::new(());
        let repetition = Repetition { work, handle: Arc::downgrade(&alive), has_waited: false };
        platform.spawn_worker(name, Box::new(|| Box::new(repetition)))?;
        Ok(Self { _alive: alive })
    }
}

struct Repetition<F> {
    work: F,
    handle: Weak<()>,
    has_waited: bool,
}

impl<F: FnMut()> Worker for Repetition<F> {
    fn step(&mut self) -> NextStep {
        if self.handle.strong_count() == 0 {
            return NextStep::Never;
        }
        if std::mem::replace(&mut self.has_waited, true) {
            (self.work)();
        }
        NextStep::Within(INTERVAL)
    }
}
