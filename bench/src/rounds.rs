//! Interleaved rounds. A shared machine drifts, so only results of the same round are compared.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::report::Cell;
use crate::signals;

/// The results of each round, by contestant. The first contestant is Velodrome.
#[derive(Default)]
pub(crate) struct Rounds<T>(Vec<Vec<T>>);

impl<T> Rounds<T> {
    /// Calls `measure` with each round and contestant. The contestants take turns at going first.
    pub(crate) fn measure(
        rounds: usize,
        contestants: usize,
        mut measure: impl FnMut(usize, usize) -> Result<T>,
    ) -> Result<Self> {
        ensure!(rounds > 0, "--rounds must be at least 1");
        let run = |round| take_turns(round, contestants, |at| measure(round, at));
        (0..rounds).map(run).collect::<Result<_>>().map(Self)
    }

    /// Adds a round that [`take_turns`] has measured.
    pub(crate) fn push(&mut self, results: Vec<T>) {
        self.0.push(results);
    }

    /// One contestant's result in each round.
    pub(crate) fn of(&self, contestant: usize) -> impl Iterator<Item = &T> + Clone {
        self.0.iter().map(move |round| &round[contestant])
    }

    pub(crate) fn median(&self, contestant: usize, metric: impl Fn(&T) -> f64) -> Cell {
        median(self.of(contestant).map(metric)).into()
    }

    /// In each round, the ratio of one contestant's metric to another's.
    pub(crate) fn ratios(
        &self,
        [one, other]: [usize; 2],
        metric: impl Fn(&T) -> f64 + Clone,
    ) -> impl Iterator<Item = f64> + Clone {
        self.0.iter().map(move |round| metric(&round[one]) / metric(&round[other]))
    }

    /// The medians of Velodrome and of its peer, and their [`ratio_cells`]. Without a peer, all but
    /// the first are empty.
    pub(crate) fn cells(&self, metric: impl Fn(&T) -> f64, goal: f64) -> [Cell; 5] {
        let own = self.median(0, &metric);
        if self.0[0].len() == 1 {
            return [own, "".into(), "".into(), "".into(), "".into()];
        }
        let [ratio, range, goal] = ratio_cells(self.ratios([0, 1], &metric), goal);
        [own, self.median(1, &metric), ratio, range, goal]
    }
}

/// Measures each contestant once. Each round begins with another; the results are by contestant.
pub(crate) fn take_turns<T>(
    round: usize,
    contestants: usize,
    mut measure: impl FnMut(usize) -> Result<T>,
) -> Result<Vec<T>> {
    let mut results = Vec::new();
    for step in 0..contestants {
        signals::check()?;
        results.push(measure((round + step) % contestants)?);
    }
    results.rotate_right(round % contestants);
    Ok(results)
}

/// For `benches/`: prints the median time of an operation. `time` runs it this many times.
pub fn print_median_time(name: &str, mut time: impl FnMut(u64) -> Duration) {
    const ROUNDS: usize = 21;
    const OPERATIONS: u64 = 10_000;
    let ns = median((0..ROUNDS).map(|_| time(OPERATIONS).as_nanos() as f64 / OPERATIONS as f64));
    println!("{name}: {ns:.0} ns");
}

pub(crate) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut sorted: Vec<f64> = values.collect();
    sorted.sort_by(f64::total_cmp);
    sorted[sorted.len() / 2]
}

/// The median of the per-round ratios, their range, and the target.
pub(crate) fn ratio_cells(ratios: impl Iterator<Item = f64> + Clone, goal: f64) -> [Cell; 3] {
    let (min, max) = (ratios.clone().fold(f64::MAX, f64::min), ratios.clone().fold(0.0, f64::max));
    [median(ratios).into(), Cell::Text(format!("{min:.2}..{max:.2}")), goal.into()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contestants_take_turns_and_keep_their_results() {
        let mut order = Vec::new();
        let rounds = Rounds::measure(3, 3, |round, contestant| {
            order.push(contestant);
            Ok(10 * round + contestant)
        });
        assert_eq!(rounds.unwrap().0, [[0, 1, 2], [10, 11, 12], [20, 21, 22]]);
        assert_eq!(order, [0, 1, 2, 1, 2, 0, 2, 0, 1]);
    }
}
