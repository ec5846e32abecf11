//! How the answers of several shards become one reply.

use velodrome_data::{combine_big, combine_hot, combine_tree};
use velodrome_metrics::{hot_keys, latency_report, merge};
use velodrome_protocol::command::{
    AclCommand, ClientCommand, ClusterCommand, Command, ConfigCommand, FunctionCommand,
    HotKeysCommand, LatencyCommand, MemcachedCommand, MemoryCommand, PubSubCommand, ScriptCommand,
    SlowlogCommand,
};
use velodrome_protocol::resp::{Elements, Encoded, Encoder, Proto, Reply};

use crate::pubsub;

/// How the parts of one command become its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Combine {
    /// The answer of any part; all are the same: SCRIPT LOAD.
    Any,
    /// The longest answer: FUNCTION STATS, where a shard says more if something runs there.
    Longest,
    /// An array of the parts' answers: MEMORY MAP.
    Array,
    /// The sum of integers: DBSIZE.
    Sum,
    /// OK unless a part failed: FLUSHALL.
    Ok,
    /// The parts' arrays joined into one: KEYS.
    Concat,
    /// The elements with the highest leading numbers: SLOWLOG GET.
    Newest(usize),
    /// The same with what stands behind those numbers: ACL LOG.
    Denials(usize),
    /// All elements ordered by their leading numbers: LATENCY HISTORY.
    Earliest,
    /// The latest spike of each kind: LATENCY LATEST.
    Latest,
    /// A chart of the spikes of this event: LATENCY GRAPH.
    Graph(String),
    /// Advice on the latest spikes: LATENCY DOCTOR.
    Diagnosis,
    /// The parts' texts joined into one: CLIENT LIST.
    Text,
    /// The lowest number: WAIT.
    Least,
    /// The lowest number at each of two positions: WAITAOF.
    LeastOfEach,
    /// The rankings of a tracking session: HOTKEYS GET.
    TrackedKeys,
    /// The key with the lowest lot, or null if no shard has a key: RANDOMKEY.
    Drawn,
    /// The elements of all parts, each once: PUBSUB CHANNELS.
    Names,
    /// The number of these elements: PUBSUB NUMPAT.
    NamesCounted,
    /// The sums of each channel's subscribers: PUBSUB NUMSUB.
    Subscribers,
    /// The hottest keys of all shards, up to this number: HOTKEYS.
    HotKeys(u64),
    /// The largest items of all shards, up to this number: BIGKEYS.
    BigKeys(u64),
    /// One level of the tree of keys, with up to this number of folders and keys: KEYTREE.
    KeyTree(u64),
    /// The figures of each node, written by the shard, which knows the nodes: CLUSTER STATS.
    ClusterStats,
    /// INFO with these sections, written once every shard has published its figures. The parts
    /// contain the shards' subscriptions and errors.
    Info(Vec<Vec<u8>>),
    /// LATENCY HISTOGRAM of these commands, written once every shard has published its figures.
    Histograms(Vec<Vec<u8>>),
    /// MEMORY about the node, written once every shard has published its figures.
    Memory(MemoryCommand<'static>),
    /// `stats` of this group, written once every shard has published its figures. The parts contain what
    /// the shards have counted for memcached's clients.
    MemcachedStats(Vec<u8>),
    /// OK if any part is not 0, otherwise this error: CLIENT KILL of one address.
    OkOr(&'static str),
}

impl Combine {
    /// How the shards' partial replies to a command are combined into the client's reply.
    pub(crate) fn of(command: &Command<'_>) -> Self {
        match command {
            Command::DbSize
            | Command::Client(
                ClientCommand::Kill(_)
                | ClientCommand::Unblock { .. }
                | ClientCommand::Throttle { .. },
            )
            | Command::Slowlog(_, SlowlogCommand::Len)
            | Command::Latency(LatencyCommand::Reset { .. }) => Self::Sum,
            Command::Wait { .. } => Self::Least,
            Command::WaitAof { .. } => Self::LeastOfEach,
            Command::TrackHotKeys(HotKeysCommand::Get) => Self::TrackedKeys,
            Command::Script(ScriptCommand::Kill) | Command::Function(FunctionCommand::Kill) => {
                Self::OkOr("NOTBUSY No scripts in execution right now.")
            }
            Command::Script(_) => Self::Any,
            Command::Function(_) => Self::Longest,
            Command::Keys { .. }
            | Command::Queues { .. }
            | Command::Cluster(ClusterCommand::Call { .. })
            | Command::Client(ClientCommand::CostGet) => Self::Concat,
            Command::Slowlog(_, SlowlogCommand::Get { count }) => {
                Self::Newest(count.map_or(usize::MAX, |count| count as usize))
            }
            Command::Acl(AclCommand::Log { count }) => Self::Denials(*count as usize),
            Command::Latency(LatencyCommand::Latest) => Self::Latest,
            Command::Latency(LatencyCommand::History { .. }) => Self::Earliest,
            Command::Latency(LatencyCommand::Graph { event }) => {
                Self::Graph(String::from_utf8_lossy(event).into_owned())
            }
            Command::Latency(LatencyCommand::Doctor) => Self::Diagnosis,
            Command::Latency(LatencyCommand::Histogram { commands }) => {
                Self::Histograms(commands.iter().map(<[u8]>::to_vec).collect())
            }
            Command::FlushDb { .. }
            | Command::FlushAll { .. }
            | Command::SwapDb { .. }
            | Command::Client(ClientCommand::Pause { .. } | ClientCommand::Unpause)
            | Command::Config(ConfigCommand::Set { .. } | ConfigCommand::ResetStat)
            | Command::Slowlog(_, SlowlogCommand::Reset)
            | Command::Acl(AclCommand::ResetLog)
            | Command::Memory(MemoryCommand::Purge) => Self::Ok,
            Command::Memcached(MemcachedCommand::Stats { group }) => {
                Self::MemcachedStats(group.to_vec())
            }
            Command::Memcached(_) => Self::Ok,
            Command::HotKeys { count } => Self::HotKeys(*count),
            Command::BigKeys { count } => Self::BigKeys(*count),
            Command::KeyTree(tree) => Self::KeyTree(tree.count),
            Command::RandomKey => Self::Drawn,
            Command::PubSub(PubSubCommand::NumSub { .. }) => Self::Subscribers,
            Command::PubSub(PubSubCommand::NumPat) => Self::NamesCounted,
            Command::PubSub(_) => Self::Names,
            Command::Client(ClientCommand::List(_)) => Self::Text,
            Command::Client(ClientCommand::KillAddress { .. }) => Self::OkOr("ERR No such client"),
            Command::Cluster(ClusterCommand::Stats) => Self::ClusterStats,
            Command::Memory(MemoryCommand::Map | MemoryCommand::Forecast) => Self::Array,
            Command::Memory(MemoryCommand::Stats) => Self::Memory(MemoryCommand::Stats),
            Command::Memory(MemoryCommand::Doctor) => Self::Memory(MemoryCommand::Doctor),
            Command::Memory(MemoryCommand::MallocStats) => Self::Memory(MemoryCommand::MallocStats),
            Command::Info { sections } => Self::Info(sections.iter().map(<[u8]>::to_vec).collect()),
            _ => Self::Any,
        }
    }

    /// Whether the reply needs the state of the coordinator's shard, so that [`combine`] cannot
    /// write it.
    pub(crate) fn needs_shard(&self) -> bool {
        matches!(
            self,
            Self::Info(_)
                | Self::Histograms(_)
                | Self::Memory(_)
                | Self::ClusterStats
                | Self::MemcachedStats(_)
        )
    }
}

/// Combines answers.
///
/// # Panics
/// If [`Combine::needs_shard`].
pub(crate) fn combine(parts: &[Encoded<'_>], how: &Combine, proto: Proto, out: &mut Vec<u8>) {
    if let Some(error) = parts.iter().find(|part| part.is_error()) {
        return out.extend_from_slice(error.0);
    }
    let integers = || parts.iter().map(|part| part.integer());
    let mut out = Encoder::new(out, proto);
    match how {
        Combine::Sum => out.integer(integers().sum()),
        Combine::Any => out.encoded(parts.first().expect("its own shard answers").0),
        Combine::Longest => {
            let longest = parts.iter().max_by_key(|part| part.0.len());
            out.encoded(longest.expect("every shard answers").0);
        }
        Combine::Least => out.integer(integers().min().unwrap_or(0)),
        Combine::LeastOfEach => {
            out.array(2);
            for at in 0..2 {
                out.integer(
                    parts
                        .iter()
                        .filter_map(|part| part.elements().nth(at))
                        .map(Encoded::integer)
                        .min()
                        .unwrap_or(0),
                );
            }
        }
        Combine::TrackedKeys => hot_keys::merge(parts, &mut out),
        Combine::Ok => out.ok(),
        Combine::Concat => join(parts.iter().map(|part| part.elements()), &mut out),
        Combine::Newest(count_max) => merge::newest(parts, *count_max, &mut out),
        Combine::Denials(count_max) => merge::newest_unwrapped(parts, *count_max, &mut out),
        Combine::Earliest => merge::earliest(parts, &mut out),
        Combine::Latest => merge::latest(parts, &mut out),
        Combine::Graph(event) => {
            let history = encoded(Proto::Resp2, |out| merge::earliest(parts, out));
            latency_report::graph(event, Encoded(&history), &mut out);
        }
        Combine::Diagnosis => {
            let latest = encoded(Proto::Resp2, |out| merge::latest(parts, out));
            latency_report::doctor(Encoded(&latest), &mut out);
        }
        Combine::Text => {
            let text = parts.iter().map(|part| part.bulk()).collect::<Vec<_>>().concat();
            out.write(Reply::Verbatim { format: *b"txt", text: &text });
        }
        Combine::Drawn => {
            let drawn = parts.iter().filter_map(|part| {
                let mut inside = part.elements();
                inside.next().zip(inside.next())
            });
            match drawn.min_by_key(|(lot, _)| lot.integer()) {
                Some((_, key)) => out.encoded(key.0),
                None => out.null(),
            }
        }
        Combine::OkOr(error) => match integers().any(|number| number > 0) {
            true => out.ok(),
            false => out.error(error),
        },
        Combine::Names => {
            let names = pubsub::distinct_names(parts);
            out.array(names.len());
            names.into_iter().for_each(|name| out.bulk(name));
        }
        Combine::NamesCounted => out.integer(pubsub::distinct_names(parts).len() as i64),
        Combine::Subscribers => pubsub::sum_subscribers(parts, &mut out),
        Combine::HotKeys(count) => combine_hot(parts, *count, &mut out),
        Combine::BigKeys(count) => combine_big(parts, *count, &mut out),
        Combine::KeyTree(count) => combine_tree(parts, *count, &mut out),
        Combine::Array => {
            out.array(parts.len());
            parts.iter().for_each(|part| out.encoded(part.0));
        }
        Combine::Info(_)
        | Combine::Histograms(_)
        | Combine::Memory(_)
        | Combine::ClusterStats
        | Combine::MemcachedStats(_) => {
            unreachable!("the shard composes these itself")
        }
    }
}

/// Writes one array with all elements.
fn join<'a>(arrays: impl Iterator<Item = Elements<'a>> + Clone, out: &mut Encoder<'_>) {
    out.array(arrays.clone().map(|array| array.count).sum());
    arrays.for_each(|array| out.encoded(array.rest));
}

/// A reply by itself.
pub(crate) fn encoded(proto: Proto, write: impl FnOnce(&mut Encoder<'_>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut Encoder::new(&mut bytes, proto));
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(how: Combine, parts: &[&str], expected: &str) {
        let parts: Vec<_> = parts.iter().map(|part| Encoded(part.as_bytes())).collect();
        let mut out = Vec::new();
        combine(&parts, &how, Proto::Resp2, &mut out);
        assert_eq!(String::from_utf8(out).unwrap(), expected, "{how:?}");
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
        let hows = [
            Combine::Sum,
            Combine::Concat,
            Combine::Newest(9),
            Combine::Denials(9),
            Combine::Earliest,
            Combine::Latest,
            Combine::Text,
            Combine::Least,
            Combine::Drawn,
            Combine::Names,
            Combine::Subscribers,
            Combine::HotKeys(9),
            Combine::BigKeys(9),
            Combine::KeyTree(9),
        ];
        for how in &hows {
            for part in parts.map(|part| Encoded(part.as_bytes())) {
                combine(
                    &[part, Encoded(parts[8].as_bytes()), part],
                    how,
                    Proto::Resp2,
                    &mut Vec::new(),
                );
            }
        }
    }

    #[test]
    fn parts_become_one_reply() {
        check(Combine::Sum, &[":2\r\n", ":40\r\n"], ":42\r\n");
        check(Combine::Ok, &["+OK\r\n", "+OK\r\n"], "+OK\r\n");
        check(Combine::Concat, &["*1\r\n$1\r\na\r\n", "*0\r\n"], "*1\r\n$1\r\na\r\n");
        check(Combine::Text, &["$2\r\na\n\r\n", "$2\r\nb\n\r\n"], "$4\r\na\nb\n\r\n");
        let lots = ["*2\r\n:7\r\n$1\r\na\r\n", "$-1\r\n", "*2\r\n:3\r\n$1\r\nb\r\n"];
        check(Combine::Drawn, &lots, "$1\r\nb\r\n");
        check(Combine::Drawn, &lots[..2], "$1\r\na\r\n");
        check(Combine::Drawn, &["$-1\r\n", "_\r\n"], "$-1\r\n");
    }

    #[test]
    fn the_first_error_is_the_reply() {
        check(Combine::Sum, &[":2\r\n", "-OOM no\r\n"], "-OOM no\r\n");
    }
}
