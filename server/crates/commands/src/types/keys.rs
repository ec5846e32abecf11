//! Commands of packed types on several keys. Each is the same command on every one of its keys.

use hashbrown::HashSet;
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{Command, Keys, Packed};
use velodrome_protocol::resp::{Args, ArgumentBuffer, Encoder, Proto};

use super::run::{run, run_trial};
use crate::multi_key::UNEXPECTED_REPLY;
use crate::{Action, CommandEffects, ErrorKind, ExecContext, Failure, Keyspace, Operation, Output};

/// How a part of a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PackedRun {
    /// It is a read.
    Read,
    /// It is a write, but only to see whether it fails.
    Trial,
    /// It is a write.
    Write,
}

/// A read joins the replies of its keys into one array. A write first tries all keys, so that it
/// changes all or none, and replies OK.
pub(crate) async fn run_on_each(
    keyspace: &mut impl Keyspace,
    keys: &Keys<'_>,
    command: &Packed<'_>,
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let db = keyspace.db();
    let parts = |mode| keys.entries().map(move |entry| operation_on(db, entry, command, mode));
    if !command.writes {
        let mut budget = keyspace.context().result_limit.budget();
        // Each part has a copy of the arguments that the keys share.
        budget.check(keys.len().saturating_mul(command.args.lens().sum()))?;
        out.array(keys.len());
        let append = |output: Output| {
            let reply = output.into_reply()?;
            budget.charge(reply.len())?;
            out.encoded(reply.strip_prefix(b"*1\r\n").ok_or(UNEXPECTED_REPLY)?);
            Ok(())
        };
        return keyspace.apply(parts(PackedRun::Read), append).await;
    }
    keyspace.apply(parts(PackedRun::Trial), |_| Ok(())).await?;
    let mut seen = HashSet::new();
    let (firsts, repeats): (Vec<_>, Vec<_>) =
        keys.entries().partition(|entry| seen.insert(entry.get(0)));
    let write = |entry| operation_on(db, entry, command, PackedRun::Write);
    keyspace.apply(firsts.into_iter().map(write), |_| Ok(())).await?;
    for entry in repeats {
        // An earlier part may have replaced what this one was tried on. It then has no effect.
        let is_obsolete = |failure: &Failure| {
            matches!(
                ErrorKind::of(failure.as_bytes()),
                ErrorKind::Invalid | ErrorKind::OverBudget | ErrorKind::WrongType
            )
        };
        match keyspace.apply_all([write(entry)]).await {
            Err(failure) if !is_obsolete(&failure) => return Err(failure),
            _ => {}
        }
    }
    out.ok();
    Ok(())
}

/// The part of a command for one key, which `entry` has with its own arguments.
fn operation_on<'a>(
    db: u8,
    entry: Args<'a>,
    command: &Packed<'a>,
    mode: PackedRun,
) -> Operation<'a> {
    let mut request = ArgumentBuffer::default();
    request.push([command.name.as_bytes()].into_iter());
    request.push(entry.iter().chain(command.args.iter()));
    Operation::new(db, entry.get(0), Action::Packed { request, mode })
}

/// Applies [`Action::Packed`].
pub(crate) fn apply_part(
    engine: &mut Engine<impl CommandEffects>,
    (request, mode): (&ArgumentBuffer, PackedRun),
    key: &Key<'_>,
    ctx: &ExecContext,
    proto: Proto,
) -> Result<Output, Failure> {
    let Command::Packed { command, .. } = Command::decode(request.all())? else {
        return Err(UNEXPECTED_REPLY.into());
    };
    let mut reply = Vec::new();
    let out = &mut Encoder::new(&mut reply, proto);
    if mode == PackedRun::Trial {
        return run_trial(engine, &command, key, ctx, out).map(|()| Output::Done);
    }
    let large = run(engine, &command, key, ctx, out)?;
    assert!(large.is_none(), "{} replies with an array", command.name);
    Ok(Output::Reply(reply))
}
