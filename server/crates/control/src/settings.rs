//! Cluster-wide settings and the replication factor: changes them, and compares the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use velodrome_config::cluster_wide::{self, OverriddenFlag, Sharing};
use velodrome_ring::cluster::{Change, Cluster, NodeState};
use velodrome_ring::growth::STANDBY_CURE;
use velodrome_ring::limits::COPIES_MAX;
use velodrome_ring::settings::{COLOCATE_DATABASES, SettingsEdit, UNCLEAN_FAILOVER, Values};

use super::local::{LocalNode, RaftContext};
use super::message::{Request, Response};
use super::users::{self, Unapplied};
use super::{capacity, catch_up};

/// The name under which a node reports the fingerprints of its cluster secrets.
pub const SECRET: &str = "cluster-secret";

/// The name under which it reports an [`Unapplied`], as JSON.
const UNAPPLIED: &str = "unapplied-users";

/// The Raft log of a release before 0.3.0 lacks two entries, which follow within a second of the start.
const STARTING: &str = "the cluster is still starting: try again";

/// How long a committed change waits for all nodes, which outlasts a failover.
const WAIT_MAX: Duration = Duration::from_secs(4);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long another node may take to report or to save its settings.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The reply to CLUSTER SETTINGS.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SettingsReport {
    /// The values in the cluster state, except for defaults that have come from flags.
    pub cluster: Values,
    /// Those of them that follow the nodes' flags.
    #[serde(default)]
    pub from_flags: Vec<String>,
    /// The flags that these values override.
    #[serde(default)]
    pub overridden: Vec<OverriddenFlag>,
    /// The values in effect on each node, by its name.
    pub nodes: BTreeMap<String, Values>,
    /// The nodes whose `requirepass` or `aclfile` is not in force.
    #[serde(default)]
    pub unapplied: BTreeMap<String, Unapplied>,
    /// The running nodes, grouped by their `requirepass`. Empty unless several of those are accepted.
    #[serde(default)]
    pub passwords: Vec<Vec<String>>,
    /// The nodes that are down, or did not respond.
    pub missing: Vec<String>,
}

/// A setting that has several values.
#[derive(Debug, PartialEq, Eq)]
pub struct Difference<'a> {
    /// The setting.
    pub name: &'a str,
    /// Each value, with the nodes that have it.
    pub values: BTreeMap<&'a str, Vec<&'a str>>,
}

impl SettingsReport {
    /// A report without nodes.
    pub fn new(cluster: &Cluster) -> Self {
        let (mut values, mut from_flags) = cluster_wide::by_origin(cluster);
        let defaults = cluster_wide::flags(&Default::default()).shared;
        from_flags.retain(|name, value| defaults.get(name) != Some(value));
        values.extend(from_flags.clone());
        values.insert("replicas".to_owned(), cluster.layout.copies.to_string());
        let (from_flags, overridden) =
            (from_flags.into_keys().collect(), cluster_wide::overridden(cluster));
        Self { cluster: values, from_flags, overridden, ..Self::default() }
    }

    /// A sentence that says which nodes share a password, if they differ in `requirepass`.
    pub fn password_difference(&self) -> Option<String> {
        let groups: Vec<String> = self.passwords.iter().map(|nodes| nodes.join(", ")).collect();
        let groups = groups.join("; another on ");
        (!groups.is_empty()).then(|| {
            format!("The nodes differ in requirepass, and accept each password: one on {groups}.")
        })
    }

    /// The settings in which the nodes differ.
    pub fn differences(&self) -> Vec<Difference<'_>> {
        let names: BTreeSet<&String> = self.nodes.values().flat_map(Values::keys).collect();
        let all = names.into_iter().map(|name| {
            let mut values = BTreeMap::<&str, Vec<&str>>::new();
            for (node, value) in self.nodes.iter().filter_map(|it| Some((it.0, it.1.get(name)?))) {
                values.entry(value).or_default().push(node);
            }
            Difference { name, values }
        });
        all.filter(|difference| difference.values.len() > 1).collect()
    }
}

/// Asks all nodes for their settings. Returns a [`SettingsReport`].
pub(crate) async fn report(local: &Arc<LocalNode>, cluster: &Cluster) -> String {
    let mut report = SettingsReport::new(cluster);
    report.passwords = users::differing_passwords(cluster);
    report.nodes.insert(local.info.name.clone(), own_values(local));
    for (name, response) in ask_others(local, cluster, || Request::Settings).await {
        match response {
            Some(Response::Settings(values)) => _ = report.nodes.insert(name, values),
            _ => report.missing.push(name),
        }
    }
    for (name, values) in &mut report.nodes {
        let unapplied = values.remove(UNAPPLIED).and_then(|it| serde_json::from_str(&it).ok());
        report.unapplied.extend(unapplied.map(|it| (name.clone(), it)));
    }
    serde_json::to_string(&report).expect("names and values are JSON")
}

/// This node's part of a [`SettingsReport`].
pub(crate) fn own_values(local: &LocalNode) -> Values {
    let mut values = local.shards.settings();
    values.insert(SECRET.to_owned(), local.secrets().fingerprints());
    let (settings, cluster) = (local.config.users.settings(), local.shards_cluster());
    let unapplied = cluster.and_then(|it| Unapplied::of(&settings, local.node(), &it));
    values.extend(
        unapplied.and_then(|it| Some((UNAPPLIED.into(), serde_json::to_string(&it).ok()?))),
    );
    values
}

/// The cluster's part of CONFIG SET; see `Operation::Configure`.
pub(crate) async fn configure(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    values: Values,
) -> Result<(), String> {
    let failed = |reason| {
        format!("CONFIG SET failed - {reason}. On the cluster port it changes only this node")
    };
    let cluster = context.machine.cluster();
    // `unclean-failover` changes only while every member learns of that. One that does not would go on
    // serving after it has been replaced.
    if values.contains_key(UNCLEAN_FAILOVER) {
        check_all_up(&cluster).map_err(|it| format!("CONFIG SET failed - {it}"))?;
    }
    if values.contains_key(UNCLEAN_FAILOVER) && cluster.flags.is_none()
        || values.contains_key(COLOCATE_DATABASES) && cluster.growth.is_none()
    {
        return Err(format!("CONFIG SET failed - {STARTING}"));
    }
    commit(local, context, Change::Settings(SettingsEdit::Set(values))).await.map_err(failed)
}

fn check_all_up(cluster: &Cluster) -> Result<(), String> {
    match cluster.nodes.values().find(|node| node.is_down) {
        Some(node) => Err(format!("node {} is down: start it or forget it first", node.info.name)),
        None => Ok(()),
    }
}

/// CLUSTER UNSET. Describes the outcome.
pub(crate) async fn unset(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    parameter: &str,
) -> Result<String, String> {
    let setting = cluster_wide::setting_of(parameter.as_bytes(), true);
    let name = setting.ok_or_else(|| format!("'{parameter}' is not a cluster-wide setting"))?.name;
    let (cluster, is_shared) =
        (context.machine.cluster(), cluster_wide::sharing(name) == Some(Sharing::Always));
    if is_shared && cluster.flags.is_none() {
        return Err(STARTING.to_owned());
    }
    if cluster.settings.is_some() {
        commit(local, context, Change::Settings(SettingsEdit::Unset(name.to_owned()))).await?;
    }
    Ok(match is_shared {
        true => format!("{name} follows the flags of the nodes, once they agree"),
        false => format!("each node has the {name} that it was started with"),
    })
}

/// CLUSTER REPLICATION. Describes the outcome.
pub(crate) async fn set_replicas(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    replicas: i64,
) -> Result<String, String> {
    let replicas = usize::try_from(replicas).ok().filter(|it| (1..=COPIES_MAX).contains(it));
    let replicas = replicas.ok_or(format!("the replication factor must be 1 to {COPIES_MAX}"))?;
    let cluster = context.machine.cluster();
    // Its replicas could be the ones that stay.
    check_all_up(&cluster)?;
    capacity::check(local, &cluster, Change::Replicas(replicas)).await?;
    commit(local, context, Change::Replicas(replicas)).await?;
    let caveat = match replicas {
        ..3 => ". With fewer than 3, a node that is down makes its keys unavailable",
        _ => "",
    };
    let standbys = context.machine.cluster().standby_reason();
    let standbys = standbys.map(|it| format!("\n{it} {STANDBY_CURE}")).unwrap_or_default();
    Ok(format!(
        "the replication factor is {replicas}, and the keys are being migrated{caveat}{standbys}"
    ))
}

/// CONFIG REWRITE: this node saves all its settings. With `is_cluster_wide`, the others save those that
/// CONFIG SET has changed there too.
pub(crate) async fn rewrite(
    local: &Arc<LocalNode>,
    cluster: &Cluster,
    is_cluster_wide: bool,
) -> Result<(), String> {
    let mut responses = BTreeMap::new();
    // They go first, because nodes may share a file.
    if is_cluster_wide && !cluster_wide::by_origin(cluster).0.is_empty() {
        responses = ask_others(local, cluster, || Request::SaveSettings).await;
    }
    save(local, None).await?;
    responses.into_iter().try_for_each(|(name, response)| match response {
        Some(Response::Done) => Ok(()),
        Some(Response::Failed(reason)) => Err(format!("{reason} (on node {name})")),
        _ => {
            Err(format!("node {name} does not respond: only the others have rewritten their files"))
        }
    })
}

/// Responds to `Request::SaveSettings`.
pub(crate) async fn save_cluster_wide(local: &LocalNode) -> Response {
    let values = local.context().map(|it| cluster_wide::by_origin(&it.machine.cluster()).0);
    let saved = save(local, Some(values.unwrap_or_default())).await;
    saved.map_or_else(Response::Failed, |()| Response::Done)
}

async fn save(local: &LocalNode, only: Option<Values>) -> Result<(), String> {
    let shards = local.shards.clone();
    let is_wanted = move |name: &str| only.as_ref().is_none_or(|it| it.contains_key(name));
    local.platform.unblock(move || shards.rewrite_config(&is_wanted)).await?
}

/// Commits a change that may be repeated, and waits until it is in effect on all nodes that are up.
pub(crate) async fn commit(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    change: Change,
) -> Result<(), String> {
    let revision = local.commit_retrying(context, change).await?;
    let since = Instant::now();
    while since.elapsed() < local.lag.extend(WAIT_MAX) {
        if matches!(catch_up::respond(local, revision).await, Response::Done)
            && catch_up::wait_for_others(local, context).await
        {
            return Ok(());
        }
        sleep(RETRY_INTERVAL).await;
    }
    Err("the change is committed, but not every node has applied it yet".to_owned())
}

/// Sends a request to the other nodes that are up. Returns the responses of all
/// other nodes, by name.
async fn ask_others(
    local: &Arc<LocalNode>,
    cluster: &Cluster,
    request: fn() -> Request,
) -> BTreeMap<String, Option<Response>> {
    let mut calls = JoinSet::new();
    for NodeState { info, is_down, .. } in cluster.peers(local.node()) {
        let (name, node) = (info.name.clone(), info.member.node);
        let peer = (!is_down).then(|| local.peer(node, &info.peer_address));
        calls.spawn(async move {
            let Some(peer) = peer else { return (name, None) };
            (name, peer.call_within(RESPONSE_TIMEOUT, request()).await)
        });
    }
    calls.join_all().await.into_iter().collect()
}
