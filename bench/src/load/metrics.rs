//! Counters and latency histograms, and the metrics derived from them.

use hdrhistogram::Histogram;

use crate::limits::LATENCY_NS_MAX;
use crate::protocol::Command;
use crate::report::Cell;

/// Latencies that differ by less than this count as equal.
const RESOLUTION_NS: u64 = 64;

/// The counters and latencies of one or more threads over an interval.
#[derive(Clone, Debug, Default)]
pub(super) struct Tally {
    latencies: Vec<(Command, Histogram<u64>)>,
    pub(super) completed: u64,
    /// Cache misses.
    pub(super) missing: u64,
    /// Requests that got an error, a wrong reply or no reply.
    pub(super) failed: u64,
    /// Requests of an open loop that were due but could not be sent in time.
    pub(super) unsent: u64,
    /// Why the first request failed.
    pub(super) first_error: Option<String>,
}

/// The metrics of a measurement. Unknown values are NaN.
#[derive(Clone, Copy, Debug, Default)]
pub struct Metrics {
    /// Throughput, in thousands of requests per second.
    pub k_per_s: f64,
    pub p50_us: f64,
    pub p90_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
    pub max_us: f64,
    /// The miss ratio, in percent.
    pub miss_percent: f64,
    /// CPU time of all server threads per request.
    pub ns_per_op: f64,
    /// Cores the server kept busy.
    pub cores: f64,
    /// The server's resident memory.
    pub mib: f64,
}

/// The server's CPU time over an interval, and its RSS at the end.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cost {
    pub(super) cpu_ns: u64,
    pub(super) resident_bytes: u64,
}

fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(RESOLUTION_NS, LATENCY_NS_MAX, 3).expect("constant bounds")
}

impl Tally {
    /// Counts one reply and records its latency in the command's histogram.
    #[inline]
    pub(super) fn record(&mut self, command: Command, latency_ns: u64) {
        self.completed += 1;
        self.latencies_of(command).saturating_record(latency_ns);
    }

    #[inline]
    fn latencies_of(&mut self, command: Command) -> &mut Histogram<u64> {
        let at = self.latencies.partition_point(|(known, _)| *known < command);
        if self.latencies.get(at).is_none_or(|(known, _)| *known != command) {
            self.latencies.insert(at, (command, histogram()));
        }
        &mut self.latencies[at].1
    }

    /// Counts `count` requests that failed.
    #[cold]
    pub(super) fn fail(&mut self, count: u64, reason: String) {
        self.failed += count;
        self.first_error.get_or_insert(reason);
    }

    /// Adds the counts of another thread or another second.
    pub(super) fn add(&mut self, other: &Tally) {
        for (command, latencies) in &other.latencies {
            self.latencies_of(*command)
                .add(latencies)
                .expect("all histograms have the same bounds");
        }
        self.completed += other.completed;
        self.missing += other.missing;
        self.failed += other.failed;
        self.unsent += other.unsent;
        if self.first_error.is_none() {
            self.first_error.clone_from(&other.first_error);
        }
    }

    /// The metrics of each command that got at least one reply.
    pub(super) fn by_command(&self, seconds: f64) -> Vec<(Command, Metrics)> {
        self.latencies
            .iter()
            .map(|(command, latencies)| (*command, Metrics::new(latencies, seconds)))
            .collect()
    }

    /// The latencies of all commands.
    fn all_latencies(&self) -> Histogram<u64> {
        let mut all = histogram();
        self.latencies
            .iter()
            .for_each(|(_, it)| all.add(it).expect("all histograms have the same bounds"));
        all
    }

    /// The latency in µs at each tenth of a nine, as far as ten requests are slower.
    pub(super) fn percentiles(&self) -> Vec<(f64, f64)> {
        let latencies = self.all_latencies();
        let nines_max = (latencies.len() as f64 / 10.0).log10();
        let point = |nines: f64| {
            (nines, latencies.value_at_quantile(1.0 - 0.1_f64.powf(nines)) as f64 / 1000.0)
        };
        (0..)
            .map(|tenths| f64::from(tenths) / 10.0)
            .take_while(|nines| *nines <= nines_max)
            .map(point)
            .collect()
    }

    /// The metrics over all commands.
    pub(super) fn metrics(&self, seconds: f64, cost: Option<Cost>) -> Metrics {
        let latencies = self.all_latencies();
        let completed = self.completed.max(1) as f64;
        let mut metrics = Metrics::new(&latencies, seconds);
        metrics.miss_percent = self.missing as f64 / completed * 100.0;
        if let Some(Cost { cpu_ns, resident_bytes }) = cost {
            metrics.ns_per_op = cpu_ns as f64 / completed;
            metrics.cores = cpu_ns as f64 / 1e9 / seconds;
            metrics.mib = resident_bytes as f64 / f64::from(1 << 20);
        }
        metrics
    }
}

impl Metrics {
    /// Headings of the columns that [`Metrics::cells`] fills.
    pub const COLUMNS: [&str; 10] = [
        "k/s",
        "p50 µs",
        "p90 µs",
        "p99 µs",
        "p99.9 µs",
        "max µs",
        "miss %",
        "ns/op",
        "cores",
        "MiB",
    ];

    fn new(latencies: &Histogram<u64>, seconds: f64) -> Metrics {
        let us = |quantile| latencies.value_at_quantile(quantile) as f64 / 1000.0;
        Metrics {
            k_per_s: latencies.len() as f64 / seconds.max(1e-9) / 1000.0,
            p50_us: us(0.5),
            p90_us: us(0.9),
            p99_us: us(0.99),
            p999_us: us(0.999),
            max_us: us(1.0),
            miss_percent: f64::NAN,
            ns_per_op: f64::NAN,
            cores: f64::NAN,
            mib: f64::NAN,
        }
    }

    pub fn cells(&self) -> [Cell; 10] {
        [
            self.k_per_s,
            self.p50_us,
            self.p90_us,
            self.p99_us,
            self.p999_us,
            self.max_us,
            self.miss_percent,
            self.ns_per_op,
            self.cores,
            self.mib,
        ]
        .map(Cell::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_tallies_add_up() {
        let (mut one, mut two) = (Tally::default(), Tally::default());
        (1..=99).for_each(|us| one.record(Command::Get, us * 1000));
        two.record(Command::Set, 5_000_000);
        two.missing = 10;
        two.fail(2, "odd".to_owned());
        one.add(&two);
        let metrics = one.metrics(2.0, Some(Cost { cpu_ns: 1_000_000_000, resident_bytes: 0 }));
        assert_eq!((one.completed, one.failed, one.first_error.as_deref()), (100, 2, Some("odd")));
        assert_eq!((metrics.k_per_s, metrics.miss_percent, metrics.cores), (0.05, 10.0, 0.5));
        assert!((metrics.p50_us - 50.0).abs() < 0.2 && (metrics.max_us - 5000.0).abs() < 5.0);
        assert_eq!(one.by_command(1.0).len(), 2);
    }

    #[test]
    fn percentiles_are_accurate_to_a_thousandth() {
        for ns in [200_000_u64, 1_234_567, 98_765_432_100] {
            let mut tally = Tally::default();
            tally.record(Command::Get, ns);
            let found_ns = tally.metrics(1.0, None).p50_us * 1000.0;
            assert!((found_ns - ns as f64).abs() <= ns as f64 / 1000.0, "{ns}: {found_ns}");
        }
    }
}
