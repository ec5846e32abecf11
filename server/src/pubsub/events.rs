//! Keyspace notifications, with the same channels and event names as Redis.
//!
//! Events derive from the effects of commands, expiry and eviction. Only a key's primary publishes
//! them. Every route names them with `Store::observe`, and whoever has a store publishes them.

use hashbrown::HashMap;
use velodrome_config::EventClasses;
use velodrome_engine::{Cause, Change, Effect, is_string_tag};
use velodrome_protocol::command::{Command, End, Expiry, SortedSetCommand, Spec};

/// One shard's unpublished events.
#[derive(Debug, Default)]
pub(crate) struct Events {
    /// The classes enabled by `notify-keyspace-events`.
    pub(crate) classes: EventClasses,
    /// The event name for the current command's writes; `None` before the first command.
    written: Option<&'static str>,
    /// Its writes set a TTL, which is a separate event.
    sets_ttl: bool,
    /// Event names that override those of the command; see
    /// [`Effects::set_event_names`](velodrome_engine::Effects::set_event_names).
    pub(crate) name_override: &'static [&'static str],
    pub(crate) pending: Vec<Event>,
    /// The current command replaces the values that it writes.
    replaces: bool,
    /// The type that each key of the current command had before it; `None` if it did not exist. Only
    /// some classes need this.
    tags_before: HashMap<Box<[u8]>, Option<u8>>,
}

#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) db: u8,
    pub(crate) name: &'static str,
    pub(crate) key: Box<[u8]>,
    pub(crate) side: Side,
}

/// The key of RENAME, MOVE or SMOVE that an event is about. They write the destination first, because only that
/// can fail, but Redis reports the source first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Neither,
    Source,
    Destination,
}

/// The database that a channel of keyspace notifications is about.
pub(crate) fn database_of_channel(channel: &[u8]) -> Option<u8> {
    let rest =
        channel.strip_prefix(b"__keyspace@").or_else(|| channel.strip_prefix(b"__keyevent@"))?;
    let digits = rest.split(|byte| *byte == b'_').next()?;
    str::from_utf8(digits).ok()?.parse().ok()
}

/// Puts the events about each source before those about its destination.
pub(crate) fn put_sources_first<T>(events: &mut [T], side: impl Fn(&T) -> Side) {
    // Where the destination's events of the current command begin, and whether its source has been seen.
    let mut start = 0;
    let mut has_source = false;
    for at in 0..events.len() {
        match side(&events[at]) {
            Side::Source => {
                events[start..=at].rotate_right(1);
                (start, has_source) = (start + 1, true);
            }
            Side::Destination if has_source => (start, has_source) = (at, false),
            Side::Destination => {}
            Side::Neither => (start, has_source) = (at + 1, false),
        }
    }
}

impl Events {
    /// Whether no keyspace notifications are pending.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Selects the keyspace notification names for a command that is about to run. Most are named
    /// like the command.
    pub(crate) fn begin(&mut self, spec: &'static Spec, command: Option<&Command<'_>>) {
        let written = match spec.name {
            "incr" | "decr" | "decrby" => "incrby",
            "setex" | "psetex" | "setnx" | "getset" | "mset" | "msetnx" | "msetex" | "bitop" => {
                "set"
            }
            "hmset" | "hsetnx" => "hset",
            "lpushx" => "lpush",
            "rpushx" => "rpush",
            "zincrby" => "zincr",
            "geoadd" => "zadd",
            "georadius" | "georadiusbymember" => "georadiusstore",
            "sort" => "sortstore",
            "pfmerge" => "pfadd",
            "restore-asking" => "restore",
            "create" => "xgroup-create",
            "setid" => "xgroup-setid",
            "destroy" => "xgroup-destroy",
            "createconsumer" => "xgroup-createconsumer",
            "delconsumer" => "xgroup-delconsumer",
            // Consumer operations emit no event.
            "xack" | "xnack" | "xackdel" | "xdelex" | "xcfgset" | "xidmprecord" | "xclaim"
            | "xautoclaim" | "xreadgroup" => "",
            // Scripts and memcached commands.
            "eval" | "evalsha" | "mcset" | "mctouch" | "mcdelete" => "set",
            "mccount" => "incrby",
            "bitfield" => "setbit",
            "copy" => "copy_to",
            "move" => "move_to",
            "rename" | "renamenx" => "rename_to",
            name => name,
        };
        let without = [Expiry::None, Expiry::Keep, Expiry::Persist];
        self.sets_ttl = match command {
            Some(Command::Set(set)) => !without.contains(&set.expiry),
            Some(Command::MSetEx { expiry, .. }) => !without.contains(expiry),
            _ => false,
        };
        let written = match command {
            Some(Command::SortedSet {
                command: SortedSetCommand::Add { options: rules, .. },
                ..
            }) if rules.increments => "zincr",
            Some(Command::MultiPop { sorted: false, end: End::First, .. }) => "lpop",
            Some(Command::MultiPop { sorted: false, .. }) => "rpop",
            Some(Command::MultiPop { end: End::First, .. }) => "zpopmin",
            Some(Command::MultiPop { .. }) => "zpopmax",
            _ => written,
        };
        self.written = Some(written);
        self.replaces = written == "set" || written.ends_with("store") || copies_key(written);
        self.tags_before.clear();
    }

    /// Whether the commands' keys must be reported to [`Events::add_tag_before`].
    pub(crate) fn needs_tags_before(&self) -> bool {
        ['n', 'm', 'o', 'c'].into_iter().any(|class| self.classes.has(class))
    }

    /// Notes the type of a key of the current command, or that it does not exist.
    pub(crate) fn add_tag_before(&mut self, key: &[u8], tag: Option<u8>) {
        self.tags_before.insert(key.into(), tag);
    }

    #[inline]
    pub(crate) fn record(&mut self, effect: &Effect<'_>) {
        let is_background =
            matches!(effect.change, Change::Removed { cause: Cause::Expired | Cause::Evicted, .. });
        if is_background || self.classes.concerns_commands() {
            self.name(effect);
        }
    }

    /// Adds the events of a change, with those that compare the key with what it was before.
    fn name(&mut self, effect: &Effect<'_>) {
        let (Change::Written { key, .. }
        | Change::Edited { key, .. }
        | Change::Spliced { key, .. }) = effect.change
        else {
            return self.name_change(effect);
        };
        let tag_before = self.tags_before.remove(key);
        let is_copy = self.written.is_some_and(copies_key);
        if tag_before == Some(None) || is_copy {
            self.add(effect.db, "new", key);
        }
        // Redis reports a replaced value after the event of a copy, and before any other.
        if is_copy {
            self.name_change(effect);
        }
        if let (Some(Some(before)), Change::Written { tag, .. }) = (tag_before, &effect.change)
            && self.replaces
        {
            self.add(effect.db, "overwritten", key);
            // Strings have several tags, such as that of a counter.
            if before != *tag && !(is_string_tag(before) && is_string_tag(*tag)) {
                self.add(effect.db, "type_changed", key);
            }
        }
        if !is_copy {
            self.name_change(effect);
        }
    }

    fn name_change(&mut self, effect: &Effect<'_>) {
        let written = self.written.unwrap_or("set");
        if let Change::Written { key, .. }
        | Change::Edited { key, .. }
        | Change::Patched { key, .. }
        | Change::Spliced { key, .. }
        | Change::Removed { key, cause: Cause::Deleted } = effect.change
            && !self.name_override.is_empty()
        {
            self.name_override.iter().for_each(|name| self.add(effect.db, name, key));
            if matches!(effect.change, Change::Removed { .. }) && class_of(written) != 'd' {
                self.add(effect.db, "del", key);
            }
            return;
        }
        let (key, name) = match effect.change {
            Change::Written { key, .. }
            | Change::Edited { key, .. }
            | Change::Patched { key, .. }
            | Change::Spliced { key, .. }
            | Change::Renamed { key, .. } => (key, written),
            Change::ExpirySet { key, expires_at_ms: Some(_) } => (key, "expire"),
            Change::ExpirySet { key, expires_at_ms: None } => (key, "persist"),
            Change::Removed { key, cause: Cause::Deleted } => {
                // A collection is removed with its last element.
                if matches!(class_of(written), 'h' | 'l' | 's' | 'z') && !written.ends_with("store")
                {
                    self.add(effect.db, written, key);
                }
                match written {
                    "move_to" => (key, "move_from"),
                    "rename_to" => (key, "rename_from"),
                    _ if class_of(written) == 'd' => (key, written),
                    _ => (key, "del"),
                }
            }
            Change::Removed { key, cause: Cause::Expired } => (key, "expired"),
            Change::Removed { key, cause: Cause::Evicted } => (key, "evicted"),
            // Redis emits no event for these either.
            Change::Flushed | Change::Swapped { .. } => return,
        };
        self.add(effect.db, name, key);
        if self.sets_ttl && matches!(effect.change, Change::Written { .. }) {
            self.add(effect.db, "expire", key);
        }
    }

    /// Queues a keyspace notification, if `notify-keyspace-events` enables its class.
    pub(crate) fn add(&mut self, db: u8, name: &'static str, key: &[u8]) {
        if !name.is_empty() && self.classes.has(class_of(name)) {
            let side = match (self.written.unwrap_or_default(), name) {
                (_, "rename_from" | "move_from") | ("smove", "srem" | "del") => Side::Source,
                (_, "rename_to" | "move_to") | ("smove", "sadd" | "new") => Side::Destination,
                ("rename_to", "overwritten" | "type_changed") => Side::Destination,
                _ => Side::Neither,
            };
            self.pending.push(Event { db, name, key: key.into(), side });
        }
    }
}

/// Whether the command with this event replaces a key as a whole, perhaps in another database.
fn copies_key(written: &str) -> bool {
    matches!(written, "rename_to" | "move_to" | "copy_to" | "restore")
}

/// The class of an event, as `notify-keyspace-events` names it.
fn class_of(name: &str) -> char {
    match name {
        "expired" => 'x',
        "evicted" => 'e',
        "new" => 'n',
        "overwritten" => 'o',
        "type_changed" => 'c',
        "keymiss" => 'm',
        "del" | "expire" | "persist" | "copy_to" | "restore" => 'g',
        "rpush" | "rpop" | "sortstore" => 'l',
        "georadiusstore" | "geosearchstore" => 'z',
        "sadd" | "srem" | "spop" | "sunionstore" | "sinterstore" | "sdiffstore" => 's',
        // Commands of packed types, which Redis has in modules.
        _ if name.contains('.') => 'd',
        _ if name.starts_with("rename") || name.starts_with("move") => 'g',
        _ if name.starts_with('h') => 'h',
        _ if name.starts_with('l') => 'l',
        _ if name.starts_with('z') => 'z',
        _ if name.starts_with('x') => 't',
        _ => '$',
    }
}
