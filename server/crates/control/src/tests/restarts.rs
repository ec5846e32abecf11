//! Any restart leaves one cluster that serves: every combination of a cluster's size, origin and storage
//! with the nodes that fail, and how. Symmetric ones count once. CI runs a sample, and this runs all:
//!
//! ```sh
//! RUST_LOG=off cargo test --release -p velodrome-control --lib every_restart -- --ignored --nocapture
//! ```
//!
//! `VELODROME_COMBINATION` selects those whose description has all its words, such as `nodes=4 Wiped`.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use velodrome_config::ClusterSecrets;
use velodrome_ring::cluster::{Cluster, Primaries};
use velodrome_ring::planner::Progress;

use super::{DEADLINE, MockShards, Node, free_ports};
use crate::local::{lock, random};
use crate::{Durability, Operation, calls, default_name};

const NODES_MAX: usize = 5;
/// Combinations that run at once. They mostly wait.
const THREADS: usize = 3;
/// The whole run also fails for a recovery that takes longer.
const RECOVERY_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Origin {
    /// Each node has all in `--peers`.
    Peers,
    /// Each has only the others, and primaries are spread, as with a list of URLs.
    Urls,
    /// The first has only itself, and the others have `--join`. The first leads.
    Join,
    /// The same after a restart of the first, so that another leads.
    Rejoin,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Storage {
    Memory,
    Snapshots,
    Log,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Crashed,
    /// Restarted with SIGTERM.
    Stopped,
    /// Restarted with an empty directory.
    Wiped,
    Forgotten,
}

#[derive(Clone, Debug)]
struct Combination {
    nodes: usize,
    origin: Origin,
    is_named: bool,
    storage: Storage,
    fate: Fate,
    /// The roles of the nodes that meet it: `L` leads, `F` is the first, `v` votes, and `l` does not.
    victims: String,
}

impl Combination {
    fn all() -> Vec<Combination> {
        let mut all = Vec::new();
        let origins = [Origin::Peers, Origin::Urls, Origin::Join, Origin::Rejoin];
        for (nodes, origin) in (1..=NODES_MAX).flat_map(|nodes| origins.map(|it| (nodes, it))) {
            let roles = roles(nodes, origin);
            let subset = |mask: usize| -> String {
                roles.char_indices().filter(|(at, _)| mask >> at & 1 == 1).map(|it| it.1).collect()
            };
            let subsets: BTreeSet<String> = (1..1 << nodes).map(subset).collect();
            for victims in subsets.iter().filter(|_| nodes > 1 || origin == Origin::Peers) {
                for storage in [Storage::Memory, Storage::Snapshots, Storage::Log] {
                    for fate in [Fate::Crashed, Fate::Stopped, Fate::Wiped, Fate::Forgotten] {
                        let is_possible = match fate {
                            Fate::Wiped => storage != Storage::Memory,
                            Fate::Forgotten => victims.len() < nodes,
                            Fate::Crashed | Fate::Stopped => true,
                        };
                        all.extend([true, false].into_iter().filter(|_| is_possible).map(
                            |is_named| {
                                let victims = victims.clone();
                                Combination { nodes, origin, is_named, storage, fate, victims }
                            },
                        ));
                    }
                }
            }
        }
        all
    }

    fn find(words: &str) -> Combination {
        Combination::all().into_iter().find(|it| it.matches(words)).expect("it exists")
    }

    fn describe(&self) -> String {
        let Combination { nodes, origin, is_named, storage, fate, victims } = self;
        let names = if *is_named { "named" } else { "nameless" };
        format!("nodes={nodes} {origin:?} {names} {storage:?} {fate:?} victims={victims}")
    }

    fn matches(&self, words: &str) -> bool {
        let description = self.describe();
        words.split_whitespace().all(|word| description.split(' ').any(|it| it == word))
    }

    /// Returns how long the recovery has taken.
    fn run(&self) -> Result<Duration, String> {
        let mut deployment = Deployment::new(self);
        (0..self.nodes).for_each(|at| deployment.start(at, false));
        deployment.settle().map_err(|error| format!("at the first start: {error}"))?;
        if self.origin == Origin::Rejoin {
            deployment.stop(0, Fate::Stopped);
            // The only voter of two nodes stays the leader if it has a directory.
            if self.nodes > 2 || self.storage == Storage::Memory {
                deployment.wait(|_| deployment.leader().is_some())?;
            }
            deployment.start(0, true);
            deployment.settle().map_err(|error| format!("after the first restart: {error}"))?;
        }
        let before = deployment.one_cluster()?.id;
        let victims = deployment.choose(&self.victims);
        let names: Vec<String> = victims.iter().map(|at| deployment.stop(*at, self.fate)).collect();
        let since = Instant::now();
        for (at, name) in victims.iter().zip(names) {
            match self.fate {
                Fate::Forgotten => deployment.forget(&name)?,
                fate => deployment.start(*at, fate != Fate::Wiped),
            }
        }
        // A second look could fall into a handover, during which a group has no primary.
        let after = Cell::new(None);
        deployment.wait(|it| it.one_cluster().map(|it| after.set(Some(it.id))).is_ok())?;
        let has_lost_all = victims.len() == self.nodes
            && (self.fate == Fate::Wiped || self.storage == Storage::Memory);
        match has_lost_all || after.get() == Some(before) {
            true => Ok(since.elapsed()),
            false => Err("it is another cluster".to_owned()),
        }
    }
}

/// The roles of a cluster's nodes, in the order of `Deployment::choose`.
fn roles(nodes: usize, origin: Origin) -> String {
    let mut roles = ["L", "Ll", "Lvv", "Lvvl", "Lvvvv"][nodes - 1].to_owned();
    if origin == Origin::Rejoin && nodes > 1 {
        roles.replace_range(1..2, "F");
    }
    roles
}

/// The nodes of one combination, on a loopback address of their own.
struct Deployment<'a> {
    combination: &'a Combination,
    ip: IpAddr,
    ports: [u16; NODES_MAX],
    nodes: Vec<Option<Node>>,
    directories: Vec<TempDir>,
}

impl<'a> Deployment<'a> {
    fn new(combination: &'a Combination) -> Self {
        let [a, b, c, ..] = random().expect("random numbers").to_le_bytes();
        let count = combination.nodes;
        Deployment {
            combination,
            ip: Ipv4Addr::new(127, a.max(1), b, c.clamp(1, 254)).into(),
            ports: free_ports(),
            nodes: (0..count).map(|_| None).collect(),
            directories: (0..count).map(|_| tempfile::tempdir().expect("a directory")).collect(),
        }
    }

    fn start(&mut self, at: usize, has_old_data: bool) {
        let &Combination { nodes, origin, is_named, storage, .. } = self.combination;
        let (ip, port) = (self.ip, self.ports[at]);
        let address = |at: usize| format!("{ip}:{}", self.ports[at]);
        let (peers, join): (Vec<String>, _) = match origin {
            Origin::Peers => ((0..nodes).map(address).collect(), Vec::new()),
            Origin::Urls => ((0..nodes).filter(|it| *it != at).map(address).collect(), Vec::new()),
            Origin::Join | Origin::Rejoin if at == 0 => (vec![address(0)], Vec::new()),
            Origin::Join | Origin::Rejoin => (Vec::new(), vec![address(0)]),
        };
        let data_dir = (storage != Storage::Memory).then(|| self.directories[at].path());
        let name = match is_named {
            true => format!("n{at}"),
            false => default_name(data_dir, &[ip], port, &peers).expect("it has an address"),
        };
        let durability =
            if storage == Storage::Log { Durability::Written } else { Durability::Partial };
        let shards = MockShards { durability, has_old_data, ..MockShards::default() };
        self.nodes[at] = Some(Node::start_with(&name, port, shards, |setup| {
            (setup.info.peer_address, setup.listen) = (address(at), vec![ip]);
            (setup.peers, setup.join) = (peers, join);
            (setup.info.is_durable, setup.data_dir) =
                (data_dir.is_some(), data_dir.map(Into::into));
            setup.secrets = ClusterSecrets::of(&ip.to_string());
            setup.primaries =
                if origin == Origin::Urls { Primaries::Spread } else { Primaries::Together };
        }));
    }

    /// Returns the node's name.
    fn stop(&mut self, at: usize, fate: Fate) -> String {
        let mut node = self.nodes[at].take().expect("it runs");
        if fate == Fate::Stopped {
            node.control.as_ref().expect("it runs").hand_over(Duration::from_secs(2));
        }
        node.kill();
        if fate == Fate::Wiped {
            self.directories[at] = tempfile::tempdir().expect("a directory");
        }
        node.name.clone()
    }

    fn forget(&self, name: &str) -> Result<(), String> {
        let survivor = self.running().next().expect("one survives");
        self.wait(|_| survivor.operate(Operation::Forget { node: name.to_owned() }).is_ok())
    }

    fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().flatten()
    }

    fn leader(&self) -> Option<usize> {
        let leads = |node: &Node| {
            let context = node.control.as_ref()?.local.context()?;
            Some(context.leader()?.0 == context.raft_id)
        };
        self.nodes.iter().position(|node| node.as_ref().and_then(leads) == Some(true))
    }

    /// The positions of the voters, according to the leader.
    fn voters(&self) -> Vec<usize> {
        let leader = self.leader().and_then(|at| self.nodes[at].as_ref()?.control.as_ref());
        let voters = leader.and_then(|it| it.local.context()).map(|it| it.machine.voters());
        let votes = |node: &Node| voters.iter().flatten().any(|it| *it == node.shards.node);
        (0..self.nodes.len()).filter(|at| self.nodes[*at].as_ref().is_some_and(votes)).collect()
    }

    /// The nodes that have these roles.
    fn choose(&self, victims: &str) -> Vec<usize> {
        let (leader, voters, origin) = (self.leader(), self.voters(), self.combination.origin);
        let mut nodes: Vec<usize> = (0..self.nodes.len()).collect();
        let is_first = |at| origin == Origin::Rejoin && at == 0;
        nodes.sort_by_key(|&at| (Some(at) != leader, !is_first(at), !voters.contains(&at)));
        let (roles, mut victims) = (roles(nodes.len(), origin), victims.chars().peekable());
        let chosen =
            roles.chars().zip(nodes).filter(|(role, _)| victims.next_if_eq(role).is_some());
        chosen.map(|(_, at)| at).collect()
    }

    /// The cluster, if all running nodes are in one that has no other member and serves every key.
    fn one_cluster(&self) -> Result<Arc<Cluster>, String> {
        let members = self.running().map(|node| {
            let context = node.control.as_ref().and_then(|it| it.local.context());
            context.filter(|it| !it.is_rejoining).map(|it| it.member)
        });
        let members: Vec<_> = members.flatten().collect();
        let mut first: Option<Arc<Cluster>> = None;
        for Node { name, shards, .. } in self.running() {
            let observed = lock(&shards.observed);
            let problem = match (&observed.exit, &observed.cluster) {
                (Some(exit), _) => format!("has ended: {exit:?}"),
                (_, None) => "is in no cluster".to_owned(),
                (_, Some(it)) if it.id != first.get_or_insert_with(|| it.clone()).id => {
                    "is in a second cluster".to_owned()
                }
                (_, Some(it))
                    if it.nodes.len() != self.running().count()
                        || it.nodes.len() != members.iter().filter(|m| it.is_live(**m)).count() =>
                {
                    "knows other members".to_owned()
                }
                (_, Some(it)) if it.unserved_groups() > 0 || !it.is_served() => {
                    "has unserved groups".to_owned()
                }
                _ => continue,
            };
            return Err(format!("node {name} {problem}"));
        }
        first.ok_or_else(|| "no node runs".to_owned())
    }

    /// Waits until all groups and voters are in place.
    fn settle(&self) -> Result<(), String> {
        self.wait(|deployment| {
            deployment.one_cluster().is_ok_and(|it| Progress::of(&it) == Progress::default())
                && deployment.voters().len() == (self.nodes.len() - 1) / 2 * 2 + 1
        })
    }

    fn wait(&self, is_done: impl Fn(&Self) -> bool) -> Result<(), String> {
        let since = Instant::now();
        while !is_done(self) {
            if since.elapsed() > DEADLINE {
                return Err(self.one_cluster().err().unwrap_or_else(|| "it waits".to_owned()));
            }
            std::thread::sleep(Duration::from_millis(100));
            // Resend proposals, which may get lost.
            self.running().for_each(|node| node.shards.act());
        }
        Ok(())
    }
}

/// Runs combinations in parallel. Returns the failures.
fn run_all(combinations: Vec<Combination>, time_limit: Duration) -> Vec<String> {
    let (queue, failures) = (Mutex::new(combinations.iter()), Mutex::new(Vec::new()));
    let next = || lock(&queue).next();
    let work = || {
        while let Some(combination) = next() {
            let outcome = combination.run();
            let line = format!("{}: {outcome:.1?}", combination.describe());
            println!("{line}");
            if !outcome.is_ok_and(|time| time <= time_limit) {
                lock(&failures).push(line);
            }
        }
    };
    std::thread::scope(|scope| (0..THREADS).for_each(|_| _ = scope.spawn(work)));
    failures.into_inner().expect("no thread has panicked")
}

#[test]
fn a_sample_of_restarts_leaves_one_cluster_that_serves() {
    let sample = [
        "nodes=3 Join named Memory Stopped victims=L",
        "nodes=2 Join named Log Wiped victims=L",
        "nodes=4 Peers named Memory Crashed victims=vv",
        "nodes=5 Peers named Memory Forgotten victims=vvv",
        "nodes=3 Urls nameless Memory Crashed victims=Lv",
        "nodes=3 Peers nameless Snapshots Crashed victims=Lvv",
    ];
    assert_eq!(run_all(sample.map(Combination::find).into(), Duration::MAX), [""; 0]);
}

#[test]
#[ignore = "it takes an hour"]
fn every_restart_leaves_one_cluster_that_serves() {
    let words = std::env::var("VELODROME_COMBINATION").unwrap_or_default();
    let selected: Vec<_> = Combination::all().into_iter().filter(|it| it.matches(&words)).collect();
    assert!(!selected.is_empty(), "no combination has {words}");
    println!("{} combinations", selected.len());
    assert_eq!(run_all(selected, RECOVERY_MAX), [""; 0]);
}

#[test]
fn a_silent_relay_does_not_delay_the_call() {
    let combination = Combination::find("nodes=3 Join named Log Wiped victims=L");
    let mut deployment = Deployment::new(&combination);
    (0..3).for_each(|at| deployment.start(at, false));
    deployment.settle().unwrap();
    let id = deployment.one_cluster().unwrap().id;
    deployment.stop(1, Fate::Crashed);
    let relay = TcpListener::bind((deployment.ip, deployment.ports[1])).unwrap();
    deployment.stop(0, Fate::Wiped);
    // Node 2 is refused by node 0, and waits for node 1 to relay.
    let since = Instant::now();
    deployment.wait(|_| since.elapsed() > 2 * calls::CALL_INTERVAL).unwrap();
    deployment.start(0, false);
    let first = &deployment.running().next().and_then(|it| it.control.as_ref()).unwrap().local;
    deployment.wait(|_| first.has_raft_state() || !calls::callers(first).is_empty()).unwrap();
    assert!(!first.has_raft_state(), "it has founded a second cluster");
    drop(relay);
    deployment.start(1, true);
    deployment.wait(|it| it.one_cluster().is_ok_and(|it| it.id == id)).unwrap();
}

/// The others are away for longer than a founder waits, as in a power cut.
#[test]
fn a_second_cluster_stops_when_the_first_returns() {
    let combination = Combination::find("nodes=3 Join named Log Wiped victims=L");
    let mut deployment = Deployment::new(&combination);
    (0..3).for_each(|at| deployment.start(at, false));
    deployment.settle().unwrap();
    let id = deployment.one_cluster().unwrap().id;
    for (at, fate) in [(1, Fate::Crashed), (2, Fate::Crashed), (0, Fate::Wiped)] {
        deployment.stop(at, fate);
    }
    deployment.start(0, false);
    deployment.wait(|it| it.one_cluster().is_ok()).unwrap();
    (1..3).for_each(|at| deployment.start(at, true));
    let first = deployment.running().next().expect("it runs");
    let reason = first.wait("stop", |observed| observed.exit.clone()?.err());
    assert!(reason.contains("second cluster") && reason.contains("empty /"), "{reason}");
    deployment.stop(0, Fate::Wiped);
    deployment.start(0, false);
    deployment.wait(|it| it.one_cluster().is_ok_and(|it| it.id == id)).unwrap();
}
