//! Tests the load generator against the real servers that are installed.

use velodrome_bench::compare::replicas;
use velodrome_bench::load::{Plan, Target};
use velodrome_bench::protocol::Protocol;
use velodrome_bench::server::process::resident_bytes;
use velodrome_bench::server::tls::Certificate;
use velodrome_bench::server::{Kind, Server, query};
use velodrome_bench::workload::Template;

/// Preloads a server and sends it 10,000 requests from `mix`. None may fail.
fn load(kind: Kind, protocol: Option<Protocol>, mix: &str) {
    if !kind.is_installed() {
        return println!("skipped: {} is not installed", kind.program());
    }
    let server = Server::start("it", kind, kind.program().as_ref(), &[0], &[]).unwrap();
    let mut target = Target::of(&server);
    target.protocol = protocol.unwrap_or(target.protocol);
    let flags = "--preload -n 10k -c 30 -P 8 --draw zipf --size 10-5000 --ttl 100s-200s";
    let outcomes = Plan::of(&format!("{flags} --mix {mix}")).measure(&target, &mut |_| {}).unwrap();
    outcomes[0].check().unwrap();
    assert_eq!(outcomes[0].completed, 10_000);
    assert_eq!(outcomes[0].metrics.miss_percent > 0.0, mix.contains("delete"));
    assert!(outcomes[0].metrics.ns_per_op > 0.0);
}

#[test]
fn memcached_passes_in_all_its_protocols() {
    load(Kind::Memcached, None, "get=5,set=2,incr=1,mget=1");
    load(Kind::Memcached, Some(Protocol::MemcachedMeta), "get=5,set=2,incr=1");
    load(Kind::Memcached, Some(Protocol::MemcachedBinary), "get=5,set=2,incr=1,delete=1");
}

#[test]
fn redis_passes_every_command() {
    load(Kind::Redis, None, "get=5,set=2,delete=1,incr=1,mget=1,mset=1");
    load(Kind::Redis, None, "multi,lock-script,two-key-script,job-script");
}

#[test]
fn redis_passes_over_tls_with_reconnects() {
    let kind = Kind::Redis;
    if !kind.is_installed() {
        return println!("skipped: {} is not installed", kind.program());
    }
    let (certificate, program) = (Certificate::new().unwrap(), kind.program().as_ref());
    let server = Server::start_with_tls(&certificate, "it", kind, program, &[0], &[]).unwrap();
    let plan = Plan::of("--preload --keys 100 -n 400 -c 4 -P 2 --reconnect-after 10");
    let outcomes = plan.measure(&Target::of(&server), &mut |_| {}).unwrap();
    outcomes[0].check().unwrap();
    assert_eq!(outcomes[0].completed, 400);
}

#[test]
fn replicas_get_every_key_are_measured_and_end_with_their_primary() {
    let kind = Kind::Redis;
    if !kind.is_installed() {
        return println!("skipped: {} is not installed", kind.program());
    }
    let primary = replicas::start("it", kind, kind.program().as_ref(), 0, &[]).unwrap();
    let target = Target::of(&primary);
    Plan::of("--keys 1000").preload(&target).unwrap();
    replicas::await_sync(&primary).unwrap();
    for replica in &primary.replicas {
        let info = query(replica.address(), &[b"INFO", b"keyspace"]).unwrap();
        assert!(info.contains("keys=1000,"), "{info}");
    }
    assert_eq!(target.pids.len(), 3);
    let outcome = Plan::of("--keys 1000 -n 1000").measure(&target, &mut |_| {}).unwrap().remove(0);
    outcome.check().unwrap();
    let primary_mib = resident_bytes(primary.pid()).unwrap() as f64 / f64::from(1 << 20);
    assert!(outcome.metrics.ns_per_op > 0.0 && outcome.metrics.mib > 1.5 * primary_mib);
    drop(primary);
    assert!(target.pids.iter().all(|pid| resident_bytes(*pid).is_none()));
}

/// Starts Redis with these further arguments, unless it is not installed.
fn redis(args: &[&str]) -> Option<Server> {
    let (kind, args): (_, Vec<String>) =
        (Kind::Redis, args.iter().map(|arg| arg.to_string()).collect());
    if !kind.is_installed() {
        println!("skipped: {} is not installed", kind.program());
        return None;
    }
    Some(Server::start("it", kind, kind.program().as_ref(), &[0], &args).unwrap())
}

#[test]
fn redis_passes_every_profile() {
    let Some(server) = redis(&[]) else { return };
    for profile in ["sessions", "rate-limits", "leaderboard", "job-queue"] {
        let plan = Plan::of(&format!("--profile {profile} --preload --keys 500 -n 1000 -P 4"));
        let outcome = plan.measure(&Target::of(&server), &mut |_| {}).unwrap().remove(0);
        outcome.check().unwrap();
        assert_eq!((outcome.completed, outcome.metrics.miss_percent), (1000, 0.0), "{profile}");
    }
}

#[test]
fn an_error_inside_a_transaction_fails_its_request_once() {
    let Some(server) = redis(&[]) else { return };
    let mut plan = Plan::of("-n 100");
    plan.workload.commands = vec![
        Template::parse("MULTI ; SET __key__ x ; INCR __key__ ; EXEC ; LPOP __key__").unwrap(),
    ];
    let outcome = plan.measure(&Target::of(&server), &mut |_| {}).unwrap().remove(0);
    assert_eq!((outcome.completed, outcome.failed), (100, 100));
    assert!(outcome.first_error.unwrap().contains("not an integer"));
}
