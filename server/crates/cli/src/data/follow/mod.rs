//! `data import --follow`: attaches to a Redis server as a replica and forwards its replication stream.
//!
//! A forwarded write can go wrong: the target may reject it, or may already have expired its key. Such a key is repaired.
//! It is read from the source together with the replication offset, and written when the stream reaches that offset.
//! So are the keys of writes whose outcome a failover of the target has left unknown.
//!
//! No write reaches a key that another client has written on the target (`guard.rs`). So a flush becomes the deletion of
//! the keys that came from the source, and SWAPDB a full resynchronisation.

mod conflicts;
mod copied;
mod guard;
mod link;
mod members;
mod recent;
mod round;
mod source;
mod write;
mod writer;

use std::io::{self, IsTerminal};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use velodrome_commands::file::{RdbRecord, split_payload};
use velodrome_process::clock::wall_ms;
use velodrome_protocol::command::{find, keys_of};
use velodrome_protocol::resp::ArgumentBuffer;

use self::copied::CopiedKeys;
use self::link::{BATCH_INTERVAL, Command, Link, Position};
use self::recent::RecentKeys;
use self::source::{Copies, Key, KeyCopy, Source};
use self::write::{Item, Kind, Write};
use self::writer::{BATCH_KEYS_MAX, Writer};
use super::cutover::{CutoverOptions, Ending, LAG_MAX};
use super::failover::is_transient;
use super::import::Source as _;
use super::keyspace::{scan, shown_key};
use super::progress::Progress;
use super::rdb::Rdb;
use super::redis::{connect, copy_indexes};
use super::replication::{as_client_request, is_repeated_message};
use super::server::Url;
use super::sink::{self, Sink, UNSUPPORTED_TYPE};
use super::target::Target;
use crate::connection::{NodeOptions, RequestError};
use crate::table::number;
use crate::{Failure, usage_error};

/// Interval between progress reports: on a terminal, and otherwise.
const REPORT_INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];
const EVICTION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RECONNECT_MAX: Duration = Duration::from_secs(10);
const RECONNECT_DELAY: Duration = Duration::from_millis(200);
/// The follower gives up after this many links in a row that were lost before they became stable.
const UNSTABLE_LINKS_MAX: u32 = 10;
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// Keys in one transaction of the source.
const REPAIR_KEYS_MAX: usize = 500;
/// After a repair, the source gets this many times its duration for other work.
const REPAIR_PAUSE_FACTOR: u32 = 4;
/// How often the lag is measured before a cutover.
const LAG_INTERVAL: Duration = Duration::from_millis(100);
/// How long keys may keep needing repair after the signal to stop.
const STOP_MAX: Duration = Duration::from_secs(30);

struct Follower<'a> {
    source: Source<'a>,
    writer: Writer<'a>,
    copied: CopiedKeys,
    /// The database that the stream has selected.
    database: u64,
    /// Repairs that wait for their offset.
    repairs: Option<Copies>,
    next_repair: Instant,
    /// Where to resume; `None` if a snapshot is needed.
    position: Option<Position>,
    changes: u64,
    recent: RecentKeys,
    /// When the last repair began, and how long it took: that is how far the node is behind.
    last_repair: (Instant, Duration),
    ending: Ending,
}

/// Imports a snapshot, then forwards writes until a signal or the cutover. Succeeds only if the target then has
/// them all.
pub(super) fn follow(
    url: &Url,
    node: &NodeOptions,
    cutover: &CutoverOptions,
) -> Result<String, Failure> {
    let (own_url, trust) = (url.clone(), node.trust.clone());
    let mut follower = Follower {
        source: Source::new(url, &node.trust),
        writer: Writer::connect(node)?,
        copied: CopiedKeys::default(),
        database: 0,
        repairs: None,
        next_repair: Instant::now(),
        position: None,
        changes: 0,
        recent: RecentKeys::default(),
        last_repair: (Instant::now(), Duration::MAX),
        ending: Ending::new(cutover, Arc::new(move || connect(&own_url, &trust)))?,
    };
    let mut source = follower.source.connect()?;
    copy_indexes(&mut source, &mut follower.writer.target)?;
    let indexes = std::mem::take(&mut follower.writer.target.tally.indexes);
    eprint!("{}", indexes.lines);
    if follower.ending.awaits_cutover() {
        follower.source.require_primary()?;
        if indexes.has_failure {
            return Err("no cutover, because a search index is missing".into());
        }
    }
    let mut link = Link::open(source, None)?;
    let mut unstable_links = 0;
    while unstable_links < UNSTABLE_LINKS_MAX {
        let opened = Instant::now();
        if follower.follow_link(&mut link)? {
            follower.writer.retrying(Target::check_evictions)?;
            follower.writer.conflicts.check()?;
            if indexes.has_failure {
                let text = "the node has every write, but not every search index.";
                return Err(format!("{text}\n{}", indexes.lines.trim_end()).into());
            }
            if follower.ending.held_for().is_some() {
                follower.source.require_primary()?;
                follower.recent.compare(&mut follower.source, &mut follower.writer)?;
            }
            let (changes, cutover) = (number(follower.changes), follower.ending.succeed());
            return Ok(format!(
                "Stopped after {changes} changes. The node has every write so far.\n{cutover}"
            ));
        }
        if link.is_lost {
            unstable_links = if opened.elapsed() < STABLE_AFTER { unstable_links + 1 } else { 0 };
            eprintln!("The replication link was lost. Reconnecting.");
        }
        drop(link);
        link = follower.reconnect()?;
    }
    Err("the source keeps disconnecting this replica, so writes are missing. Raise its limit, for example with \
         CONFIG SET client-output-buffer-limit 'replica 0 0 0', empty the node, and run this command again"
        .into())
}

impl Follower<'_> {
    fn reconnect(&mut self) -> Result<Link, Failure> {
        let started = Instant::now();
        loop {
            match self.source.connect().and_then(|it| Link::open(it, self.position.as_ref())) {
                Ok(link) => return Ok(link),
                Err(_) if started.elapsed() < RECONNECT_MAX => thread::sleep(RECONNECT_DELAY),
                Err(Failure { text, .. }) => {
                    let changes = number(self.changes);
                    return Err(format!("the source is gone after {changes} changes, and its last writes may be missing: {text}").into());
                }
            }
        }
    }

    /// Returns true if it was stopped and has caught up, and false if it needs a new link.
    fn follow_link(&mut self, link: &mut Link) -> Result<bool, Failure> {
        if link.has_snapshot() {
            match self.load_snapshot(link) {
                Ok(summary) => eprintln!("{summary}{}", self.ending.advice()),
                Err(_) if link.is_lost => return Ok(false),
                Err(failure) => return Err(failure),
            }
            self.position = Some(link.position.clone());
        }
        let is_terminal = io::stderr().is_terminal();
        let (mut reported, mut checked, mut flushed, mut stopped) =
            (Instant::now(), Instant::now(), Instant::now(), None::<Instant>);
        loop {
            while self.position.is_some()
                && let Some(change) = link.next_change()?
            {
                self.queue(&change)?;
                self.repair_if_due(link.position.offset)?;
            }
            if self.writer.has_batch() {
                if flushed.elapsed() < BATCH_INTERVAL && !link.is_lost {
                    link.receive();
                    continue;
                }
                self.writer.flush()?;
                flushed = Instant::now();
            }
            let Some(position) = &mut self.position else { return Ok(false) };
            position.clone_from(&link.position);
            link.acknowledge();
            if link.is_lost {
                return Ok(false);
            }
            let has_doubts = !self.writer.doubtful.is_empty();
            match stopped {
                // Even without keys, a repair waits for the source's current offset.
                None if self.ending.is_due() && self.repairs.is_none() => {
                    stopped = Some(Instant::now());
                    self.begin_repair()?;
                }
                Some(_) if !has_doubts && self.repairs.is_none() => return Ok(true),
                Some(at) if at.elapsed() > STOP_MAX => {
                    return Err("the source is still being written, and some keys may differ: stop its clients first".into());
                }
                _ if self.repairs.is_none() && has_doubts => self.begin_repair()?,
                _ if self.repairs.is_none() && self.is_lag_stale() => self.approach_cutover()?,
                _ => link.receive(),
            }
            self.repair_if_due(link.position.offset)?;
            if checked.elapsed() >= EVICTION_CHECK_INTERVAL {
                checked = Instant::now();
                self.writer.on_target(Target::check_evictions)?;
            }
            // The report would overwrite the question.
            let may_report = !self.ending.awaits_cutover();
            if may_report && reported.elapsed() >= REPORT_INTERVALS[usize::from(!is_terminal)] {
                reported = Instant::now();
                let end = if is_terminal { '\r' } else { '\n' };
                eprint!("{} changes copied{end}", number(self.changes));
            }
        }
    }

    fn is_lag_stale(&self) -> bool {
        self.ending.awaits_cutover() && self.last_repair.0.elapsed() >= LAG_INTERVAL
    }

    /// Takes the next step if the node has caught up, and measures the lag again.
    fn approach_cutover(&mut self) -> Result<(), Failure> {
        self.writer.conflicts.check()?;
        if self.last_repair.1 < LAG_MAX {
            self.ending.caught_up()?;
        }
        if self.ending.is_due() { Ok(()) } else { self.begin_repair() }
    }

    /// Returns the summary.
    fn load_snapshot(&mut self, link: &mut Link) -> Result<String, Failure> {
        self.writer.flush()?;
        self.writer.doubtful.append(&mut self.writer.in_repair);
        let unrepaired = std::mem::take(&mut self.writer.doubtful);
        unrepaired.iter().for_each(|key| self.copied.record_unrepaired(key));
        self.copied.mark_stale(None);
        (self.position, self.repairs, self.database) = (None, None, 0);
        self.last_repair.1 = Duration::MAX;
        self.writer.target.tally = Default::default();
        let mut rdb = Rdb::from_reader("the snapshot".into(), Box::new(link), None)?;
        let (mut progress, mut database) = (Progress::new(rdb.count()), 0);
        while rdb.read_page(|record| self.load(record, &mut database))? {
            progress.report_if_due(self.writer.target.handled());
        }
        self.delete_stale_keys()?;
        self.writer.guard.adopts_equal_keys = false;
        self.writer.retrying(|target| target.finish(progress.started.elapsed()))
    }

    fn load(&mut self, record: &RdbRecord<'_>, database: &mut u64) -> Result<(), Failure> {
        match record {
            RdbRecord::Database(number) => *database = *number,
            // A source that is itself a replica does not begin its stream with SELECT.
            RdbRecord::Field { name, value } if name == b"repl-stream-db" => {
                self.database = sink::number(value, "repl-stream-db")?;
            }
            RdbRecord::Function(text) => self.writer.retrying(|target| target.library(text))?,
            RdbRecord::Key { object: None, .. } => self.writer.target.skip(UNSUPPORTED_TYPE.into()),
            RdbRecord::Key { name, expires_at_ms, kind, object: Some(object) } => {
                let item =
                    Item { kind: *kind, object: object.to_vec(), expires_at_ms: *expires_at_ms };
                let write = self.copied.record_copy((*database, name.to_vec()), item);
                if expires_at_ms.is_none_or(|at_ms| at_ms > wall_ms()) {
                    return self.writer.queue_copy(write);
                }
                self.writer.target.skip_expired();
                self.writer.queue(Write::deletion(*database, name, false))?;
            }
            RdbRecord::Field { .. } | RdbRecord::Keys(_) | RdbRecord::Other | RdbRecord::End => {}
        }
        Ok(())
    }

    /// Deletes what the source has flushed, or has deleted while the link was down.
    fn delete_stale_keys(&mut self) -> Result<(), Failure> {
        self.writer.flush()?;
        for database in self.copied.databases_with_stale_keys() {
            let mut cursor = Some("0".to_owned());
            while let Some(from) = cursor {
                let (next, names) = self.writer.retrying(|target| {
                    target.select(database)?;
                    scan(&mut target.connection, &from, "*").map_err(|error| target.failure(error))
                })?;
                let deletion = |name: &Vec<u8>| self.copied.deletion(database, name, wall_ms());
                names.iter().filter_map(deletion).try_for_each(|it| self.writer.queue(it))?;
                cursor = (next != "0").then_some(next);
            }
        }
        self.copied.forget_stale_keys();
        self.writer.flush()
    }

    /// Adds a command or transaction to the batch.
    fn queue(&mut self, change: &[Command]) -> Result<(), Failure> {
        self.changes += u64::from(change.first().is_some_and(|it| it[0] != b"SELECT"));
        for (at, command) in change.iter().enumerate() {
            match (command[0].as_slice(), &command[1..]) {
                (b"MULTI" | b"EXEC", _) => {}
                (b"SELECT", [database]) => self.database = database_of(database)?,
                (name @ (b"FLUSHALL" | b"FLUSHDB"), _) => {
                    self.copied.mark_stale((name == b"FLUSHDB").then_some(self.database));
                    self.delete_stale_keys()?;
                }
                (b"SWAPDB", _) => {
                    eprintln!("The source has swapped two databases. Synchronising again.");
                    self.position = None;
                    break;
                }
                // The last command of a transaction is EXEC.
                _ => self.queue_command(command, at + 2 < change.len())?,
            }
        }
        Ok(())
    }

    fn queue_command(&mut self, command: &Command, joins_next: bool) -> Result<(), Failure> {
        let mut request = ArgumentBuffer::default();
        request.push(command.iter().map(Vec::as_slice));
        if is_repeated_message(request.all()) {
            return Ok(());
        }
        let mut write = Write { joins_next, ..Write::new(self.database, Vec::new(), Kind::Update) };
        let is_known = find(&command[0]).is_some();
        for (name, flags) in keys_of(request.all()).into_iter().flatten() {
            let keys = if flags.contains(&"RO") { &mut write.read } else { &mut write.written };
            keys.push((self.database, name.to_vec()));
        }
        if !is_known {
            let names = self.source.keys_of(command)?;
            write.written.extend(names.into_iter().map(|name| (self.database, name)));
        }
        match (command[0].as_slice(), &command[1..]) {
            (b"MOVE", [name, database]) => {
                write.written.push((database_of(database)?, name.clone()))
            }
            (b"COPY", [_, name, options @ ..]) => {
                for option in options.windows(2).filter(|it| it[0].eq_ignore_ascii_case(b"DB")) {
                    write.written = vec![(database_of(&option[1])?, name.clone())];
                }
            }
            (b"PUBLISH" | b"SPUBLISH", _) => {}
            _ if write.written.is_empty() => return self.send_keyless(command),
            _ => {}
        }
        self.copied.record_write(command, &mut write, wall_ms());
        if self.ending.awaits_cutover() || self.ending.is_due() {
            self.recent.extend(&write.written);
        }
        // The keys of a write that is not sent are repaired.
        let len_max = self.writer.target.value_len_max;
        let fits =
            write.keys().count() <= BATCH_KEYS_MAX && command.iter().all(|it| it.len() <= len_max);
        if is_known && fits {
            let exact = as_client_request(request.all());
            write.push(&exact.as_ref().unwrap_or(&request).all().iter().collect::<Vec<_>>());
        }
        self.writer.queue(write)
    }

    /// Sends a command that writes no key, such as FUNCTION LOAD.
    fn send_keyless(&mut self, command: &Command) -> Result<(), Failure> {
        self.writer.flush()?;
        let sent = self.writer.on_target(|target| {
            target.select(self.database)?;
            target.connection.call_with(command, |_| Some(())).map_err(|error| match error {
                RequestError::Rejected(ref text) if !is_transient(&error) => {
                    format!("the node rejected a change: {text}").into()
                }
                error => target.failure(error),
            })
        })?;
        // Only a snapshot has the libraries.
        self.position.take_if(|_| sent.is_none() && command[0] == b"FUNCTION");
        Ok(())
    }

    fn begin_repair(&mut self) -> Result<(), Failure> {
        thread::sleep(self.next_repair.saturating_duration_since(Instant::now()));
        let doubtful = std::iter::from_fn(|| self.writer.doubtful.pop_first());
        let (keys, started): (Vec<Key>, _) =
            (doubtful.take(REPAIR_KEYS_MAX).collect(), Instant::now());
        self.repairs = Some(self.source.copy(&keys)?);
        self.writer.in_repair.extend(keys);
        self.last_repair.0 = started;
        self.next_repair = Instant::now() + started.elapsed() * REPAIR_PAUSE_FACTOR;
        Ok(())
    }

    fn repair_if_due(&mut self, offset: u64) -> Result<(), Failure> {
        let Some(repairs) = self.repairs.take_if(|it| it.offset <= offset) else { return Ok(()) };
        self.writer.flush()?;
        self.writer.in_repair.clear();
        self.last_repair.1 = self.last_repair.0.elapsed();
        for KeyCopy { key, payload, expires_at_ms } in repairs.keys {
            self.writer.doubtful.remove(&key);
            let Some(payload) = payload else {
                self.copied.remove(&key);
                self.writer.queue(Write::deletion(key.0, &key.1, true))?;
                continue;
            };
            let (kind, object) = split_payload(&payload).ok_or_else(|| {
                usage_error(format!(
                    "the source sent an invalid DUMP of {}",
                    shown_key(key.0, &key.1)
                ))
            })?;
            let write =
                self.copied.record_copy(key, Item { kind, object: object.into(), expires_at_ms });
            self.writer.queue_copy(Write { is_requested: true, ..write })?;
        }
        self.writer.flush()?;
        self.writer.retrying(|target| target.finish(Duration::ZERO)).map(drop)
    }
}

fn database_of(number: &[u8]) -> Result<u64, Failure> {
    sink::number(number, "database numbers")
}
