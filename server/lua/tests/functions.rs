//! Tests loading and calling function libraries.

use velodrome_protocol::resp::{Encoder, Proto};
use velodrome_scripts::{Event, Machine, Script};

fn call(machine: &mut Machine, function: &Script) -> String {
    let mut reply = Vec::new();
    let mut out = Encoder::new(&mut reply, Proto::Resp2);
    let nothing = std::iter::empty;
    let mut run = machine.begin(function, nothing(), nothing()).expect("enough memory");
    let mut answer = None;
    while machine.go_on(&mut run, answer, &mut out) == Event::Calls {
        answer = Some(&b":5\r\n"[..]);
    }
    String::from_utf8_lossy(&reply).trim_end().replace("\r\n", " ")
}

#[test]
fn functions_run_with_the_script_globals() {
    let mut machine = Machine::new("7.4.0").expect("enough memory");
    let library = machine.load_library(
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
        library.functions.iter().map(|it| (&*it.script.name, it.script.only_reads)).collect();
    assert_eq!(names, [("adds", false), ("fails", true), ("late", false), ("later", false)]);
    let replies: Vec<_> =
        library.functions.iter().map(|function| call(&mut machine, &function.script)).collect();
    assert_eq!(replies[0], ":10");
    assert_eq!(replies[1], "-ERR user_function:5: x script: fails, on @user_function:5.");
    assert!(replies[2].contains("attempt to call field 'register_function' (a nil value)"));
    assert!(replies[3].contains("can only be called on FUNCTION LOAD command"));
    machine.forget();
    assert_eq!(
        call(&mut machine, &library.functions[0].script),
        ":10",
        "flushing scripts keeps functions"
    );
    machine.remove_library(&library);
    assert!(call(&mut machine, &library.functions[0].script).starts_with("-ERR"));
}

#[test]
fn a_loading_library_can_only_register_functions() {
    let mut machine = Machine::new("7.4.0").expect("enough memory");
    for (body, reason) in [
        ("", "ERR No functions registered"),
        ("redis.call('get', 'a')", "global variable 'call'"),
        ("while true do end", "ERR FUNCTION LOAD timeout"),
        ("redis.register_function('f', function() end) error()", "global variable 'error'"),
    ] {
        let text = format!("#!lua name=lib\n{body}");
        let refusal = machine.load_library(text.as_bytes()).expect_err(body);
        assert!(refusal.contains(reason), "{body}: {refusal}");
    }
}
