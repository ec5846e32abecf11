//! All users of a node.
//!
//! The list is copy-on-write. Each shard keeps the last list that it saw and checks for a newer one
//! at the start of each turn, so requests never wait for a lock.
//!
//! In a cluster all nodes share one list: the control thread commits each new list through Raft and
//! installs it here. Until the first change, each node uses the users of its own configuration.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use velodrome_config::{Config, rules};
use velodrome_protocol::command::AclCommand;
use velodrome_protocol::resp::SimpleReply;
use velodrome_ring::cluster::UserList;
use velodrome_ring::limits::USERS_BYTES_MAX;

use super::keys::is_key;
use super::selector::Selector;
use super::user::{DEFAULT, User, hash, is_word};

/// Maximum number of users.
const USERS_MAX: usize = 1000;

/// An entry of the cluster's list that is no user: it records the rotation of `requirepass`.
pub const ROTATION_USER: &str = "@password-rotation";

const NO_FILE: &str = "No ACL file is configured: start the node with --aclfile FILE";

/// A snapshot of the users. It always contains the default user.
#[derive(Clone, Debug)]
pub struct Users {
    /// Incremented by each change on this node.
    version: u64,
    /// The cluster's revision; 0 if the list is local to this node.
    revision: u64,
    users: BTreeMap<Arc<str>, Arc<User>>,
    /// The permissions with which an edit begins a new user or selector.
    initial: Selector,
}

/// A change to the users or the ACL file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// ACL SETUSER
    Set {
        /// The user.
        name: String,
        /// Its rules.
        rules: Vec<String>,
    },
    /// ACL DELUSER
    Delete {
        /// The users.
        names: Vec<String>,
    },
    /// ACL LOAD
    Load,
    /// ACL SAVE
    Save,
}

impl Edit {
    /// The edit that a command requests, if it changes the users or the ACL file.
    pub fn of(command: &AclCommand<'_>) -> Option<Edit> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match *command {
            AclCommand::SetUser { name, rules } => {
                Some(Edit::Set { name: text(name), rules: rules.iter().map(text).collect() })
            }
            AclCommand::DelUser { names } => {
                Some(Edit::Delete { names: names.iter().map(text).collect() })
            }
            AclCommand::Load => Some(Edit::Load),
            AclCommand::Save => Some(Edit::Save),
            _ => None,
        }
    }

    /// Whether it reads or writes the file.
    pub fn needs_disk(&self) -> bool {
        matches!(self, Edit::Load | Edit::Save)
    }
}

impl Default for Users {
    fn default() -> Users {
        Users::with_password(None)
    }
}

impl Users {
    fn empty(revision: u64) -> Users {
        Users { version: 0, revision, users: BTreeMap::new(), initial: Selector::default() }
    }

    /// Only the default user, with all permissions.
    pub fn with_password(password: Option<&str>) -> Users {
        let mut users = Users::empty(0);
        users.put(User::unrestricted(DEFAULT, password));
        users
    }

    /// Replaces the users with those of an ACL file, in ACL LIST format. The default user is kept
    /// if the file does not define it.
    fn replace(&mut self, text: &str) -> Result<(), String> {
        self.users.retain(|name, _| &**name == DEFAULT);
        crate::acl_file::parse(text, &self.initial)?.into_iter().for_each(|user| self.put(user));
        Ok(())
    }

    /// Loads an ACL file. With `keeps_password`, the file cannot remove the default user's password:
    /// ACL SAVE writes `nopass` on a node that has none yet.
    ///
    /// # Errors
    /// As for [`Users::edit`].
    pub fn load(&mut self, file: &str, keeps_password: bool) -> Result<(), String> {
        let before = self.default_user().clone();
        self.edit(&Edit::Load, file)?;
        if keeps_password && !before.is_nopass && self.anonymous_user().is_some() {
            self.copy_login(&before);
        }
        Ok(())
    }

    /// If the default user is open here and not in `other`, it logs in as there. If it then cannot,
    /// the users that only `other` has are added, so that clients are not locked out.
    pub fn protect_like(&mut self, other: &Users) {
        if self.anonymous_user().is_some() && other.anonymous_user().is_none() {
            self.copy_login(other.default_user());
            let default = other.default_user();
            let is_locked = !default.is_enabled || default.passwords().len() == 0;
            for (name, user) in other.users.iter().filter(|_| is_locked) {
                self.users.entry(name.clone()).or_insert_with(|| user.clone());
            }
        }
    }

    /// Gives the default user the passwords of another, and turns it off if that one is.
    fn copy_login(&mut self, from: &User) {
        let mut rules = vec!["resetpass".to_owned()];
        rules.extend(from.flags().map(str::to_owned));
        rules.extend(from.passwords().map(|hash| format!("#{hash}")));
        let mut user = User::clone(self.default_user());
        // It fails only past the size limit, when all rules have been applied.
        let _ = user.apply_rules(rules.iter().map(String::as_str));
        self.put(user);
    }

    /// Builds the users from the cluster's list. A user whose rules this version cannot parse gets
    /// no permissions.
    pub fn from_cluster(list: &UserList) -> Users {
        let mut users = Users::empty(list.revision);
        users.put(User::new(DEFAULT));
        for (name, rules) in list.rules.iter().filter(|(name, _)| *name != ROTATION_USER) {
            users.put(User::parse(name, rules).unwrap_or_else(|error| {
                tracing::error!(
                    user = name,
                    error,
                    "cannot parse a user's ACL rules, so it is disabled: upgrade this node"
                );
                User::new(name)
            }));
        }
        users
    }

    /// Whether this list is shared by the whole cluster.
    pub fn is_cluster_wide(&self) -> bool {
        self.revision != 0
    }

    /// These users as the cluster's next list. Rules for unsupported commands are omitted: they
    /// have no effect, and nodes of the previous release would revoke all permissions of a user who
    /// has one.
    pub fn to_cluster(&self) -> UserList {
        let rules = self.iter().map(|user| (user.name.to_string(), user.supported_rules()));
        UserList { revision: self.revision + 1, rules: rules.collect() }
    }

    /// The user of this name.
    pub fn get(&self, name: &str) -> Option<&Arc<User>> {
        self.users.get(name)
    }

    /// The user of an unauthenticated connection.
    pub fn default_user(&self) -> &Arc<User> {
        &self.users[DEFAULT]
    }

    /// The default user, if it needs no password.
    pub fn anonymous_user(&self) -> Option<&Arc<User>> {
        Some(self.default_user()).filter(|user| user.is_nopass && user.is_enabled)
    }

    /// Fails if `config` would let other hosts connect without a password.
    pub fn refuse_exposure(&self, config: &Config) -> Result<(), String> {
        let has_password = self.anonymous_user().is_none();
        let reason = rules::exposed_without_password(&config.bind, has_password, config.insecure);
        reason.map_or(Ok(()), Err)
    }

    /// The users, ordered by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<User>> {
        self.users.values()
    }

    /// The user with this name and password, if it is enabled.
    pub fn authenticate(&self, name: &str, password: impl AsRef<[u8]>) -> Option<&Arc<User>> {
        // Hash first, so that timing does not reveal whether the user exists.
        let password = hash(password.as_ref());
        let user = self.get(name)?;
        (user.has_password(&password) && user.is_enabled).then_some(user)
    }

    /// Authenticates an HTTP credential: an API key, `USER:PASSWORD`, or the default user's
    /// password. Some clients must send a username, so that password is accepted with any unknown
    /// name.
    pub fn authenticate_http(&self, credential: &str) -> Option<&Arc<User>> {
        if is_key(credential) {
            let key = hash(credential.as_bytes());
            // Compare with every user, to avoid a timing side channel.
            let has_key =
                |user: &&Arc<User>| user.has_password(&key) && !user.is_nopass && user.is_enabled;
            return self.iter().filter(has_key).last();
        }
        let (name, password) = credential.split_once(':').unwrap_or((DEFAULT, credential));
        let name = self.get(name).map_or(DEFAULT, |user| &user.name);
        // A `nopass` user must not match arbitrary credentials.
        let user =
            |name, credential| self.authenticate(name, credential).filter(|user| !user.is_nopass);
        user(DEFAULT, credential).or_else(|| user(name, password))
    }

    /// The current definition of an authenticated user, if its credentials are still valid.
    pub fn revalidate(&self, before: &User) -> Option<&Arc<User>> {
        self.get(&before.name).filter(|user| user.is_enabled && user.has_passwords_of(before))
    }

    /// Applies an edit. `file` is the content of the ACL file.
    ///
    /// # Errors
    /// Describes what is invalid. The list is then partially modified and must be discarded.
    pub fn edit(&mut self, edit: &Edit, file: &str) -> Result<SimpleReply, String> {
        let mut reply = SimpleReply::Ok;
        match edit {
            Edit::Set { name, .. } if name == ROTATION_USER => {
                return Err(format!("The user name '{ROTATION_USER}' is reserved"));
            }
            Edit::Set { name, rules } => self.set(name, rules.iter().map(String::as_str))?,
            Edit::Delete { names } if names.iter().any(|name| name == DEFAULT) => {
                return Err("The 'default' user cannot be removed".to_owned());
            }
            Edit::Delete { names } => {
                let deleted = names.iter().filter_map(|name| self.users.remove(name.as_str()));
                reply = SimpleReply::Count(deleted.count() as i64);
            }
            Edit::Load => {
                self.replace(file)?;
                // ACL SAVE on a node of release 0.4.0 writes it.
                self.users.remove(ROTATION_USER);
            }
            Edit::Save => {}
        }
        let bytes: usize = self.iter().map(|user| user.name.len() + user.rules().len()).sum();
        if self.users.len() > USERS_MAX || bytes > USERS_BYTES_MAX {
            return Err(format!(
                "The limit is {USERS_MAX} users and {USERS_BYTES_MAX} bytes of rules: delete some"
            ));
        }
        Ok(reply)
    }

    /// Creates a user, or changes one by these rules.
    fn set<'a>(&mut self, name: &str, rules: impl Iterator<Item = &'a str>) -> Result<(), String> {
        if !is_word(name) {
            return Err("Usernames can't contain spaces or null characters".to_owned());
        }
        let new = || User::with(name, &self.initial);
        let mut user = self.get(name).map_or_else(new, |user| User::clone(user));
        user.try_rules(rules, &self.initial).map_err(|invalid| invalid.to_string())?;
        user.check_size()?;
        self.put(user);
        Ok(())
    }

    /// Makes this the only password of the default user; `None` means `nopass`.
    pub fn set_password(&mut self, password: Option<&str>) {
        let mut user = User::clone(self.default_user());
        user.set_password(password);
        self.put(user);
    }

    fn put(&mut self, user: User) {
        self.users.insert(user.name.clone(), Arc::new(user));
    }
}

/// The settings that define a node's users.
#[derive(Clone, Default)]
pub struct UserSettings {
    /// `requirepass`.
    pub password: Option<String>,
    /// The content of `aclfile`, as last loaded or saved.
    pub file: Option<String>,
    /// `acl-pubsub-default` is `allchannels`.
    pub grants_channels: bool,
}

impl UserSettings {
    /// The users of a standalone node that starts with them.
    pub fn users(&self) -> Users {
        let mut users = Users::with_password(self.password.as_deref());
        if let Some(file) = &self.file
            && let Err(error) = self.edit(&mut users, &Edit::Load, file)
        {
            tracing::error!(error, "the ACL file cannot be applied");
        }
        users
    }

    /// Whether they leave no access without a password.
    pub fn protects_default(&self) -> bool {
        self.users().anonymous_user().is_none()
    }

    /// Makes the next edits of a list follow `acl-pubsub-default`.
    pub fn prepare(&self, users: &mut Users) {
        let rule = if self.grants_channels { "allchannels" } else { "resetchannels" };
        users.initial.apply_rule(rule).expect("these rules exist");
    }

    /// Like [`Users::edit`], but a file does not undo `requirepass`.
    pub fn edit(&self, users: &mut Users, edit: &Edit, file: &str) -> Result<SimpleReply, String> {
        self.prepare(users);
        match edit {
            Edit::Load => users.load(file, self.password.is_some()).map(|()| SimpleReply::Ok),
            _ => users.edit(edit, file),
        }
    }
}

impl std::fmt::Debug for UserSettings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("UserSettings").finish_non_exhaustive()
    }
}

/// The current user list, shared by all threads.
#[derive(Debug, Default)]
pub struct LatestUsers {
    users: Mutex<Arc<Users>>,
    version: AtomicU64,
    file: Option<PathBuf>,
    settings: Mutex<UserSettings>,
    denials: AtomicU64,
}

impl LatestUsers {
    /// Loads the users at startup.
    ///
    /// # Errors
    /// If the ACL file is unreadable or invalid.
    pub fn load(
        password: Option<&str>,
        file: Option<PathBuf>,
        grants_channels: bool,
    ) -> Result<Self, String> {
        let latest = Self { file, ..Self::default() };
        latest.set_grants_channels(grants_channels);
        latest.set_password(password);
        if latest.file.is_some() {
            latest.edit(&Edit::Load)?;
        }
        if password.is_some_and(|it| latest.get().authenticate(DEFAULT, it).is_none()) {
            tracing::warn!("requirepass has no effect: the ACL file defines the user {DEFAULT}");
        }
        Ok(latest)
    }

    /// The same with the settings of `config`.
    pub fn of(config: &Config) -> Result<Self, String> {
        Self::load(config.requirepass.as_deref(), config.acl_file.clone(), config.grants_channels())
    }

    /// The settings that this node's users came from. In a cluster, others may be in force.
    pub fn settings(&self) -> UserSettings {
        self.lock_settings().clone()
    }

    /// Records the content of the ACL file, which has been loaded or saved.
    pub fn remember_file(&self, text: String) {
        self.lock_settings().file = Some(text);
    }

    /// Whether this list is the latest.
    #[inline]
    pub fn is_latest(&self, users: &Users) -> bool {
        self.version.load(Ordering::Acquire) == users.version
    }

    /// The current users.
    pub fn get(&self) -> Arc<Users> {
        self.lock().clone()
    }

    /// Applies an edit on a standalone node.
    pub fn edit(&self, edit: &Edit) -> Result<SimpleReply, String> {
        if *edit == Edit::Save {
            return self.save();
        }
        let file = self.read_file_for(edit)?;
        let mut latest = self.lock();
        let mut users = Users::clone(&latest);
        let reply = self.settings().edit(&mut users, edit, &file)?;
        self.put(&mut latest, users);
        if *edit == Edit::Load {
            self.remember_file(file);
        }
        Ok(reply)
    }

    /// The content of the ACL file, if the edit needs it.
    pub fn read_file_for(&self, edit: &Edit) -> Result<String, String> {
        if *edit != Edit::Load {
            return Ok(String::new());
        }
        let path = self.file.as_deref().ok_or(NO_FILE)?;
        crate::acl_file::read(path)
    }

    /// Writes the ACL file atomically.
    pub fn save(&self) -> Result<SimpleReply, String> {
        let path = self.file.as_deref().ok_or(NO_FILE)?;
        let text: String = self.get().iter().map(|user| format!("{user}\n")).collect();
        let write_file = || {
            let temporary_path = path.with_extension("new");
            let mut file = File::options()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&temporary_path)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            std::fs::rename(&temporary_path, path)?;
            io::Result::Ok(())
        };
        write_file().map_err(|error| format!("{}: {error}", path.display()))?;
        self.remember_file(text);
        Ok(SimpleReply::Ok)
    }

    /// Sets the default user's password, for CONFIG SET requirepass.
    pub fn set_password(&self, password: Option<&str>) {
        let mut latest = self.lock();
        let mut users = Users::clone(&latest);
        users.set_password(password);
        self.put(&mut latest, users);
        self.lock_settings().password = password.map(str::to_owned);
    }

    /// Sets whether new users and selectors may use all channels.
    pub fn set_grants_channels(&self, grants_channels: bool) {
        self.lock_settings().grants_channels = grants_channels;
    }

    /// Installs the cluster's user list, once it has one.
    pub fn apply_cluster_list(&self, list: &UserList) {
        let mut latest = self.lock();
        if list.revision != 0 && list.revision != latest.revision {
            self.put(&mut latest, Users::from_cluster(list));
        }
    }

    /// Installs the list from a restarted node's Raft log, which may be outdated or uncommitted.
    /// Any list of the cluster replaces it, even one with the same revision.
    pub fn assume_cluster_list(&self, list: &UserList) {
        if list.revision != 0 {
            self.put(&mut self.lock(), Users { revision: 0, ..Users::from_cluster(list) });
        }
    }

    /// The next node-wide sequence number for an ACL LOG entry.
    pub fn next_denial_sequence(&self) -> u64 {
        self.denials.fetch_add(1, Ordering::Relaxed)
    }

    /// Publishes `users` as the next version, which each shard picks up on its next turn.
    fn put(&self, latest: &mut Arc<Users>, mut users: Users) {
        users.version = latest.version + 1;
        self.version.store(users.version, Ordering::Release);
        *latest = Arc::new(users);
    }

    fn lock(&self) -> MutexGuard<'_, Arc<Users>> {
        self.users.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_settings(&self) -> MutexGuard<'_, UserSettings> {
        self.settings.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(name: &str, rules: &str) -> Edit {
        let rules = rules.split(' ').map(str::to_owned).collect();
        Edit::Set { name: name.to_owned(), rules }
    }

    #[test]
    fn a_file_may_have_a_byte_order_mark_and_crlf() {
        let mut users = Users::default();
        users.edit(&Edit::Load, "\u{feff}user ann on >secret\r\nuser bob on\r\n").unwrap();
        assert!(users.authenticate("ann", b"secret").is_some());
    }

    #[test]
    fn a_failed_acl_edit_leaves_the_users_unchanged() {
        let latest = LatestUsers::default();
        let seen = latest.get();
        latest.edit(&set("ann", "on >pw +get")).unwrap();
        assert!(!latest.is_latest(&seen) && latest.is_latest(&latest.get()));
        let before = latest.get();
        for edit in [
            set("ann", "off +nope"),
            set("a b", "on"),
            set(ROTATION_USER, "on"),
            set("", "on"),
            Edit::Delete { names: vec!["ann".into(), DEFAULT.into()] },
            Edit::Load,
            Edit::Save,
        ] {
            latest.edit(&edit).unwrap_err();
            assert!(latest.is_latest(&before), "{edit:?}");
        }
        assert!(before.authenticate("ann", "pw").is_some());
        assert!(before.authenticate("ann", "no").is_none());
        assert!(before.authenticate("bob", "pw").is_none());
        let gone = Edit::Delete { names: vec!["ann".into(), "bob".into()] };
        assert_eq!(latest.edit(&gone), Ok(SimpleReply::Count(1)));
        assert!(latest.get().get("ann").is_none());
    }

    #[test]
    fn http_authenticates_api_keys_without_a_username() {
        let mut users = Users::with_password(Some("secret"));
        let [ann, eve] = [1, 2].map(|digit: u8| format!("vk_{}", digit.to_string().repeat(64)));
        for (name, rules) in [
            ("ann", format!("on >{ann} >vk_pw")),
            ("eve", format!(">{eve}")),
            ("open", "on nopass".into()),
        ] {
            users.edit(&set(name, &rules), "").unwrap();
        }
        for (credential, name) in [
            (&*ann, Some("ann")),
            (&format!("ann:{ann}"), Some("ann")),
            (&format!("eve:{ann}"), None),
            (&eve, None),
            (&ann.replace('1', "3"), None),
            ("vk_pw", None),
            ("ann:vk_pw", Some("ann")),
            ("secret", Some(DEFAULT)),
            ("nobody:secret", Some(DEFAULT)),
            ("open:any", None),
        ] {
            assert_eq!(
                users.authenticate_http(credential).map(|user| &*user.name),
                name,
                "{credential}"
            );
        }
    }

    #[test]
    fn users_persist_in_the_acl_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("users.acl");
        assert!(
            LatestUsers::load(None, Some(path.clone()), false).is_err(),
            "a missing file is an error"
        );
        std::fs::write(&path, "# nobody yet\n\n").unwrap();
        let latest = LatestUsers::load(Some("secret"), Some(path.clone()), false).unwrap();
        latest.edit(&set("ann", "on >pw ~a* +@read")).unwrap();
        latest.edit(&Edit::Save).unwrap();
        let again = LatestUsers::load(None, Some(path.clone()), false).unwrap();
        let shown =
            |users: &LatestUsers| users.get().iter().map(|it| it.to_string()).collect::<Vec<_>>();
        assert_eq!(shown(&again), shown(&latest));
        assert!(again.get().authenticate(DEFAULT, "secret").is_some());
        std::fs::write(&path, "user bob on\nuser ann on\nuser bob off\n").unwrap();
        let error = again.edit(&Edit::Load).unwrap_err();
        assert!(error.contains("line 3: user 'bob' is defined twice"), "{error}");
        std::fs::write(&path, "user bob on\nuser ann +nope\n").unwrap();
        let error = again.edit(&Edit::Load).unwrap_err();
        assert!(error.contains("line 2: Error in ACL SETUSER modifier '+nope'"), "{error}");
        assert!(again.get().get("bob").is_none(), "all or nothing");
    }

    #[test]
    fn a_file_that_was_saved_without_a_password_does_not_undo_requirepass() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("users.acl");
        std::fs::write(&path, "").unwrap();
        LatestUsers::load(None, Some(path.clone()), false).unwrap().save().unwrap();
        let latest = LatestUsers::load(Some("secret"), Some(path), false).unwrap();
        for _ in 0..2 {
            let users = latest.get();
            assert!(users.anonymous_user().is_none());
            assert!(users.authenticate(DEFAULT, "secret").is_some());
            latest.edit(&Edit::Load).unwrap();
        }
    }

    #[test]
    fn users_propagate_through_the_cluster() {
        let (one, other) = (LatestUsers::default(), LatestUsers::default());
        one.edit(&set("ann", "on >pw ~a* +@read +vadd -@timeseries")).unwrap();
        let list = one.get().to_cluster();
        assert!(list.rules["ann"].ends_with(" resetchannels -@all +@read"), "{list:?}");
        other.apply_cluster_list(&list);
        assert!(other.get().authenticate("ann", "pw").is_some());
        assert_eq!(other.get().to_cluster(), UserList { revision: list.revision + 1, ..list });
        let from_newer_release = [("bob".to_owned(), "on ~* +nope".to_owned())];
        other.apply_cluster_list(&UserList { revision: 7, rules: from_newer_release.into() });
        assert!(
            !other.get().get("bob").unwrap().is_enabled,
            "a user with unknown rules is disabled"
        );
        other.apply_cluster_list(&UserList::default());
        assert!(other.get().get("bob").is_some(), "revision 0 is ignored");
    }
}
