//! Messages between the control thread and the shards.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use velodrome_access::users::Edit;
use velodrome_protocol::resp::SimpleReply;
use velodrome_ring::cluster::{Cluster, Primaries};
use velodrome_ring::programs::Lesson;
use velodrome_ring::replication::{Member, Proposal};

use crate::features::Features;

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
        /// The features that the other node supports.
        features: Features,
        /// The connection.
        socket: OwnedFd,
        /// Its TLS session, if any.
        session: Option<Box<rustls::Connection>>,
    },
}

/// A request that a shard sends to the control thread.
#[derive(Debug)]
pub enum ControlRequest {
    /// Commit these proposals, each for one group. Best-effort: the shard resends them.
    Propose(Vec<(u16, Proposal)>),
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
    /// Changes the ACL users, or loads or saves the ACL file.
    Users(Edit),
    /// Changes functions or scripts, and returns the given reply on success.
    ChangeScripts(Lesson, SimpleReply),
}
