"""Generates valid and invalid requests from Redis's COMMAND DOCS.

A command that both servers support is covered without being listed here. Requests depend only on the seed, and
none blocks, runs long or closes the connection.
"""

from raw_client import RawClient, parsed

GROUPS = {"string", "hash", "list", "set", "sorted-set", "stream", "geo"}
GROUPS |= {"generic", "bitmap", "transactions"}
# Commands of these groups whose replies cannot be compared one by one, with the reason.
SKIPPED = {
    "dbsize": "Redis counts expired keys until it reclaims them",
    "dump": "server-specific format",
    "hrandfield": "random",
    "hscan": "pages differ; whole scans are compared instead",
    "spop": "random",
    "srandmember": "random",
    "sscan": "pages differ",
    "zrandmember": "random",
    "zscan": "pages differ",
    "migrate": "needs another server",
    "object|freq": "probabilistic counter",
    "object|idletime": "Redis shares small integers among keys, including their idle time",
    "object|refcount": "Redis shares small integers among keys",
    "randomkey": "random",
    "restore": "server-specific format",
    "scan": "unspecified order; whole scans are compared instead",
    "wait": "blocks",
    "xgroup|createconsumer": "since Redis 7.2 every read attempt creates a consumer",
    "xinfo|consumers": "reports times",
    "xinfo|stream": "exposes Redis's internal layout",
}
SKIPPED |= dict.fromkeys(
    ["blmove", "blmpop", "blpop", "brpop", "brpoplpush", "bzmpop", "bzpopmax", "bzpopmin"], "blocks"
)
# Commands of other groups that are compared too.
EXTRA_COMMANDS = {"auth", "echo", "flushall", "flushdb", "ping", "reset", "role", "select"}
EXTRA_COMMANDS |= {"client|getname", "client|setname", "client|no-evict", "client|unpause"}
EXTRA_COMMANDS |= {"command|getkeys", "command|getkeysandflags", "latency|history", "latency|latest"}
EXTRA_COMMANDS |= {"latency|reset", "script|exists", "script|flush"}
# Relative frequencies. The default is 1.
WEIGHTS = {"set": 6, "get": 3, "multi": 3, "exec": 5, "watch": 3, "flushall": 0.3, "flushdb": 0.3}
WEIGHTS |= {"hset": 4, "hmset": 2, "hdel": 2, "hgetall": 2}
WEIGHTS |= {"rpush": 4, "lpush": 3, "sadd": 5, "zadd": 6, "zrange": 3, "lrange": 3}
WEIGHTS |= {"xadd": 9, "xgroup|create": 3, "xreadgroup": 5, "xack": 2, "xclaim": 2}
WEIGHTS |= {"select": 0.5, "discard": 0.5, "reset": 0.3}

KEYS = ["a", "b", "c", "d", "e", "{t}1", "{t}2", "", "k" * 70, "k\r\n\0"]
FIELDS = ["a", "b", "c", "", "x" * 64, "y" * 65, "7", "\r\n\0"]
WORDS = ["", "text", "x" * 44, "x" * 45, "y" * 300, "\0\r\n\xff", "-", "*", "0", "7", "-12", "007"]
WORDS += ["9223372036854775807", "-9223372036854775808", "9223372036854775808", "1.5", "-0.25"]
WORDS += [" 5", "+3", "3.0e3", "0x1F", "0x.8p1", "inf", "-inf", "nan", "1e400", "0.1"]
# None between a few thousand and the always-rejected range, as offsets that large would create huge values.
INTEGERS = [0, 1, -1, 2, 3, 7, -7, 8, 40, 100, -300, 4000, 2**42, -(2**42), 2**63 - 1, -(2**63)]
INTEGERS += [2**63, "x", "", "1.5", " 1", "01", "+1", "1 ", "-0"]
DOUBLES = [0, 1, -1, 0.5, "1e2", "1e-3", ".25", "5.", "0x10", "1e", "x", "", "inf", "nan", "-0"]
DOUBLES += ["1e5000", 123456789012345678, -99999999999999, " 1", "0.1", "1e17"]
# Range bounds for sorted sets.
LIMITS = [0, 1, 2, -1, -2, 5, "(1", "(0", "-inf", "+inf", "-", "+", "[a", "(b", "[", "(", "x", "[b"]
# Stream ids. Time-based ids would differ between servers, so all new entries share one millisecond.
IDS = ["5-0", "5-1", "5-2", "5-3", "5-6", "5", "0", "4-1", "6-0"]
ENDS = [*IDS, "-", "+", "-", "+", "(5-1"]
WRONG_IDS = ["x", "", "1-", "-1", "$", ">", "-", "18446744073709551615-18446744073709551615"]
NAMED = {b"group": ["g", "g", "g", "h", ""], b"consumer": ["c", "c", "d", "\0"]}
NAMED |= {b"auto_id": ["5-*"], b"min-idle-time": [0, 0, 0, 10**9], b"entry": IDS, b"range": ENDS}
NAMED |= {b"longitude": [0, 1.5, 13.36, 14, -75.5, 181], b"latitude": [0, 0.9, 38.1, -60, 86]}
NAMED |= dict.fromkeys([b"radius", b"width", b"height"], [0, 1, 200, 5000, 1e5, 3e6, "3e7"])
NAMED |= dict.fromkeys([b"member1", b"member2"], FIELDS)
# Search options with unspecified results.
EXCLUDED_OPTIONS = {b"ANY"}
ENTRIES = {b"id", b"threshold", b"last-id", b"max_deleted_entry_id"}
PATTERNS = ["*", "a", "?", "[a-c]", "[^a]", "{t}*", "k*", "\\*", "[", "*1", "", "[c-a]", "a\\"]
# TTLs are long, elapsed or invalid, because the two servers never see the same instant.
TIMES = [0, -1, -(10**6), 2**63 - 1, -(2**63), "x", "1.5"]
LONG_TIMES = range(10**6, 10**9)
FAR_S = 33_177_117_420
STRAY_ARGUMENTS = "NX XX GT LT EX PX KEEPTTL GET COUNT MATCH ASYNC FOO".split() + [0, -1, "x"]


def pairs(elements):
    """Converts a flat list of alternating keys and values to a dict."""
    return dict(zip(elements[::2], elements[1::2]))


def command_specs(docs):
    """The name, group and arguments of every command and subcommand."""
    for name, elements in pairs(docs).items():
        doc = pairs(elements)
        if b"subcommands" in doc:
            yield from command_specs(doc[b"subcommands"])
        else:
            yield name.decode(), doc[b"group"].decode(), arguments_of(doc)


def rename_stream_arguments(arguments):
    """Renames the arguments of stream commands to the keys of `NAMED`."""
    for argument in arguments:
        rename_stream_arguments(argument[b"arguments"])
        name = argument[b"name"].removesuffix(b"name")
        name = b"entry" if name in ENTRIES else b"range" if name in (b"start", b"end") else name
        if name in NAMED:
            argument |= {b"name": name, b"type": b"string"}
        if name == b"approximately":
            argument[b"token"] = b"="
        if argument.get(b"token") == b"BLOCK":
            argument[b"token"] = b"COUNT"
        if argument.get(b"token") == b"*":
            del argument[b"token"]
    return arguments


def arguments_of(owner):
    """The arguments of a command or of an argument, with their flags and their own arguments."""
    found = []
    for elements in owner.get(b"arguments", []):
        argument = pairs(elements)
        flags = {flag.lstrip(b"+") for flag in argument.get(b"flags", [])}
        found.append(argument | {b"arguments": arguments_of(argument), b"flags": flags})
    return found


class Grammar:
    """The syntax of the commands that both servers support."""

    def __init__(self, redis, other, names=None):
        """Takes the syntax from `redis` and the supported commands from `other`. `names` restricts the commands."""
        with RawClient(redis) as theirs, RawClient(other) as ours:
            docs = parsed(theirs.call("COMMAND", "DOCS"))
            supported = {name.decode() for name in parsed(ours.call("COMMAND", "LIST"))}
        self.keys, self.long_times = KEYS, LONG_TIMES
        self.arguments, self.groups = {}, {}
        for name, group, arguments in command_specs(docs):
            is_included = group in GROUPS and name not in SKIPPED or name in EXTRA_COMMANDS
            is_included = is_included and (names is None or name in names)
            if is_included and name in supported and not name.endswith("|help"):
                self.arguments[name] = rename_stream_arguments(arguments) if group == "stream" else arguments
                self.groups[name] = group
        # Redis lists its commands in another order after each start.
        self.names = sorted(self.arguments)
        self.weights = [WEIGHTS.get(name, 1) for name in self.names]

    def request(self, rng, name=None):
        """A request, usually valid, for the command `name` or a random one."""
        name = name or rng.choices(self.names, self.weights)[0]
        words = [word.upper() if rng.random() < 0.9 else word for word in name.split("|")]
        if name.startswith("command|getkeys"):
            return words + self.request(rng)
        for argument in self.arguments[name]:
            words += self._argument(rng, argument)
        return self._mutated(rng, words) if rng.random() < 0.05 else words

    def _argument(self, rng, argument):
        flags = argument[b"flags"]
        if argument.get(b"token") in EXCLUDED_OPTIONS:
            return []
        if b"optional" in flags and rng.random() < 0.65:
            return []
        token = [argument[b"token"].decode()] if b"token" in argument else []
        repeated = token if b"multiple_token" in flags else []
        words = [] if repeated else token
        for _ in range(rng.choice([1, 1, 2, 3, 5]) if b"multiple" in flags else 1):
            words = words + repeated + self._value(rng, argument)
        return words

    def _value(self, rng, argument):
        kind, name, parts = argument[b"type"], argument[b"name"], argument[b"arguments"]
        if kind == b"pure-token":
            return []
        if kind == b"oneof":
            return self._argument(rng, rng.choice(parts))
        if name == b"streams":
            keys = rng.choices(self.keys, k=rng.choice([1, 1, 2]))
            return keys + [rng.choice([">", ">", *IDS]) for _ in keys]
        if parts and parts[0][b"name"] == b"numfields":
            # No duplicates: Redis 8.6 crashes if HSETEX names a field twice.
            fields = rng.sample(FIELDS, rng.choice([1, 1, 2, 3]))
            count = len(fields) if rng.random() < 0.95 else rng.choice(INTEGERS)
            if parts[1][b"arguments"]:
                fields = [word for field in fields for word in (field, rng.choice(WORDS))]
            return [count, *fields]
        if kind == b"block":
            return [word for part in parts for word in self._argument(rng, part)]
        if kind == b"unix-time":
            far = (FAR_S + rng.randrange(5)) * (1000 if b"milli" in name else 1)
            return [rng.choice([far, far, 0, -5, "x"])]
        if name in (b"field", b"member", b"element", b"pivot"):
            return [rng.choice(FIELDS)]
        if name in NAMED:
            return [rng.choice(WRONG_IDS if rng.random() < 0.02 else NAMED[name])]
        if name in (b"min", b"max", b"start", b"stop") and kind in (b"string", b"double"):
            return [rng.choice(LIMITS)]
        if name == b"numkeys":
            return [rng.choice([1, 1, 2, 2, 3, 0, "x"])]
        if name in (b"seconds", b"milliseconds"):
            return [rng.choice(TIMES + rng.choices(self.long_times, k=5))]
        pools = {b"key": self.keys, b"integer": INTEGERS, b"double": DOUBLES, b"pattern": PATTERNS}
        return [rng.choice(pools.get(kind, WORDS))]

    def _mutated(self, rng, words):
        """The request with one argument removed, replaced or inserted."""
        at = rng.randrange(1, len(words) + 1)
        left = words[at:] if rng.random() < 0.5 else words[at + 1 :]
        return words[:at] + rng.choice([[], [rng.choice(STRAY_ARGUMENTS)], [rng.choice(self.keys)]]) + left
