//! Runs scripts as a node does, against a few stub commands with fixed replies.

#![allow(dead_code, reason = "each test binary uses a subset")]

use velodrome_protocol::resp::{Args, Encoder, Proto};
use velodrome_scripts::{Event, Machine};

pub(crate) const ENDLESS: &str = "time slices exhausted";
const SLICES_MAX: usize = 20_000;

pub(crate) fn machine() -> Machine {
    Machine::new("7.4.0").expect("enough memory")
}

/// Runs a script on a new VM. Returns its reply with each CRLF replaced by a space.
pub(crate) fn run(text: &str) -> String {
    run_with(&mut machine(), text, &[])
}

pub(crate) fn run_with(machine: &mut Machine, text: &str, args: &[&[u8]]) -> String {
    run_within(machine, text, args, SLICES_MAX, |_| {})
}

/// Runs a script and kills it after `slices` time slices. `while_suspended` runs at every
/// suspension.
pub(crate) fn run_within(
    machine: &mut Machine,
    text: &str,
    args: &[&[u8]],
    mut slices: usize,
    mut meanwhile: impl FnMut(&mut Machine),
) -> String {
    let mut reply = Vec::new();
    let mut out = Encoder::new(&mut reply, Proto::Resp2);
    let begun = machine
        .load(text.as_bytes())
        .and_then(|script| machine.begin(&script, std::iter::empty(), args.iter().copied()));
    let mut run = match begun {
        Ok(run) => run,
        Err(refusal) => return refusal,
    };
    let mut answer = None;
    loop {
        match machine.go_on(&mut run, answer.as_deref(), &mut out) {
            Event::Calls => answer = Some(answer_to(run.args())),
            Event::Asks => {
                let may = run.args().get(0) == b"one";
                answer = Some(if may { b"#t\r\n" } else { b"#f\r\n" }.to_vec());
            }
            Event::Rests if slices == 1 => return ENDLESS.to_owned(),
            Event::Rests => (answer, slices) = (None, slices - 1),
            Event::Ends => break,
        }
        meanwhile(machine);
    }
    String::from_utf8_lossy(&reply).trim_end().replace("\r\n", " ")
}

fn answer_to(args: Args<'_>) -> Vec<u8> {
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
