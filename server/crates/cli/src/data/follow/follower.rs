//! Forwards the snapshot and the replication stream of one primary to the node.
//!
//! A forwarded write can go wrong: the target may reject it, or may already have expired its key. Such a key is repaired.
//! It is read from the source together with the replication offset, and written when the stream reaches that offset.
//! So are the keys of writes whose outcome a failover of the target has left unknown.
//!
//! No write reaches a key that another client has written on the target (`guard.rs`). So a flush becomes the deletion of
//! the keys that came from the source, and SWAPDB a full resynchronisation.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use velodrome_commands::file::{RdbRecord, value_of_payload};
use velodrome_process::clock::wall_ms;
use velodrome_protocol::command::{find, keys_of};
use velodrome_protocol::resp::ArgumentBuffer;

use super::conflicts::Conflicts;
use super::copied::CopiedKeys;
use super::link::{BATCH_INTERVAL, Command, Link, Position};
use super::recent::RecentKeys;
use super::source::{Copies, Key, KeyCopy, Source};
use super::write::{Item, Kind, Write};
use super::writer::{BATCH_KEYS_MAX, Writer};
use crate::Failure;
use crate::connection::{NodeOptions, RequestError};
use crate::data::failover::is_transient;
use crate::data::import::Source as _;
use crate::data::keyspace::{scan, shown_key};
use crate::data::progress::Progress;
use crate::data::rdb::Rdb;
use crate::data::replication::{as_client_request, has_no_effect};
use crate::data::sink::{self, Sink};
use crate::data::target::Target;
use crate::data::topology::Primary;
use crate::table::number;

const EVICTION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RECONNECT_MAX: Duration = Duration::from_secs(10);
const RECONNECT_DELAY: Duration = Duration::from_millis(200);
/// The follower gives up after this many links in a row that were lost before they became stable.
const UNSTABLE_LINKS_MAX: u32 = 10;
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// Keys that are read from the source at once.
const REPAIR_KEYS_MAX: usize = 500;
/// After a repair, the source gets this many times its duration for other work.
const REPAIR_PAUSE_FACTOR: u32 = 4;
/// How often the lag is measured before a cutover.
const LAG_INTERVAL: Duration = Duration::from_millis(100);
/// How long keys may keep needing repair after the signal to stop.
const STOP_MAX: Duration = Duration::from_secs(30);

pub(super) struct Follower<'a> {
    primary: &'a Primary,
    source: Source<'a>,
    writer: Writer<'a>,
    status: &'a Status,
    /// The source is held before this follower is stopped.
    has_cutover: bool,
    copied: CopiedKeys,
    /// The database that the stream has selected.
    database: u64,
    /// Repairs that wait for their offsets, in that order, and when they were read.
    repairs: VecDeque<Copies>,
    repairs_began: Instant,
    next_repair: Instant,
    /// Where to resume; `None` if a snapshot is needed.
    position: Option<Position>,
    recent: RecentKeys,
}

/// What a follower shares with the main thread.
#[derive(Default)]
pub(super) struct Status {
    /// The node has the source's writes until then. `None` while a snapshot is loaded.
    complete_until: Mutex<Option<Instant>>,
    changes: AtomicU64,
    must_stop: AtomicBool,
}

impl Status {
    /// How far the node is behind. Without a cutover, only whether there is a value counts.
    pub(super) fn lag(&self) -> Option<Duration> {
        self.complete_until().map(|at| at.elapsed())
    }

    pub(super) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// Asks the follower to catch up and end.
    pub(super) fn stop(&self) {
        self.must_stop.store(true, Ordering::SeqCst);
    }

    fn complete_until(&self) -> MutexGuard<'_, Option<Instant>> {
        self.complete_until.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<'a> Follower<'a> {
    pub(super) fn connect(
        primary: &'a Primary,
        node: &'a NodeOptions,
        status: &'a Status,
        has_cutover: bool,
    ) -> Result<Self, Failure> {
        Ok(Self {
            primary,
            source: Source::new(primary, &node.trust),
            writer: Writer::connect(node)?,
            status,
            has_cutover,
            copied: CopiedKeys::default(),
            database: 0,
            repairs: VecDeque::new(),
            repairs_began: Instant::now(),
            next_repair: Instant::now(),
            position: None,
            recent: RecentKeys::default(),
        })
    }

    /// Follows until it is stopped. The node then has every write, except those to the returned keys.
    pub(super) fn run(mut self) -> Result<Conflicts, Failure> {
        let mut link = Link::open(self.source.connect()?, None)?;
        let mut unstable_links = 0;
        while unstable_links < UNSTABLE_LINKS_MAX {
            let opened = Instant::now();
            if self.follow_link(&mut link)? {
                self.writer.retrying(Target::check_evictions)?;
                if self.has_cutover {
                    self.writer.conflicts.check()?;
                    self.source.require_held(&link.position.id)?;
                    self.recent.compare(&mut self.source, &mut self.writer)?;
                }
                return Ok(self.writer.conflicts);
            }
            if link.is_lost {
                unstable_links =
                    if opened.elapsed() < STABLE_AFTER { unstable_links + 1 } else { 0 };
                eprintln!("The replication link was lost. Reconnecting.");
            }
            drop(link);
            link = self.reconnect()?;
        }
        Err("the source keeps disconnecting this replica, so writes are missing. Raise its limit, for example with \
             CONFIG SET client-output-buffer-limit 'replica 0 0 0', empty the node, and run this command again"
            .into())
    }

    fn reconnect(&mut self) -> Result<Link, Failure> {
        let started = Instant::now();
        loop {
            match self.source.connect().and_then(|it| Link::open(it, self.position.as_ref())) {
                Ok(link) => return Ok(link),
                Err(_) if started.elapsed() < RECONNECT_MAX => thread::sleep(RECONNECT_DELAY),
                Err(Failure { text, .. }) => {
                    let changes = number(self.status.changes());
                    return Err(format!("the source is gone after {changes} changes, and its last writes may be missing: {text}").into());
                }
            }
        }
    }

    /// Returns true if it was stopped and has caught up, and false if it needs a new link.
    fn follow_link(&mut self, link: &mut Link) -> Result<bool, Failure> {
        if link.has_snapshot() {
            match self.load_snapshot(link) {
                Ok(summary) if self.primary.is_in_cluster() => {
                    eprint!("{}: {summary}", self.primary.url.endpoint());
                }
                Ok(summary) => eprint!("{summary}"),
                Err(_) if link.is_lost => return Ok(false),
                Err(failure) => return Err(failure),
            }
            self.position = Some(link.position.clone());
            if self.has_cutover {
                self.writer.conflicts.check()?;
            }
            *self.status.complete_until() = Some(link.opened);
        }
        let (mut checked, mut flushed, mut stopped) =
            (Instant::now(), Instant::now(), None::<Instant>);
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
                None if self.status.must_stop.load(Ordering::SeqCst) && self.repairs.is_empty() => {
                    stopped = Some(Instant::now());
                    self.begin_repair()?;
                }
                Some(_) if !has_doubts && self.repairs.is_empty() => return Ok(true),
                Some(at) if at.elapsed() > STOP_MAX => {
                    return Err("the source is still being written, and some keys may differ: stop its clients first".into());
                }
                _ if self.repairs.is_empty() && (has_doubts || self.is_lag_stale()) => {
                    self.begin_repair()?;
                }
                _ => link.receive(),
            }
            self.repair_if_due(link.position.offset)?;
            if checked.elapsed() >= EVICTION_CHECK_INTERVAL {
                checked = Instant::now();
                self.writer.on_target(Target::check_evictions)?;
            }
        }
    }

    fn is_lag_stale(&self) -> bool {
        self.has_cutover && self.repairs_began.elapsed() >= LAG_INTERVAL
    }

    /// Returns the summary.
    fn load_snapshot(&mut self, link: &mut Link) -> Result<String, Failure> {
        self.writer.flush()?;
        self.writer.doubtful.append(&mut self.writer.in_repair);
        let unrepaired = std::mem::take(&mut self.writer.doubtful);
        unrepaired.iter().for_each(|key| self.copied.record_unrepaired(key));
        self.copied.mark_stale(None);
        (self.position, self.database) = (None, 0);
        self.repairs.clear();
        *self.status.complete_until() = None;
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
            RdbRecord::Key { name, .. } if !self.primary.serves(name) => {}
            RdbRecord::Key { name, value: Err(reason), .. } => {
                self.writer.target.skipped().add(reason.to_string(), shown_key(*database, name));
            }
            RdbRecord::Key { name, expires_at_ms, value: Ok((kind, object)) } => {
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
        let is_counted = change.first().is_some_and(|it| it[0] != b"SELECT");
        self.status.changes.fetch_add(is_counted.into(), Ordering::Relaxed);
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
        if has_no_effect(request.all()) {
            return Ok(());
        }
        let request = as_client_request(request.all()).unwrap_or(request);
        let mut write = Write { joins_next, ..Write::new(self.database, Vec::new(), Kind::Update) };
        let is_known = find(request.all().get(0)).is_some();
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
        if !write.written.iter().all(|(_, name)| self.primary.serves(name)) {
            return Ok(());
        }
        self.copied.record_write(command, &mut write, wall_ms());
        if self.has_cutover {
            self.recent.extend(&write.written);
        }
        // The keys of a write that is not sent are repaired.
        let len_max = self.writer.target.value_len_max;
        let fits =
            write.keys().count() <= BATCH_KEYS_MAX && command.iter().all(|it| it.len() <= len_max);
        if is_known && fits {
            write.push(&request.all().iter().collect::<Vec<_>>());
        }
        self.writer.queue(write)
    }

    /// Sends a command that writes no key, such as FUNCTION LOAD.
    fn send_keyless(&mut self, command: &Command) -> Result<(), Failure> {
        self.writer.flush()?;
        let sent = self.writer.on_target(|target| {
            target.select(self.database)?;
            match target.connection.call_with(command, |_| Some(())) {
                // Each primary of a cluster loads and deletes the same function libraries.
                Err(RequestError::Rejected(text))
                    if self.primary.is_in_cluster()
                        && command[0] == b"FUNCTION"
                        && (text.ends_with("already exists") || text.ends_with("not found")) =>
                {
                    Ok(())
                }
                Err(ref error @ RequestError::Rejected(ref text)) if !is_transient(error) => {
                    Err(format!("the node rejected a change: {text}").into())
                }
                sent => sent.map_err(|error| target.failure(error)),
            }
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
        self.repairs = self.source.copy(&keys)?.into();
        self.writer.in_repair.extend(keys);
        self.repairs_began = started;
        self.next_repair = Instant::now() + started.elapsed() * REPAIR_PAUSE_FACTOR;
        Ok(())
    }

    fn repair_if_due(&mut self, offset: u64) -> Result<(), Failure> {
        let due = self.repairs.iter().take_while(|it| it.offset <= offset).count();
        if due == 0 {
            return Ok(());
        }
        self.writer.flush()?;
        let copies: Vec<KeyCopy> = self.repairs.drain(..due).flat_map(|it| it.keys).collect();
        copies.into_iter().try_for_each(|copy| self.repair(copy))?;
        self.writer.flush()?;
        if !self.repairs.is_empty() {
            return Ok(());
        }
        self.writer.retrying(|target| target.finish(Duration::ZERO))?;
        if self.writer.doubtful.is_empty() {
            if self.has_cutover {
                // The source must not be held for a cutover that cannot succeed.
                self.writer.conflicts.check()?;
            }
            *self.status.complete_until() = Some(self.repairs_began);
        }
        Ok(())
    }

    fn repair(&mut self, KeyCopy { key, payload, expires_at_ms }: KeyCopy) -> Result<(), Failure> {
        self.writer.in_repair.remove(&key);
        self.writer.doubtful.remove(&key);
        let Some(payload) = payload else {
            self.copied.remove(&key);
            return self.writer.queue(Write::deletion(key.0, &key.1, true));
        };
        let (kind, object) = value_of_payload(&payload).map_err(|reason| {
            format!("the node cannot hold {}: {reason}", shown_key(key.0, &key.1))
        })?;
        let write =
            self.copied.record_copy(key, Item { kind, object: object.into(), expires_at_ms });
        self.writer.queue_copy(Write { is_requested: true, ..write })
    }
}

fn database_of(number: &[u8]) -> Result<u64, Failure> {
    sink::number(number, "database numbers")
}
