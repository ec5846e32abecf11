//! The sub-command `velodrome keys`: which keys take most memory or are used most, and what is below a
//! prefix.
//!
//! Exit codes: 0 if done, 1 if the node refuses, 2 for invalid arguments and if no node answers.

use std::cmp::Reverse;
use std::io::{self, IsTerminal};
use std::process::ExitCode;

use clap::{ArgGroup, Parser};
use serde::Serialize;
use velodrome_monitoring::prometheus::HotKey;
use velodrome_protocol::resp::Value;

use crate::connection::{Connection, Failure, Node, text_of};
use crate::table::{bar, bytes, duration, number, shown, table};
use crate::{Stop, finish};

/// Names that a node is asked for; the largest of them are shown.
const NAMES_ASKED: &str = "10000";

const AFTER_HELP: &str = "\
Examples:
  velodrome keys --big                 the keys that take most memory
  velodrome keys --hot                 the keys with more than 1 % of the last minute's traffic
  velodrome keys --tree                how many keys there are, and their memory, by prefix
  velodrome keys --tree user:          the same below user:

A cluster is asked as a whole. --tree looks at every key; the nodes do that beside their other work.

Exit code: 0, or 1 when the node refuses, or 2 when the arguments are not understood or no node
answers.";

#[derive(Parser)]
#[command(
    about = "Shows which keys take most memory or are used most, and sums them up by prefix",
    override_usage = "velodrome keys --big|--hot|--tree [PREFIX] [OPTIONS]",
    after_help = AFTER_HELP,
    group = ArgGroup::new("what").required(true)
)]
pub(crate) struct Keys {
    /// The keys that take most memory
    #[arg(long, group = "what")]
    big: bool,
    /// The keys that are used most
    #[arg(long, group = "what")]
    hot: bool,
    /// The folders and keys below a prefix
    #[arg(long, group = "what", value_name = "PREFIX", num_args = 0..=1, default_missing_value = "")]
    tree: Option<String>,
    /// What ends the name of a folder
    #[arg(long, value_name = "TEXT", default_value = ":", requires = "tree")]
    separator: String,
    /// Most rows
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: Node,
}

/// Runs the sub-command.
pub(crate) fn run(keys: &Keys) -> ExitCode {
    finish("keys", carry_out(keys))
}

fn carry_out(keys: &Keys) -> Result<String, Stop> {
    let mut connection = keys.node.open()?;
    let bars = io::stdout().is_terminal();
    if let Some(prefix) = &keys.tree {
        let level = Level::ask(&mut connection, prefix, &keys.separator)?;
        return if keys.json { json(&level) } else { Ok(level.table(keys.count as usize, bars)) };
    }
    if keys.hot {
        let found = hot_keys(&mut connection, keys.count)?;
        return if keys.json { json(&found) } else { Ok(hot_table(&found, bars)) };
    }
    let found = big_keys(&mut connection, keys.count)?;
    if keys.json { json(&found) } else { Ok(big_table(&found, bars)) }
}

fn json(value: &impl Serialize) -> Result<String, Stop> {
    Ok(format!("{}\n", serde_json::to_string_pretty(value)?))
}

#[derive(Debug, Serialize)]
struct BigKey {
    key: String,
    db: u64,
    bytes: u64,
}

/// Asks for the keys that are used most.
pub(crate) fn hot_keys(connection: &mut Connection, count: u32) -> Result<Vec<HotKey>, Failure> {
    rows(connection, "HOTKEYS", count, |row| {
        let percent: f64 = name_of(row.field("percent")?)?.parse().ok()?;
        let (accesses, share) = (row.field("accesses")?.as_count()?, percent / 100.0);
        let (key, db) = (name_of(row.field("key")?)?, row.field("db")?.as_count()?);
        Some(HotKey { key, db, accesses, share })
    })
}

fn big_keys(connection: &mut Connection, count: u32) -> Result<Vec<BigKey>, Failure> {
    rows(connection, "BIGKEYS", count, |row| {
        let (db, bytes) = (row.field("db")?.as_count()?, row.field("bytes")?.as_count()?);
        Some(BigKey { key: name_of(row.field("key")?)?, db, bytes })
    })
}

fn name_of(value: &Value<'_>) -> Option<String> {
    value.as_bytes().map(text_of)
}

fn rows<T>(
    connection: &mut Connection,
    command: &str,
    count: u32,
    read: impl Fn(&Value<'_>) -> Option<T>,
) -> Result<Vec<T>, Failure> {
    connection.read(&[command, "COUNT", &count.to_string()], |reply| {
        let Value::Array(rows) = reply else { return None };
        rows.iter().map(&read).collect()
    })
}

fn hot_table(keys: &[HotKey], bars: bool) -> String {
    if keys.is_empty() {
        return "No key had more than 1 % of the last minute's traffic.\n".into();
    }
    let mut rows = vec![["uses/min", "share", "db", "key", ""].map(str::to_owned)];
    rows.extend(keys.iter().map(|key| {
        let share = format!("{:.1} %", key.share * 100.0);
        let drawn = if bars { bar(key.share) } else { String::new() };
        [number(key.accesses), share, key.db.to_string(), shown(&key.key), drawn]
    }));
    table(&rows, 3)
}

fn big_table(keys: &[BigKey], bars: bool) -> String {
    let Some(largest) = keys.first() else { return "There are no keys.\n".into() };
    let mut rows = vec![["memory", "db", "key", ""].map(str::to_owned)];
    rows.extend(keys.iter().map(|key| {
        let share = key.bytes as f64 / largest.bytes.max(1) as f64;
        let drawn = if bars { bar(share) } else { String::new() };
        [bytes(key.bytes), key.db.to_string(), shown(&key.key), drawn]
    }));
    table(&rows, 2)
}

/// The answer to KEYTREE.
#[derive(Debug, Serialize)]
struct Level {
    prefix: String,
    separator: String,
    folders: Vec<Named>,
    /// Keys outside of folders.
    keys: Vec<Named>,
    /// Folders and keys that the node has not told one by one.
    omitted: Sum,
}

#[derive(Clone, Debug, Serialize)]
struct Named {
    name: String,
    #[serde(flatten)]
    sum: Sum,
}

#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Sum {
    keys: u64,
    bytes: u64,
    expiring: u64,
    next_expiry_ms: Option<u64>,
}

impl Sum {
    fn of(figures: &[Value<'_>]) -> Option<Self> {
        let [keys, bytes, expiring, next] = figures else { return None };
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

impl Level {
    fn ask(connection: &mut Connection, prefix: &str, separator: &str) -> Result<Self, Failure> {
        let words = ["KEYTREE", "PREFIX", prefix, "SEPARATOR", separator, "COUNT", NAMES_ASKED];
        connection.read(&words, |reply| {
            let [folders, keys, more, rest] = reply.items() else { return None };
            let mut omitted = Sum::of(more.items())?;
            omitted.add(&Sum::of(rest.items())?);
            let (prefix, separator) = (prefix.to_owned(), separator.to_owned());
            Some(Self { prefix, separator, folders: named(folders)?, keys: named(keys)?, omitted })
        })
    }

    /// The largest folders and keys.
    fn table(&self, count: usize, bars: bool) -> String {
        let mut all: Vec<Named> = self.keys.clone();
        all.extend(self.folders.iter().map(|folder| Named {
            name: format!("{}{}", folder.name, self.separator),
            sum: folder.sum.clone(),
        }));
        all.sort_by_key(|named| Reverse(named.sum.bytes));
        let mut total = self.omitted.clone();
        all.iter().for_each(|named| total.add(&named.sum));
        if total.keys == 0 {
            return match self.prefix.as_str() {
                "" => "There are no keys.\n".into(),
                prefix => format!("No key begins with {}\n", shown(prefix)),
            };
        }
        let mut others = self.omitted.clone();
        all.iter().skip(count).for_each(|named| others.add(&named.sum));
        let mut rows =
            vec![["memory", "share", "keys", "expiring", "next in", "name", ""].map(str::to_owned)];
        let row = |name: String, sum: &Sum| {
            let share = sum.bytes as f64 / total.bytes.max(1) as f64;
            [
                bytes(sum.bytes),
                format!("{:.1} %", share * 100.0),
                number(sum.keys),
                number(sum.expiring),
                sum.next_expiry_ms.map_or("-".into(), duration),
                name,
                if bars { bar(share) } else { String::new() },
            ]
        };
        for Named { name, sum } in all.iter().take(count) {
            rows.push(row(shown(&format!("{}{name}", self.prefix)), sum));
        }
        if others.keys > 0 {
            rows.push(row("all others".into(), &others));
        }
        rows.push(row("total".into(), &total));
        table(&rows, 5)
    }
}

fn named(list: &Value<'_>) -> Option<Vec<Named>> {
    let read = |entry: &Value<'_>| {
        let [name, figures @ ..] = entry.items() else { return None };
        Some(Named { name: name_of(name)?, sum: Sum::of(figures)? })
    };
    list.items().iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_are_shown_and_the_others_summed_up() {
        let named = |name: &str, keys, bytes| {
            let next_expiry_ms = (keys > 2).then_some(90_000);
            let sum = Sum { keys, bytes, expiring: keys / 2, next_expiry_ms };
            Named { name: name.into(), sum }
        };
        let level = Level {
            prefix: "user:".into(),
            separator: ":".into(),
            folders: vec![named("1", 2, 1000), named("2", 4, 3000)],
            keys: vec![named("x", 1, 2000)],
            omitted: Sum { keys: 3, bytes: 2000, ..Sum::default() },
        };
        let expected = " memory    share  keys  expiring  next in  name
2.9 KiB   37.5 %     4         2     90 s  user:2:
2.0 KiB   25.0 %     1         0        -  user:x
2.9 KiB   37.5 %     5         1        -  all others
7.8 KiB  100.0 %    10         3     90 s  total
";
        assert_eq!(level.table(2, false), expected);
    }
}
