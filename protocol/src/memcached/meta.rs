//! The meta protocol: a two-letter command, a key, and one-letter flags with optional tokens.
//!
//! A reply returns the requested fields in the order of the flags.

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

use super::key_request::{
    Arithmetic, Delete, Expiry, Failure, Get, ItemInfo, Mode, Operation, ReplyStyle, Storage,
};
use super::text::push_number;
use super::{KeyRequest, MALFORMED, number};
use crate::command::CommandError;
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
pub(super) fn is_read_only<'a>(mut flags: impl Iterator<Item = &'a [u8]>) -> bool {
    !flags.any(|flag| matches!(flag.first(), Some(b'N' | b'R' | b'T')))
}

/// The parsed flags. Each command uses a subset.
#[derive(Default)]
struct Flags {
    encoded_key: bool,
    quiet: bool,
    value: bool,
    invalidate: bool,
    remove_value: bool,
    wants_access_info: bool,
    no_lru_bump: bool,
    mode: Option<u8>,
    client_flags: u32,
    cas: Option<u64>,
    expiry: Option<Expiry>,
    vivify: Option<Expiry>,
    recache_s: Option<i64>,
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
                b'I' => flags.invalidate = true,
                b'x' => flags.remove_value = true,
                b'h' | b'l' => flags.wants_access_info = true,
                b'u' => flags.no_lru_bump = true,
                b'N' => flags.vivify = Some(Expiry(time()?)),
                b'T' => flags.expiry = Some(Expiry(time()?)),
                b'R' => flags.recache_s = Some(time()?),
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
pub(super) fn decode<'a>(
    key: &'a [u8],
    value: &'a [u8],
    words: Args<'a>,
) -> Result<KeyRequest<'a>, CommandError> {
    let error = |text| Err(CommandError::Static(text));
    let verb = words.get(0);
    if words.len() > WORDS_MAX {
        return error("CLIENT_ERROR options flags are too long");
    }
    let tokens = words.slice(if verb == b"ms" { 2 } else { 1 });
    let flags = match Flags::read(tokens.iter()) {
        Ok(flags) => flags,
        Err(_) if matches!(verb, b"md" | b"ma") => {
            return error("CLIENT_ERROR invalid or duplicate flag");
        }
        Err(text) => return error(text),
    };
    let Flags { cas, expiry, vivify, recache_s, wants_access_info, no_lru_bump, .. } = flags;
    let operation = match verb {
        b"mg" => Operation::Get(Get {
            expiry,
            vivify,
            recache_s,
            wants_access_info,
            no_lru_bump,
            reports_stale: true,
            known_cas: cas,
        }),
        b"ms" => {
            let mode = match flags.mode {
                None | Some(b'S' | b's') => Mode::Set,
                Some(b'E' | b'e') => Mode::Add,
                Some(b'R' | b'r') => Mode::Replace,
                Some(b'A' | b'a') => Mode::Append,
                Some(b'P' | b'p') => Mode::Prepend,
                _ => return error("CLIENT_ERROR invalid mode for ms M token"),
            };
            let extends = matches!(mode, Mode::Append | Mode::Prepend);
            Operation::Store(Storage {
                mode,
                value,
                client_flags: flags.client_flags,
                expiry: vivify.filter(|_| extends).or(expiry).unwrap_or_default(),
                cas,
                stale_if_outdated: flags.invalidate,
                creates: extends && vivify.is_some(),
            })
        }
        b"md" => {
            let (marks, remove_value) = (flags.invalidate, flags.remove_value);
            Operation::Delete(Delete { cas, invalidate: marks, expiry, remove_value })
        }
        b"ma" => {
            let decrement = match flags.mode {
                None | Some(b'I' | b'i' | b'+') => false,
                Some(b'D' | b'd' | b'-') => true,
                _ => return error("CLIENT_ERROR invalid mode for ma M token"),
            };
            let (delta, initial) = (flags.delta.unwrap_or(1), flags.initial);
            let initial = vivify.map(|expiry| (initial, expiry));
            Operation::Arithmetic(Arithmetic { decrement, delta, cas, initial, expiry })
        }
        b"me" => Operation::Describe,
        _ => return error("ERROR"),
    };
    let style =
        ReplyStyle::Meta { flags: tokens, quiet: flags.quiet, encoded_key: flags.encoded_key };
    Ok(KeyRequest { key, operation, style })
}

/// Encodes the memcached meta reply to a successful request (`HD`, `VA` or `ME`), with the
/// requested flags.
pub(super) fn encode_success(
    request: &KeyRequest<'_>,
    item: &ItemInfo,
    out: &mut Vec<u8>,
    value: impl FnOnce(&mut Vec<u8>),
) {
    let ReplyStyle::Meta { flags, quiet, .. } = request.style else { return };
    let is_get = matches!(request.operation, Operation::Get(_));
    if request.operation == Operation::Describe {
        return describe(request, item, out);
    }
    if quiet && !is_get && !item.created {
        return;
    }
    let mut digits = itoa::Buffer::new();
    let number = digits.format(item.number).as_bytes();
    let is_arithmetic = matches!(request.operation, Operation::Arithmetic(_));
    let client_has_value = matches!(request.operation, Operation::Get(Get { known_cas: Some(cas), .. }) if cas == item.version);
    let returns_value = (is_get || is_arithmetic)
        && !client_has_value
        && flags.iter().any(|flag| flag.first() == Some(&b'v'));
    let len = if is_arithmetic { number.len() } else { item.value_len };
    if returns_value {
        out.extend_from_slice(b"VA ");
        push_number(len as u64, out);
    } else {
        out.extend_from_slice(b"HD");
    }
    for flag in flags.iter() {
        let Some(letter) = flag.first() else { continue };
        let flag_value = match letter {
            b's' => item.value_len as u64,
            b'c' => item.version,
            b'f' if is_get => u64::from(item.client_flags),
            b'l' if is_get => item.idle_s,
            b'h' if is_get => item.was_read.into(),
            b't' if is_get || is_arithmetic => match item.ttl_s() {
                Some(ttl_s) => ttl_s,
                None => {
                    out.extend_from_slice(b" t-1");
                    continue;
                }
            },
            _ => {
                echo_flag(request, flag, out);
                continue;
            }
        };
        out.extend_from_slice(&[b' ', *letter]);
        push_number(flag_value, out);
    }
    for (is_set, letter) in [(item.win_taken, b'Z'), (item.stale, b'X'), (item.won, b'W')] {
        if is_set {
            out.extend_from_slice(&[b' ', letter]);
        }
    }
    out.extend_from_slice(b"\r\n");
    if returns_value {
        if is_arithmetic {
            out.extend_from_slice(number)
        } else {
            value(out)
        }
        out.extend_from_slice(b"\r\n");
    }
}

/// Encodes the memcached meta reply to a miss or a failed condition: `EN`, `NF`, `NS` or `EX`.
pub(super) fn encode_failure(request: &KeyRequest<'_>, failure: Failure, out: &mut Vec<u8>) {
    let ReplyStyle::Meta { flags, quiet, .. } = request.style else { return };
    out.extend_from_slice(match (failure, request.operation) {
        (_, Operation::Get(_)) if quiet => return,
        (_, Operation::Get(_) | Operation::Describe) => b"EN",
        (Failure::Missing, _) => b"NF",
        (Failure::NotStored, _) => b"NS",
        (Failure::CasMismatch, _) => b"EX",
        (Failure::NotANumber, _) => {
            let text = b"CLIENT_ERROR cannot increment or decrement non-numeric value\r\n";
            return out.extend_from_slice(text);
        }
    });
    let is_store = matches!(request.operation, Operation::Store(_));
    for flag in flags.iter().filter(|_| request.operation != Operation::Describe) {
        match flag {
            b"c" if is_store => out.extend_from_slice(b" c0"),
            _ => echo_flag(request, flag, out),
        }
    }
    out.extend_from_slice(b"\r\n");
}

/// Echoes the flags that let a client match the reply to its request: opaque and key.
fn echo_flag(request: &KeyRequest<'_>, flag: &[u8], out: &mut Vec<u8>) {
    match flag.first() {
        Some(b'O') => {
            out.push(b' ');
            out.extend_from_slice(flag);
        }
        Some(b'k') => {
            out.extend_from_slice(b" k");
            push_key(request, out);
            if matches!(request.style, ReplyStyle::Meta { encoded_key: true, .. }) {
                out.extend_from_slice(b" b");
            }
        }
        _ => {}
    }
}

fn push_key(request: &KeyRequest<'_>, out: &mut Vec<u8>) {
    match request.style {
        ReplyStyle::Meta { encoded_key: true, .. } => {
            out.extend_from_slice(BASE64.encode(request.key).as_bytes());
        }
        _ => out.extend_from_slice(request.key),
    }
}

/// Encodes the `ME` reply: the item's metadata, for debugging.
fn describe(request: &KeyRequest<'_>, item: &ItemInfo, out: &mut Vec<u8>) {
    out.extend_from_slice(b"ME ");
    push_key(request, out);
    let expires = item.ttl_s().map_or("-1".to_owned(), |ttl_s| ttl_s.to_string());
    let (idle_s, version, len) = (item.idle_s, item.version, item.value_len);
    let fetched = if item.was_read { "yes" } else { "no" };
    let text =
        format!(" exp={expires} la={idle_s} cas={version} fetch={fetched} cls=1 size={len}\r\n");
    out.extend_from_slice(text.as_bytes());
}
