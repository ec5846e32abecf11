//! While primaries are together, they follow the clients: a request that arrives at the primary is
//! not forwarded.

use std::collections::BTreeMap;

use crate::node::NodeId;

/// How long a node must have received over two thirds of the requests.
const BUSIEST_MS_MIN: u64 = 30_000;
/// The shortest time between two moves.
const MOVE_INTERVAL_MS_MIN: u64 = 600_000;
/// Fewer requests, such as those of health checks and monitoring, are not worth a move.
const REQUESTS_PER_S_MIN: u64 = 100;

/// Decides when the sole primary moves, from periodic samples of the nodes' request counters.
#[derive(Debug, Default)]
pub struct Affinity {
    sampled_ms: u64,
    requests: BTreeMap<NodeId, u64>,
    /// The node that has received over two thirds of the requests in every sample since this time.
    busiest: Option<(NodeId, u64)>,
    next_move_ms: u64,
}

impl Affinity {
    /// Returns the node that should replace `primary` now, if any. `requests` is the number that each
    /// candidate has received from its clients so far.
    pub fn sample(
        &mut self,
        now_ms: u64,
        primary: NodeId,
        requests: BTreeMap<NodeId, u64>,
    ) -> Option<NodeId> {
        let received = requests.iter().filter_map(|(node, count)| {
            Some((count.saturating_sub(*self.requests.get(node)?), *node))
        });
        let all: u128 = received.clone().map(|(count, _)| u128::from(count)).sum();
        let count_min = now_ms.saturating_sub(self.sampled_ms) * REQUESTS_PER_S_MIN / 1000;
        let busiest = received
            .max()
            .filter(|&(count, _)| count >= count_min && u128::from(count) * 3 > all * 2);
        self.busiest = busiest.map(|(_, node)| {
            self.busiest.filter(|(known, _)| *known == node).unwrap_or((node, self.sampled_ms))
        });
        (self.sampled_ms, self.requests) = (now_ms, requests);

        let (node, since_ms) = self.busiest?;
        if node == primary || now_ms < self.next_move_ms.max(since_ms + BUSIEST_MS_MIN) {
            return None;
        }
        self.next_move_ms = now_ms + MOVE_INTERVAL_MS_MIN;
        Some(node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The moves away from node 0 as seconds and node, given phases of seconds and requests per second.
    fn moves(phases: &[(u64, [u64; 3])]) -> Vec<(u64, u64)> {
        let (mut affinity, mut primary, mut moves) = (Affinity::default(), NodeId(0), Vec::new());
        let (mut now_s, mut counts) = (0, [0; 3]);
        affinity.sample(0, primary, (0..).map(NodeId).zip(counts).collect());
        for (_, rates) in phases.iter().flat_map(|it| std::iter::repeat_n(it, it.0 as usize / 10)) {
            now_s += 10;
            counts.iter_mut().zip(rates).for_each(|(count, rate)| *count += rate * 10);
            let requests = (0..).map(NodeId).zip(counts).collect();
            if let Some(node) = affinity.sample(now_s * 1000, primary, requests) {
                primary = node;
                moves.push((now_s, node.0));
            }
        }
        moves
    }

    #[test]
    fn the_primary_moves_after_30_s_with_over_two_thirds() {
        assert_eq!(moves(&[(3600, [100, 401, 100])]), [(30, 1)]);
        assert_eq!(moves(&[(3600, [100, 400, 100])]), []);
        assert_eq!(moves(&[(3600, [900, 0, 0])]), []);
    }

    #[test]
    fn an_interruption_restarts_the_30_s() {
        let (second, third) = ([0, 900, 0], [0, 0, 900]);
        assert_eq!(moves(&[(20, second), (10, [300; 3]), (30, second)]), [(60, 1)]);
        assert_eq!(moves(&[(20, second), (30, third)]), [(50, 2)]);
    }

    #[test]
    fn moves_are_ten_minutes_apart() {
        assert_eq!(moves(&[(30, [0, 900, 0]), (3600, [0, 0, 900])]), [(30, 1), (630, 2)]);
    }

    #[test]
    fn monitoring_moves_nothing() {
        assert_eq!(moves(&[(3600, [0, 99, 0])]), []);
    }
}
