//! Reads a manifest from a registry, so that an image from a worker can be verified.
//!
//! Docker tells the digest of a tag's manifest, but not its content. That content is checked against the digest, so
//! nothing here is trusted, and after any failure Docker pulls the image itself.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use hyper::header::{ACCEPT, AUTHORIZATION, LOCATION, WWW_AUTHENTICATE};
use hyper::{Request, Response, StatusCode};
use serde_json::Value;
use url::Url;

use crate::image::Digest;
use crate::traits::{Access, Http};

/// Maximum number of requests for one manifest, with redirects and challenges.
const MAX_REQUESTS: usize = 5;
const MANIFEST_TYPES: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json";

/// A registry's answer to Docker about a name.
#[derive(Clone, Default)]
pub struct Listing {
    /// The host of the registry or mirror, with its port.
    pub registry: String,
    /// The repository's path there.
    pub repository: String,
    /// The digest of the manifest or index.
    pub digest: String,
    /// The `USER:PASSWORD` that the registry accepted.
    pub login: Option<String>,
    /// The pods that may use an image that is pulled with that login.
    pub access: Access,
}

/// The manifest for one architecture.
pub(crate) struct Manifest {
    pub config: Digest,
    /// The size of the compressed layers in bytes.
    pub size: u64,
    /// Whether an index lists it for the architecture.
    pub is_indexed: bool,
}

struct Session<'a> {
    http: &'a dyn Http,
    /// The URL under which the repository's manifests are.
    base: Url,
    login: Option<&'a str>,
    authorization: Option<String>,
}

impl Listing {
    /// Reads the manifest for an architecture.
    pub(crate) async fn manifest(&self, http: &dyn Http, architecture: &str) -> Option<Manifest> {
        let (host, library) = match self.registry.as_str() {
            "docker.io" => ("registry-1.docker.io", if self.repository.contains('/') { "" } else { "library/" }),
            host => (host, ""),
        };
        for scheme in ["https", "http"] {
            let base = Url::parse(&format!("{scheme}://{host}/v2/{library}{}/manifests/", self.repository)).ok()?;
            let is_secure = scheme == "https" || matches!(base.host_str(), Some("localhost" | "127.0.0.1"));
            let mut session =
                Session { http, base, login: self.login.as_deref().filter(|_| is_secure), authorization: None };
            if let Some(top) = session.read(&self.digest).await {
                return session.resolve(top, architecture).await;
            }
        }
        None
    }
}

impl Session<'_> {
    async fn resolve(&mut self, top: Value, architecture: &str) -> Option<Manifest> {
        // Only Docker knows which of the other variants this machine runs.
        let fits = |platform: &Value| {
            platform["os"] == "linux"
                && platform["architecture"] == architecture
                && (platform["variant"].is_null() || architecture == "arm64" && platform["variant"] == "v8")
        };
        let (manifest, is_indexed) = match top["manifests"].as_array() {
            Some(all) => (self.read(all.iter().find(|one| fits(&one["platform"]))?["digest"].as_str()?).await?, true),
            None => (top, false),
        };
        let sizes = manifest["layers"].as_array()?.iter().filter_map(|layer| layer["size"].as_u64());
        let config = manifest["config"]["digest"].as_str()?.parse().ok()?;
        Some(Manifest { config, size: sizes.fold(0, u64::saturating_add), is_indexed })
    }

    async fn read(&mut self, digest: &str) -> Option<Value> {
        let digest: Digest = digest.parse().ok()?;
        let mut url = self.base.join(&format!("./{digest}")).ok()?;
        for _ in 0..MAX_REQUESTS {
            let is_own = url.origin() == self.base.origin();
            let response = self.get(&url, MANIFEST_TYPES, self.authorization.as_deref().filter(|_| is_own)).await?;
            let header = |name| response.headers().get(name)?.to_str().ok();
            match response.status() {
                StatusCode::OK if Digest::of(response.body()) == digest => {
                    return serde_json::from_slice(response.body()).ok();
                }
                StatusCode::UNAUTHORIZED if is_own && self.authorization.is_none() => {
                    self.authorization = Some(self.authorize(header(WWW_AUTHENTICATE)?).await?);
                }
                status if status.is_redirection() => url = url.join(header(LOCATION)?).ok()?,
                _ => break,
            }
        }
        None
    }

    /// Answers a challenge, with the login itself or with a token for it.
    async fn authorize(&self, challenge: &str) -> Option<String> {
        let basic = self.login.map(|login| format!("Basic {}", BASE64_STANDARD.encode(login)));
        let Some(parameters) = challenge.strip_prefix("Bearer ") else { return basic };
        let parameter = |name: &str| parameters.split_once(&format!("{name}=\""))?.1.split('"').next();
        let mut url = Url::parse(parameter("realm")?).ok()?;
        for name in ["service", "scope"] {
            url.query_pairs_mut().extend_pairs(parameter(name).map(|value| (name, value)));
        }
        let response = self.get(&url, "application/json", basic.as_deref()).await?;
        let answer: Value = serde_json::from_slice(response.body()).ok()?;
        Some(format!("Bearer {}", answer["token"].as_str().or(answer["access_token"].as_str())?))
    }

    async fn get(&self, url: &Url, accept: &str, authorization: Option<&str>) -> Option<Response<Bytes>> {
        // A pod chooses its registry, which must not point the agent at the node's unencrypted services.
        if url.scheme() != "https" && url.origin() != self.base.origin() {
            return None;
        }
        let mut request = Request::get(url.as_str()).header(ACCEPT, accept);
        if let Some(authorization) = authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        self.http.send(request.body(Bytes::new()).ok()?).await
    }
}
