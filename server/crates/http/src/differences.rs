//! The settings in which the nodes of a cluster differ.

use std::collections::BTreeMap;

use axum::Json;
use serde::Serialize;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use velodrome_config::cluster_wide;
use velodrome_control::settings::SettingsReport;

use crate::AppState;
use crate::cluster::parse_reply;
use crate::problem::Problem;

pub(crate) fn routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new().routes(routes!(cluster_settings))
}

#[derive(Serialize, ToSchema)]
struct ClusterSettings {
    /// The values in the cluster state, which override each node's own.
    cluster: BTreeMap<String, String>,
    differences: Vec<SettingDifference>,
    /// The nodes that were not compared: they are down, or did not respond.
    missing: Vec<String>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct SettingDifference {
    name: String,
    /// Whether the setting governs the keyspace, so that keys are treated differently by node.
    cluster_wide: bool,
    /// The nodes that have each value.
    values: BTreeMap<String, Vec<String>>,
}

/// Returns the cluster-wide settings, and the settings in which nodes differ.
#[utoipa::path(get, path = "/cluster/settings", tag = "Cluster",
    responses((status = 200, body = ClusterSettings)))]
async fn cluster_settings(app: AppState) -> Result<Json<ClusterSettings>, Problem> {
    let reply = app.gateway.call_text(&[b"CLUSTER", b"SETTINGS"]).await?;
    let report: SettingsReport = parse_reply(&reply)?;
    let owned = |(value, nodes): (&str, Vec<&str>)| {
        (value.to_owned(), nodes.into_iter().map(str::to_owned).collect())
    };
    let differences = report.differences().into_iter().map(|it| SettingDifference {
        name: it.name.to_owned(),
        cluster_wide: cluster_wide::sharing(it.name).is_some(),
        values: it.values.into_iter().map(owned).collect(),
    });
    let differences = differences.collect();
    Ok(Json(ClusterSettings { cluster: report.cluster, differences, missing: report.missing }))
}
