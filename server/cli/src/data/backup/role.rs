//! The temporary credentials of a pod's, a container's or an instance's IAM role.

use std::net::IpAddr;
use std::time::Duration;
use std::{fs, io, thread};

use jiff::Timestamp;
use rusty_s3::Credentials;
use ureq::http::{Response, Uri};
use ureq::{Agent, Body};
use velodrome_monitoring::names::printable;

use super::aws::{self, Profile, element, variable};
use crate::{Failure, usage_error};

const INSTANCE_ENDPOINT: &str = "http://169.254.169.254";
/// The agents of ECS and of EKS Pod Identity.
const CONTAINER_HOSTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "fd00:ec2::23"];
/// Outside EC2, nothing answers.
const INSTANCE_TIMEOUT: Duration = Duration::from_secs(1);
const ATTEMPTS_MAX: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(200);
const RESPONSE_BYTES_MAX: u64 = 64 << 10;
/// Amazon offers new credentials at least this long before the old ones expire.
const RENEWAL_MARGIN_S: i64 = 300;

pub(super) struct Role {
    issuer: Issuer,
    lease: Lease,
}

struct Issuer {
    protocol: Protocol,
    url: String,
    agent: Agent,
}

enum Protocol {
    WebIdentity { arn: String, token_file: String },
    Container,
    Instance,
}

struct Lease {
    credentials: Credentials,
    expires_at: Timestamp,
}

impl Role {
    pub(super) fn assume(profile: &Profile, region: &str) -> Result<Self, Failure> {
        let issuer = Issuer::find(profile, region)?;
        let lease = issuer.lease().map_err(|error| profile.no_credentials(&error.to_string()))?;
        Ok(Self { issuer, lease })
    }

    /// Renews them as needed, because a transfer can outlast them.
    pub(super) fn credentials(&mut self) -> io::Result<Credentials> {
        let left_s = self.lease.expires_at.as_second() - Timestamp::now().as_second();
        if left_s < RENEWAL_MARGIN_S {
            match self.issuer.lease() {
                Ok(lease) => self.lease = lease,
                // The next request tries again.
                Err(_) if left_s > 0 => {}
                Err(error) => return Err(error),
            }
        }
        Ok(self.lease.credentials.clone())
    }
}

impl Issuer {
    /// In the order of Amazon's tools. Only STS is reached through a proxy.
    fn find(profile: &Profile, region: &str) -> Result<Self, Failure> {
        if let Some((arn, token_file)) =
            variable("AWS_ROLE_ARN").zip(variable("AWS_WEB_IDENTITY_TOKEN_FILE"))
        {
            let url = aws::service_url("sts", profile.endpoint("sts"), region);
            let agent = aws::agent(aws::proxy_for(&url), None)?;
            return Ok(Self { protocol: Protocol::WebIdentity { arn, token_file }, url, agent });
        }
        let relative = variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
        let relative = relative.map(|path| format!("http://{}{path}", CONTAINER_HOSTS[0]));
        if let Some(url) = relative.or_else(|| variable("AWS_CONTAINER_CREDENTIALS_FULL_URI")) {
            if !is_confidential(&url) {
                return Err(usage_error(
                    "AWS_CONTAINER_CREDENTIALS_FULL_URI must use https, loopback, or the agent of ECS or EKS",
                ));
            }
            return Ok(Self { protocol: Protocol::Container, url, agent: aws::agent(None, None)? });
        }
        if variable("AWS_EC2_METADATA_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("true")) {
            return Err(profile.no_credentials("instance roles are disabled"));
        }
        let url = variable("AWS_EC2_METADATA_SERVICE_ENDPOINT");
        let url = url.as_deref().unwrap_or(INSTANCE_ENDPOINT).trim_end_matches('/').into();
        Ok(Self {
            protocol: Protocol::Instance,
            url,
            agent: aws::agent(None, Some(INSTANCE_TIMEOUT))?,
        })
    }

    fn lease(&self) -> io::Result<Lease> {
        let mut outcome = self.request();
        for attempt in 1..ATTEMPTS_MAX {
            outcome = outcome.or_else(|_| {
                thread::sleep(RETRY_DELAY * attempt);
                self.request()
            });
        }
        outcome.map_err(|cause| io::Error::other(format!("no role from {}: {cause}", self.url)))
    }

    fn request(&self) -> Result<Lease, String> {
        let Self { protocol, url, agent } = self;
        let lease = match protocol {
            Protocol::WebIdentity { arn, token_file } => {
                let session = variable("AWS_ROLE_SESSION_NAME");
                let xml = text_of(agent.post(url).send_form([
                    ("Action", "AssumeRoleWithWebIdentity"),
                    ("Version", "2011-06-15"),
                    ("RoleArn", arn.as_str()),
                    ("RoleSessionName", session.as_deref().unwrap_or("velodrome")),
                    ("WebIdentityToken", read_token(token_file)?.as_str()),
                ]))?;
                Lease::parse("SessionToken", |name| element(&xml, name))
            }
            Protocol::Container => {
                let file = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE");
                let token = file.as_deref().map(read_token).transpose()?;
                let mut request = agent.get(url);
                if let Some(token) = token.or_else(|| variable("AWS_CONTAINER_AUTHORIZATION_TOKEN"))
                {
                    request = request.header("authorization", token);
                }
                Lease::from_json(&text_of(request.call())?)
            }
            Protocol::Instance => {
                let request = agent.put(format!("{url}/latest/api/token"));
                let token =
                    text_of(request.header("x-aws-ec2-metadata-token-ttl-seconds", "60").send(""))?;
                let get = |role: &str| {
                    let url = format!("{url}/latest/meta-data/iam/security-credentials/{role}");
                    text_of(agent.get(url).header("x-aws-ec2-metadata-token", token.trim()).call())
                };
                Lease::from_json(&get(get("")?.trim())?)
            }
        };
        lease.ok_or_else(|| "the response has no credentials".into())
    }
}

impl Lease {
    fn from_json(text: &str) -> Option<Self> {
        let json: serde_json::Value = serde_json::from_str(text).ok()?;
        Self::parse("Token", |name| json.get(name)?.as_str())
    }

    fn parse<'a>(token_name: &str, field: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        let (key, secret) = (field("AccessKeyId")?, field("SecretAccessKey")?);
        let credentials = Credentials::new_with_token(key, secret, field(token_name)?);
        Some(Self { credentials, expires_at: field("Expiration")?.parse().ok()? })
    }
}

/// Whether a request is encrypted, or stays on this machine.
fn is_confidential(url: &str) -> bool {
    let Ok(uri) = url.parse::<Uri>() else { return false };
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    uri.scheme_str() == Some("https")
        || host == "localhost"
        || CONTAINER_HOSTS.contains(&host)
        || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Kubernetes rotates the file, so it is read for each request.
fn read_token(path: &str) -> Result<String, String> {
    Ok(fs::read_to_string(path).map_err(|error| format!("{path}: {error}"))?.trim().to_owned())
}

fn text_of(response: Result<Response<Body>, ureq::Error>) -> Result<String, String> {
    let (head, mut body) = response.map_err(|error| error.to_string())?.into_parts();
    let text = body.with_config().limit(RESPONSE_BYTES_MAX).read_to_string();
    let text = text.map_err(|error| error.to_string())?;
    match element(&text, "Message") {
        _ if head.status.is_success() => Ok(text),
        Some(message) => Err(printable(message.as_bytes())),
        None => Err(head.status.to_string()),
    }
}
