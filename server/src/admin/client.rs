//! CLIENT: inspects and configures the calling connection and other connections.

use std::mem::discriminant;

use hashbrown::HashSet;
use velodrome_acl::RateLimit;
use velodrome_config::Consistency;
use velodrome_protocol::command::{
    ClientAttribute, ClientCommand, ClientFilter, ClientKind, ClientProperty, ReplyMode as Mode,
};
use velodrome_protocol::resp::{Encoder, parse_i64};

use crate::mail::batch::Caller;
use crate::session::description::{flags, redirect, user_of, write_line};
use crate::session::notice::Notice;
use crate::session::{ReplyMode, Session};
use crate::shard::Shard;
use crate::tracking;

/// Runs a CLIENT subcommand about the calling connection.
///
/// # Panics
/// If the sub-command concerns every shard.
pub(crate) fn run_on_connection(
    shard: &Shard,
    session: &mut Session,
    command: &ClientCommand<'_>,
    out: &mut Encoder<'_>,
) {
    match command {
        ClientCommand::Id => out.integer(session.id() as i64),
        ClientCommand::Info => {
            let mut line = String::new();
            write_line(&mut line, session, shard.env.id, shard.env.ctx.now_ms);
            out.verbatim(*b"txt", line.as_bytes());
        }
        ClientCommand::GetName if session.profile().name.is_empty() => out.null(),
        ClientCommand::GetName => out.bulk_str(&session.profile().name),
        // Of CLIENT REPLY, only ON has a reply.
        ClientCommand::Reply { mode: mode @ (Mode::Skip | Mode::Off) } => {
            let current = &mut session.options_mut().reply_mode;
            let is_off = matches!(mode, Mode::Off) || *current == ReplyMode::Off;
            *current = if is_off { ReplyMode::Off } else { ReplyMode::SkipNext };
        }
        ClientCommand::Caching { yes } => {
            tracking::choose_caching(session.tracking_mut().as_deref_mut(), *yes, out)
        }
        ClientCommand::TrackingInfo => tracking::info(session.tracking(), redirect(session), out),
        ClientCommand::GetRedir => out.integer(redirect(session)),
        _ => match configure(session, command) {
            Ok(()) => out.ok(),
            Err(error) => out.error(&error),
        },
    }
}

/// Runs a CLIENT subcommand that changes a setting of the connection.
fn configure(session: &mut Session, command: &ClientCommand<'_>) -> Result<(), String> {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    match *command {
        ClientCommand::SetName { name } => session.profile_mut().name = text(name),
        ClientCommand::SetInfo { attribute, value } => match attribute {
            ClientAttribute::LibName => session.profile_mut().lib_name = text(value),
            ClientAttribute::LibVersion => session.profile_mut().lib_version = text(value),
        },
        ClientCommand::Capabilities { redirect } => {
            session.profile_mut().follows_redirects |= redirect
        }
        ClientCommand::Reply { mode: Mode::On } => session.options_mut().reply_mode = ReplyMode::On,
        ClientCommand::NoEvict { on } => session.profile_mut().no_evict = on,
        ClientCommand::MaintenanceNotices(wanted) => {
            session.profile_mut().notice = wanted.map_or(Notice::Unwanted, Notice::Wanted);
        }
        ClientCommand::NoTouch { on } => session.options_mut().no_touch = on,
        ClientCommand::Cost { on } => session.options_mut().reports_cost = on,
        ClientCommand::Consistency { level } => {
            let level =
                (!level.eq_ignore_ascii_case(b"default")).then(|| Consistency::parse(&text(level)));
            session.options_mut().consistency =
                level.transpose().map_err(|error| format!("ERR {error}, or default"))?;
        }
        _ => unreachable!("{command:?} concerns every shard"),
    }
    Ok(())
}

/// Runs this shard's part of a CLIENT subcommand that concerns every shard.
///
/// # Panics
/// If the sub-command concerns only the calling connection.
pub(crate) fn run_on_every_shard(
    shard: &mut Shard,
    caller: &Caller,
    command: &ClientCommand<'_>,
    out: &mut Encoder<'_>,
) {
    let now_ms = shard.env.ctx.now_ms;
    match command {
        ClientCommand::List(filter) | ClientCommand::Kill(filter)
            if let Some(error) = filter_error(shard, filter) =>
        {
            out.error(&error)
        }
        ClientCommand::List(filter) => {
            let selection = Selection::of(filter, caller);
            let mut text = String::new();
            for session in shard.worker.sessions().filter(|it| selection.contains(it, now_ms)) {
                write_line(&mut text, session, shard.env.id, now_ms);
            }
            out.bulk_str(&text);
        }
        ClientCommand::Kill(filter) => {
            let selection = Selection::of(filter, caller);
            kill(shard, caller, out, |session| selection.contains(session, now_ms));
        }
        ClientCommand::Unblock { id, with_error } => {
            out.integer(shard.worker.unblock(*id, *with_error).into());
        }
        ClientCommand::Throttle { id, per_s } => {
            let mut sessions = shard.worker.sessions_mut();
            let found = sessions.find(|session| session.id() == *id && !session.profile().is_http);
            out.integer(found.is_some().into());
            found.into_iter().for_each(|session| session.throttle(RateLimit::new(*per_s)));
        }
        ClientCommand::KillAddress { address } => {
            kill(shard, caller, out, |session| session.profile().peer.as_bytes() == *address);
        }
        ClientCommand::Pause { timeout_ms, writes_only } => {
            // A new pause never shortens or weakens the current one.
            let pause = &mut shard.worker.clients_mut().pause;
            pause.writes_only = *writes_only && (pause.writes_only || pause.until_ms <= now_ms);
            pause.until_ms = pause.until_ms.max(now_ms.saturating_add(*timeout_ms));
            shard.restrict();
            out.ok();
        }
        ClientCommand::CostGet => {
            let cost = shard.env.metrics.costs.take(caller.client);
            out.array(usize::from(cost.is_some()));
            if let Some(cost) = cost {
                out.array(4);
                out.bulk_str(&shard.env.node_state.name);
                out.integer(shard.env.id.number().into());
                out.double(cost.queued_ns as f64 / 1000.0);
                out.double(cost.executed_ns as f64 / 1000.0);
            }
        }
        ClientCommand::Unpause => {
            // Ends the pause at the end of this turn; 0 would mean that there was none.
            shard.worker.clients_mut().pause.until_ms =
                shard.worker.clients().pause.until_ms.min(1);
            shard.restrict();
            out.ok();
        }
        _ => unreachable!("{command:?} concerns the connection itself"),
    }
}

/// CLIENT KILL: closes the matching sessions, the caller's own after its reply, and replies with
/// their number.
fn kill(
    shard: &mut Shard,
    caller: &Caller,
    out: &mut Encoder<'_>,
    matches: impl Fn(&Session) -> bool,
) {
    let mut killed = 0;
    let mut others = Vec::new();
    // A connection of the HTTP threads stands for a client only while it waits or listens. Otherwise it is
    // about to carry the request of another.
    let is_client = |it: &Session| {
        !it.profile().is_http || it.is_blocking() || it.is_delayed() || it.is_listening()
    };
    for session in shard.worker.sessions_mut().filter(|it| is_client(it) && matches(it)) {
        killed += 1;
        if session.id() == caller.client {
            session.close();
        } else {
            others.push(session.conn());
        }
    }
    shard.worker.clients_mut().to_kill.extend(others);
    out.integer(killed);
}

/// The error for a filter that names a user or a database that does not exist.
fn filter_error(shard: &Shard, filter: &ClientFilter<'_>) -> Option<String> {
    let users = &shard.worker.access().users;
    let databases = shard.env.config.databases;
    filter.conditions().find_map(|(property, _)| match property {
        ClientProperty::User(name) => {
            let name = String::from_utf8_lossy(name);
            users.get(&name).is_none().then(|| format!("ERR No such user '{name}'"))
        }
        ClientProperty::Database(db) if db >= u64::from(databases) => {
            Some(format!("ERR DB number should be between 0 and {}", databases - 1))
        }
        _ => None,
    })
}

/// The client type of a session. Links to other nodes are not clients.
fn kind_of(session: &Session) -> ClientKind {
    if session.topics().is_some() { ClientKind::PubSub } else { ClientKind::Normal }
}

/// The clients that CLIENT LIST or CLIENT KILL selects.
#[derive(Default)]
struct Selection<'a> {
    /// The IDs of all `ID` filters; `None` without one.
    ids: Option<HashSet<i64>>,
    excluded_ids: HashSet<i64>,
    /// The caller, unless it may select itself.
    skipped: Option<u64>,
    /// Of each other filter, the last one counts.
    conditions: Vec<(ClientProperty<'a>, bool)>,
}

impl<'a> Selection<'a> {
    fn of(filter: &ClientFilter<'a>, caller: &Caller) -> Self {
        let skipped = filter.skip_me.then_some(caller.client);
        let mut selection = Self { skipped, ..Self::default() };
        for (property, is_wanted) in filter.conditions() {
            if let ClientProperty::Ids(ids) = property {
                let set = if is_wanted {
                    selection.ids.get_or_insert_default()
                } else {
                    &mut selection.excluded_ids
                };
                set.extend(ids.iter().filter_map(parse_i64));
            } else {
                selection.conditions.retain(|(other, wanted)| {
                    (discriminant(other), *wanted) != (discriminant(&property), is_wanted)
                });
                selection.conditions.push((property, is_wanted));
            }
        }
        selection
    }

    fn contains(&self, session: &Session, now_ms: u64) -> bool {
        let id = session.id() as i64;
        self.ids.as_ref().is_none_or(|ids| ids.contains(&id))
            && !self.excluded_ids.contains(&id)
            && self.skipped != Some(session.id())
            && self.conditions.iter().all(|&(it, is_wanted)| has(session, it, now_ms) == is_wanted)
    }
}

fn has(session: &Session, property: ClientProperty<'_>, now_ms: u64) -> bool {
    let profile = session.profile();
    let seconds_since = |then_ms| now_ms.saturating_sub(then_ms) / 1000;
    match property {
        ClientProperty::Ids(ids) => ids.iter().any(|id| parse_i64(id) == Some(session.id() as i64)),
        ClientProperty::Kind(kind) => kind == kind_of(session),
        ClientProperty::User(user) => user == user_of(session).as_bytes(),
        ClientProperty::Address(address) => address == profile.peer.as_bytes(),
        ClientProperty::LocalAddress(address) => address == profile.local.as_bytes(),
        ClientProperty::Ip(ip) => profile
            .peer
            .rsplit_once(':')
            .is_some_and(|(host, _)| ip == host.trim_matches(['[', ']']).as_bytes()),
        ClientProperty::Name(name) => name == profile.name.as_bytes(),
        ClientProperty::LibName(name) => name == profile.lib_name.as_bytes(),
        ClientProperty::LibVersion(version) => version == profile.lib_version.as_bytes(),
        ClientProperty::Flags(letters) => {
            let flags = flags(session);
            letters.iter().all(|letter| flags.as_bytes().contains(letter))
        }
        ClientProperty::Capabilities(letters) => letters.is_empty() || profile.follows_redirects,
        ClientProperty::Database(db) => db == u64::from(session.db()),
        ClientProperty::AgeMin(min_s) => seconds_since(profile.connected_ms) >= min_s,
        ClientProperty::IdleMin(min_s) => seconds_since(session.inbound().active_ms) >= min_s,
    }
}

#[cfg(test)]
mod tests {
    use crate::simulation::test_client::TestClient;

    #[test]
    fn connection_reads_and_sets_its_own_attributes() {
        let mut conversation = TestClient::new();
        conversation.check(&[
            ("CLIENT ID", ":7"),
            ("CLIENT GETNAME", "$-1"),
            ("CLIENT SETNAME me", "+OK"),
            ("CLIENT GETNAME", "$2 me"),
            ("CLIENT SETNAME \"\"", "+OK"),
            ("CLIENT GETNAME", "$-1"),
            ("CLIENT SETINFO LIB-NAME redis-py", "+OK"),
            ("CLIENT SETINFO LIB-VER 8.1", "+OK"),
            ("CLIENT NO-TOUCH ON", "+OK"),
            ("CLIENT NO-EVICT ON", "+OK"),
            ("CLIENT UNBLOCK 7", ":0"),
            ("CLIENT GETREDIR", ":-1"),
            ("CLIENT TRACKING OFF", "+OK"),
            ("CLIENT TRACKINGINFO", "*6 $5 flags *1 $3 off $8 redirect :-1 $8 prefixes *0"),
            ("CLIENT REPLY SKIP", ""),
            ("PING", ""),
            ("PING", "+PONG"),
            ("CLIENT REPLY OFF", ""),
            ("CLIENT REPLY SKIP", ""),
            ("PING", ""),
            ("PING", ""),
            ("CLIENT REPLY ON", "+OK"),
        ]);
        assert!(conversation.session().options().no_touch);
        let info = conversation.send("CLIENT INFO");
        assert!(info.contains("id=7 addr=10.0.0.7:700 laddr=127.0.0.1:6379 "), "{info}");
        assert!(info.contains("lib-name=redis-py lib-ver=8.1"), "{info}");
    }

    #[test]
    fn connections_are_listed_and_killed() {
        let mut conversation = TestClient::with_clients(3);
        let lines = conversation.send("CLIENT LIST");
        assert_eq!(lines.matches("id=").count(), 3, "{lines}");
        let lines = conversation.send("CLIENT LIST ID 2 9");
        assert!(lines.contains("id=2 ") && lines.matches("id=").count() == 1, "{lines}");
        conversation.check(&[
            ("CLIENT LIST TYPE pubsub", "$0 "),
            ("CLIENT KILL ID 9", ":0"),
            ("CLIENT KILL ID 2", ":1"),
            ("CLIENT KILL 10.0.0.3:300", "+OK"),
            ("CLIENT KILL ADDR 10.0.0.3:301", ":0"),
            ("CLIENT KILL USER nobody", "-ERR No such user 'nobody'"),
            ("CLIENT KILL USER default MAXAGE 100", ":0"),
        ]);
        assert_eq!(conversation.shard.worker.clients().to_kill.len(), 2);
        conversation.shard.worker.clients_mut().to_kill.clear();
        conversation.check(&[("CLIENT KILL TYPE normal", ":2")]);
        conversation.check(&[("CLIENT KILL SKIPME no LADDR 127.0.0.1:6379", ":3")]);
        assert_eq!(
            conversation.shard.worker.clients().to_kill.len(),
            4,
            "the caller is closed after its reply"
        );
        assert!(conversation.shard.worker.sessions().any(|session| session.is_closing()));
    }

    #[test]
    fn unread_output_is_listed() {
        let mut conversation = TestClient::with_clients(1);
        let session = conversation.shard.worker.sessions_mut().next().unwrap();
        session.profile_mut().unread_bytes = 100_000;
        let line = conversation.send("CLIENT LIST");
        assert!(line.contains(" obl=16384 oll=6 omem=83616 "), "{line}");
    }

    #[test]
    fn a_pause_ends_by_itself_or_by_command() {
        let mut conversation = TestClient::new();
        let now_ms = conversation.shard.env.ctx.now_ms;
        conversation.check(&[("CLIENT PAUSE 100 WRITE", "+OK")]);
        assert_eq!(conversation.shard.worker.clients().pause.until_ms, now_ms + 100);
        assert!(conversation.shard.worker.clients().pause.writes_only);
        conversation.check(&[("CLIENT PAUSE 50", "+OK")]);
        assert_eq!(
            conversation.shard.worker.clients().pause.until_ms,
            now_ms + 100,
            "the later end"
        );
        assert!(!conversation.shard.worker.clients().pause.writes_only, "the stricter mode");
        conversation.check(&[("CLIENT UNPAUSE", "+OK")]);
        assert!(conversation.shard.worker.clients().pause.until_ms < now_ms);
        conversation.check(&[("CLIENT PAUSE 10 WRITE", "+OK")]);
        assert!(
            conversation.shard.worker.clients().pause.writes_only,
            "the previous one has ended"
        );
    }
}
