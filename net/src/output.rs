//! The output queue of one connection, in three parts: bytes being sent, then whole pieces, then
//! bytes being appended.
//!
//! ```text
//! in_flight[sent..]  │  pieces: copied, shared, copied, …  │  queued   ◄─ output() appends here
//! ```
//!
//! Staged bytes do not move or change until `advance` records that they were sent. Appending
//! touches only `queued`. Staging swaps two buffers and copies nothing.
//!
//! With TLS, the kernel sees only `in_flight`. Staging then encrypts a part of the pieces and of
//! `queued` into it.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use crate::limits::{
    ENCRYPT_BYTES_MAX, OUTPUT_KEEP_BYTES_MAX, OUTPUT_PIECE_BYTES, SEND_PIECES_MAX,
};
use crate::tls::Tls;

/// Bytes that are sent without copying. The driver keeps a reference until they are written.
///
/// `as_ref` must return the same bytes at the same address every time.
pub type SharedBytes = Arc<dyn AsRef<[u8]> + Send + Sync>;

enum Piece {
    Copied(Vec<u8>),
    Shared(SharedBytes),
}

impl Piece {
    fn bytes(&self) -> &[u8] {
        match self {
            Piece::Copied(bytes) => bytes,
            Piece::Shared(shared) => (**shared).as_ref(),
        }
    }
}

#[derive(Default)]
struct Pieces {
    queue: VecDeque<Piece>,
    /// Bytes of the first piece that were already sent.
    front_sent: usize,
    copied_bytes: usize,
    shared_bytes: usize,
    /// Capacity of the copied pieces. Each counts in full until its last byte is sent.
    capacity_bytes: usize,
}

impl Pieces {
    /// Whether a send of `bytes_max` can take all of these and more.
    fn leave_space(&self, bytes_max: usize) -> bool {
        self.queue.len() < SEND_PIECES_MAX && self.copied_bytes + self.shared_bytes < bytes_max
    }
}

/// What to send next.
pub(crate) enum Staged<'a> {
    Nothing,
    Bytes(&'a [u8]),
    Pieces(StagedPieces<'a>),
}

/// Pieces for one vectored send.
pub(crate) struct StagedPieces<'a>(&'a Pieces, usize);

impl<'a> StagedPieces<'a> {
    /// Up to `SEND_PIECES_MAX` slices, in order.
    pub(crate) fn slices(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let (front_sent, mut left) = (self.0.front_sent, self.1);
        let pieces = self.0.queue.iter().take(SEND_PIECES_MAX).enumerate();
        let slices = pieces.map(move |(at, piece)| {
            let bytes = if at == 0 { &piece.bytes()[front_sent..] } else { piece.bytes() };
            let slice = &bytes[..bytes.len().min(left)];
            left -= slice.len();
            slice
        });
        slices.take_while(|slice| !slice.is_empty())
    }
}

/// The output queue of a connection.
#[derive(Default)]
pub(crate) struct Output {
    pub(crate) queued: Vec<u8>,
    in_flight: Vec<u8>,
    sent: usize,
    /// Boxed, because most connections never need it.
    pieces: Option<Box<Pieces>>,
    sent_total: u64,
    /// `None` without TLS. Never cleared, since output would then be sent in plaintext.
    pub(crate) tls: Option<Box<Tls>>,
    /// The memory that the hub has accounted for this connection.
    pub(crate) accounted_bytes: usize,
}

impl Output {
    /// Appends shared bytes to the queue.
    pub(crate) fn push_shared(&mut self, bytes: SharedBytes) {
        let len = (*bytes).as_ref().len();
        if len == 0 {
            return;
        }
        self.queued_to_piece();
        let pieces = self.pieces.get_or_insert_default();
        pieces.shared_bytes += len;
        pieces.queue.push_back(Piece::Shared(bytes));
    }

    /// Appends owned bytes to the queue.
    pub(crate) fn push_bytes(&mut self, bytes: Vec<u8>) {
        self.queued_to_piece();
        self.queued = bytes;
        self.queued_to_piece();
    }

    /// Starts another append buffer if this one is long. It would otherwise double, and be freed only
    /// once all of it is sent.
    #[inline]
    pub(crate) fn limit_growth(&mut self) {
        if self.queued.len() >= OUTPUT_PIECE_BYTES {
            self.queued.shrink_to_fit();
            self.queued_to_piece();
        }
    }

    /// Moves the append buffer to the end of the queue of pieces (the chunks of a vectored send),
    /// so that later output stays behind it.
    fn queued_to_piece(&mut self) {
        if self.queued.is_empty() {
            return;
        }
        let copied = mem::take(&mut self.queued);
        let pieces = self.pieces.get_or_insert_default();
        pieces.copied_bytes += copied.len();
        pieces.capacity_bytes += copied.capacity();
        pieces.queue.push_back(Piece::Copied(copied));
    }

    /// Stages up to `bytes_max` bytes to send next. Call again only after `advance`, or if no send
    /// is in flight.
    pub(crate) fn stage(&mut self, bytes_max: usize) -> Staged<'_> {
        if self.sent < self.in_flight.len() {
            return Staged::Bytes(truncated(bytes_max, &self.in_flight[self.sent..]));
        }
        if self.tls.is_some() {
            self.encrypt();
            return match self.in_flight.is_empty() {
                true => Staged::Nothing,
                false => Staged::Bytes(truncated(bytes_max, &self.in_flight)),
            };
        }
        if self.pieces.as_ref().is_some_and(|it| it.leave_space(bytes_max)) {
            // Otherwise the end of a reply would take a send and a TCP segment of its own.
            self.queued_to_piece();
        }
        if let Some(pieces) = &self.pieces {
            return Staged::Pieces(StagedPieces(pieces, bytes_max));
        }
        if self.queued.is_empty() {
            return Staged::Nothing;
        }
        self.in_flight.clear();
        self.sent = 0;
        mem::swap(&mut self.queued, &mut self.in_flight);
        Staged::Bytes(truncated(bytes_max, &self.in_flight))
    }

    /// Encrypts the next output into `in_flight`, which has been fully sent.
    fn encrypt(&mut self) {
        let Some(mut tls) = self.tls.take() else { return };
        if !tls.is_handshaking() {
            if self.queued.len() > ENCRYPT_BYTES_MAX {
                // Only pieces can be consumed partially.
                self.queued_to_piece();
            }
            if let Some(pieces) = &self.pieces {
                let staged = StagedPieces(pieces, ENCRYPT_BYTES_MAX);
                tls.encrypt(staged.slices());
                self.advance_pieces(staged.slices().map(<[u8]>::len).sum());
            }
            if self.pieces.is_none() && !self.queued.is_empty() {
                tls.encrypt(std::iter::once(&self.queued[..]));
                recycle(&mut self.queued);
            }
        }
        tls.take_ciphertext(self.pieces.is_none() && self.queued.is_empty(), &mut self.in_flight);
        self.tls = Some(tls);
    }

    /// Records that `count` of the staged bytes were sent.
    pub(crate) fn advance(&mut self, count: usize) {
        self.sent_total += count as u64;
        if self.sent < self.in_flight.len() {
            self.sent += count;
            assert!(self.sent <= self.in_flight.len(), "sent no more than was staged");
            if self.sent == self.in_flight.len() {
                self.sent = 0;
                recycle(&mut self.in_flight);
                if self.queued.is_empty() && self.tls.is_none() {
                    // The next reply reuses the buffer that is in the CPU's caches.
                    mem::swap(&mut self.queued, &mut self.in_flight);
                }
            }
        } else {
            self.advance_pieces(count);
        }
    }

    /// Consumes `count` bytes from the front of the queue of pieces, freeing those fully consumed.
    fn advance_pieces(&mut self, mut count: usize) {
        let pieces = self.pieces.as_mut().expect("something was staged");
        while count > 0 {
            let front = pieces.queue.front().expect("sent no more than was staged");
            let left = front.bytes().len() - pieces.front_sent;
            let consumed = left.min(count);
            match front {
                Piece::Copied(_) => pieces.copied_bytes -= consumed,
                Piece::Shared(_) => pieces.shared_bytes -= consumed,
            }
            count -= consumed;
            pieces.front_sent += consumed;
            if consumed == left {
                if let Some(Piece::Copied(sent)) = pieces.queue.pop_front() {
                    pieces.capacity_bytes -= sent.capacity();
                }
                pieces.front_sent = 0;
            }
        }
        if pieces.queue.is_empty() {
            self.pieces = None;
        }
    }

    /// Drops the output that has not been staged.
    pub(crate) fn discard_queued(&mut self) {
        self.queued = Vec::new();
    }

    /// Drops all output. Call only if no send is in flight.
    pub(crate) fn discard_all(&mut self) {
        let Output { accounted_bytes, sent_total, .. } = *self;
        let tls = self.tls.take();
        *self = Output { accounted_bytes, sent_total, tls, ..Output::default() };
    }

    /// Frees unused memory if nothing is unsent.
    pub(crate) fn trim(&mut self) {
        if self.is_empty() {
            self.discard_all();
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.queued.is_empty()
            && self.in_flight.is_empty()
            && self.pieces.is_none()
            && self.tls.as_ref().is_none_or(|tls| !tls.has_pending_output())
    }

    /// Unsent bytes, including shared ones.
    #[inline]
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.unsent_copied_bytes() + self.pieces.as_ref().map_or(0, |p| p.shared_bytes)
    }

    /// Unsent bytes, excluding shared ones.
    #[inline]
    pub(crate) fn unsent_copied_bytes(&self) -> usize {
        let copied = self.pieces.as_ref().map_or(0, |pieces| pieces.copied_bytes);
        self.queued.len() + (self.in_flight.len() - self.sent) + copied
    }

    /// Memory used by this queue, excluding shared pieces.
    pub(crate) fn memory_bytes(&self) -> usize {
        let queue_bytes = |queue: &VecDeque<Piece>| queue.capacity() * size_of::<Piece>();
        let pieces =
            self.pieces.as_ref().map_or(0, |it| it.capacity_bytes + queue_bytes(&it.queue));
        self.queued.capacity() + self.in_flight.capacity() + pieces
    }

    /// Total bytes written to this connection's socket.
    pub(crate) fn sent_total(&self) -> u64 {
        self.sent_total
    }
}

/// Empties a buffer, and frees a large one.
fn recycle(buffer: &mut Vec<u8>) {
    buffer.clear();
    if buffer.capacity() > OUTPUT_KEEP_BYTES_MAX {
        *buffer = Vec::new();
    }
}

fn truncated(bytes_max: usize, bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.len().min(bytes_max)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    fn take(output: &mut Output, count_max: usize) -> Vec<u8> {
        let staged_max = count_max.saturating_mul(2);
        let (taken, count) = match output.stage(staged_max) {
            Staged::Nothing => return Vec::new(),
            Staged::Bytes(bytes) => (bytes.to_vec(), bytes.len()),
            Staged::Pieces(pieces) => {
                let all = pieces.slices().collect::<Vec<_>>().concat();
                let len = all.len();
                (all, len)
            }
        };
        assert!(0 < count && count <= staged_max);
        let count = count.min(count_max);
        output.advance(count);
        taken[..count].to_vec()
    }

    #[test]
    fn partial_writes_preserve_order() {
        let seed = 0x5eed_0001;
        println!("seed {seed:#x}");
        let mut rng = SmallRng::seed_from_u64(seed);
        for _ in 0..200 {
            let (mut output, mut wrote, mut read) = (Output::default(), Vec::new(), Vec::new());
            for _ in 0..200 {
                let bytes: Vec<u8> = (0..rng.random_range(0..200)).map(|_| rng.random()).collect();
                wrote.extend_from_slice(&bytes);
                match rng.random_range(0..3) {
                    0 => output.push_shared(Arc::new(bytes)),
                    _ => output.queued.extend_from_slice(&bytes),
                }
                read.extend(take(&mut output, rng.random_range(1..300)));
                assert_eq!(output.unsent_bytes(), wrote.len() - read.len());
            }
            while !output.is_empty() {
                read.extend(take(&mut output, 77));
            }
            assert_eq!(wrote, read);
            assert_eq!(output.sent_total(), wrote.len() as u64);
        }
    }

    #[test]
    fn the_end_of_a_reply_is_sent_with_its_shared_value() {
        let mut output = Output::default();
        output.queued.extend_from_slice(b"$3\r\n");
        output.push_shared(Arc::new(b"abc"));
        output.queued.extend_from_slice(b"\r\n");
        assert_eq!(take(&mut output, usize::MAX), b"$3\r\nabc\r\n");
        assert!(output.is_empty());
    }

    #[test]
    fn frees_a_large_buffer() {
        let mut output = Output::default();
        output.queued.resize(4 * OUTPUT_KEEP_BYTES_MAX, 1);
        assert_eq!(take(&mut output, usize::MAX).len(), 4 * OUTPUT_KEEP_BYTES_MAX);
        assert!(output.is_empty());
        assert!(output.memory_bytes() <= OUTPUT_KEEP_BYTES_MAX);
    }

    #[test]
    fn a_piece_is_accounted_at_capacity_until_fully_sent() {
        let mut output = Output::default();
        output.queued.reserve_exact(100_000);
        output.queued.extend_from_slice(&[7; 1000]);
        output.push_shared(Arc::new(vec![8; 50_000]));
        let queue = 100 * size_of::<Piece>();
        assert!((100_000..100_000 + queue).contains(&output.memory_bytes()));
        take(&mut output, 999);
        assert!(output.memory_bytes() >= 100_000, "the last byte is still unsent");
        take(&mut output, 2);
        assert!(output.memory_bytes() < queue, "shared bytes are not counted");
    }

    #[test]
    fn a_shared_piece_is_released_when_sent() {
        let mut output = Output::default();
        let value: Arc<Vec<u8>> = Arc::new(vec![7; 1000]);
        output.push_shared(value.clone());
        assert_eq!(Arc::strong_count(&value), 2);
        assert_eq!(output.unsent_copied_bytes(), 0);
        take(&mut output, 999);
        assert_eq!(Arc::strong_count(&value), 2);
        take(&mut output, 1);
        assert_eq!(Arc::strong_count(&value), 1);
    }
}
