//! Runs scripts as a node does, against a few stub commands with fixed replies.

#![allow(dead_code, reason = "each test binary uses a subset")]

use velodrome_protocol::resp::{Args, Encoder, Proto};
use velodrome_scripts::{Event, LuaVm};

pub(crate) const ENDLESS: &str = "time slices exhausted";
const SLICES_MAX: usize = 20_000;

pub(crate) fn vm() -> LuaVm {
    LuaVm::new("7.4.0").expect("enough memory")
}

/// Runs a script on a new VM. Returns its reply with each CRLF replaced by a space.
pub(crate) fn run(text: &str) -> String {
    run_with(&mut vm(), text, &[])
}

pub(crate) fn run_with(vm: &mut LuaVm, text: &str, args: &[&[u8]]) -> String {
    run_within(vm, text, args, SLICES_MAX, |_| {})
}

/// Runs a script and kills it after `slices` time slices. `while_suspended` runs at every
/// suspension.
pub(crate) fn run_within(
    vm: &mut LuaVm,
    text: &str,
    args: &[&[u8]],
    mut slices: usize,
    mut while_suspended: impl FnMut(&mut LuaVm),
) -> String {
    let mut reply = Vec::new();
    let mut out = Encoder::new(&mut reply, Proto::Resp2);
    let started = vm
        .load(text.as_bytes())
        .and_then(|script| vm.start(&script, std::iter::empty(), args.iter().copied()));
    let mut run = match started {
        Ok(run) => run,
        Err(error) => return error,
    };
    let mut reply_bytes = None;
    loop {
        match run.resume(reply_bytes.as_deref(), &mut out) {
            Event::Call => reply_bytes = Some(reply_to(run.args())),
            Event::AclCheck => {
                let is_allowed = run.args().get(0) == b"one";
                reply_bytes = Some(if is_allowed { b"#t\r\n" } else { b"#f\r\n" }.to_vec());
            }
            Event::Yield if slices == 1 => return ENDLESS.to_owned(),
            Event::Yield => (reply_bytes, slices) = (None, slices - 1),
            Event::Finished => break,
        }
        while_suspended(vm);
    }
    String::from_utf8_lossy(&reply).trim_end().replace("\r\n", " ")
}

fn reply_to(args: Args<'_>) -> Vec<u8> {
    let words: Vec<String> =
        args.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
    match &words[0][..] {
        "one" => b":1\r\n".to_vec(),
        "none" => b"$-1\r\n".to_vec(),
        "ok" => b"+OK\r\n".to_vec(),
        "list" => b"*3\r\n:1\r\n$-1\r\n$1\r\na\r\n".to_vec(),
        "map" => b"%1\r\n$1\r\na\r\n,1.5\r\n".to_vec(),
        "fail" => b"-WRONGTYPE no\r\n".to_vec(),
        _ => {
            let text = words.join(" ");
            format!("${}\r\n{text}\r\n", text.len()).into_bytes()
        }
    }
}
