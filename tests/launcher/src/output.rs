//! Captures the output of a process.

use std::io::{BufRead, BufReader, Read};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Instant;

use crate::wait::TIMEOUT;

/// The output of a process so far.
#[derive(Default)]
pub(crate) struct Output {
    /// The lines, and whether EOF was reached.
    state: Mutex<(Vec<String>, bool)>,
    changed: Condvar,
}

impl Output {
    /// Collects lines in a separate thread until EOF.
    pub(crate) fn collect(reader: impl Read + Send + 'static) -> Arc<Output> {
        let output = Arc::new(Output::default());
        let shared = Arc::clone(&output);
        std::thread::spawn(move || {
            for line in BufReader::new(reader).lines().map_while(Result::ok) {
                shared.state.lock().unwrap().0.push(line);
                shared.changed.notify_all();
            }
            shared.state.lock().unwrap().1 = true;
            shared.changed.notify_all();
        });
        output
    }

    /// Returns the first line that contains `needle`. On timeout or EOF, returns all output as the
    /// error.
    pub(crate) fn wait_for(&self, needle: &str) -> Result<String, String> {
        let deadline = Instant::now() + TIMEOUT;
        let mut state = self.state.lock().unwrap();
        loop {
            if let Some(line) = state.0.iter().find(|line| line.contains(needle)) {
                return Ok(line.clone());
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            if state.1 || remaining.is_zero() {
                return Err(state.0.join("\n"));
            }
            state = self.changed.wait_timeout(state, remaining).unwrap().0;
        }
    }

    /// The output so far.
    pub(crate) fn snapshot(&self) -> String {
        self.state.lock().unwrap().0.join("\n")
    }

    /// Waits for EOF and returns the whole output.
    pub(crate) fn wait_for_eof(&self) -> String {
        let state = self.state.lock().unwrap();
        let waited = self.changed.wait_timeout_while(state, TIMEOUT, |state| !state.1).unwrap();
        assert!(!waited.1.timed_out(), "the output is still open after the process exited");
        waited.0.0.join("\n")
    }
}
