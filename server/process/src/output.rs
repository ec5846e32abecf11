//! What the node prints, without ever waiting for a reader.
//!
//! Writing to a pipe blocks when it is full, and somebody who has stopped reading must not stop the node. So
//! a thread of its own prints the lines. Those that find no room meanwhile are lost, and counted.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// Bytes of the log's lines that may wait until somebody reads them.
const OUTPUT_WAITING_BYTES_MAX: usize = 1 << 20;

/// How long a process that ends waits until its last lines are read.
const OUTPUT_END_MAX: Duration = Duration::from_secs(1);

/// A pipe that is ready for more takes so many bytes without blocking.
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
    /// Lines that found no room since the thread last came.
    lost: u64,
    is_printing: bool,
}

impl Output {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Prints everything, one batch after the other. `tell_lost` hears how many lines are missing after a batch.
    pub(super) fn print(&self, to: &mut (impl Write + AsFd), tell_lost: impl Fn(u64)) {
        loop {
            let mut state = self.state();
            state.is_printing = false;
            self.0.changed.notify_all();
            let is_idle = |state: &mut State| state.waiting.is_empty();
            let state = self.0.changed.wait_while(state, is_idle);
            let mut state = state.unwrap_or_else(PoisonError::into_inner);
            state.is_printing = true;
            let (lines, lost) =
                (std::mem::take(&mut state.waiting), std::mem::take(&mut state.lost));
            drop(state);
            if lost > 0 {
                tell_lost(lost);
            }
            write_all(to, &lines);
        }
    }

    /// Waits until everything is printed, but not for long.
    pub(super) fn finish(&self) {
        let is_busy = |state: &mut State| state.is_printing || !state.waiting.is_empty();
        let _ = self.0.changed.wait_timeout_while(self.state(), OUTPUT_END_MAX, is_busy);
    }
}

impl Write for Output {
    /// Takes a whole line or loses it.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.state();
        if state.waiting.len() + line.len() > OUTPUT_WAITING_BYTES_MAX {
            state.lost += 1;
        } else {
            state.waiting.extend_from_slice(line);
            self.0.changed.notify_all();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes everything, however long that takes. If nobody can ever read it, it is lost.
fn write_all(to: &mut (impl Write + AsFd), mut bytes: &[u8]) {
    while !bytes.is_empty() {
        match to.write(bytes) {
            Ok(count) => bytes = &bytes[count..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // Whoever started the node may have made the pipe so.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => _ = is_ready(to, None),
            Err(_) => return,
        }
    }
}

/// Writes the last words of a process to standard error, unless nobody reads them.
pub(super) fn say_last(words: &str) {
    let mut to = io::stderr();
    for part in words.as_bytes().chunks(PIPE_BYTES) {
        if !is_ready(&to, Some(OUTPUT_END_MAX)) || to.write_all(part).is_err() {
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
    fn nobody_waits_for_a_reader_and_lost_lines_are_counted() {
        let (reader, mut writer) = pipe().expect("a pipe");
        let output = Output::default();
        let (printing, telling) = (output.clone(), output.clone());
        std::thread::spawn(move || {
            printing.print(&mut writer, |lost| _ = writeln!(telling.clone(), "{lost} lost"));
        });
        let line = |number: u32| format!("{number:099}\n");
        let count = 3 * (OUTPUT_WAITING_BYTES_MAX / 100) as u32;
        for number in 0..count {
            output.clone().write_all(line(number).as_bytes()).expect("it takes every line");
        }
        let (mut next, mut found) = (0, 0);
        for read in BufReader::new(reader).lines() {
            let read = read.expect("a line");
            if let Some(lost) = read.strip_suffix(" lost") {
                found += lost.parse::<u32>().expect("a number");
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
