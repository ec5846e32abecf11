//! Reads without locks, while writes fall between their rounds.

use std::panic::catch_unwind;

use super::*;
use crate::planted::{Bug, PLANTED};

/// The link that stalls, what a client of node 1 writes meanwhile, and the values that a reader on node 0
/// must never see. `@n` is a key of node n, and the reader sends `MGET @1 @2 @0`.
type Race = ((usize, usize), &'static [&'static str], &'static str);

const RACES: [(Bug, Race); 3] = [
    (Bug::VersionUnderLock, ((1, 2), &["MSET @1 new @2 new"], "new old old")),
    (Bug::EarlyValidation, ((0, 2), &["SET @1 new", "SET @0 new"], "old old new")),
    (Bug::EarlyOwnRead, ((0, 2), &["SET @0 new", "SET @2 new"], "old new old")),
];

fn run(seed: u64, ((one, other), writes, torn): Race) {
    let mut sim = SimCluster::<HistoryClient>::with_size(seed, false, CHUNK_BYTES, 3..=3, 1..=2);
    sim.old_node = None;
    sim.run_until("cluster formation", SimCluster::is_fully_replicated);
    let keys = [0, 1, 2].map(|at| sim.key_on_node(at));
    let named = |text: &str| {
        (0..3).fold(text.to_owned(), |it, at| it.replace(&format!("@{at}"), &keys[at]))
    };
    let (reader, writer) = (sim.connect_to(0), sim.connect_to(1));
    assert_eq!(sim.request(writer, &named("MSET @0 old @1 old @2 old")), "+OK");
    sim.advance_time(500);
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

#[test]
fn planted_bugs_are_found() {
    for (bug, race) in RACES {
        PLANTED.set(Some(bug));
        let found = (0..10).find(|seed| catch_unwind(|| run(*seed, race)).is_err());
        PLANTED.set(None);
        assert!(found.is_some(), "no seed has found {bug:?}");
    }
}
