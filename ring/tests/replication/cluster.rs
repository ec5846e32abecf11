//! A simulated cluster: nodes, network, Raft log, control plane and clients, all driven by one
//! seed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_ids::ShardId;
use velodrome_ring::NodeId;

use crate::history::{Operation, Request};
use crate::replication::{
    Action, BacklogPool, Configuration, Learner, Leases, Level, Member, Message, Outcome, Promise,
    Proposal, Refusal, Replica, Standing, Version, Weight,
};

/// A key and its new value.
type Effect = (u64, u64);

/// Some effects are larger than the whole backlog.
impl Weight for Effect {
    fn bytes(&self) -> usize {
        if self.1.is_multiple_of(32) { 70 } else { self.1 as usize % 16 }
    }
}

const KEYS: u64 = 3;
const CLIENTS: usize = 4;
const TURN_MS: u64 = 10;
const CONTROL_MS: u64 = 100;
const CLIENT_TIMEOUT_MS: u64 = 300;
/// How often nodes request leases from each other.
const LEASE_EVERY_MS: u64 = 60;
/// Maximum clock drift in either direction.
const DRIFT_PERMILLE_MAX: u64 = 40;
/// How many unsynced steps an append-only log may lose in a crash.
const UNSYNCED_STEPS_MAX: usize = 6;

type Store = BTreeMap<u64, (Version, u64)>;

pub(crate) struct Node {
    pub(crate) member: Member,
    pub(crate) replica: Replica<Effect>,
    pub(crate) store: Store,
    leases: Leases,
    clock: Clock,
    paused_until_ms: u64,
    /// The states that recovery from its append-only log may restore, newest last.
    logged: VecDeque<(Standing, Store)>,
}

/// A node's local clock. It keeps running while the node is paused.
#[derive(Clone, Copy)]
struct Clock {
    ahead_ms: u64,
    permille: u64,
    /// The time that the node cached in its last turn.
    cached_ms: u64,
}

impl Clock {
    fn at(self, now_ms: u64) -> u64 {
        self.ahead_ms + now_ms * self.permille / 1000
    }
}

#[derive(Clone, Debug)]
enum Event {
    Deliver {
        from: Member,
        to: Member,
        message: Message<Effect>,
    },
    /// A lease request or grant.
    Lease {
        from: Member,
        to: Member,
        lease_message: LeaseMessage,
    },
    Commit(Proposal),
    Configure(Member, Configuration),
    Turn(usize),
    Heartbeat(usize),
    /// The client abandons its pending operation and starts a new one.
    Begin {
        client: usize,
        after: Option<usize>,
    },
    Request {
        operation: usize,
        node: usize,
    },
    Reply {
        operation: usize,
        rejected: bool,
    },
    Control,
    InjectFault,
}

#[derive(Clone, Copy, Debug)]
enum LeaseMessage {
    Request { asked_ms: u64 },
    Promise(Promise),
}

/// Message loss, delay and reordering.
struct NetworkConditions {
    loss_percent: u32,
    delay_ms_max: u64,
    in_order: bool,
    /// The probability that a node receives a new configuration late.
    lagging_ratio: f64,
}

pub(crate) struct Cluster {
    rng: SmallRng,
    pub(crate) now_ms: u64,
    /// Numbers all events, so that no two happen at the same time.
    order: u64,
    events: BTreeMap<(u64, u64), Box<Event>>,
    pub(crate) nodes: Vec<Node>,
    pub(crate) configuration: Configuration,
    sealed_ms: u64,
    replicas_max: usize,
    network: NetworkConditions,
    /// Partitioned directions, as sender and receiver.
    blocked: BTreeSet<(NodeId, NodeId)>,
    arrivals_ms: BTreeMap<(Member, Member), u64>,
    pub(crate) operations: Vec<Operation>,
    /// The newest version that was or will be confirmed to a client.
    confirmed: Version,
    /// Each client's pending operation.
    waits: [Option<usize>; CLIENTS],
    /// The last value observed for each key, so that some compare-and-sets succeed.
    known: [u64; KEYS as usize],
    /// Injected bug: a node that loses its state keeps its incarnation.
    pub(crate) amnesia: bool,
    /// Injected bug: nodes serve requests with the time cached in their last turn, even after a
    /// pause.
    pub(crate) stale_clocks: bool,
    /// All nodes lose power at this time, or as soon afterwards as a majority has logged every
    /// confirmed write.
    pub(crate) power_loss_ms: Option<u64>,
    pub(crate) trace: bool,
}

impl Cluster {
    /// Three to five replicas, and sometimes spare nodes.
    pub(crate) fn new(seed: u64) -> Cluster {
        let mut rng = SmallRng::seed_from_u64(seed);
        let node_count = rng.random_range(3..=5);
        let replica_count = rng.random_range(3..=node_count);
        let network = NetworkConditions {
            loss_percent: [0, 1, 5, 20][rng.random_range(0..4)],
            delay_ms_max: [2, 10, 60][rng.random_range(0..3)],
            in_order: rng.random_bool(0.7),
            lagging_ratio: [0.0, 0.1, 0.4][rng.random_range(0..3)],
        };
        let mut clock = || Clock {
            ahead_ms: rng.random_range(0..10_000),
            permille: 1000 - DRIFT_PERMILLE_MAX + rng.random_range(0..=2 * DRIFT_PERMILLE_MAX),
            cached_ms: 0,
        };
        let nodes = (0..node_count).map(|node| Node::new(NodeId(node), 0, clock())).collect();
        let mut cluster = Cluster {
            rng,
            now_ms: 1,
            order: 0,
            events: BTreeMap::new(),
            nodes,
            configuration: Configuration::default(),
            sealed_ms: 0,
            replicas_max: replica_count as usize,
            network,
            blocked: BTreeSet::new(),
            arrivals_ms: BTreeMap::new(),
            operations: Vec::new(),
            confirmed: Version::default(),
            waits: [None; CLIENTS],
            known: [0; KEYS as usize],
            amnesia: false,
            stale_clocks: false,
            power_loss_ms: None,
            trace: false,
        };
        let copies =
            cluster.nodes[..replica_count as usize].iter().map(|node| node.member).collect();
        cluster.after(0, Event::Commit(Proposal::Appoint { revision: 0, copies }));
        (0..cluster.nodes.len()).for_each(|node| cluster.after(0, Event::Turn(node)));
        (0..CLIENTS).for_each(|client| cluster.after(20, Event::Begin { client, after: None }));
        (0..cluster.nodes.len()).for_each(|node| cluster.after(0, Event::Heartbeat(node)));
        cluster.after(CONTROL_MS, Event::Control);
        cluster.after(200, Event::InjectFault);
        cluster
    }

    pub(crate) fn run_until(&mut self, end_ms: u64) {
        while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= end_ms) {
            let ((now_ms, _), event) = entry.remove_entry();
            self.now_ms = now_ms;
            if self.power_loss_ms.is_some_and(|at_ms| at_ms <= now_ms) && self.is_logged() {
                self.power_loss_ms = None;
                (0..self.nodes.len()).for_each(|node| self.restart(node, 0));
            }
            if self.trace {
                println!("{now_ms:5} {event:?}");
            }
            self.handle(*event);
        }
    }

    /// Repairs all faults and stops injecting new ones.
    pub(crate) fn heal(&mut self) {
        self.events.retain(|_, event| !matches!(**event, Event::InjectFault));
        self.reconnect();
        self.network = NetworkConditions {
            loss_percent: 0,
            delay_ms_max: 2,
            in_order: true,
            lagging_ratio: 0.0,
        };
        self.nodes.iter_mut().for_each(|node| node.paused_until_ms = 0);
    }

    /// Lets pending operations finish, and starts no new ones.
    pub(crate) fn stop_clients(&mut self) {
        self.events.retain(|_, event| !matches!(**event, Event::Begin { .. }));
        self.waits = [None; CLIENTS];
    }

    fn after(&mut self, delay_ms: u64, event: Event) {
        self.order += 1;
        self.events.insert((self.now_ms + delay_ms, self.order), Box::new(event));
    }

    fn soon(&mut self, event: Event) {
        let delay_ms = self.rng.random_range(0..=self.network.delay_ms_max);
        self.after(delay_ms, event);
    }

    fn handle(&mut self, event: Event) {
        let paused = match event {
            Event::Deliver { to, .. } | Event::Lease { to, .. } | Event::Configure(to, _) => {
                to.node.0 as usize
            }
            Event::Turn(node) | Event::Heartbeat(node) | Event::Request { node, .. } => node,
            _ => usize::MAX,
        };
        if let Some(node) = self.nodes.get(paused).filter(|node| node.paused_until_ms > self.now_ms)
        {
            // The node was paused mid-turn, so it handles its queued events before starting the
            // next turn.
            let later_ms = u64::from(matches!(event, Event::Turn(_)));
            return self.after(node.paused_until_ms - self.now_ms + later_ms, event);
        }
        let now_ms = self.now_ms;
        match event {
            Event::Deliver { from, to, message } => self.step(to, |node, actions| {
                node.replica.receive(node.clock.at(now_ms), from, message, actions);
            }),
            Event::Configure(to, configuration) => self.step(to, |node, actions| {
                node.replica.configure(&configuration, &node.leases, actions);
                node.leases.configure(configuration.epoch.into());
            }),
            Event::Lease { from, to, lease_message } => self.lease(from, to, lease_message),
            Event::Heartbeat(node) => {
                let Node { member, clock, .. } = self.nodes[node];
                let lease_message = LeaseMessage::Request { asked_ms: clock.at(now_ms) };
                for to in self.members().into_iter().filter(|&to| to != member) {
                    self.post(node, to, Event::Lease { from: member, to, lease_message });
                }
                self.after(LEASE_EVERY_MS, Event::Heartbeat(node));
            }
            Event::Turn(node) => {
                self.nodes[node].clock.cached_ms = self.nodes[node].clock.at(now_ms);
                self.report_liveness(node);
                if !self.nodes[node].replica.is_quiet() || self.rng.random_ratio(1, 20) {
                    self.end_turn(node);
                }
                self.after(TURN_MS, Event::Turn(node));
            }
            Event::Commit(command) => {
                if self.configuration.apply(command) {
                    self.sealed_ms = now_ms;
                    for member in self.members() {
                        let slow = self.is_partitioned(member)
                            || self.rng.random_bool(self.network.lagging_ratio);
                        let delay_ms = self.rng.random_range(0..if slow { 600 } else { 10 });
                        self.after(delay_ms, Event::Configure(member, self.configuration.clone()));
                    }
                }
            }
            Event::Begin { client, after } if self.waits[client] == after => self.begin(client),
            Event::Begin { .. } => {}
            Event::Request { operation, node } => self.request(operation, node),
            Event::Reply { operation, rejected } => self.reply(operation, rejected),
            Event::Control => {
                self.control();
                self.after(CONTROL_MS, Event::Control);
            }
            Event::InjectFault => {
                self.inject_fault();
                let delay_ms = self.rng.random_range(10..400);
                self.after(delay_ms, Event::InjectFault);
            }
        }
    }

    fn members(&self) -> Vec<Member> {
        self.nodes.iter().map(|node| node.member).collect()
    }

    /// Runs one step of a member, if it is still the current incarnation, and usually ends its
    /// turn.
    fn step(&mut self, to: Member, step: impl FnOnce(&mut Node, &mut Vec<Action<Effect>>)) {
        let index = to.node.0 as usize;
        if self.nodes[index].member != to {
            return;
        }
        let mut actions = Vec::new();
        step(&mut self.nodes[index], &mut actions);
        self.execute(index, actions);
        if self.rng.random_bool(0.7) {
            self.end_turn(index);
        }
    }

    /// Reports which connections are alive, as links do even while replicas are idle.
    fn report_liveness(&mut self, index: usize) {
        for from in self.members() {
            let Node { member, .. } = self.nodes[index];
            let is_paused = self.nodes[from.node.0 as usize].paused_until_ms > self.now_ms;
            if !is_paused && !self.blocked.contains(&(from.node, member.node)) {
                let now_ms = self.nodes[index].clock.at(self.now_ms);
                self.nodes[index].replica.heard(now_ms, from);
            }
        }
    }

    /// Heals all partitions.
    fn reconnect(&mut self) {
        for (from, to) in std::mem::take(&mut self.blocked) {
            let (from, to) = (from.0 as usize, to.0 as usize);
            let Node { member, .. } = self.nodes[to];
            self.nodes[from].replica.reconnected(member);
            let Node { member, .. } = self.nodes[from];
            self.nodes[to].replica.reconnected(member);
        }
    }

    fn end_turn(&mut self, index: usize) {
        let (mut actions, now_ms) = (Vec::new(), self.nodes[index].clock.at(self.now_ms));
        self.nodes[index].replica.end_turn(now_ms, &mut actions);
        self.execute(index, actions);
    }

    fn execute(&mut self, index: usize, actions: Vec<Action<Effect>>) {
        for action in actions {
            let node = &mut self.nodes[index];
            match action {
                Action::Send(to, message) => self.send(index, to, message),
                Action::SendRange { to, epoch, seq, after } => {
                    // A key's cursor is the key plus one.
                    let mut rest =
                        node.store.range(after..).map(|(&key, &(at, value))| (at, (key, value)));
                    let items: Vec<_> = rest.by_ref().take(1).collect();
                    let until = rest.next().and(items.last()).map(|&(_, (key, _))| key + 1);
                    self.send(index, to, Message::Range { epoch, seq, after, until, items });
                }
                Action::Apply(version, (key, value)) => {
                    node.store.insert(key, (version, value));
                }
                Action::Replace { after, until, items } => {
                    node.store
                        .retain(|&key, _| key < after || until.is_some_and(|until| key >= until));
                    let items = items.into_iter().map(|(at, (key, value))| (key, (at, value)));
                    node.store.extend(items);
                }
                Action::Clear => node.store.clear(),
                Action::Answer(operation, Outcome::Confirmed) => {
                    let (seen, _) = self.operations[operation as usize].seen;
                    self.confirmed = self.confirmed.max(seen);
                    self.soon(Event::Reply { operation: operation as usize, rejected: false });
                }
                Action::Answer(_, Outcome::Uncertain) => {}
                Action::Propose(command) => self.propose(command),
            }
        }
        let Node { replica, store, logged, .. } = &mut self.nodes[index];
        logged.push_back((replica.standing(), store.clone()));
        if logged.len() > UNSYNCED_STEPS_MAX {
            logged.pop_front();
        }
    }

    fn send(&mut self, index: usize, to: Member, message: Message<Effect>) {
        let from = self.nodes[index].member;
        self.post(index, to, Event::Deliver { from, to, message });
    }

    /// Delivers a lease request or grant.
    fn lease(&mut self, from: Member, to: Member, lease_message: LeaseMessage) {
        let (index, now_ms) = (to.node.0 as usize, self.now_ms);
        let node = &mut self.nodes[index];
        if node.member != to {
            return;
        }
        let now_ms = node.clock.at(now_ms);
        match lease_message {
            LeaseMessage::Request { asked_ms } => {
                let lease_message =
                    LeaseMessage::Promise(node.leases.promise(now_ms, from, asked_ms));
                self.post(index, from, Event::Lease { from: to, to: from, lease_message });
            }
            LeaseMessage::Promise(promise) => {
                node.leases.take(now_ms, ShardId::new(from.node.0 as u16), promise)
            }
        }
    }

    fn post(&mut self, index: usize, to: Member, event: Event) {
        let from = self.nodes[index].member;
        let lost = self.rng.random_ratio(self.network.loss_percent, 100);
        if lost || self.blocked.contains(&(from.node, to.node)) {
            return;
        }
        let mut at_ms = self.now_ms + self.rng.random_range(0..=self.network.delay_ms_max);
        if self.network.in_order {
            let last_ms = self.arrivals_ms.entry((from, to)).or_default();
            at_ms = at_ms.max(*last_ms);
            *last_ms = at_ms;
        }
        self.after(at_ms - self.now_ms, event);
    }

    fn propose(&mut self, command: Proposal) {
        if !self.rng.random_ratio(self.network.loss_percent, 100) {
            let delay_ms = self.rng.random_range(1..20);
            self.after(delay_ms, Event::Commit(command));
        }
    }

    fn begin(&mut self, client: usize) {
        let key = self.rng.random_range(0..KEYS);
        let operation = self.operations.len();
        let value = operation as u64 + 1;
        let request = match self.rng.random_range(0..10) {
            0..5 => Request::Read,
            5..8 => Request::Write(value),
            _ => Request::Swap(self.known[key as usize], value),
        };
        let level = match self.rng.random_range(0..20) {
            0 => Level::One,
            1 => Level::All,
            _ => Level::Quorum,
        };
        let (called, seen) = (self.order, (Version::default(), 0));
        let (returned, rejected, asks) = (None, false, self.rng.random_bool(0.3));
        self.operations.push(Operation {
            key,
            request,
            level,
            uses_barrier: asks,
            called,
            returned,
            rejected,
            seen,
        });
        self.waits[client] = Some(operation);
        // Clients often have a stale view of the primary.
        let node = match self.configuration.primary {
            Some(primary) if self.rng.random_bool(0.7) => primary.node.0 as usize,
            _ => self.rng.random_range(0..self.nodes.len()),
        };
        self.soon(Event::Request { operation, node });
        self.after(CLIENT_TIMEOUT_MS, Event::Begin { client, after: Some(operation) });
    }

    fn request(&mut self, index: usize, node: usize) {
        let operation = &mut self.operations[index];
        let Node { member, replica, store, leases, clock, .. } = &mut self.nodes[node];
        let now_ms = if self.stale_clocks { clock.cached_ms } else { clock.at(self.now_ms) };
        let (member, ticket, key, level) = (*member, index as u64, operation.key, operation.level);
        let found = store.get(&key).copied().unwrap_or_default();
        let mut actions = Vec::new();
        let new = match operation.request {
            Request::Write(new) => Some(new),
            Request::Swap(old, new) if old == found.1 => Some(new),
            _ => None,
        };
        let accepted = match new {
            Some(new) => replica.prepare(now_ms, level).map(|version| {
                operation.seen = (version, new);
                store.insert(key, (version, new));
                replica.append(now_ms, (key, new), &mut actions);
                match level {
                    Level::One => actions.push(Action::Answer(ticket, Outcome::Confirmed)),
                    _ => replica.confirm(now_ms, ticket, level).expect("`prepare` allowed it"),
                }
            }),
            None if operation.uses_barrier || level != Level::Quorum => {
                operation.seen = found;
                replica.read(now_ms, ticket, level)
            }
            None => {
                operation.seen = found;
                let promised = |by: Member| leases.lasts_until_ms(ShardId::new(by.node.0 as u16));
                if now_ms >= replica.leased_until_ms(promised) {
                    Err(Refusal::NotPrimary)
                } else if replica.is_confirmed() || !replica.may_lose(|effect| effect.0 == key) {
                    actions.push(Action::Answer(ticket, Outcome::Confirmed));
                    Ok(())
                } else {
                    replica.confirm(now_ms, ticket, level)
                }
            }
        };
        if accepted.is_err() {
            self.soon(Event::Reply { operation: index, rejected: true });
        }
        self.step(member, |_, queue| queue.extend(actions));
    }

    fn reply(&mut self, index: usize, rejected: bool) {
        let Some(client) = self.waits.iter().position(|&waits| waits == Some(index)) else {
            return;
        };
        self.order += 1;
        let operation = &mut self.operations[index];
        (operation.rejected, operation.returned) = (rejected, (!rejected).then_some(self.order));
        if !rejected {
            self.known[operation.key as usize] = operation.seen.1;
        }
        let delay_ms = self.rng.random_range(0..20);
        self.after(delay_ms, Event::Begin { client, after: Some(index) });
    }

    /// The control plane: replaces failed primaries, and replicas that lost their state.
    fn control(&mut self) {
        let Configuration { revision, primary, learner, ref copies, .. } = self.configuration;
        let is_current = |member: &Member| self.nodes[member.node.0 as usize].member == *member;
        let left = copies.iter().filter(|replica| is_current(replica)).count();
        let command = match primary {
            None if left < self.configuration.reports_needed() => {
                // All former replicas have an append-only log, and report the position that they
                // recovered.
                let successors =
                    copies.iter().map(|replica| self.nodes[replica.node.0 as usize].member);
                let report = |successor| Some((self.configuration.reported(successor)?, successor));
                let Some(mut reports) = successors.map(report).collect::<Option<Vec<_>>>() else {
                    return;
                };
                reports.sort_unstable();
                reports.dedup();
                let copies = reports.into_iter().rev().map(|(_, successor)| successor).collect();
                Proposal::Appoint { revision, copies }
            }
            None if self.now_ms < self.sealed_ms + 3 * CONTROL_MS => return,
            None => Proposal::Seal { revision },
            Some(primary) if !is_current(&primary) || self.is_partitioned(primary) => {
                self.depose_proposal()
            }
            Some(primary) => {
                let lost = copies.iter().copied().find(|replica| !is_current(replica));
                let useless = learner.is_some() && self.configuration.next_copies().is_none();
                let stuck = learner.is_some_and(|learner| !is_current(&learner.member)) || useless;
                let missing = copies.len() < self.replicas_max;
                // A learner that only removes another replica repairs nothing.
                let joins = self.configuration.new_member().is_some();
                let heals = |learner: Learner| joins && learner.replaces == lost;
                if !stuck && (lost.is_none() && !missing || learner.is_some_and(heals)) {
                    return;
                }
                let spare = copies.iter().copied().find(|&replica| replica != primary);
                let replaces = lost.or(spare.filter(|_| !missing));
                let free = |member: &Member| !copies.contains(member);
                let Some(member) = self.members().into_iter().find(free) else { return };
                Proposal::Learn { revision, learner: Learner { member, replaces } }
            }
        };
        self.propose(command);
    }

    /// The next proposal towards deposing the primary.
    fn depose_proposal(&self) -> Proposal {
        let Configuration { revision, primary, wanted, .. } = self.configuration;
        match primary.filter(|_| wanted.is_some()) {
            Some(to) => Proposal::Move { revision, to },
            None => Proposal::Seal { revision },
        }
    }

    fn is_partitioned(&self, member: Member) -> bool {
        let node = &self.nodes[member.node.0 as usize];
        let blocked_count =
            self.blocked.iter().filter(|(from, to)| [*from, *to].contains(&member.node)).count();
        node.paused_until_ms > self.now_ms + CONTROL_MS || blocked_count >= self.nodes.len() - 1
    }

    fn inject_fault(&mut self) {
        let index = self.rng.random_range(0..self.nodes.len());
        let Node { member, .. } = self.nodes[index];
        let revision = self.configuration.revision;
        match self.rng.random_range(0..13) {
            0..3 => {
                let (inwards, outwards) =
                    [(true, true), (true, false), (false, true)][self.rng.random_range(0..3)];
                for other in self.members().into_iter().filter(|&other| other != member) {
                    if inwards {
                        self.blocked.insert((other.node, member.node));
                    }
                    if outwards {
                        self.blocked.insert((member.node, other.node));
                    }
                }
            }
            3..6 => self.reconnect(),
            6 => self.nodes[index].paused_until_ms = self.now_ms + self.rng.random_range(1..800),
            7 if self.can_lose(member) => self.lose_state(index),
            8 if self.can_lose(member) => {
                let missing = self.rng.random_range(0..UNSYNCED_STEPS_MAX);
                self.restart(index, missing);
            }
            9 => self.propose(self.depose_proposal()),
            // Remove one replica.
            12 => {
                if let Some(primary) = self.configuration.primary {
                    let learner = Learner { member: primary, replaces: Some(member) };
                    self.propose(Proposal::Learn { revision, learner });
                }
            }
            10.. if !self.configuration.copies.contains(&member) => {
                let mut replaces = self.configuration.copies.iter().copied();
                let replaces =
                    replaces.rfind(|&replica| Some(replica) != self.configuration.primary);
                self.propose(Proposal::Learn { revision, learner: Learner { member, replaces } });
            }
            10.. => self.propose(Proposal::Move { revision, to: member }),
            _ => {}
        }
    }

    /// Quorum writes survive only if no majority of the replicas loses its state at the same time.
    fn can_lose(&self, member: Member) -> bool {
        let Configuration { epoch, ref copies, .. } = self.configuration;
        let intact = |replica: &&Member| {
            let node = &self.nodes[replica.node.0 as usize];
            let position = node.replica.position();
            node.member == **replica && position.epoch() == epoch && position >= self.confirmed
        };
        let is_current =
            |replica: &&Member| self.nodes[replica.node.0 as usize].member == **replica;
        if copies.iter().filter(is_current).count() <= copies.len() / 2 {
            // After a power loss, the writes exist only in the append-only logs.
            return false;
        }
        let intact = copies.iter().filter(intact).count();
        !copies.contains(&member) || intact > copies.len() / 2 + 1
    }

    /// Whether a majority of the replicas has every confirmed write. One that lost the tail of its
    /// append-only log soon catches up.
    fn is_logged(&self) -> bool {
        let copies = &self.configuration.copies;
        let has_all = |replica: &&Member| {
            let node = &self.nodes[replica.node.0 as usize];
            node.replica.position() >= self.confirmed
        };
        copies.iter().filter(has_all).count() > copies.len() / 2
    }

    /// Restarts a node from its append-only log, minus the last `missing` steps.
    fn restart(&mut self, index: usize, missing: usize) {
        let logged = std::mem::take(&mut self.nodes[index].logged);
        self.lose_state(index);
        let last = logged.len().saturating_sub(missing + 1);
        let Some((position, store)) = logged.into_iter().nth(last) else { return };
        let node = &mut self.nodes[index];
        (node.replica, node.store) =
            (with_pool(Replica::returned(node.member, position), node.member), store);
    }

    pub(crate) fn lose_state(&mut self, index: usize) {
        let Member { node, incarnation } = self.nodes[index].member;
        let incarnation = if self.amnesia { incarnation } else { incarnation + 1 };
        self.nodes[index] = Node::new(node, incarnation, self.nodes[index].clock);
        let member = self.nodes[index].member;
        self.after(5, Event::Configure(member, self.configuration.clone()));
    }
}

impl Node {
    fn new(node: NodeId, incarnation: u64, clock: Clock) -> Node {
        let member = Member { node, incarnation };
        let (replica, store, logged) =
            (with_pool(Replica::new(member), member), Store::new(), VecDeque::new());
        let leases = Leases::default();
        Node { member, replica, store, leases, clock, paused_until_ms: 0, logged }
    }
}

/// Lets the backlogs of some nodes grow, but not so far that they never overflow.
fn with_pool(replica: Replica<Effect>, member: Member) -> Replica<Effect> {
    replica.with_pool(&BacklogPool::new(if member.node.0 == 1 { 400 } else { 0 }))
}
