//! Stream commands that delete or release entries with regard to consumer groups: XDELEX, XACKDEL
//! and XNACK.

use crate::command::flags::{FAST, WRITE};
use crate::command::spec::{KeySpec, Spec};
use crate::command::tokens::{Tokens, choice, is};
use crate::command::{Command, CommandError, Decoded, Order};
use crate::resp::{Args, parse_i64};

use super::streams::StreamCommand;

/// How the deletion of an entry treats the consumer groups' references to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum References {
    /// `KEEPREF`: the entry stays in their pending entries lists.
    #[default]
    Keep,
    /// `DELREF`: it is removed from them.
    Delete,
    /// `ACKED`: it is deleted only if every group has read and acknowledged it.
    Acknowledged,
}

impl References {
    /// The policy that `token` names, if any.
    #[must_use]
    pub fn parse(token: &[u8]) -> Option<Self> {
        let all =
            [("KEEPREF", Self::Keep), ("DELREF", Self::Delete), ("ACKED", Self::Acknowledged)];
        choice(token, &all).ok()
    }
}

/// What XNACK does to the delivery count of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryCount {
    /// `SILENT`: the last delivery does not count.
    Decrement,
    /// `FAIL`
    Keep,
    /// `RETRYCOUNT`, or `FATAL` with the highest count.
    Set(u64),
}

const COST: &str = "O(G log N) for each entry, with G the number of consumer groups";

pub(super) const SPECS: &[Spec] = &[
    Spec::new("xdelex", -5, WRITE.and(FAST), |args| delete(args, None))
        .doc(
            "8.2.0",
            "Deletes stream entries, with regard to the consumer groups that refer to them",
        )
        .complexity(COST)
        .keys(&[KeySpec::one(1, &["RW", "delete"])])
        .syntax("key [condition: KEEPREF | DELREF | ACKED]@8.2.0 IDS (ids: numids:int id...)")
        .ordered(Order::PARALLEL)
        .notifies(""),
    Spec::new("xackdel", -6, WRITE.and(FAST), |args| delete(args, Some(args.get(2))))
        .doc("8.2.0", "Acknowledges pending entries of a consumer group and deletes them")
        .complexity(COST)
        .keys(&[KeySpec::one(1, &["RW", "update", "delete"])])
        .syntax("key group [condition: KEEPREF | DELREF | ACKED]@8.2.0 IDS (ids: numids:int id...)")
        .ordered(Order::PARALLEL)
        .notifies(""),
    Spec::new("xnack", -7, WRITE.and(FAST), release)
        .doc("8.8.0", "Releases pending entries, so that any consumer can claim them at once")
        .complexity("O(log N) for each entry")
        .keys(&[KeySpec::one(1, &["RW", "update"])])
        .syntax(
            "key group (mode: SILENT | FAIL | FATAL) IDS (ids: numids:int id...) \
             [RETRYCOUNT count:int] [FORCE]",
        )
        .ordered(Order::PARALLEL)
        .notifies(""),
];

/// Decodes XDELEX or, with a consumer group, XACKDEL.
fn delete<'a>(args: Args<'a>, group: Option<&'a [u8]>) -> Decoded<'a> {
    let (mut references, mut ids) = (None, None);
    let mut tokens = Tokens::new(args, 2 + usize::from(group.is_some()));
    while let Some(token) = tokens.next() {
        if is(token, "IDS") {
            let errors = [
                "ERR Number of IDs must be a positive integer",
                "ERR The `numids` parameter must match the number of arguments",
            ];
            ids = Some(counted_ids(&mut tokens, errors)?);
        } else if references
            .replace(References::parse(token).ok_or(CommandError::Syntax)?)
            .is_some()
        {
            return Err(CommandError::Syntax);
        }
    }
    let ids = ids.ok_or(CommandError::Static("ERR IDS option is required"))?;
    let command =
        StreamCommand::DeleteEach { group, references: references.unwrap_or_default(), ids };
    Ok(Command::Stream { key: args.get(1), command })
}

/// Decodes XNACK.
fn release(args: Args<'_>) -> Decoded<'_> {
    let modes = [
        ("SILENT", DeliveryCount::Decrement),
        ("FAIL", DeliveryCount::Keep),
        ("FATAL", DeliveryCount::Set(i64::MAX as u64)),
    ];
    let mut count = choice(args.get(3), &modes)
        .map_err(|_| CommandError::Static("ERR mode must be SILENT, FAIL, or FATAL"))?;
    let (mut ids, mut force, mut tokens) = (None, false, Tokens::new(args, 4));
    while let Some(token) = tokens.next() {
        match () {
            () if is(token, "IDS") => {
                let errors = [
                    "ERR numids must be a positive integer",
                    "ERR number of IDs doesn't match numids",
                ];
                ids = Some(counted_ids(&mut tokens, errors)?);
            }
            () if is(token, "FORCE") => force = true,
            () if is(token, "RETRYCOUNT") && tokens.remaining() > 0 => {
                let negative = "ERR Invalid RETRYCOUNT value, must be >= 0";
                count = DeliveryCount::Set(tokens.unsigned(negative)?);
            }
            () => {
                return Err(CommandError::with_argument(
                    "ERR Unrecognized XNACK option '{}'",
                    token,
                ));
            }
        }
    }
    let ids = ids.ok_or(CommandError::Static("ERR syntax error, expected IDS keyword"))?;
    let command = StreamCommand::Release { group: args.get(2), ids, count, force };
    Ok(Command::Stream { key: args.get(1), command })
}

/// Consumes `numids id…`.
fn counted_ids<'a>(
    tokens: &mut Tokens<'a>,
    [invalid, too_few]: [&'static str; 2],
) -> Result<Args<'a>, CommandError> {
    let count = parse_i64(tokens.value()?)
        .filter(|count| *count > 0)
        .ok_or(CommandError::Static(invalid))?;
    tokens.take(count as usize).ok_or(CommandError::Static(too_few))
}
