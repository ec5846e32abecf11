"""Lua scripts compared with Debian's redis-server: edge cases, and random histories sent through EVAL.

The compared scripts do not declare their keys.
"""

import random
from collections.abc import Sequence

from clients.checks.differential import Oracle, compare_histories
from harness import HISTORIES, check
from raw_client import RawClient
from redis_differential import CALL_SCRIPT, EXPIRING_KEY

SCRIPTS = r"""
return 3.99
return {1, 2.7, 'a', true, false, nil, 5}
return {ok = 'fine', 1}
return {err = 'MY fault'}
return redis.error_reply('MY fault')
return redis.status_reply('fine')
return {1, {2, {3, {ok = 'deep'}}}}
return redis.call('get', 'none')
return type(redis.call('get', 'none')) .. type(redis.call('set', 'a', 1)) .. type(redis.call('incr', 'a'))
redis.call('hset', 'h', 'a', 1, 'b', 2) return redis.call('hgetall', 'h')
return redis.call('incr', 'h')
return redis.pcall('incr', 'h')
return redis.pcall('incr', 'h').err
local ok, why = pcall(redis.call, 'incr', 'h') return {tostring(ok), type(why), why.err}
local ok, why = pcall(function() local a = nil + 1 end) return why
return select(2, pcall(error, 'text'))
return select(2, pcall(error, {err = 'ERR table'}))
error('text')
local c = coroutine.wrap(function(a) while true do a = coroutine.yield(a .. redis.call('incr', 'a')) end end) return c('x') .. c('y')
return {coroutine.resume(coroutine.create(function() redis.call('set', 'a', 1) redis.call('incr', 'a', 'b') end))}
local read = {'return ', '7'} return load(function() return table.remove(read, 1) end)() ~= nil
error({err = 'MY table'})
return redis.call('nosuch')
return redis.call('get')
return redis.call()
return redis.call({})
return redis.call('multi')
return redis.call('subscribe', 'a')
return nothing
some = 1
redis.call = 1
table.insert = nil
return 1 +
return tostring(1e15) .. tostring(0.1) .. tostring(10 / 2) .. tostring(2 ^ 53)
return {#ARGV, #KEYS}
local t = {} for i = 1, 300 do t[i] = i end return redis.call('rpush', 'l', unpack(t))
return redis.call('lrange', 'l', -3, -1)
redis.setresp(3) return redis.call('hgetall', 'h')
redis.setresp(3) return redis.call('get', 'none')
redis.setresp(3) return true
redis.setresp(4)
return redis.call('zadd', 'z', 1.5, 'a') + redis.call('zscore', 'z', 'a')
redis.call('select', 3) redis.call('set', 'there', 1) return redis.call('dbsize')
return redis.call('exists', 'there')
return cjson.encode({1, 'a/b', {x = cjson.null}, 0.5, 1e20, {}})
return cjson.encode({[1] = 1, [20] = 2})
return cjson.decode('[1, {"a": "\\u00e9\\n"}, null, 1e3]')[2].a
return cjson.decode('{"a": }')
return cjson.decode('[1, 2')
return cjson.encode(cjson.decode('{"a": [], "b": {}}').a)
return cmsgpack.pack({1, -1, 200, -200, 70000, 2 ^ 40, 'text', true, 0.5, {a = 1}})
return cmsgpack.unpack(cmsgpack.pack('a', 2))
return {cmsgpack.unpack_one(cmsgpack.pack('a', 2), 2)}
return struct.pack('<hI>lb!8xd', -2, 3, 4, 5, 1.5)
return {struct.unpack('>hs', struct.pack('>hs', 258, 'zero'))}
return {bit.tobit(2 ^ 32 - 1), bit.bxor(5, 3), bit.rol(1, 33), bit.arshift(-256, 4), bit.tohex(-1, 4)}
return redis.sha1hex('text')
return {string.format('%d %5.2f %q %s', 3, 2.345, 'a\nb', 'c'), ('x'):rep(3), #table.concat({1, 2, 3}, ', ')}
return {math.floor(-2.5), math.max(1, 3, 2), tonumber('0x10'), tonumber('z', 36)}
return redis.call('ping') .. 'x'
return {redis.call('ping'), redis.call('echo', 'x')}
for _, name in ipairs({'a', 'b'}) do redis.call('set', name, name) end return redis.call('mget', 'a', 'b', 'none')
redis.call('rename', 'a', 'c') return redis.call('sunionstore', 'd', 'none') + redis.call('exists', 'a', 'c')
return redis.call('sort', 'l', 'limit', 0, 3, 'desc')
local f = loadstring('return redis.call("get", "c")') return f()
return #redis.call('keys', '*')
redis.call('rpush', 'q', 1, 2, 3) local n = 0 for job in function() return redis.call('lpop', 'q') or nil end do n = n + job end return n
return setmetatable({}, {__index = function(_, key) return redis.call('incr', key) end}).counter
local t = {'w1', 'w2', 'w3'} redis.call('mset', 'w1', 'c', 'w2', 'a', 'w3', 'b') table.sort(t, function(a, b) return redis.call('get', a) < redis.call('get', b) end) return t
return {('w1 w2 none'):gsub('%w+', function(key) return redis.call('get', key) end)}
return table.foreach({'w1', 'w2'}, function(_, key) return redis.call('get', key) end)
return {xpcall(function() return redis.call('incr', 'w1') end, function(why) return why.err .. redis.call('get', 'w2') end)}
return ('x'):gsub('.', function() return redis.call('incr', 'w1') end)
return {coroutine.resume(coroutine.create(function() return pcall(coroutine.yield) end))}
return {type(coroutine.running()), coroutine.wrap(function() return type(coroutine.running()) end)()}
return coroutine.yield(1)
return {pcall(error)}
return {xpcall(function() return 1, 2, 3 end, error)}
return {loadstring('return +', '=name')}
return {pcall(setmetatable, 1, {})}
return unpack({}, 0, 2 ^ 20)
local t = {1, 2, 3} table.insert(t, 1, 0) table.insert(t, 4) table.insert(t, 9, 9) return {table.remove(t, 2), table.remove(t, 20), unpack(t)}
return table.insert({}, 1, 2, 3)
return table.insert(nil, 1)
return table.concat({1, {}, 3})
return {table.concat({1, 2.5, 'a'}, '-', 2), table.concat({}, 'x'), table.concat({1}, 'x', 3, 2)}
local t = {} for i = 1, 3000 do t[i] = i * 7919 % 3001 end table.sort(t) return {t[1], t[1500], t[3000]}
return table.sort({1, 'a'})
return table.sort({3, 2, 1, 4, 5}, function() return true end)
return {('ab'):rep(0), ('ab'):rep(-1), #('abc'):rep(5000), string.rep(1, 2.9)}
return ('x'):rep()
return {('a.b'):find('.', 1, true), ('abc'):find('', 10), ('abc'):find('c', -1), ('abc'):match('()b()')}
return {('abc'):gsub('%w', {a = 1, b = false}), ('abc'):gsub('', '-', 2), ('abc'):gsub('b', 5)}
return ('abc'):gsub('b', function() return {} end)
return ('abc'):gsub('b', true)
return cjson.encode({[true] = 1})
local t = {} t[1] = t return cjson.encode(t)
return cjson.decode(('['):rep(1001))
return {pcall(cjson.decode, '{a}')}
return struct.pack('I2147483648', 1)
return struct.unpack('I4', 'abc')
return {load(function() error('why') end)}
return {xpcall(error, error)}
return bit.band(1, 'x')
"""


@check(protocols=True)
def script_replies_match_redis(node, protocol):
    mismatches, scripts = [], SCRIPTS.strip().splitlines()
    with RawClient(node, protocol) as ours, RawClient(Oracle.get(), protocol) as theirs:
        for script in scripts:
            found, expected = [conn.call("EVAL", script, 0) for conn in (ours, theirs)]
            if found != expected:
                mismatches.append(f"{script}\n    found {found!r}\n    Redis {expected!r}")
    assert not mismatches, f"{len(mismatches)} of {len(scripts)} differ:\n" + "\n".join(mismatches)


PATTERN_PARTS = [
    *"aab1 .()^$*+-?[]%", "\0", "()", "%a", "%d", "%S", "%p", "%z", "%%", "%1", "%2", "%b()", "%f[%w]", "[a-c]", "[^a]", "[]-]",
]
PATTERN_SCRIPT = """
local subject, pattern, template, start = unpack(ARGV)
local function all()
  local found = {}
  for first, second in subject:gmatch(pattern) do found[#found + 1] = {first, second} end
  return found
end
return {
  {pcall(string.find, subject, pattern, start)}, {pcall(string.match, subject, pattern, start)}, {pcall(all)},
  {pcall(string.gsub, subject, pattern, template)}, {pcall(string.gsub, subject, pattern, string.upper, start)},
}
"""


@check
def lua_patterns_match_redis(node):
    """Our matcher against Lua's own, with random patterns, of which many are malformed."""
    rng = random.Random(1)

    def text(parts: Sequence[str], len_max: int) -> str:
        return "".join(rng.choices(parts, k=rng.randint(0, len_max)))

    with RawClient(node, 2) as ours, RawClient(Oracle.get(), 2) as theirs:
        for _ in range(3000):
            arguments = (text("aaab1 ()]-%\0", 10), text(PATTERN_PARTS, 6), text("x%%012", 3), rng.randint(-4, 6))
            found, expected = [conn.call("EVAL", PATTERN_SCRIPT, 0, *arguments) for conn in (ours, theirs)]
            assert found == expected, f"{arguments}\n    found {found!r}\n    Redis {expected!r}"


# Scripts may not call these.
CONNECTION_COMMANDS = {"multi", "exec", "discard", "watch", "unwatch", "reset", "hello"}


def wrap_in_scripts(rng, history):
    """Wraps about half of a history's requests in EVAL."""
    wrapped = []
    for at, words in history:
        is_special = words[0] == EXPIRING_KEY or str(words[0]).lower() in CONNECTION_COMMANDS
        if not is_special and rng.random() < 0.5:
            words = ("EVAL", CALL_SCRIPT, 0, *words)
        wrapped.append((at, words))
    return wrapped


@check(protocols=True)
def random_scripts(node, protocol):
    """A command behaves the same from a script as from a client, as in Redis."""
    compare_histories(node, protocol, HISTORIES // 2, wrap_in_scripts, compare_stats=False)


@check
def the_slow_log_names_scripts(node):
    """The slow log shows a script's source, even for a multi-shard script called by its SHA-1."""
    client = node.client()
    text = "\n-- counts up\nfor at = 1, 30 do redis.call('set', at, at) end"
    client.config_set("slowlog-log-slower-than", 0)
    client.slowlog_reset()
    client.evalsha(client.script_load(text), 1, "k")
    client.config_set("slowlog-log-slower-than", 10_000)
    commands = [entry["command"].lower() for entry in client.slowlog_get(100)]
    assert any(command.startswith(b"evalsha") for command in commands), commands
    if node.is_velodrome:
        assert any(b"-- counts up 1 k" in command for command in commands), commands
