//! The parser of paths. It recurses only into filters and parentheses, whose nesting is limited.

use super::super::canonical::NOT_UTF8;
use super::super::number::Number;
use super::{Filter, Operand, Operator, Path, Segment, Selector};
use crate::Failure;
use crate::json_text::quote;
use crate::limits::{JSON_FILTER_DEPTH_MAX, JSON_PATH_BYTES_MAX};

/// What a name without quotes may contain beside letters and digits.
const NAME_MARKS: &[u8] = b"_-$:/+#%^`~";

const OPERATORS: [(&str, Operator); 7] = [
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    (">=", Operator::GreaterOrEqual),
    ("=~", Operator::Matches),
    ("<", Operator::Less),
    (">", Operator::Greater),
];

/// What was expected where a path is wrong.
type Parsed<T> = Result<T, &'static str>;

pub(super) fn segments(text: &[u8]) -> Result<Vec<Segment>, Failure> {
    if Path::is_root(text) {
        return Ok(Vec::new());
    }
    if text.len() > JSON_PATH_BYTES_MAX {
        return Err(format!("ERR the path is longer than {JSON_PATH_BYTES_MAX} bytes").into());
    }
    str::from_utf8(text).map_err(|_| NOT_UTF8)?;
    let rest = if Path::is_legacy(text) { text } else { &text[1..] };
    let mut parser = Parser { rest, depth: 0, absolute_operands: 0 };
    let expected = match parser.segments() {
        Ok(segments) if parser.rest.is_empty() && !segments.is_empty() => return Ok(segments),
        Ok(_) => "'.', '..' or '['; write a name with other characters as ['name']",
        Err(expected) => expected,
    };
    let at = text.len() - parser.rest.len();
    Err(format!("Error occurred at position {at}, expected {expected}").into())
}

struct Parser<'a> {
    rest: &'a [u8],
    depth: usize,
    absolute_operands: usize,
}

impl<'a> Parser<'a> {
    /// The first segment needs no dot.
    fn segments(&mut self) -> Parsed<Vec<Segment>> {
        let mut segments = Vec::new();
        loop {
            let descends = self.takes("..");
            let has_dot = descends || self.takes(".");
            let selectors = if self.takes("[") {
                self.selectors()?
            } else if (has_dot || segments.is_empty())
                && let Some(selector) = self.shorthand()
            {
                vec![selector]
            } else if has_dot {
                return Err("a name, '*' or '['; write a name with other characters as ['name']");
            } else {
                return Ok(segments);
            };
            segments.push(Segment { descends, selectors });
        }
    }

    fn shorthand(&mut self) -> Option<Selector> {
        if self.takes("*") {
            return Some(Selector::Wildcard);
        }
        let name = self.take_while(|it| it.is_ascii_alphanumeric() || NAME_MARKS.contains(it));
        (!name.is_empty()).then(|| Selector::Name([b"\"", name, b"\""].concat()))
    }

    /// What follows a `[`, up to and including the `]`.
    fn selectors(&mut self) -> Parsed<Vec<Selector>> {
        let first = if self.takes("*") {
            Selector::Wildcard
        } else if self.takes("?") {
            Selector::Filter(self.filter()?)
        } else if let Some(name) = self.string()? {
            Selector::Name(name)
        } else {
            match (self.index(), self.takes(":")) {
                (start, true) => self.slice(start)?,
                (Some(index), false) => Selector::Index(index),
                (None, false) => return Err("a quoted name, an index, a slice, '*' or '?'"),
            }
        };
        let mut selectors = vec![first];
        while matches!(selectors[0], Selector::Name(_) | Selector::Index(_)) && self.takes(",") {
            selectors.push(match selectors[0] {
                Selector::Name(_) => Selector::Name(self.string()?.ok_or("a quoted name")?),
                _ => Selector::Index(self.index().ok_or("an index")?),
            });
        }
        if self.takes("]") { Ok(selectors) } else { Err("']'") }
    }

    /// What follows the first colon of a slice.
    fn slice(&mut self, start: Option<i64>) -> Parsed<Selector> {
        let end = self.index().unwrap_or(i64::MAX);
        let step = if self.takes(":") { self.index().unwrap_or(1) } else { 1 };
        let step = usize::try_from(step).ok().filter(|step| *step > 0).ok_or("a positive step")?;
        Ok(Selector::Slice { start: start.unwrap_or(0), end, step })
    }

    fn filter(&mut self) -> Parsed<Filter> {
        if self.depth == JSON_FILTER_DEPTH_MAX {
            return Err("fewer nested filters and parentheses");
        }
        self.depth += 1;
        let (mut any, mut all) = (Vec::new(), Vec::new());
        loop {
            all.push(self.condition()?);
            if self.takes("&&") {
                continue;
            }
            any.push(joined(std::mem::take(&mut all), Filter::All));
            if !self.takes("||") {
                self.depth -= 1;
                return Ok(joined(any, Filter::Any));
            }
        }
    }

    fn condition(&mut self) -> Parsed<Filter> {
        if self.takes("(") {
            let filter = self.filter()?;
            return if self.takes(")") { Ok(filter) } else { Err("an operator or ')'") };
        }
        let left = self.operand()?;
        match OPERATORS.into_iter().find(|(text, _)| self.takes(text)) {
            Some((_, operator)) => Ok(Filter::Compare(left, operator, self.operand()?)),
            None => Ok(Filter::Exists(left)),
        }
    }

    fn operand(&mut self) -> Parsed<Operand> {
        if self.takes("@") {
            return Ok(Operand::Relative(self.segments()?));
        }
        if self.takes("$") {
            let id = self.absolute_operands;
            self.absolute_operands += 1;
            return Ok(Operand::Absolute { id, segments: self.segments()? });
        }
        if let Some(word) = ["true", "false", "null"].into_iter().find(|word| self.takes(word)) {
            return Ok(Operand::Literal(word.into()));
        }
        let literal = self.string()?.or_else(|| self.number());
        literal.map(Operand::Literal).ok_or("'@', '$', a string, a number, true, false or null")
    }

    /// A string in either kind of quotes, as a canonical string.
    fn string(&mut self) -> Parsed<Option<Vec<u8>>> {
        let Some(mark) = ["'", "\""].into_iter().find(|mark| self.takes(mark)) else {
            return Ok(None);
        };
        let (mark, mut characters) = (mark.as_bytes()[0], Vec::new());
        loop {
            characters.extend(self.take_while(|it| *it != mark && *it != b'\\'));
            match *self.rest {
                [] => return Err("a closing quote"),
                [b'\\', next, ref rest @ ..] if next == mark || next == b'\\' => {
                    characters.push(next);
                    self.rest = rest;
                }
                [b'\\', ..] => return Err("a quote or a backslash after a backslash"),
                [_, ref rest @ ..] => {
                    self.rest = rest;
                    let mut string = Vec::with_capacity(characters.len() + 2);
                    quote(&characters, &mut string);
                    return Ok(Some(string));
                }
            }
        }
    }

    /// A number without an exponent, as canonical text.
    fn number(&mut self) -> Option<Vec<u8>> {
        let start = self.rest;
        self.index()?;
        if let [b'.', b'0'..=b'9', ..] = self.rest {
            self.rest = &self.rest[1..];
            self.take_while(u8::is_ascii_digit);
        }
        let mut text = Vec::new();
        Number::parse(&start[..start.len() - self.rest.len()])?.write(&mut text);
        Some(text)
    }

    /// An integer without leading zeros. It saturates.
    fn index(&mut self) -> Option<i64> {
        self.take_while(|it| *it == b' ');
        if !matches!(self.rest, [b'-', b'0'..=b'9', ..] | [b'0'..=b'9', ..]) {
            return None;
        }
        let sign = if self.takes("-") { -1 } else { 1 };
        if self.takes("0") {
            return Some(0);
        }
        let append = |sum: i64, it: &u8| sum.saturating_mul(10).saturating_add((it - b'0').into());
        Some(sign * self.take_while(u8::is_ascii_digit).iter().fold(0, append))
    }

    /// Skips spaces, and then this token if it is next.
    fn takes(&mut self, token: &str) -> bool {
        self.take_while(|it| *it == b' ');
        self.rest.strip_prefix(token.as_bytes()).map(|rest| self.rest = rest).is_some()
    }

    fn take_while(&mut self, belongs: impl Fn(&u8) -> bool) -> &'a [u8] {
        let taken;
        (taken, self.rest) =
            self.rest.split_at(self.rest.iter().take_while(|it| belongs(it)).count());
        taken
    }
}

fn joined(filters: Vec<Filter>, join: fn(Vec<Filter>) -> Filter) -> Filter {
    <[Filter; 1]>::try_from(filters).map_or_else(join, |[only]| only)
}
