//! SORT.
//!
//! BY and GET patterns derive keys from the elements, and these keys may be on any shard. So it
//! runs in steps: [`SortState::advance`] returns the next keys to look up, and [`SortState::receive`]
//! takes their values. The index of the elements, the values of BY and the values of GET each have
//! a [`Budget`].

use std::cmp::Ordering;

use velodrome_collections::{Collection, Kind, Row, View, flat};
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{Keys, Sort};
use velodrome_protocol::resp::{Encoder, parse_f64};

use super::{CollectionRef, WRONG_TYPE, bulk_or_null, look_up_for_write, store_result};
use crate::get::read;
use crate::limits::{ELEMENT_OVERHEAD_BYTES, SORT_LOOKUPS_PER_STEP_MAX};
use crate::transfer::{ItemTransfer, hash_key};
use crate::{Budget, CommandEffects, ExecContext, OverBudget, ResultLimit};

const NOT_A_NUMBER: &str = "ERR One or more scores can't be converted into double";
/// Memory per element during the sort: its span, its sort key, and the merge sort's scratch space.
const INDEX_BYTES_PER_ELEMENT: usize = 32;

/// A SORT in progress. Its errors are error replies.
#[derive(Debug)]
pub struct SortState {
    elements: Strings,
    stage: Stage,
    gets: Vec<Get>,
    /// The results of this stage's lookups.
    values: Strings,
    limit: ResultLimit,
    /// The remaining budget of this stage.
    budget: Budget,
}

#[derive(Debug)]
enum Stage {
    /// Looking up the elements' weights, if BY names keys.
    LookingUpWeights(Order),
    /// The elements are sorted; looking up the values of GET.
    LookingUpGets,
}

#[derive(Debug)]
struct Order {
    by: Option<Pattern>,
    skips_sort: bool,
    alpha: bool,
    descending: bool,
    offset: usize,
    count: usize,
}

/// What one GET returns for an element.
#[derive(Debug)]
enum Get {
    Element,
    Value(Pattern),
    Null,
}

/// `prefix*suffix` or `prefix*suffix->field`.
#[derive(Debug)]
struct Pattern {
    prefix: Vec<u8>,
    suffix: Vec<u8>,
    field: Option<Vec<u8>>,
}

/// A value that SORT needs: a string, or a field of a hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lookup {
    /// The key.
    pub key: Vec<u8>,
    /// The hash field, if any.
    pub field: Option<Vec<u8>>,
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
pub fn sort_reads_other_slots(sort: &Sort<'_>, slot: u16) -> bool {
    // All keys of a pattern have one slot only if its hash tag is the same for all elements.
    let has_slot = |pattern: &[u8]| {
        let end = pattern.iter().position(|byte| *byte == b'}')?;
        let start = pattern[..end].iter().position(|byte| *byte == b'{')?;
        let is_fixed = start + 1 < end && !pattern[..end].contains(&b'*');
        Some(is_fixed && velodrome_ring::slot(&pattern[..=end]) == slot)
    };
    sort.patterns().any(|pattern| has_slot(pattern) != Some(true))
}

impl SortState {
    /// Starts a SORT of `source`. Fails if it has the wrong type or too many elements.
    fn begin(sort: &Sort<'_>, source: &View<'_>, limit: ResultLimit) -> Result<Self, String> {
        if !source.is_empty() && !matches!(source.kind(), Kind::List | Kind::Set | Kind::Sorted) {
            return Err(WRONG_TYPE.into());
        }
        limit.budget().charge_each(source.len(), INDEX_BYTES_PER_ELEMENT).map_err(error_text)?;
        let mut elements = Strings::default();
        source.rows().for_each(|row| elements.push(Some(row.name)));
        if sort.keeps_order() && sort.descending && source.kind() == Kind::Sorted {
            elements.spans.reverse();
        }
        // Sort a set that is to be stored, so that the order does not depend on the node.
        if sort.keeps_order() && sort.stores && source.kind() == Kind::Set {
            let Strings { bytes, spans } = &mut elements;
            spans.sort_unstable_by_key(|(start, end)| &bytes[*start as usize..*end as usize]);
        }
        let get = |pattern: &[u8]| match pattern {
            b"#" => Get::Element,
            pattern => Pattern::parse(pattern).map_or(Get::Null, Get::Value),
        };
        let mut gets: Vec<Get> = sort.gets().map(get).collect();
        if gets.is_empty() {
            gets.push(Get::Element);
        }
        let stage = Stage::LookingUpWeights(Order {
            by: sort.by.and_then(Pattern::parse),
            skips_sort: sort.keeps_order(),
            alpha: sort.alpha,
            descending: sort.descending,
            offset: sort.offset.max(0) as usize,
            count: usize::try_from(sort.count).unwrap_or(usize::MAX),
        });
        Ok(Self {
            elements,
            stage,
            gets,
            values: Strings::default(),
            limit,
            budget: limit.budget(),
        })
    }

    /// Starts with a collection fetched from another shard.
    ///
    /// # Errors
    /// If it has the wrong type or too many elements.
    pub fn from_fetched(
        sort: &Sort<'_>,
        fetched: Option<&ItemTransfer>,
        seed: u64,
        ctx: &ExecContext,
    ) -> Result<Self, String> {
        let source = match fetched {
            Some(item) => item.to_collection(seed).ok_or(WRONG_TYPE)?,
            None => Collection::read(Kind::List, seed, b""),
        };
        Self::begin(sort, &source.view(), ctx.result_limit)
    }

    /// Runs until it needs values, and returns the lookups. If there are none, the result is
    /// complete.
    ///
    /// # Errors
    /// If a weight is not a number, or the budget is exceeded.
    pub fn advance(&mut self) -> Result<Vec<Lookup>, String> {
        let lookups = self.next_lookups().map_err(error_text)?;
        let Stage::LookingUpWeights(order) = &self.stage else { return Ok(lookups) };
        if !lookups.is_empty() {
            return Ok(lookups);
        }
        order.sort_and_limit(&mut self.elements, &std::mem::take(&mut self.values))?;
        (self.stage, self.budget) = (Stage::LookingUpGets, self.limit.budget());
        self.charge_gets().map_err(error_text)?;
        self.advance()
    }

    /// Takes the result of the next lookup.
    ///
    /// # Errors
    /// If the budget is exceeded.
    pub fn receive(&mut self, value: Option<&[u8]>) -> Result<(), String> {
        self.budget.charge(value.map_or(0, <[u8]>::len)).map_err(error_text)?;
        self.values.push(value);
        Ok(())
    }

    /// Writes the complete result.
    pub fn write(&self, out: &mut Encoder<'_>) {
        out.array(self.result_len());
        self.result().for_each(|value| bulk_or_null(value, out));
    }

    /// The complete result as a list to store, and its length.
    #[must_use]
    pub fn to_list(&self, ctx: &ExecContext) -> (ItemTransfer, i64) {
        (ItemTransfer::collection(Kind::List, self.rows(), ctx), self.result_len() as i64)
    }

    /// The next batch of keys to read for SORT's BY or GET patterns; empty when the stage is done.
    fn next_lookups(&mut self) -> Result<Vec<Lookup>, OverBudget> {
        let patterns: Vec<&Pattern> = match &self.stage {
            Stage::LookingUpWeights(order) => order.by.iter().collect(),
            Stage::LookingUpGets => self.gets.iter().filter_map(Get::pattern).collect(),
        };
        let left = self.values.len()..self.elements.len() * patterns.len();
        // A step takes at least all patterns of one element, so that listing them costs no more than the step.
        let step = left.take(SORT_LOOKUPS_PER_STEP_MAX.max(self.gets.len()));
        let lookup = |at: usize| {
            let element = self.elements.get(at / patterns.len()).unwrap_or_default();
            let Pattern { prefix, suffix, field } = patterns[at % patterns.len()];
            let field_len = field.as_ref().map_or(0, Vec::len);
            self.budget
                .charge_elements([prefix.len() + element.len() + suffix.len() + field_len])?;
            Ok(Lookup { key: [prefix, element, suffix].concat(), field: field.clone() })
        };
        step.map(lookup).collect()
    }

    /// Charges the reply budget for SORT's GET patterns that need no lookup: `GET #` and patterns
    /// without `*`. The first `GET #` is free, since the source key bounds its size.
    fn charge_gets(&mut self) -> Result<(), OverBudget> {
        let count = |is: fn(&Get) -> bool| self.gets.iter().filter(|get| is(get)).count() as u64;
        let repeats = count(|get| matches!(get, Get::Element)).saturating_sub(1);
        let nulls = count(|get| matches!(get, Get::Null));
        self.budget.charge_each(repeats + nulls, self.elements.len() * ELEMENT_OVERHEAD_BYTES)?;
        self.budget.charge_each(repeats, self.elements.iter().flatten().map(<[u8]>::len).sum())
    }

    fn result_len(&self) -> usize {
        self.elements.len() * self.gets.len()
    }

    /// The values of SORT's reply: one for each GET pattern of each element.
    fn result(&self) -> impl Iterator<Item = Option<&[u8]>> {
        let mut values = self.values.iter();
        let gets = |element| self.gets.iter().map(move |get| (element, get));
        self.elements.iter().flat_map(gets).map(move |(element, get)| match get {
            Get::Element => element,
            Get::Value(_) => values.next().flatten(),
            Get::Null => None,
        })
    }

    /// The result encoded as a list, for SORT STORE.
    fn rows(&self) -> Vec<u8> {
        flat(Kind::List, self.result().map(|value| Row::named(value.unwrap_or_default())))
    }
}

fn error_text(over: OverBudget) -> String {
    over.to_string()
}

impl Order {
    /// Sorts the elements, and keeps those within LIMIT.
    fn sort_and_limit(
        &self,
        elements: &mut Strings,
        weights: &Strings,
    ) -> Result<(), &'static str> {
        if !self.skips_sort {
            let weights = if self.by.is_some() { weights } else { &*elements };
            let mut order: Vec<(f64, usize)> = (0..elements.len()).map(|at| (0.0, at)).collect();
            for (number, at) in order.iter_mut().filter(|_| !self.alpha) {
                // An empty string counts as 0, as with `strtod`.
                let text = weights.get(*at).filter(|text| !text.is_empty()).unwrap_or(b"0");
                *number = parse_f64(text).ok_or(NOT_A_NUMBER)?;
            }
            order.sort_by(|(one, at), (other, other_at)| {
                let order = match one.partial_cmp(other).unwrap_or(Ordering::Equal) {
                    _ if self.alpha => weights.get(*at).cmp(&weights.get(*other_at)),
                    Ordering::Equal => elements.get(*at).cmp(&elements.get(*other_at)),
                    order => order,
                };
                if self.descending { order.reverse() } else { order }
            });
            elements.spans = order.into_iter().map(|(_, at)| elements.spans[at]).collect();
        }
        elements.spans.drain(..self.offset.min(elements.len()));
        elements.spans.truncate(self.count);
        Ok(())
    }
}

impl Get {
    fn pattern(&self) -> Option<&Pattern> {
        if let Self::Value(pattern) = self { Some(pattern) } else { None }
    }
}

impl Pattern {
    /// Parses a BY or GET pattern of SORT; `None` if it has no `*` and so names no key.
    fn parse(pattern: &[u8]) -> Option<Self> {
        let star = pattern.iter().position(|byte| *byte == b'*')?;
        let after_star = &pattern[star + 1..];
        let arrow = after_star.windows(2).position(|two| two == b"->");
        let (suffix, field) = match arrow.filter(|at| at + 2 < after_star.len()) {
            Some(at) => (&after_star[..at], Some(after_star[at + 2..].to_vec())),
            None => (after_star, None),
        };
        Some(Self { prefix: pattern[..star].to_vec(), suffix: suffix.to_vec(), field })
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

/// SORT when all keys that it reads are on this shard.
pub(crate) fn run(
    engine: &mut Engine<impl CommandEffects>,
    keys: &Keys<'_>,
    sort: &Sort<'_>,
    db: u8,
    ctx: &ExecContext,
    out: &mut Encoder<'_>,
) {
    let key = hash_key(engine, db, keys.key(keys.len() - 1));
    match run_to_completion(engine, &key, sort, ctx) {
        Ok(state) if sort.stores => {
            let to = hash_key(engine, db, keys.key(0));
            let (rows, len) = (state.rows(), state.result_len() as i64);
            drop(state);
            store_result(engine, &to, (Kind::List, &rows, len), ctx, out);
        }
        Ok(state) => state.write(out),
        Err(text) => out.error(&text),
    }
}

/// Runs all steps of a SORT, reading the keys of its BY and GET patterns from this shard.
fn run_to_completion(
    engine: &mut Engine<impl CommandEffects>,
    key: &Key<'_>,
    sort: &Sort<'_>,
    ctx: &ExecContext,
) -> Result<SortState, String> {
    let seed = engine.collection_seed();
    let item = read(engine, key, ctx);
    let kind = item.map_or(Some(Kind::List), |item| Kind::of(item.tag));
    let found = kind.and_then(|kind| CollectionRef::of(item, kind, seed).ok()).ok_or(WRONG_TYPE)?;
    let mut state = SortState::begin(sort, &found.view(), ctx.result_limit)?;
    loop {
        let lookups = state.advance()?;
        if lookups.is_empty() {
            return Ok(state);
        }
        for Lookup { key: name, field } in lookups {
            let key = hash_key(engine, key.db, &name);
            if let Some(field) = field {
                let hash = look_up_for_write(engine, &key, Kind::Hash, ctx).ok();
                let row = hash.as_ref().and_then(|hash| hash.view().get(&field));
                state.receive(row.map(|row| row.value))?;
            } else {
                let item =
                    read(engine, &key, ctx).filter(|item| !Kind::is_collection_tag(item.tag));
                state.receive(item.map(|item| item.value.as_bytes()).as_deref())?;
            }
        }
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
                super::sort_reads_other_slots(&sort, velodrome_ring::slot(b"k")),
                reads_other_slots,
                "{by}"
            );
        }
    }
}
