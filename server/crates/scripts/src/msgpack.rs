//! `cmsgpack`: a MessagePack encoder and decoder compatible with lua-cmsgpack.

use crate::budget::Budget;
use crate::lua::{Buffer, Error, Native, Result, Stack, Value};
use crate::tables::list_extent;

/// Nesting limits. Deeper tables are encoded as nil, and deeper input fails to decode.
const WRITE_DEPTH_MAX: usize = 16;
const READ_DEPTH_MAX: usize = 200;

pub(crate) const LIBRARY: &[(&str, Native)] = &[
    ("pack", pack),
    ("unpack", |lua| unpack(lua, None, 0)),
    ("unpack_one", |lua| {
        let offset = lua.optional(2, Stack::integer_argument)?;
        unpack(lua, Some(1), offset.unwrap_or(0))
    }),
    ("unpack_limit", |lua| {
        let limit = lua.integer_argument(2)?;
        let offset = lua.optional(3, Stack::integer_argument)?;
        unpack(lua, Some(limit), offset.unwrap_or(0))
    }),
];

/// `cmsgpack.pack(value…)`
fn pack(lua: &mut Stack<'_>) -> Result<i32> {
    let count = lua.top();
    if count == 0 {
        return Err(Error::message("bad argument #0 to 'pack' (MessagePack pack needs input.)"));
    }
    let bytes = Buffer::new(lua);
    let mut writer = Writer { lua, budget: Budget::new(), bytes };
    for position in 1..=count {
        writer.lua.push_copy(position);
        writer.value(WRITE_DEPTH_MAX)?;
    }
    writer.bytes.finish(lua)?;
    Ok(1)
}

struct Writer<'s, 'l> {
    lua: &'s mut Stack<'l>,
    budget: Budget,
    bytes: Buffer<'l>,
}

impl Writer<'_, '_> {
    /// Writes the value on top of the stack, and pops it.
    fn value(&mut self, depth_left: usize) -> Result<()> {
        self.budget.take(self.bytes.len())?;
        self.lua.context().spend(1)?;
        match self.lua.value(-1) {
            Value::Boolean(is_true) => self.header(if is_true { 0xc3 } else { 0xc2 }, 0, 0)?,
            Value::Number(number) if number as i64 as f64 == number && number < i64::MAX as f64 => {
                self.integer(number as i64)?;
            }
            Value::Number(number) if f64::from(number as f32) == number => {
                self.header(0xca, (number as f32).to_bits().into(), 4)?;
            }
            Value::Number(number) => self.header(0xcb, number.to_bits(), 8)?,
            Value::String(text) => {
                match text.len() {
                    len @ 0..32 => self.header(0xa0 | len as u8, 0, 0)?,
                    len @ 32..0x100 => self.header(0xd9, len as u64, 1)?,
                    len => self.len_header(len, [0xa0, 0xda, 0xdb])?,
                }
                self.bytes.extend(self.lua, self.lua.to_bytes(-1).unwrap_or_default())?;
            }
            Value::Table if depth_left > 0 => self.table(self.lua.top(), depth_left - 1)?,
            _ => self.header(0xc0, 0, 0)?,
        }
        self.lua.pop(1);
        Ok(())
    }

    fn integer(&mut self, number: i64) -> Result<()> {
        let (first, len) = match number {
            -32..0x80 => return self.header(number as u8, 0, 0),
            -0x80..0x100 => ([0xcc, 0xd0], 1),
            -0x8000..0x1_0000 => ([0xcd, 0xd1], 2),
            -0x8000_0000..0x1_0000_0000 => ([0xce, 0xd2], 4),
            _ => ([0xcf, 0xd3], 8),
        };
        // In two's complement, the low bytes are the same for signed and unsigned types.
        self.header(first[usize::from(number < 0)], number as u64, len)
    }

    /// Writes a Lua table as a MessagePack array if its keys are 1 to n, and otherwise as a map.
    fn table(&mut self, table: i32, depth_left: usize) -> Result<()> {
        self.lua.ensure_slots(4)?;
        if let Some((count, last)) = list_extent(self.lua, table)?
            && count == last
        {
            self.len_header(count as usize, [0x90, 0xdc, 0xdd])?;
            for key in 1..=count {
                self.lua.push_item(table, key);
                self.value(depth_left)?;
            }
            return Ok(());
        }
        let (mut cursor, mut count) = (self.lua.traverse(table), 0);
        while self.lua.next(&mut cursor)? {
            self.lua.pop(1);
            count += 1;
        }
        self.len_header(count, [0x80, 0xde, 0xdf])?;
        let mut cursor = self.lua.traverse(table);
        while self.lua.next(&mut cursor)? {
            self.lua.push_copy(-2);
            self.value(depth_left)?;
            self.value(depth_left)?;
        }
        Ok(())
    }

    /// Writes a length in 4, 16 or 32 bits, with the type byte of the shortest form that fits.
    fn len_header(&mut self, len: usize, [fixed, short, long]: [u8; 3]) -> Result<()> {
        match len {
            0..16 => self.header(fixed | len as u8, 0, 0),
            16..=0xffff => self.header(short, len as u64, 2),
            _ => self.header(long, len as u64, 4),
        }
    }

    /// Writes the MessagePack type byte `first`, then the lowest `len` bytes of `number` in
    /// big-endian order.
    fn header(&mut self, first: u8, number: u64, len: usize) -> Result<()> {
        self.bytes.extend(self.lua, &[first])?;
        self.bytes.extend(self.lua, &number.to_be_bytes()[8 - len..])
    }
}

/// `cmsgpack.unpack`, `unpack_one` and `unpack_limit`: decodes all values, or up to `limit` values
/// from `offset`. With a limit, the first result is the next offset, or -1 at the end.
fn unpack(lua: &mut Stack<'_>, limit: Option<i64>, offset: i64) -> Result<i32> {
    let text = lua.bytes_argument(1)?;
    let rest = usize::try_from(offset).ok().and_then(|offset| text.get(offset..));
    let mut rest = rest.ok_or_else(|| Error::message("Start offset greater than input length."))?;
    let mut count = 0;
    while !rest.is_empty() && limit.is_none_or(|limit| i64::from(count) < limit) {
        lua.ensure_slots(2)?;
        read(lua, &mut rest, READ_DEPTH_MAX)?;
        count += 1;
    }
    if limit.is_none() {
        return Ok(count);
    }
    lua.push_number(if rest.is_empty() { -1.0 } else { (text.len() - rest.len()) as f64 });
    lua.insert(-count - 1);
    Ok(count + 1)
}

/// Takes the next `len` bytes.
fn take<'a>(rest: &mut &'a [u8], len: usize) -> Result<&'a [u8]> {
    rest.split_off(..len).ok_or_else(|| Error::message("Missing bytes in input."))
}

/// Takes a big-endian number of `len` bytes.
fn number(rest: &mut &[u8], len: usize) -> Result<u64> {
    let bytes = take(rest, len)?;
    Ok(bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

/// Decodes the next MessagePack value from `rest`, and pushes it as a Lua value.
fn read(lua: &mut Stack<'_>, rest: &mut &[u8], depth_left: usize) -> Result<()> {
    lua.context().spend(1)?;
    let first = take(rest, 1)?[0];
    // A number or a length, which is in the type byte or follows it.
    let bits = match first {
        0x80..0xa0 => (first & 15).into(),
        0xa0..0xc0 => (first & 31).into(),
        0xc4 | 0xcc | 0xd0 | 0xd9 => number(rest, 1)?,
        0xc5 | 0xcd | 0xd1 | 0xda | 0xdc | 0xde => number(rest, 2)?,
        0xc6 | 0xca | 0xce | 0xd2 | 0xdb | 0xdd | 0xdf => number(rest, 4)?,
        0xcb | 0xcf | 0xd3 => number(rest, 8)?,
        _ => first.into(),
    };
    match first {
        0xc0 => lua.push_nil(),
        0xc2 | 0xc3 => lua.push_boolean(first == 0xc3),
        0..0x80 | 0xcc..=0xcf => lua.push_number(bits as f64),
        0xe0..=0xff | 0xd0 => lua.push_number((bits as i8).into()),
        0xd1 => lua.push_number((bits as i16).into()),
        0xd2 => lua.push_number((bits as i32).into()),
        0xd3 => lua.push_number(bits as i64 as f64),
        0xca => lua.push_number(f32::from_bits(bits as u32).into()),
        0xcb => lua.push_number(f64::from_bits(bits)),
        0xa0..0xc0 | 0xc4..=0xc6 | 0xd9..=0xdb => lua.push_bytes(take(rest, bits as usize)?)?,
        0x90..0xa0 | 0xdc | 0xdd if depth_left > 0 => {
            lua.ensure_slots(2)?;
            // The count is untrusted, so do not preallocate. The input runs out before `key` can
            // overflow an `i32`.
            let table = lua.push_table(0, 0)?;
            for key in 1..=bits {
                read(lua, rest, depth_left - 1)?;
                lua.set_item(table, key as i32)?;
            }
        }
        0x80..0x90 | 0xde | 0xdf if depth_left > 0 => {
            lua.ensure_slots(3)?;
            let table = lua.push_table(0, 0)?;
            for _ in 0..bits {
                read(lua, rest, depth_left - 1)?;
                read(lua, rest, depth_left - 1)?;
                lua.set(table)?;
            }
        }
        _ => return Err(Error::message("Bad data format in input.")),
    }
    Ok(())
}
