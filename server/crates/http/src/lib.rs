//! HTTP: the REST API, metrics and the dashboard.
//!
//! | module | purpose |
//! |---|---|
//! | `backend` | the interface to the node |
//! | `listener` | accepts connections |
//! | `guard` | authentication, CSRF protection and rate limits |
//! | `gateway`, `pool` | runs commands on the shards; the connections to them |
//! | `lanes` | keeps requests that wait from delaying others |
//! | `observer` | samples metrics once a second; history, `/alerts` and `/metrics` |
//! | `problem`, `parse_error`, `body`, `value`, `ttl` | errors, extractors and value encoding |
//! | `text`, `field_names`, `envelope` | what a client meant by its body: encoding, field names, raw or JSON |
//! | `cache`, `keyspace` | single-key and multi-key routes |
//! | `cluster`, `node` | status and administration |
//! | `differences` | compares the settings of all nodes |
//! | `clients` | lists, throttles and disconnects clients |
//! | `queues` | lists and streams with their backlog |
//! | `nodes` | lets a route cover other nodes |
//! | `invitation` | invites standalone nodes into the cluster |
//! | `console`, `upstash` | arbitrary commands, for the dashboard and for Upstash clients |
//! | `snapshots`, `json_snapshot` | saves and loads snapshots, including legacy JSON files |
//! | `pages` | the dashboard and `/` |
//! | `docs` | the OpenAPI document and `/docs` |
//!
//! Everything runs on dedicated threads, so a flood of requests cannot starve the shards or the control
//! thread, whose heartbeats maintain cluster membership. Each has a runtime, a router and a pool of its
//! own. The first also accepts the connections.
//!
//! Release builds abort on panic, which would lose the cached data, so no input may make a handler
//! panic.

mod backend;
mod body;
mod cache;
mod clients;
mod cluster;
mod console;
mod differences;
mod docs;
mod edit;
mod envelope;
mod field_names;
mod gateway;
mod guard;
mod invitation;
mod json_snapshot;
mod json_writer;
mod keyspace;
mod lanes;
mod listener;
mod node;
mod nodes;
mod observer;
mod pages;
mod parse_error;
mod plain_json;
mod pool;
mod problem;
mod queues;
mod settings;
mod snapshots;
mod text;
mod ttl;
mod upstash;
mod value;

use std::convert::Infallible;
use std::mem::ManuallyDrop;
use std::ops::Deref;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use axum::Router;
use axum::extract::{DefaultBodyLimit, FromRequestParts};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue};
use axum::middleware::{from_fn, from_fn_with_state};
use tokio::sync::{Semaphore, watch};
use tower::util::option_layer;
use tower_http::compression::{CompressionLayer, CompressionLevel};
use tower_http::cors::{AllowOrigin, Any, CorsLayer};
use utoipa::openapi::OpenApi;
use utoipa_axum::router::OpenApiRouter;
use velodrome_acl::Sessions;
use velodrome_config::Config;
use velodrome_monitoring::observation::ClusterHealth;
use velodrome_monitoring::prometheus::HttpCounters;
use velodrome_process::clock::Clock;
use velodrome_ring::cluster::Cluster;

use crate::gateway::Gateway;
use crate::guard::{RateLimits, allows_all};
use crate::listener::Thread;
use crate::observer::Observer;
use crate::pool::Pool;

pub use crate::backend::{Backend, CLIENT_ADDRESS};

/// The socket pairs to the shards that one thread keeps, apart from those of requests that wait.
pub const SOCKET_PAIRS_PER_THREAD: usize = lanes::ACTIVE_TOTAL_MAX;
/// Maximum body size of an unauthenticated request, in bytes.
const UNAUTHENTICATED_BODY_MAX: usize = 4096;

/// State shared by all handlers.
#[derive(Clone)]
pub(crate) struct AppState {
    shared: Arc<Shared>,
    gateway: Gateway,
}

pub(crate) struct Shared {
    backend: Arc<dyn Backend>,
    clock: Clock,
    /// The startup configuration. `Backend::config` includes later changes.
    config: Config,
    sessions: Sessions,
    rate_limits: RateLimits,
    http_counters: HttpCounters,
    /// Permits to hold a large request body in memory.
    bodies: Arc<Semaphore>,
    observer: Observer,
    /// Becomes true when the node shuts down.
    stop: watch::Receiver<bool>,
}

impl Deref for AppState {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

impl FromRequestParts<Self> for AppState {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, app: &Self) -> Result<Self, Infallible> {
        let gateway = app.gateway.acting_for(parts.extensions.get().cloned());
        Ok(Self { shared: app.shared.clone(), gateway })
    }
}

impl Shared {
    fn name(&self) -> &str {
        self.backend.identity().name
    }

    fn uptime_ms(&self) -> u64 {
        self.clock.now_ms().saturating_sub(self.backend.identity().started_ms)
    }

    fn cluster(&self) -> Arc<Cluster> {
        self.backend.cluster(&self.config)
    }

    fn cluster_health(&self, cluster: &Cluster) -> ClusterHealth {
        ClusterHealth::of(cluster, &self.backend.health().observation.vitals)
    }

    fn needs_password(&self) -> bool {
        self.backend.users().get().anonymous_user().is_none()
    }
}

/// A handle to the HTTP threads.
pub struct Http {
    stop: watch::Sender<bool>,
    threads: Vec<JoinHandle<()>>,
}

/// Serves these listening sockets, each paired with whether it uses TLS. Starts a thread for each function in
/// `init_threads`, which that calls first.
///
/// # Errors
/// Returns a one-line message for the operator.
pub fn start(
    config: &Config,
    backend: Arc<dyn Backend>,
    clock: Clock,
    sockets: Vec<(OwnedFd, bool)>,
    init_threads: Vec<Box<dyn FnOnce() + Send>>,
) -> Result<Http, String> {
    let failed = |error| format!("an HTTP thread could not start: {error}");
    let (stop, stopping) = watch::channel(false);
    let pool = Pool::new(backend.clone());
    let shared = Arc::new(Shared {
        backend,
        clock,
        config: config.clone(),
        sessions: Sessions::default(),
        rate_limits: RateLimits::new(config.http_rate_max),
        http_counters: HttpCounters::default(),
        bodies: Arc::new(Semaphore::new(body::LARGE_BODIES_MAX)),
        observer: Observer::default(),
        stop: stopping,
    });
    let (mut threads, mut handles) = (Vec::new(), Vec::new());
    for init_thread in init_threads {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(failed)?;
        let gateway = Gateway::new(pool.sibling());
        let app = AppState { shared: shared.clone(), gateway };
        let thread = threads.push_mut(Arc::new(Thread::new(app, runtime.handle().clone()))).clone();
        // If the thread cannot start, dropping the runtime within the caller's would panic.
        let runtime = ManuallyDrop::new(runtime);
        let body = move || {
            init_thread();
            ManuallyDrop::into_inner(runtime).block_on(thread.run());
        };
        let builder = std::thread::Builder::new().name("http".to_owned());
        handles.push(builder.spawn(body).map_err(failed)?);
    }
    // These tasks end with the runtime.
    let Thread { app, runtime, .. } = &*threads[0];
    runtime.spawn(observer::observe(app.clone()));
    runtime.spawn(observer::watch_nodes(app.clone()));
    runtime.spawn(invitation::invite_local_peers(app.clone()));
    for (socket, is_encrypted) in sockets {
        listener::listen(&threads, socket, is_encrypted).map_err(failed)?;
    }
    Ok(Http { stop, threads: handles })
}

impl Http {
    /// Stops the threads, after draining in-flight requests for a few seconds at most.
    pub fn stop(self) {
        // Sending fails only if all threads have exited.
        let _ = self.stop.send(true);
        for thread in self.threads {
            if thread.join().is_err() {
                tracing::error!("an HTTP thread panicked");
            }
        }
    }
}

/// Waits until the node shuts down.
async fn stopped(mut stop: watch::Receiver<bool>) {
    // The sender lives as long as the node.
    let _ = stop.wait_for(|stop| *stop).await;
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Builds the router with all routes and their documentation.
fn router(app: &AppState) -> Router {
    let (api, description) = api(app);
    api.merge(pages::routes())
        .merge(docs::routes(description))
        .fallback(pages::not_found)
        .method_not_allowed_fallback(pages::method_not_allowed)
        .layer(option_layer(cors(&app.config.cors_origins)))
        .layer(from_fn_with_state(app.clone(), guard::wrap_request))
        .with_state(app.clone())
}

/// Builds the CORS layer for these origins.
fn cors(origins: &[String]) -> Option<CorsLayer> {
    if origins.is_empty() {
        return None;
    }
    let listed = origins.iter().filter_map(|origin| HeaderValue::from_str(origin).ok());
    let allowed = match allows_all(origins) {
        true => AllowOrigin::any(),
        false => AllowOrigin::list(listed),
    };
    let layer = CorsLayer::new()
        .allow_origin(allowed)
        .allow_methods(Any)
        .allow_headers([
            AUTHORIZATION,
            CONTENT_TYPE,
            IF_MATCH,
            IF_NONE_MATCH,
            HeaderName::from_static("x-api-key"),
            HeaderName::from_static("x-consistency-level"),
        ])
        .expose_headers([ETAG]);
    Some(layer)
}

fn api(app: &AppState) -> (Router<AppState>, OpenApi) {
    // Metrics and history compress well. The layer skips event streams.
    let gzip = CompressionLayer::new().quality(CompressionLevel::Fastest);
    // These routes bypass the shards' ACL checks, so they need a check of their own.
    let metrics_routes = OpenApiRouter::new()
        .merge(cluster::metrics_routes())
        .merge(node::metrics_routes())
        .merge(snapshots::metrics_routes())
        .merge(observer::metrics_routes().layer(gzip))
        .route_layer(from_fn(guard::require_metrics_access));
    let authenticated = metrics_routes
        .merge(cache::routes())
        .merge(keyspace::routes())
        .merge(edit::routes())
        .merge(cluster::routes())
        .merge(node::routes())
        .merge(settings::routes())
        .merge(differences::routes())
        .merge(clients::routes())
        .merge(queues::routes())
        .merge(snapshots::routes())
        .merge(console::routes())
        .merge(upstash::routes())
        .route_layer(from_fn_with_state(app.clone(), guard::require_user));
    // Unauthenticated routes get a small body limit.
    let public_routes =
        node::public_routes().layer(DefaultBodyLimit::max(UNAUTHENTICATED_BODY_MAX));
    let limit = DefaultBodyLimit::max(app.config.http_body_max as usize);
    authenticated.merge(public_routes).layer(limit).split_for_parts()
}
