//! CLUSTER: the topology reported to cluster-aware clients, and the commands for operators.
//!
//! Clients see each node once: as a replica if it follows a sole primary (`sentinel/topology.rs`), and
//! otherwise as the primary of its slots. redis-py would leave a node that is listed as both out of
//! FLUSHALL. With `--port-per-core` they see each core as a node. The slot map never has gaps,
//! because Jedis rejects those, and any node can serve any key.
//!
//! A standalone node acts as a cluster of one. `discovery` decides which clients see a cluster.

use std::ops::RangeInclusive;
use std::sync::Arc;

use velodrome_config::{ClusterMode, Config, cluster_wide, parse_peers, rules};
use velodrome_control::Operation;
use velodrome_control::settings::SettingsReport;
use velodrome_control::status::{self, RaftStatus};
use velodrome_ids::{ShardId, Slot};
use velodrome_process::signals;
use velodrome_protocol::command::ClusterCommand;
use velodrome_protocol::resp::Encoder;
use velodrome_ring::cluster::{Cluster, Group, NodeInfo, Primaries, SLOTS_PER_GROUP};
use velodrome_ring::{NodeId, SLOT_COUNT};

use crate::admin::discovery::{ClusterInfo, cluster_info, gets_topology, needs_replicas};
use crate::admin::{NO_CLUSTER, container_help, json};
use crate::cluster::long_id;
use crate::sentinel::topology::Topology;
use crate::session::Session;
use crate::shard::Shard;
use crate::shard::node_state::NodeState;

/// Redis's offset of the cluster bus port. Clients parse that port but never connect to it.
const BUS_PORT_OFFSET: u16 = 10_000;
/// Digits of a node id in CLUSTER replies.
const ID_LEN: usize = 40;

/// A standalone node's reply to cluster operations.
const STANDALONE: &str = "ERR this node is standalone: use --peers or --join to form a cluster";

/// What cluster-aware clients see as a node: a node, or one of its cores if each has a port.
type Endpoint = (NodeId, Option<ShardId>);

/// An endpoint as CLUSTER NODES, SLOTS, SHARDS and REPLICAS describe it.
struct Entry {
    endpoint: Endpoint,
    is_down: bool,
    ranges: Vec<RangeInclusive<Slot>>,
    /// Set for a replica.
    primary: Option<Endpoint>,
}

/// The cluster as one client sees it.
pub(crate) struct ClientView<'a> {
    node_state: &'a NodeState,
    cluster: Arc<Cluster>,
    /// `None` unless this node has joined a cluster.
    topology: Option<Arc<Topology>>,
    /// This node.
    me: NodeId,
    /// The host through which the client reached this node, unless `--announce` names one.
    reached: Option<&'a str>,
    /// The port through which the client reached this node; 0 for a Unix socket.
    port: u16,
    /// The client uses TLS, and is directed to TLS ports.
    is_encrypted: bool,
}

impl<'a> ClientView<'a> {
    /// The cluster topology as it is reported to the client of `session`.
    pub(crate) fn of(shard: &'a Shard, session: &'a Session) -> Self {
        let local = session.profile().local.rsplit_once(':');
        let tcp = local.and_then(|(ip, port)| Some((ip, port.parse().ok().filter(|p| *p > 0)?)));
        // A client on a Unix socket runs on this machine.
        let (ip, port) = tcp.unwrap_or(("127.0.0.1", 0));
        let reached = shard.env.config.announce.is_none().then(|| ip.trim_matches(['[', ']']));
        let node_state = &*shard.env.node_state;
        let is_encrypted = session.profile().is_encrypted;
        let cluster = reported_cluster(shard);
        let topology = node_state.cluster_topology();
        Self { node_state, cluster, topology, me: node_state.node, reached, port, is_encrypted }
    }

    /// The MOVED error for a slot; `None` if this node is the best one to serve it.
    fn moved(&self, slot: Slot) -> Option<String> {
        let endpoint = self.endpoint(self.cluster.group(slot));
        let (host, port) = self.address(endpoint);
        (endpoint.0 != self.me).then(|| format!("MOVED {slot} {host}:{port}"))
    }

    /// Where clients should send requests for a replication group: to its primary, else to the next
    /// sole primary, else to a live replica, else to this node.
    fn endpoint(&self, group: &Group) -> Endpoint {
        let is_up = |node: &NodeId| self.cluster.nodes.get(node).is_some_and(|n| !n.is_down);
        let configuration = &group.configuration;
        let sole =
            self.topology.as_ref().and_then(|it| it.sole_primary()).map(|it| &it.info.member);
        let members = configuration.primary.iter().chain(sole).chain(&configuration.copies);
        let node = members.map(|member| member.node).find(is_up).unwrap_or(self.me);
        let has_ports = self.info(node).is_some_and(|info| !self.core_ports(info).is_empty());
        (node, has_ports.then(|| group.core(node).unwrap_or(ShardId::FIRST)))
    }

    fn info(&self, node: NodeId) -> Option<&NodeInfo> {
        self.cluster.nodes.get(&node).map(|state| &state.info)
    }

    /// A node's `--port-per-core` ports; none for a TLS client, because they do not support TLS.
    fn core_ports<'i>(&self, info: &'i NodeInfo) -> &'i [u16] {
        if self.is_encrypted { &[] } else { &info.core_ports }
    }

    /// The host at which the client reaches a node.
    pub(crate) fn host<'i>(&'i self, node: NodeId, info: &'i NodeInfo) -> &'i str {
        self.reached.filter(|_| node == self.me).unwrap_or(&info.client_host)
    }

    fn address(&self, (node, core): Endpoint) -> (&str, u16) {
        let Some(info) = self.info(node) else {
            // This node has not joined yet.
            return (self.reached.unwrap_or("127.0.0.1"), self.port);
        };
        let host = self.host(node, info);
        let port = core.and_then(|core| info.core_ports.get(core.index()));
        let node_port = if self.is_encrypted { &info.cluster_tls_port } else { &info.cluster_port };
        (host, *port.unwrap_or(node_port))
    }

    /// All slots in order, without gaps, as maximal ranges with one endpoint each.
    fn ranges(&self) -> Vec<(RangeInclusive<Slot>, Endpoint)> {
        self.cluster.ranges_by(|group| Some(self.endpoint(group)))
    }

    /// Every endpoint (node or core) with its role.
    fn entries(&self) -> Vec<Entry> {
        let entry =
            |endpoint, is_down| Entry { endpoint, is_down, ranges: Vec::new(), primary: None };
        let mut entries = Vec::new();
        for (node, state) in &self.cluster.nodes {
            let entry = |core| entry((*node, core), state.is_down);
            match self.core_ports(&state.info).len() {
                0 => entries.push(entry(None)),
                cores => entries.extend(ShardId::all(cores).map(Some).map(entry)),
            }
        }
        for (range, endpoint) in self.ranges() {
            match entries.iter_mut().find(|it| it.endpoint == endpoint) {
                Some(it) => it.ranges.push(range),
                None => entries.push(Entry { ranges: vec![range], ..entry(endpoint, false) }),
            }
        }
        let primaries: Vec<_> =
            entries.iter().filter(|it| !it.ranges.is_empty()).map(|it| it.endpoint).collect();
        for Entry { endpoint: (node, core), ranges, primary, .. } in &mut entries {
            if ranges.is_empty() && self.topology.as_ref().is_some_and(|it| it.is_follower(*node)) {
                *primary = Some(primaries[core.map_or(0, ShardId::index) % primaries.len()]);
            }
        }
        entries
    }

    /// The endpoint that the client is connected to.
    fn own_endpoint(&self) -> Endpoint {
        let ports = self.info(self.me).map_or(&[][..], |info| self.core_ports(info));
        let core = ports.iter().position(|port| *port == self.port).unwrap_or(0);
        (self.me, (!ports.is_empty()).then_some(ShardId::from_index(core)))
    }

    /// Writes the reply to CLUSTER SLOTS.
    fn slots(&self, out: &mut Encoder<'_>) {
        let ranges = self.ranges();
        let entries = self.entries();
        out.array(ranges.len());
        for (range, primary) in ranges {
            let replicas = replicas_of(&entries, primary).filter(|it| !it.is_down);
            out.array(3 + replicas.clone().count());
            out.integer(range.start().number().into());
            out.integer(range.end().number().into());
            for endpoint in [primary].into_iter().chain(replicas.map(|it| it.endpoint)) {
                let (host, port) = self.address(endpoint);
                out.array(4);
                out.bulk_str(host);
                out.integer(port.into());
                out.bulk_str(&id(endpoint));
                // The node has no other host names.
                out.array(0);
            }
        }
    }

    /// Writes the reply to CLUSTER SHARDS.
    fn shards(&self, out: &mut Encoder<'_>) {
        let entries = self.entries();
        let primaries = entries.iter().filter(|it| !it.ranges.is_empty());
        out.array(primaries.clone().count());
        for primary @ Entry { ranges, .. } in primaries {
            out.map(2);
            out.field("slots").array(ranges.len() * 2);
            for range in ranges {
                out.integer(range.start().number().into());
                out.integer(range.end().number().into());
            }
            let nodes = [primary].into_iter().chain(replicas_of(&entries, primary.endpoint));
            out.field("nodes").array(nodes.clone().count());
            for &Entry { endpoint, is_down, primary, .. } in nodes {
                let (host, port) = self.address(endpoint);
                let role = if primary.is_none() { "master" } else { "replica" };
                out.map(7);
                out.field("id").bulk_str(&id(endpoint));
                out.field("port").integer(port.into());
                out.field("ip").bulk_str(host);
                out.field("endpoint").bulk_str(host);
                out.field("role").bulk_str(role);
                let offset =
                    self.info(endpoint.0).map_or(0, |it| self.node_state.offset_of(it.member));
                out.field("replication-offset").integer(offset.cast_signed());
                out.field("health").bulk_str(if is_down { "fail" } else { "online" });
            }
        }
    }

    /// The text of CLUSTER NODES.
    fn nodes(&self) -> String {
        self.entries().iter().map(|entry| self.line(entry) + "\n").collect()
    }

    /// Further lines that make each primary without a live replica its own, under another id.
    fn aliases(&self) -> String {
        let entries = self.entries();
        let lacks_replica = |it: &&Entry| {
            !it.ranges.is_empty() && replicas_of(&entries, it.endpoint).all(|it| it.is_down)
        };
        let alias = |&Entry { endpoint, .. }: &Entry| {
            let (host, port) = self.address(endpoint);
            let id = id(endpoint);
            let epoch = self.cluster.revision;
            let alias: String = id.chars().rev().collect();
            format!("{alias} {host}:{port}@{port} slave {id} 0 0 {epoch} connected\n")
        };
        entries.iter().filter(lacks_replica).map(alias).collect()
    }

    fn line(&self, entry: &Entry) -> String {
        let (host, port) = self.address(entry.endpoint);
        let bus_port = port.checked_add(BUS_PORT_OFFSET).unwrap_or(port);
        let (role, primary) = entry.primary.map_or(("master", "-".into()), |it| ("slave", id(it)));
        let (flags, link) = match entry.endpoint == self.own_endpoint() {
            true => (format!("myself,{role}"), "connected"),
            false if entry.is_down => (format!("{role},fail"), "disconnected"),
            false => (role.to_owned(), "connected"),
        };
        let id = id(entry.endpoint);
        let epoch = self.cluster.revision;
        let mut line =
            format!("{id} {host}:{port}@{bus_port} {flags} {primary} 0 0 {epoch} {link}");
        line.extend(entry.ranges.iter().map(|it| format!(" {}-{}", it.start(), it.end())));
        line
    }

    /// Writes the reply to CLUSTER REPLICAS.
    fn replicas(&self, node: &[u8], out: &mut Encoder<'_>) {
        let entries = self.entries();
        match entries.iter().find(|it| id(it.endpoint).as_bytes() == node) {
            None => out.error(&format!("ERR Unknown node {}", String::from_utf8_lossy(node))),
            Some(Entry { primary: Some(_), .. }) => {
                out.error("ERR The specified node is not a master")
            }
            Some(primary) => {
                let lines: Vec<_> =
                    replicas_of(&entries, primary.endpoint).map(|it| self.line(it)).collect();
                out.bulks(lines.iter());
            }
        }
    }

    /// CLUSTER MYSHARDID, which a primary shares with its replicas.
    fn shard_id(&self) -> String {
        let own = self.own_endpoint();
        let entry = self.entries().into_iter().find(|it| it.endpoint == own);
        id(entry.and_then(|it| it.primary).unwrap_or(own))
    }

    /// The text of CLUSTER INFO, which begins with the state.
    fn info_text(&self) -> String {
        let served =
            self.cluster.groups.iter().filter(|group| group.configuration.primary.is_some());
        let served = served.count() * SLOTS_PER_GROUP;
        let entries = self.entries();
        let size = entries.iter().filter(|it| !it.ranges.is_empty()).count();
        let has_quorum = self.topology.as_ref().is_none_or(|it| it.has_quorum());
        let is_ok = has_quorum && self.cluster.is_served();
        let fields = [
            ("cluster_state", if is_ok { "ok" } else { "fail" }.to_owned()),
            ("cluster_slots_assigned", SLOT_COUNT.to_string()),
            ("cluster_slots_ok", served.to_string()),
            ("cluster_slots_pfail", "0".into()),
            ("cluster_slots_fail", (SLOT_COUNT - served).to_string()),
            ("cluster_known_nodes", entries.len().to_string()),
            ("cluster_size", size.to_string()),
            ("cluster_current_epoch", self.cluster.revision.to_string()),
            ("cluster_my_epoch", self.cluster.revision.to_string()),
            ("cluster_stats_messages_sent", "0".into()),
            ("cluster_stats_messages_received", "0".into()),
            ("total_cluster_links_buffer_limit_exceeded", "0".into()),
        ];
        fields.iter().map(|(name, value)| format!("{name}:{value}\r\n")).collect()
    }

    /// Writes the reply to CLUSTER LINKS.
    fn links(&self, out: &mut Encoder<'_>) {
        let peers: Vec<_> = self.cluster.peers(self.me).filter(|peer| !peer.is_down).collect();
        out.array(peers.len());
        for peer in peers {
            out.map(6);
            out.field("direction").bulk_str("to");
            out.field("node").bulk_str(&id((peer.info.member.node, None)));
            out.field("events").bulk_str("rw");
            for name in ["create-time", "send-buffer-allocated", "send-buffer-used"] {
                out.field(name).integer(0);
            }
        }
    }
}

fn replicas_of(entries: &[Entry], primary: Endpoint) -> impl Iterator<Item = &Entry> + Clone {
    entries.iter().filter(move |it| it.primary == Some(primary))
}

/// The MOVED error for a client that contacted the wrong node; `None` if no other node is better.
pub(crate) fn moved(shard: &Shard, session: &Session, slot: Slot) -> Option<String> {
    ClientView::of(shard, session).moved(slot)
}

/// The cluster as reported to clients.
pub(super) fn reported_cluster(shard: &Shard) -> Arc<Cluster> {
    shard.env.node_state.cluster(&shard.env.config)
}

/// The node id reported to clients: 40 digits, of which the first 16 are the node's own id.
fn id((node, core): Endpoint) -> String {
    match core {
        None => long_id(node),
        Some(core) => format!("{node}{:024x}", u32::from(core.number()) + 1),
    }
}

/// The control thread's operation for a CLUSTER subcommand, if any. Nodes may be given by name or
/// by their id in CLUSTER NODES.
pub(crate) fn operation_of(command: &ClusterCommand<'_>) -> Option<Operation> {
    let name = |node: &[u8]| {
        let text = String::from_utf8_lossy(node).into_owned();
        let is_id = text.len() == ID_LEN && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if is_id { text[..16].to_ascii_lowercase() } else { text }
    };
    Some(match *command {
        ClusterCommand::Status => Operation::Status,
        ClusterCommand::Failover { node } => Operation::Failover { node: name(node) },
        ClusterCommand::Leave { node, dry_run } => Operation::Leave { node: name(node), dry_run },
        ClusterCommand::Stay { node } => Operation::Stay { node: name(node) },
        ClusterCommand::Forget { node } => Operation::Forget { node: name(node) },
        ClusterCommand::Primaries { together: true } => Operation::Primaries(Primaries::Together),
        ClusterCommand::Primaries { together: false } => Operation::Primaries(Primaries::Spread),
        ClusterCommand::Replication { factor } => Operation::Replicas(factor),
        ClusterCommand::Settings => Operation::Settings,
        ClusterCommand::Unset { parameter } => {
            Operation::Unset { parameter: String::from_utf8_lossy(parameter).into_owned() }
        }
        _ => return None,
    })
}

/// Runs a CLUSTER subcommand that needs neither data nor the control thread.
///
/// # Panics
/// If the sub-command needs a slot's data.
pub(crate) fn cluster(
    shard: &Shard,
    session: &mut Session,
    command: &ClusterCommand<'_>,
    out: &mut Encoder<'_>,
) {
    let config = &shard.env.config;
    let is_topology =
        matches!(command, ClusterCommand::Slots | ClusterCommand::Shards | ClusterCommand::Nodes);
    if config.cluster_mode == ClusterMode::Off || is_topology && !gets_topology(config, session) {
        return out.error(NO_CLUSTER);
    }
    let view = ClientView::of(shard, session);
    match command {
        ClusterCommand::Slots => view.slots(out),
        ClusterCommand::Shards => view.shards(out),
        ClusterCommand::Nodes if config.is_clustered() && needs_replicas(session) => {
            out.verbatim(*b"txt", (view.nodes() + &view.aliases()).as_bytes())
        }
        ClusterCommand::Nodes => out.verbatim(*b"txt", view.nodes().as_bytes()),
        ClusterCommand::Info => match cluster_info(config, session) {
            ClusterInfo::Whole => out.verbatim(*b"txt", view.info_text().as_bytes()),
            ClusterInfo::WithoutState => {
                let text: String = view.info_text().split_inclusive('\n').skip(1).collect();
                out.verbatim(*b"txt", text.as_bytes());
            }
            ClusterInfo::Rejected => out.error(NO_CLUSTER),
        },
        ClusterCommand::MyShardId => out.bulk_str(&view.shard_id()),
        ClusterCommand::MyId => out.bulk_str(&id(view.own_endpoint())),
        ClusterCommand::KeySlot { key } => {
            out.integer(velodrome_ring::key_slot(key).number().into())
        }
        ClusterCommand::Replicas { node } => view.replicas(node, out),
        ClusterCommand::Links => view.links(out),
        ClusterCommand::Status => {
            out.bulk_str(&status::status(&view.cluster, view.me, &RaftStatus::default()));
        }
        ClusterCommand::Locate { key } => {
            out.bulk_str(&status::locate(&view.cluster, session.db(), key))
        }
        ClusterCommand::Settings => {
            let nodes =
                [(shard.env.node_state.name.clone(), cluster_wide::compared(config))].into();
            out.bulk_str(&json(&SettingsReport { nodes, ..SettingsReport::new(&view.cluster) }));
        }
        ClusterCommand::Failover { .. }
        | ClusterCommand::Replication { .. }
        | ClusterCommand::Unset { .. }
        | ClusterCommand::Leave { .. }
        | ClusterCommand::Stay { .. }
        | ClusterCommand::Primaries { .. }
        | ClusterCommand::Forget { .. } => out.error(STANDALONE),
        ClusterCommand::Join { nodes, is_member } => match join(shard, nodes, *is_member) {
            Ok(()) => out.ok(),
            Err(reason) => out.error(&reason),
        },
        ClusterCommand::Help => container_help(b"cluster", out),
        ClusterCommand::CountKeysInSlot { .. }
        | ClusterCommand::GetKeysInSlot { .. }
        | ClusterCommand::Call { .. }
        | ClusterCommand::Stats => unreachable!("it involves other shards"),
    }
}

/// CLUSTER JOIN: restarts this node as a cluster member. It must be empty, because its keys would
/// then belong to other nodes. But if the cluster has it as a member already, both are serving the
/// same keys. It then stops serving at once, and gives up its own unless it persists them.
fn join(shard: &Shard, nodes: &[u8], is_member: bool) -> Result<(), String> {
    let node_state = &shard.env.node_state;
    if node_state.is_member() {
        return Err("ERR this node belongs to a cluster already".to_owned());
    }
    if nodes.trim_ascii().is_empty() {
        return Err("ERR name the cluster's nodes, as HOST:PORT,HOST:PORT".to_owned());
    }
    let keys = node_state.totals().items;
    if keys > 0 && !is_member || node_state.is_loading() {
        let text = "ERR this node has keys of its own, which it would lose: copy them with `velodrome data \
                    import`, then FLUSHALL";
        return Err(text.to_owned());
    }
    let nodes = String::from_utf8_lossy(nodes).into_owned();
    let peers = parse_peers(&nodes).map_err(|reason| format!("ERR {reason}"))?;
    let config = Config { peers, join: Vec::new(), ..shard.env.config.clone() };
    if let Some(reason) = rules::violations(&config).into_iter().next() {
        return Err(format!("ERR {reason}"));
    }
    if keys > 0 && config.data_dir.is_some() {
        let text = "this node is a member of a cluster, but has started standalone and has keys. It \
                    stops, so that no key is served twice. To rejoin, empty its data directory";
        let _ = node_state.join_error.set(text.to_owned());
        signals::request_stop();
        return Err(format!("ERR {text}"));
    }
    if keys > 0 {
        tracing::warn!(keys, "rejoining the cluster, without the keys written while standalone");
        node_state.loading.in_progress.store(true, std::sync::atomic::Ordering::Release);
    }
    let mut invitation = node_state.invitation.lock();
    if invitation.replace(nodes).is_none() {
        signals::request_stop();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use velodrome_ids::GroupId;
    use velodrome_protocol::resp::Proto;
    use velodrome_ring::cluster::{Change, Layout};
    use velodrome_ring::replication::{Member, Proposal};

    use super::*;
    use crate::shard::node_state::NodeState;
    use crate::simulation::test_client::TestClient;

    #[test]
    fn standalone_node_reports_all_slots_at_the_address_reached() {
        let mut conversation = TestClient::new();
        let id = conversation.shard.env.node_state.node_id.clone();
        let node = format!("{id} 127.0.0.1:6379@16379 myself,master - 0 0 2 connected 0-16383\n");
        conversation.check(&[
            ("CLUSTER MYID", &format!("$40 {id}")),
            ("CLUSTER SLOTS", &format!("*1 *3 :0 :16383 *4 $9 127.0.0.1 :6379 $40 {id} *0")),
            ("CLUSTER NODES", &format!("${} {node}", node.len())),
            ("CLUSTER KEYSLOT {user1000}.following", ":3443"),
            (&format!("CLUSTER REPLICAS {id}"), "*0"),
            ("CLUSTER REPLICAS abc", "-ERR Unknown node abc"),
            ("CLUSTER LINKS", "*0"),
            ("CLUSTER LEAVE abc", &format!("-{STANDALONE}")),
            ("READONLY", "+OK"),
            ("ASKING", "+OK"),
        ]);
        assert!(conversation.send("CLUSTER INFO").contains("cluster_state:ok "));
        let shards = conversation.send("CLUSTER SHARDS");
        assert!(shards.starts_with("*1 *4 $5 slots *2 :0 :16383 $5 nodes *1 *14 "), "{shards}");
        assert!(conversation.send("CLUSTER STATUS").contains("\"primaries\":512"));
        assert!(conversation.send("CLUSTER LOCATE a").contains("\"slot\":15495"));
        conversation.session().profile_mut().local = "[::1]:6379".into();
        assert!(conversation.send("CLUSTER SLOTS").contains("$3 ::1 :6379"));
        conversation.session().profile_mut().local = "/run/velodrome.sock:0".into();
        assert!(conversation.send("CLUSTER SLOTS").contains("$9 127.0.0.1 :6379"));
    }

    #[test]
    fn cluster_mode_off_rejects_cluster_commands() {
        let mut conversation = TestClient::new();
        conversation.shard.env.config.cluster_mode = ClusterMode::Off;
        for command in ["CLUSTER SLOTS", "CLUSTER KEYSLOT a", "READONLY", "ASKING", "READWRITE"] {
            conversation.check(&[(command, &format!("-{NO_CLUSTER}"))]);
        }
    }

    fn info(number: u64, core_ports: &[u16]) -> NodeInfo {
        NodeInfo {
            name: format!("n{number}"),
            member: Member { node: NodeId(number), incarnation: 1 },
            peer_address: format!("10.0.0.{number}:7946"),
            client_host: format!("10.0.0.{number}"),
            resp_port: 6379,
            cluster_port: 6379,
            cluster_tls_port: 6380,
            memcached_port: 0,
            http_port: 0,
            core_ports: core_ports.to_vec(),
            cores: 2,
            is_durable: false,
            zone: None,
        }
    }

    /// Three nodes with two replicas of each group, at their target placement.
    fn three(core_ports: &[u16]) -> Cluster {
        let layout = Layout { copies: 2, virtual_nodes: 150 };
        let mut cluster = Cluster::new(layout);
        (1..=3).for_each(|number| _ = cluster.apply(Change::Join(info(number, core_ports))));
        cluster.apply(Change::Begin { id: 7, layout });
        let appoint = |group: GroupId| {
            let owners = cluster.placement.owners(group).iter();
            let replicas = owners.map(|&node| Member { node, incarnation: 1 }).collect();
            let revision = cluster.groups[group.index()].configuration.revision;
            (group, Proposal::Appoint { revision, copies: replicas })
        };
        let groups = GroupId::all().map(appoint).collect();
        cluster.apply(Change::Groups(groups));
        assert!(cluster.is_served());
        cluster
    }

    fn view(cluster: &Cluster) -> ClientView<'static> {
        let cluster = Arc::new(cluster.clone());
        let me = NodeId(1);
        let reached = Some("192.168.0.1");
        let topology = Topology::of(&cluster, &[].into(), None).map(Arc::new);
        ClientView {
            node_state: Box::leak(Box::default()),
            cluster,
            topology,
            me,
            reached,
            port: 6379,
            is_encrypted: false,
        }
    }

    fn check_no_holes(ranges: &[(RangeInclusive<Slot>, Endpoint)]) {
        let mut next = Slot::FIRST;
        for (range, _) in ranges {
            assert_eq!(*range.start(), next);
            next = range.end().next();
        }
        assert_eq!(next, Slot::END);
    }

    #[test]
    fn every_node_is_listed_once_as_a_primary() {
        let mut cluster = three(&[]);
        check_no_holes(&view(&cluster).ranges());
        let nodes = view(&cluster).nodes();
        assert_eq!(nodes.lines().count(), 3);
        assert!(nodes.contains(" 192.168.0.1:6379@16379 myself,master - "), "{nodes}");
        assert!(nodes.contains(" 10.0.0.2:6379@16379 master - "), "{nodes}");
        assert!(view(&cluster).info_text().contains("cluster_state:ok\r\n"));

        let down = Member { node: NodeId(2), incarnation: 1 };
        cluster.apply(Change::Down { member: down, is_down: true });
        let ranges = view(&cluster).ranges();
        check_no_holes(&ranges);
        assert!(
            ranges.iter().all(|(_, endpoint)| endpoint.0 != NodeId(2)),
            "a dead node has no slots"
        );
        assert!(view(&cluster).nodes().contains("master,fail"));

        let revision = cluster.groups[5].configuration.revision;
        cluster.apply(Change::Groups(vec![(GroupId::new(5), Proposal::Seal { revision })]));
        check_no_holes(&view(&cluster).ranges());
        let info = view(&cluster).info_text();
        let failed = format!("cluster_slots_fail:{SLOTS_PER_GROUP}\r\n");
        assert!(info.contains("cluster_state:fail\r\n") && info.contains(&failed), "{info}");
    }

    #[test]
    fn unreachable_nodes_are_reported_down_without_quorum() {
        let node_state = NodeState::new(2, 0);
        let config = Config::default();
        node_state.set_cluster(&Arc::new(three(&[])), Member { node: NodeId(1), incarnation: 1 });
        let reported = || node_state.cluster(&config);
        assert!(reported().is_served());
        node_state.set_unreachable([NodeId(2), NodeId(3)].into());
        assert_eq!(reported().nodes.values().filter(|node| node.is_down).count(), 2);
        let view = view(&reported());
        assert!(view.info_text().contains("cluster_state:fail\r\n"));
        assert_eq!(view.ranges(), [(Slot::FIRST..=Slot::LAST, (NodeId(1), None))]);
        node_state.set_unreachable([].into());
        assert!(reported().is_served());
    }

    #[test]
    fn cores_with_ports_are_listed_as_nodes() {
        let cluster = three(&[27900, 27901]);
        let mut view = view(&cluster);
        view.port = 27901;
        assert_eq!(view.nodes().lines().count(), 6);
        assert!(view.nodes().contains(" 192.168.0.1:27901@37901 myself,master"));
        let ranges = view.ranges();
        check_no_holes(&ranges);
        assert!(ranges.iter().all(|(_, (_, core))| core.is_some()));
        let slot =
            ranges.iter().find(|(_, endpoint)| *endpoint == (NodeId(2), Some(ShardId::new(1))));
        let slot = *slot.expect("each core has slots").0.start();
        assert_eq!(view.moved(slot), Some(format!("MOVED {slot} 10.0.0.2:27901")));
        view.is_encrypted = true;
        assert_eq!(view.moved(slot), Some(format!("MOVED {slot} 10.0.0.2:6380")));
        assert_eq!(view.nodes().lines().count(), 3, "no core has a port for TLS");
    }

    #[test]
    fn node_reports_itself_before_joining() {
        let cluster = Cluster::new(Layout { copies: 3, virtual_nodes: 150 });
        let view = view(&cluster);
        check_no_holes(&view.ranges());
        assert_eq!(view.moved(Slot::new(1)), None);
        let mut bytes = Vec::new();
        view.shards(&mut Encoder::new(&mut bytes, Proto::Resp3));
        assert!(view.info_text().contains("cluster_state:fail"));
    }

    #[test]
    fn nodes_are_addressed_by_name_or_id() {
        let long = id((NodeId(0xabc), None));
        for (node, expected) in [("n1", "n1"), (&long, "0000000000000abc")] {
            let command = ClusterCommand::Leave { node: node.as_bytes(), dry_run: false };
            let expected = Operation::Leave { node: expected.into(), dry_run: false };
            assert_eq!(operation_of(&command), Some(expected));
        }
        assert_eq!(operation_of(&ClusterCommand::Slots), None);
    }
}
