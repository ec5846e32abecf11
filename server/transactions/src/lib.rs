//! Transactions across shards: their serial order, slot locks and undo. This crate does no I/O.

mod key_filter;
mod locks;
mod position;
mod undo;

pub use key_filter::KeyFilter;
pub use locks::{LockSet, Locks, Mode, TooLate};
pub use position::Position;
pub use undo::Undo;
