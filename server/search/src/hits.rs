//! The best documents that one shard has found for a query.
//!
//! A hit gets its fields at the end of the step that found it, before its key can change. So a
//! document that is deleted later in the scan leaves no gap among the best, and most hits that better
//! ones displace are never copied.

use std::collections::BTreeMap;

use velodrome_data::{Failure, JsonValue};
use velodrome_protocol::resp::{Encoder, Proto, format_significant};

use crate::document::Document;
use crate::index::{Index, Number, Work};
use crate::limits::{CLAUSE_NS, COMPONENTS_PER_NS, LOOKUP_NS};
use crate::query::{Candidate, Content, Order, Probe, Property, Query, Returned};
use crate::schema::FieldKind;
use crate::source::{Obstacle, Source};
use crate::text::lower_case;

/// The memory of a hit besides its rank, its key and its fields.
const HIT_BYTES: usize = 128;
/// The digits of a distance in a reply, as in Redis.
const DISTANCE_DIGITS: usize = 12;

/// Bytes that compare as the results are ordered, and the key that breaks ties.
type Rank = (Vec<u8>, Box<[u8]>);

#[derive(Debug)]
pub(crate) struct Hits {
    query: Query,
    /// The number of matches. With `KNN`, only `best` counts.
    total: u64,
    best: BTreeMap<Rank, Hit>,
    /// The hits of this step, which have no fields yet.
    recent: Vec<Rank>,
    /// With `KNN`: the distance of the last of k hits.
    distance_max: f32,
    bytes: usize,
}

#[derive(Debug)]
struct Hit {
    slot: u16,
    distance: f32,
    /// With `KNN`, the rank by `SORTBY` among the k nearest.
    order: Vec<u8>,
    /// Encoded in the client's protocol.
    fields: Vec<u8>,
}

impl Hits {
    pub(crate) fn new(query: Query) -> Self {
        let (total, best, recent, bytes) = Default::default();
        Self { query, total, best, recent, distance_max: f32::INFINITY, bytes }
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
        work.add(query.filter_ns);
        let matches = match query.filter.is_star() {
            true => Some(true),
            false => query.filter.test(&Candidate::new((index, number), &query.probes, None)),
        };
        let may_be_near = |probe: &Probe| {
            work.add(probe.dimensions() / COMPONENTS_PER_NS);
            probe.lower_bound(index, number).is_some_and(|it| it <= self.distance_max)
        };
        match matches != Some(false) && query.knn().is_none_or(may_be_near) {
            true => self.read((index, number), matches.is_some(), source, work),
            false => Ok(()),
        }
    }

    /// Reads a document that its indexed values have not ruled out.
    fn read(
        &mut self,
        (index, number): (&Index, Number),
        is_match: bool,
        source: &Source<'_>,
        work: &mut Work,
    ) -> Result<(), Obstacle> {
        let (query, entry) = (&self.query, index.entry(number));
        // A change of its TTL has not made it dirty.
        source.check_committed(entry.slot)?;
        work.add(LOOKUP_NS);
        let document = source.live(&query.schema, entry.slot, &entry.key);
        let Some(document) = document.filter(|it| !(entry.has_expiring_fields() && it.is_empty()))
        else {
            return Ok(());
        };
        if !is_match {
            work.add(document.len() * query.filter_ns / CLAUSE_NS);
            let candidate = Candidate::new((index, number), &query.probes, Some(&document));
            if query.filter.test(&candidate) != Some(true) {
                return Ok(());
            }
        }
        self.total += 1;
        if query.kept() == 0 {
            return Ok(());
        }
        if query.nearest.is_some() || query.order.is_some() {
            work.add(document.len() / if query.schema.is_json { 1 } else { 4 });
        }
        let order_of = |it| sort_key(query, it, (index, number), &document);
        let mut order = query.order.map_or_else(Vec::new, order_of);
        let (rank, distance) = match query.knn().map(|it| it.distance(&query.schema, &document)) {
            Some(Some(distance)) => (comparable(distance.into()).into(), distance),
            Some(None) => return Ok(()),
            None => (std::mem::take(&mut order), f32::INFINITY),
        };
        let is_worse = |(last, _): (&Rank, _)| (&rank, &entry.key) > (&last.0, &last.1);
        if self.best.len() < query.kept() || !self.best.last_key_value().is_some_and(is_worse) {
            work.add(LOOKUP_NS + document.len());
            let hit = Hit { slot: entry.slot, distance, order, fields: Vec::new() };
            self.add((rank, entry.key.clone()), hit);
        }
        Ok(())
    }

    fn add(&mut self, rank: Rank, hit: Hit) {
        // The key was deleted and written again during the scan.
        if self.best.contains_key(&rank) {
            return;
        }
        self.bytes += hit.bytes(&rank);
        self.recent.push(rank.clone());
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
    }

    /// Copies the fields of the hits that this step has found.
    pub(crate) fn end_step(&mut self, source: &Source<'_>, proto: Proto) -> Result<(), Failure> {
        let (query, budget) = (&self.query, source.ctx.result_limit.budget());
        for rank in self.recent.drain(..) {
            if let Content::Values { named, is_whole } = &query.content
                && query.limit > 0
                && let Some(hit) = self.best.get_mut(&rank)
            {
                let document = source.live(&query.schema, hit.slot, &rank.1);
                let document = document.expect("nothing changes during a step");
                let mut fields = Fields { query, document: &document, count: 0, bytes: Vec::new() };
                for (name, returned) in named {
                    fields.add(name, returned, proto)?;
                    budget.check(self.bytes + fields.bytes.len())?;
                }
                if *is_whole {
                    fields.add_whole(named, proto);
                }
                let mut out = Encoder::new(&mut hit.fields, proto);
                out.map(fields.count);
                out.encoded(&fields.bytes);
                self.bytes += hit.fields.len();
            }
            budget.check(self.bytes)?;
        }
        Ok(())
    }

    /// Their memory.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The keys of the hits, with their slots.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (u16, &[u8])> {
        self.best.iter().map(|((_, key), hit)| (hit.slot, &**key))
    }

    /// Writes the shard's part for `reply.rs`: the total, then four strings for each hit.
    pub(crate) fn write(&self, out: &mut Encoder<'_>) {
        out.array(1 + 4 * self.best.len());
        out.integer(self.total as i64);
        for ((rank, key), hit) in &self.best {
            [rank, &key[..], &hit.order, &hit.fields].into_iter().for_each(|it| out.bulk(it));
        }
    }
}

impl Hit {
    fn bytes(&self, (rank, key): &Rank) -> usize {
        HIT_BYTES + rank.len() + key.len() + self.order.len() + self.fields.len()
    }
}

/// The bytes by which `SORTBY` compares a document. One without the value is last in both directions.
fn sort_key(
    query: &Query,
    Order { by, is_descending }: Order,
    (index, number): (&Index, Number),
    document: &Document<'_>,
) -> Vec<u8> {
    let value = match by {
        Property::Distance(at) => query.probes[at]
            .distance(&query.schema, document)
            .map(|it| comparable(it.into()).into()),
        Property::Field(at) if matches!(query.schema.fields[at].kind, FieldKind::Numeric) => {
            index.column(at).numbers(number).first().map(|it| comparable(*it).into())
        }
        Property::Field(at) => {
            let field = &query.schema.fields[at];
            let first = document.strings(field).into_iter().flatten().next();
            first.map(|it| if field.sorts_in_lower_case() { lower_case(&it) } else { it.into() })
        }
    };
    let Some(value): Option<Vec<u8>> = value else { return vec![1] };
    // The terminator puts a text after those that begin with it.
    let (mask, terminator) = if is_descending { (0xff, &[0xff, 0xff][..]) } else { (0, &[][..]) };
    let value = value.iter().map(|byte| byte ^ mask);
    [0].into_iter().chain(value).chain(terminator.iter().copied()).collect()
}

/// Bytes that compare as numbers do.
fn comparable(number: f64) -> [u8; 8] {
    // The addition turns -0 into 0.
    let bits = (number + 0.0).to_bits();
    (if bits >> 63 == 1 { !bits } else { bits | 1 << 63 }).to_be_bytes()
}

/// The names and values of one result.
struct Fields<'a> {
    query: &'a Query,
    document: &'a Document<'a>,
    count: usize,
    bytes: Vec<u8>,
}

impl Fields<'_> {
    /// Adds a value, if the document has it.
    fn add(&mut self, name: &[u8], returned: &Returned, proto: Proto) -> Result<(), Failure> {
        let (schema, document) = (&self.query.schema, self.document);
        let location = match returned {
            Returned::Property(Property::Distance(at)) => {
                if let Some(distance) = self.query.probes[*at].distance(schema, document) {
                    let text = match distance.is_finite() {
                        true => format_significant(distance.into(), DISTANCE_DIGITS),
                        false => distance.to_string(),
                    };
                    self.begin(name, proto).bulk_str(&text);
                }
                return Ok(());
            }
            Returned::Property(Property::Field(at)) => &schema.fields[*at].location,
            Returned::Other(location) => location,
        };
        match document.hash() {
            Some(hash) => {
                let row = hash.get(&location.identifier);
                row.into_iter().for_each(|row| self.begin(name, proto).bulk(row.value));
            }
            None => self.add_json(name, &document.matches(location)?, proto),
        }
        Ok(())
    }

    /// Adds the whole document, apart from fields with names that were added before.
    fn add_whole(&mut self, named: &[(Vec<u8>, Returned)], proto: Proto) {
        let Some(hash) = self.document.hash() else {
            return self.add_json(b"$", &[self.document.json()], proto);
        };
        for row in hash.rows().filter(|row| named.iter().all(|(name, _)| name != row.name)) {
            self.begin(row.name, proto).bulk(row.value);
        }
    }

    fn add_json(&mut self, name: &[u8], matches: &[JsonValue<'_>], proto: Proto) {
        let Some(first) = matches.first() else { return };
        let returns_array = self.query.returns_arrays;
        let mut out = self.begin(name, proto);
        match first.text() {
            _ if returns_array => {
                let texts: Vec<_> = matches.iter().map(|it| it.text()).collect();
                out.bulk(&[b"[", &texts.join(&b',')[..], b"]"].concat());
            }
            _ if let Some(string) = first.string() => out.bulk(&string),
            b"null" => out.null(),
            b"true" => out.bulk(b"1"),
            b"false" => out.bulk(b"0"),
            text => out.bulk(text.strip_suffix(b".0").unwrap_or(text)),
        }
    }

    fn begin(&mut self, name: &[u8], proto: Proto) -> Encoder<'_> {
        self.count += 1;
        let mut out = Encoder::new(&mut self.bytes, proto);
        out.bulk(name);
        out
    }
}
