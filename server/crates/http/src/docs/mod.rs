//! API documentation: `/openapi.json` and the HTML page at `/docs`.
//!
//! Both are generated from the handlers' `utoipa` attributes, so new routes appear automatically. A
//! route's curl example includes the required fields and those with an `example`. The `web` test suite
//! runs every example.

mod curl;
mod openapi;
mod page;
mod route;
mod schema;

use std::future::ready;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::header;
use axum::response::Html;
use axum::routing::get;
use utoipa::openapi::OpenApi;

use crate::AppState;
use crate::docs::curl::Curl;

pub(super) fn routes(mut description: OpenApi) -> Router<AppState> {
    openapi::complete(&mut description);
    let json = description.to_json().unwrap_or_default();
    let describe = move || ready(([(header::CONTENT_TYPE, "application/json")], json));
    let description = Arc::new(serde_json::to_value(description).unwrap_or_default());
    let document = move |app: AppState, request: Request| {
        let page = page::html(&description, &Curl::new(&request, app.needs_password()));
        ready(([(header::CONTENT_SECURITY_POLICY, page::policy())], Html(page)))
    };
    Router::new().route("/openapi.json", get(describe)).route("/docs", get(document))
}
