//! The Lua interpreter: its memory, the fibers on which it runs, and its C API.
//!
//! Lua raises errors with `longjmp`, which must never skip a Rust frame with a pending destructor.
//! Therefore **no C API call made from Rust may raise an error**:
//!
//! - The allocator enforces the memory limit only while Lua code runs. [`Stack`] checks the limit
//!   itself before allocating.
//! - Anything that can run Lua code or otherwise fail is called through `lua_pcall`, and its error
//!   becomes an [`Error`].
//! - A native function returns its error, and `native` raises it after the function's frames are
//!   gone.
//! - Scripts cannot create userdata, so the garbage collector never runs a `__gc` metamethod.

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
pub(crate) use runtime::{RegistryKey, Runtime};
pub(crate) use stack::{GLOBALS, SOURCE_LEN_MAX, Stack, Value};

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// An error that the script can catch, unless it has been cancelled.
#[derive(Debug, PartialEq)]
pub(crate) enum Error {
    /// A message, which is prefixed with the caller's source location.
    Message(String),
    /// A bad argument: its position and the reason.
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
