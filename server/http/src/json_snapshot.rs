//! Parses the JSON snapshots of legacy caches.
//!
//! Three layouts are supported: a map from keys to values, a map from keys to items with a value and an
//! optional expiry, and a list of items that include their keys. Any of them may be wrapped in a field
//! such as `items`.

use std::io;

use jiff::Timestamp;
use jiff::fmt::temporal::Pieces;
use serde_json::value::RawValue;

use crate::body::{AnyJson, Fields, part_as};

/// Maximum file size in bytes.
pub(crate) const LEN_MAX: u64 = 1 << 30;

/// Names of fields that may wrap the items.
const WRAPPERS: [&str; 4] = ["items", "entries", "data", "cache"];
/// Names of metadata fields that may accompany the wrapper.
const METADATA_FIELDS: [&str; 14] = [
    "version",
    "timestamp",
    "time",
    "savedat",
    "createdat",
    "count",
    "size",
    "stats",
    "metadata",
    "nodeid",
    "capacity",
    "maxsize",
    "format",
    "checksum",
];
const EXPIRIES: [&str; 8] = [
    "expiresat",
    "expireat",
    "expires",
    "expiry",
    "expiration",
    "expirytime",
    "expirationtime",
    "deadline",
];

/// An item from a JSON snapshot.
#[derive(Debug)]
pub(crate) struct JsonItem {
    pub(crate) key: String,
    pub(crate) value: AnyJson,
    /// The expiry time, as Unix time in milliseconds.
    pub(crate) expires_at_ms: Option<u64>,
}

/// Parses all items.
///
/// # Errors
/// Fails if the input is not JSON or has an unsupported layout.
pub(crate) fn read(bytes: &[u8], now_ms: u64) -> io::Result<Vec<JsonItem>> {
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    let all: &RawValue = serde_json::from_slice(bytes)?;
    let all = unwrap(all).unwrap_or(all);
    if let Some(list) = part_as::<Vec<&RawValue>>(all) {
        let items = list.into_iter().map(|item| {
            let fields = part_as::<Fields<'_>>(item)?;
            let key = part_as::<String>(field(&fields, &["key"])?)?;
            item_of(key, &fields, now_ms)
        });
        return items.collect::<Option<_>>().ok_or(io::ErrorKind::InvalidData.into());
    }
    let map = part_as::<Fields<'_>>(all).ok_or(io::ErrorKind::InvalidData)?;
    // A plain value may also have a `value` field, so treat entries as items only if all have one.
    let items = map.iter().map(|(key, item)| item_of(key.clone(), &part_as(item)?, now_ms));
    if let Some(items) = items.collect::<Option<Vec<_>>>() {
        return Ok(items);
    }
    let plain = map.into_iter().map(|(key, value)| {
        let value = part_as(value).ok_or(io::ErrorKind::InvalidData)?;
        Ok(JsonItem { key, value, expires_at_ms: None })
    });
    plain.collect()
}

/// Returns the contents of the wrapper field, if there is one.
fn unwrap(all: &RawValue) -> Option<&RawValue> {
    let fields = part_as::<Fields<'_>>(all)?;
    let inner = field(&fields, &WRAPPERS)?;
    let is_wrapper = fields
        .keys()
        .map(|name| normalise(name))
        .all(|name| WRAPPERS.contains(&&*name) || METADATA_FIELDS.contains(&&*name));
    (is_wrapper && inner.get().starts_with(['{', '['])).then_some(inner)
}

fn normalise(name: &str) -> String {
    name.to_ascii_lowercase().replace(['_', '-'], "")
}

fn field<'a>(fields: &Fields<'a>, names: &[&str]) -> Option<&'a RawValue> {
    fields.iter().find(|(name, _)| names.contains(&&*normalise(name))).map(|(_, value)| *value)
}

fn item_of(key: String, fields: &Fields<'_>, now_ms: u64) -> Option<JsonItem> {
    let value = part_as(field(fields, &["value"])?)?;
    let from_now = |names: &[&str], unit_ms: f64| {
        let span = part_as::<f64>(field(fields, names)?).filter(|span| *span > 0.0)?;
        Some(now_ms.saturating_add((span * unit_ms) as u64))
    };
    let expires_at_ms = match field(fields, &EXPIRIES) {
        Some(expiry) => expires_at_ms(expiry, now_ms)?,
        None => from_now(&["ttlms"], 1.0).or_else(|| from_now(&["ttl"], 1000.0)),
    };
    Some(JsonItem { key, value, expires_at_ms })
}

/// Parses an expiry: Unix time in seconds, milliseconds, microseconds or nanoseconds, a TTL in seconds,
/// or an RFC 3339 date. Returns `Some(None)` for no expiry and `None` for an invalid one.
fn expires_at_ms(expiry: &RawValue, now_ms: u64) -> Option<Option<u64>> {
    let number = match part_as::<String>(expiry).as_deref().map(str::trim) {
        Some("") => 0.0,
        // Not a `Timestamp`, which ends before 9999-12-31, a common way to write "never".
        Some(text)
            if let Ok(pieces) = Pieces::parse(text)
                && let Some((time, offset)) = pieces.time().zip(pieces.to_numeric_offset()) =>
        {
            let epoch = offset.to_datetime(Timestamp::UNIX_EPOCH);
            let at_ms = pieces.date().to_datetime(time).duration_since(epoch).as_millis();
            // Go's zero time is in year 1, and means no expiry.
            return Some((pieces.date().year() > 1).then_some(at_ms.max(1) as u64));
        }
        Some(text) => text.parse().ok()?,
        None => part_as::<Option<f64>>(expiry)?.unwrap_or(0.0),
    };
    Some(match number {
        ..=0.0 => None,
        ..1e9 => Some(now_ms + (number * 1000.0) as u64),
        ..1e11 => Some((number * 1000.0) as u64),
        ..1e14 => Some(number as u64),
        ..1e17 => Some((number / 1e3) as u64),
        _ => Some((number / 1e6) as u64),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_700_000_000_000;

    fn shown(json: &str) -> Vec<String> {
        let items = read(json.as_bytes(), NOW_MS).unwrap_or_else(|error| panic!("{json}: {error}"));
        let items = items.iter().map(|JsonItem { key, value, expires_at_ms }| {
            format!("{key}={} {}", value.get(), expires_at_ms.unwrap_or(0))
        });
        items.collect()
    }

    #[test]
    fn all_layouts_are_parsed() {
        for (json, items) in [
            (r#"{"a": 1, "b": {"value": 2}}"#, vec!["a=1 0", r#"b={"value": 2} 0"#]),
            (r#"{"a": {"value": 1, "expiresAt": 1700000060}}"#, vec!["a=1 1700000060000"]),
            (
                r#"{"a": {"Value": "x", "Expiration": 1700000060000000000}}"#,
                vec![r#"a="x" 1700000060000"#],
            ),
            (r#"{"a": {"value": 1, "expiry": "2023-11-14T22:14:20Z"}}"#, vec!["a=1 1700000060000"]),
            (
                r#"{"a": {"value": 1, "expiry": "2023-11-14T23:14:20.5+01:00"}}"#,
                vec!["a=1 1700000060500"],
            ),
            (
                r#"{"a": {"value": 1, "expiry": "9999-12-31T23:59:59Z"}}"#,
                vec!["a=1 253402300799000"],
            ),
            (r#"{"a": {"value": 1, "expires_at": "0001-01-01T00:00:00Z"}}"#, vec!["a=1 0"]),
            (r#"{"a": {"value": 1, "expiry": null}}"#, vec!["a=1 0"]),
            (r#"[{"key": "a", "value": 1, "ttl": 60}]"#, vec!["a=1 1700000060000"]),
            (r#"{"version": 1, "items": [{"key": "a", "value": [1]}]}"#, vec!["a=[1] 0"]),
            (r#"{"cache": {"a": {"value": 1, "ttlMs": 5}}}"#, vec!["a=1 1700000000005"]),
            (
                r#"[{"key": "a", "value": 1, "ttl": 9223372036854775807}]"#,
                vec!["a=1 18446744073709551615"],
            ),
            (r#"{"data": {"x": 1}, "user": "bob"}"#, vec![r#"data={"x": 1} 0"#, r#"user="bob" 0"#]),
            ("{}", vec![]),
        ] {
            assert_eq!(shown(json), items, "{json}");
        }
    }

    #[test]
    fn other_input_is_rejected() {
        for json in ["", "5", "[1]", r#"[{"value": 1}]"#, "{", "REDIS0011"] {
            assert!(read(json.as_bytes(), NOW_MS).is_err(), "{json}");
        }
    }
}
