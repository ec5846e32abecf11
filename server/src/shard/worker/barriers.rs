//! Replies that wait until shards of other nodes have processed this shard's earlier messages.
//!
//! Once a client has the reply to `SUBSCRIBE`, `MONITOR` or `CLIENT TRACKING ON BCAST`, it expects to
//! learn of what follows on any node. A silent node delays that reply by [`BARRIER_MS_MAX`] at most.

use std::collections::VecDeque;

use velodrome_ids::ShardId;
use velodrome_protocol::resp::Proto;

use crate::limits::BARRIER_MS_MAX;
use crate::mail::batch::{Message, Ticket};
use crate::shard::env::Env;
use crate::shard::worker::Worker;

/// The barriers of one shard, oldest first. Each has a reply of its own, which bounds their number.
#[derive(Debug, Default)]
pub(super) struct Barriers {
    pending: VecDeque<Barrier>,
    next_id: u64,
}

#[derive(Debug)]
struct Barrier {
    id: u64,
    /// The shards that have not passed it.
    awaited: Vec<ShardId>,
    until_ms: u64,
    reply: HeldReply,
}

/// An encoded reply, and where it belongs.
#[derive(Debug)]
pub(crate) struct HeldReply {
    pub(crate) shard: ShardId,
    pub(crate) ticket: Ticket,
    pub(crate) bytes: Vec<u8>,
    /// It confirms BCAST prefixes, so a shard that is late must flush the clients' caches.
    pub(crate) is_for_prefixes: bool,
}

impl HeldReply {
    fn send(&self, env: &mut Env) {
        env.answer(self.shard, self.ticket, Proto::Resp2, |out| out.encoded(&self.bytes));
    }
}

impl Worker {
    /// Sends a reply once these shards have caught up. One without a link is awaited in vain.
    pub(crate) fn reply_after(&mut self, env: &mut Env, awaited: Vec<ShardId>, reply: HeldReply) {
        if awaited.is_empty() {
            return reply.send(env);
        }
        let id = self.barriers.next_id;
        let until_ms = env.ctx.now_ms + BARRIER_MS_MAX;
        self.barriers.next_id += 1;
        for shard in &awaited {
            if env.has_link(*shard) {
                env.send(*shard, Message::Barrier(id));
            }
        }
        self.barriers.pending.push_back(Barrier { id, awaited, until_ms, reply });
    }

    /// Takes a [`Message::BarrierPassed`].
    pub(crate) fn pass_barrier(&mut self, env: &mut Env, from: ShardId, id: u64) {
        let pending = &mut self.barriers.pending;
        let Ok(at) = pending.binary_search_by_key(&id, |it| it.id) else { return };
        pending[at].awaited.retain(|shard| *shard != from);
        if pending[at].awaited.is_empty() {
            pending.remove(at).into_iter().for_each(|barrier| barrier.reply.send(env));
        }
    }

    pub(crate) fn has_barriers(&self) -> bool {
        !self.barriers.pending.is_empty()
    }

    /// Sends the replies that have waited long enough.
    pub(crate) fn end_overdue_barriers(&mut self, env: &mut Env) {
        while let Some(barrier) =
            self.barriers.pending.pop_front_if(|it| it.until_ms <= env.ctx.now_ms)
        {
            if barrier.reply.is_for_prefixes {
                self.repeat_prefixes(env, barrier.awaited.iter().copied());
            }
            barrier.reply.send(env);
        }
    }
}
