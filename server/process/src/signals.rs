//! The signals that stop the node.

use std::io;

use rustix::process::{Signal, getpid, kill_process};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

/// Catches SIGTERM and SIGINT from the moment it is created.
pub struct StopSignals(Signals);

impl StopSignals {
    /// Installs the handlers for the stop signals. Before this call they terminate the process.
    pub fn install() -> io::Result<Self> {
        Signals::new([SIGTERM, SIGINT]).map(Self)
    }

    /// Whether a stop signal has arrived.
    pub fn is_pending(&mut self) -> bool {
        self.0.pending().next().is_some()
    }

    /// Waits for a stop signal and returns its name.
    pub fn wait(&mut self) -> &'static str {
        match self.0.forever().next() {
            Some(SIGINT) => "SIGINT",
            _ => "SIGTERM",
        }
    }
}

/// Sends this process SIGTERM, after SHUTDOWN or when a shard has failed.
pub fn request_stop() {
    // This could fail only if the process did not exist.
    let _ = kill_process(getpid(), Signal::TERM);
}
