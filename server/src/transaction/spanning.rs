//! Names the transactions that span nodes, for HOTKEYS TRANSACTIONS and `doctor`.
//!
//! This runs only after an atomic commit in a cluster with several primaries, which has taken
//! round trips between nodes.

use velodrome_metrics::hot_transactions::HotTransactions;
use velodrome_protocol::command::{Command, ScriptRef};
use velodrome_scripts::sha1_of;

use crate::mail::routes::Routes;
use crate::transaction::job::{Job, Resolution, Work};

/// The keys of a transaction that are examined.
const KEYS_MAX: usize = 32;
/// The distinct commands of a `MULTI` that make up its name.
const COMMANDS_MAX: usize = 8;

/// Counts a script, function or `EXEC` that has committed, if its keys are on several nodes.
pub(super) fn count(
    hot: &mut HotTransactions,
    job: &Job,
    resolution: Resolution,
    routes: &Routes,
    now_ms: u64,
) {
    if routes.are_together() || resolution.commits != Some(true) {
        return;
    }
    let Some((name, keys)) = describe(job) else { return };
    let shard_of = |key: &[u8]| routes.shard_of_key(job.caller.db, key);
    // A script may write keys that it has not declared.
    let written = resolution.commit.groups.iter().map(|it| routes.shard_of(it.first_slot()));
    let mut shards = keys.iter().map(|key| shard_of(key)).chain(written);
    let Some(first) = shards.next() else { return };
    if shards.any(|shard| !routes.on_same_node(first, shard)) {
        let elsewhere = keys.iter().find(|key| !routes.on_same_node(first, shard_of(key)));
        let examples: Vec<&[u8]> = keys.first().into_iter().chain(elsewhere).copied().collect();
        hot.record(name, &examples, now_ms);
    }
}

/// The name of a client's transaction, and its first declared keys.
fn describe(job: &Job) -> Option<(String, Vec<&[u8]>)> {
    if let Work::Exec { queued, .. } = &job.work {
        let mut names = Vec::new();
        for (spec, _) in queued.calls() {
            if names.len() < COMMANDS_MAX && !names.contains(&spec.name) {
                names.push(spec.name);
            }
        }
        let keys = queued.calls().flat_map(|(spec, args)| spec.keys_in(args)).map(|(key, _)| key);
        let name = format!("multi {} exec", names.join(" ")).to_uppercase();
        return Some((name, keys.take(KEYS_MAX).collect()));
    }
    let Some((_, Command::Eval { script, keys, .. })) = job.command() else { return None };
    let name = match script {
        ScriptRef::Text(source) => format!("script {}", sha1_of(source)),
        ScriptRef::Sha1(sha1) => format!("script {}", String::from_utf8_lossy(sha1).to_lowercase()),
        ScriptRef::Function(name) => format!("function {}", String::from_utf8_lossy(name)),
    };
    Some((name, (0..keys.len().min(KEYS_MAX)).map(|at| keys.key(at)).collect()))
}
