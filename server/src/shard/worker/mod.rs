//! The worker: the half of a shard that serves connections. It knows no key's value.
//!
//! | module | job |
//! |---|---|
//! | `clients`, `users` | sessions and their permissions |
//! | `backlog` | clients with requests that are left over from earlier turns |
//! | `waits`, `forwarding` | clients that wait for an element, or for a primary |
//! | `slow_clients` | clients that are idle, or do not read |
//! | `lost_replies` | clients whose replies a failover has taken |
//! | `pubsub`, `tracking`, `monitors` | messages that clients have not asked for one by one |

pub(crate) mod backlog;
pub(crate) mod clients;
pub(crate) mod forwarding;
pub(crate) mod lost_replies;
mod monitors;
mod pubsub;
pub(crate) mod slow_clients;
mod tracking;
mod users;
mod waits;

use std::rc::Rc;

use velodrome_access::Access;
use velodrome_control::Operation;
use velodrome_protocol::command::Shutdown;

use crate::mail::batch::Ticket;
use crate::shard::env::Env;
use crate::shard::host::ShardHost;
use crate::shard::worker::clients::Sessions;
use crate::shard::worker::forwarding::Forwarding;
use crate::shard::worker::pubsub::PubSub;
use crate::tracking::TrackingClients;
use crate::transaction::table::Transactions;

/// A shard's clients, with their transactions, subscriptions and scripts.
pub(crate) struct Worker {
    pub(crate) access: Access,
    /// Commands must be checked before they run; see `Shard::restrict`.
    pub(crate) restricted: bool,
    pub(crate) scratch: Vec<u8>,
    /// A client sent SHUTDOWN.
    pub(crate) shutdown_requested: Option<Shutdown>,
    /// This shard has done work for another shard since the last tick.
    pub(crate) served_other_shard: bool,
    pub(crate) sessions: Sessions,
    pub(crate) forwarding: Forwarding,
    /// Administrative operations on the cluster, users, functions or scripts, each with a ticket if
    /// a client is waiting for the reply.
    pub(crate) operations: Vec<(Option<Ticket>, Operation)>,
    /// The transactions that this shard coordinates.
    pub(crate) transactions: Transactions,
    /// The node had awaited slots at the last horizon; see `AwaitedSlots`.
    pub(crate) has_awaited_slots: bool,
    pub(crate) host: Rc<ShardHost>,
    pub(crate) pubsub: PubSub,
    pub(crate) tracking: TrackingClients,
}

impl Worker {
    pub(super) fn new(env: &Env) -> Self {
        Self {
            access: Access { users: env.node_state.users.get(), ..Access::default() },
            restricted: false,
            scratch: Vec::new(),
            shutdown_requested: None,
            served_other_shard: false,
            sessions: Sessions::default(),
            forwarding: Forwarding::default(),
            operations: Vec::new(),
            transactions: Transactions::default(),
            has_awaited_slots: false,
            host: Rc::new(ShardHost::new(env.node_state.clone())),
            pubsub: PubSub::default(),
            tracking: TrackingClients::default(),
        }
    }
}
