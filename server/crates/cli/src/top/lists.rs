//! The tabbed lists below the shard table: commands, hot keys, clients and the slow log.

use std::collections::BTreeMap;
use std::time::Instant;

use velodrome_config::human::{bytes, duration};
use velodrome_monitoring::by_command::CommandLatency;
use velodrome_monitoring::names::printable;
use velodrome_monitoring::sample::Latency;
use velodrome_process::clock::wall_ms;
use velodrome_protocol::resp::Value;

use crate::connection::{Connection, NOPERM_PREFIX, RequestError, client_field, text_of};
use crate::keys::hot_keys;
use crate::table::{number, percent, sanitise};
use crate::top::{micros, p99};

/// Maximum number of hot keys and slow log entries to request.
const ROWS_MAX: u32 = 100;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tab {
    #[default]
    Commands,
    HotKeys,
    Clients,
    SlowLog,
}

/// A column's title and width. The last column takes the remaining width.
pub(super) type Column = (&'static str, u16);

impl Tab {
    pub(super) const ALL: [Self; 4] = [Self::Commands, Self::HotKeys, Self::Clients, Self::SlowLog];

    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Commands => "Commands",
            Self::HotKeys => "Hot keys",
            Self::Clients => "Clients",
            Self::SlowLog => "Slow log",
        }
    }

    /// The last column identifies the row and is always shown. Narrow terminals drop the others from
    /// the right.
    pub(super) fn columns(self) -> &'static [Column] {
        match self {
            Self::Commands => &[
                ("calls/s", 10),
                ("p99", 9),
                ("exec p99", 9),
                ("failed", 9),
                ("calls", 14),
                ("command", 20),
            ],
            Self::HotKeys => &[("ops/min", 12), ("share", 8), ("db", 3), ("key", 15)],
            Self::Clients => &[
                ("calls/s", 10),
                ("bytes/s", 9),
                ("user", 12),
                ("memory", 9),
                ("idle", 8),
                ("command", 18),
                ("age", 8),
                ("db", 3),
                ("name and library", 24),
                ("address", 15),
            ],
            Self::SlowLog => &[("took", 9), ("ago", 9), ("client", 21), ("command", 15)],
        }
    }
}

/// A cell's text and, if it is numeric, its sort key.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Cell {
    pub(super) text: String,
    pub(super) number: Option<f64>,
}

impl Cell {
    pub(super) fn number(number: f64, text: String) -> Self {
        Self { text, number: Some(number) }
    }

    pub(super) fn count(count: u64) -> Self {
        Self::number(count as f64, number(count))
    }

    pub(super) fn bytes(count: u64) -> Self {
        Self::number(count as f64, bytes(count))
    }

    fn text(text: &str) -> Self {
        Self { text: sanitise(text), number: None }
    }
}

/// Rows with a cell for each column of their tab.
pub(super) type List = Vec<Vec<Cell>>;

/// State from the previous poll, for computing rates.
#[derive(Default)]
pub(super) struct Lists {
    /// The call count of each command at the previous poll.
    calls: BTreeMap<String, u64>,
    polled_at: Option<Instant>,
}

impl Lists {
    /// Fetches a tab's list. A permission error is shown as its only row, so the other tabs stay
    /// usable.
    pub(super) fn fetch(
        &mut self,
        connection: &mut Connection,
        tab: Tab,
    ) -> Result<List, RequestError> {
        match self.read(connection, tab) {
            Err(RequestError::Rejected(reason)) if reason.starts_with(NOPERM_PREFIX) => {
                let mut row = vec![Cell::text(""); tab.columns().len() - 1];
                row.push(Cell::text(&reason[NOPERM_PREFIX.len()..]));
                Ok(vec![row])
            }
            reply => reply,
        }
    }

    fn read(&mut self, connection: &mut Connection, tab: Tab) -> Result<List, RequestError> {
        match tab {
            Tab::Commands => Ok(self.commands(connection.call_json(&["LATENCY", "COMMANDS"])?)),
            Tab::HotKeys => {
                let keys = hot_keys(connection, ROWS_MAX)?.into_iter().map(|key| {
                    let [accesses, db] = [key.accesses, key.db].map(Cell::count);
                    let share = Cell::number(key.share, percent(key.share));
                    vec![accesses, share, db, Cell::text(&key.key)]
                });
                Ok(keys.collect())
            }
            Tab::Clients => Ok(connection.call(&["CLIENT", "LIST"])?.lines().map(client).collect()),
            Tab::SlowLog => connection
                .call_with(&["SLOWLOG", "GET", &ROWS_MAX.to_string()], |log| {
                    log.items().iter().map(|entry| slow(entry, wall_ms() / 1000)).collect()
                }),
        }
    }

    /// Converts LATENCY COMMANDS to table rows, with call rates since the previous poll.
    fn commands(&mut self, commands: Vec<CommandLatency>) -> List {
        let now = Instant::now();
        let elapsed_s =
            self.polled_at.replace(now).map(|polled_at| (now - polled_at).as_secs_f64());
        let row = |command: CommandLatency| {
            let CommandLatency { name, calls, failed, total, executed, .. } = command;
            // CONFIG RESETSTAT resets the counters.
            let before = self.calls.insert(name.clone(), calls).filter(|before| *before <= calls);
            let per_s = match (before, elapsed_s) {
                (Some(before), Some(s)) => (calls - before) as f64 / s.max(0.001),
                _ => 0.0,
            };
            let p99 =
                |it: Option<Latency>| Cell::number(it.map_or(0, |it| it.p99_us) as f64, p99(it));
            vec![
                Cell::count(per_s.round() as u64),
                p99(total),
                p99(executed),
                Cell::count(failed),
                Cell::count(calls),
                Cell::text(&name.replace('|', " ")),
            ]
        };
        commands.into_iter().map(row).collect()
    }
}

/// Converts a line of CLIENT LIST to a row.
fn client(line: &str) -> Vec<Cell> {
    let text = |name: &str| client_field(line, name);
    let numeric = |name: &str| text(name).parse::<u64>().unwrap_or(0);
    let time = |name: &str| Cell::number(numeric(name) as f64, duration(numeric(name) * 1000));
    vec![
        Cell::count(numeric("cmds-per-s")),
        Cell::bytes(numeric("net-in-per-s") + numeric("net-out-per-s")),
        Cell::text(text("user")),
        Cell::bytes(numeric("tot-mem")),
        time("idle"),
        Cell::text(&text("cmd").replace('|', " ")),
        time("age"),
        Cell::count(numeric("db")),
        Cell::text(format!("{} {}", text("name"), text("lib-name")).trim()),
        Cell::text(text("addr")),
    ]
}

/// Converts an entry of SLOWLOG GET (id, time, duration, arguments, client) to a row.
fn slow(entry: &Value<'_>, now_s: u64) -> Option<Vec<Cell>> {
    let [_, at_s, us, args, client, ..] = entry.items() else { return None };
    let args: Vec<String> =
        args.items().iter().filter_map(Value::as_bytes).map(printable).collect();
    let (ago_s, us) = (now_s.saturating_sub(at_s.as_count()?), us.as_count()?);
    Some(vec![
        Cell::number(us as f64, micros(us)),
        Cell::number(ago_s as f64, duration(ago_s * 1000)),
        Cell::text(&text_of(client).unwrap_or_default()),
        Cell::text(&args.join(" ")),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(row: &[Cell]) -> Vec<&str> {
        row.iter().map(|cell| cell.text.as_str()).collect()
    }

    #[test]
    fn client_list_and_command_latencies_become_table_rows() {
        let line = "id=7 addr=10.0.0.1:5 name=web age=90 idle=3 db=2 cmd=client|list tot-mem=2048 \
                    lib-name=redis-py user=shop cmds-per-s=1200 net-in-per-s=24 net-out-per-s=1000";
        let expected = ["2 KiB", "3 s", "client list", "90 s", "2", "web redis-py", "10.0.0.1:5"];
        assert_eq!(texts(&client(line))[..3], ["1,200", "1 KiB", "shop"]);
        assert_eq!(texts(&client(line))[3..], expected);
        let mut lists = Lists::default();
        let stats = |calls| {
            let p99_us = 12;
            let latency = Latency { p50_us: 1, p95_us: 2, p99_us, p999_us: 40 };
            let (name, total_ms) = ("client|id".into(), 9.0);
            vec![CommandLatency {
                name,
                calls,
                failed: 3,
                total: Some(latency),
                executed: None,
                total_ms,
            }]
        };
        let first = lists.commands(stats(10));
        assert_eq!(texts(&first[0]), ["0", "12 µs", "-", "3", "10", "client id"]);
        lists.polled_at = lists.polled_at.map(|stats| stats - std::time::Duration::from_secs(2));
        let later = lists.commands(stats(4010));
        assert!(later[0][0].number.is_some_and(|per_s| (1900.0..=2000.0).contains(&per_s)));
        assert_eq!(lists.commands(stats(5))[0][0].number, Some(0.0), "after CONFIG RESETSTAT");
        assert_eq!(first[0].len(), Tab::Commands.columns().len());
    }

    #[test]
    fn rows_have_one_cell_per_column() {
        let bulk = |text: &'static str| Value::Bulk(text.as_bytes());
        let args = Value::Array(vec![bulk("KEYS"), bulk("*")]);
        let entry = [Value::Integer(1), Value::Integer(100), Value::Integer(12_000), args];
        let entry = Value::Array([&entry[..], &[bulk("10.0.0.1:5"), bulk("")]].concat());
        let row = slow(&entry, 160).unwrap();
        assert_eq!(texts(&row), ["12 ms", "60 s", "10.0.0.1:5", "KEYS *"]);
        assert_eq!(row.len(), Tab::SlowLog.columns().len());
        assert_eq!(client("").len(), Tab::Clients.columns().len());
    }
}
