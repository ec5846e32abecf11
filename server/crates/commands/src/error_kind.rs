//! Why a command has failed, as far as the server acts on that.
//!
//! Nodes exchange errors as text. [`ErrorKind::of`] is the only code that interprets it, so the texts
//! that it tells apart are defined here.

use velodrome_protocol::command::Command;
use velodrome_protocol::resp::Encoded;

use crate::budget::OVER_BUDGET;
use crate::growth::may_amplify;

/// The error for a write that exceeds the memory limit.
pub const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";
/// The error for a write that exceeds the limit of the kept databases.
pub const KEPT_FULL: &str = "OOM command not allowed when kept databases use more memory than 'keep-memory-max', \
     or that share of 'max-items'.";
/// The error for a read whose node has failed.
pub const LOST_READ: &str = "TRYAGAIN The node that has this key stopped responding; try again";
/// The error for a read that the replicas have not confirmed.
pub const UNCONFIRMED_READ: &str =
    "TRYAGAIN Too few replicas confirmed in time that this value is current; try again";
/// Why a node turns away a step of another node's transaction. That waits, and tries again.
pub const WRITES_DELAYED: &str = "TRYAGAIN The node that has this key delays writes; try again";
/// The error for a write in a cluster that has run, but is not in the primary's append-only log. The
/// failover that follows may keep or drop it.
pub const UNLOGGED_WRITE: &str =
    "UNCERTAIN The append-only log's disk is full or has failed: the write may or may not persist";

/// The kind of an error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// [`OUT_OF_MEMORY`].
    OutOfMemory,
    /// [`KEPT_FULL`].
    KeptFull,
    /// A write exceeds another limit of its shard's memory.
    TooLarge,
    /// A result exceeds the result limit.
    OverBudget,
    /// A key has another type.
    WrongType,
    /// The request makes no sense, or not for its key's value.
    Invalid,
    /// [`LOST_READ`] or [`UNCONFIRMED_READ`].
    LostRead,
    /// [`WRITES_DELAYED`].
    Delayed,
    /// The request has not run for another reason that soon passes.
    TryAgain,
    /// No primary or no quorum serves a key.
    Unavailable,
    /// [`UNLOGGED_WRITE`].
    Unlogged,
    /// A write may or may not have run, or may not last.
    Uncertain,
    /// Any other, such as that of a script.
    Other,
}

/// How errors begin. The first match counts.
const PREFIXES: &[(&str, ErrorKind)] = &[
    (OUT_OF_MEMORY, ErrorKind::OutOfMemory),
    (KEPT_FULL, ErrorKind::KeptFull),
    ("OOM", ErrorKind::TooLarge),
    // `EngineError::ItemTooLong`. Beyond `proto-max-bulk-len`, the text is another.
    ("ERR value of ", ErrorKind::TooLarge),
    (OVER_BUDGET, ErrorKind::OverBudget),
    ("WRONGTYPE", ErrorKind::WrongType),
    ("ERR", ErrorKind::Invalid),
    ("Err ", ErrorKind::Invalid),
    (LOST_READ, ErrorKind::LostRead),
    (UNCONFIRMED_READ, ErrorKind::LostRead),
    (WRITES_DELAYED, ErrorKind::Delayed),
    ("TRYAGAIN", ErrorKind::TryAgain),
    ("CLUSTERDOWN", ErrorKind::Unavailable),
    ("NOQUORUM", ErrorKind::Unavailable),
    ("LOADING", ErrorKind::Unavailable),
    (UNLOGGED_WRITE, ErrorKind::Unlogged),
    ("UNCERTAIN ", ErrorKind::Uncertain),
];

impl ErrorKind {
    /// The kind of an error whose text begins with its code.
    #[cold]
    #[must_use]
    pub fn of(text: &[u8]) -> Self {
        let found = PREFIXES.iter().find(|(prefix, _)| text.starts_with(prefix.as_bytes()));
        found.map_or(Self::Other, |(_, kind)| *kind)
    }

    /// The kind of an encoded reply; `None` if it is no error.
    #[inline(always)]
    #[must_use]
    pub fn of_reply(reply: &[u8]) -> Option<Self> {
        Encoded(reply).error().map(Self::of)
    }

    /// Whether a write does not fit into its shard's memory.
    #[must_use]
    pub fn is_out_of_memory(self) -> bool {
        matches!(self, Self::OutOfMemory | Self::KeptFull | Self::TooLarge)
    }

    /// Whether a command has stored nothing because of a limit on memory.
    #[must_use]
    pub fn is_lack_of_memory_for(self, command: &Command<'_>) -> bool {
        self.is_out_of_memory() || self == Self::OverBudget && may_amplify(command)
    }

    /// Whether the request has changed nothing, and another try may succeed at once.
    #[must_use]
    pub fn is_retryable(self) -> bool {
        matches!(self, Self::LostRead | Self::Delayed | Self::TryAgain)
    }

    /// Whether a write may have taken effect.
    #[must_use]
    pub fn is_in_doubt(self) -> bool {
        matches!(self, Self::Unlogged | Self::Uncertain)
    }

    /// Whether it stands for a reply that a failover has taken.
    #[must_use]
    pub fn is_lost_reply(self) -> bool {
        matches!(self, Self::LostRead | Self::Uncertain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_prefix_hides_a_later_one() {
        for (prefix, kind) in PREFIXES {
            assert_eq!(ErrorKind::of_reply(format!("-{prefix}\r\n").as_bytes()), Some(*kind));
        }
        assert_eq!(ErrorKind::of_reply(b"-MYCODE from a script\r\n"), Some(ErrorKind::Other));
        assert_eq!(ErrorKind::of_reply(b"$4\r\n-OOM\r\n"), None);
    }
}
