//! Feature negotiation for rolling upgrades.
//!
//! Nodes of this release and the previous one can form one cluster. Each node advertises its
//! features in the handshake, which refuses one without [`Features::REQUIRED`]. The encoding of
//! all other messages and of `cluster.log` never changes, which `released/` here and
//! `mail/released.rs` in the server verify.
//!
//! To add a message:
//! 1. Add a constant to [`Features`] with the next free bit, and include it in
//!    [`Features::SUPPORTED`].
//! 2. Give the message its own variant, after all existing wire variants: the position is the tag.
//!    Never add a field to a struct that is already on the wire.
//! 3. Send it only to nodes that support the feature, and keep the old behaviour for the others.
//!    Shards have the features of their link, and the control thread those of each `Hello`.
//!    Every member eventually reads what Raft commits, so all members must support a new entry
//!    type.
//! 4. In the release after next, add the bit to [`Features::REQUIRED`] and remove the old
//!    behaviour. The bit is still advertised, because the previous release checks it.

/// A set of features.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Features(u64);

impl Features {
    /// The features of release 9101214, the oldest that may share a cluster with this one.
    pub const REQUIRED: Features = Features((1 << 22) - 1);
    /// Reads that prepare a write count no keyspace hits or misses: `OpKind::RunUncounted`.
    pub const UNCOUNTED_READS: Features = Features(1 << 22);
    /// Strings are sent in slices too, and so are the values of transactions and of replies: the
    /// server's `cluster/slices.rs`.
    pub const ALL_SLICES: Features = Features(1 << 23);
    /// `Message::Report` is understood.
    pub const CLIENT_REPORTS: Features = Features(1 << 24);
    /// Any shard may send a group's changes, because replicas put them in order: the server's
    /// `cluster/window.rs`.
    pub const ANY_SENDER: Features = Features(1 << 25);
    /// The Raft log may contain `Change::Primaries`.
    pub const PRIMARIES: Features = Features(1 << 26);
    /// Any shard of a sole primary takes a transaction or a read of several shards: the server's
    /// `request/barrier.rs`.
    pub const ANY_RECEIVER: Features = Features(1 << 27);
    /// The Raft log may contain `Change::Settings` and `Change::Replicas`, the requests of
    /// `settings.rs` are understood, and a shard's part of INFO has its key counts.
    pub const SETTINGS: Features = Features(1 << 28);
    /// The gossip port answers the probes of `probes.rs`.
    pub const PROBES: Features = Features(1 << 29);
    /// The master learns which clients Sentinel has sent to it: `Message::Referral`.
    pub const REFERRALS: Features = Features(1 << 30);
    /// Packed values may be stored: effects of their kind, and `OpKind::Trial`.
    pub const PACKED: Features = Features(1 << 31);
    /// The Raft log may contain `Change::Indexes`, and shards answer their parts of `FT.*`.
    pub const SEARCH: Features = Features(1 << 32);
    /// The Raft log may contain `Change::AllowSharedLog` and `Proposal::Regroup`, and all groups may
    /// share a replication log: the server's `log/`.
    pub const SHARED_LOG: Features = Features(1 << 33);
    /// The Raft log may contain `Change::Flags`, and `unclean-failover` is obeyed.
    pub const FLAGS: Features = Features(1 << 34);
    /// Nodes share the scripts of `EVAL`: `Message::Script` and `Request::FlushScripts`.
    pub const SCRIPTS: Features = Features(1 << 35);
    /// Requests bring their client and its node's thresholds, any transaction may be forwarded whole,
    /// and records return: the server's `cluster/callers.rs` and `mail/records.rs`.
    pub const CALLERS: Features = Features(1 << 36);
    /// Nodes exchange their vitals (`vitals.rs`), and shards understand `Message::Accesses` and
    /// `Message::Fsync`.
    pub const VITALS: Features = Features(1 << 37);
    /// The Raft log may contain `Change::Busy` and `Change::Relocated`, `Request::CrossGroup` is
    /// understood, and an operation may name its slot.
    pub const GROWTH: Features = Features(1 << 38);
    /// Shards understand `Message::Read`.
    pub const READS: Features = Features(1 << 39);
    /// The answer to a `Message::Read` may give the age of its values.
    pub const READ_AGES: Features = Features(1 << 40);
    /// Without a cluster secret, the handshake proves passwords.
    pub const PASSWORDS: Features = Features(1 << 41);
    /// A `Hello` may have a `Call`.
    pub const CALLS: Features = Features(1 << 42);
    /// The features of this release: all of the above.
    pub const SUPPORTED: Features = Features((1 << 43) - 1);

    /// Whether all `required` features are in this set.
    pub fn contains(self, required: Features) -> bool {
        self.0 & required.0 == required.0
    }

    /// Appends the set to an encoded `Hello`.
    pub fn write(self, hello: Vec<u8>) -> postcard::Result<Vec<u8>> {
        postcard::to_extend(&self.0, hello)
    }

    /// Decodes the set from the bytes after a `Hello`. Returns the bytes that follow it too.
    pub fn read(rest: &[u8]) -> postcard::Result<(Features, &[u8])> {
        if rest.is_empty() {
            return Ok((Features::default(), rest));
        }
        postcard::take_from_bytes(rest).map(|(features, rest)| (Features(features), rest))
    }
}

#[cfg(test)]
impl Features {
    /// A feature that no release supports.
    pub const UNKNOWN: Features = Features(1 << 63);
}
