//! One stage of a benchmark. All threads start together, and their counters are merged.

use std::collections::VecDeque;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use anyhow::{Result, bail};
use velodrome_net::mono_ns;

use super::metrics::{Cost, Metrics, Tally};
use super::worker::{Worker, WorkerResult};
use super::{Plan, Target};
use crate::protocol::Command;
use crate::server::process::{resident_bytes, total_cpu_ns};
use crate::signals;

/// Interval at which signals are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a stage does.
#[derive(Clone, Copy, Debug)]
pub enum Stage {
    /// Writes every key once.
    Preload,
    /// Sends the command mix, in a closed loop or at a fixed rate.
    Measure { rate: Option<u64> },
}

/// The result of a stage.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    pub metrics: Metrics,
    /// Latencies by command.
    pub commands: Vec<(Command, Metrics)>,
    /// The latency in µs by percentile, which is given as its number of nines.
    pub percentiles: Vec<(f64, f64)>,
    /// The metrics of each second.
    pub seconds: Vec<Metrics>,
    pub completed: u64,
    /// Requests that got an error, a wrong reply or no reply.
    pub failed: u64,
    /// Why the first of them failed.
    pub first_error: Option<String>,
    /// Requests of an open loop that were due but could not be sent in time.
    pub unsent: u64,
    /// CPU utilisation of the busiest thread. Near 1 in a closed loop, the load generator is the
    /// bottleneck, not the server. In an open loop it includes the time that the thread spins.
    pub load_busy: f64,
}

/// Merges the threads' per-second tallies. A second is pending until every thread has reported it.
#[derive(Default)]
struct TimeSeries {
    pending: VecDeque<(usize, Tally)>,
    total: Tally,
    series: Vec<Metrics>,
    cpu_ns: Option<u64>,
}

impl TimeSeries {
    /// Merges one thread's counts for one second. Returns `true` once every thread has reported
    /// that second. Threads report in order, so seconds also complete in order.
    fn add(&mut self, second: usize, tally: &Tally, threads: usize, pids: &[u32]) -> bool {
        let index = second - self.series.len();
        self.pending.resize(self.pending.len().max(index + 1), Default::default());
        self.pending[index].0 += 1;
        self.pending[index].1.add(tally);
        if self.pending[0].0 < threads {
            return false;
        }
        let (_, tally) = self.pending.pop_front().expect("the entry was just updated");
        let before_ns = std::mem::replace(&mut self.cpu_ns, total_cpu_ns(pids));
        self.series.push(tally.metrics(1.0, cost(before_ns, pids)));
        self.total.add(&tally);
        true
    }
}

/// The processes' resource use since `before_ns`; `None` if one has exited.
fn cost(before_ns: Option<u64>, pids: &[u32]) -> Option<Cost> {
    let cpu_ns = total_cpu_ns(pids)?.checked_sub(before_ns?)?;
    let resident_bytes = pids.iter().map(|pid| resident_bytes(*pid)).sum::<Option<_>>()?;
    Some(Cost { cpu_ns, resident_bytes })
}

/// Runs one stage. Failed requests are reported in the outcome, not as an error. `watch` is called
/// after every full second.
///
/// # Errors
/// If the server cannot be reached, or a signal arrived.
pub fn run(
    plan: &Plan,
    target: &Target,
    stage: Stage,
    watch: &mut dyn FnMut(&[Metrics]),
) -> Result<Outcome> {
    let threads = plan.threads;
    let (stop, ready, (sender, receiver)) =
        (AtomicBool::new(false), Barrier::new(threads + 1), channel());
    let work = |number| {
        let worker = Worker::connect(plan, target, stage, number, &stop);
        stop.fetch_or(worker.is_err(), Ordering::Relaxed);
        // Every thread must get here, even after an error, or the others would wait forever.
        ready.wait();
        worker?.run(&sender)
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> =
            (0..threads).map(|number| scope.spawn(move || work(number))).collect();
        ready.wait();
        let (started_ns, before_ns) = (mono_ns(), total_cpu_ns(&target.pids));
        let mut seconds = TimeSeries { cpu_ns: before_ns, ..TimeSeries::default() };
        while !workers.iter().all(|worker| worker.is_finished()) {
            match receiver.recv_timeout(POLL_INTERVAL) {
                Ok((second, tally)) => {
                    if seconds.add(second, &tally, threads, &target.pids) {
                        watch(&seconds.series);
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            stop.fetch_or(signals::received(), Ordering::Relaxed);
        }
        let cost = cost(before_ns, &target.pids);
        let results = workers.into_iter().map(|worker| match worker.join() {
            Ok(result) => result,
            Err(_) => bail!("a load generator thread panicked"),
        });
        let results = results.collect::<Result<Vec<WorkerResult>>>()?;
        signals::check()?;

        let mut total = seconds.total;
        // Add what came after the last full second, or in seconds that some threads did not reach.
        receiver.try_iter().for_each(|(_, tally)| total.add(&tally));
        seconds.pending.iter().for_each(|(_, tally)| total.add(tally));
        results.iter().for_each(|result| total.add(&result.tally));
        let ended_ns =
            results.iter().map(|result| result.last_reply_ns).max().unwrap_or(started_ns);
        let took_s = ended_ns.saturating_sub(started_ns).max(1) as f64 / 1e9;
        let busy_ns = results.iter().map(|result| result.busy_ns).max().unwrap_or(0);
        Ok(Outcome {
            metrics: total.metrics(took_s, cost),
            commands: total.by_command(took_s),
            percentiles: total.percentiles(),
            seconds: seconds.series,
            completed: total.completed,
            failed: total.failed,
            first_error: total.first_error,
            unsent: total.unsent,
            load_busy: busy_ns as f64 / 1e9 / took_s,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Command;

    #[test]
    fn a_second_completes_once_every_thread_has_reported_it() {
        let (pending, total, series) = (VecDeque::new(), Tally::default(), Vec::new());
        let mut seconds = TimeSeries { pending, total, series, cpu_ns: None };
        let mut tally = Tally::default();
        (0..1000).for_each(|_| tally.record(Command::Get, 1000));
        let reports = [(0, false), (1, false), (0, true), (1, true)];
        for (second, is_complete) in reports {
            assert_eq!(seconds.add(second, &tally, 2, &[]), is_complete);
        }
        assert_eq!((seconds.series[1].k_per_s, seconds.total.completed), (2.0, 4000));
    }
}
