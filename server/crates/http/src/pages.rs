//! Serves the dashboard at `/ui/`, the root page and the fallback errors.

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::get;
use include_dir::{Dir, include_dir};
use tower_http::compression::CompressionLayer;

use crate::AppState;
use crate::guard::header_text;
use crate::problem::Problem;

static DASHBOARD: Dir<'_> = include_dir!("$CARGO_MANIFEST_DIR/../../../dashboard/dist");

const CONTENT_TYPES: [(&str, &str); 4] = [
    (".css", "text/css"),
    (".html", "text/html; charset=utf-8"),
    (".js", "text/javascript"),
    (".svg", "image/svg+xml"),
];

/// The Content-Security-Policy: same-origin scripts and styles only, and no framing.
const DASHBOARD_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'";

pub(crate) fn routes() -> Router<AppState> {
    let dashboard = Router::new()
        .fallback(file)
        .layer((CompressionLayer::new(), from_fn(add_security_headers)));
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

/// A file of the dashboard. Other paths are client-side routes, which get its page so that deep links
/// work.
async fn file(uri: Uri) -> Response {
    let path = uri.path().trim_start_matches('/');
    let Some((file, content_type)) = DASHBOARD.get_file(path).zip(content_type(path)) else {
        return Html(include_str!("../../../../dashboard/dist/index.html")).into_response();
    };
    // An asset's name has a hash of its contents.
    let caching = if path.starts_with("assets/") {
        "public, max-age=31536000, immutable"
    } else {
        "no-cache"
    };
    let headers = [(header::CONTENT_TYPE, content_type), (header::CACHE_CONTROL, caching)];
    (headers, file.contents()).into_response()
}

fn content_type(path: &str) -> Option<&'static str> {
    CONTENT_TYPES.into_iter().find(|(ending, _)| path.ends_with(ending)).map(|(_, it)| it)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_has_a_content_type() {
        for file in DASHBOARD.files().chain(DASHBOARD.dirs().flat_map(Dir::files)) {
            assert!(content_type(file.path().to_str().unwrap()).is_some(), "{:?}", file.path());
        }
    }
}
