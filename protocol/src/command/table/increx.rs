//! INCREX: a counter with bounds and a TTL, as rate limiters need it.

use crate::command::expiry::TIMED_OPTIONS;
use crate::command::flags::{DENYOOM, FAST, WRITE};
use crate::command::spec::{KeySpec, Spec};
use crate::command::tokens::{Tokens, choice, is};
use crate::command::{Command, CommandError, Decoded, Expiry, Order};
use crate::resp::{Args, parse_i64};

/// The arguments of INCREX.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BoundedIncrement<'a> {
    /// The increment and the bounds of the result.
    pub by: Increment<'a>,
    /// `SATURATE`: a result beyond a bound becomes that bound, instead of being rejected.
    pub saturates: bool,
    /// The new TTL; [`Expiry::None`] keeps the current one.
    pub expiry: Expiry,
    /// `ENX`: set the TTL only if the key has none.
    pub keeps_ttl: bool,
}

/// An increment with its inclusive lower and upper bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Increment<'a> {
    /// `BYINT`
    Integer(i64, [i64; 2]),
    /// `BYFLOAT`, as text, because a double could lose digits.
    Float(&'a [u8], [&'a [u8]; 2]),
}

pub(super) const SPECS: &[Spec] = &[Spec::new("increx", -2, WRITE.and(DENYOOM).and(FAST), decode)
    .doc("8.8.0", "Increments a number within bounds, and optionally sets its TTL")
    .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
    .syntax(
        "key [increment: BYFLOAT float:double | BYINT integer:int] [SATURATE] [LBOUND lowerbound] \
         [UBOUND upperbound] [expiration: EX seconds:int | PX milliseconds:int | \
         EXAT unix-time-seconds:time | PXAT unix-time-milliseconds:time | PERSIST] [ENX]",
    )
    .ordered(Order::PARALLEL.conditional_from(2))];

fn decode(args: Args<'_>) -> Decoded<'_> {
    let (mut delta, mut is_float, mut lower, mut upper) = (None, false, None, None);
    let (mut saturates, mut expiry, mut keeps_ttl) = (false, Expiry::None, false);
    let mut tokens = Tokens::new(args, 2);
    while let Some(token) = tokens.next() {
        match () {
            () if (is(token, "BYINT") || is(token, "BYFLOAT")) && delta.is_none() => {
                (delta, is_float) = (Some(tokens.value()?), is(token, "BYFLOAT"));
            }
            () if is(token, "LBOUND") && lower.is_none() => lower = Some(tokens.value()?),
            () if is(token, "UBOUND") && upper.is_none() => upper = Some(tokens.value()?),
            () if is(token, "SATURATE") && !saturates => saturates = true,
            () if is(token, "ENX") && !keeps_ttl => keeps_ttl = true,
            () if expiry != Expiry::None => return Err(CommandError::Syntax),
            () if is(token, "PERSIST") => expiry = Expiry::Persist,
            () => expiry = choice(token, &TIMED_OPTIONS)?(tokens.integer()?),
        }
    }
    match expiry {
        Expiry::Persist if keeps_ttl => return Err(CommandError::Syntax),
        Expiry::None if keeps_ttl => {
            return Err(CommandError::Static("ERR ENX flag requires an expiration"));
        }
        _ if !expiry.is_positive() => {
            return Err(CommandError::InvalidExpire { command: "increx" });
        }
        _ => {}
    }
    let integer = |text: Option<&[u8]>, default, name: &str| {
        let invalid = || {
            CommandError::Formatted(format!("ERR {name} is not an integer or out of range").into())
        };
        text.map_or(Some(default), parse_i64).ok_or_else(invalid)
    };
    let by = match delta {
        Some(delta) if is_float => {
            Increment::Float(delta, [lower.unwrap_or(b"-inf"), upper.unwrap_or(b"inf")])
        }
        _ => Increment::Integer(
            integer(delta, 1, "Increment")?,
            [integer(lower, i64::MIN, "LBOUND")?, integer(upper, i64::MAX, "UBOUND")?],
        ),
    };
    Ok(Command::IncrEx {
        key: args.get(1),
        increment: BoundedIncrement { by, saturates, expiry, keeps_ttl },
    })
}
