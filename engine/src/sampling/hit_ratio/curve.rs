//! Histograms of reuse distances, and the hit curves derived from them.
//!
//! A sample may over- or underrepresent hot keys. So a curve is anchored at the actual hits, and
//! takes from the sample only what another size would gain or lose.

use serde::{Deserialize, Serialize};

const BUCKETS_PER_DOUBLING: u32 = 8;
/// Enough for a tebibyte.
const BUCKETS: usize = 40 * BUCKETS_PER_DOUBLING as usize;
/// Sampling noise explains up to this relative error in the sample's misses. Any further misses are
/// attributed to hot keys that do not exist.
const NOISE_MAX: f32 = 0.15;
/// The memory of [`Distances`].
pub(super) const BYTES: usize = BUCKETS * size_of::<Reads>();

/// Cache sizes in ascending order, each with the number of reads that would hit.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Curve(Vec<(f32, f32)>);

impl Curve {
    /// The hits at `size`, interpolated linearly.
    pub fn at(&self, size: f32) -> f32 {
        let (below, above) = self.0.split_at(self.0.partition_point(|point| point.0 < size));
        let (from, least) = below.last().copied().unwrap_or_default();
        let between =
            |(to, most): &(f32, f32)| least + (most - least) * (size - from) / (to - from);
        above.first().map_or(least, between)
    }

    /// The size beyond which nothing is gained.
    pub fn end(&self) -> f32 {
        self.0.last().map_or(0.0, |(size, _)| *size)
    }
}

/// Reads by their actual outcome.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reads {
    pub(super) hits: f32,
    pub(super) misses: f32,
}

impl Reads {
    pub(super) fn add(&mut self, is_hit: bool, count: f32) {
        *if is_hit { &mut self.hits } else { &mut self.misses } += count;
    }

    pub(super) fn all(&self) -> f32 {
        self.hits + self.misses
    }

    pub(super) fn decay(&mut self, factor: f32) {
        self.hits *= factor;
        self.misses *= factor;
    }
}

#[derive(Debug)]
pub(crate) struct Distances {
    buckets: Box<[Reads]>,
    /// Reads that miss at any size.
    unconditional_misses: Reads,
}

impl Default for Distances {
    fn default() -> Self {
        Self { buckets: [Reads::default(); BUCKETS].into(), unconditional_misses: Reads::default() }
    }
}

impl Distances {
    pub(super) fn add(&mut self, distance: Option<u64>, is_hit: bool, weight: f32) {
        let bucket = distance.map(|it| (it as f32).log2() * BUCKETS_PER_DOUBLING as f32);
        let reads = bucket.and_then(|bucket| self.buckets.get_mut(bucket as usize));
        reads.unwrap_or(&mut self.unconditional_misses).add(is_hit, weight);
    }

    pub(super) fn reads_mut(&mut self) -> impl Iterator<Item = &mut Reads> {
        self.buckets.iter_mut().chain([&mut self.unconditional_misses])
    }

    /// The curve of the `actual` reads, of which these are a sample.
    pub(super) fn curve(&self, actual: Reads) -> Curve {
        let sum = |of: fn(&Reads) -> f32| self.buckets.iter().map(of).sum::<f32>();
        let sampled_misses = sum(|it| it.misses) + self.unconditional_misses.misses;
        let scale =
            (actual.misses / sampled_misses.max(1.0)).clamp(1.0 - NOISE_MAX, 1.0 + NOISE_MAX);
        let mut hits = actual.hits - sum(|it| it.hits);
        let last = self.buckets.iter().rposition(|reads| reads.all() >= 0.5).unwrap_or(0);
        let points = self.buckets[..=last].iter().zip(1_u16..).map(|(reads, end)| {
            hits += reads.hits + reads.misses * scale;
            ((f32::from(end) / BUCKETS_PER_DOUBLING as f32).exp2(), hits.clamp(0.0, actual.all()))
        });
        Curve(points.collect())
    }
}
