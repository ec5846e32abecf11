//! JSON text as editors and shells save it.

use std::borrow::Cow;

/// Removes a byte-order mark, and converts the UTF-16 that Windows PowerShell writes. Anything else is
/// returned unchanged, for the JSON parser to judge.
pub(crate) fn utf8_of(bytes: &[u8]) -> Cow<'_, [u8]> {
    let (units, unit): (_, fn([u8; 2]) -> u16) = match bytes {
        [0xef, 0xbb, 0xbf, text @ ..] => return text.into(),
        [0xff, 0xfe, units @ ..] => (units, u16::from_le_bytes),
        [0xfe, 0xff, units @ ..] => (units, u16::from_be_bytes),
        text => return text.into(),
    };
    let (units, rest) = units.as_chunks();
    match char::decode_utf16(units.iter().copied().map(unit)).collect::<Result<String, _>>() {
        Ok(text) if rest.is_empty() => text.into_bytes().into(),
        _ => bytes.into(),
    }
}

/// A field name without case and separators, so that `ttl_ms` equals `ttlMs`.
pub(crate) fn folded(name: &str) -> String {
    name.to_ascii_lowercase().replace(['_', '-', ' '], "")
}
