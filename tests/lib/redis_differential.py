"""Differential testing against Redis with random histories: interleaved requests of two connections.

Compares the two servers' replies, and shrinks a failing history. Every history starts with empty databases and
reset connections, so it is reproducible.
"""

import pathlib
import re
import shlex
from decimal import Decimal, InvalidOperation

from command_grammar import KEYS
from harness import eventually, show
from raw_client import RawClient, encode, parsed

# A pseudo-request: set a key with a short TTL, WATCH it from the other connection, and let it expire.
EXPIRING_KEY = "(brief)"
# The TTLs for it. The next is tried if the key expired before WATCH on either server.
EXPIRING_TTLS_MS = (10, 200, 2_000)
EXPIRY_WAIT_MAX_S = 5
# How far the two servers' TTLs may differ.
TTL_TOLERANCE_S = 3
TTL_COMMANDS = {"ttl", "pttl", "expiretime", "pexpiretime"}
TTL_COMMANDS |= {f"h{name}" for name in TTL_COMMANDS}
# Commands whose reply order is unspecified.
UNORDERED = {"geosearch", "georadius", "georadius_ro", "georadiusbymember", "georadiusbymember_ro"}
UNORDERED |= {"keys", "hgetall", "hkeys", "hvals", "smembers", "sinter", "sunion", "sdiff"}
FIELD_EXPIRY_COMMANDS = ("hexpire", "hpexpire", "httl", "hpttl", "hpersist", "hgetex", "hsetex", "hgetdel")
FLOAT_COMMANDS = {"incrbyfloat", "hincrbyfloat"}
# Velodrome clamps later expiry times.
EXPIRY_MAX_S = 2**48 // 1000 - 2**32
CONTAINERS = {"client", "command", "latency", "object", "script", "xgroup", "xinfo"}
# Whether these commands count themselves depends on when a server updates its statistics.
IGNORED_STATS = {"cmdstat_info", "cmdstat_config|resetstat"}
# A script that calls its arguments as a command.
CALL_SCRIPT = "return redis.pcall(unpack(ARGV))"
# SORT of Redis 7.0 fails while errno is ERANGE, as after parsing any out-of-range number. This only clears errno.
CLEAR_ERRNO = ("ZADD", "none", "XX", 1, "none")
SHRINK_ATTEMPTS_MAX = 400


def in_words_of_redis(reply):
    """A command that MULTI refuses has Valkey's error, and Redis's in parentheses."""
    return re.sub(rb"^-ERR Command '(?:multi|watch)' not allowed inside a transaction \((.*)\)", rb"-\1", reply)


def name_of(words):
    """A request's command and subcommand. For COMMAND GETKEYS and `CALL_SCRIPT`, those of the wrapped command."""
    if words[1:2] == (CALL_SCRIPT,):
        return name_of(words[3:])
    if str(words[0]).lower() == "command" and len(words) > 2:
        return name_of(words[2:])
    if "RANK" in words and {-(2**63), str(-(2**63))} & set(words):
        return "lpos|least rank"
    for option in ("BYLEX", "BY"):
        if option in words:
            return f"{words[0]}|{option}".lower()
    words = [str(word).lower() for word in words[:2]]
    return "|".join(words) if words[0] in CONTAINERS else words[0]


def made_deterministic(words):
    """The request, plus any requests needed to make its effect in Redis deterministic."""
    if str(words[0]).lower() not in ("sort", "sort_ro"):
        return [words]
    # With BY, members of equal weight are stored in any order, so delete the list before it is read.
    stored = [key for word, key in zip(words, words[1:]) if word == "STORE" and "BY" in words]
    return [CLEAR_ERRNO, words, *(("DEL", key) for key in stored)]


def random_history(rng, grammar):
    """Up to 100 random (connection, request) pairs, followed by reads of the final state."""
    history, at = [], 0
    for _ in range(rng.randrange(5, 100)):
        at = at if rng.random() < 0.8 else 1 - at
        if rng.random() < 0.005:
            history.append((at, (EXPIRING_KEY, rng.choice(KEYS))))
        history += [(at, words) for words in made_deterministic(tuple(grammar.request(rng)))]
    for key in KEYS:
        history += [(1, (name, key)) for name in ("GET", "HGETALL", "SMEMBERS", "PTTL")]
        history += [(1, (*words, key, 0, -1)) for words in (("LRANGE",), ("ZRANGE",))]
        history += [(1, ("XRANGE", key, "-", "+")), (1, ("XINFO", "GROUPS", key))]
        history += [(1, ("XPENDING", key, group, "-", "+", 99)) for group in "gh"]
        history.append((1, ("OBJECT", "ENCODING", key)))
    return history


class Differences:
    """The intentional differences in differences.txt."""

    def __init__(self):
        text = (pathlib.Path(__file__).parents[1] / "data" / "differences.txt").read_text()
        lines = [line for line in text.splitlines() if line and not line.startswith("#")]
        self.rows = [[part.strip() for part in line.split(" | ")] for line in lines]
        self.commands = {name for row in self.rows for name in row[0].split(", ")}

    def examples(self, shards):
        """Request sequences whose last reply differs on a node with this many shards."""
        for _, example, _ in self.rows:
            if shards > 1 or not example.startswith("2+ "):
                yield [shlex.split(request) for request in example.removeprefix("2+ ").split("; ")]


def same_scores(found, expected):
    """Whether the replies are equal apart from float formatting: Redis 7.0 prints 0.1 as 0.10000000000000001."""
    if isinstance(found, list) and isinstance(expected, list):
        pairs = zip(found, expected)
        return len(found) == len(expected) and all(same_scores(*pair) for pair in pairs)
    try:
        return found == expected or float(found.lstrip(b",")) == float(expected.lstrip(b","))
    except (AttributeError, TypeError, ValueError):
        return False


# Columns of stream replies that are not compared: an entry's idle time, and the number of consumers, because since
# Redis 7.2 every read attempt creates one.
IGNORED_COLUMNS = {"xpending": {2}, "xinfo|groups": {3}}
# A group's entries-read and lag follow Redis 8, and are compared only with it.
IGNORED_COLUMNS_REDIS_7 = IGNORED_COLUMNS | {"xinfo|groups": {3, 9, 11}}


def without_columns(columns, rows):
    return [[it for at, it in enumerate(row) if at not in columns] if isinstance(row, list) else row for row in rows]


def numbers(*replies):
    """The replies as decimals, or None if any is not a number."""
    texts = [reply.decode("latin-1") if isinstance(reply, bytes) else reply for reply in replies]
    try:
        return [Decimal(text) for text in texts]
    except (InvalidOperation, TypeError, ValueError):
        return None


class Comparison:
    """Two connections to each of two servers, the one under test and Redis."""

    def __init__(self, node, redis, protocol, compare_stats=True):
        self.compare_stats = compare_stats
        self.sides = [[RawClient(server), RawClient(server)] for server in (node, redis)]
        self.conns = [conn for side in self.sides for conn in side]
        self.protocol = protocol
        self.known_differences = Differences().commands
        is_redis_7 = b"redis_version:7." in self.sides[1][0].call("INFO", "server")
        self.ignored_columns = IGNORED_COLUMNS_REDIS_7 if is_redis_7 else IGNORED_COLUMNS

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for conn in self.conns:
            conn.close()

    def difference(self, history):
        """Runs a history. Returns the index of the first step whose replies differ and both replies, or None.

        An intentional difference ends the history early, with None.
        """
        for conn in self.conns:
            conn.call("RESET")
            conn.call("HELLO", self.protocol)
        for first, _ in self.sides:
            first.call("FLUSHALL")
            first.call("CONFIG", "RESETSTAT")
        queued, done = ([], []), 0
        while done < len(history):
            at, words = history[done]
            if words[0] == EXPIRING_KEY:
                self._expire_watched_key(at, words[1])
                queued[at].clear()
                done += 1
                continue
            for words, found, expected in self._pipeline(at, history[done:]):
                verdict = self._compare(words, found, expected, queued[at])
                if verdict is not True:
                    return None if verdict is None else (done, found, expected)
                done += 1
        return self._final_difference(history)

    def _pipeline(self, at, rest):
        """Pipelines one connection's consecutive requests to both servers. Returns each with its two replies."""
        run = []
        for client_index, words in rest:
            if client_index != at or words[0] == EXPIRING_KEY:
                break
            run.append(words)
        data = b"".join(encode(*words) for words in run)
        conns = [side[at] for side in self.sides]
        for conn in conns:
            conn.send(data)
        replies = [[conn.reply() for _ in run] for conn in conns]
        return zip(run, *replies)

    def _expire_watched_key(self, at, key):
        """Lets a key expire while the other connection watches it."""
        for ttl_ms in EXPIRING_TTLS_MS:
            seen = []
            for side in self.sides:
                side[at].call("DISCARD")
                side[at].call("SET", key, "brief", "PX", ttl_ms)
                side[1 - at].call("WATCH", key)
                seen.append(side[at].call("EXISTS", key) == b":1\r\n")
            gone = lambda: all(side[at].call("EXISTS", key) == b":0\r\n" for side in self.sides)
            eventually(gone, EXPIRY_WAIT_MAX_S, "a key expires")
            # Otherwise the key may have expired before WATCH on one server, so retry with a longer TTL.
            if all(seen):
                return

    def _compare(self, words, found, expected, queued):
        """True if the replies are equivalent, None if they differ intentionally, otherwise False."""
        name, sent = name_of(words), str(words[0]).lower()
        if expected == b"+QUEUED\r\n":
            queued.append(words)
        elif sent in ("multi", "discard", "reset") and expected.startswith(b"+"):
            queued.clear()
        array = b"*%d\r\n" % len(queued)
        if in_words_of_redis(found) == expected:
            verdicts = []
        elif sent == "exec" and found.startswith(array) and expected.startswith(array):
            within = zip(queued, parsed(found), parsed(expected))
            verdicts = [self._equivalent(name_of(words), *replies) for words, *replies in within]
        else:
            verdicts = [self._equivalent(name, parsed(found), parsed(expected))]
        if sent == "exec":
            queued.clear()
        return next((verdict for verdict in verdicts if verdict is not True), True)

    def _equivalent(self, name, found, expected):
        if found == expected or name.startswith("z") and same_scores(found, expected):
            return True
        if name in self.ignored_columns and isinstance(found, list) and isinstance(expected, list):
            columns = self.ignored_columns[name]
            return without_columns(columns, found) == without_columns(columns, expected)
        if name in UNORDERED and isinstance(found, list) and isinstance(expected, list):
            if sorted(found) == sorted(expected):
                return True
        if name in TTL_COMMANDS and isinstance(found, list) and isinstance(expected, list):
            if len(found) == len(expected):
                return all(self._equivalent(name, *pair) is True for pair in zip(found, expected))
        pair = numbers(found, expected)
        distance = abs(pair[0] - pair[1]) if pair else None
        if pair and min(pair) > 0 and name in TTL_COMMANDS:
            unit = 1000 if name.removeprefix("h").startswith("p") else 1
            return distance < TTL_TOLERANCE_S * unit or min(pair) > EXPIRY_MAX_S * unit
        if pair and name in FLOAT_COMMANDS and distance > abs(pair[1]) / 10**15:
            return False
        is_error = [isinstance(it, bytes) and it.startswith(b"-") for it in (found, expected)]
        if name.startswith(("x", "geo", *FIELD_EXPIRY_COMMANDS)) and is_error[0] and (is_error[1] or not expected):
            name = "error precedence"
        return None if name in self.known_differences else False

    def _final_difference(self, history):
        """Compares the servers' command statistics and the keys that SCAN returns."""
        for conn in self.conns:
            conn.call("DISCARD")
        probes = [self._scan_keys]
        # Polling for expiry sends a varying number of commands.
        if self.compare_stats and not any(words[0] == EXPIRING_KEY for _, words in history):
            probes.insert(0, self._stats)
        for probe in probes:
            found, expected = [probe(side[1]) for side in self.sides]
            if found != expected:
                return len(history), found - expected, expected - found
        return None

    def _stats(self, conn):
        """The command and error statistics of INFO, without timings."""
        text = conn.call("INFO", "commandstats", "errorstats").decode()
        lines = [line.replace(":", ",").split(",") for line in text.split("\r\n")]
        lines = [[part for part in line if not part.startswith("usec")] for line in lines]
        return {" ".join(it) for it in lines if "stat_" in it[0] and it[0] not in IGNORED_STATS}

    def _scan_keys(self, conn):
        keys, cursor = set(), b"0"
        while True:
            cursor, page = parsed(conn.call("SCAN", cursor, "COUNT", 3))
            keys.update(page)
            if cursor == b"0":
                return keys

    def shrink(self, history, difference):
        """Removes steps for as long as some difference remains."""
        history = history[: difference[0] + 1]
        length, tried = len(history) // 2, 0
        while length > 0:
            start = 0
            while start < len(history) and tried < SHRINK_ATTEMPTS_MAX:
                shorter = history[:start] + history[start + length :]
                found, tried = self.difference(shorter), tried + 1
                if found:
                    history, difference = shorter[: found[0] + 1], found
                else:
                    start += length
            length //= 2
        return history, difference


def format_history(history, difference):
    """Formats a history and its final difference for a failure message."""
    word = lambda text: shlex.quote(text) if text.isprintable() else repr(text)
    lines = [f"{'ab'[at]}: {' '.join(word(str(it)) for it in words)}" for at, words in history]
    lines = [line[:300] for line in lines]
    _, found, expected = difference
    return "\n    ".join(["", *lines, f"found  {show(found)}", f"Redis  {show(expected)}"])
