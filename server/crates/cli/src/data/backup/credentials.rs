//! The selected AWS profile, and the credentials that one of reqsign's providers finds for it.

use std::collections::HashMap;
use std::error::Error as _;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs, iter, thread};

use bytes::Bytes;
use futures_executor::block_on;
use reqsign_aws_core::{
    AssumeRoleWithWebIdentityCredentialProvider as WebIdentity, Credential,
    DefaultCredentialProvider, ECSCredentialProvider, EnvCredentialProvider,
    IMDSv2CredentialProvider, ProcessCredentialProvider, ProfileCredentialProvider,
    SSOCredentialProvider, SharedConfig,
};
use reqsign_core::time::Timestamp;
use reqsign_core::{
    CommandExecute, CommandOutput, Context, Error, FileRead, HttpSend, ProvideCredentialDyn,
    SigningCredential, Sleep, StaticEnv,
};
use reqsign_crypto_rustcrypto::RustCryptoProvider;
use rusty_s3::Credentials;
use ureq::http::{Method, Request, Response, Uri};
use velodrome_monitoring::names::printable;

use super::http::{self, variable};
use crate::{Failure, unreadable, usage_error};

/// The agents of ECS and of EKS Pod Identity.
const CONTAINER_HOSTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "fd00:ec2::23"];
/// Outside EC2, nothing answers.
const INSTANCE_TIMEOUT: Duration = Duration::from_secs(1);
const ATTEMPTS_MAX: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Amazon offers new credentials at least this long before the old ones expire.
const RENEWAL_MARGIN: Duration = Duration::from_secs(300);
/// With one of these, a profile means an identity of its own, even if the rest of it is missing.
const IDENTITY_SETTINGS: [&str; 9] = [
    "aws_access_key_id",
    "aws_secret_access_key",
    "aws_session_token",
    "credential_source",
    "source_profile",
    "mfa_serial",
    "sso_session",
    "sso_start_url",
    "sso_region",
];

type Provider = Box<dyn ProvideCredentialDyn<Credential = Credential>>;

/// The selected profile in the files of Amazon's tools.
pub(super) struct Profile {
    host: Host,
    settings: reqsign_aws_core::Profile,
    /// The section that its `services` names.
    services: Option<reqsign_aws_core::Profile>,
    exists: bool,
    /// Whether the file of credentials has an access key for it; `None` if there is no such file.
    has_key_in_credentials: Option<bool>,
}

/// Who signs the requests.
pub(super) struct Identity {
    context: Context,
    provider: Provider,
    current: Credential,
}

impl Profile {
    pub(super) fn read() -> Result<Self, Failure> {
        let name = ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"].into_iter().find_map(variable);
        let name = name.unwrap_or_else(|| "default".into());
        let host = Host::new();
        let (Host { config, credentials }, context) = (&host, host.context(variables()));
        let load = |files: SharedConfig| {
            block_on(files.load(&context))
                .map_err(|error| usage_error(format!("{config} or {credentials}: {error}")))
        };
        let selected = SharedConfig::new().with_profile(&name);
        let settings = load(selected.clone())?;
        let in_credentials = load(selected.with_config_file("/dev/null"))?;
        // reqsign returns only profiles, but in a file of credentials it takes any section for one.
        let section = |name| SharedConfig::new().with_credentials_file(config).with_profile(name);
        let services = settings.get("services").map(|it| load(section(format!("services {it}"))));
        let services = services.transpose()?;

        // To reqsign, a profile or file that it cannot find is an empty one.
        let config_text = read_file(config, "AWS_CONFIG_FILE")?;
        let credentials_text = read_file(credentials, "AWS_SHARED_CREDENTIALS_FILE")?;
        let exists = name == "default"
            || config_text.is_some_and(|it| has_section(&it, &format!("profile {name}")))
            || credentials_text.as_ref().is_some_and(|it| has_section(it, &name));
        let has_key_in_credentials =
            credentials_text.map(|_| in_credentials.get("aws_access_key_id").is_some());
        Ok(Self { host, settings, services, exists, has_key_in_credentials })
    }

    /// Also from the variables.
    pub(super) fn region(&self) -> Option<&str> {
        self.settings.region()
    }

    /// Also from the variables. `None` for Amazon's own.
    pub(super) fn s3_endpoint(&self) -> Option<String> {
        let of_service = self.services.as_ref().and_then(|it| s3_setting(it, "endpoint_url"));
        let configured = of_service.or(s3_setting(&self.settings, "endpoint_url"));
        let given = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"].into_iter().find_map(variable);
        given.or(configured.or(self.settings.endpoint_url()).map(str::to_owned))
    }

    pub(super) fn s3_addressing(&self) -> Option<&str> {
        s3_setting(&self.settings, "addressing_style")
    }

    /// The first source of credentials that is configured, in the order of the AWS CLI, and what selects it. No
    /// other is asked if it fails, because that would be another identity.
    fn provider(&self) -> Result<(&'static str, Provider), String> {
        let (Host { config, credentials }, name) = (&self.host, self.settings.name());
        let has = |setting: &str| self.settings.get(setting).is_some();
        let is_set = |name: &str| variable(name).is_some();
        let other_setting = IDENTITY_SETTINGS.into_iter().find(|it| has(it));
        Ok(if is_set("AWS_ACCESS_KEY_ID") {
            ("AWS_ACCESS_KEY_ID", Box::new(EnvCredentialProvider::new()))
        } else if !self.exists {
            return Err(format!("the profile {name} is neither in {config} nor in {credentials}"));
        } else if has("role_arn") {
            // Only the default chain follows a role to its source, and it ends there.
            ("role_arn", Box::new(DefaultCredentialProvider::new()))
        } else if is_set("AWS_WEB_IDENTITY_TOKEN_FILE") || has("web_identity_token_file") {
            ("a web identity", Box::new(WebIdentity::new()))
        } else if has("sso_account_id") || has("sso_role_name") {
            ("an SSO login", Box::new(SSOCredentialProvider::default()))
        } else if self.has_key_in_credentials == Some(true) {
            ("aws_access_key_id", Box::new(ProfileCredentialProvider::new()))
        } else if has("login_session") {
            return Err(format!("the login_session of the profile {name} is not supported"));
        } else if has("credential_process") {
            ("credential_process", Box::new(ProcessCredentialProvider::new()))
        } else if let Some(setting) = other_setting {
            (setting, Box::new(ProfileCredentialProvider::new()))
        } else if is_set("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
            || is_set("AWS_CONTAINER_CREDENTIALS_FULL_URI")
        {
            ("the container's role", Box::new(ECSCredentialProvider::new()))
        } else if is_set("AWS_SHARED_CREDENTIALS_FILE") && self.has_key_in_credentials.is_none() {
            // Nobody has chosen the machine's role, unlike that of a pod, and a secret may have failed to mount.
            return Err(format!("{credentials} does not exist"));
        } else {
            ("the instance's role", Box::new(IMDSv2CredentialProvider::new()))
        })
    }
}

impl Identity {
    pub(super) fn find(profile: &Profile, region: &str) -> Result<Self, Failure> {
        let no_credentials = |cause: String| {
            usage_error(format!(
                "S3 needs credentials ({cause}): set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or select \
                 a profile that has some with AWS_PROFILE"
            ))
        };
        if variable("AWS_CONTAINER_CREDENTIALS_FULL_URI").is_some_and(|url| !is_confidential(&url))
        {
            return Err(usage_error(
                "AWS_CONTAINER_CREDENTIALS_FULL_URI must use https, loopback, or the agent of ECS or EKS",
            ));
        }
        let mut variables = variables();
        variables.insert("AWS_PROFILE".into(), profile.settings.name().into());
        variables.insert("AWS_REGION".into(), region.into());
        variables.entry("AWS_STS_REGIONAL_ENDPOINTS".into()).or_insert("regional".into());
        let session = profile.settings.get("role_session_name").unwrap_or("velodrome");
        variables.entry("AWS_ROLE_SESSION_NAME".into()).or_insert(session.into());

        let (source, provider) = profile.provider().map_err(no_credentials)?;
        let context = profile.host.context(variables);
        let mut identity = Self { context, provider, current: Credential::default() };
        let found = identity.request().map_err(no_credentials)?;
        identity.current =
            found.ok_or_else(|| no_credentials(format!("{source} is incomplete or disabled")))?;
        Ok(identity)
    }

    /// Renews temporary ones as needed, because a transfer can outlast them.
    pub(super) fn credentials(&mut self) -> io::Result<Credentials> {
        if !self.current.is_valid_at(Timestamp::now() + RENEWAL_MARGIN) {
            match self.request().and_then(|it| it.ok_or("their source is gone".into())) {
                Ok(renewed) => self.current = renewed,
                // The next request tries again.
                Err(_) if self.current.is_valid_at(Timestamp::now()) => {}
                Err(cause) => {
                    return Err(io::Error::other(format!("the credentials have expired: {cause}")));
                }
            }
        }
        let Credential { access_key_id: key, secret_access_key: secret, .. } = &self.current;
        Ok(match &self.current.session_token {
            Some(token) => Credentials::new_with_token(key, secret, token),
            None => Credentials::new(key, secret),
        })
    }

    fn request(&self) -> Result<Option<Credential>, String> {
        let ask = || block_on(self.provider.provide_credential_dyn(&self.context));
        let mut outcome = ask();
        for attempt in 1..ATTEMPTS_MAX {
            if outcome.as_ref().is_err_and(Error::is_retryable) {
                thread::sleep(RETRY_DELAY * attempt);
                outcome = ask();
            }
        }
        outcome.map_err(|error| describe(&error))
    }
}

/// reqsign's access to this machine. Everything blocks, so it needs no runtime.
#[derive(Clone, Debug)]
struct Host {
    /// The paths of the two files of Amazon's tools.
    config: String,
    credentials: String,
}

impl Host {
    fn new() -> Self {
        let context = Context::new().with_env(environment(HashMap::new()));
        let path_of = |name: &str, default: &str| {
            let path = variable(name).unwrap_or_else(|| default.into());
            context.expand_home_dir(&path).unwrap_or(path)
        };
        Self {
            config: path_of("AWS_CONFIG_FILE", "~/.aws/config"),
            credentials: path_of("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
        }
    }

    fn context(&self, variables: HashMap<String, String>) -> Context {
        Context::new()
            .with_env(environment(variables))
            .with_crypto(RustCryptoProvider::new())
            .with_file_read(self.clone())
            .with_http_send(self.clone())
            .with_command_execute(self.clone())
            .with_sleep(self.clone())
    }
}

fn environment(envs: HashMap<String, String>) -> StaticEnv {
    StaticEnv { home_dir: variable("HOME").map(Into::into), envs }
}

impl FileRead for Host {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>, Error> {
        let read = match path == self.config || path == self.credentials {
            true => {
                fs::read(path).map(|it| as_sdk_text(&String::from_utf8_lossy(&it)).into_bytes())
            }
            false => fs::read(path),
        };
        read.map_err(|error| Error::config_invalid(format!("{path}: {error}")))
    }
}

impl HttpSend for Host {
    async fn http_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Error> {
        let (head, body) = request.into_parts();
        let url = head.uri.to_string();
        // The agents of instances and containers are on this machine, where no proxy reaches them.
        let is_remote = head.method == Method::POST || url.starts_with("https:");
        let proxy = http::proxy_for(&url).filter(|_| is_remote);
        let timeout = head.uri.path().starts_with("/latest/").then_some(INSTANCE_TIMEOUT);
        let agent = http::agent(proxy, timeout).map_err(|it| Error::config_invalid(it.text))?;
        let response = http::exchange(&agent, Request::from_parts(head, &body[..]));
        response.map(|it| it.map(Bytes::from)).map_err(|error| Error::unexpected(error.to_string()))
    }
}

impl CommandExecute for Host {
    async fn command_execute(&self, program: &str, args: &[&str]) -> Result<CommandOutput, Error> {
        let done = Command::new(program).args(args).stderr(Stdio::inherit()).output();
        let done = done.map_err(|error| Error::config_invalid(format!("{program}: {error}")))?;
        let status = done.status.code().unwrap_or(-1);
        Ok(CommandOutput { status, stdout: done.stdout, stderr: done.stderr })
    }
}

impl Sleep for Host {
    async fn sleep(&self, duration: Duration) -> Result<(), Error> {
        thread::sleep(duration);
        Ok(())
    }
}

fn variables() -> HashMap<String, String> {
    let names = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    names.filter_map(|name| variable(&name).map(|value| (name, value))).collect()
}

/// `None` if it does not exist. The home directory may also be another user's, unless `variable_name` names the file.
fn read_file(path: &str, variable_name: &str) -> Result<Option<String>, Failure> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(_) if variable(variable_name).is_none() => Ok(None),
        text => text.map(|it| Some(as_sdk_text(&it))).map_err(unreadable(path)),
    }
}

/// Removes the two liberties that the AWS CLI allows in its files, but neither reqsign nor Amazon's own SDK: an
/// indented line that continues no setting, and a colon in place of `=`.
fn as_sdk_text(text: &str) -> String {
    let (mut out, mut setting_indent) = (String::new(), None);
    for line in text.trim_start_matches('\u{feff}').lines() {
        let content = line.trim_start();
        let indent = line.len() - content.len();
        let is_blank = content.is_empty() || content.starts_with(['#', ';']);
        if is_blank || setting_indent.is_some_and(|it| indent > it) {
            out += line;
        } else if content.starts_with('[') {
            setting_indent = None;
            out += content;
        } else {
            setting_indent = Some(indent);
            match content.split_once(['=', ':']) {
                Some((name, value)) => out += &format!("{name}={value}"),
                None => out += content,
            }
        }
        out.push('\n');
    }
    out
}

fn has_section(text: &str, name: &str) -> bool {
    let mut headings = text.lines().filter_map(|line| line.strip_prefix('[')?.split_once(']'));
    headings.any(|(heading, _)| heading.split_whitespace().eq(name.split_whitespace()))
}

/// A setting that is indented below `s3 =`.
fn s3_setting<'a>(section: &'a reqsign_aws_core::Profile, name: &str) -> Option<&'a str> {
    let mut settings = section.get("s3")?.lines().filter_map(|line| line.split_once('='));
    settings.find(|(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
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

/// An error with its causes.
fn describe(error: &Error) -> String {
    let causes = iter::successors(error.source(), |&it| it.source()).map(ToString::to_string);
    let texts: Vec<String> = iter::once(error.to_string()).chain(causes).collect();
    printable(texts.join(": ").as_bytes())
}
