//! A blocking RESP connection to a node, and the flags that configure it.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};
use serde::de::DeserializeOwned;
use velodrome_config::{Address, Config, TlsFiles};
use velodrome_control::status::{Status, WAITING};
use velodrome_protocol::resp::{ReplyParser, Value, encode_command};
use velodrome_tls::{client_config, explain, own_client_config};

use crate::{Failure, unreadable, usage_error};

/// Timeout for connecting, and for each read and write.
const IO_TIMEOUT: Duration = Duration::from_secs(10);
/// The RESP port if `--connect` has none.
const PORT_DEFAULT: u16 = 6379;

/// Flags that select the node and authenticate to it.
#[derive(Args, Clone)]
pub(crate) struct NodeOptions {
    /// Node to connect to [default: from the node's environment variables and config file, else
    /// 127.0.0.1:6379]
    #[arg(long, value_name = "HOST:PORT", global = true)]
    connect: Option<String>,
    /// ACL user to authenticate as
    #[arg(long, value_name = "NAME", default_value = "default", global = true)]
    pub(crate) user: String,
    /// File containing the user's password
    #[arg(long, value_name = "FILE", global = true)]
    password_file: Option<PathBuf>,
    /// Connect over TLS
    #[arg(long, global = true)]
    pub(crate) tls: bool,
    #[command(flatten)]
    pub(crate) trust: TlsOptions,
}

/// TLS flags: trusted CAs and the client certificate.
#[derive(Args, Clone)]
pub(crate) struct TlsOptions {
    /// TLS: CA certificates to trust, in PEM format
    #[arg(long, value_name = "FILE", global = true)]
    cacert: Option<PathBuf>,
    /// TLS: client certificate, for mutual TLS
    #[arg(long, value_name = "FILE", global = true, requires = "tls-key")]
    cert: Option<PathBuf>,
    /// TLS: private key of the client certificate
    #[arg(id = "tls-key", long = "key", value_name = "FILE", global = true)]
    key: Option<PathBuf>,
    /// The node's own TLS files, if this process runs in the node's environment.
    #[arg(skip)]
    pub(crate) own: Option<TlsFiles>,
}

/// A plain TCP or TLS stream.
pub(crate) trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

impl TlsOptions {
    /// Wraps a connection to `HOST:PORT` in TLS.
    pub(crate) fn wrap_stream(
        &self,
        address: &str,
        stream: TcpStream,
    ) -> io::Result<Box<dyn Stream>> {
        let config = match (&self.cacert, &self.own) {
            (Some(authorities), _) => {
                client_config(authorities, self.cert.as_deref().zip(self.key.as_deref()))
            }
            (None, Some(node_files)) => own_client_config(node_files),
            (None, None) => Err("TLS needs --cacert FILE".to_owned()),
        };
        let config = config.map_err(io::Error::other)?;
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(host).map_err(io::Error::other)?;
        let session = ClientConnection::new(config, name).map_err(io::Error::other)?;
        Ok(Box::new(StreamOwned::new(session, stream)))
    }
}

impl NodeOptions {
    /// Connects and authenticates.
    pub(crate) fn open(&self) -> Result<Connection, Failure> {
        let node_config = self.connect.is_none().then(Config::from_environment);
        let is_encrypted = self.tls || node_config.as_ref().is_some_and(has_only_tls);
        let (own, own_password) = node_config.map(|it| (it.tls, it.requirepass)).unzip();
        let address = self.address()?;
        let password = match &self.password_file {
            Some(path) => Some(read_password(path)?),
            None => own_password.flatten().or_else(password),
        };
        // Nodes that share one certificate, as in a StatefulSet, can all be verified by it.
        let own = own.or_else(|| self.tls.then(|| Config::from_environment().tls));
        let trust = TlsOptions { own, ..self.trust.clone() };
        let mut connection = Connection::open(&address, is_encrypted.then_some(&trust))?;
        if let Some(password) = password {
            match connection.call(&["AUTH", &self.user, &password]) {
                // The node still accepts the password for the commands that recover a cluster.
                Err(error) if error.is_waiting_for_cluster() => {}
                reply => _ = reply?,
            }
        }
        Ok(connection)
    }

    /// The same options for the node at `HOST:PORT`.
    pub(crate) fn at(&self, address: &str) -> Self {
        Self { connect: Some(address.to_owned()), ..self.clone() }
    }

    /// The node's address with its port.
    pub(crate) fn address(&self) -> Result<String, Failure> {
        let Some(text) = &self.connect else {
            let node_config = Config::from_environment();
            let is_encrypted = has_only_tls(&node_config) || self.tls && node_config.tls_port != 0;
            let port = if is_encrypted { node_config.tls_port } else { node_config.resp_port };
            return Ok(local_address(&node_config, if port == 0 { PORT_DEFAULT } else { port }));
        };
        parse_address(text, PORT_DEFAULT)
    }
}

fn has_only_tls(node_config: &Config) -> bool {
    node_config.resp_port == 0 && node_config.tls_port != 0
}

/// The address at which a node with this configuration is reachable from its own host.
pub(crate) fn local_address(node_config: &Config, port: u16) -> String {
    let is_local = |ip: &&IpAddr| ip.is_loopback() || ip.is_unspecified();
    let addresses = node_config.addresses_of(port);
    let ip = match addresses.iter().find(is_local).or(addresses.first()) {
        Some(IpAddr::V6(ip)) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        Some(ip) if !ip.is_unspecified() => *ip,
        _ => Ipv4Addr::LOCALHOST.into(),
    };
    SocketAddr::new(ip, port).to_string()
}

/// Parses `--connect`. Brackets around IPv6 addresses are optional, because older nodes print them
/// without.
pub(crate) fn parse_address(text: &str, port_default: u16) -> Result<String, Failure> {
    let invalid = |reason: String| usage_error(format!("--connect: '{text}' {reason}"));
    // The error must not repeat a URL's password.
    if text.contains(['@', '?']) {
        return Err(usage_error(
            "--connect: expected HOST:PORT; give a password in --password-file",
        ));
    }
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(invalid(format!(
            "is only a port: expected HOST:PORT, such as 127.0.0.1:{text}"
        )));
    }
    let is_ipv6 = |host: &str| host.parse::<Ipv6Addr>().is_ok();
    let bracketed = match text.rsplit_once(':') {
        Some((host, port)) if is_ipv6(host) && port.parse::<u16>().is_ok() => {
            format!("[{host}]:{port}")
        }
        _ if is_ipv6(text) => format!("[{text}]"),
        _ => text.to_owned(),
    };
    let address = Address::parse(&bracketed).ok_or_else(|| invalid("is not HOST:PORT".into()))?;
    Ok(address.with_port(port_default))
}

/// The password in a file, without the byte-order mark and line break that editors add.
pub(crate) fn read_password(path: &Path) -> Result<String, Failure> {
    let text = std::fs::read_to_string(path).map_err(unreadable(path.display()))?;
    Ok(text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned())
}

/// The password from the environment variable that nodes and sub-commands share.
pub(crate) fn password() -> Option<String> {
    std::env::var("VELODROME_REQUIREPASS").ok().filter(|text| !text.is_empty())
}

pub(crate) struct Connection {
    address: String,
    /// Whether the peer address is a loopback address.
    pub(crate) is_local: bool,
    /// The socket under `stream`; `None` within a node, where nothing times out.
    socket: Option<TcpStream>,
    stream: Box<dyn Stream>,
    /// The bytes before `at` have been parsed.
    received: Vec<u8>,
    at: usize,
}

/// The prefix of ACL permission errors.
pub(crate) const NOPERM_PREFIX: &str = "NOPERM ";

/// Why a request failed.
#[derive(Debug)]
pub(crate) enum RequestError {
    /// The node replied with this error.
    Rejected(String),
    /// The node at this address is unreachable or does not speak RESP.
    Io { address: String, error: io::Error },
}

impl RequestError {
    /// Whether the node has not joined its cluster yet.
    pub(crate) fn is_waiting_for_cluster(&self) -> bool {
        matches!(self, Self::Rejected(reason) if reason.ends_with(WAITING))
    }
}

impl From<RequestError> for Failure {
    fn from(failure: RequestError) -> Self {
        const PASSWORD_HINT: &str = "set VELODROME_REQUIREPASS or pass --password-file";
        match failure {
            RequestError::Io { address, error } if error.kind() == io::ErrorKind::UnexpectedEof => {
                usage_error(format!(
                    "{address} closed the connection: it is stopping, or is a TLS port, which needs --tls --cacert FILE"
                ))
            }
            RequestError::Io { address, error } => usage_error(format!(
                "no node answers at {address} ({error}): specify one with --connect HOST:PORT"
            )),
            RequestError::Rejected(text) if text.starts_with("NOAUTH") => {
                format!("the node requires a password: {PASSWORD_HINT}").into()
            }
            RequestError::Rejected(text) if text.starts_with("WRONGPASS") => {
                format!("invalid user name or password: {PASSWORD_HINT}").into()
            }
            RequestError::Rejected(ref text)
                if let Some(reason) = text.strip_prefix(NOPERM_PREFIX) =>
            {
                format!(
                    "{reason}: an admin can grant the permission with ACL SETUSER, or create a \
                     key with velodrome api-key NAME --role ROLE: read to monitor, backup to back up or \
                     export, admin for the rest"
                )
                .into()
            }
            RequestError::Rejected(text) => text.strip_prefix("ERR ").unwrap_or(&text).into(),
        }
    }
}

impl Connection {
    /// Connects to `HOST:PORT`, over TLS if TLS options are given.
    pub(crate) fn open(address: &str, trust: Option<&TlsOptions>) -> Result<Self, RequestError> {
        let io_error = |error| RequestError::Io { address: address.to_owned(), error };
        let stream = connect_tcp(address).map_err(io_error)?;
        let socket = stream.try_clone().map_err(io_error)?;
        let peer = stream.peer_addr();
        let is_local = peer.is_ok_and(|address| address.ip().to_canonical().is_loopback());
        let stream = match trust {
            None => Box::new(stream),
            Some(trust) => trust.wrap_stream(address, stream).map_err(io_error)?,
        };
        let (address, received) = (address.to_owned(), Vec::new());
        Ok(Self { address, is_local, socket: Some(socket), stream, received, at: 0 })
    }

    /// A connection of a node to one of its own shards.
    pub(crate) fn in_process(socket: UnixStream) -> Self {
        let (address, stream) = ("this node".into(), Box::new(socket));
        Self { address, is_local: true, socket: None, stream, received: Vec::new(), at: 0 }
    }

    pub(crate) fn set_read_timeout(&self, timeout: Duration) -> Result<(), RequestError> {
        let Some(socket) = &self.socket else { return Ok(()) };
        socket.set_read_timeout(Some(timeout)).map_err(|error| self.io_error(error))
    }

    /// Returns the stream and the bytes that were received but not yet parsed.
    pub(crate) fn into_parts(mut self) -> (Box<dyn Stream>, Vec<u8>) {
        (self.stream, self.received.split_off(self.at))
    }

    /// Sends a request and returns the text of the reply.
    pub(crate) fn call(&mut self, args: &[&str]) -> Result<String, RequestError> {
        self.call_with(args, text_of)
    }

    /// Sends a request whose reply is JSON.
    pub(crate) fn call_json<T: DeserializeOwned>(
        &mut self,
        args: &[&str],
    ) -> Result<T, RequestError> {
        self.call_with(args, |reply| serde_json::from_slice(reply.as_bytes()?).ok())
    }

    pub(crate) fn cluster_status(&mut self) -> Result<Status, Failure> {
        Ok(serde_json::from_str(&self.call(&["CLUSTER", "STATUS"])?)?)
    }

    pub(crate) fn select(&mut self, database: u64) -> Result<(), RequestError> {
        self.call(&["SELECT", &database.to_string()]).map(drop)
    }

    /// Sends a request and converts the reply with the callback, which returns `None` for an unexpected
    /// reply.
    pub(crate) fn call_with<T>(
        &mut self,
        args: &[impl AsRef<[u8]>],
        parse: impl FnOnce(&Value<'_>) -> Option<T>,
    ) -> Result<T, RequestError> {
        let args: Vec<&[u8]> = args.iter().map(AsRef::as_ref).collect();
        let mut request = Vec::new();
        encode_command(&mut request, &args);
        self.send(&request)?;
        self.receive(parse)
    }

    /// Sends requests. Call [`Connection::receive`] once for each of them.
    pub(crate) fn send(&mut self, requests: &[u8]) -> Result<(), RequestError> {
        let sent = self.stream.write_all(requests).and_then(|()| self.stream.flush());
        sent.map_err(|error| self.io_error(error))
    }

    /// Waits for the next reply.
    pub(crate) fn receive<T>(
        &mut self,
        parse: impl FnOnce(&Value<'_>) -> Option<T>,
    ) -> Result<T, RequestError> {
        let invalid = |text: &str| io::Error::new(io::ErrorKind::InvalidData, text);
        let mut parser = ReplyParser::new();
        let error = loop {
            let Ok(reply) = parser.next(&self.received[self.at..]) else {
                break invalid("the reply is not valid RESP");
            };
            if let Some((len, value)) = reply {
                let reply = match &value {
                    Value::Error(error) => Err(RequestError::Rejected(lossy_string(error))),
                    other => parse(other).ok_or_else(|| self.io_error(invalid("unexpected reply"))),
                };
                self.at += len;
                return reply;
            }
            self.received.drain(..std::mem::take(&mut self.at));
            let mut chunk = [0; 64 << 10];
            match self.stream.read(&mut chunk) {
                Ok(0) => break io::ErrorKind::UnexpectedEof.into(),
                Ok(len) => self.received.extend_from_slice(&chunk[..len]),
                // A read with a timeout is not restarted after a signal.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => break error,
            }
        };
        Err(self.io_error(error))
    }

    fn io_error(&self, error: io::Error) -> RequestError {
        let error = io::Error::new(error.kind(), explain(&error));
        RequestError::Io { address: self.address.clone(), error }
    }
}

/// Connects to `HOST:PORT`.
pub(crate) fn connect_tcp(address: &str) -> io::Result<TcpStream> {
    let mut failed = io::Error::from(io::ErrorKind::NotFound);
    for address in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, IO_TIMEOUT) {
            Ok(stream) => {
                stream.set_read_timeout(Some(IO_TIMEOUT))?;
                stream.set_write_timeout(Some(IO_TIMEOUT))?;
                return Ok(stream);
            }
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

/// The text of a string reply.
pub(crate) fn text_of(reply: &Value<'_>) -> Option<String> {
    reply.as_bytes().map(lossy_string)
}

/// The elements of a reply that is a list of strings.
pub(crate) fn strings_of(reply: &Value<'_>) -> Option<Vec<Vec<u8>>> {
    reply.items().iter().map(|item| item.as_bytes().map(<[u8]>::to_vec)).collect()
}

/// The cursor and the keys in a reply to SCAN.
pub(crate) fn page_of(reply: &Value<'_>) -> Option<(String, Vec<Vec<u8>>)> {
    let [cursor, names @ Value::Array(_)] = reply.items() else { return None };
    text_of(cursor).zip(strings_of(names))
}

/// The value of a field of INFO.
pub(crate) fn info_field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// The value of `name=value` in a line of CLIENT LIST.
pub(crate) fn client_field<'a>(line: &'a str, name: &str) -> &'a str {
    let mut pairs = line.split(' ').filter_map(|pair| pair.split_once('='));
    pairs.find(|(known, _)| *known == name).map_or("", |(_, value)| value)
}

/// Decodes bytes as UTF-8, lossily.
pub(crate) fn lossy_string(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_parse_with_or_without_port_and_brackets() {
        for (text, address) in [
            ("cache", "cache:6379"),
            ("10.0.0.1:7000", "10.0.0.1:7000"),
            ("[::1]:7000", "[::1]:7000"),
            ("::1:7000", "[::1]:7000"),
            ("::1", "[::1]:6379"),
        ] {
            assert_eq!(parse_address(text, PORT_DEFAULT).unwrap(), address, "{text}");
        }
        for text in ["33000", "", "a:b", "http://a"] {
            let rejection = parse_address(text, PORT_DEFAULT).unwrap_err();
            assert!(rejection.code == 2 && rejection.text.contains(text), "{rejection:?}");
        }
        for text in ["redis://:secret@a:1", "redis://a:1?password=secret"] {
            assert!(!parse_address(text, PORT_DEFAULT).unwrap_err().text.contains("secret"));
        }
    }

    #[test]
    fn the_default_address_follows_the_bind_setting() {
        for (bind, address) in [
            ("127.0.0.1", "127.0.0.1:1"),
            ("*", "127.0.0.1:1"),
            ("::", "[::1]:1"),
            ("10.0.0.1,127.0.0.1", "127.0.0.1:1"),
            ("10.0.0.1", "10.0.0.1:1"),
        ] {
            let bind = velodrome_config::parse_bind(bind).unwrap();
            assert_eq!(local_address(&Config { bind, ..Config::default() }, 1), address);
        }
    }
}
