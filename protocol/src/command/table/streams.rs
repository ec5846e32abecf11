//! Streams: XADD, XREADGROUP and related commands.

use std::num::NonZeroU32;

use crate::command::flags::{BLOCKING, DENYOOM, FAST, READONLY, WRITE};
use crate::command::spec::{KeySpec, Spec};
use crate::command::tokens::{Tokens, integer, is, timeout_ms};
use crate::command::{Command, CommandError, Decoded, Keys, Order};
use crate::resp::Args;

use super::stream_deletion::{DeliveryCount, References};
use super::stream_producers::MessageId;

/// The ID of a stream entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    /// Usually a time in milliseconds.
    pub ms: u64,
    /// The sequence number within that millisecond.
    pub seq: u64,
}

impl StreamId {
    /// The highest ID.
    pub const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };

    /// The next ID, or `None` for the highest.
    #[must_use]
    pub fn next(self) -> Option<Self> {
        match self.seq.checked_add(1) {
            Some(seq) => Some(Self { seq, ..self }),
            None => Some(Self { ms: self.ms.checked_add(1)?, seq: 0 }),
        }
    }

    /// The previous ID, or `None` for the lowest.
    #[must_use]
    pub fn previous(self) -> Option<Self> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(Self { seq, ..self }),
            None => Some(Self { ms: self.ms.checked_sub(1)?, seq: u64::MAX }),
        }
    }

    /// Parses `ms-seq`, or just `ms` with `seq` as the default sequence number.
    ///
    /// # Errors
    /// If the ID is malformed.
    pub fn parse(token: &[u8], seq: u64) -> Result<Self, CommandError> {
        const INVALID: CommandError =
            CommandError::Static("ERR Invalid stream ID specified as stream command argument");
        let number = |digits: &[u8]| {
            let append = |number: u64, digit: &u8| {
                number.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)?.into())
            };
            digits.iter().try_fold(0, append).filter(|_| !digits.is_empty())
        };
        let id = match token.iter().position(|byte| *byte == b'-') {
            Some(at) => number(&token[..at]).zip(number(&token[at + 1..])),
            None => number(token).map(|ms| (ms, seq)),
        };
        id.map(|(ms, seq)| Self { ms, seq }).ok_or(INVALID)
    }
}

impl std::fmt::Display for StreamId {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}-{}", self.ms, self.seq)
    }
}

/// The ID argument of XADD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewId {
    /// `*`: generate it from the current time.
    Auto,
    /// `ms-*`: generate only the sequence number.
    AutoSequence(u64),
    /// An explicit ID.
    Explicit(StreamId),
}

/// The trimming options of XADD and XTRIM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trim {
    /// The strategy and threshold.
    pub to: TrimTo,
    /// The maximum number of entries to remove, if LIMIT is given.
    pub limit: Option<NonZeroU32>,
    /// `~`: more entries than the threshold may stay.
    pub is_approximate: bool,
    /// What happens to entries that consumer groups refer to.
    pub references: References,
}

/// What a trimmed stream keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrimTo {
    /// `MAXLEN`: at most this many entries.
    Len(u64),
    /// `MINID`: the entries from this ID on.
    Id(StreamId),
}

/// An ID, or `None` for `$`, the stream's last ID.
pub type IdOrLast = Option<StreamId>;

/// A command on a stream.
#[derive(Clone, Copy, Debug, PartialEq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum StreamCommand<'a> {
    /// `XADD key [NOMKSTREAM] [IDMP pid iid|IDMPAUTO pid] [MAXLEN|MINID …] id (field value)…`
    Add {
        if_exists: bool,
        message: Option<MessageId<'a>>,
        trim: Option<Trim>,
        id: NewId,
        fields: Args<'a>,
    },
    /// `XLEN key`
    Len,
    /// `XRANGE key start end [COUNT count]` and `XREVRANGE`; both ends are included.
    Range { start: StreamId, end: StreamId, reversed: bool, count: Option<u64> },
    /// `XDEL key id…`
    Delete { ids: Args<'a> },
    /// `XDELEX key [references] IDS count id…`, and `XACKDEL key group …`
    DeleteEach { group: Option<&'a [u8]>, references: References, ids: Args<'a> },
    /// `XNACK key group mode IDS count id… [RETRYCOUNT count] [FORCE]`
    Release { group: &'a [u8], ids: Args<'a>, count: DeliveryCount, force: bool },
    /// `XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]`
    Configure { duration_s: Option<u64>, messages_max: Option<u64> },
    /// `XIDMPRECORD key producer message id`
    RecordMessage { producer: &'a [u8], message: &'a [u8], id: StreamId },
    /// `XTRIM key MAXLEN|MINID …`
    Trim(Trim),
    /// `XSETID key id [ENTRIESADDED count] [MAXDELETEDID id]`
    SetId { id: StreamId, entries_added: Option<u64>, max_deleted: Option<StreamId> },
    /// `XACK key group id…`
    Ack { group: &'a [u8], ids: Args<'a> },
    /// `XPENDING key group [[IDLE min-idle-time] start end count [consumer]]`
    Pending { group: &'a [u8], range: Option<PendingRange<'a>> },
    /// `XCLAIM key group consumer min-idle-time id… …`
    Claim { group: &'a [u8], consumer: &'a [u8], ids: Args<'a>, claim: Claim },
    /// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`
    AutoClaim { group: &'a [u8], consumer: &'a [u8], start: StreamId, count: u64, claim: Claim },
    /// `XGROUP CREATE key group id|$ [MKSTREAM] [ENTRIESREAD count]`
    CreateGroup { group: &'a [u8], id: IdOrLast, mkstream: bool, entries_read: Option<u64> },
    /// `XGROUP SETID key group id|$ [ENTRIESREAD count]`
    SetGroupId { group: &'a [u8], id: IdOrLast, entries_read: Option<u64> },
    /// `XGROUP DESTROY key group`
    DestroyGroup { group: &'a [u8] },
    /// `XGROUP CREATECONSUMER key group consumer`
    CreateConsumer { group: &'a [u8], consumer: &'a [u8] },
    /// `XGROUP DELCONSUMER key group consumer`
    DeleteConsumer { group: &'a [u8], consumer: &'a [u8] },
    /// `XINFO STREAM key [FULL [COUNT count]]`. A count of 0 means all entries.
    Info { full: Option<u64> },
    /// `XINFO GROUPS key`
    InfoGroups,
    /// `XINFO CONSUMERS key group`
    InfoConsumers { group: &'a [u8] },
}

/// Which pending entries `XPENDING` lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingRange<'a> {
    /// The minimum time since the last delivery.
    pub idle_ms: u64,
    /// The first ID.
    pub start: StreamId,
    /// The last ID.
    pub end: StreamId,
    /// The maximum number of entries.
    pub count: u64,
    /// Only the entries of this consumer.
    pub consumer: Option<&'a [u8]>,
}

/// The options of XCLAIM and XAUTOCLAIM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The minimum time since the last delivery.
    pub min_idle_ms: u64,
    /// The delivery time to record. Defaults to now.
    pub delivered: Option<Delivered>,
    /// `RETRYCOUNT`: the delivery count to set, or [`INCREMENT_COUNT`](Self::INCREMENT_COUNT).
    pub retry_count: u64,
    /// `FORCE`: also claim entries that are not pending.
    pub force: bool,
    /// `JUSTID`: return only the IDs.
    pub just_id: bool,
    /// `LASTID`: advance the consumer group's last delivered ID to this one.
    pub last_id: StreamId,
}

impl Claim {
    /// The `retry_count` without RETRYCOUNT: increment the delivery count.
    pub const INCREMENT_COUNT: u64 = u64::MAX;

    /// The default options with this minimum idle time.
    fn with_min_idle(min_idle_ms: u64) -> Self {
        let retry_count = Self::INCREMENT_COUNT;
        Self {
            min_idle_ms,
            delivered: None,
            retry_count,
            force: false,
            just_id: false,
            last_id: StreamId::default(),
        }
    }
}

/// The delivery time to record for a claimed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivered {
    /// `IDLE`: this many milliseconds ago.
    Ago(u64),
    /// `TIME`: Unix time in milliseconds.
    At(u64),
}

/// `XREAD` and `XREADGROUP`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct StreamRead<'a> {
    /// The keys, followed by an ID for each to read after: `$` is the last ID, `+` selects
    /// the last entry, and `>` the entries not yet delivered to the consumer group.
    pub streams: Args<'a>,
    /// The maximum number of entries per stream. 0 means no limit.
    pub count: u64,
    /// `MAXCOUNT`: the maximum number of entries of all streams. 0 means no limit.
    pub total_count_max: u32,
    /// `MAXSIZE`: no entry is added to a reply that has this many bytes. 0 means no limit.
    pub size_max: u32,
    /// The consumer group and the consumer.
    pub group: Option<(&'a [u8], &'a [u8])>,
    /// `NOACK`: do not add the entries to the pending entries list.
    pub no_ack: bool,
    /// `CLAIM`: first claim the pending entries that have been idle for this long.
    pub claim_idle_ms: Option<u64>,
    /// See [`Command::block_ms`].
    pub block_ms: Option<u64>,
    /// `TELLLAST` (Velodrome extension): if there are no new entries, return each stream's last ID.
    pub returns_last_ids: bool,
}

impl<'a> StreamRead<'a> {
    /// The stream keys.
    #[must_use]
    pub fn keys(&self) -> Keys<'a> {
        Keys::plain(self.streams.range(0..self.streams.len() / 2))
    }

    /// The ID for each key.
    #[must_use]
    pub fn ids(&self) -> Args<'a> {
        self.streams.slice(self.streams.len() / 2)
    }
}

const RANGE_COST: &str = "O(log N + M) with M the entries read";
const READS: &[KeySpec] = &[KeySpec::one(1, &["RO", "access"])];
const UPDATES: &[KeySpec] = &[KeySpec::one(1, &["RW", "update"])];

pub(super) const SPECS: &[Spec] = &[
    Spec::new("xadd", -5, WRITE.and(DENYOOM).and(FAST), add)
        .doc("5.0.0", "Appends an entry to a stream, optionally trimming it")
        .complexity("O(log N), and O(M) for M entries that are trimmed")
        .tips(&["nondeterministic_output"])
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .syntax(
            "key [NOMKSTREAM]@6.2.0 [condition: KEEPREF | DELREF | ACKED]@8.2.0 \
             [idmp: IDMPAUTO pid | IDMP (idmp-with-id: pid iid)]@8.6.0 \
             [trim: (strategy: MAXLEN | MINID) [operator: = | ~] threshold [LIMIT count:int]] \
             (id-selector: * | id) (data: field value)...",
        )
        .ordered(Order::SIGNAL),
    Spec::new("xlen", 2, READONLY.and(FAST), |args| with_key(args, 1, StreamCommand::Len))
        .doc("5.0.0", "Returns the number of entries in a stream")
        .complexity("O(log N)")
        .keys(&[KeySpec::one(1, &["RO"])])
        .syntax("key"),
    Spec::new("xrange", -4, READONLY, |args| range(args, false))
        .doc("5.0.0", "Returns the stream entries in an ID range")
        .complexity(RANGE_COST)
        .keys(READS)
        .syntax("key start end [COUNT count:int]"),
    Spec::new("xrevrange", -4, READONLY, |args| range(args, true))
        .doc("5.0.0", "Returns the stream entries in an ID range, newest first")
        .complexity(RANGE_COST)
        .keys(READS)
        .syntax("key end start [COUNT count:int]"),
    Spec::new("xdel", -3, WRITE.and(FAST), |args| {
        with_key(args, 1, StreamCommand::Delete { ids: args.slice(2) })
    })
    .doc("5.0.0", "Deletes stream entries by ID")
    .complexity("O(log N) for each entry")
    .keys(&[KeySpec::one(1, &["RW", "delete"])])
    .syntax("key id...")
    .ordered(Order::PARALLEL),
    Spec::new("xtrim", -4, WRITE, |args| {
        let (mut options, mut tokens) = (TrimOptions::default(), Tokens::new(args, 2));
        while let Some(token) = tokens.next() {
            if !options.take(token, &mut tokens)? {
                return Err(CommandError::Syntax);
            }
        }
        with_key(args, 1, StreamCommand::Trim(options.finish()?.ok_or(CommandError::Syntax)?))
    })
    .doc("5.0.0", "Trims a stream to a maximum length or a minimum ID")
    .complexity("O(log N + M) with M the entries deleted")
    .tips(&["nondeterministic_output"])
    .keys(&[KeySpec::one(1, &["RW", "delete"])])
    .syntax(
        "key (trim: (strategy: MAXLEN | MINID) [operator: = | ~] threshold [LIMIT count:int]) \
         [condition: KEEPREF | DELREF | ACKED]@8.2.0",
    )
    .ordered(Order::PARALLEL),
    Spec::new("xsetid", -3, WRITE.and(DENYOOM).and(FAST), set_id)
        .doc("5.0.0", "Sets the last generated ID of a stream")
        .keys(UPDATES)
        .syntax(
            "key last-id [ENTRIESADDED entries-added:int]@7.0.0 \
             [MAXDELETEDID max-deleted-id]@7.0.0",
        )
        .ordered(Order::PARALLEL),
    Spec::new("xread", -4, READONLY.and(BLOCKING), |args| read(args, 1, None))
        .doc("5.0.0", "Returns the stream entries after the given IDs, optionally blocking")
        .complexity(RANGE_COST)
        .keys(&[KeySpec::streams(1, &["RO", "access"])])
        .not_routed_by_key()
        .syntax(
            "[COUNT count:int] [MAXCOUNT maxcount:int]@8.10.0 [MAXSIZE maxsize:int]@8.10.0 \
             [BLOCK milliseconds:int] STREAMS (streams: key... id...)",
        ),
    Spec::new("xreadgroup", -7, WRITE.and(BLOCKING), |args| {
        if !is(args.get(1), "GROUP") {
            return Err(CommandError::Static("ERR Missing GROUP option for XREADGROUP"));
        }
        read(args, 4, Some((args.get(2), args.get(3))))
    })
    .doc("5.0.0", "Reads stream entries as a member of a consumer group, optionally blocking")
    .complexity(RANGE_COST)
    .keys(&[KeySpec::streams(4, &["RO", "access"])])
    .not_routed_by_key()
    .syntax(
        "GROUP (group-block: group consumer) [COUNT count:int] [MAXCOUNT maxcount:int]@8.10.0 \
         [MAXSIZE maxsize:int]@8.10.0 [BLOCK milliseconds:int] [CLAIM min-idle-time:int]@8.4.0 \
         [NOACK] STREAMS (streams: key... id...)",
    )
    .ordered(Order::PARALLEL)
    .notifies(""),
    Spec::new("xack", -4, WRITE.and(FAST), |args| {
        with_key(args, 1, StreamCommand::Ack { group: args.get(2), ids: args.slice(3) })
    })
    .doc("5.0.0", "Acknowledges pending entries of a consumer group")
    .complexity("O(log N) for each entry")
    .keys(UPDATES)
    .syntax("key group id...")
    .ordered(Order::PARALLEL)
    .notifies(""),
    Spec::new("xpending", -3, READONLY, pending)
        .doc("5.0.0", "Returns the pending entries of a consumer group, or a summary")
        .complexity("O(N) with N the entries listed")
        .tips(&["nondeterministic_output"])
        .keys(READS)
        .syntax(
            "key group [filters: [IDLE min-idle-time:int]@6.2.0 start end count:int [consumer]]",
        ),
    Spec::new("xclaim", -6, WRITE.and(FAST), claim)
        .doc("5.0.0", "Transfers pending entries to another consumer")
        .complexity("O(log N) for each entry")
        .tips(&["nondeterministic_output"])
        .keys(UPDATES)
        .syntax(
            "key group consumer min-idle-time id... [IDLE ms:int] \
             [TIME unix-time-milliseconds:time] [RETRYCOUNT count:int] [FORCE] [JUSTID] \
             [LASTID lastid]",
        )
        .ordered(Order::PARALLEL)
        .notifies(""),
    Spec::new("xautoclaim", -6, WRITE.and(FAST), auto_claim)
        .doc("6.2.0", "Scans for idle pending entries and transfers them to a consumer")
        .complexity("O(N) with N the entries scanned")
        .tips(&["nondeterministic_output"])
        .keys(&[KeySpec::one(1, &["RW", "delete"])])
        .syntax("key group consumer min-idle-time start [COUNT count:int] [JUSTID]")
        .ordered(Order::PARALLEL)
        .notifies(""),
    Spec::container("xgroup", "5.0.0", "Manages consumer groups", XGROUP),
    Spec::container("xinfo", "5.0.0", "Inspects streams, consumer groups and consumers", XINFO),
];

const XGROUP: &[Spec] = &[
    Spec::new("xgroup|create", -5, WRITE.and(DENYOOM), |args| {
        let (mut mkstream, mut entries_read) = (false, None);
        let mut tokens = Tokens::new(args, 5);
        while let Some(token) = tokens.next() {
            match () {
                () if is(token, "MKSTREAM") => mkstream = true,
                () if is(token, "ENTRIESREAD") => entries_read = Some(read_count(&mut tokens)?),
                () => return Err(CommandError::subcommand_syntax("XGROUP", b"CREATE")),
            }
        }
        let (group, id) = (args.get(3), id_or_last(args.get(4))?);
        with_key(args, 2, StreamCommand::CreateGroup { group, id, mkstream, entries_read })
    })
    .doc("5.0.0", "Creates a consumer group on a stream")
    .keys(&[KeySpec::one(2, &["RW", "insert"])])
    .syntax("key group (id-selector: id | $) [MKSTREAM] [ENTRIESREAD entries-read:int]@7.0.0")
    .ordered(Order::PARALLEL)
    .notifies("xgroup-create"),
    Spec::new("xgroup|setid", -5, WRITE, |args| {
        let (mut entries_read, mut tokens) = (None, Tokens::new(args, 5));
        while let Some(token) = tokens.next() {
            match is(token, "ENTRIESREAD") {
                true => entries_read = Some(read_count(&mut tokens)?),
                false => return Err(CommandError::subcommand_syntax("XGROUP", b"SETID")),
            }
        }
        let id = match args.get(4) {
            b"-" => Some(StreamId::default()),
            b"+" => Some(StreamId::MAX),
            id => id_or_last(id)?,
        };
        let group = args.get(3);
        with_key(args, 2, StreamCommand::SetGroupId { group, id, entries_read })
    })
    .doc("5.0.0", "Sets a consumer group's last delivered ID")
    .keys(&[KeySpec::one(2, &["RW", "update"])])
    .syntax("key group (id-selector: id | $) [ENTRIESREAD entries-read:int]@7.0.0")
    .ordered(Order::PARALLEL)
    .notifies("xgroup-setid"),
    Spec::new("xgroup|destroy", 4, WRITE, |args| {
        with_key(args, 2, StreamCommand::DestroyGroup { group: args.get(3) })
    })
    .doc("5.0.0", "Deletes a consumer group")
    .complexity("O(N) with N the group's pending entries")
    .keys(&[KeySpec::one(2, &["RW", "delete"])])
    .syntax("key group")
    .ordered(Order::PARALLEL)
    .notifies("xgroup-destroy"),
    Spec::new("xgroup|createconsumer", 5, WRITE.and(DENYOOM), |args| {
        let (group, consumer) = (args.get(3), args.get(4));
        with_key(args, 2, StreamCommand::CreateConsumer { group, consumer })
    })
    .doc("6.2.0", "Adds a consumer to a consumer group")
    .keys(&[KeySpec::one(2, &["RW", "insert"])])
    .syntax("key group consumer")
    .ordered(Order::PARALLEL)
    .notifies("xgroup-createconsumer"),
    Spec::new("xgroup|delconsumer", 5, WRITE, |args| {
        let (group, consumer) = (args.get(3), args.get(4));
        with_key(args, 2, StreamCommand::DeleteConsumer { group, consumer })
    })
    .doc("5.0.0", "Removes a consumer from a consumer group")
    .keys(&[KeySpec::one(2, &["RW", "delete"])])
    .syntax("key group consumer")
    .ordered(Order::PARALLEL)
    .notifies("xgroup-delconsumer"),
    Spec::help("xgroup|help", "5.0.0"),
];

const XINFO: &[Spec] = &[
    Spec::new("xinfo|stream", -3, READONLY, |args| {
        let mut tokens = Tokens::new(args, 3);
        let full = match tokens.next() {
            None => None,
            Some(token) if !is(token, "FULL") => return Err(CommandError::Syntax),
            Some(_) => match tokens.next() {
                None => Some(10),
                Some(token) if is(token, "COUNT") && tokens.remaining() == 1 => {
                    Some(u64::try_from(tokens.integer()?).unwrap_or(0))
                }
                Some(_) => return Err(CommandError::Syntax),
            },
        };
        with_key(args, 2, StreamCommand::Info { full })
    })
    .doc("5.0.0", "Returns the metadata of a stream")
    .keys(&[KeySpec::one(2, &["RO", "access"])])
    .syntax("key [full-block: FULL [COUNT count:int]]"),
    Spec::new("xinfo|groups", 3, READONLY, |args| with_key(args, 2, StreamCommand::InfoGroups))
        .doc("5.0.0", "Lists the consumer groups of a stream")
        .keys(&[KeySpec::one(2, &["RO", "access"])])
        .syntax("key"),
    Spec::new("xinfo|consumers", 4, READONLY, |args| {
        with_key(args, 2, StreamCommand::InfoConsumers { group: args.get(3) })
    })
    .doc("5.0.0", "Lists the consumers in a consumer group")
    .tips(&["nondeterministic_output"])
    .keys(&[KeySpec::one(2, &["RO", "access"])])
    .syntax("key group"),
    Spec::help("xinfo|help", "5.0.0"),
];

fn with_key<'a>(args: Args<'a>, key: usize, command: StreamCommand<'a>) -> Decoded<'a> {
    Ok(Command::Stream { key: args.get(key), command })
}

/// Parses the value of ENTRIESREAD for XGROUP CREATE and SETID.
fn read_count(tokens: &mut Tokens<'_>) -> Result<u64, CommandError> {
    const INVALID: CommandError =
        CommandError::Static("ERR value for ENTRIESREAD must be positive or -1");
    let count = tokens.integer()?;
    // -1 means unknown.
    if count == -1 { Ok(u64::MAX) } else { u64::try_from(count).map_err(|_| INVALID) }
}

/// Parses the value of MAXCOUNT or MAXSIZE.
fn limit(tokens: &mut Tokens<'_>, error: &'static str) -> Result<u64, CommandError> {
    let limit = u64::try_from(tokens.integer()?).ok().filter(|limit| *limit > 0);
    limit.ok_or(CommandError::Static(error))
}

/// Parses a stream ID, or `$` (the stream's last ID) as `None`.
fn id_or_last(token: &[u8]) -> Result<IdOrLast, CommandError> {
    if token == b"$" { Ok(None) } else { StreamId::parse(token, 0).map(Some) }
}

/// Decodes XADD.
fn add(args: Args<'_>) -> Decoded<'_> {
    let (mut if_exists, mut message, mut options) = (false, None, TrimOptions::default());
    // `velodrome data` marks a message that a Redis primary has found to be new, and has given its ID.
    let is_replayed = is(args.get(2), "REPLAYED");
    let mut tokens = Tokens::new(args, 2 + usize::from(is_replayed));
    let id = loop {
        let Some(token) = tokens.next() else {
            return Err(CommandError::WrongArity { command: "xadd" });
        };
        if is(token, "NOMKSTREAM") {
            if_exists = true;
        } else if let Some(found) = MessageId::parse(token, &mut tokens)? {
            if message.replace(found).is_some() {
                return Err(CommandError::Static(
                    "ERR syntax error, IDMP/IDMPAUTO specified multiple times",
                ));
            }
        } else if !options.take(token, &mut tokens)? {
            break token;
        }
    };
    let id = match id {
        b"*" => NewId::Auto,
        _ => match id.strip_suffix(b"-*") {
            Some(ms) => NewId::AutoSequence(StreamId::parse(ms, 0)?.ms),
            None => NewId::Explicit(StreamId::parse(id, 0)?),
        },
    };
    if message.is_some() && id != NewId::Auto && !is_replayed {
        return Err(CommandError::Static(
            "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
        ));
    }
    if id == NewId::Explicit(StreamId::default()) {
        return Err(CommandError::Static("ERR The ID specified in XADD must be greater than 0-0"));
    }

    let trim = options.finish()?;
    let fields = args.slice(args.len() - tokens.remaining());
    if fields.is_empty() || !fields.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity { command: "xadd" });
    }
    with_key(args, 1, StreamCommand::Add { if_exists, message, trim, id, fields })
}

/// The trimming options of XADD and XTRIM, which may come in any order.
#[derive(Default)]
struct TrimOptions {
    to: Option<TrimTo>,
    is_approximate: bool,
    limit: Option<u64>,
    references: Option<References>,
}

impl TrimOptions {
    /// Consumes the option that starts with `token`. Returns false if it is not one of these.
    fn take(&mut self, token: &[u8], tokens: &mut Tokens<'_>) -> Result<bool, CommandError> {
        if let (None, Some(references)) = (self.references, References::parse(token)) {
            self.references = Some(references);
        } else if is(token, "LIMIT") {
            self.limit = Some(tokens.unsigned("ERR The LIMIT argument must be >= 0.")?);
        } else if is(token, "MAXLEN") || is(token, "MINID") {
            if self.to.is_some() {
                let text = "ERR syntax error, MAXLEN and MINID options at the same time are not compatible";
                return Err(CommandError::Static(text));
            }
            let mut threshold = tokens.value()?;
            self.is_approximate = threshold == b"~";
            if self.is_approximate || threshold == b"=" {
                threshold = tokens.value()?;
            }
            let negative = CommandError::Static("ERR The MAXLEN argument must be >= 0.");
            self.to = Some(match is(token, "MAXLEN") {
                true => TrimTo::Len(u64::try_from(integer(threshold)?).map_err(|_| negative)?),
                false => TrimTo::Id(StreamId::parse(threshold, 0)?),
            });
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn finish(self) -> Result<Option<Trim>, CommandError> {
        let text = match (self.to, self.limit) {
            (None, Some(_)) => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            (_, Some(_)) if !self.is_approximate => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            (to, limit) => {
                // LIMIT 0 means no limit, and no stream has more entries than the maximum.
                let limit = limit.map(|limit| {
                    u32::try_from(limit).ok().and_then(NonZeroU32::new).unwrap_or(NonZeroU32::MAX)
                });
                return Ok(to.map(|to| Trim {
                    to,
                    limit,
                    is_approximate: self.is_approximate,
                    references: self.references.unwrap_or_default(),
                }));
            }
        };
        Err(CommandError::Static(text))
    }
}

/// Parses the bounds of an ID range into inclusive ones. The prefix `(` marks an exclusive bound.
fn interval(start: &[u8], end: &[u8]) -> Result<(StreamId, StreamId), CommandError> {
    let start = match start {
        b"-" => StreamId::default(),
        b"+" => StreamId::MAX,
        [b'(', id @ ..] => StreamId::parse(id, 0)?
            .next()
            .ok_or(CommandError::Static("ERR invalid start ID for the interval"))?,
        id => StreamId::parse(id, 0)?,
    };
    let end = match end {
        b"-" => StreamId::default(),
        b"+" => StreamId::MAX,
        [b'(', id @ ..] => StreamId::parse(id, u64::MAX)?
            .previous()
            .ok_or(CommandError::Static("ERR invalid end ID for the interval"))?,
        id => StreamId::parse(id, u64::MAX)?,
    };
    Ok((start, end))
}

/// Decodes XRANGE and XREVRANGE.
fn range(args: Args<'_>, reversed: bool) -> Decoded<'_> {
    let (first, second) = (args.get(2), args.get(3));
    let (start, end) = if reversed { interval(second, first)? } else { interval(first, second)? };
    let (mut count, mut tokens) = (None, Tokens::new(args, 4));
    while let Some(token) = tokens.next() {
        if !is(token, "COUNT") {
            return Err(CommandError::Syntax);
        }
        count = Some(u64::try_from(tokens.integer()?).unwrap_or(0));
    }
    with_key(args, 1, StreamCommand::Range { start, end, reversed, count })
}

/// Decodes XSETID.
fn set_id(args: Args<'_>) -> Decoded<'_> {
    let (id, mut entries_added, mut max_deleted) = (StreamId::parse(args.get(2), 0)?, None, None);
    let mut tokens = Tokens::new(args, 3);
    while let Some(token) = tokens.next() {
        if is(token, "ENTRIESADDED") {
            entries_added = Some(tokens.unsigned("ERR entries_added must be positive")?);
        } else if is(token, "MAXDELETEDID") {
            max_deleted = Some(StreamId::parse(tokens.value()?, 0)?);
        } else {
            return Err(CommandError::Syntax);
        }
    }
    if max_deleted.is_some_and(|deleted| id < deleted) {
        let text =
            "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id";
        return Err(CommandError::Static(text));
    }
    with_key(args, 1, StreamCommand::SetId { id, entries_added, max_deleted })
}

/// Decodes XPENDING.
fn pending(args: Args<'_>) -> Decoded<'_> {
    let (group, mut at) = (args.get(2), 3);
    if args.len() == 3 {
        return with_key(args, 1, StreamCommand::Pending { group, range: None });
    }
    let mut idle_ms = 0;
    if is(args.get(3), "IDLE") {
        idle_ms =
            u64::try_from(integer(args.try_get(4).ok_or(CommandError::Syntax)?)?).unwrap_or(0);
        at = 5;
    }
    let (3..=4) = args.len() - at else { return Err(CommandError::Syntax) };
    let count = u64::try_from(integer(args.get(at + 2))?).unwrap_or(0);
    let (start, end) = interval(args.get(at), args.get(at + 1))?;
    let consumer = args.try_get(at + 3);
    let range = Some(PendingRange { idle_ms, start, end, count, consumer });
    with_key(args, 1, StreamCommand::Pending { group, range })
}

/// Parses `min-idle-time`, clamping a negative value to 0.
fn min_idle(token: &[u8], command: &str) -> Result<u64, CommandError> {
    let error = || format!("ERR Invalid min-idle-time argument for {command}").into();
    let idle_ms = integer(token).map_err(|_| CommandError::Formatted(error()))?;
    Ok(u64::try_from(idle_ms).unwrap_or(0))
}

fn claim(args: Args<'_>) -> Decoded<'_> {
    let (group, consumer) = (args.get(2), args.get(3));
    let min_idle_ms = min_idle(args.get(4), "XCLAIM")?;
    let mut claim = Claim::with_min_idle(min_idle_ms);
    let is_id = |at: &usize| StreamId::parse(args.get(*at), 0).is_ok();
    let end = (5..args.len()).find(|at| !is_id(at)).unwrap_or(args.len());
    let mut tokens = Tokens::new(args, end);
    while let Some(token) = tokens.next() {
        let number = |tokens: &mut Tokens<'_>, option: &str| {
            let error = format!("ERR Invalid {option} option argument for XCLAIM");
            let number =
                integer(tokens.value()?).map_err(|_| CommandError::Formatted(error.into()))?;
            // A negative time is ignored.
            Ok::<_, CommandError>(u64::try_from(number).ok())
        };
        match () {
            () if is(token, "FORCE") => claim.force = true,
            () if is(token, "JUSTID") => claim.just_id = true,
            () if tokens.remaining() == 0 => return unknown_option(token),
            () if is(token, "IDLE") => {
                claim.delivered = number(&mut tokens, "IDLE")?.map(Delivered::Ago);
            }
            () if is(token, "TIME") => {
                claim.delivered = number(&mut tokens, "TIME")?.map(Delivered::At);
            }
            () if is(token, "RETRYCOUNT") => {
                let error =
                    CommandError::Static("ERR Invalid RETRYCOUNT option argument for XCLAIM");
                let count = integer(tokens.value()?).map_err(|_| error)?;
                claim.retry_count = u64::try_from(count).unwrap_or(Claim::INCREMENT_COUNT);
            }
            () if is(token, "LASTID") => {
                claim.last_id = StreamId::parse(tokens.value()?, 0)?;
            }
            () => return unknown_option(token),
        }
    }
    with_key(args, 1, StreamCommand::Claim { group, consumer, ids: args.range(5..end), claim })
}

fn unknown_option<'a>(token: &[u8]) -> Decoded<'a> {
    Err(CommandError::with_argument("ERR Unrecognized XCLAIM option '{}'", token))
}

/// The maximum COUNT of XAUTOCLAIM.
const CLAIMED_MAX: u64 = i64::MAX as u64 / 16;

fn auto_claim(args: Args<'_>) -> Decoded<'_> {
    let (group, consumer) = (args.get(2), args.get(3));
    let min_idle_ms = min_idle(args.get(4), "XAUTOCLAIM")?;
    let (start, _) = interval(args.get(5), b"+")?;
    let (mut count, mut claim) = (100, Claim::with_min_idle(min_idle_ms));
    let mut tokens = Tokens::new(args, 6);
    while let Some(token) = tokens.next() {
        if is(token, "COUNT") {
            let requested =
                integer(tokens.value()?).ok().and_then(|count| u64::try_from(count).ok());
            let error = CommandError::Static("ERR COUNT must be > 0");
            count = requested.filter(|count| (1..=CLAIMED_MAX).contains(count)).ok_or(error)?;
        } else if is(token, "JUSTID") {
            claim.just_id = true;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    with_key(args, 1, StreamCommand::AutoClaim { group, consumer, start, count, claim })
}

/// Decodes XREAD or, with a consumer group and a consumer, XREADGROUP. The options start at `from`.
fn read<'a>(args: Args<'a>, from: usize, group: Option<(&'a [u8], &'a [u8])>) -> Decoded<'a> {
    let (mut count, mut no_ack, mut block_ms, mut returns_last_ids) = (0, false, None, false);
    let (mut claim_idle_ms, mut tokens) = (None, Tokens::new(args, from));
    let (mut total_count_max, mut size_max) = (0, 0);
    while let Some(token) = tokens.next() {
        match () {
            () if is(token, "COUNT") => count = u64::try_from(tokens.integer()?).unwrap_or(0),
            () if is(token, "MAXCOUNT") => {
                total_count_max = limit(&mut tokens, "ERR MAXCOUNT must be a positive integer")?;
            }
            () if is(token, "MAXSIZE") => {
                size_max = limit(&mut tokens, "ERR MAXSIZE must be a positive integer")?;
            }
            () if is(token, "BLOCK") => block_ms = Some(timeout_ms(tokens.value()?)?),
            () if is(token, "NOACK") && group.is_some() => no_ack = true,
            () if is(token, "CLAIM") && group.is_some() => {
                let invalid =
                    CommandError::Static("ERR min-idle-time is not an integer or out of range");
                let negative = CommandError::Static("ERR min-idle-time must be a positive integer");
                let idle_ms = integer(tokens.value()?).map_err(|_| invalid)?;
                claim_idle_ms = Some(u64::try_from(idle_ms).map_err(|_| negative)?);
            }
            () if is(token, "TELLLAST") && group.is_none() => returns_last_ids = true,
            () if is(token, "STREAMS") => {
                let streams = args.slice(args.len() - tokens.remaining());
                check_streams(streams, group.is_some())?;
                if (1..count).contains(&total_count_max) {
                    let text = "ERR MAXCOUNT must be greater than or equal to COUNT";
                    return Err(CommandError::Static(text));
                }
                return Ok(Command::ReadStreams(StreamRead {
                    streams,
                    count,
                    total_count_max: total_count_max.try_into().unwrap_or(0),
                    size_max: size_max.try_into().unwrap_or(0),
                    group,
                    no_ack,
                    claim_idle_ms,
                    block_ms,
                    returns_last_ids,
                }));
            }
            () => return Err(CommandError::Syntax),
        }
    }
    Err(CommandError::Syntax)
}

/// Validates the keys and IDs after `STREAMS`.
fn check_streams(streams: Args<'_>, has_group: bool) -> Result<(), CommandError> {
    let error = |text: String| Err(CommandError::Formatted(text.into()));
    if streams.is_empty() || !streams.len().is_multiple_of(2) {
        let (name, new) = if has_group { ("xreadgroup", '>') } else { ("xread", '$') };
        return error(format!(
            "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{new}' must be \
             specified."
        ));
    }
    streams.slice(streams.len() / 2).iter().try_for_each(|id| match (id, has_group) {
        (b"$" | b"+", false) | (b">", true) => Ok(()),
        (b"$" | b"+", true) => error(format!(
            "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read the \
             history of this consumer by specifying a proper ID, or use the > ID to get new \
             messages. The {id} ID would just return an empty result set.",
            id = char::from(id[0])
        )),
        (b">", false) => Err(CommandError::Static(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> \
             <consumer> option.",
        )),
        _ => StreamId::parse(id, 0).map(drop),
    })
}
