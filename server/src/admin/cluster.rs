//! CLUSTER: the topology reported to cluster-aware clients, and the commands for operators.
//!
//! Clients see each node once, as the primary of its slots, and no replicas: redis-py would
//! otherwise treat some nodes as replicas and leave them out of FLUSHALL. With `--port-per-core`
//! they see each core as a node. The slot map never has gaps, because Jedis rejects those, and any
//! node can serve any key.
//!
//! While primaries are together, the slot map lists the nodes without slots as replicas. Clients
//! forget the nodes that it omits, and could not find the next primary.
//!
//! A standalone node acts as a cluster of one. `discovery` decides which clients see a cluster.

use std::ops::RangeInclusive;
use std::sync::Arc;

use velodrome_config::{ClusterMode, Config, cluster_wide, parse_peers, rules};
use velodrome_control::Operation;
use velodrome_control::settings::SettingsReport;
use velodrome_control::status::{self, RaftStatus};
use velodrome_process::signals;
use velodrome_protocol::command::ClusterCommand;
use velodrome_protocol::resp::{Encoded, Encoder};
use velodrome_ring::cluster::{Cluster, Group, NodeInfo, Primaries, SLOTS_PER_GROUP};
use velodrome_ring::{NodeId, SLOT_COUNT};

use crate::admin::cluster_stats::of_cluster;
use crate::admin::discovery::{ClusterInfo, cluster_info, gets_topology};
use crate::admin::{NO_CLUSTER, container_help, json};
use crate::cluster::long_id;
use crate::session::Session;
use crate::shard::Shard;

/// Redis's offset of the cluster bus port. Clients parse that port but never connect to it.
const BUS_PORT_OFFSET: u16 = 10_000;
/// Digits of a node id in CLUSTER replies.
const ID_LEN: usize = 40;

/// A standalone node's reply to cluster operations.
const STANDALONE: &str = "ERR this node is standalone: use --peers or --join to form a cluster";

/// What cluster-aware clients see as a node: a node, or one of its cores if each has a port.
type Endpoint = (NodeId, Option<u16>);

/// The cluster as one client sees it.
pub(crate) struct ClientView<'a> {
    cluster: Arc<Cluster>,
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
        let (cluster, me) = cluster_and_self(shard);
        Self { cluster, me, reached, port, is_encrypted: session.profile().is_encrypted }
    }

    /// The MOVED error for a slot; `None` if this node is the best one to serve it.
    fn moved(&self, slot: u16) -> Option<String> {
        let endpoint = self.endpoint(self.cluster.group(slot));
        let (host, port) = self.address(endpoint);
        (endpoint.0 != self.me).then(|| format!("MOVED {slot} {host}:{port}"))
    }

    /// Where clients should send requests for a replication group: to its primary, else to a live
    /// replica, else to this node.
    fn endpoint(&self, group: &Group) -> Endpoint {
        let is_up = |node: &NodeId| self.cluster.nodes.get(node).is_some_and(|n| !n.is_down);
        let configuration = &group.configuration;
        let members = configuration.primary.iter().chain(&configuration.copies);
        let node = members.map(|member| member.node).find(is_up).unwrap_or(self.me);
        let has_ports = self.info(node).is_some_and(|info| !self.core_ports(info).is_empty());
        (node, has_ports.then(|| group.core(node).unwrap_or(0)))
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
        let port = core.and_then(|core| info.core_ports.get(usize::from(core)));
        let node_port = if self.is_encrypted { &info.cluster_tls_port } else { &info.cluster_port };
        (host, *port.unwrap_or(node_port))
    }

    /// All slots in order, without gaps, as maximal ranges with one endpoint each.
    fn ranges(&self) -> Vec<(RangeInclusive<u16>, Endpoint)> {
        self.cluster.ranges_by(|group| Some(self.endpoint(group)))
    }

    /// Every endpoint (node or core) with its slot ranges, including endpoints without slots.
    fn endpoints(&self) -> Vec<(Endpoint, Vec<RangeInclusive<u16>>)> {
        let mut endpoints = Vec::new();
        for (node, state) in &self.cluster.nodes {
            match self.core_ports(&state.info).len() as u16 {
                0 => endpoints.push(((*node, None), Vec::new())),
                cores => endpoints.extend((0..cores).map(|core| ((*node, Some(core)), Vec::new()))),
            }
        }
        for (range, endpoint) in self.ranges() {
            match endpoints.iter_mut().find(|(other, _)| *other == endpoint) {
                Some((_, ranges)) => ranges.push(range),
                None => endpoints.push((endpoint, vec![range])),
            }
        }
        endpoints
    }

    /// The endpoints that are listed as replicas of every slot: one of each live node without slots.
    fn replicas(&self) -> Vec<Endpoint> {
        let ranges = self.ranges();
        let nodes = self.cluster.nodes.iter().filter(|(node, state)| {
            self.cluster.is_together()
                && !state.is_down
                && ranges.iter().all(|(_, it)| it.0 != **node)
        });
        nodes.map(|(node, it)| (*node, self.core_ports(&it.info).first().map(|_| 0))).collect()
    }

    /// The endpoint that the client is connected to.
    fn own_endpoint(&self) -> Endpoint {
        let ports = self.info(self.me).map_or(&[][..], |info| self.core_ports(info));
        let core = ports.iter().position(|port| *port == self.port).unwrap_or(0);
        (self.me, (!ports.is_empty()).then_some(core as u16))
    }

    /// Writes the reply to CLUSTER SLOTS.
    fn slots(&self, out: &mut Encoder<'_>) {
        let (ranges, replicas) = (self.ranges(), self.replicas());
        out.array(ranges.len());
        for (range, primary) in ranges {
            out.array(3 + replicas.len());
            out.integer((*range.start()).into());
            out.integer((*range.end()).into());
            for &endpoint in [primary].iter().chain(&replicas) {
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
        let endpoints = self.endpoints().into_iter().filter(|(_, ranges)| !ranges.is_empty());
        let (endpoints, replicas): (Vec<_>, _) = (endpoints.collect(), self.replicas());
        out.array(endpoints.len());
        for (primary, ranges) in endpoints {
            out.map(2);
            out.field("slots").array(ranges.len() * 2);
            for range in ranges {
                out.integer((*range.start()).into());
                out.integer((*range.end()).into());
            }
            out.field("nodes").array(1 + replicas.len());
            for &endpoint in [primary].iter().chain(&replicas) {
                let (host, port) = self.address(endpoint);
                let role = if endpoint == primary { "master" } else { "replica" };
                out.map(7);
                out.field("id").bulk_str(&id(endpoint));
                out.field("port").integer(port.into());
                out.field("ip").bulk_str(host);
                out.field("endpoint").bulk_str(host);
                out.field("role").bulk_str(role);
                out.field("replication-offset").integer(0);
                out.field("health").bulk_str("online");
            }
        }
    }

    /// The text of CLUSTER NODES.
    fn nodes(&self) -> String {
        let mut text = String::new();
        for (endpoint, ranges) in self.endpoints() {
            let (host, port) = self.address(endpoint);
            let bus_port = port.checked_add(BUS_PORT_OFFSET).unwrap_or(port);
            let is_down = self.cluster.nodes.get(&endpoint.0).is_some_and(|node| node.is_down);
            let (flags, link) = match endpoint == self.own_endpoint() {
                true => ("myself,master", "connected"),
                false if is_down => ("master,fail", "disconnected"),
                false => ("master", "connected"),
            };
            let (id, epoch) = (id(endpoint), self.cluster.revision);
            text.push_str(&format!("{id} {host}:{port}@{bus_port} {flags} - 0 0 {epoch} {link}"));
            for range in ranges {
                text.push_str(&format!(" {}-{}", range.start(), range.end()));
            }
            text.push('\n');
        }
        text
    }

    /// The text of CLUSTER INFO, which begins with the state.
    fn info_text(&self) -> String {
        let served =
            self.cluster.groups.iter().filter(|group| group.configuration.primary.is_some());
        let served = served.count() * SLOTS_PER_GROUP;
        let endpoints = self.endpoints();
        let size = endpoints.iter().filter(|(_, ranges)| !ranges.is_empty()).count();
        let fields = [
            ("cluster_state", if self.cluster.is_served() { "ok" } else { "fail" }.to_owned()),
            ("cluster_slots_assigned", SLOT_COUNT.to_string()),
            ("cluster_slots_ok", served.to_string()),
            ("cluster_slots_pfail", "0".into()),
            ("cluster_slots_fail", (SLOT_COUNT - served).to_string()),
            ("cluster_known_nodes", endpoints.len().to_string()),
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

/// The MOVED error for a client that contacted the wrong node; `None` if no other node is better.
pub(crate) fn moved(shard: &Shard, session: &Session, slot: u16) -> Option<String> {
    ClientView::of(shard, session).moved(slot)
}

/// Writes the reply to CLUSTER STATS from the replies of all shards of all nodes.
pub(crate) fn cluster_stats(shard: &Shard, shard_replies: &[Encoded<'_>], out: &mut Encoder<'_>) {
    let reported = shard_replies.iter().map(|reply| reply.bulk());
    out.bulk_str(&of_cluster(&cluster_and_self(shard).0, reported));
}

/// The cluster as reported to clients, and this node's id.
pub(crate) fn cluster_and_self(shard: &Shard) -> (Arc<Cluster>, NodeId) {
    (shard.env.node_state.cluster(&shard.env.config), shard.env.node_state.node)
}

/// The node id reported to clients: 40 digits, of which the first 16 are the node's own id.
fn id((node, core): Endpoint) -> String {
    match core {
        None => long_id(node),
        Some(core) => format!("{node}{:024x}", u32::from(core) + 1),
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
        ClusterCommand::Nodes => out.verbatim(*b"txt", view.nodes().as_bytes()),
        ClusterCommand::Info => match cluster_info(config, session) {
            ClusterInfo::Whole => out.verbatim(*b"txt", view.info_text().as_bytes()),
            ClusterInfo::WithoutState => {
                let text: String = view.info_text().split_inclusive('\n').skip(1).collect();
                out.verbatim(*b"txt", text.as_bytes());
            }
            ClusterInfo::Rejected => out.error(NO_CLUSTER),
        },
        ClusterCommand::MyId | ClusterCommand::MyShardId => out.bulk_str(&id(view.own_endpoint())),
        ClusterCommand::KeySlot { key } => out.integer(velodrome_ring::slot(key).into()),
        ClusterCommand::Replicas { node } => {
            if view.endpoints().iter().any(|(endpoint, _)| id(*endpoint).as_bytes() == *node) {
                out.array(0);
            } else {
                out.error(&format!("ERR Unknown node {}", String::from_utf8_lossy(node)));
            }
        }
        ClusterCommand::Links => view.links(out),
        ClusterCommand::Status => {
            out.bulk_str(&status::status(&view.cluster, view.me, &RaftStatus::default()));
        }
        ClusterCommand::Locate { key } => out.bulk_str(&status::locate(&view.cluster, key)),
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
        ClusterCommand::Join { nodes } => match join(shard, nodes) {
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
/// then belong to other nodes.
fn join(shard: &Shard, nodes: &[u8]) -> Result<(), String> {
    let node_state = &shard.env.node_state;
    if node_state.is_member() {
        return Err("ERR this node belongs to a cluster already".to_owned());
    }
    if nodes.trim_ascii().is_empty() {
        return Err("ERR name the cluster's nodes, as HOST:PORT,HOST:PORT".to_owned());
    }
    if node_state.totals().items > 0 || node_state.is_loading() {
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
    let mut invitation = node_state.invitation.lock();
    if invitation.replace(nodes).is_none() {
        signals::request_stop();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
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
        let appoint = |group: u16| {
            let owners = cluster.placement.group_owners(group).iter();
            let replicas = owners.map(|&node| Member { node, incarnation: 1 }).collect();
            let revision = cluster.groups[usize::from(group)].configuration.revision;
            (group, Proposal::Appoint { revision, copies: replicas })
        };
        let groups = (0..cluster.groups.len() as u16).map(appoint).collect();
        cluster.apply(Change::Groups(groups));
        assert!(cluster.is_served());
        cluster
    }

    fn view(cluster: &Cluster) -> ClientView<'static> {
        let (cluster, me, reached) = (Arc::new(cluster.clone()), NodeId(1), Some("192.168.0.1"));
        ClientView { cluster, me, reached, port: 6379, is_encrypted: false }
    }

    fn check_no_holes(ranges: &[(RangeInclusive<u16>, Endpoint)]) {
        let mut next = 0;
        for (range, _) in ranges {
            assert_eq!(*range.start(), next);
            next = range.end() + 1;
        }
        assert_eq!(usize::from(next), SLOT_COUNT);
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
        cluster.apply(Change::Groups(vec![(5, Proposal::Seal { revision })]));
        check_no_holes(&view(&cluster).ranges());
        let info = view(&cluster).info_text();
        let failed = format!("cluster_slots_fail:{SLOTS_PER_GROUP}\r\n");
        assert!(info.contains("cluster_state:fail\r\n") && info.contains(&failed), "{info}");
    }

    #[test]
    fn unreachable_nodes_are_reported_down_without_quorum() {
        let (node_state, config) = (NodeState::new(2, 0), Config::default());
        node_state.set_cluster(&Arc::new(three(&[])), Member { node: NodeId(1), incarnation: 1 });
        let reported = || node_state.cluster(&config);
        assert!(reported().is_served());
        node_state.set_unreachable([NodeId(2), NodeId(3)].into());
        assert_eq!(reported().nodes.values().filter(|node| node.is_down).count(), 2);
        let view = view(&reported());
        assert!(view.info_text().contains("cluster_state:fail\r\n"));
        assert_eq!(view.ranges(), [(0..=SLOT_COUNT as u16 - 1, (NodeId(1), None))]);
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
        let slot = ranges.iter().find(|(_, endpoint)| *endpoint == (NodeId(2), Some(1)));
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
        assert_eq!(view.moved(1), None);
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
