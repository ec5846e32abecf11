//! Evaluates a path, one segment at a time for all matches so far.

use std::cmp::Ordering;

use regex_lite::{Regex, RegexBuilder};

use super::super::Recursive;
use super::super::compare::{Numbers, equal, order};
use super::super::meter::Meter;
use super::super::node::{Kind, Node};
use super::super::string::unquote;
use super::{Filter, Operand, Operator, Segment, Selector, position};
use crate::Failure;
use crate::limits::{JSON_REGEX_BYTES_MAX, JSON_REGEX_SUBJECT_BYTES_MAX};

/// Compiled regular expressions that one evaluation keeps.
const REGEXES_MAX: usize = 16;
/// Matching a byte takes about as long as skipping this many, and more with a longer pattern.
const REGEX_COST: usize = 32;
/// The same for testing a value against one condition.
const TEST_COST: usize = 32;

pub(super) async fn matches<'a>(
    segments: &[Segment],
    root: Node<'a>,
    meter: &mut Meter,
) -> Result<Vec<Node<'a>>, Failure> {
    let mut selection = Selection { root, meter, absolute: Vec::new(), regexes: Vec::new() };
    selection.follow(segments, root).await
}

struct Selection<'a, 'm> {
    root: Node<'a>,
    meter: &'m mut Meter,
    /// The values of the absolute operands, by ID. Each is evaluated once.
    absolute: Vec<Option<Vec<Node<'a>>>>,
    /// By pattern. `None` for an invalid one, which matches nothing.
    regexes: Vec<(Vec<u8>, Option<Regex>)>,
}

impl<'a> Selection<'a, '_> {
    async fn follow(
        &mut self,
        segments: &[Segment],
        from: Node<'a>,
    ) -> Result<Vec<Node<'a>>, Failure> {
        let (mut found, mut parents) = (vec![from], Vec::new());
        for segment in segments {
            std::mem::swap(&mut found, &mut parents);
            found.clear();
            for parent in &parents {
                self.meter.visit().await?;
                if parent.is_container() {
                    self.apply(segment, *parent, &mut found).await?;
                }
            }
        }
        self.meter.budget.charge(size_of_val(&found[..]))?;
        Ok(found)
    }

    /// Applies a segment to a container, and if it descends, to those inside it in document order.
    async fn apply(
        &mut self,
        segment: &Segment,
        mut parent: Node<'a>,
        found: &mut Vec<Node<'a>>,
    ) -> Result<(), Failure> {
        let mut open = Vec::new();
        loop {
            for selector in &segment.selectors {
                self.meter.visit().await?;
                self.select(selector, parent, found).await?;
            }
            if segment.descends {
                open.push(parent.children());
            }
            parent = loop {
                let Some(children) = open.last_mut() else { return Ok(()) };
                match children.next(self.meter).await? {
                    Some(child) if child.is_container() => break child,
                    Some(_) => {}
                    None => {
                        if let (Some(inner), Some(outer)) = (open.pop(), open.last_mut()) {
                            outer.resume_after(&inner);
                        }
                    }
                }
            };
        }
    }

    async fn select(
        &mut self,
        selector: &Selector,
        parent: Node<'a>,
        found: &mut Vec<Node<'a>>,
    ) -> Result<(), Failure> {
        let (start, end, step) = match (selector, parent.kind()) {
            (Selector::Name(name), Kind::Object) => {
                let member = parent.member(name, self.meter).await?;
                return member.map_or(Ok(()), |member| self.add(member, found));
            }
            (&Selector::Index(index), Kind::Array) => (index, None, 1),
            (&Selector::Slice { start, end, step }, Kind::Array) => (start, Some(end), step),
            (Selector::Wildcard | Selector::Filter(_), _) => (0, Some(i64::MAX), 1),
            _ => return Ok(()),
        };
        let counts_back = start < 0 || end.is_some_and(i64::is_negative);
        let len = if counts_back { parent.count(self.meter).await?.0 } else { usize::MAX };
        let start = position(start, len);
        let end = end.map_or(start.saturating_add(1), |end| position(end, len));
        let (mut children, mut skipped) = (parent.children(), start);
        for _ in (start..end).step_by(step) {
            let Some(child) = children.nth(skipped, self.meter).await? else { break };
            skipped = step - 1;
            if let Selector::Filter(filter) = selector {
                // The matches of its operands are freed afterwards.
                let budget = self.meter.budget;
                let holds = self.holds(filter, child).await?;
                self.meter.budget = budget;
                if !holds {
                    continue;
                }
            }
            self.add(child, found)?;
        }
        Ok(())
    }

    fn add(&mut self, node: Node<'a>, found: &mut Vec<Node<'a>>) -> Result<(), Failure> {
        self.meter.budget.check((found.len() + 1) * size_of::<Node<'_>>())?;
        found.push(node);
        Ok(())
    }

    fn holds<'f>(&'f mut self, filter: &'f Filter, node: Node<'a>) -> Recursive<'f, bool> {
        Box::pin(async move {
            self.meter.advance(TEST_COST).await?;
            match filter {
                Filter::Any(filters) | Filter::All(filters) => {
                    let decisive = matches!(filter, Filter::Any(_));
                    for filter in filters {
                        if self.holds(filter, node).await? == decisive {
                            return Ok(decisive);
                        }
                    }
                    Ok(!decisive)
                }
                Filter::Exists(operand) => Ok(!self.values(operand, node).await?.is_empty()),
                Filter::Compare(left, operator, right) => {
                    let lefts = self.values(left, node).await?;
                    let rights = self.values(right, node).await?;
                    for left in lefts {
                        for right in &rights {
                            if self.compare(left, *operator, *right).await? {
                                return Ok(*operator != Operator::NotEqual);
                            }
                        }
                    }
                    Ok(*operator == Operator::NotEqual)
                }
            }
        })
    }

    async fn values<'f>(
        &mut self,
        operand: &'f Operand,
        node: Node<'a>,
    ) -> Result<Vec<Node<'f>>, Failure>
    where
        'a: 'f,
    {
        match *operand {
            Operand::Literal(ref text) => Ok(vec![Node::root(text)]),
            Operand::Relative(ref segments) => self.follow(segments, node).await,
            Operand::Absolute { id, ref segments } => {
                self.absolute.resize(self.absolute.len().max(id + 1), None);
                let values = match self.absolute[id].take() {
                    Some(values) => values,
                    None => {
                        let values = self.follow(segments, self.root).await?;
                        let kept = self.absolute.iter().flatten().chain([&values]);
                        self.meter.budget.check(kept.map(|it| size_of_val(&it[..])).sum())?;
                        values
                    }
                };
                self.meter.advance(values.len()).await?;
                Ok(self.absolute[id].insert(values).clone())
            }
        }
    }

    /// For `!=`, whether the values are equal.
    async fn compare(
        &mut self,
        left: Node<'_>,
        operator: Operator,
        right: Node<'_>,
    ) -> Result<bool, Failure> {
        self.meter.visit().await?;
        let accepts = match operator {
            Operator::Equal | Operator::NotEqual => {
                return equal(left, right, Numbers::ByValue, self.meter).await;
            }
            Operator::Matches => return self.is_match(left, right).await,
            Operator::Less => Ordering::is_lt,
            Operator::LessOrEqual => Ordering::is_le,
            Operator::Greater => Ordering::is_gt,
            Operator::GreaterOrEqual => Ordering::is_ge,
        };
        Ok(order(left, right, self.meter).await?.is_some_and(accepts))
    }

    async fn is_match(&mut self, subject: Node<'_>, pattern: Node<'_>) -> Result<bool, Failure> {
        if subject.kind() != Kind::String || pattern.kind() != Kind::String {
            return Ok(false);
        }
        let meter = &mut *self.meter;
        let subject = unquote(subject.bytes(meter).await?, meter).await?;
        let pattern = unquote(pattern.bytes(meter).await?, meter).await?;
        // Matching cannot pause.
        if subject.len() > JSON_REGEX_SUBJECT_BYTES_MAX {
            let limit = JSON_REGEX_SUBJECT_BYTES_MAX;
            return Err(format!("ERR =~ cannot search a string of more than {limit} bytes").into());
        }
        meter.advance(subject.len().saturating_mul(REGEX_COST + pattern.len())).await?;
        if !self.regexes.iter().any(|(known, _)| *known == *pattern) {
            meter.advance(pattern.len().saturating_add(REGEX_COST) * REGEX_COST).await?;
            self.regexes.truncate(REGEXES_MAX - 1);
            self.regexes.insert(0, (pattern.to_vec(), compile(&pattern)?));
        }
        let regex = self.regexes.iter().find(|(known, _)| *known == *pattern);
        let regex = regex.and_then(|(_, regex)| regex.as_ref());
        Ok(regex.is_some_and(|it| it.is_match(&String::from_utf8_lossy(&subject))))
    }
}

/// An invalid pattern matches nothing, as in Redis. One that only Redis could run is an error.
fn compile(pattern: &[u8]) -> Result<Option<Regex>, Failure> {
    if pattern.len() > JSON_REGEX_BYTES_MAX {
        return Err("ERR unsupported regular expression: it is too long".into());
    }
    let pattern = String::from_utf8_lossy(pattern);
    match RegexBuilder::new(&pattern).size_limit(JSON_REGEX_BYTES_MAX).build() {
        Ok(regex) => Ok(Some(regex)),
        Err(error) => {
            let error = error.to_string();
            match error.contains("not supported") || error.contains("size limit") {
                true => Err(format!("ERR unsupported regular expression: {error}").into()),
                false => Ok(None),
            }
        }
    }
}
