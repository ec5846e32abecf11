//! Reports the queues of a store.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use velodrome_commands::{self as commands, Backlog, GroupBacklog};
use velodrome_metrics::gauges::Snapshot;
use velodrome_monitoring::names::printable;
use velodrome_monitoring::queues::{
    Consumer, ConsumerGroup, EVICTION_CURE, QUEUES_MAX, Queue, STUCK_MS, eviction_problem, rank,
};

use super::Store;
use crate::shard::env::Env;

/// One more than a list shows, so that its reader can tell whether it was cut.
const REPORTED_MAX: usize = QUEUES_MAX + 1;
/// The groups that are reported for one stream.
const GROUPS_MAX: usize = 32;
/// The groups of a stream, and the consumers of a group, among which the stuck ones are looked for.
const EXAMINED_MAX: usize = 4096;

impl Store {
    /// This shard's part of QUEUES.
    pub(crate) fn queues(&self, env: &Env) -> Vec<Queue> {
        let effects = self.engine.effects();
        let keys: BTreeSet<_> = effects.queues.keys().chain(effects.waiters.keys()).collect();
        let mut queues = Vec::new();
        for (db, key) in
            keys.into_iter().filter(|(db, key)| self.owns(env, env.routes.slots(*db).of(key)))
        {
            let (blocked_clients, awaits_list) = effects.waiters.blocked_on(db, key);
            let empty_list =
                awaits_list.then_some(Backlog { len: 0, group_count: 0, groups: None });
            let backlog = self.backlog(env, db, key, EXAMINED_MAX).or(empty_list);
            let Some(Backlog { len, group_count, groups }) = backlog else { continue };
            queues.push(Queue {
                key: printable(key),
                db,
                type_name: if groups.is_some() { "stream" } else { "list" }.to_owned(),
                node: env.node_state.name.clone(),
                length: len,
                blocked_clients,
                group_count,
                groups: ranked_groups(groups.unwrap_or_default()),
            });
        }
        rank(&mut queues, REPORTED_MAX);
        queues
    }

    /// Makes room for further queues, and warns once if eviction endangers them.
    pub(crate) fn check_queues(&mut self, env: &Env) {
        let queues = &self.engine.effects().queues;
        if queues.is_full() {
            let len =
                |db, key| self.backlog(env, db, key, 0).map(|it| (it.group_count > 0, it.len));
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

    fn backlog(&self, env: &Env, db: u8, key: &[u8], examined_max: usize) -> Option<Backlog> {
        let key = self.engine.hasher().key(db, env.routes.slots(db).of(key), key);
        commands::backlog(&self.engine, &key, examined_max, &env.ctx)
    }
}

fn ranked_groups(groups: Vec<GroupBacklog>) -> Vec<ConsumerGroup> {
    let mut groups: Vec<_> = groups.into_iter().map(group_of).collect();
    groups.sort_by_key(|it| Reverse((it.is_stuck(), it.lag + it.pending)));
    groups.truncate(GROUPS_MAX);
    groups
}

fn group_of(group: GroupBacklog) -> ConsumerGroup {
    let GroupBacklog { name, lag, pending, consumer_count, consumers } = group;
    let consumers = consumers
        .into_iter()
        .map(|(name, pending, idle_ms)| Consumer {
            name: printable(&name),
            pending,
            idle_ms,
            is_stuck: pending > 0 && idle_ms >= STUCK_MS,
        })
        .collect();
    ConsumerGroup { name: printable(&name), lag, pending, consumer_count, consumers }
}
