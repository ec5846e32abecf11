//! Wire encoding of message batches for shards on other nodes.
//!
//! The sender may run another release, and its bytes may be corrupt. A batch is therefore validated
//! as a whole on arrival and then handled like one from a local shard. A command that this release
//! lacks does not invalidate the batch: it gets an error reply when it is executed.

use std::convert::Infallible;

use postcard::ser_flavors::Flavor;
use velodrome_commands::{ItemTransfer, ZeroCopyValue};
use velodrome_engine::DATABASES_MAX;
use velodrome_ids::{LogId, ShardId, Slot};
use velodrome_protocol::command::{Command, Route, Spec};
use velodrome_protocol::resp::{Args, ArgumentBuffer};
use velodrome_ring::colocation::{Colocation, Slots, move_of};
use velodrome_ring::limits::CORES_MAX;
use velodrome_ring::replication::Message as ReplicationMessage;

use crate::mail::batch::{
    BatchEntry, Caller, ForwardedRequest, Message, MessageBatch, NO_SLOT, OpKind, TransactionBatch,
};
use crate::mail::distributed::{LockShards, RemoteStep};
use crate::mail::packed_exec;
use crate::mail::records::Record;
use crate::mail::replication::Change;
use crate::tracking::{ChangeOrigin, Invalidation};

/// The low bits of a client id. The bits above them are 0 for local clients and contain the
/// sender's address for remote ones.
pub(crate) const CLIENT_BITS: u32 = 48;
const _: () = assert!(CLIENT_BITS == ChangeOrigin::CLIENT_BITS);
const _: () = assert!(CORES_MAX <= 1 << u8::BITS, "a core travels as one byte");

/// Matches the messages that never leave their node.
macro_rules! never_sent {
    () => {
        Message::Retired0(_)
            | Message::Retired1(_)
            | Message::Retired2(_)
            | Message::Retired5(_)
            | Message::Retired9(_)
            | Message::Retired12(_)
            | Message::Retired26(_)
            | Message::Retired27(_)
            | Message::Retired28(_)
            | Message::Step(_)
            | Message::StepResults(_)
            | Message::PartValue { .. }
            | Message::ScriptCommitted { .. }
            | Message::End { .. }
            | Message::OnConnection { .. }
            | Message::Park(_)
            | Message::Claim { .. }
            | Message::Release { .. }
            | Message::LongReply { .. }
            | Message::DecidedReply(_)
            | Message::SubscriptionsChanged { .. }
            | Message::MessagesLost { .. }
            | Message::Published { .. }
            | Message::Publish { .. }
            | Message::Adopt { .. }
            | Message::Routes(_)
            | Message::Remote { .. }
            | Message::NodeLost(_)
            | Message::QuotaRequest(_)
            | Message::QuotaGrant(_)
            | Message::MemoryRequest
            | Message::QueuedScript(_)
    };
}

/// Matches the messages that need no translation: they have no [`Carrier`], and no ids or only ones that
/// their sender interprets.
macro_rules! untranslated {
    () => {
        Message::MemoryShortage { .. }
            | Message::Clock { .. }
            | Message::LeaseRequest { .. }
            | Message::LeaseGrant(_)
            | Message::Block(_)
            | Message::Unblock { .. }
            | Message::KeyReady { .. }
            | Message::Slice(_)
            | Message::Commit(_)
            | Message::Referral { .. }
            | Message::Script { .. }
            | Message::Cores(_)
            | Message::Fsync { .. }
            | Message::Fsynced { .. }
            | Message::Accesses(_)
            | Message::Thresholds(_)
            | Message::Messages(_)
            | Message::MessagesTaken { .. }
            | Message::RepeatMessages
            | Message::AwaitReceipt(_)
            | Message::Receipt(_)
            | Message::SubscriberCounts(_)
            | Message::AskCountsVersion { .. }
            | Message::CountsVersion { .. }
            | Message::Echo(_)
            | Message::Echoed(_)
            | Message::Prefixes { .. }
            | Message::Monitoring
            | Message::Monitor(_)
            | Message::RedirectInvalidation { .. }
            | Message::RedirectBroken { .. }
    };
}

/// A part of a batch that may have large values, or times of the sender's clock.
pub(crate) enum Carrier<'a> {
    /// `is_appended` to the log of one group, whose store can look up prepared values.
    Change { change: &'a mut Change, is_appended: bool },
    /// An item that a transaction has fetched, or stores.
    Item(&'a mut ItemTransfer),
    /// An empty value stands for one that was sent in slices.
    Reply(&'a mut ZeroCopyValue),
    /// A transaction's clock.
    Clock(&'a mut u64),
}

impl MessageBatch {
    /// Appends the encoded batch to `out`.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        postcard::serialize_with_flavor(self, AppendTo(out))
            .expect("remote batches contain no process-local data");
    }

    /// Decodes a batch that the remote shard at address `from` sent to local shard `to`. Returns
    /// `None` if it is malformed.
    pub(crate) fn read(
        bytes: &[u8],
        from: ShardId,
        to: ShardId,
        colocation: &Colocation,
    ) -> Option<Self> {
        let mut batch: Self = postcard::from_bytes(bytes).ok()?;
        batch.validate(from, to, colocation).then_some(batch)
    }

    /// Checks every invariant that the receiver relies on, and restores the fields that are not
    /// transmitted. Returns whether the batch is valid.
    fn validate(&mut self, from: ShardId, to: ShardId, colocation: &Colocation) -> bool {
        let mut requests = 0;
        let mut replies = 0;
        let mut last_end = 0;
        let mut valid = self.args.is_valid();
        for entry in &mut self.entries {
            let start = last_end;
            let mut advance_to = |end: u32| {
                let ordered = last_end <= end && end as usize <= self.reply_bytes.len();
                last_end = end;
                ordered
            };
            valid = valid
                && match entry {
                    BatchEntry::Requests(run) => {
                        let mut own =
                            self.requests.iter_mut().skip(requests).take(run.count as usize);
                        requests += run.count as usize;
                        let slots = colocation.slots(run.caller.db);
                        run.count > 0
                            && validate_caller(&mut run.caller, from)
                            && own.all(|it| validate_request(it, &self.args, slots))
                    }
                    BatchEntry::Replies { count, .. } => {
                        let spans = self.reply_spans.iter().skip(replies).take(*count as usize);
                        replies += *count as usize;
                        spans.map(|span| span.end).all(&mut advance_to)
                    }
                    BatchEntry::SingleReply { end, tail, .. } => {
                        let after = tail.as_ref().map_or(0, |tail| u32::from(tail.trailing_len));
                        advance_to(*end) && end.abs_diff(start) >= after
                    }
                    BatchEntry::Part { .. } => false,
                    BatchEntry::Message(message) => {
                        validate_message(message, from, to)
                            && operations_of(message)
                                .is_none_or(|it| validate_transaction_batch(it, from, colocation))
                    }
                };
        }
        valid && requests == self.requests.len() && replies == self.reply_spans.len()
    }

    /// Ends a batch for core `to` with the cores of its requests, if any is another one.
    pub(crate) fn append_cores(&mut self, to: ShardId) {
        if self.requests.iter().any(|it| it.core.is_some()) {
            let cores =
                self.requests.iter().map(|it| it.core.unwrap_or(to.number() as u8)).collect();
            self.push_message(Message::Cores(cores));
        }
    }

    /// Reverses that on a node with this many shards. Returns whether the cores exist.
    pub(crate) fn take_cores(&mut self, shards: usize) -> bool {
        let Some(Message::Cores(cores)) = self.last_message_mut() else { return true };
        let cores = std::mem::take(cores);
        self.entries.pop_back();
        self.requests.iter_mut().zip(&cores).for_each(|(it, core)| it.core = Some(*core));
        cores.iter().all(|core| usize::from(*core) < shards)
    }

    /// Removes and returns the sender's clock reading, if the batch starts with one.
    pub(crate) fn take_clock(&mut self) -> Option<u64> {
        let Some(BatchEntry::Message(message)) = self.entries.front() else { return None };
        let Message::Clock { now_ms } = **message else { return None };
        self.entries.pop_front();
        Some(now_ms)
    }

    /// Translates all expiry times to the clock of a node that is `offset_ms` ahead.
    pub(crate) fn shift_expiry_times(&mut self, offset_ms: i64) {
        self.for_each_carrier(|carrier| match carrier {
            Carrier::Change { change, .. } => change.shift_expiry(offset_ms),
            Carrier::Item(item) => item.shift_expiry(offset_ms),
            Carrier::Clock(now_ms) => *now_ms = now_ms.saturating_add_signed(offset_ms),
            Carrier::Reply(_) => {}
        });
    }

    pub(crate) fn for_each_carrier(&mut self, mut visit: impl FnMut(Carrier<'_>)) {
        for entry in &mut self.entries {
            match entry {
                BatchEntry::Message(message) => visit_message(message, &mut visit),
                BatchEntry::SingleReply { tail, .. } => {
                    tail.iter_mut().map(Carrier::Reply).for_each(&mut visit)
                }
                BatchEntry::Requests(_) | BatchEntry::Replies { .. } | BatchEntry::Part { .. } => {}
            }
        }
    }
}

fn visit_message(message: &mut Message, visit: &mut impl FnMut(Carrier<'_>)) {
    match message {
        Message::Replication(messages) => {
            for (log, message) in messages {
                let is_appended =
                    *log != LogId::SHARED && matches!(message, ReplicationMessage::Append { .. });
                for change in message.changes_mut() {
                    visit(Carrier::Change { change, is_appended });
                }
            }
        }
        Message::Fetched { item, .. } => item.iter_mut().map(Carrier::Item).for_each(&mut *visit),
        Message::RemoteStep(step) => {
            step.now_ms.iter_mut().map(Carrier::Clock).for_each(&mut *visit)
        }
        // These have no time, or one that only their sender interprets, apart from the operations below.
        Message::Run { .. }
        | Message::Unwatch { .. }
        | Message::Invalidate { .. }
        | Message::StopTracking { .. }
        | Message::LockShards { .. }
        | Message::StepEnded { .. }
        | Message::Finish { .. }
        | Message::Probe { .. }
        | Message::Client { .. }
        | Message::Records { .. }
        | Message::Read { .. }
        | untranslated!()
        | never_sent!() => {}
    }
    for op in operations_of(message).into_iter().flat_map(|batch| &mut batch.ops) {
        if let OpKind::Put(item) = &mut op.kind {
            visit(Carrier::Item(item));
        }
    }
}

fn operations_of(message: &mut Message) -> Option<&mut TransactionBatch> {
    match message {
        Message::Run { batch, .. } | Message::RemoteStep(RemoteStep { batch, .. }) => Some(batch),
        _ => None,
    }
}

/// Validates a request from another node, and finds its command and its slot.
fn validate_request(request: &mut ForwardedRequest, args: &ArgumentBuffer, slots: Slots) -> bool {
    let Some(args) = args.try_get(request.args) else { return false };
    let plain =
        Spec::lookup_valid(args).map(|it| (it, slot_of(it, args, slots).unwrap_or(NO_SLOT)));
    let found = plain.or_else(|| packed_exec::recognise(args));
    (request.spec, request.slot) = found.map_or((None, NO_SLOT), |it| (Some(it.0), it.1));
    true
}

/// Validates a message from another node. Shard addresses are local to a node, so its transaction
/// and client ids are rewritten to the receiver's addresses. Returns whether it is valid.
fn validate_message(message: &mut Message, from: ShardId, to: ShardId) -> bool {
    match message {
        Message::RemoteStep(RemoteStep { transaction, watcher, .. })
        | Message::LockShards(LockShards { transaction, watcher, .. }) => {
            transaction.shard = from;
            *watcher = watcher.map(|watcher| remote_client_id(watcher, from));
        }
        Message::Run { transaction, .. } | Message::Finish { transaction, .. } => {
            transaction.shard = from;
        }
        Message::Unwatch { watcher: client } | Message::StopTracking { client } => {
            *client = remote_client_id(*client, from);
        }
        Message::Invalidate(all) => {
            for invalidation in all {
                if let Invalidation::Read { client: id, .. } = invalidation {
                    *id = local_client_id(*id);
                }
            }
        }
        Message::StepEnded { transaction, .. }
        | Message::Probe { transaction }
        | Message::Fetched { transaction, .. } => transaction.shard = to,
        Message::Replication(all) => return all.iter().all(|(_, message)| message.is_sound()),
        Message::Read(read) => {
            return read.args.is_valid() && validate_caller(&mut read.caller, from);
        }
        Message::Client(it) => it.identity.id = remote_client_id(it.identity.id, from),
        Message::Records(records) => {
            for record in &mut records.others {
                match record {
                    Record::Notable { client, .. } | Record::Denied { client, .. } => {
                        client.id = local_client_id(client.id)
                    }
                    Record::Errors { .. } | Record::Audit(..) | Record::Monitored { .. } => {}
                }
            }
        }
        untranslated!() => {}
        never_sent!() => return false,
    }
    true
}

/// Validates a transaction's operations from another node, and recomputes their slots.
fn validate_transaction_batch(
    batch: &mut TransactionBatch,
    from: ShardId,
    colocation: &Colocation,
) -> bool {
    let TransactionBatch { args, ops, .. } = batch;
    args.is_valid()
        && ops.iter_mut().all(|op| {
            let Some(args) = args.try_get(op.request.args) else { return false };
            let db = op.request.caller.db;
            let slots = colocation.slots(op.request.caller.db);
            let slot = match op.kind {
                OpKind::Run | OpKind::RunUncounted | OpKind::Trial => {
                    Spec::of(args).ok().and_then(|spec| slot_of(spec, args, slots))
                }
                OpKind::Fetch | OpKind::FetchToMove | OpKind::Put(_) | OpKind::Remove => {
                    Some(named_slot(db, args).unwrap_or_else(|| slots.of(args.get(0))))
                }
                OpKind::CheckPrimary(_) => None,
            };
            op.request.slot = slot.unwrap_or(NO_SLOT);
            validate_caller(&mut op.request.caller, from)
        })
}

/// The slot in the third argument of an operation, if it is one of the two that its key can have.
pub(crate) fn named_slot(db: u8, args: Args<'_>) -> Option<Slot> {
    let slot = Slot::new(u16::from_le_bytes(args.try_get(2)?.try_into().ok()?));
    move_of(db, args.get(0), true).filter(|it| [it.0, it.1].contains(&slot)).map(|_| slot)
}

/// The slot by which a request is routed. `None` if it has no key or invalid arguments.
#[inline]
pub(crate) fn slot_of(spec: &Spec, args: Args<'_>, slots: Slots) -> Option<Slot> {
    if let Some(key) = spec.only_key(args) {
        return Some(slots.of(key));
    }
    first_slot(&spec.decode(args).ok()?, slots)
}

/// The slot by which a command on keys is routed.
#[inline]
pub(crate) fn first_slot(command: &Command<'_>, slots: Slots) -> Option<Slot> {
    match command.route() {
        Route::Key(key) => Some(slots.of(key)),
        Route::Keys(keys) => Some(slots.of(keys.key(0))),
        Route::Slot(slot) => Some(slot),
        Route::Connection | Route::AllShards | Route::Transaction => None,
    }
}

/// Remaps a remote client's id, and returns whether its database number is in range.
fn validate_caller(caller: &mut Caller, from: ShardId) -> bool {
    caller.client = remote_client_id(caller.client, from);
    usize::from(caller.db) < DATABASES_MAX
}

/// Maps the id of a remote client into a range that cannot collide with local ids.
pub(crate) fn remote_client_id(client: u64, from: ShardId) -> u64 {
    local_client_id(client) | u64::from(from.number()) << CLIENT_BITS
}

/// The id that a client has on its own node.
pub(crate) fn local_client_id(client: u64) -> u64 {
    client & ((1 << CLIENT_BITS) - 1)
}

/// The address of the shard that has a remote client.
pub(crate) fn address_of_client(client: u64) -> Option<ShardId> {
    (!is_local_client(client)).then_some(ShardId::new((client >> CLIENT_BITS) as u16))
}

/// Whether the id belongs to a client of this node.
pub(crate) fn is_local_client(client: u64) -> bool {
    client >> CLIENT_BITS == 0
}

/// A postcard flavour that appends whole slices to an existing buffer.
struct AppendTo<'a>(&'a mut Vec<u8>);

impl Flavor for AppendTo<'_> {
    type Output = ();
    type PushError = Infallible;
    type FinalizeError = Infallible;

    #[inline]
    fn try_extend(&mut self, data: &[u8]) -> Result<(), Infallible> {
        // Most are short numbers, for which a call of `memcpy` costs more than the copy.
        match *data {
            [a] => self.0.push(a),
            [a, b] => self.0.extend_from_slice(&[a, b]),
            _ => self.0.extend_from_slice(data),
        }
        Ok(())
    }

    #[inline]
    fn try_push(&mut self, data: u8) -> Result<(), Infallible> {
        self.0.push(data);
        Ok(())
    }

    fn finalize(self) -> Result<(), Infallible> {
        Ok(())
    }
}
