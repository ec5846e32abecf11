//! How a node of a cluster gets rid of its clients before it stops. The main thread leads through the stages, and
//! the shards act on them at their ticks (`shard/worker/drain.rs`).

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8};
use std::thread::sleep;
use std::time::{Duration, Instant};

use velodrome_config::MovingAddress;
use velodrome_control::Control;
use velodrome_http::Http;

use crate::limits::{BALANCER_WAIT, CLOSE_WAIT, DRAIN_MAX, HAND_OVER_MAX, LINGER, MOVE_WAIT};
use crate::node::context::NodeContext;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The time that is left for the last replies, however long the snapshot has taken.
const LAST_REPLIES_MIN: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Clients that have asked for it are told to move. All are served.
    Notifying,
    /// No connection is accepted, and each is closed between two commands.
    Closing,
}

/// The progress of the drain.
#[derive(Debug, Default)]
pub(crate) struct Drain {
    /// Something watches `/serving`.
    is_probed: AtomicBool,
    began: OnceLock<Instant>,
    /// When the notices began, in milliseconds since the Unix epoch.
    notified_ms: OnceLock<u64>,
    is_closing: AtomicBool,
    /// By shard: one more than the stage in which it has nobody to wait for, or 0.
    settled: Box<[AtomicU8]>,
}

impl Drain {
    pub(crate) fn new(shards: usize) -> Self {
        Self { settled: (0..shards).map(|_| AtomicU8::new(0)).collect(), ..Self::default() }
    }

    /// Answers a load balancer: whether the drain has begun.
    pub(crate) fn probe(&self) -> bool {
        self.is_probed.store(true, Relaxed);
        self.began.get().is_some()
    }

    /// What the shards must do, and since when clients are notified.
    pub(crate) fn stage(&self) -> Option<(Stage, u64)> {
        let stage = if self.is_closing() { Stage::Closing } else { Stage::Notifying };
        self.notified_ms.get().map(|since_ms| (stage, *since_ms))
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.is_closing.load(Relaxed)
    }

    pub(crate) fn report(&self, shard: u16, stage: Stage, is_settled: bool) {
        self.settled[usize::from(shard)].store(u8::from(is_settled) * (stage as u8 + 1), Relaxed);
    }

    /// What is left of the drain's bound for the last replies; `None` without a drain.
    pub(crate) fn time_left(&self) -> Option<Duration> {
        self.began.get().map(|it| DRAIN_MAX.saturating_sub(it.elapsed()).max(LAST_REPLIES_MIN))
    }
}

/// Hands over the node's primaries, moves its clients, and closes the connections of those that stay.
pub(super) fn run(context: &NodeContext, control: &Control, http: Option<Http>) {
    let NodeContext { node_state, mailboxes, clock, .. } = context;
    let (drain, connections) = (&node_state.drain, &node_state.connections);
    let is_settled = |stage: Stage| {
        let is_settled = |shard| drain.settled[usize::from(shard)].load(Relaxed) > stage as u8;
        connections.nonzero().all(is_settled)
    };
    let began = *drain.began.get_or_init(Instant::now);
    control.hand_over(HAND_OVER_MAX);
    let handed_over = Instant::now();
    let has_proxy = matches!(node_state.config().moving_address, MovingAddress::Proxy(_));
    if has_proxy || drain.is_probed.load(Relaxed) {
        wait_until(began + BALANCER_WAIT, || connections.nonzero().next().is_none());
    }

    drain.notified_ms.get_or_init(|| clock.now_ms());
    let moved_by = Instant::now() + MOVE_WAIT;
    // Other nodes may still have stale routes. Requests that arrive meanwhile are forwarded.
    sleep(LINGER.saturating_sub(handed_over.elapsed()));
    wait_until(moved_by, || is_settled(Stage::Notifying));

    drain.is_closing.store(true, Relaxed);
    mailboxes.wake_all();
    let closed_by = Instant::now() + CLOSE_WAIT;
    http.into_iter().for_each(Http::stop);
    wait_until(closed_by, || is_settled(Stage::Closing));
}

fn wait_until(deadline: Instant, is_done: impl Fn() -> bool) {
    while !is_done() && Instant::now() < deadline {
        sleep(POLL_INTERVAL);
    }
}
