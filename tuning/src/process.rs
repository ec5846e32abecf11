//! Settings of the process and the calling thread: descriptors, memory, pinning, priority.

use std::io;

use rustix::process::{Resource, Rlimit, getrlimit, setpriority_process, setrlimit};
use rustix::thread::{CpuSet as Mask, disable_transparent_huge_pages, sched_setaffinity};

use crate::limits::CPUS_MAX;

/// Raises the file descriptor limit to `target`, or as far as the host permits. Returns the new
/// limit. Fails if the kernel rejects even the process's own hard limit.
pub fn raise_nofile(target: u64) -> io::Result<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let Some(current) = current.filter(|&current| current < target) else {
        return Ok(current.unwrap_or(u64::MAX));
    };
    let is_within_hard_limit = maximum.is_none_or(|maximum| target <= maximum);
    let hard = if is_within_hard_limit { maximum } else { Some(target) };
    let full_limit = Rlimit { current: Some(target), maximum: hard };
    if setrlimit(Resource::Nofile, full_limit).is_ok() {
        return Ok(target);
    }
    let reachable = maximum.unwrap_or(current).min(target).max(current);
    setrlimit(Resource::Nofile, Rlimit { current: Some(reachable), maximum })?;
    Ok(reachable)
}

/// Niceness of a background thread. If it shares a shard's CPU, it gets about a tenth of the shard's
/// weight.
const NICE: i32 = 10;

const _: () = assert!(CPUS_MAX == Mask::MAX_CPU, "every CPU of a set fits a mask");

/// Pins the calling thread to `cpu`. Returns `InvalidInput` if there is no such CPU or the process
/// may not use it.
pub fn pin_current_thread(cpu: usize) -> io::Result<()> {
    if cpu >= CPUS_MAX {
        let text = format!("cannot pin to CPU {cpu}: CPU numbers must be below {CPUS_MAX}");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    let mut mask = Mask::new();
    mask.set(cpu);
    sched_setaffinity(None, &mask).map_err(|errno| {
        let error = io::Error::from(errno);
        io::Error::new(error.kind(), format!("cannot pin to CPU {cpu}: {error}"))
    })
}

/// Lets the calling thread run on the CPUs of the process's main thread.
///
/// # Errors
/// If the kernel refuses.
pub fn unpin_current_thread() -> io::Result<()> {
    let mask = rustix::thread::sched_getaffinity(Some(rustix::process::getpid()))?;
    Ok(sched_setaffinity(None, &mask)?)
}

/// Lowers the priority of the calling thread, so that it yields to the shard on its CPU. Linux has
/// a separate priority for each thread, and lowering it needs no privilege.
pub fn lower_priority() -> io::Result<()> {
    Ok(setpriority_process(None, NICE)?)
}

/// Sets whether the process gets new transparent huge pages, in any mode of the kernel.
pub fn allow_huge_pages(are_allowed: bool) -> io::Result<()> {
    Ok(disable_transparent_huge_pages(!are_allowed)?)
}

#[cfg(test)]
mod tests {
    use std::thread;

    use rustix::process::getpriority_process;
    use rustix::thread::{sched_getaffinity, sched_getcpu};

    use super::*;

    #[test]
    fn huge_pages_can_be_switched_off() {
        for are_allowed in [false, true] {
            allow_huge_pages(are_allowed).unwrap();
            assert_eq!(rustix::thread::transparent_huge_pages_are_disabled(), Ok(!are_allowed));
        }
    }

    #[test]
    fn nofile_is_raised_and_never_lowered() {
        let before = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        assert_eq!(raise_nofile(1).expect("a lower limit is a no-op"), before);
        let target = before.saturating_add(1);
        let actual = raise_nofile(target).expect("raising within the hard limit succeeds");
        println!("{before} descriptors raised to {actual}, wanted {target}");
        assert!((before..=target).contains(&actual));
        assert_eq!(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX), actual);
        let maximum = getrlimit(Resource::Nofile).maximum;
        let lowered = Rlimit { current: Some(actual - 1), maximum };
        setrlimit(Resource::Nofile, lowered).expect("lowering needs no privilege");
        assert_eq!(raise_nofile(actual).expect("raising within the hard limit succeeds"), actual);
        assert_eq!(getrlimit(Resource::Nofile).current, Some(actual));
    }

    #[test]
    fn pins_only_the_calling_thread() {
        let allowed = sched_getaffinity(None).expect("a mask");
        let cpus: Vec<usize> = (0..CPUS_MAX).filter(|&cpu| allowed.is_set(cpu)).collect();
        thread::spawn(move || {
            for cpu in cpus {
                pin_current_thread(cpu).expect("an allowed CPU");
                assert_eq!(sched_getcpu(), cpu);
            }
        })
        .join()
        .expect("no panic");
        assert_eq!(sched_getaffinity(None).expect("a mask"), allowed);
    }

    #[test]
    fn rejects_a_nonexistent_cpu() {
        for cpu in [CPUS_MAX - 1, CPUS_MAX, usize::MAX] {
            let error = pin_current_thread(cpu).expect_err("no host has it");
            assert_eq!(error.kind(), io::ErrorKind::InvalidInput, "{error}");
            assert!(error.to_string().contains(&format!("CPU {cpu}")), "{error}");
        }
    }

    #[test]
    fn lowers_the_priority_of_only_the_calling_thread() {
        let before = getpriority_process(None).expect("a priority");
        let lowered = || {
            lower_priority().expect("no privilege is needed");
            getpriority_process(None).expect("a priority")
        };
        assert_eq!(thread::spawn(lowered).join().expect("no panic"), NICE);
        assert_eq!(getpriority_process(None).expect("a priority"), before);
    }
}
