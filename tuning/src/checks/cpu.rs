//! Checks of the CPUs on which the shards run, and of what else runs there.

use std::collections::BTreeSet;

use super::{Check, Context};
use crate::cpuset::CpuSet;
use crate::finding::{Assessment, Verdict};

pub(super) const CPU: &[Check] = &[
    Check {
        name: "CPUs",
        recommended: "one per shard",
        why: "each shard is one thread on one CPU. With several CPUs, one is left for everything \
              else; with one, the node's other threads share it",
        assess: cpus,
    },
    Check {
        name: "isolated CPUs",
        recommended: "the shards' CPUs",
        why: "the scheduler runs other threads on CPUs that are not isolated, and each preemption \
              delays a shard by milliseconds; worthwhile on a dedicated host",
        assess: isolated,
    },
    Check {
        name: "CPUs without tick",
        recommended: "the shards' CPUs",
        why: "the scheduler tick and RCU callbacks interrupt a busy shard hundreds of times per \
              second; use nohz_full together with isolated CPUs",
        assess: nohz,
    },
    Check {
        name: "SMT siblings",
        recommended: "one shard per physical core",
        why: "two shards on one core share its caches and execution units: total throughput is \
              higher, but each shard is slower and has more jitter",
        assess: smt,
    },
    Check {
        name: "NUMA nodes",
        recommended: "all shards on one",
        why: "a request forwarded to a shard on another NUMA node pays for remote memory access; \
              run one velodrome per NUMA node, bound to its CPUs and memory",
        assess: nodes,
    },
    Check {
        name: "NUMA balancing",
        recommended: "0",
        why: "automatic NUMA balancing unmaps pages to sample their use, which adds page faults to \
              the request path and gains nothing for pinned threads with local memory",
        assess: |context| context.off_with_numa("proc/sys/kernel/numa_balancing"),
    },
    Check {
        name: "governor",
        recommended: RECOMMENDED_GOVERNOR,
        why: "a shard that sleeps between requests wakes at a low CPU frequency and finishes \
              before it ramps up; the performance governor avoids this but uses more power",
        assess: governor,
    },
    Check {
        name: "clock source",
        recommended: "tsc or equivalent",
        why: "every event-loop iteration reads the clock, and a slow source costs a system call \
              and a device register read. The kernel disables an unstable TSC, so check dmesg \
              before forcing it",
        assess: clock_source,
    },
];

/// Only with at least this many CPUs can some be isolated, because one must be left for everything
/// else.
const CPUS_TO_ISOLATE_MIN: usize = 4;

/// Reports which CPUs run the shards and the control thread.
fn cpus(context: &Context) -> Assessment {
    let Some(plan) = &context.plan else {
        return Assessment::important("none available to the process")
            .fix("taskset -c 0 velodrome");
    };
    let (shards, control) = (context.shard_cpus(), plan.control_cpu);
    let share = if plan.shared { ", shared" } else { "" };
    Assessment::good(format!("shards on {shards}; control on {control}{share}"))
}

/// Reads a CPU list, such as `isolated` or `nohz_full`, from `/sys/devices/system/cpu`.
fn list(context: &Context, name: &str) -> Option<CpuSet> {
    let text = context.tree.read(&format!("sys/devices/system/cpu/{name}"))?;
    // Empty, or "(null)" if none were configured.
    Some(CpuSet::parse(&text).unwrap_or_default())
}

/// Checks that the shards run on CPUs isolated from the scheduler (`isolcpus`).
fn isolated(context: &Context) -> Assessment {
    let Some(isolated) = list(context, "isolated") else { return Assessment::unknown() };
    let shards = context.shard_cpus();
    let isolated = isolated.intersection(&context.host.topology.online());
    if isolated.is_empty() {
        return recommend_isolation(context, &format!("isolcpus=managed_irq,domain,{shards}"));
    }
    // The scheduler keeps threads off isolated CPUs unless their mask names them.
    let assessment = match isolated.intersection(&shards).len() {
        0 => Assessment::important(format!("{isolated}, and no shard on them")),
        used if used < shards.len() => {
            Assessment::advice(format!("{isolated}; shards on {shards}"))
        }
        _ => Assessment::good(isolated.to_string()),
    };
    assessment
        .unit(format!("CPUAffinity={isolated}"))
        .fix(format!("taskset -c {isolated} velodrome --cores {isolated}"))
}

/// Checks that the shards' CPUs are tickless (`nohz_full`).
fn nohz(context: &Context) -> Assessment {
    let Some(tickless) = list(context, "nohz_full") else {
        return Assessment::new(Verdict::Unknown, "not in this kernel");
    };
    let shards = context.shard_cpus();
    let (ticking, options) =
        (shards.difference(&tickless), format!("nohz_full={shards} rcu_nocbs={shards}"));
    match (tickless.is_empty(), ticking.is_empty()) {
        (true, _) => recommend_isolation(context, &options),
        (false, true) => Assessment::good(tickless.to_string()),
        (false, false) => Assessment::advice(format!("{tickless}; not {ticking}"))
            .fix(format!("add to the kernel's command line and reboot: {options}")),
    }
}

/// No CPU is isolated. Recommends these kernel options if there are enough CPUs.
fn recommend_isolation(context: &Context, options: &str) -> Assessment {
    let (online, shards) = (context.host.topology.online(), context.shard_cpus());
    if online.len() < CPUS_TO_ISOLATE_MIN {
        return Assessment::good("none; too few CPUs");
    }
    if online.difference(&shards).is_empty() {
        return Assessment::good("none; every CPU runs a shard");
    }
    Assessment::advice("none")
        .recommended(shards.to_string())
        .fix(format!("add to the kernel's command line and reboot: {options}"))
}

/// Checks that no two shards run on hyperthreads (SMT siblings) of one physical core.
fn smt(context: &Context) -> Assessment {
    let (topology, shards) = (&context.host.topology, context.shard_cpus());
    if topology.core_count() == topology.cpus.len() {
        return Assessment::good("none");
    }
    let cores: CpuSet =
        shards.iter().filter_map(|cpu| topology.cpu(cpu)).map(|cpu| cpu.core).collect();
    if cores.len() == shards.len() {
        return Assessment::good("shards on different cores");
    }
    Assessment::advice(format!("{} shards on {} cores", shards.len(), cores.len()))
        .fix(format!("velodrome --shards {}", cores.len()))
}

/// Checks that all shards run on one NUMA node.
fn nodes(context: &Context) -> Assessment {
    let topology = &context.host.topology;
    let shards = context.shard_cpus();
    let used: BTreeSet<usize> =
        shards.iter().filter_map(|cpu| topology.cpu(cpu)).map(|cpu| cpu.node).collect();
    if topology.node_count() == 1 {
        return Assessment::good("1");
    }
    let Some(first) = used.first().filter(|_| used.len() > 1) else {
        return Assessment::good(format!("{}, shards on 1", topology.node_count()));
    };
    let near = |cpu: &usize| topology.cpu(*cpu).is_some_and(|cpu| cpu.node == *first);
    let near: CpuSet = shards.iter().filter(near).collect();
    Assessment::advice(format!("shards on {} of {}", used.len(), topology.node_count())).fix(
        format!(
            "numactl --membind={first} velodrome --cores {near}   # and one per other NUMA node"
        ),
    )
}

const RECOMMENDED_GOVERNOR: &str = "performance";

/// Checks that the available CPUs use the `performance` cpufreq governor.
fn governor(context: &Context) -> Assessment {
    let path = |cpu| format!("sys/devices/system/cpu/cpu{cpu}/cpufreq/scaling_governor");
    let settings = context.host.allowed();
    let settings = settings.iter().map(|cpu| context.setting(&path(cpu), RECOMMENDED_GOVERNOR));
    let settings: Vec<_> = settings.filter(|setting| setting.found.is_some()).collect();
    let failing: Vec<_> = settings.iter().filter(|setting| setting.needs_change()).collect();
    let Some(first) = failing.first() else {
        let found =
            if settings.is_empty() { "none: no frequency scaling" } else { RECOMMENDED_GOVERNOR };
        return Assessment::good(found).settings(settings);
    };
    let name = first.found.as_deref().unwrap_or_default();
    let found = format!("{name} on {} of {} CPUs", failing.len(), settings.len());
    let fix =
        "echo performance | tee /sys/devices/system/cpu/cpu*/cpufreq/scaling_governor >/dev/null";
    Assessment::advice(found).fix(fix).settings(settings)
}

const CLOCKSOURCE_DIR: &str = "sys/devices/system/clocksource/clocksource0";

/// Clock sources that can be read without a system call.
const FAST_SOURCES: [&str; 4] =
    ["tsc", "kvm-clock", "hyperv_clocksource_tsc_page", "arch_sys_counter"];

fn clock_source(context: &Context) -> Assessment {
    let Some(current) = context.tree.read(&format!("{CLOCKSOURCE_DIR}/current_clocksource")) else {
        return Assessment::unknown();
    };
    if FAST_SOURCES.contains(&current.as_str()) {
        return Assessment::good(current);
    }
    let available = context.tree.read(&format!("{CLOCKSOURCE_DIR}/available_clocksource"));
    let available = available.unwrap_or_default();
    let fast = available.split_ascii_whitespace().find(|name| FAST_SOURCES.contains(name));
    match fast {
        Some(name) => {
            let setting = context.setting(&format!("{CLOCKSOURCE_DIR}/current_clocksource"), name);
            Assessment::important(current).setting(setting)
        }
        None => Assessment::advice(format!("{current}, no faster one available"))
            .fix("dmesg | grep -i -e tsc -e clocksource"),
    }
}
