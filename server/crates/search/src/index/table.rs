//! One index on one shard.
//!
//! Once it has caught up, every key that it covers has a number, and each document either is dirty
//! or has the values of its last committed change. A document keeps its number while its key exists,
//! so a scan by numbers meets it exactly once.

use std::collections::BTreeSet;
use std::sync::Arc;

use velodrome_engine::SLOT_COUNT;
use velodrome_ids::Slot;

use super::column::Column;
use super::pages::Pages;
use super::postings::Postings;
use super::{Contents, Number, allocated};
use crate::document::Document;
use crate::limits::{CLAUSE_NS, LOOKUP_NS};
use crate::schema::Schema;
use crate::source::{Obstacle, Source};
use crate::work::{Task, Work};

/// The memory of a number in a set whose nodes are half full.
const SET_ENTRY_BYTES: usize = 12;

#[derive(Debug)]
pub(crate) struct Index {
    schema: Arc<Schema>,
    entries: Pages<Entry>,
    /// One more than the highest number that is in use or in `free`.
    len: Number,
    free: BTreeSet<Number>,
    keys: Postings,
    key_bytes: usize,
    columns: Vec<Column>,
    dirty: BTreeSet<Number>,
    /// Where maintenance looks for a dirty document first, so that none starves.
    next_dirty: Number,
    /// A dirty document that maintenance reads in several steps. A change of its key ends that.
    reading: Option<(Number, Task<Contents>)>,
    /// The slot and the position from which existing keys have yet to be listed.
    unlisted: Option<(Slot, u64)>,
    flush: Option<Flush>,
}

#[derive(Debug, Default)]
pub(crate) struct Entry {
    pub(crate) key: Box<[u8]>,
    pub(crate) slot: Slot,
    pub(crate) state: State,
    /// When a field of its hash expires, in Unix milliseconds. That has no effect until later.
    stale_at_ms: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum State {
    /// No document has this number.
    #[default]
    Free,
    /// Its key has changed, or may be gone. It has no values.
    Dirty,
    Indexed,
    /// This field does not parse, so no query finds the document.
    Rejected {
        field: u8,
    },
}

/// Slots that were flushed, and whose documents from number `next` on have yet to be checked.
#[derive(Debug)]
struct Flush {
    slots: Vec<bool>,
    next: Number,
}

impl Index {
    pub(super) fn new(schema: Schema, seed: u64) -> Self {
        Self {
            columns: schema.fields.iter().map(|field| Column::new(field.kind, seed)).collect(),
            schema: schema.into(),
            entries: Pages::default(),
            len: 0,
            free: BTreeSet::new(),
            keys: Postings::new(seed),
            key_bytes: 0,
            dirty: BTreeSet::new(),
            next_dirty: 0,
            reading: None,
            unlisted: Some((Slot::FIRST, 0)),
            flush: None,
        }
    }

    pub(crate) fn schema(&self) -> &Arc<Schema> {
        &self.schema
    }

    /// All numbers are below this one.
    #[inline]
    pub(crate) fn len(&self) -> Number {
        self.len
    }

    #[inline]
    pub(crate) fn entry(&self, number: Number) -> &Entry {
        &self.entries[number]
    }

    #[inline]
    pub(crate) fn column(&self, field: usize) -> &Column {
        &self.columns[field]
    }

    /// The first dirty document from this number on.
    pub(crate) fn first_dirty(&self, from: Number) -> Option<Number> {
        self.dirty.range(from..).next().copied()
    }

    pub(crate) fn bytes(&self) -> usize {
        let sets = (self.free.len() + self.dirty.len()) * SET_ENTRY_BYTES + self.keys.bytes();
        let columns: usize = self.columns.iter().map(Column::bytes).sum();
        self.entries.bytes() + self.key_bytes + sets + columns
    }

    pub(super) fn find(&self, slot: Slot, key: &[u8]) -> Option<Number> {
        // While its database is being colocated, a key is in two slots.
        let is_match = |entry: &Entry| entry.slot == slot && *entry.key == *key;
        self.keys.candidates(key, 0).find(|number| is_match(&self.entries[*number]))
    }

    /// Adds a dirty document for a key that has none.
    pub(super) fn insert(&mut self, slot: Slot, key: &[u8]) {
        let number = self.free.pop_first().unwrap_or_else(|| {
            self.resize(self.len + 1);
            self.len - 1
        });
        self.entries[number] = Entry { key: key.into(), slot, state: State::Dirty, stale_at_ms: 0 };
        self.keys.insert(key, number);
        self.key_bytes += allocated(key.len());
        self.dirty.insert(number);
    }

    pub(crate) fn mark_dirty(&mut self, number: Number) {
        self.reading.take_if(|it| it.0 == number);
        if std::mem::replace(&mut self.entries[number].state, State::Dirty) != State::Dirty {
            self.columns.iter_mut().for_each(|column| column.clear(number));
            self.dirty.insert(number);
        }
    }

    pub(super) fn remove(&mut self, number: Number) {
        self.reading.take_if(|it| it.0 == number);
        let Entry { key, state, .. } = std::mem::take(&mut self.entries[number]);
        match state {
            State::Free => unreachable!("a document is removed once"),
            State::Dirty => _ = self.dirty.remove(&number),
            _ => self.columns.iter_mut().for_each(|column| column.clear(number)),
        }
        self.keys.remove(&key, number);
        self.key_bytes -= allocated(key.len());
        self.free.insert(number);
    }

    /// Notes that all keys of a slot were removed.
    pub(super) fn flush(&mut self, slot: Slot) {
        let flush =
            self.flush.get_or_insert_with(|| Flush { slots: vec![false; SLOT_COUNT], next: 0 });
        (flush.slots[slot.index()], flush.next) = (true, 0);
    }

    /// Notes that all keys were replaced.
    pub(super) fn rebuild(&mut self) {
        self.flush = Some(Flush { slots: vec![true; SLOT_COUNT], next: 0 });
        self.unlisted = Some((Slot::FIRST, 0));
    }

    pub(super) fn has_work(&self) -> bool {
        !self.dirty.is_empty()
            || self.unlisted.is_some()
            || self.flush.is_some()
            || self.ends_free()
    }

    /// Works until the step is over, or until it meets an obstacle. A query will wait for that.
    pub(super) fn maintain(&mut self, source: &Source<'_>, work: &mut Work) {
        while !work.is_used_up() && self.ends_free() {
            self.free_last(work);
        }
        if self.catch_up(source, work).is_err() || !source.may_grow {
            self.reading = None;
            return;
        }
        while !work.is_used_up() {
            if let Some((number, task)) = &mut self.reading {
                if let (number, Some(contents)) = (*number, task.resume(work)) {
                    self.store(number, contents);
                }
                continue;
            }
            let Some(number) = self.first_dirty(self.next_dirty).or_else(|| self.first_dirty(0))
            else {
                return;
            };
            self.next_dirty = number + 1;
            let Ok(long) = self.refresh(number, source, work) else { return };
            self.reading = long.map(|document| (number, self.read_in_steps(document)));
        }
    }

    /// Follows flushes, and lists the keys that are older than the index. Returns whether that is
    /// complete; if not, the step is over.
    pub(crate) fn catch_up(
        &mut self,
        source: &Source<'_>,
        work: &mut Work,
    ) -> Result<bool, Obstacle> {
        if let Some(flush) = self.flush.take() {
            self.flush = self.check_flushed(flush, source, work);
        }
        while !work.is_used_up()
            && let Some(from) = self.unlisted
        {
            self.unlisted = self.list(from, source, work)?;
        }
        Ok(self.flush.is_none() && self.unlisted.is_none())
    }

    /// Whether a document must be refreshed before its values are used.
    #[inline]
    pub(crate) fn is_stale(&self, number: Number, wall_ms: u64) -> bool {
        let Entry { state, stale_at_ms, .. } = self.entries[number];
        state != State::Free && (state == State::Dirty || stale_at_ms <= wall_ms)
    }

    /// Reads a document's current values, or removes it if its key is gone. If that is too much for one
    /// step, the document stays dirty and is returned.
    pub(crate) fn refresh<'a>(
        &mut self,
        number: Number,
        source: &Source<'a>,
        work: &mut Work,
    ) -> Result<Option<Document<'a>>, Obstacle> {
        let Entry { key, slot, state, .. } = &self.entries[number];
        source.check_committed(*slot)?;
        work.add(2 * LOOKUP_NS);
        let Some(item) = source.stored(&self.schema, *slot, key) else {
            self.remove(number);
            return Ok(None);
        };
        let document = source.open(item);
        let read = async |work: &mut Work| Contents::read(&self.schema, &document, work).await;
        if let Some(contents) = work.at_once(read) {
            self.store(number, contents);
            return Ok(None);
        }
        // Queries must not keep maintenance from finishing it.
        if *state != State::Dirty {
            self.mark_dirty(number);
        }
        Ok(Some(document))
    }

    /// Reads a snapshot of a document that [`Index::refresh`] has returned.
    pub(crate) fn read_in_steps(&self, document: Document<'_>) -> Task<Contents> {
        let (schema, document) = (Arc::clone(&self.schema), document.into_owned());
        Task::new(document.copied_len(), async move {
            let mut work = Work::default();
            (Contents::read(&schema, &document, &mut work).await, work)
        })
    }

    /// Gives up the highest number, with its document if it has one. False if there is none.
    pub(super) fn free_last(&mut self, work: &mut Work) -> bool {
        let Some(last) = self.len.checked_sub(1) else { return false };
        if self.entries[last].state != State::Free {
            work.add(self.columns.len() * LOOKUP_NS);
            self.remove(last);
        }
        work.add(LOOKUP_NS);
        self.free.remove(&last);
        self.resize(last);
        true
    }

    fn store(&mut self, number: Number, Contents { state, fields, stale_at_ms }: Contents) {
        self.mark_dirty(number);
        self.dirty.remove(&number);
        self.columns.iter_mut().zip(fields).for_each(|(column, field)| column.fill(number, field));
        let entry = &mut self.entries[number];
        (entry.state, entry.stale_at_ms) = (state, stale_at_ms);
    }

    fn ends_free(&self) -> bool {
        self.len > 0 && self.entries[self.len - 1].state == State::Free
    }

    fn resize(&mut self, len: Number) {
        self.len = len;
        self.entries.resize(len);
        self.columns.iter_mut().for_each(|column| column.resize(len));
    }

    /// Removes the documents of flushed slots, unless their keys exist again. Returns what is left.
    fn check_flushed(
        &mut self,
        mut flush: Flush,
        source: &Source<'_>,
        work: &mut Work,
    ) -> Option<Flush> {
        while flush.next < self.len {
            if work.is_used_up() {
                return Some(flush);
            }
            let Entry { key, slot, state, .. } = &self.entries[flush.next];
            work.add(CLAUSE_NS);
            if *state != State::Free && flush.slots[slot.index()] {
                work.add((2 + self.columns.len()) * LOOKUP_NS);
                let is_committed = source.check_committed(*slot).is_ok();
                match is_committed && source.stored(&self.schema, *slot, key).is_none() {
                    true => self.remove(flush.next),
                    false => self.mark_dirty(flush.next),
                }
            }
            flush.next += 1;
        }
        None
    }

    /// Adds some existing keys of a slot as dirty documents. Returns where to continue.
    fn list(
        &mut self,
        (slot, from): (Slot, u64),
        source: &Source<'_>,
        work: &mut Work,
    ) -> Result<Option<(Slot, u64)>, Obstacle> {
        source.check_committed(slot)?;
        let mut outcome = Ok(());
        work.add(CLAUSE_NS);
        let next = source.list((slot, from), &mut |key, tag| {
            work.add(LOOKUP_NS);
            if tag == self.schema.tag() && self.schema.covers(key) && self.find(slot, key).is_none()
            {
                match source.may_list {
                    true => self.insert(slot, key),
                    false => outcome = Err(Obstacle::NoMemory),
                }
            }
        });
        let next_slot = (slot < Slot::LAST).then_some((slot.next(), 0));
        outcome.map(|()| next.map(|position| (slot, position)).or(next_slot))
    }
}

impl Entry {
    pub(crate) fn has_expiring_fields(&self) -> bool {
        self.stale_at_ms != u64::MAX
    }
}
