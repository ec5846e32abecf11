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
mod topology;
mod wait;

pub use binary::{
    binary, binary_path, binary_with_prelude, binary_without_capability, new_api_key,
};
pub use client::{connect, format_reply, info, info_number, send_command};
pub use cluster::LocalCluster;
pub use node::{ExitOutput, Node};
pub use ports::free_port;
pub use topology::{Topology, io_uring_allowed, run_on};
pub use wait::{TIMEOUT, eventually};
