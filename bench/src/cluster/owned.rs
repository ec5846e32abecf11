//! Tracks which keys two nodes are the primaries for. Ownership changes during a benchmark, because
//! load balancing moves groups from busy to idle nodes. The load generator follows, as a
//! cluster-aware client would.

use std::sync::Arc;

use anyhow::{Context, Result, bail};

use super::nodes::{Place, await_calm, places};
use crate::server::Server;
use crate::trace::Trace;

/// Attempts at a measurement before giving up because ownership keeps changing.
const TRIES: usize = 5;

pub(super) struct Owned<'a> {
    nodes: [&'a Server; 2],
    all: Arc<Trace>,
    places: Vec<Place>,
    /// The keys of each node.
    pub(super) keys: [Arc<Trace>; 2],
}

impl<'a> Owned<'a> {
    pub(super) fn new(nodes: [&'a Server; 2], all: Arc<Trace>) -> Result<Owned<'a>> {
        nodes.into_iter().try_for_each(await_calm)?;
        let places = places(nodes[0])?;
        let keys_of = |node: &Server| {
            let place = places.iter().find(|it| it.port == node.address().port());
            place
                .map(|it| it.part_of(&all))
                .with_context(|| format!("node {} has no slots", node.name))
        };
        let keys = [keys_of(nodes[0])?, keys_of(nodes[1])?];
        Ok(Owned { nodes, all, places, keys })
    }

    /// Runs `measure` with both nodes' keys, and retries if ownership changed meanwhile.
    pub(super) fn unmoved<T>(
        &mut self,
        measure: impl Fn(&[Arc<Trace>; 2]) -> Result<T>,
    ) -> Result<T> {
        for _ in 0..TRIES {
            let found = measure(&self.keys)?;
            if places(self.nodes[0])? == self.places {
                return Ok(found);
            }
            *self = Owned::new(self.nodes, self.all.clone())?;
        }
        bail!("slots migrated during every attempt; use a shorter --seconds")
    }
}
