//! Typed commands, with their arguments parsed and validated.
//!
//! A command's syntax is defined entirely by its [`Spec`] in `table`. The server implements its
//! behaviour.

pub mod flags;
pub mod help;
pub mod metadata;
pub mod traits;

mod error;
mod expiry;
mod keys;
mod name;
mod order;
mod route;
mod spec;
mod syntax;
mod table;
mod tokens;
mod unsupported;

pub use error::CommandError;
pub use expiry::{ExpireCondition, Expiry, ExpiryOverflow};
pub use flags::Flags;
pub use keys::{Keys, is_pattern, keys_of};
pub use metadata::CATEGORIES;
pub use order::Order;
pub use route::Route;
pub use spec::{FindKeys, KeySpec, Spec};
pub use syntax::Arg;
pub use table::acl::AclCommand;
pub use table::bitmaps::{BitAction, BitField, BitFields, BitOp, BitRange, BitUnit, Overflow};
pub use table::client::{ClientAttribute, ClientCommand, EndpointType, ReplyMode, Tracking};
pub use table::client_filter::{ClientFilter, ClientKind, ClientProperty};
pub use table::cluster::ClusterCommand;
pub use table::command_log::{CommandLog, SlowlogCommand};
pub use table::connection::Hello;
pub use table::export::{BackupReport, ExportCommand};
pub use table::functions::{FunctionCommand, RestorePolicy};
pub use table::geo::{
    GeoCommand, GeoDetails, GeoFrom, GeoSearch, GeoShape, GeoUnit, LATITUDE_MAX, parse_coordinates,
};
pub use table::hash_expiry::FieldCommand;
pub use table::hashes::{HashCommand, HashRead, HashWrite};
pub use table::hot_keys::{HotKeySession, HotKeysCommand};
pub use table::increx::{BoundedIncrement, Increment};
pub use table::introspection::{CommandCommand, CommandFilter};
pub use table::keyspace::{KeyTree, ObjectCommand, Restore, Scan, TimeUnit};
pub use table::lists::{End, ListCommand, MoveBatch};
pub use table::memcached::MemcachedCommand;
pub use table::merges::{Aggregate, Merge, MergeReply, SetOperation};
pub use table::packed::Packed;
pub use table::pubsub::{PubSubCommand, Topic, channels_of};
pub use table::scripts::{ScriptCommand, ScriptRef};
pub use table::search::SearchCommand;
pub use table::sentinel::SentinelCommand;
pub use table::server::{ConfigCommand, LatencyCommand, MemoryCommand, Shutdown};
pub use table::sets::{MemberScan, SetCommand};
pub use table::sort::Sort;
pub use table::sorted_sets::{
    AddOptions, LexBound, RangeBy, ScoreBound, SortedRange, SortedSetCommand,
};
pub use table::stream_deletion::{DeliveryCount, References};
pub use table::stream_producers::MessageId;
pub use table::streams::{
    Claim, Delivered, IdOrLast, NewId, PendingRange, StreamCommand, StreamId, StreamRead, Trim,
    TrimTo,
};
pub use table::strings::{Lcs, LcsReply, Set, SetCondition, SetReply};
pub use table::{COMMANDS, SPEC_COUNT, find, find_full};
pub use unsupported::{is_unsupported_category, is_unsupported_command, unsupported_commands};

use crate::resp::Args;

/// The result of parsing a request's arguments.
type Decoded<'a> = Result<Command<'a>, CommandError>;

/// A syntactically valid request. Numbers are parsed; strings borrow from the request buffer.
#[derive(Clone, Copy, Debug, PartialEq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum Command<'a> {
    // Connection.
    /// `PING [message]`
    Ping { message: Option<&'a [u8]> },
    /// `ECHO message`
    Echo { message: &'a [u8] },
    /// `QUIT`
    Quit,
    /// `RESET`
    Reset,
    /// `HELLO [version [AUTH user password] [SETNAME name]]`
    Hello(Hello<'a>),
    /// `AUTH [user] password`
    Auth { user: Option<&'a [u8]>, password: &'a [u8] },
    /// `SELECT index`. The server checks that the database exists.
    Select { db: i64 },
    /// `CLIENT …`
    Client(ClientCommand<'a>),

    // Strings.
    /// `GET key`
    Get { key: &'a [u8] },
    /// `SET key value …`, also SETEX, PSETEX, SETNX and GETSET.
    Set(Set<'a>),
    /// `GETEX key [expiry]`. `None` means that the expiry is not an integer, which is an error only
    /// if the key exists.
    GetEx { key: &'a [u8], expiry: Option<Expiry> },
    /// `GETDEL key`
    GetDel { key: &'a [u8] },
    /// `MGET key…`
    MGet { keys: Keys<'a> },
    /// `MSET (key value)…`
    MSet { pairs: Keys<'a> },
    /// `MSETEX numkeys (key value)… [NX|XX] [expiry]`, and MSETNX, which is the same with NX.
    MSetEx { pairs: Keys<'a>, expiry: Expiry, condition: SetCondition<'a> },
    /// `INCR`, `DECR`, `INCRBY` and `DECRBY`, as a signed increment.
    IncrBy { key: &'a [u8], delta: i64 },
    /// `INCRBYFLOAT key increment`. The increment is kept as text, because a double could lose
    /// digits.
    IncrByFloat { key: &'a [u8], delta: &'a [u8] },
    /// `INCREX key …`
    IncrEx { key: &'a [u8], increment: BoundedIncrement<'a> },
    /// `APPEND key value`
    Append { key: &'a [u8], value: &'a [u8] },
    /// `STRLEN key`
    StrLen { key: &'a [u8] },
    /// `SETRANGE key offset value`; the offset is not negative.
    SetRange { key: &'a [u8], offset: u64, value: &'a [u8] },
    /// `GETRANGE` and `SUBSTR key start end`. Both offsets are inclusive; negative ones count from
    /// the end.
    GetRange { key: &'a [u8], start: i64, end: i64 },
    /// `DELEX key [condition]` and `DELIFEQ key value`
    DelEx { key: &'a [u8], condition: SetCondition<'a> },
    /// `DIGEST key`
    Digest { key: &'a [u8] },
    /// `GETITEM key` (Velodrome extension): returns the version, TTL, client flags and value.
    GetItem { key: &'a [u8] },
    /// `LCS key key [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]`
    Lcs { keys: Keys<'a>, lcs: Lcs },

    // Bitmaps.
    /// `GETBIT key offset`
    GetBit { key: &'a [u8], offset: u64 },
    /// `SETBIT key offset bit`
    SetBit { key: &'a [u8], offset: u64, on: bool },
    /// `BITCOUNT key [start [end [BYTE|BIT]]]`
    BitCount { key: &'a [u8], range: Option<BitRange> },
    /// `BITPOS key bit [start [end [BYTE|BIT]]]`
    BitPos { key: &'a [u8], on: bool, range: Option<BitRange> },
    /// `BITOP operation destination key…`: the destination is the first of the keys.
    BitOp { op: BitOp, keys: Keys<'a> },
    /// `BITFIELD key …` and `BITFIELD_RO key …`
    BitField { key: &'a [u8], fields: BitFields<'a> },

    // Hashes.
    /// `HGET key …`, `HSET key …` and related commands.
    Hash { key: &'a [u8], command: HashCommand<'a> },

    // Lists, sets and sorted sets.
    /// `LPUSH key …`, `LRANGE key …` and related commands.
    List { key: &'a [u8], command: ListCommand<'a> },
    /// `SADD key …`, `SMEMBERS key …` and related commands.
    SetMembers { key: &'a [u8], command: SetCommand<'a> },
    /// `ZADD key …`, `ZRANGE key …` and related commands.
    SortedSet { key: &'a [u8], command: SortedSetCommand<'a> },
    /// `XADD key …`, `XRANGE key …` and related commands.
    Stream { key: &'a [u8], command: StreamCommand<'a> },
    /// `XREAD …` and `XREADGROUP …`
    ReadStreams(StreamRead<'a>),

    /// `GEOADD key …`, `GEOSEARCH key …` and related commands
    Geo { key: &'a [u8], command: GeoCommand<'a> },
    /// `GEOSEARCHSTORE destination source …`
    GeoSearchStore { keys: Keys<'a>, search: GeoSearch<'a> },
    /// `PFADD key element…`
    PfAdd { key: &'a [u8], elements: Args<'a> },
    /// `PFCOUNT key…` and `PFMERGE key source…`
    PfCountOrMerge { keys: Keys<'a>, stores: bool },
    /// `LMOVE source destination …`, `RPOPLPUSH source destination`, and the blocking `BLMOVE` and
    /// `BRPOPLPUSH`. With a `batch`, `LMOVEM` and `BLMOVEM`.
    ListMove { keys: Keys<'a>, from: End, to: End, batch: Option<MoveBatch>, block_ms: Option<u64> },
    /// `SMOVE source destination member`
    SetMove { keys: Keys<'a>, member: &'a [u8] },
    /// `LMPOP` and `ZMPOP numkeys key… end [COUNT count]`, and the blocking pops such as `BLPOP`.
    /// Without a count, the reply does not nest the element in an array.
    MultiPop { keys: Keys<'a>, sorted: bool, end: End, count: Option<u64>, block_ms: Option<u64> },
    /// `SINTER key…`, `ZUNIONSTORE destination …` and related commands.
    Merge(Merge<'a>),
    /// `SORT key …` and `SORT_RO key …`
    Sort { keys: Keys<'a>, sort: Sort<'a> },
    /// `ZRANGESTORE destination source …`
    RangeStore { keys: Keys<'a>, range: SortedRange<'a> },

    // Packed types.
    /// A command of a packed type on one key.
    Packed { key: &'a [u8], command: Packed<'a> },
    /// The same on several keys, which is that command on each of them.
    PackedKeys { keys: Keys<'a>, command: Packed<'a> },

    // Keys.
    /// `DEL key…` and `UNLINK key…`
    Del { keys: Keys<'a> },
    /// `EXISTS key…`
    Exists { keys: Keys<'a> },
    /// `TOUCH key…`
    Touch { keys: Keys<'a> },
    /// `EXPIRE`, `PEXPIRE`, `EXPIREAT`, `PEXPIREAT key time [NX|XX|GT|LT]`
    Expire { key: &'a [u8], expiry: Expiry, condition: ExpireCondition },
    /// `TTL`, `PTTL`, `EXPIRETIME`, `PEXPIRETIME key`
    Ttl { key: &'a [u8], unit: TimeUnit, absolute: bool },
    /// `PERSIST key`
    Persist { key: &'a [u8] },
    /// `TYPE key`
    Type { key: &'a [u8] },
    /// `RENAME key newkey`, and `RENAMENX`, which does not replace an existing key.
    Rename { keys: Keys<'a>, nx: bool },
    /// `COPY source destination [DB index] [REPLACE]`. The server checks that the database exists.
    Copy { keys: Keys<'a>, db: Option<i64>, replace: bool },
    /// `DUMP key`
    Dump { key: &'a [u8] },
    /// `DUMPITEM key` (Velodrome extension): returns the `DUMP` payload, the expiry time and the client flags.
    DumpItem { key: &'a [u8] },
    /// `RESTORE key ttl payload …`
    Restore { key: &'a [u8], restore: Restore<'a> },
    /// `MOVE key index`
    Move { key: &'a [u8], db: i64 },
    /// `KEYS pattern`
    Keys { pattern: &'a [u8] },
    /// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
    Scan(Scan<'a>),
    /// `RM cursor [MATCH pattern] [TYPE type] [COUNT n]`
    Remove(Scan<'a>),
    /// `RANDOMKEY`
    RandomKey,
    /// `OBJECT …`
    Object(ObjectCommand<'a>),
    /// `WAIT replicas timeout`. A timeout of 0 blocks indefinitely.
    Wait { replicas: i64, timeout_ms: u64 },
    /// `WAITAOF local replicas timeout`
    WaitAof { local: bool, replicas: i64, timeout_ms: u64 },

    // Transactions.
    /// `MULTI`
    Multi,
    /// `EXEC`
    Exec,
    /// `DISCARD`
    Discard,
    /// `WATCH key…`
    Watch { keys: Keys<'a> },
    /// `UNWATCH`
    Unwatch,

    // Server.
    /// `DBSIZE`
    DbSize,
    /// `FLUSHDB [ASYNC|SYNC]`
    FlushDb,
    /// `FLUSHALL [ASYNC|SYNC]`
    FlushAll,
    /// `SWAPDB index index`
    SwapDb { dbs: [i64; 2] },
    /// `MONITOR`
    Monitor,
    /// `HOTKEYS [COUNT count]` (Velodrome extension).
    HotKeys { count: u64 },
    /// `HOTKEYS TRANSACTIONS` (Velodrome extension).
    HotTransactions,
    /// `HOTKEYS START …`, `STOP`, `GET` and `RESET`
    TrackHotKeys(HotKeysCommand<'a>),
    /// `MODULE LIST`
    Modules,
    /// `BIGKEYS [COUNT count]` (Velodrome extension).
    BigKeys { count: u64 },
    /// `KEYTREE [PREFIX prefix] [SEPARATOR separator] [COUNT count]` (Velodrome extension).
    KeyTree(KeyTree<'a>),
    /// `QUEUES [LOCAL]` (Velodrome extension).
    Queues { is_local: bool },
    /// `GAUGES` (Velodrome extension).
    Gauges,
    /// `EXPORT BEGIN|CHANGES|END …` (Velodrome extension).
    Export(ExportCommand),
    /// `EXPORT REPORT …` (Velodrome extension).
    ReportBackup(BackupReport<'a>),
    /// `INFO [section…]`
    Info { sections: Args<'a> },
    /// `TIME`
    Time,
    /// `ROLE`
    Role,
    /// `SAVE`
    Save,
    /// `BGSAVE [SCHEDULE]`
    BgSave,
    /// `BGREWRITEAOF`
    BgRewriteAof,
    /// `SYNC`
    Sync,
    /// `REPLCONF (option value)…`, with the options that `redis-cli --rdb` sends.
    ReplicaConfig { is_rdb_only: bool },
    /// `LASTSAVE`
    LastSave,
    /// `SHUTDOWN [NOSAVE|SAVE] [NOW] [FORCE] [ABORT]`
    Shutdown(Shutdown),
    /// `CONFIG …`
    Config(ConfigCommand<'a>),
    /// `ACL …`
    Acl(AclCommand<'a>),
    /// `COMMAND …`
    Command(CommandCommand<'a>),
    /// `MEMORY …`
    Memory(MemoryCommand<'a>),
    /// `SLOWLOG …` and `COMMANDLOG …`
    Slowlog(CommandLog, SlowlogCommand),
    /// The `HELP` of a container that needs nothing else in common, such as `XINFO`.
    Help { container: &'a [u8] },
    /// `LATENCY …`
    Latency(LatencyCommand<'a>),

    // Cluster.
    /// `CLUSTER …`
    Cluster(ClusterCommand<'a>),
    /// `SENTINEL …`
    Sentinel(SentinelCommand<'a>),
    /// `READONLY`
    ReadOnly,
    /// `READWRITE`
    ReadWrite,
    /// `ASKING`
    Asking,

    /// `FT.…`
    Search(SearchCommand<'a>),

    /// A memcached request.
    Memcached(MemcachedCommand<'a>),

    // Scripts.
    /// `EVAL`, `EVALSHA`, `FCALL script numkeys key… arg…`
    Eval { script: ScriptRef<'a>, keys: Keys<'a>, args: Args<'a>, read_only: bool },
    /// `FUNCTION …`
    Function(FunctionCommand<'a>),
    /// `SCRIPT …`
    Script(ScriptCommand<'a>),

    // Pub/sub.
    /// `SUBSCRIBE`, `PSUBSCRIBE`, `SSUBSCRIBE name…`
    Subscribe { topic: Topic, names: Args<'a> },
    /// `UNSUBSCRIBE`, `PUNSUBSCRIBE`, `SUNSUBSCRIBE [name…]`. No names means all subscriptions.
    Unsubscribe { topic: Topic, names: Args<'a> },
    /// `PUBLISH` and `SPUBLISH channel message`
    Publish { topic: Topic, channel: &'a [u8], text: &'a [u8] },
    /// `PUBSUB …`
    PubSub(PubSubCommand<'a>),
}

impl<'a> Command<'a> {
    /// The timeout of a blocking command, where 0 blocks indefinitely. `None` if it never blocks.
    #[must_use]
    pub fn block_ms(&self) -> Option<u64> {
        match self {
            Self::ListMove { block_ms, .. } | Self::MultiPop { block_ms, .. } => *block_ms,
            Self::ReadStreams(read) => read.block_ms,
            _ => None,
        }
    }

    /// Looks up and decodes the request `args`.
    ///
    /// To check the command's flags first, call [`Spec::of`] and [`Spec::decode`] instead.
    ///
    /// # Errors
    /// The error to send to the client.
    ///
    /// # Panics
    /// If `args` is empty, which the parsers rule out.
    #[inline]
    pub fn decode(args: Args<'a>) -> Result<Self, CommandError> {
        Spec::of(args)?.decode(args)
    }
}
