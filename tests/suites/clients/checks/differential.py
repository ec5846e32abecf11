"""Differential tests against Debian's redis-server: edge-case requests and random histories.

Replies must match byte for byte, except for unspecified order, clock-dependent values and the intentional
differences in differences.txt.
"""

import atexit
import os
import random
import shlex

from command_grammar import Grammar
from harness import HISTORIES, Skipped, check, seed
from node import Node, NodeConfig
from raw_client import RawClient
from redis_differential import Comparison, Differences, format_history, in_words_of_redis, random_history

# Requests whose replies are compared exactly, one line each; the keyspace is empty at the start.
EXACT = r"""
SET k v EX 10 KEEPTTL | SET k v PXAT 0 | SET k v EXAT -5 | SET k v PX 9223372036854775807
SET k v EX 9223372036854775 | SET k v NX XX | SET k v XX NX GET | SET k v GET GET | SET k v FOO
SET k v PERSIST | SET k v EX 10 EX 10 | SET k v KEEPTTL KEEPTTL | SET k v EX | SET k | SET
SET k 10 | SET k 11 GET | SET k 12 XX GET | SET k 13 NX GET | GET k | SET k 1 NX | GETSET k 5
SETEX k 0 v | SETEX k -1 v | SETEX k x v | PSETEX k 0 v | SETEX k 10 | SETNX k | SETNX k v
GETEX k EX 0 | GETEX k FOO | GETEX k EX 10 PX 10 | GETEX k PERSIST EX 10 | GETEX nothing EX 10
GETEX k EX x | GETEX k PXAT 0 | GET k | SET k 10 | GETDEL k | GETDEL k | GETDEL | GETRANGE k 0
GETRANGE k x 1 | SUBSTR k 0 -1 | SETRANGE k 5 abc | GETRANGE k 0 -1 | SETRANGE k -1 x
SETRANGE k 536870912 x | SETRANGE k x y | STRLEN k | STRLEN | APPEND k | APPEND j "" | EXISTS j
INCR s | INCRBY s x | INCRBY s 9223372036854775807 | INCRBY s 1.5 | DECRBY s -9223372036854775808
DECRBY s 9223372036854775807 | INCRBY s "" | INCRBY s " 1" | INCRBY s +1 | INCRBY s 01 | DECR s
SET s " 5" | INCR s | SET s 9223372036854775807 | INCR s | SET s -9223372036854775808 | DECR s
INCRBYFLOAT f 3.0e3 | INCRBYFLOAT f -3000 | INCRBYFLOAT f 0.1 | INCRBYFLOAT f x | GET f
INCRBYFLOAT f nan | INCRBYFLOAT f inf | SET f abc | INCRBYFLOAT f 1 | INCRBYFLOAT g 1e20
SET p 1 | INCRBYFLOAT p 123456789012345678 | INCRBYFLOAT p 0x1 | INCRBYFLOAT p 1e5000
INCRBYFLOAT h 0.30000000000000004 | INCRBYFLOAT h 5.0 | INCRBYFLOAT h 1e-9 | GET h
MSET | MSET a | MSET a 1 b | MSET a 1 a 2 | GET a | MSETNX a 1 | MSETNX c 1 d 2 | MSETNX e 1 f
MGET | MGET a b c d | DEL | DEL a a | UNLINK c nothing | EXISTS d d d | TOUCH | TOUCH d a
EXPIRE d | EXPIRE d x | EXPIRE d 9223372036854775807 | EXPIRE d -9223372036854775808 | GET d
EXPIRE d 10 FOO | EXPIRE d 10 NX XX | EXPIRE d 10 NX GT | EXPIRE d 10 GT LT | EXPIRE d 10 XX GT
EXPIRE nothing 10 NX GT | SET d 1 | PEXPIREAT d 33177117420000 | PEXPIRETIME d | EXPIRETIME d
EXPIREAT d 33177117421 XX GT | EXPIREAT d 33177117420 GT | EXPIRETIME d | PEXPIREAT d x | PERSIST d
PERSIST d | TTL d | PTTL d | TTL nothing | PTTL nothing | EXPIRETIME nothing | EXPIRETIME d
EXPIREAT d 9223372036854775 | PEXPIRE d 9223372036854775807 | EXPIRE d 0 | EXISTS d | TTL
TYPE k | TYPE nothing | TYPE | OBJECT | OBJECT ENCODING nothing | OBJECT FOO k | OBJECT REFCOUNT
SCAN | SCAN x | SCAN 0 COUNT | SCAN 0 COUNT 0 | SCAN 0 COUNT x | SCAN 0 FOO 1 | SCAN 1e3
KEYS | KEYS nothing | SET n 5 | OBJECT ENCODING n | SET n 12345678901234567890 | OBJECT ENCODING n
SELECT | SELECT x | SELECT -1 | SELECT 16 | SELECT 99999999999 | SELECT 2 | DBSIZE | SELECT 0
FLUSHDB FOO | FLUSHALL FOO | FLUSHDB SYNC ASYNC | DBSIZE x | RANDOMKEY x | ECHO | ECHO a b
PING a b | PING "" | MULTI x | EXEC | DISCARD | WATCH | UNWATCH | MULTI | GET | EXEC | MULTI
SET m 1 | INCR m | GET m | NOSUCH | EXEC | MULTI | SET m 1 | INCR m | APPEND m x | INCR m | GET m
EXEC | MULTI | MULTI | WATCH k | DISCARD | MULTI | EXEC | WATCH m | SET m 5 | MULTI | GET m | EXEC
MULTI | SELECT 3 | SET inside 3 | DBSIZE | EXEC | DBSIZE | SELECT 0 | MULTI | PING | ECHO x | EXEC
MULTI | SET m 7 | EXEC x | PING | GET m | EXEC | WATCH nothing | FLUSHDB | MULTI | EXEC | SET m 5
WATCH m | UNWATCH | SET m 6 | MULTI | GET m | EXEC | MULTI | RESET | EXEC | DBSIZE
nosuch | NOSUCH "a b" 'c' | CLIENT | CLIENT FOO | CLIENT SETNAME | CLIENT SETNAME "a b"
CLIENT SETNAME ok | CLIENT GETNAME | CLIENT SETNAME "" | CLIENT GETNAME | CLIENT GETNAME x
CLIENT KILL | CLIENT KILL 1.2.3.4:5 | CLIENT KILL ID x | CLIENT KILL ID 99999 | CLIENT KILL FOO BAR
CLIENT KILL TYPE foo | CLIENT LIST TYPE foo | CLIENT LIST ID x | CLIENT LIST FOO | CLIENT REPLY FOO
CLIENT PAUSE | CLIENT PAUSE x | CLIENT PAUSE -1 | CLIENT PAUSE 1 FOO | CLIENT UNPAUSE x
CLIENT NO-EVICT | CLIENT NO-EVICT FOO | CLIENT UNPAUSE | CLIENT LIST TYPE pubsub | CLIENT ID x
CONFIG | CONFIG FOO | CONFIG GET | CONFIG SET | CONFIG SET nosuch 1 | CONFIG SET timeout
CONFIG GET databases | CONFIG GET nosuch | CONFIG SET timeout x | CONFIG RESETSTAT x
CONFIG SET maxmemory-policy noeviction | CONFIG SET maxmemory 100 | CONFIG GET maxmemory
SET full 1 | GET full | INCR full | DEL full | MULTI | GET full | EXEC | MULTI | EXEC
CONFIG SET maxmemory 0 | SET full 1 | CONFIG SET maxmemory-policy allkeys-lru
CONFIG SET timeout 0 timeout 0 | CONFIG RESETSTAT | COMMAND FOO | COMMAND INFO nosuch
COMMAND GETKEYS | COMMAND GETKEYS nosuch k | COMMAND GETKEYS get | COMMAND GETKEYS get k
COMMAND GETKEYS ping x | COMMAND GETKEYS mset a 1 b 2 | COMMAND LIST FILTERBY FOO x
COMMAND COUNT x
COMMAND GETKEYSANDFLAGS get k | COMMAND GETKEYSANDFLAGS set k v | COMMAND DOCS nosuch
COMMAND LIST FILTERBY PATTERN xyz* | COMMAND LIST FILTERBY PATTERN mset | INFO nosuch
HELLO x | HELLO 4 | HELLO 0 | HELLO 2 FOO | HELLO 2 AUTH x | HELLO 2 SETNAME | AUTH | AUTH a b c
AUTH x | MEMORY | MEMORY FOO | MEMORY USAGE | MEMORY USAGE nothing | MEMORY USAGE k SAMPLES x
SLOWLOG | SLOWLOG FOO | SLOWLOG GET x | SLOWLOG GET -2 | SLOWLOG RESET | SLOWLOG GET | SLOWLOG LEN
LATENCY FOO | LATENCY LATEST | LATENCY RESET | WAIT | WAIT x 1 | WAIT 0 x | WAIT 0 -1 | WAIT 0 1
TIME x | ROLE x | ROLE | SHUTDOWN FOO | SHUTDOWN ABORT | RESET x
FLUSHALL | GETBIT b x | GETBIT b -1 | SETBIT b 7 2 | SETBIT b 7 1 | SETBIT b 7 0 | SETBIT b 20 1
GETBIT b 20 | GETBIT b 4294967295 | SETBIT b 4294967296 1 | GET b | BITCOUNT b
BITCOUNT b 0 x | BITCOUNT b 0 -1 BIT | BITCOUNT b 0 -1 FOO | BITCOUNT b 5 20 BIT | BITPOS b 2
BITPOS b 1 | BITPOS b 0 | BITPOS b 1 1 1 | BITPOS b 1 -50 -100 | BITPOS b 0 20 20 BIT | BITPOS no 0
BITPOS no 1 | BITOP NOT c b d | BITOP FOO c b | BITOP NOT c b | BITOP AND d b c | BITOP XOR d b c
GET d | BITOP OR b no no | EXISTS b | BITFIELD b | BITFIELD b GET u8 | BITFIELD b GET u64 0
BITFIELD b SET u8 #1 300 GET u8 8 OVERFLOW SAT INCRBY i4 0 9 OVERFLOW FAIL INCRBY i4 0 1 | GET b
BITFIELD b OVERFLOW FOO | BITFIELD_RO b GET i5 3 | BITFIELD_RO b SET u8 0 1 | RENAME no b
RENAME no no | SET a 1 EX 5000 | RENAME a a | RENAMENX a a | RENAMENX a b | RENAMENX no a
RENAME a b | TTL b | GET b | COPY b b | COPY b a | COPY b a | COPY b a REPLACE | COPY b a DB 16
COPY b a DB x | COPY b a FOO | COPY b b DB 1 | COPY no a REPLACE | TTL a | MOVE a 0 | MOVE a 16
MOVE a x | MOVE b 1 | MOVE a 1 | MOVE no 1 | DBSIZE | SWAPDB 0 x | SWAPDB x 0 | SWAPDB 0 16
SWAPDB 0 1 | DBSIZE | GET a | SWAPDB 1 1 | MSET {l}1 ohmytext {l}2 mynewtext | LCS {l}1 {l}2
LCS {l}1 {l}2 LEN | LCS {l}1 {l}2 IDX | LCS {l}1 {l}2 IDX MINMATCHLEN 4 WITHMATCHLEN | LCS {l}1 no
LCS {l}1 {l}2 IDX LEN | LCS {l}1 {l}2 MINMATCHLEN x | LCS {l}1 {l}2 FOO | LCS no no IDX | LCS {l}1
CLIENT UNBLOCK x | CLIENT UNBLOCK 999999 | CLIENT UNBLOCK 1 FOO | CLIENT GETREDIR | MONITOR x
CLIENT TRACKINGINFO | CLIENT TRACKING OFF | CLIENT TRACKING FOO | CLIENT CACHING YES
FLUSHALL | HSET h | HSET h a | HSET h a 1 b | HSET h a 1 b 2 a 3 | HGETALL h | HMSET h a 1 c | HMSET h c 3
HGET h | HGET h a | HGET h no | HGET no a | HMGET h | HMGET h c no a c | HMGET no a b | HKEYS h | HVALS h
HLEN h | HLEN no | HEXISTS h a | HEXISTS h no | HSTRLEN h a | HSTRLEN h no | HSETNX h a 5 | HSETNX h d 5
HINCRBY h a x | HINCRBY h a 5 | HINCRBY h z 5 | HSET h t text | HINCRBY h t 1 | HINCRBYFLOAT h t 1
HINCRBYFLOAT h a x | HINCRBYFLOAT h a 1.5 | HINCRBYFLOAT h a inf | HINCRBYFLOAT h a nan | HINCRBY h a 1
HSET h n 9223372036854775807 | HINCRBY h n 1 | HSCAN h 0 | HSCAN h 0 MATCH [a-c] COUNT 1 | HSCAN h x
HSCAN h 0 COUNT 0 | HSCAN h 0 FOO | HSCAN no 0 | HDEL h | HDEL h a a no | OBJECT ENCODING h | TYPE h
GET h | SET h v GET | GETSET h v | GETDEL h | GETEX h | APPEND h x | STRLEN h | INCR h | INCRBYFLOAT h 1
SETRANGE h 0 x | SETRANGE h 0 "" | GETRANGE h 0 1 | SETBIT h 0 1 | GETBIT h 0 | BITPOS h 1 | MGET h no
BITFIELD h GET u8 0 | BITOP NOT d h | MSETNX h 1 | SET h v NX | SETNX h v | EXPIRE h 5000 | HSET h e 1
TTL h | RENAME h i | TTL i | COPY i j | HGETALL j | MOVE i 1 | SET j v KEEPTTL | TTL j | GET j | HGET j f
HSET j a 1 | HDEL j a | DEL j | HSET one a 1 | HDEL one a | EXISTS one | HSET big a {long} | HDEL big a
HSET big b {long} c 1 | OBJECT ENCODING big | HDEL big b | OBJECT ENCODING big | SCAN 0 TYPE hash
SET lock me | EVAL "if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('del',KEYS[1]) else return 0 end" 1 lock you
EVAL "if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('pexpire',KEYS[1],ARGV[2]) else return 0 end" 1 lock me 9000000
TTL lock | EVALSHA 0123456789012345678901234567890123456789 1 lock | SCRIPT EXISTS x | FLUSHALL
COMMAND GETKEYS bitop and a b c | COMMAND GETKEYSANDFLAGS copy a b | COMMAND GETKEYS lcs a b LEN
RPUSH l 3 1 2 | MSET w1 30 w2 20 w3 10 o1 one o3 three | HSET h2 f two | SORT l | SORT l BY w* GET # GET o*
SORT l BY w* DESC GET h*->f | SORT l BY nosort GET no | SORT l BY w* GET o* LIMIT 0 2 STORE t | LRANGE t 0 -1
SORT no BY w* STORE t | EXISTS t | SORT w1 BY w* | SORT l BY o* | MULTI | SORT l BY w* GET o* | SORT l DESC
EXEC | GEOADD g 13.36 38.1 a 15.08 37.5 b | GEORADIUS g 15 37 99 km STORE t | ZRANGE t 0 -1 | FLUSHALL
SET k v EX 1.5 | SET k v EX -1 | SET k v EX 4611686018427387904 | PSETEX k -1 v | SET k "" GET | GET k | INCR k
SET k 1.0 | INCR k | SET k "1 " | INCR k | SET k +1 | INCR k | SET k 01 | INCR k | SET k -0 | INCR k
SET k 9223372036854775808 | INCR k | GET k | GETRANGE k 3 2 | GETRANGE k 20 30 | GETRANGE k -100 2 | GETRANGE k -5 100
EXPIRE k 100 XX | EXPIRE k 100 GT | EXPIRE k 100 LT | SET k 5 EXAT 33177117420 | INCR k | EXPIRETIME k
EXPIRE k -1 | DBSIZE | SET k v | PEXPIRE k -1 | DBSIZE | SET k v | EXPIREAT k 1 | DBSIZE | SET k v EXAT 1 | GET k
EXPIRE k 10 | PERSIST k | SETRANGE k 3 "" | EXISTS k
SET v 1 | MSETNX a v b v c v d v e v f v g v h v | MGET a b c d e f g h v | FLUSHALL
"""


# Hash field expiry, and the commands that interact with it.
FIELD_EXPIRY_COMMANDS = {"httl", "hpttl", "hexpiretime", "hpexpiretime", "hpersist", "hgetex", "hsetex", "hgetdel"}
FIELD_EXPIRY_COMMANDS |= {"hexpire", "hpexpire", "hexpireat", "hpexpireat", "hset", "hget", "hmget", "hdel", "hgetall"}
FIELD_EXPIRY_COMMANDS |= {"hlen", "hincrby", "hsetnx", "hkeys", "hexists", "hstrlen", "setnx", "del", "rename", "copy"}
FIELD_EXPIRY_COMMANDS |= {"type", "expire", "persist", "multi", "exec", "discard", "watch", "unwatch"}
# Commands that change the lag of a consumer group.
CONSUMER_GROUP_COMMANDS = {"xadd", "xtrim", "xdel", "xsetid", "xreadgroup"}
CONSUMER_GROUP_COMMANDS |= {"xgroup|create", "xgroup|setid", "xinfo|groups"}


class Oracle:
    """One redis-server per release, shared by all checks and started on first use."""

    nodes = {}

    @classmethod
    def get(cls, program="redis-server"):
        node = cls.nodes.get(program)
        if node is None or not node.process.is_running():
            node = cls.nodes[program] = Node(NodeConfig(redis=program))
            atexit.register(node.close)
        with RawClient(node) as conn:
            conn.call("FLUSHALL")
        return node


def redis_8():
    program = os.environ.get("REDIS_8", "")
    if not os.access(program, os.X_OK):
        raise Skipped("Redis 8 is not installed")
    return Oracle.get(program)


def exact_requests():
    text = EXACT.strip().replace("{long}", "x" * 65)
    return [row.strip() for line in text.splitlines() for row in line.split(" | ")]


@check(protocols=True)
def edge_cases(node, protocol):
    mismatches = []
    with RawClient(node, protocol) as ours, RawClient(Oracle.get(), protocol) as theirs:
        for row in exact_requests():
            found, expected = ours.call(*shlex.split(row)), theirs.call(*shlex.split(row))
            if in_words_of_redis(found) != expected:
                mismatches.append(f"{row}: found {found!r}, Redis {expected!r}")
    assert not mismatches, f"{len(mismatches)} of {len(exact_requests())} differ:\n" + "\n".join(mismatches)


def compare_histories(
    node, protocol, count, transform=lambda rng, history: history, compare_stats=True,
    redis=None, names=None, syntax=None,
):
    """Compares `count` random histories after applying `transform`, and shrinks the first that differs."""
    first, redis = seed(node.config, protocol), redis or Oracle.get()
    grammar = Grammar(syntax or redis, node, names)
    with Comparison(node, redis, protocol, compare_stats) as comparison:
        for number in range(first, first + count):
            rng = random.Random(number)
            history = transform(rng, random_history(rng, grammar))
            difference = comparison.difference(history)
            if difference:
                minimal = format_history(*comparison.shrink(history, difference))
                raise AssertionError(f"INTEROP_SEED={number} reproduces:{minimal}")


@check(protocols=True)
def random_histories(node, protocol):
    """Covers the commands that both servers support."""
    compare_histories(node, protocol, HISTORIES)


@check(protocols=True)
def random_histories_of_field_expiry(node, protocol):
    """Compared with Redis 8, because Debian's Redis lacks hash field expiry."""
    compare_histories(node, protocol, HISTORIES, compare_stats=False, redis=redis_8(), names=FIELD_EXPIRY_COMMANDS)


@check(protocols=True)
def random_histories_of_consumer_groups(node, protocol):
    """Compared with Redis 8. Debian's Redis counts trimmed entries in the lag, and supplies only the syntax."""
    compare_histories(
        node, protocol, HISTORIES, compare_stats=False,
        redis=redis_8(), names=CONSUMER_GROUP_COMMANDS, syntax=Oracle.get(),
    )


@check
def listed_differences_still_exist(node):
    """Every example in differences.txt still differs."""
    if not node.is_velodrome:
        raise Skipped("Redis does not differ from itself")
    with RawClient(node) as ours, RawClient(Oracle.get()) as theirs:
        for example in Differences().examples(node.config.shards):
            for conn in (ours, theirs):
                conn.call("RESET"), conn.call("FLUSHALL")
            found, expected = [[conn.call(*words) for words in example] for conn in (ours, theirs)]
            assert found[-1] != expected[-1], f"no longer differs: {example}"
