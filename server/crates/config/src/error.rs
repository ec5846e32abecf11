//! Configuration errors.
//!
//! Each problem is one line with its source, the setting and what was expected. Problems are
//! collected rather than returned early, so one attempt to start reports all of them.

use std::fmt;

pub use strsim::levenshtein as distance;

use super::settings::SUGGESTION_DISTANCE_MAX;

/// Where a value comes from, lowest precedence first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The built-in default.
    Default,
    /// The default of the server for which the file with this path was written.
    DefaultOf(String),
    /// A line of the configuration file, counted from 1.
    File {
        /// The path as it was given.
        path: String,
        /// Line number, from 1.
        line: usize,
        /// The key as it was written.
        key: String,
    },
    /// An environment variable.
    Environment(String),
    /// A command-line flag, by its canonical name.
    Flag(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => write!(f, "default"),
            Origin::DefaultOf(path) => write!(f, "default for {path}"),
            Origin::File { path, line, .. } => write!(f, "{path} line {line}"),
            Origin::Environment(name) => write!(f, "environment {name}"),
            Origin::Flag(name) => write!(f, "flag --{name}"),
        }
    }
}

impl Origin {
    /// The error message for an invalid value from this origin.
    pub(super) fn error_message(&self, reason: &str) -> String {
        match self {
            Origin::File { path, line, key } => format!("{path} line {line}: {key}: {reason}"),
            Origin::Environment(name) => format!("environment {name}: {reason}"),
            Origin::Flag(name) => format!("--{name}: {reason}"),
            Origin::Default | Origin::DefaultOf(_) => reason.to_string(),
        }
    }
}

/// Why a configuration was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", problems.join("\n"))]
pub struct ConfigError {
    /// One line per problem, in the order file, environment, flags, rules.
    pub problems: Vec<String>,
}

impl ConfigError {
    pub(super) fn one(problem: impl Into<String>) -> ConfigError {
        ConfigError { problems: vec![problem.into()] }
    }
}

/// The name in `known` closest to `name`, if it is close enough to be a typo.
pub fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let distance_max = SUGGESTION_DISTANCE_MAX.min(name.len().div_ceil(3));
    known
        .into_iter()
        // A name from a client may be very long, and the distance costs O(n * m).
        .filter(|candidate| candidate.len().abs_diff(name.len()) <= distance_max)
        .map(|candidate| (distance(name, candidate), candidate))
        .filter(|(distance, _)| *distance <= distance_max)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distance_is_the_levenshtein_distance() {
        for (a, b, expected) in
            [("", "", 0), ("a", "", 1), ("kitten", "sitting", 3), ("shards", "shard", 1)]
        {
            assert_eq!(distance(a, b), expected, "{a} {b}");
        }
    }

    #[test]
    fn suggests_only_close_matches() {
        let known = ["shards", "max-memory", "bind"];
        assert_eq!(nearest("shard", known), Some("shards"));
        assert_eq!(nearest("maxmemory", known), Some("max-memory"));
        assert_eq!(nearest("replicas", known), None);
    }
}
