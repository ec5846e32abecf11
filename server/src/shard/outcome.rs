//! What a command has come to, apart from the bytes of its reply.

use velodrome_commands::{ErrorKind, ZeroCopyValue};
use velodrome_metrics::errors::error_in;

/// The outcome of one command.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// A large value that belongs into the reply, and is sent without a copy.
    pub(crate) value: Option<ZeroCopyValue>,
    /// Why it has failed. Of memcached's errors, only the server's count.
    pub(crate) error: Option<ErrorKind>,
}

impl Outcome {
    /// The outcome of a command that has just written this reply.
    #[inline(always)]
    pub(crate) fn of(reply: &[u8], value: Option<ZeroCopyValue>) -> Self {
        Self { value, error: error_in(reply).map(ErrorKind::of) }
    }

    #[inline(always)]
    pub(crate) fn value_len(&self) -> usize {
        self.value.as_ref().map_or(0, |it| it.value.len())
    }
}
