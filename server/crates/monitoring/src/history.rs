//! Metric history: 15 minutes at one-second resolution, and 24 hours at one-minute resolution.

use std::collections::VecDeque;
use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::minute::Minute;
use crate::sample::Sample;

const SAMPLES_MAX: usize = 15 * 60;
const MINUTES_MAX: usize = 24 * 60;
/// Fits the full per-second history of 128 busy shards. With more shards, retention is shorter.
const SERIES_BYTES_MAX: usize = 3 << 20;

/// The metric history of a node or a cluster.
#[derive(Debug, Default)]
pub struct History {
    seconds: Series<Sample, SAMPLES_MAX>,
    minutes: Series<Minute, MINUTES_MAX>,
    /// The minute in progress.
    current: Option<Minute>,
}

impl History {
    /// Adds the latest sample.
    pub fn push(&mut self, sample: &Sample) {
        self.seconds.push(sample);
        let is_over = |minute: &mut Minute| minute.peak.at_ms / 60_000 != sample.at_ms / 60_000;
        if let Some(minute) = self.current.take_if(is_over) {
            self.minutes.push(&minute);
        }
        self.current.get_or_insert_default().add(sample);
    }

    /// The samples, oldest first.
    pub fn samples(&self) -> Vec<Sample> {
        self.seconds.iter().collect()
    }

    /// The per-minute aggregates, oldest first. The last one is still in progress.
    pub fn minutes(&self) -> Vec<Minute> {
        self.minutes.iter().chain(self.current.clone()).collect()
    }
}

/// A bounded time series. Values are stored encoded, which roughly halves their size.
#[derive(Debug, Default)]
struct Series<T, const LEN_MAX: usize> {
    encoded: VecDeque<Box<[u8]>>,
    bytes: usize,
    values: PhantomData<T>,
}

impl<T: Serialize + DeserializeOwned, const LEN_MAX: usize> Series<T, LEN_MAX> {
    fn push(&mut self, value: &T) {
        let Ok(encoded) = postcard::to_vec(value) else { return };
        self.bytes += encoded.len();
        self.encoded.push_back(encoded.as_slice().into());
        while self.encoded.len() > LEN_MAX || self.bytes > SERIES_BYTES_MAX {
            self.bytes -= self.encoded.pop_front().map_or(0, |oldest| oldest.len());
        }
    }

    fn iter(&self) -> impl Iterator<Item = T> {
        self.encoded.iter().filter_map(|encoded| postcard::from_bytes(encoded).ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{Cores, Latency};

    fn busy(at_s: u64, cores: usize) -> Sample {
        let cores = Cores {
            cpu: vec![0.5; cores],
            ops: vec![1_000_000; cores],
            connections: vec![1_000; cores],
            queued_us: vec![20.0; cores],
            crossing: vec![0.9; cores],
            items: vec![50_000_000; cores],
            memory_bytes: vec![8 << 30; cores],
        };
        Sample { at_ms: at_s * 1000, ops: 100, hits: 90, misses: 10, cores, ..Sample::default() }
    }

    #[test]
    fn the_oldest_samples_are_dropped() {
        let mut history = History::default();
        (1..=SAMPLES_MAX as u64 + 5).for_each(|at_s| history.push(&busy(at_s, 128)));
        let samples = history.samples();
        assert_eq!((samples.len(), &samples[0]), (SAMPLES_MAX, &busy(6, 128)));
    }

    #[test]
    fn a_one_second_spike_on_one_shard_shows_in_its_minute() {
        let total = Some(Latency { p50_us: 1, p95_us: 2, p99_us: 3, p999_us: 4 });
        let mut bad = Sample { ops: 6_100, hits: 1, misses: 99, total, ..busy(70, 100) };
        bad.cores.queued_us[99] = 5_000.0;
        let mut history = History::default();
        for at_s in 0..150 {
            history.push(&if at_s == 70 { bad.clone() } else { busy(at_s, 100) });
        }
        let minutes = history.minutes();
        let ops = minutes.iter().map(|minute| (minute.peak.ops, minute.ops / minute.seconds));
        assert_eq!(ops.collect::<Vec<_>>(), [(100, 100), (6_100, 200), (100, 100)]);
        let Minute { peak, cores_per_row, .. } = &minutes[1];
        assert_eq!((peak.hits, peak.misses, peak.total), (1, 99, total));
        assert_eq!((*cores_per_row, &peak.cores.queued_us[23..]), (4, &[20.0, 5_000.0][..]));
    }

    #[test]
    fn a_day_takes_a_few_megabytes_on_any_machine() {
        for (cores, bytes_max) in [(8, 700_000), (256, 4_500_000)] {
            let mut history = History::default();
            (0..25 * 60).for_each(|minute| history.push(&busy(minute * 60, cores)));
            assert_eq!(history.minutes().len(), MINUTES_MAX + 1);
            let bytes = history.seconds.bytes + history.minutes.bytes;
            assert!(bytes < bytes_max, "{bytes} bytes for {cores} cores");
        }
    }
}
