//! Equality and order of values.

use std::cmp::Ordering;

use super::meter::Meter;
use super::node::{Children, Kind, Node};
use super::number::Number;
use super::string::unquote;
use crate::Failure;

/// Entering two containers, or advancing in them.
const LEVEL_NS: usize = 50;
/// Parsing a number.
const PARSE_NS: usize = 50;

/// Whether `3` equals `3.0`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Numbers {
    ByValue,
    ByTypeAndValue,
}

/// The children of two containers that are still to be compared.
enum Pairs<'a> {
    Elements(Children<'a>, Children<'a>),
    Members(Vec<Node<'a>>, Vec<Node<'a>>),
}

/// Whether two values are equal. The order of members does not matter.
pub(super) async fn equal<'a>(
    mut one: Node<'a>,
    mut other: Node<'a>,
    numbers: Numbers,
    meter: &mut Meter,
) -> Result<bool, Failure> {
    let mut open = Vec::new();
    loop {
        match one.kind() {
            kind if kind != other.kind() => return Ok(false),
            Kind::Array => open.push(Pairs::Elements(one.children(), other.children())),
            Kind::Object => {
                let ones = one.sorted_members(meter).await?;
                open.push(Pairs::Members(ones, other.sorted_members(meter).await?));
            }
            kind => {
                let (one, other) = (one.bytes(meter).await?, other.bytes(meter).await?);
                let is_integer = |text: &[u8]| !text.iter().any(|it| matches!(it, b'.' | b'e'));
                // An integer has one spelling.
                let must_parse = kind == Kind::Number && !(is_integer(one) && is_integer(other));
                if must_parse {
                    meter.advance(2 * PARSE_NS).await?;
                }
                let is_equal = match (must_parse, numbers) {
                    (true, Numbers::ByValue) => Number::of(one).compare(Number::of(other)).is_eq(),
                    (true, Numbers::ByTypeAndValue) => Number::of(one) == Number::of(other),
                    _ => one == other,
                };
                if !is_equal {
                    return Ok(false);
                }
            }
        }
        (one, other) = loop {
            if !open.is_empty() {
                meter.advance(LEVEL_NS).await?;
            }
            let pair = match open.last_mut() {
                None => return Ok(true),
                Some(Pairs::Members(ones, others)) => (ones.pop(), others.pop()),
                Some(Pairs::Elements(ones, others)) => {
                    (ones.next(meter).await?, others.next(meter).await?)
                }
            };
            match pair {
                (None, None) => open.pop(),
                (Some(one), Some(other)) if one.label() == other.label() => break (one, other),
                _ => return Ok(false),
            };
        };
    }
}

/// The order of two values; `None` unless they are scalars of the same kind.
pub(super) async fn order(
    one: Node<'_>,
    other: Node<'_>,
    meter: &mut Meter,
) -> Result<Option<Ordering>, Failure> {
    let kind = one.kind();
    if kind != other.kind() || one.is_container() {
        return Ok(None);
    }
    let (one, other) = (one.bytes(meter).await?, other.bytes(meter).await?);
    Ok(Some(match kind {
        Kind::Number => {
            meter.advance(2 * PARSE_NS).await?;
            Number::of(one).compare(Number::of(other))
        }
        Kind::String => unquote(one, meter).await?.cmp(&unquote(other, meter).await?),
        // `false` precedes `true` as text too.
        _ => one.cmp(other),
    }))
}
