//! The control thread of a node: it keeps the cluster's configuration, notices which nodes are down, and opens
//! the connections between nodes. Shards get the results as `News` and never wait for this thread.
//!
//! | module | what it does |
//! |---|---|
//! | `entry` | finds the cluster, or founds it |
//! | `raft`, `machine`, `log`, `journal` | agree on the state of the cluster |
//! | `leader` | decides who votes and who is down, and plans moves |
//! | `spread` | lets others lead groups of a node that has too much to do |
//! | `figures` | tells all nodes what this one has counted |
//! | `recovery` | goes on when too few voters are left |
//! | `gossip` | suspects nodes that do not answer |
//! | `links` | opens connections for the shards |
//! | `port`, `peer`, `message`, `handshake` | carry requests between control threads |
//! | `reach`, `relay` | find a node that does not answer where it was |
//! | `operate` | answers operators |
//! | `local` | this node, as the others see it |
//! | `programs` | the functions and scripts that it knows |
//! | `news`, `status`, `features` | what shards, operators and nodes of other releases are told |
//!
//! What must stay true:
//! - Safety never depends on gossip or on a clock. Gossip suggests, Raft decides.
//! - A node that lost its Raft log comes back under another Raft number and another incarnation.
//! - Everything that arrives is checked for the secret and for its length before it is used.

mod capacity;
mod catch_up;
mod entry;
pub mod features;
mod figures;
mod gossip;
mod handshake;
mod journal;
mod leader;
mod links;
mod local;
mod log;
mod machine;
mod message;
mod news;
mod operate;
mod peer;
mod port;
pub mod programs;
mod raft;
mod reach;
mod recovery;
mod relay;
#[cfg(test)]
mod released;
mod spread;
pub mod status;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, mpsc as blocking};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::net::{TcpListener, UdpSocket};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;
use velodrome_access::users::LatestUsers;
use velodrome_protocol::resp::Done;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Layout, NodeInfo};
use velodrome_ring::replication::Proposal;
use velodrome_tls::Certificates;

pub use self::capacity::NodeMemory;
use self::links::Links;
use self::local::{Local, Seat};
use self::log::{Log, Owner};
use self::message::Order;
pub use self::news::{Ask, News, Operation};
use self::programs::LatestPrograms;
use self::recovery::Remedy;

/// Most requests of shards that wait for the control thread. Further ones are dropped.
const ASKS_MAX: usize = 1024;
/// Most batches of commands that wait to be committed. Shards repeat what gets lost.
const PROPOSALS_MAX: usize = 256;
/// Most entries with commands that are on their way to being committed.
const ENTRIES_MAX: usize = 8;
/// How long commands are collected for one entry of Raft's log, and changes for one piece of news.
const BATCH_PAUSE: Duration = Duration::from_millis(1);
/// How long Raft may take to end when the node stops.
const STOP_WITHIN: Duration = Duration::from_secs(1);

/// What the control thread has to know.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The node, without its incarnation. If the port of `peer_address` is 0, the one that the system
    /// chose replaces it.
    pub info: NodeInfo,
    /// Where the peer port listens.
    pub listen: Vec<IpAddr>,
    /// Nobody has said by which address clients reach this node.
    pub is_host_guessed: bool,
    /// Where other nodes reach this one; 0 lets the system choose.
    pub peer_port: u16,
    /// `--peers`: all nodes that form the cluster together. This node may be among them.
    pub peers: Vec<String>,
    /// `--join`: nodes of a cluster that exists.
    pub join: Vec<String>,
    /// What all nodes of the cluster know, and nobody else.
    pub secret: Option<Vec<u8>>,
    /// Encrypts connections between nodes.
    pub certificates: Option<Arc<Certificates>>,
    /// Keeps Raft's log when the node stops.
    pub data_dir: Option<PathBuf>,
    /// This node's users. The node that founds a cluster brings them along.
    pub users: Arc<LatestUsers>,
    /// This node's functions and scripts. The node that founds a cluster brings them along.
    pub programs: Arc<LatestPrograms>,
    /// Counts only for the node that founds the cluster.
    pub layout: Layout,
    /// How long a node may be down before its copies are made anew on other nodes.
    pub replace_after_ms: u64,
    /// How often a node is probed by gossip.
    pub probe_interval: Duration,
}

/// The shards of this node.
pub trait Shards: Send + Sync {
    /// How many there are.
    fn count(&self) -> u16;

    /// Gives news to a shard. Never blocks.
    fn tell(&self, shard: u16, news: News);

    /// These nodes do not answer, and nobody can decide that they are down.
    fn silent(&self, nodes: BTreeSet<NodeId>);

    /// How long each group has kept this node's shards busy since the start, in microseconds.
    fn costs_us(&self) -> Vec<u64>;

    /// What this node has counted, in a form that every release can read.
    fn figures(&self) -> Vec<u8>;

    /// Another node has sent its figures.
    fn note_figures(&self, node: NodeId, figures: Vec<u8>);

    /// A node's memory by its latest figures. `None` if there are none, or if all keys may be evicted.
    fn memory_of(&self, node: NodeId) -> Option<NodeMemory>;

    /// The node has left the cluster, as it was told to. An error says why the cluster will never take it
    /// as it is, and what to change.
    fn parted(&self, outcome: Result<(), String>);
}

/// The running control thread.
pub struct Control {
    local: Arc<Local>,
    runtime: Handle,
    stop: Arc<Notify>,
    thread: JoinHandle<()>,
}

/// Brings requests of shards to the control thread, and never blocks.
#[derive(Clone)]
pub struct Asks {
    local: Arc<Local>,
    runtime: Handle,
}

impl Asks {
    /// Tells the control thread something.
    ///
    /// # Errors
    /// Returns it if too much waits already.
    pub fn send(&self, ask: Ask) -> Result<(), Ask> {
        self.local.asks.try_send(ask).map_err(mpsc::error::TrySendError::into_inner)
    }

    /// Has an operator's request carried out. `answer` gets the outcome on the control thread; an error says what
    /// to do.
    pub fn operate(
        &self,
        operation: Operation,
        answer: impl FnOnce(Result<Done, String>) + Send + 'static,
    ) {
        let local = self.local.clone();
        self.runtime.spawn(async move { answer(operate::run(&local, operation).await) });
    }
}

/// Starts the control thread. Returns once the peer port listens.
///
/// # Errors
/// Returns one line for the operator.
pub fn start(setup: Setup, shards: Arc<dyn Shards>) -> Result<Control, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime =
        runtime.map_err(|error| format!("the control thread could not start: {error}"))?;
    let ports = runtime.block_on(Ports::bind(&setup))?;
    let mut info = setup.info.clone();
    info.member.incarnation = 0;
    if let Some(host) = info.peer_address.strip_suffix(":0") {
        info.peer_address = format!("{host}:{}", ports.number);
    }
    let (asks, asked) = mpsc::channel(ASKS_MAX);
    let local = Arc::new(Local::new(setup, info, shards, asks)?);
    let found = entry::load(&local)?;
    let stop = Arc::new(Notify::new());
    let handle = runtime.handle().clone();
    let body = {
        let (local, stop) = (local.clone(), stop.clone());
        move || run(&runtime, &local, ports, found, asked, &stop)
    };
    let thread = std::thread::Builder::new().name("control".to_owned()).spawn(body);
    let thread = thread.map_err(|error| format!("the control thread could not start: {error}"))?;
    Ok(Control { local, runtime: handle, stop, thread })
}

impl Control {
    /// For the shards.
    #[must_use]
    pub fn asks(&self) -> Asks {
        Asks { local: self.local.clone(), runtime: self.runtime.clone() }
    }

    /// Takes part in the cluster from now on: the shards have loaded their data.
    pub fn enter(&self) {
        self.local.is_loaded.notify_one();
    }

    /// Where other nodes reach this one.
    #[cfg(test)]
    pub(crate) fn peer_address(&self) -> &str {
        &self.local.info.peer_address
    }

    /// Gives this node's primaries to other nodes, then its vote. Blocks until that is done or time is
    /// up.
    pub fn hand_over(&self, within: Duration) {
        let (done, is_done) = blocking::channel();
        let local = self.local.clone();
        self.runtime.spawn(async move {
            hand_over(&local).await;
            // Nobody waits any more if time was up.
            let _ = done.send(());
        });
        if is_done.recv_timeout(within).is_err() {
            tracing::warn!("stopping before all groups have moved: other nodes take over");
        }
    }

    /// Ends the thread.
    pub fn stop(self) {
        self.stop.notify_one();
        if self.thread.join().is_err() {
            tracing::error!("the control thread has failed");
        }
    }
}

/// The sockets of the peer port. Gossip uses the same number as the connections.
struct Ports {
    number: u16,
    listeners: Vec<TcpListener>,
    gossip: Arc<UdpSocket>,
}

impl Ports {
    /// A port that the system chose for one may be taken for the other, so this tries a few.
    async fn bind(setup: &Setup) -> Result<Ports, String> {
        let mut attempts = if setup.peer_port == 0 { 16 } else { 1 };
        loop {
            attempts -= 1;
            match Ports::try_bind(setup).await {
                Ok(ports) => return Ok(ports),
                Err(error) if attempts == 0 => return Err(error),
                Err(_) => {}
            }
        }
    }

    async fn try_bind(setup: &Setup) -> Result<Ports, String> {
        let mut number = setup.peer_port;
        let mut listeners = Vec::new();
        let mut gossip = None;
        for &host in &setup.listen {
            let address = SocketAddr::new(host, number);
            let failed = |error: std::io::Error| {
                format!("{address}: {error}: choose another port for nodes with --peer-port")
            };
            let listener = TcpListener::bind(address).await.map_err(failed)?;
            number = listener.local_addr().map_err(failed)?.port();
            listeners.push(listener);
            if gossip.is_none() {
                let socket = UdpSocket::bind(SocketAddr::new(host, number)).await;
                gossip = Some(Arc::new(socket.map_err(failed)?));
            }
        }
        let gossip = gossip.ok_or("the peer port has no address to listen on: check --bind")?;
        Ok(Ports { number, listeners, gossip })
    }
}

/// The thread's whole life.
fn run(
    runtime: &Runtime,
    local: &Arc<Local>,
    ports: Ports,
    found: Option<(Owner, Log)>,
    asks: mpsc::Receiver<Ask>,
    stop: &Notify,
) {
    runtime.block_on(async {
        let mut tasks = JoinSet::new();
        for listener in ports.listeners {
            tasks.spawn(port::serve(local.clone(), listener));
        }
        tokio::select! {
            () = stop.notified() => {}
            outcome = take_part(local, &ports.gossip, found, asks) => {
                local.shards.parted(outcome);
                stop.notified().await;
            }
        }
        if let Some(seat) = local.seat() {
            // It waits for its log, which may wait for room on the disk. It ends with the runtime anyway.
            let _ = timeout(STOP_WITHIN, seat.raft.shutdown()).await;
        }
    });
    local.take_seat(None);
}

/// Enters the cluster and serves it until the node leaves, or until that is impossible. The error says what
/// the operator has to change.
async fn take_part(
    local: &Arc<Local>,
    gossip: &Arc<UdpSocket>,
    mut found: Option<(Owner, Log)>,
    mut asks: mpsc::Receiver<Ask>,
) -> Result<(), String> {
    local.is_loaded.notified().await;
    loop {
        let entry = entry::enter(local, found.take());
        tokio::pin!(entry);
        let seat = loop {
            tokio::select! {
                seat = &mut entry => break seat,
                // What shards say means nothing without a cluster.
                Some(_) = asks.recv() => {}
            }
        };
        let mut seat = seat?;
        local.take_seat(Some(seat.clone()));
        loop {
            match serve(local, &seat, gossip, &mut asks).await {
                End::Without(Remedy::Join) => {
                    tracing::warn!("the cluster has gone on without this node: joining anew");
                    entry::give_up(local, &seat).await;
                    break;
                }
                End::Without(Remedy::Continue) => {
                    seat = recovery::continue_alone(local, &seat).await?;
                }
                End::Without(Remedy::Restart) => seat = recovery::restart(local, &seat).await?,
                End::Left => {
                    entry::note_leaving(local);
                    entry::give_up(local, &seat).await;
                    return Ok(());
                }
            }
        }
    }
}

/// Why this node gives up its seat.
enum End {
    /// The cluster cannot go on with it as it is.
    Without(Remedy),
    /// It was told to leave, and has given everything away.
    Left,
}

/// Serves the shards as long as this node has its seat in the cluster.
async fn serve(
    local: &Arc<Local>,
    seat: &Seat,
    gossip: &Arc<UdpSocket>,
    asks: &mut mpsc::Receiver<Ask>,
) -> End {
    let mut tasks = JoinSet::new();
    tasks.spawn(leader::serve(local.clone(), seat.clone()));
    tasks.spawn(gossip::run(local.clone(), seat.clone(), gossip.clone()));
    tasks.spawn(figures::share(local.clone(), seat.clone()));
    let (proposals, proposed) = mpsc::channel(PROPOSALS_MAX);
    tasks.spawn(propose(local.clone(), proposed));
    let mut links = Links::new(local.clone(), seat.clone());
    let mut changes = seat.machine.changes();
    changes.mark_changed();
    let recovery = recovery::needed(local, seat);
    tokio::pin!(recovery);
    let mut is_leaving = false;
    loop {
        tokio::select! {
            remedy = &mut recovery => match remedy {
                Remedy::Join if is_leaving => return End::Left,
                remedy => return End::Without(remedy),
            },
            Ok(()) = changes.changed() => {
                // More changes may follow at once. They make one piece of news.
                tokio::time::sleep(BATCH_PAUSE).await;
                changes.mark_unchanged();
                let cluster = seat.machine.cluster();
                match cluster.nodes.get(&local.node()) {
                    Some(own) if own.info.member > seat.member => {
                        return End::Without(Remedy::Join);
                    }
                    Some(own) => is_leaving = own.is_leaving,
                    None if is_leaving => return End::Left,
                    None => {}
                }
                local.setup.users.follow(&cluster.users);
                local.setup.programs.follow(&cluster.programs);
                for shard in 0..local.shards.count() {
                    local.shards.tell(shard, News::Cluster { cluster: cluster.clone(), me: seat.member });
                }
                links.follow(&cluster);
                local.keep_only(|node| cluster.nodes.contains_key(&node));
            }
            Some(ask) = asks.recv() => match ask {
                // Shards repeat commands that got lost.
                Ask::Propose(commands) => _ = proposals.try_send(commands),
                Ask::LinkLost { peer, link } => links.lost(peer, link),
            },
        }
    }
}

/// Has the shards' commands committed, many with one entry.
async fn propose(local: Arc<Local>, mut proposed: mpsc::Receiver<Vec<(u16, Proposal)>>) {
    let entries = Arc::new(Semaphore::new(ENTRIES_MAX));
    while let Some(mut commands) = proposed.recv().await {
        tokio::time::sleep(BATCH_PAUSE).await;
        while let Ok(more) = proposed.try_recv() {
            commands.extend(more);
        }
        let Ok(permit) = entries.clone().acquire_owned().await else { return };
        let local = local.clone();
        tokio::spawn(async move {
            if let Err(error) = local.commit(vec![Change::Groups(commands)]).await {
                tracing::debug!(error, "commands of shards were not committed");
            }
            drop(permit);
        });
    }
}

/// Moves this node's primaries away, then gives up its vote: its memory ends with the process.
async fn hand_over(local: &Arc<Local>) {
    let Some(seat) = local.seat() else { return };
    let yields = Change::Yield { member: seat.member, is_yielding: true };
    if let Err(error) = local.commit(vec![yields]).await {
        tracing::warn!(error, "the groups of this node could not be handed over");
    }
    let mut changes = seat.machine.changes();
    while operate::can_yield(&seat.machine.cluster(), seat.member) {
        if changes.changed().await.is_err() {
            return;
        }
    }
    // With a data directory it will vote again.
    if local.setup.data_dir.is_none() {
        local.lead(Order::Retire { raft_id: seat.raft_id }, false).await;
    }
}
