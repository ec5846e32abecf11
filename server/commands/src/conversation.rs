//! A test client that runs commands on one engine.
//!
//! The clock stands still unless a test advances it. Requests are inline commands. Replies are
//! compared in RESP, with spaces in place of CRLF.

use velodrome_engine::{Config, Effect, Effects, Engine, KeyHasher};
use velodrome_protocol::command::Command;
use velodrome_protocol::resp::{
    ArgBuf, Args, Encoder, Parsed, Proto, RequestLimits, RequestParser,
};

use crate::{Counts, Listener, Moment};

/// The time at which every test starts.
pub(crate) const START_MS: u64 = 1_800_000_000_000;
const MEMORY_BYTES: u64 = 32 << 20;

#[derive(Debug, Default)]
pub(crate) struct Deaf {
    counts: Counts,
    /// Simulates replicas that run the previous release.
    pub(crate) has_older: bool,
}

impl Effects for Deaf {
    fn emit(&mut self, _: &Effect<'_>) {}

    fn repeats_edits(&self) -> bool {
        !self.has_older
    }
}

impl Listener for Deaf {
    fn counts(&mut self) -> &mut Counts {
        &mut self.counts
    }
}

pub(crate) struct Conversation {
    pub(crate) engine: Engine<Deaf>,
    pub(crate) moment: Moment,
    pub(crate) db: u8,
    pub(crate) proto: Proto,
}

impl Conversation {
    pub(crate) fn new() -> Self {
        let config = Config::for_memory(MEMORY_BYTES, KeyHasher::new([1, 2]), velodrome_ring::slot);
        let engine = Engine::new(config, Deaf::default()).expect("the limits are valid");
        let moment = Moment { now_ms: START_MS, databases: 16, ..Moment::default() };
        Self { engine, moment, db: 0, proto: Proto::Resp2 }
    }

    /// Sends the requests in order and compares the replies. `@ n` advances the time by n
    /// milliseconds.
    #[track_caller]
    pub(crate) fn check(&mut self, exchanges: &[(&str, &str)]) {
        for (request, expected) in exchanges {
            if let Some(ms) = request.strip_prefix("@ ") {
                self.moment.now_ms += ms.parse::<u64>().expect("milliseconds");
                continue;
            }
            let shown = request.get(..request.len().min(200)).unwrap_or(request);
            assert_eq!(self.say(request), *expected, "{shown}");
        }
    }

    /// Returns the reply to a request.
    pub(crate) fn say(&mut self, request: &str) -> String {
        let mut words = ArgBuf::new();
        let line = format!("{request}\n");
        // Some tests send long values, so the limit on inline requests is lifted.
        let limits = RequestLimits { inline_len_max: 1 << 26, ..RequestLimits::default() };
        let parsed = RequestParser::new().next(line.as_bytes(), &mut words, &limits);
        assert!(matches!(parsed, Parsed::Command { .. }), "{request}: {parsed:?}");
        let mut bytes = Vec::new();
        self.answer(words.args(line.as_bytes()), &mut bytes);
        let reply = String::from_utf8(bytes).expect("test replies are UTF-8");
        reply.strip_suffix("\r\n").unwrap_or(&reply).replace("\r\n", " ")
    }

    /// Runs a request and appends the reply in the client's protocol.
    pub(crate) fn answer(&mut self, request: Args<'_>, bytes: &mut Vec<u8>) {
        let Self { engine, moment, db, proto } = self;
        let mut out = Encoder::new(bytes, *proto);
        let command = match Command::decode(request) {
            Ok(command) => command,
            Err(refused) => return out.error(&refused.to_string()),
        };
        let ran = crate::run(engine, &command, None, *db, moment, &mut out);
        if let Some(tail) = ran.expect("a command on data") {
            let at = bytes.len() - usize::from(tail.after);
            bytes.splice(at..at, tail.value.iter().copied());
        }
    }
}

/// Runs the exchanges on a new engine.
#[track_caller]
pub(crate) fn check(exchanges: &[(&str, &str)]) {
    Conversation::new().check(exchanges);
}
