//! Which commands touch their key, for LRU and LFU, and which count a keyspace hit or miss.
//!
//! This follows Redis. A command touches its key once, whether or not it changes anything, and
//! however many steps it takes. `CLIENT NO-TOUCH` stops the touches, but not the counting.

use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{
    BitAction, Command, ExpireCondition, GeoCommand, HashCommand, SetCommand, SetCondition,
    SetReply, StreamCommand,
};

use crate::collections::{lists, sorted, streams};
use crate::get::read;
use crate::{CommandEffects, ExecContext};

/// What a command, or a part of one, records about its key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Access {
    /// What its own lookup records. A plain read finds its key with [`read`], which saves a lookup.
    Own,
    /// A touch, and a hit or a miss.
    Read,
    /// A hit or a miss.
    Inspect,
    /// A touch.
    Write,
    /// Nothing: another part of the command records the access.
    Unrecorded,
}

impl Access {
    /// The access of a command with one key.
    #[inline]
    pub(crate) fn of(command: &Command<'_>, ctx: &ExecContext) -> Self {
        let write_if = |writes| if writes { Self::Write } else { Self::Own };
        match command {
            Command::Expire { condition: ExpireCondition::Always, .. } => write_if(ctx.no_touch),
            Command::DelEx { condition: SetCondition::Always, .. } => Self::Own,
            Command::Set(set) if set.reply == SetReply::OldValue => Self::Read,
            Command::GetEx { .. } | Command::GetDel { .. } | Command::DelEx { .. } => Self::Read,
            Command::Ttl { .. } | Command::Type { .. } | Command::Object(_) => Self::Inspect,
            Command::Set(_)
            | Command::IncrBy { .. }
            | Command::IncrByFloat { .. }
            | Command::IncrEx { .. }
            | Command::Append { .. }
            | Command::SetRange { .. }
            | Command::SetBit { .. }
            | Command::PfAdd { .. }
            | Command::Expire { .. }
            | Command::Persist { .. }
            | Command::Restore { .. }
            | Command::Move { .. } => Self::Write,
            Command::BitField { fields, .. } => {
                write_if(fields.iter().any(|field| field.action != BitAction::Get))
            }
            Command::Hash { command, .. } => write_if(!matches!(command, HashCommand::Read(_))),
            Command::List { command, .. } => write_if(!lists::is_read_only(command)),
            Command::SetMembers { command, .. } => write_if(matches!(
                command,
                SetCommand::Add { .. } | SetCommand::Remove { .. } | SetCommand::Pop { .. }
            )),
            Command::SortedSet { command, .. } => write_if(sorted::is_write(command)),
            Command::Packed { command, .. } => write_if(command.writes),
            Command::Geo { command, .. } => write_if(matches!(command, GeoCommand::Add { .. })),
            Command::Stream { command, .. } => match command {
                StreamCommand::Ack { .. }
                | StreamCommand::Claim { .. }
                | StreamCommand::AutoClaim { .. }
                | StreamCommand::DeleteEach { group: Some(_), .. } => Self::Read,
                _ => write_if(!streams::is_read_only(command)),
            },
            _ => Self::Own,
        }
    }

    /// Records the access, and runs the command.
    #[inline]
    pub(crate) fn run<E: CommandEffects, R>(
        self,
        engine: &mut Engine<E>,
        key: &Key<'_>,
        ctx: &ExecContext,
        command: impl FnOnce(&mut Engine<E>) -> R,
    ) -> R {
        match self {
            Self::Own => return command(engine),
            Self::Read => _ = read(engine, key, ctx),
            Self::Inspect => _ = engine.count_lookup(key, ctx.now_ms),
            Self::Write if !ctx.no_touch => engine.touch_for_write(key),
            Self::Write | Self::Unrecorded => {}
        }
        engine.unrecorded(command)
    }
}

/// TOUCH of one key, also under `CLIENT NO-TOUCH`. Returns whether the key exists.
pub(crate) fn touch(engine: &mut Engine<impl CommandEffects>, key: &Key<'_>, now_ms: u64) -> bool {
    // Not joined by `&&`: Rust 1.95 then drops the counting in the `dist` profile.
    engine.count_lookup(key, now_ms);
    engine.touch(key, now_ms)
}

#[cfg(test)]
mod tests {
    use velodrome_engine::Policy;

    use crate::test_client::TestClient;

    #[test]
    fn no_touch_stops_touches_but_not_hits() {
        for (request, hits, frequency) in [
            ("GET k", 1, ":5"),
            ("SET k 2", 0, ":5"),
            ("SET k 2 GET", 1, ":5"),
            ("MSET k 2 other 3", 0, ":5"),
            ("INCR k", 0, ":5"),
            ("EXPIRE k 100", 0, ":5"),
            ("COPY k other", 1, ":5"),
            ("TOUCH k", 1, ":6"),
        ] {
            let mut client = TestClient::new();
            client.engine.set_policy(Policy::Lfu);
            client.send("SET k 1");
            client.ctx.no_touch = true;
            client.send(request);
            assert_eq!(client.engine.stats().hits, hits, "{request}");
            assert_eq!(client.send("OBJECT FREQ k"), frequency, "{request}");
        }
    }
}
