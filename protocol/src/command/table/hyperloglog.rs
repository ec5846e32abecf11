//! HyperLogLog: PFADD, PFCOUNT and PFMERGE.

use crate::command::flags::{DENYOOM, FAST, MAY_REPLICATE, READONLY, WRITE};
use crate::command::spec::{KeySpec, Spec};
use crate::command::{Command, Keys, Order};

pub(super) const SPECS: &[Spec] = &[
    Spec::new("pfadd", -2, WRITE.and(DENYOOM).and(FAST), |args| {
        Ok(Command::PfAdd { key: args.get(1), elements: args.slice(2) })
    })
    .doc("2.8.9", "Adds elements to a HyperLogLog")
    .complexity("O(1) for each element")
    .keys(&[KeySpec::one(1, &["RW", "insert"])])
    .syntax("key [element...]")
    .ordered(Order::PARALLEL),
    Spec::new("pfcount", -2, READONLY.and(MAY_REPLICATE), |args| {
        Ok(Command::PfCountOrMerge { keys: Keys::plain(args.slice(1)), stores: false })
    })
    .doc("2.8.9", "Estimates the cardinality of the union of HyperLogLogs")
    .complexity("O(N) with N the number of keys")
    .keys(&[KeySpec::to_end(1, 1, &["RW", "access"])])
    .syntax("key..."),
    Spec::new("pfmerge", -2, WRITE.and(DENYOOM), |args| {
        Ok(Command::PfCountOrMerge { keys: Keys::plain(args.slice(1)), stores: true })
    })
    .doc("2.8.9", "Merges HyperLogLogs into a destination key")
    .complexity("O(N) with N the number of keys")
    .keys(&[KeySpec::one(1, &["RW", "access", "insert"]), KeySpec::to_end(2, 1, &["RO", "access"])])
    .syntax("destkey:key [sourcekey:key...]")
    .ordered(Order::PARALLEL)
    .notifies("pfadd"),
];
