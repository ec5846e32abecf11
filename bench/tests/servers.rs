//! Tests the load generator against the real servers that are installed.

use velodrome_bench::load::{Plan, Target};
use velodrome_bench::protocol::Protocol;
use velodrome_bench::server::tls::Certificate;
use velodrome_bench::server::{Kind, Server};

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
