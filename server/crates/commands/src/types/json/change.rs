//! Changes that depend on a value, such as an increment or an append, and their application to
//! matches that repeat or contain each other.

use std::ops::Range;

use velodrome_collections::steps::{for_each, sort_by};
use velodrome_engine::Splices;

use super::canonical::Canonical;
use super::edits::Edits;
use super::merge::merge;
use super::meter::Meter;
use super::node::{Kind, Node};
use super::number::Number;
use super::path::position;
use super::string::unquote;
use crate::Failure;
use crate::memos::ArraySpan;

#[derive(Debug)]
pub(super) enum Change {
    Toggle,
    Add(Number),
    Multiply(Number),
    /// Appends a canonical string.
    AppendText(Vec<u8>),
    /// Inserts the elements of an array before an index, or at the end.
    Insert {
        index: Option<i64>,
        elements: Canonical,
        count: usize,
    },
    Pop {
        index: i64,
    },
    Trim {
        start: i64,
        stop: i64,
    },
    Merge(Canonical),
}

/// What a change reports about one match.
#[derive(Debug)]
pub(super) enum Report {
    /// It does not apply to this kind of value.
    Skipped,
    Nothing,
    Boolean(bool),
    Len(usize),
    Number(Number),
    Removed(Vec<u8>),
}

/// A copy of a match in which the matches inside it are being changed.
struct Draft<'a> {
    node: Node<'a>,
    /// Its indexes among the matches.
    repeats: &'a [usize],
    text: Vec<u8>,
    /// The part of the original that is still to be copied.
    rest: Range<usize>,
}

impl Change {
    /// Changes the matches of a kind, or all of them, and returns a report for each match.
    ///
    /// The result is that of changing one after another, inner ones first. Splices must not overlap,
    /// so a match that repeats or contains others is changed in a copy, which then replaces it.
    pub(super) async fn apply_to_all(
        &self,
        matches: &[Node<'_>],
        kind: Option<Kind>,
        edits: &mut Edits,
        meter: &mut Meter,
    ) -> Result<Vec<Report>, Failure> {
        meter.count_changes(matches.len()).await?;
        edits.expect(matches.len(), 0);
        let (mut reports, mut order) =
            (Vec::with_capacity(matches.len()), Vec::with_capacity(matches.len()));
        for_each(matches.len(), 0..matches.len(), |index| {
            reports.push(Report::Skipped);
            order.extend(kind.is_none_or(|kind| matches[index].kind() == kind).then_some(index));
        })
        .await;
        let start = |index: &usize| matches[*index].start();
        sort_by(&mut order, |one, other| start(one).cmp(&start(other))).await;

        let (mut drafts, mut rest) = (Vec::<Draft<'_>>::new(), &order[..]);
        while let Some(first) = rest.first() {
            let node = matches[*first];
            let count = rest.iter().take_while(|it| start(it) == node.start()).count();
            let repeats = rest.split_off(..count).expect("they were counted");
            let next = rest.first().map(|next| matches[*next]);
            let may_contain_next = next.is_some_and(|next| next.depth() > node.depth());
            if drafts.is_empty() && repeats.len() == 1 && !may_contain_next {
                reports[*first] = self.apply(node, edits, meter).await?;
                continue;
            }
            drafts.push(Draft { node, repeats, text: Vec::new(), rest: node.range(meter).await? });
            let next_start = next.map_or(usize::MAX, Node::start);
            while let Some(draft) = drafts.pop_if(|draft| draft.rest.end <= next_start) {
                let (original, range) = (draft.node.text(), draft.node.start()..draft.rest.end);
                let text = self.finish(draft, &mut reports, edits, meter).await?;
                let Some(outer) = drafts.last_mut() else {
                    edits.put_back(range, &text);
                    break;
                };
                meter.copy(&original[outer.rest.start..range.start], &mut outer.text).await;
                meter.copy(&text, &mut outer.text).await;
                outer.rest.start = range.end;
            }
        }
        Ok(reports)
    }

    /// Completes a draft, and changes it once for each of its repeats.
    async fn finish(
        &self,
        Draft { node, repeats, mut text, rest }: Draft<'_>,
        reports: &mut [Report],
        edits: &mut Edits,
        meter: &mut Meter,
    ) -> Result<Vec<u8>, Failure> {
        meter.copy(&node.text()[rest], &mut text).await;
        for index in repeats {
            let of_document = edits.swap(Splices::default());
            reports[*index] = self.apply(node.moved_to(&text), edits, meter).await?;
            if let Report::Removed(removed) = &reports[*index] {
                meter.budget.charge(removed.len())?;
            }
            edits.swap(of_document).as_list().apply(&mut text);
            meter.advance(text.len()).await?;
        }
        Ok(text)
    }

    async fn apply(
        &self,
        node: Node<'_>,
        edits: &mut Edits,
        meter: &mut Meter,
    ) -> Result<Report, Failure> {
        match *self {
            Self::Toggle => {
                let range = node.range(meter).await?;
                let is_set = node.text()[range.start] == b'f';
                edits.replace(range, if is_set { b"true" } else { b"false" }, meter).await?;
                Ok(Report::Boolean(is_set))
            }
            Self::Add(operand) | Self::Multiply(operand) => {
                let range = node.range(meter).await?;
                let result = self.calculate(Number::of(&node.text()[range.clone()]), operand)?;
                let mut text = Vec::new();
                result.write(&mut text);
                edits.replace(range, &text, meter).await?;
                Ok(Report::Number(result))
            }
            Self::AppendText(ref suffix) => {
                let old = node.bytes(meter).await?;
                edits
                    .insert(node.start() + old.len() - 1, &[&suffix[1..suffix.len() - 1]], meter)
                    .await?;
                let old_len = unquote(old, meter).await?.len();
                Ok(Report::Len(old_len + unquote(suffix, meter).await?.len()))
            }
            Self::Insert { index, ref elements, count } => {
                elements.check_depth(node.depth())?;
                let len = insert(node, index, &elements.text, edits, meter).await?;
                if let Some(array) = &mut edits.array {
                    // They lose their brackets, and may need a comma.
                    array.end += elements.text.len() - 2 + usize::from(len > 0);
                    array.len += count;
                }
                Ok(Report::Len(len + count))
            }
            Self::Pop { index } => pop(node, index, edits, meter).await,
            Self::Trim { start, stop } => trim(node, start, stop, edits, meter).await,
            Self::Merge(ref patch) => {
                patch.check_depth(node.depth())?;
                merge(node, patch.root(), edits, meter).await?;
                Ok(Report::Nothing)
            }
        }
    }

    fn calculate(&self, value: Number, operand: Number) -> Result<Number, &'static str> {
        let adds = matches!(self, Self::Add(_));
        if let (Some(value), Some(operand)) = (value.as_i64(), operand.as_i64()) {
            let result = if adds { value.checked_add(operand) } else { value.checked_mul(operand) };
            return result.map(|it| Number::Integer(it.into())).ok_or("ERR numeric overflow");
        }
        let (value, operand) = (value.as_f64(), operand.as_f64());
        Number::double(if adds { value + operand } else { value * operand })
            .ok_or("ERR result is not a number")
    }
}

async fn span_of(array: Node<'_>, edits: &Edits, meter: &mut Meter) -> Result<ArraySpan, Failure> {
    Ok(match edits.array {
        Some(known) => known,
        None => array.span(meter).await?,
    })
}

/// Inserts the elements of a non-empty array. Returns the length that `array` had.
async fn insert(
    array: Node<'_>,
    index: Option<i64>,
    elements: &[u8],
    edits: &mut Edits,
    meter: &mut Meter,
) -> Result<usize, Failure> {
    let ArraySpan { len, end, .. } = span_of(array, edits, meter).await?;
    let elements = &elements[1..elements.len() - 1];
    let next = match index {
        Some(index) if index.unsigned_abs() > len as u64 => {
            return Err("ERR index out of bounds".into());
        }
        Some(index) => array.children().nth(position(index, len), meter).await?,
        None => None,
    };
    match next {
        Some(next) => edits.insert(next.start(), &[elements, b","], meter).await?,
        None if len == 0 => edits.insert(end, &[elements], meter).await?,
        None => edits.insert(end, &[b",", elements], meter).await?,
    }
    Ok(len)
}

async fn pop(
    array: Node<'_>,
    index: i64,
    edits: &mut Edits,
    meter: &mut Meter,
) -> Result<Report, Failure> {
    let ArraySpan { len, end, .. } = span_of(array, edits, meter).await?;
    let range = match position(index, len) {
        _ if len == 0 => return Ok(Report::Nothing),
        at if at >= len - 1 => array.last_start(end, meter).await?..end,
        at => array.children().nth(at, meter).await?.expect("it was counted").range(meter).await?,
    };
    let mut removed = Vec::new();
    meter.copy(&array.text()[range.clone()], &mut removed).await;
    if let Some(array) = &mut edits.array {
        (array.end, array.len) = (end - range.len() - usize::from(len > 1), len - 1);
    }
    edits.remove_children(array.text(), range);
    Ok(Report::Removed(removed))
}

async fn trim(
    array: Node<'_>,
    start: i64,
    stop: i64,
    edits: &mut Edits,
    meter: &mut Meter,
) -> Result<Report, Failure> {
    let (len, end) = array.count(meter).await?;
    let kept = position(start, len)..position(stop, len).saturating_add(1).min(len);
    let (mut elements, mut kept_text) = (array.children(), end..end);
    if !kept.is_empty() {
        let first = elements.nth(kept.start, meter).await?.expect("it was counted");
        if let Some(between) = kept.len().checked_sub(2) {
            elements.nth(between, meter).await?;
        }
        kept_text = first.start()..elements.end(meter).await?;
    }
    edits.remove(array.start() + 1..kept_text.start);
    edits.remove(kept_text.end..end);
    Ok(Report::Len(kept.len()))
}
