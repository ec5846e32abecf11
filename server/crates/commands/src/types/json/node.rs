//! The values in a canonical document, found by skipping over its text. Nothing here validates it.

use std::ops::Range;

use velodrome_collections::steps::sort_by;

use super::meter::{Meter, TooMuchWork};
use crate::Failure;
use crate::json_text::{Offsets, Scan, short_string_len};
use crate::memos::ArraySpan;

/// Bytes that are skipped at once, and the same backwards.
const SKIPPED_BYTES_MAX: usize = 16 << 10;
const REVERSED_BYTES_MAX: usize = 1 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

/// A value in a document. Only its start is known, so a path never scans what follows its match.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Node<'a> {
    text: &'a [u8],
    start: usize,
    /// The length of the `"name":` before it, if it is a member.
    label_len: u32,
    depth: u8,
}

impl<'a> Node<'a> {
    pub(crate) fn root(text: &'a [u8]) -> Self {
        Self { text, start: 0, label_len: 0, depth: 0 }
    }

    /// The same value in a copy of the document that begins with it.
    pub(super) fn moved_to(self, text: &[u8]) -> Node<'_> {
        Node { depth: self.depth, ..Node::root(text) }
    }

    pub(crate) fn kind(self) -> Kind {
        match self.text[self.start] {
            b'n' => Kind::Null,
            b't' | b'f' => Kind::Boolean,
            b'"' => Kind::String,
            b'[' => Kind::Array,
            b'{' => Kind::Object,
            _ => Kind::Number,
        }
    }

    pub(super) fn is_container(self) -> bool {
        matches!(self.kind(), Kind::Array | Kind::Object)
    }

    /// The whole document.
    pub(super) fn text(self) -> &'a [u8] {
        self.text
    }

    pub(super) fn start(self) -> usize {
        self.start
    }

    /// How many arrays and objects enclose it.
    pub(super) fn depth(self) -> usize {
        self.depth.into()
    }

    /// The `"name":` of a member; empty for any other value.
    pub(super) fn label(self) -> &'a [u8] {
        &self.text[self.start - self.label_len as usize..self.start]
    }

    /// The name of a member, with its quotes.
    pub(super) fn name(self) -> &'a [u8] {
        &self.text[self.start - self.label_len as usize..self.start - 1]
    }

    pub(super) async fn range(self, meter: &mut Meter) -> Result<Range<usize>, TooMuchWork> {
        Ok(self.start..value_end(self.text, self.start, meter).await?)
    }

    /// Its canonical text.
    pub(crate) async fn bytes(self, meter: &mut Meter) -> Result<&'a [u8], TooMuchWork> {
        Ok(&self.text[self.start..value_end(self.text, self.start, meter).await?])
    }

    /// The elements of an array, or the members of an object.
    pub(super) fn children(self) -> Children<'a> {
        debug_assert!(self.is_container());
        Children { parent: self, at: self.start + 1, is_at_child: false }
    }

    /// The number of its children, and the offset of the bracket or brace that follows them.
    pub(super) async fn count(self, meter: &mut Meter) -> Result<(usize, usize), TooMuchWork> {
        let (first, mut commas) = (self.start + 1, 0);
        let count = |more: Offsets| {
            commas += more.len();
            None
        };
        let end = skip_children(self.text, first, count, meter).await?;
        Ok((commas + usize::from(end > first), end))
    }

    /// Its last child, found in one pass.
    pub(super) async fn last(self, meter: &mut Meter) -> Result<Option<Self>, TooMuchWork> {
        let mut children = self.children();
        let note_last = |commas: Offsets| {
            children.at = commas.last().unwrap_or(children.at);
            None
        };
        skip_children(self.text, self.start + 1, note_last, meter).await?;
        children.next(meter).await
    }

    /// The same for a memo.
    pub(super) async fn span(self, meter: &mut Meter) -> Result<ArraySpan, TooMuchWork> {
        self.count(meter).await.map(|(len, end)| ArraySpan { start: self.start, end, len })
    }

    /// Where the last element of a non-empty array starts, found from the array's `end`.
    pub(super) async fn last_start(
        self,
        end: usize,
        meter: &mut Meter,
    ) -> Result<usize, TooMuchWork> {
        let (mut at, mut depth, mut is_in_string) = (end, 0, false);
        loop {
            at -= 1;
            let backslashes =
                || self.text[..at].iter().rev().take_while(|it| **it == b'\\').count();
            match self.text[at] {
                b'"' if backslashes().is_multiple_of(2) => is_in_string = !is_in_string,
                _ if is_in_string => {}
                b'[' | b',' if depth == 0 => return Ok(at + 1),
                b'[' | b'{' => depth -= 1,
                b']' | b'}' => depth += 1,
                _ => {}
            }
            if (end - at).is_multiple_of(REVERSED_BYTES_MAX) {
                meter.advance(2 * REVERSED_BYTES_MAX).await?;
            }
        }
    }

    /// The member with this canonical name.
    pub(super) async fn member(
        self,
        name: &[u8],
        meter: &mut Meter,
    ) -> Result<Option<Self>, TooMuchWork> {
        // A name ends with its only unescaped quote, so it is the prefix of no other.
        let has_name = |start: usize| self.text[start..].starts_with(name);
        let mut members = self.children();
        if !has_name(members.at) {
            let find = |mut commas: Offsets| commas.find(|comma| has_name(comma + 1));
            members.at = skip_children(self.text, members.at, find, meter).await?;
        }
        members.next(meter).await
    }

    /// Its members, sorted by name.
    pub(super) async fn sorted_members(self, meter: &mut Meter) -> Result<Vec<Self>, Failure> {
        let (mut members, mut sorted) = (self.children(), Vec::new());
        while let Some(member) = members.next(meter).await? {
            meter.budget.check(2 * size_of_val(&sorted[..]))?;
            meter.reserve(&mut sorted, 1).await;
            sorted.push(member);
        }
        meter.count_sort(sorted.len()).await?;
        sort_by(&mut sorted, |one, other| one.name().cmp(other.name())).await;
        Ok(sorted)
    }
}

/// A cursor over the children of an array or an object.
#[derive(Debug)]
pub(super) struct Children<'a> {
    parent: Node<'a>,
    at: usize,
    /// `at` is the start of the last child returned, which has not been skipped yet.
    is_at_child: bool,
}

impl<'a> Children<'a> {
    #[inline]
    pub(super) async fn next(
        &mut self,
        meter: &mut Meter,
    ) -> Result<Option<Node<'a>>, TooMuchWork> {
        let (text, end) = (self.parent.text, self.end(meter).await?);
        let first = match text[end] {
            b']' | b'}' => return Ok(None),
            b',' => end + 1,
            _ => end,
        };
        let start = match self.parent.kind() {
            Kind::Object => value_end(text, first, meter).await? + 1,
            _ => first,
        };
        (self.at, self.is_at_child) = (start, true);
        let (label_len, depth) = ((start - first) as u32, self.parent.depth + 1);
        Ok(Some(Node { text, start, label_len, depth }))
    }

    /// Skips `count` children, and returns the next.
    pub(super) async fn nth(
        &mut self,
        count: usize,
        meter: &mut Meter,
    ) -> Result<Option<Node<'a>>, TooMuchWork> {
        if count > 0 {
            let text = self.parent.text;
            let is_first = !self.is_at_child && text[self.at] != b',';
            let mut skipped = count - usize::from(is_first);
            let find = |mut commas: Offsets| match skipped.checked_sub(commas.len()) {
                Some(left) => {
                    skipped = left;
                    None
                }
                None => commas.nth(skipped),
            };
            self.at = skip_children(text, self.at, find, meter).await?;
            self.is_at_child = false;
        }
        self.next(meter).await
    }

    /// Where the last child returned ends.
    #[inline]
    pub(super) async fn end(&mut self, meter: &mut Meter) -> Result<usize, TooMuchWork> {
        if std::mem::take(&mut self.is_at_child) {
            self.at = value_end(self.parent.text, self.at, meter).await?;
        }
        Ok(self.at)
    }

    /// Continues behind the last child returned, whose own cursor has reached its end.
    pub(super) fn resume_after(&mut self, inner: &Self) {
        (self.at, self.is_at_child) = (inner.at + 1, false);
    }
}

/// Takes the next token from canonical text: a punctuation mark, or a whole string, number or word.
pub(super) async fn take_token<'a>(
    text: &mut &'a [u8],
    meter: &mut Meter,
) -> Result<Option<&'a [u8]>, TooMuchWork> {
    let len = match text.first() {
        None => return Ok(None),
        Some(b'[' | b']' | b'{' | b'}' | b',' | b':') => meter.advance(1).await.map(|()| 1)?,
        Some(_) => value_end(text, 0, meter).await?,
    };
    Ok(text.split_off(..len))
}

#[inline]
async fn value_end(text: &[u8], start: usize, meter: &mut Meter) -> Result<usize, TooMuchWork> {
    let rest = &text[start..];
    let len = match text[start] {
        b'[' | b'{' => return Ok(skip_children(text, start + 1, |_| None, meter).await? + 1),
        b'"' if let Some(len) = short_string_len(rest) => len,
        b'"' => return skip(text, start, |scan| scan.skip_string(SKIPPED_BYTES_MAX), meter).await,
        _ => rest.iter().take_while(|it| !matches!(it, b',' | b']' | b'}')).count(),
    };
    meter.advance(len).await?;
    Ok(start + len)
}

/// Skips children up to the comma that `choose` picks, or else to the closing bracket. Returns its offset.
#[inline]
fn skip_children(
    text: &[u8],
    start: usize,
    mut choose: impl FnMut(Offsets) -> Option<usize>,
    meter: &mut Meter,
) -> impl Future<Output = Result<usize, TooMuchWork>> {
    skip(text, start, move |scan| scan.skip_children(SKIPPED_BYTES_MAX, &mut choose), meter)
}

/// Repeats a step of a scan until it ends with an offset.
#[inline]
async fn skip(
    text: &[u8],
    start: usize,
    mut step: impl FnMut(&mut Scan<'_>) -> Option<usize>,
    meter: &mut Meter,
) -> Result<usize, TooMuchWork> {
    let mut scan = Scan::new(text, start);
    loop {
        let before_ns = scan.progress_ns();
        let found = step(&mut scan);
        meter.advance(scan.progress_ns() - before_ns).await?;
        if let Some(offset) = found {
            return Ok(offset);
        }
    }
}
