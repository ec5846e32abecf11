//! Is the cache too small? The forecasts of a node's shards, joined into one answer.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use velodrome_engine::{Curve, Forecast, Prefix};
use velodrome_protocol::resp::Value;

/// The hit ratios that people aim at.
const GOALS: [f32; 3] = [0.9, 0.95, 0.99];
/// Fewer reads say nothing.
const READS_MIN: f32 = 100.0;
/// The share of a memory limit that items fill.
const FILLED: f32 = 0.95;
const SIZES_PER_DOUBLING: usize = 8;
/// A curve begins this many times below what the cache holds. There the sample has too few keys.
const SMALLER_MAX: f32 = 32.0;

/// What a shard answers to MEMORY FORECAST, as JSON.
#[derive(Serialize, Deserialize)]
pub struct Part {
    /// Of the whole node.
    pub limit_bytes: u64,
    pub forecast: Forecast,
}

/// The hit ratio that this node would have had at other sizes.
#[derive(Debug, Default, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Sizes {
    /// The reads that the estimate rests on. A read loses half its weight in ten minutes.
    pub reads: u64,
    /// Their share that has hit, 0 to 1.
    pub hit_ratio: f32,
    pub limit_bytes: u64,
    pub items: u64,
    /// By memory limit, ascending. Empty until there were enough reads.
    pub by_bytes: Vec<SizePoint>,
    /// The same by the number of items.
    pub by_items: Vec<SizePoint>,
    /// What 90, 95 and 99 % take.
    pub goals: Vec<SizeGoal>,
    /// The largest first.
    pub prefixes: Vec<PrefixWorth>,
    /// What follows from all this, in words.
    pub advice: String,
}

#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SizePoint {
    pub size: u64,
    pub hit_ratio: f32,
}

#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SizeGoal {
    pub hit_ratio: f32,
    /// The least memory limit that reaches it; `null` if none is known to.
    pub bytes: Option<u64>,
    pub items: Option<u64>,
}

/// What keys with one beginning take, and what they give.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct PrefixWorth {
    /// Up to the first colon; empty for all other keys.
    pub prefix: String,
    pub items: u64,
    pub bytes: u64,
    /// Their share of what all keys take, 0 to 1.
    pub memory_share: f32,
    /// Their share of all hits.
    pub hit_share: f32,
    /// `null` if nobody reads them.
    pub hit_ratio: Option<f32>,
}

impl Sizes {
    /// Reads the reply to MEMORY FORECAST.
    pub fn of_reply(reply: &Value<'_>) -> Option<Self> {
        let parts = reply.items().iter().map(|it| serde_json::from_slice(it.as_bytes()?).ok());
        let parts: Vec<Part> = parts.collect::<Option<_>>()?;
        let limit_bytes = parts.first()?.limit_bytes;
        let shards: Vec<Forecast> = parts.into_iter().map(|part| part.forecast).collect();
        Some(Self::of(&shards, limit_bytes))
    }

    fn of(shards: &[Forecast], limit_bytes: u64) -> Self {
        let reads: f32 = shards.iter().map(|it| it.reads).sum();
        let by_bytes = join(shards, FILLED, |it| (&it.by_bytes, it.bytes, it.wanted_bytes));
        let by_items = join(shards, 1.0, |it| (&it.by_items, it.items, it.wanted_items));
        let goals = GOALS.map(|hit_ratio| {
            let [bytes, items] =
                [&by_bytes, &by_items].map(|curve| Some(reaching(curve, hit_ratio)?.size));
            SizeGoal { hit_ratio, bytes, items }
        });
        let hit_ratio = shards.iter().map(|it| it.hits).sum::<f32>() / reads.max(1.0);
        Self {
            reads: reads as u64,
            hit_ratio,
            limit_bytes,
            items: shards.iter().map(|it| it.items).sum(),
            advice: advice(&by_bytes, hit_ratio, limit_bytes),
            by_bytes,
            by_items,
            goals: goals.into(),
            prefixes: worth(shards),
        }
    }

    /// One point of the curve by memory for each doubling.
    pub fn doublings(&self) -> impl Iterator<Item = &SizePoint> {
        self.by_bytes.iter().filter(|point| point.size.is_power_of_two())
    }
}

/// The curve of the node. `part` tells a shard's curve, what it holds and what it wants. At any size, shards share the
/// room by what they want, and give as much of it to copies as now.
fn join(
    shards: &[Forecast],
    filled: f32,
    part: impl Fn(&Forecast) -> (&Curve, u64, u64),
) -> Vec<SizePoint> {
    let reads: f32 = shards.iter().map(|it| it.reads).sum();
    if reads < READS_MIN {
        return Vec::new();
    }
    let held: f32 = shards.iter().map(|it| part(it).1 as f32).sum();
    let wanted: f32 = shards.iter().map(|it| part(it).2.max(1) as f32).sum();
    let shares = shards.iter().map(|shard| {
        let (curve, _, size) = part(shard);
        let own = 1.0 - shard.copies as f32 / (shard.items as f32 + 1.0);
        (curve, size.max(1) as f32 / wanted * own * filled)
    });
    let end = shares.clone().map(|(curve, share)| curve.end() / share).fold(held, f32::max);
    // A shard that wants next to nothing any more would stretch the curve without end.
    let end = end.min(held.max(wanted) * SMALLER_MAX);
    let [first, last] = [(held / SMALLER_MAX).max(16.0), end.clamp(16.0, 1e15) * 3.0]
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

fn reaching(curve: &[SizePoint], hit_ratio: f32) -> Option<&SizePoint> {
    curve.iter().find(|point| point.hit_ratio >= hit_ratio)
}

fn advice(curve: &[SizePoint], hit_ratio: f32, limit_bytes: u64) -> String {
    /// A difference of hit ratios that is worth a word.
    const GAIN_MIN: f32 = 0.01;
    let Some(best) = curve.last() else {
        return "There were too few reads to say what another size would do.".to_owned();
    };
    let enough = reaching(curve, best.hit_ratio - GAIN_MIN / 10.0).unwrap_or(best);
    let mib = |point: &SizePoint| match point.size.div_ceil(1 << 20) {
        mib @ ..1024 => format!("{mib} MiB"),
        mib => format!("{} GiB", mib as f32 / 1024.0),
    };
    if best.hit_ratio < hit_ratio + GAIN_MIN {
        return match enough.size * 2 <= limit_bytes {
            true => format!("More memory would not help: the recent hits needed {}.", mib(enough)),
            false => "More memory would not help.".to_owned(),
        };
    }
    let goal = GOALS.into_iter().find(|goal| *goal >= hit_ratio + GAIN_MIN);
    let next = goal.and_then(|goal| reaching(curve, goal)).unwrap_or(enough);
    let (then, now) = (next.hit_ratio * 100.0, hit_ratio * 100.0);
    let gain = format!("{then:.0} % hits instead of {now:.0} %");
    match next.size > limit_bytes {
        true => format!("With {} you would have {gain}.", mib(next)),
        false => format!("Today's memory is enough for {gain}, with LRU and no limit on items."),
    }
}

fn worth(shards: &[Forecast]) -> Vec<PrefixWorth> {
    let (mut by_name, mut all) = (BTreeMap::<&str, Prefix>::new(), Prefix::default());
    let prefixes = shards.iter().flat_map(|it| &it.prefixes);
    for prefix in prefixes.filter(|it| it.items > 0 || it.reads >= 1.0) {
        for sum in [by_name.entry(&prefix.name).or_default(), &mut all] {
            (sum.items, sum.bytes) = (sum.items + prefix.items, sum.bytes + prefix.bytes);
            (sum.reads, sum.hits) = (sum.reads + prefix.reads, sum.hits + prefix.hits);
        }
    }
    let worth = by_name.into_iter().map(|(name, sum)| PrefixWorth {
        prefix: name.to_owned(),
        items: sum.items,
        bytes: sum.bytes,
        memory_share: sum.bytes as f32 / all.bytes.max(1) as f32,
        hit_share: sum.hits / all.hits.max(1.0),
        hit_ratio: (sum.reads >= 1.0).then(|| sum.hits / sum.reads),
    });
    let mut worth: Vec<_> = worth.collect();
    worth.sort_by_key(|it| Reverse(it.bytes));
    worth
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A shard of 16 MiB that hits half of its reads, and would hit 96 % if its own items had 30 MiB.
    fn shard(copies: u64) -> Forecast {
        let by_bytes = serde_json::from_str("[[1e6, 500], [31e6, 500], [31.4e6, 960]]").unwrap();
        let (reads, hits, bytes, items) = (1000.0, 500.0, 16 << 20, 3000);
        Forecast { reads, hits, by_bytes, bytes, items, copies, ..Forecast::default() }
    }

    #[test]
    fn shards_and_copies_add_to_the_memory_that_is_needed() {
        let alone = Sizes::of(&[shard(0), shard(0)], 32 << 20);
        assert_eq!(alone.advice, "With 64 MiB you would have 96 % hits instead of 50 %.");
        let goals: Vec<_> = alone.goals.iter().map(|goal| goal.bytes).collect();
        assert_eq!(goals, [Some(64 << 20), Some(64 << 20), None]);
        assert_eq!(
            Sizes::of(&[shard(2000), shard(2000)], 32 << 20).goals[0].bytes,
            Some(192 << 20)
        );
    }

    #[test]
    fn nobody_is_told_to_buy_memory_in_vain() {
        let content = Sizes::of(&[Forecast { hits: 960.0, ..shard(0) }], 1 << 30);
        assert_eq!(content.advice, "More memory would not help: the recent hits needed 32 MiB.");
        assert!(Sizes::of(&[shard(0)], 1 << 30).advice.starts_with("Today's memory is enough"));
        assert!(Sizes::of(&[Forecast::default()], 0).advice.contains("too few reads"));
    }
}
