//! TLS: a layer between a connection's socket and its events and output.
//!
//! ```text
//! socket ─► Hub::received ─► Tls::decrypt ─► Event::Received
//! socket ◄─ Output::stage ◄─ Tls::encrypt ◄─ output(), send_shared(), send_bytes()
//! ```
//!
//! It is transparent to both backends. They receive into the usual blocks and send what `Output`
//! stages, so no output can bypass the encryption.
//!
//! Answering a ClientHello requires a signature, which costs up to a millisecond of CPU time, and
//! after an outage thousands of clients reconnect at once. So hellos are queued, and a busy driver
//! spends at most half of its time on them.

use std::collections::VecDeque;
use std::io::{IoSlice, Read, Write};

use rustls::Connection as Session;

use crate::connections::ConnId;
use crate::limits::SEND_PIECES_MAX;

/// The TLS state of one connection.
pub(crate) struct Tls {
    session: Session,
    hello: Hello,
    /// Whether the peer has sent `close_notify` or invalid TLS data.
    eof: bool,
    /// Whether to send `close_notify` after the last output.
    closing: bool,
}

/// The state of the ClientHello.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Hello {
    Awaited,
    /// Queued in `Handshakes`.
    Queued,
    Answered,
}

impl Tls {
    pub(crate) fn new(mut session: Session) -> Tls {
        // `Output` decides how much to encrypt at a time.
        session.set_buffer_limit(None);
        let expects_hello = session.is_handshaking() && matches!(session, Session::Server(_));
        let hello = if expects_hello { Hello::Awaited } else { Hello::Answered };
        Tls { session, hello, eof: false, closing: false }
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.session.is_handshaking()
    }

    pub(crate) fn peer_certificate(&self) -> Option<&[u8]> {
        Some(self.session.peer_certificates()?.first()?)
    }

    /// Whether the peer's stream has ended.
    pub(crate) fn is_eof(&self) -> bool {
        self.eof
    }

    pub(crate) fn has_answered_hello(&self) -> bool {
        self.hello == Hello::Answered
    }

    /// Buffers ClientHello bytes until `answer_hello`. Returns whether the connection must be
    /// queued.
    pub(crate) fn buffer_hello(&mut self, mut bytes: &[u8]) -> bool {
        // A well-behaved client sends nothing more before the ServerHello, and `Session` buffers at
        // most one record.
        while !bytes.is_empty() && !self.eof {
            self.eof = !matches!(self.session.read_tls(&mut bytes), Ok(1..));
        }
        std::mem::replace(&mut self.hello, Hello::Queued) == Hello::Awaited
    }

    /// Answers the ClientHello, unless it is incomplete.
    pub(crate) fn answer_hello(&mut self) {
        self.eof |= self.session.process_new_packets().is_err();
        let is_complete = self.eof || self.session.wants_write();
        self.hello = if is_complete { Hello::Answered } else { Hello::Awaited };
    }

    /// Decrypts `bytes` into `plain` until either is exhausted. Returns the number of plaintext
    /// bytes; if `plain` is full, there may be more.
    pub(crate) fn decrypt(&mut self, bytes: &mut &[u8], plain: &mut [u8]) -> usize {
        let mut filled = 0;
        while filled < plain.len() {
            match self.session.reader().read(&mut plain[filled..]) {
                Ok(0) => self.eof = true,
                Ok(count) => {
                    filled += count;
                    continue;
                }
                // No plaintext is buffered.
                Err(_) => {}
            }
            if self.eof || bytes.is_empty() {
                break;
            }
            // Data received before an error is authentic, so it is delivered first.
            self.eof = !matches!(self.session.read_tls(bytes), Ok(1..))
                || self.session.process_new_packets().is_err();
        }
        filled
    }

    /// Encrypts output. Call only after the handshake.
    pub(crate) fn encrypt<'a>(&mut self, slices: impl Iterator<Item = &'a [u8]>) {
        let mut vectors = [IoSlice::new(&[]); SEND_PIECES_MAX];
        let mut count = 0;
        for (vector, slice) in vectors.iter_mut().zip(slices) {
            *vector = IoSlice::new(slice);
            count += 1;
        }
        // After an error, or once a TLS 1.2 key has reached its record limit, the session sends
        // only its closing alert.
        self.eof |= self.session.writer().write_vectored(&vectors[..count]).is_err();
    }

    /// Sends `close_notify` after the last output, unless the handshake is incomplete.
    pub(crate) fn close(&mut self) {
        self.closing = !self.is_handshaking();
    }

    /// Whether TLS has records of its own to send.
    pub(crate) fn has_pending_output(&self) -> bool {
        self.session.wants_write() || self.closing
    }

    /// Moves all ciphertext to `out`. `last` means that all output has been encrypted.
    pub(crate) fn take_ciphertext(&mut self, last: bool, out: &mut Vec<u8>) {
        if last && std::mem::take(&mut self.closing) {
            self.session.send_close_notify();
        }
        while self.session.wants_write() {
            self.session.write_tls(out).expect("writing to a Vec cannot fail");
        }
    }
}

/// The handshakes of one driver.
#[derive(Default)]
pub(crate) struct Handshakes {
    /// Handshake deadlines, earliest first. Some of these handshakes have since finished.
    pub(crate) deadlines: VecDeque<(u64, ConnId)>,
    /// Connections whose ClientHello has not been answered.
    pub(crate) hellos: VecDeque<ConnId>,
    /// While there is other work, no ClientHello is answered before this time.
    pub(crate) paused_until_ns: u64,
}

impl Handshakes {
    /// When the driver must next process handshakes; 0 means immediately.
    pub(crate) fn next_at(&self) -> Option<u64> {
        let deadline_ns = self.deadlines.front().map(|(until_ns, _)| *until_ns);
        if self.hellos.is_empty() { deadline_ns } else { Some(0) }
    }
}
