//! Statistics of a process. All functions return `None` once it has exited.

use std::fs;
use std::time::Duration;

use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;

/// CPU time in user and kernel mode, in nanoseconds. It includes threads that have ended, and the
/// kernel's threads for io_uring.
pub fn cpu_ns(pid: u32) -> Option<u64> {
    let clock = clock_getcpuclockid(Pid::from_raw(pid.try_into().ok()?)).ok()?;
    Duration::from(clock.now().ok()?).as_nanos().try_into().ok()
}

/// The sum of [`cpu_ns`] over these processes; `None` if there are none.
pub fn total_cpu_ns(pids: &[u32]) -> Option<u64> {
    pids.iter().map(|pid| cpu_ns(*pid)).reduce(|sum, ns| Some(sum? + ns?))?
}

/// Like [`cpu_ns`], for the live threads whose names start with `threads`.
pub fn cpu_ns_of(pid: u32, threads: &str) -> Option<u64> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).ok()?;
    // A thread may have ended since the directory was listed.
    let texts = tasks.filter_map(|task| {
        let dir = task.ok()?.path();
        let name = fs::read_to_string(dir.join("comm")).ok()?;
        if !name.starts_with(threads) {
            return None;
        }
        fs::read_to_string(dir.join("schedstat")).ok()
    });
    texts.map(|text| text.split(' ').next()?.parse::<u64>().ok()).sum()
}

pub fn resident_bytes(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.split_ascii_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other tests start and end threads in this process, so only lower bounds hold.
    #[test]
    fn cpu_time_includes_threads_that_have_ended() {
        let own = std::process::id();
        let before_ns = cpu_ns(own).unwrap();
        let work = || {
            (0..2_000_000_u64).for_each(|number| _ = std::hint::black_box(number));
            Duration::from(nix::time::ClockId::CLOCK_THREAD_CPUTIME_ID.now().unwrap())
        };
        let thread_ns = std::thread::spawn(work).join().unwrap().as_nanos() as u64;
        let after_ns = cpu_ns(own).unwrap();
        assert!(after_ns >= before_ns + thread_ns, "{before_ns} + {thread_ns} > {after_ns}");
        assert!(resident_bytes(own).unwrap() > 100_000);
        let absent = i32::MAX as u32 >> 4;
        assert_eq!((cpu_ns(absent), resident_bytes(absent)), (None, None));
        assert!(total_cpu_ns(&[own, own]).unwrap() >= 2 * after_ns);
        assert_eq!((total_cpu_ns(&[own, absent]), total_cpu_ns(&[])), (None, None));
    }
}
