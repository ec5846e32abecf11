//! Reports this node's flags to the cluster, with the facts that `ring/src/flags.rs` lists.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use velodrome_ring::cluster::{Change, Cluster};
use velodrome_ring::flags::{COMPLETE_AOF, NodeFlags, UNCLEAN_CONFIRMED};
use velodrome_ring::replication::Member;

use super::catch_up;
use super::local::{LocalNode, RaftContext, lock};
use super::message::Response;
use super::operate::{APPLY_TIMEOUT, NOT_APPLIED};

/// How often a node checks whether it has something new to report.
pub(crate) const INTERVAL: Duration = Duration::from_millis(250);
/// In place of a boot id: the append-only log is complete after any reboot.
const ANY_BOOT: &str = "any";

/// What a crash leaves of the writes that this node has acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Durability {
    /// Nothing, or an old snapshot.
    #[default]
    Partial,
    /// All, unless the machine crashes too.
    Written,
    /// All.
    Synced,
}

/// Keeps the report up to date.
pub(crate) async fn maintain(local: Arc<LocalNode>, context: RaftContext) {
    loop {
        if let Err(error) = report(&local, &context).await {
            tracing::debug!(error, "could not commit this node's flags");
        }
        sleep(INTERVAL).await;
    }
}

/// Brings the report up to date.
pub(crate) async fn report(local: &Arc<LocalNode>, context: &RaftContext) -> Result<(), String> {
    // Otherwise an earlier report could be committed last.
    let _turn = local.report_lock.lock().await;
    let (cluster, member) = (context.machine.cluster(), context.member);
    let mut flags = local.config.flags.clone();
    flags.own.extend(lock(&local.user_records).clone());
    flags.own.extend(complete_aof(local, &cluster, member).map(|it| (COMPLETE_AOF.into(), it)));
    let confirmed = confirmation(local, &cluster).await;
    flags.own.extend(confirmed.map(|it| (UNCLEAN_CONFIRMED.into(), it)));
    let is_reported = |cluster: &Cluster| reported(cluster, member) == Some(&flags);
    if is_reported(&cluster) || !cluster.is_member(member) {
        return Ok(());
    }
    local.commit(Change::Flags(member, flags.clone())).await?;
    let applied = timeout(APPLY_TIMEOUT, context.machine.wait_until(is_reported)).await;
    applied.map_err(|_| NOT_APPLIED.to_owned())
}

fn reported(cluster: &Cluster, member: Member) -> Option<&NodeFlags> {
    cluster.flags.as_ref()?.of(member)
}

/// The value of [`UNCLEAN_CONFIRMED`], once no shard can serve without knowing the setting.
async fn confirmation(local: &LocalNode, cluster: &Cluster) -> Option<String> {
    let wanted = cluster.unclean_failover_since()?.to_string();
    let Some(sent) = local.shards_cluster() else { return Some(wanted) };
    let is_confirmed = cluster.reported(local.node(), UNCLEAN_CONFIRMED) == Some(&wanted)
        || sent.unclean_failover_since() == cluster.unclean_failover_since()
            && matches!(catch_up::respond(local, sent.revision).await, Response::Done);
    is_confirmed.then_some(wanted)
}

/// The value of [`COMPLETE_AOF`]: an incarnation, and the boot for which that holds.
fn complete_aof(local: &LocalNode, cluster: &Cluster, member: Member) -> Option<String> {
    let mut lowest = lock(&local.lowest_durability);
    // A log that was switched on again is incomplete until it has been rewritten.
    *lowest = local.shards.durability().min(*lowest);
    let boot = match *lowest {
        Durability::Partial => return None,
        Durability::Written => local.boot_id.as_deref()?,
        Durability::Synced => ANY_BOOT,
    };
    let before = cluster.reported(member.node, COMPLETE_AOF).and_then(|it| it.split_once(' '));
    let since = before.filter(|(_, it)| *it == ANY_BOOT || local.boot_id.as_deref() == Some(it));
    let since = since.map_or_else(|| member.incarnation.to_string(), |(since, _)| since.to_owned());
    Some(format!("{since} {boot}"))
}

/// An id that changes when this machine reboots.
pub(crate) fn boot_id() -> Option<String> {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(text.trim().to_owned()).filter(|it| !it.is_empty())
}
