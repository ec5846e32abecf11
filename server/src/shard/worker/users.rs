//! Applies ACL users to this shard's sessions, and records denials.

use std::sync::{Arc, LazyLock};

use velodrome_acl::initial_user;
use velodrome_acl::permission::{Context, Denial};
use velodrome_acl::user::{DEFAULT, User};
use velodrome_protocol::command::{CommandError, Spec, flags};
use velodrome_protocol::resp::{Args, Encoder};

use crate::mail::client::Identity;
use crate::session::description::write_line;
use crate::session::output::flush_replies;
use crate::session::wire::Wire;
use crate::session::{Profile, Session};
use crate::shard::env::Env;
use crate::shard::worker::Worker;

const NOAUTH: &str = "NOAUTH Authentication required.";

/// The user of the HTTP thread's own connections.
static HTTP_USER: LazyLock<Arc<User>> = LazyLock::new(|| User::unrestricted("http", None).into());

/// Gives a TLS connection the user that its certificate names, before its first request.
#[cold]
pub(crate) fn log_in_by_certificate(env: &Env, session: &mut Session, wire: &mut impl Wire) {
    match env.node_state.certificates.user_names(wire.peer_certificate(session.conn())) {
        Ok(names) => {
            if !names.is_empty() {
                session.log_in(initial_user(&env.node_state.users.get(), &names).cloned());
            }
            session.profile_mut().certificate_names = Some(names);
        }
        Err(error) => {
            tracing::warn!(address = session.profile().peer, "{error}");
            session.log_in(None);
            session.close();
            wire.abort(session.conn());
        }
    }
}

impl Worker {
    /// The initial user of a new connection, if it needs no password.
    pub(crate) fn first_user(&self, profile: &Profile) -> Option<Arc<User>> {
        let names = profile.certificate_names.as_deref().unwrap_or_default();
        let user = if profile.is_http {
            Some(&*HTTP_USER)
        } else if let (Some(name), []) = (&profile.anonymous_user, names) {
            self.access.users.get(name).filter(|user| user.is_enabled)
        } else {
            initial_user(&self.access.users, names)
        };
        user.cloned()
    }

    /// Why a client may not send a request, if that is so. A denial is on record then.
    #[inline]
    pub(crate) fn refusal(
        &mut self,
        env: &Env,
        session: &Session,
        spec: &'static Spec,
        args: Args<'_>,
    ) -> Option<CommandError> {
        let Some(user) = session.user() else {
            // Few Sentinel clients are given a password for their Sentinels.
            let is_open = spec.flags.contains(flags::NO_AUTH)
                || session.profile().is_on_sentinel_port && !spec.flags.contains(flags::ADMIN);
            return (!is_open).then_some(CommandError::Static(NOAUTH));
        };
        if session.is_unrestricted() {
            return None;
        }
        let context = if session.queued().is_some() { Context::Multi } else { Context::TopLevel };
        let db = session.queued().and_then(|queued| queued.selected_db).unwrap_or(session.db());
        let denial = user.authorize(spec, args, db, context).err()?;
        self.deny(env, session, &denial);
        Some(CommandError::Formatted(denial.error().into()))
    }

    /// Records a denial in the ACL log and the audit log.
    #[cold]
    pub(crate) fn deny(&mut self, env: &Env, session: &Session, denial: &Denial) {
        let mut line = String::new();
        write_line(&mut line, session, env.id, env.ctx.now_ms);
        self.log_denial(env, denial, (&session.profile().peer, line));
    }

    /// Records the denial of a command of a transaction, whose client may have disconnected.
    pub(crate) fn deny_in_transaction(&mut self, env: &Env, client: &Identity, denial: &Denial) {
        let Identity { id, peer, name, .. } = client;
        let mut line = String::new();
        match self.session(client.conn).filter(|session| session.id() == *id) {
            Some(session) => write_line(&mut line, session, env.id, env.ctx.now_ms),
            None => line = format!("id={id} addr={peer} name={name}"),
        }
        self.log_denial(env, denial, (peer, line));
    }

    fn log_denial(&mut self, env: &Env, denial: &Denial, client: (&str, String)) {
        let sequence = env.node_state.users.next_denial_sequence();
        let entries_max = env.config.acl_log_entries_max;
        self.access.denials.add(denial, (sequence, entries_max), client, env.ctx.now_ms);
    }

    /// ACL ACT: lets the HTTP thread run commands as a user. If the user does not exist or is
    /// disabled, those commands are rejected.
    pub(crate) fn act_as(&self, session: &mut Session, name: &[u8], out: &mut Encoder<'_>) {
        if !session.profile().is_http {
            return out.error("ERR ACL ACT is for the HTTP server's own connections: use AUTH");
        }
        let name = std::str::from_utf8(name).unwrap_or_default();
        session.log_in(self.access.users.get(name).filter(|user| user.is_enabled).cloned());
        out.ok();
    }

    /// Applies ACL changes to all sessions except the one being served. Returns whether there were
    /// any.
    #[inline]
    pub(crate) fn sync_users(&mut self, env: &mut Env, wire: &mut impl Wire) -> bool {
        let have_changed = !env.node_state.users.is_latest(&self.access.users);
        if have_changed {
            self.adopt_users(env, wire);
        }
        have_changed
    }

    #[cold]
    fn adopt_users(&mut self, env: &mut Env, wire: &mut impl Wire) {
        let users = env.node_state.users.get();
        let have_joined = !self.access.users.is_cluster_wide() && users.is_cluster_wide();
        self.access.users = users;
        for conn in self.conns(|_| true) {
            let Some(mut session) = self.take_session(conn) else { continue };
            self.renew(env, &mut session, have_joined, wire);
            self.deny_blocked(env, &session);
            self.put_session(session);
        }
    }

    /// Gives a connection its user's current permissions. Closes it if the user was deleted or has
    /// lost access to a subscribed channel or a monitored database, or if the node has just joined a cluster that does not
    /// accept its password.
    pub(crate) fn renew(
        &mut self,
        env: &mut Env,
        session: &mut Session,
        have_joined: bool,
        wire: &mut impl Wire,
    ) {
        let Some(before) = session.user() else {
            return session.log_in(self.fallback_user(session.profile()));
        };
        if Arc::ptr_eq(before, &HTTP_USER) {
            return;
        }
        // Before it joined, the node may not have known the user that a certificate names.
        let is_anonymous = &*before.name == DEFAULT && before.is_nopass;
        let has_names =
            session.profile().certificate_names.as_ref().is_some_and(|it| !it.is_empty());
        if is_anonymous && has_names && (have_joined || env.routes.awaits_cluster()) {
            return session.log_in(self.first_user(session.profile()));
        }
        // No AUTH has succeeded yet, so the connection stays open for the one that is waiting.
        if env.routes.awaits_cluster() {
            let user = self.access.users.revalidate(before).cloned();
            return session.log_in(user.or_else(|| self.fallback_user(session.profile())));
        }
        let user = self.access.users.get(&before.name);
        let user = user.filter(|user| !have_joined || user.has_passwords_of(before)).cloned();
        let topics = session.topics();
        let may_stay = user.as_ref().is_some_and(|user| {
            topics.is_none_or(|it| it.are_allowed(user))
                && (!session.profile().is_monitor || user.sees_all_databases())
        });
        session.log_in(user);
        if !may_stay {
            self.expel(env, session, wire);
        }
    }

    /// The user of a connection that has lost its own. One of the HTTP thread gets none: it may
    /// still have commands of the client that it acts for.
    fn fallback_user(&self, profile: &Profile) -> Option<Arc<User>> {
        self.first_user(profile).filter(|_| !profile.is_http)
    }

    /// Closes a connection after the replies to the commands that it has already run. It receives
    /// no more push messages.
    fn expel(&mut self, env: &mut Env, session: &mut Session, wire: &mut impl Wire) {
        session.close();
        self.forget_subscriptions(env, session);
        self.end_monitoring(env, session);
        self.end_tracking(env, session);
        if let Some(id) = session.transaction().filter(|_| session.is_blocking()) {
            self.end_wait(id, None);
            return wire.abort(session.conn());
        }
        flush_replies(session, wire);
    }
}
