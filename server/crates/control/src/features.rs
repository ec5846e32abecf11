//! Feature negotiation for rolling upgrades.
//!
//! Nodes of this release and the previous one can form one cluster. In the handshake, each node names
//! the features that it has and those that it requires, and either node refuses if one is missing.
//! The encoding of all other messages and of `cluster.log` never changes, which `released/` here and
//! `mail/released.rs` in the server verify.
//!
//! To add a message:
//! 1. Add a constant to [`Features`] with the next free bit, and include it in
//!    [`Features::SUPPORTED`].
//! 2. Give the message its own variant, after all existing wire variants: the position is the tag.
//!    Never add a field to a struct that is already on the wire.
//! 3. Send it only to nodes that support the feature, and keep the old behaviour for the others.
//!    Each `Hello` has its sender's. Every member eventually reads what Raft commits, so all members
//!    must support a new entry type.
//! 4. In the release after next, add the bit to [`Features::REQUIRED`] and remove the old
//!    behaviour. The bit is still advertised, because the previous release checks it. A variant that is
//!    no longer sent keeps its position.
//!
//! A new form of *data*, such as another encoding of a value, cannot be negotiated: it outlasts the
//! connection, and an older node may join or return later. So it takes two releases. The first reads it,
//! and adds its bit to [`Features::SUPPORTED`]. Only one that has the bit in [`Features::REQUIRED`] writes it.
//! The `upgrade` suite checks that by returning the previous release to a cluster that is fully upgraded.

use serde::{Deserialize, Serialize};

/// A set of features.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Features(u64);

impl Features {
    /// The features of release 0.4.0, the oldest that may share a cluster with this one.
    pub(crate) const REQUIRED: Features = Features((1 << 45) - 1);
    /// The features of this release: all of the above.
    pub(crate) const SUPPORTED: Features = Features((1 << 45) - 1);

    /// Whether all `required` features are in this set.
    pub(crate) fn contains(self, required: Features) -> bool {
        self.0 & required.0 == required.0
    }
}

#[cfg(test)]
mod tests {
    /// Only what came after the previous release may still be checked.
    #[test]
    fn all_features_of_the_previous_release_are_required() {
        let bits = include_str!("features.rs").split("Features(1 << ").skip(1);
        for bit in bits.filter_map(|rest| rest.split(')').next()?.parse::<u32>().ok()) {
            assert!(bit >= super::Features::REQUIRED.0.count_ones(), "delete feature {bit}");
        }
    }
}
