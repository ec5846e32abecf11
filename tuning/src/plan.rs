//! Decides on which CPUs the shards and the control thread run.
//!
//! CPUs are used in an order that lists each physical core once before any SMT sibling. Every CPU
//! gets a shard, except the last one if there are several. That one is left for the kernel's
//! network work, the node's other threads, and clients on the same machine. With a single CPU, or
//! if `cores` is given, these share the last shard's CPU. A control group's quota
//! is rounded to whole CPUs, at least one; a pod without a quota counts its CPU request instead.
//! `shards` overrides the number of shards: with fewer, the
//! remaining CPUs stay unused; with more, CPUs are used several times.
//!
//! Pinning keeps a shard's CPU caches warm, but a pinned shard cannot migrate when something else
//! needs its CPU, such as a client on the same small machine or another container. So shards are
//! pinned only if a CPU is spare and no quota suggests a shared machine, or if the user chose the
//! cores. In an isolated cpuset partition they are always pinned, because the scheduler would leave
//! them all on one CPU.

use std::collections::BTreeSet;

use crate::cpuset::CpuSet;
use crate::host::Host;
use crate::limits::SHARDS_MAX;

/// With fewer CPUs than this, shards are not pinned.
///
/// Pinned shards cannot migrate away from clients on the same CPUs. Sharing two CPUs with the load
/// generator, two unpinned shards serve 1.04 to 1.65 times the GETs of one.
const CPUS_TO_PIN_MIN: usize = 4;

/// The CPUs of a node's threads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The CPU of each shard, at least one.
    pub shard_cpus: Vec<usize>,
    /// The CPU of the node's other threads.
    pub control_cpu: usize,
    /// Whether a shard uses that CPU too.
    pub shared: bool,
    /// Whether the threads are pinned to these CPUs.
    pub pinned: bool,
    /// Messages for the server log that explain the plan.
    pub notes: Vec<String>,
}

impl Plan {
    /// The number of CPUs that run shards. That many of the first shards have one each.
    #[must_use]
    pub fn cpu_count(&self) -> usize {
        self.shard_cpus.iter().collect::<BTreeSet<_>>().len()
    }
}

/// The plan for `host`. `cores` and `shards` are the user's choices, if any. An error says
/// what would be accepted.
pub fn plan_shards(
    host: &Host,
    cores: Option<CpuSet>,
    shards: Option<usize>,
) -> Result<Plan, String> {
    let allowed = host.allowed();
    if let Some(cores) = &cores {
        validate_cores(cores, &allowed)?;
    }
    let pool = physical_cores_first(host, cores.as_ref().unwrap_or(&allowed));
    let mut notes = Vec::new();
    let count = match shards {
        Some(count @ 1..=SHARDS_MAX) => explicit_count(count, &pool, host, &mut notes),
        Some(count) => return Err(format!("shards must be 1 to {SHARDS_MAX}, not {count}")),
        None => default_count(&pool, cores.is_some(), host, &mut notes),
    };
    let shard_cpus: Vec<usize> = pool.iter().copied().cycle().take(count).collect();
    note_siblings(host, &shard_cpus, &mut notes);
    let spare = pool.get(count).copied();
    let has_spare_cpus = spare.is_some() && pool.len() >= CPUS_TO_PIN_MIN;
    let pinned = cores.is_some()
        || host.cgroup.is_isolated
        || has_spare_cpus
            && host.cgroup.cpu_quota_milli.is_none()
            && requested_cpus(host, &pool).is_none();
    if !pinned {
        notes.push(
            "shards are not pinned to CPUs, because other programs use these CPUs too".into(),
        );
    }
    let control_cpu = spare.unwrap_or(pool[pool.len() - 1]);
    notes.push(match spare {
        Some(cpu) => format!("CPU {cpu} runs the other threads of the node"),
        None => format!("the node's other threads share CPU {control_cpu} with a shard"),
    });
    Ok(Plan { shard_cpus, control_cpu, shared: spare.is_none(), pinned, notes })
}

fn validate_cores(cores: &CpuSet, allowed: &CpuSet) -> Result<(), String> {
    let refused = cores.difference(allowed);
    match (cores.is_empty(), refused.is_empty()) {
        (true, _) => Err("cores is empty: expected a list such as 0,2-5".into()),
        (_, true) => Ok(()),
        _ => Err(format!(
            "cores {refused} cannot be used: the process may use {allowed} \
             (online, in its affinity mask and in its control group)"
        )),
    }
}

/// The CPUs of `set`: first one for each physical core, then their siblings, each in ascending
/// order.
fn physical_cores_first(host: &Host, set: &CpuSet) -> Vec<usize> {
    let rank = |cpu: usize| {
        let siblings = host.topology.siblings(cpu).intersection(set);
        siblings.iter().take_while(|&sibling| sibling < cpu).count()
    };
    let mut order: Vec<usize> = set.iter().collect();
    order.sort_by_cached_key(|&cpu| (rank(cpu), cpu));
    order
}

/// The quota in whole CPUs, at least one.
fn quota_cpus(host: &Host) -> Option<usize> {
    host.cgroup.cpu_quota_milli.map(|milli| (milli / 1000).max(1) as usize)
}

/// The CPU request of a pod without a CPU limit, in whole CPUs, if it shares `pool` with other pods.
fn requested_cpus(host: &Host, pool: &[usize]) -> Option<usize> {
    let milli = host.cgroup.cpu_request_milli.filter(|_| host.cgroup.cpu_quota_milli.is_none())?;
    Some((milli.saturating_add(500) / 1000).max(1) as usize).filter(|cpus| *cpus < pool.len())
}

/// The default number of shards, which leaves one of several CPUs free. On two CPUs shared with the
/// load generator, at pipeline depth 16, one shard reaches 1.9 to 2.4 times the throughput of Redis
/// 7 and two shards only 1.25 to 1.38 times.
fn default_count(pool: &[usize], cores_given: bool, host: &Host, notes: &mut Vec<String>) -> usize {
    if let Some(cpus) = requested_cpus(host, pool).filter(|_| !cores_given) {
        let count = (cpus - 1).clamp(1, SHARDS_MAX);
        notes.push(format!(
            "shards: {count}, because the pod requests about {cpus} of {} CPUs",
            pool.len()
        ));
        return count;
    }
    let pool_milli = 1000 * pool.len() as u64;
    let quota_milli = host.cgroup.cpu_quota_milli.filter(|milli| *milli < pool_milli);
    let usable_milli = quota_milli.unwrap_or(pool_milli);
    let usable = usable_milli.div_ceil(1000) as usize;
    let count = if cores_given { usable_milli / 1000 } else { (usable as u64).saturating_sub(1) };
    let count = (count as usize).clamp(1, SHARDS_MAX);
    notes.push(match quota_milli {
        Some(milli) => format!(
            "shards: {count}, because the control group's quota is {} of {} CPUs",
            milli as f64 / 1000.0,
            pool.len()
        ),
        None if count == SHARDS_MAX && usable > SHARDS_MAX => {
            format!("{count} shards, the maximum, on {usable} CPUs")
        }
        None => format!("shards: {count}, because there are {usable} CPUs"),
    });
    count
}

/// Returns the configured shard count, adding a note if it exceeds the CPUs or the cgroup quota.
fn explicit_count(count: usize, pool: &[usize], host: &Host, notes: &mut Vec<String>) -> usize {
    notes.push(format!("shards: {count}, as configured; CPUs available: {}", pool.len()));
    if count > pool.len() {
        notes.push("there are more shards than CPUs: shards will compete for CPU time".into());
    }
    if let Some(quota) = quota_cpus(host).filter(|&quota| quota < count.min(pool.len())) {
        notes.push(format!(
            "the control group's quota allows fewer CPUs ({quota}): shards will be throttled"
        ));
    }
    count
}

/// Adds a note for the server log if shards share a physical core (SMT siblings).
fn note_siblings(host: &Host, shard_cpus: &[usize], notes: &mut Vec<String>) {
    let cpus: CpuSet = shard_cpus.iter().copied().collect();
    let cores: BTreeSet<usize> =
        cpus.iter().filter_map(|cpu| host.topology.cpu(cpu)).map(|cpu| cpu.core).collect();
    if cores.len() < cpus.len() {
        notes.push(format!(
            "some shards run on SMT siblings of one core; with --shards {} each has its own core",
            cores.len()
        ));
    }
}
