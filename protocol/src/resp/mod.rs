//! RESP2 and RESP3, for servers and clients. Parsing never depends on how the input is fragmented.

mod args;
mod argument_buffer;
mod client;
mod encoded;
mod encoder;
mod error;
mod inline;
mod limits;
mod number;
mod request;
mod shared_spans;

pub use args::{ArgBuf, Args, Span};
pub use argument_buffer::{ArgumentBuffer, ArgumentRange};
pub use client::{ReplyKind, ReplyParser, Skipped, Value, encode_command};
pub use encoded::{Elements, Encoded};
pub use encoder::{Encoder, Proto, Reply, SimpleReply};
pub use error::ProtocolError;
pub use inline::words as inline_words;
pub use limits::{
    ARG_LEN_UNAUTHENTICATED_MAX_BYTES, ARGS_MAX, ARGS_UNAUTHENTICATED_MAX,
    CLIENT_NAME_LEN_MAX_BYTES, COMMAND_NAMES_MAX, INLINE_LEN_MAX_BYTES, REPLY_DEPTH_MAX,
    REQUEST_LEN_HARD_MAX_BYTES, RequestLimits, VALUE_LEN_DEFAULT_MAX_BYTES,
};
pub(crate) use number::parse_f64_saturating;
pub use number::{format_significant, parse_f64, parse_i64};
pub use request::{Parsed, RequestParser};
pub use shared_spans::SharedSpans;
