//! The route that lists queues.

use std::cmp::Reverse;

use axum::Json;
use serde::Serialize;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use velodrome_monitoring::queues::Queue;

use crate::AppState;
use crate::cluster::parse_reply;
use crate::gateway::text;
use crate::problem::Problem;

/// Limits the response, and the number of series in `/metrics`.
const QUEUES_MAX: usize = 200;

pub(crate) fn routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new().routes(routes!(queues))
}

#[derive(Serialize, ToSchema)]
struct Queues {
    /// Those with blocked clients or consumer groups, then the longest.
    queues: Vec<Queue>,
}

/// Lists the cluster's lists and streams, with their backlog and consumers.
#[utoipa::path(get, path = "/queues", tag = "Keys",
    responses((status = 200, body = Queues), (status = 403, body = Problem)))]
async fn queues(app: AppState) -> Result<Json<Queues>, Problem> {
    Ok(Json(Queues { queues: query(&app, &[b"QUEUES"]).await? }))
}

/// The queues that this node is the primary of.
pub(crate) async fn of_node(app: &AppState) -> Result<Vec<Queue>, Problem> {
    query(app, &[b"QUEUES", b"LOCAL"]).await
}

async fn query(app: &AppState, request: &[&[u8]]) -> Result<Vec<Queue>, Problem> {
    // BIGKEYS reveals as much, and API keys from before QUEUES may run it.
    let reply = app.gateway.call_permitted_as("bigkeys", request).await?;
    let value = reply.value();
    let queues = value.items().iter().map(|it| parse_reply(&text(Some(it))));
    let mut queues: Vec<Queue> = queues.collect::<Result<_, _>>()?;
    queues.retain(|queue| app.gateway.sees_database(queue.db));
    queues.sort_by_key(|it| Reverse((it.blocked_clients > 0 || !it.groups.is_empty(), it.length)));
    queues.truncate(QUEUES_MAX);
    Ok(queues)
}
