//! Transitions that depend on exact timing. The simulation covers the rest.

use std::assert_matches;

use super::*;

/// The tests' Raft is a number.
type Machine = Membership<u8>;

const WALL_MS: u64 = 1_800_000_000_000;
const OLD_CLUSTER: u128 = 7;

fn machine(cluster: u128) -> Machine {
    let setup = Setup {
        name: "a".to_owned(),
        node: NodeId::of_name("a"),
        may_found: true,
        addresses: Vec::new(),
        data_dir: Some("/data".into()),
        random: 1,
    };
    Membership::new(setup, cluster)
}

fn at(ms: u64) -> Now {
    Now { uptime: Duration::from_millis(ms), wall_ms: WALL_MS + ms }
}

fn no_cluster() -> Event<u8> {
    Event::PeersProbed(Discovery::NoCluster { others: 0, has_left_marker: false })
}

fn caller() -> Caller {
    Caller { name: "b".to_owned(), address: "b:1".to_owned() }
}

fn call(silence_ms: u64) -> Event<u8> {
    let Caller { name, address } = caller();
    let call = Call { node: NodeId::of_name("a"), is_at_address: true, from: address, silence_ms };
    Event::Called { name, cluster: OLD_CLUSTER, call }
}

/// A node that has founded a cluster at 400 ms.
fn founder() -> Machine {
    let mut machine = machine(0);
    assert_eq!(machine.step(at(0), Event::Loaded), [Action::ProbePeers]);
    let rest = Action::Sleep(Duration::from_millis(390));
    assert_eq!(machine.step(at(10), no_cluster()), [rest, Action::ProbePeers]);
    assert_matches!(machine.step(at(400), no_cluster())[..], [Action::Found { .. }]);
    assert_eq!(machine.step(at(410), Event::Running(1)), [Action::Serve(1)]);
    machine
}

#[test]
fn a_call_while_loading_keeps_a_node_from_founding() {
    let mut machine = machine(0);
    machine.step(at(100), call(0));
    machine.step(at(500), Event::Loaded);
    assert_eq!(machine.step(at(510), no_cluster()), [Action::ProbeCallers(vec![caller()])]);
    machine.step(at(520), Event::CallersProbed(None));
    assert!(machine.waits_for().is_some_and(|it| it.contains("the cluster of node b")));
    assert_matches!(machine.step(at(2600), no_cluster())[..], [Action::Found { .. }]);
}

#[test]
fn only_a_cluster_that_is_younger_than_the_silence_is_a_second_one() {
    let mut machine = founder();
    assert_eq!(machine.step(at(1400), call(1000)), []);
    let actions = machine.step(at(1400), call(1001));
    assert_matches!(&actions[..], [Action::Exit(Err(_)), Action::StopRaft(1)]);
    assert!(machine.raft().is_none() && machine.cluster_id() != 0);
    assert_eq!(machine.step(at(1500), call(2000)), []);
}

#[test]
fn a_forgotten_node_keeps_its_cluster_id_until_its_raft_log_is_gone_and_never_votes() {
    let mut machine = machine(OLD_CLUSTER);
    for event in [Event::Loaded, Event::Forgotten(1)] {
        machine.step(at(1000), event);
        assert_eq!((machine.cluster_id(), machine.raft()), (OLD_CLUSTER, None));
    }
    machine.step(at(1000), Event::Erased(vec![caller()]));
    assert_eq!(machine.cluster_id(), 0);
    assert_eq!(machine.step(at(1010), no_cluster()), [Action::ProbeCallers(vec![caller()])]);
}

#[test]
fn a_recovery_does_not_make_a_restarted_node_a_member() {
    let mut machine = machine(OLD_CLUSTER);
    let recovery = Event::NeedsRecovery(RecoveryAction::ForceQuorum);
    for event in [Event::Loaded, Event::Running(1), recovery] {
        machine.step(at(0), event);
    }
    assert_eq!(machine.step(at(0), Event::Running(2)), [Action::Rejoin(2)]);
    assert!(!machine.is_member());
    assert_eq!(machine.step(at(0), Event::Running(3)), [Action::Serve(3)]);
    assert!(machine.is_member());
}
