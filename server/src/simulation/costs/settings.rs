//! Ordinary settings, none of which may add wake-ups or messages.

use std::sync::Arc;

use velodrome_config::FsyncPolicy;
use velodrome_ids::ShardId;
use velodrome_net::{Chunk, ConnId, Event};
use velodrome_storage::writer::Writer;

use crate::durability::aof::Aof;
use crate::durability::aof::threads::AofThreads;
use crate::limits::AOF_FILE_BYTES_MAX;
use crate::node::turn::Turn;
use crate::simulation::disk::SimulatedDisk;
use crate::simulation::node::{SimConfig, key_on};
use crate::simulation::wire::SimulatedWire;

const FULL_QUOTA_BYTES: u64 = 2 << 20;
const FILLER_LEN: usize = 4_000;
const USER: &str = "ACL SETUSER default resetkeys ~k:* ~a:* ~b:* ~lock:* ~q* -@dangerous";
/// The time between two iterations of the AOF thread, including its fsync.
const AOF_INTERVAL_NS: u64 = 200_000;
/// Files that are synced are small, because the simulated disk copies a file to sync it.
const SYNCED_FILE_BYTES_MAX: u64 = 64 << 10;
const ROUNDS_MAX: usize = 10_000;

/// How a node differs from the defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Setting {
    Default,
    Aof(FsyncPolicy),
    /// `notify-keyspace-events Ex`.
    ExpiryEvents,
    /// The default user has key patterns.
    KeyPatterns,
    /// The node is at its memory limit, and evicts.
    Full,
    /// Every client has `CLIENT TRACKING ON`.
    Tracking,
}

impl Setting {
    pub(super) const OTHERS: [Self; 6] = [
        Self::Aof(FsyncPolicy::EverySec),
        Self::Aof(FsyncPolicy::Always),
        Self::ExpiryEvents,
        Self::KeyPatterns,
        Self::Full,
        Self::Tracking,
    ];

    pub(super) fn sim_config(self, shards: usize) -> SimConfig {
        SimConfig {
            shards,
            inbox_lines: crate::limits::INBOX_LINES,
            quota_bytes: if self == Self::Full { FULL_QUOTA_BYTES } else { 32 << 20 },
            has_aof: matches!(self, Self::Aof(_)),
            ..SimConfig::default()
        }
    }

    /// Configures a node whose `clients` are connected, each to the shard given. Returns the thread
    /// of the AOF, if that is on.
    pub(super) fn apply(
        self,
        turns: &mut [Turn<SimulatedWire>],
        clients: &[(usize, ConnId)],
    ) -> Option<AofCpu> {
        match self {
            Self::Default => {}
            Self::Aof(policy) => {
                let aof = turns[0].shard.env.node_state.aof.clone().expect("the AOF is on");
                aof.set_fsync_policy(policy);
                return Some(AofCpu::new(aof));
            }
            Self::ExpiryEvents => {
                request(turns, clients[0], "CONFIG SET notify-keyspace-events Ex")
            }
            Self::KeyPatterns => request(turns, clients[0], USER),
            Self::Full => fill(turns, clients[0]),
            Self::Tracking => {
                clients.iter().for_each(|it| request(turns, *it, "HELLO 3\r\nCLIENT TRACKING ON"));
            }
        }
        None
    }
}

/// The AOF thread, on a CPU of its own.
pub(super) struct AofCpu {
    aof: Arc<Aof>,
    thread: AofThreads<SimulatedDisk>,
    due_ns: u64,
}

impl AofCpu {
    fn new(aof: Arc<Aof>) -> Self {
        let file_bytes_max = match aof.fsync_policy() {
            FsyncPolicy::Always => SYNCED_FILE_BYTES_MAX,
            FsyncPolicy::EverySec | FsyncPolicy::No => AOF_FILE_BYTES_MAX,
        };
        let writer = Writer::new(SimulatedDisk::default(), 1, 1, file_bytes_max);
        Self { thread: AofThreads::new(aof.clone(), writer, || 0), aof, due_ns: AOF_INTERVAL_NS }
    }

    pub(super) fn due_ns(&self) -> u64 {
        self.due_ns
    }

    /// Writes one frame. Returns the shards whose replies have waited for it.
    pub(super) fn step(&mut self, now_ns: u64, shards: usize) -> Vec<usize> {
        let were_due: Vec<_> = ShardId::all(shards).map(|shard| self.aof.is_due(shard)).collect();
        self.thread.work().expect("the disk works");
        self.due_ns = now_ns + AOF_INTERVAL_NS;
        (0..shards)
            .filter(|shard| self.aof.is_due(ShardId::from_index(*shard)) && !were_due[*shard])
            .collect()
    }
}

/// Writes half as much again as each shard's quota.
fn fill(turns: &mut [Turn<SimulatedWire>], client: (usize, ConnId)) {
    let value = "v".repeat(FILLER_LEN);
    let tags: Vec<_> = (0..turns.len()).map(|shard| key_on(turns.len(), shard, "filler")).collect();
    for number in 0..FULL_QUOTA_BYTES as usize * 3 / 2 / FILLER_LEN {
        let sets: Vec<_> =
            tags.iter().map(|tag| format!("SET {{{tag}}}{number} {value}")).collect();
        request(turns, client, &sets.join("\r\n"));
    }
    assert!(
        turns.iter().any(|turn| turn.shard.store.engine().stats().evicted > 0),
        "the node is full"
    );
}

/// Runs the shards until these inline requests have succeeded.
fn request(turns: &mut [Turn<SimulatedWire>], (shard, conn): (usize, ConnId), requests: &str) {
    let bytes = Chunk::copied(format!("{requests}\r\nPING\r\n").as_bytes());
    turns[shard].wire.events.push_back(Event::Received { conn, bytes });
    for _ in 0..ROUNDS_MAX {
        turns.iter_mut().for_each(Turn::turn);
        if has_last_reply(&turns[shard].wire.take(conn, usize::MAX)) {
            return;
        }
    }
    panic!("no reply to {requests:.100}");
}

/// Whether these replies, none of which may be an error, include that of the final `PING`. An
/// invalidation may follow it.
pub(super) fn has_last_reply(bytes: &[u8]) -> bool {
    let lines = || bytes.split(|it| *it == b'\n');
    assert!(!lines().any(|line| line.starts_with(b"-")), "{}", bytes.escape_ascii());
    lines().any(|line| line == b"+PONG\r")
}
