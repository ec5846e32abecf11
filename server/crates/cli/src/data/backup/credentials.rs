//! The selected AWS profile, and the credentials that reqsign's providers find for it.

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
    DefaultCredentialProvider, ECSCredentialProvider, IMDSv2CredentialProvider,
    ProcessCredentialProvider, SharedConfig,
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

/// The selected profile in the files of Amazon's tools.
pub(super) struct Profile {
    settings: reqsign_aws_core::Profile,
    /// The section that its `services` names.
    services: Option<reqsign_aws_core::Profile>,
    /// What was selected, but does not exist.
    missing: Option<String>,
}

/// Who signs the requests.
pub(super) struct Identity {
    context: Context,
    providers: Vec<Box<dyn ProvideCredentialDyn<Credential = Credential>>>,
    current: Credential,
}

impl Profile {
    pub(super) fn read() -> Result<Self, Failure> {
        let name = ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"].into_iter().find_map(variable);
        let name = name.unwrap_or_else(|| "default".into());
        let context = context(variables());
        let path_of = |name: &str, default: &str| {
            let path = variable(name).unwrap_or_else(|| default.into());
            context.expand_home_dir(&path).unwrap_or(path)
        };
        let config = path_of("AWS_CONFIG_FILE", "~/.aws/config");
        let keys = path_of("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials");
        let load = |files: SharedConfig| {
            block_on(files.load(&context))
                .map_err(|error| usage_error(format!("{config} or {keys}: {error}")))
        };
        let settings = load(SharedConfig::new().with_profile(&name))?;
        // reqsign returns only profiles, but in a file of credentials it takes any section for one.
        let section = |name| SharedConfig::new().with_credentials_file(&config).with_profile(name);
        let services = settings.get("services").map(|it| load(section(format!("services {it}"))));

        // To reqsign, a profile or file that it cannot find is an empty one.
        let config_text = read_file(&config, "AWS_CONFIG_FILE")?;
        let keys_text = read_file(&keys, "AWS_SHARED_CREDENTIALS_FILE")?;
        let exists = name == "default"
            || config_text.is_some_and(|it| has_section(&it, &format!("profile {name}")))
            || keys_text.as_ref().is_some_and(|it| has_section(it, &name));
        let missing = if !exists {
            Some(format!("the profile {name} is neither in {config} nor in {keys}"))
        } else if keys_text.is_none() && variable("AWS_SHARED_CREDENTIALS_FILE").is_some() {
            Some(format!("{keys} does not exist"))
        } else {
            None
        };
        Ok(Self { settings, services: services.transpose()?, missing })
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

    /// Why the role of this container or machine must not be used: it would stand in for another identity.
    fn other_identity(&self) -> Option<String> {
        let variables = ["AWS_ACCESS_KEY_ID", "AWS_WEB_IDENTITY_TOKEN_FILE"];
        let settings = ["aws_access_key_id", "credential_process", "sso_session", "sso_account_id"];
        let given = variables.into_iter().find(|it| variable(it).is_some());
        let given = given.or(settings.into_iter().find(|it| self.settings.get(it).is_some()));
        let incomplete = given.map(|it| format!("{it} is set, but its identity is incomplete"));
        self.missing.clone().or(incomplete)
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

        // The end of reqsign's default chain skips a provider that fails, and so would reach the machine's role.
        // Its providers are therefore asked one by one, unless they are the source of a profile's role.
        let mut chain = DefaultCredentialProvider::builder();
        if profile.settings.get("role_arn").is_none() {
            chain = chain.no_web_identity().no_process().no_ecs().no_imds();
        }
        let mut providers: Vec<Box<dyn ProvideCredentialDyn<Credential = Credential>>> =
            vec![Box::new(chain.build())];
        if profile.missing.is_none() {
            providers.push(Box::new(WebIdentity::new()));
            providers.push(Box::new(ProcessCredentialProvider::new()));
        }
        let other_identity = profile.other_identity();
        if other_identity.is_none() {
            providers.push(Box::new(ECSCredentialProvider::new()));
            providers.push(Box::new(IMDSv2CredentialProvider::new()));
        }
        let mut identity =
            Self { context: context(variables), providers, current: Credential::default() };
        let found = identity.request().map_err(no_credentials)?;
        let cause = other_identity.unwrap_or("instance roles are disabled".into());
        identity.current = found.ok_or_else(|| no_credentials(cause))?;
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

    /// Asks the first provider that is configured. Renewals ask only that one, so the identity never changes.
    fn request(&mut self) -> Result<Option<Credential>, String> {
        for at in 0..self.providers.len() {
            let ask = || block_on(self.providers[at].provide_credential_dyn(&self.context));
            let mut outcome = ask();
            for attempt in 1..ATTEMPTS_MAX {
                if outcome.as_ref().is_err_and(Error::is_retryable) {
                    thread::sleep(RETRY_DELAY * attempt);
                    outcome = ask();
                }
            }
            if let Some(found) = outcome.map_err(|error| describe(&error))? {
                self.providers = vec![self.providers.swap_remove(at)];
                return Ok(Some(found));
            }
        }
        Ok(None)
    }
}

/// reqsign's access to this machine. Everything blocks, so it needs no runtime.
#[derive(Debug)]
struct Host;

fn context(envs: HashMap<String, String>) -> Context {
    Context::new()
        .with_env(StaticEnv { home_dir: variable("HOME").map(Into::into), envs })
        .with_crypto(RustCryptoProvider::new())
        .with_file_read(Host)
        .with_http_send(Host)
        .with_command_execute(Host)
        .with_sleep(Host)
}

impl FileRead for Host {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>, Error> {
        fs::read(path).map_err(|error| Error::config_invalid(format!("{path}: {error}")))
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
        text => text.map(Some).map_err(unreadable(path)),
    }
}

fn has_section(text: &str, name: &str) -> bool {
    let lines = text.trim_start_matches('\u{feff}').lines();
    let mut headings = lines.filter_map(|line| line.strip_prefix('[')?.split_once(']'));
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
