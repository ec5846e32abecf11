//! Collects the samples of a run, and presents them as notes, plots and tables.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};

use super::placement::{Placement, Sharing};
use super::program::Program;
use super::sample::{Sample, Status};
use super::scenario::{Point, Scenario};
use crate::load::Metrics;
use crate::report::{Axis, Cell, Line, Plot, Record, Table};
use crate::server::Kind;

pub(super) struct Results {
    /// The servers with their versions, Velodrome first.
    servers: Vec<(Kind, String)>,
    placements: Vec<Placement>,
    /// The rate of an open loop.
    rate: Option<u64>,
    /// For each point, one sample per server and setting.
    samples: BTreeMap<Point, Vec<Sample>>,
}

impl Results {
    /// # Errors
    /// If a program cannot be run, or two are of the same kind.
    pub(super) fn new(
        programs: &[Program],
        placements: &[Placement],
        rate: Option<u64>,
    ) -> Result<Results> {
        let mut servers = Vec::new();
        for program in programs {
            let is_new = servers.iter().all(|(kind, _)| *kind != program.kind);
            ensure!(is_new, "--peers names {} twice", program.kind.name());
            servers.push((program.kind, program.version()?));
        }
        Ok(Results { servers, placements: placements.to_vec(), rate, samples: BTreeMap::new() })
    }

    pub(super) fn add(&mut self, point: Point, samples: Vec<Sample>) {
        self.samples.insert(point, samples);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.samples.is_empty()
    }

    /// Returns an error if any sample failed.
    pub(super) fn check(&self) -> Result<()> {
        let failed = self.samples.values().flatten().filter_map(Sample::failure).count();
        ensure!(failed == 0, "{failed} of the results failed; see the notes above");
        Ok(())
    }

    pub(super) fn record(&self) -> Record {
        let mut record = Record { notes: self.notes(), ..Record::new() };
        record.tables = vec![self.server_table(), self.placement_table()];
        let scenarios: BTreeSet<_> = self.samples.keys().map(|it| it.scenario).collect();
        record.tables.extend(scenarios.into_iter().map(|it| self.scenario_table(it)));
        let curves: BTreeSet<_> =
            self.samples.keys().map(|it| (it.scenario, it.pipeline)).collect();
        record.plots.extend(curves.into_iter().flat_map(|(it, depth)| self.plots(it, depth)));
        record
    }

    /// What limits the results so far: shared CPUs, skipped workloads and failures.
    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes: Vec<String> = self.shared_placements().map(sharing_note).collect();
        if self.servers.len() == 1 {
            notes.push("No other server is installed; see --peers.".to_owned());
        }
        if self.samples.keys().flat_map(|point| self.best(*point)).any(|it| self.is_load_bound(it))
        {
            let text = "Results marked load-bound in the tables are lower bounds: the load \
                        generator was saturated, so the server may be faster.";
            notes.push(text.to_owned());
        }
        notes.extend(self.servers.iter().filter_map(|(kind, _)| self.skip_note(*kind)));
        notes.extend(self.failure_notes());
        notes
    }

    fn shared_placements(&self) -> impl Iterator<Item = &Placement> {
        self.placements.iter().filter(|placement| placement.sharing != Sharing::Nothing)
    }

    fn all_samples(&self) -> impl Iterator<Item = (Point, &Sample)> {
        self.samples.iter().flat_map(|(point, samples)| samples.iter().map(|it| (*point, it)))
    }

    fn skip_note(&self, kind: Kind) -> Option<String> {
        let skipped = self
            .all_samples()
            .filter(|(_, sample)| sample.kind == kind && matches!(sample.status, Status::Skipped));
        let mut names: Vec<String> = skipped.map(|(point, _)| point.scenario.to_string()).collect();
        names.dedup();
        let (server, names) = (kind.name(), names.join(", "));
        (!names.is_empty()).then(|| format!("Skipped on {server}, which lacks commands: {names}."))
    }

    /// The first failure of each server. One that has crashed fails at every later point too.
    fn failure_notes(&self) -> Vec<String> {
        let mut seen = BTreeSet::new();
        let notes = self.all_samples().filter_map(|(point, sample)| {
            let (label, reason) = (&sample.label, sample.failure()?);
            seen.insert(label).then(|| format!("FAILED on {label} at {point}: {reason}"))
        });
        notes.collect()
    }

    /// Each server's sample with its best setting. At a fixed rate throughput does not differ, so
    /// latency decides.
    fn best(&self, point: Point) -> impl Iterator<Item = &Sample> {
        let score = |sample: &Sample| match (&sample.status, self.rate) {
            (Status::Measured(_), None) => sample.median(|it| it.k_per_s),
            (Status::Measured(_), Some(_)) => -sample.median(|it| it.p99_us),
            _ => f64::NEG_INFINITY,
        };
        self.servers.iter().filter_map(move |(kind, _)| {
            let own = self.samples[&point].iter().filter(|sample| sample.kind == *kind);
            own.max_by(|a, b| score(a).total_cmp(&score(b)))
        })
    }

    fn is_load_bound(&self, sample: &Sample) -> bool {
        self.rate.is_none() && sample.is_load_bound()
    }

    fn server_table(&self) -> Table {
        let mut table = Table::new("Servers", ["server", "version"]);
        for (kind, version) in &self.servers {
            table.row([kind.name(), version.clone()].map(Cell::Text));
        }
        table
    }

    fn placement_table(&self) -> Table {
        let mut table = Table::new("CPUs", ["cores", "server CPUs", "load CPUs", "they share"]);
        for placement in &self.placements {
            let Placement { server, load, sharing } = placement;
            let cores = Cell::from(placement.cores() as f64);
            table.row([cores, list(server), list(load), sharing.name().into()]);
        }
        table
    }

    fn scenario_table(&self, scenario: Scenario) -> Table {
        let columns = [
            "pipeline",
            "cores",
            "server",
            "k/s",
            "range",
            "p50 µs",
            "p99 µs",
            "ns/op",
            "load CPU %",
            "note",
        ];
        let mut table = Table::new(&scenario.to_string(), columns);
        for point in self.samples.keys().filter(|point| point.scenario == scenario) {
            self.best(*point).for_each(|sample| table.row(self.cells(*point, sample)));
        }
        table
    }

    fn cells(&self, point: Point, sample: &Sample) -> [Cell; 10] {
        let is_shared = self.shared_placements().any(|it| it.cores() == point.cores);
        let note = match (&sample.status, is_shared, self.is_load_bound(sample)) {
            (Status::Skipped, ..) => "skipped",
            (Status::Failed(_), ..) => "failed",
            (_, true, true) => "shared CPUs, load-bound",
            (_, true, false) => "shared CPUs",
            (_, false, true) => "load-bound",
            (_, false, false) => "",
        };
        [
            (point.pipeline as f64).into(),
            (point.cores as f64).into(),
            sample.label.as_str().into(),
            sample.median(|it| it.k_per_s).into(),
            Cell::Text(sample.throughput_range()),
            sample.median(|it| it.p50_us).into(),
            sample.median(|it| it.p99_us).into(),
            sample.median(|it| it.ns_per_op).into(),
            sample.load_cpu_percent().into(),
            note.into(),
        ]
    }

    /// Throughput and p99 latency by number of cores.
    fn plots(&self, scenario: Scenario, pipeline: usize) -> [Plot; 2] {
        let x = match self.shared_placements().next() {
            Some(first) => format!("server cores (from {}, shared with the load)", first.cores()),
            None => "server cores".to_owned(),
        };
        let plot = |what, y, y_axis, metric| {
            let line = |(kind, _): &(Kind, String)| self.line(*kind, scenario, pipeline, metric);
            let title = format!("{scenario}, pipeline {pipeline}: {what}");
            let lines = self.servers.iter().map(line).collect();
            Plot { x_axis: Axis::Count, y_axis, ..Plot::new(&title, &x, y, lines) }
        };
        [
            // On linear axes, perfect scaling is a straight line.
            plot("throughput", "thousand operations/s", Axis::Linear, |it| it.k_per_s),
            plot("p99 latency", "µs", Axis::Auto, |it| it.p99_us),
        ]
    }

    /// A server without results keeps its place in the legend, and so its colour in other plots.
    fn line(
        &self,
        kind: Kind,
        scenario: Scenario,
        pipeline: usize,
        metric: fn(&Metrics) -> f64,
    ) -> Line {
        let on_curve = |point: &&Point| point.scenario == scenario && point.pipeline == pipeline;
        let points = self.samples.keys().filter(on_curve).filter_map(|point| {
            let value = self.best(*point).find(|sample| sample.kind == kind)?.median(metric);
            value.is_finite().then_some((point.cores as f64, value))
        });
        let points: Vec<_> = points.collect();
        Line { name: kind.name() + if points.is_empty() { ": n/a" } else { "" }, points }
    }
}

fn sharing_note(placement: &Placement) -> String {
    format!(
        "SHARED CPUS: at a core count of {}, the servers share {} with the load generator, so \
         those results understate what the servers can do.",
        placement.cores(),
        placement.sharing.name()
    )
}

fn list(cpus: &[usize]) -> Cell {
    Cell::Text(cpus.iter().map(usize::to_string).collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Outcome;

    const POINT: Point = Point { scenario: Scenario::Multi, pipeline: 10, cores: 2 };

    fn measured(k_per_s: &[f64], p99_us: f64, load_busy: f64) -> Status {
        let round = |&k_per_s| {
            let metrics = Metrics { k_per_s, p99_us, ..Metrics::default() };
            Outcome { metrics, load_busy, ..Outcome::default() }
        };
        Status::Measured(k_per_s.iter().map(round).collect())
    }

    /// The results of Velodrome and of Valkey with these settings, at one point.
    fn results(valkey: Vec<Status>, sharing: Sharing, rate: Option<u64>) -> Results {
        let sample = |kind, label, status| Sample { kind, label, status };
        let own = sample(Kind::Velodrome, "velodrome".to_owned(), measured(&[900.0], 50.0, 0.5));
        let peers = valkey.into_iter().enumerate();
        let peers = peers.map(|(at, status)| sample(Kind::Valkey, format!("valkey {at}"), status));
        Results {
            servers: [Kind::Velodrome, Kind::Valkey].map(|kind| (kind, String::new())).into(),
            placements: vec![Placement { server: vec![0, 1], load: vec![2], sharing }],
            rate,
            samples: BTreeMap::from([(POINT, [own].into_iter().chain(peers).collect())]),
        }
    }

    #[test]
    fn the_best_setting_has_the_highest_median_throughput_or_the_lowest_p99() {
        let settings = vec![
            measured(&[100.0, 999.0, 110.0], 20.0, 0.5),
            measured(&[300.0, 310.0, 290.0], 80.0, 0.5),
            Status::Failed("OOM".to_owned()),
        ];
        let best = |rate| {
            let results = results(settings.clone(), Sharing::Nothing, rate);
            results.best(POINT).last().unwrap().label.clone()
        };
        assert_eq!([best(None), best(Some(1000))], ["valkey 1", "valkey 0"]);
        let record = results(settings, Sharing::Nothing, None).record();
        assert_eq!(record.plots[0].lines[1].points, [(2.0, 300.0)]);
        assert_eq!(record.plots[1].lines[1].points, [(2.0, 80.0)]);
        assert_eq!(record.tables[2].rows[1][4], "290..310".into());
    }

    #[test]
    fn skips_and_failures_are_visible_and_have_no_throughput() {
        for (status, cell, note) in [
            (Status::Skipped, "skipped", "Skipped on valkey, which lacks commands: multi."),
            (
                Status::Failed("OOM".to_owned()),
                "failed",
                "FAILED on valkey 0 at multi, pipeline 10, 2 cores: OOM",
            ),
        ] {
            let results = results(vec![status], Sharing::Nothing, None);
            let record = results.record();
            assert_eq!(record.notes, [note]);
            let row = &record.tables[2].rows[1];
            assert_eq!((&row[3], &row[9]), (&"".into(), &cell.into()));
            let line = &record.plots[0].lines[1];
            assert_eq!((line.name.as_str(), line.points.len()), ("valkey: n/a", 0));
            assert_eq!(results.check().is_ok(), cell == "skipped");
        }
    }

    #[test]
    fn shared_cpus_and_a_saturated_load_generator_are_flagged() {
        let record =
            |sharing, rate| results(vec![measured(&[1.0], 1.0, 0.99)], sharing, rate).record();
        let flagged = record(Sharing::Cpus, None);
        assert!(
            flagged.notes[0].starts_with("SHARED CPUS") && flagged.notes[1].contains("load-bound")
        );
        assert_eq!(flagged.tables[2].rows[1][9], "shared CPUs, load-bound".into());
        assert!(flagged.plots[0].x.contains("from 2, shared"));
        // An open loop spins, so its load generator is always busy.
        assert!(record(Sharing::Nothing, Some(1000)).notes.is_empty());
    }
}
