//! Configuration of a driver.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use crate::limits::Limits;

/// Which driver to use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DriverChoice {
    /// io_uring if the host allows it, otherwise epoll.
    #[default]
    Auto,
    /// io_uring, or an error if it is unavailable.
    IoUring,
    /// epoll.
    Epoll,
}

/// Which driver is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DriverKind {
    /// One io_uring.
    IoUring,
    /// One epoll instance.
    Epoll,
}

impl DriverKind {
    /// The name operators use: `io_uring` or `epoll`.
    pub fn name(self) -> &'static str {
        match self {
            DriverKind::IoUring => "io_uring",
            DriverKind::Epoll => "epoll",
        }
    }
}

/// How to build a driver.
#[derive(Clone, Debug, Default)]
pub struct DriverConfig {
    /// Which driver.
    pub choice: DriverChoice,
    /// Its limits.
    pub limits: Limits,
    /// Uses a separate block for every receive, and more but smaller blocks, as on kernels before
    /// 6.12. Newer kernels put several receives into one block.
    pub whole_blocks: bool,
    /// Sent to connections that are dropped because file descriptors are exhausted.
    pub shed_reply: Vec<u8>,
}

/// The address of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// An IPv4 or IPv6 address.
    Tcp(SocketAddr),
    /// The path of a Unix socket.
    Unix(PathBuf),
}

/// Why a driver could not be created.
#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    /// io_uring was requested but is unavailable on this host.
    #[error("{0}")]
    IoUringRefused(String),
    /// Creating the epoll instance, the eventfd or the receive blocks failed.
    #[error("the event loop could not be set up: {0}")]
    Setup(#[from] io::Error),
}
