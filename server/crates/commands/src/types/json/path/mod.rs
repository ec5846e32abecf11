//! Paths, in Redis's dialect of JSONPath.
//!
//! A path that begins with `$` is answered with all its matches. Any other is a *legacy* path: `.`,
//! `.a.b` or `a[0]`. It selects in the same way, but commands reply with one value or an error.
//!
//! ```text
//! segment    .name  .*  [selectors], or one of them after `..`
//! selectors  *  |  'name', …  |  index, …  |  start:end:step  |  ?filter
//! filter     operand  |  operand == != < <= > >= =~ operand  |  (filter)  |  filter && || filter
//! operand    @segments  |  $segments  |  a string, a number, true, false or null
//! ```

mod automaton;
mod parse;
mod pattern;
mod select;

use super::meter::Meter;
use super::node::Node;
use crate::Failure;

/// A parsed path.
#[derive(Debug)]
pub(crate) struct Path {
    segments: Vec<Segment>,
}

#[derive(Debug)]
struct Segment {
    /// It applies to a value and to all its descendants.
    descends: bool,
    selectors: Vec<Selector>,
}

#[derive(Debug)]
enum Selector {
    /// A canonical string.
    Name(Vec<u8>),
    Index(i64),
    Slice {
        start: i64,
        end: i64,
        step: usize,
    },
    Wildcard,
    Filter(Filter),
}

#[derive(Debug)]
enum Filter {
    Any(Vec<Filter>),
    All(Vec<Filter>),
    Exists(Operand),
    /// Holds if any two values of the operands compare so; `!=` holds if no two are equal.
    Compare(Operand, Operator, Operand),
}

#[derive(Debug)]
enum Operand {
    /// Canonical text.
    Literal(Vec<u8>),
    /// From the value that is being tested.
    Relative(Vec<Segment>),
    /// From the root. `id` counts these operands within the path.
    Absolute { id: usize, segments: Vec<Segment> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Matches,
}

/// What a path names that may not exist yet.
#[derive(Debug)]
pub(super) enum Target {
    /// The member with this canonical name, of what the path selects.
    Member(Path, Vec<u8>),
    Element,
    /// The path can have several matches.
    Ambiguous,
}

impl Path {
    pub(crate) fn parse(text: &[u8]) -> Result<Self, Failure> {
        Ok(Self { segments: parse::segments(text)? })
    }

    pub(super) fn is_legacy(text: &[u8]) -> bool {
        !matches!(text, [b'$'] | [b'$', b'.' | b'[', ..])
    }

    pub(super) fn is_root(text: &[u8]) -> bool {
        matches!(text, b"$" | b".")
    }

    /// The matches, in the order of the selectors. They can repeat, and contain each other.
    pub(crate) async fn select<'a>(
        &self,
        document: &'a [u8],
        meter: &mut Meter,
    ) -> Result<Vec<Node<'a>>, Failure> {
        select::matches(&self.segments, Node::root(document), meter).await
    }

    pub(super) fn into_target(mut self) -> Target {
        let is_single = |it: &Segment| {
            !it.descends && matches!(it.selectors[..], [Selector::Name(_) | Selector::Index(_)])
        };
        if !self.segments.iter().all(is_single) {
            return Target::Ambiguous;
        }
        match self.segments.pop().and_then(|mut last| last.selectors.pop()) {
            Some(Selector::Name(name)) => Target::Member(self, name),
            _ => Target::Element,
        }
    }
}

/// The position that an index stands for among `len` elements. A negative one counts from the end,
/// and stops at the first element.
pub(super) fn position(index: i64, len: usize) -> usize {
    let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
    if index < 0 { len.saturating_sub(distance) } else { distance }
}
