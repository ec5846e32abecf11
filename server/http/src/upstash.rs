//! The three routes of the Upstash REST protocol, for serverless runtimes that cannot open TCP
//! connections.

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value as JsonValue, json};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use velodrome_protocol::resp::Value;

use crate::body::{AnyJson, JsonArray};
use crate::gateway::{Batch, Reply};
use crate::problem::Problem;
use crate::{AppState, console};

/// Maximum number of commands per request.
const COMMANDS_MAX: usize = 10_000;

pub(crate) fn routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new()
        .routes(routes!(command))
        .routes(routes!(pipeline))
        .routes(routes!(transaction))
}

/// Runs a command: `["SET", "key", "value"]`.
#[utoipa::path(post, path = "/redis", tag = "Commands",
    request_body(content = Vec<JsonValue>, description = "The command and its arguments.",
        example = json!(["SET", "visits", 41])),
    responses((status = 200, body = JsonValue), (status = 400, body = Problem)))]
async fn command(
    State(app): State<AppState>,
    headers: HeaderMap,
    JsonArray(args): JsonArray<AnyJson>,
) -> Result<Json<JsonValue>, Problem> {
    let batch = batch_of(vec![args])?;
    let replies = app.gateway.run(batch).await?;
    match replies.first().map_or(Value::Null, Reply::value) {
        Value::Error(error) => Err(Problem::bad_request(String::from_utf8_lossy(error))),
        value => Ok(Json(outcome(&value, wants_base64(&headers)))),
    }
}

/// Runs several commands as a pipeline.
#[utoipa::path(post, path = "/redis/pipeline", tag = "Commands",
    request_body(content = Vec<Vec<JsonValue>>, description = "The commands with their arguments.",
        example = json!([["INCR", "visits"], ["EXPIRE", "visits", 3600]])),
    responses((status = 200, body = Vec<JsonValue>), (status = 400, body = Problem)))]
async fn pipeline(
    State(app): State<AppState>,
    headers: HeaderMap,
    JsonArray(commands): JsonArray<Vec<AnyJson>>,
) -> Result<Json<Vec<JsonValue>>, Problem> {
    let batch = batch_of(commands)?;
    let (replies, base64) = (app.gateway.run(batch).await?, wants_base64(&headers));
    Ok(Json(replies.iter().map(|reply| outcome(&reply.value(), base64)).collect()))
}

/// Runs several commands as one transaction.
#[utoipa::path(post, path = "/redis/multi-exec", tag = "Commands",
    request_body(content = Vec<Vec<JsonValue>>, description = "The commands with their arguments.",
        example = json!([["INCR", "visits"], ["EXPIRE", "visits", 3600]])),
    responses((status = 200, body = Vec<JsonValue>), (status = 400, body = Problem)))]
async fn transaction(
    State(app): State<AppState>,
    headers: HeaderMap,
    JsonArray(mut commands): JsonArray<Vec<AnyJson>>,
) -> Result<Json<Vec<JsonValue>>, Problem> {
    commands.insert(0, vec![json!("MULTI").into()]);
    commands.push(vec![json!("EXEC").into()]);
    let batch = batch_of(commands)?;
    let (replies, base64) = (app.gateway.run(batch).await?, wants_base64(&headers));
    let executed = replies.last().map_or(Value::Null, Reply::value);
    if let Value::Error(_) = executed {
        // The first error is more informative than EXECABORT.
        let refused = replies.iter().map(Reply::value).find(|it| matches!(it, Value::Error(_)));
        let Some(Value::Error(error)) = refused else { return Err(Problem::bad_reply()) };
        return Err(Problem::bad_request(String::from_utf8_lossy(error)));
    }
    Ok(Json(executed.items().iter().map(|reply| outcome(reply, base64)).collect()))
}

fn batch_of(commands: Vec<Vec<AnyJson>>) -> Result<Batch, Problem> {
    if commands.len() > COMMANDS_MAX {
        let count = commands.len();
        return Err(Problem::bad_request(format!(
            "{count} commands: expected at most {COMMANDS_MAX}"
        )));
    }
    let mut batch = Batch::default();
    let commands =
        commands.into_iter().map(|args| args.into_iter().map(AnyJson::into_argument).collect());
    console::add_all(&mut batch, &commands.collect::<Vec<Vec<String>>>())?;
    Ok(batch)
}

fn wants_base64(headers: &HeaderMap) -> bool {
    headers.get("upstash-encoding").is_some_and(|encoding| encoding == "base64")
}

/// Converts a RESP reply to an Upstash response: an object with `result` or `error`.
fn outcome(reply: &Value<'_>, base64: bool) -> JsonValue {
    match reply {
        Value::Error(error) => json!({ "error": String::from_utf8_lossy(error) }),
        // The Upstash client does not decode a top-level OK, but does decode every string in a list.
        Value::Simple(b"OK") | Value::Bulk(b"OK") => json!({ "result": "OK" }),
        other => json!({ "result": to_plain_json(other, base64) }),
    }
}

fn to_plain_json(value: &Value<'_>, base64: bool) -> JsonValue {
    let text = |bytes: &[u8]| match base64 {
        true => BASE64_STANDARD.encode(bytes).into(),
        false => String::from_utf8_lossy(bytes).into(),
    };
    match value {
        Value::Integer(number) => (*number).into(),
        Value::Array(values) | Value::Set(values) => {
            values.iter().map(|value| to_plain_json(value, base64)).collect()
        }
        // An error nested in the result of a script or transaction.
        Value::Error(error) => text(error),
        other => other.as_bytes().map_or(JsonValue::Null, text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_plain_or_base64_except_a_top_level_ok() {
        let value = Value::Array(vec![Value::Simple(b"OK"), Value::Bulk(b"a"), Value::Null]);
        assert_eq!(outcome(&value, false), json!({ "result": ["OK", "a", null] }));
        assert_eq!(outcome(&value, true), json!({ "result": ["T0s=", "YQ==", null] }));
        assert_eq!(outcome(&Value::Simple(b"OK"), true), json!({ "result": "OK" }));
        assert_eq!(outcome(&Value::Error(b"ERR no"), true), json!({ "error": "ERR no" }));
    }
}
