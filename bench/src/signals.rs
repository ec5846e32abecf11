//! Handles SIGINT and SIGTERM, so that a run shuts down cleanly and stops the servers it started.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use anyhow::{Result, ensure};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag::{register, register_conditional_shutdown};

static RECEIVED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Starts to watch for signals. A second signal ends the process at once.
pub fn watch() -> std::io::Result<()> {
    for signal in [SIGINT, SIGTERM] {
        register_conditional_shutdown(signal, 1, RECEIVED.clone())?;
        register(signal, RECEIVED.clone())?;
    }
    Ok(())
}

pub fn received() -> bool {
    RECEIVED.load(Ordering::Relaxed)
}

/// Returns an error if a signal has arrived.
pub fn check() -> Result<()> {
    ensure!(!received(), "stopped by a signal");
    Ok(())
}
