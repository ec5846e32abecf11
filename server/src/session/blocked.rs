//! The session's state for a blocking command such as BLPOP.

use crate::mail::argument_buffer::ArgumentBuffer;
use crate::tracking::SharedBytes;

/// A blocked command, on its client's shard.
#[derive(Debug)]
pub(crate) struct Blocked {
    pub(crate) args: ArgumentBuffer,
    /// Its entry in the reply queue.
    pub(crate) reply_index: u32,
    pub(crate) since_ms: u64,
    /// `None` if there is no timeout.
    pub(crate) until_ms: Option<u64>,
    /// A key of the wrong type is an error, not a reason to keep waiting.
    pub(crate) fails_on_wrong_type: bool,
    /// No attempt is in flight.
    pub(crate) is_parked: bool,
    /// Keys that were signalled as ready and have not been tried yet.
    pub(crate) ready_keys: Vec<SharedBytes>,
    /// Some key currently has no shard that would signal it, so the command retries periodically.
    pub(crate) must_poll: bool,
    /// The shards on which it is registered.
    pub(crate) shards: Vec<u16>,
    /// The error with which CLIENT UNBLOCK or an ACL change ended it.
    pub(crate) error: Option<String>,
}
