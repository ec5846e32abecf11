//! Applies splices to packed values.
//!
//! Like a patch, splices change a value in place if they can, and the effect has only them. That
//! includes a new value, so that its zeros are neither written nor logged. The result is never
//! compressed, because the next splice would have to decompress it.

use std::sync::Arc;

use crate::dataset::new_item::{NewItem, Source};
use crate::effect::splice_list::SpliceList;
use crate::effect::{Cause, Change, Effects};
use crate::engine::Engine;
use crate::error::EngineError;
use crate::item::ValueRef;
use crate::key::Key;
use crate::memory::{Address, LargeValue, Meta};
use crate::tag::is_packed_tag;
use crate::version::Version;

/// Splices of one item.
#[derive(Clone, Copy, Debug)]
struct SpliceWrite<'a> {
    key: &'a Key<'a>,
    splices: SpliceList<'a>,
    /// The value's length before and after, and the most that it has in between.
    old_len: usize,
    len: usize,
    buffer_len: usize,
    meta: Meta,
    /// The version that the originating engine assigned, if they are replayed.
    source_version: Option<Version>,
}

impl<E: Effects> Engine<E> {
    /// Splices the packed value of a key, which has this tag or is missing. A missing one counts
    /// as empty, and gets no TTL.
    ///
    /// # Errors
    /// Those of `set`. Nothing has changed then.
    ///
    /// # Panics
    /// If the splices do not fit the key's value.
    pub fn splice(
        &mut self,
        key: &Key<'_>,
        tag: u8,
        splices: SpliceList<'_>,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let found = self.find_live(key, now_ms);
        let write = self.plan_splices(key, found, (tag, splices), None);
        self.write_splices(&write.expect("the splices are for this value"), found, now_ms)
    }

    /// Replays splices that turned the version `before` into `version`, if the key has the former.
    pub(crate) fn replay_splices(
        &mut self,
        key: &Key<'_>,
        (before, version): (Option<Version>, Version),
        splices: (u8, SpliceList<'_>),
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let mut found = self.dataset.find(key);
        let current = found.map(|at| self.dataset.segments.record(at).version());
        match (before, found) {
            // The log does not record that an item has expired.
            (None, Some(at)) if current < Some(version) => {
                self.remove(key.hash(), at, Cause::Deleted, Some(version));
                found = None;
            }
            _ if before != current => return Ok(()),
            _ => {}
        }
        match self.plan_splices(key, found, splices, Some(version)) {
            Some(write) => self.write_splices(&write, found, now_ms),
            None => Ok(()),
        }
    }

    /// `None` if the splices do not fit the item.
    #[inline(always)]
    fn plan_splices<'a>(
        &self,
        key: &'a Key<'a>,
        found: Option<Address>,
        (tag, splices): (u8, SpliceList<'a>),
        source_version: Option<Version>,
    ) -> Option<SpliceWrite<'a>> {
        let (old_len, meta) = match found {
            Some(at) => {
                (self.dataset.item(at).value.len(), self.dataset.segments.record(at).meta())
            }
            None => (0, Meta { tag, ..Meta::default() }),
        };
        let len = splices.len_after(old_len).filter(|_| meta.tag == tag && is_packed_tag(tag))?;
        let buffer_len = len.max(old_len + splices.zeros());
        Some(SpliceWrite { key, splices, old_len, len, buffer_len, meta, source_version })
    }

    fn write_splices(
        &mut self,
        write: &SpliceWrite<'_>,
        found: Option<Address>,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let SpliceWrite { key, splices, old_len, len, buffer_len, .. } = *write;
        self.admit_patch(key, len, splices.growth())?;
        if len > old_len {
            self.check_kept(key.physical_db, (len - old_len) as u64, write.source_version)?;
        }
        match found.map(|at| (at, self.dataset.item(at).value)) {
            Some((at, ValueRef::Large(_))) if len == old_len && buffer_len == len => {
                let number = self.dataset.segments.record(at).large_number().expect("it is large");
                splices.write_to(self.dataset.large.grow_unshared(number, len)?, old_len);
                self.finish_splices(write, at, now_ms);
                Ok(())
            }
            // A value that shrinks much gets a smaller mapping.
            Some((_, ValueRef::Large(value))) if 2 * len > value.mapped_len() => {
                self.splice_large(write, Arc::clone(value), now_ms)
            }
            Some((at, ValueRef::Inline(_))) if len == old_len && buffer_len == len => {
                splices.write_to(self.dataset.segments.record_mut(at).value_mut(), old_len);
                self.finish_splices(write, at, now_ms);
                Ok(())
            }
            old if len > self.inline_len_max() => {
                let old = old.map(|(_, value)| value.as_bytes()).unwrap_or_default();
                let value = spliced_copy(&old, write)?;
                self.replace_spliced(write, found.is_some(), value, now_ms)
            }
            old => {
                let mut value = old.map(|it| it.1.as_bytes().into_owned()).unwrap_or_default();
                splices.apply(&mut value);
                self.replace_spliced(write, found.is_some(), Source::Inline(&value), now_ms)
            }
        }
    }

    /// Splices a value in its own mapping: in place, or in a copy if something else shares it.
    fn splice_large(
        &mut self,
        write: &SpliceWrite<'_>,
        value: Arc<LargeValue>,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let SpliceWrite { key, splices, old_len, len, buffer_len, meta, source_version } = *write;
        let Some((at, number)) = self.reserve_large(key, &value, buffer_len, now_ms)? else {
            let item = NewItem { key, found: None, value: spliced_copy(&value, write)?, meta };
            return self.write_item(item, source_version, now_ms).map(drop);
        };
        drop(value);
        splices.write_to(self.dataset.large.grow_unshared(number, buffer_len)?, old_len);
        if len != old_len || len != buffer_len {
            self.dataset.large.truncate(number, len);
            self.report_large(key, at, number);
        }
        self.finish_splices(write, at, now_ms);
        Ok(())
    }

    /// Gives the key a new record with the spliced value.
    fn replace_spliced(
        &mut self,
        write: &SpliceWrite<'_>,
        existed: bool,
        value: Source<'_>,
        now_ms: u64,
    ) -> Result<(), EngineError> {
        let SpliceWrite { key, meta, source_version, .. } = *write;
        let item = NewItem { key, found: None, value, meta };
        if !existed {
            self.reserve_item(now_ms)?;
        }
        self.reserve(item.shape(false).len(), item.value.mapped_len() as u64, now_ms)?;
        // Reserving memory may have moved or evicted the record.
        match self.dataset.find(key) {
            None if existed => return self.write_item(item, source_version, now_ms).map(drop),
            None => {
                let access = self.policy.initial_access(self.dataset.index.items());
                self.write_record::<false>(&item, None, Version::default(), None, access);
            }
            Some(at) => {
                let record = self.dataset.segments.record(at);
                let shape = record.shape();
                let version = record.version();
                let expiry = record.scheduled_expiry();
                let before = Some((at, shape));
                self.write_record::<false>(&item, before, version, expiry, shape.access());
            }
        }
        let at = self.dataset.find(key).expect("it was just written");
        self.finish_splices(write, at, now_ms);
        Ok(())
    }

    fn finish_splices(&mut self, write: &SpliceWrite<'_>, at: Address, now_ms: u64) {
        let SpliceWrite { key, splices, len, meta, source_version, .. } = *write;
        let change = |before: Version| {
            // A new record has no version yet.
            let before = (before != Version::default()).then_some(before);
            let is_shorter = splices.encoded_len() + size_of::<Version>() < len;
            is_shorter.then_some(Change::Spliced { key: key.bytes, before, tag: meta.tag, splices })
        };
        self.finish_in_place(key, (at, meta), source_version, change, now_ms);
    }
}

/// The spliced value in a mapping of its own.
fn spliced_copy(old: &[u8], write: &SpliceWrite<'_>) -> Result<Source<'static>, EngineError> {
    let mut value = LargeValue::copied(old, write.buffer_len)?;
    value.grow(write.buffer_len)?;
    write.splices.write_to(value.bytes_mut(), write.old_len);
    value.truncate(write.len);
    if write.len < write.buffer_len {
        value.shrink_to_len()?;
    }
    Ok(Source::Large(Arc::new(value)))
}
