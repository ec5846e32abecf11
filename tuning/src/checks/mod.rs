//! All host checks, by area. Every check yields a finding on every host, if only `Unknown`.

mod cpu;
mod kernel;
mod memory;
mod network;

use std::path::Path;

use crate::cpuset::CpuSet;
use crate::finding::{Assessment, Finding, Setting};
use crate::host::Host;
use crate::plan::{Plan, plan_shards};
use crate::tree::Tree;

/// One check.
pub(crate) struct Check {
    name: &'static str,
    /// The recommended state, if it does not depend on the host.
    recommended: &'static str,
    why: &'static str,
    assess: fn(&Context) -> Assessment,
}

const AREAS: [(&str, &[Check]); 5] = [
    ("Kernel", kernel::KERNEL),
    ("CPU", cpu::CPU),
    ("Control group", kernel::GROUP),
    ("Memory", memory::MEMORY),
    ("Network", network::NETWORK),
];

/// Runs all checks on the host whose `/proc` and `/sys` are under `root`. `io_uring` is the result
/// of trying to set one up.
#[must_use]
pub fn findings(root: &Path, io_uring: IoUring) -> Vec<Finding> {
    let context = Context::new(root, io_uring);
    let finding = |area, check: &Check| {
        let assessment = (check.assess)(&context);
        Finding {
            check: check.name,
            area,
            verdict: assessment.verdict,
            fix: assessment.command(),
            found: assessment.found,
            wanted: assessment.recommended.unwrap_or_else(|| check.recommended.to_owned()),
            why: check.why,
            settings: assessment.settings,
            unit: assessment.unit,
        }
    };
    let of_area =
        |(area, checks): (_, &'static [Check])| checks.iter().map(move |it| finding(area, it));
    AREAS.into_iter().flat_map(of_area).collect()
}

/// The result of setting up an io_uring like a shard's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IoUring {
    /// It works.
    Works,
    /// Setting it up failed, with the reason.
    Refused(String),
    /// It was not tried, because the process does not run on this host.
    NotTried,
}

/// The data that checks use.
pub(crate) struct Context {
    tree: Tree,
    host: Host,
    io_uring: IoUring,
    /// The plan for a node without flags; `None` if it cannot run.
    plan: Option<Plan>,
}

impl Context {
    fn new(root: &Path, io_uring: IoUring) -> Context {
        let is_real_host = root == Path::new("/");
        let host = if is_real_host { Host::read_current() } else { Host::read(root, None) };
        let plan = plan_shards(&host, None, None).ok();
        Context { tree: Tree::new(root), host, io_uring, plan }
    }

    /// The CPUs of the shards, for a node without flags.
    fn shard_cpus(&self) -> CpuSet {
        self.plan.iter().flat_map(|plan| plan.shard_cpus.iter().copied()).collect()
    }

    /// The setting at `path`, which should be `recommended`.
    fn setting(&self, path: &str, recommended: &str) -> Setting {
        Setting::new(&self.tree, path, recommended)
    }

    /// The setting at `path`, with its current value as the recommended one.
    fn unchanged(&self, path: &str) -> Option<Setting> {
        let found = self.setting(path, "").found?;
        Some(self.setting(path, &found))
    }

    /// Checks the number at `path` with `is_ok`, and suggests `recommended` if that fails.
    fn number(&self, path: &str, is_ok: impl Fn(u64) -> bool, recommended: u64) -> Assessment {
        let setting = self.setting(path, &recommended.to_string());
        match self.tree.number(path) {
            Some(number) if is_ok(number) => {
                Assessment::good(number.to_string()).settings(self.unchanged(path))
            }
            Some(number) => Assessment::advice(number.to_string()).setting(setting),
            None => Assessment::unknown().setting(setting),
        }
    }

    /// Checks that the mode at `path` is off, if the host has several NUMA nodes.
    fn off_with_numa(&self, path: &str) -> Assessment {
        match self.host.topology.node_count() {
            1 => Assessment::good("single NUMA node"),
            _ => self.number(path, |mode| mode == 0, 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn checks_are_unique_and_documented() {
        let checks: Vec<_> = AREAS.iter().flat_map(|(_, checks)| *checks).collect();
        let names: BTreeSet<_> = checks.iter().map(|check| check.name).collect();
        assert_eq!(names.len(), checks.len(), "each check once");
        for check in checks {
            assert!(!check.recommended.is_empty() && check.why.len() > 40, "{}", check.name);
            assert!(!check.why.ends_with('.'), "{}", check.name);
        }
    }
}
