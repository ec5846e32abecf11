//! Any restart leaves one cluster that serves, and has the keys that it must: every combination of a
//! cluster's size, origin and storage with the nodes that fail, and how. Symmetric ones count once.
//!
//! `VELODROME_COMBINATION` selects those whose description has all its words, such as `nodes=4 Wiped`.

use std::collections::BTreeSet;
use std::time::Duration;

use velodrome_control::Operation;
use velodrome_control::simulation::World;

use super::deployment::{Deployment, Fate};
use super::operations::Submitted;
use super::recovery::{RECOVERY_MAX, check_keys};
use super::setup::{Origin, Setup, Storage};
use crate::simulation::seeds::chosen_seed;

const NODES_MAX: usize = 5;
/// The writes that precede the restart.
const WRITES_MIN: usize = 12;
/// `cargo test` runs one of this many combinations.
const SAMPLE_STRIDE: usize = 263;

#[derive(Clone, Debug)]
struct Combination {
    setup: Setup,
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
                    for fate in [Fate::Crashed, Fate::Stopped, Fate::Wiped, Fate::Lost] {
                        let is_possible = match fate {
                            Fate::Wiped => storage != Storage::Memory,
                            Fate::Lost => victims.len() < nodes,
                            _ => true,
                        };
                        all.extend([true, false].into_iter().filter(|_| is_possible).map(
                            |is_named| {
                                let setup =
                                    Setup { is_named, ..Setup::plain(nodes, origin, storage) };
                                Combination { setup, fate, victims: victims.clone() }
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
        let Combination { setup: Setup { nodes, origin, is_named, storage, .. }, fate, victims } =
            self;
        let names = if *is_named { "named" } else { "nameless" };
        format!("nodes={nodes} {origin:?} {names} {storage:?} {fate:?} victims={victims}")
    }

    fn matches(&self, words: &str) -> bool {
        let description = self.describe();
        words.split_whitespace().all(|word| description.split(' ').any(|it| it == word))
    }

    /// Returns how long the recovery has taken.
    fn run(&self, world: &World) -> Result<Duration, String> {
        let mut deployment = Deployment::new(world, self.setup.clone())?;
        deployment.wait(|it| it.history.acknowledged_writes() >= WRITES_MIN)?;
        let before = deployment.one_cluster()?.id;
        let victims = choose(&deployment, &self.victims);
        let names: Vec<String> =
            victims.iter().map(|at| deployment.node(*at).name().to_owned()).collect();
        victims.iter().try_for_each(|at| deployment.stop_and_wait(*at, self.fate))?;
        let since = world.now();
        for (at, name) in victims.iter().zip(names) {
            match self.fate {
                Fate::Lost => forget(&mut deployment, name)?,
                _ => deployment.start(*at),
            }
        }
        deployment.wait(|it| it.one_cluster().is_ok())?;
        let took = world.now() - since;
        let has_lost_all = victims.len() == self.setup.nodes
            && (self.fate == Fate::Wiped || self.setup.storage == Storage::Memory);
        if !has_lost_all && deployment.one_cluster()?.id != before {
            return Err("it is another cluster".to_owned());
        }
        check_keys(&mut deployment).map(|()| took)
    }
}

/// Tells a survivor to forget a node, until it agrees.
fn forget(deployment: &mut Deployment, node: String) -> Result<(), String> {
    let (operation, mut attempt) = (Operation::Forget { node }, None::<Submitted>);
    deployment.wait(|deployment| {
        if attempt.as_ref().is_none_or(|it| !it.is_pending() && !it.is_acknowledged()) {
            attempt = Submitted::new(
                deployment.running().next().expect("one survives"),
                operation.clone(),
            );
        }
        attempt.as_ref().is_some_and(Submitted::is_acknowledged)
    })
}

/// The roles of a cluster's nodes, in the order of `choose`.
fn roles(nodes: usize, origin: Origin) -> String {
    let mut roles = ["L", "Ll", "Lvv", "Lvvl", "Lvvvv"][nodes - 1].to_owned();
    if origin == Origin::Rejoin && nodes > 1 {
        roles.replace_range(1..2, "F");
    }
    roles
}

/// The positions of the nodes that have these roles.
fn choose(deployment: &Deployment, victims: &str) -> Vec<usize> {
    let (leader, voters) = (deployment.leader(), deployment.voters());
    let Setup { nodes: count, origin, .. } = deployment.setup;
    let mut nodes: Vec<usize> = (0..count).collect();
    let is_first = |at| origin == Origin::Rejoin && at == 0;
    nodes.sort_by_key(|&at| (Some(at) != leader, !is_first(at), !voters.contains(&at)));
    let (roles, mut victims) = (roles(count, origin), victims.chars().peekable());
    let chosen = roles.chars().zip(nodes).filter(|(role, _)| victims.next_if_eq(role).is_some());
    chosen.map(|(_, at)| at).collect()
}

/// Runs each combination from the same seed. Returns the failures.
fn run_all(seed: u64, combinations: impl IntoIterator<Item = Combination>) -> Vec<String> {
    println!("VELODROME_SEED={seed}");
    let fails = |combination: Combination| {
        let outcome = combination.run(&World::from_seed(seed, None));
        let line = format!("{}: {outcome:.1?}", combination.describe());
        println!("{line}");
        (!outcome.is_ok_and(|time| time <= RECOVERY_MAX)).then_some(line)
    };
    combinations.into_iter().filter_map(fails).collect()
}

#[test]
fn a_sample_of_restarts_leaves_one_cluster_that_serves() {
    let sample = [
        "nodes=3 Join named Memory Stopped victims=L",
        "nodes=2 Join named Log Wiped victims=L",
        "nodes=4 Peers named Memory Crashed victims=vv",
        "nodes=5 Peers named Memory Lost victims=vvv",
        "nodes=3 Urls nameless Memory Crashed victims=Lv",
        "nodes=3 Peers nameless Snapshots Crashed victims=Lvv",
    ];
    assert_eq!(run_all(chosen_seed().unwrap_or(0), sample.map(Combination::find)), [""; 0]);
}

#[test]
fn a_share_of_all_restarts_leaves_one_cluster_that_serves() {
    let share = velodrome_sample::every_nth(Combination::all(), SAMPLE_STRIDE);
    assert_eq!(run_all(chosen_seed().unwrap_or(0), share), [""; 0]);
}

#[test]
#[ignore = "it takes minutes"]
fn every_restart_leaves_one_cluster_that_serves() {
    let words = std::env::var("VELODROME_COMBINATION").unwrap_or_default();
    let selected: Vec<_> = Combination::all().into_iter().filter(|it| it.matches(&words)).collect();
    assert!(!selected.is_empty(), "no combination has {words}");
    println!("{} combinations", selected.len());
    assert_eq!(run_all(chosen_seed().unwrap_or(0), selected), [""; 0]);
}
