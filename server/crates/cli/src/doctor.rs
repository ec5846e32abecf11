//! `velodrome doctor`: diagnoses a node and its host, and lists problems by severity, each with a fix.
//!
//! Faults are the node's alerts. The checks here add advice on settings and workload.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use clap::Parser;
use serde::Serialize;
use velodrome_config::human::bytes;
use velodrome_config::{Config, cluster_wide, redis_names};
use velodrome_control::settings::{Difference, SECRET, SettingsReport};
use velodrome_control::status::{Status, WAITING};
use velodrome_monitoring::alerts::kinds::KINDS;
use velodrome_monitoring::alerts::{self, Alert, NOT_JOINED};
use velodrome_monitoring::by_command::{CommandLatency, is_for_operators};
use velodrome_monitoring::cluster_stats::ClusterStats;
use velodrome_monitoring::delays::{self, Delay};
use velodrome_monitoring::health::{Diagnosis, GaugesReply};
use velodrome_monitoring::sample::{Latency, MetricsReading};
use velodrome_monitoring::sizes::{SizingReport, UNREAD_PREFIX_CURE};
use velodrome_protocol::resp::Value;
use velodrome_tuning::{self as tuning, Verdict};

use crate::connection::{Connection, NOPERM_PREFIX, NodeOptions, RequestError, text_of};
use crate::hot_transactions::HotTransaction;
use crate::table::{has_colour, number, sanitise};
use crate::workload::{self, SlowCall};
use crate::{Failure, Output, busy_primary, memory_advice, tune, usage_error};

/// Minimum number of reads or calls for a meaningful statistic.
const CALLS_MIN: u64 = 1000;
/// Fewer slow calls of a command are outliers.
const SLOW_CALLS_MIN: u64 = 5;
/// Usage at or above this percentage of a limit is reported.
const NEAR_PERCENT: u64 = 90;
/// A cluster that can use less than this percentage of its memory is reported.
const USABLE_PERCENT_MIN: u64 = 80;
/// The nodes of a cluster may have different sizes. `smallest_node` reports where that does harm.
const SIZE_SETTINGS: [&str; 3] = ["max-memory", "max-items", "client-memory-max"];
/// Of an alert that fires on many nodes, this many different texts are shown.
const ALERT_TEXTS_MAX: usize = 3;
/// A node evaluates its alerts once a second. The doctor waits for the next time, within these limits.
const DIAGNOSIS_POLLS_MAX: usize = 20;
const DIAGNOSIS_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Line width and indentation of the report, in columns.
const WIDTH: usize = 100;
const INDENT: usize = 10;

const AFTER_HELP: &str = "\
The host is checked only if the node runs on this machine; velodrome tune check gives more detail.
An API key with the `read` role is sufficient, but cannot read the settings: see velodrome api-key.

Exit codes: 0 if no problems are found, 1 if any are (notes do not count), 2 if the arguments are
invalid or the node cannot be queried.";

#[derive(Parser)]
#[command(
    about = "Diagnose a node and its host: list problems by severity, each with a fix",
    after_help = AFTER_HELP
)]
pub(crate) struct Doctor {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeOptions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Severity {
    /// Clients get errors, or will soon.
    Severe,
    /// Degrades performance or safety.
    Serious,
    /// May be intentional.
    Slight,
    /// A healthy node may have these, so they do not change the exit code.
    #[serde(rename = "slight")]
    Note,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Finding {
    #[serde(rename = "harm")]
    severity: Severity,
    #[serde(rename = "what")]
    problem: String,
    #[serde(rename = "cure")]
    fix: String,
    /// The name of the alert for this problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    alert: Option<String>,
}

impl Finding {
    /// Replaces the node's alert of this name.
    fn explaining(self, alert: &str) -> Self {
        Self { alert: Some(alert.to_owned()), ..self }
    }
}

pub(crate) fn run(doctor: &Doctor) -> Result<Output, Failure> {
    let (findings, denied) =
        run_checks(&doctor.node).map_err(|failure| usage_error(failure.text))?;
    let render = if doctor.json { json } else { report };
    Ok(Output(render(&findings, &denied), findings.iter().all(|it| it.severity == Severity::Note)))
}

/// Returns the findings, and the commands that the user lacks permission to run.
fn run_checks(node: &NodeOptions) -> Result<(Vec<Finding>, Vec<&'static str>), Failure> {
    let mut connection = node.open()?;
    let mut node_info = NodeInfo::query(&mut connection)?;
    if !slow_commands(&node_info).is_empty() {
        node_info.slow_calls = SlowCall::query(&mut connection);
    }
    let mut findings = diagnose(&node_info);
    // Empty if the user or the release cannot read them.
    let settings: SettingsReport =
        connection.call_json(&["CLUSTER", "SETTINGS"]).unwrap_or_default();
    findings.extend(unapplied_users(&settings));
    findings.extend(differing_passwords(&settings));
    let differences = settings.differences().into_iter();
    let differences = differences.filter(|it| !SIZE_SETTINGS.contains(&it.name));
    findings.extend(differences.map(|it| differing_setting(&it)));
    let dictionary = memory_advice::dictionary(&mut connection, &node_info.info);
    findings.extend(dictionary.map(|(problem, fix)| finding(Severity::Note, problem, fix)));
    let busy = node_info.cluster.as_ref().and_then(|it| busy_primary::advice(&mut connection, it));
    findings.extend(busy.map(|(problem, fix)| finding(Severity::Serious, problem, fix)));
    // This asks every node, which takes long in an outage.
    if findings.iter().all(|it| it.severity != Severity::Severe) {
        let hot_key = workload::hot_key(&mut connection);
        findings.extend(hot_key.map(|(problem, fix)| finding(Severity::Note, problem, fix)));
    }
    if connection.is_local {
        findings.extend(tune::local_findings()?.into_iter().filter_map(host_finding));
    }
    findings.sort_by_key(|finding| finding.severity);
    Ok((findings, node_info.denied))
}

/// Reports a tuning check of this host, if it is important.
fn host_finding(checked: tuning::Finding) -> Option<Finding> {
    let tuning::Finding { check, verdict, found, wanted, why, fix, .. } = checked;
    let problem = format!("This host: {check} is {found}, recommended is {wanted}: {why}.");
    (verdict == Verdict::Important).then(|| finding(Severity::Serious, problem, fix))
}

/// The state queried from a node.
#[derive(Default)]
struct NodeInfo {
    info: BTreeMap<String, String>,
    settings: BTreeMap<String, String>,
    /// The default user needs no password, as far as this user may know.
    is_open: bool,
    /// `None` if the CLUSTER command is unavailable.
    cluster: Option<Status>,
    /// The node has not joined its cluster yet.
    is_waiting: bool,
    /// `None` if the node cannot report its alerts to this user.
    diagnosis: Option<Diagnosis>,
    /// The time of each user's commands.
    user_us: BTreeMap<String, u64>,
    /// What slow requests have mostly waited for, since the start or CONFIG RESETSTAT.
    main_delay: Option<Delay>,
    slow_calls: Vec<SlowCall>,
    /// The transactions that often span nodes.
    hot_transactions: Vec<HotTransaction>,
    /// The metrics of all nodes, if the user may read them.
    stats: Option<ClusterStats>,
    commands: Vec<CommandLatency>,
    /// The lines of MEMORY DOCTOR.
    memory: String,
    /// `None` if the node refuses MEMORY FORECAST.
    sizes: Option<SizingReport>,
    /// Commands that the user lacks permission to run.
    denied: Vec<&'static str>,
}

impl NodeInfo {
    fn query(connection: &mut Connection) -> Result<Self, Failure> {
        let info = connection.call(&["INFO"])?;
        let fields = info.lines().filter_map(|line| line.split_once(':'));
        let info: BTreeMap<String, String> =
            fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let mut denied = Vec::new();
        let settings = connection.call_with(&["CONFIG", "GET", "*"], |reply| {
            let Value::Array(args) = reply else { return None };
            args.as_chunks().0.iter().map(|[name, it]| text_of(name).zip(text_of(it))).collect()
        });
        if settings.as_ref().is_err_and(RequestError::is_waiting_for_cluster) {
            let settings = assumed_settings(&info);
            return Ok(Self { info, settings, is_waiting: true, ..Self::default() });
        }
        let settings = permitted(settings, "CONFIG GET", &mut denied)?;
        let mut is_waiting = false;
        let cluster = match connection.call(&["CLUSTER", "STATUS"]) {
            Ok(status) => Some(serde_json::from_str(&status)?),
            Err(RequestError::Rejected(reason)) if !reason.starts_with(NOPERM_PREFIX) => {
                is_waiting = reason.ends_with(WAITING);
                None
            }
            rejected => permitted(rejected.map(|_| None), "CLUSTER STATUS", &mut denied)?.flatten(),
        };
        let commands = connection.call(&["LATENCY", "COMMANDS"]);
        let commands = permitted(commands, "LATENCY COMMANDS", &mut denied)?;
        let memory = connection.call(&["MEMORY", "DOCTOR"]);
        let (diagnosis, reading) =
            permitted(fresh_diagnosis(connection), "GAUGES", &mut denied)?.unzip();
        let reading = reading.unwrap_or_default();
        let delays = reading.summed().shards.first().map(|sum| Delay::shares(&sum.delays));
        let is_spread = |it: &Status| it.nodes.iter().filter(|node| node.primaries > 0).count() > 1;
        let hot_transactions = match cluster.as_ref().is_some_and(is_spread) {
            true => permitted(HotTransaction::query(connection), "HOTKEYS", &mut denied)?,
            false => None,
        };
        let is_open = connection.call_with(&["ACL", "LIST"], |reply| {
            let Value::Array(users) = reply else { return None };
            let mut users = users.iter().filter_map(Value::as_bytes);
            Some(users.any(|rules| rules.starts_with(b"user default on nopass")))
        });
        Ok(Self {
            is_open: is_open.unwrap_or(false),
            diagnosis,
            user_us: reading.user_us,
            main_delay: delays.and_then(|shares| shares.first().copied()),
            slow_calls: Vec::new(),
            hot_transactions: hot_transactions.unwrap_or_default(),
            settings: settings.unwrap_or_else(|| assumed_settings(&info)),
            info,
            cluster,
            is_waiting,
            stats: connection.call_json(&["CLUSTER", "STATS"]).ok(),
            commands: commands.map_or(Ok(Vec::new()), |text| serde_json::from_str(&text))?,
            memory: permitted(memory, "MEMORY DOCTOR", &mut denied)?.unwrap_or_default(),
            sizes: connection.call_with(&["MEMORY", "FORECAST"], SizingReport::from_reply).ok(),
            denied,
        })
    }

    /// A numeric INFO field; 0 if it is missing.
    fn info_number(&self, name: &str) -> u64 {
        self.info.get(name).and_then(|value| value.parse().ok()).unwrap_or(0)
    }

    fn setting(&self, name: &str) -> &str {
        self.settings.get(name).map_or("", String::as_str)
    }
}

/// The node's next diagnosis, which includes all that has happened so far, and its metrics.
fn fresh_diagnosis(
    connection: &mut Connection,
) -> Result<(Diagnosis, MetricsReading), RequestError> {
    let GaugesReply { reading, mut diagnosis } = connection.call_json(&["GAUGES"])?;
    for _ in 0..DIAGNOSIS_POLLS_MAX {
        if diagnosis.at_ms > reading.at_ms {
            break;
        }
        std::thread::sleep(DIAGNOSIS_POLL_INTERVAL);
        diagnosis = connection.call_json::<GaugesReply>(&["GAUGES"])?.diagnosis;
    }
    Ok((diagnosis, reading))
}

/// Turns a permission error into `None` and records the denied command.
fn permitted<T>(
    reply: Result<T, RequestError>,
    command: &'static str,
    denied: &mut Vec<&'static str>,
) -> Result<Option<T>, RequestError> {
    match reply {
        Err(RequestError::Rejected(reason)) if reason.starts_with(NOPERM_PREFIX) => {
            denied.push(command);
            Ok(None)
        }
        other => other.map(Some),
    }
}

/// Assumed settings for when CONFIG GET is denied: the defaults, overridden by what INFO reports.
fn assumed_settings(info: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let defaults = redis_names::get(&Config::default(), &mut |_| true);
    let mut settings: BTreeMap<String, String> =
        defaults.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    settings.extend(info.get("maxmemory_policy").map(|it| ("maxmemory-policy".into(), it.clone())));
    settings
}

/// Runs all node checks.
fn diagnose(node_info: &NodeInfo) -> Vec<Finding> {
    let checks = [
        not_joined,
        memory_full,
        smallest_node,
        clients,
        exposed_without_password,
        open_memcached_port,
        unread_prefix,
        driver_fallback,
        hit_ratio,
        slow,
        past_latency,
    ];
    let advice = checks.iter().filter_map(|check| check(node_info)).collect();
    let mut findings = with_alerts(node_info, advice);
    let hot = node_info.hot_transactions.iter();
    findings.extend(hot.map(|it| finding(Severity::Slight, it.problem(), it.fix())));
    let lines = node_info.memory.lines().filter_map(|line| line.strip_prefix("* "));
    findings.extend(lines.map(|line| finding(Severity::Note, line, "")));
    findings
}

fn finding(severity: Severity, problem: impl Into<String>, fix_hint: impl Into<String>) -> Finding {
    Finding { severity, problem: problem.into(), fix: fix_hint.into(), alert: None }
}

/// Adds the node's alerts, which include those of its cluster, to the advice. Each kind is one finding,
/// however many nodes have it.
fn with_alerts(node_info: &NodeInfo, mut advice: Vec<Finding>) -> Vec<Finding> {
    let Some(Diagnosis { node: this_node, alerts, .. }) = &node_info.diagnosis else {
        return advice;
    };
    let mut findings = Vec::new();
    // They are sorted by kind.
    for same in alerts.chunk_by(|one, next| one.name == next.name) {
        match advice.iter_mut().find(|it| it.alert.as_ref() == Some(&same[0].name)) {
            Some(explanation) => {
                let others = same.iter().filter_map(|it| it.node.as_deref());
                explanation.problem += &also_on(others.filter(|node| node != this_node));
            }
            None => findings.push(alert_finding(same, this_node)),
        }
    }
    findings.extend(advice);
    findings
}

/// The finding for one kind of alert, of which there is at least one.
fn alert_finding(alerts: &[Alert], this_node: &str) -> Finding {
    let is_on_one_node = alerts.iter().all(|it| it.node.is_none());
    let (mut texts, mut cures) = (Vec::<(&str, Vec<&str>)>::new(), Vec::new());
    for Alert { text, cure, node, .. } in alerts {
        let node = node.as_deref().unwrap_or(this_node);
        match texts.iter_mut().find(|(known, _)| known == text) {
            Some((_, nodes)) => nodes.push(node),
            None => texts.push((text, vec![node])),
        }
        if !cures.contains(&cure.as_str()) && cures.len() < ALERT_TEXTS_MAX {
            cures.push(cure);
        }
    }
    let (shown, others) = texts.split_at(texts.len().min(ALERT_TEXTS_MAX));
    let describe = |(text, nodes): &(&str, Vec<&str>)| match is_on_one_node {
        true => (*text).to_owned(),
        false => format!("{}: {}.", nodes.join(", "), text.trim_end_matches('.')),
    };
    let problem = shown.iter().map(describe).collect::<Vec<_>>().join(" ")
        + &also_on(others.iter().flat_map(|(_, nodes)| nodes).copied());
    let severity = match alerts[0].severity {
        alerts::Severity::Critical => Severity::Severe,
        alerts::Severity::Warning => Severity::Serious,
    };
    finding(severity, problem, cures.join(" ")).explaining(&alerts[0].name)
}

fn also_on<'a>(nodes: impl Iterator<Item = &'a str>) -> String {
    let nodes = nodes.collect::<Vec<_>>().join(", ");
    if nodes.is_empty() { nodes } else { format!(" The alert also fires on {nodes}.") }
}

fn not_joined(node_info: &NodeInfo) -> Option<Finding> {
    let kind = KINDS.iter().find(|kind| node_info.is_waiting && kind.name == "not-joined")?;
    Some(finding(Severity::Severe, NOT_JOINED, kind.cure).explaining(kind.name))
}

/// Reports a node that fills up long before the others, because placement cannot give it fewer groups.
fn smallest_node(node_info: &NodeInfo) -> Option<Finding> {
    let cluster = node_info.cluster.as_ref().filter(|it| it.groups_misplaced == 0)?;
    let nodes = node_info.stats.as_ref()?.nodes.iter().filter_map(|stats| {
        let groups = cluster.nodes.iter().find(|it| it.name == stats.name)?.replicas as u64;
        (groups > 0).then_some((stats.counters.as_ref()?.memory_max_bytes, groups, &stats.name))
    });
    let (limit, groups, name) = nodes.clone().min_by_key(|(limit, groups, _)| limit / groups)?;
    let usable = limit / groups * nodes.clone().map(|(_, groups, _)| groups).sum::<u64>();
    let all: u64 = nodes.map(|(limit, ..)| limit).sum();
    (usable * 100 < all * USABLE_PERCENT_MIN).then(|| {
        let [limit, usable, all] = [limit, usable, all].map(bytes);
        let problem = format!(
            "Node {name}, with {limit}, limits the cluster: only {usable} of all nodes' {all} can be used."
        );
        let fix = format!("Raise maxmemory on {name}, or add a node, in the same zone if you use zones.");
        finding(Severity::Serious, problem, fix)
    })
}

fn memory_full(node_info: &NodeInfo) -> Option<Finding> {
    let limit = node_info.info_number("maxmemory");
    let clients = node_info.info_number("mem_not_counted_for_evict");
    let used = node_info.info_number("used_memory").saturating_sub(clients);
    let is_noeviction = node_info.setting("maxmemory-policy") == "noeviction";
    (is_noeviction && limit > 0 && used * 100 >= limit * NEAR_PERCENT).then(|| {
        let [used, limit] = [used, limit].map(bytes);
        let problem = format!(
            "{used} of {limit} are used and eviction is disabled: writes will be rejected."
        );
        let fix = "CONFIG SET maxmemory-policy auto, or raise maxmemory.";
        finding(Severity::Severe, problem, fix).explaining("memory")
    })
}

/// Reports a connection count close to `maxclients`.
fn clients(node_info: &NodeInfo) -> Option<Finding> {
    let [now, max] = ["connected_clients", "maxclients"].map(|name| node_info.info_number(name));
    (max > 0 && now * 100 >= max * NEAR_PERCENT).then(|| {
        let [now, max] = [now, max].map(number);
        let problem = format!("{now} of {max} connections are in use: new ones will be rejected.");
        let fix = "Raise maxclients with CONFIG SET, or find connection leaks with velodrome top.";
        finding(Severity::Severe, problem, fix)
    })
}

fn exposed_without_password(node_info: &NodeInfo) -> Option<Finding> {
    let addresses = node_info.setting("bind").split([' ', ',']).filter(|word| !word.is_empty());
    let is_open = |address: &str| !address.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    let open = addresses.filter(|address| is_open(address)).collect::<Vec<_>>().join(", ");
    (!open.is_empty() && node_info.is_open).then(|| {
        let problem =
            format!("No password: any client that reaches {open} can read and delete all data.");
        finding(Severity::Serious, problem, "Set VELODROME_REQUIREPASS, or bind to 127.0.0.1.")
    })
}

fn open_memcached_port(node_info: &NodeInfo) -> Option<Finding> {
    let (user, db) = (node_info.setting("memcached-user"), node_info.setting("memcached-database"));
    (!user.is_empty()).then(|| {
        finding(
            Severity::Note,
            format!("The memcached port is open: any client that reaches it acts as {user} in database {db}."),
            "Let only the application reach that port, or remove memcached-user.",
        )
    })
}

/// Reports keys that push others out and are hardly read.
fn unread_prefix(node_info: &NodeInfo) -> Option<Finding> {
    let has_evicted = node_info.info_number("evicted_keys") > 0;
    let problem = node_info.sizes.as_ref()?.unread_prefix().filter(|_| has_evicted)?;
    let is_cured =
        ["s3fifo", "lfu"].iter().any(|it| node_info.setting("maxmemory-policy").contains(it))
            || !node_info.setting("reserve-databases").is_empty();
    (!is_cured)
        .then(|| finding(Severity::Slight, problem, UNREAD_PREFIX_CURE).explaining("hit-ratio"))
}

/// Names the user who takes most of the commands' time, if there are several.
fn busiest_user(node_info: &NodeInfo) -> Option<String> {
    let (user, us) =
        node_info.user_us.iter().max_by_key(|it| it.1).filter(|_| node_info.user_us.len() > 1)?;
    let percent = us * 100 / node_info.user_us.values().sum::<u64>().max(1);
    Some(format!(" The user {} takes {percent} % of the commands' time.", sanitise(user)))
}

/// Reports a setting in which the nodes differ.
fn differing_setting(Difference { name, values }: &Difference<'_>) -> Finding {
    let values = values.iter().map(|(value, nodes)| format!("'{value}' on {}", nodes.join(", ")));
    let values = values.collect::<Vec<_>>().join("; ");
    // Keys are then treated differently by node. Any other difference may be intended.
    let is_harmful = cluster_wide::sharing(name).is_some();
    let fix = match redis_names::mutable_name(name) {
        Some(parameter) if is_harmful => {
            format!("CONFIG SET {parameter} on any node's ordinary port changes it on all nodes.")
        }
        Some(parameter) => format!("Unless that is intended, CONFIG SET {parameter} on each node."),
        None if *name == SECRET => "Finish the rotation: give all nodes the same secrets.".into(),
        None => format!("Unless that is intended, restart the nodes with the same --{name}."),
    };
    let severity = if is_harmful { Severity::Serious } else { Severity::Slight };
    finding(severity, format!("The nodes differ in {name}: {values}."), fix)
}

/// Reports the nodes whose `requirepass` or `aclfile` is not what the cluster goes by.
fn unapplied_users(settings: &SettingsReport) -> Vec<Finding> {
    let mut nodes = BTreeMap::<_, Vec<&str>>::new();
    for (node, it) in &settings.unapplied {
        nodes.entry((&it.differences, it.is_superseded)).or_default().push(node);
    }
    let describe = |((differences, is_superseded), nodes): ((&String, bool), Vec<&str>)| {
        finding(
            if is_superseded { Severity::Note } else { Severity::Serious },
            format!("The users differ from the settings of {}: {differences}.", nodes.join(", ")),
            "To keep the users, run ACL SAVE or update requirepass. To apply the settings, run ACL \
             LOAD or ACL SETUSER default resetpass >PASSWORD.",
        )
    };
    nodes.into_iter().map(describe).collect()
}

/// Reports a mistyped `requirepass`, or a rotation that is not finished.
fn differing_passwords(settings: &SettingsReport) -> Option<Finding> {
    let fix = "Restart the nodes that have the old or a mistyped password with the right one.";
    Some(finding(Severity::Slight, settings.password_difference()?, fix))
}

/// Reports that the node fell back from io_uring to epoll.
fn driver_fallback(node_info: &NodeInfo) -> Option<Finding> {
    let reason = node_info.info.get("multiplexing_fallback")?;
    Some(finding(
        Severity::Serious,
        format!("The node uses epoll, which is slower than io_uring: {reason}."),
        "velodrome tune check shows how to enable io_uring.",
    ))
}

/// Reports a hit ratio below `alert-hit-ratio`.
fn hit_ratio(node_info: &NodeInfo) -> Option<Finding> {
    let hits = node_info.info_number("keyspace_hits");
    let reads = hits + node_info.info_number("keyspace_misses");
    let threshold: f64 = node_info.setting("alert-hit-ratio").parse().unwrap_or(0.0);
    let ratio = hits as f64 / reads.max(1) as f64;
    let has_queues = node_info.diagnosis.as_ref().is_some_and(|it| it.has_queues);
    (!has_queues && reads >= CALLS_MIN && ratio < threshold && unread_prefix(node_info).is_none()).then(|| {
        let fix_hint = match (node_info.info_number("evicted_keys"), &node_info.sizes) {
            (0, _) => {
                "Nothing was evicted: check that clients write keys after a miss, and check their TTLs."
            }
            (_, Some(sizes)) => &format!("{} See velodrome top --sizes.", sizes.advice),
            (_, None) => "Keys were evicted: raise maxmemory with CONFIG SET to keep more.",
        };
        finding(Severity::Slight, format!("The hit ratio is only {:.1} %.", ratio * 100.0), fix_hint)
            .explaining("hit-ratio")
    })
}

/// The p99 alert threshold in microseconds; `None` if the alert is disabled.
fn latency_us_max(node_info: &NodeInfo) -> Option<u64> {
    let ms: f64 = node_info.setting("alert-p99-ms").parse().ok()?;
    (ms > 0.0).then_some((ms * 1000.0) as u64)
}

/// Whether more than a few calls, and at least 1 %, have taken longer than `alert-p99-ms`.
fn is_slow(node_info: &NodeInfo, latency: Option<Latency>, calls: u64) -> bool {
    latency.zip(latency_us_max(node_info)).is_some_and(|(it, us_max)| {
        let shares = [(it.p50_us, 2), (it.p95_us, 20), (it.p99_us, 100)];
        shares.into_iter().any(|(us, share)| us > us_max && calls / share >= SLOW_CALLS_MIN)
    })
}

/// The commands of applications that take long to execute.
fn slow_commands(node_info: &NodeInfo) -> Vec<&str> {
    let commands = node_info.commands.iter().filter(|it| !is_for_operators(&it.name));
    commands.filter(|it| is_slow(node_info, it.executed, it.calls)).map(|it| &*it.name).collect()
}

fn slow(node_info: &NodeInfo) -> Option<Finding> {
    let commands = Some(slow_commands(node_info)).filter(|it| !it.is_empty())?;
    let calls = node_info.slow_calls.iter().filter(|it| commands.contains(&it.command));
    let slowest = calls.max_by_key(|it| it.took_us).map(|it| format!(" {}", it.text()));
    let problem = format!(
        "Slow commands block the other clients of their shard: {}.{}{}",
        commands.join(", ").replace('|', " ").to_uppercase(),
        slowest.unwrap_or_default(),
        busiest_user(node_info).unwrap_or_default(),
    );
    let cures: BTreeSet<&str> = commands.into_iter().map(workload::cure_of_slow).collect();
    let fix = format!("SLOWLOG GET shows their arguments. {}", Vec::from_iter(cures).join(" "));
    Some(finding(Severity::Serious, problem, fix))
}

/// Reports a command that has waited for long at some time. The alert `p99-latency` covers the present.
fn past_latency(node_info: &NodeInfo) -> Option<Finding> {
    let diagnosis = node_info.diagnosis.as_ref();
    if diagnosis.is_some_and(|it| it.alerts.iter().any(|alert| alert.name == "p99-latency")) {
        return None;
    }
    let has_waited = |it: &&CommandLatency| {
        !is_for_operators(&it.name)
            && is_slow(node_info, it.total, it.calls)
            && !is_slow(node_info, it.executed, it.calls)
    };
    let command = node_info.commands.iter().filter(has_waited).max_by_key(|it| it.calls)?;
    let (name, p99_ms) = (command.name.to_uppercase(), command.total?.p99_us / 1000);
    let delay = node_info.main_delay?;
    let problem = format!(
        "Since the start or CONFIG RESETSTAT, {name} has had a p99 latency of {p99_ms} ms, {}.",
        delay.text()
    );
    let node = node_info.cluster.as_ref().filter(|it| it.nodes.len() > 1).map(|it| &*it.this_node);
    Some(finding(Severity::Note, problem, delays::cure(delay.cause, node)))
}

fn json(findings: &[Finding], denied: &[&str]) -> String {
    format!("{:#}\n", serde_json::json!({ "findings": findings, "unasked": denied }))
}

fn report(findings: &[Finding], denied: &[&str]) -> String {
    let has_colour = has_colour();
    let mut text = String::new();
    for Finding { severity, problem, fix: fix_hint, .. } in findings {
        let (word, colour) = match severity {
            Severity::Severe => ("SEVERE", 31),
            Severity::Serious => ("serious", 33),
            Severity::Slight => ("slight", 2),
            Severity::Note => ("note", 2),
        };
        let word = format!("{word:INDENT$}");
        text.push_str(&if has_colour { format!("\x1b[{colour}m{word}\x1b[0m") } else { word });
        let problem = tuning::wrap(problem, WIDTH - INDENT).join(&format!("\n{:INDENT$}", ""));
        text.push_str(&format!("{problem}\n"));
        if !fix_hint.is_empty() {
            // Not wrapped: the user may want to paste it into a shell.
            text.push_str(&format!("{:INDENT$}-> {fix_hint}\n", ""));
        }
    }
    if findings.is_empty() {
        text.push_str("Nothing is wrong.\n");
    }
    if !denied.is_empty() {
        let commands = denied.join(", ");
        text.push_str(&format!(
            "Some checks were skipped: this user has no permission to run {commands}.\n"
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_info(info: &[(&str, &str)], settings: &[(&str, &str)]) -> NodeInfo {
        let map = |pairs: &[(&str, &str)]| {
            pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect()
        };
        NodeInfo { info: map(info), settings: map(settings), ..NodeInfo::default() }
    }

    #[test]
    fn each_problem_is_detected_independently() {
        let memory_full =
            [("maxmemory", "1000"), ("used_memory", "990"), ("mem_not_counted_for_evict", "20")];
        let busy = [("connected_clients", "95"), ("maxclients", "100")];
        let missed = [("keyspace_hits", "500"), ("keyspace_misses", "700")];
        let epoll = [("multiplexing_fallback", "refused")];
        type Pairs<'a> = &'a [(&'a str, &'a str)];
        let cases: [(Pairs<'_>, Pairs<'_>, &str); 9] = [
            (&memory_full, &[("maxmemory-policy", "noeviction")], "970 B of 1 KiB"),
            (&memory_full, &[("maxmemory-policy", "allkeys-lru")], ""),
            (&busy, &[], "95 of 100 connections"),
            (&[], &[("bind", "127.0.0.1 ::1")], ""),
            (&[], &[("bind", "127.0.0.1,10.0.0.1")], "any client that reaches 10.0.0.1"),
            (&[], &[("bind", "10.0.0.1"), ("requirepass", "x")], "No password"),
            (&epoll, &[], "epoll"),
            (&missed, &[("alert-hit-ratio", "0.9")], "only 41.7 %"),
            (&missed, &[("alert-hit-ratio", "0")], ""),
        ];
        for (info, settings, expected) in cases {
            let found = diagnose(&NodeInfo { is_open: true, ..node_info(info, settings) });
            match expected {
                "" => assert_eq!(found, []),
                part => assert!(found.len() == 1 && found[0].problem.contains(part), "{found:?}"),
            }
        }
        assert_eq!(diagnose(&node_info(&[], &[("bind", "10.0.0.1")])), [], "it has a password");
    }

    #[test]
    fn slow_execution_is_distinguished_from_waiting() {
        let mut node_info = node_info(&[], &[("alert-p99-ms", "5")]);
        let latency = |us| format!(r#"{{"p50Us":1,"p95Us":1,"p99Us":{us},"p999Us":{us}}}"#);
        let command = |name, total, executed| {
            let (total, executed) = (latency(total), latency(executed));
            let text = format!(
                r#"{{"name":"{name}","calls":5000,"failed":0,"total":{total},"executed":{executed},
                "totalMs":1}}"#
            );
            serde_json::from_str(&text).expect("a command")
        };
        node_info.commands = vec![
            command("keys", 9000, 9000),
            command("get", 7000, 10),
            command("info", 9000, 9000),
        ];
        node_info.main_delay = Some(Delay { cause: delays::Cause::Disk, share: 0.9 });
        let found = diagnose(&node_info);
        assert!(found.len() == 2 && found[0].problem.ends_with("KEYS."), "{found:?}");
        let waited = "GET has had a p99 latency of 7 ms, 90 % of it waiting for the disk.";
        assert!(found[1].problem.ends_with(waited) && found[1].fix.contains("iostat"), "{found:?}");

        node_info.commands = vec![command("rpush", 9000, 9000)];
        let bulk = |text: &'static str| Value::Bulk(text.as_bytes());
        let words = Value::Array(["RPUSH", "jobs", "secret"].map(bulk).into());
        let numbers = [1, 100, 12_000].map(Value::Integer);
        let entry =
            Value::Array([&numbers[..], &[words, bulk("10.0.0.1:5"), bulk("web")]].concat());
        node_info.slow_calls.extend(SlowCall::parse(&entry));
        let [Finding { problem, fix, .. }] = &diagnose(&node_info)[..] else {
            panic!("one finding")
        };
        assert!(
            problem.ends_with("12 ms on the key 'jobs', and came from 10.0.0.1:5 (web)."),
            "{problem}"
        );
        assert!(fix.contains("fewer or smaller elements") && !fix.contains("SCAN"), "{fix}");
        node_info.commands.iter_mut().for_each(|it| it.calls = 100);
        assert_eq!(diagnose(&node_info), [], "one slow call is no problem");
    }

    #[test]
    fn each_kind_of_alert_is_one_finding_unless_a_check_says_more() {
        let alert = |name, severity, node| {
            format!(
                r#"{{"name":"{name}","severity":"{severity}","text":"Text.","cure":"Cure.",
            "sinceMs":0,"value":0,"threshold":0,"node":"{node}"}}"#
            )
        };
        let alerts = [
            alert("disk-full", "critical", "a"),
            alert("disk-full", "critical", "c"),
            alert("hit-ratio", "warning", "a"),
            alert("hit-ratio", "warning", "b"),
        ];
        let alerts = alerts.iter().map(|it| serde_json::from_str(it).expect("an alert")).collect();
        let mut node_info =
            node_info(&[("keyspace_misses", "1000")], &[("alert-hit-ratio", "0.9")]);
        node_info.diagnosis =
            Some(Diagnosis { at_ms: 0, node: "a".into(), alerts, has_queues: false });
        let found = diagnose(&node_info);
        let problems: Vec<&str> = found.iter().map(|finding| finding.problem.as_str()).collect();
        assert_eq!(
            problems,
            ["a, c: Text.", "The hit ratio is only 0.0 %. The alert also fires on b."]
        );
        assert_eq!((found[0].severity, found[0].fix.as_str()), (Severity::Severe, "Cure."));
    }

    #[test]
    fn memory_doctor_lines_become_findings() {
        let mut node_info = node_info(&[], &[]);
        node_info.memory = "Nothing about this node's memory deserves attention.\n".into();
        assert_eq!(diagnose(&node_info), []);
        node_info.memory = "* One.\n* Two.\n".into();
        assert_eq!(diagnose(&node_info).len(), 2);
        assert!(report(&diagnose(&node_info), &[]).ends_with("note      Two.\n"));
    }

    #[test]
    fn checks_without_permission_are_skipped() {
        let mut denied = Vec::new();
        let rejected = || Err(RequestError::Rejected("NOPERM this user has no permissions".into()));
        assert_eq!(permitted::<()>(rejected(), "CONFIG GET", &mut denied).unwrap(), None);
        assert_eq!(permitted(Ok(1), "INFO", &mut denied).unwrap(), Some(1));
        assert!(report(&[], &denied).contains("Nothing is wrong.\nSome checks were skipped"));
        let memory_full =
            [("maxmemory", "1000"), ("used_memory", "990"), ("maxmemory_policy", "noeviction")];
        let mut node_info = node_info(&memory_full, &[]);
        node_info.settings = assumed_settings(&node_info.info);
        assert_eq!(diagnose(&node_info).len(), 1);
    }
}
