//! The setting `reserve-databases`.

use std::collections::BTreeMap;

use super::settings::{DATABASES_MAX, parse_integer};
use super::{Config, MemoryLimit, size};

/// Reserves and the limit of the kept databases may take this much of the memory together.
const PERCENT_MAX: u64 = 90;
/// A smaller reserve is a percentage or a size without its unit.
const BYTES_MIN: u64 = 1 << 10;

/// The reserve of each database that has one.
pub(crate) type Reserves = BTreeMap<u8, MemoryLimit>;

impl Config {
    /// The reserve of each database, if the node's limit is `memory_bytes`. If that has been lowered too far,
    /// they shrink in proportion.
    pub fn reserve_bytes(&self, memory_bytes: u64) -> [u64; DATABASES_MAX as usize] {
        let (wanted, room) = self.reserves_and_room(memory_bytes);
        std::array::from_fn(|db| {
            let bytes =
                self.reserves.get(&(db as u8)).and_then(|it| it.bytes(memory_bytes)).unwrap_or(0);
            (u128::from(bytes) * room.min(wanted) / wanted.max(1)) as u64
        })
    }

    /// Why the reserves leave too little of this much memory to the other databases, if they do.
    pub fn excessive_reserves(&self, memory_bytes: u64) -> Option<String> {
        let (wanted, room) = self.reserves_and_room(memory_bytes);
        (wanted > room).then(|| {
            let beside = if self.keep_databases.is_empty() { "" } else { " and keep-memory-max" };
            format!(
                "reserve-databases{beside} may take {PERCENT_MAX}% of max-memory, {}, so that other keys have \
                 room: lower them",
                size::show(memory_bytes)
            )
        })
    }

    fn reserves_and_room(&self, memory_bytes: u64) -> (u128, u128) {
        let kept =
            if self.keep_databases.is_empty() { 0 } else { self.kept_bytes_max(memory_bytes) };
        let wanted =
            self.reserves.values().filter_map(|it| it.bytes(memory_bytes)).map(u128::from).sum();
        let allowed = u128::from(memory_bytes) * u128::from(PERCENT_MAX) / 100;
        (wanted, allowed.saturating_sub(kept.into()))
    }
}

/// Parses a list such as `2=25%,3=1gb`.
pub(crate) fn parse(text: &str) -> Result<Reserves, String> {
    let text = text.split('=').map(str::trim).collect::<Vec<_>>().join("=");
    let mut reserves = Reserves::new();
    for word in
        text.split([',', ' ']).filter(|it| !it.is_empty() && !it.eq_ignore_ascii_case("none"))
    {
        let parsed = word.split_once('=').and_then(|(db, size)| {
            Some((parse_integer(db, 0, DATABASES_MAX - 1).ok()?, MemoryLimit::parse(size).ok()?))
        });
        match parsed {
            None | Some((_, MemoryLimit::Auto | MemoryLimit::Bytes(1..BYTES_MIN))) => {
                return Err(format!(
                    "'{word}' is not a reserve: expected DATABASE=SIZE, such as 2=25%,3=1gb"
                ));
            }
            Some((db, _)) if reserves.contains_key(&db) => {
                return Err(format!("database {db} has two reserves"));
            }
            Some((_, MemoryLimit::Bytes(0))) => {}
            Some((db, size)) => _ = reserves.insert(db, size),
        }
    }
    Ok(reserves)
}

pub(crate) fn show(reserves: Reserves) -> String {
    reserves.iter().map(|(db, size)| format!("{db}={}", size.show())).collect::<Vec<_>>().join(",")
}

/// A reserve's database must exist, and must not be kept.
pub(crate) fn invalid_databases(config: &Config) -> Option<String> {
    config.reserves.keys().find_map(|db| match *db < config.databases {
        false => Some(format!("reserve-databases: there is no database {db}: raise databases")),
        true => config.keep_databases.contains(*db).then(|| {
            format!("reserve-databases: database {db} is kept, so it is never evicted: remove it from one setting")
        }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kept::parse_databases;

    #[test]
    fn reserves_round_trip_or_are_refused() {
        for (text, shown) in [("3=1GB, 2 = 25%", "2=25%,3=1gb"), ("None", ""), ("1=0", "")] {
            assert_eq!(show(parse(text).unwrap()), shown);
        }
        for text in ["2", "2=25", "16=1%", "2=auto", "2=1%,2=2%", "=1gb"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn reserves_leave_room() {
        let config = Config { reserves: parse("2=30%,3=60mb").unwrap(), ..Config::default() };
        assert_eq!(config.excessive_reserves(100 << 20), None);
        assert_eq!(config.reserve_bytes(100 << 20)[1..4], [0, 30 << 20, 60 << 20]);
        assert_eq!(config.reserve_bytes(50 << 20)[1..4], [0, 9 << 20, 36 << 20]);
        let config = Config { keep_databases: parse_databases("1").unwrap(), ..config };
        assert!(config.excessive_reserves(100 << 20).unwrap().contains("keep-memory-max"));
    }
}
