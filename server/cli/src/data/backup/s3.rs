//! A bucket in S3-compatible storage. Objects are written and read in parts, so each request can be repeated.

use std::io::{self, Cursor, Read, Write};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs, thread};

use rusty_s3::actions::{CreateMultipartUpload, ListObjectsV2, ListObjectsV2Response};
use rusty_s3::{Credentials, Method, S3Action, UrlStyle};
use ureq::Agent;
use ureq::http::{Request, Response, StatusCode};
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

use super::aws::{self, S3Options};
use crate::data::destination::Destination;
use crate::{Failure, unreadable, usage_error};

/// The size of the first parts of an upload, and of all parts of a download.
const PART_BYTES: usize = 8 << 20;
/// Parts grow by their first size after this many, so that the last of them ends at 880 GB.
const PARTS_PER_SIZE: usize = 500;
const PARTS_MAX: usize = 10_000;
const RESPONSE_BYTES_MAX: u64 = 2 * PART_BYTES as u64;
/// Pages of a listing, of 1,000 objects each.
const PAGES_MAX: usize = 10_000;
const RETRIES_MAX: u32 = 4;
/// It doubles with each retry.
const RETRY_DELAY: Duration = Duration::from_millis(200);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const IO_TIMEOUT: Duration = Duration::from_secs(60);
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(3600);

pub(in crate::data) struct Bucket {
    bucket: rusty_s3::Bucket,
    credentials: Credentials,
    agent: Agent,
}

impl Bucket {
    pub(super) fn new(name: &str, options: &S3Options) -> Result<Self, Failure> {
        let (credentials, region) = (aws::credentials()?, options.region()?);
        let (endpoint, style) = match options.endpoint() {
            Some(url) if url.contains("://") => (url, UrlStyle::Path),
            Some(host) => (format!("https://{host}"), UrlStyle::Path),
            None => {
                let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
                // Amazon's certificates do not cover names with further dots.
                let is_label =
                    name.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'-'));
                let style = if is_label { UrlStyle::VirtualHost } else { UrlStyle::Path };
                (format!("https://s3.{region}.amazonaws.com{suffix}"), style)
            }
        };
        let bucket = endpoint.parse().ok();
        let bucket =
            bucket.and_then(|url| rusty_s3::Bucket::new(url, style, name.to_owned(), region).ok());
        let bucket = bucket.ok_or_else(|| {
            usage_error("invalid S3 endpoint or region: expected https://HOST[:PORT], and a name such as eu-west-1")
        })?;
        #[expect(deprecated, reason = "ring has no post-quantum algorithms")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let tls = TlsConfig::builder()
            .root_certs(trusted_roots()?)
            .unversioned_rustls_crypto_provider(provider);
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .http_status_as_error(false)
            .max_redirects(0)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_per_read(Some(IO_TIMEOUT))
            .timeout_per_write(Some(IO_TIMEOUT));
        Ok(Self { bucket, credentials, agent: config.build().new_agent() })
    }

    /// Passes the key and the length of each object with this prefix to `visit`.
    pub(super) fn list(&self, prefix: &str, mut visit: impl FnMut(&str, u64)) -> io::Result<()> {
        let mut token = None;
        for _ in 0..PAGES_MAX {
            let page = self.list_page(prefix, token)?;
            for object in &page.contents {
                visit(&object.key, object.size.ok_or_else(|| unexpected("listing"))?);
            }
            token = page.next_continuation_token;
            if token.is_none() {
                return Ok(());
            }
        }
        Err(io::Error::other("it has too many objects: use a prefix that only has backups"))
    }

    /// `None` if there is no such object. Unlike HEAD, a listing explains its errors.
    pub(super) fn len_of(&self, key: &str) -> io::Result<Option<u64>> {
        let page = self.list_page(key, None)?;
        let found = page.contents.iter().find(|object| object.key == key);
        found.map(|object| object.size.ok_or_else(|| unexpected("listing"))).transpose()
    }

    pub(super) fn upload(self: Rc<Self>, key: String) -> io::Result<Upload> {
        let action = self.bucket.create_multipart_upload(Some(&self.credentials), &key);
        let response = self.send(&action, None, &[])?;
        let created = CreateMultipartUpload::parse_response(&text_of(&response));
        let id = created.map_err(|_| unexpected("upload"))?.upload_id().to_owned();
        Ok(Upload {
            bucket: self,
            key,
            id,
            part: Vec::new(),
            etags: Vec::new(),
            is_committed: false,
        })
    }

    pub(super) fn download<'a>(&'a self, key: &'a str, len: u64) -> Download<'a> {
        Download { bucket: self, key, unread: 0..len, part: Cursor::default() }
    }

    pub(super) fn delete(&self, key: &str) -> io::Result<()> {
        self.send(&self.bucket.delete_object(Some(&self.credentials), key), None, &[]).map(drop)
    }

    fn list_page(&self, prefix: &str, token: Option<String>) -> io::Result<ListObjectsV2Response> {
        let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
        action.with_prefix(prefix);
        if let Some(token) = token {
            action.with_continuation_token(token);
        }
        let response = self.send(&action, None, &[])?;
        ListObjectsV2::parse_response(&text_of(&response)).map_err(|_| unexpected("listing"))
    }

    /// Sends a request until it succeeds, or fails in a way that a retry does not cure.
    fn send<'a, A: S3Action<'a>>(
        &self,
        action: &A,
        range: Option<&Range<u64>>,
        body: &[u8],
    ) -> io::Result<Response<Vec<u8>>> {
        let is_passing = |status: StatusCode| {
            status.is_server_error()
                || matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT)
        };
        let mut outcome = self.send_once(action, range, body);
        for retry in 0..RETRIES_MAX {
            if outcome.as_ref().is_ok_and(|response| !is_passing(response.status())) {
                break;
            }
            thread::sleep(RETRY_DELAY * (1 << retry));
            outcome = self.send_once(action, range, body);
        }
        let response = outcome.map_err(|error| {
            let cure = match error.to_string().contains("certificate") {
                true => "for a private CA, set AWS_CA_BUNDLE",
                false => "check --s3-endpoint and the network",
            };
            let server = self.bucket.base_url().origin().ascii_serialization();
            io::Error::other(format!("the request to {server} failed ({error}): {cure}"))
        })?;
        if response.status().is_success() { Ok(response) } else { Err(rejection(&response)) }
    }

    fn send_once<'a, A: S3Action<'a>>(
        &self,
        action: &A,
        range: Option<&Range<u64>>,
        body: &[u8],
    ) -> Result<Response<Vec<u8>>, ureq::Error> {
        let url = action.sign(SIGNATURE_LIFETIME);
        let mut request = Request::builder().method(A::METHOD.to_str()).uri(url.as_str());
        if let Some(range) = range {
            request = request.header("range", format!("bytes={}-{}", range.start, range.end - 1));
        }
        let response = match A::METHOD {
            Method::Put | Method::Post => self.agent.run(request.body(body)?)?,
            _ => self.agent.run(request.body(())?)?,
        };
        let (head, mut body) = response.into_parts();
        Ok(Response::from_parts(head, body.with_config().limit(RESPONSE_BYTES_MAX).read_to_vec()?))
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "s3://{}", self.bucket.name())
    }
}

/// A multipart upload. Its object appears when it is committed.
pub(super) struct Upload {
    bucket: Rc<Bucket>,
    key: String,
    id: String,
    /// The bytes that have not been sent.
    part: Vec<u8>,
    etags: Vec<String>,
    is_committed: bool,
}

impl Upload {
    fn part_bytes(&self) -> usize {
        PART_BYTES * (1 + self.etags.len() / PARTS_PER_SIZE)
    }

    fn send_part(&mut self) -> io::Result<()> {
        if self.etags.len() == PARTS_MAX {
            return Err(io::Error::other("the backup is too large for one object"));
        }
        let Bucket { bucket, credentials, .. } = &*self.bucket;
        let number = self.etags.len() as u16 + 1;
        let action = bucket.upload_part(Some(credentials), &self.key, number, &self.id);
        let response = self.bucket.send(&action, None, &self.part)?;
        let etag = response.headers().get("etag").and_then(|etag| etag.to_str().ok());
        self.etags.push(etag.ok_or_else(|| unexpected("upload"))?.to_owned());
        self.part.clear();
        Ok(())
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Only now, so that the last part is never empty.
        if self.part.len() == self.part_bytes() && !bytes.is_empty() {
            self.send_part()?;
        }
        let len = bytes.len().min(self.part_bytes() - self.part.len());
        self.part.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Destination for Upload {
    fn commit(mut self: Box<Self>) -> io::Result<()> {
        self.send_part()?;
        let Bucket { bucket, credentials, .. } = &*self.bucket;
        let etags = self.etags.iter().map(String::as_str);
        let action =
            bucket.complete_multipart_upload(Some(credentials), &self.key, &self.id, etags);
        let response = self.bucket.send(&action, None, action.clone().body().as_bytes())?;
        // This request can fail after its status has been sent.
        if !text_of(&response).contains("<CompleteMultipartUploadResult") {
            return Err(rejection(&response));
        }
        self.is_committed = true;
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if !self.is_committed {
            let Bucket { bucket, credentials, .. } = &*self.bucket;
            let action = bucket.abort_multipart_upload(Some(credentials), &self.key, &self.id);
            // What has made the upload fail is the error to report.
            let _ = self.bucket.send_once(&action, None, &[]);
        }
    }
}

/// Reads an object.
pub(super) struct Download<'a> {
    bucket: &'a Bucket,
    key: &'a str,
    /// The bytes that have not been requested.
    unread: Range<u64>,
    part: Cursor<Vec<u8>>,
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.part.position() == self.part.get_ref().len() as u64 && !self.unread.is_empty() {
            let Range { start, end } = self.unread;
            let range = start..end.min(start + PART_BYTES as u64);
            let action = self.bucket.bucket.get_object(Some(&self.bucket.credentials), self.key);
            let part = self.bucket.send(&action, Some(&range), &[])?.into_body();
            if part.len() as u64 != range.end - range.start {
                return Err(unexpected("download"));
            }
            (self.unread.start, self.part) = (range.end, Cursor::new(part));
        }
        self.part.read(buffer)
    }
}

fn trusted_roots() -> Result<RootCerts, Failure> {
    let Some(path) = aws::ca_bundle() else { return Ok(RootCerts::WebPki) };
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

fn text_of(response: &Response<Vec<u8>>) -> String {
    String::from_utf8_lossy(response.body()).into_owned()
}

/// The error in a response. Its other elements can repeat the signed request, so they are not shown.
fn rejection(response: &Response<Vec<u8>>) -> io::Error {
    let (text, status) = (text_of(response), response.status());
    let element = |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let Some(code) = element("Code") else {
        return io::Error::other(format!("the server answered {status}: check --s3-endpoint"));
    };
    let cure = match code {
        "NoSuchBucket" => " Create the bucket first.",
        "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken" | "InvalidToken" => {
            " Check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN."
        }
        "AccessDenied" => " Check the credentials, their permissions and this machine's clock.",
        "PermanentRedirect" | "AuthorizationQueryParametersError" => " Check --s3-region.",
        _ => "",
    };
    let message = element("Message").unwrap_or_default().trim_end_matches('.');
    io::Error::other(format!("{code}: {message}.{cure}"))
}

fn unexpected(what: &str) -> io::Error {
    io::Error::other(format!("the {what} got an unexpected response: check --s3-endpoint"))
}
