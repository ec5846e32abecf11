//! The settings of a cluster's nodes, for `velodrome cluster`.

use std::path::Path;

use velodrome_acl::{SECRET_DIGITS, new_secret};
use velodrome_config::{ClusterSecrets, Config};
use velodrome_control::settings::{Difference, SECRET, SettingsReport};

use crate::table::table;
use crate::{Failure, usage_error};

/// The output of `velodrome cluster settings`.
pub(crate) fn show(report: &SettingsReport) -> String {
    let row = |name: &str, value: &str, nodes: &str| {
        [name, if value.is_empty() { "-" } else { value }, nodes].map(str::to_owned)
    };
    let (mut rows, differences) = (Vec::new(), report.differences());
    for (name, value) in &report.cluster {
        let origin = if report.from_flags.contains(name) { ", from flags" } else { "" };
        rows.push(row(name, value, &format!("the cluster{origin}")));
    }
    let secret = report.nodes.values().find_map(|values| values.get(SECRET));
    if let Some(secret) = secret.filter(|_| differences.iter().all(|it| it.name != SECRET)) {
        rows.push(row(SECRET, secret, "each node"));
    }
    for Difference { name, values } in &differences {
        rows.extend(values.iter().map(|(value, nodes)| row(name, value, &nodes.join(", "))));
    }
    let mut text = table(["setting", "value", "set on"], rows, 0) + "\n";
    let names: Vec<&str> = differences.iter().map(|it| it.name).collect();
    if !names.is_empty() {
        text += &format!("The nodes differ in {}.\n", names.join(", "));
    } else if report.overridden.is_empty() && report.passwords.is_empty() {
        text += "The nodes agree.\n";
    }
    text.extend(report.password_difference().map(|it| it + "\n"));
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
