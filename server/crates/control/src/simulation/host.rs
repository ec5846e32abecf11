//! The platform of a simulated process: its clocks, its disk and its signals.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::task::{Wake, Waker};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::{NOW_MS, Shared, network};
use crate::local::lock;
use crate::platform::{
    Bug, CreateWorker, Datagrams, DiskSpace, DurableFile, Listener, NextStep, Pending, Platform,
    Socket,
};

/// The wall time at which every simulation begins.
const BEGIN_WALL_MS: u64 = 1_800_000_000_000;
/// How long the machines have been up by then.
const BEGIN_BOOT_MS: u64 = 60_000;
/// The longest sync of a healthy disk.
const SYNC_MS_MAX: u64 = 4;
const DISK_BYTES: u64 = 1 << 30;

/// The platform of one process.
pub struct Host {
    machine: u16,
    wall_offset_ms: AtomicI64,
    is_stop_requested: AtomicBool,
    has_released_raft: AtomicBool,
    disk: Arc<Disk>,
    shared: Arc<Shared>,
}

struct Disk {
    shared: Arc<Shared>,
    sync_ms_max: AtomicU64,
    is_full: AtomicBool,
}

impl Host {
    pub(super) fn new(shared: Arc<Shared>, machine: u16) -> Host {
        let disk =
            Disk { shared: shared.clone(), sync_ms_max: SYNC_MS_MAX.into(), is_full: false.into() };
        Host {
            machine,
            wall_offset_ms: 0.into(),
            is_stop_requested: false.into(),
            has_released_raft: false.into(),
            disk: Arc::new(disk),
            shared,
        }
    }

    pub(super) fn machine(&self) -> u16 {
        self.machine
    }

    /// Makes the process run the openraft of release 0.4.0. Call it before the first step.
    pub fn use_released_raft(&self) {
        self.has_released_raft.store(true, Relaxed);
    }

    /// Sets by how much its wall clock is wrong.
    pub fn set_wall_offset(&self, offset_ms: i64) {
        self.wall_offset_ms.store(offset_ms, Relaxed);
    }

    /// Whether the process has been asked to stop.
    pub fn is_stop_requested(&self) -> bool {
        self.is_stop_requested.load(Relaxed)
    }

    /// Makes each step of a worker take up to this long.
    pub fn slow_down_disk(&self, sync_ms_max: u64) {
        self.disk.sync_ms_max.store(sync_ms_max, Relaxed);
    }

    /// Makes all writes to files fail.
    pub fn fill_disk(&self) {
        self.disk.is_full.store(true, Relaxed);
    }

    /// Ends the faults of the disk.
    pub fn heal_disk(&self) {
        self.disk.sync_ms_max.store(SYNC_MS_MAX, Relaxed);
        self.disk.is_full.store(false, Relaxed);
    }
}

impl Platform for Host {
    fn wall_ms(&self) -> u64 {
        (BEGIN_WALL_MS + self.shared.now_ms())
            .saturating_add_signed(self.wall_offset_ms.load(Relaxed))
    }

    fn boot_clock(&self) -> fn() -> u64 {
        || (BEGIN_BOOT_MS + NOW_MS.get()) * 1_000_000
    }

    fn boot_id(&self) -> Option<String> {
        let reboots = lock(&self.shared.reboots).get(&self.machine).copied().unwrap_or(0);
        Some(format!("boot-{reboots}-of-{}", self.machine))
    }

    fn random(&self) -> u64 {
        self.shared.draw(0..u64::MAX)
    }

    fn listen(&self, mut address: SocketAddr) -> Pending<'_, Box<dyn Listener>> {
        if address.port() == 0 {
            address.set_port(self.machine);
        }
        Box::pin(async move { network::listen(&self.shared, address) })
    }

    fn bind(&self, address: SocketAddr) -> Pending<'_, Box<dyn Datagrams>> {
        Box::pin(async move { Ok(network::bind(&self.shared, address)) })
    }

    fn resolve<'a>(&'a self, address: &'a str) -> Pending<'a, SocketAddr> {
        Box::pin(async { address.parse().map_err(io::Error::other) })
    }

    fn connect<'a>(&'a self, address: &'a str) -> Pending<'a, Box<dyn Socket>> {
        Box::pin(async {
            network::connect(&self.shared, self.machine, self.resolve(address).await?).await
        })
    }

    fn read_file(&self, path: &Path) -> io::Result<Vec<u8>> {
        lock(&self.shared.files).get(path).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn replace_file(
        &self,
        path: &Path,
        content: &[u8],
        _: u64,
    ) -> io::Result<Box<dyn DurableFile>> {
        self.disk.check_space()?;
        lock(&self.shared.files).insert(path.to_owned(), content.to_vec());
        Ok(Box::new(File { disk: self.disk.clone(), path: path.to_owned() }))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let removed = lock(&self.shared.files).remove(path);
        removed.map(drop).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn sync_directory(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn disk_space(&self, _: &Path) -> io::Result<DiskSpace> {
        let free_bytes = if self.disk.is_full.load(Relaxed) { 0 } else { DISK_BYTES };
        Ok(DiskSpace { size_bytes: DISK_BYTES, free_bytes })
    }

    fn spawn_job(&self, job: Box<dyn FnOnce() + Send>) {
        let disk = self.disk.clone();
        tokio::spawn(async move {
            disk.wait().await;
            job();
        });
    }

    fn spawn_worker(&self, _: &str, create: CreateWorker) -> io::Result<Waker> {
        let (disk, alarm) = (self.disk.clone(), Arc::new(Alarm(Notify::new())));
        let waker = alarm.clone().into();
        tokio::task::spawn_local(async move {
            let mut worker = create();
            loop {
                disk.wait().await;
                match worker.step() {
                    NextStep::Now => {}
                    NextStep::WhenWoken => alarm.0.notified().await,
                    NextStep::Within(time) => _ = timeout(time, alarm.0.notified()).await,
                    NextStep::Never => return,
                }
            }
        });
        Ok(waker)
    }

    fn spawn_event_loop(&self, _: &str, task: BoxFuture<'static, ()>) -> Pending<'static, ()> {
        let task = tokio::spawn(task);
        Box::pin(async { Ok(task.await?) })
    }

    fn request_stop(&self) {
        self.is_stop_requested.store(true, Relaxed);
    }

    fn is_planted(&self, bug: Bug) -> bool {
        self.shared.planted == Some(bug)
    }

    #[cfg(feature = "simulation")]
    fn has_released_raft(&self) -> bool {
        self.has_released_raft.load(Relaxed)
    }
}

impl Disk {
    /// A write takes effect only after this, so that a crash in between loses it.
    async fn wait(&self) {
        let sync_ms_max = self.sync_ms_max.load(Relaxed);
        sleep(Duration::from_millis(self.shared.draw(sync_ms_max / 4..sync_ms_max + 1))).await;
    }

    fn check_space(&self) -> io::Result<()> {
        match self.is_full.load(Relaxed) {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => Ok(()),
        }
    }
}

struct File {
    disk: Arc<Disk>,
    path: PathBuf,
}

impl DurableFile for File {
    fn write_durably(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.disk.check_space()?;
        let mut files = lock(&self.disk.shared.files);
        let content = files.get_mut(&self.path).expect("an open file is not removed");
        assert_eq!(content.len() as u64, offset, "{} has two writers", self.path.display());
        content.extend_from_slice(bytes);
        Ok(())
    }
}

struct Alarm(Notify);

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}
