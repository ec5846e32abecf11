//! memcached's server commands: `version`, `stats`, authentication and node discovery.

use std::fmt::Display;
use std::sync::atomic::Ordering;

use velodrome_commands::{CommandEffects as _, Event, MemcachedStats, ONLY_MEMCACHED};
use velodrome_process::usage::cpu_times_s;
use velodrome_protocol::command::MemcachedCommand;
use velodrome_protocol::memcached::ReplyFormat;
use velodrome_protocol::resp::Encoder;

use crate::admin::After;
use crate::admin::cluster::{ClientView, reported_cluster};
use crate::admin::hello::log_in;
use crate::session::Session;
use crate::shard::Shard;
use crate::shard::node_state::Sums;

/// The version reported to clients. Some enable features based on it.
const MEMCACHED_VERSION: &str = "1.6.45";

/// Runs a memcached command that does not involve other shards.
pub(crate) fn run_on_connection(
    shard: &mut Shard,
    session: &mut Session,
    command: &MemcachedCommand<'_>,
    out: &mut Encoder<'_>,
) -> After {
    let Some(form) = out.memcached() else {
        out.error(ONLY_MEMCACHED);
        return After::Nothing;
    };
    let bytes = out.bytes();
    match command {
        MemcachedCommand::Version => {
            form.encode_ok(&format!("VERSION {MEMCACHED_VERSION}"), MEMCACHED_VERSION, bytes);
        }
        MemcachedCommand::FixedReply(line) => form.encode_ok(line, "", bytes),
        MemcachedCommand::Nodes => nodes(shard, &ClientView::of(shard, session), bytes),
        MemcachedCommand::Mechanisms => form.encode_ok("PLAIN", "PLAIN", bytes),
        MemcachedCommand::Auth { user, password } => {
            shard.store.consumers_mut().counts().add(Event::Auth);
            match log_in(shard, session, user, password, "mcauth") {
                Ok(()) => {
                    session.end_memcached_login();
                    form.encode_ok("STORED", "Authenticated", bytes);
                }
                Err(text) => {
                    shard.store.consumers_mut().counts().add(Event::AuthError);
                    out.error(text);
                }
            }
        }
        MemcachedCommand::Quit => {
            if form != ReplyFormat::Text {
                form.encode_ok("", "", bytes);
            }
            return After::Close;
        }
        MemcachedCommand::Key(_)
        | MemcachedCommand::Flush { .. }
        | MemcachedCommand::Stats { .. } => unreachable!("{command:?} is not the connection's"),
    }
    After::Nothing
}

/// ElastiCache auto-discovery: a version that increases with each change, and `host|address|port`
/// of every node.
fn nodes(shard: &Shard, view: &ClientView<'_>, out: &mut Vec<u8>) {
    let cluster = reported_cluster(shard);
    let nodes = cluster.nodes.iter();
    let nodes = nodes.filter(|(_, node)| !node.is_down && node.info.memcached_port > 0);
    let nodes = nodes.map(|(id, node)| {
        let host = view.host(*id, &node.info);
        format!("{host}|{host}|{}", node.info.memcached_port)
    });
    let text = format!("{}\n{}\n", cluster.revision, nodes.collect::<Vec<_>>().join(" "));
    let reply = format!("CONFIG cluster 0 {}\r\n{text}\r\nEND\r\n", text.len());
    out.extend_from_slice(reply.as_bytes());
}

/// Replies to `stats`. `session` is the client's, which the worker does not list meanwhile.
pub(super) fn stats(
    shard: &Shard,
    session: Option<&Session>,
    form: ReplyFormat,
    group: &[u8],
    out: &mut Vec<u8>,
) {
    let sum = shard.env.node_state.sums();
    let mut counts = MemcachedStats::default();
    shard.env.node_state.memcached_counts.iter().for_each(|it| counts.merge(&it.lock()));
    let mut stat = |name: &str, value: &dyn Display| {
        form.stat(Some((name, &value.to_string())), out);
    };
    match group {
        b"" => general(shard, &sum, &counts, &mut stat),
        b"settings" => settings(shard, &mut stat),
        b"items" if sum.items() > 0 => {
            // All items are of one class.
            stat("items:1:number", &sum.items());
            stat("items:1:age", &0);
            stat("items:1:evicted", &sum.evicted());
            stat("items:1:evicted_time", &0);
            stat("items:1:outofmemory", &0);
            stat("items:1:reclaimed", &sum.expired());
        }
        b"slabs" => {
            let segments = sum.segments().max(1);
            let segment_bytes = (sum.live_bytes() + sum.dead_bytes()) / segments;
            stat("1:chunk_size", &(sum.live_bytes() / sum.items().max(1)));
            stat("1:chunks_per_page", &(sum.items() / segments));
            stat("1:total_pages", &sum.segments());
            stat("1:total_chunks", &sum.items());
            stat("1:used_chunks", &sum.items());
            stat("1:free_chunks", &0);
            stat("1:free_chunks_end", &0);
            stat("1:mem_requested", &sum.live_bytes());
            let of_keys =
                |name: &str| name.ends_with("_hits") || matches!(name, "cmd_set" | "cas_badval");
            for (name, count) in counts.iter().filter(|(name, _)| of_keys(name)) {
                stat(&format!("1:{name}"), &count);
            }
            stat("active_slabs", &1);
            stat("total_malloced", &(sum.segments() * segment_bytes));
        }
        b"conns" => {
            for session in shard.worker.sessions().chain(session) {
                let id = session.id();
                let profile = session.profile();
                let idle_ms = shard.env.ctx.now_ms.saturating_sub(session.inbound().active_ms);
                stat(&format!("{id}:addr"), &format_args!("tcp:{}", profile.peer));
                stat(&format!("{id}:listen_addr"), &format_args!("tcp:{}", profile.local));
                stat(&format!("{id}:secs_since_last_cmd"), &(idle_ms / 1000));
            }
        }
        b"sizes" => stat("sizes_status", &"disabled"),
        _ => {}
    }
    form.stat(None, out);
}

type Stat<'a> = dyn FnMut(&str, &dyn Display) + 'a;

fn general(shard: &Shard, sum: &Sums<'_>, counts: &MemcachedStats, stat: &mut Stat<'_>) {
    let node_state = &shard.env.node_state;
    let now_ms = shard.env.ctx.now_ms;
    let [user_s, system_s] = cpu_times_s();
    stat("pid", &std::process::id());
    stat("uptime", &(now_ms.saturating_sub(node_state.started_ms) / 1000));
    stat("time", &(shard.env.ctx.wall_ms() / 1000));
    stat("version", &MEMCACHED_VERSION);
    stat("pointer_size", &usize::BITS);
    stat("rusage_user", &format_args!("{user_s:.6}"));
    stat("rusage_system", &format_args!("{system_s:.6}"));
    stat("max_connections", &shard.env.config.maxclients);
    stat("curr_connections", &sum.sessions());
    stat("total_connections", &sum.accepted());
    stat("rejected_connections", &sum.rejected());
    stat("get_flushed", &0);
    stat("connection_structures", &sum.sessions());
    stat("cmd_get", &(counts.of(Event::GetHit) + counts.of(Event::GetMiss)));
    stat("cmd_touch", &(counts.of(Event::TouchHit) + counts.of(Event::TouchMiss)));
    counts.iter().for_each(|(name, count)| stat(name, &count));
    stat("bytes_read", &sum.input_bytes());
    stat("bytes_written", &sum.output_bytes());
    stat("limit_maxbytes", &node_state.memory_bytes_max.load(Ordering::Relaxed));
    stat("accepting_conns", &1);
    stat("listen_disabled_num", &0);
    stat("threads", &node_state.shard_count());
    stat("hash_bytes", &sum.index_bytes());
    stat("bytes", &sum.accounted_bytes());
    stat("curr_items", &sum.items());
    stat("total_items", &counts.of(Event::Set));
    stat("evictions", &sum.evicted());
    stat("reclaimed", &sum.expired());
}

fn settings(shard: &Shard, stat: &mut Stat<'_>) {
    let config = &shard.env.config;
    let bind: Vec<String> = config.bind.iter().map(ToString::to_string).collect();
    stat("maxbytes", &shard.env.node_state.memory_bytes_max.load(Ordering::Relaxed));
    stat("maxconns", &config.maxclients);
    stat("tcpport", &config.memcached_port);
    stat("udpport", &0);
    stat("inter", &bind.join(","));
    stat("evictions", &if config.eviction.can_reject_writes() { "off" } else { "on" });
    stat("num_threads", &shard.env.node_state.shard_count());
    stat("cas_enabled", &"yes");
    let needs_login = shard.worker.access().users.anonymous_user().is_none();
    stat("auth_enabled_sasl", &if needs_login { "yes" } else { "no" });
    stat("item_size_max", &config.value_len_max);
    stat("flush_enabled", &"yes");
}
