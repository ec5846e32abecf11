//! Serves the dashboard at `/ui/`, the root page and the fallback errors.

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::get;
use static_serve::embed_assets;

use crate::AppState;
use crate::guard::header_text;
use crate::problem::Problem;

embed_assets!("dashboard/dist", compress = true, cache_busted_paths = ["assets"]);

/// The Content-Security-Policy: same-origin scripts and styles only, and no framing.
const DASHBOARD_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'";

pub(crate) fn routes() -> Router<AppState> {
    let dashboard =
        static_router::<AppState>().fallback(index).layer(from_fn(add_security_headers));
    Router::new()
        .route("/", get(root))
        .route("/ui", get(|| async { Redirect::permanent("/ui/") }))
        .nest("/ui/", dashboard)
}

/// Redirects browsers to the dashboard, and returns a status line to other clients.
async fn root(headers: HeaderMap) -> Response {
    if header_text(&headers, header::ACCEPT).is_some_and(|accepted| accepted.contains("text/html"))
    {
        return Redirect::temporary("/ui/").into_response();
    }
    let version = env!("CARGO_PKG_VERSION");
    format!("Velodrome {version} is healthy. Dashboard: /ui/  API: /docs  Metrics: /metrics\n")
        .into_response()
}

/// The fallback for client-side routes, so that deep links into the dashboard work.
async fn index() -> Html<&'static [u8]> {
    Html(include_bytes!("../../../dashboard/dist/index.html"))
}

async fn add_security_headers(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    let policy = HeaderValue::from_static(DASHBOARD_POLICY);
    headers.insert(header::CONTENT_SECURITY_POLICY, policy);
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-cache"));
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    response
}

pub(crate) async fn not_found(request: Request) -> Problem {
    let path = request.uri().path();
    Problem::not_found(format!("No route matches {path}: /docs lists all routes"))
}

pub(crate) async fn method_not_allowed(request: Request) -> Problem {
    let (method, path) = (request.method(), request.uri().path());
    let text = format!("{path} does not support {method}: /docs lists all routes");
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, text)
}
