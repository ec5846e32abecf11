//! Notifications, pub/sub messages, MONITOR, the slow log and command statistics under contention.
//!
//! The commands are chosen so that their side effects do not depend on the order in which they run.

use std::collections::BTreeMap;

use rand::RngExt;
use rand::rngs::SmallRng;

use super::each_node;
use super::keys::{Keys, Placement, declare, pick, pick_two};
use super::node::Node;
use super::request::{Request, Step};
use crate::simulation::actor::Reply;

const CLIENTS: usize = 4;
const REQUESTS_PER_CLIENT: usize = 3;
/// The slow log truncates long arguments, so only this much of each is compared.
const COMPARED_BYTES: usize = 100;
/// Long enough for every shard to publish its statistics.
const PUBLISH_WAIT_MS: u64 = 1_100;
/// The commands with which the test observes the node.
const OBSERVING_COMMANDS: [&str; 5] = ["CONFIG", "SLOWLOG", "INFO", "MONITOR", "PSUBSCRIBE"];

/// One or two commands that always succeed. Scripts that restart must not reveal that they have
/// undone the creation of `fresh`.
fn commands(keys: &Keys, fresh: &str, rng: &mut SmallRng) -> Vec<String> {
    let [a, b] = pick_two(&keys.strings, rng);
    let [from, to] = pick_two(&keys.lists, rng);
    let [one, other] = pick_two(&keys.sets, rng);
    match rng.random_range(0..10) {
        0 | 1 => vec![format!("INCR {a}")],
        2 => vec![format!("MSET {a} 1 {b} 2")],
        3 => vec![format!("MGET {a} {b}")],
        4 => vec![format!("PUBLISH news {}", rng.random::<u32>())],
        5 => vec![format!("SET {fresh} 1")],
        6 => vec![format!("SET {fresh} 1"), format!("DEL {fresh}")],
        7 => vec![format!("SET {fresh} 1"), format!("RENAME {fresh} {a}")],
        8 => vec![format!("RPUSH {from} x"), format!("LMOVE {from} {to} LEFT RIGHT")],
        _ => vec![format!("SUNIONSTORE {fresh} {one} {other}")],
    }
}

fn requests(keys: &Keys, fresh: &str, rng: &mut SmallRng) -> Vec<Request> {
    let count = rng.random_range(1..=3);
    let commands: Vec<_> = (0..count).flat_map(|_| commands(keys, fresh, rng)).collect();
    if rng.random_ratio(2, 5) {
        let requests = commands.into_iter().map(Request::from).collect();
        return if rng.random() { vec![Request::Exec(requests)] } else { requests };
    }
    let declared = declare(&commands, rng);
    let mut steps: Vec<_> = commands.into_iter().map(Step::Call).collect();
    if rng.random_ratio(1, 12) {
        steps.insert(1, Step::Spin);
    }
    let script = Request::Script { declared, steps };
    vec![if rng.random_ratio(1, 6) { Request::Exec(vec![script]) } else { script }]
}

/// The commands that the scripts of a request call.
fn script_calls(request: &Request) -> Vec<String> {
    match request {
        Request::Command(_) => Vec::new(),
        Request::Script { steps, .. } => steps.iter().filter_map(Step::command).cloned().collect(),
        Request::Exec(requests) => requests.iter().flat_map(script_calls).collect(),
    }
}

/// The channel and payload of each message that a command causes.
fn messages_of(command: &str) -> Vec<String> {
    let event = |name: &str, key: &str| format!("__keyevent@0__:{name} {key}");
    match command.split(' ').collect::<Vec<_>>()[..] {
        ["PUBLISH", channel, payload] => vec![format!("{channel} {payload}")],
        ["INCR", key] => vec![event("incrby", key)],
        ["SET", key, _] => vec![event("set", key)],
        ["MSET", a, _, b, _] => vec![event("set", a), event("set", b)],
        ["DEL", key] => vec![event("del", key)],
        ["RENAME", from, to] => vec![event("rename_from", from), event("rename_to", to)],
        ["RPUSH", key, _] => vec![event("rpush", key)],
        ["LMOVE", from, to, ..] => vec![event("lpop", from), event("rpush", to)],
        ["SUNIONSTORE", key, ..] => vec![event("sunionstore", key)],
        ["MGET" | "MULTI" | "EXEC" | "EVAL", ..] => Vec::new(),
        _ => unreachable!("the side effects of {command} are unknown"),
    }
}

fn line_of(args: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let truncate = |arg: &str| arg[..arg.len().min(COMPARED_BYTES)].to_owned();
    args.into_iter().map(|arg| truncate(arg.as_ref())).collect::<Vec<_>>().join(" ")
}

fn name_of(line: &str) -> &str {
    line.split([' ', '|']).next().unwrap_or(line)
}

fn text(reply: &Reply) -> &str {
    let (Reply::Bulk(text) | Reply::Simple(text)) = reply else { panic!("{reply} is no text") };
    text
}

fn elements(reply: &Reply) -> &[Reply] {
    let Reply::Array(elements) = reply else { panic!("{reply} is no array") };
    elements
}

fn parse_message(message: &Reply) -> String {
    line_of(elements(message)[2..].iter().map(text))
}

/// The command in a MONITOR line, after `lua` if a script called it.
fn parse_monitor_line(line: &Reply) -> String {
    let (origin, quoted) = text(line).split_once("] ").expect("a client in brackets");
    let command = line_of(quoted.trim_matches('"').split("\" \""));
    if origin.ends_with(" lua") { format!("lua {command}") } else { command }
}

fn parse_slow_log(log: &Reply) -> Vec<String> {
    let command = |entry| line_of(elements(&elements(entry)[3]).iter().map(text));
    elements(log).iter().map(command).collect()
}

/// The name of each command, once for each call.
fn parse_command_stats(info: &Reply) -> Vec<String> {
    let calls = |line: &str| {
        let (name, fields) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
        Some(vec![name.to_uppercase(); fields.split(',').next()?.parse().expect("a count")])
    };
    text(info).lines().filter_map(calls).flatten().collect()
}

/// Describes how `found` differs from all of `required` plus any of `optional`, as multisets.
fn compare(source: &str, found: &[String], required: &[String], optional: &[String]) -> String {
    let mut counts: BTreeMap<&str, [usize; 3]> = BTreeMap::new();
    for (column, lines) in [found, required, optional].into_iter().enumerate() {
        lines.iter().for_each(|line| counts.entry(line).or_default()[column] += 1);
    }
    counts.retain(|line, [found, required, optional]| {
        !OBSERVING_COMMANDS.contains(&name_of(line))
            && !(*required..=*required + *optional).contains(found)
    });
    let describe = |(line, [found, required, _]): (&str, [usize; 3])| {
        format!("{source}: {found} instead of {required} times: {line}\n")
    };
    counts.into_iter().map(describe).collect()
}

/// Turns on all side effects, and returns a subscriber and perhaps a monitor. With one, no store is lent.
fn observe(node: &mut Node, keys: &Keys) -> (usize, Option<usize>) {
    // Lists and sets never become empty, which would add a `del` event.
    let lists = keys.lists.iter().map(|key| format!("RPUSH {key} x"));
    let sets = keys.sets.iter().map(|key| format!("SADD {key} x"));
    node.query(&lists.chain(sets).collect::<Vec<_>>());
    node.query(&[
        "CONFIG SET notify-keyspace-events EA slowlog-log-slower-than 0 slowlog-max-len 1000",
        "CONFIG RESETSTAT",
        "SLOWLOG RESET",
    ]);
    let is_monitored: bool = node.rng.random();
    (node.run_client(&["PSUBSCRIBE *"]), is_monitored.then(|| node.run_client(&["MONITOR"])))
}

/// Compares the side effects with the requests. Returns the differences.
fn differences(
    node: &mut Node,
    requests: &[Request],
    (subscriber, monitor): (usize, Option<usize>),
) -> String {
    let sent = requests.iter().flat_map(Request::encode);
    let sent: Vec<_> =
        sent.map(|argv| line_of(argv.iter().map(|it| String::from_utf8_lossy(it)))).collect();
    let called: Vec<_> = requests.iter().flat_map(script_calls).collect();
    let all = || sent.iter().chain(&called);

    let messages: Vec<_> = node.client(subscriber).messages().iter().map(parse_message).collect();
    let caused: Vec<_> = all().flat_map(|command| messages_of(command)).collect();
    let monitored: Option<Vec<_>> =
        monitor.map(|it| node.client(it).messages().iter().map(parse_monitor_line).collect());
    let by_scripts = called.iter().map(|command| format!("lua {command}"));
    let shown: Vec<_> = sent.iter().cloned().chain(by_scripts).collect();

    let replies = node.query(&["SLOWLOG GET 1000", "INFO commandstats"]);
    let names: Vec<_> = all().map(|command| name_of(command).to_owned()).collect();
    // The slow log may list a transaction and a script's calls besides what they are part of.
    let (execs, logged): (Vec<_>, Vec<_>) = sent.iter().cloned().partition(|line| line == "EXEC");
    [
        compare("pub/sub", &messages, &caused, &[]),
        monitored.map_or_else(String::new, |lines| compare("MONITOR", &lines, &shown, &[])),
        compare("slow log", &parse_slow_log(&replies[0]), &logged, &[execs, called].concat()),
        compare("commandstats", &parse_command_stats(&replies[1]), &names, &[]),
    ]
    .concat()
}

#[test]
pub(super) fn side_effects_happen_once() {
    each_node("side effects", 400, |node| {
        let placement = Placement::new(node);
        let keys = Keys::new(&placement, "", &mut node.rng);
        let observers = observe(node, &keys);
        let mut all = Vec::new();
        let mut clients = Vec::new();
        for client in 0..CLIENTS {
            let rng = &mut node.rng;
            let generate = |n| requests(&keys, &placement.key(&format!("f{client}{n}"), rng), rng);
            let requests: Vec<_> = (0..REQUESTS_PER_CLIENT).flat_map(generate).collect();
            all.extend_from_slice(&requests);
            let shard = placement.client_shard(rng);
            let pipeline_max = *pick(&[1, 4], rng);
            clients.push(node.connect(shard, requests, pipeline_max));
        }
        node.run();
        node.advance_time(PUBLISH_WAIT_MS);
        node.settle();
        let differences = differences(node, &all, observers);
        assert!(differences.is_empty(), "{differences}on {}", node.describe(&clients));
    });
}
