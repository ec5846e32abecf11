//! Carries the clients of requests, and their node's thresholds, across one link.
//!
//! Each crosses once, and again when it has changed, at the end of the first batch that needs it. The
//! receiver restores them in every batch, so the request path finds them as in one of its own node.
//! A client is remembered until another gets the index of its connection.

use std::sync::{Arc, Weak};

use hashbrown::HashMap;
use velodrome_acl::user::User;
use velodrome_ids::ShardId;
use velodrome_metrics::slow_log::Thresholds;

use crate::mail::batch::{BatchEntry, Message, MessageBatch};
use crate::mail::client::{Client, Introduction};

/// How many users a link keeps parsed.
const USERS_MAX: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Callers {
    sent: HashMap<usize, Weak<Client>>,
    sent_thresholds: Option<Thresholds>,
    received: HashMap<usize, Arc<Client>>,
    received_thresholds: Option<Thresholds>,
    /// Admission must tell their requests from those of Redis clients.
    has_http_clients: bool,
    /// By name and permissions.
    users: HashMap<(String, String), Arc<User>>,
}

impl Callers {
    /// Adds what the receiver of a batch with requests does not know yet.
    pub(crate) fn send(&mut self, batch: &mut MessageBatch, thresholds: Thresholds) {
        if self.sent_thresholds.replace(thresholds) != Some(thresholds) {
            batch.push_message(Message::Thresholds(thresholds));
        }
        // The receiver takes them from the end, and so in their first order.
        let mut introductions = Vec::new();
        for client in &batch.clients {
            let known = self.sent.entry(client.identity.conn.index()).or_default();
            if !std::ptr::eq(known.as_ptr(), &**client) {
                *known = Arc::downgrade(client);
                introductions.push(Message::Client(client.introduction()));
            }
        }
        introductions.into_iter().rev().for_each(|it| batch.push_message(it));
    }

    /// Restores the clients and the thresholds of a batch from the shard at `from`.
    pub(crate) fn receive(&mut self, batch: &mut MessageBatch, from: ShardId) {
        if self.has_http_clients
            || !self.received.is_empty() && batch.requests.iter().any(|it| it.needs_client())
        {
            for entry in &batch.entries {
                if let BatchEntry::Requests(run) = entry {
                    batch.clients.extend(self.received.get(&run.conn.index()).cloned());
                }
            }
        }
        while let Some(Message::Client(introduction)) = batch.last_message_mut() {
            let client = Arc::new(self.client_of(introduction, from));
            self.has_http_clients |= client.is_http;
            self.received.insert(client.identity.conn.index(), client.clone());
            batch.clients.push(client);
            batch.entries.pop_back();
        }
        if let Some(Message::Thresholds(thresholds)) = batch.last_message_mut() {
            self.received_thresholds = Some(*thresholds);
            batch.entries.pop_back();
        }
        batch.thresholds = self.received_thresholds;
    }

    fn client_of(&mut self, introduction: &Introduction, from: ShardId) -> Client {
        let Introduction { identity, user: name, permissions, is_http } = introduction;
        if self.users.len() >= USERS_MAX {
            self.users.clear();
        }
        let user = self.users.entry((name.clone(), permissions.clone())).or_insert_with(|| {
            Arc::new(User::parse(name, permissions).unwrap_or_else(|error| {
                tracing::warn!(
                    user = name,
                    error,
                    "a user's rules need a later release: finish the rolling upgrade"
                );
                User::new(name)
            }))
        });
        Client::new(identity.clone(), from, Some(user.clone()), *is_http)
    }
}
