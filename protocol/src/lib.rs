//! The wire formats of the protocols, for servers and clients.
//!
//! Nothing here does I/O: bytes come in as slices and go out into the caller's buffer. `resp`
//! parses and encodes RESP2 and RESP3, `memcached` that server's three protocols, and `command` decodes
//! what a request asks for.

pub mod command;
pub mod glob;
pub mod memcached;
pub mod resp;

/// The Redis version that INFO and HELLO report. Clients enable features by it: redis-py requires this version
/// for client-side caching.
pub const REDIS_VERSION: &str = "7.4.0";
