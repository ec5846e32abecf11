//! What the control thread and the shards tell each other.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use velodrome_access::users::Edit;
use velodrome_protocol::resp::Done;
use velodrome_ring::cluster::Cluster;
use velodrome_ring::programs::Lesson;
use velodrome_ring::replication::{Member, Proposal};

use crate::features::Features;

/// What the control thread tells a shard.
#[derive(Debug)]
pub enum News {
    /// The configuration has changed. Sent to every shard.
    Cluster {
        /// What holds from now on.
        cluster: Arc<Cluster>,
        /// This node.
        me: Member,
    },
    /// A connection to another node is open and authenticated. From now on it carries the shards' own
    /// messages, in both directions.
    Link {
        /// The other node.
        peer: Member,
        /// The connection's number.
        link: u16,
        /// What the other node understands.
        features: Features,
        /// The connection.
        socket: OwnedFd,
        /// Encrypts it.
        session: Option<Box<rustls::Connection>>,
    },
}

/// What a shard tells the control thread.
#[derive(Debug)]
pub enum Ask {
    /// Commit these commands, each for a group. They may get lost: the shard repeats them.
    Propose(Vec<(u16, Proposal)>),
    /// A connection to another node has ended: open it again.
    LinkLost {
        /// The other node.
        peer: Member,
        /// The connection's number.
        link: u16,
    },
}

/// What an operator may ask of the cluster. Nodes are given by name or identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Nodes, their health and the progress of moves, as JSON.
    Status,
    /// The node hands its primaries over to other copies.
    Failover {
        /// Which one.
        node: String,
    },
    /// The node gives all its groups away and leaves.
    Leave {
        /// Which one.
        node: String,
        /// Only say what would go where.
        dry_run: bool,
    },
    /// The node does not leave after all.
    Stay {
        /// Which one.
        node: String,
    },
    /// The node is gone for good.
    Forget {
        /// Which one.
        node: String,
    },
    /// Changes the users, or reads or writes their file.
    Users(Edit),
    /// Changes functions or scripts, and then answers this.
    Teach(Lesson, Done),
}
