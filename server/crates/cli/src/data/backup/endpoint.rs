//! The URL of a bucket: from flags, then from the variables and files of Amazon's tools.

use clap::{Args, ValueEnum};
use rusty_s3::UrlStyle;

use super::credentials::Profile;
use crate::{Failure, usage_error};

const REGION_DEFAULT: &str = "us-east-1";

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

impl S3Options {
    pub(super) fn bucket(
        &self,
        name: &str,
        profile: &Profile,
    ) -> Result<rusty_s3::Bucket, Failure> {
        let region = self.s3_region.as_deref().or(profile.region()).unwrap_or(REGION_DEFAULT);
        let endpoint = self.s3_endpoint.clone().or_else(|| profile.s3_endpoint());
        let addressing = match (self.s3_addressing, profile.s3_addressing()) {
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
        let url = s3_url(endpoint, region).parse().ok();
        let bucket = url.and_then(|url| {
            rusty_s3::Bucket::new(url, style, name.to_owned(), region.to_owned()).ok()
        });
        bucket.ok_or_else(|| {
            usage_error(
                "invalid S3 endpoint or region: expected https://HOST[:PORT], and a name such as \
                 eu-west-1. Virtual addressing needs a host name",
            )
        })
    }
}

fn s3_url(endpoint: Option<String>, region: &str) -> String {
    match endpoint {
        Some(url) if url.contains("://") => url,
        Some(host) => format!("https://{host}"),
        None if region.starts_with("cn-") => format!("https://s3.{region}.amazonaws.com.cn"),
        None => format!("https://s3.{region}.amazonaws.com"),
    }
}
