//! Routes that list, preview and change settings.

use std::collections::BTreeMap;

use axum::Json;
use serde::Serialize;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use velodrome_config::{Config, cluster_wide, redis_names, settings};
use velodrome_engine::Policy;
use velodrome_monitoring::sizes::ShardCurves;
use velodrome_protocol::resp::Value;

use crate::AppState;
use crate::body::{JsonBody, QueryParams};
use crate::nodes::Nodes;
use crate::problem::Problem;

/// Stands for the value of a secret. Writing it back leaves the secret as it is.
const HIDDEN: &str = "(hidden)";

pub(crate) fn routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new().routes(routes!(show_settings, change_settings)).routes(routes!(preview))
}

#[derive(Serialize, ToSchema)]
struct Settings {
    settings: Vec<Setting>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Setting {
    /// The flag's name without the leading dashes.
    name: &'static str,
    value: String,
    default: String,
    help: &'static str,
    group: &'static str,
    /// Whether the setting can be changed at runtime.
    changeable: bool,
    /// Whether a change applies to all nodes of a cluster.
    cluster_wide: bool,
}

/// Lists all settings.
#[utoipa::path(get, path = "/settings", tag = "Node", responses((status = 200, body = Settings)))]
async fn show_settings(app: AppState) -> Result<Json<Settings>, Problem> {
    // This only checks the permission: CONFIG GET converts and renames values, as Redis clients expect.
    app.gateway.call(&[b"CONFIG", b"GET", b"port"]).await?;
    let (unset, current) = (Config::default(), app.backend.config());
    let settings = settings::all().map(|(group, setting)| {
        let (value, hidden) = ((setting.show)(&current), setting.kind.is_secret());
        Setting {
            name: setting.name,
            value: if hidden && !value.is_empty() { HIDDEN.to_owned() } else { value },
            default: (setting.show)(&unset),
            help: setting.help,
            group,
            changeable: redis_names::mutable_name(setting.name).is_some(),
            cluster_wide: cluster_wide::sharing(setting.name).is_some(),
        }
    });
    Ok(Json(Settings { settings: settings.collect() }))
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct ChangedSettings {
    /// This node's settings afterwards.
    settings: Vec<Setting>,
    /// With `cluster=true`: the nodes that keep their old values, because they are down.
    missed_nodes: Vec<String>,
}

/// New values, keyed by setting name.
type Changes = BTreeMap<String, serde_json::Value>;

/// The parameters and values for CONFIG SET.
fn pairs_of(changes: &Changes) -> Result<Vec<(&'static str, String)>, Problem> {
    let pair = |(name, value): (&String, &serde_json::Value)| {
        let immutable = || Problem::bad_request(format!("{name} cannot be changed at runtime"));
        let parameter = redis_names::mutable_name(name).ok_or_else(immutable)?;
        // Under Redis's name, `debug` would be another level than the one that is listed.
        let parameter = if name == "log-level" { "log-level" } else { parameter };
        Ok((parameter, value.as_str().map_or_else(|| value.to_string(), str::to_owned)))
    };
    changes.iter().map(pair).collect()
}

/// Changes settings atomically. Cluster-wide ones change on all nodes; the others last until this
/// node restarts. With `cluster=true`, the other nodes follow once this one has accepted the change.
#[utoipa::path(patch, path = "/settings", tag = "Node", params(Nodes),
    request_body(content = BTreeMap<String, String>, description = "New values, keyed by setting name",
        example = json!({"alert-p99-ms": "10"})),
    responses((status = 200, body = ChangedSettings), (status = 400, body = Problem)))]
async fn change_settings(
    app: AppState,
    QueryParams(nodes): QueryParams<Nodes>,
    JsonBody(mut changes): JsonBody<Changes>,
) -> Result<Json<ChangedSettings>, Problem> {
    changes.retain(|_, value| *value != HIDDEN);
    if !changes.is_empty() {
        let pairs = pairs_of(&changes)?;
        app.gateway.call(&config_set(&pairs)).await.map_err(|it| plain(it, &pairs))?;
    }
    changes.retain(|name, _| cluster_wide::sharing(name).is_none());
    let missed_nodes = match !changes.is_empty() && nodes.is_cluster(&app) {
        true => change_on_all(&app, &pairs_of(&changes)?).await?,
        false => Vec::new(),
    };
    let Json(Settings { settings }) = show_settings(app).await?;
    Ok(Json(ChangedSettings { settings, missed_nodes }))
}

/// Repeats a change that this node has accepted on all nodes that are up. Returns the names of the others.
async fn change_on_all(app: &AppState, pairs: &[(&str, String)]) -> Result<Vec<String>, Problem> {
    let read = |node: &str, reply: &Value<'_>| match reply {
        Value::Error(error) => (node.to_owned(), Some(Problem::from_resp_error(error))),
        _ => (node.to_owned(), None),
    };
    let unconfirmed = |cause: Problem| {
        Problem::unavailable(format!(
            "This node has the new value, but not all others have confirmed it: {}",
            cause.detail
        ))
    };
    let replies = app.gateway.call_on("*", &config_set(pairs), read).await.map_err(unconfirmed)?;
    let mut missed: Vec<_> = app.cluster().nodes.values().map(|it| it.info.name.clone()).collect();
    for (node, refusal) in replies {
        if let Some(refusal) = refusal {
            return Err(Problem::bad_request(format!(
                "This node has the new value, but {node} has refused: {}",
                plain(refusal, pairs).detail
            )));
        }
        missed.retain(|it| *it != node);
    }
    Ok(missed)
}

/// A refusal of CONFIG SET in the terms of this API, whose callers have sent neither that command nor its names.
fn plain(refusal: Problem, pairs: &[(&str, String)]) -> Problem {
    let detail = redis_names::plain_refusal(&refusal.detail, &borrowed(pairs));
    refusal.with_detail(&detail)
}

fn borrowed<'a>(pairs: &'a [(&str, String)]) -> Vec<(&'a str, &'a str)> {
    pairs.iter().map(|(name, value)| (*name, &**value)).collect()
}

fn config_set<'a>(pairs: &'a [(&str, String)]) -> Vec<&'a [u8]> {
    let args = pairs.iter().flat_map(|(name, value)| [*name, value]);
    ["CONFIG", "SET"].into_iter().chain(args).map(str::as_bytes).collect()
}

#[derive(Default, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Preview {
    /// The values as they are understood, except secrets.
    values: BTreeMap<&'static str, String>,
    /// This node's new memory limit; `null` if it stays.
    memory_max_bytes: Option<u64>,
    /// The most by which a node would exceed its new memory limit, and so evict.
    evicted_bytes: u64,
    /// The same for `max-items`.
    evicted_items: u64,
}

/// Says how a change of settings would be understood, and how much it would evict.
#[utoipa::path(post, path = "/settings/preview", tag = "Node", params(Nodes),
    request_body(content = BTreeMap<String, String>, example = json!({"max-memory": "512mb"})),
    responses((status = 200, body = Preview), (status = 400, body = Problem), (status = 403, body = Problem)))]
async fn preview(
    app: AppState,
    QueryParams(nodes): QueryParams<Nodes>,
    JsonBody(changes): JsonBody<Changes>,
) -> Result<Json<Preview>, Problem> {
    if !app.gateway.caller()?.user.may_run("config|set") {
        return Err(Problem::forbidden("This requires permission to run CONFIG SET"));
    }
    let (before, pairs) = (app.backend.config(), pairs_of(&changes)?);
    let mut config = Config::clone(&before);
    redis_names::set(&mut config, &borrowed(&pairs))
        .map_err(|it| plain(Problem::from_resp_error(it.as_bytes()), &pairs))?;
    let changed = settings::all().map(|(_, it)| it).filter(|it| changes.contains_key(it.name));
    let values = changed.filter(|it| !it.kind.is_secret()).map(|it| match (it.show)(&config) {
        bare if it.value == "SIZE" && bare.parse::<u64>().is_ok() => {
            (it.name, format!("{bare} bytes"))
        }
        shown => (it.name, shown),
    });
    let memory_max_bytes =
        changes.contains_key("max-memory").then(|| app.backend.memory_bytes_max_of(&config));
    let mut preview = Preview { values: values.collect(), memory_max_bytes, ..Preview::default() };
    let may_evict =
        ["max-memory", "max-items", "eviction"].iter().any(|it| changes.contains_key(*it));
    if may_evict && config.eviction != Policy::NoEviction {
        let is_for_all =
            nodes.is_cluster(&app) || changes.keys().any(|it| cluster_wide::sharing(it).is_some());
        let cluster = app.cluster();
        let ids = cluster.nodes.keys().filter(|id| is_for_all || **id == app.backend.id());
        for sample in ids.filter_map(|id| app.observer.latest_of(*id)) {
            let bytes = sample
                .memory_bytes
                .saturating_sub(memory_max_bytes.unwrap_or(sample.memory_max_bytes));
            preview.evicted_bytes = preview.evicted_bytes.max(bytes);
        }
        if let Some(items_max) = config.max_items {
            preview.evicted_items = most_items(&app, &nodes).await?.saturating_sub(items_max);
        }
    }
    Ok(Json(preview))
}

/// The items of the fullest node. `max-items` counts those in replica slots, which the nodes' samples
/// leave out.
async fn most_items(app: &AppState, nodes: &Nodes) -> Result<u64, Problem> {
    // A reply is that of one shard, or a list for all shards of this node.
    let read = |node: &str, reply: &Value<'_>| {
        let shards = std::iter::once(reply).chain(reply.items());
        let items: u64 = shards.filter_map(ShardCurves::from_reply).map(|it| it.curves.items).sum();
        (node.to_owned(), items)
    };
    let mut sums = BTreeMap::<String, u64>::new();
    for (node, items) in nodes.call(app, &[b"MEMORY", b"FORECAST"], read).await? {
        *sums.entry(node).or_default() += items;
    }
    Ok(sums.into_values().max().unwrap_or(0))
}
