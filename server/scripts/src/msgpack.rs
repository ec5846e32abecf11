//! `cmsgpack`: a MessagePack encoder and decoder compatible with lua-cmsgpack.

use crate::budget::Budget;
use crate::lua::{Buffer, Error, Result, Stack, Value};
use crate::tables::list_extent;

/// Nesting limits. Deeper tables are encoded as nil, and deeper input fails to decode.
const WRITE_DEPTH_MAX: usize = 16;
const READ_DEPTH_MAX: usize = 200;

/// Pushes the Lua `cmsgpack` library as a table of functions.
pub(crate) fn push_library(lua: &mut Stack<'_>) -> Result<()> {
    let library = lua.push_table(0, 0)?;
    lua.set_functions(
        library,
        &[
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
        ],
    );
    Ok(())
}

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
                    len => self.long_header(len, [0xda, 0xdb])?,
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
            match count {
                0..16 => self.header(0x90 | count as u8, 0, 0)?,
                _ => self.long_header(count as usize, [0xdc, 0xdd])?,
            }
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
        match count {
            0..16 => self.header(0x80 | count as u8, 0, 0)?,
            _ => self.long_header(count, [0xde, 0xdf])?,
        }
        let mut cursor = self.lua.traverse(table);
        while self.lua.next(&mut cursor)? {
            self.lua.push_copy(-2);
            self.value(depth_left)?;
            self.value(depth_left)?;
        }
        Ok(())
    }

    /// Writes a MessagePack type byte and length: `short` with 16 bits if they suffice, else `long`
    /// with 32.
    fn long_header(&mut self, len: usize, [short, long]: [u8; 2]) -> Result<()> {
        if len <= 0xffff {
            self.header(short, len as u64, 2)
        } else {
            self.header(long, len as u64, 4)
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

fn bad_format() -> Error {
    Error::message("Bad data format in input.")
}

/// The decoded header of a value.
enum Header {
    Nil,
    Boolean(bool),
    Number(f64),
    String(usize),
    Array(usize),
    Map(usize),
}

/// Consumes a MessagePack type byte and the number or length that follows it.
fn header(rest: &mut &[u8]) -> Result<Header> {
    let first = take(rest, 1)?[0];
    let len = |rest: &mut &[u8], len: usize| number(rest, len).map(|len| len as usize);
    let signed = |rest: &mut &[u8], len: usize| {
        let unused = 64 - 8 * len as u32;
        number(rest, len).map(|bits| (bits << unused) as i64 >> unused)
    };
    Ok(match first {
        0..0x80 => Header::Number(first.into()),
        0x80..0x90 => Header::Map((first & 15).into()),
        0x90..0xa0 => Header::Array((first & 15).into()),
        0xa0..0xc0 => Header::String((first & 31).into()),
        0xc0 => Header::Nil,
        0xc2 | 0xc3 => Header::Boolean(first == 0xc3),
        0xc4 | 0xd9 => Header::String(len(rest, 1)?),
        0xc5 | 0xda => Header::String(len(rest, 2)?),
        0xc6 | 0xdb => Header::String(len(rest, 4)?),
        0xca => Header::Number(f32::from_bits(number(rest, 4)? as u32).into()),
        0xcb => Header::Number(f64::from_bits(number(rest, 8)?)),
        0xcc..=0xcf => Header::Number(number(rest, 1 << (first - 0xcc))? as f64),
        0xd0..=0xd3 => Header::Number(signed(rest, 1 << (first - 0xd0))? as f64),
        0xdc => Header::Array(len(rest, 2)?),
        0xdd => Header::Array(len(rest, 4)?),
        0xde => Header::Map(len(rest, 2)?),
        0xdf => Header::Map(len(rest, 4)?),
        0xe0..=0xff => Header::Number((first as i8).into()),
        _ => return Err(bad_format()),
    })
}

/// Decodes the next MessagePack value from `rest`, and pushes it as a Lua value.
fn read(lua: &mut Stack<'_>, rest: &mut &[u8], depth_left: usize) -> Result<()> {
    lua.context().spend(1)?;
    match header(rest)? {
        Header::Nil => lua.push_nil(),
        Header::Boolean(is_true) => lua.push_boolean(is_true),
        Header::Number(number) => lua.push_number(number),
        Header::String(len) => lua.push_bytes(take(rest, len)?)?,
        Header::Array(_) | Header::Map(_) if depth_left == 0 => return Err(bad_format()),
        Header::Array(count) => {
            lua.ensure_slots(2)?;
            // The count is untrusted, so do not preallocate. The input runs out before `key` can
            // overflow an `i32`.
            let table = lua.push_table(0, 0)?;
            for key in 1..=count {
                read(lua, rest, depth_left - 1)?;
                lua.set_item(table, key as i32)?;
            }
        }
        Header::Map(count) => {
            lua.ensure_slots(3)?;
            let table = lua.push_table(0, 0)?;
            for _ in 0..count {
                read(lua, rest, depth_left - 1)?;
                read(lua, rest, depth_left - 1)?;
                lua.set(table)?;
            }
        }
    }
    Ok(())
}
