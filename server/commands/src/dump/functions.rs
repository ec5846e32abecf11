//! FUNCTION DUMP and RESTORE in the Redis format: the source of each library, preceded by its
//! opcode.

use super::file::FUNCTION;
use super::read::Reader;
use super::{opened, sealed, write};
use crate::Budget;

/// Maximum combined length of the libraries in a payload.
const TEXTS_LEN_MAX: u32 = 64 << 20;

/// Builds the payload that [`parse_functions`] reads.
#[must_use]
pub fn dump_functions<'a>(texts: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut payload = Vec::new();
    for text in texts {
        payload.push(FUNCTION);
        write::push_text(text, &mut payload);
    }
    sealed(payload)
}

/// The library sources in a payload. `None` if it is corrupt.
#[must_use]
pub fn functions_of(payload: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut from, mut budget) = (Reader(opened(payload)?), Budget::new(TEXTS_LEN_MAX));
    let mut texts = Vec::new();
    while !from.0.is_empty() {
        if from.take(1)? != [FUNCTION] {
            return None;
        }
        budget.charge(size_of::<Vec<u8>>()).ok()?;
        texts.push(from.text()?.read(&mut budget).ok()?.into_owned());
    }
    Some(texts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_of_redis_are_read() {
        // `FUNCTION DUMP` of Redis 7.0 without a library, and with a short one.
        assert_eq!(functions_of(b"\n\0]\x9b\\@\x0f\x7f\xa2\xda"), Some(Vec::new()));
        let long = [b'x'; 20_000];
        for texts in [&[][..], &[&b"#!lua name=a\n"[..], &long]] {
            let payload = dump_functions(texts.iter().copied());
            assert_eq!(functions_of(&payload).unwrap(), texts);
            let mut damaged = payload;
            *damaged.last_mut().unwrap() ^= 1;
            assert_eq!(functions_of(&damaged), None);
        }
    }
}
