//! A Bloom filter over the keys of a large MGET, MSET or DEL.
//!
//! Such a command locks nearly all slots for many turns. The filter lets commands on other keys in
//! those slots run meanwhile.

use std::hash::BuildHasher;

use foldhash::quality::FixedState;
use velodrome_collections::steps;
use velodrome_protocol::command::{Command, Keys, Route, Spec, flags};

/// Bits set per key. With one word per key, the false-positive rate is 1 in 20,000.
const BITS_PER_KEY: u32 = 6;

/// A blocked Bloom filter of a command's keys: all bits of a key are in one word.
#[derive(Debug)]
pub struct KeyFilter {
    words: Vec<u64>,
    read_only: bool,
}

impl KeyFilter {
    /// An empty filter for MGET, MSET, DEL, EXISTS or TOUCH, and the keys that must be inserted.
    /// `None` for other commands.
    pub async fn for_command<'a>(command: &Command<'a>) -> Option<(Self, Keys<'a>)> {
        let (keys, read_only) = plain_keys(command)?;
        Some((Self { words: steps::zeroed(keys.len()).await, read_only }, keys))
    }

    /// Adds one of the command's keys.
    #[inline]
    pub fn insert(&mut self, key: &[u8]) {
        let (word, bits) = self.position_of(key);
        self.words[word] |= bits;
    }

    /// Whether `command` may run while the filter's command holds its locks.
    pub fn allows(&self, spec: &Spec, command: &Command<'_>) -> bool {
        let both_read_only = self.read_only && spec.flags.contains(flags::READONLY);
        let is_allowed = |key| both_read_only || !self.may_contain(key);
        match (command.route(), plain_keys(command)) {
            // A script may access undeclared keys.
            _ if matches!(command, Command::Eval { .. }) => false,
            (Route::Key(key), _) => is_allowed(key),
            (_, Some((keys, _))) => keys.iter().all(|(key, _)| is_allowed(key)),
            _ => false,
        }
    }

    fn may_contain(&self, key: &[u8]) -> bool {
        let (word, bits) = self.position_of(key);
        self.words[word] & bits == bits
    }

    /// The Bloom filter word that a key hashes to, and the mask of its bits in that word.
    fn position_of(&self, key: &[u8]) -> (usize, u64) {
        // The hash needs no secret seed: a false positive only delays a command.
        let hash = FixedState::default().hash_one(key);
        let bits = (0..BITS_PER_KEY).fold(0, |bits, at| bits | 1 << (hash >> (6 * at) & 63));
        let word = (u128::from(hash) * self.words.len() as u128) >> u64::BITS;
        (word as usize, bits)
    }
}

/// The keys of a command that treats each key independently, and whether it is read-only.
fn plain_keys<'a>(command: &Command<'a>) -> Option<(Keys<'a>, bool)> {
    match *command {
        Command::MGet { keys } | Command::Exists { keys } | Command::Touch { keys } => {
            Some((keys, true))
        }
        Command::Del { keys } | Command::MSet { pairs: keys } => Some((keys, false)),
        _ => None,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use velodrome_protocol::resp::{Args, Span};

    use super::*;

    /// Calls `read` with these words as the arguments of a request.
    pub(crate) fn with_args<T>(words: &[impl AsRef<[u8]>], read: impl FnOnce(Args<'_>) -> T) -> T {
        let (mut bytes, mut spans) = (Vec::new(), Vec::new());
        for word in words.iter().map(AsRef::as_ref) {
            spans.push(Span::of_request(bytes.len(), word.len()));
            bytes.extend_from_slice(word);
        }
        read(Args::new(&bytes, &spans))
    }

    /// The filter of a DEL of these keys.
    pub(crate) fn filter_of(keys: &[impl AsRef<[u8]>]) -> KeyFilter {
        with_args(keys, |args| {
            let command = Command::Del { keys: Keys::plain(args) };
            let (mut filter, keys) = steps::complete(KeyFilter::for_command(&command)).unwrap();
            keys.iter().for_each(|(key, _)| filter.insert(key));
            filter
        })
    }

    #[test]
    fn has_no_false_negatives_and_few_false_positives() {
        let names: Vec<String> = (0..200_000).map(|number| format!("key:{number}")).collect();
        let (members, others) = names.split_at(10_000);
        let filter = filter_of(members);
        assert!(members.iter().all(|key| filter.may_contain(key.as_bytes())));
        let false_positives =
            others.iter().filter(|key| filter.may_contain(key.as_bytes())).count();
        assert!(false_positives <= others.len() / 10_000, "{false_positives}");
    }
}
