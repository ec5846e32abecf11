//! Lua 5.1 for scripts, with what Redis offers them.
//!
//! A [`Machine`] belongs to one shard and does no I/O. A script runs on a native stack of its own, and is suspended whenever it
//! calls a command or has used up its time slice. So the caller may get the reply elsewhere, and meanwhile serve other clients:
//!
//! ```text
//! begin ─► go_on ─► Calls ─► go_on with the reply ─► Rests ─► go_on ─► Ends
//! ```
//!
//! `lua` wraps the interpreter and has all unsafe code. `prelude.lua` builds the sandbox from `redis`, `json`, `msgpack`,
//! `layout` and `bits`, and from Lua's own libraries, in which `base`, `strings` and `tables` replace what is unbounded.
//! `functions.lua` and `library` implement FUNCTION LOAD.

mod base;
mod bits;
mod budget;
mod json;
mod layout;
mod library;
mod lua;
mod machine;
mod msgpack;
mod pattern;
mod redis;
mod strings;
mod tables;
mod values;

pub use library::{Function, Library};
pub use lua::Event;
pub use machine::{Machine, Run, Script};
pub use redis::sha1_of;
