//! The commands that older releases have, for rolling upgrades.
//!
//! A node without [`Features::ANY_COMMAND`] treats an unknown command as corruption and closes the
//! link, which fails the requests of all other clients on it. Such a node is therefore sent only
//! the commands in `old_commands.txt`, which never grows. Its first paragraph lists the commands of
//! the first release, its second those added with collections.

use std::sync::LazyLock;

use hashbrown::HashMap;
use velodrome_control::features::Features;
use velodrome_protocol::command::Spec;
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
    let name = Spec::of(args).ok()?.full_name;
    // In a transaction, an unknown option also closes the link.
    let has_new_option =
        name == "hscan" && args.iter().skip(3).any(|arg| arg.eq_ignore_ascii_case(b"NOVALUES"));
    let since = if has_new_option { Some(&Features::COLLECTIONS) } else { SINCE.get(name) };
    since.is_none_or(|since| !features.contains(*since)).then(|| {
        format!(
            "ERR '{name}' needs a node that runs an older release without it; nothing was run: \
             finish the rolling upgrade first"
        )
    })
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
