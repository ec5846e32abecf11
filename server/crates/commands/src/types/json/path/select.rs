//! Evaluates a path, one segment at a time for all matches so far.

use std::cmp::Ordering;
use std::sync::Arc;

use super::super::Recursive;
use super::super::compare::{Numbers, equal, order};
use super::super::meter::Meter;
use super::super::node::{Kind, Node};
use super::super::string::unquote;
use super::pattern::Pattern;
use super::{Filter, Operand, Operator, Segment, Selector, position};
use crate::Failure;

/// Compiled regular expressions that one evaluation keeps.
const REGEXES_MAX: usize = 16;
/// Testing a value against one condition, beside the operands.
const TEST_NS: usize = 60;
/// Comparing two values, beside reading them.
const COMPARISON_NS: usize = 20;
/// Collecting the values of an operand.
const OPERAND_NS: usize = 80;

pub(super) async fn matches<'a>(
    segments: &[Segment],
    root: Node<'a>,
    meter: &mut Meter,
) -> Result<Vec<Node<'a>>, Failure> {
    let mut selection =
        Selection { root, meter, absolute: Vec::new(), absolute_bytes: 0, regexes: Vec::new() };
    selection.follow(segments, root).await
}

struct Selection<'a, 'm> {
    root: Node<'a>,
    meter: &'m mut Meter,
    /// The values of the absolute operands, by ID. Each is evaluated once.
    absolute: Vec<Option<Arc<Vec<Node<'a>>>>>,
    /// Their memory, which outlasts the test that has charged it.
    absolute_bytes: usize,
    regexes: Vec<Pattern>,
}

impl<'a> Selection<'a, '_> {
    async fn follow(
        &mut self,
        segments: &[Segment],
        from: Node<'a>,
    ) -> Result<Vec<Node<'a>>, Failure> {
        let (mut found, mut parents) = (vec![from], Vec::new());
        let budget = self.meter.budget;
        for segment in segments {
            std::mem::swap(&mut found, &mut parents);
            found.clear();
            for parent in &parents {
                self.meter.visit().await?;
                if parent.is_container() {
                    self.apply(segment, *parent, &mut found).await?;
                }
            }
            // The parents are no longer needed.
            self.meter.budget = budget;
            self.meter.budget.charge(size_of_val(&found[..]))?;
            if found.is_empty() {
                break;
            }
        }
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
                let Some(member) = parent.member(name, self.meter).await? else { return Ok(()) };
                return self.add(member, found).await;
            }
            (Selector::Index(-1), Kind::Array) => {
                let Some(last) = parent.last(self.meter).await? else { return Ok(()) };
                return self.add(last, found).await;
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
            self.add(child, found).await?;
        }
        Ok(())
    }

    async fn add(&mut self, node: Node<'a>, found: &mut Vec<Node<'a>>) -> Result<(), Failure> {
        self.meter.budget.charge(size_of::<Node<'_>>())?;
        self.meter.budget.check(self.absolute_bytes)?;
        self.meter.reserve(found, 1).await;
        found.push(node);
        Ok(self.meter.visit().await?)
    }

    fn holds<'f>(&'f mut self, filter: &'f Filter, node: Node<'a>) -> Recursive<'f, bool> {
        Box::pin(async move {
            self.meter.advance(TEST_NS).await?;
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
                    for left in lefts.iter().take_while(|_| !rights.is_empty()) {
                        for right in rights.iter() {
                            if self.compare(*left, *operator, *right).await? {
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
    ) -> Result<Arc<Vec<Node<'f>>>, Failure>
    where
        'a: 'f,
    {
        self.meter.advance(OPERAND_NS).await?;
        match *operand {
            Operand::Literal(ref text) => Ok(vec![Node::root(text)].into()),
            Operand::Relative(ref segments) => self.follow(segments, node).await.map(Arc::new),
            Operand::Absolute { id, .. } if let Some(Some(values)) = self.absolute.get(id) => {
                Ok(Arc::clone(values))
            }
            Operand::Absolute { id, ref segments } => {
                let values = self.follow(segments, self.root).await?;
                self.absolute_bytes += size_of_val(&values[..]);
                self.absolute.resize(self.absolute.len().max(id + 1), None);
                Ok(Arc::clone(self.absolute[id].insert(values.into())))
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
        self.meter.advance(COMPARISON_NS).await?;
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
        let known = self.regexes.iter().position(|it| it.is(&pattern));
        if known.is_none() {
            self.regexes.truncate(REGEXES_MAX - 1);
            self.regexes.insert(0, Pattern::compile(&pattern, meter).await?);
        }
        self.regexes[known.unwrap_or(0)].is_match(&subject, meter).await
    }
}
