//! Commands as a primary writes them to its replication stream and its append-only file.

use velodrome_protocol::command::{Command, NewId, StreamCommand};
use velodrome_protocol::resp::Args;

/// Whether this is an idempotent XADD that added nothing. Redis propagates it unchanged, whereas one that added an
/// entry has its ID. It must not run: the target may have forgotten the message, or never have seen it.
pub(super) fn is_repeated_message(args: Args<'_>) -> bool {
    args.get(0).eq_ignore_ascii_case(b"XADD")
        && matches!(
            Command::decode(args),
            Ok(Command::Stream {
                command: StreamCommand::Add { message: Some(_), id: NewId::Auto, .. },
                ..
            })
        )
}
