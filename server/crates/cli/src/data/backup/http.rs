//! The HTTP client for S3 and for the sources of credentials, with the proxies and CAs of Amazon's tools.

use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use ureq::http::{Method, Request, Response};
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};
use ureq::{Agent, Proxy};

use crate::{Failure, unreadable, usage_error};

pub(super) const RESPONSE_BYTES_MAX: u64 = 16 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const IO_TIMEOUT: Duration = Duration::from_secs(60);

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

/// Sends a request, and reads the whole response.
pub(super) fn exchange(
    agent: &Agent,
    request: Request<&[u8]>,
) -> Result<Response<Vec<u8>>, ureq::Error> {
    let response = match *request.method() {
        Method::PUT | Method::POST => agent.run(request)?,
        _ => agent.run(request.map(drop))?,
    };
    let (head, mut body) = response.into_parts();
    Ok(Response::from_parts(head, body.with_config().limit(RESPONSE_BYTES_MAX).read_to_vec()?))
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
