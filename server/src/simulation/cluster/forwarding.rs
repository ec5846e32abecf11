//! Tests requests that are forwarded to another node, especially blocking commands.

use velodrome_ids::{ShardId, Slot};
use velodrome_net::{Chunk, Event as WireEvent};
use velodrome_protocol::resp::ArgumentBuffer;
use velodrome_ring::cluster::Change;

use super::validated_reads::three_nodes;
use super::{HistoryClient, SimCluster};
use crate::cluster::links::write_frame;
use crate::limits::{CHUNK_BYTES, LINK_CORK_BYTES_MAX};
use crate::mail::batch::{ForwardedRequest, MessageBatch};
use crate::session::wire::Wire;
use crate::simulation::seeds::each_seed;

#[test]
fn commands_with_a_non_leading_key_are_routed_from_every_node() {
    each_seed("forwarded keys", 3, |seed| {
        let mut sim = SimCluster::<HistoryClient>::formed(seed);
        let entry = "*1 *2 $3 1-0 *2 $1 f $1 v";
        for number in 0..12 {
            let client = sim.connect_to(number % sim.nodes.len());
            let mut check = |request: &str, expected: &str| {
                let [request, expected] =
                    [request, expected].map(|text| text.replace('@', &format!("{number:x}")));
                assert_eq!(sim.request(client, &request), expected, "{request}");
            };
            check("RPUSH l@ a b c\nZADD z@ 1 a\nGEOADD g@ 1 1 a", ":3 :1 :1");
            check("XADD x@ 1-0 f v\nXGROUP CREATE x@ g 0", "$3 1-0 +OK");
            check("BLPOP l@ 1\nBRPOP l@ 1", "*2 $2 l@ $1 a *2 $2 l@ $1 c");
            check("MULTI\nBLPOP l@ 1\nEXEC", "+OK +QUEUED *1 *2 $2 l@ $1 b");
            check("BZPOPMIN z@ 1", "*3 $2 z@ $1 a $1 1");
            check("GEORADIUS g@ 1 1 5 km", "*1 $1 a");
            check("XREAD STREAMS x@ 0", &format!("*1 *2 $2 x@ {entry}"));
            check("XREADGROUP GROUP g c STREAMS x@ >", &format!("*1 *2 $2 x@ {entry}"));
        }
        sim.recover_and_check_replicas();
    });
}

/// `@n` is a key of node n, and the clients are on node 0.
#[test]
fn only_requests_wait_for_the_next_turn_and_only_while_clients_keep_sending() {
    let mut sim = SimCluster::<HistoryClient>::with_size(1, false, CHUNK_BYTES, 3..=3, 1..=1);
    sim.has_separate_logs = false;
    sim.run_until("cluster formation", SimCluster::is_fully_replicated);
    let keys = [0, 1, 2].map(|at| sim.key_on_node(at));
    let long_write = format!("SET @1 {}", "x".repeat(LINK_CORK_BYTES_MAX / 2));
    // For each turn, how many clients send the request, and whether it then waits.
    let cases: [(&str, &[(usize, bool)]); 6] = [
        ("GET @1", &[(2, true), (0, false)]),
        ("GET @1", &[(1, false)]),
        ("GET @1", &[(2, true), (2, true), (2, false), (2, true)]),
        ("MGET @1 @2", &[(2, true), (0, false)]),
        ("SET @0 replicated\nGET @1", &[(2, false)]),
        (&long_write, &[(2, false)]),
    ];
    for (number, (request, turns)) in cases.into_iter().enumerate() {
        let request =
            (0..3).fold(request.to_owned(), |it, at| it.replace(&format!("@{at}"), &keys[at]));
        let mut clients = Vec::new();
        sim.advance_time(500);
        // Whatever is due at this time leaves first.
        sim.turn(0, 0);
        for &(count, waits) in turns {
            for _ in 0..count {
                let client = sim.connect_to(0);
                sim.send(client, &request);
                clients.push(client);
            }
            let turn = &mut sim.nodes[0].as_mut().expect("it runs").shards.turns[0];
            turn.turn();
            assert_eq!(turn.shard.env.links.has_corked(), waits, "case {number}");
            assert!(!waits || turn.has_work(), "the shard would sleep");
        }
        for client in clients {
            assert!(!sim.replies(client).starts_with('-'), "case {number}");
        }
    }
}

#[test]
fn a_script_may_declare_keys_of_several_shards_of_one_node() {
    let mut sims = (0..).map(SimCluster::<HistoryClient>::formed);
    let mut sim = sims.find(|sim| sim.shard_count > 1).expect("some have two shards");
    let routes = sim.shards_of(0).next().expect("it has shards").env.routes.clone();
    let [one, other] = [0, 1].map(ShardId::new).map(|shard| {
        let mut keys = (0..).map(|number| format!("key:{number}"));
        keys.find(|key| routes.shard_of(velodrome_ring::key_slot(key.as_bytes())) == shard)
            .expect("every shard has groups")
    });
    let script = "redis.call('incr',KEYS[1]);return(redis.call('incr',KEYS[2]))";
    for at in 0..3 {
        let client = sim.connect_to(at);
        let request = format!("EVAL \"{script}\" 2 {one} {other}");
        assert_eq!(sim.request(client, &request), format!(":{}", at + 1));
    }
    sim.recover_and_check_replicas();
}

/// The last acknowledgement of an idle group may be a second old. A second write must not conclude
/// from it that the replicas are unreachable.
#[test]
fn back_to_back_writes_to_an_idle_group_reach_quorum() {
    each_seed("idle groups", 3, |seed| {
        let mut sim = SimCluster::<HistoryClient>::formed(seed);
        let key = sim.key_on_node(0);
        let clients = [0; 2].map(|at| sim.connect_to(at));
        for idle_ms in (940..1_000).step_by(4) {
            sim.advance_time(idle_ms);
            for client in clients {
                sim.send(client, &format!("SET {key} 1"));
                sim.advance_time(8);
            }
            assert_eq!(clients.map(|client| sim.replies(client)), ["+OK", "+OK"]);
        }
    });
}

#[test]
fn late_wakeup_for_one_list_does_not_serve_a_pop_of_another() {
    each_seed("late wakeups", 3, |seed| {
        let mut sim = SimCluster::<HistoryClient>::formed(seed);
        let jobs = sim.key_on_node(1);
        let empty = sim.key_on_node(2);
        let worker = sim.connect_to(0);
        let pusher = sim.connect_to(1);
        // The job arrives at varying times around the first timeout.
        for delay_ms in (0..150).step_by(3) {
            sim.send(worker, &format!("BLPOP {jobs} 0.08\nBLPOP {empty} 0.2"));
            sim.advance_time(delay_ms);
            assert_eq!(sim.request(pusher, &format!("RPUSH {jobs} job")), ":1");
            let replies = sim.replies(worker);
            assert!(replies.ends_with("*-1"), "{replies}");
            let left = if replies.contains("job") { ":0" } else { ":1" };
            assert_eq!(sim.request(pusher, &format!("DEL {jobs}")), left);
        }
    });
}

#[test]
fn blocked_clients_of_two_nodes_may_have_the_same_id() {
    let mut sim = SimCluster::<HistoryClient>::formed(1);
    let key = sim.key_on_node(0);
    let workers = [1, 2].map(|at| sim.connect_to(at));
    for worker in workers {
        let shard =
            sim.shards_of(worker.node_index).nth(worker.shard).expect("the client's shard exists");
        shard.worker.session(worker.conn).expect("the connection is open").set_id(77);
        sim.send(worker, &format!("BLPOP {key} 0"));
        sim.advance_time(200);
    }
    let pusher = sim.connect_to(0);
    assert_eq!(sim.request(pusher, &format!("RPUSH {key} a b")), ":2");
    let mut elements = workers.map(|worker| sim.replies(worker).pop());
    elements.sort_unstable();
    assert_eq!(elements, [Some('a'), Some('b')]);
}

#[test]
fn blocked_client_of_a_dead_node_consumes_no_element() {
    let mut sim = SimCluster::<HistoryClient>::formed(1);
    let key = sim.key_on_node(0);
    let [dead, next] = [1, 0].map(|at| sim.connect_to(at));
    for worker in [dead, next] {
        sim.send(worker, &format!("BLPOP {key} 0"));
        sim.advance_time(200);
    }
    (sim.nodes[1], sim.restart_at_ms[1]) = (None, u64::MAX);
    sim.advance_time(10_000);
    let pusher = sim.connect_to(2);
    assert_eq!(sim.request(pusher, &format!("RPUSH {key} a")), ":1");
    assert!(sim.replies(next).ends_with("$1 a"));
}

#[test]
fn blocked_client_is_served_after_links_reconnect() {
    each_seed("relinked waiters", 3, |seed| {
        let mut sim = SimCluster::<HistoryClient>::formed(seed);
        let key = sim.key_on_node(0);
        let worker = sim.connect_to(1);
        let pusher = sim.connect_to(0);
        sim.send(worker, &format!("BLPOP {key} 0"));
        sim.advance_time(200);
        sim.links.iter_mut().for_each(|link| link.is_cut = true);
        sim.advance_time(2_000);
        assert_eq!(sim.request(pusher, &format!("RPUSH {key} a")), ":1");
        assert!(sim.replies(worker).ends_with("$1 a"));
    });
}

#[test]
fn command_of_a_newer_release_gets_an_error_and_keeps_the_link_open() {
    let mut sim = SimCluster::<HistoryClient>::formed(1);
    let client = sim.connect_to(0);
    let session = sim.shards_of(0).nth(client.shard).and_then(|it| it.worker.session(client.conn));
    let caller = session.expect("the connection is open").caller();
    let mut batch = MessageBatch::default();
    let mut args = ArgumentBuffer::default();
    args.push([&b"TS.ADD"[..], b"k"].into_iter());
    let args = batch.args.push_received(args.all());
    batch.push_request(
        client.conn,
        caller,
        ForwardedRequest {
            offset: 0,
            core: None,
            spec: None,
            reply_index: 9,
            args,
            slot: Slot::FIRST,
            is_large: false,
        },
    );
    let end = &sim.links[0].ends[1];
    let at = end.member.node.0 as usize - 1;
    let shard = end.shard;
    let conn = end.conn;
    let mut frame = Vec::new();
    write_frame(&mut frame, ShardId::from_index(shard), ShardId::FIRST, |out| batch.write(out));
    let turn = &mut sim.nodes[at].as_mut().expect("the node is running").shards.turns[shard];
    turn.wire.take(conn, usize::MAX);
    turn.wire.events.push_back(WireEvent::Received { conn, bytes: Chunk::copied(&frame) });
    turn.turn();
    assert!(!turn.wire.has_hung_up(conn));
    let sent = turn.wire.take(conn, usize::MAX);
    assert!(String::from_utf8_lossy(&sent).contains("-ERR this command involves a node"));
}

/// These commands take no locks across nodes. `@n` is a key of node n, and the clients are on node 0.
#[test]
fn commands_at_level_one_wait_for_the_routes_of_a_key_that_has_moved() {
    let cases = [
        ("MGET @0 @1 @2", "*3 $3 old $3 old $3 old"),
        ("EXISTS @0 @1 @2", ":3"),
        ("TOUCH @0 @1 @2", ":3"),
        ("LCS @0 @1", "$3 old"),
        ("XREAD STREAMS {@0}none {@1}none 0 0", "*-1"),
        ("WATCH @0 @1 @2", "+OK"),
        ("WATCH @1", "+OK"),
        ("MSET {@0}set a {@1}set b\nMGET {@0}set {@1}set", "+OK *2 $1 a $1 b"),
        ("DEL {@0}deleted {@1}deleted {@2}deleted", ":3"),
    ];
    each_seed("old routes", 2, |seed| {
        let (mut sim, named) = three_nodes(seed);
        let clients = cases.map(|_| sim.connect_to(0));
        let fixtures = named("MSET {@0}deleted a {@1}deleted b {@2}deleted c");
        assert_eq!(sim.request(clients[0], &fixtures), "+OK");
        for client in clients {
            assert_eq!(sim.request(client, "CLIENT CONSISTENCY ONE"), "+OK");
        }
        let member = sim.nodes[1].as_ref().expect("it runs").member;
        sim.commit(Change::Yield { member, is_yielding: true });
        // Node 0 learns of the handover a second after the requests have begun.
        let updates = &mut sim.nodes[0].as_mut().expect("it runs").cluster_updates;
        updates.back_mut().expect("it has just been committed").0 = sim.now_ms + 4_000;
        sim.advance_time(3_000);
        assert_ne!(sim.primary_of(&named("@1")), 1);
        for (client, (requests, _)) in clients.into_iter().zip(cases) {
            sim.send(client, &named(requests));
        }
        assert_eq!(clients.map(|client| sim.replies(client)), cases.map(|(_, replies)| replies));
    });
}
