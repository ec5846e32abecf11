//! Checks of `redis.conf`.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use velodrome_config::Config;

/// Any input must either load or fail with a message. It may include itself and `other.conf`.
/// Returns whether it loaded.
pub fn check(input: &[u8]) -> bool {
    let text = format!("daemonize no\n{}", String::from_utf8_lossy(input));
    let read_file = |path: &Path| match path.to_str() {
        Some("redis.conf") => Ok(text.clone()),
        Some("other.conf") => Ok("maxclients 100".into()),
        _ => Err(ErrorKind::NotFound.into()),
    };
    let args = ["velodrome", "redis.conf"].map(Into::into);
    match Config::load(args, BTreeMap::new(), &read_file) {
        Ok(loaded) => {
            assert!(loaded.table().contains("max-memory"));
            true
        }
        Err(error) => {
            assert!(!error.to_string().is_empty());
            false
        }
    }
}
