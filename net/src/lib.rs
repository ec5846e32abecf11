//! Per-core network I/O on io_uring or epoll.
//!
//! [`Driver`] is one core's event loop. It owns the core's sockets, timers and wake-ups, and
//! reports activity as [`Event`]s.

mod buffers;
mod config;
mod connections;
mod direct_reads;
mod driver;
mod epoll;
mod event;
mod hub;
mod limits;
mod listeners;
mod output;
mod send_budget;
mod sockets;
mod timers;
mod tls;
mod uring;
mod waker;

pub use buffers::Chunk;
pub use config::{Address, DriverChoice, DriverConfig, DriverError, DriverKind};
pub use connections::ConnId;
pub use driver::Driver;
pub use event::{CloseReason, Event};
pub use hub::Wait;
pub use limits::{HEAD_BYTES, Limits};
pub use listeners::{BindError, bind_tcp, bind_unix};
pub use output::SharedBytes;
pub use timers::mono_ns;
pub use waker::Waker;
