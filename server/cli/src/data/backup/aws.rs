//! The settings for S3: flags, then the variables and files of Amazon's tools. No metadata service is asked.

use std::env;
use std::io::ErrorKind;
use std::path::PathBuf;

use clap::Args;
use rusty_s3::Credentials;

use crate::{Failure, unreadable, usage_error};

const REGION_DEFAULT: &str = "us-east-1";

// Flags for `s3://` locations. A doc comment would replace the description of each command that has them.
#[derive(Args)]
pub(crate) struct S3Options {
    /// URL of the S3-compatible server [default: AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL, or Amazon S3]
    #[arg(long, value_name = "URL")]
    s3_endpoint: Option<String>,
    /// Region of the bucket [default: AWS_REGION, AWS_DEFAULT_REGION, ~/.aws/config, or us-east-1]
    #[arg(long, value_name = "NAME")]
    s3_region: Option<String>,
}

impl S3Options {
    /// `None` for Amazon S3.
    pub(super) fn endpoint(&self) -> Option<String> {
        let variables = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"];
        self.s3_endpoint.clone().or_else(|| variables.into_iter().find_map(variable))
    }

    pub(super) fn region(&self) -> Result<String, Failure> {
        let variables = ["AWS_REGION", "AWS_DEFAULT_REGION"];
        let given = self.s3_region.clone().or_else(|| variables.into_iter().find_map(variable));
        if let Some(region) = given {
            return Ok(region);
        }
        let (config, profile) = (read_file("AWS_CONFIG_FILE", "config")?, profile());
        let sections = [format!("profile {profile}"), profile];
        let region = sections.iter().find_map(|section| setting(&config, section, "region"));
        Ok(region.unwrap_or(REGION_DEFAULT).into())
    }
}

pub(super) fn credentials() -> Result<Credentials, Failure> {
    if let Some(credentials) = credentials_from(|name| variable(&name.to_ascii_uppercase())) {
        return Ok(credentials);
    }
    let (file, profile) = (read_file("AWS_SHARED_CREDENTIALS_FILE", "credentials")?, profile());
    credentials_from(|name| setting(&file, &profile, name).map(str::to_owned)).ok_or_else(|| {
        usage_error(format!(
            "S3 needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add the profile \
             {profile} to ~/.aws/credentials or to the file in AWS_SHARED_CREDENTIALS_FILE"
        ))
    })
}

fn credentials_from(value_of: impl Fn(&str) -> Option<String>) -> Option<Credentials> {
    let (key, secret) = (value_of("aws_access_key_id")?, value_of("aws_secret_access_key")?);
    Some(match value_of("aws_session_token") {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    })
}

/// The PEM file of the CAs to trust instead of the built-in ones.
pub(super) fn ca_bundle() -> Option<String> {
    variable("AWS_CA_BUNDLE")
}

fn profile() -> String {
    variable("AWS_PROFILE").unwrap_or_else(|| "default".into())
}

/// A value from a file or a Kubernetes secret often ends with a line break.
fn variable(name: &str) -> Option<String> {
    env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// The text of the file that a variable names, or else of `~/.aws/NAME`, which may be missing.
fn read_file(path_variable: &str, name: &str) -> Result<String, Failure> {
    if let Some(path) = variable(path_variable) {
        return std::fs::read_to_string(&path).map_err(unreadable(&path));
    }
    let Some(home) = variable("HOME") else { return Ok(String::new()) };
    let path = PathBuf::from(home).join(".aws").join(name);
    match std::fs::read_to_string(&path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            Ok(String::new())
        }
        text => text.map_err(unreadable(path.display())),
    }
}

/// Looks up `name = value` under `[section]`.
fn setting<'a>(text: &'a str, section: &str, name: &str) -> Option<&'a str> {
    let mut is_in_section = false;
    text.trim_start_matches('\u{feff}').lines().map(str::trim).find_map(|line| {
        if let Some((heading, _)) = line.strip_prefix('[').and_then(|it| it.split_once(']')) {
            is_in_section = heading.trim() == section;
            return None;
        }
        let (key, value) = line.split_once('=').filter(|_| is_in_section)?;
        value.split_whitespace().next().filter(|_| key.trim().eq_ignore_ascii_case(name))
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
