//! memcached requests: for any input, the outcome does not depend on fragmentation, decoding never
//! panics, and a new parser can resume after each request.
//!
//! The first input bytes set the fragment lengths. Run with `cargo +nightly fuzz run memcached`.

#![no_main]

use libfuzzer_sys::fuzz_target;
use velodrome_protocol::command::{Command, MemcachedCommand};
use velodrome_protocol::memcached::{Failure, ItemInfo, RequestParser};
use velodrome_protocol::resp::{ArgBuf, Parsed, RequestLimits};

/// The number of leading input bytes that set the fragment lengths.
const CUTS: usize = 4;

fuzz_target!(|input: &[u8]| {
    if input.len() < CUTS {
        return;
    }
    let (cuts, stream) = input.split_at(CUTS);
    let small = RequestLimits { arg_len_max: 16, ..RequestLimits::default() };
    for limits in [small, RequestLimits::unauthenticated()] {
        let whole = feed(stream, &limits, &[]);
        assert_eq!(feed(stream, &limits, cuts), whole);
    }
});

/// The observable result of a stream: the requests with their replies, and the final error.
type Outcomes = (Vec<(Vec<Vec<u8>>, Vec<u8>)>, Option<String>);

fn feed(stream: &[u8], limits: &RequestLimits, cuts: &[u8]) -> Outcomes {
    let (mut parser, mut args) = (RequestParser::default(), ArgBuf::new());
    let (mut requests, mut at, mut arrived) = (Vec::new(), 0, 0);
    let mut cuts = cuts.iter().cycle();
    loop {
        let bytes = &stream[at..arrived];
        args.clear();
        match parser.next(bytes, &mut args, limits) {
            Parsed::Command { consumed } => {
                let request = args.args(bytes);
                let words = request.iter().map(<[u8]>::to_vec).collect();
                requests.push((words, replies(&Command::decode(request).ok())));
                at += consumed;
                parser = parser.framing().into();
            }
            Parsed::Empty { consumed } => at += consumed,
            Parsed::Incomplete { .. } if arrived == stream.len() => return (requests, None),
            Parsed::Incomplete { .. } => {
                let len = cuts.next().map_or(stream.len(), |cut| usize::from(*cut).max(1));
                arrived = stream.len().min(arrived + len);
            }
            Parsed::Invalid(error) => return (requests, Some(error.to_string())),
        }
        assert!(at <= arrived);
    }
}

/// Encodes a hit and a miss for a single-key request.
fn replies(command: &Option<Command<'_>>) -> Vec<u8> {
    let mut out = Vec::new();
    if let Some(Command::Memcached(MemcachedCommand::Key(request))) = command {
        let item = ItemInfo { value_len: 5, ..ItemInfo::default() };
        request.encode_success(&item, &mut out, |out| out.extend_from_slice(b"value"));
        request.encode_failure(Failure::Missing, &mut out);
    }
    out
}
