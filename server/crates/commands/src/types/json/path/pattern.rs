//! The regular expressions of `=~`. A match follows all paths through the automaton at once, so it
//! takes linear time, and can pause after any character. No library's matcher can.

use regex_syntax::ast::parse::ParserBuilder;

use super::super::meter::Meter;
use super::automaton::{State, compile};
use crate::Failure;
use crate::limits::{JSON_REGEX_BYTES_MAX, JSON_REGEX_SUBJECT_BYTES_MAX};

/// The time to compile a byte of the text or a state, and to visit a state.
const COMPILE_NS: usize = 200;
const VISIT_NS: usize = 8;
/// The visits that are counted together.
const VISITS_PER_COUNT: usize = 1024;
/// Each level takes stack, and a pass over the states.
const DEPTH_MAX: u32 = 100;

pub(super) struct Pattern {
    text: Vec<u8>,
    /// An invalid pattern matches nothing, as in Redis.
    states: Option<Vec<State>>,
}

impl Pattern {
    /// One that only Redis could run is an error.
    pub(super) async fn compile(text: &[u8], meter: &mut Meter) -> Result<Self, Failure> {
        if text.len() > JSON_REGEX_BYTES_MAX {
            return Err("ERR unsupported regular expression: it is too long".into());
        }
        let mut parser = ParserBuilder::new().nest_limit(DEPTH_MAX).build();
        let ast = parser.parse(&String::from_utf8_lossy(text)).ok();
        let states = ast.map(|ast| compile(&ast)).transpose()?;
        meter
            .advance((text.len() + states.as_deref().unwrap_or_default().len()) * COMPILE_NS)
            .await?;
        Ok(Self { text: text.to_vec(), states })
    }

    pub(super) fn is(&self, text: &[u8]) -> bool {
        self.text == text
    }

    pub(super) async fn is_match(
        &self,
        subject: &[u8],
        meter: &mut Meter,
    ) -> Result<bool, Failure> {
        if subject.len() > JSON_REGEX_SUBJECT_BYTES_MAX {
            let limit = JSON_REGEX_SUBJECT_BYTES_MAX;
            return Err(format!("ERR =~ cannot search a string of more than {limit} bytes").into());
        }
        let Some(states) = &self.states else { return Ok(false) };
        let subject = String::from_utf8_lossy(subject);
        meter.advance(subject.len() / 4 + states.len()).await?;
        let (mut run, mut characters, mut before) = (Run::new(states), subject.chars(), None);
        loop {
            let after = characters.next();
            let is_match = run.step(before, after);
            let has_ended = is_match || after.is_none() || run.has_failed();
            if has_ended || run.visits >= VISITS_PER_COUNT {
                meter.advance(std::mem::take(&mut run.visits) * VISIT_NS).await?;
            }
            if has_ended {
                return Ok(is_match);
            }
            before = after;
        }
    }
}

/// The states that a subject has reached so far.
struct Run<'a> {
    states: &'a [State],
    reached: Vec<usize>,
    next: Vec<usize>,
    /// The number of the step, and for each state that of its last visit.
    step: u32,
    visited_in: Vec<u32>,
    visits: usize,
}

impl<'a> Run<'a> {
    fn new(states: &'a [State]) -> Self {
        let visited_in = vec![0; states.len()];
        Self { states, reached: Vec::new(), next: Vec::new(), step: 0, visited_in, visits: 0 }
    }

    /// Reads the character `after` a position. Returns whether a match ends at that position.
    fn step(&mut self, before: Option<char>, after: Option<char>) -> bool {
        self.step += 1;
        // A match may begin anywhere.
        self.reached.push(0);
        while let Some(at) = self.reached.pop() {
            let Some(state) = self.states.get(at) else { return true };
            self.visits += 1;
            if std::mem::replace(&mut self.visited_in[at], self.step) == self.step {
                continue;
            }
            match state {
                State::Read(ranges) => {
                    let range = ranges.get(ranges.partition_point(|it| Some(it.end()) < after));
                    if range.is_some_and(|it| Some(it.start()) <= after) {
                        self.next.push(at + 1);
                    }
                }
                State::Start => self.reached.extend(before.is_none().then_some(at + 1)),
                State::Assert(holds) => self.reached.extend(holds(before, after).then_some(at + 1)),
                State::Jump(by) => self.reached.push(at.wrapping_add_signed(*by)),
                State::Fork(by) => self.reached.extend([at + 1, at.wrapping_add_signed(*by)]),
            }
        }
        std::mem::swap(&mut self.reached, &mut self.next);
        false
    }

    /// Whether no match can end later.
    fn has_failed(&self) -> bool {
        self.reached.is_empty() && matches!(self.states.first(), Some(State::Start))
    }
}
