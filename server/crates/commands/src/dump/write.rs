//! Writes values in an RDB format that Redis 5 and later can read; hashes with expiring fields need
//! 7.4.

use velodrome_collections::{Kind, View};

use super::compact::{is_padded, shortest_back_len};
use crate::collections::streams::stored;

/// The RDB type of a hash with expiring fields.
pub(super) const EXPIRING_HASH: u8 = 24;

pub(crate) fn push_number(number: u64, out: &mut Vec<u8>) {
    match number {
        0..64 => out.push(number as u8),
        64..16_384 => out.extend((number as u16 | 0x4000).to_be_bytes()),
        _ => {
            out.push(0x81);
            out.extend(number.to_be_bytes());
        }
    }
}

pub(crate) fn push_string(string: &[u8], out: &mut Vec<u8>) {
    push_number(string.len() as u64, out);
    out.extend_from_slice(string);
}

/// Appends a collection. Returns its type.
pub(super) fn push_collection(view: &View<'_>, out: &mut Vec<u8>) -> u8 {
    if let Some(first_ms) = view.next_expiry_ms() {
        out.extend(first_ms.to_le_bytes());
        push_number(view.len(), out);
        for row in view.rows() {
            // 0 stands for a field that does not expire.
            push_number((row.expires_at_ms() + 1).saturating_sub(first_ms), out);
            push_string(row.name, out);
            push_string(row.value, out);
        }
        return EXPIRING_HASH;
    }
    let kind = match view.kind() {
        Kind::Stream => {
            stored::push(view, out);
            return 19;
        }
        Kind::List => 1,
        Kind::Set => 2,
        Kind::Hash => 4,
        Kind::Sorted => 5,
    };
    push_number(view.len(), out);
    for row in view.rows() {
        push_string(row.name, out);
        match view.kind() {
            Kind::Hash => push_string(row.value, out),
            Kind::Sorted => out.extend(row.score.to_bits().to_le_bytes()),
            _ => {}
        }
    }
    kind
}

/// A listpack builder.
#[derive(Debug, Default)]
pub(crate) struct Listpack {
    elements: Vec<u8>,
    count: usize,
}

impl Listpack {
    pub(crate) fn number(&mut self, number: i64) {
        let start = self.elements.len();
        match u8::try_from(number) {
            Ok(small @ 0..=0x7f) => self.elements.push(small),
            _ => {
                let (kind, len) = if i32::try_from(number).is_ok() { (0xf3, 4) } else { (0xf4, 8) };
                self.elements.push(kind);
                self.elements.extend_from_slice(&number.to_le_bytes()[..len]);
            }
        }
        self.end_entry(start);
    }

    pub(crate) fn string(&mut self, string: &[u8]) {
        let start = self.elements.len();
        match string.len() {
            len @ 0..64 => self.elements.push(0x80 | len as u8),
            len => {
                self.elements.push(0xf0);
                self.elements.extend((len as u32).to_le_bytes());
            }
        }
        self.elements.extend_from_slice(string);
        self.end_entry(start);
    }

    /// Appends the last element's length, for backward traversal.
    fn end_entry(&mut self, start: usize) {
        let len = self.elements.len() - start;
        let bytes = shortest_back_len(len) + usize::from(is_padded(len));
        for at in (0..bytes).rev() {
            let is_last = at + 1 == bytes;
            self.elements.push((len >> (7 * at)) as u8 & 0x7f | if is_last { 0 } else { 0x80 });
        }
        self.count += 1;
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        let len = self.elements.len() as u32 + 7;
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        [&len.to_le_bytes()[..], &count.to_le_bytes(), &self.elements, &[0xff]].concat()
    }
}
