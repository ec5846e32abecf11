//! Simulates logs that merge and split under faults, with the real replicas, configurations and rules
//! for regrouping. Stores and the planner are models; the server's slower simulation has the real ones.
//!
//! Whatever a client has seen of a group must stay a prefix of it, a read must include all that was
//! seen before, and a write to all groups must end up in all or in none.

mod node;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::catch_unwind;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_ids::ShardId;
use velodrome_ring::NodeId;

use self::node::{GROUPS, LogId, Node, State, Write, groups_of};
use crate::logs::Logs;
use crate::replication::{
    Action, Configuration, Fault, Learner, Leases, Level, Member, Message, Outcome, Promise,
    Proposal, Replica, SEAL_MS_MAX, plant,
};
use crate::{fault_seeds, seeds};

const FAULT_PHASE_MS: u64 = 8_000;
const RECOVERY_MS_MAX: u64 = 30_000;
const TURN_MS: u64 = 25;
const CONTROL_MS: u64 = 100;

#[derive(Debug)]
enum Event {
    Commit(usize, Proposal),
    Deliver { to: Member, from: Member, packet: Packet },
}

#[derive(Debug)]
enum Packet {
    State(Box<State>),
    Replication(LogId, Message<Write>),
    LeaseRequest { asked_ms: u64 },
    LeaseGrant(Promise),
}

struct Cluster {
    rng: SmallRng,
    now_ms: u64,
    events: BTreeMap<(u64, u64), Box<Event>>,
    event_count: u64,
    nodes: Vec<Node>,
    state: State,
    /// When each group's configuration last changed.
    changed_ms: [u64; GROUPS],
    has_faults: bool,
    loss_percent: u32,
    delay_ms_max: u64,
    /// How often Raft, or its connection to a node, stalls. That may outlast a pause of writes.
    stall_percent: u32,
    stalled_until_ms: BTreeMap<Option<NodeId>, u64>,
    /// Partitioned directions, as sender and receiver.
    blocked: BTreeSet<(NodeId, NodeId)>,
    writes: Vec<Write>,
    /// The longest list of each group that a client has seen.
    seen: [Vec<u64>; GROUPS],
    regroupings: usize,
    trace: bool,
}

impl Cluster {
    fn new(seed: u64, trace: bool) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let member = |node| Member { node: NodeId(node), incarnation: 0 };
        let copies: Vec<_> = (0..[3, 3, 3, 4, 5][rng.random_range(0..5)]).map(member).collect();
        let mut cluster = Self {
            now_ms: 0,
            events: BTreeMap::new(),
            event_count: 0,
            nodes: copies.iter().copied().map(Node::new).collect(),
            state: State { revision: 0, logs: Logs::Separate, groups: Default::default() },
            changed_ms: [0; GROUPS],
            has_faults: true,
            loss_percent: [0, 1, 10][rng.random_range(0..3)],
            delay_ms_max: [2, 10, 40][rng.random_range(0..3)],
            stall_percent: [0, 1, 3][rng.random_range(0..3)],
            stalled_until_ms: BTreeMap::new(),
            blocked: BTreeSet::new(),
            writes: Vec::new(),
            seen: Default::default(),
            regroupings: 0,
            rng,
            trace,
        };
        for group in 0..GROUPS {
            cluster.commit(group, Proposal::Appoint { revision: 0, copies: copies.clone() });
        }
        cluster
    }

    /// Advances by one turn of each node.
    fn turn(&mut self) {
        let end_ms = self.now_ms + TURN_MS;
        while let Some(entry) = self.events.first_entry().filter(|it| it.key().0 <= end_ms) {
            let ((now_ms, _), event) = entry.remove_entry();
            self.now_ms = now_ms;
            if self.trace {
                println!("{now_ms:5} {event:?}");
            }
            match *event {
                Event::Commit(group, proposal) => self.commit(group, proposal),
                Event::Deliver { to, from, packet } => self.deliver(to, from, packet),
            }
        }
        self.now_ms = end_ms;
        for at in 0..self.nodes.len() {
            if self.nodes[at].paused_until_ms <= end_ms {
                self.run_node(at);
            }
        }
        if end_ms.is_multiple_of(CONTROL_MS) {
            self.control();
        }
        if self.has_faults && self.rng.random_ratio(1, 12) {
            self.inject_fault();
        }
    }

    fn schedule(&mut self, at_ms: u64, event: Event) {
        self.event_count += 1;
        self.events.insert((at_ms, self.event_count), Box::new(event));
    }

    fn through_raft(&mut self, event: Event) {
        let receiver = if let Event::Deliver { to, .. } = event { Some(to.node) } else { None };
        let until_ms = self.stalled_until_ms.entry(receiver).or_default();
        if self.has_faults
            && *until_ms < self.now_ms
            && self.rng.random_ratio(self.stall_percent, 100)
        {
            *until_ms = self.now_ms + self.rng.random_range(0..3 * SEAL_MS_MAX / 2);
        }
        let at_ms = self.now_ms.max(*until_ms) + self.rng.random_range(1..20);
        self.schedule(at_ms, event);
    }

    fn send(&mut self, from: Member, to: Member, packet: Packet) {
        let is_lost = self.rng.random_ratio(self.loss_percent, 100)
            || self.blocked.contains(&(from.node, to.node));
        if !(is_lost && self.has_faults) {
            let delay_ms = self.rng.random_range(0..=self.delay_ms_max);
            self.schedule(self.now_ms + delay_ms, Event::Deliver { to, from, packet });
        }
    }

    fn commit(&mut self, group: usize, proposal: Proposal) {
        let state = &mut self.state;
        if state.is_shared() && group > 0 {
            return;
        }
        let mut has_changed = state.groups[group].apply(proposal);
        if let Some((logs, configuration)) = state.logs.regrouped(state.groups.iter()) {
            state.groups.fill(configuration);
            (state.logs, has_changed) = (logs, true);
            self.regroupings += 1;
            // Most can go wrong before the replicas have joined the new epoch.
            (0..if self.has_faults { 3 } else { 0 }).for_each(|_| self.inject_fault());
        } else if state.is_shared() {
            let first = state.groups[0].clone();
            state.groups.fill(first);
        }
        if has_changed {
            self.state.revision += 1;
            self.changed_ms[group] = self.now_ms;
            (0..self.nodes.len()).for_each(|at| self.send_state(at));
        }
    }

    fn send_state(&mut self, at: usize) {
        let (to, packet) = (self.nodes[at].member, Packet::State(Box::new(self.state.clone())));
        self.through_raft(Event::Deliver { to, from: to, packet });
    }

    fn deliver(&mut self, to: Member, from: Member, packet: Packet) {
        let (at, now_ms) = (to.node.0 as usize, self.now_ms);
        let node = &mut self.nodes[at];
        match packet {
            _ if node.member != to => {}
            _ if node.paused_until_ms > now_ms => {
                self.schedule(self.nodes[at].paused_until_ms, Event::Deliver { to, from, packet });
            }
            Packet::State(state) => self.adopt(at, &state),
            Packet::Replication(log, message) => {
                self.step(at, log, |it, _, actions| it.receive(now_ms, from, message, actions));
            }
            Packet::LeaseRequest { asked_ms } => {
                let promise = node.leases.promise(now_ms, from, asked_ms);
                self.send(to, from, Packet::LeaseGrant(promise));
            }
            Packet::LeaseGrant(promise) => {
                node.leases.take(now_ms, ShardId::new(from.node.0 as u16), promise)
            }
        }
    }

    fn adopt(&mut self, at: usize, state: &State) {
        if !self.nodes[at].regroup(state) {
            return;
        }
        for log in self.nodes[at].replicas.keys().copied().collect::<Vec<_>>() {
            let configuration = &state.groups[groups_of(log).start];
            self.step(at, log, |it, leases, actions| it.configure(configuration, leases, actions));
        }
    }

    /// Uses a node's replica of a log, if it has one.
    fn step(
        &mut self,
        at: usize,
        log: LogId,
        act: impl FnOnce(&mut Replica<Write>, &Leases, &mut Vec<Action<Write>>),
    ) {
        let (Node { replicas, leases, .. }, mut actions) = (&mut self.nodes[at], Vec::new());
        let Some(replica) = replicas.get_mut(&log) else { return };
        act(replica, leases, &mut actions);
        replica.end_turn(self.now_ms, &mut actions);
        for action in actions {
            match self.nodes[at].carry_out(log, action) {
                Some(Action::Send(to, message)) => {
                    self.send(self.nodes[at].member, to, Packet::Replication(log, message));
                }
                Some(Action::Propose(it)) => {
                    self.through_raft(Event::Commit(groups_of(log).start, it))
                }
                Some(Action::Answer(id, Outcome::Confirmed)) => {
                    for group in groups_of(self.writes[id as usize].group) {
                        let index = self.nodes[at].lists[group].iter().rposition(|it| *it == id);
                        self.observe(at, group, index.expect("a primary has its writes") + 1);
                    }
                }
                _ => {}
            }
        }
    }

    /// Shows a client the beginning of a node's list.
    fn observe(&mut self, at: usize, group: usize, len: usize) {
        let (list, seen) = (&self.nodes[at].lists[group][..len], &mut self.seen[group]);
        let common = len.min(seen.len());
        assert_eq!(list[..common], seen[..common], "group {group} has lost a write");
        seen.extend(&list[common..]);
    }

    /// Lets a node's primaries serve reads and writes, and request leases.
    fn run_node(&mut self, at: usize) {
        let (now_ms, me, mut is_primary) = (self.now_ms, self.nodes[at].member, false);
        for log in (0..GROUPS).map(Some).chain([None]) {
            if self.nodes[at].replicas.get(&log).is_some_and(Replica::is_primary) {
                is_primary = true;
                groups_of(log).for_each(|group| self.read(at, log, group));
                if self.has_faults && self.rng.random() {
                    self.write(at, log);
                }
            }
            self.step(at, log, |_, _, _| {});
        }
        if is_primary && now_ms.is_multiple_of(CONTROL_MS) {
            for other in (0..self.nodes.len()).filter(|other| *other != at) {
                self.send(me, self.nodes[other].member, Packet::LeaseRequest { asked_ms: now_ms });
            }
        }
    }

    fn read(&mut self, at: usize, log: LogId, group: usize) {
        if self.nodes[at].serves_reads(self.now_ms, log, group) {
            let len = self.nodes[at].lists[group].len();
            assert!(
                len >= self.seen[group].len(),
                "node {at} serves a stale read of group {group}"
            );
            self.observe(at, group, len);
        }
    }

    fn write(&mut self, at: usize, log: LogId) {
        let (now_ms, node) = (self.now_ms, &mut self.nodes[at]);
        let Ok(version) = node.replicas[&log].prepare(now_ms, Level::Quorum) else { return };
        let group = log.or(Some(self.rng.random_range(0..2 * GROUPS)).filter(|it| *it < GROUPS));
        let write = Write { id: self.writes.len() as u64, group };
        self.writes.push(write);
        node.apply(write);
        node.last_writes[groups_of(group)].fill(version);
        self.step(at, log, |replica, _, actions| {
            replica.append(now_ms, write, actions);
            replica.confirm(now_ms, write.id, Level::Quorum).expect("`prepare` allowed it");
        });
    }

    /// Ends elections that are stuck, replaces lost replicas, and regroups again and again.
    fn control(&mut self) {
        let regroups = self.has_faults && self.rng.random_ratio(1, 3);
        for group in 0..GROUPS {
            let configuration = &self.state.groups[group];
            let Configuration { revision, primary, wanted, .. } = *configuration;
            let lost = configuration.copies.iter().copied().find(|it| self.successor(*it) != *it);
            let proposal = match (primary, lost) {
                (None, _) if self.now_ms > self.changed_ms[group] + 500 => {
                    Proposal::Seal { revision }
                }
                (Some(primary), _) if self.successor(primary) != primary => deposal(configuration),
                (Some(to), Some(_)) if wanted.is_some() => Proposal::Move { revision, to },
                (Some(_), Some(lost)) => {
                    let learner = Learner { member: self.successor(lost), replaces: Some(lost) };
                    Proposal::Learn { revision, learner }
                }
                (Some(_), None) if regroups && wanted.is_none() => Proposal::Regroup { revision },
                _ => continue,
            };
            self.through_raft(Event::Commit(group, proposal));
        }
    }

    fn successor(&self, replica: Member) -> Member {
        self.nodes[replica.node.0 as usize].member
    }

    fn inject_fault(&mut self) {
        let (at, group) =
            (self.rng.random_range(0..self.nodes.len()), self.rng.random_range(0..GROUPS));
        let (member, configuration) = (self.nodes[at].member, &self.state.groups[group]);
        match self.rng.random_range(0..12) {
            0..2 => {
                let others = self.nodes.iter().filter(|_| self.rng.random_ratio(3, 4));
                self.blocked.extend(others.map(|it| (member.node, it.member.node)));
            }
            2 => self.nodes[at].paused_until_ms = self.now_ms + self.rng.random_range(1..1_000),
            3..6 => self.through_raft(Event::Commit(group, deposal(configuration))),
            6 => {
                let proposal = Proposal::Move { revision: configuration.revision, to: member };
                self.through_raft(Event::Commit(group, proposal));
            }
            7 if self.has_all_replicas() => {
                self.nodes[at] =
                    Node::new(Member { incarnation: member.incarnation + 1, ..member });
                self.send_state(at);
            }
            _ => self.blocked.clear(),
        }
    }

    fn has_all_replicas(&self) -> bool {
        self.state.groups.iter().flat_map(|it| &it.copies).all(|it| self.successor(*it) == *it)
    }

    /// Whether all groups are served, and all nodes have exactly what clients have read.
    fn has_recovered(&self) -> bool {
        self.has_all_replicas()
            && self.state.groups.iter().all(|it| it.primary.is_some() && it.wanted.is_none())
            && self.nodes.iter().all(|node| node.lists == self.seen)
    }
}

/// The next step in deposing a primary. As in the planner, a handover is cancelled first.
fn deposal(&Configuration { revision, primary, wanted, .. }: &Configuration) -> Proposal {
    wanted.and(primary).map_or(Proposal::Seal { revision }, |to| Proposal::Move { revision, to })
}

fn run(seed: u64, trace: bool) -> Cluster {
    let mut cluster = Cluster::new(seed, trace);
    while cluster.has_faults || !cluster.has_recovered() {
        cluster.has_faults = cluster.now_ms < FAULT_PHASE_MS;
        cluster.turn();
        assert!(cluster.now_ms < FAULT_PHASE_MS + RECOVERY_MS_MAX, "stuck in {:?}", cluster.state);
    }
    let is_shared = |id: &&u64| cluster.writes[**id as usize].group.is_none();
    let [one, other] = cluster.seen.each_ref().map(|list| list.iter().filter(is_shared));
    assert!(one.eq(other), "a write is in only one of its groups");
    cluster
}

#[test]
fn writes_stay_whole_and_last_while_logs_merge_and_split() {
    let (seeds, mut regroupings, mut writes) = (seeds(), 0, 0);
    let is_replay = seeds.end == seeds.start + 1;
    for seed in seeds.clone() {
        let cluster = catch_unwind(|| run(seed, is_replay));
        let cluster = cluster.unwrap_or_else(|_| panic!("replay with VELODROME_SEED={seed}"));
        regroupings += cluster.regroupings;
        writes += cluster.writes.len();
    }
    println!("seeds {seeds:?}: {regroupings} regroupings, {writes} writes");
    assert!(is_replay || regroupings > seeds.count());
}

#[test]
fn injected_faults_are_detected() {
    let is_missed = |(fault, likely): &(Fault, u64)| {
        plant(Some(*fault));
        let seed = fault_seeds(*likely).find(|seed| catch_unwind(|| run(*seed, false)).is_err());
        plant(None);
        println!("{fault:?}: {seed:?}");
        seed.is_none()
    };
    let faults =
        [(Fault::MajorityMerge, 0), (Fault::UncommittedSplit, 1008), (Fault::UnjoinedLease, 196)];
    assert_eq!(faults.into_iter().filter(is_missed).collect::<Vec<_>>(), []);
}
