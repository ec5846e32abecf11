"""What Redis 8 and Valkey 9 have added, where a line in the matrix cannot show it."""

import random
import socket
import threading
import time

import redis

from clients.checks.migration import redis_8
from harness import Skipped, check, equal, eventually, raises
from node import Cluster, Node
from raw_client import RawClient, encode, parsed

WAIT_MAX_S = 10


def raw(server, **options):
    """Sends a line, and returns the reply as it came or the text of the error."""
    client = server.client(single_connection_client=True, **options)
    client.response_callbacks = {}

    def send(line):
        try:
            return client.execute_command(*line.split())
        except redis.ResponseError as error:
            return str(error)

    return send


def only_velodrome(node):
    if not node.is_velodrome:
        raise Skipped("Debian's Redis is too old")


@check
def random_stream_deletions_and_counters_equal_redis_8(node):
    rng = random.Random(48)
    with redis_8(node) as reference:
        ours, theirs = raw(node), raw(reference)
        for step in range(6000):
            group, policy = rng.choice("gh"), rng.choice(["", "KEEPREF", "DELREF", "ACKED"])
            ids = "IDS 2 " + " ".join(f"1-{rng.randrange(1, 12)}" for _ in range(2))
            a, b, c = (rng.randrange(-9, 10) for _ in range(3))
            line = "DEL s n" if step % 50 == 0 else rng.choice([
                "XADD s 1-* f v", "XADD s 1-* f v", f"XADD s {policy} MAXLEN {abs(a)} 1-* f v",
                f"XGROUP CREATE s {group} 0", f"XREADGROUP GROUP {group} c COUNT 2 STREAMS s >",
                f"XDELEX s {policy} {ids}", f"XACKDEL s {group} {policy} {ids}", f"XACK s {group} 1-{abs(a)}",
                f"XTRIM s MAXLEN {abs(a)} {policy}", f"XTRIM s MINID 1-{abs(a)} {policy}", f"XPENDING s {group}",
                f"XNACK s {group} SILENT {ids} {rng.choice(['', 'FORCE'])}", "XRANGE s - +", "XREAD STREAMS s +",
                f"INCREX n {rng.choice(['BYINT', 'BYFLOAT'])} {a} LBOUND {b} UBOUND {c} {rng.choice(['', 'SATURATE'])}",
            ])  # fmt: skip
            equal(ours(line), theirs(line), f"step {step}: {line}")


EVENT_COMMANDS = """SET a 1; SET a 2 EX 100; GET none; MGET a none; INCR n; INCREX c EX 100; APPEND t x; RENAME a b; COPY b a
    MOVE a 1; GETEX b PERSIST; GETDEL b; MSET a 1 b 2; RPUSH l 1 2; LMOVE l m LEFT RIGHT; LMOVE l m LEFT RIGHT; LRANGE none 0 1
    SORT m STORE l; LTRIM l 1 0; SADD s 1; SMOVE s u 1; SUNIONSTORE s u; SPOP s; ZADD z 1 a; ZINCRBY z 1 a; ZRANGESTORE y z 0 1
    ZPOPMIN z; HSET h f 1; HINCRBY h f 1; HEXPIRE h 100 FIELDS 1 f; HPERSIST h FIELDS 1 f; HSETEX k EX 100 FIELDS 1 f 1
    HGETDEL h FIELDS 1 f; XADD x 1 f v; XADD x MAXLEN 1 2 f v; XGROUP CREATE x g 0; XREADGROUP GROUP g c STREAMS x >
    XNACK x g FAIL IDS 1 2; XACKDEL x g IDS 1 2; XADD x 3 f v; XDELEX x IDS 1 3; XGROUP CREATE w g 0 MKSTREAM; PFADD p 1
    SETBIT bits 1 1; BITOP ONE o bits; GEOADD geo 1 1 a; EXPIRE n -1; EXISTS none; TTL none; TYPE none; UNLINK t; SETRANGE r 1 x"""


@check
def keyspace_events_have_the_names_and_order_of_redis_8(node):
    def events(server):
        send, listener = raw(server), server.client().pubsub(ignore_subscribe_messages=True)
        send("CONFIG SET notify-keyspace-events EAnm")
        listener.psubscribe("*")
        listener.get_message(timeout=WAIT_MAX_S)
        by_command = []
        for line in EVENT_COMMANDS.replace("\n", ";").split(";"):
            send(line)
            send("PUBLISH end -")
            heard = iter(lambda: listener.get_message(timeout=WAIT_MAX_S), None)
            found = []
            while (message := next(heard))["channel"] != b"end":
                found.append((message["data"], message["channel"]))
            by_command.append((line, found))
        return by_command

    with redis_8(node) as reference:
        equal([pair for pair in zip(events(node), events(reference), strict=True) if pair[0] != pair[1]], [])
    node.client().config_set("notify-keyspace-events", "")


@check
def blocked_reader_claims_an_entry_when_it_becomes_idle(node):
    only_velodrome(node)
    send = raw(node)
    for line in ("XADD s 1 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g ann STREAMS s >"):
        send(line)
    [[_, [[entry, _, idle_ms, deliveries]]]] = send("XREADGROUP GROUP g bob BLOCK 4000 CLAIM 200 STREAMS s >")
    assert (entry, deliveries) == (b"1-0", 1) and idle_ms >= 200, (entry, idle_ms, deliveries)

    replies = []
    reader = threading.Thread(target=lambda: replies.append(raw(node)("XREAD BLOCK 4000 STREAMS new +")))
    reader.start()
    eventually(lambda: node.client().info()["total_blocking_keys"], WAIT_MAX_S, "the reader blocks")
    send("XADD new 7 f v")
    reader.join()
    equal(replies, [[[b"new", [[b"7-0", [b"f", b"v"]]]]]])


@check
def command_logs_and_hot_keys_see_every_shard(node):
    only_velodrome(node)
    client, send, keys = node.client(), raw(node), [f"key{number}".encode() for number in range(8)]
    for line in ("COMMANDLOG RESET large-request", "COMMANDLOG RESET large-reply", "HOTKEYS START METRICS 1 NET COUNT 2"):
        equal(send(line), b"OK")
    for size, key in enumerate(keys):
        client.set(key, "x" * ((1 << 20) + 100 * size))
        client.get(key)
    send("HOTKEYS STOP")
    equal(send("HOTKEYS GET")[0][-1][::2], [b"key7", b"key6"])
    for _ in range(300):
        client.get("small")
    client.get("key0")
    client.mget(keys[:3])
    equal([entry[3][:2] for entry in send("COMMANDLOG GET -1 large-request")], [[b"SET", key] for key in keys[::-1]])
    replies = send("COMMANDLOG GET -1 large-reply")
    equal([entry[3] for entry in replies[:2]], [[b"MGET", *keys[:3]], [b"GET", b"key0"]])
    equal((len(replies), replies[1][2]), (10, len(b"$1048576\r\n\r\n") + (1 << 20)))


@check
def waitaof_waits_for_an_fsync_under_any_policy(node):
    only_velodrome(node)
    assert "appendonly is disabled" in raw(node)("WAITAOF 1 0 0")
    flags = ["--appendonly", "yes", "--appendfsync", "no"]
    with Node(node.config, flags) as durable:
        send = raw(durable)
        for number in range(20):
            send(f"MSET a{number} 1 b{number} 1")
            equal([send("WAITAOF 0 0 0"), send("WAITAOF 1 0 0")], [[0, 0], [1, 0]])


@check
def client_filters_select_by_every_property(node):
    only_velodrome(node)
    send, other = raw(node), raw(node, db=3, client_name="worker")
    other("CLIENT CAPA redirect")
    # Earlier checks may have left connections open.
    both = f"ID {send('CLIENT ID')} {other('CLIENT ID')}"
    for selects in ("NAME worker", "DB 3 IP 127.0.0.1", "CAPA r", "NOT-DB 0 NOT-FLAGS P", "DB 0 DB 3"):
        equal([b"name=worker" in line for line in send(f"CLIENT LIST {both} {selects}").splitlines()], [True], selects)
    equal([send("CLIENT KILL NAME worker IDLE 1000"), send("CLIENT KILL NAME worker")], [0, 1])


@check
def a_request_needs_one_selector_that_allows_all_of_it(node):
    send = raw(node)
    equal(send("ACL SETUSER two on nopass ~a* +mget (~b* +mget +set) (%R~c* +get)"), b"OK")
    allowed = {"MGET a1": 1, "MGET b1 b2": 1, "MGET a1 b1": 0, "SET b1 1": 1, "SET a1 1": 0, "GET c1": 1, "GET b1": 0}
    equal({line: int(send(f"ACL DRYRUN two {line}") == b"OK") for line in allowed}, allowed)
    [line] = [it.decode() for it in send("ACL LIST") if it.startswith(b"user two")]
    equal(send("ACL SETUSER " + line.replace("user two", "copy")), b"OK")
    equal(send("ACL GETUSER copy"), send("ACL GETUSER two"))
    send("ACL DELUSER two copy")


@check
def broadcast_sends_one_message_for_each_prefix(node):
    listener, send = node.client().pubsub(), raw(node)
    listener.execute_command("CLIENT ID")
    target = listener.parse_response()
    listener.subscribe("__redis__:invalidate")
    listener.get_message(timeout=WAIT_MAX_S)
    # What it has read before does not concern it any more.
    for line in (f"ON REDIRECT {target}", "", "OFF", f"ON REDIRECT {target} BCAST PREFIX a PREFIX b"):
        send(f"CLIENT TRACKING {line}" if line else "GET a1{t}")
    raw(node)("MSET a2{t} 1 b{t} 1 a1{t} 1 c{t} 1 a2{t} 2")
    messages = [listener.get_message(timeout=WAIT_MAX_S)["data"] for _ in range(2)]
    equal(messages, [[b"a1{t}", b"a2{t}"], [b"b{t}"]])


@check
def a_write_pause_admits_transactions_of_read_only_scripts(node):
    client = node.client(socket_timeout=WAIT_MAX_S)
    client.client_pause(60_000, all=False)
    try:
        equal(client.pipeline().eval("#!lua flags=no-writes\nreturn 1", 0).get("none").execute(), [1, None])
    finally:
        node.client().client_unpause()


@check
def a_second_pause_waits_for_the_end_of_a_total_one(node):
    client = node.client(socket_timeout=WAIT_MAX_S)
    client.client_pause(50)
    client.client_pause(60_000, all=False)
    try:
        equal(client.get("none"), None)
    finally:
        node.client().client_unpause()


@check
def blmovem_waits_until_there_are_enough_elements(node):
    only_velodrome(node)
    with Cluster(node.config.velodrome) as cluster:
        for number, (waiting, pushing) in enumerate([(node, node)] * 2 + [(cluster[0], cluster[1])] * 6):
            source, push = f"source{number}", raw(pushing)
            with RawClient(waiting) as conn:
                conn.send(encode("BLMOVEM", source, f"to{number}", "LEFT", "LEFT", 0, "EXACTLY", 3, "OBO"))
                eventually(lambda it=waiting: it.client().info()["blocked_clients"], WAIT_MAX_S, "it blocks")
                equal([push(f"RPUSH {source} {elements}") for elements in ("a", "b", "c d")], [1, 2, 4])
                equal(parsed(conn.reply()), [b"c", b"b", b"a"])
            equal(push(f"LRANGE {source} 0 -1") + push(f"LRANGE to{number} 0 -1"), [b"d", b"c", b"b", b"a"])


@check(protocols=True)
def maxcount_and_maxsize_limit_all_streams_together(node, protocol):
    only_velodrome(node)
    with RawClient(node, protocol) as conn:
        for key in "abc":
            conn.call("XGROUP", "CREATE", key, "g", 0, "MKSTREAM")
            for number in range(1, 5):
                conn.call("XADD", key, number, "f", key * 100)
        for start, ids in (("XREAD", "0 0 0"), ("XREADGROUP GROUP g ann", "> > >")):
            for options, counts in (
                ("MAXCOUNT 5", [4, 1, 0]),
                ("COUNT 2 MAXCOUNT 5", [2, 2, 1]),
                ("MAXSIZE 1", [1, 0, 0]),
                ("MAXSIZE 700", [4, 2, 0]),
                ("MAXSIZE 700 MAXCOUNT 3", [3, 0, 0]),
            ):
                reply = conn.call(*f"{start} {options} STREAMS a b c {ids}".split())
                equal([reply.count(key.encode() * 100) for key in "abc"], counts, options)
                pending = [parsed(conn.call("XPENDING", key, "g"))[0] for key in "abc"]
                equal(pending, counts if ">" in ids else [0, 0, 0], options)
                for key in "abc":
                    conn.call("XGROUP", "DESTROY", key, "g")
                    conn.call("XGROUP", "CREATE", key, "g", 0)


@check(needs="own")
def newer_settings_and_events_equal_redis_8(node):
    lines = """
        CONFIG SET hash-max-ziplist-entries 7 lazyfree-lazy-user-del yes ; CONFIG GET hash-max-listpack-entries
        CONFIG SET acl-pubsub-default allchannels ; ACL SETUSER b +@all
        ACL DRYRUN b PUBLISH news 1
        CONFIG SET acllog-max-len 0 ; CONFIG GET acllog-max-len
        CONFIG SET min-replicas-to-write 1 ; SET k 1 ; GET k ; EVAL return(1) 0 ; CONFIG SET min-replicas-to-write 0
        XADD i IDMP p m 5-1 f v ; XADD i IDMPAUTO p 5-* f v ; XLEN i
        CONFIG SET notify-keyspace-events Eoc ; SET k 1 ; SET k 2 ; APPEND k 3 ; RPUSH l a ; SET l 1 ; SADD s a
        SUNIONSTORE k s ; RENAME l k ; INCR n ; SET n 0 ; INCR n ; RENAME n k
        PUBLISH __keyevent@0__:end end
    """

    def run(server):
        with RawClient(server) as subscriber:
            subscriber.call("PSUBSCRIBE", "__keyevent@0__:*")
            send = raw(server)
            seen = [(line, send(line)) for line in lines.strip().replace("\n", ";").split(";")]
            while (event := parsed(subscriber.reply())[2:])[1] != b"end":
                seen.append(event)
            return seen

    with redis_8(node) as reference:
        for found, expected in zip(run(node), run(reference), strict=True):
            equal(found, expected)


@check
def newer_fields_and_forms(node):
    only_velodrome(node)
    client, send = node.client(), raw(node)
    client.set("bits", "foobar", ex=1000)
    equal([send("BITCOUNT bits 1"), send("BITCOUNT bits -1")], [22, 4])
    send("HSETEX hash EX 1000 FIELDS 1 a 1")
    eventually(lambda: client.info("keyspace")["db0"]["subexpiry"] == 1, WAIT_MAX_S, "the hash is counted")
    assert 990_000 < client.info("keyspace")["db0"]["avg_ttl"] <= 1_000_000
    equal(len({send("XADD stream IDMP producer message * f v") for _ in range(3)}), 1)
    words = send("XINFO STREAM stream")
    fields = dict(zip(words[::2], words[1::2], strict=True))
    equal([fields[it] for it in (b"pids-tracked", b"iids-tracked", b"iids-added", b"iids-duplicates")], [1, 1, 1, 2])


@check(needs="own")
def bind_adds_and_removes_an_address(node):
    only_velodrome(node)
    client = node.client()
    client.config_set("bind", f"{node.host} 127.0.0.2")
    equal(redis.Redis("127.0.0.2", node.port).ping(), True)
    client.config_set("bind", node.host)
    raises(ConnectionRefusedError, "refused", socket.create_connection, ("127.0.0.2", node.port))
    raises(redis.ResponseError, "restart", client.config_set, "bind", "127.0.0.2")
    raises(redis.ResponseError, "password", client.config_set, "bind", f"{node.host} 192.0.2.1")


@check(needs="own")
def each_run_of_a_script_has_its_own_random_numbers(node):
    only_velodrome(node)
    client = node.client()
    numbers = "math.random(1000), redis.call('DBSIZE'), math.random(1000), math.random(5, 10), tostring(math.random())"
    for _ in range(2):
        equal(client.eval(f"math.randomseed(7) return {{{numbers}}}", 0), [267, 0, 683, 6, b"0.12911084859125"])
    equal(len({client.eval("return tostring(math.random())", 0) for _ in range(20)}), 20)


@check(needs="own")
def loaded_scripts_leave_room_for_functions(node):
    only_velodrome(node)
    client = node.client()
    sha1s = [client.script_load(f"return {number} -- {'x' * 500_000}") for number in range(10)]
    client.function_load(f"#!lua name=lib\nredis.register_function('one', function() return 1 end) -- {'x' * 500_000}")
    equal([client.evalsha(it, 0) for it in sha1s], list(range(10)))
    node.restart()
    equal((node.client().fcall("one", 0), node.client().evalsha(sha1s[0], 0)), (1, 0))


@check(needs="own")
def a_limit_of_one_byte_refuses_writes_and_costs_no_key(node):
    client = node.client()
    for number in range(200):
        client.pipeline().set(f"key{number}", random.randbytes(50_000)).rpush(f"list{number}", "job").execute()
    client.config_set("maxmemory", 1)
    raises(redis.OutOfMemoryError, "maxmemory", client.set, "other", 1)
    time.sleep(0.5)
    client.config_set("maxmemory", "100mb")
    equal((client.dbsize(), client.set("other", 1)), (400, True))
