//! The kernel's version and settings, and the process's resource limits.

use crate::tree::Tree;

/// No limit, in bytes or descriptors.
const UNLIMITED: u64 = u64::MAX;

/// A soft and a hard limit of the process; `u64::MAX` is unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// The limit in force.
    pub soft: u64,
    /// The limit up to which the process may raise it.
    pub hard: u64,
}

/// When the kernel uses huge pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HugePages {
    /// For all memory.
    Always,
    /// For memory that requests them.
    Madvise,
    /// Never.
    Never,
}

/// Version and settings of the kernel; `None` where unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Kernel {
    /// The release, as in `uname -r`.
    pub release: Option<String>,
    /// The first two numbers of the release.
    pub version: Option<(u32, u32)>,
    /// 0: io_uring is enabled; 1: only for privileged processes and one group; 2: disabled.
    pub io_uring_disabled: Option<u64>,
    /// Overcommit of memory; 0: by heuristics, 1: always, 2: never.
    pub overcommit_memory: Option<u64>,
    /// Mappings that a process may have.
    pub max_map_count: Option<u64>,
    /// Transparent huge pages.
    pub huge_pages: Option<HugePages>,
    /// Bytes that the process may lock in memory. Older kernels count io_uring's rings too.
    pub memlock_bytes: Option<Limit>,
    /// Descriptors that the process may have open.
    pub nofile: Option<Limit>,
}

impl Kernel {
    pub(crate) fn read(tree: &Tree) -> Kernel {
        let release = tree.read("proc/sys/kernel/osrelease");
        let limits = tree.read("proc/self/limits").unwrap_or_default();
        Kernel {
            version: release.as_deref().and_then(version),
            release,
            io_uring_disabled: tree.number("proc/sys/kernel/io_uring_disabled"),
            overcommit_memory: tree.number("proc/sys/vm/overcommit_memory"),
            max_map_count: tree.number("proc/sys/vm/max_map_count"),
            huge_pages: huge_pages(tree),
            memlock_bytes: limit(&limits, "Max locked memory"),
            nofile: limit(&limits, "Max open files"),
        }
    }
}

/// Parses the major and minor version of a kernel release: `6.18.44-generic` is (6, 18).
fn version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|letter: char| !letter.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Reads the transparent huge page mode. The file lists all modes, the current one in brackets.
fn huge_pages(tree: &Tree) -> Option<HugePages> {
    let choices = tree.read("sys/kernel/mm/transparent_hugepage/enabled")?;
    match choices.split_once('[')?.1.split_once(']')?.0 {
        "always" => Some(HugePages::Always),
        "madvise" => Some(HugePages::Madvise),
        "never" => Some(HugePages::Never),
        _ => None,
    }
}

/// One line of `/proc/self/limits`: the name, the soft limit, the hard limit, the unit.
fn limit(limits: &str, name: &str) -> Option<Limit> {
    let line = limits.lines().find_map(|line| line.strip_prefix(name))?;
    let mut values = line.split_ascii_whitespace().map(|value| match value {
        "unlimited" => Some(UNLIMITED),
        number => number.parse().ok(),
    });
    Some(Limit { soft: values.next()??, hard: values.next()?? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_release_strings() {
        for (release, expected) in [
            ("6.18.44-fc-v657", Some((6, 18))),
            ("5.15", Some((5, 15))),
            ("5.10+", Some((5, 10))),
            ("6", None),
            ("", None),
            ("linux", None),
        ] {
            assert_eq!(version(release), expected, "{release}");
        }
    }

    #[test]
    fn parses_numeric_and_unlimited_limits() {
        let text = "Limit      Soft Limit  Hard Limit  Units\n\
                    Max open files   1024   unlimited   files\n\
                    Max locked memory   65536   x   bytes";
        let nofile = Limit { soft: 1024, hard: u64::MAX };
        assert_eq!(limit(text, "Max open files"), Some(nofile));
        assert_eq!(limit(text, "Max locked memory"), None);
        assert_eq!(limit(text, "Max stack size"), None);
    }
}
