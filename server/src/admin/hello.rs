//! HELLO and AUTH: authentication and protocol negotiation.
//!
//! After a failed AUTH the connection keeps its previous permissions.

use velodrome_acl::permission::{Context, Denial, Reason};
use velodrome_acl::user::DEFAULT;
use velodrome_protocol::REDIS_VERSION;
use velodrome_protocol::command::Hello;
use velodrome_protocol::resp::Encoder;

use crate::admin::sentinel::SentinelView;
use crate::session::Session;
use crate::shard::Shard;
use crate::shard::node_state::AWAITS_CLUSTER;

const WRONGPASS: &str = "WRONGPASS invalid username-password pair or user is disabled.";
const NO_PASSWORD: &str = "ERR AUTH <password> called without any password configured for the \
                           default user. Are you sure your configuration is correct?";
const HELLO_NOAUTH: &str = "NOAUTH HELLO must be called with the client already authenticated, \
                          otherwise the HELLO <proto> AUTH <user> <pass> option can be used to \
                          authenticate the client and select the RESP protocol version at the \
                          same time";

pub(crate) fn auth(
    shard: &mut Shard,
    session: &mut Session,
    user: Option<&[u8]>,
    password: &[u8],
    out: &mut Encoder<'_>,
) {
    let is_known = !shard.env.routes.awaits_cluster();
    if is_known && user.is_none() && shard.worker.access().users.default_user().is_nopass {
        return out.error(NO_PASSWORD);
    }
    match log_in(shard, session, user.unwrap_or(DEFAULT.as_bytes()), password, "auth") {
        Ok(()) => out.ok(),
        Err(text) => out.error(text),
    }
}

/// Authenticates the connection as a user. A failure is recorded in the ACL log under `command`.
///
/// A node that waits for its cluster cannot tell whether a password is still valid, and replies
/// LOADING to any. It goes by the users that it knew last only for the few commands that it runs
/// meanwhile, because an operator must be able to recover the cluster.
pub(super) fn log_in(
    shard: &mut Shard,
    session: &mut Session,
    user: &[u8],
    password: &[u8],
    command: &'static str,
) -> Result<(), &'static str> {
    let awaits_cluster = shard.env.routes.awaits_cluster();
    let user = String::from_utf8_lossy(user);
    let found = shard.worker.access().users.authenticate(&user, password).cloned();
    if found.is_some() {
        session.log_in(found);
        return if awaits_cluster { Err(AWAITS_CLUSTER) } else { Ok(()) };
    }
    let object = command.to_ascii_uppercase().into();
    let user = user.into();
    let context = if session.queued().is_some() { Context::Multi } else { Context::TopLevel };
    let denial = Denial { reason: Reason::Auth, context, object, user, command };
    shard.worker.deny(&shard.env, session, &denial);
    Err(if awaits_cluster { AWAITS_CLUSTER } else { WRONGPASS })
}

/// HELLO takes effect completely or not at all.
pub(crate) fn hello(
    shard: &mut Shard,
    session: &mut Session,
    hello: &Hello<'_>,
    out: &mut Encoder<'_>,
) {
    match hello.auth {
        Some((user, password)) => {
            if let Err(text) = log_in(shard, session, user, password, "hello") {
                return out.error(text);
            }
        }
        None if session.user().is_none() && !session.profile().is_on_sentinel_port => {
            return out.error(HELLO_NOAUTH);
        }
        None => {}
    }
    if let Some(name) = hello.name {
        session.profile_mut().name = String::from_utf8_lossy(name).into_owned();
    }
    session.options_mut().proto = hello.version.unwrap_or(session.proto());
    out.set_proto(session.proto());
    let is_sentinel = session.profile().is_on_sentinel_port;
    let zone = shard.env.config.zone.as_deref();
    out.map(6 + usize::from(!is_sentinel) + usize::from(zone.is_some()));
    // redis-py enables some features only for servers of this name. INFO identifies Velodrome.
    out.field("server").bulk_str("redis");
    out.field("version").bulk_str(REDIS_VERSION);
    out.field("proto").integer(session.proto().number());
    out.field("id").integer(session.id() as i64);
    out.field("mode").bulk_str(if is_sentinel { "sentinel" } else { "standalone" });
    if !is_sentinel {
        let is_replica = SentinelView::of(&shard.env, session).reports_replica();
        out.field("role").bulk_str(if is_replica { "replica" } else { "master" });
    }
    write_modules(out.field("modules"));
    if let Some(zone) = zone {
        out.field("availability_zone").bulk_str(zone);
    }
}

/// The names and versions of the Redis modules that clients look for, whose commands are built in.
pub(super) fn modules() -> Vec<(&'static str, i64)> {
    velodrome_commands::modules().chain([velodrome_search::MODULE]).collect()
}

pub(super) fn write_modules(out: &mut Encoder<'_>) {
    let modules = modules();
    out.array(modules.len());
    for (name, version) in modules {
        out.map(4);
        out.field("name").bulk_str(name);
        out.field("ver").integer(version);
        out.field("path").bulk_str("");
        out.field("args").array(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulation::test_client::TestClient;
    use velodrome_acl::users::Users;

    #[test]
    fn auth_and_hello_authenticate_the_connection() {
        let mut open = TestClient::new();
        open.check(&[
            ("AUTH secret", &format!("-{NO_PASSWORD}")),
            ("AUTH default anything", "+OK"),
            ("AUTH other secret", &format!("-{WRONGPASS}")),
        ]);
        let mut closed = TestClient::new();
        closed.shard.worker.access_mut().users = Users::with_password(Some("secret")).into();
        closed.session().log_in(None);
        closed.check(&[
            ("HELLO 3", &format!("-{HELLO_NOAUTH}")),
            ("AUTH wrong", &format!("-{WRONGPASS}")),
            ("HELLO 3 AUTH default wrong", &format!("-{WRONGPASS}")),
        ]);
        assert!(closed.session().user().is_none() && closed.session().proto().number() == 2);
        let hello = format!("%7 $6 server $5 redis $7 version $5 {REDIS_VERSION} ");
        let reply = closed.send("HELLO 3 AUTH default secret SETNAME me");
        assert!(reply.starts_with(&hello), "{reply}");
        assert!(reply.contains("$5 proto :3 $2 id :7 $4 mode $10 standalone"), "{reply}");
        assert!(reply.contains("$4 role $6 master $7 modules *"), "{reply}");
        assert!(closed.session().is_unrestricted());
        closed.check(&[("CLIENT GETNAME", "$2 me"), ("AUTH wrong", &format!("-{WRONGPASS}"))]);
        assert!(closed.session().is_unrestricted(), "a failed AUTH takes nothing away");
        closed.check(&[("HELLO 4", "-NOPROTO unsupported protocol version")]);
        assert!(closed.send("HELLO").contains(":3"), "the version stays");
        assert!(closed.send("HELLO 2").starts_with("*14 "));
    }
}
