//! The command table, with one file per group: syntax, decoders, and the documentation that COMMAND
//! returns. Lookup uses a hash table built at compile time:
//!
//! ```text
//! encoded name ─► BUCKETS[1024] ─► COMMANDS[row]     linear probing, EMPTY_NAME ends the search
//! ```

pub(super) mod acl;
pub(super) mod bitmaps;
pub(super) mod bloom;
pub(super) mod client;
pub(super) mod client_filter;
pub(super) mod cluster;
pub(super) mod command_log;
pub(super) mod connection;
pub(super) mod export;
pub(super) mod functions;
pub(super) mod geo;
pub(super) mod hash_expiry;
pub(super) mod hashes;
pub(super) mod hot_keys;
pub(super) mod hyperloglog;
pub(super) mod increx;
pub(super) mod introspection;
pub(super) mod json;
pub(super) mod keyspace;
pub(super) mod lists;
pub(super) mod memcached;
pub(super) mod merges;
pub(super) mod packed;
pub(super) mod pubsub;
pub(super) mod scripts;
pub(super) mod search;
pub(super) mod sentinel;
pub(super) mod server;
pub(super) mod sets;
pub(super) mod sort;
pub(super) mod sorted_sets;
pub(super) mod stream_deletion;
pub(super) mod stream_producers;
pub(super) mod streams;
pub(super) mod strings;

use super::name::{self, EMPTY_NAME};
use super::{CommandError, Spec};
use crate::resp::Args;

/// For each documentation group: its name, its default ACL categories and its commands.
const GROUPS: &[(&str, &[&str], &[Spec])] = &[
    ("string", &["string"], strings::SPECS),
    ("string", &["string"], increx::SPECS),
    ("bitmap", &["bitmap"], bitmaps::SPECS),
    ("hash", &["hash"], hashes::SPECS),
    ("hash", &["hash"], hash_expiry::SPECS),
    ("list", &["list"], lists::SPECS),
    ("set", &["set"], sets::SPECS),
    ("set", &["set"], merges::SETS),
    ("sorted-set", &["sortedset"], sorted_sets::SPECS),
    ("sorted-set", &["sortedset"], merges::SORTED),
    ("stream", &["stream"], streams::SPECS),
    ("stream", &["stream"], stream_deletion::SPECS),
    ("stream", &["stream"], stream_producers::SPECS),
    ("hyperloglog", &["hyperloglog"], hyperloglog::SPECS),
    ("geo", &["geo"], geo::SPECS),
    ("bf", &["bloom"], bloom::SPECS),
    ("json", &["json"], json::SPECS),
    ("search", &["search"], search::SPECS),
    ("generic", &["keyspace"], keyspace::SPECS),
    ("generic", &["keyspace"], sort::SPECS),
    ("transactions", &["transaction"], keyspace::TRANSACTIONS),
    ("connection", &["connection"], connection::SPECS),
    ("server", &[], server::SPECS),
    ("server", &[], command_log::SPECS),
    ("server", &[], hot_keys::SPECS),
    ("server", &[], export::SPECS),
    ("cluster", &[], cluster::SPECS),
    ("scripting", &["scripting"], scripts::SPECS),
    ("memcached", &["memcached"], memcached::SPECS),
    ("pubsub", &[], pubsub::SPECS),
    ("sentinel", &[], sentinel::SPECS),
];

const COMMAND_COUNT: usize = count(false);
const SUBCOMMAND_COUNT: usize = count(true);

/// The number of commands and subcommands: one more than the largest [`Spec::id`].
pub const SPEC_COUNT: usize = COMMAND_COUNT + SUBCOMMAND_COUNT;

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
static ALL: ([Spec; COMMAND_COUNT], [Spec; SUBCOMMAND_COUNT]) = {
    let placeholder = GROUPS[0].2[0];
    let (mut rows, mut subcommands) =
        ([placeholder; COMMAND_COUNT], [placeholder; SUBCOMMAND_COUNT]);
    let (mut at, mut sub_at, mut group) = (0, 0, 0);
    while group < GROUPS.len() {
        let (name, categories, specs) = GROUPS[group];
        let mut row = 0;
        while row < specs.len() {
            rows[at] = specs[row].with_table_position(at, name, categories);
            let mut sub = 0;
            while sub < specs[row].subcommands.len() {
                let spec = specs[row].subcommands[sub].within(&specs[row]);
                subcommands[sub_at] =
                    spec.with_table_position(COMMAND_COUNT + sub_at, name, categories);
                (sub, sub_at) = (sub + 1, sub_at + 1);
            }
            (row, at) = (row + 1, at + 1);
        }
        group += 1;
    }
    (rows, subcommands)
};

/// The commands, with `subcommands` pointing at the entries in `ALL`, which have IDs.
static TABLE: [Spec; COMMAND_COUNT] = {
    let (mut rows, mut row) = (ALL.0, 0);
    let mut left: &'static [Spec] = &ALL.1;
    while row < COMMAND_COUNT {
        (rows[row].subcommands, left) = left.split_at(rows[row].subcommands.len());
        row += 1;
    }
    rows
};

/// All top-level commands. Subcommands are nested in their containers.
pub static COMMANDS: &[Spec] = &TABLE;

const BUCKET_COUNT: usize = 1024;
const _: () = assert!(COMMAND_COUNT * 2 < BUCKET_COUNT);

/// A bucket of the lookup table. `EMPTY_NAME` marks an empty one.
#[derive(Clone, Copy)]
struct Bucket {
    encoded: u64,
    spec: &'static Spec,
}

static BUCKETS: [Bucket; BUCKET_COUNT] = {
    let mut buckets = [Bucket { encoded: EMPTY_NAME, spec: &TABLE[0] }; BUCKET_COUNT];
    let mut row = 0;
    while row < COMMAND_COUNT {
        let encoded = name::encode(TABLE[row].name.as_bytes());
        assert!(encoded != EMPTY_NAME);
        let mut bucket = home_bucket(encoded);
        while buckets[bucket].encoded != EMPTY_NAME {
            bucket = (bucket + 1) % BUCKET_COUNT;
        }
        buckets[bucket] = Bucket { encoded, spec: &TABLE[row] };
        row += 1;
    }
    buckets
};

/// Chosen by search so that the most common commands need a single probe. Affects only speed.
const MULTIPLIER: u64 = 0x9d56_19a3_c105_3c3b;

/// The first bucket to probe for an encoded name.
#[inline]
const fn home_bucket(encoded: u64) -> usize {
    (encoded.wrapping_mul(MULTIPLIER) >> (64 - BUCKET_COUNT.ilog2())) as usize
}

/// Looks up a command by name, ignoring case.
#[inline(always)]
#[must_use]
pub fn find(name: &[u8]) -> Option<&'static Spec> {
    let encoded = name::encode(name);
    let mut bucket = home_bucket(encoded);
    loop {
        let Bucket { encoded: found, spec } = BUCKETS[bucket];
        if found == EMPTY_NAME {
            return None;
        }
        if found == encoded && spec.is_named(name) {
            return Some(spec);
        }
        bucket = (bucket + 1) % BUCKET_COUNT;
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
    pub fn of(args: Args<'_>) -> Result<&'static Self, CommandError> {
        Self::lookup_valid(args).ok_or_else(|| Self::lookup_error(args))
    }

    /// Like [`Spec::of`], but returns `None` instead of building an error.
    ///
    /// # Panics
    /// If `args` is empty, which the parsers rule out.
    #[inline(always)]
    #[must_use]
    pub fn lookup_valid(args: Args<'_>) -> Option<&'static Self> {
        Self::lookup(args).filter(|spec| spec.accepts_arity(args.len()))
    }

    /// Looks up the entry for the request `args` without checking its arity.
    ///
    /// # Panics
    /// If `args` is empty, which the parsers rule out.
    #[inline(always)]
    #[must_use]
    pub fn lookup(args: Args<'_>) -> Option<&'static Self> {
        let spec = find(args.get(0))?;
        if spec.subcommands.is_empty() {
            return Some(spec);
        }
        args.try_get(1).map_or(Some(spec), |token| spec.subcommand(token))
    }

    /// The error for a request with an unknown name or the wrong arity.
    #[cold]
    fn lookup_error(args: Args<'_>) -> CommandError {
        match (Self::lookup(args), find(args.get(0))) {
            (Some(spec), _) => CommandError::WrongArity { command: spec.full_name },
            (None, Some(container)) => {
                CommandError::unknown_subcommand(container.name, args.get(1))
            }
            (None, None) => CommandError::unknown_command(args),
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
            let mut bucket = home_bucket(name::encode(name.as_bytes()));
            let mut probes = 1;
            while BUCKETS[bucket].spec.name != name {
                bucket = (bucket + 1) % BUCKET_COUNT;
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
    fn subcommands_are_found_by_full_name() {
        assert_eq!(find_full(b"CLIENT|Kill").map(|spec| spec.full_name), Some("client|kill"));
        assert_eq!(find_full(b"get").map(|spec| spec.full_name), Some("get"));
        assert!(find_full(b"client|").is_none() && find_full(b"get|x").is_none());
    }
}
