use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_protocol::resp::{Args, ReplyParser, Span, Value};

use velodrome_collections::{Collection, Edits};

use super::*;
use crate::test_client::TestClient;

/// Commands that create `k`, one for each type.
const FILLS: [&str; 7] = [
    "SET k some-text",
    "RPUSH k 1 two 300 -70000 99999999999",
    "SADD k 1 2 3 none",
    "HSET k field value other 7",
    "HSETEX k EX 1000 FIELDS 2 field value other 7",
    "ZADD k 1 a -2.5 b inf c",
    "XADD k 1-1 field value",
];

fn restore(client: &mut TestClient, payload: &[u8]) -> String {
    restore_as(client, payload, b"REPLACE")
}

fn restore_as(client: &mut TestClient, payload: &[u8], option: &[u8]) -> String {
    let args = [&b"RESTORE"[..], b"k", b"0", payload, option];
    let (mut bytes, mut spans) = (Vec::new(), Vec::new());
    for word in args {
        spans.push(Span::of_request(bytes.len(), word.len()));
        bytes.extend_from_slice(word);
    }
    let mut reply = Vec::new();
    client.execute(Args::new(&bytes, &spans), &mut reply);
    String::from_utf8(reply).expect("text")
}

fn payload_of_key(client: &mut TestClient) -> Vec<u8> {
    let key = crate::transfer::hash_key(&client.engine, 0, b"k");
    let mut reply = Vec::new();
    let mut out = Encoder::new(&mut reply, client.proto);
    dump(crate::get::read(&mut client.engine, &key, &client.ctx), &client.ctx, &mut out);
    velodrome_protocol::resp::Encoded(&reply).bulk().to_vec()
}

fn digest_of_key(client: &mut TestClient) -> u128 {
    let payload = payload_of_key(client);
    file::split_payload(&payload)
        .and_then(|(kind, object)| file::digest(kind, object, 0))
        .expect("a value")
}

#[test]
fn dump_and_restore_round_trip() {
    for fill in FILLS {
        let mut client = TestClient::new();
        client.send(fill);
        let payload = payload_of_key(&mut client);
        let value = |client: &mut TestClient| {
            let spans = [Span::of_request(0, 7), Span::of_request(7, 1)];
            let mut item = Vec::new();
            client.execute(Args::new(b"GETITEMk", &spans), &mut item);
            // Skip the version, which changes with every write.
            item.escape_ascii().to_string().split_once(":-1").expect("an item").1.to_owned()
        };
        let (before, digest) = (value(&mut client), digest_of_key(&mut client));
        assert_eq!(restore(&mut client, &payload), "+OK\r\n", "{fill}");
        assert_eq!(digest_of_key(&mut client), digest, "{fill}");
        // XADD does not share the field names of a first entry, but RESTORE does.
        assert!(fill.starts_with("XADD") || value(&mut client) == before, "{fill}");
    }
}

#[test]
fn compact_encodings_of_redis_are_restored() {
    // Taken from Redis 7.0: RPUSH k 1 two 300, SADD k 1 2, HSET k f v, ZADD k 1 a.
    let listpack = |elements: &[u8], count: u8| {
        let len = elements.len() as u8 + 7;
        [&[len, 0, 0, 0, count, 0], elements, &[0xff]].concat()
    };
    let text = |bytes: Vec<u8>| [vec![bytes.len() as u8], bytes].concat();
    let numbers = listpack(&[1, 1, 0x83, b't', b'w', b'o', 4, 0xc1, 0x2c, 2], 3);
    let list = [&[18, 1, 2], &text(numbers)[..]].concat();
    let set = [&[11], &text(vec![2, 0, 0, 0, 2, 0, 0, 0, 1, 0, 2, 0])[..]].concat();
    let hash = [&[16], &text(listpack(&[0x81, b'f', 2, 0x81, b'v', 2], 2))[..]].concat();
    let sorted = [&[17], &text(listpack(&[0x81, b'a', 2, 1, 1], 2))[..]].concat();
    // The same letter twelve times, compressed with LZF.
    let text = vec![0, 0xc3, 5, 12, 0, b'a', 0xe0, 2, 0];
    let mut client = TestClient::new();
    for (object, query, expected) in [
        (list, "LRANGE k 0 -1", "*3 $1 1 $3 two $3 300"),
        (set, "SMEMBERS k", "*2 $1 1 $1 2"),
        (hash, "HGETALL k", "*2 $1 f $1 v"),
        (sorted, "ZRANGE k 0 -1 WITHSCORES", "*2 $1 a $1 1"),
        (text, "GET k", "$12 aaaaaaaaaaaa"),
    ] {
        assert_eq!(restore(&mut client, &add_footer(object)), "+OK\r\n", "{query}");
        assert_eq!(client.send(query), expected);
    }
}

fn bytes_of(digits: &str) -> Vec<u8> {
    let digit = |at| u8::from_str_radix(&digits[at..at + 2], 16).expect("a byte");
    (0..digits.len()).step_by(2).map(digit).collect()
}

/// A small and a large hash dumped by Redis 8.6, and one in the format of Valkey 9.
#[test]
fn fields_keep_their_ttls() {
    let listpack_hash = "197b38d360ba010000c32c31113100000009008161020101f47b38d360ba01200f078163020301f450fbc0\
                  0e0362028578400003060001ff";
    let redis = "187b38d360ba01000003000162057878787878010161c001800000c2d60163c003";
    let valkey =
        "16030161c0017b38d360ba01000001620578787878 78ffffffffffffffff0163c00350fbd360ba010000";
    for object in [listpack_hash, redis, &valkey.replace(' ', "")].map(bytes_of) {
        let mut client = TestClient::new();
        assert_eq!(restore(&mut client, &add_footer(object)), "+OK\r\n");
        let fields = [
            ("HMGET k a b c", "*3 $1 1 $5 xxxxx $1 3"),
            ("HPEXPIRETIME k FIELDS 3 a b c", "*3 :1900000000123 :-1 :1900000050000"),
        ];
        client.check(&fields);
        let payload = payload_of_key(&mut client);
        assert_eq!(payload[0], 24);
        assert_eq!(restore(&mut client, &payload), "+OK\r\n");
        client.check(&fields);
        // Expired fields are not dumped.
        client.ctx.now_ms = 1_900_000_000_123;
        let payload = payload_of_key(&mut client);
        assert_eq!(restore(&mut client, &payload), "+OK\r\n");
        client.check(&[("HLEN k", ":2"), ("HTTL k FIELDS 1 c", "*1 :50")]);
    }
}

/// XADD, XGROUP CREATE and XREADGROUP. The groups are followed by the producer state of Redis 8.6.
#[test]
fn a_stream_of_redis_8_6_is_restored() {
    let object = bytes_of(
        "1a0110000001a2a6fb4b5200000000000000001d1d0000000a0001010001010181660200010201000100\
         018176020401ff0181000001a2a6fb4b520081000001a2a6fb4b520000000101016781000001a2a6fb4b\
         52000101000001a2a6fb4b5200000000000000005b4bfba6a2010000010101635b4bfba6a20100005b4b\
         fba6a201000001000001a2a6fb4b52000000000000000040644064000000",
    );
    let mut client = TestClient::new();
    assert_eq!(restore(&mut client, &add_footer(object)), "+OK\r\n");
    client.check(&[
        ("XRANGE k - +", "*1 *2 $15 1798097816402-0 *2 $1 f $1 v"),
        ("XPENDING k g", "*4 :1 $15 1798097816402-0 $15 1798097816402-0 *1 *2 $1 c $1 1"),
    ]);
}

#[test]
fn corrupt_payloads_never_panic() {
    let mut rng = SmallRng::seed_from_u64(7);
    let mut client = TestClient::new();
    for fill in FILLS {
        client.send("DEL k");
        client.send(fill);
        if fill.starts_with("XADD") {
            client.send("XGROUP CREATE k g 0");
            client.send("XREADGROUP GROUP g c STREAMS k >");
        }
        let payload = payload_of_key(&mut client);
        let object = &payload[..payload.len() - 10];
        for _ in 0..3_000 {
            let mut corrupt = object.to_vec();
            for _ in 0..rng.random_range(1..4) {
                let at = rng.random_range(0..corrupt.len());
                corrupt[at] = rng.random();
            }
            corrupt.truncate(rng.random_range(1..=corrupt.len() * 2));
            let reply = restore(&mut client, &add_footer(corrupt));
            if reply == "+OK\r\n" {
                let _ = ["GETITEM k", "XINFO STREAM k FULL", "XPENDING k g"].map(|query| {
                    let mut out = Vec::new();
                    let mut args = velodrome_protocol::resp::ArgBuf::new();
                    let line = format!("{query}\n");
                    let limits = velodrome_protocol::resp::RequestLimits::default();
                    let mut parser = velodrome_protocol::resp::RequestParser::new();
                    parser.next(line.as_bytes(), &mut args, &limits);
                    client.execute(args.args(line.as_bytes()), &mut out);
                });
            }
        }
    }
}

#[test]
fn long_collections_are_restored_in_chunks() {
    let text = vec![b'x'; 1 << 20];
    let names: Vec<String> = (0..20).map(|number| format!("{number:02}")).collect();
    for kind in Kind::ALL {
        let mut edits = Edits::new(kind);
        for (name, at) in names.iter().zip(0..) {
            let long = [name.as_bytes(), &text].concat();
            match kind {
                Kind::List => edits.insert(at, &long),
                Kind::Hash => {
                    edits.put(&Row::with_expiry(name.as_bytes(), &text, at * 1_900_000_000_000))
                }
                Kind::Set | Kind::Sorted => edits.put(&Row::scored(&long, at as f64)),
                Kind::Stream => {}
            }
        }
        let mut client = TestClient::new();
        let flat_form = if kind == Kind::Stream {
            client.send("XGROUP CREATE k g 0 MKSTREAM");
            for name in &names {
                client.send(&format!("XADD k {name}-1 f {}", "x".repeat(1 << 20)));
            }
            client.send("XREADGROUP GROUP g c COUNT 3 STREAMS k >");
            let key = crate::transfer::hash_key(&client.engine, 0, b"k");
            let found = look_up_for_write(&client.engine, &key, kind, &client.ctx);
            flat(kind, found.unwrap_or_else(|_| panic!("a stream")).view().rows())
        } else {
            let (seed, mut in_order) = (client.engine.collection_seed(), Vec::new());
            Collection::read(kind, seed, &edits.to_flat(seed)).append_to(&mut in_order);
            in_order
        };
        let stream = (kind == Kind::Stream).then(|| digest_of_key(&mut client));
        let chunks: Vec<_> = restore_payloads(kind, &flat_form).collect();
        assert_eq!(chunks.len(), 3, "{kind:?}");
        for (chunk, option) in chunks.iter().zip([&b"REPLACE"[..], b"APPEND", b"APPEND"]) {
            assert_eq!(restore_as(&mut client, chunk, option), "+OK\r\n", "{kind:?}");
        }
        if let Some(before) = stream {
            assert_eq!(digest_of_key(&mut client), before);
            continue;
        }
        let key = crate::transfer::hash_key(&client.engine, 0, b"k");
        let found = look_up_for_write(&client.engine, &key, kind, &client.ctx);
        let found = found.unwrap_or_else(|_| panic!("{kind:?}"));
        // The first byte is the Redis encoding, which also depends on the collection's history.
        assert!(flat(kind, found.view().rows())[1..] == flat_form[1..], "{kind:?}");
    }
}

#[test]
fn a_stream_built_from_replies_has_the_payload_of_dump() {
    fn with_reply<T>(
        client: &mut TestClient,
        request: &str,
        read: impl FnOnce(Value<'_>) -> T,
    ) -> T {
        // No word of these replies has a space.
        let reply = client.send(request).replace(' ', "\r\n") + "\r\n";
        read(ReplyParser::new().next(reply.as_bytes()).expect("valid").expect("complete").1)
    }
    let mut client = TestClient::new();
    (1..=5)
        .for_each(|it| _ = client.send(&format!("XADD k {it}-1 name{} text count {it}", it % 2)));
    client.check(&[
        ("XGROUP CREATE k busy 0", "+OK"),
        ("XGROUP CREATE k idle 3", "+OK"),
        ("XGROUP CREATECONSUMER k idle unused", ":1"),
    ]);
    client.send("XREADGROUP GROUP busy worker COUNT 3 STREAMS k >");
    client.check(&[("XNACK k busy FAIL IDS 1 3-1", ":1"), ("XDEL k 2-1", ":1"), ("@ 70", "")]);

    let now_ms = client.ctx.wall_ms();
    let mut builder = with_reply(&mut client, "XINFO STREAM k FULL COUNT 1", |info| {
        crate::StreamBuilder::new(&info).expect("the metadata")
    });
    with_reply(&mut client, "XRANGE k - +", |page| {
        page.items().iter().for_each(|it| builder.entry(it).expect("an entry"));
    });
    with_reply(&mut client, "XPENDING k busy - + 10", |page| {
        for pending in page.items() {
            builder.pending_entry(b"busy", pending, now_ms).expect("a pending entry");
        }
    });
    // Unlike XADD, RESTORE also lets the first entry share its field names.
    let dumped = payload_of_key(&mut client);
    assert_eq!(restore(&mut client, &dumped), "+OK\r\n");
    assert_eq!(builder.finish(), Some(payload_of_key(&mut client)));
}

#[test]
fn a_short_payload_cannot_become_a_huge_value() {
    let mut client = TestClient::new();
    client.ctx.result_limit = crate::ResultLimit::for_node(0, 0);
    // One letter, and 100,000 times 264 more.
    let lzf = [&[0, b'a'][..], &[0xe0, 0xff, 0].repeat(100_000)].concat();
    let mut text = vec![0, 0xc3];
    [lzf.len() as u64, 26_400_001].into_iter().for_each(|len| write::push_number(len, &mut text));
    text.extend(lzf);
    // A thousand entries that share one long field.
    let mut node = write::Listpack::default();
    [1000, 0, 1].into_iter().for_each(|number| node.number(number));
    node.string(&[b'f'; 100_000]);
    node.number(0);
    (0..1000).flat_map(|seq| [2, 0, seq, 7, 4]).for_each(|number| node.number(number));
    let mut stream = vec![15, 1];
    write::push_string(&[1; 16], &mut stream);
    write::push_string(&node.finish(), &mut stream);
    stream.extend([0; 4]);
    for object in [text, stream] {
        let reply = restore(&mut client, &add_footer(object));
        assert!(reply.contains("would exceed 16777216 bytes"), "{reply}");
    }
    client.check(&[("EXISTS k", ":0")]);
}

#[test]
fn both_forms_of_a_back_length_are_read() {
    // A long string has a header of five bytes.
    for entry_len in [7, 14, 21].into_iter().flat_map(|bits| (1 << bits) - 2..=1 << bits) {
        let value = vec![b'q'; entry_len - 5];
        let mut listpack = write::Listpack::default();
        listpack.string(&value);
        listpack.number(0);
        let padded = listpack.finish();
        let unpadded = compact::without_padding(&padded).expect("a listpack");
        let differs = [16_383, 2_097_151].contains(&entry_len);
        assert_eq!(padded.len() - unpadded.len(), usize::from(differs), "{entry_len}");
        assert!(entry_len != 16_383 || unpadded.ends_with(b"q\x7f\xff\0\x01\xff"));
        for form in [padded, unpadded] {
            let found: Option<Vec<_>> =
                compact::elements(compact::Encoding::Listpack, &form).collect();
            assert!(found.expect("elements") == [&value[..], b"0"], "{entry_len}");
        }
    }
}
