//! Everything known about the host, read at one moment, and how much of its memory a node uses.
//! Reading changes nothing and never fails.

use std::fmt;
use std::path::Path;

use rustix::thread::sched_getaffinity;

use crate::cgroup::Cgroup;
use crate::cpuset::CpuSet;
use crate::kernel::Kernel;
use crate::limits::CPUS_MAX;
use crate::topology::Topology;
use crate::tree::Tree;

/// The host's hardware, and how much of it the process may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    /// The online CPUs.
    pub topology: Topology,
    /// The CPUs in the process's affinity mask; `None` if unknown.
    pub affinity: Option<CpuSet>,
    /// The limits set by control groups.
    pub cgroup: Cgroup,
    /// The machine's memory in bytes; `None` if unknown.
    pub memory_bytes: Option<u64>,
    /// The kernel's version and settings, and the process's limits.
    pub kernel: Kernel,
}

impl Host {
    /// Reads the host of this process, with the affinity mask of the calling thread. Call this
    /// before the thread is pinned.
    #[must_use]
    pub fn read_current() -> Host {
        let mask = sched_getaffinity(None).ok();
        let mask = mask.map(|mask| (0..CPUS_MAX).filter(|&cpu| mask.is_set(cpu)).collect());
        Host::read(Path::new("/"), mask)
    }

    /// Reads the host whose `/sys` and `/proc` are under `root`. Without `affinity`, the mask comes
    /// from `/proc/self/status`.
    #[must_use]
    pub fn read(root: &Path, affinity: Option<CpuSet>) -> Host {
        let tree = Tree::new(root);
        let from_status =
            || CpuSet::parse(&tree.field("proc/self/status", "Cpus_allowed_list:")?).ok();
        Host {
            topology: Topology::read(&tree),
            affinity: affinity.or_else(from_status),
            cgroup: Cgroup::read(&tree),
            memory_bytes: memory_bytes(&tree),
            kernel: Kernel::read(&tree),
        }
    }

    /// The CPUs that the process may use: online, and allowed by its affinity mask and its control
    /// group. There is at least one. The mask comes from the scheduler, whereas a container may show
    /// another group's files or renumbered CPUs, so a source that contradicts the mask is ignored.
    #[must_use]
    pub fn allowed(&self) -> CpuSet {
        let online = self.topology.online();
        let mask = self.affinity.as_ref().filter(|mask| !mask.is_empty()).unwrap_or(&online);
        let bounds = [Some(&online), self.cgroup.cpus.as_ref()];
        bounds.into_iter().flatten().fold(mask.clone(), |allowed, bound| {
            let common = allowed.intersection(bound);
            if common.is_empty() { allowed } else { common }
        })
    }
}

/// A one-line summary of the host, for the server log.
impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Host { topology, cgroup, kernel, .. } = self;
        let (cpus, cores) = (topology.cpus.len(), topology.core_count());
        write!(f, "CPUs: {cpus} (cores: {cores}, NUMA nodes: {})", topology.node_count())?;
        let allowed = self.allowed();
        if allowed != topology.online() {
            write!(f, ", allowed: {allowed}")?;
        }
        if let Some(milli) = cgroup.cpu_quota_milli {
            write!(f, ", quota: {}", milli as f64 / 1000.0)?;
        }
        if let Some(bytes) = self.memory_bytes {
            write!(f, ", memory: {} MiB", bytes >> 20)?;
        }
        if let Some(bytes) = cgroup.memory_bytes_max {
            write!(f, " ({} MiB by control group)", bytes >> 20)?;
        }
        write!(f, ", Linux {}", kernel.release.as_deref().unwrap_or("of unknown release"))
    }
}

/// The host's RAM. If a cpuset confines the process to some NUMA nodes, only theirs counts.
fn memory_bytes(tree: &Tree) -> Option<u64> {
    let bytes = |path: &str, name: &str| {
        tree.field(path, name)?.strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
    };
    let of_allowed_nodes = || {
        let allowed = CpuSet::parse(&tree.field("proc/self/status", "Mems_allowed_list:")?).ok()?;
        let all = CpuSet::parse(&tree.read("sys/devices/system/node/has_memory")?).ok()?;
        let of_node = |node| {
            let path = format!("sys/devices/system/node/node{node}/meminfo");
            bytes(&path, &format!("Node {node} MemTotal:"))
        };
        let nodes = Some(all.intersection(&allowed)).filter(|it| !it.is_empty() && *it != all)?;
        nodes.iter().map(of_node).sum::<Option<u64>>()
    };
    bytes("proc/meminfo", "MemTotal:").into_iter().chain(of_allowed_nodes()).min()
}

/// Percentage of a machine's memory, which other programs need too.
const MACHINE_PERCENT: u64 = 60;

/// Percentage of a control group's limit, which the node does not share.
const CGROUP_PERCENT: u64 = 75;

/// Used if the host's memory size is unknown.
const UNKNOWN_BYTES: u64 = 256 << 20;

/// The default of `max_memory` in bytes: 60 % of the machine's memory or 75 % of the control
/// group's limit, whichever is less. It is rounded down to 64 MiB, or to 1 MiB below 1 GiB. If
/// neither is known, it is 256 MiB.
#[must_use]
pub fn memory_default(host: &Host) -> u64 {
    let machine = host.memory_bytes.map(|bytes| share_of(bytes, MACHINE_PERCENT));
    let cgroup = host.cgroup.memory_bytes_max.map(|bytes| share_of(bytes, CGROUP_PERCENT));
    let share = machine.into_iter().chain(cgroup).min().unwrap_or(UNKNOWN_BYTES);
    let unit = if share < 1 << 30 { 1 << 20 } else { 64 << 20 };
    (share / unit).max(1) * unit
}

fn share_of(bytes: u64, percent: u64) -> u64 {
    (u128::from(bytes) * u128::from(percent) / 100) as u64
}
