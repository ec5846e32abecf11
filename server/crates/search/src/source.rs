//! A shard's keys, as its indexes read them.

use velodrome_commands::ExecContext;
use velodrome_engine::{Effects, Engine, Item};
use velodrome_ids::{Slot, SlotRange};

use crate::document::Document;
use crate::schema::Schema;

/// Lists of keys may exceed the limit of a kept database by 1/N. After a restart, the values in one
/// shard's index may take the memory before another shard has its list.
const KEPT_EXCESS_SHARE: u64 = 4;

/// A shard's keys during one step. They cannot change meanwhile.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    items: &'a dyn Items,
    pub(crate) ctx: &'a ExecContext,
    is_uncommitted: &'a dyn Fn(Slot) -> bool,
    /// There is memory for the indexes to grow, or it can be freed.
    pub(crate) may_grow: bool,
    /// The same for their lists of keys, without which queries fail.
    pub(crate) may_list: bool,
}

/// Why a step cannot go on.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Obstacle {
    /// A transaction may have changed this slot, and has not ended.
    Uncommitted(Slot),
    NoMemory,
}

/// An engine without the type of its consumers, so that this crate is compiled once.
trait Items {
    fn item(&self, slot: Slot, key: &[u8], now_ms: u64) -> Option<Item<'_>>;
    fn list(&self, slot: Slot, from: u64, visit: &mut dyn FnMut(&[u8], u8)) -> Option<u64>;
    fn is_replica(&self, slot: Slot) -> bool;
    fn seed(&self) -> u64;
}

impl<'a> Source<'a> {
    /// The keys of database 0. `is_uncommitted` says which slots must not be read yet.
    pub fn new(
        engine: &'a Engine<impl Effects>,
        ctx: &'a ExecContext,
        is_uncommitted: &'a dyn Fn(Slot) -> bool,
    ) -> Self {
        // During CLIENT PAUSE nothing may be evicted.
        let has_memory = !engine.is_full() && !engine.is_expiry_paused();
        let limit = engine.limits().kept_bytes_max;
        let excess = match engine.kept_databases().contains(0) {
            true => engine.node_kept_charge_bytes().checked_sub(limit),
            false => None,
        };
        let may_list = has_memory && excess < Some(limit / KEPT_EXCESS_SHARE);
        Self {
            items: engine,
            ctx,
            is_uncommitted,
            may_grow: has_memory && excess.is_none(),
            may_list,
        }
    }

    pub(crate) fn check_committed(&self, slot: Slot) -> Result<(), Obstacle> {
        if (self.is_uncommitted)(slot) { Err(Obstacle::Uncommitted(slot)) } else { Ok(()) }
    }

    /// A key's document, unless that has expired.
    pub(crate) fn live(&self, schema: &Schema, slot: Slot, key: &[u8]) -> Option<Item<'a>> {
        self.items.item(slot, key, self.ctx.now_ms).filter(|item| item.tag == schema.tag())
    }

    /// A key's document, expired or not. A primary with an earlier clock may still extend its TTL,
    /// which indexes do not follow.
    pub(crate) fn stored(&self, schema: &Schema, slot: Slot, key: &[u8]) -> Option<Item<'a>> {
        self.items.item(slot, key, 0).filter(|item| item.tag == schema.tag())
    }

    /// Visits some keys of a slot with their type tags, from position `from` on, where 0 is the
    /// start. Returns where to continue.
    pub(crate) fn list(
        &self,
        (slot, from): (Slot, u64),
        visit: &mut dyn FnMut(&[u8], u8),
    ) -> Option<u64> {
        self.items.list(slot, from, visit)
    }

    /// Whether another shard answers for a slot.
    pub(crate) fn is_replica(&self, slot: Slot) -> bool {
        self.items.is_replica(slot)
    }

    /// Decompresses a document if need be.
    pub(crate) fn open(&self, item: Item<'a>) -> Document<'a> {
        Document::of(item, self.items.seed(), self.ctx)
    }
}

impl<E: Effects> Items for Engine<E> {
    fn item(&self, slot: Slot, key: &[u8], now_ms: u64) -> Option<Item<'_>> {
        self.peek(&self.hasher().key(0, slot, key), now_ms)
    }

    fn list(&self, slot: Slot, from: u64, visit: &mut dyn FnMut(&[u8], u8)) -> Option<u64> {
        self.export_range(SlotRange::with_len(slot, 1), from, usize::MAX, 0, &mut |key, item| {
            if key.db == 0 {
                visit(key.bytes, item.tag);
            }
        })
    }

    fn is_replica(&self, slot: Slot) -> bool {
        Engine::is_replica(self, slot)
    }

    fn seed(&self) -> u64 {
        self.collection_seed()
    }
}
