//! Transactions and reads of several shards that clients of other nodes send to the sole primary.

use super::shared_log::{COUNT_TWICE, Sim, cluster};

const SHARDS: usize = 4;

fn cross_shard_commands(sim: &mut Sim, at: usize) -> u64 {
    sim.shards_of(at).map(|shard| shard.env.metrics.cross_shard_commands).sum()
}

fn has_transactions(sim: &mut Sim) -> bool {
    (0..3).any(|at| sim.shards_of(at).any(|shard| shard.worker.transactions().len() > 0))
}

#[test]
fn they_need_no_coordinator_and_no_other_shard() {
    for seed in 0..4 {
        let (mut sim, primary) = cluster(seed, SHARDS);
        let client = sim.connect_to((primary + 1) % 3);
        for (requests, reply) in [
            ("MULTI\nINCR a\nEXPIRE a 60\nEXEC", "*2 :1 :1"),
            (r#"EVAL "return redis.call('INCR',KEYS[1])" 1 b"#, ":1"),
            ("MGET a b c", "*3 $1 1 $1 1 $-1"),
            ("EXISTS c b a", ":2"),
        ] {
            sim.send(client, requests);
            for _ in 0..50 {
                sim.step();
                assert!(!has_transactions(&mut sim), "{requests}");
            }
            assert!(sim.replies(client).ends_with(reply), "{requests}");
        }
        assert_eq!(cross_shard_commands(&mut sim, primary), 0);
    }
}

#[test]
fn they_keep_the_order_of_their_pipelines_beside_other_clients() {
    let round = r#"INCR a
        EVAL "return redis.call('INCR',KEYS[1])" 1 b
        MULTI
        INCR c
        EXEC
        MGET a b c
    "#;
    for seed in 0..4 {
        let (mut sim, primary) = cluster(seed, SHARDS);
        let clients: [_; 12] = std::array::from_fn(|at| sim.connect_to((primary + at) % 3));
        for (db, client) in clients.iter().enumerate() {
            sim.send(*client, &format!("SELECT {db}\n{}", round.repeat(9)));
        }
        let replies = |n| format!(" :{n} :{n} +OK +QUEUED *1 :{n} *3 $1 {n} $1 {n} $1 {n}");
        let expected = format!("+OK{}", (1..=9).map(replies).collect::<String>());
        clients.into_iter().for_each(|client| assert_eq!(sim.replies(client), expected));
    }
}

/// A repeated request goes to the shard of its first key, whose store the link's end may borrow.
#[test]
fn they_may_be_for_another_shard_than_the_end_of_their_link() {
    let (mut sim, primary) = cluster(0, SHARDS);
    let client = sim.connect_to((primary + 1) % 3);
    for count in 1..=9 {
        let links = sim.shards_of(client.node_index).flat_map(|shard| &mut shard.env.links.all);
        links.for_each(|link| link.number += 1);
        let replies = sim.request(client, &format!("{COUNT_TWICE}\nMGET a b c d"));
        assert!(replies.ends_with(&format!("*4 $1 {count} $1 {count} $-1 $-1")), "{replies}");
    }
}

#[test]
fn a_read_is_repeated_when_the_primary_dies() {
    for seed in 0..4 {
        let (mut sim, primary) = cluster(seed, SHARDS);
        let clients = [1, 2].map(|offset| sim.connect_to((primary + offset) % 3));
        assert_eq!(sim.request(clients[0], "MSET a 1 b 2 c 3"), "+OK");
        sim.nodes[primary].as_mut().expect("the node is running").paused_until_ms = u64::MAX;
        clients.into_iter().for_each(|client| sim.send(client, "MGET a b c"));
        clients.into_iter().for_each(|client| assert_eq!(sim.replies(client), "*3 $1 1 $1 2 $1 3"));
    }
}
