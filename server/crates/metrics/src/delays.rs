//! What slow requests have waited for.

use serde::{Deserialize, Serialize};

use crate::buckets::counter_delta;

/// The length of [`Delays`], which nodes of different releases exchange.
pub const CAUSES_MAX: usize = 8;

/// Where a request spends time. Its value is the index of its counter, so new ones go last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Cause {
    /// A shard is busy with other requests, or a transaction has locked the keys.
    Queue,
    /// The command itself runs.
    Execution,
    /// The append-only log of the client's node.
    Disk,
    /// The acknowledgements of replicas.
    Replicas,
    /// The other node that has the keys, whatever that waits for.
    Primary,
    /// `CLIENT PAUSE`, a node that is joining, or a database whose keys are moving.
    Pause,
}

impl Cause {
    /// Every cause.
    pub const ALL: [Self; 6] =
        [Self::Queue, Self::Execution, Self::Disk, Self::Replicas, Self::Primary, Self::Pause];

    /// Its name in JSON and in Prometheus.
    pub fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Execution => "execution",
            Self::Disk => "disk",
            Self::Replicas => "replicas",
            Self::Primary => "primary",
            Self::Pause => "pause",
        }
    }
}

const _: () = assert!(Cause::ALL.len() <= CAUSES_MAX);

/// Microseconds by [`Cause`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delays(pub(crate) [u64; CAUSES_MAX]);

impl Delays {
    /// Adds time for a cause.
    pub fn add(&mut self, cause: Cause, us: u64) {
        self.0[cause as usize] += us;
    }

    /// Adds other delays.
    pub fn merge(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, us)| *sum += us);
    }

    /// The delays since an earlier reading.
    pub fn since(&self, before: &Self) -> Self {
        Self(std::array::from_fn(|at| counter_delta(before.0[at], self.0[at])))
    }

    /// Every cause with its time.
    pub fn by_cause(&self) -> [(Cause, u64); Cause::ALL.len()] {
        Cause::ALL.map(|cause| (cause, self.0[cause as usize]))
    }
}
