//! How often each command ran on this shard, and which errors occurred, with Redis's definitions.
//!
//! A command is counted when it runs; within a transaction that is at EXEC. It was "rejected" if it
//! did not run at all, and "failed" if it ran and returned an error.

use std::borrow::Cow;
use std::collections::BTreeMap;

use velodrome_protocol::command::{SPEC_COUNT, Spec};

use crate::errors::{ErrorCounts, cure_of};

/// Maximum number of distinct error codes that are counted.
pub const ERROR_CODES_MAX: usize = 64;

/// Longest error code in bytes; Redis has the same limit.
const CODE_LEN_MAX: usize = 32;

/// How the error of a refused `EXEC` begins. The refusal follows, with its own code.
pub const REFUSED_EXEC: &[u8] = b"EXECABORT Transaction discarded because of: ";

/// Commands that count as sets.
pub const SETS: [&str; 7] = ["set", "setex", "psetex", "setnx", "getset", "mset", "msetnx"];

/// Commands that count as deletes.
pub const DELETES: [&str; 5] = ["del", "unlink", "getdel", "delex", "delifeq"];

/// A counter for each command, by `Spec::id`.
pub type Counts = Box<[u64; SPEC_COUNT]>;

/// Counts since the start or the last CONFIG RESETSTAT.
#[derive(Clone, Debug)]
pub struct Calls {
    /// Commands that ran.
    pub called: Counts,
    /// Those that returned an error.
    pub failed: Counts,
    /// Those that did not run at all.
    pub rejected: Counts,
    /// Errors by the codes that Velodrome itself uses.
    pub known_errors: ErrorCounts,
    /// Errors by their code, such as `ERR` or `OOM`.
    errors: BTreeMap<String, u64>,
    /// `called` as others have last seen it.
    published: Counts,
}

impl Default for Calls {
    fn default() -> Self {
        let none = || Box::new([0; SPEC_COUNT]);
        let (known_errors, errors) = Default::default();
        Self {
            called: none(),
            failed: none(),
            rejected: none(),
            known_errors,
            errors,
            published: none(),
        }
    }
}

impl Calls {
    /// Sets the counts of all commands to zero, but not those of errors.
    pub fn reset_commands(&mut self) {
        let (known_errors, errors) = (self.known_errors, std::mem::take(&mut self.errors));
        *self = Self { known_errors, errors, ..Self::default() };
    }

    /// Counts a command that runs.
    #[inline]
    pub fn count(&mut self, spec: &Spec) {
        self.called[usize::from(spec.id)] += 1;
    }

    /// Counts several calls of a command.
    pub fn count_many(&mut self, spec: &Spec, count: u64) {
        self.called[usize::from(spec.id)] += count;
    }

    /// Counts a command that ran and failed. `error` begins with its code.
    #[cold]
    pub fn failed(&mut self, spec: &Spec, error: &[u8]) {
        self.failed[usize::from(spec.id)] += 1;
        self.error(error);
    }

    /// Counts a request that did not run. `spec` is `None` for an unknown command.
    pub fn rejected(&mut self, spec: Option<&Spec>, error: &str) {
        if let Some(spec) = spec {
            self.rejected[usize::from(spec.id)] += 1;
        }
        self.error(error.as_bytes());
    }

    /// Counts a request that was counted as a call, and then did not run. It becomes a failed call if
    /// that is published, because a counter that falls would be taken for a reset.
    pub fn revoke(&mut self, spec: &Spec, error: &[u8]) {
        let id = usize::from(spec.id);
        if self.called[id] == self.published[id] {
            return self.failed(spec, error);
        }
        self.called[id] -= 1;
        self.rejected[id] += 1;
        self.error(error);
    }

    /// Notes that others have seen the counts.
    pub fn mark_published(&mut self) {
        self.published.clone_from(&self.called);
    }

    /// Counts an error by its code (the first word), for INFO errorstats.
    pub fn error(&mut self, error: &[u8]) {
        let code = code_of(error);
        *self.known_errors.of_code(&refusal_of_exec(error).unwrap_or_else(|| code.clone())) += 1;
        if self.errors.len() < ERROR_CODES_MAX || self.errors.contains_key(&*code) {
            *self.errors.entry(code.into_owned()).or_default() += 1;
        }
    }

    /// Reverts the count of an error that will be counted again.
    pub fn uncount_error(&mut self, error: &[u8]) {
        let code = code_of(error);
        for count in
            self.errors.get_mut(&*code).into_iter().chain([self.known_errors.of_code(&code)])
        {
            *count = count.saturating_sub(1);
        }
    }

    /// All commands that ran.
    pub fn sum(&self) -> u64 {
        self.called.iter().sum()
    }

    /// The errors by their code, such as `ERR` or `OOM`.
    pub fn errors(&self) -> &BTreeMap<String, u64> {
        &self.errors
    }
}

/// As much of an error as its statistics need.
pub fn error_prefix(error: &[u8]) -> Vec<u8> {
    match refusal_of_exec(error) {
        Some(code) => [REFUSED_EXEC, code.as_bytes(), b" "].concat(),
        None => [code_of(error).as_bytes(), b" "].concat(),
    }
}

/// The code of the server error for which an `EXEC` was refused. Alerts count that, not `EXECABORT`.
fn refusal_of_exec(error: &[u8]) -> Option<Cow<'_, str>> {
    error.strip_prefix(REFUSED_EXEC).map(code_of).filter(|code| cure_of(code).is_some())
}

fn code_of(error: &[u8]) -> Cow<'_, str> {
    let start = &error[..error.len().min(CODE_LEN_MAX)];
    let code = start.split(|byte| *byte == b' ').next().unwrap_or_default();
    // A script can invent any code. These would break the format of INFO.
    let is_separator = |byte: &u8| byte.is_ascii_whitespace() || *byte == b':';
    let is_code = (1..start.len()).contains(&code.len()) && !code.iter().any(is_separator);
    String::from_utf8_lossy(if is_code { code } else { b"ERR" })
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::command::find;
    use velodrome_protocol::memcached::ReplyFormat;
    use velodrome_protocol::resp::{Encoder, Proto};

    use super::*;
    use crate::errors::MAXCLIENTS;
    use crate::errors::error_in;

    #[test]
    fn every_server_error_is_counted_in_every_protocol_and_in_exec() {
        let codes = ErrorCounts::default().by_code().map(|(code, _)| code);
        for code in codes.filter(|code| cure_of(code).is_some() && *code != MAXCLIENTS) {
            let (mut calls, error) = (Calls::default(), format!("{code} it has not run"));
            let formats = [ReplyFormat::Text, ReplyFormat::Binary { opcode: 1, opaque: 7 }];
            for proto in formats.map(Proto::Memcached).into_iter().chain([Proto::Resp2]) {
                let mut reply = Vec::new();
                Encoder::new(&mut reply, proto).error(&error);
                calls.failed(find(b"set").unwrap(), error_in(&reply).unwrap());
            }
            calls.error(&error_prefix(&[REFUSED_EXEC, error.as_bytes()].concat()));
            assert_eq!(error_in(b"SERVER_ERROR object too large\r\n"), None);
            assert_eq!(calls.known_errors.server_errors().collect::<Vec<_>>(), [(code, 4)]);
            assert_eq!(calls.errors["EXECABORT"], 1, "as in Redis");
        }
    }

    #[test]
    fn errors_are_counted_by_command_and_by_code() {
        let mut calls = Calls::default();
        let get = find(b"get").unwrap();
        calls.failed(get, b"OOM no memory\r\n");
        calls.rejected(Some(get), "ERR wrong");
        calls.rejected(None, "ERRwithoutablankinthefirstthirtytwobytes x");
        let id = usize::from(get.id);
        assert_eq!((calls.failed[id], calls.rejected[id]), (1, 1));
        assert_eq!(*calls.errors(), [("ERR".to_owned(), 2), ("OOM".to_owned(), 1)].into());
        (0..2 * ERROR_CODES_MAX).for_each(|at| calls.rejected(None, &format!("E{at} x")));
        assert_eq!(calls.errors.len(), ERROR_CODES_MAX);
    }
}
