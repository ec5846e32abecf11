//! Tests requests that are forwarded to another node, especially blocking commands.

use velodrome_control::features::Features;
use velodrome_net::{Chunk, Event as WireEvent};

use super::{Historian, World};
use crate::cluster::links::write_frame;
use crate::limits::PIECE_BYTES;
use crate::mail::argument_buffer::ArgumentBuffer;
use crate::mail::parcel::{Crossing, Parcel};
use crate::session::wire::Wire;
use crate::simulation::seeds::each_seed;

#[test]
fn commands_with_a_non_leading_key_are_routed_from_every_node() {
    each_seed("forwarded keys", 3, |seed| {
        let mut world = World::<Historian>::formed(seed);
        let entry = "*1 *2 $3 1-0 *2 $1 f $1 v";
        for number in 0..12 {
            let client = world.dial(number % world.nodes.len());
            let mut check = |request: &str, expected: &str| {
                let [request, expected] =
                    [request, expected].map(|text| text.replace('@', &format!("{number:x}")));
                assert_eq!(world.ask(client, &request), expected, "{request}");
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
        world.recover_and_check_copies();
    });
}

#[test]
fn a_script_may_declare_keys_of_several_shards_of_one_node() {
    let mut worlds = (0..).map(World::<Historian>::formed);
    let mut world = worlds.find(|world| world.shard_count > 1).expect("some have two shards");
    let routes = world.shards_of(0).next().expect("it has shards").routes.clone();
    let [one, other] = [0, 1].map(|shard| {
        let mut keys = (0..).map(|number| format!("key:{number}"));
        keys.find(|key| routes.core(velodrome_ring::slot(key.as_bytes())) == shard)
            .expect("every shard has groups")
    });
    let script = "redis.call('incr',KEYS[1]);return(redis.call('incr',KEYS[2]))";
    for at in 0..3 {
        let (client, request) = (world.dial(at), format!("EVAL \"{script}\" 2 {one} {other}"));
        assert_eq!(world.ask(client, &request), format!(":{}", at + 1));
    }
    world.recover_and_check_copies();
}

/// The last acknowledgement of an idle group may be a second old. A second write must not conclude
/// from it that the replicas are unreachable.
#[test]
fn back_to_back_writes_to_an_idle_group_reach_quorum() {
    each_seed("idle groups", 3, |seed| {
        let mut world = World::<Historian>::formed(seed);
        let (key, clients) = (world.key_at(0), [0; 2].map(|at| world.dial(at)));
        for quiet_ms in (940..1_000).step_by(4) {
            world.pass(quiet_ms);
            for client in clients {
                world.send(client, &format!("SET {key} 1"));
                world.pass(8);
            }
            assert_eq!(clients.map(|client| world.replies(client)), ["+OK", "+OK"]);
        }
    });
}

#[test]
fn late_wakeup_for_one_list_does_not_serve_a_pop_of_another() {
    each_seed("late wakeups", 5, |seed| {
        let mut world = World::<Historian>::formed(seed);
        let (jobs, empty) = (world.key_at(1), world.key_at(2));
        let (worker, pusher) = (world.dial(0), world.dial(1));
        // The job arrives at varying times around the first timeout.
        for delay_ms in (0..150).step_by(3) {
            world.send(worker, &format!("BLPOP {jobs} 0.08\nBLPOP {empty} 0.2"));
            world.pass(delay_ms);
            assert_eq!(world.ask(pusher, &format!("RPUSH {jobs} job")), ":1");
            let replies = world.replies(worker);
            assert!(replies.ends_with("*-1"), "{replies}");
            let left = if replies.contains("job") { ":0" } else { ":1" };
            assert_eq!(world.ask(pusher, &format!("DEL {jobs}")), left);
        }
    });
}

#[test]
fn blocked_clients_of_two_nodes_may_have_the_same_id() {
    let mut world = World::<Historian>::formed(1);
    let key = world.key_at(0);
    let workers = [1, 2].map(|at| world.dial(at));
    for worker in workers {
        let shard =
            world.shards_of(worker.at).nth(worker.shard).expect("the client's shard exists");
        shard.session(worker.conn).expect("the connection is open").id = 77;
        world.send(worker, &format!("BLPOP {key} 0"));
        world.pass(200);
    }
    let pusher = world.dial(0);
    assert_eq!(world.ask(pusher, &format!("RPUSH {key} a b")), ":2");
    let mut elements = workers.map(|worker| world.replies(worker).pop());
    elements.sort_unstable();
    assert_eq!(elements, [Some('a'), Some('b')]);
}

#[test]
fn blocked_client_of_a_dead_node_consumes_no_element() {
    let mut world = World::<Historian>::formed(1);
    let key = world.key_at(0);
    let [dead, next] = [1, 0].map(|at| world.dial(at));
    for worker in [dead, next] {
        world.send(worker, &format!("BLPOP {key} 0"));
        world.pass(200);
    }
    (world.nodes[1], world.back_ms[1]) = (None, u64::MAX);
    world.pass(10_000);
    let pusher = world.dial(2);
    assert_eq!(world.ask(pusher, &format!("RPUSH {key} a")), ":1");
    assert!(world.replies(next).ends_with("$1 a"));
}

#[test]
fn blocked_client_is_served_after_links_reconnect() {
    each_seed("relinked waiters", 3, |seed| {
        let mut world = World::<Historian>::formed(seed);
        let key = world.key_at(0);
        let (worker, pusher) = (world.dial(1), world.dial(0));
        world.send(worker, &format!("BLPOP {key} 0"));
        world.pass(200);
        world.links.iter_mut().for_each(|link| link.is_cut = true);
        world.pass(2_000);
        assert_eq!(world.ask(pusher, &format!("RPUSH {key} a")), ":1");
        assert!(world.replies(worker).ends_with("$1 a"));
    });
}

#[test]
fn command_unsupported_by_an_old_node_is_rejected_before_forwarding() {
    let mut world = World::<Historian>::with(1, false, PIECE_BYTES);
    (world.old, world.old_features) = (Some(1), Features::CLOCK);
    world.run_until("cluster formation", World::is_whole);
    world.pass(1_000);
    let (key, client) = (world.key_at(1), world.dial(0));
    let refusal = "-ERR 'rpush' needs a node that runs an older release";
    assert!(world.ask(client, &format!("RPUSH {key} a")).starts_with(refusal));
    let replies = world.ask(client, &format!("MULTI\nSET {key} 1\nRPUSH {key} a\nEXEC"));
    assert!(replies.starts_with(&format!("+OK +QUEUED +QUEUED {refusal}")), "{replies}");
    assert!(world.ask(client, &format!("BLPOP {key} 0")).starts_with("-ERR 'blpop' needs"));
    assert_eq!(world.ask(client, &format!("SETNX {key} 2")), ":1");
}

#[test]
fn command_of_a_newer_release_gets_an_error_and_keeps_the_link_open() {
    let mut world = World::<Historian>::formed(1);
    let client = world.dial(0);
    let session = world.shards_of(0).nth(client.shard).and_then(|it| it.session(client.conn));
    let caller = session.expect("the connection is open").caller();
    let (mut parcel, mut args) = (Parcel::default(), ArgumentBuffer::default());
    args.push([&b"JSON.SET"[..], b"k"].into_iter());
    let args = parcel.args.push_received(args.all());
    parcel.push_request(
        client.conn,
        caller,
        Crossing { spec: None, place: 9, args, slot: 0, heavy: false },
    );
    let end = &world.links[0].ends[1];
    let (at, shard, conn) = (end.member.node.0 as usize - 1, end.shard, end.conn);
    let mut frame = Vec::new();
    write_frame(&mut frame, shard as u16, 0, |out| parcel.write(out));
    let turn = &mut world.nodes[at].as_mut().expect("the node is running").shards.turns[shard];
    turn.wire.take(conn, usize::MAX);
    turn.wire.events.push_back(WireEvent::Received { conn, bytes: Chunk::copied(&frame) });
    turn.turn();
    assert!(!turn.wire.has_hung_up(conn));
    let sent = turn.wire.take(conn, usize::MAX);
    assert!(String::from_utf8_lossy(&sent).contains("-ERR this command involves a node"));
}
