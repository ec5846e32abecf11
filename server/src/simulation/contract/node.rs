//! A reusable node with a scheduler that scales to many shards.
//!
//! As on a real machine, all shards read one monotonic clock, and a shard sleeps until it has work,
//! input or a due timer. A lost wake-up therefore leaves a client without its reply.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_net::{Chunk, ConnId, Event};

use super::checker::describe;
use super::client::{Operation, Recorder};
use super::request::Request;
use crate::mail::batch::Scope;
use crate::node::turn::Turn;
use crate::session::Profile;
use crate::session::wire::Wire;
use crate::simulation::actor::{Client, Reply};
use crate::simulation::node::{START_MS, Shards, SimConfig};
use crate::simulation::wire::SimulatedWire;

/// A seed that has not finished after this many steps is stuck.
const STEPS_MAX: u64 = 400_000;
/// Clients that are still waiting after the node has slept this often are stuck.
const SLEEPS_MAX: u32 = 400;
const SLEEP_MS_MAX: u64 = 200;
/// How far each read advances the clock. The largest step makes turns exceed their time budget.
const CLOCK_STEPS_NS: [u64; 3] = [1_000, 4_000, 40_000];

/// Borrowing is paused for one of this many seeds, so that all scripts go home. It has no factor in
/// common with the number of node sizes.
const PAUSED_SEEDS: u64 = 5;

/// Where a shard is in its event loop. Others may run between any two phases of a turn.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Between two turns, with its store lent or withheld.
    Polling {
        has_work: bool,
    },
    Received,
    Executed,
}

pub(super) struct Node {
    pub(super) rng: SmallRng,
    pub(super) turns: Vec<Turn<SimulatedWire>>,
    clients: Vec<Client<Recorder>>,
    phases: Vec<Phase>,
    /// In how many of four turns a shard lends its store, so that requests also go by message.
    lending_quarters: u32,
    /// A shard that does not run although it has work.
    preempted: Option<usize>,
    generation: u32,
    now_ns: u64,
    steps: u64,
    sleeps: u32,
}

impl Node {
    pub(super) fn new(seed: u64, sim_config: SimConfig) -> Self {
        let mut node = Self {
            rng: SmallRng::seed_from_u64(seed),
            turns: Shards::new(seed, &sim_config).turns,
            clients: Vec::new(),
            phases: vec![Phase::Polling { has_work: true }; sim_config.shards],
            lending_quarters: 0,
            preempted: None,
            generation: 0,
            now_ns: 0,
            steps: 0,
            sleeps: 0,
        };
        node.reseed(seed);
        node
    }

    pub(super) fn reseed(&mut self, seed: u64) {
        (self.rng, self.steps, self.sleeps) = (SmallRng::seed_from_u64(seed), 0, 0);
        self.lending_quarters = [0, 3, 4, 4][self.rng.random_range(0..4)];
        self.turns[0].shard.loans.set_paused(seed.is_multiple_of(PAUSED_SEEDS));
        let step_ns = CLOCK_STEPS_NS[self.rng.random_range(0..CLOCK_STEPS_NS.len())];
        for turn in &mut self.turns {
            turn.wire = std::mem::take(&mut turn.wire).with_clock_step(step_ns);
        }
    }

    pub(super) fn shard_count(&self) -> usize {
        self.turns.len()
    }

    pub(super) fn wall_ms(&self) -> u64 {
        START_MS + self.now_ns / 1_000_000
    }

    pub(super) fn advance_time(&mut self, ms: u64) {
        self.now_ns += ms * 1_000_000;
    }

    /// Connects a client that will send `requests`, and returns its number.
    pub(super) fn connect(
        &mut self,
        shard: usize,
        requests: Vec<Request>,
        pipeline_max: usize,
    ) -> usize {
        self.generation += 1;
        let number = self.clients.len();
        let conn = ConnId::new(self.generation, number as u32);
        let turn = &mut self.turns[shard];
        turn.wire.open(conn);
        turn.shard.worker.open(&turn.shard.env, conn, Profile::default(), Scope::Cluster);
        self.clients.push(Client::new(Recorder::new(requests, pipeline_max), shard, conn));
        number
    }

    pub(super) fn client(&self, number: usize) -> &Recorder {
        &self.clients[number].actor
    }

    pub(super) fn histories(&self, clients: &[usize]) -> Vec<&[Operation]> {
        clients.iter().map(|number| self.client(*number).history()).collect()
    }

    /// Pipelines commands on a new connection, runs the node, and returns the client's number.
    pub(super) fn run_client(&mut self, commands: &[impl AsRef<str>]) -> usize {
        let requests = commands.iter().map(|command| command.as_ref().into()).collect();
        let shard = self.rng.random_range(0..self.shard_count());
        let client = self.connect(shard, requests, usize::MAX);
        self.run();
        client
    }

    /// Like `run_client`, but returns the replies, none of which may be an error.
    pub(super) fn query(&mut self, commands: &[impl AsRef<str>]) -> Vec<Reply> {
        let client = self.run_client(commands);
        let reply = |operation: &Operation| match operation.reply() {
            Some(reply) if !reply.is_error() => reply.clone(),
            _ => panic!("{operation}"),
        };
        self.client(client).history().iter().map(reply).collect()
    }

    /// Runs until the clients have finished and the node is idle.
    pub(super) fn run(&mut self) {
        self.settle();
        while !self.clients.iter().all(|client| client.actor.is_finished()) {
            self.sleep();
            self.settle();
        }
    }

    /// Runs until only a timer could make progress.
    pub(super) fn settle(&mut self) {
        while self.step() {}
        self.clients.iter_mut().for_each(|client| client.actor.note_idle(self.now_ns));
    }

    /// Wakes a shard, as a background thread does.
    pub(super) fn wake(&mut self, shard: usize) {
        self.turns[shard].wire.events.push_back(Event::Mailbox);
    }

    /// Lets time pass on an idle node.
    pub(super) fn sleep(&mut self) {
        self.sleeps += 1;
        assert!(self.sleeps < SLEEPS_MAX, "a reply is missing on {}", self.describe_all());
        let ms = self.rng.random_range(1..=SLEEP_MS_MAX);
        self.advance_time(ms);
    }

    /// Lets one client or shard act. Returns false if none can.
    pub(super) fn step(&mut self) -> bool {
        self.steps += 1;
        assert!(self.steps < STEPS_MAX, "work does not end on {}", self.describe_all());
        let pause_ns_max = if self.rng.random_ratio(1, 64) { 4_000_000 } else { 20_000 };
        self.now_ns += self.rng.random_range(1..pause_ns_max);
        if self.rng.random_ratio(1, 32) {
            self.preempted = None;
        }
        self.preempt_writers();
        let has_acted = match self.rng.random() {
            true => self.step_client() || self.step_shard(),
            false => self.step_shard() || self.step_client(),
        };
        has_acted || self.preempted.take().is_some() || self.resume_writers()
    }

    /// Sometimes leaves a record in the ring of the node's log unfinished for a while.
    fn preempt_writers(&mut self) {
        if !self.turns[0].shard.env.log.has_files() {
            return;
        }
        let shard = self.rng.random_range(0..self.shard_count());
        match self.rng.random_range(0..32) {
            0 => _ = self.resume_writers(),
            1..4 => self.turns[shard].shard.env.log.preempt(),
            _ => {}
        }
    }

    /// Returns whether there were any.
    fn resume_writers(&mut self) -> bool {
        let is_resumed = |shard: &usize| self.turns[*shard].shard.env.log.resume();
        let resumed: Vec<_> = (0..self.phases.len()).filter(is_resumed).collect();
        resumed.iter().for_each(|shard| self.wake(*shard));
        !resumed.is_empty()
    }

    /// Disconnects all clients, deletes all keys, and checks for leaks.
    pub(super) fn clear(&mut self) {
        self.disconnect_all();
        self.query(&["FLUSHALL"]);
        self.disconnect_all();
        for (number, turn) in self.turns.iter_mut().enumerate() {
            assert!(turn.shard.reclaim_store(), "shard {number}'s store was not given back");
            let leaked = turn.shard.leaked_state();
            turn.lend_store();
            assert!(leaked.is_empty(), "shard {number} leaked {leaked:?}");
        }
    }

    fn disconnect_all(&mut self) {
        for Client { shard, conn, .. } in self.clients.drain(..) {
            let wire = &mut self.turns[shard].wire;
            wire.abort(conn);
            wire.reap(conn);
            wire.events.push_back(Event::Closed { conn });
        }
        self.settle();
    }

    fn step_client(&mut self) -> bool {
        let count = self.clients.len();
        let first = self.rng.random_range(0..count.max(1));
        (first..first + count).map(|number| number % count).any(|number| {
            self.deliver_input(number) || self.read_replies(number) || self.send_requests(number)
        })
    }

    /// Delivers bytes that a client has sent, sometimes only a part.
    fn deliver_input(&mut self, number: usize) -> bool {
        let Client { shard, conn, outgoing, .. } = &mut self.clients[number];
        let wire = &mut self.turns[*shard].wire;
        if outgoing.is_empty() || !wire.is_reading(*conn) {
            return false;
        }
        let len_min = if self.rng.random_ratio(1, 4) { 1 } else { outgoing.len() };
        let len = self.rng.random_range(len_min..=outgoing.len());
        let bytes = Chunk::copied(&outgoing[..len]);
        outgoing.drain(..len);
        wire.events.push_back(Event::Received { conn: *conn, bytes });
        true
    }

    fn read_replies(&mut self, number: usize) -> bool {
        let client = &mut self.clients[number];
        if !matches!(self.phases[client.shard], Phase::Polling { .. }) {
            // Replies leave after the turn.
            return false;
        }
        let wire = &mut self.turns[client.shard].wire;
        let bytes = wire.take(client.conn, usize::MAX);
        if !bytes.is_empty() {
            client.receive(&bytes, self.now_ns);
            wire.report_sent();
        }
        !bytes.is_empty()
    }

    fn send_requests(&mut self, number: usize) -> bool {
        let client = &mut self.clients[number];
        let can_send = client.actor.can_send();
        if can_send {
            client.send_requests(&mut self.rng, self.now_ns);
        }
        can_send
    }

    /// Continues a shard that is awake, or preempts it.
    fn step_shard(&mut self) -> bool {
        let count = self.shard_count();
        // An odd stride visits every shard, because their number is a power of two.
        let first = self.rng.random_range(0..count);
        let stride = self.rng.random_range(0..count) | 1;
        let mut shards = (0..count).map(|n| (first + n * stride) % count);
        let Some(shard) = shards.find(|shard| self.can_run(*shard)) else { return false };
        if self.preempted.is_none() && self.rng.random_ratio(1, 8) {
            self.preempted = Some(shard);
            return true;
        }
        self.turns[shard].wire.set_time(self.now_ns, false);
        while self.run_phase(shard) && self.rng.random_ratio(2, 3) {}
        self.now_ns = self.turns[shard].wire.now_ns();
        true
    }

    /// Runs the next phase of a shard's turn. Returns whether there is another.
    fn run_phase(&mut self, shard: usize) -> bool {
        let turn = &mut self.turns[shard];
        self.phases[shard] = match self.phases[shard] {
            Phase::Polling { .. } => {
                turn.preempt_sends(self.rng.random_ratio(1, 16));
                turn.receive();
                Phase::Received
            }
            Phase::Received => {
                turn.execute();
                Phase::Executed
            }
            Phase::Executed => {
                turn.send();
                let has_work = turn.has_work();
                match self.rng.random_ratio(self.lending_quarters, 4) {
                    true => turn.lend_store(),
                    false => turn.shard.lend_store(None, &mut turn.wire),
                }
                turn.wire.report_sent();
                Phase::Polling { has_work }
            }
        };
        !matches!(self.phases[shard], Phase::Polling { .. })
    }

    fn can_run(&mut self, shard: usize) -> bool {
        let turn = &mut self.turns[shard];
        turn.wire.fire_due_timers(self.now_ns);
        match self.phases[shard] {
            _ if self.preempted == Some(shard) => false,
            Phase::Polling { .. } if turn.shard.is_blocked() => false,
            Phase::Polling { has_work } => {
                let is_awake =
                    has_work || !turn.wire.events.is_empty() || turn.endpoint().has_work();
                is_awake && turn.shard.reclaim_store()
            }
            Phase::Received | Phase::Executed => true,
        }
    }

    /// The shard of each client.
    pub(super) fn describe_clients(&self, clients: &[usize]) -> String {
        let shards: Vec<_> = clients.iter().map(|number| self.clients[*number].shard).collect();
        format!("{} shards, with clients on {shards:?}", self.shard_count())
    }

    /// The histories of clients, with the unanswered requests marked.
    pub(super) fn describe(&self, clients: &[usize]) -> String {
        let answered: Vec<_> = clients.iter().map(|it| self.client(*it).answered()).collect();
        let history = describe(&self.histories(clients), &answered);
        format!("{}:\n{history}", self.describe_clients(clients))
    }

    fn describe_all(&self) -> String {
        self.describe(&(0..self.clients.len()).collect::<Vec<_>>())
    }
}
