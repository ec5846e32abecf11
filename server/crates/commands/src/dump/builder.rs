//! Builds the DUMP payload of a collection that a client has read in pages.

use velodrome_collections::{Edits, Kind, Row, View};
use velodrome_protocol::resp::parse_f64;

use super::dump_collection;

/// The rows of a list, set, hash or sorted set so far. A repeated member or field replaces the earlier one.
pub struct PayloadBuilder {
    edits: Edits,
    list_len: u64,
}

impl PayloadBuilder {
    /// For a type as TYPE names it. `None` for any other than these four.
    #[must_use]
    pub fn new(type_name: &str) -> Option<Self> {
        let kind = match type_name {
            "list" => Kind::List,
            "set" => Kind::Set,
            "hash" => Kind::Hash,
            "zset" => Kind::Sorted,
            _ => return None,
        };
        Some(Self { edits: Edits::new(kind), list_len: 0 })
    }

    /// Appends an element to a list.
    pub fn element(&mut self, element: &[u8]) {
        self.edits.insert(self.list_len, element);
        self.list_len += 1;
    }

    /// Adds a member to a set.
    pub fn member(&mut self, name: &[u8]) {
        self.edits.put(&Row::named(name));
    }

    /// Adds a member to a sorted set. Returns `None` if the score is invalid.
    pub fn scored_member(&mut self, name: &[u8], score: &[u8]) -> Option<()> {
        let score = parse_f64(score).filter(|it| !it.is_nan())?;
        self.edits.put(&Row::scored(name, score));
        Some(())
    }

    /// Adds a field to a hash, with its expiry time in Unix milliseconds.
    pub fn field(&mut self, name: &[u8], value: &[u8], expires_at_ms: Option<u64>) {
        self.edits.put(&Row::with_expiry(name, value, expires_at_ms.unwrap_or(0)));
    }

    /// The payload, or `None` if there are no rows.
    #[must_use]
    pub fn finish(self) -> Option<Vec<u8>> {
        payload_of_edits(self.edits)
    }
}

/// The payload of the collection that these edits build. `None` if it has no rows.
pub(crate) fn payload_of_edits(edits: Edits) -> Option<Vec<u8>> {
    let (kind, flat) = (edits.kind(), edits.to_flat(0));
    // Each of the three forms is as long as the value.
    drop(edits);
    (!flat.is_empty()).then(|| dump_collection(&View::flat(kind, 0, &flat)))
}
