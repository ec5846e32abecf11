use crate::test_client::{TestClient, check};

#[test]
fn entries_have_ascending_ids() {
    check(&[
        ("XADD s 5-* a 1", "$3 5-0"),
        ("XADD s 5-* b 2 c 3", "$3 5-1"),
        (
            "XADD s 5-1 a 1",
            "-ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ),
        ("XADD s 0-0 a 1", "-ERR The ID specified in XADD must be greater than 0-0"),
        ("XADD s * a 1", "$15 1800000000000-0"),
        ("XADD s * a 1", "$15 1800000000000-1"),
        ("XADD s * a", "-ERR wrong number of arguments for 'xadd' command"),
        ("XADD none NOMKSTREAM * a 1", "$-1"),
        ("XLEN s", ":4"),
        ("XRANGE s 5 5", "*2 *2 $3 5-0 *2 $1 a $1 1 *2 $3 5-1 *4 $1 b $1 2 $1 c $1 3"),
        ("XRANGE s (5-0 + COUNT 1", "*1 *2 $3 5-1 *4 $1 b $1 2 $1 c $1 3"),
        ("XREVRANGE s + - COUNT 1", "*1 *2 $15 1800000000000-1 *2 $1 a $1 1"),
        ("XDEL s 5-0 5-0 7-0", ":1"),
        ("XTRIM s MAXLEN 1", ":2"),
        ("XTRIM s MINID 1800000000000-2", ":1"),
        ("XLEN s", ":0"),
        ("TYPE s", "+stream"),
        ("EXISTS s", ":1"),
        (
            "XADD s 1800000000000-1 a 1",
            "-ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ),
        ("GET s", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("SET k v", "+OK"),
        ("XADD k * a 1", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
    ]);
}

#[test]
fn a_group_distributes_entries() {
    check(&[
        ("XADD s 1-0 a 1", "$3 1-0"),
        ("XADD s 2-0 a 2", "$3 2-0"),
        ("XADD s 3-0 a 3", "$3 3-0"),
        ("XGROUP CREATE s g 0", "+OK"),
        ("XGROUP CREATE s g 0", "-BUSYGROUP Consumer Group name already exists"),
        ("XREADGROUP GROUP g one COUNT 1 STREAMS s >", "*1 *2 $1 s *1 *2 $3 1-0 *2 $1 a $1 1"),
        (
            "XREADGROUP GROUP g two STREAMS s >",
            "*1 *2 $1 s *2 *2 $3 2-0 *2 $1 a $1 2 *2 $3 3-0 *2 $1 a $1 3",
        ),
        ("XREADGROUP GROUP g two STREAMS s >", "*-1"),
        ("XACK s g 2-0 2-0", ":1"),
        ("XPENDING s g", "*4 :2 $3 1-0 $3 3-0 *2 *2 $3 one $1 1 *2 $3 two $1 1"),
        ("@ 5000", ""),
        ("XCLAIM s g two 6000 1-0", "*0"),
        ("XCLAIM s g two 5000 1-0 JUSTID", "*1 $3 1-0"),
        ("XPENDING s g - + 10", "*2 *4 $3 1-0 $3 two :0 :1 *4 $3 3-0 $3 two :5000 :1"),
        ("XDEL s 3-0", ":1"),
        ("XAUTOCLAIM s g one 0 0", "*3 $3 0-0 *1 *2 $3 1-0 *2 $1 a $1 1 *1 $3 3-0"),
        ("XREADGROUP GROUP g one STREAMS s 0", "*1 *2 $1 s *1 *2 $3 1-0 *2 $1 a $1 1"),
        ("XGROUP DELCONSUMER s g one", ":1"),
        ("XPENDING s g", "*4 :0 $-1 $-1 *-1"),
        ("XGROUP DESTROY s g", ":1"),
        (
            "XREADGROUP GROUP g one STREAMS s >",
            "-NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option",
        ),
    ]);
}

#[test]
fn a_consumer_is_active_only_when_entries_are_assigned_to_it() {
    for (options, inactive_ms) in [
        ("STREAMS s >", 0),
        ("CLAIM 0 COUNT 1 NOACK STREAMS s >", 0),
        ("NOACK STREAMS s >", 5000),
        ("STREAMS s 0", 5000),
        ("STREAMS s 9", 5000),
    ] {
        let mut client = TestClient::new();
        let requests = "XADD s 1 f v; XADD s 2 f v; XGROUP CREATE s g 0; XREADGROUP GROUP g c COUNT 1 STREAMS s >";
        requests.split("; ").for_each(|request| _ = client.send(request));
        client.check(&[("@ 5000", "")]);
        client.send(&format!("XREADGROUP GROUP g c {options}"));
        let info = client.send("XINFO CONSUMERS s g");
        let expected = format!("idle :0 $8 inactive :{inactive_ms}");
        assert!(info.ends_with(&expected), "{options}: {info}");
    }
}

#[test]
fn a_delivery_before_1970_or_in_the_future_counts_as_now() {
    for time in ["TIME -5", "TIME 9000000000000", "IDLE -5", "IDLE 9000000000000"] {
        check(&[
            ("XGROUP CREATE s g 0 MKSTREAM", "+OK"),
            ("XADD s 5-0 a b", "$3 5-0"),
            (&format!("XCLAIM s g one 1000 5 5 {time} FORCE JUSTID"), "*1 $3 5-0"),
            ("XPENDING s g - + 1", "*1 *4 $3 5-0 $3 one :0 :1"),
        ]);
    }
}

#[test]
fn names_with_nul_bytes_stay_distinct() {
    let mut client = TestClient::new();
    client.check(&[("XADD s 1-0 a 1", "$3 1-0")]);
    for group in ["g", "g\\x00", "g\\x00\\x00", "\\x00", "\\xff"] {
        let request = format!("XGROUP CREATE s \"{group}\" 0");
        client.check(&[(&request, "+OK")]);
        let read = format!("XREADGROUP GROUP \"{group}\" c STREAMS s >");
        client.check(&[(&read, "*1 *2 $1 s *1 *2 $3 1-0 *2 $1 a $1 1")]);
        client.check(&[(&format!("XPENDING s \"{group}\" - + 9 c"), "*1 *4 $3 1-0 $1 c :0 :1")]);
    }
    client.check(&[("XGROUP DESTROY s g", ":1"), ("XGROUP DESTROY s \"g\\x00\"", ":1")]);
    client.check(&[("XPENDING s \"\\x00\" - + 9", "*1 *4 $3 1-0 $1 c :0 :1")]);
}

#[test]
fn deleted_entries_count_for_a_claim_and_keep_their_ids() {
    let mut client = TestClient::new();
    let requests = "XADD s 1 f v; XADD s 2 f v; XGROUP CREATE s g 0; XREADGROUP GROUP g a STREAMS s >; XDEL s 1 2";
    requests.split("; ").for_each(|request| _ = client.send(request));
    client.check(&[
        ("@ 5000", ""),
        // A deleted entry is listed, but not delivered again.
        ("XREADGROUP GROUP g a COUNT 1 STREAMS s 0", "*1 *2 $1 s *1 *2 $3 1-0 *-1"),
        ("XPENDING s g - + 1", "*1 *4 $3 1-0 $1 a :5000 :1"),
        ("XAUTOCLAIM s g b 0 0 COUNT 1", "*3 $3 2-0 *0 *1 $3 1-0"),
    ]);
    assert!(client.send("XSETID s 1").contains("smaller than current max_deleted_entry_id"));
    let info = client.send("XINFO STREAM s FULL");
    assert_eq!(info.matches("pel-count :1 $7 pending *1").count(), 2, "{info}");
}

/// The expected values are those of Redis 8.6.
#[test]
fn the_lag_counts_only_entries_that_can_still_be_delivered() {
    let read = "XREADGROUP GROUP g c COUNT 1 STREAMS s >";
    for (requests, entries_read, lag) in [
        (&[][..], ":1", ":4"),
        (&["XTRIM s MAXLEN 2"], ":1", ":2"),
        (&["XTRIM s MAXLEN 2", read], ":4", ":1"),
        (&["XTRIM s MINID 9"], ":1", ":0"),
        (&["XADD s MAXLEN 1 6 f v"], ":1", ":1"),
        (&["XADD s MAXLEN 1 6 f v", read], ":6", ":0"),
        (&["XDEL s 1 2"], ":1", ":3"),
        (&["XDEL s 2"], ":1", "$-1"),
        (&["XDEL s 2", read], "$-1", "$-1"),
        (&["XDEL s 3", "XSETID s 5 MAXDELETEDID 0"], ":1", "$-1"),
        (&["XGROUP SETID s g 0"], "$-1", ":5"),
        (&["XGROUP SETID s g 5 ENTRIESREAD 9"], ":5", ":0"),
    ] {
        let mut client = TestClient::new();
        (1..=5).for_each(|id| _ = client.send(&format!("XADD s {id} f v")));
        let all = ["XGROUP CREATE s g 0", read].into_iter().chain(requests.iter().copied());
        all.for_each(|request| _ = client.send(request));
        let info = client.send("XINFO GROUPS s");
        let expected = format!("entries-read {entries_read} $3 lag {lag}");
        assert!(info.ends_with(&expected), "{requests:?}: {info}");
    }
}

/// The stream of one client shares its field names while it has schemas left. That of the other has
/// used them up, and so stores its entries as release 0.3.0 did.
#[test]
fn shared_field_names_change_no_reply_and_save_memory() {
    let mut clients = [TestClient::new(), TestClient::new()];
    for at in 1..=40 {
        clients[0].send(&format!("XADD s 0-{at} unused 1"));
        clients[1].send(&format!("XADD s 0-{at} unused_{at} 1"));
    }
    let both = |clients: &mut [TestClient; 2], request: &str| {
        let [shared, plain] = clients.each_mut().map(|it| it.send(request));
        assert_eq!(shared, plain, "{request}");
        assert!(!shared.starts_with('-'), "{request}: {shared}");
    };
    both(&mut clients, "XADD s MAXLEN 1 0-41 first 1");
    both(&mut clients, "XGROUP CREATE s g 0");
    for at in 1..=3000_i64 {
        let shape = if at % 20 == 0 { at / 20 } else { 0 };
        let trim = ["", "MAXLEN 2000", "MAXLEN = 2000 DELREF"][at as usize % 3];
        let fields = format!("temperature_{shape} {} relative_humidity 0{at} 7 ok", at * (at - 99));
        both(&mut clients, &format!("XADD s {trim} {at}-1 {fields}"));
        if at % 100 == 0 {
            both(&mut clients, "XREADGROUP GROUP g c COUNT 40 STREAMS s >");
        }
    }
    let requests = [
        "XRANGE s - +",
        "XREVRANGE s + - COUNT 9",
        "XREAD COUNT 50 STREAMS s 1490",
        "XPENDING s g - + 9999",
    ];
    requests.into_iter().for_each(|request| both(&mut clients, request));
    let [shared, plain] = clients.each_mut().map(|it| {
        let key = crate::hash_key(&it.engine, 0, b"s");
        it.engine.peek(&key, 0).expect("it exists").value.len()
    });
    assert!(shared < plain * 3 / 4, "{shared} and {plain} bytes");
    both(&mut clients, "XTRIM s MAXLEN 0");
    both(&mut clients, "XADD s MAXLEN 1 9999-1 temperature_0 1 relative_humidity 2 7 3");
    both(&mut clients, "XRANGE s - +");
}
