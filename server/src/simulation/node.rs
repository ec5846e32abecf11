//! A simulated node: its shards, its clients, and the scheduler.

use std::sync::{Arc, OnceLock};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_config::{Config, FsyncPolicy};
use velodrome_engine::{Compression, Compressor, Engine, KeyHasher};
use velodrome_ids::{ShardId, ShardRange, Slot};
use velodrome_net::{Chunk, ConnId, Event};
use velodrome_process::clock::Clock;

use super::actor::{Actor, Client, ConnState};
use super::wire::SimulatedWire;
use crate::durability::aof::Aof;
use crate::durability::records::Records;
use crate::mail::batch::{Message, Scope};
use crate::mail::mailbox::Mailboxes;
use crate::mail::routes::Routes;
use crate::node::compression_worker::CompressionWorker;
use crate::node::turn::Turn;
use crate::session::Profile;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::consumers::Consumers;
use crate::shard::loans::Lending;
use crate::shard::node_state::NodeState;

/// Wall time at the start of every node.
pub(super) const START_MS: u64 = 1_800_000_000_000;
/// Each read of a shard's clock advances it by this much times the shard's index, so the higher
/// shards often exceed their time budgets.
const CLOCK_STEP_NS: u64 = 40_000;
/// Address space of each shard, larger than its quota because that may grow.
const ADDRESS_SPACE_BYTES: u64 = 64 << 20;
/// A node that has not finished after this many steps is stuck.
const STEPS_MAX: u64 = 400_000;
/// A node that still has work after this many rounds is stuck.
const ROUNDS_MAX: usize = 4_000;

/// The configuration of a simulated node and the rates of its faults.
#[derive(Clone, Copy, Debug)]
pub(super) struct SimConfig {
    pub(super) shards: usize,
    /// Probability per step, in units of 1/10,000, that a client is killed.
    pub(super) kills: u32,
    /// Probability per step, in units of 1/10,000, that the slot table is replaced.
    pub(super) route_swaps: u32,
    /// Probability per step, in units of 1/10,000, that a client half-closes its connection.
    pub(super) half_closes: u32,
    /// Capacity of an inbox, in cache lines.
    pub(super) inbox_lines: usize,
    /// Multiplier for unread output bytes. Above 1, slow readers hit backpressure sooner.
    pub(super) unread_weight: usize,
    /// Maximum number of waiters for slot locks on a shard.
    pub(super) waiters_max: usize,
    /// Longest time that passes in one step, in milliseconds.
    pub(super) step_ms_max: u64,
    /// Each shard's quota at the start.
    pub(super) quota_bytes: u64,
    /// Limit on the items of the node.
    pub(super) items_max: Option<u64>,
    /// How values are compressed.
    pub(super) compression: Compression,
    /// Offset of the wall clock when the node starts.
    pub(super) wall_offset_ms: i64,
    /// Whether the append-only log is on, with `appendfsync always`. The test runs its thread.
    pub(super) has_aof: bool,
    /// Whether the node has snapshots even without that. The test runs their thread.
    pub(super) has_snapshots: bool,
}

impl Default for SimConfig {
    fn default() -> Self {
        Self {
            shards: 4,
            kills: 0,
            route_swaps: 0,
            half_closes: 0,
            inbox_lines: 16,
            unread_weight: 1,
            waiters_max: 4096,
            step_ms_max: 20,
            quota_bytes: 2 << 20,
            items_max: None,
            compression: Compression::default(),
            wall_offset_ms: 0,
            has_aof: false,
            has_snapshots: false,
        }
    }
}

/// The routes of a standalone node with this many shards.
pub(super) fn routes_of(shards: usize) -> Arc<Routes> {
    static ALL: [OnceLock<Arc<Routes>>; 64] = [const { OnceLock::new() }; 64];
    ALL[shards - 1].get_or_init(|| Arc::new(Routes::standalone(shards as u16))).clone()
}

/// A key with the prefix `name` whose slot is on this shard of a standalone node.
pub(super) fn key_on(shards: usize, shard: usize, name: &str) -> String {
    let routes = routes_of(shards);
    (0..)
        .map(|n| format!("{name}:{n}"))
        .find(|key| {
            routes.shard_of(velodrome_ring::key_slot(key.as_bytes())) == ShardId::from_index(shard)
        })
        .expect("every shard has slots")
}

pub(super) struct Node<A> {
    pub(super) rng: SmallRng,
    pub(super) turns: Vec<Turn<SimulatedWire>>,
    pub(super) clients: Vec<Client<A>>,
    pub(super) steps: u64,
    sim_config: SimConfig,
    free_conn_indexes: Vec<Vec<u32>>,
    generation: u32,
    /// Milliseconds since the start.
    now_ms: u64,
    routes: Arc<Routes>,
    mailboxes: Arc<Mailboxes>,
    compression_worker: Arc<CompressionWorker>,
    compressor: Compressor,
}

/// The shards of a node, ready to run.
pub(super) struct Shards {
    pub(super) turns: Vec<Turn<SimulatedWire>>,
    pub(super) mailboxes: Arc<Mailboxes>,
    pub(super) compression_worker: Arc<CompressionWorker>,
}

impl Shards {
    pub(super) fn new(seed: u64, sim_config: &SimConfig) -> Self {
        let count = sim_config.shards;
        let started_ms = START_MS.saturating_add_signed(sim_config.wall_offset_ms);
        let mut node_state = NodeState::new(count, started_ms);
        node_state.memory_bytes_max = (sim_config.quota_bytes * count as u64).into();
        node_state.machine_memory_bytes = ADDRESS_SPACE_BYTES;
        let mailboxes = Arc::new(Mailboxes::with_capacity(count, sim_config.inbox_lines));
        if sim_config.has_aof || sim_config.has_snapshots {
            let aof = Aof::new(count, FsyncPolicy::Always, mailboxes.clone(), || 0);
            node_state.attach_files(aof, mailboxes.clone());
        }
        let node_state = Arc::new(node_state);
        let routes = routes_of(count);
        let compression_worker = CompressionWorker::without_thread(count, Arc::clone(&mailboxes));
        let lending = Arc::new(Lending::new(count));
        let turn = |id: usize| {
            let hasher = KeyHasher::new([seed, 9]);
            let mut config = velodrome_engine::Config::for_memory(
                sim_config.quota_bytes,
                hasher,
                velodrome_ring::key_slot,
            );
            config.address_space_bytes = ADDRESS_SPACE_BYTES;
            let share = |items: u64| (items + (count - 1 - id) as u64) / count as u64;
            config.limits.items_max = sim_config.items_max.map(share);
            config.compression = sim_config.compression;
            let engine = Engine::new(config, Consumers::default()).expect("2 MiB are enough");
            let config = Config { max_items: sim_config.items_max, ..Config::default() };
            let mut shard = Shard::new(
                ShardId::from_index(id),
                engine,
                config,
                node_state.clone(),
                routes.clone(),
                (mailboxes.clone(), lending.clone()),
            );
            shard.env.ctx.now_ms = started_ms;
            shard.set_lock_waiters_max(sim_config.waiters_max);
            if let Some(aof) = node_state.aof.as_ref().filter(|_| sim_config.has_aof) {
                enable_aof(&mut shard, aof);
            }
            shard.publish();
            let mut wire = SimulatedWire::new(sim_config.unread_weight)
                .with_clock_step(id as u64 * CLOCK_STEP_NS);
            wire.wall_offset_ms = sim_config.wall_offset_ms;
            let clock = Clock::anchored(started_ms, 0);
            Turn::new(shard, wire, compression_worker.clone(), clock)
        };
        Self { turns: (0..count).map(turn).collect(), mailboxes, compression_worker }
    }
}

/// Makes a shard log its changes, as after a start with `--appendonly yes`.
fn enable_aof(shard: &mut Shard, aof: &Arc<Aof>) {
    aof.set_on(true);
    shard.store.attach_aof(Some(aof.clone()));
    let consumers = shard.store.consumers_mut();
    (consumers.is_recording, consumers.aof_records) = (true, Some(Records::default()));
}

impl<A: Actor> Node<A> {
    pub(super) fn new(seed: u64, sim_config: SimConfig) -> Self {
        let Shards { turns, mailboxes, compression_worker } = Shards::new(seed, &sim_config);
        let count = sim_config.shards;
        Self {
            rng: SmallRng::seed_from_u64(seed),
            turns,
            clients: Vec::new(),
            steps: 0,
            sim_config,
            free_conn_indexes: (0..count).map(|_| (0..64).rev().collect()).collect(),
            generation: 0,
            now_ms: 0,
            routes: routes_of(count),
            mailboxes,
            compression_worker,
            compressor: Compressor::default(),
        }
    }

    pub(super) fn shards(&self) -> impl Iterator<Item = &Shard> {
        self.turns.iter().map(|turn| &turn.shard)
    }

    pub(super) fn shards_mut(&mut self) -> impl Iterator<Item = &mut Shard> {
        self.turns.iter_mut().map(|turn| &mut turn.shard)
    }

    /// Connects a client to a random shard.
    pub(super) fn connect(&mut self, actor: A) {
        let shard = self.rng.random_range(0..self.turns.len());
        let conn = self.open(shard);
        self.clients.push(Client::new(actor, shard, conn));
    }

    fn open(&mut self, shard: usize) -> ConnId {
        let conn_index = self.free_conn_indexes[shard].pop().expect("a free connection index");
        self.generation += 1;
        let conn = ConnId::new(self.generation, conn_index);
        let Turn { wire, shard, .. } = &mut self.turns[shard];
        wire.open(conn);
        shard.worker.open(&shard.env, conn, Profile::default(), Scope::Cluster);
        conn
    }

    /// Runs until every client has all its replies, then disconnects them and checks for leaks.
    pub(super) fn run(&mut self) {
        self.run_clients();
        self.disconnect_all();
    }

    /// Runs until every client has all its replies.
    pub(super) fn run_clients(&mut self) {
        while !self.clients.iter().all(|client| client.done && client.state != ConnState::Dropped) {
            self.step();
            assert!(self.steps < STEPS_MAX, "the clients did not finish: {}", self.describe());
        }
        // Stop injecting faults, so that every outstanding request gets its reply.
        self.sim_config = SimConfig { kills: 0, route_swaps: 0, half_closes: 0, ..self.sim_config };
        for _ in 0..ROUNDS_MAX {
            if self.is_quiescent() {
                break;
            }
            self.round();
        }
        for (number, client) in self.clients.iter().enumerate() {
            assert!(client.actor.has_all_replies(), "client {number} waits: {}", self.describe());
        }
    }

    /// Moves every slot to the next shard.
    pub(super) fn move_every_slot(&mut self) {
        let shards = ShardRange::local(self.turns.len());
        let next = Slot::all()
            .map(|slot| (slot, shards.round_robin(self.routes.shard_of(slot).number() + 1)));
        let routes = Arc::new(self.routes.with_slots(next));
        self.routes = routes.clone();
        self.shards_mut().for_each(|shard| shard.env.routes = routes.clone());
    }

    fn is_quiescent(&self) -> bool {
        let is_served =
            |client: &Client<A>| client.outgoing.is_empty() && client.actor.has_all_replies();
        self.clients.iter().all(is_served) && self.idle()
    }

    /// Whether no shard has anything to do or to send.
    fn idle(&self) -> bool {
        self.turns.iter().all(|turn| {
            !turn.has_work() && !turn.shard.awaits_other_shards() && turn.wire.events.is_empty()
        })
    }

    /// Runs one turn of every shard, with everything delivered and read.
    pub(super) fn round(&mut self) {
        self.now_ms += 1;
        for client in 0..self.clients.len() {
            self.read(client, usize::MAX);
        }
        for shard in 0..self.turns.len() {
            self.turn(shard, true);
        }
    }

    /// Advances the clock and runs enough rounds to process the consequences.
    pub(super) fn advance_time(&mut self, ms: u64) {
        self.now_ms += ms;
        (0..50).for_each(|_| self.round());
    }

    /// Shuts the shards down in random order while clients still wait for replies.
    pub(super) fn stop(&mut self) {
        self.mailboxes.stop();
        for client in &mut self.clients {
            client.done = true;
            if client.state == ConnState::HalfClosed {
                // During shutdown it is no longer guaranteed all its replies.
                client.state = ConnState::Open;
            }
        }
        let mut running: Vec<usize> = (0..self.turns.len()).collect();
        while !running.is_empty() {
            self.steps += 1;
            assert!(self.steps < STEPS_MAX, "shards {running:?} did not stop: {}", self.describe());
            let client = self.rng.random_range(0..self.clients.len());
            self.read(client, usize::MAX);
            let position = self.rng.random_range(0..running.len());
            match self.turns[running[position]].stopped() {
                true => _ = running.swap_remove(position),
                false => self.turn(running[position], false),
            }
        }
    }

    fn disconnect_all(&mut self) {
        for client in &mut self.clients {
            client.half_close(&mut self.turns);
        }
        for _ in 0..ROUNDS_MAX {
            if self.turns.iter().all(|turn| turn.wire.len() == 0) && self.idle() {
                break;
            }
            self.round();
        }
        for shard in self.shards_mut() {
            let leaked = shard.leaked_state();
            assert!(leaked.is_empty(), "shard {} leaked {leaked:?}", shard.env.id);
        }
        assert!(self.turns.iter().all(|turn| turn.wire.len() == 0), "connections are left open");
        assert!(self.idle(), "{}", self.describe());
    }

    /// Describes a stuck node.
    fn describe(&mut self) -> String {
        let states = self.clients.iter().map(|client| (client.state, client.done));
        let states: Vec<_> = states.collect();
        let leaked: Vec<_> = self.shards_mut().map(Shard::leaked_state).collect();
        format!("step {}, clients {states:?}, shards {leaked:?}", self.steps)
    }

    /// Performs one random action.
    pub(super) fn step(&mut self) {
        self.steps += 1;
        let client = self.rng.random_range(0..self.clients.len());
        if self.rng.random_ratio(self.sim_config.kills, 10_000) {
            self.kill(client);
        }
        if self.rng.random_ratio(self.sim_config.half_closes, 10_000) {
            self.half_close(client);
        }
        if self.rng.random_ratio(self.sim_config.route_swaps, 10_000) {
            self.swap_routes();
        }
        match self.rng.random_range(0..100) {
            0..55 => {
                let shard = self.rng.random_range(0..self.turns.len());
                self.turn(shard, false);
            }
            55..80 => self.clients[client].send_requests(&mut self.rng, self.steps),
            80..98 => {
                let len = self.rng.random_range(1..600);
                self.read(client, len);
            }
            _ => self.now_ms += self.rng.random_range(0..=self.sim_config.step_ms_max),
        }
    }

    fn kill(&mut self, at: usize) {
        let client = &mut self.clients[at];
        if matches!(client.state, ConnState::Open | ConnState::HalfClosed) && !client.done {
            client.state = ConnState::Dropped;
            client.disconnect(self.steps);
            self.turns[client.shard].wire.abort(client.conn);
        }
    }

    fn half_close(&mut self, at: usize) {
        let client = &mut self.clients[at];
        if client.outgoing.is_empty() {
            client.half_close(&mut self.turns);
        }
    }

    /// Replaces the routes on every shard.
    fn swap_routes(&mut self) {
        let cores = self.rng.random_range(1..=self.turns.len());
        let from = self.rng.random_range(0..16384_u16);
        let slots = from..=from.saturating_add(4000).min(16383);
        let next = match self.rng.random_range(0..4) {
            0 => {
                let core = ShardId::new(self.rng.random_range(0..self.turns.len() as u16));
                self.routes.with_slots(slots.map(|slot| (Slot::new(slot), core)))
            }
            1 => self.routes.as_ref().clone(),
            _ => {
                let spread = routes_of(cores);
                self.routes.with_slots(Slot::all().map(|slot| (slot, spread.shard_of(slot))))
            }
        };
        self.routes = Arc::new(next);
        let sender = self.rng.random_range(0..self.turns.len());
        for to in ShardId::all(self.turns.len()) {
            self.turns[sender].shard.env.send(to, Message::Routes(self.routes.clone()));
        }
    }

    /// Lets a client read some of its replies, or notice that its connection was closed.
    fn read(&mut self, at: usize, len_max: usize) {
        let client = &mut self.clients[at];
        let bytes = self.turns[client.shard].wire.take(client.conn, len_max);
        if !bytes.is_empty() {
            client.receive(&bytes, self.steps);
        }
    }

    /// Runs a turn of one shard after delivering some events to it, or all.
    fn turn(&mut self, at: usize, all: bool) {
        for number in 0..self.clients.len() {
            if self.clients[number].shard == at && (all || self.rng.random_ratio(1, 2)) {
                self.deliver_input(number, all);
            }
        }
        let timers = self.rng.random_ratio(1, 50);
        let wire = &mut self.turns[at].wire;
        wire.report_sent();
        wire.set_time(self.now_ms * 1_000_000, timers);
        let ended: Vec<usize> =
            (0..self.clients.len()).filter(|it| self.report_closed(*it, at)).collect();
        turn_with_loans(&mut self.turns, at, (Siblings::Busy, &mut self.rng));
        ended.into_iter().for_each(|number| self.reconnect(number));
        if self.rng.random_ratio(1, 3) {
            self.compression_worker.compress_one(&mut self.compressor);
        }
    }

    /// Delivers bytes of a client, split at a random position unless `all`.
    fn deliver_input(&mut self, number: usize, all: bool) {
        let client = &mut self.clients[number];
        let wire = &mut self.turns[client.shard].wire;
        let conn = client.conn;
        while !client.outgoing.is_empty() && wire.is_reading(conn) {
            let len = match self.rng.random_range(0..4) {
                0 => self.rng.random_range(1..=client.outgoing.len().min(8)),
                1 => self.rng.random_range(1..=client.outgoing.len()),
                _ => client.outgoing.len(),
            };
            let bytes = Chunk::copied(&client.outgoing[..len]);
            client.outgoing.drain(..len);
            wire.events.push_back(Event::Received { conn, bytes });
            if !all && self.rng.random_ratio(2, 3) {
                return;
            }
        }
    }

    /// Reports a client's connection to shard `at` if it has closed. Returns whether it has.
    fn report_closed(&mut self, number: usize, at: usize) -> bool {
        let client = &self.clients[number];
        let wire = &mut self.turns[at].wire;
        let conn = client.conn;
        let ended = client.shard == at && client.state != ConnState::Closed && wire.reap(conn);
        if ended {
            wire.events.push_back(Event::Closed { conn });
        }
        ended
    }

    /// Reconnects a client whose connection has closed, if it has more requests.
    fn reconnect(&mut self, number: usize) {
        let client = &mut self.clients[number];
        self.free_conn_indexes[client.shard].push(client.conn.index() as u32);
        if client.state != ConnState::Dropped {
            let is_half_closed = client.state == ConnState::HalfClosed;
            assert!(
                !is_half_closed || client.actor.has_all_replies(),
                "closed before reply {number}"
            );
            client.disconnect(self.steps);
        }
        if client.done {
            client.state = ConnState::Closed;
            return;
        }
        let shard = self.rng.random_range(0..self.turns.len());
        let conn = self.open(shard);
        let client = &mut self.clients[number];
        (client.shard, client.conn, client.state) = (shard, conn, ConnState::Open);
    }
}

/// What the other shards of a node do during a turn.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Siblings {
    /// Some use their stores, and may preempt the shard.
    Busy,
    /// All lend their stores, as under a light load.
    Idle,
}

/// Runs a turn during which other shards lend their stores. Tests look into the stores between
/// turns, so each is reclaimed afterwards.
pub(super) fn turn_with_loans(
    turns: &mut [Turn<SimulatedWire>],
    at: usize,
    (siblings, rng): (Siblings, &mut SmallRng),
) {
    let are_idle = siblings == Siblings::Idle;
    for shard in (0..turns.len()).filter(|shard| *shard != at) {
        if are_idle || rng.random_ratio(3, 4) {
            turns[shard].lend_store();
        }
    }
    let is_preempted = !are_idle && turns.len() > 1 && rng.random_ratio(1, 16);
    turns[at].preempt_sends(is_preempted);
    turns[at].turn();
    turns[at].preempt_sends(false);
    for turn in turns {
        assert!(turn.shard.reclaim_store(), "a loan ends with its turn");
        // A busy shard lends its store sooner or later, which wakes those that wait for it.
        turn.lend_store();
        assert!(turn.shard.reclaim_store());
    }
}
