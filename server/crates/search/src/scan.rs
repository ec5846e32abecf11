//! One shard's part of a command: a walk over the numbers of an index, in steps.
//!
//! Other commands run between two steps, and no lock is taken. Each document is seen as it was at
//! some moment of the scan, and never with an uncommitted change.

use std::sync::Arc;

use velodrome_commands::{Failure, ZeroCopyValue};
use velodrome_ids::Slot;
use velodrome_protocol::command::SearchCommand;
use velodrome_protocol::resp::{Encoded, Encoder, Proto};

use crate::document::Document;
use crate::hits::Hits;
use crate::index::{Contents, Index, Indexes, Number, State};
use crate::info::Census;
use crate::limits::{CLAUSE_NS, DELETED_BYTES_PER_ROUND_MAX};
use crate::part::Part;
use crate::query::Query;
use crate::schema::Schema;
use crate::source::{Obstacle, Source};
use crate::work::{Task, Work};

/// The coordinator tries again, with the definition that its node then has.
const INDEX_CHANGED: &str = "TRYAGAIN The search index is being created or dropped; try again";
const NO_MEMORY: &str = "OOM there is no memory to build the search index: raise 'maxmemory' or 'keep-memory-max', \
                         delete keys, or choose a policy that evicts";
const TIMED_OUT: &str =
    "ERR Timeout limit was reached: raise TIMEOUT or search-timeout, or filter by a tag";
/// The memory of a listed key besides its bytes.
const KEY_BYTES: usize = 32;

/// A command in progress on one shard.
#[derive(Debug)]
pub struct Scan {
    /// Identifies its index, even after that was dropped and created again.
    schema: Arc<Schema>,
    goal: Goal,
    began_ms: u64,
    /// For a query without `TIMEOUT`; 0 means none.
    default_timeout_ms: u64,
    next: Number,
    /// Documents from this number on were added later. `None` until the index has caught up.
    end: Option<Number>,
    /// The key of a long dirty document, of which a command other than a query needs the state.
    reading: Option<(Box<[u8]>, Task<Contents>)>,
    /// The part of a query, from the end of its walk on.
    part: Option<Part>,
    has_local_coordinator: bool,
    used: Vec<(Slot, Box<[u8]>)>,
}

#[derive(Debug)]
enum Goal {
    Search(Box<Hits>),
    Info(Census),
    Keys(FirstKeys),
}

/// The keys for one round of `FT.DROPINDEX DD`.
#[derive(Debug, Default)]
struct FirstKeys {
    keys: Vec<Box<[u8]>>,
    bytes: usize,
    /// Up to this size the index lists keys even without free memory, since they are about to go.
    index_bytes_max: Option<usize>,
    /// That was not enough for all.
    has_unlisted: bool,
}

/// How a step has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The scan can write its part.
    Done,
    /// It needs another step.
    Paused,
    /// It needs another step once this slot has no uncommitted changes.
    Blocked(Slot),
}

impl Scan {
    /// Begins a command that has an index's [`fingerprint`](crate::fingerprint) in place of its name,
    /// so that all shards use the definition that the coordinator has checked.
    ///
    /// # Errors
    /// The shard's part of the reply.
    pub fn new(
        command: &SearchCommand<'_>,
        indexes: &Indexes,
        now_ms: u64,
    ) -> Result<Self, Failure> {
        let schema_of = |fingerprint| indexes.schema(fingerprint).cloned().ok_or(INDEX_CHANGED);
        let (schema, goal) = match *command {
            SearchCommand::Search { index, query } => {
                let query = Query::parse(schema_of(index)?, query.iter())?;
                (query.schema.clone(), Goal::Search(Hits::new(query).into()))
            }
            SearchCommand::Info { index } => (schema_of(index)?, Goal::Info(Census::default())),
            SearchCommand::Drop { index, .. } => {
                (schema_of(index)?, Goal::Keys(FirstKeys::default()))
            }
            SearchCommand::Create { .. } | SearchCommand::List => {
                return Err("ERR this command does not run on shards".into());
            }
        };
        Ok(Self {
            schema,
            goal,
            began_ms: now_ms,
            default_timeout_ms: 0,
            next: 0,
            end: None,
            reading: None,
            part: None,
            has_local_coordinator: false,
            used: Vec::new(),
        })
    }

    /// Limits the time of a query that has no `TIMEOUT`.
    #[must_use]
    pub fn with_default_timeout(self, default_timeout_ms: u64) -> Self {
        Self { default_timeout_ms, ..self }
    }

    /// Lets a coordinator on this node share a long part.
    #[must_use]
    pub fn with_local_coordinator(self, has_local_coordinator: bool) -> Self {
        Self { has_local_coordinator, ..self }
    }

    /// Does a bounded amount of work. Fields are encoded in the client's protocol.
    ///
    /// # Errors
    /// The shard's part of the reply.
    pub fn step(
        &mut self,
        indexes: &mut Indexes,
        source: &Source<'_>,
        proto: Proto,
    ) -> Result<Progress, Failure> {
        let index = indexes.get(&self.schema).ok_or(INDEX_CHANGED)?;
        let walked = if self.part.is_some() {
            Ok(true)
        } else {
            self.walk(index, source, &mut Work::default())
        };
        match (&mut self.goal, walked) {
            (Goal::Search(hits), _) => {
                hits.end_step(source, proto)?;
                let took_ms = source.ctx.now_ms.saturating_sub(self.began_ms);
                let timeout_ms = hits.query().timeout_ms.unwrap_or(self.default_timeout_ms);
                if timeout_ms > 0 && took_ms > timeout_ms {
                    return Err(TIMED_OUT.into());
                }
                if matches!(walked, Ok(true)) {
                    if hits.is_busy() {
                        return Ok(Progress::Paused);
                    }
                    let part = self
                        .part
                        .get_or_insert_with(|| hits.begin_part(self.has_local_coordinator));
                    if !hits.write_step(part, &mut self.used) {
                        return Ok(Progress::Paused);
                    }
                }
            }
            (Goal::Info(census), Ok(true) | Err(Obstacle::NoMemory)) => {
                census.finish(index, walked.is_ok());
                return Ok(Progress::Done);
            }
            _ => {}
        }
        match walked {
            Ok(true) => Ok(Progress::Done),
            Ok(false) => Ok(Progress::Paused),
            Err(Obstacle::Uncommitted(slot)) => Ok(Progress::Blocked(slot)),
            Err(Obstacle::NoMemory) => Err(NO_MEMORY.into()),
        }
    }

    /// The memory of what it has found.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let snapshot = self.reading.as_ref().map_or(0, |it| it.1.bytes());
        match &self.goal {
            Goal::Search(hits) => hits.bytes(),
            Goal::Info(_) => snapshot,
            Goal::Keys(first) => snapshot + first.bytes,
        }
    }

    /// Takes the keys that count as used so far, with their slots.
    pub fn take_used(&mut self) -> impl Iterator<Item = (Slot, Box<[u8]>)> {
        self.used.drain(..)
    }

    /// Writes the shard's part, once the scan is done. If it returns a value, that is the part.
    pub fn write(self, out: &mut Encoder<'_>) -> Option<ZeroCopyValue> {
        match self.goal {
            Goal::Search(_) => return self.part.expect("it is done").write(out),
            Goal::Info(census) => census.write(out),
            Goal::Keys(FirstKeys { keys, bytes, has_unlisted, .. }) => {
                out.array(2);
                out.integer((has_unlisted || bytes >= DELETED_BYTES_PER_ROUND_MAX).into());
                out.bulks(keys.iter());
            }
        }
        None
    }

    /// Visits documents until the step is over. Returns whether there are no more.
    fn walk(
        &mut self,
        index: &mut Index,
        source: &Source<'_>,
        work: &mut Work,
    ) -> Result<bool, Obstacle> {
        if !self.catch_up(index, source, work)? {
            return Ok(false);
        }
        let (end, wall_ms) = (*self.end.get_or_insert(index.len()), source.ctx.wall_ms());
        while !work.is_used_up() {
            self.next = self.seek(index);
            if self.next >= end.min(index.len()) {
                return Ok(true);
            }
            work.add(CLAUSE_NS);
            if !source.is_replica(index.entry(self.next).slot) {
                let is_stale = index.is_stale(self.next, wall_ms);
                let long = if is_stale { index.refresh(self.next, source, work)? } else { None };
                let visited = self.visit(index, long, source, work);
                // A full node reads such a document for each query, rather than fail it.
                if is_stale && !source.may_grow && index.entry(self.next).state != State::Free {
                    index.mark_dirty(self.next);
                }
                visited?;
            } else if let Goal::Search(hits) = &self.goal {
                work.add(hits.query().filter_ns);
            }
            self.next += 1;
        }
        Ok(false)
    }

    /// Continues what must be done before the next document. Returns whether that is complete.
    fn catch_up(
        &mut self,
        index: &mut Index,
        source: &Source<'_>,
        work: &mut Work,
    ) -> Result<bool, Obstacle> {
        if let Some((key, task)) = &mut self.reading {
            let Some(contents) = task.resume(work) else { return Ok(false) };
            self.goal.count(key, contents.state);
            self.reading = None;
        }
        match &mut self.goal {
            Goal::Search(hits) => {
                hits.resume_reading(work);
                Ok(!hits.is_busy() && index.catch_up(source, work)?)
            }
            Goal::Info(_) => index.catch_up(source, work),
            Goal::Keys(FirstKeys { has_unlisted: true, .. }) => Ok(true),
            Goal::Keys(FirstKeys { index_bytes_max, has_unlisted, .. }) => {
                let mut source = *source;
                source.may_list |= index.bytes()
                    < *index_bytes_max.get_or_insert(index.bytes() + DELETED_BYTES_PER_ROUND_MAX);
                let caught_up = index.catch_up(&source, work);
                *has_unlisted = matches!(caught_up, Err(Obstacle::NoMemory));
                Ok(*has_unlisted || caught_up?)
            }
        }
    }

    /// The next document that can matter.
    #[inline]
    fn seek(&self, index: &Index) -> Number {
        match &self.goal {
            Goal::Search(hits) if hits.query().filter.is_star() => self.next,
            Goal::Search(hits) => match hits.query().filter.seek(index, self.next) {
                next if next == self.next => next,
                next => index.first_dirty(self.next).map_or(next, |dirty| dirty.min(next)),
            },
            Goal::Keys(FirstKeys { bytes: DELETED_BYTES_PER_ROUND_MAX.., .. }) => Number::MAX,
            Goal::Keys(..) | Goal::Info(_) => self.next,
        }
    }

    /// Visits the next document. `long` is what [`Index::refresh`] has returned for it.
    #[inline]
    fn visit(
        &mut self,
        index: &Index,
        long: Option<Document<'_>>,
        source: &Source<'_>,
        work: &mut Work,
    ) -> Result<(), Obstacle> {
        let entry = index.entry(self.next);
        match (&mut self.goal, long) {
            (Goal::Search(hits), Some(_)) => hits.read((index, self.next), false, source, work)?,
            (Goal::Search(hits), None) if entry.state == State::Indexed => {
                hits.consider((index, self.next), source, work)?;
            }
            (Goal::Search(hits), None) => work.add(hits.query().filter_ns),
            (_, Some(long)) => self.reading = Some((entry.key.clone(), index.read_in_steps(long))),
            (goal, None) => goal.count(&entry.key, entry.state),
        }
        Ok(())
    }
}

impl Goal {
    /// Counts a document for a command other than a query.
    fn count(&mut self, key: &[u8], state: State) {
        match self {
            Self::Search(_) => unreachable!("a query tests its documents"),
            Self::Info(census) => census.count(key, state),
            Self::Keys(FirstKeys { keys, bytes, .. }) if state == State::Indexed => {
                keys.push(key.into());
                *bytes += KEY_BYTES + key.len();
            }
            Self::Keys(_) => {}
        }
    }
}

/// Reads a shard's part of `FT.DROPINDEX DD`: whether it has further documents, and the keys of some.
pub fn keys_to_delete(part: &[u8]) -> (bool, impl Iterator<Item = &[u8]>) {
    let mut part = Encoded(part).elements();
    let has_more = part.next().is_some_and(|it| it.integer() == 1);
    (has_more, part.flat_map(Encoded::elements).map(Encoded::bulk))
}
