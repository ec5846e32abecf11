//! Writes a frame without assembling it in memory, because it may contain values of any length.

use std::borrow::Cow;
use std::io;

use velodrome_engine::aof::{self, FRAME_ALIGNMENT, FRAME_HEADER_LEN};

use crate::limits::{AOF_BUFFER_KEPT_BYTES, WRITE_BYTES_MAX};

/// The records of a frame.
pub trait Payload {
    /// Their length.
    fn len_bytes(&self) -> usize;

    /// Their bytes, in order. They are read twice: for the checksum, and to be written.
    fn pieces(&self) -> impl Iterator<Item = Cow<'_, [u8]>>;

    /// The length of their frame in a file.
    fn frame_len(&self) -> usize {
        (FRAME_HEADER_LEN + self.len_bytes()).next_multiple_of(FRAME_ALIGNMENT)
    }
}

impl Payload for [u8] {
    fn len_bytes(&self) -> usize {
        self.len()
    }

    fn pieces(&self) -> impl Iterator<Item = Cow<'_, [u8]>> {
        std::iter::once(Cow::Borrowed(self))
    }
}

impl<P: Payload> Payload for Vec<P> {
    fn len_bytes(&self) -> usize {
        self.iter().map(P::len_bytes).sum()
    }

    fn pieces(&self) -> impl Iterator<Item = Cow<'_, [u8]>> {
        self.iter().flat_map(P::pieces)
    }
}

/// Records that follow others in their frame.
pub(crate) struct Prefixed<'a, P: ?Sized> {
    pub(crate) prefix: &'a [u8],
    pub(crate) records: &'a P,
}

impl<P: Payload + ?Sized> Payload for Prefixed<'_, P> {
    fn len_bytes(&self) -> usize {
        self.prefix.len() + self.records.len_bytes()
    }

    fn pieces(&self) -> impl Iterator<Item = Cow<'_, [u8]>> {
        self.prefix.pieces().chain(self.records.pieces())
    }
}

/// The buffer through which frames are written.
#[derive(Debug, Default)]
pub struct FrameBuffer(Vec<u8>);

impl FrameBuffer {
    /// Passes the bytes of frame `number` to `write`, in order. A frame of up to [`WRITE_BYTES_MAX`]
    /// takes one call.
    pub fn write(
        &mut self,
        records: &(impl Payload + ?Sized),
        (run_id, number, synced): (u64, u64, u64),
        mut write: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let (buffer, len) = (&mut self.0, records.len_bytes());
        buffer.clear();
        buffer.shrink_to(AOF_BUFFER_KEPT_BYTES);
        buffer.reserve(records.frame_len().min(WRITE_BYTES_MAX));
        buffer.extend(aof::frame_header(run_id, number, synced, len, records.pieces()));
        for piece in records.pieces() {
            let mut rest = &piece[..];
            while buffer.len() + rest.len() > WRITE_BYTES_MAX {
                let fitting;
                (fitting, rest) = rest.split_at(WRITE_BYTES_MAX - buffer.len());
                buffer.extend_from_slice(fitting);
                write(buffer)?;
                buffer.clear();
            }
            buffer.extend_from_slice(rest);
        }
        buffer.resize(buffer.len().next_multiple_of(FRAME_ALIGNMENT), 0);
        write(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_of_any_length_is_written_through_a_bounded_buffer() {
        let full = WRITE_BYTES_MAX - FRAME_HEADER_LEN;
        for (len, expected_writes) in [(0, 1), (5, 1), (full, 1), (full + 1, 2), (3 * full, 3)] {
            let records = b"0123456".repeat(len / 7 + 1);
            let (records, mut written, mut writes) = (&records[..len], Vec::new(), 0);
            let write = |bytes: &[u8]| {
                assert!(bytes.len() <= WRITE_BYTES_MAX);
                written.extend_from_slice(bytes);
                writes += 1;
                Ok(())
            };
            FrameBuffer::default().write(records, (7, 5, 3), write).unwrap();
            let mut expected = [&[0; FRAME_HEADER_LEN], records].concat();
            aof::seal(&mut expected, 7, 5, 3);
            assert!(written == expected && written.len() == records.frame_len(), "{len} bytes");
            assert_eq!(writes, expected_writes);
        }
    }
}
