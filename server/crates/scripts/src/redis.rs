//! The native functions of the `redis` table.

use sha1::{Digest as _, Sha1};
use velodrome_protocol::resp::{Args, Proto, Span};

use crate::budget::LEN_MAX;
use crate::lua::{Error, Event, Native, Result, Stack, Value};
use crate::values;

/// The maximum length of a `redis.log` message, as in Redis.
const LOG_LEN_MAX: usize = 1024;
/// Larger buffers are not kept for the next script.
const KEPT_BYTES_MAX: usize = 64 << 10;
/// The number of bytes hashed between checks of the time slice.
const HASH_CHUNK_LEN: usize = 4096;

const NO_COMMAND: &str = "ERR Please specify at least one argument for this redis lib call";
const NOT_A_STRING: &str = "ERR Lua redis lib command arguments must be strings or integers";
const TOO_LONG: &str =
    "ERR The arguments of a command called from a script exceed 256 MiB: use several commands";

/// A command that a script calls, and the reply to it.
#[derive(Debug, Default)]
pub(crate) struct Call {
    bytes: Vec<u8>,
    spans: Vec<Span>,
    reply: Vec<u8>,
    ignores_reply: bool,
}

impl Call {
    pub(crate) fn args(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.spans)
    }

    pub(crate) fn ignores_reply(&self) -> bool {
        self.ignores_reply
    }

    pub(crate) fn set_reply(&mut self, reply: &[u8]) {
        self.reply.clear();
        self.reply.extend_from_slice(reply);
    }

    /// Keeps the buffers for reuse, unless they have grown too large.
    pub(crate) fn recycled(self) -> Self {
        let bytes = self.bytes.capacity() + self.reply.capacity();
        if bytes > KEPT_BYTES_MAX { Self::default() } else { self }
    }

    /// Builds the command from the Lua arguments, or returns the error reply.
    fn read(&mut self, lua: &Stack<'_>) -> std::result::Result<(), &'static str> {
        self.bytes.clear();
        self.spans.clear();
        self.ignores_reply = lua.discards_results();
        for position in 1..=lua.top() {
            let start = self.bytes.len();
            match lua.value(position) {
                Value::String(text) if start + text.len() > LEN_MAX => return Err(TOO_LONG),
                Value::String(text) => self.bytes.extend_from_slice(text),
                Value::Number(number) => values::write_number(number, &mut self.bytes),
                _ => return Err(NOT_A_STRING),
            }
            self.spans.push(Span::of_request(start, self.bytes.len() - start));
        }
        if self.spans.is_empty() { Err(NO_COMMAND) } else { Ok(()) }
    }
}

/// The native part of the table `redis`.
pub(crate) const LIBRARY: &[(&str, Native)] = &[
    ("call", |lua| request_or_raise(lua, Event::Call)),
    ("pcall", |lua| request(lua, Event::Call).map(|_| 1)),
    ("acl_check_cmd", |lua| request_or_raise(lua, Event::AclCheck)),
    ("setresp", set_resp),
    ("sha1hex", sha1hex),
    ("log", log),
];

/// `redis.call` and `redis.acl_check_cmd`: returns the reply, or raises it if it is an error.
fn request_or_raise(lua: &mut Stack<'_>, event: Event) -> Result<i32> {
    if request(lua, event)? { Ok(1) } else { Err(Error::Raised) }
}

/// Suspends the script to execute the command in its arguments, then pushes the reply. Returns
/// false if the reply is an error.
fn request(lua: &mut Stack<'_>, event: Event) -> Result<bool> {
    let context = lua.context();
    let mut call = context.call.take();
    let read = call.read(lua);
    lua.set_top(0);
    match read {
        Ok(()) => {
            context.call.set(call);
            context.suspend(event)?;
            call = context.call.take();
        }
        Err(error) => call.set_reply(format!("-{error}\r\n").as_bytes()),
    }
    context.spend_on_bytes(call.bytes.len())?;
    values::push_reply(lua, &call.reply)?;
    let is_ok = call.reply.first() != Some(&b'-');
    context.call.set(call.recycled());
    Ok(is_ok)
}

fn set_resp(lua: &mut Stack<'_>) -> Result<i32> {
    if lua.top() != 1 {
        return raise_error(lua, "ERR redis.setresp() requires one argument.");
    }
    lua.context().proto.set(match lua.to_number(1).map(|version| version as i64) {
        Some(2) => Proto::Resp2,
        Some(3) => Proto::Resp3,
        _ => return raise_error(lua, "ERR RESP version must be 2 or 3."),
    });
    Ok(0)
}

fn sha1hex(lua: &mut Stack<'_>) -> Result<i32> {
    if lua.top() != 1 {
        return raise_error(lua, "ERR wrong number of arguments");
    }
    let mut hasher = Sha1::new();
    for chunk in lua.to_bytes(1).unwrap_or_default().chunks(HASH_CHUNK_LEN) {
        lua.context().spend(chunk.len() / 64)?;
        hasher.update(chunk);
    }
    lua.push_bytes(hex::encode(hasher.finalize()).as_bytes())?;
    Ok(1)
}

/// `redis.log(level, message…)`: writes to the server log.
fn log(lua: &mut Stack<'_>) -> Result<i32> {
    if lua.top() < 2 {
        return raise_error(lua, "ERR redis.log() requires two arguments or more.");
    }
    let Some(level) = lua.to_number(1) else {
        return raise_error(lua, "ERR First argument must be a number (log level).");
    };
    let words = (2..=lua.top()).filter_map(|position| lua.to_bytes(position));
    let text = words.flat_map(|word| b" ".iter().chain(word)).skip(1).take(LOG_LEN_MAX);
    let text: Vec<u8> = text.copied().collect();
    let text = String::from_utf8_lossy(&text);
    match level as i64 {
        0 | 1 => tracing::debug!("script log: {text}"),
        2 => tracing::info!("script log: {text}"),
        3 => tracing::warn!("script log: {text}"),
        _ => return raise_error(lua, "ERR Invalid debug level."),
    }
    Ok(0)
}

/// Raises an error reply.
fn raise_error(lua: &mut Stack<'_>, text: &str) -> Result<i32> {
    values::push_reply(lua, format!("-{text}\r\n").as_bytes())?;
    Err(Error::Raised)
}

/// The SHA-1 digest of a script in hexadecimal, as used by EVALSHA.
#[must_use]
pub fn sha1_of(text: &[u8]) -> String {
    hex::encode(Sha1::digest(text))
}

/// Whether a dot follows every `redis` in a script, which therefore never assigns to that variable.
pub(crate) fn is_only_indexed(source: &[u8]) -> bool {
    source.windows(b"redis.".len()).all(|text| !text.starts_with(b"redis") || text.ends_with(b"."))
}
