//! Runs arbitrary commands over HTTP, for the dashboard's console and key browser.

use axum::Json;
use axum::response::Response;
use base64::Engine as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value as JsonValue, json};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use velodrome_protocol::command::{COMMANDS, flags, help};
use velodrome_protocol::resp::Value;

use crate::AppState;
use crate::body::JsonBody;
use crate::gateway::{Batch, Reply, display_name, integer, spec_of, text};
use crate::json_writer::{BASE64, JsonWriter, Placeholder};
use crate::problem::Problem;

/// Maximum number of commands per request.
const COMMANDS_MAX: usize = 10_000;
/// Commands that need a persistent connection, or that do not produce exactly one reply.
const UNSUPPORTED: [&str; 16] = [
    "acl|act",
    "cluster|call",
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
    "sync",
    "shutdown",
    "client|reply",
];
/// Commands that can lose data, stop the node or block other clients.
const DANGEROUS: [&str; 11] = [
    "rm",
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

pub(crate) fn routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new().routes(routes!(command)).routes(routes!(commands)).routes(routes!(binary))
}

/// Makes a batch of a client's pipeline.
pub(crate) fn batch_of(commands: &[Vec<impl AsRef<[u8]>>]) -> Result<Batch, Problem> {
    if commands.len() > COMMANDS_MAX {
        let text = format!("{} commands: expected at most {COMMANDS_MAX}", commands.len());
        return Err(Problem::bad_request(text));
    }
    let mut batch = Batch::default();
    add_all(&mut batch, commands).map(|()| batch)
}

/// Adds a client's commands to the batch. A transaction must end within them, because the next request gets
/// another connection, on which its commands would run at once.
fn add_all(batch: &mut Batch, commands: &[Vec<impl AsRef<[u8]>>]) -> Result<(), Problem> {
    let delimits =
        |args: &&Vec<_>| ["multi", "exec", "discard"].iter().any(|name| is_command(args, name));
    if commands.iter().rfind(delimits).is_some_and(|args| is_command(args, "multi")) {
        let text =
            "MULTI needs its EXEC in the same request: send the transaction to /redis/multi-exec";
        return Err(Problem::bad_request(text));
    }
    commands.iter().try_for_each(|args| add(batch, args))
}

fn is_command(args: &[impl AsRef<[u8]>], name: &str) -> bool {
    args.first().is_some_and(|first| first.as_ref().eq_ignore_ascii_case(name.as_bytes()))
}

/// Adds a command, unless it is unsupported over HTTP.
fn add(batch: &mut Batch, args: &[impl AsRef<[u8]>]) -> Result<(), Problem> {
    let args: Vec<&[u8]> = args.iter().map(AsRef::as_ref).collect();
    if args.is_empty() {
        return Err(Problem::bad_request("The command is empty"));
    }
    // The shard rejects unknown commands.
    if let Some(spec) = spec_of(&args).filter(|spec| UNSUPPORTED.contains(&spec.full_name)) {
        let text =
            format!("{} is not supported over HTTP: use the Redis protocol", display_name(spec));
        return Err(Problem::bad_request(text));
    }
    batch.add_stateful(&args);
    Ok(())
}

#[derive(Deserialize, ToSchema)]
struct Request {
    /// The command and its arguments.
    #[schema(example = json!(["GET", "visits"]))]
    args: Vec<String>,
    /// With `EXEC`: the commands of the transaction.
    #[serde(default)]
    queued: Vec<Vec<String>>,
    /// The database; defaults to 0.
    db: Option<u8>,
    /// Whether all words of `args` and `queued` are in Base64.
    #[serde(default)]
    base64: bool,
    /// Whether the reply has the types of RESP2, instead of RESP3.
    #[serde(default)]
    resp2: bool,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Answer)]
struct CommandResponse {
    /// The typed reply: `{"type": "integer", "value": 1}`, `{"type": "list", "items": […]}`.
    reply: JsonValue,
    /// The shards that executed the command or part of it.
    ran_on: Vec<Execution>,
    /// How many of those differ from the shard that received the command.
    hops: usize,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Run)]
struct Execution {
    node: String,
    core: u64,
    /// Queueing time in microseconds.
    queued_us: f64,
    executed_us: f64,
}

/// Runs a command and reports where it ran and how long it took.
#[utoipa::path(post, path = "/command", tag = "Commands", request_body = Request,
    responses((status = 200, body = CommandResponse), (status = 400, body = Problem),
        (status = 403, body = Problem)))]
async fn command(
    app: AppState,
    JsonBody(Request { args, queued, db, base64, resp2 }): JsonBody<Request>,
) -> Result<Json<CommandResponse>, Problem> {
    let (db, databases) = (db.unwrap_or(0), app.config.databases);
    if db >= databases {
        let text = format!("There is no database {db}: there are {databases}");
        return Err(Problem::bad_request(text));
    }
    let mut batch = Batch::default();
    batch.add_setup(&[b"HELLO", if resp2 { b"2" } else { b"3" }]);
    batch.add_setup(&[b"SELECT", db.to_string().as_bytes()]);
    batch.add_setup(&[b"CLIENT", b"COST", b"ON"]);
    // Discard the cost of the preceding setup commands.
    batch.add_setup(&[b"CLIENT", b"COST", b"GET"]);
    let bytes = |args: Vec<String>| match base64 {
        true => decoded(&args),
        false => Ok(args.into_iter().map(String::into_bytes).collect()),
    };
    let (args, queued) =
        (bytes(args)?, queued.into_iter().map(bytes).collect::<Result<Vec<_>, _>>()?);
    if queued.len() > COMMANDS_MAX || !queued.is_empty() && !is_command(&args, "exec") {
        let text = format!("queued: expected at most {COMMANDS_MAX} commands, and EXEC in args");
        return Err(Problem::bad_request(text));
    }
    let multi = (!queued.is_empty()).then(|| vec![b"MULTI".to_vec()]);
    add_all(&mut batch, &multi.into_iter().chain(queued).chain([args]).collect::<Vec<_>>())?;
    batch.add(&[b"CLIENT", b"COST", b"GET"]);
    batch.add(&[b"CLIENT", b"INFO"]);
    let replies = app.gateway.run(batch).await?;
    let [.., reply, cost, client] = &replies[..] else { return Err(Problem::bad_reply()) };
    let cost = cost.value();
    let runs = cost.items().iter().map(Value::items).map(|run| Execution {
        node: text(run.first()),
        core: integer(run.get(1)),
        queued_us: microseconds(run.get(2)),
        executed_us: microseconds(run.get(3)),
    });
    let ran_on: Vec<Execution> = runs.collect();
    let received_by = (app.name(), core_of(&text(Some(&client.value()))));
    let hops = ran_on.iter().filter(|run| (&*run.node, run.core) != received_by).count();
    Ok(Json(CommandResponse { reply: to_typed_json(&reply.value()), ran_on, hops }))
}

/// Rounds microseconds to one decimal, the precision of the measurement.
fn microseconds(value: Option<&Value<'_>>) -> f64 {
    let us = match value {
        Some(Value::Double(us)) => *us,
        other => text(other).parse().unwrap_or(0.0),
    };
    (us * 10.0).round() / 10.0
}

fn decoded(args: &[String]) -> Result<Vec<Vec<u8>>, Problem> {
    let args: Result<_, _> = args.iter().map(|it| BASE64.decode(it)).collect();
    args.map_err(|_| {
        Problem::bad_request("Invalid Base64: encode every argument and the command name")
    })
}

/// Extracts the connection's shard from the output of CLIENT INFO.
fn core_of(client: &str) -> u64 {
    let core = client.split(' ').find_map(|field| field.strip_prefix("core="));
    core.and_then(|core| core.trim().parse().ok()).unwrap_or(0)
}

/// Converts a reply to JSON, tagged with its RESP type.
fn to_typed_json(value: &Value<'_>) -> JsonValue {
    let all = |values: &[Value<'_>]| values.iter().map(to_typed_json).collect::<Vec<_>>();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match value {
        Value::Simple(status) => json!({ "type": "status", "value": text(status) }),
        Value::Error(error) => json!({ "type": "error", "value": text(error) }),
        // JavaScript loses precision above 2^53.
        Value::Integer(number) if number.unsigned_abs() >> 53 == 0 => {
            json!({ "type": "integer", "value": number })
        }
        Value::Integer(number) => json!({ "type": "integer", "value": number.to_string() }),
        Value::Bulk(bytes) | Value::Verbatim { text: bytes, .. } => {
            match std::str::from_utf8(bytes) {
                Ok(text) => json!({ "type": "text", "value": text }),
                Err(_) => json!({ "type": "bytes", "base64": BASE64.encode(bytes) }),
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
        Value::Map(pairs) => {
            let entries = pairs.iter().map(|(key, value)| [key, value].map(to_typed_json));
            json!({ "type": "map", "entries": entries.collect::<Vec<_>>() })
        }
        Value::Attributed { value, .. } => to_typed_json(value),
    }
}

#[derive(Deserialize, ToSchema)]
struct BinaryCommands {
    /// Each command is a list of Base64-encoded arguments.
    #[schema(example = json!([["UElORw=="]]))]
    commands: Vec<Vec<String>>,
}

#[derive(Serialize, ToSchema)]
struct BinaryReplies {
    /// One for each command: a string in Base64, a number, `null`, `{"error": …}`, or a list of these.
    #[schema(value_type = Vec<JsonValue>)]
    replies: Placeholder,
}

/// Runs a pipeline of binary-safe commands, with Base64-encoded arguments and replies.
#[utoipa::path(post, path = "/commands/base64", tag = "Commands", request_body = BinaryCommands,
    responses((status = 200, body = BinaryReplies), (status = 400, body = Problem)))]
async fn binary(
    app: AppState,
    JsonBody(BinaryCommands { commands }): JsonBody<BinaryCommands>,
) -> Result<Response, Problem> {
    let batch =
        batch_of(&commands.iter().map(|args| decoded(args)).collect::<Result<Vec<_>, _>>()?)?;
    let replies = app.gateway.run(batch).await?;
    let mut json = JsonWriter::for_replies(replies.iter().map(Reply::encoded_len).sum());
    json.filled(&BinaryReplies { replies: Placeholder }, |json| {
        json.array(&replies, |json, reply| write_in_base64(json, &reply.value()));
    });
    Ok(json.into_response())
}

fn write_in_base64(json: &mut JsonWriter, value: &Value<'_>) {
    match value {
        Value::Error(error) => json.labelled("error", |json| json.lossy(error)),
        Value::Integer(number) => json.number(*number),
        Value::Array(values) => json.array(values, write_in_base64),
        other => match other.as_bytes() {
            Some(bytes) => json.base64(bytes),
            None => json.raw("null"),
        },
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
    /// Whether to confirm first: the command can lose data, stop the node or block other clients.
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
    let commands =
        all.filter(|spec| !UNSUPPORTED.contains(&spec.full_name)).map(|spec| Description {
            name: display_name(spec),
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
    fn connection_commands_are_rejected() {
        for (text, is_supported) in
            [("get k", true), ("nonsense", true), ("Client reply off", false)]
        {
            let args: Vec<String> = text.split(' ').map(str::to_owned).collect();
            assert_eq!(add(&mut Batch::default(), &args).is_ok(), is_supported, "{text}");
        }
        assert!(add(&mut Batch::default(), &[""; 0]).is_err());
    }

    #[test]
    fn unsupported_and_dangerous_commands_are_in_the_command_table() {
        for name in UNSUPPORTED.iter().chain(&DANGEROUS) {
            assert!(velodrome_protocol::command::find_full(name.as_bytes()).is_some(), "{name}");
        }
    }
}
