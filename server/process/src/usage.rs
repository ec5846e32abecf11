//! Resource usage of this process, from /proc.

use std::fs::File;
use std::io::Read;

/// Enough for the status of a process in a thousand groups.
const FILE_BYTES_MAX: usize = 16 << 10;
/// Ticks per second of the CPU times in /proc.
const TICKS_PER_S: f64 = 100.0;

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
        let (user_s, system_s) = cpu_times_s(&read_small_file("/proc/self/stat"));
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

/// The start of a file in /proc, with a single read. `fs::read_to_string` would probe its size.
fn read_small_file(path: &str) -> String {
    let mut bytes = [0; FILE_BYTES_MAX];
    let read = File::open(path).and_then(|mut file| file.read(&mut bytes));
    read.map(|len| String::from_utf8_lossy(&bytes[..len]).into_owned()).unwrap_or_default()
}

/// Reads the number from a line such as `VmRSS: 1234 kB`.
fn kibibytes(status: &str, name: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// Reads fields 14 and 15 of a stat line. The second field may contain blanks and parentheses.
fn cpu_times_s(stat: &str) -> (f64, f64) {
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let mut fields = after_name.split_whitespace().skip(11);
    let mut next = || fields.next().and_then(|field| field.parse().ok()).unwrap_or(0.0);
    let user: f64 = next();
    let system: f64 = next();
    (user / TICKS_PER_S, system / TICKS_PER_S)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_proc_are_read() {
        assert_eq!(kibibytes("VmHWM:\t  20 kB\nVmRSS:\t  1234 kB\n", "VmRSS:"), 1234);
        assert_eq!(kibibytes("", "VmRSS:"), 0);
        let stat = "7 (a) b) S 1 2 3 4 5 6 7 8 9 10 250 50 0 0";
        assert_eq!(cpu_times_s(stat), (2.5, 0.5));
        assert_eq!(cpu_times_s("nonsense"), (0.0, 0.0));
        assert!(Process::read().resident_bytes > 0);
    }
}
