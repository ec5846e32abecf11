//! Measures how Velodrome and other servers scale with the number of cores.
//!
//! Every server is started and preloaded once for each number of cores. Each workload then runs on
//! them all in turn, for several rounds, so that drift in machine speed affects all alike.

mod entrant;
mod placement;
mod program;
mod progress;
mod results;
mod sample;
mod scenario;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};

use self::entrant::Entrant;
use self::placement::{Machine, Placement};
use self::program::Program;
use self::progress::Progress;
use self::results::Results;
use self::sample::Sample;
use self::scenario::{Point, Scenario};
use crate::load::{Plan, raise_fd_limit};
use crate::protocol::Protocol;
use crate::report::Output;
use crate::server::Kind;
use crate::signals;
use crate::units::{count, seconds};

/// Longest unmeasured run before a workload's first measurement, in seconds.
const WARM_UP_S_MAX: f64 = 0.3;

#[derive(Args, Debug)]
pub struct Scale {
    /// Numbers of server cores [default: 1, 2, 4 and so on, up to half of the physical cores]
    #[arg(long, value_delimiter = ',', value_name = "COUNTS")]
    cores: Vec<usize>,
    /// Pipeline depths
    #[arg(long, value_delimiter = ',', value_name = "DEPTHS", default_value = "1,10,25")]
    pipelines: Vec<usize>,
    /// Run only these workloads
    #[arg(long, value_delimiter = ',', value_name = "WORKLOADS")]
    only: Vec<Scenario>,
    /// Servers to compare against, each as NAME or NAME=PATH: redis, valkey, memcached, dragonfly
    /// or pogocache [default: all that are installed]
    #[arg(long, value_delimiter = ',', value_parser = Program::parse_peer)]
    peers: Vec<Program>,
    /// Path of the velodrome binary
    #[arg(long, value_name = "PATH", default_value = Kind::Velodrome.program())]
    velodrome: PathBuf,
    /// Extra flag for velodrome, such as --velodrome-arg=--driver=epoll; repeatable
    #[arg(long, value_name = "FLAG")]
    velodrome_arg: Vec<String>,
    /// Number of connections per server core
    #[arg(long, value_name = "COUNT", default_value_t = 50)]
    connections_per_core: usize,
    /// Number of keys
    #[arg(long, default_value = "300k", value_parser = count)]
    keys: u64,
    /// Number of rounds; each result is their median
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Duration of one measurement
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = seconds)]
    seconds: f64,
    /// Run an open loop at this many operations per second instead of saturating the servers
    #[arg(long, value_parser = count)]
    rate: Option<u64>,
    #[command(flatten)]
    output: Output,
}

impl Scale {
    /// # Errors
    /// If a flag is invalid, or a server fails. The results up to then are still written.
    pub fn run(&self) -> Result<()> {
        let placements = Machine::read()?.placements(&self.cores)?;
        self.check(&placements)?;
        let programs = self.programs();
        let mut results = Results::new(&programs, &placements, self.rate)?;
        results.notes().iter().for_each(|note| eprintln!("{note}"));

        let mut progress = Progress::new(self.measurement_count(&programs, &placements));
        let ended = self.measure(&programs, &placements, &mut results, &mut progress);
        if !results.is_empty() {
            let mut record = results.record();
            record.notes.extend(ended.as_ref().err().map(|it| format!("Incomplete run: {it:#}")));
            self.output.with_default_html("scale.html").write(&record)?;
        }
        ended.and_then(|()| results.check())
    }

    /// Validates the flags up front, because the last measurement may be an hour away.
    fn check(&self, placements: &[Placement]) -> Result<()> {
        ensure!(self.rounds > 0, "--rounds must be at least 1");
        ensure!(self.connections_per_core > 0, "--connections-per-core must be at least 1");
        for placement in placements {
            for pipeline in &self.pipelines {
                self.plan(placement, Scenario::Get, *pipeline).check(Protocol::Resp)?;
            }
        }
        Ok(())
    }

    /// Velodrome, followed by the peers.
    fn programs(&self) -> Vec<Program> {
        let peers = if self.peers.is_empty() { Program::installed() } else { self.peers.clone() };
        [vec![Program::velodrome(&self.velodrome, &self.velodrome_arg)], peers].concat()
    }

    fn scenarios(&self) -> impl Iterator<Item = Scenario> {
        let all = Scenario::value_variants().iter().copied();
        all.filter(|scenario| self.only.is_empty() || self.only.contains(scenario))
    }

    fn measurement_count(&self, programs: &[Program], placements: &[Placement]) -> usize {
        let settings = |cores| programs.iter().map(move |it| it.settings(cores).len());
        let servers: usize = placements.iter().flat_map(|it| settings(it.cores())).sum();
        servers * self.scenarios().count() * self.pipelines.len() * self.rounds
    }

    fn plan(&self, placement: &Placement, scenario: Scenario, pipeline: usize) -> Plan {
        let connections = self.connections_per_core.saturating_mul(placement.cores());
        Plan {
            connections,
            threads: placement.load.len().min(connections),
            cores: placement.load.clone(),
            pipeline,
            duration: self.seconds,
            ..Plan::of(&format!("--size 32 --keys {} {}", self.keys, scenario.flags()))
        }
    }

    /// Runs every workload at every pipeline depth.
    fn measure(
        &self,
        programs: &[Program],
        placements: &[Placement],
        results: &mut Results,
        progress: &mut Progress,
    ) -> Result<()> {
        let entrants = placements.iter().map(|placement| self.start(programs, placement));
        let entrants = entrants.collect::<Result<Vec<_>>>()?;
        for scenario in self.scenarios() {
            for &pipeline in &self.pipelines {
                let mut all_series = Vec::new();
                for (placement, entrants) in placements.iter().zip(&entrants) {
                    let point = Point { scenario, pipeline, cores: placement.cores() };
                    all_series.push(Series::warm_up(
                        point,
                        self.plan(placement, scenario, pipeline),
                        entrants,
                    ));
                }
                for round in 0..self.rounds {
                    for series in &mut all_series {
                        series.add_round(round, self.rate)?;
                        progress.report(series.point, &series.samples);
                    }
                }
                all_series.into_iter().for_each(|series| results.add(series.point, series.samples));
            }
        }
        Ok(())
    }

    /// Starts and preloads every program, once for each of its settings.
    fn start(&self, programs: &[Program], placement: &Placement) -> Result<Vec<Entrant>> {
        let preload = self.plan(placement, Scenario::Set, 1);
        // The servers inherit the limit.
        raise_fd_limit(preload.connections as u64 * 2);
        let mut entrants = Vec::new();
        for program in programs {
            for setting in program.settings(placement.cores()) {
                let entrant = Entrant::start(program, setting, placement, &preload);
                signals::check()?;
                // A broken peer only leaves a gap, but without Velodrome the run is pointless.
                if program.kind == Kind::Velodrome {
                    entrant.check()?;
                }
                entrants.push(entrant);
            }
        }
        Ok(entrants)
    }
}

/// The rounds of one workload on the servers that have one number of cores.
struct Series<'a> {
    point: Point,
    plan: Plan,
    entrants: &'a [Entrant],
    /// One for each entrant.
    samples: Vec<Sample>,
}

impl<'a> Series<'a> {
    fn warm_up(point: Point, plan: Plan, entrants: &'a [Entrant]) -> Self {
        let short = Plan { duration: plan.duration.min(WARM_UP_S_MAX), ..plan.clone() };
        let samples = entrants.iter().map(|it| it.warm_up(&short)).collect();
        Self { point, plan, entrants, samples }
    }

    /// Measures every server once. Each round starts with a different server.
    fn add_round(&mut self, round: usize, rate: Option<u64>) -> Result<()> {
        for step in 0..self.entrants.len() {
            let at = (round + step) % self.entrants.len();
            self.entrants[at].measure(&self.plan, rate, &mut self.samples[at]);
            signals::check()?;
        }
        Ok(())
    }
}
