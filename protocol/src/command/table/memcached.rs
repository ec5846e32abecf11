//! The internal commands that memcached requests are translated into; see `memcached`. COMMAND
//! lists them, but RESP clients cannot call them.

use crate::command::flags::{
    ALLOW_BUSY, ANYTIME, DENYOOM, FAST, NO_AUTH, NOSCRIPT, READONLY, WRITE,
};
use crate::command::spec::{Arg, KEY, KeySpec, Spec};
use crate::command::{Command, Decoded, Refused};
use crate::memcached::{self, Ask, Expiry, binary};
use crate::resp::Args;

/// A memcached request.
#[derive(Clone, Copy, Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "commands are decoded in place and never moved")]
pub enum MemcachedCommand<'a> {
    /// A request on a single key.
    Ask(Ask<'a>),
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
    Tell(&'static str),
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

const WORDS: Arg = Arg::string("request").multiple();

pub(super) const ROWS: &[Spec] = &[
    Spec::new("mcget", -3, READONLY.and(FAST), |args| ask(args, false))
        .about("7.2.4", "Internal: memcached get, gets, mg and me")
        .keys(&[KeySpec::one(1, &["RO", "access"])])
        .args(&[KEY, WORDS]),
    Spec::new("mcset", -4, WRITE.and(DENYOOM).and(FAST), |args| ask(args, true))
        .about("7.2.4", "Internal: memcached storage commands, such as set, cas and ms")
        .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
        .args(&[KEY, Arg::string("value"), WORDS]),
    Spec::new("mctouch", -3, WRITE.and(FAST), |args| ask(args, false))
        .about("7.2.4", "Internal: memcached touch, gat, gats and mg with a TTL update")
        .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
        .args(&[KEY, WORDS]),
    Spec::new("mccount", -3, WRITE.and(DENYOOM).and(FAST), |args| ask(args, false))
        .about("7.2.4", "Internal: memcached incr, decr and ma")
        .keys(&[KeySpec::one(1, &["RW", "access", "update"])])
        .args(&[KEY, WORDS]),
    Spec::new("mcdelete", -3, WRITE.and(FAST), |args| ask(args, false))
        .about("7.2.4", "Internal: memcached delete and md")
        .keys(&[KeySpec::one(1, &["RW", "delete"])])
        .args(&[KEY, WORDS]),
    Spec::new("mcflush", -2, WRITE, flush)
        .about("7.2.4", "Internal: memcached flush_all")
        .costs("O(1)")
        .categories(&["keyspace", "dangerous"])
        .args(&[WORDS]),
    Spec::new("mcstats", -2, ANYTIME, stats)
        .about("7.2.4", "Internal: memcached stats")
        .args(&[WORDS]),
    Spec::new("mcself", -2, ANYTIME.and(FAST), own)
        .about("7.2.4", "Internal: memcached version, quit, no-op and other control commands")
        .args(&[WORDS]),
    Spec::new("mcauth", -2, NOSCRIPT.and(FAST).and(NO_AUTH).and(ALLOW_BUSY), auth)
        .about("7.2.4", "Internal: memcached authentication")
        .args(&[WORDS]),
];

#[inline(always)]
fn ask(args: Args<'_>, has_value: bool) -> Decoded<'_> {
    let (value, words) = match has_value {
        true => (args.get(2), args.slice(3)),
        false => (&b""[..], args.slice(2)),
    };
    Ok(Command::Memcached(MemcachedCommand::Ask(memcached::ask(args.get(1), value, words)?)))
}

/// The header of a binary request, which the parser passes as the last argument.
fn header(args: Args<'_>) -> Option<&[u8]> {
    let last = args.get(args.len() - 1);
    (last.first() == Some(&binary::REQUEST)).then_some(last)
}

fn flush(args: Args<'_>) -> Decoded<'_> {
    let at = match (header(args), args.try_get(2)) {
        (Some(header), _) => binary::delay_s(header).into(),
        (None, None | Some(b"noreply")) => 0,
        (None, Some(delay)) => {
            let invalid = Refused::Text("CLIENT_ERROR invalid exptime argument");
            memcached::number(delay).ok_or(invalid)?
        }
    };
    Ok(Command::Memcached(MemcachedCommand::Flush { at: Expiry(at) }))
}

fn stats(args: Args<'_>) -> Decoded<'_> {
    let group = args.try_get(if header(args).is_some() { 1 } else { 2 }).unwrap_or_default();
    if !STATS.contains(&group) {
        return Err(Refused::Text("ERROR"));
    }
    Ok(Command::Memcached(MemcachedCommand::Stats { group }))
}

fn own(args: Args<'_>) -> Decoded<'_> {
    use MemcachedCommand::{Nodes, Quit, Tell, Version};
    let word = |at| args.try_get(at).unwrap_or_default();
    let command = match header(args).and_then(|header| header.get(1)) {
        Some(&binary::VERSION) => Version,
        Some(&binary::NOOP) => Tell(""),
        Some(&(binary::QUIT | binary::QUITQ)) => Quit,
        Some(_) => return Err(Refused::Text("ERROR")),
        None => match word(1) {
            b"version" => Version,
            b"quit" => Quit,
            b"mn" => Tell("MN"),
            b"verbosity" if (3..5).contains(&args.len()) => {
                let level: Option<u32> = memcached::number(word(2));
                level.map(|_| Tell("OK")).ok_or(Refused::Text(memcached::MALFORMED))?
            }
            b"config" if word(2) == b"get" && word(3) == b"cluster" => Nodes,
            b"refuse" => return Err(Refused::Quoting(String::from_utf8_lossy(word(2)).into())),
            b"mg" | b"md" | b"ma" | b"me" => {
                return Err(Refused::Text("CLIENT_ERROR bad command line format"));
            }
            verb if Refused::is_http(verb) => return Err(Refused::CrossProtocol),
            _ => return Err(Refused::Text("ERROR")),
        },
    };
    Ok(Command::Memcached(command))
}

fn auth(args: Args<'_>) -> Decoded<'_> {
    let failed = || Refused::Text("WRONGPASS");
    let command = match header(args) {
        Some(header) if header.get(1) == Some(&binary::SASL_LIST) => MemcachedCommand::Mechanisms,
        Some(_) => {
            // SASL PLAIN: authorisation identity, username and password, separated by NUL.
            let mut words = args.try_get(2).unwrap_or_default().splitn(3, |byte| *byte == 0);
            let (Some(b"PLAIN"), Some(_), Some(user), Some(password)) =
                (args.try_get(1), words.next(), words.next(), words.next())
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
