//! `data import --follow`: attaches to a Redis server as a replica and forwards its replication stream.
//!
//! ```text
//!   PSYNC ? -1 ─► +FULLRESYNC id offset ─► $length, RDB snapshot ─► stream of write commands
//! ```

use std::io::{self, IsTerminal, Read, Write};
use std::time::{Duration, Instant};

use velodrome_protocol::resp::{ReplyParser, Value, encode_command};

use super::import::{Source, Url, usage_error};
use super::rdb::Rdb;
use super::redis;
use super::target::Target;
use crate::Failure;
use crate::connection::{Stream, TlsOptions};
use crate::table::number;

/// Interval between REPLCONF ACKs. Redis disconnects a replica after a minute without one.
const ACK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between progress reports: on a terminal, and otherwise.
const REPORT_INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];
/// Read timeout. The source pings every ten seconds, and sends keepalives while it writes the RDB file.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(60);

struct Replica {
    stream: Box<dyn Stream>,
    received: Vec<u8>,
    last_received: Instant,
    /// The replication offset.
    offset: u64,
    last_ack: Instant,
}

/// Imports a full snapshot, then forwards writes until the source closes the connection.
pub(super) fn follow(url: &Url, tls: &TlsOptions, target: &mut Target) -> Result<String, Failure> {
    let (stream, received) = redis::connect(url, tls)?.into_parts();
    let now = Instant::now();
    let mut replica = Replica { stream, received, last_received: now, offset: 0, last_ack: now };
    replica.full_sync(target)?;
    target.flush()?;
    // From now on the tally counts changes.
    let keys = std::mem::take(&mut target.tally).report(now.elapsed())?;
    eprintln!("{keys}Now following: writes are replicated until you stop this command.");
    let is_terminal = io::stderr().is_terminal();
    let (mut reported, mut shown) = (Instant::now(), 0);
    while replica.forward_changes(target)? {
        let changes = target.tally.handled();
        if changes != shown && reported.elapsed() >= REPORT_INTERVALS[usize::from(!is_terminal)] {
            (reported, shown) = (Instant::now(), changes);
            let rejections =
                target.tally.rejections().map_or_else(String::new, |it| format!(", {it}"));
            let end = if is_terminal { '\r' } else { '\n' };
            eprint!("{} changes copied{rejections}{end}", number(changes));
        }
    }
    let changes = target.tally.handled();
    // Fails if the node rejected any change.
    target.tally.report(now.elapsed())?;
    Ok(format!(
        "The source closed the connection after {} changes. All of them were applied.\n",
        number(changes)
    ))
}

fn connection_error(error: io::Error) -> Failure {
    usage_error(format!("the connection to the source failed: {error}"))
}

impl Replica {
    /// Requests a full resynchronisation with PSYNC and imports the RDB snapshot into `target`.
    fn full_sync(&mut self, target: &mut Target) -> Result<(), Failure> {
        self.send(&["PSYNC", "?", "-1"])?;
        let read_line = self.read_line()?;
        let mut words = read_line.split_whitespace();
        if words.next() != Some("+FULLRESYNC") {
            return Err(usage_error(format!(
                "the source rejected PSYNC ({read_line}): import without --follow"
            )));
        }
        self.offset = words.nth(1).and_then(|offset| offset.parse().ok()).unwrap_or(0);
        let read_line = self.read_line()?;
        let len = read_line.strip_prefix('$').and_then(|len| len.parse::<u64>().ok());
        let len = len.ok_or_else(|| {
            usage_error(format!("the source did not send a snapshot: {read_line}"))
        })?;
        let mut snapshot = self.by_ref().take(len);
        let mut rdb = Rdb::from_reader("the snapshot".into(), Box::new(&mut snapshot), None)?;
        while rdb.copy_page(target)? {}
        drop(rdb);
        io::copy(&mut snapshot, &mut io::sink()).map_err(connection_error)?;
        Ok(())
    }

    /// Forwards the buffered writes. Returns false once the source has closed the connection.
    fn forward_changes(&mut self, target: &mut Target) -> Result<bool, Failure> {
        let mut consumed = 0;
        loop {
            let change = ReplyParser::new().next(&self.received[consumed..]);
            let invalid = |_| usage_error("the source sent an invalid replication stream".into());
            let Some((len, change)) = change.map_err(invalid)? else { break };
            consumed += len;
            self.offset += len as u64;
            let Value::Array(args) = &change else { continue };
            let args: Vec<&[u8]> = args.iter().filter_map(Value::as_bytes).collect();
            match args.first().map(|word| word.to_ascii_uppercase()).as_deref() {
                Some(b"PING") | None => {}
                // REPLCONF GETACK requests an immediate acknowledgement.
                Some(b"REPLCONF") => self.last_ack -= ACK_INTERVAL,
                Some(_) => target.send(&[&args])?,
            }
        }
        self.received.drain(..consumed);
        target.flush()?;
        if self.last_ack.elapsed() >= ACK_INTERVAL {
            self.last_ack = Instant::now();
            let offset = self.offset.to_string();
            self.send(&["REPLCONF", "ACK", &offset])?;
        }
        self.read_more()
    }

    /// Blocks until data arrives or the read times out. Returns false once the connection is closed.
    fn read_more(&mut self) -> Result<bool, Failure> {
        let mut chunk = [0; 64 << 10];
        match self.stream.read(&mut chunk) {
            Ok(0) => return Ok(false),
            Ok(len) => {
                self.received.extend_from_slice(&chunk[..len]);
                self.last_received = Instant::now();
            }
            Err(error)
                if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
                    && self.last_received.elapsed() < SOURCE_TIMEOUT => {}
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return Ok(false),
            Err(error) => return Err(connection_error(error)),
        }
        Ok(true)
    }

    /// Reads the next non-empty line. Empty lines are keepalives.
    fn read_line(&mut self) -> Result<String, Failure> {
        loop {
            if let Some(end) = self.received.iter().position(|byte| *byte == b'\n') {
                let read_line: Vec<u8> = self.received.drain(..=end).collect();
                let read_line = String::from_utf8_lossy(&read_line).trim().to_owned();
                if !read_line.is_empty() {
                    return Ok(read_line);
                }
            } else if !self.read_more()? {
                return Err(connection_error(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    fn send(&mut self, args: &[&str]) -> Result<(), Failure> {
        let (mut request, args) = (Vec::new(), args.iter().map(|word| word.as_bytes()));
        encode_command(&mut request, &args.collect::<Vec<_>>());
        let sent = self.stream.write_all(&request).and_then(|()| self.stream.flush());
        sent.map_err(connection_error)
    }
}

impl Read for Replica {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.received.is_empty() {
            return self.stream.read(out);
        }
        let len = self.received.len().min(out.len());
        out[..len].copy_from_slice(&self.received[..len]);
        self.received.drain(..len);
        Ok(len)
    }
}
