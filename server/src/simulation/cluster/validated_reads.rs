//! Reads without locks, while writes fall between their rounds.

use std::panic::catch_unwind;

use super::*;
use crate::planted::{Bug, PLANTED};

/// The link that stalls, what a client of node 1 writes meanwhile, and the values that a reader on node 0
/// must never see. `@n` is a key of node n, and the reader sends `MGET @1 @2 @0`.
type Race = ((usize, usize), &'static [&'static str], &'static str);

const RACES: [(Bug, Race); 4] = [
    (Bug::VersionUnderLock, ((1, 2), &["MSET @1 new @2 new"], "new old old")),
    (Bug::EarlyValidation, ((0, 2), &["SET @1 new", "SET @0 new"], "old old new")),
    (Bug::EarlyOwnRead, ((0, 2), &["SET @0 new", "SET @2 new"], "old new old")),
    (Bug::YoungValues, ((0, 2), &["SET @1 new", "SET @2 new", "MGET @1 @2"], "old new old")),
];

/// Three nodes, and a function that replaces `@n` with a key of node n. All three keys are `old`.
pub(super) fn three_nodes(seed: u64) -> (SimCluster<HistoryClient>, impl Fn(&str) -> String) {
    let mut sim = SimCluster::<HistoryClient>::with_size(seed, false, CHUNK_BYTES, 3..=3, 1..=2);
    sim.has_separate_logs = false;
    sim.run_until("cluster formation", SimCluster::is_fully_replicated);
    let keys = [0, 1, 2].map(|at| sim.key_on_node(at));
    let named = move |text: &str| {
        (0..3).fold(text.to_owned(), |it, at| it.replace(&format!("@{at}"), &keys[at]))
    };
    let writer = sim.connect_to(1);
    assert_eq!(sim.request(writer, &named("MSET @0 old @1 old @2 old")), "+OK");
    sim.advance_time(500);
    (sim, named)
}

fn run(seed: u64, ((one, other), writes, torn): Race) {
    let (mut sim, named) = three_nodes(seed);
    let reader = sim.connect_to(0);
    let writer = sim.connect_to(1);
    if seed.is_multiple_of(2) {
        // From now on, the values have an age.
        sim.request(reader, &named("MGET @0 @1 @2"));
        sim.advance_time(2_000);
    }
    sim.partitions = vec![raft::pair(one, other)];
    let mut requests: Vec<_> = writes.iter().map(|it| (writer, *it)).collect();
    // The request that needs the stalled link goes first.
    requests.insert(one, (reader, "MGET @1 @2 @0"));
    for (client, request) in requests {
        sim.send(client, &named(request));
        sim.advance_time(100);
    }
    sim.partitions.clear();
    let values = sim.replies(reader).replace(" $3", "");
    assert!(values.starts_with("*3 ") && !values.ends_with(torn), "{values}");
}

#[test]
fn the_values_were_current_at_one_moment() {
    each_seed("validated reads", 3, |seed| RACES.into_iter().for_each(|(_, race)| run(seed, race)));
}

/// The link to node 1 stalls once that has answered, so a validation would wait for it.
#[test]
fn only_values_that_have_changed_since_the_last_read_are_validated() {
    each_seed("reads in one round", 2, |seed| {
        let (mut sim, named) = three_nodes(seed);
        let reader = sim.connect_to(0);
        for (change, is_validated) in [
            ("PING", true),
            ("PING", false),
            ("SET @1 old PX 5000", true),
            ("PING", false),
            ("FLUSHALL", true),
        ] {
            sim.request(reader, &named(change));
            sim.advance_time(1_000);
            sim.partitions = vec![raft::pair(0, 2)];
            sim.send(reader, &named("EXISTS @0 @1 @2"));
            sim.advance_time(100);
            sim.partitions = vec![raft::pair(0, 1)];
            sim.advance_time(200);
            let early = sim.wire_of(reader).take(reader.conn, usize::MAX);
            assert_eq!(early.is_empty(), is_validated, "after {change}");
            sim.partitions.clear();
            if is_validated {
                sim.replies(reader);
            }
        }
    });
}

/// The reader must not see an expiry without a write that came before it.
#[test]
fn a_key_that_expires_during_a_read_is_validated() {
    each_seed("expiry during a read", 2, |seed| {
        let (mut sim, named) = three_nodes(seed);
        let reader = sim.connect_to(0);
        let writer = sim.connect_to(1);
        sim.request(writer, &named("PEXPIRE @2 2400"));
        sim.request(reader, &named("MGET @1 @2"));
        let ttl_ms: u64 = sim.request(writer, &named("PTTL @2"))[1..].parse().expect("a TTL");
        sim.advance_time(ttl_ms - 400);
        sim.partitions = vec![raft::pair(0, 2)];
        sim.send(reader, &named("MGET @1 @2"));
        sim.advance_time(100);
        sim.request(writer, &named("SET @1 new"));
        assert_eq!(sim.request(writer, &named("GET @2")), "$3 old");
        sim.advance_time(350);
        sim.partitions.clear();
        assert_eq!(sim.replies(reader), "*2 $3 new $-1");
    });
}

#[test]
fn planted_bugs_are_found() {
    for (bug, race) in RACES {
        PLANTED.set(Some(bug));
        let found = (0..10).find(|seed| catch_unwind(|| run(*seed, race)).is_err());
        PLANTED.set(None);
        assert!(found.is_some(), "no seed has found {bug:?}");
    }
}
