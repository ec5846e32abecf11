//! Recognises a login in memcached's text protocol on a connection that needs none.
//!
//! Such a login is a `set` of any key to `USER PASSWORD`. Stored as a value, it would show the password to
//! other clients. A client that logs in does so before it uses a key, so only that request is examined.

use velodrome_acl::user::hash;
use velodrome_acl::users::Users;
use velodrome_protocol::resp::{ArgBuf, Args, Parsed, RequestLimits};

use crate::session::Session;
use crate::session::parser::Parser;
use crate::shard::env::Env;

/// Whether the next request in `bytes` must be parsed as that of an unauthenticated client, whose `set` is a
/// login.
#[cold]
pub(crate) fn parses_as_login(
    env: &Env,
    session: &mut Session,
    bytes: &[u8],
    limits: &RequestLimits,
) -> bool {
    if session.user().is_none() {
        return true;
    }
    let mut parser = Parser::Memcached(Default::default());
    let mut words = ArgBuf::new();
    parser.restart(session.inbound().parser.framing());
    let Parsed::Command { .. } = parser.next(bytes, &mut words, limits) else { return false };
    let args = words.args(bytes);
    let has_own_user = session.profile().anonymous_user.is_some();
    if is_login(&env.node_state.users.get(), args, has_own_user) {
        return true;
    }
    let is_preamble = matches!(args.try_get(0), Some(b"mcself" | b"mcstats" | b"mcauth"));
    // A node that waits for its cluster may lack the user. The request waits too, and is parsed again.
    if !is_preamble && !env.routes.awaits_cluster() {
        session.end_memcached_login();
    }
    false
}

/// A correct password shows that a request is a login. With a wrong one, only the customary key tells it from
/// an ordinary value.
fn is_login(users: &Users, args: Args<'_>, has_own_user: bool) -> bool {
    let (Some(b"mcset"), Some(key), Some(value), Some(b"set")) =
        (args.try_get(0), args.try_get(1), args.try_get(2), args.try_get(3))
    else {
        return false;
    };
    if value.len() > RequestLimits::unauthenticated().arg_len_max {
        return false;
    }
    let mut words = value.splitn(2, |byte| *byte == b' ');
    let (Some(name), Some(password)) = (words.next(), words.next()) else { return false };
    let has_login_key = key.eq_ignore_ascii_case(b"auth") || key.eq_ignore_ascii_case(b"__auth__");
    match users.get(&String::from_utf8_lossy(name)).filter(|user| !user.is_nopass) {
        Some(user) => has_login_key || user.has_password(&hash(password)),
        None => has_login_key && has_own_user,
    }
}
