//! Import source: a memcached server.
//!
//! All keys are listed before any value is read, because memcached may hold a lock while a listing
//! waits for its reader.

use std::fmt::Display;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::str::FromStr;
use std::time::Instant;

use percent_encoding::percent_decode;
use velodrome_config::Address;
use velodrome_monitoring::names::printable;

use super::import::Source;
use super::sink::Sink;
use crate::connection::{connect_tcp, lossy_string};
use crate::{Failure, usage_error};

const PORT: u16 = 11211;
/// Keys per `get` request.
const PAGE_KEYS: usize = 100;
/// Maximum accepted value length, in bytes.
const VALUE_LEN_MAX: usize = 512 << 20;
const LINE_LEN_MAX: u64 = 8 << 10;

pub(super) struct Memcached {
    server: Server,
    /// The keys that have not been copied.
    keys: Vec<KeyEntry>,
    clock: Clock,
}

/// A connection that speaks the text protocol.
struct Server {
    address: String,
    stream: BufReader<TcpStream>,
}

/// The server's clock, to which its expiry times refer. It may be skewed against the local clock.
struct Clock {
    /// The server's Unix time at `at`, in seconds.
    server_time_s: u64,
    at: Instant,
}

/// A key from the metadump, with its expiry time in Unix seconds.
struct KeyEntry {
    key: Vec<u8>,
    expires_s: Option<u64>,
}

impl Memcached {
    /// Connects and lists all keys.
    pub(super) fn open(address: &Address) -> Result<Self, Failure> {
        let address = address.with_port(PORT);
        let stream = connect_tcp(&address).map_err(|error| source_error(&address, error))?;
        let mut server = Server { address, stream: BufReader::new(stream) };
        Ok(Self { clock: server.read_clock()?, keys: server.list_keys()?, server })
    }
}

impl Source for Memcached {
    fn count(&self) -> u64 {
        self.keys.len() as u64
    }

    /// Fetches the keys with one multi-key `get`.
    fn copy_page(&mut self, target: &mut dyn Sink) -> Result<bool, Failure> {
        let page = self.keys.split_off(self.keys.len().saturating_sub(PAGE_KEYS));
        let mut request = b"get".to_vec();
        for entry in &page {
            if entry.key.iter().any(|&byte| byte <= b' ' || byte == 0x7f) {
                let reason = "the key is not valid in the memcached text protocol";
                target.skipped().add(reason.into(), printable(&entry.key));
                continue;
            }
            request.push(b' ');
            request.extend_from_slice(&entry.key);
        }
        if request.len() == 3 {
            return Ok(!self.keys.is_empty());
        }
        self.server.send(&request)?;
        while let Some(line) = self.server.read_line()? {
            let (key, client_flags, len) =
                header(&line).ok_or_else(|| self.server.unexpected(&line))?;
            let mut value = vec![0; len + 2];
            let read = self.server.stream.read_exact(&mut value);
            read.map_err(|error| self.server.failure(error))?;
            let expires_s = page.iter().find(|entry| entry.key == key).and_then(|it| it.expires_s);
            let ttl_ms = expires_s.map(|at_s| self.clock.ms_until(at_s).max(1));
            target.string(key, &value[..len], ttl_ms, client_flags)?;
        }
        Ok(!self.keys.is_empty())
    }
}

impl Clock {
    fn ms_until(&self, at_s: u64) -> u64 {
        let ms = at_s.saturating_sub(self.server_time_s).saturating_mul(1000);
        ms.saturating_sub(self.at.elapsed().as_millis() as u64)
    }
}

impl KeyEntry {
    /// Parses a line such as `key=a%20b exp=1700000000 la=… cas=… fetch=no cls=1 size=63`.
    fn parse(line: &[u8]) -> Option<Self> {
        let mut fields = line.split(|&byte| byte == b' ');
        let key = percent_decode(fields.next()?.strip_prefix(b"key=")?).collect();
        let at_s: i64 = parse(fields.next()?.strip_prefix(b"exp=")?)?;
        Some(Self { key, expires_s: at_s.try_into().ok().filter(|at_s| *at_s > 0) })
    }
}

/// Parses a value header: `VALUE key flags length`.
fn header(line: &[u8]) -> Option<(&[u8], u32, usize)> {
    let mut fields = line.strip_prefix(b"VALUE ")?.split(|&byte| byte == b' ');
    let (key, flags, len) = (fields.next()?, parse(fields.next()?)?, parse(fields.next()?)?);
    (len <= VALUE_LEN_MAX).then_some((key, flags, len))
}

impl Server {
    fn read_clock(&mut self) -> Result<Clock, Failure> {
        self.send(b"stats")?;
        let mut time_s = None;
        while let Some(line) = self.read_line()? {
            time_s = time_s.or(line.strip_prefix(b"STAT time ").and_then(parse));
        }
        let server_time_s =
            time_s.ok_or_else(|| self.failure("the stats reply has no time field"))?;
        Ok(Clock { server_time_s, at: Instant::now() })
    }

    /// Lists the keys by hash bucket. Older servers can only walk their LRU lists, which misses keys
    /// that move between them.
    fn list_keys(&mut self) -> Result<Vec<KeyEntry>, Failure> {
        self.send(b"lru_crawler metadump hash")?;
        let (mut keys, mut next) = (Vec::new(), self.read_line()?);
        if next.as_ref().is_some_and(|line| line.starts_with(b"BADCLASS")) {
            eprintln!(
                "This memcached is too old to list its keys exactly, so a few may be missed."
            );
            self.send(b"lru_crawler metadump all")?;
            next = self.read_line()?;
        }
        while let Some(line) = next {
            keys.push(KeyEntry::parse(&line).ok_or_else(|| self.unexpected(&line))?);
            next = self.read_line()?;
        }
        Ok(keys)
    }

    fn send(&mut self, line: &[u8]) -> Result<(), Failure> {
        let sent = self.stream.get_mut().write_all(&[line, b"\r\n"].concat());
        sent.map_err(|error| self.failure(error))
    }

    /// The next line without its terminator; `None` if it is `END`.
    fn read_line(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        let mut line = Vec::new();
        let read = self.stream.by_ref().take(LINE_LEN_MAX).read_until(b'\n', &mut line);
        read.map_err(|error| self.failure(error))?;
        match line.pop() {
            Some(b'\n') => _ = line.pop_if(|byte| *byte == b'\r'),
            Some(_) => return Err(self.unexpected(&line)),
            None => return Err(self.failure(io::ErrorKind::UnexpectedEof)),
        }
        Ok((line != b"END").then_some(line))
    }

    fn unexpected(&self, line: &[u8]) -> Failure {
        self.failure(format!("unexpected reply {:?}", lossy_string(&line[..line.len().min(80)])))
    }

    fn failure(&self, reason: impl Display) -> Failure {
        source_error(&self.address, reason)
    }
}

fn parse<T: FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn source_error(address: &str, error: impl Display) -> Failure {
    usage_error(format!("cannot read keys from memcached at {address}: {error}"))
}
