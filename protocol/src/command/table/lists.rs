//! Lists: LPUSH, LRANGE and related commands.

use crate::command::flags::{BLOCKING, DENYOOM, FAST, READONLY, WRITE};
use crate::command::spec::{KeySpec, Spec};
use crate::command::tokens::{Tokens, choice, integer, is, timeout_seconds_as_ms};
use crate::command::traits::MOVES_ELEMENT;
use crate::command::{Command, CommandError, Decoded, Keys, Order};
use crate::resp::Args;

/// The elements that LMOVEM moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MoveBatch {
    /// The maximum number of elements. It is positive.
    pub count: u64,
    /// `EXACTLY`: none is moved if there are fewer.
    pub is_exact: bool,
    /// `BULK`: they keep their order, rather than being popped and pushed one by one.
    pub keeps_order: bool,
}

impl MoveBatch {
    /// The length of the shortest list from which anything is moved.
    #[must_use]
    pub fn len_min(self) -> u64 {
        if self.is_exact { self.count } else { 1 }
    }
}

/// An end of a list, or of a sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// `LEFT` of a list, or `MIN` of a sorted set.
    First,
    /// `RIGHT` of a list, or `MAX` of a sorted set.
    Last,
}

/// A command on a list.
#[derive(Clone, Copy, Debug, PartialEq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum ListCommand<'a> {
    /// `LPUSH` and `RPUSH key element…`, and `LPUSHX` and `RPUSHX`, which never create the list.
    Push { end: End, elements: Args<'a>, if_exists: bool },
    /// `LPOP` and `RPOP key [count]`
    Pop { end: End, count: Option<u64> },
    /// `LLEN key`
    Len,
    /// `LINDEX key index`. As for LSET, the index is left unparsed, because an invalid one is an
    /// error only if the key exists.
    Get { index: &'a [u8] },
    /// `LSET key index element`
    Set { index: &'a [u8], element: &'a [u8] },
    /// `LRANGE key start stop`
    Range { start: i64, stop: i64 },
    /// `LTRIM key start stop`
    Trim { start: i64, stop: i64 },
    /// `LREM key count element`
    Remove { count: i64, element: &'a [u8] },
    /// `LINSERT key BEFORE|AFTER pivot element`
    Insert { after: bool, pivot: &'a [u8], element: &'a [u8] },
    /// `LPOS key element [RANK rank] [COUNT count] [MAXLEN len]`
    Find { element: &'a [u8], rank: i64, count: Option<u64>, len_max: u64 },
}

pub(super) const BLOCKING_POP_KEYS: &[KeySpec] =
    &[KeySpec::all_but_last_arg(1, &["RW", "access", "delete"])];

pub(super) const SPECS: &[Spec] = &[
    Spec::new("lpush", -3, WRITE.and(DENYOOM).and(FAST), |args| push(args, End::First, false))
        .doc("1.0.0", "Inserts elements at the head of a list")
        .complexity("O(log N) for each element")
        .keys(&[KeySpec::one(1, &["RW", "insert"])])
        .syntax("key element...")
        .ordered(Order::SIGNAL),
    Spec::new("rpush", -3, WRITE.and(DENYOOM).and(FAST), |args| push(args, End::Last, false))
        .doc("1.0.0", "Inserts elements at the tail of a list")
        .complexity("O(log N) for each element")
        .keys(&[KeySpec::one(1, &["RW", "insert"])])
        .syntax("key element...")
        .ordered(Order::SIGNAL),
    Spec::new("lpushx", -3, WRITE.and(DENYOOM).and(FAST), |args| push(args, End::First, true))
        .doc("2.2.0", "Inserts elements at the head of a list only if it exists")
        .complexity("O(log N) for each element")
        .keys(&[KeySpec::one(1, &["RW", "insert"])])
        .syntax("key element...")
        .ordered(Order::SIGNAL.conditional())
        .notifies("lpush"),
    Spec::new("rpushx", -3, WRITE.and(DENYOOM).and(FAST), |args| push(args, End::Last, true))
        .doc("2.2.0", "Inserts elements at the tail of a list only if it exists")
        .complexity("O(log N) for each element")
        .keys(&[KeySpec::one(1, &["RW", "insert"])])
        .syntax("key element...")
        .ordered(Order::SIGNAL.conditional())
        .notifies("rpush"),
    Spec::new("lpop", -2, WRITE.and(FAST), |args| pop(args, End::First, "lpop"))
        .doc("1.0.0", "Removes and returns elements from the head of a list")
        .complexity("O(log N) for each element")
        .keys(&[KeySpec::one(1, &["RW", "access", "delete"])])
        .syntax("key [count:int]@6.2.0")
        .ordered(Order::PARALLEL),
    Spec::new("rpop", -2, WRITE.and(FAST), |args| pop(args, End::Last, "rpop"))
        .doc("1.0.0", "Removes and returns elements from the tail of a list")
        .complexity("O(log N) for each element")
        .keys(&[KeySpec::one(1, &["RW", "access", "delete"])])
        .syntax("key [count:int]@6.2.0")
        .ordered(Order::PARALLEL),
    Spec::new("llen", 2, READONLY.and(FAST), |args| with_key(args, ListCommand::Len))
        .doc("1.0.0", "Returns the length of a list")
        .keys(&[KeySpec::one(1, &["RO"])])
        .syntax("key"),
    Spec::new("lindex", 3, READONLY, |args| {
        with_key(args, ListCommand::Get { index: args.get(2) })
    })
    .doc("1.0.0", "Returns the list element at an index")
    .complexity("O(log N)")
    .keys(&[KeySpec::one(1, &["RO", "access"])])
    .syntax("key index:int"),
    Spec::new("lset", 4, WRITE.and(DENYOOM), |args| {
        with_key(args, ListCommand::Set { index: args.get(2), element: args.get(3) })
    })
    .doc("1.0.0", "Sets the list element at an index")
    .complexity("O(log N)")
    .keys(&[KeySpec::one(1, &["RW", "update"])])
    .syntax("key index:int element")
    .ordered(Order::PARALLEL),
    Spec::new("lrange", 4, READONLY, |args| {
        let (start, stop) = range(args)?;
        with_key(args, ListCommand::Range { start, stop })
    })
    .doc("1.0.0", "Returns the list elements in an index range")
    .complexity("O(log N + M) with M the elements read")
    .keys(&[KeySpec::one(1, &["RO", "access"])])
    .syntax("key start:int stop:int"),
    Spec::new("ltrim", 4, WRITE, |args| {
        let (start, stop) = range(args)?;
        with_key(args, ListCommand::Trim { start, stop })
    })
    .doc("1.0.0", "Trims a list to an index range")
    .complexity("O(log N + M) with M the elements removed")
    .keys(&[KeySpec::one(1, &["RW", "delete"])])
    .syntax("key start:int stop:int")
    .ordered(Order::PARALLEL),
    Spec::new("lrem", 4, WRITE, |args| {
        with_key(args, ListCommand::Remove { count: integer(args.get(2))?, element: args.get(3) })
    })
    .doc("1.0.0", "Removes occurrences of an element from a list")
    .complexity("O(N) with N the elements of the list")
    .keys(&[KeySpec::one(1, &["RW", "delete"])])
    .syntax("key count:int element")
    .ordered(Order::PARALLEL),
    Spec::new("linsert", 5, WRITE.and(DENYOOM), |args| {
        let after = choice(args.get(2), &[("BEFORE", false), ("AFTER", true)])?;
        with_key(args, ListCommand::Insert { after, pivot: args.get(3), element: args.get(4) })
    })
    .doc("2.2.0", "Inserts an element before or after a pivot element of a list")
    .complexity("O(N) with N the elements before the pivot")
    .keys(&[KeySpec::one(1, &["RW", "insert"])])
    .syntax("key (where: BEFORE | AFTER) pivot element")
    .ordered(Order::SIGNAL),
    Spec::new("lpos", -3, READONLY, find)
        .doc("6.0.6", "Returns the indices at which an element occurs in a list")
        .complexity("O(N) with N the elements of the list")
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .syntax("key element [RANK rank:int] [COUNT num-matches:int] [MAXLEN len:int]"),
    Spec::new("rpoplpush", 3, WRITE.and(DENYOOM), |args| {
        let (keys, block_ms) = (Keys::plain(args.slice(1)), None);
        Ok(Command::ListMove { keys, from: End::Last, to: End::First, batch: None, block_ms })
    })
    .doc("1.2.0", "Moves the tail of one list to the head of another")
    .complexity("O(log N)")
    .deprecated("6.2.0", "`LMOVE` with the `RIGHT` and `LEFT` arguments")
    .keys(&[KeySpec::one(1, &["RW", "access", "delete"]), KeySpec::one(2, &["RW", "insert"])])
    .syntax("source:key destination:key")
    .ordered(Order::SIGNAL)
    .traits(MOVES_ELEMENT),
    Spec::new("lmove", 5, WRITE.and(DENYOOM), |args| {
        let (from, to) = (end(args.get(3))?, end(args.get(4))?);
        let keys = Keys::plain(args.range(1..3));
        Ok(Command::ListMove { keys, from, to, batch: None, block_ms: None })
    })
    .doc("6.2.0", "Pops an element from one list and pushes it onto another")
    .complexity("O(log N)")
    .keys(&[KeySpec::one(1, &["RW", "access", "delete"]), KeySpec::one(2, &["RW", "insert"])])
    .syntax("source:key destination:key (wherefrom: LEFT | RIGHT) (whereto: LEFT | RIGHT)")
    .ordered(Order::SIGNAL)
    .traits(MOVES_ELEMENT),
    Spec::new("lmovem", -5, WRITE.and(DENYOOM), |args| move_batch(args, false))
        .doc("8.10.0", "Moves several elements from one list to another")
        .complexity("O(log N) for each element")
        .keys(&[KeySpec::one(1, &["RW", "access", "delete"]), KeySpec::one(2, &["RW", "insert"])])
        .syntax(
            "source:key destination:key (wherefrom: LEFT | RIGHT) (whereto: LEFT | RIGHT) \
             [how-many: (selector: COUNT count:int | EXACTLY exactly:int) (ordering: OBO | BULK)]",
        )
        .ordered(Order::SIGNAL)
        .traits(MOVES_ELEMENT),
    Spec::new("lmpop", -4, WRITE, |args| multi_pop(args, 1, false))
        .doc("7.0.0", "Pops elements from the first non-empty list")
        .complexity("O(N + log M) with N the number of keys and M the elements of the list")
        .keys(&[KeySpec::counted(1, 1, &["RW", "access", "delete"])])
        .syntax("numkeys:int key... (where: LEFT | RIGHT) [COUNT count:int]")
        .ordered(Order::PARALLEL),
    Spec::new("blpop", -3, WRITE.and(BLOCKING), |args| blocking_pop(args, End::First, false))
        .doc("2.0.0", "Pops the head of the first non-empty list, blocking if all are empty")
        .complexity("O(N) with N the number of keys")
        .keys(BLOCKING_POP_KEYS)
        .not_routed_by_key()
        .syntax("key... timeout:double")
        .ordered(Order::PARALLEL),
    Spec::new("brpop", -3, WRITE.and(BLOCKING), |args| blocking_pop(args, End::Last, false))
        .doc("2.0.0", "Pops the tail of the first non-empty list, blocking if all are empty")
        .complexity("O(N) with N the number of keys")
        .keys(BLOCKING_POP_KEYS)
        .not_routed_by_key()
        .syntax("key... timeout:double")
        .ordered(Order::PARALLEL),
    Spec::new("brpoplpush", 4, WRITE.and(DENYOOM).and(BLOCKING), |args| {
        let (keys, block_ms) = (Keys::plain(args.range(1..3)), timeout_seconds_as_ms(args.get(3))?);
        let (from, to) = (End::Last, End::First);
        Ok(Command::ListMove { keys, from, to, batch: None, block_ms: Some(block_ms) })
    })
    .doc("2.2.0", "Moves the tail of one list to the head of another, blocking if empty")
    .complexity("O(log N)")
    .deprecated("6.2.0", "`BLMOVE` with the `RIGHT` and `LEFT` arguments")
    .keys(&[KeySpec::one(1, &["RW", "access", "delete"]), KeySpec::one(2, &["RW", "insert"])])
    .not_routed_by_key()
    .syntax("source:key destination:key timeout:double")
    .ordered(Order::SIGNAL)
    .traits(MOVES_ELEMENT),
    Spec::new("blmove", 6, WRITE.and(DENYOOM).and(BLOCKING), |args| {
        let (from, to) = (end(args.get(3))?, end(args.get(4))?);
        let (keys, block_ms) = (Keys::plain(args.range(1..3)), timeout_seconds_as_ms(args.get(5))?);
        Ok(Command::ListMove { keys, from, to, batch: None, block_ms: Some(block_ms) })
    })
    .doc("6.2.0", "Moves an element between lists, blocking if the source is empty")
    .complexity("O(log N)")
    .keys(&[KeySpec::one(1, &["RW", "access", "delete"]), KeySpec::one(2, &["RW", "insert"])])
    .not_routed_by_key()
    .syntax(
        "source:key destination:key (wherefrom: LEFT | RIGHT) (whereto: LEFT | RIGHT) \
         timeout:double",
    )
    .ordered(Order::SIGNAL)
    .traits(MOVES_ELEMENT),
    Spec::new("blmovem", -6, WRITE.and(DENYOOM).and(BLOCKING), |args| move_batch(args, true))
        .doc("8.10.0", "Moves several elements between lists, blocking if the source has too few")
        .complexity("O(log N) for each element")
        .keys(&[KeySpec::one(1, &["RW", "access", "delete"]), KeySpec::one(2, &["RW", "insert"])])
        .not_routed_by_key()
        .syntax(
            "source:key destination:key (wherefrom: LEFT | RIGHT) (whereto: LEFT | RIGHT) \
             timeout:double \
             [how-many: (selector: COUNT count:int | EXACTLY exactly:int) (ordering: OBO | BULK)]",
        )
        .ordered(Order::SIGNAL)
        .traits(MOVES_ELEMENT),
    Spec::new("blmpop", -5, WRITE.and(BLOCKING), |args| multi_pop(args, 2, false))
        .doc("7.0.0", "Pops elements from the first non-empty list, blocking if all are empty")
        .complexity("O(N + log M) with N the number of keys and M the elements of the list")
        .keys(&[KeySpec::counted(2, 1, &["RW", "access", "delete"])])
        .not_routed_by_key()
        .syntax("timeout:double numkeys:int key... (where: LEFT | RIGHT) [COUNT count:int]")
        .ordered(Order::PARALLEL),
];

fn with_key<'a>(args: Args<'a>, command: ListCommand<'a>) -> Decoded<'a> {
    Ok(Command::List { key: args.get(1), command })
}

/// Decodes LPUSH and RPUSH, or LPUSHX and RPUSHX if `if_exists`.
fn push(args: Args<'_>, end: End, if_exists: bool) -> Decoded<'_> {
    with_key(args, ListCommand::Push { end, elements: args.slice(2), if_exists })
}

fn pop<'a>(args: Args<'a>, end: End, command: &'static str) -> Decoded<'a> {
    if args.len() > 3 {
        return Err(CommandError::WrongArity { command });
    }
    with_key(args, ListCommand::Pop { end, count: optional_count(args)? })
}

/// Parses the optional count after the key.
pub(super) fn optional_count(args: Args<'_>) -> Result<Option<u64>, CommandError> {
    match (args.len(), args.try_get(2)) {
        (4.., _) => Err(CommandError::Syntax),
        (_, None) => Ok(None),
        (_, Some(token)) => {
            non_negative(token, "ERR value is out of range, must be positive").map(Some)
        }
    }
}

/// Parses the `start stop` indices of LRANGE and LTRIM.
fn range(args: Args<'_>) -> Result<(i64, i64), CommandError> {
    Ok((integer(args.get(2))?, integer(args.get(3))?))
}

fn end(token: &[u8]) -> Result<End, CommandError> {
    choice(token, &[("LEFT", End::First), ("RIGHT", End::Last)])
}

/// Decodes LMOVEM and BLMOVEM.
fn move_batch(args: Args<'_>, blocks: bool) -> Decoded<'_> {
    const NOT_POSITIVE: &str = "ERR count should be greater than 0";
    let (from, to) = (end(args.get(3))?, end(args.get(4))?);
    let block_ms = blocks.then(|| timeout_seconds_as_ms(args.get(5))).transpose()?;
    let options = args.slice(5 + usize::from(blocks));
    let batch = match options.len() {
        0 => MoveBatch { count: 1, is_exact: false, keeps_order: true },
        3 => MoveBatch {
            is_exact: choice(options.get(0), &[("COUNT", false), ("EXACTLY", true)])?,
            count: match non_negative(options.get(1), NOT_POSITIVE)? {
                0 => return Err(CommandError::Static(NOT_POSITIVE)),
                count => count,
            },
            keeps_order: choice(options.get(2), &[("OBO", false), ("BULK", true)])?,
        },
        _ => return Err(CommandError::Syntax),
    };
    let keys = Keys::plain(args.range(1..3));
    Ok(Command::ListMove { keys, from, to, batch: Some(batch), block_ms })
}

/// Decodes LPOS.
fn find(args: Args<'_>) -> Decoded<'_> {
    let (mut rank, mut count, mut len_max) = (1, None, 0);
    let mut tokens = Tokens::new(args, 3);
    while let Some(token) = tokens.next() {
        if is(token, "RANK") {
            rank = tokens.integer()?;
            if rank == i64::MIN {
                return Err(CommandError::Static(
                    "ERR value is out of range, value must between -9223372036854775807 and \
                     9223372036854775807",
                ));
            }
            if rank == 0 {
                return Err(CommandError::Static(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second \
                     ... or use negative to start from the end of the list",
                ));
            }
        } else if is(token, "COUNT") {
            count = Some(non_negative(tokens.value()?, "ERR COUNT can't be negative")?);
        } else if is(token, "MAXLEN") {
            len_max = non_negative(tokens.value()?, "ERR MAXLEN can't be negative")?;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    with_key(args, ListCommand::Find { element: args.get(2), rank, count, len_max })
}

/// Parses a non-negative integer, failing with the given message.
pub(super) fn non_negative(token: &[u8], error: &'static str) -> Result<u64, CommandError> {
    let number = integer(token).ok().and_then(|number| u64::try_from(number).ok());
    number.ok_or(CommandError::Static(error))
}

/// Decodes `key… timeout`, as in BLPOP and BZPOPMIN.
pub(super) fn blocking_pop(args: Args<'_>, end: End, sorted: bool) -> Decoded<'_> {
    let last = args.len() - 1;
    let (keys, block_ms) =
        (Keys::plain(args.range(1..last)), timeout_seconds_as_ms(args.get(last))?);
    Ok(Command::MultiPop { keys, sorted, end, count: None, block_ms: Some(block_ms) })
}

/// Decodes `numkeys key… end [COUNT count]`, as in LMPOP and ZMPOP, with `numkeys` at index `at`.
/// The blocking variants have a timeout before it.
pub(super) fn multi_pop(args: Args<'_>, at: usize, sorted: bool) -> Decoded<'_> {
    let block_ms = if at > 1 { Some(timeout_seconds_as_ms(args.get(1))?) } else { None };
    let keys = counted_keys(args, at, "numkeys")?;
    let mut tokens = Tokens::new(args, at + 1 + keys.len());
    let token = tokens.value()?;
    let end = match sorted {
        true => choice(token, &[("MIN", End::First), ("MAX", End::Last)])?,
        false => end(token)?,
    };
    let mut count = None;
    while let Some(token) = tokens.next() {
        if !is(token, "COUNT") || count.is_some() {
            return Err(CommandError::Syntax);
        }
        const INVALID: &str = "ERR count should be greater than 0";
        let requested = non_negative(tokens.value()?, INVALID)?;
        count =
            Some(Some(requested).filter(|count| *count > 0).ok_or(CommandError::Static(INVALID))?);
    }
    Ok(Command::MultiPop { keys, sorted, end, count: count.or(Some(1)), block_ms })
}

/// Parses `numkeys key…`, with `numkeys` at index `at`.
pub(super) fn counted_keys<'a>(
    args: Args<'a>,
    at: usize,
    name: &'static str,
) -> Result<Keys<'a>, CommandError> {
    let (count, is_named) = (integer(args.get(at)), name != "numkeys");
    if is_named {
        count.clone()?;
    }
    let count = count.ok().and_then(|count| usize::try_from(count).ok());
    let Some(count) = count.filter(|count| *count > 0) else {
        return Err(match is_named {
            false => CommandError::Static("ERR numkeys should be greater than 0"),
            true => CommandError::Formatted(
                format!("ERR at least 1 input key is needed for '{name}' command").into(),
            ),
        });
    };
    if count > args.len().saturating_sub(at + 1) {
        return Err(match args.get(0) {
            name if is(name, "SINTERCARD") => {
                CommandError::Static("ERR Number of keys can't be greater than number of args")
            }
            _ => CommandError::Syntax,
        });
    }
    Ok(Keys::plain(args.range(at + 1..at + 1 + count)))
}
