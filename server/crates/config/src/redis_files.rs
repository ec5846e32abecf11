//! The data files that a Redis server has left in the data directory.

use std::path::{Path, PathBuf};

/// Their names, which only a redis.conf can change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisFiles {
    snapshot: String,
    aof_directory: String,
    aof: String,
}

impl Default for RedisFiles {
    fn default() -> Self {
        Self {
            snapshot: "dump.rdb".into(),
            aof_directory: "appendonlydir".into(),
            aof: "appendonly.aof".into(),
        }
    }
}

impl RedisFiles {
    /// The directives that set these names.
    pub(crate) const DIRECTIVES: [&str; 3] = ["dbfilename", "appenddirname", "appendfilename"];

    /// The name that this directive sets, if any.
    pub(crate) fn by_directive(&mut self, directive: &str) -> Option<&mut String> {
        match directive {
            "dbfilename" => Some(&mut self.snapshot),
            "appenddirname" => Some(&mut self.aof_directory),
            "appendfilename" => Some(&mut self.aof),
            _ => None,
        }
    }

    /// The paths that can have data, in the order in which Redis tries them. A multi-part append-only file with
    /// another name is given by its directory.
    pub fn candidates(&self, directory: &Path, appendonly: bool) -> [PathBuf; 3] {
        let parts = directory.join(&self.aof_directory);
        let manifest = parts.join(format!("{}.manifest", self.aof));
        let multi_part = if manifest.exists() { manifest } else { parts };
        let mut paths = [multi_part, directory.join(&self.aof), directory.join(&self.snapshot)];
        paths.rotate_right(usize::from(!appendonly));
        paths
    }
}
