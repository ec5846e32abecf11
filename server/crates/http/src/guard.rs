//! Request middleware: request IDs, rate limits, authentication and authorisation.
//!
//! Cross-site requests are rejected to prevent CSRF, including GET requests, because `GET /set` writes.
//! For unauthenticated requests, host names that could be used for DNS rebinding are rejected too.

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::Extension;
use axum::extract::{MatchedPath, Request};
use axum::http::header::AsHeaderName;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use governor::clock::Clock as _;
use governor::{DefaultKeyedRateLimiter, Quota, RateLimiter};
use hashbrown::HashMap;
use velodrome_acl as access;
use velodrome_acl::user::User;
use velodrome_config::{ANY_ORIGIN, Consistency};
use velodrome_control::status::{JOIN_WAIT_MS_MAX, WAITING};
use velodrome_monitoring::http_clients::HttpClient;
use velodrome_ring::NodeId;

use crate::gateway::Caller;
use crate::listener::Peer;
use crate::problem::Problem;
use crate::{AppState, lock};

/// Browsers accept a cookie with this prefix only over TLS, and only from the exact host.
const COOKIE_TLS_PREFIX: &str = "__Host-";
const REQUEST_ID: &str = "x-request-id";
const REQUEST_ID_LEN_MAX: usize = 64;
/// Failed password attempts allowed per address and minute.
const FAILED_ATTEMPTS_PER_MINUTE: u32 = 20;
/// What the plaintext port serves with `--http-probes-only`.
const PROBE_ROUTES: [&str; 5] = ["/health", "/ready", "/serving", "/metrics", "/metrics/json"];
const ONLY_PROBES: &str = "This port serves only probes and metrics (--http-probes-only): use HTTPS \
    on the --http-tls-port";
const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Per-address rate limits.
pub(crate) struct RateLimits {
    requests: Option<DefaultKeyedRateLimiter<IpAddr>>,
    /// Failed password attempts in the current minute.
    failed_attempts: Mutex<HashMap<IpAddr, u32>>,
}

impl RateLimits {
    /// `requests_per_s` is 0 if there is no limit.
    pub(crate) fn new(requests_per_s: u32) -> Self {
        let quota = NonZeroU32::new(requests_per_s).map(Quota::per_second);
        Self { requests: quota.map(RateLimiter::keyed), failed_attempts: Mutex::default() }
    }

    /// Resets the failed-attempt counts and drops idle addresses. Called once a minute.
    pub(crate) fn start_new_minute(&self) {
        self.requests.iter().for_each(RateLimiter::retain_recent);
        lock(&self.failed_attempts).clear();
    }

    /// Applies `--http-rate-max` to a request from `peer`; 429 if the limit is exceeded.
    fn check(&self, peer: IpAddr) -> Result<(), Problem> {
        let Some(limiter) = &self.requests else { return Ok(()) };
        limiter.check_key(&peer).map_err(|until| {
            let wait = until.wait_time_from(limiter.clock().now());
            let text = "Too many requests: slow down, or raise --http-rate-max";
            Problem::new(StatusCode::TOO_MANY_REQUESTS, text).retry_after(wait.as_secs() as u16 + 1)
        })
    }
}

/// A request's ID, which is echoed in the response and the server log.
fn request_id(headers: &HeaderMap) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    let is_valid = |id: &&str| {
        (1..=REQUEST_ID_LEN_MAX).contains(&id.len())
            && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte))
    };
    let given = header_text(headers, REQUEST_ID).filter(is_valid);
    given.map_or_else(|| format!("r{}", NEXT.fetch_add(1, Ordering::Relaxed)), str::to_owned)
}

/// The outermost middleware: assigns the request ID, applies the rate limit, renders problems, and
/// counts and logs the request.
pub(crate) async fn wrap_request(
    app: AppState,
    Extension(Peer { address: peer, is_encrypted }): Extension<Peer>,
    request: Request,
    next: Next,
) -> Response {
    let started = Instant::now();
    let id = request_id(request.headers());
    let method = request.method().clone();
    let route = request.extensions().get::<MatchedPath>().cloned();
    let is_served = is_encrypted
        || !app.config.http_port_serves_only_probes()
        || PROBE_ROUTES.contains(&request.uri().path());
    let mut response = match app.rate_limits.check(peer) {
        Ok(()) if !is_served => Problem::forbidden(ONLY_PROBES).into_response(),
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    };
    let mut detail = String::new();
    if let Some(mut problem) = response.extensions_mut().remove::<Problem>() {
        problem.request_id = id.as_str().into();
        detail = problem.detail.to_string();
        *response.body_mut() = serde_json::to_vec(&problem).unwrap_or_default().into();
        response.headers_mut().remove(header::CONTENT_LENGTH);
    }
    let headers = response.headers_mut();
    let fixed = HeaderValue::from_static;
    headers.entry(header::CACHE_CONTROL).or_insert(fixed("no-store"));
    headers.entry(header::X_CONTENT_TYPE_OPTIONS).or_insert(fixed("nosniff"));
    if let Ok(id) = HeaderValue::from_str(&id) {
        headers.insert(REQUEST_ID, id);
    }
    let (status, took_us) = (response.status().as_u16(), started.elapsed().as_micros() as u64);
    // The log has the route's pattern. The path itself may contain a value, as in `/redis/set/KEY/VALUE`,
    // and so may the error about an invalid request.
    let path = route.as_ref().map_or("other", MatchedPath::as_str);
    app.http_counters.count(method.as_str(), path, status, took_us);
    // A 503 from a readiness probe is normal during startup.
    if response.status().is_server_error() && !["/ready", "/serving"].contains(&path) {
        tracing::warn!(id, %peer, %method, path, status, took_us, detail, "HTTP request failed");
    } else if [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&response.status()) {
        tracing::warn!(id, %peer, %method, path, status, detail, "HTTP request denied");
    } else {
        tracing::debug!(id, %peer, %method, path, status, took_us, "HTTP request");
    }
    response
}

/// Authenticates the request and stores the user in its extensions. The shards enforce command
/// permissions.
pub(crate) async fn require_user(
    app: AppState,
    Extension(Peer { address, .. }): Extension<Peer>,
    Extension(client): Extension<Arc<HttpClient>>,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let path = request.uri().path();
    let is_forget = path.starts_with("/cluster/nodes/") && path.ends_with("/forget");
    if !is_forget && !["/metrics", "/metrics/json"].contains(&path) {
        wait_for_cluster(&app).await?;
    }
    // A node that waits for its cluster goes by the users that it knew last, and may miss some.
    let user = authenticate(&app, request.headers(), address, &client.certificate_names).map_err(
        |problem| {
            if awaits_cluster(&app) { Problem::unavailable(WAITING) } else { problem }
        },
    )?;
    client.count(&user.name, app.clock.now_ms());
    let db = database(request.uri().query().unwrap_or_default(), app.config.databases)?;
    let level = request.headers().get("x-consistency-level");
    let level = level.map(|level| Consistency::parse(&String::from_utf8_lossy(level.as_bytes())));
    let invalid = |error| Problem::bad_request(format!("X-Consistency-Level: {error}"));
    let consistency = level.transpose().map_err(invalid)?;
    request.extensions_mut().insert(user.clone());
    request.extensions_mut().insert(Caller { user, address, db, consistency });
    Ok(next.run(request).await)
}

/// Waits briefly for the node to join its cluster, without which it knows neither keys nor users.
pub(crate) async fn wait_for_cluster(app: &AppState) -> Result<(), Problem> {
    let since = Instant::now();
    while awaits_cluster(app) {
        if since.elapsed() > Duration::from_millis(JOIN_WAIT_MS_MAX) {
            return Err(Problem::unavailable(WAITING));
        }
        tokio::time::sleep(JOIN_POLL_INTERVAL).await;
    }
    Ok(())
}

fn awaits_cluster(app: &AppState) -> bool {
    app.config.is_clustered() && !app.backend.is_member()
}

/// Parses the `db` query parameter; 0 if it is absent.
fn database(query: &str, databases: u8) -> Result<u8, Problem> {
    let Some(text) = query.split('&').find_map(|pair| pair.strip_prefix("db=")) else {
        return Ok(0);
    };
    let db = text.parse().ok().filter(|db| *db < databases);
    db.ok_or_else(|| {
        Problem::bad_request(format!("db: expected a number from 0 to {}", databases - 1))
    })
}

/// Restricts metrics routes to users with permission to run INFO.
pub(crate) async fn require_metrics_access(
    Extension(user): Extension<Arc<User>>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    if may_read_metrics(&user) {
        return Ok(next.run(request).await);
    }
    let text =
        format!("'{}' may not read metrics: this requires permission to run INFO", user.name);
    Err(Problem::forbidden(text))
}

pub(crate) fn may_read_metrics(user: &Arc<User>) -> bool {
    user.may_run("info")
}

/// Authenticates a request by session cookie, by API key or password, by the `names` in its client
/// certificate, or as the anonymous user.
fn authenticate(
    app: &AppState,
    headers: &HeaderMap,
    peer: IpAddr,
    names: &[String],
) -> Result<Arc<User>, Problem> {
    if is_cross_site(headers, &app.config.cors_origins) {
        let text = "Cross-site request rejected: allow its origin with --cors-origins";
        return Err(Problem::forbidden(text));
    }
    let users = app.backend.users().get();
    // If CORS allows any origin, cross-site requests must not be able to use the session cookie.
    let is_own = !allows_all(&app.config.cors_origins) || !is_cross_site(headers, &[]);
    let session = session_token(app.backend.id(), headers).filter(|_| is_own);
    let session =
        session.and_then(|token| app.sessions.authenticate(token, &users, Instant::now()));
    // The session takes precedence: a browser may also send credentials meant for a proxy.
    let known = match (session, key(headers)) {
        (Some(user), _) => Ok(user),
        (None, Some(key)) => verify_credentials(app, &key, peer),
        (None, None) => {
            let text = "Authentication required: send `Authorization: Bearer KEY`";
            Err(Problem::new(StatusCode::UNAUTHORIZED, text))
        }
    };
    let Some(user) = access::initial_user(&users, names).filter(|_| known.is_err()) else {
        return known;
    };
    let host = header_text(headers, header::HOST).unwrap_or_default();
    // A browser verifies the node's name before it presents a certificate.
    if names.is_empty() && !is_local_name(host, &app.config.cors_origins) {
        return Err(Problem::forbidden(
            "This host name is rejected without a password, to prevent DNS rebinding: use \
             localhost or the IP address, or set --requirepass",
        ));
    }
    Ok(user.clone())
}

/// Returns the user for an API key or password. Passwords, unlike API keys, can be guessed, so after
/// too many failures from an address they are rejected unchecked until the next minute.
pub(crate) fn verify_credentials(
    app: &AppState,
    credentials: &str,
    peer: IpAddr,
) -> Result<Arc<User>, Problem> {
    let is_password = !access::is_key(credentials);
    let mut failed_attempts = lock(&app.rate_limits.failed_attempts);
    let attempts = failed_attempts.entry(peer).or_default();
    if is_password && *attempts >= FAILED_ATTEMPTS_PER_MINUTE {
        let text = "Too many failed authentication attempts: try again in a minute";
        return Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, text).retry_after(60));
    }
    app.backend.users().get().authenticate_http(credentials).cloned().ok_or_else(|| {
        *attempts += u32::from(is_password);
        Problem::new(StatusCode::UNAUTHORIZED, "The API key or password is not valid")
    })
}

/// Returns a header's value if it is present and is visible ASCII.
pub(crate) fn header_text(headers: &HeaderMap, name: impl AsHeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// The credentials: the API key in `Authorization: Bearer` or `X-API-Key`, or the user and password
/// in `Authorization: Basic`.
fn key(headers: &HeaderMap) -> Option<String> {
    if let Some(key) = header_text(headers, "x-api-key") {
        return Some(key.to_owned());
    }
    let (scheme, key) = header_text(headers, header::AUTHORIZATION)?.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(key.trim().to_owned());
    }
    let pair = BASE64_STANDARD.decode(key.trim()).ok()?;
    String::from_utf8(pair).ok()
}

/// Builds the `Set-Cookie` value for a session token, in response to a request with these headers. An empty
/// token deletes the cookie.
pub(crate) fn cookie(node: NodeId, peer: Peer, headers: &HeaderMap, token: &str) -> String {
    let (prefix, secure) =
        if peer.is_encrypted { (COOKIE_TLS_PREFIX, "; Secure") } else { ("", "") };
    let name = cookie_name(node, headers);
    let end = if token.is_empty() { "; Max-Age=0" } else { "" };
    format!("{prefix}{name}={token}; Path=/; HttpOnly; SameSite=Strict{secure}{end}")
}

/// Extracts the token of this node's session from the request's cookies.
pub(crate) fn session_token(node: NodeId, headers: &HeaderMap) -> Option<&str> {
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|it| it.to_str().ok());
    let mut cookies = cookies.flat_map(|text| text.split(';'));
    cookies.find_map(|cookie| {
        let (name, token) = cookie.trim().split_once('=')?;
        let name = name.strip_prefix(COOKIE_TLS_PREFIX).unwrap_or(name);
        (name == cookie_name(node, headers)).then_some(token)
    })
}

/// Browsers share cookies between the ports of a host, so each node needs a name of its own. Standalone nodes
/// may have the same id, and a proxy may remove the port from `Host`, so the name has both.
fn cookie_name(node: NodeId, headers: &HeaderMap) -> String {
    let host = header_text(headers, header::HOST).unwrap_or_default();
    match host.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok()) {
        Some(port) => format!("velodrome-session-{node}-{port}"),
        None => format!("velodrome-session-{node}"),
    }
}

/// Whether `--cors-origins` allows any origin.
pub(crate) fn allows_all(origins: &[String]) -> bool {
    origins.iter().any(|origin| origin == ANY_ORIGIN)
}

/// Whether the request is cross-site and its origin is not allowed.
pub(crate) fn is_cross_site(headers: &HeaderMap, allowed: &[String]) -> bool {
    let origin = header_text(headers, header::ORIGIN);
    if allows_all(allowed) || origin.is_some_and(|origin| allowed.iter().any(|it| it == origin)) {
        return false;
    }
    match (header_text(headers, "sec-fetch-site"), origin) {
        (Some(site), _) => !matches!(site, "same-origin" | "none"),
        // Old browsers lack `Sec-Fetch-Site`, and send `Origin` only with writes.
        (None, Some(origin)) => {
            let host = header_text(headers, header::HOST).unwrap_or_default();
            origin.split_once("://").is_none_or(|(_, from)| from != host)
        }
        (None, None) => false,
    }
}

/// Rejects a state-changing GET from a browser if its origin cannot be determined. Browsers omit
/// `Sec-Fetch-Site` on unencrypted connections, except to loopback.
pub(crate) fn reject_unverifiable_get(method: &Method, headers: &HeaderMap) -> Result<(), Problem> {
    let agent = header_text(headers, header::USER_AGENT);
    let is_browser = agent.is_some_and(|agent| agent.starts_with("Mozilla/"));
    if *method != Method::GET || !is_browser || headers.contains_key("sec-fetch-site") {
        return Ok(());
    }
    let text =
        "On an unencrypted connection, a browser must use POST for requests that change data";
    Err(Problem::forbidden(text))
}

/// Whether this host name is safe from DNS rebinding.
fn is_local_name(host: &str, allowed: &[String]) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    let is_allowed = |origin: &String| {
        origin.split_once("://").is_some_and(|(_, from)| from.split(':').next() == Some(name))
    };
    // Non-browser clients may omit the host. Names without a dot belong to containers or the local
    // network.
    allows_all(allowed)
        || !name.contains('.')
        || name.parse::<IpAddr>().is_ok()
        || [".localhost", ".local", ".internal"].iter().any(|end| name.ends_with(end))
        || allowed.iter().any(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let pairs = pairs.iter().map(|(name, value)| {
            (header::HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
        });
        pairs.collect()
    }

    #[test]
    fn only_same_origin_and_allowed_origins_are_accepted() {
        let allowed = ["https://app.example".to_owned()];
        for (pairs, cross_site) in [
            (vec![], false),
            (vec![("sec-fetch-site", "none")], false),
            (vec![("sec-fetch-site", "same-origin"), ("origin", "http://localhost:8080")], false),
            (vec![("sec-fetch-site", "cross-site")], true),
            (vec![("sec-fetch-site", "same-site")], true),
            (vec![("sec-fetch-site", "cross-site"), ("origin", "https://app.example")], false),
            (vec![("origin", "https://evil.example"), ("host", "localhost:8080")], true),
            (vec![("origin", "null"), ("host", "localhost:8080")], true),
            (vec![("origin", "http://localhost:8080"), ("host", "localhost:8080")], false),
        ] {
            assert_eq!(is_cross_site(&headers(&pairs), &allowed), cross_site, "{pairs:?}");
            assert!(!is_cross_site(&headers(&pairs), &["*".to_owned()]), "{pairs:?}");
        }
    }

    #[test]
    fn names_open_to_dns_rebinding_are_not_local() {
        let allowed = ["https://cache.example:8443".to_owned()];
        for (host, local) in [
            ("localhost:8080", true),
            ("127.0.0.1:8080", true),
            ("[::1]:8080", true),
            ("velodrome-1:8080", true),
            ("", true),
            ("cache.example", true),
            ("evil.example:8080", false),
            ("127.0.0.1.evil.example", false),
        ] {
            assert_eq!(is_local_name(host, &allowed), local, "{host}");
        }
    }

    #[test]
    fn credentials_are_read_from_bearer_basic_and_api_key_headers() {
        let basic = format!("Basic {}", BASE64_STANDARD.encode("k"));
        for pairs in [
            [("authorization", "Bearer k")],
            [("authorization", "bearer  k ")],
            [("authorization", &basic)],
            [("x-api-key", "k")],
        ] {
            assert_eq!(key(&headers(&pairs)).as_deref(), Some("k"), "{pairs:?}");
        }
        assert_eq!(key(&headers(&[("authorization", "Basic ???")])), None);
    }

    #[test]
    fn nodes_on_one_host_have_cookies_of_their_own() {
        let logins =
            [(1, "host:8080", "a"), (1, "host:8081", "b"), (1, "[::1]", "c"), (2, "[::1]", "d")];
        for is_encrypted in [false, true] {
            let peer = Peer { address: IpAddr::from([127, 0, 0, 1]), is_encrypted };
            let jar = logins.map(|(node, host, token)| {
                let set = cookie(NodeId(node), peer, &headers(&[("host", host)]), token);
                set.split(';').next().unwrap().to_owned()
            });
            let jar = format!("other=x; {}", jar.join("; "));
            for (node, host, token) in logins {
                let request = headers(&[("host", host), ("cookie", &jar)]);
                assert_eq!(session_token(NodeId(node), &request), Some(token));
            }
        }
    }

    #[test]
    fn request_ids_cannot_inject_into_the_server_log() {
        assert_eq!(request_id(&headers(&[(REQUEST_ID, "a-1")])), "a-1");
        for bad in ["", "a b", "a\"b", &"a".repeat(65)] {
            let id = request_id(&headers(&[(REQUEST_ID, bad)]));
            assert!(id.starts_with('r') && id.len() < 22, "{id}");
        }
    }
}
