//! The nodes of a cluster as an operator deploys, stops and restarts them, and their clients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use velodrome_control::platform::Platform;
use velodrome_control::simulation::World;
use velodrome_ids::GroupId;
use velodrome_process::failure::Failure;
use velodrome_ring::cluster::{Cluster, NodeState};
use velodrome_ring::planner::Progress;
use velodrome_storage::disk::{AOF, Disk, first_frame_of};

use super::client::Client;
use super::history::History;
use super::losses::Losses;
use super::node::{Exit, Node};
use super::setup::{Origin, Setup, Storage, parse};
use crate::simulation::disk::SimulatedDisk;

const CLIENTS: usize = 3;
/// The time limit of a wait. Only a failing test reaches it.
const WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fate {
    /// SIGTERM.
    Stopped,
    /// SIGKILL.
    Crashed,
    /// Its machine loses power, and so what it has not synced.
    PoweredOff,
    /// It crashes, and the files of its append-only log are deleted.
    LogDeleted,
    /// It crashes, and its directory is emptied.
    Wiped,
    /// Its machine never returns.
    Lost,
}

/// The place of one node.
pub(super) struct Machine {
    /// The peer port, by which the network knows the machine.
    pub(super) port: u16,
    pub(super) node: Option<Node>,
    /// It has been lost for good.
    pub(super) is_lost: bool,
    /// Why its last process has exited by itself.
    pub(super) failure: Option<Failure>,
    /// A supervisor starts it again once it has drained.
    pub(super) is_supervised: bool,
    /// It is started with `--join` and the address of this machine, whatever the setup says.
    pub(super) joins: Option<usize>,
    /// Its `--peers` lacks these machines.
    pub(super) unlisted: Vec<usize>,
    pub(super) disk: SimulatedDisk,
    directory: String,
    /// The state of the cluster that `Deployment::observe` has seen there last.
    observed: Option<Arc<Cluster>>,
}

pub(super) struct Deployment {
    pub(super) world: World,
    pub(super) setup: Setup,
    pub(super) machines: Vec<Machine>,
    pub(super) clients: Vec<Client>,
    pub(super) history: History,
    pub(super) losses: Losses,
    /// The names that the operator has asked to forget while no node of that name ran.
    pub(super) given_up: BTreeSet<String>,
    /// When the latest process was started.
    pub(super) started_at: Duration,
    /// Each state that a shard has routed by, under its cluster id and revision.
    pub(super) states: BTreeMap<(u128, u64), Arc<Cluster>>,
    /// A revision under which there were two different states.
    pub(super) fork: Option<u64>,
}

impl Deployment {
    /// Starts all nodes, waits until their cluster has settled, and starts the clients.
    pub(super) fn new(world: &World, setup: Setup) -> Result<Deployment, String> {
        let mut deployment = Deployment {
            world: world.clone(),
            machines: Vec::new(),
            clients: Vec::new(),
            history: History::default(),
            losses: Losses::default(),
            given_up: BTreeSet::new(),
            states: BTreeMap::new(),
            fork: None,
            started_at: Duration::ZERO,
            setup: setup.clone(),
        };
        (0..setup.nodes).for_each(|_| _ = deployment.add_machine());
        (0..setup.nodes).for_each(|at| deployment.start(at));
        deployment
            .wait(Self::is_settled)
            .map_err(|error| format!("at the first start: {error}"))?;
        if setup.origin == Origin::Rejoin {
            deployment.stop_and_wait(0, Fate::Stopped)?;
            // The only voter of two nodes stays the leader if it has a directory.
            if setup.nodes > 2 || setup.nodes == 2 && setup.storage == Storage::Memory {
                deployment.wait(|it| it.leader().is_some())?;
            }
            deployment.start(0);
            deployment
                .wait(Self::is_settled)
                .map_err(|error| format!("after a restart: {error}"))?;
        }
        deployment.losses = Losses::begin(&setup, &*deployment.one_cluster()?);
        deployment.clients = (0..CLIENTS).map(|_| Client::default()).collect();
        Ok(deployment)
    }

    /// Adds a machine with an empty disk. Returns its position.
    pub(super) fn add_machine(&mut self) -> usize {
        self.machines.push(Machine {
            port: self.world.free_port(),
            node: None,
            is_lost: false,
            failure: None,
            is_supervised: false,
            joins: None,
            unlisted: Vec::new(),
            disk: SimulatedDisk::default(),
            directory: self.world.new_directory().display().to_string(),
            observed: None,
        });
        self.machines.len() - 1
    }

    pub(super) fn start(&mut self, at: usize) {
        self.start_as(at, None);
    }

    fn start_as(&mut self, at: usize, new_name: Option<String>) {
        let mut flags = self.flags(at);
        flags.push(format!("--shards={}", self.world.draw(1..self.setup.shards_max + 1)));
        self.started_at = self.world.now();
        let machine = &mut self.machines[at];
        assert!(machine.node.is_none() && !machine.is_lost);
        (machine.failure, machine.is_supervised, machine.observed) = (None, false, None);
        let node = Node::start(&self.world, parse(&flags), machine.disk.clone(), new_name);
        if self.setup.mixes_releases && self.world.choose(&[true, false]) {
            tracing::warn!("{} has the openraft of release 0.4.0", machine.port);
            node.process.host().use_released_raft();
        }
        machine.node = Some(node);
    }

    /// The flags that the operator gives a node now. They name no machine that is lost.
    pub(super) fn flags(&self, at: usize) -> Vec<String> {
        let machine = &self.machines[at];
        let address = |at: &usize| format!("127.0.0.1:{}", self.machines[*at].port);
        let list = |machines: &[usize]| machines.iter().map(address).collect::<Vec<_>>().join(",");
        let all: Vec<usize> =
            self.in_service().filter(|it| !machine.unlisted.contains(it)).collect();
        let others: Vec<usize> = all.iter().copied().filter(|it| *it != at).collect();
        let mut flags = self.setup.flags(&machine.directory);
        flags.push(format!("--peer-port={}", machine.port));
        flags.extend(self.setup.is_named.then(|| format!("--node-id=n{at}")));
        flags.push(match (machine.joins.filter(|it| all.contains(it)), self.setup.origin) {
            (Some(member), _) => format!("--join={}", address(&member)),
            _ if others.is_empty() => format!("--peers={}", list(&all)),
            (None, Origin::Peers) => format!("--peers={}", list(&all)),
            (None, Origin::Urls) => format!("--peers={}", list(&others)),
            (None, Origin::Join | Origin::Rejoin) if at == all[0] => {
                format!("--peers={}", address(&at))
            }
            (None, Origin::Join | Origin::Rejoin) => format!("--join={}", address(&all[0])),
        });
        flags
    }

    /// Ends a process. After SIGTERM, it first drains.
    pub(super) fn stop(&mut self, at: usize, fate: Fate) {
        let machine = &mut self.machines[at];
        if fate == Fate::Stopped {
            let process = &machine.node.as_ref().expect("it runs").process;
            process.set_paused(false);
            return process.host().request_stop();
        }
        machine.node = None;
        machine.disk = machine.disk.killed();
        match fate {
            Fate::Stopped | Fate::Crashed => {}
            Fate::PoweredOff => {
                let mut rng = SmallRng::seed_from_u64(self.world.draw(0..u64::MAX));
                machine.disk = machine.disk.crashed(&mut rng);
                self.world.reboot(machine.port);
            }
            Fate::LogDeleted => {
                let names = machine.disk.names().expect("the disk works");
                let logs = names.iter().filter(|name| first_frame_of(name, AOF).is_some());
                logs.for_each(|name| machine.disk.remove(name).expect("the disk works"));
            }
            Fate::Wiped => {
                machine.disk = SimulatedDisk::default();
                machine.directory = self.world.new_directory().display().to_string();
            }
            Fate::Lost => machine.is_lost = true,
        }
        self.losses.record_end(at, fate, self.setup.storage);
    }

    pub(super) fn stop_and_wait(&mut self, at: usize, fate: Fate) -> Result<(), String> {
        self.stop(at, fate);
        self.wait(|it| it.machines[at].node.is_none())
    }

    /// Advances the time by a few milliseconds, and runs all that is due.
    pub(super) fn step(&mut self) {
        self.world.step();
        for at in 0..self.machines.len() {
            match self.machines[at].node.as_mut().map(Node::step) {
                Some(Some(exit)) => self.reap(at, exit),
                Some(None) => self.observe(at),
                None => {}
            }
        }
        for client in &mut self.clients {
            client.step(&self.world, &self.machines, &mut self.history);
        }
    }

    fn reap(&mut self, at: usize, exit: Exit) {
        let machine = &mut self.machines[at];
        let has_left = machine.node.take().is_some_and(|it| it.membership_state() == "Left");
        machine.disk = machine.disk.killed();
        let fate = match exit {
            // Its Raft log is erased.
            _ if has_left => Fate::Wiped,
            Ok(_) => Fate::Stopped,
            Err(_) => Fate::Crashed,
        };
        self.losses.record_end(at, fate, self.setup.storage);
        match exit {
            Ok(Some(restart)) => self.start_as(at, Some(restart.value)),
            Ok(None) if machine.is_supervised => self.start(at),
            Ok(None) => {}
            Err(failure) => machine.failure = Some(failure),
        }
    }

    fn observe(&mut self, at: usize) {
        let Machine { node: Some(node), observed, .. } = &mut self.machines[at] else { return };
        if node.is_ready() {
            self.losses.record_ready(at);
        }
        let is_new = |now: &Arc<Cluster>| observed.as_ref().is_none_or(|it| !Arc::ptr_eq(it, now));
        let Some(cluster) = node.cluster().filter(is_new) else { return };
        *observed = Some(cluster.clone());
        self.losses.record_state(&cluster);
        if !self.states.contains_key(&(cluster.id, cluster.revision)) {
            tracing::debug!(now = ?self.world.now(), "{}", describe_state(&cluster));
            self.forgotten_in(&cluster).into_iter().for_each(|at| self.losses.record_forgotten(at));
        }
        if *self.states.entry((cluster.id, cluster.revision)).or_insert_with(|| cluster.clone())
            != cluster
        {
            self.fork = Some(cluster.revision);
        }
    }

    /// The machines of the nodes that a new state has removed without a leave. Each was down, or was
    /// started again only after the request to forget it.
    fn forgotten_in(&self, cluster: &Cluster) -> Vec<usize> {
        let mut earlier = self.states.range((cluster.id, 0)..(cluster.id, cluster.revision));
        let Some((_, before)) = earlier.next_back() else { return Vec::new() };
        let removed = before.nodes.iter().filter(|(node, _)| !cluster.nodes.contains_key(node));
        let was_stopped = |it: &NodeState| it.is_down || self.given_up.contains(&it.info.name);
        let forgotten = removed.map(|(_, it)| it).filter(|it| was_stopped(it) && !it.is_leaving);
        let machine_of = |node: &NodeState| {
            let has_address =
                |it: &Machine| node.info.peer_address.ends_with(&format!(":{}", it.port));
            self.machines.iter().position(has_address)
        };
        forgotten.filter_map(machine_of).collect()
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.world.now() + time;
        while self.world.now() < end {
            self.step();
        }
    }

    pub(super) fn wait(&mut self, is_done: impl FnMut(&Self) -> bool) -> Result<(), String> {
        self.wait_for(WAIT_MAX, is_done)
    }

    pub(super) fn wait_for(
        &mut self,
        time: Duration,
        mut is_done: impl FnMut(&Self) -> bool,
    ) -> Result<(), String> {
        let end = self.world.now() + time;
        while !is_done(self) {
            if self.world.now() > end {
                return Err(self.describe());
            }
            self.run_for(POLL_INTERVAL);
        }
        Ok(())
    }

    /// The positions of the machines that are not lost.
    pub(super) fn in_service(&self) -> impl Iterator<Item = usize> {
        (0..self.machines.len()).filter(|at| !self.machines[*at].is_lost)
    }

    /// A machine, and all others whose nodes were last seen in the same cluster.
    pub(super) fn last_seen_with(&self, at: usize) -> Vec<usize> {
        let cluster_of = |at: usize| self.machines[at].observed.as_ref().map(|it| it.id);
        let shares = |other| cluster_of(at).is_some() && cluster_of(other) == cluster_of(at);
        self.in_service().filter(|other| *other == at || shares(*other)).collect()
    }

    pub(super) fn node(&self, at: usize) -> &Node {
        self.machines[at].node.as_ref().expect("it runs")
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &Node> {
        self.machines.iter().flat_map(|machine| &machine.node)
    }

    /// The position of a running node that a cluster has admitted.
    pub(super) fn any_member(&self) -> Option<usize> {
        self.machines.iter().position(|it| it.node.as_ref().is_some_and(|it| it.member().is_some()))
    }

    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |node: &Node| node.control().is_some_and(|it| it.voters_if_leading().is_some());
        self.machines.iter().position(|machine| machine.node.as_ref().is_some_and(leads))
    }

    /// The positions of the running voters, according to the leader.
    pub(super) fn voters(&self) -> BTreeSet<usize> {
        let voters = self.running().find_map(|node| node.control()?.voters_if_leading());
        let votes = |node: &Node| voters.as_ref().is_some_and(|it| it.contains(&node.state().node));
        self.in_service().filter(|at| self.machines[*at].node.as_ref().is_some_and(votes)).collect()
    }

    /// The cluster, if all running nodes are in one that has no other member and serves every key.
    pub(super) fn one_cluster(&self) -> Result<Arc<Cluster>, String> {
        let members: Vec<_> = self.running().filter_map(Node::member).collect();
        let mut first: Option<Arc<Cluster>> = None;
        for node in self.running() {
            let problem = match node.cluster() {
                _ if node.is_stopping() => "is stopping",
                None => "is in no cluster",
                Some(it) if it.id != first.get_or_insert_with(|| it.clone()).id => {
                    "is in a second cluster"
                }
                Some(it)
                    if it.nodes.len() != self.running().count()
                        || it.nodes.len() != members.iter().filter(|m| it.is_live(**m)).count() =>
                {
                    "knows other members"
                }
                Some(it) if !it.is_served() || it.unserved_groups() > 0 => "has unserved groups",
                Some(_) => continue,
            };
            return Err(format!("node {} {problem}", node.name()));
        }
        first.ok_or_else(|| "no node runs".to_owned())
    }

    /// Whether all nodes are ready, and there are enough voters and replicas.
    pub(super) fn is_replicated(&self) -> bool {
        self.running().all(Node::is_ready)
            && self.one_cluster().is_ok_and(|it| {
                let replicas = it.layout.copies.min(it.nodes.len());
                self.voters().len() == (it.nodes.len().min(5) - 1) / 2 * 2 + 1
                    && GroupId::all().all(|group| it.holders(group).count() >= replicas)
            })
    }

    /// Whether all groups are in their places too.
    fn is_settled(&self) -> bool {
        self.is_replicated()
            && self.one_cluster().is_ok_and(|it| Progress::of(&it) == Progress::default())
    }

    /// What a failing test reports.
    pub(super) fn describe(&self) -> String {
        let cluster = self.one_cluster().map(|it| (Progress::of(&it), self.voters()));
        let describe = |node: &Node| {
            let waits_for = node.waits_for().unwrap_or_default();
            format!(
                "{} {} ready={} {waits_for}",
                node.name(),
                node.membership_state(),
                node.is_ready()
            )
        };
        let nodes: Vec<_> = self.running().map(describe).collect();
        let state = self.running().find_map(Node::cluster);
        if let Some(group) = state.as_deref().map(weakest_group) {
            for node in self.running() {
                tracing::debug!(
                    "weakest group at {}: {}",
                    node.name(),
                    node.describe_replica(group)
                );
            }
        }
        let state = state.map(|it| describe_state(&it));
        format!("at {:?}: {cluster:?}; {nodes:?}; {state:?}", self.world.now())
    }
}

/// The group that is closest to failing.
fn weakest_group(cluster: &Cluster) -> GroupId {
    let rank = |id: &GroupId| {
        let group = &cluster.groups[id.index()];
        (group.configuration.primary.is_some(), cluster.live_replicas(group))
    };
    GroupId::all().min_by_key(rank).expect("there are groups")
}

/// The members, and the weakest group.
fn describe_state(cluster: &Cluster) -> String {
    let weakest = &cluster.groups[weakest_group(cluster).index()].configuration;
    let describe = |it: &NodeState| {
        let flags =
            [(it.is_down, " down"), (it.is_leaving, " leaving"), (it.is_yielding, " yielding")];
        let flags: String = flags.into_iter().filter(|it| it.0).map(|it| it.1).collect();
        format!("{} {:?}{flags}", it.info.name, it.info.member)
    };
    let members: Vec<_> = cluster.nodes.values().map(describe).collect();
    format!("revision {}: {members:?}; weakest group: {weakest:?}", cluster.revision)
}
