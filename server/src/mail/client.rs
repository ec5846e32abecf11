//! Who has sent a transaction.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde::{Deserialize, Serialize};
use velodrome_acl::audit;
use velodrome_acl::user::User;
use velodrome_ids::ShardId;
use velodrome_net::ConnId;
use velodrome_protocol::command::Spec;
use velodrome_transactions::Source;

use crate::limits::AUDITED_RESTORES_MAX;

/// A client as permissions and logs know it. This outlives its connection, and goes with its scripts
/// and its `EXEC` to other shards and nodes.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) identity: Identity,
    /// The shard that has its connection.
    pub(crate) shard: ShardId,
    pub(crate) user: Option<Arc<User>>,
    pub(crate) is_http: bool,
    /// The user lacks some permission.
    is_restricted: bool,
    /// How often it has called `RESTORE`.
    restores: AtomicUsize,
}

/// A client as logs name it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) id: u64,
    pub(crate) conn: ConnId,
    /// Its address; empty if only its own shard knows that and its name.
    pub(crate) peer: String,
    pub(crate) name: String,
}

/// A [`Client`] on its way to another node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Introduction {
    pub(crate) identity: Identity,
    pub(crate) user: String,
    /// The user's rules as the client's node knows them. Nodes learn of a change at different times.
    pub(crate) permissions: String,
    pub(crate) is_http: bool,
}

/// Who has run an administrative command.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Audit {
    user: String,
    address: String,
}

impl Client {
    pub(crate) fn new(
        identity: Identity,
        shard: ShardId,
        user: Option<Arc<User>>,
        is_http: bool,
    ) -> Self {
        let is_restricted = user.as_ref().is_some_and(|it| !it.is_unrestricted());
        Self { identity, shard, user, is_http, is_restricted, restores: AtomicUsize::new(0) }
    }

    /// The user whose permissions must be checked; `None` if the client may do everything.
    #[inline]
    pub(crate) fn restricted_user(&self) -> Option<&User> {
        self.user.as_deref().filter(|_| self.is_restricted)
    }

    pub(crate) fn introduction(&self) -> Introduction {
        let user = self.user.as_ref().map(|it| (it.name.to_string(), it.permissions()));
        // Without a user, it has no permission.
        let (user, permissions) = user.unwrap_or_default();
        Introduction { identity: self.identity.clone(), user, permissions, is_http: self.is_http }
    }

    /// The audit record of an administrative command, if one is due.
    pub(crate) fn audit(&self, spec: &Spec, source: Source) -> Option<Audit> {
        let is_import = !spec.keys.is_empty()
            && self.restores.fetch_add(1, Ordering::Relaxed) >= AUDITED_RESTORES_MAX;
        // The HTTP thread reports by itself who sends one.
        (!is_import && (!self.is_http || source == Source::Script)).then(|| Audit {
            user: self.user.as_ref().map_or("", |user| &user.name).to_owned(),
            address: self.identity.peer.clone(),
        })
    }
}

impl Identity {
    /// A client that is known only by its request.
    pub(crate) fn anonymous(conn: ConnId, id: u64) -> Self {
        Self { id, conn, peer: String::new(), name: String::new() }
    }
}

impl Audit {
    pub(crate) fn write(&self, spec: &Spec) {
        audit::report(spec, &self.user, &self.address);
    }
}
