//! The query string.
//!
//! ```text
//! query    union  |  union=>[KNN k @field $vector option…]attributes
//! union    clause… | clause… | …
//! clause   -clause  |  (union)  |  *  |  word  |  "phrase"  |  @field|field…:clause
//!          @field:{tag | tag…}  |  @field:[min max]  |  @field:[VECTOR_RANGE r $vector]attributes
//! attributes   nothing, or =>{$name: value; …}
//! ```
//!
//! A minus directly before a digit is the sign of a number, which is a word.
//!
//! This is the precedence of Redis's dialect 2. Dialect 1 binds `|`, `-` and field names differently,
//! so there a query that depends on it is refused, apart from `@field:two words`. And it has no `'phrase'`.

use std::ops::Bound;

use velodrome_commands::Failure;
use velodrome_protocol::resp::parse_f64;

use super::{Filter, Probe, SEARCH};
use crate::arguments::{self, quoted, unsupported};
use crate::limits::{QUERY_BYTES_MAX, QUERY_CLAUSES_MAX, QUERY_DEPTH_MAX, VECTOR_CLAUSES_MAX};
use crate::schema::{FieldKind, Schema};
use crate::text::{Pattern, Phrase, Words, is_in_word, lower_case, take_character};
use crate::vector::{self, Target};

const AMBIGUOUS: &str = "ERR dialects 1 and 2 read this query differently: add parentheses around \
                         each '-', '|' and field of words, or send DIALECT 2";
/// Punctuation that only separates words.
const SEPARATORS: &[u8] = b",./;!#^&+?`<>";
/// Options of approximate indexes, which cannot change an exact result.
const TUNING: [&str; 4] = ["EF_RUNTIME", "EPSILON", "HYBRID_POLICY", "BATCH_SIZE"];

pub(super) struct Parsed {
    pub(super) filter: Filter,
    pub(super) probes: Vec<Probe>,
    pub(super) nearest: Option<usize>,
}

/// A filter, or nothing if it has only stop words.
type Clause = Result<Option<Filter>, Failure>;

struct Parser<'a> {
    schema: &'a Schema,
    parameters: &'a [&'a [u8]],
    is_dialect_1: bool,
    len: usize,
    rest: &'a [u8],
    depth: usize,
    clauses: usize,
    /// The length of the parameters that were used as words or tags, each time again.
    expanded_len: usize,
    probes: Vec<Probe>,
}

pub(super) fn query(
    text: &[u8],
    schema: &Schema,
    parameters: &[&[u8]],
    dialect: usize,
) -> Result<Parsed, Failure> {
    let (is_dialect_1, len, (depth, clauses, expanded_len, probes)) =
        (dialect == 1, text.len(), Default::default());
    let mut parser = Parser {
        schema,
        parameters,
        is_dialect_1,
        len,
        rest: text,
        depth,
        clauses,
        expanded_len,
        probes,
    };
    parser.check_len()?;
    let filter = match text.trim_ascii() {
        b"" => {
            return Ok(Parsed { filter: Filter::Any(Vec::new()), probes: vec![], nearest: None });
        }
        _ => parser.union(None)?.unwrap_or(Filter::Any(Vec::new())),
    };
    let nearest = parser.accept("=>").then(|| parser.knn()).transpose()?;
    match parser.peek() {
        Some(_) => Err(parser.syntax_error()),
        None => Ok(Parsed { filter, probes: parser.probes, nearest }),
    }
}

impl<'a> Parser<'a> {
    /// `scope` has the fields that words are searched in, if the query names any.
    fn union(&mut self, scope: Option<&[usize]>) -> Clause {
        let (mut any, mut has_intersection, mut is_union) = (Vec::new(), false, false);
        loop {
            let (mut all, mut count) = (Vec::new(), 0);
            while count == 0 || !self.is_at_end_of_clauses() {
                self.skip_separators();
                let start = self.rest;
                all.extend(self.clause(scope)?);
                count += 1;
                self.check_reach(start)?;
            }
            has_intersection |= count > 1;
            any.extend(join(all, Filter::All));
            if !self.accept("|") {
                break;
            }
            is_union = true;
        }
        match self.is_dialect_1 && is_union && has_intersection {
            true => Err(AMBIGUOUS.into()),
            false => Ok(join(any, Filter::Any)),
        }
    }

    fn is_at_end_of_clauses(&mut self) -> bool {
        self.skip_separators();
        matches!(self.rest, [] | [b'|' | b')', ..] | [b'=', b'>', ..])
    }

    /// In dialect 1, a negation also covers the following clauses, and a field name the following
    /// words. `start` is where the last clause began.
    fn check_reach(&mut self, start: &[u8]) -> Result<(), Failure> {
        let clause = start[..start.len() - self.rest.len()].trim_ascii_end();
        self.skip_separators();
        let next = self.rest.strip_prefix(b"|").unwrap_or(self.rest).trim_ascii_start();
        let is_word = |byte: &u8| is_in_word(*byte) || b"\\\"'$*".contains(byte);
        let reaches_on = match clause {
            _ if matches!(self.rest, [] | [b')', ..] | [b'=', b'>', ..]) => false,
            [b'-', ..] => !starts_negative_number(clause),
            [b'@', .., b'}' | b']'] => false,
            [b'@', ..] => next.iter().find(|it| !b"(- ".contains(it)).is_some_and(is_word),
            _ => false,
        };
        if self.is_dialect_1 && reaches_on { Err(AMBIGUOUS.into()) } else { Ok(()) }
    }

    fn clause(&mut self, scope: Option<&[usize]>) -> Clause {
        let first = self.peek();
        if matches!(first, Some(b'-' | b'(' | b'@')) && !starts_negative_number(self.rest) {
            if self.depth == QUERY_DEPTH_MAX {
                return Err(format!("ERR a query has at most {QUERY_DEPTH_MAX} levels").into());
            }
            self.rest = &self.rest[1..];
            self.depth += 1;
            let clause = match first {
                Some(b'-') => self.clause(scope)?.map(|it| Filter::Not(it.into())),
                Some(b'(') => self.union(scope).and_then(|it| self.expect(")").map(|()| it))?,
                _ => self.on_field()?,
            };
            self.depth -= 1;
            return Ok(clause);
        }
        self.count_clauses(1)?;
        match self.rest {
            [b'~', ..] => Err(unsupported(SEARCH, "optional clauses (~)")),
            [b'%', ..] => Err(unsupported(SEARCH, "fuzzy words (%)")),
            [b'w', b'\'', ..] => Err(unsupported(SEARCH, "wildcard patterns (w'')")),
            rest if rest.starts_with(b"ismissing(") => Err(unsupported(SEARCH, "ismissing")),
            [b'"' | b'\'', ..] => self.phrase(scope),
            [b'*', rest @ ..] if scope.is_none() && !starts_word(rest) => {
                self.rest = rest;
                Ok(Some(Filter::All(Vec::new())))
            }
            _ => self.word(scope),
        }
    }

    /// What follows an `@`.
    fn on_field(&mut self) -> Clause {
        let mut fields = vec![self.field()?];
        while self.accept("|") {
            let field = self.field()?;
            fields.extend((!fields.contains(&field)).then_some(field));
        }
        if matches!(self.peek(), Some(b'<' | b'>' | b'=' | b'!')) {
            return Err(unsupported(SEARCH, "comparison operators: write @field:[min max]"));
        }
        self.expect(":")?;
        let is_text = |at: &usize| matches!(self.schema.fields[*at].kind, FieldKind::Text { .. });
        if fields.iter().all(is_text) && !matches!(self.peek(), Some(b'{' | b'[')) {
            return if self.is_dialect_1 {
                self.run_of_words(&fields)
            } else {
                self.clause(Some(&fields))
            };
        }
        self.count_clauses(1)?;
        let field = &self.schema.fields[fields[0]];
        let expected = match field.kind {
            _ if fields.len() > 1 => {
                return Err("ERR only TEXT fields can be searched together, for words".into());
            }
            FieldKind::Tag { is_case_sensitive, .. } if self.accept("{") => {
                return self.tags(fields[0], is_case_sensitive).map(Some);
            }
            FieldKind::Numeric if self.accept("[") => return self.range(fields[0]).map(Some),
            FieldKind::Vector { .. } if self.accept("[") && self.accept_keyword("VECTOR_RANGE") => {
                return self.vector_range(fields[0]).map(Some);
            }
            FieldKind::Tag { .. } => "{tag}",
            FieldKind::Numeric => "[min max]",
            FieldKind::Text { .. } => "word",
            FieldKind::Vector { .. } => "[VECTOR_RANGE radius $vector]",
        };
        let (name, kind) = (quoted(&field.name), field.kind.name());
        Err(format!("ERR Syntax error: '{name}' is a {kind} field, so write @{name}:{expected}")
            .into())
    }

    /// In dialect 1, a field name covers the plain words that follow it, unless one of the first two is
    /// a stop word.
    fn run_of_words(&mut self, fields: &[usize]) -> Clause {
        let (mut all, mut count, mut scope) = (Vec::new(), 0, Some(fields));
        while self.is_at_plain_word() {
            all.extend(self.clause(scope)?);
            count += 1;
            if count <= 2 && all.len() < count {
                scope = None;
            }
        }
        if count == 0 { self.clause(scope) } else { Ok(join(all, Filter::All)) }
    }

    fn is_at_plain_word(&mut self) -> bool {
        self.skip_separators();
        let mut rest = self.rest;
        while take_character(&mut rest, is_in_word).is_some() {}
        rest.len() < self.rest.len() && !rest.starts_with(b"*")
    }

    fn field(&mut self) -> Result<usize, Failure> {
        let offset = self.offset();
        let name = self.take_while(|byte| is_in_word(byte) || b".-$".contains(&byte));
        let unknown = || format!("ERR Unknown field at offset {offset} near {}", quoted(&name));
        Ok(self.schema.field(&name).ok_or_else(unknown)?)
    }

    fn word(&mut self, scope: Option<&[usize]>) -> Clause {
        let is_open_before = self.accept("*");
        let is_negative = starts_negative_number(self.rest) && self.accept("-");
        let mut text = match self.parameter()? {
            Some(value) => self.expand(value)?,
            None => self.take_while(is_in_word),
        };
        if text.is_empty() {
            return Err(self.syntax_error());
        }
        if let [b'.', b'0'..=b'9', ..] = self.rest
            && text.iter().all(u8::is_ascii_digit)
        {
            text.extend(self.take_while(|byte| byte == b'.' || byte.is_ascii_digit()));
        }
        if is_negative {
            text.insert(0, b'-');
        }
        let is_open_after = self.rest.starts_with(b"*") && self.accept("*");
        match self.rest {
            [b'-', rest @ ..] if starts_word(rest) => {
                return Err(
                    "ERR a hyphen within a word is ambiguous: write \"a-b\" for both words, \
                            a\\-b for one, or a -b for a negation"
                        .into(),
                );
            }
            // An apostrophe separates words, as it does in documents.
            [b'\'', rest @ ..] => self.rest = rest,
            _ => {}
        }
        let pattern = Pattern { text: lower_case(&text), is_open_before, is_open_after };
        let is_ignored = pattern.is_exact() && self.schema.stop_words.contains(&pattern.text);
        Ok((!is_ignored).then(|| self.words_in(scope, Phrase::of_pattern(&pattern))))
    }

    fn phrase(&mut self, scope: Option<&[usize]>) -> Clause {
        let words = Words::of(self.in_quotes()?, &self.schema.stop_words);
        self.count_clauses(words.iter().count())?;
        Ok(words.iter().next().map(|_| self.words_in(scope, Phrase::of_words(&words))))
    }

    fn words_in(&self, scope: Option<&[usize]>, phrase: Phrase) -> Filter {
        let is_text = |at: &usize| matches!(self.schema.fields[*at].kind, FieldKind::Text { .. });
        let all = || (0..self.schema.fields.len()).filter(is_text).collect();
        Filter::Words { fields: scope.map_or_else(all, <[usize]>::to_vec), phrase }
    }

    /// What follows a `{`.
    fn tags(&mut self, field: usize, is_case_sensitive: bool) -> Result<Filter, Failure> {
        let (mut exact, mut wildcards) = (Vec::new(), Vec::new());
        while exact.len() + wildcards.len() == 0 || self.accept("|") {
            let mut pattern = self.tag()?;
            if !is_case_sensitive {
                pattern.text = lower_case(&pattern.text);
            }
            if pattern.is_exact() { exact.push(pattern.text) } else { wildcards.push(pattern) }
        }
        self.count_clauses(wildcards.len())?;
        self.expect("}")?;
        exact.sort_unstable();
        exact.dedup();
        Ok(Filter::Tags { field, exact, wildcards })
    }

    fn tag(&mut self) -> Result<Pattern, Failure> {
        let is_open_before = self.accept("*");
        let mut text = Vec::new();
        match self.rest {
            [b'w', b'\'', ..] => return Err(unsupported(SEARCH, "wildcard patterns (w'')")),
            [b'"' | b'\'', ..] => {
                let mut rest = self.in_quotes()?;
                text.extend(std::iter::from_fn(|| take_character(&mut rest, |_| true)));
            }
            [b'$', ..] => text = self.value().and_then(|value| self.expand(value))?,
            // Spaces count only between words.
            _ => loop {
                text.extend(
                    self.take_while(|it| !it.is_ascii_whitespace() && !b"|{}*".contains(&it)),
                );
                if matches!(self.peek(), None | Some(b'|' | b'{' | b'}' | b'*')) {
                    break;
                }
                text.push(b' ');
            },
        }
        let is_open_after = self.accept("*");
        match self.peek() {
            Some(b'|' | b'}') if !text.is_empty() => {
                Ok(Pattern { text, is_open_before, is_open_after })
            }
            _ => Err(self.syntax_error()),
        }
    }

    /// What follows the `[` of a numeric range.
    fn range(&mut self, field: usize) -> Result<Filter, Failure> {
        let min = self.bound()?;
        self.accept(",");
        let is_single = self.peek() == Some(b']') && matches!(min, Bound::Included(_));
        let max = if is_single { min } else { self.bound()? };
        self.expect("]")?;
        Ok(Filter::Range { field, bounds: (min, max) })
    }

    fn bound(&mut self) -> Result<Bound<f64>, Failure> {
        let bound = if self.accept("(") { Bound::Excluded } else { Bound::Included };
        self.number().map(bound)
    }

    fn number(&mut self) -> Result<f64, Failure> {
        self.peek();
        let (start, is_negated) = (self.rest, self.rest.starts_with(b"-$"));
        if let [b'-' | b'+', b'$', ..] = self.rest {
            self.rest = &self.rest[1..];
        }
        let number = parse_f64(self.value()?).map(|it| if is_negated { -it } else { it });
        number.ok_or_else(|| {
            self.rest = start;
            format!("{}: expected a number", self.syntax_error()).into()
        })
    }

    /// What follows `VECTOR_RANGE`.
    fn vector_range(&mut self, field: usize) -> Result<Filter, Failure> {
        let radius = self.number()? as f32;
        if radius < 0.0 {
            return Err("ERR the radius of VECTOR_RANGE must not be negative".into());
        }
        let mut probe = self.probe(field, radius)?;
        self.expect("]")?;
        self.attributes(&mut probe)?;
        self.add_probe(probe).map(Filter::Near)
    }

    /// What follows the `=>` of a whole query. Returns `k`.
    fn knn(&mut self) -> Result<usize, Failure> {
        if self.peek() == Some(b'{') {
            return Err(unsupported(SEARCH, "attributes of words, such as $weight and $slop"));
        }
        if !(self.accept("[") && self.accept_keyword("KNN")) {
            return Err(self.syntax_error());
        }
        let nearest = arguments::count(self.value()?, "KNN")?;
        self.expect("@")?;
        let field = self.field()?;
        let mut probe = self.probe(field, f32::INFINITY)?;
        probe.name = Some([b"__", &self.schema.fields[field].name[..], b"_score"].concat());
        while !self.accept("]") {
            let option = self.literal()?;
            self.vector_option(option, &mut probe)?;
        }
        self.attributes(&mut probe)?;
        self.add_probe(probe).map(|_| nearest)
    }

    fn probe(&mut self, field: usize, radius: f32) -> Result<Probe, Failure> {
        let FieldKind::Vector { dimensions, metric, .. } = self.schema.fields[field].kind else {
            let name = quoted(&self.schema.fields[field].name);
            return Err(format!("ERR '{name}' is not a VECTOR field").into());
        };
        let blob = self.parameter()?.ok_or_else(|| self.syntax_error())?;
        let vector = vector::decode(blob, dimensions).ok_or_else(|| {
            let (len, expected) = (blob.len(), 4 * dimensions);
            format!(
                "ERR the query vector must have {dimensions} finite FLOAT32 components, which are \
                 {expected} bytes; it has {len} bytes"
            )
        })?;
        Ok(Probe { field, target: Target::new(vector, metric), radius, name: None })
    }

    fn attributes(&mut self, probe: &mut Probe) -> Result<(), Failure> {
        let start = self.rest;
        if !(self.accept("=>") && self.accept("{")) {
            self.rest = start;
            return Ok(());
        }
        while !self.accept("}") {
            self.expect("$")?;
            let option = self.literal()?;
            self.expect(":")?;
            self.vector_option(option, probe)?;
            self.accept(";");
        }
        Ok(())
    }

    fn vector_option(&mut self, option: &[u8], probe: &mut Probe) -> Result<(), Failure> {
        match &*quoted(option).to_ascii_uppercase() {
            "AS" | "YIELD_DISTANCE_AS" => {
                let name = self.value()?;
                probe.name = Some(self.expand(name)?);
            }
            option if TUNING.contains(&option) => _ = self.value()?,
            option => return Err(unsupported(SEARCH, &format!("the vector option {option}"))),
        }
        Ok(())
    }

    fn add_probe(&mut self, probe: Probe) -> Result<usize, Failure> {
        if self.probes.len() == VECTOR_CLAUSES_MAX {
            return Err(
                format!("ERR a query has at most {VECTOR_CLAUSES_MAX} vector clauses").into()
            );
        }
        if let Some(name) = &probe.name
            && (self.schema.field(name).is_some()
                || self.probes.iter().any(|it| it.name == probe.name))
        {
            let name = quoted(name);
            return Err(format!("ERR Property `{name}` already exists: rename the distance").into());
        }
        self.probes.push(probe);
        Ok(self.probes.len() - 1)
    }

    /// A parameter's value, or a literal.
    fn value(&mut self) -> Result<&'a [u8], Failure> {
        self.parameter()?.map_or_else(|| self.literal(), Ok)
    }

    /// A keyword, a name or a number.
    fn literal(&mut self) -> Result<&'a [u8], Failure> {
        self.peek();
        let len = self.rest.iter().take_while(|it| is_in_word(**it) || b"+-.".contains(it)).count();
        self.rest.split_off(..len).filter(|_| len > 0).ok_or_else(|| self.syntax_error())
    }

    /// The value of the parameter that comes next, if one does.
    fn parameter(&mut self) -> Result<Option<&'a [u8]>, Failure> {
        if !self.accept("$") {
            return Ok(None);
        }
        let name = self.take_while(is_in_word);
        let pair = self.parameters.as_chunks::<2>().0.iter().find(|pair| pair[0] == name);
        let missing = || format!("ERR No such parameter `{}`: add it to PARAMS", quoted(&name));
        Ok(Some(pair.ok_or_else(missing)?[1]))
    }

    /// Copies a parameter's value, which counts towards the length of the query.
    fn expand(&mut self, value: &[u8]) -> Result<Vec<u8>, Failure> {
        self.expanded_len += value.len();
        self.check_len().map(|()| value.to_vec())
    }

    /// The text up to the quote that matches the next byte, with its escapes. It is not empty.
    fn in_quotes(&mut self) -> Result<&'a [u8], Failure> {
        let (quote, inner) = (self.rest[0], &self.rest[1..]);
        let mut rest = inner;
        while take_character(&mut rest, |byte| byte != quote).is_some() {}
        if rest.is_empty() || rest.len() == inner.len() {
            return Err(self.syntax_error());
        }
        self.rest = &rest[1..];
        Ok(&inner[..inner.len() - rest.len()])
    }

    /// Consumes characters that are escaped or `is_plain`.
    fn take_while(&mut self, is_plain: impl Fn(u8) -> bool) -> Vec<u8> {
        std::iter::from_fn(|| take_character(&mut self.rest, &is_plain)).collect()
    }

    fn accept_keyword(&mut self, keyword: &str) -> bool {
        self.literal().is_ok_and(|word| word.eq_ignore_ascii_case(keyword.as_bytes()))
    }

    fn expect(&mut self, token: &str) -> Result<(), Failure> {
        if self.accept(token) { Ok(()) } else { Err(self.syntax_error()) }
    }

    fn accept(&mut self, token: &str) -> bool {
        self.peek();
        self.rest.strip_prefix(token.as_bytes()).map(|rest| self.rest = rest).is_some()
    }

    /// Skips white space, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        self.rest = self.rest.trim_ascii_start();
        self.rest.first().copied()
    }

    fn skip_separators(&mut self) {
        while self
            .peek()
            .is_some_and(|byte| SEPARATORS.contains(&byte) || self.is_dialect_1 && byte == b'\'')
        {
            self.rest = &self.rest[1..];
        }
    }

    fn count_clauses(&mut self, count: usize) -> Result<(), Failure> {
        self.clauses += count;
        match self.clauses {
            ..=QUERY_CLAUSES_MAX => Ok(()),
            _ => Err(format!("ERR a query has at most {QUERY_CLAUSES_MAX} clauses").into()),
        }
    }

    fn check_len(&self) -> Result<(), Failure> {
        match self.len.max(self.expanded_len) {
            ..=QUERY_BYTES_MAX => Ok(()),
            _ => Err(format!("ERR a query is limited to {} KiB", QUERY_BYTES_MAX >> 10).into()),
        }
    }

    fn offset(&self) -> usize {
        self.len - self.rest.len()
    }

    fn syntax_error(&self) -> Failure {
        let near = if self.rest.is_empty() { "the end".to_owned() } else { quoted(self.rest) };
        format!("ERR Syntax error at offset {} near {near}", self.offset()).into()
    }
}

fn starts_word(text: &[u8]) -> bool {
    text.first().is_some_and(|byte| is_in_word(*byte) || b"\\$".contains(byte))
}

fn join(mut clauses: Vec<Filter>, several: fn(Vec<Filter>) -> Filter) -> Option<Filter> {
    if clauses.len() > 1 { Some(several(clauses)) } else { clauses.pop() }
}

/// Whether a minus comes next that is a sign, and no negation.
fn starts_negative_number(text: &[u8]) -> bool {
    match text {
        [b'-', b'0'..=b'9', ..] => true,
        [b'-', b'i', b'n', b'f', rest @ ..] => !starts_word(rest),
        _ => false,
    }
}
