//! Hash field expiry: HEXPIRE, HGETEX and related commands.

use crate::command::flags::{DENYOOM, FAST, READONLY, WRITE};
use crate::command::spec::{Arg, KEY, KeySpec, Spec};
use crate::command::words::{choice, integer, is};
use crate::command::{Command, Decoded, ExpireCondition, Expiry, Keys, Refused};
use crate::resp::{Args, parse_i64};

use super::hashes::{HashCommand, HashRead};
use super::keyspace::TimeUnit;

/// A command that modifies hash fields or their TTLs.
#[derive(Clone, Copy, Debug, PartialEq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum FieldCommand<'a> {
    /// `HEXPIRE`, `HPEXPIRE`, `HEXPIREAT`, `HPEXPIREAT key time [condition] FIELDS count field…`
    Expire { fields: Args<'a>, expiry: Expiry, condition: ExpireCondition },
    /// `HPERSIST key FIELDS count field…`
    Persist { fields: Args<'a> },
    /// `HGETEX key [expiry] FIELDS count field…`. Without an expiry, the TTLs are unchanged.
    GetEx { fields: Args<'a>, expiry: Expiry },
    /// `HGETDEL key FIELDS count field…`
    GetDel { fields: Args<'a> },
    /// `HSETEX key [FNX|FXX] [expiry] FIELDS count (field value)…`: writes all or nothing. With a condition, all fields
    /// must exist, or none of them.
    SetEx { pairs: Keys<'a>, expiry: Expiry, exist: Option<bool> },
}

const FIELDS: Arg =
    Arg::block("fields", &[Arg::integer("numfields"), Arg::string("field").multiple()])
        .after("FIELDS");
const CONDITION: Arg =
    Arg::one_of("condition", &[Arg::word("NX"), Arg::word("XX"), Arg::word("GT"), Arg::word("LT")])
        .optional();
const TIMES: [Arg; 4] = [
    Arg::integer("seconds").after("EX"),
    Arg::integer("milliseconds").after("PX"),
    Arg::unix_time("unix-time-seconds").after("EXAT"),
    Arg::unix_time("unix-time-milliseconds").after("PXAT"),
];
const COST: &str = "O(N log M) with N the fields requested and M the size of the hash";

const SECONDS: &[Arg] = &[KEY, Arg::integer("seconds"), CONDITION, FIELDS];
const MILLISECONDS: &[Arg] = &[KEY, Arg::integer("milliseconds"), CONDITION, FIELDS];
const AT_SECONDS: &[Arg] = &[KEY, Arg::unix_time("unix-time-seconds"), CONDITION, FIELDS];
const AT_MILLISECONDS: &[Arg] = &[KEY, Arg::unix_time("unix-time-milliseconds"), CONDITION, FIELDS];

pub(super) const ROWS: &[Spec] = &[
    Spec::new("hexpire", -6, WRITE.and(FAST), |args| expire(args, Expiry::Ex))
        .about("7.4.0", "Sets the TTL of hash fields in seconds")
        .costs(COST)
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .args(SECONDS),
    Spec::new("hpexpire", -6, WRITE.and(FAST), |args| expire(args, Expiry::Px))
        .about("7.4.0", "Sets the TTL of hash fields in milliseconds")
        .costs(COST)
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .args(MILLISECONDS),
    Spec::new("hexpireat", -6, WRITE.and(FAST), |args| expire(args, Expiry::ExAt))
        .about("7.4.0", "Sets the expiry time of hash fields as a Unix time in seconds")
        .costs(COST)
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .args(AT_SECONDS),
    Spec::new("hpexpireat", -6, WRITE.and(FAST), |args| expire(args, Expiry::PxAt))
        .about("7.4.0", "Sets the expiry time of hash fields as a Unix time in milliseconds")
        .costs(COST)
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .args(AT_MILLISECONDS),
    Spec::new("httl", -5, READONLY.and(FAST), |args| deadlines(args, TimeUnit::Seconds, false))
        .about("7.4.0", "Returns the remaining TTL of hash fields in seconds")
        .costs(COST)
        .tips(&["nondeterministic_output"])
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .args(&[KEY, FIELDS]),
    Spec::new("hpttl", -5, READONLY.and(FAST), |args| {
        deadlines(args, TimeUnit::Milliseconds, false)
    })
    .about("7.4.0", "Returns the remaining TTL of hash fields in milliseconds")
    .costs(COST)
    .tips(&["nondeterministic_output"])
    .keys(&[KeySpec::one(1, &["RO", "access"])])
    .args(&[KEY, FIELDS]),
    Spec::new("hexpiretime", -5, READONLY.and(FAST), |args| {
        deadlines(args, TimeUnit::Seconds, true)
    })
    .about("7.4.0", "Returns the expiry time of hash fields as a Unix time in seconds")
    .costs(COST)
    .keys(&[KeySpec::one(1, &["RO", "access"])])
    .args(&[KEY, FIELDS]),
    Spec::new("hpexpiretime", -5, READONLY.and(FAST), |args| {
        deadlines(args, TimeUnit::Milliseconds, true)
    })
    .about("7.4.0", "Returns the expiry time of hash fields as a Unix time in milliseconds")
    .costs(COST)
    .keys(&[KeySpec::one(1, &["RO", "access"])])
    .args(&[KEY, FIELDS]),
    Spec::new("hpersist", -5, WRITE.and(FAST), |args| {
        change(args, FieldCommand::Persist { fields: counted(args)? })
    })
    .about("7.4.0", "Removes the TTL of hash fields")
    .costs(COST)
    .keys(&[KeySpec::one(1, &["RW", "update"])])
    .args(&[KEY, FIELDS]),
    Spec::new("hgetex", -5, WRITE.and(FAST), get_ex)
        .about("8.0.0", "Returns the values of hash fields and optionally changes their TTL")
        .costs(COST)
        .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
        .args(&[
            KEY,
            Arg::one_of(
                "expiration",
                &[TIMES[0], TIMES[1], TIMES[2], TIMES[3], Arg::word("PERSIST")],
            )
            .optional(),
            FIELDS,
        ]),
    Spec::new("hgetdel", -5, WRITE.and(FAST), |args| {
        change(args, FieldCommand::GetDel { fields: counted(args)? })
    })
    .about("8.0.0", "Returns the values of hash fields and deletes the fields")
    .costs(COST)
    .keys(&[KeySpec::one(1, &["RW", "access", "delete"])])
    .args(&[KEY, FIELDS]),
    Spec::new("hsetex", -6, WRITE.and(DENYOOM).and(FAST), set_ex)
        .about("8.0.0", "Sets hash fields, with an optional condition and TTL")
        .costs(COST)
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .args(&[
            KEY,
            Arg::one_of("condition", &[Arg::word("FNX"), Arg::word("FXX")]).optional(),
            Arg::one_of(
                "expiration",
                &[TIMES[0], TIMES[1], TIMES[2], TIMES[3], Arg::word("KEEPTTL")],
            )
            .optional(),
            Arg::block(
                "fields",
                &[
                    Arg::integer("numfields"),
                    Arg::block("data", &[Arg::string("field"), Arg::string("value")]).multiple(),
                ],
            )
            .after("FIELDS"),
        ]),
];

fn change<'a>(args: Args<'a>, command: FieldCommand<'a>) -> Decoded<'a> {
    Ok(Command::Hash { key: args.get(1), command: HashCommand::Fields(command) })
}

fn deadlines(args: Args<'_>, unit: TimeUnit, absolute: bool) -> Decoded<'_> {
    let command = HashRead::Deadlines { fields: counted(args)?, unit, absolute };
    Ok(Command::Hash { key: args.get(1), command: HashCommand::Read(command) })
}

/// Parses `FIELDS numfields field…` for a command without options.
fn counted(args: Args<'_>) -> Result<Args<'_>, Refused> {
    if !is(args.get(2), "FIELDS") {
        let text = "ERR Mandatory argument FIELDS is missing or not at the right position";
        return Err(Refused::Text(text));
    }
    match parse_i64(args.get(3)).filter(|count| *count > 0) {
        None => Err(Refused::Text("ERR Number of fields must be a positive integer")),
        Some(count) if count != args.len() as i64 - 4 => {
            let text = "ERR The `numfields` parameter must match the number of arguments";
            Err(Refused::Text(text))
        }
        Some(_) => Ok(args.slice(4)),
    }
}

/// Parses `FIELDS numfields …` and the options around it, starting at `from`. Each field takes
/// `width` arguments. `option` gets every other token and its successor, and returns how many it
/// consumed. The two messages are the errors for missing fields and for an invalid count.
fn among_options<'a>(
    args: Args<'a>,
    (from, width): (usize, usize),
    (none, wrong_count): (&'static str, &'static str),
    mut option: impl FnMut(&'a [u8], Option<&'a [u8]>) -> Result<usize, Refused>,
) -> Result<Args<'a>, Refused> {
    let (mut fields, mut at) = (None, from);
    while let Some(word) = args.try_get(at) {
        if !is(word, "FIELDS") {
            at += option(word, args.try_get(at + 1))?;
            continue;
        }
        if fields.is_some() {
            return Err(Refused::Text("ERR FIELDS keyword specified multiple times"));
        }
        let first = at + 2;
        let count = args.try_get(at + 1).filter(|_| first < args.len());
        let count = parse_i64(count.ok_or(Refused::Text(none))?);
        let count = count.and_then(|count| i32::try_from(count).ok()).filter(|count| *count > 0);
        at = first + count.ok_or(Refused::Text(wrong_count))? as usize * width;
        if at > args.len() {
            return Err(Refused::Text("ERR wrong number of arguments"));
        }
        fields = Some(args.range(first..at));
    }
    fields.ok_or(Refused::Text("ERR missing FIELDS argument"))
}

fn unknown(word: &[u8]) -> Refused {
    Refused::quoting("ERR unknown argument: {}", word)
}

fn time(word: &[u8]) -> Result<i64, Refused> {
    let time = integer(word)?;
    match time < 0 {
        true => Err(Refused::Text("ERR invalid expire time, must be >= 0")),
        false => Ok(time),
    }
}

fn expire(args: Args<'_>, expiry: fn(i64) -> Expiry) -> Decoded<'_> {
    let expiry = expiry(time(args.get(2))?);
    let (mut condition, mut is_double) = (ExpireCondition::Always, false);
    let texts = (
        "ERR FIELDS requires at least numfields and one field argument",
        "ERR Parameter `numFields` should be greater than 0",
    );
    let fields = among_options(args, (3, 1), texts, |word, _| {
        let known = [
            ("NX", ExpireCondition::Nx),
            ("XX", ExpireCondition::Xx),
            ("GT", ExpireCondition::Gt),
            ("LT", ExpireCondition::Lt),
        ];
        let chosen = choice(word, &known).map_err(|_| unknown(word))?;
        is_double |= condition != ExpireCondition::Always && condition != chosen;
        condition = chosen;
        Ok(1)
    })?;
    if is_double {
        return Err(Refused::Text("ERR Multiple condition flags specified"));
    }
    change(args, FieldCommand::Expire { fields, expiry, condition })
}

/// Parses an expiry option and its value, if any. `no_expiry` is the keyword that takes no value.
/// Returns the number of tokens consumed, which is 0 for any other option.
fn read_expiry(
    expiry: &mut Expiry,
    (word, next): (&[u8], Option<&[u8]>),
    without: (&str, Expiry),
    twice: &'static str,
) -> Result<usize, Refused> {
    let of_seconds: fn(i64) -> Expiry = Expiry::Ex;
    let times =
        [("EX", of_seconds), ("PX", Expiry::Px), ("EXAT", Expiry::ExAt), ("PXAT", Expiry::PxAt)];
    let of_time = choice(word, &times).ok();
    if of_time.is_none() && !is(word, without.0) {
        return Ok(0);
    }
    if *expiry != Expiry::None {
        return Err(Refused::Text(twice));
    }
    let Some(of_time) = of_time else {
        *expiry = without.1;
        return Ok(1);
    };
    *expiry = of_time(time(next.ok_or(Refused::Text("ERR missing expire time"))?)?);
    Ok(2)
}

const COUNT_TEXTS: (&str, &str) = ("ERR wrong number of arguments", "ERR invalid number of fields");

fn get_ex(args: Args<'_>) -> Decoded<'_> {
    let mut expiry = Expiry::None;
    let fields = among_options(args, (2, 1), COUNT_TEXTS, |word, next| {
        let twice = "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified";
        match read_expiry(&mut expiry, (word, next), ("PERSIST", Expiry::Persist), twice)? {
            0 if is(word, "KEEPTTL") => Err(Refused::Text("ERR unknown argument")),
            0 => Err(unknown(word)),
            read => Ok(read),
        }
    })?;
    change(args, FieldCommand::GetEx { fields, expiry })
}

fn set_ex(args: Args<'_>) -> Decoded<'_> {
    let (mut expiry, mut exist) = (Expiry::None, None);
    let pairs = among_options(args, (2, 2), COUNT_TEXTS, |word, next| {
        let twice = "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified";
        if is(word, "FNX") || is(word, "FXX") {
            return match exist.replace(is(word, "FXX")) {
                Some(_) => {
                    Err(Refused::Text("ERR Only one of FXX or FNX arguments can be specified"))
                }
                None => Ok(1),
            };
        }
        match read_expiry(&mut expiry, (word, next), ("KEEPTTL", Expiry::Keep), twice)? {
            0 if is(word, "PERSIST") => Err(Refused::Text("ERR unknown argument")),
            0 => Err(unknown(word)),
            read => Ok(read),
        }
    })?;
    change(args, FieldCommand::SetEx { pairs: Keys::with_values(pairs), expiry, exist })
}
