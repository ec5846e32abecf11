//! Creates each shard's empty dataset. The shards' limits add up to the node's.

use velodrome_engine::{Config as EngineConfig, StartError, Version};
use velodrome_ids::ShardId;

use crate::node::context::NodeContext;
use crate::shard::consumers::{Consumers, Engine};

pub(crate) fn engine(id: ShardId, context: &NodeContext) -> Result<Engine, StartError> {
    let NodeContext { config, node_state, hasher, memory_bytes_max, .. } = context;
    let shards = node_state.shard_count() as u64;
    let quota = memory_bytes_max / shards;
    let slot_of = velodrome_ring::key_slot;
    let mut engine = EngineConfig::for_memory(quota, hasher.clone(), slot_of);
    // The quota may grow later, by CONFIG SET or by what other shards give away.
    let wanted_bytes = node_state.machine_memory_bytes.max(*memory_bytes_max);
    engine.address_space_bytes = EngineConfig::address_space_for(wanted_bytes);
    engine.limits.value_len_max = config.value_len_max;
    engine.limits.items_max =
        config.max_items.map(|items| share(items, shards, u64::from(id.number())));
    // The remaining mappings are for values being received or sent, and for the rest of the
    // process.
    engine.limits.large_values_max = node_state.mappings_max / 4 * 3 / shards as usize;
    engine.engines = node_state.shard_count();
    engine.policy = config.eviction;
    engine.compression = config.compression();
    engine.dictionary_mode = config.dictionary_mode();
    engine.clock_ns = context.platform.boot_clock();
    engine.start = Version::at_start(node_state.started_ms);
    engine.seed = u64::from(id.number()) + 1;
    Engine::new(engine, Consumers::default())
}

/// Part `index` when `total` is divided into `shares` parts that differ by at most 1.
fn share(total: u64, shares: u64, index: u64) -> u64 {
    total / shares + u64::from(index < total % shares)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_sum_to_the_whole() {
        for (total, shares) in [(100, 3), (64, 1), (7, 4)] {
            assert_eq!((0..shares).map(|i| share(total, shares, i)).sum::<u64>(), total);
        }
    }
}
