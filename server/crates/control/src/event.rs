//! Messages between the control thread and the shards.

use std::sync::Arc;

use tokio::sync::mpsc;
use velodrome_acl::users::Edit;
use velodrome_ids::GroupId;
use velodrome_protocol::resp::SimpleReply;
use velodrome_ring::cluster::{Cluster, Primaries};
use velodrome_ring::colocation::Relocated;
use velodrome_ring::indexes::IndexEdit;
use velodrome_ring::programs::ProgramEdit;
use velodrome_ring::replication::{Member, Proposal};
use velodrome_ring::settings::Values;

use crate::platform::Socket;

/// An event that the control thread sends to a shard.
#[derive(Debug)]
pub enum ControlEvent {
    /// The cluster state has changed. Sent to every shard.
    Cluster {
        /// The new state.
        cluster: Arc<Cluster>,
        /// This node.
        me: Member,
    },
    /// A link to another node is open and authenticated. The shard owns it from now on.
    Link {
        /// The other node.
        peer: Member,
        /// The connection's number.
        link: u16,
        /// The connection.
        socket: Box<dyn Socket>,
        /// Its TLS session, if any.
        session: Option<Box<rustls::Connection>>,
    },
    /// No unclean failover had begun to replace this node at this time (`contact.rs`). Sent to every
    /// shard.
    Contact {
        /// On the boot clock.
        at_ns: u64,
        /// The number of ended epochs. A shard that knows of fewer may serve groups that it has lost.
        seals: u64,
    },
    /// A client waits until the settings of this state are in effect. Sent to every shard.
    Settings {
        /// The current state.
        cluster: Arc<Cluster>,
        /// To be dropped once the shard has applied them.
        guard: SettingsGuard,
    },
}

/// The control thread waits until all shards have dropped theirs.
#[derive(Clone, Debug)]
pub struct SettingsGuard {
    pub(crate) _open: mpsc::Sender<()>,
}

/// A request that a shard sends to the control thread.
#[derive(Debug)]
pub enum ControlRequest {
    /// Commit these proposals, each for one group. Best-effort: the shard resends them.
    Propose(Vec<(GroupId, Proposal)>),
    /// Open the closed databases. Best-effort too.
    Relocated(Relocated),
    /// A link to another node has closed: reopen it.
    LinkLost {
        /// The other node.
        peer: Member,
        /// The connection's number.
        link: u16,
    },
}

/// An administrative operation on the cluster. Nodes are specified by name or id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Nodes, their health and the progress of migrations, as JSON.
    Status,
    /// The node hands its primaries over to other replicas.
    Failover {
        /// The node's name or id.
        node: String,
    },
    /// The same for `SENTINEL FAILOVER`, whose reply is OK.
    SwitchMaster {
        /// The master's name.
        node: String,
    },
    /// Decommissions the node: its groups migrate away, then it leaves.
    Leave {
        /// The node's name or id.
        node: String,
        /// Only report which nodes would receive its groups.
        dry_run: bool,
    },
    /// Cancels a leave, or readmits a node that has left.
    Stay {
        /// The node's name or id.
        node: String,
    },
    /// Removes a permanently lost node.
    Forget {
        /// The node's name or id.
        node: String,
    },
    /// Sets where primaries are placed.
    Primaries(Primaries),
    /// Sets the replication factor.
    Replicas(i64),
    /// The cluster-wide settings and those of each node, as JSON.
    Settings,
    /// Sets settings on all nodes.
    Configure(Values),
    /// Leaves a cluster-wide setting to the nodes' flags again.
    Unset {
        /// The setting's name in CONFIG SET.
        parameter: String,
    },
    /// CONFIG REWRITE.
    Rewrite {
        /// The other nodes save the cluster-wide settings too.
        is_cluster_wide: bool,
    },
    /// Changes the ACL users, or loads or saves the ACL file.
    Users(Edit),
    /// Changes functions or scripts, and returns the given reply on success.
    ChangeScripts(ProgramEdit, SimpleReply),
    /// Changes the definitions of search indexes.
    ChangeIndexes(IndexEdit),
}
