//! What must hold for every packed type.

use velodrome_protocol::command::{COMMANDS, Command, Route, Spec};
use velodrome_protocol::resp::{ArgumentBuffer, Encoded};

use super::{PackedType, TYPES};
use crate::test_client::TestClient;
use crate::{hash_key, packed_of_payload, restore_payload_of_packed};

/// For each type, its name and requests that create a short value `k` and then change it.
const SAMPLES: &[(&str, [&str; 2])] = &[
    ("MBbloom--", ["BF.INSERT k CAPACITY 2 ITEMS a b c", "BF.ADD k d"]),
    ("ReJSON-RL", [r#"JSON.SET k $ '{"a":[1,"x"]}'"#, "JSON.ARRAPPEND k .a 2"]),
];

/// The commands that replace their key or do not look at its value.
const TYPELESS: &str = "set setex psetex setnx mset msetnx msetex mget delex";

/// A client for each type, with its sample, and the request that changes it.
fn clients() -> impl Iterator<Item = (&'static PackedType, TestClient, &'static str)> {
    TYPES.iter().map(|packed| {
        let sample = SAMPLES.iter().find(|(name, _)| *name == packed.name);
        let (_, [create, change]) = sample.expect("every type has a sample");
        let mut client = TestClient::new();
        assert!(!client.send(create).starts_with('-'), "{create}");
        (packed, client, *change)
    })
}

fn send(client: &mut TestClient, words: &[&[u8]]) -> Vec<u8> {
    let (mut request, mut reply) = (ArgumentBuffer::default(), Vec::new());
    request.push(words.iter().copied());
    client.execute(request.all(), &mut reply);
    reply
}

/// The tag and the bytes of a key's value.
fn stored(client: &TestClient, key: &str) -> Option<(u8, Vec<u8>)> {
    let key = hash_key(&client.engine, 0, key.as_bytes());
    let item = client.engine.peek(&key, client.ctx.now_ms)?;
    Some((item.tag, item.value.as_bytes().into_owned()))
}

/// Simple requests on the key `k` that decode, each with the tag of its packed type.
fn requests_on_key(spec: &Spec) -> impl Iterator<Item = (String, Option<u8>)> {
    let rests = ["", " 1", " 1 1", " - +", " 1 1 1", " 1 1 1 1", " FIELDS 1 1", " 1 FIELDS 1 1"];
    rests.into_iter().filter_map(|rest| {
        let (text, mut request) = (format!("{} k{rest}", spec.name), ArgumentBuffer::default());
        request.push(text.split(' ').map(str::as_bytes));
        let command = Command::decode(request.all()).ok()?;
        let tag = match &command {
            Command::Packed { command, .. } | Command::PackedKeys { command, .. } => {
                Some(command.tag)
            }
            _ => None,
        };
        matches!(command.route(), Route::Key(_)).then_some((text, tag))
    })
}

#[test]
fn the_commands_of_other_types_neither_read_nor_change_a_value() {
    let groups = "string bitmap hyperloglog list set hash sorted-set geo stream";
    let is_in = |list: &str, word| list.split(' ').any(|it| it == word);
    for (packed, mut client, _) in clients() {
        let (before, mut refused) = (stored(&client, "k"), 0);
        let is_served = |name| name == "getitem" && packed.client_flags.is_some();
        for spec in COMMANDS.iter().filter(|it| !is_in(TYPELESS, it.name) && !is_served(it.name)) {
            let mut is_refused = false;
            for (request, tag) in requests_on_key(spec) {
                if tag.map_or(is_in(groups, spec.group), |tag| tag != packed.tag) {
                    // An argument may be rejected first. Some packed commands take the key for missing.
                    let reply = client.send(&request);
                    assert!(tag.is_some() || reply.starts_with('-'), "{request}: {reply}");
                    assert_eq!(stored(&client, "k"), before, "{request}");
                    is_refused |= reply.starts_with("-WRONGTYPE");
                }
            }
            refused += usize::from(is_refused);
        }
        assert!(refused > 80, "{refused}");
        client.check(&[("MGET k", "*1 $-1"), ("TYPE k", &format!("+{}", packed.name))]);
    }
}

#[test]
fn no_command_changes_a_value_of_another_type() {
    for (_, mut client, change) in clients() {
        for requests in [["DEL k", "SET k v"], ["DEL k", "RPUSH k v"]] {
            requests.iter().for_each(|request| _ = client.send(request));
            let before = stored(&client, "k");
            assert!(client.send(change).starts_with('-'), "{change}");
            assert_eq!(stored(&client, "k"), before);
        }
    }
}

#[test]
fn a_change_keeps_the_ttl_and_leaves_copies_alone() {
    for (_, mut client, change) in clients() {
        let before = stored(&client, "k");
        client.check(&[("EXPIRE k 100", ":1"), ("COPY k copy", ":1")]);
        assert!(!client.send(change).starts_with('-'), "{change}");
        assert_ne!(stored(&client, "k"), before);
        client.check(&[("TTL k", ":100"), ("RENAME copy renamed", "+OK")]);
        assert_eq!(stored(&client, "renamed"), before);
        client.check(&[("@ 100000", ""), ("EXISTS k", ":0")]);
    }
}

#[test]
fn dump_and_restore_keep_the_bytes() {
    for (_, mut client, _) in clients() {
        let dumped = send(&mut client, &[b"DUMP", b"k"]);
        let payload = Encoded(&dumped).bulk();
        assert_eq!(send(&mut client, &[b"RESTORE", b"restored", b"0", payload]), b"+OK\r\n");
        let (tag, value) = stored(&client, "k").expect("it exists");
        assert_eq!(restore_payload_of_packed(tag, &value).as_deref(), Some(payload));
        assert_eq!(stored(&client, "restored"), Some((tag, value.clone())));
        assert_eq!(packed_of_payload(payload), Some((tag, value)));
    }
}

#[test]
fn a_damaged_payload_is_rejected_or_gives_a_value_that_works() {
    for (_, mut client, change) in clients() {
        let dumped = send(&mut client, &[b"DUMP", b"k"]);
        let payload = Encoded(&dumped).bulk();
        // The footer has two bytes of version and eight of checksum.
        let object = &payload[..payload.len() - 10];
        for at in 0..object.len() {
            let altered = |byte| [&object[..at], &[byte], &object[at + 1..]].concat();
            let alterations = [0, 1, 0x3f, 0x7f, 0x80, 0xff, object[at] ^ 1].map(altered);
            for damaged in alterations.into_iter().chain([object[..at].to_vec()]) {
                let payload = crate::dump::add_footer(damaged);
                if send(&mut client, &[b"RESTORE", b"k", b"0", &payload, b"REPLACE"])[0] == b'+' {
                    client.send(change);
                    send(&mut client, &[b"DUMP", b"k"]);
                }
            }
        }
    }
}
