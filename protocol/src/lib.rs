//! Wire protocols, for servers and clients.
//!
//! This crate does no I/O: it parses slices and encodes into the caller's buffer. `resp` covers
//! RESP2 and RESP3, `memcached` the text, meta and binary protocols, and `command` decodes requests
//! into typed commands.
//!
//! A new protocol's parser turns a request into the arguments of a command in the table, as
//! `memcached` does, so batching, forwarding, replication and metrics need no change. Add a variant
//! to `Proto`, which travels with the request. In the server, add the parser to `Parser` in
//! `session/parser.rs`, and a variant to `Service`, which gets its port in `node/listeners.rs`.

pub mod command;
pub mod glob;
pub mod memcached;
pub mod resp;

/// The Redis version that INFO and HELLO report. Clients enable features by it: redis-py requires this version
/// for client-side caching.
pub const REDIS_VERSION: &str = "7.4.0";
