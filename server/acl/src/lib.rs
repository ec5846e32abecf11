//! Who is this, and what may they do? Every protocol asks here.
//!
//! | module | what it has |
//! |---|---|
//! | `user` | one user: passwords, and rights to commands, keys and channels, in the words of Redis's ACL |
//! | `users` | all users of the node |
//! | `audit` | what was denied, and what operators did |
//! | `keys` | roles, and keys for programs |
//! | `rate` | limits of requests a second |
//! | `sessions` | the sessions of browsers |

pub mod audit;
mod keys;
mod rate;
mod sessions;
pub mod user;
pub mod users;

use std::sync::Arc;

use self::audit::DenialLog;
use self::users::Users;

pub use keys::{Role, SECRET_DIGITS, is_key, new_key, new_secret};
pub use rate::Rate;
pub use sessions::Sessions;

/// What one shard knows of users.
#[derive(Debug, Default)]
pub struct Access {
    /// The latest users that the shard has heard of.
    pub users: Arc<Users>,
    /// What it has denied its clients.
    pub denials: DenialLog,
}
