//! A batch of requests between parsing and execution.

use std::rc::Rc;

use velodrome_engine::Key;
use velodrome_ids::{ShardId, Slot};
use velodrome_protocol::command::{Spec, flags};
use velodrome_protocol::memcached::Framing;
use velodrome_protocol::resp::{ArgBuf, Args, ProtocolError};

use crate::limits::COPIED_ARGUMENTS_MAX;
use crate::mail::batch::TakenRun;

/// Where a request is in the input of a turn.
#[derive(Debug)]
pub(super) struct ParsedRequest {
    pub(super) input: usize,
    pub(super) start: usize,
    pub(super) end: usize,
    pub(super) spans: std::ops::Range<usize>,
    pub(super) protocol_error: Option<ProtocolError>,
    /// The parser's framing state after this request.
    pub(super) framing: Framing,
}

/// A key with its slot and owning shard.
#[derive(Debug)]
pub(crate) struct LocatedKey<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) slot: Slot,
    /// The shard that owns the key.
    pub(crate) core: ShardId,
    /// The database that was selected when the batch was parsed.
    pub(crate) db: u8,
    /// The hashed key, if this shard owns it or has borrowed its store.
    pub(crate) local_key: Option<Key<'a>>,
}

/// A request whose data is being prefetched.
#[derive(Debug)]
pub(crate) struct PreparedRequest<'a> {
    pub(crate) args: Args<'a>,
    /// The command's row in the table; `None` for an unknown command.
    pub(crate) spec: Option<&'static Spec>,
    /// The key, if the request has exactly one.
    pub(crate) key: Option<LocatedKey<'a>>,
}

impl<'a> PreparedRequest<'a> {
    /// The request's key, and whether it is written.
    #[inline]
    pub(super) fn access(&mut self) -> Option<(&mut LocatedKey<'a>, bool)> {
        Some((self.key.as_mut()?, self.spec?.flags.contains(flags::WRITE)))
    }

    /// The request's key with its hash, if this shard holds its store.
    pub(super) fn hashed_key(&self) -> Option<&Key<'a>> {
        self.key.as_ref().and_then(|located| located.local_key.as_ref())
    }
}

/// Scratch vectors for a batch, kept to reuse their allocations.
#[derive(Debug, Default)]
pub(crate) struct BatchBuffers {
    pub(super) arguments: ArgBuf,
    /// The arguments of the running batch, if there are very many.
    shared_arguments: Option<Rc<ArgBuf>>,
    pub(super) requests: Vec<ParsedRequest>,
    pub(super) prepared: Vec<PreparedRequest<'static>>,
    /// Requests from other shards, and their keys.
    pub(crate) runs: Vec<TakenRun>,
    pub(crate) keys: Vec<Option<Key<'static>>>,
    /// The memory of an earlier reply.
    pub(crate) reply: Vec<u8>,
}

impl BatchBuffers {
    /// Takes the arguments of a batch if there are very many, so that a transaction can keep them
    /// without a copy. That lasts until [`BatchBuffers::end_sharing`].
    #[inline]
    pub(super) fn share_if_many(&mut self, arguments: &mut ArgBuf) -> Option<Rc<ArgBuf>> {
        (arguments.len() > COPIED_ARGUMENTS_MAX)
            .then(|| Rc::clone(self.shared_arguments.insert(Rc::new(std::mem::take(arguments)))))
    }

    #[inline]
    pub(super) fn end_sharing(&mut self) {
        self.shared_arguments = None;
    }

    pub(crate) fn shared_arguments(&self) -> Option<&Rc<ArgBuf>> {
        self.shared_arguments.as_ref()
    }
}

/// Reuses a vector's allocation for the next batch, because a fresh one would not be in the CPU
/// cache.
pub(crate) fn recycle_vec<Old, New>(mut list: Vec<Old>) -> Vec<New> {
    list.clear();
    // Both types have the same size and alignment, so `collect` keeps the memory.
    list.into_iter().map(|_| unreachable!("the list is empty")).collect()
}
