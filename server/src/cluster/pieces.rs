//! A frame of the bulk lane that references its large changes.
//!
//! Copying a transaction of hundreds of megabytes for each link would stall the shard until its links
//! time out, and then again for each retransmission.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;

use postcard::ser_flavors::Flavor;

use crate::limits::SLICED_VALUE_BYTES;
use crate::mail::batch::MessageBatch;
use crate::mail::remote::Carrier;
use crate::mail::replication::Change;

/// An encoded batch, and how much of it has been sent.
#[derive(Debug, Default)]
pub(super) struct Pieces {
    bytes: Vec<u8>,
    sent: usize,
    /// Each with the offset in `bytes` at which it belongs, and what has been sent of the first.
    changes: VecDeque<(usize, Arc<[u8]>)>,
    change_sent: usize,
    len: usize,
}

impl Pieces {
    /// Encodes a batch behind the header that `header` makes of its length.
    pub(super) fn new<const N: usize>(
        batch: &mut MessageBatch,
        header: impl Fn(usize) -> [u8; N],
    ) -> Self {
        let mut large = Vec::new();
        batch.for_each_carrier(|carrier| {
            if let Carrier::Change { change: Change::Bytes(bytes), .. } = carrier {
                large.extend((bytes.len() >= SLICED_VALUE_BYTES).then(|| bytes.clone()));
            }
        });
        let encoder =
            Encoder { pieces: Self { bytes: vec![0; N], ..Self::default() }, large: large.into() };
        let mut pieces =
            postcard::serialize_with_flavor(batch, encoder).expect("it has no process-local data");
        pieces.len += pieces.bytes.len();
        pieces.bytes[..N].copy_from_slice(&header(pieces.len - N));
        pieces
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Appends the next chunk to `out`, and returns its length.
    pub(super) fn write_chunk(&mut self, len_max: usize, out: &mut Vec<u8>) -> usize {
        let (rest, sent) = match self.changes.front() {
            Some((at, change)) if *at == self.sent => {
                (&change[self.change_sent..], &mut self.change_sent)
            }
            Some((at, _)) => (&self.bytes[self.sent..*at], &mut self.sent),
            None => (&self.bytes[self.sent..], &mut self.sent),
        };
        let len = rest.len().min(len_max);
        out.extend_from_slice(&rest[..len]);
        *sent += len;
        if self.changes.pop_front_if(|(_, it)| it.len() == self.change_sent).is_some() {
            self.change_sent = 0;
        }
        len
    }

    pub(super) fn is_sent(&self) -> bool {
        self.changes.is_empty() && self.sent == self.bytes.len()
    }
}

/// Recognises the `large` changes by their addresses, in the order of their batch.
struct Encoder {
    pieces: Pieces,
    large: VecDeque<Arc<[u8]>>,
}

impl Flavor for Encoder {
    type Output = Pieces;
    type PushError = Infallible;
    type FinalizeError = Infallible;

    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.try_extend(&[byte])
    }

    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        match self.large.pop_front_if(|it| std::ptr::eq(&**it, bytes)) {
            Some(change) => {
                self.pieces.len += change.len();
                self.pieces.changes.push_back((self.pieces.bytes.len(), change));
            }
            None => self.pieces.bytes.extend_from_slice(bytes),
        }
        Ok(())
    }

    fn finalize(self) -> Result<Pieces, Infallible> {
        Ok(self.pieces)
    }
}

#[cfg(test)]
mod tests {
    use velodrome_ids::LogId;
    use velodrome_ring::replication::{Message as ReplicationMessage, Version};

    use super::*;
    use crate::mail::batch::Message;

    #[test]
    fn large_changes_are_referenced_and_encoded_like_others() {
        let change =
            |len: usize| (Version(1), Change::Bytes((0..len).map(|it| it as u8).collect()));
        let items = [SLICED_VALUE_BYTES, 3, 3 * SLICED_VALUE_BYTES + 1].map(change).into();
        let range = ReplicationMessage::Range { epoch: 1, seq: 1, after: 0, until: None, items };
        let mut batch = MessageBatch::default();
        let mut expected = Vec::new();
        let mut sent = Vec::new();
        batch.push_message(Message::Replication(vec![(LogId::new(0), range)]));
        batch.write(&mut expected);

        let mut pieces = Pieces::new(&mut batch, usize::to_le_bytes);
        assert!(pieces.bytes.len() < 100, "a large change was copied");
        while !pieces.is_sent() {
            assert!((1..=1000).contains(&pieces.write_chunk(1000, &mut sent)));
        }
        assert!(sent == [&expected.len().to_le_bytes(), &expected[..]].concat());
        assert_eq!(sent.len(), pieces.len());
    }
}
