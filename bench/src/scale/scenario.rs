//! The workloads, and the points at which they are measured.

use std::fmt::{self, Display};

use clap::ValueEnum;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Scenario {
    Get,
    Set,
    #[value(name = "mget-10")]
    Mget10,
    #[value(name = "mget-100")]
    Mget100,
    Multi,
    LockScript,
    TwoKeyScript,
    JobScript,
}

/// The conditions under which the servers are compared. Reports list points in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Point {
    pub(super) scenario: Scenario,
    pub(super) pipeline: usize,
    pub(super) cores: usize,
}

impl Scenario {
    /// The flags of `load` that send this workload.
    pub(super) fn flags(self) -> String {
        match self {
            Scenario::Mget10 => "--mix mget --keys-per-command 10".to_owned(),
            Scenario::Mget100 => "--mix mget --keys-per-command 100".to_owned(),
            command => format!("--mix {command}"),
        }
    }
}

impl Display for Scenario {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.to_possible_value().expect("no variant is skipped").get_name())
    }
}

impl Display for Point {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Point { scenario, pipeline, cores } = self;
        let unit = if *cores == 1 { "core" } else { "cores" };
        write!(out, "{scenario}, pipeline {pipeline}, {cores} {unit}")
    }
}
