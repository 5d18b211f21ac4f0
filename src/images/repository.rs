//! A read-only client for one repository, after the OCI distribution specification.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use hyper::header::{ACCEPT, AUTHORIZATION};
use hyper::{Method, Request, Response, StatusCode};
use serde_json::Value;
use url::Url;

use crate::image::Digest;
use crate::traits::Http;

/// Maximum number of requests for one document, with redirects and challenges.
const MAX_REQUESTS: usize = 5;
/// Maximum number of pages in a list of tags.
const MAX_PAGES: usize = 200;
/// Maximum size of all those pages.
const MAX_TAG_BYTES: usize = 16 << 20;
/// Maximum number of tags. Short ones take many times more memory than their pages.
const MAX_TAGS: usize = 200_000;
const JSON: &str = "application/json";
const MANIFEST_TYPES: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json";

/// A failed request. It never quotes a response, since a user chooses the server and reads the error.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RegistryError {
    /// There was no response.
    #[error("cannot be reached: {0}")]
    Unreachable(String),
    /// The status was 429, perhaps with a `Retry-After`.
    #[error("answered 429 Too Many Requests")]
    Limited(Option<String>),
    /// The status was another error.
    #[error("answered {0}")]
    Status(StatusCode),
    /// The response breaks the protocol or a limit.
    #[error("sent {0}")]
    Invalid(&'static str),
}

/// A repository in a registry.
pub struct Repository<'a> {
    http: &'a dyn Http,
    base: Url,
    /// `USER:PASSWORD`.
    login: Option<&'a str>,
    chosen_by: Option<&'a str>,
    authorization: Option<String>,
}

impl<'a> Repository<'a> {
    /// Returns the URL of a repository; `None` if its name is malformed.
    pub fn url(scheme: &str, registry: &str, path: &str) -> Option<Url> {
        let (host, library) = match registry {
            "docker.io" => ("registry-1.docker.io", if path.contains('/') { "" } else { "library/" }),
            host => (host, ""),
        };
        let path = format!("/v2/{library}{path}/");
        Url::parse(&format!("{scheme}://{host}{path}"))
            .ok()
            .filter(|url| url.path() == path && url.username().is_empty())
    }

    /// Creates the client for the repository at a [URL](Self::url). `chosen_by` goes to [`Http::send`], also for
    /// redirects and token realms.
    pub fn new(http: &'a dyn Http, base: Url, login: Option<&'a str>, chosen_by: Option<&'a str>) -> Self {
        Self { http, base, login, chosen_by, authorization: None }
    }

    /// Returns the digest of a tag. It asks with HEAD, which Docker Hub does not count as a pull.
    pub async fn digest(&mut self, tag: &str) -> Result<Digest, RegistryError> {
        let url = join(&self.base, &format!("manifests/{tag}"))?;
        let response = self.fetch(Method::HEAD, url.clone()).await?;
        match header(&response, "docker-content-digest").and_then(|digest| digest.parse().ok()) {
            Some(digest) => Ok(digest),
            None => Ok(Digest::of(self.fetch(Method::GET, url).await?.body())),
        }
    }

    /// Lists all tags.
    pub async fn tags(&mut self) -> Result<Vec<String>, RegistryError> {
        let (mut url, mut tags, mut size) = (join(&self.base, "tags/list?n=1000")?, Vec::new(), 0);
        for _ in 0..MAX_PAGES {
            let response = self.fetch(Method::GET, url.clone()).await?;
            let page = json(&response)?;
            if tags.len() + page["tags"].as_array().map_or(0, Vec::len) > MAX_TAGS {
                break;
            }
            tags.extend(page["tags"].as_array().into_iter().flatten().filter_map(|tag| Some(tag.as_str()?.to_owned())));
            let Some(next) = next_page(&response) else { return Ok(tags) };
            (url, size) = (join(&url, next)?, size + response.body().len());
            if size > MAX_TAG_BYTES {
                break;
            }
        }
        Err(RegistryError::Invalid("too many tags"))
    }

    /// Returns whether a digest is that of an index, and not of one architecture's manifest.
    pub async fn is_index(&mut self, digest: &str) -> Result<bool, RegistryError> {
        Ok(self.read("manifests", digest).await?["manifests"].is_array())
    }

    /// Returns the build date that an image claims. An index has that of its first image for Linux.
    pub async fn created(&mut self, digest: &str) -> Result<Option<String>, RegistryError> {
        let mut manifest = self.read("manifests", digest).await?;
        let first =
            manifest["manifests"].as_array().and_then(|all| all.iter().find(|it| it["platform"]["os"] == "linux"));
        if let Some(digest) = first.and_then(|first| first["digest"].as_str()) {
            manifest = self.read("manifests", digest).await?;
        }
        let Some(config) = manifest["config"]["digest"].as_str() else { return Ok(None) };
        Ok(self.read("blobs", config).await?["created"].as_str().map(String::from))
    }

    /// Reads one of the `manifests` or `blobs` as JSON, and checks it against its digest.
    pub(crate) async fn read(&mut self, collection: &str, digest: &str) -> Result<Value, RegistryError> {
        let digest: Digest = digest.parse().map_err(|_| RegistryError::Invalid("an invalid digest"))?;
        let response = self.fetch(Method::GET, join(&self.base, &format!("{collection}/{digest}"))?).await?;
        if Digest::of(response.body()) == digest { json(&response) } else { Err(RegistryError::Invalid("wrong bytes")) }
    }

    async fn fetch(&mut self, method: Method, mut url: Url) -> Result<Response<Bytes>, RegistryError> {
        let accept = if url.path().rsplit('/').nth(1) == Some("manifests") { MANIFEST_TYPES } else { JSON };
        for _ in 0..MAX_REQUESTS {
            let is_own = url.origin() == self.base.origin();
            let response = self.send(&method, &url, accept, self.authorization.as_deref().filter(|_| is_own)).await?;
            match (response.status(), header(&response, "www-authenticate"), header(&response, "location")) {
                (StatusCode::UNAUTHORIZED, Some(challenge), _) if is_own && self.authorization.is_none() => {
                    self.authorization = Some(self.authorize(challenge).await?);
                }
                (status, _, Some(location)) if status.is_redirection() => url = join(&url, location)?,
                _ => return successful(response),
            }
        }
        Err(RegistryError::Invalid("too many redirects"))
    }

    /// Answers a challenge, with the login itself or with a token for it.
    async fn authorize(&self, challenge: &str) -> Result<String, RegistryError> {
        let refused = || RegistryError::Status(StatusCode::UNAUTHORIZED);
        let basic = self.login.map(|login| format!("Basic {}", BASE64_STANDARD.encode(login)));
        let Some(parameters) = challenge.strip_prefix("Bearer ") else { return basic.ok_or_else(refused) };
        let parameter = |name: &str| parameters.split_once(&format!("{name}=\""))?.1.split('"').next();
        let mut url = parameter("realm").and_then(|realm| Url::parse(realm).ok()).ok_or_else(refused)?;
        for name in ["service", "scope"] {
            url.query_pairs_mut().extend_pairs(parameter(name).map(|value| (name, value)));
        }
        let answer = json(&successful(self.send(&Method::GET, &url, JSON, basic.as_deref()).await?)?)?;
        Ok(format!("Bearer {}", answer["token"].as_str().or(answer["access_token"].as_str()).ok_or_else(refused)?))
    }

    async fn send(
        &self,
        method: &Method,
        url: &Url,
        accept: &str,
        login: Option<&str>,
    ) -> Result<Response<Bytes>, RegistryError> {
        // A pod chooses its registry, which must not point the agent at the node's unencrypted services.
        if url.scheme() != "https" && url.origin() != self.base.origin() {
            return Err(RegistryError::Invalid("a link to another server without HTTPS"));
        }
        let mut request = Request::builder().method(method).uri(url.as_str()).header(ACCEPT, accept);
        if let Some(login) = login {
            request = request.header(AUTHORIZATION, login);
        }
        let request = request.body(Bytes::new()).map_err(|_| RegistryError::Invalid("an invalid link or token"))?;
        self.http.send(request, self.chosen_by).await.map_err(RegistryError::Unreachable)
    }
}

fn successful(response: Response<Bytes>) -> Result<Response<Bytes>, RegistryError> {
    match response.status() {
        StatusCode::OK => Ok(response),
        StatusCode::TOO_MANY_REQUESTS => {
            Err(RegistryError::Limited(header(&response, "retry-after").map(String::from)))
        }
        status => Err(RegistryError::Status(status)),
    }
}

/// Returns the target of the `Link` with `rel="next"` (RFC 8288).
fn next_page(response: &Response<Bytes>) -> Option<&str> {
    let mut links = header(response, "link")?.split('<').filter_map(|link| link.split_once('>'));
    links.find(|(_, parameters)| parameters.contains("next")).map(|(target, _)| target)
}

fn header<'a>(response: &'a Response<Bytes>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

fn json(response: &Response<Bytes>) -> Result<Value, RegistryError> {
    serde_json::from_slice(response.body()).map_err(|_| RegistryError::Invalid("invalid JSON"))
}

fn join(base: &Url, link: &str) -> Result<Url, RegistryError> {
    base.join(link).map_err(|_| RegistryError::Invalid("an invalid link"))
}
