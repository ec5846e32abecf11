//! Requests that clients of other nodes send to the sole primary.

use velodrome_protocol::command::find;
use velodrome_ring::cluster::Change;

use super::shared_log::{COUNT_TWICE, Sim, atomic_commits, cluster, cluster_with};
use crate::shard::worker::clients::ClientPause;
use crate::simulation::node::Siblings;
use crate::simulation::seeds::all_seeds;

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
        sim.siblings = Siblings::Idle;
        let client = sim.connect_to((primary + 1) % 3);
        for (requests, reply) in [
            ("MULTI\nINCR a\nEXPIRE a 60\nEXEC", "*2 :1 :1"),
            (r#"EVAL "return redis.call('INCR',KEYS[1])" 1 b"#, ":1"),
            ("MGET a b c", "*3 $1 1 $1 1 $-1"),
            ("EXISTS c b a", ":2"),
            ("MSET c 1 d 2", "+OK"),
            ("RENAME d e", "+OK"),
            ("MULTI\nGET a\nGET e\nEXEC", "*2 $1 1 $1 2"),
            (r#"EVAL "return redis.call('DEL','a','b')" 0"#, ":2"),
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

#[test]
fn no_option_of_their_client_makes_them_atomic_commits() {
    let (mut sim, primary) = cluster(0, SHARDS);
    let script = r#"EVAL "redis.call('INCR',KEYS[1]) return redis.call('INCR','b')" 1 a"#;
    let queued = format!("MULTI\n{script}\nPUBLISH c m\nPING\nEXEC");
    for option in ["PING", "CLIENT TRACKING ON", "CLIENT CONSISTENCY all", "WATCH c d"] {
        let client = sim.connect_to((primary + 1) % 3);
        for (requests, reply) in [
            ("MSET a 1 b 1", "+OK"),
            (COUNT_TWICE, ":2 :2"),
            (script, ":3"),
            (&queued, "*3 :4 :0 +PONG"),
        ] {
            let replies = sim.request(client, &format!("{option}\n{requests}"));
            assert!(replies.ends_with(reply), "{option}, {requests}: {replies}");
        }
        assert!((0..3).all(|at| atomic_commits(&mut sim, at) == 0), "{option}");
    }
}

#[test]
fn their_calls_and_errors_count_only_on_the_node_of_their_client() {
    let (mut sim, primary) = cluster(0, SHARDS);
    let client = sim.connect_to((primary + 1) % 3);
    sim.request(client, &format!("SET a text\nINCR a\n{COUNT_TWICE}"));
    let incr = usize::from(find(b"incr").unwrap().id);
    for at in 0..3 {
        let calls = sim.shards_of(at).map(|shard| &shard.env.metrics.calls);
        let counts =
            calls.fold((0, 0), |sum, it| (sum.0 + it.called[incr], sum.1 + it.failed[incr]));
        assert_eq!(counts, if at == client.node_index { (3, 2) } else { (0, 0) });
    }
}

#[test]
fn they_wait_in_order_while_the_primary_delays_writes() {
    for seed in 0..4 {
        let (mut sim, primary) = cluster(seed, SHARDS);
        let [writer, scripter, reader] = [1, 2, 1].map(|it| sim.connect_to((primary + it) % 3));
        // Longer than a request waits for a primary.
        let pause_ms =
            sim.shards_of(primary).map(|it| it.env.node_state.retry_timeout_ms()).max().unwrap()
                + 1000;
        for shard in sim.shards_of(primary) {
            let until_ms = shard.env.ctx.now_ms + pause_ms;
            shard.worker.clients_mut().pause = ClientPause { until_ms, writes_only: true };
        }
        sim.send(writer, "INCR c\nGET c\nINCR c\nGET c");
        sim.send(scripter, COUNT_TWICE);
        sim.advance_time(pause_ms - 500);
        assert_eq!(sim.request(reader, "EXISTS a b c"), ":0");
        assert_eq!(sim.replies(writer), ":1 $1 1 :2 $1 2");
        assert!(sim.replies(scripter).ends_with("*2 :1 :1"));
    }
}

#[test]
fn they_commit_once_if_they_publish_with_locks_on_the_node_of_their_client() {
    let script =
        r#"EVAL "for i=1,12 do redis.call('INCR',i) end return redis.call('PUBLISH','c','m')" 1 a"#;
    for set_up in [Sim::bring_primaries_together, |_: &mut Sim| {}] {
        let (mut sim, primary) = cluster_with(0, SHARDS, set_up);
        let [client, subscriber] = [(); 2].map(|()| sim.connect_to((primary + 1) % 3));
        sim.request(subscriber, "HELLO 3\nSUBSCRIBE c");
        assert_eq!(sim.request(client, script), ":1");
        for key in 1..=12 {
            assert_eq!(sim.request(client, &format!("GET {key}")), "$1 1");
        }
        let replies = sim.request(client, "MULTI\nINCR a\nDBSIZE\nPUBLISH c m\nEXEC");
        assert!(replies.ends_with("*3 :1 :13 :1"), "{replies}");
    }
}

#[test]
fn they_run_once_and_without_errors_through_handovers() {
    const ROUNDS: usize = 12;
    let writes = [
        r#"EVAL "redis.call('INCR','a@') return redis.call('INCR','b@')" 0"#,
        r#"EVAL "redis.call('INCR',KEYS[1]) return redis.call('INCR',KEYS[2])" 2 a@ b@"#,
        "MULTI\nINCR a@\nINCR b@\nEXEC",
        "INCR a@\nDBSIZE\nINCR b@\nKEYS none",
    ];
    all_seeds("fences through handovers", 2, |seed| {
        let (mut sim, _) = cluster(seed, 3);
        sim.delay_ms_max = 3 + seed % 4 * 10;
        let clients: [_; 12] = std::array::from_fn(|at| sim.connect_to(at % 3));
        for count in [ROUNDS, 2 * ROUNDS] {
            for (at, client) in clients.iter().enumerate() {
                let write = writes[at / 3].replace('@', &at.to_string());
                sim.send(*client, &[&*write; ROUNDS].join("\n"));
            }
            sim.advance_time(seed % 50);
            let old = sim.primary_of("a");
            let member = sim.nodes[old].as_ref().expect("the node is running").member;
            sim.commit(Change::Yield { member, is_yielding: true });
            for (at, client) in clients.iter().enumerate() {
                let replies = sim.replies(*client);
                assert!(!replies.contains('-'), "{replies}");
                let counts = sim.request(*client, &format!("INCRBY a{at} 0\nINCRBY b{at} 0"));
                assert_eq!(counts, format!(":{count} :{count}"));
            }
            sim.run_until("the handover", |sim| sim.primary_of("a") != old);
        }
    });
}
