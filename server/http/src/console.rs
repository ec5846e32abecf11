//! Any command over HTTP, for the dashboard's console and its page of keys.

use axum::Json;
use axum::extract::State;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::{Deserialize, Serialize};
use serde_json::{Value as JsonValue, json};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use velodrome_protocol::command::{COMMANDS, flags, help};
use velodrome_protocol::resp::Value;

use crate::Web;
use crate::body::Body;
use crate::gateway::{Batch, integer, spec_of, text};
use crate::problem::Problem;

/// Most commands in one request.
const COMMANDS_MAX: usize = 10_000;
/// Commands about a connection, which HTTP clients do not keep, or with more replies than one.
const UNFIT: [&str; 14] = [
    "acl|act",
    "auth",
    "hello",
    "monitor",
    "subscribe",
    "psubscribe",
    "ssubscribe",
    "unsubscribe",
    "punsubscribe",
    "sunsubscribe",
    "quit",
    "reset",
    "shutdown",
    "client|reply",
];
/// Commands that lose data, stop the node or make everybody wait.
const DANGEROUS: [&str; 10] = [
    "flushall",
    "flushdb",
    "swapdb",
    "config|set",
    "client|pause",
    "client|kill",
    "cluster|forget",
    "cluster|join",
    "cluster|leave",
    "keys",
];

pub(crate) fn routes() -> OpenApiRouter<Web> {
    OpenApiRouter::new().routes(routes!(command)).routes(routes!(commands)).routes(routes!(binary))
}

/// Adds a command that somebody has sent, if it fits HTTP.
pub(crate) fn add(batch: &mut Batch, words: &[impl AsRef<[u8]>]) -> Result<(), Problem> {
    let words: Vec<&[u8]> = words.iter().map(AsRef::as_ref).collect();
    if words.is_empty() {
        return Err(Problem::bad("The command is empty"));
    }
    // Unknown commands answer an error by themselves.
    if let Some(spec) = spec_of(&words).filter(|spec| UNFIT.contains(&spec.full_name)) {
        let name = spec.full_name.replace('|', " ").to_ascii_uppercase();
        let text = format!("{name} makes no sense over HTTP: use the Redis protocol for it");
        return Err(Problem::bad(text));
    }
    batch.add_unknown(&words);
    Ok(())
}

#[derive(Deserialize, ToSchema)]
struct Request {
    /// The command and its arguments.
    #[schema(example = json!(["GET", "visits"]))]
    args: Vec<String>,
    /// The database; 0 if it is missing.
    db: Option<u8>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Answer {
    /// With its type: `{"type": "integer", "value": 1}`, `{"type": "list", "items": […]}`.
    reply: JsonValue,
    /// The cores that ran the command, or parts of it.
    ran_on: Vec<Run>,
    /// How many of them were not the core that received it.
    hops: usize,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Run {
    node: String,
    core: u64,
    /// How long the request waited, in microseconds.
    queued_us: f64,
    executed_us: f64,
}

/// Runs a command, and tells what it cost.
#[utoipa::path(post, path = "/command", tag = "Commands", request_body = Request,
    responses((status = 200, body = Answer), (status = 400, body = Problem),
        (status = 403, body = Problem)))]
async fn command(
    State(web): State<Web>,
    Body(Request { args, db }): Body<Request>,
) -> Result<Json<Answer>, Problem> {
    let (db, databases) = (db.unwrap_or(0), web.config.databases);
    if db >= databases {
        return Err(Problem::bad(format!("There is no database {db}: there are {databases}")));
    }
    let db = db.to_string();
    let mut batch = Batch::default();
    batch.first(&[b"HELLO", b"3"]);
    batch.first(&[b"SELECT", db.as_bytes()]);
    batch.first(&[b"CLIENT", b"COST", b"ON"]);
    // Forgets what commands before have cost.
    batch.first(&[b"CLIENT", b"COST", b"GET"]);
    add(&mut batch, &args)?;
    batch.add(&[b"CLIENT", b"COST", b"GET"]);
    batch.add(&[b"CLIENT", b"INFO"]);
    let replies = web.gateway.run(batch).await?;
    let [reply, cost, client] = &replies[..] else { return Err(Problem::unanswered()) };
    let cost = cost.value();
    let runs = cost.items().iter().map(Value::items).map(|run| Run {
        node: text(run.first()),
        core: integer(run.get(1)),
        queued_us: microseconds(run.get(2)),
        executed_us: microseconds(run.get(3)),
    });
    let ran_on: Vec<Run> = runs.collect();
    let received_by = (web.backend.identity().name, core_of(&text(Some(&client.value()))));
    let hops = ran_on.iter().filter(|run| (&*run.node, run.core) != received_by).count();
    Ok(Json(Answer { reply: typed(&reply.value()), ran_on, hops }))
}

/// Microseconds with one digit, which is as exact as they are.
fn microseconds(value: Option<&Value<'_>>) -> f64 {
    match value {
        Some(Value::Double(us)) => (us * 10.0).round() / 10.0,
        _ => 0.0,
    }
}

/// The core that a client is connected to, as CLIENT INFO tells.
fn core_of(client: &str) -> u64 {
    let core = client.split(' ').find_map(|field| field.strip_prefix("core="));
    core.and_then(|core| core.trim().parse().ok()).unwrap_or(0)
}

/// A reply with its types.
fn typed(value: &Value<'_>) -> JsonValue {
    let all = |values: &[Value<'_>]| values.iter().map(typed).collect::<Vec<_>>();
    let entries = |pairs: &[(Value<'_>, Value<'_>)]| {
        pairs.iter().map(|(key, value)| json!([typed(key), typed(value)])).collect::<Vec<_>>()
    };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match value {
        Value::Simple(status) => json!({ "type": "status", "value": text(status) }),
        Value::Error(error) => json!({ "type": "error", "value": text(error) }),
        // JavaScript rounds larger numbers.
        Value::Integer(number) if number.unsigned_abs() >> 53 == 0 => {
            json!({ "type": "integer", "value": number })
        }
        Value::Integer(number) => json!({ "type": "integer", "value": number.to_string() }),
        Value::Bulk(bytes) | Value::Verbatim { text: bytes, .. } => {
            match std::str::from_utf8(bytes) {
                Ok(text) => json!({ "type": "text", "value": text }),
                Err(_) => json!({ "type": "bytes", "base64": BASE64_STANDARD.encode(bytes) }),
            }
        }
        Value::Null => json!({ "type": "null" }),
        Value::Double(number) if number.is_finite() => json!({ "type": "double", "value": number }),
        Value::Double(number) => json!({ "type": "double", "value": number.to_string() }),
        Value::Boolean(is_true) => json!({ "type": "boolean", "value": is_true }),
        Value::BigNumber(digits) => json!({ "type": "integer", "value": text(digits) }),
        Value::Array(values) | Value::Push(values) => {
            json!({ "type": "list", "items": all(values) })
        }
        Value::Set(values) => json!({ "type": "set", "items": all(values) }),
        Value::Map(pairs) => json!({ "type": "map", "entries": entries(pairs) }),
        Value::Attributed { value, .. } => typed(value),
    }
}

#[derive(Deserialize, ToSchema)]
struct BinaryCommands {
    /// Each command is a list of words in Base64.
    #[schema(example = json!([["UElORw=="]]))]
    commands: Vec<Vec<String>>,
}

#[derive(Serialize, ToSchema)]
struct BinaryReplies {
    /// One for each command: a string in Base64, a number, `null`, `{"error": …}`, or a list of these.
    replies: Vec<JsonValue>,
}

/// Runs commands whose arguments and replies may be any bytes, one after the other.
#[utoipa::path(post, path = "/commands/base64", tag = "Commands", request_body = BinaryCommands,
    responses((status = 200, body = BinaryReplies), (status = 400, body = Problem)))]
async fn binary(
    State(web): State<Web>,
    Body(BinaryCommands { commands }): Body<BinaryCommands>,
) -> Result<Json<BinaryReplies>, Problem> {
    if commands.len() > COMMANDS_MAX {
        let count = commands.len();
        return Err(Problem::bad(format!("{count} commands: expected at most {COMMANDS_MAX}")));
    }
    let not_base64 = |_| Problem::bad("A word is not Base64: encode all, also the command's name");
    let mut batch = Batch::default();
    for words in commands {
        let words: Result<Vec<_>, _> = words.iter().map(|it| BASE64_STANDARD.decode(it)).collect();
        add(&mut batch, &words.map_err(not_base64)?)?;
    }
    let replies = web.gateway.run(batch).await?;
    let replies = replies.iter().map(|reply| in_base64(&reply.value())).collect();
    Ok(Json(BinaryReplies { replies }))
}

fn in_base64(value: &Value<'_>) -> JsonValue {
    match value {
        Value::Error(error) => json!({ "error": String::from_utf8_lossy(error) }),
        Value::Integer(number) => json!(number),
        Value::Array(values) => values.iter().map(in_base64).collect(),
        other => json!(other.as_bytes().map(|bytes| BASE64_STANDARD.encode(bytes))),
    }
}

#[derive(Serialize, ToSchema)]
struct Commands {
    commands: Vec<Description>,
}

#[derive(Serialize, ToSchema)]
struct Description {
    name: String,
    syntax: String,
    summary: &'static str,
    group: &'static str,
    writes: bool,
    /// Ask before sending it: it loses data, stops the node or makes everybody wait.
    dangerous: bool,
}

/// Lists all commands with their syntax.
#[utoipa::path(get, path = "/commands", tag = "Commands",
    responses((status = 200, body = Commands)))]
async fn commands() -> Json<Commands> {
    let all = COMMANDS.iter().flat_map(|spec| match spec.subcommands {
        [] => std::slice::from_ref(spec),
        subcommands => subcommands,
    });
    let commands = all.filter(|spec| !UNFIT.contains(&spec.full_name)).map(|spec| Description {
        name: spec.full_name.replace('|', " ").to_ascii_uppercase(),
        syntax: help::usage(spec),
        summary: spec.summary,
        group: spec.group,
        writes: spec.flags.contains(flags::WRITE),
        dangerous: DANGEROUS.contains(&spec.full_name),
    });
    Json(Commands { commands: commands.collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_about_a_connection_do_not_fit() {
        for (text, fits) in [("get k", true), ("nonsense", true), ("Client reply off", false)] {
            let words: Vec<String> = text.split(' ').map(str::to_owned).collect();
            assert_eq!(add(&mut Batch::default(), &words).is_ok(), fits, "{text}");
        }
        assert!(add(&mut Batch::default(), &[""; 0]).is_err());
    }

    #[test]
    fn names_of_commands_exist() {
        for name in UNFIT.iter().chain(&DANGEROUS) {
            assert!(velodrome_protocol::command::find_full(name.as_bytes()).is_some(), "{name}");
        }
    }
}
