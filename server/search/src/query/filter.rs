//! The condition that a query puts on documents.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};

use super::Probe;
use crate::document::Document;
use crate::index::{Index, Number};
use crate::limits::{CLAUSE_NS, COMPONENTS_PER_NS, LOOKUP_NS, SOUGHT_TAGS_MAX};
use crate::text::{Pattern, Words};

#[derive(Debug)]
pub(crate) enum Filter {
    /// Without clauses, it matches every document.
    All(Vec<Filter>),
    /// Without clauses, it matches none.
    Any(Vec<Filter>),
    Not(Box<Filter>),
    /// The field has one of these tags. `exact` is in ascending order.
    Tags {
        field: usize,
        exact: Vec<Vec<u8>>,
        wildcards: Vec<Pattern>,
    },
    Range {
        field: usize,
        bounds: (Bound<f64>, Bound<f64>),
    },
    /// One of the fields has these words in a row. There is at least one.
    Words {
        fields: Vec<usize>,
        phrase: Vec<Pattern>,
    },
    /// The document is within the radius of the probe with this number.
    Near(usize),
}

/// A document that a filter is tested on.
pub(crate) struct Candidate<'a> {
    index: &'a Index,
    number: Number,
    probes: &'a [Probe],
    /// `None` while only its indexed values are used.
    document: Option<&'a Document<'a>>,
    /// By field: the words of each value, once a clause has needed them.
    words: RefCell<BTreeMap<usize, Vec<Words>>>,
}

impl Filter {
    /// Whether it is `*`, which a scan need not test.
    #[inline]
    pub(crate) fn is_star(&self) -> bool {
        matches!(self, Self::All(all) if all.is_empty())
    }

    /// A lower bound of the first number from `from` on whose indexed values match.
    pub(crate) fn seek(&self, index: &Index, from: Number) -> Number {
        match self {
            Self::All(all) => all.iter().fold(from, |from, it| it.seek(index, from)),
            Self::Any(any) => any.iter().map(|it| it.seek(index, from)).fold(Number::MAX, Ord::min),
            Self::Tags { field, exact, .. } if self.has_postings() => {
                let next = exact.iter().filter_map(|tag| index.column(*field).next_with(tag, from));
                next.fold(Number::MAX, Ord::min)
            }
            _ => from,
        }
    }

    /// Whether a candidate matches; `None` if only its document can tell.
    pub(crate) fn test(&self, candidate: &Candidate<'_>) -> Option<bool> {
        let Candidate { index, number, probes, document, .. } = *candidate;
        match self {
            Self::All(all) => test_until(all, candidate, false),
            Self::Any(any) => test_until(any, candidate, true),
            Self::Not(filter) => filter.test(candidate).map(|matches| !matches),
            Self::Tags { field, exact, wildcards } => {
                Some(index.column(*field).tags(number).iter().any(|tag| {
                    exact.binary_search_by(|it| it[..].cmp(tag)).is_ok()
                        || wildcards.iter().any(|pattern| pattern.matches(tag))
                }))
            }
            Self::Range { field, bounds } => {
                Some(index.column(*field).numbers(number).iter().any(|it| bounds.contains(it)))
            }
            Self::Words { fields, phrase } => {
                let document = document?;
                Some(fields.iter().any(|field| candidate.has_phrase(document, *field, phrase)))
            }
            Self::Near(at) => match (&probes[*at], document) {
                (probe, Some(document)) => Some(probe.distance(index.schema(), document).is_some()),
                (probe, None) => {
                    let may_be_near =
                        probe.lower_bound(index, number).is_some_and(|it| it <= probe.radius);
                    (!may_be_near).then_some(false)
                }
            },
        }
    }

    /// The estimated time of `seek` and `test` for one document that is not read.
    pub(super) fn cost_ns(&self, probes: &[Probe]) -> usize {
        CLAUSE_NS
            + match self {
                Self::All(all) | Self::Any(all) => all.iter().map(|it| it.cost_ns(probes)).sum(),
                Self::Not(filter) => filter.cost_ns(probes),
                Self::Tags { exact, .. } if self.has_postings() => exact.len() * LOOKUP_NS,
                Self::Tags { wildcards, .. } => LOOKUP_NS + wildcards.len() * CLAUSE_NS,
                Self::Near(at) => probes[*at].dimensions() / COMPONENTS_PER_NS,
                Self::Range { .. } | Self::Words { .. } => 0,
            }
    }

    fn has_postings(&self) -> bool {
        matches!(self, Self::Tags { exact, wildcards, .. }
            if wildcards.is_empty() && exact.len() <= SOUGHT_TAGS_MAX)
    }
}

/// Tests clauses until one has the result that decides for all.
fn test_until(clauses: &[Filter], candidate: &Candidate<'_>, decisive: bool) -> Option<bool> {
    let mut result = Some(!decisive);
    for clause in clauses {
        match clause.test(candidate) {
            Some(matches) if matches == decisive => return Some(decisive),
            Some(_) => {}
            None => result = None,
        }
    }
    result
}

impl<'a> Candidate<'a> {
    #[inline]
    pub(crate) fn new(
        (index, number): (&'a Index, Number),
        probes: &'a [Probe],
        document: Option<&'a Document<'a>>,
    ) -> Self {
        Self { index, number, probes, document, words: RefCell::default() }
    }

    fn has_phrase(&self, document: &Document<'_>, field: usize, phrase: &[Pattern]) -> bool {
        let (schema, mut words) = (self.index.schema(), self.words.borrow_mut());
        let values = words.entry(field).or_insert_with(|| {
            let strings = document.strings(&schema.fields[field]).into_iter().flatten();
            strings.map(|string| Words::of(&string, &schema.stop_words)).collect()
        });
        values.iter().any(|words| words.has_phrase(phrase))
    }
}
