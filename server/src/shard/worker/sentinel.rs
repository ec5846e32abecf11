//! Moves Sentinel clients to a new master: by events if they subscribe to them, and otherwise by
//! closing their connections.

use std::sync::Arc;

use velodrome_protocol::command::Topic;

use crate::limits::LEAVING_IDLE_MS;
use crate::pubsub::Publication;
use crate::sentinel::addresses::Addresses;
use crate::sentinel::events::Event;
use crate::session::SentinelUse;
use crate::session::output::push;
use crate::session::wire::Wire;
use crate::shard::env::Env;
use crate::shard::worker::Worker;
use crate::shard::worker::slow_clients::enforce_push_limit;

impl Worker {
    /// Publishes the changes since the last call. Queries get a new topology at once, so this must
    /// follow each one, or `+switch-master` could skip the master that a client knows.
    pub(crate) fn announce_topology(&mut self, env: &Env, wire: &mut impl Wire) {
        let Some(topology) = env.node_state.cluster_topology() else { return };
        let before = self.announced_topology.replace(topology.clone());
        if let Some(before) = before.filter(|before| !Arc::ptr_eq(before, &topology)) {
            for event in Event::between(&before, &topology, env.node_state.node) {
                self.publish_sentinel_event(env, &event, wire);
            }
        }
    }

    /// Once a tick, announces unreachable nodes, and closes the connections that belong to a new master.
    pub(crate) fn follow_master(&mut self, env: &Env, wire: &mut impl Wire) {
        self.announce_topology(env, wire);
        let Some(topology) = &self.announced_topology else { return };
        let me = env.node_state.node;
        let is_demoted = topology.sole_primary().is_some_and(|it| it.node() != me);
        for session in self.sessions.by_conn.iter_mut().flatten() {
            let was_referred = session.profile().sentinel_use == SentinelUse::Referred;
            session.set_leaving(is_demoted && was_referred);
            session.leave_if_idle(env.ctx.now_ms, LEAVING_IDLE_MS, wire);
        }
    }

    fn publish_sentinel_event(&mut self, env: &Env, event: &Event<'_>, wire: &mut impl Wire) {
        let channel = event.channel().as_bytes();
        let tables = [&self.pubsub.subscriptions, &self.pubsub.on_sentinel_port];
        for (conn, pattern) in tables.iter().flat_map(|it| it.receivers(Topic::Channel, channel)) {
            let session = self.sessions.by_conn.get_mut(conn.index()).and_then(Option::as_mut);
            let Some(session) = session else { continue };
            let profile = session.profile();
            let name = profile.master_name.as_ref().unwrap_or(&env.config.sentinel_master);
            let message = event.message(name, &Addresses::of(&env.config, profile));
            let publication = Publication::new(Topic::Channel, channel, message.as_bytes());
            push(session, wire, |out| publication.write(pattern, out));
            enforce_push_limit(env, session, wire);
        }
    }
}
