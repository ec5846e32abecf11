//! Starts the real binary for Rust tests, and connects to it.
//!
//! Every wait is for an event and has a timeout. Dropping a node stops only the process that the
//! test started.

mod binary;
mod client;
mod cluster;
mod node;
mod output;
mod ports;
pub mod raw;
mod shape;
mod wait;

pub use binary::{binary, binary_after, binary_path, binary_without, new_api_key};
pub use client::{connect, info, info_number, say, text_of};
pub use cluster::LocalCluster;
pub use node::{Ended, Node};
pub use ports::free_port;
pub use shape::{Shape, io_uring_allowed, run_on};
pub use wait::{DEADLINE, eventually};
