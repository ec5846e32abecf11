//! Commands about the connection and the node.
//!
//! They never touch keys. Each writes exactly one reply, except for CLIENT REPLY OFF, CLIENT REPLY
//! SKIP and SHUTDOWN, which have none.

mod acl;
mod client;
mod cluster;
mod cluster_settings;
mod cluster_stats;
mod discovery;
mod export;
mod functions;
mod hello;
mod info;
mod latency;
mod memcached;
mod memory;
mod questions;
mod sections;
mod sentinel;
pub(crate) mod settings;

use std::sync::atomic::Ordering;

use serde::Serialize;
use velodrome_commands::{MemcachedStats, NO_DATABASE};
use velodrome_config::ClusterMode;
use velodrome_ids::ShardId;
use velodrome_metrics::slow_log::SlowLog;
use velodrome_monitoring::by_command::{CommandLatency, by_command};
use velodrome_monitoring::health::GaugesReply;
use velodrome_protocol::command::{
    AclCommand, ClientCommand, ClusterCommand, Command, ConfigCommand, FunctionCommand,
    LatencyCommand, MemcachedCommand, MemoryCommand, ScriptCommand, SentinelCommand, Shutdown,
    find, help, metadata,
};
use velodrome_protocol::resp::{Args, Encoder};

use crate::admin::sentinel::SentinelView;
use crate::mail::batch::Caller;
use crate::session::Session;
use crate::shard::Shard;
use crate::shard::env::Env;
use crate::shard::host::NO_SCRIPT;
use crate::transaction::job::is_question;

pub(crate) use cluster::{moved, operation_of};
pub(crate) use cluster_settings::{adopt_settings, configure_cluster};
pub(crate) use cluster_stats::cluster_stats;
pub(crate) use discovery::{observe_command, observe_info, observe_refusal};
pub(crate) use functions::change_of;
pub(crate) use questions::{answer, need_of};
pub(crate) use sentinel::failover_operation;
pub(crate) use settings::rewrite_config;

/// What happens to the connection after the reply is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum After {
    Nothing,
    /// The connection closes once the reply has been sent.
    Close,
    /// The connection no longer watches any key.
    Unwatch,
    Shutdown(Shutdown),
}

/// The reply to CLUSTER when cluster support is off.
const NO_CLUSTER: &str = "ERR This instance has cluster support disabled";

/// Runs a command on the client's own shard.
///
/// # Panics
/// If the command's route is neither `Route::Connection` nor that of a script.
pub(crate) fn run_on_connection(
    shard: &mut Shard,
    session: &mut Session,
    command: &Command<'_>,
    out: &mut Encoder<'_>,
) -> After {
    match command {
        Command::Ping { message } if session.in_subscriber_mode() => {
            out.array(2);
            out.bulk_str("pong");
            out.bulk(message.unwrap_or_default());
        }
        Command::Quit => {
            out.ok();
            return After::Close;
        }
        Command::ReplicaConfig { is_rdb_only } => {
            session.profile_mut().wants_rdb |= is_rdb_only;
            out.ok();
        }
        Command::Config(ConfigCommand::Get { patterns }) => {
            settings::get(shard, *patterns, out);
        }
        Command::Acl(command) => acl::acl(shard, session, command, out),
        Command::Reset => {
            shard.worker.end_monitoring(&shard.env, session);
            shard.worker.forget_subscriptions(&mut shard.env, session);
            shard.worker.end_tracking(&mut shard.env, session);
            session.reset();
            session.log_in(shard.worker.first_user(session.profile()));
            out.simple("RESET");
            return After::Unwatch;
        }
        // UNWATCH arrives here only from MULTI's queue, and EXEC has already ended the watch.
        Command::Unwatch => out.ok(),
        Command::Hello(hello) => hello::hello(shard, session, hello, out),
        Command::Auth { user, password } => hello::auth(shard, session, *user, password, out),
        Command::Select { db } => select(shard, session, *db, out),
        Command::Client(ClientCommand::Tracking(options)) => {
            shard.worker.track(&mut shard.env, session, options, out)
        }
        Command::Client(command) => client::run_on_connection(shard, session, command, out),
        Command::Subscribe { topic, names } => {
            shard.worker.subscribe(&shard.env, session, *topic, *names, out)
        }
        Command::Unsubscribe { topic, names } => {
            shard.worker.unsubscribe(&shard.env, session, *topic, *names, out)
        }
        Command::Function(command) => functions::function(shard, command, out),
        Command::Monitor if session.transaction().is_some() => {
            out.error("ERR MONITOR isn't allowed for DENY BLOCKING client");
        }
        // Redis does not reply to a client that is already monitoring.
        Command::Monitor if session.profile().is_monitor => {}
        Command::Monitor => {
            shard.worker.start_monitoring(&mut shard.env, session);
            out.ok();
        }
        Command::Shutdown(shutdown) if shutdown.abort => match shard.env.node_state.is_stopping() {
            true => out.error("ERR The shutdown is in progress, and cannot be aborted."),
            false => out.error("ERR No shutdown in progress."),
        },
        Command::Shutdown(Shutdown { save: Some(true), .. }) if !shard.env.log.has_files() => {
            out.error(no_snapshots_error(shard));
        }
        Command::Shutdown(shutdown) => return After::Shutdown(*shutdown),
        Command::ReadOnly | Command::ReadWrite | Command::Asking => {
            if shard.env.config.cluster_mode == ClusterMode::Off {
                out.error(NO_CLUSTER);
            } else {
                session.profile_mut().expects_cluster.get_or_insert(true);
                if *command != Command::Asking {
                    session.options_mut().reads_replicas = *command == Command::ReadOnly;
                }
                out.ok();
            }
        }
        Command::Cluster(command) => cluster::cluster(shard, session, command, out),
        Command::Role => SentinelView::of(&shard.env, session).role(out),
        Command::Sentinel(SentinelCommand::Help) => container_help(b"sentinel", out),
        Command::Sentinel(command) => sentinel::sentinel(&mut shard.env, session, *command, out),
        Command::Memcached(command) => {
            return memcached::run_on_connection(shard, session, command, out);
        }
        _ => run_on_node(shard, command, out),
    }
    After::Nothing
}

/// Runs a command about the node for a script. Returns false if scripts may not call it.
pub(crate) fn run_for_script(shard: &Shard, command: &Command<'_>, out: &mut Encoder<'_>) -> bool {
    match command {
        Command::Ping { .. }
        | Command::Echo { .. }
        | Command::Time
        | Command::LastSave
        | Command::Command(_)
        | Command::Help { .. } => run_on_node(shard, command, out),
        Command::Sentinel(SentinelCommand::Help) => container_help(b"sentinel", out),
        Command::Cluster(_) if shard.env.config.cluster_mode == ClusterMode::Off => {
            out.error(NO_CLUSTER)
        }
        Command::Cluster(ClusterCommand::Help) => container_help(b"cluster", out),
        Command::Cluster(ClusterCommand::KeySlot { key }) => {
            out.integer(velodrome_ring::key_slot(key).number().into())
        }
        _ => return false,
    }
    true
}

/// Runs commands whose reply does not depend on the connection.
fn run_on_node(shard: &Shard, command: &Command<'_>, out: &mut Encoder<'_>) {
    let Env { node_state, ctx, .. } = &shard.env;
    let script = |sha1| node_state.scripts.get(sha1, &node_state.script_store);
    match command {
        Command::Ping { message: None } => out.simple("PONG"),
        Command::Ping { message: Some(message) } | Command::Echo { message } => out.bulk(message),
        Command::Time => {
            let s = ctx.wall_ms() / 1000;
            let ms = ctx.wall_ms() % 1000;
            out.array(2);
            out.bulk_str(&s.to_string());
            out.bulk_str(&(ms * 1000).to_string());
        }
        Command::Gauges => {
            let diagnosis = node_state.health().diagnosis(&node_state.name);
            let reading = node_state.read_metrics(ctx.now_ms);
            out.bulk_str(&json(&GaugesReply { reading, diagnosis }));
        }
        Command::Latency(LatencyCommand::Commands) => {
            let commands = by_command(&node_state.gauges).map(CommandLatency::from);
            out.bulk_str(&json(&commands.collect::<Vec<_>>()));
        }
        Command::Save | Command::BgSave | Command::BgRewriteAof => save(shard, command, out),
        Command::LastSave => {
            let snapshots = node_state.snapshots.as_deref();
            let saved_ms = snapshots.map_or(0, |it| it.last.wall_ms.load(Ordering::Relaxed));
            let started_ms = ctx.to_wall_ms(node_state.started_ms);
            out.integer(if saved_ms > 0 { saved_ms } else { started_ms } as i64 / 1000);
        }
        Command::ReportBackup(report) => {
            node_state.last_backup.report(report, ctx.wall_ms());
            out.ok();
        }
        Command::Command(command) => {
            if let Err(error) = metadata::encode(out, *command) {
                out.error(&error.to_string());
            }
        }
        Command::Script(ScriptCommand::Exists { sha1s }) => {
            out.array(sha1s.len());
            sha1s.iter().for_each(|sha1| out.integer(script(sha1).is_some().into()));
        }
        Command::Script(ScriptCommand::Dump) => {
            out.bulks(node_state.scripts.loaded(&node_state.script_store).values())
        }
        Command::Help { container } => container_help(container, out),
        Command::Modules => hello::write_modules(out),
        Command::Script(ScriptCommand::Show { sha1 }) => match script(sha1) {
            Some(source) => out.bulk(&source),
            None => out.error(NO_SCRIPT),
        },
        _ => unreachable!("{command:?} is not the connection's"),
    }
}

/// The reply to SAVE and BGSAVE while a snapshot is being written.
pub(crate) const SAVE_IN_PROGRESS: &str = "ERR Background save already in progress";

/// BGSAVE and BGREWRITEAOF, both of which start a background snapshot.
fn save(shard: &Shard, command: &Command<'_>, out: &mut Encoder<'_>) {
    let Some(snapshots) = &shard.env.node_state.snapshots else {
        return out.error(no_snapshots_error(shard));
    };
    let is_aof_rewrite = *command == Command::BgRewriteAof;
    match snapshots.request() {
        Ok(()) if is_aof_rewrite => out.simple("Background append only file rewriting started"),
        Ok(()) => out.simple("Background saving started"),
        Err(_) if is_aof_rewrite => {
            out.error("ERR Background append only file rewriting already in progress");
        }
        Err(_) => out.error(SAVE_IN_PROGRESS),
    }
}

fn no_snapshots_error(shard: &Shard) -> &'static str {
    match shard.env.config.is_clustered() {
        true => {
            "ERR This node writes no snapshots: start it with --data-dir and --save or --appendonly"
        }
        false => "ERR There is no directory for snapshots: start the node with --data-dir",
    }
}

fn select(shard: &Shard, session: &mut Session, db: i64, out: &mut Encoder<'_>) {
    match shard.env.ctx.database(db) {
        Some(db) => {
            session.options_mut().db = db;
            out.ok();
        }
        None => out.error(NO_DATABASE),
    }
}

/// Runs this shard's part of SWAPDB. Watched keys in both databases count as changed.
fn swap_databases(shard: &mut Shard, dbs: [i64; 2], out: &mut Encoder<'_>) {
    let [Some(one), Some(other)] = dbs.map(|db| shard.env.ctx.database(db)) else {
        return out.error(NO_DATABASE);
    };
    let dbs = [one, other];
    let now_ms = shard.env.ctx.now_ms;
    let engine = shard.store.engine_mut();
    if dbs[0] != dbs[1] {
        for db in dbs {
            for (slot, key) in engine.effects_mut().watch.watched(db) {
                let key = |db| engine.hasher().key(db, slot, &key);
                if dbs.iter().any(|db| engine.peek(&key(*db), now_ms).is_some()) {
                    let key = key(db).bytes;
                    engine.effects_mut().watch.changed(db, slot, key);
                }
            }
        }
        engine.swap(dbs[0], dbs[1]);
    }
    out.ok();
}

/// This shard's part of CLUSTER CALL: a list with the node's name and the shard's reply, or an empty list if
/// another node is meant. The first shard adds the HTTP clients to CLIENT LIST, and reports the node's
/// command logs.
fn call(shard: &mut Shard, caller: &Caller, node: &[u8], request: Args<'_>, out: &mut Encoder<'_>) {
    let command = match Command::decode(request) {
        Ok(
            command @ (Command::Client(
                ClientCommand::List(_) | ClientCommand::Kill(_) | ClientCommand::Throttle { .. },
            )
            | Command::Slowlog(..)
            | Command::Memory(MemoryCommand::Forecast)
            | Command::Config(ConfigCommand::Set { .. })),
        ) => command,
        Ok(_) => return out.error("ERR CLUSTER CALL cannot run this command"),
        Err(error) => return out.error(&error.to_string()),
    };
    if node != b"*" && node != shard.env.node_state.name.as_bytes() {
        return out.array(0);
    }
    let lists_http = matches!(command, Command::Client(ClientCommand::List(_)))
        && shard.env.id == ShardId::FIRST;
    out.array(1 + usize::from(lists_http));
    if lists_http {
        let node_state = &shard.env.node_state;
        let clients = node_state.http_clients.list(shard.env.ctx.now_ms);
        out.bulks([&node_state.name, &clients].into_iter());
    }
    out.array(2);
    out.bulk_str(&shard.env.node_state.name);
    match command {
        Command::Slowlog(log, command) if shard.env.id == ShardId::FIRST => {
            latency::slowlog(shard, log, command, out)
        }
        Command::Slowlog(_, command) => latency::run_on_log(&mut SlowLog::default(), command, out),
        _ => run_on_every_shard(shard, caller, &command, out),
    }
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("names and numbers are JSON")
}

/// Writes the HELP of a command with sub-commands.
fn container_help(name: &[u8], out: &mut Encoder<'_>) {
    help::encode(out, find(name).expect("every container is in the table"));
}

/// Runs this shard's part of a command that concerns every shard but no data.
///
/// # Panics
/// If the command is of another kind.
pub(crate) fn run_on_every_shard(
    shard: &mut Shard,
    caller: &Caller,
    command: &Command<'_>,
    out: &mut Encoder<'_>,
) {
    match command {
        _ if is_question(command) => {
            shard.publish_on_request();
            out.bulk_str(&info::report_for_peers(shard, command));
        }
        Command::Memcached(MemcachedCommand::Flush { at }) => {
            match shard.store.flush_at(&shard.env, caller.db, *at) {
                Ok(()) => out.ok(),
                Err(text) => out.error(text),
            }
        }
        Command::Memcached(MemcachedCommand::Stats { group: b"reset" }) => {
            shard.store.consumers_mut().memcached = MemcachedStats::default();
            out.ok();
        }
        Command::Memory(command) => memory::run_on_shard(shard, *command, out),
        Command::Cluster(ClusterCommand::Stats) => out.bulk_str(&cluster_stats::of_shard(shard)),
        Command::Cluster(ClusterCommand::Call { node, request }) => {
            call(shard, caller, node, *request, out)
        }
        Command::Export(command) => export::export(shard, *command, out),
        Command::Queues { .. } => out.bulks(shard.store.queues(&shard.env).iter().map(json)),
        Command::Client(command) => client::run_on_every_shard(shard, caller, command, out),
        Command::Config(ConfigCommand::Set { pairs }) => settings::set(shard, *pairs, out),
        Command::Config(ConfigCommand::ResetStat) => settings::reset_stats(shard, out),
        Command::Script(ScriptCommand::Load { script }) => {
            match shard.worker.host().load_script(script) {
                Ok(sha1) => {
                    functions::persist_script(shard, caller, &sha1, script);
                    out.bulk_str(&sha1);
                }
                Err(text) => out.error(&text),
            }
        }
        Command::Script(ScriptCommand::Kill) | Command::Function(FunctionCommand::Kill) => {
            let is_function = matches!(command, Command::Function(_));
            match shard.worker.transactions_mut().kill_scripts(is_function) {
                Ok(any) => out.integer(any.into()),
                Err(text) => out.error(text),
            }
        }
        Command::Function(_) => functions::stats(shard, out),
        Command::SwapDb { dbs } => swap_databases(shard, *dbs, out),
        Command::Acl(AclCommand::ResetLog) => {
            shard.worker.access_mut().denials.reset();
            out.ok();
        }
        Command::Acl(AclCommand::Log { count }) => {
            shard.worker.access().denials.write(*count, &shard.env.ctx, out);
        }
        Command::TrackHotKeys(command) => latency::track_hot_keys(shard, *command, out),
        Command::HotTransactions => {
            shard.env.metrics.hot_transactions.write(shard.env.ctx.now_ms, out)
        }
        Command::Latency(LatencyCommand::Reset { events }) => latency::reset(shard, *events, out),
        Command::PubSub(command) => shard.worker.pubsub().subscriptions.write(command, out),
        // Only a node of another version sends such a command here.
        _ => out.error("ERR this command does not run on shards"),
    }
}
