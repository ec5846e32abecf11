//! The advice of `doctor` on what clients send: slow commands and hot keys, and who sends them.

use percent_encoding::percent_decode_str;
use velodrome_monitoring::names::printable;
use velodrome_monitoring::prometheus::HotKey;
use velodrome_protocol::command::{Spec, find_full, flags};
use velodrome_protocol::resp::{ArgumentBuffer, Value};

use crate::connection::{Connection, client_field, strings_of, text_of};
use crate::keys::hot_keys;
use crate::table::{number, sanitise};

/// A key is hot with this share of the last minute's accesses, and this many.
const HOT_SHARE_MIN: f64 = 0.25;
const HOT_ACCESSES_MIN: u64 = 5000;

/// An entry of the slow log. It has no values, which may be secret.
pub(crate) struct SlowCall {
    pub(crate) command: &'static str,
    pub(crate) took_us: u64,
    key: Option<String>,
    client: String,
}

impl SlowCall {
    /// The slow log; empty if the user may not read it.
    pub(crate) fn query(connection: &mut Connection) -> Vec<Self> {
        let parse = |log: &Value<'_>| Some(log.items().iter().filter_map(Self::parse).collect());
        connection.call_with(&["SLOWLOG", "GET", "128"], parse).unwrap_or_default()
    }

    pub(crate) fn parse(entry: &Value<'_>) -> Option<Self> {
        let [_, _, took_us, words, address, name, ..] = entry.items() else { return None };
        let mut args = ArgumentBuffer::default();
        args.push(strings_of(words).filter(|it| !it.is_empty())?.iter().map(Vec::as_slice));
        let spec = Spec::lookup(args.all())?;
        let key = Spec::lookup_valid(args.all()).and_then(|it| it.keys_in(args.all()).next());
        let key = key.map(|(key, _)| printable(key));
        let client = describe_client(&text_of(address)?, &text_of(name)?);
        Some(Self { command: spec.full_name, took_us: took_us.as_count()?, key, client })
    }

    /// A sentence on it, as the slowest of its kind.
    pub(crate) fn text(&self) -> String {
        let key = self.key.as_ref().map(|key| format!(" on the key '{key}'")).unwrap_or_default();
        let (ms, client) = (self.took_us / 1000, &self.client);
        format!("The slowest call took {ms} ms{key}, and came from {client}.")
    }
}

/// What makes a slow command faster.
pub(crate) fn cure_of_slow(command: &str) -> &'static str {
    let has = |flag| find_full(command.as_bytes()).is_some_and(|it| it.flags.contains(flag));
    match command {
        "keys" => "Use SCAN instead of KEYS.",
        "hgetall" | "hkeys" | "hvals" | "smembers" => "Read large collections with HSCAN or SSCAN.",
        _ if command == "exec" || has(flags::RUNS_SCRIPT) => {
            "Split long scripts and transactions into shorter ones."
        }
        _ if has(flags::WRITE) => "Write fewer or smaller elements in each call.",
        _ => "Read fewer elements in each call, or split large keys.",
    }
}

/// The problem and its fix, if one key gets much of the traffic. A user who may not list hot keys gets no advice.
pub(crate) fn hot_key(connection: &mut Connection) -> Option<(String, &'static str)> {
    let is_hot = |it: &HotKey| it.share >= HOT_SHARE_MIN && it.accesses >= HOT_ACCESSES_MIN;
    let hot = hot_keys(connection, 1).ok()?.into_iter().find(is_hot)?;
    let clients = connection.call(&["CLIENT", "LIST"]).unwrap_or_default();
    let client = busiest_client(&clients, &hot).map(|it| format!(" Its busiest client is {it}."));
    let problem = format!(
        "The key '{}' in database {} is hot: {} accesses in the last minute, {:.0} % of all.{}",
        sanitise(&hot.key),
        hot.db,
        number(hot.accesses),
        hot.share * 100.0,
        client.unwrap_or_default(),
    );
    Some((
        problem,
        "If its shard is saturated, split the key, cache it in the client, or use CLIENT THROTTLE.",
    ))
}

/// The client in a CLIENT LIST that uses a key most.
fn busiest_client(clients: &str, hot: &HotKey) -> Option<String> {
    let uses = |line: &str| {
        let count = |name| client_field(line, name).parse::<u64>().ok();
        let mut keys =
            client_field(line, "top-keys").split(',').filter_map(|it| it.rsplit_once(':'));
        let (_, percent) =
            keys.find(|it| percent_decode_str(it.0).decode_utf8_lossy() == hot.key)?;
        let percent = percent.parse::<u64>().ok().filter(|_| count("db") == Some(hot.db))?;
        // The total decides among clients that have paused.
        Some((percent * count("cmds-per-s")?, percent * count("tot-cmds")?))
    };
    let (_, line) = clients.lines().filter_map(|line| Some((uses(line)?, line))).max()?;
    Some(describe_client(client_field(line, "addr"), client_field(line, "name")))
}

fn describe_client(address: &str, name: &str) -> String {
    sanitise(&if name.is_empty() { address.to_owned() } else { format!("{address} ({name})") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_that_uses_a_key_most_is_named() {
        let clients = "addr=a:1 name= db=0 tot-cmds=9 cmds-per-s=9000 top-keys=other:95,a%2Cb:5\n\
                       addr=b:2 name=web db=0 tot-cmds=9 cmds-per-s=800 top-keys=a%2Cb:100\n\
                       addr=c:3 name= db=1 tot-cmds=9 cmds-per-s=7000 top-keys=a%2Cb:100\n";
        let hot = HotKey { key: "a,b".into(), db: 0, accesses: 9000, share: 0.5 };
        assert_eq!(busiest_client(clients, &hot).as_deref(), Some("b:2 (web)"));
    }

    #[test]
    fn each_kind_of_slow_command_has_its_own_cure() {
        let commands = ["keys", "hgetall", "evalsha", "rpush", "lrange"];
        assert_eq!(std::collections::BTreeSet::from(commands.map(cure_of_slow)).len(), 5);
    }
}
