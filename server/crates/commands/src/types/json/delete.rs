//! The writes that remove values or their contents: `JSON.DEL`, `JSON.FORGET` and `JSON.CLEAR`.

use std::ops::Range;

use velodrome_protocol::resp::Encoder;

use super::edits::{Edits, outermost};
use super::meter::Meter;
use super::node::Kind;
use super::path::Path;
use super::{NO_KEY, path_or_root, wrong_arity};
use crate::Failure;
use crate::types::{Outcome, Request};

/// Removing the root, or all its children, deletes the key.
pub(super) async fn delete(
    request: &Request<'_>,
    out: &mut Encoder<'_>,
    meter: &mut Meter,
) -> Result<Outcome, Failure> {
    let path = path_or_root(request.args);
    let Some(document) = request.value.filter(|_| !Path::is_root(path)) else {
        out.integer(request.value.is_some().into());
        return Ok(if request.value.is_some() { Outcome::Delete } else { Outcome::Unchanged });
    };
    let matches = outermost(Path::parse(path)?.select(document, meter).await?, meter).await?;
    out.integer(matches.len() as i64);
    // Neighbours go together, so that each comma is removed once.
    let (mut edits, mut neighbours) = (Edits::new(request), None::<Range<usize>>);
    for (node, range) in matches {
        meter.visit().await?;
        let mut start = range.start - node.label().len();
        match neighbours {
            Some(before) if before.end + 1 == start => start = before.start,
            Some(before) => edits.remove_children(document, before),
            None => {}
        }
        neighbours = Some(start..range.end);
    }
    match neighbours {
        Some(all) if all == (1..document.len() - 1) => return Ok(Outcome::Delete),
        Some(last) => edits.remove_children(document, last),
        None => {}
    }
    Ok(edits.into_outcome())
}

/// Empties arrays and objects, and sets numbers to 0. Replies with how many have changed.
pub(super) async fn clear(
    request: &Request<'_>,
    out: &mut Encoder<'_>,
    meter: &mut Meter,
) -> Result<Outcome, Failure> {
    if request.args.len() > 1 {
        return Err(wrong_arity(request));
    }
    let document = request.value.ok_or(NO_KEY)?;
    let matches = Path::parse(path_or_root(request.args))?.select(document, meter).await?;
    let (mut edits, mut cleared) = (Edits::new(request), 0);
    for (node, range) in outermost(matches, meter).await? {
        meter.visit().await?;
        match (node.kind(), &document[range.clone()]) {
            (_, b"[]" | b"{}" | b"0" | b"0.0" | b"-0.0") => continue,
            (Kind::Array | Kind::Object, _) => edits.remove(range.start + 1..range.end - 1),
            (Kind::Number, _) => edits.replace(range, b"0", meter).await?,
            _ => continue,
        }
        cleared += 1;
    }
    out.integer(cleared);
    Ok(edits.into_outcome())
}
