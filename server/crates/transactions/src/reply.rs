//! A reply that is assembled before it is sent.

use velodrome_commands::ZeroCopyValue;
use velodrome_protocol::resp::{Encoder, Proto};

/// An encoded reply whose large values are referenced, not copied.
#[derive(Debug, Default)]
pub struct Reply {
    /// The encoded reply without its large values.
    pub bytes: Vec<u8>,
    /// Large values, each with the offset in `bytes` at which its reply ends.
    pub values: Vec<(usize, ZeroCopyValue)>,
}

impl Reply {
    /// The reply that `write` encodes.
    pub fn of(proto: Proto, write: impl FnOnce(&mut Encoder<'_>)) -> Self {
        let mut reply = Self::default();
        write(&mut reply.encoder(proto));
        reply
    }

    /// An encoder that appends to this reply.
    pub fn encoder(&mut self, proto: Proto) -> Encoder<'_> {
        Encoder::new(&mut self.bytes, proto)
    }

    /// Appends encoded bytes and the large value, if any, that belongs into them.
    #[inline]
    pub fn extend(&mut self, bytes: &[u8], value: Option<ZeroCopyValue>) {
        self.bytes.extend_from_slice(bytes);
        self.values.extend(value.map(|value| (self.bytes.len(), value)));
    }

    /// Whether it is a null, with which a blocking command says that it has found nothing.
    #[must_use]
    pub fn is_null(&self) -> bool {
        matches!(&self.bytes[..], b"$-1\r\n" | b"*-1\r\n" | b"_\r\n")
    }

    /// Its length with the large values.
    #[must_use]
    #[inline]
    pub fn len_bytes(&self) -> usize {
        self.bytes.len() + self.values.iter().map(|(_, large)| large.value.len()).sum::<usize>()
    }

    /// Copies the large values into the bytes, and returns these.
    pub fn flatten(&mut self) -> &[u8] {
        if !self.values.is_empty() {
            let (mut flat, mut copied) = (Vec::with_capacity(self.len_bytes()), 0);
            for (end, ZeroCopyValue { value, trailing_len }) in self.values.drain(..) {
                let at = end - usize::from(trailing_len);
                flat.extend_from_slice(&self.bytes[copied..at]);
                flat.extend_from_slice(&value);
                copied = at;
            }
            flat.extend_from_slice(&self.bytes[copied..]);
            self.bytes = flat;
        }
        &self.bytes
    }
}
