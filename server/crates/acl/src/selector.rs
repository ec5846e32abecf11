//! A set of permissions: the commands, keys, channels and databases that one request may use together.
//!
//! Command rules are kept in order, because each overrides earlier ones, and are also compiled into a
//! bitmap with one bit per row of the command table. So a check reads one bit, then matches keys and
//! channels against a few patterns.

use std::sync::LazyLock;

use velodrome_config::{DATABASES_MAX, nearest};
use velodrome_protocol::command::{
    AclCommand, CATEGORIES, COMMANDS, ClusterCommand, Command, MemoryCommand, SPEC_COUNT,
    SlowlogCommand, Spec, channels_of, find, find_full, flags, is_pattern, is_unsupported_category,
    is_unsupported_command, traits, unsupported_commands,
};
use velodrome_protocol::glob;
use velodrome_protocol::resp::Args;

/// A user's own permissions, or one of its rules in parentheses. The default permits nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector {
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
pub(crate) enum Denied<'a> {
    /// The command itself.
    Command,
    /// This key.
    Key(&'a [u8]),
    /// This channel.
    Channel(&'a [u8]),
    /// The database with this number.
    Database(i64),
}

impl Denied<'_> {
    /// How many of a selector's checks the request has passed.
    pub(crate) fn checks_passed(&self) -> u8 {
        match self {
            Self::Database(_) => 0,
            Self::Command => 1,
            Self::Key(_) => 2,
            Self::Channel(_) => 3,
        }
    }
}

pub(crate) const SYNTAX: &str = "Syntax error";
pub(crate) const UNKNOWN: &str = "Unknown command or category name in ACL";
const ALL: &str = "*";

static EVERY_COMMAND: LazyLock<Commands> = LazyLock::new(|| {
    let mut commands = Commands { rules: vec!["+@all".to_owned()], ..Commands::default() };
    every_command().for_each(|spec| commands.set(spec, true));
    commands
});

/// All commands and sub-commands.
pub fn every_command() -> impl Iterator<Item = &'static Spec> {
    COMMANDS.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
}

impl Selector {
    /// Applies a rule about commands, keys, channels or databases.
    pub(crate) fn apply_rule(&mut self, rule: &str) -> Result<(), &'static str> {
        let lower = rule.to_ascii_lowercase();
        if let Some(numbers) = lower.strip_prefix("db=") {
            return self.set_databases(numbers);
        }
        match &*lower {
            "allcommands" | "+@all" => self.commands = EVERY_COMMAND.clone(),
            "nocommands" | "-@all" => self.commands = Commands::default(),
            "allkeys" => self.keys = vec![KeyPattern::all()],
            "resetkeys" => self.keys.clear(),
            "allchannels" => self.channels = vec![ALL.to_owned()],
            "resetchannels" => self.channels.clear(),
            "alldbs" => self.databases = None,
            "resetdbs" => self.databases = Some(Vec::new()),
            _ if rule.starts_with(['~', '%', '&']) && !is_word(rule) => return Err(SYNTAX),
            _ => match rule.split_at_checked(1).ok_or(SYNTAX)? {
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

    /// Applies a `db=0,1` ACL rule, which replaces the databases.
    fn set_databases(&mut self, numbers: &str) -> Result<(), &'static str> {
        let parse = |number: &str| {
            let number: i128 = number.parse().map_err(|_| SYNTAX)?;
            u16::try_from(number).map_err(|_| "The provided database ID is out of range")
        };
        let mut databases = numbers.split(',').map(parse).collect::<Result<Vec<_>, _>>()?;
        databases.sort_unstable();
        databases.dedup();
        self.databases = Some(databases);
        Ok(())
    }

    /// The rules that define it.
    pub(crate) fn rules(&self) -> String {
        // Redis can be configured to allow new users all channels, so the reset is explicit.
        let reset = if self.allows_all_channels() { "" } else { "resetchannels" };
        let databases = self.databases_text().unwrap_or_default();
        let (keys, channels) = (self.keys_text(), self.channels_text());
        let parts = [&keys, reset, &channels, &databases, &self.commands_text()];
        parts.into_iter().filter(|text| !text.is_empty()).collect::<Vec<_>>().join(" ")
    }

    /// Drops the rules for commands and categories that only other servers have. They have no effect.
    pub(crate) fn drop_unsupported_rules(&mut self) {
        self.commands.rules.retain(|rule| !is_rule_unsupported(rule));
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

    /// Whether it permits some form of a command.
    pub(crate) fn allows_command(&self, spec: &Spec) -> bool {
        self.commands.allows(spec)
    }

    /// Whether it has a rule for databases.
    pub(crate) fn limits_databases(&self) -> bool {
        self.databases.is_some()
    }

    /// Whether it names this database, or has keys in every one.
    pub(crate) fn covers_database(&self, db: u8) -> bool {
        self.databases.as_ref().map_or(!self.keys.is_empty(), |known| known.contains(&db.into()))
    }

    /// Whether it permits everything, so that checks can be skipped.
    pub fn is_unrestricted(&self) -> bool {
        self.allows_all_keys()
            && self.allows_all_channels()
            && self.commands.allowed == EVERY_COMMAND.allowed
            && self.databases.is_none()
    }

    fn allows_all_keys(&self) -> bool {
        self.keys.first().is_some_and(KeyPattern::is_all)
    }

    fn allows_all_channels(&self) -> bool {
        self.channels.first().is_some_and(|first| first == ALL)
    }

    /// Checks whether a user may run this request in database `db`. Its arity must already be
    /// validated.
    pub(crate) fn check<'a>(
        &self,
        spec: &'static Spec,
        args: Args<'a>,
        db: u8,
    ) -> Result<(), Denied<'a>> {
        // memcached clients end each batch of quiet commands with a no-op, which is an `mcself`.
        if spec.flags.contains(flags::NO_AUTH) || spec.has(traits::ALWAYS_PERMITTED) {
            return Ok(());
        }
        if let Some(known) = &self.databases {
            let is_allowed = |db: &i64| known.iter().any(|known| i64::from(*known) == *db);
            if let Some(db) = databases_of(spec, args, db).into_iter().find(|db| !is_allowed(db)) {
                return Err(Denied::Database(db));
            }
        }
        if !self.commands.allows(spec) {
            return Err(Denied::Command);
        }
        if !self.allows_all_keys()
            && let Some((key, _)) = spec.keys_in(args).find(|(key, how)| !self.allows_key(key, how))
        {
            return Err(Denied::Key(key));
        }
        if !self.allows_all_channels()
            && let Some((channels, are_patterns)) = channels_of(spec, args)
            && let Some(denied) = channels.iter().find(|it| !self.allows_channel(it, are_patterns))
        {
            return Err(Denied::Channel(denied));
        }
        Ok(())
    }

    /// Whether a user may access this key in the way that the key specification's flags describe.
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

    /// Whether a user may read, or write, every key that begins with `prefix`. One pattern must
    /// match the prefix and end with a wildcard.
    pub(crate) fn allows_prefix(&self, prefix: &[u8], writes: bool) -> bool {
        self.keys.iter().any(|KeyPattern { pattern, reads, writes: may_write }| {
            // A star that is escaped, or within a class, is no wildcard.
            let is_open =
                pattern.ends_with('*') && !pattern.ends_with("\\*") && !pattern.contains('[');
            is_open
                && *if writes { may_write } else { reads }
                && glob::matches(pattern.as_bytes(), prefix)
        })
    }

    /// Whether a user may subscribe or publish to this channel. A pattern must match an allowed
    /// pattern literally, unless all channels are allowed.
    pub fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.allows_all_channels()
            || self.channels.iter().any(|known| match is_pattern {
                true => known.as_bytes() == channel,
                false => glob::matches(known.as_bytes(), channel),
            })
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

impl Default for Commands {
    fn default() -> Commands {
        Commands { rules: vec!["-@all".to_owned()], allowed: [0; SPEC_COUNT.div_ceil(64)] }
    }
}

impl Commands {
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
        // It fails with a better error.
        Ok(Command::Select { db }) if !(0..DATABASES_MAX.into()).contains(&db) => Vec::new(),
        Ok(Command::Select { db }) => vec![db],
        Ok(Command::Move { db, .. } | Command::Copy { db: Some(db), .. }) => vec![current, db],
        Ok(Command::SwapDb { dbs }) => dbs.to_vec(),
        Ok(command) if covers_all_databases(&command) => (0..DATABASES_MAX.into()).collect(),
        Ok(Command::Cluster(
            ClusterCommand::CountKeysInSlot { .. } | ClusterCommand::GetKeysInSlot { .. },
        )) => vec![current],
        _ if spec.touches_keys() || spec.keys_in(args).next().is_some() => vec![current],
        _ => Vec::new(),
    }
}

/// Whether a command changes keys of every database, or reports their names.
fn covers_all_databases(command: &Command<'_>) -> bool {
    matches!(
        command,
        Command::FlushAll
            | Command::Memory(MemoryCommand::Forecast)
            | Command::HotKeys { .. }
            | Command::HotTransactions
            | Command::TrackHotKeys(_)
            | Command::BigKeys { .. }
            | Command::Queues { .. }
            | Command::Slowlog(_, SlowlogCommand::Get { .. })
            | Command::Acl(AclCommand::Log { .. })
            | Command::Monitor
            | Command::Sync
            | Command::Export(_)
    )
}

/// The closest valid rule for a misspelt command or category.
pub(crate) fn suggestion(rule: &str) -> Option<String> {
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
fn is_rule_unsupported(rule: &str) -> bool {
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
