//! A node's part of a read without locks (`transaction/validated_read.rs`), in stores that it acquires.

use smallvec::SmallVec;
use velodrome_commands::{Engines, hash_key};
use velodrome_engine::{Key, is_string_tag};
use velodrome_ids::ShardId;
use velodrome_protocol::command::Command;
use velodrome_transactions::{Call, Mode, Reply, Source};

use crate::limits::{KEYS_PER_OP_MAX, VALUE_BYTES_PER_OP_MAX};
use crate::mail::Delivery;
use crate::mail::batch::{Caller, Message, MessageBatch, TransactionId};
use crate::mail::distributed::{KeysVersion, Read};
use crate::mail::step::OpResult;
use crate::planted::Bug;
use crate::request::step::Step;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::gate::{Access, Needs};
use crate::shard::loans::Obstacle;

const NEEDS_LOCKS: &str = "TRYAGAIN These keys must be read under locks";

impl Shard {
    /// Serves a read of this shard's own coordinator. A loan must not overtake undelivered batches.
    pub(super) fn serve_own_read(&mut self, id: TransactionId, read: Read, wire: &impl Wire) {
        let from = self.env.id;
        if self.env.has_undelivered() {
            self.env.mail.remote.push(Delivery {
                from,
                position: None,
                batch: batch_of(read).into(),
            });
        } else {
            self.serve_read(from, read, wire);
        }
        // The coordinator compares the age of the values with the time that all reads took.
        self.worker.transaction(id).exchange.get().now_ns = wire.now_ns();
    }

    /// Answers a read, or makes it wait for a store that is busy.
    pub(crate) fn serve_read(&mut self, from: ShardId, mut read: Read, wire: &impl Wire) {
        let mut reply = self.new_reply();
        match self.read(&read, &mut reply, wire) {
            Ok(()) => self.env.budget.add_output(reply.bytes.len()),
            Err(obstacle @ (Obstacle::Busy(_) | Obstacle::Locked(_)))
                if let Some(awaited) = self.wait_out(obstacle, &mut read.waited) =>
            {
                return self.env.mail.store_queue.push(awaited, from, batch_of(read).into());
            }
            Err(_) => reply.encoder(read.caller.proto).error(NEEDS_LOCKS),
        }
        let (ticket, proto) = (read.ticket, read.caller.proto);
        match ticket.transaction_part().filter(|_| from == self.env.id) {
            Some((id, part)) => self.take_result(id, part, OpResult::reply(reply.bytes.clone())),
            None => self.env.answer(from, ticket, proto, |out| out.encoded(&reply.bytes)),
        }
        self.keep_reply(reply);
    }

    fn read(
        &mut self,
        Read { caller, args, is_validation, .. }: &Read,
        reply: &mut Reply,
        wire: &impl Wire,
    ) -> Result<(), Obstacle> {
        let call = Some(args.all()).filter(|it| (2..=KEYS_PER_OP_MAX + 1).contains(&it.len()));
        let Some(Ok(Call {
            spec,
            command: command @ (Command::MGet { keys } | Command::Exists { keys }),
            ..
        })) = &call.map(|it| Call::decode(it, Source::Client))
        else {
            return Err(Obstacle::Other);
        };
        let cluster = self.env.routes.cluster.as_ref().filter(|_| self.store.is_replicated());
        let revision = cluster.ok_or(Obstacle::Other)?.revision;
        let keys: SmallVec<_, 8> =
            keys.iter().map(|(key, _)| hash_key(self.store.engine(), caller.db, key)).collect();
        // A transaction writes in place before it commits, and a failover may drop a change. Either leaves
        // a value without a version.
        let routes = self.env.routes.clone();
        let access = |key: &Key<'_>| match Bug::VersionUnderLock.is_planted() {
            false => Access::Slot(key.slot, Mode::Shared),
            true => Access::Store(routes.shard_of(key.slot)),
        };
        let reader = Caller { consistency: None, ..*caller };
        let permit = self.enter(&reader, Needs::of(keys.iter().map(access)))?;
        if permit.dependency.is_doubtful {
            return Err(Obstacle::Other);
        }
        self.engines_of(&permit).prefetch(keys.iter());
        let (mut sum, mut count, mut bytes) = (0_u64, 0, 0);
        let (now_ns, now_ms, mut age_ns) = (wire.now_ns(), self.env.ctx.now_ms, u64::MAX);
        for key in &keys {
            let store = self.store_of(permit.store(routes.shard_of(key.slot)));
            sum = sum.wrapping_add(store.engine().slot_version(key.slot).0);
            age_ns = age_ns.min(store.age_ns(revision, key.slot, now_ns));
            if let Some(item) = store.engine().peek(key, now_ms) {
                count += 1;
                bytes += if is_string_tag(item.tag) { item.value.len() } else { 0 };
            } else if store.engine().peek(key, 0).is_some() {
                // It has expired, which changes the version only once it is removed.
                age_ns = 0;
            }
        }
        // Under locks, long values are sent without being copied.
        if bytes > VALUE_BYTES_PER_OP_MAX && matches!(command, Command::MGet { .. }) {
            return Err(Obstacle::Other);
        }
        let version: KeysVersion = [revision, sum, count];
        let out = &mut reply.encoder(caller.proto);
        out.bulk(version.map(u64::to_le_bytes).as_flattened());
        if !is_validation {
            out.bulk(&age_ns.to_le_bytes());
            let ctx = &self.env.context_of(caller);
            let step = Step { spec, command, key: None, db: caller.db, ctx, is_admitted: false };
            let tail = self.run_step(&step, permit, caller, out);
            reply.extend(b"", tail);
            reply.flatten();
        }
        Ok(())
    }
}

fn batch_of(read: Read) -> MessageBatch {
    let mut batch = MessageBatch::default();
    batch.push_message(Message::Read(read));
    batch
}
