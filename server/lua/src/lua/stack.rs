//! Lua's C API, without `longjmp`.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::{ptr, slice};

use mlua_sys as ffi;

use super::{
    Context, Error, Guard, MEMORY_BYTES_MAX, NO_MEMORY, Native, Result, Runtime, Slot, native,
};

/// The stack index of the table that has Lua's own libraries.
pub(crate) const GLOBALS: i32 = ffi::LUA_GLOBALSINDEX;
/// The longest source text. The lexer counts the `=` of long brackets in an `int` (CVE-2025-46819), which this keeps in range.
pub(crate) const SOURCE_LEN_MAX: usize = 32 << 20;
/// The parser gets its text in pieces, and can be suspended between them: some constructs take quadratic time.
const SOURCE_PIECE_LEN: usize = 512;
/// One instruction on a string of this length can take a large part of a time slice.
const EXPENSIVE_STRING_LEN: usize = 1 << 20;
/// Below this size of the heap, no growth of one table can exceed the memory limit.
const SMALL_HEAP_BYTES: usize = MEMORY_BYTES_MAX / 6;
/// The memory of one slot of a table, at most.
const TABLE_SLOT_BYTES: usize = 80;

/// The stack of one call, with indices as in Lua's C API.
///
/// The rules of that API hold, and builds with debug assertions check them: an index is valid, a table is one, and a call that
/// pushes more than 20 values asks [`Stack::ensure_slots`] first. An argument stays in place while its bytes are borrowed.
pub(crate) struct Stack<'a> {
    pub(super) state: *mut ffi::lua_State,
    pub(super) runtime: &'a Runtime,
    context: &'a Context,
}

/// A value on the stack.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Value<'a> {
    /// Also an argument that is missing.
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

/// A traversal of a table.
pub(crate) struct Cursor {
    table: i32,
    suspensions: u64,
}

// SAFETY of all blocks below: `state` is a live thread of `runtime`, callers keep the rules above, and no call raises, for the
// reasons that the module gives.
#[expect(clippy::undocumented_unsafe_blocks, reason = "one argument covers them all")]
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

    /// Fails unless so many more bytes fit in the memory limit.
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

    /// Fails unless so many more values fit on the stack, and those that an error or a protected call needs.
    pub(crate) fn ensure_slots(&mut self, count: i32) -> Result<()> {
        match unsafe { ffi::lua_checkstack(self.state, count + 8) } {
            0 => Err(Error::message("stack overflow (too many values)")),
            _ => Ok(()),
        }
    }

    // The stack itself.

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

    /// Overwrites the value at `index` with the top one, which it pops.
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

    /// A number, or a string that spells one.
    pub(crate) fn to_number(&self, index: i32) -> Option<f64> {
        let number = unsafe { ffi::lua_tonumber(self.state, index) };
        (number != 0.0 || unsafe { ffi::lua_isnumber(self.state, index) != 0 }).then_some(number)
    }

    /// A string, or a number, which becomes one in place.
    pub(crate) fn to_bytes(&self, index: i32) -> Option<&[u8]> {
        self.bytes(index)
    }

    #[inline]
    fn bytes(&self, index: i32) -> Option<&'a [u8]> {
        let mut len = 0;
        let bytes = unsafe { ffi::lua_tolstring(self.state, index, &raw mut len) };
        (!bytes.is_null()).then(|| unsafe { slice::from_raw_parts(bytes.cast(), len) })
    }

    // Arguments and upvalues, converted and refused as Lua's own functions do.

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

    /// An argument that may be nil or missing.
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

    fn push_short(&mut self, bytes: &[u8]) {
        // An empty slice may have an address that C must not see.
        let start = if bytes.is_empty() { c"".as_ptr() } else { bytes.as_ptr().cast() };
        unsafe { ffi::lua_pushlstring_(self.state, start, bytes.len()) }
    }

    pub(crate) fn push_copy(&mut self, index: i32) {
        unsafe { ffi::lua_pushvalue(self.state, index) }
    }

    /// Pushes an empty table with space for so many list items and other fields, and returns its index.
    pub(crate) fn push_table(&mut self, items: usize, fields: usize) -> Result<i32> {
        self.context.spend(1)?;
        self.ensure_memory(items * size_of::<[f64; 2]>() + fields * TABLE_SLOT_BYTES)?;
        unsafe { ffi::lua_createtable(self.state, items as c_int, fields as c_int) };
        Ok(self.top())
    }

    pub(crate) fn push_function(&mut self, native: Native) {
        self.push_closure(native, 0);
    }

    /// Pushes a function that captures the top values; see [`super::upvalue`].
    pub(crate) fn push_closure(&mut self, native: Native, upvalues: i32) {
        native::push_closure(self, native, upvalues);
    }

    /// Puts a guard before the function on top, which must be one of Lua's own without upvalues.
    pub(crate) fn guard(&mut self, guard: Guard) {
        native::push_guarded(self, guard);
    }

    /// Pushes the coroutine that is running, or nil if the script has resumed none.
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

    pub(crate) fn push_stored(&mut self, slot: Slot) {
        self.push_item(ffi::LUA_REGISTRYINDEX, slot as i32);
    }

    /// Pops a value into the registry.
    pub(crate) fn store(&mut self, slot: Slot) {
        unsafe { ffi::lua_rawseti_(self.state, ffi::LUA_REGISTRYINDEX, slot as i32) }
    }

    // Tables, whose index must not be relative to the top. Only `index` knows metamethods.

    pub(crate) fn len(&self, table: i32) -> i32 {
        unsafe { ffi::lua_objlen(self.state, table) as i32 }
    }

    pub(crate) fn has_metatable(&mut self, index: i32) -> bool {
        let found = unsafe { ffi::lua_getmetatable(self.state, index) };
        self.pop(found);
        found != 0
    }

    pub(crate) fn push_item(&mut self, table: i32, key: i32) {
        unsafe { ffi::lua_rawgeti_(self.state, table, key) }
    }

    pub(crate) fn push_field(&mut self, table: i32, name: &'static str) {
        self.push_short(name.as_bytes());
        self.get(table);
    }

    /// Replaces the key on top with its value.
    pub(crate) fn get(&mut self, table: i32) {
        unsafe { ffi::lua_rawget_(self.state, table) }
    }

    /// Like [`Stack::get`], with `__index`.
    pub(crate) fn index(&mut self, table: i32) -> Result<()> {
        if !self.has_metatable(table) {
            self.get(table);
            return Ok(());
        }
        self.context.check(1)?;
        self.call_primitive(Slot::Index, table, 1, 1)
    }

    /// Pops a value into a list.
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

    /// Pops a value into a small table that Rust has made.
    pub(crate) fn set_field(&mut self, table: i32, name: &'static str) {
        self.push_short(name.as_bytes());
        self.insert(-2);
        unsafe { ffi::lua_rawset(self.state, table) }
    }

    pub(crate) fn set_functions(&mut self, table: i32, functions: &[(&'static str, Native)]) {
        for (name, native) in functions {
            self.push_function(*native);
            self.set_field(table, name);
        }
    }

    /// Pops a key and the value above it into a table.
    pub(crate) fn set(&mut self, table: i32) -> Result<()> {
        match self.value(-2) {
            Value::Nil => Err(Error::message("table index is nil")),
            Value::Number(key) if key.is_nan() => Err(Error::message("table index is NaN")),
            _ if self.runtime.heap.used_bytes() < SMALL_HEAP_BYTES => {
                unsafe { ffi::lua_rawset(self.state, table) };
                Ok(())
            }
            _ => self.call_primitive(Slot::RawSet, table, 2, 0),
        }
    }

    /// Begins a traversal, and pushes its first key.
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
        // Another call of the same library may have changed the table meanwhile, and Lua raises an error if the key is gone.
        cursor.suspensions = self.context.suspensions.get();
        self.call_primitive(Slot::Next, cursor.table, 1, 2)?;
        let has_ended = self.value(-2) == Value::Nil;
        if has_ended {
            self.pop(2);
        }
        Ok(!has_ended)
    }

    // Functions.

    /// Calls the function below the top `arguments` values, and leaves so many results in their place.
    pub(crate) fn call(&mut self, arguments: i32, results: i32) -> Result<()> {
        let handler = self.top() - arguments;
        self.push_stored(Slot::ErrorHandler);
        self.insert(handler);
        let status =
            self.protect(|state| unsafe { ffi::lua_pcall(state, arguments, results, handler) });
        unsafe { ffi::lua_remove(self.state, handler) };
        status
    }

    /// Calls a function as `pcall` does. Returns whether it has left all its results, or else its error.
    pub(crate) fn try_call(&mut self, arguments: i32) -> Result<bool> {
        let status =
            self.protect(|state| unsafe { ffi::lua_pcall(state, arguments, ffi::LUA_MULTRET, 0) });
        if status.is_err() {
            self.context.recover()?;
        }
        Ok(status.is_ok())
    }

    /// Compiles source text, never bytecode, and pushes it as a function with these globals.
    pub(crate) fn compile(&mut self, source: &[u8], name: &[u8], globals: Slot) -> Result<()> {
        if source.len() > SOURCE_LEN_MAX {
            return Err(Error::message("the source is longer than 32 MiB: pass data as arguments"));
        }
        if source.first() == ffi::LUA_SIGNATURE.first() {
            return Err(Error::message("only text can be loaded"));
        }
        // The parser does not protect its copy of the name from the garbage collector (CVE-2025-49844). Strings are
        // interned, so the same one on the stack does.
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

    /// Calls a function of the registry with a table and the top `arguments` values.
    fn call_primitive(
        &mut self,
        function: Slot,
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

    /// Makes a call that catches Lua's errors, so the memory limit can be enforced meanwhile.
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

unsafe extern "C-unwind" fn read(
    _: *mut ffi::lua_State,
    reader: *mut c_void,
    len: *mut usize,
) -> *const c_char {
    // SAFETY: `compile` has passed its reader, and Lua a place for the length.
    let (reader, len) = unsafe { (&mut *reader.cast::<Reader<'_>>(), &mut *len) };
    if reader.context.check(0).is_err() {
        reader.rest = &[];
    }
    let (piece, rest) = reader.rest.split_at(reader.rest.len().min(SOURCE_PIECE_LEN));
    (reader.rest, *len) = (rest, piece.len());
    piece.as_ptr().cast()
}
