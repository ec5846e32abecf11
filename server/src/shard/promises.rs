//! Elements that are promised to blocked clients of other nodes.
//!
//! Such a client is woken by a push, and fetches its element a round trip later. Meanwhile a later pop
//! finds only what would be left for it (`transaction/waiters.rs`).

use velodrome_commands::{ExecContext, WaitCondition, hash_key, pop_conditions};
use velodrome_protocol::command::Command;

use crate::mail::batch::Caller;
use crate::shard::consumers::Engine;

/// How many elements a pop may take. `None` if no promise limits it.
pub(crate) fn share_of(
    engine: &Engine,
    caller: &Caller,
    command: &Command<'_>,
    ctx: &ExecContext,
) -> Option<u64> {
    share_among(engine, caller, &pop_conditions(command), ctx)
}

/// The same for a pop from the first of these keys that has elements.
pub(crate) fn share_among(
    engine: &Engine,
    caller: &Caller,
    sources: &[(&[u8], WaitCondition)],
    ctx: &ExecContext,
) -> Option<u64> {
    let mut share = None;
    for source @ (key, condition) in sources {
        let available = condition.available(engine, &hash_key(engine, caller.db, key), ctx);
        let promised = engine.effects().waiters.promised(caller, source, ctx.now_ms);
        if available > promised {
            return (promised > 0).then_some(available - promised);
        } else if available > 0 {
            share = Some(0);
        }
    }
    share
}
