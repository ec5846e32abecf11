//! The query parameters by which a route covers other nodes than this one.

use serde::Deserialize;
use utoipa::IntoParams;
use velodrome_protocol::resp::Value;

use crate::AppState;
use crate::problem::Problem;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Nodes {
    /// `true` covers all nodes that are up.
    cluster: Option<bool>,
}

impl Nodes {
    pub(crate) fn is_cluster(&self, app: &AppState) -> bool {
        self.cluster == Some(true) && app.config.is_clustered()
    }

    /// Runs a request that CLUSTER CALL accepts on these nodes.
    pub(crate) async fn call<T>(
        &self,
        app: &AppState,
        request: &[&[u8]],
        read: impl Fn(&str, &Value<'_>) -> T,
    ) -> Result<Vec<T>, Problem> {
        let node = if self.is_cluster(app) { "*" } else { app.name() };
        app.gateway.call_on(node, request, read).await
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct OneNode {
    /// The name of the node that has the client; by default this one.
    node: Option<String>,
}

impl OneNode {
    pub(crate) fn name<'a>(&'a self, app: &'a AppState) -> &'a str {
        // Client ids are unique only within a node, so `*` must not stand for all.
        self.node.as_deref().map_or(app.name(), |name| if name == "*" { "" } else { name })
    }
}
