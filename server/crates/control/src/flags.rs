//! Reports this node's flags to the cluster, with the facts that `ring/src/flags.rs` lists.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use velodrome_ring::cluster::{Change, Cluster};
use velodrome_ring::flags::{AOF_HISTORY, COMPLETE_AOF, NodeFlags, UNCLEAN_CONFIRMED};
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

/// The append-only log as this process has found it.
#[derive(Clone, Copy, Debug)]
pub struct LoadedAof {
    /// Changes whenever the log may have lost frames.
    pub history_id: u64,
    /// The first frame that this process adds.
    pub next_frame: u64,
    /// It has just lost frames, or may have.
    pub may_lack_frames: bool,
}

impl LoadedAof {
    /// The value of [`AOF_HISTORY`].
    fn fact(self) -> String {
        format!("{} {}", self.history_id, self.next_frame)
    }

    /// Whether this is the log of the process that has reported a fact, with that process's frames. An
    /// earlier copy lacks them. Release 0.4.0 reports no such fact.
    fn continues(self, fact: Option<&String>) -> bool {
        let is_continued = |fact: &String| {
            fact.split_once(' ').is_some_and(|(id, first_frame)| {
                id.parse() == Ok(self.history_id)
                    && first_frame.parse().is_ok_and(|it: u64| it < self.next_frame)
            })
        };
        !self.may_lack_frames && fact.is_none_or(is_continued)
    }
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
    flags.own.extend(local.loaded_aof.get().map(|it| (AOF_HISTORY.into(), it.fact())));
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
    let since = complete_since(cluster, member, local.boot_id.as_deref(), local.loaded_aof.get());
    Some(format!("{since} {boot}"))
}

/// The first incarnation of this member's node whose writes are all in its append-only log.
fn complete_since(
    cluster: &Cluster,
    member: Member,
    boot_id: Option<&str>,
    aof: Option<&LoadedAof>,
) -> u64 {
    let has_same_log = reported(cluster, member).is_some()
        || aof.is_some_and(|it| it.continues(cluster.reported(member.node, AOF_HISTORY)));
    let before = cluster.reported(member.node, COMPLETE_AOF).and_then(|it| it.split_once(' '));
    let is_valid = |boot| has_same_log && (boot == ANY_BOOT || boot_id == Some(boot));
    let since =
        before.filter(|&(_, boot)| is_valid(boot)).and_then(|(since, _)| since.parse().ok());
    since.unwrap_or(member.incarnation)
}

#[cfg(test)]
mod tests {
    use velodrome_ring::NodeId;
    use velodrome_ring::cluster::NodeInfo;

    use super::*;

    #[test]
    fn only_the_same_log_is_complete_after_a_restart() {
        let [former, next] = [1, 2].map(|incarnation| Member { node: NodeId(1), incarnation });
        let info = |member| NodeInfo { member, cores: 1, ..NodeInfo::default() };
        let report = |cluster: &mut Cluster, member, aof: Option<LoadedAof>| {
            let mut flags = NodeFlags::default();
            flags.own.insert(COMPLETE_AOF.into(), "1 boot".into());
            flags.own.extend(aof.map(|it| (AOF_HISTORY.into(), it.fact())));
            assert!(cluster.apply(Change::Flags(member, flags)));
        };
        let restarted = |earlier| {
            let mut cluster = Cluster::alone(info(former));
            report(&mut cluster, former, earlier);
            cluster.apply(Change::Join(info(next)));
            cluster
        };
        let earlier = LoadedAof { history_id: 7, next_frame: 10, may_lack_frames: false };
        let grown = LoadedAof { next_frame: 20, ..earlier };
        let damaged = LoadedAof { may_lack_frames: true, ..grown };
        let cases = [
            (Some(earlier), Some(grown), "boot", 1),
            (Some(earlier), Some(grown), "reboot", 2),
            (Some(earlier), Some(earlier), "boot", 2),
            (Some(earlier), Some(LoadedAof { history_id: 8, ..grown }), "boot", 2),
            (Some(earlier), None, "boot", 2),
            // The node has run release 0.4.0.
            (None, Some(grown), "boot", 1),
            (None, Some(damaged), "boot", 2),
        ];
        for (earlier, found, boot, since) in cases {
            let actual = complete_since(&restarted(earlier), next, Some(boot), found.as_ref());
            assert_eq!(actual, since, "{earlier:?}, {found:?}, {boot}");
        }

        let mut cluster = restarted(Some(earlier));
        report(&mut cluster, next, Some(grown));
        assert_eq!(complete_since(&cluster, next, Some("boot"), Some(&grown)), 1, "it stays so");
    }
}
