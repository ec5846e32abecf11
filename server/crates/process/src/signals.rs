//! The signals that stop the node, and those that must not.

use std::io;

use rustix::process::{Signal, getpid, kill_process};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::iterator::Signals;
use signal_hook::low_level::signal_name;

/// A closed terminal, logrotate and reload scripts send these, which would kill the process.
const IGNORED: [i32; 3] = [SIGHUP, SIGUSR1, SIGUSR2];

/// Catches SIGTERM and SIGINT from the moment it is created.
pub struct StopSignals(Signals);

impl StopSignals {
    /// Installs the handlers for the stop signals. Before this call they terminate the process.
    pub fn install() -> io::Result<Self> {
        Signals::new([SIGTERM, SIGINT].into_iter().chain(IGNORED)).map(Self)
    }

    /// Whether a stop signal has arrived.
    pub fn is_pending(&mut self) -> bool {
        self.0.pending().any(is_stop)
    }

    /// Waits for a stop signal and returns its name.
    pub fn wait(&mut self) -> &'static str {
        match self.0.forever().find(|signal| is_stop(*signal)) {
            Some(SIGINT) => "SIGINT",
            _ => "SIGTERM",
        }
    }
}

/// Whether the signal stops the node. Logs it otherwise.
fn is_stop(signal: i32) -> bool {
    let is_ignored = IGNORED.contains(&signal);
    if is_ignored {
        tracing::info!(
            signal = signal_name(signal),
            "ignoring a signal: SIGTERM stops the node, CONFIG SET and ACL LOAD reconfigure it"
        );
    }
    !is_ignored
}

/// Sends this process SIGTERM, after SHUTDOWN or when a shard has failed.
pub fn request_stop() {
    // This could fail only if the process did not exist.
    let _ = kill_process(getpid(), Signal::TERM);
}
