//! Stands in for the cluster secret in a cluster that has none, and so is on loopback.
//!
//! While its default user needs a password, a member talks only to nodes that know one too: from their
//! settings, or from the users of the cluster. The handshake proves that, with the password's hash as key.

use std::collections::BTreeSet;

use velodrome_acl::user::{DEFAULT, User};
use velodrome_acl::users::Users;
use velodrome_ring::cluster::UserList;

/// Maximum passwords that a node offers proofs of.
pub(crate) const PROOFS_MAX: usize = 64;

/// The hashes of the passwords that make a node a peer, in hexadecimal digits.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerPasswords {
    /// The revision of the cluster's users.
    revision: u64,
    configured: BTreeSet<String>,
    stored: BTreeSet<String>,
    is_required: bool,
}

impl PeerPasswords {
    /// Those of a node that knows only its settings.
    pub(crate) fn new(configured: &Users) -> Self {
        Self { configured: hashes(configured), ..Self::default() }
    }

    /// Takes the cluster's users.
    pub(crate) fn update(&mut self, list: &UserList) {
        if list.revision != self.revision && list.revision != 0 {
            let users = Users::from_cluster(list);
            (self.revision, self.stored) = (list.revision, hashes(&users));
            self.is_required = users.anonymous_user().is_none() && !self.stored.is_empty();
        }
    }

    /// The node has left its cluster, and may use these passwords to return.
    pub(crate) fn leave(&mut self) {
        (self.revision, self.is_required) = (0, false);
    }

    /// Whether peers must prove that they know one.
    pub(crate) fn are_required(&self) -> bool {
        self.is_required
    }

    /// The passwords for a handshake. One that was replaced since this node started still counts
    /// for a member, which may have missed that change, but admits no other node.
    pub(crate) fn keys(&self, is_member: bool) -> Vec<String> {
        let configured = self.configured.iter().filter(|_| is_member || !self.is_required);
        let all: BTreeSet<&String> = self.stored.iter().chain(configured).collect();
        all.into_iter().take(PROOFS_MAX).cloned().collect()
    }
}

/// Those of the default user and of the administrators. If these have none, any user's will do.
fn hashes(users: &Users) -> BTreeSet<String> {
    let of = |is_wanted: &dyn Fn(&User) -> bool| -> BTreeSet<String> {
        let wanted = users.iter().filter(|user| user.is_enabled && is_wanted(user));
        wanted.flat_map(|user| user.passwords()).take(PROOFS_MAX / 2).collect()
    };
    let mut all = of(&|user| &*user.name == DEFAULT);
    let room = PROOFS_MAX / 2 - all.len();
    all.extend(of(&|user| user.may_run("acl|setuser")).into_iter().take(room));
    if all.is_empty() && users.anonymous_user().is_none() { of(&|_| true) } else { all }
}
