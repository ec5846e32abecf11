//! The parser of a connection, which speaks RESP or memcached's protocols.

use velodrome_protocol::memcached::{self, Framing};
use velodrome_protocol::resp::{self, ArgBuf, Parsed, RequestLimits};

use crate::session::received::PartialRequest;

#[derive(Debug)]
pub(crate) enum Parser {
    Resp(resp::RequestParser),
    Memcached(memcached::RequestParser),
}

impl Default for Parser {
    fn default() -> Self {
        Self::Resp(resp::RequestParser::new())
    }
}

impl Parser {
    #[inline]
    pub(crate) fn next(
        &mut self,
        bytes: &[u8],
        args: &mut ArgBuf,
        limits: &RequestLimits,
    ) -> Parsed {
        match self {
            Self::Resp(parser) => parser.next(bytes, args, limits),
            Self::Memcached(parser) => parser.next(bytes, args, limits),
        }
    }

    /// The memcached parser state carried from one request to the next. RESP has none.
    #[inline]
    pub(crate) fn framing(&self) -> Framing {
        match self {
            Self::Resp(_) => Framing::default(),
            Self::Memcached(parser) => parser.framing(),
        }
    }

    /// Resets the parser to its state at the end of an earlier request, so that what follows can be
    /// parsed again.
    pub(crate) fn restart(&mut self, framing: Framing) {
        *self = match self {
            Self::Resp(_) => Self::default(),
            Self::Memcached(_) => Self::Memcached(framing.into()),
        };
    }

    /// What is known of the request that is incomplete.
    pub(crate) fn partial_request(&self) -> PartialRequest {
        let (argument, parsed_arguments) = match self {
            Self::Resp(parser) => (parser.pending_argument(), parser.parsed_arguments()),
            Self::Memcached(parser) => (parser.pending_argument(), 0),
        };
        PartialRequest { argument: argument.map(|(from, len)| from..from + len), parsed_arguments }
    }
}
