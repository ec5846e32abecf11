//! `data import --follow`: attaches to a Redis server as a replica and forwards its replication stream.
//!
//! A forwarded write can go wrong: the target may reject it, or may already have expired its key. Such a key is repaired.
//! It is read from the source together with the replication offset, and written when the stream reaches that offset.
//! So are the keys of writes whose outcome a failover of the target has left unknown.

mod copied;
mod link;
mod members;
mod source;

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, IsTerminal};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;
use velodrome_data::file::{RdbRecord, split_payload};
use velodrome_process::clock::wall_ms;
use velodrome_protocol::command::{find, keys_of};
use velodrome_protocol::resp::{Args, ArgumentBuffer, Value, encode_command};

use self::copied::CopiedKeys;
use self::link::{Command, Link, Position};
use self::members::Members;
use self::source::{Copies, Key, KeyCopy, Source};
use super::failover::is_transient;
use super::import::{Source as _, Url};
use super::keyspace::scan;
use super::progress::Progress;
use super::rdb::Rdb;
use super::redis::copy_indexes;
use super::replication::{is_repeated_message, without_trim_limit};
use super::sink::{self, RecordLoader, Sink};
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
/// How long keys may keep needing repair after the signal to stop.
const STOP_MAX: Duration = Duration::from_secs(30);
/// Commands without keys that change data. If one fails, only a snapshot helps.
const GLOBAL_COMMANDS: [&[u8]; 4] = [b"FLUSHALL", b"FLUSHDB", b"SWAPDB", b"FUNCTION"];

struct Follower<'a> {
    source: Source<'a>,
    target: Target,
    members: Members<'a>,
    copied: CopiedKeys,
    /// The database that the stream has selected.
    database: u64,
    /// Changes that have not been sent.
    requests: Vec<u8>,
    replies_due: VecDeque<SentChange>,
    /// Keys that need repair.
    doubtful: BTreeSet<Key>,
    /// Repairs that wait for their offset.
    repairs: Option<Copies>,
    next_repair: Instant,
    /// Where to resume; `None` if a snapshot is needed.
    position: Option<Position>,
    changes: u64,
    is_stopped: Arc<AtomicBool>,
}

/// A command or transaction whose replies are due.
struct SentChange {
    commands: usize,
    keys: Vec<Key>,
    /// It has one of the `GLOBAL_COMMANDS`.
    is_global: bool,
}

/// Imports a snapshot, then forwards writes until a signal arrives. Succeeds only if the target then has them all.
pub(super) fn follow(url: &Url, node: &NodeOptions) -> Result<String, Failure> {
    let (members, connection) = Members::connect(node)?;
    let mut follower = Follower {
        source: Source::new(url, &node.trust),
        target: Target::new(connection, false)?,
        members,
        copied: CopiedKeys::default(),
        database: 0,
        requests: Vec::new(),
        replies_due: VecDeque::new(),
        doubtful: BTreeSet::new(),
        repairs: None,
        next_repair: Instant::now(),
        position: None,
        changes: 0,
        is_stopped: Arc::default(),
    };
    let mut source = follower.source.connect()?;
    copy_indexes(&mut source, &mut follower.target)?;
    eprint!("{}", std::mem::take(&mut follower.target.tally.indexes));
    let mut link = Link::open(source, None)?;
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        // The second signal ends the process at once.
        let registered =
            flag::register_conditional_shutdown(signal, 1, follower.is_stopped.clone())
                .and_then(|_| flag::register(signal, follower.is_stopped.clone()));
        registered.map_err(|error| format!("cannot handle signals: {error}"))?;
    }
    let mut unstable_links = 0;
    while unstable_links < UNSTABLE_LINKS_MAX {
        let opened = Instant::now();
        if follower.follow_link(&mut link)? {
            follower.on_target(|it| it.target.check_evictions())?;
            let changes = number(follower.changes);
            return Ok(format!(
                "Stopped after {changes} changes. The node has every write so far.\n"
            ));
        }
        unstable_links = if opened.elapsed() < STABLE_AFTER { unstable_links + 1 } else { 0 };
        if link.is_lost {
            eprintln!("The replication link was lost. Reconnecting.");
        }
        drop(link);
        link = follower.reconnect()?;
    }
    Err("the source keeps disconnecting this replica, so writes are missing. Raise its limit, for example with \
         CONFIG SET client-output-buffer-limit 'replica 0 0 0', and run this command again"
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
            match self.on_target(|it| it.load_snapshot(link)) {
                Ok(Some(summary)) => eprintln!(
                    "{summary}Now following: writes are replicated until you stop this command."
                ),
                Err(failure) if !link.is_lost => return Err(failure),
                _ => return Ok(false),
            }
            self.position = Some(link.position.clone());
        }
        let is_terminal = io::stderr().is_terminal();
        let (mut reported, mut checked, mut stopped) =
            (Instant::now(), Instant::now(), None::<Instant>);
        loop {
            while let Some(change) = link.next_change()? {
                self.queue(&change)?;
                self.repair_if_due(link.position.offset)?;
            }
            self.flush()?;
            let Some(position) = &mut self.position else { return Ok(false) };
            position.clone_from(&link.position);
            link.acknowledge();
            if link.is_lost {
                return Ok(false);
            }
            match stopped {
                // Even without keys, a repair waits for the source's current offset.
                None if self.is_stopped.load(Ordering::Relaxed) && self.repairs.is_none() => {
                    stopped = Some(Instant::now());
                    self.begin_repair()?;
                }
                Some(_) if self.doubtful.is_empty() && self.repairs.is_none() => return Ok(true),
                Some(at) if at.elapsed() > STOP_MAX => {
                    return Err("the source is still being written, and some keys may differ: stop its clients first".into());
                }
                _ if self.repairs.is_none() && !self.doubtful.is_empty() => self.begin_repair()?,
                _ => link.receive(),
            }
            self.repair_if_due(link.position.offset)?;
            if checked.elapsed() >= EVICTION_CHECK_INTERVAL {
                checked = Instant::now();
                self.on_target(|it| it.target.check_evictions())?;
            }
            if reported.elapsed() >= REPORT_INTERVALS[usize::from(!is_terminal)] {
                reported = Instant::now();
                let end = if is_terminal { '\r' } else { '\n' };
                eprint!("{} changes copied{end}", number(self.changes));
            }
        }
    }

    /// Runs a step that uses the target. If a failover interrupts it, reconnects and returns `None`.
    fn on_target<T>(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<Option<T>, Failure> {
        let mut cause = match step(self) {
            Ok(result) => return Ok(Some(result)),
            Err(cause) => cause,
        };
        while self.target.is_interrupted {
            self.target.resume(self.members.reconnect(cause)?);
            match self.target.select(self.database) {
                Ok(()) => return Ok(None),
                Err(next) => cause = next,
            }
        }
        Err(cause)
    }

    /// Returns the summary.
    fn load_snapshot(&mut self, link: &mut Link) -> Result<String, Failure> {
        let unwritten = self.repairs.take().into_iter().flat_map(|it| it.keys).map(|it| it.key);
        self.copied.begin_snapshot(unwritten.chain(std::mem::take(&mut self.doubtful)));
        (self.position, self.database) = (None, 0);
        self.target.flush()?;
        self.target.tally = Default::default();
        let mut rdb = Rdb::from_reader("the snapshot".into(), Box::new(link), None)?;
        let (mut progress, mut database) = (Progress::new(rdb.count()), 0);
        let mut loader = RecordLoader::default();
        while rdb.read_page(|record| {
            match record {
                RdbRecord::Database(number) => database = *number,
                // A source that is itself a replica does not begin its stream with SELECT.
                RdbRecord::Field { name, value } if name == b"repl-stream-db" => {
                    self.database = sink::number(value, "repl-stream-db")?;
                }
                _ => self.copied.record_copy(database, record),
            }
            loader.load(record, &mut self.target)
        })? {
            progress.report_if_due(self.target.handled());
        }
        let summary = self.target.finish(progress.started.elapsed())?;
        self.delete_stale_keys()?;
        self.target.select(self.database)?;
        Ok(summary)
    }

    /// Deletes what the source deleted while the link was down. Keys that only applications wrote to the target stay.
    fn delete_stale_keys(&mut self) -> Result<(), Failure> {
        for database in self.copied.databases_with_stale_keys() {
            self.target.select(database)?;
            let mut cursor = Some("0".to_owned());
            while let Some(from) = cursor {
                let page = scan(&mut self.target.connection, &from, "*");
                let (next, names) = page.map_err(|error| self.target.failure(error))?;
                for name in names.iter().filter(|name| self.copied.is_stale(database, name)) {
                    self.target.send(&[&[b"UNLINK", name]])?;
                }
                self.target.flush()?;
                cursor = (next != "0").then_some(next);
            }
        }
        self.copied.forget_stale_keys();
        Ok(())
    }

    /// Adds a command or transaction to the pipeline.
    fn queue(&mut self, change: &[Command]) -> Result<(), Failure> {
        let (database_before, mut all_keys) = (self.database, Vec::new());
        let mut commands = 0;
        for command in change {
            let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
            let mut request = ArgumentBuffer::default();
            request.push(args.iter().copied());
            if is_repeated_message(request.all()) {
                continue;
            }
            commands += 1;
            let exact = without_trim_limit(request.all());
            let sent: Vec<&[u8]> = exact.as_ref().unwrap_or(&request).all().iter().collect();
            encode_command(&mut self.requests, &sent);
            let names = match find(args[0]) {
                Some(_) => names_of_keys(request.all()),
                None => self.source.keys_of(command)?,
            };
            let parse = |number: &[u8]| sink::number::<u64>(number, "database numbers");
            match args[..] {
                [b"SELECT", database] => self.database = parse(database)?,
                // The repair notes the key in its new database.
                [b"MOVE", name, database] => {
                    _ = self.doubtful.insert((parse(database)?, name.into()))
                }
                [b"SWAPDB", one, other] => {
                    self.swap_databases([parse(one)?, parse(other)?], &mut all_keys)
                }
                [b"COPY", _, name, ref options @ ..] => {
                    for option in options.windows(2).filter(|it| it[0].eq_ignore_ascii_case(b"DB"))
                    {
                        self.doubtful.insert((parse(option[1])?, name.into()));
                    }
                }
                _ => {}
            }
            let is_doubtful = self.copied.record_write(self.database, command, &names, wall_ms());
            let keys: Vec<Key> = names.into_iter().map(|name| (self.database, name)).collect();
            // A value that is derived from a wrong one is wrong.
            let is_derived = keys.len() > 1 && keys.iter().any(|key| self.needs_repair(key));
            if is_doubtful || is_derived {
                self.doubtful.extend(keys.iter().cloned());
            }
            all_keys.extend(keys);
        }
        self.changes += u64::from(change.first().is_some_and(|it| it[0] != b"SELECT"));
        let is_global = change.iter().any(|it| GLOBAL_COMMANDS.contains(&it[0].as_slice()));
        self.replies_due.push_back(SentChange { commands, keys: all_keys, is_global });
        // An aborted transaction would not select its database.
        if change.len() > 1 && self.database != database_before {
            self.queue(&[vec![b"SELECT".to_vec(), self.database.to_string().into_bytes()]])?;
        }
        Ok(())
    }

    /// Follows SWAPDB with the keys that may be wrong: those of `this_change`, and earlier ones.
    fn swap_databases(&mut self, [one, other]: [u64; 2], this_change: &mut [Key]) {
        let swap = |(database, _): &mut Key| match *database {
            it if it == one => *database = other,
            it if it == other => *database = one,
            _ => {}
        };
        let unwritten = self.repairs.iter().flat_map(|it| &it.keys).map(|it| it.key.clone());
        let mut doubtful: Vec<Key> = unwritten.chain(std::mem::take(&mut self.doubtful)).collect();
        let sent = self.replies_due.iter_mut().flat_map(|it| &mut it.keys);
        sent.chain(this_change).chain(&mut doubtful).for_each(swap);
        self.doubtful.extend(doubtful);
    }

    /// Sends the pipeline, and notes the changes that the target may lack.
    fn flush(&mut self) -> Result<(), Failure> {
        self.on_target(Self::exchange)?;
        // These were under way when the connection was lost.
        std::mem::take(&mut self.replies_due).into_iter().for_each(|change| self.doubt(change));
        if self.position.is_some() {
            self.copied.confirm();
        }
        Ok(())
    }

    fn exchange(&mut self) -> Result<(), Failure> {
        let sent = self.target.connection.send(&std::mem::take(&mut self.requests));
        sent.map_err(|error| self.target.failure(error))?;
        let mut has_rejection = false;
        while let Some(SentChange { commands, keys, .. }) = self.replies_due.front() {
            // Later changes may have read what a rejected one should have written.
            let mut is_doubtful = has_rejection
                && keys.len() > 1
                && keys.iter().any(|key| self.doubtful.contains(key));
            for _ in 0..*commands {
                let is_error = |item: &Value<'_>| matches!(item, Value::Error(_));
                match self.target.connection.receive(|it| Some(it.items().iter().any(is_error))) {
                    Ok(has_error) => is_doubtful |= has_error,
                    Err(error @ RequestError::Io { .. }) => return Err(self.target.failure(error)),
                    Err(error) if is_transient(&error) || !keys.is_empty() => is_doubtful = true,
                    Err(RequestError::Rejected(text)) => {
                        return Err(format!("the node rejected a change: {text}").into());
                    }
                }
            }
            if let Some(change) = self.replies_due.pop_front().filter(|_| is_doubtful) {
                has_rejection = true;
                self.doubt(change);
            }
        }
        Ok(())
    }

    fn doubt(&mut self, change: SentChange) {
        self.doubtful.extend(change.keys);
        self.position.take_if(|_| change.is_global);
    }

    fn needs_repair(&self, key: &Key) -> bool {
        self.doubtful.contains(key)
            || self.repairs.iter().flat_map(|it| &it.keys).any(|copy| copy.key == *key)
    }

    fn begin_repair(&mut self) -> Result<(), Failure> {
        thread::sleep(self.next_repair.saturating_duration_since(Instant::now()));
        let keys: Vec<Key> =
            std::iter::from_fn(|| self.doubtful.pop_first()).take(REPAIR_KEYS_MAX).collect();
        let started = Instant::now();
        self.repairs = Some(self.source.copy(&keys)?);
        self.next_repair = Instant::now() + started.elapsed() * REPAIR_PAUSE_FACTOR;
        Ok(())
    }

    fn repair_if_due(&mut self, offset: u64) -> Result<(), Failure> {
        let Some(repairs) = self.repairs.take_if(|it| it.offset <= offset) else { return Ok(()) };
        self.flush()?;
        let keys: Vec<Key> = repairs.keys.iter().map(|it| it.key.clone()).collect();
        if self.on_target(|it| it.repair(repairs))?.is_none() {
            self.doubtful.extend(keys);
        }
        Ok(())
    }

    fn repair(&mut self, repairs: Copies) -> Result<(), Failure> {
        let mut selected = self.database;
        for KeyCopy { key, payload, expires_at_ms } in repairs.keys {
            self.doubtful.remove(&key);
            let (database, name) = key;
            if std::mem::replace(&mut selected, database) != database {
                self.target.select(database)?;
            }
            let Some(payload) = payload else {
                self.target.send(&[&[b"UNLINK", &name]])?;
                continue;
            };
            let invalid = || {
                usage_error(format!("the source sent an invalid DUMP of {}", name.escape_ascii()))
            };
            let (kind, object) = split_payload(&payload).ok_or_else(invalid)?;
            self.target.object(&name, (kind, object), expires_at_ms)?;
            let record = RdbRecord::Key { name, expires_at_ms, kind, object: Some(object) };
            self.copied.record_copy(database, &record);
        }
        self.target.select(self.database)?;
        self.target.finish(Duration::ZERO).map(drop)
    }
}

/// The keys of a command that Velodrome knows.
fn names_of_keys(args: Args<'_>) -> Vec<Vec<u8>> {
    keys_of(args).into_iter().flatten().map(|(name, _)| name.to_vec()).collect()
}
