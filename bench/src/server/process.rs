//! Process statistics from `/proc`. All functions return `None` once the process has exited.

use std::fs;

/// CPU time of all live threads, in user and kernel mode, in nanoseconds. It is the first
/// field of `/proc/PID/task/*/schedstat`, and includes the kernel's threads for io_uring.
pub fn cpu_ns(pid: u32) -> Option<u64> {
    cpu_ns_of(pid, "")
}

/// Like [`cpu_ns`], for the threads whose names start with `threads`.
pub fn cpu_ns_of(pid: u32, threads: &str) -> Option<u64> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).ok()?;
    // A thread may have ended since the directory was listed.
    let texts = tasks.filter_map(|task| {
        let dir = task.ok()?.path();
        let name = fs::read_to_string(dir.join("comm")).ok()?;
        if name.starts_with(threads) {
            fs::read_to_string(dir.join("schedstat")).ok()
        } else {
            None
        }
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

    #[test]
    fn cpu_time_includes_all_threads() {
        let own = std::process::id();
        let before_ns = cpu_ns(own).unwrap();
        let work = move || {
            (0..20_000_000_u64).for_each(|number| _ = std::hint::black_box(number));
            // Measure inside the thread, because its time is lost when it ends.
            cpu_ns(own).unwrap()
        };
        let after_ns = std::thread::spawn(work).join().unwrap();
        assert!(after_ns > before_ns + 1_000_000, "{before_ns} to {after_ns}");
        assert!(resident_bytes(own).unwrap() > 100_000);
        assert_eq!((cpu_ns(u32::MAX), resident_bytes(u32::MAX)), (None, None));
    }
}
