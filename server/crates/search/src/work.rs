//! The estimated time of a step, and work on one document that may take several.

use std::fmt;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use velodrome_collections::steps::pause_if_long;

use crate::limits::{CLAUSE_NS, SKIPPED_PAUSES_MAX, STEP_NS};

/// It keeps a CRLF from moving a large buffer.
const SLACK_BYTES: usize = 64;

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

    /// Appends bytes in steps.
    pub(crate) async fn copy(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        out.reserve(bytes.len() + SLACK_BYTES);
        for step in bytes.chunks(STEP_NS) {
            out.extend_from_slice(step);
            self.spend(CLAUSE_NS + step.len()).await;
        }
    }

    /// Does work on a document within this step. `None` if it takes so long that it needs a [`Task`].
    pub(crate) fn at_once<T>(&mut self, run: impl AsyncFnOnce(&mut Self) -> T) -> Option<T> {
        let mut future = pin!(async {
            let mut work = Self::default();
            (run(&mut work).await, work)
        });
        (0..=SKIPPED_PAUSES_MAX).find_map(|_| self.poll(future.as_mut()))
    }

    #[inline]
    pub(crate) fn is_used_up(&self) -> bool {
        self.ns >= STEP_NS
    }

    pub(crate) fn ns(&self) -> usize {
        self.ns
    }

    /// For code that pauses by itself, and adds the rest of its work.
    pub(crate) fn ns_mut(&mut self) -> &mut usize {
        &mut self.ns
    }

    /// Runs a future until it ends, or until it pauses, which ends the step.
    fn poll<T>(
        &mut self,
        future: Pin<&mut (impl Future<Output = (T, Self)> + ?Sized)>,
    ) -> Option<T> {
        let Poll::Ready((output, done)) = future.poll(&mut Context::from_waker(Waker::noop()))
        else {
            self.add(STEP_NS);
            return None;
        };
        self.add(done.ns);
        Some(output)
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
        work.poll(self.future.as_mut())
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
