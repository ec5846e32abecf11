//! Filters in Redis's forms: its RDB value, and the chunks of `BF.SCANDUMP` and `BF.LOADCHUNK`.
//!
//! ```text
//! first chunk  elements 8 │ layers 4 │ options 4 │ expansion 4
//!              each layer: bytes 8 │ bits 8 │ elements 8 │ error 8 │ bits per element 8 │ hashes 4 │ capacity 8 │ log₂ 1
//! ```
//!
//! The other chunks are the bits of all layers. An iterator is 1 plus the bytes of them so far.

use std::ops::Range;

use smallvec::SmallVec;

use super::filter::{Filter, HASHES_MAX, HEADER_LEN, LAYERS_MAX, Layer, WIDE_HASHES};
use crate::dump::module::{ModuleReader, ModuleWriter};
use crate::dump::read::RestoreError::{self, Corrupt};

const NARROW_HASHES: &str = "ERR this Bloom filter has the 32-bit hashes of RedisBloom 1, which \
                             are not supported: add its items to a new filter";
/// No value has so many, and their sum cannot overflow.
const BITS_MAX: u64 = 1 << 40;

pub(super) fn from_rdb(from: &mut ModuleReader<'_>) -> Result<Vec<u8>, RestoreError> {
    let (elements, layers) = (from.unsigned()?, from.unsigned()?);
    let (options, expansion) = (narrow(from.unsigned()?)?, narrow(from.unsigned()?)?);
    let mut filter = begin(elements, layers, options, expansion)?;
    let mut value = vec![0; HEADER_LEN];
    for _ in 0..layers {
        let (capacity, error, hashes) =
            (from.unsigned()?, from.double()?, narrow(from.unsigned()?)?);
        let (bits_per_element, bits, log2) = (from.double()?, from.unsigned()?, from.unsigned()?);
        let (bytes, elements, offset) = (from.string()?, from.unsigned()?, value.len());
        let layer = Layer { offset, capacity, error, bits_per_element, bits, elements, hashes };
        filter.layers.push(validated(layer, bytes.len() as u64, log2)?);
        value.extend(layer.header());
        value.extend_from_slice(&bytes);
    }
    value[..HEADER_LEN].copy_from_slice(&filter.header());
    Ok(value)
}

pub(super) fn to_rdb(value: &[u8], to: &mut ModuleWriter<'_>) {
    let Filter { options, expansion, elements, layers } = Filter::read(value);
    for number in [elements, layers.len() as u64, options.into(), expansion.into()] {
        to.unsigned(number);
    }
    for layer in layers {
        to.unsigned(layer.capacity);
        to.double(layer.error);
        to.unsigned(layer.hashes.into());
        to.double(layer.bits_per_element);
        to.unsigned(layer.bits);
        to.unsigned(0);
        to.string(&value[layer.bytes()]);
        to.unsigned(layer.elements);
    }
}

pub(super) fn first_chunk(filter: &Filter) -> Vec<u8> {
    let mut chunk = filter.elements.to_le_bytes().to_vec();
    let counts = [filter.layers.len() as u32, filter.options, filter.expansion];
    chunk.extend(counts.into_iter().flat_map(u32::to_le_bytes));
    for layer in &filter.layers {
        let (error, per_element) = (layer.error.to_bits(), layer.bits_per_element.to_bits());
        let words = [layer.bits / 8, layer.bits, layer.elements, error, per_element];
        chunk.extend(words.into_iter().flat_map(u64::to_le_bytes));
        chunk.extend(layer.hashes.to_le_bytes());
        chunk.extend(layer.capacity.to_le_bytes());
        chunk.push(0);
    }
    chunk
}

pub(super) fn from_first_chunk(mut chunk: &[u8]) -> Result<Filter, RestoreError> {
    let mut next = |len: usize| {
        let bytes = chunk.split_off(..len).ok_or(Corrupt)?;
        Ok::<_, RestoreError>(bytes.iter().rev().fold(0, |high, low| high << 8 | u64::from(*low)))
    };
    let (elements, layers) = (next(8)?, next(4)?);
    let mut filter = begin(elements, layers, next(4)? as u32, next(4)? as u32)?;
    for _ in 0..layers {
        let (len, bits, elements) = (next(8)?, next(8)?, next(8)?);
        let (error, bits_per_element) = (f64::from_bits(next(8)?), f64::from_bits(next(8)?));
        let (hashes, capacity, offset) = (next(4)? as u32, next(8)?, filter.value_len());
        let layer = Layer { offset, capacity, error, bits_per_element, bits, elements, hashes };
        filter.layers.push(validated(layer, len, next(1)?)?);
    }
    if chunk.is_empty() { Ok(filter) } else { Err(Corrupt) }
}

/// The bytes of the value from this position among the bits of all layers to the end of its layer.
pub(super) fn rest_of_layer(filter: &Filter, mut position: usize) -> Option<Range<usize>> {
    for bytes in filter.layers.iter().map(Layer::bytes) {
        if position < bytes.len() {
            return Some(bytes.start + position..bytes.end);
        }
        position -= bytes.len();
    }
    None
}

/// A filter that has none of its layers yet.
fn begin(elements: u64, layers: u64, options: u32, expansion: u32) -> Result<Filter, RestoreError> {
    let filter = Filter { options, expansion, elements, layers: SmallVec::new() };
    if !(1..=LAYERS_MAX as u64).contains(&layers) || filter.is_scaling() && expansion == 0 {
        return Err(Corrupt);
    }
    if options & WIDE_HASHES == 0 {
        Err(RestoreError::Unsupported(NARROW_HASHES))
    } else {
        Ok(filter)
    }
}

/// `log2` is 0, or the logarithm of the bits in a filter whose sizes are powers of two.
fn validated(layer: Layer, len: u64, log2: u64) -> Result<Layer, RestoreError> {
    let is_valid = (1..=BITS_MAX).contains(&layer.bits)
        && len.checked_mul(8) == Some(layer.bits)
        && (log2 == 0 || log2 < 64 && layer.bits == 1 << log2)
        && (1..=HASHES_MAX).contains(&layer.hashes)
        && layer.capacity > 0
        && layer.error > 0.0
        && layer.error < 1.0;
    if is_valid { Ok(layer) } else { Err(Corrupt) }
}

fn narrow(number: u64) -> Result<u32, RestoreError> {
    number.try_into().map_err(|_| Corrupt)
}
