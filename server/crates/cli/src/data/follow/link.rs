//! The connection on which the follower is a replica of Redis.
//!
//! ```text
//!   PSYNC id offset ─┬► +FULLRESYNC id offset ─► RDB snapshot ─┬► stream of write commands
//!                    └► +CONTINUE ─────────────────────────────┘
//! ```

use std::io::{self, ErrorKind, Read, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use velodrome_protocol::resp::{ReplyParser, Value, encode_command};

use crate::connection::{Connection, RequestError, Stream};
use crate::data::hold::WITHOUT_FOLLOWING;
use crate::data::server::source_error;
use crate::{Failure, usage_error};

/// Interval between REPLCONF ACKs. After a diskless transfer, Redis sends no writes until it gets one.
const ACK_INTERVAL: Duration = Duration::from_millis(200);
/// Redis drops a replica that is silent for its `repl-timeout`, as one that is loading the snapshot would be.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(300);
/// How long the follower collects writes for a batch, and so how long a read may block. At 200 transactions a second,
/// a cluster would stop spreading its primaries.
pub(super) const BATCH_INTERVAL: Duration = Duration::from_millis(10);
/// The source pings every ten seconds, and sends keepalives while it writes the RDB file.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(60);
const READ_BYTES: usize = 64 << 10;

/// A command with its arguments. The name is in upper case.
pub(super) type Command = Vec<Vec<u8>>;

/// A place in the source's replication stream.
#[derive(Clone)]
pub(super) struct Position {
    pub(super) id: String,
    pub(super) offset: u64,
}

pub(super) struct Link {
    wire: Arc<Mutex<Wire>>,
    pub(super) opened: Instant,
    /// The bytes before `at` have been consumed.
    received: Vec<u8>,
    at: usize,
    last_received: Instant,
    /// `None` if an acknowledgement is due at once.
    last_ack: Option<Instant>,
    /// The end of the last whole change.
    pub(super) position: Position,
    /// The commands of a transaction whose EXEC has not arrived, and their length.
    transaction: (Vec<Command>, u64),
    /// What ends the snapshot, until it has been read.
    snapshot_end: Option<SnapshotEnd>,
    pub(super) is_lost: bool,
}

/// The stream, which a thread keeps alive while the follower waits for the node.
struct Wire {
    stream: Box<dyn Stream>,
    last_sent: Instant,
}

enum SnapshotEnd {
    After(usize),
    /// A diskless transfer. The source sends nothing after the mark until it gets an acknowledgement.
    Mark(Vec<u8>),
}

impl Link {
    /// Asks the source for its writes after `from`. Unless it still has them, a snapshot comes first.
    pub(super) fn open(
        mut connection: Connection,
        from: Option<&Position>,
    ) -> Result<Self, Failure> {
        // Valkey sends a snapshot only to a replica whose version knows all its types. Redis rejects that option.
        for options in
            [&["REPLCONF", "capa", "eof", "capa", "psync2"][..], &["REPLCONF", "version", "9.2.0"]]
        {
            match connection.call(options) {
                Err(RequestError::Rejected(text)) if !text.starts_with("NOAUTH") => {}
                reply => _ = reply.map_err(source_error)?,
            }
        }
        connection.set_read_timeout(BATCH_INTERVAL).map_err(source_error)?;
        let (stream, received) = connection.into_parts();
        let mut link = Self {
            wire: Arc::new(Mutex::new(Wire { stream, last_sent: Instant::now() })),
            opened: Instant::now(),
            received,
            at: 0,
            last_received: Instant::now(),
            last_ack: None,
            position: from.cloned().unwrap_or(Position { id: "?".into(), offset: 0 }),
            transaction: Default::default(),
            snapshot_end: None,
            is_lost: false,
        };
        let next = from.map_or("-1".into(), |from| (from.offset + 1).to_string());
        link.send(&["PSYNC", &link.position.id.clone(), &next]);
        let reply = link.read_line()?;
        match reply.split_whitespace().collect::<Vec<_>>()[..] {
            ["+CONTINUE"] => {}
            ["+CONTINUE", id] => link.position.id = id.into(),
            ["+FULLRESYNC", id, offset] if let Ok(offset) = offset.parse() => {
                link.position = Position { id: id.into(), offset };
                link.snapshot_end = Some(link.read_snapshot_header()?);
            }
            _ => {
                return Err(usage_error(format!(
                    "--follow needs PSYNC, which the source has rejected ({}). {WITHOUT_FOLLOWING}",
                    reply.escape_debug()
                )));
            }
        }
        let wire = Arc::downgrade(&link.wire);
        thread::spawn(move || {
            while wire.upgrade().map(|it| lock(&it).keep_alive()).is_some() {
                thread::sleep(KEEPALIVE_INTERVAL);
            }
        });
        Ok(link)
    }

    /// Whether a snapshot must be read, through [`Read`], before the first change.
    pub(super) fn has_snapshot(&self) -> bool {
        self.snapshot_end.is_some()
    }

    fn read_snapshot_header(&mut self) -> Result<SnapshotEnd, Failure> {
        let line = self.read_line()?;
        if let Some(mark) = line.strip_prefix("$EOF:") {
            return Ok(SnapshotEnd::Mark(mark.into()));
        }
        let len = line.strip_prefix('$').and_then(|len| len.parse().ok());
        len.map(SnapshotEnd::After)
            .ok_or_else(|| usage_error(format!("the source did not send a snapshot: {line}")))
    }

    /// The next command or transaction that has arrived whole. It is empty for a ping.
    pub(super) fn next_change(&mut self) -> Result<Option<Vec<Command>>, Failure> {
        loop {
            let invalid = |_| usage_error("the source sent an invalid replication stream");
            let parsed = ReplyParser::new().next(&self.received[self.at..]).map_err(invalid)?;
            let Some((len, value)) = parsed else { return Ok(None) };
            let mut command: Command =
                value.items().iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec).collect();
            let (commands, change_len) = &mut self.transaction;
            self.at += len;
            *change_len += len as u64;
            command.iter_mut().take(1).for_each(|name| name.make_ascii_uppercase());
            match command.first().map(Vec::as_slice) {
                Some(b"PING") | None => {}
                // REPLCONF GETACK.
                Some(b"REPLCONF") => self.last_ack = None,
                Some(_) => commands.push(command),
            }
            let is_open = commands.first().is_some_and(|it| it[0] == b"MULTI")
                && commands.last().is_some_and(|it| it[0] != b"EXEC");
            if !is_open {
                self.position.offset += std::mem::take(change_len);
                return Ok(Some(std::mem::take(commands)));
            }
        }
    }

    /// Tells the source that all changes so far have been applied.
    pub(super) fn acknowledge(&mut self) {
        if self.last_ack.is_none_or(|at| at.elapsed() >= ACK_INTERVAL) {
            self.last_ack = Some(Instant::now());
            self.send(&["REPLCONF", "ACK", &self.position.offset.to_string()]);
        }
    }

    /// Blocks until data or a signal arrives, the read times out, or the link is lost.
    pub(super) fn receive(&mut self) {
        self.received.drain(..std::mem::take(&mut self.at));
        let mut chunk = [0; READ_BYTES];
        let mut wire = lock(&self.wire);
        // The other thread may never get the lock between two reads.
        if self.snapshot_end.is_some() {
            wire.keep_alive();
        }
        match wire.stream.read(&mut chunk) {
            Ok(len @ 1..) => {
                self.received.extend_from_slice(&chunk[..len]);
                self.last_received = Instant::now();
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                self.is_lost |= self.last_received.elapsed() > SOURCE_TIMEOUT;
            }
            Ok(0) | Err(_) => self.is_lost = true,
        }
    }

    /// Reads the next non-empty line. Empty lines are keepalives.
    fn read_line(&mut self) -> Result<String, Failure> {
        loop {
            let rest = &self.received[self.at..];
            if let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
                self.at += end + 1;
                if !rest[..end].trim_ascii().is_empty() {
                    return Ok(String::from_utf8_lossy(rest[..end].trim_ascii()).into_owned());
                }
            } else if self.is_lost {
                return Err(usage_error("the source closed the connection: see its log"));
            } else {
                self.receive();
            }
        }
    }

    fn send(&mut self, args: &[&str]) {
        let (mut request, args) = (Vec::new(), args.iter().map(|word| word.as_bytes()));
        encode_command(&mut request, &args.collect::<Vec<_>>());
        self.is_lost |= lock(&self.wire).send(&request).is_err();
    }
}

impl Wire {
    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.last_sent = Instant::now();
        self.stream.write_all(bytes).and_then(|()| self.stream.flush())
    }

    /// Sends an empty line, which acknowledges nothing. The next read notices a lost link.
    fn keep_alive(&mut self) {
        if self.last_sent.elapsed() >= KEEPALIVE_INTERVAL {
            let _ = self.send(b"\n");
        }
    }
}

fn lock(wire: &Mutex<Wire>) -> MutexGuard<'_, Wire> {
    wire.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads the snapshot.
impl Read for Link {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            let rest = &self.received[self.at..];
            let available = match &self.snapshot_end {
                None => return Ok(0),
                Some(SnapshotEnd::After(0)) => None,
                Some(SnapshotEnd::After(left)) => Some(rest.len().min(*left)),
                Some(SnapshotEnd::Mark(mark)) if rest == mark => {
                    self.at += mark.len();
                    None
                }
                Some(SnapshotEnd::Mark(mark)) => Some(rest.len().saturating_sub(mark.len())),
            };
            match available {
                None => self.snapshot_end = None,
                Some(0) if self.is_lost => return Err(ErrorKind::ConnectionAborted.into()),
                Some(0) => self.receive(),
                Some(available) => {
                    let len = available.min(out.len());
                    out[..len].copy_from_slice(&rest[..len]);
                    self.at += len;
                    if let Some(SnapshotEnd::After(left)) = &mut self.snapshot_end {
                        *left -= len;
                    }
                    return Ok(len);
                }
            }
        }
    }
}
