//! Calls from Lua into Rust: native functions, guards around Lua's built-in functions, and the
//! instruction count hook.
//!
//! Only this file raises Lua errors, and only from frames that have nothing to drop.

use std::ffi::{CStr, c_int, c_void};
use std::mem;

use mlua_sys as ffi;

use super::context::CHECK_STEPS;
use super::{Error, RegistryKey, Result, Runtime, Stack};

/// A native function. It takes its arguments from the stack and returns the number of results that
/// it pushed.
pub(crate) type Native = fn(&mut Stack<'_>) -> Result<i32>;
/// Runs before a built-in function, and may check or replace its arguments.
pub(crate) type Guard = fn(&mut Stack<'_>) -> Result<()>;

/// The number of call stack levels to search for a frame of the user's script.
const LOCATION_LEVELS_MAX: c_int = 20;

/// The pseudo-index of an upvalue captured by [`Stack::push_closure`], numbered from 1.
pub(crate) const fn upvalue(number: i32) -> i32 {
    ffi::lua_upvalueindex(number)
}

/// Pushes a closure that captures the top `upvalues` values, followed by the address of `native`.
pub(super) fn push_closure(lua: &mut Stack<'_>, native: Native, upvalues: i32) {
    let entry = match upvalues {
        0 => enter::<1>,
        1 => enter::<2>,
        3 => enter::<4>,
        _ => unreachable!("no function has {upvalues} upvalues"),
    };
    // SAFETY: the address is stored in the upvalue that `enter` reads.
    unsafe {
        ffi::lua_pushlightuserdata(lua.state, native as *mut c_void);
        ffi::lua_pushcclosure(lua.state, entry, upvalues + 1);
    }
}

/// Replaces the function on top of the stack with a guarded one. It must be a C function without
/// upvalues.
pub(super) fn push_guarded(lua: &mut Stack<'_>, guard: Guard) {
    assert!(lua.is_c_function(-1), "only C functions can be guarded");
    // SAFETY: the function and the guard are stored in the upvalues that `enter_guarded` reads.
    unsafe {
        ffi::lua_pushlightuserdata(lua.state, guard as *mut c_void);
        ffi::lua_pushcclosure(lua.state, enter_guarded, 2);
    }
}

/// Installs the instruction count hook on a thread. Coroutines inherit it.
pub(super) fn set_hook(lua: &Stack<'_>) {
    // SAFETY: a hook may be set at any time.
    unsafe { ffi::lua_sethook(lua.state, Some(hook), ffi::LUA_MASKCOUNT, hook_interval(lua)) };
}

/// Stores in Lua's registry the error handler, and the operations that can raise an error
/// (`rawset`, `next`, indexing and `<`), so that [`Stack`] can call them through `lua_pcall`.
pub(super) fn store_primitives(lua: &mut Stack<'_>) {
    lua.push_closure(locate_error, 0);
    lua.store(RegistryKey::ErrorHandler);
    for (registry_key, name) in [(RegistryKey::RawSet, "rawset"), (RegistryKey::Next, "next")] {
        lua.push_field(ffi::LUA_GLOBALSINDEX, name);
        lua.store(registry_key);
    }
    for (registry_key, function) in
        [(RegistryKey::Index, index as ffi::lua_CFunction), (RegistryKey::LessThan, less)]
    {
        // SAFETY: the stack is empty.
        unsafe { ffi::lua_pushcfunction(lua.state, function) };
        lua.store(registry_key);
    }
}

/// The stack of a call from Lua.
///
/// # Safety
/// `state` must be the thread of a call from Lua that outlives the result.
#[inline]
unsafe fn stack_of<'a>(state: *mut ffi::lua_State) -> Stack<'a> {
    // SAFETY: Lua code runs only through a fiber, which has made its context the current one.
    unsafe {
        let runtime = Runtime::of(state);
        Stack::new(state, runtime, &*runtime.current.get())
    }
}

/// The `lua_CFunction` trampoline: calls the [`Native`] whose address is in upvalue `ADDRESS`.
unsafe extern "C-unwind" fn enter<const ADDRESS: i32>(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua calls this only through a closure built by `push_closure`.
    unsafe {
        let native = ffi::lua_touserdata(state, upvalue(ADDRESS));
        run(&mut stack_of(state), mem::transmute::<*mut c_void, Native>(native))
    }
}

/// The trampoline of a guarded built-in: runs the [`Guard`], then Lua's original function.
unsafe extern "C-unwind" fn enter_guarded(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua calls this only through a closure built by `push_guarded`. The original runs in
    // this call's frame, so its errors name the right function and line. If it raises one, nothing
    // here needs to be dropped.
    unsafe {
        let lua = &mut stack_of(state);
        let original = ffi::lua_tocfunction(state, upvalue(1)).expect("checked by `push_guarded`");
        run(lua, mem::transmute::<*mut c_void, Guard>(ffi::lua_touserdata(state, upvalue(2))));
        let results = original(state);
        run(lua, |lua| lua.context().recover());
        results
    }
}

/// Lua's instruction count hook: charges the time slice, and may suspend or cancel the script.
unsafe extern "C-unwind" fn hook(state: *mut ffi::lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: Lua calls this between two instructions, where a hook may raise errors and collect garbage.
    unsafe {
        let (lua, interval) = (&mut stack_of(state), ffi::lua_gethookcount(state));
        run(lua, |lua| lua.context().check(interval as usize));
        if interval != hook_interval(lua) {
            set_hook(lua);
        }
    }
}

fn hook_interval(lua: &Stack<'_>) -> c_int {
    if lua.context().has_expensive_steps.get() { 1 } else { CHECK_STEPS as c_int }
}

/// Runs Rust code on behalf of Lua, and raises its error, if any.
///
/// # Safety
/// No frame between Lua's and this one may have anything to drop.
#[inline]
unsafe fn run<T>(lua: &mut Stack<'_>, code: impl FnOnce(&mut Stack<'_>) -> Result<T> + Copy) -> T {
    lua.runtime.heap.enforce(false);
    let argument = match code(lua) {
        Ok(value) => {
            lua.runtime.heap.enforce(true);
            return value;
        }
        Err(error) => {
            let argument = if let Error::Argument(position, _) = error { position } else { 0 };
            lua.push_error(error);
            argument
        }
    };
    lua.runtime.heap.enforce(true);
    // SAFETY: the error has moved to Lua's stack, so this frame has nothing to drop either.
    unsafe {
        if argument > 0 {
            ffi::luaL_argerror(lua.state, argument, ffi::lua_tostring(lua.state, -1));
        }
        ffi::lua_error(lua.state)
    }
}

/// The message handler for calls from Rust. Records where the error was first raised, and returns
/// the error unchanged.
fn locate_error(lua: &mut Stack<'_>) -> Result<i32> {
    let location = &lua.context().error_location;
    location.set(location.take().or_else(|| current_line(lua)));
    Ok(1)
}

/// The `source:line` of the innermost call frame in the user's script or function.
fn current_line(lua: &Stack<'_>) -> Option<String> {
    for level in 1..=LOCATION_LEVELS_MAX {
        // SAFETY: all zeros is a valid `lua_Debug`, and Lua fills it before it is read. The running
        // function keeps its source name alive.
        let (source, line) = unsafe {
            let mut record: ffi::lua_Debug = mem::zeroed();
            if ffi::lua_getstack(lua.state, level, &raw mut record) == 0 {
                return None;
            }
            ffi::lua_getinfo(lua.state, c"Sl".as_ptr(), &raw mut record);
            (CStr::from_ptr(record.source), record.currentline)
        };
        if source == c"@user_script" || source == c"@user_function" {
            return Some(format!("{}:{line}", source.to_string_lossy()));
        }
    }
    None
}

/// `table[key]` as a C function, so that it can be called through `lua_pcall`.
unsafe extern "C-unwind" fn index(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: it is called with a table and a key, and has nothing to drop.
    unsafe { ffi::lua_gettable_(state, 1) };
    1
}

/// Lua's `<` operator as a C function.
unsafe extern "C-unwind" fn less(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: it is called with two values, and has nothing to drop.
    unsafe { ffi::lua_pushboolean(state, ffi::lua_lessthan(state, 1, 2)) };
    1
}
