//! Idempotent stream producers: the IDMP options of XADD, XCFGSET and XIDMPRECORD.

use crate::command::flags::{DENYOOM, FAST, WRITE};
use crate::command::spec::{KeySpec, Spec};
use crate::command::tokens::{Tokens, is};
use crate::command::{Command, CommandError, Decoded, Order};
use crate::resp::Args;

use super::streams::{StreamCommand, StreamId};

/// Identifies a message, so that a stream can recognise its repetition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageId<'a> {
    /// The producer.
    pub producer: &'a [u8],
    /// The producer's ID for the message; `None` if the fields identify it.
    pub id: Option<&'a [u8]>,
}

impl<'a> MessageId<'a> {
    /// Parses `IDMP pid iid` or `IDMPAUTO pid`, starting with `token`. `None` if it is neither keyword.
    pub(super) fn parse(
        token: &[u8],
        tokens: &mut Tokens<'a>,
    ) -> Result<Option<Self>, CommandError> {
        let has_id = is(token, "IDMP");
        if !has_id && !is(token, "IDMPAUTO") {
            return Ok(None);
        }
        let (producer, id) = (tokens.value()?, has_id.then(|| tokens.value()).transpose()?);
        let text = match (producer, id) {
            (b"", None) => "ERR syntax error, IDMPAUTO requires a non-empty producer ID",
            (b"", _) => "ERR syntax error, IDMP requires a non-empty producer ID",
            (_, Some(b"")) => "ERR syntax error, IDMP requires a non-empty idempotent ID",
            _ => return Ok(Some(Self { producer, id })),
        };
        Err(CommandError::Static(text))
    }
}

pub(super) const SPECS: &[Spec] = &[
    Spec::new("xcfgset", -2, WRITE.and(FAST), configure)
        .doc("8.6.0", "Sets how long, and how many per producer, a stream remembers idempotent IDs")
        .complexity("O(N) with N the remembered IDs, which a change discards")
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .syntax("key [IDMP-DURATION seconds:int] [IDMP-MAXSIZE count:int]")
        .ordered(Order::PARALLEL)
        .notifies(""),
    Spec::new("xidmprecord", 5, WRITE.and(DENYOOM).and(FAST), |args| {
        let (producer, message, id) = (args.get(2), args.get(3), StreamId::parse(args.get(4), 0)?);
        Ok(Command::Stream {
            key: args.get(1),
            command: StreamCommand::RecordMessage { producer, message, id },
        })
    })
    .doc("8.6.2", "Gives an existing stream entry an idempotent ID")
    .complexity("O(log N)")
    .keys(&[KeySpec::one(1, &["RW", "update"])])
    .syntax("key pid iid stream-id")
    .ordered(Order::PARALLEL)
    .notifies(""),
];

/// Decodes XCFGSET.
fn configure(args: Args<'_>) -> Decoded<'_> {
    let (mut duration_s, mut messages_max, mut tokens) = (None, None, Tokens::new(args, 2));
    while let Some(token) = tokens.next() {
        let (setting, name, max, unit) = match () {
            () if is(token, "IDMP-DURATION") => {
                (&mut duration_s, "IDMP-DURATION", 86_400, "seconds")
            }
            () if is(token, "IDMP-MAXSIZE") => {
                (&mut messages_max, "IDMP-MAXSIZE", 10_000, "entries")
            }
            () => return Err(CommandError::Syntax),
        };
        let error = |text: String| Err(CommandError::Formatted(text.into()));
        *setting = match tokens.integer()? {
            _ if setting.is_some() => return error(format!("ERR {name} specified multiple times")),
            value if (1..=max).contains(&value) => Some(value.unsigned_abs()),
            _ => return error(format!("ERR {name} must be between 1 and {max} {unit}")),
        };
    }
    if duration_s.is_none() && messages_max.is_none() {
        return Err(CommandError::Static("ERR At least one parameter must be specified"));
    }
    Ok(Command::Stream {
        key: args.get(1),
        command: StreamCommand::Configure { duration_s, messages_max },
    })
}
