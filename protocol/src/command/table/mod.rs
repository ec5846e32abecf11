//! The command table, with one file per group: syntax, decoders, and the documentation that COMMAND
//! returns. Lookup uses a hash table built at compile time:
//!
//! ```text
//! encoded name ─► BUCKETS[1024] ─► COMMANDS[row]     linear probing, EMPTY_NAME ends the search
//! ```

pub(super) mod acl;
pub(super) mod bits;
pub(super) mod client;
pub(super) mod cluster;
pub(super) mod connection;
pub(super) mod fields;
pub(super) mod functions;
pub(super) mod geo;
pub(super) mod hashes;
pub(super) mod introspection;
pub(super) mod keyspace;
pub(super) mod lists;
pub(super) mod memcached;
pub(super) mod merges;
pub(super) mod pubsub;
pub(super) mod scripts;
pub(super) mod sentinel;
pub(super) mod server;
pub(super) mod sets;
pub(super) mod sort;
pub(super) mod sorted;
pub(super) mod streams;
pub(super) mod strings;
pub(super) mod unique;

use super::name::{self, NO_NAME};
use super::{Refused, Spec};
use crate::resp::Args;

/// For each documentation group: its name, its default ACL categories and its commands.
const GROUPS: &[(&str, &[&str], &[Spec])] = &[
    ("string", &["string"], strings::ROWS),
    ("bitmap", &["bitmap"], bits::ROWS),
    ("hash", &["hash"], hashes::ROWS),
    ("hash", &["hash"], fields::ROWS),
    ("list", &["list"], lists::ROWS),
    ("set", &["set"], sets::ROWS),
    ("set", &["set"], merges::SETS),
    ("sorted-set", &["sortedset"], sorted::ROWS),
    ("sorted-set", &["sortedset"], merges::SORTED),
    ("stream", &["stream"], streams::ROWS),
    ("hyperloglog", &["hyperloglog"], unique::ROWS),
    ("geo", &["geo"], geo::ROWS),
    ("generic", &["keyspace"], keyspace::ROWS),
    ("generic", &["keyspace"], sort::ROWS),
    ("transactions", &["transaction"], keyspace::TRANSACTIONS),
    ("connection", &["connection"], connection::ROWS),
    ("server", &[], server::ROWS),
    ("cluster", &[], cluster::ROWS),
    ("scripting", &["scripting"], scripts::ROWS),
    ("memcached", &["memcached"], memcached::ROWS),
    ("pubsub", &[], pubsub::ROWS),
    ("sentinel", &[], sentinel::ROWS),
];

const ROW_COUNT: usize = count(false);
const SUBCOMMAND_COUNT: usize = count(true);

/// The number of commands and subcommands: one more than the largest [`Spec::id`].
pub const SPEC_COUNT: usize = ROW_COUNT + SUBCOMMAND_COUNT;

/// Counts either the top-level commands or the subcommands.
const fn count(subcommands: bool) -> usize {
    let (mut count, mut group) = (0, 0);
    while group < GROUPS.len() {
        let (rows, mut row) = (GROUPS[group].2, 0);
        while row < rows.len() {
            count += if subcommands { rows[row].subcommands.len() } else { 1 };
            row += 1;
        }
        group += 1;
    }
    count
}

/// All commands and all subcommands, with their IDs and groups assigned.
static ALL: ([Spec; ROW_COUNT], [Spec; SUBCOMMAND_COUNT]) = {
    let any = GROUPS[0].2[0];
    let (mut rows, mut subcommands) = ([any; ROW_COUNT], [any; SUBCOMMAND_COUNT]);
    let (mut at, mut sub_at, mut group) = (0, 0, 0);
    while group < GROUPS.len() {
        let (name, categories, specs) = GROUPS[group];
        let mut row = 0;
        while row < specs.len() {
            rows[at] = specs[row].numbered(at, name, categories);
            let mut sub = 0;
            while sub < specs[row].subcommands.len() {
                let spec = specs[row].subcommands[sub];
                subcommands[sub_at] = spec.numbered(ROW_COUNT + sub_at, name, categories);
                (sub, sub_at) = (sub + 1, sub_at + 1);
            }
            (row, at) = (row + 1, at + 1);
        }
        group += 1;
    }
    (rows, subcommands)
};

/// The commands, with `subcommands` pointing at the entries in `ALL`, which have IDs.
static TABLE: [Spec; ROW_COUNT] = {
    let (mut rows, mut row) = (ALL.0, 0);
    let mut left: &'static [Spec] = &ALL.1;
    while row < ROW_COUNT {
        (rows[row].subcommands, left) = left.split_at(rows[row].subcommands.len());
        row += 1;
    }
    rows
};

/// All top-level commands. Subcommands are nested in their containers.
pub static COMMANDS: &[Spec] = &TABLE;

const SLOT_COUNT: usize = 1024;
const _: () = assert!(ROW_COUNT * 2 < SLOT_COUNT);

/// A bucket of the lookup table. `EMPTY_NAME` marks an empty one.
#[derive(Clone, Copy)]
struct Slot {
    word: u64,
    spec: &'static Spec,
}

static SLOTS: [Slot; SLOT_COUNT] = {
    let mut slots = [Slot { word: NO_NAME, spec: &TABLE[0] }; SLOT_COUNT];
    let mut row = 0;
    while row < ROW_COUNT {
        let word = name::word(TABLE[row].name.as_bytes());
        assert!(name::is_lower_case(TABLE[row].name) && word != NO_NAME);
        let mut slot = place(word);
        while slots[slot].word != NO_NAME {
            slot = (slot + 1) % SLOT_COUNT;
        }
        slots[slot] = Slot { word, spec: &TABLE[row] };
        row += 1;
    }
    slots
};

/// Chosen by search so that the most common commands need a single probe. Affects only speed.
const MULTIPLIER: u64 = 0x5c92_133c_e896_d5c7;

/// The first bucket to probe for an encoded name.
#[inline]
const fn place(word: u64) -> usize {
    (word.wrapping_mul(MULTIPLIER) >> (64 - SLOT_COUNT.ilog2())) as usize
}

/// Looks up a command by name, ignoring case.
#[inline]
#[must_use]
pub fn find(name: &[u8]) -> Option<&'static Spec> {
    let word = name::word(name);
    let mut slot = place(word);
    loop {
        let Slot { word: found, spec } = SLOTS[slot];
        if found == NO_NAME {
            return None;
        }
        if found == word && name::is_same(spec.name, name) {
            return Some(spec);
        }
        slot = (slot + 1) % SLOT_COUNT;
    }
}

/// Looks up a command or subcommand by its full name, such as `client|kill`.
#[must_use]
pub fn find_full(full_name: &[u8]) -> Option<&'static Spec> {
    match full_name.iter().position(|byte| *byte == b'|') {
        None => find(full_name),
        Some(at) => find(&full_name[..at])?.subcommand(&full_name[at + 1..]),
    }
}

impl Spec {
    /// Looks up the entry for the request `args` and checks its arity.
    ///
    /// # Errors
    /// The error to send to the client.
    ///
    /// # Panics
    /// If `args` is empty, which the parsers rule out.
    #[inline]
    pub fn of(args: Args<'_>) -> Result<&'static Self, Refused> {
        Self::of_sound(args).ok_or_else(|| Self::refused(args))
    }

    /// Like [`Spec::of`], but returns `None` instead of building an error.
    ///
    /// # Panics
    /// If `args` is empty, which the parsers rule out.
    #[inline]
    #[must_use]
    pub fn of_sound(args: Args<'_>) -> Option<&'static Self> {
        Self::named(args).filter(|spec| spec.takes(args.len()))
    }

    /// Looks up the entry for the request `args` without checking its arity.
    ///
    /// # Panics
    /// If `args` is empty, which the parsers rule out.
    #[inline]
    #[must_use]
    pub fn named(args: Args<'_>) -> Option<&'static Self> {
        let spec = find(args.get(0))?;
        if spec.subcommands.is_empty() {
            return Some(spec);
        }
        args.try_get(1).map_or(Some(spec), |word| spec.subcommand(word))
    }

    /// The error for a request with an unknown name or the wrong arity.
    #[cold]
    fn refused(args: Args<'_>) -> Refused {
        match (Self::named(args), find(args.get(0))) {
            (Some(spec), _) => Refused::WrongArity { command: spec.full_name },
            (None, Some(container)) => Refused::unknown_subcommand(container.name, args.get(1)),
            (None, None) => Refused::unknown_command(args),
        }
    }

    /// Looks up a subcommand by name, ignoring case.
    #[must_use]
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Self> {
        self.subcommands.iter().find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_is_found_in_any_case() {
        for (row, spec) in COMMANDS.iter().enumerate() {
            assert_eq!(spec.name, spec.name.to_ascii_lowercase());
            for name in [spec.name.to_string(), spec.name.to_ascii_uppercase()] {
                let found = find(name.as_bytes()).expect("the name is in the table");
                assert!(std::ptr::eq(found, &COMMANDS[row]), "{name} is a duplicate");
            }
        }
        for name in ["", "g", "gett", "ge", "unknown", "set\0", "\u{7}et"] {
            assert!(find(name.as_bytes()).is_none(), "{name:?}");
        }
    }

    #[test]
    fn probe_sequences_are_short() {
        let probes = |name: &str| {
            let mut slot = place(name::word(name.as_bytes()));
            let mut probes = 1;
            while SLOTS[slot].spec.name != name {
                slot = (slot + 1) % SLOT_COUNT;
                probes += 1;
            }
            probes
        };
        for name in
            ["get", "set", "incr", "mset", "mget", "del", "ping", "expire", "mcget", "mcset"]
        {
            assert_eq!(probes(name), 1, "{name}");
        }
        let longest = COMMANDS.iter().map(|spec| probes(spec.name)).max();
        assert!(longest <= Some(4), "{longest:?}");
    }

    #[test]
    fn ids_are_dense() {
        let all = COMMANDS.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
        let mut ids: Vec<_> = all.map(|spec| usize::from(spec.id)).collect();
        ids.sort_unstable();
        assert_eq!(ids, (0..SPEC_COUNT).collect::<Vec<_>>());
    }

    #[test]
    fn full_names() {
        assert_eq!(find_full(b"CLIENT|Kill").map(|spec| spec.full_name), Some("client|kill"));
        assert_eq!(find_full(b"get").map(|spec| spec.full_name), Some("get"));
        assert!(find_full(b"client|").is_none() && find_full(b"get|x").is_none());
    }
}
