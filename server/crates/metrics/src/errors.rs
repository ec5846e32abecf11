//! Error replies by code, for alerts and Prometheus.
//!
//! Scripts can invent codes. Those share one counter here, so they neither multiply time series nor
//! crowd out the codes that signal an outage. `INFO errorstats` lists them by name.

use serde::{Deserialize, Serialize};
use velodrome_protocol::resp::Encoded;

use self::Blame::{Client, Server};
use crate::buckets::counter_delta;

/// The length of [`ErrorCounts`], which nodes of different releases exchange.
pub const CODES_MAX: usize = 32;

/// Connections that were rejected at `maxclients`. Their error has the code `ERR`, as in Redis.
pub const MAXCLIENTS: &str = "maxclients";

/// Whose fault an error is.
#[derive(Clone, Copy)]
enum Blame {
    Client,
    /// The request was valid, and the node could not serve it. The text says what to do.
    Server(&'static str),
}

const SEE_STATUS: &str = "velodrome cluster status shows which nodes are down, sick or behind";

/// Every code that Velodrome replies with, by the index of its counter, so new ones go last. A test
/// compares them with the error reference, which is generated from the source.
const CODES: [(&str, Blame); 31] = [
    ("other", Client),
    ("BUSY", Server("run SCRIPT KILL")),
    ("BUSYGROUP", Client),
    ("BUSYKEY", Client),
    ("CLUSTERDOWN", Server(SEE_STATUS)),
    ("ERR", Client),
    ("EXECABORT", Client),
    ("INVALIDOBJ", Client),
    ("ISOLATED", Server(SEE_STATUS)),
    ("LIMITED", Client),
    ("LOADING", Server("wait until velodrome ready succeeds")),
    ("MISCONF", Server("free space on the disk of --data-dir, or repair it")),
    ("MOVED", Client),
    ("NOAUTH", Client),
    ("NOGROUP", Client),
    ("NOPERM", Client),
    ("NOPROTO", Client),
    ("NOQUORUM", Server(SEE_STATUS)),
    ("NOSCRIPT", Client),
    ("OOM", Server("raise --max-memory or delete keys")),
    ("TRYAGAIN", Server(SEE_STATUS)),
    ("UNBLOCKED", Client),
    ("UNCERTAIN", Server(SEE_STATUS)),
    ("UNKILLABLE", Client),
    ("WRONGPASS", Client),
    ("WRONGTYPE", Client),
    ("INPROG", Client),
    ("NOGOODSLAVE", Client),
    ("NOREPLICAS", Server("start the missing replicas, or lower min-replicas-to-write")),
    ("NOTBUSY", Client),
    (MAXCLIENTS, Server("raise maxclients, or find the connection leak with velodrome top")),
];

const _: () = assert!(CODES.len() <= CODES_MAX);

/// What to do about a server error; `None` for any other code.
pub fn cure_of(code: &str) -> Option<&'static str> {
    match CODES.iter().find(|(known, _)| *known == code)?.1 {
        Server(cure) => Some(cure),
        Client => None,
    }
}

/// The error in a reply, beginning with its code. Of memcached's errors, only the server's have one.
#[inline(always)]
pub fn error_in(reply: &[u8]) -> Option<&[u8]> {
    // One comparison settles RESP's strings and arrays.
    if *reply.first()? < b'-' {
        return None;
    }
    match reply {
        [b'S', b'E', ..] | [0x81, _, _, _, _, _, 0, 0x80..=0xff, ..] => memcached_error_in(reply),
        _ => Encoded(reply).error(),
    }
}

#[cold]
fn memcached_error_in(reply: &[u8]) -> Option<&[u8]> {
    const BINARY_HEADER_LEN: usize = 24;
    let text = if reply.starts_with(b"S") { reply } else { reply.get(BINARY_HEADER_LEN..)? };
    let error = text.strip_prefix(b"SERVER_ERROR ").unwrap_or(text);
    if error.starts_with(b"out of memory") || error.starts_with(b"Out of memory") {
        return Some(b"OOM ");
    }
    let code = error.split(|byte| *byte == b' ').next()?;
    cure_of(str::from_utf8(code).ok()?).map(|_| error)
}

/// A counter for each error code.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorCounts(pub(crate) [u64; CODES_MAX]);

impl ErrorCounts {
    /// The counter of this code.
    pub fn of_code(&mut self, code: &str) -> &mut u64 {
        &mut self.0[CODES.iter().position(|(known, _)| *known == code).unwrap_or(0)]
    }

    /// Adds other counts.
    pub fn merge(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, count)| *sum += count);
    }

    /// The errors since an earlier reading.
    pub fn since(&self, before: &Self) -> Self {
        Self(std::array::from_fn(|at| counter_delta(before.0[at], self.0[at])))
    }

    /// Every code with its count.
    pub fn by_code(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        CODES.into_iter().zip(self.0).map(|((code, _), count)| (code, count))
    }

    /// The codes of server errors that have occurred, with their counts.
    pub fn server_errors(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        let all = CODES.into_iter().zip(self.0);
        all.filter_map(|((code, blame), count)| {
            (matches!(blame, Server(_)) && count > 0).then_some((code, count))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_code_of_the_error_reference_is_classified() {
        let reference = include_str!("../../../../docs/reference/errors.md");
        let section = reference.split("\n## ").find(|it| it.starts_with("Redis protocol")).unwrap();
        let rows = section.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
        let expected: BTreeSet<&str> = rows.chain(["other", MAXCLIENTS]).collect();
        assert_eq!(BTreeSet::from(CODES.map(|(code, _)| code)), expected);
    }

    #[test]
    fn unknown_codes_share_a_counter_and_are_no_server_errors() {
        let mut counts = ErrorCounts::default();
        for code in ["MINE", "YOURS", "ERR", "MISCONF", "MISCONF"] {
            *counts.of_code(code) += 1;
        }
        let counted: Vec<_> = counts.by_code().filter(|(_, count)| *count > 0).collect();
        assert_eq!(counted, [("other", 2), ("ERR", 1), ("MISCONF", 2)]);
        assert_eq!(counts.server_errors().collect::<Vec<_>>(), [("MISCONF", 2)]);
        assert_eq!(counts.since(&counts), ErrorCounts::default());
    }
}
