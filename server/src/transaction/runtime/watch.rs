//! Begins and ends a client's `WATCH` in the stores of its keys.

use velodrome_ids::{ShardId, Slot};
use velodrome_protocol::command::Keys;
use velodrome_protocol::resp::Encoder;

use crate::mail::batch::{Caller, Message};
use crate::session::Session;
use crate::shard::Shard;
use crate::shard::gate::Permit;

pub(super) const WATCHED_MUCH: &str =
    "ERR too many watched keys for client-memory-max; EXEC or UNWATCH";

impl Shard {
    /// Watches keys without locks.
    pub(crate) fn watch(
        &mut self,
        permit: &Permit,
        caller: &Caller,
        keys: Keys<'_>,
        out: &mut Encoder<'_>,
    ) {
        let all = keys.iter().all(|(key, _)| {
            let at = permit.store(self.env.routes.shard_of_key(caller.db, key));
            let (env, store) = self.env_and_store(at);
            store.start_watching(env, caller, key, env.ctx.now_ms)
        });
        if all { out.ok() } else { out.error(WATCHED_MUCH) }
    }

    /// Removes all keys that a client watches, on every shard.
    pub(crate) fn unwatch(&mut self, session: &mut Session) {
        self.end_watch(&std::mem::take(session.watching_mut()), session.id());
    }

    /// Removes a client from the shards of its watched keys.
    pub(crate) fn end_watch(&mut self, watched: &[(ShardId, Slot)], watcher: u64) {
        let mut shards: Vec<ShardId> = watched.iter().map(|(shard, _)| *shard).collect();
        shards.sort_unstable();
        shards.dedup();
        for shard in shards {
            // The client's next WATCH may run here before a message would arrive.
            if let Some(at) = self.enter_store(shard) {
                self.store_of(at).consumers_mut().watch.forget(watcher);
            } else if self.env.mail.outbox.get_mut(shard).is_some() {
                self.env.send(shard, Message::Unwatch { watcher });
            }
        }
    }
}
