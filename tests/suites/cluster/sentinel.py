"""Sentinel clients: what `sentinel_comparison.py` cannot compare with Redis."""

import contextlib
import pathlib
import subprocess
import tempfile
from typing import Any

from cluster.sentinel_comparison import NAME, Address, Listeners, ask, events_since, fields, master_port
from harness import equal, eventually, raises
from node import CLUSTER_PORT_OFFSET, HOST, Cluster, Node, NodeConfig, free_port
from raw_client import RawClient

WAIT_MAX_S = 60
PASSWORD = "secret"


def demoted_node_sends_its_clients_on(velodrome: str) -> None:
    from redis.sentinel import Sentinel  # type: ignore[import-not-found, unused-ignore]

    with Cluster(velodrome, primaries="together") as cluster, contextlib.ExitStack() as stack:
        old = cluster[0]
        equal(master_port(cluster[1].port), old.port)
        # These connections use up the referrals so far.
        for _ in range(2):
            stack.enter_context(RawClient(old)).call("PING")
        plain = stack.enter_context(RawClient(old))
        plain.call("PING")
        # Asks under another name, and subscribes on the same connection, as Jedis does.
        jedis = stack.enter_context(RawClient(cluster[2]))
        jedis.call("SENTINEL", "SENTINELS", "other")
        jedis.call("PSUBSCRIBE", "+switch-*")

        def referred() -> RawClient:
            master_port(old.port)
            connection: RawClient = stack.enter_context(RawClient(old))
            connection.call("PING")
            return connection

        idle, in_multi, watching, subscriber, blocked = (referred() for _ in range(5))
        in_multi.call("MULTI")
        watching.call("WATCH", "watched")
        subscriber.call("SUBSCRIBE", "news")
        blocked.send(b"BLPOP jobs 0\r\n")
        # It asks another node, and does not retry. On a busy host its connection can overtake its own referral.
        sentinel = Sentinel([(HOST, cluster[1].port)], retry=None, socket_timeout=WAIT_MAX_S)
        sentinel.discover_master(NAME)
        busy, count = sentinel.master_for(NAME), 0

        def has_moved() -> bool:
            nonlocal count
            count += 1
            equal(busy.incr("count"), count)
            return bool(busy.info("server")["tcp_port"] != old.port)

        assert not has_moved()
        equal(ask(cluster[1].port, f"SENTINEL FAILOVER {NAME}"), "+OK")
        eventually(has_moved, WAIT_MAX_S, "the busy client has moved")
        new = master_port(old.port)
        equal(busy.info("server")["tcp_port"], new)
        events = eventually(lambda: events_since(jedis), WAIT_MAX_S, "the event arrives")
        equal(events, [("+switch-master", f"other {HOST} {old.port} {HOST} {new}")])
        assert idle.is_closed()
        # The node's state stays "handing over" for a minute, so the cluster does not count as healthy.
        eventually(lambda: not cluster.status()["groups_misplaced"], WAIT_MAX_S, "all primaries have moved")

        equal(plain.call("RPUSH", "jobs", "job"), b":1\r\n")
        equal(blocked.reply(), b"*2\r\n$4\r\njobs\r\n$3\r\njob\r\n")
        equal(watching.call("MULTI"), b"+OK\r\n")
        for connection in (in_multi, watching):
            equal(connection.call("INCR", "count"), b"+QUEUED\r\n")
            assert connection.call("EXEC").startswith(b"*")
        assert all(connection.is_closed() for connection in (blocked, in_multi, watching))
        equal(events_since(subscriber), [])
        equal(plain.call("PING"), b"+PONG\r\n")


def tls_passwords_and_quorum(velodrome: str) -> None:
    import redis  # type: ignore[import-not-found, unused-ignore]

    with tempfile.TemporaryDirectory(prefix="velodrome-test-") as directory:
        certificate, key = (pathlib.Path(directory, name) for name in ("node.pem", "node.key"))
        subprocess.run(
            ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
            + ["-days", "2", "-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost"]
            + ["-keyout", str(key), "-out", str(certificate)],
            check=True,
            capture_output=True,
        )
        tls_ports = [free_port() for _ in range(3)]
        sentinel_tls_ports = [port + CLUSTER_PORT_OFFSET for port in tls_ports]
        # Nothing connects to the announced ports.
        flags = lambda index: [
            *(f"--tls-cert-file={certificate}", f"--tls-key-file={key}", f"--tls-port={tls_ports[index]}"),
            *(f"--sentinel-tls-port={sentinel_tls_ports[index]}", f"--announce=localhost:{7000 + index}"),
        ]
        with Cluster(velodrome, shards=1, flags=flags, primaries="together", has_sentinel_port=True) as cluster:
            port = cluster[2].sentinel_port
            equal(ask(port, f"SENTINEL GET-MASTER-ADDR-BY-NAME {NAME}"), ["localhost", "7000"])
            others = {fields(it)["port"] for it in ask(port, f"SENTINEL SENTINELS {NAME}")}
            equal(others, {str(7000 + index + CLUSTER_PORT_OFFSET) for index in (0, 1)})

            equal(ask(cluster[0].port, f"ACL SETUSER default resetpass >{PASSWORD}"), "+OK")
            for request_port, request in ((cluster[2].port, "MASTERS"), (port, f"FAILOVER {NAME}")):
                assert ask(request_port, f"SENTINEL {request}").startswith("-NOAUTH")
            tls: dict[str, Any] = {"ssl": True, "ssl_ca_certs": str(certificate), "socket_timeout": WAIT_MAX_S}
            for ports, password in ((tls_ports, PASSWORD), (sentinel_tls_ports, None), (sentinel_tls_ports, PASSWORD)):
                sentinel: Any = redis.Sentinel([("localhost", ports[2])], sentinel_kwargs=tls | {"password": password})
                equal(sentinel.discover_master(NAME), ("localhost", tls_ports[0]))
                equal({it[1] for it in sentinel.discover_slaves(NAME)}, set(tls_ports[1:]))
                equal({it["port"] for it in sentinel.sentinels[0].sentinel_sentinels(NAME)}, set(ports[:2]))
                equal(sentinel.master_for(NAME, password=PASSWORD, **tls).set("key", 1), True)
            raises(redis.ResponseError, "Sentinel port", sentinel.sentinels[0].get, "key")

            with contextlib.ExitStack() as stack:
                listeners = Listeners([port], stack)
                publisher = stack.enter_context(RawClient(cluster[2]))
                publisher.call("AUTH", PASSWORD)
                equal(publisher.call("PUBLISH", "+switch-master", "private"), b":0\r\n")
                cluster[0].process.kill()
                cluster[1].process.kill()
                events = listeners.wait_for("+sdown", f"master {NAME} localhost 7000")
                equal({channel for channel, _ in events}, {"+sdown"})
            has_noticed = lambda: ask(port, f"SENTINEL CKQUORUM {NAME}").startswith("-NOQUORUM 1 usable")
            eventually(has_noticed, WAIT_MAX_S, "the quorum is lost")
            equal(master_port(port), 7000, "a minority elects no master")


def standalone_node(velodrome: str) -> None:
    from valkey.sentinel import Sentinel  # type: ignore[import-not-found, unused-ignore]

    done = subprocess.run([velodrome, "--check-config", "--sentinel-tls-port=1"], capture_output=True, check=False)
    assert done.returncode != 0 and b"set tls-port" in done.stderr, done
    config = NodeConfig(velodrome=velodrome, shards=2, password=PASSWORD, has_sentinel_port=True)
    with Node(config, ["--sentinel-master=cache"]) as node:
        for port, password in ((node.port, PASSWORD), (node.sentinel_port, None)):
            sentinel = Sentinel([(HOST, port)], sentinel_kwargs={"password": password}, password=PASSWORD)
            equal(sentinel.discover_master("cache"), (HOST, node.port))
            equal(sentinel.master_for("cache").set("key", port), True)
            equal(int(sentinel.slave_for("cache").get("key")), port)
        with RawClient(Address(node.sentinel_port), 3) as conn:
            assert b"redis_mode:sentinel" in conn.call("INFO")
            assert conn.call("AUTH", "wrong").startswith(b"-WRONGPASS")
            equal(conn.call("AUTH", PASSWORD), b"+OK\r\n")
            assert conn.call("SENTINEL", "FAILOVER", "cache").startswith(b"-NOGOODSLAVE")
