//! Command table entries: the static description of a command.

use crate::resp::Args;

use super::flags::{
    ADMIN, BLOCKING, FAST, Flags, LOADING, MOVABLE_KEYS, PUBSUB, READONLY, RUNS_SCRIPT, STALE,
    WRITE,
};
use super::traits::Traits;
use super::{Arg, Command, CommandError, Decoded, Order, name, syntax};

/// Decodes a request whose name and arity have been checked.
pub(super) type Decode = for<'a> fn(Args<'a>) -> Decoded<'a>;

/// Finds the first argument of a request that is a secret.
type FindSecret = fn(Args<'_>) -> Option<usize>;

/// The table entry of a command or subcommand.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// A dense index below `SPEC_COUNT`, for per-command counters. Not stable across builds.
    pub id: u16,
    /// The lower-case name, without the container for a subcommand.
    pub name: &'static str,
    /// The lower-case name including the container: `client|kill`.
    pub full_name: &'static str,
    /// The number of arguments, including the command and subcommand names. `-n` means at least
    /// `n`.
    pub arity: i32,
    /// The command flags.
    pub flags: Flags,
    traits: Traits,
    /// `None` only for a command that does not write.
    order: Option<Order>,
    /// The keyspace notification for the keys that it writes; empty if there is none.
    pub event: &'static str,
    find_secret: Option<FindSecret>,
    /// The key specifications.
    pub keys: &'static [KeySpec],
    /// Whether a single-key request can be routed straight to the shard that owns the key.
    pub routes_by_key: bool,
    /// ACL categories in addition to those implied by the flags, without `@`.
    pub categories: &'static [&'static str],
    /// Command tips for cluster clients and proxies.
    pub tips: &'static [&'static str],
    /// The Redis version that introduced it, or the Valkey version for a Valkey-only command.
    pub since: &'static str,
    /// The version that deprecated it, and its replacement.
    pub deprecated: Option<(&'static str, &'static str)>,
    /// The documentation group.
    pub group: &'static str,
    /// A one-line description, without a full stop.
    pub summary: &'static str,
    /// The time complexity.
    pub complexity: &'static str,
    /// The documented arguments, in the notation of `syntax.rs`.
    syntax: &'static str,
    /// The subcommands of a container command.
    pub subcommands: &'static [Spec],
    /// See [`name::identifying_len`].
    identifying_len: usize,
    decode: Decode,
}

impl Spec {
    pub(super) const fn new(
        full_name: &'static str,
        arity: i32,
        flags: Flags,
        decode: Decode,
    ) -> Self {
        Self {
            id: u16::MAX,
            name: subcommand_name(full_name),
            full_name,
            arity,
            flags,
            traits: Traits::NONE,
            order: None,
            event: subcommand_name(full_name),
            find_secret: None,
            keys: &[],
            routes_by_key: true,
            categories: &[],
            tips: &[],
            since: "",
            deprecated: None,
            group: "",
            summary: "",
            complexity: "O(1)",
            syntax: "",
            subcommands: &[],
            identifying_len: name::identifying_len(full_name),
            decode,
        }
    }

    /// A command that requires a subcommand. The arity check and the subcommand lookup ensure that
    /// its own decoder is never called.
    pub(super) const fn container(
        name: &'static str,
        since: &'static str,
        summary: &'static str,
        subcommands: &'static [Self],
    ) -> Self {
        Self::new(name, -2, Flags::NONE, |_| Err(CommandError::Syntax))
            .doc(since, summary)
            .complexity("Depends on the subcommand")
            .subcommands(subcommands)
    }

    /// The HELP subcommand of a container.
    pub(super) const fn help(full_name: &'static str, since: &'static str) -> Self {
        let decode: Decode = |args| Ok(Command::Help { container: args.get(0) });
        Self::new(full_name, 2, LOADING.and(STALE), decode)
            .doc(since, "Lists the subcommands with their syntax")
    }

    /// Sets the `since` version and the summary for COMMAND DOCS.
    pub(super) const fn doc(mut self, since: &'static str, summary: &'static str) -> Self {
        self.since = since;
        self.summary = summary;
        self
    }

    /// Overrides the default complexity, `O(1)`.
    pub(super) const fn complexity(mut self, complexity: &'static str) -> Self {
        self.complexity = complexity;
        self
    }

    /// Overrides the group's default ACL categories.
    pub(super) const fn categories(mut self, categories: &'static [&'static str]) -> Self {
        self.categories = categories;
        self
    }

    pub(super) const fn tips(mut self, tips: &'static [&'static str]) -> Self {
        self.tips = tips;
        self
    }

    pub(super) const fn deprecated(
        mut self,
        since: &'static str,
        replacement: &'static str,
    ) -> Self {
        self.deprecated = Some((since, replacement));
        self
    }

    pub(super) const fn keys(mut self, keys: &'static [KeySpec]) -> Self {
        if let [.., last] = keys
            && last.find.is_movable()
        {
            self.flags = self.flags.and(MOVABLE_KEYS);
        }
        self.keys = keys;
        self
    }

    pub(super) const fn traits(mut self, traits: Traits) -> Self {
        self.traits = self.traits.and(traits);
        self
    }

    pub(super) const fn ordered(mut self, order: Order) -> Self {
        self.order = Some(order);
        self
    }

    /// Overrides the default keyspace notification, which is named like the command.
    pub(super) const fn notifies(mut self, event: &'static str) -> Self {
        self.event = event;
        self
    }

    pub(super) const fn secret(mut self, find: FindSecret) -> Self {
        self.find_secret = Some(find);
        self
    }

    /// Marks a command that is not simply forwarded to the shard that owns its key.
    pub(super) const fn not_routed_by_key(mut self) -> Self {
        self.routes_by_key = false;
        self
    }

    pub(super) const fn syntax(mut self, syntax: &'static str) -> Self {
        self.syntax = syntax;
        self
    }

    pub(super) const fn subcommands(mut self, subcommands: &'static [Self]) -> Self {
        self.subcommands = subcommands;
        self
    }

    /// A subcommand with the traits of its container.
    pub(super) const fn within(self, container: &Self) -> Self {
        self.traits(container.traits)
    }

    /// Fills in what follows from the entry's position in the table: ID, group and default ACL
    /// categories.
    pub(super) const fn with_table_position(
        mut self,
        id: usize,
        group: &'static str,
        categories: &'static [&'static str],
    ) -> Self {
        assert!(self.order.is_some() || !self.flags.contains(WRITE), "a write must be `ordered`");
        self.id = id as u16;
        self.group = group;
        if self.categories.is_empty() && self.subcommands.is_empty() {
            self.categories = categories;
        }
        self
    }

    /// Whether it has this name, given that their encodings are equal.
    #[inline(always)]
    pub(super) fn is_named(&self, name: &[u8]) -> bool {
        name.len() == self.identifying_len || self.name.as_bytes().eq_ignore_ascii_case(name)
    }

    /// Whether `len` arguments satisfy the arity.
    #[inline]
    #[must_use]
    pub const fn accepts_arity(&self, len: usize) -> bool {
        let (len, arity) = (len as i64, self.arity as i64);
        len == arity || (arity < 0 && len >= -arity)
    }

    /// The documented arguments.
    #[must_use]
    pub fn args(&self) -> Vec<Arg> {
        syntax::parse(self.syntax, self.keys)
    }

    /// Whether it has all these traits.
    #[inline]
    #[must_use]
    pub const fn has(&self, traits: Traits) -> bool {
        self.traits.contains(traits)
    }

    /// How it is ordered in a pipeline.
    #[inline]
    #[must_use]
    pub fn order(&self) -> &Order {
        self.order.as_ref().unwrap_or(&Order::PARALLEL)
    }

    /// The index of the first argument that logs and monitors must redact.
    #[must_use]
    pub fn first_secret_arg(&self, args: Args<'_>) -> Option<usize> {
        self.find_secret?(args)
    }

    /// Whether it reads or changes data.
    #[must_use]
    pub const fn touches_keys(&self) -> bool {
        self.flags.contains(READONLY) || self.flags.contains(WRITE)
    }

    /// Decodes a request that [`Spec::of`](Spec::of) has matched to this entry.
    ///
    /// # Errors
    /// The error to send to the client.
    #[inline]
    pub fn decode<'a>(&self, args: Args<'a>) -> Result<Command<'a>, CommandError> {
        debug_assert!(self.accepts_arity(args.len()));
        (self.decode)(args)
    }

    /// The key of a single-key request, found without decoding it. Used for prefetching.
    #[inline]
    #[must_use]
    pub fn only_key<'a>(&self, args: Args<'a>) -> Option<&'a [u8]> {
        let [keys] = self.keys else { return None };
        let at = match keys.find {
            FindKeys::One => keys.begin,
            FindKeys::ToEnd { step } if args.len() <= keys.begin + step => keys.begin,
            FindKeys::AllButLast
                if args.len() == keys.begin + 2 && !self.flags.contains(BLOCKING) =>
            {
                keys.begin
            }
            FindKeys::Counted { .. } if args.try_get(keys.begin) == Some(b"1") => keys.begin + 1,
            _ => return None,
        };
        args.try_get(at)
    }

    /// Whether it belongs to an ACL category, named without `@`.
    #[must_use]
    pub fn in_category(&self, category: &str) -> bool {
        match category {
            "write" | "read" if self.flags.contains(RUNS_SCRIPT) => false,
            "write" => self.flags.contains(WRITE),
            "read" => self.flags.contains(READONLY),
            "fast" => self.flags.contains(FAST),
            "slow" => !self.flags.contains(FAST),
            "pubsub" => self.flags.contains(PUBSUB),
            "blocking" => self.flags.contains(BLOCKING),
            "admin" | "dangerous" if self.flags.contains(ADMIN) => true,
            other => self.categories.contains(&other),
        }
    }
}

/// Strips the container: `client|kill` becomes `kill`.
const fn subcommand_name(full_name: &'static str) -> &'static str {
    let bytes = full_name.as_bytes();
    let mut at = 0;
    while at < bytes.len() {
        if bytes[at] == b'|' {
            return full_name.split_at(at + 1).1;
        }
        at += 1;
    }
    full_name
}

/// A key specification: the position of some keys among the arguments, and how they are accessed.
#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    /// Flag names: `RW`, `access`, ….
    pub flags: &'static [&'static str],
    /// The index of the first key, or of the `numkeys` argument before it.
    pub begin: usize,
    /// How to find the keys from `begin`.
    pub find: FindKeys,
}

/// How to find keys, starting at [`KeySpec::begin`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FindKeys {
    /// The argument at `begin`.
    One,
    /// The argument at `begin` and the next one.
    Two,
    /// Every `step`-th argument from `begin` on.
    ToEnd {
        /// Distance from key to key.
        step: usize,
    },
    /// The first half of the arguments after `STREAMS`, which is searched for from `begin`.
    Streams,
    /// Every argument from `begin` on, except the last.
    AllButLast,
    /// The argument after each of these optional keywords, which are searched for from `begin`.
    AfterKeyword {
        /// The keywords, in upper case.
        keywords: &'static [&'static str],
    },
    /// `numkeys` at `begin`, followed by the keys.
    Counted {
        /// Distance from key to key.
        step: usize,
    },
}

impl FindKeys {
    /// Whether the key positions depend on other arguments. Such specifications come after those
    /// with fixed positions.
    pub(super) const fn is_movable(self) -> bool {
        matches!(self, Self::Counted { .. } | Self::Streams | Self::AfterKeyword { .. })
    }

    /// The keywords that precede keys, if any.
    pub(super) const fn keywords(self) -> &'static [&'static str] {
        match self {
            Self::AfterKeyword { keywords } => keywords,
            _ => &[],
        }
    }
}

impl KeySpec {
    /// Whether a request may omit these keys.
    pub(super) const fn is_optional(&self) -> bool {
        !self.find.keywords().is_empty()
    }

    pub(super) const fn one(begin: usize, flags: &'static [&'static str]) -> Self {
        Self { flags, begin, find: FindKeys::One }
    }

    pub(super) const fn two(begin: usize, flags: &'static [&'static str]) -> Self {
        Self { flags, begin, find: FindKeys::Two }
    }

    pub(super) const fn to_end(begin: usize, step: usize, flags: &'static [&'static str]) -> Self {
        Self { flags, begin, find: FindKeys::ToEnd { step } }
    }

    pub(super) const fn all_but_last_arg(begin: usize, flags: &'static [&'static str]) -> Self {
        Self { flags, begin, find: FindKeys::AllButLast }
    }

    pub(super) const fn streams(begin: usize, flags: &'static [&'static str]) -> Self {
        Self { flags, begin, find: FindKeys::Streams }
    }

    pub(super) const fn after_keyword(
        begin: usize,
        keywords: &'static [&'static str],
        flags: &'static [&'static str],
    ) -> Self {
        Self { flags, begin, find: FindKeys::AfterKeyword { keywords } }
    }

    pub(super) const fn counted(begin: usize, step: usize, flags: &'static [&'static str]) -> Self {
        Self { flags, begin, find: FindKeys::Counted { step } }
    }
}
