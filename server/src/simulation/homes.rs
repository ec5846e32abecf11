//! Scripts that wait for stores in their home, turn by turn.

use std::panic::catch_unwind;

use velodrome_net::{Chunk, ConnId, Event};

use super::node::{Shards, SimConfig, key_on};
use super::wire::SimulatedWire;
use crate::limits::STORE_PATIENCE_MS;
use crate::mail::batch::Scope;
use crate::node::turn::Turn;
use crate::planted::{Bug, PLANTED};
use crate::session::Profile;

/// The shards of the scripts' client, of their first key, and of the key that they make up.
const CLIENT: usize = 0;
const HOME: usize = 1;
const OTHER: usize = 2;
const SHARDS: usize = 3;
/// Enough turns of each shard for any request here.
const ROUNDS: usize = 20;

/// A node on which borrowing is paused, so that only the head of a store queue borrows.
struct Node {
    turns: Vec<Turn<SimulatedWire>>,
    connections: u32,
    /// A shard that has its store, and does not run.
    preempted: Option<usize>,
}

impl Node {
    fn new() -> Self {
        let mut turns = Shards::new(1, &SimConfig { shards: SHARDS, ..SimConfig::default() }).turns;
        turns[0].shard.loans.set_paused(true);
        turns.iter_mut().for_each(|turn| turn.wire = SimulatedWire::new(1));
        let mut node = Self { turns, connections: 0, preempted: None };
        node.run();
        node
    }

    fn connect(&mut self) -> ConnId {
        self.connections += 1;
        let conn = ConnId::new(1, self.connections);
        let turn = &mut self.turns[CLIENT];
        turn.wire.open(conn);
        turn.shard.worker.open(&turn.shard.env, conn, Profile::default(), Scope::Cluster);
        conn
    }

    /// Sends a request, and returns what its client has received when the node is idle.
    fn request(&mut self, conn: ConnId, text: &str) -> String {
        let bytes = Chunk::copied(format!("{text}\r\n").as_bytes());
        self.turns[CLIENT].wire.events.push_back(Event::Received { conn, bytes });
        self.replies(conn)
    }

    fn replies(&mut self, conn: ConnId) -> String {
        self.run();
        let bytes = self.turns[CLIENT].wire.take(conn, usize::MAX);
        String::from_utf8(bytes).unwrap().trim_end().replace("\r\n", " ")
    }

    fn run(&mut self) {
        for shard in (0..ROUNDS * SHARDS).map(|turn| turn % SHARDS) {
            let turn = &mut self.turns[shard];
            assert!(turn.shard.reclaim_store(), "a loan ends with its turn");
            if self.preempted != Some(shard) {
                turn.turn();
                turn.lend_store();
            }
        }
    }

    fn preempt(&mut self, shard: usize) {
        assert!(self.turns[shard].shard.reclaim_store());
        self.preempted = Some(shard);
    }

    fn coordinators(&self) -> usize {
        self.turns.iter().map(|turn| turn.shard.worker.transactions().len()).sum()
    }

    fn is_waiting_at_home(&self) -> bool {
        !self.turns[HOME].shard.env.mail.store_queue.is_empty() && self.coordinators() == 0
    }
}

fn key(shard: usize) -> String {
    key_on(SHARDS, shard, "k")
}

/// A script that increments its declared key, and then calls `command` with a key on another shard.
fn script(command: &str) -> String {
    let calls = format!("redis.call('incr', KEYS[1]) return redis.call('{command}', ARGV[1])");
    format!("EVAL \"{calls}\" 1 {} {}", key(HOME), key(OTHER))
}

#[test]
fn scripts_wait_without_locks_and_run_once_in_their_order() {
    let node = &mut Node::new();
    let clients = [(); 3].map(|()| node.connect());
    node.preempt(OTHER);
    let pipeline = format!("{}\r\nGET {}", script("incr"), key(HOME));
    assert_eq!(clients.map(|it| node.request(it, &pipeline)), ["", "", ""]);
    assert!(node.is_waiting_at_home());
    node.preempted = None;
    assert_eq!(clients.map(|it| node.replies(it)), [":1 $1 3", ":2 $1 3", ":3 $1 3"]);
}

#[test]
fn a_script_that_gets_no_store_takes_locks_and_the_next_waits_for_them() {
    let node = &mut Node::new();
    let clients = [(); 2].map(|()| node.connect());
    node.preempt(OTHER);
    assert_eq!(clients.map(|it| node.request(it, &script("incr"))), ["", ""]);
    node.turns[HOME].wire.set_time(STORE_PATIENCE_MS * 1_000_000, true);
    node.run();
    assert_eq!(node.coordinators(), 1);
    node.preempted = None;
    assert_eq!(clients.map(|it| node.replies(it)), [":1", ":2"]);
}

#[test]
fn a_waiting_script_does_not_run_during_a_pause() {
    let node = &mut Node::new();
    let [client, operator] = [(); 2].map(|()| node.connect());
    node.preempt(OTHER);
    assert_eq!(node.request(client, &script("incr")), "");
    assert_eq!(node.request(operator, "CLIENT PAUSE 10000 WRITE"), "");
    node.preempted = None;
    assert_eq!(node.replies(operator), "+OK");
    assert_eq!(node.request(operator, &format!("GET {}", key(HOME))), "$-1");
    assert_eq!(node.request(operator, "CLIENT UNPAUSE"), "+OK");
    assert_eq!(node.replies(client), ":1");
}

#[test]
fn a_script_that_ignores_a_pause_is_found() {
    PLANTED.set(Some(Bug::UnpausedScript));
    let outcome = catch_unwind(a_waiting_script_does_not_run_during_a_pause);
    PLANTED.set(None);
    assert!(outcome.is_err());
}

#[test]
fn a_script_at_home_has_the_permissions_of_its_client() {
    let node = &mut Node::new();
    let [client, operator] = [(); 2].map(|()| node.connect());
    let user = format!("ACL SETUSER worker on nopass +@all ~{} ~{}", key(HOME), key(OTHER));
    assert_eq!(node.request(operator, &user), "+OK");
    assert_eq!(node.request(client, "AUTH worker any\r\nCLIENT SETNAME mailer"), "+OK +OK");
    let denied = format!("EVAL \"redis.call('get', 'secret')\" 2 {} {}", key(HOME), key(OTHER));
    let reply = node.request(client, &denied);
    assert!(reply.starts_with("-ERR The user executing the script can't access"), "{reply}");
    let log = node.request(operator, "ACL LOG");
    assert!(log.contains("secret") && log.contains("name=mailer"), "{log}");
}

#[test]
fn a_script_at_home_tracks_the_keys_of_borrowed_stores_for_its_client() {
    let node = &mut Node::new();
    let [client, writer] = [(); 2].map(|()| node.connect());
    assert!(node.request(client, "HELLO 3\r\nCLIENT TRACKING ON").ends_with("+OK"));
    assert_eq!(node.request(client, &script("strlen")), ":0");
    assert_eq!(node.request(writer, &format!("SET {} v", key(OTHER))), "+OK");
    let pushed = node.replies(client);
    assert!(pushed.contains("invalidate") && pushed.ends_with(&key(OTHER)), "{pushed}");
}
