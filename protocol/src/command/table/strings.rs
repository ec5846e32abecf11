//! Strings: GET, SET and related commands.

use crate::command::expiry::{TIMED_OPTIONS, TimedOption};
use crate::command::flags::{DENYOOM, FAST, READONLY, WRITE};
use crate::command::spec::{KeySpec, Spec};
use crate::command::tokens::{Tokens, choice, integer, is};
use crate::command::traits::{NOTIFIES_MISS, PROBES_KEYS};
use crate::command::{Command, CommandError, Decoded, Expiry, Keys, Order};
use crate::resp::Args;

/// `SET` and its variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Set<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// The expiry option.
    pub expiry: Expiry,
    /// The condition.
    pub condition: SetCondition<'a>,
    /// The kind of reply.
    pub reply: SetReply,
    /// memcached's client flags.
    pub client_flags: u32,
}

/// The condition of `SET` or `DELEX`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SetCondition<'a> {
    /// Unconditional.
    #[default]
    Always,
    /// If the key does not exist.
    Nx,
    /// If the key exists.
    Xx,
    /// If the key has this value.
    IfEq(&'a [u8]),
    /// If the key does not exist or has a different value.
    IfNe(&'a [u8]),
    /// If the key's value has this digest.
    IfDigest(u64),
    /// If the key does not exist or its value has another digest.
    IfNotDigest(u64),
    /// If the key has this version: compare-and-set (Velodrome extension).
    IfVersion(u64),
}

/// The reply of a `SET` variant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SetReply {
    /// SET: `OK`, or null if the condition was not met.
    #[default]
    Status,
    /// SETEX and PSETEX: `OK`. Their errors name the command.
    SetExStatus,
    /// GETSET and SET with GET: the previous value, or null.
    OldValue,
    /// SETNX: 1 if the key was set, otherwise 0.
    Count,
    /// SET with WITHVERSION (Velodrome extension): 1 and the new version, or 0 and the current
    /// version, which is null if the key does not exist.
    Version,
}

/// The options of `LCS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lcs {
    /// What to return.
    pub reply: LcsReply,
    /// `MINMATCHLEN`: omit shorter matches from [`LcsReply::Matches`].
    pub match_len_min: u64,
    /// `WITHMATCHLEN`: include the length of each match.
    pub with_match_len: bool,
}

/// The reply of `LCS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LcsReply {
    /// The subsequence itself.
    Text,
    /// Its length: `LEN`.
    Len,
    /// The positions of the matches in both values: `IDX`.
    Matches,
}

pub(super) const SPECS: &[Spec] = &[
    Spec::new("append", 3, WRITE.and(DENYOOM).and(FAST), |args| {
        Ok(Command::Append { key: args.get(1), value: args.get(2) })
    })
    .doc("2.0.0", "Appends to a string, creating the key if it does not exist")
    .complexity("O(N) with N the bytes appended")
    .keys(&[KeySpec::one(1, &["RW", "insert"])])
    .syntax("key value")
    .ordered(Order::PARALLEL),
    Spec::new("strlen", 2, READONLY.and(FAST), |args| Ok(Command::StrLen { key: args.get(1) }))
        .doc("2.2.0", "Returns the length of a string in bytes")
        .keys(&[KeySpec::one(1, &["RO"])])
        .syntax("key"),
    Spec::new("get", 2, READONLY.and(FAST), |args| Ok(Command::Get { key: args.get(1) }))
        .doc("1.0.0", "Returns the string stored at a key")
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .syntax("key"),
    Spec::new("set", -3, WRITE.and(DENYOOM), set)
        .doc("1.0.0", "Sets a key to a string, with an optional condition and TTL")
        .keys(&[KeySpec::one(1, &["RW", "access", "update", "variable_flags"])])
        .syntax(
            "key value [condition: NX | XX | IFEQ ifeq-value@8.1.0 | IFNE ifne-value@8.4.0 | \
             IFDEQ ifdeq-digest@8.4.0 | IFDNE ifdne-digest@8.4.0 | IFVERSION version:int]@2.6.12 \
             [answer: GET@6.2.0 | WITHVERSION] [FLAGS client-flags:int] \
             [expiration: EX seconds:int@2.6.12 | PX milliseconds:int@2.6.12 | \
             EXAT unix-time-seconds:time@6.2.0 | PXAT unix-time-milliseconds:time@6.2.0 | \
             KEEPTTL@6.0.0 | NOTTL]",
        )
        .ordered(Order::PARALLEL.conditional_from(3)),
    Spec::new("setex", 4, WRITE.and(DENYOOM), |args| setex(args, Expiry::Ex, "setex"))
        .doc("2.0.0", "Sets a key to a string with a TTL in seconds")
        .keys(&[KeySpec::one(1, &["OW", "update"])])
        .syntax("key seconds:int value")
        .ordered(Order::PARALLEL)
        .notifies("set"),
    Spec::new("psetex", 4, WRITE.and(DENYOOM), |args| setex(args, Expiry::Px, "psetex"))
        .doc("2.6.0", "Sets a key to a string with a TTL in milliseconds")
        .keys(&[KeySpec::one(1, &["OW", "update"])])
        .syntax("key milliseconds:int value")
        .ordered(Order::PARALLEL)
        .notifies("set"),
    Spec::new("setnx", 3, WRITE.and(DENYOOM).and(FAST), |args| {
        Ok(Command::Set(Set {
            condition: SetCondition::Nx,
            reply: SetReply::Count,
            ..plain_set(args.get(1), args.get(2))
        }))
    })
    .doc("1.0.0", "Sets a key to a string only if the key does not exist")
    .keys(&[KeySpec::one(1, &["OW", "insert"])])
    .syntax("key value")
    .ordered(Order::PARALLEL.conditional())
    .notifies("set"),
    Spec::new("getset", 3, WRITE.and(DENYOOM).and(FAST), |args| {
        Ok(Command::Set(Set { reply: SetReply::OldValue, ..plain_set(args.get(1), args.get(2)) }))
    })
    .doc("1.0.0", "Sets a key to a string and returns the old value")
    .deprecated("6.2.0", "`SET` with `GET`")
    .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
    .syntax("key value")
    .ordered(Order::PARALLEL)
    .traits(NOTIFIES_MISS)
    .notifies("set"),
    Spec::new("getex", -2, WRITE.and(FAST), getex)
        .doc("6.2.0", "Returns a string and optionally changes its TTL")
        .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
        .syntax(
            "key [expiration: EX seconds:int | PX milliseconds:int | EXAT unix-time-seconds:time | \
             PXAT unix-time-milliseconds:time | PERSIST]",
        )
        .ordered(Order::PARALLEL)
        .traits(NOTIFIES_MISS),
    Spec::new("getdel", 2, WRITE.and(FAST), |args| Ok(Command::GetDel { key: args.get(1) }))
        .doc("6.2.0", "Returns a string and deletes its key")
        .keys(&[KeySpec::one(1, &["RW", "access", "delete"])])
        .syntax("key")
        .ordered(Order::SIGNAL)
        .traits(NOTIFIES_MISS),
    Spec::new("mget", -2, READONLY.and(FAST), |args| {
        Ok(Command::MGet { keys: Keys::plain(args.slice(1)) })
    })
    .doc("1.0.0", "Returns the strings stored at one or more keys")
    .complexity("O(N) with N the number of keys")
    .tips(&["request_policy:multi_shard"])
    .keys(&[KeySpec::to_end(1, 1, &["RO", "access"])])
    .syntax("key..."),
    Spec::new("mset", -3, WRITE.and(DENYOOM), |args| {
        Ok(Command::MSet { pairs: pairs(args, "mset")? })
    })
    .doc("1.0.1", "Sets one or more keys to strings")
    .complexity("O(N) with N the number of keys")
    .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
    .keys(&[KeySpec::to_end(1, 2, &["OW", "update"])])
    .syntax("(key_value: key value)...")
    .ordered(Order::PARALLEL)
    .notifies("set"),
    Spec::new("msetnx", -3, WRITE.and(DENYOOM), |args| {
        let (expiry, condition) = (Expiry::None, SetCondition::Nx);
        Ok(Command::MSetEx { pairs: pairs(args, "msetnx")?, expiry, condition })
    })
    .doc("1.0.1", "Sets one or more keys only if none of them exists")
    .complexity("O(N) with N the number of keys")
    .tips(&["request_policy:multi_shard", "response_policy:agg_min"])
    .keys(&[KeySpec::to_end(1, 2, &["OW", "insert"])])
    .syntax("(key_value: key value)...")
    .ordered(Order::PARALLEL.conditional())
    .traits(PROBES_KEYS)
    .notifies("set"),
    Spec::new("msetex", -4, WRITE.and(DENYOOM), msetex)
        .doc("8.4.0", "Sets one or more keys, with an optional condition and a shared TTL")
        .complexity("O(N) with N the number of keys")
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .keys(&[KeySpec::counted(1, 2, &["OW", "update"])])
        .syntax(
            "numkeys:int (data: key value)... [condition: NX | XX] [expiration: EX seconds:int | \
             PX milliseconds:int | EXAT unix-time-seconds:time | \
             PXAT unix-time-milliseconds:time | KEEPTTL]",
        )
        .ordered(Order::PARALLEL.conditional_from(3))
        .traits(PROBES_KEYS)
        .notifies("set"),
    Spec::new("incr", 2, WRITE.and(DENYOOM).and(FAST), |args| {
        Ok(Command::IncrBy { key: args.get(1), delta: 1 })
    })
    .doc("1.0.0", "Increments an integer value by one")
    .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
    .syntax("key")
    .ordered(Order::PARALLEL)
    .notifies("incrby"),
    Spec::new("decr", 2, WRITE.and(DENYOOM).and(FAST), |args| {
        Ok(Command::IncrBy { key: args.get(1), delta: -1 })
    })
    .doc("1.0.0", "Decrements an integer value by one")
    .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
    .syntax("key")
    .ordered(Order::PARALLEL)
    .notifies("incrby"),
    Spec::new("incrby", 3, WRITE.and(DENYOOM).and(FAST), |args| {
        Ok(Command::IncrBy { key: args.get(1), delta: integer(args.get(2))? })
    })
    .doc("1.0.0", "Increments an integer value by the given amount")
    .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
    .syntax("key increment:int")
    .ordered(Order::PARALLEL),
    Spec::new("decrby", 3, WRITE.and(DENYOOM).and(FAST), decrby)
        .doc("1.0.0", "Decrements an integer value by the given amount")
        .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
        .syntax("key decrement:int")
        .ordered(Order::PARALLEL)
        .notifies("incrby"),
    Spec::new("incrbyfloat", 3, WRITE.and(DENYOOM).and(FAST), |args| {
        Ok(Command::IncrByFloat { key: args.get(1), delta: args.get(2) })
    })
    .doc("2.6.0", "Increments a numeric value by a floating-point amount")
    .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
    .syntax("key increment:double")
    .ordered(Order::PARALLEL),
    Spec::new("setrange", 4, WRITE.and(DENYOOM), setrange)
        .doc("2.2.0", "Overwrites part of a string, starting at an offset")
        .complexity("O(N) with N the bytes written")
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .syntax("key offset:int value")
        .ordered(Order::PARALLEL),
    Spec::new("getrange", 4, READONLY, getrange)
        .doc("2.4.0", "Returns a substring by byte offsets")
        .complexity("O(N) with N the bytes read")
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .syntax("key start:int end:int"),
    Spec::new("substr", 4, READONLY, getrange)
        .doc("1.0.0", "Returns a substring by byte offsets; alias of GETRANGE")
        .complexity("O(N) with N the bytes read")
        .deprecated("2.0.0", "`GETRANGE`")
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .syntax("key start:int end:int"),
    Spec::new("lcs", -3, READONLY, lcs)
        .doc("7.0.0", "Returns the longest common subsequence of two strings")
        .complexity("O(N*M) with N and M the strings' lengths")
        .keys(&[KeySpec::two(1, &["RO", "access"])])
        .syntax("key1:key key2:key [LEN] [IDX] [MINMATCHLEN len:int] [WITHMATCHLEN]"),
    Spec::new("delifeq", 3, WRITE.and(FAST), |args| {
        Ok(Command::DelEx { key: args.get(1), condition: SetCondition::IfEq(args.get(2)) })
    })
    .doc("9.0.0", "Deletes a key only if it has the given value")
    .keys(&[KeySpec::one(1, &["RM", "delete"])])
    .syntax("key value")
    .ordered(Order::SIGNAL.conditional()),
    Spec::new("delex", -2, WRITE.and(FAST), delex)
        .doc("8.4.0", "Deletes a key, optionally only if its value, digest or version matches")
        .keys(&[KeySpec::one(1, &["RW", "delete", "variable_flags"])])
        .syntax(
            "key [condition: IFEQ ifeq-value | IFNE ifne-value | IFDEQ ifdeq-digest | \
             IFDNE ifdne-digest | IFVERSION version:int]",
        )
        .ordered(Order::SIGNAL.conditional_from(2)),
    Spec::new("digest", 2, READONLY.and(FAST), |args| Ok(Command::Digest { key: args.get(1) }))
        .doc("8.4.0", "Returns the XXH3 hash of a string as 16 hexadecimal digits")
        .complexity("O(N) with N the string's length")
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .syntax("key"),
    Spec::new("getitem", 2, READONLY.and(FAST), |args| Ok(Command::GetItem { key: args.get(1) }))
        .doc("7.2.4", "Returns a value with its version, TTL and client flags")
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .syntax("key"),
];

fn set(args: Args<'_>) -> Decoded<'_> {
    if args.len() == 3 {
        // Fast path: returning here builds the command directly in the return slot, without a copy.
        return Ok(Command::Set(plain_set(args.get(1), args.get(2))));
    }
    let mut set = plain_set(args.get(1), args.get(2));
    set_options(&mut set, Tokens::new(args, 3))?;
    check_expiry(set.expiry, "set")?;
    Ok(Command::Set(set))
}

#[inline]
fn plain_set<'a>(key: &'a [u8], value: &'a [u8]) -> Set<'a> {
    Set {
        key,
        value,
        expiry: Expiry::None,
        condition: SetCondition::Always,
        reply: SetReply::Status,
        client_flags: 0,
    }
}

fn set_options<'a>(set: &mut Set<'a>, mut tokens: Tokens<'a>) -> Result<(), CommandError> {
    let mut number = None;
    while let Some(token) = tokens.next() {
        if is(token, "NX") {
            set_exclusive(&mut set.condition, SetCondition::Nx)?;
        } else if is(token, "XX") {
            set_exclusive(&mut set.condition, SetCondition::Xx)?;
        } else if let Some(condition) = comparison(token, &mut tokens)? {
            set_exclusive(&mut set.condition, condition)?;
        } else if is(token, "GET") {
            set_exclusive(&mut set.reply, SetReply::OldValue)?;
        } else if is(token, "WITHVERSION") {
            set_exclusive(&mut set.reply, SetReply::Version)?;
        } else if is(token, "FLAGS") {
            set.client_flags =
                u32::try_from(tokens.integer()?).map_err(|_| CommandError::NotInteger)?;
        } else if is(token, "KEEPTTL") {
            set_exclusive(&mut set.expiry, Expiry::Keep)?;
        } else if is(token, "NOTTL") {
            set_exclusive(&mut set.expiry, Expiry::Persist)?;
        } else {
            number = Some(parse_expiry_option(&mut set.expiry, token, &mut tokens)?);
        }
    }
    if let Some((text, kind)) = number {
        set.expiry = kind(integer(text)?);
    }
    Ok(())
}

/// Parses a condition of SET or DELEX, such as IFEQ, IFDEQ or IFVERSION, if `token` starts one.
fn comparison<'a>(
    token: &[u8],
    tokens: &mut Tokens<'a>,
) -> Result<Option<SetCondition<'a>>, CommandError> {
    Ok(Some(if is(token, "IFEQ") {
        SetCondition::IfEq(tokens.value()?)
    } else if is(token, "IFNE") {
        SetCondition::IfNe(tokens.value()?)
    } else if is(token, "IFDEQ") {
        SetCondition::IfDigest(digest(tokens.value()?)?)
    } else if is(token, "IFDNE") {
        SetCondition::IfNotDigest(digest(tokens.value()?)?)
    } else if is(token, "IFVERSION") {
        SetCondition::IfVersion(version(tokens)?)
    } else {
        return Ok(None);
    }))
}

/// Parses a digest of 16 hexadecimal digits.
fn digest(text: &[u8]) -> Result<u64, CommandError> {
    let is_valid = text.len() == 16 && text.iter().all(u8::is_ascii_hexdigit);
    let text = std::str::from_utf8(text).ok().filter(|_| is_valid);
    text.and_then(|text| u64::from_str_radix(text, 16).ok())
        .ok_or(CommandError::Static("ERR a digest must have exactly 16 hexadecimal digits"))
}

fn msetex(args: Args<'_>) -> Decoded<'_> {
    let count = usize::try_from(integer(args.get(1)).unwrap_or(0)).unwrap_or(0);
    if count == 0 {
        return Err(CommandError::Static("ERR invalid numkeys value"));
    }
    if count > (args.len() - 2) / 2 {
        return Err(CommandError::Static("ERR wrong number of key-value pairs"));
    }
    let end = 2 + 2 * count;
    let mut options = plain_set(b"", b"");
    set_options(&mut options, Tokens::new(args, end))?;
    let Set { expiry, condition, reply, client_flags, .. } = options;
    let simple = matches!(condition, SetCondition::Always | SetCondition::Nx | SetCondition::Xx);
    if !simple || reply != SetReply::Status || client_flags != 0 {
        return Err(CommandError::Syntax);
    }
    check_expiry(expiry, "msetex")?;
    Ok(Command::MSetEx { pairs: Keys::with_values(args.range(2..end)), expiry, condition })
}

fn delex(args: Args<'_>) -> Decoded<'_> {
    let mut tokens = Tokens::new(args, 2);
    let condition = match tokens.next() {
        None => SetCondition::Always,
        Some(token) => comparison(token, &mut tokens)?.ok_or(CommandError::Syntax)?,
    };
    if tokens.remaining() > 0 {
        return Err(CommandError::Syntax);
    }
    Ok(Command::DelEx { key: args.get(1), condition })
}

fn version(tokens: &mut Tokens<'_>) -> Result<u64, CommandError> {
    u64::try_from(tokens.integer()?).map_err(|_| CommandError::NotInteger)
}

/// Sets one of several mutually exclusive options. Repeating the same option is allowed.
fn set_exclusive<T: Default + PartialEq>(option: &mut T, requested: T) -> Result<(), CommandError> {
    let same = std::mem::discriminant(option) == std::mem::discriminant(&requested);
    if *option != T::default() && !same {
        return Err(CommandError::Syntax);
    }
    *option = requested;
    Ok(())
}

/// An expiry's number and constructor. The number is parsed last, because conflicting options are
/// reported before an invalid number.
type UnparsedExpiry<'a> = (&'a [u8], TimedOption);

/// Consumes `EX`, `PX`, `EXAT` or `PXAT` and its number.
fn parse_expiry_option<'a>(
    expiry: &mut Expiry,
    token: &[u8],
    tokens: &mut Tokens<'a>,
) -> Result<UnparsedExpiry<'a>, CommandError> {
    let kind = choice(token, &TIMED_OPTIONS)?;
    let text = tokens.value()?;
    set_exclusive(expiry, kind(0))?;
    Ok((text, kind))
}

/// Rejects an expiry that is not positive, or overflows when converted to milliseconds.
fn check_expiry(expiry: Expiry, command: &'static str) -> Result<(), CommandError> {
    match expiry.raw() {
        Some((number, _)) if number <= 0 => Err(CommandError::InvalidExpire { command }),
        Some((number, true)) if number > i64::MAX / 1000 => {
            Err(CommandError::InvalidExpire { command })
        }
        _ => Ok(()),
    }
}

fn setex<'a>(args: Args<'a>, kind: fn(i64) -> Expiry, command: &'static str) -> Decoded<'a> {
    let expiry = kind(integer(args.get(2))?);
    check_expiry(expiry, command)?;
    let reply = SetReply::SetExStatus;
    Ok(Command::Set(Set { expiry, reply, ..plain_set(args.get(1), args.get(3)) }))
}

fn getex(args: Args<'_>) -> Decoded<'_> {
    let mut tokens = Tokens::new(args, 2);
    let (mut expiry, mut number) = (Expiry::None, None);
    while let Some(token) = tokens.next() {
        if is(token, "PERSIST") {
            set_exclusive(&mut expiry, Expiry::Persist)?;
        } else {
            number = Some(parse_expiry_option(&mut expiry, token, &mut tokens)?);
        }
    }
    let expiry = number.map_or(Some(expiry), |(text, kind)| integer(text).ok().map(kind));
    Ok(Command::GetEx { key: args.get(1), expiry })
}

/// The key-value pairs of MSET or MSETNX.
fn pairs<'a>(args: Args<'a>, command: &'static str) -> Result<Keys<'a>, CommandError> {
    if args.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity { command });
    }
    Ok(Keys::with_values(args.slice(1)))
}

fn decrby(args: Args<'_>) -> Decoded<'_> {
    let delta = integer(args.get(2))?
        .checked_neg()
        .ok_or(CommandError::Static("ERR decrement would overflow"))?;
    Ok(Command::IncrBy { key: args.get(1), delta })
}

fn setrange(args: Args<'_>) -> Decoded<'_> {
    let offset = u64::try_from(integer(args.get(2))?)
        .map_err(|_| CommandError::Static("ERR offset is out of range"))?;
    Ok(Command::SetRange { key: args.get(1), offset, value: args.get(3) })
}

fn getrange(args: Args<'_>) -> Decoded<'_> {
    let (start, end) = (integer(args.get(2))?, integer(args.get(3))?);
    Ok(Command::GetRange { key: args.get(1), start, end })
}

fn lcs(args: Args<'_>) -> Decoded<'_> {
    let (mut len, mut matches) = (false, false);
    let mut lcs = Lcs { reply: LcsReply::Text, match_len_min: 0, with_match_len: false };
    let mut tokens = Tokens::new(args, 3);
    while let Some(token) = tokens.next() {
        if is(token, "IDX") {
            matches = true;
        } else if is(token, "LEN") {
            len = true;
        } else if is(token, "WITHMATCHLEN") {
            lcs.with_match_len = true;
        } else if is(token, "MINMATCHLEN") {
            lcs.match_len_min = u64::try_from(tokens.integer()?).unwrap_or(0);
        } else {
            return Err(CommandError::Syntax);
        }
    }
    lcs.reply = match (len, matches) {
        (false, false) => LcsReply::Text,
        (true, false) => LcsReply::Len,
        (false, true) => LcsReply::Matches,
        (true, true) => {
            return Err(CommandError::Static(
                "ERR If you want both the length and indexes, please just use IDX.",
            ));
        }
    };
    Ok(Command::Lcs { keys: Keys::plain(args.range(1..3)), lcs })
}
