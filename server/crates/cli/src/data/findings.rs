//! Counts of keys by what is wrong with them, with the names of the first.

use std::collections::BTreeMap;

use crate::table::number;

/// Names that are shown of each kind.
const NAMES_MAX: usize = 20;

#[derive(Default)]
pub(super) struct Findings(BTreeMap<String, Found>);

#[derive(Default)]
struct Found {
    count: u64,
    names: Vec<String>,
}

impl Findings {
    pub(super) fn add(&mut self, kind: String, name: String) {
        let found = self.0.entry(kind).or_default();
        found.count += 1;
        if found.names.len() < NAMES_MAX {
            found.names.push(name);
        }
    }

    pub(super) fn extend(&mut self, other: &Self) {
        for (kind, Found { count, names }) in &other.0 {
            let found = self.0.entry(kind.clone()).or_default();
            found.count += count;
            found.names.extend(names.iter().take(NAMES_MAX - found.names.len()).cloned());
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn count(&self) -> u64 {
        self.0.values().map(|it| it.count).sum()
    }

    /// Each kind, with its count and its names as they are shown.
    pub(super) fn kinds(&self) -> impl Iterator<Item = (&str, String, String)> {
        self.0.iter().map(|(kind, Found { count, names })| {
            let more = if *count > names.len() as u64 { ", …" } else { "" };
            (kind.as_str(), number(*count), names.join(", ") + more)
        })
    }

    /// An indented line for each kind.
    pub(super) fn list(&self) -> String {
        let mut text = String::new();
        for (kind, count, names) in self.kinds() {
            text += &format!("  {kind} ({count}): {names}\n");
        }
        text
    }
}
