//! Checks of the kernel: its version, io_uring, resource limits and control groups.

use super::{Check, Context, IoUring};
use crate::cpuset::CpuSet;
use crate::finding::{Assessment, Verdict};
use crate::host::memory_default;
use crate::kernel::Limit;

pub(super) const KERNEL: &[Check] = &[
    Check {
        name: "kernel release",
        recommended: "6.12 or newer",
        why: "Linux 6.1 defers io_uring completion work until a shard polls, without which a \
              request costs about twice as much; 6.12 adds incremental receive buffers",
        assess: release,
    },
    Check {
        name: "io_uring switch",
        recommended: "0: enabled",
        why: "if kernel.io_uring_disabled blocks io_uring, the node falls back to epoll; enabling \
              it is a security decision, so tune apply does not change it",
        assess: io_uring_disabled,
    },
    Check {
        name: "io_uring",
        recommended: "works",
        why: "one ring per shard handles sockets, the append-only log and wake-ups with one system \
              call per event-loop iteration; without it the node falls back to epoll",
        assess: probe,
    },
    Check {
        name: "seccomp",
        recommended: "none, or one that allows io_uring",
        why: "the default seccomp profiles of container runtimes block io_uring_setup, \
              io_uring_enter and io_uring_register; a custom profile can allow these three",
        assess: seccomp,
    },
    Check {
        name: "memlock",
        recommended: "64 MiB or more",
        why: "buffers registered with io_uring count as locked memory. With a low limit, file \
              writes use slower system calls, and before Linux 5.12 the shards cannot create their \
              rings",
        assess: memlock,
    },
    Check {
        name: "nofile",
        recommended: "10128 or more",
        why: "each connection needs a file descriptor: --maxclients defaults to 10000, and the \
              node needs 128 for itself; with a lower limit it accepts fewer clients",
        assess: nofile,
    },
];

pub(super) const GROUP: &[Check] = &[
    Check {
        name: "CPU quota",
        recommended: "none; whole CPUs instead",
        why: "a cgroup that has used up its quota is throttled for the rest of the period, up to \
              100 ms; a cpuset gives the same share without the stalls",
        assess: quota,
    },
    Check {
        name: "memory bound",
        recommended: "none, or 128 MiB or more",
        why: "the kernel OOM-kills a node that exceeds its cgroup's memory limit; --max-memory \
              defaults to 75 % of that limit",
        assess: memory,
    },
];

const IO_URING_DISABLED_PATH: &str = "proc/sys/kernel/io_uring_disabled";

/// The oldest release whose io_uring has all features that a shard needs.
const RELEASE_MIN: (u32, u32) = (6, 1);
/// Since this release, receive buffers can be consumed incrementally.
const RELEASE_RECOMMENDED: (u32, u32) = (6, 12);
/// Since this release, there is a setting that disables io_uring.
const RELEASE_WITH_IO_URING_SYSCTL: (u32, u32) = (6, 6);

/// Checks that the kernel is recent enough for the io_uring features that shards use.
fn release(context: &Context) -> Assessment {
    let kernel = &context.host.kernel;
    let (Some(version), Some(release)) = (kernel.version, kernel.release.clone()) else {
        return Assessment::unknown();
    };
    let assessment = match version {
        version if version < RELEASE_MIN => Assessment::important(release),
        version if version < RELEASE_RECOMMENDED => Assessment::advice(release),
        _ => Assessment::good(release),
    };
    assessment.fix("install Linux 6.12 or newer and reboot")
}

fn io_uring_disabled(context: &Context) -> Assessment {
    let setting = context.setting(IO_URING_DISABLED_PATH, "0");
    let kernel = &context.host.kernel;
    let assessment = match kernel.io_uring_disabled {
        None if kernel.version.is_some_and(|version| version < RELEASE_WITH_IO_URING_SYSCTL) => {
            return Assessment::good("not in this kernel");
        }
        None => return Assessment::unknown(),
        Some(0) => Assessment::good("0: enabled"),
        Some(1) if context.io_uring == IoUring::Works => {
            Assessment::advice("1: privileged processes only")
        }
        Some(1) => Assessment::important("1: privileged processes only"),
        Some(other) => Assessment::important(format!("{other}: disabled")),
    };
    assessment.setting(setting)
}

/// Reports whether setting up an io_uring succeeded.
fn probe(context: &Context) -> Assessment {
    match &context.io_uring {
        IoUring::Works => Assessment::good("works"),
        // The reason names the system calls to allow after a colon. They have their own rows here.
        IoUring::Refused(reason) => {
            Assessment::important(reason.split(':').next().unwrap_or(reason).to_owned())
                .fix("see the rows for kernel release, io_uring switch, seccomp and memlock")
        }
        IoUring::NotTried => Assessment::unknown(),
    }
}

/// Checks whether a seccomp filter may be blocking io_uring.
fn seccomp(context: &Context) -> Assessment {
    let fix = "docker run --security-opt seccomp=PROFILE.json IMAGE";
    let mode = context.tree.field("proc/self/status", "Seccomp:");
    match (mode.and_then(|mode| mode.parse::<u64>().ok()), &context.io_uring) {
        (None, _) => Assessment::unknown(),
        (Some(0), _) => Assessment::good("none"),
        (Some(2), IoUring::Works) => Assessment::good("a filter that allows io_uring"),
        (Some(2), IoUring::NotTried) => Assessment::advice("a filter").fix(fix),
        (Some(2), IoUring::Refused(_)) => Assessment::important("a filter").fix(fix),
        (Some(mode), _) => Assessment::important(format!("mode {mode}")).fix(fix),
    }
}

/// The default of `--maxclients`, plus the other descriptors of a node on 32 cores. A node that needs more
/// warns at its start.
const NOFILE_MIN: u64 = 16_384;
/// The value for systemd units, with headroom for a larger `--maxclients`.
const NOFILE_UNIT: u64 = 65_536;
/// Memory that the rings for file operations register.
const MEMLOCK_MIN: u64 = 64 << 20;
/// Since this release, rings no longer count against the limit.
const RELEASE_WITHOUT_RING_MEMLOCK: (u32, u32) = (5, 12);

/// Checks `RLIMIT_MEMLOCK`, against which io_uring's registered buffers count.
fn memlock(context: &Context) -> Assessment {
    let kernel = &context.host.kernel;
    let Some(Limit { hard, .. }) = kernel.memlock_bytes else { return Assessment::unknown() };
    let charged = kernel.version.is_some_and(|version| version < RELEASE_WITHOUT_RING_MEMLOCK);
    let found = match hard {
        u64::MAX => "unlimited".to_owned(),
        bytes => format!("{} KiB", bytes >> 10),
    };
    let assessment = match hard {
        hard if hard >= MEMLOCK_MIN => Assessment::good(found),
        _ if charged => Assessment::important(found),
        _ => Assessment::advice(found),
    };
    assessment
        .unit("LimitMEMLOCK=infinity")
        .fix("ulimit -l unlimited   # as root; in a unit: LimitMEMLOCK=infinity")
}

/// Checks that `RLIMIT_NOFILE` allows the default `--maxclients`.
fn nofile(context: &Context) -> Assessment {
    let Some(Limit { soft, hard }) = context.host.kernel.nofile else {
        return Assessment::unknown();
    };
    let found = if hard == u64::MAX { "unlimited".to_owned() } else { format!("{soft} to {hard}") };
    Assessment::new(if hard >= NOFILE_MIN { Verdict::Good } else { Verdict::Important }, found)
        .unit(format!("LimitNOFILE={NOFILE_UNIT}"))
        .fix(format!("ulimit -n {NOFILE_UNIT}   # as root; in a unit: LimitNOFILE={NOFILE_UNIT}"))
}

/// Below this limit, a node has no memory left for data.
const MEMORY_MIN_BYTES: u64 = 128 << 20;

/// Checks for a cgroup CPU quota, which throttles shards; recommends a cpuset instead.
fn quota(context: &Context) -> Assessment {
    let Some(milli) = context.host.cgroup.cpu_quota_milli else { return Assessment::good("none") };
    let cpus = context.host.allowed();
    let whole_cpus: CpuSet = cpus.iter().take((milli / 1000).max(1) as usize).collect();
    let found = format!("{} of {} CPUs", milli as f64 / 1000.0, cpus.len());
    let verdict = if milli < 1000 { Verdict::Important } else { Verdict::Advice };
    Assessment::new(verdict, found).fix(format!(
        "docker run --cpuset-cpus {whole_cpus} IMAGE   # in a unit: AllowedCPUs={whole_cpus}"
    ))
}

/// Checks that the cgroup's memory limit leaves memory for data.
fn memory(context: &Context) -> Assessment {
    let Some(bytes) = context.host.cgroup.memory_bytes_max else { return Assessment::good("none") };
    let default = memory_default(&context.host) >> 20;
    let found = format!("{} MiB; --max-memory {default} MiB", bytes >> 20);
    let verdict = if bytes < MEMORY_MIN_BYTES { Verdict::Important } else { Verdict::Good };
    Assessment::new(verdict, found).fix("docker run --memory 1g IMAGE   # in a unit: MemoryMax=1G")
}
