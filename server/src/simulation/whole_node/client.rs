//! A client that appends to keys and reads them, one transaction at a time, through any node.

use std::rc::{Rc, Weak};
use std::time::Duration;

use velodrome_control::simulation::{Process, World};
use velodrome_net::{Chunk, ConnId, Event};
use velodrome_protocol::resp::{ReplyParser, encode_command};

use super::deployment::Machine;
use super::history::{History, KEYS, Outcome, Transaction};
use super::node::Node;
use crate::simulation::actor::Reply;
use crate::simulation::wire::SimulatedWire;

const PAUSE_MS_MAX: u64 = 200;
/// After this long without a reply, it tries another node. A node itself waits for 5 s at most.
const TIMEOUT: Duration = Duration::from_secs(7);
/// The errors that say that nothing was written.
const REJECTIONS: [&str; 8] = [
    "NOQUORUM",
    "ISOLATED",
    "TRYAGAIN",
    "CLUSTERDOWN",
    "LOADING",
    "MISCONF",
    "NOREPLICAS",
    "EXECABORT",
];
const SCRIPT: &str =
    "return{redis.call('APPEND',KEYS[1],ARGV[1]),redis.call('APPEND',KEYS[2],ARGV[1])}";

#[derive(Default)]
pub(super) struct Client {
    connection: Option<Connection>,
    pending: Option<Pending>,
    next_at: Duration,
    /// It only reads, all keys at once.
    pub(super) is_auditor: bool,
}

struct Connection {
    process: Weak<Process>,
    shard: usize,
    conn: ConnId,
    received: Vec<u8>,
    parser: ReplyParser,
}

struct Pending {
    /// Its position in the history.
    id: usize,
    replies_left: usize,
    timeout_at: Duration,
}

impl Client {
    pub(super) fn step(&mut self, world: &World, machines: &[Machine], history: &mut History) {
        let now = world.now();
        if self.connection.is_none() && now >= self.next_at {
            let machine = &machines[world.draw(0..machines.len() as u64) as usize];
            self.connection = machine.node.as_ref().and_then(|node| Connection::open(world, node));
        }
        let Some(connection) = &self.connection else { return };
        let runs_it = |node: &&Node| Rc::as_ptr(&node.process) == connection.process.as_ptr();
        let (node, shard) =
            (machines.iter().flat_map(|it| &it.node).find(runs_it), connection.shard);
        let is_open =
            node.and_then(|it| it.with_wire(shard, |wire| self.exchange(wire, world, history)));
        if is_open != Some(true) {
            (self.connection, self.pending) = (None, None);
        }
    }

    pub(super) fn is_writing(&self, history: &History) -> bool {
        self.pending.as_ref().is_some_and(|it| history.is_write(it.id))
    }

    /// Returns whether the connection stays open.
    fn exchange(&mut self, wire: &mut SimulatedWire, world: &World, history: &mut History) -> bool {
        let Connection { conn, received, parser, .. } =
            self.connection.as_mut().expect("it is open");
        let (conn, now) = (*conn, world.now());
        received.extend(wire.take(conn, usize::MAX));
        while let Some((len, value)) = parser.next(received).expect("a node sends only replies") {
            let reply = Reply::from_value(&value);
            received.drain(..len);
            let pending = self.pending.as_mut().expect("a reply to a request");
            pending.replies_left -= 1;
            if pending.replies_left == 0 {
                history.end(pending.id, now, outcome_of(reply));
                self.pending = None;
                self.next_at = now + Duration::from_millis(world.draw(0..PAUSE_MS_MAX));
            }
        }
        if wire.report_if_closed(conn) {
            return false;
        }
        match &self.pending {
            Some(pending) if now >= pending.timeout_at => {
                wire.abandon(conn);
                return false;
            }
            None if now >= self.next_at && wire.is_reading(conn) => {
                let bytes = Chunk::copied(&self.begin(world, history));
                wire.events.push_back(Event::Received { conn, bytes });
            }
            Some(_) | None => {}
        }
        true
    }

    /// Draws a transaction, and returns its requests.
    fn begin(&mut self, world: &World, history: &mut History) -> Vec<u8> {
        let first = world.draw(0..KEYS as u64) as usize;
        let second = (first + world.draw(1..KEYS as u64) as usize) % KEYS;
        let (id, [one, other]) = (history.len(), [first, second].map(History::key));
        let element = History::element(id);
        let (keys, is_write, requests) = match world.draw(0..8) {
            _ if self.is_auditor => {
                let all: Vec<_> = (0..KEYS).map(History::key).collect();
                ((0..KEYS).collect(), false, format!("MGET {}", all.join(" ")))
            }
            0 | 1 => (vec![first], false, format!("GET {one}")),
            2 => (vec![first, second], false, format!("MGET {one} {other}")),
            3 => (vec![first, second], true, format!("EVAL {SCRIPT} 2 {one} {other} {element}")),
            4 => (
                vec![first, second],
                true,
                format!("MULTI\nAPPEND {one} {element}\nAPPEND {other} {element}\nEXEC"),
            ),
            _ => (vec![first], true, format!("APPEND {one} {element}")),
        };
        history.begin(Transaction::new(keys, is_write, world.now()));
        let (replies_left, timeout_at) = (requests.lines().count(), world.now() + TIMEOUT);
        self.pending = Some(Pending { id, replies_left, timeout_at });
        let mut bytes = Vec::new();
        for request in requests.lines() {
            encode_command(&mut bytes, &request.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        }
        bytes
    }
}

impl Connection {
    fn open(world: &World, node: &Node) -> Option<Connection> {
        let (shard, conn) = node.accept(world)?;
        let process = Rc::downgrade(&node.process);
        Some(Connection { process, shard, conn, received: Vec::new(), parser: ReplyParser::new() })
    }
}

fn outcome_of(reply: Reply) -> Outcome {
    match reply {
        Reply::Error(text) if text.starts_with("UNCERTAIN") => Outcome::Uncertain,
        Reply::Error(text) => {
            assert!(REJECTIONS.iter().any(|code| text.starts_with(code)), "{text}");
            Outcome::Rejected(text)
        }
        Reply::Array(replies) => Outcome::Done(replies),
        reply => Outcome::Done(vec![reply]),
    }
}
