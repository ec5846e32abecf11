//! Keeps the script caches of a cluster's nodes alike.
//!
//! The cache of a client's own node decides whether `EVALSHA` finds a script. So that a request can run
//! anywhere, its script's source precedes it once to each shard of another node. A new script also goes
//! to all other nodes, because the next connection to the same address may reach any of them.

use velodrome_ids::ShardId;
use velodrome_protocol::command::{Command, ScriptRef};

use crate::mail::batch::Message;
use crate::shard::env::Env;
use crate::shard::worker::Worker;

impl Worker {
    /// Sends the script of a request ahead of it, unless the shard at `to` has it.
    pub(crate) fn send_script_of(&self, env: &mut Env, to: ShardId, command: &Command<'_>) {
        if matches!(command, Command::Eval { script: ScriptRef::Text(_) | ScriptRef::Sha1(_), .. })
            && env.reaches(to)
            && let Some(source) = self.host().take_unsent_source(command, to)
        {
            env.send(to, Message::Script { source: source.to_vec() });
        }
    }

    /// Sends the scripts that this shard has added to its node's cache to all other nodes.
    #[inline]
    pub(crate) fn broadcast_new_scripts(&self, env: &mut Env) {
        while let Some(source) = self.host().take_new_source() {
            for to in env.routes.clone().peers().iter().map(|peer| peer.addresses.start) {
                if env.reaches(to) {
                    env.send(to, Message::Script { source: source.clone() });
                }
            }
        }
    }
}
