"""FUNCTION and FCALL on edge-case libraries. Replies, including errors, must match Redis 7.0 byte for byte."""

import redis

from clients.checks.differential import Oracle
from harness import Skipped, check, equal, raises
from raw_client import RawClient

# Invalid libraries, most with a malformed shebang line.
HEADERS = ["return 1", "#!lua\nreturn 1", "#!lua name=\nreturn 1", "#!lua name=a name=b\nreturn 1"]
HEADERS += ["#!lua name=a foo=b\nreturn 1", "#!bad name=a\nreturn 1", "#! name=a\nreturn 1", "#!lua name=a"]
HEADERS += ["#!lua name=a-b\nreturn 1", '#!lua name="a"\nreturn 1', "#!LUA name=a\nreturn 1", ""]

BODIES = r"""
return 1
bad script
redis.register_function()
redis.register_function('f')
redis.register_function('f', 1)
redis.register_function(1, function() end)
redis.register_function({}, function() end)
redis.register_function('f', function() end, 1)
redis.register_function{function_name = 'f'}
redis.register_function{callback = function() end}
redis.register_function{function_name = 'f', callback = 1}
redis.register_function{function_name = 'f', callback = function() end, description = {}}
redis.register_function{function_name = 'f', callback = function() end, more = 1}
redis.register_function{function_name = 'f', callback = function() end, flags = 1}
redis.register_function{function_name = 'f', callback = function() end, flags = {1}}
redis.register_function{function_name = 'f', callback = function() end, flags = {'no'}}
redis.register_function('f', function() end) redis.register_function('f', function() end)
redis.register_function('taken', function() end)
redis.register_function('TAKEN', function() end)
redis.call('get', 'a')
redis.setresp(3)
math.random()
return KEYS[1]
a = 1
redis.a = 1
local a = nil a.b = 1
error('x')
while true do end
return redis.LOG_DEBUG
redis.log(redis.LOG_DEBUG, 'loads')
"""

LIBRARY = """#!lua name=lib
redis.register_function{
  function_name = 'read', flags = {'no-writes', 'allow-oom'}, description = 'reads',
  callback = function(keys, args) return {redis.call('get', keys[1]), #keys, #args} end,
}
redis.register_function('write', function(keys, args) return redis.call('set', keys[1], args[1]) end)
redis.register_function{
  function_name = 'lies', flags = {'no-writes'}, callback = function(keys) return redis.call('del', keys[1]) end,
}
redis.register_function('fails', function() error('x') end)
redis.register_function('refused', function(keys)
  return redis.call('incr', keys[1])
end)
redis.register_function('tries', function(keys) return redis.pcall('incr', keys[1]) end)
redis.register_function('global', function() return KEYS end)
redis.register_function('sets', function() other = 1 end)
redis.register_function('shares', function() return cjson.encode({math.max(1, 2), string.rep('a', 3)}) end)
"""

CALLS = r"""
FCALL write 1 k v | FCALL read 1 k | FCALL_RO read 1 k a b | FCALL READ 1 k | FCALL_RO write 1 k v | FCALL lies 1 k
FCALL_RO lies 1 k | FCALL fails 0 | FCALL refused 1 k | FCALL tries 1 k | FCALL global 0 | FCALL sets 0 | FCALL shares 0
FCALL none 0 | FCALL read x | FCALL read -1 | FCALL read 3 a | FCALL read | FUNCTION STATS | FUNCTION KILL
FUNCTION LIST foo | FUNCTION LIST WITHCODE WITHCODE | FUNCTION LIST LIBRARYNAME | FUNCTION LIST LIBRARYNAME x
FUNCTION LIST LIBRARYNAME TAK* WITHCODE | FUNCTION DELETE none | FUNCTION LOAD x y | FUNCTION LOAD | FUNCTION NOPE
FUNCTION RESTORE x | FUNCTION RESTORE x NOPE | FUNCTION RESTORE x y z | FUNCTION FLUSH x | FUNCTION FLUSH SYNC x
 FUNCTION DELETE lib | FCALL read 1 k
COMMAND GETKEYS FCALL f 1 a b | FUNCTION FLUSH | FUNCTION LIST | FUNCTION DUMP | FUNCTION STATS
"""


@check(protocols=True)
def function_replies_match_redis(node, protocol):
    taken = "#!lua name=taken\nredis.register_function('taken', function() return 1 end)"
    texts = HEADERS + [f"#!lua name=a\n{body}" for body in BODIES.strip().splitlines()]
    mismatches = []
    with RawClient(node, protocol) as ours, RawClient(Oracle.get(), protocol) as theirs:

        def compare(*words):
            found, expected = [conn.call(*words) for conn in (ours, theirs)]
            if found != expected:
                mismatches.append(f"{words}: found {found!r}, Redis {expected!r}")

        for text in texts:
            for request in (["FLUSH"], ["LOAD", taken], ["LOAD", text]):
                compare("FUNCTION", *request)
        compare("FUNCTION", "DELETE", "a")
        compare("FUNCTION", "LOAD", LIBRARY)
        compare("FUNCTION", "LOAD", LIBRARY)
        compare("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        for row in CALLS.strip().replace("\n", " | ").split(" | "):
            compare(*row.split())
    assert not mismatches, f"{len(mismatches)} differ:\n" + "\n".join(mismatches)


@check
def dumps_are_compatible_with_redis(node):
    ours, theirs = node.client(), Oracle.get().client()
    for source, target in ((ours, theirs), (theirs, ours)):
        for server in (ours, theirs):
            server.function_flush()
        equal(source.function_load(LIBRARY), b"lib")
        dump = source.function_dump()
        target.function_restore(dump)
        target.function_restore(dump, "REPLACE")
        target.function_restore(dump, "FLUSH")
        equal(target.fcall("shares", 0), b'[2,"aaa"]')
    ours.function_flush()
    theirs.function_flush()


@check(needs="own")
def functions_and_loaded_scripts_survive_a_restart(node):
    if not node.is_velodrome:
        raise Skipped("Redis persists functions only with its data, and never scripts")
    client = node.client()
    client.function_load(LIBRARY)
    sha1 = client.script_load("return 'kept'")
    node.restart()
    equal(client.fcall("write", 1, "k", "v"), b"OK")
    equal(client.evalsha(sha1, 0), b"kept")
    client.script_flush()
    client.function_delete("lib")
    node.restart()
    equal(client.script_exists(sha1), [False])
    raises(redis.ResponseError, "Function not found", client.fcall, "read", 1, "k")
