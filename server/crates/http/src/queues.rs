//! The route that lists queues.

use axum::Json;
use serde::Serialize;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use velodrome_monitoring::queues::{QUEUES_MAX, Queue, rank};

use crate::AppState;
use crate::cluster::parse_reply;
use crate::gateway::text;
use crate::problem::Problem;

pub(crate) fn routes() -> OpenApiRouter<AppState> {
    OpenApiRouter::new().routes(routes!(queues))
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Queues {
    /// Those with a stuck consumer, then the longest.
    queues: Vec<Queue>,
    /// Whether there are more than the list can have.
    is_cut: bool,
}

/// Lists the cluster's lists and streams, with their backlog and consumers.
#[utoipa::path(get, path = "/queues", tag = "Keys",
    responses((status = 200, body = Queues), (status = 403, body = Problem)))]
async fn queues(app: AppState) -> Result<Json<Queues>, Problem> {
    query(&app, &[b"QUEUES"]).await.map(Json)
}

/// The queues that this node is the primary of.
pub(crate) async fn of_node(app: &AppState) -> Result<Vec<Queue>, Problem> {
    query(app, &[b"QUEUES", b"LOCAL"]).await.map(|it| it.queues)
}

async fn query(app: &AppState, request: &[&[u8]]) -> Result<Queues, Problem> {
    // BIGKEYS reveals as much, and API keys from before QUEUES may run it.
    let reply = app.gateway.call_permitted_as("bigkeys", request).await?;
    let value = reply.value();
    let queues = value.items().iter().map(|it| parse_reply(&text(Some(it))));
    let mut queues: Vec<Queue> = queues.collect::<Result<_, _>>()?;
    // The shards have cut their lists without regard to the caller's databases.
    let is_cut = queues.len() > QUEUES_MAX;
    queues.retain(|queue| app.gateway.sees_database(queue.db));
    rank(&mut queues, QUEUES_MAX);
    Ok(Queues { queues, is_cut })
}
