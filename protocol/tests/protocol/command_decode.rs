//! Tests how requests are decoded and routed, and that the table and the decoders agree.

use std::hash::{BuildHasher as _, RandomState};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_ids::Slot;
use velodrome_protocol::command::flags::{BLOCKING, NO_AUTH, READONLY, WRITE};
use velodrome_protocol::command::{
    BitAction, BitField, BitOp, BitRange, BitUnit, COMMANDS, ClientCommand, ClientKind,
    ClientProperty, ClusterCommand, Command, CommandError, ExpireCondition, Expiry, HashCommand,
    HashRead, HashWrite, KeyTree, Keys, Lcs, LcsReply, MemberScan, Overflow, Route, Scan,
    ScriptRef, Set, SetCondition, SetReply, Spec, TimeUnit, keys_of,
};
use velodrome_protocol::resp::{
    ArgBuf, Args, Parsed, Proto, RequestLimits, RequestParser, encode_command,
};

/// Parses `request` and passes its arguments to `test`.
fn with_args<T>(request: &[&[u8]], test: impl FnOnce(Args<'_>) -> T) -> T {
    let mut bytes = Vec::new();
    encode_command(&mut bytes, request);
    let mut args = ArgBuf::new();
    let parsed = RequestParser::new().next(&bytes, &mut args, &RequestLimits::default());
    assert_eq!(parsed, Parsed::Command { consumed: bytes.len() });
    test(args.args(&bytes))
}

fn words(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}

#[track_caller]
fn check(line: &str, want: Command<'_>) {
    with_args(&words(line), |args| assert_eq!(Command::decode(args), Ok(want), "{line}"));
}

const SET: Set<'_> = Set {
    key: b"k",
    value: b"v",
    expiry: Expiry::None,
    condition: SetCondition::Always,
    reply: SetReply::Status,
    client_flags: 0,
};

#[test]
fn sets() {
    let check = |line, want| check(line, Command::Set(want));
    let old = SetReply::OldValue;
    check("SET k v", SET);
    check("set k v ex 5", Set { expiry: Expiry::Ex(5), ..SET });
    check("set k v PX 5 nx", Set { expiry: Expiry::Px(5), condition: SetCondition::Nx, ..SET });
    check("set k v XX EXAT 7", Set { expiry: Expiry::ExAt(7), condition: SetCondition::Xx, ..SET });
    check("set k v pxat 7 get", Set { expiry: Expiry::PxAt(7), reply: old, ..SET });
    check("set k v keepttl", Set { expiry: Expiry::Keep, ..SET });
    check("set k v EX 1 EX 2", Set { expiry: Expiry::Ex(2), ..SET });
    let condition = SetCondition::IfEq(b"nx");
    check("set k v ifeq nx get", Set { condition, reply: old, ..SET });
    let condition = SetCondition::IfVersion(1 << 62);
    let versioned = Set { condition, reply: SetReply::Version, client_flags: u32::MAX, ..SET };
    check("set k v ifversion 4611686018427387904 withversion flags 4294967295", versioned);
    check("SETEX k 9 v", Set { expiry: Expiry::Ex(9), reply: SetReply::SetExStatus, ..SET });
    check("PSETEX k 9 v", Set { expiry: Expiry::Px(9), reply: SetReply::SetExStatus, ..SET });
    check("SETNX k v", Set { condition: SetCondition::Nx, reply: SetReply::Count, ..SET });
    check("GETSET k v", Set { reply: old, ..SET });
}

#[test]
fn strings() {
    check("GeT k", Command::Get { key: b"k" });
    check("GETEX k", Command::GetEx { key: b"k", expiry: Some(Expiry::None) });
    check("GETEX k PERSIST", Command::GetEx { key: b"k", expiry: Some(Expiry::Persist) });
    check("GETEX k PXAT 3", Command::GetEx { key: b"k", expiry: Some(Expiry::PxAt(3)) });
    check("GETEX k PXAT x", Command::GetEx { key: b"k", expiry: None });
    check("INCR k", Command::IncrBy { key: b"k", delta: 1 });
    check("DECR k", Command::IncrBy { key: b"k", delta: -1 });
    check("INCRBY k -7", Command::IncrBy { key: b"k", delta: -7 });
    check("DECRBY k -7", Command::IncrBy { key: b"k", delta: 7 });
    check("INCRBYFLOAT k 1.5e3", Command::IncrByFloat { key: b"k", delta: b"1.5e3" });
    check("SETRANGE k 4 v", Command::SetRange { key: b"k", offset: 4, value: b"v" });
    check("SUBSTR k 0 -1", Command::GetRange { key: b"k", start: 0, end: -1 });
    let delete = |condition| Command::DelEx { key: b"k", condition };
    check("DELIFEQ k v", delete(SetCondition::IfEq(b"v")));
    check("DELEX k ifeq v", delete(SetCondition::IfEq(b"v")));
    check("DELEX k IFVERSION 7", delete(SetCondition::IfVersion(7)));
    check("DELEX k ifne v", delete(SetCondition::IfNe(b"v")));
    check("DELEX k IFDEQ 00000000000000Ff", delete(SetCondition::IfDigest(255)));
    check("DELEX k IFDNE 00000000000000ff", delete(SetCondition::IfNotDigest(255)));
    check("DELEX k", delete(SetCondition::Always));
    check("GETITEM k", Command::GetItem { key: b"k" });
}

#[test]
fn hashes() {
    let check = |line, command| check(line, Command::Hash { key: b"k", command });
    check("HGET k f", HashCommand::Read(HashRead::Get { field: b"f" }));
    check("HSETNX k f v", HashCommand::Write(HashWrite::SetNx { field: b"f", value: b"v" }));
    check("HINCRBY k f -7", HashCommand::Write(HashWrite::IncrBy { field: b"f", delta: -7 }));
    let scan = |scan| HashCommand::Read(HashRead::Scan(scan));
    check(
        "HSCAN k 5 COUNT 10 MATCH f*",
        scan(MemberScan { cursor: 5, pattern: Some(b"f*"), count: 10, is_names_only: false }),
    );
    check(
        "HSCAN k 5 NOVALUES MATCH NOVALUES",
        scan(MemberScan { cursor: 5, pattern: Some(b"NOVALUES"), count: 10, is_names_only: true }),
    );
    with_args(&words("HMSET k a 1 b 2"), |args| {
        let pairs = Keys::with_values(args.slice(2));
        let command = HashCommand::Write(HashWrite::MSet { pairs });
        assert_eq!(Command::decode(args), Ok(Command::Hash { key: b"k", command }));
    });
}

#[test]
fn msetex() {
    let line = "MSETEX 2 a 1 b EX px 5 xx";
    with_args(&words(line), |args| {
        let (pairs, expiry) = (Keys::with_values(args.range(2..6)), Expiry::Px(5));
        let condition = SetCondition::Xx;
        assert_eq!(Command::decode(args), Ok(Command::MSetEx { pairs, expiry, condition }));
        let keys: Vec<_> = keys_of(args).unwrap().map(|(key, _)| key).collect();
        assert_eq!(keys, [b"a", b"b"]);
    });
}

#[test]
fn bits() {
    let range = |start, end, unit| Some(BitRange { start, end, unit });
    check("GETBIT k 4294967295", Command::GetBit { key: b"k", offset: (1 << 32) - 1 });
    check("SETBIT k 7 1", Command::SetBit { key: b"k", offset: 7, on: true });
    check("BITCOUNT k", Command::BitCount { key: b"k", range: None });
    let last = range(-1, Some(-1), BitUnit::Bit);
    check("BITCOUNT k -1 -1 bit", Command::BitCount { key: b"k", range: last });
    let from = range(2, None, BitUnit::Byte);
    check("BITPOS k 0 2", Command::BitPos { key: b"k", on: false, range: from });
    with_args(&words("BITOP not d s"), |args| {
        let keys = Keys::plain(args.slice(2));
        assert_eq!(Command::decode(args), Ok(Command::BitOp { op: BitOp::Not, keys }));
    });
    let line =
        "BITFIELD k get u8 0 OVERFLOW sat INCRBY i5 #3 -2 set u63 9 7 OVERFLOW FAIL SET i64 0 1";
    with_args(&words(line), |args| {
        let Ok(Command::BitField { fields, .. }) = Command::decode(args) else { panic!("{line}") };
        let field = |offset, signed, width, action| BitField { offset, width, signed, action };
        let expected = [
            field(0, false, 8, BitAction::Get),
            field(15, true, 5, BitAction::IncrBy(-2, Overflow::Saturate)),
            field(9, false, 63, BitAction::Set(7, Overflow::Saturate)),
            field(0, true, 64, BitAction::Set(1, Overflow::Fail)),
        ];
        assert!(fields.iter().eq(expected) && !fields.is_readonly());
    });
}

#[test]
fn copy_move_swapdb_and_lcs() {
    with_args(&words("COPY a b replace DB 3"), |args| {
        let keys = Keys::plain(args.range(1..3));
        assert_eq!(Command::decode(args), Ok(Command::Copy { keys, db: Some(3), replace: true }));
    });
    check("MOVE k 2", Command::Move { key: b"k", db: 2 });
    check("SWAPDB 0 -1", Command::SwapDb { dbs: [0, -1] });
    with_args(&words("LCS a b IDX minmatchlen -4 WITHMATCHLEN"), |args| {
        let lcs = Lcs { reply: LcsReply::Matches, match_len_min: 0, with_match_len: true };
        assert_eq!(
            Command::decode(args),
            Ok(Command::Lcs { keys: Keys::plain(args.range(1..3)), lcs })
        );
    });
}

#[test]
fn expiry_and_keyspace_commands() {
    let expire = |expiry, condition| Command::Expire { key: b"k", expiry, condition };
    check("EXPIRE k -5", expire(Expiry::Ex(-5), ExpireCondition::Always));
    check("PEXPIRE k 5 nx", expire(Expiry::Px(5), ExpireCondition::Nx));
    check("EXPIREAT k 5 xx lt", expire(Expiry::ExAt(5), ExpireCondition::XxLt));
    check("PEXPIREAT k 5 GT GT", expire(Expiry::PxAt(5), ExpireCondition::Gt));
    let ttl = |unit, absolute| Command::Ttl { key: b"k", unit, absolute };
    check("TTL k", ttl(TimeUnit::Seconds, false));
    check("PEXPIRETIME k", ttl(TimeUnit::Milliseconds, true));
    let scan = Scan { cursor: 0, pattern: None, count: 10, type_name: None, slot: None };
    check("SCAN 0", Command::Scan(scan));
    let scan = Scan {
        cursor: u64::MAX,
        pattern: Some(b"a*"),
        count: 7,
        type_name: Some(b"string"),
        slot: None,
    };
    check("SCAN 18446744073709551615 match a* COUNT 7 type string", Command::Scan(scan));
    let tree = |prefix, separator, count| Command::KeyTree(KeyTree { prefix, separator, count });
    check("KEYTREE", tree(b"", b":", 1000));
    check("KEYTREE COUNT 7 prefix a: SEPARATOR ::", tree(b"a:", b"::", 7));
    check("WAIT 1 500", Command::Wait { replicas: 1, timeout_ms: 500 });
}

#[test]
fn connections() {
    with_args(&words("HELLO 3 AUTH u p SETNAME n"), |args| {
        let Ok(Command::Hello(hello)) = Command::decode(args) else { panic!("no HELLO") };
        assert_eq!(hello.version, Some(Proto::Resp3));
        assert_eq!((hello.auth, hello.name), (Some((&b"u"[..], &b"p"[..])), Some(&b"n"[..])));
    });
    check("AUTH p", Command::Auth { user: None, password: b"p" });
    check("AUTH u p", Command::Auth { user: Some(b"u"), password: b"p" });
    check("SELECT 3", Command::Select { db: 3 });
    let pause = ClientCommand::Pause { timeout_ms: 100, writes_only: true };
    check("client PAUSE 100 write", Command::Client(pause));
    check("CLIENT no-evict off", Command::Client(ClientCommand::NoEvict { on: false }));
    let slot = ClusterCommand::GetKeysInSlot { slot: Slot::LAST, count: 2 };
    check("cluster getkeysinslot 16383 2", Command::Cluster(slot));
    let leave = |dry_run| Command::Cluster(ClusterCommand::Leave { node: b"n1", dry_run });
    check("cluster leave n1", leave(false));
    check("cluster leave n1 dryrun", leave(true));
    let primaries = |together| Command::Cluster(ClusterCommand::Primaries { together });
    check("cluster primaries together", primaries(true));
    check("cluster primaries SPREAD", primaries(false));
    check("cluster replication 5", Command::Cluster(ClusterCommand::Replication { factor: 5 }));
    check("cluster settings", Command::Cluster(ClusterCommand::Settings));
    check("cluster unset a", Command::Cluster(ClusterCommand::Unset { parameter: b"a" }));
    with_args(&words("CLIENT LIST ID 3 7"), |args| match Command::decode(args) {
        Ok(Command::Client(ClientCommand::List(list))) => {
            let ids = ClientProperty::Ids(args.slice(3));
            assert_eq!(list.conditions().collect::<Vec<_>>(), [(ids, true)]);
        }
        other => panic!("{other:?}"),
    });
    let line = "CLIENT KILL TYPE replica LADDR 127.0.0.1:1 SKIPME no ID 4";
    with_args(&words(line), |args| match Command::decode(args) {
        Ok(Command::Client(ClientCommand::Kill(filter))) => {
            let expected = [
                ClientProperty::Kind(ClientKind::Replica),
                ClientProperty::LocalAddress(b"127.0.0.1:1"),
                ClientProperty::Ids(args.slice(9)),
            ];
            assert_eq!(filter.conditions().collect::<Vec<_>>(), expected.map(|it| (it, true)));
            assert!(!filter.skip_me);
        }
        other => panic!("{other:?}"),
    });
}

#[test]
fn multi_key_commands() {
    with_args(&words("MSET a 1 b 2"), |args| {
        let Ok(Command::MSet { pairs }) = Command::decode(args) else { panic!("no MSET") };
        let specs: Vec<_> = pairs.iter().collect();
        assert_eq!(specs, [(&b"a"[..], Some(&b"1"[..])), (b"b", Some(b"2"))]);
        assert_eq!(Command::MSet { pairs }.route(), Route::Keys(pairs));
    });
    with_args(&words("EVAL s 2 a b x y"), |args| match Command::decode(args) {
        Ok(Command::Eval { script: ScriptRef::Text(b"s"), keys, args, read_only: false }) => {
            assert_eq!((keys.len(), keys.key(1)), (2, &b"b"[..]));
            assert_eq!(args.iter().collect::<Vec<_>>(), [b"x", b"y"]);
        }
        other => panic!("{other:?}"),
    });
}

#[test]
fn routes() {
    let cases: &[(&str, Route<'_>)] = &[
        ("GET k", Route::Key(b"k")),
        ("SET k v", Route::Key(b"k")),
        ("DEL k", Route::Key(b"k")),
        ("MSET k v", Route::Key(b"k")),
        ("OBJECT ENCODING k", Route::Key(b"k")),
        ("MEMORY USAGE k", Route::Key(b"k")),
        ("EVAL s 1 k x", Route::Key(b"k")),
        ("EVAL s 0 x", Route::Connection),
        ("PING", Route::Connection),
        ("CLIENT ID", Route::Connection),
        ("CLIENT LIST", Route::AllShards),
        ("SCAN 0", Route::AllShards),
        ("DBSIZE", Route::AllShards),
        ("SCRIPT LOAD x", Route::AllShards),
        ("FLUSHALL", Route::AllShards),
        ("CONFIG GET a", Route::Connection),
        ("CLUSTER COUNTKEYSINSLOT 5", Route::Slot(Slot::new(5))),
        ("WATCH k", Route::Transaction),
        ("EXEC", Route::Transaction),
    ];
    for (line, want) in cases {
        with_args(&words(line), |args| {
            assert_eq!(Command::decode(args).map(|command| command.route()), Ok(*want), "{line}");
        });
    }
    with_args(&words("DEL a b"), |args| {
        let route = Command::decode(args).map(|command| command.route());
        assert_eq!(route, Ok(Route::Keys(Keys::plain(args.slice(1)))));
    });
}

/// Every executable command and subcommand, which excludes pure containers.
fn specs() -> impl Iterator<Item = &'static Spec> {
    let with_body = |spec: &&Spec| spec.subcommands.is_empty() || spec.name == "command";
    COMMANDS.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands)).filter(with_body)
}

/// A request for this command, padded to `len` arguments.
fn request_of(spec: &Spec, len: usize) -> Vec<&'static [u8]> {
    let mut request: Vec<&[u8]> = spec.full_name.split('|').map(str::as_bytes).collect();
    request.resize(len.max(request.len()), b"1");
    request
}

#[test]
fn the_table_and_the_decoders_agree_on_arity() {
    for spec in specs() {
        let len = spec.arity.unsigned_abs() as usize;
        with_args(&request_of(spec, len), |args| {
            assert_eq!(Spec::of(args).map(|spec| spec.full_name), Ok(spec.full_name));
            // The options may be invalid, but the name and arity must be accepted.
            match Command::decode(args) {
                Ok(_)
                | Err(
                    CommandError::Syntax | CommandError::Static(_) | CommandError::Formatted(_),
                ) => {}
                Err(other) => panic!("{}: {other:?}", spec.full_name),
            }
        });
        let wrong = Err(CommandError::WrongArity { command: spec.full_name });
        let least = spec.full_name.split('|').count();
        if len > least {
            with_args(&request_of(spec, len - 1), |args| {
                assert_eq!(Command::decode(args), wrong, "{} with too few", spec.full_name);
            });
        }
        if spec.arity > 0 {
            with_args(&request_of(spec, len + 1), |args| {
                assert_eq!(Command::decode(args), wrong, "{} with too many", spec.full_name);
            });
        }
    }
}

#[test]
fn the_table_is_complete() {
    let count = specs().count();
    assert!(count > 100, "{count} commands and subcommands");
    for spec in specs() {
        let name = spec.full_name;
        assert!(!spec.summary.is_empty() && !spec.since.is_empty(), "{name}");
        assert!(!spec.group.is_empty() && !spec.complexity.is_empty(), "{name}");
        assert!(!(spec.flags.contains(WRITE) && spec.flags.contains(READONLY)), "{name}");
        let changes = spec.keys.iter().any(|keys| keys.flags.contains(&"update"));
        assert!(!changes || spec.flags.contains(WRITE), "{name}");
    }
    let open: Vec<_> =
        specs().filter(|spec| spec.flags.contains(NO_AUTH)).map(|spec| spec.name).collect();
    assert_eq!(open, ["quit", "reset", "hello", "auth", "mcauth"]);
}

/// The table's key specifications and the decoders must find the same keys.
#[test]
fn routes_follow_the_tables_keys() {
    for spec in specs() {
        let len = spec.arity.unsigned_abs() as usize;
        with_args(&request_of(spec, len), |args| {
            let (Some(keys), Ok(command)) = (spec.keys.first(), Command::decode(args)) else {
                return;
            };
            // Redis does not report the keys of PFMERGE without a source either.
            if keys.flags.contains(&"not_key") || spec.name == "pfmerge" {
                return;
            }
            let routed_by_key = matches!(command.route(), Route::Key(_));
            // Blocking commands are handled on the connection's shard first.
            let is_blocking = spec.flags.contains(BLOCKING) && !spec.keys.is_empty();
            let expected = spec.routes_by_key && spec.only_key(args).is_some();
            // So are RESTORE, which is audited there, and MOVE, which may need a second slot.
            let is_decoded_first =
                matches!(command, Command::Restore { .. } | Command::Move { .. });
            assert_eq!(
                expected,
                routed_by_key && !is_blocking && !is_decoded_first,
                "{}",
                spec.full_name
            );
            if command.route() != Route::Transaction {
                match command.route() {
                    Route::Key(found) => {
                        let (key, _) = keys_of(args).expect(spec.full_name).next().expect("a key");
                        assert_eq!(found.as_ptr(), key.as_ptr(), "{}", spec.full_name);
                        assert!(
                            is_blocking || spec.only_key(args) == Some(found),
                            "{}",
                            spec.full_name
                        );
                    }
                    Route::Keys(found) => {
                        let found = found.iter().map(|(key, _)| key.as_ptr());
                        let of_table = keys_of(args).expect(spec.full_name);
                        let of_table = of_table.map(|(key, _)| key.as_ptr());
                        assert!(found.eq(of_table), "{}", spec.full_name);
                    }
                    other => panic!("{}: {other:?}", spec.full_name),
                }
            }
        });
    }
}

/// Keywords and boundary values from many commands.
const WORDS: &[&str] = &[
    "EX",
    "px",
    "EXAT",
    "NX",
    "xx",
    "GT",
    "lt",
    "GET",
    "IFEQ",
    "KEEPTTL",
    "PERSIST",
    "0",
    "1",
    "-1",
    "3",
    "9223372036854775807",
    "-9223372036854775808",
    "1.5",
    "",
    "k",
    "AUTH",
    "SETNAME",
    "MATCH",
    "COUNT",
    "TYPE",
    "ID",
    "SKIPME",
    "yes",
    "on",
    "OFF",
    "normal",
    "FILTERBY",
    "PATTERN",
    "ACLCAT",
    "SAMPLES",
    "SAVE",
    "ABORT",
    "async",
    "set",
    "eval",
    "client",
    "object",
    "REPLACE",
    "db",
    "u8",
    "i64",
    "#7",
    "INCRBY",
    "OVERFLOW",
    "sat",
    "BIT",
    "and",
    "not",
    "LEN",
    "IDX",
    "MINMATCHLEN",
];

/// Appends random tokens to every command name.
#[test]
fn no_arguments_make_decoding_panic() {
    let seed = std::env::var("SEED").map_or_else(
        |_| RandomState::new().hash_one(0u8),
        |seed| seed.parse().expect("SEED is a number"),
    );
    println!("seed {seed}");
    let mut rng = SmallRng::seed_from_u64(seed);
    let (mut accepted, mut rejected) = (0, 0);
    for round in 0..1000 {
        for spec in specs() {
            let mut request = request_of(spec, 0);
            for _ in 0..rng.random_range(0..8) {
                request.push(WORDS[rng.random_range(0..WORDS.len())].as_bytes());
            }
            with_args(&request, |args| match Command::decode(args) {
                Ok(command) => {
                    let _ = command.route();
                    accepted += 1;
                }
                Err(error) => {
                    let text = error.to_string();
                    let code = text.split(' ').next().unwrap_or("");
                    let is_uppercase =
                        code.len() > 2 && code.bytes().all(|b| b.is_ascii_uppercase() || b == b'_');
                    assert!(is_uppercase, "seed {seed} round {round}: {text}");
                    rejected += 1;
                }
            });
            with_args(&request, |args| keys_of(args).map_or(0, Iterator::count));
        }
    }
    assert!(accepted > 10_000 && rejected > 10_000, "{accepted} accepted, {rejected} refused");
}

#[test]
fn commands_stay_small() {
    let size = size_of::<Result<Command<'_>, CommandError>>();
    assert!(size <= 160, "{size} bytes are moved for every request");
}
