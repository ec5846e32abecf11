//! SORT.
//!
//! BY and GET patterns derive keys from the elements, and these keys may be on any shard. The index
//! of the elements, the values of BY and the values of GET each have a [`Budget`].

use std::cmp::Ordering;

use velodrome_collections::{Kind, Row, steps};
use velodrome_ids::Slot;
use velodrome_protocol::command::{Keys, Sort};
use velodrome_protocol::resp::{Encoder, parse_f64};

use super::{CollectionRef, WRONG_TYPE, bulk_or_null, store_result, write_each};
use crate::limits::{ELEMENT_OVERHEAD_BYTES, SORT_LOOKUPS_PER_STEP_MAX};
use crate::{Action, Budget, Failure, ItemTransfer, Keyspace, Operation, Output, OverBudget};

const NOT_A_NUMBER: &str = "ERR One or more scores can't be converted into double";
/// Memory per element during the sort: its span, its sort key, and the merge sort's scratch space.
const INDEX_BYTES_PER_ELEMENT: usize = 32;

/// What one GET returns for an element.
#[derive(Clone, Copy, Debug)]
enum Get<'a> {
    Element,
    Value(Pattern<'a>),
    Null,
}

/// `prefix*suffix` or `prefix*suffix->field`.
#[derive(Clone, Copy, Debug)]
struct Pattern<'a> {
    prefix: &'a [u8],
    suffix: &'a [u8],
    field: Option<&'a [u8]>,
}

/// Strings in one buffer, some of which may be missing. Neither a collection nor a budget reaches 4 GiB.
#[derive(Debug, Default)]
struct Strings {
    bytes: Vec<u8>,
    /// Start and end of each. A missing one has its start after its end.
    spans: Vec<(u32, u32)>,
}

/// Whether SORT may read keys outside `slot`.
#[must_use]
pub fn sort_reads_other_slots(sort: &Sort<'_>, slot: Slot) -> bool {
    // All keys of a pattern have one slot only if its hash tag is the same for all elements.
    let has_slot = |pattern: &[u8]| {
        let end = pattern.iter().position(|byte| *byte == b'}')?;
        let start = pattern[..end].iter().position(|byte| *byte == b'{')?;
        let is_fixed = start + 1 < end && !pattern[..end].contains(&b'*');
        Some(is_fixed && velodrome_ring::key_slot(&pattern[..=end]) == slot)
    };
    sort.patterns().any(|pattern| has_slot(pattern) != Some(true))
}

/// SORT and SORT_RO.
pub(crate) async fn run(
    keyspace: &mut impl Keyspace,
    keys: &Keys<'_>,
    sort: &Sort<'_>,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let limit = keyspace.context().result_limit;
    let (mut elements, left_out) = fetch_elements(keyspace, keys.key(keys.len() - 1), sort).await?;
    if !sort.keeps_order() {
        let weights = match sort.by.and_then(Pattern::parse) {
            Some(by) => Some(look_up(keyspace, &elements, &[by], limit.budget()).await?),
            None => None,
        };
        let weights = weights.as_ref().unwrap_or(&elements);
        elements.spans = sorted_spans(&elements, weights, sort).await?;
    }
    let (offset, count) = limit_of(sort);
    elements.spans.drain(..elements.len().min((offset - left_out) as usize));
    elements.spans.truncate(count as usize);

    let (gets, mut budget) = (Get::all_of(sort), limit.budget());
    charge_gets(&gets, &elements, &mut budget)?;
    let patterns: Vec<Pattern<'_>> = gets.iter().filter_map(Get::pattern).collect();
    let values = look_up(keyspace, &elements, &patterns, budget).await?;

    let (len, result) = (elements.len() * gets.len(), result(&elements, &gets, &values));
    if sort.stores {
        let rows = result.map(|value| Row::named(value.unwrap_or_default()));
        return store_result(keyspace, keys.key(0), (Kind::List, len), rows, out).await;
    }
    out.array(len);
    write_each(len, result, out, bulk_or_null).await;
    Ok(())
}

/// The offset and the count of LIMIT.
fn limit_of(sort: &Sort<'_>) -> (u64, u64) {
    (sort.offset.max(0) as u64, u64::try_from(sort.count).unwrap_or(u64::MAX))
}

/// The offset and the count of the elements that SORT reads of a source with `len` of them.
pub(super) fn window(sort: &Sort<'_>, kind: Kind, len: u64) -> (u64, u64) {
    let is_in_order = sort.keeps_order() && kind != Kind::Set;
    let (offset, count) = if is_in_order { limit_of(sort) } else { (0, u64::MAX) };
    (offset, count.min(len.saturating_sub(offset)))
}

/// The elements of the source that the result can have, in the order that they keep if they are not
/// sorted, and how many that precede them were left out.
async fn fetch_elements(
    keyspace: &mut impl Keyspace,
    key: &[u8],
    sort: &Sort<'_>,
) -> Result<(Strings, u64), Failure> {
    let item = keyspace.fetch(key).await?;
    let kind = item.as_ref().map_or(Some(Kind::List), ItemTransfer::kind);
    let Some(kind @ (Kind::List | Kind::Set | Kind::Sorted)) = kind else {
        return Err(WRONG_TYPE.into());
    };
    let source = CollectionRef::fetched(item.as_ref(), kind, keyspace.collection_seed())?;
    let (source, mut elements) = (source.view(), Strings::default());
    let (offset, count) = window(sort, kind, source.len());
    keyspace.context().result_limit.budget().charge_each(count, INDEX_BYTES_PER_ELEMENT)?;
    let is_reversed = sort.keeps_order() && sort.descending;
    if count > 0 {
        let first = if is_reversed { source.len() - offset - count } else { offset };
        let source_bytes = item.as_ref().map_or(0, ItemTransfer::value_len) as u64;
        elements.bytes.reserve_exact((source_bytes * count / source.len()) as usize);
        elements.spans.reserve_exact(count as usize);
        let rows = source.rows_from(first).take(count as usize);
        steps::for_each(count as usize, rows, |row| elements.push(Some(row.name))).await;
    }
    // A set has no order to keep. Sorted, it gives the same result on every node, as Redis promises to scripts and STORE.
    if sort.keeps_order() && kind == Kind::Set {
        let Strings { bytes, spans } = &mut elements;
        let text = |(start, end): &(u32, u32)| &bytes[*start as usize..*end as usize];
        steps::sort_by(spans, |one, other| text(one).cmp(text(other))).await;
    }
    if is_reversed {
        elements.spans.reverse();
    }
    Ok((elements, offset))
}

/// The value of each pattern for each element, read in bounded batches.
async fn look_up(
    keyspace: &mut impl Keyspace,
    elements: &Strings,
    patterns: &[Pattern<'_>],
    mut budget: Budget,
) -> Result<Strings, Failure> {
    let (db, len, mut values) =
        (keyspace.db(), elements.len() * patterns.len(), Strings::default());
    for first in (0..len).step_by(SORT_LOOKUPS_PER_STEP_MAX) {
        let lookups = (first..len).take(SORT_LOOKUPS_PER_STEP_MAX).map(|at| {
            let element = elements.get(at / patterns.len()).unwrap_or_default();
            patterns[at % patterns.len()].lookup(db, element, &mut budget)
        });
        let lookups = lookups.collect::<Result<Vec<Operation<'_>>, OverBudget>>()?;
        let receive = |output| {
            let value = match output {
                // A key of another type counts as missing.
                Output::WrongType => None,
                output => output.into_element()?,
            };
            budget.charge(value.as_ref().map_or(0, Vec::len))?;
            values.push(value.as_deref());
            Ok(())
        };
        keyspace.apply(lookups.into_iter(), receive).await?;
    }
    Ok(values)
}

/// The spans of the elements, ordered by their weights.
async fn sorted_spans(
    elements: &Strings,
    weights: &Strings,
    sort: &Sort<'_>,
) -> Result<Vec<(u32, u32)>, Failure> {
    let len = elements.len();
    let mut order = Vec::with_capacity(len);
    let weigh = |at| {
        // An empty string counts as 0, as with `strtod`.
        let text = weights.get(at).filter(|text| !(sort.alpha || text.is_empty()));
        text.map_or(Some(0.0), parse_f64).map(|number| order.push((number, at))).ok_or(NOT_A_NUMBER)
    };
    steps::try_for_each(len, 0..len, weigh).await?;
    let compare = |(one, at): &(f64, usize), (other, other_at): &(f64, usize)| {
        let order = match one.partial_cmp(other).unwrap_or(Ordering::Equal) {
            _ if sort.alpha => weights.get(*at).cmp(&weights.get(*other_at)),
            Ordering::Equal => elements.get(*at).cmp(&elements.get(*other_at)),
            order => order,
        };
        if sort.descending { order.reverse() } else { order }
    };
    steps::sort_by(&mut order, compare).await;
    let mut spans = Vec::with_capacity(len);
    steps::for_each(len, order.into_iter(), |(_, at)| spans.push(elements.spans[at])).await;
    Ok(spans)
}

/// Charges the GET patterns that need no lookup: `GET #` and patterns without `*`. The first
/// `GET #` is free, since the source key bounds its size.
fn charge_gets(
    gets: &[Get<'_>],
    elements: &Strings,
    budget: &mut Budget,
) -> Result<(), OverBudget> {
    let count = |is: fn(&Get<'_>) -> bool| gets.iter().filter(|get| is(get)).count() as u64;
    let repeats = count(|get| matches!(get, Get::Element)).saturating_sub(1);
    let nulls = count(|get| matches!(get, Get::Null));
    budget.charge_each(repeats + nulls, elements.len() * ELEMENT_OVERHEAD_BYTES)?;
    match repeats {
        0 => Ok(()),
        _ => budget.charge_each(repeats, elements.iter().flatten().map(<[u8]>::len).sum()),
    }
}

/// The values of the reply: one for each GET of each element.
fn result<'a>(
    elements: &'a Strings,
    gets: &'a [Get<'_>],
    values: &'a Strings,
) -> impl Iterator<Item = Option<&'a [u8]>> {
    let mut values = values.iter();
    let with_gets = |element| gets.iter().map(move |get| (element, get));
    elements.iter().flat_map(with_gets).map(move |(element, get)| match get {
        Get::Element => element,
        Get::Value(_) => values.next().flatten(),
        Get::Null => None,
    })
}

impl<'a> Get<'a> {
    /// The GET options of a command; `GET #` if it has none.
    fn all_of(sort: &Sort<'a>) -> Vec<Self> {
        let parse = |pattern: &'a [u8]| match pattern {
            b"#" => Self::Element,
            pattern => Pattern::parse(pattern).map_or(Self::Null, Self::Value),
        };
        let gets: Vec<Self> = sort.gets().map(parse).collect();
        if gets.is_empty() { vec![Self::Element] } else { gets }
    }

    fn pattern(&self) -> Option<Pattern<'a>> {
        if let Self::Value(pattern) = self { Some(*pattern) } else { None }
    }
}

impl<'a> Pattern<'a> {
    /// Parses a BY or GET pattern of SORT; `None` if it has no `*` and so names no key.
    fn parse(pattern: &'a [u8]) -> Option<Self> {
        let star = pattern.iter().position(|byte| *byte == b'*')?;
        let after_star = &pattern[star + 1..];
        let arrow = after_star.windows(2).position(|two| two == b"->");
        let (suffix, field) = match arrow.filter(|at| at + 2 < after_star.len()) {
            Some(at) => (&after_star[..at], Some(&after_star[at + 2..])),
            None => (after_star, None),
        };
        Some(Self { prefix: &pattern[..star], suffix, field })
    }

    /// The operation that reads its value for an element. Its key is charged before it is built.
    fn lookup(
        self,
        db: u8,
        element: &[u8],
        budget: &mut Budget,
    ) -> Result<Operation<'a>, OverBudget> {
        let Self { prefix, suffix, field } = self;
        let field_len = field.map_or(0, <[u8]>::len);
        budget.charge_elements([prefix.len() + element.len() + suffix.len() + field_len])?;
        let action = field.map_or(Action::Get, |field| Action::GetField(field.into()));
        Ok(Operation::new(db, [prefix, element, suffix].concat(), action))
    }
}

impl Strings {
    fn push(&mut self, string: Option<&[u8]>) {
        let start = self.bytes.len() as u32;
        self.bytes.extend_from_slice(string.unwrap_or_default());
        self.spans.push(string.map_or((1, 0), |_| (start, self.bytes.len() as u32)));
    }

    fn len(&self) -> usize {
        self.spans.len()
    }

    fn get(&self, at: usize) -> Option<&[u8]> {
        let (start, end) = self.spans[at];
        self.bytes.get(start as usize..end as usize)
    }

    fn iter(&self) -> impl Iterator<Item = Option<&[u8]>> {
        (0..self.len()).map(|at| self.get(at))
    }
}

#[cfg(test)]
mod tests {
    use crate::test_client::check;

    #[test]
    fn sort_order_matches_redis() {
        check(&[
            ("RPUSH l 3 10 2 1.5", ":4"),
            ("SORT l", "*4 $3 1.5 $1 2 $1 3 $2 10"),
            ("SORT_RO l DESC LIMIT 1 2", "*2 $1 3 $1 2"),
            ("SORT l ALPHA", "*4 $3 1.5 $2 10 $1 2 $1 3"),
            ("SORT l LIMIT -1 1", "*1 $3 1.5"),
            ("SORT l LIMIT 9 1", "*0"),
            ("SORT l BY nosort GET #", "*4 $1 3 $2 10 $1 2 $3 1.5"),
            ("SORT l STORE t", ":4"),
            ("LRANGE t 0 -1", "*4 $3 1.5 $1 2 $1 3 $2 10"),
            ("SORT none STORE t", ":0"),
            ("EXISTS t", ":0"),
            ("SORT_RO l STORE t", "-ERR syntax error"),
            ("SORT l LIMIT 1", "-ERR syntax error"),
            ("RPUSH l x", ":5"),
            ("SORT l", "-ERR One or more scores can't be converted into double"),
            ("SET s 1", "+OK"),
            ("SORT s", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("SORT none", "*0"),
            ("ZADD z 1 b 2 a", ":2"),
            ("SORT z BY nosort DESC", "*2 $1 a $1 b"),
            ("ZADD z 3 c 4 d", ":2"),
            ("SORT z BY nosort LIMIT 1 2", "*2 $1 a $1 c"),
            ("SORT z BY nosort DESC LIMIT 0 3", "*3 $1 d $1 c $1 a"),
            ("SORT z BY nosort DESC LIMIT 3 9", "*1 $1 b"),
            ("SORT z BY nosort DESC LIMIT 4 -1", "*0"),
            ("SORT l BY nosort LIMIT 3 -1", "*2 $3 1.5 $1 x"),
            ("SORT l BY nosort DESC", "*5 $1 x $3 1.5 $1 2 $2 10 $1 3"),
            ("SORT l BY nosort DESC LIMIT 1 2", "*2 $3 1.5 $1 2"),
        ]);
    }

    #[test]
    fn by_and_get_read_other_keys() {
        check(&[
            ("SADD s 1 2 3", ":3"),
            ("MSET w1 30 w2 20 o1 one o3 three", "+OK"),
            ("HSET h1 f 7 n last", ":2"),
            ("HSET h2 f 9", ":1"),
            ("SORT s BY w*", "*3 $1 3 $1 2 $1 1"),
            (
                "SORT s BY w* GET # GET o* GET fixed",
                "*9 $1 3 $5 three $-1 $1 2 $-1 $-1 $1 1 $3 one $-1",
            ),
            ("SORT s BY h*->f DESC LIMIT 0 2", "*2 $1 2 $1 1"),
            ("SORT s BY h*->f ALPHA GET h*->n", "*3 $-1 $4 last $-1"),
            ("SORT s GET o* STORE t", ":3"),
            ("LRANGE t 0 -1", "*3 $3 one $0  $5 three"),
            ("RPUSH l b a c", ":3"),
            ("SORT l BY none_* ALPHA DESC", "*3 $1 b $1 a $1 c"),
        ]);
    }

    #[test]
    fn sort_patterns_stay_in_one_slot_only_with_a_fixed_hash_tag() {
        use velodrome_protocol::command::Command;
        use velodrome_protocol::resp::{ArgBuf, RequestLimits, RequestParser};

        for (by, reads_other_slots) in [
            ("{k}*", false),
            ("a{k}*->f", false),
            ("nosort", false),
            ("{j}*", true),
            ("*{k}", true),
            ("{k*}", true),
            ("{}*", true),
            ("k*", true),
        ] {
            let (line, mut words) = (format!("SORT k BY {by}\n"), ArgBuf::new());
            RequestParser::new().next(line.as_bytes(), &mut words, &RequestLimits::default());
            let command = Command::decode(words.args(line.as_bytes()));
            let Ok(Command::Sort { sort, .. }) = command else { panic!("{command:?}") };
            assert_eq!(
                super::sort_reads_other_slots(&sort, velodrome_ring::key_slot(b"k")),
                reads_other_slots,
                "{by}"
            );
        }
    }
}
