//! The configuration file, in TOML or JSON, flattened to a list of keys. Nested keys are prefixed
//! with their section, as in `cache.maxItems`.
//!
//! Every entry has its line number, for error messages. A duplicate key is an error.

use std::ops::Range;

use serde::Deserialize;
use serde::de::{MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;
use toml::de::{DeTable, DeValue};

use super::error::nearest;
use super::settings::{self, FILE_LEN_MAX};

/// One key of a file. Its value is in the same syntax as a flag's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The key as written.
    pub key: String,
    /// Scalars as text, lists joined by commas.
    pub text: String,
    /// Line of the key (TOML) or of its value (JSON), from 1.
    pub line: usize,
    /// The bytes of its value, not counting a byte-order mark.
    pub span: Range<usize>,
}

/// A line number and an error message.
pub(crate) type Problem = (usize, String);

/// Whether a file is JSON and not TOML. `text` has no byte-order mark.
pub(crate) fn is_json(path: &str, text: &str) -> bool {
    path.ends_with(".json") || text.trim_start().starts_with('{')
}

/// Parses the entries of a file.
pub(crate) fn entries(path: &str, text: &str) -> Result<Vec<Entry>, Vec<Problem>> {
    if text.len() > FILE_LEN_MAX {
        return Err(vec![(1, format!("the file is longer than {FILE_LEN_MAX} bytes"))]);
    }
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let mut file = Flattener { text, entries: Vec::new(), problems: Vec::new() };
    if is_json(path, text) {
        let members = serde_json::from_str(text)
            .map_err(|error| vec![(error.line().max(1), format!("invalid JSON: {error}"))])?;
        file.add_json(members, "");
    } else {
        let table = DeTable::parse(text).map_err(|error| {
            let line = file.line_at(error.span().map_or(0, |span| span.start));
            vec![(line, format!("invalid TOML: {}", error.message().replace('\n', ", ")))]
        })?;
        file.add_toml(table.get_ref(), "");
        file.entries.sort_by_key(|entry| entry.line);
        file.problems.sort();
    }
    if file.problems.is_empty() { Ok(file.entries) } else { Err(file.problems) }
}

/// The error message for an unknown configuration file key, suggesting a similar one.
pub(crate) fn unknown_key(key: &str) -> String {
    let keys: Vec<String> = settings::all().map(|(_, setting)| setting.file_key()).collect();
    match nearest(&key.replace('-', "_"), keys.iter().map(String::as_str)) {
        Some(suggestion) => format!("unknown key: did you mean {suggestion}?"),
        None => "unknown key: keys are the flags in velodrome --help, with _ instead of -".into(),
    }
}

/// Maximum nesting depth of sections in JSON.
const SECTIONS_MAX: usize = 8;

/// Collects the entries of a file. Every `section` ends with a dot, unless it is empty.
struct Flattener<'a> {
    text: &'a str,
    entries: Vec<Entry>,
    problems: Vec<Problem>,
}

impl Flattener<'_> {
    fn add_toml(&mut self, table: &DeTable<'_>, section: &str) {
        for (name, value) in table {
            let key = format!("{section}{}", name.get_ref());
            match value.get_ref() {
                DeValue::Table(table) => self.add_toml(table, &format!("{key}.")),
                scalar => self.add(key, name.span().start, value.span(), toml_text(scalar)),
            }
        }
    }

    fn add_json(&mut self, members: Members<'_>, section: &str) {
        for (name, raw) in members.0 {
            let (key, raw) = (format!("{section}{name}"), raw.get());
            let is_section = raw.starts_with('{') && section.matches('.').count() < SECTIONS_MAX;
            if is_section && let Ok(members) = serde_json::from_str(raw) {
                self.add_json(members, &format!("{key}."));
                continue;
            }
            let text = match serde_json::from_str(raw).unwrap_or_default() {
                _ if self.entries.iter().any(|entry| entry.key == key) => {
                    Err("this key appears twice")
                }
                // It keeps the setting's default.
                Value::Null => continue,
                value if section.is_empty() => json_text(&value),
                // No setting takes a list of objects, but a foreign file may contain one. Keep it as an
                // entry, so that it is reported as ignored instead of failing the whole file.
                value => Ok(json_text(&value).unwrap_or_else(|_| raw.into())),
            };
            let start = raw.as_ptr() as usize - self.text.as_ptr() as usize;
            self.add(key, start, start..start + raw.len(), text);
        }
    }

    fn add(&mut self, key: String, offset: usize, span: Range<usize>, text: Result<String, &str>) {
        let line = self.line_at(offset);
        match text {
            Ok(text) => self.entries.push(Entry { key, text, line, span }),
            Err(reason) => self.problems.push((line, format!("{key}: {reason}"))),
        }
    }

    fn line_at(&self, offset: usize) -> usize {
        1 + memchr::memchr_iter(b'\n', &self.text.as_bytes()[..offset.min(self.text.len())]).count()
    }
}

const SCALAR: &str = "expected a string, a number, a boolean, or a list of those";

/// Converts a TOML value to flag syntax: a scalar as text, a list joined by commas.
fn toml_text(value: &DeValue<'_>) -> Result<String, &'static str> {
    match value {
        DeValue::String(text) => Ok(text.to_string()),
        DeValue::Integer(number) if number.radix() == 10 => {
            Ok(number.as_str().replace('_', "").trim_start_matches('+').to_string())
        }
        // Permissions are read as octal digits.
        DeValue::Integer(number) if number.radix() == 8 => Ok(format!("0o{}", number.as_str())),
        DeValue::Integer(number) => {
            let number = u64::from_str_radix(&number.as_str().replace('_', ""), number.radix());
            number.map(|number| number.to_string()).map_err(|_| SCALAR)
        }
        DeValue::Float(number) => Ok(number.as_str().to_string()),
        DeValue::Boolean(flag) => Ok(flag.to_string()),
        DeValue::Array(items) if !items.iter().any(|item| item.get_ref().is_array()) => {
            let texts = items.iter().map(|item| toml_text(item.get_ref()));
            Ok(texts.collect::<Result<Vec<_>, _>>()?.join(","))
        }
        DeValue::Array(_) | DeValue::Datetime(_) | DeValue::Table(_) => Err(SCALAR),
    }
}

/// Converts a JSON value likewise.
fn json_text(value: &Value) -> Result<String, &'static str> {
    match value {
        Value::Bool(_) | Value::Number(_) => Ok(value.to_string()),
        Value::String(text) => Ok(text.clone()),
        Value::Array(items) if !items.iter().any(Value::is_array) => {
            Ok(items.iter().map(json_text).collect::<Result<Vec<_>, _>>()?.join(","))
        }
        Value::Array(_) | Value::Object(_) | Value::Null => Err(SCALAR),
    }
}

/// The members of a JSON object in order. The values stay unparsed, so their position is known.
struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Reader;
        impl<'de> Visitor<'de> for Reader {
            type Value = Members<'de>;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("an object of settings")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut members = Vec::new();
                while let Some(member) = map.next_entry::<String, &'de RawValue>()? {
                    members.push(member);
                }
                Ok(Members(members))
            }
        }
        deserializer.deserialize_map(Reader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(path: &str, text: &str, expected: &[(&str, &str, usize)]) {
        let found = entries(path, text).unwrap();
        let found: Vec<_> =
            found.iter().map(|e| (e.key.as_str(), e.text.as_str(), e.line)).collect();
        assert_eq!(found, expected, "{path}");
    }

    fn check_rejected(path: &str, text: &str, line: usize, fragment: &str) {
        let problems = entries(path, text).unwrap_err();
        assert_eq!(problems[0].0, line, "{problems:?}");
        assert!(problems[0].1.contains(fragment), "{problems:?}");
    }

    #[test]
    fn toml_entries_have_lines() {
        let text = "# a node\nshards = 2\nbind = [\n  '127.0.0.1',\n  '::1',\n]\ninsecure = true\n\
                    max_items = 1_000_000\nmax_memory = '4gb'\n";
        check(
            "velodrome.toml",
            text,
            &[
                ("shards", "2", 2),
                ("bind", "127.0.0.1,::1", 3),
                ("insecure", "true", 7),
                ("max_items", "1000000", 8),
                ("max_memory", "4gb", 9),
            ],
        );
    }

    #[test]
    fn json_entries_have_lines() {
        let text = "{\n \"node_id\": \"a\",\n \"port\": \":8080\",\n\n \
                    \"peers\": [\"b:1\", \"c:2\"],\n \"max_items\": 10, \"x\": null\n}\n";
        let expected = [
            ("node_id", "a", 2),
            ("port", ":8080", 3),
            ("peers", "b:1,c:2", 5),
            ("max_items", "10", 6),
        ];
        check("node.json", text, &expected);
        check("node.conf", text, &expected);
    }

    #[test]
    fn nested_keys_are_prefixed_with_their_section() {
        let expected = [("shards", "2", 1), ("server.port", "1", 3), ("server.tls.on", "true", 4)];
        check("a.toml", "shards = 2\n[server]\nport = 1\ntls.on = true", &expected);
        let json = "{\"shards\": 2, \"server\":\n{\n\"port\": 1,\n\"tls\": {\"on\": true}}}";
        check("a.json", json, &expected);
        check("a.json", "{\"security\": {\"keys\": [{}]}}", &[("security.keys", "[{}]", 1)]);
    }

    #[test]
    fn errors_have_line_numbers() {
        check_rejected("a.toml", "shards = 2\nbind = \n", 2, "invalid TOML");
        check_rejected("a.toml", "shards = 2\nshards = 3\n", 2, "invalid TOML");
        check_rejected("a.toml", "x = 1\nday = 2020-01-01\n", 2, "expected a string");
        check_rejected("a.json", "{\n\"shards\": 2,\n}", 3, "invalid JSON");
        check_rejected("a.json", "{\n\"shards\": 2,\n\"shards\": 3}", 3, "appears twice");
        check_rejected("a.json", "{\n\"peers\": [{}]}", 2, "expected a string");
        check_rejected("a.json", "[1]", 1, "invalid JSON");
    }
}
