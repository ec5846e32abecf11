//! Bloom filters: `BF.*`.

use super::packed::packed;
use crate::command::Order;
use crate::command::flags::{DENYOOM, FAST, Flags, READONLY, WRITE};
use crate::command::spec::{KeySpec, Spec};

const TAG: u8 = 8;

const ADDS: Flags = WRITE.and(DENYOOM);
const CHANGED: &[KeySpec] = &[KeySpec::one(1, &["RW", "access", "update"])];
const READ: &[KeySpec] = &[KeySpec::one(1, &["RO", "access"])];

const PER_ITEM: &str = "O(k) for each item, with k the number of hash functions of all layers";

pub(super) const SPECS: &[Spec] = &[
    packed!(TAG, "bf.reserve", -4, ADDS)
        .doc("8.0.0", "Creates an empty Bloom filter")
        .keys(CHANGED)
        .syntax("key error_rate:double capacity:int [EXPANSION expansion:int] [NONSCALING]")
        .ordered(Order::PARALLEL),
    packed!(TAG, "bf.add", 3, ADDS)
        .doc("8.0.0", "Adds an item to a Bloom filter, which is created if necessary")
        .complexity(PER_ITEM)
        .keys(CHANGED)
        .syntax("key item")
        .ordered(Order::PARALLEL),
    packed!(TAG, "bf.madd", -3, ADDS)
        .doc("8.0.0", "Adds items to a Bloom filter, which is created if necessary")
        .complexity(PER_ITEM)
        .keys(CHANGED)
        .syntax("key item...")
        .ordered(Order::PARALLEL),
    packed!(TAG, "bf.insert", -4, ADDS)
        .doc("8.0.0", "Adds items to a Bloom filter, with options for creating it")
        .complexity(PER_ITEM)
        .keys(CHANGED)
        .syntax(
            "key [CAPACITY capacity:int] [ERROR error:double] [EXPANSION expansion:int] [NOCREATE] \
             [NONSCALING] (ITEMS) item...",
        )
        .ordered(Order::PARALLEL),
    packed!(TAG, "bf.exists", 3, READONLY.and(FAST))
        .doc("8.0.0", "Returns whether a Bloom filter may contain an item")
        .complexity(PER_ITEM)
        .keys(READ)
        .syntax("key item"),
    packed!(TAG, "bf.mexists", -3, READONLY.and(FAST))
        .doc("8.0.0", "Returns for each item whether a Bloom filter may contain it")
        .complexity(PER_ITEM)
        .keys(READ)
        .syntax("key item..."),
    packed!(TAG, "bf.card", 2, READONLY.and(FAST))
        .doc("8.0.0", "Returns the number of items that were added to a Bloom filter")
        .keys(READ)
        .syntax("key"),
    packed!(TAG, "bf.debug", 2, READONLY.and(FAST))
        .doc("8.0.0", "Describes each layer of a Bloom filter")
        .keys(READ)
        .syntax("key"),
    packed!(TAG, "bf.info", -2, READONLY.and(FAST))
        .doc("8.0.0", "Returns the capacity, size and other properties of a Bloom filter")
        .keys(READ)
        .syntax("key [property: CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]"),
    packed!(TAG, "bf.scandump", 3, READONLY.and(FAST))
        .doc("8.0.0", "Returns the next chunk of a Bloom filter, for BF.LOADCHUNK")
        .complexity("O(N) with N the length of the chunk")
        .keys(READ)
        .syntax("key iterator:int"),
    packed!(TAG, "bf.loadchunk", 4, ADDS)
        .doc("8.0.0", "Restores a chunk of a Bloom filter that BF.SCANDUMP has returned")
        .complexity("O(N) with N the length of the chunk")
        .keys(CHANGED)
        .syntax("key iterator:int data")
        .ordered(Order::PARALLEL),
];
