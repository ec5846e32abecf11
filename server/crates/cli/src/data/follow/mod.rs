//! `data import --follow`: attaches to each primary of a source as a replica, and forwards its replication stream.
//!
//! Each primary has a thread with a [`Follower`]. The main thread watches their lag and the source's slots, and ends
//! them together, so that a Redis Cluster has one hold and one result.

mod conflicts;
mod copied;
mod follower;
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
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use self::conflicts::Conflicts;
use self::follower::{Follower, Status};
use self::source::Source;
use super::cutover::{CutoverOptions, Ending};
use super::indexes::IndexTally;
use super::redis::copy_indexes;
use super::server::{SLOTS_MOVED, Url, connect};
use super::sink::Sink;
use super::survey::{Survey, name_users};
use super::target::Target;
use super::topology::Topology;
use crate::Failure;
use crate::connection::{Connection, NodeOptions};
use crate::table::number;

/// Interval between progress reports: on a terminal, and otherwise.
const REPORT_INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];
const STATUS_INTERVAL: Duration = Duration::from_millis(10);
const SLOT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const INTERRUPTED: &str = "interrupted: the source is unchanged and accepts writes. The node may have only some of \
    its keys: empty it before you run this command again";

struct Migration {
    topology: Topology,
    /// The connection that keeps other imports from a cluster.
    claim: Option<Connection>,
    ending: Ending,
    statuses: Vec<Arc<Status>>,
}

/// Imports a snapshot, then forwards writes until a signal or the cutover. Succeeds only if the target then has
/// them all.
pub(super) fn follow(
    url: &Url,
    node: &NodeOptions,
    cutover: &CutoverOptions,
) -> Result<String, Failure> {
    let topology = Topology::find(url, &node.trust)?;
    let claim = topology.claim()?;
    let ending = Ending::new(cutover, topology.clone(), true, INTERRUPTED)?;
    let indexes = prepare(&topology, node, ending.has_cutover())?;
    let mut migration = Migration { topology, claim, ending, statuses: Vec::new() };
    let results = migration.start(node);
    let conflicts = migration.supervise(&results)?;
    migration.topology.require_unchanged()?;
    conflicts.check()?;
    if indexes.has_failure {
        let text = "the node has every write, but not every search index.";
        return Err(format!("{text}\n{}", indexes.lines.trim_end()).into());
    }
    let (changes, cutover) = (number(migration.changes()), migration.ending.succeed());
    Ok(format!("Stopped after {changes} changes. The node has every write so far.\n{cutover}"))
}

/// Checks that the migration can succeed, and only then creates the search indexes.
fn prepare(
    source: &Topology,
    node: &NodeOptions,
    has_cutover: bool,
) -> Result<IndexTally, Failure> {
    let first = &source.primaries[0].url;
    let mut survey = Survey::new(&mut Target::new(node.open()?, false)?)?;
    if has_cutover {
        Source::new(&source.primaries[0], &source.tls).require_primary()?;
    }
    survey.inspect(source, "*", None)?;
    survey.finish(Duration::ZERO).map_err(|Failure { text, .. }| {
        format!("{text}Nothing was written. Remove the causes, or import without --follow, which skips these keys")
    })?;
    // The node may have closed an earlier connection as idle.
    let mut target = Target::new(node.open()?, false)?;
    name_users(source, &mut target.connection)?;
    copy_indexes(&mut connect(first, &source.tls)?, &mut target)?;
    eprint!("{}", target.tally.indexes.lines);
    if has_cutover && target.tally.indexes.has_failure {
        return Err("no cutover, because a search index is missing".into());
    }
    Ok(target.tally.indexes)
}

impl Migration {
    /// Starts the followers. Nobody joins them: after a failure, the end of the process stops the others.
    fn start(&mut self, node: &NodeOptions) -> Receiver<Result<Conflicts, Failure>> {
        let (sender, results) = channel();
        if self.topology.is_cluster() {
            let primaries = self.topology.primaries.iter().map(|it| it.url.endpoint());
            let addresses = primaries.collect::<Vec<_>>().join(", ");
            eprintln!("The source is a cluster. Copying all its primaries: {addresses}.");
        }
        for primary in self.topology.primaries.clone() {
            let status = Arc::new(Status::default());
            self.statuses.push(status.clone());
            let (sender, node, has_cutover) =
                (sender.clone(), node.clone(), self.ending.has_cutover());
            thread::spawn(move || {
                let follower = Follower::connect(&primary, &node, &status, has_cutover);
                sender.send(follower.and_then(Follower::run))
            });
        }
        results
    }

    /// Returns when all followers have caught up and stopped, or one has failed.
    fn supervise(
        &mut self,
        results: &Receiver<Result<Conflicts, Failure>>,
    ) -> Result<Conflicts, Failure> {
        let (mut conflicts, mut running) = (Conflicts::default(), self.statuses.len());
        let (mut checked, mut reported) = (Instant::now(), Instant::now());
        let (is_terminal, mut is_following) = (io::stderr().is_terminal(), false);
        while running > 0 {
            match results.recv_timeout(STATUS_INTERVAL) {
                Ok(Ok(own)) => {
                    conflicts.merge(own);
                    running -= 1;
                }
                // A moving slot can cause all kinds of errors.
                Ok(Err(failure)) => return self.check_slots().and(Err(failure)),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Err("a follower has crashed".into()),
            }
            let lags: Option<Vec<_>> = self.statuses.iter().map(|it| it.lag()).collect();
            if let Some(lag) = lags.and_then(|it| it.into_iter().max()) {
                if !std::mem::replace(&mut is_following, true) {
                    eprintln!("{}", self.ending.advice());
                }
                self.ending.approach(lag, Duration::ZERO)?;
            }
            if self.ending.is_due() {
                self.statuses.iter().for_each(|it| it.stop());
            } else if checked.elapsed() >= SLOT_CHECK_INTERVAL {
                self.check_slots()?;
                checked = Instant::now();
            }
            // The report would overwrite the question.
            let may_report = is_following && !self.ending.has_cutover();
            if may_report && reported.elapsed() >= REPORT_INTERVALS[usize::from(!is_terminal)] {
                reported = Instant::now();
                let end = if is_terminal { '\r' } else { '\n' };
                eprint!("{} changes copied{end}", number(self.changes()));
            }
        }
        Ok(conflicts)
    }

    /// Fails early if a slot has moved. A primary that does not reply is left to its follower and the final check.
    fn check_slots(&mut self) -> Result<(), Failure> {
        // The source must not close the claim as idle.
        self.claim.take_if(|it| it.call(&["PING"]).is_err());
        if self.topology.has_changed().unwrap_or(false) { Err(SLOTS_MOVED.into()) } else { Ok(()) }
    }

    fn changes(&self) -> u64 {
        self.statuses.iter().map(|it| it.changes()).sum()
    }
}
