//! Parsers for addresses, ports, CPU sets, node names, peers and CORS origins.
//!
//! `parse` must accept what `show` prints.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use velodrome_tuning::CpuSet;

use super::settings::{BIND_ADDRESSES_MAX, HOST_LEN_MAX, NODE_ID_LEN_MAX, PEERS_MAX};

/// Parses addresses separated by commas or spaces. `*` means every address, `localhost` the IPv4
/// loopback address.
pub fn parse_bind(text: &str) -> Result<Vec<IpAddr>, String> {
    let mut addresses: Vec<IpAddr> = Vec::new();
    for word in words(text) {
        let bare = word.strip_prefix('[').and_then(|w| w.strip_suffix(']')).unwrap_or(word);
        let found: &[IpAddr] = match bare {
            "*" => &[IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)],
            "localhost" => &[IpAddr::V4(Ipv4Addr::LOCALHOST)],
            _ => &[bare.parse().map_err(|_| {
                format!(
                    "'{word}' is not an IP address: expected, for example, 127.0.0.1, ::1, 0.0.0.0 or *"
                )
            })?],
        };
        for address in found {
            if !addresses.contains(address) {
                addresses.push(*address);
            }
        }
    }
    match addresses.len() {
        0 => Err("no address: expected, for example, 127.0.0.1 or ::1".into()),
        1..=BIND_ADDRESSES_MAX => Ok(addresses),
        count => Err(format!("{count} addresses: expected at most {BIND_ADDRESSES_MAX}")),
    }
}

pub(crate) fn show_bind(addresses: &[IpAddr], separator: &str) -> String {
    addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(separator)
}

/// Parses a port such as `6379` or `:6379`. 0 disables the listener.
pub(crate) fn parse_port(text: &str) -> Result<u16, String> {
    let digits = text.trim();
    let digits = digits.strip_prefix(':').unwrap_or(digits);
    let number = digits.bytes().all(|b| b.is_ascii_digit()).then(|| digits.parse().ok()).flatten();
    number.ok_or_else(|| format!("'{text}' is not a port: expected 0 (disabled) to 65535"))
}

/// Parses a set of CPUs such as `0,2-5`. Whether the host has them is checked later.
pub(crate) fn parse_cores(text: &str) -> Result<String, String> {
    CpuSet::parse(text).map(|cores| cores.to_string())
}

/// Checks the name of a node or a zone: letters, digits, `.`, `_` and `-`.
pub(crate) fn parse_name(text: &str) -> Result<String, String> {
    let id = text.trim();
    let has_valid_chars = id.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
    if has_valid_chars && (1..=NODE_ID_LEN_MAX).contains(&id.len()) {
        return Ok(id.into());
    }
    Err(format!("'{text}' is not a name: expected 1 to {NODE_ID_LEN_MAX} of A-Z a-z 0-9 . _ -"))
}

/// A host with an optional port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// A name or an IP address, without brackets.
    pub host: String,
    /// The port, if one was given.
    pub port: Option<u16>,
    /// The HTTP port of a local node that was given by URL. Its peer port is derived from this.
    pub http_port: Option<u16>,
}

impl Address {
    /// Parses `HOST`, `HOST:PORT`, `[IPV6]` or `[IPV6]:PORT`.
    pub fn parse(text: &str) -> Option<Address> {
        let (host, port) = match text.strip_prefix('[') {
            Some(rest) => {
                let (host, rest) = rest.split_once(']')?;
                host.parse::<Ipv6Addr>().ok()?;
                (host, if rest.is_empty() { None } else { Some(rest.strip_prefix(':')?) })
            }
            None => text.split_once(':').map_or((text, None), |(host, port)| (host, Some(port))),
        };
        let port = match port {
            Some(port) => Some(parse_port(port).ok().filter(|port| *port != 0)?),
            None => None,
        };
        let valid = |b: u8| b.is_ascii_alphanumeric() || b".-_:".contains(&b);
        let valid = (1..=HOST_LEN_MAX).contains(&host.len()) && host.bytes().all(valid);
        valid.then(|| Address { host: host.into(), port, http_port: None })
    }

    /// The address as `HOST:PORT`, with `port` if none was given.
    pub fn with_port(&self, port: u16) -> String {
        let port = self.port.or(Some(port));
        Address { host: self.host.clone(), port, http_port: None }.to_string()
    }

    /// The node's HTTP address, if it was given by URL.
    pub fn http_address(&self) -> String {
        Address { host: self.host.clone(), port: self.http_port, http_port: None }.to_string()
    }

    pub(super) fn is_local(&self) -> bool {
        let ip = self.host.parse::<IpAddr>();
        self.host.eq_ignore_ascii_case("localhost") || ip.is_ok_and(|ip| ip.is_loopback())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = &self.host;
        if self.http_port.is_some() {
            return write!(f, "http://{}", self.http_address());
        }
        if host.contains(':') { write!(f, "[{host}]") } else { write!(f, "{host}") }?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

/// Parses comma-separated nodes as `host`, `host:port` or `http://host:port`. Node-to-node traffic
/// is not HTTP, so a URL's port serves only to distinguish nodes on this host.
pub fn parse_peers(text: &str) -> Result<Vec<Address>, String> {
    let mut peers = Vec::new();
    for word in words(text) {
        let url = word.strip_prefix("http://").or(word.strip_prefix("https://"));
        let bare = url.map_or(word, |rest| rest.trim_end_matches('/'));
        let address = Address::parse(bare).ok_or_else(|| {
            format!("'{word}' is not a node address: expected host, host:port or http://host:port")
        })?;
        peers.push(match url {
            None => address,
            Some(_) => {
                let http_port = address.port.filter(|_| address.is_local());
                Address { port: None, http_port, ..address }
            }
        });
    }
    if peers.len() > PEERS_MAX {
        return Err(format!("{} nodes: expected at most {PEERS_MAX}", peers.len()));
    }
    Ok(peers)
}

/// Formats addresses in the syntax of `--peers`.
pub fn show_peers(peers: &[Address]) -> String {
    peers.iter().map(Address::to_string).collect::<Vec<_>>().join(",")
}

/// The CORS wildcard.
pub const ANY_ORIGIN: &str = "*";

/// Parses comma-separated CORS origins: `https://host` or `https://host:port`.
pub(crate) fn parse_origins(text: &str) -> Result<Vec<String>, String> {
    let origin = |word: &str| {
        if word == ANY_ORIGIN {
            return Ok(word.to_owned());
        }
        let origin = word.trim_end_matches('/');
        let host = origin.strip_prefix("http://").or(origin.strip_prefix("https://"));
        match host.filter(|host| !host.contains(['/', '*']) && !host.is_empty()) {
            Some(_) => Ok(origin.to_ascii_lowercase()),
            None => Err(format!(
                "'{word}' is not an origin: expected https://host, https://host:port or *"
            )),
        }
    };
    words(text).map(origin).collect()
}

/// Parses the address advertised to clients; an empty string means none.
pub(crate) fn parse_announce(text: &str) -> Result<Option<Address>, String> {
    match text.trim() {
        "" => Ok(None),
        text => Address::parse(text).map(Some).ok_or_else(|| {
            format!("'{text}' is not an address: expected host or host:port, without http://")
        }),
    }
}

/// Where a stopping node sends the clients that ask for maintenance notifications.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum MovingAddress {
    /// To another node, if they have connected to this one's advertised address.
    Auto,
    /// Nowhere. It is the default, because a node cannot know how its clients have found it.
    #[default]
    Off,
    /// To a proxy in front of all nodes.
    Proxy(Address),
}

impl MovingAddress {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        match text.trim().to_ascii_lowercase().as_str() {
            "auto" => Ok(Self::Auto),
            "off" | "no" | "none" | "false" => Ok(Self::Off),
            _ => Ok(parse_announce(text)?.map_or(Self::Off, Self::Proxy)),
        }
    }

    pub(crate) fn show(&self) -> String {
        match self {
            Self::Auto => "auto".into(),
            Self::Off => "off".into(),
            Self::Proxy(address) => address.to_string(),
        }
    }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', ' ', '\t', '\n']).filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_accepts_ip_addresses_localhost_and_wildcard() {
        let list = parse_bind("127.0.0.1, ::1 [::1] localhost").unwrap();
        assert_eq!(show_bind(&list, ","), "127.0.0.1,::1");
        assert_eq!(show_bind(&parse_bind("*").unwrap(), " "), "0.0.0.0 ::");
        for text in ["", "example.com", "127.0.0.1:80", "300.0.0.1"] {
            assert!(parse_bind(text).is_err(), "{text}");
        }
    }

    #[test]
    fn ports_are_0_to_65535_with_an_optional_colon() {
        for (text, port) in [("6379", 6379), (":8080", 8080), ("0", 0), (" 65535 ", 65535)] {
            assert_eq!(parse_port(text), Ok(port));
        }
        for text in ["", ":", "65536", "-1", "+1", "http", "8080:"] {
            assert!(parse_port(text).is_err(), "{text}");
        }
    }

    #[test]
    fn cpu_lists_are_validated_and_normalised() {
        assert_eq!(parse_cores("0, 2-4,5").as_deref(), Ok("0,2-5"));
        for text in ["", "a", "5-2", "0-", "-1", "1-2-3"] {
            assert!(parse_cores(text).is_err(), "{text}");
        }
    }

    #[test]
    fn node_names_and_peer_addresses_are_validated_and_round_trip() {
        assert_eq!(parse_name("node-1.a_b").as_deref(), Ok("node-1.a_b"));
        assert!(parse_name("").is_err() && parse_name("a b").is_err());
        let peers = "10.0.0.2:7000,http://cache-2:8080/,[::1]:7000,cache-3,[::1]";
        let peers = parse_peers(peers).unwrap();
        assert_eq!(show_peers(&peers), "10.0.0.2:7000,cache-2,[::1]:7000,cache-3,[::1]");
        assert_eq!(parse_peers(&show_peers(&peers)), Ok(peers.clone()));
        let resolved: Vec<_> = peers.iter().map(|peer| peer.with_port(7946)).collect();
        assert_eq!(resolved[1..3], ["cache-2:7946", "[::1]:7000"]);
        let peers =
            parse_peers("http://localhost:8081,http://[::1]:8082/,http://LOCALHOST").unwrap();
        assert_eq!(show_peers(&peers), "http://localhost:8081,http://[::1]:8082,LOCALHOST");
        assert_eq!(parse_peers(&show_peers(&peers)), Ok(peers));
        for text in
            [":7000", "h:0", "h:x", "http://h:1/path", "::1", "[::1", "[]:1", "[h]:1", "a@b"]
        {
            assert!(parse_peers(text).is_err(), "{text}");
        }
        assert_eq!(parse_announce("a:1").unwrap().unwrap().port, Some(1));
        assert_eq!(parse_announce(""), Ok(None));
        assert!(parse_announce("http://a:1").is_err());
    }
}
