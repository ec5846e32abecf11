//! Tests how memcached requests translate to commands, at every split point of the input.

use velodrome_protocol::command::Command;
use velodrome_protocol::memcached::{ReplyFormat, RequestParser};
use velodrome_protocol::resp::{ArgBuf, Encoder, Parsed, Proto, RequestLimits};

/// Parses a stream that arrives in two fragments. Returns each request's arguments, reply format
/// and `noreply` flag.
fn requests(stream: &[u8], cut: usize, limits: &RequestLimits) -> Vec<(String, ReplyFormat, bool)> {
    let (mut parser, mut args, mut found) = (RequestParser::default(), ArgBuf::new(), Vec::new());
    let (mut at, mut arrived) = (0, cut);
    loop {
        args.clear();
        let bytes = &stream[at..arrived];
        match parser.next(bytes, &mut args, limits) {
            Parsed::Command { consumed } => {
                let args = args.args(bytes);
                let words: Vec<_> =
                    args.iter().map(|word| word.escape_ascii().to_string()).collect();
                found.push((words.join(" "), parser.framing().format, parser.framing().noreply));
                // Decoding may fail, but must not panic.
                let _ = Command::decode(args);
                at += consumed;
                // A new parser must be able to resume here.
                parser = parser.framing().into();
            }
            Parsed::Empty { consumed } => at += consumed,
            Parsed::Incomplete { .. } if arrived < stream.len() => arrived = stream.len(),
            Parsed::Incomplete { .. } => return found,
            Parsed::Invalid(error) => {
                found.push((error.to_string(), parser.framing().format, false));
                return found;
            }
        }
    }
}

/// Checks the arguments of every request in a stream, for every split point.
#[track_caller]
fn check(stream: &[u8], expected: &[&str]) {
    let limits = RequestLimits { arg_len_max: 100, ..RequestLimits::default() };
    for cut in 0..=stream.len() {
        let found = requests(stream, cut, &limits);
        let words: Vec<&str> = found.iter().map(|(words, ..)| &**words).collect();
        assert_eq!(words, expected, "cut at {cut} of {}", stream.escape_ascii());
    }
}

#[test]
fn lines_become_commands() {
    check(b"get a\r\n", &["mcget a get\\n"]);
    check(
        b"gets a  bc d \r\nget e\n",
        &["mcget a gets", "mcget bc gets", "mcget d gets\\n", "mcget e get\\n"],
    );
    let key = "x".repeat(250);
    let longest = format!("mcget {key} get\\n");
    check(format!("get {key}      \r\n").as_bytes(), &[&longest]);
    check(b"gat 10 a b\r\n", &["mctouch a get 10", "mctouch b get\\n 10"]);
    check(b"set k 5 0 3\r\nabc\r\n", &["mcset k abc set 5 0 3"]);
    check(b"cas k 5 0 0 17 noreply\r\n\r\n", &["mcset k  cas 5 0 0 17 noreply"]);
    check(
        b"delete k\r\nincr k 5\r\ntouch k 9\r\n",
        &["mcdelete k delete", "mccount k incr 5", "mctouch k touch 9"],
    );
    check(
        b"mg k v t\r\nmg k N30\r\nms k 2 T9\r\nab\r\nmn\r\n",
        &["mcget k mg v t", "mctouch k mg N30", "mcset k ab ms 2 T9", "mcself mn"],
    );
    check(b"mg Zm9v b v\r\n", &["mcget foo mg b v"]);
    check(
        b"flush_all 5\r\nstats items\r\nversion\r\n\r\nnonsense x\r\n",
        &[
            "mcflush flush_all 5",
            "mcstats stats items",
            "mcself version",
            "mcself ",
            "mcself nonsense x",
        ],
    );
}

#[test]
fn an_error_never_interrupts_a_multi_key_reply() {
    let found = requests(b"get a b\r\n", 0, &RequestLimits::default());
    let replies = found.into_iter().map(|(_, format, _)| {
        let mut reply = Vec::new();
        Encoder::new(&mut reply, Proto::Memcached(format)).error("TRYAGAIN later");
        String::from_utf8(reply).unwrap()
    });
    assert_eq!(replies.collect::<Vec<_>>(), ["", "SERVER_ERROR TRYAGAIN later\r\n"]);
}

#[test]
fn a_rejected_request_is_consumed_in_full() {
    let long = "x".repeat(200);
    let too_large = "mcself refuse SERVER_ERROR object too large for cache";
    let oversized = "mcdelete k outgrown";
    check(format!("set k 0 0 200\r\n{long}\r\nmn\r\n").as_bytes(), &[oversized, "mcself mn"]);
    check(format!("add k 0 0 200\r\n{long}\r\nmn\r\n").as_bytes(), &[too_large, "mcself mn"]);
    let malformed = "mcself refuse CLIENT_ERROR bad command line format";
    let key = "x".repeat(251);
    check(format!("get a {key} b\r\nmn\r\n").as_bytes(), &["mcget a get", malformed, "mcself mn"]);
    check(
        format!("get a {key}{key} b\r\nmn\r\n").as_bytes(),
        &["mcget a get", malformed, "mcself mn"],
    );
    for len in ["x", "-1", "2147483646", "4294967295"] {
        let lines = format!("set k 0 0 {len}\r\nms k {len}\r\nmn\r\n");
        check(lines.as_bytes(), &[malformed, malformed, "mcself mn"]);
    }
    let bad = "mcself refuse CLIENT_ERROR bad data chunk";
    check(b"set k 0 0 3\r\nabcdef\r\nmn\r\n", &[bad, "mcself mn"]);
    check(b"get \r\nget\r\n", &["mcself refuse ERROR", "mcself get"]);
    let endless = "Protocol error: too big inline request";
    check("x".repeat(3000).as_bytes(), &[endless]);
    check(format!("get{}a\r\n", " ".repeat(3000)).as_bytes(), &[endless]);
    check(format!("get a{}\r\n", " ".repeat(5000)).as_bytes(), &[endless]);
}

/// Builds a binary request.
fn frame(opcode: u8, extras: &[u8], key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0x80, opcode, 0, key.len() as u8, extras.len() as u8, 0, 0, 0];
    bytes.extend_from_slice(&((extras.len() + key.len() + value.len()) as u32).to_be_bytes());
    bytes.extend_from_slice(&[0, 0, 0, 7]);
    bytes.extend_from_slice(&[0; 8]);
    [&bytes, extras, key, value].concat()
}

#[test]
fn frames_become_commands() {
    let header = |frame: &[u8], len: usize| frame[..len].escape_ascii().to_string();
    let get = frame(0, b"", b"key", b"");
    check(&get, &[&format!("mcget key {}", header(&get, 24))]);
    let set = frame(1, &[0; 8], b"key", b"value");
    check(
        &[set.clone(), get.clone()].concat(),
        &[
            &format!("mcset key value {}", header(&set, 32)),
            &format!("mcget key {}", header(&get, 24)),
        ],
    );
    let found = requests(&get, 0, &RequestLimits::default());
    assert_eq!(found[0].1, ReplyFormat::Binary { opcode: 0, opaque: 7 });
    let unknown = frame(0x70, b"ex", b"key", b"value");
    check(
        &[unknown.clone(), b"mn\r\n".to_vec()].concat(),
        &[&format!("mcself {}", header(&unknown, 26)), "mcself mn"],
    );
    check(&frame(0, b"x", b"key", b""), &["Protocol error: invalid frame"]);
    let long = frame(1, &[0; 8], b"key", &[b'x'; 200]);
    check(&[long, b"mn\r\n".to_vec()].concat(), &["mcdelete key outgrown", "mcself mn"]);
}

#[test]
fn noreply_is_detected() {
    let silent = |stream: &[u8]| requests(stream, 0, &RequestLimits::default())[0].2;
    for stream in ["set k 0 0 0 noreply\r\n\r\n", "delete k noreply\r\n", "flush_all noreply\r\n"] {
        assert!(silent(stream.as_bytes()), "{stream}");
    }
    for stream in ["set k 0 0 0\r\n\r\n", "mg noreply\r\n", "get noreply\r\n", "ms k 0 q\r\n\r\n"] {
        assert!(!silent(stream.as_bytes()), "{stream}");
    }
    assert!(silent(&frame(0x17, b"", b"", b"")) && !silent(&frame(0x11, &[0; 8], b"k", b"")));
}

#[test]
fn an_unauthenticated_set_carries_credentials() {
    let stream = b"set any 0 0 11\r\nuser secret\r\nget k\r\n";
    for cut in 0..=stream.len() {
        let found = requests(stream, cut, &RequestLimits::unauthenticated());
        let words: Vec<&str> = found.iter().map(|(words, ..)| &**words).collect();
        assert_eq!(words, ["mcauth user secret", "mcself get k"]);
    }
}
