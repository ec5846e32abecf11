//! Error replies by code, for alerts and Prometheus.
//!
//! Scripts can invent codes. Those share one counter here, so they neither multiply time series nor
//! crowd out the codes that signal an outage. `INFO errorstats` lists them by name.

use serde::{Deserialize, Serialize};

use crate::buckets::counter_delta;

/// The length of [`ErrorCounts`], which nodes of different releases exchange.
pub const CODES_MAX: usize = 32;

/// The codes by the index of their counter, so new ones go last. `true` marks a server error: the
/// request was valid, and the node could not serve it.
const CODES: [(&str, bool); 26] = [
    ("other", false),
    ("BUSY", true),
    ("BUSYGROUP", false),
    ("BUSYKEY", false),
    ("CLUSTERDOWN", true),
    ("ERR", false),
    ("EXECABORT", false),
    ("INVALIDOBJ", false),
    ("ISOLATED", true),
    ("LIMITED", false),
    ("LOADING", true),
    ("MISCONF", true),
    ("MOVED", false),
    ("NOAUTH", false),
    ("NOGROUP", false),
    ("NOPERM", false),
    ("NOPROTO", false),
    ("NOQUORUM", true),
    ("NOSCRIPT", false),
    ("OOM", true),
    ("TRYAGAIN", true),
    ("UNBLOCKED", false),
    ("UNCERTAIN", true),
    ("UNKILLABLE", false),
    ("WRONGPASS", false),
    ("WRONGTYPE", false),
];

/// A counter for each error code.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorCounts(pub(crate) [u64; CODES_MAX]);

impl ErrorCounts {
    /// The counter of this code.
    pub fn of_code(&mut self, code: &str) -> &mut u64 {
        &mut self.0[CODES.iter().position(|(known, _)| *known == code).unwrap_or(0)]
    }

    /// Adds other counts.
    pub fn merge(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, count)| *sum += count);
    }

    /// The errors since an earlier reading.
    pub fn since(&self, before: &Self) -> Self {
        Self(std::array::from_fn(|at| counter_delta(before.0[at], self.0[at])))
    }

    /// Every code with its count.
    pub fn by_code(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        CODES.into_iter().zip(self.0).map(|((code, _), count)| (code, count))
    }

    /// The codes of server errors that have occurred, with their counts.
    pub fn server_errors(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        let all = CODES.into_iter().zip(self.0);
        all.filter_map(|((code, is_server), count)| {
            (is_server && count > 0).then_some((code, count))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_codes_share_a_counter_and_are_no_server_errors() {
        let mut counts = ErrorCounts::default();
        for code in ["MINE", "YOURS", "ERR", "MISCONF", "MISCONF"] {
            *counts.of_code(code) += 1;
        }
        let counted: Vec<_> = counts.by_code().filter(|(_, count)| *count > 0).collect();
        assert_eq!(counted, [("other", 2), ("ERR", 1), ("MISCONF", 2)]);
        assert_eq!(counts.server_errors().collect::<Vec<_>>(), [("MISCONF", 2)]);
        assert_eq!(counts.since(&counts), ErrorCounts::default());
    }
}
