//! Measures write stalls: how long a key cannot be written while a node joins or leaves.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::nodes::{is_converged, start_three, status};
use crate::limits::{JOIN_WAIT_MAX, REPLY_WAIT_MAX};
use crate::protocol::encode_words;
use crate::server::port::ReservedPort;
use crate::server::{Kind, Server, poll_until, query};
use crate::workload::slot_of;

/// The slots of a group migrate together, so one key is representative of its group.
const SLOTS_PER_GROUP: u16 = 32;
const GROUPS: u16 = 512;
/// Only every n-th group gets a writer. More writers would load the nodes more than the migration.
const GROUPS_PER_WRITER: usize = 4;
/// How long the writers sleep between polls when no reply has arrived.
const WRITER_POLL_INTERVAL: Duration = Duration::from_micros(100);

/// The p99, over keys, of the longest gap between acknowledged writes, in milliseconds.
pub(super) struct WriteStalls {
    pub(super) steady: f64,
    pub(super) join: f64,
    pub(super) leave: f64,
}

/// Writes continuously to three nodes while a fourth joins, receives its share of the keys that
/// `preload` wrote, and leaves. Two nodes share each core.
pub(super) fn measure(
    binary: &Path,
    cores: [usize; 2],
    preload: impl FnOnce(&Server) -> Result<()>,
) -> Result<WriteStalls> {
    let three = start_three(binary, [cores[0], cores[1], cores[0]], &[])?;
    preload(&three[0])?;
    let steady = stall_during(&three, || {
        std::thread::sleep(Duration::from_secs(2));
        Ok(())
    })?;
    let mut fourth = None;
    let join = stall_during(&three, || {
        fourth = Some(start_fourth(binary, cores[1], &three[0])?);
        await_node_count(&three[0], 4)
    })?;
    let leave = stall_during(&three, || {
        query(three[0].address(), &[b"CLUSTER", b"LEAVE", b"four"])?;
        await_node_count(&three[0], 3)
    })?;
    Ok(WriteStalls { steady, join, leave })
}

fn start_fourth(binary: &Path, core: usize, member: &Server) -> Result<Server> {
    let status = status(member)?;
    let peer = status["nodes"][0]["peer_address"]
        .as_str()
        .context("CLUSTER STATUS has no peer_address")?;
    let peer_port = ReservedPort::new()?;
    let flags = [
        "--node-id=four".to_owned(),
        format!("--peer-port={}", peer_port.address().port()),
        format!("--join={peer}"),
        "--cluster-port=0".to_owned(),
    ];
    Server::start("four", Kind::Velodrome, binary, &[core], &flags)
}

/// Waits until the cluster has this many nodes and rebalancing has finished.
fn await_node_count(member: &Server, nodes: usize) -> Result<()> {
    let mut latest = Value::Null;
    let has_finished = poll_until(JOIN_WAIT_MAX, || {
        latest = status(member)?;
        Ok(is_converged(&latest, nodes))
    })?;
    ensure!(has_finished, "rebalancing timed out: {latest}");
    Ok(())
}

/// Writes continuously while `change` runs, and returns the p99 write stall in milliseconds.
fn stall_during(nodes: &[Server], change: impl FnOnce() -> Result<()>) -> Result<f64> {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writers = scope.spawn(|| write_until(nodes, &is_done));
        let changed = change();
        is_done.store(true, Ordering::Relaxed);
        let stalls = writers.join().expect("writers do not panic");
        changed.and(stalls)
    })
}

/// Returns the p99, over keys, of the longest gap between acknowledged writes, in milliseconds.
fn write_until(nodes: &[Server], is_done: &AtomicBool) -> Result<f64> {
    let writer = |group: u16| {
        Writer::new(&nodes[usize::from(group) / GROUPS_PER_WRITER % nodes.len()], group)
    };
    let mut writers =
        (0..GROUPS).step_by(GROUPS_PER_WRITER).map(writer).collect::<Result<Vec<_>>>()?;
    while !is_done.load(Ordering::Relaxed) {
        let mut has_written = false;
        for writer in &mut writers {
            has_written |= writer.poll()?;
        }
        if !has_written {
            // The nodes need this core, too.
            std::thread::sleep(WRITER_POLL_INTERVAL);
        }
    }
    let mut longest: Vec<Duration> =
        writers.iter().map(|it| it.longest.max(it.acknowledged.elapsed())).collect();
    longest.sort_unstable();
    Ok(longest[longest.len() * 99 / 100].as_secs_f64() * 1000.0)
}

/// A client that writes one key in a loop and retries after errors.
struct Writer {
    stream: TcpStream,
    request: Vec<u8>,
    reply: Vec<u8>,
    acknowledged: Instant,
    longest: Duration,
}

impl Writer {
    fn new(node: &Server, group: u16) -> Result<Writer> {
        let keys = (0..).map(|number: u32| format!("pause:{number}"));
        let key = keys.into_iter().find(|key| slot_of(key.as_bytes()) / SLOTS_PER_GROUP == group);
        let key = key.context("no key hashes to this group")?;
        let request = encode_words(&[b"SET", key.as_bytes(), b"value"]);
        let mut stream = TcpStream::connect(node.address())?;
        stream.set_nodelay(true)?;
        stream.write_all(&request)?;
        stream.set_nonblocking(true)?;
        let (reply, longest) = (Vec::new(), Duration::ZERO);
        Ok(Writer { stream, request, reply, acknowledged: Instant::now(), longest })
    }

    /// Consumes the reply if it is complete and sends the next write. Returns whether it did.
    fn poll(&mut self) -> Result<bool> {
        let mut bytes = [0; 256];
        match self.stream.read(&mut bytes) {
            Ok(0) => bail!("a node has closed a connection"),
            Ok(count) => self.reply.extend_from_slice(&bytes[..count]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                ensure!(self.acknowledged.elapsed() < REPLY_WAIT_MAX, "timed out writing a key");
                return Ok(false);
            }
            Err(error) => return Err(error.into()),
        }
        if !self.reply.ends_with(b"\r\n") {
            return Ok(false);
        }
        if self.reply.starts_with(b"+OK") {
            self.longest = self.longest.max(self.acknowledged.elapsed());
            self.acknowledged = Instant::now();
        }
        self.reply.clear();
        self.stream.write_all(&self.request)?;
        Ok(true)
    }
}
