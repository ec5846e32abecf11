//! Error responses in the `application/problem+json` format (RFC 9457).
//!
//! `error` duplicates `detail` for legacy clients.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use utoipa::ToSchema;

/// Why a request failed, and how to fix it.
// Uses `Box<str>` to stay small, because it is the error type of every handler's `Result`.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Problem {
    #[serde(rename = "type")]
    kind: &'static str,
    title: &'static str,
    pub(crate) status: u16,
    pub(crate) detail: Box<str>,
    error: Box<str>,
    /// Also sent in the `X-Request-Id` header, and included in server log entries for the request.
    pub(crate) request_id: Box<str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Box<str>>,
    /// The key's current version, if a precondition failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<Box<str>>,
    /// The `Retry-After` value; 0 omits the header.
    #[serde(skip)]
    retry_after_s: u16,
}

impl Problem {
    pub(crate) fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        let detail: Box<str> = detail.into().into();
        Self {
            kind: "about:blank",
            title: status.canonical_reason().unwrap_or("Error"),
            status: status.as_u16(),
            error: detail.clone(),
            detail,
            request_id: Box::default(),
            key: None,
            version: None,
            retry_after_s: 0,
        }
    }

    pub(crate) fn bad_request(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail)
    }

    pub(crate) fn key_not_found(key: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, "Key not found").with_key(key)
    }

    /// A 501 Not Implemented problem.
    pub(crate) fn not_implemented(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, detail)
    }

    pub(crate) fn with_key(self, key: &str) -> Self {
        Self { key: Some(key.into()), ..self }
    }

    pub(crate) fn with_version(self, version: Option<String>) -> Self {
        Self { version: version.map(Into::into), ..self }
    }

    /// The key's current version, if a precondition failed.
    pub(crate) fn version(&self) -> Option<String> {
        self.version.as_deref().map(str::to_owned)
    }

    pub(crate) fn retry_after(self, seconds: u16) -> Self {
        Self { retry_after_s: seconds, ..self }
    }

    /// Maps a RESP error to an HTTP status by its error code.
    pub(crate) fn from_resp_error(error: &[u8]) -> Self {
        let error = String::from_utf8_lossy(error);
        let (code, text) = error.split_once(' ').unwrap_or(("ERR", &error));
        match code {
            "ERR" => Self::bad_request(text),
            "NOPERM" | "NOAUTH" => Self::new(StatusCode::FORBIDDEN, text),
            "LIMITED" => Self::new(StatusCode::TOO_MANY_REQUESTS, text).retry_after(1),
            "WRONGTYPE" => Self::new(StatusCode::CONFLICT, text),
            "OOM" | "MISCONF" => Self::new(StatusCode::INSUFFICIENT_STORAGE, text),
            "NOQUORUM" | "ISOLATED" | "UNCERTAIN" => Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("Failed to achieve write quorum: {text}"),
            ),
            "CLUSTERDOWN" => Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("No healthy nodes available: {text}"),
            ),
            "TRYAGAIN" | "BUSY" | "LOADING" => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, text).retry_after(1)
            }
            _ => Self::bad_request(&*error),
        }
    }

    pub(crate) fn bad_reply() -> Self {
        Self::new(StatusCode::BAD_GATEWAY, "The command got no valid reply: see the server log")
    }

    pub(crate) fn timed_out() -> Self {
        let text = "The command timed out; it may still be executed";
        Self::new(StatusCode::GATEWAY_TIMEOUT, text)
    }

    pub(crate) fn reply_too_large() -> Self {
        let text = "The reply is too large for HTTP: read it over the Redis protocol";
        Self::new(StatusCode::INSUFFICIENT_STORAGE, text)
    }

    /// Renders the response. Call this after setting the request ID.
    pub(crate) fn respond(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::BAD_REQUEST);
        let body = serde_json::to_vec(&self).unwrap_or_default();
        let mut response = (status, body).into_response();
        let kind = HeaderValue::from_static("application/problem+json");
        response.headers_mut().insert(header::CONTENT_TYPE, kind);
        if self.retry_after_s > 0 {
            response.headers_mut().insert(header::RETRY_AFTER, self.retry_after_s.into());
        }
        if status == StatusCode::UNAUTHORIZED {
            let scheme = HeaderValue::from_static("Bearer realm=\"velodrome\"");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, scheme);
        }
        response
    }
}

impl IntoResponse for Problem {
    /// Returns an empty response that carries the problem to the outermost middleware in `guard`, which
    /// adds the request ID and renders it.
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::BAD_REQUEST);
        let mut response = status.into_response();
        response.extensions_mut().insert(self);
        response
    }
}
