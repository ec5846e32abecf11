//! Parses a request's options, one token at a time.

use super::Refused;
use crate::resp::{Args, parse_f64, parse_i64};

/// A cursor over the arguments of a request.
pub(super) struct Words<'a> {
    args: Args<'a>,
    at: usize,
}

impl<'a> Words<'a> {
    /// Starts at the argument `from`.
    pub(super) fn new(args: Args<'a>, from: usize) -> Self {
        Self { args, at: from }
    }

    pub(super) fn next(&mut self) -> Option<&'a [u8]> {
        let word = self.args.try_get(self.at)?;
        self.at += 1;
        Some(word)
    }

    /// Consumes the value of the preceding option.
    pub(super) fn value(&mut self) -> Result<&'a [u8], Refused> {
        self.next().ok_or(Refused::Syntax)
    }

    /// Consumes the value of the preceding option as an integer.
    pub(super) fn integer(&mut self) -> Result<i64, Refused> {
        integer(self.value()?)
    }

    /// Consumes the value of a COUNT option, which must be at least 1.
    pub(super) fn count(&mut self) -> Result<u64, Refused> {
        let count = u64::try_from(self.integer()?).unwrap_or(0);
        if count == 0 {
            return Err(Refused::Text("ERR COUNT must be greater than 0"));
        }
        Ok(count)
    }

    pub(super) fn peek(&self) -> Option<&'a [u8]> {
        self.args.try_get(self.at)
    }

    pub(super) fn left(&self) -> usize {
        self.args.len().saturating_sub(self.at)
    }
}

/// Whether `token` is the keyword `name`, ignoring case.
pub(super) fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// Looks up `token` among the keywords in `choices`, ignoring case.
pub(super) fn choice<T: Copy>(word: &[u8], choices: &[(&str, T)]) -> Result<T, Refused> {
    let chosen = choices.iter().find(|(name, _)| is(word, name));
    chosen.map(|(_, meaning)| *meaning).ok_or(Refused::Syntax)
}

/// Parses an integer argument.
pub(super) fn integer(word: &[u8]) -> Result<i64, Refused> {
    parse_i64(word).ok_or(Refused::NotInteger)
}

/// Parses a database index. It must fit an `i32`, but the database need not exist.
pub(super) fn database(word: &[u8]) -> Result<i64, Refused> {
    let db = integer(word)?;
    if i32::try_from(db).is_err() {
        return Err(Refused::Text(
            "ERR value is out of range, value must between -2147483648 and 2147483647",
        ));
    }
    Ok(db)
}

/// Parses a timeout in milliseconds.
pub(super) fn timeout_ms(word: &[u8]) -> Result<u64, Refused> {
    match parse_i64(word) {
        None => Err(Refused::Text("ERR timeout is not an integer or out of range")),
        Some(ms) => u64::try_from(ms).map_err(|_| Refused::Text("ERR timeout is negative")),
    }
}

/// Parses a blocking command's timeout in fractional seconds, and returns milliseconds.
pub(super) fn timeout_of_seconds(word: &[u8]) -> Result<u64, Refused> {
    const REFUSED: Refused = Refused::Text("ERR timeout is not a float or out of range");
    let ms = parse_f64(word).ok_or(REFUSED)? * 1000.0;
    match ms {
        _ if ms > i64::MAX as f64 => Err(Refused::Text("ERR timeout is out of range")),
        _ if ms < 0.0 => Err(Refused::Text("ERR timeout is negative")),
        // Round up, so that a tiny timeout does not become 0, which blocks indefinitely.
        _ => Ok(ms.ceil() as u64),
    }
}

/// `ON` or `OFF`.
pub(super) fn on_off(word: &[u8]) -> Result<bool, Refused> {
    choice(word, &[("ON", true), ("OFF", false)])
}
