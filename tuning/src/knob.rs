//! Kernel settings in `/proc` and `/sys`: how they are named, read, compared and written. Only
//! files on a fixed allowlist are ever written, whatever a record of earlier changes contains.

use std::io;

use crate::limits::VALUE_LEN_MAX;
use crate::tree::Tree;

/// The files that may be written, relative to the root. `*` stands for any characters within one
/// name.
const WRITABLE: [&str; 12] = [
    "proc/sys/kernel/numa_balancing",
    "proc/sys/net/core/somaxconn",
    "proc/sys/net/ipv4/ip_local_port_range",
    "proc/sys/net/ipv4/tcp_max_syn_backlog",
    "proc/sys/vm/max_map_count",
    "proc/sys/vm/swappiness",
    "proc/sys/vm/zone_reclaim_mode",
    "sys/class/net/*/queues/rx-*/rps_cpus",
    "sys/class/net/*/queues/tx-*/xps_cpus",
    "sys/devices/system/cpu/cpu*/cpufreq/scaling_governor",
    "sys/kernel/mm/transparent_hugepage/defrag",
    "sys/kernel/mm/transparent_hugepage/enabled",
];

/// Whether the file at `path` may be written.
pub(crate) fn is_writable(path: &str) -> bool {
    let fits = |pattern: &str| {
        let (names, patterns) = (path.split('/'), pattern.split('/'));
        names.clone().count() == patterns.clone().count()
            && names.zip(patterns).all(|(name, wanted)| matches_pattern(name, wanted))
    };
    WRITABLE.into_iter().any(fits)
}

fn matches_pattern(name: &str, pattern: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(stem) => name.starts_with(stem) && name.len() > stem.len() && !name.starts_with('.'),
        None => name == pattern,
    }
}

/// The value of the setting at `path`, in a form that can be compared and written back.
pub(crate) fn read(tree: &Tree, path: &str) -> Option<String> {
    Some(canonical(path, &tree.read(path)?))
}

/// Normalises a value: the chosen one from a list in brackets, single spaces, and masks without
/// leading zeros.
fn canonical(path: &str, text: &str) -> String {
    let chosen = text.split_once('[').and_then(|(_, rest)| rest.split_once(']'));
    let text = chosen.map_or(text, |(chosen, _)| chosen);
    if path.ends_with("_cpus") {
        let mask = text.trim_start_matches(['0', ',']);
        return if mask.is_empty() { "0".to_owned() } else { mask.to_owned() };
    }
    text.split_ascii_whitespace().collect::<Vec<_>>().join(" ")
}

/// Sets the file at `path` to `value` and reads it back. Fails if the path is not on the allowlist,
/// the kernel rejects the write, or the file then has another value.
pub(crate) fn write(tree: &Tree, path: &str, value: &str) -> io::Result<()> {
    if !is_writable(path) {
        return Err(io::Error::other("not a setting that may be changed"));
    }
    if value.len() > VALUE_LEN_MAX || value.bytes().any(|byte| byte.is_ascii_control()) {
        return Err(io::Error::other("invalid value for a setting"));
    }
    tree.write(path, value)?;
    match read(tree, path) {
        Some(read_back) if read_back == canonical(path, value) => Ok(()),
        read_back => {
            let read_back = read_back.unwrap_or_else(|| "nothing".to_owned());
            Err(io::Error::other(format!("the kernel accepted the write but reports {read_back}")))
        }
    }
}

/// The usual name of the setting: that of the sysctl, otherwise the file's absolute path.
pub(crate) fn name(path: &str) -> String {
    match path.strip_prefix("proc/sys/") {
        Some(sysctl) => sysctl.replace('/', "."),
        None => format!("/{path}"),
    }
}

/// The command that sets `path` to `value`.
pub(crate) fn command(path: &str, value: &str) -> String {
    match path.strip_prefix("proc/sys/") {
        Some(_) if value.contains(' ') => format!("sysctl -w {}='{value}'", name(path)),
        Some(_) => format!("sysctl -w {}={value}", name(path)),
        None => format!("echo {value} > {}", name(path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_files_are_written() {
        for path in [
            "proc/sys/net/core/somaxconn",
            "sys/class/net/eth0/queues/rx-12/rps_cpus",
            "sys/devices/system/cpu/cpu63/cpufreq/scaling_governor",
        ] {
            assert!(is_writable(path), "{path}");
        }
        for path in [
            "etc/shadow",
            "proc/sys/kernel/core_pattern",
            "proc/sys/net/core/../../kernel/core_pattern",
            "sys/class/net/../queues/rx-0/rps_cpus",
            "sys/class/net/eth0/queues/rx-/rps_cpus",
            "sys/class/net/eth0/../queues/rx-0/rps_cpus",
            "/proc/sys/net/core/somaxconn",
            "proc/sys/net/core/somaxconn/",
            "",
        ] {
            assert!(!is_writable(path), "{path}");
        }
    }

    #[test]
    fn values_are_normalised() {
        let choice = "sys/kernel/mm/transparent_hugepage/enabled";
        let mask = "sys/class/net/a/queues/rx-0/rps_cpus";
        for (path, shown, expected) in [
            (choice, "always [madvise] never", "madvise"),
            (choice, "madvise", "madvise"),
            (mask, "00000000,00000000", "0"),
            (mask, "00000000,00000100", "100"),
            (mask, "3,00000000", "3,00000000"),
            ("proc/sys/net/ipv4/ip_local_port_range", "32768\t60999", "32768 60999"),
        ] {
            assert_eq!(canonical(path, shown), expected);
        }
    }

    #[test]
    fn a_write_fails_unless_it_reads_back() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let path = "proc/sys/vm/swappiness";
        std::fs::create_dir_all(root.path().join("proc/sys/vm")).expect("writable");
        let tree = Tree::new(root.path());
        let missing = write(&tree, path, "1").expect_err("there is no such file");
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);
        // This file accepts everything but never shows it.
        std::os::unix::fs::symlink("/dev/null", root.path().join(path)).expect("a link");
        let error = write(&tree, path, "1").expect_err("nothing is shown").to_string();
        assert!(error.starts_with("the kernel accepted the write but reports"), "{error}");
        let error = write(&tree, path, "1\n2").expect_err("two lines").to_string();
        assert!(error.contains("invalid value"), "{error}");
    }

    #[test]
    fn commands_can_be_pasted() {
        let command = |path| command(path, "1 2");
        assert_eq!(command("proc/sys/vm/swappiness"), "sysctl -w vm.swappiness='1 2'");
        assert_eq!(command("sys/a/b"), "echo 1 2 > /sys/a/b");
    }
}
