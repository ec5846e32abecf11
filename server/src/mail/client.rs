//! Who has sent a transaction.

use std::sync::Arc;

use velodrome_access::audit;
use velodrome_access::user::User;
use velodrome_net::ConnId;
use velodrome_protocol::command::Spec;
use velodrome_transactions::Source;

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
}

impl Client {
    /// The user whose permissions must be checked; `None` if the client may do everything.
    #[inline]
    pub(crate) fn restricted_user(&self) -> Option<&User> {
        self.user.as_deref().filter(|_| self.is_restricted)
    }
}

/// Writes the audit record of an administrative command. There is no `client` for a script that
/// another node has forwarded.
pub(crate) fn audit(client: Option<&Client>, spec: &Spec, source: Source) {
    match client {
        _ if !audit::is_audited(spec) => {}
        // The HTTP thread reports by itself who sends one.
        Some(client) if client.is_http && source != Source::Script => {}
        Some(Client { user, peer, .. }) => {
            audit::report(spec, user.as_ref().map_or("", |user| &user.name), peer);
        }
        None => audit::report(spec, "", &"another node"),
    }
}
