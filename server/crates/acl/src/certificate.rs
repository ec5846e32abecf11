//! Authentication by a verified client certificate, with `--tls-auth-clients-user`.

use std::sync::Arc;

use crate::user::User;
use crate::users::Users;

/// The user of a client that has sent no password. `names` are those in its certificate, if any.
///
/// A certificate that names no user leaves the client anonymous, as in Valkey. One that names only
/// disabled users does not, because disabling a user must never give it the rights of `default`.
pub fn initial_user<'a>(users: &'a Users, names: &[String]) -> Option<&'a Arc<User>> {
    let mut named = names.iter().filter_map(|name| users.get(name)).peekable();
    match named.peek() {
        Some(_) => named.find(|user| user.is_enabled),
        None => users.anonymous_user(),
    }
}
