//! Commits what decides whether a cluster spreads: its busy databases (`ring/src/growth.rs`), and the
//! end of their colocation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use velodrome_ring::cluster::Change;
use velodrome_ring::colocation::Relocated;
use velodrome_ring::growth::BusyMeter;

use crate::local::{LocalNode, RaftContext};
use crate::message::{Request, Response};

const PERIOD: Duration = Duration::from_secs(1);

/// Keeps the busy databases up to date while primaries are together.
pub(crate) async fn report_busy(local: &Arc<LocalNode>, context: &RaftContext) {
    let (since, mut meter) = (Instant::now(), BusyMeter::default());
    loop {
        let cluster = context.machine.cluster();
        let (known, mut next) = (cluster.busy_databases(), None);
        if cluster.growth.is_none() {
            // The Raft log is from a release before 0.3.0, and gets its flags first.
            next = cluster.flags.as_ref().map(|_| known);
        } else if cluster.is_together() {
            let now_ms = since.elapsed().as_millis() as u64;
            let mut counts = BTreeMap::from([(local.node(), local.shards.cross_group_writes())]);
            let others = cluster.peers(local.node()).filter(|it| !it.is_down);
            for response in local.broadcast(others, || Request::CrossGroup, PERIOD).join_all().await
            {
                if let Some(Response::CrossGroup(node, writes)) = response {
                    counts.insert(node, writes);
                }
            }
            let mut busy =
                meter.sample(now_ms, counts, known).without(cluster.colocation.colocated());
            // A quiet weekend must not spread the cluster.
            if cluster.nodes.len() > cluster.layout.copies {
                busy = busy.and(known);
            }
            next = Some(busy).filter(|busy| *busy != known);
        }
        if let Some(busy) = next
            && let Err(error) = context.write(local, Change::Busy(busy).into()).await
        {
            tracing::debug!(%error, "could not commit the busy databases");
        }
        sleep(PERIOD).await;
    }
}

/// Opens the closed databases. If that fails, their shard reports again.
pub(crate) async fn open(local: Arc<LocalNode>, report: Relocated) {
    if let Err(error) = local.commit(Change::Relocated(report)).await {
        tracing::debug!(error, "could not open the closed databases");
    }
}
