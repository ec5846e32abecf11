//! Replacements and guards for Lua's base and coroutine libraries.

use crate::lua::{Context, Error, GLOBALS, Guard, RegistryKey, Result, Stack, Value};

/// Installs the sandbox's replacements and guards in Lua's base and coroutine libraries.
pub(crate) fn install(lua: &mut Stack<'_>) {
    lua.set_functions(GLOBALS, &[("pcall", pcall), ("xpcall", xpcall), ("loadstring", loadstring)]);
    guard(lua, GLOBALS, &["rawset", "setmetatable"], ensure_writable);
    lua.push_field(GLOBALS, "coroutine");
    let coroutine = lua.top();
    lua.set_functions(coroutine, &[("running", running)]);
    guard(lua, coroutine, &["create", "wrap"], |lua| lua.context().spend(Context::COROUTINE_STEPS));
    // `resume` catches errors, but its guard prevents returning to a cancelled script.
    guard(lua, coroutine, &["resume"], |lua| lua.context().spend(1));
    lua.pop(1);
}

/// Wraps the named functions of a standard library with `guard`.
pub(crate) fn guard(lua: &mut Stack<'_>, library: i32, names: &[&'static str], guard: Guard) {
    for name in names {
        lua.push_field(library, name);
        lua.guard(guard);
        lua.set_field(library, name);
    }
}

/// Rejects a first argument that is a shared read-only table. Modifying one would let a user affect
/// another user's scripts.
pub(crate) fn ensure_writable(lua: &mut Stack<'_>) -> Result<()> {
    if lua.top() == 0 || !lua.has_metatable(1) {
        return Ok(());
    }
    lua.push_stored(RegistryKey::ReadOnly);
    lua.push_copy(1);
    lua.get(lua.top() - 1);
    let is_shared = lua.is_true(-1);
    lua.pop(2);
    if is_shared { Err(Error::message("Attempt to modify a readonly table")) } else { Ok(()) }
}

/// As in Redis, `pcall` converts a command's error table to a string.
fn pcall(lua: &mut Stack<'_>) -> Result<i32> {
    if lua.top() == 0 {
        return Err(Error::argument(1, "value expected"));
    }
    lua.push_boolean(true);
    lua.insert(1);
    if lua.try_call(lua.top() - 2)? {
        return Ok(lua.top());
    }
    lua.push_boolean(false);
    lua.replace(1);
    if lua.value(2) == Value::Table {
        lua.push_field(2, "err");
        if lua.to_bytes(3).is_some() {
            lua.replace(2);
        }
        lua.set_top(2);
    }
    Ok(lua.top())
}

/// Lua's `xpcall`, except that the handler runs after the stack has unwound. The built-in would run
/// it inside the hook that cancels a script, where it could not be interrupted.
fn xpcall(lua: &mut Stack<'_>) -> Result<i32> {
    if lua.top() < 2 {
        return Err(Error::argument(2, "value expected"));
    }
    lua.set_top(2);
    lua.push_boolean(true);
    lua.push_copy(1);
    if lua.try_call(0)? {
        return Ok(lua.top() - 2);
    }
    lua.push_boolean(false);
    lua.replace(3);
    lua.push_copy(2);
    lua.insert(4);
    let is_handled = lua.try_call(1)?;
    lua.set_top(4);
    if !is_handled {
        lua.push_bytes(b"error in error handling")?;
        lua.replace(4);
    }
    Ok(2)
}

/// Lua's `loadstring`, restricted to source text and the sandbox's globals.
fn loadstring(lua: &mut Stack<'_>) -> Result<i32> {
    let source = lua.bytes_argument(1)?;
    let name = lua.optional(2, Stack::bytes_argument)?.unwrap_or(source);
    lua.push_nil();
    match lua.compile(source, name, RegistryKey::ScriptGlobals) {
        Ok(()) => return Ok(1),
        Err(Error::Raised) => lua.context().recover()?,
        Err(Error::Message(text)) => lua.push_bytes(text.as_bytes())?,
        Err(other) => return Err(other),
    }
    Ok(2)
}

/// Lua's `coroutine.running`, which must return nil on the script's own thread.
fn running(lua: &mut Stack<'_>) -> Result<i32> {
    lua.push_coroutine();
    Ok(1)
}
