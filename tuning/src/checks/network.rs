//! Checks of the network: backlogs, ports, and how queues are spread over CPUs.

use super::{Check, Context};
use crate::cpuset::CpuSet;
use crate::finding::{Assessment, Setting, Verdict};
use crate::limits::{INTERFACES_MAX, QUEUES_MAX};

pub(super) const NETWORK: &[Check] = &[
    Check {
        name: "somaxconn",
        recommended: "4096 or more",
        why: "it caps the listen backlog; when many clients reconnect at once, excess connections \
              are dropped and retried a second later",
        assess: somaxconn,
    },
    Check {
        name: "tcp_max_syn_backlog",
        recommended: "4096 or more",
        why: "it limits half-open connections; beyond it the kernel drops SYNs or falls back to \
              SYN cookies, which lose window scaling",
        assess: |context| backlog(context, "proc/sys/net/ipv4/tcp_max_syn_backlog"),
    },
    Check {
        name: "port range",
        recommended: "28000 ports, excluding the node's",
        why: "local clients and load generators use one ephemeral port per connection, and an \
              outgoing connection from port 6379, 8080 or 11211 prevents the node from starting",
        assess: range,
    },
    Check {
        name: "busy poll",
        recommended: "0, or up to 100 µs for latency",
        why: "busy polling spins on the device for this long before sleeping, which saves a few \
              microseconds at light load but keeps the CPU busy. tune apply leaves this trade-off \
              to you. It affects only epoll; with io_uring, use --busy-poll-us",
        assess: busy_poll,
    },
    Check {
        name: "network queues",
        recommended: "1 per 4 shards, or RPS; XPS",
        why: "one CPU processes each receive queue, and it saturates long before the shards that \
              it feeds. If the device supports more hardware queues (ethtool -L), prefer them to \
              RPS",
        assess: check_queues,
    },
    Check {
        name: "network interrupts",
        recommended: "spread over CPUs",
        why: "queues whose interrupts all go to one CPU behave like a single queue; irqbalance \
              spreads them dynamically, or set a fixed IRQ affinity and disable irqbalance",
        assess: interrupts,
    },
];

/// The backlog that a node requests.
const BACKLOG: u64 = 4096;
/// With a shorter backlog, many clients that reconnect at once would be refused.
const BACKLOG_TOLERABLE: u64 = 1024;

fn somaxconn(context: &Context) -> Assessment {
    let mut assessment = backlog(context, "proc/sys/net/core/somaxconn");
    if assessment.found.parse().is_ok_and(|found: u64| found < BACKLOG_TOLERABLE) {
        assessment.verdict = Verdict::Important;
    }
    assessment
}

fn backlog(context: &Context, path: &str) -> Assessment {
    context.number(path, |length| length >= BACKLOG, BACKLOG)
}

const RANGE_PATH: &str = "proc/sys/net/ipv4/ip_local_port_range";
const RESERVED_PATH: &str = "proc/sys/net/ipv4/ip_local_reserved_ports";

/// The range that `apply` sets: about 44,000 ports, above those on which a node listens.
const RANGE_RECOMMENDED: &str = "16384 60999";
const PORTS_MIN: u64 = 28_000;
/// The default ports for RESP, HTTP and memcached.
const DEFAULT_PORTS: [u64; 3] = [6379, 8080, 11211];

/// Checks that the ephemeral port range is large enough and excludes the node's default ports.
fn range(context: &Context) -> Assessment {
    let setting = context.setting(RANGE_PATH, RANGE_RECOMMENDED);
    let Some(found) = setting.found.clone() else { return Assessment::unknown().setting(setting) };
    let bounds = found.split_once(' ').and_then(|(low, high)| {
        Some((low.parse::<u64>().ok()?, high.parse::<u64>().ok()?)).filter(|(l, h)| l <= h)
    });
    let Some((low, high)) = bounds else { return Assessment::unknown() };
    let reserved = context.tree.read(RESERVED_PATH).unwrap_or_default();
    let is_ephemeral = |port: &u64| (low..=high).contains(port) && !is_listed(&reserved, *port);
    if let Some(port) = DEFAULT_PORTS.iter().find(|port| is_ephemeral(port)) {
        return Assessment::advice(format!("{low} to {high}, with {port}")).setting(setting);
    }
    if high - low < PORTS_MIN - 1 {
        return Assessment::advice(format!("{low} to {high}")).setting(setting);
    }
    Assessment::good(format!("{low} to {high}")).settings(context.unchanged(RANGE_PATH))
}

/// Whether a list such as `8080,9000-9100` contains `port`.
fn is_listed(list: &str, port: u64) -> bool {
    list.split(',').any(|part| {
        let (low, high) = part.split_once('-').unwrap_or((part, part));
        let bounds = low.trim().parse().ok().zip(high.trim().parse().ok());
        bounds.is_some_and(|(low, high): (u64, u64)| (low..=high).contains(&port))
    })
}

/// Busy polling lowers latency up to this many microseconds.
const POLL_US_MAX: u64 = 100;

fn busy_poll(context: &Context) -> Assessment {
    let paths = ["proc/sys/net/core/busy_poll", "proc/sys/net/core/busy_read"];
    let [Some(poll), Some(read)] = paths.map(|path| context.tree.number(path)) else {
        return Assessment::unknown();
    };
    let found = match (poll, read) {
        (0, 0) => "0".to_owned(),
        _ => format!("poll {poll} µs, read {read} µs"),
    };
    if poll.max(read) <= POLL_US_MAX {
        return Assessment::good(found);
    }
    Assessment::advice(found).settings(paths.map(|path| context.setting(path, "0")))
}

/// A network interface.
struct Interface {
    name: String,
    /// The NUMA node of the device, if known.
    node: Option<usize>,
    /// Receive queues: the file with the CPUs that share the work (RPS), and those CPUs.
    receive: Vec<(String, CpuSet)>,
    /// Transmit queues: the file with the CPUs that use the queue (XPS), and those CPUs. `None` if
    /// the device has one queue for all.
    transmit: Vec<(String, Option<CpuSet>)>,
    /// Interrupt numbers, with the CPUs that may handle them.
    interrupts: Vec<(usize, CpuSet)>,
}

/// The interfaces that are up, or whose state is unknown.
fn interfaces(context: &Context) -> Vec<Interface> {
    let tree = &context.tree;
    let names = tree.names("sys/class/net").into_iter();
    let hardware = names.filter(|name| tree.has(&format!("sys/class/net/{name}/device")));
    let up = hardware.filter(|name| {
        let state = tree.read(&format!("sys/class/net/{name}/operstate"));
        state.is_none_or(|state| state != "down")
    });
    up.take(INTERFACES_MAX).map(|name| interface(context, name)).collect()
}

/// Reads a network interface's queues, IRQs and NUMA node from sysfs.
fn interface(context: &Context, name: String) -> Interface {
    let tree = &context.tree;
    let dir = format!("sys/class/net/{name}/queues");
    let queues = |prefix: &str, file: &str| -> Vec<(String, Option<CpuSet>)> {
        let names = tree.names(&dir).into_iter();
        let names = names.filter(|queue| queue.starts_with(prefix)).take(QUEUES_MAX);
        let paths = names.map(|queue| format!("{dir}/{queue}/{file}"));
        let mask = |path: &str| CpuSet::from_mask(&tree.read(path)?);
        paths.map(|path| (path.clone(), mask(&path))).collect()
    };
    let receive = queues("rx-", "rps_cpus").into_iter();
    // The value is -1 if there is only one node.
    let node = tree.read(&format!("sys/class/net/{name}/device/numa_node"));
    Interface {
        node: node.and_then(|node| node.parse().ok()),
        receive: receive.map(|(path, cpus)| (path, cpus.unwrap_or_default())).collect(),
        transmit: queues("tx-", "xps_cpus"),
        interrupts: interrupts_of(context, &name),
        name,
    }
}

/// The interrupts of a device. For a virtio device, they are listed at the PCI device above it.
fn interrupts_of(context: &Context, name: &str) -> Vec<(usize, CpuSet)> {
    let dirs = ["device/msi_irqs", "device/../msi_irqs"];
    let dirs = dirs.map(|dir| format!("sys/class/net/{name}/{dir}"));
    let names = dirs.iter().map(|dir| context.tree.names(dir));
    let names = names.into_iter().find(|names| !names.is_empty()).unwrap_or_default();
    let numbers = names.iter().take(QUEUES_MAX).filter_map(|name| name.parse::<usize>().ok());
    let cpus = |number: usize| {
        let file = |name| context.tree.read(&format!("proc/irq/{number}/{name}"));
        let effective = file("effective_affinity_list").filter(|list| !list.is_empty());
        CpuSet::parse(&effective.or_else(|| file("smp_affinity_list"))?).ok()
    };
    numbers.filter_map(|number| Some((number, cpus(number)?))).collect()
}

/// With fewer CPUs, passing packets between them costs more than it gains.
const CPUS_TO_SPREAD_MIN: usize = 4;

/// Number of shards that one receive queue can supply.
const SHARDS_PER_QUEUE_MAX: usize = 4;

/// Checks that NIC queues are spread over the CPUs, with RPS and XPS where needed.
fn check_queues(context: &Context) -> Assessment {
    let interfaces = interfaces(context);
    let cpus = context.host.allowed();
    if interfaces.is_empty() {
        return Assessment::good("no hardware interface");
    }
    let found: Vec<String> = interfaces.iter().map(queues).collect();
    let found = found.join(", ");
    if cpus.len() < CPUS_TO_SPREAD_MIN {
        return Assessment::good(format!("{found}; few CPUs"));
    }
    let settings = interfaces.iter().flat_map(|one| {
        receive_settings(context, one, &cpus).into_iter().chain(send_settings(context, one, &cpus))
    });
    let settings: Vec<Setting> = settings.collect();
    let assessment = match settings.iter().any(Setting::needs_change) {
        false => Assessment::good(found),
        // There may be hundreds of queues, so one command sets them all.
        true => Assessment::advice(found).fix("velodrome tune apply"),
    };
    assessment.settings(settings)
}

/// Summarises an interface's queues, such as `eth0: 2 rx with RPS, 2 tx`.
fn queues(interface: &Interface) -> String {
    let Interface { name, receive, transmit, .. } = interface;
    let has_rps = receive.iter().any(|(_, cpus)| !cpus.is_empty());
    let rps = if has_rps { " with RPS" } else { "" };
    format!("{name}: {} rx{rps}, {} tx", receive.len(), transmit.len())
}

/// The receive packet steering (RPS) masks. If there are far too few receive queues and RPS is
/// unset, the CPUs on the NIC's NUMA node share each queue. With a few more queues, steering costs
/// as much as it gains.
fn receive_settings(context: &Context, interface: &Interface, cpus: &CpuSet) -> Vec<Setting> {
    let receive = &interface.receive;
    let has_few_queues = receive.len() * SHARDS_PER_QUEUE_MAX < context.shard_cpus().len();
    let is_configured = receive.iter().any(|(_, cpus)| !cpus.is_empty());
    if !has_few_queues || is_configured {
        return receive.iter().filter_map(|(path, _)| context.unchanged(path)).collect();
    }
    let on_node =
        |cpu: &usize| context.host.topology.cpu(*cpu).map(|cpu| cpu.node) == interface.node;
    let near: CpuSet = cpus.iter().filter(on_node).collect();
    let mask = if near.is_empty() { cpus.to_mask() } else { near.to_mask() };
    receive.iter().map(|(path, _)| context.setting(path, &mask)).collect()
}

/// The transmit packet steering (XPS) masks. If XPS is unset, assigns the CPUs to the transmit
/// queues round-robin.
fn send_settings(context: &Context, interface: &Interface, cpus: &CpuSet) -> Vec<Setting> {
    let queues: Vec<_> =
        interface.transmit.iter().filter_map(|(path, cpus)| Some((path, cpus.as_ref()?))).collect();
    let is_configured = queues.iter().any(|(_, cpus)| !cpus.is_empty());
    if queues.len() < 2 || is_configured {
        return queues.iter().filter_map(|(path, _)| context.unchanged(path)).collect();
    }
    let assigned = |index| cpus.iter().skip(index).step_by(queues.len()).collect::<CpuSet>();
    let settings = queues.iter().enumerate().filter(|(index, _)| !assigned(*index).is_empty());
    settings.map(|(index, (path, _))| context.setting(path, &assigned(index).to_mask())).collect()
}

/// Checks that the IRQs of a multi-queue NIC do not all go to one CPU.
fn interrupts(context: &Context) -> Assessment {
    let interfaces = interfaces(context);
    let (shards, mut shown) = (context.host.allowed(), Vec::new());
    for Interface { name, receive, interrupts, .. } in &interfaces {
        let used: CpuSet = interrupts.iter().flat_map(|(_, cpus)| cpus.iter()).collect();
        let several = receive.len() > 1 && interrupts.len() > 1 && shards.len() > 1;
        if several && used.len() == 1 {
            return Assessment::advice(format!("{name}: all on CPU {used}"))
                .fix(affinity_command(interrupts, &shards));
        }
        if !interrupts.is_empty() {
            shown.push(format!("{name}: {} on {used}", interrupts.len()));
        }
    }
    if interfaces.is_empty() {
        return Assessment::good("no hardware interface");
    }
    if shown.is_empty() { Assessment::unknown() } else { Assessment::good(shown.join(", ")) }
}

/// A shell command that assigns the interrupts to the CPUs round-robin.
fn affinity_command(interrupts: &[(usize, CpuSet)], cpus: &CpuSet) -> String {
    let numbers: Vec<String> = interrupts.iter().map(|(number, _)| number.to_string()).collect();
    let cpus: Vec<String> = cpus.iter().map(|cpu| cpu.to_string()).collect();
    let cpus: Vec<String> = cpus.into_iter().cycle().take(numbers.len()).collect();
    format!(
        "set -- {}; for irq in {}; do echo $1 > /proc/irq/$irq/smp_affinity_list; shift; done",
        cpus.join(" "),
        numbers.join(" ")
    )
}
