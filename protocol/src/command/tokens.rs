//! Parses a request's options, one token at a time.

use super::CommandError;
use crate::resp::{Args, parse_f64, parse_i64};

/// A cursor over the arguments of a request.
pub(super) struct Tokens<'a> {
    args: Args<'a>,
    at: usize,
}

impl<'a> Tokens<'a> {
    /// Starts at the argument `from`.
    pub(super) fn new(args: Args<'a>, from: usize) -> Self {
        Self { args, at: from }
    }

    pub(super) fn next(&mut self) -> Option<&'a [u8]> {
        let token = self.args.try_get(self.at)?;
        self.at += 1;
        Some(token)
    }

    /// Consumes the value of the preceding option.
    pub(super) fn value(&mut self) -> Result<&'a [u8], CommandError> {
        self.next().ok_or(CommandError::Syntax)
    }

    /// Consumes the value of the preceding option as an integer.
    pub(super) fn integer(&mut self) -> Result<i64, CommandError> {
        integer(self.value()?)
    }

    /// The same for an integer that must not be negative; `error` is the reply if it is.
    pub(super) fn unsigned(&mut self, error: &'static str) -> Result<u64, CommandError> {
        u64::try_from(self.integer()?).map_err(|_| CommandError::Static(error))
    }

    /// Consumes the value of a COUNT option, which must be at least 1.
    pub(super) fn count(&mut self) -> Result<u64, CommandError> {
        let count = u64::try_from(self.integer()?).unwrap_or(0);
        if count == 0 {
            return Err(CommandError::Static("ERR COUNT must be greater than 0"));
        }
        Ok(count)
    }

    /// Consumes `count` tokens; `None` if there are fewer.
    pub(super) fn take(&mut self, count: usize) -> Option<Args<'a>> {
        let taken =
            (count <= self.remaining()).then(|| self.args.range(self.at..self.at + count))?;
        self.at += count;
        Some(taken)
    }

    pub(super) fn remaining(&self) -> usize {
        self.args.len().saturating_sub(self.at)
    }
}

/// Whether `token` is the keyword `name`, ignoring case.
pub(super) fn is(token: &[u8], name: &str) -> bool {
    token.eq_ignore_ascii_case(name.as_bytes())
}

/// Looks up `token` among the keywords in `choices`, ignoring case.
pub(super) fn choice<T: Copy>(token: &[u8], choices: &[(&str, T)]) -> Result<T, CommandError> {
    let chosen = choices.iter().find(|(name, _)| is(token, name));
    chosen.map(|(_, value)| *value).ok_or(CommandError::Syntax)
}

/// Whether the request ends with the optional keyword `name` at index `at`. Anything else from there
/// on is a syntax error.
pub(super) fn ends_with_option(
    args: Args<'_>,
    at: usize,
    name: &str,
) -> Result<bool, CommandError> {
    match args.try_get(at) {
        None => Ok(false),
        Some(token) if is(token, name) && args.len() == at + 1 => Ok(true),
        Some(_) => Err(CommandError::Syntax),
    }
}

/// Parses an integer argument.
pub(super) fn integer(token: &[u8]) -> Result<i64, CommandError> {
    parse_i64(token).ok_or(CommandError::NotInteger)
}

/// Parses a database index. It must fit an `i32`, but the database need not exist.
pub(super) fn database(token: &[u8]) -> Result<i64, CommandError> {
    let db = integer(token)?;
    if i32::try_from(db).is_err() {
        return Err(CommandError::Static(
            "ERR value is out of range, value must between -2147483648 and 2147483647",
        ));
    }
    Ok(db)
}

/// Parses a timeout in milliseconds.
pub(super) fn timeout_ms(token: &[u8]) -> Result<u64, CommandError> {
    match parse_i64(token) {
        None => Err(CommandError::Static("ERR timeout is not an integer or out of range")),
        Some(ms) => u64::try_from(ms).map_err(|_| CommandError::Static("ERR timeout is negative")),
    }
}

/// Parses a blocking command's timeout in fractional seconds, and returns milliseconds.
pub(super) fn timeout_seconds_as_ms(token: &[u8]) -> Result<u64, CommandError> {
    const INVALID: CommandError =
        CommandError::Static("ERR timeout is not a float or out of range");
    let ms = parse_f64(token).ok_or(INVALID)? * 1000.0;
    match ms {
        _ if ms > i64::MAX as f64 => Err(CommandError::Static("ERR timeout is out of range")),
        _ if ms < 0.0 => Err(CommandError::Static("ERR timeout is negative")),
        // Round up, so that a tiny timeout does not become 0, which blocks indefinitely.
        _ => Ok(ms.ceil() as u64),
    }
}

/// `ON` or `OFF`.
pub(super) fn on_off(token: &[u8]) -> Result<bool, CommandError> {
    choice(token, &[("ON", true), ("OFF", false)])
}
