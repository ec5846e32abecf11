//! Sets: SADD, SMEMBERS and related commands. Union, intersection and difference are in
//! `merges.rs`.

use crate::command::flags::{DENYOOM, FAST, READONLY, WRITE};
use crate::command::spec::{KeySpec, Spec};
use crate::command::tokens::is;
use crate::command::{Command, CommandError, Decoded, Keys, Order};
use crate::resp::Args;

use super::keyspace::scan_options;
use super::lists::optional_count;

/// A command on a set.
#[derive(Clone, Copy, Debug, PartialEq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum SetCommand<'a> {
    /// `SADD key member…`
    Add { members: Args<'a> },
    /// `SREM key member…`
    Remove { members: Args<'a> },
    /// `SCARD key`
    Len,
    /// `SISMEMBER key member`
    IsMember { member: &'a [u8] },
    /// `SMISMEMBER key member…`
    AreMembers { members: Args<'a> },
    /// `SMEMBERS key`
    All,
    /// `SPOP key [count]`
    Pop { count: Option<u64> },
    /// `SRANDMEMBER key [count]`. A negative count allows repeated members.
    Random { count: Option<i64> },
    /// `SSCAN key cursor [MATCH pattern] [COUNT count]`
    Scan(MemberScan<'a>),
}

/// The arguments of SSCAN, HSCAN and ZSCAN.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct MemberScan<'a> {
    /// `NOVALUES` or `NOSCORES`.
    pub is_names_only: bool,
    /// 0 to start, then the cursor from the previous reply.
    pub cursor: u64,
    /// Only names that match this glob.
    pub pattern: Option<&'a [u8]>,
    /// A hint for how many elements to examine.
    pub count: u64,
}

pub(super) const SPECS: &[Spec] = &[
    Spec::new("sadd", -3, WRITE.and(DENYOOM).and(FAST), |args| {
        with_key(args, SetCommand::Add { members: args.slice(2) })
    })
    .doc("1.0.0", "Adds members to a set")
    .complexity("O(log N) for each member")
    .keys(&[KeySpec::one(1, &["RW", "insert"])])
    .syntax("key member...")
    .ordered(Order::PARALLEL),
    Spec::new("srem", -3, WRITE.and(FAST), |args| {
        with_key(args, SetCommand::Remove { members: args.slice(2) })
    })
    .doc("1.0.0", "Removes members from a set, and the key if none remain")
    .complexity("O(log N) for each member")
    .keys(&[KeySpec::one(1, &["RW", "delete"])])
    .syntax("key member...")
    .ordered(Order::PARALLEL),
    Spec::new("smove", 4, WRITE.and(FAST), |args| {
        Ok(Command::SetMove { keys: Keys::plain(args.range(1..3)), member: args.get(3) })
    })
    .doc("1.0.0", "Moves a member from one set to another")
    .complexity("O(log N)")
    .keys(&[KeySpec::one(1, &["RW", "access", "delete"]), KeySpec::one(2, &["RW", "insert"])])
    .syntax("source:key destination:key member")
    .ordered(Order::SIGNAL),
    Spec::new("sismember", 3, READONLY.and(FAST), |args| {
        with_key(args, SetCommand::IsMember { member: args.get(2) })
    })
    .doc("1.0.0", "Checks whether a value is a member of a set")
    .complexity("O(log N)")
    .keys(&[KeySpec::one(1, &["RO"])])
    .syntax("key member"),
    Spec::new("smismember", -3, READONLY.and(FAST), |args| {
        with_key(args, SetCommand::AreMembers { members: args.slice(2) })
    })
    .doc("6.2.0", "Checks whether each of several values is a member of a set")
    .complexity("O(log N) for each member")
    .keys(&[KeySpec::one(1, &["RO", "access"])])
    .syntax("key member..."),
    Spec::new("scard", 2, READONLY.and(FAST), |args| with_key(args, SetCommand::Len))
        .doc("1.0.0", "Returns the cardinality of a set")
        .keys(&[KeySpec::one(1, &["RO"])])
        .syntax("key"),
    Spec::new("smembers", 2, READONLY, |args| with_key(args, SetCommand::All))
        .doc("1.0.0", "Returns all members of a set")
        .complexity("O(N) with N the members of the set")
        .tips(&["nondeterministic_output_order"])
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .syntax("key"),
    Spec::new("spop", -2, WRITE.and(FAST), |args| {
        with_key(args, SetCommand::Pop { count: optional_count(args)? })
    })
    .doc("1.0.0", "Removes and returns random members of a set")
    .complexity("O(log N) for each member")
    .tips(&["nondeterministic_output"])
    .keys(&[KeySpec::one(1, &["RW", "access", "delete"])])
    .syntax("key [count:int]@3.2.0")
    .ordered(Order::PARALLEL),
    Spec::new("srandmember", -2, READONLY, |args| {
        with_key(args, SetCommand::Random { count: optional_signed_count(args)? })
    })
    .doc("1.0.0", "Returns random members of a set")
    .complexity("O(log N) for each member")
    .tips(&["nondeterministic_output"])
    .keys(&[KeySpec::one(1, &["RO", "access"])])
    .syntax("key [count:int]@2.6.0"),
    Spec::new("sscan", -3, READONLY, |args| {
        with_key(args, SetCommand::Scan(member_scan(args, None)?))
    })
    .doc("2.8.0", "Iterates over the members of a set with a cursor")
    .complexity("O(1) per call, O(N) for a full iteration")
    .tips(&["nondeterministic_output"])
    .keys(&[KeySpec::one(1, &["RO", "access"])])
    .syntax("key cursor:int [MATCH pattern] [COUNT count:int]"),
];

fn with_key<'a>(args: Args<'a>, command: SetCommand<'a>) -> Decoded<'a> {
    Ok(Command::SetMembers { key: args.get(1), command })
}

/// Parses the arguments of SSCAN, HSCAN or ZSCAN. `names_only` is the command's option for that, if any.
pub(super) fn member_scan<'a>(
    args: Args<'a>,
    names_only: Option<&str>,
) -> Result<MemberScan<'a>, CommandError> {
    let mut is_names_only = false;
    let scan = scan_options(args.slice(1), |token, _| {
        let is_known = names_only.is_some_and(|option| is(token, option));
        is_names_only |= is_known;
        Ok(is_known)
    })?;
    if scan.type_name.is_some() {
        return Err(CommandError::Syntax);
    }
    Ok(MemberScan { cursor: scan.cursor, pattern: scan.pattern, count: scan.count, is_names_only })
}

/// Parses the optional count after the key, which may be negative.
pub(super) fn optional_signed_count(args: Args<'_>) -> Result<Option<i64>, CommandError> {
    if args.len() > 3 {
        return Err(CommandError::Syntax);
    }
    let count = args.try_get(2).map(crate::command::tokens::integer).transpose()?;
    if count.is_some_and(|count| count.unsigned_abs() > i64::MAX as u64 / 2) {
        return Err(CommandError::Static("ERR value is out of range"));
    }
    Ok(count)
}
