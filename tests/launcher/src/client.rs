//! Commands and replies as text, over a redis-rs connection.

use std::collections::HashMap;

use redis::{Connection, ConnectionLike, Value};

use crate::wait::TIMEOUT;

/// Connects with a timeout on every operation.
pub fn connect(url: &str) -> Connection {
    let client = redis::Client::open(url).expect("a URL");
    let connection = client.get_connection_with_timeout(TIMEOUT);
    let connection = connection.unwrap_or_else(|error| panic!("{url}: {error}"));
    connection.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    connection.set_write_timeout(Some(TIMEOUT)).expect("a timeout");
    connection
}

/// Sends a command, split at whitespace, and returns the formatted reply.
pub fn send_command(connection: &mut Connection, line: &str) -> String {
    // `query` would turn an array that contains an error into an error.
    match connection.req_command(&command(line)) {
        Ok(value) => format_reply(&value),
        Err(error) => match (error.code(), error.detail()) {
            (Some(code), detail) => format!("-{code} {}", detail.unwrap_or_default()),
            (None, _) => format!("broken: {error}"),
        },
    }
}

fn command(args: &str) -> redis::Cmd {
    let mut args = args.split_whitespace();
    let mut command = redis::cmd(args.next().expect("a command"));
    args.for_each(|arg| {
        command.arg(arg);
    });
    command
}

/// Formats a reply: `+OK`, `:1`, `nil`, `"bytes"`, `[1 2]`, `{k v}`, `-ERR …`.
pub fn format_reply(value: &Value) -> String {
    let format_all =
        |values: &[Value]| values.iter().map(format_reply).collect::<Vec<_>>().join(" ");
    match value {
        Value::Nil => "nil".into(),
        Value::Int(number) => format!(":{number}"),
        Value::BulkString(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Value::VerbatimString { text, .. } => format!("\"{}\"", text.as_bytes().escape_ascii()),
        Value::Okay => "+OK".into(),
        Value::SimpleString(text) => format!("+{text}"),
        Value::Array(values) => format!("[{}]", format_all(values)),
        Value::Set(values) => format!("<{}>", format_all(values)),
        Value::Map(pairs) => {
            let pair = |(key, value): &(Value, Value)| {
                format!("{} {}", format_reply(key), format_reply(value))
            };
            format!("{{{}}}", pairs.iter().map(pair).collect::<Vec<_>>().join(" "))
        }
        Value::Boolean(flag) => format!("#{flag}"),
        Value::Double(number) => format!(",{number}"),
        Value::ServerError(error) => {
            format!("-{} {}", error.code(), error.details().unwrap_or_default())
        }
        other => format!("{other:?}"),
    }
}

/// The fields of INFO; `sections` may be empty.
pub fn info(connection: &mut Connection, sections: &str) -> HashMap<String, String> {
    let text: String = command(&format!("INFO {sections}")).query(connection).expect("INFO");
    let fields = text.lines().filter_map(|line| line.split_once(':'));
    fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// One numeric field of INFO.
pub fn info_number(connection: &mut Connection, field: &str) -> u64 {
    let fields = info(connection, "everything");
    let value = fields.get(field).unwrap_or_else(|| panic!("INFO has no {field}: {fields:?}"));
    value.parse().unwrap_or_else(|_| panic!("{field} is not a number: {value}"))
}
