//! Builds the plan of a command on several shards: which piece runs where, and how the answers are
//! combined.

use std::collections::BTreeMap;

use velodrome_data::{ItemTransfer, SortState};
use velodrome_protocol::command::BitOp;

use crate::mail::argument_buffer::ArgumentBuffer;
use crate::mail::batch::{
    BatchOp, Caller, NO_SLOT, OpKind, Request, SlotSet, Ticket, TransactionBatch, TransactionId,
};
use crate::transaction::combine::{Combine, Step};
use crate::transaction::evaluation::Wanted;
use crate::transaction::gather::{Member, Scattered};
use crate::transaction::slot_bits::in_order;

/// A key of a command with several rounds, and the shard that holds its slot throughout.
#[derive(Debug)]
pub(crate) struct Place {
    pub(crate) shard: u16,
    pub(crate) slot: u16,
    /// The client, with the key's database.
    pub(crate) caller: Caller,
    pub(crate) key: Vec<u8>,
}

/// What follows a round once its answers have arrived.
#[derive(Debug)]
pub(crate) enum Then {
    /// MSETEX has counted the keys that exist. If they are as many as this, these writes follow.
    SetIf { existing: i64, writes: Planner },
    /// RENAME or COPY has fetched its item and, if it must not overwrite the target, checked that
    /// too.
    Put(Transfer),
    /// RENAME has stored its item under the new key.
    Remove(Transfer),
    /// BITOP has fetched the existing ones of `count` values.
    Join { op: BitOp, count: usize, to: Place },
    /// XREADGROUP has found its groups. Now it reads.
    Read(Planner),
    /// LMOVE, SUNION and their relatives have fetched or looked at their collections.
    Between(Box<Between>),
    /// SORT has fetched its collection, or the values that it needs next.
    Sort(Box<Arranging>),
    /// All slots are held that a script needs to begin.
    Evaluate(Box<Wanted>),
}

/// A SORT on several shards.
#[derive(Debug)]
pub(crate) struct Arranging {
    pub(crate) request: ArgumentBuffer,
    /// The key that it writes, if there is one, and the key that it sorts.
    pub(crate) places: Vec<Place>,
    /// `None` until the collection has arrived.
    pub(crate) sorting: Option<SortState>,
}

/// A command on collections of several shards.
#[derive(Debug)]
pub(crate) struct Between {
    pub(crate) request: ArgumentBuffer,
    /// Its keys.
    pub(crate) places: Vec<Place>,
    /// What takes an element away from the first key once it is at the second.
    pub(crate) taken: Option<Vec<Vec<u8>>>,
}

/// An item that moves or is copied from one key to another.
#[derive(Debug)]
pub(crate) struct Transfer {
    pub(crate) from: Place,
    pub(crate) to: Place,
    /// RENAME: the item is removed from its old key.
    pub(crate) renames: bool,
    pub(crate) reply: Combine,
}

/// One shard's pieces.
#[derive(Debug, Default)]
struct Share {
    slots: Vec<u16>,
    all: bool,
    grows: bool,
    batch: TransactionBatch,
}

#[derive(Debug)]
pub(crate) struct Planner {
    id: TransactionId,
    shares: BTreeMap<u16, Share>,
    steps: Vec<Step>,
    part_count: u32,
}

impl Planner {
    /// An empty plan for the transaction `id`.
    pub(crate) fn new(id: TransactionId) -> Self {
        Self { id, shares: BTreeMap::new(), steps: Vec::new(), part_count: 0 }
    }

    pub(crate) fn id(&self) -> TransactionId {
        self.id
    }

    /// Adds a slot to hold.
    pub(crate) fn touch(&mut self, shard: u16, slot: u16) {
        self.shares.entry(shard).or_default().slots.push(slot);
    }

    /// Makes room for the arguments of a shard's pieces. A buffer that grows is copied again and again.
    pub(crate) fn reserve(&mut self, shard: u16, words: usize, bytes: usize) {
        self.shares.entry(shard).or_default().batch.args.reserve(words, bytes);
    }

    /// Holds all slots of a shard.
    pub(crate) fn touch_all(&mut self, shard: u16) {
        self.shares.entry(shard).or_default().all = true;
    }

    /// Holds what has been added, and lets a script take other slots of the shard as it goes on.
    pub(crate) fn grow(&mut self, shard: u16) {
        self.shares.entry(shard).or_default().grows = true;
    }

    /// The shards that take part.
    pub(crate) fn shards(&self) -> impl Iterator<Item = u16> {
        self.shares.keys().copied()
    }

    /// Lets a shard take part that may only get pieces in later rounds.
    pub(crate) fn join(&mut self, shard: u16) {
        self.shares.entry(shard).or_default();
    }

    /// Adds a piece on one slot.
    pub(crate) fn piece<'a>(
        &mut self,
        shard: u16,
        slot: u16,
        caller: Caller,
        args: impl Iterator<Item = &'a [u8]>,
    ) {
        self.touch(shard, slot);
        self.add(shard, slot, caller, args, OpKind::Run);
    }

    /// Adds a piece that runs a command on one key.
    pub(crate) fn run(&mut self, place: &Place, name: &[u8]) {
        let Place { shard, slot, caller, key } = place;
        self.piece(*shard, *slot, *caller, [name, key].into_iter());
    }

    /// The same for a command that needs more than its key.
    pub(crate) fn run_with(&mut self, place: &Place, name: &[u8], rest: &[&[u8]]) {
        let Place { shard, slot, caller, key } = place;
        let args = [name, key].into_iter().chain(rest.iter().copied());
        self.piece(*shard, *slot, *caller, args);
    }

    /// Adds a piece that fetches the item of a key.
    pub(crate) fn fetch(&mut self, place: &Place) {
        self.carry(place, OpKind::Fetch, None);
    }

    /// Adds a piece that stores an item under a key, for the command of this name.
    pub(crate) fn put(&mut self, place: &Place, item: ItemTransfer, command: &[u8]) {
        self.carry(place, OpKind::Put(item), Some(command));
    }

    /// Adds a piece that removes an item which has got a new name.
    pub(crate) fn remove(&mut self, place: &Place) {
        self.carry(place, OpKind::Remove, Some(b"rename"));
    }

    fn carry(&mut self, place: &Place, deed: OpKind, command: Option<&[u8]>) {
        let Place { shard, slot, caller, key } = place;
        self.touch(*shard, *slot);
        let args = [&key[..]].into_iter().chain(command);
        self.add(*shard, *slot, *caller, args, deed);
    }

    /// Adds a piece that needs no slots, or whose slots have already been added.
    pub(crate) fn piece_on<'a>(
        &mut self,
        shard: u16,
        caller: Caller,
        args: impl Iterator<Item = &'a [u8]>,
    ) {
        self.add(shard, NO_SLOT, caller, args, OpKind::Run);
    }

    /// Adds a piece that fails unless the shard is the primary of exactly these groups, in these epochs.
    pub(crate) fn check_primary(&mut self, shard: u16, caller: Caller, epochs: Vec<(u16, u32)>) {
        self.add(shard, NO_SLOT, caller, [&b""[..]].into_iter(), OpKind::CheckPrimary(epochs));
    }

    /// Adds a piece that reads the values of keys whose slots have already been added; `slot` is that of the first.
    /// Each value is a part.
    pub(crate) fn values<'a>(
        &mut self,
        shard: u16,
        slot: u16,
        caller: Caller,
        keys: impl ExactSizeIterator<Item = &'a [u8]>,
    ) {
        let (first, count) = (self.part_count, keys.len() as u16);
        let batch = &mut self.shares.entry(shard).or_default().batch;
        let args = batch.args.push([&b"MGET"[..]].into_iter().chain(keys));
        let ticket = Ticket::Values { transaction: self.id, first, count };
        let request = Request { ticket, caller, slot, args };
        batch.ops.push(BatchOp { request, kind: OpKind::Run });
        self.part_count += u32::from(count);
    }

    fn add<'a>(
        &mut self,
        shard: u16,
        slot: u16,
        caller: Caller,
        args: impl Iterator<Item = &'a [u8]>,
        deed: OpKind,
    ) {
        let batch = &mut self.shares.entry(shard).or_default().batch;
        let args = batch.args.push(args);
        let ticket = Ticket::TransactionPart { transaction: self.id, part: self.part_count };
        batch.ops.push(BatchOp { request: Request { ticket, caller, slot, args }, kind: deed });
        self.part_count += 1;
    }

    /// Adds a step that combines the answers of the last `count` pieces.
    pub(crate) fn step_of_last(&mut self, count: u32, combine: Combine) {
        self.steps.push(Step::Parts { first: self.part_count - count, count, combine });
    }

    /// Replaces all steps by one that combines the answers of all pieces.
    pub(crate) fn reply(&mut self, combine: Combine) {
        self.steps.clear();
        self.step_of_last(self.part_count, combine);
    }

    pub(crate) fn has_parts(&self) -> bool {
        self.part_count > 0
    }

    /// Adds a step without parts.
    pub(crate) fn step(&mut self, step: Step) {
        self.steps.push(step);
    }

    /// The finished plan. Shards are ascending, and their slots are ascending and without
    /// duplicates.
    pub(crate) fn finish(self) -> Scattered {
        let members = self.shares.into_iter().map(|(shard, share)| {
            let slots = in_order(share.slots);
            let slots = match (share.all, share.grows) {
                (true, _) => SlotSet::All,
                (false, true) => SlotSet::Growing(slots),
                (false, false) => SlotSet::Many(slots),
            };
            Member { shard, slots, batch: share.batch }
        });
        let (steps, part_count, members) = (self.steps, self.part_count, members.collect());
        Scattered { steps, part_count, members, ..Scattered::default() }
    }
}
