"""Histories: requests of two connections, played to this server and to Redis.

Owns the comparison of their replies and the search for a short history that shows a difference.
Invariant: a history begins with empty databases and connections as new, so it can be played again.
Cost: some tens of microseconds a request.
"""

import pathlib
import shlex
from decimal import Decimal, InvalidOperation

from grammar import KEYS
from harness import eventually, show
from wire import Wire, encode, parsed

# No request, but the life of a key: it is set, the other connection watches it, and it expires.
BRIEF = "(brief)"
# How long that takes, and again when one of the servers was slower than that.
BRIEF_MS = (10, 200, 2_000)
EXPIRY_WAIT_MAX_S = 5
# The two servers are asked for a time to live within this.
NEAR_S = 3
DEADLINES = {"ttl", "pttl", "expiretime", "pexpiretime"}
DEADLINES |= {f"h{name}" for name in DEADLINES}
# Whose elements come in any order.
UNORDERED = {"geosearch", "georadius", "georadius_ro", "georadiusbymember", "georadiusbymember_ro"}
UNORDERED |= {"keys", "hgetall", "hkeys", "hvals", "smembers", "sinter", "sunion", "sdiff"}
# Commands on fields of hashes that expire.
OF_FIELDS = ("hexpire", "hpexpire", "httl", "hpttl", "hpersist", "hgetex", "hsetex", "hgetdel")
FRACTIONS = {"incrbyfloat", "hincrbyfloat"}
# Later deadlines are all the same to us.
LATEST_S = 2**48 // 1000 - 2**32
CONTAINERS = {"client", "command", "latency", "object", "script", "xgroup", "xinfo"}
# Whether those that begin or read the counts are counted depends on when a server counts.
COUNTING = {"cmdstat_info", "cmdstat_config|resetstat"}
# A script that calls its arguments as a command.
THROUGH_LUA = "return redis.pcall(unpack(ARGV))"
# SORT of Redis 7.0 fails while errno is ERANGE, as any number out of range leaves it. This changes nothing but errno.
CLEAR_ERRNO = ("ZADD", "none", "XX", 1, "none")
# Shorter histories that are tried to find the shortest.
SHORTER_MAX = 400


def name_of(words):
    """A request's command, its sub-command included; that which COMMAND GETKEYS is asked about."""
    if words[1:2] == (THROUGH_LUA,):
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


def without_chance(words):
    """A request, with others around it if Redis would leave something to chance."""
    if str(words[0]).lower() not in ("sort", "sort_ro"):
        return [words]
    # With BY, equal members are stored in any order. The list is removed before anybody reads it.
    stored = [key for word, key in zip(words, words[1:]) if word == "STORE" and "BY" in words]
    return [CLEAR_ERRNO, words, *(("DEL", key) for key in stored)]


def random_history(rng, grammar):
    """Up to a hundred requests, each with its connection, and then a look at what they left."""
    history, at = [], 0
    for _ in range(rng.randrange(5, 100)):
        at = at if rng.random() < 0.8 else 1 - at
        if rng.random() < 0.005:
            history.append((at, (BRIEF, rng.choice(KEYS))))
        history += [(at, words) for words in without_chance(tuple(grammar.request(rng)))]
    for key in KEYS:
        history += [(1, (name, key)) for name in ("GET", "HGETALL", "SMEMBERS", "PTTL")]
        history += [(1, (*words, key, 0, -1)) for words in (("LRANGE",), ("ZRANGE",))]
        history += [(1, ("XRANGE", key, "-", "+")), (1, ("XINFO", "GROUPS", key))]
        history += [(1, ("XPENDING", key, group, "-", "+", 99)) for group in "gh"]
        history.append((1, ("OBJECT", "ENCODING", key)))
    return history


class Differences:
    """The list of those that are meant."""

    def __init__(self):
        text = (pathlib.Path(__file__).parent / "differences.txt").read_text()
        lines = [line for line in text.splitlines() if line and not line.startswith("#")]
        self.rows = [[part.strip() for part in line.split(" | ")] for line in lines]
        self.commands = {name for row in self.rows for name in row[0].split(", ")}

    def examples(self, shards):
        """Requests whose last reply differs on a node of so many shards."""
        for _, example, _ in self.rows:
            if shards > 1 or not example.startswith("2+ "):
                yield [shlex.split(request) for request in example.removeprefix("2+ ").split("; ")]


def same_scores(found, expected):
    """Whether replies agree but for how numbers are written: Redis 7.0 has 0.10000000000000001."""
    if isinstance(found, list) and isinstance(expected, list):
        pairs = zip(found, expected)
        return len(found) == len(expected) and all(same_scores(*pair) for pair in pairs)
    try:
        return found == expected or float(found.lstrip(b",")) == float(expected.lstrip(b","))
    except (AttributeError, TypeError, ValueError):
        return False


# What is left out where streams are compared, by its place: the time since an entry was delivered, and the number
# of consumers, whom since Redis 7.2 every attempt to read makes.
LEFT_OUT = {"xpending": {2}, "xinfo|groups": {3}}
# A group's entries-read and lag are those of Redis 8, and are compared with it alone.
LEFT_OUT_FOR_REDIS_7 = LEFT_OUT | {"xinfo|groups": {3, 9, 11}}


def without(places, rows):
    return [[it for at, it in enumerate(row) if at not in places] if isinstance(row, list) else row for row in rows]


def numbers(*replies):
    """The numbers that replies are, if all of them are numbers."""
    texts = [reply.decode("latin-1") if isinstance(reply, bytes) else reply for reply in replies]
    try:
        return [Decimal(text) for text in texts]
    except (InvalidOperation, TypeError, ValueError):
        return None


class Duel:
    """Two connections to each of two servers, the one under test and Redis."""

    def __init__(self, node, redis, protocol, counts=True):
        self.counts = counts
        self.sides = [[Wire(server), Wire(server)] for server in (node, redis)]
        self.wires = [wire for side in self.sides for wire in side]
        self.protocol = protocol
        self.meant = Differences().commands
        is_redis_7 = b"redis_version:7." in self.sides[1][0].call("INFO", "server")
        self.left_out = LEFT_OUT_FOR_REDIS_7 if is_redis_7 else LEFT_OUT

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for wire in self.wires:
            wire.close()

    def difference(self, history):
        """Plays a history. Returns the number of the first step whose replies differ, and both
        replies, or None; what differs on purpose ends it."""
        for wire in self.wires:
            wire.call("RESET")
            wire.call("HELLO", self.protocol)
        for first, _ in self.sides:
            first.call("FLUSHALL")
            first.call("CONFIG", "RESETSTAT")
        queued, done = ([], []), 0
        while done < len(history):
            at, words = history[done]
            if words[0] == BRIEF:
                self._live_briefly(at, words[1])
                queued[at].clear()
                done += 1
                continue
            for words, found, expected in self._play(at, history[done:]):
                alike = self._compare(words, found, expected, queued[at])
                if alike is not True:
                    return None if alike is None else (done, found, expected)
                done += 1
        return self._difference_left(history)

    def _play(self, at, rest):
        """Says what one connection says next, all at once, to both servers, and hears them."""
        run = []
        for by, words in rest:
            if by != at or words[0] == BRIEF:
                break
            run.append(words)
        data = b"".join(encode(*words) for words in run)
        wires = [side[at] for side in self.sides]
        for wire in wires:
            wire.send(data)
        heard = [[wire.reply() for _ in run] for wire in wires]
        return zip(run, *heard)

    def _live_briefly(self, at, key):
        """Lets a key expire while the other connection watches it."""
        for life_ms in BRIEF_MS:
            seen = []
            for side in self.sides:
                side[at].call("DISCARD")
                side[at].call("SET", key, "brief", "PX", life_ms)
                side[1 - at].call("WATCH", key)
                seen.append(side[at].call("EXISTS", key) == b":1\r\n")
            gone = lambda: all(side[at].call("EXISTS", key) == b":0\r\n" for side in self.sides)
            eventually(gone, EXPIRY_WAIT_MAX_S, "a key expires")
            # Else it may have gone before it was watched, on one of the two.
            if all(seen):
                return

    def _compare(self, words, found, expected, queued):
        """True if both replies are alike, False if not, None if that is meant."""
        name, sent = name_of(words), str(words[0]).lower()
        if expected == b"+QUEUED\r\n":
            queued.append(words)
        elif sent in ("multi", "discard", "reset") and expected.startswith(b"+"):
            queued.clear()
        array = b"*%d\r\n" % len(queued)
        if found == expected:
            verdicts = []
        elif sent == "exec" and found.startswith(array) and expected.startswith(array):
            within = zip(queued, parsed(found), parsed(expected))
            verdicts = [self._alike(name_of(words), *replies) for words, *replies in within]
        else:
            verdicts = [self._alike(name, parsed(found), parsed(expected))]
        if sent == "exec":
            queued.clear()
        return next((verdict for verdict in verdicts if verdict is not True), True)

    def _alike(self, name, found, expected):
        if found == expected or name.startswith("z") and same_scores(found, expected):
            return True
        if name in self.left_out and isinstance(found, list) and isinstance(expected, list):
            return without(self.left_out[name], found) == without(self.left_out[name], expected)
        if name in UNORDERED and isinstance(found, list) and isinstance(expected, list):
            if sorted(found) == sorted(expected):
                return True
        if name in DEADLINES and isinstance(found, list) and isinstance(expected, list):
            if len(found) == len(expected):
                return all(self._alike(name, *pair) is True for pair in zip(found, expected))
        pair = numbers(found, expected)
        apart = abs(pair[0] - pair[1]) if pair else None
        if pair and min(pair) > 0 and name in DEADLINES:
            unit = 1000 if name.removeprefix("h").startswith("p") else 1
            return apart < NEAR_S * unit or min(pair) > LATEST_S * unit
        if pair and name in FRACTIONS and apart > abs(pair[1]) / 10**15:
            return False
        refused = [isinstance(it, bytes) and it.startswith(b"-") for it in (found, expected)]
        if name.startswith(("x", "geo", *OF_FIELDS)) and refused[0] and (refused[1] or not expected):
            name = "two mistakes"
        return None if name in self.meant else False

    def _difference_left(self, history):
        """Compares what both servers have counted, and which keys a scan finds."""
        for wire in self.wires:
            wire.call("DISCARD")
        looks = [self._scanned]
        # How often a brief key was looked for is chance.
        if self.counts and not any(words[0] == BRIEF for _, words in history):
            looks.insert(0, self._counts)
        for look in looks:
            found, expected = [look(side[1]) for side in self.sides]
            if found != expected:
                return len(history), found - expected, expected - found
        return None

    def _counts(self, wire):
        """The lines of INFO about commands and errors, without times."""
        text = wire.call("INFO", "commandstats", "errorstats").decode()
        lines = [line.replace(":", ",").split(",") for line in text.split("\r\n")]
        lines = [[part for part in line if not part.startswith("usec")] for line in lines]
        return {" ".join(it) for it in lines if "stat_" in it[0] and it[0] not in COUNTING}

    def _scanned(self, wire):
        keys, cursor = set(), b"0"
        while True:
            cursor, page = parsed(wire.call("SCAN", cursor, "COUNT", 3))
            keys.update(page)
            if cursor == b"0":
                return keys

    def shortest(self, history, difference):
        """Leaves out steps as long as there is a difference, the same or another one."""
        history = history[: difference[0] + 1]
        length, tried = len(history) // 2, 0
        while length > 0:
            start = 0
            while start < len(history) and tried < SHORTER_MAX:
                shorter = history[:start] + history[start + length :]
                found, tried = self.difference(shorter), tried + 1
                if found:
                    history, difference = shorter[: found[0] + 1], found
                else:
                    start += length
            length //= 2
        return history, difference


def shown(history, difference):
    """A history and the difference that it ends with, for people."""
    word = lambda text: shlex.quote(text) if text.isprintable() else repr(text)
    lines = [f"{'ab'[at]}: {' '.join(word(str(it)) for it in words)}" for at, words in history]
    lines = [line[:300] for line in lines]
    _, found, expected = difference
    return "\n    ".join(["", *lines, f"found  {show(found)}", f"Redis  {show(expected)}"])
