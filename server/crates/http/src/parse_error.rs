//! Rewrites serde errors about a body or a query in JSON terms.
//!
//! serde's messages name Rust types, and its errors expose only their text. This module therefore
//! matches on that text; the tests fail if the wording changes.

use std::fmt::Display;

use serde_json::error::Category;
use serde_path_to_error::{Error, Path};

use crate::problem::Problem;

pub(crate) fn in_body(error: Error<serde_json::Error>) -> Problem {
    if !error.inner().is_data() {
        return in_syntax(error.into_inner());
    }
    let message = error.inner().to_string();
    let message = message.rsplit_once(" at line ").map_or(&*message, |(message, _)| message);
    at_path(error.path(), "body", message)
}

pub(crate) fn in_syntax(error: serde_json::Error) -> Problem {
    Problem::bad_request(match error.classify() {
        Category::Eof => "The JSON is truncated: close all quotes and brackets".to_owned(),
        _ => format!("Invalid JSON: {error}")
            .replace("expected ident", "expected true, false, null or a string in quotes"),
    })
}

pub(crate) fn in_query(error: Error<impl Display>) -> Problem {
    at_path(error.path(), "query", &error.inner().to_string())
}

fn at_path(path: &Path, part: &str, message: &str) -> Problem {
    Problem::bad_request(match path.iter().next() {
        Some(_) => format!("'{path}' in the {part} {}", describe(message)),
        None => format!("The {part} {}", describe(message)),
    })
}

/// Converts serde's message to the predicate of a sentence about the field.
fn describe(message: &str) -> String {
    let message = message.replace('`', "'");
    if let Some(name) = message.strip_prefix("missing field ") {
        return format!("needs {name}: /docs has an example");
    }
    if let Some(name) = message.strip_prefix("duplicate field ") {
        return format!("has {name} twice: send it once");
    }
    if let Some((_, expected)) = message.rsplit_once(", expected ") {
        return format!("must be {}", json_type(expected));
    }
    match &*message {
        "invalid digit found in string" | "cannot parse integer from empty string" => {
            "must be an integer, written in digits only"
        }
        "provided string was not 'true' or 'false'" => "must be true or false",
        "number too large to fit in target type" | "number out of range" => {
            "has a number that is too large"
        }
        "recursion limit exceeded" => "is nested too deeply: send it as a string",
        _ if message.ends_with("hex escape") => {
            r"has a lone surrogate: complete its pair of \u escapes"
        }
        _ => "is not valid: /docs has an example",
    }
    .to_owned()
}

fn json_type(expected: &str) -> &str {
    match expected {
        "u8" => "an integer from 0 to 255",
        "u16" => "an integer from 0 to 65535",
        "u32" => "an integer from 0 to 4294967295",
        "u64" | "usize" => "an integer from 0 to 2^64 - 1",
        "i64" => "an integer from -2^63 to 2^63 - 1",
        "f32" | "f64" => "a number",
        "a boolean" => "true or false",
        "a string" => "a string",
        "a sequence" => "an array",
        _ if expected == "a map" || expected.starts_with("struct ") => "an object",
        // serde's list of allowed enum values.
        _ if expected.ends_with('\'') => expected,
        _ => "of another type: /docs has an example",
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use crate::body::parse;
    use crate::value::AnyJson;

    #[derive(Deserialize)]
    #[expect(dead_code, reason = "only the errors are inspected")]
    struct Order {
        count: u16,
        parts: Option<Vec<Order>>,
        side: Option<Side>,
        pair: Option<(u8, u8)>,
        value: Option<AnyJson>,
    }

    #[derive(Deserialize)]
    enum Side {
        Left,
        Right,
    }

    #[test]
    fn errors_give_the_field_path_and_json_types() {
        let deep = format!(r#"{{"value": {}{}}}"#, "[".repeat(200), "]".repeat(200));
        for (json, part) in [
            ("{}", "The body needs 'count'"),
            (r#"{"count": 1, "count": 1}"#, "The body has 'count' twice"),
            (r#"{"count": -1}"#, "'count' in the body must be an integer from 0 to 65535"),
            (r#"{"count": ", expected f64 at line 1"}"#, "must be an integer"),
            (r#"{"parts": {}}"#, "'parts' in the body must be an array"),
            (r#"{"parts": [1]}"#, "'parts[0]' in the body must be an object"),
            (r#"{"parts": [{}]}"#, "'parts[0]' in the body needs 'count'"),
            (r#"{"side": "Up"}"#, "must be 'Left' or 'Right'"),
            (r#"{"pair": 1}"#, "must be of another type"),
            (r#"{"value": 1e999}"#, "too large"),
            (r#"{"value": "\ud83d"}"#, "lone surrogate"),
            (&deep, "nested too deeply"),
            (r#"{"value": text}"#, "a string in quotes at line 1 column 12"),
            (r#"{"count": 1"#, "is truncated"),
            (r#"{"count": 1} 2"#, "trailing characters"),
        ] {
            let problem = parse::<Order>(json.as_bytes()).err().expect(json);
            assert!(problem.detail.contains(part), "{json}: {}", problem.detail);
        }
    }
}
