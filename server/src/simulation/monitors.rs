//! Tests that monitoring clients see the commands of all shards.

use rand::rngs::SmallRng;

use super::actor::{Actor, Argv, Reply, argv};
use super::node::{Node, SimConfig, key_on};
use super::seeds::each_seed;

/// Sends its requests together and records the replies.
#[derive(Default)]
struct RecordingClient {
    to_send: Vec<String>,
    received: Vec<Reply>,
    /// Number of expected replies. A monitor may get fewer, with a notice of how many were dropped.
    expected_count: usize,
}

impl RecordingClient {
    fn new(requests: &[String], expected_count: usize) -> Self {
        Self { to_send: requests.to_vec(), received: Vec::new(), expected_count }
    }

    /// The commands that MONITOR showed, without time and client.
    fn monitored(&self) -> Vec<&str> {
        let lines = self.received.iter().skip(1).map(|reply| match reply {
            Reply::Simple(line) => line.split_once("] ").expect("a client in brackets").1,
            other => panic!("expected a MONITOR line: {other:?}"),
        });
        lines.collect()
    }
}

impl Actor for RecordingClient {
    fn next_requests(&mut self, _: &mut SmallRng, _: u64) -> Option<Vec<Argv>> {
        let requests = std::mem::take(&mut self.to_send);
        (!requests.is_empty()).then(|| requests.iter().map(|text| argv(text)).collect())
    }

    fn on_reply(&mut self, reply: Reply, _: u64) {
        self.received.push(reply);
    }

    fn on_disconnect(&mut self, _: u64) {}

    fn has_all_replies(&self) -> bool {
        self.received.len() >= self.expected_count
    }
}

/// The commands of one client, and the lines that MONITOR shows for them.
fn workload(name: usize) -> (Vec<String>, Vec<String>) {
    let [one, other] = [0, 1].map(|n| key_on(4, (name + n) % 4, &format!("seen{name}")));
    let pairs = [
        (format!("SET {one} 1"), Some(format!(r#""SET" "{one}" "1""#))),
        (format!("RENAME {one} {other}"), Some(format!(r#""RENAME" "{one}" "{other}""#))),
        ("CLIENT LIST".into(), None),
        (format!("AUTH secret{name}"), Some(r#""AUTH" "(redacted)""#.into())),
        ("GET".into(), None),
        ("MULTI".into(), Some(r#""MULTI""#.into())),
        (format!("GET {one}"), None),
        (format!("INCR {other}"), None),
        ("EXEC".into(), Some(format!(r#""GET" "{one}""#))),
    ];
    let (sent, monitored): (Vec<_>, Vec<_>) = pairs.into_iter().unzip();
    let mut monitored: Vec<String> = monitored.into_iter().flatten().collect();
    monitored.extend([format!(r#""INCR" "{other}""#), r#""EXEC""#.into()]);
    // GET without a key comes before MULTI, so it does not abort the transaction.
    (sent, monitored)
}

#[test]
fn every_command_is_shown_once_and_in_its_clients_order() {
    each_seed("monitors", 200, |seed| {
        let mut node = Node::new(seed, SimConfig::default());
        (0..2).for_each(|_| node.connect(RecordingClient::new(&["MONITOR".into()], 1)));
        node.run_clients();
        let workload: Vec<_> = (0..4).map(workload).collect();
        let all: usize = workload.iter().map(|(_, monitored)| monitored.len()).sum();
        workload.iter().for_each(|(sent, _)| node.connect(RecordingClient::new(sent, sent.len())));
        node.clients[..2].iter_mut().for_each(|monitor| monitor.actor.expected_count = 1 + all);
        node.run_clients();
        for monitor in &node.clients[..2] {
            let monitored = monitor.actor.monitored();
            assert_eq!(monitored.len(), all, "{monitored:?}");
            for (_, expected) in &workload {
                let mut left = monitored.iter();
                let missing = expected.iter().find(|line| !left.any(|monitored| monitored == line));
                assert!(
                    missing.is_none(),
                    "{missing:?} is missing or out of order in {monitored:?}"
                );
            }
        }
        node.run();
    });
}

#[test]
fn slow_monitor_is_notified_of_dropped_commands() {
    let mut notice_total = 0;
    let count = 60;
    for seed in 0..40 {
        // With this weight a monitor may leave only a few bytes unread.
        let mut node = Node::new(seed, SimConfig { unread_weight: 8192, ..SimConfig::default() });
        node.connect(RecordingClient::new(&["MONITOR".into()], 1));
        node.run_clients();
        for _ in 0..2 {
            let pings: Vec<String> = (0..count / 2).map(|n| format!("PING {n}")).collect();
            node.connect(RecordingClient::new(&pings, pings.len()));
            node.run_clients();
        }
        // A monitor that has caught up sees the next command, and how many it missed.
        (0..5).for_each(|_| node.round());
        let last: &[String] = &["ECHO end".into()];
        node.connect(RecordingClient::new(last, 1));
        node.run_clients();
        (0..5).for_each(|_| node.round());
        let monitored = node.clients[0].actor.monitored();
        let missing = monitored.iter().filter_map(|line| {
            let line = line.strip_prefix("\"(")?;
            line.strip_suffix(" commands are not shown)\"")?.parse::<usize>().ok()
        });
        let notices = missing.clone().count();
        let missing = missing.sum::<usize>();
        assert_eq!(monitored.len() - notices + missing, count + 1, "{monitored:?}");
        assert_eq!(monitored.last(), Some(&r#""ECHO" "end""#));
        notice_total += notices;
        node.run();
    }
    assert!(notice_total > 0);
}
