//! Non-blocking output for the server log.
//!
//! Writing to a full pipe blocks, and a stalled reader must not stall the node. A dedicated thread
//! therefore prints the lines. Lines that overflow the buffer meanwhile are dropped and counted.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// Bytes of log lines that may be buffered.
const OUTPUT_WAITING_BYTES_MAX: usize = 1 << 20;

/// After printing, the thread collects lines for this long, so that a flood does not wake it for each.
const BATCH_DELAY: Duration = Duration::from_millis(2);

/// How long an exiting process waits for its last lines to be read.
const OUTPUT_END_MAX: Duration = Duration::from_secs(1);

/// A writable pipe accepts this many bytes without blocking (`PIPE_BUF`).
const PIPE_BYTES: usize = 4096;

/// Lines on their way to the thread that prints them.
#[derive(Clone, Default)]
pub(super) struct Output(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    waiting: Vec<u8>,
    /// Lines dropped since the thread last took the buffer.
    dropped: u64,
    is_printing: bool,
}

impl Output {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Prints batches of lines forever. `report_dropped` receives the number of lines dropped after
    /// a batch.
    pub(super) fn print(&self, to: &mut (impl Write + AsFd), report_dropped: impl Fn(u64)) {
        loop {
            let mut state = self.state();
            state.is_printing = false;
            self.0.changed.notify_all();
            let is_idle = |state: &mut State| state.waiting.is_empty();
            let state = self.0.changed.wait_while(state, is_idle);
            let mut state = state.unwrap_or_else(PoisonError::into_inner);
            state.is_printing = true;
            let (lines, dropped) =
                (std::mem::take(&mut state.waiting), std::mem::take(&mut state.dropped));
            drop(state);
            if dropped > 0 {
                report_dropped(dropped);
            }
            write_all(to, &lines);
            std::thread::sleep(BATCH_DELAY);
        }
    }

    /// Waits until everything is printed, or for `OUTPUT_END_MAX`.
    pub(super) fn finish(&self) {
        let is_busy = |state: &mut State| state.is_printing || !state.waiting.is_empty();
        let _ = self.0.changed.wait_timeout_while(self.state(), OUTPUT_END_MAX, is_busy);
    }
}

impl Write for Output {
    /// Buffers a whole line or drops it.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.state();
        if state.waiting.len() + line.len() > OUTPUT_WAITING_BYTES_MAX {
            state.dropped += 1;
        } else {
            state.waiting.extend_from_slice(line);
            if !state.is_printing {
                self.0.changed.notify_all();
            }
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes everything, however long that takes. On a permanent error the rest is dropped.
fn write_all(to: &mut (impl Write + AsFd), mut bytes: &[u8]) {
    while !bytes.is_empty() {
        match to.write(bytes) {
            Ok(count) => bytes = &bytes[count..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // The parent process may have made the pipe non-blocking.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => _ = is_ready(to, None),
            Err(_) => return,
        }
    }
}

/// Writes a final message to standard error, and gives up if that is not being read.
pub(super) fn write_final_error(text: &str) {
    let mut to = io::stderr();
    for chunk in text.as_bytes().chunks(PIPE_BYTES) {
        if !is_ready(&to, Some(OUTPUT_END_MAX)) || to.write_all(chunk).is_err() {
            return;
        }
    }
}

/// Waits until a write would not block.
fn is_ready(to: &impl AsFd, time_max: Option<Duration>) -> bool {
    let time_max = time_max.and_then(|time| Timespec::try_from(time).ok());
    poll(&mut [PollFd::new(to, PollFlags::OUT)], time_max.as_ref()).is_ok_and(|ready| ready > 0)
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, pipe};

    use super::*;

    #[test]
    fn writes_never_block_and_dropped_lines_are_counted() {
        let (reader, mut writer) = pipe().expect("a pipe");
        let output = Output::default();
        let (printing, reporting) = (output.clone(), output.clone());
        std::thread::spawn(move || {
            printing
                .print(&mut writer, |dropped| _ = writeln!(reporting.clone(), "{dropped} lost"));
        });
        let line = |number: u32| format!("{number:099}\n");
        let count = 3 * (OUTPUT_WAITING_BYTES_MAX / 100) as u32;
        for number in 0..count {
            output.clone().write_all(line(number).as_bytes()).expect("it takes every line");
        }
        let (mut next, mut found) = (0, 0);
        for read in BufReader::new(reader).lines() {
            let read = read.expect("a line");
            if let Some(dropped) = read.strip_suffix(" lost") {
                found += dropped.parse::<u32>().expect("a number");
            } else {
                let number = read.parse::<u32>().expect("whole lines");
                assert!(number >= next, "{number} after {next}");
                (next, found) = (number + 1, found + 1);
            }
            if found == count {
                return;
            }
        }
    }
}
