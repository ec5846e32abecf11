//! `data export redis://…`: copies all keys to a running server, and then, round by round, those that have changed.
//! After a round in which the nodes took no write, both sides are equal.

mod changes;
mod large_keys;
mod list;
mod target;

use std::thread::sleep;
use std::time::{Duration, Instant};

use velodrome_commands::file::Dialect;
use velodrome_monitoring::names::printable;

use self::changes::{Changed, Changes};
use self::large_keys::LargeKeys;
use self::list::CopiedList;
use self::target::{Target, has_command, target_error};
use super::cutover::{Ending, Holdable};
use super::export::{ABORTED, Export, require_whole_keyspace};
use super::failover::retrying;
use super::hold::{Server, Servers};
use super::incompatible::Incompatible;
use super::indexes::{Index, IndexTally};
use super::items::{ItemReader, read_whole};
use super::keyspace::{key_counts, libraries, library_name, scan};
use super::progress::Progress;
use super::server::Url;
use crate::connection::{Connection, NodeOptions};
use crate::table::number;
use crate::{Failure, usage_error};

/// Every round copies each changed value, so rounds begin this far apart.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// By then every node has learnt of the hold, and has finished the writes that it had admitted.
const HOLD_SPREAD: Duration = Duration::from_millis(200);
/// Rounds with changes after the signal to stop.
const LAST_ROUNDS_MAX: usize = 100;
/// Full copies in a row that a failover may interrupt.
const COPIES_MAX: usize = 5;
const INTERRUPTED: &str = "interrupted: the source is unchanged and accepts writes. The target may have only some of \
    its keys: run this command again with --replace";

struct Exporter<'a> {
    options: &'a Export,
    node: Connection,
    target: Target,
    items: ItemReader,
    incompatible: Incompatible,
    /// The function libraries that the target has got.
    libraries: Vec<Vec<u8>>,
    large_keys: LargeKeys,
    ending: Ending,
    interrupted_copies: usize,
}

/// What a round has found.
#[derive(Default)]
struct Round {
    /// Keys and whole databases.
    changes: usize,
    /// The time that their copies have taken.
    duration: Duration,
}

pub(super) fn execute(url: &Url, options: &Export) -> Result<String, Failure> {
    let (mut node, mut target) = (options.node.open()?, Target::open(url, &options.node.trust)?);
    require_whole_keyspace(&mut node)?;
    let mut probe = Changes::begin(&mut node)?;
    let is_same = probe.poll(&mut target.connection).is_ok();
    probe.end(&mut node);
    if is_same {
        return Err(usage_error("the target is the cluster that is being exported"));
    } else if !options.replace {
        target.require_empty()?;
    }
    let mut exporter = Exporter {
        ending: Ending::new(&options.cutover, options.node.clone(), options.follow, INTERRUPTED)?,
        large_keys: LargeKeys::default(),
        incompatible: Incompatible::new(target.dialect, true),
        items: ItemReader::new(),
        libraries: Vec::new(),
        interrupted_copies: 0,
        options,
        node,
        target,
    };
    exporter.survey()?;
    exporter.target.open_replicas(url, &options.node.trust)?;
    if options.replace {
        // Redis 6 has no functions. Where an old library stays and conflicts, FUNCTION LOAD reports that.
        let _ = exporter.target.call(&["FUNCTION", "FLUSH"]);
    }
    let mut must_flush = options.replace;
    let summary = loop {
        if must_flush {
            exporter.target.call(&["FLUSHALL", "ASYNC"])?;
            exporter.large_keys = LargeKeys::default();
        }
        let mut changes = Changes::begin(&mut exporter.node)?;
        let copied = exporter.copy(&mut changes);
        changes.end(&mut exporter.node);
        exporter.interrupted_copies += 1;
        let may_repeat = exporter.interrupted_copies < COPIES_MAX && !exporter.ending.is_due();
        match copied {
            Err(Failure { code: ABORTED, text }) => match may_repeat {
                true => eprintln!("Copying all keys again: {text}"),
                false => return Err(format!("changes were missed: {text}").into()),
            },
            copied => break copied?,
        }
        must_flush = true;
    };
    Ok(summary + &exporter.ending.succeed())
}

/// The setting of a hold is cluster-wide, so one node stands for all.
impl Holdable for NodeOptions {
    fn primaries(&self) -> Result<Vec<Server>, Failure> {
        let node = self.clone();
        Ok(vec![Server::new(self.address()?, move || node.open())])
    }

    fn servers(&self) -> Result<Servers, Failure> {
        Ok(Servers { primaries: self.primaries()?, ..Servers::default() })
    }
}

impl Exporter<'_> {
    /// Before anything is written, names what the target cannot hold.
    fn survey(&mut self) -> Result<(), Failure> {
        let counts = retrying(|| key_counts(&mut self.node))?;
        if let Some((database, _)) =
            counts.last().filter(|it| self.target.connection.select(it.0).is_err())
        {
            return Err(format!(
                "the target has no database {database}: raise its setting `databases`"
            )
            .into());
        }
        self.admitted_libraries()?;
        self.admitted_indexes()?;
        if !self.target.holds_every_value() {
            for (database, _) in counts {
                self.scan(database, |it, mut names| {
                    while !names.is_empty() {
                        for (name, item) in it.items.read_some(&mut it.node, &mut names)? {
                            let Some(item) = item else { continue };
                            it.target.admit(database, &name, &item, &mut it.incompatible);
                        }
                    }
                    Ok(())
                })?;
            }
        }
        self.check_incompatible()?;
        eprint!("{}", self.incompatible.warning());
        Ok(())
    }

    fn check_incompatible(&self) -> Result<(), Failure> {
        match self.incompatible.list() {
            list if list.is_empty() || self.options.skip_incompatible => Ok(()),
            list => {
                Err(format!("the target cannot hold:\n{list}--skip-incompatible leaves these out")
                    .into())
            }
        }
    }

    fn admitted_libraries(&mut self) -> Result<Vec<Vec<u8>>, Failure> {
        let mut sources = retrying(|| libraries(&mut self.node))?;
        let has_functions = sources.is_empty()
            || self.target.dialect != Dialect::Redis7
            || has_command(&mut self.target.connection, "FCALL")?;
        sources.retain(|source| match has_functions {
            true => self.incompatible.admit_library(source),
            false => self
                .incompatible
                .admit("function libraries".into(), printable(library_name(source))),
        });
        Ok(sources)
    }

    fn admitted_indexes(&mut self) -> Result<Vec<Index>, Failure> {
        self.node.select(0)?;
        let mut indexes = Index::read_all(&mut self.node)?;
        if !indexes.is_empty() && !has_command(&mut self.target.connection, "FT.CREATE")? {
            indexes
                .retain(|it| self.incompatible.admit("search indexes".into(), printable(&it.name)));
        }
        Ok(indexes)
    }

    /// Copies the function libraries and search indexes that the target lacks.
    fn copy_definitions(&mut self) -> Result<(), Failure> {
        let sources = self.admitted_libraries()?;
        for source in self.libraries.iter().filter(|it| !sources.contains(it)) {
            self.target.call(&[&b"FUNCTION"[..], b"DELETE", library_name(source)])?;
        }
        for source in sources.iter().filter(|it| !self.libraries.contains(it)) {
            self.target.call(&[&b"FUNCTION"[..], b"LOAD", b"REPLACE", source])?;
        }
        self.libraries = sources;
        let mut tally = IndexTally::default();
        self.target.call(&["SELECT", "0"])?;
        for index in self.admitted_indexes()? {
            index.create(&mut self.target.connection, &mut tally).map_err(target_error)?;
        }
        if tally.has_failure { Err(tally.lines.trim_end().into()) } else { Ok(()) }
    }

    /// Copies everything, follows if it is asked to, and returns the summary.
    fn copy(&mut self, changes: &mut Changes) -> Result<String, Failure> {
        self.copy_definitions()?;
        let counts = retrying(|| key_counts(&mut self.node))?;
        let (mut progress, mut keys) = (Progress::new(counts.iter().map(|it| it.1).sum()), 0);
        for (database, _) in counts {
            self.scan(database, |it, names| {
                keys += it.copy_keys(database, names, changes)?.0;
                progress.report_if_due(keys);
                Ok(())
            })?;
        }
        if !self.options.follow {
            self.copy_changes(changes)?;
        }
        let seconds = progress.started.elapsed().as_secs_f64();
        let summary = format!("{} keys copied in {seconds:.1} s.\n", number(keys));
        if !self.options.follow {
            return Ok(summary);
        }
        eprintln!("{summary}{}", self.ending.advice());
        self.interrupted_copies = 0;
        self.follow(changes)?;
        self.finish(changes).map(|()| "The target has every write so far.\n".into())
    }

    fn follow(&mut self, changes: &mut Changes) -> Result<(), Failure> {
        while !self.ending.is_due() {
            let round = self.copy_changes(changes)?;
            self.ending.approach(round.duration, self.large_keys.postponed())?;
            // A long copy would keep the target from catching up for the cutover.
            if !self.ending.is_due() && !self.ending.awaits_target()? {
                for (database, name) in self.large_keys.due() {
                    self.copy_keys(database, vec![name], changes)?;
                }
            }
            if !self.ending.is_due() {
                sleep(ROUND_INTERVAL.saturating_sub(round.duration));
            }
        }
        Ok(())
    }

    fn finish(&mut self, changes: &mut Changes) -> Result<(), Failure> {
        sleep(HOLD_SPREAD.saturating_sub(self.ending.held_for().unwrap_or(HOLD_SPREAD)));
        for _ in 0..LAST_ROUNDS_MAX {
            let (round, large) = (self.copy_changes(changes)?, self.large_keys.take_changed());
            if round.changes == 0 && large.is_empty() {
                return self.copy_definitions().and_then(|()| self.check_incompatible());
            }
            for key in large {
                self.node.select(key.0)?;
                self.target.connection.select(key.0).map_err(target_error)?;
                let update = |list: &mut CopiedList| {
                    list.update(&key.1, &mut self.node, &mut self.target.connection)
                };
                if !self.large_keys.list_mut(&key).map_or(Ok(false), update)? {
                    self.copy_keys(key.0, vec![key.1], changes)?;
                }
            }
        }
        Err("the nodes are still being written, and some keys may differ: stop their clients first"
            .into())
    }

    /// Runs a round: copies what has changed, except large keys.
    fn copy_changes(&mut self, changes: &mut Changes) -> Result<Round, Failure> {
        let Changed { mut keys, databases } = changes.take(&mut self.node)?;
        let mut round = Round { changes: databases.len(), ..Round::default() };
        for database in databases {
            keys.remove(&database);
            self.large_keys.forget(database);
            self.target.connection.select(database).map_err(target_error)?;
            self.target.call(&["FLUSHDB", "ASYNC"])?;
            self.scan(database, |it, names| {
                round.duration += it.copy_keys(database, names, changes)?.1;
                Ok(())
            })?;
        }
        for (database, names) in keys {
            round.changes += names.len();
            let mut names = Vec::from_iter(names);
            self.large_keys.postpone(database, &mut names);
            round.duration += self.copy_keys(database, names, changes)?.1;
        }
        self.check_incompatible()?;
        self.target.check_evictions().map(|()| round)
    }

    /// Returns how many of the keys exist, and the time for reading and writing them.
    fn copy_keys(
        &mut self,
        database: u64,
        mut names: Vec<Vec<u8>>,
        changes: &mut Changes,
    ) -> Result<(u64, Duration), Failure> {
        self.node.select(database)?;
        let (mut count, mut duration) = (0, Duration::ZERO);
        while !names.is_empty() {
            let began = Instant::now();
            let mut items = self.items.read_some(&mut self.node, &mut names)?;
            for (name, item) in &mut items {
                // With --follow, the change that has mixed it also causes another copy.
                if item.as_ref().is_some_and(|it| it.is_mixed) && !self.options.follow {
                    *item = read_whole(&mut self.node, name)?;
                }
            }
            let read = began.elapsed();
            self.target.write(database, &items, &mut self.incompatible)?;
            let both = began.elapsed();
            if self.options.follow {
                self.large_keys.record(database, &items, [read, both.saturating_sub(read)]);
            }
            count += items.iter().filter(|(_, item)| item.is_some()).count() as u64;
            duration += both;
            changes.poll(&mut self.node)?;
        }
        Ok((count, duration))
    }

    /// Passes the names in a database to `visit`, page by page.
    fn scan(
        &mut self,
        database: u64,
        mut visit: impl FnMut(&mut Self, Vec<Vec<u8>>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.node.select(database)?;
        let mut cursor = Some("0".to_owned());
        while let Some(from) = cursor {
            let (next, names) = retrying(|| scan(&mut self.node, &from, "*"))?;
            visit(self, names)?;
            cursor = (next != "0").then_some(next);
        }
        Ok(())
    }
}
