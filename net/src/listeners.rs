//! Listening sockets: binding, and handling of file descriptor exhaustion.
//!
//! Without a free descriptor a pending connection cannot be accepted, and the listener would stay
//! ready forever. So one descriptor is reserved, and used to shed such connections one by one:
//! accept, send an error, close. Then accepting pauses.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::{fs, io};

use rustix::event::{EventfdFlags, eventfd};
use rustix::io::Errno;
use rustix::net::{SendFlags, SocketFlags, accept_with, send};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};

use crate::limits::{LISTENERS_MAX, SHED_PER_TURN_MAX};

/// Why a listening socket could not be bound. The message includes the remedy.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The address is already in use.
    #[error("{0}")]
    AddressInUse(String),
    /// Any other reason.
    #[error("{0}")]
    Failed(String),
}

/// Listens on `addr` with the given `backlog`. An IPv6 address accepts no IPv4 connections. `flag`
/// is the name of the setting, for error messages.
pub fn bind_tcp(addr: SocketAddr, backlog: u32, flag: &str) -> Result<OwnedFd, BindError> {
    let open = || -> io::Result<OwnedFd> {
        let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_reuse_address(true)?;
        if addr.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        socket.bind(&addr.into())?;
        socket.listen(backlog.min(i32::MAX as u32) as i32)?;
        Ok(socket.into())
    };
    open().map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => BindError::AddressInUse(format!(
            "address {addr} is already in use: stop the other server or choose another port with \
             {flag}"
        )),
        io::ErrorKind::AddrNotAvailable => BindError::Failed(format!(
            "address {addr} does not belong to this host: choose another one with {flag}"
        )),
        io::ErrorKind::PermissionDenied => BindError::Failed(format!(
            "port {} needs privileges: choose one above 1023 with {flag}",
            addr.port()
        )),
        _ => BindError::Failed(format!("cannot listen on {addr} ({flag}): {error}")),
    })
}

/// Listens on a Unix socket with mode 0600. Replaces a stale socket file, but never the socket of a
/// running server.
pub fn bind_unix(path: &Path, backlog: u32, flag: &str) -> Result<OwnedFd, BindError> {
    let shown_path = path.display();
    let failed =
        |error| BindError::Failed(format!("cannot listen on {shown_path} ({flag}): {error}"));
    let in_use = || {
        BindError::Failed(format!(
            "Unix socket {shown_path} is in use: stop the other server or choose another with {flag}"
        ))
    };
    if let Ok(metadata) = fs::symlink_metadata(path) {
        if !metadata.file_type().is_socket() {
            return Err(BindError::Failed(format!(
                "{shown_path} exists and is not a socket: remove it or choose another with {flag}"
            )));
        }
        match UnixStream::connect(path) {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                fs::remove_file(path).map_err(failed)?;
            }
            _ => return Err(in_use()),
        }
    }
    let open = || -> io::Result<OwnedFd> {
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        // The file is created with the socket's mode minus the umask, so other users never have
        // access.
        rustix::fs::fchmod(&socket, rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR)?;
        socket.bind(&SockAddr::unix(path)?)?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
        socket.listen(backlog.min(i32::MAX as u32) as i32)?;
        Ok(socket.into())
    };
    open().map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => in_use(),
        _ => failed(error),
    })
}

/// One listening socket.
pub(crate) struct Listener {
    pub(crate) socket: OwnedFd,
    /// The id that the server assigned.
    pub(crate) id: u16,
    /// Whether an accept is armed in the kernel.
    pub(crate) armed: bool,
    /// Whether to drop it once the kernel no longer uses it.
    pub(crate) stopping: bool,
}

/// All listening sockets, by slot. A slot may become empty, but is never reused.
pub(crate) struct Listeners {
    slots: Vec<Option<Listener>>,
    reserve: Option<OwnedFd>,
    shed_reply: Vec<u8>,
}

impl Listeners {
    pub(crate) fn new(shed_reply: Vec<u8>) -> Listeners {
        Listeners { slots: Vec::new(), reserve: reserve_descriptor(), shed_reply }
    }

    pub(crate) fn insert(&mut self, socket: OwnedFd, id: u16) -> io::Result<usize> {
        if self.slots.len() >= LISTENERS_MAX {
            return Err(io::Error::other(format!("at most {LISTENERS_MAX} listening sockets")));
        }
        self.slots.push(Some(Listener { socket, id, armed: false, stopping: false }));
        Ok(self.slots.len() - 1)
    }

    pub(crate) fn get_mut(&mut self, slot: usize) -> Option<&mut Listener> {
        self.slots.get_mut(slot)?.as_mut()
    }

    pub(crate) fn remove(&mut self, slot: usize) {
        self.slots[slot] = None;
    }

    pub(crate) fn slots(&self) -> std::ops::Range<usize> {
        0..self.slots.len()
    }

    /// Sheds pending connections for which there is no descriptor: accepts, sends an error, closes.
    pub(crate) fn shed(&mut self, slot: usize) {
        for _ in 0..SHED_PER_TURN_MAX {
            self.reserve = None;
            let dropped = self.shed_one(slot);
            self.reserve = reserve_descriptor();
            if !dropped {
                return;
            }
        }
    }

    fn shed_one(&self, slot: usize) -> bool {
        let Some(Some(listener)) = self.slots.get(slot) else { return false };
        let Ok(socket) = accept_with(&listener.socket, SocketFlags::CLOEXEC) else { return false };
        // Ignore errors: the peer may be gone or its buffer full, and it is dropped anyway.
        let _ = send(&socket, &self.shed_reply, SendFlags::NOSIGNAL | SendFlags::DONTWAIT);
        true
    }
}

fn reserve_descriptor() -> Option<OwnedFd> {
    eventfd(0, EventfdFlags::CLOEXEC).ok()
}

/// Whether an accept failed because of a single connection, so that accepting can continue at once.
pub(crate) fn is_transient(error: Errno) -> bool {
    matches!(error, Errno::CONNABORTED | Errno::INTR | Errno::AGAIN | Errno::PROTO | Errno::PERM)
}

/// Whether file descriptors are exhausted.
pub(crate) fn is_out_of_descriptors(error: Errno) -> bool {
    matches!(error, Errno::MFILE | Errno::NFILE)
}
