//! Hash field expiry: HEXPIRE, HGETEX and related commands.

use crate::command::expiry::TIMED_OPTIONS;
use crate::command::flags::{DENYOOM, FAST, READONLY, WRITE};
use crate::command::spec::{KeySpec, Spec};
use crate::command::tokens::{choice, integer, is};
use crate::command::{Command, CommandError, Decoded, ExpireCondition, Expiry, Keys, Order};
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
    /// `HSETEX key [NX|XX] [FNX|FXX] [expiry] FIELDS count (field value)…`: writes all or nothing. `key_exists` and
    /// `exist` are the conditions on the key and on all of the fields.
    SetEx { pairs: Keys<'a>, expiry: Expiry, key_exists: Option<bool>, exist: Option<bool> },
}

const COST: &str = "O(N log M) with N the fields requested and M the size of the hash";

pub(super) const SPECS: &[Spec] = &[
    Spec::new("hexpire", -6, WRITE.and(FAST), |args| expire(args, Expiry::Ex))
        .doc("7.4.0", "Sets the TTL of hash fields in seconds")
        .complexity(COST)
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .syntax(
            "key seconds:int [condition: NX | XX | GT | LT] \
             FIELDS (fields: numfields:int field...)",
        )
        .ordered(Order::PARALLEL.conditional_within(3, 1)),
    Spec::new("hpexpire", -6, WRITE.and(FAST), |args| expire(args, Expiry::Px))
        .doc("7.4.0", "Sets the TTL of hash fields in milliseconds")
        .complexity(COST)
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .syntax(
            "key milliseconds:int [condition: NX | XX | GT | LT] \
             FIELDS (fields: numfields:int field...)",
        )
        .ordered(Order::PARALLEL.conditional_within(3, 1)),
    Spec::new("hexpireat", -6, WRITE.and(FAST), |args| expire(args, Expiry::ExAt))
        .doc("7.4.0", "Sets the expiry time of hash fields as a Unix time in seconds")
        .complexity(COST)
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .syntax(
            "key unix-time-seconds:time [condition: NX | XX | GT | LT] \
             FIELDS (fields: numfields:int field...)",
        )
        .ordered(Order::PARALLEL.conditional_within(3, 1)),
    Spec::new("hpexpireat", -6, WRITE.and(FAST), |args| expire(args, Expiry::PxAt))
        .doc("7.4.0", "Sets the expiry time of hash fields as a Unix time in milliseconds")
        .complexity(COST)
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .syntax(
            "key unix-time-milliseconds:time [condition: NX | XX | GT | LT] \
             FIELDS (fields: numfields:int field...)",
        )
        .ordered(Order::PARALLEL.conditional_within(3, 1)),
    Spec::new("httl", -5, READONLY.and(FAST), |args| ttls(args, TimeUnit::Seconds, false))
        .doc("7.4.0", "Returns the remaining TTL of hash fields in seconds")
        .complexity(COST)
        .tips(&["nondeterministic_output"])
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .syntax("key FIELDS (fields: numfields:int field...)"),
    Spec::new("hpttl", -5, READONLY.and(FAST), |args| ttls(args, TimeUnit::Milliseconds, false))
        .doc("7.4.0", "Returns the remaining TTL of hash fields in milliseconds")
        .complexity(COST)
        .tips(&["nondeterministic_output"])
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .syntax("key FIELDS (fields: numfields:int field...)"),
    Spec::new("hexpiretime", -5, READONLY.and(FAST), |args| ttls(args, TimeUnit::Seconds, true))
        .doc("7.4.0", "Returns the expiry time of hash fields as a Unix time in seconds")
        .complexity(COST)
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .syntax("key FIELDS (fields: numfields:int field...)"),
    Spec::new("hpexpiretime", -5, READONLY.and(FAST), |args| {
        ttls(args, TimeUnit::Milliseconds, true)
    })
    .doc("7.4.0", "Returns the expiry time of hash fields as a Unix time in milliseconds")
    .complexity(COST)
    .keys(&[KeySpec::one(1, &["RO", "access"])])
    .syntax("key FIELDS (fields: numfields:int field...)"),
    Spec::new("hpersist", -5, WRITE.and(FAST), |args| {
        field_command(args, FieldCommand::Persist { fields: counted_fields(args)? })
    })
    .doc("7.4.0", "Removes the TTL of hash fields")
    .complexity(COST)
    .keys(&[KeySpec::one(1, &["RW", "update"])])
    .syntax("key FIELDS (fields: numfields:int field...)")
    .ordered(Order::PARALLEL),
    Spec::new("hgetex", -5, WRITE.and(FAST), get_ex)
        .doc("8.0.0", "Returns the values of hash fields and optionally changes their TTL")
        .complexity(COST)
        .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
        .syntax(
            "key [expiration: EX seconds:int | PX milliseconds:int | EXAT unix-time-seconds:time | \
             PXAT unix-time-milliseconds:time | PERSIST] FIELDS (fields: numfields:int field...)",
        )
        .ordered(Order::PARALLEL),
    Spec::new("hgetdel", -5, WRITE.and(FAST), |args| {
        field_command(args, FieldCommand::GetDel { fields: counted_fields(args)? })
    })
    .doc("8.0.0", "Returns the values of hash fields and deletes the fields")
    .complexity(COST)
    .keys(&[KeySpec::one(1, &["RW", "access", "delete"])])
    .syntax("key FIELDS (fields: numfields:int field...)")
    .ordered(Order::PARALLEL),
    Spec::new("hsetex", -6, WRITE.and(DENYOOM).and(FAST), set_ex)
        .doc("8.0.0", "Sets hash fields, with an optional condition and TTL")
        .complexity(COST)
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .syntax(
            "key [key-condition: NX | XX]@9.0.0 [condition: FNX | FXX] \
             [expiration: EX seconds:int | PX milliseconds:int | EXAT unix-time-seconds:time | \
             PXAT unix-time-milliseconds:time | KEEPTTL] \
             FIELDS (fields: numfields:int (data: field value)...)",
        )
        .ordered(Order::PARALLEL.conditional_within(2, 4)),
];

fn field_command<'a>(args: Args<'a>, command: FieldCommand<'a>) -> Decoded<'a> {
    Ok(Command::Hash { key: args.get(1), command: HashCommand::Fields(command) })
}

/// Decodes HTTL, HPTTL, HEXPIRETIME and HPEXPIRETIME.
fn ttls(args: Args<'_>, unit: TimeUnit, absolute: bool) -> Decoded<'_> {
    let command = HashRead::Ttls { fields: counted_fields(args)?, unit, absolute };
    Ok(Command::Hash { key: args.get(1), command: HashCommand::Read(command) })
}

/// Parses `FIELDS numfields field…` for a command without options.
fn counted_fields(args: Args<'_>) -> Result<Args<'_>, CommandError> {
    if !is(args.get(2), "FIELDS") {
        let text = "ERR Mandatory argument FIELDS is missing or not at the right position";
        return Err(CommandError::Static(text));
    }
    match parse_i64(args.get(3)).filter(|count| *count > 0) {
        None => Err(CommandError::Static("ERR Number of fields must be a positive integer")),
        Some(count) if count != args.len() as i64 - 4 => {
            let text = "ERR The `numfields` parameter must match the number of arguments";
            Err(CommandError::Static(text))
        }
        Some(_) => Ok(args.slice(4)),
    }
}

/// Parses `FIELDS numfields …` and the options around it, starting at `from`. Each field takes
/// `width` arguments. `option` gets every other token and its successor, and returns how many it
/// consumed. The two messages are the errors for missing fields and for an invalid count.
fn parse_fields_and_options<'a>(
    args: Args<'a>,
    (from, width): (usize, usize),
    (no_fields, wrong_count): (&'static str, &'static str),
    mut option: impl FnMut(&'a [u8], Option<&'a [u8]>) -> Result<usize, CommandError>,
) -> Result<Args<'a>, CommandError> {
    let (mut fields, mut at) = (None, from);
    while let Some(token) = args.try_get(at) {
        if !is(token, "FIELDS") {
            at += option(token, args.try_get(at + 1))?;
            continue;
        }
        if fields.is_some() {
            return Err(CommandError::Static("ERR FIELDS keyword specified multiple times"));
        }
        let first = at + 2;
        let count = args.try_get(at + 1).filter(|_| first < args.len());
        let count = parse_i64(count.ok_or(CommandError::Static(no_fields))?);
        let count = count.and_then(|count| i32::try_from(count).ok()).filter(|count| *count > 0);
        at = first + count.ok_or(CommandError::Static(wrong_count))? as usize * width;
        if at > args.len() {
            return Err(CommandError::Static("ERR wrong number of arguments"));
        }
        fields = Some(args.range(first..at));
    }
    fields.ok_or(CommandError::Static("ERR missing FIELDS argument"))
}

fn unknown_argument(token: &[u8]) -> CommandError {
    CommandError::with_argument("ERR unknown argument: {}", token)
}

/// Parses the TTL or Unix time of a hash field, which must not be negative.
fn time(token: &[u8]) -> Result<i64, CommandError> {
    let time = integer(token)?;
    match time < 0 {
        true => Err(CommandError::Static("ERR invalid expire time, must be >= 0")),
        false => Ok(time),
    }
}

/// Decodes HEXPIRE, HPEXPIRE, HEXPIREAT and HPEXPIREAT.
fn expire(args: Args<'_>, expiry: fn(i64) -> Expiry) -> Decoded<'_> {
    let expiry = expiry(time(args.get(2))?);
    let (mut condition, mut has_conflict) = (ExpireCondition::Always, false);
    let errors = (
        "ERR FIELDS requires at least numfields and one field argument",
        "ERR Parameter `numFields` should be greater than 0",
    );
    let fields = parse_fields_and_options(args, (3, 1), errors, |token, _| {
        let known = [
            ("NX", ExpireCondition::Nx),
            ("XX", ExpireCondition::Xx),
            ("GT", ExpireCondition::Gt),
            ("LT", ExpireCondition::Lt),
        ];
        let chosen = choice(token, &known).map_err(|_| unknown_argument(token))?;
        has_conflict |= condition != ExpireCondition::Always && condition != chosen;
        condition = chosen;
        Ok(1)
    })?;
    if has_conflict {
        return Err(CommandError::Static("ERR Multiple condition flags specified"));
    }
    field_command(args, FieldCommand::Expire { fields, expiry, condition })
}

/// Parses an expiry option and its value, if any. `no_expiry` is the keyword that takes no value.
/// Returns the number of tokens consumed, which is 0 for any other option.
fn read_expiry(
    expiry: &mut Expiry,
    (token, next): (&[u8], Option<&[u8]>),
    no_expiry: (&str, Expiry),
    duplicate_error: &'static str,
) -> Result<usize, CommandError> {
    let constructor = choice(token, &TIMED_OPTIONS).ok();
    if constructor.is_none() && !is(token, no_expiry.0) {
        return Ok(0);
    }
    if *expiry != Expiry::None {
        return Err(CommandError::Static(duplicate_error));
    }
    let Some(constructor) = constructor else {
        *expiry = no_expiry.1;
        return Ok(1);
    };
    *expiry = constructor(time(next.ok_or(CommandError::Static("ERR missing expire time"))?)?);
    Ok(2)
}

const COUNT_ERRORS: (&str, &str) =
    ("ERR wrong number of arguments", "ERR invalid number of fields");

/// Decodes HGETEX.
fn get_ex(args: Args<'_>) -> Decoded<'_> {
    let mut expiry = Expiry::None;
    let fields = parse_fields_and_options(args, (2, 1), COUNT_ERRORS, |token, next| {
        let duplicate_error =
            "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified";
        match read_expiry(
            &mut expiry,
            (token, next),
            ("PERSIST", Expiry::Persist),
            duplicate_error,
        )? {
            0 if is(token, "KEEPTTL") => Err(CommandError::Static("ERR unknown argument")),
            0 => Err(unknown_argument(token)),
            read => Ok(read),
        }
    })?;
    field_command(args, FieldCommand::GetEx { fields, expiry })
}

/// Decodes HSETEX.
fn set_ex(args: Args<'_>) -> Decoded<'_> {
    let (mut expiry, mut key_exists, mut exist) = (Expiry::None, None, None);
    let pairs = parse_fields_and_options(args, (2, 2), COUNT_ERRORS, |token, next| {
        let duplicate_error =
            "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified";
        if is(token, "NX") || is(token, "XX") {
            return key_exists
                .replace(is(token, "XX"))
                .map_or(Ok(1), |_| Err(CommandError::Syntax));
        }
        if is(token, "FNX") || is(token, "FXX") {
            return match exist.replace(is(token, "FXX")) {
                Some(_) => Err(CommandError::Static(
                    "ERR Only one of FXX or FNX arguments can be specified",
                )),
                None => Ok(1),
            };
        }
        match read_expiry(&mut expiry, (token, next), ("KEEPTTL", Expiry::Keep), duplicate_error)? {
            0 if is(token, "PERSIST") => Err(CommandError::Static("ERR unknown argument")),
            0 => Err(unknown_argument(token)),
            read => Ok(read),
        }
    })?;
    field_command(
        args,
        FieldCommand::SetEx { pairs: Keys::with_values(pairs), expiry, key_exists, exist },
    )
}
