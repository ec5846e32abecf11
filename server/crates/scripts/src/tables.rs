//! Replacements and guards for Lua's table library, so that its loops can be suspended.
//!
//! Memory does not bound them: a table with 31 well-chosen keys has a length of 2^30.

use crate::base::{ensure_writable, guard};
use crate::lua::{Buffer, Error, GLOBALS, RegistryKey, Result, Stack, Value, upvalue};

/// An array of numbers or short strings up to this length is sorted without interruption.
const QUICK_SORT_ITEMS_MAX: i32 = 1_000;
const QUICK_SORT_STRING_LEN_MAX: usize = 256;

/// Makes the loops of Lua's `table` library suspendable, by replacing or guarding its functions.
pub(crate) fn install(lua: &mut Stack<'_>) {
    lua.push_field(GLOBALS, "table");
    let table = lua.top();
    lua.set_functions(table, &[("concat", concat), ("insert", insert), ("remove", remove)]);
    guard(lua, table, &["foreach", "foreachi"], meter_callback);
    guard(lua, table, &["sort"], meter_comparisons);
    lua.pop(1);
}

/// The number of keys of a table and the highest one, if all are positive integers.
pub(crate) fn list_extent(lua: &mut Stack<'_>, table: i32) -> Result<Option<(i32, i32)>> {
    let (mut cursor, mut count, mut last) = (lua.traverse(table), 0, 0);
    while lua.next(&mut cursor)? {
        match lua.value(-2) {
            Value::Number(key) if key >= 1.0 && key.fract() == 0.0 => last = last.max(key as i32),
            _ => {
                lua.pop(2);
                return Ok(None);
            }
        }
        count += 1;
        lua.pop(1);
    }
    Ok(Some((count, last)))
}

/// `table.concat(table [, separator [, first [, last]]])`
fn concat(lua: &mut Stack<'_>) -> Result<i32> {
    let separator = lua.optional(2, Stack::bytes_argument)?.unwrap_or_default();
    lua.table_argument(1)?;
    let first = lua.optional(3, key_argument)?.unwrap_or(1);
    let last = lua.optional(4, key_argument)?.unwrap_or_else(|| lua.len(1));
    let mut joined = Buffer::new(lua);
    for key in first..=last {
        lua.context().spend(1)?;
        lua.push_item(1, key);
        let Some(item) = lua.to_bytes(-1) else {
            let found = lua.type_name(-1);
            let text = format!("invalid value ({found}) at index {key} in table for 'concat'");
            return Err(Error::Message(text));
        };
        joined.extend(lua, item)?;
        lua.pop(1);
        if key < last {
            joined.extend(lua, separator)?;
        }
    }
    joined.finish(lua)?;
    Ok(1)
}

/// `table.insert(table, [position,] value)`
fn insert(lua: &mut Stack<'_>) -> Result<i32> {
    lua.table_argument(1)?;
    ensure_writable(lua)?;
    let end = lua.len(1).saturating_add(1);
    let position = match lua.top() {
        2 => end,
        3 => key_argument(lua, 2)?,
        _ => return Err(Error::message("wrong number of arguments to 'insert'")),
    };
    for key in (position..end).rev() {
        copy_item(lua, key, key + 1)?;
    }
    lua.set_item(1, position)?;
    Ok(0)
}

/// `table.remove(table [, position])`
fn remove(lua: &mut Stack<'_>) -> Result<i32> {
    lua.table_argument(1)?;
    let last = lua.len(1);
    let position = lua.optional(2, key_argument)?.unwrap_or(last);
    if !(1..=last).contains(&position) {
        return Ok(0);
    }
    lua.push_item(1, position);
    for key in position..last {
        copy_item(lua, key + 1, key)?;
    }
    lua.push_nil();
    lua.set_item(1, last)?;
    Ok(1)
}

/// Sets `table[to] = table[from]` in the table that is the first argument.
fn copy_item(lua: &mut Stack<'_>, from: i32, to: i32) -> Result<()> {
    // Moving an element is cheaper than an instruction, so charge one step per eight.
    if from % 8 == 0 {
        lua.context().spend(1)?;
    }
    lua.push_item(1, from);
    lua.set_item(1, to)
}

/// Reads a table index, truncated to 32 bits as in Lua 5.1.
fn key_argument(lua: &Stack<'_>, position: i32) -> Result<i32> {
    lua.integer_argument(position).map(|key| key as i32)
}

/// If the callback of `table.foreach`, `foreachi` or `sort` is a C function, wraps it to charge
/// each call to the time slice. It executes no Lua instructions, so the count hook would never
/// fire.
fn meter_callback(lua: &mut Stack<'_>) -> Result<()> {
    if lua.is_c_function(2) {
        lua.push_copy(2);
        lua.push_closure(call_metered, 1);
        lua.replace(2);
    }
    Ok(())
}

/// Charges the script's time slice, then calls the C callback stored in upvalue 1.
fn call_metered(lua: &mut Stack<'_>) -> Result<i32> {
    lua.context().check(1)?;
    lua.push_copy(upvalue(1));
    lua.insert(1);
    lua.call(lua.top() - 1, 1)?;
    Ok(1)
}

/// Charges the comparisons of `table.sort` to the script's time slice. Lua's quicksort is kept, so
/// that equal elements end up in the same order as in Redis.
fn meter_comparisons(lua: &mut Stack<'_>) -> Result<()> {
    lua.table_argument(1)?;
    if lua.value(2) != Value::Nil {
        return meter_callback(lua);
    }
    if is_quick_to_sort(lua) {
        return lua.context().spend(lua.len(1) as usize);
    }
    lua.set_top(1);
    lua.push_stored(RegistryKey::LessThan);
    lua.guard(|lua| match lua.value(1) {
        Value::Number(_) => lua.context().spend(1),
        Value::String(text) => lua.context().spend_on_bytes(text.len()),
        _ => lua.context().check(1),
    });
    Ok(())
}

/// Whether the argument of `table.sort` is small enough to sort without suspending the script.
fn is_quick_to_sort(lua: &mut Stack<'_>) -> bool {
    let len = lua.len(1);
    len <= QUICK_SORT_ITEMS_MAX
        && (1..=len).all(|key| {
            lua.push_item(1, key);
            let is_quick = match lua.value(-1) {
                Value::Number(_) => true,
                Value::String(text) => text.len() <= QUICK_SORT_STRING_LEN_MAX,
                _ => false,
            };
            lua.pop(1);
            is_quick
        })
}
