//! Where a matching document stands among the results.

use super::{Order, Property, Query};
use crate::document::Document;
use crate::schema::FieldKind;
use crate::text;
use crate::work::Work;

/// The bytes by which `KNN` and `SORTBY` compare a document.
#[derive(Debug)]
pub(crate) struct Ranking {
    pub(crate) rank: Vec<u8>,
    pub(crate) distance: f32,
    /// With `KNN`, the rank by `SORTBY` among the k nearest.
    pub(crate) order: Vec<u8>,
}

impl Ranking {
    /// That of every document, unless the query [ranks](Query::ranks).
    pub(crate) const EQUAL: Self =
        Self { rank: Vec::new(), distance: f32::INFINITY, order: Vec::new() };

    /// `None` if `KNN` finds no vector. `number` is the value of a numeric `SORTBY`, if the index has it.
    pub(crate) async fn of(
        query: &Query,
        document: &Document<'_>,
        number: Option<f64>,
        work: &mut Work,
    ) -> Option<Self> {
        let order = match query.order {
            Some(order) => sort_key(query, order, document, number, work).await,
            None => Vec::new(),
        };
        let Some(probe) = query.knn() else { return Some(Self { rank: order, ..Self::EQUAL }) };
        let distance = probe.distance(&query.schema, document, work).await?;
        Some(Self { rank: comparable(distance.into()).into(), distance, order })
    }
}

/// A document without the value is last in both directions.
async fn sort_key(
    query: &Query,
    Order { by, is_descending }: Order,
    document: &Document<'_>,
    mut number: Option<f64>,
    work: &mut Work,
) -> Vec<u8> {
    const MISSING: u8 = 1;
    let mut key = vec![0];
    match by {
        Property::Distance(at) => {
            let distance = query.probes[at].distance(&query.schema, document, work).await;
            let Some(distance) = distance else { return vec![MISSING] };
            key.extend(comparable(distance.into()));
        }
        Property::Field(at) if matches!(query.schema.fields[at].kind, FieldKind::Numeric) => {
            if number.is_none() {
                let numbers = document.numbers(&query.schema.fields[at], work).await;
                number = numbers.unwrap_or_default().first().copied();
            }
            let Some(number) = number else { return vec![MISSING] };
            key.extend(comparable(number));
        }
        Property::Field(at) => {
            let field = &query.schema.fields[at];
            let strings = document.strings(field, work).await.unwrap_or_default();
            let Some(first) = strings.into_iter().next() else { return vec![MISSING] };
            text::append(&first, field.sorts_in_lower_case(), &mut key, work).await;
        }
    }
    if is_descending {
        key[1..].iter_mut().for_each(|byte| *byte = !*byte);
        // This puts a text after those that begin with it.
        key.extend([0xff, 0xff]);
    }
    key
}

/// Bytes that compare as numbers do.
fn comparable(number: f64) -> [u8; 8] {
    // The addition turns -0 into 0.
    let bits = (number + 0.0).to_bits();
    (if bits >> 63 == 1 { !bits } else { bits | 1 << 63 }).to_be_bytes()
}
