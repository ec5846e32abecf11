//! Estimates whether a backup fits its target. It assumes that keys are spread evenly over the slots.

use std::collections::BTreeMap;

use velodrome_commands::file::{RdbRecord, string_value};
use velodrome_config::Config;
use velodrome_config::human::bytes;
use velodrome_control::status::Status;
use velodrome_monitoring::cluster_stats::{ClusterStats, StatsCounters};
use velodrome_process::clock::wall_ms;

use super::cluster::report;
use crate::connection::{Connection, RequestError};
use crate::data::failover::retrying;
use crate::table::number;

/// The least that a key takes in memory beyond its bytes in the file.
const KEY_OVERHEAD_BYTES: usize = 16;
/// A replica that is this full makes its primaries evict, or reject writes.
const REPLICA_FILL_MAX: f64 = 15.0 / 16.0;
/// From this share of a limit on, the estimate is too rough to promise anything.
const TIGHT_SHARE: f64 = 0.8;
const STRING_KIND: u8 = 0;

/// The size of a backup's keys.
#[derive(Default)]
pub(super) struct Footprint {
    /// Without the keys that have expired.
    databases: BTreeMap<u64, Size>,
    selected: u64,
    all_bytes: u64,
    /// What `all_bytes` took in the source's memory.
    pub(super) measured_bytes: Option<u64>,
    string_len_max: usize,
}

#[derive(Default)]
struct Size {
    keys: u64,
    bytes: u64,
}

/// The reachable nodes that store keys.
pub(super) struct Capacity(Vec<Node>);

struct Node {
    name: String,
    /// Of all groups.
    share: f64,
    counters: StatsCounters,
}

/// How a restore would end, from best to worst.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Forecast {
    Fits,
    Uncertain(String),
    Fails(String),
}

impl Footprint {
    pub(super) fn add(&mut self, record: &RdbRecord<'_>) {
        if let RdbRecord::Database(database) = record {
            self.selected = *database;
        }
        let RdbRecord::Key { name, expires_at_ms, value: Ok((kind, object)) } = record else {
            return;
        };
        let bytes = (name.len() + object.len() + KEY_OVERHEAD_BYTES) as u64;
        self.all_bytes += bytes;
        if expires_at_ms.is_some_and(|at_ms| at_ms <= wall_ms()) {
            return;
        }
        let size = self.databases.entry(self.selected).or_default();
        size.keys += 1;
        size.bytes += bytes;
        if *kind == STRING_KIND
            && object.len() > self.string_len_max
            && let Some(value) = string_value(object)
        {
            self.string_len_max = self.string_len_max.max(value.len());
        }
    }

    /// Bytes in memory for each byte here: more for collections and search indexes, fewer with compression.
    fn scale(&self, config: &Config) -> f64 {
        let scale =
            self.measured_bytes.unwrap_or(self.all_bytes) as f64 / self.all_bytes.max(1) as f64;
        if config.compression == Config::default().compression { scale.max(1.0) } else { scale }
    }
}

impl Capacity {
    /// `None` if the node refuses.
    pub(super) fn read(connection: &mut Connection) -> Result<Option<Self>, RequestError> {
        let status: Option<Status> = retrying(|| report(connection, "STATUS"))?;
        let stats: Option<ClusterStats> = retrying(|| report(connection, "STATS"))?;
        let Some((status, stats)) = status.zip(stats) else { return Ok(None) };
        let nodes = stats.nodes.into_iter().filter_map(|node| {
            let member = status.nodes.iter().find(|it| it.name == node.name && it.replicas > 0)?;
            let share = member.replicas as f64 / status.groups as f64;
            Some(Node { name: node.name, share, counters: node.counters? })
        });
        Ok(Some(Self(nodes.collect())))
    }

    /// The memory of one replica of all keys.
    pub(super) fn data_bytes(&self) -> Option<u64> {
        let used: u64 = self.0.iter().map(|it| it.counters.memory_bytes).sum();
        let replicas: f64 = self.0.iter().map(|it| it.share).sum();
        (replicas > 0.0).then(|| (used as f64 / replicas) as u64)
    }

    /// That of the worst node. `None` if no node's configuration is known.
    pub(super) fn forecast(
        &self,
        footprint: &Footprint,
        config_of: impl Fn(&str) -> Option<Config>,
    ) -> Option<Forecast> {
        let fill_max = if self.0.len() > 1 { REPLICA_FILL_MAX } else { 1.0 };
        let of = |node: &Node| Some(node.forecast(footprint, &config_of(&node.name)?, fill_max));
        self.0.iter().filter_map(of).max()
    }
}

impl Node {
    fn forecast(&self, footprint: &Footprint, config: &Config, fill_max: f64) -> Forecast {
        let (mut keys, mut all, mut kept) = (0.0, 0.0, 0.0);
        for (database, size) in &footprint.databases {
            let Some(db) = u8::try_from(*database).ok().filter(|db| *db < config.databases) else {
                return Forecast::Fails(format!(
                    "the target has no database {database}: raise --databases"
                ));
            };
            let share = if config.colocate_databases.contains(db) { 1.0 } else { self.share };
            let needed = size.bytes as f64 * footprint.scale(config) * share;
            keys += size.keys as f64 * share;
            all += needed;
            if config.keep_databases.contains(db) {
                kept += needed;
            }
        }
        if footprint.string_len_max > config.value_len_max {
            let len = number(footprint.string_len_max as u64);
            return Forecast::Fails(format!(
                "a value of {len} bytes does not fit: raise --value-len-max"
            ));
        } else if config.max_items.is_some_and(|limit| keys as u64 > limit) {
            let keys = number(keys as u64);
            return Forecast::Fails(format!(
                "{keys} keys do not fit on {}: raise --max-items",
                self.name
            ));
        }
        let limit = self.counters.memory_max_bytes;
        let all = self.compare(all, limit as f64 * fill_max, "--max-memory");
        all.max(self.compare(kept, config.kept_bytes_max(limit) as f64, "--keep-memory-max"))
    }

    /// The backup may overwrite what the node has, so that can only make the outcome uncertain.
    fn compare(&self, needed: f64, limit: f64, flag: &str) -> Forecast {
        let used = self.counters.memory_bytes;
        let text = format!(
            "it needs about {} of memory on {}, where {flag} allows {}",
            bytes(needed as u64),
            self.name,
            bytes(limit as u64)
        );
        if needed > limit {
            Forecast::Fails(format!("the data does not fit: {text}"))
        } else if needed > 0.0 && needed + used as f64 > limit * TIGHT_SHARE {
            Forecast::Uncertain(format!("{text}, and {} are in use", bytes(used)))
        } else {
            Forecast::Fits
        }
    }
}
