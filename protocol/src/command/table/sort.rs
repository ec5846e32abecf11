//! SORT and SORT_RO.

use crate::command::flags::{DENYOOM, READONLY, WRITE};
use crate::command::spec::{KeySpec, Spec};
use crate::command::tokens::{Tokens, is};
use crate::command::{Command, CommandError, Decoded, Keys, Order};
use crate::resp::Args;

/// The options of SORT.
///
/// A pattern expands to a key name by replacing `*` with an element. A suffix `->field` selects a
/// hash field of that key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sort<'a> {
    /// `BY`: the pattern for external sort keys.
    pub by: Option<&'a [u8]>,
    /// The number of elements to skip.
    pub offset: i64,
    /// The maximum number of elements to return. Negative means all.
    pub count: i64,
    /// `DESC`
    pub descending: bool,
    /// `ALPHA`: compare lexicographically instead of numerically.
    pub alpha: bool,
    /// `STORE`: store the result as a list.
    pub stores: bool,
    options: Args<'a>,
}

impl<'a> Sort<'a> {
    /// The `GET` patterns, where `#` is the element itself. Without any, SORT returns the elements.
    pub fn gets(&self) -> impl Iterator<Item = &'a [u8]> + Clone + use<'a> {
        let (options, mut at) = (self.options, 0);
        std::iter::from_fn(move || {
            loop {
                let token = options.try_get(at)?;
                at += match () {
                    () if is(token, "LIMIT") => 3,
                    () if ["BY", "GET", "STORE"].iter().any(|option| is(token, option)) => 2,
                    () => 1,
                };
                if is(token, "GET") {
                    return options.try_get(at - 1);
                }
            }
        })
    }

    /// The BY and GET patterns that refer to other keys.
    pub fn patterns(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.by.into_iter().chain(self.gets()).filter(|pattern| pattern.contains(&b'*'))
    }

    /// Whether sorting is skipped because the BY pattern has no `*`.
    #[must_use]
    pub fn keeps_order(&self) -> bool {
        self.by.is_some_and(|pattern| !pattern.contains(&b'*'))
    }
}

const COSTS: &str = "O(N + M log M) with N elements, M of which are returned";
const READS: KeySpec = KeySpec::one(1, &["RO", "access"]);
const PATTERNS: KeySpec =
    KeySpec::after_keyword(2, &["BY", "GET"], &["RO", "access", "incomplete"]);

pub(super) const SPECS: &[Spec] = &[
    Spec::new("sort", -2, WRITE.and(DENYOOM), |args| sort(args, true))
        .doc("1.0.0", "Sorts a list, set or sorted set, and returns or stores the result")
        .complexity(COSTS)
        .categories(CATEGORIES)
        .keys(&[
            READS,
            PATTERNS,
            KeySpec::after_keyword(2, &["STORE"], &["OW", "update", "incomplete"]),
        ])
        .syntax(
            "key [BY by-pattern:pattern] [LIMIT (limit: offset:int count:int)] \
             [GET get-pattern:pattern]... [order: ASC | DESC] [ALPHA] [STORE destination:key]",
        )
        .ordered(Order::PARALLEL)
        .notifies("sortstore"),
    Spec::new("sort_ro", -2, READONLY, |args| sort(args, false))
        .doc("7.0.0", "Sorts a list, set or sorted set; read-only SORT")
        .complexity(COSTS)
        .categories(CATEGORIES)
        .keys(&[READS, PATTERNS])
        .syntax(
            "key [BY by-pattern:pattern] [LIMIT (limit: offset:int count:int)] \
             [GET get-pattern:pattern]... [order: ASC | DESC] [ALPHA]",
        ),
];

const CATEGORIES: &[&str] = &["set", "sortedset", "list", "dangerous"];

fn sort(args: Args<'_>, may_store: bool) -> Decoded<'_> {
    let mut sort = Sort {
        by: None,
        offset: 0,
        count: -1,
        descending: false,
        alpha: false,
        stores: false,
        options: args.slice(2),
    };
    let (mut tokens, mut last) = (Tokens::new(args, 2), 1);
    while let Some(token) = tokens.next() {
        match () {
            () if is(token, "ASC") => sort.descending = false,
            () if is(token, "DESC") => sort.descending = true,
            () if is(token, "ALPHA") => sort.alpha = true,
            () if is(token, "LIMIT") && tokens.remaining() >= 2 => {
                (sort.offset, sort.count) = (tokens.integer()?, tokens.integer()?);
            }
            () if is(token, "BY") => sort.by = Some(tokens.value()?),
            () if is(token, "GET") => drop(tokens.value()?),
            () if is(token, "STORE") && may_store => {
                tokens.value()?;
                (sort.stores, last) = (true, args.len() - tokens.remaining() - 1);
            }
            () => return Err(CommandError::Syntax),
        }
    }
    let keys = args.range(1..last + 1);
    let keys = if sort.stores { Keys::destination_last(keys) } else { Keys::plain(keys) };
    Ok(Command::Sort { keys, sort })
}
