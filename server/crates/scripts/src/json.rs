//! `cjson`: a JSON encoder and decoder compatible with lua-cjson.

use velodrome_protocol::resp::format_significant;

use crate::budget::Budget;
use crate::lua::{Buffer, Error, Native, Result, Stack, Value};
use crate::tables::list_extent;

/// The highest nesting limit that a script can set. The native stack is sized for it.
const DEPTH_MAX: usize = 1000;

/// The `cjson` settings, which are private to each script run.
#[derive(Clone, Copy)]
pub(crate) struct Settings {
    encode_depth_max: usize,
    decode_depth_max: usize,
    /// Significant digits of numbers.
    digits: usize,
    /// Encode infinities and NaN, although the result is not valid JSON.
    encodes_invalid_numbers: bool,
    /// Encode excessively sparse arrays as objects instead of failing.
    converts_sparse: bool,
    sparse_ratio: u64,
    sparse_safe: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            encode_depth_max: DEPTH_MAX,
            decode_depth_max: DEPTH_MAX,
            digits: 14,
            encodes_invalid_numbers: false,
            converts_sparse: false,
            sparse_ratio: 2,
            sparse_safe: 10,
        }
    }
}

pub(crate) const LIBRARY: &[(&str, Native)] = &[
    ("encode", encode),
    ("decode", decode),
    ("encode_max_depth", |lua| set(lua, |it, to| it.encode_depth_max = to.min(DEPTH_MAX))),
    ("decode_max_depth", |lua| set(lua, |it, to| it.decode_depth_max = to.min(DEPTH_MAX))),
    ("encode_number_precision", |lua| set(lua, |it, to| it.digits = to.clamp(1, 17))),
    ("encode_keep_buffer", |_| Ok(0)),
    ("decode_invalid_numbers", |_| Ok(0)),
    ("encode_invalid_numbers", set_invalid_numbers),
    ("encode_sparse_array", set_sparse_array),
];

/// `cjson.encode(value)`
fn encode(lua: &mut Stack<'_>) -> Result<i32> {
    if lua.top() != 1 {
        return Err(Error::argument(1, "expected 1 argument"));
    }
    let (settings, text) = (lua.context().json.get(), Buffer::new(lua));
    let mut writer = Writer { lua, settings, budget: Budget::new(), text };
    writer.value(settings.encode_depth_max)?;
    writer.text.finish(lua)?;
    Ok(1)
}

/// `cjson.decode(text)`
fn decode(lua: &mut Stack<'_>) -> Result<i32> {
    let (text, depth_left) = (lua.bytes_argument(1)?, lua.context().json.get().decode_depth_max);
    let mut reader = Reader { lua, text, at: 0, depth_left };
    reader.value()?;
    if reader.next().is_none() { Ok(1) } else { reader.expected("the end") }
}

/// Implements a numeric `cjson` setting, such as `cjson.encode_max_depth(depth)`.
fn set(lua: &mut Stack<'_>, change: fn(&mut Settings, usize)) -> Result<i32> {
    let mut settings = lua.context().json.get();
    if let Some(number) = lua.to_number(1) {
        change(&mut settings, number as usize);
    }
    lua.context().json.set(settings);
    Ok(0)
}

/// `cjson.encode_invalid_numbers(allow)`
fn set_invalid_numbers(lua: &mut Stack<'_>) -> Result<i32> {
    let (settings, encodes_invalid_numbers) =
        (&lua.context().json, lua.value(1) == Value::Boolean(true));
    settings.set(Settings { encodes_invalid_numbers, ..settings.get() });
    Ok(0)
}

/// `cjson.encode_sparse_array([convert [, ratio [, safe]]])`
fn set_sparse_array(lua: &mut Stack<'_>) -> Result<i32> {
    let mut settings = lua.context().json.get();
    if lua.value(1) != Value::Nil {
        settings.converts_sparse = lua.is_true(1);
    }
    for (position, setting) in [(2, &mut settings.sparse_ratio), (3, &mut settings.sparse_safe)] {
        if let Some(number) = lua.optional(position, Stack::number_argument)? {
            *setting = number as u64;
        }
    }
    lua.context().json.set(settings);
    Ok(0)
}

struct Writer<'s, 'l> {
    lua: &'s mut Stack<'l>,
    settings: Settings,
    budget: Budget,
    text: Buffer<'l>,
}

impl Writer<'_, '_> {
    /// Writes the value on top of the stack, and pops it.
    fn value(&mut self, depth_left: usize) -> Result<()> {
        self.budget.take(self.text.len())?;
        self.lua.context().spend(1)?;
        match self.lua.value(-1) {
            Value::Nil | Value::Null => self.write(b"null")?,
            Value::Boolean(true) => self.write(b"true")?,
            Value::Boolean(false) => self.write(b"false")?,
            Value::Number(number) => self.number(number)?,
            Value::String(text) => write_string(self.lua, text, &mut self.text)?,
            Value::Table if depth_left == 0 => {
                let depth = self.settings.encode_depth_max + 1;
                return Err(Error::Message(format!(
                    "Cannot serialise, excessive nesting ({depth})"
                )));
            }
            Value::Table => self.table(self.lua.top(), depth_left - 1)?,
            Value::Function | Value::Coroutine => return self.reject(-1, "type not supported"),
        }
        self.lua.pop(1);
        Ok(())
    }

    /// Writes the Lua table at stack index `table` as a JSON array or object.
    fn table(&mut self, table: i32, depth_left: usize) -> Result<()> {
        self.lua.ensure_slots(3)?;
        if let Some(len) = self.array_len(table)? {
            for key in 1..=len {
                self.write(if key == 1 { b"[" } else { b"," })?;
                self.lua.push_item(table, key);
                self.value(depth_left)?;
            }
            return self.write(b"]");
        }
        self.write(b"{")?;
        let (mut cursor, mut separator) = (self.lua.traverse(table), &b""[..]);
        while self.lua.next(&mut cursor)? {
            self.write(std::mem::replace(&mut separator, b","))?;
            match self.lua.value(-2) {
                Value::String(text) => write_string(self.lua, text, &mut self.text)?,
                Value::Number(number) => {
                    self.write(b"\"")?;
                    self.number(number)?;
                    self.write(b"\"")?;
                }
                _ => return self.reject(-2, "table key must be a number or string"),
            }
            self.write(b":")?;
            self.value(depth_left)?;
        }
        self.write(b"}")
    }

    /// The array length, if the table should be encoded as an array.
    fn array_len(&mut self, table: i32) -> Result<Option<i32>> {
        let Some((count, last @ 1..)) = list_extent(self.lua, table)? else { return Ok(None) };
        let Settings { sparse_ratio: ratio, sparse_safe: safe, converts_sparse, .. } =
            self.settings;
        let is_sparse =
            ratio > 0 && last as u64 > ratio.saturating_mul(count as u64) && last as u64 > safe;
        if is_sparse && !converts_sparse {
            self.reject(table, "excessively sparse array")?;
        }
        Ok((!is_sparse).then_some(last))
    }

    fn number(&mut self, number: f64) -> Result<()> {
        let text = match number.is_finite() {
            true => format_significant(number, self.settings.digits),
            false if self.settings.encodes_invalid_numbers => number.to_string().to_lowercase(),
            false => return Err(Error::message("Cannot serialise number: must not be NaN or Inf")),
        };
        self.write(text.as_bytes())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.text.extend(self.lua, bytes)
    }

    /// Fails because of the value at this stack index.
    fn reject(&self, index: i32, reason: &str) -> Result<()> {
        Err(Error::Message(format!("Cannot serialise {}: {reason}", self.lua.type_name(index))))
    }
}

fn write_string(lua: &Stack<'_>, text: &[u8], out: &mut Buffer<'_>) -> Result<()> {
    let needs_escape = |byte: &u8| matches!(byte, 0..32 | b'"' | b'\\' | b'/' | 127);
    out.extend(lua, b"\"")?;
    for piece in text.split_inclusive(needs_escape) {
        let Some((last, plain)) = piece.split_last().filter(|(last, _)| needs_escape(last)) else {
            out.extend(lua, piece)?;
            break;
        };
        out.extend(lua, plain)?;
        match last {
            b'"' | b'\\' | b'/' => out.extend(lua, &[b'\\', *last])?,
            8 => out.extend(lua, b"\\b")?,
            9 => out.extend(lua, b"\\t")?,
            10 => out.extend(lua, b"\\n")?,
            12 => out.extend(lua, b"\\f")?,
            13 => out.extend(lua, b"\\r")?,
            _ => out.extend(lua, format!("\\u{last:04x}").as_bytes())?,
        }
    }
    out.extend(lua, b"\"")
}

/// Parses JSON onto the Lua stack.
struct Reader<'s, 'l> {
    lua: &'s mut Stack<'l>,
    text: &'l [u8],
    at: usize,
    depth_left: usize,
}

impl Reader<'_, '_> {
    /// Skips whitespace and peeks at the next byte.
    fn next(&mut self) -> Option<u8> {
        while matches!(self.text.get(self.at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
        self.text.get(self.at).copied()
    }

    /// Fails with lua-cjson's syntax error for the token at the current offset.
    fn expected<T>(&self, what: &str) -> Result<T> {
        let found = match self.text.get(self.at) {
            None => "T_END",
            Some(b'{') => "T_OBJ_BEGIN",
            Some(b'}') => "T_OBJ_END",
            Some(b'[') => "T_ARR_BEGIN",
            Some(b']') => "T_ARR_END",
            Some(b'"') => "T_STRING",
            Some(b':') => "T_COLON",
            Some(b',') => "T_COMMA",
            Some(b'0'..=b'9' | b'-') => "T_NUMBER",
            Some(_) => "invalid token",
        };
        self.error_at(&format!("Expected {what} but found {found}"), self.at)
    }

    fn error_at<T>(&self, what: &str, at: usize) -> Result<T> {
        Err(Error::Message(format!("{what} at character {}", at + 1)))
    }

    fn value(&mut self) -> Result<()> {
        self.lua.context().spend(1)?;
        match self.next() {
            Some(b'"') => self.string(),
            Some(b'{' | b'[') if self.depth_left == 0 => {
                let depth = self.lua.context().json.get().decode_depth_max + 1;
                self.error_at(&format!("Found too many nested data structures ({depth})"), self.at)
            }
            Some(opening @ (b'{' | b'[')) => {
                self.at += 1;
                self.depth_left -= 1;
                self.lua.ensure_slots(3)?;
                let table = self.lua.push_table(0, 0)?;
                match (opening, self.next()) {
                    (b'{', Some(b'}')) | (b'[', Some(b']')) => {}
                    (b'{', _) => self.object(table)?,
                    _ => self.array(table)?,
                }
                self.at += 1;
                self.depth_left += 1;
                Ok(())
            }
            Some(b't') => self.word(b"true", |lua| lua.push_boolean(true)),
            Some(b'f') => self.word(b"false", |lua| lua.push_boolean(false)),
            Some(b'n') => self.word(b"null", |lua| lua.push_null()),
            Some(b'-' | b'0'..=b'9') => self.number(),
            _ => self.expected("value"),
        }
    }

    /// Parses the JSON literal `true`, `false` or `null`, and pushes its value.
    fn word(&mut self, word: &[u8], push: fn(&mut Stack<'_>)) -> Result<()> {
        if !self.text[self.at..].starts_with(word) {
            return self.expected("value");
        }
        self.at += word.len();
        push(self.lua);
        Ok(())
    }

    fn number(&mut self) -> Result<()> {
        let rest = &self.text[self.at..];
        let is_number_byte =
            |byte: &u8| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E');
        let len = rest.iter().take_while(|byte| is_number_byte(byte)).count();
        let number = std::str::from_utf8(&rest[..len]).ok().and_then(|text| text.parse().ok());
        let Some(number) = number else {
            return self.error_at("Expected value but found invalid number", self.at);
        };
        self.at += len;
        self.lua.push_number(number);
        Ok(())
    }

    /// Parses the members of a JSON object, up to its `}`, into the Lua table at `table`.
    fn object(&mut self, table: i32) -> Result<()> {
        loop {
            if self.next() != Some(b'"') {
                return self.expected("object key string");
            }
            self.string()?;
            if self.next() != Some(b':') {
                return self.expected("colon");
            }
            self.at += 1;
            self.value()?;
            self.lua.set(table)?;
            match self.next() {
                Some(b',') => self.at += 1,
                Some(b'}') => return Ok(()),
                _ => return self.expected("comma or object end"),
            }
        }
    }

    /// Parses the elements of a JSON array, up to its `]`, into the Lua table at `table`.
    fn array(&mut self, table: i32) -> Result<()> {
        for key in 1.. {
            self.value()?;
            self.lua.set_item(table, key)?;
            match self.next() {
                Some(b',') => self.at += 1,
                Some(b']') => break,
                _ => return self.expected("comma or array end"),
            }
        }
        Ok(())
    }

    /// Parses a string literal and pushes its value.
    fn string(&mut self) -> Result<()> {
        let (start, mut unescaped) = (self.at, Buffer::new(self.lua));
        self.at += 1;
        while let Some(len) = memchr::memchr2(b'"', b'\\', &self.text[self.at..]) {
            let (plain, is_end) = (&self.text[self.at..][..len], self.text[self.at + len] == b'"');
            self.at += len + 1;
            if is_end && unescaped.len() == 0 {
                return self.lua.push_bytes(plain);
            }
            unescaped.extend(self.lua, plain)?;
            if is_end {
                return unescaped.finish(self.lua);
            }
            let character = self.escaped()?;
            unescaped.extend(self.lua, character.encode_utf8(&mut [0; 4]).as_bytes())?;
        }
        self.error_at("Expected value but found unexpected end of string", start)
    }

    /// Parses the escape sequence after a backslash.
    fn escaped(&mut self) -> Result<char> {
        let start = self.at - 1;
        let escaped = self.text.get(self.at).copied();
        self.at += 1;
        match escaped {
            Some(b'b') => Ok('\u{8}'),
            Some(b't') => Ok('\t'),
            Some(b'n') => Ok('\n'),
            Some(b'f') => Ok('\u{c}'),
            Some(b'r') => Ok('\r'),
            Some(byte @ (b'"' | b'\\' | b'/')) => Ok(byte.into()),
            Some(b'u') => match self.code_point() {
                Some(character) => Ok(character),
                None => {
                    self.error_at("Expected value but found invalid unicode escape code", start)
                }
            },
            _ => self.error_at("Expected value but found invalid escape code", start),
        }
    }

    /// Parses the digits of `\uXXXX`, and the second escape of a surrogate pair.
    fn code_point(&mut self) -> Option<char> {
        let high = self.utf16_unit()?;
        if !(0xd800..0xdc00).contains(&high) {
            return char::from_u32(high);
        }
        if self.text.get(self.at..self.at + 2) != Some(b"\\u") {
            return None;
        }
        self.at += 2;
        let low = self.utf16_unit()?.checked_sub(0xdc00).filter(|low| *low < 0x400)?;
        char::from_u32(0x10000 + ((high - 0xd800) << 10) + low)
    }

    fn utf16_unit(&mut self) -> Option<u32> {
        let digits = self.text.get(self.at..self.at + 4)?;
        self.at += 4;
        let mut digits = digits.iter().map(|digit| char::from(*digit).to_digit(16));
        digits.try_fold(0, |unit, digit| Some(unit * 16 + digit?))
    }
}

#[cfg(test)]
mod tests {
    use super::format_significant;

    #[test]
    fn numbers_are_formatted_like_printf_with_14_significant_digits() {
        for (number, text) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (1.0, "1"),
            (0.1 + 0.2, "0.3"),
            (1e14, "1e+14"),
            (12_345_678_901_234.0, "12345678901234"),
            (-1.5e-5, "-1.5e-05"),
            (0.0001, "0.0001"),
            (1e300, "1e+300"),
            (99_999_999_999_999.9, "1e+14"),
        ] {
            assert_eq!(format_significant(number, 14), text);
        }
    }
}
