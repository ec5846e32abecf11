//! A blocking client for RESP and memcached's text protocol that checks every value that it reads.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use anyhow::{Result, ensure};

use crate::limits::REPLY_WAIT_MAX;
use crate::protocol::{Protocol, Request};
use crate::server::Server;

pub(super) struct Client<'a> {
    stream: BufReader<TcpStream>,
    protocol: Protocol,
    /// Keys are numbers, and take these values in turn.
    values: &'a [Vec<u8>],
    line: String,
}

/// A name of 20 bytes.
fn name_of(key: u64) -> String {
    format!("record:{key:013}")
}

impl<'a> Client<'a> {
    pub(super) fn connect(server: &Server, values: &'a [Vec<u8>]) -> Result<Self> {
        let stream = TcpStream::connect(server.address())?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(REPLY_WAIT_MAX))?;
        let (stream, protocol) = (BufReader::new(stream), server.protocol());
        Ok(Self { stream, protocol, values, line: String::new() })
    }

    fn value_of(&self, key: u64) -> &'a [u8] {
        &self.values[key as usize % self.values.len()]
    }

    fn line(&mut self) -> Result<&str> {
        self.line.clear();
        ensure!(self.stream.read_line(&mut self.line)? > 0, "the server closed the connection");
        Ok(self.line.trim_end())
    }

    pub(super) fn write(&mut self, keys: &[u64]) -> Result<()> {
        let mut requests = Vec::new();
        for &key in keys {
            let (name, value) = (name_of(key), self.value_of(key));
            self.protocol.encode(&Request::Set(name.as_bytes(), value, 0), &mut requests);
        }
        self.stream.get_mut().write_all(&requests)?;
        for _ in keys {
            let reply = self.line()?;
            ensure!(reply == "+OK" || reply == "STORED", "the server replied {reply}");
        }
        Ok(())
    }

    /// Returns the keys that miss.
    pub(super) fn read(&mut self, keys: &[u64]) -> Result<Vec<u64>> {
        let (mut requests, mut missing, mut found) = (Vec::new(), Vec::new(), Vec::new());
        for name in keys.iter().copied().map(name_of) {
            self.protocol.encode(&Request::Get(name.as_bytes()), &mut requests);
        }
        self.stream.get_mut().write_all(&requests)?;
        let trailer = if self.protocol == Protocol::Resp { "\r\n" } else { "\r\nEND\r\n" };
        for &key in keys {
            let (value, reply) = (self.value_of(key), self.line()?);
            if reply == "$-1" || reply == "END" {
                missing.push(key);
                continue;
            }
            ensure!(reply.starts_with(['$', 'V']), "the server replied {reply}");
            found.resize(value.len() + trailer.len(), 0);
            self.stream.read_exact(&mut found)?;
            ensure!(found.starts_with(value), "{} has a wrong value", name_of(key));
        }
        Ok(missing)
    }

    pub(super) fn items(&mut self) -> Result<u64> {
        let (request, prefix) = match self.protocol {
            Protocol::Resp => ("DBSIZE\r\n", ":"),
            _ => ("stats\r\n", "STAT curr_items "),
        };
        self.stream.get_mut().write_all(request.as_bytes())?;
        loop {
            if let Some(number) = self.line()?.strip_prefix(prefix) {
                return Ok(number.parse()?);
            }
        }
    }
}
