//! Cluster routes: status, statistics, key location and membership changes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use axum::{Extension, Json};
use hashbrown::HashMap;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use velodrome_acl::user::User;
use velodrome_config::{ClientCertificates, parse_peers};
use velodrome_control::status::{Location, MAJORITY_LOSS, NodeStatus, ReplicaLocation, Status};
use velodrome_ids::ShardId;
use velodrome_monitoring::cluster_stats::{ClusterStats, StatsCounters};
use velodrome_monitoring::failovers::Failover;
use velodrome_monitoring::observation::{ClusterHealth, Persistence};
use velodrome_monitoring::sample::Sample;
use velodrome_process::clock::wall_ms;
use velodrome_ring::cluster::{self, Cluster, NodeInfo, SLOTS_PER_GROUP};
use velodrome_ring::{Circle, NodeId, slot_point};

use crate::body::{JsonBody, PathParams};
use crate::problem::Problem;
use crate::{AppState, invitation};

pub(crate) fn routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new()
        .routes(routes!(addresses))
        .routes(routes!(locate))
        .routes(routes!(info))
        .routes(routes!(stats))
        .routes(routes!(status))
        .routes(routes!(topology))
        .routes(routes!(check_health))
        .routes(routes!(consequences, operate))
}

pub(crate) fn metrics_routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new().routes(routes!(overview)).routes(routes!(add_node, remove_node))
}

/// A node's base URL for HTTP clients.
pub(crate) fn url_of(app: &AppState, node: &NodeInfo) -> String {
    // Nodes do not advertise whether they are HTTPS-only, so assume that all are configured like this
    // one.
    let scheme = if app.config.has_only_https() { "https" } else { "http" };
    format!("{scheme}://{}", node.client_address(node.http_port))
}

fn url_of_name(app: &AppState, cluster: &Cluster, name: &str) -> String {
    let node = cluster.nodes.values().find(|node| node.info.name == name);
    node.map_or_else(String::new, |node| url_of(app, &node.info))
}

/// The names of the nodes that are down.
pub(crate) fn down_nodes(app: &AppState) -> Vec<String> {
    let cluster = app.cluster();
    let down_nodes = cluster.nodes.values().filter(|node| node.is_down);
    down_nodes.map(|node| node.info.name.clone()).collect()
}

/// The primary of a key in the request's database; `None` during a failover.
pub(crate) fn primary_of<'a>(
    app: &AppState,
    cluster: &'a Cluster,
    key: &[u8],
) -> Option<&'a NodeInfo> {
    let slot = cluster.colocation.slots(app.gateway.caller().ok()?.db).of(key);
    Some(&cluster.nodes.get(&cluster.primary(slot)?.node)?.info)
}

/// The URL of a key's primary; empty during a failover.
pub(crate) fn url_of_primary(app: &AppState, key: &[u8]) -> String {
    primary_of(app, &app.cluster(), key).map_or_else(String::new, |node| url_of(app, node))
}

/// The node's client addresses. A disabled port is 0.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Addresses {
    /// The host from `--announce`. If `null`, use the host to which you sent this request.
    host: Option<String>,
    /// The port for Redis clients.
    port: u16,
    /// Whether that port uses TLS.
    tls: bool,
    /// Whether TLS clients must present a certificate.
    needs_certificate: bool,
    unix_socket: Option<String>,
    memcached_port: u16,
    /// The caller's user name, if authentication is required.
    user: Option<String>,
}

/// Returns the addresses at which clients connect to this node.
#[utoipa::path(get, path = "/addresses", tag = "Node", responses((status = 200, body = Addresses)))]
async fn addresses(app: AppState, Extension(user): Extension<Arc<User>>) -> Json<Addresses> {
    let config = &app.config;
    let announced = config.announce.as_ref();
    Json(Addresses {
        host: announced.map(|address| address.host.clone()),
        port: announced.and_then(|address| address.port).unwrap_or(config.client_port()),
        tls: config.resp_port == 0 && config.tls_port != 0,
        needs_certificate: config.tls.client_certificates() == ClientCertificates::Yes,
        unix_socket: config.unix_socket.as_ref().map(|path| path.display().to_string()),
        memcached_port: config.memcached_port,
        user: app.needs_password().then(|| user.name.to_string()),
    })
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Overview {
    #[serde(rename = "copies")]
    replica_counts: ReplicaCounts,
    /// The slots that lack a live primary or a live majority of their replicas.
    unserved_slots: usize,
    /// The name of the primary of all keys, while primaries are together.
    primary: Option<String>,
    /// The microseconds that each user's commands have taken on all nodes in the last second.
    user_us_per_s: BTreeMap<String, u64>,
    nodes: Vec<NodeOverview>,
    /// The latest failovers that this node has seen, newest first.
    failovers: Vec<Failover>,
}

/// The number of replicas on live nodes, counting the primary.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Copies)]
struct ReplicaCounts {
    /// The replication factor (`--replicas`).
    #[serde(rename = "wanted")]
    replication_factor: usize,
    /// The lowest replica count of any key.
    fewest: usize,
    /// The fraction of slots (0 to 1) that have that lowest count.
    share_with_fewest: f64,
}

impl ReplicaCounts {
    fn of(health: &ClusterHealth) -> Self {
        let ClusterHealth { replicas_wanted, replicas_min, share_with_min, .. } = *health;
        Self {
            replication_factor: replicas_wanted,
            fewest: replicas_min,
            share_with_fewest: share_with_min,
        }
    }
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = NodeNow)]
struct NodeOverview {
    name: String,
    /// `null` if the node's HTTP port is disabled.
    url: Option<String>,
    is_down: bool,
    /// Whether it only forwards requests.
    is_standby: bool,
    /// Whether it is about to stop.
    is_draining: bool,
    /// The node's latest sample; `null` if it is not reporting.
    latest: Option<Sample>,
    /// Its release and commit; `null` if it is down.
    version: Option<String>,
    /// The state of its data directory; `null` if it has none, or as for `version`.
    persistence: Option<Persistence>,
}

/// Returns replica counts, failovers and each node's latest report, without contacting other nodes.
#[utoipa::path(get, path = "/cluster/overview", tag = "Cluster",
    responses((status = 200, body = Overview)))]
async fn overview(app: AppState) -> Json<Overview> {
    let (cluster, health) = (app.cluster(), app.backend.health());
    let nodes = cluster.nodes.iter().map(|(id, node)| NodeOverview {
        name: node.info.name.clone(),
        url: (node.info.http_port != 0).then(|| url_of(&app, &node.info)),
        is_down: node.is_down,
        is_standby: cluster.is_standby(*id),
        is_draining: app.observer.is_draining(*id),
        latest: app.observer.latest_of(*id),
        version: health.observation.versions.get(&node.info.name).cloned(),
        persistence: match *id == app.backend.id() {
            true => health.observation.persistence.clone(),
            false => health.peers.get(id).and_then(|report| report.persistence.clone()),
        },
    });
    let cluster_health = app.cluster_health(&cluster);
    Json(Overview {
        replica_counts: ReplicaCounts::of(&cluster_health),
        unserved_slots: cluster_health.unserved_slots,
        primary: cluster.sole_primary().map(|it| it.name.clone()),
        user_us_per_s: app.observer.user_us_per_s(),
        nodes: nodes.collect(),
        failovers: health.failovers.recent().cloned().collect(),
    })
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Located)]
struct KeyLocation {
    key: String,
    slot: u16,
    /// The replication group, whose slots migrate together.
    group: u16,
    /// The slot's position on the consistent-hashing ring, from 0 to 1.
    point: f64,
    node_url: String,
    /// The URLs of all nodes of the cluster.
    all_nodes: Vec<String>,
    primary: Option<Replica>,
    #[serde(rename = "copies")]
    replicas: Vec<Replica>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Copy)]
struct Replica {
    node: String,
    core: Option<u16>,
    address: String,
    state: String,
}

impl From<ReplicaLocation> for Replica {
    fn from(location: ReplicaLocation) -> Self {
        let ReplicaLocation { node, client_address: address, core, state } = location;
        Self { node, core: core.map(ShardId::number), address, state }
    }
}

/// Returns a key's slot, primary and replicas.
#[utoipa::path(get, path = "/cluster/locate/{key}", tag = "Cluster",
    params(("key" = String, Path, description = "Percent-encoded")),
    responses((status = 200, body = KeyLocation)))]
async fn locate(app: AppState, PathParams(key): PathParams) -> Result<Json<KeyLocation>, Problem> {
    let text = app.gateway.call_text(&[b"CLUSTER", b"LOCATE", key.as_bytes()]).await?;
    let location: Location = parse_reply(&text)?;
    let cluster = app.cluster();
    let urls = cluster.nodes.values().map(|node| url_of(&app, &node.info));
    Ok(Json(KeyLocation {
        node_url: url_of_primary(&app, key.as_bytes()),
        all_nodes: urls.collect(),
        slot: location.slot.number(),
        group: location.group.number(),
        point: ring_position(slot_point(location.slot.number())),
        primary: location.primary.map(Replica::from),
        replicas: location.replicas.into_iter().map(Replica::from).collect(),
        key,
    }))
}

fn ring_position(point: u64) -> f64 {
    point as f64 / u64::MAX as f64
}

/// Parses a command's JSON reply.
pub(crate) fn parse_reply<T: DeserializeOwned>(json: &str) -> Result<T, Problem> {
    serde_json::from_str(json).map_err(|_| Problem::bad_reply())
}

#[derive(Serialize, ToSchema)]
struct ClusterInfo {
    coordinator: Coordinator,
    ring: Ring,
    nodes: Vec<Member>,
}

/// The node that handled this request.
#[derive(Serialize, ToSchema)]
struct Coordinator {
    port: u16,
    /// Seconds.
    uptime: u64,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Ring {
    /// Ring points per node.
    virtual_nodes: u32,
    /// The URLs of the nodes that are up.
    active_nodes: Vec<String>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Member {
    url: String,
    healthy: bool,
    node_id: String,
    /// Seconds; `null` if the node is unreachable.
    uptime: Option<u64>,
    /// The time of this response, as Unix time in milliseconds.
    last_check: u64,
    consecutive_failures: u32,
    error: Option<&'static str>,
}

/// Lists the nodes and their health.
#[utoipa::path(get, path = "/cluster/info", tag = "Cluster",
    responses((status = 200, body = ClusterInfo)))]
async fn info(app: AppState) -> Result<Json<ClusterInfo>, Problem> {
    let stats = stats_of_all(&app).await?.nodes;
    let cluster = app.cluster();
    let nodes = cluster.nodes.values().map(|node| {
        let reported = stats.iter().find(|it| it.name == node.info.name);
        Member {
            url: url_of(&app, &node.info),
            healthy: !node.is_down,
            node_id: node.info.name.clone(),
            uptime: reported.and_then(|it| Some(it.counters.as_ref()?.uptime_ms / 1000)),
            last_check: wall_ms(),
            consecutive_failures: u32::from(node.is_down) * FAILURES_UNTIL_DOWN,
            error: node.is_down.then_some("The node is unreachable"),
        }
    });
    let active = cluster.nodes.values().filter(|node| !node.is_down);
    Ok(Json(ClusterInfo {
        coordinator: Coordinator {
            port: app.config.announced_http_port(),
            uptime: app.uptime_ms() / 1000,
        },
        ring: Ring {
            virtual_nodes: cluster.layout.virtual_nodes,
            active_nodes: active.map(|node| url_of(&app, &node.info)).collect(),
        },
        nodes: nodes.collect(),
    }))
}

/// Gossip probes a node directly, indirectly, and once more before declaring it down.
const FAILURES_UNTIL_DOWN: u32 = 3;

/// Runs CLUSTER STATS, which collects the counters of every node.
pub(crate) async fn stats_of_all(app: &AppState) -> Result<ClusterStats, Problem> {
    parse_reply(&app.gateway.call_text(&[b"CLUSTER", b"STATS"]).await?)
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct ClusterTotals {
    total_nodes: usize,
    total_hits: u64,
    total_misses: u64,
    /// The number of items.
    total_size: u64,
    #[serde(rename = "totalMemoryMB")]
    total_memory_mb: String,
    /// Percent, such as `95.65`.
    overall_hit_rate: String,
    total_sets: u64,
    total_deletes: u64,
    total_evictions: u64,
    per_node: Vec<NodeTotals>,
    /// Unix time in milliseconds.
    timestamp: u64,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = NodeFigures)]
struct NodeTotals {
    node_id: String,
    node_url: String,
    /// Whether the node was reachable. If not, its counters are 0.
    #[serde(rename = "answers")]
    is_reachable: bool,
    /// 0 to 1; `null` without reads.
    hit_rate: Option<f64>,
    #[serde(flatten)]
    counters: StatsCounters,
}

/// The hit ratio; `None` if there were no reads.
pub(crate) fn hit_rate(counters: &StatsCounters) -> Option<f64> {
    let reads = counters.hits + counters.misses;
    (reads > 0).then(|| counters.hits as f64 / reads as f64)
}

pub(crate) fn memory_mb(counters: &StatsCounters) -> String {
    format!("{:.2}", counters.memory_bytes as f64 / f64::from(1 << 20))
}

/// Returns statistics aggregated over all nodes.
#[utoipa::path(get, path = "/cluster/stats", tag = "Cluster",
    responses((status = 200, body = ClusterTotals)))]
async fn stats(app: AppState) -> Result<Json<ClusterTotals>, Problem> {
    let cluster = app.cluster();
    let nodes = stats_of_all(&app).await?.nodes.into_iter().map(|node| {
        let counters = node.counters.unwrap_or_default();
        NodeTotals {
            node_url: url_of_name(&app, &cluster, &node.name),
            node_id: node.name,
            is_reachable: node.is_reachable,
            hit_rate: hit_rate(&counters),
            counters,
        }
    });
    let nodes: Vec<NodeTotals> = nodes.collect();
    let mut sum = StatsCounters::default();
    nodes.iter().for_each(|node| sum.add(&node.counters));
    Ok(Json(ClusterTotals {
        total_nodes: nodes.len(),
        total_hits: sum.hits,
        total_misses: sum.misses,
        total_size: sum.items,
        total_memory_mb: memory_mb(&sum),
        overall_hit_rate: format!("{:.2}", hit_rate(&sum).unwrap_or(0.0) * 100.0),
        total_sets: sum.sets,
        total_deletes: sum.deletes,
        total_evictions: sum.evictions,
        per_node: nodes,
        timestamp: wall_ms(),
    }))
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct NodeState {
    name: String,
    id: String,
    /// `up`, `down`, `sick`, `recovering`, `leaving` or `handing over`.
    state: String,
    /// Why its replicas could not complete a quorum now; `null` if they are in sync.
    sync_problem: Option<String>,
    /// The address for Redis clients.
    address: String,
    url: String,
    peer_address: String,
    zone: Option<String>,
    cores: u16,
    /// Whether the node is the Raft leader, which plans migrations.
    is_leader: bool,
    is_voter: bool,
    /// Whether it only forwards requests, until it replaces a lost replica.
    is_standby: bool,
    /// The number of groups for which it is the primary.
    primaries: usize,
    /// The number of groups of which it has a replica, including as primary.
    #[serde(rename = "copies")]
    replicas: usize,
    /// The number of groups that it is still synchronising as a new replica.
    learning: usize,
}

impl NodeState {
    fn of(app: &AppState, node: NodeStatus, cluster: &Cluster) -> Self {
        Self {
            url: url_of_name(app, cluster, &node.name),
            sync_problem: node.sync_problem(),
            name: node.name,
            id: node.id,
            state: node.state,
            address: node.client_address,
            peer_address: node.peer_address,
            zone: node.zone,
            cores: node.cores,
            is_leader: node.is_leader,
            is_voter: node.is_voter,
            is_standby: node.is_standby,
            primaries: node.primaries,
            replicas: node.replicas,
            learning: node.learning,
        }
    }
}

#[derive(Serialize, ToSchema)]
struct ClusterStatus {
    /// The name of the Raft leader; `null` during an election.
    leader: Option<String>,
    term: u64,
    nodes: Vec<NodeState>,
    timestamp: u64,
}

/// Returns the Raft leader and the state of each node.
#[utoipa::path(get, path = "/cluster/status", tag = "Cluster",
    responses((status = 200, body = ClusterStatus)))]
async fn status(app: AppState) -> Result<Json<ClusterStatus>, Problem> {
    let Status { leader, term, nodes, this_node, .. } = status_of(&app).await?;
    // A single node is its own leader without an election.
    let leader = if nodes.len() == 1 { Some(this_node) } else { leader };
    let cluster = app.cluster();
    let nodes = nodes.into_iter().map(|node| NodeState::of(&app, node, &cluster)).collect();
    Ok(Json(ClusterStatus { leader, term, nodes, timestamp: wall_ms() }))
}

async fn status_of(app: &AppState) -> Result<Status, Problem> {
    parse_reply(&app.gateway.call_text(&[b"CLUSTER", b"STATUS"]).await?)
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Topology {
    clustered: bool,
    /// The name of the primary of all groups, while primaries are together.
    primary: Option<String>,
    /// Why some nodes are standbys.
    standby_reason: Option<String>,
    leader: Option<String>,
    term: u64,
    this_node: String,
    revision: u64,
    groups: usize,
    slots_per_group: usize,
    moving: usize,
    copying: usize,
    unserved: usize,
    misplaced: usize,
    #[serde(rename = "copies")]
    replica_counts: ReplicaCounts,
    nodes: Vec<NodeState>,
    /// Points on the ring, 0 to 1, each with the index of its node.
    ring: Vec<(f64, usize)>,
    /// The index of each group's primary node; -1 if there is none.
    owners: Vec<i32>,
    /// The indexes of each group's replica nodes.
    replicas: Vec<Vec<usize>>,
    /// The shard that owns each group on its primary.
    cores_of: Vec<u16>,
}

/// Returns the consistent-hashing ring and the placement of all groups.
#[utoipa::path(get, path = "/cluster/topology", tag = "Cluster",
    responses((status = 200, body = Topology)))]
async fn topology(app: AppState) -> Result<Json<Topology>, Problem> {
    let status = status_of(&app).await?;
    let cluster = app.cluster();
    let index: HashMap<NodeId, usize> = (cluster.nodes.values())
        .filter_map(|node| {
            let at = status.nodes.iter().position(|known| known.name == node.info.name)?;
            Some((node.info.member.node, at))
        })
        .collect();
    let owners = cluster.groups.iter().map(|group| {
        let primary = group.configuration.primary.and_then(|primary| index.get(&primary.node));
        primary.map_or(-1, |at| *at as i32)
    });
    let replicas = cluster.groups.iter().map(|group| {
        let members = group.configuration.copies.iter();
        members.filter_map(|replica| index.get(&replica.node).copied()).collect()
    });
    let cores = cluster.groups.iter().map(|group| {
        let primary = group.configuration.primary;
        primary.and_then(|primary| group.core(primary.node)).map_or(0, ShardId::number)
    });
    Ok(Json(Topology {
        clustered: app.config.is_clustered(),
        primary: status.primary,
        standby_reason: status.standby_reason,
        leader: status.leader,
        term: status.term,
        this_node: status.this_node,
        revision: status.revision,
        groups: status.groups,
        slots_per_group: SLOTS_PER_GROUP,
        moving: status.groups_moving,
        copying: status.groups_copying,
        unserved: (status.groups_unserved + status.groups_unwritable).min(status.groups),
        misplaced: status.groups_misplaced,
        replica_counts: ReplicaCounts::of(&app.cluster_health(&cluster)),
        nodes: status.nodes.into_iter().map(|node| NodeState::of(&app, node, &cluster)).collect(),
        ring: ring(&cluster, &index),
        owners: owners.collect(),
        replicas: replicas.collect(),
        cores_of: cores.collect(),
    }))
}

/// The points of the consistent-hashing ring: each one's position (0 to 1) and node index.
fn ring(cluster: &Cluster, index: &HashMap<NodeId, usize>) -> Vec<(f64, usize)> {
    let members = cluster.nodes.keys().map(|node| (*node, None));
    let hash_ring = Circle::of(cluster.layout.virtual_nodes, members).unwrap_or_default();
    let points = hash_ring.points().iter();
    points.filter_map(|(point, node)| Some((ring_position(*point), *index.get(node)?))).collect()
}

#[derive(Deserialize, ToSchema)]
struct NodeUrl {
    /// The node's HTTP address, its address for Redis clients, or its name.
    #[schema(required = true, example = "NAME")]
    url: Option<String>,
}

impl NodeUrl {
    /// Finds the cluster node with this name or address. Also returns the URL without scheme and
    /// path. `me` is this node, whose host `localhost` refers to.
    fn find<'a>(
        &self,
        cluster: &'a Cluster,
        me: NodeId,
    ) -> Result<(&str, Option<&'a cluster::NodeState>), Problem> {
        let url = self.url.as_deref().filter(|url| !url.trim().is_empty());
        let url = url.ok_or_else(|| Problem::bad_request("url is required"))?;
        let bare = url.trim();
        let bare = bare.split_once("://").map_or(bare, |(_, rest)| rest);
        let bare = bare.split('/').next().unwrap_or_default();
        let own_host = cluster.nodes.get(&me).map(|node| &*node.info.client_host);
        let is_at = |address: &str, host: &str, port: u16| {
            address.rsplit_once(':').is_some_and(|(named, named_port)| {
                let [named, host] = [named, host].map(|it| it.trim_matches(['[', ']']));
                let is_here = is_loopback(named) && (is_loopback(host) || own_host == Some(host));
                named_port.parse() == Ok(port) && (named == host || is_here)
            })
        };
        let node = cluster.nodes.values().find(|node| {
            let info = &node.info;
            let (peer_host, peer_port) = info.peer_address.rsplit_once(':').unwrap_or_default();
            info.name == bare
                || is_at(bare, &info.client_host, info.http_port)
                || is_at(bare, &info.client_host, info.resp_port)
                || peer_port.parse().is_ok_and(|port| is_at(bare, peer_host, port))
        });
        Ok((bare, node))
    }
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

#[derive(Serialize, ToSchema)]
struct NodeAdded {
    message: &'static str,
    status: &'static str,
}

/// Adds a node. Nodes normally join on their own: this confirms membership, or explains how to start
/// the node.
#[utoipa::path(post, path = "/admin/node", tag = "Cluster", request_body = NodeUrl,
    responses((status = 200, body = NodeAdded), (status = 400, body = Problem),
        (status = 501, body = Problem, description = "Explains how to start the node so that it joins")))]
async fn add_node(
    app: AppState,
    Extension(user): Extension<Arc<User>>,
    JsonBody(target): JsonBody<NodeUrl>,
) -> Result<Json<NodeAdded>, Problem> {
    let cluster = app.cluster();
    let (url, node) = target.find(&cluster, app.backend.id())?;
    let added = |status| Ok(Json(NodeAdded { message: "Node added successfully", status }));
    if let Some(node) = node {
        return added(if node.is_down { "unhealthy" } else { "healthy" });
    }
    // Readmit the node if it has left the cluster.
    if app.gateway.call_text(&[b"CLUSTER", b"STAY", url.as_bytes()]).await.is_ok() {
        return added("joining");
    }
    let own_address = cluster.nodes.get(&app.backend.id()).map(|node| &node.info.peer_address);
    let Some(own_address) = own_address.filter(|address| !address.is_empty()) else {
        let text = "This node is standalone: start every node with --peers listing the others";
        return Err(Problem::new(StatusCode::NOT_IMPLEMENTED, text));
    };
    let mut reason = "Nodes join on their own".to_owned();
    let local_peer = parse_peers(&format!("http://{url}")).ok().and_then(|mut found| found.pop());
    if let Some(node) = local_peer.filter(|node| node.http_port.is_some()) {
        // Invite a standalone node on this host. The invitation uses this node's password rather than
        // the caller's, so check the caller's permission here.
        if !user.may_run("cluster|join") {
            let text = format!("'{}' has no permission to run CLUSTER JOIN", user.name);
            return Err(Problem::forbidden(text));
        }
        match invitation::invite(&app.config, &node).await {
            Ok(()) => return added("joining"),
            Err(rejection) => reason = format!("{url} cannot join: {rejection}"),
        }
    }
    let text = format!("{reason}: start velodrome on {url} with --join {own_address}");
    Err(Problem::new(StatusCode::NOT_IMPLEMENTED, text))
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct NodeRemoved {
    message: String,
    remaining_nodes: usize,
}

/// Removes a node from the cluster, after migrating its data to the other nodes.
#[utoipa::path(delete, path = "/admin/node", tag = "Cluster", request_body = NodeUrl,
    responses((status = 200, body = NodeRemoved), (status = 400, body = Problem),
        (status = 404, body = Problem)))]
async fn remove_node(
    app: AppState,
    JsonBody(target): JsonBody<NodeUrl>,
) -> Result<Json<NodeRemoved>, Problem> {
    let cluster = app.cluster();
    let (url, node) = target.find(&cluster, app.backend.id())?;
    let node = node.ok_or_else(|| Problem::not_found(format!("There is no node {url}")))?;
    let operation: &[u8] = if node.is_down { b"FORGET" } else { b"LEAVE" };
    let args = [b"CLUSTER", operation, node.info.name.as_bytes()];
    let message = app.gateway.call_text(&args).await?;
    Ok(Json(NodeRemoved { message, remaining_nodes: cluster.nodes.len() - 1 }))
}

#[derive(Serialize, ToSchema)]
#[schema(as = Checked)]
struct HealthCheckResponse {
    message: &'static str,
    results: Vec<HealthResult>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct HealthResult {
    node_url: String,
    healthy: bool,
}

/// Checks that every node is reachable.
#[utoipa::path(post, path = "/admin/health-check", tag = "Cluster",
    responses((status = 200, body = HealthCheckResponse)))]
async fn check_health(app: AppState) -> Result<Json<HealthCheckResponse>, Problem> {
    let stats = tokio::time::timeout(Duration::from_secs(5), stats_of_all(&app)).await;
    let reachable = stats.map_err(|_| Problem::timed_out())??.nodes;
    let cluster = app.cluster();
    let results = cluster.nodes.values().map(|node| HealthResult {
        node_url: url_of(&app, &node.info),
        healthy: reachable.iter().any(|known| known.name == node.info.name && known.is_reachable),
    });
    Ok(Json(HealthCheckResponse { message: "Health check completed", results: results.collect() }))
}

#[derive(Serialize, ToSchema)]
#[schema(as = Operated)]
struct OperationResponse {
    message: String,
}

/// Says what a leave would move, or what forgetting a node would risk. The message is empty if there is nothing to add.
#[utoipa::path(get, path = "/cluster/nodes/{name}/{operation}", tag = "Cluster",
    params(("name" = String, Path), ("operation" = String, Path, description = "leave or forget", example = "leave")),
    responses((status = 200, body = OperationResponse), (status = 400, body = Problem)))]
async fn consequences(
    app: AppState,
    PathParams((name, operation)): PathParams<(String, String)>,
) -> Result<Json<OperationResponse>, Problem> {
    let message = match &*operation {
        "leave" => {
            app.gateway.call_text(&[b"CLUSTER", b"LEAVE", name.as_bytes(), b"DRYRUN"]).await?
        }
        "forget" => {
            let reason = status_of(&app).await?.lost_majority();
            reason.map(|reason| format!("{reason} {MAJORITY_LOSS}")).unwrap_or_default()
        }
        _ => String::new(),
    };
    Ok(Json(OperationResponse { message }))
}

/// Fails over a node, makes it leave the cluster, cancels a leave, or forgets a failed node.
#[utoipa::path(post, path = "/cluster/nodes/{name}/{operation}", tag = "Cluster",
    params(("name" = String, Path),
        ("operation" = String, Path, description = "failover, leave, stay or forget", example = "failover")),
    responses((status = 200, body = OperationResponse), (status = 400, body = Problem),
        (status = 404, body = Problem)))]
async fn operate(
    app: AppState,
    PathParams((name, operation)): PathParams<(String, String)>,
) -> Result<Json<OperationResponse>, Problem> {
    if !["failover", "leave", "stay", "forget"].contains(&&*operation) {
        let text =
            format!("Unknown operation {operation}: expected failover, leave, stay or forget");
        return Err(Problem::not_found(text));
    }
    let args = [b"CLUSTER", operation.as_bytes(), name.as_bytes()];
    Ok(Json(OperationResponse { message: app.gateway.call_text(&args).await? }))
}
