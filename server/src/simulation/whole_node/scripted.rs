//! Single cases, which the seeds would reach too seldom or would excuse.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use velodrome_control::Operation;
use velodrome_control::platform::Platform;
use velodrome_control::simulation::World;
use velodrome_ring::cluster::Primaries;

use super::deployment::{Deployment, Fate};
use super::faults::Fault;
use super::operations::Submitted;
use super::recovery::{check_keys, recover};
use super::setup::{Origin, Setup, Storage};
use crate::limits::DOUBT_MS_MAX;
use crate::simulation::seeds::each_seed;

fn deploy(seed: u64, nodes: usize, origin: Origin, storage: Storage) -> Deployment {
    Deployment::new(&World::from_seed(seed, None), Setup::plain(nodes, origin, storage)).unwrap()
}

/// Nodes that do not vote take no part in the election, so the new leader has not seen them for long.
#[test]
fn a_new_leader_marks_only_the_dead_one_down() {
    each_seed("new leader", 4, |seed| {
        let mut deployment = deploy(seed, 7, Origin::Peers, Storage::Memory);
        // It asks all other nodes.
        deployment.running().for_each(|node| _ = Submitted::new(node, Operation::Settings));
        deployment.run_for(Duration::from_secs(3));
        let leader = deployment.leader().expect("a leader");
        deployment.stop(leader, Fate::Crashed);
        deployment.run_for(Duration::from_secs(3));
        let nodes = deployment.states.values().flat_map(|cluster| cluster.nodes.values());
        let down: BTreeSet<_> =
            nodes.filter(|it| it.is_down).map(|it| it.info.name.clone()).collect();
        assert_eq!(down, [format!("n{leader}")].into());
    });
}

#[test]
fn a_silent_relay_does_not_delay_the_call() {
    each_seed("silent relay", 4, |seed| {
        let mut deployment = deploy(seed, 3, Origin::Join, Storage::Log);
        let id = deployment.one_cluster().unwrap().id;
        deployment.stop(1, Fate::Crashed);
        let silent = deployment.world.start_process(deployment.machines[1].port);
        let relay = silent.block_on(silent.host().listen(([127, 0, 0, 1], 0).into())).unwrap();
        deployment.stop(0, Fate::Wiped);
        // Node 2 is refused by node 0, and waits for node 1 to relay.
        deployment.run_for(Duration::from_millis(300));
        deployment.start(0);
        deployment.run_for(Duration::from_secs(3));
        assert!(deployment.states.keys().all(|it| it.0 == id), "it has founded a second cluster");
        drop(relay);
        deployment.start(1);
        deployment.wait(|it| it.one_cluster().is_ok_and(|it| it.id == id)).unwrap();
    });
}

/// The others are away for longer than a founder waits, as in a power cut.
#[test]
fn a_second_cluster_stops_when_the_first_returns() {
    each_seed("second cluster", 4, |seed| {
        let mut deployment = deploy(seed, 3, Origin::Join, Storage::Log);
        let id = deployment.one_cluster().unwrap().id;
        for (at, fate) in [(1, Fate::Crashed), (2, Fate::Crashed), (0, Fate::Wiped)] {
            deployment.stop(at, fate);
        }
        deployment.start(0);
        deployment.wait(|it| it.one_cluster().is_ok()).unwrap();
        (1..3).for_each(|at| deployment.start(at));
        deployment.wait(|it| it.machines[0].failure.is_some()).unwrap();
        let reason = deployment.machines[0].failure.take().unwrap().text;
        assert!(reason.contains("second cluster") && reason.contains("empty /"), "{reason}");
        deployment.stop(0, Fate::Wiped);
        deployment.start(0);
        deployment.wait(|it| it.one_cluster().is_ok_and(|it| it.id == id)).unwrap();
    });
}

#[test]
fn a_rolling_restart_causes_no_errors_and_loses_nothing() {
    each_seed("rolling restart", 8, |seed| {
        let origin = [Origin::Peers, Origin::Urls][seed as usize % 2];
        let storage = [Storage::Memory, Storage::Snapshots, Storage::Log][seed as usize % 3];
        let mut deployment = deploy(seed, 3, origin, storage);
        for at in 0..3 {
            deployment.run_for(Duration::from_millis(500));
            deployment.stop_and_wait(at, Fate::Stopped).unwrap();
            deployment.start(at);
            deployment.wait(|it| it.node(at).is_ready()).unwrap();
        }
        // A load balancer would send no client to a node that is not ready.
        let errors: Vec<_> =
            deployment.history.rejections().filter(|it| !it.starts_with("LOADING")).collect();
        assert_eq!(errors, [""; 0]);
        assert!(
            deployment.losses.excuse().is_none() && deployment.history.acknowledged_writes() > 20
        );
        check_keys(&mut deployment).unwrap();
    });
}

/// A step of the clock makes a node replace its files, as at a boot without a hardware clock.
#[test]
fn a_snapshot_before_the_node_has_rejoined_keeps_its_keys() {
    for (origin, storage) in [(Origin::Peers, Storage::Log), (Origin::Urls, Storage::Snapshots)] {
        let mut deployment = deploy(0, 3, origin, storage);
        deployment.wait(|it| it.history.acknowledged_writes() > 20).unwrap();
        (0..3).for_each(|at| deployment.stop_and_wait(at, Fate::Stopped).unwrap());
        for at in 0..3 {
            deployment.start(at);
            deployment.run_for(Duration::from_millis(300));
            let snapshots = deployment.node(at).state().snapshots.clone().expect("it has files");
            deployment.node(at).process.host().set_wall_offset(3000);
            deployment.wait(|_| snapshots.last.count.load(Relaxed) > 0).unwrap();
            deployment.stop_and_wait(at, Fate::Stopped).unwrap();
        }
        (0..3).for_each(|at| deployment.start(at));
        deployment.wait(Deployment::is_replicated).unwrap();
        assert_eq!(deployment.losses.excuse(), None);
        check_keys(&mut deployment).unwrap();
    }
}

/// The others have only its old address, and it knows only its old leader: itself.
#[test]
fn a_leader_rejoins_from_an_address_that_no_other_node_lists() {
    let mut deployment = deploy(0, 3, Origin::Peers, Storage::Log);
    let leader = deployment.leader().expect("a leader");
    Fault::NewAddress.inflict(&mut deployment, leader);
    deployment.wait(|it| it.leader().is_some()).unwrap();
    deployment.start(leader);
    deployment.wait(Deployment::is_replicated).unwrap();
}

#[test]
fn a_quorum_is_forced_although_an_empty_voter_has_another_address() {
    let mut deployment = deploy(0, 3, Origin::Peers, Storage::Log);
    let id = deployment.one_cluster().unwrap().id;
    (1..3).for_each(|at| deployment.stop(at, Fate::Wiped));
    deployment.machines[1].port = deployment.world.free_port();
    (1..3).for_each(|at| deployment.start(at));
    deployment.wait(|it| it.one_cluster().is_ok_and(|it| it.id == id)).unwrap();
}

/// A node was added with a longer list, which only some of the others have got since.
#[test]
fn empty_nodes_with_different_peer_lists_found_one_cluster() {
    for (added, outdated) in (0..4).flat_map(|added| [(added, 1), (added, 3)]) {
        let mut deployment = deploy(0, 4, Origin::Peers, Storage::Memory);
        (0..4).for_each(|at| deployment.stop(at, Fate::Crashed));
        for at in (0..4).filter(|at| *at != added).take(outdated) {
            deployment.machines[at].unlisted = vec![added];
        }
        deployment.states.clear();
        (0..4).for_each(|at| deployment.start(at));
        deployment.wait(|it| it.one_cluster().is_ok()).unwrap();
        let clusters: BTreeSet<_> = deployment.states.keys().map(|it| it.0).collect();
        assert_eq!(clusters.len(), 1, "{outdated} nodes do not list node {added}");
    }
}

#[test]
fn the_only_voter_does_not_mark_the_other_node_down_after_its_own_pause() {
    each_seed("paused voter", 4, |seed| {
        let mut deployment = deploy(seed, 2, Origin::Peers, Storage::Memory);
        let leader = deployment.leader().expect("a leader");
        for is_paused in [true, false] {
            deployment.node(leader).process.set_paused(is_paused);
            deployment.run_for(Duration::from_secs(3));
        }
        let mut nodes = deployment.states.values().flat_map(|cluster| cluster.nodes.values());
        assert!(nodes.all(|it| !it.is_down));
    });
}

/// Its uncommitted changes hold back the items that the learner needs, and it needs the learner.
#[test]
fn a_prepared_transaction_does_not_delay_the_return_of_the_second_replica() {
    each_seed("prepared transaction", 4, |seed| {
        let mut deployment = deploy(seed, 2, Origin::Urls, Storage::Memory);
        let leader = deployment.leader().expect("a leader");
        let other = 1 - leader;
        while !deployment.node(leader).has_prepared_transaction() {
            assert!(deployment.world.now() < Duration::from_mins(2), "no transaction is prepared");
            deployment.step();
        }
        deployment.stop(other, Fate::Crashed);
        deployment.start(other);
        let limit = Duration::from_millis(DOUBT_MS_MAX / 2);
        deployment.wait_for(limit, Deployment::is_replicated).unwrap();
        check_keys(&mut deployment).unwrap();
    });
}

/// Both have been replaced as voters, and neither knows.
#[test]
fn two_former_voters_do_not_raise_their_terms_for_ever() {
    each_seed("former voters", 4, |seed| {
        let mut deployment = deploy(seed, 7, Origin::Peers, Storage::Memory);
        let leader = deployment.leader().expect("a leader");
        let pair: Vec<_> =
            deployment.voters().into_iter().filter(|it| *it != leader).take(2).collect();
        for (one, other) in (0..7).flat_map(|other| pair.iter().map(move |one| (*one, other))) {
            if !pair.contains(&other) {
                let (one, other) = (deployment.machines[one].port, deployment.machines[other].port);
                deployment.world.cut(one, other);
                deployment.world.cut(other, one);
            }
        }
        deployment.run_for(Duration::from_secs(10));
        let terms: Vec<_> = pair.iter().map(|at| deployment.node(*at).raft_term()).collect();
        let term = deployment.node(leader).raft_term();
        assert!(terms.iter().all(|it| *it <= term + 2), "{terms:?}, and the leader has {term}");
        deployment.world.heal_network();
        deployment.run_for(Duration::from_secs(5));
        assert!(deployment.leader().is_some() && deployment.is_replicated());
    });
}

#[test]
fn a_leaving_node_stays_when_the_last_other_one_is_forgotten() {
    let mut deployment = deploy(0, 2, Origin::Peers, Storage::Log);
    let leader = deployment.leader().expect("a leader");
    let name = |at| format!("n{at}");
    let leave = Operation::Leave { node: name(leader), dry_run: false };
    let leave = Submitted::new(deployment.node(leader), leave).expect("it runs");
    while !leave.is_acknowledged() {
        assert!(leave.is_pending(), "it may not leave");
        deployment.step();
    }
    deployment.stop(1 - leader, Fate::Lost);
    recover(&mut deployment).unwrap();
    assert_eq!(deployment.node(leader).name(), name(leader));
    assert_eq!(deployment.one_cluster().unwrap().nodes.len(), 1);
}

#[test]
fn a_shared_log_gets_its_quorum_back_before_it_splits() {
    let mut deployment = deploy(0, 2, Origin::Peers, Storage::Log);
    let leader = deployment.leader().expect("a leader");
    deployment.stop(1 - leader, Fate::Lost);
    deployment.run_for(Duration::from_secs(3));
    Submitted::new(deployment.node(leader), Operation::Primaries(Primaries::Spread));
    recover(&mut deployment).unwrap();
    deployment.wait(|it| it.one_cluster().is_ok_and(|it| !it.shares_log())).unwrap();
}

/// It has read the later states from the others, and its own Raft log is all that remains.
#[test]
fn a_survivor_whose_disk_was_full_serves_after_a_forced_quorum() {
    each_seed("full survivor", 4, |seed| {
        let mut deployment = deploy(seed, 5, Origin::Urls, Storage::Log);
        Fault::FullDisk.inflict(&mut deployment, 0);
        deployment.run_for(Duration::from_secs(4));
        (1..5).for_each(|at| deployment.stop(at, Fate::Lost));
        recover(&mut deployment).unwrap();
        check_keys(&mut deployment).unwrap();
    });
}

/// When they resume, they first read what the former first node had sent.
#[test]
fn a_second_cluster_stops_when_suspended_members_resume() {
    let mut deployment = deploy(0, 3, Origin::Join, Storage::Memory);
    (1..3).for_each(|at| deployment.node(at).process.set_paused(true));
    deployment.run_for(Duration::from_millis(500));
    deployment.stop(0, Fate::Crashed);
    deployment.start(0);
    deployment.wait(|it| it.node(0).is_ready()).unwrap();
    (1..3).for_each(|at| deployment.node(at).process.set_paused(false));
    deployment.wait(|it| it.machines[0].failure.is_some()).unwrap();
}

/// A snapshot does not match its positions without the log that continues it.
#[test]
fn replicas_become_equal_although_none_has_a_valid_position() {
    each_seed("no positions", 4, |seed| {
        let mut deployment = deploy(seed, 3, Origin::Urls, Storage::SyncedLog);
        for at in 0..3 {
            deployment.run_for(Duration::from_secs(1));
            let snapshots = deployment.node(at).state().snapshots.clone().expect("it has files");
            snapshots.replace_files();
            deployment.wait(|_| snapshots.last.count.load(Relaxed) > 0).unwrap();
        }
        deployment.run_for(Duration::from_secs(1));
        (0..3).for_each(|at| deployment.stop(at, Fate::LogDeleted));
        recover(&mut deployment).unwrap();
        check_keys(&mut deployment).unwrap();
    });
}

#[test]
fn a_founder_that_crashes_at_any_step_founds_a_whole_cluster() {
    for steps in 0..200 {
        let mut deployment = deploy(0, 1, Origin::Peers, Storage::Log);
        deployment.stop(0, Fate::Wiped);
        deployment.start(0);
        let is_founding = |it: &Deployment| it.node(0).membership_state() == "Founding";
        while !is_founding(&deployment) {
            assert!(deployment.world.now() < Duration::from_mins(1), "it founds no cluster");
            deployment.step();
        }
        // Each entry then takes several steps.
        deployment.node(0).process.host().slow_down_disk(20);
        (0..steps).for_each(|_| deployment.step());
        if !is_founding(&deployment) {
            return assert!(steps > 3, "it has had no time to crash");
        }
        deployment.stop(0, Fate::Crashed);
        recover(&mut deployment).unwrap();
        let cluster = deployment.one_cluster().unwrap();
        assert!(cluster.is_together() && cluster.users.revision > 0, "after {steps} steps");
    }
    panic!("it founds for ever");
}
