//! The reply to `FT.SEARCH`, merged from the shards' parts.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use velodrome_collections::steps;
use velodrome_protocol::resp::{Elements, Encoded, Encoder};

use crate::limits::{CLAUSE_NS, LOOKUP_NS};
use crate::query::{AFTER, Query};
use crate::work::Work;

/// The most that the reply adds to the key and the fields of a hit.
const HIT_BYTES_MAX: usize = 96;

/// A hit as `part.rs` has written it. Hits compare as their results are ordered.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Hit<'a> {
    rank: &'a [u8],
    key: &'a [u8],
    order: &'a [u8],
    fields: &'a [u8],
}

/// Writes the reply to a query. It pauses if that is long.
pub async fn write_results(query: &Query, parts: &[impl AsRef<[u8]>], out: &mut Encoder<'_>) {
    let mut parts: Vec<_> = parts.iter().map(|part| Encoded(part.as_ref()).elements()).collect();
    let matches: i64 = parts.iter_mut().filter_map(Iterator::next).map(Encoded::integer).sum();
    let mut hits = best_of(parts, query.kept()).await;
    let total = if query.nearest.is_some() { hits.len() as i64 } else { matches };
    if query.nearest.is_some() && query.order.is_some() {
        steps::sort_by(&mut hits, |one, other| (one.order, one).cmp(&(other.order, other))).await;
    }
    let page = &hits[query.offset.min(hits.len())..(query.offset + query.limit).min(hits.len())];
    let has_fields = query.content.is_some();
    let mut len = 0;
    steps::for_each(page.len(), page.iter(), |hit| {
        len += HIT_BYTES_MAX + hit.key.len() + hit.fields.len()
    })
    .await;
    out.bytes().reserve(len + 2 * HIT_BYTES_MAX);
    let work = &mut Work::default();
    if !out.is_resp3() {
        out.array(1 + page.len() * (1 + usize::from(has_fields)));
        out.integer(total);
        for hit in page {
            out.bulk(hit.key);
            work.copy(hit.fields, out.bytes()).await;
            work.spend(CLAUSE_NS + hit.key.len()).await;
        }
        return;
    }
    out.map(5);
    out.field("attributes").array(0);
    out.field("format").simple("STRING");
    out.field("results").array(page.len());
    for hit in page {
        out.map(2 + usize::from(has_fields));
        out.field("id").bulk(hit.key);
        if has_fields {
            work.copy(hit.fields, out.field("extra_attributes").bytes()).await;
        }
        out.field("values").array(0);
        work.spend(LOOKUP_NS + hit.key.len()).await;
    }
    out.field("total_results").integer(total);
    out.field("warning").array(0);
}

/// The options to append for the second scan of a late page, given the parts of the first.
pub async fn page_options(query: &Query, parts: &[impl AsRef<[u8]>]) -> Vec<Vec<u8>> {
    let mut parts: Vec<_> = parts.iter().map(|part| Encoded(part.as_ref()).elements()).collect();
    parts.iter_mut().for_each(|part| _ = part.next());
    let mut options = vec!["LIMIT".into(), "0".into(), query.limit.to_string().into()];
    if let Some(last) = best_of(parts, query.offset).await.last() {
        options.extend([AFTER.as_bytes(), last.rank, last.key].map(Vec::from));
    }
    options
}

/// The best `count` hits of parts that are each in order.
async fn best_of(mut parts: Vec<Elements<'_>>, count: usize) -> Vec<Hit<'_>> {
    let len = count.min(parts.iter().map(|part| part.count / 4).sum());
    let heads = (0..parts.len()).filter_map(|at| Some(Reverse((next_hit(&mut parts[at])?, at))));
    let mut heads: BinaryHeap<_> = heads.collect();
    let merged = std::iter::from_fn(|| {
        let Reverse((hit, at)) = heads.pop()?;
        heads.extend(next_hit(&mut parts[at]).map(|next| Reverse((next, at))));
        Some(hit)
    });
    // A key that was deleted and written again during the scan can be there twice.
    let (mut keys, mut hits) = (BTreeSet::new(), Vec::with_capacity(len));
    let distinct = merged.filter(|hit| keys.insert(hit.key));
    steps::for_each(len, distinct.take(len), |hit| hits.push(hit)).await;
    steps::for_each(len, keys.into_iter(), drop).await;
    hits
}

fn next_hit<'a>(part: &mut Elements<'a>) -> Option<Hit<'a>> {
    let mut next = || part.next().map(Encoded::bulk);
    Some(Hit { rank: next()?, key: next()?, order: next()?, fields: next()? })
}
