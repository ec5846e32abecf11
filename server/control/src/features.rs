//! Feature negotiation for rolling upgrades.
//!
//! Nodes of this release and the previous one can form one cluster. Each node advertises its
//! features in the handshake; a release that predates negotiation advertises none. The encoding of
//! all other messages and of `cluster.log` never changes, which `released/` here and
//! `mail/released.rs` in the server verify.
//!
//! To add a message:
//! 1. Add a constant to [`Features`] with the next free bit, and include it in
//!    [`Features::SUPPORTED`].
//! 2. Give the message its own variant, after all existing wire variants: the position is the tag.
//!    Never add a field to a struct that is already on the wire.
//! 3. Send it only to nodes that support the feature, and keep the old behaviour for the others.
//!    Shards check the features of their link; the control thread calls `LocalNode::all_support`.
//!    Every member eventually reads what Raft commits, so all members must support a new entry
//!    type.
//! 4. The old behaviour may be removed in the release after next.

/// A set of features.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Features(u64);

impl Features {
    /// Nodes exchange clock readings and translate expiry times: `Message::Clock`.
    pub const CLOCK: Features = Features(1);
    /// Large payloads are sent in chunks, in frames addressed to `lane::CHUNK`.
    pub const CHUNKS: Features = Features(1 << 1);
    /// Replicas grant read leases to primaries: `Message::LeaseRequest`.
    pub const LEASES: Features = Features(1 << 2);
    /// Nodes relay connections between peers that cannot reach each other: `relay.rs`.
    pub const RELAYS: Features = Features(1 << 3);
    /// SCAN takes the option SLOT.
    pub const SCAN_SLOT: Features = Features(1 << 4);
    /// Collection edits are replicated, and clients can block on remote keys: `Change::Edited`,
    /// `Message::Block`.
    pub const COLLECTIONS: Features = Features(1 << 5);
    /// Hash fields can expire. Implies `COLLECTIONS`.
    pub const FIELD_EXPIRY: Features = Features(1 << 6);
    /// Functions and scripts are part of the cluster state: `Change::Teach`.
    pub const SCRIPTS: Features = Features(1 << 7);
    /// Several effects can be replicated as one change: `Change::compound`. Implies `FIELD_EXPIRY`.
    pub const COMPOUND_CHANGES: Features = Features(1 << 8);
    /// Nodes report per-group load, and the leader rebalances primaries: `Request::Costs`,
    /// `Change::Lead`.
    pub const GROUP_LOAD: Features = Features(1 << 9);
    /// Large collections are sent in slices: `Message::Slice`.
    pub const SLICES: Features = Features(1 << 10);
    /// ACL users may have the rule `rate=`.
    pub const RATE_LIMITS: Features = Features(1 << 11);
    /// Nodes exchange metrics: `Request::Metrics`.
    pub const METRICS: Features = Features(1 << 12);
    /// An unknown command gets an error reply instead of closing the link: the server's
    /// `cluster/old_commands.rs`.
    pub const ANY_COMMAND: Features = Features(1 << 13);
    /// Shards verify which groups they are the primary of: `OpKind::CheckPrimary`.
    pub const PRIMARY_CHECKS: Features = Features(1 << 14);
    /// Changes of users and functions wait for all nodes: `Request::CatchUp`.
    pub const CATCH_UP: Features = Features(1 << 15);
    /// Transactions span nodes and commit atomically: the server's `mail/distributed.rs`.
    pub const TRANSACTIONS: Features = Features(1 << 16);
    /// A node that is forgotten without a leader is announced to all others: `Request::Abandon`.
    pub const ABANDON: Features = Features(1 << 17);

    /// Groups are placed by the sizes of the nodes: `Change::Weigh`.
    pub const WEIGHTS: Features = Features(1 << 18);
    /// A node without subscribers is not sent published messages: the server's `pubsub/interest.rs`.
    pub const INTEREST: Features = Features(1 << 19);

    /// ACL users may have selectors.
    pub const SELECTORS: Features = Features(1 << 20);
    /// A change to a part of a string is replicated without the rest: `Change::Patched`.
    pub const PATCHES: Features = Features(1 << 21);
    /// Reads that prepare a write count no keyspace hits or misses: `OpKind::RunUncounted`.
    pub const UNCOUNTED_READS: Features = Features(1 << 22);
    /// Strings are sent in slices too, and so are the values of transactions and of replies: the
    /// server's `cluster/slices.rs`. Implies `SLICES`.
    pub const ALL_SLICES: Features = Features(1 << 23);
    /// The features of this release: all of the above.
    pub const SUPPORTED: Features = Features((1 << 24) - 1);

    /// The features of both sets.
    #[must_use]
    pub const fn union(self, other: Features) -> Features {
        Features(self.0 | other.0)
    }

    /// Whether all `required` features are in this set.
    pub fn contains(self, required: Features) -> bool {
        self.0 & required.0 == required.0
    }

    /// Appends the set to an encoded `Hello`.
    pub fn write(self, hello: Vec<u8>) -> postcard::Result<Vec<u8>> {
        postcard::to_extend(&self.0, hello)
    }

    /// Decodes the set from the bytes after a `Hello`. Trailing bytes from later releases are
    /// ignored.
    pub fn read(rest: &[u8]) -> postcard::Result<Features> {
        if rest.is_empty() {
            return Ok(Features::default());
        }
        postcard::take_from_bytes(rest).map(|(features, _)| Features(features))
    }
}

#[cfg(test)]
impl Features {
    /// A feature that no release supports.
    pub const UNKNOWN: Features = Features(1 << 63);
}
