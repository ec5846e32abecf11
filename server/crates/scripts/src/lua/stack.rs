//! A wrapper around Lua's C API that never calls `longjmp`.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::{ptr, slice};

use mlua_sys as ffi;

use super::{
    Context, Error, Guard, MEMORY_BYTES_MAX, NO_MEMORY, Native, RegistryKey, Result, Runtime,
    native,
};

/// The pseudo-index of the real globals table, which contains the standard libraries.
pub(crate) const GLOBALS: i32 = ffi::LUA_GLOBALSINDEX;
/// The maximum source length. It keeps the lexer's `int` count of `=` in long brackets from
/// overflowing (CVE-2025-46819).
pub(crate) const SOURCE_LEN_MAX: usize = 32 << 20;
/// The parser reads the source in chunks and can be suspended between them, because some constructs
/// take quadratic time.
const SOURCE_CHUNK_LEN: usize = 512;
/// One instruction on a string of this length can take a large part of a time slice.
const EXPENSIVE_STRING_LEN: usize = 1 << 20;
/// Below this heap size, growing a single table cannot exceed the memory limit.
const SMALL_HEAP_BYTES: usize = MEMORY_BYTES_MAX / 6;
/// An upper bound on the memory of one table slot.
const TABLE_SLOT_BYTES: usize = 80;

/// The Lua stack of one call, indexed as in the C API.
///
/// The C API's rules apply, and builds with debug assertions check them: indices must be valid,
/// table arguments must be tables, and a call that pushes more than 20 values must first call
/// [`Stack::ensure_slots`]. An argument must stay on the stack while its bytes are borrowed.
pub(crate) struct Stack<'a> {
    pub(super) state: *mut ffi::lua_State,
    pub(super) runtime: &'a Runtime,
    context: &'a Context,
}

/// A value on the stack.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Value<'a> {
    /// Also represents a missing argument.
    Nil,
    Boolean(bool),
    Number(f64),
    String(&'a [u8]),
    Table,
    Function,
    /// `cjson.null`.
    Null,
    Coroutine,
}

/// The beginning of `lua_State` in `lstate.h` of Lua 5.1.
#[repr(C)]
struct StateHead {
    _header_top_base_and_global: [usize; 5],
    call: *const CallInfoHead,
}

/// The same for `CallInfo`.
#[repr(C)]
struct CallInfoHead {
    _base_function_top_and_pc: [usize; 4],
    expected_results: i32,
}

/// The state of a table traversal.
pub(crate) struct Cursor {
    table: i32,
    suspensions: u64,
}

// SAFETY, for all blocks below: `state` is a live thread of `runtime`, callers follow the rules
// above, and no call raises an error, as the module documentation explains.
#[expect(clippy::undocumented_unsafe_blocks, reason = "one safety comment covers them all")]
impl<'a> Stack<'a> {
    pub(super) fn new(
        state: *mut ffi::lua_State,
        runtime: &'a Runtime,
        context: &'a Context,
    ) -> Self {
        Self { state, runtime, context }
    }

    pub(crate) fn context(&self) -> &'a Context {
        self.context
    }

    // Limits.

    /// Fails if allocating `bytes` would exceed the memory limit, even after a collection.
    #[inline]
    pub(crate) fn ensure_memory(&self, bytes: usize) -> Result<()> {
        if self.runtime.heap.fits(bytes) {
            return Ok(());
        }
        if bytes <= MEMORY_BYTES_MAX {
            self.runtime.collect_garbage();
            self.context.check(0)?;
        }
        if self.runtime.heap.fits(bytes) { Ok(()) } else { Err(Error::Memory) }
    }

    /// Reserves `count` stack slots, plus those needed for an error or a protected call.
    pub(crate) fn ensure_slots(&mut self, count: i32) -> Result<()> {
        match unsafe { ffi::lua_checkstack(self.state, count + 8) } {
            0 => Err(Error::message("stack overflow (too many values)")),
            _ => Ok(()),
        }
    }

    // Stack manipulation.

    /// Whether the running native function was called as a statement. The C API does not tell.
    pub(crate) fn discards_results(&self) -> bool {
        // SAFETY: the state is alive and always has a current call. Lua 5.1 no longer changes, and a
        // test checks both layouts.
        unsafe { (*(*self.state.cast::<StateHead>()).call).expected_results == 0 }
    }

    pub(crate) fn top(&self) -> i32 {
        unsafe { ffi::lua_gettop(self.state) }
    }

    pub(crate) fn set_top(&mut self, top: i32) {
        unsafe { ffi::lua_settop(self.state, top) }
    }

    pub(crate) fn pop(&mut self, count: i32) {
        self.set_top(-count - 1);
    }

    /// Moves the top value down to `index`.
    pub(crate) fn insert(&mut self, index: i32) {
        unsafe { ffi::lua_insert(self.state, index) }
    }

    /// Pops the top value and stores it at `index`.
    pub(crate) fn replace(&mut self, index: i32) {
        unsafe { ffi::lua_replace(self.state, index) }
    }

    // Reading.

    #[inline]
    pub(crate) fn value(&self, index: i32) -> Value<'_> {
        unsafe {
            match ffi::lua_type(self.state, index) {
                ffi::LUA_TSTRING => Value::String(self.bytes(index).unwrap_or_default()),
                ffi::LUA_TNUMBER => Value::Number(ffi::lua_tonumber(self.state, index)),
                ffi::LUA_TBOOLEAN => Value::Boolean(ffi::lua_toboolean(self.state, index) != 0),
                ffi::LUA_TTABLE => Value::Table,
                ffi::LUA_TFUNCTION => Value::Function,
                ffi::LUA_TLIGHTUSERDATA => Value::Null,
                ffi::LUA_TTHREAD => Value::Coroutine,
                _ => Value::Nil,
            }
        }
    }

    pub(crate) fn type_name(&self, index: i32) -> &'static str {
        let name = unsafe { CStr::from_ptr(ffi::luaL_typename(self.state, index)) };
        name.to_str().expect("Lua's names are ASCII")
    }

    pub(crate) fn is_true(&self, index: i32) -> bool {
        unsafe { ffi::lua_toboolean(self.state, index) != 0 }
    }

    pub(crate) fn is_c_function(&self, index: i32) -> bool {
        unsafe { ffi::lua_iscfunction(self.state, index) != 0 }
    }

    /// The value of a number or a numeric string.
    pub(crate) fn to_number(&self, index: i32) -> Option<f64> {
        let number = unsafe { ffi::lua_tonumber(self.state, index) };
        (number != 0.0 || unsafe { ffi::lua_isnumber(self.state, index) != 0 }).then_some(number)
    }

    /// The bytes of a string. A number is converted to a string in place.
    pub(crate) fn to_bytes(&self, index: i32) -> Option<&[u8]> {
        self.bytes(index)
    }

    #[inline]
    fn bytes(&self, index: i32) -> Option<&'a [u8]> {
        let mut len = 0;
        let bytes = unsafe { ffi::lua_tolstring(self.state, index, &raw mut len) };
        (!bytes.is_null()).then(|| unsafe { slice::from_raw_parts(bytes.cast(), len) })
    }

    // Arguments and upvalues, with the same conversions and errors as Lua's built-in functions.

    pub(crate) fn bytes_argument(&self, position: i32) -> Result<&'a [u8]> {
        self.bytes(position).ok_or_else(|| self.type_error(position, "string"))
    }

    pub(crate) fn number_argument(&self, position: i32) -> Result<f64> {
        self.to_number(position).ok_or_else(|| self.type_error(position, "number"))
    }

    pub(crate) fn integer_argument(&self, position: i32) -> Result<i64> {
        self.number_argument(position).map(|number| number as i64)
    }

    pub(crate) fn table_argument(&self, position: i32) -> Result<()> {
        match self.value(position) {
            Value::Table => Ok(()),
            _ => Err(self.type_error(position, "table")),
        }
    }

    /// Reads the argument at `position` with `read`. `None` if it is nil or missing.
    pub(crate) fn optional<T>(
        &self,
        position: i32,
        read: impl FnOnce(&Self, i32) -> Result<T>,
    ) -> Result<Option<T>> {
        match self.value(position) {
            Value::Nil => Ok(None),
            _ => read(self, position).map(Some),
        }
    }

    #[cold]
    fn type_error(&self, position: i32, expected: &str) -> Error {
        Error::argument(position, format!("{expected} expected, got {}", self.type_name(position)))
    }

    // Pushing.

    pub(crate) fn push_nil(&mut self) {
        unsafe { ffi::lua_pushnil(self.state) }
    }

    /// Pushes `cjson.null`, a null light userdata.
    pub(crate) fn push_null(&mut self) {
        unsafe { ffi::lua_pushlightuserdata(self.state, ptr::null_mut()) }
    }

    pub(crate) fn push_boolean(&mut self, is_true: bool) {
        unsafe { ffi::lua_pushboolean(self.state, is_true.into()) }
    }

    pub(crate) fn push_number(&mut self, number: f64) {
        unsafe { ffi::lua_pushnumber(self.state, number) }
    }

    #[inline]
    pub(crate) fn push_bytes(&mut self, bytes: &[u8]) -> Result<()> {
        self.context.spend_on_bytes(bytes.len())?;
        self.ensure_memory(bytes.len())?;
        self.push_short(bytes);
        if bytes.len() >= EXPENSIVE_STRING_LEN {
            self.context.has_expensive_steps.set(true);
            native::set_hook(self);
        }
        Ok(())
    }

    /// Pushes a string without checking the memory limit or charging the time slice.
    fn push_short(&mut self, bytes: &[u8]) {
        // An empty slice may have a dangling pointer, which must not be passed to C.
        let start = if bytes.is_empty() { c"".as_ptr() } else { bytes.as_ptr().cast() };
        unsafe { ffi::lua_pushlstring_(self.state, start, bytes.len()) }
    }

    pub(crate) fn push_copy(&mut self, index: i32) {
        unsafe { ffi::lua_pushvalue(self.state, index) }
    }

    /// Pushes an empty table with capacity for `items` array elements and `fields` hash entries,
    /// and returns its index.
    pub(crate) fn push_table(&mut self, items: usize, fields: usize) -> Result<i32> {
        self.context.spend(1)?;
        self.ensure_memory(items * size_of::<[f64; 2]>() + fields * TABLE_SLOT_BYTES)?;
        unsafe { ffi::lua_createtable(self.state, items as c_int, fields as c_int) };
        Ok(self.top())
    }

    /// Pushes a function that captures the top values; see [`super::upvalue`].
    pub(crate) fn push_closure(&mut self, native: Native, upvalues: i32) {
        native::push_closure(self, native, upvalues);
    }

    /// Wraps the function on top of the stack with `guard`. It must be a C function without
    /// upvalues.
    pub(crate) fn guard(&mut self, guard: Guard) {
        native::push_guarded(self, guard);
    }

    /// Pushes the running coroutine, or nil on the script's main thread.
    pub(crate) fn push_coroutine(&mut self) {
        if self.state == self.context.thread {
            return self.push_nil();
        }
        unsafe { ffi::lua_pushthread(self.state) };
    }

    /// Pushes the value of an error.
    #[cold]
    pub(super) fn push_error(&mut self, error: Error) {
        match error {
            Error::Raised => {}
            Error::Memory => self.push_short(NO_MEMORY.as_bytes()),
            Error::Cancelled => self.push_short(b"the script was cancelled"),
            Error::Argument(_, text) => self.push_short(text.as_bytes()),
            Error::Message(text) => {
                unsafe { ffi::luaL_where(self.state, 1) };
                self.push_short(text.as_bytes());
                unsafe { ffi::lua_concat(self.state, 2) };
            }
        }
    }

    /// Pushes a value from Lua's registry.
    pub(crate) fn push_stored(&mut self, registry_key: RegistryKey) {
        self.push_item(ffi::LUA_REGISTRYINDEX, registry_key as i32);
    }

    /// Pops a value into the registry.
    pub(crate) fn store(&mut self, registry_key: RegistryKey) {
        unsafe { ffi::lua_rawseti_(self.state, ffi::LUA_REGISTRYINDEX, registry_key as i32) }
    }

    // Tables. Their indices must be absolute. Only `index` invokes metamethods.

    pub(crate) fn len(&self, table: i32) -> i32 {
        unsafe { ffi::lua_objlen(self.state, table) as i32 }
    }

    pub(crate) fn has_metatable(&mut self, index: i32) -> bool {
        let found = unsafe { ffi::lua_getmetatable(self.state, index) };
        self.pop(found);
        found != 0
    }

    /// Pushes `table[key]`, like `lua_rawgeti`.
    pub(crate) fn push_item(&mut self, table: i32, key: i32) {
        unsafe { ffi::lua_rawgeti_(self.state, table, key) }
    }

    pub(crate) fn push_field(&mut self, table: i32, name: &'static str) {
        self.push_short(name.as_bytes());
        self.get(table);
    }

    /// Replaces the key on top of the stack with `table[key]`, like `lua_rawget`.
    pub(crate) fn get(&mut self, table: i32) {
        unsafe { ffi::lua_rawget_(self.state, table) }
    }

    /// Replaces the key on top of the stack with `table[key]`, honouring the `__index` metamethod.
    pub(crate) fn index(&mut self, table: i32) -> Result<()> {
        if !self.has_metatable(table) {
            self.get(table);
            return Ok(());
        }
        self.context.check(1)?;
        self.call_primitive(RegistryKey::Index, table, 1, 1)
    }

    /// Pops a value and stores it at the integer `key`.
    #[inline]
    pub(crate) fn set_item(&mut self, table: i32, key: i32) -> Result<()> {
        if self.runtime.heap.used_bytes() < SMALL_HEAP_BYTES {
            unsafe { ffi::lua_rawseti_(self.state, table, key) };
            return Ok(());
        }
        self.push_number(key.into());
        self.insert(-2);
        self.set(table)
    }

    /// Pops a value and stores it in a field. Skips the memory check, so use it only on small
    /// tables created by Rust.
    pub(crate) fn set_field(&mut self, table: i32, name: &'static str) {
        self.push_short(name.as_bytes());
        self.insert(-2);
        unsafe { ffi::lua_rawset(self.state, table) }
    }

    pub(crate) fn set_functions(&mut self, table: i32, functions: &[(&'static str, Native)]) {
        for (name, native) in functions {
            self.push_closure(*native, 0);
            self.set_field(table, name);
        }
    }

    /// Pushes a new table of these functions, and returns its index.
    pub(crate) fn push_library(&mut self, functions: &[(&'static str, Native)]) -> Result<i32> {
        self.push_table(0, 0).inspect(|library| self.set_functions(*library, functions))
    }

    /// Pops a value and the key below it, and stores them in a table.
    pub(crate) fn set(&mut self, table: i32) -> Result<()> {
        match self.value(-2) {
            Value::Nil => Err(Error::message("table index is nil")),
            Value::Number(key) if key.is_nan() => Err(Error::message("table index is NaN")),
            _ if self.runtime.heap.used_bytes() < SMALL_HEAP_BYTES => {
                unsafe { ffi::lua_rawset(self.state, table) };
                Ok(())
            }
            _ => self.call_primitive(RegistryKey::RawSet, table, 2, 0),
        }
    }

    /// Starts a traversal by pushing the initial nil key.
    pub(crate) fn traverse(&mut self, table: i32) -> Cursor {
        self.push_nil();
        Cursor { table, suspensions: self.context.suspensions.get() }
    }

    /// Replaces the key on top with the next key and its value, or pops it at the end.
    pub(crate) fn next(&mut self, cursor: &mut Cursor) -> Result<bool> {
        self.context.spend(1)?;
        if cursor.suspensions == self.context.suspensions.get() {
            return Ok(unsafe { ffi::lua_next(self.state, cursor.table) != 0 });
        }
        // While this script was suspended, another call into the same library may have changed the
        // table. Lua raises an error if the key is gone, so use a protected call.
        cursor.suspensions = self.context.suspensions.get();
        self.call_primitive(RegistryKey::Next, cursor.table, 1, 2)?;
        let has_ended = self.value(-2) == Value::Nil;
        if has_ended {
            self.pop(2);
        }
        Ok(!has_ended)
    }

    // Functions.

    /// Calls the function below the top `arguments` values, replacing them all with `results`
    /// values.
    pub(crate) fn call(&mut self, arguments: i32, results: i32) -> Result<()> {
        let handler = self.top() - arguments;
        self.push_stored(RegistryKey::ErrorHandler);
        self.insert(handler);
        let status =
            self.protect(|state| unsafe { ffi::lua_pcall(state, arguments, results, handler) });
        unsafe { ffi::lua_remove(self.state, handler) };
        status
    }

    /// Calls a function like `pcall`. Leaves its results and returns true, or leaves its error and
    /// returns false.
    pub(crate) fn try_call(&mut self, arguments: i32) -> Result<bool> {
        let status =
            self.protect(|state| unsafe { ffi::lua_pcall(state, arguments, ffi::LUA_MULTRET, 0) });
        if status.is_err() {
            self.context.recover()?;
        }
        Ok(status.is_ok())
    }

    /// Compiles source text, never bytecode, and pushes it as a function with these globals.
    pub(crate) fn compile(
        &mut self,
        source: &[u8],
        name: &[u8],
        globals: RegistryKey,
    ) -> Result<()> {
        if source.len() > SOURCE_LEN_MAX {
            return Err(Error::message("the source is longer than 32 MiB: pass data as arguments"));
        }
        if source.first() == ffi::LUA_SIGNATURE.first() {
            return Err(Error::message("only text can be loaded"));
        }
        // The parser does not protect the chunk name from the garbage collector (CVE-2025-49844).
        // Strings are interned, so keeping an equal string on the stack protects it.
        self.push_bytes(&name[..memchr::memchr(0, name).unwrap_or(name.len())])?;
        let name = unsafe { ffi::lua_tostring(self.state, -1) };
        let mut reader = Reader { rest: source, context: self.context };
        let reader = (&raw mut reader).cast();
        let status = self.protect(|state| unsafe { ffi::lua_load(state, read, reader, name) });
        unsafe { ffi::lua_remove(self.state, -2) };
        self.context.ensure_alive()?;
        status?;
        self.push_stored(globals);
        unsafe { ffi::lua_setfenv(self.state, -2) };
        Ok(())
    }

    /// The bytecode of the Lua function on top of the stack, cut off before `len_max` is exceeded.
    pub(crate) fn dump(&self, len_max: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(len_max);
        unsafe { ffi::lua_dump_(self.state, write, (&raw mut bytes).cast()) };
        bytes
    }

    /// Calls a function from the registry with a table and the top `arguments` values.
    fn call_primitive(
        &mut self,
        function: RegistryKey,
        table: i32,
        arguments: i32,
        results: i32,
    ) -> Result<()> {
        self.push_stored(function);
        self.insert(-arguments - 1);
        self.push_copy(table);
        self.insert(-arguments - 1);
        self.call(arguments + 1, results)
    }

    /// Runs a protected call with the memory limit enforced. This is safe because it catches Lua
    /// errors.
    fn protect(&mut self, call: impl FnOnce(*mut ffi::lua_State) -> c_int) -> Result<()> {
        self.runtime.heap.enforce(true);
        let status = call(self.state);
        self.runtime.heap.enforce(false);
        if status == ffi::LUA_OK { Ok(()) } else { Err(Error::Raised) }
    }
}

/// Source text that the parser has not read yet.
struct Reader<'a> {
    rest: &'a [u8],
    context: &'a Context,
}

/// The `lua_Reader` that feeds source text to the parser in chunks, checking the time slice before
/// each.
unsafe extern "C-unwind" fn read(
    _: *mut ffi::lua_State,
    reader: *mut c_void,
    len: *mut usize,
) -> *const c_char {
    // SAFETY: `reader` comes from `compile`, and Lua passes a valid pointer for the length.
    let (reader, len) = unsafe { (&mut *reader.cast::<Reader<'_>>(), &mut *len) };
    if reader.context.check(0).is_err() {
        reader.rest = &[];
    }
    let (chunk, rest) = reader.rest.split_at(reader.rest.len().min(SOURCE_CHUNK_LEN));
    (reader.rest, *len) = (rest, chunk.len());
    chunk.as_ptr().cast()
}

/// The `lua_Writer` that fills the capacity of a vector, and ends the dump when that is too small.
unsafe extern "C-unwind" fn write(
    _: *mut ffi::lua_State,
    part: *const c_void,
    len: usize,
    bytes: *mut c_void,
) -> c_int {
    // SAFETY: `bytes` comes from `dump`.
    let bytes = unsafe { &mut *bytes.cast::<Vec<u8>>() };
    let fits = len <= bytes.capacity() - bytes.len();
    if fits && len > 0 {
        // SAFETY: Lua passes `len` readable bytes; only an empty part may be null.
        bytes.extend_from_slice(unsafe { slice::from_raw_parts(part.cast(), len) });
    }
    (!fits).into()
}
