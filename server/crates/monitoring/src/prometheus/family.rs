//! Metric families, in the Prometheus text format and as JSON.

use std::fmt::Write;

use serde_json::{Value, json};
use velodrome_metrics::buckets::{Buckets, lower_bound_us};

use self::Kind::{Counter, Gauge, Histogram, Summary};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
    Summary,
}

pub(super) type Labels = Vec<(&'static str, String)>;

/// The families of one scrape, in the order of the output.
#[derive(Default)]
pub(super) struct Families(pub(super) Vec<Family>);

impl Families {
    pub(super) fn add(
        &mut self,
        name: &'static str,
        kind: Kind,
        help: &'static str,
    ) -> &mut Family {
        self.0.push_mut(Family { name, kind, help, points: Vec::new() })
    }

    pub(super) fn counter(&mut self, name: &'static str, help: &'static str) -> &mut Family {
        self.add(name, Counter, help)
    }

    pub(super) fn gauge(&mut self, name: &'static str, help: &'static str) -> &mut Family {
        self.add(name, Gauge, help)
    }
}

/// A metric family: all series that share a name.
pub(super) struct Family {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) help: &'static str,
    /// The name suffix, labels and value of each series.
    pub(super) points: Vec<(&'static str, Labels, f64)>,
}

impl Family {
    /// Adds the only series, which has no labels.
    pub(super) fn set(&mut self, value: u64) {
        self.set_f64(value as f64);
    }

    pub(super) fn set_f64(&mut self, value: f64) {
        self.series([(Vec::new(), value)]);
    }

    pub(super) fn series(&mut self, points: impl IntoIterator<Item = (Labels, f64)>) {
        self.points.extend(points.into_iter().map(|(labels, value)| ("", labels, value)));
    }

    /// Adds a series for each shard, command or other subject.
    pub(super) fn each<T>(&mut self, subjects: &[(Labels, T)], value: fn(&T) -> f64) {
        self.series(subjects.iter().map(|(labels, it)| (labels.clone(), value(it))));
    }

    /// Adds a histogram that exposes every `step`th bucket boundary.
    pub(super) fn histogram(&mut self, labels: &Labels, times: &Buckets, sum: f64, step: usize) {
        let with = |bound: String| [labels, &[("le", bound)][..]].concat();
        let mut calls = 0;
        for (bucket, in_bucket) in times.0.iter().enumerate() {
            if bucket > 0 && bucket % step == 0 {
                let bound = lower_bound_us(bucket) as f64 / self.unit_us();
                self.points.push(("_bucket", with(bound.to_string()), calls as f64));
            }
            calls += in_bucket;
        }
        self.points.push(("_bucket", with("+Inf".into()), calls as f64));
        self.points.push(("_sum", labels.clone(), sum));
        self.points.push(("_count", labels.clone(), calls as f64));
    }

    /// Adds a summary with these quantiles, each of which comes with its label.
    pub(super) fn summary(
        &mut self,
        labels: &Labels,
        times: &Buckets,
        sum: f64,
        at: &[(&str, f64)],
    ) {
        for (name, share) in at {
            let labels = [labels, &[("quantile", (*name).to_owned())][..]].concat();
            self.points.push(("", labels, times.quantile_us(*share) as f64 / self.unit_us()));
        }
        self.points.push(("_sum", labels.clone(), sum));
        self.points.push(("_count", labels.clone(), times.calls() as f64));
    }

    /// The unit of its durations, with which the name ends.
    fn unit_us(&self) -> f64 {
        if self.name.ends_with("_usec") { 1.0 } else { 1e6 }
    }

    /// Writes the metric family in the Prometheus text format.
    pub(super) fn write(&self, out: &mut String) {
        let kind = match self.kind {
            Counter => "counter",
            Gauge => "gauge",
            Histogram => "histogram",
            Summary => "summary",
        };
        // Writing to a string cannot fail.
        let _ = writeln!(out, "# HELP {} {}\n# TYPE {} {kind}", self.name, self.help, self.name);
        for (suffix, labels, number) in &self.points {
            let _ = write!(out, "{}{suffix}", self.name);
            for (at, (name, value)) in labels.iter().enumerate() {
                let before = if at == 0 { '{' } else { ',' };
                let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
                let _ = write!(out, "{before}{name}=\"{value}\"");
            }
            let _ = writeln!(out, "{} {number}", if labels.is_empty() { "" } else { "}" });
        }
    }

    /// The family as JSON: a number if it is one unlabelled series, otherwise a list of series.
    pub(super) fn json(self) -> Value {
        if let [(_, labels, number)] = &self.points[..]
            && labels.is_empty()
        {
            return json!(number);
        }
        let point = |(_, labels, number): (&str, Labels, f64)| {
            let labels = labels.into_iter().map(|(name, value)| (name, value.into()));
            Value::from_iter(labels.chain([("value", json!(number))]))
        };
        // Omit the `_sum` and `_count` series of summaries.
        let points = self.points.into_iter().filter(|(suffix, ..)| suffix.is_empty());
        points.map(point).collect()
    }
}
