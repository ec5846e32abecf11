//! Tests a filter on a document itself, with pauses.

use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::pin::Pin;

use super::Query;
use super::filter::{Filter, has_tag};
use crate::document::Document;
use crate::limits::{CLAUSE_NS, LOOKUP_NS};
use crate::schema::FieldKind;
use crate::text::Words;
use crate::work::Work;

/// A query's test of one document.
pub(crate) struct Reading<'a> {
    query: &'a Query,
    document: &'a Document<'a>,
    /// By field, once a clause has needed them.
    values: BTreeMap<usize, FieldValues>,
    work: &'a mut Work,
}

/// Only those of the field's kind are filled in.
#[derive(Default)]
struct FieldValues {
    tags: Vec<Box<[u8]>>,
    numbers: Vec<f64>,
    words: Words,
}

impl<'a> Reading<'a> {
    /// Whether the document matches.
    pub(crate) async fn test(
        query: &'a Query,
        document: &'a Document<'a>,
        work: &'a mut Work,
    ) -> bool {
        Self { query, document, values: BTreeMap::new(), work }.passes(&query.filter).await
    }

    async fn passes(&mut self, filter: &Filter) -> bool {
        self.work.spend(LOOKUP_NS).await;
        match filter {
            Filter::All(clauses) | Filter::Any(clauses) => {
                let decisive = matches!(filter, Filter::Any(_));
                for clause in clauses {
                    if self.passes_inner(clause).await == decisive {
                        return decisive;
                    }
                }
                !decisive
            }
            Filter::Not(filter) => !self.passes_inner(filter).await,
            Filter::Tags { field, exact, wildcards } => {
                self.load(*field).await;
                for tag in &self.values[field].tags {
                    let mut is_match = has_tag(exact, tag);
                    for pattern in wildcards {
                        is_match |= pattern.matches(tag);
                        self.work.spend(CLAUSE_NS + tag.len()).await;
                    }
                    self.work.spend(CLAUSE_NS).await;
                    if is_match {
                        return true;
                    }
                }
                false
            }
            Filter::Range { field, bounds } => {
                self.load(*field).await;
                let numbers = &self.values[field].numbers;
                self.work.spend(numbers.len()).await;
                numbers.iter().any(|it| bounds.contains(it))
            }
            Filter::Words { fields, phrase } => {
                for field in fields {
                    self.load(*field).await;
                    if self.values[field].words.contain(phrase, self.work).await {
                        return true;
                    }
                }
                false
            }
            Filter::Near(at) => {
                let probe = &self.query.probes[*at];
                probe.distance(&self.query.schema, self.document, self.work).await.is_some()
            }
        }
    }

    fn passes_inner<'f>(
        &'f mut self,
        filter: &'f Filter,
    ) -> Pin<Box<dyn Future<Output = bool> + Send + 'f>> {
        Box::pin(self.passes(filter))
    }

    async fn load(&mut self, at: usize) {
        self.work.add(CLAUSE_NS);
        if self.values.contains_key(&at) {
            return;
        }
        let (schema, document) = (&self.query.schema, self.document);
        let (field, values) = (&schema.fields[at], self.values.entry(at).or_default());
        match field.kind {
            FieldKind::Tag { .. } => {
                values.tags = document.tags(field, self.work).await.unwrap_or_default().into_vec()
            }
            FieldKind::Numeric => {
                values.numbers =
                    document.numbers(field, self.work).await.unwrap_or_default().into_vec();
            }
            FieldKind::Text { .. } => {
                for text in document.strings(field, self.work).await.unwrap_or_default() {
                    values.words.add(&text, &schema.stop_words, self.work).await;
                }
            }
            FieldKind::Vector { .. } => unreachable!("a probe reads its own field"),
        }
    }
}
