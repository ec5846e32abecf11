//! Lua 5.1 scripting with the Redis scripting API.
//!
//! A [`LuaVm`] belongs to one shard and does no I/O. Each script runs on its own native stack, and
//! is suspended whenever it calls a command or exhausts its time slice. The caller can therefore
//! execute the command on another shard, and serve other clients in the meantime:
//!
//! ```text
//! start ─► resume ─► Call ─► resume with the reply ─► Yield ─► resume ─► Finished
//! ```
//!
//! `lua` wraps the interpreter and contains all unsafe code. `prelude.lua` builds the sandbox from
//! `redis`, `json`, `msgpack`, `layout` and `bits`, and from Lua's standard libraries, whose
//! unbounded functions are replaced by `base`, `strings` and `tables`. `functions.lua` and
//! `library` implement FUNCTION LOAD. `declared_keys` analyses the `bytecode` of a script.

mod base;
mod bits;
mod budget;
mod bytecode;
mod declared_keys;
mod json;
mod layout;
mod library;
mod lua;
mod msgpack;
mod pattern;
mod random;
mod redis;
mod strings;
mod tables;
mod values;
mod vm;

pub use library::{Function, Library};
pub use lua::Event;
pub use redis::sha1_of;
pub use vm::{LuaVm, Script, ScriptRun};
