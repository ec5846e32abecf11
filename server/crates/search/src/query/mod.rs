//! The arguments of `FT.SEARCH`, resolved against the schema of its index.

mod filter;
mod parse;
mod ranking;
mod reading;

use std::sync::Arc;

use velodrome_commands::Failure;

pub(crate) use self::filter::Filter;
pub(crate) use self::ranking::Ranking;
pub(crate) use self::reading::Reading;
use crate::arguments::{Arguments, quoted, unsupported};
use crate::document::Document;
use crate::index::{Index, Number};
use crate::limits::{COPIED_OFFSET_MAX, OPTION_ARGS_MAX, RESULTS_MAX};
use crate::schema::{FieldKind, Location, Schema};
use crate::vector::Target;
use crate::work::Work;

const SEARCH: &str = "FT.SEARCH";
/// How many documents ahead a scan prefetches vectors.
const PREFETCH_DISTANCE: Number = 2;

/// The option with which a coordinator sends [`Query::after`].
pub(crate) const AFTER: &str = "_AFTER";

/// Bytes that compare as the results are ordered, and the key that breaks ties.
pub(crate) type Rank = (Vec<u8>, Box<[u8]>);

/// A parsed `FT.SEARCH`.
#[derive(Debug)]
pub struct Query {
    pub(crate) schema: Arc<Schema>,
    pub(crate) filter: Filter,
    /// The estimated time to test the filter on a document's indexed values.
    pub(crate) filter_ns: usize,
    /// Its vector clauses. That of `KNN` is the last.
    pub(crate) probes: Vec<Probe>,
    /// The `k` of `KNN`.
    pub(crate) nearest: Option<usize>,
    pub(crate) order: Option<Order>,
    pub(crate) content: Option<Content>,
    pub(crate) offset: usize,
    pub(crate) limit: usize,
    /// Only documents behind this one are results; see [`Query::skipping_options`].
    pub(crate) after: Option<Rank>,
    /// 0 means none, and `None` the node's default.
    pub(crate) timeout_ms: Option<u64>,
    /// From dialect 3 on, a JSON field is returned as an array of all its matches.
    pub(crate) returns_arrays: bool,
}

/// A `KNN` or `VECTOR_RANGE` clause.
#[derive(Debug)]
pub(crate) struct Probe {
    field: usize,
    target: Target,
    /// Infinite for `KNN`.
    radius: f32,
    /// The name under which its distance is returned.
    name: Option<Vec<u8>>,
}

/// `SORTBY`
#[derive(Clone, Copy, Debug)]
pub(crate) struct Order {
    pub(crate) by: Property,
    pub(crate) is_descending: bool,
}

/// What a name in `SORTBY` or `RETURN` stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Property {
    Field(usize),
    /// That of the probe with this number.
    Distance(usize),
}

/// What a result has besides its key.
#[derive(Debug)]
pub(crate) struct Content {
    /// These values under these names, followed by the whole document if `is_whole`.
    pub(crate) named: Vec<(Vec<u8>, Returned)>,
    pub(crate) is_whole: bool,
}

#[derive(Debug)]
pub(crate) enum Returned {
    Property(Property),
    /// A field or a path that is not in the schema.
    Other(Location),
}

/// The options as the client has sent them.
#[derive(Default)]
struct Options<'a> {
    has_no_content: bool,
    returned: Option<Vec<&'a [u8]>>,
    sort_by: Option<(&'a [u8], bool)>,
    limit: Option<(usize, usize)>,
    after: Option<Rank>,
    timeout_ms: Option<u64>,
    /// Names and values in turn.
    parameters: Vec<&'a [u8]>,
    dialect: Option<usize>,
}

impl Query {
    /// Parses the query string and the options that follow it.
    ///
    /// # Errors
    /// The error to send to the client.
    pub fn parse<'a>(
        schema: Arc<Schema>,
        words: impl Iterator<Item = &'a [u8]> + 'a,
    ) -> Result<Self, Failure> {
        let mut args = Arguments::new(words);
        let (text, options) = (args.value(SEARCH)?, Options::parse(&mut args)?);
        // Redis has parameters only from dialect 2 on, which is the default in Valkey.
        let dialect = options.dialect.unwrap_or(if options.parameters.is_empty() { 1 } else { 2 });
        let parsed = parse::query(text, &schema, &options.parameters, dialect)?;
        let (offset, limit) = options.limit.unwrap_or((0, 10));
        if offset.saturating_add(limit) > RESULTS_MAX || parsed.nearest > Some(RESULTS_MAX) {
            let text = "the offset plus the number of results, and the k of KNN, are limited to";
            return Err(format!("ERR {text} {RESULTS_MAX}: page by a range of a field").into());
        }
        let mut query = Self {
            schema,
            filter_ns: parsed.filter.cost_ns(&parsed.probes),
            filter: parsed.filter,
            probes: parsed.probes,
            nearest: parsed.nearest,
            order: None,
            content: None,
            offset,
            limit,
            after: options.after,
            timeout_ms: options.timeout_ms,
            returns_arrays: dialect >= 3,
        };
        query.order = options.sort_by.map(|it| query.order_of(it)).transpose()?;
        if !options.has_no_content {
            query.content = query.content_of(options.returned)?;
        }
        Ok(query)
    }

    /// Whether its results are ordered by more than their keys.
    pub(crate) fn ranks(&self) -> bool {
        self.kept() > 0 && (self.nearest.is_some() || self.order.is_some())
    }

    /// For a late page: the options to append for a first scan, which ranks the documents before
    /// the page without copying them. [`page_options`](crate::page_options) reads its parts.
    #[must_use]
    pub fn skipping_options(&self) -> Option<Vec<Vec<u8>>> {
        let copies = self.limit > 0 && self.content.is_some();
        (copies && self.nearest.is_none() && self.offset > COPIED_OFFSET_MAX)
            .then(|| ["NOCONTENT", "LIMIT", "0", &self.offset.to_string()].map(Vec::from).into())
    }

    /// The clause of `KNN`.
    pub(crate) fn knn(&self) -> Option<&Probe> {
        self.nearest.and(self.probes.last())
    }

    /// How many of its best documents each shard must report.
    pub(crate) fn kept(&self) -> usize {
        self.nearest.unwrap_or(if self.limit == 0 { 0 } else { self.offset + self.limit })
    }

    fn property(&self, name: &[u8]) -> Option<Property> {
        let distance = self.probes.iter().position(|it| it.name.as_deref() == Some(name));
        distance.map(Property::Distance).or_else(|| self.schema.field(name).map(Property::Field))
    }

    fn order_of(&self, (name, is_descending): (&[u8], bool)) -> Result<Order, Failure> {
        let by = self.property(name).or_else(|| self.property(name.strip_prefix(b"@")?));
        let missing = || format!("ERR Property `{}` not loaded nor in schema", quoted(name));
        match by.ok_or_else(missing)? {
            Property::Field(at)
                if matches!(self.schema.fields[at].kind, FieldKind::Vector { .. }) =>
            {
                Err("ERR SORTBY needs the name of a distance, not that of a VECTOR field".into())
            }
            by => Ok(Order { by, is_descending }),
        }
    }

    fn content_of(&self, returned: Option<Vec<&[u8]>>) -> Result<Option<Content>, Failure> {
        let Some(words) = returned else {
            let distances = self.probes.iter().enumerate().filter_map(|(at, probe)| {
                Some((probe.name.clone()?, Returned::Property(Property::Distance(at))))
            });
            let sorted = self.order.and_then(|Order { by, .. }| match by {
                Property::Field(at) => {
                    Some((self.schema.fields[at].name.clone(), Returned::Property(by)))
                }
                Property::Distance(_) => None,
            });
            return Ok(Some(Content { named: distances.chain(sorted).collect(), is_whole: true }));
        };
        if words.is_empty() {
            return Ok(None);
        }
        let (mut args, mut named) = (Arguments::new(words.into_iter()), Vec::new());
        while let Some(word) = args.next() {
            let name = if args.accept("AS") { args.value("AS")? } else { word };
            let returned = match self.property(word) {
                Some(property) => Returned::Property(property),
                // As in Redis, it is missing in every result.
                None if self.schema.is_json && !word.starts_with(b"$") => continue,
                None => Returned::Other(Location::parse(word, self.schema.is_json)?),
            };
            if named.iter().all(|(other, _)| other != name) {
                named.push((name.to_vec(), returned));
            }
        }
        Ok(Some(Content { named, is_whole: false }))
    }
}

impl Probe {
    /// At most the distance to an indexed document; `None` if that has none.
    #[inline]
    pub(crate) fn lower_bound(&self, index: &Index, number: Number) -> Option<f32> {
        let column = index.column(self.field);
        let upcoming = column.vectors((number + PREFETCH_DISTANCE).min(index.len() - 1)).first();
        let vectors = column.vectors(number).iter();
        vectors.filter_map(|vector| self.target.lower_bound(vector, upcoming)).reduce(f32::min)
    }

    /// The distance to a document's nearest vector, if that is within the radius.
    pub(crate) async fn distance(
        &self,
        schema: &Schema,
        document: &Document<'_>,
        work: &mut Work,
    ) -> Option<f32> {
        let mut least = None;
        for vector in
            document.vectors(&schema.fields[self.field], self.dimensions(), work).await.ok()?
        {
            least = least.into_iter().chain(self.target.distance(&vector)).reduce(f32::min);
            work.spend(vector.len()).await;
        }
        least.filter(|distance| *distance <= self.radius)
    }

    pub(crate) fn dimensions(&self) -> usize {
        self.target.dimensions()
    }
}

impl<'a> Options<'a> {
    fn parse(args: &mut Arguments<'a>) -> Result<Self, Failure> {
        let mut options = Self::default();
        while let Some(option) = args.keyword() {
            match &*option {
                "NOCONTENT" => options.has_no_content = true,
                "RETURN" => options.returned = Some(args.list(&option, OPTION_ARGS_MAX)?),
                "SORTBY" => {
                    let name = args.value(&option)?;
                    options.sort_by = Some((name, !args.accept("ASC") && args.accept("DESC")));
                }
                "LIMIT" => options.limit = Some((args.count(&option)?, args.count(&option)?)),
                "TIMEOUT" => options.timeout_ms = Some(args.count(&option)? as u64),
                AFTER => {
                    options.after = Some((args.value(AFTER)?.into(), args.value(AFTER)?.into()))
                }
                "PARAMS" => options.parameters = args.list(&option, OPTION_ARGS_MAX)?,
                "DIALECT" => options.dialect = Some(args.count(&option)?),
                // Nothing is stemmed, and the count is always exact.
                "VERBATIM" | "WITHCOUNT" | "WITHOUTCOUNT" => {}
                _ => return Err(unsupported(SEARCH, &format!("the option {option}"))),
            }
        }
        if !options.parameters.len().is_multiple_of(2) {
            return Err("ERR PARAMS needs pairs of a name and a value".into());
        }
        match options.dialect {
            None | Some(1..=4) => Ok(options),
            Some(_) => Err("ERR DIALECT must be 1 to 4".into()),
        }
    }
}
