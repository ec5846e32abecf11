//! The sub-command `velodrome doctor`: what is wrong with a node and its host, the most harmful first,
//! each with its cure.
//!
//! Exit codes: 0 if nothing is wrong, 1 if something is, 2 for invalid arguments and if no node can be
//! examined.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::process::ExitCode;

use clap::Parser;
use serde::Serialize;
use velodrome_config::{Config, redis_names};
use velodrome_control::status::{Status, WAITING};
use velodrome_monitoring::by_command::CommandLatency;
use velodrome_monitoring::sizes::Sizes;
use velodrome_protocol::resp::Value;
use velodrome_tuning::{self as tuning, Verdict};

use crate::connection::{Connection, Failure, NO_RIGHT, Node, text_of};
use crate::table::{bytes, has_colour, number};
use crate::{NOT_UNDERSTOOD, Stop, judge, tune};

/// Reads and calls that are enough to judge by.
const CALLS_MIN: u64 = 1000;
/// A limit counts as reached from this percentage on.
const NEAR_PERCENT: u64 = 90;
/// A certificate that ends sooner should be renewed.
const CERTIFICATE_DAYS_MIN: u64 = 14;
/// Columns of a line, and those before its text.
const WIDTH: usize = 100;
const INDENT: usize = 10;

const AFTER_HELP: &str = "\
The host is examined if the node runs on this machine; velodrome tune check tells more about it.
A key with the role `read` is enough, but does not tell the settings: see velodrome api-key.

Exit code: 0 when nothing is wrong, 1 when something is, or 2 when the arguments are not understood or
no node can be examined.";

#[derive(Parser)]
#[command(
    about = "Says what is wrong with a node and its host, the most harmful first, and what helps",
    after_help = AFTER_HELP
)]
pub(crate) struct Doctor {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: Node,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Harm {
    /// Clients get errors, or will soon.
    Severe,
    /// It costs speed or safety.
    Serious,
    /// It may be meant so.
    Slight,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Finding {
    harm: Harm,
    what: String,
    cure: String,
}

/// Runs the sub-command.
pub(crate) fn run(doctor: &Doctor) -> ExitCode {
    let tell = if doctor.json { json } else { report };
    let examined = examine(&doctor.node);
    let told = examined.map(|(found, unasked)| (tell(&found, &unasked), found.is_empty()));
    judge("doctor", told.map_err(|stop| Stop { code: NOT_UNDERSTOOD, ..stop }))
}

/// Returns what is wrong, and the commands that this user has no right to.
fn examine(node: &Node) -> Result<(Vec<Finding>, Vec<&'static str>), Stop> {
    let mut connection = node.open()?;
    let patient = Patient::ask(&mut connection)?;
    let mut findings = diagnose(&patient);
    if connection.is_local {
        findings.extend(host()?);
    }
    findings.sort_by_key(|finding| finding.harm);
    Ok((findings, patient.unasked))
}

/// What is important about this machine.
fn host() -> Result<Vec<Finding>, Stop> {
    let findings = tune::findings_here().map_err(|text| Stop { code: NOT_UNDERSTOOD, text })?;
    let important = findings.into_iter().filter(|finding| finding.verdict == Verdict::Important);
    let told = important.map(|finding| {
        let tuning::Finding { check, found, wanted, why, fix, .. } = finding;
        let what = format!("This host: {check} is {found}, wanted is {wanted}: {why}.");
        Finding { harm: Harm::Serious, what, cure: fix }
    });
    Ok(told.collect())
}

/// What a node tells about itself.
#[derive(Default)]
struct Patient {
    info: BTreeMap<String, String>,
    settings: BTreeMap<String, String>,
    /// `None` if CLUSTER is turned off.
    cluster: Option<Status>,
    /// The node has not found its cluster.
    is_waiting: bool,
    commands: Vec<CommandLatency>,
    /// The lines of MEMORY DOCTOR.
    memory: String,
    /// `None` if the node does not tell, as those of earlier releases.
    sizes: Option<Sizes>,
    /// Commands that the user has no right to.
    unasked: Vec<&'static str>,
}

impl Patient {
    fn ask(connection: &mut Connection) -> Result<Self, Stop> {
        let info = connection.ask(&["INFO"])?;
        let fields = info.lines().filter_map(|line| line.split_once(':'));
        let info: BTreeMap<String, String> =
            fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let mut unasked = Vec::new();
        let settings = connection.read(&["CONFIG", "GET", "*"], |reply| {
            let Value::Array(words) = reply else { return None };
            let text = |value: &Value<'_>| value.as_bytes().map(text_of);
            words.chunks_exact(2).map(|pair| Some((text(&pair[0])?, text(&pair[1])?))).collect()
        });
        let settings = permitted(settings, "CONFIG GET", &mut unasked)?;
        let mut is_waiting = false;
        let cluster = match connection.ask(&["CLUSTER", "STATUS"]) {
            Ok(status) => Some(serde_json::from_str(&status)?),
            Err(Failure::Refused(why)) if !why.starts_with(NO_RIGHT) => {
                is_waiting = why.ends_with(WAITING);
                None
            }
            refused => permitted(refused.map(|_| None), "CLUSTER STATUS", &mut unasked)?.flatten(),
        };
        let commands = connection.ask(&["LATENCY", "COMMANDS"]);
        let commands = permitted(commands, "LATENCY COMMANDS", &mut unasked)?;
        let memory = connection.ask(&["MEMORY", "DOCTOR"]);
        Ok(Self {
            settings: settings.unwrap_or_else(|| usual_settings(&info)),
            info,
            cluster,
            is_waiting,
            commands: commands.map_or(Ok(Vec::new()), |text| serde_json::from_str(&text))?,
            memory: permitted(memory, "MEMORY DOCTOR", &mut unasked)?.unwrap_or_default(),
            sizes: connection.read(&["MEMORY", "FORECAST"], Sizes::of_reply).ok(),
            unasked,
        })
    }

    /// A figure of INFO; 0 if there is none.
    fn figure(&self, name: &str) -> u64 {
        self.info.get(name).and_then(|value| value.parse().ok()).unwrap_or(0)
    }

    fn setting(&self, name: &str) -> &str {
        self.settings.get(name).map_or("", String::as_str)
    }
}

/// The answer, or `None` if the user has no right to this command, which is then noted.
fn permitted<T>(
    answer: Result<T, Failure>,
    command: &'static str,
    unasked: &mut Vec<&'static str>,
) -> Result<Option<T>, Failure> {
    match answer {
        Err(Failure::Refused(why)) if why.starts_with(NO_RIGHT) => {
            unasked.push(command);
            Ok(None)
        }
        other => other.map(Some),
    }
}

/// The settings of a node that does not tell them: the defaults, as far as INFO says nothing else.
fn usual_settings(info: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let defaults = redis_names::get(&Config::default(), &mut |_| true);
    let mut settings: BTreeMap<String, String> =
        defaults.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    settings.extend(info.get("maxmemory_policy").map(|it| ("maxmemory-policy".into(), it.clone())));
    settings
}

/// Everything that is wrong with a node.
fn diagnose(patient: &Patient) -> Vec<Finding> {
    let checks = [
        unjoined,
        unserved,
        nodes_down,
        certificate,
        full,
        clients,
        exposed,
        misplaced,
        fallback,
        hit_ratio,
        slow,
        waiting,
    ];
    let mut findings: Vec<Finding> = checks.iter().filter_map(|check| check(patient)).collect();
    let lines = patient.memory.lines().filter_map(|line| line.strip_prefix("* "));
    findings.extend(lines.map(|line| finding(Harm::Slight, line, "")));
    findings
}

fn finding(harm: Harm, what: impl Into<String>, cure: impl Into<String>) -> Finding {
    Finding { harm, what: what.into(), cure: cure.into() }
}

fn unjoined(patient: &Patient) -> Option<Finding> {
    patient.is_waiting.then(|| {
        finding(
            Harm::Severe,
            "The node has not found its cluster, and serves no keys.",
            "Its log says for whom it waits, and why. Check --peers or --join.",
        )
    })
}

fn unserved(patient: &Patient) -> Option<Finding> {
    let cluster = patient.cluster.as_ref().filter(|cluster| cluster.groups_unserved > 0)?;
    let percent = cluster.groups_unserved as f64 * 100.0 / cluster.groups as f64;
    Some(finding(
        Harm::Severe,
        format!("{percent:.1} % of the keys have no primary: requests for them wait, then fail."),
        "Start the nodes that are down: most nodes that have a key must be there to serve it.",
    ))
}

fn nodes_down(patient: &Patient) -> Option<Finding> {
    let nodes = patient.cluster.iter().flat_map(|cluster| &cluster.nodes);
    let down: Vec<&str> =
        nodes.filter(|node| node.state == "down").map(|node| node.name.as_str()).collect();
    let first = down.first()?;
    Some(finding(
        Harm::Severe,
        format!("Down: {}. The next failure may make keys unavailable.", down.join(", ")),
        format!("Start it again, or velodrome cluster forget {first} if it will not come back."),
    ))
}

fn certificate(patient: &Patient) -> Option<Finding> {
    let expires_s: u64 = patient.info.get("tls_certificate_expires")?.parse().ok()?;
    let now_s = patient.figure("server_time_usec") / 1_000_000;
    let days = expires_s.saturating_sub(now_s) / 86_400;
    let (harm, what) = match expires_s > now_s {
        true if days >= CERTIFICATE_DAYS_MIN => return None,
        true => (Harm::Serious, format!("The certificate for TLS ends in {days} days.")),
        false => (Harm::Severe, "The certificate for TLS has expired: clients refuse it.".into()),
    };
    Some(finding(harm, what, "Replace the files: the node reads them again by itself."))
}

fn full(patient: &Patient) -> Option<Finding> {
    let limit = patient.figure("maxmemory");
    let clients = patient.figure("mem_not_counted_for_evict");
    let used = patient.figure("used_memory").saturating_sub(clients);
    let refuses = patient.setting("maxmemory-policy") == "noeviction";
    (refuses && limit > 0 && used * 100 >= limit * NEAR_PERCENT).then(|| {
        finding(
            Harm::Severe,
            format!(
                "{} of {} are used, and nothing may be evicted: writes will be refused.",
                bytes(used),
                bytes(limit)
            ),
            "CONFIG SET maxmemory-policy allkeys-lru, or raise maxmemory.",
        )
    })
}

fn clients(patient: &Patient) -> Option<Finding> {
    let (now, most) = (patient.figure("connected_clients"), patient.figure("maxclients"));
    (most > 0 && now * 100 >= most * NEAR_PERCENT).then(|| {
        finding(
            Harm::Severe,
            format!("{} of {} connections are taken: more are refused.", number(now), number(most)),
            "CONFIG SET maxclients, or look for clients that open too many: velodrome top.",
        )
    })
}

fn exposed(patient: &Patient) -> Option<Finding> {
    let addresses = patient.setting("bind").split([' ', ',']).filter(|word| !word.is_empty());
    let is_open = |address: &str| !address.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    let open: Vec<&str> = addresses.filter(|address| is_open(address)).collect();
    let has_password =
        ["requirepass", "aclfile"].iter().any(|name| !patient.setting(name).is_empty());
    (!open.is_empty() && !has_password).then(|| {
        finding(
            Harm::Serious,
            format!("Whoever reaches {} can read and delete everything.", open.join(", ")),
            "Set VELODROME_REQUIREPASS, or bind to 127.0.0.1.",
        )
    })
}

fn misplaced(patient: &Patient) -> Option<Finding> {
    let cluster = patient.cluster.as_ref().filter(|cluster| cluster.groups_misplaced > 0)?;
    let percent = cluster.groups_misplaced as f64 * 100.0 / cluster.groups as f64;
    Some(finding(
        Harm::Serious,
        format!("{percent:.1} % of the keys lack a copy or are still to be moved."),
        "This mends itself while all nodes are up: velodrome cluster status shows how far it is.",
    ))
}

fn fallback(patient: &Patient) -> Option<Finding> {
    let why = patient.info.get("multiplexing_fallback")?;
    Some(finding(
        Harm::Serious,
        format!("The node uses epoll, which is slower than io_uring: {why}."),
        "velodrome tune check says what to allow.",
    ))
}

fn hit_ratio(patient: &Patient) -> Option<Finding> {
    let hits = patient.figure("keyspace_hits");
    let reads = hits + patient.figure("keyspace_misses");
    let wanted: f64 = patient.setting("alert-hit-ratio").parse().unwrap_or(0.0);
    let ratio = hits as f64 / reads.max(1) as f64;
    (reads >= CALLS_MIN && ratio < wanted).then(|| {
        let cure = match (patient.figure("evicted_keys"), &patient.sizes) {
            (0, _) => {
                "Nothing was evicted: look whether clients store what they miss, and for how long."
            }
            (_, Some(sizes)) => &format!("{} See velodrome top --sizes.", sizes.advice),
            (_, None) => "Items were evicted: more memory would keep more. CONFIG SET maxmemory.",
        };
        finding(Harm::Slight, format!("Only {:.1} % of reads find their key.", ratio * 100.0), cure)
    })
}

/// The alert's limit for latency in microseconds; `None` if it is turned off.
fn latency_us_max(patient: &Patient) -> Option<u64> {
    let ms: f64 = patient.setting("alert-p99-ms").parse().ok()?;
    (ms > 0.0).then_some((ms * 1000.0) as u64)
}

fn slow(patient: &Patient) -> Option<Finding> {
    let us_max = latency_us_max(patient)?;
    let is_slow = |command: &&CommandLatency| command.executed.is_some_and(|it| it.p99_us > us_max);
    // These ask every core for its figures, so their time is that of the busiest one.
    let only_asks = |name: &str| ["info", "gauges", "hotkeys", "memory|forecast"].contains(&name);
    let slow: Vec<String> = (patient.commands.iter().filter(is_slow))
        .filter(|command| !only_asks(&command.name))
        .map(|command| command.name.replace('|', " ").to_uppercase())
        .collect();
    (!slow.is_empty()).then(|| {
        finding(
            Harm::Serious,
            format!("Slow, and everybody else on the core waits meanwhile: {}.", slow.join(", ")),
            "SLOWLOG GET shows their arguments. SCAN spreads the work of KEYS.",
        )
    })
}

/// Commands that run fast but wait for long.
fn waiting(patient: &Patient) -> Option<Finding> {
    let us_max = latency_us_max(patient)?;
    let waits = |command: &&CommandLatency| {
        let (total, executed) = (command.total, command.executed);
        command.calls >= CALLS_MIN
            && total.is_some_and(|it| it.p99_us > us_max)
            && executed.is_some_and(|it| it.p99_us <= us_max)
    };
    let command = patient.commands.iter().filter(waits).max_by_key(|command| command.calls)?;
    let p99_us = command.total.map_or(0, |total| total.p99_us);
    Some(finding(
        Harm::Serious,
        format!(
            "One in a hundred {} takes {} ms or more, nearly all of it waiting for its core.",
            command.name.to_uppercase(),
            p99_us / 1000
        ),
        "velodrome top shows which cores are busy, and with what.",
    ))
}

fn json(findings: &[Finding], unasked: &[&str]) -> String {
    let told = serde_json::json!({ "findings": findings, "unasked": unasked });
    let text = serde_json::to_string_pretty(&told);
    format!("{}\n", text.expect("texts are JSON"))
}

fn report(findings: &[Finding], unasked: &[&str]) -> String {
    let has_colour = has_colour();
    let mut text = String::new();
    for Finding { harm, what, cure } in findings {
        let (word, colour) = match harm {
            Harm::Severe => ("SEVERE", 31),
            Harm::Serious => ("serious", 33),
            Harm::Slight => ("slight", 2),
        };
        let word = format!("{word:INDENT$}");
        text.push_str(&if has_colour { format!("\x1b[{colour}m{word}\x1b[0m") } else { word });
        let what = tuning::wrap(what, WIDTH - INDENT).join(&format!("\n{:INDENT$}", ""));
        text.push_str(&format!("{what}\n"));
        if !cure.is_empty() {
            // Not broken: it may be a command to copy.
            text.push_str(&format!("{:INDENT$}-> {cure}\n", ""));
        }
    }
    if findings.is_empty() {
        text.push_str("Nothing is wrong.\n");
    }
    if !unasked.is_empty() {
        let commands = unasked.join(", ");
        text.push_str(&format!("An admin would see more: this user has no right to {commands}.\n"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patient(info: &[(&str, &str)], settings: &[(&str, &str)]) -> Patient {
        let map = |pairs: &[(&str, &str)]| {
            pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect()
        };
        Patient { info: map(info), settings: map(settings), ..Patient::default() }
    }

    #[test]
    fn each_illness_is_found_alone() {
        let full =
            [("maxmemory", "1000"), ("used_memory", "990"), ("mem_not_counted_for_evict", "20")];
        let busy = [("connected_clients", "95"), ("maxclients", "100")];
        let missed = [("keyspace_hits", "500"), ("keyspace_misses", "700")];
        let epoll = [("multiplexing_fallback", "refused")];
        let date = |ends| [("server_time_usec", "86400000000"), ("tls_certificate_expires", ends)];
        type Pairs<'a> = &'a [(&'a str, &'a str)];
        let cases: [(Pairs<'_>, Pairs<'_>, &str); 12] = [
            (&full, &[("maxmemory-policy", "noeviction")], "970 B of 1.0 KiB"),
            (&full, &[("maxmemory-policy", "allkeys-lru")], ""),
            (&busy, &[], "95 of 100 connections"),
            (&[], &[("bind", "127.0.0.1 ::1")], ""),
            (&[], &[("bind", "127.0.0.1,10.0.0.1")], "Whoever reaches 10.0.0.1"),
            (&[], &[("bind", "10.0.0.1"), ("requirepass", "x")], ""),
            (&epoll, &[], "epoll"),
            (&missed, &[("alert-hit-ratio", "0.9")], "Only 41.7 %"),
            (&missed, &[("alert-hit-ratio", "0")], ""),
            (&date("86399"), &[], "has expired"),
            (&date("300000"), &[], "in 2 days"),
            (&date("9999999"), &[], ""),
        ];
        for (info, settings, expected) in cases {
            let found = diagnose(&patient(info, settings));
            match expected {
                "" => assert_eq!(found, []),
                part => assert!(found.len() == 1 && found[0].what.contains(part), "{found:?}"),
            }
        }
    }

    #[test]
    fn slow_and_waiting_commands_are_told_apart() {
        let mut patient = patient(&[], &[("alert-p99-ms", "5")]);
        let latency = |us| format!(r#"{{"p50Us":1,"p95Us":1,"p99Us":{us},"p999Us":{us}}}"#);
        let command = |name, total, executed| {
            let (total, executed) = (latency(total), latency(executed));
            let text = format!(
                r#"{{"name":"{name}","calls":5000,"failed":0,"total":{total},"executed":{executed},
                "totalMs":1}}"#
            );
            serde_json::from_str(&text).expect("a command")
        };
        patient.commands = vec![
            command("keys", 9000, 9000),
            command("get", 7000, 10),
            command("info", 9000, 9000),
        ];
        let found = diagnose(&patient);
        assert!(found.len() == 2 && found[0].what.ends_with("KEYS."), "{found:?}");
        assert!(found[1].what.starts_with("One in a hundred GET takes 7 ms"), "{found:?}");
    }

    #[test]
    fn lines_of_the_memory_doctor_are_findings() {
        let mut patient = patient(&[], &[]);
        patient.memory = "Nothing about this node's memory deserves attention.\n".into();
        assert_eq!(diagnose(&patient), []);
        patient.memory = "* One.\n* Two.\n".into();
        assert_eq!(diagnose(&patient).len(), 2);
        assert!(report(&diagnose(&patient), &[]).ends_with("slight    Two.\n"));
    }

    #[test]
    fn a_node_is_examined_as_far_as_the_user_has_the_rights() {
        let mut unasked = Vec::new();
        let refused = || Err(Failure::Refused("NOPERM this user has no permissions".into()));
        assert_eq!(permitted::<()>(refused(), "CONFIG GET", &mut unasked).unwrap(), None);
        assert_eq!(permitted(Ok(1), "INFO", &mut unasked).unwrap(), Some(1));
        assert!(report(&[], &unasked).contains("Nothing is wrong.\nAn admin would see more"));
        let full =
            [("maxmemory", "1000"), ("used_memory", "990"), ("maxmemory_policy", "noeviction")];
        let mut patient = patient(&full, &[]);
        patient.settings = usual_settings(&patient.info);
        assert_eq!(diagnose(&patient).len(), 1);
    }
}
