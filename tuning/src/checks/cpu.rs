//! Checks of the CPUs on which the shards run, and of what else runs there.

use std::collections::BTreeSet;

use super::{Check, Sight};
use crate::cpuset::CpuSet;
use crate::finding::{Look, Verdict};

pub(super) const CPU: &[Check] = &[
    Check {
        name: "CPUs",
        wanted: "one per shard",
        why: "each shard is one thread on one CPU. With several CPUs, one is left for everything \
              else; with one, the node's other threads share it at a lower priority",
        look: cpus,
    },
    Check {
        name: "isolated CPUs",
        wanted: "the shards' CPUs",
        why: "the scheduler runs other threads on CPUs that are not isolated, and each preemption \
              delays a shard by milliseconds; worthwhile on a dedicated host",
        look: isolated,
    },
    Check {
        name: "CPUs without tick",
        wanted: "the shards' CPUs",
        why: "the scheduler tick and RCU callbacks interrupt a busy shard hundreds of times per \
              second; use nohz_full together with isolated CPUs",
        look: nohz,
    },
    Check {
        name: "SMT siblings",
        wanted: "one shard per physical core",
        why: "two shards on one core share its caches and execution units: total throughput is \
              higher, but each shard is slower and has more jitter",
        look: smt,
    },
    Check {
        name: "NUMA nodes",
        wanted: "all shards on one",
        why: "a request forwarded to a shard on another NUMA node pays for remote memory access; \
              run one velodrome per NUMA node, bound to its CPUs and memory",
        look: nodes,
    },
    Check {
        name: "NUMA balancing",
        wanted: "0",
        why: "automatic NUMA balancing unmaps pages to sample their use, which adds page faults to \
              the request path and gains nothing for pinned threads with local memory",
        look: balancing,
    },
    Check {
        name: "governor",
        wanted: WANTED,
        why: "a shard that sleeps between requests wakes at a low CPU frequency and finishes \
              before it ramps up; the performance governor avoids this but uses more power",
        look: governor,
    },
    Check {
        name: "clock source",
        wanted: "tsc or equivalent",
        why: "every event-loop iteration reads the clock, and a slow source costs a system call \
              and a device register read. The kernel disables an unstable TSC, so check dmesg \
              before forcing it",
        look: clock_source,
    },
];

/// Only with at least this many CPUs can some be isolated, because one must be left for everything
/// else.
const CPUS_TO_ISOLATE_MIN: usize = 4;

fn cpus(sight: &Sight) -> Look {
    let Some(plan) = &sight.plan else {
        return Look::important("none available to the process").fix("taskset -c 0 velodrome");
    };
    let (shards, control) = (sight.shard_cpus(), plan.control_cpu);
    let share = if plan.shared { ", shared" } else { "" };
    Look::good(format!("shards on {shards}; control on {control}{share}"))
}

fn list(sight: &Sight, name: &str) -> Option<CpuSet> {
    let text = sight.tree.read(&format!("sys/devices/system/cpu/{name}"))?;
    // Empty, or "(null)" if none were configured.
    Some(CpuSet::parse(&text).unwrap_or_default())
}

fn isolated(sight: &Sight) -> Look {
    let Some(isolated) = list(sight, "isolated") else { return Look::unknown() };
    let shards = sight.shard_cpus();
    let isolated = isolated.intersection(&sight.host.topology.online());
    if isolated.is_empty() {
        return spare(sight, "isolcpus=managed_irq,domain");
    }
    let missed = isolated.difference(&shards);
    let unit = format!("CPUAffinity={isolated}");
    if missed.len() == isolated.len() {
        // The scheduler keeps threads off isolated CPUs unless their mask names them.
        return Look::important(format!("{isolated}, and no shard on them"))
            .unit(unit)
            .fix(format!("taskset -c {isolated} velodrome --cores {isolated}"));
    }
    if !shards.difference(&isolated).is_empty() {
        return Look::advice(format!("{isolated}; shards on {shards}"))
            .unit(unit)
            .fix(format!("taskset -c {isolated} velodrome --cores {isolated}"));
    }
    Look::good(isolated.to_string()).unit(unit)
}

fn nohz(sight: &Sight) -> Look {
    let Some(quiet) = list(sight, "nohz_full") else {
        return Look::new(Verdict::Unknown, "not in this kernel");
    };
    let ticking = sight.shard_cpus().difference(&quiet);
    match (quiet.is_empty(), ticking.is_empty()) {
        (true, _) => spare(sight, "nohz_full"),
        (false, true) => Look::good(quiet.to_string()),
        (false, false) => Look::advice(format!("{quiet}; not {ticking}")).fix(format!(
            "add to the kernel's command line and reboot: nohz_full={0} rcu_nocbs={0}",
            sight.shard_cpus()
        )),
    }
}

/// No CPU is isolated. Recommends it if there are enough CPUs.
fn spare(sight: &Sight, option: &str) -> Look {
    let (online, shards) = (sight.host.topology.online(), sight.shard_cpus());
    if online.len() < CPUS_TO_ISOLATE_MIN {
        return Look::good("none; too few CPUs");
    }
    if online.difference(&shards).is_empty() {
        return Look::good("none; every CPU runs a shard");
    }
    let (option, rest) = match option {
        "nohz_full" => ("nohz_full=", format!(" rcu_nocbs={shards}")),
        _ => ("isolcpus=managed_irq,domain,", String::new()),
    };
    Look::advice("none")
        .wanted(shards.to_string())
        .fix(format!("add to the kernel's command line and reboot: {option}{shards}{rest}"))
}

fn smt(sight: &Sight) -> Look {
    let (topology, shards) = (&sight.host.topology, sight.shard_cpus());
    if topology.core_count() == topology.cpus.len() {
        return Look::good("none");
    }
    let firsts: CpuSet =
        shards.iter().filter_map(|cpu| topology.cpu(cpu)).map(|cpu| cpu.core).collect();
    if firsts.len() == shards.len() {
        return Look::good("shards on different cores");
    }
    Look::advice(format!("{} shards on {} cores", shards.len(), firsts.len()))
        .fix(format!("velodrome --shards {}", firsts.len()))
}

const BALANCING_PATH: &str = "proc/sys/kernel/numa_balancing";

fn nodes(sight: &Sight) -> Look {
    let topology = &sight.host.topology;
    let shards = sight.shard_cpus();
    let used: BTreeSet<usize> =
        shards.iter().filter_map(|cpu| topology.cpu(cpu)).map(|cpu| cpu.node).collect();
    if topology.node_count() == 1 {
        return Look::good("1");
    }
    let Some(first) = used.first().filter(|_| used.len() > 1) else {
        return Look::good(format!("{}, shards on 1", topology.node_count()));
    };
    let near = |cpu: &usize| topology.cpu(*cpu).is_some_and(|cpu| cpu.node == *first);
    let near: CpuSet = shards.iter().filter(near).collect();
    Look::advice(format!("shards on {} of {}", used.len(), topology.node_count())).fix(format!(
        "numactl --membind={first} velodrome --cores {near}   # and one per other NUMA node"
    ))
}

fn balancing(sight: &Sight) -> Look {
    if sight.host.topology.node_count() == 1 {
        return Look::good("single NUMA node");
    }
    sight.number(BALANCING_PATH, |mode| mode == 0, 0, Look::advice)
}

const WANTED: &str = "performance";

fn governor(sight: &Sight) -> Look {
    let path = |cpu| format!("sys/devices/system/cpu/cpu{cpu}/cpufreq/scaling_governor");
    let settings = sight.host.allowed();
    let settings = settings.iter().map(|cpu| sight.setting(&path(cpu), WANTED));
    let settings: Vec<_> = settings.filter(|setting| setting.found.is_some()).collect();
    let off: Vec<_> = settings.iter().filter(|setting| setting.is_off()).collect();
    let Some(first) = off.first() else {
        let found = if settings.is_empty() { "none: no frequency scaling" } else { WANTED };
        return settings.into_iter().fold(Look::good(found), Look::setting);
    };
    let name = first.found.as_deref().unwrap_or_default();
    let found = format!("{name} on {} of {} CPUs", off.len(), settings.len());
    let look = Look::advice(found).fix(
        "echo performance | tee /sys/devices/system/cpu/cpu*/cpufreq/scaling_governor >/dev/null",
    );
    settings.into_iter().fold(look, Look::setting)
}

const FOLDER: &str = "sys/devices/system/clocksource/clocksource0";

/// Clock sources that can be read without a system call.
const QUICK: [&str; 4] = ["tsc", "kvm-clock", "hyperv_clocksource_tsc_page", "arch_sys_counter"];

fn clock_source(sight: &Sight) -> Look {
    let Some(current) = sight.tree.read(&format!("{FOLDER}/current_clocksource")) else {
        return Look::unknown();
    };
    if QUICK.contains(&current.as_str()) {
        return Look::good(current);
    }
    let available = sight.tree.read(&format!("{FOLDER}/available_clocksource"));
    let available = available.unwrap_or_default();
    let quick = available.split_ascii_whitespace().find(|name| QUICK.contains(name));
    match quick {
        Some(name) => {
            let setting = sight.setting(&format!("{FOLDER}/current_clocksource"), name);
            Look::important(current).setting(setting)
        }
        None => Look::advice(format!("{current}, no faster one available"))
            .fix("dmesg | grep -i -e tsc -e clocksource"),
    }
}
