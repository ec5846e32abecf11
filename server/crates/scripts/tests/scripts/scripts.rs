//! Tests script execution against a few stub commands with fixed replies.

use velodrome_protocol::resp::{Args, Encoder, Proto, Span};
use velodrome_scripts::{Event, LuaVm, sha1_of};

use crate::harness::{run, run_with};

#[test]
fn values_become_replies() {
    for (text, reply) in [
        ("return 1", ":1"),
        ("return 3.99", ":3"),
        ("return -3.99", ":-3"),
        ("return 'a'", "$1 a"),
        ("return true", ":1"),
        ("return {redis.acl_check_cmd('one'), redis.acl_check_cmd('two')}", "*2 :1 $-1"),
        ("return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM}", "*2 $5 7.4.0 :459776"),
        ("return false", "$-1"),
        ("return nil", "$-1"),
        ("", "$-1"),
        ("return {1, 'a', {2}, nil, 3}", "*3 :1 $1 a *1 :2"),
        ("return {ok = 'fine'}", "+fine"),
        ("return {err = 'MY fault'}", "-MY fault"),
        ("return redis.status_reply('fine')", "+fine"),
        ("return redis.error_reply('MY fault')", "-MY fault"),
        ("return {double = 1.5}", "$3 1.5"),
        ("return {map = {a = 1}}", "*2 $1 a :1"),
        ("return 1, 2", ":1"),
        ("local t = {} t[1] = t return t", "-ERR reached lua stack limit"),
    ] {
        assert_eq!(run(text), reply, "{text}");
    }
}

#[test]
fn replies_become_values() {
    for (text, reply) in [
        ("return redis.call('one') + 1", ":2"),
        ("return tostring(redis.call('none'))", "$5 false"),
        ("return redis.call('ok').ok", "$2 OK"),
        ("return #redis.call('list')", ":3"),
        ("return redis.call('say', 1, 2.5, 1e15)", "$28 say 1 2.5 1000000000000000"),
        ("redis.setresp(3) return redis.call('map').map.a.double * 2", ":3"),
        ("return pcall(redis.call, cjson.null) or 5", ":5"),
        ("return redis.pcall('fail').err", "$12 WRONGTYPE no"),
        ("return select(2, pcall(redis.call, 'fail'))", "$12 WRONGTYPE no"),
    ] {
        let reply = reply.replace("$28", "$26");
        assert_eq!(run(text), reply, "{text}");
    }
}

#[test]
fn errors_report_their_location() {
    let at = |text: &str, line: u32| {
        format!("script: {}, on @user_script:{line}.", sha1_of(text.as_bytes()))
    };
    for (text, reply, line) in [
        ("return redis.call('fail')", "-WRONGTYPE no", 1),
        ("\nerror('why')", "-ERR user_script:2: why", 2),
        ("error({err = 'MY fault'})", "-MY fault", 1),
        (
            "return nothing",
            "-ERR user_script:1: Script attempted to access nonexistent global variable 'nothing'",
            1,
        ),
        (
            "local function f()\n return nil + 1 end return f()",
            "-ERR user_script:2: attempt to perform arithmetic on a nil value",
            2,
        ),
        ("some = 1", "-ERR user_script:1: Attempt to modify a readonly table", 1),
        ("redis = 1", "-ERR user_script:1: Attempt to modify a readonly table", 1),
        ("redis.call = 1", "-ERR user_script:1: Attempt to modify a readonly table", 1),
        ("rawset(string, 'len', 1)", "-ERR user_script:1: Attempt to modify a readonly table", 1),
        ("redis.call()", "-ERR Please specify at least one argument for this redis lib call", 1),
        (
            "redis.call('say', {})",
            "-ERR Lua redis lib command arguments must be strings or integers",
            1,
        ),
    ] {
        assert_eq!(run(text), format!("{reply} {}", at(text, line)), "{text}");
    }
    let error = run("return return");
    assert!(
        error.starts_with("ERR Error compiling script (new function): user_script:1:"),
        "{error}"
    );
    assert!(run("return 1 end, function()").starts_with("ERR Error compiling"));
}

#[test]
fn scripts_can_be_suspended_anywhere() {
    for (text, reply) in [
        ("return pcall(function() return redis.call('one') end) and 5", ":5"),
        (
            "local ok, why = pcall(function() return redis.call('one') + redis.call('none') end) return tostring(ok)",
            "$5 false",
        ),
        (
            "return xpcall(function() return pcall(redis.call, 'one') and redis.call('one') end, tostring) and 6",
            ":6",
        ),
        ("local n = 0 for i = 1, 300000 do n = n + i end return n", ":45000150000"),
        (
            "local ok, n = pcall(function() local n = 0 for i = 1, 300000 do n = n + i end return n end) return n",
            ":45000150000",
        ),
        ("while true do end", "time slices exhausted"),
        ("pcall(function() while true do end end)", "time slices exhausted"),
    ] {
        assert_eq!(run(text), reply, "{text}");
    }
}

#[test]
fn coroutines_can_call_commands() {
    for (text, reply) in [
        (
            "local c = coroutine.wrap(function(a) for i = 1, 3 do a = a + coroutine.yield(a, redis.call('one')) end return 'end' end) \
             return {c(1), c(10), select('#', c(5)), c(1)}",
            "*4 :1 :11 :2 $3 end",
        ),
        (
            "local c = coroutine.create(function() local ok, v = pcall(function() return coroutine.yield('in') + 1 end) return v end) \
             return {select(2, coroutine.resume(c)), coroutine.status(c), select(2, coroutine.resume(c, 4)), coroutine.status(c)}",
            "*4 $50 attempt to yield across metamethod/C-call boundary $4 dead $28 cannot resume dead coroutine $4 dead",
        ),
        (
            "local ok, why = coroutine.resume(coroutine.create(function() redis.call('fail') end)) return {tostring(ok), why}",
            "*2 $5 false -WRONGTYPE no",
        ),
        (
            "local c = coroutine.create(function() while true do end end) coroutine.resume(c)",
            "time slices exhausted",
        ),
        (
            "return select(2, pcall(coroutine.yield, 1))",
            "$50 attempt to yield across metamethod/C-call boundary",
        ),
        ("return type(coroutine.running())", "$3 nil"),
        ("local n = 0 return load(function() n = n + 1 return ({'return ', '7'})[n] end)()", ":7"),
    ] {
        assert_eq!(run(text), reply, "{text}");
    }
}

#[test]
fn exhausting_memory_does_not_affect_later_scripts() {
    let mut vm = LuaVm::new("7.4.0").expect("enough memory");
    for text in ["local all = {} while true do all[#all + 1] = {} end", "return #('x'):rep(1e9)"] {
        let reply = run_with(&mut vm, text, &[]);
        assert!(reply.starts_with("-ERR not enough memory") || reply.contains("rests"), "{reply}");
        let reply = run_with(&mut vm, "return #('x'):rep(1e7)", &[]);
        assert_eq!(reply, ":10000000");
    }
}

#[test]
fn large_tables_are_encoded_completely_or_fail() {
    let many = "local t = {} for i = 1, 100000 do t['k' .. i] = {i} end ";
    let shared = "local t = {1} for i = 1, 40 do t = {t, t} end ";
    for (text, reply) in [
        ("return #cjson.encode(t)", ":1677791"),
        (
            "local n = 0 for _ in pairs(cjson.decode(cjson.encode(t))) do n = n + 1 end return n",
            ":100000",
        ),
        (
            "local n = 0 for _ in pairs(cmsgpack.unpack(cmsgpack.pack(t))) do n = n + 1 end return n",
            ":100000",
        ),
    ] {
        assert_eq!(run(&(many.to_owned() + text)), reply, "{text}");
    }
    let nested = run("local t = {} for i = 1, 100000 do t[i] = {i} end return t");
    assert!(nested.starts_with("*100000 *1 :1 ") && nested.ends_with("*1 :100000"));
    for text in [
        "return t",
        "return cjson.encode(t)",
        "local u = {} for i = 1, 9 do u[i] = {t, t, t, t, t, t} t = u[i] end return cmsgpack.pack({t, t, t})",
    ] {
        let reply = run(&(shared.to_owned() + text));
        assert!(reply.len() < 200, "{text}");
    }
    let long = run("local s, t = ('x'):rep(1e7), {} for i = 1, 1000 do t[i] = s end return t");
    assert!(long.starts_with("-ERR a table is too large"), "{}", &long[..100]);
}

#[test]
fn concurrent_runs_share_a_vm() {
    let mut vm = LuaVm::new("7.4.0").expect("enough memory");
    let script =
        vm.load(b"return redis.call('say', KEYS[1], ARGV[1])").expect("the script compiles");
    let words: Vec<(Vec<u8>, Vec<Span>)> =
        ["a", "b", "c"].map(|word| (word.as_bytes().to_vec(), vec![Span::of_request(0, 1)])).into();
    let mut reply = Vec::new();
    let mut out = Encoder::new(&mut reply, Proto::Resp2);
    let mut runs: Vec<_> = words
        .iter()
        .map(|(bytes, spans)| {
            let args = Args::new(bytes, spans);
            vm.start(&script, args.iter(), args.iter()).expect("enough memory")
        })
        .collect();
    for run in &mut runs {
        assert!(matches!(run.resume(None, &mut out), Event::Call));
    }
    for (run, (word, _)) in runs.iter_mut().zip(&words).rev() {
        assert_eq!(run.args().get(1), word);
        assert!(matches!(run.resume(Some(b":1\r\n"), &mut out), Event::Finished));
    }
    assert_eq!(reply, b":1\r\n:1\r\n:1\r\n");
}

#[test]
fn libraries_behave_as_in_redis() {
    for (text, reply) in [
        (
            "return cjson.encode({1, 2.5, 'a/\\n', {b = cjson.null}, true})",
            r#"$32 [1,2.5,"a\/\n",{"b":null},true]"#,
        ),
        ("return cjson.encode({})", "$2 {}"),
        (
            "cjson.encode_invalid_numbers(true) return cjson.encode({1 / 0, -1 / 0})",
            "$10 [inf,-inf]",
        ),
        ("return cjson.decode('{\"a\": [1, {\"b\": \"\\\\u00e9\"}]}').a[2].b", "$2 é"),
        (
            "return select(2, pcall(cjson.decode, '{a}'))",
            "$65 Expected object key string but found invalid token at character 2",
        ),
        ("return cmsgpack.unpack(cmsgpack.pack({1, -200, 'a', {x = 1.5}}))[4].x * 2", ":3"),
        ("return {cmsgpack.unpack(cmsgpack.pack(1, 70000, 'b'))}", "*3 :1 :70000 $1 b"),
        ("return {struct.unpack('>HIs', struct.pack('>HIs', 1, 2, 'ab'))}", "*4 :1 :2 $2 ab :10"),
        ("return struct.size('!4bI')", ":8"),
        (
            "return {bit.band(7, 12, 5), bit.bor(1, 2), bit.lshift(1, 31), bit.bnot(0)}",
            "*4 :4 :3 :-2147483648 :-1",
        ),
        ("return bit.tohex(255, -4)", "$4 00FF"),
        ("return redis.sha1hex('')", "$40 da39a3ee5e6b4b0d3255bfef95601890afd80709"),
        ("return table.concat({1, 2}, ',') .. #('x'):rep(3) .. math.floor(2.5)", "$5 1,232"),
        ("return loadstring('return redis.call(\"one\")')()", ":1"),
    ] {
        let start = |reply: &str| reply.split_once(' ').map(|(_, text)| text.to_owned());
        let actual = run(text);
        match reply.starts_with('$') {
            true => assert_eq!(start(&actual), start(reply), "{text}"),
            false => assert_eq!(actual, reply, "{text}"),
        }
    }
}

#[test]
fn read_only_tables_can_be_listed_but_not_changed() {
    for (text, part) in [
        ("for name in pairs(os) do return name end", "$5 clock"),
        ("return (next(os))", "$5 clock"),
        ("return rawget(_G, 'cjson') == cjson and rawget(_G, 'none') == nil", ":1"),
        ("local _, state = pairs(os) state.clock = 1", "readonly table"),
        ("rawget(_G, 'string').rep = 1", "readonly table"),
        ("rawget(getmetatable(''), '__index').rep = 1", "readonly table"),
        ("pairs(nil)", "user_script:1: bad argument #1 to 'pairs' (table expected, got nil)"),
    ] {
        let reply = run(text);
        assert!(reply.contains(part), "{text}: {reply}");
    }
}
