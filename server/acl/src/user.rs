//! An ACL user: its passwords, and the commands, keys and channels that it may access.
//!
//! Users are described by Redis ACL rules: `on >secret ~orders:* +@read -keys`. Command rules are
//! kept in order, because each overrides earlier ones, and are also compiled into a bitmap with one
//! bit per row of the command table. So a check reads one bit, then matches keys and channels
//! against a few patterns.

use std::fmt::Write as _;
use std::sync::{Arc, LazyLock};

use sha2::{Digest, Sha256};
use subtle::{Choice, ConstantTimeEq};
use velodrome_config::{DATABASES_MAX, nearest};
use velodrome_protocol::command::{
    CATEGORIES, COMMANDS, Command, SPEC_COUNT, Spec, channels_of, find, find_full, flags,
    is_pattern, is_unsupported_category, is_unsupported_command, unsupported_commands,
};
use velodrome_protocol::glob;
use velodrome_protocol::resp::Args;

use crate::RateLimit;

/// Maximum combined length of a user's name and rules, in bytes.
const USER_BYTES_MAX: usize = 16 << 10;
/// The name of the user that every connection begins with.
pub const DEFAULT: &str = "default";

/// The SHA-256 hash of a password.
pub type Hash = [u8; 32];

/// An ACL user and its permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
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
    commands: Commands,
    /// Key patterns. A pattern that covers all keys is the only entry.
    keys: Vec<KeyPattern>,
    /// Channel patterns. A pattern that covers all channels is the only entry.
    channels: Vec<String>,
    /// The allowed databases, ascending; `None` for all.
    databases: Option<Vec<u16>>,
}

/// Commands whose rules also apply to their memcached equivalents, which could otherwise bypass
/// them.
const MEMCACHED: [(&str, &str); 6] = [
    ("get", "mcget"),
    ("set", "mcset"),
    ("del", "mcdelete"),
    ("incrby", "mccount"),
    ("expire", "mctouch"),
    ("flushall", "mcflush"),
];

#[derive(Clone, Debug, PartialEq, Eq)]
struct Commands {
    /// `+get`, `-@dangerous`, …: the last one that matches a command wins.
    rules: Vec<String>,
    allowed: [u64; SPEC_COUNT.div_ceil(64)],
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyPattern {
    pattern: String,
    reads: bool,
    writes: bool,
}

/// What a user was denied access to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denied<'a> {
    /// The command itself.
    Command,
    /// This key.
    Key(&'a [u8]),
    /// This channel.
    Channel(&'a [u8]),
    /// The database with this number.
    Database(i64),
}

const UNKNOWN: &str = "Unknown command or category name in ACL";
const ALL: &str = "*";

static EVERY_COMMAND: LazyLock<Commands> = LazyLock::new(|| {
    let mut commands = Commands { rules: vec!["+@all".to_owned()], ..Commands::none() };
    every_command().for_each(|spec| commands.set(spec, true));
    commands
});

/// All commands and sub-commands.
pub fn every_command() -> impl Iterator<Item = &'static Spec> {
    COMMANDS.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
}

impl User {
    /// A user without permissions, as `ACL SETUSER name` creates it.
    pub fn new(name: &str) -> User {
        User {
            name: name.into(),
            is_enabled: false,
            is_nopass: false,
            rate: None,
            passwords: Vec::new(),
            commands: Commands::none(),
            keys: Vec::new(),
            channels: Vec::new(),
            databases: None,
        }
    }

    /// A user with all permissions.
    pub fn unrestricted(name: &str, password: Option<&str>) -> User {
        let mut user = User::new(name);
        user.is_enabled = true;
        user.set_password(password);
        for rule in ["allcommands", "allkeys", "allchannels"] {
            user.apply_rule(rule).expect("these rules exist");
        }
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
        for rule in rules {
            self.apply_rule(rule).map_err(|reason| {
                let suggested = suggestion(rule).filter(|_| reason == UNKNOWN);
                let hint = suggested
                    .map_or(String::new(), |suggested| format!(". Did you mean {suggested}?"));
                format!("Error in ACL SETUSER modifier '{rule}': {reason}{hint}")
            })?;
        }
        if self.name.len() + self.rules().len() > USER_BYTES_MAX {
            return Err(format!("The rules of one user must not exceed {USER_BYTES_MAX} bytes"));
        }
        Ok(())
    }

    /// Applies one ACL SETUSER rule, such as `on`, `>password` or `~pattern`.
    fn apply_rule(&mut self, rule: &str) -> Result<(), &'static str> {
        const SYNTAX: &str = "Syntax error";
        let lower = rule.to_ascii_lowercase();
        if let Some(numbers) = lower.strip_prefix("db=") {
            return self.add_databases(numbers).ok_or(SYNTAX);
        }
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
            "allcommands" | "+@all" => self.commands = EVERY_COMMAND.clone(),
            "nocommands" | "-@all" => self.commands = Commands::none(),
            "allkeys" => self.keys = vec![KeyPattern::all()],
            "resetkeys" => self.keys.clear(),
            "allchannels" => self.channels = vec![ALL.to_owned()],
            "resetchannels" => self.channels.clear(),
            "alldbs" => self.databases = None,
            "resetdbs" => self.databases = Some(Vec::new()),
            "reset" => *self = User::new(&self.name),
            // There are no selectors to clear, and payloads to restore are always checked.
            "" | "clearselectors" | "sanitize-payload" | "skip-sanitize-payload" => {}
            _ if "~%&".contains(|sign: char| rule.starts_with(sign)) && !is_word(rule) => {
                return Err(SYNTAX);
            }
            _ if rule.contains(char::REPLACEMENT_CHARACTER) => {
                return Err("Expected text in UTF-8");
            }
            _ if rule.starts_with('(') => {
                return Err(
                    "Selectors are not supported: create another user for these permissions",
                );
            }
            _ => match (rule.get(..1).unwrap_or_default(), rule.get(1..).unwrap_or_default()) {
                (">", password) => self.add_password(hash(password.as_bytes())),
                ("#", digest) => self.add_password(parse_hash(digest)?),
                ("<", password) => self.remove_password(hash(password.as_bytes()))?,
                ("!", digest) => self.remove_password(parse_hash(digest)?)?,
                ("+" | "-", _) => self.commands.apply_rule(rule)?,
                ("~", pattern) => self.add_keys(pattern, true, true)?,
                ("%", rest) => {
                    let (access, pattern) = rest.split_once('~').ok_or(SYNTAX)?;
                    let (reads, writes) = match &*access.to_ascii_uppercase() {
                        "R" => (true, false),
                        "W" => (false, true),
                        "RW" | "WR" => (true, true),
                        _ => return Err(SYNTAX),
                    };
                    self.add_keys(pattern, reads, writes)?;
                }
                ("&", pattern) => self.add_channels(pattern)?,
                _ => return Err(SYNTAX),
            },
        }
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

    /// Applies a `~pattern`, `%R~pattern` or `%W~pattern` ACL rule.
    fn add_keys(&mut self, pattern: &str, reads: bool, writes: bool) -> Result<(), &'static str> {
        let added = KeyPattern { pattern: pattern.to_owned(), reads, writes };
        if self.allows_all_keys() && !added.is_all() {
            return Err(
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does \
                 not have any effect. Try 'resetkeys' to start with an empty list of patterns",
            );
        }
        match self.keys.iter_mut().find(|known| known.pattern == pattern) {
            Some(known) => {
                (known.reads, known.writes) = (known.reads | reads, known.writes | writes)
            }
            None => self.keys.push(added),
        }
        if self.keys.iter().any(KeyPattern::is_all) {
            self.keys = vec![KeyPattern::all()];
        }
        Ok(())
    }

    /// Applies an `&pattern` ACL rule.
    fn add_channels(&mut self, pattern: &str) -> Result<(), &'static str> {
        if pattern == ALL {
            self.channels = vec![ALL.to_owned()];
        } else if self.allows_all_channels() {
            return Err(
                "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and \
                 does not have any effect. Try 'resetchannels' to start with an empty list of channels",
            );
        } else if !self.channels.iter().any(|known| known == pattern) {
            self.channels.push(pattern.to_owned());
        }
        Ok(())
    }

    /// Applies a `db=0,1` ACL rule. `None` if a number is invalid.
    fn add_databases(&mut self, numbers: &str) -> Option<()> {
        let numbers: Result<Vec<u16>, _> = numbers.split(',').map(str::parse).collect();
        let databases = self.databases.get_or_insert_default();
        databases.extend(numbers.ok()?);
        databases.sort_unstable();
        databases.dedup();
        Some(())
    }

    /// The rules that define this user, as ACL LIST shows them. They contain no password, only
    /// hashes.
    pub fn rules(&self) -> String {
        let mut text = self.flags().collect::<Vec<_>>().join(" ");
        let mut add = |word: &str| {
            text.push(' ');
            text.push_str(word);
        };
        self.passwords().for_each(|password| add(&format!("#{password}")));
        // Redis can be configured to allow new users all channels, so the reset is explicit.
        let reset = if self.allows_all_channels() { "" } else { "resetchannels" };
        let databases = self.databases_text().unwrap_or_default();
        [&*self.keys_text(), reset, &*self.channels_text(), &*databases, &*self.commands_text()]
            .into_iter()
            .filter(|text| !text.is_empty())
            .for_each(&mut add);
        self.rate.iter().for_each(|rate| add(&format!("rate={}", rate.per_s)));
        text
    }

    /// The user's flags, as ACL GETUSER lists them.
    pub fn flags(&self) -> impl Iterator<Item = &'static str> {
        let nopass = self.is_nopass.then_some("nopass");
        std::iter::once(if self.is_enabled { "on" } else { "off" }).chain(nopass)
    }

    /// The SHA-256 of each password, in hexadecimal digits.
    pub fn passwords(&self) -> impl ExactSizeIterator<Item = String> {
        self.passwords.iter().map(|password| to_hex(password))
    }

    /// The rules for commands.
    pub fn commands_text(&self) -> String {
        self.commands.rules.join(" ")
    }

    /// The rules for keys.
    pub fn keys_text(&self) -> String {
        let keys = self.keys.iter().map(|keys| match (keys.reads, keys.writes) {
            (true, false) => format!("%R~{}", keys.pattern),
            (false, true) => format!("%W~{}", keys.pattern),
            _ => format!("~{}", keys.pattern),
        });
        keys.collect::<Vec<_>>().join(" ")
    }

    /// The rules for channels.
    pub fn channels_text(&self) -> String {
        let channels = self.channels.iter().map(|pattern| format!("&{pattern}"));
        channels.collect::<Vec<_>>().join(" ")
    }

    /// The rule for databases; `None` if the user may use all.
    pub fn databases_text(&self) -> Option<String> {
        let numbers: Vec<String> = self.databases.as_ref()?.iter().map(u16::to_string).collect();
        Some(if numbers.is_empty() {
            "resetdbs".into()
        } else {
            format!("db={}", numbers.join(","))
        })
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
        self.commands.allows(spec)
    }

    /// Whether the user may run the command with this full name, such as `config|get`.
    pub fn may_run(&self, command: &str) -> bool {
        find_full(command.as_bytes()).is_some_and(|spec| self.may_call(spec))
    }

    /// Whether the user has all permissions, so that checks can be skipped.
    pub fn is_unrestricted(&self) -> bool {
        self.allows_all_keys()
            && self.allows_all_channels()
            && self.allows_all_commands()
            && self.databases.is_none()
    }

    /// Whether no command is forbidden.
    pub fn allows_all_commands(&self) -> bool {
        self.commands.allowed == EVERY_COMMAND.allowed
    }

    fn allows_all_keys(&self) -> bool {
        self.keys.first().is_some_and(KeyPattern::is_all)
    }

    fn allows_all_channels(&self) -> bool {
        self.channels.first().is_some_and(|first| first == ALL)
    }

    /// Checks whether the user may run this request in database `db`. Its arity must already be
    /// validated.
    pub fn check<'a>(&self, spec: &'static Spec, args: Args<'a>, db: u8) -> Result<(), Denied<'a>> {
        if spec.flags.contains(flags::NO_AUTH) {
            return Ok(());
        }
        if !self.commands.allows(spec) {
            return Err(Denied::Command);
        }
        if !self.allows_all_keys() {
            let denied =
                spec.keys_in(args).find(|(key, key_flags)| !self.allows_key(key, key_flags));
            if let Some((key, _)) = denied {
                return Err(Denied::Key(key));
            }
        }
        if !self.allows_all_channels()
            && let Some((channels, are_patterns)) = channels_of(spec, args)
            && let Some(denied) = channels.iter().find(|it| !self.allows_channel(it, are_patterns))
        {
            return Err(Denied::Channel(denied));
        }
        if let Some(known) = &self.databases {
            let is_allowed = |db: &i64| known.iter().any(|known| i64::from(*known) == *db);
            if let Some(db) = databases_of(spec, args, db).into_iter().find(|db| !is_allowed(db)) {
                return Err(Denied::Database(db));
            }
        }
        Ok(())
    }

    /// Whether the user may access this key in the way that the key specification's flags describe.
    fn allows_key(&self, key: &[u8], key_flags: &[&str]) -> bool {
        if key_flags.contains(&"not_key") {
            return true;
        }
        // A SORT pattern with a `*` can refer to any key, and one without refers to none.
        if is_pattern(key_flags) {
            return !key.contains(&b'*');
        }
        let reads = key_flags.contains(&"access");
        let writes = key_flags.iter().any(|flag| ["insert", "update", "delete"].contains(flag));
        self.keys.iter().any(|known| {
            (known.reads || !reads)
                && (known.writes || !writes)
                && glob::matches(known.pattern.as_bytes(), key)
        })
    }

    /// Whether the user may subscribe or publish to this channel. A pattern must match an allowed
    /// pattern literally, unless all channels are allowed.
    pub fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.allows_all_channels()
            || self.channels.iter().any(|known| match is_pattern {
                true => known.as_bytes() == channel,
                false => glob::matches(known.as_bytes(), channel),
            })
    }
}

/// A line of ACL LIST and of the ACL file.
impl std::fmt::Display for User {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "user {} {}", self.name, self.rules())
    }
}

impl KeyPattern {
    fn all() -> KeyPattern {
        KeyPattern { pattern: ALL.to_owned(), reads: true, writes: true }
    }

    fn is_all(&self) -> bool {
        self.reads && self.writes && self.pattern == ALL
    }
}

impl Commands {
    fn none() -> Commands {
        Commands { rules: vec!["-@all".to_owned()], allowed: [0; SPEC_COUNT.div_ceil(64)] }
    }

    #[inline]
    fn allows(&self, spec: &Spec) -> bool {
        self.allowed[usize::from(spec.id) / 64] >> (spec.id % 64) & 1 == 1
    }

    fn set(&mut self, spec: &Spec, is_allowed: bool) {
        let (word, bit) = (&mut self.allowed[usize::from(spec.id) / 64], 1 << (spec.id % 64));
        *word = if is_allowed { *word | bit } else { *word & !bit };
    }

    /// Applies an ACL command rule, such as `+get` or `-@dangerous`.
    fn apply_rule(&mut self, rule: &str) -> Result<(), &'static str> {
        let rule = rule.to_ascii_lowercase();
        let (is_allowed, name) = (rule.starts_with('+'), &rule[1..]);
        if let Some(category) = name.strip_prefix('@') {
            if !CATEGORIES.contains(&category) && !is_unsupported_category(category) {
                return Err(UNKNOWN);
            }
            let of_category = every_command().filter(|spec| spec.in_category(category));
            of_category.for_each(|spec| self.set(spec, is_allowed));
        } else if let Some(spec) = find_full(name.as_bytes()) {
            let equivalent = MEMCACHED.iter().find(|(redis, _)| *redis == name);
            let equivalent = equivalent.and_then(|(_, memcached)| find(memcached.as_bytes()));
            let affected = std::iter::once(spec).chain(spec.subcommands).chain(equivalent);
            affected.for_each(|spec| self.set(spec, is_allowed));
        } else if !is_unsupported_command(name) {
            let of_argument = name.split_once('|').and_then(|(name, _)| find(name.as_bytes()));
            return Err(match of_argument {
                Some(spec) if spec.subcommands.is_empty() => {
                    "Allowing a command only with certain first arguments is not supported"
                }
                _ => UNKNOWN,
            });
        }
        // Drop the earlier rules that the new one overrides.
        self.rules.retain(|known| {
            let rest = known[1..].strip_prefix(name);
            !rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        });
        self.rules.push(rule);
        Ok(())
    }
}

/// The databases that a request touches if it is sent while `current` is selected.
fn databases_of(spec: &'static Spec, args: Args<'_>, current: u8) -> Vec<i64> {
    let current = i64::from(current);
    match spec.decode(args) {
        Ok(Command::Select { db }) => vec![db],
        Ok(Command::Move { db, .. } | Command::Copy { db: Some(db), .. }) => vec![current, db],
        Ok(Command::SwapDb { dbs }) => dbs.to_vec(),
        Ok(Command::FlushAll { .. }) => (0..DATABASES_MAX.into()).collect(),
        _ if spec.touches_keys() || spec.keys_in(args).next().is_some() => vec![current],
        _ => Vec::new(),
    }
}

/// The closest valid rule for a misspelt command or category.
fn suggestion(rule: &str) -> Option<String> {
    let lower = rule.to_ascii_lowercase();
    let (sign, name) = lower.split_at_checked(1)?;
    let suggested = match name.strip_prefix('@') {
        Some(category) => format!("@{}", nearest(category, CATEGORIES.iter().copied())?),
        None => {
            let known = every_command().map(|spec| spec.full_name).chain(unsupported_commands());
            nearest(name, known)?.to_owned()
        }
    };
    Some(format!("{sign}{suggested}"))
}

/// Whether a rule names a command or category that only other servers have.
pub fn is_rule_unsupported(rule: &str) -> bool {
    let Some(name) = rule.strip_prefix(['+', '-']) else { return false };
    match name.strip_prefix('@') {
        Some(category) => !CATEGORIES.contains(&category) && category != "all",
        None => find_full(name.as_bytes()).is_none(),
    }
}

/// Whether a text can be one whitespace-separated token of a rule list.
pub fn is_word(text: &str) -> bool {
    let is_bad = |it: char| it.is_whitespace() || "\0\u{fffd}".contains(it);
    !text.is_empty() && !text.contains(is_bad)
}

/// Hashes a password for storage.
pub fn hash(password: &[u8]) -> Hash {
    Sha256::digest(password).into()
}

fn parse_hash(digits: &str) -> Result<Hash, &'static str> {
    let is_lower = !digits.contains(|it: char| it.is_ascii_uppercase());
    from_hex(digits).filter(|_| is_lower).ok_or(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal \
         characters",
    )
}

/// Encodes bytes as hexadecimal.
pub fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(2 * bytes.len()), |mut text, byte| {
        // Writing to a string cannot fail.
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// Decodes a hash from hexadecimal.
pub fn from_hex(text: &str) -> Option<Hash> {
    if text.len() != 64 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    let mut bytes = [0; 32];
    for (at, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&text[2 * at..2 * at + 2], 16).ok()?;
    }
    Some(bytes)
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
        let hash = to_hex(&hash(b"pw"));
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
            ("db=3,1 db=1 -xgroup|create", "off resetchannels db=1,3 -@all -xgroup|create"),
            ("db=1 resetdbs -@json", "off resetchannels resetdbs -@all -@json"),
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
            ("+@nope", "Unknown command or category name in ACL"),
            ("-config|nope", "Unknown command or category name in ACL"),
            ("+select|0", "Allowing a command only with certain first arguments is not supported"),
            ("(+get", "Selectors are not supported"),
            ("#12", "The password hash must be exactly 64 characters"),
            ("<pw", "The password you are trying to remove from the user does not exist"),
            ("é", "Syntax error"),
        ] {
            let error = user("~x").apply_rules([rule].into_iter()).unwrap_err();
            let expected = format!("Error in ACL SETUSER modifier '{rule}': {reason}");
            assert!(error.starts_with(&expected), "{error}");
        }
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
            ("MOVE k 1", "database 1"),
            ("COPY a b DB 2", ""),
            ("COPY a b DB 3", "database 3"),
            ("SWAPDB 0 1", "database 1"),
            ("FLUSHDB", ""),
            ("FLUSHALL", "database 1"),
            ("PING", ""),
        ] {
            assert_eq!(denied(&ann, request), expected, "{request}");
        }
        let db2_only = user("~* &* +@all db=2");
        for request in ["GET k", "KEYS *", "DBSIZE", "EVAL x 1 k", "WATCH k"] {
            assert_eq!(denied(&db2_only, request), "database 0", "{request}");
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
