//! Replacements for the string library functions whose time or recursion depth is not bounded by
//! the length of their input.

use std::ops::Range;

use crate::lua::{Buffer, Error, GLOBALS, Result, Stack, Value, upvalue};
use crate::pattern::{Capture, Matcher};

/// `string.rep` copies chunks of about this length.
const REPEAT_CHUNK_LEN: usize = 4096;

/// Replaces the pattern functions and `rep` of Lua's `string` library with suspendable ones.
pub(crate) fn install(lua: &mut Stack<'_>) {
    lua.push_field(GLOBALS, "string");
    lua.set_functions(
        lua.top(),
        &[
            ("find", find),
            ("gfind", gmatch),
            ("gmatch", gmatch),
            ("gsub", gsub),
            ("match", match_first),
            ("rep", repeat),
        ],
    );
    lua.pop(1);
}

/// `string.find(subject, pattern [, init [, plain]])`
fn find(lua: &mut Stack<'_>) -> Result<i32> {
    let (subject, pattern, start) = search_arguments(lua)?;
    let mut visible = pattern.iter().take_while(|byte| **byte != 0);
    let is_special = |byte: &u8| {
        matches!(byte, b'^' | b'$' | b'*' | b'+' | b'?' | b'.' | b'(' | b'[' | b'%' | b'-')
    };
    if lua.is_true(4) || !visible.any(is_special) {
        let offset = memchr::memmem::find(&subject[start..], pattern);
        lua.context().spend_on_bytes(offset.unwrap_or(subject.len() - start))?;
        let Some(start) = offset.map(|offset| start + offset) else { return no_match(lua) };
        push_bounds(lua, start..start + pattern.len());
        return Ok(2);
    }
    let (pattern, is_anchored) = without_anchor(pattern);
    let mut matcher = Matcher::new(subject, pattern, lua.context());
    let Some(found) = matcher.find(start, is_anchored)? else { return no_match(lua) };
    push_bounds(lua, found);
    Ok(2 + push_captures(lua, subject, matcher.captures())?)
}

/// `string.match(subject, pattern [, init])`
fn match_first(lua: &mut Stack<'_>) -> Result<i32> {
    let (subject, pattern, start) = search_arguments(lua)?;
    let (pattern, is_anchored) = without_anchor(pattern);
    let mut matcher = Matcher::new(subject, pattern, lua.context());
    let Some(found) = matcher.find(start, is_anchored)? else { return no_match(lua) };
    push_match(lua, subject, &matcher, found)
}

/// `string.gmatch(subject, pattern)`
fn gmatch(lua: &mut Stack<'_>) -> Result<i32> {
    lua.bytes_argument(1)?;
    lua.bytes_argument(2)?;
    lua.set_top(2);
    lua.push_number(0.0);
    lua.push_closure(next_match, 3);
    Ok(1)
}

/// The iterator returned by `gmatch`. Its upvalues are the subject, the pattern and the next
/// offset.
fn next_match(lua: &mut Stack<'_>) -> Result<i32> {
    let (subject, pattern) = (lua.bytes_argument(upvalue(1))?, lua.bytes_argument(upvalue(2))?);
    let start = lua.integer_argument(upvalue(3))? as usize;
    let mut matcher = Matcher::new(subject, pattern, lua.context());
    let Some(found) = matcher.find(start, false)? else { return Ok(0) };
    lua.push_number((found.end + usize::from(found.is_empty())) as f64);
    lua.replace(upvalue(3));
    push_match(lua, subject, &matcher, found)
}

/// `string.gsub(subject, pattern, replacement [, limit])`
fn gsub(lua: &mut Stack<'_>) -> Result<i32> {
    let subject = lua.bytes_argument(1)?;
    let (pattern, is_anchored) = without_anchor(lua.bytes_argument(2)?);
    let limit = lua.optional(4, Stack::integer_argument)?.unwrap_or(i64::MAX);
    let limit = if is_anchored { limit.min(1) } else { limit };
    let template = match lua.value(3) {
        Value::String(_) | Value::Number(_) => Some(lua.bytes_argument(3)?),
        Value::Table | Value::Function => None,
        _ => return Err(Error::argument(3, "string/function/table expected")),
    };
    let mut matcher = Matcher::new(subject, pattern, lua.context());
    let mut result = Buffer::new(lua);
    let (mut count, mut start, mut copied) = (0, 0, 0);
    while count < limit
        && let Some(found) = matcher.find(start, is_anchored)?
    {
        result.extend(lua, &subject[copied..found.start])?;
        (count, start, copied) = (count + 1, found.end + usize::from(found.is_empty()), found.end);
        match template {
            Some(template) => expand(lua, template, (subject, &matcher, found), &mut result)?,
            None => look_up(lua, (subject, &matcher, found), &mut result)?,
        }
    }
    result.extend(lua, &subject[copied..])?;
    result.finish(lua)?;
    lua.push_number(count as f64);
    Ok(2)
}

/// The subject, the matcher that has the captures, and the whole match.
type Match<'a> = (&'a [u8], &'a Matcher<'a>, Range<usize>);

/// Appends the replacement string of `string.gsub`, expanding `%0` to `%9`.
fn expand(
    lua: &Stack<'_>,
    mut template: &[u8],
    (subject, matcher, found): Match<'_>,
    result: &mut Buffer<'_>,
) -> Result<()> {
    lua.context().spend(1)?;
    while let Some(at) = memchr::memchr(b'%', template) {
        lua.context().spend(1)?;
        result.extend(lua, &template[..at])?;
        // At the end of the template Lua 5.1 reads the terminating zero.
        let escaped = template.get(at + 1).copied().unwrap_or(0);
        template = template.get(at + 2..).unwrap_or_default();
        let capture = match escaped {
            b'0' => Capture::Text(found.clone()),
            b'1'..=b'9' => capture(matcher, usize::from(escaped - b'1'), &found)?,
            _ => {
                result.extend(lua, &[escaped])?;
                continue;
            }
        };
        match capture {
            Capture::Text(text) => result.extend(lua, &subject[text])?,
            Capture::Position(at) => result.extend(lua, (at + 1).to_string().as_bytes())?,
            Capture::Open(_) => return Err(unfinished_capture()),
        }
    }
    result.extend(lua, template)
}

/// Appends the replacement for a `string.gsub` match when the third argument is a table or
/// function.
fn look_up(
    lua: &mut Stack<'_>,
    (subject, matcher, found): Match<'_>,
    result: &mut Buffer<'_>,
) -> Result<()> {
    if lua.value(3) == Value::Table {
        push_captures(lua, subject, &[capture(matcher, 0, &found)?])?;
        lua.index(3)?;
    } else {
        if lua.is_c_function(3) {
            lua.context().check(1)?;
        }
        lua.push_copy(3);
        let arguments = push_match(lua, subject, matcher, found.clone())?;
        lua.call(arguments, 1)?;
    }
    let replacement = if lua.is_true(-1) { lua.to_bytes(-1) } else { Some(&subject[found]) };
    let invalid = || Error::Message(format!("invalid replacement value (a {})", lua.type_name(-1)));
    result.extend(lua, replacement.ok_or_else(invalid)?)?;
    lua.pop(1);
    Ok(())
}

/// `string.rep(text, count)`
fn repeat(lua: &mut Stack<'_>) -> Result<i32> {
    let text = lua.bytes_argument(1)?;
    let count = lua.integer_argument(2)?.max(0) as usize;
    let len = text.len().saturating_mul(count);
    let mut result = Buffer::with_capacity(lua, len)?;
    let repeated = text.repeat(count.min(REPEAT_CHUNK_LEN / text.len().max(1)));
    let chunk = if repeated.is_empty() { text } else { &repeated };
    while result.len() < len {
        result.extend(lua, &chunk[..chunk.len().min(len - result.len())])?;
    }
    result.finish(lua)?;
    Ok(1)
}

/// Reads the arguments of `string.find` or `string.match`: the subject, the pattern and the
/// zero-based start offset.
fn search_arguments<'a>(lua: &Stack<'a>) -> Result<(&'a [u8], &'a [u8], usize)> {
    let (subject, pattern) = (lua.bytes_argument(1)?, lua.bytes_argument(2)?);
    let len = subject.len() as i64;
    let start = match lua.optional(3, Stack::integer_argument)?.unwrap_or(1) {
        from_end @ ..0 => len + from_end,
        position => position - 1,
    };
    Ok((subject, pattern, start.clamp(0, len) as usize))
}

fn without_anchor(pattern: &[u8]) -> (&[u8], bool) {
    pattern.strip_prefix(b"^").map_or((pattern, false), |rest| (rest, true))
}

fn no_match(lua: &mut Stack<'_>) -> Result<i32> {
    lua.push_nil();
    Ok(1)
}

/// Pushes the start and end of a match as Lua's one-based, inclusive positions.
fn push_bounds(lua: &mut Stack<'_>, found: Range<usize>) {
    lua.push_number((found.start + 1) as f64);
    lua.push_number(found.end as f64);
}

/// The capture at a zero-based index. If the pattern has no captures, index 0 is the whole match.
fn capture(matcher: &Matcher<'_>, number: usize, found: &Range<usize>) -> Result<Capture> {
    match matcher.captures().get(number) {
        Some(capture) => Ok(capture.clone()),
        None if number == 0 => Ok(Capture::Text(found.clone())),
        None => Err(Error::message("invalid capture index")),
    }
}

/// Pushes the captures, or the whole match if there are none. Returns the number of values pushed.
fn push_match(
    lua: &mut Stack<'_>,
    subject: &[u8],
    matcher: &Matcher<'_>,
    found: Range<usize>,
) -> Result<i32> {
    match matcher.captures() {
        [] => lua.push_bytes(&subject[found]).map(|()| 1),
        captures => push_captures(lua, subject, captures),
    }
}

fn push_captures(lua: &mut Stack<'_>, subject: &[u8], captures: &[Capture]) -> Result<i32> {
    lua.ensure_slots(captures.len() as i32)?;
    for capture in captures {
        match capture {
            Capture::Text(text) => lua.push_bytes(&subject[text.clone()])?,
            Capture::Position(at) => lua.push_number((at + 1) as f64),
            Capture::Open(_) => return Err(unfinished_capture()),
        }
    }
    Ok(captures.len() as i32)
}

fn unfinished_capture() -> Error {
    Error::message("unfinished capture")
}
