//! Builds a shard, and loads its data.

use velodrome_control::ControlHandle;
use velodrome_engine::Limits;
use velodrome_ids::{ShardId, Slot, SlotRange};
use velodrome_process::failure::{Failure, UNUSABLE};
use velodrome_ring::cluster::core_in_order;

use crate::durability::positions::{self, LoggedPosition, LoggedPositions};
use crate::node::context::NodeContext;
use crate::node::replay::{Replay, ReplayInput};
use crate::node::turn::Turn;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::consumers::Engine;

/// A shard that is ready to run, unless it has data to load.
pub(crate) fn build<W: Wire>(
    context: &NodeContext,
    id: ShardId,
    engine: Engine,
    wire: W,
    control: Option<ControlHandle>,
) -> Turn<W> {
    let NodeContext { config, node_state, mailboxes, routes, clock, .. } = context;
    let siblings = (mailboxes.clone(), context.lending.clone());
    let mut shard =
        Shard::new(id, engine, config.clone(), node_state.clone(), routes.clone(), siblings);
    let aof = node_state.aof.clone().filter(|aof| aof.is_on());
    shard.store.attach_aof(aof);
    shard.env.ctx.now_ms = context.now_ms();
    shard.env.ctx.default_ttl_ms = config.default_ttl_ms;
    let client_bytes = node_state.client_memory_bytes_max(config, context.memory_bytes_max);
    shard.env.set_client_memory_max(client_bytes);
    // Other shards read these metrics when they need quota, even before this one has clients.
    shard.publish();
    let mut turn = Turn::new(shard, wire, context.compression.clone(), *clock);
    turn.control = control;
    turn
}

/// Prepares a shard for the replay of the node's data.
pub(crate) fn begin(shard: &mut Shard, input: ReplayInput) -> Result<Replay, Failure> {
    let env = &shard.env;
    let id = env.id;
    let routes = env.routes.clone();
    let is_clustered = env.config.is_clustered();
    let has_aof = shard.store.aof().is_some();
    let shards = env.node_state.shard_count() as u16;
    let owns_slot: Box<dyn Fn(Slot) -> bool> = match is_clustered {
        true => Box::new(move |slot| core_in_order(slot.group(), shards) == id),
        false => Box::new(move |slot| routes.shard_of(slot) == id),
    };
    if is_clustered {
        // As a replica, the shard evicts nothing until a primary does.
        let now_ms = shard.env.ctx.now_ms;
        shard.store.engine_mut().set_replica(SlotRange::ALL, true, now_ms);
        // The values were written under the cluster's limit, which this node does not know yet.
        set_value_len_max(shard, usize::MAX)?;
    }
    let Shard { store, env, .. } = shard;
    Ok(Replay::begin(store.engine_mut(), env, input, owns_slot, has_aof))
}

/// Makes a shard ready to run. All shards must have reached the end of the replay.
pub(crate) fn end(
    context: &NodeContext,
    shard: &mut Shard,
    replay: Replay,
    positions: LoggedPositions,
) -> Result<(), Failure> {
    replay.finish(shard.store.engine_mut(), &shard.env, context.now_ms())?;
    let is_clustered = context.config.is_clustered();
    let value_len_max = shard.env.config.value_len_max;
    set_value_len_max(shard, value_len_max)?;
    shard.publish();
    if !is_clustered {
        shard.find_displaced_keys();
    }
    let engine = shard.store.engine_mut();
    if !is_clustered {
        if let Some(records) = &mut engine.effects_mut().aof_records {
            positions::push_standalone(&positions, records.bytes_mut());
        }
    } else if !positions.values().any(LoggedPosition::is_of_cluster) && engine.stats().items > 0 {
        let text = "--data-dir has the data of a standalone node. Choose an empty directory for \
                    this cluster, start the old node as before, and copy its keys with \
                    `velodrome data import`";
        return Err(Failure::new(UNUSABLE, text.into()));
    } else {
        shard.store.replication_mut().recovered = positions;
    }
    Ok(())
}

fn set_value_len_max(shard: &mut Shard, value_len_max: usize) -> Result<(), String> {
    let engine = shard.store.engine_mut();
    let limits = Limits { value_len_max, ..*engine.limits() };
    engine.set_limits(limits).map_err(|error| error.to_string())
}
