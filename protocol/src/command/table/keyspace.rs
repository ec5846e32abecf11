//! Generic commands on keys of any type, and transactions.

use velodrome_ids::Slot;

use crate::command::flags::{
    ADMIN, ALLOW_BUSY, ANYTIME, ASKING, BLOCKING, DENYOOM, FAST, Flags, READONLY, SKIP_SLOWLOG,
    WRITE,
};
use crate::command::spec::{KeySpec, Spec};
use crate::command::table::cluster;
use crate::command::tokens::{Tokens, database, integer, is, timeout_ms};
use crate::command::{Command, CommandError, Decoded, ExpireCondition, Expiry, Keys};
use crate::resp::Args;

/// The unit of a TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeUnit {
    /// Seconds.
    Seconds,
    /// Milliseconds.
    Milliseconds,
}

/// `SCAN`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scan<'a> {
    /// 0 to start, then the cursor from the previous reply.
    pub cursor: u64,
    /// Only keys that match this glob.
    pub pattern: Option<&'a [u8]>,
    /// A hint for how many keys to examine, at least 1.
    pub count: u64,
    /// Only keys of this type.
    pub type_name: Option<&'a [u8]>,
    /// Internal: the cursor's slot. The scan stops at the first slot that another shard owns.
    pub slot: Option<Slot>,
}

/// `KEYTREE`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyTree<'a> {
    /// Only keys that begin with this.
    pub prefix: &'a [u8],
    /// The separator between the levels of a key name. Not empty.
    pub separator: &'a [u8],
    /// The maximum number of sub-prefixes, and of keys directly under the prefix, to list
    /// individually.
    pub count: u64,
}

/// `OBJECT …`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum ObjectCommand<'a> {
    /// `ENCODING key`
    Encoding { key: &'a [u8] },
    /// `FREQ key`
    Freq { key: &'a [u8] },
    /// `IDLETIME key`
    IdleTime { key: &'a [u8] },
    /// `REFCOUNT key`
    RefCount { key: &'a [u8] },
    /// `VERSION key` (Velodrome extension).
    Version { key: &'a [u8] },
}

/// The arguments of `RESTORE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restore<'a> {
    /// The TTL, or 0 for none.
    pub ttl_ms: i64,
    /// The serialised value from `DUMP`.
    pub payload: &'a [u8],
    /// `REPLACE`: overwrite an existing key.
    pub replace: bool,
    /// `ABSTTL`: `ttl_ms` is a Unix time.
    pub is_absolute: bool,
    /// `APPEND` (Velodrome extension): add the elements to the existing collection.
    pub append: bool,
    /// `IDLETIME`: the seconds since the last access.
    pub idle_s: Option<u64>,
    /// `FREQ`: the LFU counter.
    pub frequency: Option<u8>,
}

pub(super) const SPECS: &[Spec] = &[
    Spec::new("del", -2, WRITE, |args| Ok(Command::Del { keys: Keys::plain(args.slice(1)) }))
        .doc("1.0.0", "Deletes one or more keys")
        .complexity("O(N) with N the number of keys")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .keys(&[KeySpec::to_end(1, 1, &["RM", "delete"])])
        .syntax("key..."),
    Spec::new("unlink", -2, WRITE.and(FAST), |args| {
        Ok(Command::Del { keys: Keys::plain(args.slice(1)) })
    })
    .doc("4.0.0", "Deletes one or more keys; equivalent to DEL")
    .complexity("O(N) with N the number of keys")
    .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
    .keys(&[KeySpec::to_end(1, 1, &["RM", "delete"])])
    .syntax("key..."),
    Spec::new("exists", -2, READONLY.and(FAST), |args| {
        Ok(Command::Exists { keys: Keys::plain(args.slice(1)) })
    })
    .doc("1.0.0", "Returns how many of the given keys exist")
    .complexity("O(N) with N the number of keys")
    .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
    .keys(&[KeySpec::to_end(1, 1, &["RO"])])
    .syntax("key..."),
    Spec::new("touch", -2, READONLY.and(FAST), |args| {
        Ok(Command::Touch { keys: Keys::plain(args.slice(1)) })
    })
    .doc("3.2.1", "Updates the last access time of keys and returns how many exist")
    .complexity("O(N) with N the number of keys")
    .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
    .keys(&[KeySpec::to_end(1, 1, &["RO"])])
    .syntax("key..."),
    Spec::new("expire", -3, WRITE.and(FAST), |args| expire(args, Expiry::Ex, "expire"))
        .doc("1.0.0", "Sets a key's TTL in seconds")
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .syntax("key seconds:int [condition: NX | XX | GT | LT]@7.0.0"),
    Spec::new("pexpire", -3, WRITE.and(FAST), |args| expire(args, Expiry::Px, "pexpire"))
        .doc("2.6.0", "Sets a key's TTL in milliseconds")
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .syntax("key milliseconds:int [condition: NX | XX | GT | LT]@7.0.0"),
    Spec::new("expireat", -3, WRITE.and(FAST), |args| expire(args, Expiry::ExAt, "expireat"))
        .doc("1.2.0", "Sets a key's expiry time as a Unix time in seconds")
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .syntax("key unix-time-seconds:time [condition: NX | XX | GT | LT]@7.0.0"),
    Spec::new("pexpireat", -3, WRITE.and(FAST), |args| expire(args, Expiry::PxAt, "pexpireat"))
        .doc("2.6.0", "Sets a key's expiry time as a Unix time in milliseconds")
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .syntax("key unix-time-milliseconds:time [condition: NX | XX | GT | LT]@7.0.0"),
    Spec::new("ttl", 2, READONLY.and(FAST), |args| {
        Ok(Command::Ttl { key: args.get(1), unit: TimeUnit::Seconds, absolute: false })
    })
    .doc("1.0.0", "Returns a key's remaining TTL in seconds")
    .tips(&["nondeterministic_output"])
    .keys(&[KeySpec::one(1, &["RO", "access"])])
    .syntax("key"),
    Spec::new("pttl", 2, READONLY.and(FAST), |args| {
        Ok(Command::Ttl { key: args.get(1), unit: TimeUnit::Milliseconds, absolute: false })
    })
    .doc("2.6.0", "Returns a key's remaining TTL in milliseconds")
    .tips(&["nondeterministic_output"])
    .keys(&[KeySpec::one(1, &["RO", "access"])])
    .syntax("key"),
    Spec::new("expiretime", 2, READONLY.and(FAST), |args| {
        Ok(Command::Ttl { key: args.get(1), unit: TimeUnit::Seconds, absolute: true })
    })
    .doc("7.0.0", "Returns a key's expiry time as a Unix time in seconds")
    .keys(&[KeySpec::one(1, &["RO", "access"])])
    .syntax("key"),
    Spec::new("pexpiretime", 2, READONLY.and(FAST), |args| {
        Ok(Command::Ttl { key: args.get(1), unit: TimeUnit::Milliseconds, absolute: true })
    })
    .doc("7.0.0", "Returns a key's expiry time as a Unix time in milliseconds")
    .keys(&[KeySpec::one(1, &["RO", "access"])])
    .syntax("key"),
    Spec::new("persist", 2, WRITE.and(FAST), |args| Ok(Command::Persist { key: args.get(1) }))
        .doc("2.2.0", "Removes a key's TTL")
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .syntax("key"),
    Spec::new("type", 2, READONLY.and(FAST), |args| Ok(Command::Type { key: args.get(1) }))
        .doc("1.0.0", "Returns the type of a key's value")
        .keys(&[KeySpec::one(1, &["RO"])])
        .syntax("key"),
    Spec::new("rename", 3, WRITE, |args| {
        Ok(Command::Rename { keys: Keys::plain(args.slice(1)), nx: false })
    })
    .doc("1.0.0", "Renames a key, overwriting any existing destination")
    .keys(&[KeySpec::one(1, &["RW", "access", "delete"]), KeySpec::one(2, &["OW", "update"])])
    .syntax("key newkey:key"),
    Spec::new("renamenx", 3, WRITE.and(FAST), |args| {
        Ok(Command::Rename { keys: Keys::plain(args.slice(1)), nx: true })
    })
    .doc("1.0.0", "Renames a key only if the new name is not in use")
    .keys(&[KeySpec::one(1, &["RW", "access", "delete"]), KeySpec::one(2, &["OW", "insert"])])
    .syntax("key newkey:key"),
    Spec::new("copy", -3, WRITE.and(DENYOOM), copy)
        .doc("6.2.0", "Copies a key's value and TTL to another key")
        .complexity("O(N) with N the bytes of the value")
        .keys(&[KeySpec::one(1, &["RO", "access"]), KeySpec::one(2, &["OW", "update"])])
        .syntax("source:key destination:key [DB destination-db:int] [REPLACE]"),
    Spec::new("dump", 2, READONLY, |args| Ok(Command::Dump { key: args.get(1) }))
        .doc("2.6.0", "Serialises a key's value in the Redis RDB format")
        .complexity("O(N) with N the bytes of the value")
        .tips(&["nondeterministic_output"])
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .syntax("key"),
    Spec::new("dumpitem", 2, READONLY, |args| Ok(Command::DumpItem { key: args.get(1) }))
        .doc("7.4.0", "Returns a key's serialised value with its expiry time and client flags")
        .complexity("O(N) with N the bytes of the value")
        .tips(&["nondeterministic_output"])
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .syntax("key"),
    Spec::new("restore", -4, WRITE.and(DENYOOM), restore)
        .doc("2.6.0", "Creates a key from a DUMP payload")
        .complexity("O(N log N) with N the elements of a sorted set, O(N) for other types")
        .categories(&["keyspace", "dangerous"])
        .keys(&[KeySpec::one(1, &["OW", "update"])])
        .not_routed_by_key()
        .syntax(
            "key ttl:int serialized-value [REPLACE]@3.0.0 [APPEND] [ABSTTL]@5.0.0 \
             [IDLETIME seconds:int]@5.0.0 [FREQ frequency:int]@5.0.0",
        ),
    Spec::new("restore-asking", -4, WRITE.and(DENYOOM).and(ASKING), restore)
        .doc("3.0.0", "Creates a key from a DUMP payload during slot migration")
        .complexity("O(N log N) with N the elements of a sorted set, O(N) for other types")
        .categories(&["keyspace", "dangerous"])
        .keys(&[KeySpec::one(1, &["OW", "update"])])
        .not_routed_by_key()
        .syntax(
            "key ttl:int serialized-value [REPLACE]@3.0.0 [APPEND] [ABSTTL]@5.0.0 \
             [IDLETIME seconds:int]@5.0.0 [FREQ frequency:int]@5.0.0",
        ),
    Spec::new("move", 3, WRITE.and(FAST), |args| {
        Ok(Command::Move { key: args.get(1), db: database(args.get(2))? })
    })
    .doc("1.0.0", "Moves a key to another database")
    .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
    .not_routed_by_key()
    .syntax("key db:int"),
    Spec::new("keys", 2, READONLY, |args| Ok(Command::Keys { pattern: args.get(1) }))
        .doc("1.0.0", "Returns all keys that match a glob pattern")
        .complexity("O(N) with N the number of keys in the database")
        .categories(&["keyspace", "dangerous"])
        .tips(&["request_policy:all_shards", "nondeterministic_output_order"])
        .syntax("pattern"),
    Spec::new("scan", -2, READONLY, |args| {
        let mut slot = None;
        let scan = scan_options(args, |token, tokens| {
            // Internal option: a shard scans one contiguous range of slots per request.
            let is_slot = is(token, "SLOT");
            if is_slot {
                slot = cluster::slot(tokens.value()?)?;
            }
            Ok(is_slot)
        })?;
        Ok(Command::Scan(Scan { slot, ..scan }))
    })
    .doc("2.8.0", "Iterates over the keys of the database with a cursor")
    .complexity("O(1) per call, O(N) for a full iteration")
    .tips(&["nondeterministic_output", "request_policy:special"])
    .syntax("cursor:int [MATCH pattern] [COUNT count:int] [TYPE type]@6.0.0"),
    Spec::new("rm", -2, WRITE, |args| {
        let scan = scan_options(args, |_, _| Ok(false))?;
        let has_count = args.slice(2).iter().step_by(2).any(|it| is(it, "COUNT"));
        Ok(Command::Remove(Scan {
            count: if has_count { scan.count } else { REMOVE_COUNT_DEFAULT },
            ..scan
        }))
    })
    .doc(
        "7.2.4",
        "Deletes the keys that SCAN would return, and replies with the cursor and their number",
    )
    .complexity("O(1) per call, O(N) for a full iteration")
    .categories(&["keyspace", "dangerous"])
    .tips(&["nondeterministic_output", "request_policy:special"])
    .syntax("cursor:int [MATCH pattern] [COUNT count:int] [TYPE type]"),
    Spec::new("keytree", -1, ADMIN.and(READONLY), keytree)
        .doc("7.2.4", "Summarises the keys under a prefix, grouped by the next name segment")
        .complexity("O(N) with N the number of keys in the database")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .syntax("[PREFIX prefix] [SEPARATOR separator] [COUNT count:int]"),
    Spec::new("randomkey", 1, READONLY, |_| Ok(Command::RandomKey))
        .doc("1.0.0", "Returns a random key")
        .tips(&["request_policy:all_shards", "nondeterministic_output"]),
    Spec::container("object", "2.2.3", "Inspects the internals of a key", OBJECT),
    Spec::new("wait", 3, Flags::NONE, wait)
        .doc("3.0.0", "Blocks until replicas have acknowledged the connection's writes")
        .categories(&["connection"])
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
        .syntax("numreplicas:int timeout:int"),
    Spec::new("waitaof", 4, BLOCKING, wait_aof)
        .doc("7.2.0", "Blocks until the connection's writes are fsynced to the append-only log")
        .categories(&["connection"])
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
        .syntax("numlocal:int numreplicas:int timeout:int"),
];

const OBJECT: &[Spec] = &[
    Spec::new("object|encoding", 3, READONLY, |args| {
        Ok(Command::Object(ObjectCommand::Encoding { key: args.get(2) }))
    })
    .doc("2.2.3", "Returns the encoding of a key's value")
    .tips(&["nondeterministic_output"])
    .keys(&[KeySpec::one(2, &["RO"])])
    .syntax("key"),
    Spec::new("object|freq", 3, READONLY, |args| {
        Ok(Command::Object(ObjectCommand::Freq { key: args.get(2) }))
    })
    .doc("4.0.0", "Returns a key's logarithmic access frequency")
    .tips(&["nondeterministic_output"])
    .keys(&[KeySpec::one(2, &["RO"])])
    .syntax("key"),
    Spec::new("object|idletime", 3, READONLY, |args| {
        Ok(Command::Object(ObjectCommand::IdleTime { key: args.get(2) }))
    })
    .doc("2.2.3", "Returns the number of seconds since a key was last accessed")
    .tips(&["nondeterministic_output"])
    .keys(&[KeySpec::one(2, &["RO"])])
    .syntax("key"),
    Spec::new("object|refcount", 3, READONLY, |args| {
        Ok(Command::Object(ObjectCommand::RefCount { key: args.get(2) }))
    })
    .doc("2.2.3", "Returns the reference count of a key's value")
    .tips(&["nondeterministic_output"])
    .keys(&[KeySpec::one(2, &["RO"])])
    .syntax("key"),
    Spec::new("object|version", 3, READONLY, |args| {
        Ok(Command::Object(ObjectCommand::Version { key: args.get(2) }))
    })
    .doc("7.2.4", "Returns a key's version, which increases with every write")
    .keys(&[KeySpec::one(2, &["RO"])])
    .syntax("key"),
    Spec::help("object|help", "6.2.0"),
];

/// The transaction commands.
pub(super) const TRANSACTIONS: &[Spec] = &[
    Spec::new("multi", 1, ANYTIME.and(FAST).and(ALLOW_BUSY), |_| Ok(Command::Multi))
        .doc("1.2.0", "Starts a transaction"),
    Spec::new("exec", 1, ANYTIME.and(SKIP_SLOWLOG), |_| Ok(Command::Exec))
        .doc("1.2.0", "Executes the commands queued in a transaction")
        .complexity("Depends on the queued commands")
        .not_routed_by_key(),
    Spec::new("discard", 1, ANYTIME.and(FAST).and(ALLOW_BUSY), |_| Ok(Command::Discard))
        .doc("2.0.0", "Aborts a transaction and discards its queued commands")
        .complexity("O(N) with N the number of queued commands"),
    Spec::new("watch", -2, ANYTIME.and(FAST).and(ALLOW_BUSY), |args| {
        Ok(Command::Watch { keys: Keys::plain(args.slice(1)) })
    })
    .doc("2.2.0", "Watches keys, so that EXEC aborts if any of them changes")
    .complexity("O(N) with N the number of keys")
    .keys(&[KeySpec::to_end(1, 1, &["RO"])])
    .not_routed_by_key()
    .syntax("key..."),
    Spec::new("unwatch", 1, ANYTIME.and(FAST).and(ALLOW_BUSY), |_| Ok(Command::Unwatch))
        .doc("2.2.0", "Stops watching all keys"),
];

/// The maximum number of databases.
const DATABASES_MAX: i64 = 16;

/// Decodes EXPIRE, PEXPIRE, EXPIREAT and PEXPIREAT. Options are checked before the number, so an
/// unknown option is reported first.
fn expire<'a>(args: Args<'a>, kind: fn(i64) -> Expiry, command: &'static str) -> Decoded<'a> {
    let condition = expire_condition(args.slice(3))?;
    let number = integer(args.get(2))?;
    let expiry = kind(number);
    let seconds = matches!(expiry, Expiry::Ex(_) | Expiry::ExAt(_));
    if seconds && number.checked_mul(1000).is_none() {
        return Err(CommandError::InvalidExpire { command });
    }
    Ok(Command::Expire { key: args.get(1), expiry, condition })
}

fn expire_condition(options: Args<'_>) -> Result<ExpireCondition, CommandError> {
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    for token in options.iter() {
        match token {
            _ if is(token, "NX") => nx = true,
            _ if is(token, "XX") => xx = true,
            _ if is(token, "GT") => gt = true,
            _ if is(token, "LT") => lt = true,
            _ => return Err(CommandError::with_argument("ERR Unsupported option {}", token)),
        }
    }
    match (nx, xx, gt, lt) {
        (true, false, false, false) => Ok(ExpireCondition::Nx),
        (true, ..) => Err(CommandError::Static(
            "ERR NX and XX, GT or LT options at the same time are not compatible",
        )),
        (_, _, true, true) => {
            Err(CommandError::Static("ERR GT and LT options at the same time are not compatible"))
        }
        (_, true, true, _) => Ok(ExpireCondition::XxGt),
        (_, true, _, true) => Ok(ExpireCondition::XxLt),
        (_, true, ..) => Ok(ExpireCondition::Xx),
        (_, _, true, _) => Ok(ExpireCondition::Gt),
        (_, _, _, true) => Ok(ExpireCondition::Lt),
        _ => Ok(ExpireCondition::Always),
    }
}

fn restore(args: Args<'_>) -> Decoded<'_> {
    let (mut replace, mut is_absolute, mut append) = (false, false, false);
    let (mut idle_s, mut frequency) = (None, None);
    let mut tokens = Tokens::new(args, 4);
    while let Some(token) = tokens.next() {
        match () {
            () if is(token, "REPLACE") => replace = true,
            () if is(token, "ABSTTL") => is_absolute = true,
            () if is(token, "APPEND") => append = true,
            () if is(token, "IDLETIME") => {
                idle_s = Some(tokens.unsigned("ERR Invalid IDLETIME value, must be >= 0")?);
            }
            () if is(token, "FREQ") => {
                let invalid =
                    CommandError::Static("ERR Invalid FREQ value, must be >= 0 and <= 255");
                frequency = Some(integer(tokens.value()?)?.try_into().map_err(|_| invalid)?);
            }
            () => return Err(CommandError::Syntax),
        }
    }
    let (ttl_ms, payload) = (integer(args.get(2))?, args.get(3));
    Ok(Command::Restore {
        key: args.get(1),
        restore: Restore { ttl_ms, payload, replace, is_absolute, append, idle_s, frequency },
    })
}

fn copy(args: Args<'_>) -> Decoded<'_> {
    let (mut db, mut replace) = (None, false);
    let mut tokens = Tokens::new(args, 3);
    while let Some(token) = tokens.next() {
        if is(token, "REPLACE") {
            replace = true;
        } else if is(token, "DB") {
            let number = database(tokens.value()?)?;
            // Reported at once, before the rest is parsed.
            if !(0..DATABASES_MAX).contains(&number) {
                return Err(CommandError::Static("ERR DB index is out of range"));
            }
            db = Some(number);
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Ok(Command::Copy { keys: Keys::plain(args.range(1..3)), db, replace })
}

/// The default COUNT of SCAN.
const SCAN_COUNT_DEFAULT: u64 = 10;

/// Parses `cursor [MATCH pattern] [COUNT count] [TYPE type]` from index 1 on. `parse_extra_option`
/// gets every other option, and returns whether it recognised it.
pub(super) fn scan_options(
    args: Args<'_>,
    mut parse_extra_option: impl FnMut(&[u8], &mut Tokens<'_>) -> Result<bool, CommandError>,
) -> Result<Scan<'_>, CommandError> {
    let mut scan = Scan {
        cursor: cursor(args.get(1))?,
        pattern: None,
        count: SCAN_COUNT_DEFAULT,
        type_name: None,
        slot: None,
    };
    let mut tokens = Tokens::new(args, 2);
    while let Some(token) = tokens.next() {
        if is(token, "COUNT") {
            let count = u64::try_from(tokens.integer()?).map_err(|_| CommandError::Syntax)?;
            if count == 0 {
                return Err(CommandError::Syntax);
            }
            scan.count = count;
        } else if is(token, "MATCH") {
            scan.pattern = Some(tokens.value()?);
        } else if is(token, "TYPE") {
            scan.type_name = Some(tokens.value()?);
        } else if !parse_extra_option(token, &mut tokens)? {
            return Err(CommandError::Syntax);
        }
    }
    Ok(scan)
}

/// The default COUNT of RM.
const REMOVE_COUNT_DEFAULT: u64 = 1000;

/// The default COUNT of KEYTREE.
const TREE_COUNT_DEFAULT: u64 = 1000;

fn keytree(args: Args<'_>) -> Decoded<'_> {
    let mut tree = KeyTree { prefix: b"", separator: b":", count: TREE_COUNT_DEFAULT };
    let mut tokens = Tokens::new(args, 1);
    while let Some(token) = tokens.next() {
        if is(token, "PREFIX") {
            tree.prefix = tokens.value()?;
        } else if is(token, "SEPARATOR") {
            tree.separator = tokens.value()?;
        } else if is(token, "COUNT") {
            tree.count = tokens.count()?;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    if tree.separator.is_empty() {
        return Err(CommandError::Static("ERR SEPARATOR must not be empty"));
    }
    Ok(Command::KeyTree(tree))
}

fn cursor(text: &[u8]) -> Result<u64, CommandError> {
    let digits = std::str::from_utf8(text).ok();
    let cursor = digits.filter(|text| !text.starts_with('+')).and_then(|text| text.parse().ok());
    cursor.ok_or(CommandError::Static("ERR invalid cursor"))
}

fn wait(args: Args<'_>) -> Decoded<'_> {
    let replicas = integer(args.get(1))?;
    Ok(Command::Wait { replicas, timeout_ms: timeout_ms(args.get(2))? })
}

fn wait_aof(args: Args<'_>) -> Decoded<'_> {
    let (local, replicas) = match (integer(args.get(1))?, integer(args.get(2))?) {
        (local @ 0..=1, replicas @ 0..) => (local == 1, replicas),
        (0..=1, _) => {
            return Err(CommandError::Static("ERR value is out of range, must be positive"));
        }
        _ => {
            return Err(CommandError::Static(
                "ERR value is out of range, value must between 0 and 1",
            ));
        }
    };
    Ok(Command::WaitAof { local, replicas, timeout_ms: timeout_ms(args.get(3))? })
}
