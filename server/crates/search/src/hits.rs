//! The best documents that one shard has found for a query.
//!
//! A hit gets a snapshot at the end of the step that found it, before its key can change. So a
//! document that is deleted later in the scan leaves no gap among the best, and most hits that better
//! ones displace are never copied.

use std::collections::BTreeMap;
use std::sync::Arc;

use velodrome_commands::Failure;
use velodrome_ids::Slot;
use velodrome_protocol::resp::Proto;

use crate::document::Document;
use crate::fields;
use crate::index::{Contents, Index, Number, State};
use crate::limits::{COMPONENTS_PER_NS, LOOKUP_NS};
use crate::part::Part;
use crate::query::{Order, Probe, Property, Query, Rank, Ranking, Reading};
use crate::source::{Obstacle, Source};
use crate::work::{Task, Work};

/// The memory of a hit besides its rank, its key and its fields.
const HIT_BYTES: usize = 128;

type Encoding = Task<Result<Vec<u8>, Failure>>;

#[derive(Debug)]
pub(crate) struct Hits {
    query: Arc<Query>,
    /// The number of matches. With `KNN`, only `best` counts.
    total: u64,
    best: BTreeMap<Rank, Hit>,
    /// The test of a document that has outlasted its step. It ends with `None` unless that matches.
    reading: Option<Task<Option<Match>>>,
    /// The hits of this step, with the snapshots of those that were tested on one.
    recent: Vec<(Rank, Option<Document<'static>>)>,
    /// The hits whose fields are being encoded.
    unencoded: Vec<(Rank, Encoding)>,
    /// With `KNN`: the distance of the last of k hits.
    distance_max: f32,
    bytes: usize,
}

#[derive(Debug)]
struct Hit {
    slot: Slot,
    /// From its [`Ranking`].
    distance: f32,
    order: Vec<u8>,
    /// Encoded in the client's protocol.
    fields: Vec<u8>,
}

/// A document that has passed a test of several steps.
struct Match {
    slot: Slot,
    key: Box<[u8]>,
    ranking: Option<Ranking>,
    document: Document<'static>,
}

impl Hits {
    pub(crate) fn new(query: Query) -> Self {
        let (total, best, reading, recent, unencoded, bytes) = Default::default();
        Self {
            query: query.into(),
            total,
            best,
            reading,
            recent,
            unencoded,
            distance_max: f32::INFINITY,
            bytes,
        }
    }

    pub(crate) fn query(&self) -> &Query {
        &self.query
    }

    /// Considers an indexed document. After an obstacle nothing has changed.
    #[inline]
    pub(crate) fn consider(
        &mut self,
        (index, number): (&Index, Number),
        source: &Source<'_>,
        work: &mut Work,
    ) -> Result<(), Obstacle> {
        let query = &self.query;
        let matches = match query.filter.is_star() {
            true => Some(true),
            false => query.filter.test((index, number), &query.probes, work),
        };
        work.add(query.filter_ns);
        let may_be_near = |probe: &Probe| {
            work.add(probe.dimensions() / COMPONENTS_PER_NS);
            probe.lower_bound(index, number).is_some_and(|it| it <= self.distance_max)
        };
        match matches != Some(false) && query.knn().is_none_or(may_be_near) {
            true => self.read((index, number), matches.is_some(), source, work),
            false => Ok(()),
        }
    }

    /// Reads a document that its indexed values have not ruled out, or one that is still dirty.
    pub(crate) fn read(
        &mut self,
        (index, number): (&Index, Number),
        is_match: bool,
        source: &Source<'_>,
        work: &mut Work,
    ) -> Result<(), Obstacle> {
        let (query, entry) = (&self.query, index.entry(number));
        let (slot, is_dirty) = (entry.slot, entry.state == State::Dirty);
        // A change of its TTL has not made it dirty.
        source.check_committed(slot)?;
        work.add(LOOKUP_NS);
        let Some(item) = source.live(&query.schema, slot, &entry.key) else { return Ok(()) };
        if (is_dirty || entry.has_expiring_fields()) && source.open(item).is_empty() {
            return Ok(());
        }
        let sorted_number = match query.order {
            Some(Order { by: Property::Field(at), .. }) => {
                index.column(at).numbers(number).first().copied()
            }
            _ => None,
        };
        // `None` if the document needs a snapshot.
        let ranked = match (is_match, query.ranks()) {
            (false, _) => None,
            (true, false) => Some(Some(Ranking::EQUAL)),
            (true, true) => {
                let document = source.open(item);
                work.add(document.len() / 4);
                work.at_once(async |work| Ranking::of(query, &document, sorted_number, work).await)
            }
        };
        if let Some(ranking) = ranked {
            let added = self.offer(slot, &entry.key, ranking, work);
            work.add(if added.is_some() { item.value.len() } else { 0 });
            self.recent.extend(added.map(|rank| (rank, None)));
            return Ok(());
        }
        let (query, key) = (Arc::clone(query), entry.key.clone());
        let document = source.open(item).into_owned();
        work.add(document.len() / 4);
        let bytes = if query.filter.has_words() { document.len() } else { document.copied_len() };
        self.reading = Some(Task::new(bytes, async move {
            let mut work = Work::default();
            let mut passes = is_match || Reading::test(&query, &document, &mut work).await;
            if passes && is_dirty {
                let contents = Contents::read(&query.schema, &document, &mut work).await;
                passes = contents.state == State::Indexed;
            }
            if !passes {
                return (None, work);
            }
            let ranking = Ranking::of(&query, &document, sorted_number, &mut work).await;
            (Some(Match { slot, key, ranking, document }), work)
        }));
        self.resume_reading(work);
        Ok(())
    }

    /// Continues the test of a document, if one has paused.
    pub(crate) fn resume_reading(&mut self, work: &mut Work) {
        let Some(outcome) = self.reading.as_mut().and_then(|it| it.resume(work)) else { return };
        self.reading = None;
        if let Some(Match { slot, key, ranking, document }) = outcome
            && let Some(rank) = self.offer(slot, &key, ranking, work)
        {
            self.recent.push((rank, Some(document)));
        }
    }

    /// Counts a match. Returns its rank if it is among the best so far, and needs its fields.
    fn offer(
        &mut self,
        slot: Slot,
        key: &[u8],
        ranking: Option<Ranking>,
        work: &mut Work,
    ) -> Option<Rank> {
        let query = &self.query;
        self.total += 1;
        let Ranking { rank, distance, order } = ranking.filter(|_| query.kept() > 0)?;
        let is_behind = |other: &Rank| (&rank, key) > (&other.0, &*other.1);
        let is_worse = self.best.len() >= query.kept()
            && self.best.last_key_value().is_some_and(|it| is_behind(it.0));
        if is_worse || !query.after.as_ref().is_none_or(is_behind) {
            return None;
        }
        work.add(LOOKUP_NS);
        self.add((rank, key.into()), Hit { slot, distance, order, fields: Vec::new() })
    }

    fn add(&mut self, rank: Rank, hit: Hit) -> Option<Rank> {
        // The key was deleted and written again during the scan.
        if self.best.contains_key(&rank) {
            return None;
        }
        self.bytes += hit.bytes(&rank);
        let has_fields = self.query.limit > 0 && self.query.content.is_some();
        let added = has_fields.then(|| rank.clone());
        self.best.insert(rank, hit);
        if self.best.len() > self.query.kept()
            && let Some((rank, last)) = self.best.pop_last()
        {
            self.bytes -= last.bytes(&rank);
        }
        if self.best.len() == self.query.kept()
            && let Some((_, last)) = self.best.last_key_value()
        {
            self.distance_max = last.distance;
        }
        added
    }

    /// Takes snapshots of the hits that this step has found, and encodes fields for another step.
    pub(crate) fn end_step(&mut self, source: &Source<'_>, proto: Proto) -> Result<(), Failure> {
        for (rank, snapshot) in self.recent.drain(..) {
            let Some(hit) = self.best.get(&rank) else { continue };
            let query = Arc::clone(&self.query);
            let document = snapshot.unwrap_or_else(|| {
                let item = source.live(&query.schema, hit.slot, &rank.1);
                source.open(item.expect("nothing changes during a step")).into_owned()
            });
            let encoding = Task::new(document.len(), async move {
                let mut work = Work::default();
                (fields::encode(&query, &document, proto, &mut work).await, work)
            });
            self.unencoded.push((rank, encoding));
        }
        let work = &mut Work::default();
        while !work.is_used_up()
            && let Some((rank, encoding)) = self.unencoded.last_mut()
            && let Some(fields) = encoding.resume(work).transpose()?
        {
            // A test that had paused may have displaced it.
            if let Some(hit) = self.best.get_mut(rank) {
                self.bytes += fields.len();
                hit.fields = fields;
            }
            self.unencoded.pop();
        }
        Ok(source.ctx.result_limit.budget().check(self.bytes)?)
    }

    /// Whether work on a document has paused. The scan does not advance meanwhile.
    pub(crate) fn is_busy(&self) -> bool {
        self.reading.is_some() || !self.unencoded.is_empty()
    }

    /// Their memory.
    pub(crate) fn bytes(&self) -> usize {
        let snapshots = self
            .reading
            .iter()
            .map(Task::bytes)
            .chain(self.unencoded.iter().map(|it| it.1.bytes()));
        self.bytes + snapshots.sum::<usize>()
    }

    /// Begins the shard's part, once the scan has visited all documents.
    pub(crate) fn begin_part(&self, may_share: bool) -> Part {
        Part::new(self.total, self.best.len(), self.bytes, may_share)
    }

    /// Moves hits into it, and their slots and keys into `used`. Returns whether it is complete.
    pub(crate) fn write_step(
        &mut self,
        part: &mut Part,
        used: &mut Vec<(Slot, Box<[u8]>)>,
    ) -> bool {
        let work = &mut Work::default();
        while part.catch_up(work) {
            let Some(((rank, key), hit)) = self.best.pop_first() else { return true };
            part.add([&rank, &key, &hit.order], hit.fields, work);
            used.extend((self.query.limit > 0).then_some((hit.slot, key)));
        }
        false
    }
}

impl Hit {
    fn bytes(&self, (rank, key): &Rank) -> usize {
        HIT_BYTES + rank.len() + key.len() + self.order.len() + self.fields.len()
    }
}
