//! A shard's search indexes: their definitions, their memory, and the scans of queries.

use velodrome_commands::{Failure, ZeroCopyValue};
use velodrome_ids::ShardId;
use velodrome_protocol::command::SearchCommand;
use velodrome_protocol::resp::Encoder;
use velodrome_search::{Indexes, Progress, Scan, Source};

use crate::mail::batch::Caller;
use crate::planted::Bug;
use crate::session::wire::Wire;
use crate::shard::consumers::Engine;
use crate::shard::env::Env;
use crate::transaction::sweep::SweptBytes;

const TOO_MANY_RESULTS: &str =
    "ERR searches have found more than client-memory-max allows: use a lower LIMIT, or RETURN";

/// Whether the node's definitions have changed since this shard last looked.
#[inline]
pub(crate) fn has_old_definitions(engine: &Engine, env: &Env) -> bool {
    engine.effects().indexes.version() != env.node_state.indexes.version()
}

/// Whether the indexes lag behind their definitions or their keys, or the engine behind their size.
#[inline]
pub(super) fn needs_maintenance(engine: &Engine, env: &Env) -> bool {
    let indexes = &engine.effects().indexes;
    has_old_definitions(engine, env)
        || !indexes.is_empty() && (indexes.has_work() || indexes.bytes() != engine.external_bytes())
}

/// Does one step of background indexing. Returns whether there is more to do now.
#[inline]
pub(super) fn maintain(engine: &mut Engine, env: &Env) -> bool {
    // Listing the keys once they are loaded costs less than to follow the log.
    let is_needed = needs_maintenance(engine, env) && !env.node_state.is_replaying();
    is_needed && with_indexes(engine, env, Indexes::maintain)
}

/// A search command that this shard has a part in.
pub(crate) struct ScanRequest<'a> {
    pub(crate) command: &'a SearchCommand<'a>,
    pub(crate) caller: &'a Caller,
    /// The shard of its coordinator.
    pub(crate) from: ShardId,
}

/// Continues this shard's part of a command for a time slice, and writes it when it is done.
pub(crate) fn scan(
    (engine, env): (&mut Engine, &mut Env),
    ScanRequest { command, caller, from }: ScanRequest<'_>,
    paused: &mut Option<Box<(Scan, SweptBytes)>>,
    out: &mut Encoder<'_>,
    wire: &impl Wire,
) -> Result<(Progress, Option<ZeroCopyValue>), Failure> {
    let now_ms = env.ctx.now_ms;
    let mut current = match paused.take() {
        Some(current) => current,
        None => Box::new((
            with_indexes(engine, env, |indexes, _| Scan::new(command, indexes, now_ms))?
                .with_default_timeout(env.config.search_timeout_ms)
                .with_local_coordinator(env.routes.is_local(from)),
            SweptBytes::new(env.node_state.client_usage.swept_bytes.clone()),
        )),
    };
    let (scan, bytes) = &mut *current;
    let end_ns = env.budget.scan_end_ns(wire.now_ns());
    let progress = loop {
        let progress = with_indexes(engine, env, |it, source| scan.step(it, source, caller.proto))?;
        for (slot, key) in scan.take_used().filter(|_| !caller.no_touch) {
            engine.touch(&engine.hasher().key(0, slot, &key), now_ms);
        }
        let now_ns = wire.now_ns();
        env.budget.check_time(now_ns);
        if progress == Progress::Paused && now_ns >= end_ns {
            env.budget.end_slice();
        }
        if progress != Progress::Paused || env.budget.slice_expired() {
            break progress;
        }
    };
    if progress == Progress::Done {
        return Ok((progress, current.0.write(out)));
    }
    if !env.client_budget.allows_sweep(bytes.set(scan.bytes())) {
        return Err(TOO_MANY_RESULTS.into());
    }
    *paused = Some(current);
    Ok((progress, None))
}

/// Runs one step on indexes that have the node's latest definitions, and then counts their memory
/// against the limit, which may evict.
#[inline(never)]
fn with_indexes<R>(
    engine: &mut Engine,
    env: &Env,
    run: impl FnOnce(&mut Indexes, &Source<'_>) -> R,
) -> R {
    // The engine is only read meanwhile, so they miss no effect.
    let mut indexes = std::mem::take(&mut engine.effects_mut().indexes);
    let version = env.node_state.indexes.version();
    if indexes.version() != version {
        indexes.define(version, &env.node_state.indexes.get(), engine.collection_seed());
    }
    let transactions = &engine.effects().transactions;
    let is_uncommitted = |slot| {
        transactions.has_locks()
            && transactions.first_uncommitted_slot(slot) == Some(slot)
            && !Bug::UncommittedSearch.is_planted()
    };
    let result = run(&mut indexes, &Source::new(engine, &env.ctx, &is_uncommitted));
    let bytes = indexes.bytes();
    engine.effects_mut().indexes = indexes;
    engine.effects_mut().refresh_listeners();
    engine.set_external_bytes(bytes, env.ctx.now_ms);
    result
}
