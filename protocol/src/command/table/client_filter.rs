//! The filters of CLIENT LIST and CLIENT KILL.

use crate::command::CommandError;
use crate::command::tokens::{Tokens, choice, is};
use crate::resp::{Args, parse_i64};

/// Validated filters. A client must match all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientFilter<'a> {
    args: Args<'a>,
    /// `SKIPME`: exclude the caller.
    pub skip_me: bool,
}

/// A property by which clients are selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientProperty<'a> {
    /// `ID`: any of these integers.
    Ids(Args<'a>),
    /// `TYPE`
    Kind(ClientKind),
    /// `USER`
    User(&'a [u8]),
    /// `ADDR ip:port`
    Address(&'a [u8]),
    /// `LADDR ip:port`
    LocalAddress(&'a [u8]),
    /// `IP`
    Ip(&'a [u8]),
    /// `NAME`
    Name(&'a [u8]),
    /// `LIB-NAME`
    LibName(&'a [u8]),
    /// `LIB-VER`
    LibVersion(&'a [u8]),
    /// `FLAGS`: all of these letters.
    Flags(&'a [u8]),
    /// `CAPA`: all of these letters.
    Capabilities(&'a [u8]),
    /// `DB`
    Database(u64),
    /// `MAXAGE`: connected for at least this many seconds.
    AgeMin(u64),
    /// `IDLE`: idle for at least this many seconds.
    IdleMin(u64),
}

/// The client types of the `TYPE` filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientKind {
    /// An ordinary client.
    Normal,
    /// A primary.
    Primary,
    /// A replica.
    Replica,
    /// A subscriber.
    PubSub,
}

pub(super) const INVALID_ID: CommandError =
    CommandError::Static("ERR client-id should be greater than 0");
/// The flags that CLIENT LIST can show in Redis or Valkey.
const FLAG_LETTERS: &[u8] = b"OSMPxbtRBdcuAUreTIiEN";

impl<'a> ClientFilter<'a> {
    /// Validates the filters in `args`. `skip_me` is the default of SKIPME.
    pub(super) fn parse(args: Args<'a>, mut skip_me: bool) -> Result<Self, CommandError> {
        let mut tokens = Tokens::new(args, 0);
        while let Some(token) = tokens.next() {
            if is(token, "SKIPME") {
                skip_me = choice(tokens.value()?, &[("YES", true), ("NO", false)])?;
            } else {
                condition(token, args, &mut tokens)?;
            }
        }
        Ok(Self { args, skip_me })
    }

    /// Each property, and whether a client must have it or must lack it.
    pub fn conditions(&self) -> impl Iterator<Item = (ClientProperty<'a>, bool)> + use<'a> {
        let (args, mut tokens) = (self.args, Tokens::new(self.args, 0));
        std::iter::from_fn(move || {
            let mut token = tokens.next()?;
            while is(token, "SKIPME") {
                token = tokens.next().and_then(|_| tokens.next())?;
            }
            condition(token, args, &mut tokens).ok()
        })
    }
}

/// Parses the filter that starts with `token`, which `tokens` has just taken from `args`.
fn condition<'a>(
    token: &[u8],
    args: Args<'a>,
    tokens: &mut Tokens<'a>,
) -> Result<(ClientProperty<'a>, bool), CommandError> {
    let negated = token.split_at_checked(4).filter(|(prefix, _)| is(prefix, "NOT-"));
    let (name, is_wanted) = negated.map_or((token, true), |(_, name)| (name, false));
    if is(name, "ID") {
        let ids = || args.slice(args.len() - tokens.remaining()).iter().map_while(parse_i64);
        if ids().next().is_none() {
            return Err(tokens.next().map_or(CommandError::Syntax, |_| INVALID_ID));
        }
        let ids = tokens.take(ids().count()).ok_or(CommandError::Syntax)?;
        return Ok((ClientProperty::Ids(ids), is_wanted));
    }
    let value = tokens.value()?;
    let number = |what: &str, least: i64| {
        let text = match parse_i64(value) {
            Some(number) if number >= least => return Ok(number.unsigned_abs()),
            Some(_) => format!(
                "ERR {what} should be greater than {}0",
                if least == 0 { "or equal to " } else { "" }
            ),
            None => format!("ERR {what} is not an integer or out of range"),
        };
        Err(CommandError::Formatted(text.into()))
    };
    let letters = |known: &[u8], error| match value.iter().all(|letter| known.contains(letter)) {
        true => Ok(value),
        false => Err(CommandError::with_argument(error, value)),
    };
    let property = match () {
        () if is(name, "TYPE") => ClientProperty::Kind(kind(value)?),
        () if is(name, "USER") => ClientProperty::User(value),
        () if is(name, "ADDR") => ClientProperty::Address(value),
        () if is(name, "LADDR") => ClientProperty::LocalAddress(value),
        () if is(name, "IP") => ClientProperty::Ip(value),
        () if is(name, "NAME") => ClientProperty::Name(value),
        () if is(name, "LIB-NAME") => ClientProperty::LibName(value),
        () if is(name, "LIB-VER") => ClientProperty::LibVersion(value),
        () if is(name, "FLAGS") => ClientProperty::Flags(letters(
            FLAG_LETTERS,
            "ERR Unknown flags found in the provided filter: {}",
        )?),
        () if is(name, "CAPA") => ClientProperty::Capabilities(letters(
            b"r",
            "ERR Unknown capa found in the provided filter: {}",
        )?),
        () if is(name, "DB") => ClientProperty::Database(number("DB", 0)?),
        () if is(token, "MAXAGE") => ClientProperty::AgeMin(number("maxage", 1)?),
        () if is(token, "IDLE") => ClientProperty::IdleMin(number("idle", 1)?),
        () => return Err(CommandError::Syntax),
    };
    Ok((property, is_wanted))
}

/// Parses the `TYPE` filter of CLIENT LIST and CLIENT KILL.
fn kind(token: &[u8]) -> Result<ClientKind, CommandError> {
    let kinds = [
        ("NORMAL", ClientKind::Normal),
        ("PUBSUB", ClientKind::PubSub),
        ("MASTER", ClientKind::Primary),
        ("PRIMARY", ClientKind::Primary),
        ("REPLICA", ClientKind::Replica),
        ("SLAVE", ClientKind::Replica),
    ];
    choice(token, &kinds)
        .map_err(|_| CommandError::with_argument("ERR Unknown client type '{}'", token))
}
