//! The messages that a Sentinel publishes when the topology changes.
//!
//! Those about an election among Sentinels and about reconfiguring replicas have no counterpart.

use velodrome_ring::NodeId;
use velodrome_ring::cluster::NodeInfo;

use crate::cluster::long_id;
use crate::sentinel::addresses::{Addresses, are_same, joined};
use crate::sentinel::topology::{Health, Instance, Topology};

/// The channels on which clients trust a Sentinel about addresses and failures.
const CHANNELS: [&str; 9] = [
    "+switch-master",
    "+slave",
    "+sentinel",
    "+sdown",
    "-sdown",
    "+odown",
    "-odown",
    "+reboot",
    "+slave-reconf-done",
];

/// Whether only the node itself may publish on a channel. Sentinel clients subscribe on connections
/// that look like any other.
#[inline]
pub(crate) fn is_reserved(channel: &[u8]) -> bool {
    CHANNELS.iter().any(|it| it.as_bytes() == channel)
}

#[derive(Debug)]
pub(crate) struct Event<'a> {
    channel: &'static str,
    subject: Subject<'a>,
    /// The master at the time of the event.
    master: &'a NodeInfo,
}

#[derive(Debug)]
enum Subject<'a> {
    Master,
    Verdict { votes: usize, quorum: usize },
    Successor(&'a NodeInfo),
    Replica(&'a NodeInfo),
    Sentinel(&'a NodeInfo),
}

impl<'a> Event<'a> {
    /// What node `me` publishes between two topologies, in order. A node at a new address counts as
    /// another one.
    pub(crate) fn between(before: &'a Topology, after: &'a Topology, me: NodeId) -> Vec<Self> {
        let old = before.master();
        let master = &after.master().info;
        let mut events = Vec::new();
        let mut report =
            |channel, subject| events.push(Self { channel, subject, master: &old.info });
        let now = after.instances().iter().find(|it| are_same(&it.info, &old.info));
        let health = now.map_or(old.health, |it| it.health);
        if let Some(channel) = sdown(old.is_up(), health == Health::Up) {
            report(channel, Subject::Master);
        }
        match (old.health == Health::Down, health == Health::Down) {
            (false, true) => {
                let votes = after.up_count();
                let quorum = after.quorum();
                report("+odown", Subject::Verdict { votes, quorum });
            }
            (true, false) => report("-odown", Subject::Master),
            _ => {}
        }
        let has_switched = !are_same(&old.info, master);
        if has_switched {
            report("+switch-master", Subject::Successor(master));
        }
        // A new master's replicas are all announced anew.
        let known = before.replicas().iter().filter(|_| !has_switched);
        for (channel, node) in changes(known, after.replicas().iter(), "+slave") {
            events.push(Self { channel, subject: Subject::Replica(node), master });
        }
        for (channel, node) in changes(before.sentinels(me), after.sentinels(me), "+sentinel") {
            events.push(Self { channel, subject: Subject::Sentinel(node), master });
        }
        events
    }

    pub(crate) fn channel(&self) -> &'static str {
        self.channel
    }

    /// The message for a client that knows the master as `name`.
    pub(crate) fn message(&self, name: &str, addresses: &Addresses) -> String {
        let spaced = |(host, port): (&str, u16)| format!("{host} {port}");
        let master = format!("{name} {}", spaced(addresses.data(self.master)));
        match self.subject {
            Subject::Master => format!("master {master}"),
            Subject::Verdict { votes, quorum } => {
                format!("master {master} #quorum {votes}/{quorum}")
            }
            Subject::Successor(node) => format!("{master} {}", spaced(addresses.data(node))),
            Subject::Replica(node) => {
                let address = addresses.data(node);
                format!("slave {} {} @ {master}", joined(address), spaced(address))
            }
            Subject::Sentinel(node) => {
                let id = long_id(node.member.node);
                let address = addresses.sentinel(node);
                format!("sentinel {id} {} @ {master}", spaced(address))
            }
        }
    }
}

/// The channel and the node of each event between two lists. Sentinel has no event for an instance
/// that is removed, so that one goes down.
fn changes<'a>(
    before: impl Iterator<Item = &'a Instance> + Clone,
    after: impl Iterator<Item = &'a Instance> + Clone,
    added: &'static str,
) -> Vec<(&'static str, &'a NodeInfo)> {
    let is_gone = |old: &&Instance| !after.clone().any(|it| are_same(&it.info, &old.info));
    let gone = before.clone().filter(is_gone).filter(|it| it.is_up());
    let mut changes: Vec<_> = gone.map(|it| ("+sdown", &it.info)).collect();
    for new in after {
        let old = before.clone().find(|it| are_same(&it.info, &new.info));
        let addition = old.is_none().then_some(added);
        let transition = sdown(old.is_none_or(Instance::is_up), new.is_up());
        changes.extend(addition.into_iter().chain(transition).map(|channel| (channel, &new.info)));
    }
    changes
}

fn sdown(was_up: bool, is_up: bool) -> Option<&'static str> {
    (was_up != is_up).then_some(if is_up { "-sdown" } else { "+sdown" })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use velodrome_config::{Config, parse_peers};
    use velodrome_ids::GroupId;
    use velodrome_ring::cluster::{Change, Cluster, Layout};
    use velodrome_ring::replication::{Member, Proposal};

    use super::*;
    use crate::session::Profile;

    fn member(node: u64, incarnation: u64) -> Member {
        Member { node: NodeId(node), incarnation }
    }

    fn join(member: Member, host: &str) -> Change {
        let client_host = host.to_owned();
        let resp_port = 6379;
        Change::Join(NodeInfo { member, client_host, resp_port, cores: 1, ..NodeInfo::default() })
    }

    /// Nodes a, b and c with spread primaries, as node c sees them.
    struct Observer {
        cluster: Cluster,
        topology: Topology,
    }

    impl Observer {
        fn new() -> Self {
            let mut cluster = Cluster::new(Layout { copies: 3, virtual_nodes: 10 });
            for (node, host) in [(1, "a"), (2, "b"), (3, "c")] {
                cluster.apply(join(member(node, node), host));
            }
            let topology = Topology::of(&cluster, &BTreeSet::new(), None).unwrap();
            Self { cluster, topology }
        }

        fn sees(&mut self, change: Option<Change>, unreachable: &[u64]) -> Vec<String> {
            change.into_iter().for_each(|change| _ = self.cluster.apply(change));
            let unreachable = unreachable.iter().map(|node| NodeId(*node)).collect();
            let after = Topology::of(&self.cluster, &unreachable, None).unwrap();
            let before = std::mem::replace(&mut self.topology, after);
            let config = Config { peers: parse_peers("a:1,b:1").unwrap(), ..Config::default() };
            let addresses = Addresses::of(&config, &Profile::default());
            let describe = |event: &Event<'_>| {
                let text = format!("{} {}", event.channel(), event.message("m", &addresses));
                let text = text.replace(" 6379", "");
                text.split(' ').filter(|word| word.len() != 40).collect::<Vec<_>>().join(" ")
            };
            Event::between(&before, &self.topology, NodeId(3)).iter().map(describe).collect()
        }
    }

    #[test]
    fn a_failed_master_is_replaced_and_returns_as_a_replica() {
        let mut observer = Observer::new();
        let down = Change::Down { member: member(1, 1), is_down: true };
        let failover = [
            "+sdown master m a",
            "+odown master m a #quorum 2/2",
            "+switch-master m a b",
            "+slave slave a:6379 a @ m b",
            "+sdown slave a:6379 a @ m b",
            "+slave slave c:6379 c @ m b",
            "+sdown sentinel a @ m b",
        ];
        assert_eq!(observer.sees(Some(down), &[]), failover);
        let restart = ["-sdown slave a:6379 a @ m b", "-sdown sentinel a @ m b"];
        let appoint = Proposal::Appoint { revision: 0, copies: vec![member(2, 2)] };
        assert!(
            observer.sees(Some(Change::Groups(vec![(GroupId::FIRST, appoint)])), &[]).is_empty()
        );
        let up = Change::Down { member: member(1, 1), is_down: false };
        assert_eq!(observer.sees(Some(up), &[]), restart);
        assert!(observer.sees(Some(join(member(1, 9), "a")), &[]).is_empty());
    }

    #[test]
    fn a_node_that_is_cut_off_announces_no_master() {
        let mut observer = Observer::new();
        let isolation = [
            "+sdown master m a",
            "+sdown slave b:6379 b @ m a",
            "+sdown sentinel a @ m a",
            "+sdown sentinel b @ m a",
        ];
        assert_eq!(observer.sees(None, &[1, 2]), isolation);
        assert_eq!(observer.sees(None, &[]), isolation.map(|it| it.replace('+', "-")));
    }

    #[test]
    fn nodes_join_move_and_leave() {
        let mut observer = Observer::new();
        let at = |host| {
            [
                format!("+slave slave {host}:6379 {host} @ m a"),
                format!("+sentinel sentinel {host} @ m a"),
            ]
        };
        let gone = |host| {
            [
                format!("+sdown slave {host}:6379 {host} @ m a"),
                format!("+sdown sentinel {host} @ m a"),
            ]
        };
        assert_eq!(observer.sees(Some(join(member(0, 8), "d")), &[]), at("d"));
        let [replica, sentinel] = at("e");
        let [old_replica, old_sentinel] = gone("d");
        let moved = [old_replica, replica, old_sentinel, sentinel];
        assert_eq!(observer.sees(Some(join(member(0, 9), "e")), &[]), moved);
        assert_eq!(observer.sees(Some(Change::Forget(NodeId(0))), &[]), gone("e"));
    }
}
