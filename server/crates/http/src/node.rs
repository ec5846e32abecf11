//! Node routes: health, sessions, statistics, memory and the slow log.

use std::sync::Arc;
use std::time::Instant;

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use velodrome_acl::user::User;
use velodrome_acl::{Role, SECRET_DIGITS, new_secret};
use velodrome_metrics::gauges::Snapshot;
use velodrome_monitoring::alerts::Severity;
use velodrome_monitoring::by_command::{CommandLatency, by_command};
use velodrome_monitoring::cluster_stats::StatsCounters;
use velodrome_monitoring::names::printable;
use velodrome_monitoring::prometheus::Identity;
use velodrome_monitoring::sizes::{ShardCurves, SizingReport};
use velodrome_process::clock::wall_ms;
use velodrome_protocol::resp::Value;
use velodrome_ring::GROUP_COUNT;
use velodrome_ring::vitals::SyncState;

use crate::body::{JsonBody, QueryParams};
use crate::gateway::{integer, text};
use crate::listener::Peer;
use crate::nodes::Nodes;
use crate::problem::Problem;
use crate::{AppState, cluster, guard};

pub(crate) fn public_routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new()
        .routes(routes!(health))
        .routes(routes!(ready))
        .routes(routes!(serving))
        .routes(routes!(begin_session, end_session))
}

pub(crate) fn routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new()
        .routes(routes!(node))
        .routes(routes!(stats))
        .routes(routes!(slow_log, reset_slow_log))
        .routes(routes!(memory_map))
        .routes(routes!(memory_sizes))
}

pub(crate) fn metrics_routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new().routes(routes!(info)).routes(routes!(latency))
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Health {
    status: &'static str,
    node_id: String,
    /// Seconds.
    uptime: u64,
    /// Unix time in milliseconds.
    timestamp: u64,
    total_nodes: usize,
    /// The number of nodes that are up.
    healthy_nodes: usize,
    /// `in sync`, or why this node's replicas are not.
    sync: &'static str,
}

/// Liveness probe: checks that every shard of this node responds. If other nodes are down, or this one
/// is not ready or has a critical alert, the status is `degraded` instead of `healthy`. Requires no authentication.
#[utoipa::path(get, path = "/health", tag = "Node",
    responses((status = 200, body = Health), (status = 503, body = Problem)))]
async fn health(app: AppState) -> Result<Json<Health>, Problem> {
    if !app.gateway.pool().all_shards_respond().await {
        let text = "A shard is unresponsive: check the server log and restart the node";
        return Err(Problem::unavailable(text));
    }
    let health = Health::now(&app, "healthy");
    let is_degraded = health.healthy_nodes < health.total_nodes
        || !app.backend.is_ready(&app.config)
        || app.backend.health().alerts.active().any(|alert| alert.severity == Severity::Critical);
    Ok(Json(Health { status: if is_degraded { "degraded" } else { "healthy" }, ..health }))
}

/// Readiness probe: checks that the node has joined its cluster and synchronised its replicas, and that
/// all keys can be served. Requires no authentication.
#[utoipa::path(get, path = "/ready", tag = "Node",
    responses((status = 200, body = Health), (status = 503, body = Problem)))]
async fn ready(app: AppState) -> Result<Json<Health>, Problem> {
    if served_groups(&app)? < GROUP_COUNT {
        let text = "Some keys cannot be served: their primary or most of their replicas are down";
        return Err(Problem::unavailable(text));
    }
    Ok(Json(Health::now(&app, "ready")))
}

/// Probe for load balancers: like `/ready`, but succeeds as long as this node can serve most keys. An outage of
/// some keys therefore does not take all nodes out of rotation. It also fails on a node that is
/// stopping, and on a sick one that is no primary. Requires no authentication.
#[utoipa::path(get, path = "/serving", tag = "Node",
    responses((status = 200, body = Health), (status = 503, body = Problem)))]
async fn serving(app: AppState) -> Result<Json<Health>, Problem> {
    if app.backend.probe_drain() {
        return Err(Problem::unavailable("This node is stopping"));
    }
    if served_groups(&app)? <= GROUP_COUNT / 2 {
        return Err(Problem::unavailable(
            "This node cannot serve most keys: too many nodes are down",
        ));
    }
    let (cluster, health) = (app.cluster(), Health::now(&app, "serving"));
    let is_replaced =
        cluster.nodes.get(&app.backend.id()).is_some_and(|it| !cluster.is_primary(it.info.member));
    if matches!(sync_state(&app), Some(SyncState::Sick(_))) && is_replaced {
        return Err(Problem::unavailable(format!("This node is sick: {}", health.sync)));
    }
    Ok(Json(health))
}

/// The number of groups that are served. Fails until the node has started completely.
fn served_groups(app: &AppState) -> Result<usize, Problem> {
    if app.backend.is_loading() {
        return Err(Problem::unavailable("The node is loading its data"));
    }
    if !app.backend.is_ready(&app.config) {
        let text = "The node is joining its cluster or synchronising its replicas";
        return Err(Problem::unavailable(text));
    }
    Ok(GROUP_COUNT - app.cluster().unserved_groups())
}

/// `None` while this node is no member.
fn sync_state(app: &AppState) -> Option<SyncState> {
    app.backend.health().observation.replicas.get(app.name()).map(|(state, _)| *state)
}

impl Health {
    fn now(app: &AppState, status: &'static str) -> Self {
        let cluster = app.cluster();
        Self {
            total_nodes: cluster.nodes.len(),
            healthy_nodes: cluster.nodes.values().filter(|node| !node.is_down).count(),
            sync: sync_state(app).unwrap_or(SyncState::Down).name(),
            status,
            node_id: app.name().to_owned(),
            uptime: app.uptime_ms() / 1000,
            timestamp: wall_ms(),
        }
    }
}

#[derive(Deserialize, ToSchema)]
struct Login {
    /// An API key, the password of the default user, or `USER:PASSWORD`.
    #[schema(example = "PASSWORD")]
    key: String,
}

/// Exchanges credentials for a browser session cookie.
#[utoipa::path(post, path = "/session", tag = "Node", request_body = Login,
    responses((status = 204), (status = 401, body = Problem)))]
async fn begin_session(
    app: AppState,
    Extension(peer): Extension<Peer>,
    headers: HeaderMap,
    JsonBody(Login { key }): JsonBody<Login>,
) -> Result<Response, Problem> {
    guard::wait_for_cluster(&app).await?;
    let user = guard::verify_credentials(&app, &key, peer.address)?;
    let token = new_secret(SECRET_DIGITS)
        .map_err(|error| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, error))?;
    let cookie = guard::cookie(app.backend.id(), peer, &headers, &token);
    app.sessions.begin(token, user, Instant::now());
    Ok((StatusCode::NO_CONTENT, [(header::SET_COOKIE, cookie)]).into_response())
}

/// Ends a browser session.
#[utoipa::path(delete, path = "/session", tag = "Node", responses((status = 204)))]
async fn end_session(
    app: AppState,
    Extension(peer): Extension<Peer>,
    headers: HeaderMap,
) -> Response {
    let node = app.backend.id();
    guard::session_token(node, &headers).iter().for_each(|token| app.sessions.end(token));
    let cookie = guard::cookie(node, peer, &headers, "");
    (StatusCode::NO_CONTENT, [(header::SET_COOKIE, cookie)]).into_response()
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Node {
    name: String,
    version: &'static str,
    uptime_ms: u64,
    /// The I/O driver: `io_uring` or `epoll`.
    driver: String,
    /// Why the node fell back to epoll.
    driver_note: Option<String>,
    cores: usize,
    clustered: bool,
    resp_port: u16,
    eviction_policy: &'static str,
    /// The role that best matches the caller's permissions.
    role: Role,
    /// Whether authentication is required.
    needs_key: bool,
    /// The caller's user name.
    user: String,
    /// This node's item count in each database, indexed by database number.
    database_items: Vec<u64>,
    /// The nodes of the cluster that are down.
    nodes_down: Vec<String>,
}

/// Describes the node and the caller's role.
#[utoipa::path(get, path = "/node", tag = "Node",
    responses((status = 200, body = Node), (status = 401, body = Problem)))]
async fn node(app: AppState, Extension(user): Extension<Arc<User>>) -> Json<Node> {
    let Identity { driver, driver_fallback_reason: fallback_reason, .. } = app.backend.identity();
    let sum = Snapshot::sum(app.backend.gauges().iter().map(|gauges| gauges.snapshot()));
    let databases = usize::from(app.config.databases);
    Json(Node {
        name: app.name().to_owned(),
        version: env!("CARGO_PKG_VERSION"),
        uptime_ms: app.uptime_ms(),
        driver: driver.to_owned(),
        driver_note: (!fallback_reason.is_empty()).then(|| fallback_reason.to_owned()),
        cores: app.backend.shard_count(),
        clustered: app.config.is_clustered(),
        resp_port: app.config.resp_port,
        eviction_policy: app.backend.config().eviction.name(),
        role: Role::of(&user),
        needs_key: app.needs_password(),
        user: user.name.to_string(),
        database_items: sum.keys.iter().take(databases).copied().collect(),
        nodes_down: cluster::down_nodes(&app),
    })
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Info {
    node_id: String,
    version: &'static str,
    port: u16,
    /// Seconds.
    uptime: u64,
    cores: usize,
    /// The item limit; `null` if only memory is limited.
    max_size: Option<u64>,
    max_memory_bytes: u64,
    /// Seconds, rounded up; 0 means no expiry.
    default_ttl: u64,
    default_ttl_ms: u64,
    eviction_policy: &'static str,
    compression: &'static str,
    consistency_level: &'static str,
    replication_factor: usize,
}

/// Describes the node's configuration.
#[utoipa::path(get, path = "/info", tag = "Node", responses((status = 200, body = Info)))]
async fn info(app: AppState) -> Json<Info> {
    let config = app.backend.config();
    Json(Info {
        node_id: app.name().to_owned(),
        version: env!("CARGO_PKG_VERSION"),
        port: config.announced_http_port(),
        uptime: app.uptime_ms() / 1000,
        cores: app.backend.shard_count(),
        max_size: config.max_items,
        max_memory_bytes: app.backend.memory_bytes_max(),
        default_ttl: config.default_ttl_ms.div_ceil(1000),
        default_ttl_ms: config.default_ttl_ms,
        eviction_policy: config.eviction.name(),
        compression: config.compression.name(),
        consistency_level: config.consistency.name(),
        replication_factor: if app.backend.is_member() { app.cluster().layout.copies } else { 1 },
    })
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Stats {
    node_id: String,
    /// The number of items.
    size: u64,
    max_size: Option<u64>,
    /// Percent.
    hit_rate: String,
    #[serde(rename = "memoryMB")]
    memory_mb: String,
    #[serde(flatten)]
    counters: StatsCounters,
    /// Seconds.
    uptime: u64,
    /// Unix time in milliseconds.
    timestamp: u64,
}

/// Returns the node's statistics since startup.
#[utoipa::path(get, path = "/stats", tag = "Node", responses((status = 200, body = Stats)))]
async fn stats(app: AppState) -> Result<Json<Stats>, Problem> {
    let all = cluster::stats_of_all(&app).await?.nodes;
    let own = all.into_iter().find(|node| node.name == app.name());
    let counters = own.and_then(|node| node.counters).unwrap_or_default();
    let hit_rate = cluster::hit_rate(&counters).unwrap_or(0.0);
    Ok(Json(Stats {
        node_id: app.name().to_owned(),
        size: counters.items,
        max_size: app.backend.config().max_items,
        hit_rate: format!("{:.2}%", hit_rate * 100.0),
        memory_mb: cluster::memory_mb(&counters),
        uptime: counters.uptime_ms / 1000,
        timestamp: wall_ms(),
        counters,
    }))
}

#[derive(Serialize, ToSchema)]
struct SlowLog {
    /// Newest first.
    entries: Vec<SlowCommand>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct SlowCommand {
    /// The node that ran it. Ids are unique only within a node.
    node: String,
    id: u64,
    at_ms: u64,
    took_us: u64,
    /// Long arguments are truncated. Control characters and bytes that are not UTF-8 appear as `\xNN`.
    args: Vec<String>,
    client: String,
    /// From CLIENT SETNAME.
    client_name: String,
}

/// Returns the slow log of the node or the cluster.
#[utoipa::path(get, path = "/slow-log", tag = "Node", params(Nodes),
    responses((status = 200, body = SlowLog), (status = 400, body = Problem)))]
async fn slow_log(
    app: AppState,
    QueryParams(nodes): QueryParams<Nodes>,
) -> Result<Json<SlowLog>, Problem> {
    app.gateway.require_all_databases()?;
    let argument = |argument: &Value<'_>| printable(argument.as_bytes().unwrap_or_default());
    let read = |node: &str, log: &Value<'_>| {
        let entries = log.items().iter().map(Value::items).map(|fields| SlowCommand {
            node: node.to_owned(),
            id: integer(fields.first()),
            at_ms: integer(fields.get(1)) * 1000,
            took_us: integer(fields.get(2)),
            args: fields.get(3).into_iter().flat_map(Value::items).map(argument).collect(),
            client: text(fields.get(4)),
            client_name: text(fields.get(5)),
        });
        entries.collect::<Vec<_>>()
    };
    let logs = nodes.call(&app, &[b"SLOWLOG", b"GET", b"-1"], read).await?;
    let mut entries: Vec<_> = logs.into_iter().flatten().collect();
    entries.sort_by_key(|entry| std::cmp::Reverse((entry.at_ms, entry.id)));
    Ok(Json(SlowLog { entries }))
}

/// Empties the slow log of the node or the cluster.
#[utoipa::path(delete, path = "/slow-log", tag = "Node", params(Nodes),
    responses((status = 204), (status = 400, body = Problem)))]
async fn reset_slow_log(
    app: AppState,
    QueryParams(nodes): QueryParams<Nodes>,
) -> Result<StatusCode, Problem> {
    nodes.call(&app, &[b"SLOWLOG", b"RESET"], |_, _| ()).await.map(|_| StatusCode::NO_CONTENT)
}

#[derive(Serialize, ToSchema)]
struct Latencies {
    commands: Vec<CommandLatency>,
}

/// Returns latency percentiles for each command, with and without queueing time.
#[utoipa::path(get, path = "/latency", tag = "Node", responses((status = 200, body = Latencies)))]
async fn latency(app: AppState) -> Json<Latencies> {
    Json(Latencies {
        commands: by_command(app.backend.gauges()).map(CommandLatency::from).collect(),
    })
}

#[derive(Serialize, ToSchema)]
struct MemoryMap {
    cores: Vec<CoreMemory>,
}

/// The memory layout of one shard.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct CoreMemory {
    segments: Vec<Segment>,
    /// Memory used by values that are too large for a segment.
    large_bytes: u64,
    index_bytes: u64,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Segment {
    /// The segment's purpose.
    kind: String,
    bytes: u64,
    live_bytes: u64,
    dead_bytes: u64,
    /// Time since the segment was opened.
    age_ms: u64,
}

/// Returns the memory layout: every segment of every shard.
#[utoipa::path(get, path = "/memory/map", tag = "Node", responses((status = 200, body = MemoryMap)))]
async fn memory_map(app: AppState) -> Result<Json<MemoryMap>, Problem> {
    let reply = app.gateway.call(&[b"MEMORY", b"MAP"]).await?;
    let value = reply.value();
    let cores = value.items().iter().map(|core| cluster::parse_reply(&text(Some(core))));
    Ok(Json(MemoryMap { cores: cores.collect::<Result<_, _>>()? }))
}

/// Returns the predicted hit ratio at other memory limits, and memory and hits by key prefix. If one node is the
/// primary of all keys, the figures are its.
#[utoipa::path(get, path = "/memory/sizes", tag = "Node", responses((status = 200, body = SizingReport)))]
async fn memory_sizes(app: AppState) -> Result<Json<SizingReport>, Problem> {
    // Only the call on this node checks the caller's databases.
    let own = sizes(&app).await?;
    let cluster = app.cluster();
    let Some(primary) = cluster.sole_primary().filter(|it| it.name != app.name()) else {
        return Ok(Json(own));
    };
    let read = |_: &str, reply: &Value<'_>| ShardCurves::from_reply(reply);
    let shards = app.gateway.call_on(&primary.name, &[b"MEMORY", b"FORECAST"], read).await?;
    let report = shards.into_iter().collect::<Option<_>>().and_then(SizingReport::merged);
    report.map(Json).ok_or_else(|| Problem::unavailable("The primary is not responding"))
}

/// Runs MEMORY FORECAST, which predicts the hit ratio at other memory limits.
pub(crate) async fn sizes(app: &AppState) -> Result<SizingReport, Problem> {
    let reply = app.gateway.call(&[b"MEMORY", b"FORECAST"]).await?;
    SizingReport::from_reply(&reply.value()).ok_or_else(Problem::bad_reply)
}
