//! Changes the cluster's ACL users: by command, and when a node restarts with other settings.
//!
//! The users are part of the cluster state, so `requirepass` and `aclfile` count only when they
//! *change*. A node may have no directory, so each member reports digests of them with its flags.
//!
//! - A changed setting takes effect like `CONFIG SET` or `ACL LOAD`, before the node serves.
//! - It is no change if another member has applied, loaded or saved the same since. A rolling restart
//!   thus applies it once, and nodes may share a file.
//! - Without an earlier report, as from a new member, the settings change nothing.
//! - A node whose settings protect the default user never starts to serve with an open one. A member
//!   protects it, and any other node stays out (`check_new_member`).

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::time::timeout;
use velodrome_acl::user::{DEFAULT, User};
use velodrome_acl::users::{Edit, UserSettings, Users};
use velodrome_protocol::resp::SimpleReply;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, NodeInfo};
use velodrome_ring::settings::Values;

use super::local::{LocalNode, RaftContext, lock};
use super::operate::{APPLY_TIMEOUT, NOT_APPLIED};
use super::{catch_up, flags};

/// The names of the digests in a member's flags. The first is there even without a password.
const PASSWORD: &str = "@requirepass";
const FILE: &str = "@aclfile";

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
        let saved = tokio::task::spawn_blocking(move || store.save()).await;
        saved.map_err(|error| error.to_string())??;
    } else {
        let (reader, owned_edit) = (store.clone(), edit.clone());
        let file = tokio::task::spawn_blocking(move || reader.read_file_for(&owned_edit)).await;
        let file = file.map_err(|error| error.to_string())??;
        let next = |cluster: &Cluster| {
            store.apply_cluster_list(&cluster.users);
            let mut users = Users::clone(&store.get());
            reply = store.settings().edit(&mut users, &edit, &file)?;
            Ok(Some(users))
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
    mut next: impl FnMut(&Cluster) -> Result<Option<Users>, String>,
) -> Result<(), String> {
    for _ in 0..TRIES_MAX {
        let Some(users) = next(&context.machine.cluster())? else { return Ok(()) };
        let list = users.to_cluster();
        local.commit(Change::Users(list.clone())).await?;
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
    let attempt = async || {
        let next = |cluster: &Cluster| {
            let Outcome { users, records } = Outcome::of(&settings, local.node(), cluster);
            *lock(&local.user_records) = records;
            if users.is_some() {
                tracing::warn!("applying this node's requirepass and aclfile to the cluster");
            }
            Ok(users)
        };
        commit(local, context, next).await?;
        flags::report(local, context).await
    };
    while let Err(error) = attempt().await {
        tracing::debug!(error, "could not commit this node's settings");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    if let Some(it) = Unapplied::of(&settings, local.node(), &context.machine.cluster()) {
        tracing::warn!("the cluster's users differ from this node's settings: {}", it.differences);
    }
}

/// Installs the users of a restarted node's Raft log, as its settings will change them.
pub(crate) fn assume(local: &LocalNode, latest: &Cluster) {
    let changed = Outcome::of(&local.config.users.settings(), local.node(), latest).users;
    let list = changed.map_or_else(|| latest.users.clone(), |users| users.to_cluster());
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
    users: Option<Users>,
    /// What the node reports from now on.
    records: Values,
}

impl Outcome {
    fn of(settings: &UserSettings, node: NodeId, cluster: &Cluster) -> Outcome {
        let before = Users::from_cluster(&cluster.users);
        let (mut users, may_change) = (before.clone(), has_reported(cluster, node));
        let is_new = |name, digest: &str| Record::known(cluster, node, name, digest).is_none();
        let (password, file) = (settings.password.as_deref(), settings.file.as_deref());
        let digests = (password.map(digest), file.map(digest_of_file));
        let is_new_password = digests.0.as_ref().is_some_and(|it| is_new(PASSWORD, it));
        let is_new_file = digests.1.as_ref().is_some_and(|it| is_new(FILE, it));
        if may_change && is_new_password && !password.is_some_and(|it| accepts(&users, it)) {
            users.set_password(password);
        }
        if let Some(file) = file.filter(|_| may_change && is_new_file) {
            let has_password = |node: &NodeId| Record::of(cluster, *node, PASSWORD).is_some();
            let keeps_password = password.is_some() || cluster.nodes.keys().any(has_password);
            let mut loaded = users.clone();
            settings.prepare(&mut loaded);
            match loaded.load(file, keeps_password) {
                Ok(()) => users = loaded,
                Err(error) => tracing::error!(error, "the ACL file cannot be applied"),
            }
        }
        users.protect_like(&settings.users());

        let mut records = Values::from([(PASSWORD.to_owned(), String::new())]);
        let in_force = (
            password.is_some_and(|it| accepts(&users, it)),
            file_differences(settings, &users).is_empty(),
        );
        for (name, digest, is_in_force) in
            [(PASSWORD, digests.0, in_force.0), (FILE, digests.1, in_force.1)]
        {
            let revision = if is_in_force { cluster.revision + 1 } else { 0 };
            let record = match digest {
                Some(digest) => Record::known(cluster, node, name, &digest)
                    .filter(|known| known.revision != 0)
                    .or(Some(Record { digest, revision })),
                // It must not count as a change when it is given again.
                None => Record::of(cluster, node, name),
            };
            records.extend(record.map(|it| (name.to_owned(), it.to_string())));
        }
        let has_changed = before.is_cluster_wide() && users.to_cluster() != before.to_cluster();
        Outcome { users: has_changed.then_some(users), records }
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
    use velodrome_ring::cluster::Layout;
    use velodrome_ring::flags::NodeFlags;
    use velodrome_ring::replication::Member;

    use super::*;

    /// Runs steps on a cluster that node `a` has founded with the settings of the first step.
    /// `a pw ann,bob` starts node `a` with a password and a file of users, where `-` is none; `old a`
    /// starts it as release 0.3.0; `set USER RULES` is ACL SETUSER. Returns who can log in.
    fn logins(steps: &str) -> String {
        let mut cluster = Cluster::new(Layout { copies: 1, virtual_nodes: 1 });
        for (incarnation, step) in (1..).zip(steps.split("; ")) {
            let given = |word: &'_ str| Some(word.to_owned()).filter(|it| it != "-");
            let (is_old, step) = step.strip_prefix("old ").map_or((false, step), |it| (true, it));
            let (name, password, file) = match step.split(' ').collect::<Vec<_>>()[..] {
                ["set", name, ref rules @ ..] => {
                    let rules = rules.iter().map(|it| (*it).to_owned()).collect();
                    let mut users = Users::from_cluster(&cluster.users);
                    users.edit(&Edit::Set { name: name.to_owned(), rules }, "").unwrap();
                    assert!(cluster.apply(Change::Users(users.to_cluster())));
                    continue;
                }
                [name, password, file] => (name, given(password), given(file)),
                _ => panic!("{step}"),
            };
            let line = |user: &str| match user {
                "open" => "user default on nopass +@all\n".to_owned(),
                "off" => "user default off\n".to_owned(),
                _ => format!("user {user} on >{user}\n"),
            };
            let settings = UserSettings {
                password,
                file: file.map(|it| it.split(',').map(line).collect()),
                grants_channels: false,
            };
            let member = Member { node: NodeId::of_name(name), incarnation };
            cluster.apply(Change::Join(NodeInfo { member, cores: 1, ..NodeInfo::default() }));
            if cluster.users.revision == 0 {
                cluster.apply(Change::Users(settings.users().to_cluster()));
            }
            let mut flags = NodeFlags::default();
            if !is_old {
                let Outcome { users, records } = Outcome::of(&settings, member.node, &cluster);
                users.inspect(|it| assert!(cluster.apply(Change::Users(it.to_cluster()))));
                flags.own = records;
            }
            cluster.apply(Change::Flags(member, flags));
        }
        let users = Users::from_cluster(&cluster.users);
        let passwords = ["one", "two"].into_iter().filter(|it| accepts(&users, it));
        let names = ["ann", "bob"].into_iter().filter(|it| users.authenticate(it, it).is_some());
        let all = users.anonymous_user().map(|_| "open").into_iter().chain(passwords).chain(names);
        all.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_changed_settings_change_the_users() {
        for (steps, expected) in [
            ("a - -; a one -", "one"),
            ("a one -; a two -", "two"),
            ("a one -; b one -; a two -; b one -", "two"),
            ("a one -; b one -; a two -; b two -; a one -", "one"),
            ("a one -; b one -; a two -; a one -", "one"),
            ("a one -; set default resetpass >two; a one -", "two"),
            ("a one -; set default resetpass >two; a - -; a one -", "two"),
            ("a one -; set default >two; a two -", "one two"),
            ("a one -; set default nopass; a one -", "one"),
            ("a one -; a - -", "one"),
            ("a one -; b two ann", "one"),
            ("a one -; b two ann; b two ann", "one"),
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
