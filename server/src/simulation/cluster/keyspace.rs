//! FLUSHALL, KEYS and DBSIZE while groups fail over and migrate: the reply is complete, or an error.

use super::{Dialled, Historian, World};
use crate::simulation::seeds::each_seed;

const KEYS: usize = 150;

fn fill(world: &mut World<Historian>, client: Dialled) {
    let sets: Vec<String> = (0..KEYS).map(|key| format!("SET key:{key} old")).collect();
    assert_eq!(world.ask(client, &sets.join("\n")), ["+OK"; KEYS].join(" "));
}

#[test]
fn successful_flush_covers_the_keys_of_a_dead_node() {
    each_seed("flush in a failover", 5, |seed| {
        let mut world = World::<Historian>::formed(seed);
        let client = world.dial(0);
        fill(&mut world, client);
        (world.nodes[1], world.back_ms[1]) = (None, world.now_ms + 3_000);
        world.pass(seed % 5 * 40);
        assert!((0..5).any(|_| world.ask(client, "FLUSHALL") == "+OK"));
        world.pass(3_000);
        world.recover_and_check_copies();
        assert!((0..world.nodes.len()).all(|at| world.items(at).is_empty()));
    });
}

#[test]
fn keys_are_counted_once_during_failover_and_failback() {
    each_seed("counts in migrations", 4, |seed| {
        let mut world = World::<Historian>::formed(seed);
        let client = world.dial(0);
        fill(&mut world, client);
        (world.nodes[1], world.back_ms[1]) = (None, world.now_ms + 2_000);
        let (end_ms, mut complete) = (world.now_ms + 12_000, 0);
        for (request, expected) in [("DBSIZE", ':'), ("KEYS *", '*')].into_iter().cycle() {
            let reply = world.ask(client, request);
            let first = reply.split(' ').next().unwrap_or_default();
            if !["-UNCERTAIN", "-CLUSTERDOWN"].contains(&first) {
                assert_eq!(first, format!("{expected}{KEYS}"), "{request}");
                complete += 1;
            }
            if world.now_ms >= end_ms {
                break;
            }
        }
        assert!(complete > 5, "only {complete} requests succeeded");
    });
}
