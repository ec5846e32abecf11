//! Wire protocols, for servers and clients.
//!
//! This crate does no I/O: it parses slices and encodes into the caller's buffer. `resp` covers
//! RESP2 and RESP3, `memcached` the text, meta and binary protocols, and `command` decodes requests
//! into typed commands.

pub mod command;
pub mod glob;
pub mod memcached;
pub mod resp;

/// The Redis version that INFO and HELLO report. Clients enable features by it: redis-py requires this version
/// for client-side caching.
pub const REDIS_VERSION: &str = "7.4.0";
