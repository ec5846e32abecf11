//! The condition that a query puts on documents.

use std::ops::{Bound, RangeBounds};

use super::Probe;
use crate::index::{Index, Number};
use crate::limits::{
    CLAUSE_NS, COMPONENTS_PER_NS, INDEXED_TEST_NS_MAX, LOOKUP_NS, SOUGHT_TAGS_MAX,
};
use crate::text::{Pattern, Phrase};
use crate::work::Work;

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
        phrase: Phrase,
    },
    /// The document is within the radius of the probe with this number.
    Near(usize),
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

    /// Whether a document's indexed values match. `None` if only a [`Reading`](super::Reading) can tell,
    /// or if there are too many of them for one step.
    pub(crate) fn test(
        &self,
        (index, number): (&Index, Number),
        probes: &[Probe],
        work: &mut Work,
    ) -> Option<bool> {
        match self {
            _ if work.ns() > INDEXED_TEST_NS_MAX => None,
            Self::All(clauses) | Self::Any(clauses) => {
                let decisive = matches!(self, Self::Any(_));
                let mut result = Some(!decisive);
                for clause in clauses {
                    match clause.test((index, number), probes, work) {
                        Some(matches) if matches == decisive => return Some(decisive),
                        Some(_) => {}
                        None => result = None,
                    }
                }
                result
            }
            Self::Not(filter) => filter.test((index, number), probes, work).map(|matches| !matches),
            Self::Tags { field, exact, wildcards } => {
                for tag in index.column(*field).tags(number) {
                    let ns = CLAUSE_NS + wildcards.len() * (CLAUSE_NS + tag.len());
                    if work.ns() + ns > INDEXED_TEST_NS_MAX {
                        return None;
                    }
                    work.add(ns);
                    if has_tag(exact, tag) || wildcards.iter().any(|pattern| pattern.matches(tag)) {
                        return Some(true);
                    }
                }
                Some(false)
            }
            Self::Range { field, bounds } => {
                let numbers = index.column(*field).numbers(number);
                work.add(numbers.len());
                Some(numbers.iter().any(|it| bounds.contains(it)))
            }
            Self::Words { .. } => None,
            Self::Near(at) => {
                let may_be_near = probes[*at]
                    .lower_bound(index, number)
                    .is_some_and(|it| it <= probes[*at].radius);
                (!may_be_near).then_some(false)
            }
        }
    }

    /// The estimated time of `seek` and `test` for one document that is not read.
    pub(super) fn cost_ns(&self, probes: &[Probe]) -> usize {
        CLAUSE_NS
            + match self {
                Self::All(all) | Self::Any(all) => all.iter().map(|it| it.cost_ns(probes)).sum(),
                Self::Not(filter) => filter.cost_ns(probes),
                Self::Tags { exact, .. } if self.has_postings() => 2 * exact.len() * LOOKUP_NS,
                Self::Tags { .. } => LOOKUP_NS,
                Self::Near(at) => probes[*at].dimensions() / COMPONENTS_PER_NS,
                Self::Range { .. } | Self::Words { .. } => 0,
            }
    }

    /// Whether a [`Reading`](super::Reading) may split a document's text into words.
    pub(crate) fn has_words(&self) -> bool {
        match self {
            Self::All(all) | Self::Any(all) => all.iter().any(Self::has_words),
            Self::Not(filter) => filter.has_words(),
            Self::Words { .. } => true,
            Self::Tags { .. } | Self::Range { .. } | Self::Near(_) => false,
        }
    }

    fn has_postings(&self) -> bool {
        matches!(self, Self::Tags { exact, wildcards, .. }
            if wildcards.is_empty() && exact.len() <= SOUGHT_TAGS_MAX)
    }
}

pub(super) fn has_tag(sorted: &[Vec<u8>], tag: &[u8]) -> bool {
    sorted.binary_search_by(|it| it[..].cmp(tag)).is_ok()
}
