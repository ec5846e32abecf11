//! MONITOR: streams every command to the monitoring clients.
//!
//! While the node has a monitor, each shard records the commands of its own clients and sends them
//! once per turn to the shards with monitors. A monitor on a cluster's ordinary port counts as one of
//! every node, which its shard renews with each tick. The amount recorded, in transit or unread is
//! bounded; a monitor that misses commands receives their number.

use std::fmt::Write as _;

use velodrome_acl::audit::first_secret_arg;
use velodrome_ids::ShardId;
use velodrome_protocol::command::{Command, Spec, flags};
use velodrome_protocol::resp::Args;

use crate::cluster::links::Link;
use crate::limits::{MONITOR_ARG_BYTES_MAX, MONITOR_BYTES_MAX};
use crate::mail::batch::{Message, Scope};
use crate::mail::records::Record;
use crate::session::Session;
use crate::session::output::push;
use crate::session::wire::Wire;
use crate::shard::env::Env;
use crate::shard::worker::Worker;
use crate::shard::worker::slow_clients::unread_bytes;
use crate::transaction::side_effects::Monitored;

/// Commands recorded for monitors and not sent yet.
#[derive(Debug, Default)]
pub(crate) struct MonitorBuffer {
    lines: String,
    /// Commands that did not fit.
    dropped: usize,
    /// Commands that some other node's link had no room for.
    dropped_for_nodes: usize,
}

impl MonitorBuffer {
    pub(crate) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    fn show(&mut self, env: &Env, peer: &str, db: u8, spec: &Spec, args: Args<'_>) {
        if spec.flags.contains(flags::ADMIN) {
            return;
        }
        let Self { lines, dropped, .. } = self;
        let start = lines.len();
        begin_line(lines, env.ctx.wall_ms(), db, peer);
        let secret = first_secret_arg(spec, args);
        for (at, arg) in args.iter().enumerate() {
            // A request may have a million arguments.
            if lines.len() > MONITOR_BYTES_MAX {
                lines.truncate(start);
                *dropped += 1;
                return;
            }
            let hidden = secret.is_some_and(|from| at >= from);
            quote(lines, if hidden { b"(redacted)" } else { arg });
        }
        lines.push_str("\r\n");
    }

    /// Formats the commands of a transaction, of which `dropped` did not fit. If it is an EXEC,
    /// `exec` is its spelling and the database in which it began.
    pub(crate) fn record_of(
        env: &Env,
        commands: &[Monitored],
        dropped: usize,
        peer: &str,
        exec: Option<([u8; 4], u8)>,
    ) -> Record {
        let mut buffer = Self { dropped, ..Self::default() };
        let mut selected = None;
        for Monitored { spec, args, db, is_from_script } in commands {
            let mut db = *db;
            if let Ok(Command::Select { db: next }) = spec.decode(args.all()) {
                db = env.ctx.database(next).unwrap_or(db);
            }
            selected = if *is_from_script { selected } else { Some(db) };
            buffer.show(env, if *is_from_script { "lua" } else { peer }, db, spec, args.all());
        }
        if let Some((name, db)) = exec {
            begin_line(&mut buffer.lines, env.ctx.wall_ms(), selected.unwrap_or(db), peer);
            buffer.lines.extend([" \"", &*String::from_utf8_lossy(&name), "\"\r\n"]);
        }
        Record::Monitored { lines: buffer.lines, dropped: buffer.dropped }
    }

    /// Adds the lines of a [`Record::Monitored`].
    pub(crate) fn append(&mut self, lines: &str, dropped: usize) {
        self.dropped = self.dropped.saturating_add(dropped);
        match self.lines.len() > MONITOR_BYTES_MAX {
            true => self.dropped += lines.matches('\n').count(),
            false => self.lines.push_str(lines),
        }
    }
}

impl Worker {
    pub(crate) fn start_monitoring(&mut self, env: &mut Env, session: &mut Session) {
        session.profile_mut().is_monitor = true;
        env.thresholds.is_monitored = true;
        env.node_state.add_monitor(env.id);
    }

    /// Asks the other nodes for their commands, and returns the shards that were asked.
    pub(crate) fn monitor_nodes(env: &mut Env) -> Vec<ShardId> {
        let firsts = env.routes.members().iter().map(|peer| peer.addresses.start);
        let shards: Vec<ShardId> = firsts.filter(|shard| env.has_link(*shard)).collect();
        shards.iter().for_each(|shard| env.send(*shard, Message::Monitoring));
        shards
    }

    /// Once a tick: renews that, and forgets the monitors of other nodes that have not.
    pub(crate) fn review_monitors(&self, env: &mut Env) {
        if env.thresholds.is_monitored {
            env.node_state.remote_monitors(env.ctx.now_ms);
            let mut monitors = self.sessions().filter(|it| it.profile().is_monitor);
            if monitors.any(|it| it.options().scope == Scope::Cluster) {
                Self::monitor_nodes(env);
            }
        }
    }

    /// Ends MONITOR, if the client runs it.
    pub(crate) fn end_monitoring(&mut self, env: &Env, session: &mut Session) {
        if std::mem::take(&mut session.profile_mut().is_monitor) {
            env.node_state.remove_monitor(env.id);
        }
    }

    /// Records a command that has run, unless it is an admin command.
    pub(crate) fn show(&mut self, env: &Env, session: &Session, spec: &Spec, args: Args<'_>) {
        self.sessions.monitor_buffer.show(env, &session.profile().peer, session.db(), spec, args);
    }

    /// Sends the recorded commands once no shard with monitors has too many in transit.
    pub(crate) fn send_to_monitors(&mut self, env: &mut Env, wire: &mut impl Wire) {
        if self.sessions.monitor_buffer.is_empty() {
            return;
        }
        let to: Vec<ShardId> = env.node_state.monitors.nonzero().collect();
        if to.iter().any(|shard| env.node_state.monitor_bytes.of(*shard) > MONITOR_BYTES_MAX) {
            return;
        }
        let buffer = &mut self.sessions.monitor_buffer;
        let mut lines = std::mem::take(&mut buffer.lines);
        append_dropped_notice(&mut lines, &mut buffer.dropped, env.ctx.wall_ms());
        for address in env.node_state.remote_monitors(env.ctx.now_ms) {
            // Monitors must not delay the requests on a link.
            let has_room = |link: &Link| wire.unsent_bytes(link.conn) <= MONITOR_BYTES_MAX;
            if env.routes.peer(address).is_some_and(|it| env.links.to(it.member).any(has_room)) {
                let mut text = String::new();
                append_dropped_notice(&mut text, &mut buffer.dropped_for_nodes, env.ctx.wall_ms());
                env.send(address, Message::Monitor(text + &lines));
            } else {
                buffer.dropped_for_nodes += lines.matches('\n').count();
            }
        }
        for shard in to {
            if shard == env.id {
                self.write_to_monitors(env, shard, &lines, wire);
            } else {
                env.node_state.monitor_bytes.add(shard, lines.len());
                env.send(shard, Message::Monitor(lines.clone()));
            }
        }
    }

    /// Receives commands that ran on another shard.
    pub(crate) fn receive_monitor_lines(
        &mut self,
        env: &Env,
        from: ShardId,
        lines: &str,
        wire: &mut impl Wire,
    ) {
        if env.routes.is_local(from) {
            env.node_state.monitor_bytes.sub(env.id, lines.len());
        }
        self.write_to_monitors(env, from, lines, wire);
    }

    /// Writes the lines of shard `from` to the monitors that see it, and have read most of the earlier ones.
    fn write_to_monitors(&mut self, env: &Env, from: ShardId, lines: &str, wire: &mut impl Wire) {
        let sees_shard =
            |it: &Session| env.routes.is_local(from) || it.options().scope == Scope::Cluster;
        for session in self.sessions_mut().filter(|it| it.profile().is_monitor && sees_shard(it)) {
            if unread_bytes(session, wire) > MONITOR_BYTES_MAX {
                session.profile_mut().monitor_dropped += lines.matches('\n').count();
                continue;
            }
            let mut notice = String::new();
            let dropped = &mut session.profile_mut().monitor_dropped;
            append_dropped_notice(&mut notice, dropped, env.ctx.wall_ms());
            push(session, wire, |out| {
                out.encoded(notice.as_bytes());
                out.encoded(lines.as_bytes());
            });
        }
    }
}

/// Writes the start of a MONITOR line: `+1700000000.123000 [0 127.0.0.1:50000]`.
fn begin_line(lines: &mut String, wall_ms: u64, db: u8, client: &str) {
    let s = wall_ms / 1000;
    let ms = wall_ms % 1000;
    // Writing to a string cannot fail.
    let _ = write!(lines, "+{s}.{ms:03}000 [{db} {client}]");
}

/// Appends a MONITOR line with the number of dropped commands, if there are any.
fn append_dropped_notice(lines: &mut String, dropped: &mut usize, wall_ms: u64) {
    if *dropped > 0 {
        begin_line(lines, wall_ms, 0, "0.0.0.0:0");
        let _ = write!(lines, " \"({dropped} commands are not shown)\"\r\n");
        *dropped = 0;
    }
}

/// Appends an argument in quotes, with escapes.
fn quote(line: &mut String, arg: &[u8]) {
    let shown = &arg[..arg.len().min(MONITOR_ARG_BYTES_MAX)];
    line.push_str(" \"");
    for byte in shown {
        match byte {
            b'\\' | b'"' => line.extend(['\\', char::from(*byte)]),
            b'\n' => line.push_str("\\n"),
            b'\r' => line.push_str("\\r"),
            b'\t' => line.push_str("\\t"),
            7 => line.push_str("\\a"),
            8 => line.push_str("\\b"),
            b' '..=b'~' => line.push(char::from(*byte)),
            _ => {
                let _ = write!(line, "\\x{byte:02x}");
            }
        }
    }
    if shown.len() < arg.len() {
        let _ = write!(line, "... ({} more bytes)", arg.len() - shown.len());
    }
    line.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_quoted_as_redis_quotes_them() {
        let mut line = String::new();
        quote(&mut line, b"\x00\x01\"\\\n\r\t\x07\x08\xff e");
        assert_eq!(line, r#" "\x00\x01\"\\\n\r\t\a\b\xff e""#);
        line.clear();
        quote(&mut line, &[b'x'; MONITOR_ARG_BYTES_MAX + 5]);
        assert!(line.ends_with("xx... (5 more bytes)\""));
    }
}
