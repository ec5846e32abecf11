//! What follows from the greetings of the nodes in `--peers` or `--join`.

use serde::{Deserialize, Serialize};
use velodrome_ring::NodeId;

use crate::handshake::{HandshakeError, Hello};
use crate::name::must_yield;

pub(crate) const NAME_TAKEN: &str =
    "another running node has the name of this one: give each node its own --node-id";

#[derive(Debug)]
pub(crate) enum Discovery {
    /// These peers belong to a cluster.
    Cluster(Vec<Contact>),
    /// All peers responded, none belongs to a cluster, and all accept this node as the founder.
    NoCluster { others: usize, has_left_marker: bool },
    /// Another node will found the cluster, or a peer is unusable because of the `problem`.
    Waiting { founder: Founder, problem: Option<String> },
}

/// The node that a node without a cluster accepts as the founder. With different `--peers`, two nodes can
/// each have the smallest id of their own list, but a peer that they share accepts only one of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Founder {
    /// It has no candidate, as with `--join`.
    #[default]
    Any,
    /// It has not probed its peers yet, or has found a cluster.
    None,
    Only(NodeId),
}

/// A member that can pass on a request for admission.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Contact {
    pub(crate) address: String,
    pub(crate) node: NodeId,
}

impl Discovery {
    /// `greetings` has the outcome for each address. An error tells the operator what to change.
    pub(crate) fn of(
        own: &Hello,
        greetings: Vec<(String, Result<Hello, HandshakeError>)>,
        may_found: bool,
        has_left_marker: bool,
    ) -> Result<Discovery, String> {
        let (mut responses, mut rejected, mut unreachable) = (Vec::new(), Vec::new(), Vec::new());
        let mut lists_self = false;
        for (address, greeting) in greetings {
            match greeting {
                // The list may include this node.
                Ok(hello) if hello.process == own.process => {
                    if std::mem::replace(&mut lists_self, true) {
                        return Err(format!(
                            "--peers has this node twice, also as {address}: list each node once, \
                             with its peer port"
                        ));
                    }
                }
                Ok(hello) => responses.push((address, hello)),
                Err(error) if error.is_permanent() => {
                    rejected.push(format!("node {address} cannot be used: {error}"));
                }
                Err(error) => {
                    let cure = match may_found {
                        true => "remove it from --peers on all nodes",
                        false => "give --join a running member",
                    };
                    unreachable.push(format!(
                        "waiting for node {address}: {error}. Start it as a member or, if it is known \
                         to be stopped for good, {cure}"
                    ));
                }
            }
        }
        if responses.iter().any(|(_, other)| must_yield(own, other)) {
            return Err(NAME_TAKEN.to_owned());
        }
        let members = || responses.iter().filter(|(_, other)| other.cluster != 0);
        if let Some((_, first)) = members().next() {
            if members().any(|(_, other)| other.cluster != first.cluster) {
                let error = "the peers belong to different clusters: check --peers and --join";
                return Err(error.to_owned());
            }
            let contacts =
                members().map(|(address, it)| Contact { address: address.clone(), node: it.node });
            return Ok(Discovery::Cluster(contacts.collect()));
        }
        // If most peers reject this node, it is the misconfigured one and exits. Otherwise the
        // rejecting peer does.
        if rejected.len() > responses.len() {
            return Err(rejected.swap_remove(0));
        }
        let problem = rejected.first().or(unreachable.first()).cloned();
        let peers = || responses.iter().map(|(_, other)| other);
        let founder = Founder::among(own, peers());
        let accepts = |other: &Hello| other.node > own.node && other.founder.accepts(own.node);
        if problem.is_some() || !peers().all(accepts) {
            return Ok(Discovery::Waiting { founder, problem });
        }
        Ok(Discovery::NoCluster { others: responses.len(), has_left_marker })
    }
}

impl Founder {
    /// The node with the smallest id, unless a peer knows a smaller one that this node does not list.
    fn among<'a>(own: &Hello, mut peers: impl Iterator<Item = &'a Hello> + Clone) -> Founder {
        let smallest = peers.clone().map(|it| it.node).fold(own.node, NodeId::min);
        match peers.any(|it| matches!(it.founder, Founder::Only(node) if node < smallest)) {
            true => Founder::Any,
            false => Founder::Only(smallest),
        }
    }

    fn accepts(self, node: NodeId) -> bool {
        self == Founder::Any || self == Founder::Only(node)
    }
}
