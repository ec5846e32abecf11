//! `struct`: packs and unpacks binary data according to a format string such as `>I4s`.

use crate::lua::{Buffer, Error, Native, Result, Stack};

/// The maximum alignment and the maximum integer size, in bytes.
const LEN_MAX: usize = 32;
const INTEGER_LEN_MAX: usize = 8;

/// One field of a format string.
#[derive(Clone, Copy)]
enum Field {
    Integer {
        len: usize,
        is_signed: bool,
    },
    Float {
        len: usize,
    },
    /// A fixed-length string. With length 0, `pack` writes the whole string and `unpack` takes the
    /// length from the previous value.
    Chars(usize),
    /// A NUL-terminated string.
    CString,
    Padding,
}

/// Parses a format string field by field, tracking the current endianness and alignment.
struct Format<'a> {
    rest: &'a [u8],
    is_little_endian: bool,
    align_max: usize,
}

impl<'a> Format<'a> {
    fn new(format: &'a [u8]) -> Self {
        Self { rest: format, is_little_endian: cfg!(target_endian = "little"), align_max: 1 }
    }

    /// Parses the size after a format option, such as the 4 of `I4`, or returns `default`.
    fn number(&mut self, default: usize) -> Result<usize> {
        let len = self.rest.iter().take_while(|digit| digit.is_ascii_digit()).count();
        let Some(digits) = self.rest.split_off(..len).filter(|digits| !digits.is_empty()) else {
            return Ok(default);
        };
        let number = digits.iter().try_fold(0_i32, |number, digit| {
            number.checked_mul(10)?.checked_add((digit - b'0').into())
        });
        number.map(|number| number as usize).ok_or_else(|| Error::message("integral size overflow"))
    }

    /// Returns the next field, and the padding needed to align it at offset `at`.
    fn next(&mut self, at: usize) -> Result<Option<(Field, usize)>> {
        while let Some(option) = self.rest.split_off_first() {
            let integer = |len| Field::Integer { len, is_signed: option.is_ascii_lowercase() };
            let field = match option {
                b' ' => continue,
                b'<' | b'>' | b'=' => {
                    let is_native_little = cfg!(target_endian = "little");
                    self.is_little_endian = *option == b'<' || *option == b'=' && is_native_little;
                    continue;
                }
                b'!' => {
                    let align = self.number(8)?;
                    if !align.is_power_of_two() || align > LEN_MAX {
                        return Err(Error::Message(format!(
                            "alignment {align} is not a power of 2"
                        )));
                    }
                    self.align_max = align;
                    continue;
                }
                b'b' | b'B' => integer(1),
                b'h' | b'H' => integer(2),
                b'l' | b'L' | b'T' => integer(8),
                b'i' | b'I' => {
                    let len = self.number(4)?;
                    if len == 0 || len > INTEGER_LEN_MAX {
                        return Err(Error::Message(format!(
                            "integral size {len} is larger than limit of {INTEGER_LEN_MAX}"
                        )));
                    }
                    integer(len)
                }
                b'f' => Field::Float { len: 4 },
                b'd' | b'n' => Field::Float { len: 8 },
                b'c' => Field::Chars(self.number(1)?),
                b's' => Field::CString,
                b'x' => Field::Padding,
                other => {
                    let text = format!("invalid format option '{}'", char::from(*other));
                    return Err(Error::argument(1, text));
                }
            };
            let align = match field {
                Field::Integer { len, .. } | Field::Float { len } => len.min(self.align_max),
                _ => 1,
            };
            let padding = if align > 1 { at.next_multiple_of(align) - at } else { 0 };
            return Ok(Some((field, padding)));
        }
        Ok(None)
    }
}

pub(crate) const LIBRARY: &[(&str, Native)] = &[("pack", pack), ("unpack", unpack), ("size", size)];

/// `struct.size(format)`: the packed length in bytes.
fn size(lua: &mut Stack<'_>) -> Result<i32> {
    let (mut format, mut len) = (Format::new(lua.bytes_argument(1)?), 0);
    while let Some((field, padding)) = format.next(len)? {
        lua.context().spend(1)?;
        len += padding;
        len += match field {
            Field::Integer { len, .. } | Field::Float { len } => len,
            Field::Chars(0) => return Err(Error::argument(1, "option 'c0' has no fixed size")),
            Field::CString => return Err(Error::argument(1, "option 's' has no fixed size")),
            Field::Chars(count) => count,
            Field::Padding => 1,
        };
    }
    lua.push_number(len as f64);
    Ok(1)
}

/// `struct.pack(format, value…)`
fn pack(lua: &mut Stack<'_>) -> Result<i32> {
    let (mut format, mut bytes) = (Format::new(lua.bytes_argument(1)?), Buffer::new(lua));
    let mut position = 1;
    while let Some((field, padding)) = format.next(bytes.len())? {
        lua.context().spend(1)?;
        bytes.extend(lua, &[0; LEN_MAX][..padding])?;
        position += i32::from(!matches!(field, Field::Padding));
        let (bits, len) = match field {
            Field::Padding => (0, 1),
            Field::Integer { len, .. } => {
                let number = lua.number_argument(position)?;
                (if number < 0.0 { number as i64 as u64 } else { number as u64 }, len)
            }
            Field::Float { len: 4 } => {
                ((lua.number_argument(position)? as f32).to_bits().into(), 4)
            }
            Field::Float { .. } => (lua.number_argument(position)?.to_bits(), 8),
            Field::Chars(0) | Field::CString => {
                bytes.extend(lua, lua.bytes_argument(position)?)?;
                (0, usize::from(matches!(field, Field::CString)))
            }
            Field::Chars(len) => {
                let text = lua.bytes_argument(position)?.get(..len);
                let too_short = || Error::argument(position, "string too short");
                bytes.extend(lua, text.ok_or_else(too_short)?)?;
                continue;
            }
        };
        match format.is_little_endian {
            true => bytes.extend(lua, &bits.to_le_bytes()[..len])?,
            false => bytes.extend(lua, &bits.to_be_bytes()[8 - len..])?,
        }
    }
    bytes.finish(lua)?;
    Ok(1)
}

/// `struct.unpack(format, data [, position])`: returns the values, and the position of the next
/// byte.
fn unpack(lua: &mut Stack<'_>) -> Result<i32> {
    let (mut format, text) = (Format::new(lua.bytes_argument(1)?), lua.bytes_argument(2)?);
    let too_short = || Error::argument(2, "data string too short");
    let mut at = match lua.optional(3, Stack::integer_argument)?.unwrap_or(1) {
        ..1 => return Err(Error::argument(3, "offset must be 1 or greater")),
        position => position as usize - 1,
    };
    let arguments = lua.top();
    while let Some((field, padding)) = format.next(at)? {
        lua.context().spend(1)?;
        lua.ensure_slots(2)?;
        at += padding;
        let rest = text.get(at..).ok_or_else(too_short)?;
        let len = match field {
            Field::Integer { len, .. } | Field::Float { len } => len,
            Field::Chars(0) => {
                let len = lua.to_number(-1).filter(|len| lua.top() > arguments && *len >= 0.0);
                let len = len.ok_or_else(|| Error::message("format 'c0' needs a previous size"))?;
                lua.pop(1);
                len as usize
            }
            Field::Chars(count) => count,
            Field::Padding => 1,
            Field::CString => memchr::memchr(0, rest)
                .ok_or_else(|| Error::message("unfinished string in data"))?,
        };
        let bytes = rest.get(..len).ok_or_else(too_short)?;
        at += len + usize::from(matches!(field, Field::CString));
        let append = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        let bits = || match format.is_little_endian {
            true => bytes.iter().rfold(0, append),
            false => bytes.iter().fold(0, append),
        };
        match field {
            Field::Integer { len, is_signed: true } => {
                let unused = 64 - 8 * len as u32;
                lua.push_number(((bits() << unused) as i64 >> unused) as f64);
            }
            Field::Integer { .. } => lua.push_number(bits() as f64),
            Field::Float { len: 4 } => lua.push_number(f32::from_bits(bits() as u32).into()),
            Field::Float { .. } => lua.push_number(f64::from_bits(bits())),
            Field::Padding => {}
            Field::Chars(_) | Field::CString => lua.push_bytes(bytes)?,
        }
    }
    lua.push_number(at as f64 + 1.0);
    Ok(lua.top() - arguments)
}
