//! The settings that belong to the cluster state. Apart from those named here, their names and values
//! are opaque to this crate.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The databases that are never evicted, as numbers that are separated by commas.
pub const KEEP_DATABASES: &str = "keep-databases";
/// The databases whose keys share a slot, in the same form.
pub const COLOCATE_DATABASES: &str = "colocate-databases";
/// The replication factor, once it has been changed.
pub(crate) const REPLICAS: &str = "replicas";
/// `yes`, `no` or `auto`; see `crate::unclean`.
pub const UNCLEAN_FAILOVER: &str = "unclean-failover";

/// Values as text, by the name of their setting.
pub type Values = BTreeMap<String, String>;

/// The cluster's settings. For any other, each node has its own value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings(BTreeMap<String, Entry>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    value: String,
    /// The cluster revision that set it. Setting the same value again is a change, because a node
    /// may have been given another one meanwhile.
    revision: u64,
}

/// A change to the [`Settings`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettingsEdit {
    /// Sets these values.
    Set(Values),
    /// Sets those of these values that the cluster has none for.
    SetIfAbsent(Values),
    /// Leaves a setting to the nodes' flags again.
    Unset(String),
}

impl Settings {
    /// Applies an edit that was committed as this cluster revision.
    pub fn edit(&mut self, edit: SettingsEdit, revision: u64) {
        let entry = |(name, value)| (name, Entry { value, revision });
        match edit {
            SettingsEdit::Set(values) => self.0.extend(values.into_iter().map(entry)),
            SettingsEdit::SetIfAbsent(values) => {
                for (name, entry) in values.into_iter().map(entry) {
                    self.0.entry(name).or_insert(entry);
                }
            }
            SettingsEdit::Unset(name) => _ = self.0.remove(&name),
        }
    }

    /// The value of a setting.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|entry| entry.value.as_str())
    }

    /// The cluster revision that set a setting; 0 if it has no value.
    pub(crate) fn revision_of(&self, name: &str) -> u64 {
        self.0.get(name).map_or(0, |entry| entry.revision)
    }

    /// All values.
    #[must_use]
    pub fn values(&self) -> Values {
        self.0.iter().map(|(name, entry)| (name.clone(), entry.value.clone())).collect()
    }

    /// The settings that were set since `before`, with their values, and those that were unset.
    pub fn changes_since<'a>(
        &'a self,
        before: &'a Settings,
    ) -> impl Iterator<Item = (&'a str, Option<&'a str>)> {
        let set = self.0.iter().filter(|(name, entry)| before.0.get(*name) != Some(*entry));
        let unset = before.0.keys().filter(|name| !self.0.contains_key(*name));
        let set = set.map(|(name, entry)| (name.as_str(), Some(entry.value.as_str())));
        set.chain(unset.map(|name| (name.as_str(), None)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_edit_is_reported_as_a_change() {
        let values = |name: &str, value: &str| Values::from([(name.into(), value.into())]);
        let mut settings = Settings::default();
        let edits = [
            (SettingsEdit::Set(values("a", "1")), Some(("a", Some("1")))),
            (SettingsEdit::Set(values("a", "1")), Some(("a", Some("1")))),
            (SettingsEdit::SetIfAbsent(values("a", "2")), None),
            (SettingsEdit::SetIfAbsent(values("b", "2")), Some(("b", Some("2")))),
            (SettingsEdit::Unset("a".into()), Some(("a", None))),
            (SettingsEdit::Unset("a".into()), None),
        ];
        for (revision, (edit, expected)) in (1..).zip(edits) {
            let before = settings.clone();
            settings.edit(edit, revision);
            assert!(settings.changes_since(&before).eq(expected), "revision {revision}");
        }
        assert_eq!(settings.values(), values("b", "2"));
    }
}
