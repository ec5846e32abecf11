//! Requests that run on another shard, of this node or of another.

use velodrome_config::Consistency;
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_protocol::command::{Keys, Spec, flags};
use velodrome_protocol::resp::{Args, ArgumentRange};

use crate::admin;
use crate::limits::REQUESTS_IN_FLIGHT_MAX;
use crate::mail::batch::{ForwardedRequest, Scope};
use crate::mail::packed_exec;
use crate::mail::routes::NO_ADDRESS;
use crate::session::Session;
use crate::session::sent_reads::SentRead;
use crate::shard::Shard;
use crate::shard::parsed::LocatedKey;
use crate::shard::store::maintenance::value_len_of;
use crate::transaction::coordinator::UNSERVED;

impl Shard {
    /// Finds the shard of a key.
    #[inline(always)]
    pub(crate) fn locate<'a>(&self, db: u8, bytes: &'a [u8]) -> LocatedKey<'a> {
        let slot = velodrome_ring::slot(bytes);
        LocatedKey { bytes, slot, core: self.env.routes.shard_of(slot), db, local_key: None }
    }

    /// Hashes a key if this shard owns it; other shards hash their own keys. A batch locates all
    /// its keys before hashing any, because the ownership branch is hard to predict and resolves
    /// late.
    #[inline]
    pub(crate) fn hash(&self, located: &mut LocatedKey<'_>) {
        if located.core == self.env.id {
            let key = self.store.engine().hasher().key(located.db, located.slot, located.bytes);
            located.local_key = Some(key);
        }
    }

    /// The shard that has all these keys, if there is one.
    pub(crate) fn only_shard_of(&self, keys: Keys<'_>) -> Option<u16> {
        if self.env.routes.has_one_shard() {
            return Some(self.env.id);
        }
        let mut cores =
            keys.iter().map(|(key, _)| self.env.routes.shard_of(velodrome_ring::slot(key)));
        let first = cores.next()?;
        cores.all(|core| core == first).then_some(first)
    }

    /// Sends a command to the shard that runs it, which may be this one, and reserves its reply's
    /// place.
    pub(super) fn forward(
        &mut self,
        session: &mut Session,
        core: u16,
        slot: u16,
        spec: &'static Spec,
        args: Args<'_>,
    ) {
        if session.wait_if_ahead() {
            return;
        }
        if !self.env.routes.is_local(core) {
            return self.send_to_other_node(session, core, slot, spec, args);
        }
        let place = session.reserve_reply(core, false);
        let heavy = args.len() > 2 && value_len_of(args) >= HEAVY_VALUE_BYTES;
        let attached = if heavy { self.attach(core, args) } else { None };
        let offset = self.env.mail.order.next_offset();
        session.pipeline_mut().last_send = self.env.mail.order.outgoing();
        let batch = &mut self.env.mail.outbox[core];
        let args = attached.unwrap_or_else(|| batch.args.push_received(args));
        let request = ForwardedRequest {
            spec: Some(spec),
            reply_index: place,
            args,
            slot,
            offset,
            is_large: heavy,
        };
        batch.push_request(session.conn(), session.caller(), request);
        self.env.mail.outstanding += 1;
        self.env.metrics.runs_elsewhere = true;
        self.env.budget.record_forwarded();
        let lock_waiters = self.env.node_state.lock_waiters.of(self.env.id);
        if lock_waiters > if heavy { 0 } else { self.env.lock_waiters_max } {
            // It may have to wait too, and is copied for that.
            session.drain();
        }
    }

    /// Sends a long command to the shard of its key, where it becomes a transaction. The rest of
    /// the pipeline waits, so that the connection has one long reply at a time.
    #[cold]
    pub(super) fn forward_long(
        &mut self,
        session: &mut Session,
        (core, slot): (u16, u16),
        spec: &'static Spec,
        args: Args<'_>,
    ) {
        self.forward(session, core, slot, spec, args);
        session.drain();
    }

    /// Sends a command to a shard of another node.
    #[inline(never)]
    fn send_to_other_node(
        &mut self,
        session: &mut Session,
        to: u16,
        slot: u16,
        spec: &'static Spec,
        args: Args<'_>,
    ) {
        if spec.flags.contains(flags::READONLY)
            && self.may_read_replicas(session)
            && let Some(copy) = self.store.replica_of(&self.env, slot)
            && (!self.env.reaches(to) || self.env.reads_nearest() && self.env.routes.is_local(copy))
        {
            session.inbound_mut().waits_until_ms = None;
            session.tracking_mut().iter_mut().for_each(|tracking| tracking.has_read_replica = true);
            let level = session.options_mut().consistency.replace(Consistency::One);
            self.forward(session, copy, slot, spec, args);
            session.options_mut().consistency = level;
            return;
        }
        if let Some(text) = self.redirection(session, slot) {
            return self.reply_with_error(session, &text);
        }
        if !self.may_send(session, to) {
            return;
        }
        self.env.metrics.runs_elsewhere = true;
        let writes = packed_exec::may_write(spec);
        let place = session.reserve_reply(to, writes);
        let is_first = session.replies().len() == 1;
        if writes {
            session.pipeline_mut().sent_reads.note_write(slot, is_first);
        } else {
            let read = SentRead {
                reply_index: place,
                spec,
                slot,
                caller: session.caller(),
                args: ArgumentRange::default(),
            };
            session.pipeline_mut().sent_reads.push(read, args, is_first);
        }
        let batch = &mut self.env.mail.outbox[to];
        let before = batch.args.len_bytes();
        let args = batch.args.push_received(args);
        let heavy = writes && batch.args.len_bytes() - before >= self.env.links.chunk_bytes;
        self.env.mail.remote_outstanding += 1;
        if heavy || self.env.mail.remote_outstanding > REQUESTS_IN_FLIGHT_MAX {
            session.drain();
        }
        let request = ForwardedRequest {
            spec: Some(spec),
            reply_index: place,
            args,
            slot,
            offset: 0,
            is_large: heavy,
        };
        batch.push_request(session.conn(), session.caller(), request);
    }

    /// The MOVED error for a cluster client, if another node serves the slot.
    pub(super) fn redirection(&self, session: &Session, slot: u16) -> Option<String> {
        let to = self.env.routes.shard_of(slot);
        let is_elsewhere = session.options().scope != Scope::Cluster
            && to != NO_ADDRESS
            && !self.env.routes.is_local(to);
        is_elsewhere.then(|| admin::moved(self, session, slot)).flatten()
    }

    /// Whether a client is content with what any replica has, if the primary is gone.
    fn may_read_replicas(&self, session: &Session) -> bool {
        session.options().consistency.unwrap_or(self.env.config.consistency) == Consistency::One
    }

    /// Whether a shard of another node can be reached. If not, the request waits for a while, and
    /// is then refused.
    fn may_send(&mut self, session: &mut Session, to: u16) -> bool {
        if self.env.reaches(to) {
            session.inbound_mut().waits_until_ms = None;
            return true;
        }
        let now_ms = self.env.ctx.now_ms;
        let until_ms = now_ms + self.env.node_state.retry_timeout_ms();
        if *session.inbound_mut().waits_until_ms.get_or_insert(until_ms) > now_ms {
            session.delay();
        } else {
            session.inbound_mut().waits_until_ms = None;
            self.reply_with_error(session, UNSERVED);
        }
        false
    }

    /// Sends a long request to another shard in the buffer that received it, without a copy. `None`
    /// if the request is not in such a buffer.
    #[cold]
    fn attach(&mut self, core: u16, args: Args<'_>) -> Option<ArgumentRange> {
        let collected = self.store.engine().offered()?;
        let bytes = collected.memory_bytes();
        let range = self.env.mail.outbox[core].attach(args, collected)?;
        self.env.node_state.cross_shard_bytes.add(self.env.id, bytes);
        Some(range)
    }
}
