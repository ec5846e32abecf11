//! How the answers of several shards become one reply.

use velodrome_acl::user::User;
use velodrome_commands::{combine_big, combine_hot, combine_tree};
use velodrome_metrics::{hot_keys, hot_transactions};
use velodrome_protocol::command::{
    AclCommand, ClientCommand, ClusterCommand, Command, ConfigCommand, ExportCommand,
    FunctionCommand, HotKeysCommand, LatencyCommand, MemoryCommand, PubSubCommand, ScriptCommand,
};
use velodrome_protocol::resp::{Encoded, Encoder};

use crate::pubsub;
use crate::pubsub::events::database_of_channel;
use crate::session::description::without_key_names;

/// Whether the reply to a command needs the state of the coordinator's shard, so that [`combine`]
/// cannot write it.
pub(super) fn needs_shard(command: &Command<'_>) -> bool {
    matches!(
        command,
        Command::Acl(AclCommand::Log { .. }) | Command::Cluster(ClusterCommand::Stats)
    )
}

/// Like [`combine`], without the key names of databases that a restricted `user` may not use.
pub(crate) fn combine_for(
    user: Option<&User>,
    command: &Command<'_>,
    parts: &[Encoded<'_>],
    out: &mut Encoder<'_>,
) {
    let has_error = parts.iter().any(|part| part.is_error());
    let Some(user) = user.filter(|user| !has_error && !user.sees_all_databases()) else {
        return combine(command, parts, out);
    };
    match command {
        Command::Client(ClientCommand::List(_)) => {
            let texts = parts.iter().map(|part| without_key_names(part.text()));
            out.verbatim(*b"txt", texts.collect::<String>().as_bytes());
        }
        Command::PubSub(PubSubCommand::Channels { .. }) => {
            let mut names = pubsub::distinct_names(parts);
            names.retain(|name| database_of_channel(name).is_none_or(|db| user.sees_database(db)));
            out.bulks(names.into_iter());
        }
        _ => combine(command, parts, out),
    }
}

/// Writes the reply to a command, given each shard's part of it. The first error stands for all.
pub(crate) fn combine(command: &Command<'_>, parts: &[Encoded<'_>], out: &mut Encoder<'_>) {
    if let Some(error) = parts.iter().find(|part| part.is_error()) {
        return out.encoded(error.0);
    }
    let integers = || parts.iter().map(|part| part.integer());
    let ok_if_any = |error, out: &mut Encoder<'_>| match integers().any(|number| number > 0) {
        true => out.ok(),
        false => out.error(error),
    };
    match command {
        Command::DbSize
        | Command::Publish { .. }
        | Command::Client(
            ClientCommand::Kill(_) | ClientCommand::Unblock { .. } | ClientCommand::Throttle { .. },
        )
        | Command::Latency(LatencyCommand::Reset { .. }) => out.integer(integers().sum()),
        Command::FlushDb
        | Command::FlushAll
        | Command::SwapDb { .. }
        | Command::Watch { .. }
        | Command::Client(ClientCommand::Pause { .. } | ClientCommand::Unpause)
        | Command::Config(ConfigCommand::Set { .. } | ConfigCommand::ResetStat)
        | Command::Acl(AclCommand::ResetLog)
        | Command::Memory(MemoryCommand::Purge) => out.ok(),
        Command::Keys { .. }
        | Command::Queues { .. }
        | Command::Cluster(ClusterCommand::Call { .. })
        | Command::Client(ClientCommand::CostGet) => {
            out.array(parts.iter().map(|part| part.elements().count).sum());
            parts.iter().for_each(|part| out.encoded(part.elements().rest));
        }
        Command::Memory(MemoryCommand::Map | MemoryCommand::Forecast)
        | Command::Export(ExportCommand::Changes { .. }) => {
            out.array(parts.len());
            parts.iter().for_each(|part| out.encoded(part.0));
        }
        Command::Client(ClientCommand::List(_)) => {
            let texts: Vec<_> = parts.iter().map(|part| part.bulk()).collect();
            out.verbatim(*b"txt", &texts.concat());
        }
        Command::Wait { .. } => out.integer(integers().min().unwrap_or(0)),
        Command::WaitAof { .. } => {
            out.array(2);
            for at in 0..2 {
                let counts = parts.iter().filter_map(|part| part.elements().nth(at));
                out.integer(counts.map(Encoded::integer).min().unwrap_or(0));
            }
        }
        // A shard that has keys sends one, after a lot. The lowest lot wins.
        Command::RandomKey => {
            let drawn = parts.iter().filter_map(|part| {
                let mut inside = part.elements();
                inside.next().zip(inside.next())
            });
            match drawn.min_by_key(|(lot, _)| lot.integer()) {
                Some((_, key)) => out.encoded(key.0),
                None => out.null(),
            }
        }
        Command::Client(ClientCommand::KillAddress { .. }) => ok_if_any("ERR No such client", out),
        Command::Script(ScriptCommand::Kill) | Command::Function(FunctionCommand::Kill) => {
            ok_if_any("NOTBUSY No scripts in execution right now.", out);
        }
        // For FUNCTION STATS, a shard says more if something runs there.
        Command::Function(_) => {
            let longest = parts.iter().max_by_key(|part| part.0.len());
            out.encoded(longest.expect("every shard answers").0);
        }
        Command::PubSub(PubSubCommand::NumSub { .. }) => pubsub::sum_subscribers(parts, out),
        Command::PubSub(PubSubCommand::NumPat) => {
            out.integer(pubsub::distinct_names(parts).len() as i64);
        }
        Command::PubSub(_) => {
            let names = pubsub::distinct_names(parts);
            out.array(names.len());
            names.into_iter().for_each(|name| out.bulk(name));
        }
        Command::TrackHotKeys(HotKeysCommand::Get) => hot_keys::merge(parts, out),
        Command::HotKeys { count } => combine_hot(parts, *count, out),
        Command::HotTransactions => hot_transactions::merge(parts, out),
        Command::BigKeys { count } => combine_big(parts, *count, out),
        Command::KeyTree(tree) => combine_tree(parts, tree.count, out),
        // All parts are the same, as for SCRIPT LOAD.
        _ => out.encoded(parts.first().expect("its own shard answers").0),
    }
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::resp::{ArgumentBuffer, Proto};
    use velodrome_transactions::Reply;

    use super::*;

    fn combined(request: &str, parts: &[&str]) -> Vec<u8> {
        let mut args = ArgumentBuffer::default();
        args.push(request.split(' ').map(str::as_bytes));
        let command = Command::decode(args.all()).expect(request);
        let parts: Vec<_> = parts.iter().map(|part| Encoded(part.as_bytes())).collect();
        Reply::of(Proto::Resp2, |out| combine(&command, &parts, out)).bytes
    }

    fn check(request: &str, parts: &[&str], expected: &str) {
        assert_eq!(String::from_utf8(combined(request, parts)).unwrap(), expected, "{request}");
    }

    #[test]
    fn whatever_another_node_sends_is_survived() {
        let parts = [
            "",
            ":",
            "*2",
            "*2\r\n",
            "$9\r\na",
            ":5\r\n",
            "$-1\r\n",
            "*1\r\n*1\r\n:x\r\n",
            "*1\r\n$1\r\na\r\n",
            "*9000000000000000000\r\n",
        ];
        let requests = [
            "DBSIZE",
            "KEYS *",
            "CLIENT LIST",
            "WAIT 1 0",
            "RANDOMKEY",
            "PUBSUB CHANNELS",
            "PUBSUB NUMSUB a",
            "HOTKEYS",
            "BIGKEYS",
            "KEYTREE",
        ];
        for request in requests {
            for part in parts {
                combined(request, &[part, parts[8], part]);
            }
        }
    }

    #[test]
    fn parts_become_one_reply() {
        check("DBSIZE", &[":2\r\n", ":40\r\n"], ":42\r\n");
        check("FLUSHALL", &["+OK\r\n", "+OK\r\n"], "+OK\r\n");
        check("KEYS *", &["*1\r\n$1\r\na\r\n", "*0\r\n"], "*1\r\n$1\r\na\r\n");
        check("CLIENT LIST", &["$2\r\na\n\r\n", "$2\r\nb\n\r\n"], "$4\r\na\nb\n\r\n");
        let lots = ["*2\r\n:7\r\n$1\r\na\r\n", "$-1\r\n", "*2\r\n:3\r\n$1\r\nb\r\n"];
        check("RANDOMKEY", &lots, "$1\r\nb\r\n");
        check("RANDOMKEY", &lots[..2], "$1\r\na\r\n");
        check("RANDOMKEY", &["$-1\r\n", "_\r\n"], "$-1\r\n");
    }

    #[test]
    fn the_first_error_is_the_reply() {
        check("DBSIZE", &[":2\r\n", "-OOM no\r\n"], "-OOM no\r\n");
    }
}
