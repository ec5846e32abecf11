//! Verifies encodings against those of the previous release. Each line of a `released.txt` has a
//! type, the bytes of a value, and the value's `Debug` output or a prefix of it. Add a line for
//! each new variant, and remove that of a retired one. A line never changes: list a renamed type,
//! variant or field in `RENAMED` instead.

use std::any::type_name;

use serde::{Deserialize, Serialize};

/// Current identifiers, and their names in `released.txt`. Postcard encodes no names.
const RENAMED: &[(&str, &str)] = &[
    ("TransactionBatch", "Batch"),
    ("BatchOp", "Piece"),
    ("ops", "pieces"),
    ("kind", "deed"),
    ("unused", "shares"),
    ("RequestRun", "Requests"),
    ("Replies", "Answers"),
    ("SingleReply", "Answer"),
    ("TransactionPart", "Part"),
    ("reply_index", "place"),
    ("reports_cost", "curious"),
    ("unused_flag", "keep"),
    ("Replication", "Copies"),
    ("MemoryShortage", "Short"),
    ("Publication", "Message"),
    ("Invalidate", "Stale"),
    ("StopTracking", "Unread"),
    ("LeaseRequest", "LeaseWanted"),
    ("LeaseGrant", "LeaseGiven"),
    ("requested_ms", "asked_ms"),
    ("table_index", "place"),
    ("ZeroCopyValue", "Tail"),
    ("ItemTransfer", "Carried"),
    ("expires_at_ms", "deadline_ms"),
    ("ToLeader", "Lead"),
    ("command", "order"),
    ("forwarded", "passed_on"),
    ("requester", "asker"),
    ("knows_requester", "knows_asker"),
    ("RaftMembership", "Membership"),
    ("GossipId", "Known"),
    ("SharedBytes", "Shared"),
    ("BlockRequest", "Wanted"),
    ("generation", "life"),
    ("EditPrograms", "Teach"),
    ("LoadScript", "Keep"),
    ("FlushScripts", "Forget"),
];

/// Checks the lines that start with `name`, and returns their number. `describe` formats a decoded
/// value.
pub(crate) fn check<T: Serialize + for<'a> Deserialize<'a>>(
    released: &str,
    name: &str,
    describe: impl Fn(&T) -> String,
) -> usize {
    let lines = released.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let check = |line: &str| {
        let (digits, expected) = line.split_once(' ').expect("hex bytes and a description");
        let digit = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).expect("a byte");
        let bytes: Vec<u8> = (0..digits.len()).step_by(2).map(digit).collect();
        let (value, rest) = postcard::take_from_bytes::<T>(&bytes)
            .unwrap_or_else(|error| panic!("{} cannot read {line}: {error}", type_name::<T>()));
        let found = with_released_names(&describe(&value));
        assert!(found.starts_with(expected), "{digits} was {expected} and is {found}");
        assert_eq!((postcard::to_vec(&value), rest), (Ok(bytes.clone()), &[][..]), "{line}");
    };
    lines.map(check).count()
}

/// Replaces each renamed identifier in `text` by its name in `released.txt`.
fn with_released_names(text: &str) -> String {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    let mut out = String::new();
    for token in text.split_inclusive(is_separator) {
        let word = token.trim_end_matches(is_separator);
        let renamed = RENAMED.iter().find(|(current, _)| *current == word);
        out.push_str(renamed.map_or(word, |(_, released)| released));
        out.push_str(&token[word.len()..]);
    }
    out
}
