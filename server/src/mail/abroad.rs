//! Wire encoding of message batches for shards on other nodes.
//!
//! The sender may run another release, and its bytes may be corrupt. A batch is therefore validated
//! as a whole on arrival and then handled like one from a local shard. A command that this release
//! lacks does not invalidate the batch: it gets an error reply when it is executed.

use postcard::ser_flavors::Flavor;
use velodrome_engine::DATABASES_MAX;
use velodrome_protocol::command::{Route, Spec};
use velodrome_protocol::resp::Args;

use crate::mail::copies::Change;
use crate::mail::parcel::{Batch, Caller, Deed, Enter, Item, NO_SLOT, Note, Parcel};
use crate::tracking::Stale;

/// The low bits of a client id. The bits above them are 0 for local clients and contain the
/// sender's address for remote ones.
const CLIENT_BITS: u32 = 48;

impl Parcel {
    /// Appends the encoded batch to `out`.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        postcard::serialize_with_flavor(self, Appended(out))
            .expect("remote batches contain no process-local data");
    }

    /// Decodes a batch that the remote shard at address `from` sent to local shard `to`. Returns
    /// `None` if it is malformed.
    pub(crate) fn read(bytes: &[u8], from: u16, to: u16) -> Option<Self> {
        let mut parcel: Self = postcard::from_bytes(bytes).ok()?;
        parcel.settle(from, to).then_some(parcel)
    }

    /// Checks every invariant that the receiver relies on, and restores the fields that are not
    /// transmitted. Returns whether the batch is valid.
    fn settle(&mut self, from: u16, to: u16) -> bool {
        let (mut requests, mut answers, mut answered) = (0, 0, 0);
        let mut sound = self.args.is_sound();
        for item in &mut self.items {
            let start = answered;
            let mut follows = |end: u32| {
                let ordered = answered <= end && end as usize <= self.replies.len();
                answered = end;
                ordered
            };
            sound = sound
                && match item {
                    Item::Requests(run) => {
                        requests += run.count as usize;
                        run.count > 0 && settle_caller(&mut run.caller, from)
                    }
                    Item::Answers { count, .. } => {
                        let own = self.answers.iter().skip(answers).take(*count as usize);
                        answers += *count as usize;
                        own.map(|answer| answer.end).all(&mut follows)
                    }
                    Item::Answer { end, tail, .. } => {
                        let after = tail.as_ref().map_or(0, |tail| u32::from(tail.after));
                        follows(*end) && end.abs_diff(start) >= after
                    }
                    Item::Note(note) => settle_note(note, from, to),
                };
        }
        let counted = requests == self.requests.len() && answers == self.answers.len();
        let args = &self.args;
        sound
            && counted
            && self.requests.iter_mut().all(|request| {
                let Some(args) = args.try_get(request.args) else { return false };
                request.spec = Spec::of(args).ok();
                request.slot = request.spec.and_then(|spec| slot_of(spec, args)).unwrap_or(NO_SLOT);
                true
            })
    }
}

impl Parcel {
    /// Removes and returns the sender's clock reading, if the batch starts with one.
    pub(crate) fn take_clock(&mut self) -> Option<u64> {
        let Some(Item::Note(note)) = self.items.front() else { return None };
        let Note::Clock { now_ms } = **note else { return None };
        self.items.pop_front();
        Some(now_ms)
    }

    /// All replicated changes in the batch.
    pub(crate) fn changes_mut(&mut self) -> impl Iterator<Item = &mut Change> {
        let mails = self.items.iter_mut().filter_map(|item| match item {
            Item::Note(note) => match &mut **note {
                Note::Copies(mail) => Some(mail),
                _ => None,
            },
            _ => None,
        });
        mails.flatten().flat_map(|(_, message)| message.changes_mut())
    }

    /// Translates all expiry times to the clock of a node that is `offset_ms` ahead.
    pub(crate) fn shift_deadlines(&mut self, by_ms: i64) {
        self.changes_mut().for_each(|change| change.shift_deadline(by_ms));
        for item in &mut self.items {
            let Item::Note(note) = item else { continue };
            match &mut **note {
                Note::Fetched { item: Some(carried), .. } => carried.shift_deadline(by_ms),
                Note::Enter(Enter { batch: Some(batch), .. }) | Note::Run { batch, .. } => {
                    for piece in &mut batch.pieces {
                        if let Deed::Put(carried) = &mut piece.deed {
                            carried.shift_deadline(by_ms);
                        }
                    }
                }
                _ => {}
            }
        }
    }
}

/// Shard addresses are local to a node, so transaction and client ids are rewritten to the
/// receiver's addresses. Returns whether the message is valid.
fn settle_note(note: &mut Note, from: u16, to: u16) -> bool {
    match note {
        Note::Enter(enter) => {
            enter.transaction.shard = from;
            enter.watcher = enter.watcher.map(|watcher| client_of(watcher, from));
            enter.batch.as_mut().is_none_or(|batch| settle_batch(batch, from))
        }
        Note::Run { transaction, batch, .. } => {
            transaction.shard = from;
            settle_batch(batch, from)
        }
        Note::Leave { transaction, .. } => {
            transaction.shard = from;
            true
        }
        Note::Unwatch { watcher } => {
            *watcher = client_of(*watcher, from);
            true
        }
        Note::Unread { client } => {
            *client = client_of(*client, from);
            true
        }
        Note::Stale(all) => {
            for stale in all {
                if let Stale::Read { client: id, .. } | Stale::Prefixed { by: id, .. } = stale {
                    *id &= (1 << CLIENT_BITS) - 1;
                }
            }
            true
        }
        Note::Entered { transaction, .. }
        | Note::Crowded { transaction }
        | Note::Fetched { transaction, .. } => {
            transaction.shard = to;
            true
        }
        Note::Copies(mail) => mail.iter().all(|(_, message)| message.is_sound()),
        _ => true,
    }
}

fn settle_batch(batch: &mut Batch, from: u16) -> bool {
    let Batch { args, pieces, .. } = batch;
    args.is_sound()
        && pieces.iter_mut().all(|piece| {
            let Some(args) = args.try_get(piece.request.args) else { return false };
            let slot = match piece.deed {
                Deed::Run => Spec::of(args).ok().and_then(|spec| slot_of(spec, args)),
                Deed::Fetch | Deed::Put(_) | Deed::Remove => {
                    Some(velodrome_ring::slot(args.get(0)))
                }
                Deed::CheckPrimary(_) => None,
            };
            piece.request.slot = slot.unwrap_or(NO_SLOT);
            settle_caller(&mut piece.request.caller, from)
        })
}

/// The slot by which the sender routed a request. `None` if it has no key or invalid arguments.
#[inline]
fn slot_of(spec: &Spec, args: Args<'_>) -> Option<u16> {
    if let Some(key) = spec.only_key(args) {
        return Some(velodrome_ring::slot(key));
    }
    match spec.decode(args).ok()?.route() {
        Route::Key(key) => Some(velodrome_ring::slot(key)),
        Route::Keys(keys) => Some(velodrome_ring::slot(keys.key(0))),
        Route::Slot(slot) => Some(slot),
        Route::Connection | Route::AllShards | Route::Transaction => None,
    }
}

fn settle_caller(caller: &mut Caller, from: u16) -> bool {
    caller.client = client_of(caller.client, from);
    usize::from(caller.db) < DATABASES_MAX
}

/// Maps the id of a remote client into a range that cannot collide with local ids.
fn client_of(client: u64, from: u16) -> u64 {
    client & ((1 << CLIENT_BITS) - 1) | u64::from(from) << CLIENT_BITS
}

/// Whether the id belongs to a client of this node.
pub(crate) fn is_own_client(client: u64) -> bool {
    client >> CLIENT_BITS == 0
}

/// A postcard flavour that appends whole slices to an existing buffer.
struct Appended<'a>(&'a mut Vec<u8>);

impl Flavor for Appended<'_> {
    type Output = ();

    #[inline]
    fn try_extend(&mut self, data: &[u8]) -> postcard::Result<()> {
        self.0.extend_from_slice(data);
        Ok(())
    }

    #[inline]
    fn try_push(&mut self, data: u8) -> postcard::Result<()> {
        self.0.push(data);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}
