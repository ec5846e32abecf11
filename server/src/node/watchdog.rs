//! Finds out whether this node is sick: its disk is unwritable or hangs, or a shard has stalled.

use std::collections::BTreeMap;
use std::time::Duration;

use rustix::thread::{Pid, gettid};
use tokio::time::Instant;
use velodrome_ids::ShardId;
use velodrome_ring::vitals::Sickness;

use crate::mail::mailbox::Mailboxes;
use crate::shard::node_state::NodeState;

/// A write hangs after this long. One that begins a new file has three syncs, which may take a second each.
const WRITE_TIME_MAX: Duration = Duration::from_millis(3500);
/// A shard without a turn is woken after the first of these times, and has stalled after the second.
const WAKE_AFTER: Duration = Duration::from_millis(500);
const STALL_TIME_MAX: Duration = Duration::from_secs(2);
/// A longer time between two examinations means that the whole process was paused.
const INTERVAL_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Watchdog {
    shards: BTreeMap<ShardId, WatchedShard>,
    /// The last examination, and its result.
    last: Option<(Instant, Option<Sickness>)>,
}

struct WatchedShard {
    thread: Pid,
    pulse: usize,
    /// When that was first seen, and when the shard last had an excuse for not turning.
    since: Instant,
    excused: Instant,
}

impl Watchdog {
    /// Watches the calling thread as this shard.
    pub(super) fn watch(&mut self, shard: ShardId) {
        let now = Instant::now();
        self.shards
            .insert(shard, WatchedShard { thread: gettid(), pulse: 0, since: now, excused: now });
    }

    /// Must be called several times a second.
    pub(super) fn examine(
        &mut self,
        node: &NodeState,
        mailboxes: &Mailboxes,
        raft_write_time: Duration,
    ) -> Option<Sickness> {
        let before = self.last.and_then(|(_, sickness)| sickness);
        let was_paused = self.last.is_none_or(|(at, _)| at.elapsed() > INTERVAL_MAX);
        let has_stalled =
            self.has_stalled_shard(node, mailboxes, was_paused || mailboxes.stopping());
        let aof = node.aof.as_deref().filter(|aof| aof.is_on());
        let is_aof_hung = aof.is_some_and(|aof| aof.busy_time() > WRITE_TIME_MAX);
        if let Some(aof) = &node.aof {
            // While it is a primary, writes wait for the disk or for the failover.
            aof.set_given_up(is_aof_hung && before.is_some() && !is_primary(node));
        }
        // An idle node would otherwise notice a full disk only when a quorum needs it.
        let is_full =
            || node.health().observation.persistence.as_ref().is_some_and(|it| it.is_disk_full());
        let sickness = if was_paused {
            before
        } else if aof.is_some_and(|aof| aof.is_full_or_failed() || is_full())
            || node.snapshots.as_ref().is_some_and(|it| it.rejects_writes(&node.config()))
        {
            Some(Sickness::DiskUnwritable)
        } else if is_aof_hung || raft_write_time > WRITE_TIME_MAX {
            Some(Sickness::DiskHung)
        } else {
            has_stalled.then_some(Sickness::ShardStalled)
        };
        self.last = Some((Instant::now(), sickness));
        sickness
    }

    /// A shard that uses or wants a CPU is running a command. It may have borrowed the others' stores
    /// for that, so it excuses them too.
    fn has_stalled_shard(
        &mut self,
        node: &NodeState,
        mailboxes: &Mailboxes,
        mut are_excused: bool,
    ) -> bool {
        let now = Instant::now();
        for (id, shard) in &mut self.shards {
            let pulse = node.pulses.of(*id);
            if pulse != shard.pulse {
                (shard.pulse, shard.since, shard.excused) = (pulse, now, now);
            } else if now - shard.since > WAKE_AFTER {
                are_excused |= is_runnable(shard.thread);
                mailboxes.waker(*id).into_iter().for_each(|it| it.wake());
            }
        }
        self.shards.values_mut().filter(|_| are_excused).for_each(|it| it.excused = now);
        self.shards.values().any(|it| now - it.excused > STALL_TIME_MAX)
    }
}

fn is_primary(node: &NodeState) -> bool {
    let cluster = node.cluster(&node.config());
    cluster.nodes.get(&node.node).is_some_and(|it| cluster.is_primary(it.info.member))
}

/// Whether a thread of this process is running or waits for a CPU. Without `/proc`, it may be.
fn is_runnable(thread: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/self/task/{}/stat", thread.as_raw_nonzero()));
    stat.ok()
        .is_none_or(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('R')))
}
