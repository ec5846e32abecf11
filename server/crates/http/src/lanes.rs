//! Keeps HTTP requests that wait from delaying other requests.
//!
//! A pipeline needs one of a few permits of its [`Lane`] to exchange bytes with a shard. That bounds the load
//! on the shards and the memory for replies. If the shard stays silent, for whatever reason, the pipeline
//! returns its permit and counts as waiting. A lane with too many waiting requests rejects new ones before they
//! run. Lanes share nothing, so the requests that end a wait always get through.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use velodrome_protocol::command::{Spec, flags};

use crate::problem::Problem;

/// The pipelines of one lane and one thread that exchange bytes at a time.
const ACTIVE_MAX: usize = 32;
/// The same for all lanes.
pub(crate) const ACTIVE_TOTAL_MAX: usize = LANE_COUNT * ACTIVE_MAX;
/// A lane rejects requests while this many wait in it, on all threads together. Those that are active
/// then may still join them.
const WAITING_MAX: usize = 1024;
const LANE_COUNT: usize = Lane::Blocking as usize + 1;

/// What a command may have to wait for. The lane of several commands is their maximum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// Commands without data, such as `CLIENT UNPAUSE` and `SCRIPT KILL`.
    #[default]
    Control,
    /// They wait for locks, long scripts and failovers.
    Reads,
    /// They also wait for the disk, for replicas and for the end of `CLIENT PAUSE WRITE`.
    Writes,
    /// They wait for as long as their client wants.
    Blocking,
}

/// One thread's lanes.
pub(crate) struct Lanes {
    permits: [Semaphore; LANE_COUNT],
    /// Shared by all threads.
    waiting: Arc<[AtomicUsize; LANE_COUNT]>,
}

/// A pipeline's right to use its lane.
pub(crate) struct Admission<'a> {
    lanes: &'a Lanes,
    lane: Lane,
    requests: usize,
    /// `None` while its requests count as waiting.
    permit: Option<SemaphorePermit<'a>>,
}

impl Lane {
    pub(crate) fn of(spec: &Spec, args: &[&[u8]]) -> Self {
        let blocks = match spec.full_name {
            "wait" => true,
            "xread" | "xreadgroup" => args.iter().any(|arg| arg.eq_ignore_ascii_case(b"BLOCK")),
            _ => spec.flags.contains(flags::BLOCKING),
        };
        if blocks {
            Self::Blocking
        } else if spec.flags.contains(flags::WRITE) || spec.flags.contains(flags::MAY_REPLICATE) {
            Self::Writes
        } else if spec.touches_keys() {
            Self::Reads
        } else {
            Self::Control
        }
    }

    fn rejection(self) -> Problem {
        let kind = match self {
            Self::Control => "commands",
            Self::Reads => "reads",
            Self::Writes => "writes",
            Self::Blocking => "blocking commands",
        };
        Problem::unavailable(format!(
            "{WAITING_MAX} {kind} over HTTP are waiting already, so this one has not run: try \
             again later, or use the Redis protocol"
        ))
    }
}

impl Lanes {
    pub(crate) fn new() -> Self {
        let permits = std::array::from_fn(|_| Semaphore::new(ACTIVE_MAX));
        Self { permits, waiting: Arc::default() }
    }

    /// The lanes of another thread.
    pub(crate) fn sibling(&self) -> Self {
        Self { waiting: self.waiting.clone(), ..Self::new() }
    }

    /// Admits a pipeline of this many requests once it has a permit, unless its lane is full.
    pub(crate) async fn admit(
        &self,
        lane: Lane,
        requests: usize,
    ) -> Result<Admission<'_>, Problem> {
        let permit = self.permit(lane).await;
        if self.waiting[lane as usize].load(Ordering::Relaxed) >= WAITING_MAX {
            return Err(lane.rejection());
        }
        Ok(Admission { lanes: self, lane, requests, permit: Some(permit) })
    }

    async fn permit(&self, lane: Lane) -> SemaphorePermit<'_> {
        self.permits[lane as usize].acquire().await.expect("the semaphore is never closed")
    }
}

impl Admission<'_> {
    /// How long the shard may be silent before the pipeline counts as waiting.
    pub(crate) fn silence_max(&self) -> Duration {
        Duration::from_millis(if self.lane == Lane::Blocking { 1 } else { 50 })
    }

    /// Lets another pipeline have the permit until `end` completes.
    pub(crate) async fn wait<T>(&mut self, end: impl Future<Output = T>) -> T {
        self.permit = None;
        self.waiting().fetch_add(self.requests, Ordering::Relaxed);
        let output = end.await;
        self.permit = Some(self.lanes.permit(self.lane).await);
        self.waiting().fetch_sub(self.requests, Ordering::Relaxed);
        output
    }

    fn waiting(&self) -> &AtomicUsize {
        &self.lanes.waiting[self.lane as usize]
    }
}

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        if self.permit.is_none() {
            self.waiting().fetch_sub(self.requests, Ordering::Relaxed);
        }
    }
}
