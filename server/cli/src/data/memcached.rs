//! Import source: a memcached server.
//!
//! All keys are listed before any value is read, because memcached may hold a lock while a listing
//! waits for its reader.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use percent_encoding::percent_decode;
use velodrome_config::Address;

use super::import::Source;
use super::sink::Sink;
use crate::connection::connect_tcp;
use crate::{Failure, usage_error};

const PORT: u16 = 11211;
/// Keys per `get` request.
const PAGE_KEYS: usize = 100;
/// Maximum accepted value length, in bytes.
const VALUE_LEN_MAX: usize = 512 << 20;

pub(super) struct Memcached {
    address: String,
    server: BufReader<TcpStream>,
    /// The keys that have not been copied.
    keys: Vec<KeyEntry>,
    item_count: u64,
    clock: Clock,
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
        let open = || -> io::Result<_> {
            let mut server = BufReader::new(connect_tcp(&address)?);
            Ok((read_clock(&mut server)?, list_keys(&mut server)?, server))
        };
        let (clock, keys, server) = open().map_err(|error| source_error(&address, &error))?;
        Ok(Self { address, server, item_count: keys.len() as u64, keys, clock })
    }

    /// Fetches these keys with one multi-key `get` and writes them to `target`. The outer error is
    /// the source's, the inner one the target's.
    fn copy(
        &mut self,
        page: &[KeyEntry],
        target: &mut dyn Sink,
    ) -> io::Result<Result<(), Failure>> {
        let mut request = b"get".to_vec();
        for entry in page {
            if entry.key.iter().any(|&byte| byte <= b' ' || byte == 0x7f) {
                target.skip("the key is not valid in the memcached text protocol".into());
                continue;
            }
            request.push(b' ');
            request.extend_from_slice(&entry.key);
        }
        if request.len() == 3 {
            return Ok(Ok(()));
        }
        request.extend_from_slice(b"\r\n");
        self.server.get_mut().write_all(&request)?;
        let (mut line, mut value) = (Vec::new(), Vec::new());
        loop {
            read_line(&mut self.server, &mut line)?;
            if line == b"END" {
                return Ok(Ok(()));
            }
            let Some((key, client_flags, len)) = header(&line) else {
                return Err(unexpected(&line));
            };
            value.resize(len + 2, 0);
            self.server.read_exact(&mut value)?;
            let expires_s = page.iter().find(|entry| entry.key == key).and_then(|it| it.expires_s);
            let ttl_ms = expires_s.map(|at_s| self.clock.ms_until(at_s).max(1));
            if let Err(failure) = target.string(key, &value[..len], ttl_ms, client_flags) {
                return Ok(Err(failure));
            }
        }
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
        let key = fields.next()?.strip_prefix(b"key=")?;
        let expires = std::str::from_utf8(fields.next()?.strip_prefix(b"exp=")?).ok()?;
        let expires_s = expires.parse::<i64>().ok()?;
        Some(Self {
            key: percent_decode(key).collect(),
            expires_s: expires_s.try_into().ok().filter(|at_s| *at_s > 0),
        })
    }
}

/// Parses a value header: `VALUE key flags length`.
fn header(line: &[u8]) -> Option<(&[u8], u32, usize)> {
    let mut fields = line.strip_prefix(b"VALUE ")?.split(|&byte| byte == b' ');
    let key = fields.next()?;
    let flags = std::str::from_utf8(fields.next()?).ok()?.parse().ok()?;
    let len = std::str::from_utf8(fields.next()?).ok()?.parse().ok()?;
    (len <= VALUE_LEN_MAX).then_some((key, flags, len))
}

/// Lists the keys by hash bucket. Older servers can only walk their LRU lists, which misses keys
/// that move between them.
fn list_keys(server: &mut BufReader<TcpStream>) -> io::Result<Vec<KeyEntry>> {
    let (mut keys, mut line) = (Vec::new(), Vec::new());
    server.get_mut().write_all(b"lru_crawler metadump hash\r\n")?;
    read_line(server, &mut line)?;
    if line.starts_with(b"BADCLASS") {
        eprintln!("This memcached is too old to list its keys exactly, so a few may be missed.");
        server.get_mut().write_all(b"lru_crawler metadump all\r\n")?;
        read_line(server, &mut line)?;
    }
    while line != b"END" {
        keys.push(KeyEntry::parse(&line).ok_or_else(|| unexpected(&line))?);
        read_line(server, &mut line)?;
    }
    Ok(keys)
}

fn read_clock(server: &mut BufReader<TcpStream>) -> io::Result<Clock> {
    server.get_mut().write_all(b"stats\r\n")?;
    let (mut line, mut clock) = (Vec::new(), None);
    loop {
        read_line(server, &mut line)?;
        if line == b"END" {
            return clock.ok_or_else(|| io::Error::other("the stats reply has no time field"));
        }
        if let Some(server_time_s) = stat(&line, "time") {
            clock = Some(Clock { server_time_s, at: Instant::now() });
        }
    }
}

/// Parses a line such as `STAT curr_items 7`.
fn stat(line: &[u8], name: &str) -> Option<u64> {
    let line = std::str::from_utf8(line).ok()?.strip_prefix("STAT ")?;
    line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok()
}

/// Reads a line and strips its terminator.
fn read_line(from: &mut BufReader<TcpStream>, line: &mut Vec<u8>) -> io::Result<()> {
    const LINE_LEN_MAX: u64 = 8 << 10;
    line.clear();
    from.take(LINE_LEN_MAX).read_until(b'\n', line)?;
    match line.pop() {
        Some(b'\n') => {
            line.pop_if(|byte| *byte == b'\r');
            Ok(())
        }
        Some(_) => Err(unexpected(line)),
        None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

fn unexpected(line: &[u8]) -> io::Error {
    let line = String::from_utf8_lossy(&line[..line.len().min(80)]).into_owned();
    io::Error::other(format!("unexpected reply {line:?}"))
}

impl Source for Memcached {
    fn count(&mut self) -> Result<u64, Failure> {
        Ok(self.item_count)
    }

    fn copy_page(&mut self, target: &mut dyn Sink) -> Result<bool, Failure> {
        let page = self.keys.split_off(self.keys.len().saturating_sub(PAGE_KEYS));
        let copied = self.copy(&page, target);
        copied.map_err(|error| source_error(&self.address, &error))??;
        Ok(!self.keys.is_empty())
    }
}

fn source_error(address: &str, error: &io::Error) -> Failure {
    usage_error(format!("cannot read keys from memcached at {address}: {error}"))
}
