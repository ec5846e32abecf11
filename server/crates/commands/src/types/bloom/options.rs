//! The properties of a new filter, from the arguments of `BF.RESERVE` and `BF.INSERT`.

use std::ops::RangeInclusive;

use smallvec::SmallVec;
use velodrome_protocol::command::CommandError;
use velodrome_protocol::resp::{Args, parse_f64, parse_i64};

use super::filter::{EXACT_SIZES, Filter, HEADER_LEN, Layer, NONSCALING, WIDE_HASHES};
use crate::Failure;

const CAPACITIES: RangeInclusive<i64> = 1..=1 << 30;
const EXPANSIONS: RangeInclusive<i64> = 0..=1 << 15;
/// As in Redis, a higher error rate is lowered to this.
const ERROR_RATE_MAX: f64 = 0.25;

/// The properties of a Bloom filter whose command gives none.
#[derive(Clone, Copy, Debug)]
pub struct BloomDefaults {
    /// The share of false positives.
    pub error_rate: f64,
    /// The elements of its first layer.
    pub capacity: u64,
    /// The factor by which each further layer is larger; 0 for a filter that does not grow.
    pub expansion: u32,
}

impl Default for BloomDefaults {
    fn default() -> Self {
        Self { error_rate: 0.01, capacity: 100, expansion: 2 }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    properties: BloomDefaults,
    is_nonscaling: bool,
    pub(super) may_create: bool,
}

impl Options {
    pub(super) fn new(properties: BloomDefaults) -> Self {
        Self { properties, is_nonscaling: false, may_create: true }
    }

    /// `error_rate capacity [EXPANSION expansion] [NONSCALING]`. As in Redis, other words are ignored.
    pub(super) fn of_reserve(mut self, args: Args<'_>) -> Result<Self, Failure> {
        if args.len() > 5 {
            return Err(CommandError::WrongArity { command: "bf.reserve" }.into());
        }
        let error_rate = parse_f64(args.get(0)).ok_or("ERR bad error rate")?;
        self.properties.error_rate = valid_error_rate(error_rate)
            .ok_or("ERR error rate must be in the range (0.000000, 1.000000)")?;
        let capacity = parse_i64(args.get(1)).ok_or("ERR bad capacity")?;
        self.properties.capacity = within(capacity, CAPACITIES)
            .ok_or("ERR capacity must be in the range [1, 1073741824]")?;
        let find = |word: &[u8]| args.iter().position(|arg| arg.eq_ignore_ascii_case(word));
        self.is_nonscaling = find(b"NONSCALING").is_some();
        if let Some(at) = find(b"EXPANSION") {
            let text = args.try_get(at + 1).ok_or("ERR no expansion")?;
            let expansion = parse_i64(text).ok_or("ERR bad expansion")?;
            self.properties.expansion = within(expansion, EXPANSIONS)
                .ok_or("ERR expansion must be in the range [0, 32768]")?;
            if self.is_nonscaling && expansion > 0 {
                return Err("Nonscaling filters cannot expand".into());
            }
        }
        Ok(self)
    }

    /// The options of `BF.INSERT`, and its items.
    pub(super) fn of_insert(mut self, args: Args<'_>) -> Result<(Self, Args<'_>), Failure> {
        const WRONG_ARITY: CommandError = CommandError::WrongArity { command: "bf.insert" };
        let mut words = args.iter();
        loop {
            let word = words.next().ok_or(WRONG_ARITY)?;
            let is = |keyword: &[u8]| word.eq_ignore_ascii_case(keyword);
            if is(b"ITEMS") {
                let items = args.slice(args.len() - words.len());
                return if items.is_empty() { Err(WRONG_ARITY.into()) } else { Ok((self, items)) };
            } else if is(b"NOCREATE") {
                self.may_create = false;
            } else if is(b"NONSCALING") {
                self.is_nonscaling = true;
            } else if is(b"ERROR") {
                let error_rate = parse_f64(words.next().ok_or(WRONG_ARITY)?);
                self.properties.error_rate =
                    error_rate.and_then(valid_error_rate).ok_or("Bad error rate")?;
            } else if is(b"CAPACITY") {
                let capacity = parse_i64(words.next().ok_or(WRONG_ARITY)?);
                self.properties.capacity =
                    capacity.and_then(|it| within(it, CAPACITIES)).ok_or("Bad capacity")?;
            } else if is(b"EXPANSION") {
                let expansion = parse_i64(words.next().ok_or(WRONG_ARITY)?);
                self.properties.expansion =
                    expansion.and_then(|it| within(it, EXPANSIONS)).ok_or("Bad expansion")?;
            } else {
                return Err("Unknown argument received".into());
            }
        }
    }

    /// The headers of an empty filter.
    pub(super) fn filter(self) -> Result<Filter, Failure> {
        let BloomDefaults { error_rate, capacity, expansion } = self.properties;
        let is_scaling = !self.is_nonscaling && expansion > 0;
        // The errors of all layers add up to the rate.
        let error = error_rate.min(ERROR_RATE_MAX) / if is_scaling { 2.0 } else { 1.0 };
        if error == 0.0 {
            return Err("ERR could not create filter".into());
        }
        let options = EXACT_SIZES | WIDE_HASHES | if is_scaling { 0 } else { NONSCALING };
        let layers = SmallVec::inline([Layer::new(HEADER_LEN, capacity, error)]);
        Ok(Filter { options, expansion, elements: 0, layers })
    }
}

fn valid_error_rate(rate: f64) -> Option<f64> {
    (rate > 0.0 && rate < 1.0).then_some(rate)
}

fn within<T: TryFrom<i64>>(number: i64, range: RangeInclusive<i64>) -> Option<T> {
    T::try_from(number).ok().filter(|_| range.contains(&number))
}
