//! Simulates a cluster of several nodes under injected faults.
//!
//! The shards run their real turns. Links are delayed and partitioned. Nodes pause, crash and
//! restart, either empty or from their append-only logs. Raft is replaced by a single list of
//! changes, which needs a majority of the voters (`raft.rs`). At the end the history must be
//! serializable and all replicas must be identical.

mod acknowledgements;
mod backlog;
mod colocation;
mod data_dir;
mod direct;
mod fences;
mod forwarding;
mod full_replicas;
mod keyspace;
mod large_values;
mod long_faults;
mod messages;
mod order;
mod patches;
mod plain_clients;
mod raft;
mod restrictions;
mod scripts;
mod search;
mod separate_logs;
mod shared_log;
mod size;
mod tracking;
mod transactions;
mod validated_reads;
mod write_examples;

use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet, VecDeque};
use std::ops::{Range, RangeInclusive};
use std::rc::Rc;
use std::sync::Arc;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_config::{Consistency, ReadPreference};
use velodrome_control::{ControlEvent, ControlRequest};
use velodrome_ids::{GroupId, ShardId, Slot, SlotRange};
use velodrome_net::{Chunk, CloseReason, ConnId, Event as WireEvent};
use velodrome_protocol::resp::encode_command;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, Layout, NodeInfo, Primaries};
use velodrome_ring::planner::Planner;
use velodrome_ring::replication::{Configuration, Member, Version};

use self::data_dir::DataDir;
use self::raft::{Network, NodeSet, Voters};
use super::actor::{Actor, Argv, Client, ConnState, Reply, argv, wrap_in_script};
use super::contract::checker::assert_serializable_in_real_time;
use super::contract::client::Operation;
use super::histories::TICK_NS;
use super::node::{START_MS, Shards, Siblings, SimConfig, turn_with_loans};
use super::seeds::each_seed;
use super::wire::SimulatedWire;
use crate::cluster::lane::CHUNK;
use crate::limits::CHUNK_BYTES;
use crate::log::handle::LogHandle;
use crate::mail::batch::Scope;
use crate::mail::event::ShardEvent;
use crate::mail::groups::GroupSet;
use crate::mail::routes::Routes;
use crate::node::turn::Turn;
use crate::session::Profile;
use crate::shard::Shard;

const KEYS: usize = 3;
const CLIENTS: usize = 4;
const OPERATIONS: usize = 7;
const CONTROL_MS: u64 = 100;
/// A node skips a cluster state if more than this many later ones are due.
const UPDATES_MAX: usize = 8;
/// Short, so that brief faults lead to replacements too. `long_faults.rs` has the real delay.
const REPLACE_AFTER_MS: u64 = 2_000;
/// Within this time a healthy cluster must reply to every request and resynchronise its replicas.
const RECOVERY_MS: u64 = 60_000;

/// The current incarnation of a node.
pub(super) struct Node {
    member: Member,
    shards: Shards,
    paused_until_ms: u64,
    /// Cluster states still to be delivered to the shards, each with its delivery time.
    cluster_updates: VecDeque<(u64, Arc<Cluster>)>,
    free_conn_indexes: Vec<Vec<u32>>,
}

impl Node {
    /// Sends an event of the control thread to every shard.
    fn notify(&mut self, event: impl Fn() -> ControlEvent) {
        for (shard, turn) in ShardId::all(self.shards.turns.len()).zip(&mut self.shards.turns) {
            let sent = self.shards.mailboxes.notify(shard, ShardEvent::Control(event()));
            assert!(sent.is_ok(), "the mailbox has capacity");
            turn.wire.events.push_back(WireEvent::Mailbox);
        }
    }

    /// Its position in a group's log.
    fn position(&self, group: GroupId) -> Version {
        let shards = self.shards.turns.iter().map(|turn| &turn.shard);
        let own = shards.map(|it| it.store.replication().replication_position(group).position);
        let mut log =
            LogHandle::new(self.shards.turns[0].shard.env.node_state.log.clone(), ShardId::FIRST);
        own.chain(log.with(0, |log| log.replica().map(|it| it.position()))).max().unwrap()
    }
}

/// A link between two nodes: its two ends, and the bytes in flight to each.
struct Link {
    ends: [LinkEnd; 2],
    is_cut: bool,
}

struct LinkEnd {
    member: Member,
    shard: usize,
    conn: ConnId,
    in_flight: VecDeque<(u64, Vec<u8>)>,
}

/// A client connection driven directly by a test.
#[derive(Clone, Copy)]
struct TestConn {
    node_index: usize,
    shard: usize,
    conn: ConnId,
}

/// When shards run their turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wakeups {
    /// At any time, even without work. Timers fire early in about one turn of seven.
    Constant,
    /// For events and pending work, as in production. Timers fire when due, and early only as a fault.
    OnDemand,
}

pub(super) struct SimCluster<A> {
    pub(super) rng: SmallRng,
    pub(super) now_ms: u64,
    generation: u32,
    pub(super) nodes: Vec<Option<Node>>,
    /// When each dead node restarts.
    restart_at_ms: Vec<u64>,
    links: Vec<Link>,
    /// Pairs of nodes that are partitioned from each other.
    pub(super) partitions: Vec<(NodeId, NodeId)>,
    cluster: Cluster,
    /// The groups that get replicas; by default all. Keys of the others are never served.
    groups: GroupSet,
    wakeups: Wakeups,
    siblings: Siblings,
    planner: Planner,
    replace_after_ms: u64,
    voters: Voters,
    /// The nodes that have a Raft leader in this step.
    leader_side: NodeSet,
    commits: VecDeque<(u64, Change)>,
    /// The clients, each with its node.
    pub(super) clients: Vec<(usize, Client<A>)>,
    delay_ms_max: u64,
    pub(super) faults_enabled: bool,
    /// The shards that leave a record of their node's log unfinished: until when, node and shard.
    preempted_writers: Vec<(u64, usize, usize)>,
    shard_count: usize,
    /// The consistency level that clients request; `None` for the node's default.
    consistency: Option<Consistency>,
    seed: u64,
    /// The append-only log of each node; `None` if persistence is off.
    aofs: Option<Vec<DataDir>>,
    /// Logs split and merge until this time.
    regroups_until_ms: u64,
    /// Offset applied to all wall clocks.
    wall_offset_ms: i64,
    /// A sole primary keeps a log per group, as it does until the logs have merged.
    pub(super) has_separate_logs: bool,
    /// Links send payloads of at least this size in chunks.
    chunk_bytes: usize,
    /// The most bytes that a link transfers in one step.
    link_read_bytes_max: usize,
}

/// A client that writes and reads single keys, one at a time.
struct HistoryClient {
    keys: Vec<String>,
    operations_left: usize,
    pending: Option<usize>,
    history: Rc<RefCell<Vec<Operation>>>,
    /// Stores each number in a hash field, next to a large padding field.
    in_hashes: bool,
}

impl Actor for HistoryClient {
    fn next_requests(&mut self, rng: &mut SmallRng, at: u64) -> Option<Vec<Argv>> {
        if self.pending.is_some() {
            return Some(Vec::new());
        }
        if self.operations_left == 0 {
            return None;
        }
        self.operations_left -= 1;
        let key = rng.random_range(0..KEYS);
        let number = rng.random_range(1..1000);
        let name = &self.keys[key];
        let pad = "x".repeat(1_200);
        let (on_string, on_hash) = match rng.random_range(0..7) {
            0..3 => (format!("GET {name}"), format!("HGET {name} n")),
            3..5 => (format!("SET {name} {number}"), format!("HMSET {name} pad {pad} n {number}")),
            5 => (format!("DEL {name}"), format!("DEL {name}")),
            _ => (format!("INCR {name}"), format!("HINCRBY {name} n 1")),
        };
        let request = argv(if self.in_hashes { &on_hash } else { &on_string });
        let mut history = self.history.borrow_mut();
        self.pending = Some(history.len());
        history.push(Operation::new(on_string.into(), at * TICK_NS));
        Some(vec![match rng.random_ratio(1, 5) {
            true => wrap_in_script(&request, &[name]),
            false => request,
        }])
    }

    fn on_reply(&mut self, reply: Reply, at: u64) {
        let event = self.pending.take().expect("a reply to a request");
        if let Reply::Error(text) = &reply {
            // The outcome is unknown, so the operation is recorded as having no reply.
            assert!(
                ["UNCERTAIN", "NOQUORUM", "TRYAGAIN", "CLUSTERDOWN", "ISOLATED"]
                    .iter()
                    .any(|code| text.starts_with(code)),
                "{text}"
            );
            return;
        }
        self.history.borrow_mut()[event].response = Some((at * TICK_NS, reply));
    }

    fn on_disconnect(&mut self, _: u64) {
        self.pending = None;
    }

    fn has_all_replies(&self) -> bool {
        self.pending.is_none()
    }
}

/// Most seeds get a tiny chunk size, so that even short values are chunked.
pub(super) fn chunk_bytes_for(seed: u64) -> usize {
    [20, 200, CHUNK_BYTES][seed as usize % 3]
}

impl<A: Actor> SimCluster<A> {
    pub(super) fn new(seed: u64) -> Self {
        Self::with_options(seed, false, chunk_bytes_for(seed))
    }

    /// A cluster whose nodes have append-only logs.
    fn durable(seed: u64) -> Self {
        Self::with_options(seed, true, chunk_bytes_for(seed))
    }

    /// A fully replicated cluster.
    fn formed(seed: u64) -> Self {
        let mut sim = Self::with_options(seed, false, CHUNK_BYTES);
        sim.has_separate_logs = false;
        sim.run_until("cluster formation", SimCluster::is_fully_replicated);
        sim.advance_time(1_000);
        sim
    }

    fn advance_time(&mut self, ms: u64) {
        let end_ms = self.now_ms + ms;
        while self.now_ms < end_ms {
            self.step();
        }
    }

    /// The shards of a running node.
    fn shards_of(&mut self, at: usize) -> impl Iterator<Item = &mut Shard> {
        let node = self.nodes[at].as_mut().expect("the node is running");
        node.shards.turns.iter_mut().map(|turn| &mut turn.shard)
    }

    /// Opens a connection that the test drives directly.
    fn connect_to(&mut self, at: usize) -> TestConn {
        let (shard, conn) = self.open(at, Profile::default());
        TestConn { node_index: at, shard, conn }
    }

    fn wire_of(&mut self, TestConn { node_index: at, shard, .. }: TestConn) -> &mut SimulatedWire {
        &mut self.nodes[at].as_mut().expect("the node is running").shards.turns[shard].wire
    }

    /// Sends inline requests, one per line.
    fn send(&mut self, client: TestConn, requests: &str) {
        let bytes = Chunk::copied(format!("{requests}\nECHO end\n").as_bytes());
        self.wire_of(client).events.push_back(WireEvent::Received { conn: client.conn, bytes });
    }

    /// Waits for the replies to one `send`, and returns them with CRLF replaced by spaces.
    fn replies(&mut self, client: TestConn) -> String {
        let mut received = Vec::new();
        let end_ms = self.now_ms + RECOVERY_MS;
        loop {
            received.extend(self.wire_of(client).take(client.conn, usize::MAX));
            if let Some(replies) = received.strip_suffix(b"\r\n$3\r\nend\r\n") {
                return String::from_utf8_lossy(replies).replace("\r\n", " ");
            }
            assert!(
                self.now_ms < end_ms,
                "no reply after {:?}",
                String::from_utf8_lossy(&received)
            );
            self.step();
        }
    }

    fn request(&mut self, client: TestConn, requests: &str) -> String {
        self.send(client, requests);
        self.replies(client)
    }

    /// The node that is the primary of a key.
    fn primary_of(&self, key: &str) -> usize {
        let primary = self.cluster.primary(velodrome_ring::key_slot(key.as_bytes()));
        primary.expect("the key is served").node.0 as usize - 1
    }

    /// A key whose primary is this node.
    fn key_on_node(&self, at: usize) -> String {
        let mut keys = (0..).map(|number| format!("key:{number}"));
        keys.find(|key| self.primary_of(key) == at).expect("every node has groups")
    }

    pub(super) fn with_options(seed: u64, is_durable: bool, chunk_bytes: usize) -> Self {
        Self::with_size(seed, is_durable, chunk_bytes, 3..=5, 1..=2)
    }

    fn with_size(
        seed: u64,
        is_durable: bool,
        chunk_bytes: usize,
        nodes: RangeInclusive<usize>,
        shards: RangeInclusive<usize>,
    ) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let count = rng.random_range(nodes);
        let replicas = 3;
        let mut sim = Self {
            now_ms: 1,
            generation: 0,
            nodes: (0..count).map(|_| None).collect(),
            restart_at_ms: vec![0; count],
            links: Vec::new(),
            partitions: Vec::new(),
            cluster: Cluster::new(Layout { copies: replicas, virtual_nodes: 20 }),
            groups: GroupSet::ALL,
            wakeups: Wakeups::Constant,
            siblings: Siblings::Busy,
            planner: Planner::new(count, REPLACE_AFTER_MS),
            replace_after_ms: REPLACE_AFTER_MS,
            voters: Voters::of(count),
            leader_side: NodeSet::default(),
            commits: VecDeque::new(),
            clients: Vec::new(),
            delay_ms_max: [1, 5, 30][rng.random_range(0..3)],
            faults_enabled: false,
            preempted_writers: Vec::new(),
            shard_count: rng.random_range(shards),
            consistency: None,
            rng,
            seed,
            aofs: is_durable.then(|| (0..count).map(|_| DataDir::default()).collect()),
            regroups_until_ms: 0,
            wall_offset_ms: 0,
            has_separate_logs: false,
            chunk_bytes,
            link_read_bytes_max: usize::MAX,
        };
        sim.has_separate_logs = sim.rng.random_range(0..2 * count) < count;
        let layout = sim.cluster.layout;
        sim.commit(Change::Begin { id: 1, layout });
        for at in 0..count {
            sim.start(at);
            sim.join(at);
        }
        sim
    }

    /// Creates only the groups of these keys. Call it before the cluster has formed.
    fn serve_only(&mut self, keys: &[String]) {
        assert!(self.links.is_empty(), "the planner has not run yet");
        self.groups =
            keys.iter().map(|key| velodrome_ring::key_slot(key.as_bytes()).group()).collect();
        let unserved = self.unserved_routes();
        for at in 0..self.nodes.len() {
            self.shards_of(at).for_each(|shard| shard.env.routes = unserved.clone());
        }
    }

    fn unserved_routes(&self) -> Arc<Routes> {
        let mut routes = Routes::unserved(self.shard_count as u16);
        routes.groups = self.groups;
        Arc::new(routes)
    }

    /// Makes one node the primary of all groups. They may share a log.
    fn bring_primaries_together(&mut self) {
        self.commit(Change::Primaries(Primaries::Together));
        if !self.has_separate_logs {
            self.commit(Change::AllowSharedLog);
        }
    }

    /// Now and then has a shared log split, and soon merged again.
    fn regroup(&mut self) {
        let (next, steps) = match self.cluster.shares_log() {
            true => (Primaries::Spread, 300),
            false => (Primaries::Together, 50),
        };
        if !self.cluster.needs_regrouping() && self.rng.random_ratio(1, steps) {
            self.commit(Change::Primaries(next));
        }
    }

    /// Cuts power to all nodes. Their append-only logs keep what was synced.
    fn power_off_all(&mut self) {
        for at in 0..self.nodes.len() {
            self.nodes[at] = None;
            self.restart_at_ms[at] = self.now_ms + self.rng.random_range(1..1_000);
        }
    }

    /// Starts a new incarnation of a node, with no state but its append-only log.
    fn start(&mut self, at: usize) {
        let Self { shard_count: shards, wall_offset_ms, .. } = *self;
        let has_aof = self.aofs.is_some();
        let sim_config = SimConfig { shards, has_aof, wall_offset_ms, ..SimConfig::default() };
        let mut shards = Shards::new(self.seed, &sim_config);
        let unserved = self.unserved_routes();
        for Turn { shard, .. } in &mut shards.turns {
            (shard.env.routes, shard.env.links.chunk_bytes) = (unserved.clone(), self.chunk_bytes);
            shard.env.ctx.now_ms += self.now_ms;
        }
        self.aofs.iter_mut().for_each(|aofs| aofs[at].open(&mut shards));
        let member = Member { node: NodeId(at as u64 + 1), incarnation: self.cluster.revision + 1 };
        let free_conn_indexes = (0..self.shard_count).map(|_| (0..64).rev().collect()).collect();
        let cluster_updates = VecDeque::new();
        self.nodes[at] =
            Some(Node { member, shards, paused_until_ms: 0, cluster_updates, free_conn_indexes });
    }

    /// Admits a running node, unless it is a member.
    fn join(&mut self, at: usize) {
        let member = self.nodes[at].as_ref().expect("the node is running").member;
        if self.cluster.is_member(member) {
            return;
        }
        self.commit(Change::Join(NodeInfo {
            name: format!("node-{at}"),
            member,
            client_host: "127.0.0.1".into(),
            resp_port: 6379,
            cluster_port: 6379,
            cores: self.shard_count as u16,
            is_durable: self.aofs.is_some(),
            ..NodeInfo::default()
        }));
    }

    fn commit(&mut self, change: Change) {
        if !self.cluster.apply(change) {
            return;
        }
        let cluster = Arc::new(self.cluster.clone());
        for node in self.nodes.iter_mut().flatten() {
            let delay_ms = self.rng.random_range(0..=self.delay_ms_max);
            let after_ms = node.cluster_updates.back().map_or(0, |(at_ms, _)| *at_ms);
            node.cluster_updates.push_back((after_ms.max(self.now_ms + delay_ms), cluster.clone()));
        }
    }

    fn network(&self) -> Network<'_> {
        let runs = |at: &usize| {
            self.nodes[*at].as_ref().is_some_and(|node| node.paused_until_ms <= self.now_ms)
        };
        Network {
            running: (0..self.nodes.len()).filter(runs).collect(),
            partitions: &self.partitions,
        }
    }

    /// Stands in for Raft: admits nodes and commits changes while there is a leader.
    fn run_raft(&mut self) {
        self.leader_side = self.voters.leader_side(self.network());
        if self.leader_side.is_empty() {
            // The next leader restarts the timers.
            self.planner = Planner::new(self.nodes.len(), self.replace_after_ms);
            return;
        }
        let side = self.leader_side;
        (0..self.nodes.len()).filter(|at| side.contains(*at)).for_each(|at| self.join(at));
        while self.commits.front().is_some_and(|(at_ms, _)| *at_ms <= self.now_ms) {
            let (_, change) = self.commits.pop_front().expect("it exists");
            self.commit(change);
        }
    }

    /// Stands in for the control threads. The leader's detects failures and runs the planner.
    fn run_control_plane(&mut self) {
        self.confirm_contact();
        self.connect_links();
        if self.leader_side.is_empty() {
            return;
        }
        self.voters.replace_missing(self.leader_side);
        for at in 0..self.nodes.len() {
            let Some(state) = self.cluster.nodes.get(&NodeId(at as u64 + 1)) else { continue };
            let member = state.info.member;
            let is_down = !self.leader_side.contains(at);
            if is_down != state.is_down {
                self.commit(Change::Down { member, is_down });
            }
        }
        let plan = self.planner.plan_groups(self.now_ms, &self.cluster, self.groups.iter());
        for change in plan.changes {
            let delay_ms = self.rng.random_range(0..=self.delay_ms_max);
            self.commits.push_back((self.now_ms + delay_ms, change));
        }
    }

    /// Tells the nodes that no unclean failover can have replaced them, where that holds.
    fn confirm_contact(&mut self) {
        let network = self.network();
        let at_ns = self.now_ms * 1_000_000;
        let has_contact = |at: &usize| {
            self.nodes[*at].as_ref().is_some_and(|Node { member, .. }| {
                self.cluster.requires_contact(member.node) && self.cluster.is_live(*member)
            }) && network.running.contains(*at)
                && !self.voters.could_exclude(*at, network)
        };
        for at in (0..self.nodes.len()).filter(has_contact).collect::<Vec<_>>() {
            let node = self.nodes[at].as_mut().expect("it runs");
            let seals = self.cluster.seals();
            node.notify(|| ControlEvent::Contact { at_ns, seals });
        }
    }

    /// Links every pair of running nodes that is not partitioned.
    fn connect_links(&mut self) {
        let running = self.network().running;
        let open = self.links.iter().filter(|link| !link.is_cut);
        let linked: HashSet<_> = open
            .map(|Link { ends, .. }| (ends[0].shard, [ends[0].member, ends[1].member]))
            .collect();
        for one in 0..self.nodes.len() {
            for other in one + 1..self.nodes.len() {
                let (Some(left), Some(right)) = (&self.nodes[one], &self.nodes[other]) else {
                    continue;
                };
                let members = [left.member, right.member];
                let are_members = members.iter().all(|member| self.cluster.is_member(*member));
                if !(are_members && running.contains(one) && running.contains(other)) {
                    continue;
                }
                for number in (0..self.shard_count).filter(|it| !linked.contains(&(*it, members))) {
                    self.link([one, other], members, number);
                }
            }
        }
    }

    fn link(&mut self, [one, other]: [usize; 2], members: [Member; 2], number: usize) {
        if self.partitions.contains(&(members[0].node, members[1].node)) {
            return;
        }
        let ends = [(one, members[1]), (other, members[0])].map(|(at, peer)| {
            self.generation += 1;
            let node = self.nodes[at].as_mut().expect("the node is running");
            let conn_index = node.free_conn_indexes[number].pop().expect("a free connection index");
            let conn = ConnId::new(self.generation, conn_index);
            let turn = &mut node.shards.turns[number];
            turn.wire.open(conn);
            turn.shard.linked(conn, peer, number as u16);
            LinkEnd { member: node.member, shard: number, conn, in_flight: VecDeque::new() }
        });
        self.links.push(Link { ends, is_cut: false });
    }

    fn node_of(&self, member: Member) -> Option<usize> {
        let at = member.node.0 as usize - 1;
        self.nodes[at].as_ref().filter(|node| node.member == member).map(|_| at)
    }

    /// Moves bytes along the links, and closes those whose peer has died.
    fn transfer_link_bytes(&mut self) {
        for at in 0..self.links.len() {
            let members = [self.links[at].ends[0].member, self.links[at].ends[1].member];
            let nodes = members.map(|member| self.node_of(member));
            for (from, to) in [(0, 1), (1, 0)] {
                let Some(node) = nodes[from] else { continue };
                let LinkEnd { shard, conn, .. } = self.links[at].ends[from];
                let wire =
                    &mut self.nodes[node].as_mut().expect("the node is running").shards.turns
                        [shard]
                        .wire;
                let bytes = wire.take(conn, self.rng.random_range(1..=self.link_read_bytes_max));
                if !bytes.is_empty() {
                    let delay_ms = self.rng.random_range(0..=self.delay_ms_max);
                    let in_flight = &mut self.links[at].ends[to].in_flight;
                    let after_ms = in_flight.back().map_or(0, |(at_ms, _)| *at_ms);
                    in_flight.push_back((after_ms.max(self.now_ms + delay_ms), bytes));
                }
            }
            if self.partitions.contains(&(members[0].node, members[1].node)) {
                continue;
            }
            for end in 0..2 {
                let Some(node) = nodes[end] else { continue };
                let LinkEnd { shard, conn, ref mut in_flight, .. } = self.links[at].ends[end];
                let wire =
                    &mut self.nodes[node].as_mut().expect("the node is running").shards.turns
                        [shard]
                        .wire;
                while in_flight.front().is_some_and(|(at_ms, _)| *at_ms <= self.now_ms) {
                    let (_, bytes) = in_flight.pop_front().expect("it exists");
                    // An empty entry only delays those behind it.
                    if wire.is_reading(conn) && !bytes.is_empty() {
                        let bytes = Chunk::copied(&bytes);
                        wire.events.push_back(WireEvent::Received { conn, bytes });
                    }
                }
                if nodes[1 - end].is_none() && wire.is_reading(conn) {
                    let reason = CloseReason::End;
                    wire.events.push_back(WireEvent::PeerClosed { conn, reason });
                }
            }
        }
    }

    /// Reports closed links to the shards at both ends.
    fn reap_links(&mut self) {
        for at in 0..self.links.len() {
            for end in 0..2 {
                let LinkEnd { member, shard, conn, .. } = self.links[at].ends[end];
                let Some(node) = self.node_of(member) else { continue };
                let node = self.nodes[node].as_mut().expect("the node is running");
                let wire = &mut node.shards.turns[shard].wire;
                if wire.reap(conn) {
                    wire.events.push_back(WireEvent::Closed { conn });
                    node.free_conn_indexes[shard].push(conn.index() as u32);
                    self.links[at].is_cut = true;
                } else if self.links[at].is_cut && wire.is_reading(conn) {
                    let reason = CloseReason::End;
                    wire.events.push_back(WireEvent::PeerClosed { conn, reason });
                }
            }
        }
        let is_open = |link: &Link| {
            link.ends.iter().any(|end| {
                let node = self.node_of(end.member).and_then(|at| self.nodes[at].as_ref());
                node.is_some_and(|node| node.shards.turns[end.shard].wire.contains(end.conn))
            })
        };
        if !self.links.iter().any(|link| link.is_cut) {
            return;
        }
        let kept: Vec<bool> = self.links.iter().map(|link| !link.is_cut || is_open(link)).collect();
        let mut kept = kept.into_iter();
        self.links.retain(|_| kept.next().unwrap_or(true));
    }

    fn turn(&mut self, at: usize, shard: usize) {
        let now_ms = self.now_ms;
        let Some(node) = &mut self.nodes[at] else { return };
        if node.paused_until_ms > now_ms {
            return;
        }
        let has_leader = self.leader_side.contains(at);
        let me = node.member;
        while has_leader && node.cluster_updates.front().is_some_and(|(at_ms, _)| *at_ms <= now_ms)
        {
            let (_, cluster) = node.cluster_updates.pop_front().expect("it exists");
            // A node that has been away gets a snapshot.
            if node.cluster_updates.get(UPDATES_MAX).is_some_and(|(at_ms, _)| *at_ms <= now_ms) {
                continue;
            }
            let indexes = &node.shards.turns[0].shard.env.node_state.indexes;
            cluster.indexes.iter().for_each(|definitions| indexes.sync_from(definitions));
            node.notify(|| ControlEvent::Cluster { cluster: cluster.clone(), me });
        }
        if let Some(aofs) = self.aofs.as_mut().filter(|_| self.rng.random()) {
            aofs[at].write_frame(&mut node.shards);
        }
        let turn = &mut node.shards.turns[shard];
        turn.wire.report_sent();
        let now_ns = now_ms * 1_000_000;
        match self.wakeups {
            Wakeups::Constant => {
                turn.wire.set_time(now_ns, now_ms % 50 < 5 || self.rng.random_ratio(1, 20));
            }
            Wakeups::OnDemand => {
                turn.wire.set_time(now_ns, self.faults_enabled && self.rng.random_ratio(1, 20));
                turn.wire.fire_due_timers(now_ns);
                if turn.wire.events.is_empty() && !turn.has_work() {
                    return;
                }
            }
        }
        turn_with_loans(&mut node.shards.turns, shard, (self.siblings, &mut self.rng));
        let turn = &mut node.shards.turns[shard];
        for request in std::mem::take(&mut turn.shard.env.control_requests) {
            let change = match request {
                ControlRequest::Propose(commands) => Change::Groups(commands),
                ControlRequest::Relocated(report) => Change::Relocated(report),
                ControlRequest::LinkLost { .. } => continue,
            };
            if has_leader {
                let delay_ms = self.rng.random_range(1..=self.delay_ms_max + 1);
                self.commits.push_back((now_ms + delay_ms, change));
            }
        }
    }

    /// Advances time by up to 2 ms and runs everything that is due.
    fn step(&mut self) {
        self.now_ms += self.rng.random_range(0..3);
        if self.faults_enabled && self.rng.random_ratio(1, 150) {
            self.inject_fault();
        }
        if self.faults_enabled && self.rng.random_ratio(1, 4) {
            let [at, shard, ms] =
                [self.nodes.len(), self.shard_count, 30].map(|end| self.rng.random_range(0..end));
            self.preempt_writer(at, shard, ms as u64);
        }
        self.resume_writers();
        if self.now_ms < self.regroups_until_ms {
            self.regroup();
        }
        for at in 0..self.nodes.len() {
            if self.nodes[at].is_none() && self.now_ms >= self.restart_at_ms[at] {
                self.start(at);
            }
        }
        self.run_raft();
        if self.now_ms.is_multiple_of(CONTROL_MS) {
            self.run_control_plane();
        }
        self.transfer_link_bytes();
        self.reap_links();
        for at in 0..self.nodes.len() {
            for shard in 0..self.shard_count {
                if self.rng.random_ratio(2, 3) {
                    self.turn(at, shard);
                }
            }
        }
        for client in 0..self.clients.len() {
            self.step_client(client);
        }
    }

    /// Leaves the next record of a shard in its node's log unfinished, for at most `ms`.
    fn preempt_writer(&mut self, at: usize, shard: usize, ms: u64) {
        if let Some(node) = &mut self.nodes[at] {
            node.shards.turns[shard].shard.env.log.preempt();
            self.preempted_writers.push((self.now_ms + ms, at, shard));
        }
    }

    fn resume_writers(&mut self) {
        for (_, at, shard) in self.preempted_writers.extract_if(.., |it| it.0 <= self.now_ms) {
            if let Some(node) = &mut self.nodes[at] {
                node.shards.turns[shard].shard.env.log.resume();
            }
        }
    }

    fn step_client(&mut self, number: usize) {
        let at_ms = self.now_ms;
        let (node, client) = &mut self.clients[number];
        let Some(host) = &mut self.nodes[*node] else {
            if client.state == ConnState::Open {
                client.state = ConnState::Dropped;
                client.disconnect(at_ms);
            }
            return self.reconnect(number);
        };
        let wire = &mut host.shards.turns[client.shard].wire;
        if client.state == ConnState::Open && wire.reap(client.conn) {
            wire.events.push_back(WireEvent::Closed { conn: client.conn });
            host.free_conn_indexes[client.shard].insert(0, client.conn.index() as u32);
        }
        if client.state == ConnState::Open && !wire.contains(client.conn) {
            // The node has closed the connection, or has restarted since the client connected.
            client.state = ConnState::Dropped;
            client.disconnect(at_ms);
        }
        if client.state != ConnState::Open {
            return self.reconnect(number);
        }
        if self.rng.random_ratio(1, 3) {
            client.send_requests(&mut self.rng, at_ms);
        }
        if !client.outgoing.is_empty() && wire.is_reading(client.conn) {
            let conn = client.conn;
            let bytes = Chunk::copied(&client.outgoing);
            client.outgoing.clear();
            wire.events.push_back(WireEvent::Received { conn, bytes });
        }
        let received = wire.take(client.conn, usize::MAX);
        if !received.is_empty() {
            client.receive(&received, at_ms);
        }
    }

    /// Reconnects a client to a random node, if that node is running.
    fn reconnect(&mut self, number: usize) {
        let at = self.rng.random_range(0..self.nodes.len());
        if self.nodes[at].is_some() && !self.clients[number].1.done {
            let (shard, conn) = self.open(at, Profile::default());
            let (node, client) = &mut self.clients[number];
            (*node, client.shard, client.conn, client.state) = (at, shard, conn, ConnState::Open);
        }
    }

    /// Connects a client to a random node.
    pub(super) fn connect(&mut self, actor: A) {
        let at = self.rng.random_range(0..self.nodes.len());
        let (shard, conn) = self.open(at, Profile::default());
        self.clients.push((at, Client::new(actor, shard, conn)));
    }

    fn open(&mut self, at: usize, client_info: Profile) -> (usize, ConnId) {
        let shard = self.rng.random_range(0..self.shard_count);
        self.generation += 1;
        let node = self.nodes[at].as_mut().expect("the node is running");
        let conn_index = node.free_conn_indexes[shard].pop().expect("a free connection index");
        let conn = ConnId::new(self.generation, conn_index);
        let turn = &mut node.shards.turns[shard];
        turn.wire.open(conn);
        turn.shard.env.node_state.connections.add(ShardId::from_index(shard), 1);
        turn.shard.worker.open(&turn.shard.env, conn, client_info, Scope::Cluster);
        let session = turn.shard.worker.session(conn).expect("the connection is open");
        session.options_mut().consistency = self.consistency;
        (shard, conn)
    }

    /// Sends requests to a node over a new connection, and expects these replies.
    pub(super) fn exchange(
        &mut self,
        at: usize,
        is_memcached: bool,
        requests: &str,
        expected: &str,
    ) {
        let conn = self.open(at, Profile { is_memcached, ..Profile::default() });
        self.exchange_over(at, conn, requests, expected);
    }

    /// Like `exchange`, over an existing connection to one of the node's shards.
    fn exchange_over(
        &mut self,
        at: usize,
        (shard, conn): (usize, ConnId),
        requests: &str,
        expected: &str,
    ) {
        let mut received = Vec::new();
        let end_ms = self.now_ms + RECOVERY_MS;
        let mut unsent = Some(Chunk::copied(requests.as_bytes()));
        while received.len() < expected.len() && self.now_ms < end_ms {
            let node = self.nodes[at].as_mut().expect("the node is running");
            let wire = &mut node.shards.turns[shard].wire;
            wire.events.extend(unsent.take().map(|bytes| WireEvent::Received { conn, bytes }));
            received.extend(wire.take(conn, usize::MAX));
            self.step();
        }
        assert_eq!(String::from_utf8_lossy(&received), expected);
    }

    fn inject_fault(&mut self) {
        let at = self.rng.random_range(0..self.nodes.len());
        let id = NodeId(at as u64 + 1);
        match self.rng.random_range(0..6) {
            0 | 1 if self.can_crash_safely(at) => {
                self.nodes[at] = None;
                self.restart_at_ms[at] = self.now_ms + self.rng.random_range(1..2_000);
                if let Some(aofs) = &mut self.aofs {
                    aofs[at].close([0, 1, 3, usize::MAX][self.rng.random_range(0..4)]);
                }
            }
            2 => {
                if let Some(node) = &mut self.nodes[at] {
                    node.paused_until_ms = self.now_ms + self.rng.random_range(1..1_500);
                }
            }
            3 => {
                for other in (0..self.nodes.len() as u64).map(|other| NodeId(other + 1)) {
                    if other != id {
                        self.partitions.push((id.min(other), id.max(other)));
                    }
                }
            }
            _ => self.partitions.clear(),
        }
    }

    /// Writes survive only while no majority of a group's replicas loses its state at once.
    fn can_crash_safely(&self, at: usize) -> bool {
        let Some(node) = &self.nodes[at] else { return false };
        self.groups.iter().all(|number| {
            let group = &self.cluster.groups[number.index()];
            let replicas = &group.configuration.copies;
            let epoch = group.configuration.epoch;
            let is_intact = |replica: &&Member| {
                let node = self.node_of(**replica).and_then(|at| self.nodes[at].as_ref());
                node.is_some_and(|node| node.position(number).epoch() == epoch)
            };
            let intact = replicas.iter().filter(is_intact).count();
            !replicas.contains(&node.member) || intact > replicas.len() / 2 + 1
        })
    }

    /// Runs all clients to completion, injecting faults for the first `ms` milliseconds.
    pub(super) fn run_with_faults(&mut self, ms: u64) {
        let are_done = |sim: &Self| sim.clients.iter().all(|(_, client)| client.done);
        let end_ms = self.now_ms + ms;
        self.faults_enabled = true;
        self.run_until("the fault phase", |sim| sim.now_ms >= end_ms || are_done(sim));
        self.faults_enabled = false;
        self.partitions.clear();
        self.run_until("the clients to finish", are_done);
    }

    /// Runs until `done` returns true; panics after `RECOVERY_MS`.
    pub(super) fn run_until(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        let end_ms = self.now_ms + RECOVERY_MS;
        while !done(self) {
            self.step();
            assert!(self.now_ms < end_ms, "timed out waiting for {what}: {}", self.describe());
        }
    }

    fn describe(&self) -> String {
        let unserved = self.configurations().filter(|it| it.primary.is_none());
        let waiting: Vec<_> = self
            .clients
            .iter()
            .map(|(node, it)| (node, it.state, it.done, it.actor.has_all_replies()))
            .collect();
        let nodes: Vec<_> =
            self.nodes.iter().map(|node| node.as_ref().map(|it| it.member)).collect();
        format!(
            "{} ms, {} groups without a primary, clients {waiting:?}, nodes {nodes:?}, first group {:?}",
            self.now_ms,
            unserved.count(),
            self.configurations().next()
        )
    }

    /// Sets the wall clocks of all nodes.
    fn set_clocks(&mut self, wall_offset_ms: i64) {
        self.wall_offset_ms = wall_offset_ms;
        for node in self.nodes.iter_mut().flatten() {
            node.shards.turns.iter_mut().for_each(|turn| turn.wire.wall_offset_ms = wall_offset_ms);
        }
    }

    /// The remaining TTL of each item on a node.
    fn ttls_ms(&self, at: usize) -> BTreeMap<Vec<u8>, u64> {
        let mut ttls_ms = BTreeMap::new();
        for Turn { shard, .. } in
            &self.nodes[at].as_ref().expect("the node is running").shards.turns
        {
            let now_ms = shard.env.ctx.now_ms;
            let slots = SlotRange::ALL;
            let rest = shard.store.engine().export_range(
                slots,
                0,
                usize::MAX,
                now_ms,
                &mut |key, item| {
                    let expires_at_ms = item.expires_at_ms.expect("every item has a TTL").get();
                    ttls_ms.insert(key.bytes.to_vec(), expires_at_ms - now_ms);
                },
            );
            assert_eq!(rest, None, "one export covers all items");
        }
        ttls_ms
    }

    fn configurations(&self) -> impl Iterator<Item = &Configuration> {
        self.groups.iter().map(|group| &self.cluster.groups[group.index()].configuration)
    }

    /// Whether every group has a primary and three running replicas.
    pub(super) fn is_fully_replicated(&self) -> bool {
        self.configurations().all(|configuration| {
            configuration.primary.is_some()
                && configuration.copies.len() == 3
                && configuration.copies.iter().all(|replica| self.node_of(*replica).is_some())
        })
    }

    /// The items of all replicas on a node.
    pub(super) fn items(&mut self, at: usize) -> Items {
        items(&mut self.nodes[at].as_mut().expect("the node is running").shards.turns)
    }

    /// Waits for recovery, then checks that all replicas are identical.
    pub(super) fn recover_and_check_replicas(&mut self) {
        self.run_until("recovery", SimCluster::is_fully_replicated);
        // With tiny chunks, one replica may lag many seconds behind the majority.
        self.run_until("the last chunks", |sim| {
            let mut turns = sim.nodes.iter().flatten().flat_map(|node| &node.shards.turns);
            turns.all(|turn| turn.shard.env.links.lanes_bytes == 0)
        });
        let settled_ms = self.now_ms + 3_000;
        self.run_until("replicas to settle", |sim| sim.now_ms >= settled_ms);
        self.check_replicas();
    }

    fn check_replicas(&self) {
        self.groups.iter().for_each(|group| self.check_replicas_of(group));
    }

    fn check_replicas_of(&self, group: GroupId) {
        let replicas = &self.cluster.groups[group.index()].configuration.copies;
        let slots = group.slots();
        let items_of = |replica: &Member| {
            let node = self.nodes[replica.node.0 as usize - 1].as_ref();
            items_in(&node.expect("the node is running").shards.turns, slots)
        };
        let first = items_of(&replicas[0]);
        for replica in &replicas[1..] {
            assert_eq!(first, items_of(replica), "replicas of group {group} differ: {replicas:?}");
        }
    }
}

/// Values by slot and key.
pub(super) type Items = BTreeMap<(Slot, Vec<u8>), Vec<u8>>;

/// The items of these shards.
pub(super) fn items(turns: &mut [Turn<SimulatedWire>]) -> Items {
    items_in(turns, SlotRange::ALL)
}

fn items_in(turns: &[Turn<SimulatedWire>], slots: SlotRange) -> Items {
    let mut items = Items::new();
    for Turn { shard, .. } in turns {
        let now_ms = shard.env.ctx.now_ms;
        let mut from = Some(0);
        while let Some(start) = from {
            from = shard.store.engine().export_range(
                slots,
                start,
                1 << 20,
                now_ms,
                &mut |key, item| {
                    items.insert((key.slot, key.bytes.to_vec()), item.value.as_bytes().to_vec());
                },
            );
        }
    }
    items
}

fn check_history(mut sim: SimCluster<HistoryClient>) {
    sim.run_until("cluster formation", SimCluster::is_fully_replicated);
    let keys: Vec<String> = (0..KEYS).map(|key| format!("key:{key}")).collect();
    let history = Rc::new(RefCell::new(Vec::new()));
    let in_hashes = sim.seed % 2 == 1;
    for _ in 0..CLIENTS {
        let keys = keys.clone();
        let history = history.clone();
        sim.connect(HistoryClient {
            keys,
            operations_left: OPERATIONS,
            pending: None,
            history,
            in_hashes,
        });
    }
    sim.faults_enabled = true;
    if sim.aofs.is_some() {
        let power_loss_ms = sim.now_ms + sim.rng.random_range(100..2_000);
        sim.run_until("the power loss", |sim| sim.now_ms >= power_loss_ms);
        sim.power_off_all();
        // Until all nodes are back, a further crash could lose the only replica of a write.
        (sim.faults_enabled, sim.partitions) = (false, Vec::new());
        sim.run_until("the restart", SimCluster::is_fully_replicated);
        sim.faults_enabled = true;
    }
    sim.run_with_faults(6_000);
    sim.recover_and_check_replicas();
    let history = history.borrow();
    assert!(history.iter().any(|event| event.response.is_some()), "no request got a reply");
    assert_serializable_in_real_time(&history);
}

#[test]
fn history_is_serializable_under_faults() {
    each_seed("cluster", 12, |seed| check_history(SimCluster::new(seed)));
}

#[test]
fn history_is_serializable_with_one_primary() {
    each_seed("one primary", 8, |seed| {
        let mut sim = SimCluster::with_size(seed, seed % 4 == 3, CHUNK_BYTES, 3..=3, 1..=2);
        sim.bring_primaries_together();
        check_history(sim);
    });
}

#[test]
fn history_is_serializable_after_total_power_loss() {
    each_seed("power loss", 8, |seed| {
        let sim = SimCluster::durable(seed);
        check_history(sim);
    });
}

#[test]
fn every_protocol_reaches_the_keys_of_all_nodes() {
    each_seed("protocols", 5, |seed| {
        let mut sim = SimCluster::<HistoryClient>::new(seed);
        sim.run_until("cluster formation", SimCluster::is_fully_replicated);
        let all = |each: &dyn Fn(u32) -> String| (0..50).map(each).collect::<String>();
        let sets = all(&|key| format!("set key:{key} 0 0 2\r\n{key:02}\r\n"));
        sim.exchange(0, true, &sets, &"STORED\r\n".repeat(50));
        let gets = all(&|key| format!("GET key:{key}\r\n"));
        sim.exchange(1, false, &gets, &all(&|key| format!("$2\r\n{key:02}\r\n")));
        let line = all(&|key| format!(" key:{key}"));
        let values = all(&|key| format!("VALUE key:{key} 0 2\r\n{key:02}\r\n"));
        sim.exchange(2, true, &format!("get none{line}\r\n"), &format!("{values}END\r\n"));
        sim.exchange(1, true, "flush_all\r\n", "OK\r\n");
        sim.exchange(2, false, "DBSIZE\r\n", ":0\r\n");
    });
}

/// A client of the first node writes a large value to the second over slow links. Returns how many
/// small requests to that node complete in the meantime.
fn replies_during_large_write(seed: u64) -> usize {
    let mut sim = SimCluster::<HistoryClient>::with_options(seed, false, 4_000);
    sim.delay_ms_max = 1;
    sim.run_until("cluster formation", SimCluster::is_fully_replicated);
    sim.link_read_bytes_max = 4_000;
    let is_on_second_node = |key: &String| {
        let group = velodrome_ring::key_slot(key.as_bytes()).group();
        let primary = sim.cluster.groups[group.index()].configuration.primary;
        primary.is_some_and(|primary| primary.node == NodeId(2))
    };
    let keys = (0..).map(|key| format!("key:{key}")).filter(is_on_second_node);
    let keys: Vec<String> = keys.take(2).collect();
    let (shard, setter) = sim.open(0, Profile::default());
    let mut getters = std::iter::repeat_with(|| sim.open(0, Profile::default()));
    let (_, getter) = getters.find(|(at, _)| *at == shard).expect("both use the same link");
    let mut set = Vec::new();
    let get = format!("GET {}\r\n", keys[1]);
    encode_command(&mut set, &[b"SET", keys[0].as_bytes(), &[b'v'; 100_000]]);
    let mut requests = vec![(setter, set), (getter, get.clone().into())];
    let mut reply_count = 0;
    let end_ms = sim.now_ms + RECOVERY_MS;
    while sim.now_ms < end_ms {
        let node = sim.nodes[0].as_mut().expect("the node is running");
        let wire = &mut node.shards.turns[shard].wire;
        for (conn, bytes) in requests.drain(..) {
            let bytes = Chunk::copied(&bytes);
            wire.events.push_back(WireEvent::Received { conn, bytes });
        }
        let reply = wire.take(setter, usize::MAX);
        if !reply.is_empty() {
            assert_eq!(String::from_utf8_lossy(&reply), "+OK\r\n");
            return reply_count;
        }
        if !wire.take(getter, usize::MAX).is_empty() {
            reply_count += 1;
            requests.push((getter, get.clone().into()));
        }
        sim.step();
    }
    panic!("the value did not arrive");
}

#[test]
fn small_requests_do_not_wait_for_large_values() {
    each_seed("large values", 5, |seed| {
        let reply_count = replies_during_large_write(seed);
        println!("{reply_count} replies in the meantime");
        assert!(reply_count >= 3);
    });
}

#[test]
fn malformed_chunks_close_their_link() {
    let frame = |to: ShardId, bytes: &[u8]| {
        let len = (bytes.len() as u32).to_le_bytes();
        let to = to.number().to_le_bytes();
        [&len[..], &to, &[0; 2], bytes].concat()
    };
    let malformed = [
        frame(CHUNK, &frame(CHUNK, b"a chunk of a chunk")),
        frame(CHUNK, &frame(ShardId::FIRST, b"no parcel")),
        frame(CHUNK, &[u8::MAX; 8]),
    ];
    let mut sim = SimCluster::<HistoryClient>::with_options(0, false, CHUNK_BYTES);
    sim.has_separate_logs = false;
    for bytes in malformed {
        sim.run_until("a link", |sim| sim.is_fully_replicated() && !sim.links[0].is_cut);
        let LinkEnd { member, shard, conn, .. } = sim.links[0].ends[0];
        let node = sim.node_of(member).expect("the node is running");
        let bytes = Chunk::copied(&bytes);
        let event = WireEvent::Received { conn, bytes };
        sim.nodes[node].as_mut().expect("the node is running").shards.turns[shard]
            .wire
            .events
            .push_back(event);
        sim.turn(node, shard);
        let wire = &sim.nodes[node].as_ref().expect("the node is running").shards.turns[shard].wire;
        assert!(!wire.is_reading(conn));
    }
}

#[test]
fn replica_ttls_match_the_primary_across_clock_steps() {
    const HOUR_MS: i64 = 3_600_000;
    each_seed("clocks", 2, |seed| {
        let mut sim = SimCluster::<HistoryClient>::new(seed);
        sim.run_until("cluster formation", SimCluster::is_fully_replicated);
        let mut expected = BTreeMap::new();
        for (round, wall_offset_ms) in [0, HOUR_MS, -HOUR_MS, 0].into_iter().enumerate() {
            sim.set_clocks(wall_offset_ms);
            let stepped_ms = sim.now_ms + 500;
            sim.run_until("the next clock check", |sim| sim.now_ms >= stepped_ms);
            let wall_ms = START_MS.saturating_add_signed(wall_offset_ms) + sim.now_ms;
            let at = wall_ms / 1000 * 1000 + 7_200_000;
            let node = round % sim.nodes.len();
            let set = format!("SET a{round} 1 PX 5000000\r\nSET b{round} 1 PXAT {at}\r\n");
            let query = format!("PEXPIRETIME b{round}\r\n");
            sim.exchange(node, false, &(set + &query), &format!("+OK\r\n+OK\r\n:{at}\r\n"));
            expected.insert(format!("a{round}").into_bytes(), sim.now_ms + 5_000_000);
            expected.insert(format!("b{round}").into_bytes(), sim.now_ms + at - wall_ms);
            // The next incarnation of this node starts from the stepped wall clock.
            sim.nodes[node] = None;
            sim.run_until("the restart", SimCluster::is_fully_replicated);
            let replicated_ms = sim.now_ms + 3_000;
            sim.run_until("replication", |sim| sim.now_ms >= replicated_ms);
            let ttls: Vec<_> = (0..sim.nodes.len()).map(|at| sim.ttls_ms(at)).collect();
            for (key, end_ms) in &expected {
                let replicas: Vec<u64> =
                    ttls.iter().filter_map(|it| it.get(key).copied()).collect();
                assert_eq!(replicas.len(), 3);
                let min = replicas.iter().min().unwrap();
                let max = replicas.iter().max().unwrap();
                let left_ms = end_ms - sim.now_ms;
                assert!(
                    max - min <= 100 && max.abs_diff(left_ms) < 2_000,
                    "{replicas:?}, {left_ms}"
                );
            }
        }
    });
}

/// After a power loss, machines may serve for a while before their clocks are synchronised.
#[test]
fn ttls_loaded_before_clock_synchronisation_are_not_extended() {
    each_seed("unsynchronised clocks", 5, |seed| {
        let mut sim = SimCluster::<HistoryClient>::durable(seed);
        sim.run_until("cluster formation", SimCluster::is_fully_replicated);
        sim.exchange(0, false, "SET old 1 PX 5000000\r\n", "+OK\r\n");
        let old_ms = sim.now_ms + 5_000_000;
        let saved_ms = sim.now_ms + 3_000;
        sim.run_until("replication", |sim| sim.now_ms >= saved_ms);
        sim.power_off_all();
        // One node has lost its disk, so it resynchronises from what the others have loaded.
        sim.aofs.as_mut().expect("persistence is on")[2].close(usize::MAX);
        sim.set_clocks(60_000 - START_MS as i64);
        sim.run_until("the restart", SimCluster::is_fully_replicated);
        sim.exchange(1, false, "SET new 1 PX 5000000\r\n", "+OK\r\n");
        let new_ms = sim.now_ms + 5_000_000;
        let replicated_ms = sim.now_ms + 3_000;
        sim.run_until("replication", |sim| sim.now_ms >= replicated_ms);
        sim.set_clocks(0);
        let settled_ms = sim.now_ms + 3_000;
        sim.run_until("replicas to settle", |sim| sim.now_ms >= settled_ms);
        for (key, end_ms) in [(&b"old"[..], old_ms), (b"new", new_ms)] {
            let ttls = (0..sim.nodes.len()).map(|at| sim.ttls_ms(at).get(key).copied());
            let ttls: Vec<u64> = ttls.flatten().collect();
            let min = ttls.iter().min().unwrap();
            let max = ttls.iter().max().unwrap();
            let left_ms = end_ms - sim.now_ms;
            assert!(ttls.len() == 3 && max - min <= 100, "{ttls:?}");
            assert!(max.abs_diff(left_ms) < 2_000, "{ttls:?}, {left_ms}");
        }
    });
}

/// A node may evict items of which it is the primary to free memory for replicated writes. Those
/// evictions must be replicated too.
#[test]
fn evictions_are_replicated() {
    const ROUNDS: usize = 500;
    const PIPELINE_LEN: usize = 30;
    each_seed("evictions", 1, |seed| {
        let mut sim = SimCluster::<HistoryClient>::with_options(seed, false, CHUNK_BYTES);
        sim.run_until("cluster formation", SimCluster::is_fully_replicated);
        let value = "v".repeat(100);
        let conn = sim.open(0, Profile::default());
        for round in 0..ROUNDS {
            let set = |number: usize| format!("SET {round}:{number} {value}\r\n");
            let sets: String = (0..PIPELINE_LEN).map(set).collect();
            sim.exchange_over(0, conn, &sets, &"+OK\r\n".repeat(PIPELINE_LEN));
        }
        let settled_ms = sim.now_ms + 5_000;
        sim.run_until("replicas to settle", |sim| sim.now_ms >= settled_ms);
        sim.check_replicas();
        let items: usize = (0..sim.nodes.len()).map(|at| sim.items(at).len()).sum();
        assert!(items < 3 * ROUNDS * PIPELINE_LEN, "some were evicted");
    });
}

#[test]
fn local_replica_serves_reads_while_the_primary_is_paused() {
    let mut sim = SimCluster::<HistoryClient>::with_options(1, false, CHUNK_BYTES);
    sim.consistency = Some(Consistency::One);
    sim.run_until("cluster formation", SimCluster::is_fully_replicated);
    let node = sim.nodes[0].as_mut().expect("the node is running");
    let turns = node.shards.turns.iter_mut();
    turns.for_each(|turn| turn.shard.env.config.read_preference = ReadPreference::Nearest);
    let has_local_replica = |group: GroupId| {
        let replicas = &sim.cluster.groups[group.index()].configuration.copies;
        replicas[0].node != NodeId(1) && replicas.iter().any(|replica| replica.node == NodeId(1))
    };
    let mut keys = (0..).map(|key| format!("key:{key}"));
    let key = keys.find(|key| has_local_replica(velodrome_ring::key_slot(key.as_bytes()).group()));
    let key = key.expect("there are many keys");
    sim.exchange(1, false, &format!("SET {key} 1\r\n"), "+OK\r\n");
    let replicated_ms = sim.now_ms + 500;
    sim.run_until("replication", |sim| sim.now_ms >= replicated_ms);
    let now_ms = sim.now_ms;
    sim.nodes.iter_mut().skip(1).flatten().for_each(|it| it.paused_until_ms = now_ms + 500);
    sim.exchange(0, false, &format!("GET {key}\r\n"), "$1\r\n1\r\n");
    assert!(sim.now_ms < now_ms + 500, "the read waited for a paused node");
}

/// A full resynchronisation transfers whole collections, and loses no concurrent change.
#[test]
fn large_collections_are_replicated_in_slices() {
    each_seed("large collections", 2, |seed| {
        let mut sim = SimCluster::<HistoryClient>::with_options(seed, false, 1_000);
        sim.run_until("cluster formation", SimCluster::is_fully_replicated);
        let members =
            |range: Range<u32>, each: &dyn Fn(u32) -> String| range.map(each).collect::<String>();
        let scored = |range| members(range, &|it| format!(" {} member:{it}", it % 7));
        let elements = members(0..900, &|it| format!(" element:{it}"));
        let fill = format!("ZADD sorted{}\r\nRPUSH {{k}}list{elements}\r\n", scored(0..900));
        sim.exchange(0, false, &fill, ":900\r\n:900\r\n");
        sim.exchange(
            1,
            false,
            "COPY {k}list {k}copy\r\nLPOP {k}copy\r\n",
            ":1\r\n$9\r\nelement:0\r\n",
        );
        for node in 0..sim.nodes.len() {
            sim.nodes[node] = None;
            let other = (node + 1) % sim.nodes.len();
            sim.run_until("failover", |sim| {
                let mut groups = sim.cluster.groups.iter();
                groups
                    .all(|it| it.configuration.primary.is_some_and(|it| sim.node_of(it).is_some()))
            });
            for round in 0..20 {
                let first = 900 + 200 * node as u32 + 10 * round;
                let changes =
                    format!("ZADD sorted{}\r\nRPOP {{k}}list\r\n", scored(first..first + 10));
                let last = format!("element:{}", 899 - 20 * node as u32 - round);
                let replies = format!(":10\r\n${}\r\n{last}\r\n", last.len());
                sim.exchange(other, false, &changes, &replies);
            }
            sim.run_until("the restart", SimCluster::is_fully_replicated);
        }
        let settled_ms = sim.now_ms + 3_000;
        sim.run_until("replicas to settle", |sim| sim.now_ms >= settled_ms);
        sim.check_replicas();
        let lens =
            format!(":{}\r\n:{}\r\n", 900 + 200 * sim.nodes.len(), 900 - 20 * sim.nodes.len());
        sim.exchange(0, false, "ZCARD sorted\r\nLLEN {k}list\r\n", &lens);
        let shards = sim.nodes.iter().flatten().flat_map(|node| &node.shards.turns);
        let sliced: u64 = shards.map(|turn| turn.shard.env.links.sliced_count).sum();
        assert!(sliced > 0, "no collection was sliced");
    });
}

/// Writes acknowledged by the primary alone are sometimes lost. If the checker missed that, the
/// serializability tests would prove nothing.
#[test]
#[should_panic(expected = "no serial order")]
fn checker_detects_lost_writes() {
    // Few seeds lose a write, so the search begins at one that is known to.
    for seed in 88..488 {
        println!("seed {seed}");
        let mut sim = SimCluster::new(seed);
        sim.consistency = Some(Consistency::One);
        check_history(sim);
    }
}
