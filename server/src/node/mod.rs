//! A node: its shards, their threads and their listeners, from start to stop.
//!
//! Either every shard starts and listens, or the process ends with one line that says what to do.
//!
//! | file | |
//! |---|---|
//! | `lifecycle.rs` | the order of the start and the stop, which the simulation runs too |
//! | `linux.rs` | what that needs of a real machine: ports, CPUs, threads and signals |
//! | `context.rs` | the state that all threads are built from |
//! | `control.rs`, `http.rs` | the node as the control thread and the HTTP threads see it |
//! | `loading.rs`, `turn.rs` | a shard's start, and its event loop |

pub(crate) mod compression_worker;
pub(crate) mod context;
mod control;
pub(crate) mod dataset;
mod drain;
mod drivers;
mod http;
mod invitation;
pub(crate) mod lifecycle;
mod linux;
mod listeners;
pub(crate) mod loading;
mod monitor;
mod pacing;
mod periodic;
mod redis_data;
pub(crate) mod replay;
mod shutdown;
pub(crate) mod turn;
mod watchdog;

use velodrome_config::Loaded;
use velodrome_process::failure::Failure;

pub use self::lifecycle::Restart;
use self::linux::Linux;

/// Runs a node until a signal or SHUTDOWN stops it. Returns how it must restart, after CLUSTER JOIN or
/// a conflict of names.
///
/// # Errors
/// Returns one line for the operator: what is wrong and what to do.
pub fn run(loaded: Loaded) -> Result<Option<Restart>, Failure> {
    let timers = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let timers = timers.map_err(|error| format!("cannot start the node: {error}"))?;
    let (context, mut machine) = Linux::prepare(loaded)?;
    timers.block_on(lifecycle::run(&context, &mut machine))
}
