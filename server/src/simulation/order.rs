//! Tests that every request gets exactly one reply, the right one, in order.

use std::cell::Cell;

use velodrome_engine::{Codec, Compression};

use super::model_client::{ModelClient, Workload};
use super::node::{Node, SimConfig};
use super::seeds::each_seed;

/// Runs four clients. Returns how many values were compressed and decompressed.
fn check(seed: u64, sim_config: SimConfig, workload: Workload) -> [u64; 2] {
    let mut node = Node::new(seed, sim_config);
    for name in 0..4 {
        node.connect(ModelClient::new(name, sim_config.shards, workload));
    }
    node.run();
    let stats = node.shards().map(|shard| shard.store.engine().stats());
    stats.fold([0; 2], |[compressions, decompressions], it| {
        [compressions + it.compressions, decompressions + it.decompressions]
    })
}

fn workload(seed: u64, shared: bool) -> Workload {
    let pipeline_max = [1, 4, 30][seed as usize % 3];
    Workload { requests: 60, pipeline_max, shared, padding: 0 }
}

#[test]
fn replies_are_right_and_in_order() {
    each_seed("order", 200, |seed| {
        let shards = [4, 5, 1, 2][seed as usize % 4];
        check(seed, SimConfig { shards, ..SimConfig::default() }, workload(seed, false));
    });
}

#[test]
fn slow_readers_and_half_closed_clients_get_all_replies() {
    each_seed("slow readers", 100, |seed| {
        let sim_config = SimConfig { unread_weight: 8192, half_closes: 30, ..SimConfig::default() };
        check(seed, sim_config, workload(seed, false));
    });
}

#[test]
fn order_holds_under_flushes_expiry_and_client_kills() {
    each_seed("shared", 200, |seed| {
        let kills = [0, 40][seed as usize % 2];
        check(seed, SimConfig { kills, ..SimConfig::default() }, workload(seed, true));
    });
}

#[test]
fn replies_are_right_while_values_are_compressed() {
    let sums = [Cell::new(0), Cell::new(0)];
    each_seed("compressed", 200, |seed| {
        let shards = [4, 1, 2][seed as usize % 3];
        // The highest Zstandard levels leave every value to the compression thread.
        let codec = [Codec::Lz4, Codec::Zstd(10), Codec::Gzip(6)][seed as usize / 3 % 3];
        let compression = Compression { codec, threshold_bytes: 64 };
        let workload = Workload { padding: 3000, ..workload(seed, seed % 2 == 0) };
        let done = check(seed, SimConfig { shards, compression, ..SimConfig::default() }, workload);
        sums.iter().zip(done).for_each(|(sum, done)| sum.set(sum.get() + done));
    });
    println!("{sums:?} values compressed and decompressed");
    assert!(sums.iter().all(|sum| sum.get() > 0), "{sums:?}");
}
