//! How a node of a cluster gets rid of its clients before it stops.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use velodrome_config::MovingAddress;
use velodrome_control::Control;
use velodrome_http::Http;

use crate::limits::{BALANCER_WAIT, CLOSE_WAIT, HAND_OVER_MAX, LINGER, MOVE_WAIT};
use crate::node::context::NodeContext;
use crate::shard::drain::Stage;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Hands over the node's primaries, lets some clients move, and closes the other connections.
pub(super) async fn run(context: &NodeContext, control: &Control, http: Option<Http>) {
    let NodeContext { node_state, mailboxes, .. } = context;
    let drain = &node_state.drain;
    let connections = &node_state.connections;
    let is_settled = |stage| connections.nonzero().all(|shard| drain.is_settled(shard, stage));
    let began = drain.begin();
    control.hand_over(HAND_OVER_MAX).await;
    let handed_over = Instant::now();
    let has_proxy = matches!(node_state.config().moving_address, MovingAddress::Proxy(_));
    if has_proxy || drain.is_probed() {
        wait_until(began + BALANCER_WAIT, || connections.nonzero().next().is_none()).await;
    }

    drain.begin_notices(context.now_ms());
    let moved_by = Instant::now() + MOVE_WAIT;
    // Other nodes may still have stale routes. Requests that arrive meanwhile are forwarded.
    sleep(LINGER.saturating_sub(handed_over.elapsed())).await;
    wait_until(moved_by, || is_settled(Stage::Notifying)).await;

    drain.begin_closing();
    mailboxes.wake_all();
    let closed_by = Instant::now() + CLOSE_WAIT;
    http.into_iter().for_each(Http::stop);
    wait_until(closed_by, || is_settled(Stage::Closing)).await;
}

async fn wait_until(deadline: Instant, is_done: impl Fn() -> bool) {
    while !is_done() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}
