//! The settings for S3: flags, then the variables and files of Amazon's tools.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use clap::{Args, ValueEnum};
use rusty_s3::{Credentials, UrlStyle};
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};
use ureq::{Agent, Proxy};

use crate::{Failure, unreadable, usage_error};

const REGION_DEFAULT: &str = "us-east-1";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const IO_TIMEOUT: Duration = Duration::from_secs(60);

// Flags for `s3://` locations. A doc comment would replace the description of each command that has them.
#[derive(Args)]
pub(crate) struct S3Options {
    /// URL of the S3-compatible server [default: AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL, ~/.aws/config, or Amazon S3]
    #[arg(long, value_name = "URL")]
    s3_endpoint: Option<String>,
    /// Region of the bucket [default: AWS_REGION, AWS_DEFAULT_REGION, ~/.aws/config, or us-east-1]
    #[arg(long, value_name = "NAME")]
    s3_region: Option<String>,
    /// Whether URLs have the bucket in the path or in the host name [default: ~/.aws/config, or auto]
    #[arg(long, value_name = "STYLE")]
    s3_addressing: Option<Addressing>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Addressing {
    Auto,
    Path,
    Virtual,
}

/// The selected profile in the files of Amazon's tools.
pub(super) struct Profile {
    name: String,
    credentials: String,
    config: String,
}

impl S3Options {
    pub(super) fn bucket(
        &self,
        name: &str,
        profile: &Profile,
    ) -> Result<rusty_s3::Bucket, Failure> {
        let variables = ["AWS_REGION", "AWS_DEFAULT_REGION"];
        let region = self.s3_region.clone().or_else(|| variables.into_iter().find_map(variable));
        let region =
            region.unwrap_or_else(|| profile.get("region").unwrap_or(REGION_DEFAULT).into());
        let endpoint = self.s3_endpoint.clone().or_else(|| profile.endpoint("s3"));
        let addressing = match (self.s3_addressing, profile.get("s3.addressing_style")) {
            (Some(given), _) => given,
            (None, text) => Addressing::from_str(text.unwrap_or("auto"), true).map_err(|_| {
                usage_error("the AWS profile's addressing_style must be auto, path or virtual")
            })?,
        };
        // Amazon's certificates do not cover names with further dots.
        let is_label = name.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        let style = match addressing {
            Addressing::Auto if endpoint.is_none() && is_label => UrlStyle::VirtualHost,
            Addressing::Virtual => UrlStyle::VirtualHost,
            Addressing::Auto | Addressing::Path => UrlStyle::Path,
        };
        let url = service_url("s3", endpoint, &region).parse().ok();
        let bucket =
            url.and_then(|url| rusty_s3::Bucket::new(url, style, name.to_owned(), region).ok());
        bucket.ok_or_else(|| {
            usage_error(
                "invalid S3 endpoint or region: expected https://HOST[:PORT], and a name such as \
                 eu-west-1. Virtual addressing needs a host name",
            )
        })
    }
}

impl Profile {
    pub(super) fn read() -> Result<Self, Failure> {
        Ok(Self {
            name: variable("AWS_PROFILE").unwrap_or_else(|| "default".into()),
            credentials: read_file("AWS_SHARED_CREDENTIALS_FILE", "credentials")?,
            config: read_file("AWS_CONFIG_FILE", "config")?,
        })
    }

    /// `None` for Amazon's own.
    pub(super) fn endpoint(&self, service: &str) -> Option<String> {
        let nested = format!("{service}.endpoint_url");
        let services = self.get("services").map(|name| format!("services {name}"));
        let configured = services.and_then(|section| setting(&self.config, &section, &nested));
        let configured = configured.or(self.get(&nested)).or(self.get("endpoint_url"));
        variable(&format!("AWS_ENDPOINT_URL_{}", service.to_ascii_uppercase()))
            .or_else(|| variable("AWS_ENDPOINT_URL"))
            .or(configured.map(str::to_owned))
    }

    /// The access key in the variables or the profile. `None` leaves it to a role.
    pub(super) fn access_key(&self) -> Result<Option<Credentials>, Failure> {
        let found = credentials_from(|name| variable(&name.to_ascii_uppercase()))
            .or_else(|| credentials_from(|name| self.get(name).map(str::to_owned)));
        // The machine's role must not stand in for another identity that was asked for.
        let others = ["role_arn", "credential_process", "sso_account_id", "aws_access_key_id"];
        let is_asked_for = others.iter().any(|name| self.get(name).is_some())
            || variable("AWS_ACCESS_KEY_ID").is_some()
            || self.name != "default" && !self.config.contains(&format!("profile {}", self.name));
        if found.is_none() && is_asked_for {
            return Err(self.no_credentials("the selected identity has no complete access key"));
        }
        Ok(found)
    }

    pub(super) fn no_credentials(&self, cause: &str) -> Failure {
        usage_error(format!(
            "S3 needs credentials ({cause}): set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add the \
             profile {} to ~/.aws/credentials or to the file in AWS_SHARED_CREDENTIALS_FILE",
            self.name
        ))
    }

    fn get(&self, name: &str) -> Option<&str> {
        setting(&self.credentials, &self.name, name)
            .or_else(|| setting(&self.config, &format!("profile {}", self.name), name))
            .or_else(|| setting(&self.config, &self.name, name))
    }
}

pub(super) fn service_url(service: &str, endpoint: Option<String>, region: &str) -> String {
    match endpoint {
        Some(url) if url.contains("://") => url,
        Some(host) => format!("https://{host}"),
        None if region.starts_with("cn-") => format!("https://{service}.{region}.amazonaws.com.cn"),
        None => format!("https://{service}.{region}.amazonaws.com"),
    }
}

/// An HTTP client. `timeout` limits a whole request.
pub(super) fn agent(proxy: Option<Proxy>, timeout: Option<Duration>) -> Result<Agent, Failure> {
    #[expect(deprecated, reason = "ring has no post-quantum algorithms")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls = TlsConfig::builder()
        .root_certs(trusted_roots()?)
        .unversioned_rustls_crypto_provider(provider);
    let config = Agent::config_builder()
        .tls_config(tls.build())
        .proxy(proxy)
        .http_status_as_error(false)
        .max_redirects(0)
        .timeout_global(timeout)
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_per_read(Some(IO_TIMEOUT))
        .timeout_per_write(Some(IO_TIMEOUT));
    Ok(config.build().new_agent())
}

/// The proxy for a URL's scheme. ureq alone would take that of any scheme.
pub(super) fn proxy_for(url: &str) -> Option<Proxy> {
    if Proxy::try_from_env()?.is_no_proxy(&url.parse().ok()?) {
        return None;
    }
    let names = [if url.starts_with("http:") { "http_proxy" } else { "https_proxy" }, "all_proxy"];
    let in_either_case =
        |name: &str| variable(name).or_else(|| variable(&name.to_ascii_uppercase()));
    Proxy::new(&names.into_iter().find_map(in_either_case)?).ok()
}

/// The text of the first XML element with this name.
pub(super) fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0.trim())
}

fn credentials_from(value_of: impl Fn(&str) -> Option<String>) -> Option<Credentials> {
    let (key, secret) = (value_of("aws_access_key_id")?, value_of("aws_secret_access_key")?);
    Some(match value_of("aws_session_token") {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    })
}

fn trusted_roots() -> Result<RootCerts, Failure> {
    let Some(path) = variable("AWS_CA_BUNDLE") else { return Ok(RootCerts::WebPki) };
    let pem = fs::read(&path).map_err(unreadable(&path))?;
    let certificate = |item| match item {
        Ok(PemItem::Certificate(certificate)) => Some(certificate),
        _ => None,
    };
    let certificates: Vec<_> = parse_pem(&pem).filter_map(certificate).collect();
    if certificates.is_empty() {
        return Err(usage_error(format!("AWS_CA_BUNDLE: {path} has no certificate in PEM format")));
    }
    Ok(RootCerts::new_with_certs(&certificates))
}

/// A value from a file or a Kubernetes secret often ends with a line break.
pub(super) fn variable(name: &str) -> Option<String> {
    env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// The text of the file that a variable names, or else of `~/.aws/NAME`. Either may be missing.
fn read_file(path_variable: &str, name: &str) -> Result<String, Failure> {
    if let Some(path) = variable(path_variable) {
        return match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
            text => text.map_err(unreadable(&path)),
        };
    }
    let Some(home) = variable("HOME") else { return Ok(String::new()) };
    let path = PathBuf::from(home).join(".aws").join(name);
    match fs::read_to_string(&path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            Ok(String::new())
        }
        text => text.map_err(unreadable(path.display())),
    }
}

/// Looks up `name = value` under `[section]`. `parent.name` is indented below `parent =`.
fn setting<'a>(text: &'a str, section: &str, name: &str) -> Option<&'a str> {
    let (mut is_in_section, mut parent) = (false, None::<(&str, usize)>);
    text.trim_start_matches('\u{feff}').lines().find_map(|line| {
        let (indent, line) = (line.len() - line.trim_start().len(), line.trim());
        if let Some((heading, _)) = line.strip_prefix('[').and_then(|it| it.split_once(']')) {
            (is_in_section, parent) = (heading.trim() == section, None);
            return None;
        }
        let (key, value) =
            line.split_once('=').filter(|_| is_in_section && !line.starts_with(['#', ';']))?;
        let (key, value) = (key.trim(), value.split_whitespace().next());
        parent = parent.filter(|(_, outer)| indent > *outer);
        let path = parent.map_or(key.into(), |(parent, _)| format!("{parent}.{key}"));
        if value.is_none() && parent.is_none() {
            parent = Some((key, indent));
        }
        value.filter(|_| path.eq_ignore_ascii_case(name))
    })
}

#[cfg(test)]
mod tests {
    use super::setting;

    #[test]
    fn a_setting_is_read_from_its_section() {
        let text = "\u{feff}[default]\r\n# key = no\r\nKEY=a/b==\r\n\r\n[ other ] ; note\nkey = c # note\n";
        assert_eq!(setting(text, "default", "key"), Some("a/b=="));
        assert_eq!(setting(text, "other", "key"), Some("c"));
        assert_eq!(setting(text, "third", "key"), None);
    }
}
