//! Tests loading and calling function libraries.

use velodrome_protocol::resp::{Encoder, Proto};
use velodrome_scripts::{Event, LuaVm, Script};

fn call(vm: &mut LuaVm, function: &Script) -> String {
    let mut reply = Vec::new();
    let mut out = Encoder::new(&mut reply, Proto::Resp2);
    let nothing = std::iter::empty;
    let mut run = vm.start(function, nothing(), nothing()).expect("enough memory");
    let mut reply_bytes = None;
    while run.resume(reply_bytes, &mut out) == Event::Call {
        reply_bytes = Some(&b":5\r\n"[..]);
    }
    String::from_utf8_lossy(&reply).trim_end().replace("\r\n", " ")
}

#[test]
fn functions_run_with_the_script_globals() {
    let mut vm = LuaVm::new("7.4.0").expect("enough memory");
    let library = vm.load_library(
        b"#!lua name=lib\r\n
        local function sum(a, b) return a + b end
        redis.register_function('adds', function() return sum(redis.call('a'), redis.call('b')) end)
        redis.register_function{function_name = 'fails', callback = function() error('x') end, flags = {'no-writes'}}
        redis.register_function('late', function() redis.register_function('f', function() end) end)
        local register = redis.register_function
        register('later', function() register('f', function() end) end)",
    );
    let library = library.expect("the library loads");
    let names: Vec<_> =
        library.functions.iter().map(|it| (&*it.script.name, it.script.read_only)).collect();
    assert_eq!(names, [("adds", false), ("fails", true), ("late", false), ("later", false)]);
    let replies: Vec<_> =
        library.functions.iter().map(|function| call(&mut vm, &function.script)).collect();
    assert_eq!(replies[0], ":10");
    assert_eq!(replies[1], "-ERR user_function:5: x script: fails, on @user_function:5.");
    assert!(replies[2].contains("attempt to call field 'register_function' (a nil value)"));
    assert!(replies[3].contains("can only be called on FUNCTION LOAD command"));
    vm.flush_scripts();
    assert_eq!(
        call(&mut vm, &library.functions[0].script),
        ":10",
        "flushing scripts keeps functions"
    );
    vm.remove_library(&library);
    assert!(call(&mut vm, &library.functions[0].script).starts_with("-ERR"));
}

#[test]
fn a_loading_library_can_only_register_functions() {
    let mut vm = LuaVm::new("7.4.0").expect("enough memory");
    for (body, reason) in [
        ("", "ERR No functions registered"),
        ("redis.call('get', 'a')", "global variable 'call'"),
        ("while true do end", "ERR FUNCTION LOAD timeout"),
        ("redis.register_function('f', function() end) error()", "global variable 'error'"),
    ] {
        let text = format!("#!lua name=lib\n{body}");
        let error = vm.load_library(text.as_bytes()).expect_err(body);
        assert!(error.contains(reason), "{body}: {error}");
    }
}

#[test]
fn scripts_and_functions_may_declare_allow_oom() {
    let mut vm = LuaVm::new("7.4.0").expect("enough memory");
    for (flag, expected) in [("allow-oom", true), ("allow-stale", false)] {
        let script = vm.load(format!("#!lua flags={flag}\nreturn 1").as_bytes());
        assert_eq!(script.expect("the script compiles").allows_oom, expected);
        let text = format!(
            "#!lua name=lib
            redis.register_function{{function_name = 'f', callback = function() end, flags = {{'{flag}'}}}}"
        );
        let library = vm.load_library(text.as_bytes()).expect("the library loads");
        assert_eq!(library.functions[0].script.allows_oom, expected);
    }
}
