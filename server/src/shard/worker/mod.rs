//! The worker: the half of a shard that serves connections. It knows no key's value.
//!
//! | module | job |
//! |---|---|
//! | `clients`, `users` | sessions and their permissions |
//! | `memcached_login` | tells a memcached client's login from an ordinary `set` |
//! | `backlog` | clients with requests that are left over from earlier turns |
//! | `waits`, `forwarding` | clients that wait for an element, or for a primary |
//! | `slow_clients` | clients that are idle, or do not read |
//! | `lost_replies` | clients whose replies a failover has taken |
//! | `pubsub`, `tracking`, `monitors` | messages that clients have not asked for one by one |
//! | `subscriber_counts`, `echoes` | what other nodes must know of those clients, and the replies that wait until they do |
//! | `sentinel` | clients that must move to a new master |
//! | `drain`, `moving` | the clients of a node that stops |

pub(crate) mod backlog;
pub(crate) mod clients;
mod drain;
pub(crate) mod echoes;
pub(crate) mod forwarding;
pub(crate) mod lost_replies;
pub(crate) mod memcached_login;
pub(crate) mod monitors;
mod moving;
mod pubsub;
mod scripts;
mod sentinel;
pub(crate) mod slow_clients;
pub(crate) mod subscriber_counts;
mod tracking;
pub(crate) mod users;
mod waits;

use std::rc::Rc;
use std::sync::Arc;

use velodrome_acl::Access;
use velodrome_control::Operation;

use crate::mail::batch::Ticket;
use crate::sentinel::topology::Topology;
use crate::shard::env::Env;
use crate::shard::host::ShardHost;
use crate::shard::worker::clients::Sessions;
use crate::shard::worker::echoes::Echoes;
use crate::shard::worker::forwarding::Forwarding;
use crate::shard::worker::pubsub::PubSub;
use crate::tracking::TrackingClients;
use crate::transaction::table::Transactions;

/// A shard's clients, with their transactions, subscriptions and scripts.
pub(crate) struct Worker {
    access: Access,
    sessions: Sessions,
    forwarding: Forwarding,
    /// Administrative operations on the cluster, users, functions or scripts, each with a ticket if
    /// a client is waiting for the reply.
    operations: Vec<(Option<Ticket>, Operation)>,
    /// The transactions that this shard coordinates.
    transactions: Transactions,
    host: Rc<ShardHost>,
    pubsub: PubSub,
    echoes: Echoes,
    tracking: TrackingClients,
    /// What the subscribers of Sentinel's events know.
    announced_topology: Option<Arc<Topology>>,
}

impl Worker {
    pub(super) fn new(env: &Env) -> Self {
        Self {
            access: Access { users: env.node_state.users.get(), ..Access::default() },
            sessions: Sessions::default(),
            forwarding: Forwarding::default(),
            operations: Vec::new(),
            transactions: Transactions::default(),
            host: Rc::new(ShardHost::new(env.node_state.clone())),
            pubsub: PubSub::default(),
            echoes: Echoes::default(),
            tracking: TrackingClients::default(),
            announced_topology: None,
        }
    }

    /// CONFIG RESETSTAT.
    pub(crate) fn reset_stats(&mut self) {
        let Sessions { accepted, rejected, evicted, input_bytes, output_bytes, .. } =
            &mut self.sessions;
        (*accepted, *rejected, *evicted, *input_bytes, *output_bytes) = (0, 0, 0, 0, 0);
        self.sessions.lost_subscribers = 0;
        self.access.denials.counts = Default::default();
    }

    #[inline]
    pub(crate) fn clients(&self) -> &Sessions {
        &self.sessions
    }

    #[inline]
    pub(crate) fn clients_mut(&mut self) -> &mut Sessions {
        &mut self.sessions
    }

    #[inline]
    pub(crate) fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    #[inline]
    pub(crate) fn transactions_mut(&mut self) -> &mut Transactions {
        &mut self.transactions
    }

    pub(crate) fn access(&self) -> &Access {
        &self.access
    }

    pub(crate) fn access_mut(&mut self) -> &mut Access {
        &mut self.access
    }

    pub(crate) fn forwarding(&self) -> &Forwarding {
        &self.forwarding
    }

    pub(crate) fn forwarding_mut(&mut self) -> &mut Forwarding {
        &mut self.forwarding
    }

    pub(crate) fn operations_mut(&mut self) -> &mut Vec<(Option<Ticket>, Operation)> {
        &mut self.operations
    }

    pub(crate) fn host(&self) -> &Rc<ShardHost> {
        &self.host
    }

    pub(crate) fn pubsub(&self) -> &PubSub {
        &self.pubsub
    }

    pub(crate) fn tracking(&self) -> &TrackingClients {
        &self.tracking
    }
}
