//! A repository in an S3 bucket, through presigned path-style requests.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, thread};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use hyper::{Method, StatusCode};
use md5::{Digest, Md5};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use url::Url;

use skein_http::Retries;

use super::http::{Client, Response};
use super::{Driver, KEYS};
use crate::{Error, Result};

const DEFAULT_REGION: &str = "us-east-1";
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(3600);
/// The time for retries after a server that was working has failed.
const RETRY_PERIOD: Duration = Duration::from_secs(30);
/// The same for other servers, so that a wrong address is reported quickly.
const SHORT_RETRY_PERIOD: Duration = Duration::from_secs(1);
const MAX_MESSAGE_CHARS: usize = 200;

/// A prefix in an S3 bucket. Credentials never come from the environment or a metadata service.
#[derive(Clone, Default)]
pub struct S3Target {
    /// `s3:HOST/BUCKET[/PREFIX]` or `s3:http[s]://HOST[:PORT]/BUCKET[/PREFIX]`, as for restic.
    pub url: String,
    /// By default the region in a host name like `s3.eu-west-1.amazonaws.com`, or else `us-east-1`.
    pub region: Option<String>,
    /// The access key's id.
    pub access_key: String,
    /// The secret access key.
    pub secret_key: String,
    /// The certificates to trust instead of the host's.
    pub ca_pem: Option<String>,
}

impl fmt::Debug for S3Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Target").field("url", &self.url).finish_non_exhaustive()
    }
}

/// Checks the syntax of [`S3Target::url`].
pub fn validate_s3_url(url: &str) -> Result<()> {
    parse(url, None).map(drop)
}

/// Returns the bucket and the prefix, which is empty or ends with a slash.
fn parse(text: &str, region: Option<&str>) -> Result<(Bucket, String)> {
    if text.contains('@') {
        return Err(Error::Invalid("an S3 address must not contain '@'; give the credentials separately".into()));
    }
    let invalid = || Error::Invalid(format!("invalid S3 address {text:?}: expected s3:https://HOST/BUCKET[/PREFIX]"));
    let rest = text.strip_prefix("s3:").ok_or_else(invalid)?;
    let (scheme, rest) = rest.split_once("://").unwrap_or(("https", rest.strip_prefix("//").unwrap_or(rest)));
    let (host, path) = rest.split_once('/').ok_or_else(invalid)?;
    // URL parsers would give these another meaning than they have here.
    let special = |c: char| c.is_control() || "?#%\\".contains(c);
    if text.contains(special) || path.split('/').any(|name| matches!(name, "." | "..")) {
        return Err(invalid());
    }
    let endpoint = Url::parse(&format!("{scheme}://{host}")).map_err(|_| invalid())?;
    let mut names = path.split('/').filter(|name| !name.is_empty());
    let name = names.next().ok_or_else(invalid)?.to_owned();
    let implied = match host.split('.').collect::<Vec<_>>()[..] {
        ["s3", region, "amazonaws" | "backblazeb2" | "wasabisys", "com"] => region,
        _ => DEFAULT_REGION,
    };
    let bucket = Bucket::new(endpoint, UrlStyle::Path, name, region.unwrap_or(implied).to_owned());
    Ok((bucket.map_err(|_| invalid())?, names.flat_map(|name| [name, "/"]).collect()))
}

pub struct S3 {
    client: Client,
    bucket: Bucket,
    prefix: String,
    credentials: Credentials,
    /// Whether the last request got a definite answer.
    working: AtomicBool,
}

impl S3 {
    pub fn new(target: &S3Target) -> Result<Self> {
        let (bucket, prefix) = parse(&target.url, target.region.as_deref())?;
        if target.access_key.is_empty() || target.secret_key.is_empty() {
            return Err(Error::Invalid(format!("{} needs an access key and a secret key", target.url)));
        }
        let client = Client::new(bucket.base_url(), target.ca_pem.as_deref())
            .map_err(|error| Error::Invalid(format!("failed to connect to {}: {error}", target.url)))?;
        let credentials = Credentials::new(target.access_key.clone(), target.secret_key.clone());
        Ok(Self { client, bucket, prefix, credentials, working: false.into() })
    }

    /// Sends a request, with retries. All requests are idempotent.
    fn send(&self, method: &Method, url: &Url, header: Option<(&str, &str)>, body: &[Bytes]) -> io::Result<Response> {
        let period = if self.working.load(Ordering::Relaxed) { RETRY_PERIOD } else { SHORT_RETRY_PERIOD };
        let mut retries = Retries::new(method, period);
        loop {
            let result = self.client.send(method, url, header, body);
            let transient = result.as_ref().map_or_else(skein_http::Error::is_transient, is_transient);
            let Some(pause) = transient.then(|| retries.after_failure()).flatten() else {
                self.working.store(!transient, Ordering::Relaxed);
                return result.map_err(io::Error::other);
            };
            thread::sleep(pause);
        }
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }
}

impl Driver for S3 {
    fn create(&self) -> io::Result<()> {
        match self.list(KEYS) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            result => return result.map(drop),
        }
        let region = self.bucket.region();
        let constraint = format!("<LocationConstraint>{region}</LocationConstraint>");
        let body = (region != DEFAULT_REGION)
            .then(|| Bytes::from(format!("<CreateBucketConfiguration>{constraint}</CreateBucketConfiguration>")));
        let url = self.bucket.create_bucket(&self.credentials).sign(SIGNATURE_LIFETIME);
        success(self.send(&Method::PUT, &url, None, body.as_slice())?).map(drop)
    }

    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        let (mut files, mut token) = (Vec::new(), None::<String>);
        loop {
            let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
            action.with_prefix(self.key(directory) + "/");
            if let Some(token) = token.clone() {
                action.with_continuation_token(token);
            }
            let body = success(self.send(&Method::GET, &action.sign(SIGNATURE_LIFETIME), None, &[])?)?;
            let invalid = || io::Error::other("the server's response is not a valid S3 listing");
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&body)).map_err(|_| invalid())?;
            for object in page.contents {
                let name = object.key.rsplit('/').next().unwrap_or_default();
                files.push((name.to_owned(), object.size.ok_or_else(invalid)?));
            }
            match page.next_continuation_token {
                None => return Ok(files),
                next if next == token => return Err(invalid()),
                next => token = next,
            }
        }
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Option<Bytes>> {
        let url = self.bucket.get_object(Some(&self.credentials), &self.key(path)).sign(SIGNATURE_LIFETIME);
        let bytes = range.as_ref().map(|range| format!("bytes={}-{}", range.start, range.end - 1));
        let response = self.send(&Method::GET, &url, bytes.as_deref().map(|bytes| ("range", bytes)), &[])?;
        match (response.status, range) {
            // A 404 from a reverse proxy, or for the whole bucket, does not mean that a pack is lost.
            (StatusCode::NOT_FOUND, _) if path == super::CONFIG || element(&response, "Code") == "NoSuchKey" => {
                Ok(None)
            }
            (StatusCode::RANGE_NOT_SATISFIABLE, _) => Ok(Some(Bytes::new())),
            (StatusCode::OK, Some(range)) => {
                let within = |offset: u64| offset.min(response.body.len() as u64) as usize;
                Ok(Some(response.body.slice(within(range.start)..within(range.end))))
            }
            _ => success(response).map(Some),
        }
    }

    fn write(&self, path: &str, parts: Vec<Bytes>) -> io::Result<()> {
        // The signature does not cover the body, so this is what detects corruption on the way.
        let digest = BASE64_STANDARD.encode(parts.iter().fold(Md5::new(), Md5::chain_update).finalize());
        let key = self.key(path);
        let mut action = self.bucket.put_object(Some(&self.credentials), &key);
        action.headers_mut().insert("content-md5", digest.as_str());
        let url = action.sign(SIGNATURE_LIFETIME);
        success(self.send(&Method::PUT, &url, Some(("content-md5", &digest)), &parts)?).map(drop)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let url = self.bucket.delete_object(Some(&self.credentials), &self.key(path)).sign(SIGNATURE_LIFETIME);
        let response = self.send(&Method::DELETE, &url, None, &[])?;
        if element(&response, "Code") == "NoSuchKey" { Ok(()) } else { success(response).map(drop) }
    }
}

fn is_transient(response: &Response) -> bool {
    match response.status.as_u16() {
        400 => matches!(element(response, "Code").as_str(), "RequestTimeout" | "BadDigest"),
        _ => skein_http::is_transient(response.status),
    }
}

fn success(response: Response) -> io::Result<Bytes> {
    if response.status.is_success() {
        return Ok(response.body);
    }
    let status = format!("the server answered {}", response.status);
    let mut parts = vec![status, element(&response, "Code"), element(&response, "Message")];
    parts.retain(|part| !part.is_empty());
    let kind = if response.status == StatusCode::NOT_FOUND { ErrorKind::NotFound } else { ErrorKind::Other };
    Err(io::Error::new(kind, parts.join(": ").trim_end_matches('.')))
}

/// Returns the printable text of an element in an error response.
fn element(response: &Response, name: &str) -> String {
    let body = String::from_utf8_lossy(&response.body);
    let (_, text) = body.split_once(&format!("<{name}>")).unwrap_or_default();
    text.chars().take_while(|c| *c != '<').filter(|c| !c.is_control()).take(MAX_MESSAGE_CHARS).collect()
}
