//! Named texts, of which many versions are alive at once.
//!
//! Every change of the cluster state, and every reader of a node's functions, takes a copy. So the
//! entries are spread over buckets, and a copy shares those that have not changed.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

const BUCKET_COUNT: usize = 256;

type Bucket = BTreeMap<String, Arc<[u8]>>;

/// A map from names to texts. It is encoded like a `BTreeMap<String, Vec<u8>>`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Texts {
    len_bytes: usize,
    /// Only those with entries.
    buckets: Arc<BTreeMap<u8, Arc<Bucket>>>,
}

impl Texts {
    /// The total length of the names and the texts.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.len_bytes
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.buckets.is_empty()
    }

    /// The text of this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.buckets.get(&bucket_of(name))?.get(name).map(|text| &text[..])
    }

    /// All entries, sorted by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&String, &[u8])> {
        let entries = self.buckets.values().flat_map(|bucket| bucket.iter());
        entries.map(|(name, text)| (name, &text[..])).collect::<BTreeMap<_, _>>().into_iter()
    }

    /// The entries that `other` lacks, or has with another text.
    pub fn difference<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = (&'a String, &'a [u8])> {
        let is_changed = |(at, bucket): &(&u8, &Arc<Bucket>)| other.buckets.get(at) != Some(bucket);
        let entries = self.buckets.iter().filter(is_changed).flat_map(|(_, bucket)| bucket.iter());
        entries.map(|(name, text)| (name, &text[..])).filter(|it| other.get(it.0) != Some(it.1))
    }

    pub(crate) fn insert(&mut self, name: String, text: &[u8]) {
        self.remove(&name);
        self.len_bytes += name.len() + text.len();
        let bucket = Arc::make_mut(&mut self.buckets).entry(bucket_of(&name)).or_default();
        Arc::make_mut(bucket).insert(name, text.into());
    }

    /// Returns whether there was such an entry.
    pub(crate) fn remove(&mut self, name: &str) -> bool {
        let Some(text) = self.get(name) else { return false };
        self.len_bytes -= name.len() + text.len();
        let (at, buckets) = (bucket_of(name), Arc::make_mut(&mut self.buckets));
        let bucket = Arc::make_mut(buckets.get_mut(&at).expect("it has the entry"));
        bucket.remove(name);
        if bucket.is_empty() {
            buckets.remove(&at);
        }
        true
    }
}

fn bucket_of(name: &str) -> u8 {
    let hash =
        name.bytes().fold(0_usize, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
    (hash % BUCKET_COUNT) as u8
}

impl FromIterator<(String, Vec<u8>)> for Texts {
    fn from_iter<I: IntoIterator<Item = (String, Vec<u8>)>>(entries: I) -> Self {
        let mut texts = Self::default();
        entries.into_iter().for_each(|(name, text)| texts.insert(name, &text));
        texts
    }
}

impl fmt::Debug for Texts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Serialize for Texts {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de> Deserialize<'de> for Texts {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::<String, Vec<u8>>::deserialize(deserializer).map(Self::from_iter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_shares_all_but_the_changed_buckets() {
        let before: Texts = (0..5000).map(|at| (format!("lib{at}"), vec![1])).collect();
        let mut after = before.clone();
        after.insert("lib7".into(), &[2, 3]);
        assert!(after.remove("lib8") && !after.remove("lib8"));
        assert_eq!(after.len_bytes(), before.len_bytes() + 1 - 5);
        let names = |one: &Texts, other: &Texts| {
            one.difference(other).map(|it| it.0.clone()).collect::<Vec<_>>()
        };
        assert_eq!(names(&after, &before), ["lib7"]);
        assert_eq!(names(&before, &after), ["lib7", "lib8"]);
        let copied = after.buckets.values().filter(|it| Arc::strong_count(it) == 1);
        assert_eq!(copied.count(), 2);
    }
}
