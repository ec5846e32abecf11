//! `data export redis://…`: copies all keys to a running server, and then, round by round, those that have changed.
//! After a round in which the nodes took no write, both sides are equal.

mod changes;
mod target;

use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use velodrome_commands::file::Dialect;
use velodrome_monitoring::names::printable;

use self::changes::Changes;
use self::target::{Target, has_command, target_error};
use super::cutover::{Ending, LAG_MAX};
use super::export::{ABORTED, Export, require_whole_keyspace};
use super::failover::retrying;
use super::incompatible::Incompatible;
use super::indexes::{Index, IndexTally};
use super::items::{ItemReader, NamedItem};
use super::keyspace::{key_counts, libraries, library_name, scan};
use super::progress::Progress;
use super::server::Url;
use crate::connection::Connection;
use crate::table::number;
use crate::{Failure, usage_error};

/// Every round costs the nodes a copy of each changed value, so rounds begin this far apart.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// By then every node has learnt of the hold, and has finished the writes that it had admitted.
const HOLD_SPREAD: Duration = Duration::from_millis(200);
/// Rounds with changes after the signal to stop.
const LAST_ROUNDS_MAX: usize = 100;
/// Full copies in a row that a flush or a failover may interrupt.
const COPIES_MAX: usize = 5;

struct Exporter<'a> {
    options: &'a Export,
    node: Connection,
    target: Target,
    items: ItemReader,
    incompatible: Incompatible,
    /// The function libraries that the target has got.
    libraries: Vec<Vec<u8>>,
    ending: Ending,
    interrupted_copies: usize,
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
    let source = options.node.clone();
    let mut exporter = Exporter {
        ending: Ending::new(&options.cutover, Arc::new(move || source.open()))?,
        incompatible: Incompatible::new(target.dialect, true),
        items: ItemReader::new(),
        libraries: Vec::new(),
        interrupted_copies: 0,
        options,
        node,
        target,
    };
    exporter.survey()?;
    if options.replace {
        // Redis 6 has no functions. Where an old library stays and conflicts, FUNCTION LOAD reports that.
        let _ = exporter.target.call(&["FUNCTION", "FLUSH"]);
    }
    let mut must_flush = options.replace;
    let summary = loop {
        if must_flush {
            exporter.target.call(&["FLUSHALL", "ASYNC"])?;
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
            self.for_all_keys(|it, database, items| {
                for (name, item) in items {
                    let Some(item) = item else { continue };
                    it.target.admit(database, name, item, &mut it.incompatible);
                }
                Ok(())
            })?;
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
        self.for_all_keys(|it, database, items| {
            keys += items.iter().filter(|(_, item)| item.is_some()).count() as u64;
            progress.report_if_due(keys);
            it.target.write(database, items, &mut it.incompatible)?;
            changes.poll(&mut it.node)
        })?;
        self.copy_changes(changes)?;
        let seconds = progress.started.elapsed().as_secs_f64();
        let summary = format!("{} keys copied in {seconds:.1} s.\n", number(keys));
        if !self.options.follow {
            return Ok(summary);
        }
        eprintln!("{summary}{}", self.ending.advice());
        self.interrupted_copies = 0;
        while !self.ending.is_due() {
            let began = Instant::now();
            self.copy_changes(changes)?;
            if began.elapsed() < LAG_MAX {
                self.ending.caught_up()?;
            }
            sleep(ROUND_INTERVAL.saturating_sub(began.elapsed()));
        }
        self.finish(changes).map(|()| "The target has every write so far.\n".into())
    }

    fn finish(&mut self, changes: &mut Changes) -> Result<(), Failure> {
        self.copy_changes(changes)?;
        sleep(HOLD_SPREAD.saturating_sub(self.ending.held_for().unwrap_or(HOLD_SPREAD)));
        for _ in 0..LAST_ROUNDS_MAX {
            if self.copy_changes(changes)? == 0 {
                return self.copy_definitions().and_then(|()| self.check_incompatible());
            }
        }
        Err("the nodes are still being written, and some keys may differ: stop their clients first"
            .into())
    }

    /// Runs a round, and returns the number of its keys.
    fn copy_changes(&mut self, changes: &mut Changes) -> Result<usize, Failure> {
        let mut count = 0;
        for (database, names) in changes.take(&mut self.node)? {
            count += names.len();
            self.node.select(database)?;
            let mut names = Vec::from_iter(names);
            while !names.is_empty() {
                let items = self.items.read_some(&mut self.node, &mut names)?;
                self.target.write(database, &items, &mut self.incompatible)?;
                changes.poll(&mut self.node)?;
            }
        }
        self.check_incompatible()?;
        self.target.check_evictions().map(|()| count)
    }

    fn for_all_keys(
        &mut self,
        mut visit: impl FnMut(&mut Self, u64, &[NamedItem]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        for (database, _) in retrying(|| key_counts(&mut self.node))? {
            self.node.select(database)?;
            let mut cursor = Some("0".to_owned());
            while let Some(from) = cursor {
                let (next, mut names) = retrying(|| scan(&mut self.node, &from, "*"))?;
                while !names.is_empty() {
                    let items = self.items.read_some(&mut self.node, &mut names)?;
                    visit(self, database, &items)?;
                }
                cursor = (next != "0").then_some(next);
            }
        }
        Ok(())
    }
}
