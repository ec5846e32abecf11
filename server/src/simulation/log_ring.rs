//! The ring of the node's log on a standalone node: preempted writers, a full ring and a full disk.

use std::panic::catch_unwind;

use velodrome_config::FsyncPolicy;
use velodrome_net::{Chunk, ConnId, Event};
use velodrome_storage::writer::Writer;

use super::disk::{Fault, SimulatedDisk};
use super::node::{Shards, SimConfig, key_on};
use super::wire::SimulatedWire;
use crate::durability::aof::threads::AofThreads;
use crate::limits::LOG_RING_LINES;
use crate::mail::batch::Scope;
use crate::node::turn::Turn;
use crate::planted::{Bug, PLANTED};
use crate::session::Profile;

const SHARDS: usize = 2;
/// Enough for any request here.
const ROUNDS: usize = 4;
const FILE_BYTES_MAX: u64 = 1 << 20;

/// A node with `appendfsync everysec`, whose clients write keys of their own shards.
struct Node {
    turns: Vec<Turn<SimulatedWire>>,
    disk: SimulatedDisk,
    thread: AofThreads<SimulatedDisk>,
    client_count: u32,
}

type Client = (usize, ConnId);

impl Node {
    fn new() -> Self {
        let sim_config = SimConfig { shards: SHARDS, has_aof: true, ..SimConfig::default() };
        let mut turns = Shards::new(0, &sim_config).turns;
        let disk = SimulatedDisk::default();
        turns.iter_mut().for_each(|turn| turn.wire = SimulatedWire::new(1));
        let aof = turns[0].shard.env.node_state.aof.clone().expect("the AOF is on");
        aof.set_fsync_policy(FsyncPolicy::EverySec);
        let thread = AofThreads::new(aof, Writer::new(disk.clone(), 1, 1, FILE_BYTES_MAX), || 0);
        let mut node = Self { turns, disk, thread, client_count: 0 };
        // The AOF thread creates the file.
        let client = node.write(0);
        node.settle();
        assert_eq!(node.reply(client), "+OK");
        node
    }

    /// Has a new client send a write, and runs one turn of its shard.
    fn write(&mut self, at: usize) -> Client {
        let conn = ConnId::new(1, self.client_count);
        let Turn { wire, shard, .. } = &mut self.turns[at];
        self.client_count += 1;
        wire.open(conn);
        shard.worker.open(&shard.env, conn, Profile::default(), Scope::Cluster);
        let request = format!("SET {} 1\r\n", key_on(SHARDS, at, "key"));
        wire.events.push_back(Event::Received { conn, bytes: Chunk::copied(request.as_bytes()) });
        self.turns[at].turn();
        (at, conn)
    }

    /// Runs the AOF thread, and the shards that have work or have been woken by another.
    fn settle(&mut self) {
        for _ in 0..ROUNDS {
            self.thread.work().expect("at worst the disk is full");
            self.turns.iter_mut().filter(|turn| turn.has_work()).for_each(Turn::turn);
        }
    }

    fn reply(&mut self, (at, conn): Client) -> String {
        String::from_utf8_lossy(&self.turns[at].wire.take(conn, usize::MAX)).trim_end().to_owned()
    }
}

#[test]
fn a_lone_writer_writes_and_replies_in_one_turn() {
    let mut node = Node::new();
    // Several laps of the ring.
    for at in (0..SHARDS).cycle().take(2 * LOG_RING_LINES) {
        let client = node.write(at);
        assert_eq!(node.reply(client), "+OK");
        assert!(node.turns.iter().all(|turn| !turn.has_work()), "no other shard is woken");
    }
}

#[test]
fn a_preempted_writer_delays_later_replies_and_then_later_writes() {
    let mut node = Node::new();
    node.turns[0].shard.env.log.preempt();
    let mut clients = vec![node.write(0)];
    clients.extend((0..2 * LOG_RING_LINES).map(|_| node.write(1)));
    node.settle();
    assert!(clients.iter().all(|client| node.reply(*client).is_empty()));
    let changes = node.turns[1].shard.store.consumers().changes as usize;
    assert!((LOG_RING_LINES / 2..=LOG_RING_LINES).contains(&changes), "{changes} writes have run");

    assert!(node.turns[0].shard.env.log.resume());
    node.settle();
    assert!(clients.iter().all(|client| node.reply(*client) == "+OK"));
}

#[test]
fn a_full_disk_fails_the_replies_that_wait_for_any_offset() {
    let mut node = Node::new();
    node.disk.schedule_fault(0, Fault::Full(u32::MAX));
    node.turns[0].shard.env.log.preempt();
    let clients = [node.write(0), node.write(1)];
    assert!(node.turns[0].shard.env.log.resume());
    node.settle();
    assert!(clients.iter().all(|client| node.reply(*client).contains("may not be durable")));
}

#[test]
fn planted_bugs_are_found() {
    let bugs: [(Bug, fn()); _] = [
        (Bug::DelegatedEntry, a_lone_writer_writes_and_replies_in_one_turn),
        (Bug::SkippedWriter, a_preempted_writer_delays_later_replies_and_then_later_writes),
        (Bug::IgnoredOverflow, a_preempted_writer_delays_later_replies_and_then_later_writes),
        (Bug::IgnoredFullDisk, a_full_disk_fails_the_replies_that_wait_for_any_offset),
    ];
    for (bug, test) in bugs {
        PLANTED.set(Some(bug));
        let is_found = catch_unwind(test).is_err();
        PLANTED.set(None);
        assert!(is_found, "{bug:?} was not found");
    }
}
