//! The meta protocol: a two-letter command, a key, and one-letter flags with optional tokens.
//!
//! A reply returns the requested fields in the order of the flags.

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

use super::ask::{Count, Deed, Delete, Expiry, Facts, Get, Mode, Outcome, Store, Style};
use super::text::push_number;
use super::{Ask, MALFORMED, number};
use crate::command::Refused;
use crate::resp::Args;

/// The maximum length of the `O` flag, including the letter.
const OPAQUE_LEN_MAX: usize = 32;
/// The maximum number of tokens in a command, excluding the key.
const WORDS_MAX: usize = 18;

/// Padding is optional in base64 keys.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Decodes a base64 key. Returns an empty key if it is invalid.
pub(super) fn decode_key(key: &[u8]) -> Vec<u8> {
    BASE64.decode(key).unwrap_or_default()
}

/// Whether `mg` with these flags changes nothing that must be replicated.
pub(super) fn only_reads<'a>(mut flags: impl Iterator<Item = &'a [u8]>) -> bool {
    !flags.any(|flag| matches!(flag.first(), Some(b'N' | b'R' | b'T')))
}

/// The parsed flags. Each command uses a subset.
#[derive(Default)]
struct Flags {
    encoded_key: bool,
    quiet: bool,
    value: bool,
    invalidates: bool,
    empties: bool,
    looks_back: bool,
    unnoticed: bool,
    mode: Option<u8>,
    client_flags: u32,
    cas: Option<u64>,
    expiry: Option<Expiry>,
    fill: Option<Expiry>,
    renew_s: Option<i64>,
    initial: u64,
    delta: Option<u64>,
}

impl Flags {
    fn read<'a>(words: impl Iterator<Item = &'a [u8]>) -> Result<Self, &'static str> {
        const BAD_TOKEN: &str = "CLIENT_ERROR bad token in command line format";
        let (mut flags, mut seen) = (Self::default(), 0_u128);
        for word in words {
            let [letter, token @ ..] = word else { continue };
            if *letter >= 127 || seen >> letter & 1 == 1 {
                return Err("CLIENT_ERROR duplicate flag");
            }
            seen |= 1 << letter;
            let time = || number(token).ok_or(BAD_TOKEN);
            match letter {
                b'b' => flags.encoded_key = true,
                b'q' => flags.quiet = true,
                b'v' => flags.value = true,
                b'I' => flags.invalidates = true,
                b'x' => flags.empties = true,
                b'h' | b'l' => flags.looks_back = true,
                b'u' => flags.unnoticed = true,
                b'N' => flags.fill = Some(Expiry(time()?)),
                b'T' => flags.expiry = Some(Expiry(time()?)),
                b'R' => flags.renew_s = Some(time()?),
                b'F' => flags.client_flags = number(token).ok_or(MALFORMED)?,
                b'C' => flags.cas = Some(number(token).ok_or(BAD_TOKEN)?),
                b'M' => match token {
                    [mode] => flags.mode = Some(*mode),
                    _ => return Err("CLIENT_ERROR incorrect length for M token"),
                },
                b'J' => {
                    let invalid = "CLIENT_ERROR invalid numeric initial value";
                    flags.initial = number(token).ok_or(invalid)?;
                }
                b'D' => {
                    let invalid = "CLIENT_ERROR invalid numeric delta value";
                    flags.delta = Some(number(token).ok_or(invalid)?);
                }
                b'O' if word.len() > OPAQUE_LEN_MAX => {
                    return Err("CLIENT_ERROR opaque token too long");
                }
                b'O' | b'P' | b'L' | b'k' | b's' | b't' | b'c' | b'f' => {}
                b'E' => {
                    return Err(
                        "CLIENT_ERROR versions are given by the server: the flag E is not \
                                supported",
                    );
                }
                _ => return Err("CLIENT_ERROR invalid flag"),
            }
        }
        Ok(flags)
    }
}

/// Decodes a meta command. `words` contains the command and the tokens after the key.
pub(super) fn ask<'a>(key: &'a [u8], value: &'a [u8], words: Args<'a>) -> Result<Ask<'a>, Refused> {
    let refused = |text| Err(Refused::Text(text));
    let verb = words.get(0);
    if words.len() > WORDS_MAX {
        return refused("CLIENT_ERROR options flags are too long");
    }
    let tokens = words.slice(if verb == b"ms" { 2 } else { 1 });
    let flags = match Flags::read(tokens.iter()) {
        Ok(flags) => flags,
        Err(_) if matches!(verb, b"md" | b"ma") => {
            return refused("CLIENT_ERROR invalid or duplicate flag");
        }
        Err(text) => return refused(text),
    };
    let Flags { cas, expiry, fill, renew_s, looks_back, unnoticed, .. } = flags;
    let deed = match verb {
        b"mg" => Deed::Get(Get {
            expiry,
            fill,
            renew_s,
            looks_back,
            unnoticed,
            minds_stale: true,
            has: cas,
        }),
        b"ms" => {
            let mode = match flags.mode {
                None | Some(b'S' | b's') => Mode::Set,
                Some(b'E' | b'e') => Mode::Add,
                Some(b'R' | b'r') => Mode::Replace,
                Some(b'A' | b'a') => Mode::Append,
                Some(b'P' | b'p') => Mode::Prepend,
                _ => return refused("CLIENT_ERROR invalid mode for ms M token"),
            };
            let extends = matches!(mode, Mode::Append | Mode::Prepend);
            Deed::Store(Store {
                mode,
                value,
                client_flags: flags.client_flags,
                expiry: fill.filter(|_| extends).or(expiry).unwrap_or_default(),
                cas,
                stale_if_late: flags.invalidates,
                creates: extends && fill.is_some(),
            })
        }
        b"md" => {
            let (marks, empties) = (flags.invalidates, flags.empties);
            Deed::Delete(Delete { cas, marks, expiry, empties })
        }
        b"ma" => {
            let down = match flags.mode {
                None | Some(b'I' | b'i' | b'+') => false,
                Some(b'D' | b'd' | b'-') => true,
                _ => return refused("CLIENT_ERROR invalid mode for ma M token"),
            };
            let (delta, initial) = (flags.delta.unwrap_or(1), flags.initial);
            let initial = fill.map(|expiry| (initial, expiry));
            Deed::Count(Count { down, delta, cas, initial, expiry })
        }
        b"me" => Deed::Describe,
        _ => return refused("ERROR"),
    };
    let style = Style::Meta { flags: tokens, quiet: flags.quiet, encoded_key: flags.encoded_key };
    Ok(Ask { key, deed, style })
}

pub(super) fn done(
    ask: &Ask<'_>,
    facts: &Facts,
    out: &mut Vec<u8>,
    value: impl FnOnce(&mut Vec<u8>),
) {
    let Style::Meta { flags, quiet, .. } = ask.style else { return };
    let is_get = matches!(ask.deed, Deed::Get(_));
    if ask.deed == Deed::Describe {
        return describe(ask, facts, out);
    }
    if quiet && !is_get && !facts.created {
        return;
    }
    let mut digits = itoa::Buffer::new();
    let number = digits.format(facts.number).as_bytes();
    let counts = matches!(ask.deed, Deed::Count(_));
    let is_known =
        matches!(ask.deed, Deed::Get(Get { has: Some(cas), .. }) if cas == facts.version);
    let shows_value =
        (is_get || counts) && !is_known && flags.iter().any(|flag| flag.first() == Some(&b'v'));
    let len = if counts { number.len() } else { facts.value_len };
    if shows_value {
        out.extend_from_slice(b"VA ");
        push_number(len as u64, out);
    } else {
        out.extend_from_slice(b"HD");
    }
    for flag in flags.iter() {
        let Some(letter) = flag.first() else { continue };
        let figure = match letter {
            b's' => facts.value_len as u64,
            b'c' => facts.version,
            b'f' if is_get => u64::from(facts.client_flags),
            b'l' if is_get => facts.idle_s,
            b'h' if is_get => facts.was_read.into(),
            b't' if is_get || counts => match facts.ttl_s() {
                Some(ttl_s) => ttl_s,
                None => {
                    out.extend_from_slice(b" t-1");
                    continue;
                }
            },
            _ => {
                repeat(ask, flag, out);
                continue;
            }
        };
        out.extend_from_slice(&[b' ', *letter]);
        push_number(figure, out);
    }
    for (is_set, letter) in [(facts.awaited, b'Z'), (facts.stale, b'X'), (facts.won, b'W')] {
        if is_set {
            out.extend_from_slice(&[b' ', letter]);
        }
    }
    out.extend_from_slice(b"\r\n");
    if shows_value {
        if counts {
            out.extend_from_slice(number)
        } else {
            value(out)
        }
        out.extend_from_slice(b"\r\n");
    }
}

pub(super) fn failed(ask: &Ask<'_>, outcome: Outcome, out: &mut Vec<u8>) {
    let Style::Meta { flags, quiet, .. } = ask.style else { return };
    out.extend_from_slice(match (outcome, ask.deed) {
        (_, Deed::Get(_)) if quiet => return,
        (_, Deed::Get(_) | Deed::Describe) => b"EN",
        (Outcome::Missing, _) => b"NF",
        (Outcome::NotStored, _) => b"NS",
        (Outcome::Changed, _) => b"EX",
        (Outcome::NotANumber, _) => {
            let text = b"CLIENT_ERROR cannot increment or decrement non-numeric value\r\n";
            return out.extend_from_slice(text);
        }
    });
    let is_store = matches!(ask.deed, Deed::Store(_));
    for flag in flags.iter().filter(|_| ask.deed != Deed::Describe) {
        match flag {
            b"c" if is_store => out.extend_from_slice(b" c0"),
            _ => repeat(ask, flag, out),
        }
    }
    out.extend_from_slice(b"\r\n");
}

/// Echoes the flags that let a client match the reply to its request: opaque and key.
fn repeat(ask: &Ask<'_>, flag: &[u8], out: &mut Vec<u8>) {
    match flag.first() {
        Some(b'O') => {
            out.push(b' ');
            out.extend_from_slice(flag);
        }
        Some(b'k') => {
            out.extend_from_slice(b" k");
            push_key(ask, out);
            if matches!(ask.style, Style::Meta { encoded_key: true, .. }) {
                out.extend_from_slice(b" b");
            }
        }
        _ => {}
    }
}

fn push_key(ask: &Ask<'_>, out: &mut Vec<u8>) {
    match ask.style {
        Style::Meta { encoded_key: true, .. } => {
            out.extend_from_slice(BASE64.encode(ask.key).as_bytes());
        }
        _ => out.extend_from_slice(ask.key),
    }
}

/// Encodes the `ME` reply: the item's metadata, for debugging.
fn describe(ask: &Ask<'_>, facts: &Facts, out: &mut Vec<u8>) {
    out.extend_from_slice(b"ME ");
    push_key(ask, out);
    let expires = facts.ttl_s().map_or("-1".to_owned(), |ttl_s| ttl_s.to_string());
    let (idle_s, version, len) = (facts.idle_s, facts.version, facts.value_len);
    let fetched = if facts.was_read { "yes" } else { "no" };
    let text =
        format!(" exp={expires} la={idle_s} cas={version} fetch={fetched} cls=1 size={len}\r\n");
    out.extend_from_slice(text.as_bytes());
}
