//! Integration tests of the client against real nodes.

#[allow(dead_code)]
#[path = "../../examples/service.rs"]
mod service;
#[allow(dead_code)]
#[path = "../../examples/sqlite.rs"]
mod sqlite;

use std::collections::HashMap;
use std::io::Write;
use std::net::TcpListener;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use redis::AsyncCommands;
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};
use velodrome_client::{Builder, Cache, EncryptionKeys, Error, Ttl, redis};
use velodrome_launcher::{
    LocalCluster, Node, Topology, binary_path, info, info_number, send_command,
};

const TWO_SHARDS: Topology = Topology { shards: 2, driver: "auto" };
const HOUR: Ttl = Ttl::minutes(60);
/// Timeout of every wait; shorter than the near cache's maximum age.
const DEADLINE: Duration = Duration::from_secs(8);

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct User {
    name: String,
    age: u8,
}

fn user(name: &str) -> User {
    User { name: name.into(), age: 30 }
}

fn start_node() -> Node {
    Node::start(TWO_SHARDS, &[])
}

fn open(url: &str, configure: impl FnOnce(Builder) -> Builder) -> Cache {
    configure(Cache::builder(url)).build().expect("an address")
}

/// Generous timeouts, for busy machines.
fn long_timeouts(cache: Builder) -> Builder {
    cache.timeout(DEADLINE).load_timeout(Duration::from_secs(60))
}

fn near(cache: Builder) -> Builder {
    long_timeouts(cache).near_bytes(1 << 20)
}

/// Polls until `done` returns true. Each attempt awaits the cache, so there is no sleep.
async fn eventually(what: &str, mut done: impl AsyncFnMut() -> bool) {
    let until = Instant::now() + DEADLINE;
    while !done().await {
        assert!(Instant::now() < until, "timed out waiting for: {what}");
    }
}

/// How often the node has run a command.
fn calls(admin: &mut redis::Connection, command: &str) -> u64 {
    let stats = info(admin, "commandstats");
    let Some(line) = stats.get(&format!("cmdstat_{command}")) else { return 0 };
    line.split(['=', ',']).nth(1).expect("calls").parse().expect("a number")
}

fn kill(node: &mut redis::Connection) {
    let pid = info_number(node, "process_id").to_string();
    assert!(Command::new("kill").args(["-9", &pid]).status().expect("kill").success());
}

/// A loader that reports its start, and returns `value` once it is released.
fn gated_load(
    value: u8,
) -> (impl Future<Output = Result<u8, Error>>, oneshot::Receiver<()>, oneshot::Sender<()>) {
    let ((started, has_started), (release, released)) = (oneshot::channel(), oneshot::channel());
    let load = async move {
        let _ = started.send(());
        let _ = released.await;
        Ok(value)
    };
    (load, has_started, release)
}

#[tokio::test]
async fn set_get_remove_and_expire() {
    let node = start_node();
    for configure in [long_timeouts, near] {
        let cache = open(&node.url(), configure);
        assert_eq!(cache.get::<User>("u").await.unwrap(), None);
        cache.set("u", &user("Ada"), HOUR).await.unwrap();
        assert_eq!(cache.get("u").await.unwrap(), Some(user("Ada")));
        assert_eq!(cache.get("u").await.unwrap(), Some(user("Ada")));
        assert!(matches!(cache.get::<u8>("u").await, Err(Error::Value(_))));
        cache.remove("u").await.unwrap();
        assert_eq!(cache.get::<User>("u").await.unwrap(), None);
        cache.set("u", &1, Duration::from_millis(1)).await.unwrap();
        eventually("the value expires", async || cache.get::<u8>("u").await.unwrap().is_none())
            .await;
    }
}

/// 1,000 callers on four clients request a value while it is being loaded.
#[tokio::test(flavor = "multi_thread")]
async fn a_stampede_loads_once() {
    let node = start_node();
    let caches: Vec<_> = (0..4).map(|_| open(&node.url(), long_timeouts)).collect();
    let (started, all_started) = watch::channel(0);
    let loads = Arc::new(AtomicUsize::new(0));
    let callers: Vec<_> = (0..1000)
        .map(|i| {
            let (cache, started) = (caches[i % 4].clone(), started.clone());
            let (mut all_started, loads) = (all_started.clone(), Arc::clone(&loads));
            tokio::spawn(async move {
                started.send_modify(|started| *started += 1);
                let load = async move {
                    loads.fetch_add(1, Ordering::Relaxed);
                    all_started.wait_for(|started| *started == 1000).await.unwrap();
                    Ok::<_, Error>(Some(user("Ada")))
                };
                cache.optionally_get_with("u", HOUR, || load).await
            })
        })
        .collect();
    for caller in callers {
        assert_eq!(caller.await.unwrap().unwrap(), Some(user("Ada")));
    }
    assert_eq!(loads.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_failed_load_is_not_cached() {
    let node = start_node();
    let cache = open(&node.url(), long_timeouts);
    let load = async |result: Result<Option<u8>, &'static str>| {
        cache
            .optionally_get_with("k", HOUR.missing(Duration::from_secs(60)), move || async move {
                result
            })
            .await
    };
    assert_eq!(load(Err("no table")).await.unwrap_err().to_string(), "the source: no table");
    assert_eq!(load(Ok(None)).await.unwrap(), None);
    assert_eq!(load(Err("not called")).await.unwrap(), None, "the negative entry is cached");
    cache.remove("k").await.unwrap();
    assert_eq!(load(Ok(Some(1))).await.unwrap(), Some(1));
    // A panicking loader must not leave callers waiting either.
    let panics = async { panic!("on purpose") };
    let result = cache.optionally_get_with::<u8, Error, _>("p", HOUR, || panics).await;
    assert_eq!(result.unwrap_err().to_string(), "the source: the loader has panicked");
    assert_eq!(send_command(&mut node.connect(), "EXISTS p"), ":0", "its lease is removed");
}

#[tokio::test]
async fn a_load_survives_cancellation_but_not_invalidation() {
    let node = start_node();
    let cache = open(&node.url(), long_timeouts);
    for is_removed in [false, true] {
        let (go, mut may_go) = watch::channel(false);
        let (started, mut has_started) = watch::channel(false);
        let load = async move {
            started.send_replace(true);
            may_go.wait_for(|go| *go).await.unwrap();
            Ok::<_, Error>(Some(1))
        };
        let caller = tokio::spawn({
            let cache = cache.clone();
            async move { cache.optionally_get_with("k", HOUR, || load).await }
        });
        has_started.wait_for(|started| *started).await.unwrap();
        caller.abort();
        let again = cache.optionally_get_with("k", HOUR, async || Ok::<_, Error>(Some(2)));
        if is_removed {
            cache.remove("k").await.unwrap();
            assert_eq!(again.await.unwrap(), Some(2), "the first load may have read the old value");
            go.send_replace(true);
        } else {
            go.send_replace(true);
            assert_eq!(again.await.unwrap(), Some(1));
            cache.remove("k").await.unwrap();
        }
    }
    let found = cache.get("k").await.unwrap();
    assert_eq!(found, Some(2), "the first load must not replace what came after it");
}

#[tokio::test]
async fn waiting_for_a_load_is_bounded() {
    let node = start_node();
    let cache = open(&node.url(), |it| long_timeouts(it).load_timeout(Duration::from_secs(2)));
    // The lease of a process that crashed while loading the value.
    assert_eq!(send_command(&mut node.connect(), "SET k L0123456789abcdef"), "+OK");
    let load = async { Ok::<_, Error>(Some(1)) };
    assert_eq!(cache.optionally_get_with("k", HOUR, || load).await.unwrap(), Some(1));
    assert_eq!(cache.get("k").await.unwrap(), Some(1));
    let hangs = std::future::pending::<Result<Option<u8>, Error>>();
    assert!(matches!(cache.optionally_get_with("h", HOUR, || hangs).await, Err(Error::Slow(_))));
}

/// The load takes more than half of `load_timeout`.
#[tokio::test]
async fn a_waiter_outlasts_a_slow_load() {
    let node = start_node();
    let configure = |it| long_timeouts(it).load_timeout(Duration::from_secs(3));
    let (owner, waiter) = (open(&node.url(), configure), open(&node.url(), configure));
    let (load, has_started, release) = gated_load(1);
    let wait = async {
        has_started.await.unwrap();
        let mut found = std::pin::pin!(waiter.get_with("k", HOUR, async || Ok::<_, Error>(2)));
        let early = tokio::time::timeout(Duration::from_millis(1800), &mut found).await;
        assert!(early.is_err(), "{early:?}");
        release.send(()).unwrap();
        found.await
    };
    let (loaded, found) = tokio::join!(owner.get_with("k", HOUR, || load), wait);
    assert_eq!((loaded.unwrap(), found.unwrap(), waiter.stats().loads), (1, 1, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_waiter_takes_over_from_a_dead_loader() {
    let node = start_node();
    let configure = |it| long_timeouts(it).load_timeout(Duration::from_secs(2));
    let caches = [open(&node.url(), configure), open(&node.url(), configure)];
    assert_eq!(send_command(&mut node.connect(), "SET k L0123456789abcdef PX 1500"), "+OK");
    // It ends later than `load_timeout` after the calls began.
    let load = async || {
        tokio::time::sleep(Duration::from_millis(700)).await;
        Ok::<_, Error>(1)
    };
    let found =
        tokio::join!(caches[0].get_with("k", HOUR, load), caches[1].get_with("k", HOUR, load));
    assert_eq!((found.0.unwrap(), found.1.unwrap()), (1, 1));
    assert_eq!(caches[0].stats().loads + caches[1].stats().loads, 1);
}

#[tokio::test]
async fn a_load_that_times_out_returns_a_value_cached_meanwhile() {
    let node = start_node();
    let cache = open(&node.url(), |it| long_timeouts(it).load_timeout(Duration::from_secs(1)));
    let (load, has_started, _release) = gated_load(1);
    let write = async {
        has_started.await.unwrap();
        open(&node.url(), long_timeouts).set("k", &2, HOUR).await.unwrap();
    };
    assert_eq!(tokio::join!(cache.get_with("k", HOUR, || load), write).0.unwrap(), 2);
}

#[tokio::test]
async fn a_stale_value_is_served_while_one_caller_loads() {
    let node = start_node();
    let caches = [open(&node.url(), long_timeouts), open(&node.url(), near)];
    let ttl = Ttl::seconds(0).stale(Duration::from_secs(600));
    caches[0].set("k", &1, ttl).await.unwrap();
    let (go, may_go) = watch::channel(false);
    let loads = Arc::new(AtomicUsize::new(0));
    let read = async |cache: &Cache| {
        let (mut may_go, loads) = (may_go.clone(), Arc::clone(&loads));
        let load = async move {
            loads.fetch_add(1, Ordering::Relaxed);
            may_go.wait_for(|go| *go).await.unwrap();
            Ok::<_, Error>(Some(2))
        };
        cache.optionally_get_with("k", ttl, || load).await.unwrap()
    };
    for _ in 0..100 {
        assert_eq!(read(&caches[0]).await, Some(1));
        assert_eq!(read(&caches[1]).await, Some(1));
    }
    eventually("one refresh", async || {
        read(&caches[0]).await;
        loads.load(Ordering::Relaxed) == 1
    })
    .await;
    go.send_replace(true);
    for cache in &caches {
        eventually("the new value", async || read(cache).await == Some(2)).await;
    }
}

#[tokio::test]
async fn a_cache_outage_falls_back_to_the_source() {
    let node = start_node();
    let port = node.port;
    let cache = open(&node.url(), |it| it.near_bytes(1 << 20));
    let loads = Arc::new(AtomicUsize::new(0));
    let read = async || {
        let loads = Arc::clone(&loads);
        let load = async move {
            loads.fetch_add(1, Ordering::Relaxed);
            Ok::<_, Error>(Some(1))
        };
        cache.optionally_get_with("k", HOUR, || load).await.unwrap()
    };
    assert_eq!(read().await, Some(1));
    drop(node);
    eventually("the source is queried", async || {
        assert_eq!(read().await, Some(1));
        loads.load(Ordering::Relaxed) > 100
    })
    .await;
    assert!(cache.get::<u8>("k").await.is_err());
    let save = async { Ok::<_, Error>(()) };
    cache.write_through("k", &1, HOUR, save).await.expect("the source accepts the write");
    let _node = Node::start_on_port(TWO_SHARDS, port);
    eventually("the cache is used again", async || {
        let before = loads.load(Ordering::Relaxed);
        assert_eq!(read().await, Some(1));
        loads.load(Ordering::Relaxed) == before
    })
    .await;
}

/// Writers and readers on two clients race on one key. Afterwards the cache must have the source's
/// value or nothing.
#[tokio::test(flavor = "multi_thread")]
async fn write_through_never_leaves_a_stale_value() {
    let node = start_node();
    let caches = [open(&node.url(), long_timeouts), open(&node.url(), near)];
    for round in 0..100 {
        let source = Arc::new(Mutex::new(0));
        let work = (0..8).map(|i| {
            let (cache, source) = (caches[i % 2].clone(), Arc::clone(&source));
            tokio::spawn(async move {
                let key = format!("k{round}");
                if i < 4 {
                    let save = async move {
                        *source.lock().unwrap() = i;
                        // Let other tasks run between the source write and the cache write.
                        tokio::task::yield_now().await;
                        Ok::<_, Error>(())
                    };
                    cache.write_through(&key, &i, HOUR, save).await.unwrap();
                } else {
                    let load = async move { Ok::<_, Error>(Some(*source.lock().unwrap())) };
                    cache.optionally_get_with(&key, HOUR, || load).await.unwrap();
                }
            })
        });
        for work in work.collect::<Vec<_>>() {
            work.await.unwrap();
        }
        let last = *source.lock().unwrap();
        let found: Option<usize> = caches[0].get(&format!("k{round}")).await.unwrap();
        assert!(
            found.is_none_or(|found| found == last),
            "{found:?} is cached, the source has {last}"
        );
    }
    let fails = async { Err::<(), _>("disk full") };
    caches[0].set("k", &1, HOUR).await.unwrap();
    assert!(caches[0].write_through("k", &2, HOUR, fails).await.is_err());
    assert_eq!(caches[0].get::<u8>("k").await.unwrap(), None, "the source's value is unknown");
}

#[tokio::test(flavor = "multi_thread")]
async fn near_cache_is_invalidated_by_every_change() {
    let node = start_node();
    let (reader, writer) = (open(&node.url(), near), open(&node.url(), long_timeouts));
    for i in 0..500 {
        writer.set("k", &i, HOUR).await.unwrap();
        // A read that races with the write must not cache the old value.
        eventually("the new value", async || reader.get("k").await.unwrap() == Some(i)).await;
    }
    let hits_before = info_number(&mut node.connect(), "keyspace_hits");
    for _ in 0..1000 {
        assert_eq!(reader.get("k").await.unwrap(), Some(499));
    }
    assert!(
        info_number(&mut node.connect(), "keyspace_hits") <= hits_before + 1,
        "reads bypassed the near cache"
    );

    // A change during a disconnection must be noticed too.
    assert!(
        send_command(&mut node.connect(), "CLIENT KILL TYPE normal SKIPME yes").starts_with(':')
    );
    writer.set("k", &1, HOUR).await.unwrap();
    eventually("the new value", async || reader.get("k").await.unwrap() == Some(1)).await;
    assert_eq!(send_command(&mut node.connect(), "FLUSHALL"), "+OK");
    eventually("a miss", async || reader.get::<u64>("k").await.unwrap().is_none()).await;
}

/// A fake server whose value changes on every read: each reply arrives together with its
/// invalidation. The first read returns 1, the second 2, and so on.
fn invalidating_server() -> String {
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let address = format!("redis://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let mut stream = listener.accept().unwrap().0;
        let mut commands = redis::Parser::new();
        let mut reads = 0;
        while let Ok(command) = commands.parse_value(&mut stream) {
            let words: Vec<String> = redis::from_redis_value(command).unwrap();
            let reply = match words[0].as_str() {
                "HELLO" => "%1\r\n$5\r\nproto\r\n:3\r\n".to_owned(),
                "CLUSTER" => "-ERR not a cluster\r\n".to_owned(),
                "GET" => {
                    reads += 1;
                    let value = format!("V\0{}{}", "\x7f".repeat(8), char::from(reads));
                    let changed = ">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n";
                    format!("${}\r\n{value}\r\n{changed}", value.len())
                }
                _ => "+OK\r\n".to_owned(),
            };
            stream.write_all(reply.as_bytes()).unwrap();
        }
    });
    address
}

#[tokio::test]
async fn near_cache_drops_a_value_invalidated_on_arrival() {
    let cache = near(Cache::builder(&invalidating_server())).build().unwrap();
    for i in 1..10 {
        assert_eq!(cache.get::<u8>("k").await.unwrap(), Some(i));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn discovers_a_cluster_from_one_seed_and_survives_failover() {
    let cluster = LocalCluster::start(3, &["--primaries=spread"]);
    let (reader, writer) = (open(&cluster.url(0), near), open(&cluster.url(0), long_timeouts));
    let addresses = cluster.ports.iter().map(|port| format!("redis://127.0.0.1:{port}"));
    let addresses = addresses.collect::<Vec<_>>().join(",");
    let all_seeds = near(Cache::builder(&addresses)).build().unwrap();
    let write = async |round: usize| {
        for i in 0..100 {
            let key = format!("k{i}");
            if writer.set(&key, &round, HOUR).await.is_err() {
                return false;
            }
            eventually("the new value", async || {
                let (one, other) = tokio::join!(reader.get(&key), all_seeds.get(&key));
                one.is_ok_and(|found| found == Some(round))
                    && other.is_ok_and(|found| found == Some(round))
            })
            .await;
        }
        true
    };
    assert!(write(1).await && write(2).await);
    let stats = |node| info(&mut cluster.connect(node), "commandstats");
    let commands: Vec<_> = (0..3).map(|node| stats(node)["cmdstat_set"].clone()).collect();
    assert!(
        commands.iter().all(|calls| !calls.starts_with("calls=0,")),
        "each node is contacted directly: {commands:?}"
    );
    // Kill the seed node.
    kill(&mut cluster.connect(0));
    eventually("the client works again", async || write(3).await).await;
    assert!(write(4).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_seed_is_enough_when_the_only_primary_dies() {
    for seed_offset in [0, 1] {
        let cluster = LocalCluster::start(3, &[]);
        let mut admin = cluster.connect(0);
        let status: String = redis::cmd("CLUSTER").arg("STATUS").query(&mut admin).unwrap();
        let is_primary = |at: &usize| status.contains(&format!(r#""primary":"node-{}""#, at + 1));
        let primary = (0..3).find(is_primary).expect("one primary");
        let seed = cluster.url((primary + seed_offset) % 3);
        let caches = [open(&seed, long_timeouts), open(&seed, near)];
        for cache in &caches {
            cache.set("old", &1, HOUR).await.unwrap();
        }
        kill(&mut cluster.connect(primary));
        for cache in &caches {
            eventually("a write succeeds", async || cache.set("new", &2, HOUR).await.is_ok()).await;
            eventually("both values are read", async || {
                cache.get_many::<u8>(["old", "new"]).await.is_ok_and(|it| it == [Some(1), Some(2)])
            })
            .await;
            assert_eq!(cache.connection().await.unwrap().del("new").await, Ok(1));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_invalidations_are_repeated() {
    let (node, cluster) = (start_node(), LocalCluster::start(3, &[]));
    for (url, mut admin) in [(node.url(), node.connect()), (cluster.url(0), cluster.connect(0))] {
        let (cache, other) = (open(&url, |it| it), open(&url, long_timeouts));
        let keys = ["remove", "set", "many:1", "many:2", "through", "behind"];
        other.set_many(keys.map(|key| (key, 1)), HOUR).await.unwrap();
        assert_eq!(send_command(&mut admin, "CLIENT PAUSE 60000 WRITE"), "+OK");
        // With the circuit breaker open, the server receives none of the following writes.
        eventually("the circuit breaker opens", async || {
            let remove = || cache.remove("other");
            matches!(tokio::join!(remove(), remove(), remove()).0, Err(Error::Resting))
        })
        .await;
        cache.remove("remove").await.unwrap_err();
        cache.set("set", &2, HOUR).await.unwrap_err();
        cache.set_many([("many:1", 2), ("many:2", 2)], HOUR).await.unwrap_err();
        cache.write_through("through", &2, HOUR, async { Ok::<_, Error>(()) }).await.unwrap();
        let behind = cache.write_behind(DEADLINE, async |_| Ok::<_, Error>(()));
        behind.set("behind", 2, HOUR).await.unwrap();
        behind.close().await.unwrap();
        assert_eq!(send_command(&mut admin, "CLIENT UNPAUSE"), "+OK");
        eventually("no old value is left", async || {
            !other.get_many::<u8>(keys).await.unwrap().contains(&Some(1))
        })
        .await;
    }
}

#[tokio::test]
async fn a_cancelled_invalidation_is_completed_before_the_next_read() {
    let cache = Cache::in_memory();
    cache.set("k", &1, HOUR).await.unwrap();
    tokio::select! {
        biased;
        _ = cache.remove("k") => panic!("a request yields"),
        () = async {} => {}
    }
    assert_eq!(cache.get_with("k", HOUR, async || Ok::<_, Error>(2)).await.unwrap(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_loses_no_invalidation_and_no_connection() {
    let cluster = LocalCluster::start(3, &[]);
    let (cache, other) = (open(&cluster.url(0), |it| it), open(&cluster.url(1), long_timeouts));
    let keys = || (0..30).map(|i| format!("k{i}"));
    other.set_many(keys().zip(0..), HOUR).await.unwrap();
    let mut connection = open(&cluster.url(0), long_timeouts).connection().await.unwrap();
    eventually("the nodes are known", async || cache.get::<u8>("k0").await.is_ok()).await;
    kill(&mut cluster.connect(0));
    for key in keys() {
        let _ = cache.remove(&key).await;
    }
    eventually("no old value is left", async || {
        other.get_many::<u8>(keys()).await.is_ok_and(|found| found.iter().all(Option::is_none))
    })
    .await;
    for key in keys() {
        let pushed: usize = connection.lpush(format!("list:{key}"), 1).await.unwrap();
        assert_eq!(pushed, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_advertised_addresses_fall_back_to_the_seed() {
    let cluster = LocalCluster::start(3, &["--announce", "127.0.0.2"]);
    let slots = send_command(&mut cluster.connect(0), "CLUSTER SLOTS");
    let bind = |port: &u16| {
        let port = port + 10_000;
        assert!(slots.contains("127.0.0.2") && slots.contains(&port.to_string()), "{slots}");
        TcpListener::bind(("127.0.0.2", port)).unwrap()
    };
    // The addresses first never respond, and then refuse connections.
    let mut silent: Vec<_> = cluster.ports.iter().map(bind).collect();
    for _ in 0..2 {
        for configure in [long_timeouts, near] {
            let cache = open(&cluster.url(0), configure);
            let mut connection = cache.connection().await.unwrap();
            for i in 0..20 {
                let key = format!("k{i}");
                cache.set(&key, &i, HOUR).await.unwrap();
                assert_eq!(cache.get(&key).await.unwrap(), Some(i));
                assert_eq!(connection.del(&key).await, Ok(1));
            }
        }
        silent.clear();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_port_works_as_a_seed() {
    let cluster = LocalCluster::start(3, &[]);
    let url = format!("127.0.0.1:{}", cluster.ports[1] + 10_000);
    let keys = || (0..20).map(|i| format!("k{i}"));
    for configure in [long_timeouts, near] {
        let cache = open(&url, configure);
        let mut connection = cache.connection().await.unwrap();
        cache.set_many(keys().map(|key| (key, 1)), HOUR).await.unwrap();
        assert_eq!(cache.get_many(keys()).await.unwrap(), [Some(1); 20]);
        for key in keys() {
            assert_eq!(redis::pipe().del(key).query_async(&mut connection).await, Ok((1,)));
        }
    }
}

#[tokio::test]
async fn a_write_behind_flush_removes_what_was_loaded_before_it() {
    let node = start_node();
    for cache in [Cache::in_memory(), open(&node.url(), near)] {
        let behind = cache.write_behind(Duration::from_secs(3600), async |_| Ok::<_, Error>(()));
        for key in ["loaded", "loading"] {
            // A TTL of zero has the effect of an eviction.
            behind.set(key, 2, Ttl::seconds(0)).await.unwrap();
        }
        let stale = Ttl::seconds(0).stale(Duration::from_secs(600));
        behind.set("refreshing", 2, stale).await.unwrap();
        assert_eq!(cache.get_with("loaded", HOUR, async || Ok::<_, Error>(1)).await.unwrap(), 1);
        let (refresh, is_refreshing, release_refresh) = gated_load(1);
        assert_eq!(cache.get_with("refreshing", HOUR, || refresh).await.unwrap(), 2);
        is_refreshing.await.unwrap();
        let (load, is_loading, release_load) = gated_load(1);
        let flush = async {
            is_loading.await.unwrap();
            behind.flush().await.unwrap();
            drop((release_load, release_refresh));
        };
        tokio::join!(cache.get_with("loading", HOUR, || load), flush).0.unwrap();
        // The refresh lock is a lease, so this waits until the refresh has ended.
        cache.get_with("refreshing:refresh", HOUR, async || Ok::<_, Error>(0)).await.unwrap();
        let found = cache.get_many(["loaded", "loading", "refreshing"]).await.unwrap();
        assert_eq!(found, [None, None, Some(2)]);
    }
}

#[tokio::test]
async fn write_behind_removes_values_that_it_cannot_save() {
    let cache = Cache::in_memory();
    let behind = cache.write_behind(Duration::from_secs(3600), async |_| Err("down"));
    behind.set("k", 1, HOUR).await.unwrap();
    behind.close().await.unwrap_err();
    assert_eq!(cache.get::<u8>("k").await.unwrap(), None);
}

#[tokio::test]
async fn write_behind_saves_the_last_value_of_each_key() {
    let node = start_node();
    let cache = open(&node.url(), long_timeouts);
    let table = Arc::new(Mutex::new(HashMap::new()));
    let fails = Arc::new(Mutex::new(true));
    let (saved, is_down) = (Arc::clone(&table), Arc::clone(&fails));
    let behind = cache.write_behind(Duration::from_secs(3600), move |batch| {
        let result = if *is_down.lock().unwrap() { Err("down") } else { Ok(()) };
        if result.is_ok() {
            saved.lock().unwrap().extend(batch);
        }
        async move { result }
    });
    for i in 0..100 {
        behind.set(&format!("k{}", i % 10), i, HOUR).await.unwrap();
    }
    assert_eq!(cache.get("k9").await.unwrap(), Some(99));
    assert_eq!(behind.waiting(), 10);
    assert_eq!(behind.flush().await.unwrap_err().to_string(), "the source: down");
    assert_eq!(behind.waiting(), 10, "still queued for the next flush");
    *fails.lock().unwrap() = false;
    behind.flush().await.unwrap();
    assert_eq!(behind.waiting(), 0);
    assert_eq!(table.lock().unwrap().values().sum::<i32>(), (90..100).sum::<i32>());
    for _ in 0..50 {
        let set = |value| behind.set("k0", value, HOUR);
        let results = tokio::join!(set(1), set(2), set(3), set(4));
        assert!(matches!(results, (Ok(()), Ok(()), Ok(()), Ok(()))));
        behind.flush().await.unwrap();
        let last = table.lock().unwrap()["k0"];
        assert_eq!(cache.get("k0").await.unwrap(), Some(last), "the cache has what is saved");
    }
    behind.set("last", 7, HOUR).await.unwrap();
    behind.close().await.unwrap();
    assert_eq!(table.lock().unwrap().get("last"), Some(&7));
}

#[tokio::test]
async fn encrypted_values_need_the_key() {
    let node = start_node();
    let encrypted =
        open(&node.url(), |it| long_timeouts(it).encrypt(EncryptionKeys::new(1, &[7; 32])));
    encrypted.set("u", &user("Ada"), HOUR).await.unwrap();
    let bytes: Option<Vec<u8>> = redis::cmd("GET").arg("u").query(&mut node.connect()).unwrap();
    let bytes = bytes.expect("a value");
    assert!(!bytes.windows(3).any(|part| part == b"Ada"));
    assert_eq!(encrypted.get("u").await.unwrap(), Some(user("Ada")));
    let plain = open(&node.url(), long_timeouts);
    assert_eq!(plain.get::<User>("u").await.unwrap(), None);
    // A client that cannot decrypt the value treats it as a miss and overwrites it.
    let load = async { Ok::<_, Error>(Some(user("Eve"))) };
    assert_eq!(plain.optionally_get_with("u", HOUR, || load).await.unwrap(), Some(user("Eve")));
    assert_eq!(plain.get("u").await.unwrap(), Some(user("Eve")));
    assert_eq!(encrypted.get::<User>("u").await.unwrap(), None, "not encrypted, so perhaps forged");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_examples_work() {
    sqlite::run(&start_node().url()).await.unwrap();
    service::run(&binary_path(), 1.5).await.unwrap();
}

#[tokio::test]
async fn typed_readers_share_one_decoded_value() {
    let node = start_node();
    let cache = open(&node.url(), near);
    let users = cache.typed::<User>("user:", HOUR);
    let load = async || Ok::<_, Error>(user("Ada"));
    assert_eq!(*users.get_with(1, load).await.unwrap(), user("Ada"));
    eventually("the near cache has it", async || {
        let (one, other) = (users.get(1).await.unwrap(), users.get(1).await.unwrap());
        Arc::ptr_eq(&one.expect("a hit"), &other.expect("a hit"))
    })
    .await;
    assert_eq!(cache.get("user:1").await.unwrap(), Some(user("Ada")));
    users.set(1, &user("Eve")).await.unwrap();
    eventually("the new value", async || {
        users.get(1).await.unwrap().as_deref() == Some(&user("Eve"))
    })
    .await;
    users.remove(1).await.unwrap();
    assert_eq!(users.get(1).await.unwrap(), None);
    assert_eq!(users.optionally_get_with(1, async || Ok::<_, Error>(None)).await.unwrap(), None);
}

#[tokio::test]
async fn get_many_and_set_many() {
    let cluster = LocalCluster::start(3, &[]);
    for cache in
        [open(&cluster.url(0), long_timeouts), open(&cluster.url(0), near), Cache::in_memory()]
    {
        let keys = || (0..1000).map(|i| format!("k{i}"));
        cache.set_many(keys().zip(0..).skip(1), HOUR).await.unwrap();
        let found = cache.get_many::<usize>(keys()).await.unwrap();
        let expected: Vec<_> = (0..1000).map(|i| (i > 0).then_some(i)).collect();
        assert_eq!(found, expected);
        let stats = cache.stats();
        assert_eq!((stats.hits, stats.misses, stats.failures, stats.loads), (999, 1, 0, 0));
        cache.get_with("k0", HOUR, async || Ok::<_, Error>(0)).await.unwrap();
        assert_eq!(cache.stats().loads, 1);
        cache.remove("k0").await.unwrap();
    }
}

#[tokio::test]
async fn get_many_reads_in_batches() {
    let (node, cluster) = (start_node(), LocalCluster::start(3, &[]));
    let keys = || (0..300).map(|i| format!("k{i}"));
    for (url, mut admin) in [(node.url(), node.connect()), (cluster.url(0), cluster.connect(0))] {
        let (writer, reader) = (open(&url, long_timeouts), open(&url, near));
        writer.set_many(keys().map(|key| (key, 1)), HOUR).await.unwrap();
        for cache in [&writer, &reader, &reader] {
            assert_eq!(cache.get_many(keys()).await.unwrap(), [Some(1); 300]);
        }
        assert_eq!((calls(&mut admin, "get"), reader.stats().near_hits), (0, 300));
        writer.set_many(keys().map(|key| (key, 2)), HOUR).await.unwrap();
        eventually("the near cache is invalidated", async || {
            reader.get_many(keys()).await.unwrap() == [Some(2); 300]
        })
        .await;
    }
    assert_eq!(send_command(&mut node.connect(), "ACL SETUSER reader on >secret ~* +get"), "+OK");
    let reader = open(&format!("redis://reader:secret@{}", node.address()), long_timeouts);
    reader.remove("k0").await.expect_err("the user may only run GET");
    assert_eq!(reader.get_many(keys()).await.unwrap(), [Some(2); 300]);
}

#[tokio::test]
async fn in_memory_cache_behaves_like_a_server() {
    let node = start_node();
    for cache in [Cache::in_memory(), open(&node.url(), long_timeouts)] {
        let ttl = HOUR.missing(Duration::from_secs(60));
        let load = async |value: Option<u8>| {
            cache.optionally_get_with("k", ttl, move || async move { Ok::<_, Error>(value) }).await
        };
        assert_eq!(load(None).await.unwrap(), None);
        assert_eq!(load(Some(1)).await.unwrap(), None, "the negative entry is cached");
        // `get_with` needs a value, so it ignores the negative entry and loads.
        assert_eq!(cache.get_with("k", ttl, async || Ok::<_, Error>(2)).await.unwrap(), 2);
        assert_eq!(load(Some(3)).await.unwrap(), Some(2));
        let save = async { Ok::<_, Error>(()) };
        cache.write_through("k", &4, ttl, save).await.unwrap();
        assert_eq!(cache.get("k").await.unwrap(), Some(4));
        let old = ttl.stale(Duration::from_secs(60));
        cache.set("old", &1, Ttl::seconds(0).stale(Duration::from_secs(60))).await.unwrap();
        eventually("a stale value is refreshed", async || {
            cache.get_with("old", old, async || Ok::<_, Error>(2)).await.unwrap() == 2
        })
        .await;
        cache.set("short", &1, Duration::from_millis(1)).await.unwrap();
        eventually("the value expires", async || cache.get::<u8>("short").await.unwrap().is_none())
            .await;
        cache.remove("k").await.unwrap();
        assert_eq!(cache.get::<u8>("k").await.unwrap(), None);
    }
}

#[tokio::test]
async fn connection_exposes_redis_rs() {
    let (node, cluster) = (start_node(), LocalCluster::start(3, &[]));
    for url in [node.url(), cluster.url(0)] {
        let mut connection = open(&url, long_timeouts).connection().await.unwrap();
        let letters: usize = connection.rpush("letters", &["a", "b"]).await.unwrap();
        assert_eq!(letters, 2);
        let pipeline = redis::pipe().lpop("letters", None).llen("letters").clone();
        let found: (String, usize) = pipeline.query_async(&mut connection).await.unwrap();
        assert_eq!(found, ("a".to_owned(), 1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_has_no_timeout_and_no_retries() {
    let (node, cluster) = (start_node(), LocalCluster::start(3, &[]));
    for (url, mut admin) in [(node.url(), node.connect()), (cluster.url(0), cluster.connect(0))] {
        let cache = open(&url, |it| it.connections(1));
        let connect = async || cache.connection().await.unwrap();
        let (mut worker, mut producer) = (connect().await, connect().await);
        let produce = async {
            // It takes longer than the timeout, and the worker does not block it or the cache.
            assert_eq!(send_command(&mut admin, "CLIENT PAUSE 1200 WRITE"), "+OK");
            assert_eq!(producer.lpush("paused", "job").await, Ok(1));
            cache.set("k", &1, HOUR).await.unwrap();
            assert_eq!(producer.lpush("jobs", "job").await, Ok(1));
        };
        let (job, ()) = tokio::join!(worker.blpop("jobs", 30.0), produce);
        assert_eq!(job, Ok(["jobs", "job"].map(String::from)));
        assert_eq!(producer.llen("paused").await, Ok(1));

        let mut blocked = async |count| {
            eventually("the number of blocked clients", async || {
                tokio::task::yield_now().await;
                info_number(&mut admin, "blocked_clients") == count
            })
            .await;
        };
        tokio::select! {
            job = worker.blpop::<_, redis::Value>("jobs", 30.0) => panic!("{job:?}"),
            () = blocked(1) => {}
        }
        blocked(0).await;
        assert_eq!(worker.llen("jobs").await, Ok(0), "a cancelled command blocks no later one");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_is_reopened_but_not_within_a_transaction() {
    let node = start_node();
    let (port, cache) = (node.port, open(&node.url(), long_timeouts));
    let connect = async || cache.connection().await.unwrap();
    let (mut plain, mut selected, mut watching) =
        (connect().await, connect().await, connect().await);
    redis::cmd("SELECT").arg(1).exec_async(&mut selected).await.unwrap();
    redis::cmd("WATCH").arg("list").exec_async(&mut watching).await.unwrap();
    drop(connect().await);
    drop(node);
    let _node = Node::start_on_port(TWO_SHARDS, port);
    assert_eq!(connect().await.llen("list").await, Ok(0));
    assert_eq!(plain.lpush("list", 1).await, Ok(1));
    assert_eq!(selected.lpush("list", 1).await, Ok(1), "it is in database 1");
    let push = redis::pipe().atomic().lpush("list", 1).clone();
    push.exec_async(&mut watching).await.expect_err("the watch is lost");
    assert_eq!(push.query_async(&mut watching).await, Ok((2,)));
}

#[tokio::test]
async fn a_dropped_connection_is_reused_unless_it_has_state() {
    let node = start_node();
    let cache = open(&node.url(), long_timeouts);
    let mut admin = node.connect();
    for (command, argument, is_reused) in
        [("LLEN", "k", true), ("SELECT", "1", false), ("WATCH", "k", false)]
    {
        let mut run = async || {
            let mut connection = cache.connection().await.unwrap();
            redis::cmd(command).arg(argument).exec_async(&mut connection).await.unwrap();
            info_number(&mut admin, "total_connections_received")
        };
        assert_eq!(run().await == run().await, is_reused, "{command}");
    }
}

/// With several crypto providers compiled in, rustls panics on the first connection unless one is
/// installed.
#[test]
fn tls_installs_a_crypto_provider() {
    Cache::new("rediss://127.0.0.1").unwrap();
    assert!(rustls::crypto::CryptoProvider::get_default().is_some());
}
