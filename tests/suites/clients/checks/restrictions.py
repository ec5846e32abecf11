"""Restrictions from revoked ACL permissions, read-only scripts and CLIENT PAUSE, including on blocked clients."""

import contextlib
import re
import shlex
from collections.abc import Iterator

from clients.checks.differential import Oracle
from harness import check, equal, eventually
from node import Node
from raw_client import RawClient, encode, parsed

OK = b"+OK\r\n"
WAIT_MAX_S = 10
LIBRARY = """#!lua name=restrictions
redis.register_function{function_name='reads', flags={'no-writes'},
    callback=function(_, a) return redis.call(unpack(a)) end}
redis.register_function('writes', function() return 1 end)"""


def call(conn: RawClient, request: str) -> bytes:
    return conn.call(*shlex.split(request))


def pipeline(conn: RawClient, *requests: str) -> list[bytes]:
    conn.send(b"".join(encode(*shlex.split(request)) for request in requests))
    return [conn.reply() for _ in requests]


@contextlib.contextmanager
def admin_and_user(server: Node, protocol: int = 2) -> Iterator[tuple[RawClient, RawClient]]:
    with RawClient(server) as admin, RawClient(server, protocol) as user:
        equal(pipeline(admin, "FLUSHALL", "ACL SETUSER eve reset on nopass ~* &* +@all"), [OK, OK])
        try:
            equal(call(user, "AUTH eve x"), OK)
            yield admin, user
        finally:
            call(admin, "ACL DELUSER eve")


def block(admin: RawClient, user: RawClient, request: str) -> None:
    user.send(encode(*request.split()))
    eventually(lambda: b"blocked_clients:1\r" in call(admin, "INFO clients"), WAIT_MAX_S, "the client blocks")


def delayed_clients(admin: RawClient) -> int:
    return len(re.findall(rb" flags=\w*b", call(admin, "CLIENT LIST")))


@check
def a_blocked_client_gets_nothing_after_a_revocation(node: Node) -> None:
    for request in ("BLPOP q 0", "BLMOVE q {q}r LEFT LEFT 0", "BLMPOP 0 2 {q}a q LEFT", "XREAD BLOCK 0 STREAMS s $"):
        for revocation in ("SETUSER eve -@blocking", "SETUSER eve resetkeys ~r", "DELUSER eve"):
            with admin_and_user(node) as (admin, user):
                block(admin, user, request)
                pipeline(admin, f"ACL {revocation}", "RPUSH q job", "XADD s 1 f v")
                if revocation == "DELUSER eve":
                    equal((user.is_closed(), user.unread), (True, b""), request)
                else:
                    equal(user.reply()[:7], b"-NOPERM", request)
                    equal(call(user, "PING"), b"+PONG\r\n")
                equal(call(admin, "LLEN q"), b":1\r\n", f"{request}, {revocation}")


@check
def unrelated_acl_changes_leave_a_client_blocked(node: Node) -> None:
    with admin_and_user(node) as (admin, user):
        block(admin, user, "BLPOP q 0")
        pipeline(admin, "ACL SETUSER eve -get resetkeys ~q", "RPUSH q job")
        equal(parsed(user.reply()), [b"q", b"job"])


@check(protocols=True)
def a_subscriber_gets_nothing_after_a_revocation(node: Node, protocol: int) -> None:
    for request in ("SUBSCRIBE c", "PSUBSCRIBE c*", "SSUBSCRIBE c"):
        for revocation in ("SETUSER eve resetchannels", "DELUSER eve"):
            with admin_and_user(node, protocol) as (admin, user):
                call(user, request)
                if protocol == 3:
                    block(admin, user, "BLPOP q 0")
                replies = pipeline(admin, f"ACL {revocation}", "PUBLISH c secret", "SPUBLISH c secret")
                equal(replies[1:], [b":0\r\n"] * 2, f"{request}, {revocation}")
                equal((user.is_closed(), user.unread), (True, b""), f"{request}, {revocation}")


@check
def an_acl_change_applies_to_the_rest_of_a_pipeline(node: Node) -> None:
    with admin_and_user(node) as (_, user):
        replies = pipeline(user, "ACL SETUSER eve -get", "GET k", "ACL DRYRUN eve GET k")
        equal((replies[1][:7], b"no permissions" in replies[2]), (b"-NOPERM", True))


@check
def exec_checks_each_queued_command_again(node: Node) -> None:
    for rule in ("-set", "-incr", "resetkeys", "resetchannels", "-exec"):
        replies = []
        for server in (node, Oracle.get()):
            with admin_and_user(server) as (admin, user):
                pipeline(user, "MULTI", "SET k 1", "PUBLISH c m", "STRLEN k")
                call(admin, f"ACL SETUSER eve {rule}")
                replies.append([call(user, "EXEC"), call(admin, "GET k")])
        equal(*replies, rule)


@check
def read_only_scripts_call_nothing_that_may_replicate(node: Node) -> None:
    script = "return redis.call(unpack(ARGV))"
    calls = (["EVAL_RO", script], ["EVAL", f"#!lua flags=no-writes\n{script}"], ["FCALL", "reads"])
    with RawClient(node) as conn:
        conn.call("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        for request in ("PUBLISH c m", "SPUBLISH c m", "PFCOUNT h"):
            equal(conn.call("EVAL", script, 1, "h", *request.split()), b":0\r\n")
            for invocation in calls:
                reply = conn.call(*invocation, 0, *request.split())
                assert reply.startswith(b"-ERR Write commands are not allowed from read-only"), (invocation, reply)
        conn.call("FUNCTION", "DELETE", "restrictions")


@check
def a_write_pause_delays_what_may_replicate(node: Node) -> None:
    delayed = ["PUBLISH c m", "SPUBLISH c m", "PFCOUNT h", "EVAL 'return 1' 0", "FCALL writes 0"]
    served = ["GET k", "EVAL_RO 'return 1' 0", "EVAL '#!lua flags=no-writes\nreturn 1' 0", "FCALL reads 0 PING"]
    with RawClient(node) as admin, RawClient(node) as reader:
        admin.call("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        for request in delayed:
            with RawClient(node) as client, RawClient(node) as transaction:
                pipeline(transaction, "MULTI", request)
                call(admin, "CLIENT PAUSE 60000 WRITE")
                try:
                    client.send(encode(*shlex.split(request)))
                    transaction.send(encode("EXEC"))
                    assert not any(reply.startswith(b"-") for reply in pipeline(reader, *served))
                    eventually(lambda: delayed_clients(admin) == 2, WAIT_MAX_S, f"{request} is delayed")
                finally:
                    call(admin, "CLIENT UNPAUSE")
                equal(b"*1\r\n" + client.reply(), transaction.reply(), request)
        admin.call("FUNCTION", "DELETE", "restrictions")


@check
def expired_keys_are_hidden_but_stay_during_a_write_pause(node: Node) -> None:
    with RawClient(node) as conn:
        pipeline(conn, "MULTI", "SET k v PX 100", "SADD s m", "PEXPIRE s 100", "CLIENT PAUSE 60000 WRITE", "EXEC")
        try:
            eventually(lambda: call(conn, "GET k") == b"$-1\r\n", WAIT_MAX_S, "the string expires")
            eventually(lambda: call(conn, "SCARD s") == b":0\r\n", WAIT_MAX_S, "the set expires")
            pipeline(conn, "MGET k s", "TOUCH k s", "EXISTS k s", "TYPE k", "TTL k", "DUMP k", "SUNION s t", "KEYS *")
            equal(call(conn, "DBSIZE"), b":2\r\n")
        finally:
            call(conn, "CLIENT UNPAUSE")
        eventually(lambda: call(conn, "DBSIZE") == b":0\r\n", WAIT_MAX_S, "active expiry resumes")


@check(protocols=True)
def a_transaction_may_subscribe(node: Node, protocol: int) -> None:
    replies = []
    for server in (node, Oracle.get()):
        with RawClient(server, protocol) as client, RawClient(server) as publisher:
            found = pipeline(client, "MULTI", "SET k 1", "SUBSCRIBE a", "PSUBSCRIBE b*", "PUNSUBSCRIBE b*", "EXEC")
            replies.append([*found, call(publisher, "PUBLISH a m"), client.reply(), call(client, "UNSUBSCRIBE")])
    equal(*replies)


@check
def a_loaded_function_is_visible_to_the_rest_of_a_pipeline(node: Node) -> None:
    with RawClient(node) as conn:
        replies = pipeline(conn, f"FUNCTION LOAD REPLACE {shlex.quote(LIBRARY)}", "FCALL writes 1 k")
        replies += pipeline(conn, "FUNCTION DELETE restrictions", "FCALL writes 1 k")
        equal(replies[1:], [b":1\r\n", OK, b"-ERR Function not found\r\n"])


@check
def hello_changes_the_protocol_for_the_rest_of_a_transaction(node: Node) -> None:
    with RawClient(node) as conn:
        reply = pipeline(conn, "MULTI", "GET k", "HELLO 3", "GET k", "MGET k {k}a", "CLIENT GETNAME", "EXEC")[-1]
        assert reply.startswith(b"*5\r\n$-1\r\n%7") and reply.endswith(b"_\r\n*2\r\n_\r\n_\r\n_\r\n"), reply


@check
def scripts_may_call_help(node: Node) -> None:
    with RawClient(node) as conn:
        for name in parsed(call(conn, "COMMAND LIST FILTERBY PATTERN *|help")):
            container = name.split(b"|")[0]
            equal(conn.call("EVAL", "return redis.call(ARGV[1], 'HELP')", 0, container), conn.call(container, "HELP"))
            equal(conn.call("PING"), b"+PONG\r\n", f"{container} HELP has one reply")
