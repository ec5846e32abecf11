//! SENTINEL: emulation for clients that discover their server through Sentinel. While primaries are
//! together, every node reports that one primary; otherwise it reports itself.

use velodrome_protocol::command::SentinelCommand;
use velodrome_protocol::resp::Encoder;

use crate::admin::cluster::cluster_and_self;
use crate::admin::container_help;
use crate::admin::discovery::expects_sentinel;
use crate::session::Session;
use crate::shard::Shard;

pub(crate) fn sentinel(
    shard: &Shard,
    session: &Session,
    command: SentinelCommand,
    out: &mut Encoder<'_>,
) {
    let (host, port) = match other_primary(shard, session) {
        Some((host, port)) => (host, port.to_string()),
        None => address(shard, session),
    };
    match command {
        SentinelCommand::Address => out.bulks([&host, &port].into_iter()),
        SentinelCommand::Masters if !expects_sentinel(session) => {
            out.error("ERR unknown command 'SENTINEL'");
        }
        SentinelCommand::Masters => {
            out.array(1);
            describe(shard, &host, &port, out);
        }
        SentinelCommand::Master => describe(shard, &host, &port, out),
        SentinelCommand::Peers => out.array(0),
        SentinelCommand::MyId => out.bulk_str(&shard.env.node_state.node_id),
        SentinelCommand::Quorum => {
            out.simple("OK 1 usable Sentinels. Quorum and failover authorization can be reached")
        }
        SentinelCommand::Help => container_help(b"sentinel", out),
    }
}

/// The host and port of the primary of all keys, if it is another node. Nodes advertise only their
/// main client port, so a client of any other port stays where it is.
pub(super) fn other_primary(shard: &Shard, session: &Session) -> Option<(String, u16)> {
    let (config, (cluster, me)) = (&shard.env.config, cluster_and_self(shard));
    let primary = cluster.sole_primary().filter(|it| it.member.node != me)?;
    let (_, reached_port) = session.profile().local.rsplit_once(':')?;
    // The port of `--announce` is advertised as the cluster port.
    let announces_port = config.announce.as_ref().is_some_and(|it| it.port.is_some());
    let port = if announces_port { primary.cluster_port } else { primary.resp_port };
    (reached_port.parse() == Ok(config.client_port())).then(|| (primary.client_host.clone(), port))
}

/// This node's address: the announced one, or else the one that this client connected to.
fn address(shard: &Shard, session: &Session) -> (String, String) {
    let local = session.profile().local.rsplit_once(':').filter(|(_, port)| *port != "0");
    let (host, port) = local.unwrap_or(("127.0.0.1", ""));
    let announced = shard.env.config.announce.as_ref();
    let host = announced.map_or(host.trim_matches(['[', ']']), |address| &address.host);
    let port = match announced.and_then(|address| address.port) {
        Some(port) => port.to_string(),
        None if port.is_empty() => shard.env.config.client_port().to_string(),
        None => port.to_owned(),
    };
    (host.to_owned(), port)
}

fn describe(shard: &Shard, host: &str, port: &str, out: &mut Encoder<'_>) {
    let fields = [
        // redis-py and redis-rs look for their name in the list of masters.
        ("name", shard.env.config.sentinel_master.as_str()),
        ("ip", host),
        ("port", port),
        ("runid", &shard.env.node_state.run_id),
        ("flags", "master"),
        ("link-pending-commands", "0"),
        ("link-refcount", "1"),
        ("last-ping-sent", "0"),
        ("last-ok-ping-reply", "0"),
        ("last-ping-reply", "0"),
        ("down-after-milliseconds", "30000"),
        ("info-refresh", "0"),
        ("role-reported", "master"),
        ("role-reported-time", "0"),
        ("config-epoch", "0"),
        ("num-slaves", "0"),
        ("num-other-sentinels", "0"),
        ("quorum", "1"),
        ("failover-timeout", "180000"),
        ("parallel-syncs", "1"),
    ];
    out.map(fields.len());
    for (name, value) in fields {
        out.field(name).bulk_str(value);
    }
}

#[cfg(test)]
mod tests {
    use crate::simulation::test_client::TestClient;

    #[test]
    fn sentinel_client_finds_this_node() {
        let mut conversation = TestClient::new();
        let here = "*2 $9 127.0.0.1 $4 6379";
        conversation.check(&[
            ("SENTINEL get-master-addr-by-name mymaster", here),
            ("SENTINEL GET-MASTER-ADDR-BY-NAME other", here),
            ("SENTINEL sentinels mymaster", "*0"),
            ("SENTINEL replicas mymaster", "*0"),
            ("SENTINEL slaves mymaster", "*0"),
        ]);
        let masters = conversation.send("SENTINEL MASTERS");
        assert!(
            masters.starts_with("*1 *40 $4 name $8 mymaster $2 ip $9 127.0.0.1 $4 port"),
            "{masters}"
        );
        conversation.shard.env.config.announce =
            velodrome_config::Address::parse("cache.example:7000");
        let there = "*2 $13 cache.example $4 7000";
        conversation.check(&[("SENTINEL get-master-addr-by-name mymaster", there)]);
    }
}
