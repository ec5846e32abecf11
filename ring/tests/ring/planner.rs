//! Simulates whole clusters under the planner: nodes start, crash, return with or without their
//! data, join, hand over and leave. After each event, every group must soon have a full replica set
//! on its target nodes, with every write that a majority acknowledged.
//!
//! `VELODROME_SEED=n` replays one seed and prints what happens. `VELODROME_SEEDS=n` runs that many.

use std::collections::BTreeMap;
use std::rc::Rc;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_ids::{GroupId, Slot};
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, GROUP_COUNT, Layout, NodeInfo, Primaries};
use velodrome_ring::planner::{Planner, Progress, is_settled};
use velodrome_ring::replication::{
    Action, Configuration, Leases, Level, Member, Message, Outcome, Proposal, Replica, Version,
    Weight,
};

const TICK_MS: u64 = 10;
const DOWN_MS: u64 = 1000;
const REPLACE_MS: u64 = 3000;
const SETTLE_MS_MAX: u64 = 60_000;
const WRITES_PER_TICK: usize = 4;

/// Each group has a single item, a number.
#[derive(Clone, Copy, Debug)]
struct Number(u64);

impl Weight for Number {
    fn bytes(&self) -> usize {
        8
    }
}

struct Node {
    info: NodeInfo,
    state: Status,
    revision: u64,
    replicas: Vec<Replica<Number>>,
    items: Vec<Option<(Version, Number)>>,
    /// Proposed together at the end of the tick.
    proposed: Vec<(GroupId, Proposal)>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Status {
    Up,
    /// The node has been unreachable since this time, but keeps its state.
    Partitioned(u64),
    Dead(u64),
}

/// Sender, receiver, group and message.
type Envelope = (Member, Member, GroupId, Message<Number>);

struct World {
    rng: SmallRng,
    now_ms: u64,
    cluster: Rc<Cluster>,
    planner: Planner,
    nodes: Vec<Node>,
    /// Changes that will be committed, by time.
    changes: BTreeMap<(u64, u64), Change>,
    in_flight: BTreeMap<(u64, u64), Envelope>,
    order: u64,
    /// The last confirmed value in each group.
    confirmed: Vec<u64>,
    waiting: BTreeMap<u64, (GroupId, u64)>,
    commits: usize,
    no_ops: usize,
    trace: bool,
}

impl World {
    fn new(seed: u64, trace: bool) -> World {
        let mut rng = SmallRng::seed_from_u64(seed);
        let node_count = rng.random_range(1..=4);
        let layout = Layout { copies: rng.random_range(1..=3), virtual_nodes: 150 };
        let mut world = World {
            rng,
            now_ms: 0,
            cluster: Rc::new(Cluster::new(layout)),
            planner: Planner::new(node_count, REPLACE_MS),
            nodes: Vec::new(),
            changes: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            order: 0,
            confirmed: vec![0; GROUP_COUNT],
            waiting: BTreeMap::new(),
            commits: 0,
            no_ops: 0,
            trace,
        };
        world.log_event(format!("{node_count} nodes, {layout:?}"));
        world.propose(Change::Begin { id: 1, layout });
        (0..node_count).for_each(|_| world.join());
        world
    }

    fn log_event(&self, text: String) {
        if self.trace {
            println!("{:6} {text}", self.now_ms);
        }
    }

    fn propose(&mut self, change: Change) {
        self.order += 1;
        let delay_ms = self.rng.random_range(1..=2) * TICK_MS;
        self.changes.insert((self.now_ms + delay_ms, self.order), change);
    }

    fn join(&mut self) {
        let node = self.nodes.len();
        let cores = self.rng.random_range(1..=8);
        let info = NodeInfo {
            name: format!("node-{node}"),
            member: Member { node: NodeId(node as u64), incarnation: 0 },
            cluster_port: 6379,
            cores,
            ..NodeInfo::default()
        };
        self.nodes.push(Node::new(info.clone()));
        self.nodes[node].state = Status::Dead(self.now_ms);
        self.start(node);
    }

    /// Starts a new incarnation of the node.
    fn start(&mut self, node: usize) {
        let mut info = self.nodes[node].info.clone();
        info.member.incarnation += 1;
        self.nodes[node] = Node::new(info.clone());
        self.propose(Change::Join(info));
    }

    fn tick(&mut self) {
        self.now_ms += TICK_MS;
        let now_ms = self.now_ms;
        let mut changed = false;
        while let Some(entry) = self.changes.first_entry().filter(|entry| entry.key().0 <= now_ms) {
            let change = entry.remove();
            let name = format!("{change:?}").chars().take(150).collect::<String>();
            let effect = Rc::make_mut(&mut self.cluster).apply(change);
            self.log_event(format!("{} {name}", if effect { "commit" } else { "no effect" }));
            self.commits += 1;
            self.no_ops += usize::from(!effect);
            changed |= effect;
        }
        if changed || now_ms.is_multiple_of(100) {
            self.run_leader();
        }
        while let Some(entry) = self.in_flight.first_entry().filter(|entry| entry.key().0 <= now_ms)
        {
            let (from, to, group, message) = entry.remove();
            let node = to.node.0 as usize;
            if self.nodes[node].info.member == to && self.nodes[node].state == Status::Up {
                self.step(node, group, |replica, out| replica.receive(now_ms, from, message, out));
            }
        }
        for node in 0..self.nodes.len() {
            if let Status::Dead(_) = self.nodes[node].state {
                continue;
            }
            self.deliver_configuration(node);
            for group in GroupId::all() {
                if !self.nodes[node].replicas[group.index()].is_quiet()
                    || now_ms.is_multiple_of(500)
                {
                    self.step(node, group, |replica, out| replica.end_turn(now_ms, out));
                }
            }
        }
        for _ in 0..WRITES_PER_TICK {
            self.write();
        }
        for node in 0..self.nodes.len() {
            let proposed = std::mem::take(&mut self.nodes[node].proposed);
            if !proposed.is_empty() && self.nodes[node].state == Status::Up {
                self.propose(Change::Groups(proposed));
            }
        }
    }

    /// Plays the leader: marks nodes down or up and proposes the planner's changes.
    fn run_leader(&mut self) {
        let (now_ms, cluster) = (self.now_ms, self.cluster.clone());
        for state in cluster.nodes.values() {
            let member = state.info.member;
            let node = &self.nodes[member.node.0 as usize];
            let is_down = match node.state {
                Status::Up => false,
                Status::Partitioned(since_ms) | Status::Dead(since_ms) => {
                    now_ms >= since_ms + DOWN_MS
                }
            };
            if node.info.member == member && is_down != state.is_down {
                self.propose(Change::Down { member, is_down });
            }
        }
        let plan = self.planner.plan(now_ms, &cluster);
        if !plan.lost.is_empty() {
            self.log_event(format!("{} groups lost a majority", plan.lost.len()));
        }
        for group in plan.lost {
            self.confirmed[group.index()] = 0;
        }
        plan.changes.into_iter().for_each(|change| self.propose(change));
    }

    /// Delivers the latest cluster state and peer liveness to the node.
    fn deliver_configuration(&mut self, node: usize) {
        let (now_ms, cluster) = (self.now_ms, self.cluster.clone());
        let up: Vec<Member> = self
            .nodes
            .iter()
            .filter(|other| other.state == Status::Up)
            .map(|other| other.info.member)
            .collect();
        let Node { state, revision, .. } = self.nodes[node];
        if state != Status::Up || !cluster.is_member(self.nodes[node].info.member) {
            return;
        }
        if now_ms.is_multiple_of(200) {
            for replica in &mut self.nodes[node].replicas {
                up.iter().for_each(|&member| replica.heard(now_ms, member));
            }
        }
        if cluster.revision > revision && self.rng.random_bool(0.7) {
            self.nodes[node].revision = cluster.revision;
            for (group, state) in GroupId::all().zip(&cluster.groups) {
                self.step(node, group, |replica, out| {
                    replica.configure(&state.configuration, &Leases::default(), out);
                });
            }
        }
    }

    fn step(
        &mut self,
        node: usize,
        group: GroupId,
        step: impl FnOnce(&mut Replica<Number>, &mut Vec<Action<Number>>),
    ) {
        let mut actions = Vec::new();
        let at = group.index();
        step(&mut self.nodes[node].replicas[at], &mut actions);
        for action in actions {
            let Node { info, items, .. } = &mut self.nodes[node];
            let (from, item) = (info.member, &mut items[at]);
            match action {
                Action::Send(to, message) => self.send(from, to, group, message),
                Action::SendRange { to, epoch, seq, after } => {
                    let items = item.iter().copied().collect();
                    let message = Message::Range { epoch, seq, after, until: None, items };
                    self.send(from, to, group, message);
                }
                Action::Apply(version, number) => *item = Some((version, number)),
                Action::Replace { items, .. } => *item = items.first().copied(),
                Action::Clear => *item = None,
                Action::Answer(ticket, outcome) => {
                    if let Some((group, number)) = self.waiting.remove(&ticket)
                        && outcome == Outcome::Confirmed
                    {
                        let confirmed = &mut self.confirmed[group.index()];
                        *confirmed = number.max(*confirmed);
                    }
                }
                Action::Propose(command) => self.nodes[node].proposed.push((group, command)),
            }
        }
    }

    fn send(&mut self, from: Member, to: Member, group: GroupId, message: Message<Number>) {
        if self.nodes[from.node.0 as usize].state == Status::Up {
            self.order += 1;
            self.in_flight.insert((self.now_ms + TICK_MS, self.order), (from, to, group, message));
        }
    }

    fn write(&mut self) {
        let group = GroupId::new(self.rng.random_range(0..GROUP_COUNT as u16));
        let at = group.index();
        let Some(primary) = self.cluster.groups[at].configuration.primary else { return };
        let (now_ms, node) = (self.now_ms, primary.node.0 as usize);
        let Node { state, replicas, items, .. } = &mut self.nodes[node];
        let Ok(version) = replicas[at].prepare(now_ms, Level::Quorum) else { return };
        if *state != Status::Up {
            return;
        }
        self.order += 1;
        let (ticket, number) = (self.order, Number(self.order));
        items[at] = Some((version, number));
        self.waiting.insert(ticket, (group, number.0));
        self.step(node, group, |replica, out| {
            replica.append(now_ms, number, out);
            replica.confirm(now_ms, ticket, Level::Quorum).expect("`prepare` allowed it");
        });
    }

    /// Runs until the cluster has converged, and checks the result.
    fn settle(&mut self) {
        let begun_ms = self.now_ms;
        loop {
            for _ in 0..20 {
                self.tick();
            }
            match self.check_converged() {
                Ok(()) => break,
                Err(problem) if self.now_ms > begun_ms + SETTLE_MS_MAX => {
                    panic!(
                        "after {SETTLE_MS_MAX} ms: {problem}, {:?}",
                        Progress::of(&self.cluster)
                    );
                }
                Err(_) => {}
            }
        }
        self.log_event(format!("settled after {} ms", self.now_ms - begun_ms));
        // No further change may take effect, though a late report may still be committed.
        let effects = self.commits - self.no_ops;
        (0..100).for_each(|_| self.tick());
        assert_eq!(self.commits - self.no_ops, effects, "changes without a reason");
        self.assert_nothing_is_lost();
    }

    fn check_converged(&self) -> Result<(), String> {
        let cluster = &self.cluster;
        let up = self
            .nodes
            .iter()
            .filter(|node| node.state == Status::Up && cluster.is_member(node.info.member));
        if up.clone().count() != cluster.nodes.values().filter(|state| !state.is_down).count() {
            return Err("the leader does not know who is up".into());
        }
        if cluster
            .nodes
            .values()
            .any(|state| state.is_leaving || state.is_down && !state.is_replaced)
        {
            return Err("a node is still leaving".into());
        }
        if Progress::of(cluster).misplaced > 0
            && !cluster.nodes.values().any(|state| state.is_yielding)
        {
            return Err("groups are misplaced".into());
        }
        for (at, group) in cluster.groups.iter().enumerate() {
            let Some(primary) = group.configuration.primary else {
                return Err(format!("group {at} has no primary"));
            };
            let wanted = cluster.layout.copies.min(up.clone().count());
            let replica = &self.nodes[primary.node.0 as usize].replicas[at];
            let in_sync = replica.lags().filter(|(_, lag)| lag.is_some_and(|lag| lag < 5)).count();
            if !replica.is_primary() || in_sync + 1 != wanted {
                return Err(format!(
                    "group {at} has {in_sync} replicas in sync: {:?}",
                    group.configuration
                ));
            }
            if group.configuration.copies.iter().any(|copy| group.core(copy.node).is_none()) {
                return Err(format!("a replica of group {at} has no core"));
            }
        }
        Ok(())
    }

    fn assert_nothing_is_lost(&self) {
        for (at, group) in self.cluster.groups.iter().enumerate() {
            let primary = group.configuration.primary.expect("settled").node.0 as usize;
            let number = self.nodes[primary].items[at].map_or(0, |(_, number)| number.0);
            assert!(number >= self.confirmed[at], "group {at} lost a write");
        }
    }

    /// How many groups each live node is the primary of.
    fn loads(&self) -> Vec<usize> {
        let leads = |node: NodeId| {
            let primaries =
                self.cluster.groups.iter().filter_map(|group| group.configuration.primary);
            primaries.filter(|primary| primary.node == node).count()
        };
        self.cluster
            .nodes
            .values()
            .filter(|state| !state.is_replaced)
            .map(|state| leads(state.info.member.node))
            .collect()
    }

    fn assert_primaries_are_placed(&self) {
        let loads = self.loads();
        let mean = GROUP_COUNT as f64 / loads.len() as f64;
        let most = loads.iter().copied().max().unwrap_or_default();
        match self.cluster.is_together() {
            true => assert_eq!(most, GROUP_COUNT, "{loads:?}"),
            false => assert!(most as f64 <= (mean * 1.05).max(mean + 1.0), "{loads:?}"),
        }
    }

    fn members(&self, is_up: bool) -> Vec<usize> {
        let member = |node: &usize| {
            self.cluster.nodes.contains_key(&NodeId(*node as u64))
                && (self.nodes[*node].state == Status::Up) == is_up
        };
        (0..self.nodes.len()).filter(member).collect()
    }

    fn inject_fault(&mut self) {
        let (up, down) = (self.members(true), self.members(false));
        let node = up[self.rng.random_range(0..up.len())];
        let member = self.nodes[node].info.member;
        let kind = self.rng.random_range(0..9);
        self.log_event(format!("fault {kind} on {member:?}"));
        match kind {
            // Crash and restart, possibly before the failure is detected.
            0 | 1 => {
                self.nodes[node].state = Status::Dead(self.now_ms);
                let ticks = [2, 150, 600][self.rng.random_range(0..3)];
                (0..ticks).for_each(|_| self.tick());
                self.start(node);
            }
            // A partition that heals, with the node's state intact.
            2 | 3 => {
                self.nodes[node].state = Status::Partitioned(self.now_ms);
                let ticks = [2, 150, 600][self.rng.random_range(0..3)];
                (0..ticks).for_each(|_| self.tick());
                self.nodes[node].state = Status::Up;
                for other in 0..self.nodes.len() {
                    let from = self.nodes[other].info.member;
                    self.nodes[node]
                        .replicas
                        .iter_mut()
                        .for_each(|replica| replica.reconnected(from));
                    self.nodes[other]
                        .replicas
                        .iter_mut()
                        .for_each(|replica| replica.reconnected(member));
                }
            }
            4 if up.len() > 2 => self.nodes[node].state = Status::Dead(self.now_ms),
            5 if up.len() < 5 => self.join(),
            6 if up.len() > 1 => {
                self.propose(Change::Leave(member.node));
                if self.rng.random_ratio(1, 3) {
                    (0..self.rng.random_range(0..100)).for_each(|_| self.tick());
                    self.propose(Change::Stay(member.node));
                }
            }
            // Graceful shutdown: hand over the primaries first.
            7 if up.len() > 1 && self.cluster.layout.copies > 1 => {
                self.propose(Change::Yield { member, is_yielding: true });
                let yielded_ms = self.now_ms;
                let leads = |world: &World| {
                    let mut primaries =
                        world.cluster.groups.iter().map(|group| group.configuration.primary);
                    primaries.any(|primary| primary.is_none_or(|primary| primary == member))
                };
                while leads(self) || self.now_ms < yielded_ms + 100 {
                    self.tick();
                    assert!(self.now_ms < yielded_ms + 3000, "it did not hand over in time");
                }
                self.log_event(format!("handed over in {} ms", self.now_ms - yielded_ms));
                if self.rng.random() {
                    self.start(node);
                } else {
                    self.propose(Change::Yield { member, is_yielding: false });
                }
            }
            // Two nodes crash together. Groups may lose a majority of their replicas, but must be
            // served again.
            8 if up.len() > 2 => {
                let other = up[(up.iter().position(|&at| at == node).unwrap_or(0) + 1) % up.len()];
                for node in [node, other] {
                    self.nodes[node].state = Status::Dead(self.now_ms);
                }
                (0..50).for_each(|_| self.tick());
                self.start(other);
                (0..50).for_each(|_| self.tick());
                self.start(node);
            }
            _ => {
                if let Some(&node) = down.first() {
                    self.start(node);
                }
            }
        }
    }
}

impl Node {
    fn new(info: NodeInfo) -> Node {
        let replicas = (0..GROUP_COUNT).map(|_| Replica::new(info.member)).collect();
        Node {
            info,
            state: Status::Up,
            revision: 0,
            replicas,
            items: vec![None; GROUP_COUNT],
            proposed: Vec::new(),
        }
    }
}

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is a number")))
}

fn worlds() -> impl Iterator<Item = World> {
    let first = number("VELODROME_SEED");
    let count = number("VELODROME_SEEDS").unwrap_or(if first.is_some() { 1 } else { 12 });
    (first.unwrap_or(0)..first.unwrap_or(0) + count).map(move |seed| {
        println!("seed {seed}");
        World::new(seed, count == 1)
    })
}

#[test]
fn every_group_regains_its_replicas_after_any_fault() {
    for mut world in worlds() {
        world.settle();
        for _ in 0..5 {
            world.inject_fault();
            world.settle();
            world.assert_primaries_are_placed();
        }
        println!(
            "  {} ms, {} commits, {} without effect",
            world.now_ms, world.commits, world.no_ops
        );
    }
}

#[test]
fn primaries_are_together_after_any_fault_unless_nodes_outnumber_replicas() {
    for mut world in worlds() {
        world.propose(Change::Primaries(Primaries::Together));
        world.settle();
        for _ in 0..5 {
            world.assert_primaries_are_placed();
            if world.rng.random_ratio(1, 4) {
                let is_spread = world.cluster.primaries == Some(Primaries::Spread);
                let other = if is_spread { Primaries::Together } else { Primaries::Spread };
                world.propose(Change::Primaries(other));
            }
            world.inject_fault();
            world.settle();
        }
        world.assert_primaries_are_placed();
    }
}

#[test]
fn replication_factor_changes_without_losing_a_write() {
    for (index, mut world) in worlds().take(4).enumerate() {
        if index % 2 == 0 {
            world.propose(Change::Primaries(Primaries::Together));
        }
        world.settle();
        for replicas in [1, 5, 2, 3] {
            world.propose(Change::Replicas(replicas));
            (0..100).for_each(|_| world.tick());
            assert_eq!(world.cluster.layout.copies, replicas);
            world.settle();
            world.assert_nothing_is_lost();
            world.assert_primaries_are_placed();
        }
    }
}

#[test]
fn sole_primary_changes_only_when_it_fails() {
    let is_three = |world: &World| world.nodes.len() == 3;
    for mut world in (0..).map(|seed| World::new(seed, false)).filter(is_three).take(2) {
        let layout = Layout { copies: 3, virtual_nodes: 150 };
        Rc::make_mut(&mut world.cluster).apply(Change::Begin { id: 1, layout });
        world.propose(Change::Primaries(Primaries::Together));
        world.settle();
        let primary =
            |world: &World| world.cluster.primary(Slot::FIRST).expect("settled").node.0 as usize;
        for node in [0, 1, 2, 0] {
            let before = primary(&world);
            world.nodes[node].state = Status::Dead(world.now_ms);
            (0..world.rng.random_range(2..700)).for_each(|_| world.tick());
            world.start(node);
            world.settle();
            world.assert_primaries_are_placed();
            assert_eq!(primary(&world) != before, node == before, "node {node} has restarted");
        }
    }
}

/// Joins an incarnation of a durable node.
fn join(cluster: &mut Cluster, node: u64, incarnation: u64) {
    cluster.apply(Change::Join(NodeInfo {
        name: format!("node-{node}"),
        member: Member { node: NodeId(node), incarnation },
        cores: 1,
        is_durable: true,
        ..NodeInfo::default()
    }));
}

/// A node that restarts while synchronising many groups must not be blocked by the learners of its
/// previous incarnation.
#[test]
fn node_that_restarts_while_synchronising_starts_over() {
    let layout = Layout { copies: 3, virtual_nodes: 150 };
    let mut cluster = Cluster::new(layout);
    cluster.apply(Change::Begin { id: 1, layout });
    (1..=3).for_each(|node| join(&mut cluster, node, 1));
    let mut planner = Planner::new(3, REPLACE_MS);
    let mut now_ms = 0;
    // Every proposal is committed, but no learner ever catches up.
    let mut settle = |cluster: &mut Cluster| {
        for _ in 0..10 {
            now_ms += 100;
            let changes = planner.plan(now_ms, cluster).changes;
            changes.into_iter().for_each(|change| _ = cluster.apply(change));
        }
    };
    settle(&mut cluster);
    let has_its_replicas = |cluster: &Cluster, incarnation| {
        is_settled(cluster, Member { node: NodeId(3), incarnation })
    };
    assert!(has_its_replicas(&cluster, 1));
    let learner_incarnations = |cluster: &Cluster| {
        let learners = cluster.groups.iter().filter_map(|group| group.configuration.new_member());
        learners.map(|member| member.incarnation).collect::<Vec<u64>>()
    };
    for incarnation in 2..=4 {
        join(&mut cluster, 3, incarnation);
        // The groups that it was the primary of are sealed, and get no reports in this test.
        settle(&mut cluster);
        let learners = learner_incarnations(&cluster);
        assert!(learners.contains(&incarnation), "incarnation {incarnation}: {learners:?}");
        assert!(!has_its_replicas(&cluster, incarnation) && !has_its_replicas(&cluster, 1));
    }
}

#[test]
fn a_node_that_leaves_stays_while_its_groups_need_it_for_a_majority() {
    // The other node fails before the leave, or once the first removals have begun.
    for rounds_before_failure in [0, 1] {
        let layout = Layout { copies: 3, virtual_nodes: 150 };
        let mut cluster = Cluster::new(layout);
        cluster.apply(Change::Begin { id: 1, layout });
        (0..3).for_each(|node| join(&mut cluster, node, 1));
        let mut planner = Planner::new(3, REPLACE_MS);
        let mut plan = |cluster: &mut Cluster, now_ms| {
            let changes = planner.plan(now_ms, cluster).changes;
            changes.into_iter().for_each(|change| _ = cluster.apply(change));
        };
        plan(&mut cluster, 0);
        let [leaving, failing] = [1, 2].map(|node| Member { node: NodeId(node), incarnation: 1 });
        cluster.apply(Change::Leave(leaving.node));
        (0..rounds_before_failure).for_each(|_| plan(&mut cluster, 0));
        cluster.apply(Change::Down { member: failing, is_down: true });
        for now_ms in (0..3 * REPLACE_MS).step_by(100) {
            plan(&mut cluster, now_ms);
            let groups = GroupId::all().zip(&cluster.groups);
            let proposals = groups.flat_map(|(group, state)| {
                let proposals = proposals_of_replicas(&cluster, &state.configuration);
                proposals.into_iter().map(move |proposal| (group, proposal))
            });
            let proposals = proposals.collect();
            cluster.apply(Change::Groups(proposals));
            for group in &cluster.groups {
                let replicas = &group.configuration.copies;
                assert!(cluster.live_replicas(group) > replicas.len() / 2, "{replicas:?}");
            }
        }
        assert!(!cluster.nodes.contains_key(&leaving.node));
        assert_eq!(Progress::of(&cluster), Progress::default());
    }
}

/// What the live replicas of a group would propose if they were in sync.
fn proposals_of_replicas(cluster: &Cluster, group: &Configuration) -> Vec<Proposal> {
    let &Configuration { revision, epoch, .. } = group;
    let live = group.copies.iter().copied().filter(|it| cluster.is_live(*it));
    let report = |copy| Proposal::Report { epoch, copy, position: Version::new(1, 0) };
    match group.primary {
        None => live.map(report).collect(),
        Some(primary) if !cluster.is_live(primary) => Vec::new(),
        Some(_) if group.wanted.is_some() => vec![Proposal::Seal { revision }],
        Some(_) => vec![Proposal::Admit { revision }],
    }
}

#[test]
fn survivors_share_the_groups_of_a_dead_node() {
    let layout = Layout { copies: 3, virtual_nodes: 150 };
    let mut cluster = Cluster::new(layout);
    cluster.apply(Change::Begin { id: 1, layout });
    (1..=3).for_each(|node| join(&mut cluster, node, 1));
    let member = |node| Member { node: NodeId(node), incarnation: 1 };
    let mut planner = Planner::new(3, 30_000);
    for now_ms in (0..10_000).step_by(100) {
        let changes = planner.plan(now_ms, &cluster).changes;
        changes.into_iter().for_each(|change| _ = cluster.apply(change));
        cluster.apply(Change::Down { member: member(3), is_down: true });
        // Both survivors are equally advanced.
        let mut proposals = Vec::new();
        for (group, state) in GroupId::all().zip(&cluster.groups) {
            let (epoch, revision) = (state.configuration.epoch, state.configuration.revision);
            if state.configuration.primary.is_none() {
                let report = |node| Proposal::Report {
                    epoch,
                    copy: member(node),
                    position: Version::new(epoch - 1, 0),
                };
                proposals.extend([(group, report(1)), (group, report(2))]);
            } else if state.configuration.wanted.is_some() {
                proposals.push((group, Proposal::Seal { revision }));
            }
        }
        cluster.apply(Change::Groups(proposals));
    }
    for node in [1, 2] {
        let led = cluster
            .groups
            .iter()
            .filter(|it| it.configuration.primary == Some(member(node)))
            .count();
        assert!(
            (GROUP_COUNT * 45 / 100..GROUP_COUNT * 55 / 100).contains(&led),
            "node {node} leads {led} groups"
        );
    }
}

/// A replica set may briefly contain two incarnations of one node: a dead one, and one that
/// replaced another replica. If all nodes stop then, the node's next incarnation must count as only
/// one replica.
#[test]
fn two_incarnations_of_a_node_have_one_successor() {
    let layout = Layout { copies: 3, virtual_nodes: 150 };
    let mut cluster = Cluster::new(layout);
    cluster.apply(Change::Begin { id: 1, layout });
    (1..=3).for_each(|node| join(&mut cluster, node, 1));
    let member_of = |node, incarnation| Member { node: NodeId(node), incarnation };
    let copies = vec![member_of(1, 1), member_of(3, 1), member_of(3, 2)];
    cluster
        .apply(Change::Groups(vec![(GroupId::FIRST, Proposal::Appoint { revision: 1, copies })]));
    (1..=3).for_each(|node| join(&mut cluster, node, 5));
    let mut planner = Planner::new(3, REPLACE_MS);
    let mut step = |cluster: &mut Cluster, now_ms| {
        let changes = planner.plan(now_ms, cluster).changes;
        changes.into_iter().for_each(|change| _ = cluster.apply(change));
    };
    step(&mut cluster, 0);
    let epoch = cluster.groups[0].configuration.epoch;
    for (copy, position) in
        [(member_of(1, 5), Version::new(2, 4)), (member_of(3, 5), Version::new(2, 5))]
    {
        cluster.apply(Change::Groups(vec![(
            GroupId::FIRST,
            Proposal::Report { epoch, copy, position },
        )]));
    }
    step(&mut cluster, 100);
    assert_eq!(cluster.groups[0].configuration.copies, [member_of(3, 5), member_of(1, 5)]);
}

#[test]
fn after_a_full_restart_the_replicas_that_lag_cannot_elect_one_of_them() {
    // The positions on disk, where 0 is an empty one, and how many replicas count at once.
    let cases: [(&[u64], usize); 6] = [
        (&[9, 9, 9], 3),
        (&[9, 9, 5], 3),
        (&[5, 9, 7], 2),
        (&[5, 9, 0], 2),
        (&[5, 9, 7, 7, 0], 3),
        (&[5, 9, 7, 7, 1], 3),
    ];
    for (seqs, voter_count) in cases {
        let layout = Layout { copies: seqs.len(), virtual_nodes: 150 };
        let (mut cluster, nodes) = (Cluster::new(layout), 1..=seqs.len() as u64);
        cluster.apply(Change::Begin { id: 1, layout });
        let mut planner = Planner::new(seqs.len(), REPLACE_MS);
        let mut step = |cluster: &mut Cluster| {
            planner.plan(0, cluster).changes.into_iter().for_each(|it| _ = cluster.apply(it));
        };
        for incarnation in [1, 2] {
            nodes.clone().for_each(|node| join(&mut cluster, node, incarnation));
            step(&mut cluster);
        }
        let epoch = cluster.groups[0].configuration.epoch;
        for (node, seq) in nodes.zip(seqs) {
            let (copy, position) = (
                Member { node: NodeId(node), incarnation: 2 },
                Version::new((*seq > 0).into(), *seq),
            );
            cluster.apply(Change::Groups(vec![(
                GroupId::FIRST,
                Proposal::Report { epoch, copy, position },
            )]));
        }
        step(&mut cluster);
        let configuration = &cluster.groups[0].configuration;
        let lags = |member: &Member| seqs[member.node.0 as usize - 1] < 9;
        let voters = configuration.copies.iter().copied().filter(|it| cluster.is_member(*it));
        assert!(configuration.primary.is_some_and(|it| !lags(&it)), "{seqs:?}");
        assert_eq!((configuration.copies.len(), voters.clone().count()), (seqs.len(), voter_count));
        assert!(voters.filter(lags).count() < configuration.reports_needed(), "{seqs:?}");
    }
}
