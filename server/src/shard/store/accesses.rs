//! Sends replicas some of the reads, so that a failover keeps the cache warm. They may be lost.

use velodrome_engine::Access;

use crate::mail::batch::Message;
use crate::shard::env::Env;
use crate::shard::store::Store;

impl Store {
    /// Sends those that should not wait for the next tick.
    #[inline]
    pub(super) fn share_due_accesses(&mut self, env: &mut Env) {
        if self.engine.are_accesses_due(self.replication.effects) {
            self.share_accesses(env);
        }
    }

    pub(super) fn share_accesses(&mut self, env: &mut Env) {
        let routes = env.routes.clone();
        let Some(cluster) = &routes.cluster else { return };
        let all = self.engine.take_accesses(self.replication.effects, env.ctx.now_ms);
        for accesses in all.chunk_by(|one, other| one.slot().group() == other.slot().group()) {
            let slot = accesses[0].slot();
            let words = accesses.iter().map(|it| it.0);
            let replicas = cluster.group(slot).configuration.copies.iter();
            for to in replicas.filter_map(|it| routes.replica_address(slot.group().own_log(), *it))
            {
                if let Some(Message::Accesses(earlier)) = env.mail.outbox[to].last_message_mut() {
                    earlier.extend(words.clone());
                } else if env.reaches(to) {
                    env.send(to, Message::Accesses(words.clone().collect()));
                }
            }
        }
    }

    pub(crate) fn repeat_accesses(&mut self, words: &[u64]) {
        words.iter().for_each(|word| self.engine.repeat_access(Access(*word)));
    }
}
