//! Samples node and cluster metrics once a second, keeps 24 hours of history, and streams events to
//! subscribers.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, UNIX_EPOCH};

use axum::http::{HeaderMap, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast;
use tokio::time::MissedTickBehavior;
use tokio_stream::wrappers::BroadcastStream;
use tokio_stream::{Stream, StreamExt};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use velodrome_acl::user::User;
use velodrome_monitoring::alerts::{Alert, PastAlert};
use velodrome_monitoring::health::Health;
use velodrome_monitoring::history::History;
use velodrome_monitoring::minute::Minute;
use velodrome_monitoring::names::printable;
use velodrome_monitoring::prometheus::{self, Scrape};
use velodrome_monitoring::sample::{MetricsReading, Sample};
use velodrome_monitoring::totals::Totals;
use velodrome_process::usage::Process;
use velodrome_ring::NodeId;
use velodrome_storage::saved;

use crate::body::QueryParams;
use crate::nodes::Nodes;
use crate::problem::Problem;
use crate::{AppState, cluster, guard, keyspace, lock, node, queues, snapshots, stopped};

const INTERVAL: Duration = Duration::from_secs(1);
const NODES_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of concurrent `/live` subscribers.
const SUBSCRIBERS_MAX: usize = 64;
/// How many events a subscriber may lag before it misses some.
const EVENT_BUFFER_LEN: usize = 16;

pub(crate) fn metrics_routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new()
        .routes(routes!(live))
        .routes(routes!(history))
        .routes(routes!(day))
        .routes(routes!(alerts))
        .routes(routes!(metrics))
        .routes(routes!(metrics_as_json))
}

/// Metric history and the event channel.
pub(crate) struct Observer {
    observations: Mutex<Observations>,
    events: broadcast::Sender<Event>,
}

#[derive(Default)]
struct Observations {
    history: History,
    /// Empty on a standalone node.
    cluster_history: History,
    totals: Totals,
    /// This node's alerts as last sent to the subscribers.
    sent_alerts: Vec<Alert>,
}

impl Default for Observer {
    fn default() -> Self {
        Self { observations: Mutex::default(), events: broadcast::Sender::new(EVENT_BUFFER_LEN) }
    }
}

/// Samples the node once a second until it shuts down.
pub(crate) async fn observe(app: AppState) {
    let mut clock = tokio::time::interval(INTERVAL);
    clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut minute = 0;
    let mut before = app.backend.reading(app.clock.now_ms());
    loop {
        clock.tick().await;
        let now = app.backend.reading(app.clock.now_ms());
        lock(&app.observer.observations).add(&app, &Sample::between(&before, &now), now.summed());
        before = now;
        if app.clock.now_ms() / 60_000 != minute {
            minute = app.clock.now_ms() / 60_000;
            app.rate_limits.start_new_minute();
        }
    }
}

impl Observations {
    /// Records this node's sample and summed reading, and merges in the other nodes' reports.
    fn add(&mut self, app: &AppState, sample: &Sample, own: MetricsReading) {
        let health = app.backend.health();
        if !health.alerts.active().eq(&self.sent_alerts) {
            self.sent_alerts = own_alerts(&health);
            app.observer.broadcast("alerts", &self.sent_alerts);
        }
        app.observer.broadcast("sample", sample);
        self.history.push(sample);
        let reports = app.backend.take_reports().into_iter();
        let others =
            reports.filter_map(|(node, json)| Some((node, serde_json::from_slice(&json).ok()?)));
        self.totals.update(sample.at_ms, others.chain([(app.backend.id(), own)]));
        if app.config.is_clustered() {
            for (id, _) in app.cluster().nodes.iter().filter(|(_, node)| node.is_down) {
                self.totals.forget(*id);
            }
            let sample = self.totals.cluster_sample(sample.at_ms);
            app.observer.broadcast("cluster", &sample);
            self.cluster_history.push(&sample);
            app.observer.broadcast("cluster-alerts", &health.cluster_alerts);
        }
    }

    fn history(&self, app: &AppState, scope: &Scope) -> &History {
        let of_cluster = scope.cluster == Some(true) && app.config.is_clustered();
        if of_cluster { &self.cluster_history } else { &self.history }
    }
}

/// Tells subscribers at once when a node goes down or comes back.
pub(crate) async fn watch_nodes(app: AppState) {
    let mut down = Vec::new();
    while app.config.is_clustered() {
        tokio::time::sleep(NODES_INTERVAL).await;
        let before = std::mem::replace(&mut down, cluster::down_nodes(&app));
        if down != before {
            app.observer.broadcast("nodes-down", &down);
        }
    }
}

fn own_alerts(health: &Health) -> Vec<Alert> {
    health.alerts.active().cloned().collect()
}

impl Observer {
    /// A node's latest sample; `None` if it has no recent report.
    pub(crate) fn latest_of(&self, node: NodeId) -> Option<Sample> {
        lock(&self.observations).totals.node_sample(node)
    }

    /// Whether a node has reported that it is about to stop.
    pub(crate) fn is_draining(&self, node: NodeId) -> bool {
        lock(&self.observations).totals.is_draining(node)
    }

    /// The microseconds that each user's commands have taken on all nodes in the last second.
    pub(crate) fn user_us_per_s(&self) -> BTreeMap<String, u64> {
        lock(&self.observations).totals.user_us_per_s()
    }

    /// Sends a server-sent event to all subscribers of `/live`.
    fn broadcast(&self, name: &str, data: &impl Serialize) {
        if self.events.receiver_count() > 0
            && let Ok(event) = Event::default().event(name).json_data(data)
        {
            // Fails if the last subscriber has just disconnected.
            let _ = self.events.send(event);
        }
    }
}

/// Streams server-sent events: `sample` once a second, and `alerts` when they change.
///
/// In a cluster, each `sample` is followed by a `cluster` event with the totals of all nodes, and by
/// `cluster-alerts`. `nodes-down` has the names of the nodes that are down, whenever they change.
#[utoipa::path(get, path = "/live", tag = "Metrics",
    responses((status = 200, description = "Server-sent events", content_type = "text/event-stream"),
        (status = 503, body = Problem)))]
async fn live(
    app: AppState,
    Extension(user): Extension<Arc<User>>,
    headers: HeaderMap,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, Problem> {
    let observer = &app.observer;
    if observer.events.receiver_count() >= SUBSCRIBERS_MAX {
        let text = format!("This node already has {SUBSCRIBERS_MAX} live subscribers: close one");
        return Err(Problem::unavailable(text).retry_after(10));
    }
    // A lagging subscriber skips the events that it missed.
    let events = BroadcastStream::new(observer.events.subscribe()).filter_map(Result::ok);
    let health = app.backend.health();
    let of_cluster =
        app.config.is_clustered().then(|| ("cluster-alerts", health.cluster_alerts.clone()));
    let first = [("alerts", own_alerts(&health))].into_iter().chain(of_cluster);
    let first = tokio_stream::iter(
        first.filter_map(|(name, it)| Event::default().event(name).json_data(it).ok()),
    );
    let stop = Box::pin(stopped(app.stop.clone()));
    // End the stream with its session, or if the user's permission is revoked.
    let has_session = move |app: &AppState| {
        let token = guard::session_token(app.backend.id(), &headers);
        let users = app.backend.users().get();
        token.and_then(|token| app.sessions.authenticate(token, &users, Instant::now())).is_some()
    };
    let needs_session = has_session(&app);
    let is_authorised = move |_: &_| {
        app.backend.users().get().revalidate(&user).is_some_and(guard::may_read_metrics)
            && (!needs_session || has_session(&app))
    };
    let events = first.chain(events).take_while(is_authorised).map(Ok);
    Ok(Sse::new(futures_util::StreamExt::take_until(events, stop)).keep_alive(KeepAlive::default()))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Scope {
    /// `true` returns the totals of all nodes, without per-shard metrics.
    cluster: Option<bool>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Past)]
struct RecentSamples {
    /// One per second, oldest first.
    samples: Vec<Sample>,
}

/// Returns per-second metrics of the node or the cluster for the last 15 minutes.
#[utoipa::path(get, path = "/history", tag = "Metrics", params(Scope),
    responses((status = 200, body = RecentSamples), (status = 400, body = Problem)))]
async fn history(app: AppState, QueryParams(scope): QueryParams<Scope>) -> Json<RecentSamples> {
    Json(RecentSamples {
        samples: lock(&app.observer.observations).history(&app, &scope).samples(),
    })
}

#[derive(Serialize, ToSchema)]
struct Day {
    /// Oldest first. The last minute is still in progress.
    minutes: Vec<Minute>,
}

/// Returns per-minute metrics of the node or the cluster for the last 24 hours.
#[utoipa::path(get, path = "/history/day", tag = "Metrics", params(Scope),
    responses((status = 200, body = Day), (status = 400, body = Problem)))]
async fn day(app: AppState, QueryParams(scope): QueryParams<Scope>) -> Json<Day> {
    Json(Day { minutes: lock(&app.observer.observations).history(&app, &scope).minutes() })
}

#[derive(Serialize, ToSchema)]
struct AllAlerts {
    active: Vec<Alert>,
    /// Resolved alerts, newest first.
    recent: Vec<PastAlert>,
}

/// Lists the firing alerts of the node or the cluster, and the node's recently resolved ones.
#[utoipa::path(get, path = "/alerts", tag = "Metrics", params(Nodes),
    responses((status = 200, body = AllAlerts), (status = 400, body = Problem)))]
async fn alerts(app: AppState, QueryParams(nodes): QueryParams<Nodes>) -> Json<AllAlerts> {
    let health = app.backend.health();
    let active =
        if nodes.is_cluster(&app) { health.cluster_alerts.clone() } else { own_alerts(&health) };
    Json(AllAlerts { active, recent: health.alerts.recent().cloned().collect() })
}

/// Returns all metrics in the Prometheus text format.
#[utoipa::path(get, path = "/metrics", tag = "Metrics",
    responses((status = 200, body = String, content_type = "text/plain")))]
async fn metrics(app: AppState) -> Response {
    let text = scrape(&app, prometheus::text).await;
    ([(header::CONTENT_TYPE, prometheus::CONTENT_TYPE)], text).into_response()
}

/// Returns the Prometheus metrics as JSON.
#[utoipa::path(get, path = "/metrics/json", tag = "Metrics",
    responses((status = 200, body = serde_json::Value)))]
async fn metrics_as_json(app: AppState) -> Json<serde_json::Value> {
    Json(scrape(&app, prometheus::json).await)
}

/// Collects the metrics for a Prometheus scrape and formats them with `render`.
async fn scrape<T>(app: &AppState, render: fn(&Scrape<'_>) -> T) -> T {
    let hot_keys = or_default(keyspace::hottest(app, None, printable)).await;
    let sizes = or_default(node::sizes(app)).await;
    let queues = or_default(queues::of_node(app)).await;
    let directory = snapshots::data_directory(app);
    let state = tokio::task::spawn_blocking(move || saved::state(&directory?).ok());
    let (saved_at, aof_bytes) = state.await.ok().flatten().unzip();
    let since_epoch = saved_at.flatten().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    render(&Scrape {
        identity: app.backend.identity(),
        gauges: app.backend.gauges(),
        certificate_expires_s: app.backend.certificates().expires_s(),
        config: &app.backend.config(),
        reading: &app.backend.reading(app.clock.now_ms()),
        cluster: &app.cluster_health(&app.cluster()),
        health: &app.backend.health(),
        process: &Process::read(),
        hot_keys: &hot_keys,
        queues: &queues,
        sizes: &sizes,
        http_counters: &app.http_counters,
        snapshot_at_s: since_epoch.map(|time| time.as_secs()),
        aof_bytes: aof_bytes.filter(|_| app.backend.is_aof_enabled()),
    })
}

/// Asks the shards for metrics. If they fail or time out, the other metrics are still exported.
async fn or_default<T: Default>(query: impl Future<Output = Result<T, Problem>>) -> T {
    tokio::time::timeout(INTERVAL, query).await.ok().and_then(Result::ok).unwrap_or_default()
}
