//! Runs the processes of a cluster in one thread, in virtual time, from a seed.
//!
//! Each process has a paused tokio runtime of its own, so that a crash, which drops the runtime, ends
//! all its tasks at once. A step delivers the packets that are due, and lets each runtime catch up.
//! A seed replays exactly only with `--cfg tokio_unstable`, which `.cargo/config.toml` sets.

mod host;
mod inspection;
mod network;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::{Rc, Weak};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::runtime::{Builder, LocalOptions, LocalRuntime};
use tokio::sync::oneshot;

pub use self::host::Host;
pub use self::inspection::MEMBERSHIP_STATES;
use self::network::Network;
use crate::local::lock;
use crate::platform::Bug;
#[cfg(test)]
use crate::platform::DataDir;

/// The length of a step while packets are under way, and otherwise. Timers are exact in both.
const BUSY_STEP_MS: u64 = 1;
const IDLE_STEP_MS: u64 = 10;
/// How often a wait looks at its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(30);
/// The time limit of every wait. Only a failing test reaches it.
pub const DEADLINE: Duration = Duration::from_secs(20);

thread_local! {
    /// The time of the world that this thread runs, for the clocks that are plain functions.
    static NOW_MS: Cell<u64> = const { Cell::new(0) };
}

/// The simulation. Clones share it.
#[derive(Clone)]
pub struct World {
    shared: Arc<Shared>,
    processes: Rc<RefCell<Vec<Weak<Process>>>>,
    last_port: Rc<Cell<u16>>,
}

/// What all hosts share.
struct Shared {
    now_ms: AtomicU64,
    random: Mutex<SmallRng>,
    network: Mutex<Network>,
    /// The durable content of all disks.
    files: Mutex<BTreeMap<PathBuf, Vec<u8>>>,
    /// By machine.
    reboots: Mutex<BTreeMap<u16, u32>>,
    planted: Option<Bug>,
}

/// A running program. Dropping it is a crash that loses all writes in progress.
pub struct Process {
    runtime: LocalRuntime,
    host: Arc<Host>,
    /// The world's time when it last ran.
    ran_at_ms: Cell<u64>,
    is_paused: Cell<bool>,
}

impl World {
    /// A world from `VELODROME_SEED`, or else from `CI_SEED`.
    #[cfg(test)]
    pub(crate) fn new() -> World {
        let seed = match std::env::var("VELODROME_SEED") {
            Ok(seed) => seed.parse().expect("a seed is a number"),
            Err(_) => velodrome_sample::one_seed(),
        };
        println!("VELODROME_SEED={seed}");
        World::from_seed(seed, None)
    }

    /// A world in which all processes have the `planted` bug.
    pub fn from_seed(seed: u64, planted: Option<Bug>) -> World {
        NOW_MS.set(0);
        // Honour RUST_LOG; the output is shown if the test fails.
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let log = tracing_subscriber::fmt().with_env_filter(filter).without_time();
        _ = log.with_test_writer().try_init();
        let shared = Shared {
            now_ms: AtomicU64::new(0),
            random: Mutex::new(SmallRng::seed_from_u64(seed)),
            network: Mutex::default(),
            files: Mutex::default(),
            reboots: Mutex::default(),
            planted,
        };
        World {
            shared: Arc::new(shared),
            processes: Rc::default(),
            last_port: Rc::new(7000.into()),
        }
    }

    /// The time since the simulation began.
    pub fn now(&self) -> Duration {
        Duration::from_millis(self.shared.now_ms())
    }

    /// A random number.
    pub fn draw(&self, range: Range<u64>) -> u64 {
        self.shared.draw(range)
    }

    /// One of these, at random.
    pub fn choose<T: Copy>(&self, items: &[T]) -> T {
        items[self.draw(0..items.len() as u64) as usize]
    }

    /// A port that has never been used. It also stands for the machine that listens on it.
    pub fn free_port(&self) -> u16 {
        self.last_port.update(|port| port + 1);
        self.last_port.get()
    }

    /// The path of an empty directory.
    pub fn new_directory(&self) -> PathBuf {
        format!("/data/{}", self.free_port()).into()
    }

    /// A directory as an operator sees it.
    #[cfg(test)]
    pub(crate) fn directory(&self, path: &std::path::Path) -> DataDir {
        DataDir::new(Arc::new(Host::new(self.shared.clone(), 0)), path)
    }

    /// Starts a process without tasks on the machine of this port.
    pub fn start_process(&self, machine: u16) -> Rc<Process> {
        let mut builder = Builder::new_current_thread();
        #[cfg(tokio_unstable)]
        builder
            .rng_seed(tokio::runtime::RngSeed::from_bytes(&self.draw(0..u64::MAX).to_le_bytes()))
            .unhandled_panic(tokio::runtime::UnhandledPanic::ShutdownRuntime);
        let process = Rc::new(Process {
            runtime: builder
                .enable_time()
                .start_paused(true)
                .build_local(LocalOptions::default())
                .expect("a runtime"),
            host: Arc::new(Host::new(self.shared.clone(), machine)),
            ran_at_ms: self.shared.now_ms().into(),
            is_paused: false.into(),
        });
        self.processes.borrow_mut().push(Rc::downgrade(&process));
        process
    }

    /// Gives a machine another boot id.
    pub fn reboot(&self, machine: u16) {
        *lock(&self.shared.reboots).entry(machine).or_default() += 1;
    }

    /// Drops the packets from one machine to another, and so stalls TCP in both directions.
    pub fn cut(&self, from: u16, to: u16) {
        lock(&self.shared.network).cut(from, to);
    }

    /// Ends all cuts.
    pub fn heal_network(&self) {
        lock(&self.shared.network).heal();
    }

    /// A hash of the routes and times of all packets so far. Their content may differ between two runs of
    /// a seed: the metrics have the memory of Lua, which depends on addresses.
    pub fn trace(&self) -> u64 {
        lock(&self.shared.network).trace()
    }

    /// Takes steps for this long.
    pub fn run_for(&self, time: Duration) {
        let end = self.now() + time;
        while self.now() < end {
            self.step();
        }
    }

    /// Runs until `find` returns a value. `None` if it has not by the `DEADLINE`.
    pub fn run_until<T>(&self, mut find: impl FnMut() -> Option<T>) -> Option<T> {
        let end = self.now() + DEADLINE;
        while self.now() < end {
            if let Some(found) = find() {
                return Some(found);
            }
            self.run_for(POLL_INTERVAL);
        }
        None
    }

    /// Advances the time by a few milliseconds, and runs all tasks that are due.
    pub fn step(&self) {
        let is_busy = lock(&self.shared.network).is_busy();
        self.shared.now_ms.fetch_add(if is_busy { BUSY_STEP_MS } else { IDLE_STEP_MS }, Relaxed);
        let now_ms = self.shared.now_ms();
        NOW_MS.set(now_ms);
        network::deliver(&self.shared);
        let mut processes = self.processes.borrow_mut();
        processes.retain(|process| process.upgrade().inspect(|it| it.run_until(now_ms)).is_some());
    }
}

impl Shared {
    fn now_ms(&self) -> u64 {
        self.now_ms.load(Relaxed)
    }

    fn draw(&self, range: Range<u64>) -> u64 {
        lock(&self.random).random_range(range)
    }
}

impl Process {
    /// Its platform.
    pub fn host(&self) -> &Arc<Host> {
        &self.host
    }

    /// Starts a task. The result receives its output.
    pub fn spawn<T: 'static>(
        &self,
        task: impl Future<Output = T> + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, output) = oneshot::channel();
        self.runtime.spawn_local(async { _ = sender.send(task.await) });
        output
    }

    /// Runs a future that never waits.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    /// Calls a function on this process's clock. Outside of it, tokio's `Instant` is real time.
    pub fn enter<T>(&self, function: impl FnOnce() -> T) -> T {
        let _guards = (self.runtime.enter(), self.span().entered());
        function()
    }

    /// As SIGSTOP and SIGCONT: the kernel goes on accepting connections and bytes.
    pub fn set_paused(&self, is_paused: bool) {
        self.is_paused.set(is_paused);
    }

    /// Whether it is paused.
    pub fn is_paused(&self) -> bool {
        self.is_paused.get()
    }

    /// What the server log says of each line.
    fn span(&self) -> tracing::Span {
        tracing::warn_span!("sim", machine = self.host.machine(), now_ms = NOW_MS.get())
    }

    fn run_until(&self, now_ms: u64) {
        if self.is_paused.get() {
            return;
        }
        let behind_ms = now_ms - self.ran_at_ms.replace(now_ms);
        let step_ms = behind_ms.min(IDLE_STEP_MS);
        let _span = self.span().entered();
        self.runtime.block_on(async {
            if behind_ms > step_ms {
                tokio::time::advance(Duration::from_millis(behind_ms - step_ms)).await;
            }
            tokio::time::sleep(Duration::from_millis(step_ms)).await;
        });
    }
}
