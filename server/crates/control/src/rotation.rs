//! The default user's passwords while members differ in `requirepass`.
//!
//! - A member that starts with a new password adds it. From then on, that one and those of the other
//!   members *follow the members*: each is accepted for as long as a running member has it.
//! - A password that is older than those which remain ends for good. A newer one is only suspended,
//!   because a node may restart twice during a rotation.
//! - A command has the last word. What it adds stays, and what it removes stays away. A password
//!   that it adds outside a rotation leaves the removal of the old one to a command too.
//! - The last password never ends, nor does any while all running members lack one.
//!
//! The states are stored in the cluster's list of users, as the key patterns of the disabled user
//! [`ROTATION_USER`]. So they change atomically with the passwords, and the previous release keeps them
//! when it edits the list. Passwords are named by their SHA-256, as in ACL rules.

use velodrome_acl::user::{DEFAULT, hash};
use velodrome_acl::users::{Edit, ROTATION_USER, Users};
use velodrome_ring::cluster::UserList;

/// How many passwords that are no longer accepted are remembered.
const PAST_PASSWORDS_MAX: usize = 32;

/// The `requirepass` that a member has reported last.
#[derive(Clone, Debug)]
pub(crate) struct MemberPassword {
    pub(crate) digest: String,
    /// The cluster revision at which it came into force; 0 if it never has.
    pub(crate) revision: u64,
    /// The member is running, and was started with it.
    pub(crate) is_in_use: bool,
}

/// What has become of a password. One that a command has added has no state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// Accepted while a running member has it.
    Following,
    /// Accepted again once a running member has it.
    Suspended,
    /// Replaced by a newer one.
    Ended,
    /// Removed by a command.
    Revoked,
}

impl State {
    const ALL: [State; 4] = [State::Following, State::Suspended, State::Ended, State::Revoked];

    /// The name in the list of users.
    fn name(self) -> &'static str {
        match self {
            State::Following => "following",
            State::Suspended => "suspended",
            State::Ended => "ended",
            State::Revoked => "revoked",
        }
    }
}

/// The cluster's users, with the states of the default user's passwords.
#[derive(Clone)]
pub(crate) struct Rotation {
    users: Users,
    /// By digest, with the latest change last.
    states: Vec<(String, State)>,
}

impl Rotation {
    /// `users` are those of `list`, or this node's own while the cluster has none.
    pub(crate) fn new(users: Users, list: &UserList) -> Rotation {
        let parse = |rule: &str| {
            let (name, digest) = rule.strip_prefix('~')?.split_once(':')?;
            Some((digest.to_owned(), State::ALL.into_iter().find(|it| it.name() == name)?))
        };
        let rules = list.rules.get(ROTATION_USER).map_or("", String::as_str);
        let states = rules.split(' ').filter_map(parse).collect();
        let mut rotation = Rotation { users, states };
        // The previous release changes passwords without their states.
        rotation.reconcile();
        rotation
    }

    pub(crate) fn of(list: &UserList) -> Rotation {
        Rotation::new(Users::from_cluster(list), list)
    }

    pub(crate) fn users(&self) -> &Users {
        &self.users
    }

    /// Whether this is one of the default user's passwords. With `nopass`, it has none.
    pub(crate) fn accepts(&self, digest: &str) -> bool {
        self.users.default_user().passwords().any(|it| it == digest)
    }

    pub(crate) fn state(&self, digest: &str) -> Option<State> {
        self.states.iter().find(|it| it.0 == digest).map(|it| it.1)
    }

    /// Makes a change that an operator has asked for: `edit`, which `apply` carries out.
    pub(crate) fn edit<T>(
        &mut self,
        edit: &Edit,
        apply: impl FnOnce(&mut Users) -> Result<T, String>,
    ) -> Result<T, String> {
        let (mut next, suspended) = (self.clone(), self.with_state(State::Suspended));
        // The change must be able to remove them.
        suspended.iter().for_each(|digest| next.change_default('#', digest));
        let before: Vec<String> = next.users.default_user().passwords().collect();
        let reply = apply(&mut next.users)?;
        let has_added = next.users.default_user().passwords().any(|it| !before.contains(&it));
        let named = passwords_named_by(edit);
        let is_rotating = self.with_state(State::Following).len() > 1;
        next.states.retain(|(digest, state)| {
            let is_handed_over = has_added && !is_rotating && *state == State::Following;
            !is_handed_over && !named.contains(digest)
        });
        for digest in before {
            if !next.accepts(&digest) {
                next.set_state(&digest, State::Revoked);
            } else if next.state(&digest) == Some(State::Suspended) {
                next.change_default('!', &digest);
            }
        }
        next.reconcile();
        *self = next;
        Ok(reply)
    }

    /// Protects an open default user as `configured` does.
    pub(crate) fn protect_like(&mut self, configured: &Users) {
        self.users.protect_like(configured);
        self.reconcile();
    }

    /// Accepts a member's password beside those that it is to `replace`.
    pub(crate) fn admit(&mut self, digest: &str, replace: &[MemberPassword]) {
        // During a rotation, a password without a state is one that a command has kept.
        if self.with_state(State::Following).is_empty() {
            for old in replace {
                if self.accepts(&old.digest) {
                    self.set_state(&old.digest, State::Following);
                }
            }
        }
        self.change_default('#', digest);
        self.set_state(digest, State::Following);
    }

    /// Ends, suspends and resumes the passwords that follow these members.
    pub(crate) fn follow(&mut self, members: &[MemberPassword]) {
        let in_use = || members.iter().filter(|it| it.is_in_use);
        for member in in_use() {
            if self.state(&member.digest) == Some(State::Suspended) {
                self.admit(&member.digest, members);
            }
        }
        let accepted = in_use().filter(|it| self.accepts(&it.digest));
        let newest = accepted.map(|it| it.revision).max();
        let has_lasting = self.users.default_user().passwords().any(|it| self.state(&it).is_none());
        if in_use().next().is_none() || newest.is_none() && !has_lasting {
            return;
        }
        for digest in [State::Following, State::Suspended].map(|it| self.with_state(it)).concat() {
            if in_use().any(|it| it.digest == digest) {
                continue;
            }
            if self.accepts(&digest) {
                self.change_default('!', &digest);
            }
            let is_newer =
                members.iter().any(|it| it.digest == digest && Some(it.revision) > newest);
            self.set_state(&digest, if is_newer { State::Suspended } else { State::Ended });
        }
    }

    /// The cluster's next list.
    pub(crate) fn to_cluster(&self) -> UserList {
        let mut list = self.users.to_cluster();
        let is_past = |state: State| matches!(state, State::Ended | State::Revoked);
        let past = self.states.iter().filter(|it| is_past(it.1)).count();
        let (mut excess, mut rules) = (past.saturating_sub(PAST_PASSWORDS_MAX), Vec::new());
        for (digest, state) in &self.states {
            if is_past(*state) && excess > 0 {
                excess -= 1;
            } else {
                rules.push(format!("~{}:{digest}", state.name()));
            }
        }
        if !rules.is_empty() {
            list.rules.insert(ROTATION_USER.to_owned(), format!("off {}", rules.join(" ")));
        }
        list
    }

    /// Takes passwords that were added or removed without their states for the work of a command.
    fn reconcile(&mut self) {
        let is_nopass = self.users.default_user().is_nopass;
        for (digest, state) in self.states.clone() {
            match (state, self.accepts(&digest)) {
                (State::Following, false) => self.set_state(&digest, State::Revoked),
                (State::Suspended, false) if is_nopass => self.set_state(&digest, State::Revoked),
                (State::Suspended | State::Ended | State::Revoked, true) => {
                    self.states.retain(|it| it.0 != digest);
                }
                (State::Following, true)
                | (State::Suspended | State::Ended | State::Revoked, false) => {}
            }
        }
    }

    fn with_state(&self, state: State) -> Vec<String> {
        self.states.iter().filter(|it| it.1 == state).map(|it| it.0.clone()).collect()
    }

    fn set_state(&mut self, digest: &str, state: State) {
        if self.state(digest) != Some(state) {
            self.states.retain(|it| it.0 != digest);
            self.states.push((digest.to_owned(), state));
        }
    }

    /// Applies the rule `#` or `!`, which adds or removes a password of the default user.
    fn change_default(&mut self, rule: char, digest: &str) {
        let edit = Edit::Set { name: DEFAULT.to_owned(), rules: vec![format!("{rule}{digest}")] };
        if let Err(error) = self.users.edit(&edit, "") {
            tracing::error!(error, "cannot change the passwords of the user {DEFAULT}");
        }
    }
}

/// The digests of the passwords that an `ACL SETUSER` gives the default user, even if it has them.
fn passwords_named_by(edit: &Edit) -> Vec<String> {
    let Edit::Set { name, rules } = edit else { return Vec::new() };
    let digest = |rule: &String| match rule.strip_prefix('>') {
        Some(password) => Some(hex::encode(hash(password.as_bytes()))),
        None => rule.strip_prefix('#').map(str::to_ascii_lowercase),
    };
    rules.iter().filter(|_| name == DEFAULT).filter_map(digest).collect()
}
