//! `velodrome keys`: lists big keys and hot keys, and breaks memory down by key prefix.

use std::cmp::Reverse;
use std::io::{self, IsTerminal};

use clap::{ArgGroup, Parser};
use serde::Serialize;
use velodrome_config::human::{bytes, duration};
use velodrome_monitoring::prometheus::HotKey;
use velodrome_protocol::resp::Value;

use crate::Failure;
use crate::connection::{Connection, NodeOptions, RequestError, text_of};
use crate::table::{bar, number, percent, sanitise, table};

/// The COUNT argument of KEYTREE. Only the largest of the returned entries are shown.
const KEYTREE_COUNT: &str = "10000";

const AFTER_HELP: &str = "\
Examples:
  velodrome keys --big                 the keys that use the most memory
  velodrome keys --hot                 the keys with more than 1 % of the last minute's traffic
  velodrome keys --tree                key count and memory by prefix
  velodrome keys --tree user:          the same, for the keys that start with user:

Results cover the whole cluster. --tree scans every key incrementally while the nodes keep serving.

Exit codes: 0 on success, 1 if the node rejects the request, 2 if the arguments are invalid or the
node is unreachable.";

#[derive(Parser)]
#[command(
    about = "List big keys and hot keys, or break memory down by key prefix",
    override_usage = "velodrome keys --big|--hot|--tree [PREFIX] [OPTIONS]",
    after_help = AFTER_HELP,
    group = ArgGroup::new("what").required(true)
)]
pub(crate) struct Keys {
    /// List the keys that use the most memory
    #[arg(long, group = "what")]
    big: bool,
    /// List the most frequently accessed keys
    #[arg(long, group = "what")]
    hot: bool,
    /// Show key count and memory for each prefix one level below PREFIX
    #[arg(long, group = "what", value_name = "PREFIX", num_args = 0..=1, default_missing_value = "")]
    tree: Option<String>,
    /// Delimiter between the levels of a key name
    #[arg(long, value_name = "TEXT", default_value = ":", requires = "tree")]
    separator: String,
    /// Maximum number of rows
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeOptions,
}

pub(crate) fn run(keys: &Keys) -> Result<String, Failure> {
    let mut connection = keys.node.open()?;
    let bars = io::stdout().is_terminal();
    if let Some(prefix) = &keys.tree {
        let level = TreeLevel::query(&mut connection, prefix, &keys.separator)?;
        return if keys.json { json(&level) } else { Ok(level.table(keys.count as usize, bars)) };
    }
    if keys.hot {
        let found = hot_keys(&mut connection, keys.count)?;
        return if keys.json { json(&found) } else { Ok(hot_table(&found, bars)) };
    }
    let found = big_keys(&mut connection, keys.count)?;
    if keys.json { json(&found) } else { Ok(big_table(&found, bars)) }
}

fn json(value: &impl Serialize) -> Result<String, Failure> {
    Ok(format!("{}\n", serde_json::to_string_pretty(value)?))
}

#[derive(Debug, Serialize)]
struct BigKey {
    key: String,
    db: u64,
    bytes: u64,
}

/// Queries the most frequently accessed keys.
pub(crate) fn hot_keys(
    connection: &mut Connection,
    count: u32,
) -> Result<Vec<HotKey>, RequestError> {
    rows(connection, "HOTKEYS", count, |row| {
        let percent: f64 = text_of(row.field("percent")?)?.parse().ok()?;
        let (accesses, share) = (row.field("accesses")?.as_count()?, percent / 100.0);
        let (key, db) = (text_of(row.field("key")?)?, row.field("db")?.as_count()?);
        Some(HotKey { key, db, accesses, share })
    })
}

fn big_keys(connection: &mut Connection, count: u32) -> Result<Vec<BigKey>, RequestError> {
    rows(connection, "BIGKEYS", count, |row| {
        let (db, bytes) = (row.field("db")?.as_count()?, row.field("bytes")?.as_count()?);
        Some(BigKey { key: text_of(row.field("key")?)?, db, bytes })
    })
}

/// Runs `command`, HOTKEYS or BIGKEYS, and parses each entry of the reply with `read`.
fn rows<T>(
    connection: &mut Connection,
    command: &str,
    count: u32,
    read: impl Fn(&Value<'_>) -> Option<T>,
) -> Result<Vec<T>, RequestError> {
    connection.call_with(&[command, "COUNT", &count.to_string()], |reply| {
        let Value::Array(rows) = reply else { return None };
        rows.iter().map(&read).collect()
    })
}

fn hot_table(keys: &[HotKey], bars: bool) -> String {
    if keys.is_empty() {
        return "No key had more than 1 % of the last minute's traffic.\n".into();
    }
    let rows = keys.iter().map(|key| {
        let bar_text = if bars { bar(key.share) } else { String::new() };
        [number(key.accesses), percent(key.share), key.db.to_string(), sanitise(&key.key), bar_text]
    });
    table(["ops/min", "share", "db", "key", ""], rows, 3)
}

fn big_table(keys: &[BigKey], bars: bool) -> String {
    let Some(largest) = keys.first() else { return "There are no keys.\n".into() };
    let rows = keys.iter().map(|key| {
        let share = key.bytes as f64 / largest.bytes.max(1) as f64;
        let bar_text = if bars { bar(share) } else { String::new() };
        [bytes(key.bytes), key.db.to_string(), sanitise(&key.key), bar_text]
    });
    table(["memory", "db", "key", ""], rows, 2)
}

/// One level of the prefix tree: the reply to KEYTREE.
#[derive(Debug, Serialize)]
struct TreeLevel {
    prefix: String,
    separator: String,
    /// The child prefixes, without their trailing separator.
    folders: Vec<TreeEntry>,
    /// Keys with no further separator after the prefix.
    keys: Vec<TreeEntry>,
    /// Totals of the prefixes and keys that the node did not list individually.
    omitted: KeyTotals,
}

#[derive(Clone, Debug, Serialize)]
struct TreeEntry {
    name: String,
    #[serde(flatten)]
    sum: KeyTotals,
}

#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct KeyTotals {
    keys: u64,
    bytes: u64,
    expiring: u64,
    next_expiry_ms: Option<u64>,
}

impl KeyTotals {
    fn of(fields: &[Value<'_>]) -> Option<Self> {
        let [keys, bytes, expiring, next] = fields else { return None };
        let (keys, bytes) = (keys.as_count()?, bytes.as_count()?);
        Some(Self { keys, bytes, expiring: expiring.as_count()?, next_expiry_ms: next.as_count() })
    }

    fn add(&mut self, other: &Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.expiring += other.expiring;
        self.next_expiry_ms = self.next_expiry_ms.into_iter().chain(other.next_expiry_ms).min();
    }
}

impl TreeLevel {
    fn query(
        connection: &mut Connection,
        prefix: &str,
        separator: &str,
    ) -> Result<Self, RequestError> {
        let args = ["KEYTREE", "PREFIX", prefix, "SEPARATOR", separator, "COUNT", KEYTREE_COUNT];
        connection.call_with(&args, |reply| {
            let [prefixes, keys, more, rest] = reply.items() else { return None };
            let mut omitted = KeyTotals::of(more.items())?;
            omitted.add(&KeyTotals::of(rest.items())?);
            let (prefix, separator) = (prefix.to_owned(), separator.to_owned());
            let (folders, keys) = (parse_entries(prefixes)?, parse_entries(keys)?);
            Some(Self { prefix, separator, folders, keys, omitted })
        })
    }

    /// Formats the largest entries as a table.
    fn table(&self, count: usize, bars: bool) -> String {
        let mut all: Vec<TreeEntry> = self.keys.clone();
        all.extend(self.folders.iter().map(|child| TreeEntry {
            name: format!("{}{}", child.name, self.separator),
            sum: child.sum.clone(),
        }));
        all.sort_by_key(|entry| Reverse(entry.sum.bytes));
        let mut total = self.omitted.clone();
        all.iter().for_each(|entry| total.add(&entry.sum));
        if total.keys == 0 {
            return match self.prefix.as_str() {
                "" => "There are no keys.\n".into(),
                prefix => format!("No key begins with {}\n", sanitise(prefix)),
            };
        }
        let mut others = self.omitted.clone();
        all.iter().skip(count).for_each(|entry| others.add(&entry.sum));
        let row = |name: String, sum: &KeyTotals| {
            let share = sum.bytes as f64 / total.bytes.max(1) as f64;
            [
                bytes(sum.bytes),
                percent(share),
                number(sum.keys),
                number(sum.expiring),
                sum.next_expiry_ms.map_or("-".into(), duration),
                name,
                if bars { bar(share) } else { String::new() },
            ]
        };
        let listed = all.iter().take(count);
        let listed =
            listed.map(|it| row(sanitise(&format!("{}{}", self.prefix, it.name)), &it.sum));
        let others = (others.keys > 0).then(|| row("all others".into(), &others));
        let rows = listed.chain(others).chain([row("total".into(), &total)]);
        table(["memory", "share", "keys", "expiring", "next in", "name", ""], rows, 5)
    }
}

/// Parses a list of prefixes or keys from the reply to KEYTREE.
fn parse_entries(list: &Value<'_>) -> Option<Vec<TreeEntry>> {
    let read = |entry: &Value<'_>| {
        let [name, fields @ ..] = entry.items() else { return None };
        Some(TreeEntry { name: text_of(name)?, sum: KeyTotals::of(fields)? })
    };
    list.items().iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_entries_are_listed_and_the_rest_aggregated() {
        let named = |name: &str, keys, bytes| {
            let next_expiry_ms = (keys > 2).then_some(90_000);
            let sum = KeyTotals { keys, bytes, expiring: keys / 2, next_expiry_ms };
            TreeEntry { name: name.into(), sum }
        };
        let level = TreeLevel {
            prefix: "user:".into(),
            separator: ":".into(),
            folders: vec![named("1", 2, 1000), named("2", 4, 3000)],
            keys: vec![named("x", 1, 2000)],
            omitted: KeyTotals { keys: 3, bytes: 2000, ..KeyTotals::default() },
        };
        let expected = " memory    share  keys  expiring  next in  name
2.9 KiB   37.5 %     4         2     90 s  user:2:
  2 KiB   25.0 %     1         0        -  user:x
2.9 KiB   37.5 %     5         1        -  all others
7.8 KiB  100.0 %    10         3     90 s  total
";
        assert_eq!(level.table(2, false), expected);
    }
}
