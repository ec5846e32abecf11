//! Parses cache addresses, from a bare host name to a full URL.

use redis::{ConnectionInfo, IntoConnectionInfo};

use crate::error::Error;

/// Several addresses are separated by commas.
pub(crate) fn parse(addresses: &str) -> Result<Vec<ConnectionInfo>, Error> {
    let infos = split(addresses).into_iter().map(parse_one).collect::<Result<Vec<_>, _>>()?;
    if infos.is_empty() { Err(invalid("no address given")) } else { Ok(infos) }
}

fn invalid(reason: &str) -> Error {
    let expected = "expected HOST, HOST:PORT, redis://HOST:PORT or \
                    redis://USER:PASSWORD@HOST:PORT (rediss:// for TLS)";
    Error::Setup(format!("invalid cache address: {reason}; {expected}").into())
}

/// Splits at commas, except inside a password: there an `@` follows before the next address.
fn split(addresses: &str) -> Vec<&str> {
    let (mut parts, mut start) = (Vec::new(), 0);
    for (at, _) in addresses.match_indices(',') {
        let rest = &addresses[at + 1..];
        let same = rest.find("://").map_or(rest, |next| &rest[..next]);
        if !same.contains('@') {
            parts.push(&addresses[start..at]);
            start = at + 1;
        }
    }
    parts.push(&addresses[start..]);
    parts.into_iter().map(str::trim).filter(|part| !part.is_empty()).collect()
}

fn parse_one(address: &str) -> Result<ConnectionInfo, Error> {
    let has_scheme = address.contains("://") || address.starts_with("unix:");
    let scheme = if has_scheme { "" } else { "redis://" };
    format!("{scheme}{address}").into_connection_info().map_err(|error| {
        // Strip the credentials, because the error may be logged.
        let redacted = address.rsplit('@').next().unwrap_or_default();
        invalid(&format!("`{redacted}`: {error}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_hosts_urls_and_lists() {
        let found = |addresses: &str| {
            let infos = parse(addresses).unwrap();
            let shown = |info: &ConnectionInfo| {
                let password = info.redis_settings().password().unwrap_or_default();
                format!("{} {password}", info.addr()).trim().to_owned()
            };
            infos.iter().map(shown).collect::<Vec<_>>()
        };
        assert_eq!(found("localhost"), ["localhost:6379"]);
        assert_eq!(found(" 127.0.0.1:7000 "), ["127.0.0.1:7000"]);
        assert_eq!(found("redis://a,b:7000, c,"), ["a:6379", "b:7000", "c:6379"]);
        assert_eq!(found("redis://:p,w@a,redis://:p,w@b"), ["a:6379 p,w", "b:6379 p,w"]);
    }

    #[test]
    fn error_shows_the_expected_format_and_hides_the_password() {
        for invalid in ["http://:secret@a", "redis://:secret@a:port", "", " , "] {
            let text = parse(invalid).unwrap_err().to_string();
            assert!(text.contains("redis://HOST:PORT") && !text.contains("secret"), "{text}");
        }
    }
}
