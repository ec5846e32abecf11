//! A filter that a command is changing. Later elements of the command see its earlier ones,
//! although the stored value changes only at the end.

use std::collections::BTreeSet;
use std::mem::take;

use velodrome_engine::Splices;

use super::filter::{Bit, Bits, Filter, Hashes, LAYERS_MAX, Layer};
use crate::Failure;
use crate::types::Pace;

/// About the memory that a changed bit takes here and as a splice.
const CHANGED_BIT_COST: usize = 24;

#[derive(Debug)]
pub(super) struct Draft<'a> {
    stored: &'a [u8],
    filter: Filter,
    /// The first layer whose header may differ from the stored one.
    first_open: usize,
    /// The bits that the command has set. Those of its latest element are apart and sorted, so that
    /// `BF.ADD` builds no tree.
    earlier: BTreeSet<Bit>,
    latest: Bits,
    value_len_max: usize,
}

impl<'a> Draft<'a> {
    #[inline]
    pub(super) fn of(stored: &'a [u8], value_len_max: usize) -> Self {
        let filter = Filter::read(stored);
        let first_open = filter.layers.len() - 1;
        Self {
            stored,
            filter,
            first_open,
            earlier: BTreeSet::new(),
            latest: Bits::new(),
            value_len_max,
        }
    }

    /// A new filter with these headers, and no bit set.
    pub(super) fn new(filter: Filter, value_len_max: usize) -> Result<Self, Failure> {
        check_len(filter.value_len(), value_len_max)?;
        Ok(Self {
            stored: b"",
            filter,
            first_open: 0,
            earlier: BTreeSet::new(),
            latest: Bits::new(),
            value_len_max,
        })
    }

    /// Adds an element unless the filter seems to have it, and returns whether it did.
    pub(super) fn add(&mut self, hashes: Hashes) -> Result<bool, Failure> {
        self.earlier.extend(self.latest.drain(..));
        let (newest, older) = self.filter.layers.split_last().expect("a filter has a layer");
        let mut missing = self.missing_bits(newest, hashes);
        let has =
            |layer: &Layer| layer.bits_of(hashes, self.stored).iter().all(|bit| self.is_set(*bit));
        if missing.is_empty() || older.iter().any(has) {
            return Ok(false);
        }
        if newest.elements >= newest.capacity {
            let next = self.next_layer(newest)?;
            missing = self.missing_bits(&next, hashes);
            self.filter.layers.push(next);
        }
        self.latest = missing;
        self.filter.layers.last_mut().expect("a filter has a layer").elements += 1;
        self.filter.elements = self.filter.elements.saturating_add(1);
        Ok(true)
    }

    pub(super) fn layer_count(&self) -> usize {
        self.filter.layers.len()
    }

    /// The memory that its changes take.
    pub(super) fn memory_bytes(&self) -> usize {
        self.earlier.len() * CHANGED_BIT_COST
    }

    pub(super) async fn take_splices(&mut self) -> Splices {
        if !self.earlier.is_empty() {
            self.earlier.extend(self.latest.drain(..));
        }
        let (mut splices, mut pace) = (Splices::default(), Pace::default());
        splices.append_zeros(self.filter.value_len() - self.stored.len());
        self.push_header(0, &self.filter.header(), &mut splices);
        let mut changed =
            take(&mut self.earlier).into_iter().chain(take(&mut self.latest)).peekable();
        for layer in &self.filter.layers[self.first_open..] {
            self.push_header(layer.offset, &layer.header(), &mut splices);
            let end = layer.bytes().end;
            while let Some(bit) = changed.next_if(|bit| bit.offset() < end) {
                let offset = bit.offset();
                let mut byte = self.stored_byte(offset) | bit.mask();
                while let Some(neighbour) = changed.next_if(|bit| bit.offset() == offset) {
                    byte |= neighbour.mask();
                }
                splices.push(offset..offset + 1, &[byte]);
                pace.advance(CHANGED_BIT_COST).await;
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

    fn missing_bits(&self, layer: &Layer, hashes: Hashes) -> Bits {
        let mut bits = layer.bits_of(hashes, self.stored);
        // Sorting first overlaps with the cache misses.
        bits.sort_unstable();
        bits.retain(|bit| !self.is_set(*bit));
        bits
    }

    #[inline]
    fn is_set(&self, bit: Bit) -> bool {
        self.stored_byte(bit.offset()) & bit.mask() != 0 || self.earlier.contains(&bit)
    }

    fn stored_byte(&self, offset: usize) -> u8 {
        self.stored.get(offset).copied().unwrap_or(0)
    }

    /// Pushes the part of a header that has changed, which is usually one byte of a counter.
    fn push_header(&self, offset: usize, header: &[u8], splices: &mut Splices) {
        let Some(stored) = self.stored.get(offset..offset + header.len()) else {
            return splices.push(offset..offset + header.len(), header);
        };
        let words = stored.as_chunks().0.iter().zip(header.as_chunks().0);
        for (index, (old, new)) in words.enumerate() {
            let difference = u64::from_le_bytes(*old) ^ u64::from_le_bytes(*new);
            if let Some(highest_bit) = difference.checked_ilog2() {
                let (start, len) = (offset + 8 * index, highest_bit as usize / 8 + 1);
                splices.push(start..start + len, &new[..len]);
            }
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
