//! The binary protocol.
//!
//! ```text
//! │ magic 1 │ opcode 1 │ key len 2 │ extras len 1 │ type 1 │ vbucket or status 2 │
//! │ body len 4 │ opaque 4 │ cas 8 │ then extras, key, value: the body, all big-endian
//! ```
//!
//! Quiet commands suppress the uninteresting reply: a miss for reads, success for writes.

use super::key_request::{
    Arithmetic, Delete, Expiry, Failure, Get, ItemInfo, Mode, Operation, ReplyStyle, Storage,
};
use super::request::name;
use super::{KEY_LEN_MAX_BYTES, KeyRequest, MALFORMED, ReplyFormat};
use crate::command::CommandError;
use crate::resp::Span;

pub(crate) const REQUEST: u8 = 0x80;
const RESPONSE: u8 = 0x81;
pub(super) const HEADER_LEN: usize = 24;

const GET: u8 = 0x00;
const SET: u8 = 0x01;
const ADD: u8 = 0x02;
const REPLACE: u8 = 0x03;
const DELETE: u8 = 0x04;
const INCREMENT: u8 = 0x05;
const DECREMENT: u8 = 0x06;
pub(crate) const QUIT: u8 = 0x07;
const FLUSH: u8 = 0x08;
const GETQ: u8 = 0x09;
pub(crate) const NOOP: u8 = 0x0a;
pub(crate) const VERSION: u8 = 0x0b;
const GETK: u8 = 0x0c;
const GETKQ: u8 = 0x0d;
const APPEND: u8 = 0x0e;
const PREPEND: u8 = 0x0f;
const STAT: u8 = 0x10;
const SETQ: u8 = 0x11;
const ADDQ: u8 = 0x12;
const REPLACEQ: u8 = 0x13;
const DELETEQ: u8 = 0x14;
const INCREMENTQ: u8 = 0x15;
const DECREMENTQ: u8 = 0x16;
pub(crate) const QUITQ: u8 = 0x17;
const FLUSHQ: u8 = 0x18;
const APPENDQ: u8 = 0x19;
const PREPENDQ: u8 = 0x1a;
const TOUCH: u8 = 0x1c;
const GAT: u8 = 0x1d;
const GATQ: u8 = 0x1e;
pub(crate) const SASL_LIST: u8 = 0x20;
const SASL_AUTH: u8 = 0x21;
const SASL_STEP: u8 = 0x22;
const GATK: u8 = 0x23;
const GATKQ: u8 = 0x24;

const OK: u16 = 0;
const NOT_FOUND: u16 = 1;
const EXISTS: u16 = 2;
const TOO_LARGE: u16 = 3;
const INVALID: u16 = 4;
const NOT_STORED: u16 = 5;
const NOT_A_NUMBER: u16 = 6;
const AUTH_ERROR: u16 = 0x20;
const UNKNOWN: u16 = 0x81;
const OUT_OF_MEMORY: u16 = 0x82;
const TEMPORARY: u16 = 0x86;

/// The expiry that makes an increment or decrement fail on a miss instead of creating the counter.
const NEVER_CREATE: u32 = u32::MAX;

/// The header of a request.
pub(super) struct Header<'a>(&'a [u8; HEADER_LEN]);

/// The internal command that a request maps to, and which arguments it has.
pub(super) struct CommandLayout {
    pub(super) name: Span,
    pub(super) has_key: bool,
    pub(super) has_value: bool,
}

impl<'a> Header<'a> {
    #[inline]
    pub(super) fn read(bytes: &'a [u8]) -> Option<Self> {
        bytes.first_chunk().map(Self)
    }

    fn opcode(&self) -> u8 {
        self.0[1]
    }

    #[inline]
    pub(super) fn format(&self) -> ReplyFormat {
        let opaque = u32::from_be_bytes([self.0[12], self.0[13], self.0[14], self.0[15]]);
        ReplyFormat::Binary { opcode: self.opcode(), opaque }
    }

    /// Whether the request never gets a reply.
    pub(super) fn is_silent(&self) -> bool {
        matches!(self.opcode(), QUITQ | FLUSHQ)
    }

    /// Whether the opcode is SET or SETQ.
    pub(super) fn is_set(&self) -> bool {
        matches!(self.opcode(), SET | SETQ)
    }

    fn cas(&self) -> Option<u64> {
        let [.., a, b, c, d, e, f, g, h] = *self.0;
        Some(u64::from_be_bytes([a, b, c, d, e, f, g, h])).filter(|cas| *cas != 0)
    }

    /// The offsets of the key, the value and the next request.
    #[inline]
    pub(super) fn offsets(&self) -> (usize, usize, usize) {
        let key_at = HEADER_LEN + usize::from(self.0[4]);
        let value_at = key_at + usize::from(u16::from_be_bytes([self.0[2], self.0[3]]));
        let body_len = u32::from_be_bytes([self.0[8], self.0[9], self.0[10], self.0[11]]);
        (key_at, value_at, HEADER_LEN + body_len as usize)
    }

    /// Maps the request to an internal command. `None` if its lengths are invalid for the opcode.
    #[inline]
    pub(super) fn layout(&self) -> Option<CommandLayout> {
        let (key_at, value_at, end) = self.offsets();
        if value_at > end || value_at - key_at > KEY_LEN_MAX_BYTES {
            return None;
        }
        let (name, extras_len, has_key, has_value) = match self.opcode() {
            GET | GETQ | GETK | GETKQ => (name::GET, 0, true, false),
            SET | ADD | REPLACE | SETQ | ADDQ | REPLACEQ => (name::SET, 8, true, true),
            APPEND | PREPEND | APPENDQ | PREPENDQ => (name::SET, 0, true, true),
            DELETE | DELETEQ => (name::DELETE, 0, true, false),
            INCREMENT | DECREMENT | INCREMENTQ | DECREMENTQ => (name::COUNT, 20, true, false),
            TOUCH | GAT | GATQ | GATK | GATKQ => (name::TOUCH, 4, true, false),
            FLUSH | FLUSHQ if key_at > HEADER_LEN => (name::FLUSH, 4, false, false),
            FLUSH | FLUSHQ => (name::FLUSH, 0, false, false),
            QUIT | QUITQ | NOOP | VERSION => (name::SELF, 0, false, false),
            STAT => {
                return (key_at == HEADER_LEN).then_some(CommandLayout::new(
                    name::STATS,
                    true,
                    false,
                ));
            }
            SASL_LIST => (name::AUTH, 0, false, false),
            SASL_AUTH | SASL_STEP => (name::AUTH, 0, true, true),
            _ => return Some(CommandLayout::new(name::SELF, false, false)),
        };
        let is_valid = key_at == HEADER_LEN + extras_len
            && (value_at > key_at) == has_key
            && (has_value || value_at == end);
        is_valid.then_some(CommandLayout::new(name, has_key, has_value))
    }
}

impl CommandLayout {
    fn new(name: Span, has_key: bool, has_value: bool) -> Self {
        Self { name, has_key, has_value }
    }
}

/// Decodes a single-key request. `bytes` contains its header and extras.
#[inline]
pub(super) fn decode<'a>(
    key: &'a [u8],
    value: &'a [u8],
    bytes: &[u8],
) -> Result<KeyRequest<'a>, CommandError> {
    let malformed = CommandError::Static(MALFORMED);
    let Some(header) = Header::read(bytes) else { return Err(malformed) };
    let (extras, cas) = (&bytes[HEADER_LEN..], header.cas());
    let read_u32 = |at: usize| extras.get(at..at + 4).and_then(|it| it.try_into().ok());
    let read_u32 = |at: usize| read_u32(at).map_or(0, u32::from_be_bytes);
    let read_u64 = |at: usize| u64::from(read_u32(at)) << 32 | u64::from(read_u32(at + 4));
    let expiry = |at| Expiry(i64::from(read_u32(at)));
    let store = |mode| {
        // A CAS token overrides the condition of ADD and REPLACE.
        let has_condition = cas.is_none() || extras.is_empty();
        let mode = if has_condition { mode } else { Mode::Set };
        let mut store = Storage { mode, value, cas, ..Storage::default() };
        if extras.len() == 8 {
            (store.client_flags, store.expiry) = (read_u32(0), expiry(4));
        }
        Operation::Store(store)
    };
    let opcode = header.opcode();
    let operation = match opcode {
        GET | GETQ | GETK | GETKQ => Operation::Get(Get::default()),
        SET | SETQ => store(Mode::Set),
        ADD | ADDQ => store(Mode::Add),
        REPLACE | REPLACEQ => store(Mode::Replace),
        APPEND | APPENDQ => store(Mode::Append),
        PREPEND | PREPENDQ => store(Mode::Prepend),
        DELETE | DELETEQ => Operation::Delete(Delete { cas, ..Delete::default() }),
        TOUCH => Operation::Touch(expiry(0)),
        GAT | GATQ | GATK | GATKQ => {
            Operation::Get(Get { expiry: Some(expiry(0)), ..Get::default() })
        }
        INCREMENT | DECREMENT | INCREMENTQ | DECREMENTQ => Operation::Arithmetic(Arithmetic {
            decrement: matches!(opcode, DECREMENT | DECREMENTQ),
            delta: read_u64(0),
            cas,
            initial: (read_u32(16) != NEVER_CREATE).then(|| (read_u64(8), expiry(16))),
            expiry: None,
        }),
        _ => return Err(malformed),
    };
    let ReplyFormat::Binary { opcode, opaque } = header.format() else { return Err(malformed) };
    Ok(KeyRequest { key, operation, style: ReplyStyle::Binary { opcode, opaque } })
}

/// The delay of a flush. `bytes` contains the request's header and extras.
pub(crate) fn delay_s(bytes: &[u8]) -> u32 {
    let extras = bytes.get(HEADER_LEN..).and_then(|extras| extras.first_chunk());
    extras.map_or(0, |delay| u32::from_be_bytes(*delay))
}

/// Encodes a reply up to its value: header, extras and key.
#[inline]
fn encode_header(
    out: &mut Vec<u8>,
    format: ReplyFormat,
    (status, cas): (u16, u64),
    (extras, key): (&[u8], &[u8]),
    value_len: usize,
) {
    let ReplyFormat::Binary { opcode, opaque } = format else { return };
    let body_len = (extras.len() + key.len() + value_len) as u32;
    let mut header = [0; HEADER_LEN];
    (header[0], header[1], header[4]) = (RESPONSE, opcode, extras.len() as u8);
    header[2..4].copy_from_slice(&(key.len() as u16).to_be_bytes());
    header[6..8].copy_from_slice(&status.to_be_bytes());
    header[8..12].copy_from_slice(&body_len.to_be_bytes());
    header[12..16].copy_from_slice(&opaque.to_be_bytes());
    header[16..].copy_from_slice(&cas.to_be_bytes());
    out.reserve(HEADER_LEN + extras.len() + key.len());
    out.extend_from_slice(&header);
    out.extend_from_slice(extras);
    out.extend_from_slice(key);
}

/// Encodes the memcached binary reply to a successful request. Quiet writes get none.
#[inline]
pub(super) fn encode_success(
    request: &KeyRequest<'_>,
    format: ReplyFormat,
    item: &ItemInfo,
    out: &mut Vec<u8>,
    value: impl FnOnce(&mut Vec<u8>),
) {
    let ReplyFormat::Binary { opcode, .. } = format else { return };
    let success = (OK, item.version);
    match request.operation {
        Operation::Get(_) | Operation::Touch(_) => {
            let key = if returns_key(opcode) { request.key } else { b"" };
            let flags = item.client_flags.to_be_bytes();
            let value_len = if opcode == TOUCH { 0 } else { item.value_len };
            encode_header(out, format, success, (&flags, key), value_len);
            if opcode != TOUCH {
                value(out);
            }
        }
        _ if is_quiet(opcode) => {}
        Operation::Arithmetic(_) => {
            encode_header(out, format, success, (b"", b""), 8);
            out.extend_from_slice(&item.number.to_be_bytes());
        }
        Operation::Delete(_) => encode_header(out, format, (OK, 0), (b"", b""), 0),
        _ => encode_header(out, format, success, (b"", b""), 0),
    }
}

/// Encodes the memcached binary reply to a miss or a failed condition. Quiet gets get none.
#[inline]
pub(super) fn encode_failure(
    request: &KeyRequest<'_>,
    format: ReplyFormat,
    failure: Failure,
    out: &mut Vec<u8>,
) {
    let ReplyFormat::Binary { opcode, .. } = format else { return };
    let (status, text) = match (failure, request.operation) {
        (Failure::Missing, Operation::Get(_)) if is_quiet(opcode) => return,
        (Failure::Missing, Operation::Get(_)) if returns_key(opcode) => {
            return encode_header(out, format, (NOT_FOUND, 0), (b"", request.key), 0);
        }
        (Failure::NotStored, Operation::Store(Storage { mode: Mode::Add, .. }))
        | (Failure::CasMismatch, _) => (EXISTS, "Data exists for key."),
        (Failure::Missing, _)
        | (Failure::NotStored, Operation::Store(Storage { mode: Mode::Replace, .. })) => {
            (NOT_FOUND, "Not found")
        }
        (Failure::NotStored, _) => (NOT_STORED, "Not stored."),
        (Failure::NotANumber, _) => {
            (NOT_A_NUMBER, "Non-numeric server-side value for incr or decr")
        }
    };
    error(format, status, text, out);
}

fn error(format: ReplyFormat, status: u16, text: &str, out: &mut Vec<u8>) {
    encode_header(out, format, (status, 0), (b"", b""), text.len());
    out.extend_from_slice(text.as_bytes());
}

/// Encodes an error, mapping the Redis or memcached error `code` to a binary status.
pub(super) fn encode_error(format: ReplyFormat, code: &str, text: &str, out: &mut Vec<u8>) {
    let (status, text) = match code {
        "ERROR" => (UNKNOWN, "Unknown command"),
        "NOAUTH" | "NOPERM" | "WRONGPASS" => (AUTH_ERROR, "Auth failure."),
        "OOM" => (OUT_OF_MEMORY, "Out of memory"),
        "SERVER_ERROR" if text == super::TOO_LARGE => (TOO_LARGE, "Too large."),
        "CLIENT_ERROR" => (INVALID, "Invalid arguments"),
        _ => (TEMPORARY, text),
    };
    error(format, status, text, out);
}

/// Encodes a successful reply with `text` as its body.
pub(super) fn encode_ok(format: ReplyFormat, text: &[u8], out: &mut Vec<u8>) {
    encode_header(out, format, (OK, 0), (b"", b""), text.len());
    out.extend_from_slice(text);
}

/// Encodes one statistic. An empty one terminates the list.
pub(super) fn stat(format: ReplyFormat, (name, value): (&str, &str), out: &mut Vec<u8>) {
    encode_header(out, format, (OK, 0), (b"", name.as_bytes()), value.len());
    out.extend_from_slice(value.as_bytes());
}

#[inline]
pub(super) fn is_quiet(opcode: u8) -> bool {
    matches!(opcode, GETQ | GETKQ | SETQ..=PREPENDQ | GATQ | GATKQ)
}

#[inline]
fn returns_key(opcode: u8) -> bool {
    matches!(opcode, GETK | GETKQ | GATK | GATKQ)
}
