//! What every part of the node needs from its process: clocks, signals, log lines, and how it ends.

pub mod capacity;
pub mod clock;
pub mod failure;
pub mod logging;
mod output;
pub mod signals;
pub mod usage;
