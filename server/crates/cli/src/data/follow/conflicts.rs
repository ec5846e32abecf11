//! The keys that both the source and another client of the node have written.

use std::collections::HashSet;

use super::source::Key;
use crate::Failure;
use crate::data::keyspace::{Fingerprint, Fingerprinter, shown_key};
use crate::table::number;

/// So many are named as they are found, and so many again in the result.
const LOGGED_MAX: usize = 1_000;
const EXAMPLES_MAX: usize = 10;

#[derive(Default)]
pub(super) struct Conflicts {
    fingerprinter: Fingerprinter,
    keys: HashSet<(u64, Fingerprint)>,
    examples: Vec<String>,
}

impl Conflicts {
    pub(super) fn record(&mut self, (database, name): &Key) {
        if !self.keys.insert((*database, self.fingerprinter.of(name))) {
            return;
        }
        if self.keys.len() <= LOGGED_MAX {
            let key = shown_key(*database, name);
            eprintln!(
                "Conflict: {key} is not copied, because another client has written it on the node."
            );
            if self.examples.len() < EXAMPLES_MAX {
                self.examples.push(key);
            }
        }
    }

    /// Adds those of a follower that has other keys.
    pub(super) fn merge(&mut self, other: Self) {
        self.keys.extend(other.keys);
        self.examples.extend(other.examples);
        self.examples.truncate(EXAMPLES_MAX);
    }

    /// Fails if there has been any.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let keys = match self.keys.len() {
            0 => return Ok(()),
            1 => "1 key".into(),
            count => format!("{} keys", number(count as u64)),
        };
        let more = if self.keys.len() > self.examples.len() { ", …" } else { "" };
        Err(format!(
            "the node lacks the source's writes to {keys} that another client has written there: {}{more}\n\
             It has every other write. If that client was an earlier import, empty the node and run this command \
             again. Otherwise both sides have their own value, and only your application can merge them",
            self.examples.join(", ")
        )
        .into())
    }
}
