//! Deployments, operations and faults that a seed draws. Majorities fail too. Once the faults have ended,
//! one cluster must serve, and have all that was acknowledged.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use velodrome_control::Operation;
use velodrome_control::platform::Bug;
use velodrome_control::simulation::World;

use super::coverage::Coverage;
use super::deployment::{Deployment, Fate};
use super::faults::{self, FAULTS, Fault};
use super::node::Node;
use super::operations::{self, Submitted, kind_of};
use super::recovery::{check_keys, check_operations, recover};
use super::setup::Setup;
use crate::simulation::seeds::chosen_seeds;

/// The numbers of nodes, each as often as it should be drawn.
const SIZES: [usize; 16] = [1, 2, 2, 3, 3, 3, 3, 3, 3, 4, 4, 5, 5, 6, 7, 9];
const INCIDENTS_MAX: u64 = 12;
/// How long an incident waits for a node's membership to change.
const CHANGE_WAIT: Duration = Duration::from_secs(3);

struct Scenario<'a> {
    world: World,
    deployment: Deployment,
    submitted: Vec<Submitted>,
    /// Those since the last healing.
    faults: Vec<Fault>,
    coverage: &'a mut Coverage,
}

/// What a seed that has passed has shown.
#[derive(Debug, PartialEq)]
struct Summary {
    /// Why acknowledged writes may have been lost, and so were not checked.
    excuse: Option<&'static str>,
    /// A hash of all requests and replies, and of the cluster's last state.
    results: u64,
}

fn simulate(
    world: &World,
    seed: u64,
    nodes: usize,
    coverage: &mut Coverage,
) -> Result<Summary, String> {
    // The seed's remainder decides, so that even a sample of a few seeds has both.
    let setup = Setup { mixes_releases: seed % 5 == 4, ..Setup::draw(world, nodes) };
    tracing::warn!("{setup:?}");
    let deployment = Deployment::new(world, setup)?;
    let mut scenario = Scenario {
        world: world.clone(),
        deployment,
        submitted: Vec::new(),
        faults: Vec::new(),
        coverage,
    };
    scenario.deployment.run_for(Duration::from_millis(world.draw(200..1000)));
    let began = world.now();
    match world.draw(0..12) {
        0 => scenario.restart_one_by_one()?,
        1 | 2 => scenario.end_many_at_once(),
        _ if seed % 20 == 8 => {
            let at = scenario.fail_raft();
            scenario.run_incidents(Some(at));
        }
        _ => scenario.run_incidents(None),
    }
    let Scenario { mut deployment, submitted, .. } = scenario;
    deployment.losses.record_duration(world.now() - began);
    recover(&mut deployment)?;
    check_keys(&mut deployment)?;
    check_operations(&mut deployment, &submitted)?;
    let mut results = DefaultHasher::new();
    format!("{:?}", (&deployment.history, deployment.states.last_key_value())).hash(&mut results);
    let results = results.finish();
    Ok(Summary { excuse: deployment.losses.excuse(), results })
}

impl Scenario<'_> {
    /// A rolling restart that waits for `/ready`, as Kubernetes does.
    fn restart_one_by_one(&mut self) -> Result<(), String> {
        for at in 0..self.deployment.machines.len() {
            tracing::warn!(now = ?self.world.now(), "rolling restart of node {at}");
            self.deployment.stop_and_wait(at, Fate::Stopped)?;
            self.deployment.start(at);
            self.deployment.wait(|it| it.node(at).is_ready())?;
        }
        Ok(())
    }

    /// An outage of a rack or a region: most nodes end, each in its own way.
    fn end_many_at_once(&mut self) {
        let fates = [Fate::Crashed, Fate::PoweredOff, Fate::Wiped, Fate::Lost];
        let common = self.world.choose(&fates);
        for at in 0..self.deployment.machines.len() {
            let fate = self.world.choose(&[
                Some(common),
                Some(common),
                Some(self.world.choose(&fates)),
                None,
            ]);
            fate.into_iter().for_each(|fate| _ = self.hit(Fault::End(fate), at));
        }
        self.pause();
    }

    /// Stops Raft at a node, and returns that node at about the time when it restarts Raft.
    fn fail_raft(&mut self) -> usize {
        let at = self.draw_machine();
        let node = self.deployment.node(at);
        tracing::warn!(now = ?self.world.now(), "Raft fails at {}", node.name());
        node.process.spawn(node.control().expect("it is a member").fail_raft());
        self.deployment.run_for(Duration::from_millis(self.world.draw(0..1000)));
        at
    }

    /// `changed` is a node whose membership has just changed. It gets the next fault.
    fn run_incidents(&mut self, mut changed: Option<usize>) {
        for _ in 0..self.world.draw(2..INCIDENTS_MAX + 1) {
            let any = self.draw_machine();
            let at = changed.unwrap_or(self.world.choose(&[
                any,
                any,
                self.deployment.leader().unwrap_or(any),
            ]));
            match self.world.draw(0..20) {
                _ if changed.is_some() => self.inflict_fault(at),
                0..9 => self.inflict_fault(at),
                9..15 => self.operate(at),
                15..18 => self.start_stopped_node(),
                18 => self.add_node(),
                _ => {
                    tracing::warn!(now = ?self.world.now(), "healing");
                    faults::heal(&self.deployment);
                    self.faults.clear();
                }
            }
            changed = self.pause();
        }
    }

    fn draw_machine(&self) -> usize {
        self.world.choose(&self.deployment.in_service().collect::<Vec<_>>())
    }

    /// Lets some time pass. Half of the pauses end when a node's membership changes, and return that node.
    fn pause(&mut self) -> Option<usize> {
        let (world, deployment) = (&self.world, &mut self.deployment);
        if world.choose(&[true, false]) {
            let ms_max = world.choose(&[1, 30, 300, 3000, 6000]);
            deployment.run_for(Duration::from_millis(world.draw(0..ms_max)));
            return None;
        }
        let states = |deployment: &Deployment| -> Vec<_> {
            deployment
                .machines
                .iter()
                .map(|it| it.node.as_ref().map(Node::membership_state))
                .collect()
        };
        let (mut before, mut changes_left) = (states(deployment), world.draw(1..5));
        let end = world.now() + CHANGE_WAIT;
        while world.now() < end {
            deployment.step();
            let now = states(deployment);
            if let Some(at) =
                (0..now.len()).find(|at| now[*at].is_some() && now[*at] != before[*at])
            {
                changes_left -= 1;
                if changes_left == 0 {
                    return Some(at);
                }
            }
            before = now;
        }
        None
    }

    /// Hits a node, and now and then others with it.
    fn inflict_fault(&mut self, at: usize) {
        let fault = self.world.choose(&FAULTS);
        let restarts = self.world.choose(&[true, false]);
        let others = (0..self.world.choose(&[0, 0, 0, 1, 2])).map(|_| self.draw_machine());
        let mut victims: Vec<_> = others.filter(|it| *it != at).chain([at]).collect();
        victims.dedup();
        victims.retain(|&at| self.hit(fault, at));
        for at in victims.into_iter().filter(|_| restarts) {
            let machine = &mut self.deployment.machines[at];
            machine.is_supervised = true;
            if machine.node.is_none() && !machine.is_lost {
                self.deployment.start(at);
            }
        }
    }

    /// Returns whether the fault was possible.
    fn hit(&mut self, fault: Fault, at: usize) -> bool {
        let node = self.deployment.machines[at].node.as_ref();
        let Some(node) = node.filter(|_| fault.is_possible(&self.deployment)) else { return false };
        let (port, state) = (self.deployment.machines[at].port, node.membership_state());
        tracing::warn!(now = ?self.world.now(), "{fault:?} at {port}, which is {} and {state}", node.name());
        if matches!(fault, Fault::End(fate) if fate != Fate::Stopped) {
            self.coverage.crashes.insert(state);
        }
        let pending = self.submitted.iter().filter(|it| it.is_pending());
        self.coverage.operations.extend(pending.map(|it| (kind_of(&it.operation), fault)));
        self.faults.push(fault);
        fault.inflict(&mut self.deployment, at);
        true
    }

    fn operate(&mut self, at: usize) {
        let Some(node) = &self.deployment.machines[at].node else { return };
        let members = node.control().map(|it| it.member_names()).filter(|it| !it.is_empty());
        let members = members.unwrap_or_else(|| vec![node.name().to_owned()]);
        let target = members[self.world.draw(0..members.len() as u64) as usize].clone();
        let operation =
            operations::draw(&self.world, target, format!("made{}", self.submitted.len()));
        tracing::warn!(now = ?self.world.now(), "{operation:?} at {}", self.deployment.machines[at].port);
        self.coverage.operations.extend(self.faults.iter().map(|it| (kind_of(&operation), *it)));
        self.submitted.extend(Submitted::new(node, operation.clone()));
        if let Operation::Forget { node } = operation
            && self.deployment.running().all(|it| it.name() != node)
        {
            self.deployment.given_up.insert(node);
        }
    }

    fn start_stopped_node(&mut self) {
        let machines = &self.deployment.machines;
        let is_stopped =
            |at: &usize| machines[*at].node.is_none() && machines[*at].failure.is_none();
        let stopped = self.deployment.in_service().find(is_stopped);
        if let Some(at) = stopped {
            tracing::warn!(now = ?self.world.now(), "starting {}", machines[at].port);
            self.deployment.start(at);
        }
    }

    fn add_node(&mut self) {
        let at = self.deployment.add_machine();
        let joins = self.world.choose(&[self.deployment.any_member(), None]);
        self.deployment.machines[at].joins = joins;
        tracing::warn!(now = ?self.world.now(), "adding {}", self.deployment.machines[at].port);
        self.deployment.start(at);
    }
}

/// What a seed has done.
#[derive(Debug, PartialEq)]
struct Report {
    outcome: Result<Summary, String>,
    simulated: Duration,
    /// See `World::trace`.
    trace: u64,
}

fn run(seed: u64, nodes: Option<usize>, planted: Option<Bug>, coverage: &mut Coverage) -> Report {
    let world = World::from_seed(seed, planted);
    let nodes = nodes.unwrap_or(world.choose(&SIZES));
    let outcome = catch_unwind(AssertUnwindSafe(|| simulate(&world, seed, nodes, coverage)));
    let outcome = outcome.unwrap_or_else(|_| Err("it has panicked".to_owned()));
    Report { outcome, simulated: world.now(), trace: world.trace() }
}

fn run_all(seeds: Vec<u64>, nodes: Option<usize>) {
    let (mut coverage, mut failures) = (Coverage::default(), Vec::new());
    for seed in seeds {
        let report = run(seed, nodes, None, &mut coverage);
        println!("VELODROME_SEED={seed}: {report:?}");
        failures.extend(report.outcome.is_err().then_some(seed));
    }
    println!("{}", coverage.describe_gaps());
    assert_eq!(failures, [0; 0], "these seeds have failed");
}

#[test]
fn after_any_faults_one_cluster_serves_and_has_all_that_was_acknowledged() {
    run_all(chosen_seeds(24), None);
}

#[test]
#[ignore = "it takes minutes"]
fn fifty_nodes_recover_too() {
    run_all(chosen_seeds(4), Some(50));
}

#[cfg(tokio_unstable)]
#[test]
fn a_seed_replays_exactly() {
    let replay = || run(0, None, None, &mut Coverage::default());
    assert_eq!(replay(), replay());
}

/// Fails unless one of 200 seeds finds the bug. Each needs a few nodes, and more would only take longer.
fn assert_found(bug: Bug) {
    let fails = |seed, planted| {
        let nodes = 3 + seed as usize % 2;
        run(seed, Some(nodes), planted, &mut Coverage::default()).outcome.is_err()
    };
    let found = (0..200).find(|seed| fails(*seed, Some(bug)) && !fails(*seed, None));
    println!("{bug:?} is found by seed {found:?}");
    assert!(found.is_some(), "no seed has found {bug:?}");
}

#[test]
#[ignore = "it takes minutes"]
fn planted_ignored_call_is_found() {
    assert_found(Bug::IgnoredCall);
}

#[test]
#[ignore = "it takes minutes"]
fn planted_restored_leader_is_found() {
    assert_found(Bug::RestoredLeader);
}

#[test]
#[ignore = "it takes minutes"]
fn planted_late_forget_is_found() {
    assert_found(Bug::LateForget);
}

#[test]
#[ignore = "it takes minutes"]
fn planted_trust_in_heartbeats_is_found() {
    assert_found(Bug::TrustedHeartbeats);
}
