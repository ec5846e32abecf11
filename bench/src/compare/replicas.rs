//! Starts a server as a primary with two replicas, all on one core.

use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::cluster::nodes::start_replicated;
use crate::limits::LOAD_WAIT_MAX;
use crate::server::{Kind, Server, poll_until, query};

/// Starts a Velodrome cluster of three nodes, or a Redis or Valkey primary with two replicas.
/// Returns the primary.
///
/// # Errors
/// If a server does not start, or the nodes do not form a cluster.
pub fn start(
    name: &str,
    kind: Kind,
    program: &Path,
    core: usize,
    flags: &[String],
) -> Result<Server> {
    if kind == Kind::Velodrome {
        let mut primary = start_replicated(program, core, flags).context(name.to_owned())?;
        name.clone_into(&mut primary.name);
        return Ok(primary);
    }
    let start = |role: &str| {
        let role = role.split(' ').map(str::to_owned);
        let flags: Vec<String> = role.chain(flags.iter().cloned()).collect();
        Server::start(name, kind, program, &[core], &flags)
    };
    let mut primary = start("--repl-diskless-sync-delay 0")?;
    let replica = format!("--replicaof 127.0.0.1 {}", primary.address().port());
    primary.replicas = vec![start(&replica)?, start(&replica)?];
    Ok(primary)
}

/// Waits until the replicas of a Redis or Valkey primary have acknowledged all its writes.
///
/// # Errors
/// If that takes too long, the primary does not reply, or a signal arrived.
pub fn await_sync(primary: &Server) -> Result<()> {
    let is_in_sync = poll_until(LOAD_WAIT_MAX, || {
        let info = query(primary.address(), &[b"INFO", b"replication"])?;
        let offset = info.lines().find_map(|line| line.strip_prefix("master_repl_offset:"));
        let offset = offset.context("INFO has no master_repl_offset")?;
        let in_sync = info.matches(&format!("state=online,offset={offset},")).count();
        Ok(in_sync == primary.replicas.len())
    })?;
    ensure!(is_in_sync, "the replicas of {} did not catch up", primary.name);
    Ok(())
}
