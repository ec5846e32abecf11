//! The server programs that are compared, and the settings that each is tried with.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use clap::ValueEnum;

use crate::server::Kind;

/// Redis and Valkey execute commands on one thread, which fewer I/O threads than this saturate.
const IO_THREADS_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Program {
    pub(super) kind: Kind,
    pub(super) path: PathBuf,
    extra_flags: Vec<String>,
}

/// How a program uses its cores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Setting {
    ThreadPerCore,
    /// The value of `io-threads`, which includes the main thread.
    IoThreads(usize),
}

impl Program {
    pub(super) fn velodrome(path: &Path, flags: &[String]) -> Program {
        Program { kind: Kind::Velodrome, path: path.to_owned(), extra_flags: flags.to_vec() }
    }

    fn peer(kind: Kind, path: Option<&str>) -> Program {
        Program { kind, path: path.unwrap_or(kind.program()).into(), extra_flags: Vec::new() }
    }

    /// Parses `valkey` or `valkey=/opt/bin/valkey-server`.
    pub(super) fn parse_peer(text: &str) -> Result<Program, String> {
        let (name, path) = text.split_once('=').map_or((text, None), |(a, b)| (a, Some(b)));
        let kind = Kind::from_str(name, true).map_err(|_| {
            let names: Vec<String> = Kind::value_variants().iter().map(|it| it.name()).collect();
            format!("`{name}` is not one of {}", names.join(", "))
        })?;
        Ok(Program::peer(kind, path))
    }

    /// The peers that are in `PATH`.
    pub(super) fn installed() -> Vec<Program> {
        let kinds = Kind::value_variants().iter().filter(|kind| kind.is_installed());
        kinds.map(|kind| Program::peer(*kind, None)).collect()
    }

    /// The first line that `--version` prints.
    pub(super) fn version(&self) -> Result<String> {
        let flag = if self.kind == Kind::Velodrome { "--velodrome" } else { "--peers" };
        let output = Command::new(&self.path).arg("--version").output();
        let output =
            output.with_context(|| format!("cannot run {}; see {flag}", self.path.display()))?;
        Ok(String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or_default().to_owned())
    }

    /// The settings to try on this many cores. I/O threads help some workloads and slow down
    /// others, so the best number has to be measured.
    pub(super) fn settings(&self, cores: usize) -> Vec<Setting> {
        if !matches!(self.kind, Kind::Redis | Kind::Valkey) {
            return vec![Setting::ThreadPerCore];
        }
        let max = cores.min(IO_THREADS_MAX);
        BTreeSet::from([1, max.div_ceil(2), max]).into_iter().map(Setting::IoThreads).collect()
    }

    /// The flags to add to those that every benchmark starts this program with.
    pub(super) fn flags(&self, setting: Setting) -> Vec<String> {
        let mut flags = self.extra_flags.clone();
        if let Setting::IoThreads(count) = setting {
            // Before version 8, I/O threads only write by default. Later versions ignore the flag.
            let words = ["--io-threads", &count.to_string(), "--io-threads-do-reads", "yes"];
            flags.extend(words.map(str::to_owned));
        }
        flags
    }
}

impl Setting {
    /// The name of a server with this setting, such as `valkey io-threads 4`.
    pub(super) fn label(self, kind: Kind) -> String {
        match self {
            Setting::ThreadPerCore => kind.name(),
            Setting::IoThreads(count) => format!("{} io-threads {count}", kind.name()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_a_name_with_an_optional_path() {
        let parse = |text| Program::parse_peer(text).map(|it| (it.kind, it.path));
        assert_eq!(parse("valkey"), Ok((Kind::Valkey, "valkey-server".into())));
        assert_eq!(parse("pogocache=/a=b/p"), Ok((Kind::Pogocache, "/a=b/p".into())));
        assert!(parse("velodrome").unwrap_err().contains("not one of redis, valkey"));
    }

    #[test]
    fn only_redis_and_valkey_have_several_settings() {
        let settings = |kind, cores| Program::peer(kind, None).settings(cores);
        assert_eq!(settings(Kind::Redis, 1), [Setting::IoThreads(1)]);
        assert_eq!(settings(Kind::Redis, 2), [1, 2].map(Setting::IoThreads));
        assert_eq!(settings(Kind::Valkey, 64), [1, 8, 16].map(Setting::IoThreads));
        assert_eq!(settings(Kind::Memcached, 64), [Setting::ThreadPerCore]);
    }
}
