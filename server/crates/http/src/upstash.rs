//! The routes of the Upstash REST protocol, for serverless runtimes that cannot open TCP
//! connections.

use std::borrow::Cow;
use std::convert::Infallible;

use axum::extract::Request;
use axum::http::{HeaderMap, Method, Uri};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures_util::StreamExt;
use percent_encoding::percent_decode_str;
use serde_json::{Value as JsonValue, json};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use velodrome_protocol::resp::Value;

use crate::body::{self, JsonArray, PathParams};
use crate::gateway::{self, Batch, Reply};
use crate::guard::reject_unverifiable_get;
use crate::json_writer::JsonWriter;
use crate::problem::Problem;
use crate::value::AnyJson;
use crate::{AppState, console, stopped};

pub(crate) fn routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new()
        .routes(routes!(command))
        .routes(routes!(pipeline))
        .routes(routes!(transaction))
        .routes(routes!(subscribe))
        .routes(routes!(subscribe_to_patterns))
        .routes(routes!(command_in_path, command_in_path_with_body))
        // OpenAPI cannot describe a parameter with slashes.
        .route(
            "/redis/{command}/{*arguments}",
            get(command_in_path).post(command_in_path_with_body),
        )
}

/// Runs a command: `["SET", "key", "value"]`.
#[utoipa::path(post, path = "/redis", tag = "Commands",
    request_body(content = Vec<JsonValue>, description = "The command and its arguments.",
        example = json!(["SET", "visits", 41])),
    responses((status = 200, body = JsonValue), (status = 400, body = Problem)))]
async fn command(
    app: AppState,
    headers: HeaderMap,
    JsonArray(args): JsonArray<AnyJson>,
) -> Result<Response, Problem> {
    run_one(&app, batch_of(vec![args])?, &headers).await
}

/// Runs the command in the path: `/redis/set/key/value`.
#[utoipa::path(get, path = "/redis/{command}", tag = "Commands",
    params(("command" = String, Path, description = "Its percent-encoded arguments may follow, separated by slashes", example = "dbsize")),
    responses((status = 200, body = JsonValue), (status = 400, body = Problem)))]
async fn command_in_path(app: AppState, uri: Uri, headers: HeaderMap) -> Result<Response, Problem> {
    reject_unverifiable_get(&Method::GET, &headers)?;
    run_one(&app, batch_of_uri(&uri, None)?, &headers).await
}

/// Runs the command in the path, with the body, if there is one, as its next argument.
#[utoipa::path(post, path = "/redis/{command}", tag = "Commands",
    params(("command" = String, Path, description = "Its percent-encoded arguments may follow, separated by slashes", example = "ping")),
    request_body(content = Option<String>, content_type = "text/plain", example = "hello"),
    responses((status = 200, body = JsonValue), (status = 400, body = Problem)))]
async fn command_in_path_with_body(
    app: AppState,
    uri: Uri,
    headers: HeaderMap,
    request: Request,
) -> Result<Response, Problem> {
    let body = body::bytes(request, &app).await?;
    run_one(&app, batch_of_uri(&uri, Some(&*body).filter(|body| !body.is_empty()))?, &headers).await
}

/// Streams the messages of a channel as server-sent events: `message,CHANNEL,TEXT`.
#[utoipa::path(post, path = "/redis/subscribe/{channel}", tag = "Commands",
    params(("channel" = String, Path, description = "Percent-encoded", example = "news")),
    responses((status = 200, content_type = "text/event-stream", body = String), (status = 400, body = Problem)))]
async fn subscribe(app: AppState, PathParams(channel): PathParams) -> Result<Response, Problem> {
    stream(&app, "SUBSCRIBE", &channel).await
}

/// Streams the messages of the channels that match a pattern: `pmessage,PATTERN,CHANNEL,TEXT`.
#[utoipa::path(post, path = "/redis/psubscribe/{pattern}", tag = "Commands",
    params(("pattern" = String, Path, description = "Percent-encoded", example = "news.*")),
    responses((status = 200, content_type = "text/event-stream", body = String), (status = 400, body = Problem)))]
async fn subscribe_to_patterns(
    app: AppState,
    PathParams(pattern): PathParams,
) -> Result<Response, Problem> {
    stream(&app, "PSUBSCRIBE", &pattern).await
}

async fn stream(app: &AppState, command: &str, name: &str) -> Result<Response, Problem> {
    let event = |message: Reply| {
        let text = |field: &Value<'_>| match field {
            Value::Integer(count) => count.to_string(),
            field => gateway::text(Some(field)),
        };
        let fields: Vec<String> = message.value().items().iter().map(text).collect();
        Ok::<_, Infallible>(Event::default().data(fields.join(",")))
    };
    let events = app.gateway.subscribe(&[command.as_bytes(), name.as_bytes()]).await?.map(event);
    let events = events.take_until(stopped(app.stop.clone()));
    Ok(Sse::new(events).keep_alive(KeepAlive::default()).into_response())
}

/// The arguments are the path's segments, the body, and the names and values in the query.
fn batch_of_uri(uri: &Uri, body: Option<&[u8]>) -> Result<Batch, Problem> {
    let decode = |text| Cow::<[u8]>::from(percent_decode_str(text));
    let mut args: Vec<_> = uri.path().split('/').skip(2).map(decode).collect();
    args.extend(body.map(Cow::Borrowed));
    let is_option =
        |it: &&str| !it.is_empty() && !it.starts_with("db=") && !it.starts_with("_token=");
    let options = uri.query().unwrap_or_default().split('&').filter(is_option);
    args.extend(options.flat_map(|option| option.splitn(2, '=')).map(decode));
    console::batch_of(&[args])
}

async fn run_one(app: &AppState, batch: Batch, headers: &HeaderMap) -> Result<Response, Problem> {
    let replies = app.gateway.run(batch).await?;
    match replies.first().map_or(Value::Null, Reply::value) {
        Value::Error(error) => Err(Problem::bad_request(String::from_utf8_lossy(error))),
        value => {
            let mut json = writer_for(&replies);
            write_outcome(&mut json, &value, wants_base64(headers));
            Ok(json.into_response())
        }
    }
}

/// Runs several commands as a pipeline.
#[utoipa::path(post, path = "/redis/pipeline", tag = "Commands",
    request_body(content = Vec<Vec<JsonValue>>, description = "The commands with their arguments.",
        example = json!([["INCR", "visits"], ["EXPIRE", "visits", 3600]])),
    responses((status = 200, body = Vec<JsonValue>), (status = 400, body = Problem)))]
async fn pipeline(
    app: AppState,
    headers: HeaderMap,
    JsonArray(commands): JsonArray<Vec<AnyJson>>,
) -> Result<Response, Problem> {
    let (replies, base64) = (app.gateway.run(batch_of(commands)?).await?, wants_base64(&headers));
    let mut json = writer_for(&replies);
    json.array(&replies, |json, reply| write_outcome(json, &reply.value(), base64));
    Ok(json.into_response())
}

/// Runs several commands as one transaction.
#[utoipa::path(post, path = "/redis/multi-exec", tag = "Commands",
    request_body(content = Vec<Vec<JsonValue>>, description = "The commands with their arguments.",
        example = json!([["INCR", "visits"], ["EXPIRE", "visits", 3600]])),
    responses((status = 200, body = Vec<JsonValue>), (status = 400, body = Problem)))]
async fn transaction(
    app: AppState,
    headers: HeaderMap,
    JsonArray(mut commands): JsonArray<Vec<AnyJson>>,
) -> Result<Response, Problem> {
    commands.insert(0, vec![json!("MULTI").into()]);
    commands.push(vec![json!("EXEC").into()]);
    let (replies, base64) = (app.gateway.run(batch_of(commands)?).await?, wants_base64(&headers));
    let executed = replies.last().map_or(Value::Null, Reply::value);
    if let Value::Error(_) = executed {
        // The first error is more informative than EXECABORT.
        let refused = replies.iter().map(Reply::value).find(|it| matches!(it, Value::Error(_)));
        let Some(Value::Error(error)) = refused else { return Err(Problem::bad_reply()) };
        return Err(Problem::bad_request(String::from_utf8_lossy(error)));
    }
    let mut json = writer_for(&replies);
    json.array(executed.items(), |json, reply| write_outcome(json, reply, base64));
    Ok(json.into_response())
}

fn batch_of(commands: Vec<Vec<AnyJson>>) -> Result<Batch, Problem> {
    let texts = |args: Vec<AnyJson>| args.into_iter().map(AnyJson::into_argument).collect();
    console::batch_of(&commands.into_iter().map(texts).collect::<Vec<Vec<Vec<u8>>>>())
}

fn wants_base64(headers: &HeaderMap) -> bool {
    headers.get("upstash-encoding").is_some_and(|encoding| encoding == "base64")
}

fn writer_for(replies: &[Reply]) -> JsonWriter {
    JsonWriter::for_replies(replies.iter().map(Reply::encoded_len).sum())
}

/// Writes a RESP reply as an Upstash response: an object with `result` or `error`.
fn write_outcome(json: &mut JsonWriter, reply: &Value<'_>, base64: bool) {
    match reply {
        Value::Error(error) => json.labelled("error", |json| json.lossy(error)),
        // The Upstash client does not decode a top-level OK, but does decode every string in a list.
        Value::Simple(b"OK") | Value::Bulk(b"OK") => json.raw(r#"{"result":"OK"}"#),
        other => json.labelled("result", |json| write_result(json, other, base64)),
    }
}

fn write_result(json: &mut JsonWriter, value: &Value<'_>, base64: bool) {
    let write_text = if base64 { JsonWriter::base64 } else { JsonWriter::lossy };
    match value {
        Value::Integer(number) => json.number(*number),
        Value::Array(values) | Value::Set(values) => {
            json.array(values, |json, value| write_result(json, value, base64));
        }
        // An error nested in the result of a script or transaction.
        Value::Error(error) => write_text(json, error),
        other => match other.as_bytes() {
            Some(bytes) => write_text(json, bytes),
            None => json.raw("null"),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json_writer::written;

    #[test]
    fn results_are_plain_or_base64_except_a_top_level_ok() {
        let outcome = |value, base64| written(|json| write_outcome(json, value, base64));
        let value = Value::Array(vec![Value::Simple(b"OK"), Value::Bulk(b"a"), Value::Null]);
        assert_eq!(outcome(&value, false), r#"{"result":["OK","a",null]}"#);
        assert_eq!(outcome(&value, true), r#"{"result":["T0s=","YQ==",null]}"#);
        assert_eq!(outcome(&Value::Simple(b"OK"), true), r#"{"result":"OK"}"#);
        assert_eq!(outcome(&Value::Error(b"ERR no"), true), r#"{"error":"ERR no"}"#);
    }
}
