//! What a node held within its limits, it loads again, whole: from a log, a snapshot or another node, and
//! with any number of shards.

use std::collections::BTreeSet;
use std::fs;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use redis::{Commands, Connection};
use velodrome_launcher::{
    Node, Topology, binary, eventually, free_port, info, info_number, send_command,
};
use velodrome_sample::sample;

use crate::durability::{aof_files, kill, stop};
use crate::durable_cluster::DurableCluster;

const MEMORY_BYTES: usize = 32 << 20;
const MEMORY: [&str; 2] = ["--max-memory", "32mb"];

#[derive(Clone, Copy, Debug)]
enum Workload {
    /// One queue after another takes two thirds of the memory, and is worked off. The last one stays.
    Queues,
    /// The same with the keys of one hash tag.
    Tags,
    /// Strings, hashes and lists of three times the memory, most with a TTL.
    FullCache,
}

impl Workload {
    const ALL: [Self; 3] = [Self::Queues, Self::Tags, Self::FullCache];

    /// Runs it, and sends the command `meanwhile` in the last round.
    fn run(self, connection: &mut Connection, rng: &mut SmallRng, meanwhile: &str) {
        let value_len = rng.random_range(2000..9000);
        let value = "v".repeat(value_len);
        let count = MEMORY_BYTES * 2 / 3 / value_len;
        for round in 0..4 {
            let mut pipeline = redis::pipe();
            for number in 0..count {
                match self {
                    Self::Queues => pipeline.rpush(format!("queue:{round}"), &value),
                    Self::Tags => pipeline.set(format!("{{tag:{round}}}{number}"), &value),
                    Self::FullCache => add_to_cache(&mut pipeline, rng),
                };
                if number % 100 == 99 {
                    std::mem::take(&mut pipeline).exec(connection).expect("the writes fit");
                }
                if round == 2 && number == count - 1 {
                    assert!(send_command(connection, meanwhile).starts_with('+'));
                }
            }
            match self {
                Self::Queues if round < 3 => pipeline.del(format!("queue:{round}")),
                Self::Tags if round < 3 => pipeline
                    .del((0..count).map(|it| format!("{{tag:{round}}}{it}")).collect::<Vec<_>>()),
                Self::Queues | Self::Tags | Self::FullCache => pipeline.ping(),
            };
            pipeline.exec(connection).expect("the writes fit");
        }
    }
}

fn add_to_cache<'a>(
    pipeline: &'a mut redis::Pipeline,
    rng: &mut SmallRng,
) -> &'a mut redis::Pipeline {
    let number = rng.random_range(0..30_000);
    let text = "x".repeat([100, 1000, 3000, 20_000][rng.random_range(0..4)]);
    let (hash, list) = (format!("cart:{}", number % 3000), format!("feed:{}", number % 1000));
    match rng.random_range(0..4) {
        0 => pipeline.set(format!("page:{number}"), text),
        1 => pipeline.set_ex(format!("page:{number}"), text, 600),
        2 => pipeline.hset(&hash, rng.random_range(0..60), text).expire(&hash, 600),
        _ => pipeline.lpush(&list, text).ltrim(&list, 0, 9).expire(&list, 600),
    }
}

/// All keys, and the length of the last queue, once the node has stopped evicting.
fn contents(connection: &mut Connection) -> (BTreeSet<String>, u64) {
    let mut last = None;
    eventually("the keys stay the same", || {
        // This write also waits until the evictions before it are in the log.
        let keys: Option<BTreeSet<String>> =
            connection.set::<_, _, ()>("mark", 1).and_then(|()| connection.keys("*")).ok();
        std::mem::replace(&mut last, keys) == last && last.is_some()
    });
    (last.expect("the keys"), connection.llen("queue:3").expect("LLEN"))
}

#[test]
fn a_standalone_node_loads_all_that_it_held() {
    let files = [("--appendonly", "PING"), ("--appendonly", "BGSAVE"), ("--save=3600 1", "BGSAVE")];
    for seed in sample(0..16_u64) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let workload = Workload::ALL[rng.random_range(0..3)];
        let (persistence, meanwhile) = files[rng.random_range(0..3)];
        let is_cache = matches!(workload, Workload::FullCache);
        let mut args = [&MEMORY[..], &[persistence]].concat();
        args.extend((!is_cache && rng.random()).then_some("--eviction=noeviction"));
        let dir = tempfile::tempdir().expect("a directory");
        args.extend(["--data-dir", dir.path().to_str().expect("valid UTF-8")]);
        let mut shards = rng.random_range(1..=4);
        println!("seed {seed}: {workload:?} with {meanwhile} on {shards} shards, {args:?}");
        let mut node = Node::start(Topology { shards, ..Topology::DEFAULT }, &args);
        workload.run(&mut node.connect(), &mut rng, meanwhile);
        let held = contents(&mut node.connect());
        for is_same in [true, false] {
            if persistence == "--appendonly" {
                kill(node)
            } else {
                stop(node)
            }
            // Each further shard takes some of a full node's memory.
            let shards_max = if is_cache { shards } else { 4 };
            shards = if is_same { shards } else { rng.random_range(1..=shards_max) };
            node = Node::start(Topology { shards, ..Topology::DEFAULT }, &args);
            let loaded = contents(&mut node.connect());
            let missing = held.0.difference(&loaded.0).count();
            assert_eq!((missing, loaded.1), (0, held.1), "seed {seed}, {shards} shards");
            assert!(info_number(&mut node.connect(), "used_memory") <= MEMORY_BYTES as u64);
        }
    }
}

#[test]
fn a_cluster_loads_and_resynchronises_all_that_it_held() {
    for seed in sample(0..3_usize) {
        let mut cluster = DurableCluster::start(&["--max-memory", "32mb", "--appendonly"]);
        let mut rng = SmallRng::seed_from_u64(seed as u64);
        Workload::ALL[seed].run(&mut cluster.node(0).connect(), &mut rng, "PING");
        let held = contents(&mut cluster.node(0).connect());
        cluster.kill_all();
        cluster.start_all();
        let loaded = contents(&mut cluster.node(0).connect());
        // A replica that is nearly full lets its primary evict a little.
        let is_cache = matches!(Workload::ALL[seed], Workload::FullCache);
        let missing_max = if is_cache { held.0.len() / 16 } else { 0 };
        assert!(held.0.difference(&loaded.0).count() <= missing_max, "seed {seed}");
        assert_eq!(loaded.1, held.1, "seed {seed}");
        // Node 1 has two shards. It is ready only if it has all keys again, and so after a further restart.
        for loses_files in [true, false] {
            cluster.kill(1);
            if loses_files {
                aof_files(cluster.directory(1))
                    .iter()
                    .try_for_each(fs::remove_file)
                    .expect("files");
            }
            cluster.start_node(1);
            cluster.wait_until_ready(1);
        }
    }
}

#[test]
fn a_deleted_aof_is_detected_after_a_crash() {
    for (requests, restarts) in [("SET a 1,SAVE,SET b 1", false), ("SET a 1,SAVE", true)] {
        let dir = tempfile::tempdir().expect("a directory");
        let args = ["--appendonly", "--data-dir", dir.path().to_str().expect("valid UTF-8")];
        let mut node = Node::start(Topology::DEFAULT, &args);
        requests.split(',').for_each(|it| assert_eq!(send_command(&mut node.connect(), it), "+OK"));
        if restarts {
            kill(node);
            node = Node::start(Topology::DEFAULT, &args);
            assert_eq!(send_command(&mut node.connect(), "SET b 1"), "+OK");
        }
        kill(node);
        fs::remove_file(aof_files(dir.path()).pop().expect("an AOF file")).expect("a file");
        let mut rejected = Node::spawn(binary(), Topology::DEFAULT, &args, free_port());
        rejected.wait_with_output().assert_failed(4, &[".log is missing", "--recover truncate"]);
        let node =
            Node::start(Topology::DEFAULT, &[&args[..], &["--recover", "truncate"]].concat());
        assert_eq!(send_command(&mut node.connect(), "EXISTS a b"), ":1");
        kill(node);
        stop(Node::start(Topology::DEFAULT, &args));
    }
}

#[test]
fn with_less_memory_a_node_evicts_or_does_not_start() {
    let dir = tempfile::tempdir().expect("a directory");
    let args = ["--appendonly", "--data-dir", dir.path().to_str().expect("valid UTF-8")];
    let node = Node::start(Topology::DEFAULT, &[&args[..], &MEMORY].concat());
    let pairs: Vec<_> = (0..5000).map(|it| (it, "v".repeat(4000))).collect();
    node.connect().mset::<_, _, ()>(&pairs).expect("MSET");
    stop(node);
    let small = [&args[..], &["--max-memory", "10mb"]].concat();
    let full = [&small[..], &["--eviction", "noeviction"]].concat();
    let mut rejected = Node::spawn(binary(), Topology::DEFAULT, &full, free_port());
    rejected.wait_with_output().assert_failed(6, &["--max-memory"]);
    let node = Node::start(Topology::DEFAULT, &small);
    node.wait_for_log("items were evicted");
    let memory = info(&mut node.connect(), "memory");
    let keys = contents(&mut node.connect()).0.len();
    assert!((2000..2600).contains(&keys), "{keys} keys: {memory:?}");
}
