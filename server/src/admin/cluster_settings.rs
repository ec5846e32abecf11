//! The settings that belong to the cluster state: CONFIG SET hands them to the control thread, and
//! every shard of every node applies them when they come back.

use velodrome_config::{Config, cluster_wide, settings};
use velodrome_control::Operation;
use velodrome_ids::ShardId;
use velodrome_protocol::command::Keys;
use velodrome_ring::cluster::Cluster;
use velodrome_ring::settings::Settings;
use velodrome_tls::Certificates;

use crate::admin::settings::{apply, changed_config, failure};
use crate::limits::VALUE_LEN_MIN;
use crate::mail::batch::Scope;
use crate::shard::Shard;

/// The operation for the cluster-wide part of a CONFIG SET, or its error reply. The node's own part
/// runs after it, and so is checked here too.
pub(crate) fn configure_cluster(
    shard: &Shard,
    pairs: Keys<'_>,
    scope: Scope,
) -> Result<Operation, String> {
    let before = &shard.env.config;
    let config = changed_config(shard, pairs)?;
    if config.tls != before.tls {
        Certificates::default().configure(&config).map_err(|it| failure("tls-cert-file", it))?;
    }
    if config.max_items.is_some_and(|items| items < shard.env.node_state.shard_count() as u64) {
        return Err(failure("max-items", "each shard needs at least one item"));
    }
    let names = pairs.iter().map(|(name, _)| name);
    let shared = names.filter_map(|name| cluster_wide::setting_of(name, scope == Scope::Cluster));
    if shared.clone().any(|it| it.name == "value-len-max") && config.value_len_max < VALUE_LEN_MIN {
        return Err(failure(
            "proto-max-bulk-len",
            format!("a cluster needs at least {VALUE_LEN_MIN}"),
        ));
    }
    Ok(Operation::Configure(shared.map(|it| (it.name.to_owned(), (it.show)(&config))).collect()))
}

/// Applies the settings that have been set or unset since this shard last did so.
pub(crate) fn adopt_settings(shard: &mut Shard, cluster: &Cluster) {
    let none = Settings::default();
    let latest = cluster.settings.as_ref().unwrap_or(&none);
    if *latest == shard.env.cluster_settings {
        return;
    }
    let before = std::mem::replace(&mut shard.env.cluster_settings, latest.clone());
    let mut config = shard.env.config.clone();
    for (name, value) in latest.changes_since(&before) {
        if let Err(reason) = adopt(shard, &mut config, name, value) {
            tracing::error!("the cluster's {name} cannot be used on this node: {reason}");
        }
    }
    if let Err(reason) = apply(shard, config) {
        tracing::error!("the cluster's settings cannot be used on this node: {reason}");
    }
}

/// Gives a setting the cluster's value or, without one, the value that the node started with.
fn adopt(
    shard: &Shard,
    config: &mut Config,
    name: &str,
    value: Option<&str>,
) -> Result<(), String> {
    let (setting, _) = settings::find(name).ok_or("this release has no such setting")?;
    let own = (setting.show)(&shard.env.node_state.startup_config);
    let value = value.unwrap_or(&own);
    if shard.env.id == ShardId::FIRST && value != (setting.show)(config) {
        match value == own || own == (setting.show)(&Config::default()) {
            true => tracing::info!("{name} is now '{value}'"),
            false => tracing::warn!("the cluster's {name} '{value}' overrides this node's '{own}'"),
        }
    }
    (setting.set)(config, value)
}
