//! `velodrome top --sizes`: the hit-ratio curve, and memory and hits by key prefix.

use velodrome_config::human::bytes;
use velodrome_monitoring::sizes::SizingReport;

use crate::table::{bar, number, percent, sanitise, table};

pub(super) fn report(sizes: &SizingReport) -> String {
    let mut sections = vec![format!("{}\n", sizes.advice)];
    if !sizes.by_bytes.is_empty() {
        sections.push(curve(sizes));
    }
    if !sizes.prefixes.is_empty() {
        sections.push(prefixes(sizes));
    }
    sections.join("\n")
}

fn curve(sizes: &SizingReport) -> String {
    let mut points = vec![(sizes.limit_bytes, sizes.hit_ratio, "current".to_owned())];
    for point in &sizes.by_bytes {
        let goal = sizes.goals.iter().rfind(|goal| goal.bytes == Some(point.size));
        let note = goal.map(|goal| format!("enough for {:.0} %", goal.hit_ratio * 100.0));
        if point.size != sizes.limit_bytes && (note.is_some() || point.size.is_power_of_two()) {
            points.push((point.size, point.hit_ratio, note.unwrap_or_default()));
        }
    }
    points.sort_by_key(|(size, ..)| *size);
    let row = |(size, ratio, note): (_, f32, _)| {
        [bytes(size), percent(ratio), bar(f64::from(ratio)), note]
    };
    table(["memory", "hits", "", ""], points.into_iter().map(row), 2)
}

fn prefixes(sizes: &SizingReport) -> String {
    let rows = sizes.prefixes.iter().map(|it| {
        [
            if it.items > 0 { number(it.items) } else { "few".into() },
            if it.items > 0 { bytes(it.bytes) } else { "-".into() },
            percent(it.memory_share),
            percent(it.hit_share),
            it.hit_ratio.map_or("-".into(), percent),
            if it.prefix.is_empty() { "(others)".into() } else { sanitise(&it.prefix) },
        ]
    });
    table(["keys", "memory", "of all memory", "of all hits", "hit ratio", "prefix"], rows, 5)
}
