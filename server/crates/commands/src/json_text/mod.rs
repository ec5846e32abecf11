//! JSON text as bytes, for stored documents and for the bodies of the HTTP API.
//!
//! Text is read in blocks of 64 bytes. A comparison gives a mask with one bit for each byte, and arithmetic on
//! masks finds the strings, the nesting and the order of tokens without a branch for each of them.

mod block;
mod plain;
mod quoting;
mod scan;
mod strings;
#[cfg(test)]
mod tests;

pub(crate) use self::block::Offsets;
pub use self::plain::{compact_if_plain, is_plain, without_space};
pub(crate) use self::quoting::{SHORT_ESCAPES, escape, escape_byte, plain_len};
pub use self::quoting::{quote, unescape};
pub(crate) use self::scan::{Scan, short_string_len};
pub use self::scan::{child_ranges, string_len};
