//! The single-key commands of the text protocol.

use super::key_request::{
    Arithmetic, Delete, Expiry, Failure, Get, ItemInfo, Mode, Operation, ReplyStyle, Storage,
};
use super::{KeyRequest, MALFORMED, number};
use crate::command::CommandError;
use crate::resp::Args;

/// The verb that the parser substitutes for a `set` whose value is too large.
pub(super) const OVERSIZED: &[u8] = b"outgrown";

/// Decodes a text command. `words` contains the verb and the tokens after the key.
#[inline]
pub(super) fn decode<'a>(
    key: &'a [u8],
    value: &'a [u8],
    words: Args<'a>,
) -> Result<KeyRequest<'a>, CommandError> {
    let word = |at| words.try_get(at).unwrap_or_default();
    let verb = words.get(0);
    let mut style = ReplyStyle::Text { with_cas: false, is_last: false };
    let operation = match verb {
        [b'g', ..] => {
            style = ReplyStyle::Text {
                with_cas: verb.get(3) == Some(&b's'),
                is_last: verb.ends_with(b"\n"),
            };
            let expiry = words.try_get(1).map(expiry).transpose()?;
            Operation::Get(Get { expiry, ..Get::default() })
        }
        b"touch" | b"incr" | b"decr" if words.len() < 2 => {
            return Err(CommandError::Static("ERROR"));
        }
        OVERSIZED => Operation::DeleteOversized,
        b"touch" => Operation::Touch(expiry(word(1))?),
        b"incr" | b"decr" => count(verb == b"decr", word(1))?,
        b"delete" => delete(words)?,
        _ => store(verb, value, words)?,
    };
    Ok(KeyRequest { key, operation, style })
}

/// Decodes a memcached storage command: `<verb> <flags> <expiry> <length> [<cas>] [noreply]`.
fn store<'a>(verb: &[u8], value: &'a [u8], words: Args<'a>) -> Result<Operation<'a>, CommandError> {
    let malformed = || CommandError::Static(MALFORMED);
    let word = |at| words.try_get(at).unwrap_or_default();
    let (mode, with_cas) = match verb {
        b"set" => (Mode::Set, false),
        b"add" => (Mode::Add, false),
        b"replace" => (Mode::Replace, false),
        b"append" => (Mode::Append, false),
        b"prepend" => (Mode::Prepend, false),
        b"cas" => (Mode::Set, true),
        _ => return Err(CommandError::Static("ERROR")),
    };
    Ok(Operation::Store(Storage {
        mode,
        value,
        client_flags: number(word(1)).ok_or_else(malformed)?,
        expiry: Expiry(number(word(2)).ok_or_else(malformed)?),
        cas: if with_cas { Some(number(word(4)).ok_or_else(malformed)?) } else { None },
        stale_if_outdated: false,
        creates: false,
    }))
}

/// `delete [0] [noreply]`. The 0 is the delay argument of old memcached versions.
fn delete(words: Args<'_>) -> Result<Operation<'_>, CommandError> {
    let mut rest = words.iter().skip(1).skip_while(|word| *word == b"0" && words.len() <= 3);
    match (rest.next(), rest.next()) {
        (None | Some(b"noreply"), None) => Ok(Operation::Delete(Delete::default())),
        _ => Err(CommandError::Static(
            "CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]",
        )),
    }
}

/// Decodes memcached's `incr` and `decr`.
fn count(decrement: bool, delta: &[u8]) -> Result<Operation<'_>, CommandError> {
    let invalid = CommandError::Static("CLIENT_ERROR invalid numeric delta argument");
    let delta = number(delta).ok_or(invalid)?;
    Ok(Operation::Arithmetic(Arithmetic {
        decrement,
        delta,
        cas: None,
        initial: None,
        expiry: None,
    }))
}

fn expiry(text: &[u8]) -> Result<Expiry, CommandError> {
    let invalid = CommandError::Static("CLIENT_ERROR invalid exptime argument");
    number(text).map(Expiry).ok_or(invalid)
}

#[inline]
pub(super) fn encode_success(
    request: &KeyRequest<'_>,
    with_cas: bool,
    is_last: bool,
    item: &ItemInfo,
    out: &mut Vec<u8>,
    value: impl FnOnce(&mut Vec<u8>),
) {
    match request.operation {
        Operation::Get(_) => {
            out.reserve(request.key.len() + 64);
            out.extend_from_slice(b"VALUE ");
            out.extend_from_slice(request.key);
            out.push(b' ');
            push_number(u64::from(item.client_flags), out);
            out.push(b' ');
            push_number(item.value_len as u64, out);
            if with_cas {
                out.push(b' ');
                push_number(item.version, out);
            }
            out.extend_from_slice(b"\r\n");
            value(out);
            out.extend_from_slice(if is_last { b"\r\nEND\r\n" } else { b"\r\n" });
        }
        Operation::Arithmetic(_) => {
            push_number(item.number, out);
            out.extend_from_slice(b"\r\n");
        }
        Operation::Store(_) => out.extend_from_slice(b"STORED\r\n"),
        Operation::Delete(_) => out.extend_from_slice(b"DELETED\r\n"),
        Operation::Touch(_) => out.extend_from_slice(b"TOUCHED\r\n"),
        Operation::Describe | Operation::DeleteOversized => {}
    }
}

#[inline]
pub(super) fn encode_failure(
    request: &KeyRequest<'_>,
    is_last: bool,
    failure: Failure,
    out: &mut Vec<u8>,
) {
    out.extend_from_slice(match (failure, request.operation) {
        (_, Operation::Get(_)) if is_last => b"END\r\n",
        (_, Operation::Get(_)) => b"",
        (Failure::Missing, _) => b"NOT_FOUND\r\n",
        (Failure::NotStored, _) => b"NOT_STORED\r\n",
        (Failure::CasMismatch, _) => b"EXISTS\r\n",
        (Failure::NotANumber, _) => {
            b"CLIENT_ERROR cannot increment or decrement non-numeric value\r\n"
        }
    });
}

#[inline]
pub(super) fn push_number(number: u64, out: &mut Vec<u8>) {
    match number {
        0..10 => out.push(b'0' + number as u8),
        _ => out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes()),
    }
}
