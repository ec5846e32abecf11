//! Subscribers learn of a write in the shared log only once a quorum has it.

use velodrome_config::EventClasses;
use velodrome_net::{Chunk, Event};
use velodrome_ring::replication::WAIT_MS_MAX;

use super::shared_log::{Sim, cluster, depose, forbid_shortcuts, isolate, send_in_vain};
use super::{CONTROL_MS, TestConn};

/// Each write, and the payloads of its messages.
const WRITES: [(&str, &str); 5] = [
    ("SET a 1", "set"),
    ("MSET a 1 b 1", "set set"),
    ("MULTI\nSET a 1\nPUBLISH news done\nEXEC", "set done"),
    ("MULTI\nSET a 1\nPUBLISH news done\nINCR b\nEXEC", "set done incrby"),
    (r#"EVAL "redis.call('INCR','a') redis.call('PUBLISH','news','done')" 1 a"#, "incrby done"),
];

/// A cluster with keyspace notifications, and its primary.
fn notifying(seed: u64, shards: usize) -> (Sim, usize) {
    let (mut sim, primary) = cluster(seed, shards);
    for shard in sim.shards_of(primary) {
        shard.env.config.keyspace_events = EventClasses::parse("KA").unwrap();
        shard.store.consumers_mut().events.classes = shard.env.config.keyspace_events;
        shard.store.consumers_mut().refresh_listeners();
    }
    (sim, primary)
}

/// The same, with a subscriber there and on another node.
fn subscribed(seed: u64, shards: usize) -> (Sim, usize, [TestConn; 2]) {
    let (mut sim, primary) = notifying(seed, shards);
    let subscribers = [primary, (primary + 1) % 3].map(|at| {
        let client = sim.connect_to(at);
        let bytes = Chunk::copied(b"PSUBSCRIBE [_n]*\n");
        sim.wire_of(client).events.push_back(Event::Received { conn: client.conn, bytes });
        sim.advance_time(CONTROL_MS);
        assert!(sim.wire_of(client).take(client.conn, usize::MAX).ends_with(b":1\r\n"));
        client
    });
    (sim, primary, subscribers)
}

/// The payloads that a subscriber has received since the last call.
fn received(sim: &mut Sim, subscriber: TestConn) -> String {
    let bytes = sim.wire_of(subscriber).take(subscriber.conn, usize::MAX);
    String::from_utf8(bytes).unwrap().lines().skip(8).step_by(9).collect::<Vec<_>>().join(" ")
}

#[test]
fn messages_wait_for_the_quorum_and_keep_their_order() {
    for (seed, shards) in (0..).zip([1, 4, 4, 1, 4, 4]) {
        let (mut sim, primary, [local, remote]) = subscribed(seed, shards);
        if seed >= 3 {
            forbid_shortcuts(&mut sim, primary);
        }
        for (write, payloads) in WRITES {
            let [writer, publisher] = [(); 2].map(|()| sim.connect_to(primary));
            isolate(&mut sim, primary);
            send_in_vain(&mut sim, writer, write);
            sim.advance_time(CONTROL_MS / 5);
            send_in_vain(&mut sim, publisher, "PUBLISH news later");
            assert_eq!(received(&mut sim, local), "", "{write}, seed {seed}");
            sim.partitions.clear();
            assert_eq!(sim.replies(publisher), ":2");
            sim.advance_time(CONTROL_MS);
            assert_eq!(received(&mut sim, local), format!("{payloads} later"));
            // Between nodes, only the messages of one publisher have an order.
            let all = format!("{} ", received(&mut sim, remote));
            let (before, after) = all.split_once("later ").unwrap();
            assert_eq!([before, after].concat().trim(), payloads);
        }
    }
}

#[test]
fn a_subscription_keeps_its_place_in_a_pipeline() {
    const PIPELINES: [(&str, bool); 3] = [
        ("SET a 1\nSUBSCRIBE __keyspace@0__:a\n", false),
        ("SUBSCRIBE x\nSUBSCRIBE __keyspace@0__:b\nSET b 1\n", true),
        ("SET c 1\nUNSUBSCRIBE __keyspace@0__:c\n", true),
    ];
    for seed in 0..12 {
        let (mut sim, primary) = notifying(seed, [1, 4][seed as usize % 2]);
        let client = sim.connect_to((primary + seed as usize % 3) % 3);
        let mut exchange = |requests: &str| {
            let bytes = Chunk::copied(requests.as_bytes());
            sim.wire_of(client).events.push_back(Event::Received { conn: client.conn, bytes });
            sim.advance_time(CONTROL_MS);
            String::from_utf8(sim.wire_of(client).take(client.conn, usize::MAX)).unwrap()
        };
        exchange("HELLO 3\nSUBSCRIBE __keyspace@0__:c\n");
        for (requests, is_notified) in PIPELINES {
            let replies = exchange(requests);
            assert!(replies.contains("+OK"), "seed {seed}: {replies}");
            assert_eq!(
                replies.contains("message"),
                is_notified,
                "seed {seed}: {requests}{replies}"
            );
        }
    }
}

#[test]
fn a_write_that_a_failover_loses_disconnects_the_receivers_of_its_messages() {
    for (seed, (write, _)) in (0..).zip(WRITES) {
        let (mut sim, primary, subscribers) = subscribed(seed, 2);
        let [writer, reader] = [(); 2].map(|()| sim.connect_to(primary));
        isolate(&mut sim, primary);
        send_in_vain(&mut sim, writer, write);
        depose(&mut sim, primary);
        sim.recover_and_check_replicas();
        assert_eq!(sim.request(reader, "EXISTS a\nPUBLISH news later"), ":0 :0");
        sim.advance_time(CONTROL_MS);
        assert_eq!(subscribers.map(|it| received(&mut sim, it)), [""; 2], "{write}");
    }
}

#[test]
fn publish_works_without_a_quorum_and_a_write_that_lasts_is_announced_late() {
    let (mut sim, primary, [local, _]) = subscribed(0, 2);
    let [writer, publisher] = [(); 2].map(|()| sim.connect_to(primary));
    for at in [1, 2].map(|it| (primary + it) % 3) {
        sim.nodes[at].as_mut().unwrap().paused_until_ms = sim.now_ms + 2 * WAIT_MS_MAX;
    }
    send_in_vain(&mut sim, writer, "SET a 1");
    assert_eq!(sim.request(publisher, "PUBLISH news later"), ":2");
    assert_eq!(received(&mut sim, local), "later");
    sim.recover_and_check_replicas();
    assert_eq!(received(&mut sim, local), "set");
}
