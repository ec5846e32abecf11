//! What a node takes from the operating system, apart from its shards' event loops and data files: clocks,
//! entropy, sockets, files and threads. A node runs on [`System`]; the tests run the same code on a
//! simulation, from a seed.
//!
//! Timers are tokio's, whose clock the simulation drives.

mod data_dir;
mod system;

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::task::Waker;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;

pub(crate) use self::data_dir::DataDir;
pub use self::system::System;

/// The result of an operation that waits for the network.
pub type Pending<'a, T> = BoxFuture<'a, io::Result<T>>;

/// A connection to another node, encrypted or not.
pub(crate) type PeerStream = velodrome_tls::peers::PeerStream<Box<dyn Socket>>;

/// The operating system, or a simulation of it.
pub trait Platform: Send + Sync {
    /// Milliseconds since the Unix epoch.
    fn wall_ms(&self) -> u64;

    /// A function that returns the nanoseconds since the boot.
    fn boot_clock(&self) -> fn() -> u64;

    /// Nanoseconds since the boot.
    fn boot_ns(&self) -> u64 {
        self.boot_clock()()
    }

    /// An id that changes when this machine reboots.
    fn boot_id(&self) -> Option<String>;

    /// A number that nobody can predict.
    fn random(&self) -> u64;

    /// Listens for TCP connections. With port 0, the platform chooses one.
    fn listen(&self, address: SocketAddr) -> Pending<'_, Box<dyn Listener>>;

    /// Binds a UDP socket.
    fn bind(&self, address: SocketAddr) -> Pending<'_, Box<dyn Datagrams>>;

    /// The first address of a `host:port`.
    fn resolve<'a>(&'a self, address: &'a str) -> Pending<'a, SocketAddr>;

    /// Opens a TCP connection to a `host:port`.
    fn connect<'a>(&'a self, address: &'a str) -> Pending<'a, Box<dyn Socket>>;

    /// The content of a file.
    fn read_file(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// Atomically creates or replaces a file, and preallocates `reserve_bytes` beyond its content. The
    /// new name is durable once the directory has been synced.
    fn replace_file(
        &self,
        path: &Path,
        content: &[u8],
        reserve_bytes: u64,
    ) -> io::Result<Box<dyn DurableFile>>;

    /// Deletes a file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Makes the creations and deletions of files in a directory durable.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;

    /// The size and the free space of a directory's file system.
    fn disk_space(&self, path: &Path) -> io::Result<DiskSpace>;

    /// Runs a job that may wait for the disk, away from the control thread.
    fn spawn_job(&self, job: Box<dyn FnOnce() + Send>);

    /// The same for a worker, which is created on a thread of its own. The result makes it take
    /// another step.
    fn spawn_worker(&self, name: &str, create: CreateWorker) -> io::Result<Waker>;

    /// Runs a task that never blocks, and those that it spawns, on a thread of their own. The result
    /// waits for its end.
    fn spawn_event_loop(&self, name: &str, task: BoxFuture<'static, ()>) -> Pending<'static, ()>;

    /// Has the node stop, as SIGTERM does.
    fn request_stop(&self);

    /// Whether a test has planted this bug.
    fn is_planted(&self, _: Bug) -> bool {
        false
    }

    /// Whether a test has this process run the openraft of release 0.4.0.
    #[cfg(feature = "simulation")]
    fn has_released_raft(&self) -> bool {
        false
    }
}

/// Bugs that the simulation plants, to prove that its seeds would find them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A restarted first node ignores the calls of its cluster, and founds a second one.
    IgnoredCall,
    /// A restarted leader takes itself for the leader, whether or not it has a quorum.
    RestoredLeader,
    /// A restarted node forgets no other until it has rejoined.
    LateForget,
    /// Followers trust the heartbeats of a leader that has lost its quorum.
    TrustedHeartbeats,
}

/// The space on a file system.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    /// Its size.
    pub size_bytes: u64,
    /// What a process without privileges can still use.
    pub free_bytes: u64,
}

impl dyn Platform {
    /// Runs a job that may wait for the disk, and returns its result.
    pub(crate) async fn unblock<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, String> {
        let (sender, result) = oneshot::channel();
        self.spawn_job(Box::new(move || _ = sender.send(job())));
        result.await.map_err(|_| "the node is stopping".to_owned())
    }
}

/// A listening TCP socket.
pub trait Listener: Send {
    /// The port that it is bound to.
    fn port(&self) -> u16;

    /// Waits for the next connection.
    fn accept(&mut self) -> Pending<'_, Box<dyn Socket>>;
}

/// A TCP connection between two nodes.
pub trait Socket: AsyncRead + AsyncWrite + Debug + Unpin + Send + Sync {
    /// The address of this end.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    fn local_address(&self) -> io::Result<SocketAddr>;

    /// The address of the other end.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    fn peer_address(&self) -> io::Result<SocketAddr>;

    /// Waits for the next byte, and leaves it to be read. `None` at the end of the stream.
    fn peek_byte(&mut self) -> BoxFuture<'_, Option<u8>>;

    /// Sets how long sent bytes may stay unacknowledged before the connection counts as broken.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    fn set_unacknowledged_max(&self, time: Duration) -> io::Result<()>;

    /// A function that shuts the connection down, also after it has been passed on.
    ///
    /// # Errors
    /// Fails if the process has no free descriptor.
    fn closer(&self) -> io::Result<Box<dyn FnOnce() + Send>>;

    /// Takes the connection out of the control thread's event loop.
    ///
    /// # Errors
    /// Fails if that loop has stopped.
    fn into_fd(self: Box<Self>) -> io::Result<OwnedFd>;
}

/// A UDP socket.
pub trait Datagrams: Send + Sync {
    /// Returns the datagram's length and sender. If it is cancelled, no datagram is lost.
    fn receive<'a>(&'a self, buffer: &'a mut [u8]) -> Pending<'a, (usize, SocketAddr)>;

    /// Sends a datagram, or drops it.
    fn send(&self, datagram: &[u8], to: SocketAddr);
}

/// An open file.
pub trait DurableFile: Send {
    /// Writes bytes, and waits until they are durable.
    fn write_durably(&mut self, bytes: &[u8], offset: u64) -> io::Result<()>;
}

/// Blocking work that is done in steps, so that a simulation can run it without a thread.
pub trait Worker {
    /// Does the next piece of work.
    fn step(&mut self) -> NextStep;
}

/// Creates a [`Worker`] on its thread.
pub type CreateWorker = Box<dyn FnOnce() -> Box<dyn Worker> + Send>;

/// When a [`Worker`] takes its next step.
pub enum NextStep {
    /// At once.
    Now,
    /// When it is woken, or has been since its last wait.
    WhenWoken,
    /// After this long, or when it is woken.
    Within(Duration),
    /// It has ended.
    Never,
}
