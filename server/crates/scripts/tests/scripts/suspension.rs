//! A script can call commands, be suspended and be killed anywhere.

use std::cell::Cell;
use std::time::Duration;

use velodrome_protocol::resp::{Encoder, Proto};
use velodrome_scripts::Event;

use crate::harness::{ENDLESS, run_with, run_within, vm};

/// Every way for Lua to call back into a script's function `f`. Each snippet returns the result of
/// `f`.
const CALLERS: [&str; 24] = [
    "return f()",
    "for n in f do return n end",
    "return setmetatable({}, {__index = f}).x",
    "local n setmetatable({}, {__newindex = function() n = f() end}).x = 1 return n",
    "return setmetatable({}, {__call = f})()",
    "return setmetatable({}, {__add = f}) + 1",
    "return -setmetatable({}, {__unm = f})",
    "return 'a' .. setmetatable({}, {__concat = f})",
    "local m = {__eq = f} return setmetatable({}, m) == setmetatable({}, m)",
    "local m = {__lt = f} return setmetatable({}, m) < setmetatable({}, m)",
    "return tostring(setmetatable({}, {__tostring = f}))",
    "local n table.sort({2, 1}, function(a, b) n = f() return a < b end) return n",
    "local n local m = {__lt = function() n = f() end} table.sort({setmetatable({}, m), setmetatable({}, m)}) return n",
    "return table.foreach({1}, f)",
    "return table.foreachi({f}, function(_, g) return g() end)",
    "return tonumber((('x'):gsub('.', f)))",
    "return tonumber((('x'):gsub('.', setmetatable({}, {__index = f}))))",
    "return select(2, pcall(f))",
    "return select(2, xpcall(f, error))",
    "return select(2, xpcall(error, f))",
    "return coroutine.wrap(f)()",
    "return select(2, coroutine.resume(coroutine.create(function() for n in f do coroutine.yield(n) end end)))",
    "local n load(function() n = f() end) return n",
    "return loadstring('return (...)()')(f)",
];

/// Another client's script, which triggers garbage collection.
const OTHER: &str =
    "for i = 1, 100 do local garbage = ('x'):rep(10000) .. i end return redis.call('one')";

#[test]
fn callbacks_call_commands_and_are_suspended() {
    let mut vm = vm();
    for caller in CALLERS {
        let text = format!(
            "local function f() local n = redis.call('one') for i = 1, 30000 do end return n * redis.call('one') end {caller}"
        );
        let mut suspensions = 0;
        let reply = run_within(&mut vm, &text, &[], 100, |vm| {
            suspensions += 1;
            assert_eq!(run_with(vm, OTHER, &[]), ":1");
        });
        assert_eq!(reply, ":1", "{caller}");
        assert!(suspensions >= 4, "{caller}: {suspensions}");
    }
}

#[test]
fn a_failing_command_is_an_error_of_the_callback() {
    let catches = |caller: &str| ["pcall", "resume", "load("].iter().any(|it| caller.contains(it));
    let mut vm = vm();
    for caller in CALLERS.iter().filter(|it| !catches(it)) {
        let text = format!("local function f() redis.call('fail') end\n{caller}");
        let reply = run_with(&mut vm, &text, &[]);
        assert!(reply.starts_with("-WRONGTYPE no script: "), "{caller}: {reply}");
    }
    let reply =
        run_with(&mut vm, "pcall(error)\nstring.gsub('x', '.', function()\nerror('why') end)", &[]);
    assert!(reply.ends_with("on @user_script:3."), "{reply}");
}

#[test]
fn a_killed_script_cannot_continue() {
    let mut vm = vm();
    for caller in CALLERS {
        let text = format!(
            "local function f() while true do end end
             while true do xpcall(function() coroutine.resume(coroutine.create(function() {caller} end)) end, f) end"
        );
        assert_eq!(run_within(&mut vm, &text, &[], 3, |_| {}), ENDLESS, "{caller}");
        assert_eq!(run_with(&mut vm, OTHER, &[]), ":1");
    }
}

#[test]
fn a_killed_script_frees_its_memory() {
    let mut vm = vm();
    let text = "('x'):rep(40):gsub('.', function() if ARGV.seen then while true do end end ARGV.seen = true return ARGV[1] end)";
    let long = vec![b'x'; 30 << 20];
    for _ in 0..10 {
        assert_eq!(run_within(&mut vm, text, &[&long], 10, |_| {}), ENDLESS);
    }
}

#[test]
fn library_loops_consume_time_slices() {
    let sparse = "local t = {1, 2, 3, 4, [5] = 1, [10] = 1, [20] = 1, [40] = 1, [80] = 1, [160] = 1, [320] = 1, [640] = 1, \
        [1280] = 1, [2560] = 1, [5120] = 1, [10240] = 1, [20480] = 1, [40960] = 1, [81920] = 1, [163840] = 1, [327680] = 1, \
        [655360] = 1, [1310720] = 1, [2621440] = 1, [5242880] = 1, [10485760] = 1} assert(#t > 1e7)";
    let mut vm = vm();
    for text in [
        "string.find(('a'):rep(50), ('a*'):rep(50) .. 'b')",
        "string.match(('a'):rep(50), ('.-'):rep(50) .. 'b')",
        "string.gsub(('a'):rep(50), ('a?'):rep(50) .. ('a'):rep(51), '')",
        "string.gmatch(('a'):rep(1e5), '(.*)%1b')()",
        "string.find(('('):rep(1e5), '%b()')",
        "string.find(('a'):rep(1e5), '[' .. ('b'):rep(1e5) .. ']')",
        "string.find(('a'):rep(1e5), '%f[' .. ('b'):rep(1e5) .. ']')",
        "string.gsub(('a'):rep(1e5), '()', ('%0'):rep(1e5))",
        "table.insert({}, -2^31, 1)",
        &format!("{sparse} table.remove(t, 1)"),
        &format!("{sparse} table.foreachi(t, math.randomseed)"),
        &format!("{sparse} table.sort(t, rawequal)"),
        "local function fork(n) for i = 1, 3 do if n > 0 then coroutine.wrap(fork)(n - 1) end end end fork(50)",
        "local t = {1} for i = 1, 40 do t = {t, t} end cjson.encode(t)",
        "local t = {1} for i = 1, 15 do t = {t, t, t, t} end cmsgpack.pack(t)",
        "struct.size(('b'):rep(1e6))",
    ] {
        assert_eq!(run_within(&mut vm, text, &[], 20, |_| {}), ENDLESS, "{text}");
    }
}

/// A clock that advances by a millisecond whenever it is read.
fn fast_clock() -> Duration {
    thread_local!(static NOW_MS: Cell<u64> = const { Cell::new(0) });
    Duration::from_millis(NOW_MS.replace(NOW_MS.get() + 1))
}

#[test]
fn the_clock_ends_a_slice_of_expensive_steps() {
    let mut vm = vm();
    let text = "local s = ('x'):rep(1e4) for i = 1, 1000 do s:upper() end return 1";
    assert_eq!(run_within(&mut vm, text, &[], 1, |_| {}), ":1");
    vm.set_clock(fast_clock);
    assert_eq!(run_within(&mut vm, text, &[], 100, |_| {}), ENDLESS);
    let text = "loadstring(('x = 1 '):rep(1e5))";
    assert_eq!(run_within(&mut vm, text, &[], 100, |_| {}), ENDLESS);
    let reply = run_with(&mut vm, &"do end ".repeat(200_000), &[]);
    assert!(reply.contains("compilation timed out"), "{reply}");
}

#[test]
fn the_parser_survives_garbage_collection_between_chunks() {
    let mut vm = vm();
    let text = "local parts = {}
        for i = 1, 300 do parts[i] = ('function(a%d) local b = {c%d = \"d%d\"} return b end'):format(i, i, i) end
        local all = loadstring('return {' .. table.concat(parts, ',') .. '}', 'name' .. #parts)()
        return all[300]().c300";
    vm.load(text.as_bytes()).expect("the script compiles");
    vm.set_clock(fast_clock);
    let collect = "return #('x'):rep(1e6)";
    let mut suspensions = 0;
    let reply = run_within(&mut vm, text, &[], 10_000, |vm| {
        suspensions += 1;
        assert_eq!(run_with(vm, collect, &[]), ":1000000");
    });
    assert_eq!((&*reply, suspensions > 5), ("$4 d300", true));
}

#[test]
fn a_table_may_change_while_its_encoder_is_suspended() {
    let mut vm = vm();
    let library = vm.load_library(
        b"#!lua name=lib
        local shared = {}
        local function fill(prefix) for i = 1, 30000 do shared[prefix .. i] = i end end
        redis.register_function('encode', function() fill('a') redis.call('one') return #cjson.encode(shared) end)
        redis.register_function('change', function() for key in pairs(shared) do shared[key] = nil end fill('b') fill('c') end)",
    );
    let functions = library.expect("the library loads").functions;
    let [mut encode, mut change] = [0, 1].map(|at| {
        let nothing = std::iter::empty;
        vm.start(&functions[at].script, nothing(), nothing()).expect("enough memory")
    });
    let mut replies = Vec::new();
    let mut out = Encoder::new(&mut replies, Proto::Resp2);
    while encode.resume(None, &mut out) != Event::Call {}
    assert_eq!(encode.resume(Some(b":1\r\n"), &mut out), Event::Yield);
    for run in [&mut change, &mut encode] {
        while run.resume(None, &mut out) != Event::Finished {}
    }
    let replies = String::from_utf8_lossy(&replies);
    assert!(replies.starts_with("$-1\r\n-ERR invalid key to 'next'"), "{replies}");
}

#[test]
fn only_a_call_that_is_a_statement_ignores_its_reply() {
    for (text, is_ignored) in [
        ("redis.call('one')", true),
        ("local function f() redis.pcall('one') end return f()", true),
        ("return redis.call('one')", false),
        ("local n = redis.call('one')", false),
        ("local all = {redis.call('one')}", false),
        ("return select(2, pcall(redis.call, 'one'))", false),
    ] {
        let mut vm = vm();
        let script = vm.load(text.as_bytes()).unwrap();
        let mut run = vm.start(&script, std::iter::empty(), std::iter::empty()).unwrap();
        let event = run.resume(None, &mut Encoder::new(&mut Vec::new(), Proto::Resp2));
        assert!(matches!(event, Event::Call), "{text}");
        assert_eq!(run.ignores_reply(), is_ignored, "{text}");
    }
}
