//! Whether the body of a write is the value itself, or the envelope `{"value": …, "ttl": …}`.
//!
//! Most content types settle it. `text/plain` does not: `fetch` and .NET give that label to every
//! string, JSON included.

use axum::http::{HeaderMap, header};

use crate::body::names_in;
use crate::guard::header_text;
use crate::problem::Problem;
use crate::text::{folded, utf8_of};

/// The envelope's fields, folded.
const FIELDS: [&str; 3] = ["value", "ttl", "ttlms"];
const RAW_TYPES: [&str; 3] = ["application/octet-stream", "text/", "image/"];
/// What `fetch` sends if its body is an object.
const UNSERIALISED: &[u8] = b"[object Object]";

/// Whether the body is the value itself. Fails if it could be either.
pub(crate) fn is_raw(headers: &HeaderMap, body: &[u8]) -> Result<bool, Problem> {
    let kind = header_text(headers, header::CONTENT_TYPE).unwrap_or_default();
    match &*kind.split(';').next().unwrap_or_default().trim().to_ascii_lowercase() {
        "text/plain" | "text/json" => is_raw_text(&utf8_of(body)),
        kind if RAW_TYPES.iter().any(|raw| kind.starts_with(raw)) => Ok(true),
        _ if utf8_of(body).trim_ascii_start().starts_with(b"{") => Ok(false),
        _ => Err(Problem::bad_request(
            "The body must be a JSON object with a 'value'. To store it as it is, send Content-Type: \
             application/octet-stream",
        )),
    }
}

fn is_raw_text(text: &[u8]) -> Result<bool, Problem> {
    if text == UNSERIALISED {
        return Err(Problem::bad_request("The body is [object Object]: use JSON.stringify"));
    }
    let Some(inside) = text.trim_ascii_start().strip_prefix(b"{") else { return Ok(true) };
    let is_field = |name: &&String| FIELDS.contains(&&*folded(name));
    let Some(names) = names_in(text) else {
        // An envelope with invalid JSON gets the parser's error.
        let first = inside.split(|byte| *byte == b':').next().unwrap_or_default().trim_ascii();
        return Ok(!is_field(&&String::from_utf8_lossy(first).replace(['"', '\''], "")));
    };
    match (names.iter().find(is_field), names.iter().find(|name| !is_field(name))) {
        (_, None) => Ok(false),
        (None, Some(_)) => Ok(true),
        (Some(field), Some(other)) => Err(Problem::bad_request(format!(
            "The body is labelled as text, and has both '{field}' and '{other}': send Content-Type: \
             application/json to store its 'value', or application/octet-stream to store all of it"
        ))),
    }
}
