//! `bit`: operations on the lowest 32 bits of numbers.

use crate::lua::{Native, Result, Stack};

/// The functions of LuaBitOp.
pub(crate) const LIBRARY: &[(&str, Native)] = &[
    ("tobit", |lua| unary(lua, |bits| bits)),
    ("bnot", |lua| unary(lua, |bits| !bits)),
    ("bswap", |lua| unary(lua, u32::swap_bytes)),
    ("band", |lua| fold(lua, |one, other| one & other)),
    ("bor", |lua| fold(lua, |one, other| one | other)),
    ("bxor", |lua| fold(lua, |one, other| one ^ other)),
    ("lshift", |lua| shift(lua, |bits, by| bits << by)),
    ("rshift", |lua| shift(lua, |bits, by| bits >> by)),
    ("arshift", |lua| shift(lua, |bits, by| (bits as i32 >> by) as u32)),
    ("rol", |lua| shift(lua, u32::rotate_left)),
    ("ror", |lua| shift(lua, u32::rotate_right)),
    ("tohex", to_hex),
];

fn unary(lua: &mut Stack<'_>, operation: fn(u32) -> u32) -> Result<i32> {
    let bits = bits_argument(lua, 1)?;
    push_signed(lua, operation(bits))
}

/// Combines all arguments with `operation`, for `bit.band`, `bit.bor` and `bit.bxor`.
fn fold(lua: &mut Stack<'_>, operation: fn(u32, u32) -> u32) -> Result<i32> {
    let mut bits = bits_argument(lua, 1)?;
    for position in 2..=lua.top() {
        bits = operation(bits, bits_argument(lua, position)?);
    }
    push_signed(lua, bits)
}

fn shift(lua: &mut Stack<'_>, operation: fn(u32, u32) -> u32) -> Result<i32> {
    let (bits, by) = (bits_argument(lua, 1)?, bits_argument(lua, 2)?);
    push_signed(lua, operation(bits, by & 31))
}

/// `bit.tohex(number [, digits])`. A negative `digits` selects upper case.
fn to_hex(lua: &mut Stack<'_>) -> Result<i32> {
    let text = format!("{:08x}", bits_argument(lua, 1)?);
    let digits = (lua.optional(2, bits_argument)?.unwrap_or(8) as i32).clamp(-8, 8);
    let text = &text[8 - digits.unsigned_abs() as usize..];
    let text = if digits < 0 { text.to_uppercase() } else { text.to_owned() };
    lua.push_bytes(text.as_bytes())?;
    Ok(1)
}

/// Converts an argument to its low 32 bits, as LuaBitOp does.
fn bits_argument(lua: &Stack<'_>, position: i32) -> Result<u32> {
    let number = lua.number_argument(position)?;
    Ok(match number.is_finite() {
        true => number.round_ties_even().rem_euclid(4_294_967_296.0) as u32,
        false => 0,
    })
}

fn push_signed(lua: &mut Stack<'_>, bits: u32) -> Result<i32> {
    lua.push_number((bits as i32).into());
    Ok(1)
}
