"""The nodes of a cluster change their `requirepass` one by one, as in docs/operating/security.md."""

import concurrent.futures
import contextlib
import dataclasses
import threading
from collections.abc import Iterator

from cluster.operating import doctor
from harness import equal, eventually
from node import Cluster, Node
from raw_client import RawClient

WAIT_MAX_S = 30
OK = b"+OK\r\n"
OLD, NEW, TYPO, EXTRA = PASSWORDS = ("old", "new", "typo", "extra")
DIFFERENCE = "differ in requirepass"
WRITE_INTERVAL_S = 0.005


def accepted_by(node: Node) -> list[str]:
    with RawClient(node) as conn:
        return [password for password in PASSWORDS if conn.call("AUTH", password) == OK]


def check_accepted(nodes: list[Node], *passwords: str) -> None:
    expected = [list(passwords)] * len(nodes)
    eventually(lambda: [accepted_by(node) for node in nodes] == expected, WAIT_MAX_S, f"all accept only {passwords}")


def restart(cluster: Cluster, index: int, password: str, velodrome: str | None = None) -> None:
    node = cluster[index]
    node.config = dataclasses.replace(node.config, password=password, velodrome=velodrome or node.config.velodrome)
    node.restart()
    cluster.wait_until_healthy()


@contextlib.contextmanager
def logins_without_errors(node: Node, password: str) -> Iterator[None]:
    """A client logs in and writes meanwhile, each time over a new connection."""
    stop = threading.Event()

    def write() -> int:
        count = 0
        while not stop.wait(WRITE_INTERVAL_S):
            with RawClient(node) as conn:
                equal([conn.call("AUTH", password), conn.call("SET", password, count)], [OK, OK])
            count += 1
        return count

    with concurrent.futures.ThreadPoolExecutor() as pool:
        writes = pool.submit(write)
        try:
            yield
        finally:
            stop.set()
        assert writes.result() > 0


def findings(velodrome: str, node: Node) -> str:
    path = node.directory / "password"
    path.write_text(str(node.config.password))
    return doctor(velodrome, node, "--json", f"--password-file={path}")


def rotate(velodrome: str, first_release: str | None = None) -> None:
    """With `first_release`, the nodes begin with that binary, and only node-1 is upgraded."""
    with Cluster(first_release or velodrome, shards=1, password=OLD) as cluster:
        with logins_without_errors(cluster[2], OLD):
            restart(cluster, 0, TYPO, velodrome)
            check_accepted(cluster.nodes, OLD, TYPO)
            report = findings(velodrome, cluster[0])
            assert DIFFERENCE in report and "one on node-1; another on node-2, node-3" in report, report
            restart(cluster, 0, NEW)
            check_accepted(cluster.nodes, OLD, NEW)
        equal(cluster[2].client().execute_command("ACL", "SETUSER", "default", f">{EXTRA}"), b"OK")
        with logins_without_errors(cluster[0], NEW):
            restart(cluster, 1, NEW)
            check_accepted(cluster.nodes, OLD, NEW, EXTRA)
            cluster[2].process.terminate()
            check_accepted(cluster.nodes[:2], NEW, EXTRA)
            restart(cluster, 2, NEW)
        check_accepted(cluster.nodes, NEW, EXTRA)
        assert DIFFERENCE not in findings(velodrome, cluster[0])
        equal(cluster[0].client().acl_users(), ["default"])
