//! Sets of databases in the cluster state.

use std::fmt;

use serde::{Deserialize, Serialize};

const COUNT: u8 = u16::BITS as u8;

/// A set of database numbers below 16. Its text is a list such as `1,10`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Databases(u16);

impl Databases {
    /// Reads the value of a setting, which its node has validated.
    #[must_use]
    pub fn parse(list: &str) -> Self {
        list.split(',').filter_map(|it| it.parse().ok()).collect()
    }

    /// Whether it has no member.
    #[inline]
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Whether `db` is a member.
    #[inline]
    #[must_use]
    pub fn contains(self, db: u8) -> bool {
        self.0 >> (db % COUNT) & 1 == 1
    }

    /// The union.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The difference.
    #[must_use]
    pub fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Its members in ascending order.
    pub fn iter(self) -> impl Iterator<Item = u8> {
        (0..COUNT).filter(move |db| self.contains(*db))
    }
}

impl FromIterator<u8> for Databases {
    fn from_iter<I: IntoIterator<Item = u8>>(numbers: I) -> Self {
        Self(numbers.into_iter().filter(|db| *db < COUNT).fold(0, |bits, db| bits | 1 << db))
    }
}

impl fmt::Display for Databases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.iter().map(|db| db.to_string()).collect::<Vec<_>>().join(","))
    }
}
