//! Compiles a regular expression into a nondeterministic automaton, by Thompson's construction.
//!
//! A state leads to the next one unless it says otherwise, and the position after the last accepts.
//! Jumps are relative, so a repetition can duplicate its body. Named classes, word boundaries and
//! `(?i)` know only ASCII.

use std::sync::Arc;

use regex_syntax::ast::{
    self, AssertionKind, Ast, ClassAsciiKind, ClassPerlKind, ClassSet, ClassSetBinaryOpKind,
    ClassSetItem, Flag, RepetitionKind, RepetitionRange,
};
use regex_syntax::hir::{ClassUnicode, ClassUnicodeRange};

use crate::Failure;
use crate::limits::JSON_REGEX_STATES_MAX;

const TOO_LARGE: &str = "ERR unsupported regular expression: it is too large; repeat less";
const NO_UNICODE: &str = "ERR unsupported regular expression: list the characters of \\p{...}";

#[derive(Clone, Debug)]
pub(super) enum State {
    /// Reads one character in these sorted ranges.
    Read(Arc<[ClassUnicodeRange]>),
    /// The start of the subject.
    Start,
    /// A condition on the characters before and after the position.
    Assert(fn(Option<char>, Option<char>) -> bool),
    Jump(isize),
    /// Leads both to the next state and to this one.
    Fork(isize),
}

#[derive(Clone, Copy, Default)]
struct Flags {
    ignores_case: bool,
    is_multi_line: bool,
    is_crlf: bool,
    dot_matches_all: bool,
}

pub(super) fn compile(ast: &Ast) -> Result<Vec<State>, Failure> {
    Flags::default().states(ast)
}

impl Flags {
    fn states(&mut self, ast: &Ast) -> Result<Vec<State>, Failure> {
        let class = match ast {
            Ast::Empty(_) => return Ok(Vec::new()),
            Ast::Flags(it) => {
                *self = self.with(&it.flags);
                return Ok(Vec::new());
            }
            Ast::Group(it) => return it.flags().map_or(*self, |it| self.with(it)).states(&it.ast),
            Ast::Assertion(it) => return Ok(vec![self.assertion(&it.kind)]),
            Ast::Repetition(it) => return self.repetition(&it.ast, &it.op.kind),
            Ast::Concat(it) => {
                return it.asts.iter().try_fold(Vec::new(), |all, it| join(all, self.states(it)?));
            }
            Ast::Alternation(it) => return self.alternation(&it.asts),
            Ast::Literal(it) => self.class([ClassUnicodeRange::new(it.c, it.c)], false),
            Ast::Dot(_) if self.dot_matches_all => self.class([], true),
            Ast::Dot(_) => self.class(pairs(if self.is_crlf { "\n\n\r\r" } else { "\n\n" }), true),
            Ast::ClassPerl(it) => self.perl_class(it),
            Ast::ClassBracketed(it) => self.class(self.set(&it.kind)?.iter().copied(), it.negated),
            Ast::ClassUnicode(_) => return Err(NO_UNICODE.into()),
        };
        Ok(vec![State::Read(class.ranges().into())])
    }

    fn with(self, flags: &ast::Flags) -> Self {
        let state = |flag, old| flags.flag_state(flag).unwrap_or(old);
        Self {
            ignores_case: state(Flag::CaseInsensitive, self.ignores_case),
            is_multi_line: state(Flag::MultiLine, self.is_multi_line),
            is_crlf: state(Flag::CRLF, self.is_crlf),
            dot_matches_all: state(Flag::DotMatchesNewLine, self.dot_matches_all),
        }
    }

    fn assertion(self, kind: &AssertionKind) -> State {
        use AssertionKind::*;
        State::Assert(match kind {
            StartLine if self.is_multi_line && self.is_crlf => {
                |a, b| matches!(a, None | Some('\n' | '\r')) && (a, b) != (Some('\r'), Some('\n'))
            }
            EndLine if self.is_multi_line && self.is_crlf => {
                |a, b| matches!(b, None | Some('\n' | '\r')) && (a, b) != (Some('\r'), Some('\n'))
            }
            StartLine if self.is_multi_line => |a, _| matches!(a, None | Some('\n')),
            EndLine if self.is_multi_line => |_, b| matches!(b, None | Some('\n')),
            StartLine | StartText => return State::Start,
            EndLine | EndText => |_, b| b.is_none(),
            WordBoundary => |a, b| is_word(a) != is_word(b),
            NotWordBoundary => |a, b| is_word(a) == is_word(b),
            WordBoundaryStart | WordBoundaryStartAngle => |a, b| !is_word(a) && is_word(b),
            WordBoundaryEnd | WordBoundaryEndAngle => |a, b| is_word(a) && !is_word(b),
            WordBoundaryStartHalf => |a, _| !is_word(a),
            WordBoundaryEndHalf => |_, b| !is_word(b),
        })
    }

    fn repetition(&mut self, body: &Ast, kind: &RepetitionKind) -> Result<Vec<State>, Failure> {
        let (min, max) = match *kind {
            RepetitionKind::ZeroOrOne => (0, Some(1)),
            RepetitionKind::ZeroOrMore => (0, None),
            RepetitionKind::OneOrMore => (1, None),
            RepetitionKind::Range(RepetitionRange::Exactly(count)) => (count, Some(count)),
            RepetitionKind::Range(RepetitionRange::AtLeast(min)) => (min, None),
            RepetitionKind::Range(RepetitionRange::Bounded(min, max)) => (min, Some(max)),
        };
        // Every round below adds a state, so the limit of states also limits the rounds.
        let body = if max == Some(0) { Vec::new() } else { self.states(body)? };
        if body.is_empty() {
            return Ok(body);
        }
        let (len, mut all) = (body.len() as isize, Vec::new());
        for round in 0..max.unwrap_or(min.max(1)) {
            if round >= min {
                let rounds_left = max.map_or(1, |max| max - round) as isize;
                all.push(State::Fork(rounds_left * (len + 1) + isize::from(max.is_none())));
            }
            all = join(all, body.iter().cloned())?;
        }
        join(all, max.is_none().then_some(State::Fork(-len)))
    }

    fn alternation(&mut self, branches: &[Ast]) -> Result<Vec<State>, Failure> {
        let (mut all, mut jumps) = (Vec::new(), Vec::new());
        for branch in branches {
            let states = self.states(branch)?;
            if jumps.len() + 1 < branches.len() {
                all.push(State::Fork(states.len() as isize + 2));
                jumps.push(all.len() + states.len());
                all = join(all, states.into_iter().chain([State::Jump(0)]))?;
            } else {
                all = join(all, states)?;
            }
        }
        jumps.into_iter().for_each(|at| all[at] = State::Jump((all.len() - at) as isize));
        Ok(all)
    }

    fn set(self, set: &ClassSet) -> Result<ClassUnicode, Failure> {
        let operation = match set {
            ClassSet::Item(item) => return self.item(item),
            ClassSet::BinaryOp(operation) => operation,
        };
        let (mut left, right) = (self.set(&operation.lhs)?, self.set(&operation.rhs)?);
        match operation.kind {
            ClassSetBinaryOpKind::Intersection => left.intersect(&right),
            ClassSetBinaryOpKind::Difference => left.difference(&right),
            ClassSetBinaryOpKind::SymmetricDifference => left.symmetric_difference(&right),
        }
        Ok(left)
    }

    fn item(self, item: &ClassSetItem) -> Result<ClassUnicode, Failure> {
        let range = |start, end| self.class([ClassUnicodeRange::new(start, end)], false);
        Ok(match item {
            ClassSetItem::Empty(_) => ClassUnicode::empty(),
            ClassSetItem::Literal(it) => range(it.c, it.c),
            ClassSetItem::Range(it) => range(it.start.c, it.end.c),
            ClassSetItem::Ascii(it) => self.class(named_ranges(&it.kind), it.negated),
            ClassSetItem::Perl(it) => self.perl_class(it),
            ClassSetItem::Bracketed(it) => {
                self.class(self.set(&it.kind)?.iter().copied(), it.negated)
            }
            ClassSetItem::Union(it) => {
                let items = it.items.iter().map(|it| self.item(it));
                let items = items.collect::<Result<Vec<_>, _>>()?;
                ClassUnicode::new(items.iter().flat_map(ClassUnicode::ranges).copied())
            }
            ClassSetItem::Unicode(_) => return Err(NO_UNICODE.into()),
        })
    }

    fn perl_class(self, class: &ast::ClassPerl) -> ClassUnicode {
        let kind = match class.kind {
            ClassPerlKind::Digit => ClassAsciiKind::Digit,
            ClassPerlKind::Space => ClassAsciiKind::Space,
            ClassPerlKind::Word => ClassAsciiKind::Word,
        };
        self.class(named_ranges(&kind), class.negated)
    }

    fn class(
        self,
        ranges: impl IntoIterator<Item = ClassUnicodeRange>,
        is_negated: bool,
    ) -> ClassUnicode {
        let mut class = ClassUnicode::new(ranges);
        if self.ignores_case {
            let mut letters = ClassUnicode::new(named_ranges(&ClassAsciiKind::Alpha));
            letters.intersect(&class);
            let flip = |letter| char::from(letter as u8 ^ b'a' ^ b'A');
            let others = letters.iter().map(|it| (flip(it.start()), flip(it.end())));
            class.union(&ClassUnicode::new(others.map(|(a, b)| ClassUnicodeRange::new(a, b))));
        }
        if is_negated {
            class.negate();
        }
        class
    }
}

fn join(mut all: Vec<State>, more: impl IntoIterator<Item = State>) -> Result<Vec<State>, Failure> {
    all.extend(more);
    if all.len() <= JSON_REGEX_STATES_MAX { Ok(all) } else { Err(TOO_LARGE.into()) }
}

fn is_word(character: Option<char>) -> bool {
    character.is_some_and(|it| it.is_ascii_alphanumeric() || it == '_')
}

fn named_ranges(kind: &ClassAsciiKind) -> impl Iterator<Item = ClassUnicodeRange> + use<> {
    pairs(match kind {
        ClassAsciiKind::Alnum => "09AZaz",
        ClassAsciiKind::Alpha => "AZaz",
        ClassAsciiKind::Ascii => "\0\x7f",
        ClassAsciiKind::Blank => "\t\t  ",
        ClassAsciiKind::Cntrl => "\0\x1f\x7f\x7f",
        ClassAsciiKind::Digit => "09",
        ClassAsciiKind::Graph => "!~",
        ClassAsciiKind::Lower => "az",
        ClassAsciiKind::Print => " ~",
        ClassAsciiKind::Punct => "!/:@[`{~",
        ClassAsciiKind::Space => "\t\r  ",
        ClassAsciiKind::Upper => "AZ",
        ClassAsciiKind::Word => "09AZ__az",
        ClassAsciiKind::Xdigit => "09AFaf",
    })
}

/// Ranges, each written as its first and its last character.
fn pairs(text: &'static str) -> impl Iterator<Item = ClassUnicodeRange> {
    text.as_bytes().chunks(2).map(|it| ClassUnicodeRange::new(it[0].into(), it[1].into()))
}
