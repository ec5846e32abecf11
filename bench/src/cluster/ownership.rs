//! Tracks which keys two nodes are the primaries for. Ownership changes during a benchmark, because
//! load balancing moves groups from busy to idle nodes. The load generator follows, as a
//! cluster-aware client would.

use std::sync::Arc;

use anyhow::{Context, Result, bail};

use super::nodes::{Endpoint, await_convergence, endpoints};
use crate::server::Server;
use crate::trace::Trace;

/// Attempts at a measurement before giving up because ownership keeps changing.
const TRIES: usize = 5;

pub(super) struct Ownership<'a> {
    nodes: [&'a Server; 2],
    all: Arc<Trace>,
    endpoints: Vec<Endpoint>,
    /// The keys of each node.
    pub(super) keys: [Arc<Trace>; 2],
}

impl<'a> Ownership<'a> {
    pub(super) fn new(nodes: [&'a Server; 2], all: Arc<Trace>) -> Result<Ownership<'a>> {
        nodes.into_iter().try_for_each(await_convergence)?;
        let endpoints = endpoints(nodes[0])?;
        let keys_of = |node: &Server| {
            let endpoint = endpoints.iter().find(|it| it.port == node.address().port());
            endpoint
                .map(|it| it.requests_for(&all))
                .with_context(|| format!("node {} has no slots", node.name))
        };
        let keys = [keys_of(nodes[0])?, keys_of(nodes[1])?];
        Ok(Ownership { nodes, all, endpoints, keys })
    }

    /// Runs `measure` with both nodes' keys, and retries if ownership changed meanwhile.
    pub(super) fn measure_while_stable<T>(
        &mut self,
        measure: impl Fn(&[Arc<Trace>; 2]) -> Result<T>,
    ) -> Result<T> {
        for _ in 0..TRIES {
            let result = measure(&self.keys)?;
            if endpoints(self.nodes[0])? == self.endpoints {
                return Ok(result);
            }
            *self = Ownership::new(self.nodes, self.all.clone())?;
        }
        bail!("slots migrated during every attempt; use a shorter --seconds")
    }
}
