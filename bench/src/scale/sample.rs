//! The measurements of one server at one point.

use crate::load::{Metrics, Outcome};
use crate::report::Cell;
use crate::rounds::median;
use crate::server::Kind;

/// Above this CPU utilisation, a load generator thread may be what limits throughput.
const LOAD_BUSY_MAX: f64 = 0.9;

#[derive(Clone, Debug)]
pub(super) struct Sample {
    pub(super) kind: Kind,
    /// The server's name and setting.
    pub(super) label: String,
    pub(super) status: Status,
}

#[derive(Clone, Debug)]
pub(super) enum Status {
    /// The outcome of each round.
    Measured(Vec<Outcome>),
    /// The server lacks a command of the workload.
    Skipped,
    Failed(String),
}

impl Sample {
    fn rounds(&self) -> &[Outcome] {
        if let Status::Measured(rounds) = &self.status { rounds } else { &[] }
    }

    /// The median over the rounds; NaN if there are none.
    pub(super) fn median(&self, metric: fn(&Metrics) -> f64) -> f64 {
        self.median_of(|round| metric(&round.metrics))
    }

    /// The median CPU utilisation of the load generator's busiest thread.
    pub(super) fn load_cpu_percent(&self) -> f64 {
        self.median_of(|round| 100.0 * round.load_busy)
    }

    fn median_of(&self, value: impl Fn(&Outcome) -> f64) -> f64 {
        match self.rounds() {
            [] => f64::NAN,
            rounds => median(rounds.iter().map(value)),
        }
    }

    /// The lowest and highest throughput of the rounds, as text.
    pub(super) fn throughput_range(&self) -> String {
        let values = || self.rounds().iter().map(|round| round.metrics.k_per_s);
        let range = values().reduce(f64::min).zip(values().reduce(f64::max));
        range
            .map(|(min, max)| format!("{}..{}", Cell::from(min), Cell::from(max)))
            .unwrap_or_default()
    }

    /// Whether the load generator was saturated in most rounds. Meaningless in an open loop.
    pub(super) fn is_load_bound(&self) -> bool {
        let saturated = self.rounds().iter().filter(|round| round.load_busy > LOAD_BUSY_MAX);
        saturated.count() * 2 > self.rounds().len()
    }

    pub(super) fn failure(&self) -> Option<&str> {
        if let Status::Failed(reason) = &self.status { Some(reason) } else { None }
    }

    /// The result of the latest round, for a progress line.
    pub(super) fn summary(&self) -> String {
        let result = match (&self.status, self.rounds().last()) {
            (_, Some(round)) => format!("{}k/s", Cell::from(round.metrics.k_per_s)),
            (Status::Failed(_), None) => "FAILED".to_owned(),
            (_, None) => "skipped".to_owned(),
        };
        format!("{}: {result}", self.label)
    }
}
