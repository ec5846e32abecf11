//! The platform of a real node: Linux, through tokio.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::task::{Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use futures_util::future::BoxFuture;
use rustix::fs::{FallocateFlags, fallocate};
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream, UdpSocket, lookup_host};
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use velodrome_process::{clock, signals};

use super::{
    CreateWorker, Datagrams, DiskSpace, DurableFile, Listener, NextStep, Pending, Platform, Socket,
};

/// `TCP_NOTSENT_LOWAT`: limits the unsent bytes in the kernel, which delay everything behind them.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// The operating system.
pub struct System;

impl Platform for System {
    fn wall_ms(&self) -> u64 {
        clock::wall_ms()
    }

    fn boot_clock(&self) -> fn() -> u64 {
        clock::boot_ns
    }

    fn boot_id(&self) -> Option<String> {
        let text = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        Some(text.trim().to_owned()).filter(|it| !it.is_empty())
    }

    fn random(&self) -> u64 {
        // The standard library's hash maps have already relied on it.
        getrandom::u64().expect("the kernel has random numbers")
    }

    fn listen(&self, address: SocketAddr) -> Pending<'_, Box<dyn Listener>> {
        Box::pin(async move {
            let listener = TcpListener::bind(address).await?;
            let port = listener.local_addr()?.port();
            Ok(Box::new(SystemListener { listener, port }) as _)
        })
    }

    fn bind(&self, address: SocketAddr) -> Pending<'_, Box<dyn Datagrams>> {
        Box::pin(async move { Ok(Box::new(UdpSocket::bind(address).await?) as _) })
    }

    fn resolve<'a>(&'a self, address: &'a str) -> Pending<'a, SocketAddr> {
        Box::pin(async move {
            lookup_host(address).await?.next().ok_or_else(|| io::ErrorKind::NotFound.into())
        })
    }

    fn connect<'a>(&'a self, address: &'a str) -> Pending<'a, Box<dyn Socket>> {
        Box::pin(async move { configure(TcpStream::connect(address).await?) })
    }

    fn read_file(&self, path: &Path) -> io::Result<Vec<u8>> {
        fs::read(path)
    }

    fn replace_file(
        &self,
        path: &Path,
        content: &[u8],
        reserve_bytes: u64,
    ) -> io::Result<Box<dyn DurableFile>> {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let new = path.with_added_extension("new");
        let mut file = File::create(&new)?;
        // Not every file system supports it.
        _ = fallocate(&file, FallocateFlags::KEEP_SIZE, 0, content.len() as u64 + reserve_bytes);
        file.write_all(content)?;
        file.sync_data()?;
        fs::rename(&new, path)?;
        Ok(Box::new(file))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }

    fn disk_space(&self, path: &Path) -> io::Result<DiskSpace> {
        let disk = rustix::fs::statvfs(path)?;
        Ok(DiskSpace {
            size_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
        })
    }

    fn spawn_job(&self, job: Box<dyn FnOnce() + Send>) {
        tokio::task::spawn_blocking(job);
    }

    fn spawn_worker(&self, name: &str, create: CreateWorker) -> io::Result<Waker> {
        let run = move || {
            let mut worker = create();
            loop {
                match worker.step() {
                    NextStep::Now => {}
                    NextStep::WhenWoken => thread::park(),
                    NextStep::Within(time) => thread::park_timeout(time),
                    NextStep::Never => return,
                }
            }
        };
        let handle = thread::Builder::new().name(name.to_owned()).spawn(run)?;
        Ok(Arc::new(Unparker(handle.thread().clone())).into())
    }

    fn spawn_event_loop(&self, name: &str, task: BoxFuture<'static, ()>) -> Pending<'static, ()> {
        let (sender, outcome) = oneshot::channel();
        let run = move || {
            let runtime = Builder::new_current_thread().enable_all().build();
            _ = sender.send(runtime.map(|runtime| runtime.block_on(task)));
        };
        let spawned = thread::Builder::new().name(name.to_owned()).spawn(run);
        Box::pin(async {
            spawned?;
            outcome.await.unwrap_or_else(|_| Err(io::Error::other("it has panicked")))
        })
    }

    fn request_stop(&self) {
        signals::request_stop();
    }
}

struct Unparker(Thread);

impl Wake for Unparker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

struct SystemListener {
    listener: TcpListener,
    port: u16,
}

impl Listener for SystemListener {
    fn port(&self) -> u16 {
        self.port
    }

    fn accept(&mut self) -> Pending<'_, Box<dyn Socket>> {
        Box::pin(async { configure(self.listener.accept().await?.0) })
    }
}

fn configure(stream: TcpStream) -> io::Result<Box<dyn Socket>> {
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    Ok(Box::new(stream))
}

impl Socket for TcpStream {
    fn local_address(&self) -> io::Result<SocketAddr> {
        self.local_addr()
    }

    fn peer_address(&self) -> io::Result<SocketAddr> {
        self.peer_addr()
    }

    fn peek_byte(&mut self) -> BoxFuture<'_, Option<u8>> {
        Box::pin(async {
            let mut first = [0];
            matches!(self.peek(&mut first).await, Ok(1)).then_some(first[0])
        })
    }

    fn set_unacknowledged_max(&self, time: Duration) -> io::Result<()> {
        SockRef::from(self).set_tcp_user_timeout(Some(time))
    }

    fn closer(&self) -> io::Result<Box<dyn FnOnce() + Send>> {
        let duplicate = self.as_fd().try_clone_to_owned()?;
        // It fails if the connection is already closed.
        Ok(Box::new(move || _ = SockRef::from(&duplicate).shutdown(Shutdown::Both)))
    }

    fn into_fd(self: Box<Self>) -> io::Result<OwnedFd> {
        Ok(self.into_std()?.into())
    }
}

impl Datagrams for UdpSocket {
    fn receive<'a>(&'a self, buffer: &'a mut [u8]) -> Pending<'a, (usize, SocketAddr)> {
        Box::pin(self.recv_from(buffer))
    }

    fn send(&self, datagram: &[u8], to: SocketAddr) {
        _ = self.try_send_to(datagram, to);
    }
}

impl DurableFile for File {
    fn write_durably(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)?;
        self.sync_data()
    }
}
