//! The commands that older releases have, for rolling upgrades.
//!
//! A node without [`Features::ANY_COMMAND`] treats an unknown command as corruption and closes the
//! link, which fails the requests of all other clients on it. Such a node is therefore sent only
//! the commands in `old_commands.txt`, which never grows. Its first paragraph lists the commands of
//! the first release, its second those added with collections.

use std::sync::LazyLock;

use hashbrown::HashMap;
use velodrome_control::features::Features;
use velodrome_protocol::command::{
    Aggregate, BitOp, Command, FieldCommand, GeoCommand, GeoShape, HashCommand, HashRead,
    References, SortedSetCommand, Spec, StreamCommand,
};
use velodrome_protocol::resp::Args;

/// By full command name: the features of the first release that has the command.
static SINCE: LazyLock<HashMap<&str, Features>> = LazyLock::new(|| {
    let paragraphs = include_str!("old_commands.txt").split("\n\n");
    let releases = paragraphs.zip([Features::default(), Features::COLLECTIONS]);
    releases
        .flat_map(|(names, features)| names.split_whitespace().map(move |name| (name, features)))
        .collect()
});

/// The error for a request that must not be sent to a node with these features; `None` if it may be sent.
pub(crate) fn rejection(features: Features, args: Args<'_>) -> Option<String> {
    if features.contains(Features::ANY_COMMAND) {
        return None;
    }
    let spec = Spec::of(args).ok()?;
    let name = spec.full_name;
    // In a transaction, an unknown option also closes the link.
    let since = match spec.decode(args) {
        Ok(command) if has_newer_option(&command, args) => None,
        Ok(Command::Hash { command: HashCommand::Read(HashRead::Scan(scan)), .. })
            if scan.is_names_only =>
        {
            Some(&Features::COLLECTIONS)
        }
        _ => SINCE.get(name),
    };
    since.is_none_or(|since| !features.contains(*since)).then(|| {
        format!(
            "ERR '{name}' needs a node that runs an older release without it; nothing was run: \
             finish the rolling upgrade first"
        )
    })
}

/// Whether a request has an option that neither of those releases knows.
fn has_newer_option(command: &Command<'_>, args: Args<'_>) -> bool {
    let is_policy = |arg: &[u8]| References::parse(arg).is_some();
    match *command {
        Command::Stream { command: StreamCommand::Add { message, fields, .. }, .. } => {
            message.is_some() || args.range(2..args.len() - fields.len()).iter().any(is_policy)
        }
        Command::Stream { command: StreamCommand::Trim(_), .. } => {
            args.slice(2).iter().any(is_policy)
        }
        Command::ReadStreams(read) => {
            read.claim_idle_ms.is_some() || read.ids().iter().any(|id| id == b"+")
        }
        Command::BitOp { op, .. } => {
            !matches!(op, BitOp::And | BitOp::Or | BitOp::Xor | BitOp::Not)
        }
        Command::Merge(merge) => merge.aggregate == Aggregate::Count,
        Command::SortedSet { command: SortedSetCommand::Scan(scan), .. } => scan.is_names_only,
        Command::Hash {
            command: HashCommand::Fields(FieldCommand::SetEx { key_exists, .. }),
            ..
        } => key_exists.is_some(),
        Command::Geo { command: GeoCommand::Search(search), .. }
        | Command::GeoSearchStore { search, .. } => {
            matches!(search.shape, GeoShape::Polygon(_))
        }
        Command::TrackHotKeys(_) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use velodrome_protocol::resp::ArgumentBuffer;

    fn is_sent(features: Features, request: &str) -> bool {
        let mut buffer = ArgumentBuffer::default();
        buffer.push(request.split(' ').map(str::as_bytes));
        rejection(features, buffer.all()).is_none()
    }

    #[test]
    fn node_is_sent_only_commands_of_its_release() {
        let releases = [Features::default(), Features::COLLECTIONS, Features::SUPPORTED];
        let sent_to = |request| releases.map(|features| is_sent(features, request));
        for request in ["SET k v", "mcget k get", "HSCAN k 0", "CLIENT LIST"] {
            assert_eq!(sent_to(request), [true; 3], "{request}");
        }
        for request in ["RPUSH k v", "XINFO STREAM k", "HSCAN k 0 novalues", "DUMP k"] {
            assert_eq!(sent_to(request), [false, true, true], "{request}");
        }
    }
}
