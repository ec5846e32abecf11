//! Checks of RDB files, and of the values in them, which are also the payloads of DUMP and RESTORE.

use velodrome_commands::file::{HEADER_LEN, RdbRecord, RecordParser};
use velodrome_commands::{
    CommandEffects, ExecContext, MemcachedStats, ResultLimit, parse_functions,
    restore_payloads_from_rdb,
};
use velodrome_engine::{Config, Effect, Effects, Engine, KeyHasher};
use velodrome_protocol::command::Command;
use velodrome_protocol::resp::{Args, Encoded, Encoder, Proto, ReplyParser, Span};

/// Commands that exercise a restored value. Those for other types fail with WRONGTYPE.
const USES: &str = "GETITEM k; MEMORY USAGE k; OBJECT ENCODING k; SORT k ALPHA; PFCOUNT k; INCR k; LPOP k 2; \
    SSCAN k 0; SPOP k 2; HRANDFIELD k -3 WITHVALUES; HPTTL k FIELDS 1 f; HPERSIST k FIELDS 1 f; HDEL k f n; \
    ZRANGE k -inf +inf BYSCORE; ZRANGE k [a + BYLEX; ZRANK k a; GEOPOS k a d; GEOSEARCH k FROMMEMBER d BYRADIUS 9 km; \
    ZINCRBY k 1 a; ZPOPMAX k 2; XINFO STREAM k FULL; XINFO GROUPS k; XINFO CONSUMERS k g; XPENDING k g; \
    XPENDING k g - + 9; XREADGROUP GROUP g c STREAMS k 0; XADD k * f v; XREADGROUP GROUP g c STREAMS k >; \
    XCLAIM k g d 0 1-1; XAUTOCLAIM k g d 0 0; XACK k g 1-1; XTRIM k MAXLEN 1; XGROUP DELCONSUMER k g d; \
    JSON.RESP k; JSON.GET k SPACE _ $..*; JSON.NUMMULTBY k $..* 2; JSON.MERGE k $..* {}; JSON.DEL k $..[0]; \
    XINFO GROUPS k; XGROUP DESTROY k g; DUMP k";

/// Checks that every parsed RDB entry is within the file, does not parse when truncated, and passes
/// [`check_value`]. Returns whether the end marker was reached.
pub fn check_file(file: &[u8]) -> bool {
    let mut rest = file.get(HEADER_LEN..).unwrap_or_default();
    let (mut parser, mut cache) = (RecordParser::new(file), Cache::new());
    while let Some((found, len)) = parser.parse(rest) {
        assert!(parser.parse(&rest[..len - 1]).is_none(), "a truncated entry must not parse");
        match found {
            RdbRecord::Key { value: Ok((kind, object)), .. } => _ = cache.check(kind, &object),
            RdbRecord::End => return true,
            _ => {}
        }
        rest = &rest[len..];
    }
    false
}

/// Adds a valid checksum to a type byte and value. RESTORE must either reject it without side
/// effects or create a usable key that survives DUMP and RESTORE. Returns whether it was restored.
pub fn check_value(input: &[u8]) -> bool {
    input.split_first().is_some_and(|(kind, object)| Cache::new().check(*kind, object))
}

pub(super) struct Cache {
    engine: Engine<NoEffects>,
    ctx: ExecContext,
}

#[derive(Default)]
struct NoEffects(MemcachedStats);

impl Effects for NoEffects {
    fn emit(&mut self, _: &Effect<'_>) {}
}

impl CommandEffects for NoEffects {
    fn counts(&mut self) -> &mut MemcachedStats {
        &mut self.0
    }
}

impl Cache {
    pub(super) fn new() -> Self {
        let config = Config::for_memory(16 << 20, KeyHasher::new([1, 2]), velodrome_ring::key_slot);
        let engine = Engine::new(config, NoEffects::default()).expect("the limits are valid");
        let (now_ms, result_limit) = (1_800_000_000_000, ResultLimit::for_node(0, 0));
        Self {
            engine,
            ctx: ExecContext { now_ms, databases: 1, result_limit, ..ExecContext::default() },
        }
    }

    fn check(&mut self, kind: u8, object: &[u8]) -> bool {
        let Some(payloads) = restore_payloads_from_rdb(kind, object) else { return false };
        let payload = &payloads[0][..];
        _ = parse_functions(payload);
        self.run(&[b"SET", b"k", b"before"]);
        if self.run(&[b"RESTORE", b"k", b"0", payload, b"REPLACE"]) != b"+OK\r\n" {
            assert_eq!(self.run(&[b"GET", b"k"]), b"$6\r\nbefore\r\n");
            return false;
        }
        // A hash whose fields have all expired is gone. If only some have, the first round trip drops them.
        if self.run(&[b"HLEN", b"k"]) != b":0\r\n" {
            self.round_trip();
            assert_eq!(self.round_trip(), self.round_trip());
        }
        self.run(&[b"RESTORE", b"k", b"0", payload, b"APPEND"]);
        for line in USES.split("; ") {
            self.run(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        }
        true
    }

    /// Restores the key from its own DUMP, and returns the DUMP reply.
    fn round_trip(&mut self) -> Vec<u8> {
        let dumped = self.run(&[b"DUMP", b"k"]);
        let reply = self.run(&[b"RESTORE", b"k", b"0", Encoded(&dumped).bulk(), b"REPLACE"]);
        assert_eq!(reply, b"+OK\r\n");
        dumped
    }

    /// Runs a command and checks that it produces exactly one reply.
    pub(super) fn run(&mut self, words: &[&[u8]]) -> Vec<u8> {
        let (mut bytes, mut spans, mut reply) = (Vec::new(), Vec::new(), Vec::new());
        for word in words {
            spans.push(Span::of_request(bytes.len(), word.len()));
            bytes.extend_from_slice(word);
        }
        let command = Command::decode(Args::new(&bytes, &spans)).expect("a valid request");
        let mut out = Encoder::new(&mut reply, Proto::Resp2);
        let ran = velodrome_commands::run(&mut self.engine, &command, None, 0, &self.ctx, &mut out);
        if let Some(tail) = ran.expect("a data command") {
            let at = reply.len() - usize::from(tail.trailing_len);
            reply.splice(at..at, tail.value.iter().copied());
        }
        let parsed = ReplyParser::new().skip(&reply).ok().flatten().map(|it| it.consumed);
        assert_eq!(parsed, Some(reply.len()), "{command:?}");
        reply
    }
}
