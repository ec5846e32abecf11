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

    pub(crate) fn forbidden(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, detail)
    }

    pub(crate) fn not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, detail)
    }

    pub(crate) fn key_not_found(key: &str) -> Self {
        Self::not_found("Key not found").with_key(key)
    }

    pub(crate) fn unavailable(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, detail).retry_after(1)
    }

    pub(crate) fn with_detail(self, detail: &str) -> Self {
        Self { detail: detail.into(), error: detail.into(), ..self }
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
        let failed = |why| Self::new(StatusCode::SERVICE_UNAVAILABLE, format!("{why}: {text}"));
        match code {
            "ERR" => Self::bad_request(text),
            "NOPERM" | "NOAUTH" => Self::forbidden(text),
            "LIMITED" => Self::new(StatusCode::TOO_MANY_REQUESTS, text).retry_after(1),
            "WRONGTYPE" => Self::new(StatusCode::CONFLICT, text),
            "OOM" | "MISCONF" => Self::new(StatusCode::INSUFFICIENT_STORAGE, text),
            "NOQUORUM" | "ISOLATED" | "UNCERTAIN" => failed("Failed to achieve write quorum"),
            "CLUSTERDOWN" => failed("No healthy nodes available"),
            "TRYAGAIN" | "BUSY" | "LOADING" | "NOREPLICAS" => Self::unavailable(text),
            _ => Self::bad_request(&*error),
        }
    }

    pub(crate) fn bad_reply() -> Self {
        Self::new(StatusCode::BAD_GATEWAY, "The command got no valid reply: see the server log")
    }

    pub(crate) fn disconnected() -> Self {
        let text = "The command's connection was closed, for example by CLIENT KILL; it may have been executed";
        Self::new(StatusCode::BAD_GATEWAY, text)
    }

    pub(crate) fn timed_out() -> Self {
        let text = "The command timed out; it may still be executed";
        Self::new(StatusCode::GATEWAY_TIMEOUT, text)
    }
}

impl IntoResponse for Problem {
    /// Returns a response without a body. It carries the problem to the outermost middleware in
    /// `guard`, which adds the request ID and renders it.
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::BAD_REQUEST);
        let mut response = status.into_response();
        let (headers, fixed) = (response.headers_mut(), HeaderValue::from_static);
        headers.insert(header::CONTENT_TYPE, fixed("application/problem+json"));
        if self.retry_after_s > 0 {
            headers.insert(header::RETRY_AFTER, self.retry_after_s.into());
        }
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, fixed("Bearer realm=\"velodrome\""));
        }
        response.extensions_mut().insert(self);
        response
    }
}
