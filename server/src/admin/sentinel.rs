//! SENTINEL and ROLE, and what INFO and HELLO say about the master and its replicas.
//!
//! The Redis port answers SENTINEL too, but is a data server in every other respect. The Sentinel
//! port is only a Sentinel.

use std::sync::{Arc, Once};

use velodrome_control::Operation;
use velodrome_protocol::command::SentinelCommand;
use velodrome_protocol::glob;
use velodrome_protocol::resp::Encoder;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::NodeInfo;
use velodrome_ring::vitals::SyncState;

use crate::admin::discovery::{expects_sentinel, is_cluster_client};
use crate::cluster::long_id;
use crate::mail::batch::{Message, Scope};
use crate::sentinel::addresses::{Addresses, joined};
use crate::sentinel::referrals::host_of;
use crate::sentinel::topology::{Health, Instance, Topology};
use crate::session::{SentinelUse, Session};
use crate::shard::env::Env;

const PROBED: &str = "ERR unknown command 'SENTINEL': this named connection has inspected the node \
                      as a data server. Send SENTINEL first, or use --sentinel-port";
const NO_SUCH_MASTER: &str = "ERR No such master with that name";
const NOT_CONFIGURABLE: &str = "ERR a node monitors only its own cluster: name the master with \
                                --sentinel-master, and change the members with `velodrome cluster`";
const IN_PROGRESS: &str = "INPROG Failover already in progress";
const NO_REPLICA: &str = "NOGOODSLAVE No suitable replica to promote: the other nodes are down, \
                          leaving, or have failed over in the last minute";

/// Fields about Sentinel's pings, which nodes do not send. Clients require them, as numbers.
const LINK_FIELDS: [(&str, &str); 6] = [
    ("link-pending-commands", "0"),
    ("link-refcount", "1"),
    ("last-ping-sent", "0"),
    ("last-ok-ping-reply", "0"),
    ("last-ping-reply", "0"),
    ("down-after-milliseconds", "2000"),
];

/// The master, its replicas and the Sentinels as one client sees them.
pub(crate) struct SentinelView<'a> {
    env: &'a Env,
    topology: Arc<Topology>,
    addresses: Addresses,
    master_name: String,
    is_on_sentinel_port: bool,
    /// To a cluster client, every node with slots is a master.
    is_cluster_client: bool,
    is_on_cluster_port: bool,
}

impl<'a> SentinelView<'a> {
    pub(crate) fn of(env: &'a Env, session: &Session) -> Self {
        let config = &env.config;
        let profile = session.profile();
        Self {
            env,
            topology: env.node_state.topology(config),
            addresses: Addresses::of(config, profile),
            master_name: profile.master_name.as_ref().unwrap_or(&config.sentinel_master).clone(),
            is_on_sentinel_port: profile.is_on_sentinel_port,
            is_cluster_client: is_cluster_client(session),
            is_on_cluster_port: session.options().scope != Scope::Cluster,
        }
    }

    /// Writes the reply to ROLE.
    pub(super) fn role(&self, out: &mut Encoder<'_>) {
        if self.is_on_sentinel_port {
            out.array(2);
            out.bulk_str("sentinel");
            out.bulks([&self.master_name].into_iter());
        } else if self.is_replica(self.env.node_state.node) {
            let (host, port) = self.address(&self.topology.master().info);
            out.array(5);
            out.bulk_str("slave");
            out.bulk_str(host);
            out.integer(port.into());
            let is_connected = self.reaches(self.topology.master());
            out.bulk_str(if is_connected { "connected" } else { "connect" });
            out.integer(self.own_offset().cast_signed());
        } else {
            let replicas = self.own_replicas();
            out.array(3);
            out.bulk_str("master");
            out.integer(self.own_offset().cast_signed());
            out.array(replicas.len());
            for info in replicas {
                let (host, port) = self.address(info);
                let offset = self.env.node_state.offset_of(info.member);
                out.bulks([host, &port.to_string(), &offset.to_string()].into_iter());
            }
        }
    }

    /// Whether INFO and HELLO report a replica. Every node accepts writes, and some standalone clients
    /// would not send them to a replica. So on the Redis port they do only where a Sentinel port shows
    /// that clients are expected to look for the master.
    pub(super) fn reports_replica(&self) -> bool {
        self.is_replica(self.env.node_state.node)
            && (self.is_on_cluster_port
                || !self.is_cluster_client && self.env.config.has_sentinel_port())
    }

    /// The fields of `INFO replication` about this node's master or replicas.
    pub(super) fn replication_fields(&self) -> Vec<(String, String)> {
        let node_state = &self.env.node_state;
        let cluster = node_state.cluster(&self.env.config);
        let vitals = node_state.vitals();
        if !self.reports_replica() {
            let line = |(index, info): (usize, &NodeInfo)| {
                let (host, port) = self.address(info);
                let offset = node_state.offset_of(info.member);
                let lag_s = (vitals.lag_of(&cluster, info.member).age_ms + 500) / 1000;
                let state = match vitals.state_of(&cluster, info.member.node) {
                    SyncState::InSync | SyncState::Lagging => "online",
                    SyncState::Resynchronising => "send_bulk",
                    SyncState::Sick(_) | SyncState::Down => "offline",
                };
                let state =
                    format!("ip={host},port={port},state={state},offset={offset},lag={lag_s}");
                (format!("slave{index}"), state)
            };
            // `connected_slaves` counts the first ones.
            let mut replicas = self.own_replicas();
            replicas.sort_by_key(|info| vitals.is_sick(info.member));
            return replicas.into_iter().enumerate().map(line).collect();
        }
        let (host, port) = self.address(&self.topology.master().info);
        let link = if self.reaches(self.topology.master()) { "up" } else { "down" };
        let is_syncing = vitals.state_of(&cluster, node_state.node) == SyncState::Resynchronising;
        let fields = [
            ("master_host", host),
            ("master_port", &port.to_string()),
            ("master_link_status", link),
            ("master_sync_in_progress", if is_syncing { "1" } else { "0" }),
            ("slave_repl_offset", &self.own_offset().to_string()),
            ("slave_read_only", "0"),
        ];
        fields.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// The line about the master in `INFO sentinel`.
    pub(super) fn master_summary(&self) -> String {
        let status = match self.topology.master().health {
            Health::Up => "ok",
            Health::Unreachable => "sdown",
            Health::Down => "odown",
        };
        let (host, port) = self.master_address();
        let nodes = self.topology.instances().len();
        let name = &self.master_name;
        let replicas = nodes - 1;
        format!(
            "name={name},status={status},address={host}:{port},slaves={replicas},sentinels={nodes}"
        )
    }

    fn is_replica(&self, node: NodeId) -> bool {
        match self.is_cluster_client {
            true => self.topology.is_follower(node),
            false => self.topology.master().node() != node,
        }
    }

    /// Where this client reaches a node's data.
    fn address<'i>(&'i self, info: &'i NodeInfo) -> (&'i str, u16) {
        if self.is_cluster_client {
            self.addresses.cluster(info)
        } else {
            self.addresses.data(info)
        }
    }

    fn master_address(&self) -> (&str, u16) {
        self.addresses.data(&self.topology.master().info)
    }

    /// A follower has that of its master, less its lag.
    pub(super) fn own_offset(&self) -> u64 {
        let node_state = &self.env.node_state;
        match self.topology.replicas().iter().find(|it| it.node() == node_state.node) {
            Some(own) if self.reports_replica() || self.topology.is_follower(own.node()) => {
                node_state.offset_of(own.info.member)
            }
            _ => node_state.offset().max((!self.topology.replicas().is_empty()).into()),
        }
    }

    /// The live replicas, if this node is their master.
    fn own_replicas(&self) -> Vec<&NodeInfo> {
        let is_master = self.topology.master().node() == self.env.node_state.node;
        let replicas = self.topology.replicas().iter().filter(|it| is_master && it.is_up());
        replicas.filter(|it| self.is_replica(it.node())).map(|it| &it.info).collect()
    }

    /// A link closes long before its node is declared down. Meanwhile node-redis must not be sent
    /// there, or it would try that address for ever.
    fn reaches(&self, instance: &Instance) -> bool {
        instance.node() == self.env.node_state.node
            || self.env.links.to(instance.info.member).next().is_some()
    }

    fn describe_master(&self, out: &mut Encoder<'_>) {
        let topology = &self.topology;
        let others = topology.replicas().len().to_string();
        let fields = [
            ("info-refresh", "0"),
            ("role-reported", "master"),
            ("role-reported-time", "0"),
            ("config-epoch", &topology.epoch().to_string()),
            ("num-slaves", &others),
            ("num-other-sentinels", &others),
            ("quorum", &topology.quorum().to_string()),
            ("failover-timeout", "180000"),
            ("parallel-syncs", "1"),
        ];
        let identity = (self.master_name.as_str(), self.master_address());
        self.describe(topology.master(), "master", identity, &fields, out);
    }

    fn describe_replicas(&self, out: &mut Encoder<'_>) {
        let (master_host, master_port) = self.master_address();
        let master_port = master_port.to_string();
        out.array(self.topology.replicas().len());
        for replica in self.topology.replicas() {
            let offset = self.env.node_state.offset_of(replica.info.member);
            let fields = [
                ("info-refresh", "0"),
                ("role-reported", "slave"),
                ("role-reported-time", "0"),
                ("master-link-down-time", "0"),
                ("master-link-status", if replica.is_up() { "ok" } else { "err" }),
                ("master-host", master_host),
                ("master-port", &master_port),
                ("slave-priority", "100"),
                ("slave-repl-offset", &offset.to_string()),
                ("replica-announced", "1"),
            ];
            let address = self.addresses.data(&replica.info);
            self.describe(replica, "slave", (&joined(address), address), &fields, out);
        }
    }

    fn describe_sentinels(&self, out: &mut Encoder<'_>) {
        let fields =
            [("last-hello-message", "0"), ("voted-leader", "?"), ("voted-leader-epoch", "0")];
        let sentinels = self.topology.sentinels(self.env.node_state.node);
        out.array(sentinels.clone().count());
        for sentinel in sentinels {
            let id = long_id(sentinel.node());
            let address = self.addresses.sentinel(&sentinel.info);
            self.describe(sentinel, "sentinel", (&id, address), &fields, out);
        }
    }

    /// Writes the fields that all instances have, and then those of its `role`.
    fn describe(
        &self,
        instance: &Instance,
        role: &str,
        (name, (host, port)): (&str, (&str, u16)),
        of_role: &[(&str, &str)],
        out: &mut Encoder<'_>,
    ) {
        let flags = [
            (!instance.is_up()).then_some("s_down"),
            (instance.health == Health::Down && role == "master").then_some("o_down"),
            Some(role),
            (!self.reaches(instance)).then_some("disconnected"),
        ];
        let flags = flags.into_iter().flatten().collect::<Vec<_>>().join(",");
        let port = port.to_string();
        let id = long_id(instance.node());
        let identity =
            [("name", name), ("ip", host), ("port", &port), ("runid", &id), ("flags", &flags)];
        out.map(identity.len() + LINK_FIELDS.len() + of_role.len());
        for (name, value) in identity.iter().chain(&LINK_FIELDS).chain(of_role) {
            out.field(name).bulk_str(value);
        }
    }

    fn check_quorum(&self, out: &mut Encoder<'_>) {
        let usable = self.topology.up_count();
        if self.topology.has_quorum() {
            out.simple(&format!(
                "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
            ));
        } else {
            out.error(&format!(
                "NOQUORUM {usable} usable Sentinels. Not enough available Sentinels to reach the \
                 majority and authorize a failover"
            ));
        }
    }
}

/// Runs a SENTINEL subcommand.
///
/// # Panics
/// For HELP, and for FAILOVER, which is the control thread's; see [`failover_operation`].
pub(super) fn sentinel(
    env: &mut Env,
    session: &mut Session,
    command: SentinelCommand<'_>,
    out: &mut Encoder<'_>,
) {
    if command == SentinelCommand::Masters && !expects_sentinel(session) {
        return out.error(PROBED);
    }
    session.profile_mut().sentinel_use = SentinelUse::Queries;
    if command.master_name().is_some_and(|name| !accept_name(env, session, name)) {
        return match command {
            SentinelCommand::Address { .. } => out.null_array(),
            _ => out.error(NO_SUCH_MASTER),
        };
    }
    let view = SentinelView::of(env, session);
    match command {
        SentinelCommand::Address { .. } => {
            let (host, port) = view.master_address();
            out.bulks([host, &port.to_string()].into_iter());
        }
        SentinelCommand::Masters => {
            out.array(1);
            view.describe_master(out);
        }
        SentinelCommand::Master { .. } => view.describe_master(out),
        SentinelCommand::Replicas { .. } => view.describe_replicas(out),
        SentinelCommand::Sentinels { .. } => view.describe_sentinels(out),
        SentinelCommand::MyId => out.bulk_str(&env.node_state.node_id),
        SentinelCommand::Quorum { .. } => view.check_quorum(out),
        SentinelCommand::Reset { pattern } => {
            out.integer(glob::matches(pattern, view.master_name.as_bytes()).into())
        }
        SentinelCommand::FlushConfig => out.ok(),
        SentinelCommand::PendingScripts => out.array(0),
        SentinelCommand::Configure => out.error(NOT_CONFIGURABLE),
        SentinelCommand::Help | SentinelCommand::Failover { .. } => unreachable!("{command:?}"),
    }
    if let SentinelCommand::Address { .. }
    | SentinelCommand::Masters
    | SentinelCommand::Master { .. } = command
    {
        let topology = view.topology;
        refer(env, session, &topology);
    }
}

/// The operation for SENTINEL FAILOVER, or its error reply.
pub(crate) fn failover_operation(
    env: &Env,
    session: &mut Session,
    name: &[u8],
) -> Result<Operation, String> {
    let topology = env.node_state.topology(&env.config);
    let error = if !accept_name(env, session, name) {
        NO_SUCH_MASTER
    } else if topology.master().health == Health::Down {
        IN_PROGRESS
    } else if topology.replicas().iter().all(|it| !it.is_up() || it.is_retiring) {
        NO_REPLICA
    } else {
        return Ok(Operation::SwitchMaster { node: topology.master().info.name.clone() });
    };
    Err(error.to_owned())
}

/// Whether the master goes by this name. On the Redis port it goes by any, which the connection's
/// replies and events then use.
fn accept_name(env: &Env, session: &mut Session, name: &[u8]) -> bool {
    static WARNING: Once = Once::new();
    let is_configured = name == env.config.sentinel_master.as_bytes();
    if session.profile().is_on_sentinel_port {
        return is_configured;
    }
    let other = (!is_configured).then(|| String::from_utf8_lossy(name).into_owned());
    if let Some(name) = other.as_deref().filter(|_| env.config.is_clustered()) {
        WARNING.call_once(|| {
            tracing::warn!(
                name,
                "a Sentinel client uses another master name, and may miss failovers: set \
                 --sentinel-master to it on every node"
            );
        });
    }
    session.profile_mut().master_name = other;
    true
}

/// Notifies the master that this client is about to connect.
fn refer(env: &mut Env, session: &Session, topology: &Topology) {
    let (Some(master), Some(host)) = (topology.sole_primary(), host_of(&session.profile().peer))
    else {
        return;
    };
    let shard = env.routes.peer_of(master.info.member).map(|peer| peer.addresses.start);
    if master.node() == env.node_state.node {
        env.node_state.referrals.lock().add(host, env.ctx.now_ms);
    } else if let Some(shard) = shard.filter(|it| env.has_link(*it)) {
        env.send(shard, Message::Referral { host });
    }
}

#[cfg(test)]
mod tests {
    use crate::simulation::test_client::TestClient;

    #[test]
    fn a_standalone_node_is_one_sentinel_and_its_master() {
        let mut conversation = TestClient::new();
        let masters = conversation.send("SENTINEL MASTERS");
        assert!(
            masters.starts_with("*1 *40 $4 name $8 mymaster $2 ip $9 127.0.0.1 $4 port"),
            "{masters}"
        );
        let here = "*2 $9 127.0.0.1 $4 6379";
        conversation.check(&[
            ("SENTINEL get-master-addr-by-name mymaster", here),
            ("SENTINEL GET-MASTER-ADDR-BY-NAME other", here),
            ("SENTINEL sentinels mymaster", "*0"),
            ("SENTINEL replicas mymaster", "*0"),
            ("SENTINEL failover mymaster", &format!("-{}", super::NO_REPLICA)),
            ("ROLE", "*3 $6 master :0 *0"),
        ]);
        conversation.shard.env.config.announce =
            velodrome_config::Address::parse("cache.example:7000");
        let there = "*2 $13 cache.example $4 7000";
        conversation.check(&[("SENTINEL get-master-addr-by-name mymaster", there)]);
    }
}
