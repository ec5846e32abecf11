//! Protocol errors. After one, the start of the next request is unknown, so the connection must be
//! closed. The messages match Redis, because operators search for them. `Encoder::protocol_error`
//! adds the `ERR` prefix.

/// The peer violated the protocol. Reply with this error, then close the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// A line of an inline request is too long.
    #[error("Protocol error: too big inline request")]
    TooBigInline,
    /// The multibulk count line is too long.
    #[error("Protocol error: too big mbulk count string")]
    TooBigMultibulkCount,
    /// A bulk length line is too long.
    #[error("Protocol error: too big bulk count string")]
    TooBigBulkCount,
    /// A request's number of arguments is invalid or too large.
    #[error("Protocol error: invalid multibulk length")]
    InvalidMultibulkLength,
    /// An argument's length is invalid, negative or too large.
    #[error("Protocol error: invalid bulk length")]
    InvalidBulkLength,
    /// More arguments than are allowed before authentication.
    #[error("Protocol error: unauthenticated multibulk length")]
    UnauthenticatedMultibulkLength,
    /// A longer argument than is allowed before authentication.
    #[error("Protocol error: unauthenticated bulk length")]
    UnauthenticatedBulkLength,
    /// An argument starts with this byte instead of `$`.
    #[error("Protocol error: expected '$', got '{}'", printable(*.0))]
    ExpectedBulk(u8),
    /// An inline request has an unclosed quote.
    #[error("Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
    /// The request exceeds the total size limit.
    #[error("Protocol error: too big request")]
    TooBigRequest,
    /// The lengths in a binary memcached frame are invalid for its opcode.
    #[error("Protocol error: invalid frame")]
    InvalidFrame,
    /// Client side: a reply starts with this unknown type byte.
    #[error("Protocol error: unknown type '{}'", printable(*.0))]
    UnknownType(u8),
    /// Client side: a number or length in a reply is malformed.
    #[error("Protocol error: malformed reply")]
    InvalidReply,
    /// Client side: a reply exceeds the nesting limit.
    #[error("Protocol error: reply nested too deeply")]
    TooDeep,
}

/// Sanitises a byte for an error message, where a newline would break the framing.
fn printable(byte: u8) -> char {
    match byte {
        b'\r' | b'\n' => ' ',
        0x20..0x7f => byte as char,
        _ => '?',
    }
}
