//! Words and tags: how they are split, compared and matched.

use memchr::memmem;
use velodrome_collections::steps::complete;

use crate::limits::{CLAUSE_NS, SPLIT_BYTE_NS, SPLIT_BYTES, STEP_NS};
use crate::work::Work;

/// Redis's default stop words, in ascending order.
const ENGLISH: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it",
    "no", "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these",
    "they", "this", "to", "was", "will", "with",
];

/// Words that neither documents nor queries count.
#[derive(Debug, Default)]
pub(crate) enum StopWords {
    #[default]
    English,
    /// In lower case and in ascending order.
    Custom(Vec<Vec<u8>>),
}

impl StopWords {
    pub(crate) fn custom(words: &[&[u8]]) -> Self {
        let mut words: Vec<_> = words.iter().map(|word| lower_case(word)).collect();
        words.sort_unstable();
        words.dedup();
        Self::Custom(words)
    }

    pub(crate) fn contains(&self, word: &[u8]) -> bool {
        match self {
            Self::English => ENGLISH.binary_search_by(|it| it.as_bytes().cmp(word)).is_ok(),
            Self::Custom(words) => words.binary_search_by(|it| it[..].cmp(word)).is_ok(),
        }
    }
}

/// A word or a tag in a query, with `*` before or after it.
#[derive(Debug)]
pub(crate) struct Pattern {
    pub(crate) text: Vec<u8>,
    pub(crate) is_open_before: bool,
    pub(crate) is_open_after: bool,
}

impl Pattern {
    pub(crate) fn is_exact(&self) -> bool {
        !self.is_open_before && !self.is_open_after
    }

    pub(crate) fn matches(&self, word: &[u8]) -> bool {
        match (self.is_open_before, self.is_open_after) {
            (false, false) => word == self.text,
            (false, true) => word.starts_with(&self.text),
            (true, false) => word.ends_with(&self.text),
            (true, true) => memmem::find(word, &self.text).is_some(),
        }
    }
}

/// Lower case by Unicode's rules, or by ASCII's where the text is not UTF-8.
pub(crate) fn lower_case(text: &[u8]) -> Vec<u8> {
    let mut lower = Vec::with_capacity(text.len());
    pieces(text).for_each(|piece| push_lower_case(piece, &mut lower));
    lower
}

/// Appends a text in steps, as it is or as [`lower_case`] returns it.
pub(crate) async fn append(text: &[u8], in_lower_case: bool, out: &mut Vec<u8>, work: &mut Work) {
    out.reserve_exact(text.len());
    for piece in pieces(text) {
        if in_lower_case {
            push_lower_case(piece, out)
        } else {
            out.extend_from_slice(piece)
        }
        work.spend(piece.len() * SPLIT_BYTE_NS).await;
    }
}

/// Cuts a long text between characters.
fn pieces(mut text: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let mut len = text.len().min(SPLIT_BYTES);
        len += text[len..].iter().take(3).take_while(|byte| *byte & 0xc0 == 0x80).count();
        text.split_off(..len).filter(|piece| !piece.is_empty())
    })
}

fn push_lower_case(piece: &[u8], out: &mut Vec<u8>) {
    match str::from_utf8(piece) {
        // `str::to_lowercase` has a final sigma, so a prefix would differ from its word.
        Ok(text) if !text.is_ascii() => {
            out.extend(text.chars().flat_map(char::to_lowercase).collect::<String>().as_bytes());
        }
        _ => out.extend(piece.iter().map(u8::to_ascii_lowercase)),
    }
}

/// Whether a byte belongs to a word without being escaped.
pub(crate) fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Removes the first character of a text, and returns it if it is escaped or `is_plain`. A
/// backslash before a letter is an ordinary character.
pub(crate) fn take_character(text: &mut &[u8], is_plain: impl Fn(u8) -> bool) -> Option<u8> {
    let (byte, rest) = match **text {
        [b'\\', byte, ref rest @ ..] if !byte.is_ascii_alphanumeric() => (byte, rest),
        [byte, ref rest @ ..] if byte == b'\\' || is_plain(byte) => (byte, rest),
        _ => return None,
    };
    *text = rest;
    Some(byte)
}

/// The words of texts in lower case, without stop words. There is a zero byte around each word, and
/// two between texts, so a phrase or a wildcard is a substring.
#[derive(Debug, Default)]
pub(crate) struct Words(Vec<u8>);

impl Words {
    pub(crate) fn of(text: &[u8], stop_words: &StopWords) -> Self {
        let mut words = Self::default();
        complete(words.add(text, stop_words, &mut Work::default()));
        words
    }

    pub(crate) async fn add(&mut self, text: &[u8], stop_words: &StopWords, work: &mut Work) {
        self.0.reserve(text.len() + 2);
        self.0.push(0);
        let (mut start, mut previous) = (self.0.len(), 0);
        for piece in pieces(text) {
            for byte in lower_case(piece) {
                let is_escaped = previous == b'\\' && !byte.is_ascii_alphanumeric();
                previous = if is_escaped { 0 } else { byte };
                if is_escaped {
                    self.0.pop();
                }
                if is_escaped || byte == b'\\' || is_in_word(byte) {
                    self.0.push(byte);
                } else {
                    start = self.end_word(start, stop_words);
                }
            }
            work.spend(CLAUSE_NS + piece.len() * SPLIT_BYTE_NS).await;
        }
        self.end_word(start, stop_words);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.0.split(|byte| *byte == 0).filter(|word| !word.is_empty())
    }

    pub(crate) async fn contain(&self, phrase: &Phrase, work: &mut Work) -> bool {
        for start in (0..self.0.len()).step_by(STEP_NS) {
            let window =
                &self.0[start..self.0.len().min(start + STEP_NS + phrase.0.needle().len())];
            work.spend(CLAUSE_NS + window.len()).await;
            if phrase.0.find(window).is_some() {
                return true;
            }
        }
        false
    }

    /// Ends the word that has begun at `start`. Returns where the next begins.
    fn end_word(&mut self, start: usize, stop_words: &StopWords) -> usize {
        match self.0.len() == start || stop_words.contains(&self.0[start..]) {
            true => self.0.truncate(start),
            false => self.0.push(0),
        }
        self.0.len()
    }
}

/// What a clause looks for in [`Words`].
#[derive(Debug)]
pub(crate) struct Phrase(Box<memmem::Finder<'static>>);

impl Phrase {
    /// These words in a row.
    pub(crate) fn of_words(words: &Words) -> Self {
        Self(memmem::Finder::new(&words.0).into_owned().into())
    }

    pub(crate) fn of_pattern(pattern: &Pattern) -> Self {
        let end = |is_open| if is_open { &[][..] } else { &[0] };
        Self::of_words(&Words(
            [end(pattern.is_open_before), &pattern.text, end(pattern.is_open_after)].concat(),
        ))
    }
}

/// The tags in a value, empty ones too. Without a separator the value is one tag, and is not trimmed.
pub(crate) fn tags(value: &[u8], separator: Option<u8>) -> impl Iterator<Item = &[u8]> {
    let ends = separator.into_iter().flat_map(|separator| memchr::memchr_iter(separator, value));
    ends.chain([value.len()]).scan(0, move |start, end| {
        let tag = &value[std::mem::replace(start, end + 1)..end];
        Some(if separator.is_some() { tag.trim_ascii() } else { tag })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn punctuation_splits_words_unless_it_is_escaped() {
        assert!(ENGLISH.is_sorted());
        let text = "The ÜBER-cache_1 of a\\.b,\nC:\\dir\\";
        let expected = ["über", "cache_1", "a.b", "c", "\\dir\\"].map(str::as_bytes);
        assert!(Words::of(text.as_bytes(), &StopWords::English).iter().eq(expected));
        assert!(Words::of(b"the Cat", &StopWords::custom(&[b"CAT"])).iter().eq([b"the"]));
    }

    #[test]
    fn characters_and_escapes_may_span_two_pieces() {
        for len in SPLIT_BYTES - 6..SPLIT_BYTES {
            let text = format!("{}Ü\\.Ü b", "A".repeat(len));
            let words = Words::of(text.as_bytes(), &StopWords::English);
            assert!(words.iter().eq([format!("{}ü.ü", "a".repeat(len)).as_bytes(), b"b"]));
        }
    }

    #[test]
    fn tags_are_trimmed_only_between_separators() {
        assert!(tags(b" a b ,, c,", Some(b',')).eq([&b"a b"[..], b"", b"c", b""]));
        assert!(tags(b" a, b", None).eq([b" a, b"]));
    }
}
