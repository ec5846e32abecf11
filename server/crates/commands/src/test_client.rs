//! A test client that runs commands on one engine.
//!
//! The clock stands still unless a test advances it. Requests are inline commands. Replies are
//! compared in RESP, with spaces in place of CRLF.

use velodrome_engine::{Config, Effect, Effects, Engine, KeyHasher};
use velodrome_protocol::command::Command;
use velodrome_protocol::resp::{
    ArgBuf, Args, Encoder, Parsed, Proto, RequestLimits, RequestParser,
};

use crate::{CommandEffects, ExecContext, MemcachedStats, Memos};

/// The time at which every test starts.
pub(crate) const START_MS: u64 = 1_800_000_000_000;
const MEMORY_BYTES: u64 = 32 << 20;

#[derive(Debug, Default)]
pub(crate) struct IgnoreEffects {
    counts: MemcachedStats,
    memos: Memos,
}

impl Effects for IgnoreEffects {
    fn emit(&mut self, _: &Effect<'_>) {}
}

impl CommandEffects for IgnoreEffects {
    fn counts(&mut self) -> &mut MemcachedStats {
        &mut self.counts
    }

    fn memos(&self) -> Option<&Memos> {
        Some(&self.memos)
    }

    fn memos_mut(&mut self) -> Option<&mut Memos> {
        Some(&mut self.memos)
    }
}

pub(crate) struct TestClient {
    pub(crate) engine: Engine<IgnoreEffects>,
    pub(crate) ctx: ExecContext,
    pub(crate) db: u8,
    pub(crate) proto: Proto,
}

impl TestClient {
    pub(crate) fn new() -> Self {
        let config =
            Config::for_memory(MEMORY_BYTES, KeyHasher::new([1, 2]), velodrome_ring::key_slot);
        let engine = Engine::new(config, IgnoreEffects::default()).expect("the limits are valid");
        let ctx = ExecContext { now_ms: START_MS, databases: 16, ..ExecContext::default() };
        Self { engine, ctx, db: 0, proto: Proto::Resp2 }
    }

    /// Sends the requests in order and compares the replies. `@ n` advances the time by n
    /// milliseconds.
    #[track_caller]
    pub(crate) fn check(&mut self, exchanges: &[(&str, &str)]) {
        for (request, expected) in exchanges {
            if let Some(ms) = request.strip_prefix("@ ") {
                self.ctx.now_ms += ms.parse::<u64>().expect("milliseconds");
                continue;
            }
            let shown = request.get(..request.len().min(200)).unwrap_or(request);
            assert_eq!(self.send(request), *expected, "{shown}");
        }
    }

    /// Returns the reply to a request.
    pub(crate) fn send(&mut self, request: &str) -> String {
        let mut args = ArgBuf::new();
        let line = format!("{request}\n");
        // Some tests send long values, so the limit on inline requests is lifted.
        let limits = RequestLimits { inline_len_max: 1 << 26, ..RequestLimits::default() };
        let parsed = RequestParser::new().next(line.as_bytes(), &mut args, &limits);
        assert!(matches!(parsed, Parsed::Command { .. }), "{request}: {parsed:?}");
        let mut bytes = Vec::new();
        self.execute(args.args(line.as_bytes()), &mut bytes);
        let reply = String::from_utf8(bytes).expect("test replies are UTF-8");
        reply.strip_suffix("\r\n").unwrap_or(&reply).replace("\r\n", " ")
    }

    /// Runs a request and appends the reply in the client's protocol.
    pub(crate) fn execute(&mut self, request: Args<'_>, bytes: &mut Vec<u8>) {
        let Self { engine, ctx, db, proto } = self;
        let mut out = Encoder::new(bytes, *proto);
        let command = match Command::decode(request) {
            Ok(command) => command,
            Err(error) => return out.error(&error.to_string()),
        };
        let outcome = crate::run(engine, &command, None, *db, ctx, &mut out);
        if let Some(tail) = outcome.expect("a command on data") {
            let at = bytes.len() - usize::from(tail.trailing_len);
            bytes.splice(at..at, tail.value.iter().copied());
        }
    }
}

/// Runs the exchanges on a new engine.
#[track_caller]
pub(crate) fn check(exchanges: &[(&str, &str)]) {
    TestClient::new().check(exchanges);
}
