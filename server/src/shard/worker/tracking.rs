//! CLIENT TRACKING on a shard: registers reads and prefixes, and delivers invalidations (see
//! `tracking/`).

use std::sync::Arc;

use velodrome_net::ConnId;
use velodrome_protocol::command::Tracking as TrackingOptions;
use velodrome_protocol::resp::{Encoder, Proto};

use crate::mail::batch::Message;
use crate::session::Session;
use crate::session::output::{push, send_pushes};
use crate::session::wire::Wire;
use crate::shard::env::Env;
use crate::shard::worker::Worker;
use crate::shard::worker::slow_clients::enforce_push_limit;
use crate::tracking::{Invalidation, SharedBytes, Tracking, validate_options};

impl Worker {
    /// CLIENT TRACKING
    pub(crate) fn track(
        &mut self,
        env: &mut Env,
        session: &mut Session,
        options: &TrackingOptions<'_>,
        out: &mut Encoder<'_>,
    ) {
        if options.redirect.is_some_and(|id| !env.node_state.may_have_client(id)) {
            return out.error("ERR The client ID you want redirect to does not exist");
        }
        if !options.on {
            self.end_tracking(env, session);
            return out.ok();
        }
        if let Some(error) = validate_options(session.tracking(), options) {
            return out.error(&error);
        }
        let TrackingOptions { redirect, broadcast, opt_in, opt_out, no_loop, .. } = *options;
        let before = session.tracking_mut().take().unwrap_or_default();
        let Tracking { mut prefixes, has_read_replica, .. } = *before;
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
            has_read_replica,
            ..Tracking::default()
        };
        self.tracking.conns.insert(session.id(), session.conn());
        session.profile_mut().has_tracked = true;
        if broadcast {
            self.tracking.listeners.insert(session.id(), session.conn());
        }
        if is_new {
            self.send_prefixes(env);
        }
        *session.tracking_mut() = Some(Box::new(tracking));
        out.ok();
    }

    /// Ends CLIENT TRACKING, if it is on.
    pub(crate) fn end_tracking(&mut self, env: &mut Env, session: &mut Session) {
        let Some(tracking) = session.tracking_mut().take() else { return };
        self.tracking.conns.remove(&session.id());
        self.tracking.listeners.remove(&session.id());
        let all = &mut self.tracking.prefixes;
        let before = all.len();
        for prefix in &tracking.prefixes {
            all.entry(Arc::from(&prefix[..])).and_modify(|clients| *clients -= 1);
        }
        all.retain(|_, clients| *clients > 0);
        if all.len() < before {
            self.send_prefixes(env);
        }
    }

    /// Removes a disconnected tracking client from the tracking tables of all shards.
    pub(crate) fn forget_reader(&mut self, env: &mut Env, client: u64) {
        for shard in env.linked_shards() {
            env.send(shard, Message::StopTracking { client });
        }
    }

    /// Sends all shards the BCAST prefixes of this shard's clients.
    fn send_prefixes(&mut self, env: &mut Env) {
        let mut prefixes: Vec<_> =
            self.tracking.prefixes.keys().cloned().map(SharedBytes).collect();
        prefixes.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        for shard in env.linked_shards() {
            env.send(shard, Message::TrackPrefixes(prefixes.clone()));
        }
    }

    /// Resends this shard's BCAST prefixes, which other nodes may not have yet.
    pub(crate) fn repeat_prefixes(&mut self, env: &mut Env) {
        if !self.tracking.prefixes.is_empty() {
            self.send_prefixes(env);
        }
    }

    /// Delivers invalidations to this shard's clients.
    pub(crate) fn invalidate(
        &mut self,
        env: &mut Env,
        invalidations: Vec<Invalidation>,
        wire: &mut impl Wire,
    ) {
        let mut prefixed = Vec::new();
        for invalidation in invalidations {
            match invalidation {
                Invalidation::All => self.invalidate_all(env, wire),
                Invalidation::Read { client, key } => {
                    let Some(conn) = self.tracking.conns.get(&client).copied() else { continue };
                    let tracking = self.session(conn).and_then(|it| it.tracking());
                    if tracking.is_some_and(|it| it.wants_invalidation_of_read(&key)) {
                        self.invalidate_at(env, conn, Some(&[key]), wire);
                    }
                }
                Invalidation::Prefixed { by, key } => prefixed.push((by, key)),
            }
        }
        if !prefixed.is_empty() {
            self.broadcast(env, &prefixed, wire);
        }
    }

    /// Tells this shard's BCAST clients of changed keys, each of which comes with the client that is not told.
    fn broadcast(&mut self, env: &mut Env, changes: &[(u64, Arc<[u8]>)], wire: &mut impl Wire) {
        let listeners: Vec<(u64, ConnId)> =
            self.tracking.listeners.iter().map(|(id, conn)| (*id, *conn)).collect();
        for (id, conn) in listeners {
            let Some(tracking) = self.session(conn).and_then(|it| it.tracking()) else {
                continue;
            };
            let keys = changes.iter().filter(|(by, _)| *by != id).map(|(_, key)| key);
            for group in tracking.group_by_prefix(keys) {
                self.invalidate_at(env, conn, Some(&group), wire);
            }
        }
    }

    /// Makes all tracking clients of this shard flush their caches.
    pub(crate) fn invalidate_all(&mut self, env: &mut Env, wire: &mut impl Wire) {
        let conns: Vec<ConnId> = self.tracking.conns.values().copied().collect();
        conns.into_iter().for_each(|conn| self.invalidate_at(env, conn, None, wire));
    }

    /// Writes an invalidation for one client, or passes it on to where it is redirected.
    fn invalidate_at(
        &mut self,
        env: &mut Env,
        conn: ConnId,
        keys: Option<&[Arc<[u8]>]>,
        wire: &mut impl Wire,
    ) {
        let Some(session) = self.session(conn) else { return };
        let (from, redirect) = (session.id(), session.tracking().and_then(|it| it.redirect));
        if let Some(to) = redirect {
            let message = Message::RedirectInvalidation { from, to, keys: keys.map(<[_]>::to_vec) };
            return env.send(env.node_state.shard_of_client(to), message);
        }
        // As in Redis, a RESP2 client receives invalidations only through REDIRECT.
        if session.proto() == Proto::Resp3 {
            write_invalidation(env, session, keys, wire);
            self.note_queued(conn);
        }
    }

    /// Writes an invalidation to a REDIRECT target. In RESP2 the target must have a subscription.
    pub(crate) fn redirected(
        &mut self,
        env: &mut Env,
        (from, to): (u64, u64),
        keys: Option<&[Arc<[u8]>]>,
        wire: &mut impl Wire,
    ) {
        let target = self.sessions_mut().find(|it| it.id() == to && !it.is_closing());
        match target {
            Some(session) if session.proto() == Proto::Resp2 && session.topics().is_none() => {}
            Some(session) => {
                let conn = session.conn();
                write_invalidation(env, session, keys, wire);
                self.note_queued(conn);
            }
            None => {
                env.send(env.node_state.shard_of_client(from), Message::RedirectBroken { from, to })
            }
        }
    }

    /// Notifies client `from` that its REDIRECT target has disconnected.
    pub(crate) fn redirect_broken(&mut self, from: u64, to: u64, wire: &mut impl Wire) {
        let Some(conn) = self.tracking.conns.get(&from).copied() else { return };
        let Some(session) = self.session(conn) else { return };
        if let Some(tracking) = session.tracking_mut() {
            tracking.is_broken = true;
        }
        if session.proto() == Proto::Resp3 {
            push(session, wire, |out| {
                out.push(2);
                out.bulk_str("tracking-redir-broken");
                out.integer(to as i64);
            });
            self.note_queued(conn);
        }
    }

    /// Remembers a connection whose latest invalidation waits behind a reply.
    fn note_queued(&mut self, conn: ConnId) {
        let is_queued = self.session(conn).is_some_and(|session| !session.replies().is_empty());
        if is_queued && self.tracking.queued.last() != Some(&conn) {
            self.tracking.queued.push(conn);
        }
    }

    /// Sends the invalidations that wait only for the reply to a blocked command.
    #[cold]
    pub(crate) fn overtake_blocked(&mut self, wire: &mut impl Wire) {
        let mut conns = std::mem::take(&mut self.tracking.queued);
        conns.sort_unstable();
        conns.dedup();
        conns.retain(|conn| {
            let id = self.session(*conn).and_then(|session| session.transaction());
            let is_blocked =
                id.and_then(|id| self.transactions.get(id)).is_some_and(|it| it.is_blocked());
            let Some(session) = self.session(*conn) else { return false };
            let has_sent = is_blocked && send_pushes(session, wire);
            !has_sent && session.replies().ready_bytes() > 0
        });
        self.tracking.queued = conns;
    }
}

fn write_invalidation(
    env: &Env,
    session: &mut Session,
    keys: Option<&[Arc<[u8]>]>,
    wire: &mut impl Wire,
) {
    let proto = session.proto();
    push(session, wire, |out| {
        if proto == Proto::Resp3 {
            out.push(2);
            out.bulk_str("invalidate");
        } else {
            out.push(3);
            out.bulk_str("message");
            out.bulk_str("__redis__:invalidate");
        }
        match keys {
            Some(keys) => out.bulks(keys.iter()),
            None => out.null(),
        }
    });
    enforce_push_limit(env, session, wire);
}
