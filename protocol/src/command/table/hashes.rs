//! Hashes: HSET, HGET and related commands.

use crate::command::flags::{DENYOOM, FAST, READONLY, WRITE};
use crate::command::spec::{KeySpec, Spec};
use crate::command::tokens::{ends_with_option, integer};
use crate::command::{Command, CommandError, Decoded, Keys, Order};
use crate::resp::Args;

use super::hash_expiry::FieldCommand;
use super::keyspace::TimeUnit;
use super::sets::{MemberScan, member_scan, optional_signed_count};

/// A command on a hash.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum HashCommand<'a> {
    /// Reads fields.
    Read(HashRead<'a>),
    /// Writes fields.
    Write(HashWrite<'a>),
    /// Writes fields or their TTLs.
    Fields(FieldCommand<'a>),
}

/// A command that reads fields.
#[derive(Clone, Copy, Debug, PartialEq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum HashRead<'a> {
    /// `HGET key field`
    Get { field: &'a [u8] },
    /// `HMGET key field…`
    MGet { fields: Args<'a> },
    /// `HGETALL key`
    GetAll,
    /// `HKEYS key`
    Keys,
    /// `HVALS key`
    Values,
    /// `HEXISTS key field`
    Exists { field: &'a [u8] },
    /// `HLEN key`
    Len,
    /// `HSTRLEN key field`
    StrLen { field: &'a [u8] },
    /// `HTTL`, `HPTTL`, `HEXPIRETIME`, `HPEXPIRETIME key FIELDS count field…`
    Ttls { fields: Args<'a>, unit: TimeUnit, absolute: bool },
    /// `HRANDFIELD key [count [WITHVALUES]]`. A negative count allows repeated fields.
    Random { count: Option<i64>, with_values: bool },
    /// `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`
    Scan(MemberScan<'a>),
}

/// A command that writes fields.
#[derive(Clone, Copy, Debug, PartialEq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum HashWrite<'a> {
    /// `HSET key (field value)…`: returns the number of fields added.
    Set { pairs: Keys<'a> },
    /// `HMSET key (field value)…`: returns `OK`.
    MSet { pairs: Keys<'a> },
    /// `HSETNX key field value`
    SetNx { field: &'a [u8], value: &'a [u8] },
    /// `HDEL key field…`
    Del { fields: Args<'a> },
    /// `HINCRBY key field increment`
    IncrBy { field: &'a [u8], delta: i64 },
    /// `HINCRBYFLOAT key field increment`
    IncrByFloat { field: &'a [u8], delta: &'a [u8] },
}

pub(super) const SPECS: &[Spec] = &[
    Spec::new("hset", -4, WRITE.and(DENYOOM).and(FAST), |args| {
        write(args, HashWrite::Set { pairs: pairs(args, "hset")? })
    })
    .doc("2.0.0", "Sets one or more hash fields")
    .complexity("O(log N) for each field")
    .keys(&[KeySpec::one(1, &["RW", "update"])])
    .syntax("key (data: field value)...")
    .ordered(Order::PARALLEL),
    Spec::new("hmset", -4, WRITE.and(DENYOOM).and(FAST), |args| {
        write(args, HashWrite::MSet { pairs: pairs(args, "hmset")? })
    })
    .doc("2.0.0", "Sets one or more hash fields")
    .complexity("O(log N) for each field")
    .deprecated("4.0.0", "`HSET` with multiple field-value pairs")
    .keys(&[KeySpec::one(1, &["RW", "update"])])
    .syntax("key (data: field value)...")
    .ordered(Order::PARALLEL)
    .notifies("hset"),
    Spec::new("hsetnx", 4, WRITE.and(DENYOOM).and(FAST), |args| {
        write(args, HashWrite::SetNx { field: args.get(2), value: args.get(3) })
    })
    .doc("2.0.0", "Sets a hash field only if it does not exist")
    .complexity("O(log N) for each field")
    .keys(&[KeySpec::one(1, &["RW", "insert"])])
    .syntax("key field value")
    .ordered(Order::PARALLEL.conditional())
    .notifies("hset"),
    Spec::new("hdel", -3, WRITE.and(FAST), |args| {
        write(args, HashWrite::Del { fields: args.slice(2) })
    })
    .doc("2.0.0", "Deletes hash fields, and the key if none remain")
    .complexity("O(log N) for each field")
    .keys(&[KeySpec::one(1, &["RW", "delete"])])
    .syntax("key field...")
    .ordered(Order::PARALLEL),
    Spec::new("hincrby", 4, WRITE.and(DENYOOM).and(FAST), |args| {
        write(args, HashWrite::IncrBy { field: args.get(2), delta: integer(args.get(3))? })
    })
    .doc("2.0.0", "Increments a hash field by an integer")
    .complexity("O(log N) for each field")
    .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
    .syntax("key field increment:int")
    .ordered(Order::PARALLEL),
    Spec::new("hincrbyfloat", 4, WRITE.and(DENYOOM).and(FAST), |args| {
        write(args, HashWrite::IncrByFloat { field: args.get(2), delta: args.get(3) })
    })
    .doc("2.6.0", "Increments a hash field by a floating-point number")
    .complexity("O(log N) for each field")
    .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
    .syntax("key field increment:double")
    .ordered(Order::PARALLEL),
    Spec::new("hget", 3, READONLY.and(FAST), |args| {
        read(args, HashRead::Get { field: args.get(2) })
    })
    .doc("2.0.0", "Returns the value of a hash field")
    .complexity("O(log N)")
    .keys(&[KeySpec::one(1, &["RO", "access"])])
    .syntax("key field"),
    Spec::new("hmget", -3, READONLY.and(FAST), |args| {
        read(args, HashRead::MGet { fields: args.slice(2) })
    })
    .doc("2.0.0", "Returns the values of one or more hash fields")
    .complexity("O(log N) for each field")
    .keys(&[KeySpec::one(1, &["RO", "access"])])
    .syntax("key field..."),
    Spec::new("hgetall", 2, READONLY, |args| read(args, HashRead::GetAll))
        .doc("2.0.0", "Returns all fields of a hash with their values")
        .complexity("O(N) with N the fields of the hash")
        .tips(&["nondeterministic_output_order"])
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .syntax("key"),
    Spec::new("hkeys", 2, READONLY, |args| read(args, HashRead::Keys))
        .doc("2.0.0", "Returns all field names of a hash")
        .complexity("O(N) with N the fields of the hash")
        .tips(&["nondeterministic_output_order"])
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .syntax("key"),
    Spec::new("hvals", 2, READONLY, |args| read(args, HashRead::Values))
        .doc("2.0.0", "Returns all values of a hash")
        .complexity("O(N) with N the fields of the hash")
        .tips(&["nondeterministic_output_order"])
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .syntax("key"),
    Spec::new("hexists", 3, READONLY.and(FAST), |args| {
        read(args, HashRead::Exists { field: args.get(2) })
    })
    .doc("2.0.0", "Checks whether a hash field exists")
    .complexity("O(log N)")
    .keys(&[KeySpec::one(1, &["RO"])])
    .syntax("key field"),
    Spec::new("hlen", 2, READONLY.and(FAST), |args| read(args, HashRead::Len))
        .doc("2.0.0", "Returns the number of fields in a hash")
        .complexity("O(log N)")
        .keys(&[KeySpec::one(1, &["RO"])])
        .syntax("key"),
    Spec::new("hstrlen", 3, READONLY.and(FAST), |args| {
        read(args, HashRead::StrLen { field: args.get(2) })
    })
    .doc("3.2.0", "Returns the length of a hash field's value")
    .complexity("O(log N)")
    .keys(&[KeySpec::one(1, &["RO"])])
    .syntax("key field"),
    Spec::new("hrandfield", -2, READONLY, |args| {
        let with_values = ends_with_option(args, 3, "WITHVALUES")?;
        let count = optional_signed_count(args.range(0..args.len().min(3)))?;
        read(args, HashRead::Random { count, with_values })
    })
    .doc("6.2.0", "Returns random fields of a hash")
    .complexity("O(log N) for each field")
    .tips(&["nondeterministic_output"])
    .keys(&[KeySpec::one(1, &["RO", "access"])])
    .syntax("key [options: count:int [WITHVALUES]]"),
    Spec::new("hscan", -3, READONLY, |args| {
        read(args, HashRead::Scan(member_scan(args, Some("NOVALUES"))?))
    })
    .doc("2.8.0", "Iterates over the fields of a hash with a cursor")
    .complexity("O(1) per call, O(N) for a full iteration")
    .tips(&["nondeterministic_output"])
    .keys(&[KeySpec::one(1, &["RO", "access"])])
    .syntax("key cursor:int [MATCH pattern] [COUNT count:int] [NOVALUES]"),
];

fn read<'a>(args: Args<'a>, command: HashRead<'a>) -> Decoded<'a> {
    Ok(Command::Hash { key: args.get(1), command: HashCommand::Read(command) })
}

fn write<'a>(args: Args<'a>, command: HashWrite<'a>) -> Decoded<'a> {
    Ok(Command::Hash { key: args.get(1), command: HashCommand::Write(command) })
}

/// The field-value pairs of HSET or HMSET.
fn pairs<'a>(args: Args<'a>, command: &'static str) -> Result<Keys<'a>, CommandError> {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity { command });
    }
    Ok(Keys::with_values(args.slice(2)))
}
