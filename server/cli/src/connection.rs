//! A connection to a running node, for one request at a time.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};
use velodrome_config::{Address, Config, TlsFiles};
use velodrome_protocol::resp::{ReplyParser, Value, encode_command};
use velodrome_tls::{client_config, own_client_config};

use crate::{NOT_UNDERSTOOD, Stop};

/// How long connecting, sending and each piece of a reply may take.
const PATIENCE: Duration = Duration::from_secs(10);
/// The port for Redis clients if `--connect` names none.
const PORT_DEFAULT: u16 = 6379;

/// Flags that say which node a sub-command asks.
#[derive(Args, Clone)]
pub(crate) struct Node {
    /// The node to ask [default: 127.0.0.1:6379, or where the node's own variables and file say]
    #[arg(long, value_name = "HOST:PORT", global = true)]
    connect: Option<String>,
    /// Log in as this user
    #[arg(long, value_name = "NAME", default_value = "default", global = true)]
    user: String,
    /// File with the user's password
    #[arg(long, value_name = "FILE", global = true)]
    password_file: Option<PathBuf>,
    /// Connect over TLS
    #[arg(long, global = true)]
    tls: bool,
    #[command(flatten)]
    pub(crate) trust: Trust,
}

/// Flags that say whom to trust over TLS, and what to show.
#[derive(Args, Clone)]
pub(crate) struct Trust {
    /// With TLS: certificates of the authorities to trust, in PEM
    #[arg(long, value_name = "FILE", global = true)]
    cacert: Option<PathBuf>,
    /// With TLS: certificate to show, if the node asks for one
    #[arg(long, value_name = "FILE", global = true, requires = "tls-key")]
    cert: Option<PathBuf>,
    /// With TLS: key of that certificate
    #[arg(id = "tls-key", long = "key", value_name = "FILE", global = true)]
    key: Option<PathBuf>,
    /// The files of the node itself, if this is its environment.
    #[arg(skip)]
    pub(crate) own: Option<TlsFiles>,
}

/// A connection that may be encrypted.
pub(crate) trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

impl Trust {
    /// Encrypts a connection to `HOST:PORT`.
    pub(crate) fn encrypt(&self, address: &str, stream: TcpStream) -> io::Result<Box<dyn Stream>> {
        let config = match (&self.cacert, &self.own) {
            (Some(authorities), _) => {
                client_config(authorities, self.cert.as_deref().zip(self.key.as_deref()))
            }
            (None, Some(own)) => own_client_config(own),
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

impl Node {
    /// Connects and authenticates.
    pub(crate) fn open(&self) -> Result<Connection, Stop> {
        let misused = |text: String| Stop { code: NOT_UNDERSTOOD, text };
        let own = self.connect.is_none().then(Config::of_environment);
        let address = self.address()?;
        let password = match &self.password_file {
            Some(path) => {
                let text = std::fs::read_to_string(path);
                let text = text.map_err(|error| misused(format!("{}: {error}", path.display())))?;
                Some(text.trim_end_matches(['\r', '\n']).to_owned())
            }
            None => own.as_ref().and_then(|own| own.requirepass.clone()).or_else(password),
        };
        let is_encrypted = self.tls || own.as_ref().is_some_and(has_only_tls);
        let trust = Trust { own: own.map(|own| own.tls), ..self.trust.clone() };
        let mut connection = Connection::open(&address, is_encrypted.then_some(&trust))?;
        if let Some(password) = password {
            connection.ask(&["AUTH", &self.user, &password])?;
        }
        Ok(connection)
    }

    /// The node's address with its port.
    pub(crate) fn address(&self) -> Result<String, Stop> {
        let Some(text) = &self.connect else {
            let own = Config::of_environment();
            let is_encrypted = has_only_tls(&own) || self.tls && own.tls_port != 0;
            let port = if is_encrypted { own.tls_port } else { own.resp_port };
            return Ok(own_address(&own, if port == 0 { PORT_DEFAULT } else { port }));
        };
        read_address(text, PORT_DEFAULT)
    }
}

fn has_only_tls(own: &Config) -> bool {
    own.resp_port == 0 && own.tls_port != 0
}

/// Where a node with these settings is reached from its own machine.
pub(crate) fn own_address(own: &Config, port: u16) -> String {
    let is_near = |ip: &&IpAddr| ip.is_loopback() || ip.is_unspecified();
    let ip = match own.bind.iter().find(is_near).or(own.bind.first()) {
        Some(IpAddr::V6(ip)) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        Some(ip) if !ip.is_unspecified() => *ip,
        _ => Ipv4Addr::LOCALHOST.into(),
    };
    SocketAddr::new(ip, port).to_string()
}

/// Reads what `--connect` names. Addresses of IPv6 need no brackets, because older nodes show them without.
pub(crate) fn read_address(text: &str, port_default: u16) -> Result<String, Stop> {
    let refused =
        |why: String| Stop { code: NOT_UNDERSTOOD, text: format!("--connect: '{text}' {why}") };
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(refused(format!(
            "is a port alone: expected HOST:PORT, such as 127.0.0.1:{text}"
        )));
    }
    let is_six = |host: &str| host.parse::<Ipv6Addr>().is_ok();
    let bracketed = match text.rsplit_once(':') {
        Some((host, port)) if is_six(host) && port.parse::<u16>().is_ok() => {
            format!("[{host}]:{port}")
        }
        _ if is_six(text) => format!("[{text}]"),
        _ => text.to_owned(),
    };
    let address = Address::parse(&bracketed).ok_or_else(|| refused("is not HOST:PORT".into()))?;
    Ok(address.with_port(port_default))
}

/// The password of the environment, which nodes and sub-commands share.
pub(crate) fn password() -> Option<String> {
    std::env::var("VELODROME_REQUIREPASS").ok().filter(|text| !text.is_empty())
}

pub(crate) struct Connection {
    address: String,
    /// Whether the node runs on this machine, as far as its address tells.
    pub(crate) is_local: bool,
    stream: Box<dyn Stream>,
    received: Vec<u8>,
}

/// What refusals begin with that are about the user's rights.
pub(crate) const NO_RIGHT: &str = "NOPERM ";

/// Why there is no answer.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The node has refused the request, in its own words.
    Refused(String),
    /// The node at this address cannot be reached, or does not speak RESP.
    Broken { address: String, error: io::Error },
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        const PASSWORD: &str = "set VELODROME_REQUIREPASS, or name a file with --password-file";
        let (code, text) = match failure {
            Failure::Broken { address, error } if error.kind() == io::ErrorKind::UnexpectedEof => (
                NOT_UNDERSTOOD,
                format!(
                    "{address} has closed the connection: if that port is for TLS, say --tls --cacert FILE"
                ),
            ),
            Failure::Broken { address, error } => (
                NOT_UNDERSTOOD,
                format!(
                    "no node answers at {address} ({error}): name one with --connect HOST:PORT"
                ),
            ),
            Failure::Refused(text) if text.starts_with("NOAUTH") => {
                (1, format!("the node wants a password: {PASSWORD}"))
            }
            Failure::Refused(text) if text.starts_with("WRONGPASS") => {
                (1, format!("the node refuses this user or password: {PASSWORD}"))
            }
            Failure::Refused(text) if text.starts_with(NO_RIGHT) => (
                1,
                format!(
                    "{}: an admin can allow it with ACL SETUSER, or make a key that is allowed to look at \
                     everything with velodrome api-key NAME --role read",
                    &text[NO_RIGHT.len()..]
                ),
            ),
            Failure::Refused(text) => (1, text.strip_prefix("ERR ").unwrap_or(&text).to_owned()),
        };
        Self { code, text }
    }
}

impl Connection {
    /// Connects to `HOST:PORT`, over TLS if it says whom to trust.
    pub(crate) fn open(address: &str, trust: Option<&Trust>) -> Result<Self, Failure> {
        let broken = |error| Failure::Broken { address: address.to_owned(), error };
        let stream = connected(address).map_err(broken)?;
        let peer = stream.peer_addr();
        let is_local = peer.is_ok_and(|address| address.ip().to_canonical().is_loopback());
        let stream = match trust {
            None => Box::new(stream),
            Some(trust) => trust.encrypt(address, stream).map_err(broken)?,
        };
        let (address, received) = (address.to_owned(), Vec::new());
        Ok(Self { address, is_local, stream, received })
    }

    /// The stream, and what has come from it and was not read yet.
    pub(crate) fn into_parts(self) -> (Box<dyn Stream>, Vec<u8>) {
        (self.stream, self.received)
    }

    /// Sends a request and returns the text of the reply.
    pub(crate) fn ask(&mut self, words: &[&str]) -> Result<String, Failure> {
        self.read(words, |reply| reply.as_bytes().map(text_of))
    }

    /// Sends a request and returns what `read` makes of the reply; `None` if it does not understand it.
    pub(crate) fn read<T>(
        &mut self,
        words: &[&str],
        read: impl FnOnce(&Value<'_>) -> Option<T>,
    ) -> Result<T, Failure> {
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        let mut request = Vec::new();
        encode_command(&mut request, &words);
        self.send(&request)?;
        self.receive(read)
    }

    /// Sends requests. Call [`Connection::receive`] once for each of them.
    pub(crate) fn send(&mut self, requests: &[u8]) -> Result<(), Failure> {
        self.stream
            .write_all(requests)
            .and_then(|()| self.stream.flush())
            .map_err(|error| self.broken(error))
    }

    /// Waits for the next reply.
    pub(crate) fn receive<T>(
        &mut self,
        read: impl FnOnce(&Value<'_>) -> Option<T>,
    ) -> Result<T, Failure> {
        self.next_reply(read).unwrap_or_else(|error| Err(self.broken(error)))
    }

    fn broken(&self, error: io::Error) -> Failure {
        Failure::Broken { address: self.address.clone(), error }
    }

    fn next_reply<T>(
        &mut self,
        read: impl FnOnce(&Value<'_>) -> Option<T>,
    ) -> io::Result<Result<T, Failure>> {
        let invalid = |text: &str| io::Error::new(io::ErrorKind::InvalidData, text.to_owned());
        let mut parser = ReplyParser::new();
        let mut piece = [0; 16 << 10];
        loop {
            let reply = parser.next(&self.received).map_err(|_| invalid("this is not RESP"))?;
            if let Some((len, value)) = reply {
                let answer = match &value {
                    Value::Error(error) => Err(Failure::Refused(text_of(error))),
                    other => Ok(read(other).ok_or_else(|| invalid("the reply is not understood"))?),
                };
                self.received.drain(..len);
                return Ok(answer);
            }
            match self.stream.read(&mut piece)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                len => self.received.extend_from_slice(&piece[..len]),
            }
        }
    }
}

/// Connects to `HOST:PORT`.
pub(crate) fn connected(address: &str) -> io::Result<TcpStream> {
    let mut failed = io::Error::from(io::ErrorKind::NotFound);
    for address in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, PATIENCE) {
            Ok(stream) => {
                stream.set_read_timeout(Some(PATIENCE))?;
                stream.set_write_timeout(Some(PATIENCE))?;
                return Ok(stream);
            }
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

/// Bytes as text that a terminal can show.
pub(crate) fn text_of(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_as_people_write_them_and_nodes_show_them() {
        for (text, address) in [
            ("cache", "cache:6379"),
            ("10.0.0.1:7000", "10.0.0.1:7000"),
            ("[::1]:7000", "[::1]:7000"),
            ("::1:7000", "[::1]:7000"),
            ("::1", "[::1]:6379"),
        ] {
            assert_eq!(read_address(text, PORT_DEFAULT).unwrap(), address, "{text}");
        }
        for text in ["33000", "", "a:b", "http://a"] {
            let refusal = read_address(text, PORT_DEFAULT).unwrap_err();
            assert!(refusal.code == 2 && refusal.text.contains(text), "{refusal:?}");
        }
    }

    #[test]
    fn a_node_is_asked_where_it_listens() {
        for (bind, address) in [
            ("127.0.0.1", "127.0.0.1:1"),
            ("*", "127.0.0.1:1"),
            ("::", "[::1]:1"),
            ("10.0.0.1,127.0.0.1", "127.0.0.1:1"),
            ("10.0.0.1", "10.0.0.1:1"),
        ] {
            let bind = velodrome_config::parse_bind(bind).unwrap();
            assert_eq!(own_address(&Config { bind, ..Config::default() }, 1), address);
        }
    }
}
