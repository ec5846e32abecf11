//! TTL parameters: `ttl` is in seconds, as in other caches, and `ttlMs` is in milliseconds.

use serde::Deserialize;
use serde_json::Value as JsonValue;
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{ObjectBuilder, OneOfBuilder, Schema, Type};
use utoipa::{PartialSchema, ToSchema};
use velodrome_config::size::parse_ms;

use crate::problem::Problem;

/// A `ttl` above ten years was probably meant as milliseconds.
const TTL_S_MAX: f64 = 3653.0 * 86_400.0;

/// A duration: `90`, `1.5`, or a string such as `"90"` or `"2h"`.
#[derive(Deserialize)]
#[serde(transparent)]
pub(crate) struct Span(JsonValue);

impl PartialSchema for Span {
    fn schema() -> RefOr<Schema> {
        let number = ObjectBuilder::new().schema_type(Type::Number);
        let pattern = r"^ *(-1|[0-9]+(\.[0-9]+)?|[0-9]+ *(ms|s|m|h|d))? *$";
        let text = ObjectBuilder::new().schema_type(Type::String).pattern(Some(pattern));
        OneOfBuilder::new().item(number).item(text).into()
    }
}

impl ToSchema for Span {}

impl Span {
    fn is_number(&self) -> bool {
        let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        self.0.is_number() || self.0.as_str().is_some_and(is_digits)
    }

    /// Converts to milliseconds; `None` if empty. A number without a unit is multiplied by `unit_ms`.
    fn ms(&self, name: &str, unit_ms: u32) -> Result<Option<i64>, Problem> {
        let text = match &self.0 {
            JsonValue::String(text) => text.trim().to_owned(),
            other => other.to_string(),
        };
        if text.is_empty() {
            return Ok(None);
        }
        let number = text.parse().ok().filter(|number: &f64| number.is_finite());
        match number {
            Some(-1.0) => Ok(Some(-1)),
            Some(0.0) => Ok(Some(0)),
            Some(number) if number < 0.0 => {
                let unit = if unit_ms == 1 { "milliseconds" } else { "seconds" };
                let text = format!("{name} must be a number of {unit}, or -1 for never");
                Err(Problem::bad_request(text))
            }
            Some(number) if unit_ms > 1 && number > TTL_S_MAX => {
                Err(Problem::bad_request(format!(
                    "{name} is in seconds, and {text} seconds is more than ten years. For \
                 milliseconds, use ttlMs; for no expiry, use -1"
                )))
            }
            Some(number) => Ok(Some(((number * f64::from(unit_ms)).round() as i64).max(1))),
            None => parse_ms(&text, unit_ms.into())
                .map(|span_ms| Some(span_ms as i64))
                .map_err(|error| Problem::bad_request(format!("{name}: {error}"))),
        }
    }
}

/// Returns the requested TTL in milliseconds: 0 for the node's default, -1 for no expiry, `None` if
/// neither parameter is given. `ttlMs` takes precedence, but `ttl` must still be a duration.
pub(crate) fn requested_ttl_ms(
    ttl: Option<Span>,
    ttl_ms: Option<Span>,
) -> Result<Option<i64>, Problem> {
    let precise = ttl_ms.map(|span| span.ms("ttlMs", 1)).transpose()?.flatten();
    match (precise, ttl) {
        (_, None) => Ok(precise),
        (None, Some(span)) => span.ms("ttl", 1000),
        // A response has both, so a client may send back a `ttl` of any size.
        (Some(_), Some(span)) if span.is_number() => Ok(precise),
        (Some(_), Some(span)) => span.ms("ttl", 1000).map(|_| precise),
    }
}

/// Converts to the `ttl` of responses: seconds, rounded up so that a live key reports at least 1; -1
/// for no expiry.
pub(crate) fn seconds(ttl_ms: i64) -> i64 {
    if ttl_ms < 0 { ttl_ms } else { (ttl_ms as u64).div_ceil(1000) as i64 }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_overridden_ttl_may_have_any_size_but_must_be_a_duration() {
        let beside_ms = |ttl| requested_ttl_ms(Some(Span(ttl)), Some(Span(json!(7)))).ok();
        for ttl in [json!(4_000_000_000_u64), json!("4000000000"), json!("2h"), json!("")] {
            assert_eq!(beside_ms(ttl), Some(Some(7)));
        }
        for ttl in [json!([1]), json!({}), json!(true), json!("soon")] {
            assert_eq!(beside_ms(ttl), None);
        }
    }

    #[test]
    fn ttl_accepts_seconds_and_duration_strings() {
        for (ttl, ttl_ms) in [
            (json!(3600), Some(3_600_000)),
            (json!(1.5), Some(1500)),
            (json!("1.5"), Some(1500)),
            (json!(" 60 "), Some(60_000)),
            (json!("2h"), Some(7_200_000)),
            (json!("500ms"), Some(500)),
            (json!(0.0001), Some(1)),
            (json!(0), Some(0)),
            (json!(-1), Some(-1)),
            (json!("-1"), Some(-1)),
            (json!(""), None),
            (json!(315_360_000), Some(315_360_000_000)),
        ] {
            let found = requested_ttl_ms(Some(Span(ttl.clone())), None);
            assert_eq!(found.ok(), Some(ttl_ms), "{ttl}");
        }
        let both = requested_ttl_ms(Some(Span(json!(2))), Some(Span(json!(1234))));
        assert_eq!(both.ok(), Some(Some(1234)));
        assert_eq!([-1, 0, 1, 1000, 1001].map(seconds), [-1, 0, 1, 1, 2]);
    }

    #[test]
    fn errors_name_the_likely_cause() {
        for (ttl, part) in [
            (json!(1_700_000_000_000_u64), "ttlMs"),
            (json!(400_000_000), "ten years"),
            (json!(-2), "-1 for never"),
            (json!("soon"), "not a duration"),
            (json!("nan"), "not a duration"),
            (json!([1]), "not a duration"),
        ] {
            let problem = requested_ttl_ms(Some(Span(ttl.clone())), None).expect_err("an error");
            assert!(problem.detail.contains(part), "{ttl}: {}", problem.detail);
        }
    }
}
