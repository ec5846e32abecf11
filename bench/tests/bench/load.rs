//! Tests the load generator against a fake server, with and without faults. Every reply must be
//! counted and verified.

use std::sync::atomic::Ordering;

use crate::fake::{Fake, Fault};
use velodrome_bench::load::{Outcome, Plan, Target};
use velodrome_bench::protocol::Protocol;
use velodrome_net::Address;

const FLAGS: &str = "--preload -c 20 -t 2 -P 5 --keys 500 --size 8-3000 --timeout 5s";

/// Preloads the server and measures once.
fn load(server: &Fake, flags: &str) -> Outcome {
    let (address, protocol) = (Address::Tcp(server.address), Protocol::Resp);
    let target = Target::at(address, protocol);
    let plan = Plan::of(&format!("{FLAGS} {flags}"));
    plan.measure(&target, &mut |_| {}).unwrap().remove(0)
}

#[test]
fn every_request_of_a_mix_gets_a_correct_reply() {
    let server = Fake::start(Fault::None);
    let outcome = load(&server, "-n 20000 --mix get=6,set=3,incr=2,mget=1,mset=1");
    assert_eq!((outcome.completed, outcome.failed), (20_000, 0), "{:?}", outcome.first_error);
    assert_eq!(outcome.commands.len(), 5);
    let gets = outcome.commands[0].1.k_per_s / outcome.metrics.k_per_s;
    assert!((gets - 6.0 / 13.0).abs() < 0.03, "{gets}");
}

#[test]
fn deleted_keys_count_as_misses_not_failures() {
    let outcome = load(&Fake::start(Fault::None), "-n 10000 --mix get,delete");
    assert!(outcome.metrics.miss_percent > 10.0 && outcome.failed == 0);
}

#[test]
fn each_wrong_value_counts_as_a_failure() {
    let outcome = load(&Fake::start(Fault::WrongValue(10)), "-n 5000 --read 1");
    assert_eq!(outcome.failed, 500);
    assert!(outcome.first_error.as_ref().unwrap().starts_with("get of key "));
    assert!(outcome.check().unwrap_err().to_string().starts_with("500 requests failed"));
}

#[test]
fn a_server_crash_ends_the_run_and_counts_failures() {
    let outcome = load(&Fake::start(Fault::Crash(3000)), "--read 1");
    assert!((2000..=2500).contains(&outcome.completed) && outcome.failed >= 20, "{outcome:?}");
    assert_eq!(outcome.first_error.as_deref(), Some("the server closed a connection"));
}

#[test]
fn an_unresponsive_server_times_out() {
    let outcome = load(&Fake::start(Fault::Hang(3000)), "--read 1 --timeout 200ms");
    assert_eq!(outcome.first_error.as_deref(), Some("the server stopped responding"));
    assert!(outcome.completed > 2000 && outcome.failed > 0);
}

#[test]
fn open_loop_avoids_coordinated_omission() {
    // One pause of 300 ms within a second, so three in ten requests are due during it.
    let server = Fake::start(Fault::Pause(1500, 300));
    let outcome = load(&server, "--read 1 --rate 5000 -d 1s");
    assert!((4_700..=5_300).contains(&outcome.completed), "{}", outcome.completed);
    assert!(outcome.metrics.p90_us > 100_000.0, "{outcome:?}");
    assert_eq!((outcome.unsent, outcome.failed), (0, 0));
}

#[test]
fn reconnect_after_reopens_connections() {
    let server = Fake::start(Fault::None);
    let outcome = load(&server, "-n 5000 --read 1 --reconnect-after 10");
    assert_eq!((outcome.completed, outcome.failed), (5000, 0), "{:?}", outcome.first_error);
    let accepted = server.accepted.load(Ordering::Relaxed);
    assert!((400..=600).contains(&accepted), "{accepted}");
}

#[test]
fn per_second_counts_add_up_to_the_total() {
    let outcome = load(&Fake::start(Fault::None), "-d 2.1s");
    let summed: f64 = outcome.seconds.iter().map(|second| second.k_per_s * 1000.0).sum();
    let whole = outcome.completed as f64;
    assert!(outcome.seconds.len() == 2 && summed < whole && summed > whole * 0.8, "{summed}");
}

#[test]
fn a_cluster_gets_each_request_where_its_slot_is() {
    let nodes = [Fake::start(Fault::None), Fake::start(Fault::None)];
    let seed = Fake::start(Fault::Cluster(nodes.each_ref().map(|node| node.address.port())));
    let cluster_of = |node: &Fake| {
        Target::at(Address::Tcp(node.address), Protocol::Resp).into_cluster("127.0.0.1")
    };
    let target = cluster_of(&seed).unwrap();
    for flags in ["-n 3000 --reconnect-after 50", "-n 500 --rate 20k"] {
        let outcome =
            Plan::of(&format!("{FLAGS} {flags}")).measure(&target, &mut |_| {}).unwrap().remove(0);
        assert_eq!(
            (outcome.failed, outcome.metrics.miss_percent),
            (0, 0.0),
            "{:?}",
            outcome.first_error
        );
    }
    for (half, node) in (0..).zip(&nodes) {
        assert!(node.keys().iter().all(|key| velodrome_ring::slot(key) / 8192 == half));
    }
    assert_eq!(nodes.iter().map(|node| node.keys().len()).sum::<usize>(), 500);
    assert!(
        format!("{:#}", cluster_of(&nodes[0]).unwrap_err()).contains("cluster support disabled")
    );
}
