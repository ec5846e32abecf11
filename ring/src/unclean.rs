//! When groups go on without a silent node, although that may lose acknowledged writes.
//!
//! That node must have stopped serving by then, which it does only if it knows the setting. So the
//! setting takes effect once every member has confirmed it ([`UNCLEAN_CONFIRMED`]).

use crate::cluster::Cluster;
use crate::flags::UNCLEAN_CONFIRMED;
use crate::node::NodeId;
use crate::settings::{REPLICAS, UNCLEAN_FAILOVER};

impl Cluster {
    /// Whether groups go on without this node's replicas once it has been down for long.
    #[must_use]
    pub fn allows_unclean_failover(&self, node: NodeId) -> bool {
        let Some(since) = self.unclean_failover_since() else { return false };
        let has_confirmed = |node: &NodeId| {
            self.reported(*node, UNCLEAN_CONFIRMED).is_some_and(|it| it.parse() == Ok(since))
        };
        self.is_expendable(node) && self.nodes.keys().all(has_confirmed)
    }

    /// Whether this node must stop serving when it is cut off from the Raft voters.
    #[must_use]
    pub fn requires_contact(&self, node: NodeId) -> bool {
        self.is_expendable(node)
    }

    /// The cluster revision since which the settings ask for unclean failovers, if they do.
    #[must_use]
    pub fn unclean_failover_since(&self) -> Option<u64> {
        let settings = self.settings.as_ref()?;
        let since = settings.revision_of(UNCLEAN_FAILOVER);
        match settings.get(UNCLEAN_FAILOVER) {
            Some("yes") => Some(since),
            Some("auto") | None if self.layout.copies == 1 => {
                Some(since.max(settings.revision_of(REPLICAS)))
            }
            _ => None,
        }
    }

    /// Whether the settings give this node up. `auto` does so for a pure cache: one without
    /// persistence, and with one replica.
    fn is_expendable(&self, node: NodeId) -> bool {
        match self.settings.as_ref().and_then(|it| it.get(UNCLEAN_FAILOVER)) {
            Some("yes") => true,
            Some("auto") | None => {
                self.layout.copies == 1
                    && self.nodes.get(&node).is_some_and(|it| !it.info.is_durable)
            }
            Some(_) => false,
        }
    }
}
