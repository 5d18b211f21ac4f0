//! A read-only client for one repository, after the OCI distribution specification.

use std::iter::once;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use hyper::header::{ACCEPT, AUTHORIZATION, WWW_AUTHENTICATE};
use hyper::{Method, Request, Response, StatusCode};
use serde_json::Value;
use url::{Origin, Url};

use crate::image::Digest;
use crate::traits::Http;

/// Maximum number of requests for one document, with redirects and challenges.
const MAX_REQUESTS: usize = 12;
/// Maximum number of pages in a list of tags.
const MAX_PAGES: usize = 200;
/// Maximum size of all those pages.
const MAX_TAG_BYTES: usize = 16 << 20;
/// Maximum number of tags. Short ones take many times more memory than their pages.
const MAX_TAGS: usize = 200_000;
/// Maximum number of one architecture's variants that are read from an index.
const MAX_VARIANTS: usize = 4;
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
    /// The `Authorization` for each server that has asked for one. No other server gets it.
    authorizations: Vec<(Origin, String)>,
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
        Self { http, base, login, chosen_by, authorizations: Vec::new() }
    }

    /// Returns the digest of a tag. It asks with HEAD, which Docker Hub does not count as a pull.
    pub async fn digest(&mut self, tag: &str) -> Result<Digest, RegistryError> {
        let url = join(&self.base, &format!("manifests/{tag}"))?;
        let announced = match self.fetch(Method::HEAD, url.clone()).await {
            Err(RegistryError::Status(StatusCode::METHOD_NOT_ALLOWED | StatusCode::NOT_IMPLEMENTED)) => None,
            response => header(&response?, "docker-content-digest").and_then(|digest| digest.parse::<Digest>().ok()),
        };
        match announced {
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

    /// Returns the digests of the configurations that an index has for `architecture`, or that of a single manifest.
    pub async fn configurations(&mut self, digest: &str, architecture: &str) -> Result<Vec<String>, RegistryError> {
        let root = self.read("manifests", digest).await?;
        let mut found = Vec::from_iter(configuration(&root));
        for digest in builds(&root, architecture) {
            let manifest = self.read("manifests", &digest).await?;
            found.extend(configuration(&manifest));
        }
        Ok(found)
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
            let (origin, is_own) = (url.origin(), url.origin() == self.base.origin());
            let authorization = self.authorizations.iter().find(|(to, _)| *to == origin).map(|(_, it)| it.clone());
            let response = self.send(&method, &url, accept, authorization.as_deref()).await?;
            if let Some(location) = redirect(&response) {
                url = join(&url, location)?;
            } else if response.status() != StatusCode::UNAUTHORIZED {
                return successful(response);
            } else if authorization.is_some() {
                return Err(refusal(is_own));
            } else {
                let answer = self.authorize(&url, &response, is_own).await?;
                self.authorizations.push((origin, answer));
            }
        }
        Err(RegistryError::Invalid("too many redirects"))
    }

    /// Answers the challenge in the response for `url`, with the login itself or with a token for it. A server to which
    /// the registry has redirected gets only an anonymous token.
    async fn authorize(&self, url: &Url, response: &Response<Bytes>, is_own: bool) -> Result<String, RegistryError> {
        let basic = self.login.filter(|_| is_own).map(|login| format!("Basic {}", BASE64_STANDARD.encode(login)));
        let Some(parameters) = bearer_challenge(response) else { return basic.ok_or_else(|| refusal(is_own)) };
        let mut url = token_url(&parameters, url).ok_or_else(|| refusal(is_own))?;
        let realm = url.origin();
        for _ in 0..MAX_REQUESTS {
            let login = basic.as_deref().filter(|_| url.origin() == realm);
            let response = self.send(&Method::GET, &url, JSON, login).await?;
            if let Some(location) = redirect(&response) {
                url = join(&url, location)?;
            } else if response.status() == StatusCode::UNAUTHORIZED {
                return Err(refusal(is_own));
            } else {
                let answer = json(&successful(response)?)?;
                let mut tokens = ["token", "access_token"].into_iter().filter_map(|name| answer[name].as_str());
                let token = tokens.find(|token| !token.is_empty()).ok_or_else(|| refusal(is_own))?;
                return Ok(format!("Bearer {token}"));
            }
        }
        Err(RegistryError::Invalid("too many redirects"))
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

/// Returns the digest of a manifest's configuration. An index has none.
fn configuration(manifest: &Value) -> Option<String> {
    Some(manifest["config"]["digest"].as_str()?.parse::<Digest>().ok()?.to_string())
}

/// Lists the digests of the manifests that an index has for Linux on `architecture`.
fn builds(index: &Value, architecture: &str) -> Vec<String> {
    let fits = |it: &&Value| it["platform"]["os"] == "linux" && it["platform"]["architecture"] == architecture;
    let manifests = index["manifests"].as_array().into_iter().flatten().filter(fits);
    manifests.filter_map(|it| it["digest"].as_str()).take(MAX_VARIANTS).map(str::to_owned).collect()
}

fn redirect(response: &Response<Bytes>) -> Option<&str> {
    header(response, "location").filter(|_| response.status().is_redirection())
}

/// Returns the error for a 401. Only the registry's own can be cured with a login.
fn refusal(is_own: bool) -> RegistryError {
    if is_own {
        RegistryError::Status(StatusCode::UNAUTHORIZED)
    } else {
        RegistryError::Invalid("a redirect to a server that refuses anonymous requests")
    }
}

/// Returns the parameters of the `Bearer` challenge, which may be one of several (RFC 9110, section 11.6.1).
fn bearer_challenge(response: &Response<Bytes>) -> Option<Vec<(&str, &str)>> {
    let mut values = response.headers().get_all(WWW_AUTHENTICATE).into_iter().filter_map(|value| value.to_str().ok());
    values.find_map(|value| {
        let mut is_quoted = false;
        let mut items = value.split(move |c: char| {
            is_quoted ^= c == '"';
            c == ',' && !is_quoted
        });
        let (_, first) =
            items.find_map(|item| item.trim().split_once(' ').filter(|it| it.0.eq_ignore_ascii_case("bearer")))?;
        let parameters = once(first).chain(items).filter_map(|item| item.split_once('='));
        Some(parameters.map(|(name, value)| (name.trim(), value.trim().trim_matches('"'))).collect())
    })
}

/// Returns where to get a token for the request to `asked`. Like Docker, it names a scope if the challenge has none.
fn token_url(parameters: &[(&str, &str)], asked: &Url) -> Option<Url> {
    let parameter = |name: &str| parameters.iter().find(|it| it.0.eq_ignore_ascii_case(name)).map(|it| it.1);
    let repository = asked.path().strip_prefix("/v2/").and_then(|path| path.rsplitn(3, '/').nth(2));
    let pull = repository.map(|name| format!("repository:{name}:pull"));
    let scopes = parameter("scope").or(pull.as_deref()).unwrap_or_default().split_whitespace();
    let mut url = Url::parse(parameter("realm")?).ok()?;
    let service = parameter("service").map(|service| ("service", service));
    url.query_pairs_mut().extend_pairs(service).extend_pairs(scopes.map(|scope| ("scope", scope)));
    Some(url)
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

#[cfg(test)]
mod tests {
    use futures_util::future::BoxFuture;

    use super::*;

    const OWN: &str = "https://a.example/v2/team/app/tags/list?n=1000";
    const MOVED: &str = "https://b.example/v2/moved/tags/list";
    const OWN_TOKEN: &str = "https://a.example/token?scope=repository%3Ateam%2Fapp%3Apull";
    const MOVED_TOKEN: &str = "https://auth.example/?service=b&scope=repository%3Amoved%3Apull";
    const LOGIN: &str = "Basic dTpw";

    /// A URL and an `Authorization`, and the status and the content of the response: a challenge, a location or a body.
    type Route<'a> = (&'a str, &'a str, u16, &'a str);

    /// A registry with a login, which redirects to one that wants an anonymous token.
    const REDIRECT: [Route<'static>; 6] = [
        (OWN, "", 401, r#"Bearer realm="https://a.example/token""#),
        (OWN_TOKEN, LOGIN, 200, r#"{"token": "a"}"#),
        (OWN, "Bearer a", 307, MOVED),
        (MOVED, "", 401, r#"Basic realm="x, y", bearer Realm="https://auth.example/", service=b"#),
        (MOVED_TOKEN, "", 200, r#"{"token": "", "access_token": "b"}"#),
        (MOVED, "Bearer b", 200, r#"{"tags": ["1"]}"#),
    ];

    /// Answers by the first route that fits, and panics at any other request. Status 0 is a forbidden address.
    struct Routes<'r>(Vec<Route<'r>>);

    impl Http for Routes<'_> {
        fn send<'a>(
            &'a self,
            request: Request<Bytes>,
            chosen_by: Option<&'a str>,
        ) -> BoxFuture<'a, Result<Response<Bytes>, String>> {
            let url = request.uri().to_string();
            let login = request.headers().get(AUTHORIZATION).map_or("", |value| value.to_str().unwrap());
            assert_eq!(chosen_by, Some("ns"), "the address of {url} goes unchecked");
            let route = self.0.iter().find(|route| route.0 == url && route.1 == login);
            let &(_, _, status, content) = route.unwrap_or_else(|| panic!("{url} was asked with {login:?}"));
            let name = if status == 401 { "www-authenticate" } else { "location" };
            let response =
                Response::builder().status(status).header(name, content).body(Bytes::from(content.to_owned()));
            Box::pin(std::future::ready(response.map_err(|_| "forbidden".to_owned())))
        }
    }

    /// Lists the tags behind [`REDIRECT`] with some routes changed, or returns the error.
    async fn tags(changes: &[Route<'_>]) -> String {
        let http = Routes([changes, &REDIRECT[..]].concat());
        let base = Repository::url("https", "a.example", "team/app").unwrap();
        let tags = Repository::new(&http, base, Some("u:p"), Some("ns")).tags().await;
        tags.map_or_else(|error| error.to_string(), |tags| tags.concat())
    }

    #[tokio::test]
    async fn a_second_registry_gets_an_anonymous_token_and_no_login() {
        assert_eq!(tags(&[]).await, "1");
        for refusal in [(MOVED, "", 401, "Basic realm=b"), (MOVED_TOKEN, "", 401, ""), (MOVED, "Bearer b", 401, "")] {
            assert_eq!(tags(&[refusal]).await, "sent a redirect to a server that refuses anonymous requests");
        }
    }

    #[tokio::test]
    async fn a_token_server_may_redirect_but_the_login_stays() {
        let elsewhere = "https://c.example/token";
        assert_eq!(tags(&[(OWN_TOKEN, LOGIN, 302, elsewhere), (elsewhere, "", 200, r#"{"token": "a"}"#)]).await, "1");
    }

    #[tokio::test]
    async fn address_rules_and_https_hold_at_every_hop() {
        for (change, expected) in [
            ((MOVED, "", 0, ""), "cannot be reached: forbidden"),
            ((MOVED_TOKEN, "", 0, ""), "cannot be reached: forbidden"),
            ((MOVED, "", 401, "Bearer realm=http://auth.example/"), "sent a link to another server without HTTPS"),
            ((MOVED_TOKEN, "", 302, "http://auth.example/"), "sent a link to another server without HTTPS"),
            ((MOVED, "", 307, OWN), "sent too many redirects"),
        ] {
            assert_eq!(tags(&[change]).await, expected);
        }
    }
}
