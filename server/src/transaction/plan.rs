//! How an attempt is isolated from others, and which locks it takes first.

use velodrome_config::Consistency;
use velodrome_ids::Slot;
use velodrome_protocol::command::{Command, ConfigCommand, ExportCommand, Route};
use velodrome_protocol::resp::Proto;
use velodrome_transactions::{LockSet, Mode, Source};

use crate::limits::SLOT_LOCKS_MAX;
use crate::mail::batch::Scope;
use crate::mail::routes::NO_ADDRESS;
use crate::mail::step::Abort;
use crate::transaction::exchange::View;
use crate::transaction::job::{
    Declared, Job, Work, cluster_wide_count, needs_all_primaries, scope_of,
};

/// How an attempt is isolated from others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Isolation {
    /// It holds its locks until it ends. They are all on this node.
    Node,
    /// It holds its locks until it ends, on any nodes, and commits atomically.
    Cluster(Locking),
    /// Each shard runs its part of a round as a transaction of its own.
    PerShard,
}

/// How an attempt takes declared locks on several nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Locking {
    /// Together with its first round, without waiting.
    AtOnce,
    /// Node by node, in an order on which all agree, so that it may wait.
    InOrder,
}

/// Decides where a job takes its locks, and which.
pub(super) fn plan(
    job: &Job,
    declared: &mut Declared,
    (learnt, locking): (&LockSet, Locking),
    view: &View,
) -> Result<(Isolation, LockSet), Abort> {
    let (routes, mut locks) = (&view.routes, std::mem::take(&mut declared.locks));
    if let Work::Relocate(_) = job.work {
        return Ok((Isolation::PerShard, locks));
    }
    let command = job.command().map(|(_, command)| command);
    if let Some(command) = command.as_ref().filter(|it| it.route() == Route::AllShards) {
        let scope = scope_of(command, Source::Client, &job.caller);
        let is_reached = |shard| shard != NO_ADDRESS && view.reaches(shard);
        if needs_all_primaries(command, scope, routes) && !routes.primaries().all(is_reached) {
            return Err(Abort::Unserved);
        }
        let is_relaxed = view.level_of(&job.caller) == Consistency::One;
        let is_snapshot = matches!(command, Command::DbSize | Command::Keys { .. })
            && scope == Scope::Cluster
            && !is_relaxed;
        let is_always_atomic = matches!(
            command,
            Command::SwapDb { .. }
                | Command::Remove(_)
                | Command::Export(ExportCommand::Begin { .. })
        );
        if routes.is_clustered() && (is_snapshot || is_always_atomic) {
            // Under load, a lock on all keys is never free at once.
            return Ok((Isolation::Cluster(Locking::InOrder), locks));
        }
        let shards = view.shards_within(scope);
        let is_whole_node = shards == routes.local_shards() && !matches!(command, Command::Scan(_));
        // The node serves on while Raft commits them.
        let has_only_cluster_settings = matches!(command, Command::Config(ConfigCommand::Set { pairs })
            if pairs.len() == cluster_wide_count(command, &job.caller, routes));
        let is_atomic = is_whole_node && !locks.is_empty() && !has_only_cluster_settings;
        return Ok((if is_atomic { Isolation::Node } else { Isolation::PerShard }, locks));
    }
    let shards = routes.shards_of(locks.slots());
    if !shards.iter().all(|shard| view.reaches(*shard)) {
        return Err(Abort::Unserved);
    }
    if let Work::Exec { watched, .. } = &job.work
        && watched.iter().any(|(shard, slot)| routes.shard_of(*slot) != *shard)
    {
        // The key may have changed on its new shard.
        return Err(Abort::WatchedKeyChanged);
    }
    if routes.is_clustered() && !is_per_shard(job, view) {
        locks.merge(learnt);
        let locking = if locks.whole_mode().is_some() { Locking::InOrder } else { locking };
        return Ok((Isolation::Cluster(locking), locks));
    }
    if !shards.iter().all(|shard| routes.is_local(*shard)) {
        return Ok((Isolation::PerShard, locks));
    }
    if !learnt.is_empty() {
        // Slots that have moved to another node meanwhile fail when they are used.
        let is_here = |(slot, _): &&(Slot, Mode)| routes.is_local(routes.shard_of(*slot));
        let here: LockSet = learnt.slots().iter().filter(is_here).copied().collect();
        locks.merge(&here.with_whole(learnt.whole_mode()));
    } else if !view.is_replicated && declared.filter.is_some() {
        if let Some((_, mode)) = locks.slots().get(SLOT_LOCKS_MAX) {
            locks = LockSet::whole(*mode);
        }
        // Replicas get a transaction's changes late, so nothing may change its slots before.
        locks = locks.with_filter(declared.filter.take());
    }
    Ok((Isolation::Node, locks))
}

/// Whether a job needs no isolation across nodes: `WATCH`, memcached's `get`, and commands on
/// independent keys at consistency level `one`.
fn is_per_shard(job: &Job, view: &View) -> bool {
    let is_relaxed = view.level_of(&job.caller) == Consistency::One
        || matches!(job.caller.proto, Proto::Memcached(_))
        || matches!(job.work, Work::Command { spec, .. } if spec.name == "watch");
    is_relaxed && job.has_independent_keys() && !job.blocks()
}
