//! One shard and its clients, for tests of commands.
//!
//! Requests take the same path as in a node. Time stands still unless a test advances it. Requests
//! are inline commands. Replies are compared in wire format, with CRLF replaced by spaces.

use std::sync::Arc;

use velodrome_config::Config;
use velodrome_engine::{Config as EngineConfig, Engine, KeyHasher};
use velodrome_ids::ShardId;
use velodrome_net::ConnId;
use velodrome_protocol::command::Spec;
use velodrome_protocol::resp::{ArgBuf, Parsed, RequestLimits, RequestParser};
use velodrome_ring::NodeId;

use super::wire::SimulatedWire;
use crate::mail::batch::Scope;
use crate::mail::endpoint::Endpoint;
use crate::mail::mailbox::Mailboxes;
use crate::mail::routes::Routes;
use crate::session::{Profile, Session};
use crate::shard::Shard;
use crate::shard::consumers::Consumers;
use crate::shard::loans::Lending;
use crate::shard::node_state::NodeState;

/// The wall time at which every test starts.
const START_MS: u64 = 1_800_000_000_000;
const MEMORY_BYTES: u64 = 32 << 20;
/// More turns than any command needs.
const TURNS: usize = 8;

pub(crate) struct TestClient {
    pub(crate) shard: Shard,
    wire: SimulatedWire,
    /// The connection on which requests are sent.
    conn: ConnId,
    endpoint: Endpoint,
}

impl TestClient {
    /// One client with the id 7.
    pub(crate) fn new() -> Self {
        Self::with_ids(&[7])
    }

    /// `count` clients with ids from 1. Requests are sent by the first.
    pub(crate) fn with_clients(count: u64) -> Self {
        Self::with_ids(&(1..=count).collect::<Vec<_>>())
    }

    fn with_ids(ids: &[u64]) -> Self {
        let hasher = KeyHasher::new([1, 2]);
        let engine = EngineConfig::for_memory(MEMORY_BYTES, hasher, velodrome_ring::key_slot);
        let engine = Engine::new(engine, Consumers::default()).expect("the limits are valid");
        let mut node_state = NodeState::new(1, START_MS - 5_000);
        node_state.node_id = "0123456789abcdef0123456789abcdef01234567".into();
        node_state.node = NodeId(0x0123_4567_89ab_cdef);
        node_state.resp_port = 6379;
        node_state.memory_bytes_max = MEMORY_BYTES.into();
        node_state.machine_memory_bytes = 1 << 30;
        let routes = Arc::new(Routes::standalone(1));
        let node_state = Arc::new(node_state);
        let mailboxes = Arc::new(Mailboxes::new(1));
        let mut shard = Shard::new(
            ShardId::FIRST,
            engine,
            Config::default(),
            node_state,
            routes,
            (mailboxes.clone(), Arc::new(Lending::new(1))),
        );
        shard.env.ctx.now_ms = START_MS - 1_000;
        let mut wire = SimulatedWire::new(1);
        for id in ids {
            let conn = ConnId::new(0, *id as u32);
            wire.open(conn);
            shard.worker.open(&shard.env, conn, client_info(*id), Scope::Cluster);
            shard.worker.session(conn).expect("the session was just opened").set_id(*id);
        }
        shard.env.ctx.now_ms = START_MS;
        Self {
            shard,
            wire,
            endpoint: Endpoint::new(ShardId::FIRST, mailboxes),
            conn: ConnId::new(0, ids[0] as u32),
        }
    }

    /// The session of the client that sends the requests.
    pub(crate) fn session(&mut self) -> &mut Session {
        self.shard.worker.session(self.conn).expect("the client is connected")
    }

    /// Sends the requests in order and compares the replies. `@ n` advances the time by n
    /// milliseconds.
    pub(crate) fn check(&mut self, exchanges: &[(&str, &str)]) {
        for (request, expected) in exchanges {
            if let Some(ms) = request.strip_prefix("@ ") {
                self.shard.env.ctx.now_ms += ms.parse::<u64>().expect("milliseconds");
                continue;
            }
            let truncated = request.get(..request.len().min(200)).unwrap_or(request);
            assert_eq!(self.send(request), *expected, "{truncated}");
        }
    }

    /// Returns the reply to a request; empty if there is none.
    pub(crate) fn send(&mut self, request: &str) -> String {
        let reply = self.send_raw(request);
        reply.strip_suffix("\r\n").unwrap_or(&reply).replace("\r\n", " ")
    }

    /// Returns output that arrives without a further request.
    pub(crate) fn poll(&mut self) -> String {
        let Self { shard, wire, conn, endpoint } = self;
        for _ in 0..TURNS {
            shard.env.budget.begin_slice(0);
            shard.settle(wire);
            shard.post(endpoint, |_| {});
            shard.draw_horizon(endpoint);
            shard.deliver_waiting(wire);
        }
        String::from_utf8(wire.take(*conn, usize::MAX)).expect("replies are UTF-8")
    }

    /// Like `send`, but returns the reply in wire format.
    pub(crate) fn send_raw(&mut self, request: &str) -> String {
        let Self { shard, wire, conn, .. } = self;
        let mut arg_buf = ArgBuf::new();
        let line = format!("{request}\n");
        let limits = RequestLimits::default();
        let parsed = RequestParser::new().next(line.as_bytes(), &mut arg_buf, &limits);
        assert!(matches!(parsed, Parsed::Command { .. }), "{request}: {parsed:?}");
        let args = arg_buf.args(line.as_bytes());
        shard.begin_turn(shard.env.ctx.now_ms, 0, wire);
        let mut session = shard.worker.take_session(*conn).expect("the client is connected");
        let spec = Spec::lookup_valid(args);
        session.set_last_command(spec);
        let ran = shard.run(&mut session, spec, args, None, wire);
        shard.worker.put_session(session);
        assert!(ran, "{request}: the command did not run immediately");
        self.poll()
    }
}

fn client_info(id: u64) -> Profile {
    Profile {
        peer: format!("10.0.0.{id}:{}", id * 100),
        local: "127.0.0.1:6379".into(),
        ..Profile::default()
    }
}
