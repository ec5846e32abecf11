//! Sizing advice: merges the shards' hit-ratio curves into one for the node.

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use velodrome_config::Config;
use velodrome_engine::{Curve, HitRatioCurves, Prefix};
use velodrome_metrics::gauges::Snapshot;
use velodrome_protocol::resp::Value;

/// The target hit ratios for which the required size is reported.
const GOALS: [f32; 3] = [0.9, 0.95, 0.99];
/// Minimum number of reads for a meaningful curve.
const READS_MIN: f32 = 100.0;
/// The fraction of a memory limit that items can occupy.
const FILL_FACTOR: f32 = 0.95;
/// A node whose items take this fraction of its memory limit has the hit ratio of that limit.
const FULL_SHARE_MIN: f32 = 0.7;
const SIZES_PER_DOUBLING: usize = 8;
/// A curve starts at the current size divided by this. Below that, too few keys are sampled.
const SCALE_MAX: f32 = 32.0;

/// One shard's reply to MEMORY FORECAST, encoded as JSON.
#[derive(Serialize, Deserialize)]
pub struct ShardCurves {
    /// The memory limit of the whole node.
    pub limit_bytes: u64,
    /// The shard's hit-ratio curves.
    #[serde(rename = "forecast")]
    pub curves: HitRatioCurves,
    /// What the node's databases hold.
    #[serde(default)]
    pub contents: Contents,
}

impl ShardCurves {
    /// Parses one shard's reply.
    pub fn from_reply(reply: &Value<'_>) -> Option<Self> {
        serde_json::from_slice(reply.as_bytes()?).ok()
    }
}

/// What a node's databases hold.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Contents {
    /// Those that are in use or have a reserve.
    pub databases: Vec<DatabaseUsage>,
    /// The memory of the kept databases.
    pub kept_bytes: u64,
    /// Their limit.
    pub kept_limit_bytes: u64,
    /// The size of the compressed values before compression.
    pub compressed_raw_bytes: u64,
    /// Their size as stored.
    pub compressed_stored_bytes: u64,
}

/// One database on one node.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DatabaseUsage {
    /// Its number.
    pub db: usize,
    /// The items that the node is the primary of.
    pub items: u64,
    /// The memory of its items, including replicas.
    pub bytes: u64,
    /// The memory below which it is not evicted.
    pub reserve_bytes: u64,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not.
    pub misses: u64,
    /// Items evicted.
    pub evicted: u64,
}

impl Contents {
    /// Of a node with these metrics, settings and memory limit.
    pub fn of(sum: &Snapshot, config: &Config, limit_bytes: u64) -> Self {
        let reserves = config.reserve_bytes(limit_bytes).into_iter().enumerate();
        let databases = reserves.map(|(db, reserve_bytes)| DatabaseUsage {
            db,
            items: sum.keys[db],
            bytes: sum.database_bytes[db],
            reserve_bytes,
            hits: sum.database_hits[db],
            misses: sum.database_misses[db],
            evicted: sum.database_evicted[db],
        });
        Self {
            databases: databases
                .filter(|it| it.bytes + it.reserve_bytes + it.evicted > 0)
                .collect(),
            kept_bytes: sum.kept_bytes,
            kept_limit_bytes: config.kept_bytes_max(limit_bytes),
            compressed_raw_bytes: sum.packed_raw_bytes,
            compressed_stored_bytes: sum.packed_stored_bytes,
        }
    }
}

/// What keeps unread keys from pushing out others.
pub const UNREAD_PREFIX_CURE: &str = "Without more memory, --eviction s3fifo evicts unread keys first; a named policy \
    spares no queues, so put those in --keep-databases. Or give the other keys a database with --reserve-databases.";

/// The predicted hit ratio of this node at other cache sizes.
#[derive(Debug, Default, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Sizes)]
pub struct SizingReport {
    /// The reads on which the estimate is based, decayed with a half-life of ten minutes.
    pub reads: u64,
    /// The observed hit ratio of those reads, from 0 to 1.
    pub hit_ratio: f32,
    /// The current memory limit.
    pub limit_bytes: u64,
    /// The current number of items.
    pub items: u64,
    /// The curve by memory limit, ascending. Empty until there are enough reads.
    pub by_bytes: Vec<SizePoint>,
    /// The curve by item count, ascending.
    pub by_items: Vec<SizePoint>,
    /// The sizes required for hit ratios of 90, 95 and 99 %.
    pub goals: Vec<SizeGoal>,
    /// Memory and hits by key prefix, largest first.
    pub prefixes: Vec<PrefixUsage>,
    /// A human-readable recommendation.
    pub advice: String,
    /// What the databases hold.
    #[serde(flatten)]
    pub contents: Contents,
}

/// A point on a hit-ratio curve.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SizePoint {
    /// The cache size, in bytes or items depending on the curve.
    pub size: u64,
    /// The predicted hit ratio, from 0 to 1.
    pub hit_ratio: f32,
}

/// The cache size required for a target hit ratio.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SizeGoal {
    /// The target, from 0 to 1.
    pub hit_ratio: f32,
    /// The smallest memory limit that reaches the target; `null` if none on the curve does.
    pub bytes: Option<u64>,
    /// The smallest item count that reaches the target; `null` if none on the curve does.
    pub items: Option<u64>,
}

/// The memory usage and hits of the keys that share a prefix.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = PrefixWorth)]
pub struct PrefixUsage {
    /// The key name up to the colon after which keys differ; empty for all other keys.
    pub prefix: String,
    /// The estimated number of keys.
    pub items: u64,
    /// Their estimated memory usage.
    pub bytes: u64,
    /// Their fraction of the memory of all keys, from 0 to 1.
    pub memory_share: f32,
    /// Their fraction of all hits, from 0 to 1.
    pub hit_share: f32,
    /// Their hit ratio; `null` if they have not been read.
    pub hit_ratio: Option<f32>,
}

impl SizingReport {
    /// Parses the reply to MEMORY FORECAST and merges its shards.
    pub fn from_reply(reply: &Value<'_>) -> Option<Self> {
        Self::merged(reply.items().iter().map(ShardCurves::from_reply).collect::<Option<_>>()?)
    }

    /// Merges the shards of one node.
    pub fn merged(mut replies: Vec<ShardCurves>) -> Option<Self> {
        let last = replies.last_mut()?;
        let (limit_bytes, contents) = (last.limit_bytes, std::mem::take(&mut last.contents));
        let shards: Vec<HitRatioCurves> = replies.into_iter().map(|reply| reply.curves).collect();
        Some(Self { contents, ..Self::of(&shards, limit_bytes) })
    }

    /// A sentence on the prefix that takes much of the memory and gets almost none of the hits, if other keys
    /// miss meanwhile.
    pub fn unread_prefix(&self) -> Option<String> {
        let is_unread =
            |it: &&PrefixUsage| it.memory_share >= 0.3 && it.hit_share <= it.memory_share / 10.0;
        let misses = |it: &PrefixUsage| {
            it.hit_share >= 0.1 && it.hit_ratio.is_some_and(|ratio| ratio < 0.95)
        };
        let unread = self.prefixes.iter().filter(|it| !it.prefix.is_empty()).find(is_unread)?;
        (self.reads as f32 >= READS_MIN && self.prefixes.iter().any(misses)).then(|| {
            format!(
                "Keys that begin with '{}' take {:.0} % of the memory, and get {:.0} % of the hits.",
                crate::names::printable(unread.prefix.as_bytes()),
                unread.memory_share * 100.0,
                unread.hit_share * 100.0
            )
        })
    }

    fn of(shards: &[HitRatioCurves], limit_bytes: u64) -> Self {
        let reads: f32 = shards.iter().map(|it| it.reads).sum();
        let hit_ratio = shards.iter().map(|it| it.hits).sum::<f32>() / reads.max(1.0);
        let mut by_bytes =
            merge_curves(shards, FILL_FACTOR, |it| (&it.by_bytes, it.bytes, it.working_set_bytes));
        let used_bytes: u64 = shards.iter().map(|it| it.bytes).sum();
        if used_bytes as f32 >= limit_bytes as f32 * FULL_SHARE_MIN {
            anchor(&mut by_bytes, SizePoint { size: limit_bytes, hit_ratio });
        }
        let by_items =
            merge_curves(shards, 1.0, |it| (&it.by_items, it.items, it.working_set_items));
        let goals = GOALS.map(|hit_ratio| {
            let [bytes, items] =
                [&by_bytes, &by_items].map(|curve| Some(first_reaching(curve, hit_ratio)?.size));
            SizeGoal { hit_ratio, bytes, items }
        });
        let mut report = Self {
            reads: reads as u64,
            hit_ratio,
            limit_bytes,
            items: shards.iter().map(|it| it.items).sum(),
            advice: advice(&by_bytes, hit_ratio, limit_bytes),
            by_bytes,
            by_items,
            goals: goals.into(),
            prefixes: prefix_usage(shards),
            contents: Contents::default(),
        };
        if let Some(problem) = report.unread_prefix() {
            report.advice = format!("{problem} {UNREAD_PREFIX_CURE}");
        }
        report
    }
}

/// Merges the shards' curves. The callback returns a shard's curve, current size and demand. At every
/// size, the shards are assumed to divide the capacity in proportion to their demand, and to spend the
/// same fraction on replicas as now.
fn merge_curves(
    shards: &[HitRatioCurves],
    fill_factor: f32,
    select: impl Fn(&HitRatioCurves) -> (&Curve, u64, u64),
) -> Vec<SizePoint> {
    let reads: f32 = shards.iter().map(|it| it.reads).sum();
    if reads < READS_MIN {
        return Vec::new();
    }
    let current_size: f32 = shards.iter().map(|it| select(it).1 as f32).sum();
    let demand: f32 = shards.iter().map(|it| select(it).2.max(1) as f32).sum();
    let shares = shards.iter().map(|shard| {
        let (curve, _, size) = select(shard);
        let primary_share = 1.0 - shard.replica_items as f32 / (shard.items as f32 + 1.0);
        (curve, size.max(1) as f32 / demand * primary_share * fill_factor)
    });
    let end = shares.clone().map(|(curve, share)| curve.end() / share).fold(current_size, f32::max);
    // A shard with almost no demand would otherwise stretch the curve without bound.
    let end = end.min(current_size.max(demand) * SCALE_MAX);
    let [first, last] = [(current_size / SCALE_MAX).max(16.0), end.clamp(16.0, 1e15) * 3.0]
        .map(|size| size.log2() as usize * SIZES_PER_DOUBLING);
    let points = (first..=last).map(|step| {
        // Round sizes: 64, 72, 80 … 120, 128.
        let doubling = 1_u64 << (step / SIZES_PER_DOUBLING).min(60);
        let size =
            doubling + doubling / SIZES_PER_DOUBLING as u64 * (step % SIZES_PER_DOUBLING) as u64;
        let hits: f32 = shares.clone().map(|(curve, share)| curve.at(size as f32 * share)).sum();
        SizePoint { size, hit_ratio: hits / reads }
    });
    points.collect()
}

/// Makes a curve pass through a measured point. The estimate misses it by as much as the node's
/// overhead differs from [`FILL_FACTOR`].
fn anchor(curve: &mut [SizePoint], measured: SizePoint) {
    for point in curve {
        point.hit_ratio = match point.size.cmp(&measured.size) {
            Ordering::Less => point.hit_ratio.min(measured.hit_ratio),
            Ordering::Equal => measured.hit_ratio,
            Ordering::Greater => point.hit_ratio.max(measured.hit_ratio),
        };
    }
}

/// The smallest cache size on the hit-ratio curve that reaches `hit_ratio`.
fn first_reaching(curve: &[SizePoint], hit_ratio: f32) -> Option<&SizePoint> {
    curve.iter().find(|point| point.hit_ratio >= hit_ratio)
}

/// A sentence on whether a higher `maxmemory` would improve the hit ratio, and by how much.
fn advice(curve: &[SizePoint], hit_ratio: f32, limit_bytes: u64) -> String {
    /// The smallest hit-ratio gain worth reporting.
    const GAIN_MIN: f32 = 0.01;
    let Some(best) = curve.last() else {
        return "There were too few reads to predict the hit ratio at other sizes.".to_owned();
    };
    let enough = first_reaching(curve, best.hit_ratio - GAIN_MIN / 10.0).unwrap_or(best);
    let mib =
        |point: &SizePoint| velodrome_config::human::bytes(point.size.next_multiple_of(1 << 20));
    if best.hit_ratio < hit_ratio + GAIN_MIN {
        return match enough.size * 2 <= limit_bytes {
            true => format!(
                "More memory would not help: the recent working set fits in {}.",
                mib(enough)
            ),
            false => "More memory would not help.".to_owned(),
        };
    }
    let goal = GOALS.into_iter().find(|goal| *goal >= hit_ratio + GAIN_MIN);
    let next = goal.and_then(|goal| first_reaching(curve, goal)).unwrap_or(enough);
    let (predicted, now) = (next.hit_ratio * 100.0, hit_ratio * 100.0);
    let gain = format!("a hit ratio of {predicted:.0} % instead of {now:.0} %");
    match next.size > limit_bytes {
        true => format!("With {} you would have {gain}.", mib(next)),
        false => format!(
            "The current memory limit is enough for {gain}, with LRU eviction and no item limit."
        ),
    }
}

/// Sums memory and hits by key prefix over all shards, largest first.
fn prefix_usage(shards: &[HitRatioCurves]) -> Vec<PrefixUsage> {
    let (mut by_name, mut all) = (BTreeMap::<&str, Prefix>::new(), Prefix::default());
    let prefixes = shards.iter().flat_map(|it| &it.prefixes);
    for prefix in prefixes.filter(|it| it.items > 0 || it.reads >= 1.0) {
        for sum in [by_name.entry(&prefix.name).or_default(), &mut all] {
            (sum.items, sum.bytes) = (sum.items + prefix.items, sum.bytes + prefix.bytes);
            (sum.reads, sum.hits) = (sum.reads + prefix.reads, sum.hits + prefix.hits);
        }
    }
    let prefix_usage = by_name.into_iter().map(|(name, sum)| PrefixUsage {
        prefix: name.to_owned(),
        items: sum.items,
        bytes: sum.bytes,
        memory_share: sum.bytes as f32 / all.bytes.max(1) as f32,
        hit_share: sum.hits / all.hits.max(1.0),
        hit_ratio: (sum.reads >= 1.0).then(|| sum.hits / sum.reads),
    });
    let mut prefix_usage: Vec<_> = prefix_usage.collect();
    prefix_usage.sort_by_key(|it| Reverse(it.bytes));
    prefix_usage
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A 16 MiB shard with a hit ratio of 50 %, which would be 96 % with 30 MiB for its primary items.
    fn shard(replicas: u64) -> HitRatioCurves {
        let by_bytes = serde_json::from_str("[[1e6, 500], [31e6, 500], [31.4e6, 960]]").unwrap();
        let (reads, hits, bytes, items) = (1000.0, 500.0, 16 << 20, 3000);
        HitRatioCurves {
            reads,
            hits,
            by_bytes,
            bytes,
            items,
            replica_items: replicas,
            ..HitRatioCurves::default()
        }
    }

    #[test]
    fn shards_and_replicas_add_to_the_required_memory() {
        let standalone = SizingReport::of(&[shard(0), shard(0)], 32 << 20);
        assert_eq!(
            standalone.advice,
            "With 64 MiB you would have a hit ratio of 96 % instead of 50 %."
        );
        let goals: Vec<_> = standalone.goals.iter().map(|goal| goal.bytes).collect();
        assert_eq!(goals, [Some(64 << 20), Some(64 << 20), None]);
        assert_eq!(
            SizingReport::of(&[shard(2000), shard(2000)], 32 << 20).goals[0].bytes,
            Some(192 << 20)
        );
    }

    #[test]
    fn the_curve_of_a_full_node_rises_through_the_measured_hit_ratio() {
        for hits in [460.0, 700.0] {
            let report = SizingReport::of(&[HitRatioCurves { hits, ..shard(0) }], 16 << 20);
            let current = report.by_bytes.iter().find(|it| it.size == 16 << 20).unwrap();
            assert_eq!(current.hit_ratio, hits / 1000.0);
            assert!(report.by_bytes.is_sorted_by_key(|it| it.hit_ratio), "{report:?}");
        }
    }

    #[test]
    fn more_memory_is_not_recommended_unless_it_helps() {
        let sufficient = SizingReport::of(&[HitRatioCurves { hits: 960.0, ..shard(0) }], 1 << 30);
        assert_eq!(
            sufficient.advice,
            "More memory would not help: the recent working set fits in 32 MiB."
        );
        assert!(
            SizingReport::of(&[shard(0)], 1 << 30)
                .advice
                .starts_with("The current memory limit is enough")
        );
        assert!(SizingReport::of(&[HitRatioCurves::default()], 0).advice.contains("too few reads"));
    }
}
