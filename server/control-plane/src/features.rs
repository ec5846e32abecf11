//! What nodes of two releases know of each other.
//!
//! Nodes of this release and of the one before it form one cluster, so that it can be updated node by
//! node. Each node says in its greeting which features it knows; one of the release before says nothing
//! and knows none. All else that nodes send each other, and `cluster.log`, keeps its bytes, which
//! `released.rs` here and in the server's `mail/` checks.
//!
//! To send something new:
//! 1. Add a constant to [`Features`], with the next free bit, and add it to [`Features::OWN`].
//! 2. Give the message a variant of its own, behind all variants that travel already: their position is
//!    their number. Structures that travel never get another field.
//! 3. Send it only to those who know the feature, and go on in the old way with all others. Shards look
//!    at the features of their link, the control thread asks `Local::all_know`. Every member reads what is
//!    committed by Raft, now or when it comes back, so all of them have to know it.
//! 4. The old way may go with the release after next.

/// A set of features.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Features(u64);

impl Features {
    /// Nodes tell each other their own time, and translate deadlines: `Note::Clock`.
    pub const CLOCK: Features = Features(1);
    /// What is long travels in pieces, in frames for the core `lane::PIECE`.
    pub const PIECES: Features = Features(1 << 1);
    /// Copies promise primaries to wait before they help to choose others: `Note::LeaseWanted`.
    pub const LEASES: Features = Features(1 << 2);
    /// Nodes pass on what others say that do not hear each other: `relay.rs`.
    pub const RELAYS: Features = Features(1 << 3);
    /// SCAN takes the option SLOT.
    pub const SLOTWISE: Features = Features(1 << 4);
    /// Changes of collections travel, and clients wait for elements on other nodes: `Change::Edited`, `Note::Await`.
    pub const COLLECTIONS: Features = Features(1 << 5);
    /// Fields of hashes expire. Whoever knows that knows `COLLECTIONS`.
    pub const FIELDS: Features = Features(1 << 6);
    /// All nodes know functions and scripts: `Change::Teach` of the cluster.
    pub const PROGRAMS: Features = Features(1 << 7);
    /// Several changes may travel as one: `Change::together`. Whoever knows that knows `FIELDS`.
    pub const TOGETHER: Features = Features(1 << 8);
    /// Nodes say what their groups cost, and the cluster lets others lead some: `Request::Costs`, `Change::Lead`.
    pub const COSTS: Features = Features(1 << 9);
    /// Long collections travel in slices: `Note::Slice`.
    pub const SLICES: Features = Features(1 << 10);
    /// Users may have the rule `rate=`.
    pub const RATES: Features = Features(1 << 11);
    /// Nodes send each other their figures: `Request::Figures`.
    pub const FIGURES: Features = Features(1 << 12);
    /// A command that a node lacks gets an error, instead of ending the link: `cluster/old_commands.rs` of the server.
    pub const ANY_COMMAND: Features = Features(1 << 13);
    /// Shards confirm of which groups they are the primary: `Deed::CheckPrimary`.
    pub const PRIMARY_CHECKS: Features = Features(1 << 14);
    /// Changes of users and functions wait for all nodes: `Request::CatchUp`.
    pub const CATCH_UP: Features = Features(1 << 15);
    /// What this release knows: all of the above.
    pub const OWN: Features = Features((1 << 16) - 1);

    /// The features of both sets.
    #[must_use]
    pub const fn and(self, other: Features) -> Features {
        Features(self.0 | other.0)
    }

    /// Whether all features of `wanted` are in this set.
    pub fn include(self, wanted: Features) -> bool {
        self.0 & wanted.0 == wanted.0
    }

    /// Appends the set to a greeting.
    pub fn write(self, greeting: Vec<u8>) -> postcard::Result<Vec<u8>> {
        postcard::to_extend(&self.0, greeting)
    }

    /// Reads what follows a greeting. Later releases may say more behind it.
    pub fn read(rest: &[u8]) -> postcard::Result<Features> {
        if rest.is_empty() {
            return Ok(Features::default());
        }
        postcard::take_from_bytes(rest).map(|(features, _)| Features(features))
    }
}

#[cfg(test)]
impl Features {
    /// What no release knows.
    pub const UNKNOWN: Features = Features(1 << 63);
}
