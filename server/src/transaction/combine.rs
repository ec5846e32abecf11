//! How the answers of several shards become one reply.
//!
//! A plan is a list of steps for one command or one EXEC. A step is either a reply that is already
//! known, or a group of parts that are combined once all have answered.

use velodrome_data::{answer_lcs, combine_big, combine_hot, combine_tree};
use velodrome_metrics::merge;
use velodrome_protocol::command::{Lcs, MemoryCommand};
use velodrome_protocol::resp::{Elements, Encoded, Encoder, Proto, Reply};

use crate::mail::argument_buffer::ArgumentBuffer;
use crate::pubsub;

/// How the parts of one command become its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Combine {
    /// The answer of the only part, unchanged.
    Same,
    /// The answer of any part; all are the same: SCRIPT LOAD.
    Any,
    /// The longest answer: FUNCTION STATS, where a shard says more if something runs there.
    Longest,
    /// An array of the parts' answers: MEMORY MAP.
    Array,
    /// An array of the parts' values, in this order of the parts: MGET.
    Values(Vec<u32>),
    /// The sum of integers: DEL, EXISTS, DBSIZE.
    Sum,
    /// OK unless a part failed: MSET, FLUSHALL.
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
    /// The parts' texts joined into one: CLIENT LIST.
    Text,
    /// The lowest number: WAIT.
    Least,
    /// The key with the lowest lot, or null if no shard has a key: RANDOMKEY.
    Drawn,
    /// This number unless a part failed: MSETNX, COPY, BITOP.
    Number(i64),
    /// The common subsequence of two parts, which are the values: LCS.
    Lcs(Lcs),
    /// The elements of all parts, each once: PUBSUB CHANNELS.
    Names,
    /// What streams have, each an array or a map of one; if none has anything, their last ids: XREAD.
    Streams,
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
    /// contain the shards' turn times and errors.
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

#[derive(Debug)]
pub(crate) enum Step {
    /// A reply that is already known.
    Known(Vec<u8>),
    /// A command about the connection itself, which runs when the reply is assembled.
    Here { args: ArgumentBuffer },
    /// The parts `first..first + count`.
    Parts { first: u32, count: u32, combine: Combine },
}

/// Combines answers.
///
/// # Panics
/// If the caller must compose the reply itself; see the last arm.
pub(crate) fn combine(parts: &[Encoded<'_>], how: &Combine, proto: Proto, out: &mut Vec<u8>) {
    if let Some(error) = parts.iter().find(|part| part.is_error()) {
        return out.extend_from_slice(error.0);
    }
    let integers = || parts.iter().map(|part| part.integer());
    let mut out = Encoder::new(out, proto);
    match how {
        Combine::Sum => out.integer(integers().sum()),
        Combine::Any => out.encoded(parts[0].0),
        Combine::Longest => {
            let longest = parts.iter().max_by_key(|part| part.0.len());
            out.encoded(longest.expect("every shard answers").0);
        }
        Combine::Least => out.integer(integers().min().unwrap_or(0)),
        Combine::Ok => out.ok(),
        Combine::Number(number) => out.integer(*number),
        Combine::Lcs(lcs) => answer_lcs(parts[0].bulk(), parts[1].bulk(), lcs, &mut out),
        Combine::Concat => join(parts.iter().map(|part| part.elements()), &mut out),
        Combine::Newest(count_max) => merge::newest(parts, *count_max, &mut out),
        Combine::Denials(count_max) => merge::newest_unwrapped(parts, *count_max, &mut out),
        Combine::Earliest => merge::earliest(parts, &mut out),
        Combine::Latest => merge::latest(parts, &mut out),
        Combine::Text => {
            let text: Vec<u8> = parts.iter().flat_map(|part| part.bulk()).copied().collect();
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
        Combine::Streams => streams(parts, &mut out),
        Combine::NamesCounted => out.integer(pubsub::distinct_names(parts).len() as i64),
        Combine::Subscribers => pubsub::sum_subscribers(parts, &mut out),
        Combine::HotKeys(count) => combine_hot(parts, *count, &mut out),
        Combine::BigKeys(count) => combine_big(parts, *count, &mut out),
        Combine::KeyTree(count) => combine_tree(parts, *count, &mut out),
        Combine::Same
        | Combine::Array
        | Combine::Values(_)
        | Combine::Info(_)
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

fn streams(parts: &[Encoded<'_>], out: &mut Encoder<'_>) {
    let behind =
        |start: &'static [u8]| parts.iter().filter_map(move |part| part.0.strip_prefix(start));
    let found: Vec<&[u8]> = behind(b"*1\r\n").chain(behind(b"%1\r\n")).collect();
    let told: Vec<_> = behind(b"+$ ").map(|id| String::from_utf8_lossy(id.trim_ascii())).collect();
    match found.len() {
        0 if told.is_empty() => out.null_array(),
        0 => out.simple(&format!("$ {}", told.join(" "))),
        len if out.is_resp3() => out.map(len),
        len => out.array(len),
    }
    found.into_iter().for_each(|part| out.encoded(part));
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
            Combine::Streams,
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
        let streams = ["*1\r\n*2\r\n$1\r\na\r\n*0\r\n", "+$ 1-1\r\n", "*-1\r\n", "+$ 2-0\r\n"];
        check(Combine::Streams, &streams, streams[0]);
        check(Combine::Streams, &streams[1..], "+$ 1-1 2-0\r\n");
        check(Combine::Streams, &streams[2..3], "*-1\r\n");
    }

    #[test]
    fn the_first_error_is_the_reply() {
        check(Combine::Sum, &[":2\r\n", "-OOM no\r\n"], "-OOM no\r\n");
    }
}
