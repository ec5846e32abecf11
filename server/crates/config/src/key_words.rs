//! What a key without an equivalent setting asks for, judged by its words.
//!
//! Other caches share no schema. Most of their keys can be ignored, but not a protection, and not a
//! misspelt setting.

use serde_json::Value;

use super::rules::Requirement;
use super::settings;

const AUTH: &[&str] = &["auth", "authentication", "authorization"];
/// Sections for authentication that may hold other features too.
const SECURITY: &[&str] = &["security", "acl", "jwt"];
const TLS: &[&str] = &["tls", "ssl", "https", "mtls"];
const CERTIFICATE: &[&str] = &["cert", "certs", "certificate"];
const CLIENT: &[&str] = &["client", "clients", "mutual", "mtls"];
const ENCRYPTION: &[&str] = &["encrypt", "encryption"];
const SWITCH: &[&str] = &["enabled", "enable", "required", "require", "use", "verify"];

/// The words of a key such as `security.tls.requireClientCert`, in lower case.
pub(crate) struct KeyWords {
    sections: Vec<String>,
    /// Never empty.
    name: Vec<String>,
}

impl KeyWords {
    pub(crate) fn of(key: &str) -> Self {
        let words = |text| kebab_case(text).split(['.', '-']).map(str::to_owned).collect();
        let (sections, name) = key.rsplit_once('.').unwrap_or(("", key));
        Self { sections: words(sections), name: words(name) }
    }

    /// The protection that a key such as `tls.enabled` or `requireAuth` switches on or off.
    pub(crate) fn switched_protection(&self) -> Option<Requirement> {
        let known = [SWITCH, AUTH, SECURITY, TLS, CERTIFICATE, CLIENT, ENCRYPTION].concat();
        let is_switch = self.name.iter().all(|word| known.contains(&word.as_str()));
        // `clientCert` is a path, unlike `requireClientCert`.
        let is_path = has_any(&self.name, CERTIFICATE) && !has_any(&self.name, SWITCH);
        if !is_switch || is_path {
            None
        } else if self.has(TLS) || self.has(CERTIFICATE) {
            Some(match (self.has(&["cluster", "replication"]), self.has(CLIENT)) {
                (true, _) => Requirement::ClusterTls,
                (false, true) => Requirement::ClientCertificates,
                (false, false) => Requirement::TlsPort,
            })
        } else if self.has(ENCRYPTION) {
            Some(Requirement::Unsupported(
                "a node does not encrypt stored data: remove this, and use an encrypted file system",
            ))
        } else {
            // `security.enabled`, but not `security.cors.enabled`.
            let mut nearest = self.name.iter().chain(self.sections.last());
            let is_auth = self.has(AUTH) || nearest.any(|word| SECURITY.contains(&word.as_str()));
            is_auth.then_some(Requirement::Password)
        }
    }

    /// The protection that a key asks for by listing credentials or addresses.
    pub(crate) fn listed_protection(&self) -> Option<Requirement> {
        if self.has(&["whitelist", "allowlist", "blacklist", "denylist", "ips"]) {
            return Some(Requirement::Unsupported(
                "a node does not filter clients by address: remove this, and use a firewall",
            ));
        }
        let name = self.name.concat();
        let endings =
            ["key", "keys", "token", "tokens", "secret", "users", "password", "passwords"];
        let is_credential =
            name.starts_with("password") || endings.iter().any(|it| name.ends_with(it));
        // Elsewhere, such as in `consul.token`, it is for another server. "" is the top level.
        let is_own = self.is_about_auth()
            || name.starts_with("apikey") && has_any(&self.sections, &["", "server", "http"]);
        (is_credential && is_own && !self.has(TLS)).then_some(Requirement::Password)
    }

    /// The API key or token in this key's value, if there is only one and it has all rights.
    pub(crate) fn sole_api_key(&self, text: &str) -> Option<String> {
        if !["apikey", "apikeys", "token", "tokens", "authtoken"].contains(&&*self.name.concat()) {
            return None;
        }
        match serde_json::from_str::<Vec<Value>>(text).as_deref() {
            Ok([only]) if only["role"] == "admin" => {
                only["key"].as_str().filter(|key| !key.is_empty()).map(str::to_owned)
            }
            Ok(_) => None,
            // A list of strings has been joined by commas.
            Err(_) => (!text.contains(',')).then(|| text.into()),
        }
    }

    /// The name from which this key differs by a slip. The test is strict, because a key that merely
    /// resembles a setting must not stop the start.
    pub(crate) fn misspelt(&self) -> Option<&'static str> {
        if self.name == ["enabled"] {
            let section = self.sections.last()?;
            return ["persistence", "authentication", "security"]
                .into_iter()
                .find(|it| is_slip(section, it));
        }
        let has_unit = ["ms", "s", "kb", "mb", "gb"].contains(&self.name.last()?.as_str());
        let (typed, names) = (self.name.concat(), settings::all().flat_map(|(_, it)| it.names()));
        let mut names = names.map(|it| it.name).chain(["password"]);
        names.find(|name| is_slip(&typed, &name.replace('-', ""))).filter(|_| !has_unit)
    }

    pub(crate) fn is_about_auth(&self) -> bool {
        self.has(AUTH) || self.has(SECURITY)
    }

    pub(crate) fn is_in_tls_section(&self) -> bool {
        has_any(&self.sections, TLS)
    }

    fn has(&self, wanted: &[&str]) -> bool {
        has_any(&self.sections, wanted) || has_any(&self.name, wanted)
    }
}

fn has_any(words: &[String], wanted: &[&str]) -> bool {
    words.iter().any(|word| wanted.contains(&word.as_str()))
}

fn is_slip(typed: &str, name: &str) -> bool {
    let slips_max = match name.len() {
        ..6 => return false,
        6..10 => 1,
        10.. => 2,
    };
    name.len().abs_diff(typed.len()) <= slips_max && strsim::osa_distance(name, typed) <= slips_max
}

/// Converts `maxItems`, `MaxItems` and `max_items` to `max-items`.
pub(crate) fn kebab_case(name: &str) -> String {
    let mut dashed = String::new();
    let mut previous = '-';
    for letter in name.chars() {
        if letter.is_ascii_uppercase()
            && (previous.is_ascii_lowercase() || previous.is_ascii_digit())
        {
            dashed.push('-');
        }
        dashed.push(if letter == '_' { '-' } else { letter.to_ascii_lowercase() });
        previous = letter;
    }
    dashed
}
