//! One Lua state, which all scripts of a shard share.

use std::cell::{Cell, RefCell};
use std::ffi::c_void;
use std::ptr;
use std::rc::Rc;
use std::time::Duration;

use corosensei::stack::DefaultStack;
use mlua_sys as ffi;

use super::heap::Heap;
use super::{Context, Error, Result, Stack, native};

/// Address space for the native stack of a script; only pages that are used take memory. Lua allows 200 nested calls through C,
/// on top of which `cjson` may recurse 1,000 levels, which takes over 4 MiB in a build without optimisation.
const NATIVE_STACK_BYTES: usize = 16 << 20;
const IDLE_FIBER_RESOURCES_MAX: usize = 4;
/// Lua collects garbage only while allocating, so a full collection is forced when a script ends
/// and the heap has grown by this much.
const GARBAGE_BYTES_MAX: usize = 32 << 20;

/// Lua creates these strings outside any error handler, where a failed allocation would abort the
/// process. Keeping them interned avoids the allocation.
const PINNED_MESSAGES: [&str; 3] =
    ["C stack overflow", "cannot resume non-suspended coroutine", "error in error handling"];

/// Values that Rust keeps in Lua's registry.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RegistryKey {
    ErrorHandler = 1,
    RawSet,
    Next,
    Index,
    /// The `<` operator as a C function.
    LessThan,
    /// The compiled scripts and functions, by index.
    Functions,
    /// The set of read-only tables shared by all scripts.
    ReadOnly,
    /// The table `redis`.
    Redis,
    ScriptGlobals,
    LibraryGlobals,
    /// The compiled code of the library that is being loaded.
    Loading,
    BeginLibrary,
    EndLibrary,
}

/// A Lua state with its standard libraries.
pub(crate) struct Runtime {
    main: Cell<*mut ffi::lua_State>,
    pub(super) heap: Heap,
    /// The context of the running fiber, or of the one whose stack was last used.
    pub(super) current: Cell<*const Context>,
    idle: RefCell<Vec<FiberResources>>,
    /// The minimum heap size since the last full collection.
    live_bytes: Cell<usize>,
    clock: Cell<Option<fn() -> Duration>>,
}

/// The resources of a fiber, which are pooled for reuse.
pub(super) struct FiberResources {
    pub(super) native_stack: DefaultStack,
    pub(super) context: Rc<Context>,
}

impl Runtime {
    pub(crate) fn new() -> Rc<Self> {
        let runtime = Rc::new(Self {
            main: Cell::new(ptr::null_mut()),
            heap: Heap::default(),
            current: Cell::new(ptr::null()),
            idle: RefCell::default(),
            live_bytes: Cell::new(0),
            clock: Cell::new(None),
        });
        // SAFETY: the runtime does not move, and closes the state before it is freed. No allocation fails, so opening the
        // libraries raises nothing.
        let main = unsafe {
            let main = ffi::lua_newstate(allocate, Rc::as_ptr(&runtime).cast_mut().cast());
            for open in [
                ffi::luaopen_base,
                ffi::luaopen_table,
                ffi::luaopen_string,
                ffi::luaopen_math,
                ffi::luaopen_os,
            ] {
                ffi::lua_pushcfunction(main, open);
                ffi::lua_call(main, 0, 0);
            }
            main
        };
        runtime.main.set(main);
        let context = Context::new(main);
        let mut lua = Stack::new(main, &runtime, &context);
        native::store_primitives(&mut lua);
        for message in PINNED_MESSAGES {
            lua.push_boolean(true);
            lua.set_field(ffi::LUA_REGISTRYINDEX, message);
        }
        runtime
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.heap.used_bytes()
    }

    pub(crate) fn set_clock(&self, clock: fn() -> Duration) {
        self.clock.set(Some(clock));
    }

    /// Removes an item from a table of the registry.
    pub(crate) fn remove_item(&self, table: RegistryKey, key: i32) {
        let main = self.main.get();
        // SAFETY: the main thread's stack is empty, and no allocation fails.
        unsafe {
            ffi::lua_rawgeti_(main, ffi::LUA_REGISTRYINDEX, table as i32);
            ffi::lua_pushnil(main);
            ffi::lua_rawseti_(main, 1, key);
            ffi::lua_settop(main, 0);
        }
    }

    /// The runtime that owns a Lua thread.
    ///
    /// # Safety
    /// The thread must be valid, and the reference must not outlive it.
    #[inline]
    pub(super) unsafe fn of<'a>(thread: *mut ffi::lua_State) -> &'a Self {
        let mut runtime = ptr::null_mut();
        // SAFETY: `new` passed the runtime to Lua as the allocator's user data.
        unsafe {
            ffi::lua_getallocf(thread, &raw mut runtime);
            &*runtime.cast()
        }
    }

    /// Takes a native stack and a Lua thread for a new fiber from the pool, or allocates them.
    pub(super) fn acquire(&self) -> Result<FiberResources> {
        let idle = self.idle.borrow_mut().pop();
        let mut resources = idle.map_or_else(|| self.new_resources(), Ok)?;
        let context =
            Rc::get_mut(&mut resources.context).expect("the previous fiber has been dropped");
        context.reset(self.clock.get());
        Ok(resources)
    }

    /// Returns a fiber's native stack and Lua thread to the pool, and collects garbage if the heap
    /// has grown by more than `GARBAGE_BYTES_MAX`.
    pub(super) fn release(&self, resources: FiberResources) {
        let (main, thread) = (self.main.get(), resources.context.thread);
        // SAFETY: the registry keeps the thread alive, and no call is in progress on it.
        unsafe { ffi::lua_settop(thread, 0) };
        if self.idle.borrow().len() < IDLE_FIBER_RESOURCES_MAX {
            self.idle.borrow_mut().push(resources);
        } else {
            // SAFETY: the main thread's stack is empty, and the key exists.
            unsafe {
                ffi::lua_pushlightuserdata(main, thread.cast());
                ffi::lua_pushnil(main);
                ffi::lua_rawset(main, ffi::LUA_REGISTRYINDEX);
            }
        }
        self.live_bytes.set(self.live_bytes.get().min(self.heap.used_bytes()));
        if self.heap.used_bytes() > self.live_bytes.get() + GARBAGE_BYTES_MAX {
            self.collect_garbage();
            self.live_bytes.set(self.heap.used_bytes());
        }
    }

    /// Runs a full collection. The memory limit must not be enforced during the call.
    #[cold]
    pub(super) fn collect_garbage(&self) {
        // SAFETY: every thread in use is reachable from the registry, and is stopped at a point
        // where Lua allows a collection: in a hook, a reader or a C function.
        unsafe { ffi::lua_gc(self.main.get(), ffi::LUA_GCCOLLECT, 0) };
    }

    fn new_resources(&self) -> Result<FiberResources> {
        let native_stack = DefaultStack::new(NATIVE_STACK_BYTES).map_err(|_| Error::Memory)?;
        let main = self.main.get();
        // SAFETY: the main thread's stack is empty, and no allocation fails.
        let thread = unsafe {
            let thread = ffi::lua_newthread(main);
            ffi::lua_pushlightuserdata(main, thread.cast());
            ffi::lua_insert(main, -2);
            ffi::lua_rawset(main, ffi::LUA_REGISTRYINDEX);
            thread
        };
        Ok(FiberResources { native_stack, context: Rc::new(Context::new(thread)) })
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        // SAFETY: every fiber owns a reference to the runtime, so none is left. The allocator's
        // user data is set again because this exclusive borrow invalidates the old pointer.
        unsafe {
            let main = self.main.get();
            ffi::lua_setallocf(main, allocate, ptr::from_mut(self).cast());
            ffi::lua_close(main);
        }
    }
}

unsafe extern "C" fn allocate(
    runtime: *mut c_void,
    block: *mut c_void,
    old_len: usize,
    new_len: usize,
) -> *mut c_void {
    // SAFETY: Lua passes back the user data from `new`, and its own blocks with their lengths.
    unsafe { (*runtime.cast::<Runtime>()).heap.reallocate(block, old_len, new_len) }
}
