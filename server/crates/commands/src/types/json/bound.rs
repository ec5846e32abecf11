//! An upper bound of a command's work, from its text alone. It decides whether the command is
//! short, and `tests/work.rs` checks it against the meter.

use velodrome_protocol::resp::Args;

use super::path::Path;
use super::{get, path_or_root};
use crate::limits::{JSON_PATH_BYTES_MAX, PACKED_SHORT_BYTES_MAX};

/// One pass over the densest text, for each byte.
const PASS_NS: usize = 25;
/// The same for a command that only skips and copies text, and visits no children one by one.
const SKIP_NS: usize = 10;
/// The same for a wildcard, a slice, a filter or a descent, and what each byte of the arguments adds.
const SPREAD_NS: usize = 2560;
const ARGUMENT_NS: usize = 64;

/// What [`PackedType::work_len`](crate::types::PackedType::work_len) counts as one byte.
pub(super) const BYTE_NS: usize = 10;

/// How many values a path can visit. A quoted name may make it seem more.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    /// It has only names and indexes, and takes so many passes.
    One(usize),
    /// It has one selector with many matches.
    Many,
    Unbounded,
}

impl Reach {
    /// That of a command's path. `JSON.GET` may have several.
    pub(super) fn of_command(name: &str, args: Args<'_>) -> Self {
        match name {
            "json.get" => args.iter().map(Self::of).max().unwrap_or(Self::One(1)),
            _ => Self::of(path_or_root(args)),
        }
    }

    fn of(path: &[u8]) -> Self {
        let (mut passes, mut spreads, mut has_bracket, mut previous) = (1, 0, false, 0);
        for &byte in path.iter().take(JSON_PATH_BYTES_MAX) {
            match byte {
                b',' | b'$' | b'~' if has_bracket => return Self::Unbounded,
                b'[' => has_bracket = true,
                b'-' if has_bracket => passes += 1,
                b':' if has_bracket => spreads += 1,
                b'.' if previous == b'.' => spreads += 1,
                b'*' | b'?' => spreads += 1,
                _ => {}
            }
            previous = byte;
        }
        match spreads {
            0 => Self::One(passes),
            1 => Self::Many,
            _ => Self::Unbounded,
        }
    }
}

/// The most that the meter counts for a command, apart from a constant.
pub(super) fn work_ns(name: &str, args: Args<'_>, value_len: usize) -> usize {
    let args_len = args.len() + args.lens().sum::<usize>();
    if args_len > PACKED_SHORT_BYTES_MAX {
        return usize::MAX;
    }
    let (mut len, mut rounds) = (value_len, Some(2));
    match name {
        "json.get" if get::whole_document(args).is_some() => return 0,
        "json.get" => rounds = (!get::has_style(args)).then_some(args.len()),
        "json.set" | "json.mset" | "json.del" | "json.forget"
            if Path::is_root(path_or_root(args)) =>
        {
            len = 0
        }
        "json.merge" => {
            let objects = memchr::memchr_iter(b'{', args.get(1)).count();
            (len, rounds) = (value_len + args_len, Some(2 + objects));
        }
        "json.resp" | "json.arrindex" => rounds = None,
        _ => {}
    }
    let byte_ns = match (Reach::of_command(name, args), rounds) {
        (Reach::One(passes), Some(paths)) if name == "json.get" => passes * paths * SKIP_NS,
        (Reach::One(passes), Some(rounds)) if reads_match(name) => passes * rounds * PASS_NS,
        (Reach::One(passes), Some(_)) => passes * SKIP_NS,
        (Reach::One(_), None) | (Reach::Many, Some(..=2)) => SPREAD_NS + args_len * ARGUMENT_NS,
        _ => usize::MAX,
    };
    len.saturating_mul(byte_ns).saturating_add(2 * args_len * PASS_NS)
}

/// Whether a command goes through the members or the escapes of its match.
fn reads_match(name: &str) -> bool {
    matches!(name, "json.merge" | "json.objkeys" | "json.strlen" | "json.strappend")
}
