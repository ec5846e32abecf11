//! Threads that do their work once a second.

use std::io;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

/// A handle to such a thread, which exits when the handle is dropped.
pub(super) struct Periodic {
    _stop: Sender<()>,
}

impl Periodic {
    pub(super) fn start(name: &str, mut work: impl FnMut() + Send + 'static) -> io::Result<Self> {
        let (stop, stopped) = channel();
        std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                work();
            }
        })?;
        Ok(Self { _stop: stop })
    }
}
