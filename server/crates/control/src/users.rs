//! Changes the cluster's ACL users: by command, and when a node restarts with other settings.
//!
//! The users are part of the cluster state, so `requirepass` and `aclfile` count only when they
//! *change*. A node may have no directory, so each member reports digests of them with its flags.
//!
//! - A changed setting takes effect before the node serves: a file like `ACL LOAD`, and a password beside
//!   those of the other members (`rotation.rs`).
//! - It is no change if another member has applied, loaded or saved the same since. A rolling restart
//!   thus applies it once, and nodes may share a file.
//! - Without an earlier report, the settings change nothing. Only a new member's password counts, if the
//!   cluster has never known it.
//! - A node whose settings protect the default user never starts to serve with an open one. A member
//!   protects it, and any other node stays out (`check_new_member`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::time::timeout;
use velodrome_acl::user::{DEFAULT, User};
use velodrome_acl::users::{Edit, UserSettings, Users};
use velodrome_protocol::resp::SimpleReply;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, NodeInfo, NodeState, UserList};
use velodrome_ring::settings::Values;

use super::local::{LocalNode, RaftContext, lock};
use super::operate::{APPLY_TIMEOUT, NOT_APPLIED};
use super::rotation::{MemberPassword, Rotation, State};
use super::{catch_up, flags};

/// The names of the digests in a member's flags. The first is there even without a password.
const PASSWORD: &str = "@requirepass";
const FILE: &str = "@aclfile";
/// A fact: the member runs without `requirepass`, so its digest is that of an earlier start.
const NO_PASSWORD: &str = "@no-requirepass";

/// Maximum compare-and-set attempts when other nodes change the users concurrently.
const TRIES_MAX: usize = 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Further users that differ are only counted.
const NAMES_SHOWN_MAX: usize = 5;

/// Runs an ACL command cluster-wide. Live nodes have applied the change when this returns.
pub(crate) async fn edit(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    edit: Edit,
) -> Result<SimpleReply, String> {
    let store = local.config.users.clone();
    let mut reply = SimpleReply::Ok;
    if edit == Edit::Save {
        local.platform.unblock(move || store.save()).await??;
    } else {
        let (reader, owned_edit) = (store.clone(), edit.clone());
        let file = local.platform.unblock(move || reader.read_file_for(&owned_edit)).await??;
        let next = |cluster: &Cluster| {
            store.apply_cluster_list(&cluster.users);
            let mut rotation = Rotation::new(Users::clone(&store.get()), &cluster.users);
            reply = rotation.edit(&edit, |users| store.settings().edit(users, &edit, &file))?;
            Ok(Some(rotation.to_cluster()))
        };
        commit(local, context, next).await?;
        store.apply_cluster_list(&context.machine.cluster().users);
        catch_up::wait_for_others(local, context).await;
        if edit == Edit::Load {
            store.remember_file(file);
        }
    }
    if let Some(file) = local.config.users.settings().file.filter(|_| edit.needs_disk()) {
        let revision = context.machine.cluster().revision + 1;
        let record = Record { digest: digest_of_file(&file), revision };
        lock(&local.user_records).insert(FILE.to_owned(), record.to_string());
        let failed = |reason| format!("done, but a restart would load the file again: {reason}");
        flags::report(local, context).await.map_err(failed)?;
    }
    Ok(reply)
}

/// Commits the users that `next` makes of the current state, unless it makes none.
async fn commit(
    local: &Arc<LocalNode>,
    context: &RaftContext,
    mut next: impl FnMut(&Cluster) -> Result<Option<UserList>, String>,
) -> Result<(), String> {
    for _ in 0..TRIES_MAX {
        let Some(list) = next(&context.machine.cluster())? else { return Ok(()) };
        local.commit_retrying(context, Change::Users(list.clone())).await?;
        let applied = context.machine.wait_until(|cluster| cluster.users.revision >= list.revision);
        timeout(APPLY_TIMEOUT, applied).await.map_err(|_| NOT_APPLIED)?;
        if context.machine.cluster().users == list {
            return Ok(());
        }
    }
    Err("too many concurrent changes to the users on other nodes: try again".to_owned())
}

/// Returns once this node is a member, and the cluster has applied and recorded its settings.
pub(crate) async fn apply_settings(local: &Arc<LocalNode>, context: &RaftContext) {
    context.machine.wait_until(|cluster| cluster.is_member(context.member)).await;
    let settings = local.config.users.settings();
    // Both are the index of the entry that has admitted a node without a Raft log.
    let is_new = context.raft_id == context.member.incarnation;
    let attempt = async || {
        let next = |cluster: &Cluster| {
            let Outcome { users, records } = Outcome::of(&settings, local.node(), is_new, cluster);
            *lock(&local.user_records) = records;
            if users.is_some() {
                tracing::warn!("applying this node's requirepass and aclfile to the cluster");
            }
            Ok(users)
        };
        commit(local, context, next).await?;
        flags::report(local, context).await?;
        // Of nodes that start together, only the last one to report sees all passwords.
        commit(local, context, |cluster| Ok(follow_members(cluster))).await
    };
    while let Err(error) = attempt().await {
        tracing::debug!(error, "could not commit this node's settings");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    if let Some(it) = Unapplied::of(&settings, local.node(), &context.machine.cluster()) {
        tracing::warn!("the cluster's users differ from this node's settings: {}", it.differences);
    }
}

/// Ends or resumes passwords as members stop and return. Every node does, because the Raft leader may
/// run the previous release.
pub(crate) async fn maintain_passwords(local: Arc<LocalNode>, context: RaftContext) {
    let mut changes = context.machine.changes();
    loop {
        if let Err(error) = commit(&local, &context, |cluster| Ok(follow_members(cluster))).await {
            tracing::debug!(error, "could not commit the members' passwords");
            changes.mark_changed();
        }
        tokio::time::sleep(flags::INTERVAL).await;
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// The next users, if the members' passwords change them.
fn follow_members(cluster: &Cluster) -> Option<UserList> {
    let before = Rotation::of(&cluster.users);
    let mut rotation = before.clone();
    if cluster.nodes.values().all(|it| !is_starting(cluster, it)) {
        rotation.follow(&passwords_of(cluster, cluster.nodes.values()));
    }
    Some(rotation.to_cluster()).filter(|next| *next != before.to_cluster())
}

/// Whether a member is up, and has yet to report its settings. Its password may be accepted already.
fn is_starting(cluster: &Cluster, state: &NodeState) -> bool {
    !state.is_down && cluster.flags.as_ref().is_none_or(|it| it.of(state.info.member).is_none())
}

/// The passwords that these members have reported.
fn passwords_of<'a>(
    cluster: &Cluster,
    members: impl IntoIterator<Item = &'a NodeState>,
) -> Vec<MemberPassword> {
    let password = |state: &NodeState| {
        let node = state.info.member.node;
        let Record { digest, revision } = Record::of(cluster, node, PASSWORD)?;
        let is_in_use = !state.is_down && cluster.reported(node, NO_PASSWORD).is_none();
        Some(MemberPassword { digest, revision, is_in_use })
    };
    members.into_iter().filter_map(password).collect()
}

/// The names of the running members, grouped by their `requirepass`, if several of those are accepted.
pub(crate) fn differing_passwords(cluster: &Cluster) -> Vec<Vec<String>> {
    let rotation = Rotation::of(&cluster.users);
    let mut names = BTreeMap::<String, Vec<String>>::new();
    for state in cluster.nodes.values() {
        for password in passwords_of(cluster, [state]) {
            if password.is_in_use && rotation.accepts(&password.digest) {
                names.entry(password.digest).or_default().push(state.info.name.clone());
            }
        }
    }
    let mut groups: Vec<Vec<String>> = names.into_values().collect();
    groups.iter_mut().for_each(|group| group.sort_unstable());
    groups.sort_unstable();
    if groups.len() > 1 { groups } else { Vec::new() }
}

/// Installs the users of a restarted node's Raft log, as its settings will change them.
pub(crate) fn assume(local: &LocalNode, latest: &Cluster) {
    let changed = Outcome::of(&local.config.users.settings(), local.node(), false, latest).users;
    let list = changed.unwrap_or_else(|| latest.users.clone());
    local.config.users.assume_cluster_list(&list);
}

/// Fails if this node would be a new member of an open cluster, although it was given a password.
pub(crate) fn check_new_member(
    settings: &UserSettings,
    own: &NodeInfo,
    cluster: &Cluster,
) -> Result<(), String> {
    let mut members = cluster.nodes.values().map(|state| &state.info);
    let is_member =
        members.any(|it| it.member.node == own.member.node || it.peer_address == own.peer_address);
    let is_open = Users::from_cluster(&cluster.users).anonymous_user().is_some();
    match is_open && !is_member && settings.protects_default() {
        true => {
            Err("the cluster needs no password, so this node's requirepass or aclfile would have \
                     no effect: set it on the other nodes first, or start this one without it"
                .to_owned())
        }
        false => Ok(()),
    }
}

/// Whether a node has reported these settings, which releases up to 0.3.0 do not.
fn has_reported(cluster: &Cluster, node: NodeId) -> bool {
    cluster.reported(node, PASSWORD).is_some()
}

/// What a node's settings do to a cluster.
struct Outcome {
    /// The next users, if they change.
    users: Option<UserList>,
    /// What the node reports from now on.
    records: Values,
}

impl Outcome {
    /// A node that `is_new` has joined without a Raft log.
    fn of(settings: &UserSettings, node: NodeId, is_new: bool, cluster: &Cluster) -> Outcome {
        let before = Rotation::of(&cluster.users);
        let mut rotation = before.clone();
        let password = settings.password.as_deref().map(digest);
        let mut members = passwords_of(cluster, cluster.peers(node));
        let added = password.as_ref().filter(|digest| match has_reported(cluster, node) {
            true => is_changed_password(&before, cluster, node, digest),
            false => is_new && is_unknown_password(&before, settings, &members, digest),
        });
        if let Some(digest) = added {
            let own = passwords_of(cluster, cluster.nodes.get(&node));
            let is_shared = members.iter().any(|it| rotation.accepts(&it.digest));
            rotation.admit(digest, if is_shared { &members } else { &own });
        }
        load_changed_file(&mut rotation, settings, node, cluster);
        rotation.protect_like(&settings.users());

        let record = |name, digest: Option<String>, is_in_force: bool| {
            // It must not count as a change when it is given again.
            let Some(digest) = digest else { return Record::of(cluster, node, name) };
            let revision = if is_in_force { cluster.revision + 1 } else { 0 };
            let known = Record::known(cluster, node, name, &digest);
            known.filter(|it| it.revision != 0).or(Some(Record { digest, revision }))
        };
        let is_accepted = password.as_ref().is_some_and(|it| rotation.accepts(it));
        let password_record = match added {
            Some(digest) if is_accepted => {
                Some(Record { digest: digest.clone(), revision: cluster.revision + 1 })
            }
            _ => record(PASSWORD, password.clone(), is_accepted),
        };
        let is_loaded = file_differences(settings, rotation.users()).is_empty();
        let file_record = record(FILE, settings.file.as_deref().map(digest_of_file), is_loaded);
        let mut records = Values::from([(PASSWORD.to_owned(), String::new())]);
        records.extend(password_record.as_ref().map(|it| (PASSWORD.to_owned(), it.to_string())));
        records.extend(file_record.map(|it| (FILE.to_owned(), it.to_string())));
        if password.is_none() {
            records.insert(NO_PASSWORD.to_owned(), String::new());
        }

        // The last node of a rotation must not begin to serve with the old password.
        if let Some(Record { digest, revision }) = password_record {
            members.push(MemberPassword { digest, revision, is_in_use: password.is_some() });
        }
        if cluster.peers(node).all(|it| !is_starting(cluster, it)) {
            rotation.follow(&members);
        }
        let has_changed =
            |next: &UserList| before.users().is_cluster_wide() && *next != before.to_cluster();
        Outcome { users: Some(rotation.to_cluster()).filter(has_changed), records }
    }
}

/// Whether a member that has reported before asks for a password that is not accepted yet.
fn is_changed_password(rotation: &Rotation, cluster: &Cluster, node: NodeId, digest: &str) -> bool {
    let has_it =
        |node: &NodeId| Record::of(cluster, *node, PASSWORD).is_some_and(|it| it.digest == digest);
    match rotation.state(digest) {
        _ if rotation.accepts(digest) => false,
        Some(State::Ended) => !has_it(&node),
        Some(State::Revoked) => !cluster.nodes.keys().any(has_it),
        Some(State::Following | State::Suspended) | None => {
            Record::known(cluster, node, PASSWORD, digest).is_none()
        }
    }
}

/// Whether a new member has a password that the cluster has never known, and that its file leaves in force.
fn is_unknown_password(
    rotation: &Rotation,
    settings: &UserSettings,
    members: &[MemberPassword],
    digest: &str,
) -> bool {
    let is_known = rotation.accepts(digest)
        || rotation.state(digest).is_some()
        || members.iter().any(|it| it.digest == digest);
    !is_known && settings.password.as_ref().is_some_and(|it| accepts(&settings.users(), it))
}

/// Loads a member's `aclfile`, if that has changed since its last report.
fn load_changed_file(
    rotation: &mut Rotation,
    settings: &UserSettings,
    node: NodeId,
    cluster: &Cluster,
) {
    let Some(file) = &settings.file else { return };
    let is_known = Record::known(cluster, node, FILE, &digest_of_file(file)).is_some();
    if is_known || !has_reported(cluster, node) {
        return;
    }
    let has_password = |node: &NodeId| Record::of(cluster, *node, PASSWORD).is_some();
    let keeps_password = settings.password.is_some() || cluster.nodes.keys().any(has_password);
    let loaded = rotation.edit(&Edit::Load, |users| {
        settings.prepare(users);
        users.load(file, keeps_password)
    });
    if let Err(error) = loaded {
        tracing::error!(error, "the ACL file cannot be applied");
    }
}

/// A setting that a member has reported.
struct Record {
    digest: String,
    /// The cluster revision at which it came into force; 0 if it never has.
    revision: u64,
}

impl Record {
    fn of(cluster: &Cluster, node: NodeId, name: &str) -> Option<Record> {
        let (digest, revision) = cluster.reported(node, name)?.split_once(' ')?;
        Some(Record { digest: digest.to_owned(), revision: revision.parse().ok()? })
    }

    /// The record by which a node's setting is no change: its own, or another member's later one.
    fn known(cluster: &Cluster, node: NodeId, name: &str, digest: &str) -> Option<Record> {
        let own = Record::of(cluster, node, name);
        let since = own.as_ref().map_or(0, |own| own.revision);
        let all = cluster.nodes.keys().filter_map(|node| Record::of(cluster, *node, name));
        own.into_iter().chain(all.filter(|it| it.revision > since)).find(|it| it.digest == digest)
    }
}

impl std::fmt::Display for Record {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.digest, self.revision)
    }
}

/// How the users in force differ from a node's settings.
#[derive(Debug, Serialize, Deserialize)]
pub struct Unapplied {
    /// For an operator.
    pub differences: String,
    /// The settings were in force, until a command or another node changed the users.
    pub is_superseded: bool,
}

impl Unapplied {
    pub(crate) fn of(settings: &UserSettings, node: NodeId, cluster: &Cluster) -> Option<Self> {
        let users = Some(Users::from_cluster(&cluster.users)).filter(Users::is_cluster_wide)?;
        let mut differences: Vec<_> =
            file_differences(settings, &users).into_iter().map(|it| (FILE, it)).collect();
        if settings.password.as_ref().is_some_and(|it| !accepts(&users, it)) {
            let text = format!("requirepass is not a password of the user {DEFAULT}");
            differences.insert(0, (PASSWORD, text));
        }
        let was_in_force =
            |name| Record::of(cluster, node, name).is_some_and(|it| it.revision != 0);
        let is_superseded = differences.iter().all(|(name, _)| was_in_force(name));
        let texts: Vec<String> = differences.into_iter().map(|(_, text)| text).collect();
        (!texts.is_empty()).then(|| Unapplied { differences: texts.join("; "), is_superseded })
    }
}

/// Describes what `ACL LOAD` would change.
fn file_differences(settings: &UserSettings, users: &Users) -> Vec<String> {
    let (Some(file), mut loaded) = (&settings.file, users.clone()) else { return Vec::new() };
    if let Err(error) = settings.edit(&mut loaded, &Edit::Load, file) {
        return vec![error];
    }
    let (ours, theirs) = (loaded.to_cluster().rules, users.to_cluster().rules);
    let describe = |what: &str, names: Vec<&String>| {
        let shown: Vec<&str> = names.iter().take(NAMES_SHOWN_MAX).map(|it| it.as_str()).collect();
        let rest = Some(names.len() - shown.len()).filter(|rest| *rest > 0);
        let rest = rest.map_or(String::new(), |rest| format!(" and {rest} more"));
        (!names.is_empty()).then(|| format!("the aclfile {what} {}{rest}", shown.join(", ")))
    };
    let differs = |name: &&String| theirs.get(*name).is_some_and(|it| *it != ours[*name]);
    let all = [
        describe("lacks", theirs.keys().filter(|it| !ours.contains_key(*it)).collect()),
        describe("also has", ours.keys().filter(|it| !theirs.contains_key(*it)).collect()),
        describe("has other rules for", ours.keys().filter(differs).collect()),
    ];
    all.into_iter().flatten().collect()
}

/// Whether this is one of the default user's passwords. With `nopass`, it has none.
fn accepts(users: &Users, password: &str) -> bool {
    let user: &User = users.default_user();
    !user.is_nopass && user.has_password(&velodrome_acl::user::hash(password.as_bytes()))
}

fn digest(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

/// Comments, spacing, line ends and the order of the lines do not count.
fn digest_of_file(text: &str) -> String {
    let words = |line: &str| {
        line.trim_start_matches('\u{feff}').split_whitespace().collect::<Vec<_>>().join(" ")
    };
    let mut lines: Vec<String> = text.lines().map(words).collect();
    lines.retain(|line| !line.is_empty() && !line.starts_with('#'));
    lines.sort_unstable();
    digest(&lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use velodrome_acl::users::ROTATION_USER;
    use velodrome_ring::cluster::Layout;
    use velodrome_ring::flags::NodeFlags;
    use velodrome_ring::replication::Member;

    use super::*;

    /// Runs steps on a cluster that the node of the first step has founded. Returns who can log in.
    /// - `a pw ann,bob` starts node `a` with a password and a file of users, where `-` is none.
    /// - `old a pw -` starts it as release 0.3.0.
    /// - `stop a` and `forget a` are what the Raft leader commits for those.
    /// - `set USER RULES` is ACL SETUSER, and `old set USER RULES` the same through release 0.4.0.
    fn logins(steps: &str) -> String {
        let mut cluster = Cluster::new(Layout { copies: 1, virtual_nodes: 1 });
        for (incarnation, step) in (1..).zip(steps.split("; ")) {
            let (is_old, step) = step.strip_prefix("old ").map_or((false, step), |it| (true, it));
            match step.split(' ').collect::<Vec<_>>()[..] {
                ["set", name, ref rules @ ..] => set_user(&mut cluster, name, rules, is_old),
                ["stop", name] => {
                    let member = cluster.nodes[&NodeId::of_name(name)].info.member;
                    assert!(cluster.apply(Change::Down { member, is_down: true }));
                }
                ["forget", name] => _ = cluster.apply(Change::Forget(NodeId::of_name(name))),
                [name, password, file] => {
                    let member = Member { node: NodeId::of_name(name), incarnation };
                    start(&mut cluster, member, &settings(password, file), is_old);
                }
                _ => panic!("{step}"),
            }
            if let Some(list) = follow_members(&cluster) {
                assert!(cluster.apply(Change::Users(list)));
            }
            assert_eq!(follow_members(&cluster), None, "{steps}: one change is enough");
        }
        let users = Users::from_cluster(&cluster.users);
        assert!(users.get(ROTATION_USER).is_none());
        let passwords = ["one", "two", "three"].into_iter().filter(|it| accepts(&users, it));
        let names = ["ann", "bob"].into_iter().filter(|it| users.authenticate(it, it).is_some());
        let all = users.anonymous_user().map(|_| "open").into_iter().chain(passwords).chain(names);
        all.collect::<Vec<_>>().join(" ")
    }

    fn settings(password: &str, file: &str) -> UserSettings {
        let line = |user: &str| match user {
            "open" => "user default on nopass +@all\n".to_owned(),
            "off" => "user default off\n".to_owned(),
            _ => format!("user {user} on >{user}\n"),
        };
        UserSettings {
            password: (password != "-").then(|| password.to_owned()),
            file: (file != "-").then(|| file.split(',').map(line).collect()),
            ..UserSettings::default()
        }
    }

    fn start(cluster: &mut Cluster, member: Member, settings: &UserSettings, is_old: bool) {
        let is_new = !cluster.nodes.contains_key(&member.node);
        cluster.apply(Change::Join(NodeInfo { member, cores: 1, ..NodeInfo::default() }));
        if cluster.users.revision == 0 {
            cluster.apply(Change::Users(settings.users().to_cluster()));
        }
        let mut flags = NodeFlags::default();
        if !is_old {
            let Outcome { users, records } = Outcome::of(settings, member.node, is_new, cluster);
            if let Some(list) = users {
                assert!(cluster.apply(Change::Users(list)));
            }
            assert_eq!(follow_members(cluster), None, "other nodes wait for the report");
            flags.own = records;
        }
        cluster.apply(Change::Flags(member, flags));
    }

    fn set_user(cluster: &mut Cluster, name: &str, rules: &[&str], is_old: bool) {
        let rules = rules.iter().map(|it| (*it).to_owned()).collect();
        let edit = Edit::Set { name: name.to_owned(), rules };
        let mut rotation = Rotation::of(&cluster.users);
        rotation.edit(&edit, |users| users.edit(&edit, "")).unwrap();
        let mut list = rotation.to_cluster();
        if is_old {
            // To that release, the states are the rules of an ordinary user.
            let states = User::parse(ROTATION_USER, &cluster.users.rules[ROTATION_USER]).unwrap();
            list.rules.insert(ROTATION_USER.to_owned(), states.rules());
        }
        assert!(cluster.apply(Change::Users(list)));
    }

    #[test]
    fn passwords_follow_the_running_members() {
        for (steps, expected) in [
            // A rotation, and a typing error.
            ("a two -", "one two"),
            ("a two -; b two -", "one two"),
            ("a two -; b two -; c two -", "two"),
            ("a two -; b three -", "one two three"),
            ("a two -; a one -", "one"),
            ("a two -; a three -", "one three"),
            ("a two -; b one -; c one -", "one two"),
            ("a two -; b two -; c two -; a one -", "one two"),
            ("a two -; b two -; c two -; a one -; b one -; c one -", "one"),
            // Members that stop and return.
            ("a two -; b two -; stop c", "two"),
            ("a two -; b two -; stop c; c one -", "two"),
            ("stop c; a two -; b two -; c one -; c one -", "two"),
            ("stop c; a two -; b two -; c one -; a one -", "one two"),
            ("a two -; stop a", "one"),
            ("a two -; stop a; a two -", "one two"),
            ("a two -; stop a; b two -; c two -", "two"),
            ("a two -; stop a; b three -; c three -; a two -", "three"),
            // Absent passwords.
            ("a - -; b - -; c - -", "one"),
            ("a two -; b two -; c - -", "two"),
            ("a two -; b two -; c - -; c one -", "two"),
            ("a two -; a - -", "one"),
            // New members.
            ("d two -", "one two"),
            ("d two -; forget d", "one"),
            ("d two -; forget a; forget b; forget c", "two"),
            ("a two -; b two -; forget c; c one -", "two"),
            ("set default resetpass >two; a two -; b two -; c two -; d one -", "two"),
            ("d two off", "one"),
            // Commands.
            ("set default >two; a two -; b two -; c two -", "one two"),
            ("set default >two; a two -; a one -", "one two"),
            ("set default >two; a two -; set default <one; b one -", "two"),
            ("set default >three; a two -; b two -; c two -", "two three"),
            (
                "set default resetpass >two; a two -; b two -; c two -; a three -; b three -; c three -",
                "three",
            ),
            ("set default resetpass >two; a three -; a two -", "two"),
            ("set default resetpass >two; a three -; a one -", "two"),
            (
                "a two -; b two -; c two -; set default >three; a three -; b three -; c three -",
                "two three",
            ),
            ("a two -; set default >one; b two -; c two -", "one two"),
            ("a two -; set default >two; a one -", "one two"),
            ("a two -; set default >three; b two -; c two -", "two three"),
            ("a two -; set default <one; b one -", "two"),
            ("a two -; set default <two; a two -; b two -; c two -", "one"),
            ("a two -; stop a; set ann on >ann", "one ann"),
            ("a two -; stop a; set default <two; a two -", "one"),
            ("a two -; stop a; set default resetpass >one; a two -", "one"),
            ("a two -; b two -; stop c; set default >one", "one two"),
            ("a two -; old set ann on >ann; b two -; c two -", "two ann"),
            ("a two -; old set default <two; a two -", "one"),
            ("a two -; b two -; c two -; old set default >one", "one two"),
        ] {
            assert_eq!(logins(&format!("a one -; b one -; c one -; {steps}")), expected, "{steps}");
        }
    }

    #[test]
    fn only_changed_settings_change_the_users() {
        for (steps, expected) in [
            ("a - -; a one -", "one"),
            ("a one -; a two -", "two"),
            ("a one -; b one -; a two -; b one -", "one two"),
            ("a one -; b one -; a two -; b two -; a one -", "one two"),
            ("a one -; b one -; a two -; a one -", "one"),
            ("a one -; set default resetpass >two; a one -", "two"),
            ("a one -; set default resetpass >two; a - -; a one -", "two"),
            ("a one -; set default >two; a two -", "one two"),
            ("a one -; set default nopass; a one -", "one"),
            ("a one -; a - -", "one"),
            ("a one -; b one ann", "one"),
            ("a one -; b two ann; b two ann", "one two"),
            ("a one ann,bob; a one ann", "one ann"),
            ("a one ann,bob; a one -", "one ann bob"),
            ("a one ann,bob; set bob off; a one bob,ann", "one ann"),
            ("a - ann; b - ann; a - bob; set ann on >ann; b - bob", "open ann bob"),
            ("a one -; set ann on >ann; a two -", "two ann"),
            ("a one open", "one"),
            ("a one ann; b - ann; b - open", "one"),
            ("a - default; a - open", "open"),
            ("old a - -; set ann on >ann; a one -", "one ann"),
            ("old a - ann; a one bob", "one ann"),
            ("old a - ann; a - off,bob", "ann bob"),
            ("old a one ann; a two bob", "one ann"),
            ("old a one ann; a one ann; a two bob", "two bob"),
        ] {
            assert_eq!(logins(steps), expected, "{steps}");
        }
    }
}
