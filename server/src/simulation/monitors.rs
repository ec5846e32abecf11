//! Tests that monitoring clients see the commands of all shards.

use rand::rngs::SmallRng;

use super::actor::{Actor, Answer, Words, words};
use super::node::{Node, Weather, key_on};
use super::seeds::each_seed;

/// Sends its requests together and records the replies.
#[derive(Default)]
struct Guest {
    to_say: Vec<String>,
    heard: Vec<Answer>,
    /// Number of expected replies. A monitor may get fewer, with a notice of how many were dropped.
    awaited: usize,
}

impl Guest {
    fn new(requests: &[String], awaited: usize) -> Self {
        Self { to_say: requests.to_vec(), heard: Vec::new(), awaited }
    }

    /// The commands that MONITOR showed, without time and client.
    fn shown(&self) -> Vec<&str> {
        let lines = self.heard.iter().skip(1).map(|answer| match answer {
            Answer::Simple(line) => line.split_once("] ").expect("a client in brackets").1,
            other => panic!("expected a MONITOR line: {other:?}"),
        });
        lines.collect()
    }
}

impl Actor for Guest {
    fn speak(&mut self, _: &mut SmallRng, _: u64) -> Option<Vec<Words>> {
        let requests = std::mem::take(&mut self.to_say);
        (!requests.is_empty()).then(|| requests.iter().map(|text| words(text)).collect())
    }

    fn hear(&mut self, answer: Answer, _: u64) {
        self.heard.push(answer);
    }

    fn cut_off(&mut self, _: u64) {}

    fn satisfied(&self) -> bool {
        self.heard.len() >= self.awaited
    }
}

/// The commands of one client, and the lines that MONITOR shows for them.
fn doings(name: usize) -> (Vec<String>, Vec<String>) {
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
    let (said, shown): (Vec<_>, Vec<_>) = pairs.into_iter().unzip();
    let mut shown: Vec<String> = shown.into_iter().flatten().collect();
    shown.extend([format!(r#""INCR" "{other}""#), r#""EXEC""#.into()]);
    // GET without a key comes before MULTI, so it does not abort the transaction.
    (said, shown)
}

#[test]
fn every_command_is_shown_once_and_in_its_clients_order() {
    each_seed("monitors", 200, |seed| {
        let mut node = Node::new(seed, Weather::default());
        (0..2).for_each(|_| node.connect(Guest::new(&["MONITOR".into()], 1)));
        node.work();
        let doings: Vec<_> = (0..4).map(doings).collect();
        let all: usize = doings.iter().map(|(_, shown)| shown.len()).sum();
        doings.iter().for_each(|(said, _)| node.connect(Guest::new(said, said.len())));
        node.clients[..2].iter_mut().for_each(|monitor| monitor.actor.awaited = 1 + all);
        node.work();
        for monitor in &node.clients[..2] {
            let shown = monitor.actor.shown();
            assert_eq!(shown.len(), all, "{shown:?}");
            for (_, expected) in &doings {
                let mut left = shown.iter();
                let missing = expected.iter().find(|line| !left.any(|shown| shown == line));
                assert!(missing.is_none(), "{missing:?} is missing or out of order in {shown:?}");
            }
        }
        node.run();
    });
}

#[test]
fn slow_monitor_is_notified_of_dropped_commands() {
    let (mut told, count) = (0, 60);
    for seed in 0..40 {
        // With this weight a monitor may leave only a few bytes unread.
        let mut node = Node::new(seed, Weather { weight: 8192, ..Weather::default() });
        node.connect(Guest::new(&["MONITOR".into()], 1));
        node.work();
        for _ in 0..2 {
            let pings: Vec<String> = (0..count / 2).map(|n| format!("PING {n}")).collect();
            node.connect(Guest::new(&pings, pings.len()));
            node.work();
        }
        // A monitor that has caught up sees the next command, and how many it missed.
        (0..5).for_each(|_| node.round());
        let last: &[String] = &["ECHO end".into()];
        node.connect(Guest::new(last, 1));
        node.work();
        (0..5).for_each(|_| node.round());
        let shown = node.clients[0].actor.shown();
        let missing = shown.iter().filter_map(|line| {
            let line = line.strip_prefix("\"(")?;
            line.strip_suffix(" commands are not shown)\"")?.parse::<usize>().ok()
        });
        let (notes, missing) = (missing.clone().count(), missing.sum::<usize>());
        assert_eq!(shown.len() - notes + missing, count + 1, "{shown:?}");
        assert_eq!(shown.last(), Some(&r#""ECHO" "end""#));
        told += notes;
        node.run();
    }
    assert!(told > 0);
}
