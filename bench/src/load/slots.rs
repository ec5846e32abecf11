//! A Redis Cluster's slot map, by which each request goes straight to the endpoint that serves its key.

use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};

use anyhow::{Context, Result, bail, ensure};
use velodrome_engine::SLOT_COUNT;
use velodrome_net::Address;
use velodrome_protocol::command::Spec;
use velodrome_protocol::resp::{ArgBuf, Parsed, ReplyParser, RequestLimits, RequestParser, Value};

use super::Target;
use super::target::Endpoint;
use crate::limits::{REPLY_WAIT_MAX, SLOTS_REPLY_BYTES_MAX};
use crate::protocol::encode_line;

/// The primaries of all slots, as of the start of a run.
#[derive(Debug)]
pub(super) struct SlotMap {
    pub(super) endpoints: Vec<Endpoint>,
    /// By slot, an index into `endpoints`.
    owners: Vec<usize>,
}

impl SlotMap {
    /// Asks a server for `CLUSTER SLOTS`. `host` is the name by which it is known.
    pub(super) fn fetch(target: &Target, host: &str) -> Result<SlotMap> {
        let Address::Tcp(address) = target.address else {
            bail!("--cluster needs a host and a port in --url")
        };
        let stream = TcpStream::connect_timeout(&address, REPLY_WAIT_MAX)?;
        stream.set_read_timeout(Some(REPLY_WAIT_MAX))?;
        let reply = match &target.tls {
            Some(tls) => ask_for_slots(tls.wrap(stream)?, target)?,
            None => ask_for_slots(stream, target)?,
        };
        let (_, ranges) = ReplyParser::new().next(&reply)?.expect("the reply is complete");
        let (mut endpoints, mut owners) = (Vec::new(), vec![None; SLOT_COUNT]);
        for range in ranges.items() {
            let (slots, name, port) = parse_range(range).context("the reply is invalid")?;
            // A server that does not know its own address sends none.
            let name = if name.is_empty() { host } else { name };
            let address = (name, port).to_socket_addrs().ok().and_then(|mut found| found.next());
            let address =
                Address::Tcp(address.with_context(|| format!("cannot resolve the node `{name}`"))?);
            let known = endpoints.iter().position(|it: &Endpoint| it.address == address);
            let at = known.unwrap_or(endpoints.len());
            if at == endpoints.len() {
                let tls = target.tls.as_ref().map(|it| it.for_host(name)).transpose()?;
                endpoints.push(Endpoint { address, tls });
            }
            owners.get_mut(slots).context("the reply has an invalid slot")?.fill(Some(at));
        }
        let owners =
            owners.into_iter().collect::<Option<_>>().context("some slots have no primary")?;
        Ok(SlotMap { endpoints, owners })
    }

    /// The index of the endpoint for the first key of these encoded commands; `None` if they name no key.
    pub(super) fn route(&self, mut commands: &[u8]) -> Option<usize> {
        let (mut parser, mut spans, limits) =
            (RequestParser::new(), ArgBuf::new(), RequestLimits::default());
        while let Parsed::Command { consumed } = parser.next(commands, &mut spans, &limits) {
            let args = spans.args(commands);
            let key = match Spec::lookup_valid(args) {
                Some(spec) => spec.keys_in(args).next().map(|(key, _)| key),
                // The commands of modules begin with their key.
                None => args.try_get(1),
            };
            if let Some(key) = key {
                return Some(self.owners[usize::from(velodrome_ring::slot(key))]);
            }
            commands = &commands[consumed..];
            spans.clear();
        }
        None
    }
}

/// Logs in if necessary, and returns the reply to `CLUSTER SLOTS`.
fn ask_for_slots(mut stream: impl Read + Write, target: &Target) -> Result<Vec<u8>> {
    if let Some(login) = &target.login {
        exchange(&mut stream, login)?;
    }
    exchange(&mut stream, &encode_line("CLUSTER SLOTS"))
}

fn exchange(stream: &mut (impl Read + Write), request: &[u8]) -> Result<Vec<u8>> {
    stream.write_all(request)?;
    let (mut parser, mut reply, mut chunk) = (ReplyParser::new(), Vec::new(), [0; 16 << 10]);
    while parser.skip(&reply)?.is_none() {
        let len = stream.read(&mut chunk)?;
        ensure!(len > 0, "the server closed the connection");
        ensure!(reply.len() < SLOTS_REPLY_BYTES_MAX, "the reply is too long");
        reply.extend_from_slice(&chunk[..len]);
    }
    match reply.strip_prefix(b"-") {
        Some(error) => bail!("{}", String::from_utf8_lossy(error).trim_end()),
        None => Ok(reply),
    }
}

/// Parses `first last [host port …] …`.
fn parse_range<'a>(range: &Value<'a>) -> Option<(std::ops::RangeInclusive<usize>, &'a str, u16)> {
    let [Value::Integer(first), Value::Integer(last), primary, ..] = range.items() else {
        return None;
    };
    let [host, Value::Integer(port), ..] = primary.items() else { return None };
    let host = std::str::from_utf8(host.as_bytes().unwrap_or_default()).ok()?;
    Some(((*first).try_into().ok()?..=(*last).try_into().ok()?, host, (*port).try_into().ok()?))
}
