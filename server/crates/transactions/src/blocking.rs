//! Blocking commands: `BLPOP`, `BLMOVE`, `BZPOPMIN`, `XREAD` and their variants.
//!
//! Such a command first runs like its non-blocking form. If it finds nothing, its client is parked
//! before the locks are released. The transaction that later makes one of its keys ready runs the
//! command again, as its own last step, so nothing can come between the push and the pop.

use velodrome_protocol::command::Command;
use velodrome_protocol::resp::{Args, ArgumentBuffer};

use crate::call::Call;
use crate::reply::Reply;
use crate::transaction::Transaction;

/// With the option `TELLLAST`, an `XREAD` that finds nothing replies with this prefix and the last
/// ID of each stream.
const LAST_IDS: &[u8] = b"+$ ";

/// Runs a blocking command once. Returns its reply, or the command with which its client must wait.
pub async fn try_blocking(
    transaction: &mut impl Transaction,
    call: &Call<'_>,
) -> Result<Reply, ArgumentBuffer> {
    let mut reply = Reply::default();
    if !matches!(&call.command, Command::ReadStreams(read) if read.group.is_none()) {
        call.run(transaction, &mut reply).await;
        return if reply.is_null() { Err(ArgumentBuffer::of(call.args)) } else { Ok(reply) };
    }
    // `$` means the last ID as of now, not as of the time when the client is served.
    let mut telling = ArgumentBuffer::default();
    telling.push([call.args.get(0), b"TELLLAST"].into_iter().chain(call.args.slice(1).iter()));
    let read = Call::decode(telling.all(), call.source).expect("XREAD accepts the option");
    read.run(transaction, &mut reply).await;
    match reply.bytes.strip_prefix(LAST_IDS).and_then(|ids| with_ids(call.args, ids)) {
        Some(args) => Err(args),
        None => Ok(reply),
    }
}

/// An `XREAD` with its IDs replaced. `None` if they do not fit, having come from another node.
fn with_ids(args: Args<'_>, ids: &[u8]) -> Option<ArgumentBuffer> {
    let ids: Vec<&[u8]> = ids.trim_ascii().split(|byte| *byte == b' ').collect();
    let mut request = ArgumentBuffer::default();
    request.push(args.iter().take(args.len().checked_sub(ids.len())?).chain(ids));
    Command::decode(request.all()).is_ok().then_some(request)
}
