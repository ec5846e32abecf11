//! What the server must know of a command beyond its flags. COMMAND INFO does not report these.
//!
//! Code asks a command's row for a trait, and never compares its name. A subcommand also has the traits
//! of its container.

/// A set of traits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traits(u32);

/// Runs the commands that MULTI has queued, and counts as all of them.
pub const RUNS_QUEUE: Traits = Traits(1);
/// Runs at once after MULTI.
pub const NEVER_QUEUED: Traits = Traits(1 << 1);
/// Needs the stores of its keys, although it neither reads nor writes them.
pub const WATCHES_KEYS: Traits = Traits(1 << 2);
/// Is or begins a transaction that can be repeated unnoticed. It may therefore try to run before the
/// connection's earlier writes are acknowledged.
pub const REPEATABLE: Traits = Traits(1 << 3);
/// Waits for replicas or for an fsync, so its duration says nothing about the node.
pub const AWAITS_ACKNOWLEDGEMENTS: Traits = Traits(1 << 4);
/// Subscribes or unsubscribes.
pub const CHANGES_SUBSCRIPTIONS: Traits = Traits(1 << 5);

/// Served on the Sentinel port.
pub const ON_SENTINEL_PORT: Traits = Traits(1 << 6);
/// Served before the node has joined its cluster: it sets up a connection, monitors the node, or
/// recovers the cluster.
pub const BEFORE_JOIN: Traits = Traits(1 << 7);
/// Not delayed by CLIENT PAUSE, or monitoring would take the node for dead.
pub const NEVER_PAUSED: Traits = Traits(1 << 8);
/// Allowed to every user who has logged in.
pub const ALWAYS_PERMITTED: Traits = Traits(1 << 9);

/// Moves an element from one list to another, which takes no further memory.
pub const MOVES_ELEMENT: Traits = Traits(1 << 10);
/// Takes no memory, but may fill the database to which it writes.
pub const MOVES_KEY: Traits = Traits(1 << 11);
/// A write that returns the old value, so that a missing key causes a `keymiss` notification.
pub const NOTIFIES_MISS: Traits = Traits(1 << 12);
/// Looks at its keys only to decide whether to write, which is no keyspace hit or miss.
pub const PROBES_KEYS: Traits = Traits(1 << 13);

/// Does not end the effect of CLIENT CACHING.
pub const KEEPS_CACHING: Traits = Traits(1 << 14);
/// Left out of what CLIENT COST reports.
pub const UNCOSTED: Traits = Traits(1 << 15);
/// Sent in the long pipelines of a backup, which say nothing about the latency of clients.
pub const FOR_BACKUPS: Traits = Traits(1 << 16);
/// Typical of tools that inspect a node, rather than of applications.
pub const INSPECTS: Traits = Traits(1 << 17);

impl Traits {
    /// The union of both sets.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(super) const NONE: Self = Self(0);

    #[inline]
    pub(super) const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}
