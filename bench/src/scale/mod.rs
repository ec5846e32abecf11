//! Measures how Velodrome and other servers scale with the number of cores.
//!
//! For each number of cores, all servers are started on the same CPUs and preloaded. Each workload
//! then runs on them in turn, for several rounds, so that drift in machine speed affects all alike.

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
        let ended = placements.iter().try_for_each(|placement| {
            self.measure_placement(&programs, placement, &mut results, &mut progress)
        });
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

    /// Runs every workload at every pipeline depth, with one number of cores.
    fn measure_placement(
        &self,
        programs: &[Program],
        placement: &Placement,
        results: &mut Results,
        progress: &mut Progress,
    ) -> Result<()> {
        let entrants = self.start(programs, placement)?;
        for scenario in self.scenarios() {
            for &pipeline in &self.pipelines {
                let point = Point { scenario, pipeline, cores: placement.cores() };
                let plan = self.plan(placement, scenario, pipeline);
                let samples = self.measure_point(&entrants, point, &plan, progress)?;
                results.add(point, samples);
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

    /// Measures every server `--rounds` times. Each round starts with a different server.
    fn measure_point(
        &self,
        entrants: &[Entrant],
        point: Point,
        plan: &Plan,
        progress: &mut Progress,
    ) -> Result<Vec<Sample>> {
        let warm_up = Plan { duration: plan.duration.min(WARM_UP_S_MAX), ..plan.clone() };
        let mut samples: Vec<Sample> = entrants.iter().map(|it| it.warm_up(&warm_up)).collect();
        for round in 0..self.rounds {
            for step in 0..entrants.len() {
                let at = (round + step) % entrants.len();
                entrants[at].measure(plan, self.rate, &mut samples[at]);
                signals::check()?;
            }
            progress.report(point, &samples);
        }
        Ok(samples)
    }
}
