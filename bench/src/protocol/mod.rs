//! Client side of all protocols: encodes requests and parses replies.
//!
//! The request and reply types are protocol-independent. This module does no I/O.

pub mod atomic;
mod http;
mod memcached_binary;
mod memcached_meta;
mod memcached_text;
mod resp;

use memcached_text::TextParser;
pub use resp::{encode_line, encode_words};
use velodrome_protocol::resp::ReplyParser;

/// Longest value, in bytes.
pub const VALUE_LEN_MAX: usize = 64 << 20;
/// Longest line of a reply, in bytes.
const LINE_LEN_MAX: usize = 8_192;

/// The protocol used with a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// RESP, the protocol of Redis and Valkey.
    #[default]
    Resp,
    /// memcached's text protocol.
    MemcachedText,
    /// memcached's meta commands.
    MemcachedMeta,
    /// memcached's binary protocol.
    MemcachedBinary,
    /// Velodrome's routes for single keys.
    Http,
}

/// What a request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Command {
    /// Read one value.
    Get,
    /// Write one value.
    Set,
    /// Remove one key.
    Delete,
    /// Add one to a counter.
    Incr,
    /// Read many values.
    Mget,
    /// Write many values.
    Mset,
    /// Store a session in a transaction on two keys.
    Multi,
    /// Release a lock with a script.
    LockScript,
    /// Increment two counters with a script.
    TwoKeyScript,
    /// Add a job to a queue and take one off, with a script that also accesses undeclared keys.
    JobScript,
    /// The same on keys with one hash tag.
    TaggedJobScript,
    /// The workload's template with this index.
    Template(u8),
}

/// One request.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    /// Read one value.
    Get(&'a [u8]),
    /// Write one value with a TTL in seconds, at most 30 days; 0 means no expiry.
    Set(&'a [u8], &'a [u8], u32),
    /// Remove one key.
    Delete(&'a [u8]),
    /// Add one to a counter.
    Incr(&'a [u8]),
    /// Read many values.
    Mget(&'a [&'a [u8]]),
    /// Write many values, given as alternating keys and values.
    Mset(&'a [&'a [u8]]),
}

/// One reply.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply<'a> {
    /// The request succeeded.
    Done,
    /// A value.
    Value(&'a [u8]),
    /// The key does not exist.
    Missing,
    /// A counter's value, or the number of removed keys.
    Number(i64),
    /// Values, in the order of the keys.
    Values(Vec<Option<&'a [u8]>>),
    /// The values that exist, with their keys.
    KeyedValues(Vec<(&'a [u8], &'a [u8])>),
    /// An error reply.
    Error(&'a [u8]),
    /// A reply of the wrong type for the request.
    Unexpected,
}

/// A reply with its length, or `None` if it is incomplete.
pub type NextReply<'a> = Result<Option<(usize, Reply<'a>)>, InvalidReply>;

/// The bytes are not a valid reply, so the connection can no longer be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid reply: {0}")]
pub struct InvalidReply(pub String);

impl InvalidReply {
    fn of(bytes: &[u8]) -> InvalidReply {
        InvalidReply(bytes[..bytes.len().min(64)].escape_ascii().to_string())
    }
}

impl Command {
    /// All commands but templates, in the order in which reports list them.
    pub const ALL: [Command; 11] = [
        Command::Get,
        Command::Set,
        Command::Delete,
        Command::Incr,
        Command::Mget,
        Command::Mset,
        Command::Multi,
        Command::LockScript,
        Command::TwoKeyScript,
        Command::JobScript,
        Command::TaggedJobScript,
    ];

    /// The command's name in flags and reports.
    pub fn name(self) -> &'static str {
        match self {
            Command::Get => "get",
            Command::Set => "set",
            Command::Delete => "delete",
            Command::Incr => "incr",
            Command::Mget => "mget",
            Command::Mset => "mset",
            Command::Multi => "multi",
            Command::LockScript => "lock-script",
            Command::TwoKeyScript => "two-key-script",
            Command::JobScript => "job-script",
            Command::TaggedJobScript => "tagged-job-script",
            Command::Template(_) => "command",
        }
    }
}

impl Protocol {
    /// The protocol for a URL's scheme.
    pub fn of_scheme(scheme: &str) -> Option<Protocol> {
        match scheme {
            "redis" | "rediss" => Some(Protocol::Resp),
            "memcached" => Some(Protocol::MemcachedText),
            "memcached-meta" => Some(Protocol::MemcachedMeta),
            "memcached-binary" => Some(Protocol::MemcachedBinary),
            "http" => Some(Protocol::Http),
            _ => None,
        }
    }

    /// Whether the protocol has this command.
    pub fn supports(self, command: Command) -> bool {
        use Command::{Delete, Get, Incr, Mget, Set};
        match self {
            Protocol::Resp => true,
            Protocol::MemcachedText => matches!(command, Get | Set | Delete | Incr | Mget),
            Protocol::MemcachedMeta | Protocol::MemcachedBinary => {
                matches!(command, Get | Set | Delete | Incr)
            }
            Protocol::Http => matches!(command, Get | Set | Delete),
        }
    }

    /// Appends the bytes of `request` to `out`.
    ///
    /// # Panics
    /// If the protocol does not support this request; see [`Protocol::supports`].
    #[inline]
    pub fn encode(self, request: &Request<'_>, out: &mut Vec<u8>) {
        match self {
            Protocol::Resp => resp::encode(request, out),
            Protocol::MemcachedText => memcached_text::encode(request, out),
            Protocol::MemcachedMeta => memcached_meta::encode(request, out),
            Protocol::MemcachedBinary => memcached_binary::encode(request, out),
            Protocol::Http => http::encode(request, out),
        }
    }

    /// A new parser for this protocol.
    pub fn parser(self) -> ProtocolParser {
        match self {
            Protocol::Resp => ProtocolParser::Resp(ReplyParser::new()),
            Protocol::MemcachedText => ProtocolParser::MemcachedText(TextParser::default()),
            Protocol::MemcachedMeta => ProtocolParser::MemcachedMeta,
            Protocol::MemcachedBinary => ProtocolParser::MemcachedBinary,
            Protocol::Http => ProtocolParser::Http,
        }
    }
}

/// Parser state for a partially received reply.
#[derive(Debug)]
pub enum ProtocolParser {
    /// RESP.
    Resp(ReplyParser),
    /// memcached's text protocol.
    MemcachedText(TextParser),
    /// memcached's meta commands.
    MemcachedMeta,
    /// memcached's binary protocol.
    MemcachedBinary,
    /// Velodrome's routes for single keys.
    Http,
}

impl ProtocolParser {
    /// Parses the reply to `command` at the start of `bytes`, and returns it with its length.
    /// Returns `None` if the reply is incomplete; call again with the same bytes and more.
    ///
    /// # Errors
    /// If the bytes are not a reply.
    #[inline]
    pub fn next<'a>(&mut self, bytes: &'a [u8], command: Command) -> NextReply<'a> {
        match self {
            ProtocolParser::Resp(_) if command == Command::Multi => atomic::next_transaction(bytes),
            ProtocolParser::Resp(parser) if matches!(command, Command::Template(_)) => {
                resp::next_of_any_type(parser, bytes)
            }
            ProtocolParser::Resp(parser) => resp::next(parser, bytes),
            ProtocolParser::MemcachedText(parser) => parser.next(bytes, command),
            ProtocolParser::MemcachedMeta => memcached_meta::next(bytes, command),
            ProtocolParser::MemcachedBinary => memcached_binary::next(bytes, command),
            ProtocolParser::Http => http::next(bytes, command),
        }
    }
}
