//! Regression tests for the vulnerability classes in Lua, Redis and Valkey security advisories.
//! Each must produce an ordinary error or result.

use crate::harness;
use velodrome_protocol::resp::{Encoder, Proto};

use crate::harness::{run_with, vm};

/// Checks that each script's reply contains the expected text, and that the VM still works
/// afterwards.
fn check(cases: &[(&str, &str)]) {
    let mut vm = vm();
    for (text, expected) in cases {
        let reply = run_with(&mut vm, text, &[]);
        assert!(reply.contains(expected), "{text}: {reply:.300}");
        assert_eq!(run_with(&mut vm, "return redis.call('one')", &[]), ":1");
    }
}

/// CVE-2025-46817.
#[test]
fn ranges_and_keys_do_not_overflow() {
    check(&[
        ("return unpack({}, 0, 2^31 - 1)", "too many results to unpack"),
        ("return unpack({}, -2^31, 2^31 - 1)", "too many results to unpack"),
        ("return unpack({}, -2, 2^31 - 1)", "too many results to unpack"),
        ("return unpack({}, -2^31, 0)", "too many results to unpack"),
        ("return select('#', unpack({}, 2^31 - 2, 2^31 - 1))", ":2"),
        ("return unpack({1, [-2^31] = 7}, -2^31, -2^31)", ":7"),
        ("local t = {1, 2} t[-2^31] = 7 return t[-2^31]", ":7"),
        ("return select('#', ipairs({})({1}, 2^31 - 1))", ":0"),
        ("return table.concat({[2^31 - 1] = 'end'}, ',', 2^31 - 1, 2^31 - 1)", "$3 end"),
        ("return select(-2^31, 1)", "index out of range"),
        ("return ('x'):rep(1e4):byte(1, -1)", "string slice too long"),
        ("return ('abc'):find('b', -2^63)", ":2"),
        ("return #(''):rep(2^31 - 1)", ":0"),
    ]);
}

/// CVE-2025-49844, and bytecode (CVE-2015-4335).
#[test]
fn the_parser_rejects_bytecode_and_pins_the_chunk_name() {
    check(&[
        (
            "for i = 1, 300 do
               local given
               local _, why = load(function()
                 for j = 1, 20 do local garbage = ('x'):rep(1000) .. j end
                 given = not given
                 return given and '(' or nil
               end, '=chunk' .. i)
               assert(why:find('chunk' .. i .. ':1:', 1, true) == 1, why)
             end
             return 1",
            ":1",
        ),
        ("return select(2, loadstring('(', '=a\\0b'))", "a:1: unexpected symbol"),
        ("return select(2, loadstring('\\27Lua'))", "only text can be loaded"),
        (
            "local p = {'\\27', 'Lua'} return select(2, load(function() return table.remove(p, 1) end))",
            "only text",
        ),
        ("\x1bLua", "only text can be loaded"),
        ("return type(string.dump) .. type(('').dump)", "nilnil"),
    ]);
}

/// CVE-2025-46819.
#[test]
fn long_brackets_are_bounded() {
    check(&[
        (
            "local e = ('='):rep(1e5) return loadstring('return [' .. e .. '[ab]' .. e .. ']')()",
            "$2 ab",
        ),
        (
            "return select(2, loadstring('return [' .. ('='):rep(2^25) .. '['))",
            "longer than 32 MiB",
        ),
        ("return select(2, loadstring('return [=='))", "invalid long string delimiter"),
    ]);
}

/// CVE-2025-46818, CVE-2022-24735, CVE-2022-24736, CVE-2022-0543, and finalizers (CVE-2024-46981).
#[test]
fn scripts_are_isolated_from_each_other() {
    let absent = ["getfenv", "setfenv", "newproxy", "debug", "package", "require", "dofile", "io"];
    for name in absent {
        check(&[(&format!("return {name}"), "nonexistent global variable")]);
    }
    check(&[
        ("getmetatable('').__index = {}", "readonly table"),
        ("getmetatable('').__index.len = 1", "readonly table"),
        ("rawset(getmetatable(redis), 'left behind', 1)", "readonly table"),
        ("return {type(getmetatable(1)), type(getmetatable(cjson.null))}", "*2 $3 nil $3 nil"),
        ("setmetatable(cjson.null, {})", "table expected"),
        ("setmetatable(nil, {})", "table expected"),
        ("setmetatable(_G, {})", "readonly table"),
        ("getmetatable(_G).__index = {}", "readonly table"),
        ("rawset(_G, 'redis', 1)", "readonly table"),
        ("table.insert(redis, 'left behind')", "readonly table"),
        ("loadstring('string.rep = nil')()", "readonly table"),
        ("cjson.encode_max_depth(1) return cjson.encode({{}})", "excessive nesting (2)"),
        ("return cjson.encode({{}})", "[{}]"),
        ("redis.setresp(3) return type(redis.call('none'))", "$3 nil"),
        ("return type(redis.call('none'))", "$7 boolean"),
        ("for i = 1, 1e5 do setmetatable({}, {__gc = error}) end return 1", ":1"),
    ]);
}

/// CVE-2014-5461, CVE-2021-32626, CVE-2018-11218.
#[test]
fn stacks_do_not_overflow() {
    let parameters: Vec<String> = (0..190).map(|number| format!("p{number}")).collect();
    let vararg = format!(
        "local function f({}, ...) return p189 end
         local function nest(n) f() if n > 0 then nest(n - 1) end return 1 end return coroutine.wrap(nest)(500)",
        parameters.join(", ")
    );
    let deepest = "local t = {} for i = 1, 999 do t = {t} end
        local function g(n) if n == 0 then return #cjson.encode(cjson.decode(cjson.encode(t))) end return (('x'):gsub('.', function() return g(n - 1) end)) end
        return g(195)";
    check(&[
        (&vararg, ":1"),
        (deepest, "2000"),
        ("local function f() return 1 + f() end return f()", "stack overflow"),
        ("local function f() ('x'):gsub('.', f) end f()", "C stack overflow"),
        ("local function f() table.sort({1, 2}, f) end f()", "C stack overflow"),
        ("local function f() coroutine.wrap(f)() end f()", "C stack overflow"),
        ("local function f() assert(pcall(f)) end f()", "C stack overflow"),
        (
            "return setmetatable({}, {__index = function(t, k) return t[k] end}).x",
            "C stack overflow",
        ),
        ("return select(2, loadstring(('('):rep(1e5)))", "too many syntax levels"),
        ("return ('a'):rep(3e5):find(('a?'):rep(3e5))", "pattern too complex"),
        ("return ('a'):find(('()'):rep(33))", "too many captures"),
        ("return select('#', ('a'):find(('()'):rep(32)))", ":34"),
        ("local t = {} for i = 1, 7990 do t[i] = i end return #redis.call(unpack(t))", ":38842"),
        ("local t = {} for i = 1, 7999 do t[i] = 1 end return #cmsgpack.pack(unpack(t))", ":7999"),
        ("local t = {} t.map = {[t] = t} return t", "reached lua stack limit"),
        ("return cmsgpack.unpack(('\\1'):rep(1e5))", "stack overflow"),
        ("return cmsgpack.unpack(('\\145'):rep(1e5))", "Bad data format"),
        ("return cjson.decode(('['):rep(1e5))", "too many nested data structures"),
        ("return struct.unpack(('b'):rep(1e5), ('x'):rep(1e5))", "stack overflow"),
    ]);
}

/// CVE-2015-8080, CVE-2020-14147, CVE-2018-11219, CVE-2022-24834, CVE-2024-31449.
#[test]
fn library_size_arguments_do_not_overflow() {
    check(&[
        ("return struct.pack('>I2147483648', 10)", "integral size overflow"),
        ("return struct.pack('I33', 10)", "larger than limit"),
        ("return struct.size('!8c99999999999999999999d')", "integral size overflow"),
        ("return struct.unpack('bc0', '\\255abc')", "needs a previous size"),
        ("return struct.unpack('dc0', struct.pack('d', 2^64))", "data string too short"),
        ("return struct.unpack('!8d', 'abcdefgh', 2^64)", "data string too short"),
        ("return struct.unpack('b', 'a', -2^31)", "offset must be 1 or greater"),
        ("return cmsgpack.unpack('\\219\\255\\255\\255\\255')", "Missing bytes"),
        ("return cmsgpack.unpack('\\221\\255\\255\\255\\255')", "Missing bytes"),
        ("return cmsgpack.unpack_limit('\\1', 1, 2^40)", "greater than input length"),
        ("return bit.tohex(65535, -2^31)", "0000FFFF"),
    ]);
}

/// CVE-2025-67733.
#[test]
fn replies_cannot_be_forged() {
    let mut vm = vm();
    for text in [
        r"return redis.error_reply('A\r\n+OK')",
        r"return {ok = 'A\r\n+OK'}",
        r"return {big_number = '1\r\n+OK'}",
        r"error('A\r\n+OK')",
        r"error({err = 'A\r\n+OK'})",
    ] {
        let script = vm.load(text.as_bytes()).expect("the script compiles");
        let (nothing, mut reply) = (std::iter::empty, Vec::new());
        let mut run = vm.start(&script, nothing(), nothing()).expect("enough memory");
        run.resume(None, &mut Encoder::new(&mut reply, Proto::Resp3));
        assert_eq!(reply.iter().filter(|byte| **byte == b'\n').count(), 1, "{text}");
    }
}

/// CVE-2026-23631: flushing must not free anything that a suspended script uses.
#[test]
fn a_suspended_script_outlives_a_flush() {
    let text = "local kept = {'value'} redis.call('one') return kept[1]";
    let reply = harness::run_within(&mut vm(), text, &[], 10, |vm| {
        vm.flush_scripts();
        assert_eq!(run_with(vm, "return #('x'):rep(4e7)", &[]), ":40000000");
    });
    assert_eq!(reply, "$5 value");
}

#[test]
fn intermediate_results_count_against_the_memory_limit() {
    let many = "local s, t = ('x'):rep(1e7), {} for i = 1, 5000 do t[i] = s end ";
    for (text, expected) in [
        ("return s:rep(1e5)", "not enough memory"),
        ("return table.concat(t)", "not enough memory"),
        ("return ('x'):rep(5000):gsub('.', s)", "not enough memory"),
        ("return cmsgpack.pack(t)", "not enough memory"),
        ("return struct.pack(('s'):rep(5000), unpack(t))", "not enough memory"),
        ("return redis.call(unpack(t))", "exceed 256 MiB"),
        ("return redis.log(redis.LOG_DEBUG, unpack(t)) or 1", ":1"),
        ("for i = 1, 100 do t[i] = s .. i end", "the scripts of one shard may use 256 MiB"),
    ] {
        check(&[(&format!("{many}{text}"), expected)]);
    }
}
