//! What a command has come to, apart from the bytes of its reply.

use velodrome_commands::{ErrorKind, ZeroCopyValue};

/// The outcome of one command.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// A large value that belongs into the reply, and is sent without a copy.
    pub(crate) value: Option<ZeroCopyValue>,
    /// Why it has failed. An error for a memcached client counts as an ordinary reply.
    pub(crate) error: Option<ErrorKind>,
}

impl Outcome {
    /// The outcome of a command that has just written this reply.
    #[inline(always)]
    pub(crate) fn of(reply: &[u8], value: Option<ZeroCopyValue>) -> Self {
        Self { value, error: ErrorKind::of_reply(reply) }
    }

    #[inline(always)]
    pub(crate) fn value_len(&self) -> usize {
        self.value.as_ref().map_or(0, |it| it.value.len())
    }
}
