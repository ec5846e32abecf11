//! The estimated time of a step, and work on one document that may take several.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use velodrome_collections::steps::pause_if_long;

use crate::limits::STEP_NS;

/// The estimated time of the current step.
#[derive(Debug, Default)]
pub(crate) struct Work {
    ns: usize,
}

impl Work {
    #[inline]
    pub(crate) fn add(&mut self, ns: usize) {
        self.ns += ns;
    }

    /// Adds the work of a [`Task`], which pauses if that completes a step.
    pub(crate) async fn spend(&mut self, ns: usize) {
        self.add(ns);
        if self.is_used_up() {
            self.ns = 0;
            pause_if_long(usize::MAX).await;
        }
    }

    #[inline]
    pub(crate) fn is_used_up(&self) -> bool {
        self.ns >= STEP_NS
    }

    pub(crate) fn ns(&self) -> usize {
        self.ns
    }
}

/// Work that owns its document, so that the key may change while it pauses.
pub(crate) struct Task<T> {
    future: Pin<Box<dyn Future<Output = (T, Work)> + Send>>,
    bytes: usize,
}

impl<T> Task<T> {
    /// The future takes about `bytes` of memory, and returns its work since its last pause.
    pub(crate) fn new(
        bytes: usize,
        future: impl Future<Output = (T, Work)> + Send + 'static,
    ) -> Self {
        Self { future: Box::pin(future), bytes }
    }

    /// Runs until it ends, or until it pauses, which ends the step.
    pub(crate) fn resume(&mut self, work: &mut Work) -> Option<T> {
        let Poll::Ready((output, done)) =
            self.future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        else {
            work.add(STEP_NS);
            return None;
        };
        work.add(done.ns);
        Some(output)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl<T> fmt::Debug for Task<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Task").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}
