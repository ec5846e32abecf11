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
//!    Each `Hello` has its sender's. Every member eventually reads what Raft commits, so all members
//!    must support a new entry type.
//! 4. In the release after next, add the bit to [`Features::REQUIRED`] and remove the old
//!    behaviour. The bit is still advertised, because the previous release checks it. A variant that is
//!    no longer sent keeps its position.

use serde::{Deserialize, Serialize};

/// A set of features.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Features(u64);

impl Features {
    /// The features of release 0.3.0, the oldest that may share a cluster with this one.
    pub(crate) const REQUIRED: Features = Features((1 << 41) - 1);
    /// Without a cluster secret, the handshake proves passwords.
    pub(crate) const PASSWORDS: Features = Features(1 << 41);
    /// A `Hello` may have a `Call`.
    pub(crate) const CALLS: Features = Features(1 << 42);
    /// Links carry what makes the clients of all nodes seem to share one server: numbered pub/sub
    /// messages, subscriber counts, barriers, `MONITOR` and redirected invalidations.
    pub(crate) const SHARED_CLIENTS: Features = Features(1 << 43);
    /// Function libraries and loaded scripts have a size limit each.
    pub(crate) const PROGRAM_LIMITS: Features = Features(1 << 44);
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
