//! A metric family, in the Prometheus text format and as JSON.

use std::fmt::Write;

use serde_json::{Map, Value, json};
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

/// A metric family: all series that share a name.
pub(super) struct Family {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) help: &'static str,
    /// The name suffix, labels and value of each series.
    pub(super) points: Vec<(&'static str, Labels, f64)>,
}

impl Family {
    pub(super) fn new(name: &'static str, kind: Kind, help: &'static str) -> Self {
        Self { name, kind, help, points: Vec::new() }
    }

    /// A metric family with a single, unlabelled series.
    pub(super) fn one(name: &'static str, kind: Kind, help: &'static str, value: f64) -> Self {
        Self::new(name, kind, help).with([(Vec::new(), value)])
    }

    pub(super) fn with(mut self, points: impl IntoIterator<Item = (Labels, f64)>) -> Self {
        self.points.extend(points.into_iter().map(|(labels, value)| ("", labels, value)));
        self
    }

    /// Adds a histogram that exposes every `step`th bucket boundary, in units of `unit_us`.
    pub(super) fn add_histogram(
        &mut self,
        labels: &[(&'static str, String)],
        times: &Buckets,
        sum: f64,
        step: usize,
        unit_us: f64,
    ) {
        let with = |value: String| [labels, &[("le", value)]].concat();
        let mut calls = 0;
        for (bucket, in_bucket) in times.0.iter().enumerate() {
            let low_us = lower_bound_us(bucket) as f64;
            if bucket > 0 && bucket % step == 0 {
                self.points.push(("_bucket", with((low_us / unit_us).to_string()), calls as f64));
            }
            calls += in_bucket;
        }
        self.points.push(("_bucket", with("+Inf".into()), calls as f64));
        self.points.push(("_sum", labels.to_vec(), sum));
        self.points.push(("_count", labels.to_vec(), calls as f64));
    }

    /// Adds a Prometheus summary of the latency histogram `times`, in units of `unit_us`.
    pub(super) fn add_summary(
        &mut self,
        labels: &[(&'static str, String)],
        times: &Buckets,
        sum: f64,
        quantiles: &[(&str, f64)],
        unit_us: f64,
    ) {
        for (name, share) in quantiles {
            let labels = [labels, &[("quantile", (*name).to_owned())]].concat();
            self.points.push(("", labels, times.quantile_us(*share) as f64 / unit_us));
        }
        self.points.push(("_sum", labels.to_vec(), sum));
        self.points.push(("_count", labels.to_vec(), times.calls() as f64));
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
            let labels = labels.into_iter().map(|(name, value)| (name.to_owned(), value.into()));
            Value::Object(
                labels.chain([("value".to_owned(), json!(number))]).collect::<Map<_, _>>(),
            )
        };
        // Omit the `_sum` and `_count` series of summaries.
        let points = self.points.into_iter().filter(|(suffix, ..)| suffix.is_empty());
        Value::Array(points.map(point).collect())
    }
}
