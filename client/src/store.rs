//! Where a cache keeps its values.

use std::sync::Arc;

use redis::{Cmd, Value};

use crate::connection::Connector;
use crate::error::Error;
use crate::memory::Memory;
use crate::near::NearCache;
use crate::nodes::Nodes;
use crate::pool::{Pool, Route};

pub(crate) enum Store {
    Remote(Box<Remote>),
    Memory(Memory),
}

pub(crate) struct Remote {
    /// Sends each command to its key's primary, if it can reach them all.
    pub(crate) routed: Pool,
    /// One connection to a seed, which serves the keys of all nodes: for `MGET`, and for the reads
    /// that a near cache tracks.
    pub(crate) seed: Pool,
    pub(crate) connector: Arc<Connector>,
    pub(crate) nodes: Arc<Nodes>,
}

impl Store {
    pub(crate) fn remote(nodes: Nodes, connections: usize, near: Option<Arc<NearCache>>) -> Self {
        let nodes = Arc::new(nodes);
        Self::Remote(Box::new(Remote {
            routed: Pool::new(Arc::clone(&nodes), Route::Primaries, connections.max(1)),
            seed: Pool::new(Arc::clone(&nodes), Route::Seed(near), 1),
            connector: Connector::new(Arc::clone(&nodes)),
            nodes,
        }))
    }

    /// Runs an idempotent command.
    pub(crate) async fn run(&self, command: &Cmd) -> Result<Value, Error> {
        match self {
            Self::Remote(remote) => remote.routed.run(command).await,
            Self::Memory(memory) => {
                // Yield, as a network round trip would.
                tokio::task::yield_now().await;
                Ok(memory.run(command))
            }
        }
    }
}
