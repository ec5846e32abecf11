//! The other server of a migration: its URL, and how to reach it, through a Sentinel if need be.

use percent_encoding::percent_decode_str;
use velodrome_config::Address;
use velodrome_protocol::resp::Value;

use crate::connection::{Connection, RequestError, TlsOptions, parse_address, text_of};
use crate::{Failure, usage_error};

const PORT: u16 = 6379;
pub(super) const SLOTS_MOVED: &str = "slots of the source's cluster have moved or are moving, so keys may be \
    missing. When its resharding or failover is over, empty the node and run this command again";

/// A parsed URL.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Url {
    pub(super) is_redis: bool,
    pub(super) is_encrypted: bool,
    pub(super) user: String,
    pub(super) password: String,
    pub(super) address: Address,
    pub(super) database: Option<u64>,
    /// Which of a Sentinel's masters is meant.
    master: Option<String>,
}

impl Url {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://")?;
        let fragment = rest.rsplit_once('#').filter(|(_, name)| !name.contains('@'));
        let (rest, master) =
            fragment.map_or((rest, None), |(rest, name)| (rest, Some(name.into())));
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, host) = host.rsplit_once('@').unwrap_or(("", host));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let decoded = |text| Some(percent_decode_str(text).decode_utf8().ok()?.into_owned());
        let database = if path.is_empty() { None } else { Some(path.parse().ok()?) };
        let is_redis = match scheme {
            "redis" | "rediss" => true,
            "memcached" if login.is_empty() && path.is_empty() => false,
            _ => return None,
        };
        let (user, password, address) = (decoded(user)?, decoded(password)?, Address::parse(host)?);
        Some(Self {
            is_redis,
            is_encrypted: scheme == "rediss",
            user,
            password,
            address,
            database,
            master,
        })
    }

    /// The same login at an address that a server has reported.
    pub(super) fn at(&self, address: &str) -> Result<Self, Failure> {
        let parsed = parse_address(address, PORT).ok().and_then(|it| Address::parse(&it));
        let invalid = || usage_error(format!("{} is no valid address", address.escape_debug()));
        Ok(Self { address: parsed.ok_or_else(invalid)?, ..self.clone() })
    }

    /// `HOST:PORT`.
    pub(super) fn endpoint(&self) -> String {
        self.address.with_port(PORT)
    }
}

/// The server that a URL leads to.
pub(super) struct Located {
    pub(super) url: Url,
    pub(super) connection: Connection,
    /// The addresses of its replicas, as far as a Sentinel has named them.
    pub(super) replicas: Vec<String>,
}

/// Connects and authenticates. If the URL leads to a Sentinel, connects to its master, with the same password.
pub(super) fn locate(
    url: &Url,
    tls: &TlsOptions,
    explain: fn(RequestError) -> Failure,
) -> Result<Located, Failure> {
    let open = |url: &Url| {
        let mut connection = Connection::open(&url.endpoint(), url.is_encrypted.then_some(tls))?;
        let mut args = vec!["AUTH", &url.user, &url.password];
        args.retain(|word| !word.is_empty());
        let login = (!url.password.is_empty()).then(|| connection.call(&args)).transpose();
        Ok((connection, login))
    };
    let (mut url, mut replicas) = (url.clone(), Vec::new());
    let (mut connection, mut login) = open(&url).map_err(explain)?;
    // A Sentinel often has no password, and then refuses AUTH.
    if connection.call(&["INFO", "server"]).is_ok_and(|it| it.contains("_mode:sentinel")) {
        let masters = connection.call_with(&["SENTINEL", "MASTERS"], parse_servers);
        let (name, address) = choose_master(masters.map_err(explain)?, url.master.as_deref())?;
        // If it refuses, the master still names those that are connected.
        let known = connection.call_with(&["SENTINEL", "REPLICAS", &name], parse_servers);
        let addresses = known.into_iter().flatten().map(|(_, address)| address);
        // An importer has no port.
        replicas.extend(addresses.filter(|address| !address.ends_with(":0")));
        url = url.at(&address)?;
        (connection, login) = open(&url).map_err(explain)?;
    }
    login.map(|_| Located { url, connection, replicas }).map_err(explain)
}

/// The name and the address of each server in a Sentinel's list.
fn parse_servers(reply: &Value<'_>) -> Option<Vec<(String, String)>> {
    let server = |it: &Value<'_>| {
        let field = |name| text_of(it.field(name)?);
        Some((field("name")?, format!("{}:{}", field("ip")?, field("port")?)))
    };
    reply.items().iter().map(server).collect()
}

fn choose_master(
    masters: Vec<(String, String)>,
    name: Option<&str>,
) -> Result<(String, String), Failure> {
    let mut matching = masters.iter().filter(|it| name.is_none_or(|name| it.0 == name));
    if let (Some(master), None) = (matching.next(), matching.next()) {
        return Ok(master.clone());
    }
    let names: Vec<_> = masters.iter().map(|it| it.0.escape_debug().to_string()).collect();
    Err(usage_error(format!(
        "the URL must end with #NAME, where NAME is one of this Sentinel's masters: {}",
        names.join(", ")
    )))
}

/// Connects to the source of an import.
pub(super) fn connect(url: &Url, tls: &TlsOptions) -> Result<Connection, Failure> {
    locate(url, tls, source_error).map(|it| it.connection)
}

/// Converts a failed request to the source of an import into an error for the user.
pub(super) fn source_error(failure: RequestError) -> Failure {
    let has_code = |text: &str, codes: &[&str]| codes.iter().any(|it| text.starts_with(it));
    match failure {
        RequestError::Io { address, error } => {
            usage_error(format!("cannot reach Redis at {address}: {error}"))
        }
        RequestError::Rejected(text) if has_code(&text, &["NOAUTH", "WRONGPASS"]) => {
            "the source requires a valid password: set VELODROME_IMPORT_URL to redis://:PASSWORD@HOST".into()
        }
        RequestError::Rejected(text) if has_code(&text, &["MOVED ", "ASK "]) => SLOTS_MOVED.into(),
        RequestError::Rejected(text) => format!("the source rejected a command: {text}").into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_urls_are_parsed() {
        let url = Url::parse("redis://me:p%40ss@cache.example:7000/3").unwrap();
        assert_eq!((url.user.as_str(), url.password.as_str()), ("me", "p@ss"));
        assert_eq!(
            (url.address.to_string().as_str(), url.database),
            ("cache.example:7000", Some(3))
        );
        let url = Url::parse("redis://:secret@[::1]").unwrap();
        assert_eq!((url.user.as_str(), url.password.as_str(), url.database), ("", "secret", None));
        let url = Url::parse("redis://:a#b@sentinel:26379/1#cache").unwrap();
        assert_eq!(
            (url.password.as_str(), url.database, url.master.as_deref()),
            ("a#b", Some(1), Some("cache"))
        );
        assert_eq!(Url::parse("redis://:a#b@host").unwrap().master, None);
        assert!(Url::parse("rediss://10.0.0.1").unwrap().is_encrypted);
        assert!(!Url::parse("memcached://10.0.0.1").unwrap().is_redis);
        for wrong in [
            "10.0.0.1:6379",
            "http://a",
            "redis://",
            "redis://a/b",
            "memcached://a/1",
            "redis://a:x",
        ] {
            assert_eq!(Url::parse(wrong), None, "{wrong}");
        }
    }
}
