//! The single-key commands of the text protocol.

use super::ask::{Count, Deed, Delete, Expiry, Facts, Get, Mode, Outcome, Store, Style};
use super::{Ask, MALFORMED, number};
use crate::command::Refused;
use crate::resp::Args;

/// The verb that the parser substitutes for a `set` whose value is too large.
pub(super) const OUTGROWN: &[u8] = b"outgrown";

/// Decodes a text command. `words` contains the verb and the tokens after the key.
#[inline]
pub(super) fn ask<'a>(key: &'a [u8], value: &'a [u8], words: Args<'a>) -> Result<Ask<'a>, Refused> {
    let word = |at| words.try_get(at).unwrap_or_default();
    let verb = words.get(0);
    let mut style = Style::Text { with_cas: false, ends: false };
    let deed = match verb {
        [b'g', ..] => {
            style =
                Style::Text { with_cas: verb.get(3) == Some(&b's'), ends: verb.ends_with(b"\n") };
            let expiry = words.try_get(1).map(expiry).transpose()?;
            Deed::Get(Get { expiry, ..Get::default() })
        }
        b"touch" | b"incr" | b"decr" if words.len() < 2 => return Err(Refused::Text("ERROR")),
        OUTGROWN => Deed::Outgrow,
        b"touch" => Deed::Touch(expiry(word(1))?),
        b"incr" | b"decr" => count(verb == b"decr", word(1))?,
        b"delete" => delete(words)?,
        _ => store(verb, value, words)?,
    };
    Ok(Ask { key, deed, style })
}

/// `<verb> <flags> <expiry> <length> [<cas>] [noreply]`
fn store<'a>(verb: &[u8], value: &'a [u8], words: Args<'a>) -> Result<Deed<'a>, Refused> {
    let malformed = || Refused::Text(MALFORMED);
    let word = |at| words.try_get(at).unwrap_or_default();
    let (mode, with_cas) = match verb {
        b"set" => (Mode::Set, false),
        b"add" => (Mode::Add, false),
        b"replace" => (Mode::Replace, false),
        b"append" => (Mode::Append, false),
        b"prepend" => (Mode::Prepend, false),
        b"cas" => (Mode::Set, true),
        _ => return Err(Refused::Text("ERROR")),
    };
    Ok(Deed::Store(Store {
        mode,
        value,
        client_flags: number(word(1)).ok_or_else(malformed)?,
        expiry: Expiry(number(word(2)).ok_or_else(malformed)?),
        cas: if with_cas { Some(number(word(4)).ok_or_else(malformed)?) } else { None },
        stale_if_late: false,
        creates: false,
    }))
}

/// `delete [0] [noreply]`. The 0 is the delay argument of old memcached versions.
fn delete(words: Args<'_>) -> Result<Deed<'_>, Refused> {
    let mut rest = words.iter().skip(1).skip_while(|word| *word == b"0" && words.len() <= 3);
    match (rest.next(), rest.next()) {
        (None | Some(b"noreply"), None) => Ok(Deed::Delete(Delete::default())),
        _ => Err(Refused::Text(
            "CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]",
        )),
    }
}

fn count(down: bool, delta: &[u8]) -> Result<Deed<'_>, Refused> {
    let invalid = Refused::Text("CLIENT_ERROR invalid numeric delta argument");
    let delta = number(delta).ok_or(invalid)?;
    Ok(Deed::Count(Count { down, delta, cas: None, initial: None, expiry: None }))
}

fn expiry(text: &[u8]) -> Result<Expiry, Refused> {
    let invalid = Refused::Text("CLIENT_ERROR invalid exptime argument");
    number(text).map(Expiry).ok_or(invalid)
}

#[inline]
pub(super) fn done(
    ask: &Ask<'_>,
    with_cas: bool,
    ends: bool,
    facts: &Facts,
    out: &mut Vec<u8>,
    value: impl FnOnce(&mut Vec<u8>),
) {
    match ask.deed {
        Deed::Get(_) => {
            out.reserve(ask.key.len() + 64);
            out.extend_from_slice(b"VALUE ");
            out.extend_from_slice(ask.key);
            out.push(b' ');
            push_number(u64::from(facts.client_flags), out);
            out.push(b' ');
            push_number(facts.value_len as u64, out);
            if with_cas {
                out.push(b' ');
                push_number(facts.version, out);
            }
            out.extend_from_slice(b"\r\n");
            value(out);
            out.extend_from_slice(if ends { b"\r\nEND\r\n" } else { b"\r\n" });
        }
        Deed::Count(_) => {
            push_number(facts.number, out);
            out.extend_from_slice(b"\r\n");
        }
        Deed::Store(_) => out.extend_from_slice(b"STORED\r\n"),
        Deed::Delete(_) => out.extend_from_slice(b"DELETED\r\n"),
        Deed::Touch(_) => out.extend_from_slice(b"TOUCHED\r\n"),
        Deed::Describe | Deed::Outgrow => {}
    }
}

#[inline]
pub(super) fn failed(ask: &Ask<'_>, ends: bool, outcome: Outcome, out: &mut Vec<u8>) {
    out.extend_from_slice(match (outcome, ask.deed) {
        (_, Deed::Get(_)) if ends => b"END\r\n",
        (_, Deed::Get(_)) => b"",
        (Outcome::Missing, _) => b"NOT_FOUND\r\n",
        (Outcome::NotStored, _) => b"NOT_STORED\r\n",
        (Outcome::Changed, _) => b"EXISTS\r\n",
        (Outcome::NotANumber, _) => {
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
