//! A filter that a command is changing. Later elements of the command see its earlier ones,
//! although the stored value changes only at the end.

use velodrome_collections::steps::{SHORT_ROWS_MAX, pause_if_long};
use velodrome_engine::Splices;

use super::changed::ChangedBits;
use super::filter::{
    Bit, Bits, ELEMENTS_AT, Filter, HEADER_LEN, Hashes, LAYER_ELEMENTS_AT, LAYERS_MAX, Layer,
    u64_at,
};
use crate::Failure;

/// About the memory that a changed bit takes here and as a splice.
const CHANGED_BIT_COST: usize = 24;

#[derive(Debug)]
pub(super) struct Draft<'a> {
    stored: &'a [u8],
    filter: Filter,
    /// The first layer whose header may differ from the stored one.
    first_open: usize,
    changed: ChangedBits,
    value_len_max: usize,
}

impl<'a> Draft<'a> {
    #[inline]
    pub(super) fn of(stored: &'a [u8], value_len_max: usize) -> Self {
        let filter = Filter::read(stored);
        let first_open = filter.layers.len() - 1;
        Self { stored, filter, first_open, changed: ChangedBits::default(), value_len_max }
    }

    /// A new filter with these headers, and no bit set.
    pub(super) fn new(filter: Filter, value_len_max: usize) -> Result<Self, Failure> {
        check_len(filter.value_len(), value_len_max)?;
        Ok(Self {
            stored: b"",
            filter,
            first_open: 0,
            changed: ChangedBits::default(),
            value_len_max,
        })
    }

    /// Must precede the addition of more than one element.
    pub(super) fn expect(&mut self, elements: usize) {
        self.changed.expect(elements * self.filter.layers[self.first_open].hashes as usize);
    }

    /// Adds an element unless the filter seems to have it, and returns whether it did.
    pub(super) fn add(&mut self, hashes: Hashes) -> Result<bool, Failure> {
        let (newest, older) = self.filter.layers.split_last().expect("a filter has a layer");
        let mut missing = self.missing_bits(newest, hashes);
        let has =
            |layer: &Layer| layer.bits_of(hashes, self.stored).iter().all(|bit| self.is_set(*bit));
        if missing.iter().all(|bit| self.changed.contains(*bit)) || older.iter().any(has) {
            return Ok(false);
        }
        if newest.elements >= newest.capacity {
            let next = self.next_layer(newest)?;
            missing = self.missing_bits(&next, hashes);
            self.filter.layers.push(next);
        }
        self.changed.add(&missing);
        self.filter.layers.last_mut().expect("a filter has a layer").elements += 1;
        self.filter.elements = self.filter.elements.saturating_add(1);
        Ok(true)
    }

    pub(super) fn layer_count(&self) -> usize {
        self.filter.layers.len()
    }

    /// The memory that its changes take.
    pub(super) fn memory_bytes(&self) -> usize {
        self.changed.len() * CHANGED_BIT_COST
    }

    pub(super) async fn take_splices(&mut self) -> Splices {
        self.changed.sort().await;
        let (mut splices, mut rest) = (Splices::default(), self.changed.sorted());
        splices.reserve(rest.len() + 2, 0);
        splices.append_zeros(self.filter.value_len() - self.stored.len());
        let has_new_layer = self.filter.value_len() > self.stored.len();
        match has_new_layer {
            true => splices.push(0..HEADER_LEN, &self.filter.header()),
            false => self.push_counter(ELEMENTS_AT, self.filter.elements, &mut splices),
        }
        for layer in &self.filter.layers[self.first_open..] {
            match layer.offset < self.stored.len() {
                true => self.push_counter(
                    layer.offset + LAYER_ELEMENTS_AT,
                    layer.elements,
                    &mut splices,
                ),
                false => splices.push(layer.offset..layer.bytes().start, &layer.header()),
            }
            while !self.push_bytes(&mut rest, layer.bytes().end, &mut splices) {
                pause_if_long(rest.len()).await;
            }
        }
        splices
    }

    /// Takes a bounded number of bits, and pushes their bytes. Returns whether none is left before `end`.
    fn push_bytes(&self, bits: &mut &[Bit], end: usize, splices: &mut Splices) -> bool {
        let mut taken = 0;
        let bytes = bits.chunk_by(|one, other| one.offset() == other.offset());
        for neighbours in bytes.take(SHORT_ROWS_MAX).take_while(|it| it[0].offset() < end) {
            let offset = neighbours[0].offset();
            let byte =
                neighbours.iter().fold(self.stored_byte(offset), |byte, bit| byte | bit.mask());
            splices.push_byte(offset, byte);
            taken += neighbours.len();
        }
        *bits = &bits[taken..];
        taken < SHORT_ROWS_MAX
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

    /// The bits of an element that the stored value lacks. About half are missing, so a branch would be mispredicted.
    #[inline(always)]
    fn missing_bits(&self, layer: &Layer, hashes: Hashes) -> Bits {
        let (mut missing, mut len) = (layer.bits_of(hashes, self.stored), 0);
        let bits = &mut missing[..];
        for at in 0..bits.len() {
            let bit = bits[at];
            bits[len] = bit;
            len += usize::from(self.stored_byte(bit.offset()) & bit.mask() == 0);
        }
        missing.truncate(len);
        missing
    }

    #[inline]
    fn is_set(&self, bit: Bit) -> bool {
        self.stored_byte(bit.offset()) & bit.mask() != 0 || self.changed.contains(bit)
    }

    fn stored_byte(&self, offset: usize) -> u8 {
        self.stored.get(offset).copied().unwrap_or(0)
    }

    /// Pushes the part of a stored counter that has changed, which is usually one byte.
    #[inline(always)]
    fn push_counter(&self, offset: usize, count: u64, splices: &mut Splices) {
        match u64_at(self.stored, offset) ^ count {
            0 => {}
            1..=0xff => splices.push_byte(offset, count as u8),
            _ => splices.push(offset..offset + size_of::<u64>(), &count.to_le_bytes()),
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
