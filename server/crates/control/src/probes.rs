//! Measures the direct network path to each other node: reachability, round-trip time, packet loss
//! and clock offset. Only alerts use the results.
//!
//! The other traffic cannot show these: TCP hides lost packets, and gossip and relays go around a
//! broken path. So numbered probes travel in gossip's datagrams, at a rate that does not depend on
//! the size of the cluster.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use velodrome_ring::NodeId;
use velodrome_ring::replication::Member;

use crate::platform::Platform;

/// The time between two rounds of probes.
pub(crate) const INTERVAL: Duration = Duration::from_millis(100);
const PROBES_PER_ROUND: usize = 2;
/// Begins a probe or an answer. No message of gossip does, because it is not a valid varint.
pub(crate) const MARK: [u8; 10] = [0xff; 10];
/// Packet loss is measured over this time.
const LOSS_WINDOW_US: u64 = 5_000_000;
/// The round-trip time is the shortest within this time, because a busy thread also delays answers.
const ROUND_TRIP_WINDOW_US: u64 = 3_000_000;
/// More unanswered probes in a row are an outage, not packet loss.
const LOST_IN_A_ROW_MAX: u64 = 5;
/// An outage makes a path silent once it has lasted this long.
const SILENCE_US_MIN: u64 = 2_000_000;

/// A reading of this node's clocks.
#[derive(Clone, Copy)]
pub(crate) struct Now {
    pub(crate) boot_us: u64,
    pub(crate) wall_ms: u64,
}

/// What follows [`MARK`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Datagram {
    Probe { number: u64, sent_us: u64 },
    Answer { number: u64, sent_us: u64, wall_ms: u64 },
}

/// The recent state of the path to a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PathQuality {
    /// The node does not answer.
    pub is_silent: bool,
    /// The number of answered probes.
    pub answered: u64,
    /// The number of probes that were lost, or whose answers were.
    pub lost: u64,
    /// The round-trip time in microseconds; `None` without a recent answer.
    pub round_trip_us: Option<u64>,
    /// How far the node's clock is ahead, in milliseconds; `None` without a recent answer.
    pub clock_offset_ms: Option<i64>,
}

/// The probes of this node.
#[derive(Default)]
pub(crate) struct Probes {
    paths: BTreeMap<Member, Path>,
    /// The number of probes so far, which selects the next node.
    sent: usize,
}

#[derive(Default)]
struct Path {
    /// The numbers of the latest probe, and of the latest one that was answered.
    sent: u64,
    answered: u64,
    /// When the first probe after that answer was sent.
    waits_since_us: Option<u64>,
    /// Oldest first.
    answers: VecDeque<Answer>,
}

struct Answer {
    at_us: u64,
    round_trip_us: u64,
    clock_offset_ms: i64,
    /// The probes just before this one that are missing.
    lost: u64,
}

impl Probes {
    /// The next round of probes, which go to `peers` in turn.
    pub(crate) fn next_round(&mut self, peers: &[Member], now: Now) -> Vec<(NodeId, Datagram)> {
        self.paths.retain(|member, _| peers.contains(member));
        let probe = |_| {
            self.sent += 1;
            let peer = peers[self.sent % peers.len()];
            let path = self.paths.entry(peer).or_default();
            path.sent += 1;
            path.waits_since_us.get_or_insert(now.boot_us);
            path.answers.retain(|answer| now.boot_us < answer.at_us + LOSS_WINDOW_US);
            (peer.node, Datagram::Probe { number: path.sent, sent_us: now.boot_us })
        };
        (0..PROBES_PER_ROUND.min(peers.len())).map(probe).collect()
    }

    /// Takes a datagram from another node. Returns the answer if it is a probe.
    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        datagram: Datagram,
        now: Now,
    ) -> Option<Datagram> {
        match datagram {
            Datagram::Probe { number, sent_us } => {
                Some(Datagram::Answer { number, sent_us, wall_ms: now.wall_ms })
            }
            Datagram::Answer { number, sent_us, wall_ms } => {
                let (_, path) = self.paths.iter_mut().find(|(member, _)| member.node == from)?;
                let round_trip_us = now.boot_us.checked_sub(sent_us)?;
                let halfway_ms = now.wall_ms.saturating_sub(round_trip_us / 2000);
                let clock_offset_ms = wall_ms.wrapping_sub(halfway_ms) as i64;
                path.add(
                    number,
                    Answer { at_us: now.boot_us, round_trip_us, clock_offset_ms, lost: 0 },
                );
                None
            }
        }
    }

    /// The state of the path to each node that is probed.
    pub(crate) fn qualities(&self, now: Now) -> Vec<(NodeId, PathQuality)> {
        self.paths.iter().map(|(member, path)| (member.node, path.quality(now.boot_us))).collect()
    }
}

impl Path {
    fn add(&mut self, number: u64, answer: Answer) {
        if number <= self.answered {
            // It was overtaken, and has been counted as lost.
            if let Some(later) = self.answers.iter_mut().rev().find(|later| later.lost > 0) {
                later.lost -= 1;
            }
        } else if number <= self.sent {
            let missing = number - self.answered - 1;
            // Until its first answer, the node may not have been listening.
            let is_loss = self.answered > 0 && missing <= LOST_IN_A_ROW_MAX;
            self.answers.push_back(Answer { lost: if is_loss { missing } else { 0 }, ..answer });
            (self.answered, self.waits_since_us) = (number, None);
        }
    }

    fn quality(&self, now_us: u64) -> PathQuality {
        let latest = self.answers.iter().filter(|it| now_us < it.at_us + ROUND_TRIP_WINDOW_US);
        let fastest = latest.min_by_key(|answer| answer.round_trip_us);
        PathQuality {
            is_silent: self.sent - self.answered > LOST_IN_A_ROW_MAX
                && self.waits_since_us.is_some_and(|since_us| now_us >= since_us + SILENCE_US_MIN),
            answered: self.answers.len() as u64,
            lost: self.answers.iter().map(|answer| answer.lost).sum(),
            round_trip_us: fastest.map(|answer| answer.round_trip_us),
            clock_offset_ms: fastest.map(|answer| answer.clock_offset_ms),
        }
    }
}

impl Now {
    pub(crate) fn read(platform: &dyn Platform) -> Now {
        Now { boot_us: platform.boot_ns() / 1000, wall_ms: platform.wall_ms() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Probes a node for 6 s. Its clock is 2 s ahead, and a round trip takes 20 ms.
    fn measure(is_lost: impl Fn(u64) -> bool) -> PathQuality {
        let at = |ms: u64| Now { boot_us: ms * 1000, wall_ms: 1_000_000 + ms };
        let (mut probes, peer) = (Probes::default(), Member { node: NodeId(7), incarnation: 1 });
        for round in 0..60 {
            let ms = round * 100;
            for (node, probe) in probes.next_round(&[peer], at(ms)) {
                let answer = Probes::default().receive(NodeId(1), probe, at(ms + 2_010));
                if !is_lost(round) {
                    probes.receive(node, answer.expect("it is a probe"), at(ms + 20));
                }
            }
        }
        probes.qualities(at(6_000))[0].1
    }

    #[test]
    fn a_healthy_path_has_its_round_trip_and_clock_offset() {
        let PathQuality { is_silent, lost, round_trip_us, clock_offset_ms, .. } =
            measure(|_| false);
        assert_eq!(
            (is_silent, lost, round_trip_us, clock_offset_ms),
            (false, 0, Some(20_000), Some(2_000))
        );
    }

    #[test]
    fn outages_are_not_packet_loss() {
        assert_eq!(measure(|round| round % 10 == 5).lost, 5);
        let healed = measure(|round| (20..50).contains(&round));
        assert_eq!((healed.is_silent, healed.lost), (false, 0));
        let broken = measure(|round| round >= 20);
        assert_eq!((broken.is_silent, broken.lost, broken.round_trip_us), (true, 0, None));
    }
}
