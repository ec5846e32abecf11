//! CLIENT TRACKING on a shard: registers reads and prefixes, and delivers invalidations (see
//! `tracking/`).

use std::ops::Range;
use std::sync::Arc;

use velodrome_net::ConnId;
use velodrome_protocol::command::Tracking as TrackingOptions;
use velodrome_protocol::resp::{Encoder, Proto};

use crate::limits::{INVALIDATIONS_WAITING_MAX, SUBSCRIBER_OUTPUT_BYTES_MAX};
use crate::mail::batch::{BatchEntry, Message};
use crate::session::Session;
use crate::session::output::push;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::tracking::{
    Invalidation, Reader, ReaderLimits, SharedBytes, Tracking, validate_options,
};

impl Shard {
    /// CLIENT TRACKING
    pub(crate) fn track(
        &mut self,
        session: &mut Session,
        options: &TrackingOptions<'_>,
        out: &mut Encoder<'_>,
    ) {
        if options.redirect.is_some_and(|id| !self.node_state.may_have_client(id)) {
            return out.error("ERR The client ID you want redirect to does not exist");
        }
        if !options.on {
            self.end_tracking(session);
            return out.ok();
        }
        if let Some(error) = validate_options(session.tracking.as_deref(), options) {
            return out.error(&error);
        }
        let TrackingOptions { redirect, broadcast, opt_in, opt_out, no_loop, .. } = *options;
        let before = session.tracking.take().map(|before| before.prefixes);
        let mut prefixes = before.unwrap_or_default();
        let mut added: Vec<Box<[u8]>> = options.prefixes().map(Box::from).collect();
        if broadcast && prefixes.is_empty() && added.is_empty() {
            added.push(Box::default());
        }
        let mut is_new = false;
        for prefix in &added {
            let clients = self.tracking.prefixes.entry(Arc::from(&prefix[..])).or_default();
            *clients += 1;
            is_new |= *clients == 1;
        }
        prefixes.append(&mut added);
        prefixes.sort_unstable();
        let redirect = redirect.filter(|id| *id != 0);
        let tracking = Tracking {
            redirect,
            broadcast,
            prefixes,
            opt_in,
            opt_out,
            no_loop,
            ..Tracking::default()
        };
        self.tracking.conns.insert(session.id, session.conn);
        session.profile.has_tracked = true;
        if broadcast {
            self.tracking.listeners.insert(session.id, session.conn);
        }
        if is_new {
            self.send_prefixes();
        }
        session.tracking = Some(Box::new(tracking));
        out.ok();
    }

    /// Ends CLIENT TRACKING, if it is on.
    pub(crate) fn end_tracking(&mut self, session: &mut Session) {
        let Some(tracking) = session.tracking.take() else { return };
        self.tracking.conns.remove(&session.id);
        self.tracking.listeners.remove(&session.id);
        let all = &mut self.tracking.prefixes;
        let before = all.len();
        for prefix in &tracking.prefixes {
            all.entry(Arc::from(&prefix[..])).and_modify(|clients| *clients -= 1);
        }
        all.retain(|_, clients| *clients > 0);
        if all.len() < before {
            self.send_prefixes();
        }
    }

    /// Removes a disconnected tracking client from the tracking tables of all shards.
    pub(crate) fn forget_reader(&mut self, client: u64) {
        for shard in self.linked_shards() {
            self.send(shard, Message::StopTracking { client });
        }
    }

    /// Sends all shards the BCAST prefixes of this shard's clients.
    fn send_prefixes(&mut self) {
        let mut prefixes: Vec<Arc<[u8]>> = self.tracking.prefixes.keys().cloned().collect();
        prefixes.sort_unstable();
        for shard in self.linked_shards() {
            self.send(
                shard,
                Message::TrackPrefixes(prefixes.iter().cloned().map(SharedBytes).collect()),
            );
        }
    }

    /// The shards of this node and of all nodes to which there is a link.
    fn linked_shards(&self) -> Vec<u16> {
        let is_linked = |shard: &u16| self.routes.is_local(*shard) || self.has_link(*shard);
        (0..self.routes.end()).filter(is_linked).collect()
    }

    /// Replaces the BCAST prefixes registered for a shard's clients.
    pub(crate) fn listen(&mut self, shard: u16, prefixes: Vec<SharedBytes>) {
        let prefixes = prefixes.into_iter().map(|prefix| prefix.0).collect();
        let is_new = self.engine.effects_mut().readers.set_prefixes(shard, prefixes);
        self.engine.effects_mut().refresh_listeners();
        // Local shards send their prefixes before any read by their clients.
        if is_new && !self.routes.is_local(shard) {
            self.send_stale(shard, Invalidation::All);
        }
    }

    /// Records that a client of this or another shard has read these keys.
    pub(crate) fn remember_reader<'a>(
        &mut self,
        reader: Reader,
        keys: impl Iterator<Item = &'a [u8]>,
    ) {
        let keys_max = match self.config.tracking_keys_max {
            0 => usize::MAX,
            max => max.div_ceil(self.node_state.shard_count()),
        };
        let max = ReaderLimits { keys: keys_max, bytes: self.table_bytes_max() };
        let readers = &mut self.engine.effects_mut().readers;
        keys.for_each(|key| readers.record_read(key, reader, max));
        self.engine.effects_mut().refresh_listeners();
    }

    /// Invalidates everything after a link has closed, since messages may have been lost in both
    /// directions.
    pub(crate) fn lose_tracking(&mut self, addresses: &Range<u16>, wire: &mut impl Wire) {
        self.invalidate_all(wire);
        for shard in self.engine.effects().readers.tracking_shards() {
            if addresses.contains(&shard) {
                self.send_stale(shard, Invalidation::All);
            }
        }
    }

    /// Resends this shard's BCAST prefixes, which other nodes may not have yet.
    pub(crate) fn repeat_prefixes(&mut self) {
        if !self.tracking.prefixes.is_empty() {
            self.send_prefixes();
        }
    }

    /// Sends invalidations to the shards whose clients may have cached the changed keys.
    pub(crate) fn tell_readers(&mut self) {
        let (flushed_shards, invalidations) =
            self.engine.effects_mut().readers.take_invalidations();
        for shard in flushed_shards {
            self.send_stale(shard, Invalidation::All);
        }
        for (shard, invalidations) in invalidations {
            self.send_stale(shard, invalidations);
        }
    }

    pub(crate) fn send_stale(&mut self, shard: u16, invalidation: Invalidation) {
        let entries = &mut self.mail.outbox[usize::from(shard)].entries;
        if let Some(BatchEntry::Message(message)) = entries.back_mut()
            && let Message::Invalidate(pending) = &mut **message
        {
            if pending.len() < INVALIDATIONS_WAITING_MAX {
                pending.push(invalidation);
            } else {
                *pending = vec![Invalidation::All];
            }
            return;
        }
        entries.push_back(BatchEntry::Message(Box::new(Message::Invalidate(vec![invalidation]))));
    }

    /// Delivers invalidations to this shard's clients.
    pub(crate) fn invalidate(&mut self, invalidations: Vec<Invalidation>, wire: &mut impl Wire) {
        for invalidation in invalidations {
            match invalidation {
                Invalidation::All => self.invalidate_all(wire),
                Invalidation::Read { client, key } => {
                    if let Some(conn) = self.tracking.conns.get(&client) {
                        self.invalidate_at(*conn, Some(&key), wire);
                    }
                }
                Invalidation::Prefixed { by, key } => {
                    let others = self.tracking.listeners.iter().filter(|(id, _)| **id != by);
                    let conns: Vec<ConnId> = others.map(|(_, conn)| *conn).collect();
                    let listens = |conn: &ConnId| {
                        let tracking = self.session(*conn).and_then(|it| it.tracking.as_ref());
                        tracking.is_some_and(|tracking| tracking.matches_prefix(&key))
                    };
                    let conns: Vec<ConnId> = conns.into_iter().filter(listens).collect();
                    conns.into_iter().for_each(|conn| self.invalidate_at(conn, Some(&key), wire));
                }
            }
        }
    }

    /// Makes all tracking clients of this shard flush their caches.
    pub(crate) fn invalidate_all(&mut self, wire: &mut impl Wire) {
        let conns: Vec<ConnId> = self.tracking.conns.values().copied().collect();
        conns.into_iter().for_each(|conn| self.invalidate_at(conn, None, wire));
    }

    /// Writes an invalidation for one client, or passes it on to where it is redirected.
    fn invalidate_at(&mut self, conn: ConnId, key: Option<&Arc<[u8]>>, wire: &mut impl Wire) {
        let Some(session) = self.session(conn) else { return };
        let (from, redirect) = (session.id, session.tracking.as_ref().and_then(|it| it.redirect));
        if let Some(to) = redirect {
            let shard = self.node_state.shard_of_client(to);
            return self.send(shard, Message::RedirectInvalidation { from, to, key: key.cloned() });
        }
        // As in Redis, a RESP2 client receives invalidations only through REDIRECT.
        if session.proto == Proto::Resp3 {
            write_invalidation(session, key, wire);
        }
    }

    /// Writes an invalidation to a REDIRECT target. In RESP2 the target must have a subscription.
    pub(crate) fn redirected(
        &mut self,
        (from, to): (u64, u64),
        key: Option<&Arc<[u8]>>,
        wire: &mut impl Wire,
    ) {
        match self.sessions.by_conn.iter_mut().flatten().find(|session| session.id == to) {
            Some(session) if session.proto == Proto::Resp2 && session.topics.is_none() => {}
            Some(session) => write_invalidation(session, key, wire),
            None => self
                .send(self.node_state.shard_of_client(from), Message::RedirectBroken { from, to }),
        }
    }

    /// Notifies client `from` that its REDIRECT target has disconnected.
    pub(crate) fn redirect_broken(&mut self, from: u64, to: u64, wire: &mut impl Wire) {
        let Some(conn) = self.tracking.conns.get(&from).copied() else { return };
        let Some(session) = self.session(conn) else { return };
        if let Some(tracking) = &mut session.tracking {
            tracking.is_broken = true;
        }
        if session.proto == Proto::Resp3 {
            push(session, wire, |out| {
                out.push(2);
                out.bulk_str("tracking-redir-broken");
                out.integer(to as i64);
            });
        }
    }
}

fn write_invalidation(session: &mut Session, key: Option<&Arc<[u8]>>, wire: &mut impl Wire) {
    let proto = session.proto;
    push(session, wire, |out| {
        if proto == Proto::Resp3 {
            out.push(2);
            out.bulk_str("invalidate");
        } else {
            out.push(3);
            out.bulk_str("message");
            out.bulk_str("__redis__:invalidate");
        }
        match key {
            Some(key) => {
                out.array(1);
                out.bulk(key);
            }
            None => out.null(),
        }
    });
    let buffered_bytes = wire.buffered_bytes(session.conn) + session.replies.ready_bytes();
    if buffered_bytes > SUBSCRIBER_OUTPUT_BYTES_MAX {
        tracing::warn!(client = session.id, "closed a client that does not read invalidations");
        wire.abort(session.conn);
    }
}
