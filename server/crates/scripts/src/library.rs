//! Function libraries for FUNCTION LOAD: a `#!lua name=NAME` line followed by Lua code.

use std::rc::Rc;

use crate::declared_keys::uses_only_declared_keys;
use crate::lua::{self, Fiber, Progress, RegistryKey, Runtime, SOURCE_LEN_MAX, Stack, Value};
use crate::values;
use crate::vm::{Script, out_of_memory};

/// Time slices that a library may take to register its functions: a million instructions, or half a second.
const LOAD_SLICES_MAX: usize = 100;
const TIMEOUT: &str = "ERR FUNCTION LOAD timeout";

/// A library that has been loaded.
#[derive(Clone, Debug)]
pub struct Library {
    /// Its name.
    pub name: String,
    /// Its functions, in registration order.
    pub functions: Vec<Function>,
}

/// A function of a library.
#[derive(Clone, Debug)]
pub struct Function {
    /// The handle for running it.
    pub script: Script,
    /// The description given at registration.
    pub description: Option<String>,
    /// The declared flags, such as `no-writes`.
    pub flags: Vec<String>,
}

/// Runs a library for FUNCTION LOAD, and stores its functions in the registry's function table at
/// descending indices below `last_index`.
pub(crate) fn load(
    runtime: &Rc<Runtime>,
    text: &[u8],
    last_index: &mut i32,
) -> Result<Library, String> {
    let (name, body) = name_and_body(text)?;
    let mut registered = run(runtime, body)?;
    let functions = read_functions(&mut registered.stack(), last_index).map_err(out_of_memory)?;
    if functions.is_empty() {
        return Err("ERR No functions registered".to_owned());
    }
    Ok(Library { name, functions })
}

/// Pops a compiled function and stores it in the function table at `function_index`.
pub(crate) fn store_function(lua: &mut Stack<'_>, function_index: i32) -> lua::Result<()> {
    lua.push_stored(RegistryKey::Functions);
    lua.insert(-2);
    lua.set_item(lua.top() - 1, function_index)?;
    lua.pop(1);
    Ok(())
}

/// Runs a library's code. Returns a fiber with the list of registered functions on its stack.
fn run(runtime: &Rc<Runtime>, body: &[u8]) -> Result<Fiber, String> {
    // One byte over the limit is enough to trigger the error, so copy no more.
    let body = body[..body.len().min(SOURCE_LEN_MAX + 1)].to_vec();
    let compile = move |lua: &mut Stack<'_>| {
        lua.compile(&body, b"@user_function", RegistryKey::LibraryGlobals)
    };
    let mut compiled = Fiber::new(runtime, compile).map_err(out_of_memory)?;
    match compiled.finish_within(LOAD_SLICES_MAX) {
        Progress::Returned => compiled.stack().store(RegistryKey::Loading),
        Progress::Failed => {
            let reason = values::error_message(&compiled.stack());
            return Err(format!("ERR Error compiling function: {reason}"));
        }
        Progress::Suspended(_) => return Err(TIMEOUT.to_owned()),
    }
    drop(compiled);
    // Allocate this fiber first, because it must run even if loading fails: it restores the globals
    // that all functions use.
    let end = |lua: &mut Stack<'_>| {
        lua.push_nil();
        lua.store(RegistryKey::Loading);
        lua.push_stored(RegistryKey::EndLibrary);
        lua.call(0, 1)
    };
    let mut end = Fiber::new(runtime, end).map_err(out_of_memory)?;
    let begin = |lua: &mut Stack<'_>| {
        lua.push_stored(RegistryKey::BeginLibrary);
        lua.push_stored(RegistryKey::Loading);
        lua.call(1, 0)
    };
    let mut begin = Fiber::new(runtime, begin).map_err(out_of_memory)?;
    let failure = match begin.finish_within(LOAD_SLICES_MAX) {
        Progress::Returned => None,
        Progress::Failed => Some(values::error_reply(&mut begin.stack())),
        Progress::Suspended(_) => Some(TIMEOUT.to_owned()),
    };
    drop(begin);
    match (failure, end.resume()) {
        (Some(reason), _) => Err(format!("ERR Error registering functions: {reason}")),
        (None, Progress::Returned) => Ok(end),
        (None, _) => Err(out_of_memory(lua::Error::Memory)),
    }
}

/// Reads the function list built by `functions.lua`, which must be the only value on the stack.
fn read_functions(lua: &mut Stack<'_>, last_index: &mut i32) -> lua::Result<Vec<Function>> {
    const LIST: i32 = 1;
    const ENTRY: i32 = 2;
    const FLAGS: i32 = 3;
    let mut functions = Vec::new();
    for key in 1..=lua.len(LIST) {
        lua.push_item(LIST, key);
        lua.push_field(ENTRY, "flags");
        let flags_len = lua.len(FLAGS);
        let flag = |key| {
            lua.push_item(FLAGS, key);
            pop_string(lua)
        };
        let flags: Vec<String> = (1..=flags_len).filter_map(flag).collect();
        let [name, description] = ["name", "description"].map(|field| {
            lua.push_field(ENTRY, field);
            pop_string(lua)
        });
        *last_index -= 1;
        lua.push_field(ENTRY, "callback");
        let uses_only_declared_keys = uses_only_declared_keys(lua);
        lua.push_field(ENTRY, "run");
        store_function(lua, *last_index)?;
        lua.set_top(LIST);
        let name = name.expect("every function has a name").into();
        let [read_only, allows_oom] =
            ["no-writes", "allow-oom"].map(|wanted| flags.iter().any(|flag| flag == wanted));
        let script = Script {
            name,
            read_only,
            declares_writes: !read_only,
            allows_oom,
            uses_only_declared_keys,
            function_index: *last_index,
        };
        functions.push(Function { script, description, flags });
    }
    Ok(functions)
}

fn pop_string(lua: &mut Stack<'_>) -> Option<String> {
    let text = match lua.value(-1) {
        Value::String(text) => Some(String::from_utf8_lossy(text).into_owned()),
        _ => None,
    };
    lua.pop(1);
    text
}

/// Parses the library name from the shebang line. The body keeps that line's newline, so that line
/// numbers in errors are correct.
fn name_and_body(text: &[u8]) -> Result<(String, &[u8]), String> {
    let line = text.strip_prefix(b"#!").ok_or("ERR Missing library metadata")?;
    let end = line.iter().position(|byte| *byte == b'\n').ok_or("ERR Invalid library metadata")?;
    let (line, body) = line.split_at(end);
    let line = String::from_utf8_lossy(line);
    let line = line.trim_end_matches('\r');
    let (engine, options) = line.split_once(' ').unwrap_or((line, ""));
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(format!("ERR Engine '{engine}' not found"));
    }
    let mut name = None;
    for option in options.split_whitespace() {
        let value = option.strip_prefix("name=");
        let value = value.ok_or_else(|| format!("ERR Invalid metadata value given: {option}"))?;
        if name.replace(value.trim_matches(['"', '\''])).is_some() {
            return Err("ERR Invalid metadata value, name argument was given multiple times".into());
        }
    }
    let name = name.ok_or("ERR Library name was not given")?;
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        return Err("ERR Library names can only contain letters, numbers, or underscores(_) and must be at \
                    least one character long"
            .into());
    }
    Ok((name.to_owned(), body))
}
