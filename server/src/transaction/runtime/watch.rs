//! Begins and ends a client's `WATCH` in the stores of its keys.

use velodrome_protocol::command::Keys;
use velodrome_protocol::resp::Encoder;
use velodrome_transactions::Mode;

use crate::mail::batch::{Caller, Message};
use crate::session::Session;
use crate::shard::Shard;

pub(super) const WATCHED_MUCH: &str =
    "ERR too many watched keys for client-memory-max; EXEC or UNWATCH";

impl Shard {
    /// Watches keys in stores that this shard has acquired.
    pub(crate) fn watch(&mut self, caller: &Caller, keys: Keys<'_>, out: &mut Encoder<'_>) {
        let all = keys.iter().all(|(key, _)| {
            let slot = self.env.routes.slots(caller.db).of(key);
            self.stamp(slot, Mode::Shared);
            let store = self.loans.store(&mut self.store, self.env.routes.shard_of(slot));
            store.start_watching(&self.env, caller, key, self.env.ctx.now_ms)
        });
        if all { out.ok() } else { out.error(WATCHED_MUCH) }
    }

    /// Removes all keys that a client watches, on every shard.
    pub(crate) fn unwatch(&mut self, session: &mut Session) {
        self.end_watch(&std::mem::take(session.watching_mut()), session.id());
    }

    /// Removes a client from the shards of its watched keys.
    pub(crate) fn end_watch(&mut self, watched: &[(u16, u16)], watcher: u64) {
        let mut shards: Vec<u16> = watched.iter().map(|(shard, _)| *shard).collect();
        shards.sort_unstable();
        shards.dedup();
        for shard in shards {
            // The client's next WATCH may run here before a message would arrive.
            if self.acquire_store(shard).is_ok() {
                self.acquired_store(shard).consumers_mut().watch.forget(watcher);
            } else if self.env.mail.outbox.get_mut(shard).is_some() {
                self.env.send(shard, Message::Unwatch { watcher });
            }
        }
    }
}
