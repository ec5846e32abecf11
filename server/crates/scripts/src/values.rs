//! Conversions between Lua's values and RESP.

use velodrome_protocol::resp::{self, Encoded, Encoder, Proto, Reply};

use crate::budget::Budget;
use crate::lua::{Error, NO_MEMORY, Result, Stack, Value};

/// The maximum nesting depth of tables in a reply.
const DEPTH_MAX: usize = 200;
const TOO_DEEP: &str = "reached lua stack limit";
pub(crate) const MEMORY_LIMIT: &str =
    "not enough memory: the scripts of one shard may use 256 MiB, so work in smaller batches";

/// Encodes the value on top of the stack as a reply. On failure, replaces the partial output with
/// an error.
pub(crate) fn encode_reply(lua: &mut Stack<'_>, out: &mut Encoder<'_>) {
    let start = out.written_len();
    let mut writer = ReplyWriter { lua, start, budget: Budget::new(), out: &mut *out };
    if let Err(error) = writer.value(DEPTH_MAX) {
        out.bytes().truncate(start);
        let text = if let Error::Message(text) = &error { text } else { MEMORY_LIMIT };
        out.error(&format!("ERR {text}"));
    }
}

/// Encodes Lua values as one reply.
struct ReplyWriter<'s, 'l, 'o> {
    lua: &'s mut Stack<'l>,
    start: usize,
    budget: Budget,
    out: &'s mut Encoder<'o>,
}

impl ReplyWriter<'_, '_, '_> {
    /// Writes the value on top, and pops it.
    fn value(&mut self, depth_left: usize) -> Result<()> {
        self.budget.take(self.out.written_len() - self.start)?;
        let (top, out) = (self.lua.top(), &mut *self.out);
        match self.lua.value(top) {
            Value::Table => {
                let depth_left = depth_left.checked_sub(1);
                self.table(top, depth_left.ok_or_else(|| Error::message(TOO_DEEP))?)?;
            }
            Value::String(text) => out.bulk(text),
            // Like the C cast in Redis, an out-of-range number becomes `i64::MIN`.
            Value::Number(number) if number.abs() >= 9_223_372_036_854_775_808.0 => {
                out.integer(i64::MIN);
            }
            Value::Number(number) => out.integer(number as i64),
            Value::Boolean(is_true) if self.lua.context().proto.get() == Proto::Resp3 => {
                match (out.is_resp3(), is_true) {
                    (true, true) => out.encoded(b"#t\r\n"),
                    (true, false) => out.encoded(b"#f\r\n"),
                    (false, is_true) => out.integer(is_true.into()),
                }
            }
            Value::Boolean(true) => out.integer(1),
            _ => out.null(),
        }
        self.lua.set_top(top - 1);
        Ok(())
    }

    /// Encodes a Lua table as RESP: by its type field, such as `err` or `map`, or else as an array.
    fn table(&mut self, table: i32, depth_left: usize) -> Result<()> {
        self.lua.ensure_slots(8)?;
        for name in ["err", "ok", "double", "map", "set", "big_number", "verbatim_string"] {
            self.lua.push_field(table, name);
            if self.lua.is_true(-1) && self.typed_table(name, table + 1, depth_left)? {
                return Ok(());
            }
            self.lua.pop(1);
        }
        // An array ends at its first nil.
        let mut count = 0;
        loop {
            self.lua.push_item(table, count + 1);
            let is_end = self.lua.value(-1) == Value::Nil;
            self.lua.pop(1);
            if is_end {
                break;
            }
            count += 1;
        }
        self.out.array(count as usize);
        for key in 1..=count {
            self.lua.push_item(table, key);
            self.value(depth_left)?;
        }
        Ok(())
    }

    /// Encodes a table with a type field such as `err` or `map`. Returns false if the field's value
    /// has the wrong type.
    fn typed_table(&mut self, name: &str, field: i32, depth_left: usize) -> Result<bool> {
        let (lua, out) = (&mut *self.lua, &mut *self.out);
        match (name, lua.value(field)) {
            ("err", Value::String(text)) => {
                out.error(String::from_utf8_lossy(text).trim_start_matches('-'));
            }
            ("ok", Value::String(text)) => out.simple(&String::from_utf8_lossy(text)),
            ("double", _) => match lua.to_number(field) {
                Some(number) => out.write(Reply::Double(number)),
                None => return Ok(false),
            },
            ("map" | "set", Value::Table) => self.pairs(field, name == "map", depth_left)?,
            ("big_number", Value::String(digits)) if out.is_resp3() => {
                let digits = String::from_utf8_lossy(digits).replace(['\r', '\n'], " ");
                out.encoded(format!("({digits}\r\n").as_bytes());
            }
            ("big_number", Value::String(digits)) => out.bulk(digits),
            ("verbatim_string", Value::Table) => {
                lua.push_field(field, "format");
                lua.push_field(field, "string");
                let (Some(format), Some(text)) = (lua.to_bytes(-2), lua.to_bytes(-1)) else {
                    lua.pop(2);
                    return Ok(false);
                };
                let format = format.first_chunk().copied().unwrap_or(*b"txt");
                out.write(Reply::Verbatim { format, text });
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Encodes the inner table of `{map = …}` or `{set = …}` as a RESP map or set.
    fn pairs(&mut self, table: i32, is_map: bool, depth_left: usize) -> Result<()> {
        // Copy the entries first: the garbage collector could remove some from a weak table after
        // the length has been written.
        let (copy, mut len) = (self.lua.push_table(0, 0)?, 0);
        let mut cursor = self.lua.traverse(table);
        while self.lua.next(&mut cursor)? {
            self.lua.push_copy(-2);
            len += 1;
            self.lua.set_item(copy, len)?;
            if is_map {
                len += 1;
                self.lua.set_item(copy, len)?;
            } else {
                self.lua.pop(1);
            }
        }
        if is_map {
            self.out.map(len as usize / 2);
        } else {
            self.out.set(len as usize);
        }
        for key in 1..=len {
            self.lua.push_item(copy, key);
            self.value(depth_left)?;
        }
        Ok(())
    }
}

/// The error reply for the error value on top of the stack.
pub(crate) fn error_reply(lua: &mut Stack<'_>) -> String {
    if lua.value(-1) != Value::Table {
        return format!("ERR {}", error_message(lua));
    }
    lua.push_field(lua.top(), "err");
    let text = lua.to_bytes(-1).unwrap_or(b"ERR unknown error");
    String::from_utf8_lossy(text).trim_start_matches('-').to_owned()
}

/// The error value on top of the stack as text.
pub(crate) fn error_message(lua: &Stack<'_>) -> String {
    match (lua.value(-1), lua.to_bytes(-1)) {
        (_, Some(text)) if text == NO_MEMORY.as_bytes() => MEMORY_LIMIT.to_owned(),
        (_, Some(text)) => String::from_utf8_lossy(text).into_owned(),
        (Value::Boolean(is_true), _) => is_true.to_string(),
        _ => lua.type_name(-1).to_owned(),
    }
}

/// Pushes a list of strings.
pub(crate) fn push_list<'a>(
    lua: &mut Stack<'_>,
    items: impl ExactSizeIterator<Item = &'a [u8]>,
) -> Result<()> {
    let list = lua.push_table(items.len(), 0)?;
    for (item, key) in items.zip(1..) {
        lua.push_bytes(item)?;
        lua.set_item(list, key)?;
    }
    Ok(())
}

/// Converts a RESP-encoded reply to a Lua value, as `redis.call` returns it, and pushes it.
pub(crate) fn push_reply(lua: &mut Stack<'_>, reply: &[u8]) -> Result<()> {
    match reply {
        [b':', ..] => lua.push_number(Encoded(reply).integer() as f64),
        [b'$', b'0'..=b'9', ..] => lua.push_bytes(Encoded(reply).bulk())?,
        b"$-1\r\n" => push_value(lua, &resp::Value::Null)?,
        b"+OK\r\n" => push_value(lua, &resp::Value::Simple(b"OK"))?,
        _ => {
            lua.ensure_memory(reply.len())?;
            push_value(lua, &Encoded(reply).value().unwrap_or(resp::Value::Null))?;
        }
    }
    Ok(())
}

/// Pushes a parsed reply. The reply parser has already bounded the recursion depth.
fn push_value(lua: &mut Stack<'_>, value: &resp::Value<'_>) -> Result<()> {
    match value {
        resp::Value::Simple(text) => push_typed(lua, "ok", |lua| lua.push_bytes(text))?,
        resp::Value::Error(text) => push_typed(lua, "err", |lua| lua.push_bytes(text))?,
        resp::Value::Integer(number) => lua.push_number(*number as f64),
        resp::Value::Bulk(text) => lua.push_bytes(text)?,
        resp::Value::Null if lua.context().proto.get() == Proto::Resp3 => lua.push_nil(),
        resp::Value::Null => lua.push_boolean(false),
        resp::Value::Boolean(is_true) => lua.push_boolean(*is_true),
        resp::Value::Double(number) => push_typed(lua, "double", |lua| {
            lua.push_number(*number);
            Ok(())
        })?,
        resp::Value::BigNumber(text) => push_typed(lua, "big_number", |lua| lua.push_bytes(text))?,
        resp::Value::Verbatim { format, text } => push_typed(lua, "verbatim_string", |lua| {
            let table = lua.push_table(0, 2)?;
            for (name, text) in [("format", &format[..]), ("string", text)] {
                lua.push_bytes(text)?;
                lua.set_field(table, name);
            }
            Ok(())
        })?,
        resp::Value::Array(items) | resp::Value::Push(items) => {
            lua.ensure_slots(8)?;
            let list = lua.push_table(items.len(), 0)?;
            for (item, key) in items.iter().zip(1..) {
                push_value(lua, item)?;
                lua.set_item(list, key)?;
            }
        }
        resp::Value::Set(items) => push_typed(lua, "set", |lua| {
            push_pairs(lua, items.iter().map(|item| (item, &resp::Value::Boolean(true))))
        })?,
        resp::Value::Map(pairs) => push_typed(lua, "map", |lua| {
            push_pairs(lua, pairs.iter().map(|(key, value)| (key, value)))
        })?,
        resp::Value::Attributed { value, .. } => push_value(lua, value)?,
    }
    Ok(())
}

/// Pushes a table with the single type field `name`, such as `ok` or `err`.
fn push_typed(
    lua: &mut Stack<'_>,
    name: &'static str,
    push: impl FnOnce(&mut Stack<'_>) -> Result<()>,
) -> Result<()> {
    let table = lua.push_table(0, 1)?;
    push(lua)?;
    lua.set_field(table, name);
    Ok(())
}

fn push_pairs<'v, 'b: 'v>(
    lua: &mut Stack<'_>,
    pairs: impl ExactSizeIterator<Item = (&'v resp::Value<'b>, &'v resp::Value<'b>)>,
) -> Result<()> {
    lua.ensure_slots(8)?;
    let table = lua.push_table(0, pairs.len())?;
    for (key, value) in pairs {
        push_value(lua, key)?;
        push_value(lua, value)?;
        lua.set(table)?;
    }
    Ok(())
}

/// Writes a number as the argument of a command.
pub(crate) fn write_number(number: f64, out: &mut Vec<u8>) {
    if number.fract() == 0.0 && number.abs() < 9e18 {
        return out.extend_from_slice(itoa::Buffer::new().format(number as i64).as_bytes());
    }
    let mut bytes = Vec::new();
    Encoder::new(&mut bytes, Proto::Resp2).write(Reply::Double(number));
    out.extend_from_slice(Encoded(&bytes).bulk());
}
