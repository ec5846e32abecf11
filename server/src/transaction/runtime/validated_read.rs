//! A node's part of a read without locks (`transaction/validated_read.rs`), in stores that it acquires.

use smallvec::SmallVec;
use velodrome_atomics::ShardSet;
use velodrome_commands::{Engines, hash_key};
use velodrome_engine::is_string_tag;
use velodrome_protocol::command::Command;
use velodrome_protocol::resp::Encoder;
use velodrome_transactions::{Call, Mode, Source};

use crate::limits::{KEYS_PER_OP_MAX, STORE_RETRIES_MAX, VALUE_BYTES_PER_OP_MAX};
use crate::mail::Delivery;
use crate::mail::batch::{Message, MessageBatch, TransactionId};
use crate::mail::distributed::{KeysVersion, Read};
use crate::mail::step::OpResult;
use crate::planted::Bug;
use crate::request::step::{Step, Stores};
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::loans::Obstacle;

const NEEDS_LOCKS: &str = "TRYAGAIN These keys must be read under locks";

impl Shard {
    /// Serves a read of this shard's own coordinator. A loan must not overtake undelivered batches.
    pub(super) fn serve_own_read(&mut self, id: TransactionId, read: Read, wire: &impl Wire) {
        match self.env.has_undelivered() {
            true => self.env.mail.remote.push(delivery(self.env.id, read)),
            false => self.serve_read(self.env.id, read, wire),
        }
        // The coordinator compares the age of the values with the time that all reads took.
        self.worker.transaction(id).exchange.get().now_ns = wire.now_ns();
    }

    /// Answers a read, or makes it wait for a store that is busy.
    pub(crate) fn serve_read(&mut self, from: u16, mut read: Read, wire: &impl Wire) {
        let mut reply = self.new_reply();
        let retries_max = STORE_RETRIES_MAX * self.env.node_state.shard_count();
        match self.read(&read, &mut reply.encoder(read.caller.proto), wire) {
            Ok(()) => self.env.budget.add_output(reply.bytes.len()),
            Err(Obstacle::Busy(shard)) if read.retries < retries_max => {
                read.retries += 1;
                self.loans.await_store(&self.env, shard);
                return self.env.mail.postponed.push((shard, delivery(from, read)));
            }
            Err(_) => reply.encoder(read.caller.proto).error(NEEDS_LOCKS),
        }
        match read.ticket.transaction_part().filter(|_| from == self.env.id) {
            Some((id, part)) => self.take_result(id, part, OpResult::reply(reply.bytes.clone())),
            None => self
                .env
                .answer(from, read.ticket, read.caller.proto, |out| out.encoded(&reply.bytes)),
        }
        self.keep_reply(reply);
    }

    fn read(
        &mut self,
        Read { caller, args, is_validation, .. }: &Read,
        out: &mut Encoder<'_>,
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
        let cluster = self
            .env
            .routes
            .cluster
            .as_ref()
            .filter(|it| !it.colocation.closed().contains(caller.db));
        let revision =
            cluster.filter(|_| self.store.is_replicated()).ok_or(Obstacle::Other)?.revision;
        let keys: SmallVec<[_; 8]> =
            keys.iter().map(|(key, _)| hash_key(self.store.engine(), caller.db, key)).collect();
        let mut shards = ShardSet::default();
        // Each loan may advance the clock, so all come before the leases are checked.
        for key in &keys {
            let shard = self.env.routes.shard_of(key.slot);
            self.acquire_store(shard)?;
            self.acquired_store(shard).prefetch_slot(key.slot, true);
            shards.insert(shard);
        }
        self.acquired_stores().prefetch(keys.iter());
        let (mut sum, mut count, mut bytes) = (0_u64, 0, 0);
        let (now_ns, mut age_ns) = (wire.now_ns(), u64::MAX);
        for key in &keys {
            let store = self.loans.store(&mut self.store, self.env.routes.shard_of(key.slot));
            // A transaction writes in place before it commits, and a failover may drop a change.
            let has_version =
                store.is_unlocked(key.slot, Mode::Shared) && store.is_settled(&self.env, key.slot);
            if !has_version && !Bug::VersionUnderLock.is_planted() {
                return Err(Obstacle::Other);
            }
            sum = sum.wrapping_add(store.engine().slot_version(key.slot).0);
            age_ns = age_ns.min(store.age_ns(revision, key.slot, now_ns));
            if let Some(item) = store.engine().peek(key, self.env.ctx.now_ms) {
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
        out.bulk(version.map(u64::to_le_bytes).as_flattened());
        if !is_validation {
            out.bulk(&age_ns.to_le_bytes());
            let ctx = &self.env.context_of(caller);
            let step = Step { spec, command, key: None, db: caller.db, ctx, is_admitted: false };
            self.run_step(&step, Stores::new(None, shards), caller, out);
        }
        Ok(())
    }
}

fn delivery(from: u16, read: Read) -> Delivery {
    let mut batch = MessageBatch::default();
    batch.push_message(Message::Read(read));
    Delivery { from, position: None, batch }
}
