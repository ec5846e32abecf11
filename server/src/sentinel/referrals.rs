//! Which connections have come through Sentinel.
//!
//! Nothing on such a connection shows it. But the clients that do not follow events ask a Sentinel
//! right before each connection. So a node that gives out the master's address *refers* the client's
//! host to the master, where the next connection from that host claims the referral. A mistake costs
//! either a reconnection or a network hop for each request.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};

use crate::limits::{REFERRAL_TTL_MS, REFERRALS_MAX};

/// The hosts that are about to connect to this node, each with its expiry time, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Referrals(VecDeque<(IpAddr, u64)>);

impl Referrals {
    pub(crate) fn add(&mut self, host: IpAddr, now_ms: u64) {
        if self.0.len() == REFERRALS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((host, now_ms + REFERRAL_TTL_MS));
    }

    /// Uses up a referral for a new connection from the address `peer`. Returns whether there was one.
    pub(crate) fn claim(&mut self, peer: &str, now_ms: u64) -> bool {
        while self.0.front().is_some_and(|(_, expires_ms)| *expires_ms <= now_ms) {
            self.0.pop_front();
        }
        let at = host_of(peer).and_then(|host| self.0.iter().position(|it| it.0 == host));
        at.and_then(|at| self.0.remove(at)).is_some()
    }
}

/// The host of a client's address; `None` on a Unix socket.
pub(crate) fn host_of(peer: &str) -> Option<IpAddr> {
    peer.parse::<SocketAddr>().ok().map(|address| address.ip().to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_referral_is_for_one_prompt_connection_of_its_host() {
        let mut referrals = Referrals::default();
        let host = IpAddr::from([10, 0, 0, 1]);
        referrals.add(host, 0);
        assert!(!referrals.claim("10.0.0.2:700", 1));
        assert!(referrals.claim("[::ffff:10.0.0.1]:700", 1));
        assert!(!referrals.claim("10.0.0.1:701", 1));
        (0..2 * REFERRALS_MAX).for_each(|_| referrals.add(host, 0));
        assert_eq!(referrals.0.len(), REFERRALS_MAX);
        assert!(!referrals.claim("10.0.0.1:702", REFERRAL_TTL_MS));
    }
}
