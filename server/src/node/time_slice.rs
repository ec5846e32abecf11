//! The time slice of a shard's thread.
//!
//! A thread that wakes up on a busy CPU may wait for the rest of another's time slice, which is
//! milliseconds. From Linux 6.12 on, it preempts that thread if its own slice is shorter. Asking for one
//! needs no privilege, and does not change a thread's share of the CPU.

#![allow(unsafe_code)]

use std::io;

use crate::limits::SHORT_TIME_SLICE_NS;

/// The time slice of the thread that uses it.
#[derive(Debug, Default)]
pub(super) struct TimeSlice {
    is_short: bool,
}

impl TimeSlice {
    /// Asks for the short slice, or the kernel's default. A refusal costs only latency.
    #[inline]
    pub(super) fn set_short(&mut self, is_short: bool) {
        if self.is_short != is_short {
            self.change(is_short);
        }
    }

    #[cold]
    fn change(&mut self, is_short: bool) {
        self.is_short = is_short;
        if let Err(error) = request(if is_short { SHORT_TIME_SLICE_NS } else { 0 }) {
            tracing::debug!(%error, "the time slice of a shard's thread could not be changed");
        }
    }
}

/// Keeps the thread's niceness, and leaves a policy that the operator has chosen alone.
fn request(slice_ns: u64) -> io::Result<()> {
    let mut attributes = attributes()?;
    if attributes.sched_policy != libc::SCHED_OTHER.cast_unsigned() {
        return Ok(());
    }
    attributes.sched_runtime = slice_ns;
    // Background threads that this one starts must not preempt shards.
    attributes.sched_flags = libc::SCHED_FLAG_RESET_ON_FORK as u64;
    // SAFETY: the kernel reads the structure up to its `size`, which `sched_getattr` has set to at most its length.
    check(unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) })
}

fn attributes() -> io::Result<libc::sched_attr> {
    // SAFETY: the structure has only integers.
    let mut attributes: libc::sched_attr = unsafe { std::mem::zeroed() };
    let len = size_of_val(&attributes);
    // SAFETY: the kernel writes at most `len` bytes.
    check(unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, len, 0) })?;
    Ok(attributes)
}

fn check(result: libc::c_long) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slice_and_niceness() -> (u64, i32) {
        attributes().map(|it| (it.sched_runtime, it.sched_nice)).unwrap()
    }

    #[test]
    fn only_the_slice_of_the_calling_thread_changes() {
        let test = || {
            velodrome_tuning::lower_priority().unwrap();
            let (mut slice, before) = (TimeSlice::default(), slice_and_niceness());
            if before.0 == 0 {
                return println!("skipped: this kernel has no per-thread time slices");
            }
            slice.set_short(true);
            assert_eq!(slice_and_niceness(), (SHORT_TIME_SLICE_NS, before.1));
            assert_eq!(std::thread::spawn(slice_and_niceness).join().unwrap(), before);
            slice.set_short(false);
            assert_eq!(slice_and_niceness(), before);
        };
        std::thread::spawn(test).join().unwrap();
    }
}
