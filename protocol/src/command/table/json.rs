//! JSON documents: `JSON.*`.

use super::packed::packed;
use crate::command::Order;
use crate::command::flags::{DENYOOM, Flags, READONLY, WRITE};
use crate::command::spec::{KeySpec, Spec};

const TAG: u8 = 9;

const GROWS: Flags = WRITE.and(DENYOOM);
const CHANGES: &[&str] = &["RW", "access", "update"];
const READS: &[&str] = &["RO", "access"];
const CHANGED: &[KeySpec] = &[KeySpec::one(1, CHANGES)];
const READ: &[KeySpec] = &[KeySpec::one(1, READS)];

const SCANS: &str = "O(N) with N the length of the document up to the end of the last match";

pub(super) const SPECS: &[Spec] = &[
    packed!(TAG, "json.set", -4, GROWS)
        .doc("8.0.0", "Sets the JSON values at a path, or creates a document")
        .complexity(SCANS)
        .keys(CHANGED)
        .syntax("key path value [condition: NX | XX] [FPHA (fpha: BF16 | FP16 | FP32 | FP64)]")
        .ordered(Order::PARALLEL.conditional_from(4)),
    packed!(TAG, "json.mset", -4, GROWS, values: 2, shared: 0)
        .doc("8.0.0", "Sets JSON values in several keys atomically")
        .complexity(SCANS)
        .keys(&[KeySpec::to_end(1, 3, CHANGES)])
        .syntax("(triplet: key path value)...")
        .ordered(Order::PARALLEL),
    packed!(TAG, "json.merge", -4, GROWS)
        .doc("8.0.0", "Applies a JSON merge patch to the values at a path")
        .complexity(SCANS)
        .keys(CHANGED)
        .syntax("key path value")
        .ordered(Order::PARALLEL),
    packed!(TAG, "json.get", -2, READONLY)
        .doc("8.0.0", "Returns the values at paths as JSON text")
        .complexity(SCANS)
        .keys(READ)
        .syntax("key [INDENT indent] [NEWLINE newline] [SPACE space] [path...]"),
    packed!(TAG, "json.mget", -3, READONLY, values: 0, shared: 1)
        .doc("8.0.0", "Returns the values at a path in several keys as JSON text")
        .complexity(SCANS)
        .keys(&[KeySpec::all_but_last_arg(1, READS)])
        .syntax("key... path"),
    packed!(TAG, "json.del", -2, WRITE)
        .doc("8.0.0", "Deletes the JSON values at a path")
        .complexity(SCANS)
        .keys(CHANGED)
        .syntax("key [path]")
        .ordered(Order::SIGNAL),
    packed!(TAG, "json.forget", -2, WRITE)
        .doc("8.0.0", "Deletes the JSON values at a path, like JSON.DEL")
        .complexity(SCANS)
        .keys(CHANGED)
        .syntax("key [path]")
        .ordered(Order::SIGNAL),
    packed!(TAG, "json.clear", -2, WRITE)
        .doc("8.0.0", "Empties the arrays and objects at a path, and sets numbers to 0")
        .complexity(SCANS)
        .keys(CHANGED)
        .syntax("key [path]")
        .ordered(Order::PARALLEL),
    packed!(TAG, "json.type", -2, READONLY)
        .doc("8.0.0", "Returns the types of the JSON values at a path")
        .complexity(SCANS)
        .keys(READ)
        .syntax("key [path]"),
    packed!(TAG, "json.resp", -2, READONLY)
        .doc("8.0.0", "Returns the JSON values at a path as nested RESP arrays")
        .complexity(SCANS)
        .keys(READ)
        .syntax("key [path]"),
    packed!(TAG, "json.toggle", 3, WRITE)
        .doc("8.0.0", "Negates the booleans at a path")
        .complexity(SCANS)
        .keys(CHANGED)
        .syntax("key path")
        .ordered(Order::PARALLEL),
    packed!(TAG, "json.numincrby", 4, WRITE)
        .doc("8.0.0", "Increments the numbers at a path")
        .complexity(SCANS)
        .keys(CHANGED)
        .syntax("key path value:double")
        .ordered(Order::PARALLEL),
    packed!(TAG, "json.nummultby", 4, WRITE)
        .doc("8.0.0", "Multiplies the numbers at a path")
        .complexity(SCANS)
        .keys(CHANGED)
        .syntax("key path value:double")
        .ordered(Order::PARALLEL),
    packed!(TAG, "json.strappend", -3, GROWS)
        .doc("8.0.0", "Appends a JSON string to the strings at a path")
        .complexity(SCANS)
        .keys(CHANGED)
        .syntax("key [path] value")
        .ordered(Order::PARALLEL),
    packed!(TAG, "json.strlen", -2, READONLY)
        .doc("8.0.0", "Returns the lengths in bytes of the strings at a path")
        .complexity(SCANS)
        .keys(READ)
        .syntax("key [path]"),
    packed!(TAG, "json.arrappend", -3, GROWS)
        .doc("8.0.0", "Appends values to the arrays at a path")
        .complexity(SCANS)
        .keys(CHANGED)
        .syntax("key path value...")
        .ordered(Order::PARALLEL),
    packed!(TAG, "json.arrinsert", -5, GROWS)
        .doc("8.0.0", "Inserts values before an index of the arrays at a path")
        .complexity(SCANS)
        .keys(CHANGED)
        .syntax("key path index:int value...")
        .ordered(Order::PARALLEL),
    packed!(TAG, "json.arrpop", -2, WRITE)
        .doc("8.0.0", "Removes and returns an element of the arrays at a path")
        .complexity(SCANS)
        .keys(CHANGED)
        .syntax("key [path: path [index:int]]")
        .ordered(Order::PARALLEL),
    packed!(TAG, "json.arrtrim", 5, WRITE)
        .doc("8.0.0", "Trims the arrays at a path to a range of indexes")
        .complexity(SCANS)
        .keys(CHANGED)
        .syntax("key path start:int stop:int")
        .ordered(Order::PARALLEL),
    packed!(TAG, "json.arrindex", -4, READONLY)
        .doc("8.0.0", "Returns the first index of a value in the arrays at a path")
        .complexity(SCANS)
        .keys(READ)
        .syntax("key path value [range: start:int [stop:int]]"),
    packed!(TAG, "json.arrlen", -2, READONLY)
        .doc("8.0.0", "Returns the lengths of the arrays at a path")
        .complexity(SCANS)
        .keys(READ)
        .syntax("key [path]"),
    packed!(TAG, "json.objkeys", -2, READONLY)
        .doc("8.0.0", "Returns the member names of the objects at a path")
        .complexity(SCANS)
        .keys(READ)
        .syntax("key [path]"),
    packed!(TAG, "json.objlen", -2, READONLY)
        .doc("8.0.0", "Returns the member counts of the objects at a path")
        .complexity(SCANS)
        .keys(READ)
        .syntax("key [path]"),
    Spec::container("json.debug", "8.0.0", "Inspects JSON documents", DEBUG),
];

const DEBUG: &[Spec] = &[
    packed!(TAG, "json.debug|memory", -3, READONLY)
        .doc("8.0.0", "Returns the sizes in bytes of the JSON values at a path")
        .complexity(SCANS)
        .keys(&[KeySpec::one(2, &["RO"])])
        .syntax("key [path]"),
    Spec::help("json.debug|help", "8.0.0"),
];
