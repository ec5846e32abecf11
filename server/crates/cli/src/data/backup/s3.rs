//! A bucket in S3-compatible storage. Objects are written and read in parts, so each request can be repeated.

use std::cell::RefCell;
use std::io::{self, Cursor, Read, Write};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;
use std::{fmt, thread};

use base64::prelude::{BASE64_STANDARD, Engine};
use md5::{Digest, Md5};
use rusty_s3::actions::{CreateMultipartUpload, ListObjectsV2, ListObjectsV2Response};
use rusty_s3::{Credentials, Method, S3Action};
use ureq::Agent;
use ureq::http::{Request, Response, StatusCode};
use velodrome_monitoring::names::printable;

use super::credentials::{Identity, Profile};
use super::endpoint::S3Options;
use super::http;
use crate::Failure;
use crate::data::destination::{Destination, TAKEN};

/// The size of the smallest parts of an upload, and of all parts of a download.
const PART_BYTES: usize = 8 << 20;
const PART_BYTES_MAX: usize = 1 << 30;
/// For an upload of unknown size, which can then have 880 GB.
const BLIND_PART_BYTES: usize = 84 << 20;
/// A backup may be this many times as large as its keys are in memory, where they can be compressed.
const EXPANSION_MAX: u64 = 10;
const PARTS_MAX: usize = 10_000;
const _: () = assert!(PART_BYTES < http::RESPONSE_BYTES_MAX as usize);
/// Pages of a listing, of 1,000 objects each.
const PAGES_MAX: usize = 10_000;
const RETRIES_MAX: u32 = 4;
/// It doubles with each retry.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Errors that a retry can cure, although their status blames the client.
const TRANSIENT_CODES: [&str; 5] =
    ["RequestTimeout", "BadDigest", "IncompleteBody", "OperationAborted", "SlowDown"];
const AMAZON_NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(3600);

pub(in crate::data) struct Bucket {
    bucket: rusty_s3::Bucket,
    identity: RefCell<Identity>,
    agent: Agent,
}

impl Bucket {
    pub(super) fn new(name: &str, options: &S3Options) -> Result<Self, Failure> {
        let profile = Profile::read()?;
        let bucket = options.bucket(name, &profile)?;
        let identity = Identity::find(&profile, bucket.region())?.into();
        let agent = http::agent(http::proxy_for(bucket.base_url().as_str()), None)?;
        Ok(Self { bucket, identity, agent })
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

    pub(super) fn upload(
        self: Rc<Self>,
        key: String,
        memory_bytes: Option<u64>,
    ) -> io::Result<Upload> {
        let credentials = self.credentials()?;
        let action = self.bucket.create_multipart_upload(Some(&credentials), &key);
        let response = self.send(&action, None, &[])?;
        // Stores differ in the name of the root element too.
        let (text, root) = (text_of(&response), "InitiateMultipartUploadResult");
        let id = element(&text, "UploadId").ok_or_else(|| unexpected("upload"))?;
        let xml =
            format!("<{root} xmlns=\"{AMAZON_NAMESPACE}\"><UploadId>{id}</UploadId></{root}>");
        let created = CreateMultipartUpload::parse_response(&xml);
        let id = created.map_err(|_| unexpected("upload"))?.upload_id().to_owned();
        Ok(Upload {
            bucket: self,
            key,
            id,
            part: Vec::new(),
            part_bytes: part_bytes(memory_bytes),
            etags: Vec::new(),
            is_committed: false,
        })
    }

    pub(super) fn download<'a>(&'a self, key: &'a str, len: u64) -> Download<'a> {
        Download { bucket: self, key, unread: 0..len, part: Cursor::default() }
    }

    pub(super) fn delete(&self, key: &str) -> io::Result<()> {
        let credentials = self.credentials()?;
        self.send(&self.bucket.delete_object(Some(&credentials), key), None, &[]).map(drop)
    }

    fn credentials(&self) -> io::Result<Credentials> {
        self.identity.borrow_mut().credentials()
    }

    fn list_page(&self, prefix: &str, token: Option<String>) -> io::Result<ListObjectsV2Response> {
        let credentials = self.credentials()?;
        let mut action = self.bucket.list_objects_v2(Some(&credentials));
        action.with_prefix(prefix);
        if let Some(token) = token {
            action.with_continuation_token(token);
        }
        let response = self.send(&action, None, &[])?;
        ListObjectsV2::parse_response(&in_amazon_namespace(&response))
            .map_err(|_| unexpected("listing"))
    }

    /// Sends a request until it succeeds, or fails in a way that a retry does not cure.
    fn send<'a, A: S3Action<'a>>(
        &self,
        action: &A,
        header: Option<(&str, &str)>,
        body: &[u8],
    ) -> io::Result<Response<Vec<u8>>> {
        let mut outcome = self.send_once(action, header, body);
        for retry in 0..RETRIES_MAX {
            if outcome.as_ref().is_ok_and(|it| has_succeeded(A::METHOD, it) || !is_transient(it)) {
                break;
            }
            thread::sleep(RETRY_DELAY * (1 << retry));
            outcome = self.send_once(action, header, body);
        }
        let response = outcome.map_err(|error| {
            let cure = match error.to_string().contains("certificate") {
                true => "for a private CA, set AWS_CA_BUNDLE",
                false => "check --s3-endpoint and the network",
            };
            let server = self.bucket.base_url().origin().ascii_serialization();
            io::Error::other(format!("the request to {server} failed ({error}): {cure}"))
        })?;
        if has_succeeded(A::METHOD, &response) { Ok(response) } else { Err(rejection(&response)) }
    }

    fn send_once<'a, A: S3Action<'a>>(
        &self,
        action: &A,
        header: Option<(&str, &str)>,
        body: &[u8],
    ) -> Result<Response<Vec<u8>>, ureq::Error> {
        let url = action.sign(SIGNATURE_LIFETIME);
        let mut request = Request::builder().method(A::METHOD.to_str()).uri(url.as_str());
        if let Some((name, value)) = header {
            request = request.header(name, value);
        }
        http::exchange(&self.agent, request.body(body)?)
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "s3://{}", self.bucket.name())
    }
}

/// A multipart upload. Its object appears when it is committed, unless another has taken its key.
pub(super) struct Upload {
    bucket: Rc<Bucket>,
    key: String,
    id: String,
    /// The bytes that have not been sent.
    part: Vec<u8>,
    part_bytes: usize,
    etags: Vec<String>,
    is_committed: bool,
}

impl Upload {
    fn send_part(&mut self) -> io::Result<()> {
        if self.etags.len() == PARTS_MAX {
            return Err(io::Error::other("the backup is too large for one object"));
        }
        let (bucket, credentials) = (&self.bucket.bucket, &self.bucket.credentials()?);
        let number = self.etags.len() as u16 + 1;
        // A bucket with Object Lock requires a checksum.
        let checksum = BASE64_STANDARD.encode(Md5::digest(&self.part));
        let mut action = bucket.upload_part(Some(credentials), &self.key, number, &self.id);
        action.headers_mut().insert("content-md5", checksum.as_str());
        let response = self.bucket.send(&action, Some(("content-md5", &checksum)), &self.part)?;
        let etag = response.headers().get("etag").and_then(|etag| etag.to_str().ok());
        self.etags.push(etag.ok_or_else(|| unexpected("upload"))?.to_owned());
        self.part.clear();
        Ok(())
    }

    fn complete(&mut self, condition: Option<(&str, &str)>) -> io::Result<()> {
        let (bucket, credentials) = (&self.bucket.bucket, &self.bucket.credentials()?);
        let etags = self.etags.iter().map(String::as_str);
        let action =
            bucket.complete_multipart_upload(Some(credentials), &self.key, &self.id, etags);
        let body = action.clone().body().map_err(io::Error::other)?;
        let completed = self.bucket.send(&action, condition, body.as_bytes());
        self.is_committed = completed.is_ok();
        match completed {
            // If only the response was lost, the retry has failed, but the object exists. Reading it shows whose it is.
            Err(_) if self.bucket.len_of(&self.key)?.is_some() => Ok(()),
            completed => completed.map(drop),
        }
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Only now, so that the last part is never empty.
        if self.part.len() == self.part_bytes && !bytes.is_empty() {
            self.send_part()?;
        }
        let len = bytes.len().min(self.part_bytes - self.part.len());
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
        // For stores that ignore the condition.
        if self.bucket.len_of(&self.key)?.is_some() {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, TAKEN));
        }
        let completed = self.complete(Some(("if-none-match", "*")));
        // Some stores reject the condition itself.
        completed.or_else(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => Err(error),
            _ => self.complete(None),
        })
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if !self.is_committed
            && let Ok(credentials) = &self.bucket.credentials()
        {
            let bucket = &self.bucket.bucket;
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
            let (credentials, bytes) =
                (self.bucket.credentials()?, format!("bytes={start}-{}", range.end - 1));
            let action = self.bucket.bucket.get_object(Some(&credentials), self.key);
            let part = self.bucket.send(&action, Some(("range", &bytes)), &[])?.into_body();
            if part.len() as u64 != range.end - range.start {
                return Err(unexpected("download"));
            }
            (self.unread.start, self.part) = (range.end, Cursor::new(part));
        }
        self.part.read(buffer)
    }
}

/// The parser insists on Amazon's XML namespace, but other stores have their own, or none.
fn in_amazon_namespace(response: &Response<Vec<u8>>) -> String {
    let text = text_of(response);
    let Some((name, rest)) = split_root(&text) else { return text };
    format!("<{name} xmlns=\"{AMAZON_NAMESPACE}\">{rest}")
}

/// The name of a document's root element, and all that follows its start tag.
fn split_root(xml: &str) -> Option<(&str, &str)> {
    let mut tags = xml.match_indices('<').map(|(at, _)| &xml[at + 1..]);
    let (tag, rest) = tags.find(|it| !it.starts_with(['?', '!']))?.split_once('>')?;
    Some((tag.split_whitespace().next()?, rest))
}

/// A POST can fail after its status has been sent. The body is then an error, or is missing.
fn has_succeeded(method: Method, response: &Response<Vec<u8>>) -> bool {
    let has_result = || split_root(&text_of(response)).is_some_and(|(name, _)| name != "Error");
    response.status().is_success() && (!matches!(method, Method::Post) || has_result())
}

fn is_transient(failed: &Response<Vec<u8>>) -> bool {
    let status = failed.status();
    status.is_success()
        || status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED
        || matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT)
        || element(&text_of(failed), "Code").is_some_and(|code| TRANSIENT_CODES.contains(&code))
}

/// R2 requires equal parts, so their size is chosen in advance, from the memory that the keys take.
fn part_bytes(memory_bytes: Option<u64>) -> usize {
    let Some(memory_bytes) = memory_bytes else { return BLIND_PART_BYTES };
    let bytes = memory_bytes / PARTS_MAX as u64 * EXPANSION_MAX;
    (bytes as usize).clamp(PART_BYTES, PART_BYTES_MAX)
}

/// The text of the first XML element with this name.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0.trim())
}

fn text_of(response: &Response<Vec<u8>>) -> String {
    String::from_utf8_lossy(response.body()).into_owned()
}

/// The error in a response. Its other elements can repeat the signed request, so they are not shown.
fn rejection(response: &Response<Vec<u8>>) -> io::Error {
    let (text, status) = (text_of(response), response.status());
    if matches!(element(&text, "Code"), Some("PreconditionFailed" | "ConditionalRequestConflict")) {
        return io::Error::new(io::ErrorKind::AlreadyExists, TAKEN);
    }
    let Some(code) = element(&text, "Code") else {
        return io::Error::other(format!("the server answered {status}: check --s3-endpoint"));
    };
    let cure = match code {
        "NoSuchBucket" => " Create the bucket first.",
        "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken" | "InvalidToken" => {
            " Check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN."
        }
        "AccessDenied" => " Check the credentials, their permissions and this machine's clock.",
        "PermanentRedirect" | "AuthorizationQueryParametersError" => " Check --s3-region.",
        "PathStyleDomainForbidden" | "SecondLevelDomainForbidden" | "VirtualHostDomainRequired" => {
            " Pass --s3-addressing virtual."
        }
        _ => "",
    };
    let message = element(&text, "Message").unwrap_or_default().trim_end_matches('.');
    io::Error::other(printable(format!("{code}: {message}.{cure}").as_bytes()))
}

fn unexpected(what: &str) -> io::Error {
    io::Error::other(format!("the {what} got an unexpected response: check --s3-endpoint"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_parts_suffice_for_any_size() {
        assert_eq!(part_bytes(Some(0)), PART_BYTES);
        for bytes in [4 << 30, 100 << 30, 1 << 40] {
            assert!((part_bytes(Some(bytes)) * PARTS_MAX) as u64 > 9 * bytes);
        }
    }
}
