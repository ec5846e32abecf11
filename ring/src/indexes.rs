//! The definitions of search indexes. Their words are opaque to this crate.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits::SEARCH_INDEXES_MAX;

/// The error for a name that is taken. Client libraries compare it with Redis's.
pub const INDEX_EXISTS: &str = "Index already exists";

/// The arguments of `FT.CREATE` after the name.
pub type Definition = Vec<Vec<u8>>;

/// All search indexes of a standalone node or a cluster, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexDefinitions(BTreeMap<Vec<u8>, Definition>);

/// A change of the [`IndexDefinitions`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IndexEdit {
    /// `FT.CREATE`, with the name.
    Create(Vec<u8>, Definition),
    /// `FT.DROPINDEX`, with the name.
    Drop(Vec<u8>),
    /// A flush of database 0.
    DropAll,
}

impl IndexDefinitions {
    /// Applies a change. Repeating it has no further effect, so it may be retried.
    ///
    /// # Errors
    /// Returns the message for the client. Nothing has changed in that case.
    pub fn edit(&mut self, edit: IndexEdit) -> Result<(), String> {
        match edit {
            IndexEdit::Create(name, definition) => match self.0.get(&name) {
                Some(existing) if *existing == definition => {}
                Some(_) => return Err(INDEX_EXISTS.to_owned()),
                None if self.0.len() >= SEARCH_INDEXES_MAX => {
                    return Err(format!(
                        "there can be at most {SEARCH_INDEXES_MAX} search indexes: drop one"
                    ));
                }
                None => _ = self.0.insert(name, definition),
            },
            IndexEdit::Drop(name) => _ = self.0.remove(&name),
            IndexEdit::DropAll => self.0.clear(),
        }
        Ok(())
    }

    /// The definition of an index.
    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<&Definition> {
        self.0.get(name)
    }

    /// The names with their definitions, in ascending order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], &Definition)> {
        self.0.iter().map(|(name, definition)| (&name[..], definition))
    }

    /// Whether there is no index.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_one_definition_and_their_number_is_limited() {
        let mut all = IndexDefinitions::default();
        let create = |name: usize, word: u8| IndexEdit::Create(vec![name as u8], vec![vec![word]]);
        (0..SEARCH_INDEXES_MAX).for_each(|name| all.edit(create(name, 1)).unwrap());
        assert_eq!(all.edit(create(0, 1)), Ok(()));
        assert_eq!(all.edit(create(0, 2)).unwrap_err(), INDEX_EXISTS);
        assert!(all.edit(create(SEARCH_INDEXES_MAX, 1)).unwrap_err().contains("at most 64"));
        all.edit(IndexEdit::Drop(vec![0])).unwrap();
        all.edit(create(0, 2)).unwrap();
        assert_eq!(all.get(&[0]), Some(&vec![vec![2]]));
        all.edit(IndexEdit::DropAll).unwrap();
        assert!(all.is_empty());
    }
}
