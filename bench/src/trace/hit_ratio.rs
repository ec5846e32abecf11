//! Validates the engine's estimated hit-ratio curve against exact LRU simulations.

use anyhow::{Context, Result};
use velodrome_engine::{KeyHasher, Policy};

use super::engines::{Capacity, Engines};
use super::{Objects, exact};
use crate::report::{Cell, Table};

/// The cache sizes to compare, as fractions of the working set.
const FRACTIONS: [f64; 6] = [0.1, 0.2, 0.3, 0.5, 0.7, 1.0];
/// Each run uses a different hash seed, and so samples different keys.
const RUNS: u64 = 10;

/// Tabulates the hit ratios that an engine of this capacity estimates, with the worst error of any
/// run.
pub(super) fn compare(name: &str, objects: &Objects, capacity: Capacity) -> Result<Table> {
    let (mut estimates, mut overhead) = (Vec::new(), 0);
    for run in 0..RUNS {
        let mut engines =
            Engines::new(objects, Policy::Lru, capacity, 1, KeyHasher::new([run, 2]))?;
        objects.replay(|object| engines.access(object))?;
        overhead = engines.item_overhead_bytes();
        estimates.extend(engines.estimates());
    }
    let (by_bytes, size) = match capacity {
        Capacity::Items(items) => (false, format!("{items} items")),
        Capacity::Bytes(bytes) => (true, format!("{} MiB", bytes >> 20)),
    };
    let weight = |object| if by_bytes { objects.bytes(object) + overhead } else { 1 };
    let total_weight: u64 = (0..objects.count()).map(weight).sum();
    let title = format!("{name}: hit ratio estimated by a cache of {size} over {RUNS} runs, %");
    let mut table = Table::new(&title, ["size, % of all", "exact", "mean", "largest error"]);
    for share in FRACTIONS {
        let size = total_weight as f64 * share;
        let mut lru = exact::exact("lru", size as u64).context("LRU can be simulated")?;
        let actual = 100.0 - objects.replay(|it| lru.access(it.into(), weight(it)))?.objects;
        let estimated = estimates.iter().map(|estimate| {
            let curve = if by_bytes { &estimate.by_bytes } else { &estimate.by_items };
            f64::from(curve.at(size as f32) / estimate.reads) * 100.0
        });
        let error = estimated.clone().map(|it| (it - actual).abs()).fold(0.0, f64::max);
        table.row(
            [share * 100.0, actual, estimated.sum::<f64>() / RUNS as f64, error].map(Cell::from),
        );
    }
    Ok(table)
}
