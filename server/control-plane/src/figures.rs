//! Each node sends its figures to all others, so that any of them can show the whole cluster.
//!
//! Figures are no sign of life: a node that the leader cannot reach would seem to come back once a second.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, timeout};

use super::local::{Local, Seat};
use super::message::Request;
use crate::features::Features;

pub(crate) const PERIOD: Duration = Duration::from_secs(1);

/// Sends this node's figures once a second. They may get lost: the next ones replace them.
pub(crate) async fn share(local: Arc<Local>, seat: Seat) {
    let mut clock = tokio::time::interval(PERIOD);
    clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        clock.tick().await;
        let figures = local.shards.figures();
        for node in seat.machine.cluster().nodes.values().filter(|node| !node.is_down) {
            let member = node.info.member;
            if member.node != local.node()
                && local.all_know([member].into_iter(), Features::FIGURES)
            {
                let peer = local.peer(member.node, &node.info.peer_address);
                let request = Request::Figures(figures.clone());
                tokio::spawn(async move { timeout(PERIOD, peer.call(request)).await });
            }
        }
    }
}
