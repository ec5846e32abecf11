"""ACL commands and permission checks, compared with Debian's redis-server byte for byte.

The rules avoid command categories other than @all, because their members differ between the servers.
"""

import re
import shlex

from clients.checks.differential import Oracle
from harness import check, equal
from raw_client import RawClient, parsed

# Requests prefixed with `user:` use the user's connection, all others the administrator's.
EXACT = r"""
ACL SETUSER ann | ACL GETUSER ann | ACL LIST | ACL USERS | ACL WHOAMI | ACL GETUSER nobody
ACL SETUSER ann on >pw ~a* %R~r* %W~w* &c* +get | ACL GETUSER ann | user: AUTH ann no | user: AUTH ann pw
ACL SETUSER ann resetpass nopass | ACL LIST | ACL SETUSER ann >pw <no | ACL SETUSER ann #1 | ACL SETUSER ann !1
ACL SETUSER ann +nope | ACL SETUSER ann -config|nope | ACL SETUSER ann +@nope | ACL SETUSER ann foo
ACL SETUSER ann %~x | ACL SETUSER ann %X~x | ACL SETUSER ann "~a b" | ACL SETUSER "a b" | ACL SETUSER all ~* ~x
ACL SETUSER all &* &x | ACL SETUSER all ~* &* +@all | ACL GETUSER all | ACL LIST | ACL DELUSER all nobody all
ACL SETUSER ann reset on >pw ~a* %R~r* %W~w* &c* +@all -incr -acl | ACL SETUSER ann -client|id
user: AUTH ann pw | user: GET a | user: GET b | user: GET r | user: GET w | user: SET r 1 | user: SET w 1
user: SET w 1 GET | user: MGET a r b | user: MSET a 1 b 1 | user: INCR a | user: GET | user: NOSUCH | user: CONFIG FOO
user: ACL WHOAMI | user: CLIENT ID | user: CLIENT GETNAME | user: PUBLISH c m | user: PUBLISH x m | user: EXISTS w r a
user: COPY r w | user: COPY w r | user: RENAME a b | user: OBJECT ENCODING b | user: EVAL "return 1" 1 b | user: EVAL "return redis.call('get', 'b')" 0 | user: EVAL "return redis.pcall('incr', 'a')" 0 | user: SUBSCRIBE x
user: PSUBSCRIBE c1* | user: MULTI | user: GET a | user: EXEC | user: MULTI | user: GET b | user: GET a | user: EXEC
user: MULTI | user: INCR a | user: DISCARD | user: HELLO 2 AUTH ann no | user: GET a
ACL SETUSER ann off | user: GET a | user: AUTH ann pw | ACL SETUSER ann on | user: RESET | user: ACL WHOAMI
ACL DRYRUN ann get a | ACL DRYRUN ann get b | ACL DRYRUN ann incr a | ACL DRYRUN ann publish x m | ACL DRYRUN ann get
ACL DRYRUN nobody get a | ACL DRYRUN ann nosuch | ACL DRYRUN ann set r v | ACL DRYRUN ann psubscribe c* c
ACL DRYRUN ann acl whoami | ACL DELUSER default | ACL DELUSER | ACL DELUSER ann | ACL USERS
ACL CAT nosuch | ACL CAT a b | ACL GENPASS 0 | ACL GENPASS 4097 | ACL GENPASS x | ACL GENPASS 8 8 | ACL FOO | ACL
ACL LOG x | ACL LOG 1 2 | ACL LOG RESET | ACL LOG | ACL SETUSER | CLIENT KILL USER nobody | AUTH x | AUTH default x
"""


@check(protocols=True)
def replies_match_redis(node, protocol):
    requests = [row for line in EXACT.strip().splitlines() for row in line.split(" | ")]
    replies = []
    for server in (node, Oracle.get()):
        with RawClient(server, protocol) as admin, RawClient(server, protocol) as user:
            found = []
            for request in requests:
                conn = user if request.startswith("user: ") else admin
                reply = conn.call(*shlex.split(request.removeprefix("user: ")))
                # Velodrome appends a spelling suggestion to Redis's error text.
                found.append(re.sub(rb"\. Did you mean [^?]+\?", b"", reply))
            replies.append(found)
    mismatches = [f"{r}: {a}, Redis {b}" for r, a, b in zip(requests, *replies) if a != b]
    assert not mismatches, f"{len(mismatches)} of {len(requests)} differ:\n" + "\n".join(mismatches)


@check(protocols=True)
def acl_log_matches_redis(node, protocol):
    logs = []
    for server in (node, Oracle.get()):
        with RawClient(server, protocol) as admin, RawClient(server, protocol) as user:
            admin.call("ACL", "LOG", "RESET")
            admin.call("ACL", "SETUSER", "ann", "on", ">pw", "~a", "+get", "+multi", "+exec")
            for request in ("AUTH ann no", "AUTH ann pw", "GET b", "GET b", "PING", "MULTI", "GET b", "EXEC"):
                user.call(*request.split())
            log = parsed(admin.call("ACL", "LOG"))
            admin.call("ACL", "DELUSER", "ann")
        entries = [dict(zip(entry[::2], entry[1::2])) for entry in log]
        fields = (b"count", b"reason", b"context", b"object", b"username")
        logs.append([[entry[name] for name in fields] for entry in entries])
    equal(*logs)
