//! The Lua interpreter: its memory, the fibers on which it runs, and its C API.
//!
//! Lua raises errors with `longjmp`, which must never skip a Rust frame that has something to drop. So **no call of the C API
//! from Rust raises**:
//!
//! - The allocator enforces the memory limit only while Lua's own code runs. [`Stack`] checks it before it allocates.
//! - Whatever can run Lua code or fail otherwise is called through `lua_pcall`, and its error becomes an [`Error`].
//! - A function in Rust returns its error, and `native` raises it once the function's frames are gone.
//! - Scripts cannot create userdata, so the garbage collector runs no `__gc` metamethod.

#![expect(unsafe_code, reason = "Lua is a C library")]

mod buffer;
mod context;
mod fiber;
mod heap;
mod native;
mod runtime;
mod stack;

pub(crate) use buffer::Buffer;
pub(crate) use context::Context;
pub use context::Event;
pub(crate) use fiber::{Fiber, Progress};
pub(crate) use heap::{MEMORY_BYTES_MAX, NO_MEMORY};
pub(crate) use native::{Guard, Native, upvalue};
pub(crate) use runtime::{Runtime, Slot};
pub(crate) use stack::{GLOBALS, SOURCE_LEN_MAX, Stack, Value};

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// An error that the script can catch, unless it has been cancelled.
#[derive(Debug, PartialEq)]
pub(crate) enum Error {
    /// A message, which gets the caller's line as a prefix.
    Message(String),
    /// What is wrong with the argument at this position.
    Argument(i32, String),
    /// The error value is on top of the stack.
    Raised,
    Memory,
    /// The fiber is being dropped.
    Cancelled,
}

impl Error {
    #[cold]
    pub(crate) fn message(text: impl Into<String>) -> Self {
        Self::Message(text.into())
    }

    #[cold]
    pub(crate) fn argument(position: i32, text: impl Into<String>) -> Self {
        Self::Argument(position, text.into())
    }
}
