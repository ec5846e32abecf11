//! The last snapshot of a stopping node, and the replies to `SHUTDOWN`.

use crate::mail::event::ShardEvent;
use crate::mail::mailbox::Mailboxes;
use crate::shard::node_state::{NodeState, ShutdownRequest};

/// The reply to a refused SHUTDOWN, as in Redis.
const REFUSAL: &str = "Errors trying to SHUTDOWN. Check logs.";

/// Writes the last snapshot, if the data needs one, and returns the outcome. If that fails and the
/// node `may_stay`, it returns `None` and serves as before, unless a client has sent FORCE.
pub(super) async fn save_or_stay(
    node_state: &NodeState,
    mailboxes: &Mailboxes,
    may_stay: bool,
) -> Option<Result<(), String>> {
    let take_requests = || std::mem::take(&mut *node_state.shutdown_requests.lock());
    let Some(snapshots) = &node_state.snapshots else { return Some(Ok(())) };
    let mut requests = take_requests();
    let is_forced = requests.iter().any(|it| it.how.force)
        || node_state.aof.as_ref().is_some_and(|aof| aof.has_ended());
    let saved =
        snapshots.save_for_stop(node_state, requests.iter().find_map(|it| it.how.save)).await;
    let stays = saved.is_err() && may_stay && !is_forced;
    if stays {
        tracing::error!(
            "not stopping, because the data could not be saved: repair the disk and stop the node \
             again, or give up the latest changes with SHUTDOWN NOSAVE"
        );
        snapshots.cancel_stop();
    } else {
        requests.append(&mut take_requests());
    }
    for ShutdownRequest { shard, ticket, .. } in requests {
        let event = match stays {
            true => ShardEvent::Reply { ticket, outcome: Err(REFUSAL.into()) },
            false => ShardEvent::NoReply { ticket },
        };
        if mailboxes.notify(shard, event).is_err() {
            tracing::error!(
                shard = shard.number(),
                "cannot reply to SHUTDOWN: the shard's event queue is full"
            );
        }
    }
    (!stays).then_some(saved)
}
