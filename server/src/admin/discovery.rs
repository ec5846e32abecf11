//! What kind of server a client finds: a standalone Redis, Redis Cluster, or Sentinel.
//!
//! The ports for cluster clients report a cluster. On the ordinary port, a program that detects a
//! cluster would give up databases and cross-slot commands, so it must find none; but one that is
//! configured for a cluster must get the slots. Their requests tell them apart:
//!
//! | the connection sends | for example | it finds |
//! |---|---|---|
//! | CLUSTER SLOTS, SHARDS or NODES, READONLY or ASKING first | most cluster clients | a cluster |
//! | `INFO server` or `INFO cluster` first | StackExchange.Redis, Ray | no cluster |
//! | CLUSTER INFO first | JuiceFS | no cluster |
//! | `CLIENT TRACKING ON OPTIN`, then CLUSTER SLOTS | rueidis | a cluster, if there is one |
//! | INFO, without HELLO 3, CLIENT SETINFO or SELECT | redis-py 4, `redis-cli --cluster` | a cluster, if there is one |
//! | INFO, then CLUSTER INFO | ioredis, as a cluster client or to probe | neither an error nor a state |

use velodrome_config::{ClusterMode, Config};
use velodrome_protocol::command::{Command, Spec, traits};
use velodrome_protocol::resp::{Args, Proto};

use crate::mail::batch::Scope;
use crate::session::{SentinelUse, Session};

/// How a client gets the reply to CLUSTER INFO.
pub(super) enum ClusterInfo {
    Whole,
    /// A cluster client fails on an error, and a probe looks for `cluster_state`.
    WithoutState,
    Rejected,
}

/// Notes what a command about the connection or the node reveals about the client, even if it is denied.
pub(crate) fn observe_command(session: &mut Session, spec: &Spec) {
    if spec.has(traits::INSPECTS) {
        session.profile_mut().activity.has_inspected = true;
    }
}

/// Notes what an INFO reveals that is refused, for example because its user may not run it.
#[cold]
pub(crate) fn observe_refusal(session: &mut Session, spec: Option<&Spec>, args: Args<'_>) {
    if let Some(spec) = spec.filter(|it| it.accepts_arity(args.len()))
        && let Ok(Command::Info { sections }) = spec.decode(args)
    {
        observe_info(session, sections);
    }
}

/// Notes what the sections of INFO reveal about the client.
pub(crate) fn observe_info(session: &mut Session, sections: Args<'_>) {
    let is_probe = |section: &[u8]| {
        section.eq_ignore_ascii_case(b"server") || section.eq_ignore_ascii_case(b"cluster")
    };
    let profile = session.profile_mut();
    if sections.iter().any(is_probe) {
        profile.expects_cluster.get_or_insert(false);
    }
    profile.activity.has_read_info |= sections.is_empty();
    profile.activity.has_inspected = true;
}

/// Whether INFO reports `cluster_enabled:1` to this client.
pub(crate) fn is_cluster_enabled(config: &Config, session: &Session) -> bool {
    let profile = session.profile();
    let may_be_old_cluster_client = profile.activity.has_read_info
        && profile.lib_name.is_empty()
        && (session.proto(), session.db()) == (Proto::Resp2, 0);
    is_on_cluster_port(config, session)
        || config.advertises_cluster_mode()
            && profile.expects_cluster.unwrap_or(may_be_old_cluster_client)
}

/// Whether a client that asks for the slots or nodes gets them.
pub(super) fn gets_topology(config: &Config, session: &mut Session) -> bool {
    // Without its cache, rueidis sends the same requests as a cluster client, so only its name is left.
    let library = session.profile().lib_name.split('(').next().unwrap_or_default();
    let always_probes =
        session.tracking().is_some_and(|it| it.opt_in) || ["rueidis", "valkey"].contains(&library);
    // With several seed addresses, such a client would fail on a real cluster that denied being one.
    let is_probe = always_probes && !config.advertises_cluster_mode();
    is_on_cluster_port(config, session)
        || *session.profile_mut().expects_cluster.get_or_insert(!is_probe)
}

pub(super) fn cluster_info(config: &Config, session: &Session) -> ClusterInfo {
    match session.profile().expects_cluster {
        _ if is_cluster_enabled(config, session) => ClusterInfo::Whole,
        Some(true) => ClusterInfo::Whole,
        None if session.profile().activity.has_read_info => ClusterInfo::WithoutState,
        _ => ClusterInfo::Rejected,
    }
}

/// Whether a client may refuse to read a slot that has no replica, as Lettuce's `ReadFrom.REPLICA` does.
pub(super) fn needs_replicas(session: &Session) -> bool {
    session.profile().name == "lettuce#ClusterTopologyRefresh"
}

/// Whether a client routes its requests by the slot map.
pub(super) fn is_cluster_client(session: &Session) -> bool {
    session.options().scope != Scope::Cluster || session.profile().expects_cluster == Some(true)
}

/// Whether a client sends SENTINEL MASTERS because it is configured for Sentinel. StackExchange.Redis
/// and RedisInsight probe every server with it, and would take one that replies for a Sentinel without
/// data. They inspect the server first, which no Sentinel client does. Operators and monitoring
/// agents do, but on a connection without a name.
pub(super) fn expects_sentinel(session: &Session) -> bool {
    let profile = session.profile();
    let is_probe = profile.activity.has_inspected && !profile.name.is_empty();
    !is_probe || profile.is_on_sentinel_port || profile.sentinel_use == SentinelUse::Queries
}

/// With `--cluster-port 0`, the ordinary port is the cluster port. No program probes over HTTP.
fn is_on_cluster_port(config: &Config, session: &Session) -> bool {
    let is_shared = match session.profile().is_encrypted {
        true => config.cluster_tls_port() == config.tls_port,
        false => config.cluster_port() == config.resp_port,
    };
    config.cluster_mode != ClusterMode::Off
        && (session.options().scope != Scope::Cluster
            || config.is_clustered() && (is_shared || session.profile().is_http))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulation::test_client::TestClient;

    #[test]
    fn the_port_and_the_requests_decide_what_a_client_finds() {
        const NONE: &str = "cluster support disabled";
        const SLOTS: &str = ":16383";
        const STATE: &str = "cluster_state:ok";
        const OFF: &str = "cluster_enabled:0";
        const ON: &str = "cluster_enabled:1";
        // What the last reply has on the ordinary port without and with ports for cluster clients,
        // and on those.
        for (requests, expected) in [
            ("HELLO 3;SELECT 1;CLUSTER INFO", [NONE, NONE, STATE]),
            ("INFO cluster", [OFF, OFF, ON]),
            ("INFO all", [OFF, OFF, ON]),
            ("INFO", [OFF, ON, ON]),
            ("CLIENT SETINFO LIB-NAME any;INFO", [OFF, OFF, ON]),
            ("INFO Server;CLUSTER NODES", [NONE, NONE, "myself"]),
            (
                "ACL SETUSER app on nopass +@all -info;AUTH app any;INFO server;CLUSTER NODES",
                [NONE, NONE, "myself"],
            ),
            ("INFO cluster;CLUSTER SLOTS", [NONE, NONE, SLOTS]),
            ("HELLO 3;CLIENT TRACKING ON OPTIN;CLUSTER SLOTS", [NONE, SLOTS, SLOTS]),
            ("CLIENT SETINFO LIB-NAME valkey(mine);CLUSTER SHARDS", [NONE, SLOTS, SLOTS]),
            ("CLIENT SETINFO LIB-NAME valkey-py;CLUSTER SLOTS", [SLOTS; 3]),
            ("HELLO 3;CLIENT TRACKING ON;CLUSTER SLOTS", [SLOTS; 3]),
            ("INFO;CLUSTER SHARDS", [SLOTS; 3]),
            ("READONLY;INFO server;CLUSTER SLOTS", [SLOTS; 3]),
            ("CLUSTER SLOTS;INFO server;CLUSTER INFO", [STATE; 3]),
            ("HELLO 3;INFO;CLUSTER INFO", ["txt:cluster_slots", "txt:cluster_slots", STATE]),
            ("INFO server;CLUSTER KEYSLOT a", [":15495"; 3]),
        ] {
            let ports = [(false, Scope::Cluster), (true, Scope::Cluster), (true, Scope::Node)];
            for ((port_per_core, scope), expected) in ports.into_iter().zip(expected) {
                let mut client = TestClient::new();
                client.shard.env.config.port_per_core = port_per_core;
                client.session().options_mut().scope = scope;
                let last = requests.split(';').fold(String::new(), |_, it| client.send(it));
                assert!(last.contains(expected), "{requests} at {port_per_core} {scope:?}: {last}");
            }
        }
    }

    #[test]
    fn the_cluster_section_is_that_of_redis() {
        TestClient::new().check(&[("INFO cluster", "$30 # Cluster cluster_enabled:0 ")]);
    }

    #[test]
    fn only_probes_find_no_sentinel() {
        for (requests, is_sentinel) in [
            ("INFO", true),
            ("CLIENT SETINFO LIB-NAME any", true),
            ("CLIENT SETNAME mine;CLIENT SETINFO LIB-NAME any", true),
            ("CLIENT SETNAME mine", true),
            ("CLIENT SETNAME mine;SENTINEL MASTERS;INFO", true),
            ("CLIENT SETNAME mine;CONFIG GET databases", false),
            (
                "ACL SETUSER app on nopass +@all -config;AUTH app any;CLIENT SETNAME mine;CONFIG GET databases",
                false,
            ),
            ("CLIENT SETNAME mine;CLIENT SETINFO LIB-NAME any;CLIENT ID", false),
            ("CLIENT SETNAME mine;CLIENT SETINFO LIB-NAME any;CONFIG GET timeout", false),
            ("CLIENT SETNAME mine;CLIENT SETINFO LIB-NAME any;INFO", false),
        ] {
            let mut client = TestClient::new();
            requests.split(';').for_each(|request| _ = client.send(request));
            assert_eq!(client.send("SENTINEL MASTERS").starts_with('*'), is_sentinel, "{requests}");
        }
    }
}
