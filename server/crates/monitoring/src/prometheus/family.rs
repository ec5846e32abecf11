//! Metric families, in the Prometheus text format and as JSON.

use std::fmt::Write;
use std::sync::LazyLock;

use serde_json::{Value, json};
use velodrome_metrics::buckets::{BUCKET_COUNT, Buckets, lower_bound_us};

use self::Kind::{Counter, Gauge, Histogram, Summary};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
    Summary,
}

pub(super) type Labels = Vec<(&'static str, String)>;

/// The lower bound of each bucket as a label, in microseconds and in seconds.
static BOUNDS: LazyLock<[[String; 2]; BUCKET_COUNT]> = LazyLock::new(|| {
    std::array::from_fn(|bucket| {
        let us = lower_bound_us(bucket);
        [us.to_string(), (us as f64 / 1e6).to_string()]
    })
});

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
        self.0.push_mut(Family { name, kind, help, subjects: Vec::new(), points: Vec::new() })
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
    /// The labels of each shard, command or other subject. A histogram's series share them.
    subjects: Vec<Labels>,
    pub(super) points: Vec<Point>,
}

/// A series with its value.
pub(super) struct Point {
    /// What follows the family's name.
    suffix: &'static str,
    /// The index of its subject.
    subject: usize,
    /// The label of a bucket or a quantile.
    last_label: Option<(&'static str, &'static str)>,
    value: f64,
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
        for (labels, value) in points {
            self.subjects.push(labels);
            self.add("", None, value);
        }
    }

    /// Adds a series for each shard, command or other subject.
    pub(super) fn each<T>(&mut self, subjects: &[(Labels, T)], value: fn(&T) -> f64) {
        self.series(subjects.iter().map(|(labels, it)| (labels.clone(), value(it))));
    }

    /// Adds a histogram that exposes every `step`th bucket boundary.
    pub(super) fn histogram(&mut self, labels: &Labels, times: &Buckets, sum: f64, step: usize) {
        self.subjects.push(labels.clone());
        let unit = usize::from(self.unit_us() > 1.0);
        let mut calls = 0;
        for (bucket, in_bucket) in times.0.iter().enumerate() {
            if bucket > 0 && bucket % step == 0 {
                self.add("_bucket", Some(("le", &BOUNDS[bucket][unit])), calls as f64);
            }
            calls += in_bucket;
        }
        self.add("_bucket", Some(("le", "+Inf")), calls as f64);
        self.add("_sum", None, sum);
        self.add("_count", None, calls as f64);
    }

    /// Adds a summary with these quantiles, each of which comes with its label.
    pub(super) fn summary(
        &mut self,
        labels: &Labels,
        times: &Buckets,
        sum: f64,
        at: &[(&'static str, f64)],
    ) {
        self.subjects.push(labels.clone());
        for &(name, share) in at {
            self.add(
                "",
                Some(("quantile", name)),
                times.quantile_us(share) as f64 / self.unit_us(),
            );
        }
        self.add("_sum", None, sum);
        self.add("_count", None, times.calls() as f64);
    }

    /// Adds a series of the latest subject.
    fn add(
        &mut self,
        suffix: &'static str,
        last_label: Option<(&'static str, &'static str)>,
        value: f64,
    ) {
        self.points.push(Point { suffix, subject: self.subjects.len() - 1, last_label, value });
    }

    fn labels_of(&self, point: &Point) -> impl Iterator<Item = (&'static str, &str)> {
        let of_subject = self.subjects[point.subject].iter().map(|(name, value)| (*name, &**value));
        of_subject.chain(point.last_label)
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
        out.extend(["# HELP ", self.name, " ", self.help, "\n# TYPE ", self.name, " ", kind, "\n"]);
        for point in &self.points {
            out.extend([self.name, point.suffix]);
            let mut has_labels = false;
            for (name, value) in self.labels_of(point) {
                out.push(if has_labels { ',' } else { '{' });
                write_label(name, value, out);
                has_labels = true;
            }
            out.push_str(if has_labels { "} " } else { " " });
            write_number(point.value, out);
            out.push('\n');
        }
    }

    /// The family as JSON: a number if it is one unlabelled series, otherwise a list of series.
    pub(super) fn json(self) -> Value {
        if let [point] = &self.points[..]
            && self.labels_of(point).next().is_none()
        {
            return json!(point.value);
        }
        let series = |point: &Point| {
            let labels = self.labels_of(point).map(|(name, value)| (name, value.into()));
            Value::from_iter(labels.chain([("value", json!(point.value))]))
        };
        // Omit the `_sum` and `_count` series of summaries.
        self.points.iter().filter(|point| point.suffix.is_empty()).map(series).collect()
    }
}

fn write_label(name: &str, value: &str, out: &mut String) {
    out.push_str(name);
    out.push_str("=\"");
    if value.bytes().any(|byte| matches!(byte, b'\\' | b'"' | b'\n')) {
        out.push_str(&value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"));
    } else {
        out.push_str(value);
    }
    out.push('"');
}

/// Most values are counts, which are much faster to write as integers.
fn write_number(value: f64, out: &mut String) {
    let count = value as u64;
    // Writing to a string cannot fail.
    let _ = if count as f64 == value { write!(out, "{count}") } else { write!(out, "{value}") };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_escaped_and_numbers_exact() {
        let mut all = Families::default();
        let labels = vec![("key", "a\"b\\c\nd".to_owned()), ("db", "0".to_owned())];
        all.gauge("g", "Help").series([(labels, 3.0), (Vec::new(), 0.25), (Vec::new(), -2.0)]);
        let mut text = String::new();
        all.0[0].write(&mut text);
        let series = [r#"g{key="a\"b\\c\nd",db="0"} 3"#, "g 0.25", "g -2"].join("\n");
        assert_eq!(text, format!("# HELP g Help\n# TYPE g gauge\n{series}\n"));
    }
}
