//! The settings of a cluster's nodes, for `velodrome cluster` and `velodrome doctor`.

use std::path::Path;

use velodrome_acl::{SECRET_DIGITS, new_secret};
use velodrome_config::{ClusterSecrets, Config, cluster_wide, redis_names};
use velodrome_control::settings::{Difference, SECRET, SettingsReport};

use crate::table::table;
use crate::{Failure, usage_error};

/// A setting in which the nodes differ, as `doctor` reports it.
pub(crate) struct Mismatch {
    /// Keys are treated differently by node. Any other difference may be intended.
    pub(crate) is_harmful: bool,
    pub(crate) problem: String,
    pub(crate) fix: String,
}

pub(crate) fn mismatch(Difference { name, values }: &Difference<'_>) -> Mismatch {
    let values = values.iter().map(|(value, nodes)| format!("'{value}' on {}", nodes.join(", ")));
    let values = values.collect::<Vec<_>>().join("; ");
    let is_harmful = cluster_wide::sharing(name).is_some();
    let fix = match redis_names::mutable_name(name) {
        Some(parameter) if is_harmful => {
            format!("CONFIG SET {parameter} on any node's ordinary port changes it on all nodes.")
        }
        Some(parameter) => format!("Unless that is intended, CONFIG SET {parameter} on each node."),
        None if *name == SECRET => "Finish the rotation: give all nodes the same secrets.".into(),
        None => format!("Unless that is intended, restart the nodes with the same --{name}."),
    };
    Mismatch { is_harmful, problem: format!("The nodes differ in {name}: {values}."), fix }
}

/// The output of `velodrome cluster settings`.
pub(crate) fn show(report: &SettingsReport) -> String {
    let row = |name: &str, value: &str, nodes: &str| {
        [name, if value.is_empty() { "-" } else { value }, nodes].map(str::to_owned)
    };
    let (mut rows, differences) = (vec![row("setting", "value", "set on")], report.differences());
    rows.extend(report.cluster.iter().map(
        |(name, value)| match report.from_flags.contains(name) {
            true => row(name, value, "the cluster, from flags"),
            false => row(name, value, "the cluster"),
        },
    ));
    let secret = report.nodes.values().find_map(|values| values.get(SECRET));
    if let Some(secret) = secret.filter(|_| differences.iter().all(|it| it.name != SECRET)) {
        rows.push(row(SECRET, secret, "each node"));
    }
    for Difference { name, values } in &differences {
        rows.extend(values.iter().map(|(value, nodes)| row(name, value, &nodes.join(", "))));
    }
    let mut text = table(&rows, 0) + "\n";
    let names: Vec<&str> = differences.iter().map(|it| it.name).collect();
    if !names.is_empty() {
        text += &format!("The nodes differ in {}.\n", names.join(", "));
    } else if report.overridden.is_empty() {
        text += "The nodes agree.\n";
    }
    text.extend(report.overridden.iter().map(|flag| format!("{flag}\n")));
    for (node, unapplied) in &report.unapplied {
        text += &format!("On node {node}, {}.\n", unapplied.differences);
    }
    if !report.missing.is_empty() {
        text += &format!("Down, and not compared: {}.\n", report.missing.join(", "));
    }
    text
}

/// A successor of the cluster secret in a file, or of the one that the environment gives a node.
pub(crate) fn next_secret(file: Option<&Path>) -> Result<String, Failure> {
    let config = Config::from_environment();
    let current = match file.or(config.cluster_secret_file.as_deref()) {
        Some(path) => ClusterSecrets::read(path)
            .map_err(|reason| usage_error(format!("{}: {reason}", path.display())))?,
        None if config.cluster_secret.is_some() => config.cluster_secrets(),
        None => {
            return Err(usage_error(
                "name the current secret's file, or set VELODROME_CLUSTER_SECRET",
            ));
        }
    };
    Ok(current.successor(&new_secret(SECRET_DIGITS)?))
}
