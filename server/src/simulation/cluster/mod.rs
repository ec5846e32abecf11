//! Simulates a cluster of several nodes under injected faults.
//!
//! The shards run their real turns. Links are delayed and partitioned. Nodes pause, crash and
//! restart, either empty or from their append-only logs. Raft is replaced by a single list of
//! changes that eventually reaches every node. At the end the history must be serializable and all
//! replicas must be identical.

mod forwarding;
mod full_replicas;
mod keyspace;

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use velodrome_config::{Consistency, ReadPreference};
use velodrome_control::features::Features;
use velodrome_control::{self as control, Ask};
use velodrome_engine::log;
use velodrome_net::{Chunk, CloseReason, ConnId, Event as WireEvent};
use velodrome_protocol::resp::encode_command;
use velodrome_ring::cluster::{Change, Cluster, GROUP_COUNT, Layout, NodeInfo, group_of};
use velodrome_ring::planner::Planner;
use velodrome_ring::replication::Member;
use velodrome_ring::{NodeId, SLOT_COUNT};

use super::actor::{Actor, Answer, Client, Line, Words, by_script, words};
use super::node::{START_MS, Shards, Weather};
use super::seeds::each_seed;
use super::serial_order::{Deed, Event, is_serializable};
use super::wire::SimulatedWire;
use crate::cluster::lane::PIECE;
use crate::durability::records::Records;
use crate::durability::standings::{Noted, Standings};
use crate::limits::PIECE_BYTES;
use crate::mail::news::News;
use crate::mail::parcel::Scope;
use crate::mail::routes::Routes;
use crate::node::turn::Turn;
use crate::session::Profile;
use crate::shard::Shard;

const KEYS: usize = 3;
const CLIENTS: usize = 4;
const DEEDS: usize = 7;
const CONTROL_MS: u64 = 100;
/// Within this time a healthy cluster must reply to every request and resynchronise its replicas.
const RECOVERY_MS: u64 = 60_000;

/// The current incarnation of a node.
pub(super) struct Node {
    member: Member,
    shards: Shards,
    paused_until_ms: u64,
    /// Cluster states still to be delivered to the shards, each with its delivery time.
    news: VecDeque<(u64, Arc<Cluster>)>,
    free_places: Vec<Vec<u32>>,
}

/// A link between two nodes: its two ends, and the bytes in flight to each.
struct Link {
    ends: [End; 2],
    is_cut: bool,
}

struct End {
    member: Member,
    shard: usize,
    conn: ConnId,
    arriving: VecDeque<(u64, Vec<u8>)>,
}

/// A client connection driven directly by a test.
#[derive(Clone, Copy)]
struct Dialled {
    at: usize,
    shard: usize,
    conn: ConnId,
}

/// A shard's append-only log records, one entry per turn.
type Turns = Vec<Vec<u8>>;

pub(super) struct World<A> {
    pub(super) rng: SmallRng,
    pub(super) now_ms: u64,
    generation: u32,
    pub(super) nodes: Vec<Option<Node>>,
    /// When each dead node restarts.
    back_ms: Vec<u64>,
    links: Vec<Link>,
    /// Pairs of nodes that are partitioned from each other.
    pub(super) apart: Vec<(NodeId, NodeId)>,
    cluster: Cluster,
    planner: Planner,
    commits: VecDeque<(u64, Change)>,
    /// The clients, each with its node.
    pub(super) clients: Vec<(usize, Client<A>)>,
    delay_ms_max: u64,
    pub(super) troubles: bool,
    shard_count: usize,
    /// The consistency level that clients request; `None` for the node's default.
    consistency: Option<Consistency>,
    seed: u64,
    /// The append-only log of each node, by shard; `None` if persistence is off.
    logs: Option<Vec<Vec<Turns>>>,
    /// Offset applied to all wall clocks.
    ahead_ms: i64,
    /// The node that runs the previous release, if any.
    pub(super) old: Option<usize>,
    /// The features that `old_node` supports.
    old_features: Features,
    /// Links send payloads of at least this size in chunks.
    piece_bytes: usize,
    /// The most bytes that a link transfers in one step.
    taken_bytes_max: usize,
}

/// A client that writes and reads single keys, one at a time.
struct Historian {
    keys: Vec<String>,
    left: usize,
    awaited: Option<usize>,
    book: Rc<RefCell<Vec<Event>>>,
    /// Stores each number in a hash field, next to a large padding field.
    in_hashes: bool,
}

impl Actor for Historian {
    fn speak(&mut self, rng: &mut SmallRng, at: u64) -> Option<Vec<Words>> {
        if self.awaited.is_some() {
            return Some(Vec::new());
        }
        if self.left == 0 {
            return None;
        }
        self.left -= 1;
        let (key, number) = (rng.random_range(0..KEYS), rng.random_range(1..1000));
        let name = &self.keys[key];
        let pad = "x".repeat(if self.in_hashes { 1_200 } else { 0 });
        let (deed, text) = match rng.random_range(0..7) {
            0..3 if self.in_hashes => (Deed::Get(key), format!("HGET {name} n")),
            0..3 => (Deed::Get(key), format!("GET {name}")),
            3..5 if self.in_hashes => {
                (Deed::Set(key, number), format!("HMSET {name} pad {pad} n {number}"))
            }
            3..5 => (Deed::Set(key, number), format!("SET {name} {number}")),
            5 => (Deed::Delete(vec![key]), format!("DEL {name}")),
            _ if self.in_hashes => (Deed::Increment(key), format!("HINCRBY {name} n 1")),
            _ => (Deed::Increment(key), format!("INCR {name}")),
        };
        let mut book = self.book.borrow_mut();
        self.awaited = Some(book.len());
        book.push(Event { deed, asked_at: at, heard: None });
        let request = words(&text);
        Some(vec![match rng.random_ratio(1, 5) {
            true => by_script(&request, &[name]),
            false => request,
        }])
    }

    fn hear(&mut self, answer: Answer, at: u64) {
        let event = self.awaited.take().expect("a reply to a request");
        if let Answer::Error(text) = &answer {
            // The outcome is unknown, so the operation is recorded as having no reply.
            assert!(
                ["UNCERTAIN", "NOQUORUM", "TRYAGAIN", "CLUSTERDOWN", "ISOLATED"]
                    .iter()
                    .any(|code| text.starts_with(code)),
                "{text}"
            );
            return;
        }
        self.book.borrow_mut()[event].heard = Some((at, answer));
    }

    fn cut_off(&mut self, _: u64) {
        self.awaited = None;
    }

    fn satisfied(&self) -> bool {
        self.awaited.is_none()
    }
}

/// Most seeds get a tiny chunk size, so that even short values are chunked.
fn piece_bytes_of(seed: u64) -> usize {
    [20, 200, PIECE_BYTES][seed as usize % 3]
}

impl<A: Actor> World<A> {
    pub(super) fn new(seed: u64) -> Self {
        Self::with(seed, false, piece_bytes_of(seed))
    }

    /// A cluster whose nodes have append-only logs.
    fn durable(seed: u64) -> Self {
        Self::with(seed, true, piece_bytes_of(seed))
    }

    /// A fully replicated cluster in which all nodes run the current release.
    fn formed(seed: u64) -> Self {
        let mut world = Self::with(seed, false, PIECE_BYTES);
        world.old = None;
        world.run_until("cluster formation", World::is_whole);
        world.pass(1_000);
        world
    }

    fn pass(&mut self, ms: u64) {
        let end_ms = self.now_ms + ms;
        self.run_until("the clock", |world| world.now_ms >= end_ms);
    }

    /// The shards of a running node.
    fn shards_of(&mut self, at: usize) -> impl Iterator<Item = &mut Shard> {
        let node = self.nodes[at].as_mut().expect("the node is running");
        node.shards.turns.iter_mut().map(|turn| &mut turn.shard)
    }

    /// Opens a connection that the test drives directly.
    fn dial(&mut self, at: usize) -> Dialled {
        let (shard, conn) = self.open(at, Profile::default());
        Dialled { at, shard, conn }
    }

    fn wire_of(&mut self, Dialled { at, shard, .. }: Dialled) -> &mut SimulatedWire {
        &mut self.nodes[at].as_mut().expect("the node is running").shards.turns[shard].wire
    }

    /// Sends inline requests, one per line.
    fn send(&mut self, client: Dialled, requests: &str) {
        let bytes = Chunk::copied(format!("{requests}\nECHO end\n").as_bytes());
        self.wire_of(client).events.push_back(WireEvent::Received { conn: client.conn, bytes });
    }

    /// Waits for the replies to one `send`, and returns them with CRLF replaced by spaces.
    fn replies(&mut self, client: Dialled) -> String {
        let (mut heard, end_ms) = (Vec::new(), self.now_ms + RECOVERY_MS);
        loop {
            heard.extend(self.wire_of(client).take(client.conn, usize::MAX));
            if let Some(replies) = heard.strip_suffix(b"\r\n$3\r\nend\r\n") {
                return String::from_utf8_lossy(replies).replace("\r\n", " ");
            }
            assert!(self.now_ms < end_ms, "no reply after {:?}", String::from_utf8_lossy(&heard));
            self.step();
        }
    }

    fn ask(&mut self, client: Dialled, requests: &str) -> String {
        self.send(client, requests);
        self.replies(client)
    }

    /// The node that is the primary of a key.
    fn primary_of(&self, key: &str) -> usize {
        let primary = self.cluster.primary(velodrome_ring::slot(key.as_bytes()));
        primary.expect("the key is served").node.0 as usize - 1
    }

    /// A key whose primary is this node.
    fn key_at(&self, at: usize) -> String {
        let mut keys = (0..).map(|number| format!("key:{number}"));
        keys.find(|key| self.primary_of(key) == at).expect("every node has groups")
    }

    fn with(seed: u64, is_durable: bool, piece_bytes: usize) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let count = rng.random_range(3..=5);
        let copies = 3;
        let mut world = Self {
            now_ms: 1,
            generation: 0,
            nodes: (0..count).map(|_| None).collect(),
            back_ms: vec![0; count],
            links: Vec::new(),
            apart: Vec::new(),
            cluster: Cluster::new(Layout { copies, virtual_nodes: 20 }),
            planner: Planner::new(count, 2_000),
            commits: VecDeque::new(),
            clients: Vec::new(),
            delay_ms_max: [1, 5, 30][rng.random_range(0..3)],
            troubles: false,
            shard_count: rng.random_range(1..=2),
            consistency: None,
            rng,
            seed,
            logs: is_durable.then(|| vec![Vec::new(); count]),
            ahead_ms: 0,
            old: None,
            old_features: Features::CLOCK.and(Features::COLLECTIONS),
            piece_bytes,
            taken_bytes_max: usize::MAX,
        };
        world.old = Some(world.rng.random_range(0..2 * count)).filter(|old| *old < count);
        let layout = world.cluster.layout;
        world.commit(Change::Begin { id: 1, layout });
        (0..count).for_each(|node| world.start(node));
        world
    }

    /// Replays a node's append-only log.
    fn load(&mut self, at: usize) {
        let (Some(logs), Some(node)) = (&mut self.logs, &mut self.nodes[at]) else { return };
        logs[at].resize(self.shard_count, Turns::new());
        for (turn, log) in node.shards.turns.iter_mut().zip(&logs[at]) {
            let Turn { shard, .. } = turn;
            let standings = RefCell::new(Standings::new());
            shard.engine.set_copy(0..SLOT_COUNT as u16, true, self.now_ms);
            for records in log {
                let note = |note: &[u8]| standings.borrow_mut().extend(Noted::read(note));
                for effect in log::effects(records, note) {
                    let effect = effect.expect("the record is valid");
                    shard
                        .engine
                        .load(&effect, self.now_ms)
                        .expect("the data fitted before the restart");
                }
            }
            shard.copies.returned = standings.into_inner();
            let consumers = shard.engine.effects_mut();
            (consumers.records, consumers.logged) = (true, Some(Records::default()));
        }
    }

    /// Cuts power to all nodes. Their append-only logs stay complete.
    fn black_out(&mut self) {
        for at in 0..self.nodes.len() {
            self.nodes[at] = None;
            self.back_ms[at] = self.now_ms + self.rng.random_range(1..1_000);
        }
    }

    /// Starts a new incarnation of a node, with no state but its append-only log.
    fn start(&mut self, at: usize) {
        let Self { shard_count: shards, ahead_ms, .. } = *self;
        let weather = Weather { shards, ahead_ms, ..Weather::default() };
        let mut shards = Shards::new(self.seed, &weather);
        let unserved = Arc::new(Routes::unserved(self.shard_count as u16));
        for Turn { shard, .. } in &mut shards.turns {
            (shard.routes, shard.links.piece_bytes) = (unserved.clone(), self.piece_bytes);
        }
        let member = Member { node: NodeId(at as u64 + 1), incarnation: self.cluster.revision + 1 };
        let free_places = (0..self.shard_count).map(|_| (0..64).rev().collect()).collect();
        let news = VecDeque::new();
        self.nodes[at] = Some(Node { member, shards, paused_until_ms: 0, news, free_places });
        self.load(at);
        self.commit(Change::Join(NodeInfo {
            name: format!("node-{at}"),
            member,
            client_host: "127.0.0.1".into(),
            resp_port: 6379,
            cluster_port: 6379,
            cores: self.shard_count as u16,
            is_durable: self.logs.is_some(),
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
            let after_ms = node.news.back().map_or(0, |(at_ms, _)| *at_ms);
            node.news.push_back((after_ms.max(self.now_ms + delay_ms), cluster.clone()));
        }
    }

    fn is_cut_off(&self, node: NodeId) -> bool {
        let others = self.nodes.len() - 1;
        let apart = self.apart.iter().filter(|(one, other)| [*one, *other].contains(&node));
        apart.count() >= others
    }

    /// Stands in for the Raft leader: detects failures and runs the planner.
    fn control(&mut self) {
        for at in 0..self.nodes.len() {
            let id = NodeId(at as u64 + 1);
            let Some(state) = self.cluster.nodes.get(&id) else { continue };
            let member = state.info.member;
            let alive = self.nodes[at]
                .as_ref()
                .is_some_and(|node| node.member == member && node.paused_until_ms <= self.now_ms);
            let is_down = !alive || self.is_cut_off(id);
            if is_down != state.is_down {
                self.commit(Change::Down { member, is_down });
            }
        }
        let plan = self.planner.plan(self.now_ms, &self.cluster);
        for change in plan.changes {
            let delay_ms = self.rng.random_range(0..=self.delay_ms_max);
            self.commits.push_back((self.now_ms + delay_ms, change));
        }
        self.link_up();
    }

    /// Links every pair of nodes that is not partitioned.
    fn link_up(&mut self) {
        for one in 0..self.nodes.len() {
            for other in one + 1..self.nodes.len() {
                for number in 0..self.shard_count {
                    self.link(one, other, number);
                }
            }
        }
    }

    fn link(&mut self, one: usize, other: usize, number: usize) {
        let (Some(left), Some(right)) = (&self.nodes[one], &self.nodes[other]) else { return };
        let members = [left.member, right.member];
        let known = |link: &Link| {
            !link.is_cut
                && link.ends[0].shard == number
                && [link.ends[0].member, link.ends[1].member] == members
        };
        let apart = self.apart.contains(&(members[0].node, members[1].node));
        if apart || self.links.iter().any(known) {
            return;
        }
        let features = match self.old {
            Some(old) if [one, other].contains(&old) => self.old_features,
            _ => Features::OWN,
        };
        let ends = [(one, members[1]), (other, members[0])].map(|(at, peer)| {
            self.generation += 1;
            let node = self.nodes[at].as_mut().expect("the node is running");
            let place = node.free_places[number].pop().expect("a free connection index");
            let conn = ConnId::new(self.generation, place);
            let turn = &mut node.shards.turns[number];
            turn.wire.open(conn);
            turn.shard.linked(conn, (peer, features), number as u16);
            End { member: node.member, shard: number, conn, arriving: VecDeque::new() }
        });
        self.links.push(Link { ends, is_cut: false });
    }

    fn node_of(&self, member: Member) -> Option<usize> {
        let at = member.node.0 as usize - 1;
        self.nodes[at].as_ref().filter(|node| node.member == member).map(|_| at)
    }

    /// Moves bytes along the links, and closes those whose peer has died.
    fn carry(&mut self) {
        for at in 0..self.links.len() {
            let members = [self.links[at].ends[0].member, self.links[at].ends[1].member];
            let nodes = members.map(|member| self.node_of(member));
            for (from, to) in [(0, 1), (1, 0)] {
                let Some(node) = nodes[from] else { continue };
                let End { shard, conn, .. } = self.links[at].ends[from];
                let wire =
                    &mut self.nodes[node].as_mut().expect("the node is running").shards.turns
                        [shard]
                        .wire;
                let bytes = wire.take(conn, self.rng.random_range(1..=self.taken_bytes_max));
                if !bytes.is_empty() {
                    let delay_ms = self.rng.random_range(0..=self.delay_ms_max);
                    let arriving = &mut self.links[at].ends[to].arriving;
                    let after_ms = arriving.back().map_or(0, |(at_ms, _)| *at_ms);
                    arriving.push_back((after_ms.max(self.now_ms + delay_ms), bytes));
                }
            }
            if self.apart.contains(&(members[0].node, members[1].node)) {
                continue;
            }
            for end in 0..2 {
                let Some(node) = nodes[end] else { continue };
                let End { shard, conn, ref mut arriving, .. } = self.links[at].ends[end];
                let wire =
                    &mut self.nodes[node].as_mut().expect("the node is running").shards.turns
                        [shard]
                        .wire;
                while arriving.front().is_some_and(|(at_ms, _)| *at_ms <= self.now_ms) {
                    let (_, bytes) = arriving.pop_front().expect("it exists");
                    if wire.reads(conn) {
                        let bytes = Chunk::copied(&bytes);
                        wire.events.push_back(WireEvent::Received { conn, bytes });
                    }
                }
                if nodes[1 - end].is_none() && wire.reads(conn) {
                    let reason = CloseReason::End;
                    wire.events.push_back(WireEvent::PeerClosed { conn, reason });
                }
            }
        }
    }

    /// Reports closed links to the shards at both ends.
    fn reap(&mut self) {
        for at in 0..self.links.len() {
            for end in 0..2 {
                let End { member, shard, conn, .. } = self.links[at].ends[end];
                let Some(node) = self.node_of(member) else { continue };
                let node = self.nodes[node].as_mut().expect("the node is running");
                let wire = &mut node.shards.turns[shard].wire;
                if wire.reap(conn) {
                    wire.events.push_back(WireEvent::Closed { conn });
                    node.free_places[shard].push(conn.index() as u32);
                    self.links[at].is_cut = true;
                } else if self.links[at].is_cut && wire.reads(conn) {
                    let reason = CloseReason::End;
                    wire.events.push_back(WireEvent::PeerClosed { conn, reason });
                }
            }
        }
        let ends = |link: &Link| {
            link.ends.iter().any(|end| {
                let node = self.node_of(end.member).and_then(|at| self.nodes[at].as_ref());
                node.is_some_and(|node| node.shards.turns[end.shard].wire.has(end.conn))
            })
        };
        let kept: Vec<bool> = self.links.iter().map(|link| !link.is_cut || ends(link)).collect();
        let mut kept = kept.into_iter();
        self.links.retain(|_| kept.next().unwrap_or(true));
    }

    fn turn(&mut self, at: usize, shard: usize) {
        let now_ms = self.now_ms;
        let Some(node) = &mut self.nodes[at] else { return };
        if node.paused_until_ms > now_ms {
            return;
        }
        while node.news.front().is_some_and(|(at_ms, _)| *at_ms <= now_ms) {
            let (_, cluster) = node.news.pop_front().expect("it exists");
            for shard in 0..self.shard_count as u16 {
                let news = control::News::Cluster { cluster: cluster.clone(), me: node.member };
                assert!(
                    node.shards.mailboxes.tell(shard, News::Control(news)).is_ok(),
                    "the mailbox has capacity"
                );
            }
        }
        let turn = &mut node.shards.turns[shard];
        turn.wire.tell_sent();
        turn.wire.set_time(now_ms * 1_000_000, now_ms % 50 < 5 || self.rng.random_ratio(1, 20));
        turn.turn();
        if let Some(logs) = &mut self.logs {
            turn.shard.follow();
            turn.shard.log_standings();
            let logged = turn.shard.engine.effects_mut().logged.replace(Records::default());
            let logged = logged.map(Records::into_bytes);
            logs[at][shard].extend(logged.filter(|records| !records.is_empty()));
        }
        for ask in std::mem::take(&mut turn.shard.asks) {
            if let Ask::Propose(commands) = ask
                && !self.apart.iter().any(|(one, other)| [*one, *other].contains(&node.member.node))
            {
                let delay_ms = self.rng.random_range(1..=self.delay_ms_max + 1);
                self.commits.push_back((now_ms + delay_ms, Change::Groups(commands)));
            }
        }
    }

    /// Advances time by up to 2 ms and runs everything that is due.
    fn step(&mut self) {
        self.now_ms += self.rng.random_range(0..3);
        if self.now_ms.is_multiple_of(CONTROL_MS) {
            self.control();
        }
        if self.troubles && self.rng.random_ratio(1, 150) {
            self.trouble();
        }
        for at in 0..self.nodes.len() {
            if self.nodes[at].is_none() && self.now_ms >= self.back_ms[at] {
                self.start(at);
            }
        }
        while self.commits.front().is_some_and(|(at_ms, _)| *at_ms <= self.now_ms) {
            let (_, change) = self.commits.pop_front().expect("it exists");
            self.commit(change);
        }
        self.carry();
        self.reap();
        for at in 0..self.nodes.len() {
            for shard in 0..self.shard_count {
                if self.rng.random_ratio(2, 3) {
                    self.turn(at, shard);
                }
            }
        }
        for client in 0..self.clients.len() {
            self.serve(client);
        }
    }

    fn serve(&mut self, number: usize) {
        let at_ms = self.now_ms;
        let (node, client) = &mut self.clients[number];
        let Some(host) = &mut self.nodes[*node] else {
            if client.line == Line::Open {
                client.line = Line::Cut;
                client.cut(at_ms);
            }
            return self.connect_again(number);
        };
        let wire = &mut host.shards.turns[client.shard].wire;
        if client.line == Line::Open && !wire.has(client.conn) {
            // The node has restarted since the client connected.
            client.line = Line::Cut;
            client.cut(at_ms);
        }
        if client.line != Line::Open {
            return self.connect_again(number);
        }
        if self.rng.random_ratio(1, 3) {
            client.speak(&mut self.rng, at_ms);
        }
        if !client.outgoing.is_empty() && wire.reads(client.conn) {
            let (conn, bytes) = (client.conn, Chunk::copied(&client.outgoing));
            client.outgoing.clear();
            wire.events.push_back(WireEvent::Received { conn, bytes });
        }
        let heard = wire.take(client.conn, usize::MAX);
        if !heard.is_empty() {
            client.hear(&heard, at_ms);
        }
    }

    /// Reconnects a client to a random node, if that node is running.
    fn connect_again(&mut self, number: usize) {
        let at = self.rng.random_range(0..self.nodes.len());
        if self.nodes[at].is_some() && !self.clients[number].1.done {
            let (shard, conn) = self.open(at, Profile::default());
            let (node, client) = &mut self.clients[number];
            (*node, client.shard, client.conn, client.line) = (at, shard, conn, Line::Open);
        }
    }

    /// Connects a client to a random node.
    pub(super) fn connect(&mut self, actor: A) {
        let at = self.rng.random_range(0..self.nodes.len());
        let (shard, conn) = self.open(at, Profile::default());
        self.clients.push((at, Client::new(actor, shard, conn)));
    }

    fn open(&mut self, at: usize, profile: Profile) -> (usize, ConnId) {
        let shard = self.rng.random_range(0..self.shard_count);
        self.generation += 1;
        let node = self.nodes[at].as_mut().expect("the node is running");
        let place = node.free_places[shard].pop().expect("a free connection index");
        let conn = ConnId::new(self.generation, place);
        let turn = &mut node.shards.turns[shard];
        turn.wire.open(conn);
        turn.shard.open(conn, profile, Scope::Cluster);
        let session = turn.shard.session(conn).expect("the connection is open");
        session.consistency = self.consistency;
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
        let line = self.open(at, Profile { is_memcached, ..Profile::default() });
        self.exchange_over(at, line, requests, expected);
    }

    /// Like `exchange`, over an existing connection to one of the node's shards.
    fn exchange_over(
        &mut self,
        at: usize,
        (shard, conn): (usize, ConnId),
        requests: &str,
        expected: &str,
    ) {
        let (mut heard, end_ms) = (Vec::new(), self.now_ms + RECOVERY_MS);
        let mut unsent = Some(Chunk::copied(requests.as_bytes()));
        while heard.len() < expected.len() && self.now_ms < end_ms {
            let node = self.nodes[at].as_mut().expect("the node is running");
            let wire = &mut node.shards.turns[shard].wire;
            wire.events.extend(unsent.take().map(|bytes| WireEvent::Received { conn, bytes }));
            heard.extend(wire.take(conn, usize::MAX));
            self.step();
        }
        assert_eq!(String::from_utf8_lossy(&heard), expected);
    }

    fn trouble(&mut self) {
        let at = self.rng.random_range(0..self.nodes.len());
        let id = NodeId(at as u64 + 1);
        match self.rng.random_range(0..6) {
            0 | 1 if self.can_lose(at) => {
                self.nodes[at] = None;
                self.back_ms[at] = self.now_ms + self.rng.random_range(1..2_000);
                for log in self.logs.iter_mut().flat_map(|logs| &mut logs[at]) {
                    // The last turns, or all of them, never reached the disk.
                    let lost = [0, 1, 3, usize::MAX][self.rng.random_range(0..4)];
                    log.truncate(log.len().saturating_sub(lost));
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
                        self.apart.push((id.min(other), id.max(other)));
                    }
                }
            }
            _ => self.apart.clear(),
        }
    }

    /// Writes survive only while no majority of a group's replicas loses its state at once.
    fn can_lose(&self, at: usize) -> bool {
        let Some(node) = &self.nodes[at] else { return false };
        (0..).zip(&self.cluster.groups).all(|(number, group)| {
            let (copies, epoch) = (&group.configuration.copies, group.configuration.epoch);
            let is_intact = |copy: &&Member| {
                let node = self.node_of(**copy).and_then(|at| self.nodes[at].as_ref());
                node.is_some_and(|node| {
                    let mut shards = node.shards.turns.iter().map(|turn| &turn.shard);
                    shards.any(|shard| shard.copies.is_complete(number, epoch))
                })
            };
            let intact = copies.iter().filter(is_intact).count();
            !copies.contains(&node.member) || intact > copies.len() / 2 + 1
        })
    }

    /// Runs all clients to completion, injecting faults for the first `ms` milliseconds.
    pub(super) fn work_amid_troubles(&mut self, ms: u64) {
        let are_done = |world: &Self| world.clients.iter().all(|(_, client)| client.done);
        let end_ms = self.now_ms + ms;
        self.troubles = true;
        self.run_until("the fault phase", |world| world.now_ms >= end_ms || are_done(world));
        self.troubles = false;
        self.apart.clear();
        self.run_until("the clients to finish", are_done);
    }

    /// Runs until `done` returns true; panics after `RECOVERY_MS`.
    pub(super) fn run_until(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        let end_ms = self.now_ms + RECOVERY_MS;
        while !done(self) {
            self.step();
            assert!(self.now_ms < end_ms, "timed out waiting for {what}: {}", self.state());
        }
    }

    fn state(&self) -> String {
        let unserved = self.cluster.groups.iter().filter(|it| it.configuration.primary.is_none());
        let waiting: Vec<_> = self
            .clients
            .iter()
            .map(|(node, it)| (node, it.line, it.done, it.actor.satisfied()))
            .collect();
        let nodes: Vec<_> =
            self.nodes.iter().map(|node| node.as_ref().map(|it| it.member)).collect();
        format!(
            "{} ms, {} groups without a primary, clients {waiting:?}, nodes {nodes:?}, first group {:?}",
            self.now_ms,
            unserved.count(),
            self.cluster.groups[0]
        )
    }

    /// Sets the wall clocks of all nodes.
    fn set_clocks(&mut self, ahead_ms: i64) {
        self.ahead_ms = ahead_ms;
        for node in self.nodes.iter_mut().flatten() {
            node.shards.turns.iter_mut().for_each(|turn| turn.wire.ahead_ms = ahead_ms);
        }
    }

    /// The remaining TTL of each item on a node.
    fn lives_ms(&self, at: usize) -> BTreeMap<Vec<u8>, u64> {
        let mut lives_ms = BTreeMap::new();
        for Turn { shard, .. } in
            &self.nodes[at].as_ref().expect("the node is running").shards.turns
        {
            let (now_ms, slots) = (shard.moment.now_ms, 0..SLOT_COUNT as u16);
            let rest = shard.engine.export_range(slots, 0, usize::MAX, now_ms, &mut |key, item| {
                let deadline_ms = item.deadline_ms.expect("every item has a TTL").get();
                lives_ms.insert(key.bytes.to_vec(), deadline_ms - now_ms);
            });
            assert_eq!(rest, None, "one export covers all items");
        }
        lives_ms
    }

    /// Whether every group has a primary and three running replicas.
    pub(super) fn is_whole(&self) -> bool {
        self.cluster.groups.iter().all(|group| {
            let configuration = &group.configuration;
            configuration.primary.is_some()
                && configuration.copies.len() == 3
                && configuration.copies.iter().all(|copy| self.node_of(*copy).is_some())
        })
    }

    /// The items of all replicas on a node.
    pub(super) fn items(&mut self, at: usize) -> Items {
        items(&mut self.nodes[at].as_mut().expect("the node is running").shards.turns)
    }

    /// Waits for recovery, then checks that all replicas are identical.
    pub(super) fn recover_and_check_copies(&mut self) {
        self.run_until("recovery", World::is_whole);
        // With tiny chunks, one replica may lag many seconds behind the majority.
        self.run_until("the last chunks", |world| {
            let mut turns = world.nodes.iter().flatten().flat_map(|node| &node.shards.turns);
            turns.all(|turn| turn.shard.links.lanes_bytes == 0)
        });
        let settled_ms = self.now_ms + 3_000;
        self.run_until("replicas to settle", |world| world.now_ms >= settled_ms);
        self.check_copies();
    }

    fn check_copies(&mut self) {
        let all: Vec<_> = (0..self.nodes.len()).map(|at| self.items(at)).collect();
        for group in 0..GROUP_COUNT as u16 {
            let copies = self.cluster.groups[usize::from(group)].configuration.copies.clone();
            let of = |copy: &Member| {
                let items = &all[copy.node.0 as usize - 1];
                let own = items.iter().filter(|((slot, _), _)| group_of(*slot) == group);
                own.collect::<Vec<_>>()
            };
            let first = of(&copies[0]);
            for copy in &copies[1..] {
                assert_eq!(first, of(copy), "replicas of group {group} differ: {copies:?}");
            }
        }
    }
}

/// Values by slot and key.
pub(super) type Items = BTreeMap<(u16, Vec<u8>), Vec<u8>>;

/// The items of these shards.
pub(super) fn items(turns: &mut [Turn<SimulatedWire>]) -> Items {
    let mut items = Items::new();
    for Turn { shard, .. } in turns {
        let now_ms = shard.moment.now_ms;
        let mut from = Some(0);
        while let Some(start) = from {
            let slots = 0..SLOT_COUNT as u16;
            from = shard.engine.export_range(slots, start, 1 << 20, now_ms, &mut |key, item| {
                items.insert((key.slot, key.bytes.to_vec()), item.value.as_bytes().to_vec());
            });
        }
    }
    items
}

/// Runs one seed. Returns whether a serial order explains all replies.
fn run(seed: u64, consistency: Option<Consistency>) -> bool {
    let mut world = World::new(seed);
    world.consistency = consistency;
    run_in(world)
}

fn run_in(mut world: World<Historian>) -> bool {
    if world.old.is_some() && world.consistency.is_none() {
        // The previous release grants no leases.
        world.consistency = Some(Consistency::Quorum);
    }
    world.run_until("cluster formation", World::is_whole);
    let keys: Vec<String> = (0..KEYS).map(|key| format!("key:{key}")).collect();
    let book = Rc::new(RefCell::new(Vec::new()));
    let in_hashes = world.seed % 2 == 1;
    for _ in 0..CLIENTS {
        let (keys, book) = (keys.clone(), book.clone());
        world.connect(Historian { keys, left: DEEDS, awaited: None, book, in_hashes });
    }
    world.troubles = true;
    if world.logs.is_some() {
        let blackout_ms = world.now_ms + world.rng.random_range(100..2_000);
        world.run_until("the power loss", |world| world.now_ms >= blackout_ms);
        world.black_out();
        // Until all nodes are back, a further crash could lose the only replica of a write.
        (world.troubles, world.apart) = (false, Vec::new());
        world.run_until("the restart", World::is_whole);
        world.troubles = true;
    }
    world.work_amid_troubles(6_000);
    world.recover_and_check_copies();
    let book = book.borrow();
    assert!(book.iter().any(|event| event.heard.is_some()), "no request got a reply");
    is_serializable(&book, KEYS)
}

#[test]
fn history_is_serializable_under_faults() {
    each_seed("cluster", 100, |seed| {
        assert!(run(seed, None), "no serial order explains the replies");
    });
}

#[test]
fn history_is_serializable_after_total_power_loss() {
    each_seed("power loss", 60, |seed| {
        let world = World::durable(seed);
        assert!(run_in(world), "no serial order explains the replies");
    });
}

#[test]
fn every_protocol_reaches_the_keys_of_all_nodes() {
    each_seed("protocols", 5, |seed| {
        let mut world = World::<Historian>::new(seed);
        world.run_until("cluster formation", World::is_whole);
        let all = |each: &dyn Fn(u32) -> String| (0..50).map(each).collect::<String>();
        let sets = all(&|key| format!("set key:{key} 0 0 2\r\n{key:02}\r\n"));
        world.exchange(0, true, &sets, &"STORED\r\n".repeat(50));
        let gets = all(&|key| format!("GET key:{key}\r\n"));
        world.exchange(1, false, &gets, &all(&|key| format!("$2\r\n{key:02}\r\n")));
        let line = all(&|key| format!(" key:{key}"));
        let values = all(&|key| format!("VALUE key:{key} 0 2\r\n{key:02}\r\n"));
        world.exchange(2, true, &format!("get none{line}\r\n"), &format!("{values}END\r\n"));
        world.exchange(1, true, "flush_all\r\n", "OK\r\n");
        world.exchange(2, false, "DBSIZE\r\n", ":0\r\n");
    });
}

/// A client of the first node writes a large value to the second over slow links. Returns how many
/// small requests to that node complete in the meantime.
fn answered_beside_a_long_value(seed: u64, old: Option<usize>) -> usize {
    let mut world = World::<Historian>::with(seed, false, 4_000);
    (world.old, world.delay_ms_max) = (old, 1);
    world.run_until("cluster formation", World::is_whole);
    world.taken_bytes_max = 4_000;
    let is_there = |key: &String| {
        let group = group_of(velodrome_ring::slot(key.as_bytes()));
        let primary = world.cluster.groups[usize::from(group)].configuration.primary;
        primary.is_some_and(|primary| primary.node == NodeId(2))
    };
    let keys = (0..).map(|key| format!("key:{key}")).filter(is_there);
    let keys: Vec<String> = keys.take(2).collect();
    let (shard, setter) = world.open(0, Profile::default());
    let mut getters = std::iter::repeat_with(|| world.open(0, Profile::default()));
    let (_, getter) = getters.find(|(at, _)| *at == shard).expect("both use the same link");
    let (mut set, get) = (Vec::new(), format!("GET {}\r\n", keys[1]));
    encode_command(&mut set, &[b"SET", keys[0].as_bytes(), &[b'v'; 100_000]]);
    let (mut requests, mut answered) = (vec![(setter, set), (getter, get.clone().into())], 0);
    let end_ms = world.now_ms + RECOVERY_MS;
    while world.now_ms < end_ms {
        let node = world.nodes[0].as_mut().expect("the node is running");
        let wire = &mut node.shards.turns[shard].wire;
        for (conn, bytes) in requests.drain(..) {
            let bytes = Chunk::copied(&bytes);
            wire.events.push_back(WireEvent::Received { conn, bytes });
        }
        let reply = wire.take(setter, usize::MAX);
        if !reply.is_empty() {
            assert_eq!(String::from_utf8_lossy(&reply), "+OK\r\n");
            return answered;
        }
        if !wire.take(getter, usize::MAX).is_empty() {
            answered += 1;
            requests.push((getter, get.clone().into()));
        }
        world.step();
    }
    panic!("the value did not arrive");
}

#[test]
fn small_requests_do_not_wait_for_large_values() {
    each_seed("large values", 5, |seed| {
        let answered = answered_beside_a_long_value(seed, None);
        println!("{answered} replies in the meantime");
        assert!(answered >= 3);
    });
}

/// The previous release would close a link on which it received chunks.
#[test]
fn previous_release_gets_large_values_unchunked() {
    each_seed("large values, old node", 5, |seed| {
        println!("{} replies in the meantime", answered_beside_a_long_value(seed, Some(1)));
    });
}

#[test]
fn malformed_chunks_close_their_link() {
    let frame = |to: u16, bytes: &[u8]| {
        let (len, to) = ((bytes.len() as u32).to_le_bytes(), to.to_le_bytes());
        [&len[..], &to, &[0; 2], bytes].concat()
    };
    let nonsense = [
        frame(PIECE, &frame(PIECE, b"a chunk of a chunk")),
        frame(PIECE, &frame(0, b"no parcel")),
        frame(PIECE, &[u8::MAX; 8]),
    ];
    let mut world = World::<Historian>::with(0, false, PIECE_BYTES);
    world.old = None;
    for bytes in nonsense {
        world.run_until("a link", |world| world.is_whole() && !world.links[0].is_cut);
        let End { member, shard, conn, .. } = world.links[0].ends[0];
        let node = world.node_of(member).expect("the node is running");
        let bytes = Chunk::copied(&bytes);
        let event = WireEvent::Received { conn, bytes };
        world.nodes[node].as_mut().expect("the node is running").shards.turns[shard]
            .wire
            .events
            .push_back(event);
        world.turn(node, shard);
        let wire =
            &world.nodes[node].as_ref().expect("the node is running").shards.turns[shard].wire;
        assert!(!wire.reads(conn));
    }
}

#[test]
fn replica_ttls_match_the_primary_across_clock_steps() {
    const HOUR_MS: i64 = 3_600_000;
    each_seed("clocks", 5, |seed| {
        let mut world = World::<Historian>::new(seed);
        world.run_until("cluster formation", World::is_whole);
        let mut expected = BTreeMap::new();
        for (round, ahead_ms) in [0, HOUR_MS, -HOUR_MS, 0].into_iter().enumerate() {
            world.set_clocks(ahead_ms);
            let stepped_ms = world.now_ms + 500;
            world.run_until("the next clock check", |world| world.now_ms >= stepped_ms);
            let wall_ms = START_MS.saturating_add_signed(ahead_ms) + world.now_ms;
            let at = wall_ms / 1000 * 1000 + 7_200_000;
            let node = round % world.nodes.len();
            let set = format!("SET a{round} 1 PX 5000000\r\nSET b{round} 1 PXAT {at}\r\n");
            let tell = format!("PEXPIRETIME b{round}\r\n");
            world.exchange(node, false, &(set + &tell), &format!("+OK\r\n+OK\r\n:{at}\r\n"));
            expected.insert(format!("a{round}").into_bytes(), world.now_ms + 5_000_000);
            expected.insert(format!("b{round}").into_bytes(), world.now_ms + at - wall_ms);
            // The next incarnation of this node starts from the stepped wall clock.
            world.nodes[node] = None;
            world.run_until("the restart", World::is_whole);
            let copied_ms = world.now_ms + 3_000;
            world.run_until("replication", |world| world.now_ms >= copied_ms);
            let lives: Vec<_> = (0..world.nodes.len()).map(|at| world.lives_ms(at)).collect();
            for (key, end_ms) in &expected {
                let copies: Vec<u64> = lives.iter().filter_map(|it| it.get(key).copied()).collect();
                assert_eq!(copies.len(), 3);
                let (least, most) = (copies.iter().min().unwrap(), copies.iter().max().unwrap());
                let left_ms = end_ms - world.now_ms;
                assert!(
                    most - least <= 100 && most.abs_diff(left_ms) < 2_000,
                    "{copies:?}, {left_ms}"
                );
            }
        }
    });
}

/// After a power loss, machines may serve for a while before their clocks are synchronised.
#[test]
fn ttls_loaded_before_clock_synchronisation_are_not_extended() {
    each_seed("unsynchronised clocks", 5, |seed| {
        let mut world = World::<Historian>::durable(seed);
        world.run_until("cluster formation", World::is_whole);
        world.exchange(0, false, "SET old 1 PX 5000000\r\n", "+OK\r\n");
        let old_ms = world.now_ms + 5_000_000;
        let saved_ms = world.now_ms + 3_000;
        world.run_until("replication", |world| world.now_ms >= saved_ms);
        world.black_out();
        // One node has lost its disk, so it resynchronises from what the others have loaded.
        world.logs.as_mut().expect("persistence is on")[2].clear();
        world.set_clocks(60_000 - START_MS as i64);
        world.run_until("the restart", World::is_whole);
        world.exchange(1, false, "SET new 1 PX 5000000\r\n", "+OK\r\n");
        let new_ms = world.now_ms + 5_000_000;
        let copied_ms = world.now_ms + 3_000;
        world.run_until("replication", |world| world.now_ms >= copied_ms);
        world.set_clocks(0);
        let settled_ms = world.now_ms + 3_000;
        world.run_until("replicas to settle", |world| world.now_ms >= settled_ms);
        for (key, end_ms) in [(&b"old"[..], old_ms), (b"new", new_ms)] {
            let lives = (0..world.nodes.len()).map(|at| world.lives_ms(at).get(key).copied());
            let lives: Vec<u64> = lives.flatten().collect();
            let (least, most) = (lives.iter().min().unwrap(), lives.iter().max().unwrap());
            let left_ms = end_ms - world.now_ms;
            assert!(lives.len() == 3 && most - least <= 100, "{lives:?}");
            assert!(most.abs_diff(left_ms) < 2_000, "{lives:?}, {left_ms}");
        }
    });
}

/// A node may evict items of which it is the primary to free memory for replicated writes. Those
/// evictions must be replicated too.
#[test]
fn evictions_are_replicated() {
    const ROUNDS: usize = 500;
    const TOGETHER: usize = 30;
    each_seed("evictions", 1, |seed| {
        let mut world = World::<Historian>::with(seed, false, PIECE_BYTES);
        world.run_until("cluster formation", World::is_whole);
        let (value, line) = ("v".repeat(100), world.open(0, Profile::default()));
        for round in 0..ROUNDS {
            let set = |number: usize| format!("SET {round}:{number} {value}\r\n");
            let sets: String = (0..TOGETHER).map(set).collect();
            world.exchange_over(0, line, &sets, &"+OK\r\n".repeat(TOGETHER));
        }
        let settled_ms = world.now_ms + 5_000;
        world.run_until("replicas to settle", |world| world.now_ms >= settled_ms);
        world.check_copies();
        let items: usize = (0..world.nodes.len()).map(|at| world.items(at).len()).sum();
        assert!(items < 3 * ROUNDS * TOGETHER, "some were evicted");
    });
}

#[test]
fn local_replica_serves_reads_while_the_primary_is_paused() {
    let mut world = World::<Historian>::with(1, false, PIECE_BYTES);
    world.consistency = Some(Consistency::One);
    world.run_until("cluster formation", World::is_whole);
    let node = world.nodes[0].as_mut().expect("the node is running");
    let turns = node.shards.turns.iter_mut();
    turns.for_each(|turn| turn.shard.config.read_preference = ReadPreference::Nearest);
    let has_copy = |group: u16| {
        let copies = &world.cluster.groups[usize::from(group)].configuration.copies;
        copies[0].node != NodeId(1) && copies.iter().any(|copy| copy.node == NodeId(1))
    };
    let mut keys = (0..).map(|key| format!("key:{key}"));
    let key = keys.find(|key| has_copy(group_of(velodrome_ring::slot(key.as_bytes()))));
    let key = key.expect("there are many keys");
    world.exchange(1, false, &format!("SET {key} 1\r\n"), "+OK\r\n");
    let copied_ms = world.now_ms + 500;
    world.run_until("replication", |world| world.now_ms >= copied_ms);
    let now_ms = world.now_ms;
    world.nodes.iter_mut().skip(1).flatten().for_each(|it| it.paused_until_ms = now_ms + 500);
    world.exchange(0, false, &format!("GET {key}\r\n"), "$1\r\n1\r\n");
    assert!(world.now_ms < now_ms + 500, "the read waited for a paused node");
}

/// A full resynchronisation transfers whole collections, and loses no concurrent change.
#[test]
fn large_collections_are_replicated_in_slices() {
    each_seed("large collections", 5, |seed| {
        let mut world = World::<Historian>::with(seed, false, 1_000);
        world.run_until("cluster formation", World::is_whole);
        let members = |range: std::ops::Range<u32>, each: &dyn Fn(u32) -> String| {
            range.map(each).collect::<String>()
        };
        let scored = |range| members(range, &|it| format!(" {} member:{it}", it % 7));
        let elements = members(0..900, &|it| format!(" element:{it}"));
        let fill = format!("ZADD sorted{}\r\nRPUSH {{k}}list{elements}\r\n", scored(0..900));
        world.exchange(0, false, &fill, ":900\r\n:900\r\n");
        world.exchange(
            1,
            false,
            "COPY {k}list {k}copy\r\nLPOP {k}copy\r\n",
            ":1\r\n$9\r\nelement:0\r\n",
        );
        for node in 0..world.nodes.len() {
            world.nodes[node] = None;
            let other = (node + 1) % world.nodes.len();
            world.run_until("failover", |world| {
                let mut groups = world.cluster.groups.iter();
                groups.all(|it| {
                    it.configuration.primary.is_some_and(|it| world.node_of(it).is_some())
                })
            });
            for round in 0..20 {
                let first = 900 + 200 * node as u32 + 10 * round;
                let changes =
                    format!("ZADD sorted{}\r\nRPOP {{k}}list\r\n", scored(first..first + 10));
                let last = format!("element:{}", 899 - 20 * node as u32 - round);
                let replies = format!(":10\r\n${}\r\n{last}\r\n", last.len());
                world.exchange(other, false, &changes, &replies);
            }
            world.run_until("the restart", World::is_whole);
        }
        let settled_ms = world.now_ms + 3_000;
        world.run_until("replicas to settle", |world| world.now_ms >= settled_ms);
        world.check_copies();
        let lens =
            format!(":{}\r\n:{}\r\n", 900 + 200 * world.nodes.len(), 900 - 20 * world.nodes.len());
        world.exchange(0, false, "ZCARD sorted\r\nLLEN {k}list\r\n", &lens);
        let shards = world.nodes.iter().flatten().flat_map(|node| &node.shards.turns);
        let sliced: u64 = shards.map(|turn| turn.shard.links.sliced).sum();
        assert!(sliced > 0 || world.old.is_some(), "no collection was sliced");
    });
}

/// Writes acknowledged by the primary alone are sometimes lost. If the checker missed that, the
/// serializability tests would prove nothing.
#[test]
fn checker_detects_lost_writes() {
    let found = (0..400).find(|seed| !run(*seed, Some(Consistency::One)));
    println!("the first lost write is that of seed {found:?}");
    assert!(found.is_some());
}
