//! The machine of a real node: its ports, CPUs, threads and signals. The main thread has nothing else to
//! do, so it blocks where the lifecycle awaits.

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;

use crossbeam_utils::sync::WaitGroup;
use velodrome_config::settings::CLIENTS_MAX;
use velodrome_config::{Config, DriverChoice, Loaded, Origin as ConfigOrigin, RENAMED_VAR};
use velodrome_control::ControlHandle;
use velodrome_control::platform::System;
use velodrome_http::Http;
use velodrome_ids::ShardId;
use velodrome_net::{Driver, DriverConfig, DriverKind, Limits};
use velodrome_process::failure::Failure;
use velodrome_process::signals::StopSignals;
use velodrome_process::{capacity, signals};
use velodrome_storage::direct::DirectDataDir;
use velodrome_storage::disk::DataDir;
use velodrome_tuning::{self as tuning, Host, Plan};

use crate::allocator::malloc;
use crate::allocator::survey::ShardHeap;
use crate::limits::{
    AOF_FILE_BYTES_MAX, ITEMS_PER_SHARD_MIN, MEMORY_PER_SHARD_MIN, REPLAY_CHUNKS_WAITING_MAX,
};
use crate::node::context::{NodeContext, Setup, StoredState};
use crate::node::drivers::DriverReport;
use crate::node::lifecycle::Machine;
use crate::node::listeners::{self, Listener};
use crate::node::replay::ReplayInput;
use crate::node::turn::{BlockingTask, Turn};
use crate::node::{dataset, invitation, loading, redis_data};

pub(super) struct Linux {
    context: Arc<NodeContext>,
    signals: StopSignals,
    /// It stays locked until the Unix socket is removed.
    data_dir: Option<DataDir>,
    /// By shard, until the shards start.
    listeners: Vec<Vec<Listener>>,
    http_sockets: Vec<(OwnedFd, bool)>,
    http_cpus: Vec<Option<usize>>,
    /// Those of the shards, and the one for their blocking tasks.
    threads: Vec<JoinHandle<()>>,
    /// By shard, until the shards have loaded.
    starting: Vec<Ready>,
}

/// What one shard's thread starts with.
struct ShardStart {
    id: ShardId,
    cpu: Option<usize>,
    listeners: Vec<Listener>,
    drivers: DriverReport,
    replay: Option<ReplayInput>,
    /// All shards wait for each other at the end of the replay.
    replayed: WaitGroup,
    control: Option<ControlHandle>,
    blocking_tasks: Option<Sender<BlockingTask>>,
}

impl Linux {
    /// Locks the data directory, plans the shards and binds their ports.
    pub(super) fn prepare(loaded: Loaded) -> Result<(Arc<NodeContext>, Self), Failure> {
        malloc::unmap_large_blocks();
        let may_change_port =
            |setting: &str| loaded.origin(setting) == Some(&ConfigOrigin::Default);
        let mut config = loaded.config.clone();
        invitation::restore(&mut config)?;
        let signals = StopSignals::install().map_err(|error| format!("signals: {error}"))?;
        let host = Host::read_current();
        // The kernel's mode `always` would give huge pages to every heap and stack: mimalloc's
        // `no_thp` only keeps it from requesting them.
        let are_allowed = host.kernel.huge_pages != Some(tuning::HugePages::Always);
        if let Err(error) = tuning::allow_huge_pages(are_allowed) {
            tracing::info!(%error, are_allowed, "transparent huge pages could not be configured");
        }
        if let Some(directory) = &config.data_dir {
            velodrome_cli::check_data_dir(directory, config.is_clustered())?;
        }
        let data_dir = config.data_dir.as_deref().map(DataDir::open).transpose()?;
        let plan = plan(&config, &host)?;
        listeners::drop_unavailable(&mut config.bind);
        let listeners = listeners::bind(&mut config, &may_change_port, plan.shard_cpus.len())?;
        let http_cpus = match listeners.http.is_empty() {
            true => Vec::new(),
            false => http_cpus(&config, &plan),
        };
        let context = Arc::new(NodeContext::new(Setup {
            stored: StoredState::load(config.data_dir.as_deref())?,
            config,
            config_file: loaded.file,
            platform: Arc::new(System),
            host,
            plan,
            http_threads: http_cpus.len(),
            new_name: std::env::var(RENAMED_VAR).ok(),
        })?);
        context.reserve_descriptors();
        let machine = Self {
            context: context.clone(),
            signals,
            data_dir,
            listeners: listeners.shards,
            http_sockets: listeners.http,
            http_cpus,
            threads: Vec::new(),
            starting: Vec::new(),
        };
        Ok((context, machine))
    }
}

impl Machine for Linux {
    type Disk = DataDir;
    type SnapshotDisk = DirectDataDir;
    const AOF_FILE_BYTES_MAX: u64 = AOF_FILE_BYTES_MAX;
    const REPLAY_LEAD_CHUNKS: usize = REPLAY_CHUNKS_WAITING_MAX;

    fn disk(&self) -> Option<DataDir> {
        self.data_dir.clone()
    }

    fn snapshot_disk(context: &NodeContext, disk: DataDir) -> DirectDataDir {
        DirectDataDir::new(disk, context.node_state.driver().0 == DriverKind::IoUring.name())
    }

    fn find_redis_data(&self, has_own_data: bool) -> Result<Option<PathBuf>, Failure> {
        redis_data::find(&self.context.config, has_own_data)
    }

    fn start_shards(
        &mut self,
        control: Option<ControlHandle>,
        replays: Vec<ReplayInput>,
    ) -> Result<(), Failure> {
        let (blocking_tasks, blocking_thread) =
            control.is_none().then(start_blocking_thread).transpose()?.unzip();
        let (drivers, replayed) = (DriverReport::default(), WaitGroup::new());
        let (plan, mut replays) = (&self.context.plan, replays.into_iter());
        for (id, listeners) in ShardId::all(plan.shard_cpus.len()).zip(self.listeners.drain(..)) {
            let start = ShardStart {
                id,
                cpu: plan.pinned.then_some(plan.shard_cpus[id.index()]),
                listeners,
                drivers: drivers.clone(),
                replay: replays.next(),
                replayed: replayed.clone(),
                control: control.clone(),
                blocking_tasks: blocking_tasks.clone(),
            };
            let (thread, ready) = start_shard(self.context.clone(), start)?;
            self.threads.push(thread);
            self.starting.push(ready);
        }
        self.threads.extend(blocking_thread);
        Ok(())
    }

    /// The threads have the shards' priority, so under overload each gets half of a CPU that they
    /// share. At nice 10, health checks waited for up to 220 ms beside a busy shard.
    fn start_http(&mut self) -> Result<Option<Http>, String> {
        if self.http_sockets.is_empty() {
            return Ok(None);
        }
        let init_thread = |&cpu: &Option<usize>| -> Box<dyn FnOnce() + Send> {
            Box::new(move || pin(cpu, "an HTTP thread"))
        };
        let init_threads = self.http_cpus.iter().map(init_thread).collect();
        let (context, sockets) = (&self.context, std::mem::take(&mut self.http_sockets));
        velodrome_http::start(
            &context.config,
            context.clone(),
            context.clock,
            sockets,
            init_threads,
        )
        .map(Some)
    }

    fn finish_loading(&mut self) -> Result<(), Failure> {
        for ready in self.starting.drain(..) {
            ready.recv().map_err(|_| "a shard failed during startup".to_owned())??;
        }
        Ok(())
    }

    fn release_shards(&mut self) {
        self.threads.iter().for_each(|thread| thread.thread().unpark());
    }

    fn is_stop_pending(&mut self) -> bool {
        self.signals.is_pending()
    }

    async fn wait_for_stop(&mut self) -> &'static str {
        self.signals.wait()
    }

    async fn wait_for_shards(&mut self) -> usize {
        self.threads.drain(..).filter_map(|thread| thread.join().err()).count()
    }
}

impl Drop for Linux {
    fn drop(&mut self) {
        if let Some(path) = &self.context.config.unix_socket
            && let Err(error) = std::fs::remove_file(path)
        {
            tracing::warn!(%error, path = %path.display(), "the Unix socket could not be removed");
        }
    }
}

/// The CPU of each HTTP thread, or `None` if it is not pinned: the control thread's CPU, and those of
/// the shards unless they poll.
fn http_cpus(config: &Config, plan: &Plan) -> Vec<Option<usize>> {
    let is_polling = plan.pinned && config.busy_poll_us > 0;
    let others = plan.shard_cpus[..plan.cpu_count()].iter().rev();
    let others = others.filter(|cpu| **cpu != plan.control_cpu && !is_polling);
    [&plan.control_cpu].into_iter().chain(others).map(|cpu| plan.pinned.then_some(*cpu)).collect()
}

/// Starts the thread that runs the shards' blocking disk tasks in order. It exits after the shards.
fn start_blocking_thread() -> Result<(Sender<BlockingTask>, JoinHandle<()>), String> {
    let (blocking_tasks, incoming) = channel::<BlockingTask>();
    let work = move || incoming.into_iter().for_each(|task| task());
    let thread = std::thread::Builder::new().name("blocking".to_owned()).spawn(work);
    let failed = |error| format!("cannot start the thread for blocking tasks: {error}");
    Ok((blocking_tasks, thread.map_err(failed)?))
}

/// Decides which shards run on which CPUs, with notices for the server log.
fn plan(config: &Config, host: &Host) -> Result<Plan, String> {
    let cores = config.cores.as_deref().map(tuning::CpuSet::parse).transpose();
    let cores = cores.map_err(|error| format!("--cores: {error}"))?;
    let plan = tuning::plan_shards(host, cores.clone(), config.shards);
    let mut plan = plan.map_err(|error| error.to_string())?;
    if let Some(items) = config.max_items {
        let reason = format!("--max-items leaves fewer than {ITEMS_PER_SHARD_MIN} items to each");
        limit_shards(&mut plan, items / ITEMS_PER_SHARD_MIN, &reason);
    }
    // A small container may run on a machine with many cores.
    if config.shards.is_none() {
        let default = capacity::memory_default(host, config, plan.shard_cpus.len() as u64);
        let bytes =
            config.memory_bytes_max(capacity::usable_memory(host).unwrap_or(default), default);
        let reason = format!("each needs {} MiB of --max-memory", MEMORY_PER_SHARD_MIN >> 20);
        limit_shards(&mut plan, bytes / MEMORY_PER_SHARD_MIN, &reason);
    }
    Ok(plan)
}

fn limit_shards(plan: &mut Plan, shards_max: u64, reason: &str) {
    let shards_max = shards_max.max(1) as usize;
    let requested = plan.shard_cpus.len();
    if shards_max < requested {
        plan.notes.push(format!("{shards_max} instead of {requested} shards: {reason}"));
        plan.shard_cpus.truncate(shards_max);
    }
}

type Ready = Receiver<Result<(), Failure>>;

/// Starts one shard's thread, which reports whether the shard could be built and then runs its event
/// loop.
fn start_shard(
    context: Arc<NodeContext>,
    start: ShardStart,
) -> Result<(JoinHandle<()>, Ready), String> {
    let id = start.id;
    let (ready_tx, ready) = channel();
    let body = move || {
        pin(start.cpu, "a shard's thread");
        let built = build(&context, start);
        // If another shard has failed to start, the receiver is already gone.
        let _ = ready_tx.send(built.as_ref().map(drop).map_err(Failure::clone));
        let Ok(turn) = built else { return };
        context.watchdog.lock().watch(id);
        if let Err(error) = turn.run(context.cpu_sharing.as_ref()) {
            tracing::error!(%error, shard = id.number(), "a shard's event loop failed");
            signals::request_stop();
            panic!("shard {id}: {error}");
        }
    };
    let thread = std::thread::Builder::new().name(format!("shard-{id}")).spawn(body);
    Ok((thread.map_err(|error| format!("a shard's thread could not be started: {error}"))?, ready))
}

/// Pins the calling thread to a CPU, if it has one of its own.
fn pin(cpu: Option<usize>, thread_name: &str) {
    if let Some(cpu) = cpu
        && let Err(error) = tuning::pin_current_thread(cpu)
    {
        tracing::warn!(%error, cpu, "{thread_name} could not be pinned to its CPU");
    }
}

/// Builds a shard with its engine, I/O driver and listeners, and loads its data from disk.
fn build(context: &NodeContext, start: ShardStart) -> Result<Turn<Driver>, Failure> {
    let NodeContext { config, node_state, mailboxes, .. } = context;
    let id = start.id;
    let engine = dataset::engine(id, context).map_err(|error| error.to_string())?;
    let mut driver = Driver::new(driver_config(config)).map_err(|error| error.to_string())?;
    if config.busy_poll_us > 0
        && let Err(error) = driver.enable_busy_poll(config.busy_poll_us)
        && id == ShardId::FIRST
    {
        tracing::warn!("busy-poll-us has no effect: {error}");
    }
    start.drivers.add(&driver, node_state);
    let mut turn = loading::build(context, id, engine, driver, start.control);
    turn.blocking_tasks = start.blocking_tasks;
    turn.heap = Some(ShardHeap::default());
    mailboxes.set_waker(id, turn.wire.waker());
    for Listener { name, socket, kind } in start.listeners {
        let listening = turn.wire.listen(socket, kind.number());
        listening.map_err(|error| format!("{name}: {error}"))?;
    }
    if let Some(input) = start.replay {
        let mut replay = loading::begin(&mut turn.shard, input)?;
        let positions = turn.load(&mut replay, start.replayed)?;
        loading::end(context, &mut turn.shard, replay, positions)?;
    }
    Ok(turn)
}

fn driver_config(config: &Config) -> DriverConfig {
    let choice = match config.driver {
        DriverChoice::Auto => velodrome_net::DriverChoice::Auto,
        DriverChoice::IoUring => velodrome_net::DriverChoice::IoUring,
        DriverChoice::Epoll => velodrome_net::DriverChoice::Epoll,
    };
    let shed_reply = b"-ERR max number of clients reached\r\n".to_vec();
    // One shard may get all clients, and CONFIG SET may raise their limit.
    let limits = Limits {
        connections_max: CLIENTS_MAX as u32,
        keepalive_s: config.tcp_keepalive_s,
        ..Limits::default()
    };
    DriverConfig { choice, shed_reply, limits, ..DriverConfig::default() }
}
