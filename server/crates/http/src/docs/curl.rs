//! Generates example curl commands that can be pasted into a shell.

use axum::extract::Request;
use axum::http::header;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::docs::route::Route;
use crate::docs::schema::Field;
use crate::guard::header_text;
use crate::listener::Peer;

/// The maximum length of a DNS name plus a port.
const HOST_LEN_MAX: usize = 259;
const ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b':').remove(b'*').remove(b'-').remove(b'.').remove(b'_');

/// The origin and authentication used in the examples.
pub(super) struct Curl {
    origin: String,
    needs_password: bool,
}

impl Curl {
    /// Takes the address from the request for the page, which may have come through a proxy.
    pub(super) fn new(request: &Request, needs_password: bool) -> Self {
        let is_encrypted = request.extensions().get::<Peer>().is_some_and(|peer| peer.is_encrypted)
            || header_text(request.headers(), "x-forwarded-proto") == Some("https");
        let scheme = if is_encrypted { "https" } else { "http" };
        let host = header_text(request.headers(), header::HOST);
        let host = host.filter(|host| host.len() <= HOST_LEN_MAX).unwrap_or("HOST");
        Self { origin: format!("{scheme}://{host}"), needs_password }
    }

    pub(super) fn line(&self, route: &Route<'_>) -> String {
        let url = self.url(route);
        let body = route.body().map(|body| body.example("value").to_string());
        let mut args = vec!["curl"];
        if route.is_stream() {
            args.push("--no-buffer");
        }
        if route.method != "GET" {
            args.extend(["-X", route.method]);
        }
        args.push(&url);
        if self.needs_password {
            args.extend(["-H", "Authorization: Bearer PASSWORD"]);
        }
        if let Some(body) = &body {
            args.extend(["-d", body]);
        }
        args.into_iter().map(quoted).collect::<Vec<_>>().join(" ")
    }

    fn url(&self, route: &Route<'_>) -> String {
        let mut path = route.path.to_owned();
        for Field { name, schema, .. } in route.parameters("path") {
            // Numeric path parameters are IDs, so show a placeholder instead of an example.
            let example = Some(schema.example(name)).filter(Value::is_string);
            let example = example.map_or_else(|| name.to_ascii_uppercase(), |it| encoded(&it));
            path = path.replace(&format!("{{{name}}}"), &example);
        }
        for (name, example) in route.parameters("query").iter().filter_map(Field::example) {
            let before = if path.contains('?') { '&' } else { '?' };
            path += &format!("{before}{name}={}", encoded(&example));
        }
        format!("{}{path}", self.origin)
    }
}

fn encoded(value: &Value) -> String {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    utf8_percent_encode(&text, ENCODED).to_string()
}

fn quoted(word: &str) -> String {
    match word.chars().all(|ch| ch.is_ascii_alphanumeric() || "-_.:/".contains(ch)) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}
