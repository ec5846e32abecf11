//! `data import --follow`: attaches to a Redis server as a replica and forwards its replication stream.
//!
//! ```text
//!   PSYNC ? -1 ─► +FULLRESYNC id offset ─► $length, RDB snapshot ─► stream of write commands
//! ```

use std::io::{self, IsTerminal, Read, Write};
use std::time::{Duration, Instant};

use velodrome_protocol::resp::{ReplyParser, Value, encode_command};

use super::import::{Source, Url, misused};
use super::rdb::Rdb;
use super::redis;
use super::target::Target;
use crate::Failure;
use crate::connection::{Stream, Trust};
use crate::table::number;

/// Interval between REPLCONF ACKs. Redis disconnects a replica after a minute without one.
const ACK_PAUSE: Duration = Duration::from_secs(1);
/// Interval between progress reports: on a terminal, and otherwise.
const REPORT_PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];
/// Read timeout. The source pings every ten seconds, and sends keepalives while it writes the RDB file.
const SILENCE_MAX: Duration = Duration::from_secs(60);

struct Replica {
    stream: Box<dyn Stream>,
    received: Vec<u8>,
    heard: Instant,
    /// The replication offset.
    offset: u64,
    acknowledged: Instant,
}

/// Imports a full snapshot, then forwards writes until the source closes the connection.
pub(super) fn follow(url: &Url, trust: &Trust, target: &mut Target) -> Result<String, Failure> {
    let (stream, received) = redis::connect(url, trust)?.into_parts();
    let now = Instant::now();
    let mut replica = Replica { stream, received, heard: now, offset: 0, acknowledged: now };
    replica.begin(target)?;
    target.settle()?;
    // From now on the tally counts changes.
    let keys = std::mem::take(&mut target.tally).report(now.elapsed())?;
    eprintln!("{keys}Now following: writes are replicated until you stop this command.");
    let is_seen = io::stderr().is_terminal();
    let (mut reported, mut shown) = (Instant::now(), 0);
    while replica.copy_changes(target)? {
        let changes = target.tally.handled();
        if changes != shown && reported.elapsed() >= REPORT_PAUSES[usize::from(!is_seen)] {
            (reported, shown) = (Instant::now(), changes);
            let refusals = target.tally.refusals().map_or_else(String::new, |it| format!(", {it}"));
            let end = if is_seen { '\r' } else { '\n' };
            eprint!("{} changes copied{refusals}{end}", number(changes));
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

fn broken(error: io::Error) -> Failure {
    misused(format!("the connection to the source failed: {error}"))
}

impl Replica {
    /// Performs the full resynchronisation.
    fn begin(&mut self, target: &mut Target) -> Result<(), Failure> {
        self.send(&["PSYNC", "?", "-1"])?;
        let line = self.line()?;
        let mut words = line.split_whitespace();
        if words.next() != Some("+FULLRESYNC") {
            return Err(misused(format!(
                "the source rejected PSYNC ({line}): import without --follow"
            )));
        }
        self.offset = words.nth(1).and_then(|offset| offset.parse().ok()).unwrap_or(0);
        let line = self.line()?;
        let len = line.strip_prefix('$').and_then(|len| len.parse::<u64>().ok());
        let len =
            len.ok_or_else(|| misused(format!("the source did not send a snapshot: {line}")))?;
        let mut snapshot = self.by_ref().take(len);
        let mut rdb = Rdb::of("the snapshot".into(), Box::new(&mut snapshot), None)?;
        while rdb.copy_page(target)? {}
        drop(rdb);
        io::copy(&mut snapshot, &mut io::sink()).map_err(broken)?;
        Ok(())
    }

    /// Forwards the buffered writes. Returns false once the source has closed the connection.
    fn copy_changes(&mut self, target: &mut Target) -> Result<bool, Failure> {
        let mut passed = 0;
        loop {
            let change = ReplyParser::new().next(&self.received[passed..]);
            let invalid = |_| misused("the source sent an invalid replication stream".into());
            let Some((len, change)) = change.map_err(invalid)? else { break };
            passed += len;
            self.offset += len as u64;
            let Value::Array(words) = &change else { continue };
            let words: Vec<&[u8]> = words.iter().filter_map(Value::as_bytes).collect();
            match words.first().map(|word| word.to_ascii_uppercase()).as_deref() {
                Some(b"PING") | None => {}
                // REPLCONF GETACK requests an immediate acknowledgement.
                Some(b"REPLCONF") => self.acknowledged -= ACK_PAUSE,
                Some(_) => target.send(&[&words])?,
            }
        }
        self.received.drain(..passed);
        target.settle()?;
        if self.acknowledged.elapsed() >= ACK_PAUSE {
            self.acknowledged = Instant::now();
            let offset = self.offset.to_string();
            self.send(&["REPLCONF", "ACK", &offset])?;
        }
        self.read_more()
    }

    /// Blocks until data arrives or the read times out. Returns false once the connection is closed.
    fn read_more(&mut self) -> Result<bool, Failure> {
        let mut piece = [0; 64 << 10];
        match self.stream.read(&mut piece) {
            Ok(0) => return Ok(false),
            Ok(len) => {
                self.received.extend_from_slice(&piece[..len]);
                self.heard = Instant::now();
            }
            Err(error)
                if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
                    && self.heard.elapsed() < SILENCE_MAX => {}
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return Ok(false),
            Err(error) => return Err(broken(error)),
        }
        Ok(true)
    }

    /// Reads the next non-empty line. Empty lines are keepalives.
    fn line(&mut self) -> Result<String, Failure> {
        loop {
            if let Some(end) = self.received.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.received.drain(..=end).collect();
                let line = String::from_utf8_lossy(&line).trim().to_owned();
                if !line.is_empty() {
                    return Ok(line);
                }
            } else if !self.read_more()? {
                return Err(broken(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    fn send(&mut self, words: &[&str]) -> Result<(), Failure> {
        let (mut request, words) = (Vec::new(), words.iter().map(|word| word.as_bytes()));
        encode_command(&mut request, &words.collect::<Vec<_>>());
        let sent = self.stream.write_all(&request).and_then(|()| self.stream.flush());
        sent.map_err(broken)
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
