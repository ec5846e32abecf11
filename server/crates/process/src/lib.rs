//! Process-level services for a node: clocks, signals, the server log, resource limits and exit
//! codes.

mod arguments;
pub mod capacity;
pub mod clock;
pub mod descriptors;
mod escapes;
pub mod failure;
pub mod logging;
mod output;
pub mod privileges;
pub mod resolver;
pub mod signals;
pub mod usage;
pub mod write_timer;
