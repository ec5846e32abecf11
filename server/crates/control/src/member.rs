//! What a node does while it is a member of a cluster.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use velodrome_ids::ShardId;
use velodrome_ring::cluster::Change;

use crate::event::{ControlEvent, ControlRequest};
use crate::links::Links;
use crate::local::{LocalNode, RaftContext, lock};
use crate::membership::RecoveryAction;
use crate::message::LeaderCommand;
use crate::participate::Event;
use crate::platform::Datagrams;
use crate::{
    calls, catch_up, contact, flags, gossip, growth, leader, metrics, operate, proposals, recovery,
    users, vitals, voters,
};

/// Capacity of the queue of proposal batches. Shards resend lost proposals.
const PROPOSALS_MAX: usize = 256;
/// How long to batch cluster changes into one event.
const BATCH_DELAY: Duration = Duration::from_millis(1);

/// The control thread's main loop while this node is a member: runs the leader, gossip and metrics
/// tasks, sends the shards each new cluster state, and handles their requests. Returns when the node
/// needs a recovery, or has been decommissioned.
pub(crate) async fn serve(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    gossip: &Arc<dyn Datagrams>,
    requests: &mut mpsc::Receiver<ControlRequest>,
) -> Event {
    let mut tasks = JoinSet::new();
    tasks.spawn(leader::serve(local.clone(), context.clone()));
    tasks.spawn(gossip::run(local.clone(), context.clone(), gossip.clone()));
    tasks.spawn(metrics::broadcast(local.clone(), context.clone()));
    tasks.spawn(vitals::report(local.clone(), context.clone()));
    tasks.spawn(contact::confirm(local.clone(), context.clone()));
    let (proposals, proposed) = mpsc::channel(PROPOSALS_MAX);
    tasks.spawn(proposals::commit(local.clone(), proposed));
    let mut links = Links::new(local.clone(), context.clone());
    let mut changes = context.machine.changes();
    changes.mark_changed();
    let recovery = recovery::wait_until_needed(local, context);
    tokio::pin!(recovery);
    let settings = users::apply_settings(local, context);
    tokio::pin!(settings);
    let (mut has_applied_settings, mut is_leaving) = (false, false);
    loop {
        tokio::select! {
            () = &mut settings, if !has_applied_settings => {
                has_applied_settings = true;
                tasks.spawn(flags::maintain(local.clone(), context.clone()));
                tasks.spawn(users::maintain_passwords(local.clone(), context.clone()));
                changes.mark_changed();
            }
            action = &mut recovery => match action {
                RecoveryAction::Rejoin if is_leaving => return Event::Decommissioned,
                action => return Event::NeedsRecovery(action),
            },
            Ok(()) = changes.changed() => {
                // Coalesce a burst of changes into one event.
                tokio::time::sleep(BATCH_DELAY).await;
                changes.mark_unchanged();
                let cluster = context.machine.cluster();
                match cluster.nodes.get(&local.node()) {
                    Some(own) if own.info.member > context.member => {
                        return Event::NeedsRecovery(RecoveryAction::Rejoin);
                    }
                    Some(own) => is_leaving = own.is_leaving,
                    None if is_leaving => {
                        voters::wait_until_spared(context).await;
                        return Event::Decommissioned;
                    }
                    None => {}
                }
                if cluster.is_member(context.member) {
                    let before = local.last_cluster();
                    local.set_last_cluster(&cluster);
                    if let Some(before) = before {
                        calls::call_removed(local, &before, &cluster);
                    }
                    local.call_members(&cluster);
                }
                // An earlier state may have users that were revoked since, or lack this node's password.
                if !has_applied_settings {
                    continue;
                }
                local.set_shards_cluster(&cluster);
                local.adopt_registries(&cluster);
                for shard in ShardId::all(local.shards.count().into()) {
                    local.shards.notify(shard, ControlEvent::Cluster { cluster: cluster.clone(), me: context.member });
                }
                links.sync_members(&cluster);
                local.retain_members(|node| cluster.nodes.contains_key(&node));
            }
            Some(request) = requests.recv() => match request {
                // Dropping is safe: shards resend lost proposals.
                ControlRequest::Propose(batch) => _ = proposals.try_send(batch),
                ControlRequest::LinkLost { peer, link } => links.lost(peer, link),
                ControlRequest::Relocated(report) => _ = tokio::spawn(growth::open(local.clone(), report)),
            },
        }
    }
}

/// Moves this node's primaries away, then gives up its vote if its Raft state will not survive the
/// process.
pub(crate) async fn hand_over(local: &Arc<LocalNode>) {
    let Some(context) = local.member() else { return };
    lock(&local.vitals).end_recovery();
    let yields = Change::Yield { member: context.member, is_yielding: true };
    if let Err(error) = local.commit(yields).await {
        tracing::warn!(error, "could not hand over this node's primaries");
    }
    context.machine.wait_until(|cluster| !operate::can_hand_over(cluster, context.member)).await;
    // Until the others know the new primaries, they send requests here.
    catch_up::wait_for_others(local, &context).await;
    // With a data directory, the node votes again after a restart.
    if local.config.data_dir.is_none() {
        local.send_to_leader(LeaderCommand::Retire { raft_id: context.raft_id }, false).await;
    }
}
