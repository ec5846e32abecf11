//! A shard's part in the drain: it lets some clients move, and closes the others between commands.

use crate::limits::{DRAIN_IDLE_MS, LEAVING_IDLE_MS};
use crate::session::Session;
use crate::session::wire::Wire;
use crate::shard::drain::Stage;
use crate::shard::env::Env;
use crate::shard::worker::Worker;
use crate::shard::worker::moving::offer_notice;

impl Worker {
    /// Called at every tick.
    pub(crate) fn drain(&mut self, env: &Env, wire: &mut impl Wire) {
        let Some((stage, since_ms)) = env.node_state.drain.stage() else { return };
        let now_ms = env.ctx.now_ms;
        let topology = env.node_state.cluster_topology();
        if stage == Stage::Closing {
            self.dismiss_all(|it| it.is_blocking() && !it.profile().is_http, wire);
        }
        let mut is_settled = true;
        for session in self.sessions_mut().filter(|it| !it.profile().is_http) {
            let quiet_ms = match stage {
                Stage::Notifying => {
                    if let Some(topology) = &topology {
                        offer_notice(env, topology, session, since_ms, wire);
                    }
                    if !session.is_moving() {
                        continue;
                    }
                    LEAVING_IDLE_MS
                }
                Stage::Closing => {
                    session.set_leaving(true);
                    session.leave_if_idle(now_ms, DRAIN_IDLE_MS, wire);
                    if session.is_closing() || session.is_listening() {
                        continue;
                    }
                    DRAIN_IDLE_MS
                }
            };
            is_settled &= session.idle_ms(now_ms) >= quiet_ms && now_ms >= since_ms + quiet_ms;
        }
        env.node_state.drain.report(env.id, stage, is_settled);
    }

    /// Stops running commands, because the node stops.
    pub(crate) fn stop(&mut self, wire: &mut impl Wire) {
        self.dismiss_all(|_| true, wire);
    }

    fn dismiss_all(&mut self, matches: impl Fn(&Session) -> bool, wire: &mut impl Wire) {
        for conn in self.conns(matches) {
            if let Some(mut session) = self.take_session(conn) {
                self.dismiss(&mut session, wire);
                self.put_session(session);
            }
        }
    }
}
