//! The crossings that seeds have reached: an operation during a fault, and a crash in a state of the membership.

use std::collections::BTreeSet;

use velodrome_control::simulation::MEMBERSHIP_STATES;

use super::faults::{FAULTS, Fault};
use super::operations::KINDS;

#[derive(Default)]
pub(super) struct Coverage {
    /// By `operations::kind_of`.
    pub(super) operations: BTreeSet<(usize, Fault)>,
    pub(super) crashes: BTreeSet<&'static str>,
}

impl Coverage {
    pub(super) fn describe_gaps(&self) -> String {
        let pairs = (0..KINDS).flat_map(|kind| FAULTS.map(|fault| (kind, fault)));
        let missing = pairs.filter(|pair| !self.operations.contains(pair)).count();
        let states: Vec<_> =
            MEMBERSHIP_STATES.iter().filter(|it| !self.crashes.contains(*it)).collect();
        format!(
            "{missing} pairs of operation and fault were not reached, and no crash in {states:?}"
        )
    }
}
