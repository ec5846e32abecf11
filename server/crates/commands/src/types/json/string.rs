//! Reads canonical strings.

use std::borrow::Cow;

use super::meter::{Meter, TooMuchWork};
use crate::json_text::{plain_len, unescape};
use crate::limits::PACKED_STEP_BYTES;

/// Converting a byte of a string that may consist of escapes.
const UNESCAPE_NS: usize = 4;

/// The characters of a canonical string.
pub(super) async fn unquote<'a>(
    string: &'a [u8],
    meter: &mut Meter,
) -> Result<Cow<'a, [u8]>, TooMuchWork> {
    let text = &string[1..string.len() - 1];
    let mut has_escape = false;
    for step in text.chunks(PACKED_STEP_BYTES) {
        let len = plain_len(step);
        meter.advance(len).await?;
        has_escape = len < step.len();
        if has_escape {
            break;
        }
    }
    if !has_escape {
        return Ok(text.into());
    }
    let (mut out, mut rest) = (Vec::with_capacity(text.len()), text);
    while !rest.is_empty() {
        let len = unescape(rest, PACKED_STEP_BYTES / UNESCAPE_NS, &mut out);
        meter.advance(len * UNESCAPE_NS).await?;
        rest = &rest[len..];
    }
    Ok(out.into())
}
