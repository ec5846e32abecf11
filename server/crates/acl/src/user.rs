//! An ACL user: its passwords, and the commands, keys and channels that it may access.
//!
//! Users are described by Redis ACL rules: `on >secret ~orders:* +@read -keys`. A request is allowed
//! if the user's own permissions, or any one of its selectors in parentheses, allow all of it.

use std::sync::Arc;

use sha2::{Digest, Sha256};
use subtle::{Choice, ConstantTimeEq};
use velodrome_config::DATABASES_MAX;
use velodrome_protocol::command::{Spec, find_full};
use velodrome_protocol::resp::Args;

use crate::RateLimit;
use crate::selector::{Denied, SYNTAX, UNKNOWN, suggestion};
pub use crate::selector::{Selector, every_command, is_word};

/// Maximum combined length of a user's name and rules, in bytes.
const USER_BYTES_MAX: usize = 16 << 10;
/// The name of the user that every connection begins with.
pub const DEFAULT: &str = "default";
const UNMATCHED: &str = "Unmatched parenthesis in acl selector";

/// The SHA-256 hash of a password.
pub type Hash = [u8; 32];

/// An ACL user and its permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The username.
    pub name: Arc<str>,
    /// Whether the user may log in.
    pub is_enabled: bool,
    /// Whether any password is accepted (`nopass`).
    pub is_nopass: bool,
    /// The rate limit shared by all its connections to this node.
    pub rate: Option<RateLimit>,
    passwords: Vec<Hash>,
    /// The permissions outside parentheses.
    pub root: Selector,
    /// Alternative permissions.
    pub selectors: Vec<Selector>,
}

impl User {
    /// A user without permissions, as `ACL SETUSER name` creates it.
    pub fn new(name: &str) -> User {
        User { name: name.into(), ..User::default() }
    }

    /// A new user with the `initial` permissions.
    pub(crate) fn with(name: &str, initial: &Selector) -> User {
        User { root: initial.clone(), ..User::new(name) }
    }

    /// A user with all permissions.
    pub fn unrestricted(name: &str, password: Option<&str>) -> User {
        let mut user = User::parse(name, "on ~* &* +@all").expect("these rules exist");
        user.set_password(password);
        user
    }

    /// Makes this the only password; `None` means `nopass`.
    pub fn set_password(&mut self, password: Option<&str>) {
        self.is_nopass = password.is_none();
        self.passwords = password.iter().map(|it| hash(it.as_bytes())).collect();
    }

    /// Parses a user from the output of [`User::rules`].
    pub fn parse(name: &str, rules: &str) -> Result<User, String> {
        let mut user = User::new(name);
        user.apply_rules(rules.split_whitespace())?;
        Ok(user)
    }

    /// Applies rules in order.
    ///
    /// # Errors
    /// Names the invalid rule, with Redis's error text. The user is then partially modified and
    /// must be discarded.
    pub fn apply_rules<'a>(&mut self, rules: impl Iterator<Item = &'a str>) -> Result<(), String> {
        self.try_rules(rules, &Selector::default()).map_err(|invalid| invalid.to_string())?;
        self.check_size()
    }

    /// Applies rules in order, without checking the size of the result. `reset` and each new selector
    /// begin with the `initial` permissions.
    pub(crate) fn try_rules<'a>(
        &mut self,
        rules: impl Iterator<Item = &'a str>,
        initial: &Selector,
    ) -> Result<(), InvalidRule> {
        let mut rules = rules.enumerate();
        while let Some((at, first)) = rules.next() {
            let mut rule = first.to_owned();
            while rule.starts_with('(') && !rule.ends_with(')') {
                let unmatched = || InvalidRule { at, rule: first.to_owned(), reason: UNMATCHED };
                rule.extend([" ", rules.next().ok_or_else(unmatched)?.1]);
            }
            self.apply_rule(&rule, initial).map_err(|reason| InvalidRule { at, rule, reason })?;
        }
        Ok(())
    }

    pub(crate) fn check_size(&self) -> Result<(), String> {
        if self.name.len() + self.rules().len() > USER_BYTES_MAX {
            return Err(format!("The rules of one user must not exceed {USER_BYTES_MAX} bytes"));
        }
        Ok(())
    }

    /// Applies one ACL SETUSER rule, such as `on`, `>password` or `~pattern`.
    fn apply_rule(&mut self, rule: &str, initial: &Selector) -> Result<(), &'static str> {
        let lower = rule.to_ascii_lowercase();

        if let Some(number) = lower.strip_prefix("rate=") {
            let expected = "Expected requests per second, as in rate=1000, or rate=0 for no limit";
            self.rate =
                RateLimit::new(number.trim_end_matches("/s").parse().map_err(|_| expected)?);
            return Ok(());
        }
        match &*lower {
            "on" => self.is_enabled = true,
            "off" => self.is_enabled = false,
            "nopass" => self.set_password(None),
            "resetpass" => (self.is_nopass, self.passwords) = (false, Vec::new()),
            "clearselectors" => self.selectors.clear(),
            "reset" => *self = User::with(&self.name, initial),
            // Payloads to restore are always checked.
            "" | "sanitize-payload" | "skip-sanitize-payload" => {}

            _ if rule.contains(char::REPLACEMENT_CHARACTER) => {
                return Err("Expected text in UTF-8");
            }
            _ if rule.starts_with('(') => self.add_selector(&rule[1..rule.len() - 1], initial)?,
            _ => match (rule.get(..1).unwrap_or_default(), rule.get(1..).unwrap_or_default()) {
                (">", password) => self.add_password(hash(password.as_bytes())),
                ("#", digest) => self.add_password(parse_hash(digest)?),
                ("<", password) => self.remove_password(hash(password.as_bytes()))?,
                ("!", digest) => self.remove_password(parse_hash(digest)?)?,
                _ => self.root.apply_rule(rule)?,
            },
        }
        Ok(())
    }

    fn add_selector(&mut self, rules: &str, initial: &Selector) -> Result<(), &'static str> {
        let mut selector = initial.clone();
        for rule in rules.split_whitespace() {
            // It would end the selector when the rules are read again.
            if rule.ends_with(')') {
                return Err(SYNTAX);
            }
            selector.apply_rule(rule)?;
        }
        self.selectors.push(selector);
        Ok(())
    }

    fn add_password(&mut self, password: Hash) {
        self.is_nopass = false;
        if !self.passwords.contains(&password) {
            self.passwords.push(password);
        }
    }

    fn remove_password(&mut self, password: Hash) -> Result<(), &'static str> {
        let at = self.passwords.iter().position(|known| *known == password);
        let at = at.ok_or("The password you are trying to remove from the user does not exist")?;
        self.passwords.remove(at);
        Ok(())
    }

    /// The rules that define this user, as ACL LIST shows them. They contain no password, only
    /// hashes.
    pub fn rules(&self) -> String {
        let mut rules: Vec<String> = self.flags().map(str::to_owned).collect();
        rules.extend(self.passwords().map(|password| format!("#{password}")));
        rules.push(self.permissions());
        rules.extend(self.rate.iter().map(|rate| format!("rate={}", rate.per_s)));
        rules.join(" ")
    }

    /// The same without the rules for commands that only other servers have.
    pub(crate) fn supported_rules(&self) -> String {
        let mut user = self.clone();
        user.root.drop_unsupported_rules();
        user.selectors.iter_mut().for_each(Selector::drop_unsupported_rules);
        user.rules()
    }

    /// The rules for its commands, keys, channels and databases.
    pub fn permissions(&self) -> String {
        let selectors = self.selectors.iter().map(|selector| format!(" ({})", selector.rules()));
        std::iter::once(self.root.rules()).chain(selectors).collect()
    }

    /// The user's flags, as ACL GETUSER lists them.
    pub fn flags(&self) -> impl Iterator<Item = &'static str> {
        let nopass = self.is_nopass.then_some("nopass");
        std::iter::once(if self.is_enabled { "on" } else { "off" }).chain(nopass)
    }

    /// The SHA-256 of each password, in hexadecimal digits.
    pub fn passwords(&self) -> impl ExactSizeIterator<Item = String> {
        self.passwords.iter().map(hex::encode)
    }

    /// Whether this is one of the user's passwords. All are compared in constant time, to avoid a
    /// timing side channel.
    pub fn has_password(&self, password: &Hash) -> bool {
        let known = self.passwords.iter();
        let found = known.fold(Choice::from(0), |found, known| found | known.ct_eq(password));
        self.is_nopass || bool::from(found)
    }

    /// Whether every password that authenticates `other` also authenticates this user.
    pub fn has_passwords_of(&self, other: &User) -> bool {
        self.is_nopass || !other.is_nopass && other.passwords.iter().all(|it| self.has_password(it))
    }

    /// Whether the user may run some form of a command.
    pub fn may_call(&self, spec: &Spec) -> bool {
        self.all_selectors().any(|selector| selector.allows_command(spec))
    }

    /// Whether the user may run the command with this full name, such as `config|get`.
    pub fn may_run(&self, command: &str) -> bool {
        find_full(command.as_bytes()).is_some_and(|spec| self.may_call(spec))
    }

    /// Whether the user has all permissions, so that checks can be skipped.
    pub fn is_unrestricted(&self) -> bool {
        self.all_selectors().any(Selector::is_unrestricted)
    }

    /// Checks whether the user may run this request in database `db`. Its arity must already be
    /// validated.
    pub(crate) fn check<'a>(
        &self,
        spec: &'static Spec,
        args: Args<'a>,
        db: u8,
    ) -> Result<(), Denied<'a>> {
        self.check_selectors(|selector| selector.check(spec, args, db))
    }

    /// Succeeds if one selector passes. The denial is that of the selector which came closest.
    pub(crate) fn check_selectors<'a>(
        &self,
        check: impl Fn(&Selector) -> Result<(), Denied<'a>>,
    ) -> Result<(), Denied<'a>> {
        let Err(mut denied) = check(&self.root) else { return Ok(()) };
        for selector in &self.selectors {
            let Err(other) = check(selector) else { return Ok(()) };
            denied = std::cmp::max_by_key(denied, other, Denied::checks_passed);
        }
        Err(denied)
    }

    /// Whether the user may subscribe or publish to this channel, or subscribe to this pattern.
    pub fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.all_selectors().any(|selector| selector.allows_channel(channel, is_pattern))
    }

    /// Whether the user may learn the key names of a database from notifications and reports.
    pub fn sees_database(&self, db: u8) -> bool {
        !self.all_selectors().any(Selector::limits_databases)
            || self.all_selectors().any(|selector| selector.covers_database(db))
    }

    /// The same for every database.
    pub fn sees_all_databases(&self) -> bool {
        (0..DATABASES_MAX).all(|db| self.sees_database(db))
    }

    fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.selectors)
    }
}

/// A line of ACL LIST and of the ACL file.
impl std::fmt::Display for User {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "user {} {}", self.name, self.rules())
    }
}

/// A rule that cannot be applied.
pub(crate) struct InvalidRule {
    /// The index of its first word.
    pub(crate) at: usize,
    rule: String,
    reason: &'static str,
}

impl InvalidRule {
    pub(crate) fn names_unknown_command(&self) -> bool {
        self.reason == UNKNOWN
    }

    /// The error with the rule's position in place of its text.
    pub(crate) fn redacted(&self) -> String {
        let (number, reason, hint) = (self.at + 1, self.reason, self.hint());
        format!("rule {number} of this user (not shown, as it may be a password): {reason}{hint}")
    }

    fn hint(&self) -> String {
        let suggested = suggestion(&self.rule).filter(|_| self.names_unknown_command());
        suggested.map_or(String::new(), |suggested| format!(". Did you mean {suggested}?"))
    }
}

/// Redis's error text.
impl std::fmt::Display for InvalidRule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { rule, reason, .. } = self;
        match *reason {
            UNMATCHED => write!(f, "{reason} starting at '{rule}'."),
            _ => write!(f, "Error in ACL SETUSER modifier '{rule}': {reason}{}", self.hint()),
        }
    }
}

/// Hashes a password for storage.
pub fn hash(password: &[u8]) -> Hash {
    Sha256::digest(password).into()
}

fn parse_hash(digits: &str) -> Result<Hash, &'static str> {
    let hash = hex::FromHex::from_hex(digits).ok();
    hash.filter(|hash: &Hash| hex::encode(hash) == digits).ok_or(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal \
         characters",
    )
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::resp::{ArgBuf, Parsed, RequestLimits, RequestParser};

    use super::*;

    fn user(rules: &str) -> User {
        User::parse("ann", rules).unwrap()
    }

    /// What the user is denied in an inline request; empty if it is allowed.
    fn denied(user: &User, request: &str) -> String {
        let (mut words, line) = (ArgBuf::new(), format!("{request}\n"));
        let parsed =
            RequestParser::new().next(line.as_bytes(), &mut words, &RequestLimits::default());
        assert!(matches!(parsed, Parsed::Command { .. }), "{request}");
        let args = words.args(line.as_bytes());
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        match user.check(Spec::of(args).unwrap(), args, 0) {
            Ok(()) => String::new(),
            Err(Denied::Command) => "command".into(),
            Err(Denied::Key(key)) => format!("key {}", text(key)),
            Err(Denied::Channel(channel)) => format!("channel {}", text(channel)),
            Err(Denied::Database(db)) => format!("database {db}"),
        }
    }

    #[test]
    fn rules_round_trip() {
        let hash = hex::encode(hash(b"pw"));
        for (rules, shown) in [
            ("", "off resetchannels -@all"),
            ("on nopass allkeys allchannels allcommands", "on nopass ~* &* +@all"),
            (">pw nopass >pw >pw", &format!("off #{hash} resetchannels -@all")),
            (">pw <pw ON", "on resetchannels -@all"),
            ("%R~a %W~a %r~b %rw~c", "off ~a %R~b ~c resetchannels -@all"),
            ("~a ~b allkeys", "off ~* resetchannels -@all"),
            ("%R~* %W~*", "off ~* resetchannels -@all"),
            ("&a &a &b", "off resetchannels &a &b -@all"),
            ("+GET +@read -get", "off resetchannels -@all +@read -get"),
            (
                "+config -config|set +config|get",
                "off resetchannels -@all +config -config|set +config|get",
            ),
            ("+config|get +client|id +config", "off resetchannels -@all +client|id +config"),
            ("+@all -@dangerous nocommands", "off resetchannels -@all"),
            ("on >pw ~* &* +@all reset", "off resetchannels -@all"),
            ("alldbs +llen -DEBUG", "off resetchannels -@all +llen -debug"),
            ("db=3,1,3 -xgroup|create", "off resetchannels db=1,3 -@all -xgroup|create"),
            ("db=0,3 db=3", "off resetchannels db=3 -@all"),
            ("(db=1 db=2)", "off resetchannels -@all (resetchannels db=2 -@all)"),
            ("db=1 resetdbs -@search", "off resetchannels resetdbs -@all -@search"),
            ("db=1 alldbs", "off resetchannels -@all"),
        ] {
            let user = user(rules);
            assert_eq!(user.rules(), shown, "{rules}");
            assert_eq!(User::parse("ann", shown).unwrap(), user, "{rules}");
        }
    }

    #[test]
    fn errors_name_the_invalid_rule() {
        for (rule, reason) in [
            ("foo", "Syntax error"),
            ("%~a", "Syntax error"),
            ("%X~a", "Syntax error"),
            ("+nope", "Unknown command or category name in ACL"),
            ("+ZCRAD", "Unknown command or category name in ACL. Did you mean +zcard?"),
            ("-@dangerus", "Unknown command or category name in ACL. Did you mean -@dangerous?"),
            ("db=", "Syntax error"),
            ("db=1,x", "Syntax error"),
            ("db=-1", "The provided database ID is out of range"),
            ("+@nope", "Unknown command or category name in ACL"),
            ("-config|nope", "Unknown command or category name in ACL"),
            ("+select|0", "Allowing a command only with certain first arguments is not supported"),
            ("(on)", "Syntax error"),
            ("(~a))", "Syntax error"),
            ("#12", "The password hash must be exactly 64 characters"),
            ("<pw", "The password you are trying to remove from the user does not exist"),
            ("é", "Syntax error"),
        ] {
            let error = user("~x").apply_rules([rule].into_iter()).unwrap_err();
            let expected = format!("Error in ACL SETUSER modifier '{rule}': {reason}");
            assert!(error.starts_with(&expected), "{error}");
        }
        let error = user("~x").apply_rules(["(+get"].into_iter()).unwrap_err();
        assert_eq!(error, "Unmatched parenthesis in acl selector starting at '(+get'.");
        for full in ["~* ~a", "~* %R~a", "&* &a"] {
            let error = User::parse("ann", full).unwrap_err();
            assert!(error.contains("is not valid and does not have any effect"), "{error}");
        }
        let long = "~".to_owned() + &"x".repeat(USER_BYTES_MAX);
        assert!(User::parse("ann", &long).is_err());
    }

    #[test]
    fn commands_keys_and_channels_are_checked() {
        let ann = user("~b* %R~r* %W~w* &c* +@all -@dangerous -incr +config|get");
        for (request, expected) in [
            ("GET b", ""),
            ("GET r", ""),
            ("GET w", "key w"),
            ("SET w 1", ""),
            ("SET r 1", "key r"),
            ("SET w 1 GET", "key w"),
            ("INCR b", "command"),
            ("MGET b r x b", "key x"),
            ("MSET b 1 x 1", "key x"),
            ("COPY r w", ""),
            ("COPY w r", "key w"),
            ("EXISTS w", ""),
            ("EVAL x 2 b x b", "key x"),
            ("EVAL x 0 x", ""),
            ("OBJECT ENCODING x", "key x"),
            ("KEYS *", "command"),
            ("SCAN 0", ""),
            ("FLUSHALL", "command"),
            ("CONFIG GET x", ""),
            ("CONFIG SET x y", "command"),
            ("ACL WHOAMI", ""),
            ("ACL LIST", "command"),
            ("AUTH x", ""),
            ("PUBLISH c m", ""),
            ("PUBLISH x m", "channel x"),
            ("SUBSCRIBE c1 x", "channel x"),
            ("SSUBSCRIBE x", "channel x"),
            ("PSUBSCRIBE c*", ""),
            ("PSUBSCRIBE c1*", "channel c1*"),
            ("UNSUBSCRIBE x", ""),
        ] {
            assert_eq!(denied(&ann, request), expected, "{request}");
        }
        assert!(!ann.is_unrestricted() && user("~* &* +@all").is_unrestricted());
        assert_eq!(denied(&user("on"), "GET k"), "command");
    }

    #[test]
    fn scripts_are_neither_reads_nor_writes() {
        for request in ["EVAL x 0", "EVAL_RO x 0", "EVALSHA_RO x 0", "FCALL f 0", "FCALL_RO f 0"] {
            assert_eq!(denied(&user("+@read +@write"), request), "command", "{request}");
            assert_eq!(denied(&user("+@all -@read -@write"), request), "", "{request}");
        }
    }

    #[test]
    fn sort_cannot_read_forbidden_keys() {
        let ann = user("on ~a* +sort");
        for (request, expected) in [
            ("SORT a BY nosort GET # STORE ab", ""),
            ("SORT a STORE b", "key b"),
            ("SORT a GET store LIMIT 0 1", ""),
            ("SORT a LIMIT 0 1 STORE ab STORE b", "key b"),
            ("SORT a STORE get STORE b", "key b"),
            ("SORT b", "key b"),
            ("SORT a BY a*", "key a*"),
            ("SORT a GET # GET b*->f", "key b*->f"),
        ] {
            assert_eq!(denied(&ann, request), expected, "{request}");
        }
        assert_eq!(denied(&user("on ~* +sort"), "SORT a BY b*"), "");
    }

    #[test]
    fn databases_are_checked() {
        let ann = user("~* &* +@all db=0,2");
        assert!(!ann.is_unrestricted());
        for (request, expected) in [
            ("GET k", ""),
            ("SELECT 2", ""),
            ("SELECT 1", "database 1"),
            ("SELECT 9999", ""),
            ("MOVE k 1", "database 1"),
            ("COPY a b DB 2", ""),
            ("COPY a b DB 3", "database 3"),
            ("SWAPDB 0 1", "database 1"),
            ("FLUSHDB", ""),
            ("FLUSHALL", "database 1"),
            ("MEMORY FORECAST", "database 1"),
            ("SLOWLOG GET", "database 1"),
            ("SLOWLOG LEN", ""),
            ("PING", ""),
        ] {
            assert_eq!(denied(&ann, request), expected, "{request}");
        }
        let db2_only = user("~* &* +@all db=2");
        for request in [
            "GET k",
            "KEYS *",
            "DBSIZE",
            "EVAL x 1 k",
            "WATCH k",
            "CLUSTER COUNTKEYSINSLOT 1",
            "CLUSTER GETKEYSINSLOT 1 10",
        ] {
            assert_eq!(denied(&db2_only, request), "database 0", "{request}");
        }
    }

    #[test]
    fn key_names_are_visible_in_the_databases_of_any_selector() {
        for (rules, expected) in [
            ("&* +subscribe", [true, true, true]),
            ("db=1 &* +subscribe", [false, true, false]),
            ("db=1 ~* +@all (+ping)", [false, true, false]),
            ("(db=1 ~* +@all) (db=2 ~* +get)", [false, true, true]),
            ("db=1 ~* +@all (~* +get)", [true, true, true]),
            ("resetdbs ~* +@all", [false, false, false]),
        ] {
            assert_eq!([0, 1, 2].map(|db| user(rules).sees_database(db)), expected, "{rules}");
        }
    }

    #[test]
    fn passwords_are_compared_as_hashes() {
        let ann = user(">one >two");
        assert!(ann.has_password(&hash(b"one")) && ann.has_password(&hash(b"two")));
        assert!(!ann.has_password(&hash(b"onetwo")) && !ann.has_password(&hash(b"")));
        assert!(user("nopass").has_password(&hash(b"any")));
        assert!(!user("").has_password(&hash(b"")));
    }
}
