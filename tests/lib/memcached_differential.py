"""Differential testing against Debian's memcached with random histories: request sequences of one client.

Generates requests from a seed and compares the replies. Every history starts with an empty cache, so it is
reproducible.
"""

import pathlib
import re
import socket
import struct

WAIT_MAX_S = 20
# How far the two servers' TTLs may differ, given request timing and clock granularity.
TTL_TOLERANCE_S = 2

KEYS = ["a", "b", "c", "key:4", "x" * 250]
# No value contains a minus sign: memcached reads past the end of a large number when it looks for one.
VALUES = ["", "0", "7", "10", "99", "18446744073709551615", "18446744073709551616", "text", "5 ", "+3"]
VALUES += ["y" * 300, "1.5", "x y"]
NUMBERS = ["0", "1", "5", "100", "18446744073709551615", "x", "-1", ""]
EXPIRIES = ["0", "0", "0", "1000", "100000", "-1"]
FLAGS = ["0", "0", "5", "4294967295", "x"]
STORES = ["set", "set", "add", "replace", "append", "prepend"]
# The meta flags of memcached 1.6.18 and their arguments. T is omitted for `ma`, because memcached drops it when
# the number gains a digit.
TOKENS = {"O": ["12", "abc"], "T": ["0", "1000"], "N": ["1000"], "R": ["30", "2000"]}
TOKENS |= {"F": ["5"], "C": ["$", "5"], "J": ["13"], "D": ["1", "100"]}
META = {"mg": "cfkOqstuvNRT", "ms": "cCFIkOqTM", "md": "CIkOqT", "ma": "NJDMOqtcvCk"}
MODES = {"ms": "EARPSX", "ma": "ID+-X"}


def line(rng):
    """A text protocol command, usually valid. `$` stands for the key's CAS token."""
    key, value = rng.choice(KEYS), rng.choice(VALUES)
    quiet = rng.choice(["", "", "", "", " noreply"])
    kind = rng.random()
    if kind < 0.35:
        flags = rng.choice(FLAGS[: 4 if rng.random() < 0.95 else None])
        head = f"{rng.choice(STORES)} {key} {flags} {rng.choice(EXPIRIES)} {len(value)}"
        return f"{head}{quiet}\r\n{value}\r\n"
    if kind < 0.45:
        return f"cas {key} 3 0 {len(value)} {rng.choice(['$', '$', '5'])}{quiet}\r\n{value}\r\n"
    if kind < 0.7:
        keys = " ".join(rng.choices(KEYS, k=rng.choice([1, 1, 2, 4])))
        return rng.choice(["get", "gets", "gat 1000", "gats 0"]) + f" {keys}\r\n"
    if kind < 0.82:
        return f"{rng.choice(['incr', 'decr'])} {key} {rng.choice(NUMBERS[:-1])}{quiet}\r\n"
    if kind < 0.9:
        return f"delete {key}{quiet}\r\n"
    if kind < 0.97:
        return f"touch {key} {rng.choice(EXPIRIES)}{quiet}\r\n"
    return rng.choice(["flush_all\r\n", "verbosity 1\r\n", "nonsense\r\n", "get\r\n", "incr a\r\n"])


def meta(rng):
    """A meta command."""
    verb, key = rng.choice(["mg", "mg", "ms", "ms", "md", "ma"]), rng.choice(KEYS)
    letters = rng.sample(META[verb], rng.choice([0, 1, 2, 3, 5]))
    if rng.random() < 0.03:
        letters += rng.choice(["v", "!", "kk"])
    # memcached reports the TTL as of the flag's position, Velodrome the final TTL, so put T and N first.
    letters.sort(key="TN".find, reverse=True)
    tokens = {**TOKENS, "M": MODES.get(verb, "")}
    flags = "".join(f" {it}{rng.choice(tokens[it]) if it in tokens else ''}" for it in letters)
    if verb != "ms":
        return f"{verb} {key}{flags}\r\n"
    value = rng.choice(VALUES)
    return f"ms {key} {len(value)}{flags}\r\n{value}\r\n"


# Opcode, quiet opcode, and the layout of the extras.
FRAMES = [(0x00, 0x09, ""), (0x0C, 0x0D, ""), (0x01, 0x11, "fe"), (0x02, 0x12, "fe")]
FRAMES += [(0x03, 0x13, "fe"), (0x04, 0x14, ""), (0x05, 0x15, "nie"), (0x06, 0x16, "nie")]
FRAMES += [(0x0E, 0x19, ""), (0x0F, 0x1A, ""), (0x1C, 0x1C, "e"), (0x1D, 0x1E, "e"), (0x23, 0x24, "e")]
FRAMES += [(0x0A, 0x0A, None), (0x70, 0x70, None)]
FLUSH = (0x08, b"", "", "", "0")
WITH_VALUE = {0x01, 0x02, 0x03, 0x0E, 0x0F}


def frame(rng):
    """A request of the binary protocol: opcode, extras, key, value, CAS token."""
    opcode, quiet, layout = rng.choice(FRAMES)
    if layout is None:
        return (opcode, b"", "", "", "0")
    parts = {
        "f": lambda: struct.pack(">I", rng.choice([0, 7, 2**32 - 1])),
        "e": lambda: struct.pack(">I", rng.choice([0, 0, 1000, 2**32 - 1 if layout == "nie" else 9])),
        "n": lambda: struct.pack(">Q", rng.choice([0, 1, 100, 2**64 - 1])),
        "i": lambda: struct.pack(">Q", rng.choice([0, 13])),
    }
    extras = b"".join(parts[part]() for part in layout)
    value = rng.choice(VALUES) if opcode in WITH_VALUE else ""
    cas = rng.choice(["0", "0", "0", "$", "5"]) if opcode not in (0x00, 0x0C) else "0"
    return (rng.choice([opcode, opcode, quiet]), extras, rng.choice(KEYS), value, cas)


class Connection:
    """One connection that remembers the CAS tokens it has seen."""

    def __init__(self, address, drop_tokens_on_touch=True):
        self.drop_tokens_on_touch = drop_tokens_on_touch
        self.stream = socket.create_connection(address, timeout=WAIT_MAX_S)
        self.stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.buffer = b""
        self.tokens = {}

    def close(self):
        self.stream.close()

    def _read(self, length):
        while len(self.buffer) < length:
            chunk = self.stream.recv(1 << 16)
            assert chunk, f"connection closed after {self.buffer!r}"
            self.buffer += chunk
        taken, self.buffer = self.buffer[:length], self.buffer[length:]
        return taken

    def call(self, request):
        """Returns the reply to a request, with CAS tokens replaced by `$`."""
        return self._call_binary(*request) if isinstance(request, tuple) else self._call_text(request)

    def _call_text(self, request):
        words = request.split("\r\n")[0].split() + ["", ""]
        key = words[1]
        request = request.replace("$", self.tokens.get(key, "1"))
        sets_ttl = words[0] in ("gat", "gats", "touch") or words[0][0] == "m" and " T" in request
        if self.drop_tokens_on_touch and sets_ttl:
            # In Velodrome, changing the TTL changes the CAS token.
            self.tokens = {it: token for it, token in self.tokens.items() if it not in words}
        # The reply to the no-op `mn` marks the end of this command's reply.
        self.stream.sendall(request.encode() + b"mn\r\n")
        while not self.buffer.endswith(b"MN\r\n"):
            self._read(0)
            chunk = self.stream.recv(1 << 16)
            assert chunk, f"connection closed after {self.buffer!r}"
            self.buffer += chunk
        reply, self.buffer = self.buffer[: -len(b"MN\r\n")].decode(), b""
        for found in re.finditer(r"^VALUE (\S+) \d+ \d+ (\d+)\r$", reply, re.M):
            self.tokens[found[1]] = found[2]
        reply = re.sub(r"^(VALUE \S+ \d+ \d+) \d+\r$", r"\1 $\r", reply, flags=re.M)
        head, line_end, rest = reply.partition("\r\n")
        if request.startswith("m") and (found := re.search(r" c(\d+)", head)):
            if found[1] != "0":
                self.tokens[key] = found[1]
            head = head.replace(found[0], " c$" if found[1] != "0" else " c0")
        return head + line_end + rest

    def _call_binary(self, opcode, extras, key, value, cas):
        cas = int(self.tokens.get(key, "1") if cas == "$" else cas)
        body = extras + key.encode() + value.encode()
        head = struct.pack(">BBHBBHIIQ", 0x80, opcode, len(key), len(extras), 0, 0, len(body), 7, cas)
        end = struct.pack(">BBHBBHIIQ", 0x80, 0x0A, 0, 0, 0, 0, 0, 8, 0)
        self.stream.sendall(head + body + end)
        replies = []
        while True:
            head = struct.unpack(">BBHBBHIIQ", self._read(24))
            body = self._read(head[6])
            if head[7] == 8:
                return replies
            if head[8]:
                self.tokens[key] = str(head[8])
            replies.append((*head[:8], head[8] > 0, body))


def equivalent(found, expected):
    """Whether two replies are equal, with a tolerance for times."""
    if found == expected or isinstance(found, list):
        return found == expected
    times = r" [tl](\d+)"
    if re.sub(times, " t", found) != re.sub(times, " t", expected):
        return False
    pairs = zip(re.findall(times, found), re.findall(times, expected))
    return all(abs(int(one) - int(other)) <= TTL_TOLERANCE_S for one, other in pairs)


class Differences:
    """The intentional differences in memcached_differences.txt."""

    def __init__(self):
        text = (pathlib.Path(__file__).parents[1] / "data" / "memcached_differences.txt").read_text()
        lines = [line for line in text.splitlines() if line and not line.startswith("#")]
        self.rows = [[part.strip() for part in line.split(" | ")] for line in lines]
        self.patterns = [re.compile(row[0]) for row in self.rows if row[0] != "-"]

    def examples(self):
        """Request sequences whose last reply differs."""
        for _, example, _ in self.rows:
            yield [f"{it}\r\n".replace("\\n", "\r\n") for it in example.split("; ")]

    def has(self, request):
        return any(pattern.search(str(request)) for pattern in self.patterns)


def difference(history, connections):
    """Runs a history. Returns the index of the first request whose replies differ and both replies, or None.

    An intentional difference ends the history early, with None.
    """
    known_differences = Differences()
    for connection in connections:
        # A memcached connection cannot switch between the text and binary protocols.
        connection.call(FLUSH if isinstance(history[0], tuple) else "flush_all\r\n")
        connection.tokens.clear()
    for number, request in enumerate(history):
        found, expected = [connection.call(request) for connection in connections]
        if not equivalent(found, expected):
            return None if known_differences.has(request) else (number, found, expected)
    return None


def shrink(history, found, connections):
    """Removes requests for as long as some difference remains."""
    history = history[: found[0] + 1]
    for at in reversed(range(len(history))):
        shorter = history[:at] + history[at + 1 :]
        if shorter and (other := difference(shorter, connections)):
            history, found = shorter[: other[0] + 1], other
    return history, found
