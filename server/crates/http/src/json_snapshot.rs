//! Parses the JSON snapshots of legacy caches.
//!
//! Three layouts are supported: a map from keys to values, a map from keys to items with a value and an
//! optional expiry, and a list of items that include their keys. Any of them may be wrapped in a field
//! such as `items`.

use std::collections::BTreeSet;

use jiff::Timestamp;
use jiff::fmt::temporal::Pieces;
use serde_json::value::RawValue;
use velodrome_config::size::parse_ms;

use crate::text::folded;
use crate::value::{AnyJson, Fields, part_as};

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
/// Names of TTL fields by precedence, each with its unit in milliseconds.
const TTLS: [(&str, u64); 4] =
    [("ttlms", 1), ("ttl", 1000), ("ttlseconds", 1000), ("expiresin", 1000)];

/// An item from a JSON snapshot.
#[derive(Debug)]
pub(crate) struct JsonItem {
    pub(crate) key: String,
    pub(crate) value: AnyJson,
    /// The expiry time, as Unix time in milliseconds.
    pub(crate) expires_at_ms: Option<u64>,
}

/// A part of the file that cannot be loaded, and why.
struct Invalid<'a>(&'a RawValue, String);

/// Parses all items.
///
/// # Errors
/// Gives the cause and its position if the input is not JSON, or if any item is invalid.
pub(crate) fn read(text: &[u8], now_ms: u64) -> Result<Vec<JsonItem>, String> {
    let all = serde_json::from_slice(text).map_err(|error| format!("invalid JSON: {error}"))?;
    items_of(all, now_ms).map_err(|Invalid(part, cause)| {
        let before = &text[..part.get().as_ptr().addr() - text.as_ptr().addr()];
        let lines = || before.rsplit(|byte| *byte == b'\n');
        let (line, column) = (lines().count(), lines().next().map_or(0, <[u8]>::len) + 1);
        format!("at line {line} column {column}, {cause}")
    })
}

fn items_of(all: &RawValue, now_ms: u64) -> Result<Vec<JsonItem>, Invalid<'_>> {
    let all = unwrap(all)?.unwrap_or(all);
    if let Some(list) = part_as::<Vec<&RawValue>>(all) {
        let read = |entry| {
            let fields = part_as::<Fields<'_>>(entry).unwrap_or_default();
            let key = field(&fields, &["key"]).and_then(part_as::<String>);
            let missing = || Invalid(entry, "an item needs a string as its 'key'".to_owned());
            item_of(key.ok_or_else(missing)?, entry, now_ms)
        };
        return list.into_iter().map(read).collect();
    }
    let map = part_as::<Fields<'_>>(all);
    let map = map.ok_or_else(|| Invalid(all, "expected an object with valid names".to_owned()))?;
    let has_items = has_items(&map);
    let read = |(key, entry)| match has_items {
        true => item_of(key, entry, now_ms),
        false => Ok(JsonItem { value: value_of(&key, entry)?, key, expires_at_ms: None }),
    };
    map.into_iter().map(read).collect()
}

/// Returns the contents of the wrapper field, if there is one.
fn unwrap(all: &RawValue) -> Result<Option<&RawValue>, Invalid<'_>> {
    let mut fields = part_as::<Fields<'_>>(all).unwrap_or_default();
    let is_wrapper = |(name, inner): &(&String, &&RawValue)| {
        WRAPPERS.contains(&&*folded(name))
            && inner.get().starts_with(['{', '['])
            && !is_item_with_expiry(inner)
    };
    let Some((name, &inner)) = fields.iter().find(is_wrapper) else { return Ok(None) };
    let name = name.clone();
    fields.retain(|other, _| *other != name && !METADATA_FIELDS.contains(&&*folded(other)));
    match fields.pop_first() {
        None => Ok(Some(inner)),
        Some((other, value)) if wraps_items(inner) => Err(Invalid(
            value,
            format!("the field {other:?} beside {name:?} is unknown: remove it"),
        )),
        Some(_) => Ok(None),
    }
}

/// Whether this is a list or map of items, and so hardly the value of one key.
fn wraps_items(inner: &RawValue) -> bool {
    let is_listed_item = |fields: &Fields<'_>| has(fields, &["key"]) && has(fields, &["value"]);
    match part_as::<Vec<&RawValue>>(inner) {
        Some(list) => list.into_iter().filter_map(part_as).any(|it| is_listed_item(&it)),
        None => {
            part_as::<Fields<'_>>(inner).unwrap_or_default().into_values().any(is_item_with_expiry)
        }
    }
}

fn is_item_with_expiry(entry: &RawValue) -> bool {
    let fields = part_as::<Fields<'_>>(entry).unwrap_or_default();
    has(&fields, &["value"]) && fields.keys().any(|name| is_expiry(name))
}

/// Whether the entries of a map are items, or else plain values. A plain value may have a `value`
/// field and an item may lack one, so the majority decides.
fn has_items(map: &Fields<'_>) -> bool {
    let objects = || map.values().filter_map(|entry| part_as::<Fields<'_>>(entry));
    let (mut items, mut item_names) = (0, BTreeSet::new());
    for fields in objects().filter(|fields| has(fields, &["value"])) {
        items += 1;
        item_names.extend(fields.into_keys());
    }
    if items == 0 || items == map.len() {
        return items > 0;
    }
    // JavaScript leaves out a value that is undefined.
    let is_of_item = |name: &String| item_names.contains(name) || is_expiry(name);
    let votes = objects().filter(|fields| fields.keys().all(is_of_item)).count();
    let voters = map.values().filter(|entry| entry.get() != "null").count();
    // An expiry breaks a tie.
    2 * votes + usize::from(item_names.iter().any(|name| is_expiry(name))) > voters
}

fn is_expiry(name: &str) -> bool {
    let name = folded(name);
    EXPIRIES.contains(&&*name) || TTLS.iter().any(|(known, _)| *known == name)
}

fn field<'a>(fields: &Fields<'a>, names: &[&str]) -> Option<&'a RawValue> {
    fields.iter().find(|(name, _)| names.contains(&&*folded(name))).map(|(_, value)| *value)
}

fn has(fields: &Fields<'_>, names: &[&str]) -> bool {
    field(fields, names).is_some()
}

fn value_of<'a>(key: &str, value: &'a RawValue) -> Result<AnyJson, Invalid<'a>> {
    let cause = "has a lone surrogate or a number out of range, or is nested too deeply";
    part_as(value).ok_or_else(|| Invalid(value, format!("the value of {key:?} {cause}")))
}

fn item_of(key: String, entry: &RawValue, now_ms: u64) -> Result<JsonItem, Invalid<'_>> {
    let fields = part_as::<Fields<'_>>(entry).unwrap_or_default();
    let invalid = |part, cause| Invalid(part, format!("the item {key:?} {cause}"));
    let value = field(&fields, &["value"]);
    let value =
        value.ok_or_else(|| invalid(entry, "has no 'value': add one, or remove the item"))?;
    let expires_at_ms = match field(&fields, &EXPIRIES) {
        Some(expiry) => expires_at_ms(expiry, now_ms).ok_or_else(|| {
            invalid(expiry, "has an invalid expiry: expected Unix time, or a date with a time zone")
        })?,
        None => {
            let ttl_ms = ttl_ms(&fields).map_err(|ttl| invalid(ttl, "has an invalid TTL"))?;
            ttl_ms.map(|ttl_ms| now_ms.saturating_add(ttl_ms))
        }
    };
    Ok(JsonItem { value: value_of(&key, value)?, key, expires_at_ms })
}

/// An item's first positive TTL, or the field that is no duration.
fn ttl_ms<'a>(fields: &Fields<'a>) -> Result<Option<u64>, &'a RawValue> {
    for (name, unit_ms) in TTLS {
        let Some(ttl) = field(fields, &[name]) else { continue };
        let text = part_as::<String>(ttl).unwrap_or_else(|| ttl.get().to_owned());
        let ttl_ms = match text.trim().parse::<f64>() {
            Ok(number) => (number * unit_ms as f64).ceil() as u64,
            Err(_) if ["", "null"].contains(&text.trim()) => 0,
            Err(_) => parse_ms(text.trim(), unit_ms).map_err(|_| ttl)?,
        };
        if ttl_ms > 0 {
            return Ok(Some(ttl_ms));
        }
    }
    Ok(None)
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
            format!("{key}={} {}", value.0, expires_at_ms.unwrap_or(0))
        });
        items.collect()
    }

    #[test]
    fn all_layouts_are_parsed() {
        for (json, items) in [
            (r#"{"a": 1, "b": {"value": 2}}"#, vec!["a=1 0", r#"b={"value":2} 0"#]),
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
            (r#"{"data": {"x": 1}, "user": "bob"}"#, vec![r#"data={"x":1} 0"#, r#"user="bob" 0"#]),
            (r#"{"data": {"value": 1, "ttl": "2m"}}"#, vec!["data=1 1700000120000"]),
            (r#"{"a": {"value": 1, "ttlMs": null, "ttl": "60"}}"#, vec!["a=1 1700000060000"]),
            (r#"{"a": {"value": 1, "ttl": -1}}"#, vec!["a=1 0"]),
            (r#"{"a": {"ttl": 5}}"#, vec![r#"a={"ttl":5} 0"#]),
            (
                r#"{"a": 1, "b": 2, "c": {"value": 3, "ttl": 4}}"#,
                vec!["a=1 0", "b=2 0", r#"c={"value":3,"ttl":4} 0"#],
            ),
            ("{}", vec![]),
        ] {
            assert_eq!(shown(json), items, "{json}");
        }
    }

    #[test]
    fn an_odd_item_is_named_with_its_position() {
        let item = r#""a": {"value": 1, "expiresAt": 1700000060}"#;
        for (odd, part) in [
            (r#""b": {"expiresAt": 1700000060}"#, r#"column 6, the item "b" has no 'value'"#),
            (r#""b": {}, "c": {}"#, r#"column 6, the item "b" has no 'value'"#),
            (r#""b": null"#, r#"column 6, the item "b" has no 'value'"#),
            (r#""b": "text""#, r#"column 6, the item "b" has no 'value'"#),
            (r#""b": {"value": 1, "expiry": "2031-01-01T00:00"}"#, "a date with a time zone"),
            (
                r#""b": {"value": 1, "ttl": "soon"}"#,
                r#"column 26, the item "b" has an invalid TTL"#,
            ),
            (r#""b": {"value": 1e999}"#, r#"the value of "b" has"#),
            (r#""b": {"value": NaN}"#, "invalid JSON"),
        ] {
            for json in
                [format!("{{{item},\n{odd}}}"), format!("{{\"cache\": {{{item},\n{odd}}}}}")]
            {
                let error = read(json.as_bytes(), NOW_MS).expect_err(&json);
                assert!(error.contains("at line 2 ") && error.contains(part), "{json}: {error}");
            }
        }
        for (json, part) in [
            (r#"{"a": {"value": 1}, "b": {}}"#, r#"the item "b" has no 'value'"#),
            (r#"[{"key": "a", "value": 1}, {"key": "b"}]"#, r#"column 28, the item "b" has no"#),
            (r#"{"items": [{"key": "a", "value": 1}], "host": "x"}"#, r#"the field "host" beside"#),
        ] {
            let error = read(json.as_bytes(), NOW_MS).expect_err(json);
            assert!(error.contains(part), "{json}: {error}");
        }
    }

    #[test]
    fn other_input_is_rejected() {
        for json in ["", "5", "[1]", r#"[{"value": 1}]"#, "{", "REDIS0011"] {
            assert!(read(json.as_bytes(), NOW_MS).is_err(), "{json}");
        }
    }
}
