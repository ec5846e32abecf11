//! Reports the queues of a store.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use velodrome_commands::{self as commands, Backlog, GroupBacklog};
use velodrome_metrics::gauges::Snapshot;
use velodrome_monitoring::names::printable;
use velodrome_monitoring::queues::{
    Consumer, ConsumerGroup, EVICTION_CURE, Queue, eviction_problem,
};

use super::Store;
use crate::shard::env::Env;

/// The queues that one shard reports, and the groups and consumers of each.
const REPORTED_MAX: usize = 100;
const GROUPS_MAX: usize = 32;

impl Store {
    /// This shard's part of QUEUES: those with blocked clients or consumer groups, then the longest.
    pub(crate) fn queues(&self, env: &Env) -> Vec<Queue> {
        let effects = self.engine.effects();
        let keys: BTreeSet<_> = effects.queues.keys().chain(effects.waiters.keys()).collect();
        let mut ranked = BTreeSet::new();
        for (db, key) in
            keys.into_iter().filter(|(db, key)| self.owns(env, env.routes.slots(*db).of(key)))
        {
            let (blocked, awaits_list) = effects.waiters.blocked_on(db, key);
            let empty_list = awaits_list.then_some(Backlog { len: 0, groups: None });
            let Some(backlog) = self.backlog(env, db, key, 1).or(empty_list) else { continue };
            let has_consumers = blocked > 0 || has_groups(&backlog);
            ranked.insert((Reverse((has_consumers, backlog.len)), db, key, blocked));
        }
        let describe = |(Reverse((_, length)), db, key, blocked_clients)| {
            let groups = self.backlog(env, db, key, GROUPS_MAX).and_then(|it| it.groups);
            Queue {
                key: printable(key),
                db,
                type_name: if groups.is_some() { "stream" } else { "list" }.to_owned(),
                node: env.node_state.name.clone(),
                length,
                blocked_clients,
                groups: groups.into_iter().flatten().map(group_of).collect(),
            }
        };
        ranked.into_iter().take(REPORTED_MAX).map(describe).collect()
    }

    /// Makes room for further queues, and warns once if eviction endangers them.
    pub(crate) fn check_queues(&mut self, env: &Env) {
        let queues = &self.engine.effects().queues;
        if queues.is_full() {
            let len = |db, key| self.backlog(env, db, key, 1).map(|it| (has_groups(&it), it.len));
            let mut ranked: Vec<_> =
                queues.keys().map(|(db, key)| (len(db, key), db, key.to_vec())).collect();
            ranked.sort_unstable();
            let dropped = ranked.partition_point(|(len, ..)| len.is_none()).max(ranked.len() / 2);
            ranked[..dropped]
                .iter()
                .for_each(|(_, db, key)| _ = self.engine.effects_mut().queues.remove(*db, key));
        }
        let node_state = &env.node_state;
        if node_state.gauges[env.id.index()].evicted.load(Relaxed) == 0
            || node_state.has_warned_of_queues.load(Relaxed)
        {
            return;
        }
        let mut sum = Snapshot::default();
        for gauges in &node_state.gauges {
            sum.evicted += gauges.evicted.load(Relaxed);
            sum.evicted_job_data += gauges.evicted_job_data.load(Relaxed);
            sum.evicted_queues += gauges.evicted_queues.load(Relaxed);
            sum.queue_reads += gauges.queue_reads.load(Relaxed);
        }
        if let Some(problem) = eviction_problem(&sum, &env.config)
            && !node_state.has_warned_of_queues.swap(true, Relaxed)
        {
            tracing::warn!("{problem} {EVICTION_CURE}");
        }
    }

    fn backlog(&self, env: &Env, db: u8, key: &[u8], listed_max: usize) -> Option<Backlog> {
        let key = self.engine.hasher().key(db, env.routes.slots(db).of(key), key);
        commands::backlog(&self.engine, &key, listed_max, &env.ctx)
    }
}

fn has_groups(backlog: &Backlog) -> bool {
    backlog.groups.as_ref().is_some_and(|groups| !groups.is_empty())
}

fn group_of(group: GroupBacklog) -> ConsumerGroup {
    let GroupBacklog { name, lag, pending, consumer_count, consumers } = group;
    let consumers = consumers
        .into_iter()
        .map(|(name, pending, idle_ms)| Consumer { name: printable(&name), pending, idle_ms })
        .collect();
    ConsumerGroup { name: printable(&name), lag, pending, consumer_count, consumers }
}
