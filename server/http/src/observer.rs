//! Samples node and cluster metrics once a second, keeps 24 hours of history, and streams events to
//! subscribers.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use axum::extract::State;
use axum::http::{StatusCode, header};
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
use velodrome_access::user::User;
use velodrome_monitoring::alerts::{Alert, Alerts, ClusterHealth, PastAlert, Transition};
use velodrome_monitoring::history::History;
use velodrome_monitoring::minute::Minute;
use velodrome_monitoring::prometheus;
use velodrome_monitoring::prometheus::{PersistenceState, Scrape};
use velodrome_monitoring::queues::eviction_problem;
use velodrome_monitoring::sample::{MetricsReading, Sample};
use velodrome_monitoring::totals::{Report, Totals};
use velodrome_process::usage::Process;
use velodrome_ring::NodeId;
use velodrome_ring::planner::Progress;
use velodrome_storage::saved;

use crate::body::QueryParams;
use crate::nodes::Nodes;
use crate::problem::Problem;
use crate::{AppState, cluster, guard, keyspace, node, stopped};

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

/// Metric history, alert state and the event channel.
pub(crate) struct Observer {
    history: Mutex<History>,
    /// Empty on a standalone node.
    cluster_history: Mutex<History>,
    totals: Mutex<Totals>,
    alerts: Mutex<Alerts>,
    /// The firing alerts in the latest report of each other node.
    peer_alerts: Mutex<BTreeMap<NodeId, Vec<Alert>>>,
    events: broadcast::Sender<Event>,
}

impl Default for Observer {
    fn default() -> Self {
        let events = broadcast::Sender::new(EVENT_BUFFER_LEN);
        Self {
            history: Mutex::default(),
            cluster_history: Mutex::default(),
            totals: Mutex::default(),
            alerts: Mutex::default(),
            peer_alerts: Mutex::default(),
            events,
        }
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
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
        let sample = Sample::between(&before, &now);
        evaluate_alerts(&app, &sample, &now);
        app.observer.broadcast("sample", &sample);
        locked(&app.observer.history).push(&sample);
        update_cluster_totals(&app, &now);
        before = now;
        app.gateway.close_idle();
        if app.clock.now_ms() / 60_000 != minute {
            minute = app.clock.now_ms() / 60_000;
            app.rate_limits.start_new_minute();
        }
    }
}

/// Merges the other nodes' reports with this node's reading into the cluster totals.
fn update_cluster_totals(app: &AppState, own: &MetricsReading) {
    let others = app.backend.take_reports().into_iter();
    let others = others.filter_map(|(node, json)| {
        let Report { reading, alerts } = serde_json::from_slice(&json).ok()?;
        locked(&app.observer.peer_alerts).insert(node, alerts);
        Some((node, reading))
    });
    let mut totals = locked(&app.observer.totals);
    totals.update(own.at_ms, others.chain([(app.backend.id(), own.summed())]));
    if app.config.is_clustered() {
        let cluster = app.backend.cluster(&app.config);
        cluster
            .nodes
            .iter()
            .filter(|(_, node)| node.is_down)
            .for_each(|(id, _)| totals.forget(*id));
        let sample = totals.cluster_sample(own.at_ms);
        app.observer.broadcast("cluster", &sample);
        locked(&app.observer.cluster_history).push(&sample);
        locked(&app.observer.peer_alerts).retain(|node, _| totals.node_sample(*node).is_some());
        app.observer.broadcast("cluster-alerts", &cluster_alerts(app));
    }
}

/// The firing alerts of all nodes. Those about the whole cluster, which every node has, appear once.
fn cluster_alerts(app: &AppState) -> Vec<Alert> {
    let (cluster, mut all) = (app.backend.cluster(&app.config), Vec::<Alert>::new());
    let own = (app.backend.id(), locked(&app.observer.alerts).active().cloned().collect());
    for (node, alerts) in [own].into_iter().chain(locked(&app.observer.peer_alerts).clone()) {
        for alert in alerts {
            if !alert.is_about_cluster() {
                all.push(Alert {
                    node: cluster.nodes.get(&node).map(|it| it.info.name.clone()),
                    ..alert
                });
            } else if all.iter().all(|known| known.name != alert.name) {
                all.push(alert);
            }
        }
    }
    all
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

/// Evaluates the alerts, then logs and broadcasts any transitions.
fn evaluate_alerts(app: &AppState, sample: &Sample, reading: &MetricsReading) {
    let queue_problem = reading
        .summed()
        .shards
        .first()
        .and_then(|sum| eviction_problem(sum, &app.backend.config()));
    let mut alerts = locked(&app.observer.alerts);
    let changes = alerts.evaluate(
        sample.at_ms,
        sample,
        &ClusterHealth { queue_problem, ..cluster_health(app) },
        &app.backend.config().alert_thresholds(),
    );
    for change in &changes {
        match change {
            Transition::Fired(alert) => tracing::warn!(alert = alert.name, "{}", alert.text),
            Transition::Resolved(resolved) => {
                tracing::info!(alert = resolved.alert.name, "resolved: {}", resolved.alert.text);
            }
        }
    }
    app.backend.share_alerts(alerts.active().cloned().collect());
    if !changes.is_empty() {
        app.observer.broadcast("alerts", &alerts.active().collect::<Vec<_>>());
    }
}

fn cluster_health(app: &AppState) -> ClusterHealth {
    if !app.config.is_clustered() {
        return ClusterHealth { nodes: 1, ..ClusterHealth::default() };
    }
    let cluster = app.backend.cluster(&app.config);
    ClusterHealth {
        nodes: cluster.nodes.len(),
        down: cluster::down_nodes(app),
        misplaced: Progress::of(&cluster).misplaced,
        queue_problem: None,
    }
}

impl Observer {
    /// A node's latest sample; `None` if it has no recent report.
    pub(crate) fn latest_of(&self, node: NodeId) -> Option<Sample> {
        locked(&self.totals).node_sample(node)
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
    State(app): State<AppState>,
    Extension(user): Extension<Arc<User>>,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, Problem> {
    let observer = &app.observer;
    if observer.events.receiver_count() >= SUBSCRIBERS_MAX {
        let text = format!("This node already has {SUBSCRIBERS_MAX} live subscribers: close one");
        return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, text).retry_after(10));
    }
    // A lagging subscriber skips the events that it missed.
    let events = BroadcastStream::new(observer.events.subscribe()).filter_map(Result::ok);
    let active: Vec<Alert> = locked(&observer.alerts).active().cloned().collect();
    let first = tokio_stream::iter(Event::default().event("alerts").json_data(active).ok());
    let stop = Box::pin(stopped(app.stop.clone()));
    // End the stream if the user's permission is revoked.
    let is_authorised = move |_: &_| {
        app.backend.users().get().revalidate(&user).is_some_and(guard::may_read_metrics)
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

impl Scope {
    fn history<'a>(&self, app: &'a AppState) -> MutexGuard<'a, History> {
        match self.cluster == Some(true) && app.config.is_clustered() {
            true => locked(&app.observer.cluster_history),
            false => locked(&app.observer.history),
        }
    }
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
async fn history(
    State(app): State<AppState>,
    QueryParams(scope): QueryParams<Scope>,
) -> Json<RecentSamples> {
    Json(RecentSamples { samples: scope.history(&app).samples() })
}

#[derive(Serialize, ToSchema)]
struct Day {
    /// Oldest first. The last minute is still in progress.
    minutes: Vec<Minute>,
}

/// Returns per-minute metrics of the node or the cluster for the last 24 hours.
#[utoipa::path(get, path = "/history/day", tag = "Metrics", params(Scope),
    responses((status = 200, body = Day), (status = 400, body = Problem)))]
async fn day(State(app): State<AppState>, QueryParams(scope): QueryParams<Scope>) -> Json<Day> {
    Json(Day { minutes: scope.history(&app).minutes() })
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
async fn alerts(
    State(app): State<AppState>,
    QueryParams(nodes): QueryParams<Nodes>,
) -> Json<AllAlerts> {
    let of_cluster = nodes.is_cluster(&app).then(|| cluster_alerts(&app));
    let alerts = locked(&app.observer.alerts);
    let (active, recent) = (alerts.active().cloned(), alerts.recent().cloned());
    Json(AllAlerts {
        active: of_cluster.unwrap_or_else(|| active.collect()),
        recent: recent.collect(),
    })
}

/// Returns all metrics in the Prometheus text format.
#[utoipa::path(get, path = "/metrics", tag = "Metrics",
    responses((status = 200, body = String, content_type = "text/plain")))]
async fn metrics(State(app): State<AppState>) -> Response {
    let text = scrape(&app, prometheus::text).await;
    ([(header::CONTENT_TYPE, prometheus::CONTENT_TYPE)], text).into_response()
}

/// Returns the Prometheus metrics as JSON.
#[utoipa::path(get, path = "/metrics/json", tag = "Metrics",
    responses((status = 200, body = serde_json::Value)))]
async fn metrics_as_json(State(app): State<AppState>) -> Json<serde_json::Value> {
    Json(scrape(&app, prometheus::json).await)
}

/// Collects the metrics for a Prometheus scrape and formats them with `render`.
async fn scrape<T>(app: &AppState, render: fn(&Scrape<'_>) -> T) -> T {
    // These need the shards. If they time out, still export the other metrics.
    let hot_keys = tokio::time::timeout(INTERVAL, keyspace::hottest(app, None)).await;
    let hot_keys = hot_keys.ok().and_then(Result::ok).unwrap_or_default();
    let sizes = tokio::time::timeout(INTERVAL, node::sizes(app)).await;
    let sizes = sizes.ok().and_then(Result::ok).unwrap_or_default();
    let queues = tokio::time::timeout(INTERVAL, crate::queues::of_node(app)).await;
    let queues = queues.ok().and_then(Result::ok).unwrap_or_default();
    let directory = app.config.data_dir.clone().filter(|_| app.backend.has_snapshots());
    let state = tokio::task::spawn_blocking(move || directory.map(|it| saved::state(&it)));
    let (saved_at, aof_bytes) = match state.await {
        Ok(Some(Ok((saved_at, aof_bytes)))) => (saved_at, Some(aof_bytes)),
        _ => (None, None),
    };
    let has_aof = app.backend.is_aof_enabled();
    let saved = PersistenceState {
        snapshot_at_s: saved_at.and_then(|at| Some(at.duration_since(UNIX_EPOCH).ok()?.as_secs())),
        aof_bytes: aof_bytes.filter(|_| has_aof),
    };
    render(&Scrape {
        identity: app.backend.identity(),
        gauges: app.backend.gauges(),
        certificate_expires_s: app.backend.certificates().expires_s(),
        config: &app.backend.config(),
        reading: &app.backend.reading(app.clock.now_ms()),
        cluster: &cluster_health(app),
        process: &Process::read(),
        hot_keys: &hot_keys,
        queues: &queues,
        sizes: &sizes,
        http_counters: &app.http_counters,
        persistence: saved,
    })
}
