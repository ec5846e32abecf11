//! A filter that a command is changing. Later elements of the command see its earlier ones,
//! although the stored value changes only at the end.

use std::collections::BTreeMap;

use smallvec::SmallVec;
use velodrome_engine::Splices;

use super::filter::{Bit, Filter, Hashes, LAYERS_MAX, Layer};
use crate::Failure;
use crate::types::Pace;

/// About the memory that a changed byte takes here and as a splice.
const CHANGED_BYTE_COST: usize = 24;

#[derive(Debug)]
pub(super) struct Draft<'a> {
    stored: &'a [u8],
    filter: Filter,
    /// The first layer whose header may differ from the stored one.
    first_open: usize,
    /// The bytes that differ from the stored ones, or from the zeros after them.
    changed: BTreeMap<usize, u8>,
    value_len_max: usize,
}

impl<'a> Draft<'a> {
    pub(super) fn of(stored: &'a [u8], value_len_max: usize) -> Self {
        let filter = Filter::read(stored);
        let first_open = filter.layers.len() - 1;
        Self { stored, filter, first_open, changed: BTreeMap::new(), value_len_max }
    }

    /// A new filter with these headers, and no bit set.
    pub(super) fn new(filter: Filter, value_len_max: usize) -> Result<Self, Failure> {
        check_len(filter.value_len(), value_len_max)?;
        Ok(Self { stored: b"", filter, first_open: 0, changed: BTreeMap::new(), value_len_max })
    }

    /// Adds an element unless the filter seems to have it, and returns whether it did.
    pub(super) fn add(&mut self, hashes: Hashes) -> Result<bool, Failure> {
        let (newest, older) = self.filter.layers.split_last().expect("a filter has a layer");
        let mut missing = self.missing_bits(newest, hashes);
        let has = |layer: &Layer| layer.bits_of(hashes, self.stored).all(|bit| self.is_set(bit));
        if missing.is_empty() || older.iter().any(has) {
            return Ok(false);
        }
        if newest.elements >= newest.capacity {
            let next = self.next_layer(newest)?;
            missing = self.missing_bits(&next, hashes);
            self.filter.layers.push(next);
        }
        for Bit { offset, mask } in missing {
            let stored = self.stored_byte(offset);
            *self.changed.entry(offset).or_insert(stored) |= mask;
        }
        self.filter.layers.last_mut().expect("a filter has a layer").elements += 1;
        self.filter.elements = self.filter.elements.saturating_add(1);
        Ok(true)
    }

    pub(super) fn layer_count(&self) -> usize {
        self.filter.layers.len()
    }

    /// The memory that its changes take.
    pub(super) fn memory_bytes(&self) -> usize {
        self.changed.len() * CHANGED_BYTE_COST
    }

    pub(super) async fn into_splices(self) -> Splices {
        let (mut splices, mut pace) = (Splices::default(), Pace::default());
        splices.append_zeros(self.filter.value_len() - self.stored.len());
        self.push_header(0, &self.filter.header(), &mut splices);
        let mut changed = self.changed.iter().peekable();
        for layer in &self.filter.layers[self.first_open..] {
            self.push_header(layer.offset, &layer.header(), &mut splices);
            let end = layer.bytes().end;
            while let Some((&offset, &byte)) = changed.next_if(|(offset, _)| **offset < end) {
                splices.push(offset..offset + 1, &[byte]);
                pace.advance(CHANGED_BYTE_COST).await;
            }
        }
        splices
    }

    fn next_layer(&self, full: &Layer) -> Result<Layer, Failure> {
        if !self.filter.is_scaling() {
            return Err("ERR non scaling filter is full".into());
        }
        let error = full.error / 2.0;
        if error == 0.0 || self.layer_count() == LAYERS_MAX {
            return Err("ERR the filter has too many layers: use a larger EXPANSION".into());
        }
        let capacity = full.capacity.saturating_mul(self.filter.expansion.into());
        let layer = Layer::new(self.filter.value_len(), capacity, error);
        check_len(layer.bytes().end, self.value_len_max).map(|()| layer)
    }

    fn missing_bits(&self, layer: &Layer, hashes: Hashes) -> SmallVec<[Bit; 16]> {
        layer.bits_of(hashes, self.stored).filter(|bit| !self.is_set(*bit)).collect()
    }

    fn is_set(&self, Bit { offset, mask }: Bit) -> bool {
        self.stored_byte(offset) & mask != 0
            || self.changed.get(&offset).is_some_and(|byte| byte & mask != 0)
    }

    fn stored_byte(&self, offset: usize) -> u8 {
        self.stored.get(offset).copied().unwrap_or(0)
    }

    /// Pushes the part of a header that has changed, which is usually one byte of a counter.
    fn push_header(&self, offset: usize, header: &[u8], splices: &mut Splices) {
        let Some(stored) = self.stored.get(offset..offset + header.len()) else {
            return splices.push(offset..offset + header.len(), header);
        };
        let differs = |(old, new): (&u8, &u8)| old != new;
        if let Some(first) = stored.iter().zip(header).position(differs) {
            let last = stored.iter().zip(header).rposition(differs).unwrap_or(first);
            splices.push(offset + first..offset + last + 1, &header[first..=last]);
        }
    }
}

fn check_len(len: usize, len_max: usize) -> Result<(), Failure> {
    if len > len_max {
        let text = format!(
            "ERR the filter would take {len} bytes, but value-len-max is {len_max}: raise that, \
             or use a lower capacity or a higher error rate"
        );
        return Err(text.into());
    }
    Ok(())
}
