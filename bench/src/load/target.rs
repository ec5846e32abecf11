//! The server under load: its address, its protocol, and how to be admitted.

use std::fs;
use std::net::ToSocketAddrs;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use velodrome_net::Address;

use super::slots::SlotMap;
use crate::protocol::{Protocol, encode_words};
use crate::server::Server;
use crate::server::tls::TlsClient;

/// The flags that name a server. A password is never on the command line, which reports repeat.
#[derive(Args, Debug)]
pub(super) struct TargetFlags {
    /// Server address: host:port, redis://host:port, rediss://host:port, memcached://host:port, http://host:port or
    /// unix:/path
    #[arg(long, default_value = "127.0.0.1:6379", value_parser = parse_url)]
    url: Url,
    /// Route as a Redis Cluster client does: send each request to the endpoint that serves its key
    #[arg(long)]
    cluster: bool,
    /// Process id of a local server, to measure its CPU time and memory
    #[arg(long)]
    pid: Option<u32>,
    /// User to authenticate as
    #[arg(long, value_name = "NAME", requires = "password_file")]
    user: Option<String>,
    /// File with the password, for the Redis protocol
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Use TLS, and trust the certificate authorities in FILE
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Client certificate for TLS
    #[arg(long, value_name = "FILE", requires_all = ["cacert", "key"])]
    cert: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
}

#[derive(Clone, Debug)]
struct Url {
    target: Target,
    /// The name that the server's certificate must have.
    host: String,
    needs_tls: bool,
}

/// A server's address and protocol.
#[derive(Clone, Debug)]
pub struct Target {
    pub address: Address,
    pub protocol: Protocol,
    /// The server's processes, if it runs on this host. Their CPU time and memory are added up.
    pub pids: Vec<u32>,
    /// Set if the address uses TLS.
    pub tls: Option<TlsClient>,
    /// The AUTH request with which each connection begins.
    pub login: Option<Vec<u8>>,
    /// Set if requests are routed by their keys, instead of all going to `address`.
    pub(super) slots: Option<Arc<SlotMap>>,
}

/// An address to which requests are sent.
#[derive(Clone, Debug)]
pub(super) struct Endpoint {
    pub(super) address: Address,
    pub(super) tls: Option<TlsClient>,
}

impl Target {
    /// A target without TLS or a password, whose process id is unknown.
    pub fn at(address: Address, protocol: Protocol) -> Target {
        Target { address, protocol, pids: Vec::new(), tls: None, login: None, slots: None }
    }

    pub fn of(server: &Server) -> Target {
        let target = Target::at(Address::Tcp(server.address()), server.protocol());
        Target { pids: server.pids(), tls: server.tls(), ..target }
    }

    /// The whole cluster of this server, which is known as `host`.
    ///
    /// # Errors
    /// If the server has no complete slot map.
    pub fn into_cluster(self, host: &str) -> Result<Target> {
        ensure!(self.protocol == Protocol::Resp, "--cluster works only with the Redis protocol");
        let slots =
            SlotMap::fetch(&self, host).context("cannot get CLUSTER SLOTS for --cluster")?;
        Ok(Target { slots: Some(Arc::new(slots)), ..self })
    }

    pub(super) fn endpoints(&self) -> Vec<Endpoint> {
        let only = || vec![Endpoint { address: self.address.clone(), tls: self.tls.clone() }];
        self.slots.as_ref().map_or_else(only, |slots| slots.endpoints.clone())
    }
}

impl TargetFlags {
    pub(super) fn target(&self) -> Result<Target> {
        let mut target = Target { pids: Vec::from_iter(self.pid), ..self.url.target.clone() };
        if let Some(authorities) = &self.cacert {
            let client_cert = self.cert.as_deref().zip(self.key.as_deref());
            target.tls = Some(TlsClient::new(&self.url.host, authorities, client_cert)?);
        } else if self.url.needs_tls {
            bail!("rediss:// needs --cacert FILE, such as /etc/ssl/certs/ca-certificates.crt");
        }
        if let Some(path) = &self.password_file {
            ensure!(
                target.protocol == Protocol::Resp,
                "--password-file works only with the Redis protocol"
            );
            let text = fs::read_to_string(path)
                .with_context(|| format!("cannot read {}", path.display()))?;
            let password = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
            let words = [Some("AUTH"), self.user.as_deref(), Some(password)];
            let words: Vec<&[u8]> = words.into_iter().flatten().map(str::as_bytes).collect();
            target.login = Some(encode_words(&words));
        }
        if self.cluster { target.into_cluster(&self.url.host) } else { Ok(target) }
    }
}

fn parse_url(url: &str) -> Result<Url> {
    if let Some(path) = url.strip_prefix("unix:") {
        let address = Address::Unix(path.trim_start_matches("//").into());
        let target = Target::at(address, Protocol::Resp);
        return Ok(Url { target, host: "localhost".into(), needs_tls: false });
    }
    ensure!(!url.contains('@'), "reports would show the password; use --user and --password-file");
    let (scheme, rest) = url.split_once("://").unwrap_or(("redis", url));
    let protocol = Protocol::of_scheme(scheme).ok_or_else(|| {
        anyhow!(
            "`{scheme}` is not redis, rediss, http, memcached, memcached-meta or memcached-binary"
        )
    })?;
    let default_port = match protocol {
        Protocol::Resp => 6379,
        Protocol::Http => 8080,
        _ => 11211,
    };
    let rest = rest.trim_end_matches('/');
    let with_port =
        rest.rsplit_once(':').filter(|(host, _)| !host.contains(':') || host.ends_with(']'));
    let (host, port) =
        with_port.map_or((rest, Ok(default_port)), |(host, port)| (host, port.parse()));
    let host = host.trim_matches(['[', ']']);
    let address = port.ok().and_then(|port| (host, port).to_socket_addrs().ok()?.next());
    let address = address.ok_or_else(|| anyhow!("`{rest}` is not host:port"))?;
    let target = Target::at(Address::Tcp(address), protocol);
    Ok(Url { target, host: host.into(), needs_tls: scheme == "rediss" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_determine_address_and_protocol() {
        let check = |url: &str, address: &str, protocol| {
            let address = Address::Tcp(address.parse().unwrap());
            let target = parse_url(url).unwrap().target;
            assert_eq!(
                format!("{target:?}"),
                format!("{:?}", Target::at(address, protocol)),
                "{url}"
            );
        };
        check("127.0.0.1:7000", "127.0.0.1:7000", Protocol::Resp);
        check("127.0.0.1", "127.0.0.1:6379", Protocol::Resp);
        check("redis://127.0.0.1:1/", "127.0.0.1:1", Protocol::Resp);
        check("rediss://127.0.0.1:1", "127.0.0.1:1", Protocol::Resp);
        check("memcached://127.0.0.1", "127.0.0.1:11211", Protocol::MemcachedText);
        check("[::1]:5", "[::1]:5", Protocol::Resp);
        check("::1", "[::1]:6379", Protocol::Resp);
        check("http://127.0.0.1", "127.0.0.1:8080", Protocol::Http);
        assert_eq!(
            parse_url("unix:///tmp/s").unwrap().target.address,
            Address::Unix("/tmp/s".into())
        );
        let error = |url| parse_url(url).unwrap_err().to_string();
        assert!(error("https://127.0.0.1:8080").contains("not redis"));
        assert!(error("redis://:secret@127.0.0.1").contains("--password-file"));
    }
}
