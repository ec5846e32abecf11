//! Reports which I/O backend the shards use.
//!
//! Each shard creates its own driver, and the kernel may refuse io_uring to only some of them, for
//! example when locked memory runs out.

use std::sync::Arc;

use crossbeam_utils::sync::WaitGroup;
use parking_lot::Mutex;
use velodrome_net::{Driver, DriverKind};

use crate::shard::node_state::NodeState;

/// Collects the fallbacks to epoll. Each shard gets a clone.
#[derive(Clone, Default)]
pub(super) struct DriverReport {
    /// The reason of each shard that has fallen back.
    fallbacks: Arc<Mutex<Vec<String>>>,
    pending: WaitGroup,
}

impl DriverReport {
    /// Adds a shard's driver and waits until all other clones are used or dropped, so that no shard
    /// serves INFO before the result is known. The first to continue logs and publishes it.
    pub(super) fn add(self, driver: &Driver, node_state: &NodeState) {
        self.fallbacks.lock().extend(driver.fallback_reason().map(str::to_owned));
        self.pending.wait();
        node_state.init_driver(|| {
            let fallbacks = self.fallbacks.lock();
            let shards = node_state.shard_count();
            let Some(reason) = describe(&fallbacks, shards) else {
                tracing::info!(driver = driver.kind().name(), "I/O backend");
                return (driver.kind().name(), String::new());
            };
            tracing::warn!(reason, "epoll instead of io_uring");
            (DriverKind::Epoll.name(), reason)
        });
    }
}

/// How many shards have fallen back, and why. `None` if none has.
fn describe(fallbacks: &[String], shards: usize) -> Option<String> {
    let reason = fallbacks.first()?;
    Some(match shards {
        1 => reason.clone(),
        _ => format!("on {} of {shards} shards, {reason}", fallbacks.len()),
    })
}
