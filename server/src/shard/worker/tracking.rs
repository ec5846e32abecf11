//! CLIENT TRACKING on a shard: registers reads and prefixes, and delivers invalidations (see
//! `tracking/`).

use std::sync::Arc;

use velodrome_ids::{ShardId, ShardRange};
use velodrome_net::ConnId;
use velodrome_protocol::command::Tracking as TrackingOptions;
use velodrome_protocol::resp::{Encoder, Proto};

use crate::mail::batch::{Message, Scope};
use crate::mail::remote::{address_of_client, is_local_client, local_client_id};
use crate::session::Session;
use crate::session::output::push;
use crate::session::wire::Wire;
use crate::shard::env::Env;
use crate::shard::worker::Worker;
use crate::shard::worker::slow_clients::enforce_push_limit;
use crate::tracking::{
    ChangeOrigin, Invalidation, NO_REDIRECT_TARGET, SharedBytes, Tracking, validate_options,
};

impl Worker {
    /// CLIENT TRACKING
    pub(crate) fn track(
        &mut self,
        env: &mut Env,
        session: &mut Session,
        options: &TrackingOptions<'_>,
        out: &mut Encoder<'_>,
    ) {
        // In a cluster, it is the caller, or `transaction/clients.rs` has looked for it.
        let was_found = env.routes.is_clustered() && session.options().scope == Scope::Cluster;
        if options.redirect.is_some_and(|id| !(was_found || env.node_state.may_have_client(id))) {
            return out.error(NO_REDIRECT_TARGET);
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
        if let Some(to) = redirect.filter(|to| !is_local_client(*to)) {
            send_redirected(env, session.id(), to, Some(&[]));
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
    fn send_prefixes(&self, env: &mut Env) {
        env.linked_shards().into_iter().for_each(|shard| self.send_prefixes_to(env, shard, false));
    }

    /// Sends them again to shards of other nodes, which may have missed changes without them.
    pub(crate) fn repeat_prefixes(&self, env: &mut Env, shards: impl Iterator<Item = ShardId>) {
        for shard in shards.filter(|_| !self.tracking.prefixes.is_empty()) {
            if env.has_link(shard) {
                self.send_prefixes_to(env, shard, true);
            }
        }
    }

    fn send_prefixes_to(&self, env: &mut Env, shard: ShardId, is_late: bool) {
        let mut prefixes: Vec<_> =
            self.tracking.prefixes.keys().cloned().map(SharedBytes).collect();
        prefixes.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        env.send(shard, Message::Prefixes { prefixes, is_late });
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
                Invalidation::Prefixed { by, key } => {
                    prefixed.push((ChangeOrigin::decode(by), key))
                }
            }
        }
        if !prefixed.is_empty() {
            self.broadcast(env, &prefixed, wire);
        }
    }

    /// Tells this shard's BCAST clients of the changed keys in their users' databases.
    fn broadcast(
        &mut self,
        env: &mut Env,
        changes: &[(ChangeOrigin, Arc<[u8]>)],
        wire: &mut impl Wire,
    ) {
        let listeners: Vec<(u64, ConnId)> =
            self.tracking.listeners.iter().map(|(id, conn)| (*id, *conn)).collect();
        for (id, conn) in listeners {
            let Some(session) = self.session(conn) else { continue };
            let (Some(tracking), Some(user)) = (session.tracking(), session.user()) else {
                continue;
            };
            let visible = changes.iter().filter(|(origin, _)| {
                origin.client != id && origin.db.is_none_or(|db| user.sees_database(db))
            });
            let groups = tracking.group_by_prefix(visible.clone().map(|(_, key)| key));
            // A key of an unknown database can neither be named nor be left in the client's cache.
            let is_unknown = visible.clone().any(|(origin, _)| origin.db.is_none());
            if is_unknown && !groups.is_empty() && !user.sees_all_databases() {
                self.invalidate_at(env, conn, None, wire);
                continue;
            }
            for group in groups {
                self.invalidate_at(env, conn, Some(&group), wire);
            }
        }
    }

    /// Makes all tracking clients of this shard flush their caches.
    pub(crate) fn invalidate_all(&mut self, env: &mut Env, wire: &mut impl Wire) {
        let conns: Vec<ConnId> = self.tracking.conns.values().copied().collect();
        conns.into_iter().for_each(|conn| self.invalidate_at(env, conn, None, wire));
    }

    /// Flushes the caches that clients of other nodes keep by redirection to this shard.
    pub(crate) fn flush_own_targets(&mut self, env: &Env, wire: &mut impl Wire) {
        for conn in self.conns(|it| it.profile().is_remote_redirect_target) {
            self.write_invalidation(env, conn, None, wire);
        }
    }

    /// Flushes those that clients of this shard keep by redirection to these shards.
    pub(crate) fn flush_remote_targets(&self, env: &mut Env, shards: ShardRange) {
        let is_there = |to: &u64| address_of_client(*to).is_some_and(|it| shards.contains(it));
        for session in self.sessions() {
            if let Some(to) = session.tracking().and_then(|it| it.redirect).filter(is_there) {
                send_redirected(env, session.id(), to, None);
            }
        }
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
        let from = session.id();
        let redirect = session.tracking().and_then(|it| it.redirect);
        if let Some(to) = redirect {
            return send_redirected(env, from, to, keys);
        }
        // As in Redis, a RESP2 client receives invalidations only through REDIRECT.
        if session.proto() == Proto::Resp3 {
            self.write_invalidation(env, conn, keys, wire);
        }
    }

    /// Takes an invalidation that client `from` of `shard` redirects to client `to` of this shard.
    pub(crate) fn redirected(
        &mut self,
        env: &mut Env,
        shard: ShardId,
        from: u64,
        to: u64,
        keys: Option<Vec<SharedBytes>>,
        wire: &mut impl Wire,
    ) {
        let Some(session) = self.sessions_mut().find(|it| it.id() == to && !it.is_closing()) else {
            return env.send(shard, Message::RedirectBroken { from, to });
        };
        session.profile_mut().is_remote_redirect_target |= !env.routes.is_local(shard);
        let keys: Option<Vec<_>> = keys.map(|keys| keys.into_iter().map(|key| key.0).collect());
        let conn = session.conn();
        if keys.as_ref().is_none_or(|keys| !keys.is_empty()) {
            self.write_invalidation(env, conn, keys.as_deref(), wire);
        }
    }

    /// Writes an invalidation to a connection. A REDIRECT target in RESP2 must have a subscription.
    fn write_invalidation(
        &mut self,
        env: &Env,
        conn: ConnId,
        keys: Option<&[Arc<[u8]>]>,
        wire: &mut impl Wire,
    ) {
        let listens = |it: &&mut Session| it.proto() != Proto::Resp2 || it.topics().is_some();
        let Some(session) = self.session(conn).filter(listens) else { return };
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
        self.note_queued(conn);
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
}

/// Sends the invalidation of client `from` to the shard of client `to`. Without a link to its node it is
/// dropped, because the next link begins with a flush.
fn send_redirected(env: &mut Env, from: u64, to: u64, keys: Option<&[Arc<[u8]>]>) {
    let shard = address_of_client(to).unwrap_or_else(|| env.node_state.shard_of_client(to));
    let to = local_client_id(to);
    if env.routes.is_local(shard) || env.has_link(shard) {
        let keys = keys.map(|keys| keys.iter().cloned().map(SharedBytes).collect());
        env.send(shard, Message::RedirectInvalidation { from, to, keys });
    } else if !env.routes.all_shards().contains(&shard) {
        env.send(env.id, Message::RedirectBroken { from, to });
    }
}
