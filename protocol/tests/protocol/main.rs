//! The crate's integration tests. They are one program, because each further one is compiled and linked
//! on its own.

mod command_decode;
mod command_metadata;
mod command_refusals;
mod memcached_requests;
mod resp_replies;
mod resp_requests;
