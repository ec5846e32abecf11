//! Tests the proof that a script accesses no keys but those in `KEYS`.

fn is_proven(source: &str) -> bool {
    crate::harness::vm().load(source.as_bytes()).expect(source).uses_only_declared_keys
}

#[test]
fn locks_rate_limiters_and_counters_are_proven() {
    for source in [
        "return 1",
        "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end",
        "local key, now = KEYS[1], tonumber(redis.call('TIME')[1])
         redis.call('ZREMRANGEBYSCORE', key, 0, now - ARGV[1])
         if redis.call('ZCARD', key) >= tonumber(ARGV[2]) then return redis.error_reply('full') end
         return {redis.call('ZADD', key, now, ARGV[3]), redis.pcall('EXPIRE', key, ARGV[1])}",
        "local call = redis.call for i = 1, #KEYS do call('incr', KEYS[i]) end",
        "for _, field in ipairs(ARGV) do server.call('hdel', KEYS[1], field:lower()) end",
        "return redis.call('hset', KEYS[1], unpack(ARGV))",
        "return redis.call('mset', KEYS[1], 'a', KEYS[2], (cjson.encode(ARGV)))",
        "return redis.call('lmove', KEYS[1], KEYS[2], 'left', 'right')",
        "#!lua flags=no-writes\nreturn redis.call('get', KEYS[1])",
    ] {
        assert!(is_proven(source), "{source}");
    }
}

#[test]
fn a_script_that_may_reach_another_key_is_not_proven() {
    for source in [
        "redis.call('get', 'k')",
        "redis.call('get', ARGV[1])",
        "redis.call('get', KEYS[1] .. ':lock')",
        "redis.call('get', KEYS[1] or 'k')",
        "redis.call('get', ARGV[1] and KEYS[1] or 'k')",
        "redis.call(ARGV[1], KEYS[1])",
        "redis.call(unpack(ARGV))",
        "redis.call('del', KEYS[1], unpack(ARGV))",
        "redis.call('mset', KEYS[1], 'a', 'k', 'b')",
        "redis.call('mset', KEYS[1], string.byte(ARGV[1], 1, 3))",
        "redis.call('rename', KEYS[1], 'k')",
        "local key = KEYS[1] for _ = 1, 2 do key = redis.call('get', key) end",
        "local key = KEYS[1] while ARGV[1] do redis.call('get', key) key = 'k' end",
        "KEYS[1] = 'k' redis.call('get', KEYS[1])",
        "local keys = ARGV[1] and KEYS or {} keys[1] = 'k' redis.call('get', KEYS[1])",
        "table.insert(KEYS, 1, 'k') redis.call('get', KEYS[1])",
        "local all = {KEYS} all[1][1] = 'k' redis.call('get', KEYS[1])",
        "local key = KEYS[1] local function f() key = 'k' end f() redis.call('get', key)",
        "pcall(redis.call, 'get', 'k')",
        "redis['ca' .. 'll']('get', 'k')",
        "for _, f in pairs(redis) do f('get', 'k') end",
        "for _ in redis.call, 'get', 'k' do end",
        "_G.redis.call('get', 'k')",
        "getfenv().redis.call('get', 'k')",
        "loadstring(ARGV[1])()",
        "redis.call('sort', KEYS[1], 'by', 'weight:*')",
        "redis.call('georadius', KEYS[1], 0, 0, 1, 'km', 'store', 'k')",
        "redis.call('copy', KEYS[1], 'k')",
        "redis.call('zunionstore', KEYS[1], 1, 'k')",
        "redis.call('dbsize')",
        "redis.call('select', 1)",
        "redis.call('publish', KEYS[1], 'v')",
    ] {
        assert!(!is_proven(source), "{source}");
    }
}

#[test]
fn a_very_long_script_is_not_analysed() {
    let calls = |count| "redis.call('incr', KEYS[1]) ".repeat(count);
    assert!(is_proven(&calls(100)) && !is_proven(&calls(1000)));
}

#[test]
fn each_function_of_a_library_has_its_own_proof() {
    let library = crate::harness::vm().load_library(
        b"#!lua name=lib
        local function read(key) return redis.call('get', key) end
        redis.register_function('declared', function(keys) return redis.call('get', keys[1]) end)
        redis.register_function('argument', function(_, args) return redis.call('get', args[1]) end)
        redis.register_function('indirect', function() return read('k') end)",
    );
    let functions = library.expect("the library loads").functions;
    let proven = functions.iter().filter(|it| it.script.uses_only_declared_keys);
    assert_eq!(proven.map(|it| &*it.script.name).collect::<Vec<_>>(), ["declared"]);
}
