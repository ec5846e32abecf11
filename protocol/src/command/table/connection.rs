//! Connection commands.

use crate::command::flags::{ALLOW_BUSY, ANYTIME, FAST, LOADING, NO_AUTH, STALE};
use crate::command::spec::Spec;
use crate::command::tokens::{Tokens, database, is};
use crate::command::traits::{
    BEFORE_JOIN, KEEPS_CACHING, NEVER_PAUSED, NEVER_QUEUED, ON_SENTINEL_PORT,
};
use crate::command::{Command, CommandError, Decoded};
use crate::resp::{Args, CLIENT_NAME_LEN_MAX_BYTES, Proto, parse_i64};

use super::client;

/// The arguments of `HELLO`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hello<'a> {
    /// The requested protocol. `None` keeps the current one.
    pub version: Option<Proto>,
    /// The username and password of `AUTH`.
    pub auth: Option<(&'a [u8], &'a [u8])>,
    /// The validated name of `SETNAME`.
    pub name: Option<&'a [u8]>,
}

pub(super) const SPECS: &[Spec] = &[
    Spec::new("ping", -1, FAST, ping)
        .doc("1.0.0", "Returns PONG or the given message, to test the connection")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .syntax("[message]")
        .traits(ON_SENTINEL_PORT.and(BEFORE_JOIN).and(NEVER_PAUSED)),
    Spec::new("echo", 2, LOADING.and(STALE).and(FAST), |args| {
        Ok(Command::Echo { message: args.get(1) })
    })
    .doc("1.0.0", "Returns the given message")
    .syntax("message")
    .traits(BEFORE_JOIN),
    Spec::new("quit", -1, ANYTIME.and(FAST).and(NO_AUTH).and(ALLOW_BUSY), |_| Ok(Command::Quit))
        .doc("1.0.0", "Closes the connection")
        .traits(NEVER_QUEUED.and(ON_SENTINEL_PORT).and(BEFORE_JOIN)),
    Spec::new("reset", 1, ANYTIME.and(FAST).and(NO_AUTH).and(ALLOW_BUSY), |_| Ok(Command::Reset))
        .doc("6.2.0", "Resets the connection to its initial state")
        .traits(NEVER_QUEUED.and(BEFORE_JOIN)),
    Spec::new("hello", -1, ANYTIME.and(FAST).and(NO_AUTH).and(ALLOW_BUSY), hello)
        .doc("6.0.0", "Negotiates the RESP version; can also authenticate and set the client name")
        .syntax(
            "[arguments: protover:int [AUTH (username_password: username password)] \
             [SETNAME clientname]]",
        )
        .traits(ON_SENTINEL_PORT)
        .secret(|args| Some(args.iter().position(|word| is(word, "AUTH"))? + 1)),
    Spec::new("auth", -2, ANYTIME.and(FAST).and(NO_AUTH).and(ALLOW_BUSY), |args| {
        match args.len() {
            2 => Ok(Command::Auth { user: None, password: args.get(1) }),
            3 => Ok(Command::Auth { user: Some(args.get(1)), password: args.get(2) }),
            _ => Err(CommandError::Syntax),
        }
    })
    .doc("1.0.0", "Authenticates the connection")
    .syntax("[username]@6.0.0 password")
    .traits(ON_SENTINEL_PORT)
    .secret(|_| Some(1)),
    Spec::new("select", 2, LOADING.and(STALE).and(FAST), |args| {
        Ok(Command::Select { db: database(args.get(1))? })
    })
    .doc("1.0.0", "Selects the database for the current connection")
    .syntax("index:int")
    .traits(BEFORE_JOIN),
    Spec::container("client", "2.4.0", "Manages client connections", client::SUBCOMMANDS)
        .traits(NEVER_PAUSED.and(KEEPS_CACHING)),
];

fn ping(args: Args<'_>) -> Decoded<'_> {
    if args.len() > 2 {
        return Err(CommandError::WrongArity { command: "ping" });
    }
    Ok(Command::Ping { message: args.try_get(1) })
}

fn hello(args: Args<'_>) -> Decoded<'_> {
    let mut hello = Hello::default();
    let mut tokens = Tokens::new(args, 1);
    if let Some(version) = tokens.next() {
        let version = parse_i64(version).ok_or(CommandError::Static(
            "ERR Protocol version is not an integer or out of range",
        ))?;
        hello.version = Some(match version {
            2 => Proto::Resp2,
            3 => Proto::Resp3,
            _ => return Err(CommandError::Static("NOPROTO unsupported protocol version")),
        });
    }
    while let Some(token) = tokens.next() {
        if is(token, "AUTH") && tokens.remaining() >= 2 {
            hello.auth = Some((tokens.value()?, tokens.value()?));
        } else if is(token, "SETNAME") && tokens.remaining() >= 1 {
            hello.name = Some(client_name(tokens.value()?)?);
        } else {
            return Err(CommandError::with_argument(
                "ERR Syntax error in HELLO option '{}'",
                token,
            ));
        }
    }
    Ok(Command::Hello(hello))
}

/// Validates a client name. CLIENT LIST requires printable ASCII without spaces.
pub(super) fn client_name(name: &[u8]) -> Result<&[u8], CommandError> {
    if name.len() > CLIENT_NAME_LEN_MAX_BYTES {
        return Err(CommandError::Static("ERR Client names cannot be longer than 1024 bytes."));
    }
    if name.iter().all(|byte| (b'!'..=b'~').contains(byte)) {
        Ok(name)
    } else {
        Err(CommandError::Static(
            "ERR Client names cannot contain spaces, newlines or special characters.",
        ))
    }
}
