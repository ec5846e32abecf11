use velodrome_protocol::command::{Command, End, Keys};
use velodrome_protocol::resp::{ArgBuf, Args, Encoder, Proto, RequestLimits, RequestParser};

use super::local::LocalKeyspace;
use super::*;
use crate::test_client::{TestClient, check};
use velodrome_collections::Kind;
use velodrome_collections::steps::complete;

#[test]
fn multi_key_commands() {
    check(&[
        ("MSET a 1 b 2 c 3", "+OK"),
        ("MGET a none c", "*3 $1 1 $-1 $1 3"),
        ("EXISTS a a none b", ":3"),
        ("TOUCH a none", ":1"),
        ("TOUCH a", ":1"),
        ("EXISTS a", ":1"),
        ("DEL a a none", ":1"),
        ("UNLINK b c", ":2"),
        ("DEL b", ":0"),
        ("MSET k 1", "+OK"),
        ("MSET k 1 k 2", "+OK"),
        ("MGET k k", "*2 $1 2 $1 2"),
    ]);
}

#[test]
fn msetnx_and_msetex_set_all_keys_or_none() {
    check(&[
        ("MSETNX a 1 b 2", ":1"),
        ("MSETNX b 3 c 4", ":0"),
        ("MGET a b c", "*3 $1 1 $1 2 $-1"),
        ("MSETNX c 5", ":1"),
        ("MSETNX c 6", ":0"),
        ("GET c", "$1 5"),
        ("MSETEX 2 a 7 none 7 XX", ":0"),
        ("MSETEX 2 a 7 b 7 XX EX 10", ":1"),
        ("TTL b", ":10"),
        ("MSETEX 2 a 8 b 8 KEEPTTL", ":1"),
        ("TTL a", ":10"),
        ("MSETEX 1 a 9 NX", ":0"),
        ("MSETEX 1 a 9", ":1"),
        ("TTL a", ":-1"),
        ("MSETEX 1 a 9 PX 9223372036854775807", "-ERR invalid expire time in 'msetex' command"),
        ("MGET a b", "*2 $1 9 $1 8"),
        ("MSETEX 2 a 1 b", "-ERR wrong number of key-value pairs"),
        ("MSETEX 0 a 1", "-ERR invalid numkeys value"),
        ("MSETEX 1 a 1 IFEQ 9", "-ERR syntax error"),
    ]);
}

#[test]
fn an_oversized_reply_is_rejected() {
    let long = "x".repeat(3 << 20);
    let mget = format!("MGET{}", " k".repeat(171));
    let mut client = TestClient::new();
    client.check(&[
        (&format!("SET k {long}"), "+OK"),
        (
            &mget,
            "-ERR the reply or an intermediate result would exceed 536870912 bytes: ask for \
                 less at a time",
        ),
        ("MGET j k none", &format!("*3 $-1 ${} {long} $-1", long.len())),
    ]);
}

#[test]
fn mset_mget_and_del_span_several_prefetch_batches() {
    let mut client = TestClient::new();
    let names: Vec<String> = (0..256).map(|number| format!("k{number}")).collect();
    let pairs: Vec<String> = names.iter().map(|name| format!("{name} {name}")).collect();
    let values: String = names.iter().map(|name| format!(" ${} {name}", name.len())).collect();
    client.check(&[
        (&format!("MSET {}", pairs.join(" ")), "+OK"),
        (&format!("MGET {}", names.join(" ")), &format!("*256{values}")),
        (&format!("DEL {}", names.join(" ")), ":256"),
        ("DBSIZE", ":0"),
    ]);
}

/// A keyspace whose operations all take their wire form, as if every key were on another node. It counts the
/// bytes of the items that it fetches.
struct RemoteKeyspace<'a>(&'a mut TestClient, usize);

impl RemoteKeyspace<'_> {
    fn local(&mut self) -> impl FastPaths {
        let TestClient { engine, ctx, db, proto } = self.0;
        LocalKeyspace { engines: engine, db: *db, ctx, proto: *proto }
    }

    fn send(&mut self, operation: Operation<'static>) -> Result<Output, Failure> {
        let (db, key, client) = (operation.db, operation.key.clone(), &mut *self.0);
        let (operation, decoder) = operation.into_wire();
        let mut apply = |action| {
            Operation::new(db, &*key, action).apply(&mut client.engine, &client.ctx, client.proto)
        };
        let mut reply = Vec::new();
        match operation {
            WireOperation::Fetch => {
                let item = apply(Action::Fetch)?.into_item()?;
                self.1 += item.as_ref().map_or(0, crate::ItemTransfer::value_len);
                return Ok(Output::Item(item));
            }
            WireOperation::Put(item) => {
                apply(Action::Put(item)).map(|_| reply.extend(b"+OK\r\n"))?
            }
            WireOperation::Remove => apply(Action::Remove).map(|_| reply.extend(b"+OK\r\n"))?,
            WireOperation::Trial(_) => unreachable!("the script has no packed type"),
            WireOperation::Command(args) => {
                let mut request = Vec::new();
                let mut out = Encoder::new(&mut request, Proto::Resp2);
                out.array(args.len());
                args.iter().for_each(|arg| out.bulk(arg));
                let selected = std::mem::replace(&mut client.db, db);
                with_args(&request, |args| client.execute(args, &mut reply));
                client.db = selected;
            }
        }
        decoder.decode(&reply)
    }
}

impl Keyspace for RemoteKeyspace<'_> {
    fn context(&self) -> ExecContext {
        self.0.ctx
    }

    fn db(&self) -> u8 {
        self.0.db
    }

    fn collection_seed(&self) -> u64 {
        self.0.engine.collection_seed()
    }

    fn is_remote(&self, _: &[u8]) -> bool {
        true
    }

    async fn apply<'a>(
        &mut self,
        operations: impl Iterator<Item = Operation<'a>>,
        mut receive: impl FnMut(Output) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        // Operations after a failure run too, as they do on other shards.
        let outputs: Vec<_> = operations.map(|it| self.send(it.into_owned())).collect();
        outputs.into_iter().try_for_each(|output| receive(output?))
    }
}

impl FastPaths for RemoteKeyspace<'_> {
    async fn for_each(&mut self, action: EachKey, keys: Keys<'_>) -> Result<i64, Failure> {
        self.local().for_each(action, keys).await
    }

    async fn write_values(&mut self, keys: Keys<'_>, out: &mut Encoder<'_>) -> Result<(), Failure> {
        self.local().write_values(keys, out).await
    }
}

fn with_args<T>(request: &[u8], run: impl FnOnce(Args<'_>) -> T) -> T {
    let mut args = ArgBuf::new();
    RequestParser::new().next(request, &mut args, &RequestLimits::default());
    run(args.args(request))
}

/// The type, TTL and encoded value of every key that [`SCRIPT`] names, in two databases.
fn contents(client: &mut TestClient) -> Vec<String> {
    let (now_ms, mut contents) = (client.ctx.now_ms, Vec::new());
    let words = SCRIPT.iter().flat_map(|(request, _)| request.split(' '));
    for (db, name) in words.flat_map(|name| [(0, name), (1, name)]) {
        let key = transfer::hash_key(&client.engine, db, name.as_bytes());
        if let Some(item) = client.engine.peek(&key, now_ms) {
            let (tag, expiry, value) = (item.tag, item.expires_at_ms, item.value.as_bytes());
            contents.push(format!("{db} {name} {tag} {expiry:?} {value:?}"));
        }
    }
    contents
}

const SETUP: &[&str] = &[
    "RPUSH batch 1 2 3 4 5",
    "SET a ohmytext EX 100",
    "MSET b mynewtext w1 3 w2 2 w3 1",
    "HSET h1 f 7",
    "RPUSH l 1 2 3 4 5 6",
    "RPUSH one x",
    "EXPIRE one 100",
    "SADD s 1 2 3",
    "SADD t 3 4",
    "ZADD z 1 1 2 2 3 3 4 4 5 5",
    "GEOADD g 13.36 38.11 palermo 15.08 37.5 catania",
    "PFADD p 1 2",
    "EXPIRE p 100",
    "PFADD q 2 3",
    "XADD x 1-1 f v",
    "XADD y 2-1 f w",
    "XGROUP CREATE x group 0",
    "XGROUP CREATE y group 0",
];

/// Requests, and how their replies start in RESP2.
const SCRIPT: &[(&str, &str)] = &[
    ("MSET m 1 n 2", "+OK"),
    ("MSETNX m 1 o 2", ":0"),
    ("MSETEX 2 m 3 n 4 XX EX 9", ":1"),
    ("MGET m l none", "*3 $1 3 $-1 $-1"),
    ("EXISTS m none", ":1"),
    ("TOUCH m n", ":2"),
    ("DEL n none", ":1"),
    ("RENAME none m", "-ERR no such key"),
    ("RENAME m m", "+OK"),
    ("RENAME m n", "+OK"),
    ("RENAMENX n a", ":0"),
    ("RENAMENX none a", "-ERR no such key"),
    ("RENAMENX n o", ":1"),
    ("COPY l a", ":0"),
    ("COPY a a DB 1", ":1"),
    ("COPY l a DB 1", ":0"),
    ("COPY l o REPLACE", ":1"),
    ("BITOP AND bits a b none", ":9"),
    ("BITOP XOR xor a a b", ":9"),
    ("BITOP OR bits none", ":0"),
    ("BITOP OR bits a l", "-WRONGTYPE"),
    ("LCS a b", "$6 mytext"),
    ("LCS a b IDX", "*4"),
    ("LCS none l", "-WRONGTYPE"),
    ("SINTER s t", "*1 $1 3"),
    ("SINTERCARD 2 s t", ":1"),
    ("SUNIONCARD 3 s none t APPROX", ":4"),
    ("SUNIONCARD 2 s t LIMIT 3", ":3"),
    ("SDIFFCARD 2 s t", ":2"),
    ("SDIFFCARD 2 s t LIMIT 1", ":1"),
    ("SUNION s z", "-WRONGTYPE"),
    ("SUNIONSTORE union s t s", ":4"),
    ("SDIFFSTORE union s s", ":0"),
    ("ZUNIONSTORE union 3 z s z WEIGHTS 1 2 3", ":5"),
    ("ZINTER 2 z t WITHSCORES", "*4 $1 3 $1 4"),
    ("ZRANGESTORE range z 1 2", ":2"),
    ("ZRANGESTORE range s 1 2", "-WRONGTYPE"),
    ("GEOSEARCHSTORE near g FROMMEMBER palermo BYRADIUS 500 km STOREDIST", ":2"),
    ("GEOSEARCHSTORE near g FROMMEMBER none BYRADIUS 1 km", "-ERR could not decode"),
    ("PFCOUNT p q none", ":3"),
    ("PFMERGE p q", "+OK"),
    ("PFMERGE merged q", "+OK"),
    ("PFMERGE p a", "-WRONGTYPE Key is not"),
    ("LMOVE none a LEFT LEFT", "$-1"),
    ("LMOVE l a LEFT LEFT", "-WRONGTYPE"),
    ("LMOVE a a LEFT LEFT", "-WRONGTYPE"),
    ("LMOVE one one LEFT RIGHT", "$1 x"),
    ("LMOVE l l LEFT RIGHT", "$1 1"),
    ("LMOVE l k LEFT RIGHT", "$1 2"),
    ("RPOPLPUSH l k", "$1 1"),
    ("LMOVEM none a LEFT LEFT", "*-1"),
    ("LMOVEM batch a LEFT LEFT", "-WRONGTYPE"),
    ("LMOVEM a batch LEFT LEFT", "-WRONGTYPE"),
    ("LMOVEM batch to LEFT LEFT EXACTLY 6 OBO", "*-1"),
    ("LMOVEM batch batch LEFT LEFT EXACTLY 6 OBO", "*-1"),
    ("LMOVEM batch batch LEFT LEFT COUNT 2 OBO", "*2 $1 2 $1 1"),
    ("LMOVEM batch batch RIGHT LEFT EXACTLY 2 BULK", "*2 $1 4 $1 5"),
    ("LMOVEM batch to LEFT LEFT COUNT 2 OBO", "*2 $1 5 $1 4"),
    ("LMOVEM batch to RIGHT RIGHT COUNT 9 BULK", "*3 $1 2 $1 1 $1 3"),
    ("LMOVEM to to LEFT RIGHT COUNT 9 OBO", "*5 $1 5 $1 4 $1 2 $1 1 $1 3"),
    ("SMOVE none a 1", ":0"),
    ("SMOVE s a 9", "-WRONGTYPE"),
    ("SMOVE a s 9", "-WRONGTYPE"),
    ("SMOVE s s 1", ":1"),
    ("SMOVE t s 9", ":0"),
    ("SMOVE t s 3", ":1"),
    ("SMOVE t u 4", ":1"),
    ("LMPOP 3 none l a RIGHT COUNT 2", "*2 $1 l *2 $1 6 $1 5"),
    ("LMPOP 2 a l LEFT", "-WRONGTYPE"),
    ("LMPOP 2 none t LEFT", "*-1"),
    ("BLPOP none 0", "*-1"),
    ("BRPOP none l 0", "*2 $1 l $1 4"),
    ("ZMPOP 2 none z MIN", "*2 $1 z *1 *2 $1 1 $1 1"),
    ("BZPOPMAX z 0", "*3 $1 z $1 5 $1 5"),
    ("SORT s BY w* GET # GET h*->f", "*6 $1 3 $-1 $1 2 $-1 $1 1 $1 7"),
    ("SORT s GET h* GET w*->f LIMIT 0 1", "*2 $-1 $-1"),
    ("SORT s DESC GET w* STORE sorted", ":3"),
    ("SORT none STORE o", ":0"),
    ("SORT h1", "-WRONGTYPE"),
    ("XREAD COUNT 1 STREAMS x none y x 0 0 0 0", "*3 *2 $1 x"),
    ("XREAD MAXCOUNT 2 STREAMS x y x 0 0 0", "*2 *2 $1 x"),
    ("XREAD MAXSIZE 1 STREAMS none y x 0 0 0", "*1 *2 $1 y *1"),
    ("XREAD MAXCOUNT 1 STREAMS x a 0 0", "-WRONGTYPE"),
    ("XREAD STREAMS x y $ $", "*-1"),
    ("XREAD TELLLAST STREAMS x y $ 5", "+$ 1-1 5-0"),
    ("XREAD STREAMS x a 0 0", "-WRONGTYPE"),
    ("XREADGROUP GROUP group c STREAMS x y > >", "*2 *2 $1 x *1"),
    ("XREADGROUP GROUP group c NOACK STREAMS x y > 0", "*1 *2 $1 y *1"),
    ("XREADGROUP GROUP group c STREAMS none x > 0", "-NOGROUP"),
];

#[test]
fn commands_behave_the_same_on_an_engine_and_over_the_wire() {
    for proto in [Proto::Resp2, Proto::Resp3] {
        let [mut local, mut remote] = [(); 2].map(|()| {
            let mut client = TestClient { proto, ..TestClient::new() };
            SETUP.iter().for_each(|request| assert!(!client.send(request).starts_with('-')));
            client
        });
        for (request, start) in SCRIPT {
            let (mut expected, mut reply) = (Vec::new(), Vec::new());
            with_args(format!("{request}\n").as_bytes(), |args| {
                local.execute(args, &mut expected);
                let command = Command::decode(args).expect("the script is valid");
                let mut out = Encoder::new(&mut reply, proto);
                complete(run_on_keys(&mut RemoteKeyspace(&mut remote, 0), &command, &mut out));
            });
            let [expected, reply] =
                [expected, reply].map(|it| String::from_utf8_lossy(&it).replace("\r\n", " "));
            assert_eq!(reply, expected, "{request}");
            assert!(proto == Proto::Resp3 || reply.starts_with(start), "{request}: {reply}");
            assert_eq!(contents(&mut remote), contents(&mut local), "{request}");
        }
        remote.check(&[("TTL one", ":100"), ("TTL p", ":100"), ("EXISTS t o bits", ":0")]);
    }
}

#[test]
fn a_large_operand_on_another_node_is_asked_instead_of_fetched() {
    let mut client = TestClient::new();
    for at in 0..10_000 {
        client.send(&format!("SADD set {at}"));
        client.send(&format!("ZADD sorted {at}.5 {at}"));
    }
    client.check(&[
        ("SADD few 3 x 9999 -1", ":4"),
        ("ZADD top 1 7 2 x 3 3", ":3"),
        ("ZADD sorted inf 3", ":0"),
    ]);
    let requests = [
        "SDIFF few set",
        "SINTER set few",
        "SINTERCARD 2 few set LIMIT 1",
        "SINTER set none",
        "ZDIFF 3 top sorted set WITHSCORES",
        "ZINTER 4 sorted top set sorted WEIGHTS 2 3 5 7 WITHSCORES",
        "ZINTERSTORE to 2 few sorted",
    ];
    for (request, proto) in
        requests.into_iter().flat_map(|it| [(it, Proto::Resp2), (it, Proto::Resp3)])
    {
        client.proto = proto;
        with_args(format!("{request}\n").as_bytes(), |args| {
            let (mut expected, mut reply) = (Vec::new(), Vec::new());
            client.execute(args, &mut expected);
            let (command, mut remote) =
                (Command::decode(args).expect("it is valid"), RemoteKeyspace(&mut client, 0));
            complete(run_on_keys(&mut remote, &command, &mut Encoder::new(&mut reply, proto)));
            assert_eq!(
                reply.escape_ascii().to_string(),
                expected.escape_ascii().to_string(),
                "{request}"
            );
            assert!(remote.1 < 100, "{request} has fetched {} bytes", remote.1);
        });
    }
}

#[test]
fn malformed_replies_are_failures() {
    let pop = Action::MultiPop { sorted: false, end: End::First, count: None };
    for action in [Action::Fetch, Action::Delete, Action::Len(Kind::List), Action::Get, pop] {
        let (_, decoder) = Operation::new(0, &b"k"[..], action).into_wire();
        for reply in ["", "-", ":", "*1\r\n", "$9\r\na", ":1\r\n:2\r\n", "*9000000000000000000\r\n"]
        {
            assert!(decoder.decode(reply.as_bytes()).is_err(), "{decoder:?} {reply:?}");
        }
    }
}

#[test]
fn commands_are_classified_by_what_they_do_to_their_keys() {
    for (request, bulk, independent, written) in [
        ("MGET a b", true, true, 0..0),
        ("MSET a 1 b 2", true, true, 0..2),
        ("MSETNX a 1 b 2", true, false, 0..2),
        ("LCS a b", false, true, 0..0),
        ("COPY a b", false, false, 1..2),
        ("RPOPLPUSH a b", false, false, 0..2),
        ("SUNION a b", false, false, 0..0),
        ("SORT a STORE b", false, false, 0..1),
        ("XREAD STREAMS a b 0 0", false, true, 0..0),
        ("XREADGROUP GROUP g c STREAMS a b > >", false, false, 0..2),
    ] {
        let classes = with_args(format!("{request}\n").as_bytes(), |args| {
            let command = Command::decode(args).expect("the request is valid");
            (is_bulk(&command), has_independent_keys(&command), written_keys(&command))
        });
        assert_eq!(classes, (bulk, independent, written), "{request}");
    }
}
