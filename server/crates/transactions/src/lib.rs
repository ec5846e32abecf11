//! Transactions: their serial order, slot locks and undo, and `EXEC`, scripts and blocking commands
//! as `async` functions over a [`Transaction`]. This crate does no I/O.

mod blocking;
mod call;
mod exec;
mod key_filter;
mod locks;
mod position;
mod reply;
mod script;
mod transaction;
mod undo;

pub use blocking::try_blocking;
pub use call::{Call, Source};
pub use exec::{COMMANDS_PER_ROUND_MAX, exec};
pub use key_filter::KeyFilter;
pub use locks::{LockSet, Locks, Mode};
pub use position::Position;
pub use reply::Reply;
pub use script::{Interpreter, NO_REPLICAS, NOT_FROM_SCRIPTS, run_script};
pub use transaction::{CallError, Resume, Transaction};
pub use undo::Undo;
