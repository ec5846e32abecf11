//! Requests that run on another shard, of this node or of another.

use velodrome_config::Consistency;
use velodrome_ids::{ShardId, Slot};
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_protocol::command::{Keys, Spec, flags};
use velodrome_protocol::resp::{Args, ArgumentRange};
use velodrome_ring::colocation::database_slot;

use crate::admin;
use crate::limits::{FORWARDED_BYTES_MAX, SLOW_REQUEST_NS};
use crate::mail::batch::{Caller, ForwardedRequest, Scope, makes_calls};
use crate::mail::routes::NO_ADDRESS;
use crate::mail::waiting::Reason;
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
        let slot = self.env.routes.slots(db).of(bytes);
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
    pub(crate) fn only_shard_of(&self, db: u8, keys: Keys<'_>) -> Option<ShardId> {
        if self.env.routes.has_one_shard() {
            return Some(self.env.id);
        }
        let mut cores = keys.iter().map(|(key, _)| self.env.routes.shard_of_key(db, key));
        let first = cores.next()?;
        cores.all(|core| core == first).then_some(first)
    }

    /// Sends a command to the shard that runs it, which may be this one, and reserves its reply's
    /// place.
    pub(super) fn forward(
        &mut self,
        session: &mut Session,
        mut to: ShardId,
        slot: Slot,
        spec: &'static Spec,
        args: Args<'_>,
    ) {
        if session.wait_if_ahead() {
            return;
        }
        let mut caller = session.caller();
        if !self.env.routes.is_local(to) {
            if let Some(replica) = self.replica_for(&caller, spec, slot) {
                session.inbound_mut().waits_until_ms = None;
                session.tracking_mut().iter_mut().for_each(|it| it.has_read_replica = true);
                (to, caller) =
                    (replica, Caller { consistency: Some(Consistency::One), ..session.caller() });
            }
            if !self.env.routes.is_local(to) {
                if let Some(text) = self.redirection(session, spec, slot) {
                    self.reply_with_error(session, &text);
                } else if self.may_send(session, to) {
                    let writes = spec.flags.contains(flags::WRITE);
                    self.send_to_other_node(session, caller, (to, slot), (spec, args), writes);
                }
                return;
            }
        }
        if let expected_ns @ SLOW_REQUEST_NS.. = self.env.metrics.command_times.recent_ns(spec)
            && to != self.env.id
        {
            let others = self.env.node_state.shard_count() - 1;
            if !self.env.budget.admit_slow_request(expected_ns, self.env.mail.outstanding, others) {
                return self.park(session, Reason::Shards);
            }
            session.inbound_mut().used_ns += expected_ns;
        }
        let reply_index = session.reserve_reply(to, false);
        let is_large = args.len() > 2 && value_len_of(args) >= HEAVY_VALUE_BYTES;
        let attached = if is_large { self.attach(to, args) } else { None };
        let offset = self.env.mail.order.next_offset();
        session.pipeline_mut().last_send = self.env.mail.order.outgoing();
        let batch = &mut self.env.mail.outbox[to];
        let args = attached.unwrap_or_else(|| batch.args.push_received(args));
        let request = ForwardedRequest {
            spec: Some(spec),
            reply_index,
            args,
            slot,
            offset,
            is_large,
            core: None,
        };
        batch.push_request(session.conn(), caller, request);
        self.env.mail.outstanding += 1;
        self.env.metrics.runs_elsewhere = true;
        self.env.budget.record_forwarded();
        let lock_waiters = self.env.node_state.lock_waiters.of(self.env.id);
        if lock_waiters > if is_large { 0 } else { self.env.lock_waiters_max } {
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
        (core, slot): (ShardId, Slot),
        spec: &'static Spec,
        args: Args<'_>,
    ) {
        self.forward(session, core, slot, spec, args);
        session.drain();
    }

    /// Sends a command to a shard of another node. Unless it `writes`, it is repeated if that is lost.
    #[inline(never)]
    pub(super) fn send_to_other_node(
        &mut self,
        session: &mut Session,
        caller: Caller,
        (to, slot): (ShardId, Slot),
        (spec, args): (&'static Spec, Args<'_>),
        writes: bool,
    ) {
        self.env.metrics.runs_elsewhere = true;
        let reply_index = session.reserve_reply(to, writes);
        let (is_first, pipeline) = (session.replies().len() == 1, session.pipeline_mut());
        if writes {
            pipeline.sent_reads.note_write(slot, is_first);
        } else {
            let read = SentRead { reply_index, spec, slot, caller, args: ArgumentRange::default() };
            pipeline.sent_reads.push(read, args, is_first);
        }
        let (end, core) = self.env.link_end(to).filter(|(end, _)| *end != to).unzip();
        let batch = &mut self.env.mail.outbox[end.unwrap_or(to)];
        let (before, args) = (batch.args.len_bytes(), batch.args.push_received(args));
        let len = batch.args.len_bytes() - before;
        let is_large = writes && len >= self.env.links.chunk_bytes;
        pipeline.forwarded_bytes = len + if is_first { 0 } else { pipeline.forwarded_bytes };
        self.env.mail.remote_outstanding += 1;
        if is_large
            || pipeline.forwarded_bytes > FORWARDED_BYTES_MAX
            || self.env.mail.remote_outstanding > self.env.budget.window()
        {
            session.drain();
        }
        let request = ForwardedRequest {
            spec: Some(spec),
            reply_index,
            args,
            slot,
            offset: 0,
            is_large,
            core,
        };
        batch.push_request(session.conn(), caller, request);
        if makes_calls(spec) || session.profile().is_http {
            batch.add_client(session.client(self.env.id).clone());
        }
    }

    /// The MOVED error for a cluster client, if another node serves the slot. A node that is listed as
    /// a replica takes all reads after READONLY.
    #[inline]
    pub(super) fn redirection(&self, session: &Session, spec: &Spec, slot: Slot) -> Option<String> {
        let (routes, options) = (&self.env.routes, session.options());
        // Its client computes another slot for the key, and would be sent back.
        let is_colocated =
            routes.slots(session.db()).is_colocated() && slot == database_slot(session.db());
        let is_replica_read =
            options.reads_replicas && routes.are_together() && spec.flags.contains(flags::READONLY);
        let is_elsewhere = options.scope != Scope::Cluster
            && !is_colocated
            && routes.shard_of(slot) != NO_ADDRESS
            && !routes.is_local(routes.shard_of(slot))
            && !is_replica_read;
        is_elsewhere.then(|| admin::moved(self, session, slot)).flatten()
    }

    /// The replica that answers a read that may be old, if it is nearer or the primary is gone.
    #[inline]
    fn replica_for(&self, caller: &Caller, spec: &Spec, slot: Slot) -> Option<ShardId> {
        let (env, level) = (&self.env, caller.consistency.unwrap_or(self.env.config.consistency));
        if level != Consistency::One || !spec.flags.contains(flags::READONLY) {
            return None;
        }
        let is_near = |it: &ShardId| env.reads_nearest(caller) && env.routes.is_local(*it);
        self.store
            .replica_of(env, slot)
            .filter(|it| is_near(it) || !env.reaches(env.routes.shard_of(slot)))
    }

    /// Whether a shard of another node can be reached. If not, the request waits for a while, and
    /// is then refused.
    pub(super) fn may_send(&mut self, session: &mut Session, to: ShardId) -> bool {
        if self.env.reaches(to) {
            session.inbound_mut().waits_until_ms = None;
            return true;
        }
        let now_ms = self.env.ctx.now_ms;
        let until_ms = now_ms + self.env.node_state.retry_timeout_ms();
        if *session.inbound_mut().waits_until_ms.get_or_insert(until_ms) > now_ms {
            self.park(session, Reason::Primary);
        } else {
            session.inbound_mut().waits_until_ms = None;
            self.reply_with_error(session, UNSERVED);
        }
        false
    }

    /// Sends a long request to another shard in the buffer that received it, without a copy. `None`
    /// if the request is not in such a buffer.
    #[cold]
    fn attach(&mut self, core: ShardId, args: Args<'_>) -> Option<ArgumentRange> {
        let collected = self.store.engine().offered()?;
        let bytes = collected.memory_bytes();
        let range = self.env.mail.outbox[core].attach(args, collected)?;
        self.env.node_state.cross_shard_bytes.add(self.env.id, bytes);
        Some(range)
    }
}
