//! Authentication and authorisation for every protocol.
//!
//! | module | contents |
//! |---|---|
//! | `user` | one user: passwords and Redis ACL rules |
//! | `selector` | permissions for commands, keys, channels and databases |
//! | `permission` | the check of a command, and its errors |
//! | `users` | all users of the node |
//! | `acl_file` | the format of the ACL file |
//! | `restart` | whether a restart would keep the users |
//! | `audit` | denials and audit events |
//! | `certificate` | the user that a client certificate names |
//! | `keys` | roles and API keys |
//! | `rate` | request rate limits |
//! | `sessions` | browser sessions |

pub mod acl_file;
pub mod audit;
mod certificate;
mod keys;
pub mod permission;
mod rate;
mod restart;
mod selector;
mod sessions;
pub mod user;
pub mod users;

use std::sync::Arc;

use self::audit::DenialLog;
use self::users::Users;

pub use certificate::initial_user;
pub use keys::{Role, SECRET_DIGITS, is_key, new_key, new_secret};
pub use rate::RateLimit;
pub use sessions::Sessions;

/// One shard's ACL state.
#[derive(Debug, Default)]
pub struct Access {
    /// The latest user list that the shard has seen.
    pub users: Arc<Users>,
    /// Denials of this shard's clients.
    pub denials: DenialLog,
}
