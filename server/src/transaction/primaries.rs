//! Commands that must cover every replication group exactly once.

use std::collections::BTreeMap;

use velodrome_commands::{Failure, ZeroCopyValue};
use velodrome_config::Consistency;
use velodrome_ids::{GroupId, ShardId};
use velodrome_protocol::resp::Proto;

use crate::mail::batch::{Caller, NO_SLOT};
use crate::mail::step::{Abort, Task};
use crate::transaction::attempt::{Attempt, failure_of};
use crate::transaction::exchange::View;
use crate::transaction::rounds::Origin;

/// A shard's reply, or the large value in it if that is shared.
pub(super) struct Part(pub(super) Vec<u8>, Option<ZeroCopyValue>);

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        self.1.as_ref().map_or(&self.0, |shared| &shared.value)
    }
}

/// Runs a command on these shards, and returns their parts unless one is an error.
///
/// Before and after it, each shard of a cluster checks that it is the primary of the groups that the
/// coordinator expects, and has its replicas confirm that at `consistency`. If a failover or a
/// migration has come between, the job runs again.
pub(super) async fn gather<'a>(
    attempt: &mut Attempt,
    shards: &[ShardId],
    (caller, consistency): (Caller, Option<Consistency>),
    words: impl Iterator<Item = &'a [u8]> + Clone,
) -> Result<Vec<Part>, Failure> {
    let view = attempt.rounds.view();
    if !view.routes.primaries().all(|shard| shards.contains(&shard)) {
        return attempt.exchange.abort(Abort::Unserved).await;
    }
    let primaries = if view.routes.is_clustered() { expected(view) } else { BTreeMap::new() };
    let checker = Caller { proto: Proto::Resp2, consistency, ..caller };
    let check = |attempt: &mut Attempt| {
        let origin = Origin { caller: checker, ..attempt.origin };
        for (shard, epochs) in &primaries {
            attempt.rounds.add_task((*shard, NO_SLOT), origin, Task::CheckPrimary(epochs.clone()));
        }
    };
    check(attempt);
    attempt.add_to_shards(shards, caller, words);
    check(attempt);
    let replies = (0..attempt.run_round().await).map(|index| attempt.take_reply(index));
    let (replies, values): (Vec<_>, Vec<_>) =
        replies.map(|(bytes, value, _)| (bytes, value)).unzip();
    attempt.retry_if_unserved(&replies).await;
    replies.iter().find_map(|reply| failure_of(reply)).map_or(Ok(()), Err)?;
    let parts = replies.into_iter().zip(values).map(|(bytes, value)| Part(bytes, value));
    Ok(parts.skip(primaries.len()).take(shards.len()).collect())
}

/// For each shard, the groups that it is the primary of, with their epochs.
fn expected(view: &View) -> BTreeMap<ShardId, Vec<(GroupId, u32)>> {
    let shards = view.routes.all_shards().iter().copied().filter(|shard| view.reaches(*shard));
    let mut primaries: BTreeMap<_, _> = shards.map(|shard| (shard, Vec::new())).collect();
    for (group, state) in GroupId::all().zip(view.routes.cluster.iter().flat_map(|it| &it.groups)) {
        let shard = view.routes.shard_of(group.first_slot());
        if let Some(epochs) = primaries.get_mut(&shard) {
            epochs.push((group, state.configuration.epoch));
        }
    }
    primaries
}
