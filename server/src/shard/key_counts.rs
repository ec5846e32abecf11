//! The keys of each database, for INFO: those of a shard, a node or the cluster.

use std::sync::atomic::Ordering::Relaxed;

use crossbeam_utils::CachePadded;
use serde::{Deserialize, Serialize};
use velodrome_engine::DATABASES_MAX;
use velodrome_metrics::gauges::{Gauges, Snapshot};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::Cluster;

use crate::shard::node_state::NodeState;

/// By database. A key counts only on its primary.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KeyCounts {
    pub(crate) keys: [u64; DATABASES_MAX],
    /// The keys with a TTL.
    pub(crate) expires: [u64; DATABASES_MAX],
    /// The estimated sum of their TTLs.
    pub(crate) ttl_sum_ms: [u64; DATABASES_MAX],
    pub(crate) hashes_with_field_ttl: [u64; DATABASES_MAX],
}

impl KeyCounts {
    /// What these shards have published. The TTLs have run down since they were estimated.
    pub(crate) fn published(shards: &[CachePadded<Gauges>], now_ms: u64) -> Self {
        let mut sum = Self::default();
        for gauges in shards {
            let age_ms = now_ms.saturating_sub(gauges.ttls_estimated_ms.load(Relaxed));
            for db in (0..DATABASES_MAX).filter(|db| gauges.keys.get(*db) > 0) {
                let expires = gauges.expires.get(db);
                let left_ms =
                    gauges.ttl_sum_ms.get(db).saturating_sub(expires.saturating_mul(age_ms));
                sum.keys[db] += gauges.keys.get(db);
                sum.expires[db] += expires;
                sum.ttl_sum_ms[db] = sum.ttl_sum_ms[db].saturating_add(left_ms);
                sum.hashes_with_field_ttl[db] += gauges.hashes_with_field_ttl.get(db);
            }
        }
        sum
    }

    fn of(metrics: &Snapshot) -> Self {
        let Snapshot { keys, expires, ttl_sum_ms, hashes_with_field_ttl, .. } = *metrics;
        Self { keys, expires, ttl_sum_ms, hashes_with_field_ttl }
    }

    /// Adds the keys of all other nodes that are up. `fresh` has the counts of the shards that have just
    /// been asked; any other node counts with its latest metrics.
    pub(crate) fn with_peers(
        self,
        node_state: &NodeState,
        cluster: &Cluster,
        fresh: &[(NodeId, KeyCounts)],
    ) -> Self {
        let peers = cluster.peers(node_state.node).filter(|peer| !peer.is_down);
        peers.fold(self, |sum, peer| {
            let node = peer.info.member.node;
            let shards = fresh.iter().filter(|(of, _)| *of == node).map(|(_, counts)| *counts);
            if shards.clone().count() == usize::from(peer.info.cores) {
                return shards.fold(sum, Self::plus);
            }
            let reading = node_state.peer_metrics_of(node);
            reading.iter().flat_map(|it| &it.shards).map(Self::of).fold(sum, Self::plus)
        })
    }

    fn plus(self, other: Self) -> Self {
        let sum = |of: fn(&Self) -> [u64; DATABASES_MAX]| {
            std::array::from_fn(|db| of(&self)[db].saturating_add(of(&other)[db]))
        };
        Self {
            keys: sum(|it| it.keys),
            expires: sum(|it| it.expires),
            ttl_sum_ms: sum(|it| it.ttl_sum_ms),
            hashes_with_field_ttl: sum(|it| it.hashes_with_field_ttl),
        }
    }
}
