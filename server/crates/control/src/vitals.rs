//! Exchanges the nodes' vitals (`ring/src/vitals.rs`), and takes a sick node out of the others' way.
//!
//! None of that needs its disk or its shards. As long as the others can do without it, a sick node
//! - does not lead Raft or campaign (`election.rs`),
//! - reports no position, which could win the election that is to replace it (`proposals.rs`).
//!
//! While its Raft log hangs, it reads the committed cluster state from the others, so that its shards
//! find the new primaries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::Cluster;
use velodrome_ring::planner::YIELD_MS_MAX;
use velodrome_ring::replication::Member;
use velodrome_ring::vitals::{ClusterVitals, SyncState, Vitals};

use crate::local::{LocalNode, RaftContext, lock};
use crate::message::{Request, Response};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// Unchanged vitals are sent this often.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const REPORT_AGE_MAX: Duration = Duration::from_millis(3500);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(750);
/// A little longer than the leader keeps a recovered node from being primary.
const RECOVERY_TIME: Duration = Duration::from_millis(YIELD_MS_MAX + 2000);

/// The vitals that this node knows, its own included.
#[derive(Default)]
pub(crate) struct Reports {
    received: BTreeMap<Member, (Vitals, Instant)>,
    /// Those of the last sample.
    current: Arc<ClusterVitals>,
    /// This node is sick, and the healthy voters are a majority.
    abdicates: bool,
    /// When this node was last sick, unless it has begun to stop since.
    sick_at: Option<Instant>,
}

impl Reports {
    pub(crate) fn current(&self) -> Arc<ClusterVitals> {
        self.current.clone()
    }

    pub(crate) fn abdicates(&self) -> bool {
        self.abdicates
    }

    /// Whether a node has reported lately, which it does only while it serves as a member.
    pub(crate) fn has_reported(&self, node: NodeId, within: Duration) -> bool {
        self.received.iter().any(|(it, (_, at))| it.node == node && at.elapsed() < within)
    }

    /// Notes that this node yields for another reason than its recovery.
    pub(crate) fn end_recovery(&mut self) {
        self.sick_at = None;
    }

    fn record(&mut self, member: Member, vitals: Vitals) {
        self.received.insert(member, (vitals, Instant::now()));
    }
}

/// Samples this node's vitals, and sends them at once if they change a decision.
pub(crate) async fn report(local: Arc<LocalNode>, context: RaftContext) {
    let (mut sent, mut due, mut calls) = (Vitals::default(), Instant::now(), JoinSet::new());
    loop {
        let own = sample(&local, &context);
        publish(&local, &context);
        match own.sickness.map(SyncState::Sick) {
            _ if own.sickness == sent.sickness => {}
            Some(state) => tracing::error!("this node cannot write: {}", state.name()),
            None => tracing::info!("this node can write again"),
        }
        let cluster = context.machine.cluster();
        // A node that this one has not heard from has hardly heard from it.
        let known = local.vitals();
        let has_stranger =
            cluster.peers(local.node()).any(|it| !it.is_down && known.of(it.info.member).is_none());
        if Instant::now() >= due || !own.agree_with(&sent) || has_stranger {
            (sent, due) = (own, Instant::now() + REPORT_INTERVAL);
            let request = || Request::Vitals(context.member, sent.clone());
            local.broadcast(cluster.peers(local.node()), request, REPORT_INTERVAL).detach_all();
        }
        calls.try_join_next();
        if calls.is_empty() && is_raft_hung(&local, &context) {
            calls.spawn(fetch_state(local.clone(), context.clone(), cluster));
        }
        sleep(SAMPLE_INTERVAL).await;
    }
}

/// Takes another node's vitals, and responds with this node's.
pub(crate) fn respond(local: &LocalNode, member: Member, vitals: Vitals) -> Response {
    lock(&local.vitals).record(member, vitals);
    let Some(context) = local.context() else { return Response::Vitals(None) };
    if local.vitals().of(member).is_none() {
        publish(local, &context);
    }
    Response::Vitals(local.vitals().of(context.member).map(|own| (context.member, own.clone())))
}

/// Fetches the vitals of all nodes that are up. Returns those that have not responded.
pub(crate) async fn refresh(local: &Arc<LocalNode>, context: &RaftContext) -> BTreeSet<NodeId> {
    let (cluster, known) = (context.machine.cluster(), local.vitals());
    let Some(own) = known.of(context.member) else { return BTreeSet::new() };
    let asked = || cluster.peers(local.node()).filter(|it| !it.is_down);
    let mut silent: BTreeSet<NodeId> = asked().map(|it| it.info.member.node).collect();
    let request = || Request::Vitals(context.member, own.clone());
    let calls = local.broadcast(asked(), request, RESPONSE_TIMEOUT);
    for response in calls.join_all().await {
        if let Some(Response::Vitals(Some((member, vitals)))) = response
            && cluster.is_member(member)
        {
            silent.remove(&member.node);
            lock(&local.vitals).record(member, vitals);
        }
    }
    publish(local, context);
    silent
}

/// Whether this node is sick, and Raft waits for its disk.
pub(crate) fn is_raft_hung(local: &LocalNode, context: &RaftContext) -> bool {
    local.vitals().is_sick(context.member) && context.raft_log.write_time() > SAMPLE_INTERVAL
}

fn sample(local: &LocalNode, context: &RaftContext) -> Vitals {
    let mut own = local.shards.sample_vitals(context.raft_log.write_time());
    let mut reports = lock(&local.vitals);
    reports.sick_at = own.sickness.map(|_| Instant::now()).or(reports.sick_at);
    own.is_recovering = reports.sick_at.is_some_and(|at| at.elapsed() < RECOVERY_TIME);
    reports.record(context.member, own.clone());
    own
}

/// Makes the latest reports current, here and for the rest of the node.
fn publish(local: &LocalNode, context: &RaftContext) {
    let mut reports = lock(&local.vitals);
    reports.received.retain(|_, (_, at)| at.elapsed() < REPORT_AGE_MAX);
    let all = reports.received.iter().map(|(member, (vitals, _))| (*member, vitals.clone()));
    reports.current = Arc::new(all.collect());
    reports.abdicates =
        reports.current.is_sick(context.member) && has_healthy_majority(context, &reports.current);
    if reports.current.has_sick() {
        local.suspicion.notify_one();
    }
    local.shards.set_vitals(reports.current());
}

/// Whether most voters have reported lately, and can write.
fn has_healthy_majority(context: &RaftContext, vitals: &ClusterVitals) -> bool {
    let (cluster, voters) = (context.machine.cluster(), context.machine.voters());
    let reports = voters.iter().filter_map(|node| vitals.of(cluster.nodes.get(node)?.info.member));
    reports.filter(|it| it.sickness.is_none()).count() > voters.len() / 2
}

/// Adopts the newest state that another node has applied. The requests also show that this one is up.
async fn fetch_state(local: Arc<LocalNode>, context: RaftContext, known: Arc<Cluster>) {
    let request = || Request::Committed { after: known.revision };
    let mut calls = local.broadcast(known.peers(local.node()), request, RESPONSE_TIMEOUT);
    while let Some(response) = calls.join_next().await {
        if let Ok(Some(Response::Committed(Some(snapshot)))) = response
            && let Err(error) = context.machine.run_ahead(&snapshot)
        {
            tracing::warn!(%error, "cannot read another node's cluster state");
        }
    }
}
