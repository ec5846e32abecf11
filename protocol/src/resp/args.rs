//! Zero-copy request arguments, which borrow from the connection's receive buffer. Only quoted and
//! escaped arguments of inline requests are copied, into the [`ArgBuf`].

const UNESCAPED_BIT: u32 = 1 << 31;
const STATIC_BIT: u32 = 1 << 30;

/// Static text that a span can point into: the names of the internal memcached commands.
const STATIC_TEXT: &[u8] = b"mcgets\nmcget\nmcsetmctouchmccountmcdeletemcflushmcstatsmcselfmcauth";

/// The position of one argument.
///
/// ```text
/// start: bit 31      set: the bytes are in ArgBuf's unescaped text,
///        bit 30      or, if this is set too, in STATIC_TEXT
///        the rest    offset
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Span {
    /// The offset of the first byte, combined with the flag bits.
    pub start: u32,
    /// Length in bytes.
    pub len: u32,
}

impl Span {
    /// A span within the request's bytes.
    #[must_use]
    pub const fn of_request(start: usize, len: usize) -> Self {
        debug_assert!(start < UNESCAPED_BIT as usize && len < UNESCAPED_BIT as usize);
        Self { start: start as u32, len: len as u32 }
    }

    pub(super) const fn of_unescaped(start: usize, len: usize) -> Self {
        Self { start: start as u32 | UNESCAPED_BIT, len: len as u32 }
    }

    /// The span of `word` within `STATIC_TEXT`, which must contain it.
    pub(crate) const fn of_static(word: &[u8]) -> Self {
        let mut start = 0;
        loop {
            let (mut at, found) = (0, STATIC_TEXT.split_at(start).1);
            while at < word.len() && found[at] == word[at] {
                at += 1;
            }
            if at == word.len() {
                let start = start as u32 | UNESCAPED_BIT | STATIC_BIT;
                return Self { start, len: word.len() as u32 };
            }
            start += 1;
        }
    }
}

/// The spans of parsed requests, and the text of unescaped arguments.
///
/// A shard uses one buffer for all its connections.
/// [`RequestParser::next`](super::RequestParser::next) appends to it, and the shard clears it after
/// executing the parsed requests. To locate each request of a batch, the caller records
/// [`ArgBuf::len`] before and after parsing it.
#[derive(Debug, Default)]
pub struct ArgBuf {
    pub(super) spans: Vec<Span>,
    pub(super) unescaped: Vec<u8>,
}

/// The span capacity that [`ArgBuf::clear`] retains.
const SPANS_KEPT_MAX: usize = 16 * 1024;
/// The capacity for unescaped text that [`ArgBuf::clear`] retains.
const UNESCAPED_KEPT_MAX_BYTES: usize = 64 * 1024;

impl ArgBuf {
    /// An empty buffer.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The number of spans.
    #[must_use]
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Whether there are no spans.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// All spans, as arguments of the request at the start of `bytes`.
    #[must_use]
    pub fn args<'a>(&'a self, bytes: &'a [u8]) -> Args<'a> {
        self.args_in(bytes, 0..self.spans.len())
    }

    /// The spans of `range`, as arguments of the request at the start of `bytes`.
    ///
    /// # Panics
    /// If `range` is not within `0..len()`.
    #[inline]
    #[must_use]
    pub fn args_in<'a>(&'a self, bytes: &'a [u8], range: std::ops::Range<usize>) -> Args<'a> {
        Args { bytes, unescaped: &self.unescaped, spans: &self.spans[range] }
    }

    /// Appends an argument by its span.
    #[inline]
    pub(crate) fn push(&mut self, span: Span) {
        self.spans.push(span);
    }

    /// Appends a copy of an argument that does not appear verbatim in the request.
    #[inline]
    pub(crate) fn push_text(&mut self, text: &[u8]) {
        self.spans.push(Span::of_unescaped(self.unescaped.len(), text.len()));
        self.unescaped.extend_from_slice(text);
    }

    /// A checkpoint for [`ArgBuf::truncate`].
    #[inline]
    pub(crate) fn mark(&self) -> (usize, usize) {
        (self.spans.len(), self.unescaped.len())
    }

    /// Removes the arguments that were added since the mark.
    pub(crate) fn truncate(&mut self, (spans, unescaped): (usize, usize)) {
        self.spans.truncate(spans);
        self.unescaped.truncate(unescaped);
    }

    /// Clears the buffer, and releases the excess capacity left by an unusually large request.
    pub fn clear(&mut self) {
        self.spans.clear();
        self.unescaped.clear();
        if self.spans.capacity() > SPANS_KEPT_MAX {
            self.spans.shrink_to(SPANS_KEPT_MAX);
        }
        if self.unescaped.capacity() > UNESCAPED_KEPT_MAX_BYTES {
            self.unescaped.shrink_to(UNESCAPED_KEPT_MAX_BYTES);
        }
    }
}

/// A view of a request's arguments, or of a subrange.
#[derive(Clone, Copy)]
pub struct Args<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) unescaped: &'a [u8],
    pub(super) spans: &'a [Span],
}

impl<'a> Args<'a> {
    /// An upper bound for the length of all arguments together, without a pass over them.
    #[inline]
    #[must_use]
    pub fn total_len_max(&self) -> usize {
        self.bytes.len() + self.unescaped.len()
    }

    /// A view of `spans` over a request's `bytes` that needed no unescaping.
    #[must_use]
    pub const fn new(bytes: &'a [u8], spans: &'a [Span]) -> Self {
        Self { bytes, unescaped: &[], spans }
    }

    /// Number of arguments.
    #[inline]
    #[must_use]
    pub const fn len(&self) -> usize {
        self.spans.len()
    }

    /// Whether there are no arguments.
    #[inline]
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The argument at `index`.
    ///
    /// # Panics
    /// If `index` is out of bounds, or the view was built over bytes other than those parsed.
    #[inline]
    #[must_use]
    pub fn get(&self, index: usize) -> &'a [u8] {
        self.resolve(self.spans[index])
    }

    /// The argument at `index`, or `None` if it is out of bounds.
    #[inline]
    #[must_use]
    pub fn try_get(&self, index: usize) -> Option<&'a [u8]> {
        self.spans.get(index).map(|&span| self.resolve(span))
    }

    /// The arguments in order.
    #[inline]
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone + use<'a> {
        let args = *self;
        args.spans.iter().map(move |&span| args.resolve(span))
    }

    /// The arguments from index `from` on, which may be none.
    #[must_use]
    pub fn slice(&self, from: usize) -> Self {
        Self { spans: self.spans.get(from..).unwrap_or(&[]), ..*self }
    }

    /// The arguments of `range`.
    ///
    /// # Panics
    /// If `range` is not within `0..len()`.
    #[must_use]
    pub fn range(&self, range: std::ops::Range<usize>) -> Self {
        Self { spans: &self.spans[range], ..*self }
    }

    /// Appends the arguments to `bytes` and their new positions to `spans`. If all are in the
    /// request buffer, they are copied in one block, including the framing between them.
    #[inline]
    pub fn append_to(&self, bytes: &mut Vec<u8>, spans: &mut Vec<Span>) {
        let (Some(first), Some(last)) = (self.spans.first(), self.spans.last()) else { return };
        let (from, to) = (first.start as usize, last.start as usize + last.len as usize);
        let base = bytes.len();
        if self.spans.iter().any(|span| span.start & UNESCAPED_BIT != 0) {
            for arg in self.iter() {
                spans.push(Span::of_request(bytes.len(), arg.len()));
                bytes.extend_from_slice(arg);
            }
            return;
        }
        bytes.extend_from_slice(&self.bytes[from..to]);
        let moved =
            |span: &Span| Span::of_request(span.start as usize - from + base, span.len as usize);
        spans.extend(self.spans.iter().map(moved));
    }

    /// Appends the positions of the arguments in `bytes` to `spans`. Returns false, and appends
    /// nothing, unless they were all parsed from there.
    pub(super) fn append_spans_within(&self, bytes: &[u8], spans: &mut Vec<Span>) -> bool {
        let base = self.bytes.as_ptr().addr().wrapping_sub(bytes.as_ptr().addr());
        let is_within = bytes.len() < UNESCAPED_BIT as usize
            && base <= bytes.len()
            && self.bytes.len() <= bytes.len() - base
            && self.spans.iter().fold(0, |all, span| all | span.start) & UNESCAPED_BIT == 0;
        if is_within {
            let moved = |span: &Span| Span { start: span.start + base as u32, ..*span };
            spans.extend(self.spans.iter().map(moved));
        }
        is_within
    }

    /// The length of each argument.
    #[inline]
    pub fn lens(&self) -> impl Iterator<Item = usize> + use<'a> {
        self.spans.iter().map(|span| span.len as usize)
    }

    #[inline(always)]
    fn resolve(&self, span: Span) -> &'a [u8] {
        let (bytes, start) = match span.start {
            start if start & UNESCAPED_BIT == 0 => (self.bytes, start),
            start if start & STATIC_BIT == 0 => (self.unescaped, start ^ UNESCAPED_BIT),
            start => (STATIC_TEXT, start ^ (UNESCAPED_BIT | STATIC_BIT)),
        };
        &bytes[start as usize..start as usize + span.len as usize]
    }
}

impl PartialEq for Args<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl Eq for Args<'_> {}

impl std::fmt::Debug for Args<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter().map(String::from_utf8_lossy)).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn args_can_be_indexed_sliced_and_compared() {
        let bytes = b"abcdef";
        let spans = [Span::of_request(0, 1), Span::of_request(1, 2), Span::of_request(3, 0)];
        let args = Args::new(bytes, &spans);
        assert_eq!(args.iter().collect::<Vec<_>>(), [&b"a"[..], b"bc", b""]);
        assert_eq!(args.slice(1).get(0), b"bc");
        assert!(args.slice(9).is_empty());
        assert_eq!(args.try_get(3), None);
        assert_eq!(args.range(1..2), args.range(1..2));
        assert_ne!(args.range(1..2), args.range(0..1));
    }

    #[test]
    fn append_to_preserves_arguments() {
        let unescaped = Span::of_unescaped(1, 2);
        for third in [Span::of_request(6, 3), Span::of_request(6, 0), unescaped] {
            let spans = [Span::of_request(2, 1), Span::of_request(4, 2), third];
            let args = Args { bytes: b"..a.bc.def", unescaped: b"xyz", spans: &spans };
            let (mut bytes, mut copied_spans) = (b"before".to_vec(), vec![unescaped]);
            args.append_to(&mut bytes, &mut copied_spans);
            assert_eq!(Args::new(&bytes, &copied_spans[1..]), args);
            args.slice(3).append_to(&mut bytes, &mut copied_spans);
            assert_eq!(copied_spans.len(), 4, "an empty view appends nothing");
        }
    }

    #[test]
    fn static_spans_resolve_without_a_buffer() {
        let spans = ["mcget", "gets", "mcauth"].map(|word| Span::of_static(word.as_bytes()));
        let args = Args::new(b"", &spans);
        assert_eq!(args.iter().collect::<Vec<_>>(), [&b"mcget"[..], b"gets", b"mcauth"]);
    }

    #[test]
    fn clear_releases_excess_capacity() {
        let mut buf = ArgBuf::new();
        buf.spans.resize(SPANS_KEPT_MAX * 4, Span::of_request(0, 0));
        buf.clear();
        assert!(buf.is_empty() && buf.spans.capacity() <= SPANS_KEPT_MAX * 2);
    }
}
