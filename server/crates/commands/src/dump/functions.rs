//! FUNCTION DUMP and RESTORE in the Redis format: the source of each library, preceded by its
//! opcode.

use super::file::FUNCTION;
use super::read::Reader;
use super::{add_footer, strip_footer, write};
use crate::Budget;

/// Maximum combined length of the libraries in a payload.
const SOURCES_LEN_MAX: u32 = 64 << 20;

/// Builds the payload that [`parse_functions`] reads.
#[must_use]
pub fn dump_functions<'a>(sources: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut payload = Vec::new();
    for text in sources {
        payload.push(FUNCTION);
        write::push_string(text, &mut payload);
    }
    add_footer(payload)
}

/// The library sources in a payload. `None` if it is corrupt.
#[must_use]
pub fn parse_functions(payload: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut from, mut budget) = (Reader(strip_footer(payload)?), Budget::new(SOURCES_LEN_MAX));
    let mut sources = Vec::new();
    while !from.0.is_empty() {
        if from.take(1)? != [FUNCTION] {
            return None;
        }
        budget.charge(size_of::<Vec<u8>>()).ok()?;
        sources.push(from.string()?.read(&mut budget).ok()?.into_owned());
    }
    Some(sources)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_of_redis_are_read() {
        // `FUNCTION DUMP` of Redis 7.0 without a library, and with a short one.
        assert_eq!(parse_functions(b"\n\0]\x9b\\@\x0f\x7f\xa2\xda"), Some(Vec::new()));
        let long = [b'x'; 20_000];
        for sources in [&[][..], &[&b"#!lua name=a\n"[..], &long]] {
            let payload = dump_functions(sources.iter().copied());
            assert_eq!(parse_functions(&payload).unwrap(), sources);
            let mut corrupt = payload;
            *corrupt.last_mut().unwrap() ^= 1;
            assert_eq!(parse_functions(&corrupt), None);
        }
    }
}
