//! Routes that list, throttle and disconnect clients.

use axum::Json;
use axum::http::StatusCode;
use hashbrown::HashMap;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use velodrome_protocol::resp::Value;

use crate::AppState;
use crate::backend::CLIENT_ADDRESS;
use crate::body::{JsonBody, PathParams, QueryParams};
use crate::gateway::text;
use crate::nodes::{Nodes, OneNode};
use crate::problem::Problem;

pub(crate) fn routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new().routes(routes!(clients)).routes(routes!(throttle, disconnect))
}

#[derive(Serialize, ToSchema)]
struct Clients {
    clients: Vec<Client>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Client {
    /// The node that it is connected to.
    node: String,
    /// 0 for an HTTP client, which cannot be throttled or disconnected.
    id: u64,
    address: String,
    name: String,
    core: u64,
    db: u64,
    /// The most recent command.
    command: String,
    age_ms: u64,
    idle_ms: u64,
    memory_bytes: u64,
    library: String,
    user: String,
    /// Measured over the last second, like the byte rates.
    commands_per_s: u64,
    input_bytes_per_s: u64,
    output_bytes_per_s: u64,
    /// The throttle limit in commands per second; 0 if there is none.
    commands_per_s_max: u64,
    /// The client's most frequent commands in the last few seconds.
    top_commands: Vec<UsageShare>,
    /// The client's most frequently accessed keys. Long names are truncated.
    top_keys: Vec<UsageShare>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Favourite)]
struct UsageShare {
    name: String,
    /// 0 to 1.
    share: f64,
}

/// Lists this node's or the cluster's client connections.
#[utoipa::path(get, path = "/clients", tag = "Node", params(Nodes),
    responses((status = 200, body = Clients), (status = 400, body = Problem)))]
async fn clients(
    app: AppState,
    QueryParams(nodes): QueryParams<Nodes>,
) -> Result<Json<Clients>, Problem> {
    let lists = nodes.call(&app, &[b"CLIENT", b"LIST"], parse_clients).await?;
    let mut clients: Vec<Client> = lists.into_iter().flatten().collect();
    if !app.gateway.caller()?.user.sees_all_databases() {
        clients.iter_mut().for_each(|client| client.top_keys.clear());
    }
    Ok(Json(Clients { clients }))
}

fn parse_clients(node: &str, list: &Value<'_>) -> Vec<Client> {
    let lines = text(Some(list));
    let clients = lines.lines().map(|line| {
        let fields: HashMap<&str, &str> =
            line.split(' ').filter_map(|field| field.split_once('=')).collect();
        let text = |name| fields.get(name).copied().unwrap_or_default().to_owned();
        let number = |name| fields.get(name).and_then(|it| it.parse().ok()).unwrap_or(0);
        Client {
            node: node.to_owned(),
            id: number("id"),
            address: text("addr"),
            name: text("name"),
            core: number("core"),
            db: number("db"),
            command: text("cmd"),
            age_ms: number("age") * 1000,
            idle_ms: number("idle") * 1000,
            memory_bytes: number("tot-mem"),
            library: [text("lib-name"), text("lib-ver")].join(" ").trim().to_owned(),
            user: text("user"),
            commands_per_s: number("cmds-per-s"),
            input_bytes_per_s: number("net-in-per-s"),
            output_bytes_per_s: number("net-out-per-s"),
            commands_per_s_max: number("throttle"),
            top_commands: parse_shares(&text("top-cmds")),
            top_keys: parse_shares(&text("top-keys")),
        }
    });
    // Hide the HTTP thread's own connections.
    clients.filter(|client| client.address != CLIENT_ADDRESS).collect()
}

/// Parses `get:80,set:20`.
fn parse_shares(list: &str) -> Vec<UsageShare> {
    let read = |entry: &str| {
        let (name, percent) = entry.rsplit_once(':')?;
        let name = percent_decode_str(name).decode_utf8_lossy().into_owned();
        Some(UsageShare { name, share: percent.parse::<f64>().ok()? / 100.0 })
    };
    list.split(',').filter_map(read).collect()
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Throttle {
    /// Commands above this rate are delayed. 0 removes the limit.
    #[schema(example = 100)]
    commands_per_s_max: u32,
}

/// Throttles a connection.
#[utoipa::path(patch, path = "/clients/{id}", tag = "Node", params(("id" = u64, Path), OneNode),
    request_body = Throttle, responses((status = 204), (status = 404, body = Problem)))]
async fn throttle(
    app: AppState,
    PathParams(id): PathParams<u64>,
    QueryParams(node): QueryParams<OneNode>,
    JsonBody(throttle): JsonBody<Throttle>,
) -> Result<StatusCode, Problem> {
    let (id, rate) = (id.to_string(), throttle.commands_per_s_max.to_string());
    change(&app, &node, &id, &[b"CLIENT", b"THROTTLE", id.as_bytes(), rate.as_bytes()]).await
}

/// Closes a connection.
#[utoipa::path(delete, path = "/clients/{id}", tag = "Node", params(("id" = u64, Path), OneNode),
    responses((status = 204), (status = 404, body = Problem)))]
async fn disconnect(
    app: AppState,
    PathParams(id): PathParams<u64>,
    QueryParams(node): QueryParams<OneNode>,
) -> Result<StatusCode, Problem> {
    let id = id.to_string();
    change(&app, &node, &id, &[b"CLIENT", b"KILL", b"ID", id.as_bytes()]).await
}

/// Runs a request that counts the clients which it has changed.
async fn change(
    app: &AppState,
    node: &OneNode,
    id: &str,
    request: &[&[u8]],
) -> Result<StatusCode, Problem> {
    let is_changed = |_: &str, count: &Value<'_>| matches!(count, Value::Integer(1..));
    match app.gateway.call_on(node.name(app), request, is_changed).await?.contains(&true) {
        true => Ok(StatusCode::NO_CONTENT),
        false => Err(Problem::not_found(format!("There is no client {id}"))),
    }
}
