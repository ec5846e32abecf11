//! Resource usage of this process.

use std::fs::File;
use std::io::Read;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;

/// Enough for the status of a process in a thousand groups.
const FILE_BYTES_MAX: usize = 16 << 10;

/// Resource usage of this process.
#[derive(Clone, Debug, Default)]
pub struct Process {
    /// Current resident memory.
    pub resident_bytes: u64,
    /// Peak resident memory.
    pub resident_bytes_peak: u64,
    /// CPU time of all threads in the kernel.
    pub system_s: f64,
    /// CPU time of all threads in user space.
    pub user_s: f64,
    /// Name and release of the kernel.
    pub system: String,
}

impl Process {
    /// Reads the current usage. Values that are unavailable are zero.
    pub fn read() -> Self {
        let status = read_small_file("/proc/self/status");
        let [user_s, system_s] = cpu_times_s();
        let uname = rustix::system::uname();
        let release = uname.release().to_string_lossy();
        Self {
            resident_bytes: kibibytes(&status, "VmRSS:") << 10,
            resident_bytes_peak: kibibytes(&status, "VmHWM:") << 10,
            system_s,
            user_s,
            system: format!("Linux {release} {}", std::env::consts::ARCH),
        }
    }
}

/// The CPU time of all threads in user space and in the kernel; zero if it is unavailable.
pub fn cpu_times_s() -> [f64; 2] {
    let times = getrusage(UsageWho::RUSAGE_SELF).map(|it| [it.user_time(), it.system_time()]);
    times.map(|times| times.map(|time| time.num_microseconds() as f64 / 1e6)).unwrap_or_default()
}

/// The start of a file in /proc, with a single read. `fs::read_to_string` would probe its size.
fn read_small_file(path: &str) -> String {
    let mut bytes = [0; FILE_BYTES_MAX];
    let read = File::open(path).and_then(|mut file| file.read(&mut bytes));
    read.map(|len| String::from_utf8_lossy(&bytes[..len]).into_owned()).unwrap_or_default()
}

/// Reads the number from a line such as `VmRSS: 1234 kB`.
fn kibibytes(status: &str, name: &str) -> u64 {
    status
        .split_once(name)
        .and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok())
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_proc_are_read() {
        assert_eq!(kibibytes("VmHWM:\t  20 kB\nVmRSS:\t  1234 kB\n", "VmRSS:"), 1234);
        assert_eq!(kibibytes("", "VmRSS:"), 0);
        let process = Process::read();
        assert!(process.resident_bytes > 0 && process.user_s + process.system_s > 0.0);
    }
}
