//! The arguments of a transaction's command, which outlive the turn that received them.

use std::rc::Rc;

use velodrome_engine::LargeRequest;
use velodrome_protocol::resp::{ArgBuf, Args, ArgumentBuffer, SharedSpans};

use crate::limits::{COPIED_ARGUMENTS_MAX, COPIED_BYTES_MAX};

/// The arguments of one command.
#[derive(Debug)]
pub(crate) enum Arguments {
    Copied(ArgumentBuffer),
    /// Still in the buffer that received them, because copying them would stall the shard.
    InPlace {
        request: LargeRequest,
        spans: SharedSpans,
    },
}

impl Arguments {
    pub(crate) fn copied(args: Args<'_>) -> Self {
        Self::Copied(ArgumentBuffer::of(args))
    }

    /// Keeps very many or long arguments in place if they are within `request`, and copies all others.
    /// If their spans are in `parsed`, the batch's buffer, those are not copied either.
    pub(crate) fn of(
        args: Args<'_>,
        request: Option<LargeRequest>,
        parsed: Option<&Rc<ArgBuf>>,
    ) -> Self {
        if let Some(request) = request
            && (args.len() > COPIED_ARGUMENTS_MAX || args.lens().sum::<usize>() > COPIED_BYTES_MAX)
            && let Some(spans) = SharedSpans::new(args, request.as_bytes(), parsed)
        {
            return Self::InPlace { request, spans };
        }
        Self::copied(args)
    }

    pub(crate) fn all(&self) -> Args<'_> {
        match self {
            Self::Copied(buffer) => buffer.all(),
            Self::InPlace { request, spans } => spans.args(request.as_bytes()),
        }
    }
}
