//! The settings of kept databases: `keep-databases` and `keep-memory-max`.

use velodrome_engine::{DatabaseSet, Policy};

use super::settings::{DATABASES_MAX, parse_integer};
use super::{Config, MemoryLimit, size};

/// The default of `keep-memory-max`.
pub(crate) const LIMIT_DEFAULT: MemoryLimit = MemoryLimit::Percent(50);
/// A node does not start with a lower limit: it is a percentage or a size without its unit.
const LIMIT_BYTES_MIN: u64 = 1 << 10;

impl Config {
    /// The memory limit of the kept databases, if the node's is `memory_bytes`.
    pub fn kept_bytes_max(&self, memory_bytes: u64) -> u64 {
        self.keep_memory.bytes(memory_bytes).map_or(memory_bytes, |bytes| bytes.min(memory_bytes))
    }

    /// The eviction policy that applies to a database.
    pub fn eviction_in(&self, db: u8) -> Policy {
        if self.keep_databases.contains(db) { Policy::NoEviction } else { self.eviction }
    }
}

/// Parses database numbers and ranges of them, such as `1,4-6`.
pub fn parse_databases(text: &str) -> Result<DatabaseSet, String> {
    if text.trim().eq_ignore_ascii_case("none") {
        return Ok(DatabaseSet::NONE);
    }
    let last = DATABASES_MAX - 1;
    let range_of = |word: &str| {
        let (from, to) = word.split_once('-').unwrap_or((word, word));
        let from = parse_integer(from, 0, last).ok()?;
        Some(from..=parse_integer(to, from, last).ok()?)
    };
    let ranges = text.split([',', ' ']).filter(|word| !word.is_empty()).map(|word| {
        range_of(word).ok_or_else(|| {
            format!("'{word}' is not a database: expected numbers from 0 to {last}, such as 1,2")
        })
    });
    Ok(ranges.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect())
}

/// The inverse of [`parse_databases`].
pub fn show_databases(databases: DatabaseSet) -> String {
    databases.iter().map(|db| db.to_string()).collect::<Vec<_>>().join(",")
}

pub(crate) fn parse_limit(text: &str) -> Result<MemoryLimit, String> {
    match MemoryLimit::parse(text)? {
        MemoryLimit::Auto => Ok(LIMIT_DEFAULT),
        MemoryLimit::Bytes(0) => {
            Err("0 would refuse every write to a kept database: for no limit, set 100%".into())
        }
        limit => Ok(limit),
    }
}

/// The kept databases must exist, and must leave one for the cache.
pub(crate) fn invalid_databases(config: &Config) -> Option<String> {
    let (kept, count) = (config.keep_databases, config.databases);
    let full =
        "keep-databases: no database is left to evict from: set eviction to noeviction instead";
    missing_database("keep-databases", kept, count)
        .or_else(|| (0..count).all(|db| kept.contains(db)).then(|| full.into()))
}

/// The databases that a setting lists must be among the first `count`.
pub(crate) fn missing_database(setting: &str, listed: DatabaseSet, count: u8) -> Option<String> {
    let db = listed.iter().find(|db| *db >= count)?;
    Some(format!(
        "{setting}: there is no database {db}: name one below {count}, or raise databases"
    ))
}

/// The limit of the kept databases is a part of the node's.
pub(crate) fn limit_above_max_memory(config: &Config) -> Option<String> {
    let (MemoryLimit::Bytes(kept), MemoryLimit::Bytes(all @ 1..)) =
        (config.keep_memory, config.max_memory)
    else {
        return None;
    };
    (kept > all).then(|| {
        let (kept, all) = (size::show(kept), size::show(all));
        format!("keep-memory-max: {kept} is more than max-memory, {all}: lower it, or set 100%")
    })
}

/// `--keep-memory-max 30` is a mistake. CONFIG SET accepts it, as tests provoke OOM errors that way.
pub(crate) fn limit_without_unit(config: &Config) -> Option<String> {
    let MemoryLimit::Bytes(bytes @ ..LIMIT_BYTES_MIN) = config.keep_memory else { return None };
    (!config.keep_databases.is_empty()).then(|| {
        format!("keep-memory-max: {bytes} bytes are too few: add a unit, as in 30% or 512mb")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{redis_names, rules};

    #[test]
    fn lists_of_databases_round_trip() {
        for (text, shown) in [("2, 1", "1,2"), ("0 15", "0,15"), ("1-3,3", "1,2,3"), ("None", "")] {
            let databases = parse_databases(text).unwrap();
            assert_eq!(show_databases(databases), shown);
            assert_eq!(parse_databases(shown), Ok(databases));
        }
        for text in ["16", "-1", "3-1", "jobs", "1;2"] {
            assert!(parse_databases(text).unwrap_err().ends_with("such as 1,2"), "{text}");
        }
    }

    #[test]
    fn bad_settings_are_refused_with_the_cure() {
        let keep_databases = parse_databases("1").unwrap();
        let max_memory = MemoryLimit::Bytes(64 << 20);
        let config = Config { keep_databases, max_memory, databases: 4, ..Config::default() };
        for (name, value, cure) in [
            ("keep-databases", "1,jobs", "such as 1,2"),
            ("keep-databases", "4", "raise databases"),
            ("keep-databases", "0-3", "noeviction instead"),
            ("keep-memory-max", "0", "set 100%"),
            ("keep-memory-max", "1gb", "set 100%"),
            ("keep-memory-max", "101%", "1% to 100%"),
        ] {
            let error = redis_names::set(&mut config.clone(), &[(name, value)]).unwrap_err();
            assert!(error.ends_with(cure), "{error}");
        }
        let bare = Config { keep_memory: MemoryLimit::Bytes(30), ..config };
        assert!(rules::violations(&bare).concat().contains("add a unit"));
    }
}
