//! The CPU and memory limits set by control groups (cgroups). The tightest limit over the process's
//! cgroup and all its ancestors applies; the cpuset is that of the innermost cgroup. Supports
//! cgroup v1, v2 and hybrid hosts.
//!
//! In a container, the mount may show the process's own group as its root, while
//! `/proc/self/cgroup` has the path outside. Directories that do not exist are skipped, so the
//! limits are found anyway.

use crate::cpuset::CpuSet;
use crate::limits::CGROUP_DEPTH_MAX;
use crate::tree::Tree;

const MOUNT: &str = "sys/fs/cgroup";

/// The limits set by control groups; `None` means no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cgroup {
    /// CPU time per wall time, in thousandths of a CPU: 1500 is one and a half CPUs.
    pub cpu_quota_milli: Option<u64>,
    /// In a Kubernetes pod, the container's CPU request in thousandths of a CPU. It is derived from the
    /// group's shares or weight.
    pub cpu_request_milli: Option<u64>,
    /// Memory in bytes.
    pub memory_bytes_max: Option<u64>,
    /// The CPUs the group may run on.
    pub cpus: Option<CpuSet>,
    /// Whether `cpus` is an isolated cpuset partition, in which the scheduler does no load
    /// balancing.
    pub is_isolated: bool,
}

impl Cgroup {
    pub(crate) fn read(tree: &Tree) -> Cgroup {
        let mut found = Cgroup::default();
        let groups = tree.read("proc/self/cgroup").unwrap_or_else(|| "0::/".to_owned());
        for line in groups.lines() {
            // hierarchy ':' controllers ':' path; no controllers mean version 2.
            let mut parts = line.splitn(3, ':').skip(1);
            match (parts.next(), parts.next()) {
                (Some(""), Some(path)) => found.read_v2(tree, path),
                (Some(controllers), Some(path)) => found.read_v1(tree, controllers, path),
                _ => {}
            }
        }
        let is_pod = groups.contains("kubepods")
            || tree.has("var/run/secrets/kubernetes.io")
            || tree
                .read("proc/self/environ")
                .is_some_and(|it| it.contains("KUBERNETES_SERVICE_HOST="));
        found.cpu_request_milli.take_if(|_| !is_pod);
        found
    }

    fn read_v2(&mut self, tree: &Tree, path: &str) {
        let mount = [MOUNT.to_owned(), format!("{MOUNT}/unified")];
        let is_v2 = |mount: &&String| tree.has(&format!("{mount}/cgroup.controllers"));
        let Some(mount) = mount.iter().find(is_v2) else { return };
        for group in ancestor_dirs(mount, path) {
            self.bound_quota(tree.read(&format!("{group}/cpu.max")).and_then(|max| quota_v2(&max)));
            self.bound_memory(tree.number(&format!("{group}/memory.max")));
            // Beyond this, the kernel throttles the process: for good, unless it can swap.
            self.bound_memory(tree.number(&format!("{group}/memory.high")));
            if let Some(weight) = tree.number(&format!("{group}/cpu.weight")) {
                self.cpu_request_milli = request_of_weight(weight);
            }
            self.set_cpus(tree.read(&format!("{group}/cpuset.cpus.effective")));
            // A `member` cgroup inherits its parent's partition.
            match tree.read(&format!("{group}/cpuset.cpus.partition")).as_deref() {
                Some("isolated") => self.is_isolated = true,
                Some("root") => self.is_isolated = false,
                _ => {}
            }
        }
    }

    fn read_v1(&mut self, tree: &Tree, controllers: &str, path: &str) {
        let has_controller = |name| controllers.split(',').any(|controller| controller == name);
        let Some(name) = ["cpu", "memory", "cpuset"].into_iter().find(|&name| has_controller(name))
        else {
            return;
        };
        let mounts = [format!("{MOUNT}/{controllers}"), format!("{MOUNT}/{name}")];
        let Some(mount) = mounts.iter().find(|mount| tree.has(mount)) else { return };
        for group in ancestor_dirs(mount, path) {
            let quota = tree.number(&format!("{group}/cpu.cfs_quota_us"));
            let period = tree.number(&format!("{group}/cpu.cfs_period_us"));
            self.bound_quota(quota.zip(period).and_then(|(quota, period)| milli(quota, period)));
            self.bound_memory(tree.number(&format!("{group}/memory.limit_in_bytes")));
            // It includes the ancestors that a container cannot see, such as an ECS task's group.
            let inherited =
                tree.field(&format!("{group}/memory.stat"), "hierarchical_memory_limit");
            self.bound_memory(inherited.and_then(|bytes| bytes.parse().ok()));
            // The innermost group's shares are its request. One CPU is 1024, and no request is 2.
            if let Some(shares) = tree.number(&format!("{group}/cpu.shares")) {
                self.cpu_request_milli = (shares > 2).then(|| shares.saturating_mul(1000) / 1024);
            }
            let effective = tree.read(&format!("{group}/cpuset.effective_cpus"));
            self.set_cpus(effective.or_else(|| tree.read(&format!("{group}/cpuset.cpus"))));
        }
    }

    /// Lowers the CPU quota (in thousandths of a CPU) to `milli`, if that is tighter.
    fn bound_quota(&mut self, milli: Option<u64>) {
        self.cpu_quota_milli = min_limit(self.cpu_quota_milli, milli);
    }

    /// Lowers the memory limit to `bytes`, if that is tighter.
    fn bound_memory(&mut self, bytes: Option<u64>) {
        // Version 1 writes "no limit" as the largest number of whole pages.
        let bytes = bytes.filter(|&bytes| bytes < 1 << 62);
        self.memory_bytes_max = min_limit(self.memory_bytes_max, bytes);
    }

    /// A cgroup's effective CPUs already reflect its ancestors, so the sets are not intersected.
    /// They may even be disjoint: the kernel removes a partition's CPUs from its ancestors.
    fn set_cpus(&mut self, text: Option<String>) {
        if let Some(cpus) = text.and_then(|text| CpuSet::parse(&text).ok()) {
            self.cpus = Some(cpus);
        }
    }
}

/// The CPU request, in thousandths of a CPU, for which a container runtime sets this weight. Nothing
/// in a container shows which conversion its runtime uses, but requests are round numbers: this is
/// the roundest one that either conversion maps to the weight, and of two such the smaller.
fn request_of_weight(weight: u64) -> Option<u64> {
    const REQUEST_MILLI_MAX: u64 = 256_000;
    // The weight of a container without a request.
    if weight <= 1 {
        return None;
    }
    let steps = [1000, 500, 100, 10].into_iter();
    let mut requests = steps.flat_map(|step| (step..=REQUEST_MILLI_MAX).step_by(step as usize));
    requests.find(|milli| weights_of_shares(milli * 1024 / 1000).contains(&weight))
}

/// The two conversions of 2..=262144 shares to a weight of 1..=10000: linear, and since runc 1.3.2
/// and crun 1.23 a curve that gives one CPU the default weight of 100.
fn weights_of_shares(shares: u64) -> [u64; 2] {
    let log = (shares as f64).log2();
    let curved = 10_f64.powf((log * log + 125.0 * log) / 612.0 - 7.0 / 34.0).ceil();
    [1 + (shares - 2) * 9_999 / 262_142, curved as u64]
}

fn min_limit(current: Option<u64>, found: Option<u64>) -> Option<u64> {
    current.into_iter().chain(found).min()
}

/// Parses cgroup v2's `cpu.max` into thousandths of a CPU: `150000 100000` is 1500, and `max
/// 100000` is no quota.
fn quota_v2(text: &str) -> Option<u64> {
    let (quota, period) = text.split_once(' ')?;
    milli(quota.parse().ok()?, period.parse().ok()?)
}

/// Converts a CFS quota and period to thousandths of a CPU.
fn milli(quota_us: u64, period_us: u64) -> Option<u64> {
    quota_us.checked_mul(1000)?.checked_div(period_us)
}

/// The directories from the mount point down to the cgroup at `path`.
fn ancestor_dirs(mount: &str, path: &str) -> Vec<String> {
    // A process outside its namespace's root sees `/../..`; those steps lead nowhere in the mount.
    let names = path.split('/').filter(|name| !name.is_empty() && *name != "..");
    let mut groups = vec![mount.to_owned()];
    for name in names.take(CGROUP_DEPTH_MAX) {
        groups.push(format!("{}/{name}", groups[groups.len() - 1]));
    }
    groups
}
