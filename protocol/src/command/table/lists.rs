//! Lists: LPUSH, LRANGE and related commands.

use crate::command::flags::{BLOCKING, DENYOOM, FAST, READONLY, WRITE};
use crate::command::spec::{Arg, KEY, KeySpec, Spec};
use crate::command::words::{Words, choice, integer, is, timeout_of_seconds};
use crate::command::{Command, Decoded, Keys, Refused};
use crate::resp::Args;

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

const ELEMENT: Arg = Arg::string("element");
const ELEMENTS: Arg = ELEMENT.multiple();
const COUNT: Arg = Arg::integer("count").optional().since("6.2.0");
pub(super) const TIMEOUT: Arg = Arg::double("timeout");
pub(super) const WAITS: &[KeySpec] = &[KeySpec::to_last_but_one(1, &["RW", "access", "delete"])];
const ENDS: &[Arg] = &[Arg::word("LEFT"), Arg::word("RIGHT")];

pub(super) const ROWS: &[Spec] = &[
    Spec::new("lpush", -3, WRITE.and(DENYOOM).and(FAST), |args| push(args, End::First, false))
        .about("1.0.0", "Inserts elements at the head of a list")
        .costs("O(log N) for each element")
        .keys(&[KeySpec::one(1, &["RW", "insert"])])
        .args(&[KEY, ELEMENTS]),
    Spec::new("rpush", -3, WRITE.and(DENYOOM).and(FAST), |args| push(args, End::Last, false))
        .about("1.0.0", "Inserts elements at the tail of a list")
        .costs("O(log N) for each element")
        .keys(&[KeySpec::one(1, &["RW", "insert"])])
        .args(&[KEY, ELEMENTS]),
    Spec::new("lpushx", -3, WRITE.and(DENYOOM).and(FAST), |args| push(args, End::First, true))
        .about("2.2.0", "Inserts elements at the head of a list only if it exists")
        .costs("O(log N) for each element")
        .keys(&[KeySpec::one(1, &["RW", "insert"])])
        .args(&[KEY, ELEMENTS]),
    Spec::new("rpushx", -3, WRITE.and(DENYOOM).and(FAST), |args| push(args, End::Last, true))
        .about("2.2.0", "Inserts elements at the tail of a list only if it exists")
        .costs("O(log N) for each element")
        .keys(&[KeySpec::one(1, &["RW", "insert"])])
        .args(&[KEY, ELEMENTS]),
    Spec::new("lpop", -2, WRITE.and(FAST), |args| pop(args, End::First, "lpop"))
        .about("1.0.0", "Removes and returns elements from the head of a list")
        .costs("O(log N) for each element")
        .keys(&[KeySpec::one(1, &["RW", "access", "delete"])])
        .args(&[KEY, COUNT]),
    Spec::new("rpop", -2, WRITE.and(FAST), |args| pop(args, End::Last, "rpop"))
        .about("1.0.0", "Removes and returns elements from the tail of a list")
        .costs("O(log N) for each element")
        .keys(&[KeySpec::one(1, &["RW", "access", "delete"])])
        .args(&[KEY, COUNT]),
    Spec::new("llen", 2, READONLY.and(FAST), |args| of(args, ListCommand::Len))
        .about("1.0.0", "Returns the length of a list")
        .keys(&[KeySpec::one(1, &["RO"])])
        .args(&[KEY]),
    Spec::new("lindex", 3, READONLY, |args| of(args, ListCommand::Get { index: args.get(2) }))
        .about("1.0.0", "Returns the list element at an index")
        .costs("O(log N)")
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .args(&[KEY, Arg::integer("index")]),
    Spec::new("lset", 4, WRITE.and(DENYOOM), |args| {
        of(args, ListCommand::Set { index: args.get(2), element: args.get(3) })
    })
    .about("1.0.0", "Sets the list element at an index")
    .costs("O(log N)")
    .keys(&[KeySpec::one(1, &["RW", "update"])])
    .args(&[KEY, Arg::integer("index"), ELEMENT]),
    Spec::new("lrange", 4, READONLY, |args| {
        let (start, stop) = range(args)?;
        of(args, ListCommand::Range { start, stop })
    })
    .about("1.0.0", "Returns the list elements in an index range")
    .costs("O(log N + M) with M the elements read")
    .keys(&[KeySpec::one(1, &["RO", "access"])])
    .args(&[KEY, Arg::integer("start"), Arg::integer("stop")]),
    Spec::new("ltrim", 4, WRITE, |args| {
        let (start, stop) = range(args)?;
        of(args, ListCommand::Trim { start, stop })
    })
    .about("1.0.0", "Trims a list to an index range")
    .costs("O(log N + M) with M the elements removed")
    .keys(&[KeySpec::one(1, &["RW", "delete"])])
    .args(&[KEY, Arg::integer("start"), Arg::integer("stop")]),
    Spec::new("lrem", 4, WRITE, |args| {
        of(args, ListCommand::Remove { count: integer(args.get(2))?, element: args.get(3) })
    })
    .about("1.0.0", "Removes occurrences of an element from a list")
    .costs("O(N) with N the elements of the list")
    .keys(&[KeySpec::one(1, &["RW", "delete"])])
    .args(&[KEY, Arg::integer("count"), ELEMENT]),
    Spec::new("linsert", 5, WRITE.and(DENYOOM), |args| {
        let after = choice(args.get(2), &[("BEFORE", false), ("AFTER", true)])?;
        of(args, ListCommand::Insert { after, pivot: args.get(3), element: args.get(4) })
    })
    .about("2.2.0", "Inserts an element before or after a pivot element of a list")
    .costs("O(N) with N the elements before the pivot")
    .keys(&[KeySpec::one(1, &["RW", "insert"])])
    .args(&[
        KEY,
        Arg::one_of("where", &[Arg::word("BEFORE"), Arg::word("AFTER")]),
        Arg::string("pivot"),
        ELEMENT,
    ]),
    Spec::new("lpos", -3, READONLY, find)
        .about("6.0.6", "Returns the indices at which an element occurs in a list")
        .costs("O(N) with N the elements of the list")
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .args(&[
            KEY,
            ELEMENT,
            Arg::integer("rank").after("RANK").optional(),
            Arg::integer("num-matches").after("COUNT").optional(),
            Arg::integer("len").after("MAXLEN").optional(),
        ]),
    Spec::new("rpoplpush", 3, WRITE.and(DENYOOM), |args| {
        let (keys, wait_ms) = (Keys::plain(args.slice(1)), None);
        Ok(Command::MoveElement { keys, from: End::Last, to: End::First, wait_ms })
    })
    .about("1.2.0", "Moves the tail of one list to the head of another")
    .costs("O(log N)")
    .deprecated("6.2.0", "`LMOVE` with the `RIGHT` and `LEFT` arguments")
    .keys(&[KeySpec::one(1, &["RW", "access", "delete"]), KeySpec::one(2, &["RW", "insert"])])
    .args(&[Arg::key("source", 0), Arg::key("destination", 1)]),
    Spec::new("lmove", 5, WRITE.and(DENYOOM), |args| {
        let (from, to) = (end(args.get(3))?, end(args.get(4))?);
        Ok(Command::MoveElement { keys: Keys::plain(args.range(1..3)), from, to, wait_ms: None })
    })
    .about("6.2.0", "Pops an element from one list and pushes it onto another")
    .costs("O(log N)")
    .keys(&[KeySpec::one(1, &["RW", "access", "delete"]), KeySpec::one(2, &["RW", "insert"])])
    .args(&[
        Arg::key("source", 0),
        Arg::key("destination", 1),
        Arg::one_of("wherefrom", ENDS),
        Arg::one_of("whereto", ENDS),
    ]),
    Spec::new("lmpop", -4, WRITE, |args| pop_first(args, 1, false))
        .about("7.0.0", "Pops elements from the first non-empty list")
        .costs("O(N + log M) with N the number of keys and M the elements of the list")
        .keys(&[KeySpec::counted(1, 1, &["RW", "access", "delete"])])
        .args(&[
            Arg::integer("numkeys"),
            KEY.multiple(),
            Arg::one_of("where", ENDS),
            Arg::integer("count").after("COUNT").optional(),
        ]),
    Spec::new("blpop", -3, WRITE.and(BLOCKING), |args| pop_or_wait(args, End::First, false))
        .about("2.0.0", "Pops the head of the first non-empty list, blocking if all are empty")
        .costs("O(N) with N the number of keys")
        .keys(WAITS)
        .runs_here()
        .args(&[KEY.multiple(), TIMEOUT]),
    Spec::new("brpop", -3, WRITE.and(BLOCKING), |args| pop_or_wait(args, End::Last, false))
        .about("2.0.0", "Pops the tail of the first non-empty list, blocking if all are empty")
        .costs("O(N) with N the number of keys")
        .keys(WAITS)
        .runs_here()
        .args(&[KEY.multiple(), TIMEOUT]),
    Spec::new("brpoplpush", 4, WRITE.and(DENYOOM).and(BLOCKING), |args| {
        let (keys, wait_ms) = (Keys::plain(args.range(1..3)), timeout_of_seconds(args.get(3))?);
        Ok(Command::MoveElement { keys, from: End::Last, to: End::First, wait_ms: Some(wait_ms) })
    })
    .about("2.2.0", "Moves the tail of one list to the head of another, blocking if empty")
    .costs("O(log N)")
    .deprecated("6.2.0", "`BLMOVE` with the `RIGHT` and `LEFT` arguments")
    .keys(&[KeySpec::one(1, &["RW", "access", "delete"]), KeySpec::one(2, &["RW", "insert"])])
    .runs_here()
    .args(&[Arg::key("source", 0), Arg::key("destination", 1), TIMEOUT]),
    Spec::new("blmove", 6, WRITE.and(DENYOOM).and(BLOCKING), |args| {
        let (from, to) = (end(args.get(3))?, end(args.get(4))?);
        let (keys, wait_ms) = (Keys::plain(args.range(1..3)), timeout_of_seconds(args.get(5))?);
        Ok(Command::MoveElement { keys, from, to, wait_ms: Some(wait_ms) })
    })
    .about("6.2.0", "Moves an element between lists, blocking if the source is empty")
    .costs("O(log N)")
    .keys(&[KeySpec::one(1, &["RW", "access", "delete"]), KeySpec::one(2, &["RW", "insert"])])
    .runs_here()
    .args(&[
        Arg::key("source", 0),
        Arg::key("destination", 1),
        Arg::one_of("wherefrom", ENDS),
        Arg::one_of("whereto", ENDS),
        TIMEOUT,
    ]),
    Spec::new("blmpop", -5, WRITE.and(BLOCKING), |args| pop_first(args, 2, false))
        .about("7.0.0", "Pops elements from the first non-empty list, blocking if all are empty")
        .costs("O(N + log M) with N the number of keys and M the elements of the list")
        .keys(&[KeySpec::counted(2, 1, &["RW", "access", "delete"])])
        .runs_here()
        .args(&[
            TIMEOUT,
            Arg::integer("numkeys"),
            KEY.multiple(),
            Arg::one_of("where", ENDS),
            Arg::integer("count").after("COUNT").optional(),
        ]),
];

fn of<'a>(args: Args<'a>, command: ListCommand<'a>) -> Decoded<'a> {
    Ok(Command::List { key: args.get(1), command })
}

fn push(args: Args<'_>, end: End, if_exists: bool) -> Decoded<'_> {
    of(args, ListCommand::Push { end, elements: args.slice(2), if_exists })
}

fn pop<'a>(args: Args<'a>, end: End, command: &'static str) -> Decoded<'a> {
    if args.len() > 3 {
        return Err(Refused::WrongArity { command });
    }
    of(args, ListCommand::Pop { end, count: count_of(args)? })
}

/// Parses the optional count after the key.
pub(super) fn count_of(args: Args<'_>) -> Result<Option<u64>, Refused> {
    match (args.len(), args.try_get(2)) {
        (4.., _) => Err(Refused::Syntax),
        (_, None) => Ok(None),
        (_, Some(word)) => natural(word, "ERR value is out of range, must be positive").map(Some),
    }
}

fn range(args: Args<'_>) -> Result<(i64, i64), Refused> {
    Ok((integer(args.get(2))?, integer(args.get(3))?))
}

fn end(word: &[u8]) -> Result<End, Refused> {
    choice(word, &[("LEFT", End::First), ("RIGHT", End::Last)])
}

fn find(args: Args<'_>) -> Decoded<'_> {
    let (mut rank, mut count, mut len_max) = (1, None, 0);
    let mut words = Words::new(args, 3);
    while let Some(word) = words.next() {
        if is(word, "RANK") {
            rank = words.integer()?;
            if rank == i64::MIN {
                return Err(Refused::Text(
                    "ERR value is out of range, value must between -9223372036854775807 and \
                     9223372036854775807",
                ));
            }
            if rank == 0 {
                return Err(Refused::Text(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second \
                     ... or use negative to start from the end of the list",
                ));
            }
        } else if is(word, "COUNT") {
            count = Some(natural(words.value()?, "ERR COUNT can't be negative")?);
        } else if is(word, "MAXLEN") {
            len_max = natural(words.value()?, "ERR MAXLEN can't be negative")?;
        } else {
            return Err(Refused::Syntax);
        }
    }
    of(args, ListCommand::Find { element: args.get(2), rank, count, len_max })
}

/// Parses a non-negative integer, failing with the given message.
pub(super) fn natural(word: &[u8], refused: &'static str) -> Result<u64, Refused> {
    let number = integer(word).ok().and_then(|number| u64::try_from(number).ok());
    number.ok_or(Refused::Text(refused))
}

/// Decodes `key… timeout`, as in BLPOP and BZPOPMIN.
pub(super) fn pop_or_wait(args: Args<'_>, end: End, sorted: bool) -> Decoded<'_> {
    let last = args.len() - 1;
    let (keys, wait_ms) = (Keys::plain(args.range(1..last)), timeout_of_seconds(args.get(last))?);
    Ok(Command::PopFirst { keys, sorted, end, count: None, wait_ms: Some(wait_ms) })
}

/// Decodes `numkeys key… end [COUNT count]`, as in LMPOP and ZMPOP, with `numkeys` at index `at`.
/// The blocking variants have a timeout before it.
pub(super) fn pop_first(args: Args<'_>, at: usize, sorted: bool) -> Decoded<'_> {
    let wait_ms = if at > 1 { Some(timeout_of_seconds(args.get(1))?) } else { None };
    let keys = counted_keys(args, at, "numkeys")?;
    let mut words = Words::new(args, at + 1 + keys.len());
    let word = words.value()?;
    let end = match sorted {
        true => choice(word, &[("MIN", End::First), ("MAX", End::Last)])?,
        false => end(word)?,
    };
    let mut count = None;
    while let Some(word) = words.next() {
        if !is(word, "COUNT") || count.is_some() {
            return Err(Refused::Syntax);
        }
        const REFUSED: &str = "ERR count should be greater than 0";
        let wanted = natural(words.value()?, REFUSED)?;
        count = Some(Some(wanted).filter(|count| *count > 0).ok_or(Refused::Text(REFUSED))?);
    }
    Ok(Command::PopFirst { keys, sorted, end, count: count.or(Some(1)), wait_ms })
}

/// Parses `numkeys key…`, with `numkeys` at index `at`.
pub(super) fn counted_keys<'a>(
    args: Args<'a>,
    at: usize,
    name: &'static str,
) -> Result<Keys<'a>, Refused> {
    let (count, is_named) = (integer(args.get(at)), name != "numkeys");
    if is_named {
        count.clone()?;
    }
    let count = count.ok().and_then(|count| usize::try_from(count).ok());
    let Some(count) = count.filter(|count| *count > 0) else {
        return Err(match is_named {
            false => Refused::Text("ERR numkeys should be greater than 0"),
            true => Refused::Quoting(
                format!("ERR at least 1 input key is needed for '{name}' command").into(),
            ),
        });
    };
    if count > args.len().saturating_sub(at + 1) {
        return Err(match args.get(0) {
            name if is(name, "SINTERCARD") => {
                Refused::Text("ERR Number of keys can't be greater than number of args")
            }
            _ => Refused::Syntax,
        });
    }
    Ok(Keys::plain(args.range(at + 1..at + 1 + count)))
}
