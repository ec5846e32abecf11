//! Replication of the groups that this shard shares with other nodes.
//!
//! Every change that this shard makes as a primary is sent to the replicas, and the reply is
//! deferred until enough of them have acknowledged it. Changes from other primaries are applied
//! here.
//!
//! ```text
//!   request ─► run ─► effects ─► Replica ─► message batches to the replicas
//!                └──► reply, deferred until the Replica has its quorum ─► client
//! ```

use velodrome_ids::{LogId, ShardId, Slot};
use velodrome_ring::replication::Member;

use crate::mail::replication::GroupMessage;
use crate::shard::env::Env;
use crate::shard::store::Store;

impl Store {
    /// Sends the turn's changes to the replicas, and releases the replies that they have
    /// acknowledged. Returns whether requests that could not be served are worth another try.
    pub(crate) fn replicate(&mut self, env: &mut Env) -> bool {
        self.log_changes(env);
        self.drain_window(env);
        self.replication.renew_reads(env);
        self.end_shortage(env);
        self.share_due_accesses(env);
        let mut has_beaten = false;
        if !env.coalescing.delays(self.id) {
            has_beaten = self.mark_heartbeats(env);
            self.end_turn_of_groups(env);
        }
        self.send_decided_replies(env);
        // After an interval, a migration that has timed out no longer blocks requests.
        has_beaten | std::mem::take(&mut self.replication.has_resumed)
    }

    /// The part of [`Store::replicate`] that a borrower does.
    pub(crate) fn send_changes(&mut self, env: &mut Env) {
        self.log_changes(env);
        self.share_due_accesses(env);
        if !self.replication.changed.is_empty() && !env.coalescing.delays(self.id) {
            self.end_turn_of_groups(env);
        }
        self.send_decided_replies(env);
    }

    /// Handles replication messages from another node.
    pub(crate) fn receive_replication(
        &mut self,
        env: &mut Env,
        address: ShardId,
        mut messages: Vec<GroupMessage>,
    ) {
        let Some(from) = env.routes.peer(address).map(|peer| peer.member) else { return };
        if messages.iter().any(|(log, _)| *log == LogId::SHARED) {
            let of_log = messages.extract_if(.., |(log, _)| *log == LogId::SHARED);
            let has_to_send = env.with_log(|log| {
                of_log.for_each(|(_, message)| log.receive(from, message));
                log.has_to_send()
            });
            if has_to_send {
                env.log.request_send();
            }
        }
        self.receive_for_groups(env, from, messages);
    }

    /// A reachable shard that has a replica of a slot. Local shards are preferred.
    pub(crate) fn replica_of(&self, env: &Env, slot: Slot) -> Option<ShardId> {
        let cluster = env.routes.cluster.as_ref()?;
        let addresses = cluster.holders(slot.group()).filter_map(|replica| {
            let core = cluster.group(slot).core(replica.node)?;
            if Some(replica) == self.replication.me {
                return Some(core);
            }
            env.routes
                .replica_address(slot.group().own_log(), replica)
                .filter(|it| env.reaches(*it))
        });
        addresses.min()
    }

    /// Handles a new link to another node.
    pub(crate) fn replica_reconnected(&mut self, env: &mut Env, to: Member) {
        self.record_liveness(env, to);
        self.replication.for_each(env, |_, replica| replica.reconnected(to));
    }

    /// Records that another node is alive, of which an idle log learns nothing by itself.
    pub(crate) fn record_liveness(&mut self, env: &mut Env, from: Member) {
        let now_ms = env.ctx.now_ms;
        self.replication.for_each(env, |_, replica| replica.heard(now_ms, from));
    }

    /// Checks what changes without entries too.
    pub(crate) fn tick_replication(&mut self, env: &mut Env) {
        if env.log.awaits_aof() {
            env.log.notify(env.id);
        }
        if self.is_replicated() {
            self.tick_replica_memory(env);
            self.tick_shared_log(env);
            self.resume_stalled_groups(env);
            self.tick_fsync_waits(env);
            self.share_accesses(env);
            self.replication.sample_lag(env);
        }
    }
}
