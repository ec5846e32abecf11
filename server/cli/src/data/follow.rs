//! `data import --follow`: takes part in the replication of a Redis as one of its replicas.
//!
//! ```text
//!   PSYNC ? -1 ─► +FULLRESYNC id offset ─► $length, and that much of dump.rdb ─► each change as a request, for ever
//! ```

use std::io::{self, IsTerminal, Read, Write};
use std::time::{Duration, Instant};

use velodrome_protocol::resp::{ReplyParser, Value, encode_command};

use super::import::{Source, Url, misused};
use super::rdb::Rdb;
use super::redis;
use super::target::Target;
use crate::Stop;
use crate::connection::{Stream, Trust};
use crate::table::number;

/// How often the other cache hears how far this is. It gives up replicas that are silent for a minute.
const ACK_PAUSE: Duration = Duration::from_secs(1);
/// Time between two reports on a terminal, and in a log.
const REPORT_PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];
/// How long the other cache may be silent. It says something every ten seconds, and while it writes its file.
const SILENCE_MAX: Duration = Duration::from_secs(60);

struct Replica {
    stream: Box<dyn Stream>,
    received: Vec<u8>,
    heard: Instant,
    /// How much of the changes has come.
    offset: u64,
    acknowledged: Instant,
}

/// Copies everything, and then all changes until the other cache ends the connection.
pub(super) fn follow(url: &Url, trust: &Trust, target: &mut Target) -> Result<String, Stop> {
    let (stream, received) = redis::connect(url, trust)?.into_parts();
    let now = Instant::now();
    let mut replica = Replica { stream, received, heard: now, offset: 0, acknowledged: now };
    replica.begin(target)?;
    target.settle()?;
    // From now on the tally counts changes.
    let keys = std::mem::take(&mut target.tally).report(now.elapsed())?;
    eprintln!("{keys}Now following: each change is copied until you stop this.");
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
    // Some may have been refused.
    target.tally.report(now.elapsed())?;
    Ok(format!(
        "The other cache has ended the connection after {} changes. All of them are here.\n",
        number(changes)
    ))
}

fn broken(error: io::Error) -> Stop {
    misused(format!("the connection to the other cache is broken: {error}"))
}

impl Replica {
    /// Copies what the other cache has now.
    fn begin(&mut self, target: &mut Target) -> Result<(), Stop> {
        self.send(&["PSYNC", "?", "-1"])?;
        let line = self.line()?;
        let mut words = line.split_whitespace();
        if words.next() != Some("+FULLRESYNC") {
            return Err(misused(format!(
                "the other cache lets nobody follow it ({line}): import without --follow"
            )));
        }
        self.offset = words.nth(1).and_then(|offset| offset.parse().ok()).unwrap_or(0);
        let line = self.line()?;
        let len = line.strip_prefix('$').and_then(|len| len.parse::<u64>().ok());
        let len =
            len.ok_or_else(|| misused(format!("the other cache sends no snapshot: {line}")))?;
        let mut snapshot = self.by_ref().take(len);
        let mut rdb = Rdb::of("the snapshot".into(), Box::new(&mut snapshot), None)?;
        while rdb.copy_page(target)? {}
        drop(rdb);
        io::copy(&mut snapshot, &mut io::sink()).map_err(broken)?;
        Ok(())
    }

    /// Passes on what has come. Returns false once the other cache has ended the connection.
    fn copy_changes(&mut self, target: &mut Target) -> Result<bool, Stop> {
        let mut passed = 0;
        loop {
            let change = ReplyParser::new().next(&self.received[passed..]);
            let invalid = |_| misused("the other cache sends changes that make no sense".into());
            let Some((len, change)) = change.map_err(invalid)? else { break };
            passed += len;
            self.offset += len as u64;
            let Value::Array(words) = &change else { continue };
            let words: Vec<&[u8]> = words.iter().filter_map(Value::as_bytes).collect();
            match words.first().map(|word| word.to_ascii_uppercase()).as_deref() {
                Some(b"PING") | None => {}
                // It wants to hear at once how far this is.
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

    /// Waits for a while. Returns false at the end of the connection.
    fn read_more(&mut self) -> Result<bool, Stop> {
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

    /// The next line that is not empty. Those that are show that the other cache is busy.
    fn line(&mut self) -> Result<String, Stop> {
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

    fn send(&mut self, words: &[&str]) -> Result<(), Stop> {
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
