//! Who has sent a transaction.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde::{Deserialize, Serialize};
use velodrome_access::audit;
use velodrome_access::user::User;
use velodrome_metrics::slow_log::LoggedCommand;
use velodrome_net::ConnId;
use velodrome_protocol::command::Spec;
use velodrome_transactions::Source;

use crate::limits::AUDITED_RESTORES_MAX;

/// A client as permissions and logs know it. This outlives its connection, and goes with its scripts
/// to other shards of the node.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) id: u64,
    /// The shard that has its connection.
    pub(crate) shard: u16,
    pub(crate) conn: ConnId,
    pub(crate) peer: String,
    pub(crate) name: String,
    pub(crate) user: Option<Arc<User>>,
    /// The user lacks some permission.
    pub(crate) is_restricted: bool,
    pub(crate) is_http: bool,
    /// How often it has called `RESTORE`.
    pub(crate) restores: AtomicUsize,
}

impl Client {
    /// The user whose permissions must be checked; `None` if the client may do everything.
    #[inline]
    pub(crate) fn restricted_user(&self) -> Option<&User> {
        self.user.as_deref().filter(|_| self.is_restricted)
    }

    /// A client that is known only by its request: one of another node, or one that has disconnected.
    pub(crate) fn anonymous(shard: u16, conn: ConnId, id: u64) -> Self {
        let (peer, name, user, is_restricted, is_http, restores) = Default::default();
        Self { id, shard, conn, peer, name, user, is_restricted, is_http, restores }
    }

    /// Writes the audit record of an administrative command.
    pub(crate) fn audit(&self, spec: &Spec, source: Source) {
        let is_import = !spec.keys.is_empty()
            && self.restores.fetch_add(1, Ordering::Relaxed) >= AUDITED_RESTORES_MAX;
        // The HTTP thread reports by itself who sends one.
        if !is_import && (!self.is_http || source == Source::Script) {
            audit::report(spec, self.user.as_ref().map_or("", |user| &user.name), &self.peer);
        }
    }
}

/// What a forwarded request has left for the logs of the shard that knows its client.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Report {
    /// It was slow or large.
    Command(LoggedCommand),
    /// Its script has called the administrative command with this full name.
    Audit { command: String },
}
