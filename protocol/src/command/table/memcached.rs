//! The internal commands that memcached requests are translated into; see `memcached`. COMMAND
//! lists them, but RESP clients cannot call them.

use crate::command::flags::{
    ALLOW_BUSY, ANYTIME, DENYOOM, FAST, NO_AUTH, NOSCRIPT, READONLY, WRITE,
};
use crate::command::spec::{KeySpec, Spec};
use crate::command::traits::ALWAYS_PERMITTED;
use crate::command::{Command, CommandError, Decoded, Order};
use crate::memcached::{self, Expiry, KeyRequest, Mode, Operation, binary};
use crate::resp::Args;

/// A memcached request.
#[derive(Clone, Copy, Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "commands are decoded in place and never moved")]
pub enum MemcachedCommand<'a> {
    /// A request on a single key.
    Key(KeyRequest<'a>),
    /// `flush_all [delay]`
    Flush {
        /// When all items expire. 0 means immediately.
        at: Expiry,
    },
    /// `stats [group]`
    Stats {
        /// The statistics group, or empty for the general statistics.
        group: &'a [u8],
    },
    /// `version`
    Version,
    /// `config get cluster`
    Nodes,
    /// A no-op with this reply.
    FixedReply(&'static str),
    /// `quit`
    Quit,
    /// Lists the SASL mechanisms.
    Mechanisms,
    /// Authenticates the connection.
    Auth {
        /// The user's name.
        user: &'a [u8],
        /// The password.
        password: &'a [u8],
    },
}

/// The supported arguments of `stats`.
const STATS: [&[u8]; 7] = [b"", b"settings", b"items", b"slabs", b"sizes", b"conns", b"reset"];

pub(super) const SPECS: &[Spec] = &[
    Spec::new("mcget", -3, READONLY.and(FAST), |args| decode_key_request(args, false))
        .doc("7.2.4", "Internal: memcached get, gets, mg and me")
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .syntax("key request..."),
    Spec::new("mcset", -4, WRITE.and(DENYOOM).and(FAST), |args| decode_key_request(args, true))
        .doc("7.2.4", "Internal: memcached storage commands, such as set, cas and ms")
        .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
        .syntax("key value request...")
        .ordered(Order::PARALLEL.conditional_if(has_condition))
        .notifies("set"),
    Spec::new("mctouch", -3, WRITE.and(FAST), |args| decode_key_request(args, false))
        .doc("7.2.4", "Internal: memcached touch, gat, gats and mg with a TTL update")
        .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
        .syntax("key request...")
        .ordered(Order::PARALLEL)
        .notifies("set"),
    Spec::new("mccount", -3, WRITE.and(DENYOOM).and(FAST), |args| decode_key_request(args, false))
        .doc("7.2.4", "Internal: memcached incr, decr and ma")
        .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
        .syntax("key request...")
        .ordered(Order::PARALLEL)
        .notifies("incrby"),
    Spec::new("mcdelete", -3, WRITE.and(FAST), |args| decode_key_request(args, false))
        .doc("7.2.4", "Internal: memcached delete and md")
        .keys(&[KeySpec::one(1, &["RW", "delete"])])
        .syntax("key request...")
        .ordered(Order::SIGNAL)
        .notifies("set"),
    Spec::new("mcflush", -2, WRITE, flush)
        .doc("7.2.4", "Internal: memcached flush_all")
        .categories(&["keyspace", "dangerous"])
        .syntax("request...")
        .ordered(Order::FENCE),
    Spec::new("mcstats", -2, ANYTIME, stats)
        .doc("7.2.4", "Internal: memcached stats")
        .syntax("request..."),
    Spec::new("mcself", -2, ANYTIME.and(FAST), decode_control)
        .doc("7.2.4", "Internal: memcached version, quit, no-op and other control commands")
        .categories(&["connection", "memcached"])
        .syntax("request...")
        .traits(ALWAYS_PERMITTED),
    Spec::new("mcauth", -2, NOSCRIPT.and(FAST).and(NO_AUTH).and(ALLOW_BUSY), auth)
        .doc("7.2.4", "Internal: memcached authentication")
        .syntax("request...")
        .secret(|_| Some(1)),
];

#[inline(always)]
fn decode_key_request(args: Args<'_>, has_value: bool) -> Decoded<'_> {
    let (value, tokens) = match has_value {
        true => (args.get(2), args.slice(3)),
        false => (&b""[..], args.slice(2)),
    };
    Ok(Command::Memcached(MemcachedCommand::Key(memcached::decode(args.get(1), value, tokens)?)))
}

/// Whether a storage command is `add`, `replace` or a compare-and-set.
fn has_condition(args: Args<'_>) -> bool {
    matches!(
        decode_key_request(args, true),
        Ok(Command::Memcached(MemcachedCommand::Key(KeyRequest { operation: Operation::Store(store), .. })))
            if store.cas.is_some() || matches!(store.mode, Mode::Add | Mode::Replace)
    )
}

/// The header of a binary request, which the parser passes as the last argument.
fn header(args: Args<'_>) -> Option<&[u8]> {
    let last = args.get(args.len() - 1);
    (last.first() == Some(&binary::REQUEST)).then_some(last)
}

/// Decodes memcached's `flush_all [delay]`, or the binary FLUSH.
fn flush(args: Args<'_>) -> Decoded<'_> {
    let at = match (header(args), args.try_get(2)) {
        (Some(header), _) => binary::delay_s(header).into(),
        (None, None | Some(b"noreply")) => 0,
        (None, Some(delay)) => {
            let invalid = CommandError::Static("CLIENT_ERROR invalid exptime argument");
            memcached::number(delay).ok_or(invalid)?
        }
    };
    Ok(Command::Memcached(MemcachedCommand::Flush { at: Expiry(at) }))
}

fn stats(args: Args<'_>) -> Decoded<'_> {
    let group = args.try_get(if header(args).is_some() { 1 } else { 2 }).unwrap_or_default();
    if !STATS.contains(&group) {
        return Err(CommandError::Static("ERROR"));
    }
    Ok(Command::Memcached(MemcachedCommand::Stats { group }))
}

/// Decodes the memcached requests that touch no data, such as `version`, `quit` and no-ops.
fn decode_control(args: Args<'_>) -> Decoded<'_> {
    use MemcachedCommand::{FixedReply, Nodes, Quit, Version};
    let token = |at| args.try_get(at).unwrap_or_default();
    let command = match header(args).and_then(|header| header.get(1)) {
        Some(&binary::VERSION) => Version,
        Some(&binary::NOOP) => FixedReply(""),
        Some(&(binary::QUIT | binary::QUITQ)) => Quit,
        Some(_) => return Err(CommandError::Static("ERROR")),
        None => match token(1) {
            b"version" => Version,
            b"quit" => Quit,
            b"mn" => FixedReply("MN"),
            b"verbosity" if (3..5).contains(&args.len()) => {
                let level: Option<u32> = memcached::number(token(2));
                level.map(|_| FixedReply("OK")).ok_or(CommandError::Static(memcached::MALFORMED))?
            }
            b"config" if token(2) == b"get" && token(3) == b"cluster" => Nodes,
            b"refuse" => {
                return Err(CommandError::Formatted(String::from_utf8_lossy(token(2)).into()));
            }
            b"mg" | b"md" | b"ma" | b"me" => {
                return Err(CommandError::Static("CLIENT_ERROR bad command line format"));
            }
            verb if CommandError::is_http(verb) => return Err(CommandError::CrossProtocol),
            _ => return Err(CommandError::Static("ERROR")),
        },
    };
    Ok(Command::Memcached(command))
}

/// Decodes memcached authentication: SASL in the binary protocol, a user and a password in the text
/// protocol.
fn auth(args: Args<'_>) -> Decoded<'_> {
    let failed = || CommandError::Static("WRONGPASS");
    let command = match header(args) {
        Some(header) if header.get(1) == Some(&binary::SASL_LIST) => MemcachedCommand::Mechanisms,
        Some(_) => {
            // SASL PLAIN: authorisation identity, username and password, separated by NUL.
            let mut tokens = args.try_get(2).unwrap_or_default().splitn(3, |byte| *byte == 0);
            let (Some(b"PLAIN"), Some(_), Some(user), Some(password)) =
                (args.try_get(1), tokens.next(), tokens.next(), tokens.next())
            else {
                return Err(failed());
            };
            MemcachedCommand::Auth { user, password }
        }
        None => MemcachedCommand::Auth {
            user: args.get(1),
            password: args.try_get(2).ok_or_else(failed)?,
        },
    };
    Ok(Command::Memcached(command))
}
